//! A digest of everything a client can observe, to compare replicas. Replicas that applied the same
//! entries have the same digest, whether they got there by applying, from a checkpoint or from a
//! snapshot; where their index is divided into runs and tails does not show in it.

use std::ops::Range;

use bytes::BytesMut;
use ledgermq_common::QueueId;
use xxhash_rust::xxh3::Xxh3;

use super::BrokerState;
use super::records::RecordValue;
use super::snapshot::Captured;
use crate::encoding::record_keys::TimerKey;
use crate::index::consume_queue::QueueKey;
use crate::index::consume_queue::span::SpanContent;
use crate::index::runs::sorted::Entry as _;
use crate::kernel::scalars::Scalars;
use crate::kernel::window_files::put_id;
use crate::names::TopicId;
use crate::storage::evicted::object::ObjectStatus;
use crate::storage::reads::Isolation;

/// Index entries read at a time.
const STRETCH: u64 = 4096;

/// Five parts, so that a difference says where to look.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct StateDigest {
    /// Topics, queues, consumer groups, progress and leases, log time, numbers given out.
    pub records: u64,
    /// The message-id window.
    pub window: u64,
    /// The ConsumeQueues.
    pub index: u64,
    /// Delayed messages that wait.
    pub timers: u64,
    /// The key index. Entries of a deleted topic and of records that are released do not count: when
    /// they are forgotten depends on the checkpoints of a replica.
    pub keys: u64,
}

impl std::fmt::Display for StateDigest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{:016x}-{:016x}-{:016x}-{:016x}-{:016x}",
            self.records, self.window, self.index, self.timers, self.keys
        )
    }
}

impl BrokerState {
    /// Reads the whole state; for checks, not for every day.
    pub fn state_digest(&self) -> StateDigest {
        let mut captured = self.capture();
        StateDigest {
            records: records(&mut captured),
            window: window(&captured),
            index: self.index_digest(),
            timers: timers(&captured),
            keys: keys(&captured),
        }
    }

    fn index_digest(&self) -> u64 {
        let mut hash = Xxh3::new();
        for topic in self.topics_with_messages() {
            let ranges = self.queue_ranges(topic).unwrap_or_default();
            let lite = self.lite_ranges(topic);
            for (queue, range) in (0u32..).zip(ranges).chain(lite) {
                self.hash_queue(topic, QueueId(queue), range, &mut hash);
            }
        }
        hash.digest()
    }

    /// A queue of consecutive single records has the same digest as in releases without spans.
    fn hash_queue(&self, topic: TopicId, queue: QueueId, range: Range<u64>, hash: &mut Xxh3) {
        // Where the sealed messages are depends on the replica.
        let sealed_end = self.applied_state().storage.seal_of((topic, queue.get())).end;
        let (mut at, mut encoded) = (range.start.max(sealed_end), Vec::new());
        while at < range.end {
            let end = range.end.min(at.saturating_add(STRETCH));
            let spans: Vec<_> = self.spans_within(topic, queue, at..end, Isolation::Uncommitted).collect();
            hash.update(&QueueKey::new(topic, queue).get().to_le_bytes());
            hash.update(&at.to_le_bytes());
            hash.update(&(spans.len() as u64).to_le_bytes());
            for (expected, span) in (at..).zip(&spans) {
                hash.update(&span.physical.get().to_le_bytes());
                hash.update(&span.record_bytes.to_le_bytes());
                hash.update(&span.tag_code.to_le_bytes());
                hash.update(&span.stored_at.get().to_le_bytes());
                if span.content != SpanContent::Single || span.first != expected {
                    encoded.clear();
                    span.put(0, &mut encoded);
                    hash.update(&encoded);
                }
            }
            at = self.first_span(topic, queue, end..range.end).map_or(range.end, |span| span.first);
        }
    }
}

fn records(captured: &mut Captured) -> u64 {
    let mut hash = Xxh3::new();
    let mut scalars = BytesMut::new();
    // Not which entry came last: a snapshot stands for entries that are no commands, too.
    Scalars { applied: None, ..captured.scalars }.put(&mut scalars);
    hash.update(&scalars);
    for (key, value) in captured.take_records().filter(|(_, value)| !differs_between_replicas(value)) {
        hash.update(&key.encode());
        hash.update(&value.encode());
    }
    hash.digest()
}

fn differs_between_replicas(record: &RecordValue) -> bool {
    match record {
        RecordValue::PendingSeal(_) => true,
        RecordValue::EvictedObject(object) => object.status == ObjectStatus::Returning,
        _ => false,
    }
}

fn keys(captured: &Captured) -> u64 {
    let mut hash = Xxh3::new();
    let mut bytes = BytesMut::new();
    for entry in captured.keys.sorted(|topic| captured.topics.has(topic), captured.released_below) {
        bytes.clear();
        entry.put(&mut bytes);
        hash.update(&bytes);
    }
    hash.digest()
}

fn timers(captured: &Captured) -> u64 {
    let mut hash = Xxh3::new();
    let mut bytes = BytesMut::new();
    for timer in captured.timers.after(TimerKey::default()) {
        bytes.clear();
        timer.put(&mut bytes);
        hash.update(&bytes);
    }
    hash.digest()
}

fn window(captured: &Captured) -> u64 {
    let mut hash = Xxh3::new();
    let mut id = BytesMut::new();
    for entry in captured.window.iter() {
        id.clear();
        put_id(&mut id, entry);
        hash.update(&id);
    }
    hash.digest()
}
