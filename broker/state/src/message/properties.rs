//! The properties of a message as they lie in its record: protobuf, so that a field more is no new format.
//!
//! | Number | Field | Type |
//! |---|---|---|
//! | 1 | `user` | map of text to text, sorted |
//! | 2 | `tag` | optional text |
//! | 3 | `keys` | any number of texts |
//! | 4 | `message_group` | optional text |
//! | 5 | `trace_context` | optional text |
//! | 6 | `born_host` | text, left out if empty |
//! | 41 | `deliver_at_ms` | optional number |
//! | 60 | `priority` | optional number, signed |
//! | 61 | `lite_topic` | optional text |
//! | 62 | `headers` | any number of messages: 1 the name, 2 the optional value |
//! | 63 | `is_body_null` | 1, left out otherwise |
//!
//! A new field gets a new number. Written from the message where it is, without a copy; read by prost.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};
use ledgermq_common::headers::Header;
use ledgermq_common::message::MessageProperties;
use prost::{DecodeError, Message as _};

/// `deliver_at_ms` takes the place of the one in `properties`.
pub(super) fn encoded_len(properties: &MessageProperties, deliver_at_ms: Option<u64>) -> usize {
    written(properties, deliver_at_ms).map(Written::bytes).sum()
}

pub(super) fn encode(properties: &MessageProperties, deliver_at_ms: Option<u64>, out: &mut impl BufMut) {
    written(properties, deliver_at_ms).for_each(|field| field.put(out));
}

pub(crate) fn encode_to_vec(properties: &MessageProperties) -> Vec<u8> {
    let mut out = Vec::with_capacity(encoded_len(properties, properties.deliver_at_ms));
    encode(properties, properties.deliver_at_ms, &mut out);
    out
}

pub(super) fn decode(encoded: Bytes) -> Result<MessageProperties, DecodeError> {
    let read = Properties::decode(encoded)?;
    Ok(MessageProperties {
        user: read.user,
        tag: read.tag,
        keys: read.keys,
        message_group: read.message_group,
        trace_context: read.trace_context,
        born_host: read.born_host,
        deliver_at_ms: read.deliver_at_ms,
        priority: read.priority,
        lite_topic: read.lite_topic,
        headers: read
            .headers
            .into_iter()
            .map(|StoredHeader { name, value }| Header { name, value })
            .collect(),
        is_body_null: read.is_body_null,
    })
}

#[derive(Clone, PartialEq, prost::Message)]
struct Properties {
    #[prost(btree_map = "string, string", tag = "1")]
    user: BTreeMap<String, String>,
    #[prost(string, optional, tag = "2")]
    tag: Option<String>,
    #[prost(string, repeated, tag = "3")]
    keys: Vec<String>,
    #[prost(string, optional, tag = "4")]
    message_group: Option<String>,
    #[prost(string, optional, tag = "5")]
    trace_context: Option<String>,
    #[prost(string, tag = "6")]
    born_host: String,
    #[prost(uint64, optional, tag = "41")]
    deliver_at_ms: Option<u64>,
    #[prost(int32, optional, tag = "60")]
    priority: Option<i32>,
    #[prost(string, optional, tag = "61")]
    lite_topic: Option<String>,
    #[prost(message, repeated, tag = "62")]
    headers: Vec<StoredHeader>,
    #[prost(bool, tag = "63")]
    is_body_null: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StoredHeader {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "bytes", optional, tag = "2")]
    value: Option<Bytes>,
}

/// A field and its number.
#[derive(Clone, Copy)]
enum Written<'a> {
    Bytes(u64, &'a [u8]),
    Number(u64, u64),
    /// A message with a name as field 1, left out if empty, and an optional value as field 2.
    Entry(u64, &'a str, Option<&'a [u8]>),
}

