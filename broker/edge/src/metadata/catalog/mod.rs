//! The partition catalog: one stable numbering of a topic's queues across all broker groups (ADR 0073).
//!
//! The directory has an entry for each topic. A node caches the entries that it uses, and
//! compares one with its own replicas at every lookup, so a change by any protocol is noticed without a message.
//!
//! | Situation | Lookup |
//! |---|---|
//! | cached, and the local replicas agree | returns at once |
//! | the same, and this node does not host every broker group | asks the leaders every [`UNVERIFIED_FOR`] |
//! | not cached, or a replica disagrees | reads the entry, and asks the leaders for the settings ([`resolve`]) |
//! | a leader does not respond | the cached entry, unless the topic is known to be a new one; otherwise a retryable error |

mod layouts;
pub(super) mod numbering;
mod resolve;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::MessageType;
use ledgermq_common::topic_config::{TopicConfig, Values};
use ledgermq_common::{GroupName, QueueId, TopicName};
use ledgermq_proto::admin::catalog_operation::Kind;
use parking_lot::RwLock;
use tokio::time::Instant;

pub use self::layouts::{LayoutLookup, TopicLayout};
pub use self::numbering::{deal, number_of, topic_id};
use super::Metadata;
use crate::request::topology::TopicKnowledge;
use crate::request::{CallContext, Code, Refused};

/// The cache starts over when it has this many partitions, counting [`TOPIC_WEIGHT`] more for each topic.
const CACHE_WEIGHT_MAX: usize = 8_000_000;
const TOPIC_WEIGHT: usize = 64;
/// How long an entry is used that the local replicas cannot confirm.
const UNVERIFIED_FOR: Duration = Duration::from_secs(5);
/// How long a lookup waits for the leaders if it has a cached entry to fall back on.
const REFRESH_WITHIN: Duration = Duration::from_secs(2);
/// Topics that are resolved together.
const PAGE_TOPICS: usize = 512;

/// A topic with its partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionedTopic {
    pub name: TopicName,
    /// Changes when the topic is deleted and created again.
    pub id: [u8; 16],
    /// The number under which the home group stores offsets in this topic.
    pub number: u32,
    pub message_type: MessageType,
    /// As in routes: without the retention.
    pub config: TopicConfig,
    parts: Vec<Part>,
    /// The position in `parts` and the queue of each partition.
    partitions: Vec<(u32, QueueId)>,
}

/// The topic in one broker group.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Part {
    group: GroupName,
    topic_id: u32,
    created: UnixMillis,
    /// 0 if the topic was deleted there.
    queues: u32,
    /// `None` if the leader did not respond.
    settings: Option<(MessageType, TopicConfig)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Partition<'a> {
    pub index: u32,
    pub group: &'a GroupName,
    pub queue: QueueId,
    /// The id of the topic in that broker group.
    pub topic_id: u32,
    /// The queue does not exist: the topic was deleted in that broker group only.
    pub is_offline: bool,
}

pub type Lookup = Result<Arc<PartitionedTopic>, Refused>;

impl PartitionedTopic {
    pub fn partition_count(&self) -> u32 {
        self.partitions.len() as u32
    }

    pub fn partition(&self, index: u32) -> Option<Partition<'_>> {
        let (part, queue) = *self.partitions.get(index as usize)?;
        let Part { group, topic_id, queues, .. } = self.parts.get(part as usize)?;
        Some(Partition { index, group, queue, topic_id: *topic_id, is_offline: queue.get() >= *queues })
    }

    pub fn partitions(&self) -> impl Iterator<Item = Partition<'_>> {
        (0..self.partition_count()).filter_map(|index| self.partition(index))
    }

    /// The broker groups that have the topic, each with its number of queues.
    pub fn queues(&self) -> BTreeMap<GroupName, u32> {
        self.parts
            .iter()
            .filter(|part| part.queues > 0)
            .map(|part| (part.group.clone(), part.queues))
            .collect()
    }
}

#[derive(Default)]
pub(crate) struct CatalogCache(RwLock<Cache>);

#[derive(Default)]
struct Cache {
    topics: HashMap<TopicName, Cached>,
    names: HashMap<[u8; 16], TopicName>,
    weight: usize,
}

#[derive(Clone)]
struct Cached {
    topic: Arc<PartitionedTopic>,
    asked_at: Instant,
    /// The leaders did not respond then.
    is_fallback: bool,
}

enum Known {
    Current(Arc<PartitionedTopic>),
    /// Its partitions are still right, but it may lack some, or have old settings.
    Outdated(Arc<PartitionedTopic>),
    Nothing,
}

