//! What pins the log.
//!
//! Everything that refers to bytes of the log does so through this state, in one of these ways:
//!
//! | Who refers | Where the oldest byte is found |
//! |---|---|
//! | a retained message that lies in the log as it lies in its queue | the entry at the queue's minimum |
//! | a message that was [relocated](crate::storage::relocations) | the first entry of each lane |
//! | a retained message that became visible late (commit, fire), a retained dead letter's message | [`LateReferences`] |
//! | an undecided half, a pending timer, the message of a publishable transaction conflict | its identity, or where it was carried to |
//! | a message that waits for its next attempt | [`WaitingRetry`](crate::timers::retries::WaitingRetry) |
//!
//! Invariants:
//! - No entry makes a reference to a byte that nothing referred to before, other than to its own. So
//!   an edge that was right for the state at one entry is right for every later one, and the leader
//!   may work it out beside apply. A message that is sent back is the exception ([`retries`](crate::delivery::retries)):
//!   nothing may have referred to it any more, so apply looks at those again before it releases anything.
//!   The same holds for the message of a [transaction conflict](crate::transactions::conflicts), and for a dead letter
//!   of a message that was relocated meanwhile.
//! - A queue's minimum only grows, and never by log time less than the topic's retention after the
//!   message became visible; unless the broker's limit on the size of the log asks for it.
//! - Carrying changes where bytes lie and nothing else: transaction id, recall handle, message id,
//!   times and order stay.

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{PhysicalOffset, QueueId};

use super::Kernel;
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::{alone, in_map};
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::names::TopicId;

/// Late references are remembered by stretches of the log of this size. Part of what is persisted.
pub(crate) const STRETCH_BYTES: u64 = 256 << 10;
/// Marks of time kept; with one more, every second one goes and the rest stand twice as far apart.
pub(crate) const TIME_MARKS_MAX: usize = 4_096;
/// How far marks stand apart at first.
const TIME_MARK_BYTES_MIN: u64 = 64 << 10;

/// The start of the stretch an offset lies in.
pub(crate) fn stretch_of(at: PhysicalOffset) -> u64 {
    at.get() / STRETCH_BYTES
}

/// References from queues to bytes that are older than the entry that made them.
///
/// By queue, and within it by stretch of the log the bytes lie in: the last queue offset that refers
/// into it. The stretch is free once the queue's minimum is beyond that offset.
#[derive(Debug, Default)]
pub(crate) struct LateReferences(BTreeMap<(TopicId, u32), BTreeMap<u64, u64>>);

impl LateReferences {
    /// The oldest stretch anybody refers into late, and from which topic.
    pub(crate) fn oldest(&self) -> Option<(PhysicalOffset, TopicId)> {
        let firsts = self.0.iter().filter_map(|(key, stretches)| Some((*stretches.keys().next()?, key.0)));
        firsts.min().map(|(stretch, topic)| (PhysicalOffset(stretch * STRETCH_BYTES), topic))
    }

    /// The stretches that the queues of a topic refer into.
    pub(crate) fn stretches_of(&self, topic: TopicId) -> BTreeSet<u64> {
        self.0
            .range((topic, 0)..=(topic, u32::MAX))
            .flat_map(|(_, stretches)| stretches.keys().copied())
            .collect()
    }

    /// The oldest stretch of each queue that has late references.
    pub(crate) fn oldest_of_queues(&self) -> impl Iterator<Item = ((TopicId, u32), PhysicalOffset)> {
        let oldest =
            |stretches: &BTreeMap<u64, u64>| Some(PhysicalOffset(stretches.keys().next()? * STRETCH_BYTES));
        self.0.iter().filter_map(move |(&queue, stretches)| Some((queue, oldest(stretches)?)))
    }

    /// The offset after the last one of a queue that refers to bytes below `below`.
    pub(crate) fn end_below(&self, topic: TopicId, queue: u32, below: PhysicalOffset) -> u64 {
        let stretches = self.0.get(&(topic, queue)).into_iter();
        let older = stretches.flat_map(|of| of.range(..below.get().div_ceil(STRETCH_BYTES)));
        older.map(|(_, last)| last + 1).max().unwrap_or(0)
    }

    fn add(&mut self, topic: TopicId, queue: u32, offset: u64, stretch: u64) {
        let last = self.0.entry((topic, queue)).or_default().entry(stretch).or_default();
        *last = (*last).max(offset);
    }

    /// True when something was let go.
    pub(super) fn let_go_below(&mut self, topic: TopicId, queue: u32, min: u64) -> bool {
        let Some(stretches) = self.0.get_mut(&(topic, queue)) else { return false };
        let before = stretches.len();
        stretches.retain(|_, last| *last >= min);
        let changed = stretches.len() != before;
        if stretches.is_empty() {
            self.0.remove(&(topic, queue));
        }
        changed
    }

    fn drop_topic(&mut self, topic: TopicId) -> Vec<(TopicId, u32)> {
        let gone: Vec<_> = self.0.range((topic, 0)..=(topic, u32::MAX)).map(|(key, _)| *key).collect();
        for key in &gone {
            self.0.remove(key);
        }
        gone
    }
}

/// Where the log was at which log time, coarsely.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct TimeMarks {
    /// How far they stand apart, from the first append on.
    pub(crate) apart_bytes: u64,
    pub(crate) marks: Vec<(PhysicalOffset, UnixMillis)>,
}

