//! Commands of messages that a consumer in offsets mode could not process. What they do:
//! [`retries`](crate::delivery::retries).
//!
//! `SendBack`: the message goes to the retry topic of its consumer group, or to its dead letters.
//!
//! | Offset | Bytes | Field |
//! |---|---|---|
//! | 12 | 4 | consumer group |
//! | 16 | 8 | physical offset of the record that the consumer had |
//! | 24 | 8 | last reset of the group in the queue from which it had it |
//! | 32 | 8 | delay, ms |
//! | 40 | 9 | perhaps a dead letter that is given back: its offset |
//! | 49 | … | what refers to the message, as in a dead-letter queue ([`DeadLetterRecord`]) |
//!
//! `TakeRetries`: consumer group u32, list of (offset in the retry topic u64, topic u32, queue u32, offset u64,
//! attempts u32).
//!
//! `CarryRetry`: delivery time u64, physical offset u64 at which the retry was first stored, and at offset 28 its new
//! reference.

use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset, ResetMark};

use crate::encoding::encoded::encoded_fields;
use crate::message::reference::DeadLetterRecord;
use crate::names::{ConsumerGroupId, TopicId};

/// Where the reference lies in the command.
pub(crate) const REFERENCE_AT: u64 = 49;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SendBack {
    pub consumer_group: ConsumerGroupId,
    /// With the next field this is one failure, however often it is told.
    pub delivered: PhysicalOffset,
    pub reset: ResetMark,
    pub delay_ms: u64,
    pub letter: Option<QueueOffset>,
    /// Its reason says where it goes.
    pub reference: DeadLetterRecord,
}

/// A group has leases again: what is in its retry topic is delivered by them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TakeRetries {
    pub consumer_group: ConsumerGroupId,
    pub retries: Vec<TakenRetry>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TakenRetry {
    /// In the retry topic.
    pub retry: QueueOffset,
    pub topic: TopicId,
    pub queue: QueueId,
    pub offset: QueueOffset,
    pub attempts: u32,
}

encoded_fields!(SendBack { consumer_group, delivered, reset, delay_ms, letter, reference });
encoded_fields!(TakeRetries { consumer_group, retries });
encoded_fields!(TakenRetry { retry, topic, queue, offset, attempts });
