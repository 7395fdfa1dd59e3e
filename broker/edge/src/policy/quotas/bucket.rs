//! A token bucket for messages and one for bytes, each kept as the time at which it is full again (GCRA).
//!
//! Quota is measured in time: a message costs as long as its rule takes to grant one. A bucket holds `burst_ms` of it
//! and may go into debt, for paced sends that have not run yet and for what other brokers admitted.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::quota::QuotaLimits;
use tokio::sync::Notify;

/// A length of time, or a moment since the start of the limiter.
pub(super) type Nanos = i64;
/// One value for messages and one for bytes.
pub(super) type Pair = [Nanos; 2];

pub(super) const MILLISECOND: Nanos = 1_000_000;
pub(super) const SECOND: Nanos = 1_000 * MILLISECOND;
/// Three years. Longer times are cut to this, so that sums cannot overflow.
const TIME_MAX: Nanos = 100_000_000 * SECOND;

pub(super) fn bounded(nanos: impl TryInto<Nanos>) -> Nanos {
    nanos.try_into().map_or(TIME_MAX, |nanos| nanos.min(TIME_MAX))
}

pub(super) fn nanos(duration: Duration) -> Nanos {
    Nanos::try_from(duration.as_nanos()).unwrap_or(Nanos::MAX)
}

pub(super) fn duration(nanos: Nanos) -> Duration {
    Duration::from_nanos(nanos.max(0).unsigned_abs())
}

/// Messages, and the bytes of their bodies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amount {
    pub messages: u64,
    pub bytes: u64,
}

impl Amount {
    /// Rounded down, so that a burst of one second holds exactly the messages of one second.
    pub(super) fn cost(self, limits: &QuotaLimits) -> Pair {
        let cost = |count: u64, per_second: u64| match per_second {
            0 => 0,
            _ => bounded(u128::from(count) * 1_000_000_000 / u128::from(per_second)),
        };
        [cost(self.messages, limits.messages_per_second), cost(self.bytes, limits.bytes_per_second)]
    }
}

impl std::ops::AddAssign for Amount {
    fn add_assign(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
    }
}

pub(super) fn burst(limits: &QuotaLimits) -> Nanos {
    Nanos::from(limits.burst_ms) * MILLISECOND
}

#[derive(Debug, Default)]
pub(super) struct Bucket {
    full_at: Pair,
    /// What this broker has charged since its last report.
    pub unreported: Pair,
    /// The last request on this broker. `None`: only other brokers use the bucket.
    pub used_at: Option<Nanos>,
    /// The paced sends that wait for this bucket: the requests of clients, and their bytes.
    pub waiting: Amount,
    /// The average body size of the last delivery, from which the size of the next one is estimated.
    pub body_bytes: Option<u64>,
    /// Each throttled poll holds a reference.
    pub polls: Arc<PollQueue>,
}

/// Throttled polls are served in the order of their arrival: the first holds `head` while it waits for quota.
#[derive(Debug, Default)]
pub(super) struct PollQueue {
    pub head: Arc<tokio::sync::Mutex<()>>,
    pub refunded: Notify,
}

impl Bucket {
    /// The time until it is full.
    pub fn level(&self, now: Nanos) -> Pair {
        self.full_at.map(|full_at| (full_at - now).max(0))
    }

    /// The time until it holds `needed`.
    pub fn wait_for(&self, needed: Pair, burst: Nanos, now: Nanos) -> Pair {
        let level = self.level(now);
        [0, 1].map(|unit| (level[unit] + needed[unit] - burst).max(0))
    }

    /// Takes quota out as of the moment `at`.
    pub fn take(&mut self, cost: Pair, at: Nanos) {
        for (full_at, cost) in self.full_at.iter_mut().zip(cost) {
            *full_at = (*full_at).max(at).saturating_add(cost).min(at.saturating_add(TIME_MAX));
        }
    }

    /// Takes quota out, and remembers to report it.
    pub fn charge(&mut self, cost: Pair, now: Nanos) {
        self.settle([0, 0], cost, now);
    }

    /// Charges `cost`, of which `reserved` was taken earlier; an excess of the reservation is refunded.
    pub fn settle(&mut self, reserved: Pair, cost: Pair, now: Nanos) {
        self.take([0, 1].map(|unit| cost[unit] - reserved[unit]), now);
        self.unreported = [0, 1].map(|unit| bounded(self.unreported[unit] + cost[unit]));
    }

    /// Adopts the level of the shared bucket, which lacks only the charges since the last report. A lower level is
    /// ignored: it comes from a new leader that has forgotten earlier charges.
    pub fn adopt(&mut self, shared: Pair, now: Nanos) {
        for ((full_at, level), unreported) in self.full_at.iter_mut().zip(shared).zip(self.unreported) {
            if level > 0 {
                *full_at = (*full_at).max(now + level + unreported);
            }
        }
    }

    pub fn has_waiting_polls(&self) -> bool {
        Arc::strong_count(&self.polls) > 1
    }
}
