//! Sets the log time back after a wrong clock has moved it ahead, and keeps the pauses (ADR 0094).
//!
//! Afterwards the state holds no time of the past that is later than the log time, so all other code can assume that
//! the log time never decreases.
//!
//! | Kind of time | After the rewind |
//! |---|---|
//! | a deadline: a lease's end, a transaction's timeout or next check, a retry | as much time is left as before |
//! | a time of the past, from which an age is counted | at most the new log time, so nothing ages by the correction |
//! | the store time in an index or a kept file | the same, when it is read ([`TimeCaps`]) |
//! | the delivery time of a delayed message | unchanged, because its producer chose it |
//! | the time in a producer id or an operation id | continues ([`Kernel::monotonic_time`]) |
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `Rewound` | `T` 1 | the sum of all rewinds in ms |
//! | `TimeCaps` | `T` 2, topic u32 | for each rewind the new log time, and where each queue ended |
//! | `EarlierFires` | `T` 3 | see [`EarlierFires`](crate::timers::queue::rewind::EarlierFires) |
//! | `RecordedPauses` | `T` 4 | the length of each pause in ms, by its end |

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::QueueId;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::pauses::{Pause, PauseLengths, Pauses};

use super::Kernel;
use super::commands::time::RecordPauses;
use super::state::{HasKernel, State};
use crate::encoding::record::{alone, in_map};
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::index::consume_queue::span::Span;
use crate::names::TopicId;

/// A deadline further than this beyond the correct time was set by the wrong one.
const GENUINE_DEADLINE_MS_MAX: u64 = 24 * 60 * 60 * 1_000;

/// The latest store time of the offsets below each queue's end, for each rewind.
type CapsOfTopic = Vec<(UnixMillis, BTreeMap<u32, u64>)>;

#[derive(Debug, Default)]
pub(crate) struct Rewinds {
    total_ms: u64,
    caps: BTreeMap<TopicId, Arc<CapsOfTopic>>,
    pauses: PauseLengths,
}

alone! { Rewound => u64, Kernel.rewinds.total_ms }
in_map! { TimeCaps => Arc<CapsOfTopic>, Kernel.rewinds.caps }
alone! { RecordedPauses => PauseLengths, Kernel.rewinds.pauses }

#[derive(Debug, Clone, Copy)]
pub(crate) struct Rewind {
    pub(crate) from: UnixMillis,
    pub(crate) to: UnixMillis,
}

impl Rewind {
    pub(crate) fn by_ms(self) -> u64 {
        self.from.saturating_ms_since(self.to)
    }

    /// Corrects a time of the past, and returns whether it changed.
    pub(crate) fn cap(self, time: &mut UnixMillis) -> bool {
        let is_ahead = *time > self.to;
        *time = self.to.min(*time);
        is_ahead
    }

    /// A deadline near the correct time was set before the log time jumped, and stays.
    pub(crate) fn deadline(self, time: UnixMillis) -> UnixMillis {
        if time.saturating_ms_since(self.to) <= GENUINE_DEADLINE_MS_MAX.min(self.by_ms() / 2) {
            return time;
        }
        self.to.saturating_add_ms(time.saturating_ms_since(self.from))
    }
}

/// Corrects the store times of one queue. Indexes and kept files are immutable, so they keep the wrong ones.
pub(crate) struct TimeCaps(Option<(Arc<CapsOfTopic>, u32)>);

impl TimeCaps {
    /// Corrects the store time of one offset.
    pub(crate) fn of(&self, offset: u64, stored_at: UnixMillis) -> UnixMillis {
        let Some((caps, queue)) = &self.0 else { return stored_at };
        let applying = caps.iter().filter(|(_, ends)| ends.get(queue).is_some_and(|end| offset < *end));
        applying.fold(stored_at, |at, (cap, _)| at.min(*cap))
    }

    pub(crate) fn correct(&self, spans: &mut [Span]) {
        if self.0.is_some() {
            spans.iter_mut().for_each(|span| span.stored_at = self.of(span.first, span.stored_at));
        }
    }
}

impl Kernel {
    pub(crate) fn record_pauses(&mut self, command: &RecordPauses) -> bool {
        let all = Pause::all_of(&self.rewinds.pauses).chain(Pause::all_of(&command.lengths_ms));
        self.set_pauses(&Pauses::new(self.scalars.now, all));
        true
    }

    fn set_pauses(&mut self, pauses: &Pauses) {
        self.rewinds.pauses = pauses.lengths_ms();
        self.dirty.insert(RecordKey::RecordedPauses(Alone));
    }

