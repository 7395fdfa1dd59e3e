//! Where consumer groups are in the queues that they read, for administrators.
//!
//! The difference of both offsets, over all queues of a topic, is what `lag` counts for a group that consumes
//! by offsets. One that consumes by leases may have consumed messages behind its offset, which [`show_by_lag`]
//! accounts for.

use std::collections::BTreeSet;

use hashbrown::HashMap;
use ledgermq_common::{QueueId, QueueOffset, ResetMark};
use ledgermq_proto::admin as wire;
use ledgermq_state::{ConsumerGroupId, ConsumerGroupView, GroupMode, TopicId, TopicView};
use parking_lot::Mutex;

use super::Offsets;
use crate::kernel::Kernel;

/// A page ends behind the consumer group that reaches it.
const QUEUES_PER_PAGE: usize = 4_096;
/// Beyond it all pull offsets are forgotten.
const PULL_OFFSETS_MAX: usize = 65_536;

type QueueOfGroup = (ConsumerGroupId, TopicId, QueueId);

/// The offset after the last pull of each queue, with the reset that its consumer knew. It is a statistic in the
/// leader's memory: a new leader reports the committed offset until it has served a pull.
#[derive(Debug, Default)]
pub(super) struct PullOffsets(Mutex<HashMap<QueueOfGroup, (ResetMark, QueueOffset)>>);

impl PullOffsets {
    pub(super) fn record(&self, key: QueueOfGroup, reset: ResetMark, next: QueueOffset) {
        let mut offsets = self.0.lock();
        if offsets.len() >= PULL_OFFSETS_MAX && !offsets.contains_key(&key) {
            offsets.clear();
        }
        offsets.insert(key, (reset, next));
    }

    fn since(&self, key: QueueOfGroup, last_reset: ResetMark) -> u64 {
        self.0.lock().get(&key).filter(|(reset, _)| *reset == last_reset).map_or(0, |(_, next)| next.get())
    }
}

pub(crate) fn show(offsets: &Offsets, request: &wire::ShowProgress) -> wire::ProgressPage {
    let state = &offsets.kernel.state;
    let mut groups = match request.consumer_group.as_str() {
        "" => state.consumer_groups(),
        name => Vec::from_iter(state.consumer_group(name)),
    };
    groups.retain(|group| group.name > request.after);
    groups.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    let mut page = wire::ProgressPage::default();
    for group in groups {
        if page.queues.len() >= QUEUES_PER_PAGE {
            page.next = page.queues.last().map(|last| last.consumer_group.clone()).unwrap_or_default();
            break;
        }
        let ids = state.topics_with_offsets(group.id).into_iter();
        let mut topics: Vec<TopicView> = ids.filter_map(|id| state.topic_by_id(id)).collect();
        topics.retain(|topic| request.topic.is_empty() || topic.name == request.topic);
        if request.with_subscribers {
            let mut wanted = subscribed_topics(&offsets.kernel, &group);
            wanted.retain(|name| request.topic.is_empty() || *name == request.topic);
            topics.iter().for_each(|topic| _ = wanted.remove(&topic.name));
            topics.extend(wanted.iter().filter_map(|name| state.topic(name)));
        }
        for topic in topics {
            page.queues.extend(of_topic(offsets, &group, &topic));
        }
    }
    page
}

/// As [`show`], for tools that subtract the offset from the end. The first queue of a parent stands for the lite topics
/// that the group reads.
pub(crate) fn show_by_lag(offsets: &Offsets, request: &wire::ShowProgress) -> wire::ProgressPage {
    let (state, mut page) = (&offsets.kernel.state, show(offsets, request));
    let is_of_one = |one: &wire::QueueProgress, next: &wire::QueueProgress| {
        (&one.consumer_group, &one.topic) == (&next.consumer_group, &next.topic)
    };
    for queues in page.queues.chunk_by_mut(is_of_one) {
        let named = state.consumer_group(&queues[0].consumer_group).zip(state.topic(&queues[0].topic));
        let Some((group, topic)) = named.filter(|(group, _)| state.group_mode(group.id) == GroupMode::Leases)
        else {
            continue;
        };
        for lag in state.queue_lags(Some(group.id), topic.id, offsets.kernel.now()) {
            let consumed = lag.range.end.saturating_sub(lag.messages());
            match queues.get_mut(lag.queue.get() as usize) {
                Some(at) => (at.end, at.offset) = (lag.range.end, consumed),
                None => {
                    (queues[0].end, queues[0].offset) =
                        (queues[0].end + lag.range.end, queues[0].offset + consumed)
                }
            }
        }
    }
    page
}

fn subscribed_topics(kernel: &Kernel, group: &ConsumerGroupView) -> BTreeSet<String> {
    let members = kernel.state.members(group.id).into_iter();
    members.flat_map(|joined| joined.member.subscriptions).map(|wanted| wanted.topic).collect()
}

fn of_topic(
    offsets: &Offsets,
    group: &ConsumerGroupView,
    topic: &TopicView,
) -> impl Iterator<Item = wire::QueueProgress> {
    let ranges = offsets.kernel.state.queue_ranges(topic.id).unwrap_or_default();
    (0u32..).zip(ranges).map(move |(queue, range)| {
        let (offset, last_reset) =
            offsets.kernel.state.offset_since_reset(group.id, topic.id, QueueId(queue));
        let offset = offset.map_or(range.start, QueueOffset::get).clamp(range.start, range.end);
        let stored_ms =
            |at: u64| offsets.kernel.state.stored_at(topic.id, QueueId(queue), at).map(|at| at.get());
        wire::QueueProgress {
            consumer_group: group.name.clone(),
            topic: topic.name.clone(),
            queue,
            end: range.end,
            offset,
            consumed_stored_ms: offset.checked_sub(1).and_then(stored_ms),
            next_stored_ms: stored_ms(offset),
            pulled_to: offsets.pull_offsets.since((group.id, topic.id, QueueId(queue)), last_reset),
        }
    })
}
