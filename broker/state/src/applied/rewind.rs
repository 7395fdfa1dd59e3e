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
//! | the time in a producer id or an operation id | continues ([`Applied::monotonic_time`]) |
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `Rewound` | `T` 1 | the sum of all rewinds in ms |
//! | `TimeCaps` | `T` 2, topic u32 | for each rewind the new log time, and where each queue ended |
//! | `EarlierFires` | `T` 3 | see [`EarlierFires`](crate::timers::EarlierFires) |
//! | `RecordedPauses` | `T` 4 | the length of each pause in ms, by its end |

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::QueueId;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::pauses::{Pause, PauseLengths, Pauses};

use super::Applied;
use super::apply::Effects;
use crate::answer::Answer;
use crate::command::{RecordPauses, RewindTime};
use crate::consume_queue::Span;
use crate::machine::BrokerState;
use crate::names::TopicId;
use crate::records::{Alone, RecordKey, alone, in_map};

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

alone! { Rewound: b"T\x01", u64, rewinds.total_ms }
in_map! { TimeCaps: b"T\x02", TopicId => Arc<CapsOfTopic>, rewinds.caps }
alone! { RecordedPauses: b"T\x04", PauseLengths, rewinds.pauses }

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
    pub(crate) fn correct(&self, spans: &mut [Span]) {
        let Some((caps, queue)) = &self.0 else { return };
        for (cap, ends) in caps.iter() {
            let end = ends.get(queue).copied().unwrap_or(0);
            for span in spans.iter_mut().filter(|span| span.first < end) {
                span.stored_at = span.stored_at.min(*cap);
            }
        }
    }
}

impl Applied {
    pub(super) fn rewind_time(&mut self, command: RewindTime, effects: &mut Effects) -> Answer {
        let rewind = Rewind { from: self.scalars.now, to: command.to };
        if rewind.by_ms() == 0 {
            return Answer::ConfigSet(false);
        }
        self.scalars.now = rewind.to;
        self.rewinds.total_ms = self.rewinds.total_ms.saturating_add(rewind.by_ms());
        self.dirty.insert(RecordKey::Rewound(Alone));
        self.window.rewind(rewind);
        // The next checkpoint replaces the files of the window, in which expired ids would be young again.
        self.first_new_id = 0;
        self.cap_store_times(rewind);
        self.rewind_leases(rewind, effects);
        self.rewind_timers(rewind);
        self.rewind_transactions(rewind);
        self.rewind_producers(rewind);
        self.rewind_partition_groups(rewind);
        self.rewind_devices(rewind);
        self.rewind_histories(rewind);
        self.rewind_operations(rewind);
        self.rewind_reopenings(rewind);
        self.rewind_ages(rewind);
        self.set_pauses(&self.pauses(rewind.to));
        Answer::ConfigSet(true)
    }

    pub(super) fn record_pauses(&mut self, command: &RecordPauses) -> Answer {
        let all = Pause::all_of(&self.rewinds.pauses).chain(Pause::all_of(&command.lengths_ms));
        self.set_pauses(&Pauses::new(self.scalars.now, all));
        Answer::ConfigSet(true)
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

    fn rewind_leases(&mut self, rewind: Rewind, effects: &mut Effects) {
        for (&(group, topic), subscription) in &mut self.subscriptions {
            let ahead = subscription.ends.range((rewind.to, 0, 0)..).copied();
            for (_, queue, offset) in Vec::from_iter(ahead) {
                let progress = subscription.queues.get(&queue);
                let Some(&lease) = progress.and_then(|progress| progress.leases.get(&offset)) else {
                    continue;
                };
                let mut moved = lease;
                moved.until = rewind.deadline(lease.until);
                rewind.cap(&mut moved.popped_at);
                subscription.move_lease(QueueId(queue), ledgermq_common::QueueOffset(offset), lease, moved);
                self.dirty.insert(RecordKey::Progress((group, topic, queue)));
                effects.released.insert((group, topic));
            }
        }
    }

    /// The times of the past from which nothing else is derived. That of a topic's creation identifies it, and stays.
    fn rewind_ages(&mut self, rewind: Rewind) {
        let mut note = |time: &mut UnixMillis, record: RecordKey| {
            if rewind.cap(time) {
                self.dirty.insert(record);
            }
        };
        for (id, group) in &mut self.consumer_groups {
            note(&mut Arc::make_mut(group).created_at, RecordKey::ConsumerGroup(*id));
        }
        for (id, group) in &mut self.by_offsets {
            note(&mut group.left_at, RecordKey::GroupMode(*id));
        }
        for (key, lite) in &mut self.lite.topics {
            note(&mut lite.used_at, RecordKey::LiteTopic(*key));
        }
        for (_, time) in &mut self.keeping.marks.marks {
            note(time, RecordKey::TimeMarks(Alone));
        }
        for (id, generations) in &mut self.generations.topics {
            generations.ended.iter_mut().for_each(|of| note(&mut of.ended_at, RecordKey::Generations(*id)));
        }
        note(&mut self.generations.last_handover, RecordKey::LastHandover(Alone));
        note(&mut self.generations.removal.since, RecordKey::Removal(Alone));
        for (key, skips) in &mut self.ends.skips {
            skips.iter_mut().for_each(|skip| note(&mut skip.at, RecordKey::Skips(*key)));
        }
        for (key, deletions) in &mut self.ends.deletions {
            deletions.iter_mut().for_each(|deletion| note(&mut deletion.at, RecordKey::Deletions(*key)));
        }
        for (key, loss) in &mut self.ends.losses.unread {
            note(&mut loss.at, RecordKey::UnreadLoss(*key));
        }
        for (key, loss) in &mut self.ends.losses.by_size {
            note(&mut loss.at, RecordKey::SizeLoss(*key));
        }
        let unrecorded = &mut self.ends.unrecorded;
        for loss in unrecorded.unread.values_mut().chain(unrecorded.by_size.values_mut()) {
            rewind.cap(&mut loss.at);
        }
    }
}

impl BrokerState {
    /// Those that the log has recorded, up to `now`.
    pub fn pauses(&self, now: UnixMillis) -> Pauses {
        self.applied_state().pauses(now)
    }

    /// How long before `now` data of this age was written.
    pub(crate) fn with_pauses_ms(&self, now: UnixMillis, age_ms: u64) -> u64 {
        age_ms.saturating_add(self.pauses(now).within_ms(age_ms))
    }

    /// The log time at the oldest retained part of the log.
    pub fn earliest_log_time(&self) -> UnixMillis {
        self.applied_state().keeping.marks.marks.first().map(|(_, time)| *time).unwrap_or_default()
    }
}
