//! The settings of topics, and the name server's KV configuration (ADR 0046, ADR 0055).
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `TopicConfig` | `c` 1, topic u32 | values by key; no record if none is set |
//! | `RevokedPerm` | `c` 2 | the permission bits u8 that the broker group has lost; no record if there are none |
//! | `KvConfig` | `c` 3 | values by key, by namespace; no record if there are none |
//!
//! Two settings have older records, which their own commands write at any feature level: `retention.ms` is in
//! `TopicRetention`, and the effective `lite.topic.expiration` in `LiteParent`. `change_topic_config` writes them there,
//! and [`State::full_topic_config`] reads them back.
//!
//! Invariant: no command here removes a queue, a message or an offset. Apply stores a message in any queue that the
//! topic has; the leader checks counts and permissions before it proposes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BytesMut;
use ledgermq_common::QueueId;
use ledgermq_common::message::MessageType;
use ledgermq_common::topic_config::{LITE_EXPIRATION, RETENTION_MS, TopicConfig, Values};

use super::Kernel;
use super::chunked_map::ChunkedMap;
use super::commands::retention::SetTopicRetention;
use super::commands::topic_config::{SetKvConfig, SetLiteTopic, SetRevokedPerm};
use super::effects::Effects;
use super::refusal::Refusal;
use super::reopening::Reopened;
use super::state::{HasKernel, State};
use crate::encoding::encoded::Encoded;
use crate::encoding::record::{alone, in_large_map};
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::encoding::wire::{FieldReader, MalformedField};
use crate::names::TopicId;

/// The size of the KV configuration: namespaces, keys and values, plus [`KV_ENTRY_BYTES`] for each entry.
pub const KV_CONFIG_BYTES_MAX: usize = 4 << 20;
const KV_ENTRY_BYTES: usize = 64;
const MINUTE_MS: u64 = 60_000;

type KvConfig = BTreeMap<String, BTreeMap<String, String>>;

#[derive(Debug, Default)]
pub(crate) struct Configs {
    pub(crate) topics: ChunkedMap<TopicConfig>,
    pub(crate) revoked_perm: u8,
    pub(crate) reopened: Reopened,
    kv: Arc<KvConfig>,
}

in_large_map! { TopicConfig => TopicConfig, Kernel.configs.topics }
alone! { RevokedPerm => u8, Kernel.configs.revoked_perm }
alone! { KvConfig => Arc<KvConfig>, Kernel.configs.kv }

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

impl Kernel {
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

    pub(crate) fn set_revoked_perm(&mut self, command: SetRevokedPerm) -> bool {
        let SetRevokedPerm { mask, revoked } = command;
        self.note_group_reopening(mask & (revoked ^ self.configs.revoked_perm));
        self.configs.revoked_perm = (self.configs.revoked_perm & !mask) | (revoked & mask);
        self.dirty.insert(RecordKey::RevokedPerm(Alone));
        true
    }

    pub(crate) fn set_kv_config(&mut self, command: SetKvConfig) -> bool {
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
                return false;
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
        true
    }
}

impl<S: HasKernel> State<S> {
    /// Returns the stored record, as [`TopicView`](crate::TopicView) has it. It does not allocate.
    pub fn topic_config(&self, topic: TopicId) -> TopicConfig {
        self.applied_state().kernel().topic_config(topic)
    }

    /// Returns the stored record together with the settings that have older records.
    pub fn full_topic_config(&self, topic: TopicId) -> TopicConfig {
        let applied = self.applied_state();
        let config = applied.kernel().topic_config(topic);
        let retention = applied.kernel().retention.of_topics.get(&topic).map(|&ms| match ms {
            0 => RETENTION_MS.to(-1),
            ms => RETENTION_MS.to(ms),
        });
        let expiration = applied.kernel().lite.parents.get(&topic).map(|parent| parent.expire_after_ms);
        let expiration = expiration.filter(|ms| *ms != lite_expiration_ms(&config));
        config.with(retention.into_iter().chain(expiration.map(|ms| LITE_EXPIRATION.to(ms / MINUTE_MS))))
    }

    pub fn revoked_perm(&self) -> u8 {
        self.applied_state().kernel().configs.revoked_perm
    }

    /// Returns the entries of a namespace of the KV configuration, or only the entry of `key`.
    pub fn kv_config(&self, namespace: &str, key: Option<&str>) -> BTreeMap<String, String> {
        let kv = Arc::clone(&self.applied_state().kernel().configs.kv);
        let entries = kv.get(namespace).into_iter().flatten();
        let wanted = entries.filter(|(other, _)| key.is_none_or(|key| key == other.as_str()));
        wanted.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// Returns the topics that have more stored queues than read queues.
    pub fn topics_with_hidden_queues(&self) -> Vec<TopicId> {
        if self.applied_state().kernel().configs.topics.is_empty() {
            return Vec::new();
        }
        self.select_topics(|applied, id, topic| {
            let stored = topic.settings.queues;
            (applied.kernel().configs.topics.get(&id)?.read_queues_of(stored) < stored).then_some(id)
        })
    }
}

impl Kernel {
    /// Changes the settings of a topic that already has the queues and the type of its command.
    pub(crate) fn change_topic_config(
        &mut self,
        id: TopicId,
        mut changes: Values,
        is_retyped: bool,
        effects: &mut Effects,
    ) -> Result<(), Refusal> {
        let message_type = self.topics.get(&id).ok_or(Refusal::TopicUnknown)?.settings.message_type;
        let before = self.leasable_queues(id);
        if let Some(value) = changes.remove(RETENTION_MS.key) {
            // The record has 0 where the setting has -1.
            let retention_ms = value.parse::<i64>().ok().map(|ms| u64::try_from(ms).unwrap_or(0));
            self.set_topic_retention(SetTopicRetention { topic: id, retention_ms })?;
        }
        let sets_expiration = is_retyped || changes.contains_key(LITE_EXPIRATION.key);
        let config = self.topic_config(id).with(changes);
        if sets_expiration && message_type == MessageType::Lite {
            self.set_lite_topic(SetLiteTopic { topic: id, expire_after_ms: lite_expiration_ms(&config) })?;
        }
        self.set_topic_config(id, config);
        // Long polls wake up for the messages that are visible again.
        effects.arrived.extend((before..self.leasable_queues(id)).map(|queue| (id, QueueId(queue))));
        Ok(())
    }
}
