//! Keeps the subject indexes up to date, on every replica, so that a new leader has them too (ADR 0089).
//!
//! A queue has an index while persistent sessions may read its topic, or while a slow subscriber is far behind in it.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ledgermq_common::devices::subject_of;
use ledgermq_common::{QueueId, QueueOffset};
use ledgermq_state::{IndexEntry, IndexedMessage, SubjectIndex, TopicId, TopicView};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Mqtt;
use crate::kernel::Kernel;
use crate::kernel::records::{is_absent, message_bytes, read_record};

const LOG_TARGET: &str = log_target!("mqtt::indexing");

const INTERVAL: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_secs(30);
const UNUSED_MAX: Duration = Duration::from_secs(600);
/// A reader that is no further behind than this reads the records, and starts no index.
const OFFSETS_WITHOUT_INDEX: u64 = 1024;
/// What one step adds to an index at most.
const STEP_MESSAGES: u32 = 2048;
const STEP_BYTES: u64 = 8 * 1024 * 1024;
/// This many queues may each have their full limit of postings in memory. More queues share that memory.
const FULL_TAILS: usize = 4;
/// The largest run. The index is not written while the log needs that room.
const MERGE_BYTES_MAX: u64 = 192 * 1024 * 1024;
/// The index of a compacted topic is rebuilt when it has grown by this factor.
const REBUILD_FACTOR: u64 = 4;

type Queue = (TopicId, u32);

#[derive(Default)]
pub(super) struct SubjectIndexes {
    queues: Mutex<BTreeMap<Queue, Slot>>,
    has_work: Arc<Notify>,
}

#[derive(Clone)]
struct Slot {
    from: u64,
    used_at: Instant,
    index: Option<Arc<SubjectIndex>>,
    /// Its size when it first reached the end of the queue.
    first_bytes: Option<u64>,
    /// After a failure.
    retry_at: Option<Instant>,
}

impl Slot {
    fn new(from: u64) -> Self {
        Self { from, used_at: Instant::now(), index: None, first_bytes: None, retry_at: None }
    }
}

impl Mqtt {
    /// The size of this replica's subject indexes on disk; `None` if it has none.
    pub(crate) fn subject_index_bytes(&self) -> Option<u64> {
        let indexes =
            Vec::from_iter(self.devices.indexes.queues.lock().values().filter_map(|it| it.index.clone()));
        indexes.iter().map(|index| index.bytes()).reduce(|sum, bytes| sum + bytes)
    }
}

impl SubjectIndexes {
    /// The index for a read of these offsets. It is started if it is missing, and extended if it is behind.
    pub(super) fn for_read(&self, queue: Queue, offsets: Range<u64>) -> Option<Arc<SubjectIndex>> {
        let mut queues = self.queues.lock();
        if offsets.end.saturating_sub(offsets.start) > OFFSETS_WITHOUT_INDEX {
            queues.entry(queue).or_insert_with(|| Slot::new(offsets.start)).used_at = Instant::now();
        }
        let index = queues.get(&queue)?.index.clone();
        drop(queues);
        if index.as_ref().is_none_or(|index| index.covered().end < offsets.end) {
            self.has_work.notify_one();
        }
        index
    }
}

/// Runs for as long as the broker group is open. While it builds a new index, it takes at most half of a core.
pub(crate) async fn index_subjects(mqtt: Weak<Mqtt>) {
    let mut listed: Option<Vec<Queue>> = None;
    while let Some(mqtt) = mqtt.upgrade() {
        let has_work = Arc::clone(&mqtt.devices.indexes.has_work);
        let (began, mut has_more, mut is_building) = (Instant::now(), false, false);
        // A state that is behind its log would reject the runs of the messages that it does not have yet.
        if !mqtt.kernel.group.is_replaying() {
            let mut due = choose_queues(&mqtt);
            let queues = Vec::from_iter(due.keys().copied());
            let is_changed = listed.replace(queues.clone()).as_ref() != Some(&queues);
            due.retain(|queue, slot| is_due(&mqtt.kernel, *queue, slot));
            is_building = due.values().any(|slot| slot.first_bytes.is_none());
            if is_changed || !due.is_empty() {
                let shared = Arc::clone(&mqtt);
                let work = move || round(&shared, &queues, is_changed, due);
                has_more = mqtt.kernel.blocking.run(work).await.unwrap_or(false);
            }
        }
        drop(mqtt);
        if has_more {
            // An index that has caught up once must keep up with the publishers.
            sleep(if is_building { began.elapsed() } else { Duration::ZERO }).await;
        } else {
            // The timeout is the normal case.
            let _ = timeout(INTERVAL, has_work.notified()).await;
        }
    }
}

