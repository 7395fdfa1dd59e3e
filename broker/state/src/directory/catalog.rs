//! The topics of the [directory](crate::directory::operations), with their partition numbers (ADR 0073).
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `CatalogTopic` | `G` 1, catalog id u32 | version u64, the entry as in its command |
//! | `LastCatalogId` | `G` 2 | the last id that was given out, u32 |
//!
//! Invariant: a partition of a catalog id always means the same queue. Nodes compute the entries; apply only stores
//! one that was computed from the present version and that extends its list of partitions.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use ledgermq_common::LogIndex;

use super::commands::catalog::{CatalogChange, CatalogEntry, ChangeCatalog, CreateConfiguredTopic};
use super::{Directory, HasDirectory};
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::{alone, in_large_map};
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::kernel::Kernel;
use crate::kernel::chunked_map::ChunkedMap;
use crate::kernel::commands::naming::CreateTopic;
use crate::kernel::effects::Effects;
use crate::kernel::refusal::Refusal;
use crate::kernel::state::State;
use crate::kernel::topic_scans::SCAN_CHUNK;
use crate::kernel::topics::TopicResult;
use crate::names::CatalogId;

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
    pub(super) topics: ChunkedMap<Arc<CatalogTopic>, CatalogId>,
    /// Derived from `topics`.
    names: BTreeMap<Box<str>, CatalogId>,
    last_id: u32,
}

encoded_fields!(CatalogTopic { version, entry });

in_large_map! { CatalogTopic => Arc<CatalogTopic>, Directory.catalog.topics, |directory, id, topic| {
    directory.catalog.names.insert(topic.entry.name.as_str().into(), id);
    directory.catalog.topics.insert(id, topic);
} }
alone! { LastCatalogId => u32, Directory.catalog.last_id }

impl CatalogTopic {
    /// Its creation is complete, and a broker group still has it.
    pub fn exists(&self) -> bool {
        self.entry.plan.is_none() && self.entry.parts.iter().any(|part| part.queues > 0)
    }
}

impl Catalog {
    pub(crate) fn named(&self, name: &str) -> Option<(CatalogId, &Arc<CatalogTopic>)> {
        let id = *self.names.get(name)?;
        Some((id, self.topics.get(&id)?))
    }

    /// 0 if the topic has no entry.
    pub(super) fn version(&self, name: &str) -> LogIndex {
        self.named(name).map_or(LogIndex(0), |(_, topic)| topic.version)
    }

    pub(crate) fn get(&self, topic: CatalogId) -> Option<&Arc<CatalogTopic>> {
        self.topics.get(&topic)
    }

    pub(crate) fn has_partition(&self, topic: CatalogId, partition: u32) -> bool {
        self.topics.get(&topic).is_some_and(|topic| (partition as usize) < topic.entry.partitions.len())
    }
}

impl Directory {
    /// Answers `ConfigSet(false)` if the catalog had no room for one of the entries.
    pub(crate) fn change_catalog(
        &mut self,
        kernel: &mut Kernel,
        command: ChangeCatalog,
        offsets: &mut impl PartitionOffsets,
    ) -> bool {
        let mut fits = true;
        for change in command.changes {
            fits &= self.change_catalog_entry(kernel, change, CATALOG_TOPICS_MAX, offsets);
        }
        fits
    }

    pub(super) fn change_catalog_entry(
        &mut self,
        kernel: &mut Kernel,
        change: CatalogChange,
        topics_max: usize,
        offsets: &mut impl PartitionOffsets,
    ) -> bool {
        let CatalogChange { version, removes, stores, entry } = change;
        let mut present = self.catalog.named(&entry.name).map(|(id, topic)| (id, Arc::clone(topic)));
        if self.catalog.version(&entry.name) != version {
            return true;
        }
        if let Some((id, _)) = present.take_if(|_| removes) {
            self.catalog.names.remove(entry.name.as_str());
            self.catalog.topics.remove(&id);
            kernel.dirty.insert(RecordKey::CatalogTopic(id));
            offsets.forget(kernel, id, |_| true);
        }
        if !stores {
            return true;
        }
        let id = match present {
            Some((_, before)) if !entry.partitions.starts_with(&before.entry.partitions) => return true,
            Some((id, before)) => {
                drop_offsets_of_recreated_parts(kernel, offsets, id, &before.entry, &entry);
                id
            }
            None => {
                let has_room = self.catalog.topics.len() < topics_max;
                let Some(id) = self.catalog.last_id.checked_add(1).filter(|_| has_room) else { return false };
                self.catalog.last_id = id;
                kernel.dirty.insert(RecordKey::LastCatalogId(Alone));
                self.catalog.names.insert(entry.name.as_str().into(), CatalogId(id));
                CatalogId(id)
            }
        };
        self.catalog.topics.insert(id, Arc::new(CatalogTopic { version: kernel.applying_index, entry }));
        kernel.dirty.insert(RecordKey::CatalogTopic(id));
        true
    }

