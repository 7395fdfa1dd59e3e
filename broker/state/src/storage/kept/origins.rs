//! The addresses that kept messages had in the log, from feature level 5 on.
//!
//! Clients learn such an address from a send or a delivery, and use it later in a query or to request a retry. It is
//! equal on all replicas and never changes, unlike the address in a kept file.
//!
//! | Part of the file | Content, in little endian |
//! |---|---|
//! | header | the magic, the least origin u64, the greatest u64, the position of the table u64 |
//! | before each record | varints: its check count plus one or 0, the origin of its first message, and for each further run its position and its origin less the previous one. Then their length u32 |
//! | table, at the end | for each run, by origin: the origin u64, and the position of that message in the file u32 |
//!
//! A file without the magic has none of these. The origin of its messages is their address in that file.

use std::ops::Range;

use bytes::{BufMut as _, BytesMut};
use ledgermq_common::PhysicalOffset;
use prost::encoding::{decode_varint, encode_varint};

use super::file::{Content, KeptError, POSITION_MAX};
use crate::encoding::encoded::encoded_fields;
use crate::index::consume_queue::span::Span;
use crate::index::runs::{u32_at, u64_at};

/// Neither a record nor a row begins like this, so no file of feature level 4 does.
const MAGIC: [u8; 8] = *b"LMQKPT02";
const HEADER_BYTES: usize = 32;
const ENTRY_BYTES: u64 = 12;
const LENGTH_BYTES: usize = 4;
/// The origins of most records are shorter, so one read finds them.
const FIRST_READ_BYTES: u64 = 32;
/// For a record whose messages were sent together.
pub(super) const BYTES_PER_RECORD: u64 = 10 + ENTRY_BYTES;

/// Where the messages of one record were first stored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Origins {
    first: PhysicalOffset,
    /// Compaction packs messages of several records. Each position at which another run begins, with its origin.
    runs: Vec<(u32, PhysicalOffset)>,
    /// The transaction check whose response committed the message.
    pub committing_check: Option<u32>,
}

impl Origins {
    /// Those of a record that was first stored at this address.
    pub(crate) fn at(first: PhysicalOffset) -> Self {
        Self { first, ..Self::default() }
    }

    /// The origin of the message at this position of the record.
    pub fn of(&self, position: u32) -> PhysicalOffset {
        let run = self.runs[..self.runs.partition_point(|&(from, _)| from <= position)].last();
        let (from, origin) = run.copied().unwrap_or((0, self.first));
        PhysicalOffset(origin.get().wrapping_add(u64::from(position - from)))
    }

    /// Includes them all. A record has fewer messages than bytes.
    pub(crate) fn bounds(&self, record_bytes: u32) -> Range<PhysicalOffset> {
        let starts = self.runs.iter().map(|&(_, origin)| origin);
        let (least, greatest) =
            starts.fold((self.first, self.first), |(low, high), at| (low.min(at), high.max(at)));
        least..PhysicalOffset(greatest.get() + u64::from(record_bytes))
    }

    /// Those of a copy of one message.
    pub(crate) fn only(&self, position: u32) -> Self {
        Self { committing_check: self.committing_check, ..Self::at(self.of(position)) }
    }

    /// Positions ascend from 0.
    pub(crate) fn push(&mut self, position: u32, origin: PhysicalOffset) {
        if position == 0 {
            self.first = origin;
        } else if self.of(position) != origin {
            self.runs.push((position, origin));
        }
    }

    /// The first position of each run within the range.
    fn run_starts(&self, positions: Range<u32>) -> impl Iterator<Item = u32> {
        let later = &self.runs[self.runs.partition_point(|&(from, _)| from <= positions.start)..];
        let later = later.iter().map(|&(from, _)| from).take_while(move |from| *from < positions.end);
        std::iter::once(positions.start).chain(later)
    }

    fn put(&self, out: &mut BytesMut) {
        let start = out.len();
        encode_varint(self.committing_check.map_or(0, |check| u64::from(check) + 1), out);
        encode_varint(self.first.get(), out);
        let mut previous = self.first;
        for &(position, origin) in &self.runs {
            encode_varint(position.into(), out);
            encode_varint(origin.get().wrapping_sub(previous.get()), out);
            previous = origin;
        }
        out.put_u32_le((out.len() - start) as u32);
    }

    fn decode(mut encoded: &[u8]) -> Result<Self, prost::DecodeError> {
        let committing_check = decode_varint(&mut encoded)?.checked_sub(1).map(|check| check as u32);
        let first = PhysicalOffset(decode_varint(&mut encoded)?);
        let (mut runs, mut origin) = (Vec::new(), first.get());
        while !encoded.is_empty() {
            let position = decode_varint(&mut encoded)? as u32;
            origin = origin.wrapping_add(decode_varint(&mut encoded)?);
            runs.push((position, PhysicalOffset(origin)));
        }
        Ok(Self { first, runs, committing_check })
    }
}

/// The content of the next kept file.
#[derive(Debug)]
pub(crate) struct FileContent {
    pub(crate) bytes: BytesMut,
    has_origins: bool,
    /// For each run its origin, its position in the file, and at most how many messages it has.
    table: Vec<(u64, u32, u32)>,
}

impl FileContent {
    pub(crate) fn new(has_origins: bool) -> Self {
        Self { bytes: BytesMut::new(), has_origins, table: Vec::new() }
    }

