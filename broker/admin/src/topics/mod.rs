//! Topics. Each broker group stores its own part of a topic; the service merges the responses of their leaders.
//!
//! An interrupted creation leaves the topic in some broker groups. A retry creates the rest, because an existing
//! topic with the same settings counts as created.

pub mod lite_topics;
pub mod retention;
pub mod spread;
pub mod topic_config;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ledgermq_common::message::MessageType;
use ledgermq_common::topic_config::{READ_QUEUES, WRITE_QUEUES};
use ledgermq_common::{GroupName, TopicName, rocketmq_names};
use ledgermq_edge::request::{CallContext, CreateTopic, GroupRequest, GroupResponse, TopicDescription};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use tokio::time::Instant;

use crate::lookup::{Described, describe};
use crate::names::{new_topic_name, topic_name};
use crate::paging::{fit, page_size};
use crate::{Change, Cluster, Error, Result};

/// How often a call that waits for a FIFO topic to grow reads its progress.
const GROWTH_POLL: Duration = Duration::from_millis(20);
const CATALOG_UPDATE_WITHIN: Duration = Duration::from_secs(2);

pub async fn create(
    cluster: &Cluster,
    request: wire::CreateTopicRequest,
) -> Result<wire::CreateTopicResponse> {
    rocketmq_names::unreserved_topic(&request.name)
        .map_err(|error| Error::invalid_argument(error.to_string()))?;
    create_any(cluster, request).await
}

/// As [`create`], also with the name of a system topic.
pub async fn create_any(
    cluster: &Cluster,
    request: wire::CreateTopicRequest,
) -> Result<wire::CreateTopicResponse> {
    let name = new_topic_name(&request.name)?;
    let known = u8::try_from(request.message_type).ok().and_then(MessageType::from_number);
    let message_type = match (request.message_type, known) {
        // Unspecified.
        (0, _) => MessageType::Normal,
        (_, Some(known)) => known,
        (_, None) => {
            return Err(Error::invalid_argument(format!(
                "message_type = {}: no such message type",
                request.message_type
            )));
        }
    };
    if request.queues > ledgermq_common::limits::TOPIC_QUEUES_MAX {
        return Err(Error::invalid_argument(format!(
            "queues = {}: the limit is {}",
            request.queues,
            ledgermq_common::limits::TOPIC_QUEUES_MAX
        )));
    }
    let groups = groups_to_use(cluster, &request.groups)?;
    let before = describe(cluster, &name).await?;
    reject_partly_deleted(&name, &before)?;
    let differs = |topic: &TopicDescription| {
        topic.message_type != message_type || request.queues != 0 && topic.queues != request.queues
    };
    if let Some(topic) = before.values().find(|topic| differs(topic)) {
        return Err(Error::already_exists(format!(
            "topic {name} already exists with {} queues and type {}",
            topic.queues,
            topic.message_type.name()
        )));
    }
    if groups.iter().any(|group| !before.contains_key(group))
        && let Some(answer) = spread::instead_of_creating(cluster, &request, &before).await?
    {
        return Ok(answer);
    }
    let mut described = BTreeMap::new();
    for group in groups {
        let create = CreateTopic { name: name.clone(), queues: request.queues, message_type };
        match cluster.call(&group, GroupRequest::CreateTopic(create)).await? {
            GroupResponse::Topics(topics) => {
                if let Some(topic) = topics.into_iter().next() {
                    described.insert(group, topic);
                }
            }
            other => return Err(Error::of_response(other)),
        }
    }
    let created = described.keys().any(|group| !before.contains_key(group));
    let topic = merge(&described).ok_or_else(Error::wrong_response)?;
    Ok(wire::CreateTopicResponse { topic: Some(topic), created })
}

/// All topics in one response, for clients that do not use [`list_page`].
pub async fn list(cluster: &Cluster, _: wire::ListTopicsRequest) -> Result<wire::ListTopicsResponse> {
    let (mut topics, mut after) = (Vec::new(), String::new());
    loop {
        let page = list_page(cluster, wire::ListTopicPageRequest { after, max: 0 }).await?;
        topics.extend(page.topics);
        if page.next.is_empty() {
            return Ok(wire::ListTopicsResponse { topics });
        }
        after = page.next;
    }
}

