//! The table of points of a segment on the disk: `<base>.points` beside `<base>.log`.
//!
//! It is derived: made from the frames, never synced, and made again where it is missing or does not
//! verify. It grows with the segment, part by part; a part covers the frames between two positions of
//! the log and begins where the one before it ends:
//!
//! ```text
//! offset size field
//!      0    8 magic "LMQPOINT"
//!      8    4 version (1)
//!     12    4 number of points (p)
//!     16    4 number of terms (t)
//!     20    4 number of memberships (m)
//!     24   40 the log in front of the first frame (a log position)
//!     64   40 the log behind the last frame (a log position)
//!    104 16*p points: index of an entry, physical offset of its frame
//!      + 16*t terms that begin here: term, index of its first entry
//!      + 16*m entries that are memberships: term, index
//!      +    4 CRC32C of everything before
//!      +    4 zeros
//! ```
//!
//! | Found | Done |
//! |---|---|
//! | no file, or another program's | the headers of the frames are walked, and the writer saves the table |
//! | a part whose checksum is wrong, or that does not begin where the one before ended | it and what follows count for nothing: frames are walked from there |
//! | the last part ends where this log never was (an older program cut the log and left the file) | likewise: what ends a part is the chain, which two logs share only if they are the same up to it |
//! | a file without its segment | removed by the next start |
//!
//! Only the writer of the log writes here, so a table is never older than a cut. A program that does
//! not know the name leaves the file alone.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ledgermq_common::{LogIndex, PhysicalOffset, Term};

use super::{FrameCursor, Point, PointTable, Segment, base_from_name};
use crate::frame::{LogName, put, u32_at, u64_at};
use crate::io::{Disk, DiskFile};
use crate::machine::EntryId;
use crate::position::LogPosition;

const SUFFIX: &str = ".points";
const MAGIC: [u8; 8] = *b"LMQPOINT";
const VERSION: u32 = 1;
const HEAD_BYTES: usize = 104;
const ITEM_BYTES: usize = 16;
const END_BYTES: usize = 8;
/// A table of a segment of 1 GiB has 100 KiB; more than this is not read.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Log behind the last part before the next one is written.
const PART_LOG_BYTES: u64 = 4 << 20;

/// The base of the segment a table is named for; `None` if it is no table.
pub fn base_from_file_name(name: &str) -> Option<PhysicalOffset> {
    base_from_name(name, SUFFIX)
}

pub fn path_beside(segment: &Path) -> PathBuf {
    segment.with_extension(SUFFIX.trim_start_matches('.'))
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) from: LogPosition,
    pub(crate) upto: LogPosition,
    /// Of the frames between them.
    pub(crate) table: PointTable,
}

/// What the writer knows of the file: where the log was behind each part, and the byte behind it.
#[derive(Debug, Default)]
pub struct TableFile {
    file: Option<Arc<dyn DiskFile>>,
    parts: Vec<(LogPosition, u64)>,
}

/// What a file is good for.
#[derive(Debug)]
pub struct Loaded {
    /// Covers the frames from the start of the segment ...
    pub table: PointTable,
    /// ... up to here.
    pub upto: LogPosition,
    pub file: TableFile,
}

impl TableFile {
    /// Writes down what `table` says of the frames up to `upto`. Small steps are left for later, unless
    /// it is the last one.
    pub fn save(
        &mut self,
        disk: &dyn Disk,
        segment: &Segment,
        upto: LogPosition,
        is_last: bool,
    ) -> io::Result<()> {
        let (from, at) = self.parts.last().copied().unwrap_or((segment.start(), 0));
        let new = upto.at.get().saturating_sub(from.at.get());
        let step = if is_last { 1 } else { PART_LOG_BYTES.min(segment.header.segment_bytes / 16) };
        if new < step {
            return Ok(());
        }
        let table = {
            let table = segment.points.read();
            if !table.is_complete() {
                return Ok(());
            }
            table.between(from, upto)
        };
        let bytes = Part { from, upto, table }.encode();
        let file = match &self.file {
            Some(file) => file,
            None => {
                let path = path_beside(&segment.path);
                let file = match disk.open(&path) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(&path)?,
                    other => other?,
                };
                self.file.insert(file)
            }
        };
        file.write_at(&bytes, at)?;
        self.parts.push((upto, at + bytes.len() as u64));
        Ok(())
    }

    /// The log was cut: what is written next lies over what was behind.
    pub fn cut(&mut self, to: LogPosition) {
        self.parts.retain(|(upto, _)| upto.at <= to.at);
    }
}

