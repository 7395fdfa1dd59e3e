//! RocketMQ's transactions: half messages, their outcomes, and conflicts.

pub(crate) mod commands;
pub(crate) mod conflicts;
pub(crate) mod halves;
mod outcomes;
pub(crate) mod queries;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ledgermq_common::PhysicalOffset;
use ledgermq_common::clock::UnixMillis;

use self::conflicts::Conflicts;
use self::halves::Transaction;
use self::outcomes::Outcomes;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::feature::{DeletedMessages, Feature, OwedScan};
use crate::kernel::inconsistency::{Inconsistency, require};
use crate::kernel::references::{Owed, OwedRecord};
use crate::kernel::state::HasKernel;
use crate::kernel::time::Rewind;
use crate::names::{ConsumerGroupId, TopicId};

#[derive(Debug, Default)]
pub(crate) struct Transactions {
    undecided: BTreeMap<PhysicalOffset, Transaction>,
    /// The next checks of what is pending: (topic, time, transaction). Derived from `undecided`. By topic,
    /// because a topic without producers must not hold up the others.
    due: BTreeSet<(TopicId, UnixMillis, PhysicalOffset)>,
    outcomes: Outcomes,
    conflicts: Conflicts,
    /// Messages that the response to a check committed, by the offset of their record: the number of that check.
    /// RocketMQ delivers it to consumers.
    checked_commits: BTreeMap<PhysicalOffset, u32>,
}

impl Transactions {
    fn undecided(&self) -> &BTreeMap<PhysicalOffset, Transaction> {
        &self.undecided
    }

    /// Pending transactions whose check is due at `now`, the oldest of each topic first, at most
    /// `of_topic_max` of a topic.
    pub(crate) fn due(&self, now: UnixMillis, of_topic_max: usize) -> Vec<(PhysicalOffset, Transaction)> {
        let mut due = Vec::new();
        let mut from = (TopicId(0), UnixMillis(0), PhysicalOffset(0));
        while let Some(&(topic, ..)) = self.due.range(from..).next() {
            let of_topic = self.due.range((topic, UnixMillis(0), PhysicalOffset(0))..);
            due.extend(
                of_topic
                    .take_while(|&&(of, at, _)| of == topic && at <= now)
                    .take(of_topic_max)
                    .filter_map(|&(_, _, id)| Some((id, *self.undecided.get(&id)?))),
            );
            let Some(next) = topic.get().checked_add(1) else { break };
            from = (TopicId(next), UnixMillis(0), PhysicalOffset(0));
        }
        due
    }

    pub(crate) fn load(&mut self, id: PhysicalOffset, transaction: Transaction) {
        if transaction.parked_at.is_none() {
            self.due.insert((transaction.topic, transaction.next_check_at, id));
        }
        self.undecided.insert(id, transaction);
    }

    fn remove(&mut self, id: PhysicalOffset) -> Option<Transaction> {
        let removed = self.undecided.remove(&id)?;
        self.due.remove(&(removed.topic, removed.next_check_at, id));
        Some(removed)
    }

    fn change(&mut self, id: PhysicalOffset, change: impl FnOnce(&mut Transaction)) {
        let Some(mut transaction) = self.remove(id) else { return };
        change(&mut transaction);
        self.load(id, transaction);
    }
}

pub(crate) trait HasTransactions: HasKernel {
    fn transactions(&self) -> &Transactions;
}

impl Feature for Transactions {
    fn topic_deleted(&mut self, kernel: &mut Kernel, topic: TopicId) {
        self.drop_transactions(kernel, topic);
    }

    fn consumer_group_deleted(&mut self, _: &mut Kernel, _: ConsumerGroupId) {}

    fn consumer_groups_expired(&mut self, _: &mut Kernel, _: &BTreeSet<ConsumerGroupId>) {}

    fn queues_added(&mut self, _: &mut Kernel, _: TopicId, _: Range<u32>) {}

    fn messages_deleted(&mut self, _: &mut Kernel, _: &mut DeletedMessages, _: &mut Effects) {}

    fn time_rewound(&mut self, kernel: &mut Kernel, rewind: Rewind, _: &mut Effects) {
        self.rewind_transactions(kernel, rewind);
    }

    fn history_began(&mut self, _: &mut Kernel) {}

    /// The undecided halves, and the messages of publishable conflicts.
    fn owed_records(&mut self, kernel: &Kernel) -> Option<OwedScan> {
        let undecided = self.undecided.iter().map(|(&id, open)| (id, open.topic, open.record_bytes));
        let publishable = self.publishable().map(|(id, topic, half)| (id, topic, half.record_bytes));
        let owed = Vec::from_iter(undecided.chain(publishable).map(|(id, topic, record_bytes)| OwedRecord {
            place: kernel.references.place_of(id),
            owed: Owed::Half(id),
            topic,
            record_bytes,
        }));
        Some(Box::new(|visit| owed.into_iter().for_each(visit)))
    }

    fn oldest_reference(&self) -> Option<(PhysicalOffset, TopicId)> {
        None
    }

    fn check_references(&self, kernel: &Kernel) -> Result<(), Inconsistency> {
        for (id, open) in &self.undecided {
            let queues = kernel.topics.get(&open.topic).map_or(0, |topic| topic.queues.len());
            require((open.queue.get() as usize) < queues, "transaction", id.get())?;
        }
        require(self.outcomes.is_complete(), "outcomes of transactions", 0u32)
    }

    fn check_invariants(&self, kernel: &Kernel) -> Result<(), Inconsistency> {
        for (&id, open) in &self.undecided {
            let is_scheduled = self.due.contains(&(open.topic, open.next_check_at, id));
            require(is_scheduled == open.parked_at.is_none(), "next check of transaction", id.get())?;
            require(self.outcomes.find(id).is_none(), "outcome of transaction", id.get())?;
        }
        require(self.due.len() <= self.undecided.len(), "checks of transactions", 0u32)?;
        kernel.require_topics("conflict of topic", self.conflicts.values().map(|conflict| conflict.topic))
    }
}
