//! Reads evicted messages from a cache. Nothing here waits for the bucket.
//!
//! A read of bytes that the cache lacks fails with [`KeptError::Unavailable`]. In the place of index entries that it
//! lacks, a queue has one *pending* span, which no filter skips and whose record cannot be read. The cache notes both
//! for its caller, which downloads the bytes and reads again.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{LogIndex, PhysicalOffset, QueueId, QueueOffset};

use super::object::{EvictedObject, EvictedSection, Location, ObjectRef, ObjectStatus};
use super::{keys_of, queues_of};
use crate::index::consume_queue::span::{IndexEntry, Span};
use crate::kernel::chunked_map::ChunkedMap;
use crate::kernel::state::State;
use crate::message::address::{EVICTED, is_evicted};
use crate::message::reference::DeadLetterRecord;
use crate::names::TopicId;
use crate::storage::HasStorage;
use crate::storage::kept::QueueRef;
use crate::storage::kept::file::{Content, KeptError, POSITION_BITS, POSITION_MAX};
use crate::storage::kept::origins::Header;
use crate::storage::kept::section::{OpenSection, Section};
use crate::storage::reads::QueueRead;

/// A reader's read-ahead is extended each time it has read so many bytes.
const READ_AHEAD_STEP_BYTES: u64 = 64 * 1024;
const READ_AHEAD_SECTIONS_MAX: usize = 16;
/// The first record of a section is at most this far from its start.
const ORIGINS_BYTES: u64 = 32;

/// Verified parts of objects. Positions are those of their content.
pub trait ObjectCache: Send + Sync + std::fmt::Debug {
    /// `None` if it lacks any of the bytes.
    fn read(&self, object: &Arc<ObjectRef>, range: Range<u64>) -> Option<Bytes>;

    /// Begins to download bytes that are likely to be read soon.
    fn prefetch(&self, object: &Arc<ObjectRef>, range: Range<u64>);

    /// How far to read ahead in a queue of which `bytes` more were read.
    fn read_ahead_bytes(&self, queue: (TopicId, QueueId), bytes: u64) -> u64;
}

#[derive(Debug, Clone)]
pub(crate) struct OpenObject {
    pub(super) object: Arc<EvictedObject>,
    cache: Option<Arc<dyn ObjectCache>>,
}

/// Whether this is the address of a pending span.
pub fn is_pending(address: PhysicalOffset) -> bool {
    is_evicted(address) && address.get() & POSITION_MAX == POSITION_MAX
}

impl OpenObject {
    pub(crate) fn section<'a>(&'a self, section: &'a Section) -> OpenSection<'a> {
        OpenSection { section, file: self }
    }

    /// The section that has this position, unless it has expired.
    fn section_with(&self, position: u64) -> Option<&EvictedSection> {
        let sections = &self.object.sections;
        let last = sections[..sections.partition_point(|of| of.section.start() <= position)].last();
        last.filter(|of| position < of.section.start() + of.section.bytes())
    }

    pub(super) fn span_at(&self, address: PhysicalOffset) -> Result<Option<(QueueRef, Span)>, KeptError> {
        let Some(of) = self.section_with(address.get() & POSITION_MAX) else { return Ok(None) };
        Ok(self.section(&of.section).span_at(address)?.map(|span| (of.queue(), span)))
    }

    fn prefetch(&self, range: Range<u64>) {
        if let Some(cache) = self.cache.as_ref().filter(|_| !range.is_empty()) {
            cache.prefetch(&self.object.at, range);
        }
    }
}

impl Content for OpenObject {
    fn read(&self, at: u64, len: usize) -> Result<Bytes, KeptError> {
        let (object, end) = (&self.object.at, at.saturating_add(len as u64));
        let cached =
            self.cache.as_ref().filter(|_| end <= object.bytes).and_then(|of| of.read(object, at..end));
        cached.ok_or_else(|| KeptError::Unavailable { object: object.name() })
    }

    fn bytes(&self) -> u64 {
        self.object.at.bytes
    }

    fn address(&self, position: u64) -> PhysicalOffset {
        PhysicalOffset(EVICTED | (self.object.at.number << POSITION_BITS) | position)
    }

    fn unreadable(&self) -> PhysicalOffset {
        self.address(POSITION_MAX)
    }

    fn damaged(&self, reason: String) -> KeptError {
        KeptError::Damaged {
            path: format!("{}/{}", self.object.at.location, self.object.at.name()).into(),
            reason,
        }
    }

    fn header(&self) -> Result<Option<Header>, KeptError> {
        Ok(Some(self.object.header))
    }
}

/// The objects of one moment.
#[derive(Debug, Clone)]
pub struct EvictedObjects {
    objects: ChunkedMap<Arc<EvictedObject>, u64>,
    /// Where objects were last written; `None` while tiering is off.
    pub location: Option<Arc<Location>>,
    pub next_number: u64,
    returned_at: u64,
}

impl EvictedObjects {
    pub fn get(&self, number: u64) -> Option<&EvictedObject> {
        self.objects.get(&number).map(Arc::as_ref)
    }

