//! The deliveries of one consumer, from their receive to their settlement. This module does no I/O and reads no clock.
//!
//! ```text
//! receive ──► buffered ──take──► held ──ack, nack, release, dead letter──► settling ──response──► forgotten
//!                └── pause, close, expired lease, failed predecessor: release ──┘
//! ```
//!
//! Invariants:
//!
//! - A delivery has at most one request queued or in flight. Further operations wait for its response, so each uses
//!   the receipt handle that the previous one returned, and a renewal cannot overwrite the delay of a nack.
//! - Deliveries with the same order key form a *lane*, and only the first of a lane is ready or held. The next becomes
//!   ready when the broker has confirmed that the first is consumed. After any other outcome the rest of the lane is
//!   released, and the broker redelivers it in order.
//! - The application never gets a delivery whose lease has expired according to the local clock.
//! - The lease of a buffered [redelivery](super::redeliveries) is suspended until the application asks for a message.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::task::{Poll, Waker};
use std::time::Duration;

use tokio::time::Instant;

use super::builder::{Order, Settings};
use super::outbox::{AckRequest, Change, ChangeRequest, Id, Outbox, Reply, Ticket};
use super::redeliveries::Redeliveries;
use super::window::{Grant, Window};
use crate::consumer::calls::{Batch, DELAY_MIN, Receipt, receipt_of};
use crate::message::ReceivedMessage;
use crate::{Error, ErrorKind, Result};

/// A buffered delivery with less than this left of its lease counts as expired.
const LEASE_MARGIN: Duration = Duration::from_secs(1);
/// Backpressure for an application that does not await its acknowledgements: nothing is received beyond this.
pub(super) const SETTLING_MAX: usize = 4_096;
/// An application that takes no message for so many lease durations loses its buffer to other consumers.
pub(super) const STALLED_AFTER_LEASES: u32 = 10;
/// The pause of a subscription after an error that is not retryable.
const REJECTED_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Ack,
    Change(Change),
}

/// What the application gets of a delivery.
#[derive(Debug)]
pub(super) struct Content {
    pub message: ReceivedMessage,
    pub message_group: Option<String>,
}

pub(super) type Taken = (Id, Box<Content>);

pub(super) struct State {
    settings: Settings,
    window: Window,
    outbox: Outbox,
    leases: HashMap<Id, Lease>,
    next_id: Id,
    lanes: HashMap<OrderKey, VecDeque<Id>>,
    /// The buffered deliveries that wait for nothing but the application.
    ready: VecDeque<Id>,
    redeliveries: Redeliveries,
    /// When `ready` last became non-empty, or the application last took a delivery.
    ready_since: Instant,
    settling: usize,
    /// For the application; at most one for each subscription.
    errors: VecDeque<(usize, Error)>,
    reader: Option<Waker>,
    is_paused: bool,
    is_stalled: bool,
    is_closing: bool,
    has_ended: bool,
    /// The subscriptions whose first receive has not ended.
    starting: usize,
    on_started: Option<Reply>,
    on_closed: Option<Reply>,
    /// The first settlement that failed while closing.
    close_failure: Option<Error>,
}

struct Lease {
    subscription: usize,
    ack_queue: usize,
    receipt: Receipt,
    order_key: Option<OrderKey>,
    stage: Stage,
    expires: Instant,
    /// Cleared when the broker has rejected a renewal.
    is_renewable: bool,
    is_suspended: bool,
    has_request: bool,
    /// The operations that wait for that request.
    waiting: VecDeque<(Operation, Option<Reply>)>,
}

