//! The compacted topic. It has one client, which checks its contents itself.

use ledgermq_state::{Answer, Command, TopicId, TopicResult};

pub const TABLE_TOPIC: &str = "prices";

#[derive(Default)]
pub struct Table {
    topic: Option<TopicId>,
    /// Commands of compaction that took effect.
    pub compactions: u64,
}

impl Table {
    /// Returns whether the entry is about this topic, or about kept files.
    pub fn apply(&mut self, command: &Command, answer: &Answer) -> bool {
        match (command, answer) {
            (Command::CreateTopic(create), Answer::Topic(TopicResult { id, .. }))
                if create.name == TABLE_TOPIC =>
            {
                self.topic = Some(*id);
                true
            }
            (Command::ConfigureTopic(configure), Answer::Topic(_)) => self.topic == Some(configure.topic),
            (Command::AppendBatches(append), Answer::BatchesAppended(_)) => {
                append.batches.iter().all(|(_, record)| self.topic == Some(record.topic))
            }
            (Command::SealQueues(command), Answer::Sealed(1..)) => {
                self.compactions += u64::from(command.seals.iter().any(|(_, seal)| seal.clean_end > 0));
                true
            }
            (Command::SealQueues(_), Answer::Sealed(0)) | (Command::CopyRecord(_), Answer::Copied(_)) => true,
            _ => false,
        }
    }
}
