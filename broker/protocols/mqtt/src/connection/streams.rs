//! The cursors of a connection in the streams that its subscriptions read.
//!
//! A cursor is the first offset that has been neither sent nor skipped. Messages come from the [hub](crate::hub), or,
//! while the cursor is behind the ring, from pages that the leader filters for this connection. A slow client
//! therefore loses nothing, and has no queue on this node.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::devices::{Offsets, Source, Stream};
use ledgermq_edge::mqtt::{Read, StreamMessage, StreamPage};
use ledgermq_mqtt::{Qos, Reason};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};

use super::Connection;
use super::deliveries::Selection;
use crate::counters::add;
use crate::filters::{matching, rank};
use crate::hub::{Next, memory_of};
use crate::limits::{PAGE_AGE_MAX, PAGE_BYTES, RETRY_PAUSE};
use crate::resume::count_gap;
use crate::translate::Problem;
use crate::{Front, reader};

const PAGE_MESSAGES_MAX: u32 = 256;
/// The streams of one connection that have a page, or are reading one.
const PAGES_MAX: usize = 4;

#[derive(Default)]
pub struct Streams {
    /// The connection's id in the hub, from its first subscription on.
    pub subscriber: Option<u64>,
    readings: Vec<Reading>,
    /// Changes with the subscriptions. A page that was read for other filters is discarded.
    generation: u32,
    /// The reading that is served first, so that a busy stream does not starve the others.
    turn: usize,
    pub skipped: u64,
    /// A cursor has moved since the last report.
    pub has_moved: bool,
}

struct Reading {
    stream: Arc<Stream>,
    cursor: u64,
    /// The messages below it arrived while the session was offline.
    backlog_end: u64,
    is_fetching: bool,
    /// Where the stream ends, if it is closed.
    closed_at: Option<u64>,
    /// With the offset at which the cursor continues after it.
    page: Option<Box<(Page, u64)>>,
}

impl Reading {
    /// Whether it has messages left that come before those of `stream`, which continues its queue after a recovery.
    fn precedes(&self, stream: &Stream) -> bool {
        let own = &self.stream;
        self.is_draining()
            && self.closed_at <= Some(stream.first)
            && (&own.group, own.topic_id, own.queue) == (&stream.group, stream.topic_id, stream.queue)
            && own.id < stream.id
    }

    fn is_draining(&self) -> bool {
        self.closed_at.is_some_and(|end| self.cursor < end)
    }
}

/// Messages that were read for one connection.
pub struct Page {
    pub messages: VecDeque<StreamMessage>,
    pub expires_at: Instant,
    _memory: Option<OwnedSemaphorePermit>,
}

impl Page {
    /// Waits until the node has memory for one more page.
    pub async fn reserve(front: &Front) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&front.page_bytes).acquire_many_owned(PAGE_BYTES as u32).await.ok()
    }

    /// Returns the part of the reservation that the messages do not need.
    pub fn new(messages: Vec<StreamMessage>, reserved: Option<OwnedSemaphorePermit>) -> Self {
        let bytes = messages.iter().map(memory_of).sum::<usize>().min(PAGE_BYTES);
        let memory = reserved.and_then(|mut reserved| reserved.split(bytes));
        Self { messages: messages.into(), expires_at: Instant::now() + PAGE_AGE_MAX, _memory: memory }
    }
}

impl Streams {
    pub fn new(skipped: u64) -> Self {
        Self { skipped, ..Self::default() }
    }

    pub fn cursors(&self) -> Offsets {
        self.readings.iter().map(|reading| (reading.stream.id, reading.cursor)).collect()
    }

    pub fn has_backlog(&self) -> bool {
        self.readings.iter().any(|reading| reading.cursor < reading.backlog_end)
    }

    pub fn oldest_page_expires(&self) -> Option<Instant> {
        self.readings.iter().filter_map(|reading| Some(reading.page.as_ref()?.0.expires_at)).min()
    }

    pub fn drop_expired_pages(&mut self, now: Instant) {
        for reading in &mut self.readings {
            reading.page.take_if(|page| page.0.expires_at <= now);
        }
    }

