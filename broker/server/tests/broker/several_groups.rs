//! Topics that come and go, in two broker groups: one poll sees both, and who only reads creates nothing.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use ledgermq_broker::config::GroupEntry;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::query_messages_request::By;
use ledgermq_proto::admin::{
    CreateTopicRequest, Cursor, DeleteTopicRequest, ListTopicPageRequest, ListTopicsRequest,
    QueryMessagesRequest, ShowLiteTopicsRequest, WhyRequest,
};
use ledgermq_proto::rocketmq::{Code, MessageType, QueryRouteRequest};
use tonic::transport::{Channel, Endpoint};

use crate::support::client::{Receive, UNARY_DEADLINE, code, id, message, resource};
use crate::support::{Client, Cluster, PATIENCE, stop};

/// One node with the groups `g` and `h`, where a first send creates a topic.
async fn start() -> (Cluster, Client, AdminClient<Channel>) {
    let start = || {
        Cluster::start_with(1, |config| {
            let second = GroupEntry { id: 2, name: "h".to_owned(), ..config.groups[0].clone() };
            config.groups.push(second);
        })
    };
    let cluster = tokio::task::spawn_blocking(start).await.expect("a cluster");
    let address = cluster.nodes[0].client_addr();
    let channel = Endpoint::from_shared(format!("http://{address}")).expect("an address").connect().await;
    let client = Client::connect(&address).await;
    (cluster, client, AdminClient::new(channel.expect("a broker")))
}

