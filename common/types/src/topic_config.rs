//! The settings of a topic: the table that defines them, and the record that holds their values (ADR 0055).
//!
//! Commands, stored records, the peer protocol, the admin API and the command line carry settings as text by key.
//! A new setting is therefore one row of the table below, plus the code that reads it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::FeatureLevel;
use crate::features::{COMPACTION, PARTITION_RETENTION, RECORD_BATCHES, TOPIC_CONFIG};
use crate::limits::{RETENTION_S_MAX, TOPIC_QUEUES_MAX};
use crate::message::MessageType;
use crate::names::excerpt;
use Effect::{Derived, Enforced, Stored};
use Kind::{Choice, Limit, Number, Ratio, Text, Time};

macro_rules! settings {
    ($($name:ident: $key:literal, $kind:expr, $default:literal, $effect:expr, $description:literal;)*) => {
        $(
            #[doc = $description]
            pub const $name: Setting =
                Setting { key: $key, kind: $kind, default: $default, effect: $effect, description: $description };
        )*
        pub const SETTINGS: &[Setting] = &[$($name),*];
    };
}
pub(crate) use settings;

// NAME: key, valid values, default, effect, description. Keys are stored, so a released key never changes.
settings! {
    MESSAGE_TYPE: "message.type",
        Choice(&["NORMAL", "FIFO", "DELAY", "TRANSACTION", "PRIORITY", "LITE", "MIXED", "UNSPECIFIED"]),
        "NORMAL", Enforced(TOPIC_CONFIG),
        "The message type that the topic accepts, in all broker groups. UNSPECIFIED means NORMAL. MIXED is a NORMAL topic that takes every type except LITE.";
    MIXED: "mixed", BOOLEAN, "false", Derived,
        "Whether the topic also accepts delayed and transactional messages. A RocketMQ 4 producer turns it on.";
    READ_QUEUES: "read.queues", Number(0, TOPIC_QUEUES_MAX as i64), "", Enforced(TOPIC_CONFIG),
        "The number of queues that consumers read; by default all. Messages in the others are kept but hidden.";
    WRITE_QUEUES: "write.queues", Number(0, TOPIC_QUEUES_MAX as i64), "", Enforced(TOPIC_CONFIG),
        "The number of queues that producers write; by default all. For a FIFO topic, in all broker groups.";
    PERM: "perm", Number(0, u8::MAX as i64), "6", Enforced(TOPIC_CONFIG),
        "The permission: 6 read and write, 4 read only, 2 write only, 0 neither.";
    RETENTION_MS: "retention.ms", Limit(RETENTION_S_MAX as i64 * 1_000), "", Enforced(TOPIC_CONFIG),
        "How long messages are kept, consumed or not; by default the broker's topics.retention_s.";
    LITE_EXPIRATION: "lite.topic.expiration", Number(-1, 43_200), "-1", Enforced(TOPIC_CONFIG),
        "The minutes after which an idle lite topic expires; 0 and -1 mean never.";
    CLEANUP_POLICY: "cleanup.policy",
        Choice(&["DELETE", "COMPACTION", "delete", "compact", "compact,delete", "delete,compact"]),
        "DELETE", Enforced(COMPACTION),
        "Whether messages expire by age (delete), whether the latest one of each key is kept (compact), or both.";
    DELETE_RETENTION_MS: "delete.retention.ms", Number(0, i64::MAX), "86400000", Enforced(COMPACTION),
        "How long a tombstone is kept after compaction has removed the earlier messages of its key.";
    MIN_COMPACTION_LAG_MS: "min.compaction.lag.ms", Number(0, i64::MAX), "0", Enforced(COMPACTION),
        "Compaction ignores messages that were stored less than this long ago.";
    MAX_COMPACTION_LAG_MS: "max.compaction.lag.ms", Number(1, i64::MAX), "9223372036854775807", Enforced(COMPACTION),
        "A queue is compacted, however little it has grown, once a message has waited this long for it.";
    BATCH_RECORDS: "batch.records", BOOLEAN, "true", Enforced(RECORD_BATCHES),
        "Whether a send of 16 or more messages is stored as one record, which is deduplicated only as a whole.";
    QUEUE_TYPE: "queue.type", Choice(&["SimpleCQ", "BatchCQ"]), "SimpleCQ", Stored,
        "RocketMQ's ConsumeQueue format.";
    RESERVE_TIME: "reserve.time", Number(-1, i64::MAX), "-1", Stored,
        "RocketMQ's retention in tiered storage, in hours.";
    ORDER: "order", BOOLEAN, "false", Stored,
        "RocketMQ's order flag. Ordering is determined by message.type.";
    SYS_FLAG: "sys.flag", Number(i32::MIN as i64, i32::MAX as i64), "0", Stored,
        "RocketMQ's topicSysFlag.";
    FILTER_TYPE: "filter.type", Choice(&["SINGLE_TAG", "MULTI_TAG"]), "SINGLE_TAG", Stored,
        "RocketMQ's topicFilterType.";
    MAX_MESSAGE_BYTES: "max.message.bytes", Number(0, INT_MAX), "", Enforced(TOPIC_CONFIG),
        "The largest record batch that Kafka producers may send; by default the broker's limit.";
    MESSAGE_TIMESTAMP_TYPE: "message.timestamp.type", Choice(&["CreateTime", "LogAppendTime"]), "CreateTime",
        Enforced(TOPIC_CONFIG), "Whether Kafka consumers see the timestamps of the producers or those of the broker.";
    COMPRESSION_TYPE: "compression.type", Choice(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
        "producer",
        Enforced(TOPIC_CONFIG), "The codec with which the batches of Kafka producers are stored.";
    GZIP_LEVEL: "compression.gzip.level", Number(-1, 9), "-1", Stored, "Kafka's gzip level.";
    LZ4_LEVEL: "compression.lz4.level", Number(1, 17), "9", Stored, "Kafka's lz4 level.";
    ZSTD_LEVEL: "compression.zstd.level", Number(-131_072, 22), "3", Stored, "Kafka's zstd level.";
    FILE_DELETE_DELAY_MS: "file.delete.delay.ms", Number(0, i64::MAX), "60000", Stored,
        "Kafka's delay before it deletes a segment.";
    FLUSH_MESSAGES: "flush.messages", Number(1, i64::MAX), "1", Stored,
        "Kafka's messages between two syncs. Every message is synced before it is acknowledged.";
    FLUSH_MS: "flush.ms", Number(0, i64::MAX), "0", Stored, "Kafka's time between two syncs.";
    FOLLOWER_THROTTLED_REPLICAS: "follower.replication.throttled.replicas", Text(1_024), "", Stored,
        "Kafka's throttled followers.";
    LEADER_THROTTLED_REPLICAS: "leader.replication.throttled.replicas", Text(1_024), "", Stored,
        "Kafka's throttled leaders.";
    INDEX_INTERVAL_BYTES: "index.interval.bytes", Number(0, INT_MAX), "4096", Stored, "Kafka's index density.";
    LOCAL_RETENTION_BYTES: "local.retention.bytes", Number(-2, i64::MAX), "-2", Stored,
        "Kafka's local retention with tiered storage, by size.";
    LOCAL_RETENTION_MS: "local.retention.ms", Number(-2, i64::MAX), "-2", Stored,
        "Kafka's local retention with tiered storage, by time.";
    TIMESTAMP_AFTER_MAX_MS: "message.timestamp.after.max.ms", Number(0, i64::MAX), "9223372036854775807", Enforced(TOPIC_CONFIG),
        "How far the timestamp of a Kafka producer may be ahead of the broker's clock.";
    TIMESTAMP_BEFORE_MAX_MS: "message.timestamp.before.max.ms", Number(0, i64::MAX), "9223372036854775807", Enforced(TOPIC_CONFIG),
        "How far the timestamp of a Kafka producer may be behind the broker's clock.";
    MIN_CLEANABLE_DIRTY_RATIO: "min.cleanable.dirty.ratio", Ratio, "0.33", Enforced(COMPACTION),
        "The share of a queue that must be uncompacted before it is compacted.";
    MIN_INSYNC_REPLICAS: "min.insync.replicas", Number(1, INT_MAX), "1", Enforced(TOPIC_CONFIG),
        "The replicas that must be reachable for a Kafka write with acks=all. It always needs a majority.";
    PREALLOCATE: "preallocate", BOOLEAN, "false", Stored, "Kafka's preallocation of segments.";
    REMOTE_STORAGE_ENABLE: "remote.storage.enable", Choice(&["false"]), "false", Stored,
        "Kafka's tiered storage, which is not supported.";
    RETENTION_BYTES: "retention.bytes", Number(i64::MIN, i64::MAX), "-1", Enforced(TOPIC_CONFIG),
        "The oldest segment.bytes of a queue are deleted whenever this many bytes follow them; negative means never.";
    RETENTION_BYTES_ACTIVE: "retention.bytes.active", BOOLEAN, "false", Enforced(PARTITION_RETENTION),
        "Whether retention.bytes has an effect. Setting that turns this on; earlier releases only stored it.";
    RETENTION_WEEK: "retention.week", BOOLEAN, "false", Enforced(PARTITION_RETENTION),
        "Whether a topics.retention_s of 72 hours means 168 for this topic. It is on if a Kafka client created it.";
    REMOTE_COPY_DISABLE: "remote.log.copy.disable", BOOLEAN, "false", Stored, "Kafka's pause of tiered storage.";
    REMOTE_DELETE_ON_DISABLE: "remote.log.delete.on.disable", BOOLEAN, "false", Stored,
        "Kafka's deletion of tiered data when tiered storage is turned off.";
    REMOTE_COPY_LAG_MS: "remote.copy.lag.ms", Number(-1, i64::MAX), "0", Stored,
        "Kafka's delay of tiered storage, by time.";
    REMOTE_COPY_LAG_BYTES: "remote.copy.lag.bytes", Number(-1, i64::MAX), "-1", Stored,
        "Kafka's delay of tiered storage, by size.";
    MAX_DECOMPRESSED_BYTES: "max.decompressed.message.bytes", Number(1, INT_MAX), "2147483639", Enforced(TOPIC_CONFIG),
        "The largest key, value and headers of a record in a compressed batch of a Kafka producer.";
    DEAD_LETTER_GROUP_ENABLE: "errors.deadletterqueue.group.enable", BOOLEAN, "false", Stored,
        "Kafka's use of the topic for the dead letters of share groups, which are not supported.";
    SEGMENT_BYTES: "segment.bytes", Number(14, INT_MAX), "1073741824", Enforced(COMPACTION),
        "Compaction spares at most this many of the newest bytes of a queue. Also the step of retention.bytes.";
    SEGMENT_INDEX_BYTES: "segment.index.bytes", Number(4, INT_MAX), "10485760", Stored, "Kafka's index size.";
    SEGMENT_JITTER_MS: "segment.jitter.ms", Number(0, i64::MAX), "0", Stored, "Kafka's jitter of segment.ms.";
    SEGMENT_MS: "segment.ms", Number(1, i64::MAX), "604800000", Enforced(COMPACTION),
        "Compaction spares the newest messages of a queue for at most this long.";
    UNCLEAN_LEADER_ELECTION: "unclean.leader.election.enable", BOOLEAN, "false", Stored,
        "Kafka's election of a replica that lacks messages. Such a replica is never elected.";
}

/// The default of `topics.retention_s`, which is RocketMQ's.
pub const RETENTION_S_DEFAULT: u64 = 72 * 3_600;
const WEEK_MS: u64 = 168 * 3_600_000;

/// The bits of [`PERM`].
pub mod perm {
    pub const READ: u8 = 4;
    pub const WRITE: u8 = 2;
    pub const READ_WRITE: u8 = READ | WRITE;
    /// The topic may be the template of an automatically created topic.
    pub const INHERIT: u8 = 1;
}

/// One row of the table.
#[derive(Debug, Clone, Copy)]
pub struct Setting {
    pub key: &'static str,
    pub kind: Kind,
    /// Empty if the default depends on the topic or the broker.
    pub default: &'static str,
    pub effect: Effect,
    pub description: &'static str,
}

/// The valid values of a setting. Every kind bounds their length, and thereby the size of a record.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    /// An integer within these bounds, inclusive.
    Number(i64, i64),
    /// A positive integer up to this bound, or -1 for no limit.
    Limit(i64),
    Choice(&'static [&'static str]),
    /// A decimal number from 0 to 1.
    Ratio,
    /// Printable ASCII of up to this many bytes.
    Text(usize),
    /// Unix ms, or `now`.
    Time,
}

