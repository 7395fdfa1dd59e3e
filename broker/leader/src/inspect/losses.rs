//! The recent losses of messages that monitoring reports.

use super::Inspector;
use crate::kernel::figures::UnreadLoss;

impl Inspector {
    /// What consumer groups have recently lost to retention or a size limit. The home group reports Kafka's groups.
    pub(crate) fn unread_losses(&self) -> Vec<UnreadLoss> {
        let own = self.kernel.state.unread_losses(self.kernel.now()).into_iter().filter_map(
            |((group, topic), messages)| {
                Some(UnreadLoss {
                    consumer_group: self.kernel.state.consumer_group_by_id(group)?.name,
                    topic: self.kernel.state.topic_by_id(topic)?.name,
                    group: self.kernel.name.to_string(),
                    is_of_kafka: false,
                    messages,
                })
            },
        );
        own.chain(self.kafka.partition_group_losses()).collect()
    }

    /// The topics from which the size limit has recently deleted retained messages, and how many.
    pub(crate) fn size_losses(&self) -> Vec<(String, u64)> {
        let losses = self.kernel.state.size_losses(self.kernel.now()).into_iter();
        losses
            .filter_map(|(topic, messages)| Some((self.kernel.state.topic_by_id(topic)?.name, messages)))
            .collect()
    }
}
