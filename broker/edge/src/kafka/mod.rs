//! What only Kafka's clients need: the addresses of leaders, their consumer groups, and their transactions.

pub mod consumer_protocol;
pub mod directory;
pub mod partition_groups;
pub mod pattern;
pub mod permissions;
pub mod producers;

use crate::routing::Router;

/// Calls the coordinators in the home group.
#[derive(Clone)]
pub struct Kafka {
    router: Router,
}

impl Kafka {
    pub(crate) fn new(router: Router) -> Self {
        Self { router }
    }
}
