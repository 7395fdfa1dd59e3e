//! The expiry of consumer groups that a client created (ADR 0041).
//!
//! Invariant: a consumer group expires only if a new group of the same name would receive exactly the same
//! messages. The leader decides which groups are idle; apply checks the rest again.
//!
//! | State that keeps a group | What its removal would cause |
//! |---|---|
//! | an administrator created or configured it, or it predates the mark | lost settings |
//! | a committed offset or a reset in an existing topic | a client that starts at the end of a queue would skip messages |
//! | a lease, or a consumed message that is still retained | redelivery, and a lost attempt count |
//! | a member, a queue lock, a lite subscription, a parent that it reads, differing filters, a drained generation | lost ownership or order |
//! | a retry or dead-letter topic | messages that only the group's name leads to |

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use ledgermq_common::names::{dead_letter_topic, retry_topic};

use super::subscription::Subscription;
use super::{Delivery, HasDelivery};
use crate::encoding::record_keys::RecordKey;
use crate::kernel::Kernel;
use crate::kernel::state::State;
use crate::names::{ClientHash, ConsumerGroupId, TopicId};

fn all_topics(group: ConsumerGroupId) -> RangeInclusive<(ConsumerGroupId, TopicId)> {
    (group, TopicId(0))..=(group, TopicId(u32::MAX))
}

impl Delivery {
    pub(crate) fn may_expire(&self, kernel: &Kernel, id: ConsumerGroupId) -> bool {
        let Some(group) = kernel.consumer_groups.get(&id) else { return false };
        let all_queues = (id, TopicId(0), 0)..=(id, TopicId(u32::MAX), u32::MAX);
        kernel.auto_created.contains(&id)
            && !self.pops.contains(&id)
            && !self.lite.attributes.contains_key(&id)
            && self.backlogs.keys().all(|key| key.1 != id)
            && self.offsets.committed.range(all_queues).next().is_none()
            && self.offsets.resets.range(all_topics(id)).next().is_none()
            && self.members.of_group(id).next().is_none()
            && self.members.locks_of_group(id).next().is_none()
            && self.lite.clients.range((id, ClientHash(0))..=(id, ClientHash(u64::MAX))).next().is_none()
            && self.filters.range(all_topics(id)).next().is_none()
            && self.drained.range(all_topics(id)).next().is_none()
            && !kernel.topic_names.contains_key(&retry_topic(&group.name))
            && !kernel.topic_names.contains_key(&dead_letter_topic(&group.name))
            && self.subscriptions.range(all_topics(id)).all(|(key, of)| self.is_at_oldest(kernel, key.1, of))
    }

    /// Whether the subscription stands where a new one starts: at the oldest retained message of each queue.
    fn is_at_oldest(&self, kernel: &Kernel, topic: TopicId, subscription: &Subscription) -> bool {
        subscription.queues.iter().all(|(&queue, progress)| {
            let range = kernel.topics.get(&topic).and_then(|topic| topic.queues.get(queue as usize));
            progress.leases.is_empty() && range.is_some_and(|range| progress.next <= range.min)
        })
    }

    /// Unlike a deletion, this visits only the records of the listed groups.
    pub(super) fn drop_idle_groups(&mut self, kernel: &mut Kernel, ids: &BTreeSet<ConsumerGroupId>) {
        for &id in ids {
            let subscribed: Vec<_> = self.subscriptions.range(all_topics(id)).map(|(key, _)| *key).collect();
            for key in subscribed {
                self.drop_subscription(kernel, key);
            }
            let unread = self.expired_unread.range(all_topics(id));
            for key in unread.map(|(key, _)| *key).collect::<Vec<_>>() {
                self.expired_unread.remove(&key);
                kernel.dirty.insert(RecordKey::ExpiredUnread(key));
            }
            self.drop_mode(kernel, id);
        }
        self.drop_ends_where(kernel, |group, _| ids.contains(&group));
    }
}

impl<S: HasDelivery> State<S> {
    /// The consumer groups whose removal would lose nothing ([`auto_created`](crate::delivery::idle_groups)).
    pub fn expirable_consumer_groups(&self) -> Vec<ConsumerGroupId> {
        let marked: Vec<_> = self.applied_state().kernel().auto_created.iter().copied().collect();
        // The lock is taken for each group, so that apply does not wait for the whole scan.
        marked
            .into_iter()
            .filter(|&group| {
                let applied = self.applied_state();
                applied.delivery().may_expire(applied.kernel(), group)
            })
            .collect()
    }
}
