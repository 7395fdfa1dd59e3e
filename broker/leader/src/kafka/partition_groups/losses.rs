//! Messages that retention deleted before a partition group had committed them.
//!
//! The home group has the offsets and the other broker groups the queues, so no log entry sees both. Each
//! [sample of the lag](super::lag) tells how far the offsets are below their queues, and the leader of the home group
//! adds up the growth of that distance in memory. A new leader knows only the distance that remains.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ledgermq_admin::codes::Problem;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{QueueId, QueueOffset};
use ledgermq_proto::admin::Finding;
use ledgermq_proto::admin::inspection::CommittedQueues;
use ledgermq_state::{ExpiryCause, Loss, TopicId, TopicView};

use crate::kafka::Kafka;
use crate::kernel::figures::UnreadLoss;

/// A broker group, a consumer group and a topic.
type Key = (String, String, String);

#[derive(Default)]
pub(super) struct Losses {
    /// On the leader of the home group: the last distance, and what was lost.
    known: BTreeMap<Key, (u64, Loss)>,
    /// On every leader: its topics in which a sample has shown offsets.
    read_topics: BTreeSet<TopicId>,
    /// On every leader: the markers and aborted messages that follow a committed offset, which no consumer gets.
    invisible: BTreeMap<(String, TopicId, u32), Range<u64>>,
}

impl Losses {
    /// Takes in what one broker group has found for all sampled subscriptions.
    pub(super) fn note(&mut self, group: &str, findings: Vec<Finding>, now: UnixMillis) {
        let key = |of: Finding| ((group.to_owned(), of.consumer_group, of.topic), of.count);
        let distances = BTreeMap::from_iter(findings.into_iter().map(key));
        self.known.retain(|key, (distance, loss)| {
            if key.0 == group && !distances.contains_key(key) {
                *distance = 0;
            }
            *distance > 0 || loss.is_recent(now)
        });
        for (key, distance) in distances {
            let (before, loss) = self.known.entry(key).or_default();
            loss.add(distance.saturating_sub(std::mem::replace(before, distance)), now);
        }
    }
}

/// The offsets between those that the group has committed and the starts of their queues, without purged ones.
pub(crate) fn overtaken(
    kafka: &Kafka,
    consumer_group: &str,
    topic: &TopicView,
    committed: &[CommittedQueues],
) -> Option<Finding> {
    kafka.partition_groups.losses.lock().read_topics.insert(topic.id);
    let here =
        committed.iter().find(|of| (of.group_id, of.topic_id) == (kafka.kernel.id.get(), topic.id.get()))?;
    let lost = (0u32..).zip(kafka.kernel.state.queue_ranges(topic.id)?).filter_map(|(queue, range)| {
        let key = (consumer_group.to_owned(), topic.id, queue);
        let offset = first_owed(kafka, key, *here.offsets.get(&queue)?, &range);
        if offset >= range.start {
            return None;
        }
        let deletions =
            kafka.kernel.state.deletions(topic.id, QueueId(queue), offset..range.start).into_iter();
        let purged =
            deletions.filter(|of| of.cause == ExpiryCause::Request).map(|of| of.to - of.from.max(offset));
        Some((range.start - offset).saturating_sub(purged.sum()))
    });
    let count = Some(lost.sum()).filter(|count| *count > 0)?;
    let (consumer_group, topic) = (consumer_group.to_owned(), topic.name.clone());
    Some(Finding { consumer_group, topic, count, ..Problem::MessagesExpired.finding() })
}

/// The offset of the first message that the group is owed, which can be read only while it is retained.
fn first_owed(kafka: &Kafka, key: (String, TopicId, u32), committed: u64, retained: &Range<u64>) -> u64 {
    let losses = || kafka.partition_groups.losses.lock();
    let known = losses().invisible.remove(&key).filter(|range| range.contains(&committed));
    let mut owed = known.map_or(committed, |range| range.end);
    if retained.contains(&owed) {
        let read = kafka.kernel.state.read_queue(
            key.1,
            QueueId(key.2),
            QueueOffset(owed),
            QueueOffset(retained.end),
            1,
        );
        owed = read.messages.first().map_or(read.next, |(offset, _)| *offset).get();
    }
    if owed > committed {
        losses().invisible.insert(key, committed..owed);
    }
    owed
}

impl Kafka {
    pub(crate) fn partition_group_losses(&self) -> Vec<UnreadLoss> {
        let (known, now) = (self.partition_groups.losses.lock().known.clone(), self.kernel.now());
        let recent = known.into_iter().filter(|((_, name, _), (_, loss))| {
            loss.is_recent(now) && self.kernel.state.partition_group(name).is_some()
        });
        let losses = recent.map(|((group, consumer_group, topic), (_, loss))| UnreadLoss {
            consumer_group,
            topic,
            group,
            is_of_kafka: true,
            messages: loss.messages,
        });
        losses.collect()
    }

    /// Whether a partition group is known to read the topic. The recorded ends say nothing about such a group.
    pub(crate) fn has_partition_group(&self, topic: TopicId) -> bool {
        let is_sampled = self.partition_groups.losses.lock().read_topics.contains(&topic);
        is_sampled
            || self
                .kernel
                .state
                .topic_by_id(topic)
                .is_some_and(|of| !self.kernel.state.partition_groups_of(&of.name).is_empty())
    }
}
