//! Reads a record, which is a part of a payload, from a segment. Every read copies the record and verifies the copy.
//!
//! A frame has one CRC for its whole payload. Two caches keep the cost of a read proportional to the record:
//!
//! | Cache | Filled from | Saves |
//! |---|---|---|
//! | The position and CRC of each payload in a region (`segment::points`) | the verified frame headers | the walk from the point to the frame |
//! | The running CRC of a large payload after every [`BLOCK_BYTES`] | one pass, which must end with the CRC in the header | the blocks that the record does not touch |
//!
//! They hold checksums and never a verdict, so damage is detected whenever it occurs.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use crc32c::crc32c_append;
use ledgermq_common::{LogIndex, PhysicalOffset};
use parking_lot::Mutex;

use super::CommitLog;
use super::read::{Place, start_of};
use crate::frame::{HEADER_BYTES, frame_bytes};
use crate::segment::cursor::Payload;
use crate::segment::points::POINT_INTERVAL_BYTES;
use crate::segment::{FrameCursor, Point, Segment};
use crate::store::ReadError;

const BLOCK_BYTES: usize = 1024;
/// For each of the two caches.
const CACHE_BYTES_MAX: usize = 8 << 20;
/// What a cached list costs beside its items.
const LIST_OVERHEAD_BYTES: usize = 96;
/// The headers of this many frames are read one by one, and those of more frames with one read of their region.
const SINGLE_HEADERS_MAX: u64 = 16;

#[derive(Debug)]
pub struct Checksums {
    regions: Mutex<Cache<Payload>>,
    running: Mutex<Cache<u32>>,
}

impl Default for Checksums {
    fn default() -> Self {
        Self { regions: Mutex::new(Cache::new()), running: Mutex::new(Cache::new()) }
    }
}

/// The generation of the log, because a truncation puts other frames at an offset, and that offset.
type Key = (u64, PhysicalOffset);

/// When the recently used lists fill half of the cache, the others are dropped.
#[derive(Debug)]
struct Cache<T> {
    recent: BTreeMap<Key, Arc<[T]>>,
    recent_bytes: usize,
    older: BTreeMap<Key, Arc<[T]>>,
}

impl<T> Cache<T> {
    fn new() -> Self {
        Self { recent: BTreeMap::new(), recent_bytes: 0, older: BTreeMap::new() }
    }

    fn get(&mut self, key: Key) -> Option<Arc<[T]>> {
        self.recent.get(&key).cloned().or_else(|| self.older.remove(&key).map(|list| self.insert(key, list)))
    }

    fn insert(&mut self, key: Key, list: Arc<[T]>) -> Arc<[T]> {
        let cost = |list: &[T]| size_of_val(list) + LIST_OVERHEAD_BYTES;
        if self.recent_bytes + cost(&list) > CACHE_BYTES_MAX / 2 {
            (self.older, self.recent_bytes) = (std::mem::take(&mut self.recent), 0);
        }
        self.recent_bytes += cost(&list);
        self.recent_bytes -= self.recent.insert(key, Arc::clone(&list)).map_or(0, |replaced| cost(&replaced));
        list
    }
}

impl CommitLog {
    pub(super) fn read_record(
        &self,
        place: &Place,
        at: PhysicalOffset,
        len: u32,
    ) -> Result<Bytes, ReadError> {
        let region = self.region_around(place, at)?;
        let payloads = self.payloads(place, &region, at)?;
        let number = payloads.partition_point(|payload| payload.at <= at).checked_sub(1);
        let number = number.ok_or(ReadError::Beyond { at, len })?;
        let (payload, index) = (payloads[number], LogIndex(region.start.index.get() + number as u64));
        let (from, payload_len) = ((at.get() - payload.at.get()) as usize, payload.len as usize);
        let to = from + len as usize;
        if to > payload_len {
            return Err(ReadError::Beyond { at, len });
        }
        let (checked, crc_before, crc_after) = if payload_len <= 2 * (len as usize + BLOCK_BYTES) {
            (0..payload_len, 0, payload.crc)
        } else {
            let running = self.running_crcs(place, payload, index)?;
            let (first, end) = (from / BLOCK_BYTES, to.div_ceil(BLOCK_BYTES));
            (first * BLOCK_BYTES..payload_len.min(end * BLOCK_BYTES), running[first], running[end])
        };
        let mapped = map(&place.segment, payload, &checked)?;
        let (before, rest) = mapped.split_at(from - checked.start);
        let (record, after) = rest.split_at(len as usize);
        let record = Bytes::copy_from_slice(record);
        let crc = [before, &record, after].into_iter().fold(crc_before, crc32c_append);
        payload.check(crc == crc_after, &place.segment, index)?;
        Ok(record)
    }

