//! The books: producers of batches over topics, of which some repeat what was stored before in whole
//! or in part, and consumer groups that share the topics. One of them acknowledges little, so that
//! messages use their attempts up.

use ledgermq_common::message::Message;
use ledgermq_edge::request::{BatchTopic, Purpose, Refused, StoreBatch};
use ledgermq_state::BatchPartlyStored;
use rand::seq::IndexedRandom as _;

use super::receiving::Of;
use super::sending::{message_to, places_of, topic_named};
use super::*;
use crate::names::BOOK_QUEUES;

/// Batches of each producer at most, which bounds the memory of a run.
const BATCHES_MAX: u32 = 60;
/// Batches of each producer after the faults ended.
const BATCH_PROBES: u32 = 2;
const BATCH_MESSAGES_MAX: usize = 5;
const BODY_BYTES_MAX: usize = 40;
/// How often a batch that was answered is sent once more.
const BATCH_AGAIN_SHARE: f64 = 0.25;
/// How often the group that gives up soon leaves a message alone.
const NEGLECT_SHARE: f64 = 0.4;

/// How many clients of the books a seed has, and what they do.
#[derive(Debug, Clone, Copy, Default)]
pub struct AccountsPlan {
    pub producers: usize,
    /// Of the group that gives up soon.
    pub ledgers: usize,
    pub auditors: usize,
    pub pullers: usize,
    pub resets: u32,
    pub redrives: u32,
    /// How often the group that gives up soon is given a message.
    pub attempts_max: u32,
}

impl AccountsPlan {
    /// From a seed of its own, so that what else a seed means stays as it was.
    pub fn draw(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed ^ 0x6163_636f_756e_7473);
        if random.random_bool(0.3) {
            return Self::default();
        }
        Self {
            producers: random.random_range(1..=2),
            ledgers: random.random_range(1..=2),
            auditors: random.random_range(1..=2),
            pullers: random.random_range(1..=2),
            resets: random.random_range(1..=5),
            redrives: random.random_range(1..=6),
            attempts_max: random.random_range(1..=3),
        }
    }

    /// All clients, the operators among them.
    pub fn clients(&self) -> usize {
        let operators = if self.producers > 0 { 2 } else { 0 };
        self.producers + self.ledgers + self.auditors + self.pullers + operators
    }
}

/// A message on its way to a topic that gets batches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    pub book: Book,
    /// Where it goes if it is sent alone. The leader chooses for a batch.
    pub queue: u32,
    pub id: String,
    pub body: Bytes,
}

/// What is known of a batch that was answered.
struct Sent {
    items: Vec<Item>,
    places: Vec<Place>,
}

impl Workload {
    pub(super) fn spawn_accounts(&self, tasks: &mut Vec<tokio::task::JoinHandle<()>>) {
        let plan = self.plan.accounts;
        for producer in 0..plan.producers {
            tasks.push(tokio::spawn(self.clone().produce_batches(producer)));
        }
        for number in 0..plan.ledgers {
            tasks.push(tokio::spawn(self.clone().consume_books(Reader::Ledger, 720 + number as u64)));
        }
        for number in 0..plan.auditors {
            tasks.push(tokio::spawn(self.clone().consume_books(Reader::Audit, 740 + number as u64)));
        }
        for puller in 0..plan.pullers {
            tasks.push(tokio::spawn(self.clone().pull(puller)));
        }
        if plan.producers > 0 {
            tasks.push(tokio::spawn(self.clone().reset_groups()));
            tasks.push(tokio::spawn(self.clone().redrive_letters()));
        }
    }

