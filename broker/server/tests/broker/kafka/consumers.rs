//! Consumer groups whose partitions the broker assigns (KIP-848).

use ledgermq_edge::kafka::consumer_protocol::assigned_partitions;
use ledgermq_kafka::*;
use serde_json::Value;

use super::groups::{GROUP, Member};
use super::{Client, admin, start, start_with_a_group_per_node};
use crate::support::{Node, eventually};

pub(super) struct Consumer {
    pub client: Client,
    /// The next heartbeat.
    pub next: ConsumerGroupHeartbeatRequest,
    pub assigned: Vec<TopicIdPartitions>,
}

impl Consumer {
    pub fn of(node: &Node, id: &str) -> Self {
        let next = ConsumerGroupHeartbeatRequest {
            group_id: GROUP.to_owned(),
            member_id: id.to_owned(),
            rebalance_timeout_ms: 600_000,
            subscribed_topic_names: Some(vec!["orders".to_owned()]),
            topic_partitions: Some(Vec::new()),
            ..Default::default()
        };
        Self { client: Client::of(node), next, assigned: Vec::new() }
    }

    pub fn error(&mut self) -> ErrorCode {
        self.client.call(1, &self.next).error_code
    }

    /// Returns the assigned partitions. Later heartbeats omit what has not changed.
    #[track_caller]
    pub fn heartbeat(&mut self) -> Vec<i32> {
        let response = self.client.call(1, &self.next);
        assert_eq!(response.error_code, ErrorCode::NONE, "{response:?}");
        self.next = ConsumerGroupHeartbeatRequest {
            group_id: GROUP.to_owned(),
            member_id: self.next.member_id.clone(),
            member_epoch: response.member_epoch,
            instance_id: self.next.instance_id.take(),
            ..Default::default()
        };
        self.assigned = response.assignment.0.unwrap_or_default().topic_partitions;
        self.assigned.iter().flat_map(|of| of.partitions.clone()).collect()
    }

    /// Reports that it reads exactly what it was assigned.
    #[track_caller]
    pub fn confirm(&mut self) -> Vec<i32> {
        self.next.topic_partitions = Some(self.assigned.clone());
        self.heartbeat()
    }

    fn leave(&mut self, epoch: i32) {
        self.next.member_epoch = epoch;
        assert!(self.heartbeat().is_empty());
    }

    fn commit(&mut self, epoch: i32, partition_index: i32) -> ErrorCode {
        let partitions = vec![OffsetCommitRequestPartition { partition_index, ..Default::default() }];
        let request = OffsetCommitRequest {
            group_id: GROUP.to_owned(),
            generation_id_or_member_epoch: epoch,
            member_id: self.next.member_id.clone(),
            topics: vec![OffsetCommitRequestTopic {
                name: "orders".to_owned(),
                partitions,
                ..Default::default()
            }],
            ..Default::default()
        };
        self.client.call(9, &request).topics[0].partitions[0].error_code
    }

    pub fn describe(&mut self) -> DescribedConsumerGroup {
        let request =
            ConsumerGroupDescribeRequest { group_ids: vec![GROUP.to_owned()], ..Default::default() };
        self.client.call(1, &request).groups.remove(0)
    }
}

#[test]
fn a_partition_moves_only_after_its_owner_has_given_it_up_also_across_a_failover() {
    let mut cluster = start(3, 1);
    let leader = cluster.leader();
    let follower = &cluster.nodes[(leader + 1) % 3];
    let (mut first, mut second) = (Consumer::of(follower, "first"), Consumer::of(follower, "second"));
    first.client.create("orders");
    assert_eq!(first.heartbeat(), [0, 1, 2, 3]);
    let old_epoch = first.next.member_epoch;
    assert!(second.heartbeat().is_empty());
    assert_eq!(first.confirm(), [0, 1]);
    cluster.nodes[leader].kill();

    assert_eq!((first.heartbeat(), second.confirm()), (vec![0, 1], vec![]), "the first has not confirmed");
    assert_eq!(first.describe().group_state, "Reconciling");
    assert_eq!(first.commit(old_epoch, 3), ErrorCode::NONE, "it commits what it revokes");
    assert_eq!((first.confirm(), second.heartbeat()), (vec![0, 1], vec![2, 3]));
    assert_eq!(
        (first.commit(old_epoch, 0), first.commit(old_epoch, 3)),
        (ErrorCode::NONE, ErrorCode::STALE_MEMBER_EPOCH)
    );
    let group = first.describe();
    assert_eq!((group.group_state.as_str(), group.assignor_name.as_str()), ("Stable", "uniform"));
    assert_eq!(group.members[1].assignment.topic_partitions[0].partitions, [2, 3]);

    let shown =
        admin(&cluster.nodes[(leader + 1) % 3], "GET", &format!("/v1/kafka-groups/{GROUP}"), &Value::Null);
    assert_eq!(shown["members"][1]["assigned"][0]["partitions"], serde_json::json!([2, 3]), "{shown}");
    second.leave(-1);
    assert_eq!(first.heartbeat(), [0, 1, 2, 3]);
    assert_eq!(second.commit(first.next.member_epoch, 3), ErrorCode::UNKNOWN_MEMBER_ID);
    first.next.member_epoch += 1;
    assert_eq!(first.error(), ErrorCode::FENCED_MEMBER_EPOCH);
}

