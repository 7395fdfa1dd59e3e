//! Gives a topic queues in more broker groups. Stored messages stay where they are.
//!
//! | Topic | How sends reach the new queues |
//! |---|---|
//! | FIFO | by a new generation, once the broker groups have joined |
//! | LITE | rejected: a hash over all queues locates each lite topic |
//! | any other | by their message ids, a few seconds later (`ledgermq_edge::metadata::send_targets`) |
//!
//! An interrupted request does no harm, and a retry completes it.

use ledgermq_common::message::MessageType;
use ledgermq_common::{GroupName, TopicName, features};
use ledgermq_edge::request::TopicDescription;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;

use crate::group_settings::copy_settings;
use crate::lookup::{self, Described};
use crate::names::topic_name;
use crate::topics::{self, lite_topics, retention, topic_config};
use crate::{Cluster, Error, Result};

pub async fn spread(
    cluster: &Cluster,
    request: wire::SpreadTopicRequest,
) -> Result<wire::UpdateTopicResponse> {
    let name = topic_name(&request.name)?;
    let groups = topics::groups_to_use(cluster, &request.groups)?;
    let described = lookup::describe(cluster, &name).await?;
    topics::reject_partly_deleted(&name, &described)?;
    let join = joining(cluster, &name, &described).await?;
    if let Some(group) = cluster.group_below(features::ROSTERS).await? {
        return Err(Error::failed_precondition(format!(
            "broker group {group} is below feature level {}; raise it with `ledgermq admin cluster upgrade`",
            features::ROSTERS
        )));
    }
    let model =
        described.values().max_by_key(|topic| topic.queues).ok_or_else(|| topics::no_such_topic(&name))?;
    for group in &groups {
        if described.get(group).is_none_or(|topic| has_only_joined(group, topic)) {
            copy_settings(cluster, group).await?;
            cluster.operate::<()>(group, Operation::JoinTopic(join.clone())).await?;
            if !described.contains_key(group) {
                topic_config::copy(cluster, model, group).await?;
            }
        }
    }
    // The queue counts of the groups that had the topic stay as they are.
    let mut now = lookup::describe(cluster, &name).await?;
    let mut updated = wire::UpdateTopicResponse { topic: topics::merge(&now), changed: false };
    if model.message_type == MessageType::Fifo
        && model.read_queues().min(model.write_queues()) == model.queues
    {
        let update = wire::UpdateTopicRequest { name: request.name, queues: join.queues };
        updated = topics::update(cluster, update).await?;
    } else if model.message_type == MessageType::Fifo {
        let queues = model.write_queues().max(1);
        updated.changed = topics::grow(cluster, &name, &now, queues, Operation::ResizeTopic).await?;
        now = lookup::describe(cluster, &name).await?;
        updated.topic = topics::merge(&now);
    }
    updated.changed |= groups.iter().any(|group| !described.contains_key(group));
    Ok(updated)
}

/// Spreads a topic that is in use when a create request names broker groups that lack it: creating it there as a new
/// topic would split its message groups. `None` if it can be created as a new topic.
pub async fn instead_of_creating(
    cluster: &Cluster,
    request: &wire::CreateTopicRequest,
    described: &Described,
) -> Result<Option<wire::CreateTopicResponse>> {
    let Some(first) = described.values().next() else { return Ok(None) };
    if first.message_type == MessageType::Lite {
        let show = wire::ShowLiteTopicsRequest { topic: request.name.clone(), from: None, max: 1 };
        if lite_topics::show(cluster, show).await?.lite_topics.is_empty() {
            return Ok(None);
        }
        if request.groups.is_empty() {
            return Ok(Some(wire::CreateTopicResponse { topic: topics::merge(described), created: false }));
        }
    } else {
        let queues = topics::shown(cluster, described).await?.queues;
        if queues.iter().all(|queue| queue.max_offset == 0)
            || cluster.group_below(features::ROSTERS).await?.is_some()
        {
            return Ok(None);
        }
    }
    let request = wire::SpreadTopicRequest { name: request.name.clone(), groups: request.groups.clone() };
    let spread = spread(cluster, request).await?;
    Ok(Some(wire::CreateTopicResponse { topic: spread.topic, created: spread.changed }))
}

/// Whether the broker group joined the topic later, and no generation routes sends to it yet.
pub fn has_only_joined(group: &GroupName, topic: &TopicDescription) -> bool {
    topic.placement.as_ref().is_some_and(|placement| placement.layout.queues_of(group) == 0)
}

/// The topic as a joining broker group receives it.
async fn joining(cluster: &Cluster, name: &TopicName, described: &Described) -> Result<wire::JoinTopic> {
    let widest =
        described.values().max_by_key(|topic| topic.queues).ok_or_else(|| topics::no_such_topic(name))?;
    if widest.message_type == MessageType::Lite {
        return Err(Error::failed_precondition(format!(
            "topic {name} has lite topics, which cannot move; create another topic in the new groups"
        )));
    }
    let placements = described.values().filter_map(|topic| topic.placement.as_ref());
    let (generation, layout) = match placements.max_by_key(|placement| placement.generation) {
        Some(newest) => {
            let entry = |(group, queues): &(GroupName, u32)| wire::GroupQueues {
                group: group.to_string(),
                queues: *queues,
            };
            (newest.generation, newest.layout.groups().iter().map(entry).collect())
        }
        None => (0, described.iter().map(topics::queues_in).collect()),
    };
    let kept = retention::show(cluster, wire::ShowRetentionRequest { topic: name.to_string() }).await?;
    Ok(wire::JoinTopic {
        topic: name.to_string(),
        queues: widest.queues,
        message_type: widest.message_type.number().into(),
        generation,
        layout,
        retention_ms: kept.parts.iter().find(|part| part.own_retention).map(|part| part.retention_ms),
    })
}
