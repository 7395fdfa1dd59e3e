//! Finding records: by id or key, by the physical offset that a client names, and where one is in its queue.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset};

use super::HasStorage;
use super::kept::QueueRef;
use super::kept::file::{Content, KeptError, POSITION_MAX, UNREADABLE};
use super::kept::origins::Origins;
use super::reads::Isolation;
use crate::index::consume_queue::span::{InBatch, IndexEntry, Span, SpanContent};
use crate::kernel::key_index::{KeyEntry, SearchKey, hash_in_batch, hash_of_block, hash_of_place, relocated};
use crate::kernel::references::stretch_of;
use crate::kernel::state::State;
use crate::message::address::{is_evicted, is_kept};
use crate::message::batch_record::BatchRecord;
use crate::message::record::StoredMessage;
use crate::message::reference::DeadLetterRecord;
use crate::names::TopicId;

/// Index entries looked at for a message that became visible late, from that time on.
const SCAN_SPANS_MAX: usize = 100_000;
/// More batch records than can begin within the addresses of one hash.
const BATCHES_PER_BLOCK_MAX: usize = 64;
/// The words of a key by which single records are looked up.
const KEY_PREFIXES_MAX: usize = 16;

/// A record that may be the one: its text must be compared, because the index knows hashes only.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FoundRecord {
    pub physical: PhysicalOffset,
    pub record_bytes: u32,
    /// Set once the reader has found a message in a batch record.
    pub in_batch: Option<InBatch>,
}

impl FoundRecord {
    pub fn single(physical: PhysicalOffset, record_bytes: u32) -> Self {
        Self { physical, record_bytes, in_batch: None }
    }

    fn of(entry: KeyEntry) -> Self {
        Self::single(entry.physical, entry.record_bytes)
    }

    /// An entry with which it can be read. It has no tag code and no store time.
    pub fn entry(self) -> IndexEntry {
        let entry = IndexEntry::single(self.physical, self.record_bytes, 0, UnixMillis(0));
        IndexEntry { in_batch: self.in_batch, ..entry }
    }

    pub fn address(self) -> PhysicalOffset {
        self.entry().address()
    }
}

impl From<IndexEntry> for FoundRecord {
    fn from(entry: IndexEntry) -> Self {
        Self { physical: entry.physical, record_bytes: entry.record_bytes, in_batch: entry.in_batch }
    }
}

/// The messages that a search covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SearchScope {
    /// Those on the disk, and those that are returning to it.
    Local,
    Bucket,
}

/// What lies at a physical offset.
#[derive(Debug, Clone, PartialEq)]
pub enum RecordAt {
    Message {
        topic: TopicId,
        queue: QueueId,
        /// `None` for one that is not visible yet, or not any more.
        place: Option<(QueueOffset, IndexEntry)>,
        tag_code: u32,
    },
    /// In a retry topic, or among dead letters: it refers to a message.
    Reference { topic: TopicId, reference: DeadLetterRecord },
}

impl<S: HasStorage> State<S> {
    /// Reads a record of a kept file or an object, or its beginning.
    pub fn read_kept(&self, record: PhysicalOffset, bytes: u32) -> Result<Bytes, KeptError> {
        match is_evicted(record) {
            true => self.object_with(record)?.read(record.get() & POSITION_MAX, bytes as usize),
            false => self.kept_store().ok_or(KeptError::Replaced)?.read(record, bytes),
        }
    }

    /// The span that has the message with this address in a kept file or an object, and its queue.
    fn kept_span_at(&self, address: PhysicalOffset) -> Result<Option<(QueueRef, Span)>, KeptError> {
        if is_evicted(address) { self.evicted_span_at(address) } else { self.kept_files().span_at(address) }
    }

    /// Where the messages of a kept record were first stored; `None` for a record of the log.
    pub fn kept_origins(&self, record: PhysicalOffset) -> Result<Option<Arc<Origins>>, KeptError> {
        if is_evicted(record) {
            let origins = <dyn Content>::origins(&self.object_with(record)?, record.get() & POSITION_MAX)?;
            return Ok(origins.map(Arc::new));
        }
        self.kept_store().filter(|_| is_kept(record)).map(|store| store.origins(record)).transpose()
    }

