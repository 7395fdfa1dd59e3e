//! The public side of automatic batching. [`buffer`] groups the messages and [`dispatch`] sends them.

mod buffer;
mod dispatch;

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use ledgermq_common::limits::{MESSAGE_BODY_BYTES_MAX, SEND_BATCH_MESSAGES_MAX};
use tokio::sync::oneshot;

use self::buffer::Buffer;
use crate::builder::DURATION_MAX;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::message::{Message, SendReceipt};

/// tokio's semaphore counts no more than 2^29 - 1 on 32-bit platforms.
const BUFFER_BYTES_MAX: usize = 500 * 1024 * 1024;

/// Configures a [`BatchingProducer`]. [`Client::batching_producer`] creates it.
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until `build` is called"]
#[non_exhaustive]
pub struct BatchingProducerBuilder {
    client: Client,
    limits: Limits,
}

#[derive(Debug, Clone, Copy)]
struct Limits {
    linger: Duration,
    batch_messages: usize,
    batch_bytes: usize,
    buffer_bytes: usize,
}

impl Client {
    /// Returns the builder of a producer that combines messages into batches.
    pub fn batching_producer(&self) -> BatchingProducerBuilder {
        let limits = Limits {
            linger: Duration::from_millis(5),
            batch_messages: 256,
            batch_bytes: 1024 * 1024,
            buffer_bytes: 32 * 1024 * 1024,
        };
        BatchingProducerBuilder { client: self.clone(), limits }
    }
}

impl BatchingProducerBuilder {
    /// Sets how long a batch that is not full waits for more messages. The default is 5 ms.
    pub fn linger(mut self, linger: Duration) -> Self {
        self.limits.linger = linger;
        self
    }

    /// Limits the messages of one batch, to at most 1,024. The default is 256.
    pub fn batch_messages(mut self, messages: usize) -> Self {
        self.limits.batch_messages = messages;
        self
    }

    /// Limits the encoded size of one batch, to at most 4 MiB. The default is 1 MiB. A larger message is sent alone.
    pub fn batch_bytes(mut self, bytes: usize) -> Self {
        self.limits.batch_bytes = bytes;
        self
    }

    /// Limits the messages that are queued or in flight, to at most 500 MiB. The default is 32 MiB.
    ///
    /// A message counts with its encoded size plus 1 KiB, and a message that exceeds the limit waits until the
    /// buffer is empty. The requests in flight hold one more copy of their messages.
    pub fn buffer_bytes(mut self, bytes: usize) -> Self {
        self.limits.buffer_bytes = bytes;
        self
    }

    /// Creates the producer.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`] if a setting is out of range.
    pub fn build(self) -> Result<BatchingProducer> {
        let Limits { linger, batch_messages, batch_bytes, buffer_bytes } = self.limits;
        let invalid = |reason| Err(Error::new(ErrorKind::InvalidInput, reason));
        for (name, value, limit) in [
            ("batch_messages", batch_messages, SEND_BATCH_MESSAGES_MAX),
            ("batch_bytes", batch_bytes, MESSAGE_BODY_BYTES_MAX),
            ("buffer_bytes", buffer_bytes, BUFFER_BYTES_MAX),
        ] {
            if !(1..=limit).contains(&value) {
                return invalid(format!("{name} is {value}; it must be from 1 to {limit}"));
            }
        }
        if linger > DURATION_MAX {
            return invalid(format!("linger is {linger:?}; it must be at most 365 days"));
        }
        Ok(BatchingProducer { buffer: Arc::new(Buffer::new(self.client.producer(), self.limits)) })
    }
}

