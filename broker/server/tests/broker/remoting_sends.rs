//! Sends of RocketMQ 4 producers: which are retries, and that whatever RocketMQ stores is stored.

use bytes::{Bytes, BytesMut};
use ledgermq_proto::admin::CreateTopicRequest;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::rocketmq::MessageType;
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::headers::{PullRequest, SendAnswer, SendRequest};
use ledgermq_remoting::record::batch::BatchMessage;
use ledgermq_remoting::record::{OffsetId, Record, SysFlag};

use crate::remoting::{Wire, start};
use crate::remoting_messages::{
    Short, bodies, connect, from_queue, properties, pulled, stored, to_queue, zlib,
};
use crate::support::{Cluster, eventually, purge};

fn send(wire: &mut Wire, header: &SendRequest, body: impl Into<Bytes>) -> SendAnswer {
    stored(&wire.call_with(request::SEND_MESSAGE, header, body.into()))
}

/// A send of the message object `id`, `at_ms` after the first by the client's clock.
fn object(id: &str, at_ms: i64) -> SendRequest {
    let header = to_queue(0, &[("UNIQ_KEY", id)]);
    SendRequest { born_ms: header.born_ms + at_ms, ..header }
}

fn read(wire: &mut Wire, topic: &str, queue: i32, offset: i64) -> Vec<Record> {
    let sys_flag = PullRequest::HAS_SUBSCRIPTION;
    let pull = PullRequest { topic: topic.to_owned(), sys_flag, ..from_queue(queue, offset) };
    pulled(&wire.call(request::PULL_MESSAGE, &pull)).1
}

fn through(cluster: &Cluster, node: usize) -> Wire {
    Wire::connect(&cluster.nodes[node].config.listen.remoting)
}

fn batch(ids: impl IntoIterator<Item = String>) -> Bytes {
    let mut batch = BytesMut::new();
    for id in ids {
        let properties = properties(&[("UNIQ_KEY", &id)]);
        BatchMessage { flag: 0, body: id.into(), properties }.encode(&mut batch).expect("a batch");
    }
    batch.freeze()
}

#[test]
fn a_send_after_a_received_response_is_a_new_message() {
    let (cluster, _) = start(3, |_| {});
    let mut wire = connect(&cluster);
    for (at_ms, state) in (0..).zip(["on", "off", "on", "off", "on"]) {
        assert_eq!(send(&mut wire, &object("switch", at_ms), state).queue_offset, at_ms);
    }
    let records = read(&mut wire, "orders", 0, 0);
    assert_eq!(bodies(&records), ["on", "off", "on", "off", "on"]);
    assert_eq!(records[4].properties, records[0].properties, "consumers see no nonce");

    // Other producers of the process send the same object, through every node, and end in between.
    let offsets = [0, 0, 1, 2].into_iter().zip(0..).map(|(node, at_ms)| {
        send(&mut through(&cluster, node), &object("shared", at_ms), "marker").queue_offset
    });
    assert_eq!(offsets.collect::<Vec<_>>(), [5, 6, 7, 8]);

    let header = SendRequest { is_batch: Some(true), ..to_queue(1, &[]) };
    let of = |ids: [&str; 3]| batch(ids.map(str::to_owned));
    send(&mut wire, &header, of(["a", "b", "a"]));
    send(&mut wire, &header, of(["b", "c", "d"]));
    send(&mut connect(&cluster), &header, of(["e", "f", "d"]));
    assert_eq!(bodies(&read(&mut wire, "orders", 1, 0)), ["a", "b", "a", "b", "c", "d", "e", "f", "d"]);

    let idempotent = to_queue(2, &[("UNIQ_KEY", "once"), ("LEDGERMQ_IDEMPOTENT", "true")]);
    assert_eq!(send(&mut wire, &idempotent, "x"), send(&mut wire, &idempotent, "x"));
}