    /// Where this replica has the message whose address a client has learned.
    pub fn current_address(&self, origin: PhysicalOffset) -> PhysicalOffset {
        match self.kept_files().find_origin(origin) {
            // No client has learned an address in an object.
            Ok(None) if is_evicted(origin) => PhysicalOffset(crate::message::address::KEPT),
            Ok(found) => found.or_else(|| self.find_evicted_origin(origin)).unwrap_or(origin),
            Err(_) if origin >= self.retention_view().released_below => origin,
            Err(_) => UNREADABLE,
        }
    }

    /// What lies at a physical offset that a client named; `record` is what the log has there, as long as its
    /// first four bytes say, or the record that [`Self::batch_at`] names. `None`: no record begins there, whatever the bytes look like, or it is gone.
    pub fn record_at(&self, physical: PhysicalOffset, record: &Bytes) -> Option<RecordAt> {
        if is_kept(physical) {
            let ((topic, queue), span) = self.kept_span_at(physical).ok()??;
            if span.content == SpanContent::Single && DeadLetterRecord::is_one(record) {
                let reference = DeadLetterRecord::decode_at(physical, record).ok()?;
                return Some(RecordAt::Reference { topic, reference });
            }
            let (queue, place) = (QueueId(queue), self.place_by_position(topic, QueueId(queue), physical)?);
            return Some(RecordAt::Message { topic, queue, place: Some(place), tag_code: place.1.tag_code });
        }
        if BatchRecord::is_one(record) {
            let BatchRecord { topic, queue, .. } = BatchRecord::decode(record).ok()?;
            let place = self.place_in_batch(topic, queue, physical)?;
            return Some(RecordAt::Message { topic, queue, place: Some(place), tag_code: place.1.tag_code });
        }
        if DeadLetterRecord::is_one(record) {
            let reference = DeadLetterRecord::decode(record).ok()?;
            let topic = self.find_hashes(&[hash_of_place(physical)], physical, 1).first()?.topic;
            return self.topic_name(topic).map(|_| RecordAt::Reference { topic, reference });
        }
        let stored = StoredMessage::decode(record).ok()?;
        let StoredMessage { topic, queue, tag_code, .. } = stored;
        let found = self.find_hashes(&SearchKey::MessageId(&stored.id).hashes(topic), physical, 1);
        if found.first()?.physical != physical {
            return None;
        }
        // Not before it was stored; and hardly before its producer made it, whose clock may be wrong.
        let stored_after =
            self.applied_state().kernel().references.marks.time_before(physical).unwrap_or_default();
        let made_at = stored.properties.deliver_at_ms.map_or(stored.born_at, UnixMillis);
        let place = self
            .place_of_record(topic, queue, physical, Some(made_at.max(stored_after)))
            .or_else(|| self.place_since(topic, queue, physical, stored_after));
        Some(RecordAt::Message { topic, queue, place, tag_code })
    }

    /// The batch record, or any record of a kept file, whose bytes include the address of a message.
    pub fn batch_at(&self, address: PhysicalOffset) -> Option<FoundRecord> {
        if is_kept(address) {
            return match self.kept_span_at(address) {
                Ok(found) => found.map(|(_, span)| FoundRecord::single(span.physical, span.record_bytes)),
                Err(_) if is_evicted(address) => {
                    Some(FoundRecord::single(PhysicalOffset(address.get() | POSITION_MAX), 1))
                }
                Err(_) => Some(FoundRecord::single(UNREADABLE, 1)),
            };
        }
        let found =
            self.find_hashes(&[hash_of_block(address.get())], PhysicalOffset(0), BATCHES_PER_BLOCK_MAX);
        let includes = |entry: &KeyEntry| {
            address.get().checked_sub(entry.physical.get()).is_some_and(|at| at < entry.record_bytes.into())
        };
        found.into_iter().find(includes).map(FoundRecord::of)
    }

    /// The records that may have a message with this record key, below `before` and newest first: either those that
    /// were sent, or those that were relocated. There are no more if it returns none.
    pub fn search_record_key(
        &self,
        topic: TopicId,
        key: &[u8],
        is_relocated: bool,
        before: PhysicalOffset,
        max: usize,
    ) -> Vec<FoundRecord> {
        let hashes = hashes_of_record_key(topic, key, is_relocated);
        let mut found = self.find_hashes_before(&hashes, is_relocated.then_some(topic), before, max);
        found.dedup_by_key(|entry| entry.physical);
        found.into_iter().map(FoundRecord::of).collect()
    }

