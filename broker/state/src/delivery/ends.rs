//! How messages ended: what a consumer group skipped, and why a queue lost its oldest messages.
//!
//! | End | Where the state has it |
//! |---|---|
//! | consumed | the [progress](crate::delivery::progress) or the committed offset of the consumer group |
//! | skipped | the same, and a [`Skip`] |
//! | purged, or deleted by a size limit | the minimum of the queue, and a [`Deletion`] |
//! | expired | the minimum of the queue; also a [`Deletion`] if the deduplication window may still have the message |
//! | recalled | the [timers](crate::timers::queue) |
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `Skips` | `e` 1, consumer group u32, topic u32, queue u32 | list of (from u64, to u64, log time u64), by offset |
//! | `Deletions` | `e` 2, topic u32, queue u32 | list of (from u64, to u64, cause, consumed u8, log time u64), by offset |
//! | `UnreadLoss` | `e` 3, consumer group u32, topic u32 | messages u64, log time u64 |
//! | `SizeLoss` | `e` 4, topic u32 | the same |
//!
//! Invariants:
//! - None of these records exists below [`features::MESSAGE_ENDS`]. There, losses are counted only in memory.
//! - Ends are ranges. Sends, receives and acknowledgements write none, and neither does the expiry of consumed
//!   messages that have left the window.
//! - A list has at most [`RANGES_MAX`] ranges. What it forgets is never taken for consumed by all: a forgotten skip
//!   reads as consumed by its group, and merged deletions as unconsumed.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::ops::Range;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::MESSAGE_ID_WINDOW_MS;
use ledgermq_common::names::DEAD_LETTER_TOPIC_PREFIX;
use ledgermq_common::{QueueOffset, features};

use super::Delivery;
use super::commands::offset::SkipMessages;
use super::dead_letters::REDRIVE_CONSUMER_GROUP;
use super::progress::Progress;
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::in_map;
use crate::encoding::record_keys::RecordKey;
use crate::kernel::Kernel;
use crate::kernel::commands::retention::ExpiryCause;
use crate::kernel::effects::Effects;
use crate::kernel::feature::DeletedMessages;
use crate::kernel::lite::{LITE_QUEUE_MIN, is_lite};
use crate::kernel::refusal::Refusal;
use crate::kernel::time::Rewind;
use crate::names::{ConsumerGroupId, TopicId};

/// Of the skips of a consumer group in a queue, and of the deletions in a queue.
pub(crate) const RANGES_MAX: usize = 64;
/// How long a loss is reported after its last message.
pub const LOSS_REPORTED_MS: u64 = 24 * 60 * 60 * 1000;

/// A queue of a topic, for one consumer group.
pub(crate) type QueueOfGroup = (ConsumerGroupId, TopicId, u32);

/// Messages that an operator ended for a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Skip {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) at: UnixMillis,
}

/// Messages that left a queue for one reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deletion {
    pub from: u64,
    pub to: u64,
    pub cause: ExpiryCause,
    /// The topic had consumer groups, and each had consumed or skipped them.
    pub is_consumed: bool,
    /// When the last of them left.
    pub at: UnixMillis,
}

/// Messages that were deleted against the wish of their readers, less than [`LOSS_REPORTED_MS`] apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Loss {
    pub messages: u64,
    /// Of the last one.
    pub at: UnixMillis,
}

#[derive(Debug, Default)]
pub(crate) struct Losses {
    /// Deleted by retention or a size limit before the consumer group had consumed them.
    pub(crate) unread: BTreeMap<(ConsumerGroupId, TopicId), Loss>,
    /// Deleted by the size limit of the log within the retention of their topic.
    pub(crate) by_size: BTreeMap<TopicId, Loss>,
}

#[derive(Debug, Default)]
pub(crate) struct Ends {
    pub(crate) skips: BTreeMap<QueueOfGroup, Vec<Skip>>,
    pub(crate) deletions: BTreeMap<(TopicId, u32), Vec<Deletion>>,
    pub(crate) losses: Losses,
    /// What this process applied below the feature level. It is in no record, and no command depends on it.
    pub(crate) unrecorded: Losses,
}

