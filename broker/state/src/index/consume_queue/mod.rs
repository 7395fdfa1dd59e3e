//! The ConsumeQueues of all topics: queue and offset → where the message is stored in the CommitLog.
//!
//! RocketMQ keeps a file per queue. Here a million queues share a few [runs and tails](crate::index::runs).
//!
//! Each part covers a range of the log, so for one queue its entries are contiguous and older than
//! those of the next part. A reader takes the list of sealed parts (one reference count) and copies
//! what it needs of the active tail under the state lock; files are read without it, so a page fault
//! never holds up apply.
//!
//! A batch record has one entry, a [`Span`]. Messages that were [relocated](crate::storage::relocations) are in *lanes*:
//! further keys of the same index, whose offsets may have gaps. [`queue_reads`](crate::storage::reads) puts the lanes and
//! the queue's own key together.

mod extent;
pub(crate) mod run;
pub(crate) mod span;
pub(crate) mod tail;

use std::sync::Arc;

use ledgermq_common::QueueId;

use self::extent::Extent;
use self::run::Run;
use self::span::{IndexEntry, Span};
use self::tail::Tail;
use super::runs::Sealed;
use crate::names::TopicId;

/// A view of at most this many spans copies them from the active tail even if the sealed parts may have enough.
const ALWAYS_COPIED_MAX: usize = 32;

/// A queue of a topic, or a lane, as one ordered number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct QueueKey(u64);

impl QueueKey {
    const LANE: u64 = 1 << 63;

    pub(crate) fn new(topic: TopicId, queue: QueueId) -> Self {
        Self((u64::from(topic.get()) << 32) | u64::from(queue.get()))
    }

    /// A lane is named by the log index of the entry that began it.
    pub(crate) fn of_lane(lane: u64) -> Self {
        Self(Self::LANE | lane)
    }

    /// A lane has no [`Self::topic`] or [`Self::queue`].
    pub(crate) fn is_lane(self) -> bool {
        self.0 & Self::LANE != 0
    }

    pub(crate) fn get(self) -> u64 {
        self.0
    }

    pub(crate) fn from_number(number: u64) -> Self {
        Self(number)
    }

    pub(crate) fn queue(self) -> u32 {
        self.0 as u32
    }

    pub(crate) fn topic(self) -> TopicId {
        TopicId((self.0 >> 32) as u32)
    }
}

pub(crate) type SealedParts = Sealed<Run, Tail>;

impl SealedParts {
    /// The extents of a key that may have offsets from `from` on, oldest first.
    fn extents(&self, key: QueueKey, from: u64) -> impl Iterator<Item = Extent<'_>> {
        // The newest run that reaches back to `from` is where reading starts.
        let reaches_back = |run: &Arc<Run>| run.find(key).is_some_and(|extent| extent.first() <= from);
        let runs = self.runs.iter().skip(self.runs.iter().rposition(reaches_back).unwrap_or(0));
        runs.filter_map(move |run| run.find(key))
            .chain(self.tails.iter().filter_map(move |tail| tail.extent(key)))
    }
}

/// The index as apply sees it.
#[derive(Debug, Default)]
pub(crate) struct ConsumeQueueIndex {
    pub(crate) sealed: Arc<SealedParts>,
    active: Tail,
}

/// The offsets `from..to` under one key of the index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) key: QueueKey,
    pub(crate) from: u64,
    pub(crate) to: u64,
}

/// The first spans of a part, as they were when the view was taken.
#[derive(Debug)]
pub(crate) struct QueueView {
    part: Part,
    spans_max: usize,
    /// `None` if the active tail has the whole part.
    sealed: Option<Arc<SealedParts>>,
    active: Vec<Span>,
}

/// A search of one part by timestamp, begun under the state lock.
#[derive(Debug)]
pub(crate) struct TimestampSearch {
    part: Part,
    timestamp: i64,
    sealed: Arc<SealedParts>,
    in_active: Option<Span>,
}

impl ConsumeQueueIndex {
    pub(crate) fn push(&mut self, key: QueueKey, offset: u64, entry: IndexEntry) {
        self.active.push(key, offset, entry);
    }

    pub(crate) fn push_span(&mut self, key: QueueKey, span: Span) {
        self.active.push_span(key, span);
    }

    pub(crate) fn active_len(&self) -> usize {
        self.active.len()
    }

    /// Makes the active tail immutable, so that it can be read without the state lock.
    pub(crate) fn freeze(&mut self) -> Arc<SealedParts> {
        if self.active.len() > 0 {
            self.sealed.push_tail(std::mem::take(&mut self.active));
        }
        Arc::clone(&self.sealed)
    }

    /// A view of up to `spans_max` spans; short to take, to be read without the lock.
    pub(crate) fn view(&self, mut part: Part, spans_max: usize) -> QueueView {
        let extent = self.active.extent(part.key);
        let first_active = extent.map_or(u64::MAX, Extent::first);
        if first_active > part.from && spans_max > ALWAYS_COPIED_MAX {
            part.to = part.to.min(first_active);
        }
        let active = extent.map(|extent| extent.spans(part.from, part.to).take(spans_max).collect());
        let sealed = (first_active > part.from).then(|| Arc::clone(&self.sealed));
        QueueView { part, spans_max, sealed, active: active.unwrap_or_default() }
    }

    /// The result counts the spans of a key, and is to be called without the lock.
    pub(crate) fn count_spans(&self, key: QueueKey) -> impl FnOnce() -> usize + use<> {
        let (sealed, active) = (Arc::clone(&self.sealed), self.active.extent(key).map_or(0, |of| of.len()));
        move || active + sealed.extents(key, 0).map(|extent| extent.len()).sum::<usize>()
    }

    pub(crate) fn search_timestamp(&self, part: Part, timestamp: i64) -> TimestampSearch {
        let active = self.active.extent(part.key);
        let in_active = active.and_then(|extent| extent.first_reaching(part.from, part.to, timestamp));
        TimestampSearch { part, timestamp, sealed: Arc::clone(&self.sealed), in_active }
    }
}

impl QueueView {
    /// Returns the spans in order, and the offset up to which they are all that the part has. Outside a lane they end
    /// early where an offset is missing. After [damage](crate::index::damage) the offset does not advance.
    pub(crate) fn read(self) -> (Vec<Span>, u64) {
        let Self { part: Part { key, from, to }, spans_max, sealed, active } = self;
        let spans = match sealed {
            None => active,
            Some(sealed) => {
                let stored = sealed.extents(key, from).flat_map(|extent| extent.spans(from, to));
                let mut next = from;
                let follows = |span: &Span| {
                    let is_next = span.first == next || key.is_lane();
                    next = span.end();
                    is_next
                };
                let spans = stored.chain(active).take(spans_max).take_while(follows).collect();
                if sealed.check_damage().is_err() {
                    return (Vec::new(), from);
                }
                spans
            }
        };
        let is_whole_lane = key.is_lane() && spans.len() < spans_max;
        let next = if is_whole_lane { to } else { spans.last().map_or(from, Span::end) };
        (spans, next)
    }
}

impl TimestampSearch {
    /// Returns the first span that may have a message with the timestamp or a later one.
    pub(crate) fn finish(self) -> Option<Span> {
        let Part { key, from, to } = self.part;
        let mut extents = self.sealed.extents(key, from);
        extents.find_map(|extent| extent.first_reaching(from, to, self.timestamp)).or(self.in_active)
    }
}
