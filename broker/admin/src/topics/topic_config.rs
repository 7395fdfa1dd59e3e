//! Changes the settings of a topic across broker groups (ADR 0046, ADR 0055).
//!
//! 1. Every affected leader validates its part, so that a rejected change changes nothing.
//! 2. The type changes in all broker groups.
//! 3. A FIFO topic gets its queues by generations, in all broker groups.
//! 4. The named broker groups store the configuration.

use ledgermq_common::message::MessageType;
use ledgermq_common::topic_config::{
    Effect, LITE_EXPIRATION, MESSAGE_TYPE, PERM, READ_QUEUES, RETENTION_BYTES, RETENTION_BYTES_ACTIVE,
    Setting, TopicConfig, Values, WRITE_QUEUES, message_type, validate,
};
use ledgermq_common::{GroupName, TopicName, features};
use ledgermq_edge::metadata::directory::Draft;
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::TopicDescription;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;

use crate::lookup;
use crate::names::{new_topic_name, topic_name};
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

impl TopicUpdate {
    fn changes(&self, topic: &TopicDescription) -> bool {
        let present = topic.settings();
        let text = |config: &TopicConfig, key: &str| match Setting::named(key) {
            Some(setting) => config.text(setting).to_owned(),
            None => config.values().remove(key).unwrap_or_default(),
        };
        let wanted = TopicConfig::from(self.settings.clone());
        let activates_limit = wanted.number::<u64>(&RETENTION_BYTES).is_some()
            && present.text(&RETENTION_BYTES_ACTIVE) != "true";
        activates_limit
            || (self.read_queues, self.write_queues) != (topic.read_queues(), topic.write_queues())
            || self.settings.keys().any(|key| text(&wanted, key) != text(&present, key))
    }
}

impl Change {
    /// Creates or changes a topic in one broker group.
    pub async fn set_topic_in(&self, group: &GroupName, update: &TopicUpdate) -> Result<()> {
        loop {
            let mut draft = self.draft(&update.name).await?;
            plan_update(self, &mut draft, group, update).await?;
            if draft.run().await? {
                return Ok(());
            }
        }
    }
}

