//! The clients: producers that repeat a send under its id until it is answered, and consumers that
//! acknowledge most of what they get, move the visibility of some and forget the rest.
//!
//! Some of a producer's halves are decided by nobody: they are to be checked until they are parked. Some
//! are left to another producer, which is asked.
//! A reader sends a message and asks every node how far it is: it is to hear of all that was answered.
//!
//! They run on one host of their own and reach the brokers over the simulated network, so answers
//! are lost, late and in doubt. Everything they are told goes to the oracle.

mod accounts;
mod answering;
mod delayed;
mod devices;
mod offsets;
mod ordered;
mod receiving;
mod sending;
mod table;
mod transact;
mod transfers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ledgermq_common::QueueId;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::features;
use ledgermq_edge::request::{Code, GroupRequest, GroupResponse, NotExecuted};
use ledgermq_state::DeliveryEpoch;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use crate::front::{Request, Response};
use crate::model::Place;
use crate::names::{Book, Reader};
use crate::network::{Network, SimStream};
use crate::oracle::Oracle;
use crate::plan::{NODES, Plan};
use crate::twins;
use crate::world::EPOCH;

pub use accounts::{AccountsPlan, Item};
pub use offsets::{ResetTo, letter_hash};
pub use ordered::OrderedPlan;
pub use receiving::Delivery;
use receiving::Held;
pub use sending::At;

pub const CLIENT_HOST: &str = "client";
pub const FRONT_PORT: u16 = 9000;
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_200);
/// Sends each producer makes after the faults ended, as proof of progress.
const PROBES: u32 = 3;
/// Sends a producer makes at most, which bounds the memory of a run.
const SENDS_MAX: u32 = 2_000;
/// How often a send or a half that was answered is repeated, and how far back.
const AGAIN_SHARE: f64 = 0.1;
const REMEMBERED_SENDS: usize = 20;
/// How often a producer sends a delayed message beside a normal one.
const DELAYED_SHARE: f64 = 0.3;
/// The recalls that a producer repeats at its end.
const FINAL_RECALLS_MAX: usize = 4;
/// Halves of a producer that nobody decides.
const ABANDONED_MAX: usize = 2;
/// ... and that it leaves to others.
const LEFT_MAX: usize = 6;
/// How often a consumer acknowledges a redelivered message by the handle it had before.
const STALE_ACK_SHARE: f64 = 0.3;
const READS_MAX: u32 = 200;
const READ_PAUSE_MS_MAX: u64 = 150;
const READER_PATIENCE: Duration = Duration::from_millis(150);
/// Deliveries a consumer keeps for long before it acknowledges the oldest, which may be stale by then.
const OLD_DELIVERIES_MAX: usize = 3;

/// What the world wants of the clients, and how many are done with it.
#[derive(Debug, Default)]
pub struct Stage {
    stage: AtomicU8,
    producers_done: AtomicUsize,
    consumers_done: AtomicUsize,
    ordered_producers_done: AtomicUsize,
    ordered_consumers_done: AtomicUsize,
    is_grown: AtomicBool,
    pub table_is_done: AtomicBool,
    batch_producers_done: AtomicUsize,
    /// The other clients of the books.
    accounts_done: AtomicUsize,
    are_reset: AtomicBool,
    are_redriven: AtomicBool,
    answering_done: AtomicUsize,
    pub devices_are_done: AtomicBool,
    are_transfers_done: AtomicBool,
}

const HEALED: u8 = 1;

impl Stage {
    /// The faults are over: finish, prove progress, drain.
    pub fn heal(&self) {
        self.stage.store(HEALED, Ordering::SeqCst);
    }

    fn is_healed(&self) -> bool {
        self.stage.load(Ordering::SeqCst) == HEALED
    }

    pub fn producers_done(&self) -> usize {
        self.producers_done.load(Ordering::SeqCst)
    }

    /// The clients of the topic with order that are done, the operator among them.
    pub fn ordered_done(&self) -> usize {
        self.ordered_producers_done.load(Ordering::SeqCst)
            + self.ordered_consumers_done.load(Ordering::SeqCst)
            + usize::from(self.is_grown.load(Ordering::SeqCst))
    }

    /// The clients of the books that are done, the operators among them.
    pub fn accounts_done(&self) -> usize {
        self.batch_producers_done.load(Ordering::SeqCst) + self.accounts_done.load(Ordering::SeqCst)
    }

    /// Nobody adds to the books or moves their groups any more.
    fn accounts_are_quiet(&self, plan: &Plan) -> bool {
        self.batch_producers_done.load(Ordering::SeqCst) == plan.accounts.producers
            && self.are_reset.load(Ordering::SeqCst)
            && self.are_redriven.load(Ordering::SeqCst)
    }

