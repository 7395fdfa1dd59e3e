//! Reading: the tail cache first, else the flushed part of a segment.
//!
//! What consensus reads comes as copies, a bounded piece with one read of the disk, so that nobody waits
//! for a page later who must not.
//!
//! Everything read from a file is a verified copy: entries here, and parts of them in [`super::records`].

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ledgermq_common::{LogIndex, PhysicalOffset};

use super::{CommitLog, Inner};
use crate::frame::FrameHeader;
use crate::position::LogPosition;
use crate::segment::{FrameCursor, Point, Segment};
use crate::store::{ReadError, StoredEntry};

/// What one read of entries takes at most, but for a single entry that is longer.
const PIECE_BYTES_MAX: usize = 4 << 20;

/// Where on the disk to look, as of one moment.
#[derive(Debug)]
pub(super) struct Place {
    pub(super) segment: Arc<Segment>,
    /// The log in this segment ends here: at the next segment, or at what is flushed.
    pub(super) end: LogPosition,
    pub(super) generation: u64,
}

pub(super) enum Lookup<T> {
    Cached(T),
    OnDisk(Place),
}

impl CommitLog {
    pub fn read(&self, range: Range<LogIndex>, bytes_max: usize) -> Result<Vec<StoredEntry>, ReadError> {
        self.retry_after_cut(
            |inner| match inner.cached(&range, bytes_max) {
                Some(cached) => Ok(Lookup::Cached(cached)),
                None => inner.place_of_index(range.start).map(Lookup::OnDisk),
            },
            |place| self.read_entries(place, range.clone(), bytes_max),
        )
    }

    /// `None` if the entries have to be read from the disk.
    pub fn read_in_memory(&self, range: Range<LogIndex>, bytes_max: usize) -> Option<Vec<StoredEntry>> {
        self.inner.lock().cached(&range, bytes_max)
    }

    /// Calls `is_cold` first if the bytes have left the tail cache.
    pub fn read_bytes(&self, at: PhysicalOffset, len: u32, is_cold: impl Fn()) -> Result<Bytes, ReadError> {
        self.retry_after_cut(
            |inner| {
                if let Some(cached) = inner.cache.at_offset(at) {
                    let from =
                        usize::try_from(at.get() - cached.entry.payload_at.get()).unwrap_or(usize::MAX);
                    let record = cached.record(from..from.saturating_add(len as usize));
                    return record.map(Lookup::Cached).ok_or(ReadError::Beyond { at, len });
                }
                inner.place_of_offset(at, len).map(Lookup::OnDisk)
            },
            |place| {
                is_cold();
                self.read_record(place, at, len)
            },
        )
    }

    /// The entry whose payload has the byte at `at`.
    pub fn index_of(&self, at: PhysicalOffset) -> Result<LogIndex, ReadError> {
        self.retry_after_cut(
            |inner| match inner.cache.at_offset(at) {
                Some(cached) => Ok(Lookup::Cached(cached.entry.id.index)),
                None => inner.place_of_offset(at, 1).map(Lookup::OnDisk),
            },
            |place| {
                let segment = &place.segment;
                self.complete_points(place)?;
                let point = segment.points.read().around_offset(at).map(|(point, _)| point);
                let point = point.unwrap_or_else(|| start_of(segment));
                let mut cursor = FrameCursor::new(segment, self.name, point.at, point.index);
                while cursor.at() < place.end.at {
                    let header = cursor.step()?;
                    let end = header.payload_at().get() + u64::from(header.payload_len);
                    if header.payload_at() <= at && at.get() < end {
                        return Ok(header.id.index);
                    }
                    if cursor.at() > at {
                        break;
                    }
                }
                Err(ReadError::Beyond { at, len: 1 })
            },
        )
    }

    /// Where the log begins: in front of the oldest entry.
    pub fn begin(&self) -> LogPosition {
        let inner = self.inner.lock();
        inner.segments.first_key_value().map_or(inner.end, |(_, first)| first.header.before)
    }

    pub fn physical_start(&self) -> PhysicalOffset {
        let inner = self.inner.lock();
        inner.segments.first_key_value().map_or(inner.end.at, |(_, first)| first.header.start)
    }

    /// Reads every frame of the flushed log, with its checksum and its chain.
    pub fn verify_all(&self) -> Result<(), ReadError> {
        for segment in self.segments() {
            let place = {
                let inner = self.inner.lock();
                if !inner.segments.contains_key(&segment.base()) {
                    continue;
                }
                inner.place_in(Arc::clone(&segment))
            };
            let before = segment.header.before;
            let mut chain = before.chain;
            let mut cursor = FrameCursor::new(&segment, self.name, segment.header.start, before.next_index());
            while cursor.at() < place.end.at {
                chain = step_verified(&mut cursor, &segment, chain)?.chain();
            }
            if chain != place.end.chain {
                return Err(broken_chain(&segment, cursor.at()));
            }
        }
        Ok(())
    }

