//! Messages as an application sees them, and their passage to and from the wire.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use ledgermq_common::body;
use ledgermq_common::clock::{Clock as _, SystemClock, UnixMillis};
use ledgermq_proto::rocketmq as wire;
use md5::{Digest as _, Md5};

use crate::error::{CorruptBody, MalformedAnswer};

/// A message to send. Create it with [`Self::new`] or [`Self::json`] and chain the setters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The topic.
    pub topic: String,
    /// The body, from 1 byte to 4 MiB.
    pub body: Bytes,
    /// The tag, by which subscriptions filter.
    pub tag: Option<String>,
    /// The keys, by which administrators find the message.
    pub keys: Vec<String>,
    /// The user properties, by which SQL subscriptions filter.
    pub properties: BTreeMap<String, String>,
    /// The id; the producer generates one if this is `None`.
    pub id: Option<String>,
    /// The FIFO message group.
    pub message_group: Option<String>,
    /// The time until the first check of a transactional message.
    pub check_after: Option<Duration>,
    /// The earliest time of delivery.
    pub deliver_at: Option<UnixMillis>,
    /// The priority.
    pub priority: Option<u32>,
    /// The lite topic.
    pub lite_topic: Option<String>,
}

impl Message {
    /// Creates a message with a body, such as a `String`, `Vec<u8>`, `&'static str` or [`Bytes`].
    pub fn new(topic: impl Into<String>, body: impl Into<Bytes>) -> Self {
        Self {
            topic: topic.into(),
            body: body.into(),
            tag: None,
            keys: Vec::new(),
            properties: BTreeMap::new(),
            id: None,
            message_group: None,
            check_after: None,
            deliver_at: None,
            priority: None,
            lite_topic: None,
        }
    }

    /// Creates a message that deletes a key from a compacted topic. Consumers get it with an empty body and the property
    /// `ledgermq.null_body`.
    pub fn tombstone(topic: impl Into<String>, key: impl Into<String>) -> Self {
        // The protocol has no empty body; the broker discards this one.
        Self::new(topic, "-").key(key).property(ledgermq_common::headers::NULL_BODY_PROPERTY, "true")
    }

    /// Sets the tag, by which subscriptions filter.
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.tag = Some(tag.into());
        self
    }

    /// Adds a key, by which administrators find the message.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.keys.push(key.into());
        self
    }

    /// Sets a user property. A message may have 128 properties, with 16 KiB together with its tag and keys.
    pub fn property(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.properties.insert(name.into(), value.into());
        self
    }

    /// Sets the id, which makes the application's own retries idempotent: a message with the same id and
    /// content is stored once within the broker's deduplication window of 10 minutes or 4 million messages.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = Some(id.into());
        self
    }

    /// Sets the message group, within which messages are delivered in order. The topic must have the type
    /// [`Fifo`](crate::TopicType::Fifo).
    pub fn message_group(mut self, group: impl Into<String>) -> Self {
        self.message_group = Some(group.into());
        self
    }

    /// Sets the priority; higher priorities are delivered first. The topic must have the type
    /// [`Priority`](crate::TopicType::Priority).
    pub fn priority(mut self, priority: u32) -> Self {
        self.priority = Some(priority);
        self
    }

    /// Sets the lite topic. The topic is its parent and must have the type [`Lite`](crate::TopicType::Lite).
    pub fn lite_topic(mut self, name: impl Into<String>) -> Self {
        self.lite_topic = Some(name.into());
        self
    }

    /// Delays the delivery until a time in Unix milliseconds; see also [`Self::delay`] and
    /// [`Self::deliver_at_time`].
    pub fn deliver_at(mut self, at: UnixMillis) -> Self {
        self.deliver_at = Some(at);
        self
    }

    /// Delays the delivery until `delay` after this call, by the clock of this machine. The topic must have the
    /// type [`Delay`](crate::TopicType::Delay).
    pub fn delay(self, delay: Duration) -> Self {
        self.deliver_at(SystemClock.now().saturating_add_ms(millis_rounded_up(delay)))
    }

    /// Delays the delivery until `time`. The topic must have the type [`Delay`](crate::TopicType::Delay).
    pub fn deliver_at_time(self, time: SystemTime) -> Self {
        let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        self.deliver_at(UnixMillis(millis_rounded_up(since_epoch)))
    }

    /// Sets the time until the cluster first checks an undecided transactional message, at most one hour. The
    /// default is the broker's `transactions.timeout_ms`.
    pub fn check_after(mut self, wait: Duration) -> Self {
        self.check_after = Some(wait);
        self
    }

    pub(crate) fn into_wire(
        self,
        id: String,
        namespace: &str,
        born: prost_types::Timestamp,
        born_host: &str,
        message_type: wire::MessageType,
    ) -> wire::Message {
        wire::Message {
            topic: Some(wire::Resource { resource_namespace: namespace.to_owned(), name: self.topic }),
            user_properties: self.properties,
            system_properties: Some(wire::SystemProperties {
                tag: self.tag,
                keys: self.keys,
                message_id: id,
                body_encoding: wire::Encoding::Identity as i32,
                message_type: match message_type {
                    wire::MessageType::Normal if self.deliver_at.is_some() => wire::MessageType::Delay,
                    wire::MessageType::Normal if self.message_group.is_some() => wire::MessageType::Fifo,
                    wire::MessageType::Normal if self.lite_topic.is_some() => wire::MessageType::Lite,
                    wire::MessageType::Normal if self.priority.is_some() => wire::MessageType::Priority,
                    given => given,
                } as i32,
                delivery_timestamp: self.deliver_at.map(|at| timestamp(at.get())),
                message_group: self.message_group,
                priority: self.priority.map(|priority| i32::try_from(priority).unwrap_or(i32::MAX)),
                lite_topic: self.lite_topic,
                orphaned_transaction_recovery_duration: self
                    .check_after
                    .filter(|_| message_type == wire::MessageType::Transaction)
                    .map(duration),
                born_timestamp: Some(born),
                born_host: born_host.to_owned(),
                ..Default::default()
            }),
            body: self.body,
        }
    }
}

