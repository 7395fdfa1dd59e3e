//! Where a partition group is in a topic: resets, and whether it has consumed a message.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{GroupName, QueueId};
use ledgermq_edge::kafka::partition_groups::{Request, Response, next_request_id};
use ledgermq_edge::metadata::catalog::{Partition, PartitionedTopic};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::{GroupRequest, GroupResponse, OffsetQuery, OffsetRequest};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::partition_group_operation::{Commit, Member};
use ledgermq_proto::admin::reset_offsets_request::To;
use ledgermq_proto::admin::show_topic_response::Queue;

use super::has_members;
use crate::codes::{HELD_BACK_FACT, MessageState};
use crate::names::topic_name;
use crate::{Cluster, Error, Result};

/// Searches by time that are in flight together.
const SEARCHES_MAX: usize = 64;

/// What a reset does to one partition.
struct Move {
    partition: u32,
    to: u64,
    queue: Queue,
}

/// By partition. `group` has the offsets of one topic.
fn committed(group: &wire::PartitionGroup) -> BTreeMap<u32, u64> {
    let partitions = group.offsets.iter().flat_map(|of| &of.partitions);
    partitions.filter_map(|of| Some((of.partition, u64::try_from(of.offset).ok()?))).collect()
}

pub(crate) async fn reset(
    cluster: &Cluster,
    group: &wire::PartitionGroup,
    request: &wire::ResetOffsetsRequest,
) -> Result<wire::ResetOffsetsResponse> {
    let (topic, moves) = plan(cluster, group, request).await?;
    let offset = |of: &Move| wire::PartitionOffset {
        topic,
        partition: of.partition,
        offset: of.to.cast_signed(),
        metadata: String::new(),
    };
    let commit = Commit {
        member: Some(Member { generation: -1, ..Member::default() }),
        offsets: moves.iter().map(offset).collect(),
        request: Some(next_request_id()),
    };
    match cluster.partition_group_call(&group.name, Request::Reset(commit)).await? {
        Response::Done(done) => match done.items().find(|item| *item != wire::GroupRefusal::None) {
            None => Ok(wire::ResetOffsetsResponse { queues: moves.len() as u32 }),
            Some(refusal) => Err(Error::failed_precondition(format!(
                "not all offsets of {} were reset: {}",
                group.name,
                refusal.as_str_name()
            ))),
        },
        Response::Refusal(_) => Err(has_members(&group.name)),
        _ => Err(Error::wrong_response()),
    }
}

pub(crate) async fn preview(
    cluster: &Cluster,
    group: &wire::PartitionGroup,
    request: &wire::ResetOffsetsRequest,
) -> Result<wire::ResetPreview> {
    let ((_, moves), committed) = (plan(cluster, group, request).await?, committed(group));
    let again = |of: &Move| {
        committed.get(&of.partition).map_or(0, |at| of.queue.max_offset.min(*at).saturating_sub(of.to))
    };
    let first_stored = moves.iter().filter_map(|of| of.queue.first_stored_ms).min();
    Ok(wire::ResetPreview {
        queues: moves.len() as u32,
        ready: moves.iter().map(|of| of.queue.max_offset.saturating_sub(of.to)).sum(),
        again: moves.iter().map(again).sum(),
        from_ms: first_stored.filter(|_| matches!(request.to, Some(To::Beginning(_)))),
    })
}

/// Returns the topic's number in the catalog, and the partitions that move.
async fn plan(
    cluster: &Cluster,
    group: &wire::PartitionGroup,
    request: &wire::ResetOffsetsRequest,
) -> Result<(u32, Vec<Move>)> {
    cluster
        .edge()
        .guard()
        .authorize_unless_denied(cluster.context(), [Intent::UpdateTopic(&request.topic)])?;
    let to = request
        .to
        .as_ref()
        .ok_or_else(|| Error::invalid_argument("to: specify the beginning, the end, a time or a position"))?;
    // Members keep their positions in memory, and would overwrite the reset.
    if group.member_count > 0 {
        return Err(has_members(&group.name));
    }
    let topic = cluster.partitioned_topic(&topic_name(&request.topic)?).await?;
    let mut queues: BTreeMap<(GroupName, u32), Queue> = BTreeMap::new();
    for group in topic.queues().into_keys() {
        let of_group = cluster.queues(&group, &request.topic).await?;
        queues.extend(of_group.into_iter().map(|queue| ((group.clone(), queue.id), queue)));
    }
    let is_selected = |partition: &Partition<'_>| match to {
        To::Place(place) => {
            (partition.group.as_str(), partition.queue.get()) == (place.group.as_str(), place.queue)
        }
        _ => true,
    };
    let mut selected = Vec::new();
    for partition in topic.partitions().filter(is_selected) {
        selected.extend(
            queues.remove(&(partition.group.clone(), partition.queue.get())).map(|queue| (partition, queue)),
        );
    }
    if selected.is_empty() {
        return Err(Error::invalid_argument(format!("to: topic {} has no such queue", request.topic)));
    }
    let mut moves = Vec::new();
    for some in selected.chunks(SEARCHES_MAX) {
        let searches: Vec<_> =
            some.iter().map(|(partition, queue)| find(cluster, &topic, *partition, queue, to)).collect();
        moves.extend(try_join_all(searches).await?);
    }
    Ok((topic.number, moves))
}

