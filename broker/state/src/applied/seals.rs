//! Seals: the log's decisions about [kept files](crate::kept) (ADR 0078).
//!
//! Apply only records a [`Seal`]. Each replica [carries it out](crate::relocation::Sealer) later, and until then it reads
//! the queue as before. What it needs meanwhile is a [`PendingSeal`], the one kind of record that differs between
//! replicas: no answer, no other record and no digest depends on it.
//!
//! Invariants:
//! - A replica keeps its segments and index entries until its own kept files have their messages.
//! - The kept files are never behind a checkpoint or a snapshot of the same replica. They may be ahead.

use std::ops::Range;
use std::sync::Arc;

use ledgermq_common::{PhysicalOffset, features};

use super::Applied;
use super::lite::is_lite;
use crate::answer::Answer;
use crate::command::{Seal, SealQueues};
use crate::defects::{self, Defect};
use crate::encoded::encoded_fields;
use crate::kept::{KeptFiles, Manifest, QueueRef};
use crate::names::TopicId;
use crate::records::{RecordKey, in_map};

/// With more, the newest hold also stands for the seals after it.
const HOLDS_MAX: usize = 64;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PendingSeal {
    /// The kept files reached this offset when the record was last changed.
    from: u64,
    /// For each seal its end, and how far the log was released before it. Both ascend.
    holds: Vec<(u64, PhysicalOffset)>,
    /// The aborted ranges that the replicated state has forgotten, in ascending order.
    aborted: Vec<(u64, u64)>,
}

encoded_fields!(PendingSeal { from, holds, aborted });

in_map! { Seal: b"r\x21", QueueRef => Seal, keeping.seals }
in_map! { PendingSeal: b"r\x22", QueueRef => Arc<PendingSeal>, keeping.pending_seals }

impl Applied {
    /// Answers the number of seals that took effect.
    pub(super) fn seal_queues(&mut self, command: &SealQueues) -> Answer {
        let seals = command.seals.iter();
        Answer::Sealed(
            seals.map(|&((topic, queue), seal)| u32::from(self.seal((topic, queue.get()), seal))).sum(),
        )
    }

    fn seal(&mut self, key @ (topic, queue): QueueRef, wanted: Seal) -> bool {
        let moves_any_pin = self.feature_level() >= features::MOVED_PINS;
        let Some(range) = self.range(topic, queue).filter(|_| moves_any_pin || !is_lite(queue)) else {
            return false;
        };
        let old = self.seal_of(key);
        let mut new = Seal { end: old.end.max(wanted.end), ..old };
        if self.topic_config(topic).is_compacted() {
            new.clean_end = wanted.clean_end.clamp(old.clean_end, new.end);
            new.tombstones_end = wanted.tombstones_end.clamp(old.tombstones_end, old.clean_end);
        }
        // The messages of an open transaction can move, but compaction has to wait for its outcome.
        let stable_end = self.stable_end(topic, queue, range);
        let is_possible = match moves_any_pin {
            true => new.end <= range.max && new.clean_end <= stable_end,
            false => new.end <= stable_end,
        };
        if new == old || !is_possible {
            return false;
        }
        let aborted = self.aborted_ranges(topic, queue, old.clean_end, new.clean_end);
        self.forget_aborted_below(topic, queue, new.clean_end);
        if self.keeping.late.let_go_below(topic, queue, new.end) {
            self.dirty.insert(RecordKey::LateReferences(key));
        }
        let first = || Arc::new(PendingSeal { from: old.end, ..PendingSeal::default() });
        let pending = Arc::make_mut(self.keeping.pending_seals.entry(key).or_insert_with(first));
        pending
            .aborted
            .extend(aborted.iter().filter(|of| of.end <= new.clean_end).map(|of| (of.start, of.end)));
        match pending.holds.get_mut(HOLDS_MAX - 1) {
            Some((end, _)) => *end = new.end,
            None => pending.holds.push((new.end, self.keeping.progress.released_below)),
        }
        self.keeping.seals.insert(key, new);
        self.dirty.extend([RecordKey::Seal(key), RecordKey::PendingSeal(key)]);
        // In a replay, the files may be there already.
        self.settle_seal(key);
        true
    }

    pub(crate) fn seal_of(&self, queue: QueueRef) -> Seal {
        self.keeping.seals.get(&queue).copied().unwrap_or_default()
    }

    /// The offset below which this replica reads a queue from its kept files.
    pub(crate) fn kept_end(&self, queue: QueueRef) -> u64 {
        self.kept.queue(queue).map_or(0, |kept| kept.end.min(self.seal_of(queue).end))
    }

