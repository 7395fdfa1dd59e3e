//! What the index says about offsets: a [`Span`] for consecutive offsets in one record, and an [`IndexEntry`] for one
//! message.

use ledgermq_common::PhysicalOffset;
use ledgermq_common::clock::UnixMillis;

use crate::index::runs::{u32_at, u64_at};

/// Where a message is stored, and what readers ask most often without reading it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IndexEntry {
    /// The start of the record that contains the message.
    pub physical: PhysicalOffset,
    pub record_bytes: u32,
    /// Meaningless in a batch with mixed tags; see [`Self::known_tag_code`].
    pub tag_code: u32,
    pub stored_at: UnixMillis,
    /// `None` if the message is a record of its own.
    pub in_batch: Option<InBatch>,
}

/// The place of a message in a batch record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InBatch {
    /// From 0.
    pub position: u32,
    /// The queue offset, from which a message without an id gets one.
    pub offset: u64,
    pub has_mixed_tags: bool,
}

impl IndexEntry {
    /// The entry of a message that is a record of its own.
    pub const fn single(
        physical: PhysicalOffset,
        record_bytes: u32,
        tag_code: u32,
        stored_at: UnixMillis,
    ) -> Self {
        Self { physical, record_bytes, tag_code, stored_at, in_batch: None }
    }

    /// The physical offset by which clients name the message. A batch record has at least as many bytes as messages,
    /// so no two messages have the same address.
    pub fn address(&self) -> PhysicalOffset {
        PhysicalOffset(self.physical.get() + self.in_batch.map_or(0, |in_batch| u64::from(in_batch.position)))
    }

    /// `None` if only the message itself tells its tag.
    pub fn known_tag_code(&self) -> Option<u32> {
        (!self.in_batch.is_some_and(|in_batch| in_batch.has_mixed_tags)).then_some(self.tag_code)
    }
}

