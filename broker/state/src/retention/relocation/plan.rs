//! Chooses the queues to compact or to relocate.
//!
//! | A queue is compacted when | Why |
//! |---|---|
//! | its uncompacted part outside the head has 1 MiB, and half the size of the rest (at level 3: its size) | a pass writes at most three times what was produced |
//! | a message has waited for `max.compaction.lag.ms` | the topic asks for it |
//! | it has tombstones, and its last pass was `delete.retention.ms` ago | they are due |
//!
//! `min.cleanable.dirty.ratio` replaces that half.
//!
//! A pass spares the *head* of the queue, so that a consumer which is a little behind gets every message. A message
//! leaves the head after `segment.ms`, after half of `max.compaction.lag.ms`, or when `segment.bytes` follow it.
//!
//! While space is short, an eighth replaces that half, and there is no minimum.
//!
//! From feature level 5 on, [`pins`](crate::retention::relocation::pins) chooses the queues that move. Below it, queues are relocated when they
//! alone pin old segments, and at most one byte is written for two that are released. That applies to compacted topics,
//! to the audit log, and to those that keep messages at least twice as long as another topic or as the broker's
//! default, but never to lite, retry and dead-letter topics.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::MessageType;
use ledgermq_common::names::{DEAD_LETTER_TOPIC_PREFIX, RETRY_TOPIC_PREFIX};
use ledgermq_common::topic_config::{
    DELETE_RETENTION_MS, MAX_COMPACTION_LAG_MS, MIN_CLEANABLE_DIRTY_RATIO, MIN_COMPACTION_LAG_MS,
    SEGMENT_BYTES, SEGMENT_MS, TopicConfig,
};
use ledgermq_common::{PhysicalOffset, QueueId, features};

use super::ReadLog;
use super::sizes::Size;
use crate::index::consume_queue::QueueKey;
use crate::index::consume_queue::span::Span;
use crate::kernel::state::State;
use crate::message::address::is_kept;
use crate::message::relocated::PART_BYTES;
use crate::names::TopicId;
use crate::retention::HasRetention;
use crate::retention::plans::{CARRIED_PER_RELEASED_MAX, CARRY_OVERHEAD_BYTES};
use crate::storage::commands::seal::{Seal, SealQueues};
use crate::storage::kept::KeptQueue;
use crate::storage::reads::QueueBounds;
use crate::storage::relocations::{Passes, Relocation};

pub(super) const UNCOMPACTED_BYTES_MIN: u64 = 1 << 20;
/// While space is short, a queue is compacted when it has grown by this part.
const SHORT_GROWTH_PART: u64 = 8;
/// Of one command.
pub(super) const SEALS_MAX: usize = 16_384;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Planning {
    pub now: UnixMillis,
    pub default_retention_ms: u64,
    pub segment_bytes: u64,
    /// Where space is short, no message before this place in the log belongs to a head.
    pub heads_from: PhysicalOffset,
    /// The log has used most of the space that the disks have for it.
    pub is_short: bool,
    /// What further kept files may take of the leader's disk.
    pub kept_room_bytes: u64,
    /// Counts the plans.
    pub round: u64,
}

/// Why a queue is compacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Due {
    /// Its producers have written about as much as the pass will.
    Growth,
    /// A lag or a tombstone's retention has run out, however little was written.
    Deadline,
}

/// One queue at one moment.
pub(super) struct QueueStatus {
    pub(super) topic: TopicId,
    pub(super) queue: QueueId,
    /// They start after the evicted offsets.
    pub(super) bounds: QueueBounds,
    pub(super) has_evicted: bool,
    pub(super) is_returning: bool,
    pub(super) relocation: Relocation,
    pub(super) seal: Seal,
    pub(super) kept: Arc<KeptQueue>,
    pub(super) config: TopicConfig,
}

/// What a queue has below some place in the log.
pub(super) struct Pinning {
    pub(super) has_lane: bool,
    /// The end of the messages that were never relocated, or 0.
    pub(super) end: u64,
}

pub(super) struct PlannedTopic {
    pub(super) id: TopicId,
    /// It is compacted or holds the audit log, so it may pin the log whatever its retention is.
    pub(super) is_lasting: bool,
    /// It is a retry or dead-letter topic.
    pub(super) has_references: bool,
    /// It has no references and no lite topics, so it can move below feature level 5.
    is_plain: bool,
    pub(super) retention_ms: u64,
}

