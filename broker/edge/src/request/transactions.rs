//! Requests that end and check the transactions of half messages.

use ledgermq_common::TopicName;
use ledgermq_common::transaction_id::TransactionId;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::request::Delivered;

/// Transactions one node is given to ask about at a time.
pub const CHECKS_PER_ANSWER_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    Commit,
    Rollback,
}

/// Who decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecisionSource {
    Producer,
    /// A producer that was asked.
    Check,
    Administrator,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndTransaction {
    pub id: TransactionId,
    /// What the caller takes for its topic. An administrator names none.
    pub topic: Option<TopicName>,
    pub decision: Decision,
    pub source: DecisionSource,
}

/// A producer, as nodes tell each other of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProducerHash(pub u64);

impl ProducerHash {
    pub fn of(client_id: &str) -> Self {
        Self(xxh3_64(client_id.as_bytes()))
    }
}

/// A node with producers of `topics` waits for transactions to ask them about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AwaitTransactionChecks {
    pub topics: Vec<TopicName>,
    /// Those of the producers that have sent half messages.
    pub senders: Vec<ProducerHash>,
    /// When to stop waiting.
    pub poll_until: Instant,
}

/// A producer of the topic is to be asked for the outcome of a transaction.
#[derive(Debug, Clone, PartialEq)]
pub struct TransactionCheck {
    pub id: TransactionId,
    pub topic: TopicName,
    /// Which check of the transaction this is, from 1.
    pub number: u32,
    pub message: Delivered,
    /// Who sent it, if the leader knows: it is asked first.
    pub sender: Option<ProducerHash>,
    /// Who was asked for this check already and brought no answer.
    pub asked: Vec<ProducerHash>,
}

/// A producer was asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AskedTransaction {
    pub id: TransactionId,
    pub number: u32,
    /// `None` from a node of the first release.
    pub producer: Option<ProducerHash>,
}