/// Consecutive offsets of a queue that one record holds, and that were stored at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub first: u64,
    /// At least 1.
    pub count: u32,
    pub physical: PhysicalOffset,
    pub record_bytes: u32,
    pub tag_code: u32,
    pub stored_at: UnixMillis,
    pub content: SpanContent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpanContent {
    /// One message record, or one reference to a message.
    Single,
    /// The messages of a batch record from `position` on. `max_timestamp` is that of the whole record.
    Batch { position: u32, has_mixed_tags: bool, max_timestamp: i64 },
    /// The end of a producer's transaction. It takes one offset and has no record.
    Marker(SpanMarker),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpanMarker {
    pub producer: u64,
    pub epoch: u16,
    pub is_commit: bool,
}

/// Positions in a batch are stored in 24 bits.
pub(crate) const BATCH_MESSAGES_MAX: u32 = 1 << 24;

impl Span {
    pub(crate) const BYTES: usize = 56;

    pub(crate) fn single(offset: u64, entry: Single) -> Self {
        let Single { physical, record_bytes, tag_code, stored_at } = entry;
        Self {
            first: offset,
            count: 1,
            physical,
            record_bytes,
            tag_code,
            stored_at,
            content: SpanContent::Single,
        }
    }

    /// The offset after the last one.
    pub fn end(&self) -> u64 {
        self.first + u64::from(self.count)
    }

    /// The position of the first message in its record.
    pub fn position(&self) -> u32 {
        match self.content {
            SpanContent::Batch { position, .. } => position,
            SpanContent::Single | SpanContent::Marker(_) => 0,
        }
    }

    /// Whether both are parts of one batch record. Equal addresses do not show that: in a kept file, a marker has the
    /// address of the record after it.
    pub fn continues(&self, earlier: &Self) -> bool {
        let is_batch = |span: &Self| matches!(span.content, SpanContent::Batch { .. });
        is_batch(self) && is_batch(earlier) && self.physical == earlier.physical
    }

    /// An upper bound of the producers' timestamps. The index does not have that of a single record, so its store
    /// time stands in.
    pub fn max_timestamp(&self) -> i64 {
        match self.content {
            SpanContent::Single => self.stored_at.get().cast_signed(),
            SpanContent::Batch { max_timestamp, .. } => max_timestamp,
            SpanContent::Marker(_) => i64::MIN,
        }
    }

    /// The part within `from..to`, if there is one.
    pub fn clip(mut self, from: u64, to: u64) -> Option<Self> {
        let (first, end) = (self.first.max(from), self.end().min(to));
        if first >= end {
            return None;
        }
        if let SpanContent::Batch { position, .. } = &mut self.content {
            *position += (first - self.first) as u32;
        }
        Some(Self { first, count: (end - first) as u32, ..self })
    }

    /// The offsets and entries of its messages; a marker has none.
    pub fn entries(self) -> impl Iterator<Item = (u64, IndexEntry)> {
        let single = IndexEntry::single(self.physical, self.record_bytes, self.tag_code, self.stored_at);
        let count = if matches!(self.content, SpanContent::Marker(_)) { 0 } else { self.count };
        (0..count).map(move |step| {
            let offset = self.first + u64::from(step);
            let in_batch = match self.content {
                SpanContent::Batch { position, has_mixed_tags, .. } => {
                    Some(InBatch { position: position + step, offset, has_mixed_tags })
                }
                SpanContent::Single | SpanContent::Marker(_) => None,
            };
            (offset, IndexEntry { in_batch, ..single })
        })
    }

    /// Encodes it as [`run`](crate::index::consume_queue::run) describes. `reach` is the greatest timestamp so far in its extent.
    pub(crate) fn put(&self, reach: i64, out: &mut Vec<u8>) {
        let (kind, long, short) = match self.content {
            SpanContent::Single => (0, 0, 0),
            SpanContent::Batch { position, has_mixed_tags, max_timestamp } => {
                (1 + u32::from(has_mixed_tags), max_timestamp.cast_unsigned(), position)
            }
            SpanContent::Marker(marker) => {
                (3 + u32::from(marker.is_commit), marker.producer, marker.epoch.into())
            }
        };
        for field in [self.first, self.physical.get(), self.stored_at.get(), long, reach.cast_unsigned()] {
            out.extend_from_slice(&field.to_le_bytes());
        }
        for field in [self.count, self.record_bytes, self.tag_code, (kind << 24) | short] {
            out.extend_from_slice(&field.to_le_bytes());
        }
    }

    /// Decodes the span at `at` of a verified run.
    pub(crate) fn read(bytes: &[u8], at: usize) -> Self {
        let (long, word) = (u64_at(bytes, at + 24), u32_at(bytes, at + 52));
        let (kind, short) = (word >> 24, word % BATCH_MESSAGES_MAX);
        let content = match kind {
            0 => SpanContent::Single,
            1 | 2 => SpanContent::Batch {
                position: short,
                has_mixed_tags: kind == 2,
                max_timestamp: long.cast_signed(),
            },
            _ => {
                SpanContent::Marker(SpanMarker { producer: long, epoch: short as u16, is_commit: kind == 4 })
            }
        };
        Self {
            first: u64_at(bytes, at),
            physical: PhysicalOffset(u64_at(bytes, at + 8)),
            stored_at: UnixMillis(u64_at(bytes, at + 16)),
            count: u32_at(bytes, at + 40),
            record_bytes: u32_at(bytes, at + 44),
            tag_code: u32_at(bytes, at + 48),
            content,
        }
    }

    pub(crate) fn read_reach(bytes: &[u8], at: usize) -> i64 {
        u64_at(bytes, at + 32).cast_signed()
    }
}

/// The short form of a span of one single record, whose offset follows from its position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Single {
    physical: PhysicalOffset,
    record_bytes: u32,
    tag_code: u32,
    stored_at: UnixMillis,
}

impl From<IndexEntry> for Single {
    fn from(entry: IndexEntry) -> Self {
        let IndexEntry { physical, record_bytes, tag_code, stored_at, in_batch } = entry;
        debug_assert_eq!(in_batch, None, "a batch enters the index as a span");
        Self { physical, record_bytes, tag_code, stored_at }
    }
}

impl Single {
    pub(crate) const BYTES: usize = 24;

    pub(crate) fn put(span: &Span, out: &mut Vec<u8>) {
        out.extend_from_slice(&span.physical.get().to_le_bytes());
        out.extend_from_slice(&span.stored_at.get().to_le_bytes());
        out.extend_from_slice(&span.record_bytes.to_le_bytes());
        out.extend_from_slice(&span.tag_code.to_le_bytes());
    }

    pub(crate) fn read(bytes: &[u8], at: usize) -> Self {
        Self {
            physical: PhysicalOffset(u64_at(bytes, at)),
            stored_at: UnixMillis(u64_at(bytes, at + 8)),
            record_bytes: u32_at(bytes, at + 16),
            tag_code: u32_at(bytes, at + 20),
        }
    }
}
