//! Reading messages. A consumer group consumes in one *mode* at a time.
//!
//! With [`offsets`], members pull from the queues that the `coordinator` lets them divide, and commit their positions.
//! With *leases*, they [`receive`] single messages, which are redelivered unless they are acknowledged (`receipts`).

mod arrived;
mod consumer_groups;
mod consumption;
mod coordinator;
mod dead_letters;
mod fan_out;
mod fetch;
mod joining;
mod latest;
mod lite;
pub mod offsets;
mod parents;
pub mod receipts;
pub mod receive;

use std::sync::Arc;

use crate::metadata::Metadata;
use crate::policy::response_budget::{NodeBudget, ResponseBudget};
use crate::routing::Router;
use crate::sessions::Clients;

/// The requests of consumers.
#[derive(Clone)]
pub struct Consumer {
    router: Router,
    metadata: Metadata,
    clients: Clients,
    responses: Arc<NodeBudget>,
    arrived: Arc<arrived::Arrived>,
}

impl Consumer {
    pub(crate) fn new(router: Router, metadata: Metadata, clients: Clients) -> Self {
        Self { router, metadata, clients, responses: Arc::default(), arrived: Arc::default() }
    }

    /// The budget for the responses of a new connection.
    pub fn response_budget(&self) -> ResponseBudget {
        self.responses.for_connection()
    }
}
