//! Where a new consumer group starts in a queue in which it has no offset.
//!
//! RocketMQ starts it at offset 0, whatever the consumer asks for, while the queue still has its first message and
//! that message is probably in the page cache: no further from the end of the log than 40% of the machine's memory.
//! The age of the message does not matter.

use std::sync::LazyLock;

use ledgermq_common::{QueueId, QueueOffset};
use ledgermq_edge::request::GroupResponse;
use ledgermq_edge::request::consumption::InitOffsets;
use ledgermq_state::{ConsumerGroupId, GroupMode, ResetProgress, TopicId, TopicView};

use super::Offsets;
use super::pull::{at_time, propose_reset};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;
use crate::kernel::levels::check_coordinator_level;

/// RocketMQ's `accessMessageInMemoryMaxRatio`.
const CACHED_PERCENT: u64 = 40;
/// What RocketMQ assumes where the size of the memory is unknown.
const MEMORY_BYTES_DEFAULT: u64 = 24 << 30;

static CACHED_BYTES: LazyLock<u64> = LazyLock::new(|| {
    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.strip_suffix("kB"));
    let kibibytes = total.and_then(|total| total.trim().parse::<u64>().ok());
    kibibytes.map_or(MEMORY_BYTES_DEFAULT, |kibibytes| kibibytes.saturating_mul(1024)) / 100 * CACHED_PERCENT
});

/// Whether the message at offset 0 is too far from the end of the log for a new group to start there.
pub(super) fn is_cold(kernel: &Kernel, topic: TopicId, queue: QueueId) -> bool {
    let origin = kernel.state.evicted_origin(topic, queue, 0).or_else(|| {
        let first = kernel.state.locate(topic, queue, QueueOffset(0))?;
        let kept =
            kernel.state.kept_files().sections(topic, queue, 0..1).next().map(|section| section.origin());
        Some(kept.unwrap_or(first.physical))
    });
    origin.is_some_and(|at| kernel.group.status().physical_end.get().saturating_sub(at.get()) > *CACHED_BYTES)
}

/// Positions a group that has a start time before its first receive from a topic.
pub(crate) async fn start_at_its_time(
    kernel: &Kernel,
    group: ConsumerGroupId,
    topic: &TopicView,
) -> Result<(), Ended> {
    let Some(at) = kernel.state.group_start(group) else { return Ok(()) };
    let queues = || (0..topic.settings.queues).map(QueueId);
    if queues().any(|queue| kernel.state.group_offset(group, topic.id, queue).is_some()) {
        return Ok(());
    }
    let starts = queues().map(|queue| Ok((queue, at_time(kernel, topic, queue, at)?)));
    let starts = starts.collect::<Result<_, Ended>>()?;
    Box::pin(propose_reset(kernel, topic, group, starts, ResetProgress::START)).await.map(drop)
}

/// Positions all queues at the first POP of a group, so that no later POP takes the group for a new one. With
/// `initMode` MAX, RocketMQ delivers the last message of a queue that does not start at 0.
pub(crate) async fn init_offsets(offsets: &Offsets, start: &InitOffsets) -> Result<GroupResponse, Ended> {
    check_coordinator_level(&offsets.kernel)?;
    let group = offsets.consumers.consumer_group_or_create(&start.consumer_group).await?;
    barrier(&offsets.kernel).await?;
    let Some(topic) = offsets.kernel.state.topic(start.topic.as_str()) else {
        return Ok(GroupResponse::Done);
    };
    if offsets.kernel.state.group_mode(group.id) == GroupMode::Offsets {
        return Ok(GroupResponse::Done);
    }
    let mut queues = Vec::new();
    let start_time = offsets.kernel.state.group_start(group.id);
    for (queue, range) in
        (0u32..).map(QueueId).zip(offsets.kernel.state.stable_ranges(topic.id).unwrap_or_default())
    {
        if offsets.kernel.state.group_offset(group.id, topic.id, queue).is_some() {
            return Ok(GroupResponse::Done);
        }
        let skips = start.from_end && (range.start > 0 || is_cold(&offsets.kernel, topic.id, queue));
        let offset = match start_time {
            Some(at) => at_time(&offsets.kernel, &topic, queue, at)?,
            None => QueueOffset(if skips { range.end.saturating_sub(1) } else { range.start }),
        };
        queues.push((queue, offset));
    }
    propose_reset(&offsets.kernel, &topic, group.id, queues, ResetProgress::START).await?;
    Ok(GroupResponse::Done)
}
