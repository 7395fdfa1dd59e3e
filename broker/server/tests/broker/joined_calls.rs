//! Calls that arrive together share requests and log entries, and have the results that they have alone.
//!
//! The clients run on one thread, so the calls of a `join_all` reach the broker in few reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use ledgermq_broker::offline::Source;
use ledgermq_broker::offline::messages::{self, Status};
use ledgermq_common::{ConsumerGroupName, TopicName};
use ledgermq_edge::request::{CallContext, Filter, ReceiveOptions, ReceiveRequest};
use ledgermq_proto::admin::{CreateTopicRequest, SetConsumerGroupRequest};
use ledgermq_proto::rocketmq::TransactionResolution::{Commit, Rollback};
use ledgermq_proto::rocketmq::{Code, Message, MessageType, SendResultEntry};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::order::{self, group_of, number_of, step};
use crate::support::client::{Receive, code, id, message, system};
use crate::support::{Client, Cluster, PATIENCE, admin, stop};
use crate::transactions::{end, half};

const CALLS: usize = 64;

fn one(poll: Duration) -> Receive {
    Receive { batch: 1, poll, invisible: Duration::from_secs(3_600), ..Receive::default() }
}

async fn send(client: &Client, message: Message) -> SendResultEntry {
    client.try_send(vec![message]).await.expect("a response").entries.remove(0)
}

/// The requests of a kind that the leaders have executed.
fn executed(cluster: &Cluster, request: &str) -> usize {
    let metrics: String = cluster.nodes.iter().map(|node| node.http("/metrics").1).collect();
    let counts = metrics
        .lines()
        .filter(|line| line.starts_with("rocketmq_rpc_latency_count") && line.contains(request));
    counts
        .map(|line| line.rsplit(' ').next().and_then(|count| count.parse::<usize>().ok()).expect(line))
        .sum()
}

#[tokio::test]
async fn joined_fifo_sends_meet_the_queues_and_the_first_attempts_of_sends_that_came_alone() {
    let cluster = order::start(3).await;
    let client = Client::connect(&cluster.nodes[1].client_addr()).await;
    let steps = |number| (0..CALLS).map(move |group| step(&format!("g{group}"), number));
    let mut first_offsets = Vec::new();
    for message in steps(0) {
        first_offsets.push(client.send(message).await);
    }
    let before = executed(&cluster, "send_message");
    let offsets = join_all(steps(0).chain(steps(1)).map(|message| client.send(message))).await;
    assert_eq!(offsets[..CALLS], first_offsets);
    assert!(executed(&cluster, "send_message") - before < 2 * CALLS, "no sends were joined");

    let mut received: BTreeMap<String, Vec<_>> = BTreeMap::new();
    while received.values().map(Vec::len).sum::<usize>() < 2 * CALLS {
        let batch =
            client.receive("steps", "workers", Receive { poll: PATIENCE, ..Receive::default() }).await.1;
        assert!(!batch.is_empty(), "{received:?}");
        for message in batch {
            assert_eq!(client.ack("steps", "workers", &message).await, Code::Ok);
            let place = (number_of(&message), system(&message).queue_id);
            received.entry(group_of(&message).to_owned()).or_default().push(place);
        }
    }
    for (group, steps) in received {
        assert_eq!(steps, [(0, steps[0].1), (1, steps[0].1)], "{group}");
    }
    stop(cluster).await;
}

#[test]
fn sends_of_different_callers_share_entries_and_keep_their_own_results() {
    let cluster = Cluster::start(1);
    let (node, topic) = (&cluster.nodes[0], TopicName::parse("t").expect("a name"));
    let (hosted, edge) = (node.hosted(), node.at_edge(async |edge| edge.clone()));
    // On one thread, so that the sends are ready at the same moment.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let send = async |id: String| {
            let context = CallContext { client_id: id.clone(), ..CallContext::internal(PATIENCE) };
            let sent = ledgermq_common::message::Message::new(topic.clone(), id, vec![0; 1_024].into());
            let producer = edge.producer();
            producer.send(&context, &producer.admit_send()?, &mut Arc::new(vec![sent])).await
        };
        let first = send("0".to_owned()).await.expect("the topic is created");
        let last_index = || hosted.group().status().last.expect("an entry").get();
        let before = last_index();
        // The first is a retry, and the last is rejected.
        let mut results =
            join_all((0..1_000).map(|id| id.to_string()).chain([String::new()]).map(send)).await;
        assert!(last_index() - before < 100, "{} entries", last_index() - before);
        assert!(results.pop().expect("a result").is_err());
        let stored = Vec::from_iter(results.into_iter().flat_map(|result| result.expect("stored")));
        assert_eq!((stored[0].place, stored[0].is_repeat), (first[0].place, true));
        let places = BTreeSet::from_iter(stored.iter().map(|stored| format!("{:?}", stored.place)));
        assert_eq!(places.len(), 1_000);
    });
}

