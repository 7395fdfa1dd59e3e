//! Wake-ups for [long polls](super::long_poll).
//!
//! A receive or pull that finds no message registers until it ends. Polls that can take the same messages form a line,
//! in the order of their registration: what the first does not find, none would. Only the first is woken, and only it
//! watches for the end of leases, so an event costs one check for each line however many polls wait.
//!
//! Invariant: the first of a line has checked the state since the last event, or has a wake-up pending.
//!
//! | Event | Wakes |
//! |---|---|
//! | a message arrives | the first of each line that reads its queue |
//! | leases end or move, or planned messages are free again | the first of each line of the consumer group |
//! | leases are granted | the first of each line that could get them after they end |
//! | the first leaves, or [steps aside](Waiter::step_aside) to wait for something else | the next |
//!
//! Each client that reads lite topics has its own line, because apply reports which clients a message is for. A pull is
//! alone in its line, because it has its own offset and competes with nobody.
//!
//! | Limit | Value | Beyond it |
//! |---|---|---|
//! | waiters of one topic and consumer group | 1024 | rejected with "polling full" |
//! | waiters of the process | 100,000 | rejected with "polling full" |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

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
    checks: AtomicU64,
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
    topics: BTreeMap<TopicId, BTreeMap<ReaderKey, Readers>>,
}

/// A consumer group; with a client, one that reads lite topics.
type ReaderKey = (ConsumerGroupId, ClientHash);

const NO_CLIENT: ClientHash = ClientHash(0);

#[derive(Debug, Default)]
struct Readers {
    /// With those that have stepped aside.
    registered: usize,
    /// By the queue that they read, if only one. No line is empty.
    lines: BTreeMap<(Option<QueueId>, Selection), Line>,
}

type Line = BTreeMap<u64, Arc<Notify>>;

/// What decides which messages of its queues a poll can take.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Selection {
    /// It sorts first.
    Lite,
    Receive {
        filter: Arc<str>,
        is_fifo: bool,
        in_queue_order: bool,
    },
    /// The number of its waiter.
    Pull(u64),
}

impl Readers {
    /// Wakes the lines that read this queue; without one, all.
    fn wake(&self, queue: Option<QueueId>) {
        if queue.is_none() {
            return self.lines.values().for_each(wake_first);
        }
        for queue in [None, queue] {
            let lines = self.lines.range((queue, Selection::Lite)..).take_while(|(key, _)| key.0 == queue);
            lines.for_each(|(_, line)| wake_first(line));
        }
    }

    fn leave(&mut self, waiter: &Waiter) {
        let Some(line) = self.lines.get_mut(&waiter.line) else { return };
        let was_first = line.keys().next() == Some(&waiter.number);
        line.remove(&waiter.number);
        if line.is_empty() {
            self.lines.remove(&waiter.line);
        } else if was_first {
            wake_first(line);
        }
    }
}

fn wake_first(line: &Line) {
    if let Some(first) = line.values().next() {
        first.notify_one();
    }
}

impl Waiters {
    pub fn new(count: Arc<WaiterCount>) -> Self {
        Self {
            lines: Mutex::default(),
            checks: AtomicU64::new(0),
            count,
            taken: watch::Sender::default(),
            users: watch::Sender::default(),
            generations: Generations::default(),
            queues: Arc::default(),
        }
    }

    /// Registers a receive from one queue or from all.
    pub(crate) fn register(
        self: &Arc<Self>,
        topic: TopicId,
        consumer_group: ConsumerGroupId,
        queue: Option<QueueId>,
        selection: Selection,
    ) -> Result<Waiter, PollingFull> {
        self.register_at(topic, (consumer_group, NO_CLIENT), |_| (queue, selection))
    }

    /// The same for a client that reads lite topics of `topic`.
    pub(crate) fn register_lite(
        self: &Arc<Self>,
        topic: TopicId,
        consumer_group: ConsumerGroupId,
        client: ClientHash,
    ) -> Result<Waiter, PollingFull> {
        self.register_at(topic, (consumer_group, client), |_| (None, Selection::Lite))
    }

    pub(crate) fn register_pull(
        self: &Arc<Self>,
        topic: TopicId,
        consumer_group: ConsumerGroupId,
        queue: QueueId,
    ) -> Result<Waiter, PollingFull> {
        self.register_at(topic, (consumer_group, NO_CLIENT), |number| (Some(queue), Selection::Pull(number)))
    }

