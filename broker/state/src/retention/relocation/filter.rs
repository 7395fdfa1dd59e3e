//! The filter of a compaction pass.
//!
//! | Offset | Result |
//! |---|---|
//! | a message whose key has a later offset within the pass | removed |
//! | a tombstone that a pass covered `delete.retention.ms` ago | removed |
//! | an aborted message, a marker | removed |
//! | any other message, also one without a key | stays |
//!
//! A single record that stays is copied. So is a batch that loses nothing; the survivors of other batches are packed
//! into new ones, which belong to no producer and no transaction.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{PhysicalOffset, QueueId};
use ledgermq_records::{BatchBuilder, Codec, IndexHashes, OpenBatch, Origin, Record, record_key};
use xxhash_rust::xxh3::xxh3_128;

use super::{Chunk, READ_FACTOR, RelocationError, Step, by_record, unreadable, whole_batch};
use crate::defects::{self, Defect};
use crate::encoding::header::MessageRecordError;
use crate::index::consume_queue::span::{InBatch, Span, SpanContent};
use crate::message::batch_record::{BatchRecord, BatchSource};
use crate::message::record::StoredMessage;
use crate::message::relocated::{Relocated, RelocatedPart};
use crate::names::TopicId;
use crate::retention::HasRetention;
use crate::storage::commands::seal::CopyRecord;
use crate::storage::kept::item::KeptItem;
use crate::storage::kept::origins::Origins;
use crate::storage::reads::Isolation;

/// A packed batch ends with the message that takes it beyond one of these.
const PACKED_BYTES_MAX: usize = 256 * 1024;
const PACKED_PARTS_MAX: usize = 4_096;
/// A smaller batch is merged with its neighbours even if it loses nothing.
const COPIED_MESSAGES_MIN: u32 = 16;
const UNSORTED_MIN: usize = 1 << 20;

/// The last offset of each key in the part of a pass that no earlier pass has covered.
#[derive(Debug)]
pub(super) struct LatestOffsets {
    /// The upper 96 bits of the hash of a key, and its offset less `start`.
    entries: Vec<u128>,
    /// So many entries are sorted, and have different keys.
    sorted: usize,
    start: u64,
    unread: Range<u64>,
}

/// The record that some spans refer to.
enum Opened {
    Single(Box<StoredMessage>, Relocated),
    Batch(BatchRecord, OpenBatch),
    Marker,
}

impl Opened {
    fn read(step: Step<'_, impl HasRetention>, span: &Span) -> Result<Self, RelocationError> {
        match span.content {
            SpanContent::Single => step.read(span, |record| {
                let message = StoredMessage::decode(record).map_err(|error| error.to_string())?;
                let item = Relocated::single(step.topic, span, record).map_err(|error| error.to_string())?;
                Ok::<_, String>(Self::Single(Box::new(message), item))
            }),
            SpanContent::Batch { .. } => {
                let record = step.read(span, BatchRecord::decode)?;
                let open = record.batch.open().map_err(|error| unreadable(span, error))?;
                Ok(Self::Batch(record, open))
            }
            SpanContent::Marker(_) => Ok(Self::Marker),
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Single(_, item) => item.bytes(),
            Self::Batch(_, open) => open.memory_bytes(),
            Self::Marker => 0,
        }
    }
}

/// The messages of a batch that the spans have, with their offsets and store times.
fn messages<'a>(
    spans: &'a [Span],
    open: &'a OpenBatch,
) -> impl Iterator<Item = Result<(u64, UnixMillis, Record<'a>), RelocationError>> {
    spans.iter().flat_map(move |span| {
        (span.first..span.end()).zip(span.position() as usize..).map(move |(offset, position)| {
            let record = open.record(position).ok_or_else(|| unreadable(span, "it has too few messages"))?;
            Ok((offset, span.stored_at, record))
        })
    })
}

fn hash(key: &[u8]) -> u128 {
    xxh3_128(key) >> u32::BITS
}

impl LatestOffsets {
    pub(super) fn new(offsets: Range<u64>) -> Self {
        Self { entries: Vec::new(), sorted: 0, start: offsets.start, unread: offsets }
    }

    /// The end of the pass, once everything is read.
    pub(super) fn end(&self) -> u64 {
        self.unread.end
    }

