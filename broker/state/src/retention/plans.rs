//! What a leader works out before it proposes the commands of retention, and what anybody may ask.
//!
//! Everything here is read from the applied state, a piece at a time and mostly without its lock. A
//! plan may be old when its command is applied: apply checks what could have changed, and an edge
//! that was right once stays right (see [`applied::retention`](crate::kernel::references)).
//!
//! | Bound | Value |
//! |---|---|
//! | queues in one `ExpireMessages` | [`QUEUES_PER_ENTRY_MAX`] |
//! | owed records looked at for one carry plan, those that lie lowest | [`OWED_MAX`] |
//! | bytes carried per byte released | 1/2, [`CARRIED_PER_RELEASED_MAX`] |

use std::collections::BinaryHeap;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{PhysicalOffset, QueueId};

use super::HasRetention;
use super::commands::ExpireMessages;
use crate::index::consume_queue::span::IndexEntry;
use crate::kernel::commands::retention::ExpiryCause;
use crate::kernel::references::{Owed, OwedRecord, STRETCH_BYTES};
use crate::kernel::state::State;
use crate::names::TopicId;

pub const QUEUES_PER_ENTRY_MAX: usize = 4_096;
const OWED_MAX: usize = 65_536;
/// One byte is carried for at least so many that are released.
pub(super) const CARRIED_PER_RELEASED_MAX: u64 = 2;
/// What a carried record costs in the log beside itself.
pub(super) const CARRY_OVERHEAD_BYTES: u64 = 64;

/// Who refers to the oldest byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pinned {
    /// A message its topic retains.
    Message(TopicId),
    /// A message that became visible long after it was stored, that of a dead letter, or one that waits for
    /// its next attempt.
    LateMessage(TopicId),
    UndecidedHalf,
    PendingTimer,
}

/// The oldest byte that is referred to, by kind of reference; `None` where there is none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogPins {
    pub message: Option<(PhysicalOffset, TopicId)>,
    pub late: Option<(PhysicalOffset, TopicId)>,
    pub half: Option<PhysicalOffset>,
    pub timer: Option<PhysicalOffset>,
    /// Where the last command applied starts.
    pub end: PhysicalOffset,
}

/// Records to be stored once more at the end of the log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CarryPlan {
    /// In the order of the log: what, of which topic, and where it lies.
    pub records: Vec<(Owed, TopicId, IndexEntry)>,
    pub bytes: u64,
    /// What may be released once they are carried.
    pub frees_below: PhysicalOffset,
}

impl LogPins {
    /// What pins the log, apart from what can be carried.
    pub fn without_owed(&self) -> PhysicalOffset {
        let fixed = [self.message.map(|pin| pin.0), self.late.map(|pin| pin.0)];
        floor(fixed.into_iter().flatten().fold(self.end, PhysicalOffset::min))
    }

    /// Nothing below is referred to.
    pub fn edge(&self) -> PhysicalOffset {
        let owed = [self.half, self.timer].into_iter().flatten().min();
        owed.map_or(self.without_owed(), |owed| owed.min(self.without_owed()))
    }

    /// As the edge, and to the byte where nobody holds it. By stretches an idle log comes to rest; a full
    /// one stands still, and what was taken of its last stretch, a snapshot, would never be below.
    pub fn edge_of_full_log(&self) -> PhysicalOffset {
        if self.holder().is_none() { self.end } else { self.edge() }
    }

    /// Who holds the edge; `None` while nobody does.
    pub fn holder(&self) -> Option<Pinned> {
        let holders = [
            self.message.map(|(at, topic)| (at, Pinned::Message(topic))),
            self.late.map(|(at, topic)| (at, Pinned::LateMessage(topic))),
            self.half.map(|at| (at, Pinned::UndecidedHalf)),
            self.timer.map(|at| (at, Pinned::PendingTimer)),
        ];
        holders.into_iter().flatten().min().map(|(_, holder)| holder)
    }
}

