//! A run: the index entries of a stretch of the log, in one immutable file.
//!
//! | Offset | Bytes | Field |
//! |---|---|---|
//! | 0 | 8 | `LMQRUN01`, or `LMQRUN02` if it has spans |
//! | 8 | 8 | number of extents |
//! | 16 | 8 | number of entries |
//! | 24 | 4 | CRC32C of the directory |
//! | 28 | 4 | CRC32C of the entries and spans |
//! | 32 | 8 | number of spans |
//! | 40 | 20 | 0 |
//! | 60 | 4 | CRC32C of bytes 0..60 |
//! | 64 | 32 × extents | directory, sorted by topic and queue: topic and queue u64 (topic in the upper half), first queue offset u64, position of its first entry or span u64, their number u64 (highest bit: spans) |
//! | … | 24 × entries | physical offset u64, store time u64 ms, record bytes u32, tag code u32 |
//! | … | 56 × spans | first queue offset u64, physical offset u64, store time u64 ms, greatest timestamp i64 (of a marker: producer u64), greatest timestamp so far in the extent i64, count u32, record bytes u32, tag code u32, position in the batch (of a marker: epoch) u24, kind u8 |
//!
//! The kinds are 0 single record, 1 batch, 2 batch with mixed tags, 3 abort marker and 4 commit marker. All numbers are
//! little endian. A queue has at most one extent, of entries or of spans; only the extent of a lane has gaps.

use std::io::{self, Seek as _, SeekFrom, Write as _};

use bytes::Bytes;

use super::extent::{Extent, Stored};
use super::span::{Single, Span};
use super::{QueueKey, SealedParts};
use crate::index::damage::Origin;
use crate::index::derived_files::{FileKind, UnusableFile};
use crate::index::list_file::Output;
use crate::index::runs::table::Table;
use crate::index::runs::{RunFile, u32_at, u64_at};

/// Releases below feature level 3 read only this version, and their groups have no spans.
const MAGIC_WITHOUT_SPANS: [u8; 8] = *b"LMQRUN01";
const MAGIC: [u8; 8] = *b"LMQRUN02";
const HEADER_BYTES: usize = 64;
const EXTENT_BYTES: usize = 32;
const OF_SPANS: u64 = 1 << 63;
/// A lookup searches the directory of every run, so its blocks are small.
const DIRECTORY_BLOCK_ROWS: usize = 4;
/// Held at once while a run is written.
const BLOCK_BYTES: usize = 256 * 1024;

/// Shared bytes of a checked run: a mapped file, or memory.
#[derive(Debug, Clone)]
pub(crate) struct Run {
    image: Bytes,
    directory: Table<DIRECTORY_BLOCK_ROWS>,
    entries: Table,
    spans: Table,
}

