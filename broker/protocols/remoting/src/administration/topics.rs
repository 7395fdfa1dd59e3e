//! Requests about the topics of one broker group.
//!
//! | Code | Name |
//! |---|---|
//! | 17 | UPDATE_AND_CREATE_TOPIC |
//! | 21, 351 | GET_ALL_TOPIC_CONFIG, GET_TOPIC_CONFIG |
//! | 32 | GET_EARLIEST_MSG_STORETIME |
//! | 202 | GET_TOPIC_STATS_INFO |
//! | 215 | DELETE_TOPIC_IN_BROKER |
//!
//! A change applies to the broker group that is asked. Only the type of a topic, and the write queue count of a
//! FIFO topic, change in all broker groups.

use std::collections::BTreeMap;

use ledgermq_admin::{Change, Cluster, ErrorKind, TopicUpdate};
use ledgermq_common::message::MessageType;
use ledgermq_common::names::{is_system_topic, retry_topic};
use ledgermq_common::topic_config::{FILTER_TYPE, MESSAGE_TYPE, ORDER, PERM, SYS_FLAG};
use ledgermq_common::{GroupName, TopicName, rocketmq_names};
use ledgermq_edge::request::{CallContext, TopicDescription, topic_not_found};
use ledgermq_proto::admin::show_topic_response::Queue;
use ledgermq_remoting::bodies::{
    Body as _, DataVersion, MessageQueue, QueueOffsets, TopicConfig, TopicConfigs, offset_table,
};
use ledgermq_remoting::codes::response;
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{
    Header as _, QueueRequest, TimestampAnswer, TopicPageAnswer, TopicPageRequest, TopicRequest,
    UpdateTopicRequest,
};

use super::{PAGE_MAX, attributes, groups, page_of, queue_of};
use crate::messages::signed;
use crate::refusal::Refusal;
use crate::topic_config::{self, invalid_parameter, is_of_version_5};
use crate::{Front, builtin};

const MULTI_TAG: &str = "MULTI_TAG";

pub async fn set(
    front: &Front,
    admin: Change,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let update = wanted(front, group, context, request).await?;
    match admin.set_topic_in(group, &update).await {
        Ok(()) => {
            topic_config::await_route(front, context, group, &update.name).await;
            Ok(request.answer(response::SUCCESS))
        }
        Err(error) if error.kind == ErrorKind::InvalidArgument => {
            Err(invalid_parameter(request, error.message))
        }
        Err(error) => Err(error.into()),
    }
}

