//! `RelocateQueue`: messages of one queue, stored again at the end of the log with their offsets and store times.
//! [`relocation`](crate::applied::relocation) describes its effect.
//!
//! Its fields are encoded in the order of the struct. `pass_end` is a flag u8 and a u64. Each item is a kind u8, then:
//!
//! | Kind | Fields |
//! |---|---|
//! | 1 single record | offset u64, store time u64, the message record |
//! | 2 batch | a list of parts (first offset u64, count u32, position u32, store time u64), the batch record |
//! | 3 marker | offset u64, store time u64, producer u64, epoch u16, commit u8 |

use bytes::{BufMut as _, Bytes, BytesMut};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{PhysicalOffset, QueueId};

use super::append::AppendedMessage;
use super::record_batch::{BatchRecord, BatchSource};
use super::wire::{FieldReader, put_count};
use super::{Body, CommandError, HEADER_BYTES};
use crate::consume_queue::{Span, SpanContent, SpanMarker};
use crate::encoded::{Encoded, encoded_fields};
use crate::names::TopicId;

const ITEMS_AT: usize = HEADER_BYTES + 47;
pub(crate) const PART_BYTES: usize = 24;
const MARKER_ITEM_BYTES: usize = 28;

#[derive(Debug, Clone, PartialEq)]
pub struct RelocateQueue {
    pub topic: TopicId,
    pub queue: QueueId,
    /// The lane and cursor that the leader saw. The command has no effect if they have changed.
    pub lane: u64,
    pub cursor: u64,
    /// Set if the command begins a lane at the queue's minimum: the end of its compaction pass, or 0 for none.
    pub pass_end: Option<u64>,
    /// The next cursor.
    pub to: u64,
    /// The items are the survivors of compaction, and not everything below `to`.
    pub is_filtered: bool,
    pub has_tombstones: bool,
    /// In ascending order of offsets.
    pub items: Vec<Relocated>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Relocated {
    Single { offset: u64, stored_at: UnixMillis, message: AppendedMessage },
    Batch { parts: Vec<RelocatedPart>, record: BatchRecord },
    Marker { offset: u64, stored_at: UnixMillis, marker: SpanMarker },
}

/// Messages of a batch record with consecutive offsets and one store time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RelocatedPart {
    pub first: u64,
    pub count: u32,
    pub position: u32,
    pub stored_at: UnixMillis,
}

encoded_fields!(RelocatedPart { first, count, position, stored_at });
encoded_fields!(SpanMarker { producer, epoch, is_commit });

impl Relocated {
    pub(crate) fn single(topic: TopicId, span: &Span, record: &Bytes) -> Result<Self, CommandError> {
        let message = AppendedMessage::read(&mut FieldReader::new(record), topic)?;
        Ok(Self::Single { offset: span.first, stored_at: span.stored_at, message })
    }

    /// The bytes that it adds to the command.
    pub(crate) fn bytes(&self) -> usize {
        self.record_bytes()
            + match self {
                Self::Single { .. } => 17,
                Self::Batch { parts, .. } => 5 + parts.len() * PART_BYTES,
                Self::Marker { .. } => MARKER_ITEM_BYTES,
            }
    }

    pub(crate) fn record_bytes(&self) -> usize {
        match self {
            Self::Single { message, .. } => message.record.len(),
            Self::Batch { record, .. } => record.bytes(),
            Self::Marker { .. } => 0,
        }
    }

    pub(crate) fn put_record(&self, out: &mut BytesMut) {
        match self {
            Self::Single { message, .. } => out.put_slice(&message.record),
            Self::Batch { record, .. } => record.put(out),
            Self::Marker { .. } => {}
        }
    }

    /// Its entries in the index, if its record is at `physical`.
    pub fn spans(&self, physical: PhysicalOffset) -> impl Iterator<Item = Span> {
        let record_bytes = self.record_bytes() as u32;
        let span = move |first, count, tag_code, stored_at, content| Span {
            first,
            count,
            physical,
            record_bytes,
            tag_code,
            stored_at,
            content,
        };
        let (one, batch) = match self {
            Self::Single { offset, stored_at, message } => {
                (Some(span(*offset, 1, message.tag_code, *stored_at, SpanContent::Single)), None)
            }
            Self::Marker { offset, stored_at, marker } => {
                (Some(span(*offset, 1, 0, *stored_at, SpanContent::Marker(*marker))), None)
            }
            Self::Batch { parts, record } => (None, Some((parts, record))),
        };
        let of_batch = batch.into_iter().flat_map(move |(parts, record)| {
            parts.iter().map(move |&RelocatedPart { first, count, position, stored_at }| {
                span(first, count, record.tag_code.unwrap_or(0), stored_at, record.content_from(position))
            })
        });
        one.into_iter().chain(of_batch)
    }

