//! The lag of consumer groups, merged over the broker groups.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ledgermq_common::names::{excerpt, retry_topic};
use ledgermq_common::{ConsumerGroupName, GroupName};
use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::inspection::{Kind, ReadStats, Subscription};

use super::survey::{Survey, inspection};
use super::{add_lag, add_rates, lag_messages};
use crate::names::topic_name;
use crate::topics::no_such_topic;
use crate::{Cluster, Error, Result};

/// Of one consumer group in a response.
const TOPICS_MAX: usize = 1_000;

/// A consumer group and a topic.
type Key = (String, String);

#[derive(Default)]
pub struct Stats {
    pub topics: BTreeMap<String, wire::TopicStats>,
    pub consumer_groups: BTreeMap<String, wire::ConsumerGroupStats>,
    lags: BTreeMap<Key, wire::TopicLag>,
    queues: Vec<wire::QueueLag>,
    /// One of `lags` is that of a partition group.
    has_partition_group: bool,
}

impl Stats {
    /// A consumer group that has consumed a topic in one broker group also has a lag in the others, which do not
    /// know that yet. A second step asks them for it, and asks all of them for the lag of partition groups, whose
    /// offsets the home group has returned.
    pub async fn read(survey: &mut Survey<'_>, request: ReadStats) -> Result<Self> {
        let mut stats = Self::default();
        let (with_age, with_queues) = (request.with_age, request.with_queues);
        let mut reported: BTreeMap<GroupName, BTreeSet<Key>> = BTreeMap::new();
        let mut parts = survey.inspect(Kind::ReadStats(request)).await?;
        let committed =
            parts.iter_mut().flat_map(|(_, part)| std::mem::take(&mut part.partition_subscriptions));
        let committed: BTreeMap<Key, Subscription> =
            committed.map(|of| ((of.consumer_group.clone(), of.topic.clone()), of)).collect();
        for (group, mut part) in parts {
            // In its topics, a partition group takes the place of a consumer group of the same name.
            part.lags.retain(|lag| !committed.contains_key(&key(lag)));
            part.queues.retain(|_| committed.is_empty());
            if part.truncated {
                let reason = "the page has too many subscriptions to count; request a smaller page";
                survey.failures.insert(group, Error::overloaded(reason));
            } else {
                reported.insert(group, part.lags.iter().map(key).collect());
            }
            stats.add(part);
        }
        let missing = |group: &GroupName| {
            let known = reported.get(group)?;
            let missing = stats.lags.keys().filter(|key| !known.contains(*key)).cloned();
            let missing = missing.map(|(consumer_group, topic)| Subscription {
                topic,
                consumer_group,
                ..Default::default()
            });
            let subscriptions = missing.chain(committed.values().cloned()).collect();
            let request = ReadStats { subscriptions, with_age, with_queues, ..ReadStats::default() };
            (!request.subscriptions.is_empty()).then(|| inspection(Kind::ReadStats(request)))
        };
        let parts: Vec<(GroupName, wire::Inspected)> = survey.ask(missing).await?;
        parts.into_iter().for_each(|(_, part)| stats.add(part));
        for (key, of) in &committed {
            if let Some(lag) = stats.lags.get_mut(key) {
                lag.rates.get_or_insert_default().messages_out = of.messages_per_second;
            }
        }
        stats.has_partition_group = !committed.is_empty();
        stats.sum_up();
        Ok(stats)
    }

    fn add(&mut self, part: wire::Inspected) {
        for topic in part.topics {
            let sum = self.topics.entry(topic.name.clone()).or_default();
            (sum.name, sum.message_type) = (topic.name, topic.message_type);
            sum.queues += topic.queues;
            sum.groups.extend(topic.groups);
            sum.messages += topic.messages;
            add_rates(&mut sum.rates, topic.rates);
        }
        for group in part.consumer_groups {
            let sum = self.consumer_groups.entry(group.name.clone()).or_default();
            sum.name = group.name;
            sum.fifo |= group.fifo;
            sum.by_offsets |= group.by_offsets;
            sum.is_partition_group |= group.is_partition_group;
            sum.members = sum.members.max(group.members);
            sum.dead_letters += group.dead_letters;
            sum.lag.get_or_insert_default();
            sum.rates.get_or_insert_default();
        }
        for lag in part.lags {
            let sum = self.lags.entry(key(&lag)).or_default();
            (sum.consumer_group, sum.topic) = (lag.consumer_group, lag.topic);
            sum.queues += lag.queues;
            add_lag(&mut sum.lag, lag.lag);
            add_rates(&mut sum.rates, lag.rates);
        }
        self.queues.extend(part.queues);
    }