encoded_fields!(Skip { from, to, at });
encoded_fields!(Deletion { from, to, cause, is_consumed, at });
encoded_fields!(Loss { messages, at });

in_map! { Skips => Vec<Skip>, Delivery.ends.skips }
in_map! { Deletions => Vec<Deletion>, Delivery.ends.deletions }
in_map! { UnreadLoss => Loss, Delivery.ends.losses.unread }
in_map! { SizeLoss => Loss, Delivery.ends.losses.by_size }

impl Loss {
    pub fn is_recent(self, now: UnixMillis) -> bool {
        self.messages > 0 && now.saturating_ms_since(self.at) < LOSS_REPORTED_MS
    }

    pub fn add(&mut self, messages: u64, now: UnixMillis) {
        if messages > 0 {
            let before = if self.is_recent(now) { self.messages } else { 0 };
            *self = Self { messages: before.saturating_add(messages), at: now };
        }
    }
}

impl Delivery {
    pub(super) fn records_ends(&self, kernel: &Kernel) -> bool {
        kernel.feature_level() >= features::MESSAGE_ENDS
    }

    /// Ends the named messages that the consumer group has not consumed. Its other leases stay as they are.
    pub(crate) fn skip_messages(
        &mut self,
        kernel: &mut Kernel,
        command: &SkipMessages,
        effects: &mut Effects,
    ) -> Result<u64, Refusal> {
        let key @ (group, topic, queue) = (command.consumer_group, command.topic, command.queue.get());
        let (min, named) = self.named_by(kernel, command)?;
        let open = self.unconsumed(key, named.clone());
        if open.is_empty() {
            return Ok(0);
        }
        let position = self.group_offset(kernel, group, topic, command.queue);
        let is_by_offsets = self.by_offsets.contains_key(&group);
        if !is_by_offsets {
            let subscription = self.subscriptions.entry((group, topic)).or_default();
            let progress = subscription.progress_mut(queue, min);
            progress.see(named.start, named.end);
            let held = Vec::from_iter(progress.leases.range(named.clone()).map(|(at, of)| (*at, *of)));
            for (offset, lease) in held {
                subscription.end_lease(command.queue, QueueOffset(offset), lease);
            }
            self.forget_redrives(kernel, key, named.clone());
            kernel.dirty.insert(RecordKey::Progress(key));
        }
        if is_by_offsets || self.offsets.committed.contains_key(&key) {
            let committed = self.offsets.committed.entry(key).or_default();
            *committed = named.end.max(*committed);
            kernel.dirty.insert(RecordKey::Offset(key));
        }
        // Consumers that pull keep their position in memory, and learn of the skip as of a reset.
        let moved = self.group_offset(kernel, group, topic, command.queue);
        if moved != position {
            self.mark_reset(kernel, group, topic, queue);
            self.raise_offset_version(kernel, key, moved);
        }
        self.forget_skips(kernel, key, named);
        let (at, skips) = (kernel.scalars.now, self.ends.skips.entry(key).or_default());
        skips.extend(open.iter().map(|range| Skip { from: range.start, to: range.end, at }));
        skips.sort_unstable_by_key(|skip| skip.from);
        skips.drain(..skips.len().saturating_sub(RANGES_MAX));
        kernel.dirty.insert(RecordKey::Skips(key));
        effects.released.insert((group, topic));
        Ok(count(&open))
    }

    /// The minimum of the queue, and the retained offsets that a skip names.
    pub(super) fn named_by(
        &self,
        kernel: &Kernel,
        command: &SkipMessages,
    ) -> Result<(u64, Range<u64>), Refusal> {
        kernel.consumer_groups.get(&command.consumer_group).ok_or(Refusal::ConsumerGroupUnknown)?;
        let queues = &kernel.topics.get(&command.topic).ok_or(Refusal::TopicUnknown)?.queues;
        let range = queues.get(command.queue.get() as usize).ok_or(Refusal::QueueUnknown)?;
        if command.through.get() >= range.max {
            return Err(Refusal::OffsetOutOfRange);
        }
        let end = command.through.get() + 1;
        Ok((range.min, command.first.get().max(range.min).min(end)..end))
    }