/// The oldest byte that each queue refers to late.
pub(super) type OldestLate = BTreeMap<(TopicId, u32), PhysicalOffset>;

impl QueueStatus {
    pub(super) fn tombstone_retention_ms(&self) -> u64 {
        self.config.number(&DELETE_RETENTION_MS).unwrap_or(u64::MAX)
    }

    /// Whether this replica has yet to carry out the seal.
    fn is_sealing(&self) -> bool {
        self.kept.end.max(self.bounds.start) < self.seal.end
            || self.kept.passes.clean_end().max(self.bounds.start) < self.seal.clean_end
    }

    /// The first offset that was never relocated.
    pub(super) fn own_start(&self) -> u64 {
        self.bounds.start.max(self.relocation.cursor).max(self.relocation.former_end).max(self.kept.end)
    }

    /// The part of `bytes` of the lane that has not expired.
    pub(super) fn unexpired(&self, bytes: u64) -> u64 {
        let Relocation { start, cursor, .. } = self.relocation;
        share(bytes, self.bounds.start..cursor, start..cursor)
    }
}

fn share(bytes: u64, part: Range<u64>, whole: Range<u64>) -> u64 {
    let [part, whole] = [part, whole].map(|range| u128::from(range.end.saturating_sub(range.start)));
    (u128::from(bytes) * part.min(whole)).checked_div(whole).unwrap_or(0) as u64
}

impl<S: HasRetention> State<S> {
    /// Seals the queues whose compaction is due, and those that pin old segments.
    pub fn seal_plan(&self, planning: Planning, log: ReadLog<'_>) -> Option<SealQueues> {
        self.trim_size_cache();
        let mut seals = BTreeMap::new();
        let compact = |status: &QueueStatus| {
            seals.extend(self.due_seal(status, planning).map(|seal| ((status.topic, status.queue), seal)));
        };
        let moves_any_pin = self.applied_state().kernel().feature_level() >= features::MOVED_PINS;
        let ends = if moves_any_pin {
            self.pins_to_move(planning, log, compact)
        } else {
            let (pinning, below) = self.survey(planning, compact);
            let end = |status: &QueueStatus| self.pinning(status, below).end.max(status.own_start());
            pinning.iter().map(|status| (status.topic, status.queue, end(status))).collect()
        };
        for (topic, queue, end) in ends {
            let Some(status) = self.queue_status(topic, queue) else { continue };
            if end > status.seal.end.max(status.bounds.start) {
                let seal = seals.entry((topic, queue)).or_insert(status.seal);
                seal.end = seal.end.max(end);
            }
        }
        (!seals.is_empty()).then(|| SealQueues { seals: seals.into_iter().take(SEALS_MAX).collect() })
    }

    /// Compacts the heads too, as an alternative to deleting other messages. `None` if that covers less than
    /// `bytes_min`.
    pub fn urgent_compaction(&self, planning: Planning, bytes_min: u64) -> Option<SealQueues> {
        let planning = Planning { heads_from: self.log_end(), is_short: true, ..planning };
        let (mut seals, mut bytes) = (Vec::new(), 0u64);
        let (topics, _) = self.planned_topics(planning.default_retention_ms, false);
        for topic in topics.iter().filter(|topic| topic.is_plain && topic.is_lasting) {
            for (queue, _) in self.queues_with_messages(topic.id) {
                let Some(status) = self.queue_status(topic.id, queue) else { continue };
                let Some(seal) = self.due_seal(&status, planning) else { continue };
                let uncompacted = status.seal.clean_end.max(status.bounds.start)..seal.clean_end;
                bytes =
                    bytes.saturating_add(self.measure_records(topic.id, queue, uncompacted, bytes_min).bytes);
                seals.push(((topic.id, queue), seal));
            }
        }
        seals.truncate(SEALS_MAX);
        (bytes >= bytes_min.max(1)).then_some(SealQueues { seals })
    }

