//! Decides whether a send runs now, waits or is rejected. All rules that apply are charged, or none.
//!
//! | Condition | Result |
//! |---|---|
//! | all its messages are stored already | runs; it costs nothing |
//! | a copy of it is in flight or waits | runs when that copy may; it costs nothing |
//! | every bucket holds its cost, or is full | runs, after the waiting sends of the same user and topic |
//! | a `reject` rule is exceeded | rejected |
//! | the wait exceeds a rule's `max_wait_ms` or the deadline, or too many sends wait | rejected |
//! | otherwise | charged at once, and waits for its [`Turn`] |
//!
//! A batch that is larger than the burst passes when the bucket is full, and leaves a debt. Single sends that a front
//! has joined get no such credit, and their rejection is not counted, because the front then retries each by itself.

use std::collections::{BTreeMap, HashMap};
use std::hash::{Hash as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ledgermq_common::names::excerpt;
use ledgermq_common::quota::{Direction, Mode, Scope, Throttled};
use tokio::sync::Notify;
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3;

use super::bucket::{Amount, MILLISECOND, Nanos, burst, duration};
use super::rule::SHARED;
use super::turn::Waiter;
use super::{BucketId, Quotas, State};
use crate::request::Turn;

/// Client requests that wait for one bucket, and their bytes. One request may always wait. These are well below the
/// limits of a connection, which therefore has capacity left for acknowledgements and heartbeats.
pub(super) const WAITING_PER_BUCKET_MAX: Amount = Amount { messages: 2_048, bytes: 8 * 1024 * 1024 };
/// The same for all buckets of a broker.
const WAITING_MAX: Amount = Amount { messages: 16_384, bytes: 128 * 1024 * 1024 };

/// A send, as quotas see it.
#[derive(Debug, Clone, Copy)]
pub struct Sending<'a> {
    /// `None`: the client is anonymous.
    pub user: Option<&'a str>,
    /// Each topic of the send once, with its messages that are not stored yet.
    pub topics: &'a [(&'a str, Amount)],
    /// All its messages, stored or not.
    pub size: Amount,
    /// Equal for two attempts to store the same messages in the same broker group.
    pub identity: u64,
    /// It consists of single sends that a front has joined.
    pub is_joined: bool,
    /// It must not wait beyond this.
    pub latest: Instant,
}

#[derive(Debug)]
pub enum Admission {
    Now(Pass),
    Later(Turn),
    Rejected(Throttled),
}

/// Held while an admitted send is in flight, so that a copy of it is not charged again.
#[derive(Debug, Default)]
pub struct Pass(Option<(Arc<Quotas>, u64)>);

impl Drop for Pass {
    fn drop(&mut self) {
        let Some((quotas, identity)) = self.0.take() else { return };
        let in_flight = &mut quotas.state.lock().sends.in_flight;
        if let Some(send) = in_flight.get_mut(&identity) {
            send.copies -= 1;
            if send.copies == 0 {
                in_flight.remove(&identity);
            }
        }
    }
}

/// The sends that were charged and have not completed.
#[derive(Debug, Default)]
pub(super) struct SendQueues {
    in_flight: HashMap<u64, InFlight>,
    /// By the hash of user and first topic. No queue is empty.
    queues: HashMap<u64, Queue>,
    waiting: Amount,
    next_number: u64,
}

#[derive(Debug)]
struct InFlight {
    copies: usize,
    /// `None` once it may run.
    slot: Option<Slot>,
}

/// When a paced send runs, and after which others.
#[derive(Debug, Clone)]
pub(super) struct Slot {
    queue: u64,
    number: u64,
    delay: Delay,
}

/// The bucket that delays a send most.
#[derive(Debug, Clone)]
struct Delay {
    until: Nanos,
    bucket: BucketId,
    is_for_bytes: bool,
}

#[derive(Debug)]
struct Queue {
    /// By the number of the slot, and then by arrival, since copies share a slot.
    waiters: BTreeMap<(u64, u64), Arc<Notify>>,
    last: Delay,
}

/// The entry of a waiting send in its queue.
#[derive(Debug)]
pub(super) struct Position {
    identity: u64,
    slot: Slot,
    arrival: u64,
    size: Amount,
}