pub(crate) const BOOLEAN: Kind = Choice(&["true", "false"]);
/// A smaller Unix time is more likely one in seconds than one before 1974.
const SECONDS_MAX: i64 = 100_000_000_000;
const NUMBER_BYTES_MAX: usize = 20;
const INT_MAX: i64 = i32::MAX as i64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Brokers act on the setting. It can be changed from this feature level on, where every replica knows it.
    Enforced(FeatureLevel),
    /// Brokers only store and report the setting.
    Stored,
    /// Brokers report the setting, and it cannot be changed.
    Derived,
}

impl Kind {
    pub(crate) fn accepts(self, value: &str) -> bool {
        let number = value.parse::<i64>().ok().filter(|_| value.len() <= NUMBER_BYTES_MAX);
        match self {
            Number(min, max) => number.is_some_and(|number| (min..=max).contains(&number)),
            Limit(max) => number.is_some_and(|number| number == -1 || (1..=max).contains(&number)),
            Choice(names) => names.contains(&value),
            Ratio => {
                value.len() <= NUMBER_BYTES_MAX
                    && value.parse().is_ok_and(|ratio: f64| (0.0..=1.0).contains(&ratio))
            }
            Time => value == "now" || number.is_some_and(|ms| ms == 0 || ms >= SECONDS_MAX),
            Text(max) => value.len() <= max && value.bytes().all(|byte| (b' '..=b'~').contains(&byte)),
        }
    }
}

