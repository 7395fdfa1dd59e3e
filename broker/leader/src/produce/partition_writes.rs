//! Remembers the topics to which Kafka's producers have recently written.

use std::time::Duration;

use ledgermq_state::TopicId;
use tokio::time::Instant;

use super::Producers;

const PARTITION_WRITE_COUNTS_FOR: Duration = Duration::from_secs(600);

impl Producers {
    pub(super) fn note_partition_write(&self, topic: TopicId) {
        let mut writes = self.partition_writes.lock();
        if writes.insert(topic, Instant::now()).is_none() && writes.len().is_power_of_two() {
            writes.retain(|_, at| at.elapsed() < PARTITION_WRITE_COUNTS_FOR);
        }
    }

    pub(crate) fn has_partition_writes(&self, topic: TopicId) -> bool {
        self.partition_writes.lock().get(&topic).is_some_and(|at| at.elapsed() < PARTITION_WRITE_COUNTS_FOR)
    }
}
