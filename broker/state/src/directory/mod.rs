//! The directory of the cluster's topics and broker groups (ADR 0083). The home group stores the catalog and the
//! operations, and every broker group the fences of their steps.

pub(crate) mod catalog;
pub(crate) mod commands;
mod fences;
pub(crate) mod operations;
pub(crate) mod topic_views;

use std::collections::BTreeSet;
use std::ops::Range;

use ledgermq_common::PhysicalOffset;

use self::catalog::Catalog;
use self::fences::Fences;
use self::operations::Operations;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::feature::{DeletedMessages, Feature, OwedScan};
use crate::kernel::inconsistency::{Inconsistency, require};
use crate::kernel::time::Rewind;
use crate::names::{ConsumerGroupId, TopicId};
use crate::routing::HasRouting;

#[derive(Debug, Default)]
pub(crate) struct Directory {
    catalog: Catalog,
    operations: Operations,
    fences: Fences,
}

pub(crate) trait HasDirectory: HasRouting {
    fn directory(&self) -> &Directory;
}

impl Feature for Directory {
    /// The catalog describes all broker groups, and changes when the operation completes.
    fn topic_deleted(&mut self, kernel: &mut Kernel, topic: TopicId) {
        self.drop_stamp(kernel, topic);
    }

    fn consumer_group_deleted(&mut self, _: &mut Kernel, _: ConsumerGroupId) {}

    fn consumer_groups_expired(&mut self, _: &mut Kernel, _: &BTreeSet<ConsumerGroupId>) {}

    fn queues_added(&mut self, _: &mut Kernel, _: TopicId, _: Range<u32>) {}

    fn messages_deleted(&mut self, _: &mut Kernel, _: &mut DeletedMessages, _: &mut Effects) {}

    fn time_rewound(&mut self, kernel: &mut Kernel, rewind: Rewind, _: &mut Effects) {
        self.rewind_operations(kernel, rewind);
    }

    fn history_began(&mut self, _: &mut Kernel) {}

    fn owed_records(&mut self, _: &Kernel) -> Option<OwedScan> {
        None
    }

    fn oldest_reference(&self) -> Option<(PhysicalOffset, TopicId)> {
        None
    }

    fn check_references(&self, _: &Kernel) -> Result<(), Inconsistency> {
        Ok(())
    }

    fn check_invariants(&self, kernel: &Kernel) -> Result<(), Inconsistency> {
        for (id, topic) in self.catalog.topics.iter() {
            let is_named = self.catalog.named(&topic.entry.name).is_some_and(|(named, _)| named == *id);
            require(is_named, "name of catalog topic", id.get())?;
        }
        self.operations.check_invariants()?;
        kernel.require_topics("stamp of topic", self.fences.stamps.keys().copied())
    }
}
