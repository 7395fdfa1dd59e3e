//! Compares what a consumer gets beside the body with what was sent, and with what other consumers got.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Accounts, Effect, Message, Reason};

/// Between the time of the log and the clock of the clients.
const CLOCK_TOLERANCE_MS: i64 = 2_000;

/// A time that a protocol reports for a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stamp {
    Born,
    Stored,
    /// Kafka's timestamp, which is the born time or an earlier store time.
    Record,
}

/// In a delivery, `None` is a field that the protocol does not have.
#[derive(Debug, Clone, Default)]
pub struct Envelope {
    pub key: Option<String>,
    /// Empty if the message has none.
    pub tag: Option<String>,
    pub properties: Option<BTreeMap<String, String>>,
    /// In milliseconds since the start of the run. A message has those that its writer chose.
    pub stamps: Vec<(Stamp, i64)>,
}

impl Message {
    /// Describes the first field that was not delivered as it was sent.
    pub(super) fn difference(&self, got: &Envelope, at: Duration) -> Option<String> {
        fn compare<T: PartialEq + std::fmt::Debug>(
            field: &str,
            sent: &Option<T>,
            got: &Option<T>,
        ) -> Option<String> {
            let (sent, got) = sent.as_ref().zip(got.as_ref())?;
            (sent != got).then(|| format!("{field} {got:?} instead of {sent:?}"))
        }
        let sent = &self.envelope;
        let wrong_stamp = |(stamp, ms): &(Stamp, i64)| {
            let (from, until) = match sent.stamps.iter().find(|(chosen, _)| chosen == stamp) {
                Some((_, chosen)) => (*chosen, *chosen),
                None => (
                    self.sent_at.as_millis() as i64 - CLOCK_TOLERANCE_MS,
                    at.as_millis() as i64 + CLOCK_TOLERANCE_MS,
                ),
            };
            (!(from..=until).contains(ms))
                .then(|| format!("{stamp:?} at {ms} ms, outside {from} to {until} ms"))
        };
        compare("key", &sent.key, &got.key)
            .or_else(|| compare("tag", &sent.tag, &got.tag))
            .or_else(|| compare("properties", &sent.properties, &got.properties))
            .or_else(|| got.stamps.iter().find_map(wrong_stamp))
    }
}

impl Accounts {
    /// A message that was stored once has the same times for every subscriber, wherever its bytes are by then. Returns
    /// a subscriber that got another time than an earlier one.
    pub(super) fn changed_stamp(&self, message: &Message) -> Option<(usize, String)> {
        let of_message = self.arrivals.range((message.number, 0)..(message.number + 1, 0));
        let mut arrivals = Vec::from_iter(of_message.flat_map(|((_, to), of)| of.iter().map(|it| (*to, it))));
        arrivals.sort_by_key(|(_, arrival)| arrival.sequence);
        let mut first = BTreeMap::new();
        let (subscriber, arrival, detail) = arrivals.into_iter().find_map(|(subscriber, arrival)| {
            arrival.stamps.iter().find_map(|(stamp, ms)| {
                let earlier = *first.entry(*stamp).or_insert(*ms);
                (earlier != *ms).then(|| {
                    (subscriber, arrival, format!("{stamp:?} at {ms} ms, and at {earlier} ms before"))
                })
            })
        })?;
        let may_have_copies = !message.is_idempotent
            || message.body.is_empty()
            || self.is_uncertain(message, arrival.at)
            || self.was_deleted(message, arrival.at)
            || self.has_lost_its_entry(message, arrival.at);
        (!may_have_copies).then_some((subscriber, detail))
    }

    /// A delayed or half message enters its queue again if its timer had fired, or its commit was, in a lost tail.
    fn has_lost_its_entry(&self, message: &Message, at: Duration) -> bool {
        let mut tails = self.changes_with(Effect::Ends(Reason::LostTail), message, "");
        message.is_held && tails.any(|tail| tail.overlaps(message.sent_at, at))
    }
}