    async fn produce_batches(self, producer: usize) {
        let mut client = self.client(&format!("batch producer {producer}"), 700 + producer as u64);
        let mut probes_left = BATCH_PROBES;
        client.make_topics(&Book::BATCHED, &self.plan).await;
        let mut sent: Vec<Sent> = Vec::new();
        for number in 0..BATCHES_MAX {
            if self.stage.is_healed() {
                if probes_left == 0 {
                    break;
                }
                probes_left -= 1;
            }
            let mut items = client.new_batch(&format!("b{producer}-{number:04}"));
            match client.random.random_range(0..10) {
                // One message of it is stored already, by a request of its own or by an earlier batch.
                0 | 1 => {
                    let known = if sent.is_empty() || client.random.random_bool(0.5) {
                        let alone = client.new_batch(&format!("a{producer}-{number:04}")).remove(0);
                        client.append_alone(&alone).await;
                        alone
                    } else {
                        let earlier = sent.choose(&mut client.random).expect("not empty");
                        earlier.items.choose(&mut client.random).expect("a message").clone()
                    };
                    let at = client.random.random_range(0..=items.len());
                    items.insert(at, known);
                    client.send_batch(&items, true).await;
                }
                // All of it is, by requests of their own.
                2 => {
                    for item in &items {
                        client.append_alone(item).await;
                    }
                    client.send_batch(&items, false).await;
                }
                // Another producer sends one with the same message at about the same time.
                3 => {
                    let shared = client.new_batch(&format!("s-{}", number / 4)).remove(0);
                    let body = shared.id.clone().into();
                    items.push(Item { body, ..shared });
                    client.send_batch(&items, true).await;
                }
                _ => {
                    if let Some(places) = client.send_batch(&items, false).await {
                        sent.push(Sent { items, places });
                    }
                }
            }
            if client.random.random_bool(BATCH_AGAIN_SHARE)
                && let Some(first) = sent.choose(&mut client.random)
            {
                let again = client.send_batch(&first.items, false).await;
                if again.as_ref() != Some(&first.places) && !self.oracle.any_has_expired(&first.items) {
                    let (places, ids) = (&first.places, ids_of(&first.items));
                    self.oracle
                        .violate(format_args!("batch {ids:?} was stored at {places:?}, then {again:?}"));
                }
            }
            client.pause(120).await;
        }
        self.stage.batch_producers_done.fetch_add(1, Ordering::SeqCst);
    }

    async fn consume_books(self, reader: Reader, hash: u64) {
        let mut client = self.client(&format!("{} {hash}", reader.group()), hash);
        client.make_reader(reader, &self.plan).await;
        loop {
            if self.stage.accounts_are_quiet(&self.plan) && self.oracle.books_are_read(reader) {
                break;
            }
            for book in reader.books() {
                client.receive_from(reader, *book, self.stage.is_healed()).await;
            }
            client.pause(90).await;
        }
        self.stage.accounts_done.fetch_add(1, Ordering::SeqCst);
    }
}

fn ids_of(items: &[Item]) -> Vec<&str> {
    items.iter().map(|item| item.id.as_str()).collect()
}

impl Client {
    fn new_batch(&mut self, id: &str) -> Vec<Item> {
        let count = self.random.random_range(2..=BATCH_MESSAGES_MAX);
        let only =
            self.random.random_bool(0.3).then(|| *Book::BATCHED.choose(&mut self.random).expect("two"));
        (0..count)
            .map(|number| {
                let book = only.unwrap_or_else(|| *Book::BATCHED.choose(&mut self.random).expect("two"));
                let mut body = vec![0; self.random.random_range(0..=BODY_BYTES_MAX)];
                self.random.fill(&mut body[..]);
                let queue = self.random.random_range(0..BOOK_QUEUES);
                Item { book, queue, id: format!("{id}-{number}"), body: body.into() }
            })
            .collect()
    }

