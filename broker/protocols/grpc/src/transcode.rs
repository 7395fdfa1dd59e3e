//! Converts an encoded `SendMessageRequest` to a record batch without decoding its messages (ADR 0065).
//!
//! The result is the batch that decoding, validating and packing the request would give. For a request that is
//! invalid, or has a field that is not listed here, there is no result, and [`crate::send`] handles it.

#[cfg(test)]
mod tests;

use std::net::SocketAddr;

use bytes::Bytes;
use ledgermq_common::NameRules;
use ledgermq_common::QueueOffset;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::{COMMAND_BYTES_MAX, SEND_BATCH_MESSAGES_MAX};
use ledgermq_edge::produce::record_batches::packing::is_worth_packing;
use ledgermq_edge::produce::record_batches::{Packer, PlainMessage};
use ledgermq_edge::request::records::NewBatch;
use ledgermq_edge::request::wire::protobuf::{ok, read_timestamp};
use ledgermq_proto::fields::{self, Value, fields};
use ledgermq_proto::framing::framed_with;
use ledgermq_proto::rocketmq::Resource;
use ledgermq_proto::send_fields as field;
use prost::Message as _;

use crate::validate;

/// The size of a result besides its two ids, at most.
const RESULT_OVERHEAD_BYTES: usize = 32;

pub(crate) struct Transcoded<'a> {
    pub batch: NewBatch,
    pub ids: Vec<&'a str>,
}

/// The fields that must be equal in all messages.
#[derive(Clone, Copy, Default, PartialEq)]
struct Shared<'a> {
    topic: Option<&'a [u8]>,
    born_host: Option<&'a [u8]>,
}

/// Returns the number of messages, if their number and size suit a batch.
pub(crate) fn batch_len(request: &[u8]) -> Option<usize> {
    let count = fields(request).take(SEND_BATCH_MESSAGES_MAX + 1).count();
    (count <= SEND_BATCH_MESSAGES_MAX && is_worth_packing(count, request.len())).then_some(count)
}

pub(crate) fn transcode(request: &[u8], peer: Option<SocketAddr>, now: UnixMillis) -> Option<Transcoded<'_>> {
    let mut ids = Vec::with_capacity(batch_len(request)?);
    let mut packer = Packer::with_capacity(request.len());
    let (mut message, mut first, mut command_bytes) = (PlainMessage::default(), None, 0);
    for entry in fields(request) {
        let (field::MESSAGES, Value::Bytes(encoded)) = entry? else { return None };
        message.reset(now);
        let shared = read_message(encoded, &mut message)?;
        if *first.get_or_insert(shared) != shared {
            return None;
        }
        command_bytes += validate::plain_message(&message, shared.born_host.map_or(0, <[u8]>::len))?;
        packer.push(&mut message)?;
        ids.push(message.id);
    }
    let first = first.filter(|_| command_bytes <= COMMAND_BYTES_MAX)?;
    let topic = validate::topic(NameRules::RocketMq, Some(&Resource::decode(first.topic?).ok()?)).ok()?;
    let born_host = match (text(first.born_host.unwrap_or_default())?, peer) {
        ("", Some(peer)) => peer.to_string(),
        (given, _) => given.to_owned(),
    };
    Some(Transcoded { batch: packer.finish(topic, None, born_host)?, ids })
}

/// Protobuf merges the occurrences of an embedded message, so each is accepted only once.
fn read_message<'a>(encoded: &'a [u8], message: &mut PlainMessage<'a>) -> Option<Shared<'a>> {
    let (mut shared, mut system, mut born) = (Shared::default(), None, None);
    for entry in fields(encoded) {
        let (number, Value::Bytes(bytes)) = entry? else { return None };
        match number {
            field::TOPIC if shared.topic.is_none() => shared.topic = Some(bytes),
            field::USER_PROPERTIES => message.user.push(read_property(bytes)?),
            field::SYSTEM_PROPERTIES if system.is_none() => system = Some(bytes),
            field::BODY => message.body = bytes,
            _ => return None,
        }
    }
    for entry in fields(system?) {
        match entry? {
            (field::TAG, Value::Bytes(tag)) => message.tag = Some(text(tag)?).filter(|tag| !tag.is_empty()),
            (field::KEYS, Value::Bytes(key)) => message.keys.push(text(key)?),
            (field::MESSAGE_ID, Value::Bytes(id)) => message.id = text(id)?,
            (field::BORN_TIMESTAMP, Value::Bytes(at)) if born.is_none() => born = Some(at),
            (field::BORN_HOST, Value::Bytes(host)) if shared.born_host.is_none() => {
                shared.born_host = Some(host)
            }
            (field::TRACE_CONTEXT, Value::Bytes(context)) => message.trace_context = Some(text(context)?),
            // Unspecified, or IDENTITY and NORMAL. The leader chooses the queue.
            (field::BODY_ENCODING | field::MESSAGE_TYPE, Value::Varint(0 | 1))
            | (field::QUEUE_ID, Value::Varint(_)) => {}
            _ => return None,
        }
    }
    if let Some(born) = born {
        message.born_at = read_timestamp(&prost_types::Timestamp::decode(born).ok()?)?;
    }
    // A tag is stored without surrounding white space.
    message.tag.is_none_or(|tag| tag.trim().len() == tag.len()).then_some(shared)
}

fn read_property(encoded: &[u8]) -> Option<(&str, &str)> {
    let (mut name, mut value) = ("", "");
    for entry in fields(encoded) {
        match entry? {
            (field::KEY, Value::Bytes(bytes)) => name = text(bytes)?,
            (field::VALUE, Value::Bytes(bytes)) => value = text(bytes)?,
            _ => return None,
        }
    }
    Some((name, value))
}

fn text(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok()
}

/// The framed `SendMessageResponse` for a stored batch. Its entries are those of [`crate::send::result`].
pub(crate) fn response(ids: &[&str], first: QueueOffset) -> Bytes {
    let mut entry = Vec::new();
    fields::put_message(&mut entry, field::STATUS, &ok());
    let status_bytes = entry.len();
    let capacity = ids.iter().map(|id| 2 * id.len() + RESULT_OVERHEAD_BYTES).sum();
    framed_with(capacity, |out| {
        out.extend_from_slice(&entry);
        for (id, offset) in ids.iter().zip(first.get()..) {
            entry.truncate(status_bytes);
            fields::put(&mut entry, field::RESULT_MESSAGE_ID, Value::Bytes(id.as_bytes()));
            fields::put(&mut entry, field::TRANSACTION_ID, Value::Bytes(id.as_bytes()));
            fields::put(&mut entry, field::OFFSET, Value::Varint(offset));
            fields::put(out, field::ENTRIES, Value::Bytes(&entry));
        }
    })
}
