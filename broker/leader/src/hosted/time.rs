//! Gives up leadership while the clock is wrong, and rewinds a log time that is ahead.

use std::sync::Weak;
use std::time::Duration;

use ledgermq_common::{FeatureLevel, features};
use ledgermq_state::{RaiseFeatureLevel, RewindTime, Typed};
use tokio::time::{Instant, sleep};

use super::HostedGroup;
use crate::agreement::Verdict;
use crate::defects::{self, Defect};
use crate::kernel::errors::Ended;

const LOG_TARGET: &str = log_target!("agreement::replica");
/// A time before the whole retained log is more likely a clock that is not set yet than the correct one.
const DOUBTFUL_REWIND_PATIENCE: Duration = Duration::from_secs(10 * 60);
/// How long a leader waits for the clocks of its followers.
const READINGS_PATIENCE: Duration = Duration::from_secs(3);
const HAND_OVER_TIME: Duration = Duration::from_secs(3);
const INTERVAL: Duration = Duration::from_secs(1);

impl HostedGroup {
    /// To a level that every member knows. Answers the one the group has then.
    pub async fn raise_feature_level(&self, level: FeatureLevel) -> Result<FeatureLevel, Ended> {
        let raise = Typed::RaiseFeatureLevel(RaiseFeatureLevel { level });
        let level = self.kernel.propose(raise.encode(self.kernel.now())).await??;
        self.rewind_time(false).await.map(|()| level)
    }

    /// Sets the log time back to the time of the majority. `is_overdue` overcomes the doubt about a very early one.
    async fn rewind_time(&self, is_overdue: bool) -> Result<(), Ended> {
        let is_settled = self
            .kernel
            .agreement
            .as_ref()
            .is_some_and(|agreement| agreement.standing().is_settled && !agreement.is_record_ahead());
        let may_rewind = is_settled && self.kernel.state.feature_level() >= features::TIME_REWIND;
        let Some(lead_ms) = self.kernel.log_time_lead_ms().filter(|_| may_rewind) else { return Ok(()) };
        let to = self.kernel.now();
        if to < self.kernel.state.earliest_log_time() && !is_overdue {
            return Ok(());
        }
        self.kernel.propose_on_full_disk(Typed::RewindTime(RewindTime { to }).encode(to)).await??;
        tracing::warn!(
            target: LOG_TARGET, group = %self.kernel.name, lead_ms,
            "the log time was ahead of the clocks; set it back"
        );
        self.timers.reschedule();
        Ok(())
    }
}

/// Runs on every replica, for as long as it is open.
pub(super) async fn keep_time(weak: Weak<HostedGroup>) {
    let opened = weak
        .upgrade()
        .and_then(|hosted| Some((hosted.kernel.agreement.clone()?, hosted.kernel.raft_leadership())));
    let Some((agreement, mut leadership)) = opened else { return };
    let (mut changes, mut steps) = (agreement.changes(), 0);
    let (mut leads_since, mut ahead_since) = (None, None);
    while let Some(hosted) = weak.upgrade() {
        let (standing, leads) =
            (*changes.borrow_and_update(), leadership.borrow_and_update().is_leader_ready);
        if std::mem::replace(&mut steps, standing.steps) != standing.steps {
            hosted.clock_stepped();
        }
        let has_lasted = |since: &mut Option<Instant>, holds: bool, patience: Duration| {
            *since = holds.then(|| since.unwrap_or_else(Instant::now));
            since.is_some_and(|since| since.elapsed() >= patience)
        };
        if has_lasted(&mut leads_since, leads, READINGS_PATIENCE) {
            agreement.assume(hosted.kernel.state.now());
        }
        let is_overdue = has_lasted(
            &mut ahead_since,
            hosted.kernel.log_time_lead_ms().is_some(),
            DOUBTFUL_REWIND_PATIENCE,
        );
        if leads && standing.verdict == Verdict::Outvoted && hosted.kernel.group.status().voters.len() > 1 {
            let outcome = hosted.transfer_avoiding(&agreement.outvoted(), HAND_OVER_TIME).await;
            tracing::warn!(
                target: LOG_TARGET, group = %hosted.kernel.name, ?outcome,
                "transferring leadership, because this node's clock is wrong"
            );
        } else if leads
            && !defects::is_active(Defect::RewindOmitted)
            && let Err(ended) = hosted.rewind_time(is_overdue).await
        {
            tracing::debug!(
                target: LOG_TARGET, group = %hosted.kernel.name, ?ended,
                "failed to set the log time back; will retry"
            );
        } else if leads && let Err(ended) = hosted.kernel.record_pauses().await {
            tracing::debug!(
                target: LOG_TARGET, group = %hosted.kernel.name, ?ended,
                "failed to record a jump of the time; will retry"
            );
        }
        drop(hosted);
        tokio::select! {
            biased;
            changed = leadership.changed() => if changed.is_err() { return },
            changed = changes.changed() => if changed.is_err() { return },
            () = sleep(INTERVAL), if leads => {}
        }
    }
}
