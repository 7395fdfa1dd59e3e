//! The record of a dead letter or a retry, which refers to its message instead of copying it.
//!
//! It shares the first eight bytes with the message record, so that a reader of
//! a queue can tell the two apart:
//!
//! | Offset | Bytes | Field |
//! |---|---|---|
//! | 0 | 4 | record length, these bytes included |
//! | 4 | 1 | record version: 1, or 2 if the message is in a batch record |
//! | 5 | 1 | reason, see [`DeadLetterReason`] |
//! | 6 | 1 | 0 |
//! | 7 | 1 | flags, 1: refers to another record |
//! | 8 | 4 | topic the message was given up in |
//! | 12 | 4 | its queue |
//! | 16 | 8 | its offset |
//! | 24 | 4 | tag code of the message |
//! | 28 | 4 | attempts |
//! | 32 | 8 | physical offset of the message record |
//! | 40 | 4 | length of the message record |
//! | 44 | 8 | when, ms |
//! | 52 | 2 + n | name of the topic, so that it is known after the topic is deleted |
//! | … | 13 | only in version 2: position in the batch u32, queue offset of the message u64, mixed tags u8 |
//!
//! `RedriveDeadLetters`: consumer group u32, list of (offset in the dead-letter queue u64, topic u32,
//! queue u32, offset u64).

use bytes::{BufMut, Bytes, BytesMut};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset};

use super::address::is_kept;
use crate::encoding::encoded::{Encoded, encoded_fields};
use crate::encoding::wire::{FieldReader, MalformedField, put_text};
use crate::index::consume_queue::span::{InBatch, IndexEntry};
use crate::names::TopicId;

const RECORD_VERSION: u8 = 1;
const IN_BATCH_VERSION: u8 = 2;
const IN_BATCH_BYTES: usize = 13;
const REFERS: u8 = 1;
const FLAGS_AT: usize = 7;
pub(crate) const RECORD_FIXED_BYTES: usize = 54;

/// Why a message is in the dead-letter queue. The numbers are in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum DeadLetterReason {
    /// It was delivered as often as the group's retry policy allows.
    AttemptsExhausted = 1,
    /// The consumer asked for it.
    Forwarded = 2,
    /// It is no dead letter: the consumer could not process it yet, and it waits in the retry topic.
    SentBack = 3,
}

/// What the dead-letter queue keeps of a message beside the message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetterRecord {
    pub reason: DeadLetterReason,
    pub topic: TopicId,
    pub queue: QueueId,
    pub offset: QueueOffset,
    pub tag_code: u32,
    pub attempts: u32,
    pub physical: PhysicalOffset,
    pub record_bytes: u32,
    pub in_batch: Option<InBatch>,
    pub at: UnixMillis,
    pub topic_name: String,
}

impl DeadLetterReason {
    pub const fn number(self) -> u8 {
        self as u8
    }

    pub const fn from_number(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::AttemptsExhausted,
            2 => Self::Forwarded,
            3 => Self::SentBack,
            _ => return None,
        })
    }

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::AttemptsExhausted => "attempts-exhausted",
            Self::Forwarded => "forwarded",
            Self::SentBack => "sent-back",
        }
    }
}

impl DeadLetterRecord {
    /// Whether the bytes of a record are a dead letter's and not a message's.
    pub fn is_one(record: &[u8]) -> bool {
        record.get(FLAGS_AT) == Some(&REFERS)
    }

    pub fn decode(record: &Bytes) -> Result<Self, MalformedField> {
        let mut reader = FieldReader::new(record);
        let letter = Self::read(&mut reader)?;
        reader.end("end of the dead-letter record")?;
        Ok(letter)
    }

    /// Decodes the record at this address. In a kept file it has the distance to its message, not the address.
    pub fn decode_at(address: PhysicalOffset, record: &Bytes) -> Result<Self, MalformedField> {
        let letter = Self::decode(record)?;
        let base = if is_kept(address) { address.get() } else { 0 };
        Ok(Self { physical: PhysicalOffset(base.saturating_add(letter.physical.get())), ..letter })
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(self.encoded_bytes());
        self.put(&mut out);
        out.freeze()
    }

    /// Where the message is stored. The store time is that of this record.
    pub fn message(&self) -> IndexEntry {
        let Self { physical, record_bytes, tag_code, in_batch, at, .. } = *self;
        IndexEntry { physical, record_bytes, tag_code, stored_at: at, in_batch }
    }

    pub(crate) fn encoded_bytes(&self) -> usize {
        RECORD_FIXED_BYTES + self.topic_name.len() + self.in_batch.map_or(0, |_| IN_BATCH_BYTES)
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        out.put_u32_le(u32::try_from(self.encoded_bytes()).expect("a topic name is short"));
        out.put_u8(self.in_batch.map_or(RECORD_VERSION, |_| IN_BATCH_VERSION));
        out.put_u8(self.reason.number());
        out.put_u8(0);
        out.put_u8(REFERS);
        out.put_u32_le(self.topic.get());
        out.put_u32_le(self.queue.get());
        out.put_u64_le(self.offset.get());
        out.put_u32_le(self.tag_code);
        out.put_u32_le(self.attempts);
        out.put_u64_le(self.physical.get());
        out.put_u32_le(self.record_bytes);
        out.put_u64_le(self.at.get());
        put_text(out, &self.topic_name);
        if let Some(in_batch) = self.in_batch {
            in_batch.put(out);
        }
    }

    pub(crate) fn read(reader: &mut FieldReader<'_>) -> Result<Self, MalformedField> {
        let start = reader.position();
        let record_bytes = reader.u32("record length")? as usize;
        let version = reader.u8("record version")?;
        if ![RECORD_VERSION, IN_BATCH_VERSION].contains(&version) {
            return Err(reader.malformed("record version"));
        }
        let reason =
            DeadLetterReason::from_number(reader.u8("reason")?).ok_or_else(|| reader.malformed("reason"))?;
        if reader.u8("reserved byte")? != 0 {
            return Err(reader.malformed("reserved byte"));
        }
        if reader.u8("record flags")? != REFERS {
            return Err(reader.malformed("record flags"));
        }
        let record = Self {
            reason,
            topic: TopicId(reader.u32("topic")?),
            queue: QueueId(reader.u32("queue")?),
            offset: QueueOffset(reader.u64("offset")?),
            tag_code: reader.u32("tag code")?,
            attempts: reader.u32("attempts")?,
            physical: PhysicalOffset(reader.u64("physical offset")?),
            record_bytes: reader.u32("message record length")?,
            at: UnixMillis(reader.u64("time")?),
            topic_name: reader.text("topic name")?,
            in_batch: (version == IN_BATCH_VERSION).then(|| InBatch::read(reader, "position")).transpose()?,
        };
        if reader.position() - start != record_bytes {
            return Err(reader.malformed("record length"));
        }
        Ok(record)
    }
}

impl Encoded for DeadLetterRecord {
    fn put(&self, out: &mut BytesMut) {
        Self::put(self, out);
    }

    fn read(reader: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        Self::read(reader)
    }
}

encoded_fields!(InBatch { position, offset, has_mixed_tags });
