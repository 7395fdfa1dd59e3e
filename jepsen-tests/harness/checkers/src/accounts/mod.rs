//! Accounts for every message with every subscriber, as the table of guarantees in `docs/reference/guarantees.md` states them.
//!
//! An acknowledged message is owed to each subscriber of its topic. It must be consumed, with the same content and in
//! the promised order, unless it has ended for a [`Reason`]. The model knows only what clients and the operator did
//! and saw. This module records that, `audit` checks it, `endings` decides what a change explains and what it
//! forbids, and `contents` compares a delivery with its message. Times count from the start of the run.

mod audit;
mod contents;
mod endings;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

pub use audit::{Audit, EXCUSED_PERCENT_MAX, Fault, Violation};
pub use contents::{Envelope, Stamp};

/// Why a subscriber does not get a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    Aborted,
    Recalled,
    Filtered,
    Superseded,
    Expired,
    Purged,
    TopicDeleted,
    GroupRemoved,
    Skipped,
    SkippedByReset,
    Unbound,
    Denied,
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
    /// [`Accounts::send`] assigns it.
    pub number: usize,
    pub topic: &'static str,
    pub writer: String,
    /// A key has one writer, and at most one tombstone.
    pub key: String,
    pub tag: &'static str,
    /// Unique, or empty for a tombstone.
    pub body: Vec<u8>,
    /// What consumers must get beside the body.
    pub envelope: Envelope,
    /// The messages of its key keep their order.
    pub is_ordered: bool,
    /// Its protocol can tell a retry from a new send.
    pub is_idempotent: bool,
    /// The application has chosen its id, so a retry after a purge is stored again.
    pub has_id: bool,
    /// It enters its queue only when it becomes visible, as a delayed or half message does.
    pub is_held: bool,
    /// Compaction may remove it once its key has a later message.
    pub is_compactable: bool,
    pub sent_at: Duration,
    /// The end of its delay, or the first request to commit it.
    pub visible_from: Duration,
    pub outcome: Outcome,
    /// When the writer learned the outcome.
    pub settled_at: Duration,
    /// When each request that had it began, and when that request was acknowledged.
    pub attempts: Vec<(Duration, Option<Duration>)>,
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
    /// It may miss a purged or expired message only if it is told so ([`Effect::ReportsGap`]).
    pub is_told_of_gaps: bool,
    /// It is owed only what was acknowledged and visible by then.
    pub reads_until: Option<Duration>,
    /// No later change explains what it has missed.
    pub stopped_at: Option<Duration>,
}

/// A message as a subscriber sees it.
#[derive(Debug, Clone, Default)]
pub struct Delivery {
    pub body: Vec<u8>,
    pub key: String,
    /// Equal for the redeliveries of one stored message, and different for two stored copies. It is
    /// `QUEUE:OFFSET` if the protocol tells those.
    pub position: Option<String>,
    pub envelope: Envelope,
    /// The reader had no earlier request in flight, and nothing in a buffer, at this time.
    pub asked_at: Duration,
    /// The reader asks to make it a dead letter.
    pub is_given_up: bool,
}

/// Names a delivery for [`Accounts::confirm`].
#[derive(Debug, Clone, Copy)]
pub struct Receipt {
    pair: (usize, usize),
    index: usize,
}

/// Selects writers or subscribers by the beginning of their names, or by any part.
#[derive(Debug, Clone, Default)]
pub enum Clients {
    #[default]
    All,
    Only(String),
    Except(String),
    Containing(String),
}

