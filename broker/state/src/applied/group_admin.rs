//! The topics that a consumer group may not read, and clearing a group that has members.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `ForbiddenTopics` | `m` 34, consumer group u32 | a set of topic names; no record if it is empty |
//!
//! The set has names instead of ids, so a topic stays forbidden when it is deleted and created again.

use std::collections::BTreeSet;

use super::Applied;
use crate::answer::{Answer, Refusal};
use crate::command::{ClearConsumerGroup, ForbidTopic};
use crate::machine::BrokerState;
use crate::names::{ConsumerGroupId, TopicId};
use crate::records::{RecordKey, in_map};

/// For each consumer group.
pub const FORBIDDEN_TOPICS_MAX: usize = 256;

in_map! { ForbiddenTopics: b"m\x22", ConsumerGroupId => BTreeSet<String>, forbidden_topics }

impl Applied {
    pub(super) fn forbid_topic(&mut self, command: ForbidTopic) -> Result<Answer, Refusal> {
        let ForbidTopic { consumer_group: id, topic, forbidden } = command;
        if !self.consumer_groups.contains_key(&id) {
            return Err(Refusal::ConsumerGroupUnknown);
        }
        let topics = self.forbidden_topics.entry(id).or_default();
        if !forbidden {
            topics.remove(&topic);
        } else if topics.len() < FORBIDDEN_TOPICS_MAX || topics.contains(&topic) {
            topics.insert(topic);
        } else {
            return Ok(Answer::ConfigSet(false));
        }
        if topics.is_empty() {
            self.drop_forbidden_topics(id);
        } else {
            self.dirty.insert(RecordKey::ForbiddenTopics(id));
            self.clear_auto_created(id);
        }
        Ok(Answer::ConfigSet(true))
    }

    /// Reset marks and offset versions stay, so that they still fence delayed commits.
    pub(super) fn clear_consumer_group(&mut self, command: ClearConsumerGroup) -> Answer {
        let id = command.consumer_group;
        self.drop_forbidden_topics(id);
        if command.with_offsets {
            let all = (id, TopicId(0), 0)..=(id, TopicId(u32::MAX), u32::MAX);
            for key in self.offsets.committed.range(all).map(|(key, _)| *key).collect::<Vec<_>>() {
                self.offsets.committed.remove(&key);
                self.dirty.insert(RecordKey::Offset(key));
            }
        }
        Answer::ConfigSet(true)
    }

    pub(super) fn drop_forbidden_topics(&mut self, id: ConsumerGroupId) {
        if self.forbidden_topics.remove(&id).is_some() {
            self.dirty.insert(RecordKey::ForbiddenTopics(id));
        }
    }
}

impl BrokerState {
    pub fn is_topic_forbidden(&self, group: ConsumerGroupId, topic: &str) -> bool {
        self.applied_state().forbidden_topics.get(&group).is_some_and(|topics| topics.contains(topic))
    }
}

impl BrokerState {
    /// The first `max` consumer groups from `from` on, each with whether it is automatic and its forbidden topics.
    pub fn consumer_group_traits(
        &self,
        from: ConsumerGroupId,
        max: usize,
    ) -> Vec<(ConsumerGroupId, String, bool, Vec<String>)> {
        let applied = self.applied_state();
        let groups = applied.consumer_groups.range(from..).take(max).map(|(id, group)| {
            let forbidden = applied.forbidden_topics.get(id).into_iter().flatten().cloned().collect();
            (*id, group.name.clone(), applied.auto_created.contains(id), forbidden)
        });
        groups.collect()
    }
}
