//! The metrics of the MQTT front.

use std::sync::atomic::Ordering;

use ledgermq_monitoring::{Exposition, metrics};
use ledgermq_mqtt_front::Counters;

pub fn expose(counters: &Counters, out: &mut Exposition) {
    out.value(metrics::ledgermq_mqtt_connections, counters.connections.load(Ordering::Relaxed));
    out.by_label(metrics::ledgermq_mqtt_connects_total, counters.connects());
    out.by_label(metrics::ledgermq_mqtt_disconnects_total, counters.disconnects());
    for (metric, count) in [
        (metrics::ledgermq_mqtt_messages_in_total, &counters.messages_in),
        (metrics::ledgermq_mqtt_messages_rejected_total, &counters.messages_rejected),
        (metrics::ledgermq_mqtt_messages_out_total, &counters.messages_out),
        (metrics::ledgermq_mqtt_messages_denied_total, &counters.messages_denied),
        (metrics::ledgermq_mqtt_messages_too_large_total, &counters.messages_too_large),
        (metrics::ledgermq_mqtt_messages_undeliverable_total, &counters.messages_undeliverable),
        (metrics::ledgermq_mqtt_offsets_skipped_total, &counters.offsets_skipped),
        (metrics::ledgermq_mqtt_session_gaps_total, &counters.session_gaps),
        (metrics::ledgermq_mqtt_messages_dropped_total, &counters.messages_dropped),
        (metrics::ledgermq_mqtt_catch_up_reads_total, &counters.catch_up_reads),
    ] {
        out.value(metric, count.load(Ordering::Relaxed));
    }
}