    /// Whether a replay of the log from this entry on downloads objects, because tiering was switched off in it.
    pub fn is_return_replayed_from(&self, first: LogIndex) -> bool {
        self.returned_at != 0 && first.get() <= self.returned_at
    }

    /// Oldest first.
    pub fn with_status(&self, status: ObjectStatus) -> impl Iterator<Item = &EvictedObject> {
        self.iter().map(Arc::as_ref).filter(move |object| object.status == status)
    }

    /// Their size in the bucket.
    pub fn bytes_with_status(&self, status: ObjectStatus) -> u64 {
        self.with_status(status).map(|object| object.at.stored_bytes()).sum()
    }

    /// Those that have the only copy of some messages, as far as this replica knows.
    pub fn needed(&self) -> impl Iterator<Item = &EvictedObject> {
        self.iter().map(Arc::as_ref).filter(|object| !object.sections.is_empty())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<EvictedObject>> {
        self.objects.iter().map(|(_, object)| object)
    }
}

/// What the bucket has of a topic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EvictedAmount {
    /// Offsets, which include those of transaction markers.
    pub messages: u64,
    pub bytes: u64,
}

impl<S: HasStorage> State<S> {
    pub(crate) fn open_object(&self, object: Arc<EvictedObject>) -> OpenObject {
        OpenObject { object, cache: S::object_cache(&self.local).cloned() }
    }

    /// The object that has an evicted address.
    pub(crate) fn object_with(&self, address: PhysicalOffset) -> Result<OpenObject, KeptError> {
        let number = (address.get() & !EVICTED) >> POSITION_BITS;
        let object = self.applied_state().storage().evicted.objects.get(&number).cloned();
        object.map(|object| self.open_object(object)).ok_or(KeptError::Replaced)
    }

    pub fn evicted_objects(&self) -> EvictedObjects {
        let applied = self.applied_state();
        let evicted = &applied.storage().evicted;
        let location = Some(Arc::clone(&evicted.numbering.location)).filter(|of| !of.url.is_empty());
        EvictedObjects {
            objects: evicted.objects.clone(),
            location,
            next_number: evicted.numbering.next,
            returned_at: evicted.numbering.returned_at,
        }
    }

    /// From this offset on, this replica reads the queue from its disk.
    pub fn evicted_end(&self, topic: TopicId, queue: QueueId) -> u64 {
        self.applied_state().storage().evicted.end((topic, queue.get()))
    }

    /// Whether some messages of the topic are to stay in the bucket alone.
    pub fn is_tiered(&self, topic: TopicId) -> bool {
        let applied = self.applied_state();
        let evicted = &applied.storage().evicted;
        let mut numbers = evicted.sections.range(keys_of(queues_of(topic))).map(|(_, number)| *number);
        numbers.any(|number| evicted.has_status(number, ObjectStatus::Live))
    }

    /// The retained messages of a topic that this replica reads from the bucket.
    pub fn evicted_amount(&self, topic: TopicId) -> EvictedAmount {
        let mut amount = EvictedAmount::default();
        for (_, of) in self.sections_of(topic, |_| true) {
            let Some(range) = self.applied_state().kernel().range(topic, of.queue) else { continue };
            amount.messages += of.section.to.saturating_sub(of.section.from.max(range.min));
            amount.bytes += of.section.bytes_within(range.min..u64::MAX);
        }
        amount
    }

    /// The end of each evicted section of a queue after `from`, and the bytes of its records from there on.
    pub(crate) fn evicted_sizes(&self, topic: TopicId, queue: QueueId, from: u64) -> Vec<(u64, u64)> {
        let applied = self.applied_state();
        let sections = applied.storage().evicted.sections_from((topic, queue.get()), from);
        sections.map(|(_, of)| (of.section.to, of.section.record_bytes_from(from))).collect()
    }

    /// The offsets of the evicted section that has `offset`, and its first and last store time.
    pub(crate) fn evicted_times(
        &self,
        topic: TopicId,
        queue: QueueId,
        offset: u64,
    ) -> Option<(Range<u64>, [UnixMillis; 2])> {
        let applied = self.applied_state();
        let (_, of) = applied.storage().evicted.sections_from((topic, queue.get()), offset).next()?;
        let (offsets, caps) = (of.offsets(), applied.kernel().time_caps(topic, queue));
        let times =
            [caps.of(offsets.start, of.first_stored_at), caps.of(offsets.end - 1, of.section.last_stored_at)];
        offsets.contains(&offset).then_some((offsets, times))
    }

    /// Interpolates the store time of an evicted offset, so that monitoring never depends on the bucket.
    pub fn estimated_store_time(&self, topic: TopicId, queue: QueueId, offset: u64) -> Option<UnixMillis> {
        let (offsets, [first, last]) = self.evicted_times(topic, queue, offset)?;
        let passed = u128::from(last.saturating_ms_since(first)) * u128::from(offset - offsets.start);
        Some(first.saturating_add_ms((passed / u128::from(offsets.end - offsets.start - 1).max(1)) as u64))
    }