impl<S: HasRetention> State<S> {
    /// Which messages their topics keep no longer at `now`. With `log_bytes_max` also what was visible
    /// before the log had its last so many bytes.
    pub fn expiry_plan(
        &self,
        now: UnixMillis,
        default_retention_ms: u64,
        log_bytes_max: Option<u64>,
    ) -> Vec<ExpireMessages> {
        let cutoff = |age_ms| UnixMillis(now.get().saturating_sub(age_ms));
        self.expiry_plan_by(&cutoff, default_retention_ms, log_bytes_max)
    }

    /// As [`Self::expiry_plan`]. `cutoff` returns the store time of a message with the given age in ms.
    pub fn expiry_plan_by(
        &self,
        cutoff: &dyn Fn(u64) -> UnixMillis,
        default_retention_ms: u64,
        log_bytes_max: Option<u64>,
    ) -> Vec<ExpireMessages> {
        let by_size = log_bytes_max.and_then(|bytes| self.visible_before_the_last(bytes));
        let mut plans = Vec::new();
        for topic in self.topics_with_messages() {
            // The last message of each key outlasts any age and any size of the log.
            if !self.applied_state().kernel().topic_config(topic).deletes_by_age() {
                continue;
            }
            let retention = self.topic_retention(topic, default_retention_ms);
            let by_time = (retention.retention_ms > 0).then(|| cutoff(retention.retention_ms));
            let by_size = by_size.filter(|_| {
                let applied = self.applied_state();
                applied.access().expires_by_size(applied.kernel(), topic)
            });
            let (stored_before, cause) = match (by_time, by_size) {
                (None, None) => continue,
                (Some(time), size) if size.is_none_or(|size| size <= time) => (time, ExpiryCause::Time),
                (_, Some(size)) => (size, ExpiryCause::Size),
                (Some(time), None) => (time, ExpiryCause::Time),
            };
            let mut queues = self.queues_to_expire(topic, stored_before).into_iter().peekable();
            while queues.peek().is_some() {
                let queues: Vec<_> = queues.by_ref().take(QUEUES_PER_ENTRY_MAX).collect();
                plans.push(ExpireMessages { topic, stored_before, cause, retention, queues });
            }
        }
        plans
    }

    /// Queues with messages that became visible before, and their new minimums.
    fn queues_to_expire(&self, topic: TopicId, stored_before: UnixMillis) -> Vec<(QueueId, u64)> {
        self.queues_with_messages(topic)
            .into_iter()
            .filter_map(|(queue, range)| {
                if self.first_span(topic, queue, range.clone())?.stored_at >= stored_before {
                    return None;
                }
                let min = self.offset_at(topic, queue, stored_before)?;
                (min.get() > range.start).then_some((queue, min.get()))
            })
            .collect()
    }

    fn visible_before_the_last(&self, log_bytes: u64) -> Option<UnixMillis> {
        let from = self.log_end().get().checked_sub(log_bytes)?;
        self.applied_state().kernel().references.marks.time_before(PhysicalOffset(from))
    }

    /// How far expiry by size must go for the edge to reach `edge`: expiry moves by time marks, and the edge by
    /// stretches. `None` if the log ends too soon after it.
    pub fn expiry_reaching(&self, edge: PhysicalOffset) -> Option<PhysicalOffset> {
        let applied = self.applied_state();
        let mut marks = applied.kernel().references.marks.marks.iter();
        let (_, reached) = marks.find(|(at, _)| floor(*at) >= edge)?;
        marks.find(|(_, time)| time > reached).map(|(at, _)| *at)
    }

    /// Fails if this replica refers to a stretch below `below`, whatever a leader has released.
    pub(crate) fn check_pins(&self, below: PhysicalOffset) -> std::io::Result<()> {
        let pins = LogPins { end: below, ..self.log_pins() };
        self.damage.check()?;
        let Some(holder) = pins.holder().filter(|_| pins.edge() < floor(below)) else { return Ok(()) };
        Err(std::io::Error::other(format!(
            "a leader released the log below offset {below}, but this replica refers to offset {} ({holder:?}) and \
             keeps its segments; check the disks of the other replicas",
            pins.edge()
        )))
    }

