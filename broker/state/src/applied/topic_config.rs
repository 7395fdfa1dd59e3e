//! The settings of topics, and the name server's KV configuration (ADR 0046, ADR 0055).
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `TopicConfig` | `c` 1, topic u32 | values by key; no record if none is set |
//! | `RevokedPerm` | `c` 2 | the permission bits u8 that the broker group has lost; no record if there are none |
//! | `KvConfig` | `c` 3 | values by key, by namespace; no record if there are none |
//!
//! Two settings have older records, which their own commands write at any feature level: `retention.ms` is in
//! `TopicRetention`, and the effective `lite.topic.expiration` in `LiteParent`. `configure_topic` writes them there,
//! and [`BrokerState::full_topic_config`] reads them back.
//!
//! Invariant: no command here removes a queue, a message or an offset. Apply stores a message in any queue that the
//! topic has; the leader checks counts and permissions before it proposes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BytesMut;
use ledgermq_common::QueueId;
use ledgermq_common::topic_config::{LITE_EXPIRATION, RETENTION_MS, TopicConfig, Values};

use super::Applied;
use super::apply::Effects;
use crate::answer::{Answer, Refusal};
use crate::chunked_map::ChunkedMap;
use crate::command::wire::{FieldReader, MalformedField};
use crate::command::{
    ConfigureTopic, SetKvConfig, SetLiteTopic, SetRevokedPerm, SetTopicRetention, TopicSettings, UpdateTopic,
};
use crate::encoded::Encoded;
use crate::machine::BrokerState;
use crate::names::{MessageType, TopicId};
use crate::records::{Alone, RecordKey, alone, in_map};

/// The size of the KV configuration: namespaces, keys and values, plus [`KV_ENTRY_BYTES`] for each entry.
pub const KV_CONFIG_BYTES_MAX: usize = 4 << 20;
const KV_ENTRY_BYTES: usize = 64;
const MINUTE_MS: u64 = 60_000;

type KvConfig = BTreeMap<String, BTreeMap<String, String>>;

#[derive(Debug, Default)]
pub(crate) struct Configs {
    pub(crate) topics: ChunkedMap<TopicConfig>,
    pub(crate) revoked_perm: u8,
    pub(crate) reopened: super::reopening::Reopened,
    kv: Arc<KvConfig>,
}

in_map! { TopicConfig: b"c\x01", TopicId => TopicConfig, configs.topics }
alone! { RevokedPerm: b"c\x02", u8, configs.revoked_perm }
alone! { KvConfig: b"c\x03", Arc<KvConfig>, configs.kv }

impl Encoded for TopicConfig {
    fn put(&self, out: &mut BytesMut) {
        self.values().put(out);
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        Values::read(reader, field).map(Self::from)
    }
}

/// Returns the idle time of lite topics in `config`; 0 means that they never expire.
fn lite_expiration_ms(config: &TopicConfig) -> u64 {
    config.number::<u64>(&LITE_EXPIRATION).unwrap_or(0).saturating_mul(MINUTE_MS)
}

impl Applied {
    pub(super) fn configure_topic(
        &mut self,
        command: ConfigureTopic,
        effects: &mut Effects,
    ) -> Result<Answer, Refusal> {
        let ConfigureTopic { topic: id, settings, mut changes } = command;
        let topic = self.topics.get(&id).ok_or(Refusal::TopicUnknown)?;
        let settings = TopicSettings { queues: settings.queues.max(topic.settings.queues), ..settings };
        let is_retyped = settings.message_type != topic.settings.message_type;
        if settings != topic.settings {
            let name = topic.name.clone();
            self.update_topic(UpdateTopic { name, settings })?;
        }
        let before = self.leasable_queues(id);
        if let Some(value) = changes.remove(RETENTION_MS.key) {
            // The record has 0 where the setting has -1.
            let retention_ms = value.parse::<i64>().ok().map(|ms| u64::try_from(ms).unwrap_or(0));
            self.set_topic_retention(SetTopicRetention { topic: id, retention_ms })?;
        }
        let sets_expiration = is_retyped || changes.contains_key(LITE_EXPIRATION.key);
        let config = self.topic_config(id).with(changes);
        if sets_expiration && settings.message_type == MessageType::Lite {
            self.set_lite_topic(SetLiteTopic { topic: id, expire_after_ms: lite_expiration_ms(&config) })?;
        }
        self.set_topic_config(id, config);
        // Long polls wake up for the messages that are visible again.
        effects.arrived.extend((before..self.leasable_queues(id)).map(|queue| (id, QueueId(queue))));
        Ok(Answer::Topic { id, created: false })
    }

    pub(crate) fn topic_config(&self, topic: TopicId) -> TopicConfig {
        self.configs.topics.get(&topic).cloned().unwrap_or_default()
    }

    pub(super) fn set_topic_config(&mut self, topic: TopicId, config: TopicConfig) {
        self.note_topic_reopening(topic, &config);
        if !config.is_empty() {
            self.configs.topics.insert(topic, config);
        } else if self.configs.topics.remove(&topic).is_none() {
            return;
        }
        self.dirty.insert(RecordKey::TopicConfig(topic));
        self.note_route_change(topic);
    }

