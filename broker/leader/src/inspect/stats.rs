//! The second step of a list: the sizes, rates and lag of named topics and consumer groups.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::inspected::Sample;
use ledgermq_proto::admin::inspection::{ReadStats, Subscription};
use ledgermq_state::{ConsumerGroupId, GroupMode, QueueLag, TopicId, TopicView};

use super::Inspector;
use crate::coordinator::members;
use crate::kafka::partition_groups::{lag as partition_lag, losses as partition_losses};
use crate::kernel::Kernel;
use crate::traffic::rates_in;

/// Of one response. Beyond it the response is marked as truncated.
const SUBSCRIPTIONS_MAX: usize = 50_000;
/// Of one subscription; those with the greatest lag are listed.
const QUEUES_MAX: usize = 1_000;

pub(super) fn read(inspector: &Inspector, request: &ReadStats) -> wire::Inspected {
    let (state, current) = (&inspector.kernel.state, inspector.history.current(inspector.kernel.now()));
    let topics: Vec<TopicView> = request.topics.iter().filter_map(|name| state.topic(name)).collect();
    let mut read = wire::Inspected {
        topics: topics.iter().map(|topic| of_topic(&inspector.kernel, topic, &current)).collect(),
        consumer_groups: request
            .consumer_groups
            .iter()
            .filter_map(|name| of_group(inspector, name))
            .collect(),
        ..wire::Inspected::default()
    };
    let topic_ids: BTreeSet<TopicId> = topics.iter().map(|topic| topic.id).collect();
    let mut selected: BTreeSet<(String, TopicId)> = BTreeSet::new();
    if !request.consumer_groups.is_empty() {
        for group in request.consumer_groups.iter().filter_map(|name| state.consumer_group(name)) {
            let consumed = state.topics_with_offsets(group.id).into_iter();
            let consumed = consumed.filter(|topic| request.topics.is_empty() || topic_ids.contains(topic));
            let room = (SUBSCRIPTIONS_MAX + 1).saturating_sub(selected.len());
            selected.extend(consumed.take(room).map(|topic| (group.name.clone(), topic)));
        }
    } else if !topic_ids.is_empty() {
        let of_topics = state.subscriptions().filter(|(_, topic)| topic_ids.contains(topic));
        let named =
            of_topics.filter_map(|(group, topic)| Some((state.consumer_group_by_id(group)?.name, topic)));
        selected.extend(named.take(SUBSCRIPTIONS_MAX + 1));
    }
    let named = request.subscriptions.iter();
    selected.extend(named.filter_map(|of| Some((of.consumer_group.clone(), state.topic(&of.topic)?.id))));
    (read.partition_subscriptions, read.truncated) = partition_subscriptions(inspector, request);
    read.truncated |= selected.len() > SUBSCRIPTIONS_MAX;
    let committed = request.subscriptions.iter().filter(|of| !of.committed.is_empty());
    let committed: BTreeMap<_, _> =
        committed.map(|of| ((of.consumer_group.clone(), of.topic.clone()), &of.committed)).collect();
    for (consumer_group, topic) in selected.into_iter().take(SUBSCRIPTIONS_MAX) {
        let Some(topic) = state.topic_by_id(topic) else { continue };
        let committed = committed.get(&(consumer_group.clone(), topic.name.clone()));
        let group =
            state.consumer_group(&consumer_group).filter(|_| committed.is_none()).map(|group| group.id);
        if let Some(committed) = committed {
            read.findings.extend(partition_losses::overtaken(
                &inspector.kafka,
                &consumer_group,
                &topic,
                committed,
            ));
        }
        let queues = match committed {
            Some(committed) => partition_lag::queue_lags(&inspector.kernel, topic.id, committed),
            None => state.queue_lags(group, topic.id, inspector.kernel.now()),
        };
        let queues: Vec<wire::QueueLag> = queues
            .iter()
            .map(|queue| of_queue(&inspector.kernel, topic.id, queue, request.with_age))
            .collect();
        let lags = || queues.iter().filter_map(|queue| queue.lag);
        let lag = wire::Lag {
            ready: lags().map(|lag| lag.ready).sum(),
            in_flight: lags().map(|lag| lag.in_flight).sum(),
            age_ms: lags().map(|lag| lag.age_ms).max().unwrap_or(0),
        };
        if request.with_queues {
            read.queues.extend(most_behind(queues, topic.settings.queues));
        }
        read.lags.push(wire::TopicLag {
            queues: topic.read_queues(),
            lag: Some(lag),
            rates: Some(
                rates_in(&current, Some(topic.id), Some(group.unwrap_or_default())).unwrap_or_default(),
            ),
            topic: topic.name,
            consumer_group,
        });
    }
    read
}

