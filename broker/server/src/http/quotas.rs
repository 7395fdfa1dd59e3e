//! The metrics of each quota rule. A broker counts the requests that it executed as a leader.

use ledgermq_common::quota::QuotaLimits;
use ledgermq_edge::policy::quotas::{Counters, Quotas};

use crate::metrics::{Exposition, Kind};

type Value = fn(&QuotaLimits, &Counters) -> f64;

const FAMILIES: [(&str, Kind, &str, Value); 7] = [
    (
        "ledgermq_quota_limit_messages_per_second",
        Kind::Gauge,
        "Messages per second that the rule allows in the whole cluster; 0 means no limit.",
        |limits, _| limits.messages_per_second as f64,
    ),
    (
        "ledgermq_quota_limit_bytes_per_second",
        Kind::Gauge,
        "Bytes per second that the rule allows in the whole cluster; 0 means no limit.",
        |limits, _| limits.bytes_per_second as f64,
    ),
    ("ledgermq_quota_messages_total", Kind::Counter, "Messages charged to the rule.", |_, counters| {
        counters.admitted.messages as f64
    }),
    (
        "ledgermq_quota_bytes_total",
        Kind::Counter,
        "Bytes of message bodies charged to the rule.",
        |_, counters| counters.admitted.bytes as f64,
    ),
    ("ledgermq_quota_paced_total", Kind::Counter, "Requests that the rule delayed.", |_, counters| {
        counters.paced_requests as f64
    }),
    ("ledgermq_quota_paced_seconds_total", Kind::Counter, "Total delay of these requests.", |_, counters| {
        counters.paced_time.as_secs_f64()
    }),
    ("ledgermq_quota_rejected_total", Kind::Counter, "Sends that the rule rejected.", |_, counters| {
        counters.rejected_requests as f64
    }),
];

pub fn expose(quotas: &Quotas, out: &mut Exposition) {
    let rules = quotas.counters();
    for (name, kind, help, value) in FAMILIES {
        out.family(name, kind, help);
        for (key, limits, counters) in &rules {
            out.sample(&[("rule", &key.to_string())], value(limits, counters));
        }
    }
}
