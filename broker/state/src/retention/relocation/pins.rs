//! Chooses what leaves the oldest segments, from feature level 5 on. Every kind of queue can move.
//!
//! The log is released up to the segment at which the bytes released exceed the weighted bytes written by most.
//!
//! | A byte that is written weighs | For |
//! |---|---|
//! | 2 | a topic that is compacted or has a long retention, and every topic while space is short |
//! | 16 | any other topic, so its messages leave only segments that are nearly dead |
//!
//! Messages that expire soon anyway are not moved, and neither is more than the disk has room for.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{PhysicalOffset, QueueId};

use super::ReadLog;
use super::plan::{PlannedTopic, Planning, QueueStatus};
use crate::kernel::state::State;
use crate::names::TopicId;
use crate::retention::HasRetention;
use crate::retention::plans::CARRIED_PER_RELEASED_MAX;

pub(super) const NEARLY_DEAD_WEIGHT: u64 = 16;
/// A message expires soon within this time or, while there is enough space, within an eighth of its retention.
pub(super) const SOON_MS: u64 = 60_000;
const SOON_PART: u64 = 8;
/// While there is enough space, a group with more queues looks for a boundary only in some rounds.
const QUEUES_PER_ROUND: usize = 1_024;

/// A queue that needs a finished segment.
struct Pin {
    oldest: PhysicalOffset,
    topic: TopicId,
    queue: QueueId,
    has_references: bool,
    /// `None` if it is compacted or has a long retention.
    short_retention_ms: Option<u64>,
}

/// What it takes to release the log below some place.
#[derive(Default)]
struct Boundary {
    /// Each queue with the offset up to which it moves.
    ends: Vec<(TopicId, QueueId, u64)>,
    bytes: u64,
    weighted_bytes: u64,
    moves_expiring: bool,
}

impl<S: HasRetention> State<S> {
    /// Shows the queues that can be compacted. Returns those that are to move, each with the offset up to which.
    pub(super) fn pins_to_move(
        &self,
        planning: Planning,
        log: ReadLog<'_>,
        visit: impl FnMut(&QueueStatus),
    ) -> Vec<(TopicId, QueueId, u64)> {
        let segment_bytes = planning.segment_bytes;
        let segment_of = |at: PhysicalOffset| at.get() / segment_bytes * segment_bytes;
        let end = self.log_end();
        let waiting = self.applied_state().timers().lowest_retry();
        let last = segment_of(waiting.map_or(end, |(at, _)| at.min(end)));
        let pins = self.pins_below(PhysicalOffset(last), planning, visit);
        let rounds = if planning.is_short { 1 } else { (pins.len() / QUEUES_PER_ROUND + 1) as u64 };
        let Some(first) = pins.first().filter(|_| planning.round.is_multiple_of(rounds)) else {
            return Vec::new();
        };
        let start = segment_of(first.oldest);
        let (mut best, mut best_gain, mut place) = (Vec::new(), 0, start + segment_bytes);
        while place <= last {
            let weighted_max = last - start - best_gain;
            let Some(boundary) = self.boundary_at(PhysicalOffset(place), &pins, weighted_max, planning, log)
            else {
                break;
            };
            let gain = (place - start).saturating_sub(boundary.weighted_bytes);
            if gain > best_gain && !boundary.moves_expiring {
                (best, best_gain) = (boundary.ends, gain);
            }
            // A later boundary writes at least as much, so none before this one gains more.
            let promising = start + boundary.weighted_bytes + best_gain;
            let next = promising.max(place + (place - start) / 4);
            place = (segment_of(PhysicalOffset(next)) + segment_bytes).min(last.max(place + 1));
        }
        best
    }

    /// Oldest first.
    fn pins_below(
        &self,
        place: PhysicalOffset,
        planning: Planning,
        mut visit: impl FnMut(&QueueStatus),
    ) -> Vec<Pin> {
        let has_old_segments = self.retention_view().released_below < place;
        let (topics, long_from_ms) = self.planned_topics(planning.default_retention_ms, has_old_segments);
        let late = self.oldest_late_references();
        let mut pins = Vec::new();
        for of in topics.iter().filter(|of| of.is_lasting || has_old_segments) {
            let &PlannedTopic { id: topic, is_lasting, has_references, retention_ms, .. } = of;
            let short_retention_ms = (!is_lasting && retention_ms < long_from_ms).then_some(retention_ms);
            for (queue, _) in self.queues_with_messages(topic) {
                if let Some(status) = is_lasting.then(|| self.queue_status(topic, queue)).flatten() {
                    visit(&status);
                }
                let oldest = self.oldest_needed(topic, queue, &late).filter(|oldest| *oldest < place);
                pins.extend(oldest.map(|oldest| Pin {
                    oldest,
                    topic,
                    queue,
                    has_references,
                    short_retention_ms,
                }));
            }
        }
        pins.sort_by_key(|pin| pin.oldest);
        pins
    }

    /// `None` if its weighted bytes reach `weighted_max`, or the disk has no room for it.
    fn boundary_at(
        &self,
        place: PhysicalOffset,
        pins: &[Pin],
        weighted_max: u64,
        planning: Planning,
        log: ReadLog<'_>,
    ) -> Option<Boundary> {
        let reached_at =
            self.applied_state().kernel().references.marks.time_before(place).unwrap_or_default();
        let mut boundary = Boundary::default();
        for pin @ &Pin { topic, queue, .. } in pins.iter().take_while(|pin| pin.oldest < place) {
            let Some(status) = self.queue_status(topic, queue) else { continue };
            let is_cheap = planning.is_short || pin.short_retention_ms.is_none();
            let weight = if is_cheap { CARRIED_PER_RELEASED_MAX } else { NEARLY_DEAD_WEIGHT };
            let bytes_max = (weighted_max - boundary.weighted_bytes).div_ceil(weight);
            let Some(part) = self.part_below(&status, place, bytes_max) else { continue };
            let offsets = status.own_start()..part.end;
            let referenced = if pin.has_references {
                self.referenced_bytes((topic, queue), offsets, bytes_max, log)
            } else {
                0
            };
            let bytes = part.bytes.saturating_add(referenced);
            boundary.bytes = boundary.bytes.saturating_add(bytes);
            boundary.weighted_bytes = boundary.weighted_bytes.saturating_add(bytes.saturating_mul(weight));
            if boundary.weighted_bytes >= weighted_max || boundary.bytes > planning.kept_room_bytes {
                return None;
            }
            // The time of the boundary counts too. Otherwise some idle queue would always be about to expire.
            let newest = self.stored_at(topic, queue, part.end.saturating_sub(1)).unwrap_or_default();
            boundary.moves_expiring |= pin.expires_soon(newest.max(reached_at), planning);
            boundary.ends.push((topic, queue, part.end));
        }
        Some(boundary)
    }
}

impl Pin {
    fn expires_soon(&self, stored_at: UnixMillis, planning: Planning) -> bool {
        self.short_retention_ms.is_some_and(|retention_ms| {
            let soon_ms = if planning.is_short { SOON_MS } else { SOON_MS.max(retention_ms / SOON_PART) };
            stored_at.saturating_add_ms(retention_ms) <= planning.now.saturating_add_ms(soon_ms)
        })
    }
}
