//! What the plans for one filter have examined, so that no later plan examines it again.
//!
//! It is in the leader's memory only, and losing it costs one more examination. Its owner replaces it when the filters of
//! the other members or the meaning of order keys change, because it depends on both.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::window::Window;

#[derive(Debug, Default)]
pub struct FilterMemory {
    /// By queue, for plans without order: ranges that no member wants, and that are not yet worth an entry of the log.
    /// Each list is sorted, and comes from a single plan.
    unwanted: Mutex<BTreeMap<u32, Vec<(u64, u64)>>>,
    /// By queue, for ordered plans.
    pub(super) windows: Mutex<BTreeMap<u32, Window>>,
    examined: AtomicU64,
}

impl FilterMemory {
    /// How many index entries and leases the plans have examined.
    pub fn examined(&self) -> u64 {
        self.examined.load(Ordering::Relaxed)
    }

    pub(super) fn count_examined(&self, count: usize) {
        self.examined.fetch_add(count as u64, Ordering::Relaxed);
    }

    /// The first offset from `from` on that is not known to be unwanted.
    pub(super) fn unwanted_until(&self, queue: u32, from: u64) -> u64 {
        let unwanted = self.unwanted.lock();
        let ranges = unwanted.get(&queue).map_or(&[][..], Vec::as_slice);
        let next = ranges.get(ranges.partition_point(|range| range.1 <= from));
        next.filter(|range| range.0 <= from).map_or(from, |range| range.1)
    }

    /// Replaces what is known of each of these queues. The ranges of a queue are consecutive and ascend.
    pub(super) fn set_unwanted(&self, ranges: &[(u32, u64, u64)]) {
        for of_queue in ranges.chunk_by(|a, b| a.0 == b.0) {
            let Some(&(queue, ..)) = of_queue.first() else { continue };
            self.unwanted.lock().insert(queue, of_queue.iter().map(|&(_, from, to)| (from, to)).collect());
        }
    }
}
