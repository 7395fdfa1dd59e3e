//! Which messages a change ends, and which of those must be gone.
//!
//! A command acts at some moment between its start and its end. It may have ended every message that can have been in
//! a queue by its end, and must have ended those that were certainly there at its start.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Accounts, Arrival, Change, Effect, Message, Outcome, Reason, Subscriber};

impl Accounts {
    /// The messages that can have entered a queue of the topic by then.
    pub fn possibly_queued(&self, topic: &str, at: Duration) -> BTreeSet<usize> {
        self.select(topic, |it| if it.is_held { it.visible_from <= at } else { it.sent_at <= at })
    }

    /// The messages that are known to have entered a queue of the topic by then.
    pub fn certainly_queued(&self, topic: &str, at: Duration) -> BTreeSet<usize> {
        let is_acknowledged = |it: &Message| it.outcome == Outcome::Acknowledged && it.settled_at < at;
        &self.select(topic, |it| !it.is_held && is_acknowledged(it)) | &self.delivered(topic, at)
    }

    /// The messages that some subscriber had got by then.
    pub fn delivered(&self, topic: &str, at: Duration) -> BTreeSet<usize> {
        self.select(topic, |it| {
            let mut arrivals = self.arrivals.range((it.number, 0)..(it.number + 1, 0));
            arrivals.any(|(_, arrivals)| arrivals.iter().any(|arrival| arrival.at < at))
        })
    }

    fn select(&self, topic: &str, is_selected: impl Fn(&Message) -> bool) -> BTreeSet<usize> {
        self.messages.iter().filter(|it| it.topic == topic && is_selected(it)).map(|it| it.number).collect()
    }

    /// Why the subscriber may lack the message at the time `at`.
    pub(super) fn excuse(
        &self,
        message: &Message,
        subscriber: &Subscriber,
        arrivals: &[Arrival],
        at: Duration,
    ) -> Option<Reason> {
        let name = &subscriber.name;
        self.ending_changes(message, name, at).find_map(|(reason, change)| {
            let mut gaps = self.changes_with(Effect::ReportsGap, message, name);
            let is_silent = subscriber.is_told_of_gaps && !gaps.any(|gap| gap.period.end >= change.began);
            let is_still_owed = match reason {
                Reason::Purged if message.resends_after(change).next().is_some() => true,
                Reason::Purged | Reason::Expired if is_silent => true,
                Reason::Purged | Reason::Expired | Reason::Skipped | Reason::SkippedByReset => {
                    self.is_dead_letter(message, name, arrivals, change)
                }
                _ => false,
            };
            (!is_still_owed).then_some(reason)
        })
    }

    /// Whether the message was a dead letter of the subscriber during the whole change, which then left it alone.
    fn is_dead_letter(
        &self,
        message: &Message,
        subscriber: &str,
        arrivals: &[Arrival],
        change: &Change,
    ) -> bool {
        let given_up = arrivals.iter().filter(|arrival| arrival.is_given_up);
        given_up.filter(|arrival| arrival.confirmed_at.is_some_and(|at| at < change.began)).any(|arrival| {
            !self.changes_for(message, subscriber).any(|other| {
                matches!(other.effect, Effect::Redrives | Effect::Ends(Reason::LostTail))
                    && other.overlaps(arrival.at, change.period.end)
            })
        })
    }

    /// Whether a reader that asks at that time must not get the message. A dead letter outlives its message.
    pub(super) fn is_gone(
        &self,
        message: &Message,
        subscriber: &str,
        arrivals: &[Arrival],
        asked_at: Duration,
    ) -> bool {
        let is_rewound = |skip: &Change| {
            let mut rewinds = self.changes_with(Effect::Rewinds, message, subscriber);
            rewinds.any(|rewind| rewind.began >= skip.period.end)
        };
        let ends_it = |change: &Change| {
            change.period.end < asked_at
                && (change.effect == Effect::Removes
                    || (change.effect == Effect::Skips && !is_rewound(change)))
                && message.sent_at < change.began
                && message.attempts.iter().all(|(_, ended)| ended.is_some_and(|at| at < change.began))
        };
        self.changes_for(message, subscriber).any(ends_it) && !arrivals.iter().any(|it| it.is_given_up)
            // It may be in MQTT's own topic instead.
            && !self.endings(message, "", Duration::MAX).any(|reason| reason == Reason::Unbound)
    }

    /// Whether a purge or retention may have deleted the message by the time `at`. Its retry is then stored again,
    /// for every subscriber.
    pub(super) fn was_deleted(&self, message: &Message, at: Duration) -> bool {
        self.changes.iter().any(|change| {
            matches!(change.effect, Effect::Ends(Reason::Expired | Reason::Purged))
                && change.names(message)
                && change.began <= at
                && change.period.contains(&message.sent_at)
        })
    }

    /// The reasons for which the message may have ended by the time `at`.
    pub(super) fn endings(
        &self,
        message: &Message,
        subscriber: &str,
        at: Duration,
    ) -> impl Iterator<Item = Reason> {
        self.ending_changes(message, subscriber, at).map(|(reason, _)| reason)
    }

    fn ending_changes(
        &self,
        message: &Message,
        subscriber: &str,
        at: Duration,
    ) -> impl Iterator<Item = (Reason, &Change)> {
        self.changes_for(message, subscriber).filter_map(move |change| match change.effect {
            Effect::Ends(reason) if change.began <= at && self.was_being_sent(message, change) => {
                Some((reason, change))
            }
            _ => None,
        })
    }

    /// Whether the message was stored in the period of the change: for the first time, or again after a purge.
    fn was_being_sent(&self, message: &Message, change: &Change) -> bool {
        let is_purge = |it: &&Change| it.effect == Effect::Ends(Reason::Purged) && it.names(message);
        change.overlaps(message.sent_at, message.settled_at.max(message.sent_at))
            || (self.changes.iter().filter(is_purge).flat_map(|purge| message.resends_after(purge)))
                .any(|(began, ended)| change.overlaps(began, ended))
    }

    pub(super) fn changes_with(
        &self,
        effect: Effect,
        message: &Message,
        subscriber: &str,
    ) -> impl Iterator<Item = &Change> {
        self.changes_for(message, subscriber).filter(move |change| change.effect == effect)
    }

    pub(super) fn changes_for(&self, message: &Message, subscriber: &str) -> impl Iterator<Item = &Change> {
        self.changes.iter().filter(move |change| {
            change.names(message)
                && change.writers.contains(&message.writer)
                && change.subscribers.contains(subscriber)
        })
    }
}

impl Change {
    fn names(&self, message: &Message) -> bool {
        self.topic.is_none_or(|topic| topic == message.topic)
            && self.messages.as_ref().is_none_or(|named| named.contains(&message.number))
    }
}

impl Message {
    /// The acknowledged requests that must have stored it again if the purge had deleted it.
    fn resends_after(&self, purge: &Change) -> impl Iterator<Item = (Duration, Duration)> {
        let later = self.attempts.iter().filter(|(began, _)| self.has_id && *began > purge.period.end);
        later.filter_map(|(began, ended)| Some((*began, (*ended)?)))
    }
}
