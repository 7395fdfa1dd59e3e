//! Kafka's topic configs, which are the rows of the topic settings that Kafka has (ADR 0055).
//!
//! | Config | Differs from the stored setting |
//! |---|---|
//! | `cleanup.policy` | a list; RocketMQ's `DELETE` and `COMPACTION` are reported in Kafka's spelling |
//! | `retention.ms` | 0 is stored as 1, and more than a hundred years as -1 |

use ledgermq_common::limits::RETENTION_S_MAX;
use ledgermq_common::names::excerpt;
use ledgermq_common::topic_config::{self as table, Kind, Setting, TopicConfig, Values};
use ledgermq_kafka::ErrorCode;

use super::Failure;
use crate::limits::MESSAGE_BYTES_DEFAULT;

pub(super) const CONFIGS: &[Setting] = &[
    table::CLEANUP_POLICY,
    table::GZIP_LEVEL,
    table::LZ4_LEVEL,
    table::COMPRESSION_TYPE,
    table::ZSTD_LEVEL,
    table::DELETE_RETENTION_MS,
    table::DEAD_LETTER_GROUP_ENABLE,
    table::FILE_DELETE_DELAY_MS,
    table::FLUSH_MESSAGES,
    table::FLUSH_MS,
    table::FOLLOWER_THROTTLED_REPLICAS,
    table::INDEX_INTERVAL_BYTES,
    table::LEADER_THROTTLED_REPLICAS,
    table::LOCAL_RETENTION_BYTES,
    table::LOCAL_RETENTION_MS,
    table::MAX_COMPACTION_LAG_MS,
    table::MAX_DECOMPRESSED_BYTES,
    table::MAX_MESSAGE_BYTES,
    table::TIMESTAMP_AFTER_MAX_MS,
    table::TIMESTAMP_BEFORE_MAX_MS,
    table::MESSAGE_TIMESTAMP_TYPE,
    table::MIN_CLEANABLE_DIRTY_RATIO,
    table::MIN_COMPACTION_LAG_MS,
    table::MIN_INSYNC_REPLICAS,
    table::PREALLOCATE,
    table::REMOTE_COPY_LAG_BYTES,
    table::REMOTE_COPY_LAG_MS,
    table::REMOTE_COPY_DISABLE,
    table::REMOTE_DELETE_ON_DISABLE,
    table::REMOTE_STORAGE_ENABLE,
    table::RETENTION_BYTES,
    table::RETENTION_MS,
    table::SEGMENT_BYTES,
    table::SEGMENT_INDEX_BYTES,
    table::SEGMENT_JITTER_MS,
    table::SEGMENT_MS,
    table::UNCLEAN_LEADER_ELECTION,
];

/// Kafka's numbers for the type of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConfigType {
    Boolean = 1,
    String = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

pub(super) fn invalid(message: String) -> Failure {
    Failure::new(ErrorCode::INVALID_CONFIG, message)
}

pub(super) fn named(key: &str) -> Result<&'static Setting, Failure> {
    let found = CONFIGS.iter().find(|setting| setting.key == key);
    found.ok_or_else(|| invalid(format!("Unknown topic config name: {}", excerpt(key))))
}

pub(super) fn type_of(setting: &Setting) -> ConfigType {
    match setting.kind {
        Kind::Choice(_) if setting.key == table::CLEANUP_POLICY.key => ConfigType::List,
        Kind::Choice(names) if names.contains(&"false") => ConfigType::Boolean,
        Kind::Choice(_) => ConfigType::String,
        Kind::Number(_, max) if i32::try_from(max).is_ok() => ConfigType::Int,
        Kind::Number(..) | Kind::Limit(_) | Kind::Time => ConfigType::Long,
        Kind::Ratio => ConfigType::Double,
        Kind::Text(_) => ConfigType::List,
    }
}

pub(super) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Validates a value, and returns it as it is stored.
pub(super) fn stored(setting: &Setting, value: Option<&str>) -> Result<String, Failure> {
    let key = setting.key;
    let value =
        value.map(str::trim).filter(|value| !value.is_empty() || matches!(setting.kind, Kind::Text(_)));
    let value = value
        .ok_or_else(|| invalid(format!("topic config {key} has no value; omit or delete it instead")))?;
    let stored = if key == table::CLEANUP_POLICY.key {
        let policies = ["compact", "delete"];
        if items(value).next().is_none() || items(value).any(|item| !policies.contains(&item)) {
            return Err(invalid(format!(
                "topic config {key} is \"{}\"; it must be compact, delete or both",
                excerpt(value)
            )));
        }
        Vec::from_iter(policies.into_iter().filter(|policy| items(value).any(|item| item == *policy)))
            .join(",")
    } else if key == table::RETENTION_MS.key {
        match value.parse::<u64>() {
            Ok(0) => "1".to_owned(),
            Ok(ms) if ms > RETENTION_S_MAX * 1_000 => "-1".to_owned(),
            _ => value.to_owned(),
        }
    } else if type_of(setting) == ConfigType::Boolean {
        value.to_ascii_lowercase()
    } else {
        value.to_owned()
    };
    table::validate(key, &stored).map_err(invalid)?;
    Ok(stored)
}

/// Validates the configs of a request that gives each a value.
pub(super) fn read<'a>(configs: impl Iterator<Item = (&'a str, Option<&'a str>)>) -> Result<Values, Failure> {
    let mut values = Values::new();
    for (key, value) in configs {
        add(&mut values, key, stored(named(key)?, value)?)?;
    }
    Ok(values)
}

pub(super) fn add(values: &mut Values, key: &str, value: String) -> Result<(), Failure> {
    match values.insert(key.to_owned(), value) {
        None => Ok(()),
        Some(_) => {
            Err(Failure::new(ErrorCode::INVALID_REQUEST, format!("topic config {key} is given twice")))
        }
    }
}

/// The value in force. `retention_ms` is the broker's, where 0 means for ever; `None` if it is not known.
pub(super) fn shown(setting: &Setting, config: &TopicConfig, retention_ms: Option<u64>) -> Option<String> {
    if setting.key == table::CLEANUP_POLICY.key {
        let policies = [("compact", config.is_compacted()), ("delete", config.deletes_by_age())];
        return Some(
            Vec::from_iter(policies.into_iter().filter_map(|(name, is_on)| is_on.then_some(name))).join(","),
        );
    }
    match config.get(setting) {
        Some(value) => Some(value.to_owned()),
        None if setting.key == table::RETENTION_MS.key => {
            retention_ms.map(|ms| if ms == 0 { "-1".to_owned() } else { ms.to_string() })
        }
        None if setting.key == table::MAX_MESSAGE_BYTES.key => Some(MESSAGE_BYTES_DEFAULT.to_string()),
        None => Some(setting.default.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_stored_in_the_form_of_the_topic_settings() {
        let stored = |key, value| stored(named(key)?, Some(value));
        for (key, value, expected) in [
            ("cleanup.policy", "delete, compact", "compact,delete"),
            ("retention.ms", "9223372036854775807", "-1"),
            ("retention.ms", "0", "1"),
            ("preallocate", " TRUE", "true"),
        ] {
            assert_eq!(stored(key, value), Ok(expected.to_owned()));
        }
        for (key, value) in
            [("cleanup.policy", "COMPACTION"), ("cleanup.policy", ","), ("retention.ms", ""), ("perm", "0")]
        {
            assert_eq!(
                stored(key, value).map_err(|failure| failure.code),
                Err(ErrorCode::INVALID_CONFIG),
                "{key}"
            );
        }
    }
}
