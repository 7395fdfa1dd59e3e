use ledgermq_common::QueueId;
use ledgermq_edge::request::wire::protobuf::{resource, timestamp};
use ledgermq_edge::request::{Stored, StoredAs};
use ledgermq_proto::rocketmq::{self as pb, SendMessageRequest, SendMessageResponse, SystemProperties};

use super::*;
use crate::fuzzing::transcodes_exactly;

fn message(number: usize) -> pb::Message {
    let system = SystemProperties {
        tag: Some("paid".to_owned()),
        keys: (0..number % 3).map(|key| format!("order-{number}-{key}")).collect(),
        message_id: format!("id-{number}"),
        body_encoding: pb::Encoding::Identity.into(),
        message_type: pb::MessageType::Normal.into(),
        born_timestamp: Some(timestamp(UnixMillis(1_600_000_000_123 + number as u64))),
        born_host: "host".to_owned(),
        queue_id: 3,
        trace_context: Some("trace".to_owned()),
        ..SystemProperties::default()
    };
    pb::Message {
        topic: Some(resource("orders")),
        user_properties: [("a", "支付"), ("b", "")].map(|(name, value)| (name.into(), value.into())).into(),
        system_properties: Some(system),
        body: format!("body {number}").into(),
    }
}

fn system(message: &mut pb::Message) -> &mut SystemProperties {
    message.system_properties.as_mut().unwrap()
}

fn request(count: usize, change: impl FnOnce(&mut [pb::Message])) -> Vec<u8> {
    let mut messages: Vec<_> = (0..count).map(message).collect();
    change(&mut messages);
    SendMessageRequest { messages }.encode_to_vec()
}

#[test]
fn plain_batches_are_transcoded_within_the_limits_on_their_length() {
    for (count, expected) in [(15, false), (16, true), (1024, true), (1025, false)] {
        assert_eq!(transcodes_exactly(&request(count, |_| {})), expected, "{count} messages");
    }
    let only_id = |message: &mut pb::Message| {
        let message_id = system(message).message_id.clone();
        *system(message) = SystemProperties { message_id, tag: Some(String::new()), ..Default::default() };
    };
    assert!(transcodes_exactly(&request(16, |all| all.iter_mut().for_each(only_id))));
}

#[test]
fn an_invalid_or_special_message_leaves_the_batch_to_the_decoder() {
    let changes: &[fn(&mut pb::Message)] = &[
        |it| it.body.clear(),
        |it| it.body = vec![0; 4 * 1024 * 1024 + 1].into(),
        |it| it.topic = Some(resource("other")),
        |it| it.system_properties = None,
        |it| it.user_properties.extend([("DELAY".into(), "3".into())]),
        |it| it.user_properties.extend([("TAGS".into(), "x".into())]),
        |it| it.user_properties.extend([("large".into(), "x".repeat(70_000))]),
        |it| it.user_properties.extend((0..200).map(|name| (name.to_string(), String::new()))),
        |it| system(it).message_id = " ".into(),
        |it| system(it).message_id = "x".repeat(1_000),
        |it| system(it).tag = Some(" paid".into()),
        |it| system(it).keys = vec!["two words".into()],
        |it| system(it).trace_context = Some("x".repeat(1_025)),
        |it| system(it).born_host = "other".into(),
        |it| system(it).body_encoding = pb::Encoding::Gzip.into(),
        |it| system(it).message_type = pb::MessageType::Transaction.into(),
        |it| system(it).message_group = Some("account".into()),
        |it| system(it).delivery_timestamp = Some(timestamp(UnixMillis(1))),
        |it| system(it).priority = Some(0),
        |it| system(it).lite_topic = Some("lite".into()),
    ];
    for (number, change) in changes.iter().enumerate() {
        assert!(!transcodes_exactly(&request(1024, |all| change(&mut all[7]))), "change {number}");
    }
    let in_all: &[fn(&mut pb::Message)] = &[
        |it| it.topic = Some(resource("two words")),
        |it| it.user_properties.extend([("\u{1}hidden".into(), "x".into())]),
        |it| system(it).born_host = "x".repeat(256),
    ];
    for (number, change) in in_all.iter().enumerate() {
        assert!(!transcodes_exactly(&request(16, |all| all.iter_mut().for_each(change))), "change {number}");
    }
}

#[test]
fn no_changed_byte_makes_the_transcoder_disagree_with_the_decoder() {
    let original = request(16, |all| all.swap(0, 2));
    let mut transcoded = 0;
    for at in 0..message(2).encoded_len() + 3 {
        for byte in 0..=u8::MAX {
            let mut changed = original.clone();
            changed[at] = byte;
            transcoded += usize::from(transcodes_exactly(&changed));
        }
    }
    assert!(transcoded > 1_000, "only {transcoded} requests were compared");
}

#[test]
fn the_response_is_that_of_a_decoded_send() {
    let long = "x".repeat(100);
    let ids = ["first", long.as_str()];
    let entry = |(id, offset): (&&str, u64)| {
        let place = StoredAs::Queue { queue: Some(QueueId(0)), offset: QueueOffset(offset) };
        crate::send::result(Stored { place, is_repeat: false, physical: None }, (*id).to_owned())
    };
    let expected =
        SendMessageResponse { status: Some(ok()), entries: ids.iter().zip(127..).map(entry).collect() };
    assert_eq!(response(&ids, QueueOffset(127)), ledgermq_proto::framing::framed(&expected));
}