pub async fn list_page(cluster: &Cluster, request: wire::ListTopicPageRequest) -> Result<wire::TopicPage> {
    let max = page_size(request.max);
    let mut by_name: BTreeMap<String, Described> = BTreeMap::new();
    // One topic more than fits shows whether there is a next page.
    for group in cluster.groups()? {
        for topic in
            cluster.edge().metadata().list_topics(cluster.context(), &group, &request.after, max + 1).await?
        {
            by_name.entry(topic.name.to_string()).or_default().insert(group.clone(), topic);
        }
    }
    let mut topics = Vec::new();
    for described in by_name.values().take(max + 1) {
        let Some(mut topic) = merge(described) else { continue };
        if described.values().any(|topic| topic.placement.is_some()) {
            topic.draining = draining(&shown(cluster, described).await?);
            topic.growing_to = growing_to(cluster, described).await?;
        }
        topics.push(topic);
    }
    let next = fit(&mut topics, max, None, |topic| topic.name.clone());
    Ok(wire::TopicPage { topics, next })
}

pub async fn show(cluster: &Cluster, request: wire::ShowTopicRequest) -> Result<wire::ShowTopicResponse> {
    let name = topic_name(&request.name)?;
    let described = describe(cluster, &name).await?;
    let mut topic = merge(&described).ok_or_else(|| no_such_topic(&name))?;
    let mut shown = shown(cluster, &described).await?;
    topic.draining = draining(&shown);
    topic.growing_to = growing_to(cluster, &described).await?;
    shown.topic = Some(topic);
    Ok(shown)
}

/// Changes the queue count of a topic. A FIFO topic grows by a generation, which the leader of its home group
/// drives; the call waits until that generation serves sends.
pub async fn update(
    cluster: &Cluster,
    request: wire::UpdateTopicRequest,
) -> Result<wire::UpdateTopicResponse> {
    let name = topic_name(&request.name)?;
    let queues_max = ledgermq_common::limits::TOPIC_QUEUES_MAX;
    if !(1..=queues_max).contains(&request.queues) {
        return Err(Error::invalid_argument(format!(
            "queues = {}: it must be within 1..={queues_max}",
            request.queues
        )));
    }
    let described = describe(cluster, &name).await?;
    let Some(first) = described.values().next() else { return Err(no_such_topic(&name)) };
    reject_partly_deleted(&name, &described)?;
    let open = |topic: &TopicDescription| topic.read_queues().max(topic.write_queues());
    if let Some((group, topic)) = described.iter().find(|(_, topic)| open(topic) > request.queues) {
        let is_growing =
            topic.message_type == MessageType::Fifo && growing_to(cluster, &described).await?.is_some();
        let queues = open(topic);
        return Err(match is_growing {
            true => Error::failed_precondition(format!("topic {name} is growing to {queues} queues")),
            false => Error::invalid_argument(format!(
                "queues = {}: topic {name} has {queues} in group {group}, and that number cannot decrease \
                 with this call; use `ledgermq admin topic configure`",
                request.queues
            )),
        });
    }
    let changed =
        if described.values().any(|topic| topic.read_queues().min(topic.write_queues()) < topic.queues) {
            let groups = Vec::from_iter(described.keys().cloned());
            let counts = [READ_QUEUES.to(request.queues), WRITE_QUEUES.to(request.queues)];
            topic_config::apply(cluster, &name, &described, &groups, counts.into()).await?;
            described.values().any(|topic| topic.read_queues().min(topic.write_queues()) != request.queues)
        } else if first.message_type == MessageType::Fifo {
            grow(cluster, &name, &described, request.queues, Operation::GrowTopic).await?
        } else {
            let changed = described.values().any(|topic| topic.queues != request.queues);
            for group in described.keys() {
                let set = wire::SetTopicQueues { topic: name.to_string(), queues: request.queues };
                cluster.operate::<()>(group, Operation::SetTopicQueues(set)).await?;
            }
            changed
        };
    let described = describe(cluster, &name).await?;
    let mut topic = merge(&described).ok_or_else(|| no_such_topic(&name))?;
    if topic.generation > 0 {
        topic.draining = draining(&shown(cluster, &described).await?);
    }
    Ok(wire::UpdateTopicResponse { topic: Some(topic), changed })
}

