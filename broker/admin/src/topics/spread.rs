//! Gives a topic queues in more broker groups. Stored messages stay where they are.
//!
//! | Topic | How sends reach the new queues |
//! |---|---|
//! | FIFO | by a new generation, once the broker groups have joined |
//! | LITE | rejected: a hash over all queues locates each lite topic |
//! | any other | by their message ids, a few seconds later (`ledgermq_edge::metadata::send_targets`) |

use ledgermq_common::message::MessageType;
use ledgermq_common::topic_config::{
    PERM, READ_QUEUES, RETENTION_BYTES, RETENTION_BYTES_ACTIVE, RETENTION_MS, RETENTION_WEEK, WRITE_QUEUES,
};
use ledgermq_common::{GroupName, TopicName, features};
use ledgermq_edge::metadata::directory::{Draft, has_only_joined, queues_in};
use ledgermq_edge::request::TopicDescription;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;

use crate::group_settings::copy_settings;
use crate::lookup::Described;
use crate::names::topic_name;
use crate::topics::{self, lite_topics, topic_config};
use crate::{Cluster, Error, Result};

pub async fn spread(
    cluster: &Cluster,
    request: wire::SpreadTopicRequest,
) -> Result<wire::UpdateTopicResponse> {
    let name = topic_name(&request.name)?;
    let before = loop {
        let mut draft = cluster.draft(&name).await?;
        let (groups, before) =
            (topics::groups_to_use(cluster, &draft, &request.groups)?, topics::merge(&draft.described));
        plan(cluster, &mut draft, &name, &groups).await?;
        let is_recorded = draft.is_recorded();
        if draft.run().await? {
            if !is_recorded {
                topics::update_catalog(cluster, &name).await;
            }
            break before.unwrap_or_default();
        }
    };
    let topic = topics::current(cluster, &name).await?;
    let changed = (&topic.groups, topic.generation) != (&before.groups, before.generation);
    Ok(wire::UpdateTopicResponse { topic: Some(topic), changed })
}

pub(super) async fn plan(
    cluster: &Cluster,
    draft: &mut Draft<'_>,
    name: &TopicName,
    groups: &[GroupName],
) -> Result<()> {
    let described = draft.described.clone();
    topics::reject_partly_deleted(name, &described)?;
    let model = described.values().max_by_key(|topic| (topic.queues, std::cmp::Reverse(topic.created)));
    let model = model.ok_or_else(|| topics::no_such_topic(name))?;
    let join = joining(cluster, model, &described).await?;
    if !draft.is_recorded()
        && let Some(group) = cluster.group_below(features::ROSTERS).await?
    {
        return Err(Error::failed_precondition(format!(
            "broker group {group} is below feature level {}; raise it with `ledgermq admin cluster upgrade`",
            features::ROSTERS
        )));
    }
    for group in groups {
        // An unrecorded spread that was interrupted leaves a part without settings.
        let is_unfinished = |topic: &TopicDescription| {
            has_only_joined(group, topic)
                && topic.config.with([RETENTION_MS.to("")]).is_empty()
                && !draft.is_recorded()
        };
        if described.get(group).is_none_or(is_unfinished) {
            copy_settings(cluster, group).await?;
            draft.operate(group, Operation::JoinTopic(join.clone()));
            plan_settings(cluster, draft, model, group, true).await?;
        }
    }
    if model.message_type == MessageType::Fifo {
        let is_restricted = model.read_queues().min(model.write_queues()) < model.queues;
        draft.resize(model.write_queues().max(1), is_restricted)?;
    }
    Ok(())
}

/// Gives a new part the settings of `model`. Only one that `has_joined` also gets its queue counts and permission.
pub(super) async fn plan_settings(
    cluster: &Cluster,
    draft: &mut Draft<'_>,
    model: &TopicDescription,
    group: &GroupName,
    has_joined: bool,
) -> Result<()> {
    let policy = |topic: &TopicDescription| (topic.config.is_compacted(), topic.config.deletes_by_age());
    if !draft.described.contains_key(group)
        && draft.described.values().any(|topic| policy(topic) != policy(model))
    {
        return Err(Error::failed_precondition(format!(
            "the broker groups of topic {} differ in its cleanup.policy; choose one with `ledgermq admin topic set`",
            model.name
        )));
    }
    let shared = model.config.with([READ_QUEUES.to(""), WRITE_QUEUES.to(""), PERM.to("")]);
    draft.create_with(shared.values());
    // The retention has its own command, which needs no feature level. Joining copies it.
    if !has_joined && let Some(retention_ms) = retention_of(cluster, &model.name, &draft.described).await? {
        let set = wire::SetTopicRetentionRequest {
            topic: model.name.to_string(),
            retention_ms: Some(retention_ms),
        };
        draft.operate(group, Operation::SetTopicRetention(set));
    }
    let mut settings =
        (if has_joined { &model.config } else { &shared }).with([RETENTION_MS.to("")]).values();
    let knows = |level| cluster.edge().router().all_know(cluster.context(), group, level);
    if settings.is_empty() || !(has_joined || knows(features::TOPIC_CONFIG).await?) {
        return Ok(());
    }
    if has_joined {
        settings.extend([READ_QUEUES.to(model.read_queues()), WRITE_QUEUES.to(model.write_queues())]);
    }
    if !knows(features::PARTITION_RETENTION).await? {
        settings.retain(|key, _| ![RETENTION_BYTES_ACTIVE.key, RETENTION_WEEK.key].contains(&key.as_str()));
    } else if settings.contains_key(RETENTION_BYTES.key) {
        // A copy does not count as setting the limit again.
        settings.entry(RETENTION_BYTES_ACTIVE.key.to_owned()).or_default();
    }
    draft.operate(group, topic_config::step(&model.name, settings, false));
    Ok(())
}

/// Whether another broker group must join the topic, instead of creating it.
pub(super) async fn is_in_use(cluster: &Cluster, described: &Described) -> Result<bool> {
    let Some(first) = described.values().next() else { return Ok(false) };
    if first.message_type == MessageType::Lite {
        let show = wire::ShowLiteTopicsRequest { topic: first.name.to_string(), from: None, max: 1 };
        return Ok(!lite_topics::show(cluster, show).await?.lite_topics.is_empty());
    }
    let is_used = first.placement.is_some()
        || topics::shown(cluster, described).await?.queues.iter().any(|queue| queue.max_offset > 0);
    Ok(is_used && (first.stamp.is_some() || cluster.group_below(features::ROSTERS).await?.is_none()))
}

/// The longest retention that was set for a part of the topic; 0 means for ever.
async fn retention_of(cluster: &Cluster, name: &TopicName, described: &Described) -> Result<Option<u64>> {
    let show = Operation::ShowRetention(wire::ShowRetentionRequest { topic: name.to_string() });
    let parts: Vec<wire::RetentionPart> =
        cluster.operate_on_hosts(&Vec::from_iter(described.keys().cloned()), show).await?;
    Ok(parts
        .iter()
        .filter(|part| part.own_retention)
        .map(|part| part.retention_ms)
        .max_by_key(|ms| (*ms == 0, *ms)))
}

/// The topic as a joining broker group receives it.
async fn joining(
    cluster: &Cluster,
    widest: &TopicDescription,
    described: &Described,
) -> Result<wire::JoinTopic> {
    let name = &widest.name;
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
        None => (0, described.iter().map(queues_in).collect()),
    };
    Ok(wire::JoinTopic {
        topic: name.to_string(),
        queues: widest.queues,
        message_type: widest.message_type.number().into(),
        generation,
        layout,
        retention_ms: retention_of(cluster, name, described).await?,
    })
}