    /// The producers that answer for others.
    pub fn answering_done(&self) -> usize {
        self.answering_done.load(Ordering::SeqCst)
    }

    pub fn are_transfers_done(&self) -> bool {
        self.are_transfers_done.load(Ordering::SeqCst)
    }

    pub fn consumers_done(&self) -> usize {
        self.consumers_done.load(Ordering::SeqCst)
    }
}

#[derive(Clone)]
pub struct Workload {
    pub plan: Arc<Plan>,
    pub network: Network,
    pub oracle: Oracle,
    pub stage: Arc<Stage>,
}

impl Workload {
    /// Runs all clients to their end.
    pub async fn run(self) {
        let mut tasks = Vec::new();
        for producer in 0..self.plan.producers {
            tasks.push(tokio::spawn(self.clone().produce(producer)));
        }
        for consumer in 0..self.plan.consumers {
            tasks.push(tokio::spawn(self.clone().consume(consumer)));
        }
        tasks.push(tokio::spawn(self.clone().read()));
        for twin in 0..if self.plan.has_twins { 2 } else { 0 } {
            tasks.push(tokio::spawn(self.clone().produce_as_twin(twin)));
        }
        for node in self.plan.answering.clone() {
            tasks.push(tokio::spawn(self.clone().answer(node)));
        }
        tasks.extend(self.plan.has_devices.then(|| tokio::spawn(self.clone().run_devices())));
        if self.plan.has_transfers {
            tasks.push(tokio::spawn(self.clone().transfer()));
        }
        self.spawn_ordered(&mut tasks);
        self.spawn_accounts(&mut tasks);
        tasks.extend(self.plan.has_table.then(|| tokio::spawn(self.clone().keep_table())));
        for task in tasks {
            task.await.expect("a client does not panic");
        }
    }

    async fn produce(self, producer: usize) {
        let who = format!("producer {producer}");
        let mut client = self.client(&who, 100 + producer as u64);
        client.make_topics(Reader::Billing.books(), &self.plan).await;
        let mut probes_left = PROBES;
        let (mut sent, mut open, mut abandoned, mut left) = (Vec::new(), Vec::new(), 0, 0);
        let mut recalls = Vec::new();
        for number in 0..SENDS_MAX {
            if self.stage.is_healed() {
                if probes_left == 0 {
                    break;
                }
                probes_left -= 1;
            }
            let id = format!("p{producer}-{number:05}");
            let body = self.body(&mut client.random);
            if client.random.random_bool(DELAYED_SHARE) {
                let id = format!("d{producer}-{number:05}");
                recalls.extend(client.send_delayed(&id, &body).await.map(|recall| (id, recall)));
            }
            if client.random.random_bool(0.25) {
                let half = client.half(&id, &body).await;
                if client.random.random_bool(AGAIN_SHARE) {
                    // The oracle compares the answers.
                    client.half(&id, &body).await;
                }
                if client.random.random_bool(0.7) {
                    client.decide(&half).await
                } else if left < LEFT_MAX && !self.plan.answering.is_empty() {
                    left += 1;
                    client.leave(half);
                } else if abandoned < ABANDONED_MAX && self.plan.consumers > 0 {
                    abandoned += 1;
                    self.oracle.half_abandoned(&half.id);
                } else {
                    open.push(half)
                }
                client.pause(30).await;
                continue;
            }
            let at = client.send(&id, &body).await;
            sent.push((id, body, at));
            if client.random.random_bool(AGAIN_SHARE) {
                // Also one of a while ago, when another led.
                let recent = sent.len().saturating_sub(REMEMBERED_SENDS);
                let (id, body, at) = &sent[client.random.random_range(recent..sent.len())];
                let again = client.send(id, body).await;
                if (again.place != at.place || !again.is_repeat) && !self.oracle.has_expired(Book::Orders, id)
                {
                    self.oracle.violate(format_args!("{who}: {id} was answered {at:?} and then {again:?}"));
                }
            }
            client.pause(30).await;
        }
        for half in &open {
            client.decide(half).await;
        }
        // Later timers have fired since, and the outcome must still be the same.
        for (id, recall) in recalls.iter().take(FINAL_RECALLS_MAX) {
            client.recall(id, recall).await;
        }
        self.stage.producers_done.fetch_add(1, Ordering::SeqCst);
    }

