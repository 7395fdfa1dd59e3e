//! Carries out [seals](crate::storage::seals) on one replica: reads its own copy of the messages, and writes
//! [kept files](crate::storage::kept).
//!
//! A [`Sealer`] is one round of [jobs](crate::retention::relocation::jobs). It commits a file at a time, and every commit leaves each queue
//! valid, so it may be dropped after any step. A pass that was interrupted begins again, and skips the sections that it
//! has cleaned.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{QueueId, features};

use super::jobs::{Job, Work};
use super::{Chunk, ReadLog, RelocationError, RelocationLimits, Step};
use crate::defects::{self, Defect};
use crate::kernel::state::State;
use crate::message::address::is_kept;
use crate::names::TopicId;
use crate::retention::HasRetention;
use crate::storage::kept::origins::FileContent;
use crate::storage::kept::section::SectionWriter;
use crate::storage::kept::store::KeptStore;
use crate::storage::kept::{KeptQueue, Manifest, QueueRef};

/// Replaced files that are still on the disk may take this, or a quarter of the space of the others.
const REPLACED_BYTES_MIN: u64 = 96 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SealLimits {
    pub step: RelocationLimits,
    /// A file ends with the step that takes it beyond this; at most 24 MiB.
    pub file_bytes: u64,
    /// No file takes the last so many bytes of the disk.
    pub free_min_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SealStep {
    Continue {
        read_bytes: usize,
    },
    /// For the log to be flushed, or for replaced files to leave the disk.
    Wait,
    /// Another round may find more to do.
    Done,
}

#[derive(Debug, thiserror::Error)]
pub enum SealError {
    /// The round can continue with the other queues.
    #[error("{error}")]
    Queue { topic: TopicId, queue: QueueId, error: RelocationError },
    #[error(transparent)]
    Io(#[from] io::Error),
}

#[derive(Debug)]
pub struct Sealer {
    store: Arc<KeptStore>,
    limits: SealLimits,
    jobs: VecDeque<Job>,
    draft: Draft,
    /// That of the files which the draft changes.
    version: u64,
    is_committing: bool,
}

/// The next manifest and the next file.
#[derive(Debug)]
struct Draft {
    manifest: Manifest,
    is_changed: bool,
    content: FileContent,
    section: Option<(QueueRef, SectionWriter)>,
}

impl Sealer {
    /// `None` if there is nothing to do. Blocks.
    pub fn plan(
        state: &State<impl HasRetention>,
        now: UnixMillis,
        mut limits: SealLimits,
    ) -> io::Result<Option<Self>> {
        let Some(store) = state.kept_store().cloned() else { return Ok(None) };
        store.clean_up(now)?;
        let kept = Arc::clone(state.applied_state().storage().kept_files());
        if state.last_command().is_none_or(|last| last.index < kept.last_entry()) {
            return Ok(None);
        }
        let mut manifest = kept.manifest.clone();
        // Space is freed first, in a round of its own.
        let is_changed = state.drop_expired_sections(&mut manifest);
        let jobs =
            if is_changed { VecDeque::new() } else { state.seal_jobs(&manifest, now, limits.file_bytes) };
        if !is_changed && jobs.is_empty() {
            return Ok(None);
        }
        let room = store.free_bytes()?.saturating_sub(limits.free_min_bytes);
        limits.file_bytes = (room / 4).clamp(limits.file_bytes / 32, limits.file_bytes);
        // The level is read after the jobs, so it is at least that of their seals.
        let content = FileContent::new(state.feature_level() >= features::MOVED_PINS);
        let draft = Draft { manifest, is_changed, content, section: None };
        Ok(Some(Self { store, limits, jobs, draft, version: kept.version, is_committing: false }))
    }

    /// Does a bounded amount of work. Blocks.
    pub fn step(
        &mut self,
        state: &State<impl HasRetention>,
        now: UnixMillis,
        log: ReadLog<'_>,
    ) -> Result<SealStep, SealError> {
        self.store.clean_up(now)?;
        if self.is_committing || self.is_commit_due() {
            return Ok(self.commit(state, now)?);
        }
        let Some(job) = self.jobs.front_mut() else { return Ok(SealStep::Done) };
        let (topic, queue) = (job.queue.0, QueueId(job.queue.1));
        let read_bytes = std::cell::Cell::new(0);
        let read = |at, bytes| {
            read_bytes.set(read_bytes.get() + bytes as usize);
            if is_kept(at) {
                self.store.read(at, bytes).map_err(|error| error.to_string())
            } else {
                log(at, bytes)
            }
        };
        let start = || state.queue_status(topic, queue).map(|status| status.bounds.start);
        let (before, step) = (start(), Step { state, topic, queue, limits: self.limits.step, log: &read });
        match self.draft.advance(job, step, now) {
            Ok(false) => {}
            Ok(true) => drop(self.jobs.pop_front()),
            Err(error) => {
                // A damaged kept file stops the passes of its queue, which must not keep the whole log.
                let kept_end = self.draft.manifest.queues.get(&job.queue).map_or(0, |kept| kept.end);
                job.offsets = kept_end.max(start().unwrap_or(u64::MAX))
                    ..state.applied_state().storage().seal_of(job.queue).end;
                let was_pass = matches!(std::mem::replace(&mut job.work, Work::Move), Work::Compact(_));
                if !was_pass || job.offsets.is_empty() {
                    self.jobs.pop_front();
                }
                if let Some((_, section)) = self.draft.section.take() {
                    section.discard(&mut self.draft.content);
                }
                // Otherwise the messages have expired or were evicted meanwhile.
                if before.is_some() && before == start() {
                    return Err(SealError::Queue { topic, queue, error });
                }
            }
        }
        Ok(SealStep::Continue { read_bytes: read_bytes.get() })
    }

    fn is_commit_due(&self) -> bool {
        let Draft { content, section, is_changed, .. } = &self.draft;
        let bytes = (content.final_bytes() + section.as_ref().map_or(0, |(_, of)| of.index_bytes())) as u64;
        match self.jobs.front().map(|job| &job.work) {
            None => *is_changed,
            // It is never divided, or else there would be something to merge again.
            Some(Work::Merge { bytes: more }) => {
                *is_changed && section.is_none() && bytes + more > self.limits.file_bytes
            }
            Some(Work::Move | Work::Compact(_)) => bytes > self.limits.file_bytes,
        }
    }

    fn commit(&mut self, state: &State<impl HasRetention>, now: UnixMillis) -> io::Result<SealStep> {
        let draft = &mut self.draft;
        if !std::mem::replace(&mut self.is_committing, true) {
            draft.finish_section();
            draft.content.finish();
            draft.manifest.applied = state.last_command().unwrap_or_default().index.get();
        }
        let replaced_bytes = self.store.replaced_bytes();
        let is_too_fast = replaced_bytes > REPLACED_BYTES_MIN.max(self.store.current().disk_bytes() / 4);
        if is_too_fast || state.flushed_index().get() < draft.manifest.applied {
            return Ok(SealStep::Wait);
        }
        let (free, needed) =
            (self.store.free_bytes()?, draft.content.bytes.len() as u64 + self.limits.free_min_bytes);
        if free < needed && !draft.content.bytes.is_empty() {
            let why = format!("the next kept file needs {needed} free bytes on the disk, which has {free}");
            let full = io::Error::new(io::ErrorKind::StorageFull, why);
            return if replaced_bytes > 0 { Ok(SealStep::Wait) } else { Err(full) };
        }
        // A damaged index may have hidden messages from this round.
        state.damage.check()?;
        let mut writer = self.store.writer();
        if writer.current().version != self.version {
            // A snapshot has replaced the files.
            return Ok(SealStep::Done);
        }
        writer.commit(draft.manifest.clone(), &draft.content.bytes, now)?;
        let kept = writer.current();
        (draft.manifest, self.version) = (kept.manifest.clone(), kept.version);
        (draft.is_changed, self.is_committing) = (false, false);
        draft.content.truncate(0);
        state.attach_kept_files(kept);
        Ok(SealStep::Continue { read_bytes: 0 })
    }
}

impl Draft {
    /// Returns whether the job is finished.
    fn advance(
        &mut self,
        job: &mut Job,
        step: Step<'_, impl HasRetention>,
        now: UnixMillis,
    ) -> Result<bool, RelocationError> {
        let Job { queue, offsets, work } = job;
        let Work::Compact(pass) = work else {
            offsets.start = self.write(*queue, offsets.start, &step.copy(offsets.clone())?);
            if offsets.is_empty() {
                self.finish_section();
            }
            return Ok(offsets.is_empty());
        };
        if !pass.latest.read_more(step, step.limits.keys)? {
            return Ok(false);
        }
        offsets.end = pass.latest.end();
        if offsets.is_empty() {
            self.finish_section();
            let kept = self.change(*queue);
            kept.first_tombstone = pass.first_tombstone;
            if offsets.end > kept.passes.clean_end() {
                kept.passes.complete(offsets.end, now, pass.tombstone_retention_ms);
            }
            return Ok(true);
        }
        if offsets.start < pass.rewrites_to {
            let chunk = pass.filter(step, offsets.start..pass.rewrites_to)?;
            offsets.start = self.write(*queue, offsets.start, &chunk);
            return Ok(false);
        }
        let next = self.manifest.queues.get(queue).and_then(|kept| kept.within(offsets.clone()).first());
        let Some(end) = next.map(|section| section.to.min(offsets.end)) else {
            pass.rewrites_to = offsets.end;
            return Ok(false);
        };
        // A section is rewritten only if it loses something.
        let chunk = pass.filter(step, pass.examined_to.max(offsets.start)..end)?;
        pass.examined_to = chunk.to;
        if chunk.is_changed && !(defects::is_active(Defect::PassSkipsFirstSection) && offsets.start == 0) {
            pass.rewrites_to = end;
        } else if chunk.to == end {
            self.finish_section();
            offsets.start = end;
        }
        Ok(false)
    }

    /// Returns the end of the chunk.
    fn write(&mut self, queue: QueueRef, from: u64, chunk: &Chunk) -> u64 {
        let (_, section) =
            self.section.get_or_insert_with(|| (queue, SectionWriter::new(from, &mut self.content)));
        section.extend(queue.0, &chunk.items, (chunk.to, chunk.origin), &mut self.content);
        chunk.to
    }

    fn finish_section(&mut self) {
        if let Some((queue, section)) = self.section.take() {
            let section = section.finish(&mut self.content);
            self.change(queue).splice(section);
        }
    }

    fn change(&mut self, queue: QueueRef) -> &mut KeptQueue {
        self.is_changed = true;
        Arc::make_mut(self.manifest.queues.entry(queue).or_default())
    }
}
