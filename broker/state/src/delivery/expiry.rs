//! Consumer groups and the messages that expire or are purged.

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_common::{QueueId, QueueOffset};

use super::dead_letters::{DEAD_LETTER_QUEUE, REDRIVE_CONSUMER_GROUP};
use super::progress::Lease;
use super::{Delivery, HasDelivery};
use crate::encoding::record::in_map;
use crate::encoding::record_keys::RecordKey;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::feature::DeletedMessages;
use crate::kernel::state::State;
use crate::names::{ConsumerGroupId, TopicId};

in_map! { ExpiredUnread => u64, Delivery.expired_unread }

impl Delivery {
    pub(super) fn drop_expired_unread(
        &mut self,
        kernel: &mut Kernel,
        is_gone: impl Fn(ConsumerGroupId, TopicId) -> bool,
    ) {
        self.expired_unread.retain(|key, _| {
            let is_gone = is_gone(key.0, key.1);
            kernel.dirty.extend(is_gone.then_some(RecordKey::ExpiredUnread(*key)));
            !is_gone
        });
    }

    /// Moves the consumer groups past deleted messages. Returns how many of them some group had still to read.
    fn pass_deleted(
        &mut self,
        kernel: &mut Kernel,
        topic: TopicId,
        queue: u32,
        min: u64,
        readers: &BTreeSet<ConsumerGroupId>,
        effects: &mut Effects,
    ) -> u64 {
        let mut unread: BTreeMap<ConsumerGroupId, u64> = BTreeMap::new();
        for &group in readers {
            let Some(subscription) = self.subscriptions.get_mut(&(group, topic)) else { continue };
            let Some(progress) = subscription.queues.get(&queue) else { continue };
            // Such a delivery goes on from its dead letter.
            let is_redriven = |offset| self.redriven.contains_key(&((group, topic, queue), offset));
            let held: Vec<(u64, Lease)> = progress
                .leases
                .range(..min)
                .filter(|(offset, _)| !is_redriven(**offset))
                .map(|(&offset, &lease)| (offset, lease))
                .collect();
            let unseen: u64 = progress
                .unseen(min)
                .take_while(|(start, _)| *start < min)
                .map(|(start, end)| end.min(min) - start)
                .sum();
            if unseen == 0 && held.is_empty() && progress.next >= min {
                continue;
            }
            let count = unseen + held.len() as u64;
            if count > 0 {
                unread.insert(group, count);
                effects.released.insert((group, topic));
            }
            for (offset, lease) in held {
                subscription.end_lease(QueueId(queue), QueueOffset(offset), lease);
            }
            subscription.progress_mut(queue, min).see(0, min);
            kernel.dirty.insert(RecordKey::Progress((group, topic, queue)));
        }
        for &group in readers {
            let Some(committed) = self.offsets.committed.get_mut(&(group, topic, queue)) else { continue };
            if *committed < min {
                unread.entry(group).or_insert(min - *committed);
                *committed = min;
                kernel.dirty.insert(RecordKey::Offset((group, topic, queue)));
            }
        }
        // Not consumers: it says which letters were given back.
        if let Some(redriver) = kernel.consumer_group_names.get(REDRIVE_CONSUMER_GROUP) {
            unread.remove(redriver);
        }
        for (&group, &count) in &unread {
            *self.expired_unread.entry((group, topic)).or_default() += count;
            kernel.dirty.insert(RecordKey::ExpiredUnread((group, topic)));
        }
        unread.values().sum()
    }
}

impl<S: HasDelivery> State<S> {
    pub fn expired_unread(&self, consumer_group: ConsumerGroupId, topic: TopicId) -> u64 {
        self.applied_state().delivery().expired_unread.get(&(consumer_group, topic)).copied().unwrap_or(0)
    }

    /// Whether the topic has deleted a message that some consumer group had not consumed.
    pub fn has_expired_unread(&self, topic: TopicId) -> bool {
        self.applied_state().delivery().expired_unread.iter().any(|(key, count)| key.1 == topic && *count > 0)
    }
}

impl Delivery {
    pub(super) fn pass_all_deleted(
        &mut self,
        kernel: &mut Kernel,
        deleted: &mut DeletedMessages,
        effects: &mut Effects,
    ) {
        let (topic, readers) = (deleted.topic, self.readers_of(deleted.topic));
        for (queue, offsets) in &deleted.queues {
            self.note_deletion(kernel, deleted, (*queue, offsets.clone()), &readers);
            deleted.unread += self.pass_deleted(kernel, topic, *queue, offsets.end, &readers, effects);
            for group in Vec::from_iter(self.parent_readers(topic)) {
                self.update_backlog(kernel, (group, topic, *queue));
            }
        }
        if let Some(range) = kernel.range(topic, DEAD_LETTER_QUEUE.get()) {
            self.end_redrives_from(kernel, topic, range.min);
        }
    }
}