    /// Registers a poll that every arrival in one of these queues wakes.
    pub(crate) fn watch_queues(
        &self,
        queues: impl Iterator<Item = (TopicId, QueueId)>,
    ) -> Result<QueueWatch, PollingFull> {
        self.queues.watch(queues.collect(), &self.count)
    }

    fn register_at(
        self: &Arc<Self>,
        topic: TopicId,
        key: ReaderKey,
        line_of: impl FnOnce(u64) -> (Option<QueueId>, Selection),
    ) -> Result<Waiter, PollingFull> {
        self.count.enter()?;
        let mut lines = self.lines.lock();
        let number = lines.next_number;
        lines.next_number += 1;
        let readers = lines.topics.entry(topic).or_default().entry(key).or_default();
        if readers.registered >= WAITERS_PER_KEY_MAX {
            self.count.leave();
            return Err(PollingFull);
        }
        readers.registered += 1;
        let (line, notify) = (line_of(number), Arc::new(Notify::new()));
        readers.lines.entry(line.clone()).or_default().insert(number, Arc::clone(&notify));
        Ok(Waiter { waiters: Arc::clone(self), topic, key, line, number, notify, is_aside: false.into() })
    }

    fn with_readers<T>(
        &self,
        topic: TopicId,
        key: ReaderKey,
        act: impl FnOnce(&mut Readers) -> T,
    ) -> Option<T> {
        self.lines.lock().topics.get_mut(&topic)?.get_mut(&key).map(act)
    }

    /// How often registered receives and pulls have checked the state.
    pub(crate) fn checks(&self) -> u64 {
        self.checks.load(Ordering::Relaxed)
    }

    pub(crate) fn messages_arrived(&self, topic: TopicId, queue: QueueId) {
        let lines = self.lines.lock();
        lines.topics.get(&topic).into_iter().flat_map(BTreeMap::values).for_each(|of| of.wake(Some(queue)));
    }

    /// Messages became visible to one consumer group again.
    pub(crate) fn leases_released(&self, consumer_group: ConsumerGroupId, topic: TopicId) {
        let lines = self.lines.lock();
        let Some(groups) = lines.topics.get(&topic) else { return };
        let of_group = (consumer_group, ClientHash(0))..=(consumer_group, ClientHash(u64::MAX));
        groups.range(of_group).for_each(|(_, readers)| readers.wake(None));
    }

    /// A receive from this queue, or from all, has got leases. Somebody must watch for their end.
    pub(crate) fn leases_granted(
        &self,
        consumer_group: ConsumerGroupId,
        topic: TopicId,
        queue: Option<QueueId>,
    ) {
        self.with_readers(topic, (consumer_group, NO_CLIENT), |readers| readers.wake(queue));
    }

    /// A lite topic the client reads has a message for it, or may have one.
    pub(crate) fn lite_readable(&self, topic: TopicId, consumer_group: ConsumerGroupId, client: ClientHash) {
        self.with_readers(topic, (consumer_group, client), |readers| readers.wake(None));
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
}

/// A registered long poll. Dropping it removes the registration.
#[derive(Debug)]
pub(crate) struct Waiter {
    waiters: Arc<Waiters>,
    topic: TopicId,
    key: ReaderKey,
    line: (Option<QueueId>, Selection),
    number: u64,
    notify: Arc<Notify>,
    is_aside: AtomicBool,
}

impl Wakeup for Arc<Waiter> {
    /// A notification is stored until it is awaited, so none can be lost.
    fn arm(&mut self) {
        self.waiters.checks.fetch_add(1, Ordering::Relaxed);
        if self.is_aside.swap(false, Ordering::Relaxed) {
            self.waiters.with_readers(self.topic, self.key, |readers| {
                readers
                    .lines
                    .entry(self.line.clone())
                    .or_default()
                    .insert(self.number, Arc::clone(&self.notify))
            });
        }
    }

    async fn woken(&mut self) {
        self.notify.notified().await;
    }
}

impl Waiter {
    /// Lets the next in line take its place until it is armed again.
    pub fn step_aside(&self) {
        self.is_aside.store(true, Ordering::Relaxed);
        self.waiters.with_readers(self.topic, self.key, |readers| readers.leave(self));
    }