/// The subscriptions of partition groups that the request selects, and whether there are more.
fn partition_subscriptions(inspector: &Inspector, request: &ReadStats) -> (Vec<Subscription>, bool) {
    let mut groups: BTreeSet<String> = request.consumer_groups.iter().cloned().collect();
    if groups.is_empty() {
        groups.extend(
            request.topics.iter().flat_map(|topic| inspector.kernel.state.partition_groups_of(topic)),
        );
    }
    partition_lag::subscriptions(
        &inspector.kafka,
        &Vec::from_iter(groups),
        &request.topics,
        SUBSCRIPTIONS_MAX,
    )
}

/// The first `max` subscriptions of all partition groups.
pub(super) fn all_partition_subscriptions(inspector: &Inspector, max: usize) -> Vec<Subscription> {
    let groups =
        inspector.kernel.state.partition_groups_after("", max).into_iter().map(|(header, _)| header.name);
    partition_lag::subscriptions(&inspector.kafka, &Vec::from_iter(groups), &[], max).0
}

pub(super) fn partition_lags(kernel: &Kernel, topic: TopicId, of: &Subscription) -> Vec<QueueLag> {
    partition_lag::queue_lags(kernel, topic, &of.committed)
}

pub(super) fn lag_messages(kernel: &Kernel, group: ConsumerGroupId, topic: TopicId) -> u64 {
    // The time only divides the lag into ready and in flight.
    kernel.state.queue_lags(Some(group), topic, Default::default()).iter().map(QueueLag::messages).sum()
}

/// The age of the oldest message of the queue that is not consumed.
pub(super) fn age_ms(kernel: &Kernel, topic: TopicId, lag: &QueueLag) -> u64 {
    if lag.messages() == 0 {
        return 0;
    }
    let local = || Some(kernel.state.range(topic, lag.queue, lag.first_open, 1).first()?.1.stored_at);
    let oldest = kernel.state.estimated_store_time(topic, lag.queue, lag.first_open.get()).or_else(local);
    oldest.map_or(0, |at| kernel.now().saturating_ms_since(at))
}

fn of_topic(kernel: &Kernel, topic: &TopicView, current: &Sample) -> wire::TopicStats {
    wire::TopicStats {
        name: topic.name.clone(),
        message_type: topic.settings.message_type.number().into(),
        queues: topic.read_queues(),
        groups: vec![kernel.name.to_string()],
        messages: kernel.state.retained_messages(topic.id),
        rates: Some(rates_in(current, Some(topic.id), None).unwrap_or_default()),
        ..wire::TopicStats::default()
    }
}

/// `None` if the consumer group neither exists nor has left dead letters.
fn of_group(inspector: &Inspector, name: &str) -> Option<wire::ConsumerGroupStats> {
    let (group, dead_letters) =
        (inspector.kernel.state.consumer_group(name), inspector.kernel.state.open_dead_letters(name));
    let partition_group = inspector.kernel.state.partition_group(name);
    (group.is_some() || dead_letters > 0 || partition_group.is_some()).then(|| wire::ConsumerGroupStats {
        name: name.to_owned(),
        fifo: group.as_ref().is_some_and(|group| group.settings.fifo),
        by_offsets: group.as_ref().map_or(partition_group.is_some(), |group| {
            inspector.kernel.state.group_mode(group.id) == GroupMode::Offsets
        }),
        members: members::count(&inspector.coordinator, name)
            + partition_group.as_ref().map_or(0, |of| of.members.len() as u32),
        is_partition_group: partition_group.is_some(),
        dead_letters,
        ..wire::ConsumerGroupStats::default()
    })
}

fn of_queue(kernel: &Kernel, topic: TopicId, lag: &QueueLag, with_age: bool) -> wire::QueueLag {
    let age_ms = if with_age { age_ms(kernel, topic, lag) } else { 0 };
    wire::QueueLag {
        group: kernel.name.to_string(),
        queue: lag.queue.get(),
        min_offset: lag.range.start,
        max_offset: lag.range.end,
        offset: lag.first_open.get(),
        lag: Some(wire::Lag { ready: lag.ready, in_flight: lag.in_flight, age_ms }),
    }
}

/// Omits lite topics, whose queue numbers follow the `stored` queues.
fn most_behind(mut queues: Vec<wire::QueueLag>, stored: u32) -> Vec<wire::QueueLag> {
    queues.retain(|queue| queue.queue < stored);
    queues.sort_by_key(|queue| Reverse(queue.lag.map(|lag| lag.ready + lag.in_flight)));
    queues.truncate(QUEUES_MAX);
    queues.sort_by_key(|queue| queue.queue);
    queues
}