#[tokio::test]
async fn joined_receives_never_split_a_message_group() {
    let cluster = order::start(1).await;
    let client = Client::connect(&cluster.nodes[0].client_addr()).await;
    for number in 0..8 {
        // The hash of this name selects the broker group that the receives name.
        client.send(step("only", number)).await;
    }
    let calls = (0..8).map(|_| client.receive("steps", "workers", one(Duration::from_secs(3))));
    let numbers: Vec<_> =
        join_all(calls).await.iter().flat_map(|(_, messages)| messages).map(number_of).collect();
    assert_eq!(numbers, [0]);
    stop(cluster).await;
}

#[tokio::test]
async fn joined_receives_get_a_message_each_and_the_others_keep_waiting() {
    let cluster = spawn_blocking(|| Cluster::start(3)).await.expect("a cluster");
    for (node, topic) in [(cluster.leader(), "direct"), (cluster.follower(), "forwarded")] {
        let client = Client::connect(&cluster.nodes[node].client_addr()).await;
        let messages =
            |numbers: std::ops::Range<usize>| numbers.map(|number| message(topic, &number.to_string(), "x"));
        client.send(message(topic, "creates the consumer group", "x")).await;
        assert_eq!(client.receive(topic, "c", one(PATIENCE)).await.1.len(), 1);
        let ready = CALLS - 4;
        for message in messages(0..ready) {
            client.send(message).await;
        }
        let before = executed(&cluster, "receive_message");
        let mut calls: FuturesUnordered<_> =
            (0..CALLS).map(|_| client.receive(topic, "c", one(PATIENCE))).collect();
        let mut responses: Vec<_> = calls.by_ref().take(ready).collect().await;
        assert!(executed(&cluster, "receive_message") - before < ready, "no receives were joined");
        join_all(messages(ready..CALLS).map(|message| client.send(message))).await;
        responses.extend(calls.collect::<Vec<_>>().await);

        let mut ids = BTreeSet::new();
        for (code, messages) in &responses {
            let [message] = &messages[..] else { panic!("{code:?}: {messages:?}") };
            assert!(ids.insert(id(message)), "{} came twice", id(message));
            assert_eq!(client.ack(topic, "c", message).await, Code::Ok);
        }
    }
    stop(cluster).await;
}

#[test]
fn a_lost_part_of_a_joined_receive_comes_again_without_the_others() {
    let cluster = Cluster::start_with(1, |config| config.topics.default_queues = 1);
    cluster.nodes[0].at_edge(async |edge| {
        let client = Client::connect(&cluster.nodes[0].client_addr()).await;
        for id in ["arrived", "cut off", "unseen"] {
            client.send(message("t", id, "x")).await;
        }
        let set = SetConsumerGroupRequest { name: "c".to_owned(), ..Default::default() };
        admin(&cluster, 0).await.set_consumer_group(set).await.expect("created");
        let receive = ReceiveRequest {
            consumer_group: ConsumerGroupName::parse("c").expect("a name"),
            topic: TopicName::parse("t").expect("a name"),
            batch_size: 3,
            invisible_ms: 3_600_000,
            auto_renew: false,
            filter: Filter::All,
            attempt_id: None,
            poll_until: Instant::now(),
            options: ReceiveOptions::default(),
        };
        let (consumer, context) = (edge.consumer(), CallContext::internal(PATIENCE));
        let budget = consumer.response_budget();
        // It gives up after a second, which a busy disk can take.
        let parts = loop {
            assert!(!context.remaining().is_zero(), "no joined receive got all three");
            match consumer.receive_joined(&context, "g", receive.clone(), &budget).await {
                Ok((parts, _)) if parts.len() == 3 => break parts,
                _ => {}
            }
        };
        for part in &parts {
            match part.messages[0].message.id.as_str() {
                "arrived" => part.arrival.confirm(),
                "cut off" => part.arrival.begin(),
                _ => {}
            }
        }
        drop(parts);

        let again = client.receive("t", "c", Receive { batch: 32, ..one(PATIENCE) }).await.1;
        let again: Vec<_> =
            again.iter().map(|message| (id(message), system(message).delivery_attempt)).collect();
        assert_eq!(again, [("unseen", Some(1))]);
    });
}

