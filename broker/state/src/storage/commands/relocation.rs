//! `RelocateQueue`: messages of one queue, stored again at the end of the log with their offsets and store times.
//! [`relocations`](crate::storage::relocations) describes its effect.
//!
//! Its fields are encoded in the order of the struct. `pass_end` is a flag u8 and a u64. Each item is a [`Relocated`].

use bytes::{BufMut as _, BytesMut};
use ledgermq_common::{PhysicalOffset, QueueId};

use crate::encoding::encoded::{Encoded, encoded_fields};
use crate::encoding::header::{Body, CommandError, HEADER_BYTES};
use crate::encoding::wire::{FieldReader, put_count};
use crate::index::consume_queue::span::{Span, SpanMarker};
use crate::message::relocated::{MARKER_ITEM_BYTES, Relocated};
use crate::names::TopicId;

const ITEMS_AT: usize = HEADER_BYTES + 47;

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
encoded_fields!(SpanMarker { producer, epoch, is_commit });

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