/// Takes one step in each queue that is due. Returns whether one of them may have more messages to index.
fn round(mqtt: &Mqtt, queues: &[Queue], is_changed: bool, due: BTreeMap<Queue, Slot>) -> bool {
    if is_changed && let Err(error) = mqtt.kernel.state.retain_subject_indexes(queues) {
        tracing::warn!(
            target: LOG_TARGET, group = %mqtt.kernel.name, %error,
            "cannot delete an unused subject index"
        );
    }
    let tail_max =
        mqtt.kernel.settings.entry_limits.subject_postings * FULL_TAILS / queues.len().max(FULL_TAILS);
    let mut has_more = false;
    for (queue, mut slot) in due {
        let stepped = step(&mqtt.kernel, queue, &mut slot, tail_max);
        if let Err(error) = &stepped {
            let text = "cannot write a subject index; MQTT sessions resume slowly until a retry succeeds";
            tracing::warn!(target: LOG_TARGET, group = %mqtt.kernel.name, %error, "{text}");
        }
        slot.retry_at = stepped.is_err().then(|| Instant::now() + RETRY_AFTER);
        has_more |= stepped.unwrap_or(false);
        let mut slots = mqtt.devices.indexes.queues.lock();
        slots.entry(queue).and_modify(|own| *own = Slot { used_at: own.used_at, ..slot });
    }
    has_more
}

fn choose_queues(mqtt: &Mqtt) -> BTreeMap<Queue, Slot> {
    let (state, now) = (&mqtt.kernel.state, Instant::now());
    let names =
        state.retention_for_sessions().into_keys().chain(state.retention_wanted_by_sessions().into_keys());
    let topics = Vec::from_iter(names.filter_map(|name| Some(state.topic(&name)?.id)));
    let mut queues = mqtt.devices.indexes.queues.lock();
    for topic in topics {
        for (queue, range) in (0..).zip(state.queue_ranges(topic).unwrap_or_default()) {
            let whole = Slot::new(range.start);
            let slot = queues.entry((topic, queue)).or_insert_with(|| whole.clone());
            *slot = if slot.from > range.start { whole } else { Slot { used_at: now, ..slot.clone() } };
        }
    }
    queues.retain(|queue, slot| now - slot.used_at < UNUSED_MAX && range_of(&mqtt.kernel, *queue).is_some());
    queues.clone()
}

fn range_of(kernel: &Kernel, (topic, queue): Queue) -> Option<Range<u64>> {
    let range = kernel.state.queue_ranges(topic)?.get(queue as usize).cloned()?;
    // Evicted messages have no index. A reader examines them all.
    Some(range.start.max(kernel.state.evicted_end(topic, QueueId(queue))).min(range.end)..range.end)
}

fn is_due(kernel: &Kernel, queue: Queue, slot: &Slot) -> bool {
    if let Some(at) = slot.retry_at {
        return at <= Instant::now();
    }
    let Some((index, range)) = slot.index.as_ref().zip(range_of(kernel, queue)) else { return true };
    index.is_damaged() || index.covered().end < range.end || index.can_release(range.start)
}