    /// The offsets `within` that the consumer group has neither consumed nor skipped, in order.
    pub(super) fn unconsumed(&self, key: QueueOfGroup, within: Range<u64>) -> Vec<Range<u64>> {
        let by_leases = self.progress_of(key).map(|progress| {
            let leased = progress.leases.range(within.clone()).map(|(&offset, _)| offset..offset + 1);
            let unseen = progress.unseen(within.end);
            joined(unseen.map(|(from, to)| from.max(within.start)..to.min(within.end)).chain(leased))
        });
        let by_offset =
            self.offsets.committed.get(&key).map(|&at| joined(once(at.max(within.start)..within.end)));
        // Pull consumers commit offsets without changing the mode of their group, and a reset writes both positions.
        let furthest = by_leases.into_iter().chain(by_offset).min_by_key(|open| count(open));
        furthest.unwrap_or_else(|| joined([within]))
    }

    pub(crate) fn progress_of(&self, (group, topic, queue): QueueOfGroup) -> Option<&Progress> {
        self.subscriptions.get(&(group, topic))?.queues.get(&queue).map(AsRef::as_ref)
    }

    /// These messages are delivered again or have left their queue, so a skip is no longer their end.
    pub(super) fn forget_skips(&mut self, kernel: &mut Kernel, key: QueueOfGroup, offsets: Range<u64>) {
        let Some(skips) = self.ends.skips.remove(&key) else { return };
        let parts = skips.iter().flat_map(|skip| {
            [
                Skip { to: skip.to.min(offsets.start), ..*skip },
                Skip { from: skip.from.max(offsets.end), ..*skip },
            ]
        });
        let mut rest = Vec::from_iter(parts.filter(|skip| skip.from < skip.to));
        rest.drain(..rest.len().saturating_sub(RANGES_MAX));
        if rest != skips {
            kernel.dirty.insert(RecordKey::Skips(key));
        }
        if !rest.is_empty() {
            self.ends.skips.insert(key, rest);
        }
    }

    /// Records the end of deleted messages. The consumer groups have not moved past them yet.
    pub(super) fn note_deletion(
        &mut self,
        kernel: &mut Kernel,
        messages: &DeletedMessages,
        (queue, deleted): (u32, Range<u64>),
        readers: &BTreeSet<ConsumerGroupId>,
    ) {
        let DeletedMessages { topic, cause, stored_before, .. } = *messages;
        let (mut missed, mut is_read) = (Vec::new(), false);
        for &group in readers {
            let key = (group, topic, queue);
            self.forget_skips(kernel, key, 0..deleted.end);
            if !self.reads(kernel, key) {
                continue;
            }
            let open = self.unconsumed(key, deleted.clone());
            if cause != ExpiryCause::Request {
                let from_letters = self.open_redrives(key, deleted.clone()).len() as u64;
                self.note_unread_loss(kernel, group, topic, count(&open).saturating_sub(from_letters));
            }
            missed.extend(open);
            is_read = true;
        }
        match cause {
            ExpiryCause::Size => self.note_size_loss(kernel, topic, deleted.clone()),
            ExpiryCause::Time | ExpiryCause::QueueSize(_) if !is_read => {
                self.note_lost_letters(kernel, topic, deleted.clone())
            }
            _ => {}
        }
        let has_left_window = stored_before.saturating_add_ms(MESSAGE_ID_WINDOW_MS) <= kernel.scalars.now;
        if self.records_ends(kernel) && !(cause == ExpiryCause::Time && has_left_window) {
            let missed = if is_read { joined(missed) } else { vec![deleted.clone()] };
            let deletions = self.ends.deletions.entry((topic, queue)).or_default();
            add_deletion(deletions, deleted, &missed, cause, kernel.scalars.now);
            kernel.dirty.insert(RecordKey::Deletions((topic, queue)));
        }
    }

