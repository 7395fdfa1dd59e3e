//! The messages that a topic received and that a consumer group consumed in the last minute, hour and day.
//!
//! | Counter | Source |
//! |---|---|
//! | stored | the store times of the messages: equal on all replicas, also after a restart |
//! | consumed | the difference between two samples of the group's progress, or from its presumed start; a restart resets it |
//! | bytes | the count times the mean size of the latest records |
//!
//! As in RocketMQ, 7 samples are kept 10 seconds apart, 7 are kept 10 minutes apart, and 25 an hour apart.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use ledgermq_admin::node::{Count, Counter};
use ledgermq_common::QueueId;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::names::retry_topic;
use ledgermq_state::{ConsumerGroupId, GroupMode, Isolation, TopicView};
use tokio::time::Instant;

use crate::execution::HostedGroup;

/// For each window: the interval between samples, and their number.
const KEPT: [(Duration, usize); 3] =
    [(Duration::from_secs(10), 7), (Duration::from_secs(600), 7), (Duration::from_secs(3_600), 25)];
const MINUTE_MS: u64 = 60_000;
const WINDOWS_MS: [u64; 3] = [MINUTE_MS, 60 * MINUTE_MS, 24 * 60 * MINUTE_MS];
/// The records per queue that estimate the message size.
const SIZE_SAMPLES: u32 = 16;

/// Pairs of a consumer group and a topic whose progress is summed.
pub const CONSUMPTIONS_MAX: usize = 10_000;

/// Topic and consumer group.
pub type Consumption = (String, String);

/// The consumed messages at each sample, and the time of the last sample.
#[derive(Debug, Clone, Default)]
pub struct History(BTreeMap<Consumption, [VecDeque<(Instant, u64)>; 3]>, Option<Instant>);

impl History {
    /// Gives each consumption that has begun since the last sample its start as a first sample.
    pub fn begin(&mut self, starts: Vec<(Consumption, u64)>) {
        let Some(at) = self.1 else { return };
        for (consumption, start) in starts {
            self.0.insert(consumption, std::array::from_fn(|_| VecDeque::from([(at, start)])));
        }
    }

    /// Drops the history of deleted consumer groups and topics.
    pub fn add(&mut self, now: Instant, consumed: impl Iterator<Item = (Consumption, u64)>) {
        let mut before = std::mem::take(&mut self.0);
        for (consumption, consumed) in consumed {
            let mut samples = before.remove(&consumption).unwrap_or_default();
            for (samples, (apart, kept)) in samples.iter_mut().zip(KEPT) {
                // Samples are late by a varying amount.
                let is_due = samples.front().is_none_or(|(at, _)| now - *at + apart / 10 >= apart);
                if is_due {
                    samples.push_front((now, consumed));
                    samples.truncate(kept);
                }
            }
            self.0.insert(consumption, samples);
        }
        self.1 = Some(now);
    }

    /// Over each window, or over the part of it that has samples.
    fn since(&self, consumption: &Consumption, now: Instant, consumed: u64) -> [Count; 3] {
        let Some(samples) = self.0.get(consumption) else { return Default::default() };
        let counted = |samples: &VecDeque<(Instant, u64)>| {
            let Some((at, before)) = samples.back() else { return Count::default() };
            let (sum, took_s) = (consumed.saturating_sub(*before), (now - *at).as_secs_f64());
            Count { sum, per_s: if took_s < 1.0 { 0.0 } else { sum as f64 / took_s } }
        };
        [&samples[0], &samples[1], &samples[2]].map(counted)
    }
}

/// `None` if the topic or the consumer group does not exist.
pub fn read(
    hosted: &HostedGroup,
    history: &History,
    now: UnixMillis,
    counter: &Counter,
) -> Option<[Count; 3]> {
    let state = hosted.state();
    let stored = |topic: &TopicView| stored_within(hosted, topic, now);
    let consumed = |topic: &str, consumer_group: &str| {
        let (topic, group) = (state.topic(topic)?, state.consumer_group(consumer_group)?);
        let consumed =
            ever_offered(hosted, group.id, &topic).saturating_sub(state.lag(group.id, topic.id).ready);
        let consumption = (topic.name, group.name);
        if history.0.contains_key(&consumption) || history.0.len() >= CONSUMPTIONS_MAX {
            return Some(history.since(&consumption, Instant::now(), consumed));
        }
        let mut begun = History(BTreeMap::new(), history.1);
        if state.subscribed_topics(group.id).contains(&topic.id) {
            begun.begin(starts(hosted, history, now, [&consumption].into_iter()));
        }
        Some(begun.since(&consumption, Instant::now(), consumed))
    };
    let scaled = |counts, topic: &str, in_bytes: bool| {
        Some(if in_bytes { times(counts, mean_bytes(hosted, &state.topic(topic)?)) } else { counts })
    };
    match counter {
        Counter::Stored { topic, in_bytes } => scaled(stored(&state.topic(topic)?), topic, *in_bytes),
        Counter::Consumed { topic, consumer_group, in_bytes } => {
            scaled(consumed(topic, consumer_group)?, topic, *in_bytes)
        }
        Counter::Retried { topic, consumer_group } => {
            state.topic(topic).and(state.consumer_group(consumer_group))?;
            Some(state.topic(&retry_topic(consumer_group)).as_ref().map(stored).unwrap_or_default())
        }
        Counter::AllStored => {
            let topics = state.topics_with_messages().into_iter().filter_map(|id| state.topic_by_id(id));
            Some(topics.map(|topic| stored(&topic)).fold(Default::default(), add))
        }
        Counter::AllConsumed => {
            let each = history.0.keys().filter_map(|(topic, group)| consumed(topic, group));
            Some(each.fold(Default::default(), add))
        }
    }
}