    fn advance(&mut self, at: usize, cursor: u64) {
        let reading = &mut self.readings[at];
        self.has_moved |= cursor > reading.cursor;
        reading.cursor = reading.cursor.max(cursor);
    }
}

impl Connection {
    pub(super) fn resume_streams(&mut self, cursors: &Offsets, backlog_ends: &Offsets) {
        self.update_streams();
        for reading in &mut self.streams.readings {
            reading.cursor = reading.cursor.max(cursors.get(&reading.stream.id).copied().unwrap_or(0));
            reading.backlog_end = backlog_ends.get(&reading.stream.id).copied().unwrap_or(0);
        }
    }

    /// Follows a change of the subscriptions or of the bindings.
    pub(super) fn update_streams(&mut self) {
        if self.subscriptions.is_empty() && self.streams.subscriber.is_none() {
            return;
        }
        self.subscriptions.sort_by(|a, b| rank(&a.filter).cmp(&rank(&b.filter)));
        let bindings = Arc::clone(&self.front.devices.bindings().borrow());
        let start = |stream: &Stream| self.subscriptions.iter().filter_map(|of| of.start(stream)).min();
        let is_read = |stream: &&Stream| {
            start(stream).is_some_and(|at| bindings.closed_at(stream.id).is_none_or(|end| at < end))
        };
        let wanted: Vec<&Stream> = bindings.readable().filter(is_read).collect();
        let mut hub = self.front.hub.lock();
        let id = *self.streams.subscriber.get_or_insert_with(|| hub.join(Arc::clone(&self.wake)));
        let streams = hub.subscribe(id, &self.subscriptions, &wanted);
        drop(hub);
        let before = std::mem::replace(&mut self.streams.readings, Vec::with_capacity(streams.len()));
        for (stream, needs_reader) in streams {
            if needs_reader {
                reader::start(&self.front, &stream);
            }
            let known = before.iter().find(|reading| reading.stream.id == stream.id);
            self.streams.readings.push(Reading {
                cursor: start(&stream).max(known.map(|reading| reading.cursor)).unwrap_or(0),
                backlog_end: known.map_or(0, |reading| reading.backlog_end),
                closed_at: bindings.closed_at(stream.id),
                is_fetching: known.is_some_and(|reading| reading.is_fetching),
                page: None,
                stream,
            });
        }
        self.streams.generation = self.streams.generation.wrapping_add(1);
    }

    /// Serves each stream once. Returns whether there may be more to send at once.
    pub(super) fn deliver_streams(&mut self) -> bool {
        let (count, mut has_more) = (self.streams.readings.len(), false);
        let draining = |streams: &Streams| streams.readings.iter().filter(|of| of.is_draining()).count();
        let draining_before = draining(&self.streams);
        for _ in 0..count {
            if !self.has_room() {
                return false;
            }
            self.streams.turn = (self.streams.turn + 1) % count;
            let Streams { readings, turn, .. } = &self.streams;
            if draining_before == 0 || !readings.iter().any(|other| other.precedes(&readings[*turn].stream)) {
                has_more |= self.deliver_stream(self.streams.turn);
            }
        }
        (has_more || (draining_before > 0 && draining(&self.streams) < draining_before)) && self.has_room()
    }

    fn deliver_stream(&mut self, at: usize) -> bool {
        let reading = &mut self.streams.readings[at];
        let Some(subscriber) = self.streams.subscriber.filter(|_| !reading.is_fetching) else { return false };
        if let Some(mut page) = reading.page.take() {
            while page.0.messages.front().is_some_and(|stored| self.offer_from_stream(at, stored)) {
                page.0.messages.pop_front();
            }
            if page.0.messages.is_empty() {
                self.streams.advance(at, page.1);
            } else {
                self.streams.readings[at].page = Some(page);
            }
            return true;
        }
        let next = self.front.hub.lock().next(subscriber, reading.stream.id, reading.cursor);
        match next {
            Next::Messages { messages, resume } => {
                if messages.iter().all(|stored| self.offer_from_stream(at, stored)) {
                    self.streams.advance(at, resume);
                }
                return true;
            }
            Next::Idle { end } => self.streams.advance(at, end),
            Next::Behind => self.fetch_page(at),
        }
        false
    }