    /// The consumer groups that have progress or offsets in the topic.
    pub(crate) fn readers_of(&self, topic: TopicId) -> BTreeSet<ConsumerGroupId> {
        let subscribed = self.subscriptions.keys().filter(|key| key.1 == topic).map(|key| key.0);
        let committed = self.offsets.committed.keys().filter(|key| key.1 == topic).map(|key| key.0);
        subscribed.chain(committed).collect()
    }

    /// Whether the messages of the queue are owed to the consumer group, even if it has not come to this queue yet.
    pub(crate) fn reads(&self, kernel: &Kernel, key @ (group, topic, queue): QueueOfGroup) -> bool {
        let mut members = self.members.of_group(group).peekable();
        let is_broadcasting = members.peek().is_some()
            && members.all(|(_, of)| !of.member.consumes_by_offset() && !of.member.receives());
        if is_broadcasting || kernel.consumer_group_names.get(REDRIVE_CONSUMER_GROUP) == Some(&group) {
            return false;
        }
        if is_lite(queue) {
            return self.progress_of(key).is_some();
        }
        // A subscription without progress does not survive a restart.
        let subscription = self.subscriptions.get(&(group, topic));
        subscription.is_some_and(|of| of.queues.range(..LITE_QUEUE_MIN).next().is_some())
            || self.offsets.committed.range((group, topic, 0)..=(group, topic, u32::MAX)).next().is_some()
    }

    pub(super) fn note_unread_loss(
        &mut self,
        kernel: &mut Kernel,
        group: ConsumerGroupId,
        topic: TopicId,
        messages: u64,
    ) {
        if messages > 0 {
            let now = kernel.scalars.now;
            self.losses_mut(kernel, RecordKey::UnreadLoss((group, topic)))
                .unread
                .entry((group, topic))
                .or_default()
                .add(messages, now);
        }
    }

    /// If this is a dead-letter topic: its consumer group, and how many of these letters were neither redriven nor moved.
    fn open_letters(
        &self,
        kernel: &Kernel,
        topic: TopicId,
        offsets: Range<u64>,
    ) -> Option<(Option<ConsumerGroupId>, u64)> {
        let group = kernel.topics.get(&topic)?.name.strip_prefix(DEAD_LETTER_TOPIC_PREFIX)?;
        let open = match kernel.consumer_group_names.get(REDRIVE_CONSUMER_GROUP) {
            Some(&redriver) => count(&self.unconsumed((redriver, topic, 0), offsets)),
            None => offsets.end - offsets.start,
        };
        Some((kernel.consumer_group_names.get(group).copied(), open))
    }

    /// Dead letters that no consumer group reads are lost to the one that gave them up.
    fn note_lost_letters(&mut self, kernel: &mut Kernel, topic: TopicId, deleted: Range<u64>) {
        if let Some((Some(group), open)) = self.open_letters(kernel, topic, deleted) {
            self.note_unread_loss(kernel, group, topic, open);
        }
    }

    fn note_size_loss(&mut self, kernel: &mut Kernel, topic: TopicId, deleted: Range<u64>) {
        let messages = self
            .open_letters(kernel, topic, deleted.clone())
            .map_or(deleted.end - deleted.start, |(_, open)| open);
        if messages > 0 {
            let now = kernel.scalars.now;
            self.losses_mut(kernel, RecordKey::SizeLoss(topic))
                .by_size
                .entry(topic)
                .or_default()
                .add(messages, now);
        }
    }

    fn losses_mut(&mut self, kernel: &mut Kernel, record: RecordKey) -> &mut Losses {
        if !self.records_ends(kernel) {
            return &mut self.ends.unrecorded;
        }
        kernel.dirty.insert(record);
        &mut self.ends.losses
    }

    pub(super) fn drop_ends_of_topic(&mut self, kernel: &mut Kernel, topic: TopicId) {
        let queues = self.ends.deletions.range((topic, 0)..=(topic, u32::MAX));
        for (_, queue) in Vec::from_iter(queues.map(|(key, _)| *key)) {
            self.drop_deletions(kernel, topic, queue);
        }
        self.ends.unrecorded.by_size.remove(&topic);
        if self.ends.losses.by_size.remove(&topic).is_some() {
            kernel.dirty.insert(RecordKey::SizeLoss(topic));
        }
        self.drop_ends_where(kernel, |_, of| of == topic);
    }