impl std::fmt::Display for Kind {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Number(min, i64::MAX) => write!(out, "a number of {min} or more"),
            Number(min, max) => write!(out, "a number within {min}..={max}"),
            Limit(max) => write!(out, "a number within 1..={max}, or -1 for no limit"),
            Choice(names) => out.write_str(&names.join(" or ")),
            Ratio => out.write_str("a number from 0 to 1"),
            Time => out.write_str("now, or a Unix time in milliseconds"),
            Text(max) => write!(out, "ASCII text of up to {max} bytes"),
        }
    }
}

impl Setting {
    pub fn named(key: &str) -> Option<&'static Self> {
        SETTINGS.iter().find(|setting| setting.key == key)
    }

    /// Returns the entry of [`Values`] that gives this setting a value.
    pub fn to(&self, value: impl ToString) -> (String, String) {
        (self.key.to_owned(), value.to_string())
    }
}

/// Values by key. In a change, an empty value resets the setting to its default, and absent settings stay unchanged.
pub type Values = BTreeMap<String, String>;

/// Validates one entry of a change, and returns its setting.
pub fn validate(key: &str, value: &str) -> Result<&'static Setting, String> {
    let Some(setting) = Setting::named(key) else {
        let known = SETTINGS.iter().filter(|setting| setting.effect != Derived).map(|setting| setting.key);
        let known = Vec::from_iter(known).join(", ");
        return Err(format!("topic setting \"{}\" is unknown; the settings are {known}", excerpt(key)));
    };
    let Setting { kind, description, .. } = setting;
    if setting.effect == Derived {
        Err(format!("topic setting {key} is read-only. {description}"))
    } else if value.is_empty() || kind.accepts(value) {
        Ok(setting)
    } else {
        Err(format!("topic setting {key} is \"{}\"; it must be {kind}. {description}", excerpt(value)))
    }
}

