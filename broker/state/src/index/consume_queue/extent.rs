//! An extent: what one tail or run has of one queue, in ascending order of offsets. It is never empty.
//!
//! After [damage](crate::index::damage) to its run, it appears to end early.

use super::span::{Single, Span};
use crate::index::runs::table::{Rows, Table};

#[derive(Debug, Clone, Copy)]
pub(crate) enum Extent<'a> {
    /// In a tail, with the first offset.
    Singles(u64, &'a [Single]),
    Spans(&'a [Span]),
    StoredSingles(Stored<'a>),
    StoredSpans(Stored<'a>),
}

/// The rows `start..start + len` of a run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stored<'a> {
    pub(super) table: &'a Table,
    pub(super) start: usize,
    pub(super) len: usize,
    /// The first offset. A lane may have a gap there.
    pub(super) first: u64,
}

impl<'a> Stored<'a> {
    fn count(self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        let found = self.table.rows().search(self.start..self.start + self.len, is_before);
        found.map_or(self.len, |row| row - self.start)
    }

    fn row<'r>(self, rows: &'r mut Option<Rows<'a>>, index: usize) -> Option<&'r [u8]> {
        rows.get_or_insert_with(|| self.table.rows()).get(self.start + index)
    }
}

impl Extent<'_> {
    /// Returns the number of spans.
    pub(crate) fn len(self) -> usize {
        match self {
            Self::Singles(_, entries) => entries.len(),
            Self::Spans(spans) => spans.len(),
            Self::StoredSingles(stored) | Self::StoredSpans(stored) => stored.len,
        }
    }

    pub(crate) fn has_only_singles(self) -> bool {
        matches!(self, Self::Singles(..) | Self::StoredSingles(..))
    }

    pub(crate) fn first(self) -> u64 {
        match self {
            Self::Singles(first, _) => first,
            Self::Spans(spans) => spans[0].first,
            Self::StoredSingles(stored) | Self::StoredSpans(stored) => stored.first,
        }
    }

    pub(crate) fn end(self) -> u64 {
        if self.has_only_singles() {
            self.first() + self.len() as u64
        } else {
            self.starting_at(self.len() - 1).next().map_or(self.first(), |last| last.end())
        }
    }

    fn starting_at(self, index: usize) -> impl Iterator<Item = Span> {
        let mut rows = None;
        (index..self.len()).map_while(move |index| {
            Some(match self {
                Self::Singles(first, entries) => Span::single(first + index as u64, entries[index]),
                Self::Spans(spans) => spans[index],
                Self::StoredSingles(stored) => {
                    Span::single(stored.first + index as u64, Single::read(stored.row(&mut rows, index)?, 0))
                }
                Self::StoredSpans(stored) => Span::read(stored.row(&mut rows, index)?, 0),
            })
        })
    }

    /// Returns the number of spans that lie wholly below `offset`.
    pub(crate) fn count_below(self, offset: u64) -> usize {
        match self {
            _ if offset <= self.first() => 0,
            Self::Singles(..) | Self::StoredSingles(_) => {
                (offset - self.first()).min(self.len() as u64) as usize
            }
            Self::Spans(spans) => spans.partition_point(|span| span.end() <= offset),
            Self::StoredSpans(stored) => stored.count(|row| {
                let span = Span::read(row, 0);
                span.first.saturating_add(span.count.into()) <= offset
            }),
        }
    }

    /// Returns the spans within `from..to`, clipped to that range.
    pub(crate) fn spans(self, from: u64, to: u64) -> impl Iterator<Item = Span> {
        self.starting_at(self.count_below(from)).map_while(move |span| span.clip(from, to))
    }

    /// Returns the first span within `from..to` that may have a message with `timestamp` or a later one.
    pub(crate) fn first_reaching(self, from: u64, to: u64, timestamp: i64) -> Option<Span> {
        // Store times never decrease.
        let is_early = |entry: &Single| Span::single(0, *entry).max_timestamp() < timestamp;
        let too_early = match self {
            Self::Singles(_, entries) => entries.partition_point(is_early),
            Self::Spans(_) => 0,
            Self::StoredSingles(stored) => stored.count(|row| is_early(&Single::read(row, 0))),
            Self::StoredSpans(stored) => stored.count(|row| Span::read_reach(row, 0) < timestamp),
        };
        self.starting_at(too_early.max(self.count_below(from)))
            .map_while(|span| span.clip(from, to))
            .find(|span| span.max_timestamp() >= timestamp)
    }
}
