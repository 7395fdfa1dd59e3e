//! Which sends this broker group accepts, while topics grow and broker groups join and leave.

pub(crate) mod atomic_batch;
pub(crate) mod commands;
pub(crate) mod generations;
mod handovers;
pub(crate) mod queries;
pub(crate) mod removal;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ledgermq_common::PhysicalOffset;
use ledgermq_common::clock::UnixMillis;

use self::generations::Generations;
use self::removal::Removal;
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::feature::{DeletedMessages, Feature, OwedScan};
use crate::kernel::inconsistency::{Inconsistency, require};
use crate::kernel::state::HasKernel;
use crate::kernel::time::Rewind;
use crate::names::{ConsumerGroupId, TopicId};

#[derive(Debug, Default)]
pub(crate) struct Routing {
    generations: BTreeMap<TopicId, Generations>,
    last_handover: UnixMillis,
    removal: Removal,
}

pub(crate) trait HasRouting: HasKernel {
    fn routing(&self) -> &Routing;
}

impl Feature for Routing {
    fn topic_deleted(&mut self, kernel: &mut Kernel, topic: TopicId) {
        self.drop_generations(kernel, topic);
    }

    fn consumer_group_deleted(&mut self, _: &mut Kernel, _: ConsumerGroupId) {}

    fn consumer_groups_expired(&mut self, _: &mut Kernel, _: &BTreeSet<ConsumerGroupId>) {}

    fn queues_added(&mut self, _: &mut Kernel, _: TopicId, _: Range<u32>) {}

    fn messages_deleted(&mut self, _: &mut Kernel, _: &mut DeletedMessages, _: &mut Effects) {}

    fn time_rewound(&mut self, kernel: &mut Kernel, rewind: Rewind, _: &mut Effects) {
        let mut cap = |time: &mut UnixMillis, record| kernel.dirty.extend(rewind.cap(time).then_some(record));
        for (id, generations) in &mut self.generations {
            generations.ended.iter_mut().for_each(|of| cap(&mut of.ended_at, RecordKey::Generations(*id)));
        }
        cap(&mut self.last_handover, RecordKey::LastHandover(Alone));
        cap(&mut self.removal.since, RecordKey::Removal(Alone));
    }

    fn history_began(&mut self, _: &mut Kernel) {}

    fn owed_records(&mut self, _: &Kernel) -> Option<OwedScan> {
        None
    }

    fn oldest_reference(&self) -> Option<(PhysicalOffset, TopicId)> {
        None
    }

    fn check_references(&self, kernel: &Kernel) -> Result<(), Inconsistency> {
        self.generations.iter().try_for_each(|(id, generations)| {
            let queues = kernel.topics.get(id).map_or(0, |topic| topic.queues.len());
            let fits = queues > 0 && generations.ended.iter().all(|ended| ended.ends.len() <= queues);
            require(fits, "generations of topic", id.get())
        })
    }

    fn check_invariants(&self, _: &Kernel) -> Result<(), Inconsistency> {
        self.generations.iter().try_for_each(|(id, generations)| {
            let ascend = generations.ended.is_sorted_by(|earlier, later| {
                earlier.generation < later.generation
                    && earlier.ends.iter().zip(&later.ends).all(|(one, next)| one <= next)
            });
            require(ascend, "order of the generations of topic", id.get())
        })
    }
}
