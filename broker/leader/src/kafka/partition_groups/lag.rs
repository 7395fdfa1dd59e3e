//! The lag of partition groups. The home group has the offsets and the other broker groups the queues, so the offsets
//! travel to each leader as part of a subscription, and that leader counts the messages after them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::{QueueId, QueueOffset};
use ledgermq_edge::Edge;
use ledgermq_edge::request::{CallContext, GroupRequest, GroupResponse};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::inspected::{PartitionLag, PartitionLags};
use ledgermq_proto::admin::inspection::{CommittedQueues, Kind, ReadStats, Subscription};
use ledgermq_state::{Isolation, QueueLag, SpanContent, TopicId, TopicOffsets};
use tokio::time::Instant;

use crate::kafka::Kafka;
use crate::kernel::Kernel;
use crate::kernel::figures::Consumption;

/// The subscriptions whose lag is sampled for metrics and rankings, and their offsets in all.
const SAMPLED_MAX: usize = 10_000;
const OFFSETS_MAX: usize = 500_000;
/// The subscriptions in one sample of the history, which stores their names.
const IN_HISTORY_MAX: usize = 512;
/// A greater lag is reported without reading the index.
const TRAILING_MARKERS_MAX: u64 = 16;
const SAMPLE_WITHIN: Duration = Duration::from_secs(4);

/// A consumer group and a topic.
type Key = (String, String);

#[derive(Default)]
pub(super) struct Sampled {
    at: Option<Instant>,
    /// The sum of the committed offsets, and by how much it grew per second.
    progress: BTreeMap<Key, (u64, f64)>,
    /// Of the broker groups that responded.
    lags: Vec<Consumption>,
    is_complete: bool,
}

impl Sampled {
    fn for_history(&self) -> PartitionLags {
        let mut sums: BTreeMap<(&str, &str), u64> = BTreeMap::new();
        for part in &self.lags {
            *sums.entry((&part.consumer_group, &part.topic)).or_default() += part.ready;
        }
        let active = self.progress.iter().filter_map(|((group, topic), &(committed, rate))| {
            let messages = *sums.get(&(group.as_str(), topic.as_str()))?;
            (messages > 0 || rate > 0.0).then(|| PartitionLag {
                consumer_group: group.clone(),
                topic: topic.clone(),
                messages,
                committed,
                committed_per_second: rate as f32,
            })
        });
        let mut subscriptions: Vec<PartitionLag> = active.collect();
        let truncated = subscriptions.len() > IN_HISTORY_MAX;
        if truncated {
            subscriptions.select_nth_unstable_by_key(IN_HISTORY_MAX, |lag| Reverse(lag.messages));
            subscriptions.truncate(IN_HISTORY_MAX);
            subscriptions.sort_unstable_by(|a, b| key_of(a).cmp(&key_of(b)));
        }
        subscriptions.shrink_to_fit();
        PartitionLags { total: sums.values().sum(), subscriptions, truncated, complete: self.is_complete }
    }
}

/// The order of [`PartitionLags::subscriptions`].
pub(crate) fn key_of(lag: &PartitionLag) -> (&str, &str) {
    (&lag.consumer_group, &lag.topic)
}

/// The last sample, summed over the broker groups. It is incomplete until a new leader has taken one.
pub(crate) fn for_history(kafka: &Kafka) -> Option<PartitionLags> {
    kafka.kernel.state.has_partition_groups().then(|| kafka.partition_groups.lags.lock().for_history())
}

impl Kafka {
    /// The last sample, on the leader of the home group.
    pub(crate) fn partition_group_lags(&self) -> Vec<Consumption> {
        self.partition_groups.lags.lock().lags.clone()
    }
}

/// The subscriptions of these groups in `topics`, or in all topics if that is empty. Also returns whether some were
/// omitted because there are more than `max`, or too many offsets.
pub(crate) fn subscriptions(
    kafka: &Kafka,
    groups: &[String],
    topics: &[String],
    max: usize,
) -> (Vec<Subscription>, bool) {
    let (mut subscriptions, mut offsets) = (Vec::new(), 0);
    for group in groups {
        for of_topic in kafka.kernel.state.committed_partition_offsets(group, topics) {
            offsets += of_topic.partitions.len();
            if subscriptions.len() >= max || offsets > OFFSETS_MAX {
                return (subscriptions, true);
            }
            subscriptions.push(subscription(kafka, group, &of_topic));
        }
    }
    (subscriptions, false)
}