    fn sum_up(&mut self) {
        for lag in self.lags.values() {
            if let Some(topic) = self.topics.get_mut(&lag.topic) {
                topic.consumer_groups += 1;
                topic.max_lag = topic.max_lag.max(lag_messages(lag.lag));
            }
            if let Some(group) = self.consumer_groups.get_mut(&lag.consumer_group) {
                group.topics += 1;
                add_lag(&mut group.lag, lag.lag);
                let outgoing =
                    lag.rates.map(|rates| wire::Rates { messages_in: 0.0, bytes_in: 0.0, ..rates });
                add_rates(&mut group.rates, outgoing);
            }
        }
    }
}

fn key(lag: &wire::TopicLag) -> Key {
    (lag.consumer_group.clone(), lag.topic.clone())
}

pub async fn show(cluster: &Cluster, request: wire::ShowConsumerLagRequest) -> Result<wire::ConsumerLag> {
    let wire::ShowConsumerLagRequest { consumer_group, topic } = request;
    check_consumer_group(&consumer_group)?;
    let mut read =
        ReadStats { consumer_groups: vec![consumer_group.clone()], with_age: true, ..Default::default() };
    let only = if topic.is_empty() { None } else { Some(topic_name(&topic)?) };
    if only.is_some() {
        cluster.edge().guard().authorize_unless_denied(cluster.context(), [Intent::InspectTopic(&topic)])?;
        (read.topics, read.with_queues) = (vec![topic.clone()], true);
        read.subscriptions =
            vec![Subscription { topic, consumer_group: consumer_group.clone(), ..Default::default() }];
    }
    let mut survey = Survey::new(cluster)?;
    let mut stats = Stats::read(&mut survey, read).await?;
    let found = stats.consumer_groups.remove(&consumer_group);
    if survey.failures.is_empty() {
        if let Some(topic) = only.filter(|_| stats.topics.is_empty()) {
            return Err(no_such_topic(&topic));
        }
        if found.is_none() {
            return Err(Error::not_found(format!("there is no consumer group {}", excerpt(&consumer_group))));
        }
    }
    let mut topics: Vec<wire::TopicLag> = stats.lags.into_values().collect();
    topics.sort_by_key(|topic| Reverse(lag_messages(topic.lag)));
    topics.truncate(TOPICS_MAX);
    topics.sort_by(|a, b| a.topic.cmp(&b.topic));
    let found =
        found.unwrap_or_else(|| wire::ConsumerGroupStats { name: consumer_group, ..Default::default() });
    Ok(wire::ConsumerLag {
        consumer_group: Some(found),
        topics,
        queues: stats.queues,
        unavailable: survey.unavailable(),
    })
}

/// A partial sum would make an autoscaler stop consumers during an outage, so every broker group must respond.
pub async fn backlog(cluster: &Cluster, request: wire::ShowBacklogRequest) -> Result<wire::Backlog> {
    let wire::ShowBacklogRequest { topic, consumer_group } = request;
    let name = topic_name(&topic)?;
    check_consumer_group(&consumer_group)?;
    let retries = retry_topic(&consumer_group);
    let subscription = |topic: &str| Subscription {
        topic: topic.to_owned(),
        consumer_group: consumer_group.clone(),
        ..Default::default()
    };
    let read = ReadStats {
        topics: vec![topic.clone()],
        consumer_groups: vec![consumer_group.clone()],
        subscriptions: vec![subscription(&topic), subscription(&retries)],
        ..ReadStats::default()
    };
    // `Sub` permits this call even where a rule denies `Get`, which would otherwise hide the lag.
    let cluster = cluster.as_node();
    let mut survey = Survey::until_deadline(&cluster)?;
    let mut stats = Stats::read(&mut survey, read).await?;
    if let Some((_, error)) = survey.failures.pop_first() {
        return Err(error);
    }
    let of_topic = stats
        .lags
        .remove(&(consumer_group.clone(), topic))
        .ok_or_else(|| Error::not_found(format!("there is no topic {}", excerpt(name.as_str()))))?;
    let lag = of_topic.lag.unwrap_or_default();
    Ok(wire::Backlog {
        ready: lag.ready,
        in_flight: lag.in_flight,
        queues: of_topic.queues,
        by_offsets: stats.has_partition_group || stats.consumer_groups.values().any(|group| group.by_offsets),
        retries: stats.lags.get(&(consumer_group, retries)).map_or(0, |of| lag_messages(of.lag)),
    })
}

fn check_consumer_group(name: &str) -> Result<()> {
    ConsumerGroupName::parse(name).map(drop).map_err(|error| Error::invalid_argument(error.to_string()))
}
