//! Where the messages of a queue are stored: at their first place in the log, relocated, in kept files or in a bucket. Every read
//! of a queue passes through this feature.

pub(crate) mod commands;
pub(crate) mod evicted;
pub(crate) mod kept;
pub(crate) mod opened_batch;
pub(crate) mod reads;
pub(crate) mod relocations;
mod seals;
pub(crate) mod search;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use ledgermq_common::PhysicalOffset;

use self::commands::seal::Seal;
use self::evicted::Evicted;
use self::evicted::reads::ObjectCache;
use self::kept::store::KeptStore;
use self::kept::{KeptFiles, QueueRef};
use self::relocations::Relocation;
use self::seals::PendingSeal;
use crate::batches::HasBatches;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::feature::{DeletedMessages, Feature, OwedScan};
use crate::kernel::inconsistency::{Inconsistency, require};
use crate::kernel::time::Rewind;
use crate::names::{ConsumerGroupId, TopicId};

#[derive(Debug, Default)]
pub(crate) struct Storage {
    relocations: BTreeMap<QueueRef, Relocation>,
    seals: BTreeMap<QueueRef, Seal>,
    pending_seals: BTreeMap<QueueRef, Arc<PendingSeal>>,
    /// Those of this replica.
    kept: Arc<KeptFiles>,
    evicted: Evicted,
}

pub(crate) trait HasStorage: HasBatches {
    fn storage(&self) -> &Storage;

    /// The one change outside apply: this replica has written or received kept files.
    fn attach_kept_files(&mut self, files: Arc<KeptFiles>);

    fn kept_store(local: &Self::Local) -> Option<&Arc<KeptStore>>;

    fn object_cache(local: &Self::Local) -> Option<&Arc<dyn ObjectCache>>;
}

impl Feature for Storage {
    fn topic_deleted(&mut self, kernel: &mut Kernel, topic: TopicId) {
        self.drop_relocations(kernel, topic);
        self.evicted.drop_topic(kernel, topic);
        self.drop_seals(kernel, topic);
    }

    fn consumer_group_deleted(&mut self, _: &mut Kernel, _: ConsumerGroupId) {}

    fn consumer_groups_expired(&mut self, _: &mut Kernel, _: &BTreeSet<ConsumerGroupId>) {}

    fn queues_added(&mut self, _: &mut Kernel, _: TopicId, _: Range<u32>) {}

    fn messages_deleted(&mut self, kernel: &mut Kernel, deleted: &mut DeletedMessages, _: &mut Effects) {
        for (queue, offsets) in &deleted.queues {
            self.evicted.drop_below(kernel, (deleted.topic, *queue), offsets.end);
            self.settle_seal(kernel, (deleted.topic, *queue));
        }
    }

    /// Reads correct the store times with the kernel's caps.
    fn time_rewound(&mut self, kernel: &mut Kernel, rewind: Rewind, _: &mut Effects) {
        self.evicted.rewind(kernel, rewind);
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
        for (&(topic, queue), seal) in &self.seals {
            let ascend = kernel
                .range(topic, queue)
                .is_some_and(|range| [seal.tombstones_end, seal.clean_end, seal.end, range.max].is_sorted());
            require(ascend, "seal of topic", topic.get())?;
        }
        for queue in self.pending_seals.keys() {
            require(self.seals.contains_key(queue), "pending seal of topic", queue.0.get())?;
        }
        self.evicted.check_invariants(kernel)?;
        kernel.require_topics("relocation of topic", self.relocations.keys().map(|queue| queue.0))
    }
}
