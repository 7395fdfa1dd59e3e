//! Unconsumed messages that have less than a fifth of their retention time left.

use ledgermq_admin::codes::Problem;
use ledgermq_common::times::length_of;
use ledgermq_proto::admin::Finding;
use ledgermq_state::{QueueLag, TopicId};

use crate::kernel::Kernel;

const PARTS_OF_RETENTION: u64 = 5;

/// A finding without its consumer group. `detail` is the time within which the messages expire.
pub(super) fn finding(kernel: &Kernel, topic: TopicId, queues: &[QueueLag]) -> Option<Finding> {
    let state = &kernel.state;
    let retention_ms = state.topic_retention(topic, kernel.retention().retention_ms).retention_ms;
    if retention_ms == 0 || !state.topic_config(topic).deletes_by_age() {
        return None;
    }
    let within_ms = retention_ms.div_ceil(PARTS_OF_RETENTION);
    let stored_before = kernel.pauses().cutoff(retention_ms - within_ms);
    let expiring = |lag: &QueueLag| {
        // One look at the index settles it for a queue whose consumers keep up.
        state.stored_at(topic, lag.queue, lag.first_open.get()).filter(|oldest| *oldest < stored_before)?;
        let end = state.offset_at(topic, lag.queue, stored_before)?;
        Some(end.get().saturating_sub(lag.first_open.get()).min(lag.messages()))
    };
    let count: u64 = queues.iter().filter(|lag| lag.messages() > 0).filter_map(expiring).sum();
    let topic = (count > 0).then(|| state.topic_by_id(topic))??.name;
    let unit_ms = [3_600_000, 60_000, 1_000].into_iter().find(|unit_ms| within_ms > 2 * unit_ms).unwrap_or(1);
    let detail = length_of(within_ms.next_multiple_of(unit_ms));
    Some(Finding { topic, count, detail, ..Problem::MessagesExpiring.finding() })
}
