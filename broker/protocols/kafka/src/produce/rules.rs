//! The topic configs that concern a produced batch. They cost nothing unless they are set.
//!
//! Release 13f8ec9 only stored them, so they take effect at feature level 4 and not in the middle of a rolling upgrade.

use std::ops::RangeInclusive;

use ledgermq_common::headers::HEADERS_BYTES_MAX;
use ledgermq_common::topic_config::{
    COMPRESSION_TYPE, MAX_DECOMPRESSED_BYTES, MIN_INSYNC_REPLICAS, Setting, TIMESTAMP_AFTER_MAX_MS,
    TIMESTAMP_BEFORE_MAX_MS, TopicConfig,
};
use ledgermq_common::{GroupName, features};
use ledgermq_edge::request::records::NewBatch;
use ledgermq_kafka::ErrorCode;
use ledgermq_records::{BatchHeader, Codec, RECORD_BYTES_MAX, Record};

use super::Rejection;
use crate::Call;
use crate::limits::MESSAGE_BYTES_DEFAULT;

const NO_TIMESTAMP: i64 = -1;

fn are_enforced(call: &Call, group: &GroupName) -> bool {
    call.edge().router().leaders().feature_level(group) >= features::PARTITION_RETENTION
}

#[derive(Clone, Default)]
pub(super) struct Rules {
    /// Only the leader rejects a batch for it.
    needs_keys: bool,
    /// An older replica would show all headers to the other protocols.
    limits_headers: bool,
    timestamps: Option<RangeInclusive<i64>>,
    record_bytes_max: Option<usize>,
    /// The topic's, if the batch has another one.
    pub codec: Option<Codec>,
}

impl Rules {
    pub fn of(call: &Call, config: &TopicConfig, group: &GroupName, header: &BatchHeader) -> Self {
        let needs_keys = config.is_compacted();
        if !are_enforced(call, group) {
            let limits_headers = header.bytes > HEADERS_BYTES_MAX || header.codec != Codec::None;
            return Self { needs_keys, limits_headers, ..Self::default() };
        }
        let limit =
            |setting: &Setting| config.get(setting)?.parse::<i64>().ok().filter(|limit| *limit < i64::MAX);
        let (before, after) = (limit(&TIMESTAMP_BEFORE_MAX_MS), limit(&TIMESTAMP_AFTER_MAX_MS));
        let timestamps = (before.or(after).is_some() && !config.has_log_append_time()).then(|| {
            let now = call.edge().router().now().get().cast_signed();
            before.map_or(i64::MIN, |ms| now.saturating_sub(ms))
                ..=after.map_or(i64::MAX, |ms| now.saturating_add(ms))
        });
        let record_bytes_max = limit(&MAX_DECOMPRESSED_BYTES)
            .map(|bytes| bytes as usize)
            .filter(|bytes| *bytes < RECORD_BYTES_MAX && header.codec != Codec::None);
        let codec = match config.get(&COMPRESSION_TYPE) {
            Some("uncompressed") => Codec::None,
            Some("gzip") => Codec::Gzip,
            Some("snappy") => Codec::Snappy,
            Some("lz4") => Codec::Lz4,
            Some("zstd") => Codec::Zstd,
            _ => header.codec,
        };
        Self {
            needs_keys,
            limits_headers: false,
            timestamps,
            record_bytes_max,
            codec: (codec != header.codec).then_some(codec),
        }
    }

    pub fn of_keys() -> Self {
        Self { needs_keys: true, ..Self::default() }
    }

    pub fn apply(&self, mut validated: NewBatch) -> Result<NewBatch, Rejection> {
        if self.limits_headers || self.timestamps.is_some() || self.record_bytes_max.is_some() {
            let mut first = None;
            validated.batch.walk(|record| {
                if first.is_none() {
                    first = self.violation(record).map(|of| of.of_record(record.offset_delta));
                }
            })?;
            first.map_or(Ok(()), Err)?;
        }
        // A batch that would outgrow the broker's limit keeps its codec.
        if let Some(batch) = self.codec.map(|codec| validated.batch.recompressed(codec)).transpose()?
            && batch.bytes().len() <= MESSAGE_BYTES_DEFAULT
        {
            validated.batch = batch;
        }
        Ok(validated)
    }

    pub fn missing_key(&self, record: &Record<'_>) -> Option<Rejection> {
        let why = "the topic is compacted, so every record needs a key";
        (self.needs_keys && record.key.is_none()).then(|| Rejection::new(ErrorCode::INVALID_RECORD, why))
    }

    pub fn violation(&self, record: &Record<'_>) -> Option<Rejection> {
        let Record { timestamp, key, value, headers, .. } = *record;
        if let Some(allowed) = &self.timestamps
            && timestamp != NO_TIMESTAMP
            && !allowed.contains(&timestamp)
        {
            let why = format!(
                "the timestamp is {timestamp}; the topic's message.timestamp.before.max.ms and \
                 message.timestamp.after.max.ms allow {allowed:?}"
            );
            return Some(Rejection::new(ErrorCode::INVALID_TIMESTAMP, why));
        }
        let length = |part: Option<&[u8]>| part.map_or(0, <[u8]>::len);
        let header_bytes: usize = headers.map(|(name, value)| name.len() + length(value)).sum();
        if self.limits_headers && header_bytes > HEADERS_BYTES_MAX {
            let why = format!(
                "the headers have {header_bytes} bytes; the limit is {HEADERS_BYTES_MAX} until `ledgermq admin \
                 cluster upgrade` raises the feature level to 4"
            );
            return Some(Rejection::new(ErrorCode::MESSAGE_TOO_LARGE, why));
        }
        let (limit, bytes) = (self.record_bytes_max?, header_bytes + length(key) + length(value));
        (bytes > limit).then(|| {
            let why = format!(
                "the record has {bytes} bytes; the topic's max.decompressed.message.bytes is {limit}"
            );
            Rejection::new(ErrorCode::INVALID_RECORD, why)
        })
    }
}

/// Enforces a `min.insync.replicas` above the majority. One above the number of members means all of them.
pub(super) async fn check_replicas(
    call: &Call,
    config: &TopicConfig,
    group: &GroupName,
) -> Result<(), Rejection> {
    let Some(wanted @ 3..) = config.number::<usize>(&MIN_INSYNC_REPLICAS) else { return Ok(()) };
    let cluster = call.edge().topology().cluster();
    let members =
        cluster.as_ref().and_then(|cluster| cluster.groups.get(group)).map_or(&[][..], |of| &of.members);
    let needed = wanted.min(members.len());
    if needed <= members.len() / 2 + 1 || !are_enforced(call, group) {
        return Ok(());
    }
    let nodes = call.front.shared.directory.survey().await.map(|survey| survey.nodes).unwrap_or_default();
    let reachable =
        members.iter().filter(|member| nodes.get(&member.node).is_some_and(|of| of.is_responsive)).count();
    if reachable >= needed {
        return Ok(());
    }
    let why = format!("{reachable} replicas of {group} respond; the topic's min.insync.replicas is {wanted}");
    Err(Rejection::new(ErrorCode::NOT_ENOUGH_REPLICAS, why))
}