enum Stage {
    Buffered(Box<Content>),
    Held { since: Instant },
    Settling,
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum OrderKey {
    MessageGroup { subscription: usize, name: String },
    Queue { subscription: usize, id: i32 },
}

impl State {
    pub fn new(settings: Settings, subscriptions: usize, on_started: Reply, now: Instant) -> Self {
        Self {
            window: Window::new(subscriptions, settings.prefetch, settings.prefetch_bytes),
            settings,
            outbox: Outbox::default(),
            leases: HashMap::new(),
            next_id: 0,
            lanes: HashMap::new(),
            ready: VecDeque::new(),
            redeliveries: Redeliveries::default(),
            ready_since: now,
            settling: 0,
            errors: VecDeque::new(),
            reader: None,
            is_paused: false,
            is_stalled: false,
            is_closing: false,
            has_ended: false,
            starting: subscriptions,
            on_started: Some(on_started),
            on_closed: None,
            close_failure: None,
        }
    }

    // What the application does.

    pub fn take(&mut self, waker: &Waker, now: Instant) -> Poll<Option<Result<Taken>>> {
        self.is_stalled = false;
        self.ready_since = now;
        if let Some((_, error)) = self.errors.pop_front() {
            return Poll::Ready(Some(Err(error)));
        }
        self.resume_leases();
        while let Some(id) = self.ready.pop_front() {
            let Some(lease) = self.leases.get_mut(&id) else { continue };
            if lease.expires <= now + LEASE_MARGIN {
                self.settle(id, Operation::Change(Change::Release), None);
            } else if let Stage::Buffered(content) =
                std::mem::replace(&mut lease.stage, Stage::Held { since: now })
            {
                self.window.remove(lease.subscription, content.message.body.len());
                self.redeliveries.remove(id);
                return Poll::Ready(Some(Ok((id, content))));
            }
        }
        if self.is_closing {
            return Poll::Ready(None);
        }
        // The loop may have released an expired redelivery.
        self.resume_leases();
        self.reader = Some(waker.clone());
        Poll::Pending
    }

    /// Queues the last operation of a delivery.
    pub fn settle(&mut self, id: Id, operation: Operation, reply: Option<Reply>) {
        let Some(lease) = self.leases.get_mut(&id).filter(|lease| !matches!(lease.stage, Stage::Settling))
        else {
            return self.reject(reply);
        };
        if let Stage::Buffered(content) = std::mem::replace(&mut lease.stage, Stage::Settling) {
            self.window.remove(lease.subscription, content.message.body.len());
        }
        self.redeliveries.remove(id);
        self.settling += 1;
        self.submit(id, operation, reply);
        if matches!(operation, Operation::Change(Change::Nack(_) | Change::Release)) {
            self.break_lane(id);
        }
    }

    /// Reports a failed attempt with the default delay.
    pub fn retry(&mut self, id: Id, reply: Option<Reply>) {
        let delay = self.settings.retry_delay.map_or(Duration::ZERO, |delay| delay.max(DELAY_MIN));
        self.settle(id, Operation::Change(Change::Nack(delay)), reply);
    }

    pub fn extend(&mut self, id: Id, duration: Duration, reply: Reply, now: Instant) {
        match self.leases.get(&id) {
            Some(Lease { stage: Stage::Held { .. }, expires, .. }) => {
                let duration = duration.max(expires.saturating_duration_since(now)).max(DELAY_MIN);
                self.submit(id, Operation::Change(Change::Extend(duration)), Some(reply));
            }
            _ => self.reject(Some(reply)),
        }
    }

    pub fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
        if is_paused {
            self.release_buffer();
        }
    }

    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    pub fn close(&mut self, on_closed: Option<Reply>) {
        self.is_closing = true;
        self.release_buffer();
        if on_closed.is_some() {
            self.on_closed = on_closed;
        }
        self.report_closed();
    }

    // What the driver does.

    pub fn next_receive(&mut self, now: Instant) -> Option<Grant> {
        if self.is_fetching() && self.settling < SETTLING_MAX { self.window.grant(now) } else { None }
    }

    pub fn next_ack(&mut self) -> Option<AckRequest> {
        self.outbox.next_ack()
    }

    pub fn next_change(&mut self) -> Option<ChangeRequest> {
        self.outbox.next_change()
    }

