//! The rules that hold for every protocol (ADR 0052). A front enforces its own, stricter rules first.
//!
//! `codes` has the code of each error.

use std::collections::BTreeSet;

use ledgermq_common::delay_levels::DelayLevels;
use ledgermq_common::headers::{HEADERS_BYTES_MAX, HEADERS_MAX};
use ledgermq_common::limits::{
    ACK_ENTRIES_MAX, BATCH_TOPICS_MAX, LITE_SUBSCRIPTIONS_PER_CLIENT_MAX, LITE_TOPIC_BYTES_MAX,
    MESSAGE_BODY_BYTES_MAX, MESSAGE_ID_BYTES_MAX, MESSAGE_PROPERTIES_BYTES_MAX,
};
use ledgermq_common::message::{BodyEncoding, Message, MessageType};
use ledgermq_common::names::{NameError, excerpt};
use ledgermq_common::recall_handle::RecallHandleError;
use ledgermq_common::receipt_handle::ReceiptHandleError;
use ledgermq_common::times::length_of;
use ledgermq_common::transaction_id::TransactionIdError;
use ledgermq_common::{GroupName, ReceiptHandle, TopicName, features};

use crate::request::Filter;

/// No configuration allows a delivery time further ahead.
pub const DELIVERY_DELAY_MS_MAX: i64 = 366 * 24 * 60 * 60 * 1000;
/// How far ahead it may be unless a broker is configured otherwise (`topics.delay_max_s`).
pub const DELIVERY_DELAY_MS_DEFAULT: u64 = 40 * 24 * 60 * 60 * 1000;
/// Lease of a delivery the server renews by itself.
pub const AUTO_RENEW_LEASE_MS: u64 = 60_000;
/// Of a filter by tags: whatever tag can be sent can be subscribed to.
pub const FILTER_EXPRESSION_BYTES_MAX: usize = MESSAGE_PROPERTIES_BYTES_MAX;
pub const FILTER_TAGS_MAX: usize = 128;
pub const ATTEMPT_ID_BYTES_MAX: usize = 128;

