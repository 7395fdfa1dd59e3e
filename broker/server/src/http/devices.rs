//! The metrics of device sessions. The leader of the broker group that stores them reports for the whole cluster.

use ledgermq_monitoring::Exposition;
use ledgermq_monitoring::metrics::{self, Metric};
use ledgermq_state::DeviceStats;

use crate::execution::HostedGroup;

type Value = fn(&DeviceStats) -> u64;

const FAMILIES: [(&Metric, Value); 7] = [
    (metrics::ledgermq_mqtt_sessions, |of| of.sessions as u64),
    (metrics::ledgermq_mqtt_sessions_connected, |of| of.connected as u64),
    (metrics::ledgermq_mqtt_sessions_bytes, |of| of.sessions_bytes as u64),
    (metrics::ledgermq_mqtt_sessions_limit_bytes, |of| of.sessions_bytes_max),
    (metrics::ledgermq_mqtt_retained_messages, |of| of.retained as u64),
    (metrics::ledgermq_mqtt_retained_bytes, |of| of.retained_bytes as u64),
    (metrics::ledgermq_mqtt_not_retained_total, |of| of.not_retained),
];

pub fn expose(groups: impl Iterator<Item = std::sync::Arc<HostedGroup>>, out: &mut Exposition) {
    let groups = Vec::from_iter(groups);
    let mut family = out.family(metrics::ledgermq_mqtt_subject_index_bytes);
    for (hosted, bytes) in groups.iter().filter_map(|hosted| Some((hosted, hosted.subject_index_bytes()?))) {
        family.sample(&[hosted.name().as_str()], bytes);
    }
    let homes: Vec<_> =
        groups.iter().filter(|hosted| hosted.leads() && hosted.state().bindings().version > 0).collect();
    for (metric, value) in FAMILIES {
        let mut family = out.family(metric);
        for hosted in &homes {
            family.sample(&[hosted.name().as_str()], value(&hosted.state().device_stats()));
        }
    }
}