    /// Repeats until it is answered. `None`: it was refused, because a part of it was stored before.
    async fn send_batch(&mut self, items: &[Item], may_be_partly_known: bool) -> Option<Vec<Place>> {
        let books = Book::BATCHED.into_iter().filter(|book| items.iter().any(|item| item.book == *book));
        let topics =
            books.map(|book| BatchTopic { name: topic_named(book.topic()), purpose: Purpose::STORE });
        // The leader chooses the queues.
        let messages = items.iter().map(message_of).collect();
        let batch = StoreBatch { topics: topics.collect(), messages: Arc::new(messages) };
        let request = GroupRequest::StoreBatch(batch);
        loop {
            let answer = match self.ask_leader(&request).await {
                Ok(answer) => answer,
                Err(NotExecuted::NotLeader { .. }) => continue,
                Err(_) => {
                    self.oracle.unknown_outcome(&self.who, &items[0].id);
                    continue;
                }
            };
            if let Some(places) = places_of(&answer).filter(|places| places.len() == items.len()) {
                self.oracle.batch_stored(&self.who, items, &places);
                return Some(places.iter().map(|at| at.place).collect());
            }
            if let GroupResponse::Refused(refused) = &answer
                && let Some(partly) =
                    read_partly(refused).filter(|_| may_be_partly_known || self.oracle.any_has_expired(items))
            {
                self.oracle.batch_refused(&self.who, items, partly);
                return None;
            }
            if sending::is_expired_id(&answer) && self.oracle.any_has_expired(items) {
                return None;
            }
            self.is_surprised("a batch", &answer);
            return std::future::pending().await;
        }
    }

    async fn append_alone(&mut self, item: &Item) {
        let message = Message { queue: Some(QueueId(item.queue)), ..message_of(item) };
        let answer = loop {
            if let Ok(answer) = self.send_once(&message).await {
                break answer;
            }
        };
        match places_of(&answer) {
            Some(places) if places.len() == 1 => {
                self.oracle.batch_stored(&self.who, std::slice::from_ref(item), &places);
            }
            None if sending::is_expired_id(&answer) && self.oracle.has_expired(item.book, &item.id) => {}
            _ => {
                self.is_surprised("a message of a book", &answer);
                std::future::pending().await
            }
        }
    }

    /// Acknowledges together what it does not leave alone.
    async fn receive_from(&mut self, reader: Reader, book: Book, is_healed: bool) {
        let (of, asked_at_ms) = (Of::new(reader, book), self.oracle.now_ms());
        let (messages_max, invisible_ms) =
            (self.random.random_range(1..=16), self.random.random_range(150..900));
        let Some(deliveries) = self.take(of, messages_max, invisible_ms, None).await else { return };
        self.oracle.received(&self.who, reader, book, &deliveries, asked_at_ms);
        let neglected = if reader == Reader::Ledger { NEGLECT_SHARE } else { NEGLECT_SHARE / 8.0 };
        let (mut consumed, mut changed) = (Vec::new(), None);
        for delivery in deliveries {
            if is_healed || !self.random.random_bool(neglected) {
                consumed.push(delivery);
            } else if self.random.random_bool(0.2) {
                changed = Some(delivery);
            }
        }
        if let Some(delivery) = changed {
            let invisible_ms = self.random.random_range(2..600);
            if self.change(of, &delivery, invisible_ms).await.is_some() {
                self.oracle.handle_refused(&self.who, reader, book, delivery.place, delivery.epoch());
            }
        }
        if !consumed.is_empty() {
            // An old handle ends nothing.
            self.ack_all(of, &consumed).await;
        }
    }
}

fn message_of(item: &Item) -> Message {
    message_to(item.book, &item.id, &item.body)
}

/// What the leader says of a batch of which a part was stored before.
fn read_partly(refused: &Refused) -> Option<BatchPartlyStored> {
    if refused.code != Code::PreconditionFailed {
        return None;
    }
    let number = |text: &str| text.split(' ').next()?.parse().ok();
    let (_, first) = refused.message.split_once("the first of them message ")?;
    Some(BatchPartlyStored { stored: number(&refused.message)?, first: number(first)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_says_how_many_are_stored_and_which_is_the_first() {
        let text =
            "2 of the 5 messages are stored already, the first of them message 3 (message_id \"a\"); x";
        let partly = read_partly(&Refused::new(Code::PreconditionFailed, text));
        assert_eq!(partly, Some(BatchPartlyStored { stored: 2, first: 3 }));
        assert_eq!(read_partly(&Refused::new(Code::PreconditionFailed, "other")), None);
    }
}