    /// Returns whether everything is read. With `keys_max` keys, the pass ends at the next record.
    pub(super) fn read_more(
        &mut self,
        step: Step<'_, impl HasRetention>,
        keys_max: usize,
    ) -> Result<bool, RelocationError> {
        if self.unread.is_empty() {
            return Ok(true);
        }
        let entries_max = keys_max.saturating_add(keys_max / 8);
        if self.entries.is_empty() {
            // Growing would need the memory twice.
            let expected = (self.unread.end - self.start).min(step.limits.keys as u64 / 4 * 5);
            self.entries.reserve_exact(expected as usize);
        }
        let sees_aborted = defects::is_active(Defect::AbortedSupersedes);
        let isolation = if sees_aborted { Isolation::Uncommitted } else { Isolation::Committed };
        let (spans, end) = step.spans(self.unread.clone(), isolation)?;
        let mut bytes = 0;
        for of_record in by_record(&spans) {
            let first = &of_record[0];
            self.unread.start = first.first;
            if self.entries.len() >= entries_max.min(4 * self.sorted + UNSORTED_MIN) {
                self.sort();
            }
            if self.entries.is_empty() {
                self.start = first.first;
            }
            let is_too_far = of_record.last().is_some_and(|last| last.end() - self.start > u32::MAX.into());
            if self.sorted >= keys_max || is_too_far {
                self.unread.end = first.first;
                break;
            }
            if bytes > step.limits.command_bytes * READ_FACTOR {
                return Ok(false);
            }
            let opened = Opened::read(step, first)?;
            bytes += opened.bytes();
            match &opened {
                Opened::Single(message, _) => {
                    self.note(record_key(&message.properties).as_deref(), first.first)
                }
                Opened::Batch(_, open) => {
                    for message in messages(of_record, open) {
                        let (offset, _, record) = message?;
                        self.note(record.key, offset);
                    }
                }
                Opened::Marker => {}
            }
        }
        self.unread.start = end.min(self.unread.end);
        if self.unread.is_empty() {
            self.sort();
        }
        Ok(self.unread.is_empty())
    }

    fn note(&mut self, key: Option<&[u8]>, offset: u64) {
        self.entries.extend(key.map(|key| (hash(key) << u32::BITS) | u128::from(offset - self.start)));
    }

    fn sort(&mut self) {
        self.entries.sort_unstable();
        self.entries.dedup_by(|later, kept| {
            let is_same_key = (*later ^ *kept) >> u32::BITS == 0;
            if is_same_key && !defects::is_active(Defect::CompactionKeepsFirst) {
                *kept = *later;
            }
            is_same_key
        });
        self.sorted = self.entries.len();
    }

    fn latest(&self, key: &[u8]) -> Option<u64> {
        let at = self.entries.binary_search_by_key(&hash(key), |entry| entry >> u32::BITS).ok()?;
        Some(self.start + u64::from(self.entries[at] as u32))
    }

    /// The first survivors of `offsets`.
    pub(super) fn filter(
        &self,
        step: Step<'_, impl HasRetention>,
        offsets: Range<u64>,
        tombstones_end: u64,
    ) -> Result<Chunk, RelocationError> {
        let mut chunk = self.filter_committed(step, offsets.clone(), tombstones_end)?;
        let aborted = {
            let applied = step.state.applied_state();
            applied.storage().aborted_ranges(
                applied.batches(),
                step.topic,
                step.queue.get(),
                offsets.start,
                chunk.to,
            )
        };
        chunk.is_changed |= !aborted.is_empty();
        Ok(chunk)
    }

    fn filter_committed(
        &self,
        step: Step<'_, impl HasRetention>,
        offsets: Range<u64>,
        tombstones_end: u64,
    ) -> Result<Chunk, RelocationError> {
        let (spans, to) = step.spans(offsets, Isolation::Committed)?;
        let survives = |chunk: &mut Chunk, key: Option<&[u8]>, is_null: bool, offset: u64| {
            let Some(key) = key else { return true };
            let is_superseded = self.latest(key).is_some_and(|latest| latest != offset);
            let is_removed = is_superseded || (is_null && offset < tombstones_end);
            chunk.is_changed |= is_removed;
            if is_null && !is_removed {
                chunk.first_tombstone.get_or_insert(offset);
            }
            !is_removed
        };
        let (mut output, mut read_bytes) = (Output::default(), 0);
        let bytes_max = step.limits.command_bytes;
        for of_record in by_record(&spans) {
            let first = &of_record[0];
            let is_full = output.bytes > 0 && output.bytes + first.record_bytes as usize > bytes_max;
            if is_full || read_bytes > bytes_max * READ_FACTOR {
                return Ok(output.finish_at(first.first));
            }
            let opened = Opened::read(step, first)?;
            read_bytes += opened.bytes();
            output.chunk.note_source(first);
            match opened {
                Opened::Single(message, item) => {
                    let (key, is_null) = (record_key(&message.properties), message.properties.is_body_null);
                    if survives(&mut output.chunk, key.as_deref(), is_null, first.first) {
                        output.copy(item, step.origins(first)?);
                    }
                }
                Opened::Batch(record, open) => {
                    let mut survivors = Vec::new();
                    let positions = of_record.iter().flat_map(|of| of.position()..of.position() + of.count);
                    for (message, position) in messages(of_record, &open).zip(positions) {
                        let (offset, stored_at, one) = message?;
                        if survives(&mut output.chunk, one.key, one.value.is_none(), offset) {
                            survivors.push((offset, stored_at, position, one));
                        }
                    }
                    let is_intact = survivors.len() == open.len() && !open.header().is_transactional;
                    output.chunk.is_changed |= !is_intact;
                    if survivors.is_empty() {
                        continue;
                    }
                    let origins = step.origins(first)?;
                    if is_intact && record.count() >= COPIED_MESSAGES_MIN {
                        output.copy(whole_batch(of_record, record), origins);
                        continue;
                    }
                    // A chunk that ended inside an intact batch would make the next one look changed.
                    let may_end = !is_intact || open.memory_bytes() > PACKED_BYTES_MAX;
                    for (offset, stored_at, position, one) in survivors {
                        if output.bytes > bytes_max && may_end {
                            return Ok(output.finish_at(offset));
                        }
                        output.pack(&record, (offset, stored_at, origins.of(position)), &one);
                    }
                }
                Opened::Marker => output.chunk.is_changed = true,
            }
        }
        Ok(output.finish_at(to))
    }
}

