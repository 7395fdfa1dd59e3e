//! What consumer groups have consumed, by leases or by offsets, and who their members are.
//!
//! | Modules | Contents |
//! |---|---|
//! | [`progress`], [`leases`], [`order`], [`drains`], [`planner`] | receiving single messages |
//! | [`subscription`], [`lease_index`], [`watchers`] | what is derived from the leases |
//! | [`offsets`], [`members`], [`heartbeats`], [`mode`] | consuming by offsets, and changing between the two |
//! | [`retries`], [`dead_letters`] | messages that failed |
//! | [`ends`], [`expiry`] | messages that were skipped or deleted |
//! | [`lite`], [`lite_parents`] | the readers of lite topics |
//! | [`filters`], [`group_options`], [`group_admin`], [`idle_groups`] | the settings and the expiry of a group |

pub(crate) mod commands;
pub(crate) mod dead_letters;
mod drains;
pub(crate) mod ends;
mod expiry;
mod filters;
pub(crate) mod group_admin;
mod group_options;
pub(crate) mod heartbeats;
mod idle_groups;
mod invariants;
mod lease_index;
pub(crate) mod leases;
mod lite;
mod lite_parents;
pub(crate) mod members;
mod mode;
pub(crate) mod offsets;
mod order;
pub(crate) mod planner;
pub(crate) mod progress;
pub(crate) mod queries;
pub(crate) mod results;
mod retries;
mod subscription;
mod watchers;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use ledgermq_common::PhysicalOffset;
use ledgermq_common::group_options::GroupOptions;

use self::dead_letters::Source;
use self::drains::{Drained, Held};
use self::ends::{Ends, QueueOfGroup};
use self::heartbeats::Heartbeats;
use self::lite::LiteReaders;
use self::members::Members;
use self::mode::ByOffsets;
use self::offsets::GroupOffsets;
use self::planner::reservations::Reservations;
use self::subscription::Subscription;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::feature::{DeletedMessages, Feature, OwedScan};
use crate::kernel::inconsistency::Inconsistency;
use crate::kernel::time::Rewind;
use crate::names::{ConsumerGroupId, TopicId};
use crate::storage::HasStorage;
use crate::timers::HasTimers;

#[derive(Debug, Default)]
pub(crate) struct Delivery {
    subscriptions: BTreeMap<(ConsumerGroupId, TopicId), Subscription>,
    drained: BTreeMap<(ConsumerGroupId, TopicId), Drained>,
    held: BTreeMap<(ConsumerGroupId, TopicId), Arc<Held>>,
    lite: LiteReaders,
    /// For each consumer group that reads a whole parent: the lite topics in which it may have unconsumed messages.
    backlogs: BTreeMap<(TopicId, ConsumerGroupId), BTreeSet<u32>>,
    offsets: GroupOffsets,
    members: Members,
    /// Consumer groups that consume by offsets.
    by_offsets: BTreeMap<ConsumerGroupId, ByOffsets>,
    /// Consumer groups that are set to POP.
    pops: BTreeSet<ConsumerGroupId>,
    /// The dead letter from which each open redrive is delivered once its original is gone.
    redriven: BTreeMap<(QueueOfGroup, u64), Source>,
    ends: Ends,
    /// Messages that a group had not consumed when they were deleted.
    expired_unread: BTreeMap<(ConsumerGroupId, TopicId), u64>,
    /// The filters of the members, while they differ.
    filters: BTreeMap<(ConsumerGroupId, TopicId), Vec<String>>,
    group_options: BTreeMap<ConsumerGroupId, GroupOptions>,
    forbidden_topics: BTreeMap<ConsumerGroupId, BTreeSet<String>>,
}

pub(crate) trait HasDelivery: HasStorage + HasTimers {
    fn delivery(&self) -> &Delivery;

    fn reservations(local: &Self::Local) -> &Reservations;

    fn heartbeats(local: &Self::Local) -> &Heartbeats;
}

impl Feature for Delivery {
    fn topic_deleted(&mut self, kernel: &mut Kernel, topic: TopicId) {
        for key in Vec::from_iter(self.subscriptions.keys().filter(|key| key.1 == topic).copied()) {
            self.drop_subscription(kernel, key);
        }
        self.drop_expired_unread(kernel, |_, of| of == topic);
        self.drop_ends_of_topic(kernel, topic);
        self.end_redrives_from(kernel, topic, u64::MAX);
        self.drop_lite_clients_of(kernel, topic);
        self.drop_parent_readers(kernel, |(of, _)| of == topic);
        self.drop_offsets(kernel, |_, of| of == topic);
        self.drop_filters(kernel, |_, of| of == topic);
        self.drop_drained(kernel, |_, of| of == topic);
        self.drop_locks(kernel, |_, of, _| of == topic);
    }

    fn consumer_group_deleted(&mut self, kernel: &mut Kernel, group: ConsumerGroupId) {
        let subscribed = self.subscriptions.range((group, TopicId(0))..=(group, TopicId(u32::MAX)));
        for key in Vec::from_iter(subscribed.map(|(key, _)| *key)) {
            self.drop_subscription(kernel, key);
        }
        self.drop_lite_group(kernel, group);
        self.drop_parent_readers(kernel, |(_, of)| of == group);
        self.drop_offsets(kernel, |of, _| of == group);
        self.drop_filters(kernel, |of, _| of == group);
        self.drop_expired_unread(kernel, |of, _| of == group);
        self.drop_ends_where(kernel, |of, _| of == group);
        self.drop_drained(kernel, |of, _| of == group);
        self.drop_members(kernel, group);
        self.drop_mode(kernel, group);
        self.drop_group_options(kernel, group);
        self.drop_forbidden_topics(kernel, group);
    }

    fn consumer_groups_expired(&mut self, kernel: &mut Kernel, groups: &BTreeSet<ConsumerGroupId>) {
        self.drop_idle_groups(kernel, groups);
    }

    fn queues_added(&mut self, kernel: &mut Kernel, topic: TopicId, queues: Range<u32>) {
        self.start_offsets_in(kernel, topic, queues);
    }

    fn messages_deleted(
        &mut self,
        kernel: &mut Kernel,
        deleted: &mut DeletedMessages,
        effects: &mut Effects,
    ) {
        self.pass_all_deleted(kernel, deleted, effects);
    }

    fn time_rewound(&mut self, kernel: &mut Kernel, rewind: Rewind, effects: &mut Effects) {
        self.rewind_leases(kernel, rewind, effects);
        self.rewind_modes(kernel, rewind);
        self.rewind_ends(kernel, rewind);
    }

    /// The kernel raises the delivery epoch and the reset mark, which fences what clients still hold.
    fn history_began(&mut self, _: &mut Kernel) {}

    fn owed_records(&mut self, _: &Kernel) -> Option<OwedScan> {
        None
    }

    fn oldest_reference(&self) -> Option<(PhysicalOffset, TopicId)> {
        None
    }

    fn check_references(&self, kernel: &Kernel) -> Result<(), Inconsistency> {
        self.check_loaded(kernel)
    }

    fn check_invariants(&self, kernel: &Kernel) -> Result<(), Inconsistency> {
        self.check_positions(kernel)
    }
}
