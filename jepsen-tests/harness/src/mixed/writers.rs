//! The writers of a run. Each sends one request at a time, to keys of its own.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_checkers::accounts::{Envelope, Message, Outcome, Reason, Stamp};
use ledgermq_common::clock::{Clock as _, SystemClock, UnixMillis};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::clients::grpc::{GrpcWriter, Sdk};
use super::clients::http::HttpWriter;
use super::clients::kafka::{KafkaWriter, TransactionalWriter};
use super::clients::mqtt::{self, MqttWriter};
use super::clients::remoting::RemotingWriter;
use super::clients::{AFTER_ERROR, Decision, PROPERTY, Request, Writer, attempt};
use super::context::{Actor, Context, Topic, WRITER};
use super::features::Feature::{self, Grpc, Http, Kafka, Mqtt, Remoting};

/// A body continues with the number of its message and a space.
pub const BODY_PREFIX: &str = "message ";
const DELAY: Duration = Duration::from_secs(2);
/// Between the broker's clock and this process's.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(50);
const RETRY_FOR: Duration = Duration::from_secs(10);
const LATE_BY: Duration = Duration::from_secs(3);
/// A send of this many messages is deduplicated only as a whole.
const LARGE_BATCH: u64 = 16;
/// A born time that the application chooses is this old, so that no store time can pass for it.
const BORN_BEFORE_MS: i64 = 3_600_000;
/// How many requests a writer sends again after a purge.
const RESENDS: usize = 4;

/// Each task ends with its first acknowledged send after the steps are over.
pub fn start(context: &Arc<Context>, topic: Topic, tasks: &mut JoinSet<()>) {
    let protocols: &[Feature] = match topic {
        Topic::Events => &[Grpc, Http, Remoting, Kafka, Mqtt],
        Topic::Table => &[Grpc, Http, Remoting, Kafka],
        Topic::Timers => &[Grpc, Http, Remoting],
        Topic::Orders | Topic::Payments => &[Grpc, Http],
        Topic::Sessions | Topic::Jobs => &[Grpc],
    };
    for protocol in protocols.iter().copied().filter(|protocol| context.uses(*protocol)) {
        let (actor, is_transactional) =
            (Actor::new(context, protocol, WRITER, topic, WRITER), topic == Topic::Payments);
        match protocol {
            Grpc => tasks.spawn(run::<GrpcWriter>(actor, is_transactional)),
            Http => tasks.spawn(run::<HttpWriter>(actor, is_transactional)),
            Remoting => tasks.spawn(run::<RemotingWriter>(actor, false)),
            Kafka => tasks.spawn(run::<KafkaWriter>(actor, false)),
            _ => tasks.spawn(run::<MqttWriter>(actor, false)),
        };
        context.exercised.lock().extend(topic.feature());
    }
    let has_transactions = match topic {
        Topic::Events => context.uses(Feature::KafkaTransactions),
        Topic::Table => context.uses(Feature::KeyTransactions),
        _ => false,
    };
    if has_transactions {
        tasks.spawn(run::<TransactionalWriter>(
            Actor::new(context, Kafka, "transactions", topic, WRITER),
            true,
        ));
    }
}

async fn run<W: Writer>(actor: Actor, is_transactional: bool) {
    let (writer, sdk, late) = (W::default(), Sdk::default(), VecDeque::new());
    let mut application = Application {
        actor,
        writer,
        sdk,
        is_transactional,
        keys: [0, 1, 2],
        late,
        recent: VecDeque::new(),
        purges: 0,
    };
    loop {
        sleep(Duration::from_millis(100 + application.actor.dice.below(400))).await;
        application.resend_after_purge().await;
        let (is_last, began) = (application.actor.is_calm(), application.actor.context.now());
        let request = application.new_request();
        let is_acknowledged = match is_transactional {
            true => application.transact(&request).await,
            false => application.publish(request).await,
        };
        if is_acknowledged {
            application.actor.succeeded(began);
            if is_last {
                return;
            }
        }
    }
}

struct Application<W> {
    actor: Actor,
    writer: W,
    /// Reads the latest values.
    sdk: Sdk,
    is_transactional: bool,
    /// The numbers of the keys in use.
    keys: [usize; 3],
    /// Acknowledged requests, and when to repeat them.
    late: VecDeque<(Duration, Request)>,
    /// The last acknowledged requests whose messages have ids.
    recent: VecDeque<Request>,
    /// The purges of its topic that it knows of.
    purges: usize,
}

