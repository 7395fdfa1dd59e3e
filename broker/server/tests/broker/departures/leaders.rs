//! The leader goes just after a delivery. Its successor renews what the consumer has, and nothing else.

use std::collections::BTreeSet;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{ConsumerGroupName, TopicName};
use ledgermq_edge::consume::receive::{OnOutage, Reader};
use ledgermq_edge::request::{
    CallContext, Filter, GroupRequest, GroupResponse, ReceiveOptions, ReceiveRequest, Received,
};

use super::*;
use crate::support::transfer;

fn with_messages(count: usize) -> Cluster {
    let cluster = Cluster::start_with(3, |config| config.topics.default_queues = 1);
    cluster.nodes[0].at_edge(async |_| {
        let producer = member(&cluster, 0, "producer").await;
        for number in 0..count {
            producer.send(message("t", &number.to_string(), "body")).await;
        }
    });
    cluster
}

fn push(batch_size: u32, attempt: &str) -> ReceiveRequest {
    ReceiveRequest {
        consumer_group: ConsumerGroupName::parse("c").expect("a name"),
        topic: TopicName::parse("t").expect("a name"),
        batch_size,
        invisible_ms: 60_000,
        auto_renew: true,
        filter: Filter::All,
        attempt_id: Some(attempt.to_owned()),
        poll_until: tokio::time::Instant::now() + Duration::from_secs(1),
        options: ReceiveOptions::default(),
    }
}

/// A response that the node has not passed on yet.
fn response(node: &Node, attempt: &str) -> Received {
    node.at_edge(async |edge| {
        let (context, budget) = (CallContext::internal(PATIENCE), edge.consumer().response_budget());
        let reader = Reader { budget: &budget, on_outage: OnOutage::Error };
        let (received, _) =
            edge.consumer().receive(&context, "g", push(1, attempt), reader).await.expect("a response");
        assert_eq!(received.messages.len(), 1);
        received
    })
}

/// The same from a node that reports nothing to the next leader, as one of an older release.
fn unremembered_response(node: &Node, request: ReceiveRequest) -> Received {
    node.at_edge(async |edge| {
        let (group, context) = (node.hosted().name().clone(), CallContext::internal(PATIENCE));
        match edge.router().call(&group, &context, &GroupRequest::Receive(request)).await {
            Ok(GroupResponse::Receive(received)) => received,
            other => panic!("{other:?}"),
        }
    })
}

/// Waits until the leader has renewed the leases of exactly these offsets. It keeps renewing them from then on.
fn assert_renewed(cluster: &Cluster, offsets: &[u64]) {
    let hosted = cluster.nodes[cluster.leader()].hosted();
    let renewed = eventually("the renewals", || {
        let leases = hosted.state().leases_to_renew(UnixMillis(u64::MAX), 100).into_iter();
        let renewed: BTreeSet<u64> = leases.filter(|of| of.renewal > 0).map(|of| of.offset.get()).collect();
        offsets.iter().all(|offset| renewed.contains(offset)).then_some(renewed)
    });
    assert_eq!(Vec::from_iter(renewed), offsets);
}

#[test]
fn a_transfer_passes_on_which_deliveries_have_arrived() {
    let cluster = with_messages(4);
    let (edge, heir) = (&cluster.nodes[cluster.follower()], cluster.follower());
    unremembered_response(edge, push(1, "arrives")).arrival.confirm();
    let (lost, late) = (response(edge, "lost"), response(edge, "late"));
    edge.at_edge(async |_| transfer(&cluster, heir).await);
    assert_renewed(&cluster, &[0]);
    late.arrival.confirm();
    assert_renewed(&cluster, &[0, 2]);
    assert_eq!(response(edge, "next").messages[0].message.id, "3");

    // The node cleans up after an abandoned poll whose retry got the message.
    assert_eq!(unremembered_response(edge, push(0, "arrives")).messages, []);
    assert_eq!(
        unremembered_response(edge, push(0, "lost")).messages[0].message.id,
        lost.messages[0].message.id
    );
}

#[test]
fn a_leader_that_stops_passes_on_the_deliveries_of_its_own_clients() {
    let mut cluster = with_messages(1);
    let leader = cluster.leader();
    response(&cluster.nodes[leader], "arrives").arrival.confirm();
    cluster.nodes[leader].shut_down();
    assert_renewed(&cluster, &[0]);
}

#[test]
fn a_node_tells_the_successor_of_a_dead_leader_what_it_has_passed_on() {
    let mut cluster = with_messages(2);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let _lost = response(&cluster.nodes[follower], "lost");
    let _consumer = cluster.nodes[follower].at_edge(async |_| {
        let consumer = member(&cluster, follower, "push").await;
        assert_eq!(consumer.receive("t", "c", Receive { auto_renew: true, ..one() }).await.1.len(), 1);
        consumer
    });
    cluster.nodes[leader].kill();
    assert_renewed(&cluster, &[1]);
}
