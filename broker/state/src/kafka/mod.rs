//! Kafka's consumer groups and transaction coordinator, which the home group stores.
//!
//! A transaction takes these log entries (ADR 0075). Each may be repeated, and each after the first names the
//! transaction's serial number, so that a late copy cannot affect the producer's next transaction.
//!
//! 1. `ExtendTransaction` in the home records a [participant](crate::batches::participant).
//! 2. `BeginTransaction` in that participant lets it store the producer's batches.
//! 3. `DecideTransaction`, `EndEpoch`, `TimeOutTransaction` or `InitProducer` in the home records the outcome.
//! 4. `WriteMarkers` in each participant appends a marker to every queue that has a batch of the transaction.
//! 5. `CompleteTransaction` in the home commits the transaction's consumer offsets, and allows the next one.
//!
//! The home takes [several of them in one entry](merged_steps) where it can.

pub(crate) mod commands;
pub(crate) mod coordinator;
mod histories;
mod merged_steps;
pub(crate) mod partition_groups;
pub(crate) mod transaction_queries;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ledgermq_common::PhysicalOffset;

use self::coordinator::Coordinator;
use self::partition_groups::PartitionGroups;
use crate::batches::HasBatches;
use crate::directory::HasDirectory;
use crate::directory::catalog::PartitionOffsets;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::feature::{DeletedMessages, Feature, OwedScan};
use crate::kernel::inconsistency::Inconsistency;
use crate::kernel::time::Rewind;
use crate::names::{CatalogId, ConsumerGroupId, TopicId};

#[derive(Debug, Default)]
pub(crate) struct Kafka {
    groups: PartitionGroups,
    coordinator: Coordinator,
    followed_histories: BTreeMap<u32, u32>,
}

pub(crate) trait HasKafka: HasBatches + HasDirectory {
    fn kafka(&self) -> &Kafka;
}

impl PartitionOffsets for Kafka {
    fn forget(&mut self, kernel: &mut Kernel, topic: CatalogId, selects: impl Fn(u32) -> bool) {
        self.drop_partition_offsets(kernel, topic, selects);
    }
}

impl Feature for Kafka {
    /// Offsets belong to the topics of the catalog, and go through [`PartitionOffsets`].
    fn topic_deleted(&mut self, _: &mut Kernel, _: TopicId) {}

    fn consumer_group_deleted(&mut self, _: &mut Kernel, _: ConsumerGroupId) {}

    fn consumer_groups_expired(&mut self, _: &mut Kernel, _: &BTreeSet<ConsumerGroupId>) {}

    fn queues_added(&mut self, _: &mut Kernel, _: TopicId, _: Range<u32>) {}

    fn messages_deleted(&mut self, _: &mut Kernel, _: &mut DeletedMessages, _: &mut Effects) {}

    fn time_rewound(&mut self, kernel: &mut Kernel, rewind: Rewind, _: &mut Effects) {
        self.rewind_transactional_ids(kernel, rewind);
        self.rewind_partition_groups(kernel, rewind);
    }

    fn history_began(&mut self, kernel: &mut Kernel) {
        self.dismiss_partition_group_members(kernel);
    }

    fn owed_records(&mut self, _: &Kernel) -> Option<OwedScan> {
        None
    }

    fn oldest_reference(&self) -> Option<(PhysicalOffset, TopicId)> {
        None
    }

    fn check_references(&self, _: &Kernel) -> Result<(), Inconsistency> {
        Ok(())
    }

    fn check_invariants(&self, _: &Kernel) -> Result<(), Inconsistency> {
        self.groups.check_invariants()?;
        self.coordinator.check_invariants()
    }
}
