//! A message that a client sends, and this protocol's rules for it.
//!
//! The rules are those of the gRPC front, so that every RocketMQ client can read every message (ADR 0052).

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::{
    MESSAGE_BODY_BYTES_MAX, MESSAGE_GROUP_BYTES_MAX, MESSAGE_ID_BYTES_MAX, MESSAGE_PROPERTIES_BYTES_MAX,
    MESSAGE_USER_PROPERTIES_MAX,
};
use ledgermq_common::message::{Message, MessageProperties, MessageType};
use ledgermq_common::names::{NameError, TRACE_TOPIC, excerpt, is_system_topic};
use ledgermq_common::remoting_fields::is_reserved;
use ledgermq_common::{TopicName, rocketmq_names, times};
use ledgermq_edge::request::Code;
use ledgermq_edge::request::validate::{self, DELIVERY_DELAY_MS_MAX, Invalid, has_control};

use crate::Problem;
use crate::parameters::{bounded_list, bounded_map, within};
use crate::schema::request;

const KEYS_MAX: usize = 256;
const TRACE_CONTEXT_BYTES_MAX: usize = 1024;

request! {
    /// A message to send.
    pub struct NewMessage {
        /// Required in `/v1/batch`.
        pub topic: Option<String>,
        /// A retry with the same id and content is stored once. By default it is derived from the Idempotency-Key.
        pub message_id: Option<String>,
        /// The body as text. Give either this or `body_base64`.
        pub body: Option<String>,
        pub body_base64: Option<String>,
        pub tag: Option<String>,
        /// Keys by which the message can be found; at most 256.
        #[serde(deserialize_with = "bounded_list::<_, _, KEYS_MAX>")]
        pub keys: Vec<String>,
        /// For a FIFO topic: messages of one message group are delivered in order.
        pub message_group: Option<String>,
        /// For a DELAY topic: a duration such as `30s`, `15m` or `2h`.
        pub delay: Option<String>,
        /// For a DELAY topic: an RFC 3339 time, or Unix seconds or milliseconds.
        pub deliver_at: Option<String>,
        /// For a PRIORITY topic.
        pub priority: Option<u32>,
        /// For a LITE topic.
        pub lite_topic: Option<String>,
        /// At most 128.
        #[serde(deserialize_with = "bounded_map::<_, _, MESSAGE_USER_PROPERTIES_MAX>")]
        pub properties: BTreeMap<String, String>,
    }
}

/// What the messages of one request share.
pub(crate) struct Sender {
    pub now: UnixMillis,
    pub host: String,
    pub trace_context: Option<String>,
}

pub(crate) fn topic_name(name: &str) -> Result<TopicName, Invalid> {
    if name == TRACE_TOPIC {
        return Err(Invalid::Topic(NameError::Reserved { kind: "topic", value: name.to_owned() }));
    }
    rocketmq_names::unreserved_topic(name).map_err(Invalid::Topic)
}

/// The name of a topic that is only read. Other protocols create topics with names that RocketMQ does not allow.
pub(crate) fn readable_topic_name(name: &str) -> Result<TopicName, Invalid> {
    if name == TRACE_TOPIC || is_system_topic(name) {
        return topic_name(name);
    }
    TopicName::parse(name).map_err(Invalid::Topic)
}

pub(crate) fn base64_body(field: &str, text: &str) -> Result<Bytes, Problem> {
    let decoded =
        BASE64.decode(text).map_err(|error| Problem::bad_request(format!("{field} is not Base64: {error}")));
    Ok(decoded?.into())
}

impl NewMessage {
    pub(crate) fn take_body(&mut self) -> Result<Bytes, Problem> {
        let body = match (self.body.take(), self.body_base64.take()) {
            (Some(_), Some(_)) => {
                return Err(Problem::bad_request("body and body_base64 are both given; give one"));
            }
            (None, Some(encoded)) => base64_body("body_base64", &encoded)?,
            (text, None) => text.unwrap_or_default().into(),
        };
        if body.is_empty() {
            return Err(Problem::of(
                Code::MessageBodyEmpty,
                "body is empty or missing; a message needs a body",
            ));
        }
        Ok(body)
    }

    /// An error begins with the name of the field. `id` is used if the message has none.
    pub(crate) fn build(
        self,
        topic: TopicName,
        id: String,
        body: Bytes,
        sender: &Sender,
    ) -> Result<Message, Problem> {
        let id = self.message_id.unwrap_or(id);
        if id.is_empty() {
            return Err(Problem::of(Code::IllegalMessageId, "message_id is empty"));
        }
        check_text(Code::IllegalMessageId, "message_id", &id, MESSAGE_ID_BYTES_MAX)?;
        check_size(Code::MessageBodyTooLarge, "body", body.len(), MESSAGE_BODY_BYTES_MAX)?;
        let is_set = |text: &String| !text.is_empty();
        let priority =
            self.priority.map(|priority| within(Code::BadRequest, "priority", priority, 0..=i32::MAX as u32));
        let mut properties = MessageProperties {
            user: self.properties,
            tag: self.tag.filter(is_set),
            keys: self.keys.into_iter().filter(is_set).collect(),
            message_group: self.message_group.filter(is_set),
            trace_context: sender.trace_context.clone(),
            born_host: sender.host.clone(),
            deliver_at_ms: deliver_at_ms(
                self.delay.filter(is_set),
                self.deliver_at.filter(is_set),
                sender.now,
            )?,
            priority: priority.transpose()?.map(|priority| priority as i32),
            lite_topic: self.lite_topic.filter(is_set),
            ..MessageProperties::default()
        };
        check_properties(&properties)?;
        properties.tag = properties.tag.map(|tag| tag.trim().to_owned());
        Ok(Message { message_type: type_of(&properties), properties, ..Message::new(topic, id, body) })
    }
}