/// Whether this entry of a change may make retention or compaction delete messages that they have kept so far.
pub fn may_delete(key: &str, value: &str) -> bool {
    let is = |setting: Setting| key == setting.key;
    (is(RETENTION_MS) && value != "-1")
        || (is(RETENTION_BYTES) && value.parse::<u64>().is_ok())
        || (is(RETENTION_BYTES_ACTIVE) && value == "true")
        || (is(RETENTION_WEEK) && value != "true")
        || is(CLEANUP_POLICY)
}

/// Returns the type that a value of [`MESSAGE_TYPE`] stands for.
pub fn message_type(value: &str) -> MessageType {
    let mut types = (1..).map_while(MessageType::from_number);
    types.find(|of| of.name() == value).unwrap_or(MessageType::Normal)
}

/// The settings that were set for a topic in one broker group. Neither cloning nor reading allocates.
///
/// It may hold keys that a newer release has added; they are stored and passed on unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicConfig(Option<Arc<Values>>);

impl TopicConfig {
    /// Returns the value if it was set.
    pub fn get(&self, setting: &Setting) -> Option<&str> {
        self.0.as_ref()?.get(setting.key).map(String::as_str)
    }

    /// Returns the value or its default.
    pub fn text(&self, setting: &Setting) -> &str {
        self.get(setting).unwrap_or(setting.default)
    }

    /// Returns the value or its default; `None` if there is neither, or if `T` cannot hold it.
    pub fn number<T: TryFrom<i64>>(&self, setting: &Setting) -> Option<T> {
        self.text(setting).parse::<i64>().ok()?.try_into().ok()
    }

    /// Returns a copy with these changes.
    #[must_use]
    pub fn with(&self, changes: impl IntoIterator<Item = (String, String)>) -> Self {
        let mut values = self.values();
        values.extend(changes);
        values.into()
    }

