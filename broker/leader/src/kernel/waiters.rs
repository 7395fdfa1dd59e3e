//! Wake-ups for [long polls](super::long_poll).
//!
//! A receive or pull that finds no message registers in the FIFO line of its topic and consumer group until it
//! ends. A new message wakes the first waiter of each consumer group of the topic. A waiter that cannot use the
//! message, or leaves messages behind, wakes the next one ([`Waiter::pass_on`]).
//!
//! Each client that reads lite topics has its own line, because apply reports which clients a message is for.
//!
//! | Limit | Value | Beyond it |
//! |---|---|---|
//! | waiters of one topic and consumer group | 1024 | rejected with "polling full" |
//! | waiters of the process | 100,000 | rejected with "polling full" |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use ledgermq_common::QueueId;
use ledgermq_edge::request::{Code, Refused};
use ledgermq_state::{ClientHash, ConsumerGroupId, TopicId};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::errors;
use super::generations::Generations;
use super::long_poll::Wakeup;
use super::queue_watchers::{QueueWatch, QueueWatchers};

/// RocketMQ's `popPollingSize`.
const WAITERS_PER_KEY_MAX: usize = 1024;
/// RocketMQ's `maxPopPollingSize`.
const WAITERS_MAX: usize = 100_000;

/// No room for another long poll.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("polling full")]
pub struct PollingFull;

impl From<PollingFull> for errors::Ended {
    fn from(full: PollingFull) -> Self {
        Refused::new(Code::TooManyRequests, full.to_string()).into()
    }
}

/// How many wait in the whole process, over all groups it carries.
#[derive(Debug, Default)]
pub struct WaiterCount(AtomicUsize);

impl WaiterCount {
    pub fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Counts one more long poll, until [`Self::leave`].
    pub(super) fn enter(&self) -> Result<(), PollingFull> {
        if self.0.fetch_add(1, Ordering::Relaxed) >= WAITERS_MAX {
            self.leave();
            return Err(PollingFull);
        }
        Ok(())
    }

