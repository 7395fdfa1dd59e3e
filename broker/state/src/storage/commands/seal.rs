//! `SealQueues`, which moves messages to [kept files](crate::storage::kept), and `CopyRecord`, which brings one back.
//! Their fields are encoded in the order of the structs.

use bytes::Bytes;
use ledgermq_common::{PhysicalOffset, QueueId};

use crate::encoding::encoded::encoded_fields;
use crate::encoding::header::HEADER_BYTES;
use crate::names::TopicId;

/// What the kept files of every replica are to have of a queue. No offset ever decreases.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Seal {
    /// The messages below this offset leave the log.
    pub end: u64,
    /// Below this offset, only the last message of each key remains.
    pub clean_end: u64,
    /// Below this offset, tombstones may be removed.
    pub tombstones_end: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SealQueues {
    pub seals: Vec<((TopicId, QueueId), Seal)>,
}

/// Stores a record that is in no queue. A dead letter or a retry refers to it in place of a message in a kept file,
/// whose address differs between replicas and which compaction may remove.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyRecord {
    pub record: Bytes,
}

impl CopyRecord {
    pub(crate) fn record_at(command_at: PhysicalOffset) -> PhysicalOffset {
        PhysicalOffset(command_at.get() + HEADER_BYTES as u64 + 4)
    }
}

encoded_fields!(Seal { end, clean_end, tombstones_end });
encoded_fields!(SealQueues { seals });
encoded_fields!(CopyRecord { record });