impl Quotas {
    /// Whether a rule applies to a send of this user to these topics. If none does, [`Self::admit`] is not needed.
    pub fn limits_send<'a>(&self, user: Option<&str>, mut topics: impl Iterator<Item = &'a str>) -> bool {
        if !self.limits_sends.load(Ordering::Relaxed) {
            return false;
        }
        let state = self.state.lock();
        let has_rule = |scope, name: &str| state.rule_for(Direction::Produce, scope, name).is_some();
        has_rule(Scope::User, user.unwrap_or(SHARED)) || topics.any(|topic| has_rule(Scope::Topic, topic))
    }

    pub fn admit(self: &Arc<Self>, send: &Sending<'_>) -> Admission {
        if send.topics.iter().all(|(_, new)| new.messages == 0) {
            return Admission::Now(Pass::default());
        }
        let (now, latest) = (self.now(), self.time_of(send.latest));
        let mut state = self.state.lock();
        let slot = match state.sends.in_flight.get(&send.identity).map(|first| first.slot.clone()) {
            Some(None) => Ok(None),
            Some(Some(slot)) if state.can_wait(send, &slot.delay, now, latest) => Ok(Some(slot)),
            Some(Some(slot)) => Err(state.reject(send, &slot.delay, true, now)),
            None => state.charge(send, now, latest),
        };
        let slot = match slot {
            Ok(slot) => slot,
            Err(throttled) => return Admission::Rejected(throttled),
        };
        let first = InFlight { copies: 0, slot: slot.clone() };
        state.sends.in_flight.entry(send.identity).or_insert(first).copies += 1;
        let pass = Pass(Some((Arc::clone(self), send.identity)));
        let Some(slot) = slot else { return Admission::Now(pass) };
        let due = self.origin + duration(slot.delay.until);
        let retired = state.rules.get(&slot.delay.bucket.rule).map(|rule| rule.retired.clone());
        let (position, is_first) = state.enqueue(send, slot);
        let quotas = Arc::clone(self);
        Admission::Later(Turn(Arc::new(Waiter { quotas, due, retired, is_first, position, _pass: pass })))
    }
}

impl Sending<'_> {
    /// What it occupies while it waits: the requests of clients, and bytes.
    fn footprint(&self) -> Amount {
        Amount { messages: if self.is_joined { self.size.messages } else { 1 }, bytes: self.size.bytes }
    }

    fn queue(&self) -> u64 {
        let mut hasher = Xxh3::new();
        (self.user, self.topics.first().map(|(topic, _)| topic)).hash(&mut hasher);
        hasher.finish()
    }
}

impl State {
    /// Charges a new send, unless it is rejected. Returns its slot if it has to wait.
    fn charge(&mut self, send: &Sending<'_>, now: Nanos, latest: Nanos) -> Result<Option<Slot>, Throttled> {
        let (charges, queue) = (self.buckets_of(send, now), send.queue());
        // A send waits for the earlier ones of its queue. If their rule is gone, they are about to run.
        let mut delay = self.sends.queues.get(&queue).map(|queue| queue.last.clone());
        if let Some(delay) = delay.as_mut().filter(|delay| !self.rules.contains_key(&delay.bucket.rule)) {
            delay.until = now;
        }
        let (mut rejecting, mut is_too_long) = (None, false);
        for (id, amount) in &charges {
            let Some((limits, bucket, _)) = self.bucket(id) else { continue };
            let (cost, burst) = (amount.cost(&limits), burst(&limits));
            let needed = if send.is_joined { cost } else { cost.map(|cost| cost.min(burst)) };
            let [for_messages, for_bytes] = bucket.wait_for(needed, burst, now);
            let wait = for_messages.max(for_bytes);
            if wait == 0 {
                continue;
            }
            let own = Delay { until: now + wait, bucket: id.clone(), is_for_bytes: for_bytes > for_messages };
            match limits.mode {
                Mode::Reject => rejecting = longer(rejecting, own),
                Mode::Pace => {
                    is_too_long |= wait > Nanos::from(limits.max_wait_ms) * MILLISECOND;
                    delay = longer(delay, own);
                }
            }
        }
        if let Some(rejecting) = rejecting {
            return Err(self.reject(send, &rejecting, false, now));
        }
        if let Some(delay) = &delay
            && (is_too_long || !self.can_wait(send, delay, now, latest))
        {
            return Err(self.reject(send, delay, true, now));
        }
        for (id, amount) in &charges {
            if let Some((limits, bucket, counters)) = self.bucket(id) {
                bucket.charge(amount.cost(&limits), now);
                counters.admitted += *amount;
            }
        }
        let Some(delay) = delay else { return Ok(None) };
        self.count_throttled(&delay.bucket, now, |counters| {
            counters.paced_requests += send.footprint().messages;
            let requests = Nanos::try_from(send.footprint().messages).unwrap_or(1);
            counters.paced_time += duration((delay.until - now).saturating_mul(requests));
        });
        self.sends.next_number += 1;
        Ok(Some(Slot { queue, number: self.sends.next_number, delay }))
    }

