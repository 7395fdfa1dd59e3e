//! The rules of this protocol on names, messages, counts and durations. The core accepts more (ADR 0052).
//!
//! A message is checked in RocketMQ's order, because a request with several faults must get the code that its SDK
//! expects.

use std::collections::BTreeMap;
use std::fmt::Display;

use ledgermq_common::limits::{
    BATCH_TOPICS_MAX, COMMAND_BYTES_MAX, INVISIBLE_DURATION_MS_MAX, INVISIBLE_DURATION_RECEIVE_MS_MIN,
    MESSAGE_BODY_BYTES_MAX, MESSAGE_GROUP_BYTES_MAX, MESSAGE_PROPERTIES_BYTES_MAX,
    MESSAGE_USER_PROPERTIES_MAX, RECEIVE_BATCH_MESSAGES_MAX, SEND_BATCH_MESSAGES_MAX,
};
use ledgermq_common::message::MessageType;
use ledgermq_common::names::{NameError, TRACE_TOPIC, excerpt};
use ledgermq_common::remoting_fields::is_reserved;
use ledgermq_common::times::length_of;
use ledgermq_common::{ConsumerGroupName, NameRules, QueueOffset, TopicName};
use ledgermq_edge::produce::record_batches::PlainMessage;
use ledgermq_edge::request::validate::{
    AUTO_RENEW_LEASE_MS, DELIVERY_DELAY_MS_DEFAULT, DELIVERY_DELAY_MS_MAX, Invalid, has_control, lite_topic,
    message_id, sql_filter,
};
use ledgermq_edge::request::wire::protobuf::{DELAY_LEVEL_PROPERTY, delay_level, sent_type};
use ledgermq_edge::request::{Code, Filter, Refused};
use ledgermq_proto::rocketmq::offset_option::OffsetType;
use ledgermq_proto::rocketmq::{
    self as pb, FilterExpression, FilterType, Message, OffsetOption, Resource, SystemProperties,
};

use crate::equality::same_resource;
use crate::tags;

/// The longest that a producer may delay the first check of its transaction.
const ORPHAN_RECOVERY_S_MAX: i64 = 3600;
const TRACE_CONTEXT_BYTES_MAX: usize = 1024;
const BORN_HOST_BYTES_MAX: usize = 255;
/// Room that one message takes in a command besides its body and properties.
const MESSAGE_OVERHEAD_BYTES: usize = 256;

pub fn topic(names: NameRules, resource: Option<&Resource>) -> Result<TopicName, Invalid> {
    let name = resource.map_or("", |resource| &resource.name);
    if name == TRACE_TOPIC {
        return Err(Invalid::Topic(NameError::Reserved { kind: "topic", value: name.to_owned() }));
    }
    names.topic(name).map_err(Invalid::Topic)
}

pub fn consumer_group(names: NameRules, resource: Option<&Resource>) -> Result<ConsumerGroupName, Invalid> {
    names.consumer_group(resource.map_or("", |resource| &resource.name)).map_err(Invalid::ConsumerGroup)
}

pub fn offset(offset: i64) -> Result<QueueOffset, Refused> {
    u64::try_from(offset).map(QueueOffset).map_err(|_| negative_offset(offset))
}

fn negative_offset(offset: i64) -> Refused {
    Refused::new(Code::IllegalOffset, format!("offset is {offset}; it must not be negative"))
}

/// Where a new subscription to a lite topic begins.
pub fn offset_option(option: Option<&OffsetOption>) -> Result<(), Refused> {
    match option.and_then(|option| option.offset_type.as_ref()) {
        Some(&OffsetType::Offset(offset) | &OffsetType::TailN(offset) | &OffsetType::Timestamp(offset))
            if offset < 0 =>
        {
            Err(negative_offset(offset))
        }
        _ => Ok(()),
    }
}

/// Checks all messages and returns their one topic.
pub fn messages(names: NameRules, messages: &[Message], now_ms: u64) -> Result<TopicName, Refused> {
    let Some(first) = messages.first() else {
        return Err(Invalid::NoMessages.into());
    };
    let topic_name = topic(names, first.topic.as_ref())?;
    check_count(messages)?;
    let mut bytes_total = 0usize;
    for (index, message) in messages.iter().enumerate() {
        if !same_resource(message.topic.as_ref(), first.topic.as_ref()) {
            let first = excerpt(topic_name.as_str());
            let other = excerpt(message.topic.as_ref().map_or("", |topic| &topic.name));
            let why = format!(
                "messages of one request must have one topic: message 0 is for \"{first}\", message {index} for \
                 \"{other}\""
            );
            return Err(Refused::new(Code::MessageCorrupted, why));
        }
        bytes_total += check_message(index, message, now_ms)?;
    }
    check_total(bytes_total)?;
    Ok(topic_name)
}