#[test]
fn a_live_group_changes_to_the_consumer_protocol_and_back() {
    let cluster = start(1, 1);
    let node = &cluster.nodes[0];
    let (mut classic, mut consumer) = (Member::of(node), Consumer::of(node, "new"));
    classic.client.create("orders");
    classic.take_group();
    let listed = || Client::of(node).call(5, &ListGroupsRequest::default()).groups.remove(0).group_type;
    assert_eq!(
        (listed().as_str(), consumer.describe().error_code),
        ("classic", ErrorCode::GROUP_ID_NOT_FOUND)
    );

    let taken = consumer.heartbeat();
    assert!(taken.len() == 2 && !taken.contains(&1), "the classic member owns partition 1: {taken:?}");
    assert_eq!(listed(), "consumer");
    assert_eq!(classic.commit("orders", 1, 5), ErrorCode::NONE);
    classic.await_rebalance();
    assert_eq!(classic.join().leader, "");
    let sync = classic.begin_sync(&[]);
    let kept = assigned_partitions(&classic.synced(sync)).unwrap().remove(0).partitions;
    assert!(kept.len() == 2 && kept.iter().all(|index| !taken.contains(&index.cast_signed())), "{kept:?}");
    assert_eq!((classic.heartbeat(), classic.commit("orders", 1, 6)), (ErrorCode::NONE, ErrorCode::NONE));
    assert_eq!(Vec::from_iter(consumer.describe().members.iter().map(|of| of.member_type)), [0, 1]);

    consumer.leave(-1);
    classic.await_rebalance();
    assert_eq!((listed().as_str(), classic.commit("orders", 1, 7)), ("classic", ErrorCode::NONE));
    let late = classic.begin_sync(&[]);
    assert_eq!(
        classic.client.receive::<SyncGroupRequest>(5, late).error_code,
        ErrorCode::REBALANCE_IN_PROGRESS,
        "the group has no assignor yet, and a client would stop at INCONSISTENT_GROUP_PROTOCOL"
    );
    let mut next = Consumer::of(node, "next");
    assert_eq!(
        next.error(),
        ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        "only the classic member knows what it reads"
    );
    classic.take_group();
    assert!(!next.heartbeat().contains(&1));
    assert_eq!(classic.committed("orders", 1), 7);
}

#[test]
fn a_static_member_keeps_its_partitions_over_a_restart() {
    let cluster = start(1, 1);
    let [mut before, mut after, mut other] =
        ["before", "after", "other"].map(|id| Consumer::of(&cluster.nodes[0], id));
    other.client.create("orders");
    (before.next.instance_id, after.next.instance_id) = (Some("one".to_owned()), Some("one".to_owned()));
    before.heartbeat();
    other.heartbeat();
    before.confirm();
    assert_eq!((before.confirm(), other.heartbeat()), (vec![0, 1], vec![2, 3]));
    assert_eq!(after.error(), ErrorCode::UNRELEASED_INSTANCE_ID);

    let epoch = before.next.member_epoch;
    before.leave(-2);
    assert_eq!((other.heartbeat(), after.heartbeat()), (vec![2, 3], vec![0, 1]));
    assert_eq!(after.next.member_epoch, epoch, "nothing was assigned again");
    before.next.member_epoch = epoch;
    assert_eq!(before.error(), ErrorCode::FENCED_INSTANCE_ID);
}

#[test]
fn a_pattern_follows_topics_that_are_created_grown_and_deleted() {
    let cluster = start(1, 2);
    let mut consumer = Consumer::of(&cluster.nodes[0], "reader");
    for topic in ["pay.eu", "repay.eu"] {
        consumer.client.create(topic);
    }
    consumer.next.subscribed_topic_names = None;
    for (pattern, assignor, error) in [
        ("a)|(b", "range", ErrorCode::INVALID_REGULAR_EXPRESSION),
        (r"pay\..*", "sticky", ErrorCode::UNSUPPORTED_ASSIGNOR),
    ] {
        (consumer.next.subscribed_topic_regex, consumer.next.server_assignor) =
            (Some(pattern.into()), Some(assignor.into()));
        assert_eq!(consumer.error(), error);
    }
    consumer.next.server_assignor = Some("range".to_owned());
    assert_eq!(consumer.heartbeat().len(), 8);

    consumer.client.create("pay.us");
    eventually("the new topic", || (consumer.confirm().len() == 16).then_some(()));
    let topics = vec![CreatePartitionsTopic { name: "pay.us".to_owned(), count: 10, assignments: None }];
    consumer.client.call(3, &CreatePartitionsRequest { topics, timeout_ms: 30_000, validate_only: false });
    assert_eq!(consumer.confirm().len(), 18);
    consumer
        .client
        .call(5, &DeleteTopicsRequest { topic_names: vec!["pay.eu".to_owned()], ..Default::default() });
    assert_eq!(consumer.heartbeat().len(), 10);
    assert_eq!(consumer.describe().group_state, "Stable");
}

#[test]
fn a_member_with_a_pattern_keeps_its_partitions_while_a_broker_group_is_down() {
    let mut cluster = start_with_a_group_per_node();
    let mut consumer = Consumer::of(&cluster.nodes[0], "reader");
    consumer.client.create("pay.eu");
    (consumer.next.subscribed_topic_names, consumer.next.subscribed_topic_regex) =
        (None, Some("pay.*".into()));
    assert_eq!(consumer.heartbeat().len(), 12);

    cluster.nodes[2].kill();
    // This node has not cached the list of topics.
    consumer.client = Client::of(&cluster.nodes[1]);
    assert_eq!(consumer.confirm().len(), 12);
}