    pub(crate) fn pauses(&self, now: UnixMillis) -> Pauses {
        Pauses::new(now, Pause::all_of(&self.rewinds.pauses))
    }

    /// The log time as if it had never been set back.
    pub(crate) fn monotonic_time(&self, log_time: UnixMillis) -> UnixMillis {
        log_time.saturating_add_ms(self.rewinds.total_ms)
    }

    pub(crate) fn time_caps(&self, topic: TopicId, queue: QueueId) -> TimeCaps {
        TimeCaps(self.rewinds.caps.get(&topic).map(|caps| (Arc::clone(caps), queue.get())))
    }

    pub(crate) fn has_time_caps(&self, topic: TopicId) -> bool {
        self.rewinds.caps.contains_key(&topic)
    }

    pub(super) fn drop_time_caps(&mut self, topic: TopicId) {
        if self.rewinds.caps.remove(&topic).is_some() {
            self.dirty.insert(RecordKey::TimeCaps(topic));
        }
    }

    fn cap_store_times(&mut self, rewind: Rewind) {
        for id in self.topics.clone().into_keys() {
            let Some(topic) = self.topics.get(&id) else { continue };
            let lite = self.lite.of_parent(id).map(|(queue, lite)| (queue, lite.range));
            let ranges: BTreeMap<_, _> = (0u32..).zip(topic.queues.iter().copied()).chain(lite).collect();
            let mut caps = self.rewinds.caps.get(&id).map(|caps| Vec::clone(caps)).unwrap_or_default();
            // The new cap covers all offsets of the earlier ones.
            caps.retain(|(cap, ends)| {
                *cap < rewind.to
                    && ends.iter().any(|(queue, end)| ranges.get(queue).is_some_and(|range| range.min < *end))
            });
            let used = ranges.iter().filter(|(_, range)| range.min < range.max);
            let ends: BTreeMap<_, _> = used.map(|(queue, range)| (*queue, range.max)).collect();
            if ends.is_empty() {
                self.drop_time_caps(id);
            } else {
                caps.push((rewind.to, ends));
                self.rewinds.caps.insert(id, Arc::new(caps));
                self.dirty.insert(RecordKey::TimeCaps(id));
            }
        }
    }
}

impl<S: HasKernel> State<S> {
    /// Those that the log has recorded, up to `now`.
    pub fn pauses(&self, now: UnixMillis) -> Pauses {
        self.applied_state().kernel().pauses(now)
    }

    /// How long before `now` data of this age was written.
    pub(crate) fn with_pauses_ms(&self, now: UnixMillis, age_ms: u64) -> u64 {
        age_ms.saturating_add(self.pauses(now).within_ms(age_ms))
    }

    /// The log time at the oldest retained part of the log.
    pub fn earliest_log_time(&self) -> UnixMillis {
        self.applied_state()
            .kernel()
            .references
            .marks
            .marks
            .first()
            .map(|(_, time)| *time)
            .unwrap_or_default()
    }
}

impl Kernel {
    /// Sets the log time back, and corrects the kernel's times. `None` if it is not ahead. The caller tells the features.
    pub(crate) fn rewind_log_time(&mut self, to: UnixMillis) -> Option<Rewind> {
        let rewind = Some(Rewind { from: self.scalars.now, to }).filter(|rewind| rewind.by_ms() > 0)?;
        self.scalars.now = rewind.to;
        self.rewinds.total_ms = self.rewinds.total_ms.saturating_add(rewind.by_ms());
        self.dirty.insert(RecordKey::Rewound(Alone));
        self.window.rewind(rewind);
        self.cap_store_times(rewind);
        self.rewind_histories(rewind);
        self.rewind_reopenings(rewind);
        self.rewind_ages(rewind);
        self.set_pauses(&self.pauses(rewind.to));
        Some(rewind)
    }

    /// The time of a topic's creation identifies it, and stays.
    fn rewind_ages(&mut self, rewind: Rewind) {
        for (id, group) in &mut self.consumer_groups {
            self.dirty.extend(
                rewind.cap(&mut Arc::make_mut(group).created_at).then_some(RecordKey::ConsumerGroup(*id)),
            );
        }
        for (key, lite) in &mut self.lite.topics {
            self.dirty.extend(rewind.cap(&mut lite.used_at).then_some(RecordKey::LiteTopic(*key)));
        }
        for (_, time) in &mut self.references.marks.marks {
            self.dirty.extend(rewind.cap(time).then_some(RecordKey::TimeMarks(Alone)));
        }
    }

    pub(crate) fn advance_time(&mut self, stamped_at: UnixMillis) {
        self.scalars.now = self.scalars.now.max(stamped_at);
        self.window.expire(self.scalars.now);
    }
}
