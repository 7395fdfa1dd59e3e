//! A section: what one kept file has of one queue. Small queues share a file.
//!
//! | Part | Content, in little endian |
//! |---|---|
//! | records | in the format of the log, each after its [origins](crate::storage::kept::origins). A [reference](crate::storage::kept::item) is followed by its message. A batch is followed by its spans after the first, each four varints: the gaps in offset, position and store time, and the count |
//! | rows | for each record: its first [`Span`] with the position in the file, the offset after its last span u64, the length of its further spans u32 |
//! | buckets | for each bucket, and once more: the number of the keys before it, u32 |
//! | keys | the lower half of a hash of the [key index](crate::kernel::key_index) u32, and a row u32. The upper half selects the bucket |

use std::ops::Range;

use bytes::{BufMut as _, Bytes};
use ledgermq_common::PhysicalOffset;
use ledgermq_common::clock::UnixMillis;
use prost::encoding::{decode_varint, encode_varint};

use super::file::{Content, KeptError, POSITION_MAX, address_of};
use super::item::KeptItem;
use super::origins::{self, FileContent};
use crate::encoding::encoded::encoded_fields;
use crate::index::consume_queue::span::{Span, SpanContent};
use crate::index::runs::{u32_at, u64_at};
use crate::kernel::key_index::KeyEntry;
use crate::names::TopicId;

const ROW_BYTES: u64 = Span::BYTES as u64 + 12;
const KEY_BYTES: u64 = 8;
/// For a record with an id and one key.
pub(crate) const INDEX_BYTES_PER_RECORD: u64 = ROW_BYTES + 2 * KEY_BYTES + origins::BYTES_PER_RECORD;
const KEYS_PER_BUCKET: u64 = 64;
const ROWS_PER_READ_MAX: usize = 256;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Section {
    /// The offset of its first record.
    first: u64,
    /// Its records count only within `from..to`.
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// 0 until the file is written.
    pub(crate) file: u64,
    at: u64,
    rows_at: u64,
    rows: u64,
    keys: u64,
    pub(crate) last_stored_at: UnixMillis,
    /// The bits of an `i64`.
    max_timestamp: u64,
    /// None of its messages was later in the log.
    pub(crate) origin: PhysicalOffset,
}

encoded_fields!(Section {
    first,
    from,
    to,
    file,
    at,
    rows_at,
    rows,
    keys,
    last_stored_at,
    max_timestamp,
    origin
});

impl Section {
    pub(super) fn is_empty(&self) -> bool {
        self.rows == 0
    }

    pub(super) fn address(&self) -> PhysicalOffset {
        address_of(self.file, self.at)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.keys_at() + self.keys * KEY_BYTES - self.at
    }

    /// Estimates the bytes that it has within the range.
    pub(crate) fn bytes_within(&self, offsets: Range<u64>) -> u64 {
        let part = offsets.end.min(self.to).saturating_sub(offsets.start.max(self.from).max(self.first));
        (u128::from(self.bytes()) * u128::from(part) / u128::from(self.to - self.first).max(1)) as u64
    }

    /// The same section in a file that is about to be written.
    pub(crate) fn unwritten(self) -> Self {
        Self { file: 0, ..self }
    }

    /// Its position in the file.
    pub(crate) fn start(&self) -> u64 {
        self.at
    }

    pub(crate) fn max_timestamp(&self) -> i64 {
        self.max_timestamp.cast_signed()
    }

    /// Estimates the bytes of its records from this offset on.
    pub(crate) fn record_bytes_from(&self, offset: u64) -> u64 {
        let share = u128::from(self.bytes_within(offset..u64::MAX)) * u128::from(self.rows_at - self.at);
        (share / u128::from(self.bytes()).max(1)) as u64
    }

    /// The positions of up to `bytes` of its records from `from` on, rounded up to `step`, and those of their rows.
    pub(crate) fn ranges_from(&self, from: u64, bytes: u64, step: u64) -> [Range<u64>; 2] {
        let records = from.min(self.rows_at)..(from + bytes).next_multiple_of(step).min(self.rows_at);
        let row_at = |position: u64| {
            self.rows_at + (position - self.at) * self.rows / (self.rows_at - self.at).max(1) * ROW_BYTES
        };
        let rows = row_at(records.start)..row_at(records.end);
        [records, rows]
    }

    fn buckets(&self) -> u64 {
        self.keys / KEYS_PER_BUCKET + 1
    }

    fn bucket_of(&self, hash: u64) -> u64 {
        ((hash >> 32) * self.buckets()) >> 32
    }