/// The result of a successful send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SendReceipt {
    /// The id of the message.
    pub message_id: String,
    /// The offset in its queue. Delayed and transactional messages get their offset only when they become
    /// visible.
    pub queue_offset: i64,
    /// The number of attempts, which is 1 unless the request was retried.
    pub attempts: u32,
    /// The handle for [`Producer::recall`](crate::Producer::recall); empty unless the message is delayed.
    pub recall_handle: String,
}

/// A leased message. It is redelivered to the consumer group unless it is acknowledged before the lease
/// expires.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReceivedMessage {
    /// The id of the message, which is the same in every delivery.
    pub message_id: String,
    /// The topic.
    pub topic: String,
    /// The body.
    pub body: Bytes,
    /// The tag.
    pub tag: Option<String>,
    /// The keys.
    pub keys: Vec<String>,
    /// The user properties.
    pub properties: BTreeMap<String, String>,
    /// The handle that identifies this delivery in an acknowledgement.
    pub receipt_handle: String,
    /// The number of this delivery, starting at 1.
    pub delivery_attempt: i32,
    /// The priority.
    pub priority: Option<i32>,
    /// The lite topic.
    pub lite_topic: Option<String>,
    /// The broker group that stores the message. If the node runs release 73eac03 or older, or the connection broke
    /// during the response, this is the broker group that the receive asked first.
    pub broker: String,
    /// The queue in the broker group that stores the message.
    pub queue_id: i32,
    /// The offset in the queue, or -1 if the server did not report it.
    pub queue_offset: i64,
    /// When the producer sent the message, in Unix milliseconds.
    pub born_timestamp_ms: u64,
    /// When the broker stored the message, in Unix milliseconds.
    pub store_timestamp_ms: u64,
}

/// A message that was read by offset. It needs no acknowledgement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PulledMessage {
    /// The id of the message, which is the same in every delivery.
    pub message_id: String,
    /// The topic.
    pub topic: String,
    /// The body.
    pub body: Bytes,
    /// The tag.
    pub tag: Option<String>,
    /// The keys.
    pub keys: Vec<String>,
    /// The user properties.
    pub properties: BTreeMap<String, String>,
    /// The FIFO message group.
    pub message_group: Option<String>,
    /// The priority.
    pub priority: Option<i32>,
    /// The broker group that stores the message.
    pub broker: String,
    /// The queue in that broker group.
    pub queue_id: i32,
    /// The offset in the queue, or -1 if the server did not report it.
    pub queue_offset: i64,
    /// When the producer sent the message, in Unix milliseconds.
    pub born_timestamp_ms: u64,
    /// When the broker stored the message, in Unix milliseconds.
    pub store_timestamp_ms: u64,
}

