//! Ending messages of one queue for one consumer group.
//!
//! | Consumer group | Step |
//! |---|---|
//! | of Kafka | a reset of the partition that only goes forward |
//! | any other | one command, which ends exactly the named messages |
//! | any other, below feature level 5 | a reset too; it is rejected if it would deliver later messages again |

use ledgermq_common::GroupName;
use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::reset_offsets_request::To;

use super::{no_such_queue, queue_of_partition};
use crate::monitoring::lag;
use crate::names::topic_name;
use crate::{Cluster, Error, ErrorKind, Result, messages, topics};

enum Step {
    Skip(GroupName, wire::SkipInQueue),
    Reset(wire::ResetOffsetsRequest),
}

pub async fn preview(cluster: &Cluster, request: wire::SkipMessagesRequest) -> Result<wire::SkippedMessages> {
    Ok(plan(cluster, request).await?.0)
}

pub async fn skip(cluster: &Cluster, request: wire::SkipMessagesRequest) -> Result<wire::SkippedMessages> {
    if request.through.is_none() {
        return Err(Error::invalid_argument(
            "through: specify the offset of the last message to skip; a preview has it",
        ));
    }
    let (first, created_ms) = (request.first, request.created_ms);
    let (skipped, step) = plan(cluster, request).await?;
    if skipped.created_ms != created_ms {
        return Err(Error::failed_precondition(format!(
            "created_ms is {created_ms}, but the topic was created at {}; preview the skip again",
            skipped.created_ms
        )));
    }
    if let Some(present) = skipped.first.as_ref().filter(|present| present.offset < first) {
        return Err(Error::failed_precondition(format!(
            "first is {first}, but the consumer group has gone back to offset {}; preview the skip again",
            present.offset
        )));
    }
    match step {
        Some(Step::Skip(group, skip)) => cluster.operate(&group, Operation::SkipInQueue(skip)).await?,
        Some(Step::Reset(reset)) if skipped.again > 0 => {
            return Err(Error::failed_precondition(format!(
                "below feature level 5 a skip is a reset, which would deliver {} later messages to {} again; run \
                 `ledgermq admin cluster upgrade`, let the message become a dead letter, or accept the duplicates with \
                 `ledgermq admin group reset`",
                skipped.again, reset.consumer_group
            )));
        }
        Some(Step::Reset(reset)) => drop(messages::reset_offsets(cluster, reset).await?),
        None => {}
    }
    Ok(skipped)
}

/// There is no step if the consumer group has passed the message.
async fn plan(
    cluster: &Cluster,
    request: wire::SkipMessagesRequest,
) -> Result<(wire::SkippedMessages, Option<Step>)> {
    let wire::SkipMessagesRequest { consumer_group, topic, group, queue, partition, through, .. } = request;
    topic_name(&topic)?;
    let intents = [Intent::UpdateTopic(&topic), Intent::InspectTopic(&topic)];
    cluster.edge().guard().authorize_unless_denied(cluster.context(), intents)?;
    let (group, queue) = match partition {
        None => (cluster.group(&group)?, queue),
        Some(partition) if group.is_empty() => queue_of_partition(cluster, &topic, partition).await?,
        Some(_) => return Err(Error::invalid_argument("partition: specify it without a group and a queue")),
    };
    let node = cluster.as_node();
    let lag = lag_in(&node, &consumer_group, &topic, &group, queue).await?;
    check_reader(&node, &consumer_group, &topic, &group).await?;
    let shown = topics::show(&node, wire::ShowTopicRequest { name: topic.clone() }).await?;
    let created_ms = shown.topic.ok_or_else(Error::wrong_response)?.created_ms;
    let (first, end) = (first_message(&node, &topic, &group, &lag).await?, lag.max_offset);
    let through = match through {
        Some(through) if through >= end => {
            let why = format!(
                "through is {through}; the messages of queue {group}:{queue} end before offset {end}"
            );
            return Err(Error::invalid_argument(why));
        }
        None if first >= end => {
            let why = format!("consumer group {consumer_group} has consumed all of queue {group}:{queue}");
            return Err(Error::failed_precondition(why));
        }
        through => through.unwrap_or(first),
    };
    let place = |offset| wire::Place { group: group.to_string(), queue, offset };
    let skipped = (through + 1).saturating_sub(first);
    let effect = wire::SkippedMessages { first: Some(place(first)), through, skipped, again: 0, created_ms };
    if skipped == 0 {
        return Ok((effect, None));
    }
    if node.partition_group_in(&consumer_group, &topic).await?.is_none() {
        let (consumer_group, topic) = (consumer_group.clone(), topic.clone());
        let skip = wire::SkipInQueue { consumer_group, topic, queue, first, through, only_count: false };
        let count = Operation::SkipInQueue(wire::SkipInQueue { only_count: true, ..skip.clone() });
        match node.operate(&group, count).await {
            Ok(wire::SkippedInQueue { messages }) => {
                return Ok((
                    wire::SkippedMessages { skipped: messages, ..effect },
                    Some(Step::Skip(group, skip)),
                ));
            }
            Err(error) if error.kind == ErrorKind::Unsupported => {}
            Err(error) => return Err(error),
        }
    }
    let reset = wire::ResetOffsetsRequest {
        consumer_group,
        topic,
        to: Some(To::Place(place(through + 1))),
        reset_id: 0,
    };
    let again = messages::preview_reset(cluster, reset.clone()).await?.again;
    Ok((wire::SkippedMessages { again, ..effect }, Some(Step::Reset(reset))))
}

