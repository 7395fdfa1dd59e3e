//! Sends that are stored as one batch record, and every way to read their messages.

use std::ops::Range;

use ledgermq_common::QueueId;
use ledgermq_common::topic_config::BATCH_RECORDS;
use ledgermq_proto::admin::query_messages_request::By;
use ledgermq_proto::admin::{
    ConfigureTopicRequest, CreateTopicRequest, ListDeadLettersRequest, QueryMessagesRequest,
    RedriveDeadLettersRequest,
};
use ledgermq_proto::rocketmq::{Code, Message};
use ledgermq_state::Isolation;

use crate::order::{self, number_of, step, take};
use crate::support::client::{Pull, Receive, code, handle, id, system, tagged};
use crate::support::{Client, Cluster, Node, admin, eventually, purge, stop};

fn order(number: u32) -> Message {
    let tag = if number.is_multiple_of(2) { "even" } else { "odd" };
    let mut message = tagged("orders", &format!("id-{number}"), tag);
    message.system_properties.as_mut().expect("there").keys = vec![format!("key-{number}"), "all".to_owned()];
    message.body = format!("order-{number}").into();
    message
}

async fn start(nodes: usize) -> Cluster {
    let cluster = tokio::task::spawn_blocking(move || Cluster::start(nodes)).await.expect("a cluster");
    let create = CreateTopicRequest { name: "orders".to_owned(), queues: 1, ..CreateTopicRequest::default() };
    admin(&cluster, 0).await.create_topic(create).await.expect("created");
    cluster
}

/// Returns the offsets.
async fn send(client: &Client, messages: impl IntoIterator<Item = Message>) -> Vec<i64> {
    let response = client.try_send(messages.into_iter().collect()).await.expect("a response");
    assert_eq!(code(response.status.as_ref()), Code::Ok, "{response:?}");
    response.entries.iter().map(|entry| entry.offset).collect()
}

/// The messages of each index entry, once the node has applied `total` messages.
fn entry_sizes(node: &Node, total: u32) -> Vec<u32> {
    let hosted = node.hosted();
    eventually("the messages", || {
        let topic = hosted.state().topic("orders")?.id;
        let spans = hosted.state().spans_within(topic, QueueId(0), 0..u64::MAX, Isolation::Uncommitted);
        Some(spans.map(|span| span.count).collect::<Vec<_>>())
            .filter(|sizes| sizes.iter().sum::<u32>() >= total)
    })
}

