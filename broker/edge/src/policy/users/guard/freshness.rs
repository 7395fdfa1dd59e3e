//! The age of this node's copy of the users and roles (ADR 0095).
//!
//! Each response of the home group's leader confirms the copy, after a read barrier. Without one for
//! `access.users_max_age_s`, the copy is stale: it may lack a revocation.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ledgermq_access::{Area, Need};
use ledgermq_monitoring::trust::TrustStatus;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use super::Guard;
use crate::request::{Code, Refused};

pub const USERS_MAX_AGE_S_DEFAULT: u64 = 60;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What `[access]` says about stale sources of trust.
#[derive(Debug, Clone, Copy)]
pub struct StalenessPolicy {
    pub refuses: bool,
    pub users_max_age_s: u64,
}

impl Default for StalenessPolicy {
    fn default() -> Self {
        Self { refuses: false, users_max_age_s: USERS_MAX_AGE_S_DEFAULT }
    }
}

#[derive(Debug, Default)]
pub(super) struct Freshness {
    policy: StalenessPolicy,
    confirmed_at: Mutex<Option<Instant>>,
    changed_at: Mutex<Option<Instant>>,
    /// Written under the lock of `confirmed_at`. It spares each request the clock.
    is_stale: AtomicBool,
}

impl Guard {
    #[must_use]
    pub fn with_staleness(self, policy: StalenessPolicy) -> Self {
        Self { freshness: Freshness { policy, ..Freshness::default() }, ..self }
    }

    pub(crate) fn users_max_age(&self) -> Duration {
        Duration::from_secs(self.freshness.policy.users_max_age_s)
    }

    /// The copy is current.
    pub(crate) fn confirm_users(&self) {
        let mut confirmed_at = self.freshness.confirmed_at.lock();
        *confirmed_at = Some(Instant::now());
        if self.freshness.is_stale.swap(false, Ordering::Relaxed) {
            tracing::info!("the users and roles on this node are current again");
        }
    }

    pub(super) fn note_change_of_users(&self) {
        *self.freshness.changed_at.lock() = Some(Instant::now());
        self.confirm_users();
    }

    pub fn have_users_changed_within(&self, period: Duration) -> bool {
        self.freshness.changed_at.lock().is_some_and(|at| at.elapsed() < period)
    }

    /// Marks the copy as stale when it is. Never returns.
    pub(crate) async fn watch_age(&self) {
        loop {
            let (due, has_become_stale) = {
                let confirmed_at = self.freshness.confirmed_at.lock();
                let due = confirmed_at.map(|at| at + self.users_max_age());
                let is_due = due.is_some_and(|due| due <= Instant::now());
                (due.filter(|_| !is_due), is_due && !self.freshness.is_stale.swap(true, Ordering::Relaxed))
            };
            if has_become_stale {
                self.staleness().iter().for_each(|problem| tracing::warn!("{problem}"));
                self.wake_connections();
            }
            match due {
                Some(due) => sleep_until(due).await,
                None => sleep(CHECK_INTERVAL).await,
            }
        }
    }

    /// Whether this node serves no client, because its copy is stale.
    pub fn refuses_as_stale(&self) -> bool {
        let Freshness { policy, is_stale, .. } = &self.freshness;
        policy.refuses && is_stale.load(Ordering::Relaxed) && !self.lets_everybody_in()
    }

    /// Operators must still be able to inspect and repair the cluster, which is what ends the staleness.
    pub(super) fn check_fresh(&self, need: &Need<'_>) -> Result<(), Refused> {
        if !self.refuses_as_stale() || need.area == Some(Area::Cluster) {
            return Ok(());
        }
        let why = "this node cannot confirm its copy of the users and roles, and access.refuse_stale_trust is set; \
                   retry at another node";
        Err(Refused::new(Code::HaNotAvailable, why))
    }

    pub(super) fn staleness(&self) -> Option<String> {
        self.freshness.is_stale.load(Ordering::Relaxed).then(|| {
            format!(
                "the home group has not confirmed this node's copy of the users and roles for over {} s \
                 (access.users_max_age_s), so {}",
                self.freshness.policy.users_max_age_s,
                if self.refuses_as_stale() {
                    "it serves no clients"
                } else {
                    "it may serve revoked credentials"
                }
            )
        })
    }

    /// Those of the users and the issuers.
    pub fn trust_statuses(&self) -> Vec<TrustStatus> {
        if !self.is_on() {
            return Vec::new();
        }
        let age_s = self.freshness.confirmed_at.lock().map(|at| at.elapsed().as_secs());
        let users = TrustStatus {
            source: "users",
            name: String::new(),
            version: self.changed().map(|changed| changed.to_string()),
            age_s,
            is_stale: age_s.is_none() || self.freshness.is_stale.load(Ordering::Relaxed),
        };
        [users].into_iter().chain(self.issuers.statuses()).collect()
    }
}
