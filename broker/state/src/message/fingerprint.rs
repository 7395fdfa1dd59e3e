//! What tells a repeated send from another message under the same id.
//!
//! SDKs make message ids of a machine's address, a process number, the second and a counter. Two containers
//! on one host's network, or two clones of a virtual machine, make equal ones, and neither may lose a message
//! for it. So a repeat has the id *and* the content of the first send:
//!
//! | Part of a message | Counts |
//! |---|---|
//! | body; of a gzip stream all but the time in its header, which some compressors write | yes |
//! | tag, keys, message group, lite topic, priority, user properties, headers in their order | yes |
//! | born time and host, trace context, queue, time of delivery | no: SDKs and edges may write them anew for each attempt |
//! | of an event, which has the property `ce_id`: `ce_` properties other than id, source, type and subject | not from [`EVENT_IDENTITY`](ledgermq_common::features::EVENT_IDENTITY) on: senders and forwarders write them anew |
//!
//! Part of what is persisted: the same message has the same fingerprint in every release.

use ledgermq_common::message::BodyEncoding;
use xxhash_rust::xxh3::Xxh3;

use super::fields::{Field, fields};
use super::properties::encode_to_vec;
use super::record::{NewMessage, Record, ToRecord as _};

const SEED: u64 = 0x7361_6d65_6e65_7373;
/// Where RFC 1952 puts the time.
const GZIP_TIME: std::ops::Range<usize> = 4..8;
/// Trace context, born host and time of delivery in [`MessageProperties`](crate::MessageProperties).
const WRITTEN_ANEW: [u64; 3] = [5, 6, 41];

/// Never 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Fingerprint {
    exact: u64,
    /// The same, unless the message is an event.
    essential: u64,
}

/// The name of a user property, without its prefix `ce_`.
fn event_attribute<'a>(field: &Field<'a>) -> Option<&'a [u8]> {
    let entry = (field.number == 1).then_some(field.content)?;
    fields(entry).next().filter(|name| name.number == 1)?.content.strip_prefix(b"ce_")
}

impl Fingerprint {
    pub(crate) fn of(properties: &[u8], encoding: BodyEncoding, body: &[u8]) -> Self {
        let mut is_event = false;
        let all =
            fields(properties).inspect(|field| is_event |= matches!(event_attribute(field), Some(b"id")));
        let exact = Self::digest(all, encoding, body);
        let essential = fields(properties).filter(|field| {
            matches!(event_attribute(field), None | Some(b"id" | b"source" | b"type" | b"subject"))
        });
        Self { exact, essential: if is_event { Self::digest(essential, encoding, body) } else { exact } }
    }

    fn digest<'a>(fields: impl Iterator<Item = Field<'a>>, encoding: BodyEncoding, body: &[u8]) -> u64 {
        let mut hash = Xxh3::with_seed(SEED);
        for field in fields.filter(|field| !WRITTEN_ANEW.contains(&field.number)) {
            hash.update(&field.number.to_le_bytes());
            hash.update(&(field.content.len() as u64).to_le_bytes());
            hash.update(field.content);
        }
        hash.update(&[encoding.number()]);
        match (encoding, body.get(..GZIP_TIME.start), body.get(GZIP_TIME.end..)) {
            (BodyEncoding::Gzip, Some(before), Some(behind)) => {
                hash.update(before);
                hash.update(behind);
            }
            _ => hash.update(body),
        }
        hash.digest().max(1)
    }

    pub(crate) fn get(self) -> u64 {
        self.exact
    }

    pub(crate) fn essential(self) -> u64 {
        self.essential
    }
}

impl Record<'_> {
    /// As every replica will find it in the log.
    pub fn fingerprint(&self) -> Fingerprint {
        let properties = encode_to_vec(self.properties);
        Fingerprint::of(&properties, self.body_encoding, self.body)
    }
}

impl NewMessage {
    pub fn fingerprint(&self) -> Fingerprint {
        self.record().fingerprint()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ledgermq_common::QueueId;
    use ledgermq_common::clock::UnixMillis;
    use ledgermq_common::headers::Header;

    use super::*;
    use ledgermq_common::message::{MessageProperties, MessageType};

    fn message() -> NewMessage {
        let user = [("customer".to_owned(), "7".to_owned()), ("shop".to_owned(), "A".to_owned())].into();
        NewMessage {
            queue: QueueId(3),
            id: "0102FC0000000100010B36AAAA00000000".to_owned(),
            message_type: MessageType::Normal,
            body_encoding: BodyEncoding::Identity,
            born_at: UnixMillis(5),
            properties: MessageProperties {
                user,
                tag: Some("paid".to_owned()),
                keys: vec!["order-1".to_owned()],
                ..MessageProperties::default()
            },
            body: Bytes::from_static(b"pay 10 to A"),
        }
    }

    #[test]
    fn what_is_written_anew_for_each_attempt_does_not_count() {
        let first = message();
        let mut again = message();
        again.queue = QueueId(9);
        again.born_at = UnixMillis(77);
        again.properties.born_host = "10.0.0.7:51234".to_owned();
        again.properties.trace_context = Some("00-4bf9-01".to_owned());
        again.properties.deliver_at_ms = Some(123_456);
        assert_eq!(again.fingerprint(), first.fingerprint());
    }

    #[test]
    fn everything_else_makes_another_message() {
        let changes: [fn(&mut NewMessage); 10] = [
            |message| message.properties.headers.push(Header { name: String::new(), value: None }),
            |message| message.properties.is_body_null = true,
            |message| message.body = Bytes::from_static(b"pay 99 to B"),
            |message| message.body_encoding = BodyEncoding::Gzip,
            |message| message.properties.tag = None,
            |message| message.properties.keys.push("order-2".to_owned()),
            |message| message.properties.message_group = Some("a".to_owned()),
            |message| message.properties.lite_topic = Some("a".to_owned()),
            |message| message.properties.priority = Some(1),
            |message| drop(message.properties.user.insert("shop".to_owned(), "B".to_owned())),
        ];
        for (number, change) in changes.into_iter().enumerate() {
            let mut other = message();
            change(&mut other);
            assert_ne!(other.fingerprint(), message().fingerprint(), "change {number}");
        }
    }

    #[test]
    fn the_time_in_a_gzip_header_does_not_count() {
        let gzip = |body: &'static [u8]| NewMessage {
            body_encoding: BodyEncoding::Gzip,
            body: Bytes::from_static(body),
            ..message()
        };
        let first = gzip(b"\x1f\x8b\x08\x00\x01\x02\x03\x04\x00\x03rest");
        assert_eq!(gzip(b"\x1f\x8b\x08\x00\x09\x08\x07\x06\x00\x03rest").fingerprint(), first.fingerprint());
        assert_ne!(gzip(b"\x1f\x8b\x08\x00\x01\x02\x03\x04\x00\x03REST").fingerprint(), first.fingerprint());
        assert_ne!(gzip(b"\x1f\x8b").fingerprint(), gzip(b"\x1f").fingerprint(), "too short for a header");
    }

    /// It is in the message-id window of every replica and of every snapshot.
    #[test]
    fn the_fingerprint_of_a_message_never_changes() {
        assert_eq!(message().fingerprint().get(), 16_680_746_439_284_249_274);
    }
}