impl Clients {
    fn contains(&self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(prefix) => name.starts_with(prefix),
            Self::Except(prefix) => !name.starts_with(prefix),
            Self::Containing(part) => name.contains(part),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Messages that were being sent in the period are no longer owed.
    Ends(Reason),
    /// The messages have left the topic. A reader that asks after the period must not get them.
    Removes,
    /// The same for a subscriber that was moved past them, until it is rewound.
    Skips,
    /// The subscriber gets messages again that it had consumed or skipped.
    Rewinds,
    /// The dead letters of the subscriber return to it.
    Redrives,
    /// The subscriber was told that messages were removed before it got them.
    ReportsGap,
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
    /// It applies only to these, if there is a list.
    pub messages: Option<BTreeSet<usize>>,
    pub writers: Clients,
    pub subscribers: Clients,
}

impl Change {
    /// Applies to all clients.
    pub fn new(effect: Effect, topic: Option<&'static str>, period: Range<Duration>) -> Self {
        Self {
            effect,
            began: period.start,
            period,
            topic,
            messages: None,
            writers: Clients::All,
            subscribers: Clients::All,
        }
    }
}

#[derive(Debug)]
struct Arrival {
    at: Duration,
    /// Counts the arrivals of the run.
    sequence: u64,
    position: Option<String>,
    is_consumed: bool,
    asked_at: Duration,
    is_given_up: bool,
    /// When the broker had confirmed the acknowledgement or the dead letter.
    confirmed_at: Option<Duration>,
    stamps: Vec<(Stamp, i64)>,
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
        self.messages.push(Message { number, ..message });
        number
    }

    /// A request with the message has ended.
    pub fn attempt(&mut self, number: usize, began: Duration, acknowledged_at: Option<Duration>) {
        self.messages[number].attempts.push((began, acknowledged_at));
    }

    pub fn subscribers(&self, is_selected: impl Fn(&Subscriber) -> bool) -> Vec<usize> {
        (0..self.subscribers.len()).filter(|index| is_selected(&self.subscribers[*index])).collect()
    }

    pub fn stop(&mut self, subscriber: usize, at: Duration) {
        self.subscribers[subscriber].stopped_at = Some(at);
    }

    /// Whether the subscriber has consumed the message.
    pub fn has_consumed(&self, subscriber: usize, number: usize) -> bool {
        self.consumed(number, subscriber).is_some()
    }

    /// The last message of each key of the topic that was not withdrawn.
    pub fn last_of_keys(&self, topic: &str) -> Vec<usize> {
        let counts = |number: &usize| {
            let message = &self.messages[*number];
            message.topic == topic && !matches!(message.outcome, Outcome::Withdrawn(_))
        };
        self.by_key.values().filter_map(|numbers| numbers.iter().copied().rfind(counts)).collect()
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
    pub fn deliver(
        &mut self,
        subscriber: usize,
        delivery: Delivery,
        is_consumed: bool,
        at: Duration,
    ) -> Option<Receipt> {
        let Delivery { body, key, position, envelope, asked_at, is_given_up } = delivery;
        let Subscriber { name, topic, .. } = &self.subscribers[subscriber];
        let Some(number) = self.identify(&body, &key).filter(|number| self.messages[*number].topic == *topic)
        else {
            let detail = format!("at {at:.3?}, with the key {key:?}: {}", excerpt(&body));
            self.report(Fault::NeverSent, &name.clone(), detail);
            return None;
        };
        if let Some(detail) = self.messages[number].difference(&envelope, at) {
            self.reported.push(Violation {
                fault: Fault::Altered,
                client: name.clone(),
                message: Some(number),
                detail,
            });
        }
        self.arrival_count += 1;
        let (sequence, stamps, pair) = (self.arrival_count, envelope.stamps, (number, subscriber));
        let arrivals = self.arrivals.entry(pair).or_default();
        arrivals.push(Arrival {
            at,
            sequence,
            position,
            is_consumed,
            asked_at,
            is_given_up,
            confirmed_at: None,
            stamps,
        });
        Some(Receipt { pair, index: arrivals.len() - 1 })
    }

    /// The broker has confirmed that a leased message is consumed, or that it is a dead letter.
    pub fn confirm(&mut self, receipt: Receipt, at: Duration) {
        if let Some(arrivals) = self.arrivals.get_mut(&receipt.pair) {
            arrivals[receipt.index].confirmed_at = Some(at);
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
        for (began, acknowledged_at) in self.messages[number].attempts.iter().skip(1) {
            let result = if acknowledged_at.is_some() { "acknowledged" } else { "no acknowledgement" };
            story.push((*began, format!("{writer} sends it again: {result}")));
        }
        for ((_, subscriber), arrivals) in self.arrivals.range((number, 0)..(number + 1, 0)) {
            for Arrival { at, position, is_consumed, is_given_up, .. } in arrivals {
                let verb = match (is_consumed, is_given_up) {
                    (true, _) => "consumes it",
                    (_, true) => "makes it a dead letter",
                    _ => "gets it and does not consume it",
                };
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
