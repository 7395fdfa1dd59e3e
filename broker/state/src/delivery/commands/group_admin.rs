//! Administrative changes of a consumer group.
//!
//! | Command | Fields |
//! |---|---|
//! | `ForbidTopic` | consumer group u32, topic name, forbidden u8 |
//! | `ClearConsumerGroup` | consumer group u32, with offsets u8 |

use crate::encoding::encoded::encoded_fields;
use crate::names::ConsumerGroupId;

/// Forbids or allows a consumer group to read a topic, which need not exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForbidTopic {
    pub consumer_group: ConsumerGroupId,
    pub topic: String,
    pub forbidden: bool,
}

/// Removes the forbidden topics of a consumer group, and optionally its committed offsets. Its members stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClearConsumerGroup {
    pub consumer_group: ConsumerGroupId,
    pub with_offsets: bool,
}

encoded_fields!(ForbidTopic { consumer_group, topic, forbidden });
encoded_fields!(ClearConsumerGroup { consumer_group, with_offsets });
