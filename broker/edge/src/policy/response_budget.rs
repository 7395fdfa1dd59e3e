//! Limits the bytes of responses that wait for a slow reader, per connection and per node (ADR 0041).
//!
//! A long poll cannot reserve memory while it waits: its size is unknown, and thousands wait at once. So a response
//! is charged when it exists. One that does not fit is dropped; its request waits in FIFO order for that many
//! bytes, and runs again with them reserved. Dropping loses nothing: a pull changes no state, and the leases of a
//! receive are released without counting an attempt ([`crate::request::Arrival`]).
//!
//! | Situation | Result |
//! |---|---|
//! | the budget is used up | a pull or receive waits before it reads anything |
//! | no room until the deadline | TOO_MANY_REQUESTS with the limit |
//! | the transport has written the bytes, or the connection ends | the charge is released |

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};

use crate::request::{Code, Delivered, Refused};

pub const CONNECTION_BYTES_MAX: usize = 32 * 1024 * 1024;
pub const NODE_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// What a message takes in a response besides its body and properties.
const MESSAGE_OVERHEAD_BYTES: usize = 512;
/// More than the keep-alive frames of a connection whose responses are not read.
const PROGRESS_BYTES_MIN: u64 = 128 * 1024;

/// The budget that all connections of a node share.
#[derive(Debug)]
pub struct NodeBudget(Arc<Semaphore>);

impl Default for NodeBudget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(NODE_BYTES_MAX)))
    }
}

impl NodeBudget {
    pub fn for_connection(&self) -> ResponseBudget {
        let connection = Arc::new(Semaphore::new(CONNECTION_BYTES_MAX));
        ResponseBudget { connection, node: Arc::clone(&self.0), charges: AtomicU64::new(0) }
    }
}

/// The budget of one connection.
#[derive(Debug)]
pub struct ResponseBudget {
    connection: Arc<Semaphore>,
    node: Arc<Semaphore>,
    charges: AtomicU64,
}

/// Bytes of the connection's and the node's budget; released on drop.
#[derive(Debug, Default)]
pub struct Charge(Option<[OwnedSemaphorePermit; 2]>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "unread responses have reached the limit of {} MiB per connection or {} MiB per node; read them and retry",
    CONNECTION_BYTES_MAX >> 20,
    NODE_BYTES_MAX >> 20
)]
pub struct Exhausted;

impl From<Exhausted> for Refused {
    fn from(exhausted: Exhausted) -> Self {
        Self::new(Code::TooManyRequests, exhausted.to_string())
    }
}

impl ResponseBudget {
    /// Waits until `bytes` are free.
    pub async fn reserve(&self, bytes: usize, until: Instant) -> Result<Charge, Exhausted> {
        let acquired = async {
            let connection = Arc::clone(&self.connection).acquire_many_owned(permits(bytes)).await.ok()?;
            Some([connection, Arc::clone(&self.node).acquire_many_owned(permits(bytes)).await.ok()?])
        };
        Ok(self.charged(timeout_at(until, acquired).await.ok().flatten().ok_or(Exhausted)?))
    }

    fn try_reserve(&self, bytes: usize) -> Option<Charge> {
        let connection = Arc::clone(&self.connection).try_acquire_many_owned(permits(bytes)).ok()?;
        Some(self.charged([connection, Arc::clone(&self.node).try_acquire_many_owned(permits(bytes)).ok()?]))
    }

    fn charged(&self, permits: [OwnedSemaphorePermit; 2]) -> Charge {
        self.charges.fetch_add(1, Ordering::Relaxed);
        Charge(Some(permits))
    }

    /// Waits while the budget is used up, so that nothing is read only to be dropped.
    pub async fn wait_for_room(&self, until: Instant) -> Result<(), Exhausted> {
        if self.connection.available_permits() == 0 || self.node.available_permits() == 0 {
            Box::pin(self.reserve(1, until)).await?;
        }
        Ok(())
    }

    /// Runs `attempt` until its response fits. Its argument says whether it runs again; it then holds a reservation
    /// and should not wait for long.
    pub async fn fit<T, F: Future<Output = T>>(
        &self,
        until: Instant,
        bytes_of: impl Fn(&T) -> usize,
        mut attempt: impl FnMut(bool) -> F,
    ) -> Result<(T, Charge), Exhausted> {
        let mut reserved = Charge::default();
        loop {
            let response = attempt(reserved.0.is_some()).await;
            let bytes = permits(bytes_of(&response)) as usize;
            if bytes <= reserved.bytes() {
                return Ok((response, reserved.reduced_to(bytes)));
            }
            drop(reserved);
            if let Some(charge) = self.try_reserve(bytes) {
                return Ok((response, charge));
            }
            drop(response);
            reserved = Box::pin(self.reserve(bytes, until)).await?;
        }
    }

