//! Kafka's topics, consumer groups and transactions.

pub mod partition_groups;
mod partitions;
pub mod producer_transactions;