    async fn produce_as_twin(self, twin: usize) {
        let mut client = self.client(&format!("twin {twin}"), 700 + twin as u64);
        client.make_topics(&[Book::Orders], &self.plan).await;
        while self.oracle.feature_level() < features::REPEATS_HAVE_ONE_CONTENT && !self.stage.is_healed() {
            client.pause(20).await;
        }
        for number in 0..twins::SENDS_MAX {
            if self.stage.is_healed() {
                break;
            }
            let name = twins::name(twin, number);
            let body = twins::body(&name, &self.body(&mut client.random));
            client.send(&name, &body).await;
            if client.random.random_bool(AGAIN_SHARE) {
                client.send(&name, &body).await;
            }
            client.pause(200).await;
        }
    }

    async fn consume(self, consumer: usize) {
        let who = format!("consumer {consumer}");
        let mut client = self.client(&who, 200 + consumer as u64);
        let mut held = Held::default();
        client.make_reader(Reader::Billing, &self.plan).await;
        loop {
            let producers_ended = self.stage.producers_done() == self.plan.producers;
            let halves_ended = self.oracle.left_halves_have_ended() && self.oracle.abandoned_are_parked();
            if producers_ended && halves_ended && self.oracle.everything_is_consumed() {
                break;
            }
            for book in Reader::Billing.books() {
                client.receive(*book, self.stage.is_healed(), &mut held).await;
            }
            if self.plan.answering.is_empty() && (self.stage.is_healed() || client.random.random_bool(0.3)) {
                client.be_asked().await;
            }
            client.pause(40).await;
        }
        self.stage.consumers_done.fetch_add(1, Ordering::SeqCst);
    }

    /// Asks also a node that does not know yet that another leads. It gives up soon where nothing is
    /// answered, so that it has written by the new leader while the old one is still asked.
    async fn read(self) {
        let mut client = self.client("reader", 600);
        client.make_topics(&[Book::Orders], &self.plan).await;
        client.patience = READER_PATIENCE;
        for number in 0..READS_MAX {
            if self.stage.is_healed() {
                break;
            }
            let at = client.send(&format!("r-{number:05}"), &Bytes::new()).await;
            for node in 0..NODES {
                client.turn_to(node);
                client.ask_for_end(at.place.0).await;
            }
            client.pause(READ_PAUSE_MS_MAX).await;
        }
    }

    fn body(&self, random: &mut StdRng) -> Bytes {
        let len = if random.random_ratio(1, self.plan.large_body_every) {
            random.random_range(0..=self.plan.large_body_bytes)
        } else {
            random.random_range(0..=self.plan.body_bytes_max)
        };
        let mut body = vec![0; len];
        random.fill(&mut body[..]);
        body.into()
    }

    fn client(&self, who: &str, salt: u64) -> Client {
        Client {
            who: who.to_owned(),
            network: self.network.clone(),
            oracle: self.oracle.clone(),
            random: StdRng::seed_from_u64(self.plan.seed.wrapping_mul(31).wrapping_add(salt)),
            queues: self.plan.queues,
            node: 0,
            stream: None,
            patience: REQUEST_TIMEOUT,
        }
    }
}

/// One client with one connection at a time.
struct Client {
    who: String,
    network: Network,
    oracle: Oracle,
    random: StdRng,
    /// Of the topics that get messages one by one.
    queues: u32,
    /// The broker it believes to lead.
    node: usize,
    /// How long it waits for an answer.
    patience: Duration,
    stream: Option<SimStream>,
}

impl Client {
    /// Where it asked it was not served: to the leader it was told of, or to anybody else.
    async fn turn_away(&mut self, leader: Option<u64>) {
        match leader.filter(|leader| *leader != node_number(self.node)) {
            Some(leader) => {
                self.turn_to(usize::try_from(leader.saturating_sub(1)).unwrap_or_default() % NODES)
            }
            None => {
                let other = self.random.random_range(1..NODES);
                self.turn_to((self.node + other) % NODES);
            }
        }
        self.pause(60).await;
    }

    async fn exchange(&mut self, request: &Request) -> Option<Response> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self
                .network
                .dial(CLIENT_HOST, &format!("{}:{FRONT_PORT}", host_name(self.node)))
                .await
                .ok()?,
        };
        request.write(&mut stream).await.ok()?;
        let response = Response::read(&mut stream).await.ok()?;
        self.stream = Some(stream);
        Some(response)
    }

    fn turn_to(&mut self, node: usize) {
        self.stream = None;
        self.node = node;
    }

    async fn pause(&mut self, ms_max: u64) {
        let ms = self.random.random_range(0..=ms_max);
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
}

pub fn host_name(node: usize) -> String {
    format!("broker-{node}")
}

/// The id a node has in the group: from 1.
pub fn node_number(node: usize) -> u64 {
    node as u64 + 1
}
