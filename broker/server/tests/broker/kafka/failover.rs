//! Elections, as Kafka clients see them.

use ledgermq_kafka::*;
use ledgermq_records::Codec;
use serde_json::json;

use super::client::{batch, fetch_request, produce_request, records_of, values};
use super::{Client, admin, start, start_with};
use crate::support::eventually;

#[test]
fn no_send_fails_or_is_stored_twice_when_the_leader_is_killed() {
    let mut cluster = start(3, 1);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let (mut producer, mut consumer) =
        (Client::of(&cluster.nodes[follower]), Client::of(&cluster.nodes[follower]));
    let before = producer.create("orders").topics.remove(0).partitions.remove(0);
    consumer.create("orders");

    std::thread::scope(|scope| {
        let fetched = scope.spawn(|| {
            let request = fetch_request("orders", &[(1, 0)], 20_000);
            eventually("a record", || {
                Some(records_of(&consumer.fetch(&request)[0])).filter(|found| !found.is_empty())
            })
        });
        // Without a producer id, only the broker can keep its own retries from being stored twice.
        let send = |producer: &mut Client, number: i32| {
            producer.send(
                9,
                &produce_request("orders", &[(0, batch(&[number.to_string()], Codec::None).into_bytes())]),
            )
        };
        let mut sent = Vec::from_iter((0..100).map(|number| send(&mut producer, number)));
        cluster.nodes[leader].kill();
        sent.extend((100..200).map(|number| send(&mut producer, number)));
        for (offset, correlation_id) in (0..).zip(sent) {
            let result =
                &producer.receive::<ProduceRequest>(9, correlation_id).responses[0].partition_responses[0];
            assert_eq!((result.error_code, result.base_offset), (ErrorCode::NONE, offset));
        }
        producer.append("orders", 1, &batch(&["after"], Codec::None));
        assert_eq!(values(&fetched.join().expect("a response")), ["after"]);
    });
    assert_eq!(
        values(&producer.read("orders", 0, 0)),
        Vec::from_iter((0..200).map(|number| number.to_string()))
    );

    let dead = leader as i32 + 1;
    let after = eventually("the new leader", || {
        let mut metadata = producer.create("orders");
        let partition = metadata.topics.remove(0).partitions.remove(0);
        let is_gone =
            metadata.brokers.iter().all(|broker| broker.node_id != dead) && metadata.controller_id != dead;
        (is_gone && partition.offline_replicas == [dead]).then_some(partition)
    });
    assert!(after.leader_id != dead && !after.isr_nodes.contains(&dead), "{after:?}");
    assert!(
        after.leader_epoch > before.leader_epoch || after.leader_id == before.leader_id,
        "{before:?}, {after:?}"
    );
}

#[test]
fn a_draining_node_sends_its_clients_to_the_leader_unless_that_has_no_port() {
    let mut cluster = start_with(3, |config| {
        if config.node.id == 3 {
            config.listen.kafka.clear();
        }
    });
    let node = &cluster.nodes[0];
    Client::of(node).create("orders");
    node.at_edge(async |edge| edge.router().drain().begin());
    let fetch_error = || {
        let response = Client::of(node).call(12, &fetch_request("orders", &[(0, 0)], 0));
        response.responses[0].partitions[0].error_code
    };
    for (leader, expected) in [(3, ErrorCode::NONE), (2, ErrorCode::NOT_LEADER_OR_FOLLOWER)] {
        eventually("node 2 to be named", || {
            admin(node, "POST", "/v1/cluster/groups/g/transfer", &json!({ "node": leader }));
            let metadata = Client::of(node).create("orders");
            let named =
                (metadata.brokers.len(), metadata.controller_id, metadata.topics[0].partitions[0].leader_id);
            (named == (1, 2, 2) && fetch_error() == expected).then_some(())
        });
        // A batch without a producer id is never redirected, because its retry could overtake later batches.
        let request = produce_request("orders", &[(0, batch(&["value"], Codec::None).into_bytes())]);
        let response = Client::of(node).call(9, &request);
        assert_eq!(response.responses[0].partition_responses[0].error_code, ErrorCode::NONE);
    }

    // A node that stops ends its long polls and closes its connections.
    let mut waiting = Client::of(&cluster.nodes[1]);
    waiting.create("orders");
    waiting.send(12, &fetch_request("orders", &[(1, 0)], 20_000));
    eventually("the poll", || cluster.nodes.iter().any(|node| node.long_polls() > 0).then_some(()));
    cluster.nodes[1].shut_down();
    assert!(waiting.frame().is_none() || waiting.frame().is_none());
}
