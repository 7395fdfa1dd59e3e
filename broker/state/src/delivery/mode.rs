//! How a consumer group consumes: by leases, or by offsets.
//!
//! A consumer either holds leases of single messages, or commits its offset in
//! a queue. Side by side in one group, each kind would get every message. So the members of one kind consume,
//! and the others get nothing until the first have been gone for a while.
//!
//! | Mode | Who consumes | Where the group is |
//! |---|---|---|
//! | leases, the mode of every group at first | who receives | [`Progress`](crate::delivery::progress::Progress). Beside it, as ever, offsets of consumers that pull without joining |
//! | offsets | members that pull, see [`Member::consumes_by_offset`](crate::delivery::commands::member::Member::consumes_by_offset) | committed offsets alone |
//!
//! A member may follow the group's setting. If an administrator has set the group to POP (it *pops*), such members
//! consume by leases.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | [`ByOffsets`], of groups in that mode | `m` 3, consumer group u32 | log time u64 at which the last member that pulls left, 0 while there is one |
//! | `Pops` | `m` 5, consumer group u32 | none: it is there or not |
//!
//! A change is one entry, and goes with the progress of the group:
//!
//! | To | In each queue |
//! |---|---|
//! | offsets | the group is at the lowest message that is not acknowledged, or at what was committed if that is further on. A queue that it never received from gets its first offset: a client begins at the end where there is none |
//! | leases | all from the committed offset on is unseen |
//!
//! Invariants:
//! - No message is lost: what lies below the offset at which a group goes on was consumed by one of its members.
//! - Messages come again as after a restart of the members that go on, no more.
//! - A commit of before the change does not count after it: the change has a reset mark, as a reset does
//!   ([`offsets`](crate::delivery::offsets)).
//! - Lite topics have leases in both modes.
//!
//! | Failure | Consequence |
//! |---|---|
//! | members that pull are there, or were less than [`CLIENT_EXPIRY_MS`] ago | the mode stays, whatever a leader proposes. In a group that pops nobody is waited for: who comes back receives |
//! | consumers with leases are there still | only a leader can know; it asks for the change when it has not heard of one for as long |
//! | the entry comes again | the mode is in force: nothing moves |

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::CLIENT_EXPIRY_MS;

use super::Delivery;
use super::commands::mode::{SetGroupMode, SetPops};
use super::progress::Progress;
use super::subscription::Subscription;
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::{in_map, in_set};
use crate::encoding::record_keys::RecordKey;
use crate::kernel::Kernel;
use crate::kernel::consumer_groups::ConsumerGroupResult;
use crate::kernel::effects::Effects;
use crate::kernel::lite::{LITE_QUEUE_MIN, is_lite};
use crate::kernel::refusal::Refusal;
use crate::kernel::time::Rewind;
use crate::names::{ConsumerGroupId, GroupMode, TopicId};
use crate::routing::Routing;
use crate::storage::Storage;

/// A group that consumes by offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ByOffsets {
    /// 0 while a member pulls.
    pub(crate) left_at: UnixMillis,
}

encoded_fields!(ByOffsets { left_at });

in_map! { GroupMode => ByOffsets, Delivery.by_offsets }

in_set! { Pops, Delivery.pops }

impl Delivery {
    pub(crate) fn group_mode(&self, group: ConsumerGroupId) -> GroupMode {
        if self.by_offsets.contains_key(&group) { GroupMode::Offsets } else { GroupMode::Leases }
    }

    /// Whether it ever received from a topic that is there still. Progress that a reset made and no receive has
    /// moved does not count: a new group that an operator positioned is free for either kind of consumer.
    pub(super) fn has_received(&self, group: ConsumerGroupId) -> bool {
        let mut topics = self.subscriptions.range((group, TopicId(0))..=(group, TopicId(u32::MAX)));
        topics.any(|(&(_, topic), subscription)| {
            subscription.queues.iter().any(|(&queue, progress)| {
                let target = self.offsets.version((group, topic, queue)).pending_reset;
                !is_lite(queue)
                    && target.is_none_or(|target| **progress != Progress::starting_at(target.get()))
            })
        })
    }

