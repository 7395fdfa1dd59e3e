//! The long poll: how every request waits on the leader for a condition.
//!
//! ```text
//! let mut poll = LongPoll::new(hosted, long_poll::end_before(deadline), wakeup);
//! while poll.next().await? {
//!     if let Some(response) = check_the_state() {
//!         return Ok(response);
//!     }
//! }
//! Ok(empty_response)
//! ```
//!
//! | Event | Result of [`LongPoll::next`] |
//! |---|---|
//! | first call | `true` at once, even if the end has passed |
//! | wake-up, end of the poll, shutdown | `true`, so that the caller checks the state once more |
//! | call after the end, during shutdown, or after a [miss](misses) | `false` |
//! | this node is not the leader any more | `NotLeader`; the edge retries on the new leader |
//!
//! Invariant: no wake-up is lost, because `next` arms the [`Wakeup`] before the caller reads the state.

use std::time::Duration;

use ledgermq_edge::request::NotExecuted;
use ledgermq_raft_store::Leadership;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::Kernel;
use super::bucket::misses;

/// Time for an empty response to reach the caller.
const POLL_END_MARGIN: Duration = Duration::from_millis(50);

/// When a poll must end so that its response arrives by `deadline`.
pub(crate) fn end_before(deadline: Instant) -> Instant {
    deadline.checked_sub(POLL_END_MARGIN).unwrap_or(deadline)
}

/// Signals that the condition of a poll may have become true.
pub(crate) trait Wakeup {
    /// Called before the state is read. A signal after this call must complete [`Self::woken`].
    fn arm(&mut self);

    /// Must be cancellation safe.
    fn woken(&mut self) -> impl Future<Output = ()> + Send;
}

impl<T: Send + Sync> Wakeup for watch::Receiver<T> {
    fn arm(&mut self) {
        self.mark_unchanged();
    }

    async fn woken(&mut self) {
        if self.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

/// For a poll that registers for wake-ups only once it has found nothing.
impl<W: Wakeup + Send> Wakeup for Option<W> {
    fn arm(&mut self) {
        if let Some(wakeup) = self {
            wakeup.arm();
        }
    }

    async fn woken(&mut self) {
        match self {
            Some(wakeup) => wakeup.woken().await,
            None => std::future::pending().await,
        }
    }
}

pub(crate) struct LongPoll<'a, W> {
    pub wakeup: W,
    kernel: &'a Kernel,
    leadership: watch::Receiver<Leadership>,
    stopping: watch::Receiver<bool>,
    ends: Instant,
    next_check: NextCheck,
}

#[derive(Clone, Copy)]
enum NextCheck {
    First,
    Now,
    By(Instant),
}

impl<'a, W: Wakeup> LongPoll<'a, W> {
    pub fn new(kernel: &'a Kernel, ends: Instant, wakeup: W) -> Self {
        let (leadership, stopping) = (kernel.raft_leadership(), kernel.stopping.clone());
        Self { wakeup, kernel, leadership, stopping, ends, next_check: NextCheck::First }
    }

    /// Waits until the caller should check its condition. Returns `false` when the poll is over.
    pub async fn next(&mut self) -> Result<bool, NotExecuted> {
        match std::mem::replace(&mut self.next_check, NextCheck::By(self.ends)) {
            NextCheck::First => {}
            NextCheck::Now | NextCheck::By(_) if self.is_over() || misses::any() => return Ok(false),
            NextCheck::Now => {}
            NextCheck::By(latest) => tokio::select! {
                () = self.wakeup.woken() => {}
                () = sleep_until(latest) => {}
                changed = self.leadership.changed() => changed.map_err(|_| NotExecuted::Stopping)?,
                () = self.stopping.woken() => {}
            },
        }
        self.wakeup.arm();
        self.leadership.arm();
        self.kernel.leader_still()?;
        Ok(true)
    }

    /// Waits for something other than the condition of the poll. Returns `None` at `until` and during shutdown.
    pub async fn wait_for<T>(
        &mut self,
        until: Instant,
        future: impl Future<Output = T>,
    ) -> Result<Option<T>, NotExecuted> {
        let mut future = std::pin::pin!(future);
        while !self.is_stopping() {
            tokio::select! {
                biased;
                output = &mut future => return Ok(Some(output)),
                () = sleep_until(until) => break,
                changed = self.leadership.changed() => changed.map_err(|_| NotExecuted::Stopping)?,
                () = self.stopping.woken() => {}
            }
            self.kernel.leader_still()?;
        }
        Ok(None)
    }

    /// The next call of [`Self::next`] does not wait.
    pub fn check_again_now(&mut self) {
        self.next_check = NextCheck::Now;
    }

    /// Limits the next wait, for a condition that time alone can make true.
    pub fn check_again_within(&mut self, wait: Duration) {
        let latest = Instant::now().checked_add(wait).map_or(self.ends, |latest| latest.min(self.ends));
        self.next_check = NextCheck::By(latest);
    }

    /// Shortens the poll, unless it ends earlier.
    pub fn end_by(&mut self, ends: Instant) {
        self.ends = self.ends.min(ends);
        if let NextCheck::By(latest) = &mut self.next_check {
            *latest = self.ends.min(*latest);
        }
    }

    pub fn is_over(&self) -> bool {
        self.is_stopping() || Instant::now() >= self.ends
    }

    pub fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }
}
