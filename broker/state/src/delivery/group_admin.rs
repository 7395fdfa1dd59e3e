//! The topics that a consumer group may not read, and clearing a group that has members.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `ForbiddenTopics` | `m` 34, consumer group u32 | a set of topic names; no record if it is empty |
//!
//! The set has names instead of ids, so a topic stays forbidden when it is deleted and created again.

use std::collections::BTreeSet;

use super::commands::group_admin::{ClearConsumerGroup, ForbidTopic};
use super::{Delivery, HasDelivery};
use crate::encoding::record::in_map;
use crate::encoding::record_keys::RecordKey;
use crate::kernel::Kernel;
use crate::kernel::refusal::Refusal;
use crate::kernel::state::State;
use crate::names::{ConsumerGroupId, TopicId};

/// For each consumer group.
pub const FORBIDDEN_TOPICS_MAX: usize = 256;

in_map! { ForbiddenTopics => BTreeSet<String>, Delivery.forbidden_topics }

impl Delivery {
    pub(crate) fn forbid_topic(
        &mut self,
        kernel: &mut Kernel,
        command: ForbidTopic,
    ) -> Result<bool, Refusal> {
        let ForbidTopic { consumer_group: id, topic, forbidden } = command;
        if !kernel.consumer_groups.contains_key(&id) {
            return Err(Refusal::ConsumerGroupUnknown);
        }
        let topics = self.forbidden_topics.entry(id).or_default();
        if !forbidden {
            topics.remove(&topic);
        } else if topics.len() < FORBIDDEN_TOPICS_MAX || topics.contains(&topic) {
            topics.insert(topic);
        } else {
            return Ok(false);
        }
        if topics.is_empty() {
            self.drop_forbidden_topics(kernel, id);
        } else {
            kernel.dirty.insert(RecordKey::ForbiddenTopics(id));
            kernel.clear_auto_created(id);
        }
        Ok(true)
    }

    /// Reset marks and offset versions stay, so that they still fence delayed commits.
    pub(crate) fn clear_consumer_group(&mut self, kernel: &mut Kernel, command: ClearConsumerGroup) -> bool {
        let id = command.consumer_group;
        self.drop_forbidden_topics(kernel, id);
        if command.with_offsets {
            let all = (id, TopicId(0), 0)..=(id, TopicId(u32::MAX), u32::MAX);
            for key in self.offsets.committed.range(all).map(|(key, _)| *key).collect::<Vec<_>>() {
                self.offsets.committed.remove(&key);
                kernel.dirty.insert(RecordKey::Offset(key));
            }
        }
        true
    }

    pub(super) fn drop_forbidden_topics(&mut self, kernel: &mut Kernel, id: ConsumerGroupId) {
        if self.forbidden_topics.remove(&id).is_some() {
            kernel.dirty.insert(RecordKey::ForbiddenTopics(id));
        }
    }
}

impl<S: HasDelivery> State<S> {
    pub fn is_topic_forbidden(&self, group: ConsumerGroupId, topic: &str) -> bool {
        self.applied_state()
            .delivery()
            .forbidden_topics
            .get(&group)
            .is_some_and(|topics| topics.contains(topic))
    }

    /// The first `max` consumer groups from `from` on, each with whether it is automatic and its forbidden topics.
    pub fn consumer_group_traits(
        &self,
        from: ConsumerGroupId,
        max: usize,
    ) -> Vec<(ConsumerGroupId, String, bool, Vec<String>)> {
        let applied = self.applied_state();
        let groups = applied.kernel().consumer_groups.range(from..).take(max).map(|(id, group)| {
            let forbidden =
                applied.delivery().forbidden_topics.get(id).into_iter().flatten().cloned().collect();
            (*id, group.name.clone(), applied.kernel().auto_created.contains(id), forbidden)
        });
        groups.collect()
    }
}
