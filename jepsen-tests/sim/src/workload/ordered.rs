//! Message groups: producers that send one message of a group after the other, consumers that hold
//! groups, lose answers and ask again under the same attempt id, and an operator who gives the topic
//! more queues again and again. They place sends by what some node told them, which may be old.

use rand::seq::IndexedRandom as _;

use ledgermq_common::message::{Message, MessageProperties, MessageType};
use ledgermq_edge::request::{BatchTopic, CreateTopic, Purpose, SendRequest, StoreBatch, StoredAs};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::{GroupOperationResult, GroupQueues, GrowTopic};

use super::receiving::Of;
use super::sending::{operation, topic_named};
use super::*;
use crate::model::order::{Step, message_id, queue_of};
use crate::names::{
    ATTEMPTS_WITHOUT_END, FIRST_QUEUES, GROUP_NAME, KEYS, ORDERED_GROUP, ORDERED_TOPIC, key_name,
};

/// Sends of each producer at most, which bounds the memory of a run.
const ORDERED_SENDS_MAX: u32 = 600;
/// Sends of each producer after the faults ended.
const ORDERED_PROBES: u32 = 6;
/// A queue list may become this long.
const QUEUES_MAX: u32 = 40;
const GROW_PAUSE_MS_MAX: u64 = 1_500;

/// How many clients a seed has, and how often the topic grows.
#[derive(Debug, Clone, Copy, Default)]
pub struct OrderedPlan {
    pub producers: usize,
    pub consumers: usize,
    pub growths: u32,
    /// How often the consumer group is given a message; then it goes to the dead letters.
    pub attempts_max: u32,
}

impl OrderedPlan {
    /// From a seed of its own, so that what else a seed means stays as it was.
    pub fn draw(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed ^ 0x006f_7264_6572);
        if random.random_bool(0.3) {
            return Self::default();
        }
        Self {
            producers: random.random_range(1..=2),
            consumers: random.random_range(1..=3),
            growths: random.random_range(0..=5),
            attempts_max: *[ATTEMPTS_WITHOUT_END, 1, 2, 3].choose(&mut random).expect("four"),
        }
    }

    /// All clients, the operator among them.
    pub fn clients(&self) -> usize {
        self.producers + self.consumers + usize::from(self.growths > 0)
    }
}

impl Workload {
    pub(super) fn spawn_ordered(&self, tasks: &mut Vec<tokio::task::JoinHandle<()>>) {
        let plan = self.plan.ordered;
        for producer in 0..plan.producers {
            tasks.push(tokio::spawn(self.clone().produce_in_order(producer)));
        }
        for consumer in 0..plan.consumers {
            tasks.push(tokio::spawn(self.clone().consume_in_order(consumer)));
        }
        if plan.growths > 0 {
            tasks.push(tokio::spawn(self.clone().grow()));
        }
    }

    async fn produce_in_order(self, producer: usize) {
        let mut client = self.client(&format!("ordered producer {producer}"), 300 + producer as u64);
        let mut placer = Placer { generation: 0, queues: FIRST_QUEUES };
        client.make_ordered_topic().await;
        let keys: Vec<u8> =
            (0..KEYS).filter(|key| usize::from(*key) % self.plan.ordered.producers == producer).collect();
        let mut next = [0u32; KEYS as usize];
        let mut sent: Vec<Step> = Vec::new();
        let mut probes_left = ORDERED_PROBES;
        for _ in 0..ORDERED_SENDS_MAX {
            if self.stage.is_healed() {
                if probes_left == 0 {
                    break;
                }
                probes_left -= 1;
            }
            let key = *keys.choose(&mut client.random).expect("a key for each producer");
            let number = &mut next[usize::from(key)];
            let step = (key, *number);
            *number += 1;
            client.send_in_order(step, &mut placer).await;
            sent.push(step);
            // A repeat meets its first try, however often the topic grew in between.
            if client.random.random_bool(0.15) {
                let recent = sent.len().saturating_sub(40);
                let again = sent[client.random.random_range(recent..sent.len())];
                client.send_in_order(again, &mut placer).await;
            }
            client.pause(30).await;
        }
        self.stage.ordered_producers_done.fetch_add(1, Ordering::SeqCst);
    }

    async fn consume_in_order(self, consumer: usize) {
        let mut client = self.client(&format!("ordered consumer {consumer}"), 400 + consumer as u64);
        client.make_consumer_group(ORDERED_GROUP, self.plan.ordered.attempts_max, true).await;
        let mut receives = 0u32;
        loop {
            let producers_ended =
                self.stage.ordered_producers_done.load(Ordering::SeqCst) == self.plan.ordered.producers;
            let is_grown = self.stage.is_grown.load(Ordering::SeqCst) || self.plan.ordered.growths == 0;
            if producers_ended && is_grown && self.oracle.order_is_settled() {
                break;
            }
            receives += 1;
            // Where attempts end more are to be used up.
            let neglected = if self.plan.ordered.attempts_max == ATTEMPTS_WITHOUT_END { 1 } else { 3 };
            client.receive_in_order(receives, self.stage.is_healed(), neglected).await;
            client.pause(30).await;
        }
        self.stage.ordered_consumers_done.fetch_add(1, Ordering::SeqCst);
    }

