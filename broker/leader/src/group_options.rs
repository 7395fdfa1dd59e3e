//! The options of RocketMQ's subscription groups, on the leader: setting, listing and enforcing them.

use ledgermq_common::limits::GROUP_DISPLAYED_BYTES_MAX;
use ledgermq_edge::request::consumption::{self, GroupOptionsPage, ListGroupOptions};
use ledgermq_edge::request::{Code, GroupResponse, Refused};
use ledgermq_state::{Answer, Command, ConsumerGroupId, ConsumerGroupView, SetGroupOptions};

use super::hosted_group::{Ended, HostedGroup, unexpected};
use super::offsets::barrier;

const GROUPS_PER_PAGE_MAX: usize = 256;

pub(super) async fn set(
    hosted: &HostedGroup,
    asked: &consumption::SetGroupOptions,
) -> Result<GroupResponse, Ended> {
    let (name, bytes) = (asked.consumer_group.as_str(), asked.options.displayed.len());
    if bytes > GROUP_DISPLAYED_BYTES_MAX {
        let message = format!(
            "the configuration of consumer group {name} has {bytes} bytes; the limit is \
             {GROUP_DISPLAYED_BYTES_MAX}: set fewer attributes"
        );
        return Err(Refused::new(Code::BadRequest, message).into());
    }
    let options = asked.options.clone();
    barrier(hosted).await?;
    let group = hosted.state.consumer_group(name).ok_or_else(|| {
        Refused::new(Code::ConsumerGroupNotFound, format!("consumer group \"{name}\" does not exist"))
    })?;
    if options == hosted.state.group_options(group.id) {
        return Ok(GroupResponse::Done);
    }
    let command = Command::SetGroupOptions(SetGroupOptions { consumer_group: group.id, options });
    match hosted.propose(command.encode(hosted.now())).await? {
        Answer::ConsumerGroup { .. } => Ok(GroupResponse::Done),
        other => Err(unexpected("SetGroupOptions", &other)),
    }
}

pub(super) async fn list(hosted: &HostedGroup, asked: &ListGroupOptions) -> Result<GroupResponse, Ended> {
    barrier(hosted).await?;
    let state = &hosted.state;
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

/// Rejects a pull or receive that the options of the group forbid.
pub(super) fn check_consume(
    hosted: &HostedGroup,
    group: &ConsumerGroupView,
    is_broadcast: bool,
) -> Result<(), Refused> {
    let options = hosted.state.group_options(group.id);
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