/// Reads what the file beside a segment knows of the log up to `end`.
pub fn load(disk: &dyn Disk, segment: &Segment, log: LogName, end: LogPosition) -> Loaded {
    let file = disk.open(&path_beside(&segment.path)).ok();
    let bytes = file.as_deref().and_then(|file| read(file).ok()).unwrap_or_default();
    let mut parts = linked_parts(&bytes, segment.start(), end);
    let (covered, behind) = parts.last().map_or((segment.start(), 0), |(part, behind)| (part.upto, *behind));
    let rest = bytes.get(behind as usize..).unwrap_or_default();
    if covered.at < end.at && !rest.is_empty() && Part::decode(rest).is_none() {
        let file = path_beside(&segment.path);
        tracing::warn!(file = %file.display(), "the entry table of a segment is damaged or torn; rebuilding it");
    }
    while let Some((last, _)) = parts.last()
        && !is_in_log(segment, log, last.upto, end)
    {
        parts.pop();
    }
    let mut loaded = Loaded {
        table: PointTable::complete(),
        upto: segment.start(),
        file: TableFile { file, parts: vec![] },
    };
    for (part, behind) in parts {
        loaded.upto = part.upto;
        loaded.file.parts.push((part.upto, behind));
        loaded.table.extend(part.table);
    }
    loaded
}

fn read(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    let len = file.byte_len()?.min(FILE_BYTES_MAX);
    let mut bytes = vec![0; usize::try_from(len).unwrap_or_default()];
    let read = file.read_at(&mut bytes, 0)?;
    bytes.truncate(read);
    Ok(bytes)
}

/// The parts that continue each other from `start` on, each with the byte behind it.
pub(crate) fn linked_parts(bytes: &[u8], start: LogPosition, end: LogPosition) -> Vec<(Part, u64)> {
    let mut parts = Vec::new();
    let (mut from, mut at) = (start, 0);
    while let Some((part, len)) = bytes.get(at..).and_then(Part::decode) {
        let is_beyond = part.upto.at > end.at || index_of(part.upto) > index_of(end);
        if part.from != from || is_beyond || !part.is_in_order() {
            break;
        }
        (from, at) = (part.upto, at + len);
        parts.push((part, at as u64));
    }
    parts
}

fn index_of(position: LogPosition) -> Option<LogIndex> {
    position.last.map(|last| last.index)
}

/// Whether the log that ends at `end` was once at `position`: then the frame there says so.
fn is_in_log(segment: &Segment, log: LogName, position: LogPosition, end: LogPosition) -> bool {
    if position.at >= end.at {
        return position == end;
    }
    let mut cursor = FrameCursor::reading(segment, log, position.at, position.next_index(), 0);
    cursor.peek().is_ok_and(|next| next.previous_chain == position.chain)
}