/// Whether the topic grew.
pub async fn grow(
    cluster: &Cluster,
    name: &TopicName,
    described: &Described,
    queues: u32,
    operation: fn(wire::GrowTopic) -> Operation,
) -> Result<bool> {
    let home = home_of(described).ok_or_else(|| no_such_topic(name))?;
    let (mut present, mut joining) = (Vec::new(), Vec::new());
    for (group, topic) in described {
        let list = if spread::has_only_joined(group, topic) { &mut joining } else { &mut present };
        list.push(queues_in((group, topic)));
    }
    let begin = wire::GrowTopic { topic: name.to_string(), queues, present, joining };
    let mut state: wire::GrowthState = cluster.operate(&home, operation(begin)).await?;
    let changed = state.next.is_some();
    while state.next.is_some() {
        if cluster.context().remaining() <= GROWTH_POLL {
            return Err(Error::deadline_exceeded(format!(
                "topic {name} is growing to {queues} queues in each group; `ledgermq admin topic show` reports the progress"
            )));
        }
        tokio::time::sleep(GROWTH_POLL).await;
        let describe = wire::DescribeGrowth { topic: name.to_string() };
        state = cluster.operate(&home, Operation::DescribeGrowth(describe)).await?;
    }
    Ok(changed)
}

pub fn queues_in((group, topic): (&GroupName, &TopicDescription)) -> wire::GroupQueues {
    wire::GroupQueues { group: group.to_string(), queues: topic.queues }
}

/// The group that drives the topic's growth.
fn home_of(described: &Described) -> Option<GroupName> {
    let placements = described.values().filter_map(|topic| topic.placement.as_ref());
    let newest = placements.max_by_key(|placement| placement.generation);
    newest.map(|placement| placement.layout.home()).or_else(|| described.keys().next()).cloned()
}

/// The queue count of the next generation, while the topic grows.
async fn growing_to(cluster: &Cluster, described: &Described) -> Result<Option<u32>> {
    let (Some(home), Some(topic)) = (home_of(described), described.values().next()) else { return Ok(None) };
    if topic.message_type != MessageType::Fifo {
        return Ok(None);
    }
    let describe = wire::DescribeGrowth { topic: topic.name.to_string() };
    let state: wire::GrowthState = cluster.operate(&home, Operation::DescribeGrowth(describe)).await?;
    Ok(state.next_groups.first().map(|of| of.queues))
}

/// The queues and the consumption of the topic in all its broker groups.
pub async fn shown(cluster: &Cluster, described: &Described) -> Result<wire::ShowTopicResponse> {
    let mut shown = wire::ShowTopicResponse::default();
    for (group, topic) in described {
        match cluster.call(group, GroupRequest::ShowTopic(topic.name.clone())).await? {
            GroupResponse::ShowTopic(part) => {
                shown.queues.extend(part.queues);
                shown.consumptions.extend(part.consumptions);
                shown.generations.extend(part.generations);
                shown.draining.extend(part.draining);
            }
            other => return Err(Error::of_response(other)),
        }
    }
    Ok(shown)
}

fn draining(shown: &wire::ShowTopicResponse) -> Vec<String> {
    let groups: BTreeSet<&String> = shown.draining.iter().map(|of| &of.consumer_group).collect();
    groups.into_iter().cloned().collect()
}

