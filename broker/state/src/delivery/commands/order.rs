//! `LeaseInOrder`: the lease command of consumer groups that consume in order.
//!
//! | Bytes | Field |
//! |---|---|
//! | 4 | consumer group |
//! | 4 | topic |
//! | 8 | client |
//! | 8 | invisible duration, ms |
//! | 1 | auto-renew |
//! | 2 + n | attempt id of the request, empty without one |
//! | … | list of parts: queue u32, then a list of messages and a list of offsets to pass over |
//!
//! Message: offset u64, order key u64, delivered before u8. Messages stand in the order of their
//! offsets. The order key comes from the message's group, which only the leader reads: apply knows
//! the keys of what is leased and keeps the promise with them.

use ledgermq_common::{QueueId, QueueOffset};

use crate::encoding::encoded::encoded_fields;
use crate::names::{ClientHash, ConsumerGroupId, OrderKey, TopicId};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseInOrder {
    pub consumer_group: ConsumerGroupId,
    pub topic: TopicId,
    pub client: ClientHash,
    pub invisible_ms: u64,
    pub auto_renew: bool,
    pub attempt_id: String,
    pub parts: Vec<OrderedPart>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OrderedPart {
    pub queue: QueueId,
    pub messages: Vec<OrderedMessage>,
    /// What does not match the group's filter: consumed.
    pub pass_over: Vec<QueueOffset>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OrderedMessage {
    pub offset: QueueOffset,
    pub order: OrderKey,
    /// Its lease ended; otherwise it was never delivered.
    pub again: bool,
}

encoded_fields!(LeaseInOrder { consumer_group, topic, client, invisible_ms, auto_renew, attempt_id, parts });
encoded_fields!(OrderedPart { queue, messages, pass_over });
encoded_fields!(OrderedMessage { offset, order, again });
