//! The subscribers of a run, and the loop that each of them runs.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_checkers::accounts::{Delivery, Order, Subscriber};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::clients::grpc::{SimpleReader, StreamReader};
use super::clients::http::HttpReader;
use super::clients::kafka::KafkaReader;
use super::clients::kafka_group::Membership;
use super::clients::mqtt::MqttReader;
use super::clients::remoting::RemotingReader;
use super::clients::tail::TailReader;
use super::clients::{AFTER_ERROR, Reader, Settlement, attempt};
use super::context::{Actor, Context, READER, Topic};
use super::features::Feature::{self, Grpc, Http, Kafka, Mqtt, Remoting};

pub const DEAD_LETTER_ROLE: &str = "dead-letters";
/// A reader that begins at the start of a topic when its messages are old. A number follows.
pub const LATE_ROLE: &str = "late";
/// A group that reads all lite topics without naming them. Late readers of lite topics do that too.
pub const WILDCARD_ROLE: &str = "wildcard";
/// An MQTT session that is offline from the start of the run to its end, since a new one gets no old messages.
pub const SLEEPER_ROLE: &str = "sleeper";
/// The consumer group that has dead letters.
pub const REJECTING_GROUP: &str = "http-reader-events";

/// Returns the consumer groups that lease the messages of the topic.
pub fn lease_groups(context: &Context, topic: Topic) -> Vec<String> {
    let protocols = if topic == Topic::Sessions { &[Grpc][..] } else { &[Grpc, Http] };
    let protocols = protocols.iter().filter(|protocol| context.has(**protocol));
    protocols.map(|protocol| format!("{protocol}-{READER}-{}", topic.name())).collect()
}

pub fn start(context: &Arc<Context>, topic: Topic, tasks: &mut JoinSet<()>) {
    let subscribe = |protocol, role, order| {
        let mut actor = Actor::new(context, protocol, role, topic, READER);
        if protocol != Kafka && topic != Topic::Table && actor.sometimes(Feature::Filters, 50) {
            actor.tag = Some("red");
        }
        subscribed(actor, order, None)
    };
    let lease_order = lease_order(topic);
    if topic == Topic::Sessions {
        for role in [READER, WILDCARD_ROLE] {
            tasks.spawn(run(SimpleReader::default(), subscribe(Grpc, role, lease_order)));
        }
        return;
    }
    if context.uses(Feature::Streams) {
        tasks.spawn(run(StreamReader::default(), subscribe(Grpc, READER, lease_order)));
    } else if context.has(Grpc) {
        tasks.spawn(run(SimpleReader::default(), subscribe(Grpc, READER, lease_order)));
    }
    if context.has(Http) {
        let (actor, subscriber) = subscribe(Http, READER, lease_order);
        if actor.name == REJECTING_GROUP
            && context.has(Feature::DeadLetters)
            && !context.has(Feature::Redrives)
        {
            let collector = Actor::new(context, Http, DEAD_LETTER_ROLE, topic, READER);
            tasks.spawn(run(HttpReader::of_dead_letters(actor.name.clone()), (collector, subscriber)));
        }
        tasks.spawn(run(HttpReader::default(), (actor, subscriber)));
    }
    if context.has(Remoting) {
        tasks.spawn(run(RemotingReader::default(), subscribe(Remoting, READER, Order::Queue)));
    }
    if context.kafka_reads(topic) {
        tasks.spawn(run(KafkaReader::default(), subscribe(Kafka, READER, Order::Queue)));
    }
    if context.kafka_reads(topic) && context.uses(Feature::KafkaGroups) {
        let (first, subscriber) = subscribe(Kafka, "member", Order::Queue);
        let memberships = Membership::pair(&first.name);
        let actors = [first, Actor::new(context, Kafka, "member2", topic, READER)];
        for (membership, actor) in memberships.into_iter().zip(actors) {
            tasks.spawn(run(KafkaReader::of(membership), (actor, subscriber)));
        }
    }
    if topic.is_bound() && context.has(Mqtt) {
        tasks.spawn(run(MqttReader::default(), subscribe(Mqtt, READER, Order::Queue)));
    }
    // A removal would wait for its backlog.
    if topic.is_bound() && context.has(Mqtt) && !context.has(Feature::RemoveGroup) {
        let actor = Actor { is_plain: true, ..Actor::new(context, Mqtt, SLEEPER_ROLE, topic, READER) };
        tasks.spawn(run(MqttReader::default(), subscribed(actor, Order::Queue, None)));
    }
    if topic.is_bound() && context.uses(Feature::Shares) {
        let (first, subscriber) = subscribe(Mqtt, "share", Order::None);
        let second = Actor { tag: first.tag, ..Actor::new(context, Mqtt, "share2", topic, READER) };
        tasks.spawn(run(MqttReader::of_share(first.name.clone()), (second, subscriber)));
        tasks.spawn(run(MqttReader::of_share(first.name.clone()), (first, subscriber)));
    }
}

