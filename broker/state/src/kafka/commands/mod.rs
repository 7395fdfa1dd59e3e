//! The commands of Kafka's consumer groups and transaction coordinator.

pub(crate) mod assignments;
pub(crate) mod history;
pub(crate) mod partition_groups;
pub(crate) mod transactions;