    /// A place in the log after which the evicted message at this offset was not stored.
    pub fn evicted_origin(&self, topic: TopicId, queue: QueueId, offset: u64) -> Option<PhysicalOffset> {
        let applied = self.applied_state();
        let (_, of) = applied.storage().evicted.sections_from((topic, queue.get()), offset).next()?;
        of.offsets().contains(&offset).then_some(of.section.origin)
    }

    /// Names the messages at a position of an object, for an error.
    pub fn describe_evicted(&self, object: &ObjectRef, range: Range<u64>) -> String {
        let applied = self.applied_state();
        let sections =
            applied.storage().evicted.objects.get(&object.number).map_or(&[][..], |of| &of.sections);
        let of = sections.iter().find(|of| range.start < of.section.start() + of.section.bytes());
        let named = of.filter(|of| of.section.start() < range.end).and_then(|of| {
            let (Range { start, end }, topic) = (of.offsets(), &applied.kernel().topics.get(&of.topic)?.name);
            let queue = match applied.kernel().lite.topics.get(&of.queue()) {
                Some(lite) => format!("lite topic {}", lite.name),
                None => format!("queue {}", of.queue),
            };
            Some(format!("offsets {start} to {} of {queue} of topic {topic}", end - 1))
        });
        named.unwrap_or_else(|| format!("the index of {} queues", sections.len()))
    }

    /// Whether a record can be read without a download. It also reads ahead, so only those who go through a queue in
    /// order call it.
    pub fn is_ready(&self, record: PhysicalOffset, bytes: u32) -> bool {
        if !is_evicted(record) {
            return true;
        }
        let Some(open) = self.object_with(record).ok().filter(|_| !is_pending(record)) else { return false };
        let (at, content) = (record.get() & POSITION_MAX, &open as &dyn Content);
        if let Some(of) = open.section_with(at) {
            let end = at + u64::from(bytes) + ORIGINS_BYTES;
            if at / READ_AHEAD_STEP_BYTES != end / READ_AHEAD_STEP_BYTES
                || at <= of.section.start() + ORIGINS_BYTES
            {
                self.read_ahead(of, at, READ_AHEAD_STEP_BYTES.max(bytes.into()));
            }
        }
        let read = |at, bytes: u32| {
            content.read(at, bytes as usize).and_then(|read| content.origins(at).map(|_| read))
        };
        let reference = match (bytes > 0).then(|| read(at, bytes)) {
            Some(Ok(read)) if DeadLetterRecord::is_one(&read) => {
                DeadLetterRecord::decode_at(record, &read).ok()
            }
            Some(Err(_)) => return false,
            Some(Ok(_)) | None => None,
        };
        reference.is_none_or(|of| read(of.physical.get() & POSITION_MAX, of.record_bytes).is_ok())
    }

    fn read_ahead(&self, current: &EvictedSection, at: u64, read_bytes: u64) {
        let Some(cache) = S::object_cache(&self.local) else { return };
        let ahead = cache.read_ahead_bytes((current.topic, QueueId(current.queue)), read_bytes);
        let sections = {
            let applied = self.applied_state();
            let later = applied.storage().evicted.sections_from(current.queue(), current.section.from);
            Vec::from_iter(
                later.take(READ_AHEAD_SECTIONS_MAX).map(|(object, of)| (Arc::clone(object), of.section)),
            )
        };
        // The end advances in steps, which makes the downloads few and large.
        let step = (ahead / 4).next_power_of_two();
        let (mut from, mut left) = (Some(at), (at + ahead) / step * step - at);
        for (object, section) in sections {
            let (open, start) = (self.open_object(object), from.take());
            let [records, rows] = section.ranges_from(start.unwrap_or(section.start()), left, step);
            left = left.saturating_sub(records.end - records.start);
            open.prefetch(records);
            open.prefetch(rows);
            if left == 0 {
                break;
            }
        }
    }

    /// [`Self::read_queue`] up to the first message that has to be downloaded. Of an unwanted one it needs only the index.
    pub fn read_ready(
        &self,
        (topic, queue): (TopicId, QueueId),
        offsets: Range<QueueOffset>,
        max: u32,
        (is_wanted, mut wanted_max): (impl Fn(&IndexEntry) -> bool, usize),
    ) -> QueueRead {
        let mut read = self.read_queue(topic, queue, offsets.start, offsets.end, max);
        let mut ready = None;
        let ends_here = |(_, entry): &(QueueOffset, IndexEntry)| {
            if !is_evicted(entry.physical) || !is_wanted(entry) {
                return false;
            }
            let Some(left) = wanted_max.checked_sub(1) else { return true };
            wanted_max = left;
            ready.replace(entry.physical) != Some(entry.physical)
                && !self.is_ready(entry.physical, entry.record_bytes)
        };
        if let Some(end) = read.messages.iter().position(ends_here) {
            read.next = read.messages[end].0;
            read.messages.truncate(end);
        }
        read
    }
}