    /// The buckets that limit a send, each with its share of the send.
    fn buckets_of(&mut self, send: &Sending<'_>, now: Nanos) -> Vec<(BucketId, Amount)> {
        let mut charges: Vec<(BucketId, Amount)> = Vec::new();
        for &(topic, amount) in send.topics.iter().filter(|(_, amount)| amount.messages > 0) {
            for (scope, name) in [(Scope::User, send.user.unwrap_or(SHARED)), (Scope::Topic, topic)] {
                let Some(id) = self.open_bucket(Direction::Produce, scope, name, now) else { continue };
                match charges.iter_mut().find(|(known, _)| *known == id) {
                    Some((_, total)) => *total += amount,
                    None => charges.push((id, amount)),
                }
            }
        }
        charges
    }

    fn can_wait(&mut self, send: &Sending<'_>, delay: &Delay, now: Nanos, latest: Nanos) -> bool {
        let size = send.footprint();
        // Without its rule the send waits only until the earlier ones have started.
        let Some((_, bucket, _)) = self.bucket(&delay.bucket) else { return true };
        let of_bucket = bucket.waiting;
        let fits = |waiting: Amount, max: Amount| {
            waiting.messages == 0
                || (waiting.messages + size.messages <= max.messages
                    && waiting.bytes + size.bytes <= max.bytes)
        };
        delay.until <= latest.max(now)
            && fits(self.sends.waiting, WAITING_MAX)
            && fits(of_bucket, WAITING_PER_BUCKET_MAX)
    }

    fn reject(&mut self, send: &Sending<'_>, delay: &Delay, is_paced: bool, now: Nanos) -> Throttled {
        if !send.is_joined {
            self.count_throttled(&delay.bucket, now, |counters| counters.rejected_requests += 1);
        }
        let retry_after = duration(delay.until - now);
        let rule = self.rules.get(&delay.bucket.rule).expect("only a rule that exists rejects a send");
        let limit = if delay.is_for_bytes {
            format!("{} bytes/s", rule.limits.bytes_per_second)
        } else {
            format!("{} messages/s", rule.limits.messages_per_second)
        };
        let detail = match &*delay.bucket.name {
            _ if !rule.key.is_default() => limit,
            SHARED => format!("{limit}, shared"),
            name => format!("{limit} for {}", excerpt(name)),
        };
        Throttled { rule: rule.key.to_string(), detail, retry_after, is_paced }
    }

    /// Returns its position, and the signal that it has become the first of its queue.
    fn enqueue(&mut self, send: &Sending<'_>, slot: Slot) -> (Position, Arc<Notify>) {
        let size = send.footprint();
        if let Some((_, bucket, _)) = self.bucket(&slot.delay.bucket) {
            bucket.waiting += size;
        }
        let sends = &mut self.sends;
        sends.waiting += size;
        sends.next_number += 1;
        let (arrival, is_first) = (sends.next_number, Arc::new(Notify::new()));
        let empty = || Queue { waiters: BTreeMap::new(), last: slot.delay.clone() };
        let queue = sends.queues.entry(slot.queue).or_insert_with(empty);
        if queue.waiters.last_key_value().is_some_and(|((last, _), _)| *last < slot.number) {
            queue.last = slot.delay.clone();
        }
        queue.waiters.insert((slot.number, arrival), Arc::clone(&is_first));
        (Position { identity: send.identity, slot, arrival, size }, is_first)
    }

    /// Lets the send run if no earlier one waits in its queue.
    pub(super) fn release_if_first(&mut self, position: &Position) -> bool {
        let queue = self.sends.queues.get(&position.slot.queue);
        let first = queue.and_then(|queue| queue.waiters.keys().next());
        if first.is_some_and(|first| *first < (position.slot.number, position.arrival)) {
            return false;
        }
        if let Some(send) = self.sends.in_flight.get_mut(&position.identity) {
            send.slot = None;
        }
        true
    }

    /// Does nothing if the send has left its queue before.
    pub(super) fn dequeue(&mut self, position: &Position) {
        let Position { slot, arrival, size, .. } = position;
        let Some(queue) = self.sends.queues.get_mut(&slot.queue) else { return };
        if queue.waiters.remove(&(slot.number, *arrival)).is_none() {
            return;
        }
        match queue.waiters.values().next() {
            Some(first) => first.notify_one(),
            None => drop(self.sends.queues.remove(&slot.queue)),
        }
        let leave = |waiting: &mut Amount| {
            waiting.messages = waiting.messages.saturating_sub(size.messages);
            waiting.bytes = waiting.bytes.saturating_sub(size.bytes);
        };
        leave(&mut self.sends.waiting);
        if let Some((_, bucket, _)) = self.bucket(&slot.delay.bucket) {
            leave(&mut bucket.waiting);
        }
    }
}

fn longer(known: Option<Delay>, other: Delay) -> Option<Delay> {
    known.filter(|known| known.until > other.until).or(Some(other))
}

#[cfg(test)]
impl SendQueues {
    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty() && self.queues.is_empty() && self.waiting == Amount::default()
    }
}
