//! The metrics of the front.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use ledgermq_mqtt::Reason;
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub struct Counters {
    /// Open now, including those without a CONNECT yet.
    pub connections: AtomicU64,
    pub messages_in: AtomicU64,
    pub messages_rejected: AtomicU64,
    /// Rejected, without a way to tell the publisher.
    pub messages_dropped: AtomicU64,
    pub messages_out: AtomicU64,
    /// Skipped, because their subscriber may not receive them.
    pub messages_denied: AtomicU64,
    /// Larger than the Maximum Packet Size of their subscriber.
    pub messages_too_large: AtomicU64,
    /// Written by another protocol, and not representable in MQTT.
    pub messages_undeliverable: AtomicU64,
    /// Removed by retention before a session read them.
    pub offsets_skipped: AtomicU64,
    pub session_gaps: AtomicU64,
    pub catch_up_reads: AtomicU64,
    connects: Mutex<BTreeMap<Reason, u64>>,
    disconnects: Mutex<BTreeMap<Option<Reason>, u64>>,
}

impl Counters {
    /// CONNECT attempts by their result.
    pub fn connects(&self) -> Vec<(String, u64)> {
        self.connects.lock().iter().map(|(reason, count)| (label(*reason), *count)).collect()
    }

    /// Ends of accepted connections by their reason.
    pub fn disconnects(&self) -> Vec<(String, u64)> {
        let name = |reason: Option<Reason>| reason.map_or_else(|| "connection_lost".to_owned(), label);
        self.disconnects.lock().iter().map(|(reason, count)| (name(*reason), *count)).collect()
    }

    pub(crate) fn count_connect(&self, reason: Reason) {
        *self.connects.lock().entry(reason).or_default() += 1;
    }

    pub(crate) fn count_disconnect(&self, reason: Option<Reason>) {
        *self.disconnects.lock().entry(reason).or_default() += 1;
    }
}

pub(crate) fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Ordering::Relaxed);
}

fn label(reason: Reason) -> String {
    reason.name().to_ascii_lowercase()
}