    /// Topics in which it has progress by leases. What has none is not there after a restart, and counts
    /// for nothing before; a lite topic has no offsets.
    fn received_topics(&self, group: ConsumerGroupId) -> Vec<TopicId> {
        let of_group = self.subscriptions.range((group, TopicId(0))..=(group, TopicId(u32::MAX)));
        let received = of_group.filter(|(_, of)| of.queues.keys().any(|&queue| !is_lite(queue)));
        received.map(|(key, _)| key.1).collect()
    }

    /// Whether nobody who consumes by offsets is there, or was lately.
    pub(super) fn may_lease_again(&self, group: ConsumerGroupId, now: UnixMillis) -> bool {
        let expiry_ms = if self.pops.contains(&group) { 0 } else { CLIENT_EXPIRY_MS };
        self.by_offsets.get(&group).is_none_or(|by_offsets| {
            by_offsets.left_at != UnixMillis(0) && now.saturating_ms_since(by_offsets.left_at) >= expiry_ms
        })
    }

    pub(crate) fn set_group_mode(
        &mut self,
        kernel: &mut Kernel,
        routing: &Routing,
        storage: &Storage,
        command: SetGroupMode,
        effects: &mut Effects,
    ) -> Result<GroupMode, Refusal> {
        let SetGroupMode { consumer_group: group, mode } = command;
        if !kernel.consumer_groups.contains_key(&group) {
            return Err(Refusal::ConsumerGroupUnknown);
        }
        let before = self.group_mode(group);
        let stays =
            mode == before || (mode == GroupMode::Leases && !self.may_lease_again(group, kernel.scalars.now));
        if stays {
            return Ok(before);
        }
        let topics = match mode {
            GroupMode::Offsets => {
                self.by_offsets.insert(group, ByOffsets::default());
                self.go_on_by_offsets(kernel, storage, group)
            }
            GroupMode::Leases => {
                self.by_offsets.remove(&group);
                self.go_on_by_leases(kernel, group)
            }
        };
        kernel.dirty.insert(RecordKey::GroupMode(group));
        self.note_pullers(kernel, group);
        for topic in topics {
            self.forget_drained(kernel, routing, group, topic);
            effects.released.insert((group, topic));
        }
        effects.members.insert(group);
        Ok(mode)
    }

    pub(crate) fn set_pops(
        &mut self,
        kernel: &mut Kernel,
        command: SetPops,
        effects: &mut Effects,
    ) -> Result<ConsumerGroupResult, Refusal> {
        let SetPops { consumer_group: group, pops } = command;
        if !kernel.consumer_groups.contains_key(&group) {
            return Err(Refusal::ConsumerGroupUnknown);
        }
        if self.mark_pops(kernel, group, pops) {
            // Its members ask anew how they consume.
            effects.members.insert(group);
        }
        Ok(ConsumerGroupResult { id: group, created: false })
    }

    fn mark_pops(&mut self, kernel: &mut Kernel, group: ConsumerGroupId, pops: bool) -> bool {
        let is_changed = if pops { self.pops.insert(group) } else { self.pops.remove(&group) };
        if is_changed {
            kernel.dirty.insert(RecordKey::Pops(group));
        }
        is_changed
    }

    /// Members came or went: whether one that pulls is among them.
    pub(super) fn note_pullers(&mut self, kernel: &mut Kernel, group: ConsumerGroupId) {
        let Some(by_offsets) = self.by_offsets.get_mut(&group) else { return };
        let is_there = self.members.of_group(group).any(|(_, joined)| joined.member.consumes_by_offset());
        if is_there != (by_offsets.left_at == UnixMillis(0)) {
            by_offsets.left_at = if is_there { UnixMillis(0) } else { kernel.scalars.now };
            kernel.dirty.insert(RecordKey::GroupMode(group));
        }
    }