    /// The same for the newest evicted sections, in no order.
    pub fn search_evicted_record_key(&self, topic: TopicId, key: &[u8]) -> Vec<FoundRecord> {
        let found = self.search_newest_evicted(topic, &hashes_of_record_key(topic, key, true));
        found.into_iter().map(FoundRecord::of).collect()
    }

    /// Records by id or key in the newest evicted sections, oldest first.
    pub fn search_evicted(&self, topic: TopicId, key: SearchKey<'_>) -> Vec<FoundRecord> {
        let mut found = self.search_newest_evicted(topic, &key.hashes(topic)[2..]);
        found.sort_unstable_by_key(|entry| entry.physical);
        found.into_iter().map(FoundRecord::of).collect()
    }

    /// Local records by id or key, in the order of the log from `from` on, at most `max`.
    pub fn search(
        &self,
        topic: TopicId,
        key: SearchKey<'_>,
        from: PhysicalOffset,
        max: usize,
    ) -> Vec<FoundRecord> {
        let hashes = key.hashes(topic);
        let logged = self.find_hashes(&hashes, from, max);
        let mut kept = self.kept_files().search(topic, &hashes[2..]);
        kept.sort_unstable_by_key(|entry| entry.physical);
        logged
            .into_iter()
            .chain(kept.into_iter().filter(|entry| entry.physical >= from))
            .filter(|entry| entry.topic == topic)
            .take(max)
            .map(FoundRecord::of)
            .collect()
    }

    /// Records that may have a message with this id or key whose origin is `from` or later, within the scope. They
    /// have all such messages below the offset that it also returns; all that there are, if it returns none.
    pub fn search_by_origin(
        &self,
        topic: TopicId,
        key: SearchKey<'_>,
        scope: SearchScope,
        from: PhysicalOffset,
        max: usize,
    ) -> (Vec<FoundRecord>, Option<PhysicalOffset>) {
        let (hashes, is_local) = (key.hashes(topic), scope == SearchScope::Local);
        // `from` may be the address of a message inside a batch record.
        let first = self.batch_at(from).filter(|_| !is_kept(from)).map_or(from, |batch| batch.physical);
        let logged = if is_local { self.find_hashes(&hashes, first, max + 1) } else { Vec::new() };
        let mut until = logged.get(max).map(|next| next.physical.max(PhysicalOffset(from.get() + 1)));
        // Messages move in this direction, so none is missed at both of its places.
        let (evicted, evicted_until) = self.search_evicted_from(topic, &hashes[2..], scope, from);
        let kept = if is_local { self.kept_files().search(topic, &hashes[2..]) } else { Vec::new() };
        let mut kept = Vec::from_iter(kept.into_iter().chain(evicted).filter_map(|entry| {
            // Whoever reads the record reports damage.
            let origins = self.kept_origins(entry.physical).ok().flatten();
            let unknown = if is_evicted(entry.physical) { from } else { entry.physical };
            let within =
                origins.map_or(unknown..PhysicalOffset(u64::MAX), |of| of.bounds(entry.record_bytes));
            (within.end > from).then_some((within.start, entry))
        }));
        kept.sort_unstable_by_key(|(origin, entry)| (*origin, entry.physical));
        let later = kept.partition_point(|(origin, _)| *origin <= from);
        until = until
            .into_iter()
            .chain(evicted_until)
            .chain(kept.get(later + max).map(|(origin, _)| *origin))
            .min();
        let all = kept.into_iter().chain(logged.into_iter().map(|entry| (entry.physical, entry)));
        let wanted =
            all.filter(|(origin, entry)| entry.topic == topic && until.is_none_or(|until| *origin < until));
        (wanted.map(|(_, entry)| FoundRecord::of(entry)).collect(), until)
    }

    /// The queue that has a message, which is that of its lite topic if it has one.
    pub fn queue_of(&self, stored: &StoredMessage) -> QueueId {
        let lite = stored.properties.lite_topic.as_ref().and_then(|name| self.lite_queue(stored.topic, name));
        lite.unwrap_or(stored.queue)
    }

