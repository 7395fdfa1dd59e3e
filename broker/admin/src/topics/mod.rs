//! Topics. Each broker group stores its own part of a topic; the service merges the responses of their leaders.
//!
//! Every change is an operation of the [directory](ledgermq_edge::metadata::directory): a `plan_` function validates it
//! and adds its steps to a draft, which changes nothing until it runs.

pub mod lite_topics;
pub mod retention;
pub mod spread;
pub mod topic_config;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ledgermq_common::message::MessageType;
use ledgermq_common::topic_config::{READ_QUEUES, WRITE_QUEUES};
use ledgermq_common::{GroupName, TopicName, name_rules};
use ledgermq_edge::metadata::directory::{Draft, growth_home};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::{CallContext, CreateTopic, GroupRequest, GroupResponse, TopicDescription};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use tokio::time::Instant;

use crate::lookup::{Described, describe};
use crate::names::{new_topic_name, topic_name};
use crate::paging::{fit, page_size};
use crate::{Change, Cluster, Error, Result};

const CATALOG_UPDATE_WITHIN: Duration = Duration::from_secs(2);

pub async fn create(
    cluster: &Cluster,
    request: wire::CreateTopicRequest,
) -> Result<wire::CreateTopicResponse> {
    let name = cluster.context().names.topic(&request.name);
    let name = name.map_err(|error| Error::invalid_argument(error.to_string()))?;
    let created = loop {
        let mut draft = cluster.draft(&name).await?;
        plan_creation(cluster, &mut draft, &name, &request).await?;
        let created = draft.queues().len() > draft.described.len();
        if draft.run().await? {
            break created;
        }
    };
    Ok(wire::CreateTopicResponse { topic: Some(current(cluster, &name).await?), created })
}

async fn plan_creation(
    cluster: &Cluster,
    draft: &mut Draft<'_>,
    name: &TopicName,
    request: &wire::CreateTopicRequest,
) -> Result<()> {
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
    let mut groups = groups_to_use(cluster, draft, &request.groups)?;
    let before = draft.described.clone();
    reject_partly_deleted(name, &before)?;
    groups.retain(|group| !before.contains_key(group));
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
    // Creating a topic that is in use as a new one would split its message groups.
    if !groups.is_empty() && spread::is_in_use(cluster, &before).await? {
        let reconfigure = Intent::ReconfigureTopic(name.as_str());
        if request.groups.is_empty()
            && (message_type == MessageType::Lite || cluster.only_creates(reconfigure))
        {
            return Ok(());
        }
        cluster.authorize(reconfigure)?;
        return spread::plan(cluster, draft, name, &groups).await;
    }
    let create =
        GroupRequest::CreateTopic(CreateTopic { name: name.clone(), queues: request.queues, message_type });
    for group in &groups {
        draft.push(group, &create);
        if let Some(model) = before.values().next() {
            spread::plan_settings(cluster, draft, model, group, false).await?;
        }
    }
    Ok(())
}

/// The topic after a change.
async fn current(cluster: &Cluster, name: &TopicName) -> Result<wire::Topic> {
    let described = describe(cluster, name).await?;
    let mut topic = merge(&described).ok_or_else(|| no_such_topic(name))?;
    if topic.generation > 0 {
        topic.draining = draining(&shown(cluster, &described).await?);
    }
    Ok(topic)
}

/// Executes one step in each broker group that has the topic, and returns those groups.
async fn change_parts(cluster: &Cluster, topic: &str, step: Operation) -> Result<Vec<GroupName>> {
    let name = topic_name(topic)?;
    loop {
        let mut draft = cluster.draft(&name).await?;
        let groups = Vec::from_iter(draft.described.keys().cloned());
        if groups.is_empty() {
            return Err(ledgermq_edge::request::topic_not_found(topic).into());
        }
        groups.iter().for_each(|group| draft.operate(group, step.clone()));
        if draft.run().await? {
            return Ok(groups);
        }
    }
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
    let changed = loop {
        let mut draft = cluster.draft(&name).await?;
        let changed = plan_growth(cluster, &mut draft, &name, request.queues).await?;
        if draft.run().await? {
            break changed;
        }
    };
    Ok(wire::UpdateTopicResponse { topic: Some(current(cluster, &name).await?), changed })
}

