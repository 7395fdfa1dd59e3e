//! Consumer groups: their settings (200, 201, 207, 352, 353) and where they are (208, 222, 300, 303, 314, 317, 343).
//!
//! | | |
//! |---|---|
//! | a consumer group is reset | its consumers follow, on whatever node ([`commits`](crate::commits)) |
//! | order, attempts and the retry policy | are set in all broker groups; so are the attributes of priorities and lite topics, except for the wildcard. The other options are set in the one that is asked |
//! | a group that consumes by leases | statistics (208, 317) report the end minus its lag; elsewhere its offset is the first message that it has not consumed |
//! | offsets are copied to another group (314) | it is there afterwards, also if it was further on |
//! | offsets in a parent of lite topics are copied, or set by queue | rejected: the positions are in its lite topics |

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};

use ledgermq_admin::group_config::{self, GroupChanges};
use ledgermq_admin::node::Counter;
use ledgermq_admin::{Change, Cluster, ErrorKind};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::group_config::is_attribute;
use ledgermq_common::group_options::GroupOptions;
use ledgermq_common::topic_config::Values;
use ledgermq_common::{GroupName, QueueOffset, features, rocketmq_names};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::consumption::SetGroupOptions;
use ledgermq_edge::request::{CallContext, ConsumerGroupDescription, OffsetQuery};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::reset_offsets_request::To;
use ledgermq_proto::admin::retry_policy::Backoff;
use ledgermq_proto::admin::set_consumer_group_request::Backoff as NewBackoff;
use ledgermq_proto::admin::show_topic_response::Queue;
use ledgermq_remoting::bodies::{
    Body as _, ConsumeType, ConsumedTimes, CustomizedRetry, DataVersion, ExponentialRetry, GroupConfig,
    GroupConfigs, GroupForbidden, GroupList, GroupOffsets, MessageQueue, QueueTimes, RetryPolicy, TopicList,
    offset_table, progress_of_group, progress_of_groups,
};
use ledgermq_remoting::codes::response;
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{
    CloneRequest, DeleteGroupRequest, GroupForbiddenRequest, GroupPageAnswer, GroupPageRequest, GroupRequest,
    GroupTopicRequest, Header as _, ProgressRequest, ResetRequest, TopicRequest,
};

use super::{PAGE_MAX, misunderstood, operate, page_of, queue_of};
use crate::commits::check_has_offsets;
use crate::connection::Connection;
use crate::messages::signed;
use crate::positions::Key;
use crate::refusal::Refusal;
use crate::{Front, consume, members};

/// RocketMQ's.
const EXPONENTIAL_DEFAULT: ExponentialRetry =
    ExponentialRetry { initial: 5_000, max: 7_200_000, multiplier: 2 };

/// 200.
pub async fn set(
    front: &Front,
    admin: Change,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = GroupConfig::read(&request.body)?;
    let retries = u32::try_from(asked.retry_max_times).map_err(|_| {
        let remark = format!("retryMaxTimes is {}; it must be 0 or more", asked.retry_max_times);
        Refusal::new(response::MESSAGE_ILLEGAL, remark)
    })?;
    let attributes = GroupChanges::new(&admin, &asked.group_name, attribute_changes(&asked)?).await?;
    let own = &context.by_this_node();
    let mut present = front.edge().consumer().group_options(group, own, &asked.group_name).await?;
    let options =
        attributes.applied_to(options_of(&asked, &present.remove(&asked.group_name).unwrap_or_default()));
    options.check_size().map_err(|remark| Refusal::new(response::MESSAGE_ILLEGAL, remark))?;
    let set = wire::SetConsumerGroupRequest {
        max_attempts: retries.saturating_add(1),
        fifo: asked.consume_message_orderly,
        backoff: asked.group_retry_policy.as_ref().and_then(backoff_of),
        ..attributes.request(&asked.group_name)
    };
    if admin.authorize_settings(&set).await? && changes(front, group, context, &set.name, &options).await? {
        admin.authorize(Intent::ReconfigureGroup(&set.name))?;
    }
    admin.set_consumer_group(set).await?;
    let consumer_group = members::group_name(&asked.group_name)?;
    front
        .edge()
        .consumer()
        .set_group_options(group, context, SetGroupOptions { consumer_group, options })
        .await?;
    Ok(request.answer(response::SUCCESS))
}

