//! Offsets that a group commits, and the reset of a group's progress.
//!
//! A committed offset belongs to those who pull by offset; leases know nothing of it. A reset moves both.
//!
//! | What may arrive late | What it meets |
//! |---|---|
//! | a [`CommitOffset`], behind a later commit | it never lowers the offset: [`CommitOutcome::Behind`] |
//! | a [`SetOffset`], behind any commit or reset | the offset has another version: [`CommitOutcome::OfOtherVersion`] |
//! | a commit, behind a reset | its client knows of another reset: [`CommitOutcome::OfOtherReset`]. One that says nothing of resets is held to the line above only |
//! | a reset, behind its own repeat and what was committed since | its id is known: nothing moves |
//! | the start of a new group, behind its first lease or commit | from feature level 4 on, nothing moves |
//!
//! From feature level 3 on, each commit and reset writes the record `OffsetVersion`: key `m` 32, consumer group u32,
//! topic u32, queue u32; value log index u64, and perhaps the target u64 of a pending reset.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use ledgermq_common::{LogIndex, QueueId, QueueOffset, ResetMark, features};

use super::Delivery;
use super::commands::offset::{CommitOffset, ResetProgress, SetOffset};
use super::progress::{Lease, Progress};
use super::results::CommitOutcome;
use super::subscription::Subscription;
use crate::defects::{self, Defect};
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::in_map;
use crate::encoding::record_keys::RecordKey;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::lite::is_lite;
use crate::kernel::refusal::Refusal;
use crate::names::{ConsumerGroupId, ResetId, TopicId};
use crate::routing::Routing;
use crate::storage::Storage;

/// Resets of a group in a topic whose repeats are known. A repeat comes within the deadline of the
/// client's request, and an operator does not reset a group this often meanwhile.
const RESETS_REMEMBERED: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct GroupOffsets {
    /// By consumer group, topic and queue: what those who pull by offset committed.
    pub(crate) committed: BTreeMap<(ConsumerGroupId, TopicId, u32), u64>,
    pub(crate) resets: BTreeMap<(ConsumerGroupId, TopicId), Resets>,
    pub(crate) versions: BTreeMap<(ConsumerGroupId, TopicId, u32), OffsetVersion>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct OffsetVersion {
    /// The last commit or reset.
    pub(crate) written_at: LogIndex,
    /// The target of the last reset, until the next commit.
    pub(crate) pending_reset: Option<QueueOffset>,
}

/// The offset of a consumer group in a queue, and what a commit must name. All of one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OffsetState {
    pub offset: Option<QueueOffset>,
    pub last_reset: ResetMark,
    pub version: LogIndex,
    /// No commit has followed the last reset.
    pub is_reset_pending: bool,
}

/// The resets of a group in a topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Resets {
    /// By queue.
    pub(crate) last: BTreeMap<u32, ResetMark>,
    /// The ids of the last [`RESETS_REMEMBERED`], oldest first.
    pub(crate) recent: VecDeque<ResetId>,
}

encoded_fields!(Resets { last, recent });
encoded_fields!(OffsetVersion { written_at, pending_reset });

in_map! { Offset => u64, Delivery.offsets.committed }
in_map! { Resets => Resets, Delivery.offsets.resets }
in_map! { OffsetVersion => OffsetVersion, Delivery.offsets.versions }

impl GroupOffsets {
    pub(crate) fn version(&self, key: (ConsumerGroupId, TopicId, u32)) -> OffsetVersion {
        self.versions.get(&key).copied().unwrap_or_default()
    }
}

impl Resets {
    /// Whether this is the first time that the reset is applied.
    fn is_new(&mut self, id: ResetId) -> bool {
        if id == ResetId::default() {
            return true;
        }
        if self.recent.contains(&id) {
            return defects::is_active(Defect::ResetTwice);
        }
        if self.recent.len() >= RESETS_REMEMBERED {
            self.recent.pop_front();
        }
        self.recent.push_back(id);
        true
    }
}

impl Delivery {
    /// Where a group is in a queue: what it committed, else the first message it has not consumed.
    pub(crate) fn group_offset(
        &self,
        kernel: &Kernel,
        consumer_group: ConsumerGroupId,
        topic: TopicId,
        queue: QueueId,
    ) -> Option<QueueOffset> {
        if let Some(&committed) = self.offsets.committed.get(&(consumer_group, topic, queue.get())) {
            return Some(QueueOffset(committed));
        }
        let progress = self.subscriptions.get(&(consumer_group, topic))?.queues.get(&queue.get())?;
        Some(QueueOffset(
            progress.first_open_from(kernel.range(topic, queue.get()).map_or(0, |range| range.min)),
        ))
    }

