//! The ends of messages, on the leader: skips, why a message has left its queue, and the losses to report.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{ConsumerGroupName, QueueId, QueueOffset, features};
use ledgermq_edge::request::{Code, Refused, topic_not_found};
use ledgermq_proto::admin as wire;
use ledgermq_state::{
    Answer, Command, Decision, ExpiryCause, FormerPlace, FoundRecord, MessageIdHash, MessageType,
    SkipMessages, StoredMessage, TimerState, TopicId, TransactionState,
};

use super::hosted_group::{Ended, HostedGroup, refused, unexpected};

/// Messages that a consumer group has lost in one topic and broker group.
pub struct UnreadLoss {
    pub consumer_group: String,
    pub topic: String,
    pub group: String,
    pub is_of_kafka: bool,
    pub messages: u64,
}

pub(super) async fn skip(
    hosted: &HostedGroup,
    request: &wire::SkipInQueue,
) -> Result<wire::SkippedInQueue, Ended> {
    let state = &hosted.state;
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
        None => hosted.consumer_group_or_create(&name).await?,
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
        false => match hosted.propose(Command::SkipMessages(command).encode(hosted.now())).await? {
            Answer::Skipped(messages) => Ok(messages),
            Answer::Refused(refusal) => Err(refusal),
            other => return Err(unexpected("SkipMessages", &other)),
        },
    };
    Ok(wire::SkippedInQueue { messages: messages.map_err(|refusal| refused(refusal, &topic.name))? })
}

/// For a message that is in no queue: where it was, if it has been deleted from there. Its record may stay in the log
/// for long, and no query may return it.
pub(super) fn former_place(
    hosted: &HostedGroup,
    record: FoundRecord,
    stored: &StoredMessage,
) -> Option<FormerPlace> {
    let state = &hosted.state;
    let (identity, due) =
        (state.identity_of(record.physical), stored.properties.deliver_at_ms.map(UnixMillis));
    let is_half = stored.message_type == MessageType::Transaction;
    let was_never_visible = match stored.message_type {
        MessageType::Transaction => matches!(
            state.transaction(identity, MessageIdHash::of(stored.id.as_bytes())),
            Some(TransactionState::Open(_) | TransactionState::Decided { decision: Decision::Rollback, .. })
        ),
        _ => due.is_some_and(|due| {
            matches!(state.timer(due, identity), TimerState::Pending { .. } | TimerState::Recalled)
        }),
    };
    if was_never_visible {
        return None;
    }
    let queue = match &stored.properties.lite_topic {
        Some(name) if stored.message_type == MessageType::Lite => state.lite_queue(stored.topic, name)?,
        _ => stored.queue,
    };
    state.former_place(stored.topic, queue, record.address(), due.or(is_half.then_some(UnixMillis(0))))
}

/// Why a message was deleted; `None` if that cannot be told.
pub(super) fn cause(
    hosted: &HostedGroup,
    topic: TopicId,
    queue: QueueId,
    place: FormerPlace,
) -> Option<ExpiryCause> {
    let deletions = hosted.state.deletions_of(topic, queue, place);
    // Expiry is not always recorded, so a message without its offset may belong to none of these.
    let may_have_expired = has_outlived_retention(hosted, topic, place.since);
    match deletions.first() {
        Some(first) if place.offset.is_some() => Some(first.cause),
        Some(first) if !may_have_expired => {
            deletions.iter().all(|of| of.cause == first.cause).then_some(first.cause)
        }
        _ => (may_have_expired && deletions.iter().all(|of| of.cause == ExpiryCause::Time))
            .then_some(ExpiryCause::Time),
    }
}

pub(super) fn has_outlived_retention(hosted: &HostedGroup, topic: TopicId, visible_at: UnixMillis) -> bool {
    let retention_ms = hosted.state.topic_retention(topic, hosted.retention().retention_ms).retention_ms;
    retention_ms > 0 && visible_at.saturating_add_ms(retention_ms) <= hosted.now()
}

impl HostedGroup {
    /// What consumer groups have recently lost to retention or a size limit. The home group reports Kafka's groups.
    pub fn unread_losses(&self) -> Vec<UnreadLoss> {
        let own =
            self.state.unread_losses(self.now()).into_iter().filter_map(|((group, topic), messages)| {
                Some(UnreadLoss {
                    consumer_group: self.state.consumer_group_by_id(group)?.name,
                    topic: self.state.topic_by_id(topic)?.name,
                    group: self.name.to_string(),
                    is_of_kafka: false,
                    messages,
                })
            });
        own.chain(self.partition_group_losses()).collect()
    }

    /// The topics from which the size limit has recently deleted retained messages, and how many.
    pub fn size_losses(&self) -> Vec<(String, u64)> {
        let losses = self.state.size_losses(self.now()).into_iter();
        losses.filter_map(|(topic, messages)| Some((self.state.topic_by_id(topic)?.name, messages))).collect()
    }
}
