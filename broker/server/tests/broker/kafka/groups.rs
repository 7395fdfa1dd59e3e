//! Consumer groups of Kafka clients, and how LedgerMQ's administration sees them.

use bytes::Bytes;
use ledgermq_kafka::*;
use ledgermq_records::Codec;
use serde_json::{Value, json};

use super::client::batch;
use super::{Client, admin, metric, number, start, web};
use crate::support::{Node, eventually};

/// A name that RocketMQ does not allow.
pub(super) const GROUP: &str = "billing.v2";
const LONG_MS: i32 = 600_000;
/// Version 0 of a subscription to the topic `orders`.
const SUBSCRIPTION: &[u8] = b"\0\0\0\0\0\x01\0\x06orders\xff\xff\xff\xff";
/// Version 0 of the assignment of its partition 1.
const ASSIGNMENT: &[u8] = b"\0\0\0\0\0\x01\0\x06orders\0\0\0\x01\0\0\0\x01\xff\xff\xff\xff";

pub(super) struct Member {
    pub client: Client,
    id: String,
    instance: Option<String>,
    generation: i32,
    rebalance_timeout_ms: i32,
}

impl Member {
    /// It commits from outside the group until it has joined.
    pub(super) fn at(client: Client) -> Self {
        Self { client, id: String::new(), instance: None, generation: -1, rebalance_timeout_ms: LONG_MS }
    }

    pub(super) fn of(node: &Node) -> Self {
        Self::at(Client::of(node))
    }

    fn join_request(&self) -> JoinGroupRequest {
        JoinGroupRequest {
            group_id: GROUP.to_owned(),
            session_timeout_ms: LONG_MS,
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            member_id: self.id.clone(),
            group_instance_id: self.instance.clone(),
            protocol_type: "consumer".to_owned(),
            protocols: vec![JoinGroupRequestProtocol {
                name: "range".to_owned(),
                metadata: Bytes::from_static(SUBSCRIPTION),
            }],
            reason: None,
        }
    }

    /// Returns the correlation id for [`Self::joined`].
    fn begin_join(&mut self) -> i32 {
        if self.id.is_empty() && self.instance.is_none() {
            let response = self.client.call(9, &self.join_request());
            assert_eq!(response.error_code, ErrorCode::MEMBER_ID_REQUIRED);
            self.id = response.member_id;
        }
        self.client.send(9, &self.join_request())
    }

    fn joined(&mut self, correlation_id: i32) -> JoinGroupResponse {
        let response = self.client.receive::<JoinGroupRequest>(9, correlation_id);
        assert_eq!(response.error_code, ErrorCode::NONE, "{response:?}");
        (self.id, self.generation) = (response.member_id.clone(), response.generation_id);
        response
    }

    pub(super) fn join(&mut self) -> JoinGroupResponse {
        let correlation_id = self.begin_join();
        self.joined(correlation_id)
    }

