//! The commands by which a FIFO consumer group passes the generations of a topic.
//!
//! | Kind | Body |
//! |---|---|
//! | `DrainGeneration` | consumer group u32, topic u32, generation u32, resets u32 |
//! | `HoldMessageGroups` | as `DrainGeneration`, then a list of (order key u64, generation u32) |

use std::collections::BTreeMap;

use crate::encoding::encoded::encoded_fields;
use crate::names::{ConsumerGroupId, Generation, OrderKey, TopicId};

/// A consumer group has consumed everything up to the end of a generation, in all broker groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DrainGeneration {
    pub consumer_group: ConsumerGroupId,
    pub topic: TopicId,
    pub generation: Generation,
    /// How often the consumer group was reset in the topic before the broker groups were asked.
    pub resets: u32,
}

/// Like [`DrainGeneration`], for all message groups but the listed ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldMessageGroups {
    pub drain: DrainGeneration,
    /// The oldest generation in which each has an unconsumed message, in any broker group.
    pub held: BTreeMap<OrderKey, Generation>,
}
encoded_fields!(HoldMessageGroups { drain, held });
encoded_fields!(DrainGeneration { consumer_group, topic, generation, resets });