    fn buckets_at(&self) -> u64 {
        self.rows_at + self.rows * ROW_BYTES
    }

    fn keys_at(&self) -> u64 {
        self.buckets_at() + (self.buckets() + 1) * 4
    }
}

/// Appends a section to the content of a file.
#[derive(Debug)]
pub(crate) struct SectionWriter {
    section: Section,
    rows: Vec<u8>,
    keys: Vec<(u64, u32)>,
    first_stored_at: Option<UnixMillis>,
}

impl SectionWriter {
    pub(crate) fn new(from: u64, file: &mut FileContent) -> Self {
        let (at, max_timestamp) = (file.begin_section() as u64, i64::MIN.cast_unsigned());
        let section = Section { first: from, from, to: from, at, max_timestamp, ..Section::default() };
        Self { section, rows: Vec::new(), keys: Vec::new(), first_stored_at: None }
    }

    /// `None` while it is empty.
    pub(crate) fn first_stored_at(&self) -> Option<UnixMillis> {
        self.first_stored_at
    }

    /// The bytes that [`Self::finish`] will add.
    pub(crate) fn index_bytes(&self) -> usize {
        self.rows.len() + self.keys.len() * KEY_BYTES as usize
    }

    /// The items are all that the queue has up to `to`.
    pub(crate) fn extend(
        &mut self,
        topic: TopicId,
        items: &[KeptItem],
        (to, origin): (u64, PhysicalOffset),
        file: &mut FileContent,
    ) {
        items.iter().for_each(|item| self.push(topic, item, file));
        (self.section.to, self.section.origin) = (to, origin.max(self.section.origin));
    }

    fn push(&mut self, topic: TopicId, item: &KeptItem, file: &mut FileContent) {
        let mut spans = item.put(file).into_iter();
        let (Some(first), out) = (spans.next(), &mut file.bytes) else { return };
        assert!((out.len() as u64) < POSITION_MAX, "a kept file ends long before its addresses do");
        let (spans_at, mut last) = (out.len(), first);
        for span in spans {
            encode_varint(span.first - last.end(), out);
            encode_varint(span.position().wrapping_sub(last.position() + last.count).into(), out);
            encode_varint(span.stored_at.get().wrapping_sub(last.stored_at.get()), out);
            encode_varint(span.count.into(), out);
            last = span;
        }
        let section = &mut self.section;
        let reach = first.max_timestamp().max(section.max_timestamp.cast_signed());
        first.put(reach, &mut self.rows);
        self.rows.put_u64_le(last.end());
        self.rows.put_u32_le((out.len() - spans_at) as u32);
        self.keys.extend(item.hashes(topic).into_iter().map(|hash| (hash, section.rows as u32)));
        if section.rows == 0 {
            (section.first, self.first_stored_at) = (first.first, Some(first.stored_at));
        }
        section.rows += 1;
        (section.max_timestamp, section.last_stored_at) = (reach.cast_unsigned(), last.stored_at);
    }

    pub(crate) fn discard(self, file: &mut FileContent) {
        file.truncate(self.section.at as usize);
    }

    pub(crate) fn finish(mut self, file: &mut FileContent) -> Section {
        let out = &mut file.bytes;
        let section = Section { rows_at: out.len() as u64, keys: self.keys.len() as u64, ..self.section };
        if section.is_empty() {
            return section;
        }
        out.put_slice(&self.rows);
        self.keys.sort_unstable();
        for bucket in 0..=section.buckets() {
            out.put_u32_le(self.keys.partition_point(|&(hash, _)| section.bucket_of(hash) < bucket) as u32);
        }
        for (hash, row) in self.keys {
            out.put_u32_le(hash as u32);
            out.put_u32_le(row);
        }
        section
    }
}

#[derive(Clone, Copy)]
struct Row {
    first: Span,
    /// The greatest timestamp up to this row.
    reach: i64,
    end: u64,
    spans_bytes: u32,
}

#[derive(Debug, Clone, Copy)]
pub struct OpenSection<'a> {
    pub(crate) section: &'a Section,
    pub(crate) file: &'a dyn Content,
}