    pub(crate) fn create_configured_topic(
        &mut self,
        kernel: &mut Kernel,
        command: CreateConfiguredTopic,
        effects: &mut Effects,
    ) -> Result<TopicResult, Refusal> {
        let CreateConfiguredTopic { name, settings, config } = command;
        let answer = kernel.create_topic(CreateTopic { name, settings })?;
        if answer.created {
            kernel.change_topic_config(answer.id, config, false, effects)?;
        }
        Ok(answer)
    }
}

impl<S: HasDirectory> State<S> {
    pub fn catalog_topic(&self, name: &str) -> Option<(CatalogId, Arc<CatalogTopic>)> {
        self.applied_state().directory().catalog.named(name).map(|(id, topic)| (id, Arc::clone(topic)))
    }

    pub fn catalog_topic_by_id(&self, id: CatalogId) -> Option<Arc<CatalogTopic>> {
        self.applied_state().directory().catalog.topics.get(&id).cloned()
    }
}

/// The queues of a topic that was deleted and created again in one broker group start at offset 0.
fn drop_offsets_of_recreated_parts(
    kernel: &mut Kernel,
    offsets: &mut impl PartitionOffsets,
    id: CatalogId,
    before: &CatalogEntry,
    after: &CatalogEntry,
) {
    for old in &before.parts {
        let identity = (old.group, old.topic, old.created_at);
        if !after.parts.iter().any(|new| (new.group, new.topic, new.created_at) == identity) {
            offsets.forget(kernel, id, |partition| {
                before.partitions.get(partition as usize) == Some(&old.group)
            });
        }
    }
}

/// The committed offsets of the catalog's partitions, which a feature above the directory stores.
pub(crate) trait PartitionOffsets {
    /// Removes the offsets of all groups in the selected partitions of a topic.
    fn forget(&mut self, kernel: &mut Kernel, topic: CatalogId, selects: impl Fn(u32) -> bool);
}

impl Directory {
    pub(crate) fn catalog(&self) -> &Catalog {
        &self.catalog
    }
}

impl<S: HasDirectory> State<S> {
    /// The first `max` topics of the catalog from `from` on.
    pub fn catalog_topics_from(&self, from: CatalogId, max: usize) -> Vec<(CatalogId, Arc<CatalogTopic>)> {
        let applied = self.applied_state();
        applied
            .directory()
            .catalog
            .topics
            .after(CatalogId(from.get().saturating_sub(1)))
            .take(max)
            .map(|(id, topic)| (*id, Arc::clone(topic)))
            .collect()
    }

    /// The first `max` names after `after` of the topics that exist.
    pub fn catalog_names_after(&self, after: &str, max: usize) -> Vec<String> {
        let applied = self.applied_state();
        let catalog = &applied.directory().catalog;
        let names = catalog.names.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        let existing = names.filter(|(_, id)| catalog.get(**id).is_some_and(|topic| topic.exists()));
        existing.take(max).map(|(name, _)| name.to_string()).collect()
    }

    /// The topics of the directory that were deleted in some of their broker groups, with the number of those groups.
    pub fn partly_deleted_topics(&self) -> Vec<(String, usize)> {
        let (mut selected, mut cursor) = (Vec::new(), Some(CatalogId(0)));
        while let Some(after) = cursor.take() {
            let applied = self.applied_state();
            for (&id, topic) in applied.directory().catalog.topics.after(after).take(SCAN_CHUNK) {
                let deleted = topic.entry.parts.iter().filter(|part| part.queues == 0).count();
                if (1..topic.entry.parts.len()).contains(&deleted) {
                    selected.push((topic.entry.name.clone(), deleted));
                }
                cursor = Some(id);
            }
        }
        selected
    }
}
