//! The state of Kafka's consumer groups, producers and transactions.

pub(crate) mod partition_groups;
pub(crate) mod producers;
