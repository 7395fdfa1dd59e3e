//! The sizes of topics and the lag of consumer groups, for monitoring.
//!
//! A scan takes the lock once for each chunk, so that apply never waits for a million topics.

use std::ops::{Bound, Range};

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::names::dead_letter_topic;
use ledgermq_common::{QueueId, QueueOffset};

use super::applied::dead_letters::{DEAD_LETTER_QUEUE, REDRIVE_CONSUMER_GROUP};
use super::applied::lite::LITE_QUEUE_MIN;
use super::applied::progress::Progress;
use super::applied::{Applied, QueueRange};
use super::machine::BrokerState;
use super::names::{ConsumerGroupId, TopicId};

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

impl BrokerState {
    /// Visits the topics whose names start with `prefix`, by name. `visit` runs under the state's lock; its last
    /// argument counts the retained messages.
    pub fn scan_topics(&self, prefix: &str, mut visit: impl FnMut(&str, TopicId, &dyn Fn() -> u64)) {
        let mut from = Bound::Included(prefix.to_owned());
        loop {
            let applied = self.applied_state();
            let later = applied.topic_names.range::<String, _>((from.as_ref(), Bound::Unbounded));
            let mut last = None;
            for (name, &id) in later.take_while(|(name, _)| name.starts_with(prefix)).take(SCAN_CHUNK) {
                visit(name, id, &|| retained(&applied, id));
                last = Some(name);
            }
            let Some(last) = last else { return };
            from = Bound::Excluded(last.clone());
        }
    }

    /// Visits the consumer groups of clients, by name. `visit` runs under the state's lock.
    pub fn scan_consumer_groups(&self, mut visit: impl FnMut(&str, ConsumerGroupId)) {
        let mut from: Bound<String> = Bound::Unbounded;
        loop {
            let applied = self.applied_state();
            let later = applied.consumer_group_names.range::<String, _>((from.as_ref(), Bound::Unbounded));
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
        let redriver = self.applied_state().consumer_group_names.get(REDRIVE_CONSUMER_GROUP).copied();
        let after = |(group, topic): (ConsumerGroupId, TopicId)| {
            let applied = self.applied_state();
            let leased = applied.subscriptions.range((Bound::Excluded((group, topic)), Bound::Unbounded));
            let committed = applied
                .offsets
                .committed
                .range((Bound::Excluded((group, topic, u32::MAX)), Bound::Unbounded));
            let committed = committed.map(|(&(group, topic, _), _)| (group, topic)).next();
            leased.map(|(key, _)| *key).next().into_iter().chain(committed).min()
        };
        std::iter::successors(after((ConsumerGroupId(0), TopicId(0))), move |key| after(*key))
            .filter(move |(group, _)| Some(*group) != redriver)
    }

    /// The retained messages of a topic, including those of its lite topics.
    pub fn retained_messages(&self, topic: TopicId) -> u64 {
        retained(&self.applied_state(), topic)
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
        let Some(queues) = applied.topics.get(&topic).map(|topic| &topic.queues) else { return Vec::new() };
        // Consumer groups are numbered from 1.
        let group = group.unwrap_or_default();
        let now = now.max(applied.scalars.now);
        let progress = applied.subscriptions.get(&(group, topic)).map(|subscription| &subscription.queues);
        let has_leases = !applied.by_offsets.contains_key(&group);
        let ordinary = (0u32..).zip(queues).map(|(queue, &range)| {
            let leased = progress.filter(|_| has_leases).and_then(|progress| progress.get(&queue));
            let leased = leased.map(|progress| QueueLag::by_leases(queue, range, progress, now));
            let committed = applied.offsets.committed.get(&(group, topic, queue));
            let committed = committed.map(|&offset| QueueLag::by_offset(queue, range, offset));
            // Pull consumers commit offsets without changing the group's mode, and a reset writes both positions.
            let furthest = leased.into_iter().chain(committed).min_by_key(QueueLag::messages);
            furthest.unwrap_or_else(|| QueueLag::by_offset(queue, range, range.min))
        });
        let lite = progress.into_iter().flat_map(|progress| progress.range(LITE_QUEUE_MIN..));
        let lite = lite.filter_map(|(&queue, progress)| {
            Some(QueueLag::by_leases(queue, applied.range(topic, queue)?, progress, now))
        });
        ordinary.chain(lite).collect()
    }

    /// The dead letters of a consumer group that are retained and not redriven.
    pub fn open_dead_letters(&self, consumer_group: &str) -> u64 {
        let applied = self.applied_state();
        let queue = DEAD_LETTER_QUEUE.get();
        let Some(&topic) = applied.topic_names.get(&dead_letter_topic(consumer_group)) else { return 0 };
        let Some(range) = applied.range(topic, queue) else { return 0 };
        let redriver = applied.consumer_group_names.get(REDRIVE_CONSUMER_GROUP);
        let redriven =
            redriver.and_then(|&group| applied.subscriptions.get(&(group, topic))?.queues.get(&queue));
        redriven.map_or(range.max - range.min, |progress| unseen(progress, range))
    }
}

fn unseen(progress: &Progress, range: QueueRange) -> u64 {
    progress.unseen(range.max).map(|(from, to)| to.saturating_sub(from.max(range.min))).sum()
}

fn retained(applied: &Applied, topic: TopicId) -> u64 {
    let queues = applied.topics.get(&topic).into_iter().flat_map(|topic| topic.queues.iter().copied());
    let lite = applied.lite.of_parent(topic).map(|(_, lite)| lite.range);
    queues.chain(lite).map(|range| range.max - range.min).sum()
}