    fn read(reader: &mut FieldReader<'_>, topic: TopicId) -> Result<Self, CommandError> {
        match reader.u8("item kind")? {
            1 => {
                let (offset, stored_at) = Encoded::read(reader, "offset")?;
                let message = AppendedMessage { record_at: 0, ..AppendedMessage::read(reader, topic)? };
                Ok(Self::Single { offset, stored_at, message })
            }
            2 => {
                let parts: Vec<RelocatedPart> = Encoded::read(reader, "parts")?;
                let record = BatchRecord::read(reader)?;
                let fits = |part: &RelocatedPart| {
                    part.count > 0 && part.position.saturating_add(part.count) <= record.count()
                };
                let is_relocated = matches!(record.source, BatchSource::Relocated { .. });
                if !is_relocated || record.topic != topic || !parts.iter().all(fits) {
                    return Err(reader.malformed("relocated batch").into());
                }
                Ok(Self::Batch { parts, record })
            }
            3 => {
                let ((offset, stored_at), marker) = Encoded::read(reader, "marker")?;
                Ok(Self::Marker { offset, stored_at, marker })
            }
            _ => Err(reader.malformed("item kind").into()),
        }
    }
}

impl RelocateQueue {
    /// The items, each with the position of its record in the command. A marker's is its own last byte.
    pub(crate) fn positioned(&self) -> impl Iterator<Item = (&Relocated, u64)> {
        let mut next = ITEMS_AT;
        self.items.iter().map(move |item| {
            next += item.bytes();
            (item, (next - item.record_bytes().max(1)) as u64)
        })
    }

    /// Whether the offsets ascend, from the cursor on and below the next cursor.
    fn is_in_order(&self) -> bool {
        let start = if self.pass_end.is_some() { 0 } else { self.cursor };
        let mut spans = self.items.iter().flat_map(|item| item.spans(PhysicalOffset(0)));
        let follow =
            |next, span: Span| span.first.checked_add(span.count.into()).filter(|_| span.first >= next);
        spans.try_fold(start, follow).is_some_and(|end| end <= self.to)
    }
}

impl Body for RelocateQueue {
    fn put(&self, out: &mut BytesMut) {
        out.reserve(ITEMS_AT + self.items.iter().map(Relocated::bytes).sum::<usize>());
        Encoded::put(&((self.topic, self.queue), (self.lane, self.cursor)), out);
        Encoded::put(&((self.pass_end, self.to), (self.is_filtered, self.has_tombstones)), out);
        put_count(out, self.items.len());
        assert_eq!(out.len(), ITEMS_AT, "position of the items");
        for item in &self.items {
            match item {
                Relocated::Single { offset, stored_at, message } => {
                    Encoded::put(&(1u8, (*offset, *stored_at)), out);
                    out.put_slice(&message.record);
                }
                Relocated::Batch { parts, record } => {
                    out.put_u8(2);
                    Encoded::put(parts, out);
                    record.put(out);
                }
                Relocated::Marker { offset, stored_at, marker } => {
                    Encoded::put(&(3u8, ((*offset, *stored_at), *marker)), out);
                }
            }
        }
    }

    fn read(reader: &mut FieldReader<'_>) -> Result<Self, CommandError> {
        let ((topic, queue), (lane, cursor)) = Encoded::read(reader, "queue and cursor")?;
        let ((pass_end, to), (is_filtered, has_tombstones)) = Encoded::read(reader, "next cursor")?;
        let count = reader.count(MARKER_ITEM_BYTES, "items")?;
        let items = (0..count).map(|_| Relocated::read(reader, topic)).collect::<Result<_, _>>()?;
        let command = Self { topic, queue, lane, cursor, pass_end, to, is_filtered, has_tombstones, items };
        if command.is_in_order() { Ok(command) } else { Err(reader.malformed("offsets of the items").into()) }
    }
}
