//! Administrative operations on a consumer group: forbidding a topic, and clearing a group that has members.

use ledgermq_common::{ConsumerGroupName, TopicName};
use ledgermq_edge::request::{Code, Refused};
use ledgermq_proto::admin as wire;
use ledgermq_state::{ClearConsumerGroup, FORBIDDEN_TOPICS_MAX, ForbidTopic, ResetId, Typed};

use super::Offsets;
use super::pull::{self, ResetTo};
use crate::kernel::errors::{Ended, refused};
use crate::kernel::leadership::barrier;
use crate::topics::topic_config;

/// Returns whether the topic is forbidden after the request.
pub(crate) async fn forbid_topic(
    offsets: &Offsets,
    name: &ConsumerGroupName,
    request: &wire::ForbidTopic,
) -> Result<bool, Ended> {
    let topic = request.topic.as_str();
    TopicName::parse(topic).map_err(|error| Refused::new(Code::IllegalTopic, error.to_string()))?;
    barrier(&offsets.kernel).await?;
    let group = offsets.kernel.state.consumer_group(name.as_str());
    let is_forbidden = group.is_some_and(|group| offsets.kernel.state.is_topic_forbidden(group.id, topic));
    let Some(forbidden) = request.forbidden.filter(|forbidden| *forbidden != is_forbidden) else {
        return Ok(is_forbidden);
    };
    topic_config::check_level(&offsets.kernel, "forbidding a consumer group to read a topic")?;
    let consumer_group = offsets.consumers.consumer_group_or_create(name).await?.id;
    let command = Typed::ForbidTopic(ForbidTopic { consumer_group, topic: topic.to_owned(), forbidden });
    match offsets.kernel.propose(command.encode(offsets.kernel.now())).await? {
        Ok(true) => Ok(forbidden),
        Ok(false) => {
            let message = format!(
                "consumer group {name} has {FORBIDDEN_TOPICS_MAX} forbidden topics, which is the limit; allow \
                 one of them, or use a Deny rule of `ledgermq admin acl`"
            );
            Err(Refused::new(Code::PreconditionFailed, message).into())
        }
        Err(refusal) => Err(refused(refusal, topic).into()),
    }
}

/// With `with_offsets`, the group starts where a new group does. Members that consume by offsets continue from
/// their own positions, and commit them again.
pub(crate) async fn clear(
    offsets: &Offsets,
    name: &ConsumerGroupName,
    with_offsets: bool,
) -> Result<(), Ended> {
    barrier(&offsets.kernel).await?;
    let Some(group) = offsets.kernel.state.consumer_group(name.as_str()) else { return Ok(()) };
    let command = Typed::ClearConsumerGroup(ClearConsumerGroup { consumer_group: group.id, with_offsets });
    offsets.kernel.propose(command.encode(offsets.kernel.now())).await??;

    if with_offsets {
        let leased = offsets.kernel.state.subscribed_topics(group.id).into_iter();
        for topic in leased.filter_map(|topic| offsets.kernel.state.topic_by_id(topic)) {
            pull::reset(offsets, name, &topic.name, ResetTo::Beginning, ResetId::default()).await?;
        }
    }
    Ok(())
}