pub async fn configure(
    cluster: &Cluster,
    request: wire::ConfigureTopicRequest,
) -> Result<wire::TopicConfigResponse> {
    let wire::ConfigureTopicRequest { name: topic, groups: named, settings } = request;
    let name = topic_name(&topic)?;
    apply(cluster, &name, &named, settings).await?;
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

/// Makes `changes` in the named broker groups, or in all of the topic.
pub async fn apply(cluster: &Cluster, name: &TopicName, named: &[String], changes: Values) -> Result<()> {
    loop {
        let mut draft = cluster.draft(name).await?;
        let groups =
            if named.is_empty() { Vec::new() } else { topics::groups_to_use(cluster, &draft, named)? };
        plan(cluster, &mut draft, name, &groups, changes.clone()).await?;
        if draft.run().await? {
            return Ok(());
        }
    }
}

/// Plans `changes` for a topic that exists. No `groups` means all of its groups.
pub(super) async fn plan(
    cluster: &Cluster,
    draft: &mut Draft<'_>,
    name: &TopicName,
    groups: &[GroupName],
    changes: Values,
) -> Result<()> {
    let present_type =
        draft.described.values().next().ok_or_else(|| topics::no_such_topic(name))?.message_type;
    plan_changes(cluster, draft, name, groups, changes, present_type).await
}

/// The parts that the draft is about to create have `present_type`.
async fn plan_changes(
    cluster: &Cluster,
    draft: &mut Draft<'_>,
    name: &TopicName,
    groups: &[GroupName],
    changes: Values,
    present_type: MessageType,
) -> Result<()> {
    if let Some(group) = groups.iter().find(|group| !draft.queues().contains_key(*group)) {
        return Err(Error::not_found(format!(
            "broker group {group} does not have topic {name}; add it with `ledgermq admin topic spread`"
        )));
    }
    topics::reject_partly_deleted(name, &draft.described)?;
    if !draft.is_recorded()
        && let Some(group) = cluster.group_below(features::TOPIC_CONFIG).await?
    {
        return Err(level_too_low(&group));
    }
    for (key, value) in &changes {
        validate(key, value).map_err(Error::invalid_argument)?;
    }
    let wanted_type = changes.get(MESSAGE_TYPE.key).map_or(present_type, |name| message_type(name));
    let (open, compacts) = (draft.open_groups(), TopicConfig::from(changes.clone()).is_compacted());
    if (compacts || wanted_type != present_type)
        && let Some(group) = draft.queues().keys().find(|group| !open.contains(group))
    {
        return Err(Error::failed_precondition(format!(
            "topic {name} cannot be compacted or change its type while broker group {group} is being removed; retry \
             afterwards"
        )));
    }
    let is_fifo = wanted_type == MessageType::Fifo;
    let only = |setting: Setting| changes.get(setting.key).map(|value| setting.to(value));
    let mut parts = Vec::new();
    for group in Vec::from_iter(draft.queues().keys().cloned()) {
        let existing = draft.described.get(&group).map(|topic| topic.message_type);
        let of_type = only(MESSAGE_TYPE).filter(|(_, name)| {
            let is_mixed = draft.described.get(&group).is_some_and(TopicDescription::has_mixed_type);
            existing.unwrap_or(present_type) != wanted_type || is_mixed != (name == "MIXED")
        });
        let part: Values = match groups.is_empty() || groups.contains(&group) {
            true => changes.clone(),
            false => of_type.clone().into_iter().chain(only(WRITE_QUEUES).filter(|_| is_fifo)).collect(),
        };
        if existing.is_some() {
            cluster.operate::<()>(&group, step(name, part.clone(), true)).await?;
        }
        if is_fifo && of_type.is_some() {
            draft.operate(&group, step(name, Values::from_iter(of_type), false));
        }
        parts.push((group, part));
    }
    if is_fifo {
        resize_fifo(draft, &changes)?;
    }
    for (group, part) in parts {
        draft.operate(&group, step(name, part, false));
    }
    Ok(())
}

pub(super) fn step(topic: &TopicName, settings: Values, dry_run: bool) -> Operation {
    Operation::ChangeTopicConfig(wire::ChangeTopicConfig { topic: topic.to_string(), settings, dry_run })
}

/// Adds the queues that the read count needs, then places message groups on as many as the write count says.
fn resize_fifo(draft: &mut Draft<'_>, changes: &Values) -> Result<()> {
    let stored = draft.queues().values().copied().min().unwrap_or(1);
    let present = draft.described.values().map(TopicDescription::write_queues).max().unwrap_or(stored);
    let wanted = TopicConfig::from(changes.clone());
    let count = |of: Setting| changes.contains_key(of.key).then(|| wanted.number(&of).unwrap_or(stored));
    let (read, write) = (count(READ_QUEUES), count(WRITE_QUEUES));
    let needed = read.filter(|read| *read > stored.max(write.unwrap_or(0)));
    let placed = write.or(needed.map(|_| present)).filter(|write| *write > 0);
    Ok(needed.into_iter().chain(placed).try_for_each(|queues| draft.resize(queues, true))?)
}

async fn plan_update(
    cluster: &Cluster,
    draft: &mut Draft<'_>,
    group: &GroupName,
    update: &TopicUpdate,
) -> Result<()> {
    let TopicUpdate { name, read_queues: read, write_queues: write, settings } = update;
    let described = draft.described.clone();
    if !described.contains_key(group) {
        new_topic_name(name.as_str())?;
    }
    // Tools create a topic by the same request to each broker group, and may repeat it.
    if described.get(group).or(described.values().next()).is_some_and(|topic| update.changes(topic)) {
        cluster.authorize(Intent::ReconfigureTopic(name.as_str()))?;
    }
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
    if !draft.is_recorded()
        && let Some(older) = cluster.group_below(features::TOPIC_CONFIG).await?
    {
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
            topics::plan_growth(cluster, draft, name, *read).await?;
            draft.described.values_mut().for_each(|topic| topic.queues = *read);
        }
        topics::plan_creation(cluster, draft, name, &create(*read, wanted_type)).await?;
        if wanted_type == MessageType::Lite && settings.contains_key(LITE_EXPIRATION.key) {
            let expire_after_minutes = wanted.number(&LITE_EXPIRATION).unwrap_or(0);
            let set = wire::SetLiteTopicRequest { topic: name.to_string(), expire_after_minutes };
            draft.operate(group, Operation::SetLiteTopic(set));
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
        topics::plan_creation(cluster, draft, name, &create(queues, present_type.unwrap_or(wanted_type)))
            .await?;
    }
    let mut changes = settings.clone();
    changes.extend([READ_QUEUES.to(read), WRITE_QUEUES.to(write)]);
    plan_changes(
        cluster,
        draft,
        name,
        std::slice::from_ref(group),
        changes,
        present_type.unwrap_or(wanted_type),
    )
    .await
}

fn level_too_low(group: &GroupName) -> Error {
    Error::failed_precondition(format!(
        "this change of topic settings needs feature level {}, and broker group {group} is below it; raise it \
         with `ledgermq admin cluster upgrade`",
        features::TOPIC_CONFIG
    ))
}