/// A producer that combines messages into batches, in bounded memory. Clones share the buffer.
///
/// ```no_run
/// # async fn example(client: ledgermq_client::Client) -> ledgermq_client::Result<()> {
/// use ledgermq_client::Message;
///
/// let producer = client.batching_producer().build()?;
/// for number in 0..100_000 {
///     // Waits only while the buffer is full.
///     producer.enqueue(Message::new("clicks", number.to_string())).await?;
/// }
/// // Fails unless every message was stored.
/// producer.close().await
/// # }
/// ```
///
/// - **Batches.** A batch has one topic, and one message group or lite topic. A message with its own
///   [`id`](Message::id) is sent alone, because the first id of a request selects the broker group that
///   deduplicates it.
/// - **Failures.** Each message has its own result. If the broker rejects a batch because of an invalid message,
///   the batch is split until only that message fails.
/// - **Retries.** A batch is retried unchanged, so each message is stored once.
/// - **Order.** Messages of one message group or lite topic, and other messages of a topic with the same keys, are
///   stored in the order in which their calls were first polled. If a batch fails with a retryable error, the
///   messages that are queued behind it in its message group or lite topic fail without being sent; those that only
///   share its keys are still sent. An invalid message does not stop its successors.
/// - **Deadline.** The client's total deadline starts when a batch is ready to be sent. While other batches are being
///   stored, time in the queue does not count, and a throttled batch waits for up to 10 minutes, so a quota acts as
///   backpressure.
///
/// If the producer is dropped without [`Self::close`], queued messages are still sent while the runtime lives.
#[derive(Clone)]
#[non_exhaustive]
pub struct BatchingProducer {
    buffer: Arc<Buffer>,
}

impl BatchingProducer {
    /// Adds a message to a batch and waits until it is stored. Only concurrent calls can share a batch, so a loop
    /// should use [`Self::enqueue`].
    ///
    /// # Cancellation safety
    ///
    /// If the future is dropped, the message may still be stored, and its result is lost.
    pub async fn send(&self, message: Message) -> Result<SendReceipt> {
        self.buffer.push(message, false).await?.await
    }

    /// Adds a message to a batch, and waits only while the buffer is full.
    ///
    /// Await the returned [`PendingSend`] for the result of this message, or drop it and rely on [`Self::flush`].
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Closed`] after [`Self::close`], and [`ErrorKind::InvalidInput`] if the body exceeds 4 MiB.
    ///
    /// # Cancellation safety
    ///
    /// If the future is dropped before it completes, the message is not sent.
    pub async fn enqueue(&self, message: Message) -> Result<PendingSend> {
        self.buffer.push(message, true).await
    }

    /// Sends all queued messages without lingering, and waits for their results.
    ///
    /// # Errors
    ///
    /// Fails if a message from [`Self::enqueue`] has failed since the previous flush, with the number of such
    /// messages and the first error. A failure is reported to one flush only, so tasks that share a producer should
    /// await their own [`PendingSend`]s.
    ///
    /// # Cancellation safety
    ///
    /// If the future is dropped, the messages are still sent, and the next flush reports their failures.
    pub async fn flush(&self) -> Result<()> {
        self.buffer.flush().await
    }

    /// Rejects new messages in all clones, flushes, and unregisters the producer from the cluster.
    ///
    /// # Cancellation safety
    ///
    /// If the future is dropped, the queued messages are still sent.
    pub async fn close(self) -> Result<()> {
        self.buffer.close();
        let flushed = self.buffer.flush().await;
        self.buffer.producer.session().leave().await;
        flushed
    }

    /// Returns how much of [`buffer_bytes`](BatchingProducerBuilder::buffer_bytes) is in use.
    pub fn buffered_bytes(&self) -> usize {
        self.buffer.used_bytes()
    }

    /// Returns the id by which the cluster knows this producer.
    pub fn client_id(&self) -> &str {
        self.buffer.producer.client_id()
    }
}

impl fmt::Debug for BatchingProducer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BatchingProducer").field("client_id", &self.client_id()).finish_non_exhaustive()
    }
}

/// The future result of [`BatchingProducer::enqueue`]. The message is sent even if this is dropped.
#[derive(Debug)]
#[non_exhaustive]
pub struct PendingSend(oneshot::Receiver<Result<SendReceipt>>);

impl Future for PendingSend {
    type Output = Result<SendReceipt>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map(|result| result.unwrap_or_else(|_| Err(interrupted())))
    }
}

fn interrupted() -> Error {
    let message = "the runtime shut down before the send completed; close the producer first";
    Error::new(ErrorKind::Closed, message).with_unknown_outcome(true)
}