    fn due_seal(&self, status: &QueueStatus, planning: Planning) -> Option<Seal> {
        let QueueStatus { bounds, relocation, seal, kept, .. } = status;
        if !status.config.is_compacted() || status.is_sealing() || status.has_evicted {
            return None;
        }
        let start = seal.clean_end.max(bounds.start);
        // What relocation has compacted, or has begun to, is taken over at once.
        let relocated_end = relocation.passes.clean_end().max(relocation.pass_end);
        let clean_bytes: u64 =
            kept.sections.iter().map(|section| section.bytes_within(bounds.start..start)).sum();
        let ratio = status.config.get(&MIN_CLEANABLE_DIRTY_RATIO).and_then(|ratio| ratio.parse::<f64>().ok());
        let due_bytes =
            ratio.map_or(clean_bytes / 2, |ratio| (clean_bytes as f64 * ratio / (1.0 - ratio)) as u64);
        let due_bytes = match planning.is_short {
            true => due_bytes.min(clean_bytes / SHORT_GROWTH_PART).max(1),
            false => due_bytes.max(UNCOMPACTED_BYTES_MIN),
        };
        let clean = (&kept.passes, due_bytes, kept.first_tombstone.is_some());
        if relocated_end <= start && self.compaction_due(status, clean, planning).is_none() {
            return None;
        }
        let clean_end = self.compactable_end(status, start.max(relocated_end), planning);
        let matured = self.tombstones_end(status, &kept.passes, planning.now);
        let next = Seal {
            end: seal.end.max(clean_end),
            clean_end,
            tombstones_end: seal.tombstones_end.max(matured),
        };
        (next != *seal).then_some(next)
    }

    /// Shows the queues that can be compacted or moved. Returns those that are worth moving, and the place in the log
    /// below which they are to leave nothing.
    pub(super) fn survey(
        &self,
        planning: Planning,
        mut visit: impl FnMut(&QueueStatus),
    ) -> (Vec<QueueStatus>, PhysicalOffset) {
        let Planning { default_retention_ms, segment_bytes, .. } = planning;
        let (topics, relocated_from_ms) = self.planned_topics(default_retention_ms, false);
        let is_movable = |topic: &PlannedTopic| {
            topic.is_plain && (topic.is_lasting || topic.retention_ms >= relocated_from_ms)
        };
        let (end, applied) = (self.log_end(), self.applied_state());
        if !applied.storage().has_relocations() && !topics.iter().any(is_movable) {
            return (Vec::new(), PhysicalOffset(0));
        }
        let waiting = applied.timers().lowest_retry();
        let mut fixed = waiting.map_or(end, |(at, _)| at.min(end));
        drop(applied);

        let (late, mut movable) = (self.oldest_late_references(), Vec::new());
        for topic in &topics {
            for (queue, _) in self.queues_with_messages(topic.id) {
                let Some(status) = self.queue_status(topic.id, queue) else { continue };
                if topic.is_plain {
                    visit(&status);
                }
                let Some(oldest) = self.oldest_needed(topic.id, queue, &late) else { continue };
                if is_movable(topic) {
                    let unstable =
                        self.first_span(topic.id, queue, status.bounds.stable_end..status.bounds.end);
                    fixed = unstable.map_or(fixed, |span| span.physical.min(fixed));
                    movable.push((oldest, status));
                } else {
                    fixed = fixed.min(oldest);
                }
            }
        }
        let segment_of = |at: PhysicalOffset| at.get() / segment_bytes * segment_bytes;
        let below = PhysicalOffset(segment_of(fixed));
        movable.retain(|(oldest, _)| *oldest < below);
        movable.sort_by_key(|(oldest, _)| *oldest);
        // Each further run of queues must pay for itself, so a large queue neither holds back a small one before it
        // nor is relocated for the segments that the small one releases.
        let mut released_end = movable.first().map_or(0, |(oldest, _)| segment_of(*oldest));
        let (mut chosen, mut cost) = (0, 0u64);
        for (index, (_, status)) in movable.iter().enumerate() {
            let cost_max = (below.get() - released_end) / CARRIED_PER_RELEASED_MAX;
            cost = cost.saturating_add(self.cost(status, below, cost_max).bytes);
            let end = movable.get(index + 1).map_or(below.get(), |(oldest, _)| segment_of(*oldest));
            if cost <= (end - released_end) / CARRIED_PER_RELEASED_MAX {
                (chosen, cost, released_end) = (index + 1, 0, end);
            } else if cost > cost_max {
                break;
            }
        }
        (movable.into_iter().take(chosen).map(|(_, status)| status).collect(), below)
    }

    pub(super) fn oldest_late_references(&self) -> OldestLate {
        self.applied_state().kernel().references.late.oldest_of_queues().collect()
    }

