//! The options of RocketMQ's subscription groups, on the leader: setting, listing and enforcing them.

use std::sync::Arc;

use ledgermq_admin::group_config::describe;
use ledgermq_common::features;
use ledgermq_edge::request::consumption::{self, GroupOptionsPage, ListGroupOptions};
use ledgermq_edge::request::{Code, GroupResponse, Refused};
use ledgermq_proto::admin as wire;
use ledgermq_state::{ConsumerGroupId, ConsumerGroupView, GroupAttributes, SetGroupOptions, Typed};

use super::lite_parents;
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;
use crate::kernel::levels::require_level;

const GROUPS_PER_PAGE_MAX: usize = 256;

pub(crate) async fn set(
    kernel: &Arc<Kernel>,
    asked: &consumption::SetGroupOptions,
) -> Result<GroupResponse, Ended> {
    let (name, options) = (asked.consumer_group.as_str(), asked.options.clone());
    options
        .check_size()
        .map_err(|why| Refused::new(Code::BadRequest, format!("consumer group {name}: {why}")))?;
    if options.start_ms > 0 {
        require_level(kernel, features::GROUP_STARTS, "consumer group setting start.time")?;
    }
    if options.is_wildcard {
        require_level(kernel, features::LITE_POSITIONS, "consumer group setting lite.sub.wildcard")?;
    }
    barrier(kernel).await?;
    let group = kernel.state.consumer_group(name).ok_or_else(|| {
        Refused::new(Code::ConsumerGroupNotFound, format!("consumer group \"{name}\" does not exist"))
    })?;
    let before = kernel.state.group_options(group.id);
    let ends_wildcard = before.is_wildcard && !options.is_wildcard;
    if options != before {
        let command = Typed::SetGroupOptions(SetGroupOptions { consumer_group: group.id, options });
        kernel.propose(command.encode(kernel.now())).await??;
    }
    for topic in kernel.state.subscribed_topics(group.id).into_iter().filter(|_| ends_wildcard) {
        if let Some(topic) = kernel.state.topic_by_id(topic) {
            lite_parents::end(kernel, group.id, &topic).await?;
        }
    }
    lite_parents::follow_settings(kernel, group.id).await?;
    Ok(GroupResponse::Done)
}

pub(crate) async fn list(kernel: &Kernel, asked: &ListGroupOptions) -> Result<GroupResponse, Ended> {
    barrier(kernel).await?;
    let state = &kernel.state;
    let mut found = if asked.consumer_group.is_empty() {
        state.groups_with_options(ConsumerGroupId(asked.from), GROUPS_PER_PAGE_MAX + 1)
    } else {
        let group = state.consumer_group(&asked.consumer_group);
        group.map(|group| (group.id, state.group_options(group.id))).into_iter().collect()
    };
    let next = found.get(GROUPS_PER_PAGE_MAX).map(|(id, _)| id.get());
    found.truncate(GROUPS_PER_PAGE_MAX);
    let named = |(id, options)| Some((state.consumer_group_by_id(id)?.name, options));
    let groups = found.into_iter().filter_map(named).collect();
    Ok(GroupResponse::GroupOptions(GroupOptionsPage { groups, next }))
}

pub(crate) fn shown(attributes: GroupAttributes) -> wire::GroupAttributes {
    wire::GroupAttributes {
        priority_factor: u32::from(attributes.priority_factor),
        lite_bind_topic: attributes.bind_topic,
        lite_exclusive: attributes.exclusive,
        lite_client_quota: attributes.client_quota,
        lite_reset_offset_exclusive: attributes.reset_when_taken_over,
        lite_reset_offset_unsubscribe: attributes.reset_on_unsubscribe,
    }
}

/// Each consumer group with each `key=value` that is stored and has no effect.
pub(crate) fn inactive_settings(kernel: &Kernel) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (id, options) in kernel.state.groups_with_options(ConsumerGroupId(0), usize::MAX) {
        let Some(group) = kernel.state.consumer_group_by_id(id) else { continue };
        let attributes = Some(shown(kernel.state.group_attributes(id)));
        let inactive = describe(&wire::ConsumerGroup { attributes, ..Default::default() }, &options).inactive;
        found.extend(inactive.into_iter().map(|(key, value)| (group.name.clone(), format!("{key}={value}"))));
    }
    found
}

/// Rejects a pull or receive that the options of the group forbid.
pub(crate) fn check_consume(
    kernel: &Kernel,
    group: &ConsumerGroupView,
    is_broadcast: bool,
) -> Result<(), Refused> {
    let options = kernel.state.group_options(group.id);
    let field = if options.consume_disabled {
        "consumeEnable"
    } else if is_broadcast && options.broadcast_disabled {
        "consumeBroadcastEnable"
    } else {
        return Ok(());
    };
    let name = &group.name;
    let message = format!(
        "consumer group {name} may not consume: {field} is false; set it to true in the configuration of the subscription group"
    );
    Err(Refused::new(Code::Forbidden, message))
}

/// Rejects a pull or receive of a topic that is forbidden to the group.
pub(crate) fn check_topic(kernel: &Kernel, group: &ConsumerGroupView, topic: &str) -> Result<(), Refused> {
    if !kernel.state.is_topic_forbidden(group.id, topic) {
        return Ok(());
    }
    let message = format!(
        "consumer group {} is forbidden to read topic {topic}; an administrator can allow it with \
         updateAndGetGroupReadForbidden",
        group.name
    );
    Err(Refused::new(Code::Forbidden, message))
}
