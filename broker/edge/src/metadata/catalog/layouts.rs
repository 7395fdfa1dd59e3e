//! The partitions of topics without their settings. The directory has them, so they need only the home group.

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::{GroupName, TopicName};

use super::resolve::topic_without_settings;
use super::{Known, PAGE_TOPICS, Partition, PartitionedTopic, is_not_found, unknown_id};
use crate::metadata::Metadata;
use crate::metadata::directory::topic_subject;
use crate::request::{CallContext, Refused};

/// Hides the settings, which may be unknown.
#[derive(Debug, Clone)]
pub struct TopicLayout(Arc<PartitionedTopic>);

pub type LayoutLookup = Result<TopicLayout, Refused>;

impl From<Arc<PartitionedTopic>> for TopicLayout {
    fn from(topic: Arc<PartitionedTopic>) -> Self {
        Self(topic)
    }
}

impl TopicLayout {
    pub fn name(&self) -> &TopicName {
        &self.0.name
    }

    pub fn id(&self) -> [u8; 16] {
        self.0.id
    }

    pub fn number(&self) -> u32 {
        self.0.number
    }

    pub fn partition_count(&self) -> u32 {
        self.0.partition_count()
    }

    pub fn partition(&self, index: u32) -> Option<Partition<'_>> {
        self.0.partition(index)
    }

    pub fn partitions(&self) -> impl Iterator<Item = Partition<'_>> {
        self.0.partitions()
    }

    pub fn queues(&self) -> BTreeMap<GroupName, u32> {
        self.0.queues()
    }
}

impl Metadata {
    /// As [`Self::partitioned_topics`], which it tries first: a client is about to use these topics, and the cache
    /// serves them while the home group is down.
    pub async fn topic_layouts(
        &self,
        context: &CallContext,
        names: &[TopicName],
        create: bool,
    ) -> Vec<LayoutLookup> {
        let lookups = self.partitioned_topics(context, names, create).await;
        let failed =
            names.iter().zip(&lookups).filter(|(_, lookup)| lookup.is_err() && !is_not_found(lookup));
        let failed = Vec::from_iter(failed.map(|(name, _)| name));
        // After an error here, the lookup's own error stands.
        let listed = self.layouts_in_directory(context, &failed).await.unwrap_or_default();
        let layout = |(name, lookup): (&TopicName, super::Lookup)| {
            lookup.map(TopicLayout).or_else(|refused| listed.get(name).cloned().ok_or(refused))
        };
        names.iter().zip(lookups).map(layout).collect()
    }

    /// For a list of topics. It asks a broker group only for a topic that the directory cannot tell.
    pub async fn listed_layouts(
        &self,
        context: &CallContext,
        names: &[TopicName],
    ) -> Result<Vec<LayoutLookup>, Refused> {
        let (mut found, mut missing) = (BTreeMap::new(), Vec::new());
        for name in names {
            match self.known(name) {
                Known::Current(topic) => drop(found.insert(name, Ok(TopicLayout(topic)))),
                Known::Outdated(_) | Known::Nothing => missing.push(name),
            }
        }
        let listed = self.layouts_in_directory(context, &missing).await?;
        let unlisted =
            Vec::from_iter(missing.into_iter().filter(|name| !listed.contains_key(*name)).cloned());
        let lookups = self.partitioned_topics(context, &unlisted, false).await;
        found.extend(unlisted.iter().zip(lookups.into_iter().map(|lookup| lookup.map(TopicLayout))));
        found.extend(listed.iter().map(|(name, layout)| (name, Ok(layout.clone()))));
        Ok(names.iter().filter_map(|name| found.get(name).cloned()).collect())
    }

    /// As [`Self::topic_layout_by_id`], unless the cache has the current topic.
    pub async fn cached_layout_by_id(&self, context: &CallContext, id: [u8; 16]) -> LayoutLookup {
        let name = self.catalog.0.read().names.get(&id).cloned();
        match name.map(|name| self.known(&name)) {
            Some(Known::Current(topic)) if topic.id == id => Ok(TopicLayout(topic)),
            _ => Box::pin(self.topic_layout_by_id(context, id)).await,
        }
    }

    /// Reads the directory, whatever is cached.
    pub async fn topic_layout_by_id(&self, context: &CallContext, id: [u8; 16]) -> LayoutLookup {
        let name = self.name_of_number(context, id).await?;
        let layout = match self.layouts_in_directory(context, &[&name]).await?.remove(&name) {
            Some(layout) => layout,
            None => TopicLayout(self.current_partitioned_topic(context, &name).await?),
        };
        if layout.id() == id { Ok(layout) } else { Err(unknown_id()) }
    }

    /// Only the topics whose entries are known to have all their partitions.
    async fn layouts_in_directory(
        &self,
        context: &CallContext,
        names: &[&TopicName],
    ) -> Result<BTreeMap<TopicName, TopicLayout>, Refused> {
        let mut layouts = BTreeMap::new();
        for page in names.chunks(PAGE_TOPICS) {
            let listing =
                self.listing(context, page.iter().map(|name| topic_subject(name)).collect()).await?;
            let home = self.router.home_group(context).await?;
            for entry in listing.settled_entries() {
                let Ok(name) = TopicName::parse(&entry.name) else { continue };
                let topic = topic_without_settings(&name, entry, &listing.cluster, &home);
                layouts.insert(name, TopicLayout(Arc::new(topic)));
            }
        }
        Ok(layouts)
    }
}