    /// The oldest byte of the log that a queue needs.
    pub(crate) fn oldest_needed(
        &self,
        topic: TopicId,
        queue: QueueId,
        late: &OldestLate,
    ) -> Option<PhysicalOffset> {
        let firsts = self.first_spans(topic, queue).map(|(_, span)| span.physical);
        firsts.chain(late.get(&(topic, queue.get())).copied()).min()
    }

    /// The topics with messages, and the shortest retention that is long. Unless it `wants_all`, it lists none if no
    /// topic has settings of its own.
    pub(super) fn planned_topics(
        &self,
        default_retention_ms: u64,
        wants_all: bool,
    ) -> (Vec<PlannedTopic>, u64) {
        let applied = self.applied_state();
        let is_uniform = applied.kernel().retention.of_topics.is_empty()
            && applied.kernel().configs.topics.is_empty()
            && applied.kernel().retention.for_sessions.is_empty();
        if applied.kernel().feature_level() < features::COMPACTION
            || (is_uniform && !wants_all && !applied.storage().has_relocations())
        {
            return (Vec::new(), u64::MAX);
        }
        drop(applied);
        // 0 means for ever.
        let finite = |ms: u64| (ms > 0).then_some(ms);
        let (mut shortest, mut has_compacted) = (finite(default_retention_ms), false);
        let topics = self.select_topics(|applied, id, topic| {
            let retention_ms = finite(applied.kernel().retention_of(id, default_retention_ms).retention_ms);
            let is_audit = applied.access().is_audit_topic(id);
            shortest = shortest.into_iter().chain(retention_ms.filter(|_| !is_audit)).min();
            let is_lite = topic.settings.message_type == MessageType::Lite;
            if !is_lite && topic.queues.iter().all(|range| range.min == range.max) {
                return None;
            }
            let has_references =
                [RETRY_TOPIC_PREFIX, DEAD_LETTER_TOPIC_PREFIX].iter().any(|of| topic.name.starts_with(of));
            let (is_plain, retention_ms) =
                (!is_lite && !has_references, retention_ms.unwrap_or(u64::MAX - 1));
            let is_compacted = is_plain && applied.kernel().topic_config(id).is_compacted();
            has_compacted |= is_compacted;
            Some(PlannedTopic {
                id,
                is_lasting: is_compacted || is_audit,
                has_references,
                is_plain,
                retention_ms,
            })
        });
        let without_shortest = u64::MAX - u64::from(has_compacted);
        (topics, shortest.map_or(without_shortest, |ms| ms.saturating_mul(2).min(u64::MAX - 1)))
    }

    pub(super) fn queue_status(&self, topic: TopicId, queue: QueueId) -> Option<QueueStatus> {
        let applied = self.applied_state();
        let relocation = applied.storage().relocation_of((topic, queue.get())).cloned().unwrap_or_default();
        let (bounds, config) = (
            applied.storage().queue_bounds(applied.kernel(), applied.batches(), topic, queue)?,
            applied.kernel().topic_config(topic),
        );
        let (seal, kept) = (
            applied.storage().seal_of((topic, queue.get())),
            applied.storage().kept_files().queue((topic, queue.get())),
        );
        let evicted = applied.storage().evicted();
        let evicted_end = evicted.end((topic, queue.get()));
        Some(QueueStatus {
            topic,
            queue,
            bounds: QueueBounds { start: bounds.start.max(evicted_end), ..bounds },
            has_evicted: evicted_end > 0,
            is_returning: evicted.is_returning((topic, queue.get())),
            relocation,
            seal,
            kept: kept.cloned().unwrap_or_default(),
            config,
        })
    }

    /// Tombstones below this offset may be removed.
    pub(super) fn tombstones_end(&self, status: &QueueStatus, passes: &Passes, now: UnixMillis) -> u64 {
        passes.tombstones_end(now, self.with_pauses_ms(now, status.tombstone_retention_ms()))
    }