    pub fn received(&mut self, grant: Grant, response: Result<Batch>, now: Instant) {
        self.window.complete(grant, response.as_ref().map_or(0, |batch| batch.messages.len()));
        match response {
            Ok(batch) => self.buffer(grant.subscription, batch, now),
            Err(error) if error.is_retryable() => {}
            Err(error) => {
                self.window.back_off(grant.subscription, now + REJECTED_PAUSE);
                match self.on_started.take() {
                    Some(on_started) => drop(on_started.send(Err(error))),
                    None => self.report(grant.subscription, error),
                }
            }
        }
        if grant.turn == 0 {
            self.starting -= 1;
            if let Some(on_started) = self.on_started.take_if(|_| self.starting == 0) {
                let _ = on_started.send(Ok(()));
            }
        }
        self.report_closed();
    }

    pub fn acked(
        &mut self,
        queue: usize,
        outcomes: impl Iterator<Item = (Ticket, Result<()>)>,
        now: Instant,
    ) {
        self.outbox.ack_ended(queue);
        for (ticket, outcome) in outcomes {
            self.settled(ticket, outcome, now);
        }
    }

    /// `request` has the receipt handle that the broker returned.
    pub fn changed(&mut self, request: ChangeRequest, outcome: Result<()>, sent_at: Instant, now: Instant) {
        self.outbox.change_ended();
        let ChangeRequest { ticket, receipt, change, .. } = request;
        let (Change::Extend(duration) | Change::Suspend(duration) | Change::Resume(duration)) = change else {
            return self.settled(ticket, outcome, now);
        };
        if self.redeliveries.suspending.remove(&ticket.id) {
            self.wake_reader();
        }
        let is_buffered = |lease: &Lease| matches!(lease.stage, Stage::Buffered(_));
        if matches!(change, Change::Resume(_)) && self.leases.get(&ticket.id).is_some_and(is_buffered) {
            self.ready.push_front(ticket.id);
            self.wake_reader();
        }
        if let Some(lease) = self.leases.get_mut(&ticket.id) {
            lease.receipt = receipt;
            lease.has_request = false;
            match &outcome {
                Ok(()) => lease.expires = sent_at.checked_add(duration).unwrap_or(lease.expires),
                Err(error) if error.kind() == ErrorKind::LeaseExpired => {
                    lease.expires = lease.expires.min(now);
                    lease.is_renewable = false;
                }
                // A rejected `extend` of the application, such as one beyond the limit, does not end the renewals.
                Err(error) => lease.is_renewable &= error.is_retryable() || ticket.reply.is_some(),
            }
            if let Some((mut operation, reply)) = lease.waiting.pop_front() {
                if let Operation::Change(Change::Extend(next)) = &mut operation {
                    *next = lease.expires.saturating_duration_since(now).max(*next);
                }
                self.submit(ticket.id, operation, reply);
            }
        }
        if let Some(reply) = ticket.reply {
            let _ = reply.send(outcome);
        }
    }

    /// Renews the leases of which a third has passed, and gives up what a stuck application blocks.
    pub fn tick(&mut self, now: Instant) {
        let Settings { lease: duration, max_processing_time, .. } = self.settings;
        self.redeliveries.tick();
        if self.has_ready() && now >= self.ready_since + duration * STALLED_AFTER_LEASES {
            self.is_stalled = true;
            self.release_buffer();
        }
        let (mut due, mut abandoned) = (Vec::new(), Vec::new());
        for (&id, lease) in self.leases.iter().filter(|(_, lease)| !lease.has_request) {
            let is_held = matches!(lease.stage, Stage::Held { .. });
            let is_overdue =
                matches!(lease.stage, Stage::Held { since } if now - since >= max_processing_time);
            if lease.is_renewable && !is_overdue {
                due.extend((lease.expires <= now + duration * 2 / 3).then_some(id));
            } else if is_held && lease.expires <= now && lease.order_key.is_some() {
                abandoned.push(id);
            }
        }
        // The oldest first, because they expire first.
        due.sort_unstable();
        for id in due {
            let renewal = if self.leases[&id].is_suspended { Change::Suspend } else { Change::Extend };
            self.submit(id, Operation::Change(renewal(duration)), None);
        }
        // The broker does not redeliver the first message of a lane while the leases of the others are renewed.
        for id in abandoned {
            self.break_lane(id);
        }
    }

