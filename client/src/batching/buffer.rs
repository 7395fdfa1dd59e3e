//! Admits messages within the memory limit and groups them into batches.
//!
//! A *lane* is a sequence of batches whose messages may share a request. Only its newest batch accepts messages, and
//! it does so until it is full or its task takes it, so batches grow while the cluster is slow. A lane exists only
//! while it has an unfinished batch, and every batch holds memory permits, so all tables are bounded.
//!
//! Batches of an unordered lane are sent concurrently, but each waits for the earlier batches that share a key with it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use ledgermq_common::limits::MESSAGE_BODY_BYTES_MAX;
use ledgermq_proto::rocketmq as wire;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::Span;

use super::dispatch::Dispatch;
use super::{Limits, PendingSend};
use crate::error::{Error, ErrorKind, Result};
use crate::message::{Message, SendReceipt};
use crate::producer::Producer;
use crate::trace;

/// The memory of a queued message beyond its encoded size.
const MESSAGE_OVERHEAD_BYTES: usize = 1024;
const REQUESTS_IN_FLIGHT_MAX: usize = 256;

pub(super) struct Buffer {
    pub producer: Producer,
    pub requests: Semaphore,
    /// Batches with a lower number do not linger.
    pub urgent_below: watch::Sender<u64>,
    /// When a request last succeeded.
    pub progressed_at: Mutex<Instant>,
    limits: Limits,
    key_hasher: RandomState,
    /// A fair lock, held while waiting for memory, so that messages are admitted in the order of their calls.
    admission: tokio::sync::Mutex<()>,
    memory: Arc<Semaphore>,
    state: Mutex<State>,
    batch_finished: Notify,
}

#[derive(Default)]
struct State {
    /// The unfinished batches by number.
    batches: BTreeMap<u64, Batch>,
    lanes: HashMap<LaneKey, Lane>,
    /// The newest unfinished batch of each hash of topic and keys. A collision only costs a wait.
    keys: HashMap<u64, u64>,
    next_number: u64,
    /// The number of messages that failed since the last flush, and the first error.
    failures: Option<(usize, Error)>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct LaneKey {
    topic: String,
    message_group: Option<String>,
    lite_topic: Option<String>,
}

struct Lane {
    newest: u64,
    /// For the successor of the newest batch in an ordered lane; see [`Dispatch::predecessor`].
    outcome: oneshot::Receiver<Error>,
}

#[derive(Default)]
struct Batch {
    entries: Entries,
    bytes: usize,
    is_open: bool,
    sealed: Arc<Notify>,
    /// Its entries in [`State::keys`].
    keys: Vec<u64>,
    /// The earlier batches that it still has to wait for.
    after: BTreeSet<u64>,
    /// Its task no longer looks at `after`.
    has_waited: bool,
    finished: CancellationToken,
}

/// Messages, and at the same index the caller that waits for each.
#[derive(Default)]
pub(super) struct Entries {
    pub request: wire::SendMessageRequest,
    pub waiters: Vec<Waiter>,
}

pub(super) struct Waiter {
    pub result: oneshot::Sender<Result<SendReceipt>>,
    pub span: Span,
    pub is_reported_by_flush: bool,
    _memory: OwnedSemaphorePermit,
}

impl LaneKey {
    fn is_ordered(&self) -> bool {
        self.message_group.is_some() || self.lite_topic.is_some()
    }
}

impl Batch {
    fn seal(&mut self) {
        self.is_open = false;
        self.sealed.notify_one();
    }
}

impl Buffer {
    pub fn new(producer: Producer, limits: Limits) -> Self {
        Self {
            producer,
            requests: Semaphore::new(REQUESTS_IN_FLIGHT_MAX),
            urgent_below: watch::Sender::new(0),
            progressed_at: Mutex::new(Instant::now()),
            limits,
            key_hasher: RandomState::new(),
            admission: tokio::sync::Mutex::new(()),
            memory: Arc::new(Semaphore::new(limits.buffer_bytes)),
            state: Mutex::default(),
            batch_finished: Notify::new(),
        }
    }

