//! The commands of idempotent and transactional producers. Each is its fields in the order given below.

use std::collections::{BTreeMap, BTreeSet};

use super::partition_groups::PartitionOffset;
use crate::batches::commands::ProducerEpoch;
use crate::encoding::encoded::encoded_fields;

/// Assigns a producer id, or the next epoch of a transactional id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitProducer {
    /// Empty for a producer without transactions.
    pub transactional_id: String,
    pub timeout_ms: u32,
    /// Set if the producer asks for the next epoch of the id that it has.
    pub current: Option<ProducerEpoch>,
    /// The same in every retry of one request.
    pub nonce: u64,
}

/// Adds partitions to the open transaction, and begins one if there is none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExtendTransaction {
    pub transactional_id: String,
    pub producer: ProducerEpoch,
    /// By topic name.
    pub partitions: BTreeMap<String, BTreeSet<u32>>,
    /// The broker groups of these partitions.
    pub participants: BTreeSet<String>,
}

/// Adds consumer offsets that are committed if the transaction is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddTransactionOffsets {
    pub transactional_id: String,
    pub producer: ProducerEpoch,
    pub serial: u64,
    pub group: String,
    /// `None` if the producer does not name a member.
    pub generation: Option<u32>,
    pub member_id: String,
    pub instance_id: Option<String>,
    pub offsets: Vec<PartitionOffset>,
}

/// Also the body of `EndEpoch`, where the serial number 0 means whichever transaction the epoch has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecideTransaction {
    pub transactional_id: String,
    pub producer: ProducerEpoch,
    pub serial: u64,
    pub is_commit: bool,
}

/// Decides a transaction, and takes the further steps that need no other broker group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecideAndFinish {
    pub decide: DecideTransaction,
    /// Whether the decision is that of `EndEpoch`.
    pub ends_epoch: bool,
    /// The name of this broker group among the participants.
    pub home: String,
}

/// The body of `TimeOutTransaction` and `CompleteTransaction`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactionSerial {
    pub serial: u64,
}
encoded_fields!(InitProducer { transactional_id, timeout_ms, current, nonce });
encoded_fields!(ExtendTransaction { transactional_id, producer, partitions, participants });
encoded_fields!(AddTransactionOffsets {
    transactional_id,
    producer,
    serial,
    group,
    generation,
    member_id,
    instance_id,
    offsets
});
encoded_fields!(DecideTransaction { transactional_id, producer, serial, is_commit });
encoded_fields!(DecideAndFinish { decide, ends_epoch, home });
encoded_fields!(TransactionSerial { serial });
