//! Chooses the broker group and the queue of messages, and has their leader store them. Start with `send`.
//!
//! A retry must reach the deduplication window of its first attempt, so the choice depends on the message: its id or
//! the run of its id, its message group or lite topic (`order`), or its key ([`keys`]).

pub mod batch;
mod first_attempts;
pub mod joining;
pub mod keys;
mod order;
mod recall;
pub mod record_batches;
mod regrouped_retries;
mod rerouting;
mod retained;
mod send;
mod tombstones;
mod transactions;

use crate::metadata::Metadata;
use crate::policy::admission::SendGate;
use crate::routing::Router;
use crate::sessions::Clients;

/// The requests of producers.
#[derive(Clone)]
pub struct Producer {
    router: Router,
    metadata: Metadata,
    clients: Clients,
    send_gate: SendGate,
}

impl Producer {
    pub(crate) fn new(router: Router, metadata: Metadata, clients: Clients) -> Self {
        Self { router, metadata, clients, send_gate: SendGate::default() }
    }
}
