//! The requests about deliveries that wait to be sent.
//!
//! Acknowledgements are coalesced without a timer: one is sent at once unless [`ACKS_IN_FLIGHT`] requests are in
//! flight, and those that arrive meanwhile share the next request.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use ledgermq_common::limits::ACK_ENTRIES_MAX;
use tokio::sync::oneshot;

use crate::Result;
use crate::consumer::calls::Receipt;

const ACKS_IN_FLIGHT: usize = 2;
/// So many acknowledgements do not wait for the requests in flight.
const ACKS_WORTH_A_REQUEST: usize = 256;
/// The protocol changes one lease per request. The limit leaves room for other requests of the client.
const CHANGES_IN_FLIGHT: usize = 64;

/// Identifies a delivery within its consumer.
pub(super) type Id = u64;
pub(super) type Reply = oneshot::Sender<Result<()>>;

/// Any operation on a delivery but an acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Extend(Duration),
    /// Extends the lease, whose end then counts no attempt.
    Suspend(Duration),
    /// Extends a suspended lease, whose end then counts again.
    Resume(Duration),
    /// With a zero delay, the broker applies the retry policy of the consumer group.
    Nack(Duration),
    Release,
    DeadLetter,
}

/// A delivery that has a request queued or in flight, and the caller who waits for the outcome.
pub(super) struct Ticket {
    pub id: Id,
    pub reply: Option<Reply>,
}

pub(super) struct ChangeRequest {
    pub ticket: Ticket,
    pub subscription: usize,
    pub receipt: Receipt,
    pub change: Change,
}

pub(super) struct AckRequest {
    pub queue: usize,
    pub subscription: usize,
    pub tickets: Vec<Ticket>,
    pub receipts: Vec<Receipt>,
}

#[derive(Default)]
pub(super) struct Outbox {
    /// One for each subscription and broker group, so that a group without a leader does not delay the others.
    ack_queues: Vec<AckQueue>,
    ack_queue_numbers: HashMap<(usize, String), usize>,
    changes: VecDeque<ChangeRequest>,
    changes_in_flight: usize,
}

struct AckQueue {
    subscription: usize,
    waiting: VecDeque<(Ticket, Receipt)>,
    in_flight: usize,
}

impl Outbox {
    pub fn ack_queue(&mut self, subscription: usize, broker_group: &str) -> usize {
        *self.ack_queue_numbers.entry((subscription, broker_group.to_owned())).or_insert_with(|| {
            self.ack_queues.push(AckQueue { subscription, waiting: VecDeque::new(), in_flight: 0 });
            self.ack_queues.len() - 1
        })
    }

    pub fn push_ack(&mut self, queue: usize, ticket: Ticket, receipt: Receipt) {
        self.ack_queues[queue].waiting.push_back((ticket, receipt));
    }

    pub fn next_ack(&mut self) -> Option<AckRequest> {
        let (number, queue) = self.ack_queues.iter_mut().enumerate().find(|(_, queue)| {
            queue.waiting.len() >= if queue.in_flight < ACKS_IN_FLIGHT { 1 } else { ACKS_WORTH_A_REQUEST }
        })?;
        queue.in_flight += 1;
        let count = queue.waiting.len().min(ACK_ENTRIES_MAX);
        let (tickets, receipts) = queue.waiting.drain(..count).unzip();
        Some(AckRequest { queue: number, subscription: queue.subscription, tickets, receipts })
    }

    pub fn ack_ended(&mut self, queue: usize) {
        self.ack_queues[queue].in_flight -= 1;
    }

    pub fn push_change(&mut self, request: ChangeRequest) {
        self.changes.push_back(request);
    }

    pub fn next_change(&mut self) -> Option<ChangeRequest> {
        if self.changes_in_flight >= CHANGES_IN_FLIGHT {
            return None;
        }
        let request = self.changes.pop_front()?;
        self.changes_in_flight += 1;
        Some(request)
    }

    pub fn change_ended(&mut self) {
        self.changes_in_flight -= 1;
    }
}
