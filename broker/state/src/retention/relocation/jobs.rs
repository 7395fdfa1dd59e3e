//! What a replica has to do to its kept files. Nothing here depends on the length of the log, so an idle replica
//! comes to rest.
//!
//! | Condition | Job |
//! |---|---|
//! | a seal's `clean_end` is ahead of the files, or a tombstone is due | a pass of compaction |
//! | a seal's `end` is ahead of the files | its messages are moved unchanged |
//! | small neighbouring sections of a queue | they become one |
//! | less than half of a file is in use, or it is one of many small files | its sections are written again |

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use ledgermq_common::QueueId;
use ledgermq_common::clock::UnixMillis;

use super::filter::LatestOffsets;
use super::{Chunk, RelocationError, Step};
use crate::kernel::state::State;
use crate::retention::HasRetention;
use crate::storage::kept::section::Section;
use crate::storage::kept::{Manifest, QueueRef};

/// Files of less than an eighth of the full size. With more, the smaller half of them is merged.
const SMALL_FILES_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Job {
    pub(super) queue: QueueRef,
    /// Those that are left.
    pub(super) offsets: Range<u64>,
    pub(super) work: Work,
}

#[derive(Debug)]
pub(super) enum Work {
    Compact(Box<Pass>),
    Move,
    Merge { bytes: u64 },
}

#[derive(Debug)]
pub(super) struct Pass {
    pub(super) latest: LatestOffsets,
    tombstones_end: u64,
    pub(super) tombstone_retention_ms: u64,
    pub(super) first_tombstone: Option<u64>,
    /// Up to here, the current section loses nothing.
    pub(super) examined_to: u64,
    pub(super) rewrites_to: u64,
}

impl Pass {
    pub(super) fn filter(
        &mut self,
        step: Step<'_, impl HasRetention>,
        offsets: Range<u64>,
    ) -> Result<Chunk, RelocationError> {
        let chunk = self.latest.filter(step, offsets, self.tombstones_end)?;
        self.first_tombstone = self.first_tombstone.or(chunk.first_tombstone);
        Ok(chunk)
    }
}

impl<S: HasRetention> State<S> {
    /// The number of queues whose seal this replica has not carried out yet.
    pub fn pending_seals(&self) -> usize {
        self.applied_state().storage().pending_seals().len()
    }

    /// The first offset of a queue that this replica has to keep; the greatest one if its topic is deleted.
    fn minimum(&self, (topic, queue): QueueRef) -> u64 {
        let applied = self.applied_state();
        let evicted_end = applied.storage().evicted().live_end((topic, queue));
        applied.kernel().range(topic, queue).map_or(u64::MAX, |range| range.min.max(evicted_end))
    }

    /// Returns whether there were any.
    pub(super) fn drop_expired_sections(&self, manifest: &mut Manifest) -> bool {
        let mut is_changed = false;
        manifest.queues.retain(|&queue, kept| {
            let min = self.minimum(queue);
            if kept.sections.first().map_or(kept.end, |first| first.to) <= min {
                Arc::make_mut(kept).sections.retain(|section| section.to > min);
                is_changed = true;
            }
            kept.end > min
        });
        is_changed
    }

    pub(super) fn seal_jobs(&self, manifest: &Manifest, now: UnixMillis, file_bytes: u64) -> VecDeque<Job> {
        let mut queues = BTreeSet::from_iter(self.applied_state().storage().pending_seals());
        queues.extend(manifest.queues.keys());
        let wasteful = self.wasteful_files(manifest, file_bytes);
        let (mut jobs, mut merges) = (VecDeque::new(), Vec::new());
        for queue in queues {
            match (self.seal_job(queue, now), manifest.queues.get(&queue)) {
                (Some(job), _) => jobs.push_back(job),
                // Neighbouring sections may have a gap that is still in the bucket.
                (None, Some(_)) if self.applied_state().storage().evicted().is_returning(queue) => {}
                (None, Some(kept)) => merges.extend(merge_jobs(queue, &kept.sections, &wasteful, file_bytes)),
                (None, None) => {}
            }
        }
        jobs.extend(merges);
        jobs
    }

    fn seal_job(&self, queue: QueueRef, now: UnixMillis) -> Option<Job> {
        let status = self.queue_status(queue.0, QueueId(queue.1))?;
        let (min, seal, kept) = (status.bounds.start, status.seal, &status.kept);
        let tombstone_retention_ms = status.tombstone_retention_ms();
        // A replica that is late keeps its tombstones longer, because it has served their values for longer.
        let tombstones_end = seal.tombstones_end.min(kept.passes.tombstones_end(now, tombstone_retention_ms));
        let clean_end = kept.passes.clean_end().max(min);
        let has_due_tombstone = kept.first_tombstone.is_some_and(|first| first.max(min) < tombstones_end);
        if (clean_end < seal.clean_end || (has_due_tombstone && !status.has_evicted)) && !status.is_returning
        {
            let pass = Pass {
                latest: LatestOffsets::new(clean_end..seal.clean_end),
                tombstones_end,
                tombstone_retention_ms,
                first_tombstone: None,
                examined_to: 0,
                rewrites_to: 0,
            };
            return Some(Job { queue, offsets: min..seal.clean_end, work: Work::Compact(Box::new(pass)) });
        }
        Some(Job { queue, offsets: kept.end.max(min)..seal.end, work: Work::Move })
            .filter(|job| !job.offsets.is_empty())
    }

    fn wasteful_files(&self, manifest: &Manifest, file_bytes: u64) -> BTreeSet<u64> {
        let mut used = BTreeMap::<u64, u64>::new();
        for (queue, section) in manifest.sections() {
            *used.entry(section.file).or_default() += section.bytes_within(self.minimum(queue)..u64::MAX);
        }
        let mut small = Vec::from_iter(manifest.files.iter().filter(|(_, bytes)| **bytes < file_bytes / 8));
        small.sort_by_key(|(_, bytes)| **bytes);
        small.truncate(if small.len() > SMALL_FILES_MAX { small.len() / 2 } else { 0 });
        let sparse =
            manifest.files.iter().filter(|(id, bytes)| used.get(id).is_some_and(|used| *used < **bytes / 2));
        sparse.chain(small).map(|(id, _)| *id).collect()
    }
}

/// A section is merged into the later ones while it has at most twice their bytes, so a queue that grows slowly has few
/// sections, and each message is written a few times.
fn merge_jobs(queue: QueueRef, sections: &[Section], wasteful: &BTreeSet<u64>, file_bytes: u64) -> Vec<Job> {
    let (mut jobs, mut earlier) = (Vec::new(), sections.iter().rev().peekable());
    while let Some(last) = earlier.next() {
        let (mut from, mut bytes) = (last.from, last.bytes());
        while let Some(next) =
            earlier.next_if(|of| of.bytes() <= 2 * bytes && of.bytes() + bytes <= file_bytes / 2)
        {
            (from, bytes) = (next.from, bytes + next.bytes());
        }
        if from < last.from || wasteful.contains(&last.file) {
            jobs.push(Job { queue, offsets: from..last.to, work: Work::Merge { bytes } });
        }
    }
    jobs
}