/// Writes one run of the entries of `sealed`. `keep` returns the first offset to keep of a queue, or `None` to drop the
/// queue. Returns the bytes of the run if `out` is memory.
pub(crate) fn write_run(
    mut out: Output,
    sealed: &SealedParts,
    keep: &dyn Fn(QueueKey) -> Option<u64>,
) -> io::Result<Option<Bytes>> {
    let in_runs = sealed.runs.iter().flat_map(|run| run.extents().map(|(key, _)| key));
    let mut keys: Vec<QueueKey> = in_runs.chain(sealed.tails.iter().flat_map(|tail| tail.keys())).collect();
    keys.sort_unstable();
    keys.dedup();

    let mut directory = Vec::with_capacity(keys.len() * EXTENT_BYTES);
    let (mut entries, mut spans) = (0u64, 0u64);
    for key in keys {
        let Some(min) = keep(key) else { continue };
        let (mut range, mut len, mut has_spans) = (None, 0, false);
        for extent in sealed.extents(key, min).filter(|extent| extent.end() > min) {
            let from = extent.first().max(min);
            let (first, end) = range.unwrap_or((from, from));
            sealed.check_damage()?;
            assert!(from == end || key.is_lane(), "the parts of a queue's index have no gap between them");
            range = Some((first, extent.end()));
            len += (extent.len() - extent.count_below(min)) as u64;
            has_spans |= !extent.has_only_singles();
        }
        let Some((first, _)) = range else { continue };
        let (position, flag) = if has_spans { (&mut spans, OF_SPANS) } else { (&mut entries, 0) };
        for field in [key.get(), first, *position, len | flag] {
            directory.extend_from_slice(&field.to_le_bytes());
        }
        *position += len;
    }

    out.write_all(&[0; HEADER_BYTES])?;
    out.write_all(&directory)?;
    let (mut entries_crc, mut block) = (0, Vec::new());
    let mut flush = |block: &mut Vec<u8>| {
        entries_crc = crc32c::crc32c_append(entries_crc, block);
        out.write_all(block).map(|()| block.clear())
    };
    for flag in [0, OF_SPANS] {
        for row in directory.chunks_exact(EXTENT_BYTES).filter(|row| u64_at(row, 24) & OF_SPANS == flag) {
            let (key, first) = (QueueKey::from_number(u64_at(row, 0)), u64_at(row, 8));
            let mut reach = i64::MIN;
            for span in sealed.extents(key, first).flat_map(|extent| extent.spans(first, u64::MAX)) {
                if flag == OF_SPANS {
                    reach = reach.max(span.max_timestamp());
                    span.put(reach, &mut block);
                } else {
                    Single::put(&span, &mut block);
                }
                if block.len() >= BLOCK_BYTES {
                    flush(&mut block)?;
                }
            }
        }
    }
    flush(&mut block)?;
    sealed.check_damage()?;

    let mut header = Vec::with_capacity(HEADER_BYTES);
    header.extend_from_slice(if spans == 0 { &MAGIC_WITHOUT_SPANS } else { &MAGIC });
    header.extend_from_slice(&((directory.len() / EXTENT_BYTES) as u64).to_le_bytes());
    header.extend_from_slice(&entries.to_le_bytes());
    header.extend_from_slice(&crc32c::crc32c(&directory).to_le_bytes());
    header.extend_from_slice(&entries_crc.to_le_bytes());
    header.extend_from_slice(&spans.to_le_bytes());
    header.resize(HEADER_BYTES - 4, 0);
    let header_crc = crc32c::crc32c(&header);
    header.extend_from_slice(&header_crc.to_le_bytes());
    out.seek(SeekFrom::Start(0))?;
    out.write_all(&header)?;
    out.finish()
}

impl RunFile for Run {
    const KIND: FileKind = FileKind::Index;

    fn check_from(image: Bytes, origin: &Origin) -> Result<Self, UnusableFile> {
        let damaged = |part| FileKind::Index.damaged(part);
        let header = image.get(..HEADER_BYTES).ok_or(damaged("length"))?;
        let magic = if header.starts_with(&MAGIC_WITHOUT_SPANS) { &MAGIC_WITHOUT_SPANS } else { &MAGIC };
        FileKind::Index.check_header(header, magic)?;
        let count = |at| usize::try_from(u64_at(header, at)).map_err(|_| damaged("header"));
        let (extents, entries, spans) = (count(8)?, count(16)?, count(32)?);
        let behind = |start: usize, count: usize, each: usize| {
            count.checked_mul(each).and_then(|bytes| bytes.checked_add(start)).ok_or(damaged("header"))
        };
        let directory_end = behind(HEADER_BYTES, extents, EXTENT_BYTES)?;
        let entries_end = behind(directory_end, entries, Single::BYTES)?;
        if behind(entries_end, spans, Span::BYTES)? != image.len() {
            return Err(damaged("length"));
        }
        let run = Self {
            directory: Table::new(image.slice(HEADER_BYTES..directory_end), EXTENT_BYTES, origin),
            entries: Table::new(image.slice(directory_end..entries_end), Single::BYTES, origin),
            spans: Table::new(image.slice(entries_end..), Span::BYTES, origin),
            image: image.clone(),
        };
        let directory = image.get(HEADER_BYTES..directory_end).ok_or(damaged("length"))?;
        if crc32c::crc32c(directory) != u32_at(header, 24) {
            return Err(damaged("directory"));
        }
        if crc32c::crc32c(image.get(directory_end..).ok_or(damaged("length"))?) != u32_at(header, 28) {
            return Err(damaged("entries"));
        }
        Ok(run)
    }

