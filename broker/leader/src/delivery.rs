//! From a stored record to the message a consumer gets.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::{Message, MessageType};
use ledgermq_common::remoting_fields::{DELAY_LEVEL, ORIGIN_OFFSET, set_system_property, system_property};
use ledgermq_common::transaction_id::TransactionId;
use ledgermq_common::{QueueId, QueueOffset, TopicName, features};
use ledgermq_edge::request::{DeadLetterOrigin, Delivered, DeliveryLease};
use ledgermq_state::{DeadLetterReason, StoredMessage};

use super::hosted_group::HostedGroup;

/// Sets the system fields with the delay level and the origin of a retried message or dead letter.
/// `visible_at` is when the message entered the queue that it is read from.
pub(super) fn add_system_fields(hosted: &HostedGroup, stored: &mut StoredMessage, visible_at: UnixMillis) {
    let is_concerned = stored.dead_letter.is_some() || stored.message_type == MessageType::Delay;
    // A node of the first release would pass these fields on to consumers as user properties.
    if !is_concerned || hosted.state.feature_level() < features::RETRY_TOPICS {
        return;
    }
    let (levels, user) = (&hosted.settings.delay_levels, &mut stored.properties.user);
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
pub struct Delivery<'a> {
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

pub fn delivered(stored: StoredMessage, delivery: Delivery<'_>) -> Delivered {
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
