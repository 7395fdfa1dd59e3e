//! Seals: the log's decisions about [kept files](crate::storage::kept) (ADR 0078).
//!
//! Apply only records a [`Seal`]. Each replica [carries it out](crate::retention::relocation::sealer::Sealer) later, and until then it reads
//! the queue as before. What it needs meanwhile is a [`PendingSeal`], the one kind of record that differs between
//! replicas: no answer, no other record and no digest depends on it.
//!
//! Invariants:
//! - A replica keeps its segments and index entries until its own kept files have their messages.
//! - The kept files are never behind a checkpoint or a snapshot of the same replica. They may be ahead.

use std::ops::Range;
use std::sync::Arc;

use ledgermq_common::{PhysicalOffset, features};

use super::commands::seal::{Seal, SealQueues};
use super::kept::store::KeptStore;
use super::kept::{KeptFiles, Manifest, QueueRef};
use super::{HasStorage, Storage};
use crate::batches::Batches;
use crate::defects::{self, Defect};
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::in_map;
use crate::encoding::record_keys::RecordKey;
use crate::kernel::Kernel;
use crate::kernel::lite::is_lite;
use crate::kernel::state::State;
use crate::names::TopicId;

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

in_map! { Seal => Seal, Storage.seals }
in_map! { PendingSeal => Arc<PendingSeal>, Storage.pending_seals }

impl Storage {
    /// Answers the number of seals that took effect.
    pub(crate) fn seal_queues(
        &mut self,
        kernel: &mut Kernel,
        batches: &mut Batches,
        command: &SealQueues,
    ) -> u32 {
        let seals = command.seals.iter();
        seals
            .map(|&((topic, queue), seal)| u32::from(self.seal(kernel, batches, (topic, queue.get()), seal)))
            .sum()
    }

    fn seal(
        &mut self,
        kernel: &mut Kernel,
        batches: &mut Batches,
        key @ (topic, queue): QueueRef,
        wanted: Seal,
    ) -> bool {
        let moves_any_pin = kernel.feature_level() >= features::MOVED_PINS;
        let Some(range) = kernel.range(topic, queue).filter(|_| moves_any_pin || !is_lite(queue)) else {
            return false;
        };
        let old = self.seal_of(key);
        let mut new = Seal { end: old.end.max(wanted.end), ..old };
        // A pass could remove a tombstone, but not the values before it that are in the bucket.
        if kernel.topic_config(topic).is_compacted() && self.evicted.live_end(key) == 0 {
            new.clean_end = wanted.clean_end.clamp(old.clean_end, new.end);
            new.tombstones_end = wanted.tombstones_end.clamp(old.tombstones_end, old.clean_end);
        }
        // The messages of an open transaction can move, but compaction has to wait for its outcome.
        let stable_end = batches.stable_end(topic, queue, range);
        let is_possible = match moves_any_pin {
            true => new.end <= range.max && new.clean_end <= stable_end,
            false => new.end <= stable_end,
        };
        if new == old || !is_possible {
            return false;
        }
        let aborted = self.aborted_ranges(batches, topic, queue, old.clean_end, new.clean_end);
        batches.forget_aborted_below(kernel, topic, queue, new.clean_end);
        kernel.release_references(topic, queue, new.end);
        let first = || Arc::new(PendingSeal { from: old.end, ..PendingSeal::default() });
        let pending = Arc::make_mut(self.pending_seals.entry(key).or_insert_with(first));
        pending
            .aborted
            .extend(aborted.iter().filter(|of| of.end <= new.clean_end).map(|of| (of.start, of.end)));
        match pending.holds.get_mut(HOLDS_MAX - 1) {
            Some((end, _)) => *end = new.end,
            None => pending.holds.push((new.end, kernel.references.progress.released_below)),
        }
        self.seals.insert(key, new);
        kernel.dirty.extend([RecordKey::Seal(key), RecordKey::PendingSeal(key)]);
        // In a replay, the files may be there already.
        self.settle_seal(kernel, key);
        true
    }

    pub(crate) fn seal_of(&self, queue: QueueRef) -> Seal {
        self.seals.get(&queue).copied().unwrap_or_default()
    }

    /// The offset below which this replica reads a queue from its kept files.
    pub(super) fn kept_end(&self, queue: QueueRef) -> u64 {
        self.kept.queue(queue).map_or(0, |kept| kept.end.min(self.seal_of(queue).end))
    }

    /// Forgets what the kept files, eviction or expiry have made unnecessary.
    pub(super) fn settle_seal(&mut self, kernel: &mut Kernel, queue: QueueRef) {
        let min = kernel.range(queue.0, queue.1).unwrap_or_default().min.max(self.evicted.live_end(queue));
        let (seal, from) = (self.seal_of(queue), self.kept_end(queue).max(min).max(self.evicted.end(queue)));
        let clean_end = self.kept.queue(queue).map_or(0, |kept| kept.passes.clean_end()).max(min);
        let Some(pending) = self.pending_seals.get_mut(&queue).map(Arc::make_mut) else { return };
        pending.from = pending.from.max(from);
        pending.holds.retain(|&(end, _)| end > from);
        pending.aborted.retain(|&(_, end)| end > clean_end);
        if from >= seal.end && clean_end >= seal.clean_end {
            self.pending_seals.remove(&queue);
        }
        kernel.dirty.insert(RecordKey::PendingSeal(queue));
    }

    pub(crate) fn attach_kept(&mut self, kernel: &mut Kernel, kept: Arc<KeptFiles>) {
        self.evicted.settle(kernel, kept.manifest.returned_below);
        self.kept = kept;
        for queue in Vec::from_iter(self.pending_seals.keys().copied()) {
            self.settle_seal(kernel, queue);
        }
    }