#[tokio::test]
async fn joined_half_messages_and_their_shared_ends_keep_their_own_outcomes() {
    let mut cluster = spawn_blocking(|| Cluster::start(1)).await.expect("a cluster");
    let mut operator = admin(&cluster, 0).await;
    let create = CreateTopicRequest {
        name: "pay".to_owned(),
        queues: 2,
        message_type: MessageType::Transaction as i32,
        ..CreateTopicRequest::default()
    };
    operator.create_topic(create).await.expect("created");
    let client = Client::connect(&cluster.nodes[0].client_addr()).await;
    let halves = |numbers: std::ops::Range<usize>| {
        join_all(numbers.map(|number| send(&client, half("pay", &number.to_string()))))
    };
    let is_committed = |number: usize| number.is_multiple_of(2);
    let last_entry = || cluster.nodes[0].hosted().state().last_command().expect("an entry").index.get();

    let before = last_entry();
    let sent = halves(0..CALLS).await;
    let halved = last_entry();
    let ends = sent.iter().enumerate().map(|(number, sent)| {
        end(&client, "pay", &sent.transaction_id, if is_committed(number) { Commit } else { Rollback })
    });
    assert!(join_all(ends).await.iter().all(|(code, _)| *code == Code::Ok));
    assert!(halved - before < CALLS as u64, "no half messages were joined");
    assert!(last_entry() - halved < CALLS as u64, "no ends shared an entry");

    // A retry of a committed one, one of a rolled-back one, and a new one.
    let mixed = halves(CALLS - 2..CALLS + 1).await;
    let codes: Vec<_> = mixed.iter().map(|entry| code(entry.status.as_ref())).collect();
    assert_eq!(codes, [Code::Ok, Code::PreconditionFailed, Code::Ok]);
    assert_eq!(mixed[0].transaction_id, sent[CALLS - 2].transaction_id);
    let contradictions = [
        end(&client, "pay", &sent[0].transaction_id, Commit),
        end(&client, "pay", &sent[2].transaction_id, Rollback),
    ];
    let codes: Vec<_> = join_all(contradictions).await.into_iter().map(|(code, _)| code).collect();
    assert_eq!(codes, [Code::Ok, Code::PreconditionFailed]);

    for (id, outcome) in [("10", "committed"), ("11", "rolled back")] {
        let rows = crate::trace::rows(&mut operator, id).await;
        assert_eq!(rows.iter().map(|row| row.what.as_str()).collect::<Vec<_>>(), ["half stored", outcome]);
    }
    let mut delivered = BTreeSet::new();
    while delivered.len() < CALLS / 2 {
        let batch = client.receive("pay", "c", Receive { batch: 32, ..one(PATIENCE) }).await.1;
        assert!(!batch.is_empty(), "{delivered:?}");
        delivered.extend(batch.iter().map(|message| id(message).parse::<usize>().expect("a number")));
    }
    assert_eq!(delivered, (0..CALLS).filter(|number| is_committed(*number)).collect());

    let exported = spawn_blocking(move || {
        cluster.nodes[0].shut_down();
        let source = Source::of_node(&cluster.nodes[0].config, &[]).expect("a log");
        let filter = messages::Filter { topics: vec!["pay".to_owned()], ..Default::default() };
        let mut statuses = BTreeMap::new();
        let export = messages::export(&source.logs[0], &filter, |exported| {
            statuses.insert(exported.message.id.parse::<usize>().expect("a number"), exported.status);
            Ok(())
        });
        export.map(|_| statuses).expect("an export")
    });
    let status = |number| match number {
        CALLS => Status::HalfOpen,
        _ if is_committed(number) => Status::HalfCommitted,
        _ => Status::HalfRolledBack,
    };
    assert_eq!(
        exported.await.expect("no panic"),
        (0..=CALLS).map(|number| (number, status(number))).collect()
    );
}