fn waiting() -> Receive {
    Receive { poll: PATIENCE, ..Receive::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_poll_is_answered_by_whichever_group_has_something() {
    let (cluster, client, _) = start().await;
    client.send(message("t", "first", "body")).await;
    for number in 0..12 {
        // The ids spread the messages over the groups; all polls name the same one.
        let (_, messages) = client.receive("t", "c", waiting()).await;
        assert_eq!(messages.len(), 1, "message {number} came to no poll that waited for it");
        assert_eq!(client.ack("t", "c", &messages[0]).await, Code::Ok);
        client.send(message("t", &format!("id {number}"), "body")).await;
    }
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_topic_stays_deleted_while_its_consumers_ask_for_it() {
    let (cluster, client, mut admin) = start().await;
    let fifo = CreateTopicRequest {
        name: "t".to_owned(),
        message_type: MessageType::Fifo.into(),
        ..CreateTopicRequest::default()
    };
    admin.create_topic(fifo.clone()).await.expect("created");
    admin.delete_topic(DeleteTopicRequest { name: "t".to_owned() }).await.expect("deleted");

    let route = QueryRouteRequest { topic: Some(resource("t")), endpoints: None };
    let route = client.stub().query_route(client.request(route, UNARY_DEADLINE)).await.expect("an answer");
    let route = route.into_inner();
    assert_eq!(code(route.status.as_ref()), Code::Ok, "a producer may ask for it before its first send");
    assert_eq!(route.message_queues.len(), 8, "the queues that it will have, four in each group");
    let short = Receive { poll: Duration::from_millis(300), ..Receive::default() };
    assert_eq!(client.receive("t", "c", short).await.0, Code::MessageNotFound);
    let topics = admin.list_topics(ListTopicsRequest::default()).await.expect("topics").into_inner();
    assert_eq!(topics.topics, []);

    // Whoever waits for it sees it come.
    let reader = client.clone();
    let waits = tokio::spawn(async move { reader.receive("t", "c", waiting()).await });
    admin.create_topic(fifo).await.expect("created anew with its type");
    let mut first = message("t", "first", "body");
    first.system_properties.as_mut().expect("system properties").message_group = Some("g".to_owned());
    client.send(first).await;
    let (_, messages) = waits.await.expect("a poll");
    assert_eq!(messages.iter().map(id).collect::<Vec<_>>(), ["first"]);
    stop(cluster).await;
}

#[test]
fn a_route_has_the_queues_of_a_group_whose_log_the_node_has_still_to_replay() {
    let mut cluster = Cluster::start_with(3, |config| {
        let second = GroupEntry { id: 2, name: "h".to_owned(), ..config.groups[0].clone() };
        config.groups.push(second);
    });
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let address = cluster.nodes[0].client_addr();
    let queues = async |address: String| {
        let client = Client::connect(&address).await;
        let route = QueryRouteRequest { topic: Some(resource("t")), endpoints: None };
        let route = client.stub().query_route(client.request(route, PATIENCE)).await;
        route.expect("an answer").into_inner().message_queues.len()
    };
    runtime.block_on(async { Client::connect(&address).await.send(message("t", "id", "body")).await });
    crate::support::eventually("the topic in both groups", || {
        (runtime.block_on(queues(address.clone())) == 8).then_some(())
    });
    cluster.nodes[0].shut_down();
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let derived = cluster.nodes[0].config.storage.data_dir.join("groups/2/derived");
    std::fs::remove_dir_all(derived).expect("deleted");

    // Without a leader it replays nothing: it knows the topic from the checkpoint of the first group alone.
    cluster.nodes[0].start();
    let asked = runtime.spawn(async move { queues(address).await });
    cluster.nodes[1].start();
    cluster.nodes[2].start();
    assert_eq!(runtime.block_on(asked).expect("a route"), 8);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_exists_for_every_query_while_one_group_does_not_have_it() {
    let (cluster, client, mut admin) = start().await;
    for (name, message_type, group) in [
        ("first", MessageType::Normal, "g"),
        ("lite", MessageType::Lite, "g"),
        ("last", MessageType::Normal, "h"),
    ] {
        let (name, groups) = (name.to_owned(), vec![group.to_owned()]);
        let create = CreateTopicRequest { name, groups, message_type: message_type.into(), queues: 1 };
        admin.create_topic(create).await.expect("created");
    }
    client.send(message("first", "id", "body")).await;
    let by = Some(By::MessageId("id".to_owned()));
    let query = QueryMessagesRequest { topic: "first".to_owned(), by, ..QueryMessagesRequest::default() };
    let page = admin.query_messages(query.clone()).await.expect("the first page").into_inner();
    let from = Some(Cursor { group: "h".to_owned(), offset: 0 });
    assert_eq!((page.messages.len(), &page.next), (1, &from));
    let next = QueryMessagesRequest { from: from.clone(), ..query };
    assert_eq!(admin.query_messages(next.clone()).await.expect("the last page").into_inner().next, None);
    let missing = admin.query_messages(QueryMessagesRequest { topic: "missing".to_owned(), ..next }).await;
    assert_eq!(missing.expect_err("in no group").code(), tonic::Code::NotFound);
    admin
        .show_lite_topics(ShowLiteTopicsRequest { topic: "lite".to_owned(), from, max: 0 })
        .await
        .expect("a page");

    let why =
        WhyRequest { topic: "last".to_owned(), message_id: "id".to_owned(), consumer_group: String::new() };
    let why = admin.why(why).await.expect("a verdict").into_inner();
    assert_eq!(why.verdict, why.parts[1].verdict, "the verdict is that of the group with the topic");
    assert_ne!(why.verdict, why.parts[0].verdict);
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_metric_series_of_a_deleted_topic_are_dropped() {
    let (cluster, client, mut admin) = start().await;
    for topic in ["kept", "deleted"] {
        client.send(message(topic, "id", "body")).await;
        assert_eq!(client.receive(topic, "c", waiting()).await.1.len(), 1);
    }
    let has_series = |topic: &str| {
        let (metrics, label) = (cluster.nodes[0].http("/metrics").1, format!("topic=\"{topic}\""));
        ["rocketmq_messages_in_total", "rocketmq_messages_out_total"]
            .map(|name| metrics.lines().any(|line| line.starts_with(name) && line.contains(&label)))
    };
    assert_eq!(has_series("deleted"), [true; 2]);
    admin.delete_topic(DeleteTopicRequest { name: "deleted".to_owned() }).await.expect("deleted");
    assert_eq!((has_series("kept"), has_series("deleted")), ([true; 2], [false; 2]));
    stop(cluster).await;
}

/// Group `g` has more topics than its leader returns at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_list_every_topic_once_with_all_its_groups() {
    let (cluster, _, mut admin) = start().await;
    let topic = |number: usize| {
        let groups: &[&str] = match number % 100 {
            0 => &["g", "h"],
            1 => &["h"],
            _ => &["g"],
        };
        (format!("t{number:04}"), groups.iter().map(ToString::to_string).collect::<Vec<_>>())
    };
    let expected: Vec<_> = (0..1_100).map(topic).collect();
    let create = |(name, groups)| {
        let mut admin = admin.clone();
        let request = CreateTopicRequest { name, groups, queues: 1, ..CreateTopicRequest::default() };
        async move { drop(admin.create_topic(request).await.expect("created")) }
    };
    stream::iter(expected.clone().into_iter().rev()).for_each_concurrent(64, create).await;

    for (max, sizes) in [(0, vec![1_000, 100]), (5_000, vec![1_000, 100]), (550, vec![550, 550])] {
        let (mut pages, mut after) = (Vec::new(), String::new());
        loop {
            let page = admin
                .list_topic_page(ListTopicPageRequest { after, max })
                .await
                .expect("a page")
                .into_inner();
            pages.push(page.topics);
            after = page.next;
            if after.is_empty() {
                break;
            }
        }
        assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), sizes);
        let listed: Vec<_> = pages.concat().into_iter().map(|topic| (topic.name, topic.groups)).collect();
        assert_eq!(listed, expected);
    }
    let all = admin.list_topics(ListTopicsRequest {}).await.expect("all topics").into_inner().topics;
    assert_eq!(all.len(), expected.len());
    stop(cluster).await;
}