    /// A waiter that becomes the first later is woken.
    pub fn is_first(&self) -> bool {
        let first = |readers: &mut Readers| readers.lines.get(&self.line)?.keys().next().copied();
        self.waiters.with_readers(self.topic, self.key, first).flatten() == Some(self.number)
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut lines = self.waiters.lines.lock();
        let Some(groups) = lines.topics.get_mut(&self.topic) else { return };
        if let Some(readers) = groups.get_mut(&self.key) {
            readers.leave(self);
            readers.registered -= 1;
            if readers.registered == 0 {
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

    const Q: QueueId = QueueId(0);

    fn selection(filter: &str) -> Selection {
        Selection::Receive { filter: filter.into(), is_fifo: false, in_queue_order: false }
    }

    fn receive(waiters: &Arc<Waiters>, filter: &str) -> Arc<Waiter> {
        Arc::new(waiters.register(T, A, None, selection(filter)).expect("room"))
    }

    fn is_woken(place: &Arc<Waiter>) -> bool {
        place.notify.notified().now_or_never().is_some()
    }

    #[test]
    fn an_arrival_wakes_the_longest_waiter_of_each_consumer_group_and_nobody_else() {
        let waiters = waiters();
        let place =
            |topic, group| Arc::new(waiters.register(topic, group, None, selection("*")).expect("room"));
        let (a1, a2, b, other) = (place(T, A), place(T, A), place(T, B), place(U, A));
        waiters.messages_arrived(T, Q);
        assert_eq!([&a1, &a2, &b, &other].map(is_woken), [true, false, true, false]);
        drop(a1);
        assert!(is_woken(&a2), "what the first left over goes to the second");
    }

    #[test]
    fn an_arrival_wakes_one_receive_of_each_filter_and_every_pull_of_its_queue() {
        let waiters = waiters();
        let of_queue = |queue| Arc::new(waiters.register(T, A, Some(queue), selection("x")).expect("room"));
        let pull = |queue| Arc::new(waiters.register_pull(T, B, queue).expect("room"));
        let (x1, y1, x2, y2) = ["x", "y", "x", "y"].map(|filter| receive(&waiters, filter)).into();
        let (here, elsewhere) = (of_queue(Q), of_queue(QueueId(1)));
        let pulls = [Q, Q, QueueId(1)].map(pull);
        waiters.messages_arrived(T, Q);
        assert_eq!(
            [&x1, &y1, &x2, &y2, &here, &elsewhere].map(is_woken),
            [true, true, false, false, true, false]
        );
        assert_eq!(pulls.each_ref().map(is_woken), [true, true, false]);
    }

    #[test]
    fn a_second_arrival_goes_to_the_second_waiter_while_the_first_leases() {
        let waiters = waiters();
        let (mut first, second) = (receive(&waiters, "*"), receive(&waiters, "*"));
        first.step_aside();
        assert!(is_woken(&second) && second.is_first());
        waiters.messages_arrived(T, Q);
        assert_eq!([&first, &second].map(is_woken), [false, true]);
        first.arm();
        waiters.messages_arrived(T, Q);
        assert_eq!([&first, &second].map(is_woken), [true, false], "it has its place again");
    }

    #[test]
    fn a_wake_up_of_a_cancelled_call_goes_to_the_next_in_line() {
        let waiters = waiters();
        let (mut first, second) = (receive(&waiters, "*"), receive(&waiters, "*"));
        waiters.messages_arrived(T, Q);
        assert!(is_woken(&first));
        first.arm();
        drop(first);
        assert!(is_woken(&second));
    }

    #[test]
    fn an_arrival_between_the_look_and_the_wait_is_not_lost() {
        let waiters = waiters();
        let mut place = receive(&waiters, "*");
        place.arm();
        waiters.messages_arrived(T, Q);
        assert!(is_woken(&place));
    }

    #[test]
    fn a_line_has_an_end_and_leaving_makes_room() {
        let count = Arc::new(WaiterCount::default());
        let waiters = Arc::new(Waiters::new(Arc::clone(&count)));
        let mut places: Vec<_> = (0..WAITERS_PER_KEY_MAX).map(|_| receive(&waiters, "*")).collect();
        places[0].step_aside();
        assert_eq!(waiters.register_pull(T, A, Q).expect_err("full"), PollingFull);
        places.pop();
        drop(receive(&waiters, "*"));
        drop(places);
        assert_eq!(count.get(), 0);
        assert!(waiters.lines.lock().topics.is_empty(), "an empty line is removed");
    }
}