fn offsets(range: Range<i64>) -> Vec<i64> {
    range.collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_send_is_one_record_through_any_node_and_its_retry_is_stored_once_after_a_failover() {
    let mut cluster = start(3).await;
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let at_leader = Client::connect(&cluster.nodes[leader].client_addr()).await;
    let at_follower = Client::connect(&cluster.nodes[follower].client_addr()).await;
    assert_eq!(send(&at_leader, (0..16).map(order)).await, offsets(0..16));
    assert_eq!(send(&at_follower, (16..36).map(order)).await, offsets(16..36));
    assert_eq!(send(&at_follower, (36..38).map(order)).await, offsets(36..38));
    assert_eq!(send(&at_follower, (0..16).map(order)).await, offsets(0..16));
    tokio::task::block_in_place(|| {
        cluster.nodes[leader].kill();
        cluster.leader();
    });
    assert_eq!(send(&at_follower, (16..36).map(order)).await, offsets(16..36));
    assert_eq!(entry_sizes(&cluster.nodes[follower], 38), [16, 20, 1, 1]);

    let (_, pulled, next) = at_follower.pull("orders", "audit", Pull { offset: 10, ..Pull::default() }).await;
    assert_eq!((pulled.len(), next), (28, Some(38)));
    for (read, number) in pulled.iter().zip(10..) {
        let content = |message: &Message| {
            let of = system(message).clone();
            let system = (of.message_id, of.tag, of.keys, of.born_timestamp, of.born_host, of.body_encoding);
            (system, message.user_properties.clone(), message.body.clone())
        };
        assert_eq!(content(read), content(&order(number)));
        assert_eq!(system(read).queue_offset, Some(number.into()));
    }
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_of_a_batch_is_filtered_found_dead_lettered_and_redriven_by_itself() {
    let cluster = start(1).await;
    let (client, mut admin) =
        (Client::connect(&cluster.nodes[0].client_addr()).await, admin(&cluster, 0).await);
    send(&client, (0..20).map(order)).await;
    assert_eq!(entry_sizes(&cluster.nodes[0], 20), [20]);

    let queries = [(By::MessageId("id-7".to_owned()), 7..8), (By::Key("key-12".to_owned()), 12..13)];
    for (by, numbers) in queries.into_iter().chain([(By::Key("all".to_owned()), 0..20)]) {
        let query = QueryMessagesRequest { topic: "orders".to_owned(), by: Some(by), ..Default::default() };
        let found = admin.query_messages(query).await.expect("a result").into_inner().messages;
        let found: Vec<_> = found.into_iter().map(|message| (message.message_id, message.offset)).collect();
        assert_eq!(found, Vec::from_iter(numbers.map(|number| (format!("id-{number}"), Some(number)))));
    }

    let odd = || Receive { tags: Some("odd".to_owned()), ..Receive::default() };
    let (_, received) = client.receive("orders", "billing", odd()).await;
    assert_eq!(received.iter().map(number_of).collect::<Vec<_>>(), Vec::from_iter((1..20).step_by(2)));
    assert_eq!(client.forward("orders", "billing", handle(&received[3]), "id-7").await, Code::Ok);
    let list = ListDeadLettersRequest { consumer_group: "billing".to_owned(), ..Default::default() };
    let letters = admin.list_dead_letters(list).await.expect("a list").into_inner().letters;
    assert_eq!(Vec::from_iter(letters.iter().map(|of| (&*of.message_id, of.queue_offset))), [("id-7", 7)]);
    let redrive = RedriveDeadLettersRequest {
        consumer_group: "billing".to_owned(),
        group: "g".to_owned(),
        offsets: vec![0],
    };
    admin.redrive_dead_letters(redrive).await.expect("redriven");
    let (_, again) = client.receive("orders", "billing", odd()).await;
    assert_eq!(Vec::from_iter(again.iter().map(|of| (id(of), number_of(of)))), [("id-7", 7)]);
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_batch_and_a_topic_with_single_records_recognize_a_partial_retry() {
    let cluster = start(1).await;
    let client = Client::connect(&cluster.nodes[0].client_addr()).await;
    client.batch((0..20).map(order).collect()).await;
    let partial = client.try_batch((4..24).map(order).collect()).await.expect("a response");
    assert_eq!(code(partial.status.as_ref()), Code::PreconditionFailed, "{partial:?}");
    client.batch((20..24).map(order).collect()).await;
    let settings = [BATCH_RECORDS.to(false)].into_iter().collect();
    let configure = ConfigureTopicRequest { name: "orders".to_owned(), groups: Vec::new(), settings };
    admin(&cluster, 0).await.configure_topic(configure).await.expect("configured");
    assert_eq!(send(&client, (24..44).map(order)).await, offsets(24..44));
    assert_eq!(send(&client, (30..50).map(order)).await, offsets(30..50));
    assert_eq!(entry_sizes(&cluster.nodes[0], 50), [1; 50]);
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_messages_of_a_fifo_batch_are_delivered_in_order() {
    let cluster = order::start(1).await;
    let client = Client::connect(&cluster.nodes[0].client_addr()).await;
    let steps = (0..16).map(|number| {
        let mut step = step("account", number);
        step.system_properties.as_mut().expect("there").keys.clear();
        step
    });
    assert_eq!(send(&client, steps).await, offsets(0..16));
    let (mut broker, mut numbers) = (["g", "h"].into_iter().cycle().peekable(), Vec::new());
    for _ in 0..100 {
        let messages = take(&client, broker.peek().expect("a cycle"), 5).await;
        if messages.is_empty() {
            broker.next();
        }
        for message in &messages {
            numbers.push(number_of(message));
            assert_eq!(client.ack("steps", "workers", message).await, Code::Ok);
        }
        if numbers.len() >= 16 {
            break;
        }
    }
    assert_eq!(numbers, Vec::from_iter(0..16));
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purged_send_is_stored_again_once_through_any_node_and_after_a_failover() {
    let mut cluster = start(3).await;
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let at_leader = Client::connect(&cluster.nodes[leader].client_addr()).await;
    let at_follower = Client::connect(&cluster.nodes[follower].client_addr()).await;
    assert_eq!(send(&at_leader, (0..16).map(order)).await, offsets(0..16));
    assert_eq!(send(&at_follower, (16..32).map(order)).await, offsets(16..32));
    purge(&cluster, follower, "orders").await;
    for client in [&at_follower, &at_leader] {
        assert_eq!(send(client, (0..16).map(order)).await, offsets(32..48));
    }
    for client in [&at_leader, &at_follower] {
        assert_eq!(send(client, (16..32).map(order)).await, offsets(48..64));
    }
    purge(&cluster, follower, "orders").await;
    assert_eq!(send(&at_leader, (0..16).map(order)).await, offsets(64..80));
    tokio::task::block_in_place(|| {
        cluster.nodes[leader].kill();
        cluster.leader();
    });
    assert_eq!(send(&at_follower, (0..16).map(order)).await, offsets(64..80));
    assert_eq!(send(&at_follower, (16..32).map(order)).await, offsets(80..96));
    let (_, pulled, next) = at_follower.pull("orders", "audit", Pull { offset: 64, ..Pull::default() }).await;
    assert_eq!((pulled.len(), next), (32, Some(96)));
    assert_eq!((id(&pulled[0]), &pulled[0].user_properties), ("id-0", &order(0).user_properties));
    stop(cluster).await;
}
