//! Transactions whose batches and markers have moved to kept files.

use ledgermq_common::QueueId;
use ledgermq_kafka::*;
use ledgermq_state::{Command, Seal, SealQueues};
use serde_json::json;
use tokio::runtime::Runtime;

use super::client::{batches_of, fetch_request, records_of, values};
use super::transactions::{TOPIC, Teller};
use super::{Client, start_with};
use crate::kept_files::{configure, propose};
use crate::support::{Cluster, Node, eventually};

const TRANSACTIONS: i32 = 6;

/// Every third transaction is aborted. Each has one batch of more than `padding` bytes.
fn cluster_with_transactions(padding: usize) -> Cluster {
    let cluster = start_with(1, |config| {
        config.topics.default_queues = 8;
        config.topics.retention_check_ms = 100;
    });
    let mut client = Client::of(&cluster.nodes[0]);
    client.create(TOPIC);
    let teller = Teller::init(&mut client, 600_000).expect("a producer id");
    for number in 0..TRANSACTIONS {
        teller.transfer(&mut client, number, &format!("{number}{}", " ".repeat(padding)));
        assert_eq!(teller.end(&mut client, number % 3 != 2), ErrorCode::NONE);
    }
    cluster
}

fn keep_first_partition(node: &Node) {
    let state = node.hosted().state().clone();
    let (topic, end) = (state.topic(TOPIC).expect("a topic").id, 2 * TRANSACTIONS as u64);
    eventually("the last marker", || {
        (state.queue_bounds(topic, QueueId(0))?.stable_end == end).then_some(())
    });
    let seals = vec![((topic, QueueId(0)), Seal { end, ..Seal::default() })];
    propose(node, &Runtime::new().expect("a runtime"), Command::SealQueues(SealQueues { seals }));
    eventually("the kept file", || state.kept_files().queues().find(|kept| kept.2 == end));
}

#[test]
fn a_fetch_from_any_offset_returns_the_same_batches_as_from_the_log() {
    let cluster = cluster_with_transactions(0);
    keep_first_partition(&cluster.nodes[0]);
    let mut client = Client::of(&cluster.nodes[0]);
    let mut fetch = |partition, from, isolation_level| {
        let request = FetchRequest { isolation_level, ..fetch_request(TOPIC, &[(partition, from)], 0) };
        let data = client.fetch(&request).remove(0);
        let batches = batches_of(&data);
        let batches = batches.iter().map(|batch| (batch.header().base_offset, batch.header().is_control));
        (Vec::from_iter(batches), values(&records_of(&data)).join(" "))
    };
    assert_eq!(fetch(0, 0, 1).1, "0 1 3 4");
    assert_eq!(fetch(0, 0, 0).1, "0 1 2 3 4 5");
    for from in 0..i64::from(2 * TRANSACTIONS) {
        for isolation_level in [0, 1] {
            assert_eq!(
                fetch(0, from, isolation_level),
                fetch(7, from, isolation_level),
                "from offset {from}"
            );
        }
    }
}

#[test]
fn retention_bytes_counts_the_batch_after_a_marker() {
    let cluster = cluster_with_transactions(600_000);
    let node = &cluster.nodes[0];
    keep_first_partition(node);
    configure(node, TOPIC, json!({ "retention.bytes": "1048576", "segment.bytes": "1048576" }));
    let state = node.hosted().state().clone();
    let start = |queue| state.queue_bounds(state.topic(TOPIC).unwrap().id, QueueId(queue)).unwrap().start;
    eventually("the expiry of the partition in the log", || (start(7) > 0).then_some(()));
    assert_eq!(start(0), start(7));
}