    pub fn used_bytes(&self) -> usize {
        self.limits.buffer_bytes - self.memory.available_permits()
    }

    pub async fn push(self: &Arc<Self>, message: Message, is_reported_by_flush: bool) -> Result<PendingSend> {
        if message.body.len() > MESSAGE_BODY_BYTES_MAX {
            let reason =
                format!("the body has {} bytes; the limit is {MESSAGE_BODY_BYTES_MAX}", message.body.len());
            return Err(Error::new(ErrorKind::InvalidInput, reason));
        }
        let key = LaneKey {
            topic: message.topic.clone(),
            message_group: message.message_group.clone(),
            lite_topic: message.lite_topic.clone(),
        };
        let key_hash = (!message.keys.is_empty() && !key.is_ordered())
            .then(|| self.key_hasher.hash_one((&message.topic, &message.keys)));
        let is_alone = message.id.is_some();
        let span = trace::send_span(&message.topic, 1);
        let message = span.in_scope(|| self.producer.encoder(wire::MessageType::Normal)(message));
        let bytes = message.encoded_len();

        // Unconstrained, because a call that yielded before it joined the lock's queue could be overtaken.
        let _admission = tokio::task::unconstrained(self.admission.lock()).await;
        let cost = (bytes + MESSAGE_OVERHEAD_BYTES).min(self.limits.buffer_bytes);
        if self.memory.available_permits() < cost {
            self.hurry();
        }
        let permits = u32::try_from(cost).expect("the limit of the buffer fits");
        let memory = Arc::clone(&self.memory).acquire_many_owned(permits).await.map_err(|_| closed())?;
        let (result, pending) = oneshot::channel();
        let waiter = Waiter { result, span, is_reported_by_flush, _memory: memory };

        let mut state = self.state.lock();
        if self.memory.is_closed() {
            return Err(closed());
        }
        let fits = |batch: &Batch| batch.is_open && batch.bytes + bytes <= self.limits.batch_bytes;
        let newest = state.lanes.get(&key).map(|lane| lane.newest);
        let open = newest.filter(|number| !is_alone && state.batches.get(number).is_some_and(fits));
        let earlier = key_hash.and_then(|hash| state.keys.get(&hash).copied());
        let open = open.filter(|number| {
            earlier.is_none_or(|earlier| {
                earlier == *number || (earlier < *number && !state.batches[number].has_waited)
            })
        });
        let (number, dispatch) = match open {
            Some(number) => (number, None),
            None => {
                // Outside an ordered lane, a message that is sent alone need not end the open batch.
                let lane = Some(key).filter(|key| key.is_ordered() || !is_alone);
                let dispatch = self.start_batch(&mut state, lane);
                (dispatch.number, Some(dispatch))
            }
        };
        state.keys.extend(key_hash.map(|hash| (hash, number)));
        let batch = state.batches.get_mut(&number).expect("the batch is unfinished");
        if earlier != Some(number) {
            batch.keys.extend(key_hash);
            batch.after.extend(earlier);
        }
        batch.entries.request.messages.push(message);
        batch.entries.waiters.push(waiter);
        batch.bytes += bytes;
        if is_alone
            || batch.entries.waiters.len() >= self.limits.batch_messages
            || batch.bytes >= self.limits.batch_bytes
        {
            batch.seal();
        }
        // A runtime that is shutting down drops the task at once, which locks the state.
        drop(state);
        if let Some(dispatch) = dispatch {
            tokio::spawn(dispatch.run());
        }
        Ok(PendingSend(pending))
    }

