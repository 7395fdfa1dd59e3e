//! Kafka's administration of topics, and the partition catalog beside the tools of other protocols.

use ledgermq_broker::config::AccessMode;
use ledgermq_kafka::*;
use ledgermq_records::Codec;
use serde_json::{Value, json};

use super::access::{SHOP, start_with_users};
use super::client::{batch, plain, values};
use super::groups::Member;
use super::{Client, admin, start};
use crate::support::eventually;

const TOPIC: i8 = 2;

pub(super) fn topic(name: &str, num_partitions: i32, configs: &[(&str, &str)]) -> CreatableTopic {
    let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
        name: (*name).to_owned(),
        value: Some((*value).to_owned()),
    };
    let configs = configs.iter().map(config).collect();
    CreatableTopic {
        name: name.to_owned(),
        num_partitions,
        replication_factor: -1,
        assignments: Vec::new(),
        configs,
    }
}

pub(super) fn create(client: &mut Client, topic: CreatableTopic) -> CreatableTopicResult {
    client.call(7, &CreateTopicsRequest { topics: vec![topic], ..Default::default() }).topics.remove(0)
}

fn grow(client: &mut Client, name: &str, count: i32) -> ErrorCode {
    let topics = vec![CreatePartitionsTopic { name: name.to_owned(), count, assignments: None }];
    client.call(3, &CreatePartitionsRequest { topics, timeout_ms: 60_000, validate_only: false }).results[0]
        .error_code
}

fn delete(client: &mut Client, name: Option<&str>, topic_id: [u8; 16]) -> ErrorCode {
    let topics = vec![DeleteTopicState { name: name.map(str::to_owned), topic_id }];
    client.call(6, &DeleteTopicsRequest { topics, timeout_ms: 60_000, ..Default::default() }).responses[0]
        .error_code
}

/// The value, and whether it was set for the topic.
pub(super) fn config(client: &mut Client, name: &str, key: &str) -> (String, bool) {
    let configuration_keys = Some(vec![key.to_owned()]);
    let resources = vec![DescribeConfigsResource {
        resource_type: TOPIC,
        resource_name: name.to_owned(),
        configuration_keys,
    }];
    let config = client
        .call(4, &DescribeConfigsRequest { resources, ..Default::default() })
        .results
        .remove(0)
        .configs
        .remove(0);
    (config.value.expect("a value"), config.config_source == 1)
}

pub(super) fn amend(
    client: &mut Client,
    name: &str,
    key: &str,
    config_operation: i8,
    value: &str,
) -> ErrorCode {
    let configs = vec![IncrementalAlterableConfig {
        name: key.to_owned(),
        config_operation,
        value: Some(value.to_owned()),
    }];
    let resources = vec![IncrementalAlterConfigsResource {
        resource_type: TOPIC,
        resource_name: name.to_owned(),
        configs,
    }];
    client.call(1, &IncrementalAlterConfigsRequest { resources, validate_only: false }).responses[0]
        .error_code
}

fn truncate(client: &mut Client, name: &str, offset: i64) -> (ErrorCode, i64) {
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset }];
    let topics = vec![DeleteRecordsTopic { name: name.to_owned(), partitions }];
    let result = client
        .call(2, &DeleteRecordsRequest { topics, timeout_ms: 60_000 })
        .topics
        .remove(0)
        .partitions
        .remove(0);
    (result.error_code, result.low_watermark)
}

fn await_partitions(client: &mut Client, name: &str, count: usize) -> [u8; 16] {
    eventually("the partitions", || {
        let topic = client.metadata(name, false).topics.remove(0);
        (topic.partitions.len() == count).then_some(topic.topic_id)
    })
}

#[test]
fn partitions_keep_their_numbers_whichever_tool_grows_the_topic_and_offsets_go_with_it() {
    let cluster = start(3, 2);
    let mut clients = Vec::from_iter(cluster.nodes.iter().map(Client::of));
    let id = create(&mut clients[0], topic("orders", 3, &[])).topic_id;
    for (partition, client) in (0..).zip(&mut clients) {
        let known = client.metadata("orders", false).topics.remove(0);
        assert_eq!((known.topic_id, known.partitions.len()), (id, 3), "every node knows the topic at once");
        client.append("orders", partition, &batch(&[partition.to_string()], Codec::None));
    }
    assert_eq!(grow(&mut clients[1], "orders", 3), ErrorCode::INVALID_PARTITIONS);
    assert_eq!(grow(&mut clients[1], "orders", 5), ErrorCode::NONE);
    assert_eq!(await_partitions(&mut clients[2], "orders", 5), id);
    admin(&cluster.nodes[0], "PATCH", "/v1/topics/orders", &json!({ "queues": 4 }));
    for client in &mut clients {
        assert_eq!(await_partitions(client, "orders", 8), id);
        for partition in 0..3 {
            assert_eq!(values(&client.read("orders", partition, 0)), [partition.to_string()]);
        }
    }

    let mut tool = Member::at(Client::of(&cluster.nodes[2]));
    assert_eq!(tool.commit("orders", 0, 1), ErrorCode::NONE);
    admin(&cluster.nodes[0], "DELETE", "/v1/topics/orders", &Value::Null);
    admin(&cluster.nodes[0], "PUT", "/v1/topics/orders", &json!({ "queues": 1 }));
    let new_id = await_partitions(&mut clients[1], "orders", 2);
    assert_eq!((new_id == id, tool.committed("orders", 0)), (false, -1));
    assert_eq!(delete(&mut clients[0], None, id), ErrorCode::UNKNOWN_TOPIC_ID);
    assert_eq!(delete(&mut clients[0], None, new_id), ErrorCode::NONE);
    assert_eq!(delete(&mut clients[0], Some("orders"), [0; 16]), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);

    // Of concurrent creations, one succeeds and decides the count.
    let outcomes = std::thread::scope(|scope| {
        let racing = (1..)
            .zip(&mut clients)
            .map(|(count, client)| scope.spawn(move || create(client, topic("a.b", count, &[]))));
        Vec::from_iter(Vec::from_iter(racing).into_iter().map(|thread| thread.join().expect("a response")))
    });
    let created = Vec::from_iter(
        (1..).zip(&outcomes).filter(|(_, of)| of.error_code != ErrorCode::TOPIC_ALREADY_EXISTS),
    );
    assert!(matches!(created[..], [(count, of)] if of.num_partitions == count), "{outcomes:?}");
}

