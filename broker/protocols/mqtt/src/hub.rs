//! The recent messages of each stream that this node's connections read, and which of them each connection wants.
//!
//! A connection owns its cursor and asks for what follows it ([`Hub::next`]). The hub queues no message for a
//! connection, only *hints*: the offsets that matched its filters on arrival.
//!
//! | The cursor is | The connection gets |
//! |---|---|
//! | within its hints | those messages, without looking at any other |
//! | in the ring, but it has no hints (it is new, or they overflowed) | a bounded scan; at the ring's end, hints begin |
//! | before the ring | [`Next::Behind`]: it reads from the leader |
//!
//! Invariants: a ring has every message of `start..end`. Hints have every match of `from..until`, where an open
//! `until` is the end of the ring.

use std::collections::VecDeque;
use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use ledgermq_common::devices::{Stream, StreamId, Subscription};
use ledgermq_edge::mqtt::StreamMessage;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::filters::matching;
use crate::limits::{RING_AGE_MAX, RINGS_BYTES_MAX};
use crate::trie::Trie;

const HINTS_MAX: usize = 256;
/// Messages that one call returns, and that it looks at.
const BATCH_MAX: usize = 32;
const SCAN_MAX: usize = 512;
/// The memory of a message in a ring, besides its contents.
const MESSAGE_OVERHEAD_BYTES: usize = 320;

#[derive(Default)]
pub struct Hub {
    trie: Trie,
    rings: HashMap<StreamId, Ring>,
    subscribers: HashMap<u64, Subscriber>,
    last_subscriber: u64,
}

struct Ring {
    stream: Arc<Stream>,
    subscribers: usize,
    /// `false` until the reader has found the end of the stream.
    is_open: bool,
    start: u64,
    end: u64,
    messages: VecDeque<(Instant, Arc<StreamMessage>)>,
    bytes: usize,
}

struct Subscriber {
    wake: Arc<Notify>,
    filters: Vec<String>,
    streams: HashMap<StreamId, Option<Hints>>,
}

struct Hints {
    from: u64,
    until: Option<u64>,
    offsets: VecDeque<u64>,
}

#[derive(Debug)]
pub enum Next {
    /// After these messages, which may be none, the cursor moves to `resume`. More may follow.
    Messages {
        messages: Vec<Arc<StreamMessage>>,
        resume: u64,
    },
    /// Nothing below `end` is wanted, and the connection will be woken for the next match.
    Idle {
        end: u64,
    },
    Behind,
}

impl Hub {
    pub fn join(&mut self, wake: Arc<Notify>) -> u64 {
        self.last_subscriber += 1;
        let subscriber = Subscriber { wake, filters: Vec::new(), streams: HashMap::new() };
        self.subscribers.insert(self.last_subscriber, subscriber);
        self.last_subscriber
    }

    pub fn leave(&mut self, id: u64) {
        self.subscribe(id, &[], &[]);
        self.subscribers.remove(&id);
    }

    /// Replaces the subscriptions of a connection, and the streams that they read. Returns the hub's copy of each
    /// stream, and whether the caller must start its reader. The subscriptions are [sorted](crate::filters).
    pub fn subscribe(
        &mut self,
        id: u64,
        subscriptions: &[Subscription],
        streams: &[&Stream],
    ) -> Vec<(Arc<Stream>, bool)> {
        let Some(subscriber) = self.subscribers.get_mut(&id) else { return Vec::new() };
        let own = || subscriptions.iter().filter(|subscription| !subscription.is_shared());
        let before = std::mem::replace(&mut subscriber.filters, own().map(|of| of.filter.clone()).collect());
        let mut removed: HashSet<&str> = before.iter().map(String::as_str).collect();
        let added: Vec<_> = own().filter(|of| !removed.remove(of.filter.as_str())).collect();
        for filter in removed {
            self.trie.remove(filter, id);
        }
        added.iter().for_each(|of| self.trie.insert(&of.filter, id));

        let mut left = std::mem::take(&mut subscriber.streams);
        let mut shared = Vec::new();
        for &stream in streams {
            let is_new = !self.rings.contains_key(&stream.id);
            let ring = self.rings.entry(stream.id).or_insert_with(|| Ring::new(stream));
            let kept = left.remove(&stream.id);
            ring.subscribers += usize::from(kept.is_none());
            let mut hints = kept.flatten();
            // The ring may already have messages for a new filter.
            let start =
                added.iter().filter_map(|of| of.start(stream)).min().filter(|start| *start < ring.end);
            hints.iter_mut().zip(start).for_each(|(hints, start)| hints.end_at(start));
            subscriber.streams.insert(stream.id, hints);
            shared.push((Arc::clone(&ring.stream), is_new));
        }
        for stream in left.keys() {
            self.rings.get_mut(stream).into_iter().for_each(|ring| ring.subscribers -= 1);
        }
        shared
    }

