//! The settings of consumer groups by key, and the lag and topic types that RocketMQ's tools see.

use std::collections::BTreeMap;
use std::time::Duration;

use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_common::group_options::GroupOptions;
use ledgermq_proto::admin::{ConfigureConsumerGroupRequest, ConsumerGroupConfig, CreateTopicRequest};
use ledgermq_proto::rocketmq::{Code, LiteSubscriptionAction, MessageType};
use ledgermq_remoting::bodies::{Body as _, Counters, GroupConfig};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{
    CloneRequest, CommitOffsetRequest, CounterRequest, GroupRequest, ProgressRequest, ResetRequest,
};
use ledgermq_state::{Command, ConsumerGroupId, SetGroupOptions};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::delayed::delayed_by;
use crate::kafka;
use crate::kept_files::{configure as configure_topic, propose};
use crate::lite::{self, drain, lite, sync_for};
use crate::remoting::{Nothing, Wire};
use crate::remoting_messages::connect;
use crate::support::client::{Receive, handle, id, message, system};
use crate::support::{Client, Cluster, Node, admin, eventually, stop};

async fn configure(
    cluster: &Cluster,
    name: &str,
    settings: &[(&str, &str)],
) -> tonic::Result<ConsumerGroupConfig> {
    let settings = settings.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect();
    let request = ConfigureConsumerGroupRequest { name: name.to_owned(), settings };
    admin(cluster, 0).await.configure_consumer_group(request).await.map(tonic::Response::into_inner)
}

fn three_nodes() -> Cluster {
    let (cluster, _) = crate::remoting::start(3, |config| {
        kafka::open_ports(config);
        config.topics.default_queues = 1;
    });
    cluster
}

/// Use the connection at once: a broker closes one that is silent until its handshake deadline.
fn with_tools() -> (Cluster, Wire) {
    let cluster = three_nodes();
    let wire = connect(&cluster);
    (cluster, wire)
}

fn update_group(wire: &mut Wire, attributes: &Value) -> Frame {
    let body = json!({ "groupName": "agents", "attributes": attributes }).to_string();
    wire.call_with(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, &Nothing, body.into())
}

fn attributes(wire: &mut Wire) -> Value {
    let shown = wire
        .call(request::GET_SUBSCRIPTIONGROUP_CONFIG, &GroupRequest { consumer_group: "agents".to_owned() });
    json!(GroupConfig::read(&shown.body).expect("a configuration").attributes)
}

#[test]
fn the_attributes_of_mqadmin_take_effect_and_outlast_other_changes() {
    let (cluster, mut wire) = with_tools();
    let node = &cluster.nodes[cluster.leader()];
    let set = json!({ "+lite.sub.model": "Exclusive", "+priority.factor": "40", "+owner": "payments" });
    assert_eq!(update_group(&mut wire, &set).code, response::SUCCESS);
    assert_eq!(update_group(&mut wire, &json!({ "+lite.sub.client.quota": "5000" })).code, response::SUCCESS);
    let (hosted, exclusive) = (node.hosted(), json!("Exclusive"));
    let in_effect =
        || hosted.state().group_attributes(hosted.state().consumer_group("agents").expect("created").id);
    assert_eq!(
        (in_effect().exclusive, in_effect().priority_factor, in_effect().client_quota),
        (true, 40, 5_000)
    );
    assert_eq!(attributes(&mut wire)["lite.sub.model"], exclusive);

    for wrong in [json!({ "+lite.sub.modle": "Shared" }), json!({ "+priority.factor": "101", "-owner": "" })]
    {
        assert_ne!(update_group(&mut wire, &wrong).code, response::SUCCESS, "{wrong}");
    }
    assert_eq!(update_group(&mut wire, &json!({ "-lite.sub.model": "" })).code, response::SUCCESS);
    kafka::admin(node, "PUT", "/v1/groups/agents", &json!({ "priority_factor": 0 }));
    assert!(!in_effect().exclusive);
    let expected = json!({ "lite.sub.client.quota": "5000", "owner": "payments", "priority.factor": "0" });
    assert_eq!(attributes(&mut wire), expected);
    assert_eq!(
        kafka::admin(node, "GET", "/v1/groups/agents/config", &Value::Null)["groups"][0]["settings"],
        expected
    );
}

