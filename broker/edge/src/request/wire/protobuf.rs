//! The protobuf form of messages between nodes ([`ledgermq_proto::peer`]). A front whose clients use the same form
//! shares these conversions.
//!
//! What a consumer gets has every field that some SDK reads:
//!
//! | Field | Why it is never left out |
//! |---|---|
//! | `body_digest` | the Node SDK throws without it, the C# one dereferences null; MD5 in upper-case hex is the only form all agree on |
//! | `body_encoding` | the Python SDK raises on UNSPECIFIED |
//! | `born_timestamp` | the C# SDK dereferences it |
//! | `delivery_attempt` | counted from 1 |
//! | `dead_letter_queue` | only on a message read from a dead-letter queue; see [`origin_properties`] |
//! | `queue_id`, `queue_offset`, `receipt_handle`, `invisible_duration` | each is read by at least one SDK before the application sees the message |
//! | properties `__SHARDINGKEY`, `__transactionId__` | RocketMQ's proxy leaves them among the properties, and programs read them there |

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::{BodyEncoding, Message, MessageProperties, MessageType};
use ledgermq_common::remoting_fields::{DELAY_LEVEL, RemotingFields};
use ledgermq_common::transaction_id::TransactionId;
use ledgermq_common::{QueueId, QueueOffset, ReceiptHandle, TopicName};
use ledgermq_proto::peer as pb;
use ledgermq_proto::peer::offset_option::{OffsetType, Policy};

use super::digests::md5_upper_hex;
use crate::request::{DeadLetterOrigin, Delivered, DeliveryLease, LiteAction, LiteStart, Stored, StoredAs};

/// RocketMQ's property with a delay level instead of a delivery time.
pub const DELAY_LEVEL_PROPERTY: &str = DELAY_LEVEL;
/// RocketMQ's properties with the message group and the transaction id.
const MESSAGE_GROUP_PROPERTY: &str = "__SHARDINGKEY";
const TRANSACTION_ID_PROPERTY: &str = "__transactionId__";
/// Not every SDK shows `dead_letter_queue` to the application; these it sees with all of them. They are
/// none of RocketMQ's reserved names, so that a consumer can send the message on as it came.
const ORIGIN_TOPIC_PROPERTY: &str = "dlq.origin.topic";
const ORIGIN_ID_PROPERTY: &str = "dlq.origin.message-id";
const ORIGIN_REASON_PROPERTY: &str = "dlq.reason";
const ORIGIN_ATTEMPTS_PROPERTY: &str = "dlq.attempts";

/// The type a message has by its fields; the client's own word counts for TRANSACTION only.
pub fn sent_type(message: &pb::Message) -> MessageType {
    let Some(system) = &message.system_properties else {
        return MessageType::Normal;
    };
    if system.message_type() == pb::MessageType::Transaction {
        MessageType::Transaction
    } else if system.delivery_timestamp.is_some() || delay_level(&message.user_properties).is_some() {
        MessageType::Delay
    } else if system.message_group.as_deref().is_some_and(|group| !group.is_empty()) {
        MessageType::Fifo
    } else if system.priority.is_some() {
        MessageType::Priority
    } else if system.lite_topic.as_deref().is_some_and(|lite| !lite.is_empty()) {
        MessageType::Lite
    } else {
        MessageType::Normal
    }
}

/// The delay level of a message that names one; level 0 is none.
pub fn delay_level(properties: &BTreeMap<String, String>) -> Option<u32> {
    let level: u32 = properties.get(DELAY_LEVEL_PROPERTY)?.parse().ok()?;
    (level > 0).then_some(level)
}

