//! Quotas: limits on the messages and bytes per second of users, topics and consumer groups (ADR 0064).
//!
//! The rules are stored with the users, in their home broker group. Every broker keeps a
//! copy, and enforces it for the broker groups that it leads, so no request waits for another node.
//!
//! ```text
//! ledgermq admin quota ─► log of the home ─► long poll of each broker ─► Quotas ◄─ executor: admit, grant
//!                        leader of the home ◄─ charges, every 100 ms ──── Quotas
//!                                           ── levels of the shared buckets ─►
//! ```
//!
//! Each broker's bucket refills at the whole rate of the rule and is also drained by what the other brokers admit.
//! So a client gets its whole quota from one broker group, and no more than that from all of them.
//!
//! | Module | Content |
//! |---|---|
//! | `bucket`, `rule` | the token bucket; a rule with its buckets and counters |
//! | `sends`, `turn` | admitting, pacing and rejecting sends |
//! | `deliveries` | limiting the batches of consumers |
//! | `sharing` | the exchange with the leader of the home, which `metadata::quotas` runs |
//! | [`wire`] | rules as protobuf, and their validation |
//!
//! | Event | Result |
//! |---|---|
//! | a rule is changed or deleted | its buckets start full, and the requests that wait for it continue at once |
//! | a broker group fails over | the new leader starts with full buckets, which grants at most one more burst and one more wait |
//! | the home has no leader | the last rules stay in force, and each broker enforces the whole rate by itself |
//! | a broker has started and has no rules yet | it limits nothing |

mod bucket;
mod deliveries;
mod rule;
mod sends;
mod sharing;
#[cfg(test)]
mod tests;
mod turn;
pub mod wire;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ledgermq_common::quota::{DEFAULT_NAME, Direction, QuotaKey, QuotaLimits, QuotaRules, Scope};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

pub use self::bucket::Amount;
use self::bucket::{Bucket, Nanos, nanos};
pub use self::deliveries::{Consumer, Grant};
pub use self::rule::Counters;
use self::rule::Rule;
use self::sends::SendQueues;
pub use self::sends::{Admission, Pass, Sending};
pub(crate) use self::turn::execute_paced;

pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// The rules and buckets of one broker; all its broker groups share them.
#[derive(Debug)]
pub struct Quotas {
    /// Whether any rule limits sends, and deliveries. A request reads nothing else while none does.
    limits_sends: AtomicBool,
    limits_deliveries: AtomicBool,
    pub(crate) has_rules: watch::Sender<bool>,
    origin: Instant,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    version: u64,
    /// By a number that is never used again, so that a reference to a replaced rule finds nothing.
    rules: BTreeMap<u64, Rule>,
    numbers: HashMap<(Direction, Scope), HashMap<String, u64>>,
    next_number: u64,
    sends: SendQueues,
    reported_at: Nanos,
    sampled_at: Nanos,
}

/// Names the bucket of one user, topic or consumer group under one rule.
#[derive(Debug, Clone, PartialEq, Eq)]
struct BucketId {
    rule: u64,
    name: Arc<str>,
}

impl Default for Quotas {
    fn default() -> Self {
        Self {
            limits_sends: AtomicBool::new(false),
            limits_deliveries: AtomicBool::new(false),
            has_rules: watch::Sender::new(false),
            origin: Instant::now(),
            state: Mutex::default(),
        }
    }
}

impl Quotas {
    /// The log index of the last change that this broker knows.
    pub fn version(&self) -> u64 {
        self.state.lock().version
    }

    /// Replaces all rules, unless a later version is known. Unchanged rules keep their buckets.
    pub fn learn(&self, version: u64, rules: &QuotaRules) {
        self.learn_if(|known| version > known, version, rules);
    }

    pub(crate) fn learn_if(&self, replaces: impl FnOnce(u64) -> bool, version: u64, rules: &QuotaRules) {
        let now = self.now();
        let mut state = self.state.lock();
        if !replaces(state.version) {
            return;
        }
        state.replace_rules(version, rules, now);
        let limits = |direction| rules.keys().any(|key| key.direction == direction);
        self.limits_sends.store(limits(Direction::Produce), Ordering::Relaxed);
        self.limits_deliveries.store(limits(Direction::Consume), Ordering::Relaxed);
        self.has_rules.send_replace(!rules.is_empty());
    }

    /// Every rule with what this broker has counted for it.
    pub fn counters(&self) -> Vec<(QuotaKey, QuotaLimits, Counters)> {
        self.state.lock().rules.values().map(|rule| (rule.key.clone(), rule.limits, rule.counters)).collect()
    }

    fn now(&self) -> Nanos {
        self.time_of(Instant::now())
    }

    fn time_of(&self, instant: Instant) -> Nanos {
        nanos(instant.saturating_duration_since(self.origin))
    }
}

impl State {
    fn replace_rules(&mut self, version: u64, rules: &QuotaRules, now: Nanos) {
        let previous = std::mem::take(&mut self.rules).into_iter();
        let mut previous: BTreeMap<_, _> =
            previous.map(|(number, rule)| (rule.key.clone(), (number, rule))).collect();
        self.numbers.clear();
        for (key, limits) in rules {
            let (number, rule) = match previous.remove(key) {
                Some((number, rule)) if rule.limits == *limits => (number, rule),
                replaced => {
                    self.next_number += 1;
                    let rule = match replaced {
                        Some((_, rule)) => rule.with_limits(*limits),
                        None => Rule::new(key.clone(), *limits, now),
                    };
                    (self.next_number, rule)
                }
            };
            self.numbers.entry((key.direction, key.scope)).or_default().insert(key.name.clone(), number);
            self.rules.insert(number, rule);
        }
        previous.values().for_each(|(_, deleted)| deleted.retired.cancel());
        self.version = version;
    }

    /// The rule of this name, or else the default of its scope.
    fn rule_for(&self, direction: Direction, scope: Scope, name: &str) -> Option<u64> {
        let numbers = self.numbers.get(&(direction, scope))?;
        numbers.get(name).or_else(|| numbers.get(DEFAULT_NAME)).copied()
    }

    fn number_of(&self, key: &QuotaKey) -> Option<u64> {
        self.numbers.get(&(key.direction, key.scope))?.get(&key.name).copied()
    }

    /// The bucket that limits a request of this subject. It is created if it does not exist.
    fn open_bucket(
        &mut self,
        direction: Direction,
        scope: Scope,
        name: &str,
        now: Nanos,
    ) -> Option<BucketId> {
        let number = self.rule_for(direction, scope, name)?;
        let (name, bucket) = self.rules.get_mut(&number)?.open_bucket(name);
        bucket.used_at = Some(now);
        Some(BucketId { rule: number, name })
    }

    /// `None` if its rule was replaced.
    fn bucket(&mut self, id: &BucketId) -> Option<(QuotaLimits, &mut Bucket, &mut Counters)> {
        let rule = self.rules.get_mut(&id.rule)?;
        Some((rule.limits, rule.buckets.get_mut(&id.name)?, &mut rule.counters))
    }

    /// Counts a request that the rule of this bucket delayed or rejected.
    fn count_throttled(&mut self, id: &BucketId, now: Nanos, count: impl FnOnce(&mut Counters)) {
        if let Some(rule) = self.rules.get_mut(&id.rule) {
            count(&mut rule.counters);
            rule.last_throttled = Some((Arc::clone(&id.name), now));
        }
    }
}