impl PulledMessage {
    pub(crate) fn from_wire(mut message: wire::Message, broker: &str) -> Result<Self, Unusable> {
        let (topic, system) = envelope(&mut message, "pull")?;
        Ok(Self {
            message_id: system.message_id,
            topic: topic.name,
            body: message.body,
            tag: system.tag,
            keys: system.keys,
            properties: message.user_properties,
            message_group: system.message_group,
            priority: system.priority,
            broker: broker.to_owned(),
            queue_id: system.queue_id,
            queue_offset: system.queue_offset.unwrap_or(-1),
            born_timestamp_ms: system.born_timestamp.as_ref().map_or(0, millis),
            store_timestamp_ms: system.store_timestamp.as_ref().map_or(0, millis),
        })
    }
}

/// The half message of an undecided transaction, which the cluster passes to a checker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReceivedHalf {
    /// The id of the message, which is the same in every delivery.
    pub message_id: String,
    /// The topic.
    pub topic: String,
    /// The body.
    pub body: Bytes,
    /// The tag.
    pub tag: Option<String>,
    /// The keys.
    pub keys: Vec<String>,
    /// The user properties.
    pub properties: BTreeMap<String, String>,
}

impl ReceivedHalf {
    pub(crate) fn from_wire(mut message: wire::Message) -> Option<(wire::Resource, Self)> {
        let topic = message.topic?;
        let system = message.system_properties?;
        crate::trace::restore(&system, &mut message.user_properties);
        body::decode(&mut message.body, system.body_encoding, &mut message.user_properties);
        let half = Self {
            message_id: system.message_id,
            topic: topic.name.clone(),
            body: message.body,
            tag: system.tag,
            keys: system.keys,
            properties: message.user_properties,
        };
        Some((topic, half))
    }
}

/// Why a delivered message cannot be handed to the application.
#[derive(Debug)]
pub(crate) enum Unusable {
    Malformed(MalformedAnswer),
    Corrupt(CorruptBody),
}

impl ReceivedMessage {
    pub(crate) fn from_wire(mut message: wire::Message, broker: &str) -> Result<Self, Unusable> {
        let (topic, system) = envelope(&mut message, "receive")?;
        let receipt_handle = system.receipt_handle.filter(|handle| !handle.is_empty());
        Ok(Self {
            message_id: system.message_id,
            topic: topic.name,
            body: message.body,
            tag: system.tag,
            keys: system.keys,
            properties: message.user_properties,
            receipt_handle: receipt_handle
                .ok_or_else(|| malformed("receive", "a message without a receipt handle"))?,
            delivery_attempt: system.delivery_attempt.unwrap_or(1),
            priority: system.priority,
            lite_topic: system.lite_topic,
            broker: broker.to_owned(),
            queue_id: system.queue_id,
            queue_offset: system.queue_offset.unwrap_or(-1),
            born_timestamp_ms: system.born_timestamp.as_ref().map_or(0, millis),
            store_timestamp_ms: system.store_timestamp.as_ref().map_or(0, millis),
        })
    }
}

/// Topic and system properties of a message whose body is what was sent.
fn envelope(
    message: &mut wire::Message,
    operation: &'static str,
) -> Result<(wire::Resource, wire::SystemProperties), Unusable> {
    let topic = message.topic.take().ok_or_else(|| malformed(operation, "a message without a topic"))?;
    let system = message.system_properties.take();
    let system = system.ok_or_else(|| malformed(operation, "a message without an envelope"))?;
    if let Some(digest) = &system.body_digest {
        check_digest(digest, &message.body, &system.message_id).map_err(Unusable::Corrupt)?;
    }
    crate::trace::restore(&system, &mut message.user_properties);
    body::decode(&mut message.body, system.body_encoding, &mut message.user_properties);
    Ok((topic, system))
}

fn malformed(operation: &'static str, what: &str) -> Unusable {
    Unusable::Malformed(MalformedAnswer { operation, what: what.to_owned() })
}