impl<'a> OpenSection<'a> {
    /// Its spans within `offsets`, of which the caller expects to take `wanted`. Each damaged part is one error.
    pub fn spans(
        self,
        offsets: Range<u64>,
        wanted: usize,
    ) -> impl Iterator<Item = Result<Span, KeptError>> + 'a {
        let (from, to) = (offsets.start.max(self.section.from), offsets.end.min(self.section.to));
        let first = if from <= self.section.first { Ok(0) } else { self.row_reaching(from) };
        let (count, step) = (self.section.rows, wanted.clamp(1, ROWS_PER_READ_MAX));
        each(first.map(|first| (first..count).step_by(step)))
            .flat_map(move |first| {
                each(first.and_then(|first| self.rows(first..count.min(first + step as u64))))
            })
            .take_while(move |row| !row.as_ref().is_ok_and(|row| row.first.first >= to))
            .flat_map(move |row| each(row.and_then(|row| self.spans_of(row, from..to))))
    }

    /// Adds spans within `offsets` until there are `max`, or one that stands for a failed read. Then it returns the offset
    /// to continue from.
    pub(crate) fn read_spans(self, offsets: Range<u64>, max: usize, spans: &mut Vec<Span>) -> Option<u64> {
        for span in self.spans(offsets.clone(), max) {
            let is_last = span.is_err() || spans.len() + 1 >= max;
            let span =
                span.unwrap_or_else(|_| self.unreadable(spans.last().map_or(offsets.start, Span::end)));
            spans.extend(span.clip(offsets.start, offsets.end));
            if is_last {
                return Some(span.end().min(offsets.end));
            }
        }
        None
    }

    /// The record of one of its spans.
    pub fn record(self, span: &Span) -> Result<Bytes, KeptError> {
        self.read(span.physical, span.record_bytes)
    }

    /// A record at an address of this section, such as the message of one of its references.
    pub fn read(self, address: PhysicalOffset, bytes: u32) -> Result<Bytes, KeptError> {
        self.file.read(address.get() & POSITION_MAX, bytes as usize)
    }

    /// Where the message of the record at such an address was first stored.
    pub fn origin_of(self, address: PhysicalOffset) -> Result<PhysicalOffset, KeptError> {
        Ok(self.file.origins(address.get() & POSITION_MAX)?.map_or(address, |origins| origins.of(0)))
    }

    /// Stands for its first offset from `from` on. No filter, expiry or search by time skips it without reading it.
    fn unreadable(self, from: u64) -> Span {
        let max_timestamp = self.section.max_timestamp.cast_signed();
        Span {
            first: from.max(self.section.from),
            count: 1,
            physical: self.file.unreadable(),
            record_bytes: 1,
            tag_code: 0,
            stored_at: self.section.last_stored_at,
            content: SpanContent::Batch { position: 0, has_mixed_tags: true, max_timestamp },
        }
    }

    /// The first span within `offsets` that may have a message with `timestamp` or a later one.
    pub(crate) fn first_reaching(self, offsets: Range<u64>, timestamp: i64) -> Option<Span> {
        if self.section.max_timestamp.cast_signed() < timestamp {
            return None;
        }
        let search = || {
            let from = self.row(self.first_row(|row| row.reach < timestamp)?)?.first.first;
            let mut spans = self.spans(from.max(offsets.start)..offsets.end, ROWS_PER_READ_MAX);
            spans.find(|span| !span.as_ref().is_ok_and(|span| span.max_timestamp() < timestamp)).transpose()
        };
        search().unwrap_or_else(|_| Some(self.unreadable(offsets.start)))
    }

    /// None of its messages was later in the log.
    pub fn origin(self) -> PhysicalOffset {
        self.section.origin
    }

    /// The bytes of the records that begin with a message of before this time, with their share of the index.
    pub(crate) fn bytes_stored_before(self, time: UnixMillis) -> Result<u64, KeptError> {
        let (section, number) = (self.section, self.first_row(|row| row.first.stored_at < time)?);
        if number == 0 || number == section.rows {
            return Ok(if number == 0 { 0 } else { section.bytes() });
        }
        let before = self.row(number)?.first.physical.get() - self.file.address(section.at).get();
        Ok(section.bytes() * before / (section.rows_at - section.at).max(1))
    }

    pub(crate) fn span_at(self, address: PhysicalOffset) -> Result<Option<Span>, KeptError> {
        let Some(number) = self.first_row(|row| row.first.physical <= address)?.checked_sub(1) else {
            return Ok(None);
        };
        let has_address = |span: &Span| {
            let first = span.physical.get() + u64::from(span.position());
            span.record_bytes > 0 && (first..first + u64::from(span.count)).contains(&address.get())
        };
        Ok(self
            .spans_of(self.row(number)?, self.section.from..self.section.to)?
            .into_iter()
            .find(has_address))
    }

    /// Adds the records that may have one of these hashes of the key index, and an unreadable one for a failed read.
    pub(crate) fn search_all(self, topic: TopicId, hashes: &[u64], found: &mut Vec<KeyEntry>) {
        for &hash in hashes {
            let spans = self.search(hash).unwrap_or_else(|_| vec![self.unreadable(0)]);
            let entry =
                |Span { physical, record_bytes, .. }| KeyEntry { hash, physical, topic, record_bytes };
            found.extend(spans.into_iter().map(entry));
        }
    }

    /// The first span of each record that may have this hash.
    fn search(self, hash: u64) -> Result<Vec<Span>, KeptError> {
        let bounds = self.file.read(self.section.buckets_at() + self.section.bucket_of(hash) * 4, 8)?;
        let [start, end] = [0, 4].map(|at| u64::from(u32_at(&bounds, at)) * KEY_BYTES);
        let keys = self.file.read(self.section.keys_at() + start, end.saturating_sub(start) as usize)?;
        let mut found = Vec::new();
        for key in keys.chunks_exact(KEY_BYTES as usize).filter(|key| u32_at(key, 0) == hash as u32) {
            let row = self.row(u32_at(key, 4).into())?;
            found.extend((row.end > self.section.from).then_some(row.first));
        }
        Ok(found)
    }

    /// The first row that ends after an offset which is above its first one.
    fn row_reaching(self, offset: u64) -> Result<u64, KeptError> {
        // One read finds it where all records have equally many messages.
        let Section { first, to, rows, .. } = *self.section;
        let guess = (u128::from(offset - first) * u128::from(rows) / u128::from(to - first).max(1)) as u64;
        if guess < rows && self.row(guess).map(|row| (row.first.first..row.end).contains(&offset))? {
            return Ok(guess);
        }
        self.first_row(|row| row.end <= offset)
    }

    /// The first row for which `is_before` is false.
    fn first_row(self, is_before: impl Fn(&Row) -> bool) -> Result<u64, KeptError> {
        let (mut low, mut high) = (0, self.section.rows);
        while high - low > 64 {
            let middle = low + (high - low) / 2;
            if is_before(&self.row(middle)?) { low = middle + 1 } else { high = middle }
        }
        Ok(low + self.rows(low..high)?.partition_point(is_before) as u64)
    }

    fn row(self, number: u64) -> Result<Row, KeptError> {
        Ok(self.rows(number..number + 1)?[0])
    }

    fn rows(self, numbers: Range<u64>) -> Result<Vec<Row>, KeptError> {
        let len = (numbers.end - numbers.start) * ROW_BYTES;
        let bytes = self.file.read(self.section.rows_at + numbers.start * ROW_BYTES, len as usize)?;
        let decode = |row: &[u8]| {
            let first = Span::read(row, 0);
            Row {
                first: Span { physical: self.file.address(first.physical.get()), ..first },
                reach: Span::read_reach(row, 0),
                end: u64_at(row, Span::BYTES),
                spans_bytes: u32_at(row, Span::BYTES + 8),
            }
        };
        Ok(bytes.chunks_exact(ROW_BYTES as usize).map(decode).collect())
    }

    fn spans_of(self, row: Row, offsets: Range<u64>) -> Result<Vec<Span>, KeptError> {
        let mut span = row.first;
        let mut spans = Vec::from_iter(span.clip(offsets.start, offsets.end));
        if row.spans_bytes == 0 {
            return Ok(spans);
        }
        let at = (span.physical.get() & POSITION_MAX) + u64::from(span.record_bytes);
        let encoded = self.file.read(at, row.spans_bytes as usize)?;
        let mut rest = &encoded[..];
        while !rest.is_empty() && span.end() < offsets.end {
            let mut next = || decode_varint(&mut rest).map_err(|error| self.file.damaged(error.to_string()));
            let (offset_gap, position_gap, time_gap, count) = (next()?, next()?, next()?, next()?);
            if let SpanContent::Batch { position, .. } = &mut span.content {
                *position = (*position + span.count).wrapping_add(position_gap as u32);
            }
            span.stored_at = UnixMillis(span.stored_at.get().wrapping_add(time_gap));
            (span.first, span.count) = (span.end() + offset_gap, count as u32);
            spans.extend(span.clip(offsets.start, offsets.end));
        }
        Ok(spans)
    }
}

/// The items of a list, or its error.
fn each<I: IntoIterator>(list: Result<I, KeptError>) -> impl Iterator<Item = Result<I::Item, KeptError>> {
    let (items, error) = list.map_or_else(|error| (None, Some(error)), |items| (Some(items), None));
    items.into_iter().flatten().map(Ok).chain(error.map(Err))
}