/// Starts a new consumer group of each protocol that has them, and a tail. Returns their subscribers.
pub fn start_late(context: &Arc<Context>, topic: Topic, role: &str, tasks: &mut JoinSet<()>) -> Vec<usize> {
    let mut subscribers = Vec::new();
    let mut subscribe = |protocol, role: &str, order| {
        let actor = Actor { is_plain: true, ..Actor::new(context, protocol, role, topic, READER) };
        let (actor, subscriber) = subscribed(actor, order, Some(context.now()));
        subscribers.push(subscriber);
        (actor, subscriber)
    };
    if topic == Topic::Sessions {
        tasks.spawn(run(SimpleReader::default(), subscribe(Grpc, role, lease_order(topic))));
        return subscribers;
    }
    if context.has(Grpc) {
        tasks.spawn(run(SimpleReader::default(), subscribe(Grpc, role, lease_order(topic))));
        tasks.spawn(run(TailReader::default(), subscribe(Grpc, &format!("{role}-tail"), Order::Queue)));
    }
    if context.has(Http) {
        tasks.spawn(run(HttpReader::default(), subscribe(Http, role, lease_order(topic))));
    }
    if context.has(Remoting) {
        tasks.spawn(run(RemotingReader::default(), subscribe(Remoting, role, Order::Queue)));
    }
    if context.kafka_reads(topic) {
        tasks.spawn(run(KafkaReader::default(), subscribe(Kafka, role, Order::Queue)));
    }
    subscribers
}

fn lease_order(topic: Topic) -> Order {
    if matches!(topic, Topic::Orders | Topic::Sessions) { Order::Key } else { Order::None }
}

fn subscribed(actor: Actor, order: Order, reads_until: Option<Duration>) -> (Actor, usize) {
    let subscriber = actor.context.accounts.lock().subscribe(Subscriber {
        name: actor.name.clone(),
        topic: actor.topic.name(),
        tag: actor.tag,
        order,
        // The members of a share are not told.
        is_told_of_gaps: actor.protocol == Mqtt && order != Order::None,
        reads_until,
        stopped_at: None,
    });
    (actor, subscriber)
}

/// A reader, and since when it may hold deliveries that it has not returned yet.
struct Running<R> {
    reader: R,
    asked_at: Option<Duration>,
}

impl<R: Reader> Running<R> {
    fn restart(&mut self) {
        self.reader.restart();
        self.asked_at = None;
    }
}

async fn run(reader: impl Reader, (mut actor, subscriber): (Actor, usize)) {
    let mut reader = Running { reader, asked_at: None };
    let context = Arc::clone(&actor.context);
    let (mut deletions, mut next_choice) = (0, Duration::MAX);
    loop {
        if *context.readers_pause.borrow() {
            reader.restart();
            drop(context.readers_pause.subscribe().wait_for(|pauses| !pauses).await);
        }
        let began = context.now();
        if began >= next_choice {
            next_choice = began + Duration::from_secs(1);
            if actor.sometimes(Feature::Offline, 20) {
                let pause = Duration::from_millis(1_000 + actor.dice.below(6_000));
                actor.log(format!("goes offline for {pause:.1?}"));
                reader.restart();
                sleep(pause).await;
            }
        }
        let guard = match actor.protocol {
            Kafka | Remoting => Some(context.deletions.read().await),
            _ => None,
        };
        if guard.as_ref().is_some_and(|count| std::mem::replace(&mut deletions, **count) != **count) {
            reader.restart();
        }
        match consume(&mut reader, &mut actor, subscriber).await {
            Ok(0) => {
                actor.succeeded(began);
                if actor.name.contains(SLEEPER_ROLE) && !*context.sleepers_wake.borrow() {
                    reader.restart();
                    drop(context.sleepers_wake.subscribe().wait_for(|wakes| *wakes).await);
                }
            }
            Ok(_) => {
                actor.succeeded(began);
                next_choice = next_choice.min(began + Duration::from_secs(1));
            }
            Err(error) => {
                actor.failed(&error);
                reader.reader.disconnect();
                sleep(AFTER_ERROR).await;
            }
        }
    }
}

/// Returns the number of deliveries.
async fn consume<R: Reader>(
    running: &mut Running<R>,
    actor: &mut Actor,
    subscriber: usize,
) -> anyhow::Result<usize> {
    let context = Arc::clone(&actor.context);
    let asked_at = running.asked_at.filter(|_| R::IS_BUFFERED).unwrap_or(context.now());
    running.asked_at = Some(asked_at);
    let deliveries = attempt(running.reader.poll(actor)).await?;
    let count = deliveries.len();
    let settlement = if count == 0 {
        return Ok(0);
    } else if actor.sometimes(Feature::Reconnects, 4) {
        None
    } else if matches!(actor.protocol, Grpc | Http) && actor.sometimes(Feature::Nacks, 10) {
        Some(Settlement::Nack)
    } else if actor.name == REJECTING_GROUP && actor.sometimes(Feature::DeadLetters, 10) {
        Some(Settlement::DeadLetter)
    } else {
        Some(Settlement::Ack)
    };
    let is_consumed = settlement == Some(Settlement::Ack);
    let is_given_up = settlement == Some(Settlement::DeadLetter);
    let mut receipts = Vec::new();
    for delivery in deliveries {
        let position = delivery.position.filter(|_| is_consumed);
        let delivery = Delivery { position, asked_at, is_given_up, ..delivery };
        receipts.extend(context.accounts.lock().deliver(subscriber, delivery, is_consumed, context.now()));
    }
    let Some(settlement) = settlement else {
        actor.log("drops its connection");
        running.restart();
        return Ok(count);
    };
    attempt(running.reader.settle(actor, settlement)).await?;
    if matches!(actor.protocol, Grpc | Http) && settlement != Settlement::Nack {
        receipts.into_iter().for_each(|receipt| context.accounts.lock().confirm(receipt, context.now()));
    }
    Ok(count)
}
