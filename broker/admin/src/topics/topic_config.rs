//! Changes the settings of a topic across broker groups (ADR 0046, ADR 0055).
//!
//! 1. Every affected leader validates its part, so that a rejected change changes nothing.
//! 2. The type changes in all broker groups.
//! 3. A FIFO topic gets its queues by generations, in all broker groups.
//! 4. The named broker groups store the configuration.
//!
//! Repeating an interrupted change completes it.

use ledgermq_common::message::MessageType;
use ledgermq_common::topic_config::{
    Effect, LITE_EXPIRATION, MESSAGE_TYPE, PERM, READ_QUEUES, RETENTION_BYTES, RETENTION_BYTES_ACTIVE,
    RETENTION_MS, RETENTION_WEEK, Setting, TopicConfig, Values, WRITE_QUEUES, message_type,
};
use ledgermq_common::{GroupName, TopicName, features};
use ledgermq_edge::request::TopicDescription;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;

use crate::lookup::{self, Described};
use crate::names::topic_name;
use crate::{Change, Cluster, Error, Result, topics};

/// The wanted state of a topic in one broker group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicUpdate {
    pub name: TopicName,
    pub read_queues: u32,
    pub write_queues: u32,
    /// The other settings to change. Without `message.type`, the topic keeps the type that it has in any broker
    /// group, or is NORMAL.
    pub settings: Values,
}

impl Change {
    /// Creates or changes a topic in one broker group.
    pub async fn set_topic_in(&self, group: &GroupName, update: &TopicUpdate) -> Result<()> {
        set(self, group, update).await
    }
}

pub async fn configure(
    cluster: &Cluster,
    request: wire::ConfigureTopicRequest,
) -> Result<wire::TopicConfigResponse> {
    let wire::ConfigureTopicRequest { name: topic, groups: named, settings } = request;
    let name = topic_name(&topic)?;
    let described = lookup::describe(cluster, &name).await?;
    let groups = if named.is_empty() {
        described.keys().cloned().collect()
    } else {
        topics::groups_to_use(cluster, &named)?
    };
    apply(cluster, &name, &described, &groups, settings).await?;
    show(cluster, wire::ShowTopicConfigRequest { name: name.to_string() }).await
}

pub async fn show(
    cluster: &Cluster,
    request: wire::ShowTopicConfigRequest,
) -> Result<wire::TopicConfigResponse> {
    let name = topic_name(&request.name)?;
    let mut groups = Vec::new();
    for (group, topic) in lookup::describe(cluster, &name).await? {
        let mut hidden_messages = 0;
        if topic.read_queues() < topic.queues {
            let count = Operation::CountHiddenMessages(wire::CountHiddenMessages { topic: name.to_string() });
            hidden_messages = cluster.operate(&group, count).await?;
        }
        groups.push(wire::topic_config_response::Group {
            group: group.to_string(),
            stored_queues: topic.queues,
            read_queues: topic.read_queues(),
            write_queues: topic.write_queues(),
            perm: topic.config.perm().into(),
            write_wiped: topic.revoked_perm & ledgermq_common::topic_config::perm::WRITE != 0,
            hidden_messages,
            settings: topic.settings().values(),
        });
    }
    if groups.is_empty() {
        Err(topics::no_such_topic(&name))
    } else {
        Ok(wire::TopicConfigResponse { groups })
    }
}

/// Makes `changes` in `groups`.
pub async fn apply(
    cluster: &Cluster,
    name: &TopicName,
    described: &Described,
    groups: &[GroupName],
    changes: Values,
) -> Result<()> {
    let first = described.values().next().ok_or_else(|| topics::no_such_topic(name))?;
    if let Some(group) = groups.iter().find(|group| !described.contains_key(*group)) {
        return Err(Error::not_found(format!(
            "broker group {group} does not have topic {name}; add it with `ledgermq admin topic spread`"
        )));
    }
    topics::reject_partly_deleted(name, described)?;
    if let Some(group) = cluster.group_below(features::TOPIC_CONFIG).await? {
        return Err(level_too_low(&group));
    }
    let wanted_type = changes.get(MESSAGE_TYPE.key).map_or(first.message_type, |name| message_type(name));
    let is_fifo = wanted_type == MessageType::Fifo;
    let only = |setting: Setting| changes.get(setting.key).map(|value| setting.to(value));
    let part_of = |group: &GroupName, topic: &TopicDescription| -> Values {
        if groups.contains(group) {
            return changes.clone();
        }
        let of_type = only(MESSAGE_TYPE).filter(|_| topic.message_type != wanted_type);
        of_type.into_iter().chain(only(WRITE_QUEUES).filter(|_| is_fifo)).collect()
    };
    for (group, topic) in described {
        change_in(cluster, group, name, part_of(group, topic), true).await?;
    }
    if is_fifo {
        for (group, _) in described.iter().filter(|(_, topic)| topic.message_type != MessageType::Fifo) {
            change_in(cluster, group, name, Values::from_iter(only(MESSAGE_TYPE)), false).await?;
        }
        resize_fifo(cluster, name, described, &changes).await?;
    }
    for (group, topic) in described {
        change_in(cluster, group, name, part_of(group, topic), false).await?;
    }
    Ok(())
}

async fn change_in(
    cluster: &Cluster,
    group: &GroupName,
    topic: &TopicName,
    settings: Values,
    dry_run: bool,
) -> Result<()> {
    let change = wire::ChangeTopicConfig { topic: topic.to_string(), settings, dry_run };
    cluster.operate(group, Operation::ChangeTopicConfig(change)).await
}

