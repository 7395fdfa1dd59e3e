//! `SetTopicRetention`: topic u32, own u8, retention u64 ms (0: for ever). Also the values of an expiry that features see.

use bytes::{BufMut, BytesMut};

use crate::encoding::encoded::{Encoded, encoded_fields};
use crate::encoding::wire::{FieldReader, MalformedField};
use crate::names::TopicId;

/// How long a topic keeps its messages; the least a leader may go by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicRetention {
    /// The topic's own; otherwise the broker's default.
    pub is_own: bool,
    /// 0: for ever.
    pub retention_ms: u64,
}

/// Why messages go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpiryCause {
    /// They are older than their topic keeps them.
    Time,
    /// The log is larger than the broker keeps it.
    Size,
    /// A client asked for it. From [`PARTITION_CATALOG`](ledgermq_common::features::PARTITION_CATALOG) on.
    Request,
    /// The queue exceeds this `retention.bytes`, which is active only from
    /// [`PARTITION_RETENTION`](ledgermq_common::features::PARTITION_RETENTION) on.
    QueueSize(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetTopicRetention {
    pub topic: TopicId,
    /// `None`: the broker's default; 0: for ever.
    pub retention_ms: Option<u64>,
}

impl Encoded for ExpiryCause {
    fn put(&self, out: &mut BytesMut) {
        match *self {
            Self::Time => out.put_u8(1),
            Self::Size => out.put_u8(2),
            Self::Request => out.put_u8(3),
            Self::QueueSize(limit) => {
                out.put_u8(4);
                out.put_u64_le(limit);
            }
        }
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        match reader.u8(field)? {
            1 => Ok(Self::Time),
            2 => Ok(Self::Size),
            3 => Ok(Self::Request),
            4 => reader.u64(field).map(Self::QueueSize),
            _ => Err(reader.malformed(field)),
        }
    }
}

encoded_fields!(TopicRetention { is_own, retention_ms });
encoded_fields!(SetTopicRetention { topic, retention_ms });
