//! The batch record, which holds many messages of one queue (ADR 0065).
//!
//! | Offset | Bytes | Field of the record |
//! |---|---|---|
//! | 0 | 4 | record length, these bytes included |
//! | 4 | 1 | record version, 2 |
//! | 5 | 1 | origin: 0 a client built the payload, 1 from NORMAL messages, 2 from FIFO messages |
//! | 6 | 1 | flags: 1 mixed tags, 2 relocated |
//! | 7 | 1 | 2, where a message record has 0 and a reference has 1 |
//! | 8 | 4 | topic |
//! | 12 | 4 | queue |
//! | 16 | 16 | identity in the deduplication window. In a relocated record: the base offset of the payload |
//! | 32 | 4 | tag code of all messages |
//! | 36 | 4 | length of the shared properties |
//! | 40 | 4 | number of hashes |
//! | 44 | 4 | length of the payload |
//! | 48 | … | the [`properties`] that all messages have; 8 bytes for each entry of the key index; the payload |
//! | … | … | zeros, until the record has as many bytes as messages |
//!
//! The payload is a [`Batch`]. Its fixed header has the count, the greatest timestamp and the producer's id, epoch and
//! sequence. Apply reads nothing else of it.

use bytes::{BufMut as _, Bytes, BytesMut};
use ledgermq_common::QueueId;
use ledgermq_common::limits::COMMAND_BYTES_MAX;
use ledgermq_common::message::MessageProperties;
use ledgermq_records::{Batch, Origin};

use super::properties;
use super::record::tag_code;
use crate::encoding::header::MessageRecordError;
use crate::encoding::wire::{FieldReader, MalformedField, put_count};
use crate::index::consume_queue::span::{BATCH_MESSAGES_MAX, Span, SpanContent};
use crate::index::runs::u64_at;
use crate::names::TopicId;

/// It leaves room for the other fields of a command that relocates the record.
pub const BATCH_RECORD_BYTES_MAX: usize = COMMAND_BYTES_MAX - 4_096;
pub(crate) const HEAD_BYTES: usize = 48;
const RECORD_VERSION: u8 = 2;
const IS_BATCH: u8 = 2;
const MIXED_TAGS: u8 = 1;
const RELOCATED: u8 = 2;
const HASH_BYTES: usize = 8;

/// A batch record. Its variable parts share the bytes that it was read from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchRecord {
    pub topic: TopicId,
    pub queue: QueueId,
    pub origin: Origin,
    pub source: BatchSource,
    /// That of all messages; `None` if they differ.
    pub tag_code: Option<u32>,
    /// From [`Self::encode_shared`].
    pub shared: Bytes,
    /// From [`IndexHashes`](ledgermq_records::IndexHashes).
    pub hashes: Bytes,
    pub batch: Batch,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchSource {
    /// All attempts to store the batch have this identity. Its offsets are assigned by apply.
    Sent { identity: u128 },
    /// The leader stored these messages again. Their offsets are this one plus their deltas.
    Relocated { base_offset: u64 },
}

impl BatchRecord {
    /// Whether these bytes, of which the first eight suffice, begin a batch record.
    pub fn is_one(record: &[u8]) -> bool {
        record.get(4) == Some(&RECORD_VERSION) && record.get(7) == Some(&IS_BATCH)
    }

    pub fn encode_shared(shared: &MessageProperties) -> Bytes {
        properties::encode_to_vec(shared).into()
    }

    /// The value of [`Self::tag_code`] for these tags.
    pub fn code_of(tags: &ledgermq_records::Tags) -> Option<u32> {
        match tags {
            ledgermq_records::Tags::None => Some(0),
            ledgermq_records::Tags::One(tag) => Some(tag_code(tag)),
            ledgermq_records::Tags::Mixed => None,
        }
    }

    pub fn decode(record: &Bytes) -> Result<Self, MessageRecordError> {
        let mut reader = FieldReader::new(record);
        let read = Self::read(&mut reader)?;
        reader.end("end of the batch record")?;
        Ok(read)
    }

    /// Returns the number of messages.
    pub fn count(&self) -> u32 {
        self.batch.header().count
    }

    /// Returns the length of the record.
    pub fn bytes(&self) -> usize {
        (HEAD_BYTES + self.shared.len() + self.hashes.len() + self.batch.bytes().len())
            .max(self.count() as usize)
    }