    pub(super) fn drop_deletions(&mut self, kernel: &mut Kernel, topic: TopicId, queue: u32) {
        if self.ends.deletions.remove(&(topic, queue)).is_some() {
            kernel.dirty.insert(RecordKey::Deletions((topic, queue)));
        }
    }

    pub(super) fn drop_ends_where(
        &mut self,
        kernel: &mut Kernel,
        is_gone: impl Fn(ConsumerGroupId, TopicId) -> bool,
    ) {
        let mut keeps = |group, topic, record| {
            let is_gone = is_gone(group, topic);
            kernel.dirty.extend(is_gone.then_some(record));
            !is_gone
        };
        self.ends.skips.retain(|&key, _| keeps(key.0, key.1, RecordKey::Skips(key)));
        self.ends.losses.unread.retain(|&key, _| keeps(key.0, key.1, RecordKey::UnreadLoss(key)));
        self.redriven.retain(|&key @ (of, _), _| keeps(of.0, of.1, RecordKey::Redriven(key)));
        self.ends.unrecorded.unread.retain(|key, _| !is_gone(key.0, key.1));
    }
}

pub(super) fn count(ranges: &[Range<u64>]) -> u64 {
    ranges.iter().map(|range| range.end - range.start).sum()
}

/// The same offsets in order, as ranges that are not empty and do not touch.
fn joined(ranges: impl IntoIterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let mut ranges = Vec::from_iter(ranges.into_iter().filter(|range| !range.is_empty()));
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, last| {
        let touches = next.start <= last.end;
        if touches {
            last.end = last.end.max(next.end);
        }
        touches
    });
    ranges
}

/// `missed` is the part of `deleted` that some consumer group had not consumed.
fn add_deletion(
    deletions: &mut Vec<Deletion>,
    deleted: Range<u64>,
    missed: &[Range<u64>],
    cause: ExpiryCause,
    at: UnixMillis,
) {
    let mut from = deleted.start;
    let edges = missed.iter().flat_map(|range| [(range.start, true), (range.end, false)]);
    for (to, is_consumed) in edges.chain([(deleted.end, true)]) {
        if from < to {
            deletions.push(Deletion { from, to, cause, is_consumed, at });
        }
        from = to;
    }
    merge(deletions);
    if deletions.len() > RANGES_MAX {
        let older = deletions.len() - RANGES_MAX / 2;
        deletions[..older].iter_mut().for_each(|deletion| deletion.is_consumed = false);
        merge(deletions);
        deletions.drain(..deletions.len().saturating_sub(RANGES_MAX));
    }
}

fn merge(deletions: &mut Vec<Deletion>) {
    deletions.dedup_by(|next, last| {
        let continues = (next.from, next.cause, next.is_consumed) == (last.to, last.cause, last.is_consumed);
        if continues {
            (last.to, last.at) = (next.to, next.at);
        }
        continues
    });
}

impl Delivery {
    pub(super) fn rewind_ends(&mut self, kernel: &mut Kernel, rewind: Rewind) {
        let mut note = |time: &mut UnixMillis, record: RecordKey| {
            kernel.dirty.extend(rewind.cap(time).then_some(record))
        };
        for (key, skips) in &mut self.ends.skips {
            skips.iter_mut().for_each(|skip| note(&mut skip.at, RecordKey::Skips(*key)));
        }
        for (key, deletions) in &mut self.ends.deletions {
            deletions.iter_mut().for_each(|deletion| note(&mut deletion.at, RecordKey::Deletions(*key)));
        }
        for (key, loss) in &mut self.ends.losses.unread {
            note(&mut loss.at, RecordKey::UnreadLoss(*key));
        }
        for (key, loss) in &mut self.ends.losses.by_size {
            note(&mut loss.at, RecordKey::SizeLoss(*key));
        }
        let unrecorded = &mut self.ends.unrecorded;
        for loss in unrecorded.unread.values_mut().chain(unrecorded.by_size.values_mut()) {
            rewind.cap(&mut loss.at);
        }
    }
}
