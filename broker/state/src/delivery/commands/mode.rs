//! Commands that change how a consumer group consumes.
//!
//! `SetGroupMode`: consumer group u32, mode u8.
//! `SetPops`: consumer group u32, pops u8.

use crate::encoding::encoded::encoded_fields;
use crate::names::{ConsumerGroupId, GroupMode};

/// See [`mode`](crate::delivery::mode).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetGroupMode {
    pub consumer_group: ConsumerGroupId,
    pub mode: GroupMode,
}

/// Whether members that leave it to the server get messages in place of queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetPops {
    pub consumer_group: ConsumerGroupId,
    pub pops: bool,
}

encoded_fields!(SetGroupMode { consumer_group, mode });
encoded_fields!(SetPops { consumer_group, pops });