    /// Records by id or key below `before`, newest first, without those that cannot have become visible `within` the
    /// time range. Examines `max` index entries, and returns the `before` of the next call if there may be more.
    /// As in RocketMQ, a message that has the key twice is returned twice.
    pub fn search_backwards(
        &self,
        topic: TopicId,
        key: SearchKey<'_>,
        within: &RangeInclusive<UnixMillis>,
        before: PhysicalOffset,
        max: usize,
    ) -> (Vec<FoundRecord>, Option<PhysicalOffset>) {
        let is_relocated = self.is_relocated(topic);
        let applied = self.applied_state();
        let marks = &applied.kernel().references.marks.marks;
        // A record that was stored after the range became visible after it, unless it was relocated.
        let too_late = marks.iter().find(|(_, time)| time > within.end()).filter(|_| !is_relocated);
        let before = too_late.map_or(before, |&(at, _)| at.min(before));
        // A record that was stored before the range became visible within it only as a late reference.
        let too_early = marks.iter().rfind(|(_, time)| time < within.start());
        let first_stretch = too_early.map_or(0, |&(at, _)| stretch_of(at));
        let late = applied.kernel().references.late.stretches_of(topic);
        drop(applied);

        let found = self.find_hashes_before(&key.hashes(topic), Some(topic), before, max);
        let lowest_stretch = late.first().map_or(first_stretch, |&oldest| oldest.min(first_stretch));
        let last = found.last().filter(|_| found.len() == max).map(|last| last.physical);
        let next = last.filter(|&last| stretch_of(last) >= lowest_stretch);
        let may_match = |entry: &KeyEntry| {
            let stretch = stretch_of(entry.physical);
            entry.topic == topic && (stretch >= first_stretch || late.contains(&stretch))
        };
        (found.into_iter().filter(may_match).map(FoundRecord::of).collect(), next)
    }

    /// The newest `max` entries with one of the hashes below `before`, newest first. Those of kept files come first.
    fn find_hashes_before(
        &self,
        hashes: &[u64],
        kept_of: Option<TopicId>,
        before: PhysicalOffset,
        max: usize,
    ) -> Vec<KeyEntry> {
        let ((mut found, sealed), released_below) = {
            let applied = self.applied_state();
            (applied.kernel().keys.search(hashes), applied.storage().needed_from(applied.kernel()))
        };
        found.extend(hashes.iter().flat_map(|&hash| sealed.find_before(hash, before, max)));
        found.extend(kept_of.into_iter().flat_map(|topic| self.kept_files().search(topic, hashes)));
        found.retain(|entry| (released_below..before).contains(&entry.physical));
        found.sort_unstable_by_key(|entry| std::cmp::Reverse(entry.physical));
        found.truncate(max);
        found
    }

    /// Entries with one of the hashes, in the order of the log from `from` on. The first `max` are complete.
    fn find_hashes(&self, hashes: &[u64], from: PhysicalOffset, max: usize) -> Vec<KeyEntry> {
        let ((mut found, sealed), released_below) = {
            let applied = self.applied_state();
            (applied.kernel().keys.search(hashes), applied.storage().needed_from(applied.kernel()))
        };
        let from = from.max(released_below);
        found.retain(|entry| entry.physical >= from);
        found.extend(hashes.iter().flat_map(|&hash| sealed.find(hash, from, max)));
        found.sort_unstable_by_key(|entry| entry.physical);
        found
    }

    /// Whether a record that was sent to the queue has expired, was relocated or was compacted as a whole.
    pub fn has_left_place(&self, topic: TopicId, queue: QueueId, physical: PhysicalOffset) -> bool {
        let own = self.first_spans(topic, queue).find(|(part, _)| !part.key.is_lane());
        own.is_none_or(|(_, first)| physical < first.physical)
    }

    /// Where the message of a batch record with this address is in its queue.
    pub fn place_in_batch(
        &self,
        topic: TopicId,
        queue: QueueId,
        address: PhysicalOffset,
    ) -> Option<(QueueOffset, IndexEntry)> {
        let applied = self.applied_state();
        // Only messages that became visible late disturb the order of addresses.
        let is_mixed = applied.kernel().mixed.contains_key(&topic)
            || !applied.kernel().references.late.stretches_of(topic).is_empty();
        let stored_after = applied.kernel().references.marks.time_before(address).unwrap_or_default();
        drop(applied);
        self.place_of_record(topic, queue, address, is_mixed.then_some(stored_after))
    }

    /// Where the message with this address is in its queue; `None` when it is not visible. A delayed or transactional message
    /// names a time it became visible after: its place in the queue comes with its firing or commit, not
    /// with its place in the log.
    pub fn place_of_record(
        &self,
        topic: TopicId,
        queue: QueueId,
        physical: PhysicalOffset,
        visible_after: Option<UnixMillis>,
    ) -> Option<(QueueOffset, IndexEntry)> {
        self.place_by_position(topic, queue, physical)
            .or_else(|| self.place_since(topic, queue, physical, visible_after?))
    }