/// Checks all messages of a batch and returns their topics, in the order of their first message.
pub fn batch(names: NameRules, messages: &[Message], now_ms: u64) -> Result<Vec<TopicName>, Refused> {
    if messages.is_empty() {
        return Err(Invalid::NoMessages.into());
    }
    check_count(messages)?;
    let mut topics = Vec::new();
    let mut ids: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    let mut bytes_total = 0usize;
    for (index, message) in messages.iter().enumerate() {
        let name = message.topic.as_ref().map_or("", |topic| topic.name.as_str());
        if !topics.iter().any(|known: &TopicName| known.as_str() == name) {
            topics.push(topic(names, message.topic.as_ref())?);
        }
        bytes_total += check_message(index, message, now_ms)?;
        batch_type(index, message)?;
        let id = message.system_properties.as_ref().map_or("", |system| system.message_id.as_str());
        if let Some(first) = ids.insert((name, id), index) {
            return Err(Invalid::MessageIdTwice { index, first, id: excerpt(id) }.into());
        }
    }
    if topics.len() > BATCH_TOPICS_MAX {
        return Err(Invalid::TooManyBatchTopics { count: topics.len() }.into());
    }
    check_total(bytes_total)?;
    Ok(topics)
}

fn check_count(messages: &[Message]) -> Result<(), Refused> {
    if messages.len() > SEND_BATCH_MESSAGES_MAX {
        let why = format!("messages has {} entries; the limit is {SEND_BATCH_MESSAGES_MAX}", messages.len());
        return Err(Refused::new(Code::PayloadTooLarge, why));
    }
    Ok(())
}

fn check_total(bytes: usize) -> Result<(), Refused> {
    if bytes > COMMAND_BYTES_MAX {
        let why = format!("messages take {bytes} bytes together; the limit is {COMMAND_BYTES_MAX}");
        return Err(Refused::new(Code::PayloadTooLarge, why));
    }
    Ok(())
}

/// Rejects the request because of one of its messages.
fn reject<T>(index: usize, code: Code, fault: impl Display) -> Result<T, Refused> {
    Err(Refused::new(code, format!("message {index}: {fault}")))
}

/// A batch is visible as a whole by its one entry: what becomes visible later, or lies in a queue made by
/// its first message, is no part of one.
fn batch_type(index: usize, message: &Message) -> Result<(), Refused> {
    let derived = sent_type(message);
    let field = match derived {
        MessageType::Normal | MessageType::Fifo | MessageType::Priority => return Ok(()),
        MessageType::Delay if delay_level(&message.user_properties).is_some() => "property DELAY",
        MessageType::Delay => "delivery_timestamp",
        MessageType::Lite => "lite_topic",
        MessageType::Transaction => "message_type",
    };
    let fault = format!(
        "{field} makes it a message of type {}; a batch takes NORMAL, FIFO and PRIORITY",
        derived.name()
    );
    reject(index, Code::MessagePropertyConflictWithType, fault)
}

/// The batch a receive gets: too much is cut to the limit, nothing at all is refused.
pub fn batch_size(batch_size: i32) -> Result<u32, Refused> {
    match u32::try_from(batch_size) {
        Ok(size @ 1..) => Ok(size.min(RECEIVE_BATCH_MESSAGES_MAX)),
        _ => Err(Refused::new(
            Code::BadRequest,
            format!("batch_size is {batch_size}; it must be within 1..={RECEIVE_BATCH_MESSAGES_MAX}"),
        )),
    }
}

/// The first lease of a receive. The server chooses it where it also renews it.
pub fn receive_invisible_ms(
    duration: Option<&prost_types::Duration>,
    auto_renew: bool,
) -> Result<u64, Refused> {
    if auto_renew {
        return Ok(AUTO_RENEW_LEASE_MS);
    }
    invisible_ms(duration, INVISIBLE_DURATION_RECEIVE_MS_MIN)
}

/// The new lease of a delivery; 0 gives the message back.
pub fn change_invisible_ms(duration: Option<&prost_types::Duration>) -> Result<u64, Refused> {
    invisible_ms(duration, 0)
}