    fn go_on_by_offsets(
        &mut self,
        kernel: &mut Kernel,
        storage: &Storage,
        group: ConsumerGroupId,
    ) -> BTreeSet<TopicId> {
        let received = self.received_topics(group);
        for &topic in &received {
            self.reopen_letters(kernel, storage, group, topic, 0..LITE_QUEUE_MIN);
            let Some(subscription) = self.subscriptions.remove(&(group, topic)) else { continue };
            let queues = kernel.topics.get(&topic).map(|topic| topic.queues.clone()).unwrap_or_default();
            for (queue, range) in (0u32..).zip(queues) {
                let progress = subscription.queues.get(&queue);
                let consumed = progress.map_or(range.min, |progress| progress.first_open());
                let committed = self.offsets.committed.entry((group, topic, queue)).or_default();
                *committed = consumed.max(*committed).clamp(range.min, range.max);
                kernel.dirty.insert(RecordKey::Offset((group, topic, queue)));
                self.mark_reset(kernel, group, topic, queue);
            }
            let mut lite = Subscription::default();
            for (queue, progress) in subscription.queues {
                kernel.dirty.insert(RecordKey::Progress((group, topic, queue)));
                if is_lite(queue) {
                    lite.take_queue(queue, progress);
                }
            }
            if !lite.queues.is_empty() {
                self.subscriptions.insert((group, topic), lite);
            }
        }
        received.into_iter().collect()
    }

    fn go_on_by_leases(&mut self, kernel: &mut Kernel, group: ConsumerGroupId) -> BTreeSet<TopicId> {
        let all = (group, TopicId(0), 0)..=(group, TopicId(u32::MAX), u32::MAX);
        let committed = self.offsets.committed.range(all).map(|(key, offset)| (*key, *offset));
        let committed: BTreeMap<_, u64> = committed.collect();
        for key in committed.keys() {
            self.offsets.committed.remove(key);
        }
        for (&(_, topic, queue), &offset) in &committed {
            let subscription = self.subscriptions.entry((group, topic)).or_default();
            subscription.take_queue(queue, Progress::starting_at(offset).into());
            kernel.dirty.insert(RecordKey::Offset((group, topic, queue)));
            kernel.dirty.insert(RecordKey::Progress((group, topic, queue)));
            self.mark_reset(kernel, group, topic, queue);
        }
        committed.into_keys().map(|key| key.1).collect()
    }

    /// What was committed with knowledge of an earlier reset counts no more.
    pub(super) fn mark_reset(
        &mut self,
        kernel: &mut Kernel,
        group: ConsumerGroupId,
        topic: TopicId,
        queue: u32,
    ) {
        let mark = kernel.reset_mark();
        let resets = self.offsets.resets.entry((group, topic)).or_default();
        resets.last.insert(queue, mark);
        kernel.dirty.insert(RecordKey::Resets((group, topic)));
    }

    /// Of a group that consumes by offsets: messages that it has before it in a topic.
    pub(super) fn behind_by_offsets(&self, kernel: &Kernel, group: ConsumerGroupId, topic: TopicId) -> u64 {
        let queues = kernel.topics.get(&topic).map(|topic| topic.queues.as_slice()).unwrap_or_default();
        let behind = (0u32..).zip(queues).map(|(queue, range)| {
            let committed = self.offsets.committed.get(&(group, topic, queue)).copied();
            range.max - committed.unwrap_or(range.min).clamp(range.min, range.max)
        });
        behind.sum()
    }

    pub(super) fn drop_mode(&mut self, kernel: &mut Kernel, group: ConsumerGroupId) {
        self.mark_pops(kernel, group, false);
        if self.by_offsets.remove(&group).is_some() {
            kernel.dirty.insert(RecordKey::GroupMode(group));
        }
    }

    pub(super) fn rewind_modes(&mut self, kernel: &mut Kernel, rewind: Rewind) {
        for (id, group) in &mut self.by_offsets {
            kernel.dirty.extend(rewind.cap(&mut group.left_at).then_some(RecordKey::GroupMode(*id)));
        }
    }
}