/// Returns whether the queue may have more messages to index.
fn step(kernel: &Kernel, queue: Queue, slot: &mut Slot, tail_max: usize) -> io::Result<bool> {
    let Some((topic, range)) = kernel.state.topic_by_id(queue.0).zip(range_of(kernel, queue)) else {
        return Ok(false);
    };
    // Compaction leaves the postings of the messages that it removes.
    let outgrown =
        |index: &SubjectIndex, first: u64| index.bytes() > REBUILD_FACTOR * first.max(tail_bytes(tail_max));
    let is_stale = topic.config.is_compacted()
        && slot.index.as_deref().zip(slot.first_bytes).is_some_and(|(index, first)| outgrown(index, first));
    let anchor_at = |offset| anchor_at(kernel, queue, offset);
    let index = match slot.index.take() {
        Some(index) if !index.is_damaged() && !is_stale => index,
        before => {
            let (from, anchor_at) = (slot.from.max(range.start), |at| anchor_at(at).filter(|_| !is_stale));
            let (index, was_damaged) = kernel.state.open_subject_index(queue, from, anchor_at)?;
            if was_damaged || before.is_some_and(|index| index.is_damaged()) {
                kernel.metrics.derived_state_damaged();
            }
            slot.first_bytes = None;
            Arc::new(index)
        }
    };
    let index = slot.index.insert(index);
    index.release(range.start)?;
    let has_more = index.tail_len() >= tail_max || extend(kernel, &topic, queue, index, range);
    if index.tail_len() >= tail_max {
        let needed = (index.bytes() + tail_bytes(tail_max)).min(MERGE_BYTES_MAX);
        if kernel.group.room_bytes().saturating_sub(kernel.settings.log_room_min_bytes) < needed {
            return Err(io::ErrorKind::StorageFull.into());
        }
        index.flush(anchor_at)?;
    }
    if !has_more {
        slot.first_bytes.get_or_insert(index.bytes());
    }
    Ok(has_more)
}

fn tail_bytes(postings: usize) -> u64 {
    12 * postings as u64
}

/// Adds the next messages. Returns whether it stopped only because a step is bounded.
fn extend(kernel: &Kernel, topic: &TopicView, queue: Queue, index: &SubjectIndex, range: Range<u64>) -> bool {
    let from = index.covered().end.max(range.start);
    let (entries, mut next) = entries(kernel, queue, from..range.end, STEP_MESSAGES);
    let (mut messages, mut bytes) = (Vec::with_capacity(entries.len()), 0);
    if entries.first().is_some_and(|(_, entry)| is_absent(kernel, entry.physical)) {
        return false;
    }
    for (offset, entry) in entries {
        if bytes >= STEP_BYTES {
            next = offset.get();
            break;
        }
        // Without a subject it matches every filter, so the reader that gets to it reports why it has none.
        let stored = read_record(kernel, entry).ok().flatten();
        bytes += message_bytes(kernel, entry);
        let subject = stored.and_then(|stored| subject_of(&topic.name, &stored.properties));
        messages.push(IndexedMessage { offset: offset.get(), subject });
    }
    // A damaged state may have left out entries.
    if kernel.state.damage().is_some() {
        return false;
    }
    index.append(&messages, next.max(from));
    next > from && next < range.end
}

/// A hash that tells the message at an offset from one that had this offset before a recovery.
fn anchor_at(kernel: &Kernel, queue: Queue, offset: u64) -> Option<u64> {
    let (_, entry) = entries(kernel, queue, offset..offset + 1, 1).0.pop()?;
    let stored = (!is_absent(kernel, entry.physical)).then(|| read_record(kernel, entry))?.ok()??;
    let parts = [stored.id.as_bytes(), &stored.body];
    Some(parts.into_iter().fold(entry.stored_at.get(), |seed, part| xxh3_64_with_seed(part, seed)))
}

/// Up to `max` messages that a consumer may get, and the offset after those that were examined.
pub(super) fn entries(
    kernel: &Kernel,
    (topic, queue): Queue,
    offsets: Range<u64>,
    max: u32,
) -> (Vec<(QueueOffset, IndexEntry)>, u64) {
    let (from, to) = (QueueOffset(offsets.start), QueueOffset(offsets.end));
    let read = kernel.state.read_queue(topic, QueueId(queue), from, to, max);
    (read.messages, read.next.get())
}
