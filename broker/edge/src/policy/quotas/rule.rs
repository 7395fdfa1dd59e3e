//! One rule on one broker: its buckets, and its usage.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::quota::{QuotaKey, QuotaLimits};
use ledgermq_proto::admin::QuotaUsage;
use tokio_util::sync::CancellationToken;

use super::bucket::{Amount, Bucket, MILLISECOND, Nanos, SECOND, duration};

/// Buckets of one default rule. Further names share the bucket of [`SHARED`], so that they stay limited.
pub(super) const BUCKETS_MAX: usize = 16_384;
/// The name of anonymous clients, and of the subjects beyond [`BUCKETS_MAX`].
pub(super) const SHARED: &str = "";
/// A full bucket is dropped this long after its last request.
pub(super) const IDLE_AFTER: Nanos = 10 * SECOND;
/// Rates are averages over this many samples, which are a second apart.
const SAMPLES: usize = 5;
/// The rates of a broker that has not reported for this long no longer count.
const REPORT_LIFETIME: Nanos = 3 * SECOND;

/// What one broker has counted for a rule.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    pub admitted: Amount,
    pub paced_requests: u64,
    pub paced_time: Duration,
    pub rejected_requests: u64,
}

#[derive(Debug)]
pub(super) struct Rule {
    pub key: QuotaKey,
    pub limits: QuotaLimits,
    pub buckets: HashMap<Arc<str>, Bucket>,
    /// Cancelled when the rule is replaced or deleted.
    pub retired: CancellationToken,
    pub counters: Counters,
    pub last_throttled: Option<(Arc<str>, Nanos)>,
    samples: VecDeque<(Nanos, Amount)>,
    /// On the leader of the home: the last report of each other broker, and when it arrived.
    pub reports: BTreeMap<u64, (Nanos, QuotaUsage)>,
}

impl Rule {
    pub fn new(key: QuotaKey, limits: QuotaLimits, now: Nanos) -> Self {
        Self {
            key,
            limits,
            buckets: HashMap::new(),
            retired: CancellationToken::new(),
            counters: Counters::default(),
            last_throttled: None,
            samples: VecDeque::from([(now, Amount::default())]),
            reports: BTreeMap::new(),
        }
    }

    /// The rule that replaces this one. It has full buckets and continues the counters.
    pub fn with_limits(self, limits: QuotaLimits) -> Self {
        self.retired.cancel();
        Self { limits, buckets: HashMap::new(), retired: CancellationToken::new(), ..self }
    }

    pub fn open_bucket(&mut self, name: &str) -> (Arc<str>, &mut Bucket) {
        let name = match self.buckets.get_key_value(name) {
            Some((known, _)) => Arc::clone(known),
            None if self.buckets.len() < BUCKETS_MAX => name.into(),
            None => SHARED.into(),
        };
        (Arc::clone(&name), self.buckets.entry(name).or_default())
    }

    /// Drops the buckets that are as good as new ones, and takes a sample for the rates.
    pub fn sweep(&mut self, now: Nanos) {
        self.buckets.retain(|_, bucket| {
            bucket.used_at.is_some_and(|at| now - at < IDLE_AFTER)
                || bucket.level(now) != [0, 0]
                || bucket.waiting.messages > 0
                || bucket.has_waiting_polls()
        });
        if self.samples.len() == SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back((now, self.counters.admitted));
    }

    /// The usage on this broker.
    pub fn own_usage(&self, now: Nanos) -> QuotaUsage {
        let Counters { admitted, paced_requests, paced_time, rejected_requests } = self.counters;
        let (since, before) = self.samples.front().copied().unwrap_or_default();
        let seconds = duration((now - since).max(SECOND)).as_secs_f64();
        let last = self.last_throttled.as_ref();
        QuotaUsage {
            messages_per_second: (admitted.messages - before.messages) as f64 / seconds,
            bytes_per_second: (admitted.bytes - before.bytes) as f64 / seconds,
            paced_requests,
            paced_ms: u64::try_from(paced_time.as_millis()).unwrap_or(u64::MAX),
            rejected_requests,
            last_throttled: last.map(|(name, _)| name.to_string()).unwrap_or_default(),
            last_throttled_ago_ms: last.map(|(_, at)| ms_between(*at, now)),
        }
    }

    /// The usage on this broker and on all that have reported to it.
    pub fn total_usage(&self, now: Nanos) -> QuotaUsage {
        let mut total = self.own_usage(now);
        for (at, other) in self.reports.values() {
            if now - at < REPORT_LIFETIME {
                total.messages_per_second += other.messages_per_second;
                total.bytes_per_second += other.bytes_per_second;
            }
            total.paced_requests = total.paced_requests.saturating_add(other.paced_requests);
            total.paced_ms = total.paced_ms.saturating_add(other.paced_ms);
            total.rejected_requests = total.rejected_requests.saturating_add(other.rejected_requests);
            let ago_ms = other.last_throttled_ago_ms.map(|ago| ago.saturating_add(ms_between(*at, now)));
            if ago_ms.is_some_and(|ago| total.last_throttled_ago_ms.is_none_or(|known| ago < known)) {
                total.last_throttled.clone_from(&other.last_throttled);
                total.last_throttled_ago_ms = ago_ms;
            }
        }
        total
    }
}

fn ms_between(earlier: Nanos, later: Nanos) -> u64 {
    ((later - earlier).max(0) / MILLISECOND).unsigned_abs()
}
