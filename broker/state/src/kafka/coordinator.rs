//! The transaction coordinator: producer ids, and the state of each transactional id.
//!
//! | Current transaction | `InitProducer` | `ExtendTransaction` | `DecideTransaction` |
//! |---|---|---|---|
//! | none | next epoch | begins one | succeeds if the last one had this outcome |
//! | open | next epoch, aborts it | adds to it | decides it, if the serial number matches |
//! | decided | next epoch | waits for its markers | succeeds if it has this outcome |
//!
//! `EndEpoch` decides the transaction and assigns the next epoch, so no late request of it reaches the next one.
//!
//! Producer ids, incarnations and serial numbers come from one counter that never falls behind the log time. A
//! cluster that is restored from a backup therefore does not assign a number that the lost log had assigned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{LogIndex, features};

use super::Kafka;
use super::commands::partition_groups::PartitionOffset;
use super::commands::transactions::{
    AddTransactionOffsets, DecideTransaction, ExtendTransaction, InitProducer,
};
use super::partition_groups::GroupRefusal;
use crate::batches::EXPIRED_PER_COMMAND_MAX;
use crate::batches::commands::{BeginTransaction, Marker, ProducerEpoch};
use crate::defects::{self, Defect};
use crate::directory::Directory;
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::{alone, in_map};
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::kernel::Kernel;
use crate::kernel::inconsistency::{Inconsistency, require};
use crate::kernel::time::Rewind;
use crate::names::CatalogId;

