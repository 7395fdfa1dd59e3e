//! Encodes the messages of a large send and reads its response, without allocating for each message.
//!
//! Both handle only the common case. The generated code handles the rest, and the tests compare the two.

use ledgermq_proto::fields::{self, Value, fields};
use ledgermq_proto::rocketmq as wire;
use ledgermq_proto::send_fields as field;
use prost::Message as _;

use crate::message::Message;

/// Writes normal messages of one topic into a `SendMessageRequest`.
pub(crate) struct PlainEncoder {
    /// The fields of a message before its body. The topic stays in it between messages.
    head: Vec<u8>,
    topic_bytes: usize,
    /// The system properties that all messages share.
    shared: Vec<u8>,
    nested: Vec<u8>,
}

impl PlainEncoder {
    /// `template` is a message without id, tag and keys, from which the others take their topic and system properties.
    pub fn new(template: wire::Message) -> Self {
        let mut head = Vec::new();
        fields::put_message(&mut head, field::TOPIC, &template.topic.unwrap_or_default());
        let shared = template.system_properties.unwrap_or_default().encode_to_vec();
        Self { topic_bytes: head.len(), head, shared, nested: Vec::new() }
    }

    pub fn supports(message: &Message) -> bool {
        matches!(
            message,
            Message {
                message_group: None,
                check_after: None,
                deliver_at: None,
                priority: None,
                lite_topic: None,
                ..
            }
        )
    }

    pub fn put(&mut self, out: &mut Vec<u8>, message: &Message, id: &str) {
        let Self { head, nested, .. } = self;
        head.truncate(self.topic_bytes);
        for (name, value) in &message.properties {
            nested.clear();
            put_text(nested, field::KEY, name);
            put_text(nested, field::VALUE, value);
            fields::put(head, field::USER_PROPERTIES, Value::Bytes(nested));
        }
        nested.clear();
        message.tag.iter().for_each(|tag| put_text(nested, field::TAG, tag));
        message.keys.iter().for_each(|key| put_text(nested, field::KEYS, key));
        put_text(nested, field::MESSAGE_ID, id);
        nested.extend_from_slice(&self.shared);
        fields::put(head, field::SYSTEM_PROPERTIES, Value::Bytes(nested));
        fields::put_prefix(head, field::BODY, message.body.len());

        fields::put_prefix(out, field::MESSAGES, head.len() + message.body.len());
        out.extend_from_slice(head);
        out.extend_from_slice(&message.body);
    }
}

fn put_text(out: &mut Vec<u8>, number: u64, text: &str) {
    fields::put(out, number, Value::Bytes(text.as_bytes()));
}

/// Returns entries that hold only the offsets, if the `SendMessageResponse` says that all `count` messages were
/// stored and none has a recall handle.
pub(crate) fn read_offsets(response: &[u8], count: usize) -> Option<Vec<wire::SendResultEntry>> {
    let mut response = fields(response);
    let (field::STATUS, Value::Bytes(ok)) = response.next()?? else { return None };
    if wire::Status::decode(ok).ok()?.code() != wire::Code::Ok {
        return None;
    }
    let mut entries = Vec::with_capacity(count);
    for _ in 0..count {
        let (field::ENTRIES, Value::Bytes(entry)) = response.next()?? else { return None };
        let mut offset = 0;
        for part in fields(entry) {
            match part? {
                (field::STATUS, Value::Bytes(status)) if status == ok => {}
                (field::RESULT_MESSAGE_ID | field::TRANSACTION_ID, Value::Bytes(_)) => {}
                (field::OFFSET, Value::Varint(value)) => offset = i64::try_from(value).ok()?,
                _ => return None,
            }
        }
        entries.push(wire::SendResultEntry { offset, ..Default::default() });
    }
    response.next().is_none().then_some(entries)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::message::timestamp;

    #[test]
    fn supported_messages_decode_as_the_generated_code_would_have_sent_them() {
        let to_wire = |message: Message, id: &str| {
            message.into_wire(
                id.to_owned(),
                "tenant",
                timestamp(1_234_567),
                "host",
                wire::MessageType::Normal,
            )
        };
        let plain = || Message::new("orders", "body");
        let messages = [
            plain().tag("paid").key("k1").key("").property("é", "v".repeat(200)).property("", ""),
            plain(),
            plain().tag(""),
            Message::new("orders", ""),
            Message::new("orders", vec![7; 20_000]),
            Message::tombstone("orders", "key"),
            plain().message_group("account"),
            plain().priority(0),
            plain().lite_topic("session"),
            plain().delay(Duration::from_secs(1)),
        ];
        let mut encoder = PlainEncoder::new(to_wire(plain(), ""));
        let (mut out, mut expected) = (Vec::new(), Vec::new());
        for message in messages.into_iter().filter(PlainEncoder::supports) {
            let id = format!("id-{}", expected.len());
            encoder.put(&mut out, &message, &id);
            expected.push(to_wire(message, &id));
        }
        assert_eq!(wire::SendMessageRequest::decode(&out[..]).unwrap().messages, expected);
        assert_eq!(expected.len(), 6);
    }

    #[test]
    fn only_a_complete_success_is_read_in_place() {
        let status = |code: wire::Code| Some(wire::Status { code: code.into(), message: "text".to_owned() });
        let entry = |offset| wire::SendResultEntry {
            status: status(wire::Code::Ok),
            message_id: "id".to_owned(),
            transaction_id: "id".to_owned(),
            offset,
            recall_handle: String::new(),
        };
        let stored =
            wire::SendMessageResponse { status: status(wire::Code::Ok), entries: vec![entry(300), entry(0)] };
        let encoded = stored.encode_to_vec();
        let offsets: Vec<_> = read_offsets(&encoded, 2).unwrap().iter().map(|entry| entry.offset).collect();
        assert_eq!(offsets, [300, 0]);
        assert_eq!((read_offsets(&encoded, 1), read_offsets(&encoded, 3)), (None, None));
        assert!((0..encoded.len()).all(|len| read_offsets(&encoded[..len], 2).is_none()));

        let is_read = |change: &dyn Fn(&mut wire::SendMessageResponse)| {
            let mut response = stored.clone();
            change(&mut response);
            read_offsets(&response.encode_to_vec(), 2).is_some()
        };
        assert!(!is_read(&|response| response.status = None));
        assert!(!is_read(&|response| response.entries[1].status = status(wire::Code::HaNotAvailable)));
        assert!(!is_read(&|response| response.entries[1].recall_handle = "handle".to_owned()));
        assert!(!is_read(&|response| response.entries[1].offset = -1));
        assert!(!is_read(&|response| {
            response.status = status(wire::Code::Forbidden);
            response.entries.iter_mut().for_each(|entry| entry.status = status(wire::Code::Forbidden));
        }));
    }
}
