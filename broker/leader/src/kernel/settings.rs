//! The configuration of a broker group.

use std::time::Duration;

use ledgermq_broker_config::BrokerConfig;
use ledgermq_common::delay_levels::DelayLevels;

/// What the configuration says about requests.
#[derive(Debug, Clone)]
pub struct Settings {
    pub auto_create_topics: bool,
    pub default_queues: u32,
    /// How far ahead the time of a delayed message may be.
    pub delay_max_ms: u64,
    pub delay_levels: DelayLevels,
    /// What delivered messages name as the host that stored them.
    pub store_host: String,
    pub transactions: TransactionSettings,
    pub retention: RetentionSettings,
    /// Messages are refused where the log has less room than this.
    pub log_room_min_bytes: u64,
    /// How long the filter of a silent member of a consumer group counts, where members differ.
    pub subscription_lapse: Duration,
    pub entry_limits: EntryLimits,
    pub auto_creation: AutoCreation,
    /// 0: forever.
    pub audit_retention_ms: u64,
    pub sessions_memory_bytes: u64,
}

/// What one entry takes at most, so that apply does not hold others up; the rest is for the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryLimits {
    /// Timers that fire.
    pub timers: u32,
    pub letters: usize,
    /// Of records that are carried to the end of the log; a single one may be larger.
    pub carried_bytes: usize,
    pub kept_file_bytes: u64,
    /// Of a subject index in memory, before they are written as a run.
    pub subject_postings: usize,
}

impl Default for EntryLimits {
    fn default() -> Self {
        Self {
            timers: 2_048,
            letters: 256,
            carried_bytes: 1024 * 1024,
            kept_file_bytes: 24 * 1024 * 1024,
            subject_postings: 200_000,
        }
    }
}

/// When producers are asked for the outcome of a transaction they left open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactionSettings {
    /// How long a half waits for its outcome before the first check, unless its producer asks for more.
    pub timeout_ms: u64,
    /// The same for a producer that ends transactions one-way, while the connection that sent the half message is open.
    pub connected_timeout_ms: u64,
    pub check_interval_ms: u64,
    pub checks_max: u32,
}

/// The configured limits on what clients create in one broker group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AutoCreation {
    pub topics_max: u64,
    /// `None`: clients create no consumer groups.
    pub consumer_groups_max: Option<u64>,
    /// `None`: consumer groups do not expire.
    pub idle_expiry: Option<Duration>,
    /// How long a partition group without members keeps its offsets; 0 means for ever.
    pub offsets_retention_ms: u64,
}

impl AutoCreation {
    pub const UNLIMITED: Self = Self {
        topics_max: u64::MAX,
        consumer_groups_max: Some(u64::MAX),
        idle_expiry: None,
        offsets_retention_ms: 0,
    };
}

impl From<&BrokerConfig> for AutoCreation {
    fn from(config: &BrokerConfig) -> Self {
        let groups = &config.consumer_groups;
        // A consumer could not bring an expired group back where it may not create one.
        let expires = groups.auto_create && groups.idle_expiry_s > 0;
        Self {
            topics_max: config.topics.auto_create_max,
            consumer_groups_max: groups.auto_create.then_some(groups.auto_create_max),
            idle_expiry: expires.then(|| Duration::from_secs(groups.idle_expiry_s)),
            offsets_retention_ms: groups.offsets_retention_s * 1_000,
        }
    }
}

/// What the configuration says about keeping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetentionSettings {
    /// How long a topic without a retention of its own keeps its messages; 0: for ever.
    pub retention_ms: u64,
    /// The disk space of the log, beyond which the oldest messages expire; 0: no limit.
    pub log_bytes_max: u64,
    pub check_interval_ms: u64,
    pub segment_bytes: u64,
    pub disk_free_min_bytes: u64,
    /// 0: kept files are not scrubbed.
    pub scrub_interval_ms: u64,
}
