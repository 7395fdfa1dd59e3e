//! The section `[consumer_groups]`.

use serde::{Deserialize, Serialize};

use crate::{InvalidValue, RETENTION_S_MAX, within};

pub(crate) const SOURCE: &str = include_str!("consumer_groups.rs");

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ConsumerGroupsSection {
    /// Create an unknown consumer group when its first consumer arrives (RocketMQ's
    /// `autoCreateSubscriptionGroup`). If `false`, only `ledgermq admin group set` creates consumer groups,
    /// and they never expire. Kafka's groups are always created by their consumers.
    pub auto_create: bool,
    /// Automatic creation stops when a broker group has this many consumer groups. Administrators can still
    /// create more.
    pub auto_create_max: u64,
    /// An automatically created consumer group is deleted after this long without a request, if it has no
    /// settings, no committed offsets and no progress in retained messages. 0 disables expiry.
    pub idle_expiry_s: u64,
    /// A consumer group of Kafka clients is deleted with its offsets when it has had no member and no commit
    /// for this long (Kafka's `offsets.retention.minutes`). 0 keeps it.
    pub offsets_retention_s: u64,
}

impl Default for ConsumerGroupsSection {
    fn default() -> Self {
        Self {
            auto_create: true,
            auto_create_max: 50_000,
            idle_expiry_s: 3_600,
            offsets_retention_s: 604_800,
        }
    }
}

impl ConsumerGroupsSection {
    pub(crate) fn validate(&self) -> Result<(), InvalidValue> {
        within("consumer_groups.auto_create_max", self.auto_create_max, 1, 10_000_000)?;
        within("consumer_groups.offsets_retention_s", self.offsets_retention_s, 0, RETENTION_S_MAX)?;
        within("consumer_groups.idle_expiry_s", self.idle_expiry_s, 0, RETENTION_S_MAX)
    }
}
