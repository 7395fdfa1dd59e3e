//! The newest entries, in memory.
//!
//! Consensus reads every entry back, once per follower and once to apply it; that is served from
//! here. An entry leaves when it is flushed, applied *and* beyond the budget; when applying falls
//! far behind (twice the budget), flushed entries leave too and are read from the disk again. What
//! is not flushed never leaves: the write queue bounds it.
//!
//! The most recent entries are the buffers that arrived, and readers share them. Older ones are packed into chunks,
//! which are freed in the order in which they were filled. Left where they were allocated, payloads of varying size
//! would keep partly used pages of the allocator resident, and take up to one and a half times the budget.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use ledgermq_common::{LogIndex, PhysicalOffset};

use crate::position::LogPosition;
use crate::store::StoredEntry;

/// What an entry costs besides its payload.
const ENTRY_OVERHEAD_BYTES: usize = 128;
/// Followers and consumers that keep up read within this distance from the end.
const RECENT_BYTES_MAX: usize = 4 << 20;
const CHUNK_BYTES: usize = 1 << 20;
/// A larger payload has its pages to itself, and is not copied.
const PACKED_BYTES_MAX: usize = CHUNK_BYTES / 8;

#[derive(Debug, Clone)]
pub struct CachedEntry {
    pub entry: StoredEntry,
    /// The log behind this entry.
    pub behind: LogPosition,
    is_packed: bool,
}

impl CachedEntry {
    /// A part of the payload, which the caller may hold for a long time. It never keeps a chunk alive.
    pub fn record(&self, range: Range<usize>) -> Option<Bytes> {
        let payload = &self.entry.payload;
        let record = payload.get(range.clone())?;
        Some(if self.is_packed { Bytes::copy_from_slice(record) } else { payload.slice(range) })
    }
}

/// Entries without a gap, ending with the last of the log (or empty).
#[derive(Debug)]
pub struct TailCache {
    entries: VecDeque<CachedEntry>,
    bytes: usize,
    bytes_max: usize,
    /// How many of the last entries are recent, and what they cost.
    recent: usize,
    recent_bytes: usize,
    /// The unused rest of the newest chunk.
    chunk: BytesMut,
}

