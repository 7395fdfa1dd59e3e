//! Requests about one consumer group in one broker group: retries, first offsets and options.

use ledgermq_common::group_options::GroupOptions;
use ledgermq_common::{ConsumerGroupName, PhysicalOffset, QueueId, QueueOffset, TopicName};

/// A message that a consumer which commits offsets could not process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SendBack {
    pub consumer_group: ConsumerGroupName,
    /// Of the record that was delivered.
    pub physical: PhysicalOffset,
    /// A delay level; 0 for the backoff of the group; negative for the dead-letter topic.
    pub delay_level: i32,
    /// Overrides the limit of the group.
    pub retries_max: Option<u32>,
}

/// Looks up the receipt handle of a delivery, for a client that keeps only its [mark](ReceiptHandle::mark).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FindDelivery {
    pub consumer_group: ConsumerGroupName,
    pub topic: TopicName,
    pub queue: QueueId,
    pub offset: QueueOffset,
    pub mark: u32,
}

/// Positions a consumer group with leases in a topic in which it has no offset yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitOffsets {
    pub consumer_group: ConsumerGroupName,
    pub topic: TopicName,
    /// Skips a backlog that is old.
    pub from_end: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetGroupOptions {
    pub consumer_group: ConsumerGroupName,
    pub options: GroupOptions,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListGroupOptions {
    /// Empty for all groups whose options are not the default.
    pub consumer_group: String,
    /// [`GroupOptionsPage::next`] of the previous page; 0 for the first.
    pub from: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupOptionsPage {
    pub groups: Vec<(String, GroupOptions)>,
    pub next: Option<u32>,
}
