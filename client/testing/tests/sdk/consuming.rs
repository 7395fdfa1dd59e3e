//! The stream consumer, the handler consumer, and the simple consumer with several subscriptions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ledgermq_client::{
    Client, ConsumerBuilder, ConsumerOptions, Delivery, ErrorKind, GroupSettings, Message, MessageStream,
    NewTopic,
};
use ledgermq_testing::{Cluster, TopicType};
use parking_lot::Mutex;
use tokio::sync::{Barrier, Semaphore, mpsc};

const PATIENCE: Duration = Duration::from_secs(120);
/// A message with this lease that comes back within the test's patience was returned by the consumer.
const LONG_LEASE: Duration = Duration::from_secs(3_600);
const SHORT_LEASE: Duration = Duration::from_secs(10);

async fn within<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

async fn cluster_with(topics: &[&str]) -> Cluster {
    let cluster = Cluster::start().await.expect("a cluster");
    for topic in topics {
        cluster.create_topic(topic, TopicType::Normal).await.expect("a topic");
    }
    cluster
}

/// Sends the numbers atomically, as JSON.
async fn send(client: &Client, topic: &str, numbers: impl IntoIterator<Item = u32>) {
    let messages = numbers.into_iter().map(|number| Message::new(topic, number.to_string())).collect();
    client.producer().send_many(messages).await.expect("a send");
}

fn billing(client: &Client) -> ConsumerBuilder {
    client.consumer("billing").subscribe("orders").lease(LONG_LEASE)
}

async fn next(stream: &mut MessageStream) -> Delivery {
    within("a message", stream.try_next()).await.expect("no error").expect("an open stream")
}

fn number(message: &Delivery) -> u32 {
    message.json().expect("a number")
}

/// Acknowledges `count` messages, and returns their numbers and delivery attempts in ascending order.
async fn consume(stream: &mut MessageStream, count: usize) -> Vec<(u32, i32)> {
    let (mut consumed, mut confirmations) = (Vec::new(), Vec::new());
    for _ in 0..count {
        let message = next(stream).await;
        consumed.push((number(&message), message.delivery_attempt));
        confirmations.push(message.ack());
    }
    for confirmation in confirmations {
        confirmation.await.expect("an acknowledgement");
    }
    consumed.sort_unstable();
    consumed
}

fn first_attempts(numbers: impl IntoIterator<Item = u32>) -> Vec<(u32, i32)> {
    numbers.into_iter().map(|number| (number, 1)).collect()
}

#[test]
fn the_manual_shows_the_example_program_in_twelve_lines() {
    let (_, rest) =
        include_str!("../../../../docs/reference/rust-sdk.md").split_once("```rust,no_run\n").unwrap();
    let (program, _) = rest.split_once("```").unwrap();
    assert!(program.lines().count() <= 12, "{program}");
    assert!(include_str!("../../../examples/send_and_receive.rs").ends_with(program));
    assert!(include_str!("../../../../docs/start/quickstart.md").contains(program));
}