    pub fn is_closing(&self) -> bool {
        self.is_closing
    }

    /// Whether the consumer is closing, and has no delivery or receive left.
    pub fn is_drained(&self) -> bool {
        self.is_closing && self.leases.is_empty() && !self.window.has_receives_in_flight()
    }

    /// Records that the driver is gone, normally or because its runtime has shut down.
    pub fn end(&mut self) {
        if !self.is_closing {
            self.report(0, stopped());
        }
        if !self.leases.is_empty() {
            self.close_failure.get_or_insert_with(stopped);
        }
        (self.is_closing, self.has_ended) = (true, true);
        self.leases.clear();
        self.lanes.clear();
        self.ready.clear();
        self.redeliveries = Redeliveries::default();
        self.outbox = Outbox::default();
        self.on_started = None;
        self.report_closed();
    }

    fn is_fetching(&self) -> bool {
        !(self.is_paused || self.is_stalled || self.is_closing)
    }

    fn buffer(&mut self, subscription: usize, batch: Batch, now: Instant) {
        let mut intact = batch.messages.len();
        if let Some((before, error)) = batch.unusable {
            intact = before;
            self.report(subscription, error.into());
        }
        let Some(first) = batch.messages.first() else { return };
        let is_awaited = batch.messages.len() == 1 && self.reader.is_some() && !self.has_ready();
        let ack_queue = self.outbox.ack_queue(subscription, &first.broker);
        for (position, (message, message_group)) in
            batch.messages.into_iter().zip(batch.message_groups).enumerate()
        {
            let order_key = match self.settings.order {
                Order::MessageGroup => {
                    message_group.clone().map(|name| OrderKey::MessageGroup { subscription, name })
                }
                Order::Queue => Some(OrderKey::Queue { subscription, id: message.queue_id }),
                Order::Unordered => None,
            };
            // The withheld message may have had the same order key.
            let is_wanted = self.is_fetching() && (position < intact || order_key.is_none());
            let order_key = order_key.filter(|_| is_wanted);
            let id = self.next_id;
            self.next_id += 1;
            let is_first = order_key.clone().is_none_or(|key| {
                let lane = self.lanes.entry(key).or_default();
                lane.push_back(id);
                lane.len() == 1
            });
            self.window.add(subscription, message.body.len());
            let is_suspended = is_wanted && message.delivery_attempt > 1 && !(is_awaited && is_first);
            let lease = Lease {
                subscription,
                ack_queue,
                receipt: receipt_of(&message),
                order_key,
                stage: Stage::Buffered(Box::new(Content { message, message_group })),
                expires: now + self.settings.lease,
                is_renewable: true,
                is_suspended,
                has_request: false,
                waiting: VecDeque::new(),
            };
            self.leases.insert(id, lease);
            if is_suspended {
                self.redeliveries.suspending.insert(id);
                self.submit(id, Operation::Change(Change::Suspend(self.settings.lease)), None);
            }
            if !is_wanted {
                self.settle(id, Operation::Change(Change::Release), None);
            } else if is_first {
                self.make_ready(id, now);
            }
        }
    }

    fn resume_leases(&mut self) {
        while let Some(id) = self.redeliveries.next_to_resume(self.settings.prefetch) {
            self.leases.entry(id).and_modify(|lease| lease.is_suspended = false);
            self.submit(id, Operation::Change(Change::Resume(self.settings.lease)), None);
        }
    }

    fn has_ready(&self) -> bool {
        !(self.ready.is_empty() && self.redeliveries.waiting.is_empty())
    }

    fn make_ready(&mut self, id: Id, now: Instant) {
        if !self.has_ready() {
            self.ready_since = now;
        }
        if self.leases.get(&id).is_some_and(|lease| lease.is_suspended) {
            self.redeliveries.waiting.push_back(id);
        } else {
            self.ready.push_back(id);
        }
        self.wake_reader();
    }