    /// Looks up under the lock, reads outside. A cut in between may have put other bytes where the
    /// read looked, so what it says is only believed if there was none.
    pub(super) fn retry_after_cut<T>(
        &self,
        look_up: impl Fn(&Inner) -> Result<Lookup<T>, ReadError>,
        read: impl Fn(&Place) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        loop {
            let looked_up = look_up(&self.inner.lock());
            let place = match looked_up? {
                Lookup::Cached(found) => return Ok(found),
                Lookup::OnDisk(place) => place,
            };
            let result = read(&place);
            if self.inner.lock().generation == place.generation {
                return result;
            }
        }
    }

    fn read_entries(
        &self,
        place: &Place,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<StoredEntry>, ReadError> {
        let mut cursor = self.seek_piece(place, &range, bytes_max.min(PIECE_BYTES_MAX))?;
        let mut budget = ByteBudget::new(bytes_max);
        let mut entries = Vec::new();
        while cursor.index() < range.end && cursor.at() < place.end.at {
            // The rest is for the next call: one read each.
            if !entries.is_empty() && !cursor.has_header() {
                break;
            }
            let header = cursor.step()?;
            let is_read = entries.is_empty() || cursor.has_payload(&header);
            if !is_read || !budget.takes(header.payload_len as usize) {
                break;
            }
            entries.push(StoredEntry {
                id: header.id,
                leader_node: header.leader_node,
                kind: header.kind,
                payload: cursor.payload(&header)?,
                payload_at: header.payload_at(),
            });
        }
        Ok(entries)
    }
}

impl Inner {
    fn cached(&self, range: &Range<LogIndex>, bytes_max: usize) -> Option<Vec<StoredEntry>> {
        if range.start >= range.end || range.start >= self.end.next_index() {
            return Some(Vec::new());
        }
        let mut budget = ByteBudget::new(bytes_max);
        let cached = self.cache.from(range.start).map(|cached| &cached.entry);
        let cached: Vec<StoredEntry> = cached
            .take_while(|entry| entry.id.index < range.end && budget.takes(entry.payload.len()))
            .cloned()
            .collect();
        (!cached.is_empty()).then_some(cached)
    }

    pub(super) fn place_of_index(&self, index: LogIndex) -> Result<Place, ReadError> {
        let holds = self.segments.values().rev().find(|segment| segment.header.before.next_index() <= index);
        let Some(segment) = holds else {
            let first = self.segments.values().next();
            let oldest = first.map_or(self.end.next_index(), |first| first.header.before.next_index());
            return Err(ReadError::ReleasedEntry { oldest, index });
        };
        assert!(index < self.flushed.next_index(), "entry {index} is durable or in the tail cache");
        Ok(self.place_in(Arc::clone(segment)))
    }

    fn place_of_offset(&self, at: PhysicalOffset, len: u32) -> Result<Place, ReadError> {
        let start = self.segments.values().next().map_or(self.end.at, |first| first.header.start);
        if at < start {
            return Err(ReadError::Released { start, at });
        }
        let place = self.segment_at(at).map(|segment| self.place_in(Arc::clone(segment)));
        place
            .filter(|place| place.segment.header.start <= at)
            .filter(|place| at.get().saturating_add(u64::from(len)) <= place.end.at.get())
            .ok_or(ReadError::Beyond { at, len })
    }

    pub(super) fn place_in(&self, segment: Arc<Segment>) -> Place {
        let next = self.segments.range(segment.limit()..).next();
        let end = next.map_or(self.flushed, |(_, next)| next.header.before);
        // Behind a cut the next segment is still listed until the writer has removed it.
        let end = if self.flushed.at < end.at { self.flushed } else { end };
        Place { segment, end, generation: self.generation }
    }
}

pub(super) fn start_of(segment: &Segment) -> Point {
    let header = &segment.header;
    Point { index: header.before.next_index(), at: header.start }
}

/// The header of the frame here, whose payload verifies and which continues the chain; steps behind it.
pub(super) fn step_verified(
    cursor: &mut FrameCursor<'_>,
    segment: &Segment,
    chain: u64,
) -> Result<FrameHeader, ReadError> {
    let header = cursor.step()?;
    cursor.payload(&header)?;
    match header.previous_chain == chain {
        true => Ok(header),
        false => Err(broken_chain(segment, header.at)),
    }
}

fn broken_chain(segment: &Segment, at: PhysicalOffset) -> ReadError {
    let from = segment.file_position(at);
    let why = "the frame does not continue the hash chain".to_owned();
    ReadError::Corrupt { file: segment.path.clone(), from, to: from, why }
}

/// Lets the first payload pass whatever its length, then up to the limit.
#[derive(Debug)]
struct ByteBudget {
    taken: usize,
    bytes_max: usize,
    first: bool,
}

impl ByteBudget {
    fn new(bytes_max: usize) -> Self {
        Self { taken: 0, bytes_max, first: true }
    }

    fn takes(&mut self, bytes: usize) -> bool {
        self.taken = self.taken.saturating_add(bytes);
        std::mem::take(&mut self.first) || self.taken <= self.bytes_max
    }
}