    fn len(&self) -> usize {
        self.entries.len() + self.spans.len()
    }

    fn image(&self) -> &Bytes {
        &self.image
    }

    fn origin(&self) -> &Origin {
        self.entries.origin()
    }
}

impl Run {
    /// Entries that `keep` accepts, at or above the offset it names.
    pub(crate) fn live_len(&self, keep: &dyn Fn(QueueKey) -> Option<u64>) -> usize {
        self.extents().filter_map(|(key, extent)| Some(extent.len() - extent.count_below(keep(key)?))).sum()
    }

    /// The offsets of a queue that are here: first and count.
    pub(crate) fn extent(&self, key: QueueKey) -> Option<(u64, usize)> {
        self.find(key).map(|extent| (extent.first(), (extent.end() - extent.first()) as usize))
    }

    pub(super) fn find(&self, key: QueueKey) -> Option<Extent<'_>> {
        let (mut rows, len) = (self.directory.rows(), self.directory.len());
        let number = rows.search(0..len, |row| u64_at(row, 0) < key.get()).filter(|number| *number < len)?;
        let (found, extent) = self.decode_row(rows.get(number)?);
        (found == key).then_some(extent)
    }

    fn extents(&self) -> impl Iterator<Item = (QueueKey, Extent<'_>)> {
        let mut rows = self.directory.rows();
        (0..self.directory.len()).map_while(move |number| Some(self.decode_row(rows.get(number)?)))
    }

    fn decode_row(&self, row: &[u8]) -> (QueueKey, Extent<'_>) {
        let [key, first, start, len] = [0, 8, 16, 24].map(|at| u64_at(row, at));
        let stored = |table| Stored { table, first, start: start as usize, len: (len & !OF_SPANS) as usize };
        let extent = match len & OF_SPANS {
            0 => Extent::StoredSingles(stored(&self.entries)),
            _ => Extent::StoredSpans(stored(&self.spans)),
        };
        (QueueKey::from_number(key), extent)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ledgermq_common::clock::UnixMillis;
    use ledgermq_common::{PhysicalOffset, QueueId};

    use super::*;
    use crate::index::consume_queue::span::{IndexEntry, SpanContent, SpanMarker};
    use crate::index::consume_queue::tail::Tail;
    use crate::names::TopicId;

    fn entry(number: u64) -> IndexEntry {
        IndexEntry::single(
            PhysicalOffset(number * 100),
            number as u32,
            !(number as u32),
            UnixMillis(number + 7),
        )
    }

    fn batch(first: u64, count: u32, max_timestamp: i64) -> Span {
        let content = SpanContent::Batch { position: 0, has_mixed_tags: count % 2 == 1, max_timestamp };
        Span { count, content, ..Span::single(first, entry(first).into()) }
    }

    fn key(topic: u32, queue: u32) -> QueueKey {
        QueueKey::new(TopicId(topic), QueueId(queue))
    }

    fn image(runs: &[&Run], tail: Tail) -> Bytes {
        let runs = runs.iter().map(|&run| Arc::new(run.clone())).collect();
        let sealed = SealedParts { runs, tails: vec![Arc::new(tail)] };
        let keep = |key: QueueKey| (key.topic() != TopicId(9)).then_some(7);
        write_run(Output::memory(), &sealed, &keep).expect("memory").expect("an image")
    }

    fn spans(run: &Run, key: QueueKey, from: u64, to: u64) -> Vec<Span> {
        run.find(key).expect("an extent").spans(from, to).collect()
    }

    #[test]
    fn a_run_of_tails_and_runs_has_every_entry_and_no_deleted_topic() {
        let (mut old, mut new) = (Tail::default(), Tail::default());
        for offset in 5..20 {
            old.push(key(1, 2), offset, entry(offset));
            old.push(key(9, 0), offset, entry(offset));
        }
        for offset in 20..25 {
            new.push(key(1, 2), offset, entry(offset));
            new.push(key(1, 0), offset, entry(offset));
        }
        let old = Run::check(image(&[], old)).expect("whole");
        let run = Run::check(image(&[&old], new)).expect("whole");
        // Of queue 2 what is at or above the minimum of 7; of queue 0 all five, which begin above it.
        assert_eq!(run.len(), 18 + 5);
        assert_eq!(run.extent(key(1, 2)), Some((7, 18)));
        assert_eq!(old.live_len(&|_| Some(15)), 5);
        assert_eq!(old.live_len(&|_| Some(99)), 0);
        let entries: Vec<_> = spans(&run, key(1, 2), 18, 22).into_iter().flat_map(Span::entries).collect();
        assert_eq!(entries, Vec::from_iter((18..22).map(|offset| (offset, entry(offset)))));
        assert_eq!(run.extent(key(1, 0)), Some((20, 5)));
        assert_eq!(run.extent(key(9, 0)), None);
        assert_eq!(run.extent(key(1, 1)), None);
        assert!(run.image().starts_with(b"LMQRUN01"), "older releases read a run without spans");
    }

    #[test]
    fn spans_are_merged_with_single_entries_and_found_by_offset_and_timestamp() {
        let (mut old, mut new, lane) = (Tail::default(), Tail::default(), QueueKey::of_lane(3));
        old.push(key(1, 0), 7, entry(7));
        old.push(key(1, 1), 7, entry(7));
        let content = SpanContent::Marker(SpanMarker { producer: u64::MAX, epoch: 9, is_commit: true });
        let written = [
            batch(8, 100, 500),
            batch(108, 3, 400),
            Span { content, ..batch(111, 1, 0) },
            batch(112, 5, 600),
        ];
        written.iter().for_each(|span| new.push_span(key(1, 0), *span));
        [batch(0, 10, 1), batch(50, 2, 1)].into_iter().for_each(|span| new.push_span(lane, span));
        let run = Run::check(image(&[&Run::check(image(&[], old)).expect("whole")], new)).expect("whole");

        assert_eq!(run.extent(key(1, 0)), Some((7, 110)));
        assert_eq!(spans(&run, key(1, 0), 8, 200), written);
        assert_eq!(spans(&run, key(1, 1), 0, 200), [Span::single(7, entry(7).into())]);
        let in_lane =
            spans(&run, lane, 0, 200).into_iter().map(|span| (span.first, span.count, span.position()));
        assert_eq!(
            Vec::from_iter(in_lane),
            [(7, 3, 7), (50, 2, 0)],
            "the minimum lies inside the first batch"
        );
        let extent = run.find(key(1, 0)).expect("an extent");
        let reaching = |from, timestamp| extent.first_reaching(from, 200, timestamp).map(|span| span.first);
        assert_eq!(
            [10, 450, 501, 601].map(|timestamp| reaching(0, timestamp)),
            [Some(7), Some(8), Some(112), None]
        );
        assert_eq!(reaching(108, 450), Some(112));
    }

    #[test]
    fn every_flipped_bit_and_every_truncation_is_found() {
        let mut tail = Tail::default();
        tail.push(key(1, 0), 7, entry(1));
        tail.push_span(key(1, 1), batch(7, 2, 1));
        crate::index::runs::assert_corruption_is_detected::<Run>(&image(&[], tail));
    }
}