#[test]
fn topics_are_validated_configured_and_truncated() {
    let cluster = start(1, 2);
    let client = &mut Client::of(&cluster.nodes[0]);
    let assignments = vec![CreatableReplicaAssignment { partition_index: 0, broker_ids: vec![1] }];
    for (topic, code) in [
        (topic("a b", 1, &[]), ErrorCode::INVALID_TOPIC_EXCEPTION),
        (topic("t", 0, &[]), ErrorCode::INVALID_PARTITIONS),
        (topic("t", i32::MAX, &[]), ErrorCode::INVALID_PARTITIONS),
        (topic("t", 1, &[("retention.ms", "soon")]), ErrorCode::INVALID_CONFIG),
        (topic("t", 1, &[("perm", "0")]), ErrorCode::INVALID_CONFIG),
        (
            CreatableTopic { replication_factor: 2, ..topic("t", 1, &[]) },
            ErrorCode::INVALID_REPLICATION_FACTOR,
        ),
        (CreatableTopic { assignments, ..topic("t", -1, &[]) }, ErrorCode::INVALID_REPLICA_ASSIGNMENT),
    ] {
        assert_eq!(create(client, topic).error_code, code);
    }
    let validation =
        CreateTopicsRequest { topics: vec![topic("t", -1, &[])], validate_only: true, ..Default::default() };
    assert_eq!(client.call(7, &validation).topics[0].num_partitions, 8);
    assert_eq!(client.metadata("t", false).topics[0].error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);

    let configs = [("cleanup.policy", "compact"), ("retention.ms", "60000"), ("segment.bytes", "52428800")];
    assert_eq!(create(client, topic("t", 1, &configs)).error_code, ErrorCode::NONE);
    for (key, value) in configs {
        assert_eq!(config(client, "t", key), (value.to_owned(), true));
    }
    assert_eq!(truncate(client, "t", -1).0, ErrorCode::POLICY_VIOLATION);
    assert_eq!(amend(client, "t", "cleanup.policy", 2, "delete"), ErrorCode::NONE);
    assert_eq!(config(client, "t", "cleanup.policy").0, "compact,delete");
    assert_eq!(amend(client, "t", "retention.ms", 2, "1"), ErrorCode::INVALID_CONFIG);
    let resources = vec![AlterConfigsResource {
        resource_type: TOPIC,
        resource_name: "t".to_owned(),
        configs: Vec::new(),
    }];
    assert_eq!(
        client.call(2, &AlterConfigsRequest { resources, validate_only: false }).responses[0].error_code,
        ErrorCode::NONE
    );
    assert_eq!(config(client, "t", "cleanup.policy"), ("delete".to_owned(), false));
    let retention_ms = 168 * 3_600_000;
    assert_eq!(config(client, "t", "retention.ms"), (retention_ms.to_string(), false));

    client.append("t", 0, &batch(&["a", "b", "c"], Codec::None));
    assert_eq!(truncate(client, "t", 4), (ErrorCode::OFFSET_OUT_OF_RANGE, -1));
    for offset in [2, 1] {
        assert_eq!(truncate(client, "t", offset), (ErrorCode::NONE, 2));
    }
    assert_eq!((client.offset("t", 0, -2).offset, values(&client.read("t", 0, 2))), (2, vec!["c"]));
}

#[test]
fn administration_and_groups_need_their_permissions_and_changes_are_audited() {
    let cluster = start_with_users(AccessMode::Enforcing);
    let node = &cluster.nodes[0];
    let mut shop = Member::at(plain(node, SHOP).expect("a known user"));
    assert_eq!(
        create(&mut shop.client, topic("orders", 1, &[])).error_code,
        ErrorCode::TOPIC_AUTHORIZATION_FAILED
    );
    assert_eq!(shop.commit("orders", 0, 1), ErrorCode::GROUP_AUTHORIZATION_FAILED);

    let allow = |resource: &str, action: &str| {
        admin(
            node,
            "PATCH",
            "/v1/users/shop/acl",
            &json!({ "entries": [{ "resource": resource, "actions": [action], "decision": "Allow" }] }),
        )
    };
    allow("Topic:orders", "Create");
    allow("Group:billing*", "Sub");
    eventually("the rules", || {
        (shop.commit("orders", 0, 1) == ErrorCode::TOPIC_AUTHORIZATION_FAILED).then_some(())
    });
    assert_eq!(create(&mut shop.client, topic("orders", 1, &[])).error_code, ErrorCode::NONE);
    let denied = [
        grow(&mut shop.client, "orders", 2),
        amend(&mut shop.client, "orders", "retention.ms", 0, "1"),
        truncate(&mut shop.client, "orders", -1).0,
        delete(&mut shop.client, Some("orders"), [0; 16]),
    ];
    assert_eq!(denied, [ErrorCode::TOPIC_AUTHORIZATION_FAILED; 4]);
    let audit = admin(node, "GET", "/v1/audit", &Value::Null).to_string();
    assert_eq!(
        (audit.matches("kafka CreateTopics").count(), audit.matches("kafka ").count()),
        (1, 1),
        "{audit}"
    );
}
