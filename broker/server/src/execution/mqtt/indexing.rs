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
use ledgermq_state::{IndexEntry, IndexedMessage, SubjectIndex, TopicId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::HostedGroup;
use crate::execution::records::{is_absent, message_bytes, read_record};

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
}

impl SubjectIndexes {
    /// The index for a read of these offsets. It is started if it is missing, and extended if it is behind.
    pub(super) fn for_read(&self, queue: Queue, offsets: Range<u64>) -> Option<Arc<SubjectIndex>> {
        let mut queues = self.queues.lock();
        if offsets.end.saturating_sub(offsets.start) > OFFSETS_WITHOUT_INDEX {
            let used_at = Instant::now();
            queues.entry(queue).or_insert(Slot { from: offsets.start, used_at, index: None }).used_at =
                used_at;
        }
        let index = queues.get(&queue)?.index.clone();
        drop(queues);
        if index.as_ref().is_none_or(|index| index.covered().end < offsets.end) {
            self.has_work.notify_one();
        }
        index
    }
}

/// Runs for as long as the broker group is open, and takes at most half of a core.
pub async fn index_subjects(hosted: Weak<HostedGroup>) {
    let mut listed: Option<Vec<Queue>> = None;
    while let Some(hosted) = hosted.upgrade() {
        let (began, slots) = (Instant::now(), choose_queues(&hosted));
        let (queues, has_work) =
            (Vec::from_iter(slots.keys().copied()), Arc::clone(&hosted.devices.indexes.has_work));
        let is_changed = listed.as_ref() != Some(&queues);
        let mut outcome = Ok(false);
        if is_changed || slots.iter().any(|(queue, slot)| is_due(&hosted, *queue, slot)) {
            let (shared, queues) = (Arc::clone(&hosted), queues.clone());
            let work = move || {
                if is_changed {
                    shared.state.retain_subject_indexes(&queues)?;
                }
                // One queue that fails must not stop the others.
                let steps = slots.into_iter().map(|(queue, slot)| step(&shared, queue, slot, queues.len()));
                Vec::from_iter(steps).into_iter().try_fold(false, |any, step| step.map(|more| any || more))
            };
            let Ok(worked) = hosted.beside.run(work).await else { return };
            outcome = worked;
        }
        let group = hosted.name.clone();
        drop(hosted);
        listed = outcome.is_ok().then_some(queues);
        match outcome {
            Ok(has_more) => {
                if began.elapsed() >= Duration::from_millis(1) || has_more {
                    sleep(began.elapsed()).await;
                }
                if !has_more {
                    // The timeout is the normal case.
                    let _ = timeout(INTERVAL, has_work.notified()).await;
                }
            }
            Err(error) => {
                tracing::warn!(%group, %error, "cannot write a subject index; MQTT sessions resume slowly until a retry succeeds");
                sleep(RETRY_AFTER).await;
            }
        }
    }
}

fn choose_queues(hosted: &HostedGroup) -> BTreeMap<Queue, Slot> {
    let (state, now) = (&hosted.state, Instant::now());
    let names =
        state.retention_for_sessions().into_keys().chain(state.retention_wanted_by_sessions().into_keys());
    let topics = Vec::from_iter(names.filter_map(|name| Some(state.topic(&name)?.id)));
    let mut queues = hosted.devices.indexes.queues.lock();
    for topic in topics {
        for (queue, range) in (0..).zip(state.queue_ranges(topic).unwrap_or_default()) {
            let whole = Slot { from: range.start, used_at: now, index: None };
            let slot = queues.entry((topic, queue)).or_insert_with(|| whole.clone());
            *slot = if slot.from > range.start { whole } else { Slot { used_at: now, ..slot.clone() } };
        }
    }
    queues.retain(|queue, slot| now - slot.used_at < UNUSED_MAX && range_of(hosted, *queue).is_some());
    queues.clone()
}

fn range_of(hosted: &HostedGroup, (topic, queue): Queue) -> Option<Range<u64>> {
    hosted.state.queue_ranges(topic)?.get(queue as usize).cloned()
}

fn is_due(hosted: &HostedGroup, queue: Queue, slot: &Slot) -> bool {
    let Some((index, range)) = slot.index.as_ref().zip(range_of(hosted, queue)) else { return true };
    index.is_damaged() || index.covered().end < range.end || index.has_run_below(range.start)
}

/// Returns whether the queue may have more messages to index.
fn step(hosted: &HostedGroup, queue: Queue, slot: Slot, queues: usize) -> io::Result<bool> {
    let Some((topic, range)) = hosted.state.topic_by_id(queue.0).zip(range_of(hosted, queue)) else {
        return Ok(false);
    };
    let anchor_at = |offset| anchor_at(hosted, queue, offset);
    let index = match slot.index {
        Some(index) if !index.is_damaged() => index,
        before => {
            let (index, was_damaged) =
                hosted.state.open_subject_index(queue, slot.from.max(range.start), anchor_at)?;
            if was_damaged || before.is_some() {
                hosted.metrics.derived_state_damaged();
            }
            let index = Arc::new(index);
            let mut slots = hosted.devices.indexes.queues.lock();
            slots.entry(queue).and_modify(|slot| slot.index = Some(Arc::clone(&index)));
            index
        }
    };
    index.release(range.start)?;
    let tail_max = hosted.settings.entry_limits.subject_postings * FULL_TAILS / queues.max(FULL_TAILS);
    if index.tail_len() >= tail_max {
        index.flush(anchor_at)?;
    }
    let from = index.covered().end.max(range.start);
    let (entries, mut next) = entries(hosted, queue, from..range.end, STEP_MESSAGES);
    let (mut messages, mut bytes) = (Vec::with_capacity(entries.len()), 0);
    if entries.first().is_some_and(|(_, entry)| is_absent(hosted, entry.physical)) {
        return Ok(false);
    }
    for (offset, entry) in entries {
        if bytes >= STEP_BYTES {
            next = offset.get();
            break;
        }
        // Without a subject it matches every filter, so the reader that gets to it reports why it has none.
        let stored = read_record(hosted, entry).ok().flatten();
        bytes += message_bytes(hosted, entry);
        let subject = stored.and_then(|stored| subject_of(&topic.name, &stored.properties));
        messages.push(IndexedMessage { offset: offset.get(), subject });
    }
    // A damaged state may have left out entries.
    if hosted.state.damage().is_some() {
        return Ok(false);
    }
    index.append(&messages, next.max(from));
    Ok(next > from && (next < range.end || index.tail_len() >= tail_max))
}

/// A hash that tells the message at an offset from one that had this offset before a recovery.
fn anchor_at(hosted: &HostedGroup, queue: Queue, offset: u64) -> Option<u64> {
    let (_, entry) = entries(hosted, queue, offset..offset + 1, 1).0.pop()?;
    let stored = (!is_absent(hosted, entry.physical)).then(|| read_record(hosted, entry))?.ok()??;
    let parts = [stored.id.as_bytes(), &stored.body];
    Some(parts.into_iter().fold(entry.stored_at.get(), |seed, part| xxh3_64_with_seed(part, seed)))
}

/// Up to `max` messages that a consumer may get, and the offset after those that were examined.
pub(super) fn entries(
    hosted: &HostedGroup,
    (topic, queue): Queue,
    offsets: Range<u64>,
    max: u32,
) -> (Vec<(QueueOffset, IndexEntry)>, u64) {
    let (from, to) = (QueueOffset(offsets.start), QueueOffset(offsets.end));
    let read = hosted.state.read_queue(topic, QueueId(queue), from, to, max);
    (read.messages, read.next.get())
}
