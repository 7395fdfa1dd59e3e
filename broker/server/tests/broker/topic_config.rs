//! Built-in topics, read and write queue counts, permissions, and the name server's administration. The expected
//! codes are those of RocketMQ 4.9.7.

use ledgermq_broker::config::GroupEntry;
use ledgermq_common::topic_config::{
    CLEANUP_POLICY, MESSAGE_TYPE, PERM, READ_QUEUES, RESERVE_TIME, RETENTION_MS, WRITE_QUEUES,
};
use ledgermq_proto::admin::{
    ConfigureTopicRequest, ShowRetentionRequest, ShowTopicConfigRequest, ShowTopicRequest,
};
use ledgermq_proto::rocketmq::{Code, Permission, QueryRouteRequest};
use ledgermq_remoting::FieldError;
use ledgermq_remoting::bodies::{Body as _, ConsumerOffsets, KeyValues, TopicConfig, TopicList};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::{Ext, Frame};
use ledgermq_remoting::headers::{Header, Names, SendRequest};

use crate::order::{self, group_of, number_of, short, step, take};
use crate::remoting::{Nothing, Wire, start};
use crate::remoting_messages::to_queue;
use crate::support::client::{UNARY_DEADLINE, code, message, resource};
use crate::support::{Client, Cluster, PATIENCE, admin, eventually, stop};

/// Header fields, written as `name=value name=value`.
pub struct Fields<'a>(pub &'a str);

impl Header for Fields<'_> {
    fn read_as(_: Names, _: &Ext) -> Result<Self, FieldError> {
        Ok(Self(""))
    }

    fn write_as(&self, _: Names, ext: &mut Ext) {
        self.0
            .split(' ')
            .filter_map(|field| field.split_once('='))
            .for_each(|(name, value)| ext.set(name, value));
    }
}

fn done(answer: Frame) -> Frame {
    assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    answer
}

fn update(wire: &mut Wire, topic: &str, (read, write, perm): (i32, i32, i32), more: &str) -> Frame {
    let fields = format!("topic={topic} readQueueNums={read} writeQueueNums={write} perm={perm} {more}");
    wire.call(request::UPDATE_AND_CREATE_TOPIC, &Fields(&fields))
}

fn config(wire: &mut Wire, topic: &str) -> Option<TopicConfig> {
    let answer = wire.call(request::GET_TOPIC_CONFIG, &Fields(&format!("topic={topic}")));
    (answer.code != response::TOPIC_NOT_EXIST)
        .then(|| TopicConfig::read(&done(answer).body).expect("a config"))
}

fn send(wire: &mut Wire, topic: &str, queue: i32) -> i32 {
    let header = SendRequest { topic: topic.to_owned(), ..to_queue(queue, &[]) };
    wire.call_with(request::SEND_MESSAGE, &header, "body".into()).code
}

fn pull(wire: &mut Wire, topic: &str, queue: i32) -> i32 {
    let fields = format!(
        "consumerGroup=readers topic={topic} queueId={queue} queueOffset=0 maxMsgNums=1 sysFlag=4 commitOffset=0 \
         suspendTimeoutMillis=0 subscription=* subVersion=0"
    );
    wire.call(request::PULL_MESSAGE, &Fields(&fields)).code
}

/// Waits until the route has these read and write counts and this permission.
fn await_route(name_server: &mut Wire, topic: &str, wanted: (i32, i32, i32)) {
    eventually(&format!("the route {wanted:?} of {topic}"), || {
        let route = name_server.route(topic).ok()?;
        let of = &route.queue_datas[0];
        ((of.read_queue_nums, of.write_queue_nums, of.perm) == wanted).then_some(())
    });
}

fn broker(cluster: &Cluster, node: usize) -> Wire {
    Wire::connect(&cluster.nodes[node].config.listen.remoting)
}

/// Returns the first sample of a metric of the leader.
pub fn gauge(cluster: &Cluster, name: &str) -> Option<u64> {
    let (_, metrics) = cluster.nodes[cluster.leader()].http("/metrics");
    metrics.lines().find(|line| line.starts_with(name))?.rsplit(' ').next()?.parse().ok()
}

