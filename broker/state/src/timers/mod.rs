//! Delayed messages, and failed messages that wait for their next attempt.

pub(crate) mod capture;
pub(crate) mod commands;
pub(crate) mod delayed;
pub(crate) mod queries;
pub(crate) mod queue;
mod retries;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ledgermq_common::PhysicalOffset;

use self::queue::TimerQueue;
use self::retries::WaitingRetry;
use crate::encoding::record_keys::TimerKey;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::feature::{DeletedMessages, Feature, OwedScan};
use crate::kernel::inconsistency::{Inconsistency, require};
use crate::kernel::references::{Owed, OwedRecord};
use crate::kernel::state::HasKernel;
use crate::kernel::time::Rewind;
use crate::names::{ConsumerGroupId, TopicId};

#[derive(Debug, Default)]
pub(crate) struct Timers {
    queue: TimerQueue,
    /// By the physical offset of the reference that waits for its time.
    retries: BTreeMap<PhysicalOffset, WaitingRetry>,
}

pub(crate) trait HasTimers: HasKernel {
    fn timers(&self) -> &Timers;
}

impl Feature for Timers {
    /// The timers of a deleted topic end when they fire, because runs are immutable.
    fn topic_deleted(&mut self, _: &mut Kernel, _: TopicId) {}

    fn consumer_group_deleted(&mut self, _: &mut Kernel, _: ConsumerGroupId) {}

    fn consumer_groups_expired(&mut self, _: &mut Kernel, _: &BTreeSet<ConsumerGroupId>) {}

    fn queues_added(&mut self, _: &mut Kernel, _: TopicId, _: Range<u32>) {}

    fn messages_deleted(&mut self, _: &mut Kernel, _: &mut DeletedMessages, _: &mut Effects) {}

    fn time_rewound(&mut self, kernel: &mut Kernel, rewind: Rewind, _: &mut Effects) {
        self.rewind_timers(kernel, rewind);
    }

    fn history_began(&mut self, _: &mut Kernel) {}

    fn owed_records(&mut self, kernel: &Kernel) -> Option<OwedScan> {
        let (timers, carried) = (self.freeze(), kernel.references.carried.clone());
        Some(Box::new(move |visit| {
            for (key, timer) in timers.after(TimerKey::default()) {
                visit(OwedRecord {
                    place: carried.get(&key.physical).copied().unwrap_or(key.physical),
                    owed: Owed::Timer(key.deliver_at, key.physical),
                    topic: timer.topic,
                    record_bytes: timer.record_bytes,
                });
            }
        }))
    }

    fn oldest_reference(&self) -> Option<(PhysicalOffset, TopicId)> {
        self.lowest_retry()
    }

    fn check_references(&self, _: &Kernel) -> Result<(), Inconsistency> {
        Ok(())
    }

    fn check_invariants(&self, kernel: &Kernel) -> Result<(), Inconsistency> {
        let progress = self.queue.progress();
        require(progress.fired_through.deliver_at <= kernel.scalars.now, "time of the fired timers", 0u32)?;
        require(self.retries.len() as u64 <= progress.pending, "timers of retries", 0u32)
    }
}
