//! On the leader: chooses the messages that leave the local window, and packs them into
//! [objects](crate::storage::evicted).
//!
//! Every replica keeps a description of each section in memory, so small sections are avoided. One round takes
//!
//! 1. every queue that has enough outside the window,
//! 2. the [`SMALL_QUEUES_MAX`] others with the oldest messages,
//! 3. and more of them, largest first, while the rest is too much to keep.
//!
//! The rest is sealed, so that it holds no segment, and waits in the kept files for a later round.

use std::collections::VecDeque;
use std::ops::Range;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{PhysicalOffset, QueueId};
use xxhash_rust::xxh3::xxh3_64;

use super::{Chunk, ReadLog, RelocationError, RelocationLimits, Step};
use crate::defects::{self, Defect};
use crate::kernel::state::State;
use crate::message::address::is_kept;
use crate::names::TopicId;
use crate::retention::HasRetention;
use crate::storage::commands::eviction::ObjectContent;
use crate::storage::commands::seal::SealQueues;
use crate::storage::evicted::object::EvictedSection;
use crate::storage::kept::file::{CONTENT_BYTES, encode_pages};
use crate::storage::kept::origins::FileContent;
use crate::storage::kept::section::SectionWriter;

const SMALL_QUEUES_MAX: usize = 256;
const OBJECT_SECTIONS_MAX: usize = 256;
/// A queue with less than this part of an object is small.
const SMALL_PART: u64 = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EvictionPlanning {
    /// The messages from before this time are outside the window.
    pub stored_before: UnixMillis,
    /// What the small queues may keep outside it.
    pub waiting_bytes_max: u64,
    /// An object ends with the step that takes it beyond this; at most 24 MiB.
    pub object_bytes: u64,
    pub step_bytes: usize,
    pub default_retention_ms: u64,
}

/// The offsets of a queue that are outside the window.
#[derive(Debug)]
struct Due {
    topic: TopicId,
    queue: QueueId,
    offsets: Range<u64>,
    /// Counted only as far as it matters.
    bytes: u64,
    oldest: UnixMillis,
    retention_ms: u64,
    clean_end: u64,
}

/// One round.
#[derive(Debug)]
pub struct Evictor {
    planning: EvictionPlanning,
    queues: VecDeque<Due>,
    /// The queues that could not be read. They keep their messages.
    pub unreadable: Vec<(TopicId, QueueId, RelocationError)>,
}

#[derive(Debug)]
pub struct PackedObject {
    /// The checksum and the length of its content.
    pub checksum: (u64, u64),
    /// What is uploaded.
    pub pages: Vec<u8>,
    pub content: ObjectContent,
}

impl<S: HasRetention> State<S> {
    /// Compacted topics and the audit log stay local.
    fn is_evictable(&self, topic: TopicId) -> bool {
        let applied = self.applied_state();
        !applied.kernel().topic_config(topic).is_compacted() && !applied.access().is_audit_topic(topic)
    }

    /// A log time at which the log had not reached this offset; `None` if that part is released.
    pub fn log_time_before(&self, offset: PhysicalOffset) -> Option<UnixMillis> {
        self.applied_state().kernel().references.marks.time_before(offset)
    }

    /// The time before which messages have to leave, so that at most `bytes_max` of evictable ones stay in kept files.
    pub fn kept_overflow_time(&self, bytes_max: u64) -> Option<UnixMillis> {
        let (files, released_below) = (self.kept_files(), self.retention_view().released_below);
        let mut sizes = Vec::new();
        for (&(topic, queue), kept) in files.manifest.queues.iter().filter(|(of, _)| self.is_evictable(of.0))
        {
            let Some(status) = self.queue_status(topic, QueueId(queue)) else { continue };
            // The others count as a part of the log.
            let released = kept.sections.iter().filter(|section| section.origin < released_below);
            sizes.extend(
                released.map(|of| (of.last_stored_at, of.bytes_within(status.bounds.start..u64::MAX))),
            );
        }
        sizes.sort_unstable();
        let mut total = 0;
        let first_excess = sizes.into_iter().rev().find(|(_, bytes)| {
            total += bytes;
            total > bytes_max
        });
        first_excess.map(|(at, _)| at.saturating_add_ms(1))
    }

    /// Also returns the seals of the queues that wait. Blocks.
    pub fn eviction_plan(&self, planning: EvictionPlanning) -> (Evictor, Vec<SealQueues>) {
        let mut due = Vec::new();
        for topic in self.topics_with_messages().into_iter().filter(|topic| self.is_evictable(*topic)) {
            let queues = self.queues_with_messages(topic).into_iter();
            due.extend(queues.filter_map(|(queue, _)| self.due_for_eviction(topic, queue, planning)));
        }
        let (mut chosen, mut small): (Vec<_>, Vec<_>) =
            due.into_iter().partition(|of| of.bytes >= planning.object_bytes / SMALL_PART);
        small.sort_by_key(|of| of.oldest);
        chosen.extend(small.drain(..small.len().min(SMALL_QUEUES_MAX)));
        small.sort_by_key(|of| of.bytes);
        let mut waiting_bytes = 0;
        let waiting = small.iter().take_while(|of| {
            waiting_bytes += of.bytes;
            waiting_bytes <= planning.waiting_bytes_max
        });
        let waiting = waiting.count();
        chosen.extend(small.drain(waiting..));
        // An object is deleted when its last message has expired.
        chosen.sort_by_key(|of| (of.retention_ms, of.topic, of.queue));
        let seals = self.seals_up_to(small.iter().map(|of| (of.topic, of.queue, of.offsets.end)));
        (Evictor { planning, queues: chosen.into(), unreadable: Vec::new() }, seals)
    }