    /// The oldest byte of the log that this replica needs.
    pub(crate) fn needed_from(&self, kernel: &Kernel) -> PhysicalOffset {
        let holds = self.pending_seals.values().filter_map(|pending| Some(pending.holds.first()?.1));
        let holds = holds.filter(|_| !defects::is_active(Defect::SealHoldsNothing));
        holds.fold(kernel.references.progress.released_below, PhysicalOffset::min)
    }

    /// The aborted ranges that end after `from`, and that this replica has yet to remove.
    fn pending_aborted(&self, queue: QueueRef, from: u64) -> impl Iterator<Item = Range<u64>> {
        let aborted = self.pending_seals.get(&queue).map_or(&[][..], |pending| &pending.aborted);
        aborted[aborted.partition_point(|&(_, end)| end <= from)..].iter().map(|&(start, end)| start..end)
    }

    /// The offset below which this state relies on kept files.
    pub(crate) fn relies_on_kept_below(&self, queue: QueueRef) -> u64 {
        self.pending_seals.get(&queue).map_or(self.seal_of(queue).end, |pending| pending.from)
    }

    /// Fails if the files are older than the state, as when their directory was deleted.
    pub(crate) fn check_kept(&self, kernel: &Kernel, kept: &Manifest) -> Result<(), String> {
        self.check_kept_below(kernel, kept, |queue| self.relies_on_kept_below(queue))
    }

    /// Fails if a seal is still pending although a log that starts at `log_start` has lost the segments which it holds.
    fn check_pending_seals(&self, kernel: &Kernel, log_start: PhysicalOffset) -> Result<(), String> {
        self.check_kept_below(kernel, &self.kept.manifest, |queue| {
            let holds = self.pending_seals.get(&queue).into_iter().flat_map(|of| &of.holds);
            holds.filter(|(_, held)| *held < log_start).map(|&(end, _)| end).max().unwrap_or(0)
        })
    }

    fn check_kept_below(
        &self,
        kernel: &Kernel,
        kept: &Manifest,
        needed: impl Fn(QueueRef) -> u64,
    ) -> Result<(), String> {
        // Newer files lack what later entries have deleted.
        if kernel.scalars.applied.is_none_or(|applied| applied.index.get() < kept.applied) {
            return Ok(());
        }
        self.seals.keys().try_for_each(|&key @ (topic, queue)| {
            let end = kept.queues.get(&key).map_or(0, |kept| kept.end).max(self.evicted.end(key));
            let missing =
                end.max(kernel.range(topic, queue).unwrap_or_default().min)..needed(key);
            match kernel.topics.get(&topic).filter(|_| !missing.is_empty()) {
                Some(of) => Err(format!(
                    "the kept files lack offsets {missing:?} of queue {queue} of topic {:?}; they belong in log/kept",
                    of.name
                )),
                None => Ok(()),
            }
        })
    }

    pub(super) fn drop_seals(&mut self, kernel: &mut Kernel, topic: TopicId) {
        while let Some((&key, _)) = self.seals.range((topic, 0)..=(topic, u32::MAX)).next() {
            self.drop_seal(kernel, key);
        }
    }

    pub(crate) fn drop_seal(&mut self, kernel: &mut Kernel, queue: QueueRef) {
        if self.seals.remove(&queue).is_some() {
            self.evicted.drop_below(kernel, queue, u64::MAX);
            self.pending_seals.remove(&queue);
            kernel.dirty.extend([RecordKey::Seal(queue), RecordKey::PendingSeal(queue)]);
        }
    }

    /// Those of this replica.
    pub(crate) fn kept_files(&self) -> &Arc<KeptFiles> {
        &self.kept
    }

    /// The queues whose seal this replica has yet to execute.
    pub(crate) fn pending_seals(&self) -> impl ExactSizeIterator<Item = QueueRef> {
        self.pending_seals.keys().copied()
    }

    /// The offsets of the aborted batches that overlap `from..to`, in ascending order.
    pub(crate) fn aborted_ranges(
        &self,
        batches: &Batches,
        topic: TopicId,
        queue: u32,
        from: u64,
        to: u64,
    ) -> Vec<Range<u64>> {
        let all = self.pending_aborted((topic, queue), from).chain(batches.aborted_after(topic, queue, from));
        all.take_while(|range| range.start < to).collect()
    }

    pub(super) fn has_aborted(&self, batches: &Batches, topic: TopicId, queue: u32) -> bool {
        self.pending_aborted((topic, queue), 0).chain(batches.aborted_after(topic, queue, 0)).next().is_some()
    }
}

impl<S: HasStorage> State<S> {
    /// For a state that only replays a log.
    pub fn attach_kept_files(&self, files: Arc<KeptFiles>) {
        self.applied_state_mut().attach_kept_files(files);
    }

    /// Fails if sealed messages are neither in the attached files nor in a log that starts at `log_start`.
    pub fn check_pending_seals(&self, log_start: PhysicalOffset) -> Result<(), String> {
        let applied = self.applied_state();
        applied.storage().check_pending_seals(applied.kernel(), log_start)
    }

    pub fn kept_store(&self) -> Option<&Arc<KeptStore>> {
        S::kept_store(&self.local)
    }

    /// Fails if the state relies on messages that these files lack.
    pub fn check_kept(&self, files: &KeptFiles) -> Result<(), String> {
        let applied = self.applied_state();
        applied.storage().check_kept(applied.kernel(), &files.manifest)
    }

    pub fn kept_files(&self) -> Arc<KeptFiles> {
        Arc::clone(self.applied_state().storage().kept_files())
    }

    /// Whether this replica has yet to move or compact messages as the log has decided.
    pub fn has_pending_seals(&self) -> bool {
        self.applied_state().storage().pending_seals().len() > 0
    }
}