impl TimeMarks {
    fn pass(&mut self, at: PhysicalOffset, now: UnixMillis) -> bool {
        let apart = self.apart_bytes.max(TIME_MARK_BYTES_MIN);
        if self.marks.last().is_some_and(|(last, _)| at.get().saturating_sub(last.get()) < apart) {
            return false;
        }
        self.marks.push((at, now));
        if self.marks.len() > TIME_MARKS_MAX {
            let mut number = 0;
            self.marks.retain(|_| {
                number += 1;
                number % 2 == 1
            });
            self.apart_bytes = apart * 2;
        }
        true
    }

    /// Keeps the newest mark at or below `at` and everything above.
    fn let_go_below(&mut self, at: PhysicalOffset) {
        let first_above = self.marks.partition_point(|(mark, _)| *mark <= at);
        self.marks.drain(..first_above.saturating_sub(1));
    }

    /// A log time at which the log was not yet at `at`: what became visible before it and was stored
    /// then lies below.
    pub(crate) fn time_before(&self, at: PhysicalOffset) -> Option<UnixMillis> {
        let below = self.marks.partition_point(|(mark, _)| *mark <= at);
        self.marks.get(below.checked_sub(1)?).map(|(_, time)| *time)
    }
}

/// What retention has done so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct RetentionProgress {
    /// Nothing below is referred to.
    pub(crate) released_below: PhysicalOffset,
    pub(crate) expired_messages: u64,
    pub(crate) carried_records: u64,
    pub(crate) carried_bytes: u64,
}

/// What refers to which bytes of the log, apart from the index.
#[derive(Debug, Default)]
pub(crate) struct References {
    pub(crate) late: LateReferences,
    /// Halves and timers that were carried: identity → where the record lies now.
    pub(crate) carried: BTreeMap<PhysicalOffset, PhysicalOffset>,
    pub(crate) marks: TimeMarks,
    pub(crate) progress: RetentionProgress,
}

encoded_fields!(TimeMarks { apart_bytes, marks });
encoded_fields!(RetentionProgress { released_below, expired_messages, carried_records, carried_bytes });
in_map! { LateReferences => BTreeMap<u64, u64>, Kernel.references.late.0 }
in_map! { Carried => PhysicalOffset, Kernel.references.carried }
alone! { TimeMarks => TimeMarks, Kernel.references.marks }
alone! { RetentionProgress => RetentionProgress, Kernel.references.progress }

impl References {
    /// Where the record of a half or a timer lies now.
    pub(crate) fn place_of(&self, identity: PhysicalOffset) -> PhysicalOffset {
        self.carried.get(&identity).copied().unwrap_or(identity)
    }
}

impl Kernel {
    pub(crate) fn mark_time(&mut self, at: PhysicalOffset) {
        if self.references.marks.pass(at, self.scalars.now) {
            self.dirty.insert(RecordKey::TimeMarks(Alone));
        }
    }

    /// The queue refers to bytes at `physical` from `offset` on.
    pub(crate) fn note_reference(
        &mut self,
        topic: TopicId,
        queue: QueueId,
        offset: u64,
        physical: PhysicalOffset,
    ) {
        let stretch = stretch_of(physical);
        if stretch < stretch_of(self.applying_at) {
            self.references.late.add(topic, queue.get(), offset, stretch);
            self.dirty.insert(RecordKey::LateReferences((topic, queue.get())));
        }
    }

    /// The half or timer is owed no more; where its record lies.
    pub(crate) fn take_place(&mut self, identity: PhysicalOffset) -> PhysicalOffset {
        match self.references.carried.remove(&identity) {
            Some(place) => {
                self.dirty.insert(RecordKey::Carried(identity));
                place
            }
            None => identity,
        }
    }

    /// The offsets of a queue below `min` no longer refer to the log.
    pub(crate) fn release_references(&mut self, topic: TopicId, queue: u32, min: u64) {
        if self.references.late.let_go_below(topic, queue, min) {
            self.dirty.insert(RecordKey::LateReferences((topic, queue)));
        }
    }

    pub(super) fn drop_late_references(&mut self, topic: TopicId) {
        for queue in self.references.late.drop_topic(topic) {
            self.dirty.insert(RecordKey::LateReferences(queue));
        }
    }

    /// Returns whether this released more of the log.
    pub(crate) fn release_log_below(&mut self, below: PhysicalOffset) -> bool {
        let is_further = below > self.references.progress.released_below;
        if is_further {
            self.references.progress.released_below = below;
            self.references.marks.let_go_below(below);
            self.dirty.extend([RecordKey::RetentionProgress(Alone), RecordKey::TimeMarks(Alone)]);
        }
        is_further
    }
}

/// What is owed and lies in the way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owed {
    /// By its transaction id.
    Half(PhysicalOffset),
    /// By what its recall handle names.
    Timer(UnixMillis, PhysicalOffset),
}

/// A record that is owed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OwedRecord {
    pub(crate) place: PhysicalOffset,
    pub(crate) owed: Owed,
    pub(crate) topic: TopicId,
    pub(crate) record_bytes: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_of_time_stay_few_and_name_a_time_when_the_log_was_not_yet_there() {
        let mut marks = TimeMarks::default();
        for number in 0..100_000u64 {
            marks.pass(PhysicalOffset(number * 50_000), UnixMillis(number));
        }
        assert!(marks.marks.len() <= TIME_MARKS_MAX);
        for at in [1, 70_000, 1 << 20, 4_000_000_000] {
            let before = marks.time_before(PhysicalOffset(at)).expect("a mark");
            assert!(before.get() <= at / 50_000, "at {at}");
            assert!(at / 50_000 - before.get() <= 2 * marks.apart_bytes / 50_000, "at {at}");
        }
        marks.let_go_below(PhysicalOffset(1 << 30));
        assert!(marks.time_before(PhysicalOffset(1 << 30)).is_some());
        assert!(marks.marks[1].0 > PhysicalOffset(1 << 30));
    }
}