    pub fn values(&self) -> Values {
        self.0.as_deref().cloned().unwrap_or_default()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns bits of [`perm`].
    pub fn perm(&self) -> u8 {
        self.number(&PERM).unwrap_or(perm::READ_WRITE)
    }

    pub fn may_read(&self) -> bool {
        self.perm() & perm::READ != 0
    }

    pub fn may_write(&self) -> bool {
        self.perm() & perm::WRITE != 0
    }

    /// Whether only the latest message of each key has to be kept.
    pub fn is_compacted(&self) -> bool {
        self.get(&CLEANUP_POLICY).is_some_and(|policy| !policy.eq_ignore_ascii_case("delete"))
    }

    /// Whether a topic that is stored as NORMAL has the type MIXED. A compacted one takes only normal messages.
    pub fn has_mixed_type(&self) -> bool {
        self.get(&MESSAGE_TYPE) == Some("MIXED") && !self.is_compacted()
    }

    /// Whether the retention time and the size limit of the log apply to the topic.
    pub fn deletes_by_age(&self) -> bool {
        !matches!(self.get(&CLEANUP_POLICY), Some("COMPACTION" | "compact"))
    }

    /// Whether records have the broker's timestamps instead of their producers'.
    pub fn has_log_append_time(&self) -> bool {
        self.get(&MESSAGE_TIMESTAMP_TYPE) == Some("LogAppendTime")
    }

    /// The retention that applies without `retention.ms`, given the broker's.
    pub fn default_retention_ms(&self, of_broker: u64) -> u64 {
        let is_week = of_broker == RETENTION_S_DEFAULT * 1_000 && self.get(&RETENTION_WEEK) == Some("true");
        if is_week { WEEK_MS } else { of_broker }
    }

    /// The `retention.bytes` of a topic whose messages expire, if it is active or inactive as asked.
    pub fn retention_bytes(&self, is_active: bool) -> Option<u64> {
        let applies =
            self.deletes_by_age() && (self.get(&RETENTION_BYTES_ACTIVE) == Some("true")) == is_active;
        self.number(&RETENTION_BYTES).filter(|_| applies)
    }

    /// Whether a send of many messages may be stored as one batch record.
    pub fn takes_batch_records(&self) -> bool {
        self.get(&BATCH_RECORDS) != Some("false") && !self.has_log_append_time()
    }

    /// Returns the read queue count of a topic that has `stored` queues.
    pub fn read_queues_of(&self, stored: u32) -> u32 {
        self.number(&READ_QUEUES).map_or(stored, |count| stored.min(count))
    }

    /// Returns the write queue count of a topic that has `stored` queues.
    pub fn write_queues_of(&self, stored: u32) -> u32 {
        self.number(&WRITE_QUEUES).map_or(stored, |count| stored.min(count))
    }
}

impl From<Values> for TopicConfig {
    fn from(mut values: Values) -> Self {
        values.retain(|_, value| !value.is_empty());
        Self((!values.is_empty()).then(|| Arc::new(values)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_unique_and_defaults_are_valid() {
        for table in [SETTINGS, crate::group_config::SETTINGS] {
            for (row, Setting { key, kind, default, .. }) in table.iter().enumerate() {
                assert_eq!(table.iter().position(|other| other.key == *key), Some(row), "{key}");
                assert!(default.is_empty() || kind.accepts(default), "{key}");
            }
        }
    }

    #[test]
    fn an_error_names_the_setting_and_its_valid_values() {
        for (key, value, expected) in [
            ("perm", "256", "perm is \"256\"; it must be a number within 0..=255"),
            ("perm", "000000000000000000006", "it must be a number"),
            ("retention.ms", "0", "or -1 for no limit"),
            ("queue.type", "x", "SimpleCQ or BatchCQ"),
            ("min.cleanable.dirty.ratio", "NaN", "a number from 0 to 1"),
            ("mixed", "true", "read-only"),
            ("retention", "", "the settings are message.type, read.queues"),
        ] {
            let error = validate(key, value).expect_err(key);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_reset_restores_the_default_and_keeps_keys_of_newer_releases() {
        let newer = TopicConfig::default().with([("newer".to_owned(), "x".to_owned())]);
        let closed = newer.with([PERM.to(0), READ_QUEUES.to(2)]);
        assert_eq!((closed.may_read(), closed.read_queues_of(8), closed.write_queues_of(8)), (false, 2, 8));
        assert_eq!(closed.with([PERM.to(""), READ_QUEUES.to("")]), newer);
        assert_eq!(newer.values().len(), 1);
    }
}
