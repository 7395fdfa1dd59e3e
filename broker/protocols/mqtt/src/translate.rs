//! Packets to and from the edge's messages, and reason codes for its errors.

use bytes::Bytes;
use ledgermq_common::devices::DeviceMessage;
use ledgermq_common::subjects::check_subject;
use ledgermq_edge::mqtt::{CloseReason, DeviceError, StreamMessage};
use ledgermq_edge::request::{Code, Refused};
use ledgermq_mqtt::{DecodeError, Property, Qos, Reason};
use tokio::time::Instant;

const REASON_STRING_CHARS_MAX: usize = 400;

/// A reason code with its explanation.
#[derive(Debug, Clone)]
pub struct Problem {
    pub reason: Reason,
    pub text: String,
}

impl Problem {
    pub fn new(reason: Reason, text: impl ToString) -> Self {
        Self { reason, text: text.to_string() }
    }

    pub fn protocol(text: &str) -> Self {
        Self::new(Reason::PROTOCOL_ERROR, text)
    }

    /// For PUBACK, PUBREC and SUBACK.
    pub fn of_refusal(refused: Refused) -> Self {
        let reason = match refused.code {
            Code::Unauthorized | Code::Forbidden => Reason::NOT_AUTHORIZED,
            Code::TooManyRequests => Reason::QUOTA_EXCEEDED,
            Code::IllegalTopic => Reason::TOPIC_NAME_INVALID,
            Code::IllegalFilterExpression => Reason::TOPIC_FILTER_INVALID,
            _ => Reason::IMPLEMENTATION_SPECIFIC_ERROR,
        };
        Self { reason, text: refused.message }
    }

    pub fn reason_string(&self) -> Property {
        Property::ReasonString(
            self.text.chars().filter(|c| !is_disallowed(*c)).take(REASON_STRING_CHARS_MAX).collect(),
        )
    }
}

impl From<DecodeError> for Problem {
    fn from(error: DecodeError) -> Self {
        Self::new(error.reason(), error)
    }
}

/// For DISCONNECT.
impl From<DeviceError> for Problem {
    fn from(error: DeviceError) -> Self {
        let reason = match error {
            DeviceError::Rejected(refused) => return Self::of_refusal(refused),
            DeviceError::Closed(CloseReason::TakenOver) => Reason::SESSION_TAKEN_OVER,
            DeviceError::Closed(CloseReason::Deleted) => Reason::ADMINISTRATIVE_ACTION,
            DeviceError::Closed(CloseReason::Unauthorized) => Reason::NOT_AUTHORIZED,
            DeviceError::Closed(CloseReason::HomeUnreachable) | DeviceError::Unavailable(_) => {
                Reason::SERVER_BUSY
            }
        };
        Self::new(reason, error)
    }
}

/// The message of a PUBLISH packet or of a will.
pub fn message_of(
    subject: String,
    payload: Bytes,
    qos: Qos,
    retain: bool,
    properties: Vec<Property>,
) -> Result<DeviceMessage, Problem> {
    check_subject(&subject).map_err(|error| Problem::new(Reason::TOPIC_NAME_INVALID, error))?;
    let mut message = DeviceMessage { subject, payload, qos, retain, ..DeviceMessage::default() };
    for property in properties {
        match property {
            Property::PayloadIsUtf8(is_utf8) => message.is_utf8 = is_utf8,
            Property::MessageExpiry(seconds) => message.expiry_s = Some(seconds),
            Property::ContentType(content_type) => message.content_type = Some(content_type),
            Property::ResponseTopic(subject) => message.response_subject = Some(subject),
            Property::CorrelationData(data) => message.correlation_data = Some(data),
            Property::User(name, value) => message.user_properties.push((name, value)),
            Property::SubscriptionIdentifier(_) => {
                return Err(Problem::protocol("a client must not publish a Subscription Identifier"));
            }
            _ => {}
        }
    }
    Ok(message)
}

/// The properties with which a message is forwarded.
pub fn properties_of(stored: &StreamMessage) -> Vec<Property> {
    let message = &stored.message;
    let remaining_s = |at: Instant| {
        let remaining_ms = at.saturating_duration_since(Instant::now()).as_millis();
        u32::try_from(remaining_ms.div_ceil(1000))
            .unwrap_or(u32::MAX)
            .min(message.expiry_s.unwrap_or(u32::MAX))
    };
    let single = [
        message.is_utf8.then_some(Property::PayloadIsUtf8(true)),
        stored.expires_at.map(remaining_s).map(Property::MessageExpiry),
        message.content_type.as_deref().map(escaped).map(Property::ContentType),
        message.response_subject.as_deref().map(escaped).map(Property::ResponseTopic),
        message.correlation_data.clone().map(Property::CorrelationData),
    ];
    let user =
        message.user_properties.iter().map(|(name, value)| Property::User(escaped(name), escaped(value)));
    single.into_iter().flatten().chain(user).collect()
}

pub fn has_expired(stored: &StreamMessage) -> bool {
    stored.expires_at.is_some_and(|at| at <= Instant::now())
}

/// A client may treat a control character or a noncharacter as a malformed packet (MQTT 5, 1.5.4), and would get the
/// same message after each reconnect.
fn is_disallowed(c: char) -> bool {
    c.is_control() || matches!(c, '\u{fdd0}'..='\u{fdef}') || u32::from(c) & 0xfffe == 0xfffe
}

/// Writes such characters as `\n` or `\u{1b}`, and cuts what no longer fits into a string of MQTT.
pub fn escaped(text: &str) -> String {
    if !text.contains(is_disallowed) {
        return text.to_owned();
    }
    let mut escaped = String::new();
    for c in text.chars() {
        if is_disallowed(c) { escaped.extend(c.escape_default()) } else { escaped.push(c) }
    }
    while escaped.len() > usize::from(u16::MAX) {
        escaped.pop();
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_text_has_no_disallowed_character_and_fits_into_a_string() {
        assert_eq!(escaped("é\\ a\n\u{85}\u{fdd0}\u{1ffff}"), r"é\ a\n\u{85}\u{fdd0}\u{1ffff}");
        assert_eq!(escaped(&"\n".repeat(65_535)).len(), 65_535);
    }
}