    /// Brings into memory what the first read of the region around `at` needs. Returns the end of the region.
    pub(super) fn load_region(&self, place: &Place, at: PhysicalOffset) -> Result<PhysicalOffset, ReadError> {
        let region = self.region_around(place, at)?;
        let (start, end) = (region.start.at, region.end.at);
        if self.checksums.regions.lock().get((place.generation, start)).is_none() {
            place.segment.file.load(place.segment.file_position(start), (end.get() - start.get()) as usize);
            self.payloads(place, &region, at)?;
        }
        Ok(end)
    }

    fn region_around(&self, place: &Place, at: PhysicalOffset) -> Result<Range<Point>, ReadError> {
        self.complete_points(place)?;
        let points = place.segment.points.read();
        let (point, next) =
            points.around_offset(at).unwrap_or_else(|| (start_of(&place.segment), points.first()));
        let end = Point { index: place.end.next_index(), at: place.end.at };
        Ok(point..next.filter(|next| next.at < end.at).unwrap_or(end))
    }

    /// The payloads of a region, at least up to the frame around `at`.
    fn payloads(
        &self,
        place: &Place,
        region: &Range<Point>,
        at: PhysicalOffset,
    ) -> Result<Arc<[Payload]>, ReadError> {
        let key = (place.generation, region.start.at);
        let known = self.checksums.regions.lock().get(key).unwrap_or_default();
        let known_end = known.last().map_or(region.start.at, |last| {
            PhysicalOffset(last.at.get() - HEADER_BYTES as u64 + frame_bytes(last.len as usize))
        });
        if at < known_end {
            return Ok(known);
        }
        let index = LogIndex(region.start.index.get() + known.len() as u64);
        let piece_bytes = match region.end.index.get().saturating_sub(index.get()) {
            0..=SINGLE_HEADERS_MAX => 0,
            _ => region.end.at.get().saturating_sub(known_end.get()).min(POINT_INTERVAL_BYTES) as usize,
        };
        let mut cursor = FrameCursor::reading(&place.segment, self.name, known_end, index, piece_bytes);
        let mut payloads = known.to_vec();
        while cursor.at() < region.end.at {
            match cursor.step() {
                Ok(header) => payloads.push(Payload::of(&header)),
                // The read that needs this frame reports it.
                Err(_) if at < cursor.at() => break,
                Err(error) => return Err(error),
            }
        }
        Ok(self.checksums.regions.lock().insert(key, payloads.into()))
    }

    /// Item *n* is the CRC of the first *n* blocks.
    fn running_crcs(
        &self,
        place: &Place,
        payload: Payload,
        index: LogIndex,
    ) -> Result<Arc<[u32]>, ReadError> {
        let key = (place.generation, payload.at);
        if let Some(running) = self.checksums.running.lock().get(key) {
            return Ok(running);
        }
        let (mut running, mut crc) = (vec![0], 0);
        for block in map(&place.segment, payload, &(0..payload.len as usize))?.chunks(BLOCK_BYTES) {
            crc = crc32c_append(crc, block);
            running.push(crc);
        }
        payload.check(crc == payload.crc, &place.segment, index)?;
        Ok(self.checksums.running.lock().insert(key, running.into()))
    }
}

fn map(segment: &Segment, payload: Payload, part: &Range<usize>) -> Result<Bytes, ReadError> {
    let mapped = segment.file.map(segment.file_position(payload.at) + part.start as u64, part.len());
    mapped.map_err(|source| ReadError::Io { file: segment.path.clone(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_bounded_and_keeps_what_is_in_use() {
        let (mut cache, list) = (Cache::new(), Arc::<[u8]>::from(vec![0; 64 << 10]));
        for number in 0..1000 {
            cache.insert((0, PhysicalOffset(number)), Arc::clone(&list));
            assert!(cache.get((0, PhysicalOffset(0))).is_some());
            assert!((Arc::strong_count(&list) - 1) * list.len() <= CACHE_BYTES_MAX);
        }
    }
}
