//! The filters that live members of a consumer group have for one topic, while they differ.
//!
//! `SetFilters`: consumer group u32, topic u32, list of filters (text each). With fewer than two the
//! group is in agreement, and nothing is stored.
//!
//! A filter is text as the executor writes it; the state compares and keeps it, and understands none.

use crate::encoding::encoded::encoded_fields;
use crate::names::{ConsumerGroupId, TopicId};

/// What the members of a consumer group want of a topic is this, from the entry on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetFilters {
    pub consumer_group: ConsumerGroupId,
    pub topic: TopicId,
    /// Sorted, each once.
    pub filters: Vec<String>,
}

encoded_fields!(SetFilters { consumer_group, topic, filters });
