//! Administrative operations on a consumer group: forbidding a topic, and clearing a group that has members.

use ledgermq_common::{ConsumerGroupName, TopicName};
use ledgermq_edge::request::{Code, Refused};
use ledgermq_proto::admin as wire;
use ledgermq_state::{
    Answer, ClearConsumerGroup, Command, ConsumerGroupView, FORBIDDEN_TOPICS_MAX, ForbidTopic, ResetId,
};

use super::hosted_group::{Ended, HostedGroup, refused, unexpected};
use super::offsets::{self, ResetTo, barrier};

/// Returns whether the topic is forbidden after the request.
pub(super) async fn forbid_topic(
    hosted: &HostedGroup,
    name: &ConsumerGroupName,
    request: &wire::ForbidTopic,
) -> Result<bool, Ended> {
    let topic = request.topic.as_str();
    TopicName::parse(topic).map_err(|error| Refused::new(Code::IllegalTopic, error.to_string()))?;
    barrier(hosted).await?;
    let group = hosted.state.consumer_group(name.as_str());
    let is_forbidden = group.is_some_and(|group| hosted.state.is_topic_forbidden(group.id, topic));
    let Some(forbidden) = request.forbidden.filter(|forbidden| *forbidden != is_forbidden) else {
        return Ok(is_forbidden);
    };
    super::topic_config::check_level(hosted, "forbidding a consumer group to read a topic")?;
    let consumer_group = hosted.consumer_group_or_create(name).await?.id;
    let command = Command::ForbidTopic(ForbidTopic { consumer_group, topic: topic.to_owned(), forbidden });
    match hosted.propose(command.encode(hosted.now())).await? {
        Answer::ConfigSet(true) => Ok(forbidden),
        Answer::ConfigSet(false) => {
            let message = format!(
                "consumer group {name} has {FORBIDDEN_TOPICS_MAX} forbidden topics, which is the limit; allow \
                 one of them, or use a Deny rule of `ledgermq admin acl`"
            );
            Err(Refused::new(Code::PreconditionFailed, message).into())
        }
        Answer::Refused(refusal) => Err(refused(refusal, topic).into()),
        other => Err(unexpected("ForbidTopic", &other)),
    }
}

/// Rejects a pull or receive of a topic that is forbidden to the group.
pub(super) fn check_topic(
    hosted: &HostedGroup,
    group: &ConsumerGroupView,
    topic: &str,
) -> Result<(), Refused> {
    if !hosted.state.is_topic_forbidden(group.id, topic) {
        return Ok(());
    }
    let message = format!(
        "consumer group {} is forbidden to read topic {topic}; an administrator can allow it with \
         updateAndGetGroupReadForbidden",
        group.name
    );
    Err(Refused::new(Code::Forbidden, message))
}

/// With `with_offsets`, the group starts where a new group does. Members that consume by offsets continue from
/// their own positions, and commit them again.
pub(super) async fn clear(
    hosted: &HostedGroup,
    name: &ConsumerGroupName,
    with_offsets: bool,
) -> Result<(), Ended> {
    barrier(hosted).await?;
    let Some(group) = hosted.state.consumer_group(name.as_str()) else { return Ok(()) };
    let command = Command::ClearConsumerGroup(ClearConsumerGroup { consumer_group: group.id, with_offsets });
    match hosted.propose(command.encode(hosted.now())).await? {
        Answer::ConfigSet(_) => {}
        other => return Err(unexpected("ClearConsumerGroup", &other)),
    }
    if with_offsets {
        let leased = hosted.state.subscribed_topics(group.id).into_iter();
        for topic in leased.filter_map(|topic| hosted.state.topic_by_id(topic)) {
            offsets::reset(hosted, name, &topic.name, ResetTo::Beginning, ResetId::default()).await?;
        }
    }
    Ok(())
}