fn type_of(properties: &MessageProperties) -> MessageType {
    if properties.deliver_at_ms.is_some() {
        MessageType::Delay
    } else if properties.message_group.is_some() {
        MessageType::Fifo
    } else if properties.priority.is_some() {
        MessageType::Priority
    } else if properties.lite_topic.is_some() {
        MessageType::Lite
    } else {
        MessageType::Normal
    }
}

fn deliver_at_ms(delay: Option<String>, at: Option<String>, now: UnixMillis) -> Result<Option<u64>, Problem> {
    let illegal = |detail: String| Problem::of(Code::IllegalDeliveryTime, detail);
    let (field, at) = match (delay, at) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => {
            return Err(illegal("delay and deliver_at are both given; give one".to_owned()));
        }
        (Some(delay), None) => ("delay", times::length_ms(&delay, None).map(|ms| now.saturating_add_ms(ms))),
        // As a point in time, `2h` would mean two hours ago.
        (None, Some(at)) if at.contains(char::is_alphabetic) && times::length_ms(&at, None).is_ok() => {
            return Err(illegal(format!(
                "deliver_at is \"{}\", which is a duration; use delay",
                excerpt(&at)
            )));
        }
        (None, Some(at)) => ("deliver_at", times::moment(&at, now)),
    };
    let at = at.map_err(|error| illegal(format!("{field}: {error}")))?;
    // The leader enforces the configured limit.
    let (ahead_ms, max_ms) = (at.saturating_ms_since(now), DELIVERY_DELAY_MS_MAX.unsigned_abs());
    if ahead_ms > max_ms {
        let max = times::length_of(max_ms);
        return Err(illegal(format!(
            "{field} is {ahead_ms} ms ahead; the limit is topics.delay_max_s, at most {max}"
        )));
    }
    Ok(Some(at.get()))
}

/// The bytes that count against the limit on properties.
pub(crate) fn properties_bytes(properties: &MessageProperties) -> usize {
    let user = properties.user.iter().map(|(name, value)| name.len() + value.len());
    user.chain(properties.keys.iter().chain(&properties.tag).map(String::len)).sum()
}

fn check_properties(properties: &MessageProperties) -> Result<(), Problem> {
    let too_large = Code::MessagePropertiesTooLarge;
    for (field, count, max) in [
        ("properties", properties.user.len(), MESSAGE_USER_PROPERTIES_MAX),
        ("keys", properties.keys.len(), KEYS_MAX),
    ] {
        if count > max {
            return Err(Problem::of(too_large, format!("{field} has {count} entries; the limit is {max}")));
        }
    }
    let bytes = properties_bytes(properties);
    check_size(too_large, "properties, with the tag and the keys,", bytes, MESSAGE_PROPERTIES_BYTES_MAX)?;
    for (name, value) in &properties.user {
        let fault = if name.is_empty() {
            "has an empty name"
        } else if is_reserved(name) {
            "is reserved for the system"
        } else if has_control(name) || has_control(value) {
            "contains a control character"
        } else {
            continue;
        };
        return Err(Problem::of(
            Code::IllegalMessagePropertyKey,
            format!("properties: \"{}\" {fault}", excerpt(name)),
        ));
    }
    if let Some(tag) = &properties.tag {
        check_text(Code::IllegalMessageTag, "tag", tag, MESSAGE_PROPERTIES_BYTES_MAX)?;
        if tag.contains('|') {
            return Err(Problem::of(
                Code::IllegalMessageTag,
                format!("tag \"{}\" contains '|'", excerpt(tag)),
            ));
        }
    }
    for key in &properties.keys {
        check_text(Code::IllegalMessageKey, "keys", key, MESSAGE_PROPERTIES_BYTES_MAX)?;
    }
    if let Some(group) = &properties.message_group {
        check_text(Code::IllegalMessageGroup, "message_group", group, MESSAGE_GROUP_BYTES_MAX)?;
    }
    if let Some(trace_context) = &properties.trace_context {
        check_text(Code::BadRequest, "traceparent", trace_context, TRACE_CONTEXT_BYTES_MAX)?;
    }
    Ok(properties.lite_topic.as_deref().map_or(Ok(()), validate::lite_topic)?)
}

fn check_size(code: Code, field: &str, bytes: usize, max: usize) -> Result<(), Problem> {
    if bytes > max {
        return Err(Problem::of(code, format!("{field} has {bytes} bytes; the limit is {max}")));
    }
    Ok(())
}

pub(crate) fn check_text(code: Code, field: &str, text: &str, bytes_max: usize) -> Result<(), Problem> {
    check_size(code, field, text.len(), bytes_max)?;
    let fault = if text.trim().is_empty() {
        "is blank"
    } else if has_control(text) {
        "contains a control character"
    } else {
        return Ok(());
    };
    Err(Problem::of(code, format!("{field} \"{}\" {fault}", excerpt(text))))
}