/// Stores attributes as an earlier release did: unchecked and without effect.
fn store_unchecked(node: &Node, wire: &mut Wire, attributes: &Value) -> ConsumerGroupId {
    update_group(wire, &json!({}));
    let consumer_group = node.hosted().state().consumer_group("agents").expect("created").id;
    let displayed = json!({ "groupName": "", "attributes": attributes }).to_string();
    let stored =
        SetGroupOptions { consumer_group, options: GroupOptions { displayed, ..Default::default() } };
    propose(node, &Runtime::new().expect("a runtime"), Command::SetGroupOptions(stored));
    consumer_group
}

#[test]
fn invalid_attributes_of_an_earlier_release_can_be_sent_back_and_removed() {
    let (cluster, mut wire) = with_tools();
    let node = &cluster.nodes[cluster.leader()];
    store_unchecked(node, &mut wire, &json!({ "max.foo": "1", "priority.factor": "500" }));
    let shown = attributes(&mut wire);
    assert_eq!(shown, json!({ "max.foo": "1" }));
    assert_eq!(update_group(&mut wire, &shown).code, response::SUCCESS);
    for wrong in [json!({ "max.foo": "2" }), json!({ "priority.factor": "500" })] {
        assert_ne!(update_group(&mut wire, &wrong).code, response::SUCCESS, "{wrong}");
    }

    let health = || kafka::admin(node, "GET", "/v1/health", &Value::Null).to_string();
    eventually("the advice", || health().contains("group set agents priority.factor=`").then_some(()));
    assert_eq!(update_group(&mut wire, &json!({ "-priority.factor": "" })).code, response::SUCCESS);
    eventually("its end", || (!health().contains("group_setting_inactive")).then_some(()));
}

