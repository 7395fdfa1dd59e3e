//! Consumers that prefetch, renew leases and coalesce acknowledgements (ADR 0057).
//!
//! | Module | Job |
//! |---|---|
//! | `builder`, `delivery`, `handler`, and this one | The public API. |
//! | `state` | The deliveries, their order and their leases, without I/O. |
//! | `window` | Which receives to send. |
//! | `outbox` | Which acknowledgements and lease changes to send. |
//! | `driver` | The task that sends them. |

mod builder;
mod delivery;
mod driver;
mod handler;
mod outbox;
mod redeliveries;
mod state;
#[cfg(test)]
mod tests;
mod window;

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::Stream;
use tokio::time::{Instant, timeout};

pub use self::builder::{ConsumerBuilder, Order};
pub use self::delivery::{Confirmation, Delivery};
use self::driver::Shared;
pub use self::handler::{Consumer, HandlerError};
use crate::{Error, ErrorKind, Result};

/// The messages of all subscriptions of a consumer, as a [`Stream`].
///
/// ```no_run
/// # async fn example(client: ledgermq_client::Client) -> ledgermq_client::Result<()> {
/// let mut messages = client.consumer("billing").subscribe("orders").stream().await?;
/// while let Some(message) = messages.try_next().await? {
///     println!("{:?}", message.body);
///     message.ack().await?;
/// }
/// # Ok(()) }
/// ```
///
/// The stream yields the next message of a message group only after the previous one is settled, so it can be
/// processed concurrently without reordering (see [`Order`]).
///
/// # Errors
///
/// Elections, outages and throttling are logged and retried without limit. The stream yields an error only if a retry
/// alone cannot help, for example because a topic was deleted or a permission revoked. It does not end with that
/// error: the other subscriptions continue, and the failed one is tried again after 2 s.
///
/// # Cancellation safety
///
/// Waiting for the next message can be cancelled without losing one. Dropping the stream does the work of
/// [`close`](Self::close) in the background, provided that the runtime keeps running.
#[must_use = "dropping the stream closes the consumer"]
#[non_exhaustive]
pub struct MessageStream {
    shared: Arc<Shared>,
    close_timeout: Duration,
}

impl MessageStream {
    /// Returns the next message, like `TryStreamExt::try_next` but without the import.
    ///
    /// # Cancellation safety
    ///
    /// No message is lost if the call is cancelled.
    pub async fn try_next(&mut self) -> Result<Option<Delivery>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await.transpose()
    }

    /// Stops receiving and returns the prefetched messages to the consumer group, without counting a delivery attempt.
    /// The stream yields no message until [`resume`](Self::resume). Deliveries that it has yielded stay valid.
    pub fn pause(&self) {
        self.shared.update(|state| state.set_paused(true));
    }

    /// Resumes receiving after [`pause`](Self::pause).
    pub fn resume(&self) {
        self.shared.update(|state| state.set_paused(false));
    }

    /// Returns whether the stream is paused.
    pub fn is_paused(&self) -> bool {
        self.shared.update(|state| state.is_paused())
    }

    /// Returns the prefetched messages to the consumer group without counting a delivery attempt, and waits for the
    /// outcome of all pending acknowledgements.
    ///
    /// It does not wait for deliveries that the application still holds. They stay valid, and the consumer leaves its
    /// group when the last one is settled.
    ///
    /// # Errors
    ///
    /// Returns the first of these operations that failed, or an error after the client's total deadline. The affected
    /// messages are redelivered.
    ///
    /// # Cancellation safety
    ///
    /// If the call is cancelled, closing continues in the background.
    pub async fn close(self) -> Result<()> {
        let closed = Confirmation::of(|reply| self.shared.update(|state| state.close(Some(reply))));
        timeout(self.close_timeout, closed).await.unwrap_or_else(|_| {
            let message = format!(
                "failed to close the consumer within {:?}: the cluster did not confirm all acknowledgements and \
                 releases, so some messages may be redelivered",
                self.close_timeout
            );
            Err(Error::new(ErrorKind::Unavailable, message).with_unknown_outcome(true))
        })
    }
}

impl Stream for MessageStream {
    type Item = Result<Delivery>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let now = Instant::now();
        let next = self.shared.update(|state| state.take(context.waker(), now));
        next.map_ok(|(id, content)| Delivery::new(Arc::clone(&self.shared), id, content))
    }
}

impl Drop for MessageStream {
    fn drop(&mut self) {
        self.shared.update(|state| state.close(None));
    }
}

impl fmt::Debug for MessageStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MessageStream").field("is_paused", &self.is_paused()).finish_non_exhaustive()
    }
}
