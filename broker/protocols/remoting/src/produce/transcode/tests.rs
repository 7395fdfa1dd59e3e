use std::sync::Arc;

use bytes::{BufMut as _, Bytes};
use futures_util::FutureExt as _;
use ledgermq_common::message::MessageType;
use ledgermq_common::{QueueId, rocketmq_names};
use ledgermq_edge::produce::record_batches::packing;
use ledgermq_edge::request::{self, validate};

use super::*;
use crate::incoming::{Request, Sent, stored_body};
use crate::messages::Generation;

/// `=` and `;` stand for the two separators.
const USUAL: &str = "b=支付;KEYS=k1 k2;UNIQ_KEY=id-0;WAIT=true;TAGS=paid;a=1";

fn encoded(flag: i32, body: &[u8], properties: &str) -> Vec<u8> {
    let mut out = Vec::new();
    for number in [(22 + body.len() + properties.len()) as i32, 0, 0, flag, body.len() as i32] {
        out.put_i32(number);
    }
    out.put_slice(body);
    out.put_u16(properties.len() as u16);
    out.put_slice(properties.replace('=', "\u{1}").replace(';', "\u{2}").as_bytes());
    out
}

fn batch_after(mut first: Vec<u8>) -> Vec<u8> {
    first.extend((1..16).flat_map(|number| encoded(7, b"body", &format!("UNIQ_KEY=id-{number};"))));
    first
}

/// Returns whether the body is transcoded, and checks the result against the decoder.
fn transcodes_exactly(header: &SendRequest, body: &[u8]) -> bool {
    let Some(Transcoded { packer, ids }) = transcode(header, body) else { return false };
    let topic = rocketmq_names::topic("orders").unwrap();
    let request = Request {
        topic: &topic,
        topic_type: MessageType::Normal,
        queue: QueueId(2),
        cluster: "cluster",
        header,
        generation: Generation::Five,
        is_batch: true,
        is_dead_letter: false,
        peer: "127.0.0.1:1".parse().unwrap(),
        born_host: "host",
        opaque: 1,
        now: UnixMillis(5),
    };
    let mut messages = Vec::new();
    for (index, message) in batch::messages(Bytes::copy_from_slice(body)).enumerate() {
        let batch::BatchMessage { flag, body, properties } = message.unwrap();
        let body = stored_body(body, SysFlag(header.sys_flag)).now_or_never().unwrap().unwrap();
        let message = request.read(index, Sent { flag, properties, body }).unwrap();
        validate::message(index, &message).unwrap();
        messages.push(message);
    }
    assert!(messages.iter().map(|message| &message.id).eq(ids));
    let messages = Arc::new(messages);
    let send = request::SendRequest {
        topic: topic.clone(),
        messages,
        purpose: request::Purpose::STORE,
        is_joined: false,
    };
    assert!(packing::is_candidate(&send));
    let expected = packing::pack(&send, packing::identity(&send.messages), request.now).unwrap();
    assert_eq!(packer.finish(topic, Some(QueueId(2)), "host".to_owned()), Some(expected));
    true
}

#[test]
fn only_plain_batches_are_transcoded() {
    let header = || SendRequest { born_ms: 1_700_000_000_000, ..SendRequest::default() };
    let with = |more: &str| batch_after(encoded(7, b"body", &format!("{USUAL};{more}")));
    for more in ["", "c=x=y", "TAGS=again", "UNIQ_KEY=again", "CHECK_IMMUNITY_TIME_IN_SECONDS=5"] {
        assert!(transcodes_exactly(&header(), &with(more)), "{more}");
    }
    let too_long = format!("c={}", "x".repeat(PROPERTIES_BYTES_MAX));
    for more in [
        "DELAY=3",
        "TRAN_MSG=true",
        "WAIT=false",
        "KEYS=k3",
        "UNIQ_KEY= ",
        "a=2",
        "c=",
        "=c",
        "c",
        "__SHARDINGKEY=account",
        "LEDGERMQ_IDEMPOTENT=true",
        &too_long,
    ] {
        assert!(!transcodes_exactly(&header(), &with(more)), "{more}");
    }
    for first in [Vec::new(), encoded(8, b"body", USUAL), encoded(7, b"", USUAL), encoded(7, b"body", "a=1")]
    {
        assert!(!transcodes_exactly(&header(), &batch_after(first)));
    }
    assert!(transcodes_exactly(&SendRequest { sys_flag: SysFlag::SEVERAL_TAGS, ..header() }, &with("")));
    assert!(!transcodes_exactly(&SendRequest { sys_flag: SysFlag::COMPRESSED, ..header() }, &with("")));
    assert!(!transcodes_exactly(&SendRequest { reconsume_times: Some(1), ..header() }, &with("")));
}

#[test]
fn no_changed_byte_makes_the_transcoder_disagree_with_the_decoder() {
    let first = encoded(7, b"body", USUAL);
    let (original, mut transcoded) = (batch_after(first.clone()), 0);
    for at in 0..first.len() {
        for byte in 0..=u8::MAX {
            let mut changed = original.clone();
            changed[at] = byte;
            transcoded += usize::from(transcodes_exactly(&SendRequest::default(), &changed));
        }
    }
    assert!(transcoded > 1_000, "only {transcoded} batches were compared");
}