    /// Resolves once the connection has held bytes for `period` or up to twice as long, without a new response and
    /// without progress in writing.
    pub async fn stalled(&self, period: Duration, written_bytes: &AtomicU64) {
        loop {
            let charges = self.charges.load(Ordering::Relaxed);
            let held = || self.connection.available_permits() < CONNECTION_BYTES_MAX;
            let held_before = held();
            let written_before = written_bytes.load(Ordering::Relaxed);
            sleep(period).await;
            let is_reading = written_bytes.load(Ordering::Relaxed) - written_before >= PROGRESS_BYTES_MIN;
            if !is_reading && held_before && held() && self.charges.load(Ordering::Relaxed) == charges {
                return;
            }
        }
    }
}

/// A single response always fits into an empty budget.
fn permits(bytes: usize) -> u32 {
    bytes.min(CONNECTION_BYTES_MAX) as u32
}

impl Charge {
    fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |[connection, _]| connection.num_permits())
    }

    #[must_use]
    pub fn reduced_to(mut self, bytes: usize) -> Self {
        let excess = self.bytes().saturating_sub(bytes);
        self.0.iter_mut().flatten().for_each(|permit| drop(permit.split(excess)));
        self
    }

    /// The same bytes, which keep this charge until the transport drops them.
    pub fn attach(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        struct Charged {
            bytes: Bytes,
            _charge: Arc<Charge>,
        }
        impl AsRef<[u8]> for Charged {
            fn as_ref(&self) -> &[u8] {
                &self.bytes
            }
        }
        if self.bytes() == 0 {
            bytes
        } else {
            Bytes::from_owner(Charged { bytes, _charge: Arc::clone(self) })
        }
    }
}

/// Approximately what the messages take in a response.
pub fn bytes_of(messages: &[Delivered]) -> usize {
    let of_one = |delivered: &Delivered| {
        let properties = &delivered.message.properties;
        let user = properties.user.iter().map(|(name, value)| name.len() + value.len());
        let texts = properties.keys.iter().chain(&properties.tag).map(String::len);
        let properties_bytes = user.chain(texts).sum::<usize>() + properties.headers_bytes();
        MESSAGE_OVERHEAD_BYTES + delivered.message.body.len() + properties_bytes
    };
    messages.iter().map(of_one).sum()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const MIB: usize = 1024 * 1024;

    fn soon() -> Instant {
        Instant::now() + Duration::from_secs(3)
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_that_does_not_fit_runs_again_once_an_earlier_one_is_written() {
        let budget = NodeBudget::default().for_connection();
        let unread = Arc::new(budget.reserve(30 * MIB, soon()).await.unwrap()).attach(Bytes::from("body"));
        let mut second = Box::pin(budget.fit(soon(), |_| 8 * MIB, |is_retry| async move { is_retry }));
        assert!(second.as_mut().now_or_never().is_none());
        drop(unread);
        let (is_retry, charge) = second.await.unwrap();
        assert_eq!((is_retry, charge.bytes()), (true, 8 * MIB));
        drop(charge);
        assert_eq!(budget.node.available_permits(), NODE_BYTES_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_connection_blocks_only_itself_until_the_node_is_full() {
        let (node, mut unread) = (NodeBudget::default(), Vec::new());
        for _ in 0..NODE_BYTES_MAX / CONNECTION_BYTES_MAX {
            let budget = node.for_connection();
            unread.push(budget.reserve(CONNECTION_BYTES_MAX, soon()).await.unwrap());
            assert_eq!(budget.wait_for_room(soon()).await, Err(Exhausted));
        }
        assert_eq!(node.for_connection().wait_for_room(soon()).await, Err(Exhausted));
        unread.pop();
        assert_eq!(node.for_connection().wait_for_room(soon()).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_connection_with_unread_bytes_counts_as_stalled() {
        let (budget, period) = (NodeBudget::default().for_connection(), Duration::from_secs(1));
        assert!(timeout_at(soon(), budget.stalled(period, &AtomicU64::new(0))).await.is_err());
        let _unread = budget.reserve(1, soon()).await.unwrap();
        assert!(timeout_at(soon(), budget.stalled(period, &AtomicU64::new(0))).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_of_one_large_response_is_not_stalled() {
        for (bytes_per_second, is_stalled) in [(15_000, false), (17, true)] {
            let (budget, written) = (NodeBudget::default().for_connection(), AtomicU64::new(0));
            let _unread = budget.reserve(8 * MIB, soon()).await.unwrap();
            let reads = async {
                for _ in 0..300 {
                    sleep(Duration::from_secs(1)).await;
                    written.fetch_add(bytes_per_second, Ordering::Relaxed);
                }
            };
            tokio::select! {
                () = reads => assert!(!is_stalled),
                () = budget.stalled(Duration::from_secs(60), &written) => assert!(is_stalled),
            }
        }
    }
}
