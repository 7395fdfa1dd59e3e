//! Relocation: a queue's messages are stored again at the end of the log, so that their old segments can be released
//! (ADR 0066). Compaction is relocation with a filter. Leaders propose it only at feature level 3; [seals](crate::storage::seals)
//! replace it.
//!
//! Runs of the index are immutable, so relocated messages are entered under another key, a *lane*:
//!
//! ```text
//! minimum ── lane ── cursor ── former lane ── its end ── the queue's own key ── maximum
//! ```
//!
//! Each command appends to the lane and advances the cursor. Once the cursor has passed the former lane, a command may
//! begin a new lane at the minimum.
//!
//! Invariants:
//! - Offsets, their order and their store times never change, and nothing at or above the last stable offset moves.
//! - A command refers only to its own bytes, as [`retention`](crate::kernel::references) demands.
//! - A compaction *pass* filters a lane from its start up to an end that its first command fixes. Every leader
//!   therefore filters by the same keys, and a tombstone is removed only after a whole pass has covered it.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::topic_config::DELETE_RETENTION_MS;
use ledgermq_common::{PhysicalOffset, QueueId};

use super::Storage;
use super::commands::relocation::RelocateQueue;
use super::kept::QueueRef;
use crate::batches::Batches;
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::in_map;
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::index::consume_queue::{Part, QueueKey};
use crate::kernel::Kernel;
use crate::kernel::lite::is_lite;
use crate::kernel::refusal::Refusal;
use crate::names::TopicId;

/// With more, two passes count as the later one, whose tombstones are then retained longer.
const PASSES_MAX: usize = 16;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Relocation {
    /// The log index of the entry that began it; 0 before the first one.
    pub(crate) lane: u64,
    /// The queue's minimum at that time.
    pub(crate) start: u64,
    pub(crate) cursor: u64,
    /// Of the records in the lane.
    pub(crate) bytes: u64,
    former_lane: u64,
    pub(crate) former_end: u64,
    /// The end of the pass in progress, or 0.
    pub(crate) pass_end: u64,
    /// The bytes that the last pass left.
    pub(crate) clean_bytes: u64,
    /// Whether the current or last pass retained a tombstone.
    pub(crate) has_tombstones: bool,
    pub(crate) passes: Passes,
}

/// The completed passes of compaction in a queue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Passes {
    /// Their ends and times, oldest first.
    passes: Vec<(u64, UnixMillis)>,
}

encoded_fields!(Passes { passes });

encoded_fields!(Relocation {
    lane,
    start,
    cursor,
    bytes,
    former_lane,
    former_end,
    pass_end,
    clean_bytes,
    has_tombstones,
    passes,
});

in_map! { Relocation => Relocation, Storage.relocations }

impl Relocation {
    /// Divides the queue's range, which `own` has. Parts may be empty.
    pub(crate) fn parts(&self, own: Part) -> [Part; 3] {
        let cursor = self.cursor.max(own.from);
        [
            Part { key: QueueKey::of_lane(self.lane), from: own.from, to: cursor },
            Part { key: QueueKey::of_lane(self.former_lane), from: cursor, to: self.former_end },
            Part { from: cursor.max(self.former_end), ..own },
        ]
    }

    /// Whether the former lane or a pass has to be finished before another lane can begin.
    pub(crate) fn is_unfinished(&self, min: u64) -> bool {
        self.cursor.max(min) < self.former_end.max(self.pass_end)
    }
}

impl Passes {
    /// No two messages below this offset have the same key.
    pub(crate) fn clean_end(&self) -> u64 {
        self.passes.last().map_or(0, |&(end, _)| end)
    }

    /// The number of passes that were completed at least `retention_ms` before `now`.
    fn matured(&self, now: UnixMillis, retention_ms: u64) -> usize {
        self.passes.partition_point(|(_, at)| at.saturating_add_ms(retention_ms) <= now)
    }

    /// Tombstones below this offset may be removed.
    pub(crate) fn tombstones_end(&self, now: UnixMillis, retention_ms: u64) -> u64 {
        self.passes[..self.matured(now, retention_ms)].last().map_or(0, |&(end, _)| end)
    }

    pub(crate) fn complete(&mut self, end: u64, now: UnixMillis, retention_ms: u64) {
        self.passes.drain(..self.matured(now, retention_ms).saturating_sub(1));
        self.passes.push((end, now));
        if self.passes.len() > PASSES_MAX {
            let distance =
                |&index: &usize| self.passes[index + 1].1.saturating_ms_since(self.passes[index - 1].1);
            let closest = (1..PASSES_MAX).min_by_key(distance).unwrap_or(1);
            self.passes.remove(closest);
        }
    }
}