    pub(super) fn begin_sync(&mut self, assignments: &[(&str, &'static [u8])]) -> i32 {
        let assignments = assignments.iter().map(|(id, bytes)| SyncGroupRequestAssignment {
            member_id: (*id).to_owned(),
            assignment: Bytes::from_static(bytes),
        });
        let request = SyncGroupRequest {
            group_id: GROUP.to_owned(),
            generation_id: self.generation,
            member_id: self.id.clone(),
            group_instance_id: self.instance.clone(),
            assignments: assignments.collect(),
            protocol_name: Some("range".to_owned()),
            ..Default::default()
        };
        self.client.send(5, &request)
    }

    pub(super) fn synced(&mut self, correlation_id: i32) -> Bytes {
        let response = self.client.receive::<SyncGroupRequest>(5, correlation_id);
        assert_eq!(response.error_code, ErrorCode::NONE);
        response.assignment
    }

    /// Becomes the only member.
    pub(super) fn take_group(&mut self) {
        let id = self.join().leader;
        let correlation_id = self.begin_sync(&[(&id, ASSIGNMENT)]);
        assert_eq!(self.synced(correlation_id), ASSIGNMENT);
    }

    pub(super) fn heartbeat(&mut self) -> ErrorCode {
        let request = HeartbeatRequest {
            group_id: GROUP.to_owned(),
            generation_id: self.generation,
            member_id: self.id.clone(),
            group_instance_id: self.instance.clone(),
        };
        self.client.call(4, &request).error_code
    }

    fn leave(&mut self) {
        let request =
            LeaveGroupRequest { group_id: GROUP.to_owned(), member_id: self.id.clone(), members: Vec::new() };
        assert_eq!(self.client.call(2, &request).error_code, ErrorCode::NONE);
        (self.id, self.generation) = (String::new(), -1);
    }

    pub(super) fn commit(&mut self, topic: &str, partition_index: i32, committed_offset: i64) -> ErrorCode {
        let partitions =
            vec![OffsetCommitRequestPartition { partition_index, committed_offset, ..Default::default() }];
        let request = OffsetCommitRequest {
            group_id: GROUP.to_owned(),
            generation_id_or_member_epoch: self.generation,
            member_id: self.id.clone(),
            group_instance_id: self.instance.clone(),
            topics: vec![OffsetCommitRequestTopic {
                name: topic.to_owned(),
                partitions,
                ..Default::default()
            }],
            ..Default::default()
        };
        self.client.call(8, &request).topics[0].partitions[0].error_code
    }

    pub(super) fn committed(&mut self, topic: &str, partition: i32) -> i64 {
        self.position(topic, partition).0
    }

    /// The committed offset with its leader epoch.
    pub(super) fn position(&mut self, topic: &str, partition: i32) -> (i64, i32) {
        let topics = Some(vec![OffsetFetchRequestTopic {
            name: topic.to_owned(),
            partition_indexes: vec![partition],
        }]);
        let response = self
            .client
            .call(7, &OffsetFetchRequest { group_id: GROUP.to_owned(), topics, ..Default::default() });
        let found = &response.topics[0].partitions[0];
        assert_eq!((response.error_code, found.error_code), (ErrorCode::NONE, ErrorCode::NONE));
        (found.committed_offset, found.committed_leader_epoch)
    }

    pub(super) fn await_rebalance(&mut self) {
        eventually("a rebalance", || (self.heartbeat() == ErrorCode::REBALANCE_IN_PROGRESS).then_some(()));
    }
}

#[test]
fn a_rebalance_continues_across_a_failover_and_a_stable_group_does_not_notice_one() {
    let mut cluster = start(3, 1);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let (mut first, mut second) =
        (Member::of(&cluster.nodes[follower]), Member::of(&cluster.nodes[follower]));
    first.client.create("orders");
    first.take_group();
    // Clients concatenate the lists of all brokers.
    let listed = |node| Client::of(node).call(5, &ListGroupsRequest::default()).groups.len();
    eventually("one entry", || (cluster.nodes.iter().map(listed).sum::<usize>() == 1).then_some(()));
    let waiting = second.begin_join();
    first.await_rebalance();
    cluster.nodes[leader].kill();

    assert_eq!(first.commit("orders", 1, 7), ErrorCode::NONE, "a member commits before it rejoins");
    let (led, followed) = (first.join(), second.joined(waiting));
    assert_eq!((led.generation_id, led.members.len(), &led.leader), (2, 2, &first.id));
    assert_eq!((followed.generation_id, followed.members.len()), (2, 0));
    let waiting = second.begin_sync(&[]);
    let assigned = first.begin_sync(&[(&second.id, ASSIGNMENT)]);
    assert_eq!(
        (first.synced(assigned), second.synced(waiting)),
        (Bytes::new(), Bytes::from_static(ASSIGNMENT))
    );

    // The state comes back from the disks, and the clients come back through another node.
    for node in cluster.nodes.iter_mut().enumerate().filter(|(at, _)| *at != leader).map(|(_, node)| node) {
        node.kill();
    }
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_ready();
    for member in [&mut first, &mut second] {
        member.client = Client::of(&cluster.nodes[leader]);
        assert_eq!(member.heartbeat(), ErrorCode::NONE);
    }
    assert_eq!(second.committed("orders", 1), 7);
    first.generation = 1;
    assert_eq!(first.commit("orders", 1, 9), ErrorCode::ILLEGAL_GENERATION);
}

#[test]
fn a_leader_that_does_not_assign_is_removed_and_a_static_member_restarts_without_one() {
    let cluster = start(1, 1);
    let node = &cluster.nodes[0];
    let mut late = Member { rebalance_timeout_ms: 1, ..Member::of(node) };
    let start_static = || Member { instance: Some("pod-0".to_owned()), ..Member::of(node) };
    late.join();
    eventually("the timeout", || (late.heartbeat() == ErrorCode::UNKNOWN_MEMBER_ID).then_some(()));
    assert_eq!(late.client.call(9, &late.join_request()).error_code, ErrorCode::UNKNOWN_MEMBER_ID);

    let mut old = start_static();
    old.take_group();
    let mut new = start_static();
    let joined = new.join();
    assert_eq!((joined.generation_id, joined.skip_assignment), (old.generation, true));
    let correlation_id = new.begin_sync(&[]);
    assert_eq!(new.synced(correlation_id), ASSIGNMENT);
    assert_eq!(old.heartbeat(), ErrorCode::FENCED_INSTANCE_ID);

    let request = Member::of(node).join_request();
    for (request, code) in [
        (JoinGroupRequest { session_timeout_ms: 1, ..request.clone() }, ErrorCode::INVALID_SESSION_TIMEOUT),
        (JoinGroupRequest { group_id: String::new(), ..request.clone() }, ErrorCode::INVALID_GROUP_ID),
        (
            JoinGroupRequest { protocol_type: "connect".to_owned(), ..request.clone() },
            ErrorCode::INCONSISTENT_GROUP_PROTOCOL,
        ),
        (JoinGroupRequest { member_id: "x".repeat(2_000), ..request }, ErrorCode::INVALID_REQUEST),
    ] {
        assert_eq!(late.client.call(3, &request).error_code, code);
    }
}

#[test]
fn kafka_tools_list_describe_and_delete_groups_and_offsets() {
    let cluster = start(1, 1);
    let (mut member, mut tool) = (Member::of(&cluster.nodes[0]), Member::of(&cluster.nodes[0]));
    for topic in ["orders", "other"] {
        tool.client.create(topic);
        assert_eq!(tool.commit(topic, 1, 5), ErrorCode::NONE);
    }
    for (topic, partition) in [("orders", 4), ("orders", -1), ("missing", 0)] {
        assert_eq!(tool.commit(topic, partition, 5), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        assert_eq!(tool.committed(topic, partition), -1);
    }
    member.take_group();
    assert_eq!(tool.commit("orders", 1, 0), ErrorCode::UNKNOWN_MEMBER_ID);

    let list =
        |state: &str| ListGroupsRequest { states_filter: vec![state.to_owned()], types_filter: Vec::new() };
    assert_eq!(tool.client.call(5, &list("stable")).groups[0].group_id, GROUP);
    assert_eq!(tool.client.call(5, &list("Empty")).groups, []);
    let describe = DescribeGroupsRequest { groups: vec![GROUP.to_owned()], ..Default::default() };
    let group = tool.client.call(5, &describe).groups.remove(0);
    assert_eq!(
        (group.protocol_data.as_str(), group.members[0].client_host.as_str()),
        ("range", "/127.0.0.1")
    );
    assert_eq!(group.members[0].member_assignment, ASSIGNMENT);

    let topic = |name: &str| OffsetDeleteRequestTopic {
        name: name.to_owned(),
        partitions: vec![OffsetDeleteRequestPartition { partition_index: 1 }],
    };
    let deleted = tool.client.call(
        0,
        &OffsetDeleteRequest { group_id: GROUP.to_owned(), topics: vec![topic("orders"), topic("other")] },
    );
    let codes = Vec::from_iter(deleted.topics.iter().map(|topic| topic.partitions[0].error_code));
    assert_eq!(codes, [ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC, ErrorCode::NONE]);
    let groups =
        vec![OffsetFetchRequestGroup { group_id: GROUP.to_owned(), topics: None, ..Default::default() }];
    let all =
        tool.client.call(8, &OffsetFetchRequest { groups, ..Default::default() }).groups.remove(0).topics;
    assert_eq!(Vec::from_iter(all.iter().map(|of| (of.name.as_str(), of.partitions.len()))), [("orders", 1)]);

    let delete = DeleteGroupsRequest { groups_names: vec![GROUP.to_owned()] };
    assert_eq!(tool.client.call(2, &delete).results[0].error_code, ErrorCode::NON_EMPTY_GROUP);
    member.leave();
    for code in [ErrorCode::NONE, ErrorCode::GROUP_ID_NOT_FOUND] {
        assert_eq!(tool.client.call(2, &delete).results[0].error_code, code);
    }
    assert_eq!(
        (tool.client.call(5, &describe).groups[0].group_state.as_str(), tool.committed("orders", 1)),
        ("Dead", -1)
    );
}

#[test]
fn lag_backlog_console_metrics_why_reset_and_delete_cover_a_kafka_group_in_all_broker_groups() {
    let cluster = start(1, 2);
    let (node, get) = (&cluster.nodes[0], |path: &str| admin(&cluster.nodes[0], "GET", path, &Value::Null));
    let mut member = Member::of(node);
    member.client.create("orders");
    member.take_group();
    // Neighbouring partitions are in different broker groups.
    for (partition, committed) in [(0, 1), (1, 2)] {
        member.client.append("orders", partition, &batch(&["a", "b", "c"], Codec::None));
        assert_eq!(member.commit("orders", partition, committed), ErrorCode::NONE);
    }
    let backlog = || get(&format!("/v1/topics/orders/groups/{GROUP}/backlog"));
    assert_eq!((number(&backlog()["ready"]), &backlog()["by_offsets"]), (3, &json!(true)));
    for path in ["/v1/stats/groups", "/v1/stats/groups?topic=orders&order=CONSUMER_GROUP_ORDER_LAG"] {
        let row = &get(path)["consumer_groups"][0];
        assert_eq!(
            (&row["name"], number(&row["lag"]["ready"]), number(&row["members"])),
            (&json!(GROUP), 3, 1)
        );
    }
    assert_eq!(number(&get("/v1/stats/topics")["topics"][0]["max_lag"]), 3);
    let shown = get(&format!("/v1/kafka-groups/{GROUP}"));
    assert_eq!(shown["members"][0]["assigned"], json!([{ "topic": "orders", "partitions": [1] }]));
    let page = web(node, "GET", &format!("/group?name={GROUP}"), &Value::Null);
    assert!(["Kafka consumers", "orders: 1", "Stable"].iter().all(|text| page.contains(text)), "{page}");
    eventually("the lag metric", || {
        (metric(node, "rocketmq_consumer_lag_messages", GROUP) == 3).then_some(())
    });
    for query in [String::new(), "topic=orders".to_owned(), format!("consumer_group={GROUP}")] {
        eventually("the lag in the history", || {
            let history = get(&format!("/v1/history?{query}"));
            let newest = history["points"].as_array()?.last()?;
            (number(&newest["lag"]) == 3 && newest["partial"] != true).then_some(())
        });
    }

    let newest = get("/v1/topics/orders/newest");
    let states = newest["messages"].as_array().expect("messages").iter().map(|message| {
        let id = message["message_id"].as_str().expect("an id");
        let explained = get(&format!("/v1/topics/orders/messages/{id}/explanation?consumer_group={GROUP}"));
        let why = get(&format!("/v1/topics/orders/messages/{id}/why?consumer_group={GROUP}"));
        let is_consumed = explained["explanation"]["code"] == "offset_committed";
        assert_eq!(why["verdict"].as_str().expect("a verdict").starts_with("consumed"), is_consumed, "{why}");
        is_consumed
    });
    assert_eq!(states.filter(|is_consumed| *is_consumed).count(), 3);

    member.leave();
    admin(
        node,
        "POST",
        &format!("/v1/groups/{GROUP}/reset"),
        &json!({ "topic": "orders", "beginning": true }),
    );
    assert_eq!((member.committed("orders", 1), number(&backlog()["ready"])), (0, 6));
    assert_eq!(admin(node, "DELETE", &format!("/v1/groups/{GROUP}"), &Value::Null)["deleted"], true);
    assert_eq!(member.committed("orders", 1), -1);
}
