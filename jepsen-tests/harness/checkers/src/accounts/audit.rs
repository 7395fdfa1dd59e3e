//! The rules that the accounts must satisfy.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::{
    Accounts, Arrival, Change, Effect, Lookup, Message, Order, Outcome, Reason, Subscriber, excerpt,
};

/// A run is inconclusive if it has excused a greater share of what it had to check.
pub const EXCUSED_PERCENT_MAX: usize = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    NeverSent,
    Altered,
    NotOwed,
    NotGone,
    Early,
    Unauthorized,
    Duplicated,
    Redelivered,
    Reordered,
    WrongValue,
    TwoOwners,
    SessionLost,
    Stalled,
    Missing,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NeverSent => "delivered bytes that nobody sent",
            Self::NotOwed => "delivered a withdrawn or filtered message",
            Self::Altered => "delivered with another key, tag, property or time",
            Self::NotGone => "delivered after it was deleted or skipped",
            Self::Redelivered => "delivered again after its acknowledgement",
            Self::Early => "delivered before its time or its commit",
            Self::Unauthorized => "served without permission",
            Self::Duplicated => "duplicated",
            Self::Reordered => "out of order",
            Self::WrongValue => "wrong latest value",
            Self::TwoOwners => "two owners of a partition",
            Self::SessionLost => "session lost",
            Self::Stalled => "no progress",
            Self::Missing => "acknowledged and never delivered",
        })
    }
}

#[derive(Debug, Clone)]
pub struct Violation {
    pub fault: Fault,
    pub client: String,
    pub message: Option<usize>,
    pub detail: String,
}

/// `consumed`, `ended` and `excused` count pairs of a message and a subscriber.
#[derive(Debug, Default)]
pub struct Audit {
    pub acknowledged: usize,
    pub consumed: usize,
    pub ended: BTreeMap<Reason, usize>,
    /// Of `ended`, those that a change permits to be missing and does not require to be gone.
    pub excused: usize,
    /// Ordered by fault and client.
    pub violations: Vec<Violation>,
}

impl Audit {
    /// Of the pairs that were consumed or excused, rounded up.
    pub fn excused_percent(&self) -> usize {
        (100 * self.excused).div_ceil((self.consumed + self.excused).max(1))
    }

    pub fn is_conclusive(&self) -> bool {
        self.consumed > 0 && self.excused_percent() <= EXCUSED_PERCENT_MAX
    }

    pub fn count(&self, fault: Fault) -> usize {
        self.violations.iter().filter(|violation| violation.fault == fault).count()
    }

    fn add(&mut self, fault: Fault, client: &str, number: usize, detail: String) {
        self.violations.push(Violation { fault, client: client.to_owned(), message: Some(number), detail });
    }
}

impl Arrival {
    fn queue(&self) -> Option<&str> {
        Some(self.position.as_ref()?.rsplit_once(':')?.0)
    }

    fn shares_queue_with(&self, other: &Self) -> bool {
        self.queue().is_some() && self.queue() == other.queue()
    }
}

impl Change {
    pub(super) fn overlaps(&self, from: Duration, until: Duration) -> bool {
        from <= self.period.end && self.period.start <= until
    }

    fn encloses(&self, from: Duration, until: Duration) -> bool {
        self.period.contains(&from) && self.period.contains(&until)
    }
}

impl Accounts {
    pub fn audit(&self) -> Audit {
        let mut audit = Audit { violations: self.reported.clone(), ..Audit::default() };
        for (number, message) in self.messages.iter().enumerate() {
            if let Some((subscriber, detail)) = self.changed_stamp(message) {
                audit.add(Fault::Altered, &self.subscribers[subscriber].name, number, detail);
            }
            if message.outcome == Outcome::Acknowledged {
                audit.acknowledged += 1;
                let mut bans = self.changes_with(Effect::ForbidsWriting, message, "");
                if bans.any(|ban| ban.encloses(message.sent_at, message.settled_at)) {
                    audit.add(Fault::Unauthorized, &message.writer, number, String::new());
                }
            }
        }
        (0..self.subscribers.len()).for_each(|subscriber| self.audit_subscriber(subscriber, &mut audit));
        for lookup in self.lookups.iter().filter(|lookup| !self.is_possible(lookup)) {
            let detail = format!("the key has {}", excerpt(&lookup.body));
            audit.add(Fault::WrongValue, &self.messages[lookup.after].writer, lookup.after, detail);
        }
        audit.violations.sort_by(|a, b| (a.fault, &a.client).cmp(&(b.fault, &b.client)));
        audit
    }

    /// The number of messages that these subscribers are still owed.
    pub fn owed_to(&self, subscribers: impl IntoIterator<Item = usize>) -> usize {
        let mut audit = Audit::default();
        subscribers.into_iter().for_each(|subscriber| self.audit_subscriber(subscriber, &mut audit));
        audit.count(Fault::Missing)
    }