/// What is wrong with a request. Every message names the field, the value and the limit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    #[error("{0}")]
    Topic(NameError),
    #[error("{0}")]
    ConsumerGroup(NameError),
    #[error("no message to send: messages is empty")]
    NoMessages,
    #[error("messages of one batch have {count} topics; the limit is {BATCH_TOPICS_MAX}")]
    TooManyBatchTopics { count: usize },
    #[error("message {index}: message_id \"{id}\" duplicates message {first} of the same topic")]
    MessageIdTwice { index: usize, first: usize, id: String },
    #[error("broker_group is \"{name}\", which this cluster does not have")]
    BatchGroup { name: String },
    #[error("no broker group has all topics of the batch: {places}")]
    BatchSpread { places: String },
    #[error("broker_group \"{group}\" does not have topic \"{topic}\" of the batch")]
    BatchTopicElsewhere { group: String, topic: String },
    #[error(
        "message {index}: message_group \"{message_group}\" has its queue in broker group {group}; the batch is for {of}"
    )]
    BatchSplit { index: usize, message_group: String, group: String, of: String },
    #[error("message {index}: body has {bytes} bytes; the limit is {MESSAGE_BODY_BYTES_MAX}")]
    BodyTooLarge { index: usize, bytes: usize },
    #[error("message {index} is marked as having a null body, but its body has {bytes} bytes")]
    NullBodyWithContent { index: usize, bytes: usize },
    #[error(
        "message {index} has {count} headers with {bytes} bytes; the limits are {HEADERS_MAX} headers and \
         {HEADERS_BYTES_MAX} bytes"
    )]
    HeadersTooLarge { index: usize, count: usize, bytes: usize },
    #[error(
        "messages with headers or a null body need feature level {} in broker group {group}; once all its nodes \
         run this release, raise the level with `ledgermq admin cluster upgrade`",
        features::HEADERS
    )]
    HeadersBelowLevel { group: GroupName },
    #[error("message {index}: message_id is blank")]
    MessageIdBlank { index: usize },
    #[error("message {index}: message_id \"{id}\" has {bytes} bytes; the limit is {MESSAGE_ID_BYTES_MAX}")]
    MessageIdTooLong { index: usize, id: String, bytes: usize },
    #[error("message {index}: message_id \"{id}\" contains a control character")]
    MessageIdControlCharacter { index: usize, id: String },
    #[error(
        "message {index}: delivery_timestamp is {ahead_ms} ms ahead; the limit is {} (topics.delay_max_s)",
        length_of(*max_ms)
    )]
    DeliveryTooFar { index: usize, ahead_ms: i64, max_ms: u64 },
    #[error("topic \"{topic}\" takes {accepted}; only delayed messages are recalled")]
    RecallFromType { topic: String, accepted: &'static str },
    #[error("message_queue.broker.name is \"{broker}\", which does not host the topic")]
    QueueBroker { broker: String },
    #[error("{0}")]
    RecallHandle(RecallHandleError),
    #[error("recall handle is of broker group {group}, which this cluster does not have")]
    RecallHandleGroup { group: u32 },
    #[error("message type {derived} does not fit topic \"{topic}\", which takes {accepted}")]
    TypeConflict { topic: String, derived: &'static str, accepted: &'static str },
    #[error("filter expression {fault}")]
    Filter { fault: String },
    #[error("filter expression \"{expression}\": {error}")]
    FilterSql { expression: String, error: ledgermq_filter::FilterError },
    #[error("attempt_id has {bytes} bytes; the limit is {ATTEMPT_ID_BYTES_MAX}")]
    AttemptId { bytes: usize },
    #[error("no receipt to acknowledge: entries is empty")]
    NoAckEntries,
    #[error("entries has {count} entries; the limit is {ACK_ENTRIES_MAX}")]
    TooManyAckEntries { count: usize },
    #[error("{0}")]
    ReceiptHandle(ReceiptHandleError),
    #[error("receipt handle is of broker group {group}, which this cluster does not have")]
    ReceiptHandleGroup { group: u32 },
    #[error("messages of one request must have one message_group: message {index} differs from message 0")]
    MixedMessageGroups { index: usize },
    #[error("lite topic \"{name}\" {fault}")]
    LiteTopic { name: String, fault: String },
    #[error("messages of one request must have one lite_topic: message {index} differs from message 0")]
    MixedLiteTopics { index: usize },
    #[error("topic \"{topic}\" takes {accepted}; only a topic of type LITE has lite topics")]
    NotLite { topic: String, accepted: &'static str },
    #[error("lite_topic_set has {count} entries; the limit is {LITE_SUBSCRIPTIONS_PER_CLIENT_MAX}")]
    TooManyLiteTopics { count: usize },
    #[error("{0}")]
    TransactionId(TransactionIdError),
    #[error("transaction id is of broker group {group}, which this cluster does not have")]
    TransactionGroup { group: u32 },
}

/// Checks what the log and the responses rely on. The body may be empty.
pub fn message(index: usize, message: &Message) -> Result<(), Invalid> {
    message_id(index, &message.id)?;
    let (properties, bytes) = (&message.properties, message.body.len());
    // A front limits a compressed body as it arrives; converting it to gzip may make it longer.
    if bytes > MESSAGE_BODY_BYTES_MAX && message.body_encoding == BodyEncoding::Identity {
        return Err(Invalid::BodyTooLarge { index, bytes });
    }
    if properties.is_body_null && bytes > 0 {
        return Err(Invalid::NullBodyWithContent { index, bytes });
    }
    let (count, bytes) = (properties.headers.len(), properties.headers_bytes());
    if count > HEADERS_MAX || bytes > HEADERS_BYTES_MAX {
        return Err(Invalid::HeadersTooLarge { index, count, bytes });
    }
    Ok(())
}

pub fn receipt_handle(text: &str) -> Result<ReceiptHandle, Invalid> {
    ReceiptHandle::parse(text).map_err(Invalid::ReceiptHandle)
}

/// Letters, digits, `-` and `_`, at most [`LITE_TOPIC_BYTES_MAX`] of them.
pub fn lite_topic(name: &str) -> Result<(), Invalid> {
    let fault = |fault: String| Err(Invalid::LiteTopic { name: excerpt(name), fault });
    if name.trim().is_empty() {
        return fault("is blank".to_owned());
    }
    if name.len() > LITE_TOPIC_BYTES_MAX {
        return fault(format!("has {} bytes; the limit is {LITE_TOPIC_BYTES_MAX}", name.len()));
    }
    match name.chars().find(|letter| !letter.is_ascii_alphanumeric() && !matches!(letter, '-' | '_')) {
        Some(letter) => fault(format!("contains '{}'", letter.escape_default())),
        None => Ok(()),
    }
}

/// All messages are of the type the topic takes.
pub fn message_type_fits<'a>(
    topic: &TopicName,
    accepted: MessageType,
    messages: impl IntoIterator<Item = &'a Message>,
) -> Result<(), Invalid> {
    match messages.into_iter().find(|message| message.message_type != accepted) {
        Some(other) => Err(Invalid::TypeConflict {
            topic: excerpt(topic.as_str()),
            derived: other.message_type.name(),
            accepted: accepted.name(),
        }),
        None => Ok(()),
    }
}