impl TailCache {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            entries: VecDeque::new(),
            bytes: 0,
            bytes_max,
            recent: 0,
            recent_bytes: 0,
            chunk: BytesMut::new(),
        }
    }

    pub fn push(&mut self, entry: StoredEntry, behind: LogPosition) {
        let entry = CachedEntry { entry, behind, is_packed: false };
        if let Some(last) = self.entries.back() {
            assert_eq!(last.entry.id.index.next(), entry.entry.id.index, "the tail has no gap");
        }
        self.bytes += cost(&entry);
        self.recent_bytes += cost(&entry);
        self.recent += 1;
        self.entries.push_back(entry);
        while self.recent_bytes > RECENT_BYTES_MAX {
            self.pack_oldest_recent();
        }
    }

    fn pack_oldest_recent(&mut self) {
        let position = self.entries.len() - self.recent;
        let oldest = &mut self.entries[position];
        self.recent -= 1;
        self.recent_bytes -= cost(oldest);
        let payload = &mut oldest.entry.payload;
        if payload.len() > PACKED_BYTES_MAX {
            return;
        }
        if payload.len() > self.chunk.capacity() {
            self.chunk = BytesMut::with_capacity(CHUNK_BYTES);
        }
        self.chunk.extend_from_slice(payload);
        *payload = self.chunk.split().freeze();
        oldest.is_packed = true;
    }

    pub fn first_index(&self) -> Option<LogIndex> {
        self.entries.front().map(|entry| entry.entry.id.index)
    }

    pub fn first_payload_at(&self) -> Option<PhysicalOffset> {
        self.entries.front().map(|entry| entry.entry.payload_at)
    }

    pub fn get(&self, index: LogIndex) -> Option<&CachedEntry> {
        let back = index.get().checked_sub(self.first_index()?.get())?;
        self.entries.get(usize::try_from(back).ok()?)
    }

    /// From `index` on; empty if that entry is not here.
    pub fn from(&self, index: LogIndex) -> impl Iterator<Item = &CachedEntry> {
        let skip = self
            .first_index()
            .and_then(|first| index.get().checked_sub(first.get()))
            .and_then(|skip| usize::try_from(skip).ok())
            .map_or(self.entries.len(), |skip| skip.min(self.entries.len()));
        self.entries.range(skip..)
    }

    /// The entry whose payload contains the offset.
    pub fn at_offset(&self, at: PhysicalOffset) -> Option<&CachedEntry> {
        let after = self.entries.partition_point(|entry| entry.entry.payload_at <= at);
        let entry = self.entries.get(after.checked_sub(1)?)?;
        let end = entry.entry.payload_at.get() + entry.entry.payload.len() as u64;
        (at.get() < end).then_some(entry)
    }

    pub fn cut(&mut self, first_cut: LogIndex) {
        while self.entries.back().is_some_and(|last| last.entry.id.index >= first_cut) {
            let freed = self.entries.pop_back().as_ref().map_or(0, cost);
            self.bytes -= freed;
            if self.recent > 0 {
                self.recent -= 1;
                self.recent_bytes -= freed;
            }
        }
    }

    pub fn evict(&mut self, flushed: Option<LogIndex>, applied: Option<LogIndex>) {
        while self.bytes > self.bytes_max {
            let far_behind = self.bytes > self.bytes_max.saturating_mul(2);
            let Some(first) = self.first_index() else { return };
            let is_flushed = flushed.is_some_and(|flushed| first <= flushed);
            let is_applied = applied.is_some_and(|applied| first <= applied);
            if !is_flushed || !(is_applied || far_behind) {
                return;
            }
            let freed = self.entries.pop_front().as_ref().map_or(0, cost);
            self.bytes -= freed;
            if self.recent > self.entries.len() {
                self.recent -= 1;
                self.recent_bytes -= freed;
            }
        }
    }

    pub fn clear(&mut self) {
        *self = Self::new(self.bytes_max);
    }
}