/// Whether these options change a consumer group. A tool creates one by the same request to each broker group, so those
/// that another broker group has may replace the default.
async fn changes(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    name: &str,
    wanted: &GroupOptions,
) -> Result<bool, Refusal> {
    let mut present = BTreeMap::new();
    for of in front.edge().router().cluster(context).await?.groups.keys() {
        let options =
            front.edge().consumer().group_options(of, &context.by_this_node(), name).await?.remove(name);
        present.insert(of.clone(), options.unwrap_or_default());
    }
    Ok(match present.get(group) {
        Some(own) if own.is_deleted => false,
        Some(own) if *own != GroupOptions::default() => own != wanted,
        _ => !present.values().any(|options| options == wanted),
    })
}

/// `None` if the policy names no delays, which is what tools send unless the operator gives some.
fn backoff_of(policy: &RetryPolicy) -> Option<NewBackoff> {
    if policy.kind != "EXPONENTIAL" {
        let steps_ms = policy.customized_retry_policy.as_ref()?.next.clone();
        return Some(NewBackoff::Customised(wire::CustomisedBackoff { steps_ms }));
    }
    let delays = policy.exponential_retry_policy.unwrap_or(EXPONENTIAL_DEFAULT);
    Some(NewBackoff::Exponential(wire::ExponentialBackoff {
        initial_ms: delays.initial,
        max_ms: delays.max,
        multiplier_thousandths: u32::try_from(delays.multiplier.saturating_mul(1000)).unwrap_or(u32::MAX),
    }))
}

/// Tools send `+name` to set an attribute and `-name` to delete it.
fn attribute_changes(config: &GroupConfig) -> Result<Values, Refusal> {
    let change = |(name, value): (&String, &String)| match name.strip_prefix('-') {
        Some(name) => (name.to_owned(), String::new()),
        None => (name.trim_start_matches('+').to_owned(), value.clone()),
    };
    let changes: Values = config.attributes.iter().map(change).collect();
    match changes.keys().find(|key| !is_attribute(key)) {
        None => Ok(changes),
        Some(key) => {
            let remark =
                format!("consumer group setting {key} is not an attribute; set it with its own option");
            Err(Refusal::new(response::INVALID_PARAMETER, remark))
        }
    }
}

/// The fields of a request replace those of the options. The attributes stay.
fn options_of(config: &GroupConfig, present: &GroupOptions) -> GroupOptions {
    let default = GroupConfig::default();
    let rest = GroupConfig {
        consume_from_min_enable: config.consume_from_min_enable,
        retry_queue_nums: config.retry_queue_nums,
        broker_id: config.broker_id,
        which_broker_when_consume_slowly: config.which_broker_when_consume_slowly,
        group_sys_flag: config.group_sys_flag,
        consume_timeout_minute: config.consume_timeout_minute,
        ..default.clone()
    };
    let displayed =
        if rest == default { String::new() } else { String::from_utf8_lossy(&rest.write()).into() };
    let mut options = GroupOptions {
        consume_disabled: !config.consume_enable,
        broadcast_disabled: !config.consume_broadcast_enable,
        retries_disabled: config.retry_queue_nums <= 0,
        notifications_disabled: !config.notify_consumer_ids_changed_enable,
        is_deleted: false,
        displayed,
        start_ms: present.start_ms,
        is_wildcard: present.is_wildcard,
    };
    options.set_attributes(present.attributes());
    options
}