/// When a delayed message is to be delivered; one that is past is delivered at once.
pub fn deliver_at_ms(
    index: usize,
    message: &Message,
    now_ms: u64,
    max_ms: u64,
    levels: &DelayLevels,
) -> Result<u64, Invalid> {
    // As in RocketMQ the level counts where both are given.
    if let Some(level) = message.delay_level {
        return Ok(now_ms.saturating_add(levels.delay_ms(level)));
    }
    let at_ms = message.properties.deliver_at_ms.unwrap_or(0);
    if at_ms.saturating_sub(now_ms) > max_ms {
        let ahead_ms = i64::try_from(at_ms - now_ms).unwrap_or(i64::MAX);
        return Err(Invalid::DeliveryTooFar { index, ahead_ms, max_ms });
    }
    Ok(at_ms)
}

/// To be checked before a front parses a filter by tags.
pub fn filter_length(expression: &str) -> Result<(), Invalid> {
    if expression.len() > FILTER_EXPRESSION_BYTES_MAX {
        return Err(Invalid::Filter {
            fault: format!("has {} bytes; the limit is {FILTER_EXPRESSION_BYTES_MAX}", expression.len()),
        });
    }
    Ok(())
}

/// Matches the messages that have one of these tags.
pub fn tag_filter(tags: BTreeSet<&str>) -> Result<Filter, Invalid> {
    if tags.len() > FILTER_TAGS_MAX {
        return Err(Invalid::Filter {
            fault: format!("names {} tags; the limit is {FILTER_TAGS_MAX}", tags.len()),
        });
    }
    Ok(Filter::Tags(tags.into_iter().map(str::to_owned).collect()))
}

/// Parsed at its first use; a consumer sends its expression with every receive.
pub fn sql_filter(expression: &str) -> Result<Filter, Invalid> {
    ledgermq_filter::parse_cached(expression)
        .map(Filter::Sql)
        .map_err(|error| Invalid::FilterSql { expression: excerpt(expression), error })
}

pub fn attempt_id(attempt_id: Option<&str>) -> Result<Option<String>, Invalid> {
    match attempt_id {
        None | Some("") => Ok(None),
        Some(id) if id.len() > ATTEMPT_ID_BYTES_MAX => Err(Invalid::AttemptId { bytes: id.len() }),
        Some(id) => Ok(Some(id.to_owned())),
    }
}

pub fn ack_entries(count: usize) -> Result<(), Invalid> {
    match count {
        0 => Err(Invalid::NoAckEntries),
        1..=ACK_ENTRIES_MAX => Ok(()),
        _ => Err(Invalid::TooManyAckEntries { count }),
    }
}

/// An id that a message has, or that stands for one that was sent before.
pub fn message_id(index: usize, id: &str) -> Result<(), Invalid> {
    if id.trim().is_empty() {
        return Err(Invalid::MessageIdBlank { index });
    }
    if id.len() > MESSAGE_ID_BYTES_MAX {
        return Err(Invalid::MessageIdTooLong { index, id: excerpt(id), bytes: id.len() });
    }
    if has_control(id) {
        return Err(Invalid::MessageIdControlCharacter { index, id: excerpt(id) });
    }
    Ok(())
}

pub fn has_control(text: &str) -> bool {
    // Without an early exit, the compiler vectorizes the check of the usual, printable ASCII.
    let is_printable_ascii = text.bytes().fold(true, |all, byte| all & (b' '..=b'~').contains(&byte));
    !is_printable_ascii && text.chars().any(char::is_control)
}