fn cost(entry: &CachedEntry) -> usize {
    entry.entry.payload.len() + ENTRY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use ledgermq_common::Term;

    use super::*;
    use crate::machine::EntryId;
    use crate::store::EntryKind;

    fn push(cache: &mut TailCache, index: u64) {
        push_payload(cache, index, Bytes::from(vec![0; 1000]));
    }

    fn push_payload(cache: &mut TailCache, index: u64, payload: Bytes) {
        let id = EntryId { term: Term(1), index: LogIndex(index) };
        let payload_at = PhysicalOffset(index * 2000);
        let entry = StoredEntry { id, leader_node: 0, kind: EntryKind::Normal, payload, payload_at };
        cache.push(entry, LogPosition { at: payload_at, last: Some(id), chain: 0 });
    }

    #[test]
    fn an_entry_stays_until_it_is_flushed_and_applied() {
        let mut cache = TailCache::new(4 * 1128);
        (10..17).for_each(|index| push(&mut cache, index));
        cache.evict(Some(LogIndex(11)), None);
        assert_eq!(cache.first_index(), Some(LogIndex(10)), "nothing is applied");
        cache.evict(None, Some(LogIndex(16)));
        assert_eq!(cache.first_index(), Some(LogIndex(10)), "nothing is flushed");
        cache.evict(Some(LogIndex(11)), Some(LogIndex(16)));
        assert_eq!(cache.first_index(), Some(LogIndex(12)));
        cache.evict(Some(LogIndex(16)), Some(LogIndex(16)));
        assert_eq!(cache.first_index(), Some(LogIndex(13)), "down to the budget, not further");
    }

    #[test]
    fn far_behind_flushed_entries_leave_without_being_applied() {
        let mut cache = TailCache::new(2 * 1128);
        (0..10).for_each(|index| push(&mut cache, index));
        cache.evict(Some(LogIndex(9)), None);
        assert_eq!(cache.first_index(), Some(LogIndex(6)));
    }

    #[test]
    fn entries_are_found_by_index_and_offset_until_cut() {
        let mut cache = TailCache::new(1 << 20);
        (5..9).for_each(|index| push(&mut cache, index));
        assert!(cache.get(LogIndex(4)).is_none());
        assert_eq!(cache.at_offset(PhysicalOffset(12_999)).unwrap().entry.id.index, LogIndex(6));
        assert!(cache.at_offset(PhysicalOffset(13_000)).is_none());
        cache.cut(LogIndex(7));
        assert_eq!(cache.from(LogIndex(5)).count(), 2);
        assert_eq!(cache.from(LogIndex(7)).count(), 0);
        assert_eq!(cache.from(LogIndex(4)).count(), 0);
    }

    /// How many payloads of 100,000 bytes count as recent.
    const RECENT: u8 = 41;

    /// Returns the buffers that arrived. Each has its index in every byte.
    fn fill(cache: &mut TailCache, indexes: Range<u8>, bytes: usize) -> Vec<Bytes> {
        let arrive = |index| {
            let payload = Bytes::from(vec![index; bytes]);
            push_payload(cache, u64::from(index), payload.clone());
            payload
        };
        indexes.map(arrive).collect()
    }

    fn payloads(cache: &TailCache) -> Vec<Bytes> {
        cache.entries.iter().map(|cached| cached.entry.payload.clone()).collect()
    }

    fn still_held(arrived: &[Bytes]) -> Vec<u8> {
        arrived.iter().filter(|payload| !payload.is_unique()).map(|payload| payload[0]).collect()
    }

    #[test]
    fn older_entries_fill_chunks_and_release_their_buffers() {
        let mut cache = TailCache::new(32 << 20);
        let arrived = fill(&mut cache, 0..25 + RECENT, 100_000);
        assert_eq!(still_held(&arrived), Vec::from_iter(25..25 + RECENT));
        let cached = payloads(&cache);
        assert!(cached == arrived);
        let chunks = cached[..25].chunk_by(|first, second| first.as_ptr_range().end == second.as_ptr());
        assert_eq!(chunks.map(<[Bytes]>::len).collect::<Vec<_>>(), [10, 10, 5]);
    }

    #[test]
    fn a_large_payload_is_not_copied() {
        let mut cache = TailCache::new(32 << 20);
        let arrived = fill(&mut cache, 0..RECENT, PACKED_BYTES_MAX + 1);
        assert_eq!(still_held(&arrived), Vec::from_iter(0..RECENT));
    }

    #[test]
    fn a_reader_shares_a_recent_entry_but_never_a_chunk() {
        let mut cache = TailCache::new(32 << 20);
        let arrived = fill(&mut cache, 0..10 + RECENT, 100_000);
        let record = |index, range| cache.get(LogIndex(index)).unwrap().record(range);
        assert_eq!(record(19, 5..15).unwrap().as_ptr(), arrived[19][5..].as_ptr());
        let old = record(3, 5..15).unwrap();
        assert_eq!(old, [3; 10][..]);
        assert!(old.is_unique(), "the reader holds a chunk");
        assert_eq!([record(3, 5..100_001), record(19, 5..100_001)], [None, None]);
    }

    #[test]
    fn packing_continues_after_a_cut_and_after_an_eviction_of_recent_entries() {
        let mut cache = TailCache::new(300_000);
        let mut arrived = fill(&mut cache, 0..10 + RECENT, 100_000);
        arrived.truncate(4);
        cache.cut(LogIndex(4));
        arrived.extend(fill(&mut cache, 4..6 + RECENT, 100_000));
        assert_eq!(still_held(&arrived), Vec::from_iter(6..6 + RECENT));
        assert!(payloads(&cache) == arrived);

        let last = 5 + RECENT;
        cache.evict(Some(LogIndex(last.into())), Some(LogIndex(last.into())));
        arrived.extend(fill(&mut cache, last + 1..last + RECENT, 100_000));
        assert_eq!(still_held(&arrived), Vec::from_iter(last..last + RECENT));
        assert!(payloads(&cache) == arrived[usize::from(last) - 1..]);
    }
}