fn subscription(kafka: &Kafka, group: &str, offsets: &TopicOffsets) -> Subscription {
    let entry = &offsets.topic.entry;
    let by_partition: BTreeMap<u32, u64> = offsets
        .partitions
        .iter()
        .filter_map(|of| Some((of.partition, u64::try_from(of.offset).ok()?)))
        .collect();
    let committed = entry.parts.iter().map(|part| {
        let partitions = (0u32..).zip(&entry.partitions).filter(|(_, group)| **group == part.group);
        let offsets = (0u32..)
            .zip(partitions)
            .filter_map(|(queue, (partition, _))| Some((queue, *by_partition.get(&partition)?)));
        CommittedQueues { group_id: part.group, topic_id: part.topic.get(), offsets: offsets.collect() }
    });
    let key = (group.to_owned(), entry.name.clone());
    let messages_per_second =
        kafka.partition_groups.lags.lock().progress.get(&key).map_or(0.0, |(_, rate)| *rate);
    Subscription { consumer_group: key.0, topic: key.1, committed: committed.collect(), messages_per_second }
}

/// The lag in each queue of this broker group. A queue without an offset counts from its first message.
pub(crate) fn queue_lags(kernel: &Kernel, topic: TopicId, committed: &[CommittedQueues]) -> Vec<QueueLag> {
    let here = committed.iter().find(|of| (of.group_id, of.topic_id) == (kernel.id.get(), topic.get()));
    let lags = (0u32..).zip(kernel.state.queue_ranges(topic).unwrap_or_default()).map(|(queue, range)| {
        let offset = here.and_then(|here| here.offsets.get(&queue)).map_or(range.start, |offset| *offset);
        let mut offset = offset.clamp(range.start, range.end);
        if has_only_markers(kernel, topic, QueueId(queue), offset..range.end) {
            offset = range.end;
        }
        QueueLag {
            queue: QueueId(queue),
            first_open: QueueOffset(offset),
            ready: range.end - offset,
            in_flight: 0,
            range,
        }
    });
    lags.collect()
}

/// Many clients commit the offset after their last message, so the marker of its transaction would count as lag for
/// ever, and an autoscaler would never stop the last consumer.
fn has_only_markers(kernel: &Kernel, topic: TopicId, queue: QueueId, offsets: Range<u64>) -> bool {
    let count = offsets.end - offsets.start;
    let is_local = offsets.start >= kernel.state.evicted_end(topic, queue);
    let spans = kernel.state.spans_within(topic, queue, offsets, Isolation::Uncommitted);
    (1..=TRAILING_MARKERS_MAX).contains(&count)
        && is_local
        && spans.take_while(|span| matches!(span.content, SpanContent::Marker(_))).count() as u64 == count
}

pub(super) async fn sample(kafka: Arc<Kafka>, edge: Edge) {
    let Some(cluster) = edge.topology().cluster() else { return };
    let groups =
        kafka.kernel.state.partition_groups_after("", SAMPLED_MAX).into_iter().map(|(header, _)| header.name);
    let groups = Vec::from_iter(groups);
    let (subscriptions, has_more) = subscriptions(&kafka, &groups, &[], SAMPLED_MAX);
    let mut is_complete = !has_more && groups.len() < SAMPLED_MAX;
    if subscriptions.is_empty() {
        *kafka.partition_groups.lags.lock() = Sampled { is_complete, ..Sampled::default() };
        return;
    }
    let at = Instant::now();
    let progress = progress(&kafka.partition_groups.lags.lock(), &subscriptions, at);

    let read = Kind::ReadStats(ReadStats { subscriptions, ..ReadStats::default() });
    let operation = Some(Operation::Inspect(wire::Inspection { kind: Some(read) }));
    let request = GroupRequest::Operation(wire::GroupOperation { operation });
    let context = CallContext::internal(SAMPLE_WITHIN);
    let calls: Vec<_> =
        cluster.groups.keys().map(|group| edge.router().call(group, &context, &request)).collect();
    let mut lags = Vec::new();
    for (group, response) in cluster.groups.keys().zip(join_all(calls).await) {
        let Ok(GroupResponse::Operation(wire::GroupOperationResult {
            result: Some(Answered::Inspected(part)),
        })) = response
        else {
            is_complete = false;
            continue;
        };
        kafka.partition_groups.losses.lock().note(group.as_str(), part.findings, kafka.kernel.now());
        lags.extend(part.lags.into_iter().map(|of| Consumption {
            group: group.to_string(),
            consumer_group: of.consumer_group,
            topic: of.topic,
            ready: of.lag.unwrap_or_default().ready,
            inflight: 0,
            expired_unread: 0,
        }));
    }
    *kafka.partition_groups.lags.lock() = Sampled { at: Some(at), progress, lags, is_complete };
}

fn progress(last: &Sampled, subscriptions: &[Subscription], now: Instant) -> BTreeMap<Key, (u64, f64)> {
    let progress = subscriptions.iter().map(|of| {
        let key = (of.consumer_group.clone(), of.topic.clone());
        let sum = of
            .committed
            .iter()
            .flat_map(|part| part.offsets.values())
            .fold(0, |sum, offset| offset.saturating_add(sum));
        let rate = last.at.zip(last.progress.get(&key)).map_or(0.0, |(at, (before, _))| {
            sum.saturating_sub(*before) as f64 / (now - at).as_secs_f64().max(1.0)
        });
        (key, (sum, rate))
    });
    progress.collect()
}