/// DELETE_SUBSCRIPTIONGROUP (207). A group that has members, or whose remoting consumers are to keep their offsets,
/// is cleared in the addressed broker group instead of being deleted.
pub async fn delete(
    front: &Front,
    admin: Change,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let name = &DeleteGroupRequest::read(&request.ext)?.consumer_group;
    let with_offsets = request.ext.get("cleanOffset") == Some("true");
    let can_clear = front.edge().router().leaders().feature_level(group) >= features::GROUP_OPTIONS;
    // The caller may delete the group.
    let own = &context.by_this_node();
    let mut stays = can_clear && !with_offsets && is_of_remoting(front, own, name).await?;
    if !stays {
        match admin.delete_consumer_group(name).await {
            Err(error) if can_clear && error.kind == ErrorKind::FailedPrecondition => stays = true,
            Err(error) if error.kind != ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
    }
    if stays {
        clear(front, group, own, name, with_offsets).await?;
    }
    Ok(request.answer(response::SUCCESS))
}

/// Whether remoting consumers have offsets in any broker group.
async fn is_of_remoting(front: &Front, context: &CallContext, name: &str) -> Result<bool, Refusal> {
    for group in front.edge().router().cluster(context).await?.groups.keys() {
        let shown = show(front, group, context, name, false).await?;
        if shown.is_of_remoting || shown.pops {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn show(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    name: &str,
    with_members: bool,
) -> Result<wire::ConsumerGroup, Refusal> {
    let show = wire::ShowConsumerGroupRequest { name: name.to_owned(), with_members };
    match operate(front, group, context, Operation::ShowConsumerGroup(show)).await? {
        Answered::ConsumerGroup(shown) => Ok(shown),
        _ => Err(misunderstood()),
    }
}

/// Restores the default configuration, and optionally removes the offsets.
async fn clear(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    name: &str,
    with_offsets: bool,
) -> Result<(), Refusal> {
    let shown = show(front, group, context, name, true).await?;
    if !shown.exists {
        return Ok(());
    }
    let clear = wire::ClearConsumerGroup { name: name.to_owned(), with_offsets };
    operate(front, group, context, Operation::ClearConsumerGroup(clear)).await?;
    let default = ConsumerGroupDescription::default();
    let steps_ms = default_steps_ms();
    let set = wire::SetConsumerGroupRequest {
        name: name.to_owned(),
        fifo: Some(default.fifo),
        max_attempts: default.max_attempts,
        backoff: Some(NewBackoff::Customised(wire::CustomisedBackoff { steps_ms })),
        ..GroupChanges::default_attributes().request(name)
    };
    operate(front, group, context, Operation::SetConsumerGroup(set)).await?;
    // In RocketMQ the next request of a member creates the group again.
    let is_deleted = shown.members.is_empty();
    let options = GroupOptions { is_deleted, ..Default::default() };
    let set = SetGroupOptions { consumer_group: members::group_name(name)?, options };
    front.edge().consumer().set_group_options(group, context, set).await?;
    Ok(())
}

fn default_steps_ms() -> Vec<u64> {
    ConsumerGroupDescription::default().backoff.iter().map(|delay| delay.as_secs() * 1000).collect()
}

/// GET_SUBSCRIPTIONGROUP_CONFIG (352). As in RocketMQ, it creates an unknown group, but not for a caller that may only look.
pub async fn config(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let name = GroupRequest::read(&request.ext)?.consumer_group;
    let (consumer_group, own) = (consume::consumer_group(&name)?, &context.by_this_node());
    let mut shown = show(front, group, context, &name, false).await?;
    let may_create = [Intent::Participate(&name), Intent::CreateGroup(&name)]
        .into_iter()
        .any(|intent| front.edge().guard().would_allow(context, intent));
    // An older leader does not know the operation.
    if !shown.exists
        && may_create
        && front.edge().router().all_know(context, group, features::GROUP_OPTIONS).await?
    {
        operate(front, group, context, Operation::AutoCreateConsumerGroup(name.clone())).await?;
        shown = show(front, group, context, &name, false).await?;
    }
    if !shown.exists {
        let remark = format!("consumer group {name} does not exist; create it with `mqadmin updateSubGroup`");
        return Err(Refusal::new(response::SUBSCRIPTION_GROUP_NOT_EXIST, remark));
    }
    let options = front.edge().consumer().group_options(group, own, &name).await?;
    if may_create && options.get(&name).is_some_and(|of| of.is_deleted) {
        let set = SetGroupOptions { consumer_group, options: GroupOptions::default() };
        front.edge().consumer().set_group_options(group, own, set).await?;
    }
    Ok(request.answer(response::SUCCESS).with_body(config_of(shown, &options).write()))
}

/// UPDATE_AND_GET_GROUP_FORBIDDEN (353).
pub async fn forbid_topic(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let GroupForbiddenRequest { consumer_group, topic, readable } =
        GroupForbiddenRequest::read(&request.ext)?;
    consume::consumer_group(&consumer_group)?;
    consume::queue_of(group, &topic, 0)?;
    let forbidden = readable.map(|readable| !readable);
    let forbid =
        wire::ForbidTopic { consumer_group: consumer_group.clone(), topic: topic.clone(), forbidden };
    // The front has authorized the request, and reading needs a weaker permission than the leader checks.
    match operate(front, group, &context.by_this_node(), Operation::ForbidTopic(forbid)).await? {
        Answered::TopicForbidden(forbidden) => {
            let body = GroupForbidden { group: consumer_group, topic, readable: !forbidden };
            Ok(request.answer(response::SUCCESS).with_body(body.write()))
        }
        _ => Err(misunderstood()),
    }
}

/// 201.
pub async fn configs(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = GroupPageRequest::read(&request.ext)?;
    let all = all(front, group, context).await?;
    let total = i32::try_from(all.len()).unwrap_or(i32::MAX);
    let page = page_of(all, asked.from, asked.groups_max.unwrap_or(PAGE_MAX));
    let options = front.edge().consumer().group_options(group, &context.by_this_node(), "").await?;
    let configs = GroupConfigs {
        subscription_group_table: page
            .map(|shown| (shown.name.clone(), config_of(shown, &options)))
            .collect(),
        data_version: DataVersion::default(),
        ..GroupConfigs::default()
    };
    Ok(request.answer(response::SUCCESS).with_header(&GroupPageAnswer { total }).with_body(configs.write()))
}

/// Those that a broker group knows, by name.
pub async fn all(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
) -> Result<Vec<wire::ConsumerGroup>, Refusal> {
    let (mut all, mut after) = (Vec::new(), String::new());
    let options = front.edge().consumer().group_options(group, &context.by_this_node(), "").await?;
    let is_listed = |shown: &wire::ConsumerGroup| !options.get(&shown.name).is_some_and(|of| of.is_deleted);
    loop {
        let list = wire::ListConsumerGroupsRequest { after, max: 0 };
        let page = match operate(front, group, context, Operation::ListConsumerGroups(list)).await? {
            Answered::ConsumerGroups(page) => page,
            _ => return Err(misunderstood()),
        };
        let is_nameable =
            |shown: &wire::ConsumerGroup| rocketmq_names::check_consumer_group(&shown.name).is_ok();
        all.extend(page.consumer_groups.into_iter().filter(is_listed).filter(is_nameable));
        if page.next.is_empty() {
            return Ok(all);
        }
        after = page.next;
    }
}

fn config_of(shown: wire::ConsumerGroup, options: &BTreeMap<String, GroupOptions>) -> GroupConfig {
    let options = options.get(&shown.name).cloned().unwrap_or_default();
    let mut attributes = group_config::describe(&shown, &options).settings;
    attributes.retain(|key, _| is_attribute(key));
    // The text is empty where these fields have their defaults.
    let displayed = GroupConfig::read(options.displayed.as_bytes()).unwrap_or_default();
    let retry = shown.retry.unwrap_or_default();
    let policy = match retry.backoff {
        Some(Backoff::Exponential(waits)) => RetryPolicy {
            kind: "EXPONENTIAL".to_owned(),
            exponential_retry_policy: Some(ExponentialRetry {
                initial: waits.initial_ms,
                max: waits.max_ms,
                multiplier: u64::from(waits.multiplier_thousandths / 1000),
            }),
            ..RetryPolicy::default()
        },
        Some(Backoff::Customised(waits)) if waits.steps_ms != default_steps_ms() => RetryPolicy {
            kind: "CUSTOMIZED".to_owned(),
            customized_retry_policy: Some(CustomizedRetry { next: waits.steps_ms }),
            ..RetryPolicy::default()
        },
        _ => RetryPolicy { kind: "CUSTOMIZED".to_owned(), ..RetryPolicy::default() },
    };
    GroupConfig {
        group_name: shown.name,
        consume_message_orderly: Some(shown.fifo),
        retry_max_times: i32::try_from(retry.max_attempts.saturating_sub(1)).unwrap_or(i32::MAX),
        group_retry_policy: Some(policy),
        consume_enable: !options.consume_disabled,
        consume_broadcast_enable: !options.broadcast_disabled,
        notify_consumer_ids_changed_enable: !options.notifications_disabled,
        retry_queue_nums: match options.retries_disabled {
            true => displayed.retry_queue_nums.min(0),
            false => displayed.retry_queue_nums.max(1),
        },
        attributes,
        ..displayed
    }
}

/// 222.
pub async fn reset(
    front: &Front,
    admin: Change,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = ResetRequest::read(&request.ext)?;
    let (name, topic) = (&asked.consumer_group, &asked.topic);
    if !show(front, group, &context.by_this_node(), name, false).await?.exists {
        let code = if asked.queue_id.is_some() {
            response::SUBSCRIPTION_GROUP_NOT_EXIST
        } else {
            response::SYSTEM_ERROR
        };
        let remark = format!("consumer group {name} does not exist; create it with `mqadmin updateSubGroup`");
        return Err(Refusal::new(code, remark));
    }
    let at = u64::try_from(asked.timestamp_ms).ok().map(UnixMillis);
    let only = asked.queue_id.and_then(|queue| u32::try_from(queue).ok());
    // Tools of RocketMQ 5 always send a queue id, and its brokers ignore `isForce`.
    let only_back = !asked.is_force && asked.queue_id.is_none();
    let mut offsets = Vec::new();
    if only.is_none() && !only_back {
        let to = at.map_or(To::End(true), |at| To::StoredAtMs(at.get()));
        offsets = admin.reset_offsets_in(group, name, topic, to).await?;
    } else {
        check_has_offsets(front, group, context, topic).await?;
        let mut queues = admin.queues(group, topic).await?;
        queues.retain(|state| only.is_none_or(|only| state.id == only));
        if let Some(queue) = only.filter(|_| queues.is_empty()) {
            return Err(Refusal::new(response::SYSTEM_ERROR, format!("topic {topic} has no queue {queue}")));
        }
        let own = &context.by_this_node();
        for Queue { id: queue, min_offset, max_offset, .. } in queues {
            let of = consume::queue_of(group, topic, i32::try_from(queue).unwrap_or(i32::MAX))?;
            let offset = match only.and(asked.offset).and_then(|offset| u64::try_from(offset).ok()) {
                Some(offset) if (min_offset..=max_offset.saturating_add(1)).contains(&offset) => {
                    offset.min(max_offset)
                }
                Some(offset) => {
                    let remark = format!("offset is {offset}; queue {queue} has {min_offset}..={max_offset}");
                    return Err(Refusal::new(response::SYSTEM_ERROR, remark));
                }
                None => front
                    .edge()
                    .consumer()
                    .offset(own, of.clone(), at.map_or(OffsetQuery::End, OffsetQuery::At))
                    .await?
                    .get(),
            };
            let stored =
                front.edge().consumer().committed(own, of, consume::consumer_group(name)?).await?.offset;
            let offset = stored.filter(|_| only_back).map_or(offset, |stored| offset.min(stored.get()));
            if !only_back || stored != Some(QueueOffset(offset)) {
                move_queue(front, group, context, (name, topic), queue, offset).await?;
            }
            offsets.push((queue, offset));
        }
    }
    let entry = |(queue, offset): (u32, u64)| (queue_of(group, topic, queue), signed(offset));
    let offsets: Vec<_> = offsets.into_iter().map(entry).collect();
    Ok(request.answer(response::SUCCESS).with_body(offset_table(&offsets)))
}

async fn move_queue(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    (consumer_group, topic): (&str, &str),
    queue: u32,
    offset: u64,
) -> Result<(), Refusal> {
    let reset = wire::ResetOffsetsRequest {
        consumer_group: consumer_group.to_owned(),
        topic: topic.to_owned(),
        to: Some(To::Place(wire::Place { group: group.to_string(), queue, offset })),
        // Random, and never 0.
        reset_id: RandomState::new().hash_one(queue) | 1,
    };
    operate(front, group, context, Operation::ResetOffsets(reset)).await.map(drop)
}

/// Makes the commit of a tool a reset, so that it reaches running consumers and those that hold leases.
/// `false` if it is to be stored as a commit.
///
/// A commit that goes forward under pull consumers stays a commit: an application may commit for them through an
/// admin client, and they have pulled further already.
pub(crate) async fn reset_instead_of_commit(
    front: &Front,
    context: &CallContext,
    (consumer_group, queue): &Key,
    offset: QueueOffset,
    goes_back: bool,
) -> Result<bool, Refusal> {
    // The caller was allowed to commit this offset.
    let context = &context.by_this_node();
    let shown = show(front, &queue.group, context, consumer_group.as_str(), true).await?;
    let mut remoting = shown.members.iter().filter_map(|member| member.remoting.as_ref());
    let has_pull_consumers = remoting.any(|member| member.consume_type == ConsumeType::Pull as u32);
    if (has_pull_consumers && !goes_back) || (shown.is_of_remoting && shown.members.is_empty()) {
        return Ok(false);
    }
    let names = (consumer_group.as_str(), queue.topic.as_str());
    move_queue(front, &queue.group, context, names, queue.queue.get(), offset.get()).await?;
    Ok(true)
}

/// 314.
pub async fn copy(
    front: &Front,
    admin: Change,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = CloneRequest::read(&request.ext)?;
    let topic = asked.topic.unwrap_or_default();
    // Read without Deny rules, so that a denied topic rejects the whole copy instead of being skipped.
    let offsets = progress(front, group, &context.by_this_node(), Wanted::of(&asked.from, &topic)).await?;
    let intents =
        offsets.iter().flat_map(|at| [Intent::InspectTopic(&at.topic), Intent::UpdateTopic(&at.topic)]);
    front.edge().guard().authorize_unless_denied(context, intents)?;
    for topic in BTreeSet::from_iter(offsets.iter().map(|at| &at.topic)) {
        check_has_offsets(front, group, context, topic).await?;
    }
    for at in offsets {
        let to = To::Place(wire::Place { group: group.to_string(), queue: at.queue, offset: at.offset });
        admin.reset_offsets_in(group, &asked.to, &at.topic, to).await?;
    }
    Ok(request.answer(response::SUCCESS))
}

/// 208.
pub async fn show_progress(
    front: &Front,
    admin: &Cluster,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = ProgressRequest::read(&request.ext)?;
    let topic = asked.topic.unwrap_or_default();
    let wanted = Wanted { by_lag: true, ..Wanted::of(&asked.consumer_group, &topic) };
    let progress = progress(front, group, context, wanted).await?;
    let mut per_s = 0.0;
    for topic in progress.iter().map(|at| at.topic.as_str()).collect::<BTreeSet<_>>() {
        let (topic, consumer_group) = (topic.to_owned(), asked.consumer_group.clone());
        let counted =
            admin.counter(group, Counter::Consumed { topic, consumer_group, in_bytes: false }).await;
        per_s += counted.map_or(0.0, |[minute, ..]| minute.per_s);
    }
    let mut table = progress.iter().map(|at| offsets(group, at)).collect::<Vec<_>>();
    if table.is_empty() && !topic.is_empty() {
        // RocketMQ lists the queues of a named topic at offset 0 for a group that has committed nothing.
        let queues = match admin.queues(group, &topic).await {
            Err(error) if error.kind == ErrorKind::NotFound => Vec::new(),
            queues => queues?,
        };
        table.extend(queues.into_iter().map(|queue| {
            let broker_offset = signed(queue.max_offset);
            let unread =
                GroupOffsets { broker_offset, consumer_offset: 0, pull_offset: 0, last_timestamp: 0 };
            (queue_of(group, &topic, queue.id), unread)
        }));
    }
    Ok(request.answer(response::SUCCESS).with_body(progress_of_group(&table, per_s)))
}

/// 317.
pub async fn show_all_progress(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let progress = progress(front, group, context, Wanted { by_lag: true, ..Wanted::default() }).await?;
    let by_group = progress.chunk_by(|one, next| one.consumer_group == next.consumer_group);
    let by_group = by_group.map(|of_group| {
        let mut table = of_group.iter().map(|at| offsets(group, at)).collect::<Vec<_>>();
        // RocketMQ reports pull offsets only for a single group.
        table.iter_mut().for_each(|(_, offsets)| offsets.pull_offset = 0);
        (of_group.first().map(|at| at.consumer_group.clone()).unwrap_or_default(), table)
    });
    let address = front.store_host(group, connection).to_string();
    let body = progress_of_groups(&address, &by_group.collect::<Vec<_>>());
    Ok(request.answer(response::SUCCESS).with_body(body))
}

/// 300.
pub async fn readers(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = TopicRequest::read(&request.ext)?;
    let show = Wanted { topic: &asked.topic, with_subscribers: true, ..Wanted::default() };
    let progress = progress(front, group, context, show).await?;
    let groups = progress.into_iter().map(|at| at.consumer_group).collect::<BTreeSet<_>>();
    let list = GroupList { group_list: groups.into_iter().collect() };
    Ok(request.answer(response::SUCCESS).with_body(list.write()))
}

/// 343.
pub async fn topics(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = GroupRequest::read(&request.ext)?;
    let progress = progress(front, group, context, Wanted::of(&asked.consumer_group, "")).await?;
    let topics = progress.into_iter().map(|at| at.topic).collect::<BTreeSet<_>>();
    let list = TopicList { topic_list: topics.into_iter().collect() };
    Ok(request.answer(response::SUCCESS).with_body(list.write()))
}

/// 303.
pub async fn consumed_times(
    front: &Front,
    admin: &Cluster,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = GroupTopicRequest::read(&request.ext)?;
    let queues = admin.queues(group, &asked.topic).await?;
    let progress = progress(front, group, context, Wanted::of(&asked.consumer_group, &asked.topic)).await?;
    let now_ms = front.edge().router().now().get();
    let times = queues.into_iter().map(|queue| {
        let at = progress.iter().find(|at| at.queue == queue.id);
        let first = queue.first_stored_ms.map_or(-1, signed);
        let next = at.map_or(queue.first_stored_ms, |at| at.next_stored_ms);
        QueueTimes {
            message_queue: queue_of(group, &asked.topic, queue.id),
            min_time_stamp: first,
            max_time_stamp: queue.last_stored_ms.map_or(-1, signed),
            consume_time_stamp: at.and_then(|at| at.consumed_stored_ms).map_or(first, signed),
            delay_time: next.map_or(0, |next| signed(now_ms.saturating_sub(next))),
        }
    });
    let body = ConsumedTimes { consume_time_span_set: times.collect() };
    Ok(request.answer(response::SUCCESS).with_body(body.write()))
}

/// An empty name stands for all.
#[derive(Clone, Copy, Default)]
struct Wanted<'a> {
    consumer_group: &'a str,
    topic: &'a str,
    /// Also groups that have consumed nothing yet.
    with_subscribers: bool,
    /// For a tool that subtracts the offset from the end of the queue.
    by_lag: bool,
}

impl<'a> Wanted<'a> {
    fn of(consumer_group: &'a str, topic: &'a str) -> Self {
        Self { consumer_group, topic, ..Self::default() }
    }
}

/// Where consumer groups are.
async fn progress(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    wanted: Wanted<'_>,
) -> Result<Vec<wire::QueueProgress>, Refusal> {
    let (mut all, mut after) = (Vec::new(), String::new());
    loop {
        let Wanted { consumer_group, topic, with_subscribers, by_lag } = wanted;
        let (consumer_group, topic) = (consumer_group.to_owned(), topic.to_owned());
        let show = wire::ShowProgress { consumer_group, topic, after, with_subscribers };
        let by_lag =
            by_lag && front.edge().router().all_know(context, group, features::PROGRESS_BY_LAG).await?;
        let show = if by_lag { Operation::ShowProgressByLag(show) } else { Operation::ShowProgress(show) };
        let page = match operate(front, group, context, show).await? {
            Answered::Progress(page) => page,
            _ => return Err(misunderstood()),
        };
        all.extend(page.queues);
        if page.next.is_empty() {
            return Ok(all);
        }
        after = page.next;
    }
}

fn offsets(group: &GroupName, at: &wire::QueueProgress) -> (MessageQueue, GroupOffsets) {
    let offsets = GroupOffsets {
        broker_offset: signed(at.end),
        consumer_offset: signed(at.offset),
        pull_offset: signed(at.offset.max(at.pulled_to)),
        last_timestamp: at.consumed_stored_ms.map_or(0, signed),
    };
    (queue_of(group, &at.topic, at.queue), offsets)
}
