//! The applied state: what the entries applied so far amount to. One struct behind one lock;
//! [`apply`] changes it, everything else reads it.
//!
//! Invariants:
//! - A function of the log: the clock is the greatest stamp since the last [`rewind`], numbers are given out in log
//!   order, and wherever an order matters the maps are ordered.
//! - Every change marks the records it touches as dirty, so that a checkpoint writes them.

pub(crate) mod access;
pub(crate) mod apply;
pub(crate) mod audit_log;
pub(crate) mod auto_created;
mod batch;
pub(crate) mod catalog;
pub(crate) mod dead_letters;
pub(crate) mod directory;
pub(crate) mod ends;
mod fences;
mod filters;
pub(crate) mod generations;
pub(crate) mod group_admin;
mod group_options;
mod handovers;
mod histories;
pub(crate) mod kafka;
pub(crate) mod leases;
pub(crate) mod lite;
pub(crate) mod members;
mod mixed;
pub(crate) mod mode;
pub(crate) mod mqtt;
pub(crate) mod offsets;
mod order;
pub(crate) mod progress;
pub(crate) mod quotas;
mod record_batches;
pub(crate) mod relocation;
pub(crate) mod removal;
mod reopening;
pub(crate) mod retention;
pub(crate) mod retries;
pub(crate) mod rewind;
mod roster;
pub(crate) mod seals;
pub(crate) mod timers;
pub(crate) mod topic_config;
pub(crate) mod transaction_conflicts;
pub(crate) mod transactions;
pub(crate) mod window;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::BytesMut;
use hashbrown::HashSet;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::features::SNAPSHOTS_NAME_FILES;
use ledgermq_common::limits::TOPIC_QUEUES_MAX;
use ledgermq_common::{FeatureLevel, LogIndex, PhysicalOffset, Term};
use ledgermq_raft_store::EntryId;

use super::checkpoint::{Cut, Kept, Minimums, TimerCut};
use super::chunked_map::ChunkedMap;
use super::command::wire::{FieldReader, MalformedField};
use super::command::{ConsumerGroupSettings, Roster, TopicSettings};
use super::consume_queue::ConsumeQueueIndex;
use super::encoded::{Encoded, encoded_fields};
use super::key_index::KeyIndex;
use super::names::{AttemptHash, ConsumerGroupId, OrderKey, TopicId};
use super::persistence::WaitingCut;
use super::records::{Record, RecordKey, alone, in_map, kinds};
use super::route_changes::RouteChanges;
use super::shared_records::SharedRecords;
use super::timers::Timers;
use access::Access;
use generations::AllGenerations;
use lite::LiteTopics;
use members::Members;
use mode::ByOffsets;
use offsets::GroupOffsets;
use progress::Progress;
use retention::Keeping;
use transactions::Transactions;
use window::MessageIdWindow;

/// A message to one queue rewrites the record of this many; a topic has so many fewer records.
pub(crate) const QUEUES_PER_RECORD: usize = 64;

/// The messages a queue has: `min..max`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct QueueRange {
    pub min: u64,
    pub max: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Topic {
    pub(crate) name: String,
    pub(crate) settings: TopicSettings,
    pub(crate) created_at: UnixMillis,
    pub(crate) queues: Vec<QueueRange>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConsumerGroup {
    pub(crate) name: String,
    pub(crate) settings: ConsumerGroupSettings,
    pub(crate) created_at: UnixMillis,
}

/// A consumer group in a topic.
#[derive(Debug, Default)]
pub(crate) struct Subscription {
    pub(crate) queues: BTreeMap<u32, Arc<Progress>>,
    /// The ends of all leases: (until, queue, offset). Derived from `queues`.
    pub(crate) ends: BTreeSet<(UnixMillis, u32, u64)>,
    /// The leases by the receive that made them: (receive, queue, offset). Derived from `queues`.
    pub(crate) receives: BTreeSet<(AttemptHash, u32, u64)>,
    /// The leased offsets by queue and order key. Derived from `queues`.
    pub(crate) orders: BTreeMap<(u32, OrderKey), BTreeSet<u64>>,
    /// The leases by attempt: (attempt, queue, offset). Derived from `queues`.
    pub(crate) attempts: BTreeSet<(u32, u32, u64)>,
}

/// The single numbers of the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Scalars {
    pub(crate) applied: Option<EntryId>,
    /// Log time: the greatest stamp applied since the last rewind.
    pub(crate) now: UnixMillis,
    pub(crate) next_topic: u32,
    pub(crate) next_consumer_group: u32,
    pub(crate) next_epoch: u64,
    /// A record of its own, which a group at the first level does not have: the first release reads the
    /// scalars and knows no more of them than the fields above.
    pub(crate) feature_level: FeatureLevel,
}

