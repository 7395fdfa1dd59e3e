//! Lists of topics, and the requests that have a regular expression.

use std::collections::BTreeSet;

use ledgermq_broker::config::AccessMode;
use ledgermq_common::FeatureLevel;
use ledgermq_kafka::*;
use ledgermq_proto::admin::{GroupList, GroupRecord};
use serde_json::json;
use tokio::runtime::Runtime;

use super::access::{SHOP, start_with_users};
use super::administration::{create, topic};
use super::client::plain;
use super::consumers::Consumer;
use super::groups::GROUP;
use super::transactions::Teller;
use super::{ADMINISTRATOR, Client, admin, open_ports, start, start_with_a_group_per_node};
use crate::support::{Cluster, Node, eventually};

fn subscriber(node: &Node, id: &str, pattern: &str) -> Consumer {
    let mut consumer = Consumer::of(node, id);
    (consumer.next.subscribed_topic_names, consumer.next.subscribed_topic_regex) =
        (None, Some(pattern.into()));
    consumer
}

/// One heartbeat of each member. Returns the number of partitions of each.
fn round(members: &mut [Consumer]) -> Vec<usize> {
    let beat = |member: &mut Consumer| {
        if member.next.member_epoch == 0 { member.heartbeat() } else { member.confirm() }
    };
    members.iter_mut().map(|member| beat(member).len()).collect()
}

fn settle(members: &mut [Consumer], partitions: usize) {
    eventually("an owner for each partition", || {
        let owned: usize = round(members).iter().sum();
        (owned == partitions && members[0].describe().group_state == "Stable").then_some(())
    });
}

fn raise(cluster: &Cluster, level: u32) {
    let hosted = cluster.nodes[cluster.leader()].hosted();
    let raise = hosted.raise_feature_level(FeatureLevel::new(level));
    Runtime::new().expect("a runtime").block_on(raise).expect("raised");
}

fn start_at_level_4() -> Cluster {
    let mut cluster = Cluster::configured(2, open_ports);
    // The group has no leader before both run, so it begins at the first level.
    for node in &mut cluster.nodes {
        node.start();
        node.hosted().begin();
    }
    cluster.wait_ready();
    raise(&cluster, 4);
    cluster
}

fn create_long_names(node: &Node, numbers: std::ops::Range<u32>) {
    let topics = numbers.map(|number| topic(&format!("cdc.{number:0245}"), 1, &[])).collect();
    let request = CreateTopicsRequest { topics, timeout_ms: 60_000, ..Default::default() };
    assert!(Client::of(node).call(7, &request).topics.iter().all(|of| of.error_code == ErrorCode::NONE));
}

/// Four members with a pattern, and one whose names leave room for 43 more in the group's 4 MiB of subscriptions.
fn crowd(node: &Node) -> Vec<Consumer> {
    let mut ballast = Consumer::of(node, "ballast");
    ballast.next.subscribed_topic_names = Some((0..15_320).map(|number| format!("{number:0249}")).collect());
    let members = (0..4).map(|number| subscriber(node, &format!("member-{number}"), r"\Qcdc.\E\p{N}+"));
    members.chain([ballast]).collect()
}

#[test]
fn a_group_stores_its_matches_once_and_new_topics_cost_it_one_epoch() {
    let mut cluster = start(3, 1);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    create_long_names(&cluster.nodes[follower], 0..2);
    let members = &mut crowd(&cluster.nodes[follower]);
    settle(members, 2);
    let epoch = members[0].describe().group_epoch;

    create_long_names(&cluster.nodes[follower], 2..20);
    settle(members, 20);
    assert_eq!(members[0].describe().group_epoch, epoch + 1);
    let before = round(members);
    assert_eq!(before, [5, 5, 5, 5, 0]);
    cluster.nodes[leader].kill();
    assert_eq!((round(members), members[0].describe().group_epoch), (before, epoch + 1));
}