fn is_invalid_parameter(code: i32) -> bool {
    [response::SYSTEM_ERROR, response::INVALID_PARAMETER].contains(&code)
}

#[test]
fn built_in_topics_have_routes_and_take_messages_without_auto_creation() {
    let (cluster, name_servers) = start(1, |config| config.topics.auto_create = false);
    let (mut wire, mut name_server) = (broker(&cluster, 0), Wire::connect(&name_servers[0]));
    let listed = done(name_server.call(request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER, &Nothing));
    let listed = TopicList::read(&listed.body).expect("topics").topic_list;
    assert_eq!(
        listed,
        [
            "BenchmarkTest",
            "OFFSET_MOVED_EVENT",
            "SCHEDULE_TOPIC_XXXX",
            "SELF_TEST_TOPIC",
            "g",
            "test",
            "test_REPLY_TOPIC"
        ]
    );
    for topic in &listed {
        done(wire.call(request::GET_TOPIC_STATS_INFO, &Fields(&format!("topic={topic}"))));
    }
    for (topic, queues, perm) in [("test", 16, 7), ("g", 1, 7), ("BenchmarkTest", 1024, 6)] {
        await_route(&mut name_server, topic, (queues, queues, perm));
        assert_eq!(pull(&mut wire, topic, queues - 1), response::PULL_NOT_FOUND, "{topic}");
        assert_eq!(send(&mut wire, topic, queues - 1), response::SUCCESS, "{topic}");
        assert_eq!(pull(&mut wire, topic, queues - 1), response::SUCCESS, "{topic}");
        await_route(&mut name_server, topic, (queues, queues, perm));
    }
    for topic in ["SELF_TEST_TOPIC", "SCHEDULE_TOPIC_XXXX", "RMQ_SYS_TRANS_HALF_TOPIC"] {
        assert_eq!(send(&mut wire, topic, 0), response::NO_PERMISSION, "{topic}");
        assert!(is_invalid_parameter(update(&mut wire, topic, (1, 1, 6), "").code), "{topic}");
    }
    assert!(name_server.route("TBW102").is_err());

    for topic in ["%RETRY%readers", "%DLQ%readers"] {
        done(update(&mut wire, topic, (2, 1, 2), ""));
        await_route(&mut name_server, topic, (2, 1, 2));
    }
}

#[test]
fn a_topic_shrinks_without_losing_messages_and_stays_shrunk_under_a_new_leader() {
    let (mut cluster, name_servers) = start(3, |_| {});
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let (mut wire, mut name_server) = (broker(&cluster, follower), Wire::connect(&name_servers[follower]));
    let mut set = |wire: &mut Wire, wanted| {
        done(update(wire, "orders", wanted, ""));
        await_route(&mut name_server, "orders", wanted);
    };
    set(&mut wire, (8, 8, 6));
    set(&mut wire, (8, 2, 4));
    // A producer whose route is from before the change.
    assert_eq!((send(&mut wire, "orders", 5), pull(&mut wire, "orders", 5)), (0, 0));
    set(&mut wire, (2, 2, 6));
    assert_eq!(gauge(&cluster, "ledgermq_hidden_messages"), Some(1));

    cluster.nodes[leader].kill();
    cluster.leader();
    assert!(
        is_invalid_parameter(send(&mut wire, "orders", 5))
            && is_invalid_parameter(pull(&mut wire, "orders", 5))
    );
    set(&mut wire, (8, 2, 2));
    assert_eq!(pull(&mut wire, "orders", 5), response::NO_PERMISSION);
    set(&mut wire, (8, 2, 6));
    assert_eq!(pull(&mut wire, "orders", 5), response::SUCCESS);

    // Queues that were drained first hide nothing.
    let commit = Fields("consumerGroup=readers topic=orders queueId=5 commitOffset=1");
    done(wire.call(request::UPDATE_CONSUMER_OFFSET, &commit));
    let offsets = ConsumerOffsets::read(&done(wire.call(request::GET_ALL_CONSUMER_OFFSET, &Nothing)).body);
    assert_eq!(offsets.expect("offsets").offset_table["orders@readers"][&5], 1);
    set(&mut wire, (2, 2, 6));
    assert_eq!(gauge(&cluster, "ledgermq_hidden_messages"), None);
}