#[test]
fn a_retry_after_a_broken_connection_or_a_lost_node_is_stored_once() {
    let (mut cluster, _) = start(3, |_| {});
    // The survivor starts last, so its first probe finds the other node.
    let (survivor, victim) = (2, 0);
    let mut reader = through(&cluster, survivor);
    send(&mut reader, &object("first", 0), "first");
    // The client does not read the response, so closing resets the connection.
    let mut unread = |cluster: &Cluster, id: &'static str, offset| {
        let mut wire = through(cluster, victim);
        wire.send(request::SEND_MESSAGE, &object(id, 0), id);
        eventually("the message", || read(&mut reader, "orders", 0, offset).pop());
        wire.await_response();
        wire
    };
    drop(unread(&cluster, "reset", 1));
    let mut again = through(&cluster, victim);
    assert_eq!(send(&mut again, &object("reset", 500), "reset").queue_offset, 1);
    assert_eq!(
        send(&mut again, &object("reset", 501), "reset").queue_offset,
        2,
        "the retry had its response"
    );

    let _open = unread(&cluster, "lost", 3);
    cluster.nodes[victim].kill();
    let mut elsewhere = through(&cluster, survivor);
    assert_eq!(send(&mut elsewhere, &object("lost", 1_000), "lost").queue_offset, 3);
    let reused = send(&mut elsewhere, &object("reset", 1_000), "reset");
    assert_eq!(reused.queue_offset, 4, "this producer is known to reuse the object");
}

#[test]
fn a_retry_after_an_error_with_an_unknown_outcome_is_stored_once() {
    let (mut cluster, _) = start(3, |_| {});
    let leader = cluster.leader();
    let mut wire = through(&cluster, leader);
    send(&mut wire, &object("switch", 0), "on");
    let followers: Vec<_> = (0..3).filter(|node| *node != leader).collect();
    followers.iter().for_each(|node| cluster.nodes[*node].kill());
    // The entry stays in the leader's log, and is committed once a follower with a shorter log is back.
    let unknown = wire.call_with(request::SEND_MESSAGE, &object("switch", 1), "on".into());
    assert_eq!(unknown.code, response::SYSTEM_ERROR, "{:?}", unknown.remark);
    cluster.nodes[followers[0]].start();
    eventually("the retry to succeed", || {
        let retry = wire.call_with(request::SEND_MESSAGE, &object("switch", 2), "on".into());
        (retry.code == response::SUCCESS).then_some(())
    });
    assert_eq!(bodies(&read(&mut wire, "orders", 0, 0)), ["on", "on"]);
}

#[test]
fn a_transcoded_batch_is_stored_again_unless_it_is_a_retry() {
    let (cluster, _) = start(3, |_| {});
    let header = |at_ms| Short(SendRequest { is_batch: Some(true), ..object("batch", at_ms) });
    let rows = |name: &str| batch((0..20).map(|row| format!("{name}-{row}")));
    let send = |wire: &mut Wire, name: &str, at_ms| {
        stored(&wire.call_with(request::SEND_BATCH_MESSAGE, &header(at_ms), rows(name)))
    };
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut wire = through(&cluster, leader);
    let ids = send(&mut wire, "a", 0).message_id;
    let records = read(&mut wire, "orders", 0, 0);
    assert_eq!(bodies(&records), Vec::from_iter((0..20).map(|row| format!("a-{row}"))));
    let addresses = ids.split(',').map(|id| id.parse::<OffsetId>().expect("an id").physical_offset);
    assert!(addresses.eq(records.iter().map(|record| record.physical_offset)), "{ids}");
    assert_eq!(send(&mut wire, "a", 0).queue_offset, 20, "the same connection had its response");
    assert_eq!(send(&mut through(&cluster, follower), "a", 1).queue_offset, 40, "another producer");

    // The client does not read the response, so closing resets the connection.
    let mut broken = through(&cluster, follower);
    broken.send(request::SEND_BATCH_MESSAGE, &header(0), rows("b"));
    broken.await_response();
    drop(broken);
    assert_eq!(send(&mut through(&cluster, follower), "b", 500).queue_offset, 60, "a retry");
    assert_eq!(send(&mut wire, "c", 501).queue_offset, 80);
}