    pub(crate) fn commit_offset(
        &mut self,
        kernel: &mut Kernel,
        command: CommitOffset,
    ) -> Result<CommitOutcome, Refusal> {
        self.write_offset(kernel, command, None)
    }

    pub(crate) fn set_offset(
        &mut self,
        kernel: &mut Kernel,
        command: SetOffset,
    ) -> Result<CommitOutcome, Refusal> {
        self.write_offset(kernel, command.commit, Some(command.version))
    }

    /// Without a version the offset only rises.
    fn write_offset(
        &mut self,
        kernel: &mut Kernel,
        command: CommitOffset,
        version: Option<LogIndex>,
    ) -> Result<CommitOutcome, Refusal> {
        let CommitOffset { consumer_group, topic, queue, offset, known } = command;
        if !kernel.consumer_groups.contains_key(&consumer_group) {
            return Err(Refusal::ConsumerGroupUnknown);
        }
        let range = kernel.topics.get(&topic).ok_or(Refusal::TopicUnknown)?.queues.get(queue.get() as usize);
        let range = range.ok_or(Refusal::QueueUnknown)?;
        let last = self.last_reset(kernel, consumer_group, topic, queue.get());
        if known.is_some_and(|known| known != last) && !defects::is_active(Defect::CommitOfOtherReset) {
            return Ok(CommitOutcome::OfOtherReset { last });
        }
        if !(range.min..=range.max).contains(&offset.get()) {
            return Err(Refusal::OffsetOutOfRange);
        }
        let key = (consumer_group, topic, queue.get());
        let at = self.group_offset(kernel, consumer_group, topic, queue);
        if version.is_some_and(|version| version != self.offsets.version(key).written_at)
            && !defects::is_active(Defect::LateCommitTaken)
        {
            let committed = at.unwrap_or_default();
            return Ok(CommitOutcome::OfOtherVersion { committed });
        }
        if let Some(committed) = at.filter(|at| version.is_none() && *at > offset)
            && !defects::is_active(Defect::LateCommitTaken)
        {
            return Ok(CommitOutcome::Behind { committed });
        }
        if self.offsets.committed.get(&key) != Some(&offset.get())
            && !defects::is_active(Defect::CommitForgotten)
        {
            self.offsets.committed.insert(key, offset.get());
            kernel.dirty.insert(RecordKey::Offset((consumer_group, topic, queue.get())));
        }
        if at.is_some_and(|at| offset < at) {
            self.forget_skips(kernel, key, offset.get()..u64::MAX);
        }
        self.raise_offset_version(kernel, key, None);
        Ok(CommitOutcome::Committed)
    }

    /// Gives each consumer group with offsets in the topic the offset 0 in its added queues. Without one, a client
    /// would start at the end.
    pub(super) fn start_offsets_in(&mut self, kernel: &mut Kernel, topic: TopicId, added: Range<u32>) {
        if kernel.feature_level() < features::OFFSETS_IN_NEW_QUEUES {
            return;
        }
        for &group in kernel.consumer_groups.keys() {
            if self.offsets.committed.range((group, topic, 0)..(group, topic, added.start)).next().is_some() {
                for queue in added.clone() {
                    self.offsets.committed.insert((group, topic, queue), 0);
                    kernel.dirty.insert(RecordKey::Offset((group, topic, queue)));
                }
            }
        }
    }

    pub(super) fn raise_offset_version(
        &mut self,
        kernel: &mut Kernel,
        key: (ConsumerGroupId, TopicId, u32),
        pending_reset: Option<QueueOffset>,
    ) {
        if kernel.feature_level() >= features::OFFSET_VERSIONS {
            self.offsets
                .versions
                .insert(key, OffsetVersion { written_at: kernel.applying_index, pending_reset });
            kernel.dirty.insert(RecordKey::OffsetVersion(key));
        }
    }