    pub fn next(&mut self, id: u64, stream: StreamId, cursor: u64) -> Next {
        let ring = self.rings.get(&stream).filter(|ring| ring.is_open);
        let Some((ring, Subscriber { filters, streams, .. })) = ring.zip(self.subscribers.get_mut(&id))
        else {
            return Next::Idle { end: cursor };
        };
        let Some(slot) = streams.get_mut(&stream) else { return Next::Idle { end: cursor } };
        slot.take_if(|hints| cursor < hints.from || hints.until.is_some_and(|until| until <= cursor));
        if let Some(hints) = slot {
            return hints.next(ring, cursor);
        }
        if cursor < ring.start {
            return Next::Behind;
        }
        if cursor >= ring.end {
            *slot = Some(Hints { from: ring.end, until: None, offsets: VecDeque::new() });
            return Next::Idle { end: cursor };
        }
        let mut messages = Vec::new();
        for (looked_at, (_, message)) in ring.messages.range(ring.position(cursor)..).enumerate() {
            if looked_at == SCAN_MAX || messages.len() == BATCH_MAX {
                return Next::Messages { messages, resume: message.offset };
            }
            if matching(filters, String::as_str, &message.message.subject).next().is_some() {
                messages.push(Arc::clone(message));
            }
        }
        Next::Messages { messages, resume: ring.end }
    }

    /// Lets a ring begin at `offset`: at first, and again if retention has overtaken its reader.
    pub fn open_at(&mut self, stream: StreamId, offset: u64) {
        let Some(ring) = self.rings.get_mut(&stream) else { return };
        for subscriber in self.subscribers.values_mut() {
            let Some(hints) = subscriber.streams.get_mut(&stream) else { continue };
            hints.iter_mut().for_each(|hints| hints.end_at(ring.end));
            subscriber.wake.notify_one();
        }
        ring.messages.clear();
        (ring.is_open, ring.start, ring.end, ring.bytes) = (true, offset, offset, 0);
    }

    /// Adds the next message of a stream, and wakes the connections that want it.
    pub fn append(&mut self, stream: StreamId, message: StreamMessage, now: Instant) {
        let Some(ring) = self.rings.get_mut(&stream) else { return };
        let offset = message.offset;
        self.trie.visit(&message.message.subject, &mut |id| {
            let Some(Subscriber { wake, streams, .. }) = self.subscribers.get_mut(&id) else { return };
            let hints = streams.get_mut(&stream).and_then(Option::as_mut);
            let Some(hints) = hints.filter(|of| of.until.is_none() && of.offsets.back() != Some(&offset))
            else {
                return;
            };
            if hints.offsets.is_empty() {
                wake.notify_one();
            }
            if hints.offsets.len() < HINTS_MAX {
                hints.offsets.push_back(offset);
            } else {
                hints.until = Some(offset);
            }
        });
        ring.end = offset + 1;
        ring.bytes += memory_of(&message);
        ring.messages.push_back((now, Arc::new(message)));
    }

    /// Records that the stream has no further message below `end`.
    pub fn advance(&mut self, stream: StreamId, end: u64) {
        self.rings.get_mut(&stream).into_iter().for_each(|ring| ring.end = ring.end.max(end));
    }

    /// Drops the oldest messages of a ring that is beyond its share of the memory, and those that are too old.
    pub fn trim(&mut self, stream: StreamId, now: Instant) {
        let bytes_max = RINGS_BYTES_MAX / self.rings.len().max(1);
        let Some(ring) = self.rings.get_mut(&stream) else { return };
        while let Some((at, oldest)) = ring.messages.front()
            && (ring.bytes > bytes_max || now - *at > RING_AGE_MAX)
        {
            ring.start = oldest.offset + 1;
            ring.bytes -= memory_of(oldest);
            ring.messages.pop_front();
        }
    }

    /// Removes a ring that no connection reads. Returns whether its reader must end.
    pub fn close_if_unused(&mut self, stream: StreamId) -> bool {
        let is_unused = self.rings.get(&stream).is_none_or(|ring| ring.subscribers == 0);
        if is_unused {
            self.rings.remove(&stream);
        }
        is_unused
    }
}

impl Ring {
    fn new(stream: &Stream) -> Self {
        let stream = Arc::new(stream.clone());
        Self { stream, subscribers: 0, is_open: false, start: 0, end: 0, messages: VecDeque::new(), bytes: 0 }
    }