    fn report(&mut self, subscription: usize, error: Error) {
        if self.errors.iter().all(|(of, _)| *of != subscription) {
            self.errors.push_back((subscription, error));
        }
        self.wake_reader();
    }

    fn wake_reader(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    fn submit(&mut self, id: Id, operation: Operation, reply: Option<Reply>) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        if std::mem::replace(&mut lease.has_request, true) {
            return lease.waiting.push_back((operation, reply));
        }
        // The response of an extension brings the receipt back.
        let (ticket, receipt) = (Ticket { id, reply }, std::mem::take(&mut lease.receipt));
        match operation {
            Operation::Ack => self.outbox.push_ack(lease.ack_queue, ticket, receipt),
            Operation::Change(change) => {
                self.outbox.push_change(ChangeRequest {
                    ticket,
                    subscription: lease.subscription,
                    receipt,
                    change,
                });
            }
        }
    }

    fn reject(&self, reply: Option<Reply>) {
        let Some(reply) = reply else { return };
        let error = match self.has_ended {
            true => stopped(),
            false => Error::new(
                ErrorKind::InvalidInput,
                "the message was already settled when its handler returned",
            ),
        };
        let _ = reply.send(Err(error));
    }

    fn settled(&mut self, ticket: Ticket, outcome: Result<()>, now: Instant) {
        if let Err(error) = &outcome {
            self.break_lane(ticket.id);
            if self.is_closing && self.close_failure.is_none() {
                self.close_failure = Some(error.clone());
            }
        }
        let order_key = self.leases.remove(&ticket.id).and_then(|lease| lease.order_key);
        self.settling -= 1;
        if let Some(key) = order_key
            && let Entry::Occupied(mut lane) = self.lanes.entry(key)
        {
            lane.get_mut().pop_front();
            match lane.get().front().copied() {
                Some(next) => self.make_ready(next, now),
                None => drop(lane.remove()),
            }
        }
        if let Some(reply) = ticket.reply {
            let _ = reply.send(outcome);
        }
        self.report_closed();
    }

    /// Dissolves the lane of which `first` is the first delivery, and releases the others.
    fn break_lane(&mut self, first: Id) {
        let order_key = self.leases.get_mut(&first).and_then(|lease| lease.order_key.take());
        let Some(lane) = order_key.and_then(|key| self.lanes.remove(&key)) else { return };
        lane.into_iter().skip(1).for_each(|id| self.release_outside_lane(id));
    }

    fn release_buffer(&mut self) {
        self.redeliveries.waiting.clear();
        self.ready.clear();
        let is_buffered = |lease: &Lease| matches!(lease.stage, Stage::Buffered(_));
        let leases = &self.leases;
        self.lanes.retain(|_, lane| {
            lane.retain(|id| !leases.get(id).is_some_and(is_buffered));
            !lane.is_empty()
        });
        let mut buffered: Vec<Id> =
            leases.iter().filter(|(_, lease)| is_buffered(lease)).map(|(id, _)| *id).collect();
        buffered.sort_unstable();
        buffered.into_iter().for_each(|id| self.release_outside_lane(id));
    }

    fn release_outside_lane(&mut self, id: Id) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.order_key = None;
        }
        self.settle(id, Operation::Change(Change::Release), None);
    }

    /// Closing waits for the driver to end, unless the application still holds deliveries, which keep it running.
    fn report_closed(&mut self) {
        let has_only_held =
            || self.settling == 0 && !self.leases.is_empty() && !self.window.has_receives_in_flight();
        if let Some(on_closed) = self.on_closed.take_if(|_| self.has_ended || has_only_held()) {
            let _ = on_closed.send(self.close_failure.take().map_or(Ok(()), Err));
        }
    }
}

pub(super) fn stopped() -> Error {
    Error::new(ErrorKind::Closed, "the consumer has stopped; its unsettled messages are redelivered")
}
