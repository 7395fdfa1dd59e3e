//! Offset resets, and searches for messages.

use ledgermq_common::names::excerpt;
use ledgermq_common::{GroupName, QueueId, rocketmq_names};
use ledgermq_edge::request::{GroupRequest, GroupResponse, OffsetQuery, OffsetRequest};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::query_messages_request::By;
use ledgermq_proto::admin::reset_offsets_request::To;
use rand::Rng as _;

use crate::kafka::partition_groups::positions;
use crate::lookup::check_consumer_group;
use crate::names::topic_name;
use crate::paging::next_page;
use crate::{Change, Cluster, Error, ErrorKind, Result, message_search};

/// A broker group gets the operation twice if its leader changes, and consumers may have advanced in between. The
/// reset id makes the second one a no-op. A client that retries the whole call chooses the id itself.
pub async fn reset_offsets(
    cluster: &Cluster,
    mut request: wire::ResetOffsetsRequest,
) -> Result<wire::ResetOffsetsResponse> {
    if let Some(group) = cluster.partition_group_in(&request.consumer_group, &request.topic).await? {
        return positions::reset(cluster, &group, &request).await;
    }
    check_consumer_group(cluster, &request.consumer_group).await?;
    if request.reset_id == 0 {
        request.reset_id = new_reset_id();
    }
    let groups = groups_to_reset(cluster, &request).await?;
    let parts: Vec<wire::ResetOffsetsResponse> =
        cluster.operate_on_hosts(&groups, Operation::ResetOffsets(request.clone())).await?;
    // The generations of a FIFO topic must drain again everywhere. This comes last, because a broker group may
    // have reported a generation as drained while the others were being reset.
    let forget = wire::ForgetDrained { topic: request.topic, consumer_group: request.consumer_group };
    match cluster.operate_on_hosts::<()>(&cluster.groups()?, Operation::ForgetDrained(forget)).await {
        Err(error) if error.kind != ErrorKind::NotFound => Err(error),
        _ => Ok(wire::ResetOffsetsResponse { queues: parts.iter().map(|part| part.queues).sum() }),
    }
}

impl Change {
    /// Resets a consumer group in one broker group, and returns its new offset in each queue.
    pub async fn reset_offsets_in(
        &self,
        group: &GroupName,
        consumer_group: &str,
        topic: &str,
        to: To,
    ) -> Result<Vec<(u32, u64)>> {
        let queues = self.queues(group, topic).await?;
        let topic = topic_name(topic)?;
        self.edge()
            .consumer()
            .check_lite_reset(&self.context().by_this_node(), group.as_str(), &topic)
            .await?;
        let consumer_group = rocketmq_names::consumer_group(consumer_group)
            .map_err(|error| Error::invalid_argument(error.to_string()))?;
        let reset = wire::ResetOffsetsRequest {
            consumer_group: consumer_group.to_string(),
            topic: topic.to_string(),
            to: Some(to),
            reset_id: new_reset_id(),
        };
        self.operate::<()>(group, Operation::ResetOffsets(reset)).await?;
        let mut offsets = Vec::new();
        for queue in queues {
            let query = OffsetQuery::Committed(consumer_group.clone());
            let request = OffsetRequest { topic: topic.clone(), queue: QueueId(queue.id), query };
            if let GroupResponse::Committed(committed) =
                self.call(group, GroupRequest::Offset(request)).await?
            {
                offsets.push((queue.id, committed.offset.unwrap_or_default().get()));
            }
        }
        Ok(offsets)
    }
}

fn new_reset_id() -> u64 {
    rand::rng().random_range(1..=u64::MAX)
}

async fn groups_to_reset(cluster: &Cluster, request: &wire::ResetOffsetsRequest) -> Result<Vec<GroupName>> {
    // The leaders reject an invalid name.
    if let Ok(topic) = topic_name(&request.topic) {
        let broker = if let Some(To::Place(place)) = &request.to { place.group.as_str() } else { "" };
        cluster.edge().consumer().check_lite_reset(&cluster.context().by_this_node(), broker, &topic).await?;
    }
    match &request.to {
        Some(To::Place(place)) => Ok(vec![cluster.group(&place.group)?]),
        Some(_) => cluster.groups(),
        None => Err(Error::invalid_argument("to: specify the beginning, the end, a time or a position")),
    }
}

pub async fn preview_reset(
    cluster: &Cluster,
    request: wire::ResetOffsetsRequest,
) -> Result<wire::ResetPreview> {
    if let Some(group) = cluster.partition_group_in(&request.consumer_group, &request.topic).await? {
        return positions::preview(cluster, &group, &request).await;
    }
    check_consumer_group(cluster, &request.consumer_group).await?;
    let groups = groups_to_reset(cluster, &request).await?;
    let parts: Vec<wire::ResetPreview> =
        cluster.operate_on_hosts(&groups, Operation::PreviewReset(request)).await?;
    Ok(wire::ResetPreview {
        queues: parts.iter().map(|part| part.queues).sum(),
        ready: parts.iter().map(|part| part.ready).sum(),
        again: parts.iter().map(|part| part.again).sum(),
        from_ms: parts.iter().filter_map(|part| part.from_ms).min(),
    })
}

pub async fn query(
    cluster: &Cluster,
    request: wire::QueryMessagesRequest,
) -> Result<wire::QueryMessagesResponse> {
    let groups = match &request.by {
        Some(By::Place(place)) => vec![cluster.group(&place.group)?],
        Some(By::Record(record)) => vec![cluster.group(&record.group)?],
        Some(By::MessageId(_) | By::Key(_)) => {
            return message_search::page(cluster, &cluster.groups()?, &request).await;
        }
        Some(By::StoredWithin(_)) => cluster.groups()?,
        None => return Err(Error::invalid_argument("by: specify a message id, key, position or time")),
    };
    let operation = |from| Operation::QueryMessages(wire::QueryMessagesRequest { from, ..request.clone() });
    next_page(cluster, &groups, Some(&request.topic), request.from.as_ref(), operation).await
}

pub async fn why(cluster: &Cluster, request: wire::WhyRequest) -> Result<wire::WhyResponse> {
    let (groups, operation) = (cluster.groups()?, Operation::Why(request.clone()));
    let mut parts =
        message_search::ask_all(cluster, &groups, operation, |part: &wire::WhyPart| part.found).await?;
    if let Some(part) = parts.iter_mut().find(|part| part.found) {
        positions::why(cluster, &request, part).await?;
    }
    // A broker group that does not host the topic has no facts.
    let with_topic = || parts.iter().find(|part| !part.facts.is_empty());
    let found = parts.iter().find(|part| part.found).or_else(with_topic).or(parts.first());
    let verdict = found.map_or_else(String::new, |part| part.verdict.clone());
    Ok(wire::WhyResponse { verdict, parts })
}

/// A message is stored in one broker group, which has its whole history.
pub async fn trace(
    cluster: &Cluster,
    request: wire::TraceMessageRequest,
) -> Result<wire::TraceMessageResponse> {
    let groups = match &request.from {
        Some(from) => vec![cluster.group(&from.group)?],
        None => cluster.groups()?,
    };
    let (operation, is_found) =
        (Operation::TraceMessage(request.clone()), |page: &wire::TraceMessageResponse| page.found);
    if let Some(page) =
        message_search::ask_all(cluster, &groups, operation, is_found).await?.into_iter().find(is_found)
    {
        return Ok(page);
    }
    Err(Error::not_found(format!(
        "message_id: message \"{}\" is not stored: it was never acknowledged, or its retention has expired",
        excerpt(&request.message_id)
    )))
}