impl CopyRecord {
    /// Copies one message of a record. That of a batch becomes a batch of its own, in which its position is 0.
    pub fn of_message(record: Bytes, in_batch: Option<InBatch>) -> Result<Self, MessageRecordError> {
        let Some(InBatch { position, offset, .. }) = in_batch else { return Ok(Self { record }) };
        let (batch, mut output, mut copy) =
            (BatchRecord::decode(&record)?, Output::default(), BytesMut::new());
        let missing = MessageRecordError::Payload { reason: "the batch has too few messages".to_owned() };
        let place = (offset, UnixMillis(0), PhysicalOffset(0));
        output.pack(&batch, place, &batch.open()?.record(position).ok_or(missing)?);
        let items = output.finish_at(offset + 1).items.into_iter().filter_map(KeptItem::into_record);
        items.for_each(|item| item.put_record(&mut copy));
        Ok(Self { record: copy.freeze() })
    }
}

/// A chunk that is being filled.
#[derive(Default)]
struct Output {
    chunk: Chunk,
    /// Before compression.
    bytes: usize,
    packing: Option<Packing>,
}

/// A batch of survivors from batches of the same kind.
struct Packing {
    queue: (TopicId, QueueId),
    kind: (Origin, Codec, Bytes),
    /// The timestamp of all records, if it is the broker's.
    appended_at: Option<i64>,
    base_offset: u64,
    builder: BatchBuilder,
    hashes: IndexHashes,
    parts: Vec<RelocatedPart>,
    origins: Origins,
}

impl Output {
    fn copy(&mut self, item: Relocated, origins: Arc<Origins>) {
        self.flush();
        self.bytes += item.bytes();
        self.chunk.items.push(KeptItem::record(item, Arc::unwrap_or_clone(origins)));
    }

    fn pack(
        &mut self,
        of: &BatchRecord,
        (offset, stored_at, origin): (u64, UnixMillis, PhysicalOffset),
        record: &Record<'_>,
    ) {
        let codec = of.batch.header().codec;
        let appended_at = of.batch.header().is_log_append_time.then_some(record.timestamp);
        let fits = |packing: &Packing| {
            (packing.kind.0, packing.kind.1, &packing.kind.2) == (of.origin, codec, &of.shared)
                && packing.appended_at == appended_at
                && i32::try_from(offset - packing.base_offset).is_ok()
                && packing.builder.bytes() < PACKED_BYTES_MAX
                && packing.parts.len() < PACKED_PARTS_MAX
        };
        if !self.packing.as_ref().is_some_and(fits) {
            self.flush();
            self.bytes += of.shared.len() + 2 * ledgermq_records::HEADER_BYTES;
        }
        let packing = self.packing.get_or_insert_with(|| Packing {
            queue: (of.topic, of.queue),
            kind: (of.origin, codec, of.shared.clone()),
            appended_at,
            base_offset: offset,
            builder: BatchBuilder::with_capacity(0),
            hashes: IndexHashes::default(),
            parts: Vec::new(),
            origins: Origins::default(),
        });
        packing.origins.push(packing.builder.count(), origin);
        match packing.parts.last_mut() {
            Some(last) if last.first + u64::from(last.count) == offset && last.stored_at == stored_at => {
                last.count += 1;
            }
            _ => {
                let position = packing.builder.count();
                packing.parts.push(RelocatedPart { first: offset, count: 1, position, stored_at });
            }
        }
        let before = packing.builder.bytes();
        packing.builder.push_record((offset - packing.base_offset) as u32, record);
        packing.hashes.add(record, of.origin);
        self.bytes += packing.builder.bytes() - before + size_of::<RelocatedPart>();
    }

    fn flush(&mut self) {
        let Some(Packing {
            queue: (topic, queue),
            kind: (origin, codec, shared),
            appended_at,
            base_offset,
            builder,
            hashes,
            parts,
            origins,
        }) = self.packing.take()
        else {
            return;
        };
        let (mut batch, summary) = builder.finish(codec);
        if let Some(at) = appended_at {
            batch = batch.with_log_append_time(at);
        }
        let record = BatchRecord {
            topic,
            queue,
            origin,
            source: BatchSource::Relocated { base_offset },
            tag_code: BatchRecord::code_of(&summary.tags),
            shared,
            hashes: hashes.finish(),
            batch,
        };
        self.chunk.items.push(KeptItem::record(Relocated::Batch { parts, record }, origins));
    }

    fn finish_at(mut self, to: u64) -> Chunk {
        self.flush();
        Chunk { to, ..self.chunk }
    }
}