/// Validates an UPDATE_AND_CREATE_TOPIC request.
pub async fn wanted(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<TopicUpdate, Refusal> {
    let asked = UpdateTopicRequest::read(&request.ext)?;
    let name = changeable(request, &asked.topic)?;
    let within = |field: &str, value: i32, max: u32| {
        let valid = u32::try_from(value).ok().filter(|value| *value <= max);
        valid.ok_or_else(|| {
            invalid_parameter(request, format!("{field} is {value}; it must be within 0..={max}"))
        })
    };
    let queues_max = ledgermq_common::limits::TOPIC_QUEUES_MAX;
    let read_queues = within("readQueueNums", asked.read_queues, queues_max)?;
    let write_queues = within("writeQueueNums", asked.write_queues, queues_max)?;
    let perm = within("perm", asked.perm, u8::MAX.into())?;
    let before = topic_config::stored(front, context, group, &name).await?.as_ref().map(attributes::of);
    let mut settings = attributes::changes(before.as_ref(), asked.attributes.as_deref().unwrap_or_default())
        .map_err(|why| Refusal::new(response::SYSTEM_ERROR, why))?;
    let filter_type = asked.filter_type.as_deref().filter(|name| *name == MULTI_TAG);
    let fields = [
        (PERM, perm.to_string()),
        // A broker of RocketMQ 4 drops the flag.
        (ORDER, (asked.order == Some(true) && is_of_version_5(request)).to_string()),
        (SYS_FLAG, asked.sys_flag.unwrap_or(0).to_string()),
        (FILTER_TYPE, filter_type.unwrap_or_default().to_owned()),
    ];
    // Every request has these fields, so only values other than the default count as set.
    settings.extend(fields.map(|(field, value)| field.to(if value == field.default { "" } else { &value })));
    Ok(TopicUpdate { name, read_queues, write_queues, settings })
}

fn changeable(request: &Frame, topic: &str) -> Result<TopicName, Refusal> {
    // RocketMQ 5 added this name to the system topics.
    let is_free = !is_system_topic(topic) || (topic == "CHECKPOINT_TOPIC" && !is_of_version_5(request));
    let name = if is_free { rocketmq_names::topic(topic) } else { rocketmq_names::unreserved_topic(topic) };
    name.map_err(|error| invalid_parameter(request, error.to_string()))
}

pub async fn delete(admin: Change, group: &GroupName, request: &Frame) -> Result<Frame, Refusal> {
    let name = changeable(request, &TopicRequest::read(&request.ext)?.topic)?;
    admin.delete_topic_in(group, &name).await?;
    Ok(request.answer(response::SUCCESS))
}

pub async fn show(
    front: &Front,
    admin: &Cluster,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = TopicRequest::read(&request.ext)?;
    let (topic, queues) = queues(front, admin, group, context, &asked.topic).await?;
    let shown = topic.write_queues().max(if is_of_version_5(request) { topic.read_queues() } else { 0 });
    let table = queues.into_iter().take(shown as usize).map(|queue| stats(group, &asked.topic, queue));
    Ok(request.answer(response::SUCCESS).with_body(offset_table(&table.collect::<Vec<_>>())))
}

pub async fn first_stored(
    front: &Front,
    admin: &Cluster,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = QueueRequest::read(&request.ext)?;
    let (_, queues) = queues(front, admin, group, context, &asked.topic).await?;
    let queue = queues.iter().find(|queue| i64::from(queue.id) == i64::from(asked.queue_id));
    let timestamp_ms = queue.and_then(|queue| queue.first_stored_ms).map_or(-1, signed);
    Ok(request.answer(response::SUCCESS).with_header(&TimestampAnswer { timestamp_ms }))
}

/// Returns the topic with all its stored queues. Those of a built-in topic are empty until it is stored.
async fn queues(
    front: &Front,
    admin: &Cluster,
    group: &GroupName,
    context: &CallContext,
    topic: &str,
) -> Result<(TopicDescription, Vec<Queue>), Refusal> {
    let topic = one(front, group, context, topic).await?;
    let queues = match admin.queues(group, topic.name.as_str()).await {
        Err(error) if error.kind == ErrorKind::NotFound => {
            (0..topic.queues).map(|id| Queue { id, ..Queue::default() }).collect()
        }
        queues => queues?,
    };
    Ok((topic, queues))
}

pub async fn config(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let topic = one(front, group, context, &TopicRequest::read(&request.ext)?.topic).await?;
    Ok(request.answer(response::SUCCESS).with_body(config_of(&topic).write()))
}

pub async fn configs(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = TopicPageRequest::read(&request.ext)?;
    let topics = all(front, group, context).await?;
    let total = i32::try_from(topics.len()).unwrap_or(i32::MAX);
    let page = page_of(topics, asked.from, asked.topics_max.unwrap_or(PAGE_MAX));
    let table = page.map(|topic| (topic.name.to_string(), config_of(&topic))).collect();
    let configs = TopicConfigs { topic_config_table: table, data_version: DataVersion::default() };
    Ok(request.answer(response::SUCCESS).with_header(&TopicPageAnswer { total }).with_body(configs.write()))
}

async fn one(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    topic: &str,
) -> Result<TopicDescription, Refusal> {
    let name = rocketmq_names::topic(topic)
        .map_err(|error| Refusal::new(response::TOPIC_NOT_EXIST, error.to_string()))?;
    let stored = topic_config::stored(front, context, group, &name).await?;
    let cluster = front.edge().router().cluster(context).await?;
    builtin::describe(front, &cluster.name, group, &name, stored).ok_or_else(|| topic_not_found(topic).into())
}

/// Returns the topics of a broker group by name: the stored ones, the built-in ones, and the retry topic of each
/// consumer group, by which `mqadmin` finds the groups.
pub async fn all(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
) -> Result<Vec<TopicDescription>, Refusal> {
    let cluster = front.edge().router().cluster(context).await?;
    let stored = front.edge().metadata().list_topics(context, group, "", usize::MAX).await?;
    let consumer_groups = groups::all(front, group, context).await?;
    let retries =
        consumer_groups.iter().filter_map(|known| rocketmq_names::topic(&retry_topic(&known.name)).ok());
    let implied = builtin::listed(front, &cluster.name, group).into_iter().chain(retries);
    let mut topics: BTreeMap<_, _> = implied.map(|name| (name, None)).collect();
    // Tools fail on a listed topic that they cannot name.
    let stored = stored.into_iter().filter(|topic| rocketmq_names::check_topic(topic.name.as_str()).is_ok());
    topics.extend(stored.map(|topic| (topic.name.clone(), Some(topic))));
    let described = topics
        .into_iter()
        .filter_map(|(name, stored)| builtin::describe(front, &cluster.name, group, &name, stored));
    Ok(described.collect())
}

fn config_of(topic: &TopicDescription) -> TopicConfig {
    let config = &topic.config;
    let is_fifo_by_ledgermq = topic.message_type == MessageType::Fifo && config.get(&MESSAGE_TYPE).is_none();
    TopicConfig {
        topic_name: topic.name.to_string(),
        read_queue_nums: topic.read_queues().cast_signed(),
        write_queue_nums: topic.write_queues().cast_signed(),
        perm: config.perm().into(),
        topic_filter_type: config.text(&FILTER_TYPE).to_owned(),
        topic_sys_flag: config.number(&SYS_FLAG).unwrap_or(0),
        order: config.text(&ORDER) == "true" || is_fifo_by_ledgermq,
        attributes: attributes::of(topic),
    }
}

fn stats(group: &GroupName, topic: &str, state: Queue) -> (MessageQueue, QueueOffsets) {
    let offsets = QueueOffsets {
        min_offset: signed(state.min_offset),
        max_offset: signed(state.max_offset),
        last_update_timestamp: state.last_stored_ms.map_or(0, signed),
    };
    (queue_of(group, topic, state.id), offsets)
}