#[test]
fn a_change_or_deletion_at_one_broker_leaves_the_other_broker_groups_alone() {
    let (cluster, name_servers) = start(1, |config| {
        let second = GroupEntry { id: 2, name: "h".to_owned(), ..config.groups[0].clone() };
        config.groups.push(second);
    });
    let mut name_server = Wire::connect(&name_servers[0]);
    let route = name_server.route("h").expect("a route");
    assert_eq!(route.broker_datas.len(), 1);
    let (mut g, mut h) = (broker(&cluster, 0), Wire::connect(&route.broker_datas[0].broker_addrs[&0]));
    done(update(&mut g, "orders", (2, 2, 6), ""));
    assert_eq!(send(&mut g, "orders", 1), response::SUCCESS);
    done(update(&mut h, "orders", (6, 6, 6), ""));
    let queues = |wire: &mut Wire| config(wire, "orders").map(|config| config.write_queue_nums);
    assert_eq!((queues(&mut g), queues(&mut h)), (Some(2), Some(6)));
    done(h.call(request::DELETE_TOPIC_IN_BROKER, &Fields("topic=orders")));
    assert_eq!((queues(&mut h), pull(&mut g, "orders", 1)), (None, response::SUCCESS));
}

#[test]
fn attributes_and_flags_are_kept_and_an_invalid_list_changes_nothing() {
    let (cluster, _) = start(1, |_| {});
    let mut wire = broker(&cluster, 0);
    let more = "topicSysFlag=1 topicFilterType=MULTI_TAG attributes=+message.type=DELAY,+reserve.time=5";
    done(update(&mut wire, "a", (4, 4, 6), more));
    let stored = config(&mut wire, "a").expect("created");
    assert_eq!((stored.topic_sys_flag, stored.topic_filter_type.as_str()), (1, "MULTI_TAG"));
    for wrong in
        ["+x=y", "+message.type=BAD", "-queue.type", "+cleanup.policy=COMPACTION", "message.type=FIFO"]
    {
        assert_ne!(update(&mut wire, "a", (1, 1, 6), &format!("attributes={wrong}")).code, 0, "{wrong}");
    }
    assert_ne!(update(&mut wire, "a", (1, 2, 6), "attributes=+message.type=LITE").code, 0);
    assert_eq!(config(&mut wire, "a"), Some(stored));
    done(update(&mut wire, "a", (2, 2, 6), "attributes=+message.type=FIFO,-reserve.time"));
    let changed = config(&mut wire, "a").expect("there");
    assert_eq!(Vec::from_iter(changed.attributes), [("message.type".to_owned(), "FIFO".to_owned())]);
    done(update(&mut wire, "a", (2, 2, 6), "attributes=+retention.ms=-1"));
    assert_eq!(config(&mut wire, "a").expect("there").attributes["retention.ms"], "-1");

    let topics = |last: &str| {
        let first =
            r#"{"topicName":"b","readQueueNums":2,"writeQueueNums":3,"attributes":{"+message.type":"FIFO"}}"#;
        format!(r#"{{"topicConfigList":[{first},{{"topicName":"{last}"}}]}}"#).into()
    };
    assert_ne!(wire.call_with(request::UPDATE_AND_CREATE_TOPIC_LIST, &Nothing, topics("c.d")).code, 0);
    assert_eq!(config(&mut wire, "b"), None);
    done(wire.call_with(request::UPDATE_AND_CREATE_TOPIC_LIST, &Nothing, topics("c")));
    let counts =
        ["b", "c"].map(|name| config(&mut wire, name).map(|of| (of.read_queue_nums, of.write_queue_nums)));
    assert_eq!(counts, [Some((2, 3)), Some((16, 16))]);

    let groups = r#"{"groupConfigList":[{"groupName":"one"},{"groupName":"two","retryMaxTimes":3}]}"#;
    done(wire.call_with(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST, &Nothing, groups.into()));
    let two = done(wire.call(request::GET_SUBSCRIPTIONGROUP_CONFIG, &Fields("group=two")));
    assert!(String::from_utf8_lossy(&two.body).contains("\"retryMaxTimes\":3"));
}

#[test]
fn all_name_servers_share_the_kv_configuration_and_a_wiped_write_permission() {
    let (cluster, name_servers) = start(3, |_| {});
    let (mut one, mut other) = (Wire::connect(&name_servers[0]), Wire::connect(&name_servers[1]));
    let entry = Fields("namespace=n key=k value=v");
    done(one.call(request::PUT_KV_CONFIG, &entry));
    assert_eq!(done(other.call(request::GET_KV_CONFIG, &entry)).ext.get("value"), Some("v"));
    let all = done(other.call(request::GET_KVLIST_BY_NAMESPACE, &entry));
    assert_eq!(KeyValues::read(&all.body).expect("entries").table["k"], "v");
    done(other.call(request::DELETE_KV_CONFIG, &entry));
    assert_eq!(one.call(request::GET_KV_CONFIG, &entry).code, response::QUERY_NOT_FOUND);

    done(update(&mut broker(&cluster, 0), "orders", (4, 4, 6), ""));
    done(one.call(request::WIPE_WRITE_PERM_OF_BROKER, &Fields("brokerName=g")));
    await_route(&mut other, "orders", (4, 4, 4));
    await_route(&mut other, "TBW102", (4, 4, 5));
    assert_eq!(gauge(&cluster, "ledgermq_write_perm_wiped"), Some(1));
    done(one.call(request::ADD_WRITE_PERM_OF_BROKER, &Fields("brokerName=g")));
    await_route(&mut other, "orders", (4, 4, 6));
}

#[test]
fn a_configuration_update_is_applied_whole_or_rejected_whole() {
    let (cluster, name_servers) = start(3, |_| {});
    let (mut tool, mut names) = (broker(&cluster, cluster.follower()), Wire::connect(&name_servers[0]));
    done(update(&mut tool, "orders", (4, 4, 6), ""));
    let set = |wire: &mut Wire, code, body: &'static str| wire.call_with(code, &Nothing, body.into());
    let rejected =
        set(&mut tool, request::UPDATE_BROKER_CONFIG, "brokerPermission=2\ntransactionCheckMax=99\n");
    assert_eq!(rejected.code, response::REQUEST_CODE_NOT_SUPPORTED);
    assert!(rejected.remark.is_some_and(|remark| remark.contains("transactions.checks_max")));
    assert_eq!(pull(&mut tool, "orders", 0), response::PULL_NOT_FOUND);

    done(set(&mut tool, request::UPDATE_BROKER_CONFIG, "brokerPermission=2\nflushDiskType=SYNC_FLUSH\n"));
    await_route(&mut names, "orders", (4, 4, 2));
    assert_eq!(pull(&mut tool, "orders", 0), response::NO_PERMISSION);
    done(set(&mut tool, request::UPDATE_BROKER_CONFIG, "brokerPermission=6\n"));
    await_route(&mut names, "orders", (4, 4, 6));

    done(set(&mut names, request::UPDATE_NAMESRV_CONFIG, "orderMessageEnable=false\n"));
    let rejected = set(&mut names, request::UPDATE_NAMESRV_CONFIG, "orderMessageEnable=true\n");
    assert_eq!(rejected.code, response::REQUEST_CODE_NOT_SUPPORTED);
}

#[test]
fn the_offsets_in_a_consumers_memory_are_reported_through_any_node() {
    let (cluster, _) = start(3, |_| {});
    let (mut client, mut tool) = (broker(&cluster, 0), broker(&cluster, 1));
    let asked = Fields("group=readers topic=orders");
    assert_eq!(tool.call(request::INVOKE_BROKER_TO_GET_CONSUMER_STATUS, &asked).code, response::SYSTEM_ERROR);
    let heartbeat = r#"{"clientID":"c@1","consumerDataSet":[{"groupName":"readers","consumeType":"CONSUME_PASSIVELY",
        "messageModel":"CLUSTERING","consumeFromWhere":"CONSUME_FROM_LAST_OFFSET","subscriptionDataSet":[]}]}"#;
    done(client.call_with(request::HEART_BEAT, &Nothing, heartbeat.into()));
    tool.send(request::INVOKE_BROKER_TO_GET_CONSUMER_STATUS, &asked, "");
    let question = std::iter::from_fn(|| client.receive())
        .find(|frame| frame.code == request::GET_CONSUMER_STATUS_FROM_CLIENT);
    let table = r#"{{"brokerName":"g}","queueId":1,"topic":"orders"}:7}"#;
    let body = format!(r#"{{"consumerTable":{{}},"messageQueueTable":{table}}}"#);
    client.answer(&question.expect("a request").answer(response::SUCCESS).with_body(body));
    let status = done(tool.receive().expect("a response")).body;
    assert_eq!(status, format!(r#"{{"consumerTable":{{"c@1":{table}}},"messageQueueTable":{{}}}}"#));
}

fn change(name: &str, groups: &[&str], settings: &[(String, String)]) -> ConfigureTopicRequest {
    let groups = groups.iter().map(|group| (*group).to_owned()).collect();
    ConfigureTopicRequest { name: name.to_owned(), groups, settings: settings.iter().cloned().collect() }
}

async fn configure(cluster: &Cluster, name: &str, groups: &[&str], settings: &[(String, String)]) {
    let request = change(name, groups, settings);
    admin(cluster, 0).await.configure_topic(request).await.expect("configured");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_apply_to_the_named_broker_groups_and_an_invalid_change_sets_none() {
    let cluster = order::start(1).await;
    let mut admin = admin(&cluster, 0).await;
    configure(&cluster, "steps", &["g"], &[RETENTION_MS.to(60_000), RESERVE_TIME.to(5)]).await;
    for wrong in [PERM.to(256), RETENTION_MS.to(0), ("retention".to_owned(), "1".to_owned())] {
        let rejected = admin.configure_topic(change("steps", &[], &[RESERVE_TIME.to(6), wrong])).await;
        assert_eq!(rejected.expect_err("invalid").code(), tonic::Code::InvalidArgument);
    }
    let shown = admin.show_topic_config(ShowTopicConfigRequest { name: "steps".to_owned() }).await;
    let shown = shown.expect("shown").into_inner().groups.into_iter().map(|of| Vec::from_iter(of.settings));
    let fifo = || MESSAGE_TYPE.to("FIFO");
    assert_eq!(
        Vec::from_iter(shown),
        [vec![fifo(), RESERVE_TIME.to(5), RETENTION_MS.to(60_000)], vec![fifo()]]
    );
    let kept = admin.show_retention(ShowRetentionRequest { topic: "steps".to_owned() }).await;
    let kept = kept.expect("shown").into_inner().parts;
    assert_eq!((kept[0].retention_ms, kept[1].own_retention), (60_000, false));
    stop(cluster).await;
}

/// Returns the broker group and the number of each queue that has messages.
async fn used_queues(cluster: &Cluster, name: &str) -> Vec<(String, u32)> {
    let shown =
        admin(cluster, 0).await.show_topic(ShowTopicRequest { name: name.to_owned() }).await.expect("shown");
    let used = shown.into_inner().queues.into_iter().filter(|queue| queue.max_offset > 0);
    used.map(|queue| (queue.group, queue.id)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grpc_clients_avoid_closed_queues_and_broker_groups() {
    let cluster = order::start(1).await;
    let client = Client::connect(&cluster.nodes[0].client_addr()).await;
    let create =
        ledgermq_proto::admin::CreateTopicRequest { name: "t".to_owned(), queues: 2, ..Default::default() };
    admin(&cluster, 0).await.create_topic(create).await.expect("created");
    configure(&cluster, "t", &["g"], &[WRITE_QUEUES.to(1)]).await;
    configure(&cluster, "t", &["h"], &[PERM.to(0)]).await;

    let route = QueryRouteRequest { topic: Some(resource("t")), endpoints: None };
    let route = client.stub().query_route(client.request(route, UNARY_DEADLINE)).await.expect("a route");
    let permissions: Vec<_> =
        route.into_inner().message_queues.iter().map(|queue| queue.permission()).collect();
    assert_eq!(permissions, [Permission::ReadWrite, Permission::Read, Permission::None, Permission::None]);
    for number in 0..16 {
        client.send(message("t", &format!("id {number}"), "body")).await;
    }
    assert_eq!(used_queues(&cluster, "t").await, [("g".to_owned(), 0)]);

    configure(&cluster, "t", &["g"], &[PERM.to(0)]).await;
    let sent = client.try_send(vec![message("t", "late", "body")]).await.expect("a response");
    assert_eq!(code(sent.status.as_ref()), Code::Forbidden);
    assert_eq!(client.receive("t", "c", short()).await.0, Code::Forbidden);
    configure(&cluster, "t", &["g"], &[PERM.to(4), READ_QUEUES.to(0)]).await;
    let shown =
        admin(&cluster, 0).await.show_topic_config(ShowTopicConfigRequest { name: "t".to_owned() }).await;
    assert_eq!(shown.expect("shown").into_inner().groups[0].hidden_messages, 16);
    configure(&cluster, "t", &["g"], &[READ_QUEUES.to(2)]).await;
    assert_eq!(client.receive("t", "c", Default::default()).await.1.len(), 16);
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fifo_topic_shrinks_under_a_backlog_and_keeps_its_order() {
    const KEYS: usize = 24;
    let cluster = order::start(1).await;
    let client = Client::connect(&cluster.nodes[0].client_addr()).await;
    for (number, queues) in [(0, 3), (1, 1), (2, 2)] {
        configure(&cluster, "steps", &[], &[READ_QUEUES.to(queues), WRITE_QUEUES.to(queues)]).await;
        for key in 0..KEYS {
            let sent = client.try_send(vec![step(&format!("k{key}"), number)]).await.expect("a response");
            assert_eq!(code(sent.status.as_ref()), Code::Ok);
        }
    }
    let shown = admin(&cluster, 0).await.show_topic(ShowTopicRequest { name: "steps".to_owned() }).await;
    let shown = shown.expect("shown").into_inner();
    let current = shown.generations.iter().filter(|of| of.state == "current");
    assert_eq!(current.map(|of| (of.number, of.queues)).collect::<Vec<_>>(), [(2, 4), (2, 4)]);

    let (mut taken, began) =
        (std::collections::BTreeMap::<String, Vec<u32>>::new(), std::time::Instant::now());
    while taken.values().map(Vec::len).sum::<usize>() < 3 * KEYS {
        assert!(began.elapsed() < PATIENCE, "{taken:?}");
        for broker in ["g", "h"] {
            for message in take(&client, broker, 32).await {
                taken.entry(group_of(&message).to_owned()).or_default().push(number_of(&message));
                assert_eq!(client.ack("steps", "workers", &message).await, Code::Ok);
            }
        }
    }
    assert!(taken.values().all(|numbers| numbers == &[0, 1, 2]), "{taken:?}");
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compacted_topic_keeps_all_of_its_queues_open() {
    let cluster = tokio::task::spawn_blocking(|| Cluster::start(1)).await.expect("a cluster");
    Client::connect(&cluster.nodes[0].client_addr()).await.send(message("balances", "id", "100")).await;
    let mut admin = admin(&cluster, 0).await;
    let steps = [
        (WRITE_QUEUES.to(2), true),
        (CLEANUP_POLICY.to("compact"), false),
        (WRITE_QUEUES.to(4), true),
        (CLEANUP_POLICY.to("compact"), true),
        (WRITE_QUEUES.to(2), false),
        (READ_QUEUES.to(2), false),
        (READ_QUEUES.to(8), false),
    ];
    for (setting, is_allowed) in steps {
        let changed = admin.configure_topic(change("balances", &[], std::slice::from_ref(&setting))).await;
        let reason = changed.err().map(|status| status.message().to_owned());
        assert_eq!(reason.is_none(), is_allowed, "{setting:?}: {reason:?}");
        assert!(reason.is_none_or(|reason| reason.contains("a compacted topic must use all of its queues")));
    }
    let grown = change("balances", &[], &[READ_QUEUES.to(8), WRITE_QUEUES.to(8)]);
    admin.configure_topic(grown).await.expect("more queues");
    stop(cluster).await;
}