    /// What pins the log. Reads the first entry of every queue and every pending timer.
    pub fn log_pins(&self) -> LogPins {
        // What is referred to when this ends was referred to, or was the end of the log, now.
        let end = self.log_end();
        let mut pins = LogPins { end, ..LogPins::default() };
        // In this order, because references go this way: what is owed becomes visible, and what is
        // visible becomes a dead letter. The other way round one that moves would be met nowhere.
        self.visit_owed(|record| {
            let oldest = match record.owed {
                Owed::Half(_) => &mut pins.half,
                Owed::Timer(..) => &mut pins.timer,
            };
            if oldest.is_none_or(|oldest| record.place < oldest) {
                *oldest = Some(record.place);
            }
        });
        for topic in self.topics_with_messages() {
            for (queue, _) in self.queues_with_messages(topic) {
                // If the queue has advanced meanwhile, it refers to later bytes or to late references.
                for (_, first) in self.first_spans(topic, queue) {
                    let at = floor(first.physical);
                    if pins.message.is_none_or(|(oldest, _)| at < oldest) {
                        pins.message = Some((at, topic));
                    }
                }
            }
        }
        pins.late = self.applied_state().oldest_reference();
        pins
    }

    /// Which owed records are to be carried so that whole segments become free.
    ///
    /// Taken is the longest stretch, from the oldest owed record to the start of a segment, of which
    /// what is owed is at most half. If there is none, what is owed is more than half of all that
    /// would be released, and stays where it is: the log is then at most twice what is owed and
    /// retained.
    pub fn carry_plan(&self, pins: &LogPins, segment_bytes: u64, bytes_max: u64) -> CarryPlan {
        let until = pins.without_owed().get() / segment_bytes * segment_bytes;
        let mut lowest: BinaryHeap<OwedRecord> = BinaryHeap::new();
        let mut is_truncated = false;
        self.visit_owed(|record| {
            if record.place.get() < until {
                lowest.push(record);
                if lowest.len() > OWED_MAX {
                    lowest.pop();
                    is_truncated = true;
                }
            }
        });
        let owed = lowest.into_sorted_vec();
        let Some(first) = owed.first() else { return CarryPlan::default() };
        let start = first.place.get() / segment_bytes * segment_bytes;
        let known_until = match owed.last() {
            Some(last) if is_truncated => last.place.get() / segment_bytes * segment_bytes,
            _ => until,
        };
        let cost = |record: &OwedRecord| u64::from(record.record_bytes) + CARRY_OVERHEAD_BYTES;
        let mut best = None;
        let (mut bytes, mut taken) = (0, 0);
        for end in (1..).map(|number| start + number * segment_bytes).take_while(|end| *end <= known_until) {
            while let Some(record) = owed.get(taken).filter(|record| record.place.get() < end) {
                bytes += cost(record);
                taken += 1;
            }
            if bytes > bytes_max {
                break;
            }
            if bytes * CARRIED_PER_RELEASED_MAX <= end - start {
                best = Some((end, taken, bytes));
            }
        }
        let Some((frees_below, taken, bytes)) = best else { return CarryPlan::default() };
        let records = owed.into_iter().take(taken).map(|record| {
            let OwedRecord { place: physical, owed, topic, record_bytes } = record;
            let entry = IndexEntry::single(physical, record_bytes, 0, UnixMillis(0));
            (owed, topic, entry)
        });
        CarryPlan { records: records.collect(), bytes, frees_below: PhysicalOffset(frees_below) }
    }
}

fn floor(at: PhysicalOffset) -> PhysicalOffset {
    PhysicalOffset(at.get() / STRETCH_BYTES * STRETCH_BYTES)
}

impl<S: HasRetention> State<S> {
    /// Shows every undecided half, publishable conflict and pending timer, those of one moment.
    pub(super) fn visit_owed(&self, mut visit: impl FnMut(OwedRecord)) {
        let scans = self.applied_state_mut().owed_records();
        scans.into_iter().for_each(|scan| scan(&mut visit));
    }
}
