//! The newest part of the index, in memory: per queue the entries since the last checkpoint.
//!
//! Invariant: the offsets of a queue are contiguous, and those of a lane ascend. Pushing asserts it.

use hashbrown::HashMap;

use super::QueueKey;
use super::extent::Extent;
use super::span::{IndexEntry, Single, Span};

#[derive(Debug)]
enum Entries {
    /// With the first offset.
    Singles(u64, Vec<Single>),
    Spans(Vec<Span>),
}

#[derive(Debug, Default)]
pub(crate) struct Tail {
    queues: HashMap<QueueKey, Entries>,
    len: usize,
}

impl Tail {
    pub(crate) fn push(&mut self, key: QueueKey, offset: u64, entry: IndexEntry) {
        match self.queues.entry(key).or_insert_with(|| Entries::Singles(offset, Vec::new())) {
            Entries::Singles(first, entries) => {
                assert_eq!(*first + entries.len() as u64, offset, "queue offsets have no gaps");
                entries.push(entry.into());
                self.len += 1;
            }
            Entries::Spans(_) => self.push_span(key, Span::single(offset, entry.into())),
        }
    }

    pub(crate) fn push_span(&mut self, key: QueueKey, span: Span) {
        let entries = self.queues.entry(key).or_insert_with(|| Entries::Spans(Vec::new()));
        if let Entries::Singles(first, singles) = entries {
            let spans = (*first..).zip(singles.iter()).map(|(offset, single)| Span::single(offset, *single));
            *entries = Entries::Spans(spans.collect());
        }
        if let Entries::Spans(spans) = entries {
            let end = spans.last().map_or(span.first, Span::end);
            assert!(end == span.first || (key.is_lane() && end < span.first), "queue offsets have no gaps");
            spans.push(span);
        }
        self.len += 1;
    }

    /// Entries of all queues together.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn extent(&self, key: QueueKey) -> Option<Extent<'_>> {
        self.queues.get(&key).map(|entries| match entries {
            Entries::Singles(first, singles) => Extent::Singles(*first, singles),
            Entries::Spans(spans) => Extent::Spans(spans),
        })
    }

    /// The queues in this tail, in no particular order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = QueueKey> {
        self.queues.keys().copied()
    }
}