/// Returns whether the topic will change.
async fn plan_growth(
    cluster: &Cluster,
    draft: &mut Draft<'_>,
    name: &TopicName,
    queues: u32,
) -> Result<bool> {
    let described = draft.described.clone();
    let Some(first) = described.values().next() else { return Err(no_such_topic(name)) };
    reject_partly_deleted(name, &described)?;
    let is_growing = growing_to(cluster, &described).await?.is_some();
    let open = |topic: &TopicDescription| topic.read_queues().max(topic.write_queues());
    if let Some((group, present)) =
        described.iter().map(|(group, topic)| (group, open(topic))).find(|(_, open)| *open > queues)
    {
        return Err(match is_growing {
            true => Error::failed_precondition(format!("topic {name} is growing to {present} queues")),
            false => Error::invalid_argument(format!(
                "queues = {queues}: topic {name} has {present} in group {group}, and that number cannot decrease \
                 with this call; use `ledgermq admin topic configure`"
            )),
        });
    }
    let in_use = |topic: &TopicDescription| topic.read_queues().min(topic.write_queues());
    if described.values().any(|topic| in_use(topic) < topic.queues) {
        let counts = [READ_QUEUES.to(queues), WRITE_QUEUES.to(queues)];
        topic_config::plan(cluster, draft, name, &[], counts.into()).await?;
    } else if first.message_type == MessageType::Fifo {
        draft.resize(queues, false)?;
    } else {
        let set = wire::SetTopicQueues { topic: name.to_string(), queues };
        described.keys().for_each(|group| draft.operate(group, Operation::SetTopicQueues(set.clone())));
    }
    Ok(is_growing || described.values().any(|topic| in_use(topic) != queues))
}

/// The queue count of the next generation, while the topic grows.
async fn growing_to(cluster: &Cluster, described: &Described) -> Result<Option<u32>> {
    let (Some(home), Some(topic)) = (growth_home(described), described.values().next()) else {
        return Ok(None);
    };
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
    // The layout of a topic without order only says where it was when a group joined. The stamp has replaced it.
    let placed =
        described.values().filter(|topic| topic.message_type == MessageType::Fifo || topic.stamp.is_none());
    let placements = placed.filter_map(|topic| topic.placement.as_ref());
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
    if delete_parts(cluster, &name, None).await? {
        Ok(wire::DeleteTopicResponse {})
    } else {
        Err(no_such_topic(&name))
    }
}

/// Deletes a topic in one broker group or in all, and returns whether it was there.
async fn delete_parts(cluster: &Cluster, name: &TopicName, only: Option<&GroupName>) -> Result<bool> {
    loop {
        let mut draft = cluster.draft(name).await?;
        let groups = draft.described.keys().filter(|group| only.is_none_or(|only| only == *group));
        let (groups, is_recorded) = (Vec::from_iter(groups.cloned()), draft.is_recorded());
        groups.iter().for_each(|group| draft.push(group, &GroupRequest::DeleteTopic(name.clone())));
        if draft.run().await? {
            if !is_recorded && !groups.is_empty() {
                update_catalog(cluster, name).await;
            }
            return Ok(!groups.is_empty());
        }
    }
}

/// Brings the partition catalog up to date after an unrecorded change. If this fails, a later lookup does it.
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
        delete_parts(self, name, Some(group)).await.map(drop)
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

/// The named broker groups, or all that take new topics.
fn groups_to_use(cluster: &Cluster, draft: &Draft<'_>, wanted: &[String]) -> Result<Vec<GroupName>> {
    let all = cluster.groups()?;
    if wanted.is_empty() {
        return Ok(draft.open_groups());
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
        .filter(|_| !name_rules::is_kafka_topic(name.as_str()))
        .unwrap_or_else(|| Error::not_found(format!("there is no topic {name}")))
}
