//! Where to start looking for an entry: one point per 256 KiB of frames; which term it is of; and which
//! entries are memberships.
//!
//! Appends add points as they become durable. For a segment found at start-up the table comes from the
//! file beside it (`segment::table_file`) when somebody first reads below what is known; what the file
//! does not have is made again from the headers of the frames.
//!
//! A *region* is what lies between one point and the next, so one read from a point on finds any entry
//! of its region.

use std::ops::Range;

use ledgermq_common::{LogIndex, PhysicalOffset, Term};

use crate::frame::FrameHeader;
use crate::machine::EntryId;
use crate::position::LogPosition;
use crate::store::EntryKind;

/// Bytes of frames between two points; at 16 bytes a point, 64 MiB of memory for a TiB of log.
pub const POINT_INTERVAL_BYTES: u64 = 256 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Point {
    pub index: LogIndex,
    /// Where the frame of that entry starts.
    pub at: PhysicalOffset,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PointTable {
    pub(crate) points: Vec<Point>,
    /// The first entry of each term in what the table covers.
    pub(crate) terms: Vec<EntryId>,
    pub(crate) memberships: Vec<EntryId>,
    /// Whether the table reaches back to the first frame of the segment.
    complete: bool,
}

impl PointTable {
    /// For a segment that has no frame yet.
    pub fn complete() -> Self {
        Self::of(Vec::new(), Vec::new(), Vec::new())
    }

    pub fn unscanned() -> Self {
        Self { points: Vec::new(), terms: Vec::new(), memberships: Vec::new(), complete: false }
    }

    /// Of frames that follow each other without a gap.
    pub(crate) fn of(points: Vec<Point>, terms: Vec<EntryId>, memberships: Vec<EntryId>) -> Self {
        Self { points, terms, memberships, complete: true }
    }

    pub fn is_complete(&self) -> bool {
        self.complete
    }

    pub fn first(&self) -> Option<Point> {
        self.points.first().copied()
    }

    /// Takes note of a durable frame; frames come in order.
    pub fn add_frame(&mut self, header: &FrameHeader) {
        self.add(header.id, header.at);
        if header.kind == EntryKind::Membership {
            self.memberships.push(header.id);
        }
    }

    fn add(&mut self, id: EntryId, at: PhysicalOffset) {
        let due = self.points.last().is_none_or(|last| at.get() >= last.at.get() + POINT_INTERVAL_BYTES);
        if due {
            self.points.push(Point { index: id.index, at });
        }
        self.add_term(id);
    }

    /// Takes over what another table knows of the frames behind this one's.
    pub fn extend(&mut self, behind: PointTable) {
        self.points.extend(behind.points);
        behind.terms.into_iter().for_each(|first| self.add_term(first));
        self.memberships.extend(behind.memberships);
    }

    /// Puts what `head` knows of the part of the segment that was not known in front.
    pub fn complete_with(&mut self, mut head: PointTable) {
        head.extend(std::mem::replace(self, Self::unscanned()));
        *self = Self { complete: true, ..head };
    }

    /// Forgets everything behind `to`.
    pub fn cut(&mut self, to: LogPosition) {
        self.points.retain(|point| point.at < to.at);
        self.terms.retain(|first| first.index < to.next_index());
        self.memberships.retain(|id| id.index < to.next_index());
    }

    /// What the table says of the frames between two positions.
    pub fn between(&self, from: LogPosition, upto: LogPosition) -> PointTable {
        let points = self.points.iter().filter(|point| from.at <= point.at && point.at < upto.at);
        let indexes = from.next_index()..upto.next_index();
        let within = |ids: &[EntryId]| ids.iter().copied().filter(|id| indexes.contains(&id.index)).collect();
        PointTable::of(points.copied().collect(), within(&self.terms), within(&self.memberships))
    }

    /// The term of an entry that the table covers.
    pub fn term_of(&self, index: LogIndex) -> Option<Term> {
        let after = self.terms.partition_point(|first| first.index <= index);
        self.terms.get(after.checked_sub(1)?).map(|first| first.term)
    }

    /// The memberships among the entries of a range that the table covers.
    pub fn memberships_in(&self, range: &Range<LogIndex>) -> impl Iterator<Item = EntryId> {
        self.memberships.iter().copied().filter(|id| range.contains(&id.index))
    }

    /// The last point at or before the entry, and the one after it.
    pub fn around_index(&self, index: LogIndex) -> Option<(Point, Option<Point>)> {
        self.around(self.points.partition_point(|point| point.index <= index))
    }

    /// The last point at or before the offset, and the one after it.
    pub fn around_offset(&self, at: PhysicalOffset) -> Option<(Point, Option<Point>)> {
        self.around(self.points.partition_point(|point| point.at <= at))
    }

    fn add_term(&mut self, id: EntryId) {
        if self.terms.last().is_none_or(|last| last.term != id.term) {
            self.terms.push(id);
        }
    }

    fn around(&self, after: usize) -> Option<(Point, Option<Point>)> {
        let point = self.points.get(after.checked_sub(1)?)?;
        Some((*point, self.points.get(after).copied()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(term: u64, index: u64) -> EntryId {
        EntryId { term: Term(term), index: LogIndex(index) }
    }

    #[test]
    fn points_are_found_by_entry_and_by_offset_and_cut() {
        let mut table = PointTable::complete();
        for entry in 0..1000u64 {
            table.add(id(1 + entry / 400, entry), PhysicalOffset(4096 + entry * 1024));
        }
        let (point, next) = table.around_index(LogIndex(300)).unwrap();
        assert_eq!((point.index, next.unwrap().index), (LogIndex(256), LogIndex(512)));
        let (point, _) = table.around_offset(PhysicalOffset(4096 + 255 * 1024 + 5)).unwrap();
        assert_eq!(point.index, LogIndex(0));
        assert_eq!(table.term_of(LogIndex(399)), Some(Term(1)));
        assert_eq!(table.term_of(LogIndex(800)), Some(Term(3)));
        table.cut(LogPosition { at: PhysicalOffset(4096 + 300 * 1024), last: Some(id(1, 299)), chain: 0 });
        let (point, next) = table.around_index(LogIndex(900)).unwrap();
        assert_eq!((point.index, next), (LogIndex(256), None));
        assert_eq!(table.term_of(LogIndex(800)), Some(Term(1)), "the later terms are cut");
    }
}