fn add(one: [Count; 3], other: [Count; 3]) -> [Count; 3] {
    let mut sums = one;
    for (sum, more) in sums.iter_mut().zip(other) {
        *sum = Count { sum: sum.sum + more.sum, per_s: sum.per_s + more.per_s };
    }
    sums
}

fn times(counted: [Count; 3], bytes: f64) -> [Count; 3] {
    counted.map(|of| Count { sum: (of.sum as f64 * bytes) as u64, per_s: of.per_s * bytes })
}

/// The messages ever stored in the queues and lite topics that a consumer group reads.
pub fn ever_offered(hosted: &HostedGroup, group: ConsumerGroupId, topic: &TopicView) -> u64 {
    queues_read(hosted, group, topic).map(|(_, range)| range.end).sum()
}

/// Where the consumptions started that `history` lacks. A group that consumes by leases starts at the oldest message or
/// at its start time. Any other chooses its start, so only the messages stored since the last sample count for it.
pub fn starts<'a>(
    hosted: &HostedGroup,
    history: &History,
    now: UnixMillis,
    consumptions: impl Iterator<Item = &'a Consumption>,
) -> Vec<(Consumption, u64)> {
    let (state, Some(sampled)) = (hosted.state(), history.1) else { return Vec::new() };
    let sampled = UnixMillis(now.get().saturating_sub(sampled.elapsed().as_millis() as u64 + 1));
    let start = |consumption: &Consumption| {
        let (topic, group) = (state.topic(&consumption.0)?, state.consumer_group(&consumption.1)?.id);
        let since = if state.group_mode(group) == GroupMode::Leases {
            state.group_start(group)
        } else {
            Some(sampled)
        };
        let first = |(queue, range): (QueueId, Range<u64>)| {
            since.and_then(|since| state.offset_at(topic.id, queue, since)).map_or(range.start, |at| at.get())
        };
        Some((consumption.clone(), queues_read(hosted, group, &topic).map(first).sum()))
    };
    consumptions.filter(|of| !history.0.contains_key(*of)).filter_map(start).collect()
}

fn queues(hosted: &HostedGroup, topic: &TopicView) -> impl Iterator<Item = (QueueId, Range<u64>)> {
    (0u32..).map(QueueId).zip(hosted.state().queue_ranges(topic.id).unwrap_or_default())
}

fn queues_read(
    hosted: &HostedGroup,
    group: ConsumerGroupId,
    topic: &TopicView,
) -> impl Iterator<Item = (QueueId, Range<u64>)> {
    queues(hosted, topic).chain(hosted.state().lite_topics_read(group, topic.id))
}

fn stored_within(hosted: &HostedGroup, topic: &TopicView, now: UnixMillis) -> [Count; 3] {
    WINDOWS_MS.map(|window_ms| {
        let since = UnixMillis(now.get().saturating_sub(window_ms));
        let of_queue = |(queue, range): (QueueId, Range<u64>)| {
            let first = hosted.state().offset_at(topic.id, queue, since)?;
            Some(range.end.saturating_sub(first.get()))
        };
        let lite_topics = hosted.state().lite_topics_used_since(topic.id, since);
        let sum: u64 = queues(hosted, topic).chain(lite_topics).filter_map(of_queue).sum();
        Count { sum, per_s: sum as f64 * 1000.0 / window_ms as f64 }
    })
}

fn mean_bytes(hosted: &HostedGroup, topic: &TopicView) -> f64 {
    let ranges = hosted.state().queue_ranges(topic.id).unwrap_or_default();
    let last = (0u32..).zip(ranges).flat_map(|(queue, range)| {
        let from = range.end.saturating_sub(u64::from(SIZE_SAMPLES)).max(range.start);
        hosted.state().spans_within(topic.id, QueueId(queue), from..range.end, Isolation::Committed)
    });
    let sizes = last.filter(|span| span.record_bytes > 0);
    let sizes: Vec<u32> = sizes.map(|span| span.record_bytes / (span.position() + span.count)).collect();
    sizes.iter().copied().map(f64::from).sum::<f64>() / sizes.len().max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_minute_is_counted_from_its_first_sample_and_deleted_groups_are_dropped() {
        let consumption = || ("orders".to_owned(), "billing".to_owned());
        let mut history = History::default();
        for consumed in (0..100).map(|sample| sample * 20) {
            history.add(Instant::now(), [(consumption(), consumed)].into_iter());
            tokio::time::advance(Duration::from_secs(10)).await;
        }
        let [minute, hour, day] = history.since(&consumption(), Instant::now(), 2_000);
        assert_eq!((minute, hour.sum, day.sum), (Count { sum: 140, per_s: 2.0 }, 2_000, 2_000));
        assert_eq!(history.since(&consumption(), Instant::now(), 1)[0].sum, 0, "it was reset");
        history.add(Instant::now(), std::iter::empty());
        assert_eq!(history.since(&consumption(), Instant::now(), 2_000), <[Count; 3]>::default());
    }
}