/// A skip would give the consumer group a position in a topic that was named by mistake.
async fn check_reader(cluster: &Cluster, consumer_group: &str, topic: &str, group: &GroupName) -> Result<()> {
    let request =
        wire::ShowConsumerLagRequest { consumer_group: consumer_group.to_owned(), topic: String::new() };
    let shown = lag::show(cluster, request).await?;
    let count = shown.consumer_group.map_or(0, |group| group.topics as usize);
    let is_complete = shown.unavailable.is_empty() && count <= shown.topics.len();
    if !is_complete || shown.topics.iter().any(|of| of.topic == topic) {
        return Ok(());
    }
    // Broadcasting consumers commit no offsets.
    let subscribed = wire::ShowProgress {
        consumer_group: consumer_group.to_owned(),
        topic: topic.to_owned(),
        with_subscribers: true,
        ..Default::default()
    };
    let progress: wire::ProgressPage = cluster.operate(group, Operation::ShowProgress(subscribed)).await?;
    if progress.queues.is_empty() {
        return Err(Error::failed_precondition(format!(
            "consumer group {consumer_group} has no position in topic {topic}, and no running member subscribes to it; \
             if it broadcasts, start a member, and otherwise give it a position with `ledgermq admin group reset`"
        )));
    }
    Ok(())
}

async fn lag_in(
    cluster: &Cluster,
    consumer_group: &str,
    topic: &str,
    group: &GroupName,
    queue: u32,
) -> Result<wire::QueueLag> {
    let request =
        wire::ShowConsumerLagRequest { consumer_group: consumer_group.to_owned(), topic: topic.to_owned() };
    let shown = lag::show(cluster, request).await?;
    // The home group has the offsets of partition groups.
    let needed = [group.to_string(), cluster.home()?.to_string()];
    if let Some(missing) = shown.unavailable.into_iter().find(|missing| needed.contains(&missing.group)) {
        return Err(Error::deadline_exceeded(missing.reason));
    }
    let found = shown.queues.into_iter().find(|of| (of.group.as_str(), of.queue) == (group.as_str(), queue));
    found.ok_or_else(|| no_such_queue(topic, group, queue))
}

/// The offset of a consumer group may be at a transaction marker, or in a gap that compaction has left.
async fn first_message(
    cluster: &Cluster,
    topic: &str,
    group: &GroupName,
    lag: &wire::QueueLag,
) -> Result<u64> {
    let scan = wire::ScanBodies {
        topic: topic.to_owned(),
        to_ms: u64::MAX,
        queue: lag.queue,
        offset: lag.offset,
        max: 1,
        max_searched: 1,
        ..Default::default()
    };
    let step: wire::ScannedBodies = match cluster.operate(group, Operation::ScanBodies(scan)).await {
        // A message that cannot be read is a reason to skip it.
        Err(error) if error.kind == ErrorKind::Internal => return Ok(lag.offset),
        step => step?,
    };
    Ok(step.first.filter(|first| first.queue == lag.queue).map_or(lag.offset, |first| first.offset))
}