    /// Returns how many queues of the topic, from the first, messages are leased from.
    ///
    /// The read queue count does not apply to a FIFO topic: a consumer group must drain all queues of a generation
    /// before it receives anything of the next.
    pub(crate) fn leasable_queues(&self, id: TopicId) -> u32 {
        let Some(settings) = self.topics.get(&id).map(|topic| topic.settings) else { return 0 };
        match self.configs.topics.get(&id) {
            Some(config) if !config.may_read() => 0,
            Some(config) if settings.message_type != MessageType::Fifo => {
                config.read_queues_of(settings.queues)
            }
            _ => settings.queues,
        }
    }

    pub(super) fn set_revoked_perm(&mut self, command: SetRevokedPerm) -> Answer {
        let SetRevokedPerm { mask, revoked } = command;
        self.note_group_reopening(mask & (revoked ^ self.configs.revoked_perm));
        self.configs.revoked_perm = (self.configs.revoked_perm & !mask) | (revoked & mask);
        self.dirty.insert(RecordKey::RevokedPerm(Alone));
        Answer::ConfigSet(true)
    }

    pub(super) fn set_kv_config(&mut self, command: SetKvConfig) -> Answer {
        let SetKvConfig { namespace, key, value } = command;
        let bytes = |namespace: &str, key: &str, value: &str| {
            KV_ENTRY_BYTES + namespace.len() + key.len() + value.len()
        };
        if let Some(value) = value {
            let others = self
                .configs
                .kv
                .iter()
                .flat_map(|(name, entries)| entries.iter().map(move |entry| (name, entry)));
            let others = others.filter(|(name, (other, _))| (*name, *other) != (&namespace, &key));
            let used: usize = others.map(|(name, (other, value))| bytes(name, other, value)).sum();
            if used + bytes(&namespace, &key, &value) > KV_CONFIG_BYTES_MAX {
                return Answer::ConfigSet(false);
            }
            Arc::make_mut(&mut self.configs.kv).entry(namespace).or_default().insert(key, value);
        } else {
            let kv = Arc::make_mut(&mut self.configs.kv);
            if let Some(entries) = kv.get_mut(&namespace) {
                entries.remove(&key);
                if entries.is_empty() {
                    kv.remove(&namespace);
                }
            }
        }
        self.dirty.insert(RecordKey::KvConfig(Alone));
        Answer::ConfigSet(true)
    }
}

impl BrokerState {
    /// Returns the stored record, as [`TopicView`](crate::TopicView) has it. It does not allocate.
    pub fn topic_config(&self, topic: TopicId) -> TopicConfig {
        self.applied_state().topic_config(topic)
    }

    /// Returns the stored record together with the settings that have older records.
    pub fn full_topic_config(&self, topic: TopicId) -> TopicConfig {
        let applied = self.applied_state();
        let config = applied.topic_config(topic);
        let retention = applied.keeping.topics.get(&topic).map(|&ms| match ms {
            0 => RETENTION_MS.to(-1),
            ms => RETENTION_MS.to(ms),
        });
        let expiration = applied.lite.parents.get(&topic).map(|parent| parent.expire_after_ms);
        let expiration = expiration.filter(|ms| *ms != lite_expiration_ms(&config));
        config.with(retention.into_iter().chain(expiration.map(|ms| LITE_EXPIRATION.to(ms / MINUTE_MS))))
    }

    pub fn revoked_perm(&self) -> u8 {
        self.applied_state().configs.revoked_perm
    }

    /// Returns the entries of a namespace of the KV configuration, or only the entry of `key`.
    pub fn kv_config(&self, namespace: &str, key: Option<&str>) -> BTreeMap<String, String> {
        let kv = Arc::clone(&self.applied_state().configs.kv);
        let entries = kv.get(namespace).into_iter().flatten();
        let wanted = entries.filter(|(other, _)| key.is_none_or(|key| key == other.as_str()));
        wanted.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// Returns the topics that have more stored queues than read queues.
    pub fn topics_with_hidden_queues(&self) -> Vec<TopicId> {
        if self.applied_state().configs.topics.is_empty() {
            return Vec::new();
        }
        self.select_topics(|applied, id, topic| {
            let stored = topic.settings.queues;
            (applied.configs.topics.get(&id)?.read_queues_of(stored) < stored).then_some(id)
        })
    }

    /// Returns the messages in queues beyond the read queue count that the slowest consumer group of the topic has
    /// not consumed. Without a consumer group, all retained messages of these queues count.
    pub fn hidden_messages(&self, id: TopicId) -> u64 {
        let applied = self.applied_state();
        let (Some(topic), Some(config)) = (applied.topics.get(&id), applied.configs.topics.get(&id)) else {
            return 0;
        };
        let readers = applied.consumer_groups.keys().copied().filter(|&group| {
            applied.subscriptions.contains_key(&(group, id))
                || applied.offsets.committed.range((group, id, 0)..=(group, id, u32::MAX)).next().is_some()
        });
        let readers: Vec<_> = readers.collect();
        let hidden = (0u32..).zip(&topic.queues).skip(config.read_queues_of(topic.settings.queues) as usize);
        let unread = hidden.filter(|(_, range)| range.max > range.min).map(|(queue, range)| {
            let offsets = readers.iter().map(|&group| applied.group_offset(group, id, QueueId(queue)));
            let slowest = offsets.min().flatten().map_or(range.min, |offset| offset.get());
            range.max - slowest.clamp(range.min, range.max)
        });
        unread.sum()
    }
}