impl Default for Scalars {
    fn default() -> Self {
        Self {
            applied: None,
            now: UnixMillis(0),
            next_topic: 1,
            next_consumer_group: 1,
            next_epoch: 1,
            feature_level: FeatureLevel::FIRST,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Applied {
    pub(crate) scalars: Scalars,
    pub(crate) topics: ChunkedMap<Topic>,
    pub(crate) topic_names: BTreeMap<String, TopicId>,
    pub(crate) consumer_groups: BTreeMap<ConsumerGroupId, Arc<ConsumerGroup>>,
    pub(crate) consumer_group_names: BTreeMap<String, ConsumerGroupId>,
    pub(crate) subscriptions: BTreeMap<(ConsumerGroupId, TopicId), Subscription>,
    pub(crate) transactions: Transactions,
    pub(crate) producers: kafka::producers::Producers,
    pub(crate) window: MessageIdWindow,
    pub(crate) index: ConsumeQueueIndex,
    pub(crate) timers: Timers,
    pub(crate) offsets: GroupOffsets,
    pub(crate) generations: AllGenerations,
    pub(crate) keys: KeyIndex,
    pub(crate) keeping: Keeping,
    pub(crate) ends: ends::Ends,
    /// The dead letter from which each open redrive is delivered once its original is gone.
    pub(crate) redriven: BTreeMap<(ends::QueueOfGroup, u64), dead_letters::Source>,
    /// Those of this replica.
    pub(crate) kept: Arc<crate::kept::KeptFiles>,
    /// Where the command that is being applied starts.
    pub(crate) applying_at: PhysicalOffset,
    /// The log index of that entry.
    pub(crate) applying_index: LogIndex,
    pub(crate) applying_term: Term,
    pub(crate) histories: histories::Histories,
    pub(crate) rewinds: rewind::Rewinds,
    pub(crate) lite: LiteTopics,
    /// Of consumer groups whose members do not agree about a topic: what the members want.
    pub(crate) filters: BTreeMap<(ConsumerGroupId, TopicId), Vec<String>>,
    pub(crate) members: Members,
    pub(crate) access: Access,
    pub(crate) audit: audit_log::AuditLog,
    pub(crate) devices: mqtt::Devices,
    pub(crate) quotas: quotas::StoredQuotas,
    pub(crate) roster: Roster,
    /// Topics that take messages of several types.
    pub(crate) mixed: ChunkedMap<()>,
    pub(crate) configs: topic_config::Configs,
    pub(crate) catalog: catalog::Catalog,
    pub(crate) directory: directory::Directory,
    pub(crate) fences: fences::Fences,
    pub(crate) partition_groups: kafka::partition_groups::PartitionGroups,
    /// Consumer groups that consume by offsets.
    pub(crate) by_offsets: BTreeMap<ConsumerGroupId, ByOffsets>,
    pub(crate) group_options: BTreeMap<ConsumerGroupId, crate::command::GroupOptions>,
    /// Consumer groups that are set to POP.
    pub(crate) pops: BTreeSet<ConsumerGroupId>,
    pub(crate) forbidden_topics: BTreeMap<ConsumerGroupId, BTreeSet<String>>,
    /// Consumer groups that a client created and no administrator has configured.
    pub(crate) auto_created: BTreeSet<ConsumerGroupId>,
    /// Records changed since the last checkpoint began.
    pub(crate) dirty: HashSet<RecordKey>,
    /// No checkpoint has the [`SharedRecords`], whatever `dirty` says.
    pub(crate) all_shared_dirty: bool,
    /// As they were at the last cut. Derived from `topics`.
    pub(crate) minimums: Minimums,
    pub(crate) route_changes: RouteChanges,
    pub(crate) since_checkpoint: SinceCheckpoint,
    /// The first id of the window that no checkpoint has.
    pub(crate) first_new_id: u64,
    /// Cuts for checkpoints and snapshots that are not written yet, in the order in which they were taken.
    pub(crate) waiting: VecDeque<WaitingCut>,
}

/// What was applied since the last checkpoint began.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SinceCheckpoint {
    pub(crate) entries: u64,
    pub(crate) command_bytes: u64,
}

impl Applied {
    /// What may be written for the group (see [`features`](ledgermq_common::features)).
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        self.scalars.feature_level
    }

    /// Takes what a checkpoint writes; from here on the next one collects.
    pub(crate) fn cut(&mut self) -> Cut {
        let mut keys: Vec<RecordKey> = std::mem::take(&mut self.dirty).into_iter().collect();
        keys.sort_unstable();
        let mut refreshed = None;
        for key in &keys {
            if let RecordKey::Topic(id) | RecordKey::Queues((id, _)) = *key
                && refreshed.replace(id) != Some(id)
            {
                self.refresh_minimums(id);
            }
        }
        let all_shared = std::mem::take(&mut self.all_shared_dirty).then(|| SharedRecords::of(self));
        if all_shared.is_some() {
            keys.retain(|key| !key.is_shared());
        }
        let records = keys.into_iter().map(|key| (key, self.record(key))).collect();
        let first_id = self.first_new_id;
        let ids = self.window.view_from(first_id);
        self.first_new_id = self.window.next_sequence();
        self.since_checkpoint = SinceCheckpoint::default();
        Cut {
            scalars: self.scalars,
            records,
            all_shared,
            tails: self.index.freeze().tails.clone(),
            ids,
            first_id,
            keys: self.keys.freeze().tails.clone(),
            timers: TimerCut {
                tails: self.timers.freeze().tails.clone(),
                fired_through: self.timers.progress().fired_through,
                earlier_fires: self.timers.earlier_fires().clone(),
                recalled: self.timers.recalled().clone(),
            },
            kept: Kept::of(self),
        }
    }

    /// Whether snapshots may name files that lie beside them. A release that cannot read such a snapshot
    /// must not find one when an operator goes back to it.
    pub(crate) fn may_name_files(&self) -> bool {
        self.feature_level() >= SNAPSHOTS_NAME_FILES
    }

    /// The checkpoint of the cut was not written: the next one has to hold all of it as well. What was
    /// frozen for it is still there. Cuts that wait behind it go with it, as they lack its records.
    pub(crate) fn take_back(&mut self, cut: &Cut) {
        let behind = std::mem::take(&mut self.waiting);
        for cut in std::iter::once(cut).chain(behind.iter().map(WaitingCut::cut)) {
            self.dirty.extend(cut.records.iter().map(|(key, _)| *key));
            self.all_shared_dirty |= cut.all_shared.is_some();
            self.first_new_id = self.first_new_id.min(cut.first_id);
        }
    }

    /// No checkpoint knows anything of this state.
    pub(crate) fn mark_all_dirty(&mut self) {
        self.dirty = self.record_keys_where(|key| !key.is_shared()).collect();
        self.all_shared_dirty = true;
        self.first_new_id = 0;
    }

    /// Derives the tables that neither a checkpoint nor a snapshot stores.
    pub(crate) fn finish_loading(&mut self) {
        self.topics.clone().into_keys().for_each(|id| self.refresh_minimums(id));
        self.begin_route_changes();
    }

    /// Everything in the window is in the checkpoint it was loaded from.
    pub(crate) fn mark_ids_kept(&mut self) {
        self.first_new_id = self.window.next_sequence();
    }

    /// After loading: every part that refers to another finds it.
    pub(crate) fn check_loaded(&self) -> Result<(), IncompleteState> {
        for (&id, topic) in self.topics.iter() {
            let complete = topic.queues.len() == topic.settings.queues as usize
                && !topic.name.is_empty()
                && id.get() < self.scalars.next_topic;
            if !complete {
                return Err(IncompleteState { part: "topic", id: u64::from(id.get()) });
            }
        }
        if let Some(id) = self.consumer_groups.keys().find(|id| id.get() >= self.scalars.next_consumer_group)
        {
            return Err(IncompleteState { part: "consumer group", id: u64::from(id.get()) });
        }
        for &(group, topic) in self.subscriptions.keys() {
            if !self.consumer_groups.contains_key(&group) || !self.topics.contains_key(&topic) {
                return Err(IncompleteState { part: "subscription of group", id: u64::from(group.get()) });
            }
        }
        for &(group, topic) in self.filters.keys() {
            if !self.consumer_groups.contains_key(&group) || !self.topics.contains_key(&topic) {
                return Err(IncompleteState { part: "filters of group", id: u64::from(group.get()) });
            }
        }
        for &(topic, queue) in self.lite.topics.keys() {
            let next = self.lite.parents.get(&topic).map_or(0, |parent| parent.next_queue);
            if !self.topics.contains_key(&topic) || !lite::is_lite(queue) || queue >= next {
                return Err(IncompleteState { part: "lite topic of topic", id: u64::from(topic.get()) });
            }
        }
        for &(topic, queue, group, _) in &self.lite.readers {
            let has_both =
                self.consumer_groups.contains_key(&group) && self.lite.topics.contains_key(&(topic, queue));
            if !has_both {
                return Err(IncompleteState { part: "reader of group", id: u64::from(group.get()) });
            }
        }
        for (id, open) in self.transactions.undecided() {
            let queues = self.topics.get(&open.topic).map_or(0, |topic| topic.queues.len());
            if open.queue.get() as usize >= queues {
                return Err(IncompleteState { part: "transaction", id: id.get() });
            }
        }
        if let Some(id) = self.mixed.keys().find(|id| !self.topics.contains_key(id)) {
            return Err(IncompleteState { part: "types of topic", id: u64::from(id.get()) });
        }
        if let Some(id) = self.configs.topics.keys().find(|id| !self.topics.contains_key(id)) {
            return Err(IncompleteState { part: "configuration of topic", id: u64::from(id.get()) });
        }
        for (&id, generations) in &self.generations.topics {
            let queues = self.topics.get(&id).map_or(0, |topic| topic.queues.len());
            if queues == 0 || generations.ended.iter().any(|ended| ended.ends.len() > queues) {
                return Err(IncompleteState { part: "generations of topic", id: u64::from(id.get()) });
            }
        }
        for &(group, topic) in self.generations.drained.keys() {
            if !self.consumer_groups.contains_key(&group) || !self.topics.contains_key(&topic) {
                return Err(IncompleteState {
                    part: "drained generations of group",
                    id: u64::from(group.get()),
                });
            }
        }
        let members = self.members.joined.keys().map(|key| key.0);
        let locks = self.members.locks.keys();
        let members = members.chain(self.by_offsets.keys().copied()).chain(self.pops.iter().copied());
        if let Some(group) =
            members.chain(locks.map(|key| key.0)).find(|id| !self.consumer_groups.contains_key(id))
        {
            return Err(IncompleteState { part: "members of group", id: u64::from(group.get()) });
        }
        if !self.transactions.outcomes.is_complete() {
            return Err(IncompleteState { part: "outcomes of transactions", id: 0 });
        }
        Ok(())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{part} {id} is incomplete")]
pub(crate) struct IncompleteState {
    part: &'static str,
    id: u64,
}

alone! { FeatureLevel: b"v", FeatureLevel, scalars.feature_level }

/// A topic without its queues, which change with every message.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TopicRecord {
    name: String,
    settings: TopicSettings,
    created_at: UnixMillis,
}

encoded_fields!(TopicRecord { name, settings, created_at });

impl Topic {
    /// For a record that comes before the other one of its topic.
    fn empty() -> Self {
        let settings = TopicSettings::normal(0);
        Self { name: String::new(), settings, created_at: UnixMillis(0), queues: Vec::new() }
    }
}

impl Record for kinds::Topic {
    const TAG: &'static [u8] = b"t";
    type Key = TopicId;
    type Value = TopicRecord;

    fn get(applied: &Applied, id: TopicId) -> Option<TopicRecord> {
        let Topic { name, settings, created_at, .. } = applied.topics.get(&id)?;
        Some(TopicRecord { name: name.clone(), settings: *settings, created_at: *created_at })
    }

    fn keys(applied: &Applied) -> impl Iterator<Item = TopicId> {
        applied.topics.keys().copied()
    }

    fn load(applied: &mut Applied, id: TopicId, record: TopicRecord) -> bool {
        let TopicRecord { name, settings, created_at } = record;
        applied.topic_names.insert(name.clone(), id);
        let topic = applied.topics.get_or_insert_with(id, Topic::empty);
        *topic = Topic { name, settings, created_at, queues: std::mem::take(&mut topic.queues) };
        true
    }
}

impl Encoded for QueueRange {
    fn put(&self, out: &mut BytesMut) {
        (self.min, self.max).put(out);
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let (min, max): (u64, u64) = Encoded::read(reader, field)?;
        if min > max { Err(reader.malformed(field)) } else { Ok(Self { min, max }) }
    }
}

impl RecordKey {
    pub(crate) fn queues_of(topic: TopicId, queue: u32) -> Self {
        Self::Queues((topic, queue / QUEUES_PER_RECORD as u32))
    }
}

/// The ranges of [`QUEUES_PER_RECORD`] queues, by the number of their block; fewer in the last one.
impl Record for kinds::Queues {
    const TAG: &'static [u8] = b"q";
    type Key = (TopicId, u32);
    type Value = Vec<QueueRange>;

    fn get(applied: &Applied, (id, block): Self::Key) -> Option<Vec<QueueRange>> {
        let queues = &applied.topics.get(&id)?.queues;
        queues.chunks(QUEUES_PER_RECORD).nth(block as usize).map(<[QueueRange]>::to_vec)
    }

    fn keys(applied: &Applied) -> impl Iterator<Item = Self::Key> {
        applied.topics.iter().flat_map(|(&id, topic)| {
            let blocks = topic.queues.len().div_ceil(QUEUES_PER_RECORD) as u32;
            (0..blocks).map(move |block| (id, block))
        })
    }

    fn load(applied: &mut Applied, (id, block): Self::Key, ranges: Vec<QueueRange>) -> bool {
        let start = block as usize * QUEUES_PER_RECORD;
        if start > TOPIC_QUEUES_MAX as usize {
            return false;
        }
        let queues = &mut applied.topics.get_or_insert_with(id, Topic::empty).queues;
        let end = start + ranges.len();
        if queues.len() < end {
            queues.resize(end, QueueRange::default());
        }
        queues[start..end].copy_from_slice(&ranges);
        true
    }
}

encoded_fields!(ConsumerGroup { name, settings, created_at });

in_map! { ConsumerGroup: b"g", ConsumerGroupId => Arc<ConsumerGroup>, consumer_groups, |applied, id, group| {
    applied.consumer_group_names.insert(group.name.clone(), id);
    applied.consumer_groups.insert(id, group);
} }
