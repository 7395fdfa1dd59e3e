//! Commands of retention: what leaves the queues, what is carried to the end of the log, and up to
//! where the log may be released.
//!
//! `ExpireMessages`: topic u32, stored before u64 ms, cause u8 (1 time, 2 size of the log, 3 request,
//! 4 size of the queue, followed by its limit u64), retention of the plan (own u8, u64 ms), list of (queue u32, new minimum u64).
//! `ReleaseLog`: physical offset u64.
//!
//! `CarryRecords`: a list of records that are owed and would pin the log where they lie.
//!
//! | Bytes | Field |
//! |---|---|
//! | 1 | what is owed: 1 an undecided half, 2 a pending timer |
//! | 8 | its identity: the physical offset it was first stored at |
//! | 8 | delivery time of a timer, ms; 0 for a half |
//! | 4 | topic |
//! | … | the message record, as it was |

use bytes::{BufMut, Bytes, BytesMut};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{PhysicalOffset, QueueId};

use crate::encoding::encoded::encoded_fields;
use crate::encoding::header::{Body, CommandError, HEADER_BYTES, Kind, put_header};
use crate::encoding::wire::{FieldReader, put_count};
use crate::kernel::commands::retention::{ExpiryCause, TopicRetention};
use crate::kernel::references::Owed;
use crate::message::append::AppendedMessage;
use crate::message::record::RECORD_HEADER_BYTES;
use crate::names::TopicId;

const CARRIED_HEAD_BYTES: usize = 21;

/// Moves the minimum of queues of one topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpireMessages {
    pub topic: TopicId,
    /// Only messages that became visible before go.
    pub stored_before: UnixMillis,
    pub cause: ExpiryCause,
    /// What the leader went by; apply does nothing if that is not true any more.
    pub retention: TopicRetention,
    pub queues: Vec<(QueueId, u64)>,
}

/// Nothing below is referred to any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReleaseLog {
    pub below: PhysicalOffset,
}

#[derive(Debug, Clone, PartialEq)]
pub struct CarriedRecord {
    pub owed: Owed,
    pub topic: TopicId,
    pub message: AppendedMessage,
}

#[derive(Debug, Clone, PartialEq)]
pub struct CarryRecords {
    pub records: Vec<CarriedRecord>,
}

/// Encodes the command that stores `records` once more, byte for byte.
pub fn encode_carried(stamped_at: UnixMillis, records: &[(Owed, TopicId, Bytes)]) -> Bytes {
    let bytes = records.iter().map(|(_, _, record)| CARRIED_HEAD_BYTES + record.len()).sum::<usize>();
    let mut out = BytesMut::with_capacity(HEADER_BYTES + 4 + bytes);
    put_header(&mut out, Kind::CarryRecords, stamped_at);
    put_count(&mut out, records.len());
    for (owed, topic, record) in records {
        put_head(&mut out, *owed, *topic);
        out.put_slice(record);
    }
    out.freeze()
}

fn put_head(out: &mut BytesMut, owed: Owed, topic: TopicId) {
    let (kind, id, deliver_at) = match owed {
        Owed::Half(id) => (1, id, UnixMillis(0)),
        Owed::Timer(deliver_at, id) => (2, id, deliver_at),
    };
    out.put_u8(kind);
    out.put_u64_le(id.get());
    out.put_u64_le(deliver_at.get());
    out.put_u32_le(topic.get());
}
encoded_fields!(ExpireMessages { topic, stored_before, cause, retention, queues });
encoded_fields!(ReleaseLog { below });

impl Body for CarryRecords {
    fn put(&self, out: &mut BytesMut) {
        put_count(out, self.records.len());
        for carried in &self.records {
            put_head(out, carried.owed, carried.topic);
            assert_eq!(out.len(), carried.message.record_at as usize, "record position");
            out.put_slice(&carried.message.record);
        }
    }

    fn read(reader: &mut FieldReader<'_>) -> Result<Self, CommandError> {
        let count = reader.count(CARRIED_HEAD_BYTES + RECORD_HEADER_BYTES, "record count")?;
        let mut records = Vec::with_capacity(count);
        for _ in 0..count {
            let kind = reader.u8("record kind")?;
            let id = PhysicalOffset(reader.u64("identity")?);
            let deliver_at = UnixMillis(reader.u64("delivery time")?);
            let owed = match kind {
                1 => Owed::Half(id),
                2 => Owed::Timer(deliver_at, id),
                _ => return Err(reader.malformed("record kind").into()),
            };
            let topic = TopicId(reader.u32("topic")?);
            records.push(CarriedRecord { owed, topic, message: AppendedMessage::read(reader, topic)? });
        }
        Ok(Self { records })
    }
}