    pub(super) fn leave(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The waiters of one broker group.
#[derive(Debug)]
pub struct Waiters {
    lines: Mutex<Lines>,
    count: Arc<WaiterCount>,
    /// Rises when a lite topic was taken from a client.
    taken: watch::Sender<u64>,
    /// Rises when users or quota rules change.
    users: watch::Sender<u64>,
    pub(crate) generations: Generations,
    pub(crate) queues: Arc<QueueWatchers>,
}

#[derive(Debug, Default)]
struct Lines {
    /// Waiters are numbered in the order of their registration, and are woken in that order.
    next_number: u64,
    topics: BTreeMap<TopicId, BTreeMap<LineKey, Line>>,
}

/// A consumer group; with a client, one that reads lite topics.
type LineKey = (ConsumerGroupId, ClientHash);

type Line = BTreeMap<u64, Arc<Bell>>;

const NO_CLIENT: ClientHash = ClientHash(0);

#[derive(Debug, Default)]
struct Bell {
    rung: AtomicBool,
    notify: Notify,
}

impl Bell {
    /// False when it rang already and its waiter has not looked since.
    fn ring(&self) -> bool {
        let first = !self.rung.swap(true, Ordering::AcqRel);
        if first {
            self.notify.notify_one();
        }
        first
    }
}

impl Waiters {
    pub fn new(count: Arc<WaiterCount>) -> Self {
        Self {
            lines: Mutex::default(),
            count,
            taken: watch::Sender::default(),
            users: watch::Sender::default(),
            generations: Generations::default(),
            queues: Arc::default(),
        }
    }

    /// Registers a poll at the end of the line of `topic` and `consumer_group`.
    pub fn register(
        self: &Arc<Self>,
        topic: TopicId,
        consumer_group: ConsumerGroupId,
    ) -> Result<Waiter, PollingFull> {
        self.register_at(topic, (consumer_group, NO_CLIENT))
    }

    /// The same for a client that reads lite topics of `topic`.
    pub fn register_lite(
        self: &Arc<Self>,
        topic: TopicId,
        consumer_group: ConsumerGroupId,
        client: ClientHash,
    ) -> Result<Waiter, PollingFull> {
        self.register_at(topic, (consumer_group, client))
    }

    /// Registers a poll that every arrival in one of these queues wakes.
    pub(crate) fn watch_queues(
        &self,
        queues: impl Iterator<Item = (TopicId, QueueId)>,
    ) -> Result<QueueWatch, PollingFull> {
        self.queues.watch(queues.collect(), &self.count)
    }

    fn register_at(self: &Arc<Self>, topic: TopicId, key: LineKey) -> Result<Waiter, PollingFull> {
        self.count.enter()?;
        let mut lines = self.lines.lock();
        let number = lines.next_number;
        let line = lines.topics.entry(topic).or_default().entry(key).or_default();
        if line.len() >= WAITERS_PER_KEY_MAX {
            drop(lines);
            self.count.leave();
            return Err(PollingFull);
        }
        let bell = Arc::new(Bell::default());
        line.insert(number, Arc::clone(&bell));
        lines.next_number += 1;
        drop(lines);
        Ok(Waiter { waiters: Arc::clone(self), topic, key, number, bell })
    }

    /// Messages arrived: the first waiter of each consumer group may go.
    pub fn messages_arrived(&self, topic: TopicId) {
        let lines = self.lines.lock();
        if let Some(groups) = lines.topics.get(&topic) {
            for line in groups.values() {
                ring_first(line, 0);
            }
        }
    }

    /// Messages became visible to one consumer group again.
    pub fn leases_released(&self, consumer_group: ConsumerGroupId, topic: TopicId) {
        let lines = self.lines.lock();
        let Some(groups) = lines.topics.get(&topic) else { return };
        let of_group = (consumer_group, ClientHash(0))..=(consumer_group, ClientHash(u64::MAX));
        for line in groups.range(of_group).map(|(_, line)| line) {
            ring_first(line, 0);
        }
    }

    /// A lite topic the client reads has a message for it, or may have one.
    pub fn lite_readable(&self, topic: TopicId, consumer_group: ConsumerGroupId, client: ClientHash) {
        let lines = self.lines.lock();
        let line = lines.topics.get(&topic).and_then(|groups| groups.get(&(consumer_group, client)));
        if let Some(line) = line {
            ring_first(line, 0);
        }
    }

    pub fn lite_taken(&self) {
        self.taken.send_modify(|taken| *taken = taken.wrapping_add(1));
    }

    /// Changes value when a lite topic was taken from a client.
    pub fn taken(&self) -> watch::Receiver<u64> {
        self.taken.subscribe()
    }

    pub fn users_changed(&self) {
        self.users.send_modify(|changes| *changes = changes.wrapping_add(1));
    }

    /// Changes value when users or quota rules do.
    pub fn users(&self) -> watch::Receiver<u64> {
        self.users.subscribe()
    }

    /// Everybody looks again: leadership is gone, or the process is leaving.
    pub fn wake_all(&self) {
        let lines = self.lines.lock();
        for line in lines.topics.values().flat_map(BTreeMap::values) {
            for bell in line.values() {
                bell.ring();
            }
        }
    }
}

/// A registered long poll. Dropping it removes the registration.
#[derive(Debug)]
pub struct Waiter {
    waiters: Arc<Waiters>,
    topic: TopicId,
    key: LineKey,
    number: u64,
    bell: Arc<Bell>,
}

impl Wakeup for Waiter {
    fn arm(&mut self) {
        self.bell.rung.store(false, Ordering::Release);
    }

    async fn woken(&mut self) {
        self.bell.notify.notified().await;
    }
}

impl Waiter {
    /// Wakes the next in line: there may be something for it.
    pub fn pass_on(&self) {
        let lines = self.waiters.lines.lock();
        let line = lines.topics.get(&self.topic).and_then(|groups| groups.get(&self.key));
        if let Some(line) = line {
            ring_first(line, self.number + 1);
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut lines = self.waiters.lines.lock();
        let Some(groups) = lines.topics.get_mut(&self.topic) else { return };
        if let Some(line) = groups.get_mut(&self.key) {
            line.remove(&self.number);
            // Its call was cancelled after it was woken and before it looked: somebody else must.
            if self.bell.rung.load(Ordering::Acquire) {
                ring_first(line, 0);
            }
            if line.is_empty() {
                groups.remove(&self.key);
            }
        }
        if groups.is_empty() {
            lines.topics.remove(&self.topic);
        }
        drop(lines);
        self.waiters.count.leave();
    }
}

fn ring_first(line: &Line, from: u64) {
    for bell in line.range(from..).map(|(_, bell)| bell) {
        if bell.ring() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const T: TopicId = TopicId(1);
    const U: TopicId = TopicId(2);
    const A: ConsumerGroupId = ConsumerGroupId(1);
    const B: ConsumerGroupId = ConsumerGroupId(2);

    fn waiters() -> Arc<Waiters> {
        Arc::new(Waiters::new(Arc::default()))
    }

    fn is_woken(place: &Waiter) -> bool {
        place.bell.notify.notified().now_or_never().is_some()
    }

    #[test]
    fn an_arrival_wakes_the_longest_waiter_of_each_consumer_group_and_nobody_else() {
        let waiters = waiters();
        let place = |topic, group| waiters.register(topic, group).expect("room");
        let (a1, a2, b, other) = (place(T, A), place(T, A), place(T, B), place(U, A));
        waiters.messages_arrived(T);
        assert_eq!([&a1, &a2, &b, &other].map(is_woken), [true, false, true, false]);
        a1.pass_on();
        assert!(is_woken(&a2), "what the first left over goes to the second");
    }

    #[test]
    fn a_second_arrival_goes_to_the_second_waiter_while_the_first_has_not_looked_yet() {
        let waiters = waiters();
        let first = waiters.register(T, A).expect("room");
        let second = waiters.register(T, A).expect("room");
        waiters.messages_arrived(T);
        waiters.messages_arrived(T);
        assert!(is_woken(&first) && is_woken(&second));
    }

    #[test]
    fn a_wake_up_of_a_cancelled_call_goes_to_the_next_in_line() {
        let waiters = waiters();
        let first = waiters.register(T, A).expect("room");
        let second = waiters.register(T, A).expect("room");
        waiters.messages_arrived(T);
        drop(first);
        assert!(is_woken(&second));
    }

    #[test]
    fn an_arrival_between_the_look_and_the_wait_is_not_lost() {
        let waiters = waiters();
        let mut place = waiters.register(T, A).expect("room");
        place.arm();
        waiters.messages_arrived(T);
        assert!(is_woken(&place));
    }

    #[test]
    fn a_line_has_an_end_and_leaving_makes_room() {
        let count = Arc::new(WaiterCount::default());
        let waiters = Arc::new(Waiters::new(Arc::clone(&count)));
        let mut places: Vec<_> =
            (0..WAITERS_PER_KEY_MAX).map(|_| waiters.register(T, A).expect("room")).collect();
        assert_eq!(waiters.register(T, A).expect_err("full"), PollingFull);
        places.pop();
        drop(waiters.register(T, A).expect("room again"));
        drop(places);
        assert_eq!(count.get(), 0);
        assert!(waiters.lines.lock().topics.is_empty(), "an empty line is removed");
    }
}
