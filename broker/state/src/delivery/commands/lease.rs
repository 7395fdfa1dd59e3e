//! Commands of the delivery of messages: leases and what ends or moves them.
//!
//! `LeaseMessages`
//!
//! | Bytes | Field |
//! |---|---|
//! | 4 | consumer group |
//! | 4 | topic |
//! | 8 | client |
//! | 8 | invisible duration, ms |
//! | 1 | auto-renew |
//! | 2 + n | attempt id of the request, empty without one |
//! | … | list of parts: queue u32, from u64, to u64, then lists of u64 offsets: take, redeliver, finish |
//!
//! `AckMessages`: consumer group u32, topic u32, list of (queue u32, offset u64, epoch u64).
//! `ChangeInvisible`: consumer group u32, topic u32, queue u32, offset u64, epoch u64, invisible ms u64.
//! `DetachLease`: as `ChangeInvisible`; a later `ReleaseClient` does not shorten the lease.
//! `ExtendLeases`: list of (consumer group u32, topic u32, queue u32, offset u64, epoch u64,
//! invisible ms u64, keep renewing u8).
//! `ReleaseClient`: consumer group u32, client u64.

use ledgermq_common::{QueueId, QueueOffset};

use crate::encoding::encoded::encoded_fields;
use crate::names::{ClientHash, ConsumerGroupId, DeliveryEpoch, TopicId};

/// Gives messages to a client for `invisible_ms` from the log time of the entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseMessages {
    pub consumer_group: ConsumerGroupId,
    pub topic: TopicId,
    pub client: ClientHash,
    pub invisible_ms: u64,
    pub auto_renew: bool,
    /// The client's name for the request; ordered groups will need it to repeat a lost answer.
    pub attempt_id: String,
    pub parts: Vec<LeasePart>,
}

/// What the leader examined of one queue, and what it took.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeasePart {
    pub queue: QueueId,
    /// The examined range of messages the group has not seen: `from..to`. What lies inside and is
    /// not in `take` does not match the group's filter and counts as consumed.
    pub from: QueueOffset,
    pub to: QueueOffset,
    pub take: Vec<QueueOffset>,
    /// Messages delivered before whose lease ended.
    pub redeliver: Vec<QueueOffset>,
    /// Messages delivered before whose lease ended and which no longer match: consumed.
    pub finish: Vec<QueueOffset>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AckMessages {
    pub consumer_group: ConsumerGroupId,
    pub topic: TopicId,
    pub entries: Vec<AckEntry>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AckEntry {
    pub queue: QueueId,
    pub offset: QueueOffset,
    pub epoch: DeliveryEpoch,
}

/// Moves the end of one lease to `invisible_ms` from the log time of the entry; ends auto-renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeInvisible {
    pub consumer_group: ConsumerGroupId,
    pub topic: TopicId,
    pub queue: QueueId,
    pub offset: QueueOffset,
    pub epoch: DeliveryEpoch,
    pub invisible_ms: u64,
}

/// Renewals by the leader on behalf of living clients, of any consumer groups and topics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExtendLeases {
    pub extensions: Vec<LeaseExtension>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseExtension {
    pub consumer_group: ConsumerGroupId,
    pub topic: TopicId,
    pub queue: QueueId,
    pub offset: QueueOffset,
    pub epoch: DeliveryEpoch,
    /// From the log time of the entry. A lease is never made shorter by an extension.
    pub invisible_ms: u64,
    pub keep_renewing: bool,
}

/// A client of a consumer group ended: what it holds becomes visible soon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReleaseClient {
    pub consumer_group: ConsumerGroupId,
    pub client: ClientHash,
}

encoded_fields!(LeaseMessages { consumer_group, topic, client, invisible_ms, auto_renew, attempt_id, parts });
encoded_fields!(LeasePart { queue, from, to, take, redeliver, finish });
encoded_fields!(AckMessages { consumer_group, topic, entries });
encoded_fields!(AckEntry { queue, offset, epoch });
encoded_fields!(ChangeInvisible { consumer_group, topic, queue, offset, epoch, invisible_ms });
encoded_fields!(ExtendLeases { extensions });
encoded_fields!(LeaseExtension { consumer_group, topic, queue, offset, epoch, invisible_ms, keep_renewing });
encoded_fields!(ReleaseClient { consumer_group, client });
