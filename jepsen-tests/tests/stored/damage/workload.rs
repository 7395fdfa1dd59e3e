//! The data of the sweep, and its readers. A read may fail and is then retried, but must never return other data.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::Result;
use ledgermq_cluster::{Member, http_get};
use ledgermq_kafka::ErrorCode;
use ledgermq_mqtt::{Ack, Packet, Publish, Qos};
use ledgermq_records::{BatchBuilder, Codec};
use ledgermq_remoting::codes::request::PULL_MESSAGE;
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{PullAnswer, PullRequest};
use ledgermq_remoting::record::records;
use ledgermq_remoting_client::cluster::Cluster;
use serde_json::Value;

use crate::kafka::{Client, TIMESTAMP, batch, batches_of, fetch_request, records_of};
use crate::mqtt::{Mqtt, message, transient};
use crate::support::{Brokers, NODES, PATIENCE, eventually, list, sorted, text, utf8};

const KEYS: usize = 30;
const TIMERS: usize = 5;
/// With more than 4,096 changed records, a checkpoint uses record files. A snapshot may divide them in two.
const RETAINED: u16 = 8_400;

/// Long enough that most of the log's used bytes belong to messages that are read.
fn value(key: usize) -> String {
    format!("balance-{key:03};").repeat(800)
}

fn put(client: &mut Client, topic: &str, keys: Range<usize>, value: fn(usize) -> String) {
    let mut builder = BatchBuilder::with_capacity(0);
    for (delta, key) in (0..).zip(keys) {
        let (key, value) = (format!("key-{key}"), value(key));
        builder.push(delta, TIMESTAMP, Some(key.as_bytes()), Some(value.as_bytes()), std::iter::empty());
    }
    client.append(topic, 0, &builder.finish(Codec::None).0);
}

fn fill(client: &mut Client, megabytes: usize) {
    for number in 0..megabytes {
        client.append("bulk", 0, &batch(&[vec![0; 1_000_000 + number]], Codec::None));
    }
}

/// Leaves files of every kind. The first segment has only messages of `bulk`.
pub fn write(brokers: &Brokers) -> Result<()> {
    for topic in ["bulk", "orders", "table", "later --type delay"] {
        brokers.run(&format!("admin topic create {topic} --queues 1"));
    }
    let node = brokers.node(NODES[0])?;
    let mut client = Client::of(&node);
    fill(&mut client, 40);
    brokers.run(&format!("send --topic later --body timer --delay 20h --count {TIMERS}"));
    put(&mut client, "table", 0..KEYS, |_| "obsolete".to_owned());
    for topic in ["orders", "table"] {
        put(&mut client, topic, 0..KEYS - 5, value);
        for key in KEYS - 5..KEYS {
            brokers.run(&format!("send --topic {topic} --key key-{key} --body {}", value(key)));
        }
    }
    brokers.run("admin topic set table cleanup.policy=compact max.compaction.lag.ms=100 segment.ms=100");
    await_compaction(brokers, NODES[0]);
    fill(&mut client, 5);
    let mut device = Mqtt::connect(&node, &transient("writer"));
    // More entries than the purge margin, so that expiry deletes the first segment.
    for ids in Vec::from_iter(1..=RETAINED).chunks(8) {
        let publish =
            |id: &u16| message(&format!("s/{}/{id}", id % 100), id.to_string(), Qos::AtLeastOnce, *id);
        device.send_all(ids.iter().map(|id| Packet::Publish(Publish { retain: true, ..publish(id) })));
        ids.iter().for_each(|id| assert_eq!(device.next(), Some(Packet::PubAck(Ack::new(*id)))));
    }
    Ok(())
}

fn retry(brokers: &Brokers, words: &str) -> String {
    eventually(words, || {
        let output = brokers.command(words).output().expect("the command starts");
        if !output.status.success() {
            eprint!("{words:.60}: {}", String::from_utf8_lossy(&output.stderr));
        }
        utf8(output.status.success().then_some(&output.stdout))
    })
}

/// Compacts, expires and backs up.
pub fn maintain(brokers: &Brokers, member: Member) -> Result<()> {
    retry(brokers, &format!("send --topic table --key key-0 --body {}", value(0)));
    await_compaction(brokers, member);
    retry(brokers, "admin topic set bulk --retention 1s");
    let mut client = Client::of(&brokers.node(member)?);
    eventually("expiry", || (client.offset("bulk", 0, -2).offset > 0).then_some(()));
    retry(brokers, "admin backup --to backup");
    brokers.run("restore --from backup --check");
    Ok(())
}

