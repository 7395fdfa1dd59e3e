//! How a paced send waits.
//!
//! The executor returns a [`Turn`] instead of waiting itself. Its caller on the same node tells the edge that took
//! the send, waits, and executes the send again. So the wait holds no admission slot, is not counted as latency, and
//! the send is validated against the state at the time when it runs.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use ledgermq_common::GroupName;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::Quotas;
use super::sends::{Pass, Position};
use crate::request::{CallContext, GroupRequest, GroupResponse, LocalGroups, NotExecuted, QueuedSend, Turn};

#[derive(Debug)]
pub(super) struct Waiter {
    pub quotas: Arc<Quotas>,
    pub due: Instant,
    /// Of the rule that delays the send. `None`: that rule is gone already.
    pub retired: Option<CancellationToken>,
    pub is_first: Arc<Notify>,
    pub position: Position,
    pub _pass: Pass,
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.quotas.state.lock().dequeue(&self.position);
    }
}

#[async_trait]
impl QueuedSend for Waiter {
    fn due(&self) -> Instant {
        self.due
    }

    async fn comes(&self, interrupted: BoxFuture<'_, ()>) {
        let Waiter { quotas, due, retired, is_first, position, .. } = self;
        // A timer for a time that has come still waits for the next millisecond.
        if let Some(retired) = retired.as_ref().filter(|_| Instant::now() < *due) {
            tokio::select! {
                () = sleep_until(*due) => {}
                () = retired.cancelled() => {}
                () = interrupted => {}
            }
        }
        loop {
            let is_released = quotas.state.lock().release_if_first(position);
            if is_released {
                return;
            }
            is_first.notified().await;
        }
    }

    fn started(&self) {
        self.quotas.state.lock().dequeue(&self.position);
    }
}

/// Executes a request on this node. If a quota paces it, `on_wait` is told for how long.
pub(crate) async fn execute_paced(
    local: &dyn LocalGroups,
    group: &GroupName,
    context: &CallContext,
    request: &GroupRequest,
    on_wait: impl Fn(Duration),
) -> Result<GroupResponse, NotExecuted> {
    let mut turn = match local.execute(group, context, request).await {
        Ok(GroupResponse::Paced(turn)) => turn,
        executed => return executed,
    };
    loop {
        on_wait(turn.0.due().saturating_duration_since(Instant::now()));
        // Boxed, so that the futures of other requests do not grow by it.
        match Box::pin(execute_in_turn(&turn, local, group, context, request)).await {
            Ok(GroupResponse::Paced(next)) => turn = next,
            executed => return executed,
        }
    }
}

async fn execute_in_turn(
    turn: &Turn,
    local: &dyn LocalGroups,
    group: &GroupName,
    context: &CallContext,
    request: &GroupRequest,
) -> Result<GroupResponse, NotExecuted> {
    let leadership_lost = async {
        if let Some(mut leadership) = local.leadership(group) {
            let led_in = leadership.borrow().term;
            // An error means that the group was closed, which also ends the wait.
            drop(leadership.wait_for(|now| now.term > led_in).await);
        }
    };
    turn.0.comes(Box::pin(leadership_lost)).await;
    // The first poll takes the send into the log, or into the FIFO queue in front of it.
    let context = CallContext { is_paced: true, ..context.clone() };
    let mut execution = local.execute(group, &context, request);
    let first = poll_fn(|task| Poll::Ready(execution.as_mut().poll(task))).await;
    turn.0.started();
    match first {
        Poll::Ready(executed) => executed,
        Poll::Pending => execution.await,
    }
}