/// MD5 is checked; the spelling of CRC32 differs between clients, so it proves nothing, and no
/// server sends SHA-1.
fn check_digest(digest: &wire::Digest, body: &[u8], message_id: &str) -> Result<(), CorruptBody> {
    if digest.r#type() != wire::DigestType::Md5 {
        return Ok(());
    }
    let computed = Md5::digest(body);
    let mut expected = digest.checksum.as_bytes().chunks_exact(2);
    let same = digest.checksum.len() == 2 * computed.len()
        && computed.iter().zip(&mut expected).all(|(byte, pair)| {
            std::str::from_utf8(pair).ok().and_then(|pair| u8::from_str_radix(pair, 16).ok()) == Some(*byte)
        });
    if same { Ok(()) } else { Err(CorruptBody { message_id: message_id.to_owned(), digest: "MD5" }) }
}

fn millis(timestamp: &prost_types::Timestamp) -> u64 {
    let seconds = u64::try_from(timestamp.seconds).unwrap_or(0);
    let millis = u64::try_from(timestamp.nanos / 1_000_000).unwrap_or(0);
    seconds.saturating_mul(1000).saturating_add(millis)
}

/// Rounds up, so that a message is not delivered early.
fn millis_rounded_up(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

pub(crate) fn system_time(unix_ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(unix_ms)).unwrap_or(SystemTime::UNIX_EPOCH)
}

pub(crate) fn timestamp(now_ms: u64) -> prost_types::Timestamp {
    prost_types::Timestamp {
        seconds: i64::try_from(now_ms / 1000).unwrap_or(i64::MAX),
        nanos: i32::try_from(now_ms % 1000).unwrap_or(0) * 1_000_000,
    }
}

pub(crate) fn duration(duration: Duration) -> prost_types::Duration {
    prost_types::Duration {
        seconds: i64::try_from(duration.as_secs()).unwrap_or(i64::MAX),
        nanos: i32::try_from(duration.subsec_nanos()).unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delivered(body: &'static [u8], checksum: &str) -> wire::Message {
        wire::Message {
            topic: Some(wire::Resource { resource_namespace: String::new(), name: "t".to_owned() }),
            system_properties: Some(wire::SystemProperties {
                message_id: "id".to_owned(),
                receipt_handle: Some("h".to_owned()),
                body_digest: Some(wire::Digest {
                    r#type: wire::DigestType::Md5 as i32,
                    checksum: checksum.to_owned(),
                }),
                ..Default::default()
            }),
            body: Bytes::from_static(body),
            ..Default::default()
        }
    }

    #[test]
    fn a_delivery_time_is_rounded_up_and_never_overflows() {
        let at = |time| Message::new("t", "x").deliver_at_time(time).deliver_at;
        assert_eq!(at(SystemTime::UNIX_EPOCH + Duration::from_micros(1_500)), Some(UnixMillis(2)));
        assert_eq!(at(SystemTime::UNIX_EPOCH - Duration::from_secs(1)), Some(UnixMillis(0)));
        assert_eq!(Message::new("t", "x").delay(Duration::MAX).deliver_at, Some(UnixMillis(u64::MAX)));
    }

    #[test]
    fn a_body_is_accepted_only_with_its_own_md5() {
        let digest = "5EB63BBBE01EEED093CB22BB8F5ACDC3";
        assert!(ReceivedMessage::from_wire(delivered(b"hello world", digest), "g").is_ok());
        for (body, checksum) in
            [(b"hello worle" as &[u8], digest), (b"hello world", "5EB6"), (b"hello world", "")]
        {
            let refused = ReceivedMessage::from_wire(delivered(body, checksum), "g");
            assert!(matches!(refused, Err(Unusable::Corrupt(_))), "{checksum}");
        }
    }

    #[test]
    fn every_reader_gets_a_compressed_body_decompressed_or_marked() {
        let zlib = b"\x78\x9c\x2b\x48\xcc\x4c\x01\x00\x04\x1d\x01\x9f";
        for (stored, expected, mark) in
            [(&zlib[..], "paid", None), (&b"damaged"[..], "damaged", Some("gzip"))]
        {
            let checksum: String = Md5::digest(stored).iter().map(|byte| format!("{byte:02X}")).collect();
            let mut message = delivered(stored, &checksum);
            message.system_properties.as_mut().unwrap().set_body_encoding(wire::Encoding::Gzip);
            let received = ReceivedMessage::from_wire(message.clone(), "g").unwrap();
            let pulled = PulledMessage::from_wire(message.clone(), "g").unwrap();
            let (_, half) = ReceivedHalf::from_wire(message).unwrap();
            assert_eq!([received.body, pulled.body, half.body], [expected; 3]);
            assert_eq!(received.properties.get(body::ENCODING_PROPERTY).map(String::as_str), mark);
        }
    }
}