impl CatalogCache {
    fn put(&self, name: &TopicName, cached: Option<Cached>) {
        let weight = |cached: &Cached| TOPIC_WEIGHT + cached.topic.partitions.len();
        let mut cache = self.0.write();
        if let Some(old) = cache.topics.remove(name) {
            cache.weight -= weight(&old);
            cache.names.remove(&old.topic.id);
        }
        let Some(cached) = cached else { return };
        if cache.weight >= CACHE_WEIGHT_MAX {
            *cache = Cache::default();
        }
        cache.weight += weight(&cached);
        cache.names.insert(cached.topic.id, name.clone());
        cache.topics.insert(name.clone(), cached);
    }
}

impl Metadata {
    /// Looks a topic up. The caller authorizes what its client gets to see.
    pub async fn partitioned_topic(&self, context: &CallContext, name: &TopicName) -> Lookup {
        if let Known::Current(topic) = self.known(name) {
            return Ok(topic);
        }
        only(Box::pin(self.partitioned_topics(context, std::slice::from_ref(name), false)).await)
    }

    /// Looks topics up, in their order. With `create`, a missing topic is created if the configuration and the
    /// caller's permissions allow that.
    pub async fn partitioned_topics(
        &self,
        context: &CallContext,
        names: &[TopicName],
        create: bool,
    ) -> Vec<Lookup> {
        let mut found: BTreeMap<&TopicName, Lookup> = BTreeMap::new();
        let (mut missing, mut outdated) = (BTreeSet::new(), BTreeMap::new());
        for name in names {
            match self.known(name) {
                Known::Current(topic) => drop(found.insert(name, Ok(topic))),
                Known::Outdated(topic) => drop(outdated.insert(name, topic)),
                Known::Nothing => drop(missing.insert(name)),
            }
        }
        let deadline = context.deadline.min(Instant::now() + REFRESH_WITHIN);
        for page in Vec::from_iter(outdated.keys().copied()).chunks(PAGE_TOPICS) {
            let brief = CallContext { deadline, ..context.clone() };
            for (name, lookup) in page.iter().copied().zip(self.refresh_topics(&brief, page).await) {
                let fallback = outdated.get(name).filter(|_| lookup.is_err() && !is_not_found(&lookup));
                if let Some(topic) = fallback {
                    let cached =
                        Cached { topic: Arc::clone(topic), asked_at: Instant::now(), is_fallback: true };
                    self.catalog.put(name, Some(cached));
                }
                found.insert(name, fallback.cloned().map_or(lookup, Ok));
            }
        }
        for page in Vec::from_iter(missing).chunks(PAGE_TOPICS) {
            found.extend(page.iter().copied().zip(self.refresh_topics(context, page).await));
        }
        if create && self.router.topology().auto_create_topics() {
            for (name, lookup) in found.iter_mut().filter(|(_, lookup)| is_not_found(lookup)) {
                *lookup =
                    match Box::pin(self.create_partitions(context, name, None, &Values::new(), true)).await {
                        Ok(_) => self.current_partitioned_topic(context, name).await,
                        Err(refused) => Err(refused),
                    };
            }
        }
        names.iter().filter_map(|name| found.get(name).cloned()).collect()
    }

    /// As [`Self::partitioned_topic`], for a topic id.
    pub async fn cached_topic_by_id(&self, context: &CallContext, id: [u8; 16]) -> Lookup {
        let name = self.catalog.0.read().names.get(&id).cloned();
        if let Some(name) = name {
            let lookup = self.partitioned_topic(context, &name).await;
            if !lookup.as_ref().is_ok_and(|topic| topic.id != id) {
                return lookup;
            }
        }
        Box::pin(self.partitioned_topic_by_id(context, id)).await
    }

    /// Looks a topic up at the leaders, whatever is cached.
    pub async fn partitioned_topic_by_id(&self, context: &CallContext, id: [u8; 16]) -> Lookup {
        let name = self.name_of_number(context, id).await?;
        Some(self.current_partitioned_topic(context, &name).await?)
            .filter(|topic| topic.id == id)
            .ok_or_else(unknown_id)
    }

    /// The topic with the number in this id. Its salt may differ.
    async fn name_of_number(&self, context: &CallContext, id: [u8; 16]) -> Result<TopicName, Refused> {
        let read = Kind::ReadNumber(numbering::number_of(id));
        let entry =
            self.catalog_call(&self.router.home_group(context).await?, context, read).await?.entries.pop();
        entry.and_then(|entry| TopicName::parse(&entry.name).ok()).ok_or_else(unknown_id)
    }