fn await_compaction(brokers: &Brokers, member: Member) {
    eventually("compaction", || fetch(brokers, member, "table").filter(|records| records.len() <= KEYS));
}

fn fetch(brokers: &Brokers, member: Member, topic: &str) -> Option<Vec<(String, String)>> {
    let (mut client, mut found, mut from) = (Client::of(&brokers.node(member).ok()?), Vec::new(), 0);
    loop {
        let data = client.fetch(&fetch_request(topic, &[(0, from)], 1_000)).remove(0);
        if data.error_code != ErrorCode::NONE {
            return None;
        }
        let text = |bytes: Option<Vec<u8>>| utf8(bytes.as_deref()).unwrap_or_default();
        let records = records_of(&data).into_iter().filter(|record| record.offset >= from);
        found.extend(records.map(|record| (text(record.key), text(record.value))));
        let last = batches_of(&data).pop()?;
        from = last.header().base_offset + i64::from(last.header().last_offset_delta) + 1;
        if from >= data.high_watermark {
            return Some(found);
        }
    }
}

/// Reads through every protocol. `reader` is a new name for each call.
pub fn check(brokers: &Brokers, member: Member, reader: &str) -> Result<()> {
    let sent = Vec::from_iter((0..KEYS).map(|key| (format!("key-{key}"), value(key))));
    let [orders, table] =
        ["orders", "table"].map(|topic| eventually(topic, || fetch(brokers, member, topic)));
    assert!(orders == sent, "Kafka: orders are lost or changed");
    assert!(
        BTreeMap::from_iter(table) == BTreeMap::from_iter(sent.clone()),
        "Kafka: keys are lost or changed"
    );

    let web = brokers.bed.cluster.web_address(member)?;
    let get = |path: &str| {
        let answer = || brokers.runtime.block_on(http_get(&web, path)).ok();
        eventually(path, || answer().filter(|answer| answer.status < 500)).body
    };
    for (key, value) in &sent {
        assert!(
            get(&format!("/v1/topics/table/keys/{key}")).contains(value),
            "HTTP: {key} is lost or changed"
        );
    }
    let timers = eventually("the timers", || {
        let mut page: Value = serde_json::from_str(&get("/v1/timers")).expect("JSON");
        page["unavailable"].as_array().is_none_or(Vec::is_empty).then(|| page["timers"].take())
    });
    assert_eq!(list(&timers).len(), TIMERS, "timers are lost");

    let values = Vec::from_iter((0..KEYS).map(value));
    let received =
        retry(brokers, &format!("receive --topic orders --group {reader} --count {KEYS} --wait 60s --json"));
    let received: Vec<Value> = received.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let bodies = sorted(received.iter().map(|message| text(&message["body"])));
    assert!(bodies == values, "gRPC: orders are lost or changed");
    assert!(pull(brokers)? == values, "remoting: orders are lost or changed");

    let mut device = Mqtt::connect(&brokers.node(member)?, &transient(reader));
    device.subscribe("s/7/#", Qos::AtMostOnce);
    for _ in 0..RETAINED / 100 {
        let Publish { topic, payload, .. } = device.delivery();
        assert_eq!(topic, format!("s/7/{}", payload.escape_ascii()), "MQTT: a retained value is lost");
    }
    Ok(())
}

fn pull(brokers: &Brokers) -> Result<Vec<String>> {
    let (cluster, mut bodies) = (Cluster::new(&brokers.bed.cluster.remoting_nameservers(), None), Vec::new());
    while bodies.len() < KEYS {
        let request = Frame::request(PULL_MESSAGE, 0).with_header(&PullRequest {
            consumer_group: "pullers".to_owned(),
            topic: "orders".to_owned(),
            queue_offset: bodies.len().try_into()?,
            messages_max: 32,
            sys_flag: PullRequest::HAS_SUBSCRIPTION,
            subscription: Some("*".to_owned()),
            ..PullRequest::default()
        });
        let ask = || cluster.ask::<PullAnswer>("orders", "group-1", request.clone(), PATIENCE);
        let (response, _) = eventually("a pull", || brokers.runtime.block_on(ask()).ok());
        for record in records(response.body) {
            bodies.extend(utf8(Some(&record?.body)));
        }
    }
    Ok(bodies)
}
