//! A message in the hands of the application, and the outcome of an operation on it.

use std::fmt;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::driver::Shared;
use super::outbox::{Change, Id, Reply};
use super::state::{Content, Operation, stopped};
use crate::Result;
use crate::consumer::calls::DELAY_MIN;
use crate::message::ReceivedMessage;

/// A received message, with the means to settle it.
///
/// It dereferences to [`ReceivedMessage`], which has the body, the properties, [`json`](ReceivedMessage::json) and
/// [`span`](ReceivedMessage::span). The consumer renews its lease until it is settled by [`ack`](Self::ack),
/// [`nack`](Self::nack), [`retry`](Self::retry), [`release`](Self::release) or [`dead_letter`](Self::dead_letter).
/// Dropping an unsettled delivery of a stream has the effect of `retry`.
///
/// ```no_run
/// # use std::time::Duration;
/// # async fn ship(order: u64) -> std::io::Result<()> { Ok(()) }
/// # async fn example(message: ledgermq_client::Delivery) -> ledgermq_client::Result<()> {
/// let Ok(order) = message.json::<u64>() else { return message.dead_letter().await };
/// match ship(order).await {
///     Ok(()) => message.ack().await,
///     Err(_) => message.nack(Duration::from_secs(5)).await,
/// }
/// # }
/// ```
///
/// # Cancellation safety
///
/// Each operation is queued when its method is called. Dropping the returned [`Confirmation`] does not cancel it.
#[non_exhaustive]
pub struct Delivery {
    content: Box<Content>,
    claim: Claim,
}

impl Delivery {
    pub(super) fn new(shared: Arc<Shared>, id: Id, content: Box<Content>) -> Self {
        Self { content, claim: Claim { shared, id, is_open: true } }
    }

    /// Returns the message group of a FIFO message.
    pub fn message_group(&self) -> Option<&str> {
        self.content.message_group.as_deref()
    }

    /// Acknowledges the message, so that the consumer group does not get it again.
    ///
    /// Concurrent acknowledgements share requests. A loop that awaits each one before it takes the next message pays
    /// a round trip for each, so for throughput either process messages concurrently, or write `message.ack();` and
    /// [close](crate::MessageStream::close) the stream at the end.
    pub fn ack(self) -> Confirmation {
        self.settle(Operation::Ack)
    }

    /// Reports a failed attempt, and has the message redelivered after `delay` (at most 12 h).
    ///
    /// After the last attempt that the consumer group allows, the message goes to the dead-letter queue instead. The
    /// delay also holds after this consumer has closed, if the cluster is at feature level 3 or above.
    pub fn nack(self, delay: Duration) -> Confirmation {
        self.settle(Operation::Change(Change::Nack(delay.max(DELAY_MIN))))
    }

    /// Reports a failed attempt like [`nack`](Self::nack), with the default delay:
    /// [`retry_delay`](crate::ConsumerBuilder::retry_delay) if it is set, and otherwise the backoff of the consumer
    /// group's retry policy.
    pub fn retry(self) -> Confirmation {
        Confirmation::of(|reply| self.claim.retry(Some(reply)))
    }

    /// Returns the message to the consumer group at once, without counting a delivery attempt.
    pub fn release(self) -> Confirmation {
        self.settle(Operation::Change(Change::Release))
    }

    /// Moves the message to the dead-letter queue of the consumer group, without further attempts.
    pub fn dead_letter(self) -> Confirmation {
        self.settle(Operation::Change(Change::DeadLetter))
    }

    /// Extends the lease so that it lasts for at least `duration` from now (at most 12 h).
    ///
    /// Leases are renewed automatically. Use this before work that blocks the runtime or exceeds
    /// [`max_processing_time`](crate::ConsumerBuilder::max_processing_time), or to verify that no other consumer has
    /// got the message.
    pub fn extend(&self, duration: Duration) -> Confirmation {
        let Claim { shared, id, .. } = &self.claim;
        Confirmation::of(|reply| shared.update(|state| state.extend(*id, duration, reply, Instant::now())))
    }

    /// Moves the duty to settle the message to the returned claim. This delivery can still settle it first.
    pub(super) fn split_claim(&mut self) -> Claim {
        self.claim.is_open = false;
        Claim { shared: Arc::clone(&self.claim.shared), id: self.claim.id, is_open: true }
    }

    fn settle(self, operation: Operation) -> Confirmation {
        Confirmation::of(|reply| self.claim.settle(operation, Some(reply)))
    }
}

impl Deref for Delivery {
    type Target = ReceivedMessage;

    fn deref(&self) -> &ReceivedMessage {
        &self.content.message
    }
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Content { message, message_group } = &*self.content;
        f.debug_struct("Delivery").field("message", message).field("message_group", message_group).finish()
    }
}

/// The duty to settle a delivery. Dropping an open claim reports a failed attempt.
pub(super) struct Claim {
    shared: Arc<Shared>,
    id: Id,
    is_open: bool,
}

impl Claim {
    pub fn settle(mut self, operation: Operation, reply: Option<Reply>) {
        self.is_open = false;
        self.shared.update(|state| state.settle(self.id, operation, reply));
    }

    fn retry(mut self, reply: Option<Reply>) {
        self.is_open = false;
        self.shared.update(|state| state.retry(self.id, reply));
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.is_open {
            self.shared.update(|state| state.retry(self.id, None));
        }
    }
}

/// The future outcome of an operation on a [`Delivery`].
///
/// It resolves to `Ok` when the broker has replicated the operation. It fails with
/// [`LeaseExpired`](crate::ErrorKind::LeaseExpired) if the message has been delivered again meanwhile, and with
/// [`Unavailable`](crate::ErrorKind::Unavailable) if no broker responded within the client's total deadline.
///
/// # Cancellation safety
///
/// The operation proceeds whether or not this is awaited, and a failure is also logged.
#[derive(Debug)]
#[non_exhaustive]
pub struct Confirmation(oneshot::Receiver<Result<()>>);

impl Confirmation {
    pub(super) fn of(submit: impl FnOnce(Reply)) -> Self {
        let (reply, outcome) = oneshot::channel();
        submit(reply);
        Self(outcome)
    }
}

impl Future for Confirmation {
    type Output = Result<()>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.0)
            .poll(context)
            .map(|outcome| outcome.unwrap_or_else(|_| Err(stopped().with_unknown_outcome(true))))
    }
}
