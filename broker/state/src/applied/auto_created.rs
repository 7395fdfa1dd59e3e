//! Consumer groups that a client created, and their expiry (ADR 0041).
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `AutoCreated` | `m` 6, consumer group u32 | none: the record exists or it does not |
//!
//! Invariant: a consumer group expires only if a new group of the same name would receive exactly the same
//! messages. The leader decides which groups are idle; apply checks the rest again.
//!
//! | State that keeps a group | What its removal would cause |
//! |---|---|
//! | an administrator created or configured it, or it predates the mark | lost settings |
//! | a committed offset or a reset in an existing topic | a client that starts at the end of a queue would skip messages |
//! | a lease, or a consumed message that is still retained | redelivery, and a lost attempt count |
//! | a member, a queue lock, a lite subscription, differing filters, a drained generation | lost ownership or order |
//! | a retry or dead-letter topic | messages that only the group's name leads to |

use std::ops::RangeInclusive;

use ledgermq_common::names::{dead_letter_topic, retry_topic};

use super::{Applied, Subscription};
use crate::answer::Answer;
use crate::command::{CreateConsumerGroup, ExpireConsumerGroups};
use crate::names::{ClientHash, ConsumerGroupId, TopicId};
use crate::records::{Record, RecordKey, kinds};

impl Record for kinds::AutoCreated {
    const TAG: &'static [u8] = b"m\x06";
    type Key = ConsumerGroupId;
    type Value = ();

    fn get(applied: &Applied, group: ConsumerGroupId) -> Option<()> {
        applied.auto_created.contains(&group).then_some(())
    }

    fn keys(applied: &Applied) -> impl Iterator<Item = ConsumerGroupId> {
        applied.auto_created.iter().copied()
    }

    fn load(applied: &mut Applied, group: ConsumerGroupId, (): ()) -> bool {
        applied.auto_created.insert(group);
        true
    }
}

fn all_topics(group: ConsumerGroupId) -> RangeInclusive<(ConsumerGroupId, TopicId)> {
    (group, TopicId(0))..=(group, TopicId(u32::MAX))
}

impl Applied {
    pub(super) fn auto_create_consumer_group(&mut self, command: CreateConsumerGroup) -> Answer {
        if let Some(&id) = self.consumer_group_names.get(&command.name) {
            return Answer::ConsumerGroup { id, created: false };
        }
        let answer = self.create_consumer_group(command);
        if let Answer::ConsumerGroup { id, .. } = answer {
            self.auto_created.insert(id);
            self.dirty.insert(RecordKey::AutoCreated(id));
        }
        answer
    }

    pub(super) fn clear_auto_created(&mut self, group: ConsumerGroupId) {
        if self.auto_created.remove(&group) {
            self.dirty.insert(RecordKey::AutoCreated(group));
        }
    }

    pub(crate) fn may_expire(&self, id: ConsumerGroupId) -> bool {
        let Some(group) = self.consumer_groups.get(&id) else { return false };
        let all_queues = (id, TopicId(0), 0)..=(id, TopicId(u32::MAX), u32::MAX);
        self.auto_created.contains(&id)
            && !self.pops.contains(&id)
            && !self.lite.attributes.contains_key(&id)
            && self.offsets.committed.range(all_queues).next().is_none()
            && self.offsets.resets.range(all_topics(id)).next().is_none()
            && self.members.of_group(id).next().is_none()
            && self.members.locks_of_group(id).next().is_none()
            && self.lite.clients.range((id, ClientHash(0))..=(id, ClientHash(u64::MAX))).next().is_none()
            && self.filters.range(all_topics(id)).next().is_none()
            && self.generations.drained.range(all_topics(id)).next().is_none()
            && !self.topic_names.contains_key(&retry_topic(&group.name))
            && !self.topic_names.contains_key(&dead_letter_topic(&group.name))
            && self.subscriptions.range(all_topics(id)).all(|(key, of)| self.is_at_oldest(key.1, of))
    }

    /// Whether the subscription stands where a new one starts: at the oldest retained message of each queue.
    fn is_at_oldest(&self, topic: TopicId, subscription: &Subscription) -> bool {
        subscription.queues.iter().all(|(&queue, progress)| {
            let range = self.topics.get(&topic).and_then(|topic| topic.queues.get(queue as usize));
            progress.leases.is_empty() && range.is_some_and(|range| progress.next <= range.min)
        })
    }

    /// Unlike `delete_consumer_group`, this visits only the records of the listed groups.
    pub(super) fn expire_consumer_groups(&mut self, command: &ExpireConsumerGroups) -> Answer {
        let (mut expired, mut ids) = (Vec::new(), std::collections::BTreeSet::new());
        for &id in &command.consumer_groups {
            if !self.may_expire(id) {
                continue;
            }
            let Some(group) = self.consumer_groups.remove(&id) else { continue };
            self.consumer_group_names.remove(&group.name);
            self.dirty.insert(RecordKey::ConsumerGroup(id));
            let subscribed: Vec<_> = self.subscriptions.range(all_topics(id)).map(|(key, _)| *key).collect();
            for key in subscribed {
                self.drop_subscription(key);
            }
            let unread = self.keeping.expired_unread.range(all_topics(id));
            for key in unread.map(|(key, _)| *key).collect::<Vec<_>>() {
                self.keeping.expired_unread.remove(&key);
                self.dirty.insert(RecordKey::ExpiredUnread(key));
            }
            self.drop_mode(id);
            self.clear_auto_created(id);
            expired.push(group.name.clone());
            ids.insert(id);
        }
        self.drop_ends_where(|group, _| ids.contains(&group));
        Answer::ConsumerGroupsExpired(expired)
    }
}
