//! Histories: a recovery or restore takes entries back, and their offsets are assigned again (ADR 0082).
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `History` | `H` 1, its first leader epoch u32 | when it began, and where in the log |
//! | `HistoryEnds` | `H` 2, topic u32, that epoch u32 | where each queue ended then; no record if all were empty |
//! | `LastCut` | `H` 4 | the newest cut of all broker groups |

use std::collections::BTreeMap;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::ids::leader_epoch;
use ledgermq_common::{GroupId, PhysicalOffset, QueueId, ResetMark, features};

use super::Kernel;
use super::commands::history::{BeginHistory, RecordCut};
use super::state::{HasKernel, State};
use super::time::Rewind;
use crate::encoding::record::in_map;
use crate::encoding::record_keys::RecordKey;
use crate::names::TopicId;

#[derive(Debug, Default)]
pub(crate) struct Histories {
    begun: BTreeMap<u32, (UnixMillis, PhysicalOffset)>,
    ends: BTreeMap<(TopicId, u32), Vec<u64>>,
    /// The reset mark of the last recovery or restore. Derived from `begun`.
    pub(crate) first_mark: ResetMark,
    last_cut: BTreeMap<(), RecordCut>,
}

in_map! { History => (UnixMillis, PhysicalOffset), Kernel.histories.begun, Kernel::insert_history }
in_map! { HistoryEnds => Vec<u64>, Kernel.histories.ends }
in_map! { LastCut => RecordCut, Kernel.histories.last_cut }

/// Where the counters that clients hold start in a history: 2^45 after those of the one before, and below 2^53.
fn first_number(history: u32) -> u64 {
    u64::from(history) << 22
}

impl Histories {
    fn end_before(&self, history: u32, topic: TopicId, queue: QueueId) -> u64 {
        self.ends.get(&(topic, history)).and_then(|ends| ends.get(queue.get() as usize)).copied().unwrap_or(0)
    }
}

impl Kernel {
    pub(crate) fn begin_history(&mut self, command: BeginHistory) {
        let history = leader_epoch::of(self.applying_term);
        self.insert_history(history, (command.at.max(self.scalars.now), self.applying_at));
        self.dirty.insert(RecordKey::History(history));
        self.scalars.next_epoch = self.scalars.next_epoch.max(first_number(history));
        for (&id, topic) in self.topics.iter().filter(|(_, of)| of.queues.iter().any(|range| range.max > 0)) {
            self.histories.ends.insert((id, history), topic.queues.iter().map(|range| range.max).collect());
            self.dirty.insert(RecordKey::HistoryEnds((id, history)));
        }
    }

    /// The [monotonic time](Self::monotonic_time) of the last recovery or restore.
    pub(crate) fn history_began(&self) -> Option<UnixMillis> {
        self.histories.begun.last_key_value().map(|(_, (at, _))| self.monotonic_time(*at))
    }

    /// Each history keeps its monotonic time.
    pub(super) fn rewind_histories(&mut self, rewind: Rewind) {
        for (history, (at, _)) in &mut self.histories.begun {
            *at = UnixMillis(at.get().saturating_sub(rewind.by_ms()));
            self.dirty.insert(RecordKey::History(*history));
        }
    }

    fn insert_history(&mut self, history: u32, at: (UnixMillis, PhysicalOffset)) {
        self.histories.begun.insert(history, at);
        self.histories.first_mark = self.histories.first_mark.max(ResetMark(first_number(history)));
    }

    pub(crate) fn record_cut(&mut self, cut: RecordCut) -> bool {
        self.histories.last_cut.insert((), cut);
        self.dirty.insert(RecordKey::LastCut(()));
        true
    }

    pub(super) fn drop_history_ends(&mut self, topic: TopicId) {
        for &history in self.histories.begun.keys() {
            if self.histories.ends.remove(&(topic, history)).is_some() {
                self.dirty.insert(RecordKey::HistoryEnds((topic, history)));
            }
        }
    }
}

impl<S: HasKernel> State<S> {
    /// The present history; `None` at a feature level that does not record histories.
    pub fn history(&self) -> Option<u32> {
        let applied = self.applied_state();
        let last = applied.kernel().histories.begun.keys().next_back().copied();
        (applied.kernel().feature_level() >= features::HISTORIES).then(|| last.unwrap_or(0))
    }

    /// Up to where the queue is what a client saw in the leader epoch `seen`. `None` if that epoch belongs to the
    /// present history, whose leader has the epoch `current`.
    pub fn history_end(&self, topic: TopicId, queue: QueueId, seen: u32, current: u32) -> Option<u64> {
        let applied = self.applied_state();
        let histories = &applied.kernel().histories;
        let (&next, _) = if seen <= current {
            histories.begun.range(seen + 1..).next()?
        } else {
            // A restore has given up that whole history.
            let sibling = histories.begun.range(leader_epoch::range_start(seen)..).next();
            sibling.or(histories.begun.last_key_value())?
        };
        Some(histories.end_before(next, topic, queue))
    }

    /// Where the queue ended at each recovery or restore since that time, oldest first.
    pub fn history_ends_since(&self, topic: TopicId, queue: QueueId, since: UnixMillis) -> Vec<u64> {
        let applied = self.applied_state();
        let histories = &applied.kernel().histories;
        let recent = histories.begun.iter().filter(|(_, (at, _))| *at >= since);
        recent.map(|(&history, _)| histories.end_before(history, topic, queue)).collect()
    }

    /// The broker group as a [`PlaceId`](crate::PlaceId) names it: mixed with the history that assigned the offset, so
    /// that a message never gets the id of a lost one.
    pub fn group_of_place(&self, group: GroupId, topic: TopicId, queue: QueueId, offset: u64) -> GroupId {
        let applied = self.applied_state();
        let histories = &applied.kernel().histories;
        let assigned =
            histories.begun.keys().rfind(|history| histories.end_before(**history, topic, queue) <= offset);
        GroupId(group.get() ^ assigned.copied().unwrap_or(0))
    }

    /// The topic as a recall handle names it: mixed with the history that stored the record, for the same reason.
    pub fn topic_of_recall_handle(&self, topic: TopicId, record: PhysicalOffset) -> u32 {
        let applied = self.applied_state();
        let histories = &applied.kernel().histories;
        topic.get()
            ^ histories
                .begun
                .iter()
                .rfind(|(_, (_, start))| *start <= record)
                .map_or(0, |(history, _)| *history)
    }

    /// The last reset of a consumer group that was never reset.
    pub fn first_reset_mark(&self) -> ResetMark {
        self.applied_state().kernel().histories.first_mark
    }

    pub fn last_cut(&self) -> Option<RecordCut> {
        self.applied_state().kernel().histories.last_cut.get(&()).cloned()
    }
}

impl Kernel {
    /// The mark of a reset by the entry that is being applied.
    pub(crate) fn reset_mark(&self) -> ResetMark {
        ResetMark(self.histories.first_mark.get() + self.applying_index.get())
    }
}
