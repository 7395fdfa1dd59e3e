//! The background task of a consumer. It sends the requests that [`State`] asks for and applies their responses.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep_until};
use tokio_util::sync::CancellationToken;

use super::outbox::{AckRequest, Change, ChangeRequest, Ticket};
use super::state::State;
use super::window::Grant;
use crate::consumer::calls::{Batch, Calls, Receive};
use crate::error::AckError;
use crate::{Error, Result};

const TICK: Duration = Duration::from_secs(1);
/// A long poll that ends without messages takes at least this long, so that a stopping broker causes no busy loop.
const EMPTY_POLL_MIN: Duration = Duration::from_millis(50);

/// What the driver shares with the stream and its deliveries.
pub(super) struct Shared {
    state: Mutex<State>,
    changed: Notify,
}

impl Shared {
    /// Changes the state, and has the driver send the requests that follow from the change.
    pub fn update<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let result = change(&mut self.state.lock());
        self.changed.notify_one();
        result
    }
}

pub(super) fn spawn(calls: Arc<Calls>, state: State) -> Arc<Shared> {
    let shared = Arc::new(Shared { state: Mutex::new(state), changed: Notify::new() });
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (requests, closing) = (JoinSet::new(), CancellationToken::new());
    tokio::spawn(Driver { calls, shared: Arc::clone(&shared), requests, tick, closing }.run());
    shared
}

struct Driver {
    calls: Arc<Calls>,
    shared: Arc<Shared>,
    requests: JoinSet<Response>,
    tick: Interval,
    /// Ends the long polls.
    closing: CancellationToken,
}

enum Response {
    Received { grant: Grant, batch: Result<Batch> },
    Acked { queue: usize, tickets: Vec<Ticket>, outcomes: Vec<Result<(), AckError>> },
    Changed { request: ChangeRequest, outcome: Result<()>, sent_at: Instant },
}

impl Driver {
    async fn run(mut self) {
        while self.send_requests() {
            tokio::select! {
                biased;
                _ = self.tick.tick() => self.shared.state.lock().tick(Instant::now()),
                Some(first) = self.requests.join_next() => {
                    let mut next = Some(first);
                    while let Some(joined) = next {
                        match joined {
                            Ok(response) => self.apply(response),
                            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                            // The runtime is shutting down.
                            Err(_) => {}
                        }
                        next = self.requests.try_join_next();
                    }
                }
                () = self.shared.changed.notified() => {}
            }
        }
        // Last, because the broker counts an attempt for each delivery that a terminated client still has.
        self.calls.session.leave().await;
    }

    /// Returns false when the consumer is closed and has nothing left to do.
    fn send_requests(&mut self) -> bool {
        let now = Instant::now();
        let mut state = self.shared.state.lock();
        let acks: Vec<_> = std::iter::from_fn(|| state.next_ack()).collect();
        let changes: Vec<_> = std::iter::from_fn(|| state.next_change()).collect();
        let grants: Vec<_> = std::iter::from_fn(|| state.next_receive(now)).collect();
        let (is_closing, is_drained) = (state.is_closing(), state.is_drained());
        drop(state);
        if is_closing {
            self.closing.cancel();
        }
        for request in acks {
            self.requests.spawn(ack(Arc::clone(&self.calls), request));
        }
        for request in changes {
            self.requests.spawn(change(Arc::clone(&self.calls), request));
        }
        for grant in grants {
            self.requests.spawn(receive(Arc::clone(&self.calls), grant, self.closing.clone()));
        }
        !is_drained
    }

    fn apply(&self, response: Response) {
        let now = Instant::now();
        let mut state = self.shared.state.lock();
        match response {
            Response::Received { grant, batch } => state.received(grant, batch, now),
            Response::Acked { queue, tickets, outcomes } => {
                let outcomes = outcomes.into_iter().map(|outcome| outcome.map_err(Error::from));
                state.acked(queue, tickets.into_iter().zip(outcomes), now);
            }
            Response::Changed { request, outcome, sent_at } => state.changed(request, outcome, sent_at, now),
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.shared.state.lock().end();
    }
}

async fn receive(calls: Arc<Calls>, grant: Grant, closing: CancellationToken) -> Response {
    let Grant { subscription, turn, count, wait } = grant;
    let attempt_id = format!("{:032x}", rand::random::<u128>());
    let request =
        |count, wait| Receive { subscription, turn, count, wait, attempt_id: Some(attempt_id.clone()) };
    let sent_at = Instant::now();
    let poll = calls.receive(request(u32::try_from(count).unwrap_or(u32::MAX), wait));
    let batch = match closing.run_until_cancelled(poll).await {
        Some(batch) => batch,
        // The response to the cancelled poll may have been on its way. Its id gets those messages, to release them.
        None => Box::pin(calls.receive(request(1, Duration::ZERO))).await,
    };
    let batch = batch.map_err(Error::from);
    if let Err(error) = &batch
        && error.is_retryable()
        && !closing.is_cancelled()
    {
        let (group, topic) = (&calls.options.group, calls.topic(subscription));
        tracing::warn!(%error, group, topic, "failed to receive messages; retrying");
    }
    if !wait.is_zero() && !batch.as_ref().is_ok_and(|batch| !batch.messages.is_empty()) {
        closing.run_until_cancelled(sleep_until(sent_at + EMPTY_POLL_MIN)).await;
    }
    Response::Received { grant, batch }
}

async fn ack(calls: Arc<Calls>, request: AckRequest) -> Response {
    let AckRequest { queue, subscription, tickets, receipts } = request;
    let (group, topic) = (&calls.options.group, calls.topic(subscription));
    let outcomes = calls.ack(topic, receipts).await;
    // The application need not await the outcome, so a failure is also logged.
    let mut errors = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
    if let Some(error) = errors.next() {
        let messages = errors.count() + 1;
        tracing::warn!(%error, group, topic, messages, "failed to acknowledge messages; they may be redelivered");
    }
    Response::Acked { queue, tickets, outcomes }
}

async fn change(calls: Arc<Calls>, mut request: ChangeRequest) -> Response {
    let (group, topic) = (&calls.options.group, calls.topic(request.subscription));
    let receipt = &mut request.receipt;
    let sent_at = Instant::now();
    let (action, outcome) = match request.change {
        Change::Extend(duration) | Change::Resume(duration) => {
            ("renew the lease of", calls.change_lease(topic, receipt, duration).await)
        }
        Change::Suspend(duration) => ("suspend the lease of", calls.suspend(topic, receipt, duration).await),
        Change::Nack(delay) => ("nack", calls.change_lease(topic, receipt, delay).await),
        Change::Release => ("release", calls.release(topic, receipt).await),
        Change::DeadLetter => ("dead-letter", calls.dead_letter(topic, receipt).await),
    };
    if let Err(error) = &outcome {
        let message_id = &receipt.message_id;
        tracing::warn!(%error, group, topic, message_id, "failed to {action} a message; it may be redelivered");
    }
    Response::Changed { request, outcome: outcome.map_err(Error::from), sent_at }
}