    /// Forgets what the kept files or expiry have made unnecessary.
    pub(crate) fn settle_seal(&mut self, queue: QueueRef) {
        let min = self.range(queue.0, queue.1).unwrap_or_default().min;
        let (seal, from) = (self.seal_of(queue), self.kept_end(queue).max(min));
        let clean_end = self.kept.queue(queue).map_or(0, |kept| kept.passes.clean_end()).max(min);
        let Some(pending) = self.keeping.pending_seals.get_mut(&queue).map(Arc::make_mut) else { return };
        pending.from = pending.from.max(from);
        pending.holds.retain(|&(end, _)| end > from);
        pending.aborted.retain(|&(_, end)| end > clean_end);
        if from >= seal.end && clean_end >= seal.clean_end {
            self.keeping.pending_seals.remove(&queue);
        }
        self.dirty.insert(RecordKey::PendingSeal(queue));
    }

    pub(crate) fn attach_kept(&mut self, kept: Arc<KeptFiles>) {
        self.kept = kept;
        for queue in Vec::from_iter(self.keeping.pending_seals.keys().copied()) {
            self.settle_seal(queue);
        }
    }

    /// The oldest byte of the log that this replica needs.
    pub(crate) fn needed_from(&self) -> PhysicalOffset {
        let holds = self.keeping.pending_seals.values().filter_map(|pending| Some(pending.holds.first()?.1));
        let holds = holds.filter(|_| !defects::is_active(Defect::SealHoldsNothing));
        holds.fold(self.keeping.progress.released_below, PhysicalOffset::min)
    }

    /// The aborted ranges that end after `from`, and that this replica has yet to remove.
    pub(crate) fn pending_aborted(&self, queue: QueueRef, from: u64) -> impl Iterator<Item = Range<u64>> {
        let aborted = self.keeping.pending_seals.get(&queue).map_or(&[][..], |pending| &pending.aborted);
        aborted[aborted.partition_point(|&(_, end)| end <= from)..].iter().map(|&(start, end)| start..end)
    }

    /// The offset below which this state relies on kept files.
    pub(crate) fn relies_on_kept_below(&self, queue: QueueRef) -> u64 {
        self.keeping.pending_seals.get(&queue).map_or(self.seal_of(queue).end, |pending| pending.from)
    }

    /// Fails if the files are older than the state, as when their directory was deleted.
    pub(crate) fn check_kept(&self, kept: &Manifest) -> Result<(), String> {
        self.check_kept_below(kept, |queue| self.relies_on_kept_below(queue))
    }

    /// Fails if a seal is still pending although a log that starts at `log_start` has lost the segments which it holds.
    pub(crate) fn check_pending_seals(&self, log_start: PhysicalOffset) -> Result<(), String> {
        self.check_kept_below(&self.kept.manifest, |queue| {
            let holds = self.keeping.pending_seals.get(&queue).into_iter().flat_map(|of| &of.holds);
            holds.filter(|(_, held)| *held < log_start).map(|&(end, _)| end).max().unwrap_or(0)
        })
    }

    fn check_kept_below(&self, kept: &Manifest, needed: impl Fn(QueueRef) -> u64) -> Result<(), String> {
        // Newer files lack what later entries have deleted.
        if self.scalars.applied.is_none_or(|applied| applied.index.get() < kept.applied) {
            return Ok(());
        }
        self.keeping.seals.keys().try_for_each(|&key @ (topic, queue)| {
            let end = kept.queues.get(&key).map_or(0, |kept| kept.end);
            let missing =
                end.max(self.range(topic, queue).unwrap_or_default().min)..needed(key);
            match self.topics.get(&topic).filter(|_| !missing.is_empty()) {
                Some(of) => Err(format!(
                    "the kept files lack offsets {missing:?} of queue {queue} of topic {:?}; they belong in log/kept",
                    of.name
                )),
                None => Ok(()),
            }
        })
    }

    pub(super) fn drop_seals(&mut self, topic: TopicId) {
        while let Some((&key, _)) = self.keeping.seals.range((topic, 0)..=(topic, u32::MAX)).next() {
            self.drop_seal(key);
        }
    }

    pub(super) fn drop_seal(&mut self, queue: QueueRef) {
        if self.keeping.seals.remove(&queue).is_some() {
            self.keeping.pending_seals.remove(&queue);
            self.dirty.extend([RecordKey::Seal(queue), RecordKey::PendingSeal(queue)]);
        }
    }
}
