//! The time and the limits that a replica uses, from the agreement of its node.

use std::sync::atomic::Ordering;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::features;
use ledgermq_common::pauses::{PAUSE_MS_MIN, Pauses, total_ms};
use ledgermq_edge::request::{Code, NotExecuted, Refused};
use ledgermq_state::{RecordPauses, Typed};
use tokio::time::{Instant, timeout_at};

use super::Kernel;
use super::errors::Ended;
use super::settings::RetentionSettings;
use crate::agreement::{self, Confidence, Limit, OFFSET_MS_MAX};

/// Leaders whose clocks agree can leave the log time ahead by less than this.
const LEAD_MS_MAX: u64 = 3 * OFFSET_MS_MAX;

impl Kernel {
    /// The time of the next command. While the node does not know the time, it is the log time, and nothing is proposed.
    pub(crate) fn now(&self) -> UnixMillis {
        if let Some(agreement) = &self.agreement {
            if !self.has_noted_log_time.load(Ordering::Acquire) && self.leads() {
                agreement.note_log_time(self.state.now(), false);
                self.has_noted_log_time.store(true, Ordering::Release);
            }
            if !agreement.knows_time() {
                return self.state.now();
            }
        }
        self.clock.now()
    }

    pub(super) fn knows_time(&self) -> bool {
        self.agreement.as_ref().is_none_or(|agreement| agreement.knows_time())
    }

    pub(super) async fn wait_for_time(&self, deadline: Instant) -> Result<(), NotExecuted> {
        let Some(mut changes) = self.agreement.as_ref().map(|agreement| agreement.changes()) else {
            return Ok(());
        };
        let known = changes.wait_for(|standing| standing.confidence > Confidence::Unknown);
        timeout_at(deadline, known).await.map(drop).map_err(|_| NotExecuted::DeadlinePassed)
    }

    /// Whether the time and the settings of a majority are known.
    pub(crate) fn may_delete(&self) -> bool {
        let knows_limits = |agreement: &std::sync::Arc<agreement::Agreement>| {
            agreement.allowed(self.id, Limit::RetentionS).is_some()
        };
        self.knows_time() && self.agreement.as_ref().is_none_or(knows_limits)
    }

    /// The value that a majority allows, multiplied by `unit`; 0 means no limit. It is `own` until [`Self::may_delete`].
    pub(crate) fn limit(&self, limit: Limit, unit: u64, own: u64) -> u64 {
        let allowed = self.agreement.as_ref().and_then(|agreement| agreement.allowed(self.id, limit));
        allowed.map_or(own, |value| value.saturating_mul(unit))
    }

    pub(crate) fn retention(&self) -> RetentionSettings {
        let own = self.settings.retention;
        RetentionSettings {
            retention_ms: self.limit(Limit::RetentionS, 1_000, own.retention_ms),
            log_bytes_max: self.limit(Limit::RetentionBytes, 1, own.log_bytes_max),
            ..own
        }
    }

    /// Ages that decide a deletion are counted by this.
    pub(crate) fn pauses(&self) -> Pauses {
        let now = self.now();
        let agreement = self.agreement.as_ref().filter(|agreement| agreement.knows_time());
        let own = agreement.map_or_else(|| Pauses::new(now, []), |agreement| agreement.pauses());
        Pauses::new(own.now(), [own.all(), self.state.pauses(own.now()).all()].concat())
    }

    /// Adds this node's pauses to those of the log. Call it before a command or a plan that uses the latter.
    pub(crate) async fn record_pauses(&self) -> Result<(), Ended> {
        let pauses = self.pauses();
        let recorded_ms = total_ms(self.state.pauses(pauses.now()).all());
        if total_ms(pauses.all()).saturating_sub(recorded_ms) < PAUSE_MS_MIN
            || self.state.feature_level() < features::RECORDED_PAUSES
        {
            return Ok(());
        }
        let command = Typed::RecordPauses(RecordPauses { lengths_ms: pauses.lengths_ms() });
        self.propose_on_full_disk(command.encode(pauses.now())).await??;
        Ok(())
    }

    /// For what apply expires by the log time alone: that waits while a pause is recent.
    pub(crate) fn may_expire_by_log_time(&self) -> bool {
        self.knows_time() && self.pauses().recent_ms() == 0
    }

    /// By how much the log time is ahead of the node's time, if that is more than agreeing clocks explain.
    pub(crate) fn log_time_lead_ms(&self) -> Option<u64> {
        self.agreement.as_ref()?;
        // In this order, so that a command in between makes no lead.
        let log_time = self.state.now();
        Some(log_time.saturating_ms_since(self.now())).filter(|lead_ms| *lead_ms > LEAD_MS_MAX)
    }

    /// Apply would deliver a message at once whose time is before the log time.
    pub(crate) fn check_delivery_time(&self, deliver_at: UnixMillis) -> Result<(), Refused> {
        let is_early = |lead_ms: &u64| (1..=*lead_ms).contains(&deliver_at.saturating_ms_since(self.now()));
        let Some(lead_ms) = self.log_time_lead_ms().filter(is_early) else { return Ok(()) };
        let (code, remedy) = match self.state.feature_level() >= features::TIME_REWIND {
            true => (
                Code::TooManyRequests,
                "send it again when the leader has corrected that; see `ledgermq doctor`",
            ),
            false => (Code::PreconditionFailed, "to correct that, run `ledgermq admin cluster upgrade`"),
        };
        let message = format!(
            "the message would be delivered before its time, because a wrong clock has put the log time of broker \
             group {} {} s ahead; {remedy}",
            self.name,
            lead_ms / 1_000
        );
        Err(Refused::new(code, message))
    }
}