impl<W: Writer> Application<W> {
    /// Draws the next send, and enters its messages in the accounts.
    fn new_request(&mut self) -> Request {
        let actor = &mut self.actor;
        let (context, topic, protocol) = (Arc::clone(&actor.context), actor.topic, actor.protocol);
        let is_tombstone = topic == Topic::Table && actor.sometimes(Feature::Tombstones, 15);
        let slot = actor.dice.below(self.keys.len() as u64) as usize;
        let key = self.keys[slot];
        if is_tombstone || actor.dice.below(8) == 0 {
            self.keys[slot] += self.keys.len();
        }
        let may_batch = !is_tombstone && !matches!(topic, Topic::Timers | Topic::Payments);
        let is_auto_batched = may_batch && protocol == Grpc && actor.sometimes(Feature::AutoBatching, 20);
        let count = match is_auto_batched || (may_batch && actor.sometimes(Feature::Batches, 20)) {
            true if actor.dice.below(3) == 0 => LARGE_BATCH + actor.dice.below(9),
            true => 2 + actor.dice.below(6),
            false => 1,
        };
        let sent_at = context.now();
        let mut request = Request {
            key: format!("{}-{key}", actor.name),
            tag: ["red", "blue"][key % 2],
            messages: Vec::new(),
            deliver_at: (topic == Topic::Timers).then(delivery_time),
            born_ms: SystemClock.now().get() as i64 - BORN_BEFORE_MS,
            is_compressed: matches!(protocol, Kafka | Remoting) && actor.sometimes(Feature::Compression, 40),
            is_auto_batched,
        };
        let filler = match actor.sometimes(Feature::Binary, 40) {
            true => (0..=u8::MAX).collect(),
            false => "payé 支付 ".repeat(actor.dice.below(20) as usize).into_bytes(),
        };
        let chosen = [(Stamp::Born, request.born_ms), (Stamp::Record, request.born_ms)];
        let envelope = Envelope {
            key: Some(if protocol == Mqtt { mqtt::name(actor, &request) } else { request.key.clone() }),
            tag: (!is_tombstone).then(|| request.tag.to_owned()),
            properties: None,
            stamps: if matches!(protocol, Kafka | Remoting) { context.stamps(&chosen) } else { Vec::new() },
        };
        let message = Message {
            envelope,
            topic: topic.name(),
            writer: actor.name.clone(),
            key: request.key.clone(),
            tag: request.tag,
            is_ordered: match topic {
                Topic::Orders | Topic::Table | Topic::Sessions => true,
                Topic::Events => !matches!(protocol, Grpc | Http),
                Topic::Timers | Topic::Payments | Topic::Jobs => false,
            },
            is_idempotent: protocol != Mqtt || context.has(Feature::Qos2),
            has_id: matches!(protocol, Grpc | Http | Remoting) && !is_auto_batched,
            is_held: matches!(topic, Topic::Timers | Topic::Payments),
            // Otherwise every value is in the head of its queue, which only a lack of space shortens.
            is_compactable: topic == Topic::Table
                && [Feature::Compaction, Feature::SizeLimit, Feature::SmallDisks]
                    .iter()
                    .any(|it| context.has(*it)),
            sent_at,
            visible_from: match topic {
                _ if self.is_transactional => Duration::MAX,
                Topic::Timers => sent_at + DELAY - CLOCK_TOLERANCE,
                _ => sent_at,
            },
            ..Message::default()
        };
        let mut accounts = context.accounts.lock();
        for _ in 0..count {
            let (number, mut message) = (accounts.next_number(), message.clone());
            if !is_tombstone {
                message.body = [format!("{BODY_PREFIX}{number} ").as_bytes(), &filler].concat();
                // MQTT 3.1.1 has no properties.
                let property = (protocol != Mqtt).then(|| (PROPERTY.to_owned(), number.to_string()));
                message.envelope.properties = Some(property.into_iter().collect());
            }
            request.messages.push((number, message.body.clone()));
            accounts.send(message);
        }
        request
    }

    /// Returns whether the send was acknowledged.
    async fn publish(&mut self, request: Request) -> bool {
        if !self.send(&request).await {
            if self.actor.protocol == Remoting && self.actor.context.has(Feature::RemoveGroup) {
                // The queues of these keys may be closed for good.
                self.keys = self.keys.map(|key| key + self.keys.len());
            }
            return false;
        }
        self.settle(&request, Outcome::Acknowledged);
        let has_ids = matches!(self.actor.protocol, Grpc | Http);
        if request.deliver_at.is_some() && has_ids && self.actor.sometimes(Feature::Recalls, 30) {
            self.recall(request).await;
            return true;
        }
        if self.writer.can_repeat(&request) && self.actor.sometimes(Feature::Retries, 20) {
            let mut retry = request.clone();
            // With several broker groups, only HTTP finds a message of a batch by its own id.
            let has_one_group =
                ![Feature::TwoGroups, Feature::AddGroup].iter().any(|it| self.actor.context.has(*it));
            let may_split = self.actor.protocol == Http || (has_ids && has_one_group);
            if may_split && retry.messages.len() < LARGE_BATCH as usize && self.actor.dice.below(2) == 0 {
                retry.messages.drain(..request.messages.len() - 1);
            }
            self.repeat(&retry).await;
        }
        let now = self.actor.context.now();
        if self.late.front().is_some_and(|(due, _)| *due <= now)
            && let Some((_, old)) = self.late.pop_front()
        {
            self.repeat(&old).await;
        }
        self.look_up(&request).await;
        if self.actor.context.accounts.lock().message(request.messages[0].0).has_id {
            self.recent.truncate(RESENDS - 1);
            self.recent.push_front(request.clone());
        }
        if self.writer.can_repeat(&request) && self.actor.sometimes(Feature::LateRequests, 30) {
            self.late.push_back((now + LATE_BY, request));
        }
        true
    }