async fn find(
    cluster: &Cluster,
    topic: &PartitionedTopic,
    partition: Partition<'_>,
    queue: &Queue,
    to: &To,
) -> Result<Move> {
    let (min, max) = (queue.min_offset, queue.max_offset);
    let to = match to {
        To::Beginning(_) => min,
        To::End(_) => max,
        To::Place(place) if (min..=max).contains(&place.offset) => place.offset,
        To::Place(place) => {
            return Err(Error::invalid_argument(format!(
                "offset is {}; the queue has {min}..={max}",
                place.offset
            )));
        }
        To::StoredAtMs(at_ms) => {
            let query = OffsetQuery::At(UnixMillis(*at_ms));
            let request = OffsetRequest { topic: topic.name.clone(), queue: partition.queue, query };
            match cluster.call(partition.group, GroupRequest::Offset(request)).await? {
                GroupResponse::Offset(offset) => offset.get(),
                other => return Err(Error::of_response(other)),
            }
        }
    };
    Ok(Move { partition: partition.index, to, queue: queue.clone() })
}

/// Replaces the explanation of a visible message if the consumer group is a partition group. Returns whether it is.
pub(crate) async fn explain(
    cluster: &Cluster,
    request: &wire::WhyRequest,
    explanation: &mut wire::Explanation,
) -> Result<bool> {
    let (Some(queue), Some(offset)) = (explanation.queue, explanation.offset) else { return Ok(false) };
    let Some(group) = cluster.partition_group_in(&request.consumer_group, &request.topic).await? else {
        return Ok(false);
    };
    let topic = cluster.partitioned_topic(&topic_name(&request.topic)?).await?;
    let partition = topic
        .partitions()
        .find(|of| (of.group.as_str(), of.queue) == (explanation.group.as_str(), QueueId(queue)));
    let group_offset = partition.and_then(|partition| committed(&group).get(&partition.index).copied());
    let state = match group_offset {
        Some(at) if at > offset => MessageState::OffsetCommitted,
        _ if explanation.code == MessageState::BehindTransaction.code() => MessageState::BehindTransaction,
        _ if group.member_count == 0 => MessageState::NoConsumers,
        _ => MessageState::Waiting,
    };
    *explanation = wire::Explanation {
        code: state.code().to_owned(),
        group: std::mem::take(&mut explanation.group),
        queue: Some(queue),
        offset: Some(offset),
        group_offset,
        members: group.member_count,
        ..wire::Explanation::default()
    };
    Ok(true)
}

/// As [`explain`], for the facts of the broker group that has the message.
pub(crate) async fn why(
    cluster: &Cluster,
    request: &wire::WhyRequest,
    part: &mut wire::WhyPart,
) -> Result<()> {
    let position = |name: &str| part.facts.iter().position(|fact| fact.name == name);
    let value = |name: &str| part.facts.get(position(name)?).map(|fact| fact.value.as_str());
    let mut explanation = wire::Explanation {
        code: position(HELD_BACK_FACT).map_or("", |_| MessageState::BehindTransaction.code()).to_owned(),
        group: part.group.clone(),
        queue: value("queue").and_then(|queue| queue.parse().ok()),
        offset: value("offset").and_then(|offset| offset.parse().ok()),
        ..wire::Explanation::default()
    };
    // The later facts are about a RocketMQ consumer group of the same name.
    let of_message = position("visible since").map_or(part.facts.len(), |at| at + 1);
    if !explain(cluster, request, &mut explanation).await?
        || explanation.code == MessageState::BehindTransaction.code()
    {
        return Ok(());
    }
    let fact = |name: &str, value: u64| wire::Fact { name: name.to_owned(), value: value.to_string() };
    part.facts.truncate(of_message);
    part.facts.push(fact("members of the Kafka group", explanation.members.into()));
    part.facts.extend(explanation.group_offset.map(|at| fact("group's offset in the queue", at)));
    part.verdict = match MessageState::parse(&explanation.code) {
        Some(MessageState::OffsetCommitted) => "consumed: the group has committed an offset after it",
        Some(MessageState::NoConsumers) => {
            "it waits: the group has no members, and has not committed an offset after it"
        }
        _ => "it waits: the group has not committed an offset after it",
    }
    .to_owned();
    Ok(())
}