    /// An offset outside its queue moves to the nearest end of it. Generations of a topic with order
    /// are to be drained again.
    pub(crate) fn reset_progress(
        &mut self,
        kernel: &mut Kernel,
        routing: &Routing,
        storage: &Storage,
        command: &ResetProgress,
        effects: &mut Effects,
    ) -> Result<u32, Refusal> {
        let (group, topic) = (command.consumer_group, command.topic);
        if !kernel.consumer_groups.contains_key(&group) {
            return Err(Refusal::ConsumerGroupUnknown);
        }
        let queues = &kernel.topics.get(&topic).ok_or(Refusal::TopicUnknown)?.queues;
        let known = |(queue, offset): &(QueueId, QueueOffset)| {
            let range = queues.get(queue.get() as usize)?;
            Some((queue.get(), offset.get().clamp(range.min, range.max)))
        };
        let moves: Vec<(u32, u64)> = command.queues.iter().filter_map(known).collect();
        if command.id == ResetProgress::START
            && kernel.feature_level() >= features::OFFSETS_IN_NEW_QUEUES
            && moves
                .iter()
                .any(|(queue, _)| self.group_offset(kernel, group, topic, QueueId(*queue)).is_some())
        {
            return Ok(0);
        }
        let is_read = |queue: u32| {
            is_lite(queue)
                && kernel.feature_level() >= features::LITE_POSITIONS
                && self.progress_of((group, topic, queue)).is_some()
        };
        let lite_moves = Vec::from_iter(command.queues.iter().filter(|(queue, _)| is_read(queue.get())));
        let answer = u32::try_from(moves.len() + lite_moves.len()).unwrap_or(u32::MAX);
        if answer > 0 {
            let mark = kernel.reset_mark();
            let resets = self.offsets.resets.entry((group, topic)).or_default();
            if !resets.is_new(command.id) {
                return Ok(answer);
            }
            resets.last.extend(moves.iter().map(|(queue, _)| (*queue, mark)));
            kernel.dirty.insert(RecordKey::Resets((group, topic)));
        }
        for (queue, next) in lite_moves {
            self.move_lite(kernel, storage, (group, topic, queue.get()), next.get(), effects);
        }
        for &(queue, next) in &moves {
            self.raise_offset_version(kernel, (group, topic, queue), Some(QueueOffset(next)));
            self.forget_skips(kernel, (group, topic, queue), next..u64::MAX);
            self.reopen_letters(kernel, storage, group, topic, queue..queue + 1);
        }
        if self.by_offsets.contains_key(&group) {
            for (queue, next) in moves {
                self.offsets.committed.insert((group, topic, queue), next);
                kernel.dirty.insert(RecordKey::Offset((group, topic, queue)));
            }
            effects.released.insert((group, topic));
            return Ok(answer);
        }
        let subscription = self.subscriptions.entry((group, topic)).or_default();
        for (queue, next) in moves {
            subscription.reset_queue(queue, next);
            kernel.dirty.insert(RecordKey::Progress((group, topic, queue)));
            let leases_only = defects::is_active(Defect::ResetOfLeasesOnly);
            let committed = self.offsets.committed.get_mut(&(group, topic, queue));
            if let Some(committed) = committed.filter(|_| !leases_only) {
                *committed = next;
                kernel.dirty.insert(RecordKey::Offset((group, topic, queue)));
            }
        }
        self.forget_drained(kernel, routing, group, topic);
        effects.released.insert((group, topic));
        Ok(answer)
    }

    pub(super) fn drop_offsets(
        &mut self,
        kernel: &mut Kernel,
        is_gone: impl Fn(ConsumerGroupId, TopicId) -> bool,
    ) {
        let dirty = &mut kernel.dirty;
        self.offsets.committed.retain(|&(group, topic, queue), _| {
            let is_gone = is_gone(group, topic);
            if is_gone {
                dirty.insert(RecordKey::Offset((group, topic, queue)));
            }
            !is_gone
        });
        self.offsets.versions.retain(|&key, _| {
            let is_gone = is_gone(key.0, key.1);
            if is_gone {
                dirty.insert(RecordKey::OffsetVersion(key));
            }
            !is_gone
        });
        self.offsets.resets.retain(|&(group, topic), _| {
            let is_gone = is_gone(group, topic);
            if is_gone {
                dirty.insert(RecordKey::Resets((group, topic)));
            }
            !is_gone
        });
    }
}

impl Subscription {
    /// Ends what is under delivery in the queue, and goes on at `next`.
    pub(super) fn reset_queue(&mut self, queue: u32, next: u64) {
        let held: Vec<(u64, Lease)> =
            self.progress_mut(queue, next).leases.iter().map(|(&offset, &lease)| (offset, lease)).collect();
        for (offset, lease) in held {
            self.end_lease(QueueId(queue), QueueOffset(offset), lease);
        }
        *self.progress_mut(queue, next) = Progress::starting_at(next);
    }
}

impl Delivery {
    pub(super) fn last_reset(
        &self,
        kernel: &Kernel,
        group: ConsumerGroupId,
        topic: TopicId,
        queue: u32,
    ) -> ResetMark {
        let resets = self.offsets.resets.get(&(group, topic));
        resets
            .and_then(|resets| resets.last.get(&queue))
            .copied()
            .unwrap_or_default()
            .max(kernel.histories.first_mark)
    }

    /// Only for an injected bug.
    pub(crate) fn move_offsets_back(&mut self) {
        self.offsets.committed.values_mut().for_each(|offset| *offset = offset.saturating_sub(2));
    }
}