/// A message that somebody at `peer` sends. Which queue it names is the producer's guess and counts for nothing.
pub fn read_sent(message: pb::Message, topic: TopicName, peer: Option<SocketAddr>) -> Message {
    let message_type = sent_type(&message);
    let delay_level = delay_level(&message.user_properties);
    let pb::Message { user_properties: mut user, system_properties, body, .. } = message;
    let system = system_properties.unwrap_or_default();
    // Said once: a consumer that sends the message on must not delay it again.
    user.remove(DELAY_LEVEL_PROPERTY);
    let born_host = match peer {
        Some(peer) if system.born_host.is_empty() => peer.to_string(),
        _ => system.born_host,
    };
    let is_set = |text: &String| !text.is_empty();
    let first_check_after_s = system.orphaned_transaction_recovery_duration.map_or(0, |after| after.seconds);
    Message {
        topic,
        id: system.message_id,
        message_type,
        queue: None,
        // A time before 1970 counts as unset.
        born_at: system.born_timestamp.as_ref().and_then(read_timestamp),
        delay_level,
        first_check_after_s: u64::try_from(first_check_after_s).unwrap_or(0),
        body_encoding: read_encoding(system.body_encoding),
        properties: MessageProperties {
            user,
            tag: system.tag.and_then(stored_tag),
            keys: system.keys,
            message_group: system.message_group.filter(is_set),
            trace_context: system.trace_context,
            born_host,
            deliver_at_ms: system
                .delivery_timestamp
                .as_ref()
                .map(|at| read_timestamp(at).map_or(0, UnixMillis::get)),
            priority: system.priority,
            lite_topic: system.lite_topic.filter(is_set),
            ..MessageProperties::default()
        }
        .with_unpacked_headers(),
        body,
    }
}

/// The same for another node.
pub(crate) fn write_sent(message: &Message) -> pb::Message {
    let properties = &message.properties;
    let mut user = properties.user.clone();
    user.extend(properties.pack_headers());
    if let Some(level) = message.delay_level {
        user.insert(DELAY_LEVEL_PROPERTY.to_owned(), level.to_string());
    }
    let first_check_after = (message.first_check_after_s > 0).then(|| prost_types::Duration {
        seconds: i64::try_from(message.first_check_after_s).unwrap_or(i64::MAX),
        nanos: 0,
    });
    let system = pb::SystemProperties {
        tag: properties.tag.clone(),
        keys: properties.keys.clone(),
        message_id: message.id.clone(),
        body_encoding: message.body_encoding.number().into(),
        message_type: message.message_type.number().into(),
        born_timestamp: message.born_at.map(timestamp),
        born_host: properties.born_host.clone(),
        queue_id: message.queue.map_or(0, queue_id),
        message_group: properties.message_group.clone(),
        trace_context: properties.trace_context.clone(),
        delivery_timestamp: properties.deliver_at_ms.map(|at_ms| timestamp(UnixMillis(at_ms))),
        orphaned_transaction_recovery_duration: first_check_after,
        priority: properties.priority,
        lite_topic: properties.lite_topic.clone(),
        ..pb::SystemProperties::default()
    };
    pb::Message {
        topic: Some(resource(message.topic.as_str())),
        user_properties: user,
        system_properties: Some(system),
        body: message.body.clone(),
    }
}

/// What became of a message, for its producer. Of a half, `offset` is its place in the log.
pub fn send_result(stored: Stored, message_id: String) -> pb::SendResultEntry {
    let mut entry = pb::SendResultEntry { status: Some(ok()), message_id, ..pb::SendResultEntry::default() };
    let offset = match stored.place {
        StoredAs::Queue { offset, .. } => offset.get(),
        StoredAs::Half(transaction) => {
            entry.transaction_id = transaction.encode();
            transaction.half.get()
        }
        StoredAs::Delayed(handle) => {
            entry.recall_handle = handle.encode();
            0
        }
    };
    entry.offset = i64::try_from(offset).unwrap_or(i64::MAX);
    entry
}

/// A message for a client or an administrator: without its system fields.
pub fn write_shown(mut delivered: Delivered) -> pb::Message {
    RemotingFields::take_from(&mut delivered.message.properties.user);
    delivered.message.properties.fold_headers();
    write_delivered(delivered)
}