impl Storage {
    pub(crate) fn relocate(
        &mut self,
        kernel: &mut Kernel,
        batches: &mut Batches,
        command: &RelocateQueue,
    ) -> Result<bool, Refusal> {
        let RelocateQueue { topic, queue, to, .. } = *command;
        let key = (topic, queue.get());
        let range = kernel.range(topic, queue.get()).filter(|_| !is_lite(queue.get()));
        let range = range.ok_or(Refusal::TopicUnknown)?;
        let config = kernel.topic_config(topic);
        let mut next = self.relocations.get(&key).cloned().unwrap_or_default();
        let mut is_valid = (next.lane, next.cursor) == (command.lane, command.cursor);
        is_valid &= !self.seals.contains_key(&key);
        if let Some(pass_end) = command.pass_end {
            is_valid &=
                !next.is_unfinished(range.min) && (pass_end == 0 || pass_end >= next.passes.clean_end());
            next = Relocation {
                lane: kernel.applying_index.get(),
                start: range.min,
                bytes: 0,
                former_lane: next.lane,
                former_end: next.cursor,
                pass_end,
                has_tombstones: next.has_tombstones && pass_end == 0,
                ..next
            };
        }
        is_valid &= next.lane > 0 && to.max(next.pass_end) <= batches.stable_end(topic, queue.get(), range);
        is_valid &= !command.is_filtered || (config.is_compacted() && to <= next.pass_end);
        if !is_valid {
            return Ok(false);
        }

        let bytes = self.index_relocated(kernel, command, QueueKey::of_lane(next.lane));
        (next.cursor, next.bytes) = (to, next.bytes + bytes);
        if command.is_filtered {
            next.has_tombstones |= command.has_tombstones;
            batches.forget_aborted_below(kernel, topic, queue.get(), to);
            if to == next.pass_end {
                next.passes.complete(
                    to,
                    kernel.scalars.now,
                    config.number(&DELETE_RETENTION_MS).unwrap_or(u64::MAX),
                );
                (next.pass_end, next.clean_bytes) = (0, next.bytes);
            }
        } else if std::mem::take(&mut next.pass_end) > 0 {
            // The pass is abandoned, and has not seen all tombstones of earlier ones.
            next.has_tombstones |= next.passes != Passes::default();
        }
        kernel.release_references(topic, queue.get(), to);
        self.relocations.insert(key, next);
        kernel.references.progress.carried_records += command.items.len() as u64;
        kernel.references.progress.carried_bytes += bytes;
        kernel.dirty.extend([RecordKey::Relocation(key), RecordKey::RetentionProgress(Alone)]);
        Ok(true)
    }

    /// Returns the bytes of the records.
    fn index_relocated(&mut self, kernel: &mut Kernel, command: &RelocateQueue, lane: QueueKey) -> u64 {
        let mut bytes = 0;
        for (item, record_at) in command.positioned() {
            let physical = PhysicalOffset(kernel.applying_at.get() + record_at);
            item.spans(physical).for_each(|span| kernel.index.push_span(lane, span));
            kernel.keys.add_relocated(command.topic, item, physical);
            bytes += item.record_bytes() as u64;
        }
        bytes
    }

    /// Changes whenever a message of the queue is relocated or removed by compaction.
    pub(super) fn relocation_version(&self, topic: TopicId, queue: QueueId) -> (Option<(u64, u64)>, u64) {
        (self.relocations.get(&(topic, queue.get())).map(|of| (of.lane, of.cursor)), self.kept.version)
    }

    /// The first offset that is needed under each key of the relocated and sealed queues, sorted. It omits obsolete
    /// lanes.
    pub(crate) fn relocated_minimums(&self, kernel: &Kernel) -> Vec<(QueueKey, u64)> {
        let mut minimums = Vec::new();
        for (&(topic, queue), relocation) in &self.relocations {
            let own = self.logged_part(kernel, topic, QueueId(queue));
            let needed =
                relocation.parts(own).into_iter().filter(|part| part.from < part.to || part.key == own.key);
            minimums.extend(needed.map(|part| (part.key, part.from)));
        }
        for &(topic, queue) in self.seals.keys().filter(|of| !self.relocations.contains_key(of)) {
            let own = self.logged_part(kernel, topic, QueueId(queue));
            minimums.push((own.key, own.from));
        }
        minimums.sort_unstable();
        minimums
    }

    pub(super) fn drop_relocations(&mut self, kernel: &mut Kernel, topic: TopicId) {
        while let Some((&key, _)) = self.relocations.range((topic, 0)..=(topic, u32::MAX)).next() {
            self.relocations.remove(&key);
            kernel.dirty.insert(RecordKey::Relocation(key));
        }
    }

    /// Whether messages of the queue were ever relocated or sealed.
    pub(crate) fn has_moved(&self, queue: QueueRef) -> bool {
        self.relocations.contains_key(&queue) || self.seals.contains_key(&queue)
    }

    pub(crate) fn relocation_of(&self, queue: QueueRef) -> Option<&Relocation> {
        self.relocations.get(&queue)
    }

    pub(crate) fn has_relocations(&self) -> bool {
        !self.relocations.is_empty()
    }
}
