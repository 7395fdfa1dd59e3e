//! The topics of the [directory](super::directory), with their partition numbers (ADR 0073).
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `CatalogTopic` | `G` 1, catalog id u32 | version u64, the entry as in its command |
//! | `LastCatalogId` | `G` 2 | the last id that was given out, u32 |
//!
//! Invariant: a partition of a catalog id always means the same queue. Nodes compute the entries; apply only stores
//! one that was computed from the present version and that extends its list of partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::LogIndex;

use super::Applied;
use super::apply::Effects;
use crate::answer::{Answer, Refusal};
use crate::chunked_map::ChunkedMap;
use crate::command::{
    CatalogChange, CatalogEntry, ChangeCatalog, ConfigureTopic, CreateConfiguredTopic, CreateTopic,
};
use crate::encoded::encoded_fields;
use crate::machine::BrokerState;
use crate::names::CatalogId;
use crate::records::{Alone, RecordKey, alone, in_map};

/// For the entries that lookups add below the feature level of the directory.
pub const CATALOG_TOPICS_MAX: usize = 2_000_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogTopic {
    /// The log index of the last change.
    pub version: LogIndex,
    pub entry: CatalogEntry,
}

#[derive(Debug, Default)]
pub(crate) struct Catalog {
    pub(crate) topics: ChunkedMap<Arc<CatalogTopic>, CatalogId>,
    /// Derived from `topics`.
    names: BTreeMap<Box<str>, CatalogId>,
    last_id: u32,
}

encoded_fields!(CatalogTopic { version, entry });

in_map! { CatalogTopic: b"G\x01", CatalogId => Arc<CatalogTopic>, catalog.topics, |applied, id, topic| {
    applied.catalog.names.insert(topic.entry.name.as_str().into(), id);
    applied.catalog.topics.insert(id, topic);
} }
alone! { LastCatalogId: b"G\x02", u32, catalog.last_id }

impl Catalog {
    pub(crate) fn named(&self, name: &str) -> Option<(CatalogId, &Arc<CatalogTopic>)> {
        let id = *self.names.get(name)?;
        Some((id, self.topics.get(&id)?))
    }

    /// 0 if the topic has no entry.
    pub(super) fn version(&self, name: &str) -> LogIndex {
        self.named(name).map_or(LogIndex(0), |(_, topic)| topic.version)
    }

    pub(crate) fn has_partition(&self, topic: CatalogId, partition: u32) -> bool {
        self.topics.get(&topic).is_some_and(|topic| (partition as usize) < topic.entry.partitions.len())
    }
}

impl Applied {
    /// Answers `ConfigSet(false)` if the catalog had no room for one of the entries.
    pub(super) fn change_catalog(&mut self, command: ChangeCatalog) -> Answer {
        let mut fits = true;
        for change in command.changes {
            fits &= self.change_catalog_entry(change, CATALOG_TOPICS_MAX);
        }
        Answer::ConfigSet(fits)
    }

    pub(super) fn change_catalog_entry(&mut self, change: CatalogChange, topics_max: usize) -> bool {
        let CatalogChange { version, removes, stores, entry } = change;
        let mut present = self.catalog.named(&entry.name).map(|(id, topic)| (id, Arc::clone(topic)));
        if self.catalog.version(&entry.name) != version {
            return true;
        }
        if let Some((id, _)) = present.take_if(|_| removes) {
            self.catalog.names.remove(entry.name.as_str());
            self.catalog.topics.remove(&id);
            self.dirty.insert(RecordKey::CatalogTopic(id));
            self.drop_partition_offsets(id, |_| true);
        }
        if !stores {
            return true;
        }
        let id = match present {
            Some((_, before)) if !entry.partitions.starts_with(&before.entry.partitions) => return true,
            Some((id, before)) => {
                self.drop_offsets_of_recreated_parts(id, &before.entry, &entry);
                id
            }
            None => {
                let has_room = self.catalog.topics.len() < topics_max;
                let Some(id) = self.catalog.last_id.checked_add(1).filter(|_| has_room) else { return false };
                self.catalog.last_id = id;
                self.dirty.insert(RecordKey::LastCatalogId(Alone));
                self.catalog.names.insert(entry.name.as_str().into(), CatalogId(id));
                CatalogId(id)
            }
        };
        self.catalog.topics.insert(id, Arc::new(CatalogTopic { version: self.applying_index, entry }));
        self.dirty.insert(RecordKey::CatalogTopic(id));
        true
    }

    /// The queues of a topic that was deleted and created again in one broker group start at offset 0.
    fn drop_offsets_of_recreated_parts(
        &mut self,
        id: CatalogId,
        before: &CatalogEntry,
        after: &CatalogEntry,
    ) {
        for old in &before.parts {
            let identity = (old.group, old.topic, old.created_at);
            if !after.parts.iter().any(|new| (new.group, new.topic, new.created_at) == identity) {
                self.drop_partition_offsets(id, |partition| {
                    before.partitions.get(partition as usize) == Some(&old.group)
                });
            }
        }
    }

    pub(super) fn create_configured_topic(
        &mut self,
        command: CreateConfiguredTopic,
        effects: &mut Effects,
    ) -> Result<Answer, Refusal> {
        let CreateConfiguredTopic { name, settings, config } = command;
        let answer = self.create_topic(CreateTopic { name, settings })?;
        if let Answer::Topic { id, created: true } = answer {
            self.configure_topic(ConfigureTopic { topic: id, settings, changes: config }, effects)?;
        }
        Ok(answer)
    }
}

impl BrokerState {
    pub fn catalog_topic(&self, name: &str) -> Option<(CatalogId, Arc<CatalogTopic>)> {
        self.applied_state().catalog.named(name).map(|(id, topic)| (id, Arc::clone(topic)))
    }

    pub fn catalog_topic_by_id(&self, id: CatalogId) -> Option<Arc<CatalogTopic>> {
        self.applied_state().catalog.topics.get(&id).cloned()
    }
}