#[test]
fn an_attribute_that_an_earlier_release_only_stored_stays_inactive_until_it_is_set_again() {
    let (cluster, mut wire) = with_tools();
    let (node, hosted) = (&cluster.nodes[cluster.leader()], cluster.nodes[cluster.leader()].hosted());
    let consumer_group = store_unchecked(node, &mut wire, &json!({ "lite.sub.wildcard": "true" }));
    let health = || kafka::admin(node, "GET", "/v1/health", &Value::Null).to_string();

    update_group(&mut wire, &json!({ "+priority.factor": "40" }));
    assert_eq!(attributes(&mut wire), json!({ "priority.factor": "40" }));
    assert!(!hosted.state().group_options(consumer_group).is_wildcard);
    eventually("a finding", || {
        health().contains("admin group set agents lite.sub.wildcard=true").then_some(())
    });

    update_group(&mut wire, &json!({ "+lite.sub.wildcard": "true" }));
    assert!(hosted.state().group_options(consumer_group).is_wildcard);
    eventually("its end", || (!health().contains("group_setting_inactive")).then_some(()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wildcard_group_reads_the_lite_topics_of_all_broker_groups_across_a_failover() {
    let mut cluster = lite::start(3, "rooms", MessageType::Lite).await;
    let shown = configure(&cluster, "all", &[("lite.sub.wildcard", "true")]).await.expect("configured");
    let expected = BTreeMap::from([("lite.sub.wildcard".to_owned(), "true".to_owned())]);
    assert_eq!(Vec::from_iter(shown.groups.iter().map(|of| &of.settings)), [&expected; 2]);
    let (leader, client) =
        (cluster.leader(), Client::connect(&cluster.nodes[cluster.follower()].client_addr()).await);
    assert_eq!(sync_for(&client, "all", "rooms", LiteSubscriptionAction::CompleteAdd, &[]).await, Code::Ok);
    assert_eq!(
        sync_for(&client, "all", "rooms", LiteSubscriptionAction::PartialAdd, &["a"]).await,
        Code::BadRequest
    );
    for round in ["a", "b"] {
        let ids = Vec::from_iter((0..6).map(|number| format!("{round}{number}")));
        for id in &ids {
            client.send(lite(id, id)).await;
        }
        if round == "b" {
            tokio::task::block_in_place(|| cluster.nodes[leader].kill());
            let has_leader = |group| cluster.nodes.iter().any(|node| node.leads(group));
            eventually("both leaders", || (has_leader("g") && has_leader("h")).then_some(()));
        }
        assert_eq!(drain(&client, "rooms", "all").await, ids);
    }
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_with_a_start_time_skips_only_what_was_stored_before_it() {
    let cluster = lite::start(1, "rooms", MessageType::Lite).await;
    let client = Client::connect(&cluster.nodes[0].client_addr()).await;
    let send = async |id: &str| {
        client.send(message("orders", id, id)).await;
        client.send(lite("a", id)).await;
    };
    send("before").await;
    let sent_by = SystemClock.now();
    eventually("the next millisecond", || (SystemClock.now() > sent_by).then_some(()));
    for name in ["billing", "agents", "archive"] {
        configure(&cluster, name, &[("start.time", "now")]).await.expect("configured");
    }
    configure(&cluster, "archive", &[("lite.sub.wildcard", "true")]).await.expect("configured");
    send("after").await;
    assert_eq!(
        sync_for(&client, "agents", "rooms", LiteSubscriptionAction::PartialAdd, &["a"]).await,
        Code::Ok
    );
    assert_eq!(drain(&client, "orders", "billing").await, ["after"]);
    assert_eq!(drain(&client, "rooms", "agents").await, ["after"]);

    send("later").await;
    let raised = configure(&cluster, "billing", &[("start.time", "now")]).await.expect_err("rejected");
    assert!(raised.message().contains("group reset"), "{raised}");
    assert_eq!(drain(&client, "orders", "billing").await, ["later"]);
    assert_eq!(drain(&client, "rooms", "archive").await, ["after", "later"]);
    let future =
        configure(&cluster, "billing", &[("start.time", "99999999999999")]).await.expect_err("rejected");
    assert!(future.message().contains("in the future"), "{future}");
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bound_wildcard_group_is_owed_messages_before_its_first_receive_and_none_after_its_end() {
    let cluster = lite::start(1, "rooms", MessageType::Lite).await;
    let client = Client::connect(&cluster.nodes[0].client_addr()).await;
    configure(&cluster, "all", &[("lite.sub.wildcard", "true"), ("lite.bind.topic", "rooms")])
        .await
        .expect("configured");
    let send = async |round: &str| {
        for room in ["a", "b", "c", "d", "e", "f"] {
            client.send(lite(room, &format!("{room}{round}"))).await;
        }
    };
    send("1").await;
    let lag = |state: &ledgermq_state::BrokerState| {
        state
            .lag(state.consumer_group("all").expect("created").id, state.topic("rooms").expect("created").id)
            .ready
    };
    assert_eq!(cluster.nodes[0].all_hosted().iter().map(|hosted| lag(hosted.state())).sum::<u64>(), 6);

    configure(&cluster, "all", &[("lite.sub.wildcard", "false")]).await.expect("configured");
    send("2").await;
    assert_eq!(sync_for(&client, "all", "rooms", LiteSubscriptionAction::PartialAdd, &["a"]).await, Code::Ok);
    assert_eq!(drain(&client, "rooms", "all").await, ["a1", "a2"]);
    stop(cluster).await;
}

#[test]
fn one_message_that_waits_for_a_retry_is_a_lag_of_one() {
    let (cluster, runtime) = (three_nodes(), Runtime::new().expect("a runtime"));
    runtime.block_on(async {
        let client = Client::connect(&cluster.nodes[0].client_addr()).await;
        client.send(message("orders", "first", "first")).await;
        let held = Receive { invisible: Duration::from_secs(3_600), ..Receive::default() };
        assert_eq!(client.receive("orders", "billing", held).await.1.len(), 1);
        for number in 0..20 {
            client.send(message("orders", &number.to_string(), "more")).await;
        }
        assert_eq!(drain(&client, "orders", "billing").await.len(), 20);
    });
    let asked = ProgressRequest { consumer_group: "billing".to_owned(), topic: None };
    let progress = connect(&cluster).call(request::GET_CONSUME_STATS, &asked).body;
    let progress = String::from_utf8_lossy(&progress);
    assert!(progress.contains(r#""brokerOffset":21,"consumerOffset":20"#), "{progress}");
}

#[test]
fn a_mixed_topic_takes_each_type_and_keeps_the_order_of_a_message_group() {
    let cluster = three_nodes();
    let (node, runtime) = (&cluster.nodes[0], Runtime::new().expect("a runtime"));
    kafka::admin(node, "PUT", "/v1/topics/orders", &json!({ "queues": 4 }));
    configure_topic(node, "orders", json!({ "message.type": "MIXED" }));
    runtime.block_on(async {
        let client = Client::connect(&node.client_addr()).await;
        configure(&cluster, "billing", &[("fifo", "true")]).await.expect("configured");
        for step in ["0", "1", "2"] {
            let mut ordered = message("orders", step, step);
            ordered.system_properties.get_or_insert_default().message_group = Some("account".to_owned());
            client.send(ordered).await;
        }
        for step in ["0", "1", "2"] {
            let (_, received) =
                client.receive("orders", "billing", Receive { batch: 1, ..Receive::default() }).await;
            assert_eq!((id(&received[0]), system(&received[0]).message_type()), (step, MessageType::Fifo));
            let brief = Receive { poll: Duration::from_millis(100), ..Receive::default() };
            assert_eq!(client.receive("orders", "billing", brief).await.1, []);
            assert_eq!(client.ack_handle("orders", "billing", handle(&received[0])).await, Code::Ok);
        }
        client.send(delayed_by("orders", "delayed", 1)).await;
        let (_, received) = client.receive("orders", "billing", Receive::default()).await;
        assert_eq!(system(&received[0]).message_type(), MessageType::Delay);
    });
}

/// The group `agents` consumes two messages of `orders` and two of the parent `rooms`. One more waits in each.
fn with_consumed_messages() -> (Cluster, Wire) {
    let cluster = three_nodes();
    Runtime::new().expect("a runtime").block_on(async {
        let create = CreateTopicRequest {
            name: "rooms".to_owned(),
            message_type: MessageType::Lite as i32,
            ..CreateTopicRequest::default()
        };
        admin(&cluster, 0).await.create_topic(create).await.expect("created");
        configure(&cluster, "agents", &[("lite.sub.wildcard", "true")]).await.expect("configured");
        let client = Client::connect(&cluster.nodes[0].client_addr()).await;
        for id in ["a", "b", "c"] {
            if id == "c" {
                assert_eq!(drain(&client, "orders", "agents").await, ["a", "b"]);
                assert_eq!(drain(&client, "rooms", "agents").await, ["a", "b"]);
            }
            client.send(message("orders", id, id)).await;
            client.send(lite(id, id)).await;
        }
    });
    let wire = connect(&cluster);
    (cluster, wire)
}

#[test]
fn positions_in_lite_topics_are_neither_copied_nor_set_by_queue() {
    let (cluster, mut wire) = with_consumed_messages();
    let (from, to, topic) = ("agents".to_owned(), "copy".to_owned(), "rooms".to_owned());
    let copy = |topic: Option<&str>| CloneRequest {
        from: from.clone(),
        to: to.clone(),
        topic: topic.map(str::to_owned),
    };
    // `mqadmin cloneGroupOffset` commits the offset of each queue.
    let commit = CommitOffsetRequest {
        consumer_group: to.clone(),
        topic: topic.clone(),
        queue_id: 0,
        commit_offset: 0,
    };
    let reset =
        ResetRequest { consumer_group: from.clone(), topic, queue_id: Some(0), ..ResetRequest::default() };
    for response in [
        wire.call(request::CLONE_GROUP_OFFSET, &copy(Some("rooms"))),
        wire.call(request::CLONE_GROUP_OFFSET, &copy(None)),
        wire.call(request::UPDATE_CONSUMER_OFFSET, &commit),
        wire.call(request::INVOKE_BROKER_TO_RESET_OFFSET, &reset),
    ] {
        assert_eq!(response.code, response::MESSAGE_ILLEGAL, "{response:?}");
        assert!(response.remark.is_some_and(|why| why.contains("rooms has the type LITE")));
    }
    assert!(cluster.nodes[cluster.leader()].hosted().state().consumer_group("copy").is_none());
    assert_eq!(wire.call(request::CLONE_GROUP_OFFSET, &copy(Some("orders"))).code, response::SUCCESS);
}

/// These are the requests of `mqadmin statsAll`.
#[test]
fn the_statistics_of_a_new_group_count_each_message_of_a_topic_and_of_a_parent() {
    let (_cluster, mut wire) = with_consumed_messages();
    for topic in ["orders", "rooms"] {
        let mut day = |name: &str, key: String| {
            let counted =
                wire.call(request::VIEW_BROKER_STATS_DATA, &CounterRequest { name: name.to_owned(), key });
            Counters::read(&counted.body).map_or(0, |counted| counted.stats_day.sum)
        };
        eventually(&format!("3 stored and 2 consumed messages of {topic}"), || {
            let counted =
                (day("TOPIC_PUT_NUMS", topic.to_owned()), day("GROUP_GET_NUMS", format!("{topic}@agents")));
            (counted == (3, 2)).then_some(())
        });
        let asked = ProgressRequest { consumer_group: "agents".to_owned(), topic: Some(topic.to_owned()) };
        let progress = wire.call(request::GET_CONSUME_STATS, &asked).body;
        let progress = String::from_utf8_lossy(&progress);
        assert!(progress.contains(r#""brokerOffset":3,"consumerOffset":2"#), "{progress}");
    }
}