    /// Looks a topic up at the leaders, whatever is cached.
    pub async fn current_partitioned_topic(&self, context: &CallContext, name: &TopicName) -> Lookup {
        only(self.refresh_topics(context, &[name]).await)
    }

    /// Creates a topic with this number of partitions, or the default. Also returns whether this call created it.
    pub async fn create_partitioned_topic(
        &self,
        context: &CallContext,
        name: &TopicName,
        partitions: Option<u32>,
        settings: Values,
    ) -> Result<(Arc<PartitionedTopic>, bool), Refused> {
        let lookup = self.current_partitioned_topic(context, name).await;
        if !is_not_found(&lookup) {
            return lookup.map(|topic| (topic, false));
        }
        let is_new = Box::pin(self.create_partitions(context, name, partitions, &settings, false)).await?;
        Ok((self.current_partitioned_topic(context, name).await?, is_new))
    }

    /// The first `max` topic names after `after`, of all broker groups, without those that a Deny rule hides.
    pub(super) async fn topic_names(
        &self,
        context: &CallContext,
        after: &str,
        max: usize,
    ) -> Result<Vec<TopicName>, Refused> {
        let cluster = self.router.cluster(context).await?;
        let lists =
            try_join_all(cluster.groups.keys().map(|group| self.list_topics(context, group, after, max)))
                .await?;
        let names: BTreeSet<TopicName> = lists.into_iter().flatten().map(|topic| topic.name).collect();
        Ok(names.into_iter().take(max).collect())
    }

    /// Resolves topics at the leaders, and caches the results.
    fn refresh_topics<'a>(
        &'a self,
        context: &'a CallContext,
        names: &'a [&'a TopicName],
    ) -> BoxFuture<'a, Vec<Lookup>> {
        Box::pin(async move {
            let asked_at = Instant::now();
            let lookups = self
                .resolve(context, names, false)
                .await
                .unwrap_or_else(|refused| vec![Err(refused); names.len()]);
            for (name, lookup) in names.iter().zip(&lookups) {
                if let Ok(topic) = lookup {
                    let is_fallback =
                        topic.parts.iter().any(|part| part.queues > 0 && part.settings.is_none());
                    self.catalog.put(name, Some(Cached { topic: Arc::clone(topic), asked_at, is_fallback }));
                } else if is_not_found(lookup) {
                    self.catalog.put(name, None);
                }
            }
            lookups
        })
    }

    fn known(&self, name: &TopicName) -> Known {
        let cached = self.catalog.0.read().topics.get(name).cloned();
        let (Some(Cached { topic, asked_at, is_fallback }), Some(cluster)) =
            (cached, self.router.topology().cluster())
        else {
            return Known::Nothing;
        };
        let mut differs = topic.parts.iter().any(|part| !cluster.groups.contains_key(&part.group));
        let mut is_unverified = false;
        for group in cluster.groups.keys() {
            let part = topic.parts.iter().find(|part| part.group == *group && part.queues > 0);
            match (self.router.topology().topic(group, name), part) {
                (TopicKnowledge::Unknown, _) => is_unverified = true,
                (TopicKnowledge::Absent, part) => differs |= part.is_some(),
                (TopicKnowledge::Known(_), None) => differs = true,
                (TopicKnowledge::Known(local), Some(part)) if local.created > part.created => {
                    return Known::Nothing;
                }
                (TopicKnowledge::Known(local), Some(part)) => {
                    let (message_type, config) = part
                        .settings
                        .as_ref()
                        .map_or((topic.message_type, &topic.config), |of| (of.0, &of.1));
                    differs |= (local.created, local.queues) != (part.created, part.queues)
                        || (local.message_type, &local.config) != (message_type, config);
                }
            }
        }
        let is_recent = || asked_at.elapsed() < UNVERIFIED_FOR;
        let is_current = if differs { is_fallback && is_recent() } else { !is_unverified || is_recent() };
        if is_current { Known::Current(topic) } else { Known::Outdated(topic) }
    }
}

fn unknown_id() -> Refused {
    Refused::new(Code::TopicNotFound, "no topic has this id")
}

fn is_not_found(lookup: &Lookup) -> bool {
    lookup.as_ref().is_err_and(|refused| refused.code == Code::TopicNotFound)
}

fn only(mut lookups: Vec<Lookup>) -> Lookup {
    lookups.pop().expect("there is one lookup for each name")
}
