//! Accounts for every message with every subscriber, as the table of guarantees in `docs/concepts.md` states them.
//!
//! An acknowledged message is owed to each subscriber of its topic. It must be consumed, with the same bytes and in
//! the promised order, unless it has ended for a [`Reason`]. The model knows only what clients and the operator did
//! and saw. This module records that, and `audit` checks it. Times count from the start of the run.

mod audit;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

pub use audit::{Audit, Fault, Violation};

/// Why a subscriber does not get a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    Aborted,
    Recalled,
    Filtered,
    Superseded,
    Expired,
    TopicDeleted,
    SkippedByReset,
    Unbound,
    Denied,
    SessionEnded,
    LostTail,
}

/// What the writer knows about a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Outcome {
    /// It may be delivered, and is not owed.
    #[default]
    Unknown,
    Acknowledged,
    /// It must not be delivered.
    Withdrawn(Reason),
}

#[derive(Debug, Clone, Default)]
pub struct Message {
    pub topic: &'static str,
    pub writer: String,
    /// A key has one writer, and at most one tombstone.
    pub key: String,
    pub tag: &'static str,
    /// Unique, or empty for a tombstone.
    pub body: Vec<u8>,
    /// The messages of its key keep their order.
    pub is_ordered: bool,
    /// Its protocol can tell a retry from a new send.
    pub is_idempotent: bool,
    /// Compaction may remove it once its key has a later message.
    pub is_compactable: bool,
    pub sent_at: Duration,
    /// The end of its delay, or the first request to commit it.
    pub visible_from: Duration,
    pub outcome: Outcome,
    /// When the writer learned the outcome.
    pub settled_at: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Order {
    #[default]
    None,
    /// A key keeps its order while it stays in one queue.
    Queue,
    /// A key keeps its order, also when the topic's queues change.
    Key,
}

#[derive(Debug, Clone, Default)]
pub struct Subscriber {
    pub name: String,
    pub topic: &'static str,
    pub tag: Option<&'static str>,
    pub order: Order,
}

/// A message as a subscriber sees it.
#[derive(Debug, Clone, Default)]
pub struct Delivery {
    pub body: Vec<u8>,
    pub key: String,
    /// Equal for the redeliveries of one stored message, and different for two stored copies. It is
    /// `QUEUE:OFFSET` if the protocol tells those.
    pub position: Option<String>,
}

/// Selects writers or subscribers by the beginning of their names.
#[derive(Debug, Clone, Default)]
pub enum Clients {
    #[default]
    All,
    Only(String),
    Except(String),
}

impl Clients {
    fn contains(&self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(prefix) => name.starts_with(prefix),
            Self::Except(prefix) => !name.starts_with(prefix),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Messages that were being sent in the period are no longer owed.
    Ends(Reason),
    /// Keys may have moved to other queues.
    MovesKeys,
    /// No message that is sent in the period may be delivered in it.
    ForbidsReading,
    /// No message that is sent in the period may be acknowledged in it.
    ForbidsWriting,
}

/// Something that the operator chose, or that a client was told.
#[derive(Debug, Clone)]
pub struct Change {
    pub effect: Effect,
    pub period: Range<Duration>,
    /// It explains nothing that a client saw before this time, even if the period has earlier messages.
    pub began: Duration,
    /// `None` is every topic.
    pub topic: Option<&'static str>,
    pub writers: Clients,
    pub subscribers: Clients,
}

impl Change {
    /// Applies to all clients.
    pub fn new(effect: Effect, topic: Option<&'static str>, period: Range<Duration>) -> Self {
        Self { effect, began: period.start, period, topic, writers: Clients::All, subscribers: Clients::All }
    }
}

#[derive(Debug)]
struct Arrival {
    at: Duration,
    /// Counts the arrivals of the run.
    sequence: u64,
    position: Option<String>,
    is_consumed: bool,
}

/// A writer has read the latest value of a key after sending the message `after`.
#[derive(Debug)]
struct Lookup {
    after: usize,
    at: Duration,
    /// Empty if the key had no value.
    body: Vec<u8>,
}

/// Messages and subscribers are numbered from 0, in the order in which they are added.
#[derive(Debug, Default)]
pub struct Accounts {
    messages: Vec<Message>,
    by_body: BTreeMap<Vec<u8>, usize>,
    by_key: BTreeMap<String, Vec<usize>>,
    subscribers: Vec<Subscriber>,
    /// By message and subscriber.
    arrivals: BTreeMap<(usize, usize), Vec<Arrival>>,
    arrival_count: u64,
    lookups: Vec<Lookup>,
    changes: Vec<Change>,
    reported: Vec<Violation>,
}

impl Accounts {
    pub fn subscribe(&mut self, subscriber: Subscriber) -> usize {
        self.subscribers.push(subscriber);
        self.subscribers.len() - 1
    }

