//! A record that is stored again with its offsets and store times. It is a kind u8, then:
//!
//! | Kind | Fields |
//! |---|---|
//! | 1 single record | offset u64, store time u64, the message record |
//! | 2 batch | a list of parts (first offset u64, count u32, position u32, store time u64), the batch record |
//! | 3 marker | offset u64, store time u64, producer u64, epoch u16, commit u8 |

use bytes::{BufMut as _, Bytes, BytesMut};
use ledgermq_common::PhysicalOffset;
use ledgermq_common::clock::UnixMillis;

use super::append::AppendedMessage;
use super::batch_record::{BatchRecord, BatchSource};
use crate::encoding::encoded::{Encoded, encoded_fields};
use crate::encoding::header::CommandError;
use crate::encoding::wire::FieldReader;
use crate::index::consume_queue::span::{Span, SpanContent, SpanMarker};
use crate::names::TopicId;

pub(crate) const PART_BYTES: usize = 24;
pub(crate) const MARKER_ITEM_BYTES: usize = 28;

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

    pub(crate) fn read(reader: &mut FieldReader<'_>, topic: TopicId) -> Result<Self, CommandError> {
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