    /// The offset that the offset deltas of the payload are added to. `span` refers to this record.
    pub fn base_offset(&self, span: &Span) -> u64 {
        match self.source {
            BatchSource::Sent { .. } => span.first - u64::from(span.position()),
            BatchSource::Relocated { base_offset } => base_offset,
        }
    }

    pub(crate) fn shared_properties(&self) -> Result<MessageProperties, MessageRecordError> {
        properties::decode(self.shared.clone())
            .map_err(|error| MessageRecordError::Properties { reason: error.to_string() })
    }

    pub(crate) fn hashes(&self) -> impl Iterator<Item = u64> {
        self.hashes.chunks_exact(HASH_BYTES).map(|hash| u64_at(hash, 0))
    }

    /// What the index says of its messages from `position` on.
    pub(crate) fn content_from(&self, position: u32) -> SpanContent {
        let max_timestamp = self.batch.header().max_timestamp;
        SpanContent::Batch { position, has_mixed_tags: self.tag_code.is_none(), max_timestamp }
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        let end = out.len() + self.bytes();
        let (relocated, source) = match self.source {
            BatchSource::Sent { identity } => (0, identity),
            BatchSource::Relocated { base_offset } => (RELOCATED, u128::from(base_offset)),
        };
        put_count(out, self.bytes());
        out.put_u8(RECORD_VERSION);
        out.put_u8(match self.origin {
            Origin::Records => 0,
            Origin::Messages { is_fifo } => 1 + u8::from(is_fifo),
        });
        out.put_u8(relocated | if self.tag_code.is_none() { MIXED_TAGS } else { 0 });
        out.put_u8(IS_BATCH);
        out.put_u32_le(self.topic.get());
        out.put_u32_le(self.queue.get());
        out.put_u128_le(source);
        out.put_u32_le(self.tag_code.unwrap_or(0));
        for length in [self.shared.len(), self.hashes.len() / HASH_BYTES, self.batch.bytes().len()] {
            put_count(out, length);
        }
        for part in [&self.shared, &self.hashes, self.batch.bytes()] {
            out.put_slice(part);
        }
        out.resize(end, 0);
    }

    pub(crate) fn read(reader: &mut FieldReader<'_>) -> Result<Self, MalformedField> {
        let start = reader.position();
        let record_bytes = reader.u32("record length")? as usize;
        let [version, origin, flags, kind] = reader.u32("record kind")?.to_le_bytes();
        if (version, kind) != (RECORD_VERSION, IS_BATCH)
            || origin > 2
            || flags & !(MIXED_TAGS | RELOCATED) != 0
        {
            return Err(reader.malformed("record kind"));
        }
        let origin = if origin == 0 { Origin::Records } else { Origin::Messages { is_fifo: origin == 2 } };
        let (topic, queue) = (TopicId(reader.u32("topic")?), QueueId(reader.u32("queue")?));
        let source = match reader.u128("identity")? {
            identity if flags & RELOCATED == 0 => BatchSource::Sent { identity },
            offset => BatchSource::Relocated {
                base_offset: u64::try_from(offset).map_err(|_| reader.malformed("base offset"))?,
            },
        };
        let tag_code = Some(reader.u32("tag code")?).filter(|_| flags & MIXED_TAGS == 0);
        let shared_bytes = reader.u32("length of the shared properties")? as usize;
        let hashes = reader.count(HASH_BYTES, "number of hashes")?;
        let payload_bytes = reader.u32("payload length")? as usize;
        let shared = reader.bytes(shared_bytes, "shared properties")?;
        let hashes = reader.bytes(hashes * HASH_BYTES, "hashes")?;
        let batch =
            Batch::parse(reader.bytes(payload_bytes, "payload")?).map_err(|_| reader.malformed("payload"))?;
        let record = Self { topic, queue, origin, source, tag_code, shared, hashes, batch };
        let is_control = record.batch.header().is_control;
        if record.bytes() != record_bytes || !(1..BATCH_MESSAGES_MAX).contains(&record.count()) || is_control
        {
            return Err(reader.malformed("batch record"));
        }
        reader.skip(start + record_bytes - reader.position(), "padding")?;
        Ok(record)
    }
}