    pub fn next_number(&self) -> usize {
        self.messages.len()
    }

    pub fn send(&mut self, message: Message) -> usize {
        let number = self.next_number();
        self.by_body.insert(message.body.clone(), number);
        self.by_key.entry(message.key.clone()).or_default().push(number);
        self.messages.push(message);
        number
    }

    pub fn settle(&mut self, number: usize, outcome: Outcome, at: Duration) {
        (self.messages[number].outcome, self.messages[number].settled_at) = (outcome, at);
    }

    /// A client is about to commit the message.
    pub fn commit(&mut self, number: usize, at: Duration) {
        self.messages[number].visible_from = self.messages[number].visible_from.min(at);
    }

    /// Finds a message by its body, or a tombstone by its key.
    pub fn identify(&self, body: &[u8], key: &str) -> Option<usize> {
        if body.is_empty() {
            return self
                .by_key
                .get(key)?
                .iter()
                .copied()
                .find(|number| self.messages[*number].body.is_empty());
        }
        self.by_body.get(body).copied()
    }

    pub fn message(&self, number: usize) -> &Message {
        &self.messages[number]
    }

    /// A delivery that the subscriber does not consume stays owed.
    pub fn deliver(&mut self, subscriber: usize, delivery: Delivery, is_consumed: bool, at: Duration) {
        let Delivery { body, key, position } = delivery;
        let Subscriber { name, topic, .. } = &self.subscribers[subscriber];
        match self.identify(&body, &key).filter(|number| self.messages[*number].topic == *topic) {
            Some(number) => {
                self.arrival_count += 1;
                let arrival = Arrival { at, sequence: self.arrival_count, position, is_consumed };
                self.arrivals.entry((number, subscriber)).or_default().push(arrival);
            }
            None => {
                let detail = format!("at {at:.3?}, with the key {key:?}: {}", excerpt(&body));
                self.report(Fault::NeverSent, &name.clone(), detail);
            }
        }
    }

    /// The writer of the message `after` has read the latest value of its key. `body` is empty if there was none.
    pub fn look_up(&mut self, after: usize, body: Vec<u8>, at: Duration) {
        self.lookups.push(Lookup { after, at, body });
    }

    pub fn change(&mut self, change: Change) {
        self.changes.push(change);
    }

    /// Records a violation that concerns no known message.
    pub fn report(&mut self, fault: Fault, client: &str, detail: String) {
        self.reported.push(Violation { fault, client: client.to_owned(), message: None, detail });
    }

    /// Returns the events of one message with their times.
    pub fn story(&self, number: usize) -> Vec<(Duration, String)> {
        let Message { writer, key, tag, body, sent_at, outcome, settled_at, .. } = &self.messages[number];
        let mut story = vec![(*sent_at, format!("{writer} sends {}, key {key}, tag {tag}", excerpt(body)))];
        story.push((*settled_at.max(sent_at), format!("outcome: {outcome:?}")));
        for ((_, subscriber), arrivals) in self.arrivals.range((number, 0)..(number + 1, 0)) {
            for Arrival { at, position, is_consumed, .. } in arrivals {
                let verb = if *is_consumed { "consumes it" } else { "gets it and does not consume it" };
                let position =
                    position.as_ref().map(|position| format!(" at {position}")).unwrap_or_default();
                story.push((*at, format!("{} {verb}{position}", self.subscribers[*subscriber].name)));
            }
        }
        story
    }
}

fn excerpt(body: &[u8]) -> String {
    format!("\"{}\" ({} bytes)", body[..body.len().min(16)].escape_ascii(), body.len())
}
