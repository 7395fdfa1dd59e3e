//! A stored message as a client gets it.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ledgermq_common::GroupName;
use ledgermq_common::limits::MESSAGE_BODY_BYTES_MAX;
use ledgermq_common::message::BodyEncoding;
use ledgermq_common::remoting_fields::RemotingFields;
use ledgermq_edge::policy::response_budget::CONNECTION_BYTES_MAX;
use ledgermq_edge::request::Delivered;

use crate::schema::response;

response! {
    /// A stored message.
    pub(crate) struct Message {
        pub message_id: String,
        pub topic: String,
        /// The receipt handle of this delivery, for ack, nack, extend and dead-letter.
        pub handle: Option<String>,
        /// The number of this delivery, from 1.
        pub attempt: Option<u32>,
        /// The body, if it is UTF-8 text. Otherwise the message has `body_base64`.
        pub body: Option<String>,
        pub body_base64: Option<String>,
        /// `gzip` if the producer compressed the body and the broker could not decompress it within its limits.
        pub body_encoding: Option<String>,
        pub tag: Option<String>,
        pub keys: Vec<String>,
        pub properties: BTreeMap<String, String>,
        pub message_group: Option<String>,
        pub priority: Option<u32>,
        pub lite_topic: Option<String>,
        pub transaction_id: Option<String>,
        /// The producer's W3C `traceparent`.
        pub trace_context: Option<String>,
        pub broker_group: Option<String>,
        pub queue: Option<u32>,
        pub offset: Option<u64>,
        /// Unix milliseconds, by the producer's clock.
        pub born_at_ms: Option<u64>,
        /// Unix milliseconds.
        pub stored_at_ms: u64,
        /// Unix milliseconds; of a delayed message.
        pub deliver_at_ms: Option<u64>,
        pub dead_letter: Option<DeadLetterOrigin>,
    }
}

response! {
    /// Where a dead letter came from.
    pub(crate) struct DeadLetterOrigin {
        pub topic: String,
        pub reason: String,
        pub attempts: u32,
    }
}

/// Converts the messages of one response, and limits how much they grow by decompression.
pub(crate) struct Presenter {
    inflatable_bytes: usize,
}

impl Default for Presenter {
    fn default() -> Self {
        Self { inflatable_bytes: CONNECTION_BYTES_MAX }
    }
}

impl Presenter {
    pub fn present(&mut self, delivered: Delivered, broker_group: Option<&GroupName>) -> Message {
        let (message, lease) = (delivered.message, delivered.lease);
        let mut properties = message.properties;
        RemotingFields::take_from(&mut properties.user);
        properties.fold_headers();
        let is_gzip = message.body_encoding == BodyEncoding::Gzip;
        let inflated = if is_gzip { self.inflate(&message.body) } else { None };
        let is_compressed = is_gzip && inflated.is_none();
        let bytes = inflated.as_deref().unwrap_or(&message.body);
        // In JSON, another control character takes six bytes.
        let is_text =
            |text: &&str| !text.bytes().any(|byte| byte < b' ' && !matches!(byte, b'\t' | b'\n' | b'\r'));
        let body = std::str::from_utf8(bytes).ok().filter(is_text).filter(|_| !is_compressed);
        Message {
            message_id: message.id,
            topic: message.topic.to_string(),
            handle: lease.map(|lease| lease.handle.encode()),
            attempt: lease.map(|_| delivered.attempt),
            body: body.map(str::to_owned),
            body_base64: body.is_none().then(|| BASE64.encode(bytes)),
            body_encoding: is_compressed.then(|| "gzip".to_owned()),
            tag: properties.tag.filter(|tag| !tag.is_empty()),
            keys: properties.keys,
            properties: properties.user,
            message_group: properties.message_group,
            priority: properties.priority.and_then(|priority| u32::try_from(priority).ok()),
            lite_topic: properties.lite_topic,
            transaction_id: delivered.transaction.map(|id| id.encode()),
            trace_context: properties.trace_context,
            broker_group: broker_group.map(GroupName::to_string),
            queue: delivered.offset.and(message.queue).map(|queue| queue.get()),
            offset: delivered.offset.map(|offset| offset.get()),
            born_at_ms: message.born_at.map(|at| at.get()),
            stored_at_ms: delivered.stored_at.get(),
            deliver_at_ms: properties.deliver_at_ms,
            dead_letter: delivered.dead_letter.map(|of| DeadLetterOrigin {
                topic: of.topic,
                reason: of.reason,
                attempts: of.attempts,
            }),
        }
    }

    /// Returns `None` if the body is damaged or exceeds a limit.
    fn inflate(&mut self, compressed: &[u8]) -> Option<Vec<u8>> {
        let inflated =
            ledgermq_common::body::inflate(compressed, self.inflatable_bytes.min(MESSAGE_BODY_BYTES_MAX));
        let (Ok(read) | Err(read)) = &inflated;
        self.inflatable_bytes = self.inflatable_bytes.saturating_sub(read.len());
        inflated.ok()
    }
}