    /// Loads an emptied topic again, as the manual allows.
    async fn resend_after_purge(&mut self) {
        let context = Arc::clone(&self.actor.context);
        let purges = context.purged_topics.lock().iter().filter(|topic| **topic == self.actor.topic).count();
        if std::mem::replace(&mut self.purges, purges) < purges && context.uses(Feature::Resends) {
            while let Some(request) = self.recent.pop_back() {
                self.repeat(&request).await;
            }
        }
    }

    async fn recall(&mut self, mut request: Request) {
        self.settle(&request, Outcome::Unknown);
        if !self.decide(Decision::Recall).await {
            return;
        }
        self.settle(&request, Outcome::Withdrawn(Reason::Recalled));
        if self.actor.dice.below(3) == 0 {
            self.actor.log(format!("has recalled message {}, and schedules it again", request.messages[0].0));
            request.deliver_at = Some(delivery_time());
            let is_acknowledged = self.send_once(&request).await;
            self.settle(&request, if is_acknowledged { Outcome::Acknowledged } else { Outcome::Unknown });
        }
    }

    /// Returns whether the messages are certain to be committed.
    async fn transact(&mut self, request: &Request) -> bool {
        let commits = self.actor.dice.below(3) > 0;
        if !commits {
            self.settle(request, Outcome::Withdrawn(Reason::Aborted));
        }
        if !self.send(request).await {
            return false;
        }
        // A check decides a half message if its producer does not.
        let is_checked = self.actor.protocol != Kafka;
        if is_checked && commits {
            self.settle(request, Outcome::Acknowledged);
        }
        if is_checked && self.actor.dice.below(5) == 0 {
            return commits;
        }
        sleep(Duration::from_millis(self.actor.dice.below(300))).await;
        for (number, _) in request.messages.iter().filter(|_| commits) {
            self.actor.context.accounts.lock().commit(*number, self.actor.context.now());
        }
        let is_committed =
            self.decide(if commits { Decision::Commit } else { Decision::Abort }).await && commits;
        if is_committed && !is_checked {
            self.settle(request, Outcome::Acknowledged);
        }
        is_committed
    }

    async fn look_up(&mut self, request: &Request) {
        let actor = &mut self.actor;
        // A read by key sees nothing behind an open transaction.
        let is_current = actor.topic == Topic::Table && !actor.context.has(Feature::KeyTransactions);
        let found = if is_current && actor.sometimes(Feature::Keys, 50) {
            attempt(self.sdk.latest(actor, &request.key)).await
        } else if actor.protocol == Mqtt && actor.sometimes(Feature::Retained, 20) {
            attempt(mqtt::retained(actor, request)).await
        } else {
            return;
        };
        match found {
            Ok(body) => actor.context.accounts.lock().look_up(
                request.messages[request.messages.len() - 1].0,
                body,
                actor.context.now(),
            ),
            Err(error) => actor.failed(&error),
        }
    }

    async fn send(&mut self, request: &Request) -> bool {
        let deadline = self.actor.context.now() + RETRY_FOR;
        while !self.send_once(request).await {
            if !self.writer.can_repeat(request) || self.actor.context.now() > deadline {
                return false;
            }
            sleep(AFTER_ERROR).await;
        }
        true
    }

    /// Repeats an acknowledged send through any node. It changes what is owed only after a purge.
    async fn repeat(&mut self, request: &Request) {
        if self.writer.can_repeat(request) {
            let (first, count) = (request.messages[0].0, request.messages.len());
            self.actor.log(format!("repeats message {first} in a request of {count}"));
            self.writer.disconnect();
            self.send_once(request).await;
        }
    }

    async fn send_once(&mut self, request: &Request) -> bool {
        // A compacted topic must have its policy before the first send.
        let context = Arc::clone(&self.actor.context);
        let _guard =
            if self.actor.topic == Topic::Table { Some(context.deletions.read().await) } else { None };
        let began = context.now();
        let result = attempt(self.writer.send(&mut self.actor, request)).await;
        for (number, _) in &request.messages {
            context.accounts.lock().attempt(*number, began, result.is_ok().then(|| context.now()));
        }
        self.has_succeeded(result)
    }

    async fn decide(&mut self, decision: Decision) -> bool {
        let result = attempt(self.writer.decide(&mut self.actor, decision)).await;
        self.has_succeeded(result)
    }

    fn has_succeeded(&mut self, result: anyhow::Result<()>) -> bool {
        if let Err(error) = &result {
            self.actor.failed(error);
            self.writer.disconnect();
        }
        result.is_ok()
    }

    fn settle(&self, request: &Request, outcome: Outcome) {
        for (number, _) in &request.messages {
            self.actor.context.accounts.lock().settle(*number, outcome, self.actor.context.now());
        }
    }
}

fn delivery_time() -> UnixMillis {
    SystemClock.now().saturating_add_ms(DELAY.as_millis() as u64)
}
