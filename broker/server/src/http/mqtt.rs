//! The metrics of the MQTT front.

use std::sync::atomic::Ordering;

use ledgermq_mqtt_front::Counters;

use crate::metrics::{Exposition, Kind};

pub fn expose(counters: &Counters, out: &mut Exposition) {
    out.family("ledgermq_mqtt_connections", Kind::Gauge, "Open connections to listen.mqtt.");
    out.sample(&[], counters.connections.load(Ordering::Relaxed));
    for (name, help, label, samples) in [
        ("ledgermq_mqtt_connects_total", "CONNECT packets by their result.", "result", counters.connects()),
        (
            "ledgermq_mqtt_disconnects_total",
            "Ends of accepted MQTT connections.",
            "reason",
            counters.disconnects(),
        ),
    ] {
        out.family(name, Kind::Counter, help);
        samples.iter().for_each(|(value, count)| out.sample(&[(label, value)], count));
    }
    for (name, help, count) in [
        (
            "ledgermq_mqtt_messages_in_total",
            "Messages of MQTT clients that were accepted.",
            &counters.messages_in,
        ),
        (
            "ledgermq_mqtt_messages_rejected_total",
            "Messages of MQTT clients that were rejected.",
            &counters.messages_rejected,
        ),
        ("ledgermq_mqtt_messages_out_total", "Messages sent to MQTT clients.", &counters.messages_out),
        (
            "ledgermq_mqtt_messages_too_large_total",
            "Messages that were skipped because they exceed the subscriber's Maximum Packet Size.",
            &counters.messages_too_large,
        ),
        (
            "ledgermq_mqtt_messages_undeliverable_total",
            "Reads of a message that has an illegal mqtt_topic or a body that cannot be decompressed.",
            &counters.messages_undeliverable,
        ),
        (
            "ledgermq_mqtt_offsets_skipped_total",
            "Offsets that retention removed before a session read them.",
            &counters.offsets_skipped,
        ),
        (
            "ledgermq_mqtt_session_gaps_total",
            "Times that a subscriber at QoS 1 or 2 was told that retention had overtaken it.",
            &counters.session_gaps,
        ),
        (
            "ledgermq_mqtt_messages_dropped_total",
            "Rejected messages whose publishers could not be told, because they use MQTT 3.1.1 or QoS 0.",
            &counters.messages_dropped,
        ),
        (
            "ledgermq_mqtt_catch_up_reads_total",
            "Reads from a leader for a session that is behind the recent messages of this node.",
            &counters.catch_up_reads,
        ),
    ] {
        out.family(name, Kind::Counter, help);
        out.sample(&[], count.load(Ordering::Relaxed));
    }
}
