//! The commands of the partition catalog (ADR 0073).
//!
//! | Kind | Body |
//! |---|---|
//! | `ChangeCatalog` | list of changes: expected version u64, removes u8, stores u8, entry |
//! | `CreateConfiguredTopic` | name text, topic settings, settings (a map of texts) |

use std::collections::BTreeMap;

use ledgermq_common::LogIndex;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::topic_config::Values;

use crate::encoding::encoded::encoded_fields;
use crate::kernel::commands::naming::TopicSettings;
use crate::names::TopicId;

/// A topic's partitions. Broker groups are named by their ids.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CatalogEntry {
    pub name: String,
    /// The random part of the topic id.
    pub salt: u64,
    pub parts: Vec<TopicPart>,
    /// The broker group of each partition. The n-th partition of a broker group is its queue n.
    pub partitions: Vec<u32>,
    /// Present while the topic is being created.
    pub plan: Option<TopicPlan>,
}

/// The topic in one broker group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicPart {
    pub group: u32,
    pub topic: TopicId,
    pub created_at: UnixMillis,
    /// 0 if the topic was deleted in this broker group.
    pub queues: u32,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicPlan {
    /// By broker group.
    pub queues: BTreeMap<u32, u32>,
    pub settings: Values,
    pub is_automatic: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeCatalog {
    pub changes: Vec<CatalogChange>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogChange {
    /// The change is skipped unless the name's entry has this version; 0 means that there is none.
    pub version: LogIndex,
    /// The present entry, if any, is removed with its offsets.
    pub removes: bool,
    /// `entry` is stored. Otherwise only its name counts.
    pub stores: bool,
    pub entry: CatalogEntry,
}

/// Creates a topic together with its settings. An existing topic is left as it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateConfiguredTopic {
    pub name: String,
    pub settings: TopicSettings,
    pub config: Values,
}

encoded_fields!(CatalogEntry { name, salt, parts, partitions, plan });
encoded_fields!(TopicPart { group, topic, created_at, queues });
encoded_fields!(TopicPlan { queues, settings, is_automatic });
encoded_fields!(ChangeCatalog { changes });
encoded_fields!(CatalogChange { version, removes, stores, entry });
encoded_fields!(CreateConfiguredTopic { name, settings, config });
