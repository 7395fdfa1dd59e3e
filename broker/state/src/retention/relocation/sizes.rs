//! Measures ranges of a queue for the planners.
//!
//! The sizes are exact, because they decide whether the size limit moves messages or deletes them, and one large
//! message makes a sample of small ones look large. The size of an aligned block of offsets is cached, so a leader
//! reads each index entry about once.

use std::collections::BTreeMap;
use std::ops::{AddAssign, Range};

use ledgermq_common::QueueId;
use parking_lot::Mutex;

use super::{ReadLog, RelocationLimits, Step};
use crate::index::consume_queue::span::{Span, SpanContent};
use crate::kernel::state::State;
use crate::message::reference::DeadLetterRecord;
use crate::names::TopicId;
use crate::retention::HasRetention;
use crate::storage::kept::item::ItemContent;
use crate::storage::reads::Isolation;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Size {
    pub(super) bytes: u64,
    pub(super) records: u64,
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.records += other.records;
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Measure {
    /// The records that the index names.
    Records,
    /// The messages that dead letters and retries refer to. Each takes a read of the log.
    Referenced,
}

impl Measure {
    /// The offsets in a large block and in a small one. The ends of a range beyond whole blocks are read every time.
    fn block_lengths(self) -> [u64; 2] {
        match self {
            Self::Records => [16_384, 128],
            Self::Referenced => [1_024, 8],
        }
    }
}

type Key = (TopicId, QueueId, Measure);
/// By their end and length.
type Blocks = BTreeMap<(u64, u64), Size>;

#[derive(Debug, Default)]
pub(crate) struct SizeCache(Mutex<BTreeMap<Key, Blocks>>);

impl SizeCache {
    /// The size of `offsets`, or of a first part that has more than `bytes_max`.
    fn sum(&self, key: Key, offsets: Range<u64>, bytes_max: u64, read: impl Fn(Range<u64>) -> Size) -> Size {
        let lengths @ [_, small] = key.2.block_lengths();
        let (mut total, mut at) = (Size::default(), offsets.start);
        while at < offsets.end && total.bytes <= bytes_max {
            let whole =
                lengths.into_iter().find(|length| at.is_multiple_of(*length) && offsets.end - at >= *length);
            let part = at..whole.map_or(offsets.end.min((at / small + 1) * small), |length| at + length);
            at = part.end;
            total += if whole.is_some() { self.block(key, part, &read) } else { read(part) };
        }
        total
    }

    fn block(&self, key: Key, offsets: Range<u64>, read: impl Fn(Range<u64>) -> Size) -> Size {
        let block = (offsets.end, offsets.end - offsets.start);
        if let Some(size) = self.0.lock().get(&key).and_then(|blocks| blocks.get(&block)) {
            return *size;
        }
        let size = read(offsets.clone());
        let mut queues = self.0.lock();
        let blocks = queues.entry(key).or_default();
        let covered = Vec::from_iter(blocks.range((offsets.start + 1, 0)..block).map(|(small, _)| *small));
        for small in covered {
            blocks.remove(&small);
        }
        blocks.insert(block, size);
        size
    }

    /// Drops the blocks that end at or before the offset of their queue.
    fn drop_before(&self, offset_of: impl Fn(TopicId, QueueId) -> u64) {
        let keys = Vec::from_iter(self.0.lock().keys().copied());
        for key @ (topic, queue, _) in keys {
            let first = (offset_of(topic, queue), u64::MAX);
            let mut queues = self.0.lock();
            let rest = queues.remove(&key).map(|mut blocks| blocks.split_off(&first));
            queues.extend(rest.filter(|rest| !rest.is_empty()).map(|rest| (key, rest)));
        }
    }
}

impl<S: HasRetention> State<S> {
    /// The records of offsets that were never compacted. It may stop once they have more than `bytes_max`.
    pub(super) fn measure_records(
        &self,
        topic: TopicId,
        queue: QueueId,
        offsets: Range<u64>,
        bytes_max: u64,
    ) -> Size {
        let start = offsets.start;
        let size_of = |span: Span| Size { bytes: span.record_bytes.into(), records: 1 };
        // A batch counts at its first offset.
        let read = |part| {
            let mut size = Size::default();
            let spans = self.spans_within(topic, queue, part, Isolation::Uncommitted);
            spans.filter(|span| span.position() == 0).for_each(|span| size += size_of(span));
            size
        };
        let mut total = S::size_cache(&self.local).sum(
            (topic, queue, Measure::Records),
            offsets.clone(),
            bytes_max,
            read,
        );
        let begun = self.first_span(topic, queue, start..offsets.end).filter(|span| span.position() > 0);
        total += begun.map(size_of).unwrap_or_default();
        total
    }

    /// The bytes of the messages that the dead letters or retries at these offsets of the log refer to. It may stop
    /// once they exceed `bytes_max`. Whoever moves them reports those that cannot be read.
    pub fn referenced_bytes(
        &self,
        (topic, queue): (TopicId, QueueId),
        offsets: Range<u64>,
        bytes_max: u64,
        log: ReadLog<'_>,
    ) -> u64 {
        let step =
            Step { state: self, topic, queue, limits: RelocationLimits { command_bytes: 0, keys: 0 }, log };
        let read = |part| {
            let spans = self.spans_within(topic, queue, part, Isolation::Uncommitted);
            Size { bytes: spans.filter_map(|span| step.message_bytes(&span)).sum(), records: 0 }
        };
        S::size_cache(&self.local).sum((topic, queue, Measure::Referenced), offsets, bytes_max, read).bytes
    }

    /// Forgets the sizes of offsets that no plan asks for again.
    pub(super) fn trim_size_cache(&self) {
        S::size_cache(&self.local).drop_before(|topic, queue| match self.queue_status(topic, queue) {
            Some(status) if status.config.is_compacted() => {
                status.bounds.start.max(status.kept.passes.clean_end())
            }
            Some(status) => status.own_start(),
            None => u64::MAX,
        });
    }
}

impl<S: HasRetention> Step<'_, S> {
    /// Of the message that a dead letter or a retry refers to. `None` for any other record.
    fn message_bytes(self, span: &Span) -> Option<u64> {
        let is_single = span.content == SpanContent::Single;
        let record = is_single.then(|| (self.log)(span.physical, span.record_bytes))?.ok()?;
        let reference = DeadLetterRecord::is_one(&record)
            .then(|| DeadLetterRecord::decode_at(span.physical, &record))?
            .ok()?;
        if reference.in_batch.is_none() {
            return Some(reference.record_bytes.into());
        }
        match self.reference(span, &record).ok()?.content {
            ItemContent::Reference { message, .. } => Some(message.len() as u64),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const KEY: Key = (TopicId(1), QueueId(0), Measure::Records);

    fn size_of(offsets: Range<u64>) -> Size {
        Size {
            records: offsets.end - offsets.start,
            bytes: offsets.map(|offset| offset * offset % 1_009).sum(),
        }
    }

    #[test]
    fn sums_are_exact_and_a_repetition_reads_only_the_ends() {
        let (cache, read) = (SizeCache::default(), Cell::new(0));
        let sum = |offsets, bytes_max| {
            read.set(0);
            cache.sum(KEY, offsets, bytes_max, |part: Range<u64>| {
                read.set(read.get() + part.end - part.start);
                size_of(part)
            })
        };
        for offsets in [0..0, 5..9, 100..300, 127..16_385, 0..16_384, 3..50_001, 16_000..33_000] {
            assert_eq!(sum(offsets.clone(), u64::MAX), size_of(offsets.clone()));
            assert_eq!(sum(offsets.clone(), u64::MAX), size_of(offsets.clone()));
            assert!(read.get() < 256, "{offsets:?}: {}", read.get());
        }
        assert!(sum(1 << 20..1 << 40, 1_000).bytes > 1_000);
        assert_eq!(read.get(), 16_384, "it stops at the limit");
    }

    #[test]
    fn a_growing_queue_keeps_few_blocks_and_an_expired_one_none() {
        let cache = SizeCache::default();
        for end in (0..=4 * 16_384).step_by(1_024) {
            cache.sum(KEY, 0..end, u64::MAX, size_of);
        }
        assert_eq!(cache.0.lock()[&KEY].len(), 4);
        cache.drop_before(|_, _| 16_384);
        assert_eq!(cache.0.lock()[&KEY].len(), 3);
        cache.drop_before(|_, _| u64::MAX);
        assert!(cache.0.lock().is_empty());
    }
}
