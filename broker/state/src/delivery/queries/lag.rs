//! The lag of consumer groups, for monitoring.
//!
//! A scan takes the lock once for each chunk, so that apply never waits for a million topics.

use std::ops::{Bound, Range};

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::names::dead_letter_topic;
use ledgermq_common::{QueueId, QueueOffset};

use crate::delivery::HasDelivery;
use crate::delivery::dead_letters::{DEAD_LETTER_QUEUE, REDRIVE_CONSUMER_GROUP};
use crate::delivery::progress::Progress;
use crate::kernel::lite::LITE_QUEUE_MIN;
use crate::kernel::state::State;
use crate::kernel::topics::QueueRange;
use crate::names::{ConsumerGroupId, TopicId};

const SCAN_CHUNK: usize = 1_024;

/// The messages of one queue that a consumer group has not consumed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueLag {
    pub queue: QueueId,
    pub range: Range<u64>,
    /// The first message that is not consumed, or the end of the queue.
    pub first_open: QueueOffset,
    pub ready: u64,
    pub in_flight: u64,
}

impl QueueLag {
    pub fn messages(&self) -> u64 {
        self.ready + self.in_flight
    }

    fn by_offset(queue: u32, range: QueueRange, committed: u64) -> Self {
        let offset = committed.clamp(range.min, range.max);
        Self {
            queue: QueueId(queue),
            range: range.min..range.max,
            first_open: QueueOffset(offset),
            ready: range.max - offset,
            in_flight: 0,
        }
    }

    fn by_leases(queue: u32, range: QueueRange, progress: &Progress, now: UnixMillis) -> Self {
        let in_flight = progress.leases.values().filter(|lease| lease.until > now).count() as u64;
        Self {
            ready: unseen(progress, range) + progress.leases.len() as u64 - in_flight,
            in_flight,
            ..Self::by_offset(queue, range, progress.first_open_from(range.min))
        }
    }
}

impl<S: HasDelivery> State<S> {
    /// Visits the consumer groups of clients, by name. `visit` runs under the state's lock.
    pub fn scan_consumer_groups(&self, mut visit: impl FnMut(&str, ConsumerGroupId)) {
        let mut from: Bound<String> = Bound::Unbounded;
        loop {
            let applied = self.applied_state();
            let later =
                applied.kernel().consumer_group_names.range::<String, _>((from.as_ref(), Bound::Unbounded));
            let mut last = None;
            for (name, &id) in later.take(SCAN_CHUNK) {
                if name != REDRIVE_CONSUMER_GROUP {
                    visit(name, id);
                }
                last = Some(name);
            }
            let Some(last) = last else { return };
            from = Bound::Excluded(last.clone());
        }
    }

    /// Each consumer group with each topic in which it has leases or committed offsets, sorted.
    pub fn subscriptions(&self) -> impl Iterator<Item = (ConsumerGroupId, TopicId)> {
        let redriver =
            self.applied_state().kernel().consumer_group_names.get(REDRIVE_CONSUMER_GROUP).copied();
        let after = |(group, topic): (ConsumerGroupId, TopicId)| {
            let applied = self.applied_state();
            let leased =
                applied.delivery().subscriptions.range((Bound::Excluded((group, topic)), Bound::Unbounded));
            let committed = applied
                .delivery()
                .offsets
                .committed
                .range((Bound::Excluded((group, topic, u32::MAX)), Bound::Unbounded));
            let committed = committed.map(|(&(group, topic, _), _)| (group, topic)).next();
            leased.map(|(key, _)| *key).next().into_iter().chain(committed).min()
        };
        std::iter::successors(after((ConsumerGroupId(0), TopicId(0))), move |key| after(*key))
            .filter(move |(group, _)| Some(*group) != redriver)
    }

    /// The lag in each queue of the topic, followed by that in the lite topics which the group reads. A group that
    /// does not exist, or has not consumed a queue, has all its messages ahead.
    pub fn queue_lags(
        &self,
        group: Option<ConsumerGroupId>,
        topic: TopicId,
        now: UnixMillis,
    ) -> Vec<QueueLag> {
        let applied = self.applied_state();
        let Some(queues) = applied.kernel().topics.get(&topic).map(|topic| &topic.queues) else {
            return Vec::new();
        };
        // Consumer groups are numbered from 1.
        let group = group.unwrap_or_default();
        let now = now.max(applied.kernel().scalars.now);
        let progress =
            applied.delivery().subscriptions.get(&(group, topic)).map(|subscription| &subscription.queues);
        let has_leases = !applied.delivery().by_offsets.contains_key(&group);
        let ordinary = (0u32..).zip(queues).map(|(queue, &range)| {
            let leased = progress.filter(|_| has_leases).and_then(|progress| progress.get(&queue));
            let leased = leased.map(|progress| QueueLag::by_leases(queue, range, progress, now));
            let committed = applied.delivery().offsets.committed.get(&(group, topic, queue));
            let committed = committed.map(|&offset| QueueLag::by_offset(queue, range, offset));
            // Pull consumers commit offsets without changing the group's mode, and a reset writes both positions.
            let furthest = leased.into_iter().chain(committed).min_by_key(QueueLag::messages);
            furthest.unwrap_or_else(|| QueueLag::by_offset(queue, range, range.min))
        });
        let lite = progress.into_iter().flat_map(|progress| progress.range(LITE_QUEUE_MIN..));
        let lite = lite.filter_map(|(&queue, progress)| {
            Some(QueueLag::by_leases(queue, applied.kernel().range(topic, queue)?, progress, now))
        });
        ordinary.chain(lite).collect()
    }