    fn audit_subscriber(&self, index: usize, audit: &mut Audit) {
        let subscriber = &self.subscribers[index];
        let name = &subscriber.name;
        // By key: the previous message, and the arrival at which it was first consumed.
        let mut previous: BTreeMap<&str, (usize, &Arrival)> = BTreeMap::new();
        for (number, message) in
            self.messages.iter().enumerate().filter(|(_, it)| it.topic == subscriber.topic)
        {
            let arrivals = self.arrivals.get(&(number, index)).map_or(&[][..], Vec::as_slice);
            if let Some(fault) = self.fault_of_arrivals(message, subscriber, arrivals) {
                audit.add(fault, name, number, String::new());
            }
            if subscriber
                .reads_until
                .is_some_and(|until| message.settled_at.max(message.visible_from) > until)
            {
                continue;
            }
            let Some(consumed) = self.consumed(number, index) else {
                if message.outcome != Outcome::Unknown {
                    self.audit_absence(message, index, arrivals, audit);
                }
                continue;
            };
            audit.consumed += 1;
            if message.is_ordered
                && message.outcome == Outcome::Acknowledged
                && self.endings(message, name, consumed.at).next().is_none()
                && let Some((earlier, arrival)) = previous.insert(&message.key, (number, consumed))
                && let copy = copy_after(arrival, arrivals).filter(|_| self.is_copied(message, name))
                && let later = copy.unwrap_or(consumed)
                && arrival.sequence > later.sequence
                && (self.is_order_promised(&self.messages[earlier], message, subscriber)
                    || (subscriber.order == Order::Queue && arrival.shares_queue_with(later)))
                && !self.is_uncovered(&self.messages[earlier], name, consumed.at, arrival.at)
            {
                audit.add(Fault::Reordered, name, number, format!("it overtook message {earlier}"));
            }
        }
    }

    fn audit_absence(&self, message: &Message, index: usize, arrivals: &[Arrival], audit: &mut Audit) {
        let subscriber = &self.subscribers[index];
        let reason =
            withheld(message, subscriber).or_else(|| self.superseded(message.number)).or_else(|| {
                let at =
                    self.passed_at(message.number, index).min(subscriber.stopped_at.unwrap_or(Duration::MAX));
                let reason = self.excuse(message, subscriber, arrivals, at)?;
                audit.excused +=
                    usize::from(!self.is_gone(message, &subscriber.name, arrivals, Duration::MAX));
                Some(reason)
            });
        match reason {
            Some(reason) => *audit.ended.entry(reason).or_default() += 1,
            None => audit.add(Fault::Missing, &subscriber.name, message.number, String::new()),
        }
    }

    pub(super) fn consumed(&self, number: usize, subscriber: usize) -> Option<&Arrival> {
        self.arrivals.get(&(number, subscriber))?.iter().find(|arrival| arrival.is_consumed)
    }

    /// When the subscriber first consumed a message that must follow this one.
    fn passed_at(&self, number: usize, subscriber: usize) -> Duration {
        let message = &self.messages[number];
        let follows = |later: &&usize| {
            **later > number
                && message.is_ordered
                && self.messages[**later].outcome == Outcome::Acknowledged
                && self.is_order_promised(message, &self.messages[**later], &self.subscribers[subscriber])
        };
        let later = self.by_key[&message.key].iter().filter(follows);
        later.filter_map(|later| Some(self.consumed(*later, subscriber)?.at)).min().unwrap_or(Duration::MAX)
    }

    fn fault_of_arrivals(
        &self,
        message: &Message,
        subscriber: &Subscriber,
        arrivals: &[Arrival],
    ) -> Option<Fault> {
        let (first, name) = (arrivals.first()?, subscriber.name.as_str());
        let has_ended = |reason, at| self.endings(message, name, at).any(|ending| ending == reason);
        match withheld(message, subscriber) {
            // The recall was in the lost tail.
            Some(Reason::Recalled) if has_ended(Reason::LostTail, first.at) => {}
            Some(_) => return Some(Fault::NotOwed),
            None => {}
        }
        if first.at < message.visible_from {
            return Some(Fault::Early);
        }
        let mut bans = self.changes_with(Effect::ForbidsReading, message, name);
        if bans.any(|ban| ban.encloses(message.sent_at, first.at)) {
            return Some(Fault::Unauthorized);
        }
        if arrivals.iter().any(|arrival| self.is_gone(message, name, arrivals, arrival.asked_at)) {
            return Some(Fault::NotGone);
        }
        if self.is_redelivered(message, name, arrivals) {
            return Some(Fault::Redelivered);
        }
        // A recovery repeats what was in the lost tail, also if a consumer still holds the lost copy in its buffer.
        // A new topic does not know the sends to its predecessor.
        let located: Vec<_> = arrivals.iter().filter(|arrival| arrival.position.is_some()).collect();
        let is_duplicated = located.windows(2).any(|pair| {
            let mut tails = self.changes_with(Effect::Ends(Reason::LostTail), message, name);
            let mut gaps = self.changes_with(Effect::ReportsGap, message, name);
            pair[0].position != pair[1].position
                && !gaps.any(|gap| gap.overlaps(pair[0].at, pair[1].at))
                && !tails.any(|tail| tail.overlaps(pair[0].at, pair[1].at))
                && !has_ended(Reason::LostTail, pair[1].at)
                && !has_ended(Reason::TopicDeleted, pair[1].at)
                && !self.was_deleted(message, pair[1].at)
        });
        (is_duplicated && message.is_idempotent && !self.is_copied(message, name))
            .then_some(Fault::Duplicated)
    }