/// A message for another node, whole.
pub(crate) fn write_delivered(delivered: Delivered) -> pb::Message {
    let Delivered { message, offset, lease, transaction, dead_letter, .. } = delivered;
    // Not stored: every send would pay for it, even if no consumer reads the digest.
    let checksum = delivered.body_md5.unwrap_or_else(|| md5_upper_hex(&message.body));
    let mut properties = message.properties;
    let packed = properties.pack_headers();
    properties.user.extend(packed);
    if let Some(group) = &properties.message_group {
        properties.user.insert(MESSAGE_GROUP_PROPERTY.to_owned(), group.clone());
    }
    if let Some(transaction) = transaction {
        properties.user.insert(TRANSACTION_ID_PROPERTY.to_owned(), transaction.encode());
    }
    let dead_letter_queue = dead_letter.map(|origin| {
        properties.user.extend(origin_properties(&origin, &message.id));
        pb::DeadLetterQueue { topic: origin.topic, message_id: message.id.clone() }
    });
    // A half is in no queue and nobody's; what is pulled is in one, without a lease.
    let is_in_queue = offset.is_some();
    let system = pb::SystemProperties {
        tag: properties.tag.filter(|tag| !tag.is_empty()),
        keys: properties.keys,
        message_id: message.id,
        body_digest: Some(pb::Digest { r#type: pb::DigestType::Md5.into(), checksum }),
        body_encoding: message.body_encoding.number().into(),
        message_type: message.message_type.number().into(),
        born_timestamp: Some(timestamp(message.born_at.unwrap_or(delivered.stored_at))),
        born_host: properties.born_host,
        store_timestamp: Some(timestamp(delivered.stored_at)),
        store_host: delivered.store_host,
        receipt_handle: is_in_queue.then(|| lease.map(|lease| lease.handle.encode()).unwrap_or_default()),
        queue_id: message.queue.map_or(0, queue_id),
        queue_offset: offset.map(|offset| i64::try_from(offset.get()).unwrap_or(i64::MAX)),
        invisible_duration: is_in_queue.then(|| duration(lease.map_or(0, |lease| lease.invisible_ms))),
        delivery_attempt: Some(i32::try_from(delivered.attempt.max(1)).unwrap_or(i32::MAX)),
        message_group: properties.message_group,
        trace_context: properties.trace_context,
        delivery_timestamp: properties.deliver_at_ms.map(|at_ms| timestamp(UnixMillis(at_ms))),
        dead_letter_queue,
        priority: properties.priority,
        lite_topic: properties.lite_topic,
        ..pb::SystemProperties::default()
    };
    pb::Message {
        topic: Some(resource(message.topic.as_str())),
        user_properties: properties.user,
        system_properties: Some(system),
        body: message.body,
    }
}

/// What another node wrote by [`write_delivered`]; `None` if it is nothing of the kind. `topic` is that of the
/// message before it, which mostly has the same.
pub(crate) fn read_delivered(message: pb::Message, topic: &mut Option<TopicName>) -> Option<Delivered> {
    let pb::Message { topic: of, user_properties: mut user, system_properties, body } = message;
    let name = of?.name;
    if topic.as_ref().is_none_or(|topic| topic.as_str() != name) {
        *topic = Some(TopicName::parse(&name).ok()?);
    }
    let mut system = system_properties?;
    if system.message_group.is_some() {
        user.remove(MESSAGE_GROUP_PROPERTY);
    }
    let message_type = MessageType::from_number(u8::try_from(system.message_type).ok()?)?;
    let transaction = match message_type {
        MessageType::Transaction => user.remove(TRANSACTION_ID_PROPERTY),
        _ => None,
    };
    let dead_letter = system.dead_letter_queue.take().map(|queue| {
        user.remove(ORIGIN_TOPIC_PROPERTY);
        user.remove(ORIGIN_ID_PROPERTY);
        let attempts = user.remove(ORIGIN_ATTEMPTS_PROPERTY).and_then(|attempts| attempts.parse().ok());
        Box::new(DeadLetterOrigin {
            topic: queue.topic,
            reason: user.remove(ORIGIN_REASON_PROPERTY).unwrap_or_default(),
            attempts: attempts.unwrap_or(0),
        })
    });
    let lease = match system.receipt_handle.as_deref() {
        None | Some("") => None,
        Some(handle) => Some(DeliveryLease {
            handle: ReceiptHandle::parse(handle).ok()?,
            invisible_ms: system.invisible_duration.as_ref().map_or(0, read_duration_ms),
        }),
    };
    let offset = system.queue_offset.and_then(|offset| u64::try_from(offset).ok());
    Some(Delivered {
        message: Message {
            topic: topic.clone()?,
            id: system.message_id,
            message_type,
            queue: u32::try_from(system.queue_id).ok().map(QueueId),
            born_at: system.born_timestamp.as_ref().and_then(read_timestamp),
            delay_level: None,
            first_check_after_s: 0,
            body_encoding: read_encoding(system.body_encoding),
            properties: MessageProperties {
                user,
                tag: system.tag,
                keys: system.keys,
                message_group: system.message_group,
                trace_context: system.trace_context,
                born_host: system.born_host,
                deliver_at_ms: system
                    .delivery_timestamp
                    .as_ref()
                    .and_then(read_timestamp)
                    .map(UnixMillis::get),
                priority: system.priority,
                lite_topic: system.lite_topic,
                ..MessageProperties::default()
            }
            .with_unpacked_headers(),
            body,
        },
        offset: offset.map(QueueOffset),
        physical: None,
        stored_at: system.store_timestamp.as_ref().and_then(read_timestamp).unwrap_or_default(),
        store_host: system.store_host,
        attempt: system.delivery_attempt.and_then(|attempt| u32::try_from(attempt).ok()).unwrap_or(1),
        lease,
        transaction: transaction.and_then(|id| TransactionId::parse(&id).ok()),
        dead_letter,
        body_md5: system.body_digest.map(|digest| digest.checksum),
    })
}

fn origin_properties(origin: &DeadLetterOrigin, message_id: &str) -> [(String, String); 4] {
    [
        (ORIGIN_TOPIC_PROPERTY.to_owned(), origin.topic.clone()),
        (ORIGIN_ID_PROPERTY.to_owned(), message_id.to_owned()),
        (ORIGIN_REASON_PROPERTY.to_owned(), origin.reason.clone()),
        (ORIGIN_ATTEMPTS_PROPERTY.to_owned(), origin.attempts.to_string()),
    ]
}

/// Trims a tag, and copies it only if that changes it.
fn stored_tag(text: String) -> Option<String> {
    match text.trim() {
        "" => None,
        trimmed if trimmed.len() == text.len() => Some(text),
        trimmed => Some(trimmed.to_owned()),
    }
}

/// What a producer does not say is the plain form.
fn read_encoding(number: i32) -> BodyEncoding {
    u8::try_from(number).ok().and_then(BodyEncoding::from_number).unwrap_or(BodyEncoding::Identity)
}

pub fn resource(name: &str) -> pb::Resource {
    pb::Resource { resource_namespace: String::new(), name: name.to_owned() }
}

pub fn queue_id(queue: QueueId) -> i32 {
    i32::try_from(queue.get()).unwrap_or(i32::MAX)
}

pub fn timestamp(at: UnixMillis) -> prost_types::Timestamp {
    prost_types::Timestamp {
        seconds: i64::try_from(at.get() / 1000).unwrap_or(i64::MAX),
        nanos: i32::try_from(at.get() % 1000 * 1_000_000).expect("below a second"),
    }
}

/// `None` before 1970.
pub fn read_timestamp(at: &prost_types::Timestamp) -> Option<UnixMillis> {
    let seconds = u64::try_from(at.seconds).ok()?;
    let nanos = u64::try_from(at.nanos).ok()?;
    seconds.checked_mul(1000)?.checked_add(nanos / 1_000_000).map(UnixMillis)
}

pub(crate) fn duration(ms: u64) -> prost_types::Duration {
    prost_types::Duration {
        seconds: i64::try_from(ms / 1000).unwrap_or(i64::MAX),
        nanos: i32::try_from(ms % 1000 * 1_000_000).expect("below a second"),
    }
}

/// A negative one is none.
pub(crate) fn read_duration_ms(duration: &prost_types::Duration) -> u64 {
    let seconds = u64::try_from(duration.seconds).unwrap_or(0);
    seconds.saturating_mul(1000).saturating_add(u64::try_from(duration.nanos).unwrap_or(0) / 1_000_000)
}

pub fn ok() -> pb::Status {
    pb::Status { code: pb::Code::Ok.into(), message: "OK".to_owned() }
}

pub fn no_new_message() -> pb::Status {
    pb::Status { code: pb::Code::MessageNotFound.into(), message: "no new message".to_owned() }
}

/// The top-level status over entries: what they all say, or that they differ.
pub fn common_status<'a>(mut entries: impl Iterator<Item = Option<&'a pb::Status>>) -> pb::Status {
    let Some(first) = entries.next() else {
        return pb::Status { code: pb::Code::InternalServerError.into(), message: "no result".to_owned() };
    };
    let code_of = |status: Option<&pb::Status>| status.map_or(0, |status| status.code);
    if entries.all(|entry| code_of(entry) == code_of(first)) {
        first.cloned().unwrap_or_default()
    } else {
        let message = "entries have different results".to_owned();
        pb::Status { code: pb::Code::MultipleResults.into(), message }
    }
}

/// Of a type that only a newer node knows its leader judges what is sent to it.
pub fn topic_type(number: i32) -> MessageType {
    u8::try_from(number).ok().and_then(MessageType::from_number).unwrap_or(MessageType::Normal)
}

pub fn lite_action(action: pb::LiteSubscriptionAction) -> LiteAction {
    match action {
        pb::LiteSubscriptionAction::PartialAdd => LiteAction::Add,
        pb::LiteSubscriptionAction::PartialRemove => LiteAction::Remove,
        pb::LiteSubscriptionAction::CompleteAdd => LiteAction::Replace,
        pb::LiteSubscriptionAction::CompleteRemove => LiteAction::RemoveAll,
    }
}

/// A negative number counts as 0.
pub fn lite_start(option: Option<pb::OffsetOption>) -> LiteStart {
    let number = |number: i64| u64::try_from(number).unwrap_or(0);
    match option.and_then(|option| option.offset_type) {
        None => LiteStart::Resume,
        Some(OffsetType::Policy(policy)) => match Policy::try_from(policy) {
            Ok(Policy::Last) | Err(_) => LiteStart::Resume,
            Ok(Policy::Min) => LiteStart::Min,
            Ok(Policy::Max) => LiteStart::Max,
        },
        Some(OffsetType::Offset(offset)) => LiteStart::Offset(number(offset)),
        Some(OffsetType::TailN(messages)) => LiteStart::Tail(number(messages)),
        Some(OffsetType::Timestamp(at_ms)) => LiteStart::At(UnixMillis(number(at_ms))),
    }
}

#[cfg(test)]
mod tests {
    use ledgermq_common::{GroupId, PhysicalOffset};

    use super::*;

    fn delivered() -> Delivered {
        let topic = TopicName::parse("t").expect("a name");
        let mut message = Message::new(topic, "id".to_owned(), "hello".into());
        message.queue = Some(QueueId(2));
        message.born_at = Some(UnixMillis(1_234));
        message.properties.user = [("empty".to_owned(), String::new())].into();
        message.properties.message_group = Some("g".to_owned());
        let handle = ReceiptHandle {
            group: GroupId(1),
            topic_id: 1,
            queue: QueueId(2),
            offset: QueueOffset(7),
            consumer_group_id: 3,
            delivery_epoch: 4,
            renewal: 0,
        };
        Delivered {
            message,
            offset: Some(QueueOffset(7)),
            physical: None,
            stored_at: UnixMillis(2_000),
            store_host: "127.0.0.1:8081".to_owned(),
            attempt: 1,
            lease: Some(DeliveryLease { handle, invisible_ms: 30_500 }),
            transaction: None,
            dead_letter: None,
            body_md5: None,
        }
    }

    fn transaction() -> TransactionId {
        TransactionId { group: GroupId(1), topic_id: 1, half: PhysicalOffset(9), message_id_hash: 5 }
    }

    #[test]
    fn every_field_an_sdk_reads_is_set_even_for_a_message_that_said_nothing() {
        let message = write_delivered(Delivered { transaction: Some(transaction()), ..delivered() });
        let property = |key: &str| message.user_properties.get(key).map(String::as_str);
        assert_eq!(property("empty"), Some(""));
        assert_eq!(property("__SHARDINGKEY"), Some("g"));
        assert_eq!(property("__transactionId__"), Some(transaction().encode().as_str()));
        let system = message.system_properties.expect("system properties");
        let digest = system.body_digest.expect("digest");
        assert_eq!(digest.checksum, "5D41402ABC4B2A76B9719D911017C592");
        assert_eq!(digest.r#type, pb::DigestType::Md5 as i32);
        assert_eq!(system.body_encoding, pb::Encoding::Identity as i32);
        assert_eq!(system.born_timestamp, Some(timestamp(UnixMillis(1_234))));
        assert_eq!((system.queue_id, system.queue_offset), (2, Some(7)));
        assert_eq!(system.delivery_attempt, Some(1));
        assert!(system.receipt_handle.is_some_and(|handle| !handle.is_empty()));
        let invisible = system.invisible_duration.expect("invisible duration");
        assert_eq!((invisible.seconds, invisible.nanos), (30, 500_000_000));
    }

    /// A node that passes an answer on reads it and writes it again.
    #[test]
    fn a_delivery_is_the_same_whichever_node_passes_it_on() {
        let origin = DeadLetterOrigin { topic: "t".to_owned(), reason: "forwarded".to_owned(), attempts: 17 };
        let mut committed = delivered();
        committed.message.message_type = MessageType::Transaction;
        committed.transaction = Some(transaction());
        let pulled = Delivered { lease: None, ..delivered() };
        let half = Delivered { lease: None, offset: None, ..committed.clone() };
        let letter = Delivered { dead_letter: Some(Box::new(origin)), ..delivered() };
        for sent in [delivered(), committed, pulled, half, letter] {
            let written = write_delivered(sent.clone());
            let read = read_delivered(written.clone(), &mut None).expect("a delivery");
            assert_eq!(Delivered { body_md5: None, ..read.clone() }, sent);
            assert_eq!(write_delivered(read), written);
        }
    }

    #[test]
    fn what_a_producer_says_is_understood_and_written_for_the_next_node_as_it_was_said() {
        let topic = TopicName::parse("t").expect("a name");
        let system = pb::SystemProperties {
            message_id: "id".to_owned(),
            tag: Some(" red ".to_owned()),
            message_group: Some(String::new()),
            queue_id: 7,
            ..pb::SystemProperties::default()
        };
        let said = pb::Message {
            topic: Some(resource("t")),
            user_properties: [("DELAY".to_owned(), "3".to_owned()), ("a".to_owned(), "b".to_owned())].into(),
            system_properties: Some(system),
            body: "body".into(),
        };
        let peer = SocketAddr::from(([10, 0, 0, 7], 51_234));
        let message = read_sent(said.clone(), topic.clone(), Some(peer));
        assert_eq!((message.message_type, message.delay_level), (MessageType::Delay, Some(3)));
        assert_eq!(message.queue, None, "a producer's guess");
        assert_eq!(message.properties.tag.as_deref(), Some("red"));
        assert_eq!(message.properties.message_group, None);
        assert_eq!(message.properties.born_host, "10.0.0.7:51234");
        assert!(!message.properties.user.contains_key("DELAY"), "said once");
        let written = write_sent(&message);
        assert_eq!(written.user_properties, said.user_properties);
        assert_eq!(read_sent(written, topic, None), message);
    }
}