    /// Returns whether the cursor has passed the message.
    fn offer_from_stream(&mut self, at: usize, stored: &StreamMessage) -> bool {
        let Reading { stream, backlog_end, .. } = &self.streams.readings[at];
        let is_own = stored.message.publisher == self.terms.client_id;
        let mut selection: Option<Selection> = None;
        for of in matching(&self.subscriptions, |of| &of.filter, &stored.message.subject) {
            let options = of.options_at(stream.id, stored.offset);
            if !(is_own && options.no_local) && of.start(stream).is_some_and(|start| start <= stored.offset) {
                selection.get_or_insert_default().add(&options, stored);
            }
        }
        let waits = |of: &Selection| of.qos != Qos::AtMostOnce && stored.message.expiry_s != Some(0);
        let selection = selection.filter(|of| waits(of) || stored.offset >= *backlog_end);
        let source = Source::Stream { stream: stream.id, offset: stored.offset };
        let is_passed = selection.is_none_or(|selection| self.offer(stored, &selection, source));
        self.streams.advance(at, stored.offset + u64::from(is_passed));
        is_passed
    }

    fn fetch_page(&mut self, at: usize) {
        let paged =
            self.streams.readings.iter().filter(|reading| reading.is_fetching || reading.page.is_some());
        if paged.count() >= PAGES_MAX {
            return;
        }
        let reading = &mut self.streams.readings[at];
        reading.is_fetching = true;
        let (front, stream, from) = (Arc::clone(&self.front), Arc::clone(&reading.stream), reading.cursor);
        let (id, generation) = (stream.id, self.streams.generation);
        let filters =
            self.subscriptions.iter().filter(|of| of.start(&stream).is_some()).map(|of| of.filter.clone());
        let read =
            Read { from, filters: filters.collect(), messages_max: PAGE_MESSAGES_MAX, wait: Duration::ZERO };
        let fetch = async move {
            let reserved = Page::reserve(&front).await;
            add(&front.counters.catch_up_reads, 1);
            match front.devices.read(&stream, read).await {
                Ok(StreamPage { messages, next, first, .. }) if next > from => {
                    return Some((Page::new(messages, reserved), next, first));
                }
                Ok(_) => {}
                Err(refused) => {
                    tracing::debug!(topic = stream.topic, ?refused, "a catch-up read failed; will retry")
                }
            }
            drop(reserved);
            sleep(RETRY_PAUSE).await;
            None
        };
        self.spawn(fetch, move |connection, fetched| {
            let streams = &mut connection.streams;
            let Some(reading) = streams.readings.iter_mut().find(|reading| reading.stream.id == id) else {
                return;
            };
            reading.is_fetching = false;
            if let Some((page, next, first)) = fetched.filter(|_| generation == streams.generation) {
                let skipped = first.saturating_sub(reading.cursor);
                if skipped > 0
                    && connection.subscriptions.iter().any(|of| of.relies_on(&reading.stream, first))
                {
                    let stream = Arc::clone(&reading.stream);
                    return connection.close_at_gap(&stream, skipped);
                }
                add(&connection.front.counters.offsets_skipped, skipped);
                streams.skipped += skipped;
                connection.deliveries.is_unreported |= skipped > 0;
                reading.cursor += skipped;
                reading.page = Some(Box::new((page, next)));
            }
        });
    }

    /// The progress stays, so that the next CONNACK of a persistent session [reports the gap](crate::resume).
    pub(super) fn close_at_gap(&mut self, stream: &Stream, offsets: u64) {
        if !self.is_persistent() {
            count_gap(&self.front, &self.terms.client_id, stream, offsets);
        }
        let topic = &stream.topic;
        let text = format!("retention removed {offsets} unread offsets of topic {topic}; connect again");
        self.fail(Problem::new(Reason::IMPLEMENTATION_SPECIFIC_ERROR, text));
    }
}