#[tokio::test]
async fn a_stream_merges_its_subscriptions_and_reports_the_one_that_fails() {
    let cluster = cluster_with(&["idle", "orders", "refunds"]).await;
    let client = cluster.client();
    for (builder, kind) in [
        (client.consumer("billing"), ErrorKind::InvalidInput),
        (billing(client).subscribe("orders"), ErrorKind::InvalidInput),
        (billing(client).prefetch(0), ErrorKind::InvalidInput),
        (billing(client).lease(Duration::from_secs(9)), ErrorKind::InvalidInput),
        (client.consumer("other").subscribe_sql("orders", "amount >"), ErrorKind::InvalidInput),
        (client.consumer("other").subscribe("orders").subscribe("missing"), ErrorKind::NotFound),
    ] {
        let error = builder.stream().await.unwrap_err();
        assert_eq!(error.kind(), kind, "{error}");
    }

    send(client, "orders", 0..600).await;
    let builder = client.consumer("billing").subscribe("idle").subscribe("orders");
    let mut stream = builder.subscribe_tags("refunds", "due").lease(LONG_LEASE).stream().await.unwrap();
    let refunds = [("998", "void"), ("600", "due")].map(|(body, tag)| Message::new("refunds", body).tag(tag));
    client.producer().send_many(refunds.into()).await.unwrap();
    assert_eq!(consume(&mut stream, 601).await, first_attempts(0..=600));

    client.admin().topics().delete("idle").await.unwrap();
    let error = within("the error", stream.try_next()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
    send(client, "orders", [601]).await;
    let message = within("a message after the error", async {
        loop {
            if let Ok(message) = stream.try_next().await {
                return message.unwrap();
            }
        }
    });
    assert_eq!(number(&message.await), 601);
}

#[tokio::test]
async fn each_settlement_has_its_effect_on_the_delivery_attempts() {
    let cluster = cluster_with(&["orders"]).await;
    let client = cluster.client();
    send(client, "orders", 0..7).await;
    let mut stream = billing(client).retry_delay(Duration::ZERO).stream().await.unwrap();
    let mut messages = BTreeMap::new();
    while messages.len() < 7 {
        let message = next(&mut stream).await;
        messages.insert(number(&message), message);
    }
    let mut take = |number: u32| messages.remove(&number).unwrap();
    let extended = take(0);
    assert_eq!(extended.extend(Duration::MAX).await.unwrap_err().kind(), ErrorKind::InvalidInput);
    // Neither extension is awaited before the acknowledgement, and a short one must not end the lease.
    let confirmations = [extended.extend(Duration::ZERO), extended.extend(2 * LONG_LEASE), extended.ack()];
    for confirmation in confirmations {
        confirmation.await.unwrap();
    }
    take(1).nack(LONG_LEASE).await.unwrap();
    take(2).dead_letter().await.unwrap();
    take(3).nack(Duration::ZERO).await.unwrap();
    take(4).retry().await.unwrap();
    drop(take(5));
    take(6).release().await.unwrap();
    assert_eq!(consume(&mut stream, 4).await, [(3, 2), (4, 2), (5, 2), (6, 1)]);
    send(client, "orders", [7]).await;
    assert_eq!(consume(&mut stream, 1).await, [(7, 1)]);

    let mut dead_letters = client.consumer("audit").subscribe("%DLQ%billing").stream().await.unwrap();
    assert_eq!(number(&next(&mut dead_letters).await), 2);
}

#[tokio::test]
async fn the_delay_of_a_nack_outlasts_its_consumer() {
    let cluster = cluster_with(&["orders"]).await;
    let client = cluster.client();
    send(client, "orders", [0]).await;
    let mut closed = billing(client).stream().await.unwrap();
    next(&mut closed).await.nack(LONG_LEASE).await.unwrap();
    within("close", closed.close()).await.unwrap();

    // This delay ends well after the broker has released the leases of the closed consumer.
    send(client, "orders", [1]).await;
    let mut stream = billing(client).stream().await.unwrap();
    next(&mut stream).await.nack(Duration::from_secs(3)).await.unwrap();
    assert_eq!(consume(&mut stream, 1).await, [(1, 2)], "a message was delivered before its delay ended");
}

#[tokio::test]
async fn leases_are_renewed_through_a_leader_kill_and_a_lost_lease_is_reported() {
    let cluster = cluster_with(&["orders", "unrenewed"]).await;
    let client = cluster.client();
    send(client, "orders", 0..10).await;
    let mut stream = billing(client).lease(SHORT_LEASE).stream().await.unwrap();
    let held = next(&mut stream).await;

    // These leases begin later, so their expiry shows that the earlier ones would have expired too.
    send(client, "unrenewed", 0..2).await;
    let builder = client.consumer("billing").subscribe("unrenewed").lease(SHORT_LEASE);
    let mut unrenewed = builder.max_processing_time(Duration::ZERO).stream().await.unwrap();
    let (first, second) = (next(&mut unrenewed).await, next(&mut unrenewed).await);
    cluster.kill_leader().await.unwrap();
    let _redelivered = (next(&mut unrenewed).await, next(&mut unrenewed).await);
    assert_eq!(first.extend(SHORT_LEASE).await.unwrap_err().kind(), ErrorKind::LeaseExpired);
    assert_eq!(first.ack().await.unwrap_err().kind(), ErrorKind::LeaseExpired);
    assert_eq!(second.dead_letter().await.unwrap_err().kind(), ErrorKind::LeaseExpired);

    let options = ConsumerOptions::new("billing").subscribe("orders", "*").await_duration(Duration::ZERO);
    assert_eq!(client.simple_consumer(options).receive(32).await.unwrap(), []);
    let others = (0..10).filter(|other| *other != number(&held));
    assert_eq!(consume(&mut stream, 9).await, first_attempts(others));
    held.ack().await.unwrap();
}

#[tokio::test]
async fn pause_drop_and_close_return_prefetched_messages_without_an_attempt() {
    let cluster = cluster_with(&["orders"]).await;
    let client = cluster.client();
    send(client, "orders", 0..20).await;
    let mut paused = billing(client).stream().await.unwrap();
    let held = next(&mut paused).await;
    paused.pause();

    let mut dropped = billing(client).stream().await.unwrap();
    let mut consumed = consume(&mut dropped, 5).await;
    drop(dropped);

    let mut closed = billing(client).stream().await.unwrap();
    let message = next(&mut closed).await;
    consumed.push((number(&message), message.delivery_attempt));
    message.ack();
    within("close", closed.close()).await.unwrap();

    paused.resume();
    consumed.extend(consume(&mut paused, 13).await);
    within("close with a held message", paused.close()).await.unwrap();
    consumed.push((number(&held), held.delivery_attempt));
    held.ack().await.unwrap();
    consumed.sort_unstable();
    assert_eq!(consumed, first_attempts(0..20));
}

#[tokio::test]
async fn handlers_keep_the_order_through_failures_panics_a_kill_and_a_partition() {
    const GROUPS: u32 = 4;
    const EACH: u32 = 30;
    let cluster = Cluster::start().await.unwrap();
    let client = cluster.client();
    cluster.create_topic("orders", TopicType::Fifo).await.unwrap();
    client.admin().consumer_groups().set(GroupSettings::new("billing").fifo(true)).await.unwrap();
    for group in 0..GROUPS {
        let message =
            |number: u32| Message::new("orders", number.to_string()).message_group(group.to_string());
        client.producer().send_many((0..EACH).map(message).collect()).await.unwrap();
    }

    let (done, mut processed) = mpsc::unbounded_channel();
    // Each permit lets one handler finish, so that the faults hit a consumer at work.
    let permits = Arc::new(Semaphore::new(0));
    let failed = Arc::new(Mutex::new(BTreeSet::new()));
    let mut consumers = Vec::new();
    for _ in 0..2 {
        let (done, permits, failed) = (done.clone(), Arc::clone(&permits), Arc::clone(&failed));
        let builder = billing(client).lease(SHORT_LEASE).retry_delay(Duration::ZERO);
        let consumer = builder.handle(move |message| {
            let (done, permits) = (done.clone(), Arc::clone(&permits));
            let key = (message.message_group().unwrap().to_owned(), number(&message));
            let is_new = failed.lock().insert(key.clone());
            assert!(!is_new || key.1 != 3, "this handler panics before it returns a future");
            async move {
                assert!(!is_new || key.1 != 15, "this handler panics");
                if is_new && key.1 == 25 {
                    return Err("this handler fails".into());
                }
                if let Ok(permit) = permits.acquire().await {
                    permit.forget();
                }
                Ok(done.send(key)?)
            }
        });
        consumers.push(consumer.await.unwrap());
    }

    let mut next_of_group: BTreeMap<String, u32> = BTreeMap::new();
    let mut killed = None;
    while next_of_group.values().sum::<u32>() < GROUPS * EACH {
        permits.add_permits(1);
        let (group, number) = within("a handler", processed.recv()).await.unwrap();
        let next = next_of_group.entry(group.clone()).or_default();
        // A message whose acknowledgement was lost comes again, but never after its successor.
        assert!(number == *next || number + 1 == *next, "message group {group}: {number} instead of {next}");
        if std::mem::replace(next, number + 1) != number {
            continue;
        }
        match next_of_group.values().sum::<u32>() {
            30 => killed = Some(cluster.kill_leader().await.unwrap()),
            50 => cluster.restart(killed.unwrap()).await.unwrap(),
            80 => assert!(cluster.partition().await.is_ok()),
            100 => cluster.heal(),
            _ => {}
        }
    }
    permits.close();
    for consumer in consumers {
        within("shutdown", consumer.shutdown()).await.unwrap();
    }
}

#[tokio::test]
async fn shutdown_waits_for_running_handlers_and_cancels_stuck_ones() {
    let cluster = cluster_with(&["orders"]).await;
    let client = cluster.client();
    send(client, "orders", 0..10).await;
    let (started, mut running) = mpsc::unbounded_channel();
    let finish = Arc::new(Barrier::new(4));
    let gate = Arc::clone(&finish);
    let consumer = billing(client).concurrency(3).shutdown_timeout(PATIENCE).handle(move |message| {
        let (started, gate) = (started.clone(), Arc::clone(&gate));
        async move {
            started.send(number(&message))?;
            gate.wait().await;
            Ok(())
        }
    });
    let consumer = consumer.await.unwrap();
    let mut handled = Vec::new();
    while handled.len() < 3 {
        handled.extend(within("a handler", running.recv()).await);
    }
    let shutdown = tokio::spawn(consumer.shutdown());
    let mut stream = billing(client).stream().await.unwrap();
    let others = (0..10).filter(|number| !handled.contains(number));
    assert_eq!(consume(&mut stream, 7).await, first_attempts(others));
    stream.close().await.unwrap();
    assert!(!shutdown.is_finished());
    finish.wait().await;
    within("shutdown", shutdown).await.unwrap().unwrap();
    assert_eq!(running.recv().await, None, "no fourth handler was started");

    // The first handler settles its message itself, so its `Ok` acknowledges nothing. The second is stuck.
    send(client, "orders", [10]).await;
    let (started, mut running) = mpsc::unbounded_channel();
    let builder = billing(client).shutdown_timeout(Duration::ZERO).retry_delay(Duration::ZERO);
    let consumer = builder.handle(move |message| {
        let started = started.clone();
        async move {
            if message.delivery_attempt == 1 {
                return Ok(message.nack(Duration::ZERO).await?);
            }
            started.send(number(&message))?;
            std::future::pending().await
        }
    });
    let consumer = consumer.await.unwrap();
    assert_eq!(within("a handler", running.recv()).await, Some(10));
    assert_eq!(within("shutdown", consumer.shutdown()).await.unwrap_err().kind(), ErrorKind::Closed);
    let mut stream = billing(client).stream().await.unwrap();
    assert_eq!(consume(&mut stream, 1).await, [(10, 3)]);
}

#[tokio::test]
async fn a_simple_consumer_is_not_stalled_by_an_idle_subscription_and_strands_nothing() {
    let cluster = cluster_with(&["idle", "orders", "refunds"]).await;
    let client = cluster.client();
    send(client, "orders", 0..100).await;
    send(client, "refunds", 100..200).await;
    let options = ConsumerOptions::new("billing").invisible_duration(LONG_LEASE);
    let options = options.subscribe("idle", "*").subscribe("orders", "*").subscribe("refunds", "*");
    let consumer = client.simple_consumer(options.clone());
    let mut numbers = BTreeSet::new();
    while numbers.len() < 200 {
        let messages = consumer.receive(16).await.unwrap();
        assert!((1..=16).contains(&messages.len()), "a receive returned {} messages", messages.len());
        assert!(consumer.ack_many(&messages).await.iter().all(Result::is_ok));
        for message in messages {
            assert!(numbers.insert(message.json::<u32>().unwrap()), "{message:?} came twice");
        }
    }
    let impatient = client.simple_consumer(options.await_duration(Duration::ZERO));
    assert_eq!(impatient.receive(16).await.unwrap(), []);

    // The poll of the idle topic is still open and gets this message, but the application does not call again.
    send(client, "idle", [200]).await;
    let mut stream = client.consumer("billing").subscribe("idle").stream().await.unwrap();
    assert_eq!(consume(&mut stream, 1).await, [(200, 1)]);
}

#[tokio::test]
async fn a_received_message_names_the_broker_group_that_stores_it() {
    let two_groups = Cluster::builder().configure(|config| {
        let mut second = config.groups[0].clone();
        (second.id, second.name) = (2, "group-2".to_owned());
        config.groups.push(second);
    });
    let cluster = two_groups.start().await.unwrap();
    let client = cluster.client();
    client.admin().topics().create(NewTopic::new("orders").queues(1)).await.unwrap();
    let consumer = client.simple_consumer(ConsumerOptions::new("billing").subscribe("orders", "*"));
    let mut offsets: BTreeMap<String, Vec<i64>> = BTreeMap::new();
    for number in 0..32 {
        client.producer().send(Message::new("orders", "paid").id(format!("order-{number}"))).await.unwrap();
        let message = consumer.receive(1).await.unwrap().remove(0);
        offsets.entry(message.broker).or_default().push(message.queue_offset);
    }
    assert_eq!(offsets.len(), 2, "{offsets:?}");
    for (broker, offsets) in offsets {
        assert_eq!(offsets, Vec::from_iter(0..offsets.len() as i64), "messages of {broker}");
    }
}
