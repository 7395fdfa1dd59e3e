//! The coordinators of Kafka's consumer groups and transactions.

pub(super) mod partition_groups;
pub(super) mod producers;