#[test]
fn at_level_4_new_topics_end_no_member_and_a_raise_shares_them_evenly() {
    let cluster = start_at_level_4();
    let node = &cluster.nodes[cluster.leader()];
    create_long_names(node, 0..2);
    let members = &mut crowd(node);
    settle(members, 2);

    create_long_names(node, 2..20);
    // The list of all topics also refreshes the one that patterns use.
    Client::of(node).call(12, &MetadataRequest::default());
    settle(members, 20);
    assert_eq!(subscriber(node, "late", "cdc.*").error(), ErrorCode::GROUP_MAX_SIZE_REACHED);

    raise(&cluster, 5);
    eventually("a share for each member", || (round(members) == [5, 5, 5, 5, 0]).then_some(()));
    subscriber(node, "late", "cdc.*").heartbeat();
}

#[test]
fn members_with_one_pattern_get_only_the_topics_that_each_may_see() {
    let cluster = start_with_users(AccessMode::Enforcing);
    let node = &cluster.nodes[0];
    let allow = |resource: &str| {
        let entry = json!({ "resource": resource, "actions": ["Sub"], "decision": "Allow" });
        admin(node, "PATCH", "/v1/users/shop/acl", &json!({ "entries": [entry] }));
    };
    allow("Topic:pay-eu");
    allow(&format!("Group:{GROUP}"));
    let members = &mut [SHOP, ADMINISTRATOR].map(|user| Consumer {
        client: plain(node, user).expect("a user"),
        ..subscriber(node, user.0, ".*")
    });
    create(&mut members[1].client, topic("pay-eu", 2, &[]));
    eventually("the rules", || (members[0].error() == ErrorCode::NONE).then_some(()));
    eventually("an even share", || (round(members) == [1, 1]).then_some(()));

    let secret = create(&mut members[1].client, topic("pay-us", 6, &[])).topic_id;
    members[1].confirm();
    eventually("an owner for the new topic", || {
        let counts = round(members);
        assert!(members[0].assigned.iter().all(|of| of.topic_id != secret));
        (counts == [2, 6]).then_some(())
    });
    allow("Topic:pay-us");
    eventually("a share of the new topic", || (round(members) == [4, 4]).then_some(()));
}

#[test]
fn the_offsets_of_a_matching_topic_are_in_use() {
    let cluster = start(1, 1);
    let mut member = subscriber(&cluster.nodes[0], "reader", "or[\\w-.]+");
    member.client.create("orders");
    assert_eq!(member.heartbeat().len(), 4);
    assert_eq!(member.describe().members[0].subscribed_topic_regex.as_deref(), Some("or[\\w-.]+"));
    let partitions = vec![OffsetDeleteRequestPartition { partition_index: 0 }];
    let topics = vec![OffsetDeleteRequestTopic { name: "orders".to_owned(), partitions }];
    let deleted = member.client.call(0, &OffsetDeleteRequest { group_id: GROUP.to_owned(), topics });
    assert_eq!(deleted.topics[0].partitions[0].error_code, ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC);

    member.next.subscribed_topic_regex = Some("other".to_owned());
    assert!(member.heartbeat().is_empty());
}

#[test]
fn transactions_are_listed_by_a_pattern_of_re2() {
    let cluster = start(1, 1);
    let client = &mut Client::of(&cluster.nodes[0]);
    Teller::init(client, 60_000).expect("a producer");
    let mut list = |pattern: &str| {
        let request = ListTransactionsRequest {
            transactional_id_pattern: Some(pattern.to_owned()),
            ..Default::default()
        };
        let response = client.call(2, &request);
        (response.error_code, response.transaction_states.len())
    };
    assert_eq!(
        [r"\Qtell\E\p{L}+", "tell", "(?x)teller"].map(&mut list),
        [(ErrorCode::NONE, 1), (ErrorCode::NONE, 0), (ErrorCode::INVALID_REGULAR_EXPRESSION, 0)]
    );
}

