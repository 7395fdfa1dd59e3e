//! The metrics of each quota rule. A broker counts the requests that it executed as a leader.

use ledgermq_common::quota::QuotaLimits;
use ledgermq_edge::policy::quotas::{Counters, Quotas};
use ledgermq_monitoring::Exposition;
use ledgermq_monitoring::metrics::{self, Metric};

type Value = fn(&QuotaLimits, &Counters) -> f64;

const FAMILIES: [(&Metric, Value); 7] = [
    (metrics::ledgermq_quota_limit_messages_per_second, |limits, _| limits.messages_per_second as f64),
    (metrics::ledgermq_quota_limit_bytes_per_second, |limits, _| limits.bytes_per_second as f64),
    (metrics::ledgermq_quota_messages_total, |_, counters| counters.admitted.messages as f64),
    (metrics::ledgermq_quota_bytes_total, |_, counters| counters.admitted.bytes as f64),
    (metrics::ledgermq_quota_paced_total, |_, counters| counters.paced_requests as f64),
    (metrics::ledgermq_quota_paced_seconds_total, |_, counters| counters.paced_time.as_secs_f64()),
    (metrics::ledgermq_quota_rejected_total, |_, counters| counters.rejected_requests as f64),
];

pub fn expose(quotas: &Quotas, out: &mut Exposition) {
    let rules = quotas.counters();
    for (metric, value) in FAMILIES {
        let mut family = out.family(metric);
        for (key, limits, counters) in &rules {
            family.sample(&[&key.to_string()], value(limits, counters));
        }
    }
}