    /// The offset up to which a pass may go, if the queue is compacted up to `start`.
    pub(super) fn compactable_end(&self, status: &QueueStatus, start: u64, planning: Planning) -> u64 {
        let QueueStatus { topic, queue, bounds, .. } = *status;
        let setting = |setting| status.config.number(setting).unwrap_or(u64::MAX);
        let end_of = |is_before: &dyn Fn(&Span) -> bool| match self.first_span(topic, queue, start..u64::MAX)
        {
            Some(first) if !is_before(&first) => start,
            _ => self.bisect(topic, queue, start..bounds.stable_end, is_before),
        };
        let older_than =
            |ms: u64| end_of(&|span| ms == 0 || span.stored_at.saturating_add_ms(ms) < planning.now);
        let old_end = older_than(self.with_pauses_ms(planning.now, setting(&MIN_COMPACTION_LAG_MS)));
        let heads_from = planning.heads_from;
        let by_space =
            end_of(&|span| span.physical < heads_from || (is_kept(span.physical) && heads_from.get() > 0));
        let by_age = older_than(setting(&SEGMENT_MS).min(setting(&MAX_COMPACTION_LAG_MS) / 2));
        let by_size = end_of(&|span| self.has_bytes(status, span.end()..bounds.end, setting(&SEGMENT_BYTES)));
        old_end.min(by_age.max(by_size).max(by_space))
    }

    /// `due_bytes` of uncompacted messages make it due, and so do the tombstones that `passes` have left.
    pub(super) fn compaction_due(
        &self,
        status: &QueueStatus,
        (passes, due_bytes, has_tombstones): (&Passes, u64, bool),
        planning: Planning,
    ) -> Option<Due> {
        let QueueStatus { topic, queue, bounds, config, .. } = status;
        if !config.is_compacted() {
            return None;
        }
        let start = passes.clean_end().max(bounds.start);
        let end = self.compactable_end(status, start, planning);
        if self.has_bytes(status, start..end, due_bytes) {
            return Some(Due::Growth);
        }
        let matured = self.tombstones_end(status, passes, planning.now);
        let lag_ms = config.number(&MAX_COMPACTION_LAG_MS).unwrap_or(u64::MAX);
        let is_late = |first: Span| first.stored_at.saturating_add_ms(lag_ms) <= planning.now;
        let has_due_tombstones = has_tombstones && matured == start && start > bounds.start;
        (has_due_tombstones || self.first_span(*topic, *queue, start..end).is_some_and(is_late))
            .then_some(Due::Deadline)
    }

    pub(super) fn pinning(&self, status: &QueueStatus, below: PhysicalOffset) -> Pinning {
        let QueueStatus { topic, queue, .. } = *status;
        let (mut has_lane, mut has_own) = (false, false);
        for (part, _) in self.first_spans(topic, queue).filter(|(_, span)| span.physical < below) {
            *(if part.key.is_lane() { &mut has_lane } else { &mut has_own }) = true;
        }
        let applied = self.applied_state();
        let late_end = applied.kernel().references.late.end_below(topic, queue.get(), below);
        // A message that became visible after this time was stored above `below`, or is a late reference.
        let passed_at = applied
            .kernel()
            .references
            .marks
            .marks
            .iter()
            .find(|(at, _)| *at >= below)
            .map(|&(_, time)| time);
        let QueueBounds { stable_end, end, .. } = status.bounds;
        let movable_end =
            if applied.kernel().feature_level() >= features::MOVED_PINS { end } else { stable_end };
        drop(applied);
        let own_end = has_own.then(|| {
            let end = passed_at.and_then(|time| self.offset_at(topic, queue, time.saturating_add_ms(1)));
            end.map_or(u64::MAX, |end| end.get())
        });
        Pinning { has_lane, end: own_end.unwrap_or(0).max(late_end).min(movable_end) }
    }

    /// What has to be written so that nothing of the queue remains below `below`. It may stop beyond `bytes_max`.
    pub(super) fn cost(&self, status: &QueueStatus, below: PhysicalOffset, bytes_max: u64) -> Size {
        let Pinning { has_lane, end } = self.pinning(status, below);
        let (lane, bytes) = (QueueKey::of_lane(status.relocation.lane), status.relocation.bytes);
        // Each span of a lane takes room in a command beside its record.
        let spans = || {
            let count = self.applied_state().kernel().index.count_spans(lane);
            count()
        };
        let lane = if has_lane { status.unexpired(bytes + (spans() * PART_BYTES) as u64) } else { 0 };
        let own = self.measure_records(status.topic, status.queue, status.own_start()..end, bytes_max);
        Size { bytes: CARRY_OVERHEAD_BYTES + lane + own.bytes, ..own }
    }

    /// Whether offsets that were never compacted have at least that many bytes.
    fn has_bytes(&self, status: &QueueStatus, offsets: Range<u64>, bytes: u64) -> bool {
        self.measure_records(status.topic, status.queue, offsets, bytes).bytes >= bytes
    }
}