    /// Of the first message at or after `offset`.
    fn position(&self, offset: u64) -> usize {
        self.messages.partition_point(|(_, message)| message.offset < offset)
    }
}

impl Hints {
    fn end_at(&mut self, until: u64) {
        self.until = Some(self.until.map_or(until, |present| present.min(until)));
        self.offsets.retain(|offset| *offset < until);
    }

    fn next(&mut self, ring: &Ring, cursor: u64) -> Next {
        let delivered = self.offsets.partition_point(|offset| *offset < cursor);
        self.offsets.drain(..delivered);
        let Some(&first) = self.offsets.front() else {
            self.offsets.shrink_to(4);
            return match self.until {
                Some(until) => Next::Messages { messages: Vec::new(), resume: until },
                None => Next::Idle { end: ring.end.max(cursor) },
            };
        };
        if first < ring.start {
            return if cursor < first {
                Next::Messages { messages: Vec::new(), resume: first }
            } else {
                Next::Behind
            };
        }
        let hinted = self.offsets.iter().take(BATCH_MAX);
        let messages = hinted.filter_map(|offset| ring.messages.get(ring.position(*offset)));
        let resume = self.offsets.get(BATCH_MAX).copied().or(self.until).unwrap_or(ring.end);
        Next::Messages { messages: messages.map(|(_, message)| Arc::clone(message)).collect(), resume }
    }
}

pub fn memory_of(message: &StreamMessage) -> usize {
    MESSAGE_OVERHEAD_BYTES + message.message.bytes()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ledgermq_common::clock::UnixMillis;
    use ledgermq_common::devices::DeviceMessage;
    use ledgermq_common::subjects::DEFAULT_TOPIC;
    use rand::rngs::StdRng;
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    const SUBJECTS: [&str; 3] = ["a", "b", "c"];

    fn subject(offset: u64) -> &'static str {
        SUBJECTS[(offset % 7 % 3) as usize]
    }

    /// A connection that is sometimes slow and adds a filter, beside a ring that is sometimes trimmed.
    #[test]
    fn a_subscriber_gets_each_wanted_offset_once_and_in_order_however_it_falls_behind() {
        for seed in 0..40 {
            let mut random = StdRng::seed_from_u64(seed);
            let stream = Stream { topic: DEFAULT_TOPIC.to_owned(), ..Stream::default() };
            let subscription = |filter: &str, start| Subscription {
                filter: filter.to_owned(),
                starts: [(0, start)].into(),
                ..Subscription::default()
            };
            let (mut hub, mut now) = (Hub::default(), Instant::now());
            let (id, mut subscriptions) = (hub.join(Arc::default()), vec![subscription("a", 0)]);
            hub.subscribe(id, &subscriptions, &[&stream]);
            hub.open_at(0, 3);
            let (mut end, mut cursor, mut received) = (3, 0, Vec::new());
            let wants = |subscriptions: &[Subscription], offset| {
                subscriptions.iter().any(|of| of.filter == subject(offset) && of.starts[&0] <= offset)
            };
            for round in 0..=30 {
                for _ in 0..[0, 5, 900][random.random_range(0..3)] {
                    let message =
                        DeviceMessage { subject: subject(end).to_owned(), ..DeviceMessage::default() };
                    hub.append(
                        0,
                        StreamMessage { offset: end, stored_at: UnixMillis(0), expires_at: None, message },
                        now,
                    );
                    end += 1;
                }
                now += Duration::from_secs(random.random_range(0..70));
                hub.trim(0, now);
                if round == seed % 20 {
                    subscriptions.push(subscription("b", random.random_range(cursor..=end + 5)));
                    hub.subscribe(id, &subscriptions, &[&stream]);
                }
                for _ in 0..if round == 30 { u32::MAX } else { [0, 2, 500][random.random_range(0..3)] } {
                    let (offsets, resume): (Vec<u64>, u64) = match hub.next(id, 0, cursor) {
                        Next::Messages { messages, resume } => {
                            (messages.iter().map(|of| of.offset).collect(), resume)
                        }
                        Next::Behind => ((cursor..end.min(cursor + 50)).collect(), end.min(cursor + 50)),
                        Next::Idle { end } => {
                            cursor = end;
                            break;
                        }
                    };
                    assert!(resume > cursor, "seed {seed}");
                    received.extend(offsets.into_iter().filter(|offset| wants(&subscriptions, *offset)));
                    cursor = resume;
                }
            }
            let expected: Vec<u64> = (0..end).filter(|offset| wants(&subscriptions, *offset)).collect();
            assert_eq!(received, expected, "seed {seed}");
            hub.leave(id);
            assert!(hub.close_if_unused(0));
        }
    }
}
