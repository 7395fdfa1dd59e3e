//! The section `[topics]`.

use ledgermq_common::delay_levels::{self, DelayLevels};
use ledgermq_common::limits;
use ledgermq_common::topic_config::RETENTION_S_DEFAULT;
use ledgermq_edge::request::validate::{DELIVERY_DELAY_MS_DEFAULT, DELIVERY_DELAY_MS_MAX};
use serde::{Deserialize, Serialize};

use crate::{InvalidValue, RETENTION_S_MAX, refused, within};

pub(crate) const SOURCE: &str = include_str!("topics.rs");

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TopicsSection {
    /// Create an unknown topic on the first send to it. Of the consumers, only Kafka's can ask for the same.
    pub auto_create: bool,
    /// Automatic creation stops when a broker group has this many topics. Administrators can still create
    /// more.
    pub auto_create_max: u64,
    /// Default number of queues of a new topic in each broker group.
    pub default_queues: u32,
    /// Maximum delay of a delayed message.
    pub delay_max_s: u64,
    /// The delays of levels 1, 2, 3 and so on, separated by spaces (RocketMQ's `messageDelayLevel`). They apply to
    /// delayed sends and to retries of RocketMQ 4 consumers. Use the same value on every broker.
    pub delay_levels: String,
    /// How long messages are retained after they become visible, consumed or not. 0 retains them forever.
    /// `ledgermq admin topic set` overrides it for a topic.
    pub retention_s: u64,
    /// Disk space for the log segments of each broker group, including the preallocated one. The oldest
    /// messages are deleted to stay within it, regardless of their topic's retention. 0 means unlimited.
    pub retention_bytes: u64,
    /// Interval between the retention checks of a broker group's leader.
    pub retention_check_ms: u64,
    /// Applies when members of a consumer group subscribe to a topic with different filters: how long
    /// messages that match an inactive member's filter are kept for that member.
    pub subscription_lapse_ms: u64,
}

impl Default for TopicsSection {
    fn default() -> Self {
        Self {
            auto_create: false,
            auto_create_max: 100_000,
            default_queues: 8,
            delay_max_s: DELIVERY_DELAY_MS_DEFAULT / 1000,
            delay_levels: delay_levels::DEFAULT.to_owned(),
            retention_s: RETENTION_S_DEFAULT,
            retention_bytes: 0,
            retention_check_ms: 10_000,
            subscription_lapse_ms: limits::CLIENT_EXPIRY_MS,
        }
    }
}

impl TopicsSection {
    pub fn parse_delay_levels(&self) -> Result<DelayLevels, InvalidValue> {
        let invalid = |reason: String| refused("topics.delay_levels", &self.delay_levels, reason);
        match self.delay_levels.parse::<DelayLevels>() {
            Ok(levels) if levels.longest_ms() > DELIVERY_DELAY_MS_MAX as u64 => {
                invalid("the delay of a level must be at most 366d".to_owned())
            }
            Ok(levels) => Ok(levels),
            Err(error) => invalid(error.to_string()),
        }
    }

    pub(crate) fn validate(&self, segment_size_bytes: u64) -> Result<(), InvalidValue> {
        within("topics.auto_create_max", self.auto_create_max, 1, 10_000_000)?;
        within(
            "topics.default_queues",
            u64::from(self.default_queues),
            1,
            u64::from(limits::TOPIC_QUEUES_MAX),
        )?;
        within("topics.retention_s", self.retention_s, 0, RETENTION_S_MAX)?;
        within("topics.retention_check_ms", self.retention_check_ms, 100, 3_600_000)?;
        within("topics.subscription_lapse_ms", self.subscription_lapse_ms, 1_000, 3_600_000)?;
        if self.retention_bytes != 0 {
            let bytes_min = 4 * segment_size_bytes;
            within("topics.retention_bytes", self.retention_bytes, bytes_min, u64::MAX)?;
        }
        self.parse_delay_levels()?;
        within("topics.delay_max_s", self.delay_max_s, 1, DELIVERY_DELAY_MS_MAX as u64 / 1000)
    }
}