impl Part {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let PointTable { points, terms, memberships, .. } = &self.table;
        let items = points.len() + terms.len() + memberships.len();
        let mut out = vec![0; HEAD_BYTES + items * ITEM_BYTES + END_BYTES];
        put(&mut out, 0, &MAGIC);
        put(&mut out, 8, &VERSION.to_le_bytes());
        put(&mut out, 12, &(points.len() as u32).to_le_bytes());
        put(&mut out, 16, &(terms.len() as u32).to_le_bytes());
        put(&mut out, 20, &(memberships.len() as u32).to_le_bytes());
        put(&mut out, 24, &self.from.encode());
        put(&mut out, 64, &self.upto.encode());
        let points = points.iter().map(|point| (point.index.get(), point.at.get()));
        let ids = terms.iter().chain(memberships).map(|id| (id.term.get(), id.index.get()));
        for (item, (one, other)) in points.chain(ids).enumerate() {
            put(&mut out, HEAD_BYTES + item * ITEM_BYTES, &one.to_le_bytes());
            put(&mut out, HEAD_BYTES + item * ITEM_BYTES + 8, &other.to_le_bytes());
        }
        let crc_at = out.len() - END_BYTES;
        let crc = crc32c::crc32c(out.get(..crc_at).unwrap_or_default());
        put(&mut out, crc_at, &crc.to_le_bytes());
        out
    }

    /// The part at the start of the bytes, and its length; `None` if there is none that verifies.
    pub(crate) fn decode(bytes: &[u8]) -> Option<(Self, usize)> {
        let head = bytes.get(..HEAD_BYTES)?;
        if head.get(..8) != Some(&MAGIC[..]) || u32_at(head, 8) != VERSION {
            return None;
        }
        let list_bytes = |count_at| (u32_at(head, count_at) as usize).checked_mul(ITEM_BYTES);
        let terms_at = HEAD_BYTES.checked_add(list_bytes(12)?)?;
        let memberships_at = terms_at.checked_add(list_bytes(16)?)?;
        let crc_at = memberships_at.checked_add(list_bytes(20)?)?;
        let len = crc_at.checked_add(END_BYTES)?;
        let part = bytes.get(..len)?;
        if crc32c::crc32c(part.get(..crc_at)?) != u32_at(part, crc_at) {
            return None;
        }
        let items = |from, to| {
            let items = part.get(from..to).unwrap_or_default().chunks_exact(ITEM_BYTES);
            items.map(|item| (u64_at(item, 0), u64_at(item, 8)))
        };
        let ids = |from, to| -> Vec<EntryId> {
            items(from, to)
                .map(|(term, index)| EntryId { term: Term(term), index: LogIndex(index) })
                .collect()
        };
        let points = items(HEAD_BYTES, terms_at);
        let points = points.map(|(index, at)| Point { index: LogIndex(index), at: PhysicalOffset(at) });
        let (terms, memberships) = (ids(terms_at, memberships_at), ids(memberships_at, crc_at));
        let table = PointTable::of(points.collect(), terms, memberships);
        let part = Self {
            from: LogPosition::decode(part.get(24..)?),
            upto: LogPosition::decode(part.get(64..)?),
            table,
        };
        Some((part, len))
    }

    /// Everything lies between the ends of the part and in the order of the log.
    fn is_in_order(&self) -> bool {
        let (before, last) = (index_of(self.from), index_of(self.upto));
        let has = |index| before < Some(index) && Some(index) <= last;
        let PointTable { points, terms, memberships, .. } = &self.table;
        self.from.at < self.upto.at
            && points
                .iter()
                .all(|point| has(point.index) && self.from.at <= point.at && point.at < self.upto.at)
            && points.is_sorted_by(|one, next| one.index < next.index && one.at < next.at)
            && terms.iter().chain(memberships).all(|id| has(id.index))
            && terms.is_sorted_by(|one, next| one.index < next.index && one.term < next.term)
            && memberships.is_sorted_by(|one, next| one.index < next.index && one.term <= next.term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(at: u64, index: u64) -> LogPosition {
        let last = Some(EntryId { term: Term(1 + index / 10), index: LogIndex(index) });
        LogPosition { at: PhysicalOffset(at), last, chain: at ^ index }
    }

    fn part(from: LogPosition, upto: LogPosition) -> Part {
        let index = from.next_index();
        let id = EntryId { term: Term(1 + index.get() / 10), index };
        let point = Point { index, at: from.at };
        Part { from, upto, table: PointTable::of(vec![point], vec![id], vec![id]) }
    }

    #[test]
    fn parts_count_as_far_as_they_verify_and_continue_each_other() {
        let ends = [position(4096, 3), position(9000, 20), position(50_000, 40), position(60_000, 50)];
        let parts: Vec<Part> = ends.windows(2).map(|ends| part(ends[0], ends[1])).collect();
        let bytes: Vec<u8> = parts.iter().flat_map(Part::encode).collect();
        let found = |bytes: &[u8], end| {
            linked_parts(bytes, ends[0], end).into_iter().map(|(part, _)| part).collect::<Vec<_>>()
        };
        assert_eq!(found(&bytes, ends[3]), parts);
        assert_eq!(found(&bytes, ends[2]), parts[..2], "what is behind the end of the log is not looked at");
        assert!(linked_parts(&bytes, ends[1], ends[3]).is_empty(), "the table of another log");
        let len = parts[0].encode().len();
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 4;
            let whole = at / len;
            let padding = at % len >= len - 4;
            let expected = if padding { 3 } else { whole };
            assert_eq!(found(&flipped, ends[3]), parts[..expected], "byte {at}");
            assert_eq!(found(&bytes[..at], ends[3]), parts[..whole], "cut at {at}");
        }
    }
}
