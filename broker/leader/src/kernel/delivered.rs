//! From a stored record to the message a consumer gets.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::{Message, MessageType};
use ledgermq_common::remoting_fields::{
    CHECK_TIMES, DELAY_LEVEL, ORIGIN_OFFSET, PRODUCER_GROUP, set_system_property, system_property,
};
use ledgermq_common::transaction_id::TransactionId;
use ledgermq_common::{QueueId, QueueOffset, TopicName, features};
use ledgermq_edge::request::{DeadLetterOrigin, Delivered, DeliveryLease};
use ledgermq_state::{DeadLetterReason, MessageIdHash, StoredMessage, TopicId};

use super::Kernel;

/// Sets the system fields with the delay level and the origin of a retried message or dead letter.
/// `visible_at` is when the message entered the queue that it is read from.
pub(super) fn add_system_fields(kernel: &Kernel, stored: &mut StoredMessage, visible_at: UnixMillis) {
    let is_concerned = stored.dead_letter.is_some() || stored.message_type == MessageType::Delay;
    // A node of the first release would pass these fields on to consumers as user properties.
    if !is_concerned || kernel.state.feature_level() < features::RETRY_TOPICS {
        return;
    }
    let (levels, user) = (&kernel.settings.delay_levels, &mut stored.properties.user);
    let level = match &stored.dead_letter {
        Some(reference) => {
            set_system_property(user, ORIGIN_OFFSET, stored.addresses.message.to_string());
            // The reference does not record its level, but a timer never fires early.
            let waited = levels.longest_within(visible_at.saturating_ms_since(reference.at));
            Some(waited.filter(|_| reference.reason == DeadLetterReason::SentBack).unwrap_or(0))
        }
        None => {
            let named = system_property(user, DELAY_LEVEL).and_then(|level| level.parse::<u32>().ok());
            named.map(|level| level.min(levels.last()))
        }
    };
    if let Some(level) = level {
        set_system_property(user, DELAY_LEVEL, level.to_string());
    }
}

/// What is known of a delivery beside the record itself.
#[derive(Debug, Clone)]
pub(crate) struct DeliveryInfo<'a> {
    pub topic: &'a TopicName,
    pub queue: QueueId,
    /// A half has none.
    pub offset: Option<QueueOffset>,
    pub stored_at: UnixMillis,
    pub store_host: &'a str,
    pub attempt: u32,
    /// What is pulled has none.
    pub lease: Option<DeliveryLease>,
    /// What its producer committed, if it was sent in a transaction.
    pub transaction: Option<TransactionId>,
}

pub(crate) fn delivered(stored: StoredMessage, delivery: DeliveryInfo<'_>) -> Delivered {
    Delivered {
        message: Message {
            message_type: stored.message_type,
            queue: Some(delivery.queue),
            born_at: Some(stored.born_at),
            body_encoding: stored.body_encoding,
            properties: stored.properties,
            ..Message::new(delivery.topic.clone(), stored.id, stored.body)
        },
        offset: delivery.offset,
        physical: Some(stored.addresses.entry),
        stored_at: delivery.stored_at,
        store_host: delivery.store_host.to_owned(),
        attempt: delivery.attempt,
        lease: delivery.lease,
        transaction: delivery.transaction,
        dead_letter: stored.dead_letter.map(|letter| {
            Box::new(DeadLetterOrigin {
                topic: letter.topic_name,
                reason: letter.reason.as_str().to_owned(),
                attempts: letter.attempts,
            })
        }),
        body_md5: None,
    }
}

/// What the producer of a message committed. A half that retention moved before it was decided has
/// another id here than its producer had.
pub(crate) fn id_of_message(
    kernel: &Kernel,
    topic: TopicId,
    stored: &StoredMessage,
) -> Option<TransactionId> {
    if stored.message_type != MessageType::Transaction {
        return None;
    }
    let (topic, half) =
        (stored.dead_letter.as_ref().map_or(topic, |letter| letter.topic), stored.addresses.message);
    Some(kernel.state.transaction_id(topic, half, MessageIdHash::of(stored.id.as_bytes())))
}

/// Adds RocketMQ's check count to a message with a producer group if the response to a check has committed it.
pub(super) fn with_check_count(
    mut stored: StoredMessage,
    committing_check: impl FnOnce() -> Option<u32>,
) -> StoredMessage {
    if stored.message_type == MessageType::Transaction
        && system_property(&stored.properties.user, PRODUCER_GROUP).is_some()
        && let Some(check) = committing_check()
    {
        // A consumer may have sent on the properties of an earlier message.
        stored.properties.user.remove(CHECK_TIMES);
        set_system_property(&mut stored.properties.user, CHECK_TIMES, check.to_string());
    }
    stored
}