#[test]
fn lists_and_patterns_have_every_topic_while_a_broker_group_is_down() {
    let mut cluster = start_with_a_group_per_node();
    let client = &mut Client::of(&cluster.nodes[0]);
    let names = Vec::from_iter((0..10).map(|number| format!("pay-{number}")));
    let expected = Vec::from_iter(names.iter().map(|name| {
        let id = create(client, topic(name, 1, &[])).topic_id;
        let leader = client.create(name).topics[0].partitions[0].leader_id;
        (name.clone(), id, if leader == 3 { -1 } else { leader })
    }));
    assert_eq!(BTreeSet::from_iter(expected.iter().map(|of| of.2)), [-1, 1, 2].into());
    // An import counts only if it was made with the identities of all broker groups, and a node knows them.
    eventually("a complete directory", || {
        let stored = cluster.nodes[0].hosted().state().group_list();
        let groups = stored.groups.iter().map(|of| GroupRecord {
            id: of.id,
            name: of.name.clone(),
            state: of.state.cast_signed(),
        });
        let list =
            GroupList { revision: stored.revision, groups: groups.collect(), imported: stored.imported };
        let is_settled = |node: &Node| node.at_edge(async |edge| edge.metadata().is_settled(&list));
        cluster.nodes.iter().all(is_settled).then_some(())
    });
    cluster.nodes[2].kill();

    // Only the first node has cached the topics.
    for node in &cluster.nodes[..2] {
        let client = &mut Client::of(node);
        let by_name = |name: &String| MetadataRequestTopic { name: Some(name.clone()), ..Default::default() };
        let by_id = |of: &(_, _, _)| MetadataRequestTopic { topic_id: of.1, name: None };
        for topics in
            [None, Some(expected.iter().map(by_id).collect()), Some(names.iter().map(by_name).collect())]
        {
            let request = MetadataRequest { topics, ..Default::default() };
            let response = eventually("a survey of the nodes", || {
                Some(client.call(12, &request)).filter(|response| response.brokers.len() == 2)
            });
            let shown = |of: MetadataResponseTopic| {
                (of.name.expect("a name"), of.topic_id, of.partitions[0].leader_id)
            };
            assert_eq!(Vec::from_iter(response.topics.into_iter().map(shown)), expected);
        }
        let request = DescribeTopicPartitionsRequest { response_partition_limit: 100, ..Default::default() };
        let shown = |of: DescribedTopic| (of.name.expect("a name"), of.topic_id, of.partitions[0].leader_id);
        assert_eq!(Vec::from_iter(client.call(0, &request).topics.into_iter().map(shown)), expected);
        let resources =
            client.call(1, &ListConfigResourcesRequest { resource_types: vec![2] }).config_resources;
        assert_eq!(Vec::from_iter(resources.into_iter().map(|of| of.resource_name)), names);
        let offsets = |of: &(_, _, _)| OffsetFetchRequestTopics {
            topic_id: of.1,
            partition_indexes: vec![0],
            ..Default::default()
        };
        let topics = Some(expected.iter().map(offsets).collect());
        let groups =
            vec![OffsetFetchRequestGroup { group_id: GROUP.to_owned(), topics, ..Default::default() }];
        let fetched = client.call(10, &OffsetFetchRequest { groups, ..Default::default() }).groups.remove(0);
        assert_eq!((fetched.error_code, fetched.topics.len()), (ErrorCode::NONE, 10));
        let directories = client.call(4, &DescribeLogDirsRequest { topics: None });
        let own = expected.iter().filter(|of| u64::try_from(of.2) == Ok(node.config.node_id().get()));
        assert_eq!(directories.results[0].topics.len(), own.count());
    }
    assert_eq!(subscriber(&cluster.nodes[1], "reader", "pay.*").heartbeat().len(), 10);
}

#[test]
fn the_first_topic_of_a_cluster_is_listed_if_a_broker_group_fails_right_after_its_creation() {
    let mut cluster = start_with_a_group_per_node();
    let client = &mut Client::of(&cluster.nodes[0]);
    create(client, topic("orders", 1, &[]));
    cluster.nodes[2].kill();
    let response = client.call(12, &MetadataRequest { topics: None, ..Default::default() });
    assert_eq!(Vec::from_iter(response.topics.into_iter().filter_map(|of| of.name)), ["orders"]);
}