fn invisible_ms(duration: Option<&prost_types::Duration>, at_least_ms: u64) -> Result<u64, Refused> {
    let allowed = at_least_ms..=INVISIBLE_DURATION_MS_MAX;
    duration_ms(duration).filter(|ms| allowed.contains(ms)).ok_or_else(|| {
        let why =
            format!("invisible_duration is {}; it must be within {allowed:?} ms", duration_text(duration));
        Refused::new(Code::IllegalInvisibleTime, why)
    })
}

pub fn polling_ms(duration: &prost_types::Duration) -> Result<u64, Refused> {
    duration_ms(Some(duration)).ok_or_else(|| {
        let given = duration_text(Some(duration));
        let why = format!("long_polling_timeout is {given}; it must not be negative or malformed");
        Refused::new(Code::IllegalPollingTime, why)
    })
}

/// Milliseconds of a duration that is neither negative nor malformed. A missing one is zero, as in
/// every protobuf field.
fn duration_ms(duration: Option<&prost_types::Duration>) -> Option<u64> {
    let Some(duration) = duration else {
        return Some(0);
    };
    let seconds = u64::try_from(duration.seconds).ok()?;
    let nanos = u64::try_from(duration.nanos).ok().filter(|&nanos| nanos < 1_000_000_000)?;
    Some(seconds.saturating_mul(1000).saturating_add(nanos / 1_000_000))
}

fn duration_text(duration: Option<&prost_types::Duration>) -> String {
    match duration {
        None => "missing".to_owned(),
        Some(duration) => format!("{} s {} ns", duration.seconds, duration.nanos),
    }
}

