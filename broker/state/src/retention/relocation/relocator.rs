//! The leader's side of [relocation](crate::storage::relocations), for groups at feature level 3.
//!
//! A [`Relocator`] makes the commands for one queue, one at a time:
//!
//! 1. It finishes the former lane and the pass that any leader has begun.
//! 2. If the queue is due for compaction or its lane pins old segments, it begins a new lane.
//! 3. It extends the lane over the messages that pin old segments and were never relocated.
//!
//! Each step reads the state again, so a relocator may be dropped at any time.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{PhysicalOffset, QueueId};

use super::filter::LatestOffsets;
use super::plan::{Due, Planning, QueueStatus, UNCOMPACTED_BYTES_MIN};
use super::{Chunk, ReadLog, RelocationError, RelocationLimits, Step};
use crate::kernel::state::State;
use crate::names::TopicId;
use crate::retention::HasRetention;
use crate::storage::commands::relocation::RelocateQueue;
use crate::storage::kept::item::KeptItem;

#[derive(Debug, Clone, PartialEq)]
pub enum RelocationStep {
    /// The relocator may continue if apply accepts this.
    Propose(RelocateQueue),
    Continue,
    Done,
}

#[derive(Debug)]
pub struct Relocator {
    pub topic: TopicId,
    pub queue: QueueId,
    /// Planned because its compaction is due or unfinished, and not to release segments.
    pub is_due: bool,
    /// What a pass copies that only a deadline has made due. No sends are in proportion to it.
    pub deadline_bytes: Option<u64>,
    /// Nothing of the queue is to remain below this.
    below: PhysicalOffset,
    begins_lane: bool,
    planning: Planning,
    /// The offset up to which the lane is extended; `None` until the first step.
    until: Option<u64>,
    latest: Option<LatestOffsets>,
}

impl<S: HasRetention> State<S> {
    /// The queues to work on, in order: first those whose compaction is due, then those that pin old segments.
    pub fn relocation_plan(&self, planning: Planning) -> Vec<Relocator> {
        let relocator = |status: &QueueStatus, is_due, begins_lane, below| {
            let QueueStatus { topic, queue, .. } = *status;
            let (deadline_bytes, until, latest) = (None, None, None);
            Relocator { topic, queue, is_due, deadline_bytes, below, begins_lane, planning, until, latest }
        };
        let mut plan = Vec::new();
        let (pinning, below) = self.survey(planning, |status| {
            let relocation = &status.relocation;
            let is_unfinished = relocation.is_unfinished(status.bounds.start);
            let due_bytes = status.unexpired(relocation.clean_bytes).max(UNCOMPACTED_BYTES_MIN);
            let clean = (&relocation.passes, due_bytes, relocation.has_tombstones);
            let compacting = relocator(status, true, !is_unfinished, PhysicalOffset(0));
            if is_unfinished {
                plan.push(compacting);
            } else if let Some(due) = self.compaction_due(status, clean, planning) {
                let deadline_bytes = (due == Due::Deadline).then(|| status.unexpired(relocation.bytes));
                plan.push(Relocator { deadline_bytes, ..compacting });
            }
        });
        plan.extend(pinning.iter().map(|status| relocator(status, false, false, below)));
        plan
    }

    /// Whether a longer log can expire anything.
    pub fn has_expiring_messages(&self) -> bool {
        let expires = |topic| {
            let applied = self.applied_state();
            applied.access().expires_by_size(applied.kernel(), topic)
        };
        self.topics_with_messages().into_iter().any(expires)
    }
}

impl Relocator {
    /// Does a bounded amount of work. It reads the log, and may block.
    pub fn step(
        &mut self,
        state: &State<impl HasRetention>,
        now: UnixMillis,
        limits: RelocationLimits,
        log: ReadLog<'_>,
    ) -> Result<RelocationStep, RelocationError> {
        let (topic, queue) = (self.topic, self.queue);
        let Some(status) = state.queue_status(topic, queue) else { return Ok(RelocationStep::Done) };
        let result = self.try_step(Step { state, topic, queue, limits, log }, &status, now);
        let has_expired =
            || state.queue_bounds(topic, queue).is_none_or(|now| now.start > status.bounds.start);
        if result.is_err() && has_expired() { Ok(RelocationStep::Continue) } else { result }
    }

    fn try_step(
        &mut self,
        step: Step<'_, impl HasRetention>,
        status: &QueueStatus,
        now: UnixMillis,
    ) -> Result<RelocationStep, RelocationError> {
        let QueueStatus { relocation, bounds, config, .. } = status;
        let (min, from) = (bounds.start, relocation.cursor.max(bounds.start));
        let propose = |pass_end, is_filtered, Chunk { items, to, first_tombstone, .. }| {
            let (lane, cursor, has_tombstones) =
                (relocation.lane, relocation.cursor, first_tombstone.is_some());
            let Step { topic, queue, .. } = step;
            Ok(RelocationStep::Propose(RelocateQueue {
                topic,
                queue,
                lane,
                cursor,
                pass_end,
                to,
                is_filtered,
                has_tombstones,
                items: items.into_iter().filter_map(KeptItem::into_record).collect(),
            }))
        };
        let tombstones_end = step.state.tombstones_end(status, &relocation.passes, now);
        if from < relocation.pass_end && config.is_compacted() {
            let offsets = from.max(relocation.passes.clean_end())..relocation.pass_end;
            let latest = self.latest.take().filter(|latest| latest.end() == offsets.end);
            let latest = self.latest.insert(latest.unwrap_or_else(|| LatestOffsets::new(offsets)));
            if !latest.read_more(step, usize::MAX)? {
                return Ok(RelocationStep::Continue);
            }
            // A pass that is too long for the table is abandoned.
            if latest.end() == relocation.pass_end {
                return propose(None, true, latest.filter(step, from..latest.end(), tombstones_end)?);
            }
        }
        if relocation.is_unfinished(min) {
            self.latest = None;
            return propose(None, false, step.copy(from..relocation.former_end.max(from))?);
        }

        let until = *self.until.get_or_insert_with(|| {
            let pinning = step.state.pinning(status, self.below);
            let end = pinning.end.min(bounds.stable_end);
            self.begins_lane |= pinning.has_lane || (relocation.lane == 0 && end > min);
            end
        });
        if self.begins_lane && config.is_compacted() {
            let start = min.max(relocation.passes.clean_end());
            let latest = self.latest.get_or_insert_with(|| {
                LatestOffsets::new(
                    start..step.state.compactable_end(status, start, Planning { now, ..self.planning }),
                )
            });
            if !latest.read_more(step, step.limits.keys)? {
                return Ok(RelocationStep::Continue);
            }
            if latest.end() > min {
                self.begins_lane = false;
                return propose(
                    Some(latest.end()),
                    true,
                    latest.filter(step, min..latest.end(), tombstones_end)?,
                );
            }
        }
        self.latest = None;
        if std::mem::take(&mut self.begins_lane) && until.max(from) > min {
            return propose(Some(0), false, step.copy(min..until.max(from))?);
        }
        if from < until { propose(None, false, step.copy(from..until)?) } else { Ok(RelocationStep::Done) }
    }
}
