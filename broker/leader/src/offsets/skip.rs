//! Skips a range of messages for a consumer group.

use ledgermq_common::{ConsumerGroupName, QueueId, QueueOffset, features};
use ledgermq_edge::request::{Code, Refused, topic_not_found};
use ledgermq_proto::admin as wire;
use ledgermq_state::{SkipMessages, Typed};

use super::Offsets;
use crate::kernel::errors::{Ended, refused};

pub(crate) async fn skip(
    offsets: &Offsets,
    request: &wire::SkipInQueue,
) -> Result<wire::SkippedInQueue, Ended> {
    let state = &offsets.kernel.state;
    if state.feature_level() < features::MESSAGE_ENDS {
        let why = format!("an exact skip needs feature level {}", features::MESSAGE_ENDS);
        return Err(Refused::new(Code::NotImplemented, why).into());
    }
    let topic = state.topic(&request.topic).ok_or_else(|| topic_not_found(&request.topic))?;
    let name = ConsumerGroupName::parse(&request.consumer_group)
        .map_err(|error| Refused::new(Code::IllegalConsumerGroup, error.to_string()))?;
    // A consumer group that reads the topic may not have come to this broker group yet.
    let group = match state.consumer_group(name.as_str()) {
        Some(group) => group,
        None if request.only_count => {
            return Ok(wire::SkippedInQueue {
                messages: request.through.saturating_add(1).saturating_sub(request.first),
            });
        }
        None => offsets.consumers.consumer_group_or_create(&name).await?,
    };
    let command = SkipMessages {
        consumer_group: group.id,
        topic: topic.id,
        queue: QueueId(request.queue),
        first: QueueOffset(request.first),
        through: QueueOffset(request.through),
    };
    let messages = match request.only_count {
        true => state.count_skipped(&command),
        false => {
            match offsets.kernel.propose(Typed::SkipMessages(command).encode(offsets.kernel.now())).await? {
                Ok(messages) => Ok(messages),
                Err(refusal) => Err(refusal),
            }
        }
    };
    Ok(wire::SkippedInQueue { messages: messages.map_err(|refusal| refused(refusal, &topic.name))? })
}