    fn due_for_eviction(&self, topic: TopicId, queue: QueueId, planning: EvictionPlanning) -> Option<Due> {
        let status = self.queue_status(topic, queue)?;
        let (start, clean_end) = (status.bounds.start, status.seal.clean_end);
        // Until this replica has finished a pass, it has aborted batches that the others no longer know.
        if status.is_returning || status.kept.passes.clean_end().max(start) < clean_end {
            return None;
        }
        let movable = start..status.bounds.stable_end;
        let oldest = self.first_span(topic, queue, movable.clone())?.stored_at;
        if oldest >= planning.stored_before {
            return None;
        }
        let end = self.bisect(topic, queue, movable, |span| span.stored_at < planning.stored_before);
        let kept: u64 = status.kept.within(start..end).iter().map(|of| of.bytes_within(start..end)).sum();
        let logged = status.own_start().min(end)..end;
        let bytes =
            kept + self.measure_records(topic, queue, logged, planning.object_bytes / SMALL_PART).bytes;
        let retention_ms = self.topic_retention(topic, planning.default_retention_ms).retention_ms;
        Some(Due { topic, queue, offsets: start..end, bytes, oldest, retention_ms, clean_end })
    }
}

impl Evictor {
    /// `None` at the end of the round. Blocks.
    pub fn next_object(
        &mut self,
        state: &State<impl HasRetention>,
        log: ReadLog<'_>,
    ) -> std::io::Result<Option<PackedObject>> {
        let read = |at, bytes| match is_kept(at) {
            true => state.read_kept(at, bytes).map_err(|error| error.to_string()),
            false => log(at, bytes),
        };
        let limits = RelocationLimits { command_bytes: self.planning.step_bytes, keys: 0 };
        let (mut content, mut sections, mut retention_ms) = (FileContent::new(true), Vec::new(), None);
        while let Some(due) = self.queues.front_mut()
            && (sections.is_empty() || retention_ms == Some(due.retention_ms))
            && (sections.is_empty() || (content.final_bytes() as u64) < self.planning.object_bytes)
            && sections.len() < OBJECT_SECTIONS_MAX
        {
            let (topic, queue) = (due.topic, due.queue);
            let start = || state.queue_bounds(topic, queue).map(|bounds| bounds.start);
            let (before, step) = (start(), Step { state, topic, queue, limits, log: &read });
            retention_ms = Some(due.retention_ms);
            match pack_section(step, &mut due.offsets, self.planning.object_bytes, &mut content) {
                Ok(section) => sections.extend(section.map(|section| (section, due.clean_end))),
                Err(error) => {
                    due.offsets = 0..0;
                    // Otherwise the messages have expired meanwhile.
                    if before.is_some() && before == start() {
                        self.unreadable.push((topic, queue, error));
                    }
                }
            }
            if due.offsets.is_empty() {
                self.queues.pop_front();
            }
        }
        // A damaged index may have hidden messages.
        state.damage.check()?;
        let Some(header) = content.finish().filter(|_| !sections.is_empty()) else { return Ok(None) };
        let (checksum, bytes) = (xxh3_64(&content.bytes), content.bytes.len() as u64);
        let pages = encode_pages(checksum, &content.bytes, 0..bytes.div_ceil(CONTENT_BYTES as u64));
        Ok(Some(PackedObject {
            checksum: (checksum, bytes),
            pages,
            content: ObjectContent { header, sections },
        }))
    }
}

/// Appends the first of `offsets` to the content, and advances them. `None` if they have no record.
fn pack_section(
    step: Step<'_, impl HasRetention>,
    offsets: &mut Range<u64>,
    object_bytes: u64,
    content: &mut FileContent,
) -> Result<Option<EvictedSection>, RelocationError> {
    let (from, mut writer) = (offsets.start, SectionWriter::new(offsets.start, content));
    let (mut least_origin, mut origins_end) = (PhysicalOffset(u64::MAX), PhysicalOffset(0));
    let is_full = |writer: &SectionWriter, content: &FileContent| {
        writer.first_stored_at().is_some()
            && (content.final_bytes() + writer.index_bytes()) as u64 >= object_bytes
    };
    while !offsets.is_empty() && !is_full(&writer, content) {
        // A step skips what is evicted, and the section must lack nothing.
        let chunk = step.copy(offsets.clone()).and_then(|chunk| {
            match step.state.evicted_end(step.topic, step.queue) {
                end if end > from => Err(RelocationError::NotIndexed { offset: from }),
                _ => Ok(chunk),
            }
        });
        let Chunk { mut items, to, .. } = match chunk {
            Ok(chunk) => chunk,
            Err(error) => {
                writer.discard(content);
                return Err(error);
            }
        };
        if defects::is_active(Defect::ObjectLacksMessage) && items.len() > 1 {
            items.pop();
        }
        let mut end_in_log = PhysicalOffset(0);
        for bounds in items.iter().filter_map(|item| item.origin_bounds()) {
            (least_origin, origins_end) = (least_origin.min(bounds.start), origins_end.max(bounds.end));
            end_in_log = end_in_log.max(if is_kept(bounds.end) { end_in_log } else { bounds.end });
        }
        writer.extend(step.topic, &items, (to, end_in_log), content);
        offsets.start = to;
    }
    let Some(first_stored_at) = writer.first_stored_at() else {
        writer.discard(content);
        return Ok(None);
    };
    let (topic, queue, section) = (step.topic, step.queue.get(), writer.finish(content));
    Ok(Some(EvictedSection { topic, queue, section, first_stored_at, least_origin, origins_end }))
}