#[test]
fn large_batches_bodies_and_properties_are_stored_and_delivered() {
    let (cluster, _) = start(3, |_| {});
    let mut wire = connect(&cluster);
    let header = SendRequest { is_batch: Some(true), ..to_queue(0, &[]) };
    let ids = send(&mut wire, &header, batch((0..5_000).map(|row| row.to_string()))).message_id;
    assert_eq!(ids.split(',').count(), 5_000);
    assert_eq!(bodies(&read(&mut wire, "orders", 0, 4_999)), ["4999"]);

    let compressed = zlib(&vec![b'x'; 6_000_000]);
    let sys_flag = SysFlag::COMPRESSED | SysFlag::ZLIB;
    send(&mut wire, &SendRequest { sys_flag, ..to_queue(1, &[]) }, compressed.clone());
    let record = read(&mut wire, "orders", 1, 0).remove(0);
    assert_eq!((record.sys_flag.0, record.body), (sys_flag, compressed));

    let stack = "x".repeat(32_730);
    send(&mut wire, &to_queue(2, &[("UNIQ_KEY", "long"), ("DELAY", "-1"), ("stack", &stack)]), "failed");
    let record = read(&mut wire, "orders", 2, 0).remove(0);
    assert_eq!(
        (record.properties.get("stack"), record.properties.get("DELAY")),
        (Some(&stack[..]), Some("-1"))
    );
}

#[test]
fn a_new_topic_has_the_queues_that_its_producer_asks_for_up_to_the_default() {
    let (cluster, _) = start(3, |config| config.topics.default_queues = 8);
    let mut wire = connect(&cluster);
    for (topic, asked, expected) in [("few", 2, 2), ("many", 16, 8)] {
        let header = SendRequest { topic: topic.to_owned(), default_topic_queues: asked, ..to_queue(0, &[]) };
        send(&mut wire, &header, "x");
        let created = cluster.nodes[cluster.leader()].hosted().state().topic(topic).expect("the topic");
        assert_eq!(created.settings.queues, expected);
    }
}

#[test]
fn topics_of_every_type_take_plain_and_delayed_messages_with_the_configured_levels() {
    let (cluster, _) = start(1, |config| config.topics.delay_levels = "1d 1s".to_owned());
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut wire = through(&cluster, 0);
    let types = [MessageType::Fifo, MessageType::Delay, MessageType::Transaction, MessageType::Priority];
    for of in types {
        let name = of.as_str_name().to_owned();
        let create = CreateTopicRequest {
            name: name.clone(),
            queues: 2,
            message_type: of as i32,
            ..Default::default()
        };
        runtime.block_on(async {
            let address = format!("http://{}", cluster.nodes[0].client_addr());
            let channel =
                tonic::transport::Endpoint::from_shared(address).expect("an address").connect_lazy();
            AdminClient::new(channel).create_topic(create).await.expect("created");
        });
        for (body, level) in [("tomorrow", "1"), ("soon", "9"), ("now", "0")] {
            send(&mut wire, &SendRequest { topic: name.clone(), ..to_queue(1, &[("DELAY", level)]) }, body);
        }
    }
    for of in types {
        let mut records = eventually("the delayed message", || {
            Some(read(&mut wire, of.as_str_name(), 1, 0)).filter(|records| records.len() >= 2)
        });
        records.sort_by_key(|record| record.body.clone());
        assert_eq!(bodies(&records), ["now", "soon"], "{of:?}");
        assert_eq!(records[1].properties.get("DELAY"), Some("2"), "a level above the last is the last");
    }
}

#[test]
fn an_idempotent_send_is_stored_again_once_after_a_purge() {
    let (cluster, _) = start(3, |_| {});
    let mut wire = connect(&cluster);
    let header = to_queue(0, &[("UNIQ_KEY", "payment"), ("LEDGERMQ_IDEMPOTENT", "true")]);
    assert_eq!(send(&mut wire, &header, "paid").queue_offset, 0);
    let original = read(&mut wire, "orders", 0, 0);
    tokio::runtime::Runtime::new().expect("a runtime").block_on(purge(&cluster, 0, "orders"));
    assert_eq!([(); 2].map(|()| send(&mut wire, &header, "paid").queue_offset), [1, 1]);
    let copies = read(&mut wire, "orders", 0, 1);
    assert_eq!(bodies(&copies), ["paid"]);
    assert_eq!(copies[0].properties, original[0].properties);
}