/// In the order of their numbers.
fn written(properties: &MessageProperties, deliver_at_ms: Option<u64>) -> impl Iterator<Item = Written<'_>> {
    let born_host = Some(&properties.born_host).filter(|host| !host.is_empty());
    // A negative number takes ten bytes, as protobuf has it.
    let priority = properties.priority.map(|priority| i64::from(priority).cast_unsigned());
    // A map leaves out an empty value.
    let user = properties.user.iter();
    let user =
        user.map(|(key, value)| Written::Entry(1, key, (!value.is_empty()).then_some(value.as_bytes())));
    user.chain(properties.tag.iter().map(|text| Written::Bytes(2, text.as_bytes())))
        .chain(properties.keys.iter().map(|text| Written::Bytes(3, text.as_bytes())))
        .chain(properties.message_group.iter().map(|text| Written::Bytes(4, text.as_bytes())))
        .chain(properties.trace_context.iter().map(|text| Written::Bytes(5, text.as_bytes())))
        .chain(born_host.into_iter().map(|text| Written::Bytes(6, text.as_bytes())))
        .chain(deliver_at_ms.into_iter().map(|at_ms| Written::Number(41, at_ms)))
        .chain(priority.into_iter().map(|priority| Written::Number(60, priority)))
        .chain(properties.lite_topic.iter().map(|text| Written::Bytes(61, text.as_bytes())))
        .chain(
            properties.headers.iter().map(|header| Written::Entry(62, &header.name, header.value.as_deref())),
        )
        .chain(properties.is_body_null.then_some(Written::Number(63, 1)))
}

/// The wire types of protobuf.
pub(crate) const NUMBER: u64 = 0;
const BYTES: u64 = 2;

impl Written<'_> {
    fn bytes(self) -> usize {
        match self {
            Self::Bytes(number, text) => {
                varint_bytes(number << 3) + varint_bytes(text.len() as u64) + text.len()
            }
            Self::Number(number, value) => varint_bytes(number << 3) + varint_bytes(value),
            Self::Entry(number, key, value) => {
                let bytes = entry_bytes(key, value);
                varint_bytes(number << 3) + varint_bytes(bytes as u64) + bytes
            }
        }
    }

    fn put(self, out: &mut impl BufMut) {
        match self {
            Self::Bytes(number, text) => {
                put_varint(out, (number << 3) | BYTES);
                put_varint(out, text.len() as u64);
                out.put_slice(text);
            }
            Self::Number(number, value) => {
                put_varint(out, (number << 3) | NUMBER);
                put_varint(out, value);
            }
            Self::Entry(number, key, value) => {
                put_varint(out, (number << 3) | BYTES);
                put_varint(out, entry_bytes(key, value) as u64);
                in_entry(key, value).for_each(|text| text.put(out));
            }
        }
    }
}

fn in_entry<'a>(key: &'a str, value: Option<&'a [u8]>) -> impl Iterator<Item = Written<'a>> {
    let key = (!key.is_empty()).then_some(Written::Bytes(1, key.as_bytes()));
    key.into_iter().chain(value.map(|value| Written::Bytes(2, value)))
}

fn entry_bytes(key: &str, value: Option<&[u8]>) -> usize {
    in_entry(key, value).map(Written::bytes).sum()
}

fn put_varint(out: &mut impl BufMut, mut value: u64) {
    while value >= 0x80 {
        out.put_u8((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

fn varint_bytes(value: u64) -> usize {
    // At least one, and one for each further 7 bits.
    ((64 - (value | 1).leading_zeros()) as usize).div_ceil(7)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn what_is_written_is_what_prost_writes_and_reads(
            user in proptest::collection::btree_map("[a-zé]{0,9}", "[a-z]{0,200}", 0..5),
            tag in proptest::option::of("[a-z]{0,5}"),
            keys in proptest::collection::vec("[a-zé ]{0,200}", 0..4),
            message_group in proptest::option::of("[a-z]{0,5}"),
            trace_context in proptest::option::of("[a-z]{0,5}"),
            born_host in "[a-z]{0,5}",
            deliver_at_ms in proptest::option::of(any::<u64>()),
            priority in proptest::option::of(any::<i32>()),
            lite_topic in proptest::option::of("[a-z]{0,5}"),
            headers in proptest::collection::vec(
                ("[aé]{0,2}", proptest::option::of(proptest::collection::vec(any::<u8>(), 0..200))), 0..4),
            is_body_null: bool,
        ) {
            let headers = headers.into_iter().map(|(name, value)| StoredHeader { name, value: value.map(Bytes::from) });
            let fields = Properties {
                user, tag, keys, message_group, trace_context, born_host, deliver_at_ms, priority, lite_topic,
                headers: headers.collect(), is_body_null,
            };
            let by_prost = fields.encode_to_vec();
            let properties = decode(by_prost.clone().into()).expect("properties");
            prop_assert_eq!(encoded_len(&properties, deliver_at_ms), by_prost.len());
            prop_assert_eq!(encode_to_vec(&properties), by_prost);
        }
    }
}
