//! Chooses the queue of a message that names none.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};

use ledgermq_common::QueueId;
use ledgermq_state::{TopicId, TopicView};
use parking_lot::RwLock;

use super::Producers;

impl Producers {
    /// The next queue of the topic in turn.
    pub(super) fn next_queue(&self, topic: &TopicView) -> QueueId {
        self.rotation.next(topic.id, topic.write_queues().max(1))
    }

    /// The queue that [`Self::next_queue`] returned last was not used.
    pub(super) fn undo_next_queue(&self, topic: TopicId) {
        if let Some(next) = self.rotation.0.read().get(&topic) {
            next.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Round robin per topic, so that the messages of a topic spread evenly whatever other topics do.
#[derive(Debug, Default)]
pub(super) struct Rotation(RwLock<BTreeMap<TopicId, AtomicU32>>);

impl Rotation {
    /// Deleted topics leave their counter behind; at this many all start again from queue 0.
    const TOPICS_MAX: usize = 1_000_000;

    fn next(&self, topic: TopicId, queues: u32) -> QueueId {
        assert!(queues > 0, "a topic has at least one queue");
        if let Some(next) = self.0.read().get(&topic) {
            return QueueId(next.fetch_add(1, Ordering::Relaxed) % queues);
        }
        let mut topics = self.0.write();
        if topics.len() >= Self::TOPICS_MAX {
            topics.clear();
        }
        QueueId(topics.entry(topic).or_default().fetch_add(1, Ordering::Relaxed) % queues)
    }
}
