//! Shares buckets and usage between brokers.
//!
//! The buckets on the leader of the home are the shared ones. Every other broker reports its charges to that leader,
//! and adopts the levels in the response. What several brokers admit between two reports becomes a debt of them all,
//! so the average rate is exact. Charges whose report is lost are not reported again.

use std::collections::BTreeMap;

use ledgermq_common::NodeId;
use ledgermq_common::quota::QuotaKey;
use ledgermq_proto::admin::sync_quotas::Charge;
use ledgermq_proto::admin::{QuotaLevels, QuotaTime, QuotaUsage, SyncQuotas};

use super::bucket::{Pair, SECOND, bounded};
use super::rule::{Counters, IDLE_AFTER, Rule};
use super::{Quotas, State};

impl Quotas {
    /// The next report of this broker; `None` if there is nothing to report. Once a second it also has the usage, and
    /// idle buckets are dropped. Without `with_charges` no other broker admits anything.
    pub(crate) fn report(&self, node: NodeId, with_charges: bool) -> Option<SyncQuotas> {
        let now = self.now();
        let state = &mut *self.state.lock();
        let period_ns = (now - std::mem::replace(&mut state.reported_at, now)).unsigned_abs();
        let with_usage = now - state.sampled_at >= SECOND;
        if with_usage {
            state.sampled_at = now;
        }
        let (mut charges, mut usage) = (Vec::new(), BTreeMap::new());
        for rule in state.rules.values_mut() {
            for (name, bucket) in &mut rule.buckets {
                let charged = std::mem::take(&mut bucket.unreported);
                // A bucket that is not full may be in use elsewhere, so its level is needed even without charges.
                let is_in_use =
                    bucket.used_at.is_some_and(|at| now - at < IDLE_AFTER) && bucket.level(now) != [0, 0];
                if with_charges && (charged != [0, 0] || is_in_use) {
                    let (rule, name) = (rule.key.to_string(), name.to_string());
                    charges.push(Charge { rule, name, time: Some(write_time(charged)) });
                }
            }
            if with_usage {
                if rule.counters != Counters::default() {
                    usage.insert(rule.key.to_string(), rule.own_usage(now));
                }
                rule.sweep(now);
            }
        }
        let is_empty = charges.is_empty() && usage.is_empty();
        (!is_empty).then_some(SyncQuotas {
            node: node.get(),
            version: state.version,
            period_ns,
            charges,
            usage,
        })
    }

    /// On the leader of the home: adds the report of another broker to the shared buckets.
    pub fn merge(&self, report: &SyncQuotas) -> QuotaLevels {
        let now = self.now();
        let mut state = self.state.lock();
        for (rule, usage) in &report.usage {
            if let Some(rule) = state.rule_named(rule) {
                rule.reports.insert(report.node, (now, usage.clone()));
            }
        }
        if report.version != state.version {
            return QuotaLevels::default();
        }
        // The bucket has been refilling while the charges accrued.
        let since = now - bounded(report.period_ns);
        let level = |charge: &Charge| {
            let Some(rule) = state.rule_named(&charge.rule) else { return QuotaTime::default() };
            let (_, bucket) = rule.open_bucket(&charge.name);
            bucket.take(read_time(charge.time.unwrap_or_default()), since);
            write_time(bucket.level(now))
        };
        QuotaLevels { levels: report.charges.iter().map(level).collect() }
    }

    /// Adopts the response to a report.
    pub(crate) fn adopt(&self, report: &SyncQuotas, response: &QuotaLevels) {
        let now = self.now();
        let mut state = self.state.lock();
        if report.version != state.version {
            return;
        }
        for (charge, level) in report.charges.iter().zip(&response.levels) {
            let rule = state.rule_named(&charge.rule);
            if let Some(bucket) = rule.and_then(|rule| rule.buckets.get_mut(charge.name.as_str())) {
                bucket.adopt(read_time(*level), now);
            }
        }
    }

    /// On the leader of the home: the usage of a rule in the whole cluster.
    pub fn usage(&self, key: &QuotaKey) -> QuotaUsage {
        let now = self.now();
        let state = self.state.lock();
        let rule = state.number_of(key).and_then(|number| state.rules.get(&number));
        rule.map(|rule| rule.total_usage(now)).unwrap_or_default()
    }
}

impl State {
    fn rule_named(&mut self, key: &str) -> Option<&mut Rule> {
        let number = self.number_of(&QuotaKey::parse(key).ok()?)?;
        self.rules.get_mut(&number)
    }
}

fn write_time([messages, bytes]: Pair) -> QuotaTime {
    QuotaTime { messages_ns: messages.unsigned_abs(), bytes_ns: bytes.unsigned_abs() }
}

fn read_time(time: QuotaTime) -> Pair {
    [bounded(time.messages_ns), bounded(time.bytes_ns)]
}
