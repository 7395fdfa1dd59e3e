//! The kernel: what every feature relies on. It imports no feature, and features read and change its fields.
//!
//! Invariants of the kernel and of every feature:
//! - The state is a function of the log: the clock is the greatest stamp since the last [rewind](time), numbers are
//!   assigned in log order, and wherever an order matters the maps are ordered.
//! - Every change marks the records it touches as dirty, so that a checkpoint writes them.

pub(crate) mod append;
pub(crate) mod chunked_map;
pub(crate) mod commands;
pub(crate) mod consumer_groups;
pub(crate) mod effects;
pub(crate) mod feature;
mod histories;
pub(crate) mod inconsistency;
pub(crate) mod key_index;
pub(crate) mod lite;
mod mixed;
pub(crate) mod queries;
pub(crate) mod references;
pub(crate) mod refusal;
mod reopening;
mod retention_periods;
mod roster;
pub(crate) mod route_changes;
pub(crate) mod scalars;
pub(crate) mod state;
pub(crate) mod time;
pub(crate) mod topic_config;
pub(crate) mod topic_scans;
pub(crate) mod topics;
pub(crate) mod window;
pub(crate) mod window_files;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ledgermq_common::{LogIndex, PhysicalOffset, Term};

use self::chunked_map::ChunkedMap;
use self::commands::roster::Roster;
use self::consumer_groups::ConsumerGroup;
use self::histories::Histories;
use self::inconsistency::{Inconsistency, require};
use self::key_index::KeyIndex;
use self::lite::{LiteTopics, is_lite};
use self::references::References;
use self::retention_periods::RetentionPeriods;
use self::route_changes::RouteChanges;
use self::scalars::Scalars;
use self::time::Rewinds;
use self::topic_config::Configs;
use self::topics::Topic;
use self::window::MessageIdWindow;
use crate::encoding::record_keys::RecordKey;
use crate::index::consume_queue::ConsumeQueueIndex;
use crate::names::{ConsumerGroupId, TopicId};

#[derive(Debug, Default)]
pub(crate) struct Kernel {
    pub(crate) scalars: Scalars,
    /// Where the command that is being applied starts.
    pub(crate) applying_at: PhysicalOffset,
    /// The log index of that entry.
    pub(crate) applying_index: LogIndex,
    pub(crate) applying_term: Term,
    /// Records changed since the last checkpoint began.
    pub(crate) dirty: hashbrown::HashSet<RecordKey>,

    pub(crate) topics: ChunkedMap<Topic>,
    pub(crate) topic_names: BTreeMap<String, TopicId>,
    pub(crate) lite: LiteTopics,
    /// Topics that take messages of several types.
    pub(crate) mixed: ChunkedMap<()>,
    pub(crate) configs: Configs,
    pub(crate) retention: RetentionPeriods,
    route_changes: RouteChanges,

    pub(crate) consumer_groups: BTreeMap<ConsumerGroupId, Arc<ConsumerGroup>>,
    pub(crate) consumer_group_names: BTreeMap<String, ConsumerGroupId>,
    /// Consumer groups that a client created and no administrator has configured.
    pub(crate) auto_created: BTreeSet<ConsumerGroupId>,

    pub(crate) window: MessageIdWindow,
    pub(crate) index: ConsumeQueueIndex,
    pub(crate) keys: KeyIndex,
    pub(crate) references: References,

    pub(crate) histories: Histories,
    rewinds: Rewinds,
    roster: Roster,
}

impl Kernel {
    /// As [`Feature::check_references`](feature::Feature::check_references).
    pub(crate) fn check_references(&self) -> Result<(), Inconsistency> {
        for (&id, topic) in self.topics.iter() {
            let is_complete = topic.queues.len() == topic.settings.queues as usize
                && !topic.name.is_empty()
                && id.get() < self.scalars.next_topic;
            require(is_complete, "topic", id.get())?;
        }
        for id in self.consumer_groups.keys() {
            require(id.get() < self.scalars.next_consumer_group, "consumer group", id.get())?;
        }
        for &(topic, queue) in self.lite.topics.keys() {
            let next = self.lite.parents.get(&topic).map_or(0, |parent| parent.next_queue);
            let is_known = self.topics.contains_key(&topic) && is_lite(queue) && queue < next;
            require(is_known, "lite topic of topic", topic.get())?;
        }
        self.require_topics("types of topic", self.mixed.keys().copied())?;
        self.require_topics("configuration of topic", self.configs.topics.keys().copied())
    }

    /// As [`Feature::check_invariants`](feature::Feature::check_invariants).
    pub(crate) fn check_invariants(&self) -> Result<(), Inconsistency> {
        require(self.topic_names.len() == self.topics.len(), "names of topics", 0u32)?;
        for (&id, topic) in self.topics.iter() {
            require(self.topic_names.get(&topic.name) == Some(&id), "name of topic", id.get())?;
            require(topic.queues.iter().all(|range| range.min <= range.max), "ranges of topic", id.get())?;
        }
        require(self.consumer_group_names.len() == self.consumer_groups.len(), "names of groups", 0u32)?;
        require(self.lite.names.len() == self.lite.topics.len(), "names of lite topics", 0u32)?;
        self.require_topics("retention of topic", self.retention.of_topics.keys().copied())?;
        self.require_topics(
            "late references of topic",
            self.references.late.oldest_of_queues().map(|((topic, _), _)| topic),
        )?;
        self.require_groups("automatic group", self.auto_created.iter().copied())
    }

    /// Fails with the first of the topics that does not exist.
    pub(crate) fn require_topics(
        &self,
        part: &'static str,
        topics: impl IntoIterator<Item = TopicId>,
    ) -> Result<(), Inconsistency> {
        topics.into_iter().try_for_each(|id| require(self.topics.contains_key(&id), part, id.get()))
    }

    pub(crate) fn require_groups(
        &self,
        part: &'static str,
        groups: impl IntoIterator<Item = ConsumerGroupId>,
    ) -> Result<(), Inconsistency> {
        groups.into_iter().try_for_each(|id| require(self.consumer_groups.contains_key(&id), part, id.get()))
    }
}
