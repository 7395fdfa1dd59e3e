//! What clients of RocketMQ 4 send: every decoder of the remoting protocol takes every input.

use bytes::{Bytes, BytesMut};
use ledgermq_remoting::bodies::{
    AckBatch, AssignmentRequest, Assignments, Body, CheckFilter, ClusterInfo, ConsumerIds, Heartbeat,
    LockAnswer, LockRequest, RequestMode, TopicList, TopicRoute,
};
use ledgermq_remoting::codes::request;
use ledgermq_remoting::frame::{Frame, decode};
use ledgermq_remoting::headers::{
    AckRequest, EndTransactionRequest, Header, Names, PopRequest, PullRequest, SendBackRequest, SendRequest,
};
use ledgermq_remoting::record::{OffsetId, PopReceipt, Properties, Record, UniqueId, batch, records};

pub(crate) fn bytes(input: &[u8]) {
    frames(input);
    let all = Bytes::copy_from_slice(input);
    for record in records(all.clone()).map_while(Result::ok) {
        let mut out = BytesMut::new();
        // A record of the second layout may have a longer topic than clients can read.
        if record.encode(&mut out).is_ok() {
            let again: Result<Vec<_>, _> = records(out.freeze()).collect();
            assert_eq!(again, Ok(vec![record]));
        }
    }
    let views: Vec<_> = batch::views(input).collect();
    for (index, message) in batch::messages(all).map_while(Result::ok).enumerate() {
        assert_eq!(views[index].map(|view| (view.flag, view.body)), Some((message.flag, &message.body[..])));
        let mut out = BytesMut::new();
        message.encode(&mut out).expect("what was read fits");
        assert_eq!(batch::messages(out.freeze()).collect::<Vec<_>>(), [Ok(message)]);
    }
    body::<Heartbeat>(input);
    body::<ConsumerIds>(input);
    body::<LockRequest>(input);
    body::<LockAnswer>(input);
    body::<CheckFilter>(input);
    body::<AssignmentRequest>(input);
    body::<Assignments>(input);
    body::<RequestMode>(input);
    body::<AckBatch>(input);
    if let Ok(batch) = AckBatch::read(input) {
        for of_queue in batch.acks {
            let offsets = of_queue.offsets().into_iter().flatten();
            assert!(offsets.count() <= 8 * of_queue.consumed.len());
        }
    }
    body::<TopicRoute>(input);
    body::<ClusterInfo>(input);
    body::<TopicList>(input);
    if let Ok(text) = std::str::from_utf8(input) {
        texts(text);
    }
}

fn frames(input: &[u8]) {
    let mut buffer = BytesMut::from(input);
    while let Ok(Some(frame)) = decode(&mut buffer) {
        for names in [Names::Words, Names::Letters] {
            header::<SendRequest>(names, &frame);
        }
        header::<PullRequest>(Names::Words, &frame);
        header::<SendBackRequest>(Names::Words, &frame);
        header::<PopRequest>(Names::Words, &frame);
        header::<AckRequest>(Names::Words, &frame);
        header::<EndTransactionRequest>(Names::Words, &frame);
        let mut out = BytesMut::new();
        // A binary header may be too long for the limit when it is written as JSON.
        if frame.encode(&mut out).is_ok() {
            assert_eq!(decode(&mut out), Ok(Some(frame)));
        }
    }
}

fn header<H: Header + PartialEq + std::fmt::Debug>(names: Names, frame: &Frame) {
    let Ok(header) = H::read_as(names, &frame.ext) else { return };
    let mut ext = ledgermq_remoting::frame::Ext::default();
    header.write_as(names, &mut ext);
    assert_eq!(H::read_as(names, &ext), Ok(header));
}

fn body<B: Body + PartialEq + std::fmt::Debug>(input: &[u8]) {
    if let Ok(body) = B::read(input) {
        assert_eq!(B::read(&body.write()), Ok(body));
    }
}

