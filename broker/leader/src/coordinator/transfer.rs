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
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use crate::hosted_group::HostedGroup;
use crate::{renewal, subscriptions};

const LOG_TARGET: &str = log_target!("coordinator::transfer");

const FATES_WAIT: Duration = Duration::from_millis(300);
/// For all three steps. They also take no more than half of the time of the transfer.
const PREPARATION_MAX: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Counts the responses with renewed leases whose fate is unknown, and holds new ones during a transfer.
#[derive(Debug, Default)]
pub struct DeliveryGate(watch::Sender<Counts>);

#[derive(Debug, Default)]
struct Counts {
    transfers: usize,
    responses: usize,
}

/// A response that is being built or passed on.
pub struct InFlight(watch::Sender<Counts>);

struct Pause<'a>(&'a HostedGroup);

impl DeliveryGate {
    /// `None` during a transfer.
    pub fn try_enter(&self) -> Option<InFlight> {
        let mut is_open = false;
        self.0.send_if_modified(|counts| {
            is_open = counts.transfers == 0;
            counts.responses += usize::from(is_open);
            false
        });
        is_open.then(|| InFlight(self.0.clone()))
    }

    /// Returns when no transfer holds the receives.
    pub async fn opened(&self) {
        drop(self.0.subscribe().wait_for(|counts| counts.transfers == 0).await);
    }

    async fn drained(&self) {
        drop(self.0.subscribe().wait_for(|counts| counts.responses == 0).await);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.send_if_modified(|counts| {
            counts.responses -= 1;
            counts.responses == 0 && counts.transfers > 0
        });
    }
}

impl<'a> Pause<'a> {
    fn begin(hosted: &'a HostedGroup) -> Self {
        hosted.deliveries.0.send_modify(|counts| counts.transfers += 1);
        Self(hosted)
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.subscriptions.end_transfer();
        self.0.deliveries.0.send_modify(|counts| counts.transfers -= 1);
    }
}

impl HostedGroup {
    /// Gives leadership to this follower.
    pub async fn transfer_to(&self, heir: NodeId, within: Duration) -> Result<(), HandOverError> {
        self.transfer(within, |rest| self.group.hand_over_to(heir, rest)).await
    }

    /// Gives leadership to the most caught-up follower; to one of `avoided` only if no other can lead.
    pub async fn transfer_avoiding(&self, avoided: &[NodeId], within: Duration) -> Result<(), HandOverError> {
        self.transfer(within, |rest| self.group.hand_over_avoiding(avoided, rest)).await
    }

    async fn transfer<F: Future>(
        &self,
        within: Duration,
        hand_over: impl FnOnce(Duration) -> F,
    ) -> F::Output {
        if !self.leads() {
            return hand_over(within).await;
        }
        let (began, pause) = (Instant::now(), Pause::begin(self));
        let prepare = async {
            let _ = timeout(FATES_WAIT.min(within / 4), self.deliveries.drained()).await;
            let (leases, filters) =
                tokio::join!(renewal::renew_early(self), subscriptions::record_idle(self));
            leases.and(filters)
        };
        match timeout(PREPARATION_MAX.min(within / 2), Box::pin(prepare)).await {
            Ok(Ok(())) => {}
            outcome => tracing::warn!(
                target: LOG_TARGET,
                group = %self.name,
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
