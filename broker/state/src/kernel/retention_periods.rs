//! How long each topic retains its messages.

use std::collections::BTreeMap;

use super::Kernel;
use super::chunked_map::ChunkedMap;
use super::commands::retention::{SetTopicRetention, TopicRetention};
use super::refusal::Refusal;
use super::state::{HasKernel, State};
use crate::encoding::record::{alone, in_large_map};
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::names::TopicId;

#[derive(Debug, Default)]
pub(crate) struct RetentionPeriods {
    /// A topic's own retention in ms; 0 means for ever.
    pub(crate) of_topics: ChunkedMap<u64>,
    /// Extends the broker's default for persistent sessions. Seconds, by the name of the topic.
    pub(crate) for_sessions: BTreeMap<String, u32>,
}
alone! { SessionRetention => BTreeMap<String, u32>, Kernel.retention.for_sessions }

impl Kernel {
    /// The retention of a topic that has none of its own. 0 means for ever.
    fn retention_for_sessions(&self, topic: TopicId, default_ms: u64) -> u64 {
        if default_ms == 0 || self.retention.for_sessions.is_empty() {
            return default_ms;
        }
        let seconds =
            self.topics.get(&topic).and_then(|topic| self.retention.for_sessions.get(topic.name.as_str()));
        seconds.map_or(default_ms, |seconds| default_ms.max(u64::from(*seconds) * 1000))
    }

    pub(crate) fn extend_retention(&mut self, seconds: BTreeMap<String, u32>) {
        self.retention.for_sessions = seconds;
        self.dirty.insert(RecordKey::SessionRetention(Alone));
    }
}

in_large_map! { TopicRetention => u64, Kernel.retention.of_topics }

impl Kernel {
    /// What a topic keeps, given the broker's default.
    pub(crate) fn retention_of(&self, topic: TopicId, default_ms: u64) -> TopicRetention {
        let default_ms =
            self.configs.topics.get(&topic).map_or(default_ms, |of| of.default_retention_ms(default_ms));
        match self.retention.of_topics.get(&topic) {
            Some(&retention_ms) => TopicRetention { is_own: true, retention_ms },
            None => {
                TopicRetention { is_own: false, retention_ms: self.retention_for_sessions(topic, default_ms) }
            }
        }
    }

    pub(crate) fn set_topic_retention(&mut self, command: SetTopicRetention) -> Result<(), Refusal> {
        if !self.topics.contains_key(&command.topic) {
            return Err(Refusal::TopicUnknown);
        }
        match command.retention_ms {
            Some(retention_ms) => self.retention.of_topics.insert(command.topic, retention_ms),
            None => self.retention.of_topics.remove(&command.topic),
        };
        self.dirty.insert(RecordKey::TopicRetention(command.topic));
        Ok(())
    }

    pub(super) fn drop_retention_of(&mut self, topic: TopicId) {
        if self.retention.of_topics.remove(&topic).is_some() {
            self.dirty.insert(RecordKey::TopicRetention(topic));
        }
    }
}

impl<S: HasKernel> State<S> {
    pub fn topic_retention(&self, topic: TopicId, default_ms: u64) -> TopicRetention {
        self.applied_state().kernel().retention_of(topic, default_ms)
    }
}