    /// Its length once it is finished.
    pub(crate) fn final_bytes(&self) -> usize {
        self.bytes.len() + self.table.len() * ENTRY_BYTES as usize
    }

    /// Returns the position of the section.
    pub(super) fn begin_section(&mut self) -> usize {
        if self.has_origins && self.bytes.is_empty() {
            self.bytes.resize(HEADER_BYTES, 0);
        }
        self.bytes.len()
    }

    /// Returns the position of the record, which has to follow.
    pub(super) fn begin_record(&mut self, origins: &Origins) -> usize {
        if self.has_origins {
            origins.put(&mut self.bytes);
        }
        self.bytes.len()
    }

    /// Makes these messages of a record findable by their origins.
    pub(super) fn list(&mut self, record_at: usize, origins: &Origins, positions: Range<u32>) {
        let starts = origins.run_starts(positions.clone()).filter(|_| self.has_origins);
        let entry = |from: u32| (origins.of(from).get(), record_at as u32 + from, positions.end - from);
        self.table.extend(starts.map(entry));
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        self.bytes.truncate(len);
        self.table.truncate(self.table.partition_point(|&(_, at, _)| (at as usize) < len));
    }

    /// Appends the table, and returns the header if there is one. The content stays empty if it has no section.
    pub(crate) fn finish(&mut self) -> Option<Header> {
        if !self.has_origins {
            return None;
        }
        if self.bytes.len() <= HEADER_BYTES {
            self.bytes.clear();
            return None;
        }
        self.table.sort_unstable();
        let least = self.table.first().map_or(u64::MAX, |&(origin, ..)| origin);
        let greatest = self.table.iter().map(|&(origin, _, count)| origin + u64::from(count) - 1).max();
        let table_at = self.bytes.len() as u64;
        let mut header = &mut self.bytes[..HEADER_BYTES];
        header.put_slice(&MAGIC);
        for field in [least, greatest.unwrap_or(0), table_at] {
            header.put_u64_le(field);
        }
        for (origin, at, _) in self.table.drain(..) {
            self.bytes.put_u64_le(origin);
            self.bytes.put_u32_le(at);
        }
        Some(Header { least, greatest: greatest.unwrap_or(0), table_at })
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Header {
    least: u64,
    greatest: u64,
    table_at: u64,
}

encoded_fields!(Header { least, greatest, table_at });

impl Header {
    /// `None` for a file without origins.
    pub(super) fn at_start_of(file: &dyn Content) -> Result<Option<Self>, KeptError> {
        let head = file.read(0, HEADER_BYTES.min(file.bytes() as usize))?;
        Ok((head.len() == HEADER_BYTES && head.starts_with(&MAGIC)).then(|| Self {
            least: u64_at(&head, 8),
            greatest: u64_at(&head, 16),
            table_at: u64_at(&head, 24),
        }))
    }
}

/// The address of the message in this file that was first stored at `origin`.
pub(crate) fn find_origin(
    file: &dyn Content,
    origin: PhysicalOffset,
    span_at: impl Fn(PhysicalOffset) -> Result<Option<Span>, KeptError>,
) -> Result<Option<PhysicalOffset>, KeptError> {
    let Some(position) = file.position_for(origin)? else { return Ok(None) };
    let address = file.address(position);
    let Some(span) = span_at(address)? else { return Ok(None) };
    let in_record = (address.get() - span.physical.get()) as u32;
    let origins = file.origins(span.physical.get() & POSITION_MAX)?;
    Ok(origins.filter(|origins| origins.of(in_record) == origin).map(|_| address))
}

impl dyn Content + '_ {
    /// Those of the record at this position; `None` if the file has none.
    pub(crate) fn origins(&self, record_at: u64) -> Result<Option<Origins>, KeptError> {
        if self.header()?.is_none() {
            return Ok(None);
        }
        let before = |bytes: u64| match record_at.checked_sub(bytes) {
            Some(at) => self.read(at, bytes as usize),
            None => Err(self.damaged(format!("the origins of the record at {record_at} are too long"))),
        };
        let mut encoded = before(FIRST_READ_BYTES)?;
        let bytes = u32_at(&encoded, encoded.len() - LENGTH_BYTES) as usize + LENGTH_BYTES;
        if bytes > encoded.len() {
            encoded = before(bytes as u64)?;
        }
        let origins = Origins::decode(&encoded[encoded.len() - bytes..encoded.len() - LENGTH_BYTES]);
        origins.map(Some).map_err(|error| self.damaged(error.to_string()))
    }

    /// The only position at which the file can have the message with this origin.
    fn position_for(&self, origin: PhysicalOffset) -> Result<Option<u64>, KeptError> {
        let origin = origin.get();
        let Some(header) = self.header()?.filter(|of| (of.least..=of.greatest).contains(&origin)) else {
            return Ok(None);
        };
        let (mut low, mut high) = (0, self.bytes().saturating_sub(header.table_at) / ENTRY_BYTES);
        let mut position = None;
        while low < high {
            let middle = low + (high - low) / 2;
            let entry = self.read(header.table_at + middle * ENTRY_BYTES, ENTRY_BYTES as usize)?;
            match origin.checked_sub(u64_at(&entry, 0)) {
                Some(step) => (low, position) = (middle + 1, step.checked_add(u32_at(&entry, 8).into())),
                None => high = middle,
            }
        }
        Ok(position.filter(|position| *position < header.table_at))
    }
}