/// Transactional ids without a current transaction. Beyond this, the least recently used one expires early.
const IDLE_IDS_MAX: usize = 250_000;
const ID_IDLE_MS: u64 = 7 * 24 * 60 * 60 * 1_000;
/// The memory of all current transactions, and of one.
const TRANSACTIONS_BYTES_MAX: u64 = 256 << 20;
const TRANSACTION_BYTES_MAX: u64 = 2 << 20;
/// The estimated memory of an empty transaction, and of a name, partition or offset apart from its text.
const TRANSACTION_BYTES: u64 = 2_048;
const NAME_BYTES: u64 = 128;
const PARTITION_BYTES: u64 = 16;
const OFFSET_BYTES: u64 = 96;
/// Epochs have 15 bits. The last one only fences; the next initialization assigns a new producer id.
const EPOCH_MAX: u16 = i16::MAX as u16;
/// More than the coordinator can assign, and few enough for the numbers to stay below 2^53.
const NUMBERS_PER_MS: u64 = 1_024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CoordinatorOutcome {
    /// `previous` is the last transaction of the previous epoch, if it has not completed.
    Initialized {
        producer: ProducerEpoch,
        previous: Option<DecidedTransaction>,
    },
    /// The new participants must apply this command before the producer writes to them.
    Extended(BeginTransaction),
    /// The markers of this transaction must be written before the producer goes on.
    Decided(DecidedTransaction),
    Done,
    Rejected(ProducerRejection),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecidedTransaction {
    pub marker: Marker,
    pub participants: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProducerRejection {
    /// The transactional id does not exist, or has another producer id.
    UnknownProducer,
    /// The transactional id has another epoch.
    Fenced,
    /// No transaction is open, or it has the opposite outcome.
    InvalidState,
    /// The command names an earlier transaction.
    Superseded,
    /// The current transactions have reached their limit of memory.
    Full,
    /// The transaction has too many partitions and offsets.
    TooLarge,
    /// The consumer group does not accept offsets from this member.
    Group(GroupRefusal),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PendingOffsets {
    /// An offset that the group commits after this entry takes precedence.
    written_at: LogIndex,
    offsets: BTreeMap<(CatalogId, u32), PartitionOffset>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Transaction {
    pub(super) serial: u64,
    /// For the markers.
    producer: ProducerEpoch,
    /// The timeout of an open transaction, or the time of the decision.
    due: UnixMillis,
    /// Whether it commits, once that is decided.
    pub(super) outcome: Option<bool>,
    pub(super) partitions: BTreeMap<String, BTreeSet<u32>>,
    participants: BTreeSet<String>,
    /// By consumer group.
    offsets: BTreeMap<String, PendingOffsets>,
    /// The estimated memory.
    bytes: u64,
}

impl Transaction {
    pub(super) fn decided(&self) -> Option<DecidedTransaction> {
        let marker = Marker { producer: self.producer, serial: self.serial, is_commit: self.outcome? };
        Some(DecidedTransaction { marker, participants: self.participants.iter().cloned().collect() })
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TransactionalId {
    pub(super) name: String,
    pub(super) producer: ProducerEpoch,
    incarnation: u64,
    /// The nonce and the `current` of the last `InitProducer`, which identify its retries. After `EndEpoch` or a
    /// timeout, 0 and the epoch that ended: its producer may still ask for the present one.
    init: Option<(u64, Option<ProducerEpoch>)>,
    pub(super) timeout_ms: u32,
    used_at: UnixMillis,
    /// The start of the current or last transaction.
    pub(super) started_at: Option<UnixMillis>,
    /// Whether the last completed transaction of this epoch committed.
    pub(super) last_outcome: Option<bool>,
    pub(super) transaction: Option<Transaction>,
}

impl TransactionalId {
    fn initialized(&self) -> CoordinatorOutcome {
        CoordinatorOutcome::Initialized {
            producer: self.producer,
            previous: self.transaction.as_ref().and_then(Transaction::decided),
        }
    }

    /// Moves to the next epoch, and aborts an open transaction with markers that carry this epoch.
    fn fence(&mut self, now: UnixMillis) {
        self.producer.epoch = self.producer.epoch.saturating_add(1).min(EPOCH_MAX);
        self.init = None;
        if let Some(open) = self.transaction.as_mut().filter(|current| current.outcome.is_none()) {
            (open.producer, open.outcome, open.due) = (self.producer, Some(false), now);
        }
    }
}

/// The key of a transactional id is its first producer id.
#[derive(Debug, Default)]
pub(crate) struct Coordinator {
    last_number: u64,
    pub(super) ids: BTreeMap<u64, Arc<TransactionalId>>,

    // The rest is derived, and refers to `ids` by key.
    pub(super) by_name: BTreeMap<String, u64>,
    pub(super) by_serial: BTreeMap<u64, u64>,
    /// The ids with a current transaction, by `Transaction::due`.
    pub(super) due: BTreeSet<(UnixMillis, u64)>,
    /// The other ids, by their last use.
    idle: BTreeSet<(UnixMillis, u64)>,
    /// The ids with pending offsets, by consumer group.
    by_group: BTreeMap<String, BTreeSet<u64>>,
    bytes: u64,
}

encoded_fields!(PendingOffsets { written_at, offsets });
encoded_fields!(Transaction { serial, producer, due, outcome, partitions, participants, offsets, bytes });
encoded_fields!(TransactionalId {
    name,
    producer,
    incarnation,
    init,
    timeout_ms,
    used_at,
    started_at,
    last_outcome,
    transaction
});

alone! { ProducerNumber => u64, Kafka.coordinator.last_number }
in_map! { TransactionalId => Arc<TransactionalId>, Kafka.coordinator.ids, |kafka, key, id| {
    kafka.coordinator.by_name.insert(id.name.clone(), key);
    kafka.coordinator.insert(key, id);
} }

impl Coordinator {
    pub(super) fn named(&self, name: &str) -> Option<(u64, &TransactionalId)> {
        let key = *self.by_name.get(name)?;
        Some((key, self.ids.get(&key)?))
    }

    fn with_serial(&self, serial: u64) -> Option<(u64, &Transaction)> {
        let key = *self.by_serial.get(&serial)?;
        Some((key, self.ids.get(&key)?.transaction.as_ref()?))
    }

    /// The transactional id, if `producer` is its current producer.
    fn owned(
        &self,
        name: &str,
        producer: ProducerEpoch,
    ) -> Result<(u64, &TransactionalId), ProducerRejection> {
        let found = self.named(name).filter(|(_, id)| id.producer.producer == producer.producer);
        let (key, id) = found.ok_or(ProducerRejection::UnknownProducer)?;
        if id.producer.epoch != producer.epoch && !defects::is_active(Defect::ZombieNotFenced) {
            return Err(ProducerRejection::Fenced);
        }
        Ok((key, id))
    }

    fn check_growth(&self, transaction: Option<&Transaction>, bytes: u64) -> Result<(), ProducerRejection> {
        if transaction.map_or(0, |current| current.bytes) + bytes > TRANSACTION_BYTES_MAX {
            return Err(ProducerRejection::TooLarge);
        }
        if bytes > 0 && self.bytes + bytes > TRANSACTIONS_BYTES_MAX {
            return Err(ProducerRejection::Full);
        }
        Ok(())
    }

    fn insert(&mut self, key: u64, id: Arc<TransactionalId>) {
        if let Some(current) = &id.transaction {
            self.by_serial.insert(current.serial, key);
            self.due.insert((current.due, key));
            self.bytes += current.bytes;
            for group in current.offsets.keys() {
                self.by_group.entry(group.clone()).or_default().insert(key);
            }
        } else {
            self.idle.insert((id.used_at, key));
        }
        self.ids.insert(key, id);
    }

    fn remove(&mut self, key: u64) -> Option<Arc<TransactionalId>> {
        let id = self.ids.remove(&key)?;
        let Some(current) = &id.transaction else {
            self.idle.remove(&(id.used_at, key));
            return Some(id);
        };
        self.by_serial.remove(&current.serial);
        self.due.remove(&(current.due, key));
        self.bytes -= current.bytes;
        for group in current.offsets.keys() {
            if self.by_group.get_mut(group).is_some_and(|keys| keys.remove(&key) && keys.is_empty()) {
                self.by_group.remove(group);
            }
        }
        Some(id)
    }
}

type Outcome = Result<CoordinatorOutcome, ProducerRejection>;

impl Kafka {
    pub(crate) fn init_producer(&mut self, kernel: &mut Kernel, command: InitProducer) -> Outcome {
        let InitProducer { transactional_id: name, timeout_ms, current, nonce } = command;
        if name.is_empty() {
            let producer = ProducerEpoch { producer: self.next_producer_number(kernel), epoch: 0 };
            return Ok(CoordinatorOutcome::Initialized { producer, previous: None });
        }

        let keeps_epochs = kernel.feature_level() >= features::TRANSACTION_EPOCHS;
        let known = self.coordinator.named(&name);
        if let Some((_, id)) = known {
            let is_retry = |(first_nonce, first_current): (u64, Option<ProducerEpoch>)| {
                (first_nonce == nonce && (nonce != 0 || !keeps_epochs))
                    || (current.is_some() && first_current == current)
            };
            if id.init.is_some_and(is_retry) {
                return Ok(id.initialized());
            }
            if current.is_some_and(|current| current != id.producer) {
                return Err(ProducerRejection::Fenced);
            }
        }
        let known = known.map(|(key, _)| key);
        let (number, now) = (self.next_producer_number(kernel), kernel.scalars.now);
        if known.is_none() {
            self.expire_transactional_ids(kernel);
            self.coordinator.by_name.insert(name.clone(), number);
        }
        let history_began = kernel.history_began();
        Ok(self.update_transactional_id(kernel, known.unwrap_or(number), |id| {
            id.fence(now);
            // The lost entries may have used the next epochs of a producer id from before a recovery.
            let is_of_former_history =
                history_began.is_some_and(|at| id.producer.producer / NUMBERS_PER_MS <= at.get());
            if known.is_none() || is_of_former_history || id.producer.epoch == EPOCH_MAX {
                id.producer = ProducerEpoch { producer: number, epoch: 0 };
            }
            (id.name, id.incarnation, id.timeout_ms) = (name, number, timeout_ms);
            (id.init, id.started_at, id.last_outcome) = (Some((nonce, current)), None, None);
            id.initialized()
        }))
    }

    pub(crate) fn extend_transaction(&mut self, kernel: &mut Kernel, command: ExtendTransaction) -> Outcome {
        let coordinator = &self.coordinator;
        let (key, id) = coordinator.owned(&command.transactional_id, command.producer)?;
        let current = id.transaction.as_ref();
        if let Some(decided) = current.and_then(Transaction::decided) {
            return Ok(CoordinatorOutcome::Decided(decided));
        }
        let mut bytes = if current.is_some() { 0 } else { TRANSACTION_BYTES };
        for (topic, partitions) in &command.partitions {
            bytes += match current.and_then(|open| open.partitions.get(topic)) {
                Some(known) => partitions.difference(known).count() as u64 * PARTITION_BYTES,
                None => NAME_BYTES + topic.len() as u64 + partitions.len() as u64 * PARTITION_BYTES,
            };
        }
        coordinator.check_growth(current, bytes)?;
        let serial = current.map(|open| open.serial);
        let serial = serial.unwrap_or_else(|| self.next_producer_number(kernel));
        let now = kernel.scalars.now;
        Ok(self.update_transactional_id(kernel, key, |id| {
            let TransactionalId { producer, incarnation, timeout_ms, .. } = *id;
            let open = id.transaction.get_or_insert_with(|| {
                id.started_at = Some(now);
                let due = now.saturating_add_ms(timeout_ms.into());
                Transaction { serial, producer, due, ..Transaction::default() }
            });
            for (topic, partitions) in command.partitions {
                open.partitions.entry(topic).or_default().extend(partitions);
            }
            open.participants.extend(command.participants);
            open.bytes += bytes;
            CoordinatorOutcome::Extended(BeginTransaction { producer, serial, incarnation, timeout_ms })
        }))
    }

    pub(crate) fn add_transaction_offsets(
        &mut self,
        kernel: &mut Kernel,
        command: AddTransactionOffsets,
    ) -> Outcome {
        let AddTransactionOffsets { group, generation, member_id, instance_id, offsets, .. } = command;
        let coordinator = &self.coordinator;
        let (key, id) = coordinator.owned(&command.transactional_id, command.producer)?;
        let open = id.transaction.as_ref().filter(|current| current.outcome.is_none());
        let open = open.ok_or(ProducerRejection::InvalidState)?;
        if open.serial != command.serial {
            return Err(ProducerRejection::Superseded);
        }
        let generation = generation.map_or(-1, u32::cast_signed);
        self.check_transactional_commit(&group, generation, &member_id, instance_id.as_deref(), &offsets)
            .map_err(ProducerRejection::Group)?;
        let pending = open.offsets.get(&group);
        let size = |offset: &PartitionOffset| OFFSET_BYTES + offset.metadata.len() as u64;
        let growth = |offset: &PartitionOffset| {
            let replaced = pending.and_then(|pending| pending.offsets.get(&(offset.topic, offset.partition)));
            size(offset).saturating_sub(replaced.map_or(0, size))
        };
        let of_group = if pending.is_some() { 0 } else { NAME_BYTES + group.len() as u64 };
        let bytes = of_group + offsets.iter().map(growth).sum::<u64>();
        coordinator.check_growth(Some(open), bytes)?;
        let written_at = kernel.applying_index;
        self.update_transactional_id(kernel, key, |id| {
            let Some(open) = &mut id.transaction else { return };
            let pending = open.offsets.entry(group).or_default();
            pending.written_at = written_at;
            pending
                .offsets
                .extend(offsets.into_iter().map(|offset| ((offset.topic, offset.partition), offset)));
            open.bytes += bytes;
        });
        Ok(CoordinatorOutcome::Done)
    }

    pub(crate) fn decide_transaction(&mut self, kernel: &mut Kernel, command: &DecideTransaction) -> Outcome {
        let (key, id) = self.coordinator.owned(&command.transactional_id, command.producer)?;
        let outcome = Some(command.is_commit);
        match &id.transaction {
            None if id.last_outcome == outcome => Ok(CoordinatorOutcome::Done),
            Some(open) if open.outcome.is_none() => {
                if open.serial != command.serial && !defects::is_active(Defect::LateDecisionTaken) {
                    return Err(ProducerRejection::Superseded);
                }
                let now = kernel.scalars.now;
                Ok(self.update_transactional_id(kernel, key, |id| {
                    if let Some(open) = &mut id.transaction {
                        (open.outcome, open.due) = (outcome, now);
                    }
                    markers_of(id)
                }))
            }
            Some(decided) if decided.outcome == outcome => Ok(markers_of(id)),
            _ => Err(ProducerRejection::InvalidState),
        }
    }

    pub(crate) fn end_epoch(&mut self, kernel: &mut Kernel, command: &DecideTransaction) -> Outcome {
        let DecideTransaction { producer, serial, is_commit, .. } = *command;
        let (coordinator, name) = (&self.coordinator, &command.transactional_id);
        let repeat =
            |id: &TransactionalId| match id.transaction.as_ref().map_or(id.last_outcome, |of| of.outcome) {
                Some(outcome) if outcome == is_commit => Ok(id.initialized()),
                Some(_) => Err(ProducerRejection::InvalidState),
                None => Err(ProducerRejection::Fenced),
            };
        if let Some((_, id)) = coordinator.named(name).filter(|(_, id)| id.init == Some((0, Some(producer))))
        {
            return repeat(id);
        }
        let (key, id) = coordinator.owned(name, producer)?;
        match &id.transaction {
            current if serial != 0 && current.as_ref().map(|of| of.serial) != Some(serial) => {
                Err(ProducerRejection::Superseded)
            }
            Some(current) if current.outcome.is_some_and(|outcome| outcome != is_commit) => {
                Err(ProducerRejection::InvalidState)
            }
            None if is_commit => Err(ProducerRejection::InvalidState),
            // An abort without a transaction fences the batch that would have begun it.
            _ => Ok(self.begin_next_epoch(kernel, key, is_commit, TransactionalId::initialized)),
        }
    }

    /// Decides the open transaction with markers that carry the next epoch, and keeps that epoch for the same producer.
    fn begin_next_epoch(
        &mut self,
        kernel: &mut Kernel,
        key: u64,
        is_commit: bool,
        outcome: fn(&TransactionalId) -> CoordinatorOutcome,
    ) -> CoordinatorOutcome {
        let (number, now) = (self.next_producer_number(kernel), kernel.scalars.now);
        self.update_transactional_id(kernel, key, |id| {
            let ended = id.producer;
            id.fence(now);
            id.init = Some((0, Some(ended)));
            match &mut id.transaction {
                Some(current) => current.outcome = Some(is_commit),
                None => id.last_outcome = Some(is_commit),
            }
            if id.producer.epoch == EPOCH_MAX {
                id.producer = ProducerEpoch { producer: number, epoch: 0 };
            }
            outcome(id)
        })
    }

    pub(crate) fn time_out_transaction(&mut self, kernel: &mut Kernel, serial: u64) -> CoordinatorOutcome {
        let now = kernel.scalars.now;
        match self.coordinator.with_serial(serial) {
            Some((key, open)) if open.outcome.is_none() && open.due <= now => {
                if kernel.feature_level() >= features::TRANSACTION_EPOCHS {
                    return self.begin_next_epoch(kernel, key, false, markers_of);
                }
                self.update_transactional_id(kernel, key, |id| {
                    id.fence(now);
                    markers_of(id)
                })
            }
            _ => CoordinatorOutcome::Done,
        }
    }

    pub(crate) fn complete_transaction(
        &mut self,
        kernel: &mut Kernel,
        directory: &Directory,
        serial: u64,
    ) -> CoordinatorOutcome {
        let decided = self.coordinator.with_serial(serial).filter(|(_, of)| of.outcome.is_some());
        let Some((key, _)) = decided else { return CoordinatorOutcome::Done };
        let completed = self.update_transactional_id(kernel, key, |id| {
            let completed = id.transaction.take()?;
            // An initialization in the meantime has cleared the start, and its producer has had no transaction.
            id.last_outcome = id.started_at.and(completed.outcome);
            Some(completed)
        });
        if let Some(Transaction { outcome: Some(true), offsets, .. }) = completed {
            for (group, pending) in offsets {
                let offsets: Vec<_> = pending.offsets.into_values().collect();
                self.store_offsets(kernel, directory, &group, &offsets, pending.written_at);
            }
        }
        CoordinatorOutcome::Done
    }

    /// Whether a transaction that has not completed has an offset of the consumer group for this partition.
    pub(super) fn has_pending_offset(&self, group: &str, topic: CatalogId, partition: u32) -> bool {
        let coordinator = &self.coordinator;
        let keys = coordinator.by_group.get(group).into_iter().flatten();
        let mut pending =
            keys.filter_map(|key| coordinator.ids.get(key)?.transaction.as_ref()?.offsets.get(group));
        pending.any(|pending| pending.offsets.contains_key(&(topic, partition)))
    }

    /// Moves the offsets of the current transactions back to these ends of their partitions.
    pub(super) fn rewind_pending_offsets(
        &mut self,
        kernel: &mut Kernel,
        ends: &BTreeMap<(CatalogId, u32), u64>,
    ) {
        for key in BTreeSet::from_iter(self.coordinator.by_group.values().flatten().copied()) {
            self.update_transactional_id(kernel, key, |id| {
                let groups = id.transaction.iter_mut().flat_map(|current| current.offsets.values_mut());
                for (partition, pending) in groups.flat_map(|group| &mut group.offsets) {
                    if let Some(end) = ends.get(partition) {
                        pending.offset = pending.offset.min(end.cast_signed());
                    }
                }
            });
        }
    }

    fn next_producer_number(&mut self, kernel: &mut Kernel) -> u64 {
        let by_time = kernel.monotonic_time(kernel.scalars.now).get().saturating_mul(NUMBERS_PER_MS);
        let last = &mut self.coordinator.last_number;
        *last = last.saturating_add(1).max(by_time);
        kernel.dirty.insert(RecordKey::ProducerNumber(Alone));
        *last
    }

    /// Creates the record if it does not exist.
    fn update_transactional_id<T>(
        &mut self,
        kernel: &mut Kernel,
        key: u64,
        change: impl FnOnce(&mut TransactionalId) -> T,
    ) -> T {
        let coordinator = &mut self.coordinator;
        let mut shared = coordinator.remove(key).unwrap_or_default();
        let id = Arc::make_mut(&mut shared);
        id.used_at = kernel.scalars.now;
        let result = change(id);
        coordinator.insert(key, shared);
        kernel.dirty.insert(RecordKey::TransactionalId(key));
        result
    }

    fn expire_transactional_ids(&mut self, kernel: &mut Kernel) {
        let coordinator = &mut self.coordinator;
        for _ in 0..EXPIRED_PER_COMMAND_MAX {
            let Some(&(used_at, key)) = coordinator.idle.first() else { return };
            let is_expired = kernel.scalars.now.saturating_ms_since(used_at) > ID_IDLE_MS;
            if !is_expired && coordinator.idle.len() < IDLE_IDS_MAX {
                return;
            }
            if let Some(id) = coordinator.remove(key) {
                coordinator.by_name.remove(&id.name);
            }
            kernel.dirty.insert(RecordKey::TransactionalId(key));
        }
    }
}

fn markers_of(id: &TransactionalId) -> CoordinatorOutcome {
    let decided = id.transaction.as_ref().and_then(Transaction::decided);
    decided.map_or(CoordinatorOutcome::Done, CoordinatorOutcome::Decided)
}

impl Kafka {
    pub(super) fn rewind_transactional_ids(&mut self, kernel: &mut Kernel, rewind: Rewind) {
        let coordinator = &mut self.coordinator;
        for key in Vec::from_iter(coordinator.ids.keys().copied()) {
            let Some(mut shared) = coordinator.remove(key) else { continue };
            let id = Arc::make_mut(&mut shared);
            rewind.cap(&mut id.used_at);
            id.started_at = id.started_at.map(|at| at.min(rewind.to));
            if let Some(current) = &mut id.transaction {
                let is_open = current.outcome.is_none();
                current.due = if is_open { rewind.deadline(current.due) } else { current.due.min(rewind.to) };
            }
            coordinator.insert(key, shared);
            kernel.dirty.insert(RecordKey::TransactionalId(key));
        }
    }
}

impl Coordinator {
    pub(super) fn check_invariants(&self) -> Result<(), Inconsistency> {
        let current = || self.ids.values().filter_map(|id| id.transaction.as_ref());
        require(self.by_name.len() == self.ids.len(), "names of transactional ids", 0u32)?;
        require(self.due.len() + self.idle.len() == self.ids.len(), "ages of transactional ids", 0u32)?;
        require(current().count() == self.by_serial.len(), "serial numbers of transactions", 0u32)?;
        require(current().map(|of| of.bytes).sum::<u64>() == self.bytes, "memory of transactions", 0u32)
    }
}
