//! Commands of delayed messages.
//!
//! `AppendDelayed`: as `AppendMessages`, with a delivery time before each record.
//!
//! | Offset | Bytes | Field |
//! |---|---|---|
//! | 12 | 4 | topic |
//! | 16 | 4 | count of messages |
//! | 20 | … | that many: delivery time u64 ms, message record (see [`message`](crate::message::record)) |
//!
//! `FireTimers`: through u64 ms, timers at most u32.
//! `RecallTimer`: delivery time u64 ms, physical offset u64.
//!
//! `CarryRetry` stores a waiting retry again. Its fields are encoded in the order of the struct.

use bytes::{BufMut, Bytes, BytesMut};
use ledgermq_common::PhysicalOffset;
use ledgermq_common::clock::UnixMillis;

use crate::encoding::encoded::encoded_fields;
use crate::encoding::header::{Body, CommandError, HEADER_BYTES, Kind, put_header};
use crate::encoding::wire::{FieldReader, put_count};
use crate::message::append::AppendedMessage;
use crate::message::record::{RECORD_HEADER_BYTES, ToRecord};
use crate::message::reference::DeadLetterRecord;
use crate::names::TopicId;

const FIXED_BYTES: usize = HEADER_BYTES + 8;
const TIME_BYTES: usize = 8;

/// Length of the command [`encode_delayed`] makes, for checking it against the limit before.
pub fn encoded_delayed_bytes(messages: &[(UnixMillis, impl ToRecord)]) -> usize {
    let records = messages.iter().map(|(_, message)| TIME_BYTES + message.record().bytes());
    FIXED_BYTES + records.sum::<usize>()
}

/// Encodes the command that stores `messages` until their delivery times; each body is copied once.
pub fn encode_delayed(
    stamped_at: UnixMillis,
    topic: TopicId,
    messages: &[(UnixMillis, impl ToRecord)],
) -> Bytes {
    let bytes = encoded_delayed_bytes(messages);
    let mut out = BytesMut::with_capacity(bytes);
    put_header(&mut out, Kind::AppendDelayed, stamped_at);
    out.put_u32_le(topic.get());
    put_count(&mut out, messages.len());
    for (deliver_at, message) in messages {
        out.put_u64_le(deliver_at.get());
        message.record().put(&mut out, topic);
    }
    assert_eq!(out.len(), bytes, "delayed append command length");
    out.freeze()
}

#[derive(Debug, Clone, PartialEq)]
pub struct AppendDelayed {
    pub topic: TopicId,
    pub messages: Vec<(UnixMillis, AppendedMessage)>,
}

/// Makes messages visible whose time has come, oldest delivery time first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FireTimers {
    /// The leader's clock; apply never goes beyond log time, whatever stands here.
    pub through: UnixMillis,
    pub max: u32,
}

/// Takes a delayed message out, unless its time has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecallTimer {
    pub deliver_at: UnixMillis,
    pub physical: PhysicalOffset,
}

impl Body for AppendDelayed {
    fn put(&self, out: &mut BytesMut) {
        out.put_u32_le(self.topic.get());
        put_count(out, self.messages.len());
        for (deliver_at, message) in &self.messages {
            out.put_u64_le(deliver_at.get());
            assert_eq!(out.len(), message.record_at as usize, "record position");
            out.put_slice(&message.record);
        }
    }

    fn read(reader: &mut FieldReader<'_>) -> Result<Self, CommandError> {
        let topic = TopicId(reader.u32("topic")?);
        let count = reader.count(TIME_BYTES + RECORD_HEADER_BYTES, "message count")?;
        let mut messages = Vec::with_capacity(count);
        for _ in 0..count {
            let deliver_at = UnixMillis(reader.u64("delivery time")?);
            messages.push((deliver_at, AppendedMessage::read(reader, topic)?));
        }
        Ok(Self { topic, messages })
    }
}

encoded_fields!(FireTimers { through, max });
encoded_fields!(RecallTimer { deliver_at, physical });
pub(super) const CARRIED_REFERENCE_AT: u64 = 28;

/// Stores a waiting retry again, with a reference to a copy of its message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CarryRetry {
    pub deliver_at: UnixMillis,
    pub identity: PhysicalOffset,
    pub reference: DeadLetterRecord,
}
encoded_fields!(CarryRetry { deliver_at, identity, reference });
