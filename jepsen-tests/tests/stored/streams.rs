//! Checks `streams-13f8ec9.tar.zst`, which Kafka and MQTT clients wrote.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use ledgermq_kafka::{ErrorCode, FetchRequest, OffsetFetchRequest, OffsetFetchRequestTopic};
use ledgermq_mqtt::Qos;
use serde_json::{Value, json};

use crate::archives::{Start, open};
use crate::kafka::{Client, Fetched, batches_of, fetch_request, records_of};
use crate::mqtt::{Mqtt, persistent, transient};
use crate::support::{Brokers, NODES, list, sorted, utf8};

const PARTITIONS: i32 = 4;

pub fn check(start: Start) -> Result<()> {
    let (brokers, manifest) = open("streams-13f8ec9", start, |config| config)?;
    check_kafka(&brokers, &manifest)?;
    let node = brokers.node(NODES[0])?;
    let mut watcher = Mqtt::connect(&node, &transient("watcher"));
    watcher.subscribe("state/#", Qos::AtMostOnce);
    for (kind, mut client) in [("retained", watcher), ("missed", Mqtt::connect(&node, &persistent("away")))] {
        let deliveries = list(&manifest[kind]).iter().map(|_| client.delivery());
        let found = sorted(deliveries.map(|of| format!("{} {}", of.topic, of.payload.escape_ascii())));
        assert_eq!(json!(found), manifest[kind], "{kind} messages are lost");
    }
    assert_eq!(brokers.run("latest --topic prices --key k1-3").trim(), manifest["latest"]);
    assert!(brokers.run("admin mqtt bindings").contains("plant"), "the binding is lost");
    assert!(brokers.run("admin quota list").contains("prices"), "the quota is lost");
    brokers.passed()
}

fn check_kafka(brokers: &Brokers, manifest: &Value) -> Result<()> {
    let mut client = Client::of(&brokers.node(NODES[0])?);
    let (mut events, mut table) = (Vec::new(), BTreeMap::new());
    for partition in 0..PARTITIONS {
        for Fetched { offset, timestamp, key, value, headers } in
            committed(&mut client, "shop.events", partition)
        {
            assert_eq!(headers, [("h".to_owned(), Some(vec![0, 0xff]))]);
            events.push(json!([partition, offset, timestamp, utf8(key.as_deref()), utf8(value.as_deref())]));
        }
        for Fetched { key, value, .. } in committed(&mut client, "prices", partition) {
            table.insert(utf8(key.as_deref()).unwrap_or_default(), utf8(value.as_deref()));
        }
    }
    assert_eq!(events, list(&manifest["events"]), "records are lost or changed");
    table.retain(|_, value| value.is_some());
    assert_eq!(json!(table), manifest["table"], "keys are lost or changed");

    let topics =
        Some(vec![OffsetFetchRequestTopic { name: "shop.events".to_owned(), partition_indexes: vec![0, 1] }]);
    let response =
        client.call(7, &OffsetFetchRequest { group_id: "billing".to_owned(), topics, ..Default::default() });
    let offsets = Vec::from_iter(response.topics[0].partitions.iter().map(|of| of.committed_offset));
    assert_eq!(json!(offsets), manifest["offsets"], "committed offsets are lost");
    Ok(())
}

/// The records that a consumer with `read_committed` gets.
pub fn committed(client: &mut Client, topic: &str, partition: i32) -> Vec<Fetched> {
    let (mut records, mut from, end) = (Vec::new(), 0, client.offset(topic, partition, -1).offset);
    while from < end {
        let request =
            FetchRequest { isolation_level: 1, ..fetch_request(topic, &[(partition, from)], 1_000) };
        let data = client.fetch(&request).remove(0);
        assert_eq!((data.error_code, data.last_stable_offset), (ErrorCode::NONE, end));
        let mut aborted = data.aborted_transactions.clone().unwrap_or_default();
        let (mut fetched, mut aborting) = (records_of(&data), BTreeSet::new());
        for batch in batches_of(&data) {
            let header = batch.header();
            from = header.base_offset + i64::from(header.last_offset_delta) + 1;
            aborting.extend(aborted.extract_if(.., |of| of.first_offset < from).map(|of| of.producer_id));
            if header.is_control {
                aborting.remove(&header.producer.id);
            } else if header.is_transactional && aborting.contains(&header.producer.id) {
                fetched.retain(|record| !(header.base_offset..from).contains(&record.offset));
            }
        }
        records.append(&mut fetched);
    }
    records
}