fn texts(text: &str) {
    if let Ok(id) = text.parse::<OffsetId>() {
        assert_eq!(id.to_string().parse(), Ok(id));
    }
    if let Ok(id) = text.parse::<UniqueId>() {
        assert_eq!(id.to_string(), text.to_uppercase());
    }
    if let Ok(receipt) = text.parse::<PopReceipt>() {
        assert_eq!(receipt.to_string().parse(), Ok(receipt));
    }
    if let Ok(properties) = Properties::parse(text) {
        let mut again = Properties::default();
        for (name, value) in properties.iter() {
            again.set(name, value).expect("what was read can be written");
        }
        assert_eq!(again, properties);
    }
}

/// One of each: a request with a JSON header, one with a binary one, a record, a batch, bodies, texts.
pub(crate) fn samples() -> Vec<Vec<u8>> {
    let sent = SendRequest {
        producer_group: "billing".to_owned(),
        topic: "orders".to_owned(),
        default_topic: "TBW102".to_owned(),
        default_topic_queues: 4,
        properties: Some("KEYS\u{1}a b\u{2}UNIQ_KEY\u{1}7F000001\u{2}".to_owned()),
        is_batch: Some(false),
        ..SendRequest::default()
    };
    let mut frame = Frame::request(request::SEND_MESSAGE_V2, 7).with_body(&b"paid"[..]);
    sent.write_as(Names::Letters, &mut frame.ext);
    let mut json = BytesMut::new();
    frame.encode(&mut json).expect("a frame that fits");
    let binary = [
        &[0, 0, 0, 40, 1, 0, 0, 32][..],
        &[0, 10, 0, 1, 0x8b, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 0],
        &[0, 0, 0, 11, 0, 1, b'a', 0, 0, 0, 4, b't', b'e', b'x', b't'],
        b"body",
    ]
    .concat();

    let mut properties = Properties::default();
    properties.set(Properties::TAGS, "paid").expect("a property");
    let mut message = BytesMut::new();
    let of_batch = batch::BatchMessage { flag: 1, body: Bytes::from_static(b"x"), properties };
    of_batch.encode(&mut message).expect("a message that fits");
    let heartbeat = br#"{"clientID":"10.0.0.1@7","consumerDataSet":[{"groupName":"g","consumeType":1,"messageModel":"CLUSTERING","consumeFromWhere":0,"subscriptionDataSet":[{"topic":"t","subString":"a || b","subVersion":"5"}]}],"heartbeatFingerprint":0}"#;
    let route = br#"{"queueDatas":[{"brokerName":"b","readQueueNums":8,"writeQueueNums":8,"perm":6}],"brokerDatas":[{"cluster":"c","brokerName":"b","brokerAddrs":{"0":"10.0.0.1:10911"}}],"filterServerTable":{}}"#;
    vec![
        json.to_vec(),
        binary,
        a_record(),
        message.to_vec(),
        heartbeat.to_vec(),
        route.to_vec(),
        b"0 1700000000000 60000 999 0 group-1 3 7 handle".to_vec(),
        b"7F00000100002A9F0000000000000400".to_vec(),
        br#"{"brokerName":"b","acks":[{"c":"g","t":"t","r":"0","so":7,"q":3,"rq":1042,"pt":1700000000000,"it":60000,"b":"BQ=="}]}"#.to_vec(),
    ]
}

fn a_record() -> Vec<u8> {
    let host = std::net::SocketAddr::from(([10, 0, 0, 1], 10_911));
    let mut out = BytesMut::new();
    let record = Record {
        queue_id: 3,
        flag: 0,
        queue_offset: 42,
        physical_offset: 4_096,
        sys_flag: ledgermq_remoting::record::SysFlag(0),
        born_ms: 1_700_000_000_000,
        born_host: host,
        store_ms: 1_700_000_000_001,
        store_host: host,
        reconsume_times: 0,
        half_offset: 0,
        body: Bytes::from_static(b"paid"),
        topic: "orders".to_owned(),
        properties: Properties::default(),
    };
    record.encode(&mut out).expect("a record that fits");
    out.to_vec()
}