/// A FIFO topic that is missing in a broker group of its layout was partly deleted. The rest must not be taken
/// for a new topic of the same name.
pub fn reject_partly_deleted(name: &TopicName, described: &Described) -> Result<()> {
    let placements = described.values().filter_map(|topic| topic.placement.as_ref());
    let mut groups = placements.flat_map(|placement| placement.layout.groups()).map(|(group, _)| group);
    match groups.find(|group| !described.contains_key(*group)) {
        None => Ok(()),
        Some(group) => Err(Error::failed_precondition(format!(
            "topic {name} is missing in group {group}: its deletion was interrupted; delete it again first"
        ))),
    }
}

pub async fn delete(
    cluster: &Cluster,
    request: wire::DeleteTopicRequest,
) -> Result<wire::DeleteTopicResponse> {
    let name = topic_name(&request.name)?;
    let described = describe(cluster, &name).await?;
    if described.is_empty() {
        return Err(no_such_topic(&name));
    }
    for group in described.keys() {
        delete_in(cluster, group, &name).await?;
    }
    update_catalog(cluster, &name).await;
    Ok(wire::DeleteTopicResponse {})
}

async fn delete_in(cluster: &Cluster, group: &GroupName, name: &TopicName) -> Result<()> {
    match cluster.call(group, GroupRequest::DeleteTopic(name.clone())).await? {
        GroupResponse::Done => Ok(()),
        other => Err(Error::of_response(other)),
    }
}

/// Removes a deleted topic from the partition catalog. If this fails, the next lookup of the name does it.
async fn update_catalog(cluster: &Cluster, name: &TopicName) {
    let deadline = cluster.context().deadline.min(Instant::now() + CATALOG_UPDATE_WITHIN);
    let context = CallContext { deadline, ..cluster.context().clone() };
    if let Err(refused) = cluster.edge().metadata().update_catalog_entry(&context, name).await {
        tracing::debug!(topic = ?name, %refused, "failed to update the partition catalog");
    }
}

impl Change {
    /// Deletes a topic in one broker group. Succeeds if the topic is not there.
    pub async fn delete_topic_in(&self, group: &GroupName, name: &TopicName) -> Result<()> {
        delete_in(self, group, name).await?;
        update_catalog(self, name).await;
        Ok(())
    }
}

impl Cluster {
    /// The queues of a topic in one broker group.
    pub async fn queues(
        &self,
        group: &GroupName,
        topic: &str,
    ) -> Result<Vec<wire::show_topic_response::Queue>> {
        match self.call(group, GroupRequest::ShowTopic(topic_name(topic)?)).await? {
            GroupResponse::ShowTopic(shown) => Ok(shown.queues),
            other => Err(Error::of_response(other)),
        }
    }
}

pub fn merge(described: &Described) -> Option<wire::Topic> {
    let first = described.values().next()?;
    Some(wire::Topic {
        name: first.name.to_string(),
        message_type: first.message_type.number().into(),
        queues: first.read_queues().max(first.write_queues()),
        generation: described.values().map(generation_of).max().unwrap_or(0),
        growing_to: None,
        draining: Vec::new(),
        groups: described.keys().map(GroupName::to_string).collect(),
        created_ms: described.values().map(|topic| topic.created.get()).min().unwrap_or(0),
    })
}

fn generation_of(topic: &TopicDescription) -> u32 {
    topic.placement.as_ref().map_or(0, |placement| placement.generation)
}

pub fn groups_to_use(cluster: &Cluster, wanted: &[String]) -> Result<Vec<GroupName>> {
    let all = cluster.groups()?;
    if wanted.is_empty() {
        return Ok(all);
    }
    wanted
        .iter()
        .map(|name| {
            all.iter().find(|group| group.as_str() == name).cloned().ok_or_else(|| {
                Error::invalid_argument(format!(
                    "groups: there is no group {}",
                    ledgermq_common::names::excerpt(name)
                ))
            })
        })
        .collect()
}

/// A name that no administrator could have created is reported as invalid.
pub fn no_such_topic(name: &TopicName) -> Error {
    new_topic_name(name.as_str())
        .err()
        .unwrap_or_else(|| Error::not_found(format!("there is no topic {name}")))
}