    fn start_batch(self: &Arc<Self>, state: &mut State, lane: Option<LaneKey>) -> Dispatch {
        let number = state.next_number;
        state.next_number += 1;
        let (successor, outcome) = oneshot::channel();
        let previous = lane.clone().and_then(|key| state.lanes.insert(key, Lane { newest: number, outcome }));
        if let Some(batch) = previous.as_ref().and_then(|previous| state.batches.get_mut(&previous.newest)) {
            batch.seal();
        }
        let is_ordered = lane.as_ref().is_some_and(LaneKey::is_ordered);
        let sealed = Arc::new(Notify::new());
        // Many batches have one message, and the first push would allocate for four.
        let request = wire::SendMessageRequest { messages: Vec::with_capacity(1) };
        let entries = Entries { request, waiters: Vec::with_capacity(1) };
        state.batches.insert(
            number,
            Batch { entries, is_open: true, sealed: Arc::clone(&sealed), ..Batch::default() },
        );
        Dispatch {
            buffer: Arc::clone(self),
            number,
            lane,
            linger_until: Instant::now() + self.limits.linger,
            sealed,
            predecessor: previous.filter(|_| is_ordered).map(|previous| previous.outcome),
            successor: Some(successor),
            is_complete: false,
        }
    }

    /// Ends the lingering of all existing batches, and returns the number of the next batch.
    fn hurry(&self) -> u64 {
        let next = self.state.lock().next_number;
        self.urgent_below.send_if_modified(|below| {
            let is_raised = *below < next;
            *below = next.max(*below);
            is_raised
        });
        next
    }

    /// Returns when the earlier batches with a key of this one have finished. The batch can grow meanwhile.
    pub async fn wait_for_keys(&self, number: u64) {
        loop {
            let finished = {
                let mut state = self.state.lock();
                let batch = state.batches.get_mut(&number).expect("the batch is unfinished");
                let Some(earlier) = batch.after.pop_last() else {
                    batch.has_waited = true;
                    return;
                };
                state.batches.get(&earlier).map(|earlier| earlier.finished.clone())
            };
            if let Some(finished) = finished {
                finished.cancelled().await;
            }
        }
    }

    /// Closes the batch and takes its messages. It stays unfinished until [`Self::finish`].
    pub fn take(&self, number: u64) -> Entries {
        let mut state = self.state.lock();
        let batch = state.batches.get_mut(&number).expect("the batch is unfinished");
        batch.is_open = false;
        std::mem::take(&mut batch.entries)
    }

    /// Removes the lane unless the batch has a successor.
    pub fn leave_lane(&self, key: &LaneKey, number: u64) {
        let mut state = self.state.lock();
        if state.lanes.get(key).is_some_and(|lane| lane.newest == number) {
            state.lanes.remove(key);
        }
    }

    pub fn finish(&self, number: u64) {
        let mut state = self.state.lock();
        let Some(batch) = state.batches.remove(&number) else { return };
        for hash in &batch.keys {
            if state.keys.get(hash) == Some(&number) {
                state.keys.remove(hash);
            }
        }
        drop(state);
        batch.finished.cancel();
        self.batch_finished.notify_waiters();
    }

    pub fn report_to_flush(&self, messages: usize, error: &Error) {
        let failures = &mut self.state.lock().failures;
        let (count, first) = failures.get_or_insert_with(|| (0, error.clone()));
        *count += messages;
        if error.is_outcome_unknown() {
            *first = first.clone().with_unknown_outcome(true);
        }
    }

    pub async fn flush(&self) -> Result<()> {
        let end = self.hurry();
        loop {
            let finished = self.batch_finished.notified();
            if self.state.lock().batches.range(..end).next().is_none() {
                break;
            }
            finished.await;
        }
        let Some((count, first)) = self.state.lock().failures.take() else { return Ok(()) };
        let message = format!("{count} of the enqueued messages failed; the first error: {first}");
        Err(Error::new(first.kind(), message).with_unknown_outcome(first.is_outcome_unknown()))
    }

    /// [`Self::push`] checks this under the state's lock, so a following flush covers every admitted message.
    pub fn close(&self) {
        self.memory.close();
    }
}

fn closed() -> Error {
    Error::new(ErrorKind::Closed, "the batching producer is closed")
}
