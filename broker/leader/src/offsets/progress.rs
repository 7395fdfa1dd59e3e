//! Where consumer groups are in the queues that they read, for administrators.
//!
//! The difference of both offsets, over all queues of a topic, is what `lag` counts for a group that consumes
//! by offsets. One that consumes by leases may have consumed messages behind its offset.

use std::collections::BTreeSet;

use hashbrown::HashMap;
use ledgermq_common::{QueueId, QueueOffset, ResetMark};
use ledgermq_proto::admin as wire;
use ledgermq_state::{ConsumerGroupId, ConsumerGroupView, TopicId, TopicView};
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