    /// In a queue whose messages came in the order of the log.
    fn place_by_position(
        &self,
        topic: TopicId,
        queue: QueueId,
        physical: PhysicalOffset,
    ) -> Option<(QueueOffset, IndexEntry)> {
        self.place_in_log(topic, queue, physical)
            .filter(|(offset, _)| self.locate(topic, queue, *offset).is_some())
    }

    /// Where a message is in such a queue, whatever its [visibility](Self::visibility).
    pub fn place_in_log(
        &self,
        topic: TopicId,
        queue: QueueId,
        physical: PhysicalOffset,
    ) -> Option<(QueueOffset, IndexEntry)> {
        if is_kept(physical) {
            let (of, span) = self.kept_span_at(physical).ok()??;
            return message_in(span, physical).filter(|_| of == (topic, queue.get()));
        }
        let parts = {
            let applied = self.applied_state();
            applied.storage().parts(applied.kernel(), topic, queue)
        };
        parts.into_iter().find_map(|part| {
            let offset = self.bisect(topic, queue, part.from..part.to, |span| is_before(span, physical));
            message_in(self.first_span(topic, queue, offset..part.to)?, physical)
        })
    }

    fn visible_in(
        &self,
        topic: TopicId,
        queue: QueueId,
        span: Span,
        address: PhysicalOffset,
    ) -> Option<(QueueOffset, IndexEntry)> {
        // The message may belong to an open or aborted transaction.
        message_in(span, address).filter(|(offset, _)| self.locate(topic, queue, *offset).is_some())
    }

    /// Where a message was in its queue before it expired or was relocated, for as long as the index has it.
    pub fn place_of_expired(
        &self,
        topic: TopicId,
        queue: QueueId,
        physical: PhysicalOffset,
    ) -> Option<(QueueOffset, IndexEntry)> {
        let end = self.queue_bounds(topic, queue)?.end;
        let own = {
            let applied = self.applied_state();
            applied.storage().parts(applied.kernel(), topic, queue)
        }
        .find(|part| !part.key.is_lane());
        let (mut low, mut high) = (0, own.map_or(end, |own| own.from));
        while low < high {
            let middle = low + (high - low) / 2;
            match self.original_span(topic, queue, middle) {
                Some(span) if !is_before(&span, physical) => match message_in(span, physical) {
                    Some(found) => return Some(found),
                    None => high = middle,
                },
                // `None`: forgotten with all that was before it.
                _ => low = middle + 1,
            }
        }
        None
    }

    fn place_since(
        &self,
        topic: TopicId,
        queue: QueueId,
        physical: PhysicalOffset,
        at: UnixMillis,
    ) -> Option<(QueueOffset, IndexEntry)> {
        let from = self.offset_at(topic, queue, at)?.get();
        let mut spans =
            self.spans_within(topic, queue, from..u64::MAX, Isolation::Uncommitted).take(SCAN_SPANS_MAX);
        spans.find_map(|span| self.visible_in(topic, queue, span, physical))
    }
}

fn hashes_of_record_key(topic: TopicId, key: &[u8], is_relocated: bool) -> Vec<u64> {
    // The record key of a single record is its keys, joined by spaces.
    let text = std::str::from_utf8(key).unwrap_or_default();
    let first_keys = text.match_indices(' ').take(KEY_PREFIXES_MAX).map(|(end, _)| &text[..end]);
    let hashes = first_keys.chain([text]).map(|key| SearchKey::Key(key).hash(topic));
    let hashes = hashes.chain([hash_in_batch(topic, ledgermq_records::key_hash(key))]);
    hashes.map(|hash| if is_relocated { relocated(hash) } else { hash }).collect()
}

/// Whether all messages of the span have lower addresses.
fn is_before(span: &Span, address: PhysicalOffset) -> bool {
    span.physical.get() + u64::from(span.position() + span.count) <= address.get()
}

fn message_in(span: Span, address: PhysicalOffset) -> Option<(QueueOffset, IndexEntry)> {
    let step = address.get().checked_sub(span.physical.get() + u64::from(span.position()))?;
    let offset = span.first.checked_add(step)?;
    let (offset, entry) = span.clip(offset, u64::MAX)?.entries().next()?;
    Some((QueueOffset(offset), entry))
}