/// Of type TAG: see [`tags`]. SQL: an SQL92 expression, which is never empty.
pub fn filter(expression: Option<&FilterExpression>) -> Result<Filter, Invalid> {
    let Some(expression) = expression else {
        return Ok(Filter::All);
    };
    match FilterType::try_from(expression.r#type) {
        Ok(FilterType::Unspecified | FilterType::Tag) => tags::filter(&expression.expression),
        Ok(FilterType::Sql) => sql_filter(&expression.expression),
        Err(_) => Err(Invalid::Filter { fault: format!("has unknown type {}", expression.r#type) }),
    }
}

/// Checks one message and returns the room it takes in a command.
fn check_message(index: usize, message: &Message, now_ms: u64) -> Result<usize, Refused> {
    static NO_SYSTEM_PROPERTIES: std::sync::LazyLock<SystemProperties> =
        std::sync::LazyLock::new(SystemProperties::default);
    let system = message.system_properties.as_ref().unwrap_or(&NO_SYSTEM_PROPERTIES);

    if message.body.is_empty() {
        return reject(index, Code::MessageBodyEmpty, "body is empty");
    }
    if message.body.len() > MESSAGE_BODY_BYTES_MAX {
        return Err(Invalid::BodyTooLarge { index, bytes: message.body.len() }.into());
    }
    let properties = message.user_properties.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    let properties_bytes = check_properties(index, properties, system.tag.as_deref(), &system.keys)?;
    message_id(index, &system.message_id)?;
    check_delivery(index, system, now_ms)?;
    check_message_group(index, system.message_group.as_deref().unwrap_or(""))?;
    check_transaction(index, message, system)?;
    if let Some(lite) = system.lite_topic.as_deref().filter(|lite| !lite.is_empty()) {
        lite_topic(lite)?;
    }
    if let Some(priority) = system.priority.filter(|priority| *priority < 0) {
        return reject(index, Code::BadRequest, format!("priority is {priority}; it must not be negative"));
    }
    let trace_bytes = system.trace_context.as_deref().unwrap_or("").len();
    for (field, bytes, bytes_max) in [
        ("trace_context", trace_bytes, TRACE_CONTEXT_BYTES_MAX),
        ("born_host", system.born_host.len(), BORN_HOST_BYTES_MAX),
    ] {
        if bytes > bytes_max {
            let fault = format!("{field} has {bytes} bytes; the limit is {bytes_max}");
            return reject(index, Code::MessagePropertiesTooLarge, fault);
        }
    }
    Ok(message.body.len()
        + properties_bytes
        + system.message_id.len()
        + trace_bytes
        + system.born_host.len()
        + MESSAGE_OVERHEAD_BYTES)
}

/// Like [`check_message`], for a message that is being transcoded; the packer checks its id. Returns `None` if it is
/// invalid or has a delay level.
pub fn plain_message(message: &PlainMessage<'_>, born_host_bytes: usize) -> Option<usize> {
    let properties_bytes =
        check_properties(0, message.user.iter().copied(), message.tag, &message.keys).ok()?;
    let (body_bytes, trace_bytes) = (message.body.len(), message.trace_context.map_or(0, str::len));
    let is_plain = (1..=MESSAGE_BODY_BYTES_MAX).contains(&body_bytes)
        && trace_bytes <= TRACE_CONTEXT_BYTES_MAX
        && born_host_bytes <= BORN_HOST_BYTES_MAX
        && message.user.iter().all(|(key, _)| *key != DELAY_LEVEL_PROPERTY);
    let bytes = body_bytes + properties_bytes + message.id.len() + trace_bytes + born_host_bytes;
    is_plain.then_some(bytes + MESSAGE_OVERHEAD_BYTES)
}

/// Returns the room that the properties, tag and keys take in a command.
fn check_properties<'a>(
    index: usize,
    properties: impl ExactSizeIterator<Item = (&'a str, &'a str)> + Clone,
    tag: Option<&str>,
    keys: &[impl AsRef<str>],
) -> Result<usize, Refused> {
    if properties.len() > MESSAGE_USER_PROPERTIES_MAX {
        let count = properties.len();
        let fault =
            format!("user_properties has {count} entries; the limit is {MESSAGE_USER_PROPERTIES_MAX}");
        return reject(index, Code::MessagePropertiesTooLarge, fault);
    }
    let (tag, keys) = (tag.unwrap_or(""), keys.iter().map(AsRef::as_ref));
    let framing_bytes = 16 * (properties.len() + keys.len());
    // Sizes come before the contents, so that megabytes are not scanned only to be refused.
    let bytes = properties.clone().map(|(key, value)| key.len() + value.len()).sum::<usize>()
        + tag.len()
        + keys.clone().map(str::len).sum::<usize>();
    if bytes > MESSAGE_PROPERTIES_BYTES_MAX {
        let fault = format!(
            "properties, tag and keys have {bytes} bytes; the limit is {MESSAGE_PROPERTIES_BYTES_MAX}"
        );
        return reject(index, Code::MessagePropertiesTooLarge, fault);
    }
    for (key, value) in properties {
        let is_level = key == DELAY_LEVEL_PROPERTY && value.parse::<u32>().is_ok();
        let fault = if !is_level && is_reserved(key) {
            "is reserved for the system"
        } else if has_control(key) || has_control(value) {
            "contains a control character"
        } else {
            continue;
        };
        return reject(
            index,
            Code::IllegalMessagePropertyKey,
            format!("user property \"{}\" {fault}", excerpt(key)),
        );
    }
    if let Some(fault) = text_fault(tag).or_else(|| tag.contains('|').then_some("contains '|'")) {
        return reject(index, Code::IllegalMessageTag, format!("tag \"{}\" {fault}", excerpt(tag)));
    }
    for key in keys {
        if let Some(fault) = text_fault(key) {
            return reject(index, Code::IllegalMessageKey, format!("key \"{}\" {fault}", excerpt(key)));
        }
    }
    Ok(bytes + framing_bytes)
}

fn check_delivery(index: usize, system: &SystemProperties, now_ms: u64) -> Result<(), Refused> {
    if let Some(recovery) = &system.orphaned_transaction_recovery_duration
        && system.message_type() == pb::MessageType::Transaction
        && !(0..=ORPHAN_RECOVERY_S_MAX).contains(&recovery.seconds)
    {
        let fault = format!(
            "orphaned_transaction_recovery_duration is {} s; it must be within 0..={ORPHAN_RECOVERY_S_MAX}",
            recovery.seconds
        );
        return reject(index, Code::BadRequest, fault);
    }
    if let Some(at) = &system.delivery_timestamp {
        let ahead_ms = ahead_ms(millis(at), now_ms);
        if ahead_ms > DELIVERY_DELAY_MS_MAX {
            // Only the brokers know their configured limit.
            let fault = format!(
                "delivery_timestamp is {ahead_ms} ms ahead; the limit is {} unless the brokers have another \
                 (topics.delay_max_s)",
                length_of(DELIVERY_DELAY_MS_DEFAULT)
            );
            return reject(index, Code::IllegalDeliveryTime, fault);
        }
    }
    Ok(())
}

/// A transaction decides when its message appears; a delay or an order of its own would contradict it.
fn check_transaction(index: usize, message: &Message, system: &SystemProperties) -> Result<(), Refused> {
    if system.message_type() != pb::MessageType::Transaction {
        return Ok(());
    }
    let is_set = |text: &Option<String>| text.as_deref().is_some_and(|text| !text.is_empty());
    let conflicts = [
        ("message_group", is_set(&system.message_group)),
        ("delivery_timestamp", system.delivery_timestamp.is_some()),
        ("delay level", delay_level(&message.user_properties).is_some()),
        ("priority", system.priority.is_some()),
        ("lite_topic", is_set(&system.lite_topic)),
    ];
    match conflicts.into_iter().find(|(_, is_set)| *is_set) {
        Some((field, _)) => reject(
            index,
            Code::MessagePropertyConflictWithType,
            format!("a transactional message has no {field}"),
        ),
        None => Ok(()),
    }
}

fn ahead_ms(at_ms: i64, now_ms: u64) -> i64 {
    at_ms.saturating_sub(i64::try_from(now_ms).unwrap_or(i64::MAX))
}

fn millis(at: &prost_types::Timestamp) -> i64 {
    at.seconds.saturating_mul(1000).saturating_add(i64::from(at.nanos) / 1_000_000)
}

fn check_message_group(index: usize, group: &str) -> Result<(), Refused> {
    let fault = match text_fault(group) {
        _ if group.len() > MESSAGE_GROUP_BYTES_MAX => {
            format!("has {} bytes; the limit is {MESSAGE_GROUP_BYTES_MAX}", group.len())
        }
        Some(fault) => fault.to_owned(),
        None => return Ok(()),
    };
    reject(index, Code::IllegalMessageGroup, format!("message_group \"{}\" {fault}", excerpt(group)))
}

/// An empty text counts as absent, in RocketMQ and here.
fn text_fault(text: &str) -> Option<&'static str> {
    if !text.is_empty() && text.trim().is_empty() {
        Some("is blank")
    } else if has_control(text) {
        Some("contains a control character")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_split_as_rocketmq_splits_them() {
        let parse = |text: &str| {
            filter(Some(&FilterExpression { r#type: FilterType::Tag.into(), expression: text.to_owned() }))
        };
        assert_eq!(parse(""), Ok(Filter::All));
        assert_eq!(parse("*"), Ok(Filter::All));
        assert_eq!(parse("A"), Ok(Filter::Tags(vec!["A".into()])));
        assert_eq!(parse(" A || B ||"), Ok(Filter::Tags(vec!["A".into(), "B".into()])));
        assert_eq!(parse("  "), Ok(Filter::All));
        assert!(matches!(parse("||"), Err(Invalid::Filter { .. })));
        let longest = "x".repeat(MESSAGE_PROPERTIES_BYTES_MAX);
        assert_eq!(parse(&longest), Ok(Filter::Tags(vec![longest.clone()])));
        assert!(matches!(parse(&format!("{longest}x")), Err(Invalid::Filter { .. })));
    }

    #[test]
    fn sql_filters_are_parsed_or_refused_with_the_place_of_the_fault() {
        let parse = |text: &str| {
            filter(Some(&FilterExpression { r#type: FilterType::Sql.into(), expression: text.to_owned() }))
        };
        let Ok(Filter::Sql(expression)) = parse("a > 5 AND TAGS = 'x'") else { panic!("valid") };
        assert!(expression.reads("TAGS"));
        let error = parse("a > 5 AND b !").expect_err("a fault").to_string();
        assert_eq!(error, "filter expression \"a > 5 AND b !\": line 1, column 13: unexpected character '!'");
        for refused in ["", "*"] {
            assert!(parse(refused).is_err(), "{refused:?} names no condition");
        }
        let long = parse(&"x".repeat(1 << 20)).expect_err("too long").to_string();
        assert!(long.contains("1048576 bytes") && long.len() < 400, "{long}");
    }

    #[test]
    fn durations_outside_their_bounds_are_refused() {
        let duration = |seconds, nanos| prost_types::Duration { seconds, nanos };
        for bad in [duration(-1, 0), duration(i64::MAX, 0), duration(0, -1), duration(0, i32::MAX)] {
            assert!(change_invisible_ms(Some(&bad)).is_err(), "{bad:?}");
            assert!(receive_invisible_ms(Some(&bad), false).is_err(), "{bad:?}");
            assert_eq!(receive_invisible_ms(Some(&bad), true), Ok(AUTO_RENEW_LEASE_MS));
        }
        assert_eq!(change_invisible_ms(Some(&duration(0, 0))), Ok(0));
        assert!(receive_invisible_ms(Some(&duration(9, 999_999_999)), false).is_err());
        assert_eq!(receive_invisible_ms(Some(&duration(43_200, 0)), false), Ok(INVISIBLE_DURATION_MS_MAX));
        assert!(receive_invisible_ms(Some(&duration(43_200, 1_000_000)), false).is_err());
    }
}