    /// The dead letters of a consumer group that are retained and not redriven.
    pub fn open_dead_letters(&self, consumer_group: &str) -> u64 {
        let applied = self.applied_state();
        let queue = DEAD_LETTER_QUEUE.get();
        let Some(&topic) = applied.kernel().topic_names.get(&dead_letter_topic(consumer_group)) else {
            return 0;
        };
        let Some(range) = applied.kernel().range(topic, queue) else { return 0 };
        let redriver = applied.kernel().consumer_group_names.get(REDRIVE_CONSUMER_GROUP);
        let redriven = redriver
            .and_then(|&group| applied.delivery().subscriptions.get(&(group, topic))?.queues.get(&queue));
        redriven.map_or(range.max - range.min, |progress| unseen(progress, range))
    }
}

fn unseen(progress: &Progress, range: QueueRange) -> u64 {
    progress.unseen(range.max).map(|(from, to)| to.saturating_sub(from.max(range.min))).sum()
}

impl<S: HasDelivery> State<S> {
    /// Returns the messages in queues beyond the read queue count that the slowest consumer group of the topic has
    /// not consumed. Without a consumer group, all retained messages of these queues count.
    pub fn hidden_messages(&self, id: TopicId) -> u64 {
        let applied = self.applied_state();
        let (Some(topic), Some(config)) =
            (applied.kernel().topics.get(&id), applied.kernel().configs.topics.get(&id))
        else {
            return 0;
        };
        let readers = applied.kernel().consumer_groups.keys().copied().filter(|&group| {
            applied.delivery().subscriptions.contains_key(&(group, id))
                || applied
                    .delivery()
                    .offsets
                    .committed
                    .range((group, id, 0)..=(group, id, u32::MAX))
                    .next()
                    .is_some()
        });
        let readers: Vec<_> = readers.collect();
        let hidden = (0u32..).zip(&topic.queues).skip(config.read_queues_of(topic.settings.queues) as usize);
        let unread = hidden.filter(|(_, range)| range.max > range.min).map(|(queue, range)| {
            let offsets = readers
                .iter()
                .map(|&group| applied.delivery().group_offset(applied.kernel(), group, id, QueueId(queue)));
            let slowest = offsets.min().flatten().map_or(range.min, |offset| offset.get());
            range.max - slowest.clamp(range.min, range.max)
        });
        unread.sum()
    }
}

/// How far a consumer group is behind in a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lag {
    /// Messages that could be delivered now: unseen, or their lease ended.
    pub ready: u64,
    /// Messages under a lease.
    pub in_flight: u64,
}

impl<S: HasDelivery> State<S> {
    /// The topics a consumer group received from.
    pub fn subscribed_topics(&self, group: ConsumerGroupId) -> Vec<TopicId> {
        let is_by_offsets = self.applied_state().delivery().by_offsets.contains_key(&group);
        self.topics_read(group, is_by_offsets)
    }

    /// Those too in which offsets were committed for a group that consumes by leases.
    pub fn topics_with_offsets(&self, group: ConsumerGroupId) -> Vec<TopicId> {
        self.topics_read(group, true)
    }

    fn topics_read(&self, group: ConsumerGroupId, with_committed: bool) -> Vec<TopicId> {
        let applied = self.applied_state();
        let first = (group, TopicId(0));
        let of_group = applied.delivery().subscriptions.range(first..).take_while(|(key, _)| key.0 == group);
        let mut topics: Vec<TopicId> = of_group.map(|(key, _)| key.1).collect();
        if with_committed {
            let all = (group, TopicId(0), 0)..=(group, TopicId(u32::MAX), u32::MAX);
            topics.extend(applied.delivery().offsets.committed.range(all).map(|(key, _)| key.1));
            topics.sort_unstable();
            topics.dedup();
        }
        topics
    }

    pub fn lag(&self, group: ConsumerGroupId, topic: TopicId) -> Lag {
        let applied = self.applied_state();
        let Some(topic_state) = applied.kernel().topics.get(&topic) else { return Lag::default() };
        if applied.delivery().by_offsets.contains_key(&group) {
            return Lag {
                ready: applied.delivery().behind_by_offsets(applied.kernel(), group, topic),
                in_flight: 0,
            };
        }
        let subscription = applied.delivery().subscriptions.get(&(group, topic));
        let mut lag = Lag::default();
        for (queue, range) in (0u32..).zip(&topic_state.queues) {
            lag.ready += match subscription.and_then(|subscription| subscription.queues.get(&queue)) {
                Some(progress) => progress.unseen(range.max).map(|(from, to)| to - from).sum(),
                None => range.max - range.min,
            };
        }
        if let Some(subscription) = subscription {
            lag.ready += subscription.unseen_lite(topic, &applied.kernel().lite);
            let now = applied.kernel().scalars.now;
            let ended = subscription.ends.iter().take_while(|(until, _, _)| *until <= now).count() as u64;
            lag.ready += ended;
            lag.in_flight = subscription.ends.len() as u64 - ended;
        }
        lag
    }
}
