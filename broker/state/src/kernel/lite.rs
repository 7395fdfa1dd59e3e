//! The queues of lite topics. [`delivery::lite`](crate::delivery::lite) has their readers and commands.
//!
//! A lite topic is a queue of its parent with a number from [`LITE_QUEUE_MIN`] on, so the index, the
//! progress of consumer groups, leases, handles and dead letters treat it like any queue. Numbers are
//! assigned in log order for each parent and never again, so a handle of a deleted lite topic cannot be
//! taken for one of a later lite topic with the same name.

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::QueueId;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::LITE_TOPICS_MAX;
use ledgermq_common::message::MessageType;

use super::Kernel;
use super::commands::topic_config::SetLiteTopic;
use super::refusal::Refusal;
use super::topics::{QueueRange, Topic, TopicResult};
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::in_map;
use crate::encoding::record_keys::RecordKey;
use crate::index::consume_queue::QueueKey;
use crate::names::TopicId;

/// The first number of a lite topic: above every queue a topic may have.
pub(crate) const LITE_QUEUE_MIN: u32 = 1 << 24;
/// No number from here on is given out, so that each is also an `int32` of the protocol.
pub(crate) const LITE_QUEUE_END: u32 = 1 << 31;

pub(crate) fn is_lite(queue: u32) -> bool {
    (LITE_QUEUE_MIN..LITE_QUEUE_END).contains(&queue)
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LiteTopic {
    pub(crate) name: Arc<str>,
    pub(crate) range: QueueRange,
    /// Log time of its last message, or of the last change of its readers.
    pub(crate) used_at: UnixMillis,
}

/// What a topic of type LITE says about its lite topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LiteParent {
    pub(crate) next_queue: u32,
    /// 0: never.
    pub(crate) expire_after_ms: u64,
}

impl Default for LiteParent {
    fn default() -> Self {
        Self { next_queue: LITE_QUEUE_MIN, expire_after_ms: 0 }
    }
}

#[derive(Debug, Default)]
pub(crate) struct LiteTopics {
    pub(crate) topics: BTreeMap<(TopicId, u32), LiteTopic>,
    pub(crate) names: BTreeMap<(TopicId, Arc<str>), u32>,
    pub(crate) parents: BTreeMap<TopicId, LiteParent>,
}

encoded_fields!(LiteTopic { name, range, used_at });
encoded_fields!(LiteParent { next_queue, expire_after_ms });

in_map! { LiteTopic => LiteTopic, Kernel.lite.topics, |kernel, (topic, queue), lite| {
    kernel.lite.load_topic(topic, queue, lite);
} }
in_map! { LiteParent => LiteParent, Kernel.lite.parents }

impl LiteTopics {
    pub(crate) fn range(&self, topic: TopicId, queue: u32) -> Option<QueueRange> {
        self.topics.get(&(topic, queue)).map(|lite| lite.range)
    }

    pub(crate) fn find(&self, topic: TopicId, name: &str) -> Option<u32> {
        self.names.get(&(topic, Arc::from(name))).copied()
    }

    /// In the order of their queues.
    pub(crate) fn minimums(&self) -> impl Iterator<Item = (QueueKey, u64)> {
        let key = |&(topic, queue): &(TopicId, u32)| QueueKey::new(topic, QueueId(queue));
        self.topics.iter().map(move |(at, lite)| (key(at), lite.range.min))
    }

    pub(crate) fn of_parent(&self, topic: TopicId) -> impl Iterator<Item = (u32, &LiteTopic)> {
        self.topics.range((topic, 0)..=(topic, u32::MAX)).map(|(key, lite)| (key.1, lite))
    }

    fn load_topic(&mut self, topic: TopicId, queue: u32, lite: LiteTopic) {
        self.names.insert((topic, Arc::clone(&lite.name)), queue);
        self.topics.insert((topic, queue), lite);
    }
}

impl Kernel {
    pub(crate) fn set_lite_topic(&mut self, command: SetLiteTopic) -> Result<TopicResult, Refusal> {
        self.lite_parent(command.topic)?;
        let parent = self.lite.parents.entry(command.topic).or_default();
        parent.expire_after_ms = command.expire_after_ms;
        self.dirty.insert(RecordKey::LiteParent(command.topic));
        Ok(TopicResult { id: command.topic, created: false })
    }

    pub(crate) fn lite_used(&mut self, topic: TopicId, queue: u32) {
        let now = self.scalars.now;
        if let Some(lite) = self.lite.topics.get_mut(&(topic, queue)) {
            lite.used_at = now;
            self.dirty.insert(RecordKey::LiteTopic((topic, queue)));
        }
    }

    pub(crate) fn lite_parent(&self, topic: TopicId) -> Result<&Topic, Refusal> {
        let parent = self.topics.get(&topic).ok_or(Refusal::TopicUnknown)?;
        if parent.settings.message_type != MessageType::Lite {
            return Err(Refusal::NotLite);
        }
        Ok(parent)
    }

    pub(crate) fn lite_or_create(&mut self, topic: TopicId, name: &str) -> Result<u32, Refusal> {
        if let Some(queue) = self.lite.find(topic, name) {
            return Ok(queue);
        }
        let parent = self.lite.parents.entry(topic).or_default();
        let queue = parent.next_queue;
        if self.lite.topics.len() >= LITE_TOPICS_MAX || queue >= LITE_QUEUE_END {
            return Err(Refusal::LiteTopics);
        }
        parent.next_queue += 1;
        self.dirty.insert(RecordKey::LiteParent(topic));
        let used_at = self.scalars.now;
        let lite = LiteTopic { name: Arc::from(name), range: QueueRange::default(), used_at };
        self.lite.load_topic(topic, queue, lite);
        self.dirty.insert(RecordKey::LiteTopic((topic, queue)));
        Ok(queue)
    }

    /// The parent is deleted.
    pub(super) fn drop_lite_queues(&mut self, topic: TopicId) {
        let queues: Vec<u32> = self.lite.of_parent(topic).map(|(queue, _)| queue).collect();
        for queue in queues {
            if let Some(lite) = self.lite.topics.remove(&(topic, queue)) {
                self.lite.names.remove(&(topic, lite.name));
            }
            self.dirty.insert(RecordKey::LiteTopic((topic, queue)));
        }
        self.lite.parents.remove(&topic);
        self.dirty.insert(RecordKey::LiteParent(topic));
    }
}