    /// Whether a stored message came back although the broker had confirmed that it was consumed.
    fn is_redelivered(&self, message: &Message, subscriber: &str, arrivals: &[Arrival]) -> bool {
        // A redrive offers a message again that a rewound subscriber may have consumed since.
        if arrivals.iter().any(|arrival| arrival.is_given_up) {
            return false;
        }
        arrivals.iter().enumerate().any(|(index, first)| {
            let Some(confirmed_at) = first.confirmed_at.filter(|_| first.position.is_some()) else {
                return false;
            };
            arrivals[index + 1..].iter().any(|again| {
                let explains = |change: &Change| {
                    matches!(
                        change.effect,
                        Effect::Rewinds | Effect::Ends(Reason::LostTail | Reason::TopicDeleted)
                    ) && change.began <= again.at
                        && first.asked_at <= change.period.end
                };
                again.position == first.position
                    && again.asked_at > confirmed_at
                    && !self.changes_for(message, subscriber).any(explains)
            })
        })
    }

    /// Every queue that has a key gets a copy of its tombstone.
    fn is_copied(&self, message: &Message, subscriber: &str) -> bool {
        message.body.is_empty() && self.changes_with(Effect::MovesKeys, message, subscriber).next().is_some()
    }

    /// Compaction may have hidden the message at `passed`. A lost tail undoes that, and rewinds the subscriber.
    fn is_uncovered(&self, message: &Message, subscriber: &str, passed: Duration, arrived: Duration) -> bool {
        let mut tails = self.changes_with(Effect::Ends(Reason::LostTail), message, subscriber);
        message.is_compactable && tails.any(|tail| tail.overlaps(passed, arrived))
    }

    fn is_order_promised(&self, earlier: &Message, later: &Message, subscriber: &Subscriber) -> bool {
        let mut moves = self.changes_with(Effect::MovesKeys, later, &subscriber.name);
        match subscriber.order {
            Order::None => false,
            Order::Queue => !moves.any(|change| change.overlaps(earlier.sent_at, later.settled_at)),
            Order::Key => true,
        }
    }

    fn superseded(&self, number: usize) -> Option<Reason> {
        let message = &self.messages[number];
        let may_follow = |other: &usize| {
            let other = &self.messages[*other];
            !matches!(other.outcome, Outcome::Withdrawn(_))
                && (other.number > number
                    || (other.number < number && self.is_uncertain(other, Duration::MAX)))
        };
        (message.is_compactable && self.by_key[&message.key].iter().any(may_follow))
            .then_some(Reason::Superseded)
    }

    /// A send with an unknown outcome may take effect at any later time, and so may the retry of a lost one.
    pub(super) fn is_uncertain(&self, message: &Message, at: Duration) -> bool {
        message.outcome == Outcome::Unknown || self.endings(message, "", at).next().is_some()
    }

    fn is_possible(&self, lookup: &Lookup) -> bool {
        let last = &self.messages[lookup.after];
        let found = self.identify(&lookup.body, &last.key).filter(|found| *found < lookup.after);
        let found = found.map(|found| &self.messages[found]).filter(|found| found.key == last.key);
        lookup.body == last.body
            || self.is_uncertain(last, lookup.at)
            || found.is_some_and(|it| self.is_uncertain(it, lookup.at))
    }
}

/// The copy of a tombstone that must follow `value`: the one in its queue, or the last if the queues are unknown.
fn copy_after<'a>(value: &Arrival, copies: &'a [Arrival]) -> Option<&'a Arrival> {
    let mut consumed = copies.iter().filter(|copy| copy.is_consumed);
    match value.queue() {
        Some(queue) => consumed.find(|copy| copy.queue() == Some(queue)),
        None => consumed.next_back(),
    }
}

/// Returns why the subscriber must not get the message.
fn withheld(message: &Message, subscriber: &Subscriber) -> Option<Reason> {
    match message.outcome {
        _ if subscriber.tag.is_some_and(|tag| tag != message.tag) => Some(Reason::Filtered),
        Outcome::Withdrawn(reason) => Some(reason),
        _ => None,
    }
}