/// Adds the queues that the read count needs, then places message groups on as many as the write count says.
async fn resize_fifo(
    cluster: &Cluster,
    name: &TopicName,
    described: &Described,
    changes: &Values,
) -> Result<()> {
    let stored = described.values().map(|topic| topic.queues).min().unwrap_or(1);
    let present = described.values().map(TopicDescription::write_queues).max().unwrap_or(stored);
    let wanted = TopicConfig::from(changes.clone());
    let count = |of: Setting| changes.contains_key(of.key).then(|| wanted.number(&of).unwrap_or(stored));
    let (read, write) = (count(READ_QUEUES), count(WRITE_QUEUES));
    let needed = read.filter(|read| *read > stored.max(write.unwrap_or(0)));
    let placed = write.or(needed.map(|_| present)).filter(|write| *write > 0);
    for queues in needed.into_iter().chain(placed) {
        let described = lookup::describe(cluster, name).await?;
        topics::grow(cluster, name, &described, queues, Operation::ResizeTopic).await?;
    }
    Ok(())
}

async fn set(cluster: &Cluster, group: &GroupName, update: &TopicUpdate) -> Result<()> {
    let TopicUpdate { name, read_queues: read, write_queues: write, settings } = update;
    let mut described = lookup::describe(cluster, name).await?;
    let present_type = described.values().next().map(|topic| topic.message_type);
    let wanted_type = settings
        .get(MESSAGE_TYPE.key)
        .map(|name| message_type(name))
        .or(present_type)
        .unwrap_or(MessageType::Normal);
    let create = |queues, message_type: MessageType| wire::CreateTopicRequest {
        name: name.to_string(),
        queues,
        message_type: message_type.number().into(),
        groups: vec![group.to_string()],
    };
    let is_plain = read == write && *read > 0;
    if let Some(older) = cluster.group_below(features::TOPIC_CONFIG).await? {
        // Earlier releases can create a topic, give it more queues and set the expiration of lite topics. They drop
        // the settings that are only stored.
        let wanted = TopicConfig::from(settings.clone());
        let needs_level = |key: &String| {
            ![MESSAGE_TYPE.key, PERM.key, LITE_EXPIRATION.key].contains(&key.as_str())
                && Setting::named(key).is_none_or(|setting| setting.effect != Effect::Stored)
        };
        if !(is_plain && wanted.may_read() && wanted.may_write())
            || settings.keys().any(needs_level)
            || described.values().any(|topic| topic.queues > *read || topic.message_type != wanted_type)
        {
            return Err(level_too_low(&older));
        }
        if !described.is_empty() {
            topics::update(cluster, wire::UpdateTopicRequest { name: name.to_string(), queues: *read })
                .await?;
        }
        topics::create_any(cluster, create(*read, wanted_type)).await?;
        if wanted_type == MessageType::Lite && settings.contains_key(LITE_EXPIRATION.key) {
            let expire_after_minutes = wanted.number(&LITE_EXPIRATION).unwrap_or(0);
            let set = wire::SetLiteTopicRequest { topic: name.to_string(), expire_after_minutes };
            cluster.operate::<()>(group, Operation::SetLiteTopic(set)).await?;
        }
        return Ok(());
    }
    if !described.contains_key(group) {
        if wanted_type == MessageType::Lite
            && (!is_plain || described.values().any(|topic| topic.queues != *read))
        {
            return Err(Error::invalid_argument(format!(
                "readQueueNums is {read} and writeQueueNums {write}; a LITE topic has one queue count, of 1 or \
                 more, in all its broker groups"
            )));
        }
        let mut counts = described.values().map(|topic| topic.queues);
        let queues = match counts.next() {
            // No route may show more queues than were asked for, even for a moment.
            None if wanted_type != MessageType::Fifo => *read.min(write).max(&1),
            None => *read.max(write).max(&1),
            Some(first) if counts.all(|count| count == first) => first,
            // The default; the configuration below sets the counts.
            Some(_) => 0,
        };
        topics::create_any(cluster, create(queues, present_type.unwrap_or(wanted_type))).await?;
        described = lookup::describe(cluster, name).await?;
    }
    let mut changes = settings.clone();
    changes.extend([READ_QUEUES.to(read), WRITE_QUEUES.to(write)]);
    apply(cluster, name, &described, std::slice::from_ref(group), changes).await
}

/// Gives a broker group that has just joined a topic the settings that `model` has.
pub async fn copy(cluster: &Cluster, model: &TopicDescription, group: &GroupName) -> Result<()> {
    // Joining has copied the retention, which needs no feature level.
    let config = model.config.with([RETENTION_MS.to("")]);
    if config.is_empty() {
        return Ok(());
    }
    let config = config.with([READ_QUEUES.to(model.read_queues()), WRITE_QUEUES.to(model.write_queues())]);
    let mut settings = config.values();
    if !cluster.edge().router().all_know(cluster.context(), group, features::PARTITION_RETENTION).await? {
        settings.retain(|key, _| ![RETENTION_BYTES_ACTIVE.key, RETENTION_WEEK.key].contains(&key.as_str()));
    } else if config.get(&RETENTION_BYTES).is_some() {
        // A copy does not count as setting the limit again.
        settings.entry(RETENTION_BYTES_ACTIVE.key.to_owned()).or_default();
    }
    change_in(cluster, group, &model.name, settings, false).await
}

fn level_too_low(group: &GroupName) -> Error {
    Error::failed_precondition(format!(
        "this change of topic settings needs feature level {}, and broker group {group} is below it; raise it \
         with `ledgermq admin cluster upgrade`",
        features::TOPIC_CONFIG
    ))
}
