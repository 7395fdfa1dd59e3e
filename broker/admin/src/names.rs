//! The admin API creates only names that the caller's rules allow, although the core accepts more (ADR 0052). A
//! request may name any topic or consumer group that exists.

use ledgermq_common::{TopicName, rocketmq_names};
use ledgermq_edge::request::Refused;
use ledgermq_edge::request::validate::Invalid;
use ledgermq_proto::admin::group_operation::Operation;

use crate::{Error, Result};

/// The name of a topic that should exist.
pub(crate) fn topic_name(name: &str) -> Result<TopicName> {
    TopicName::parse(name).map_err(|error| Error::invalid_argument(error.to_string()))
}

/// The name of a topic that may be created.
pub(crate) fn new_topic_name(name: &str) -> Result<TopicName> {
    rocketmq_names::topic(name).map_err(|error| Error::invalid_argument(error.to_string()))
}

/// Checks the names in an operation by RocketMQ's rules, for a front that sends it to a leader itself.
pub fn check_names(operation: &Operation) -> Result<(), Refused> {
    let (consumer_group, topic) = match operation {
        Operation::SetConsumerGroup(of) => {
            (&of.name, of.lite_bind_topic.as_ref().filter(|name| !name.is_empty()))
        }
        Operation::ForbidTopic(of) => (&of.consumer_group, Some(&of.topic)),
        Operation::ShowConsumerGroup(of) => (&of.name, None),
        Operation::DeleteConsumerGroup(of) => (&of.name, None),
        Operation::ClearConsumerGroup(of) => (&of.name, None),
        Operation::AutoCreateConsumerGroup(name) => (name, None),
        Operation::ResetOffsets(of) | Operation::PreviewReset(of) => (&of.consumer_group, None),
        Operation::ForgetDrained(of) => (&of.consumer_group, None),
        _ => return Ok(()),
    };
    rocketmq_names::check_consumer_group(consumer_group).map_err(Invalid::ConsumerGroup)?;
    Ok(topic.map_or(Ok(()), |topic| rocketmq_names::check_topic(topic)).map_err(Invalid::Topic)?)
}