    /// Repeats each growth until it is answered.
    async fn grow(self) {
        let mut client = self.client("operator", 500);
        let mut queues = FIRST_QUEUES;
        let mut left = self.plan.ordered.growths;
        client.make_ordered_topic().await;
        while left > 0 {
            if !self.stage.is_healed() {
                client.pause(GROW_PAUSE_MS_MAX).await;
            }
            let wanted = (queues + client.random.random_range(1..=5)).min(QUEUES_MAX);
            let present = vec![GroupQueues { group: GROUP_NAME.to_owned(), queues: FIRST_QUEUES }];
            let grow =
                GrowTopic { topic: ORDERED_TOPIC.to_owned(), queues: wanted, present, joining: Vec::new() };
            match client.ask_leader(&operation(Operation::GrowTopic(grow))).await {
                Ok(GroupResponse::Operation(GroupOperationResult { result: Some(Answered::Growth(_)) })) => {
                    queues = wanted;
                    left -= 1;
                }
                // One that was not answered is under way, or is done.
                Ok(GroupResponse::Refused(refused))
                    if matches!(refused.code, Code::PreconditionFailed | Code::BadRequest) =>
                {
                    queues = queues.max(wanted.saturating_sub(1)).min(QUEUES_MAX);
                    client.pause(60).await;
                    if queues == QUEUES_MAX {
                        break;
                    }
                }
                Ok(answer) => {
                    client.is_surprised("a growth", &answer);
                    return;
                }
                Err(_) => {}
            }
        }
        self.stage.is_grown.store(true, Ordering::SeqCst);
    }
}

/// What a producer believes about the topic.
#[derive(Debug, Clone, Copy)]
struct Placer {
    generation: u32,
    queues: u32,
}

impl Client {
    async fn make_ordered_topic(&mut self) {
        let (name, message_type) = (topic_named(ORDERED_TOPIC), MessageType::Fifo);
        let create = CreateTopic { name, queues: FIRST_QUEUES, message_type };
        self.insist(&GroupRequest::CreateTopic(create)).await;
    }

    /// Repeats until the send is answered, placing it anew when its generation has ended.
    async fn send_in_order(&mut self, step: Step, placer: &mut Placer) {
        let (key, id) = (step.0, message_id(step));
        loop {
            let message = Message {
                message_type: MessageType::Fifo,
                queue: Some(queue_of(key, placer.queues)),
                properties: MessageProperties {
                    message_group: Some(key_name(key)),
                    ..MessageProperties::default()
                },
                ..Message::new(topic_named(ORDERED_TOPIC), id.clone(), Bytes::new())
            };
            let (name, messages, purpose) = (
                message.topic.clone(),
                Arc::new(vec![message]),
                Purpose::Store { generation: placer.generation },
            );
            // The answer to a batch has the queue as well.
            let request = if step.1.is_multiple_of(2) {
                GroupRequest::Send(SendRequest { topic: name, messages, purpose, is_joined: false })
            } else {
                let topics = vec![BatchTopic { name, purpose }];
                GroupRequest::StoreBatch(StoreBatch { topics, messages })
            };
            match self.ask_leader(&request).await {
                Ok(GroupResponse::Stored(stored)) if stored.len() == 1 => {
                    let StoredAs::Queue { queue, offset } = stored[0].place else { continue };
                    self.oracle.step_stored(&self.who, step, queue, offset);
                    return;
                }
                Ok(answer) if sending::is_expired_id(&answer) && self.oracle.step_has_expired(step) => return,
                Ok(GroupResponse::Moved) => self.learn(placer).await,
                Ok(answer) => {
                    self.is_surprised(&id, &answer);
                    return std::future::pending().await;
                }
                Err(NotExecuted::NotLeader { .. }) => {}
                Err(_) => {
                    self.oracle.unknown_outcome(&self.who, &id);
                    if self.random.random_bool(0.3) {
                        self.learn(placer).await;
                    }
                }
            }
        }
    }

    /// Asks whoever it is connected to; what that one knows may be older than what the client knew.
    async fn learn(&mut self, placer: &mut Placer) {
        self.pause(20).await;
        let answer = tokio::time::timeout(REQUEST_TIMEOUT, self.exchange(&Request::Placement));
        if let Ok(Some(Response::Placement { generation, queues })) = answer.await {
            *placer = Placer { generation, queues };
        }
    }

    /// Of twelve messages `neglected` are left alone.
    async fn receive_in_order(&mut self, number: u32, is_healed: bool, neglected: u32) {
        let of = Of { consumer_group: ORDERED_GROUP, topic: ORDERED_TOPIC };
        let attempt_id = format!("{}-{number}", self.who);
        let (messages_max, invisible_ms) =
            (self.random.random_range(1..=8), self.random.random_range(200..2_000));
        let mut received = None;
        // The answer is asked for again when it is lost, and now and then when it is not.
        for _ in 0..3 {
            let again = match self.take(of, messages_max, invisible_ms, Some(&attempt_id)).await {
                Some(deliveries) => {
                    self.oracle.steps_received(&self.who, &deliveries, &attempt_id, received.is_some());
                    received = Some(deliveries);
                    self.random.random_bool(0.2)
                }
                None => true,
            };
            if !again {
                break;
            }
        }
        for delivery in received.unwrap_or_default() {
            match self.random.random_range(0..12) {
                share if share < neglected && !is_healed => {}
                11 if !is_healed => {
                    let invisible_ms = self.random.random_range(2..1_500);
                    self.change(of, &delivery, invisible_ms).await;
                }
                _ => {
                    self.ack_all(of, &[delivery]).await;
                }
            }
        }
    }
}
