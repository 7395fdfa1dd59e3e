//! A planned change of the leader. The leader first writes to the log what only its memory has, and what a live client
//! would miss (ADR 0084).
//!
//! 1. It grants no more leases that it renews itself. Their receives wait, and continue at the next leader.
//! 2. It waits until it knows the fate of the responses that have such leases.
//! 3. It [renews](renewal) the leases that have arrived, and [records](subscriptions) the filters of
//!    members without an open receive.
//!
//! | Failure | Consequence |
//! |---|---|
//! | a client is slow to take its response | after [`FATES_WAIT`] the transfer goes on; the edge reports the arrival to the next leader |
//! | the entries are not committed in time | the transfer goes on, and is like a failover |
//! | the transfer fails, or waits for its follower | receives continue here, at the latest after [`PAUSE_MAX`] |

use std::time::Duration;

use ledgermq_common::NodeId;
use ledgermq_raft_store::group::HandOverError;
use tokio::time::{Instant, timeout, timeout_at};

use super::HostedGroup;
use crate::consumers::{Consumers, subscriptions};
use crate::delivery::{Delivery, renewal};

const LOG_TARGET: &str = log_target!("coordinator::transfer");

const FATES_WAIT: Duration = Duration::from_millis(300);
/// For all three steps. They also take no more than half of the time of the transfer.
const PREPARATION_MAX: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(2);

struct Pause<'a> {
    consumers: &'a Consumers,
    delivery: &'a Delivery,
}

impl<'a> Pause<'a> {
    fn begin(consumers: &'a Consumers, delivery: &'a Delivery) -> Self {
        delivery.begin_transfer();
        Self { consumers, delivery }
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.consumers.subscriptions().end_transfer();
        self.delivery.end_transfer();
    }
}

impl HostedGroup {
    /// Gives leadership to this follower.
    pub async fn transfer_to(&self, successor: NodeId, within: Duration) -> Result<(), HandOverError> {
        self.transfer(within, |rest| self.kernel.group.hand_over_to(successor, rest)).await
    }

    /// Gives leadership to the most caught-up follower; to one of `avoided` only if no other can lead.
    pub async fn transfer_avoiding(&self, avoided: &[NodeId], within: Duration) -> Result<(), HandOverError> {
        self.transfer(within, |rest| self.kernel.group.hand_over_avoiding(avoided, rest)).await
    }

    async fn transfer<F: Future>(
        &self,
        within: Duration,
        hand_over: impl FnOnce(Duration) -> F,
    ) -> F::Output {
        let Self {
            kernel,
            history: _,
            consumers,
            topics: _,
            timers: _,
            transactions: _,
            access_control: _,
            audit_log: _,
            offsets: _,
            coordinator: _,
            delivery,
            producers: _,
            record_batches: _,
            retainer: _,
            backup: _,
            directory: _,
            resizer: _,
            kafka: _,
            mqtt: _,
            follower: _,
            remover: _,
            inspector: _,
        } = self;
        if !kernel.leads() {
            return hand_over(within).await;
        }
        let (began, pause) = (Instant::now(), Pause::begin(consumers, delivery));
        let prepare = async {
            let _ = timeout(FATES_WAIT.min(within / 4), delivery.responses_settled()).await;
            let (leases, filters) =
                tokio::join!(renewal::renew_early(delivery), subscriptions::record_idle(consumers));
            leases.and(filters)
        };
        match timeout(PREPARATION_MAX.min(within / 2), Box::pin(prepare)).await {
            Ok(Ok(())) => {}
            outcome => tracing::warn!(
                target: LOG_TARGET,
                group = %kernel.name,
                ?outcome,
                "failed to record the leases and filters of consumers before a transfer of leadership"
            ),
        }
        let mut handed_over = Box::pin(hand_over(within.saturating_sub(began.elapsed())));
        if let Ok(result) = timeout_at(began + PAUSE_MAX, &mut handed_over).await {
            return result;
        }
        drop(pause);
        handed_over.await
    }
}
