//! What the leader reads of producers and their transactions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ledgermq_common::clock::UnixMillis;

use super::HasKafka;
use super::coordinator::{DecidedTransaction, TransactionalId};
use crate::batches::commands::{Marker, ProducerEpoch};
use crate::kernel::state::State;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionStatus {
    /// No transaction since the producer was initialized.
    Empty,
    Open,
    Decided {
        is_commit: bool,
    },
    Complete {
        is_commit: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionalIdView {
    pub name: String,
    pub producer: ProducerEpoch,
    pub timeout_ms: u32,
    pub status: TransactionStatus,
    /// Of the current or last transaction.
    pub started_at: Option<UnixMillis>,
    /// Of the current transaction, by topic name. Empty in a list.
    pub partitions: BTreeMap<String, BTreeSet<u32>>,
}

/// A transaction that its producer has not brought to an end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DueTransaction {
    /// It is open beyond its timeout.
    TimedOut { serial: u64 },
    /// It is decided, and its markers may be missing.
    Decided(DecidedTransaction),
    /// It is open in this participant beyond its timeout. These markers abort it, which is right only if the
    /// coordinator does not know it.
    Overdue(Marker),
}

impl TransactionalId {
    fn view(&self) -> TransactionalIdView {
        let status = match (self.transaction.as_ref().map(|current| current.outcome), self.last_outcome) {
            (Some(None), _) => TransactionStatus::Open,
            (Some(Some(is_commit)), _) => TransactionStatus::Decided { is_commit },
            (None, Some(is_commit)) => TransactionStatus::Complete { is_commit },
            (None, None) => TransactionStatus::Empty,
        };
        let Self { producer, timeout_ms, started_at, .. } = *self;
        let (name, partitions) = (self.name.clone(), BTreeMap::new());
        TransactionalIdView { name, producer, timeout_ms, status, started_at, partitions }
    }
}

impl<S: HasKafka> State<S> {
    pub fn transactional_id(&self, name: &str) -> Option<TransactionalIdView> {
        let applied = self.applied_state();
        let (_, id) = applied.kafka().coordinator.named(name)?;
        let partitions =
            id.transaction.as_ref().map(|current| current.partitions.clone()).unwrap_or_default();
        Some(TransactionalIdView { partitions, ..id.view() })
    }

    /// The first `max` transactional ids by name after `after`.
    pub fn transactional_ids(&self, after: &str, max: usize) -> Vec<TransactionalIdView> {
        let applied = self.applied_state();
        let coordinator = &applied.kafka().coordinator;
        let names = coordinator.by_name.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        names.filter_map(|(_, key)| Some(coordinator.ids.get(key)?.view())).take(max).collect()
    }

    /// The transactional id, first topic and start of each transaction that began before `before` and has not completed.
    pub fn transactions_begun_before(&self, before: UnixMillis) -> Vec<(String, String, UnixMillis)> {
        let applied = self.applied_state();
        let coordinator = &applied.kafka().coordinator;
        let old = coordinator.due.iter().filter_map(|(_, key)| {
            let id = coordinator.ids.get(key)?;
            let started_at = id.started_at.filter(|at| *at < before)?;
            Some((id.name.clone(), id.transaction.as_ref()?.partitions.keys().next()?.clone(), started_at))
        });
        old.collect()
    }

    /// The serial number of the current transaction of a transactional id.
    pub fn transaction_serial(&self, name: &str) -> Option<u64> {
        Some(self.applied_state().kafka().coordinator.named(name)?.1.transaction.as_ref()?.serial)
    }

    /// Whether the coordinator has begun this transaction and not completed it.
    pub fn is_transaction_live(&self, serial: u64) -> bool {
        self.applied_state().kafka().coordinator.by_serial.contains_key(&serial)
    }

    /// The transactions of the coordinator and of the participant that need the leader's action.
    /// Decisions and a participant's timeouts count after `grace_ms`, because others normally act on them first.
    pub fn abandoned_transactions(&self, now: UnixMillis, grace_ms: u64) -> Vec<DueTransaction> {
        let applied = self.applied_state();
        let now = now.max(applied.kernel().scalars.now);
        let coordinator = &applied.kafka().coordinator;
        let is_late = |due: UnixMillis| now.saturating_ms_since(due) >= grace_ms;
        let coordinated = coordinator.due.range(..=(now, u64::MAX)).filter_map(|&(due, key)| {
            let current = coordinator.ids.get(&key)?.transaction.as_ref()?;
            match current.outcome {
                None => Some(DueTransaction::TimedOut { serial: current.serial }),
                Some(_) if is_late(due) => current.decided().map(DueTransaction::Decided),
                Some(_) => None,
            }
        });
        coordinated
            .chain(applied.batches().overdue_transactions(now, grace_ms).map(DueTransaction::Overdue))
            .collect()
    }
}
