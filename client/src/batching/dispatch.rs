//! The task that sends one batch.
//!
//! | Result of a request | Action |
//! |---|---|
//! | stored | Each message gets its receipt. |
//! | rejected as invalid, several messages | Its halves are sent in order. Validation is deterministic, so no earlier attempt stored them. |
//! | rejected otherwise | Its messages fail. |
//! | throttled until the deadline, while other batches were stored | It gets a new deadline within the deduplication window, so a quota becomes backpressure. |
//! | no success until the deadline | Its messages fail, and so do the unsent ones behind it in an ordered lane, which would leave a gap. |

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::limits::MESSAGE_ID_WINDOW_MS;
use ledgermq_proto::framing::framed;
use ledgermq_proto::rocketmq as wire;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::buffer::{Buffer, Entries, LaneKey};
use super::interrupted;
use crate::error::{Error, ErrorKind, Refused};
use crate::producer::{body_bytes, message_ids, receipts};
use crate::retry::Budget;
use crate::trace;

pub(super) struct Dispatch {
    pub buffer: Arc<Buffer>,
    pub number: u64,
    pub lane: Option<LaneKey>,
    pub linger_until: Instant,
    pub sealed: Arc<Notify>,
    /// Closes when the previous batch of an ordered lane has finished, or yields the error that fails this batch too.
    pub predecessor: Option<oneshot::Receiver<Error>>,
    pub successor: Option<oneshot::Sender<Error>>,
    pub is_complete: bool,
}

impl Dispatch {
    pub async fn run(mut self) {
        let inherited = match self.predecessor.take() {
            Some(predecessor) => predecessor.await.ok(),
            None => None,
        };
        let not_sent = match inherited {
            Some(error) => {
                self.leave_lane();
                self.fail(self.buffer.take(self.number), &error);
                Some(error)
            }
            None => {
                Box::pin(self.linger()).await;
                let ready_at = Instant::now();
                self.buffer.wait_for_keys(self.number).await;
                let _request = self.buffer.requests.acquire().await;
                // Boxed, so that a waiting task is small.
                Box::pin(self.send(self.buffer.take(self.number), ready_at)).await
            }
        };
        if let Some((error, successor)) = not_sent.zip(self.successor.take()) {
            let _ = successor.send(error);
        }
        self.is_complete = true;
    }

    async fn linger(&self) {
        let mut urgent_below = self.buffer.urgent_below.subscribe();
        tokio::select! {
            biased;
            () = self.sealed.notified() => {}
            _ = urgent_below.wait_for(|below| self.number < *below) => {}
            () = tokio::time::sleep_until(self.linger_until) => {}
        }
    }

    /// Returns the error for the successors if they must not be sent.
    async fn send(&self, entries: Entries, ready_at: Instant) -> Option<Error> {
        // The last part is sent next.
        let mut parts = vec![entries];
        while let Some(mut part) = parts.pop() {
            let count = part.waiters.len();
            let error = match self.submit(&part.request, ready_at).await {
                Ok((results, attempts)) => {
                    *self.buffer.progressed_at.lock() = Instant::now();
                    self.buffer
                        .producer
                        .session()
                        .connections
                        .counters()
                        .sent(count, body_bytes(&part.request.messages));
                    let receipts = receipts(message_ids(part.request), results, attempts);
                    for (waiter, (receipt, _)) in part.waiters.into_iter().zip(receipts) {
                        let _ = waiter.result.send(Ok(receipt));
                    }
                    continue;
                }
                Err(error) => error,
            };
            if count > 1 && is_caused_by_a_message(&error) {
                let request =
                    wire::SendMessageRequest { messages: part.request.messages.split_off(count / 2) };
                parts.push(Entries { request, waiters: part.waiters.split_off(count / 2) });
                parts.push(part);
            } else if error.is_retryable() {
                // A message that the application sends after it has seen this error starts a new lane.
                self.leave_lane();
                self.fail(part, &error);
                let not_sent =
                    Error::new(error.kind(), format!("not sent, because an earlier batch failed: {error}"));
                parts.into_iter().for_each(|part| self.fail(part, &not_sent));
                return Some(not_sent);
            } else {
                self.fail(part, &error);
            }
        }
        None
    }

    async fn submit(
        &self,
        request: &wire::SendMessageRequest,
        ready_at: Instant,
    ) -> Result<(Vec<wire::SendResultEntry>, u32), Error> {
        let producer = &self.buffer.producer;
        let total_deadline = producer.session().options.total_deadline;
        let body = framed(request);
        // A retry after this time might no longer be deduplicated.
        let window_end = Instant::now() + Duration::from_millis(MESSAGE_ID_WINDOW_MS);
        let deadline = || ready_at.max(*self.buffer.progressed_at.lock()) + total_deadline;
        let mut was_sent = false;
        loop {
            let until = deadline();
            let budget = Budget { deadline: until, ..producer.session().send_budget("send") };
            let error = match producer.submit(body.clone(), request.messages.len(), budget).await {
                Ok(stored) => return Ok(stored),
                Err(failure) => Error::from(failure),
            };
            was_sent |= error.is_outcome_unknown();
            let extended = deadline();
            if error.kind() != ErrorKind::Throttled || extended <= until || extended >= window_end {
                let is_outcome_unknown = error.is_outcome_unknown() || (was_sent && error.is_retryable());
                return Err(error.with_unknown_outcome(is_outcome_unknown));
            }
        }
    }

    fn fail(&self, entries: Entries, error: &Error) {
        self.buffer.producer.session().connections.counters().failed(entries.waiters.len());
        let reported = entries.waiters.iter().filter(|waiter| waiter.is_reported_by_flush).count();
        if reported > 0 {
            self.buffer.report_to_flush(reported, error);
        }
        let mut unobserved = 0;
        for waiter in entries.waiters {
            trace::record_failure(&waiter.span, error.kind());
            unobserved += usize::from(waiter.result.send(Err(error.clone())).is_err());
        }
        if unobserved > 0 {
            tracing::warn!(messages = unobserved, %error, "failed to send batched messages");
        }
    }

    fn leave_lane(&self) {
        if let Some(key) = &self.lane {
            self.buffer.leave_lane(key, self.number);
        }
    }
}

impl Drop for Dispatch {
    fn drop(&mut self) {
        if !self.is_complete {
            self.buffer.report_to_flush(1, &interrupted());
        }
        self.leave_lane();
        self.buffer.finish(self.number);
    }
}

fn is_caused_by_a_message(error: &Error) -> bool {
    error.downcast_ref::<Refused>().is_some_and(|refused| {
        refused.kind() == ErrorKind::InvalidInput && refused.code != wire::Code::IllegalTopic as i32
    })
}
