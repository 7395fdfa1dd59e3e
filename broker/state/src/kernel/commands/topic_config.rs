//! Commands that configure topics, and what a RocketMQ name server would keep.
//!
//! | Kind | Body |
//! |---|---|
//! | `ConfigureTopic` | topic u32, topic settings, changes (a map of texts) |
//! | `SetRevokedPerm` | mask u8, revoked u8 |
//! | `SetKvConfig` | namespace text, key text, optional value text |
//!
//! `SetLiteTopic`: parent topic u32, idle time u64 ms, 0 for none.

use ledgermq_common::topic_config::Values;

use super::naming::TopicSettings;
use crate::encoding::encoded::encoded_fields;
use crate::names::TopicId;

/// Changes the configuration of a topic, and its type and stored queues as `UpdateTopic` does, in one step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigureTopic {
    pub topic: TopicId,
    /// Fewer queues than the topic has leave its queues unchanged.
    pub settings: TopicSettings,
    /// An empty value resets the setting; absent settings stay unchanged.
    pub changes: Values,
}

/// Revokes or restores permission bits for all topics of the broker group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetRevokedPerm {
    /// The bits that change.
    pub mask: u8,
    pub revoked: u8,
}

/// Sets or deletes one entry of the KV configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetKvConfig {
    pub namespace: String,
    pub key: String,
    /// `None` deletes the entry.
    pub value: Option<String>,
}

encoded_fields!(ConfigureTopic { topic, settings, changes });
encoded_fields!(SetRevokedPerm { mask, revoked });
encoded_fields!(SetKvConfig { namespace, key, value });

/// After how long without use an empty lite topic of this parent goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetLiteTopic {
    pub topic: TopicId,
    /// 0: never.
    pub expire_after_ms: u64,
}
encoded_fields!(SetLiteTopic { topic, expire_after_ms });
