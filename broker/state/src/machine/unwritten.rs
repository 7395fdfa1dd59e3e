//! What no checkpoint has yet, and how a checkpoint takes it from the state.

use std::collections::VecDeque;

use ledgermq_common::features::SNAPSHOTS_NAME_FILES;

use super::applied::Applied;
use super::checkpoint::{Delta, LiveEntries, Minimums, TimerDelta};
use super::persistence::WaitingDelta;
use super::records::{SharedRecords, is_shared};
use crate::encoding::record_keys::RecordKey;
use crate::timers::capture::PendingTimers;

/// The kernel has the dirty records, because features mark them.
#[derive(Debug, Default)]
pub(super) struct Unwritten {
    /// Entries applied since the last checkpoint began, and the bytes of their commands.
    pub(super) entries: u64,
    pub(super) command_bytes: u64,
    /// No checkpoint has the [`SharedRecords`], whatever is marked dirty.
    all_shared: bool,
    /// The first id of the window that no checkpoint has.
    pub(super) first_new_id: u64,
    /// As they were when the last checkpoint began. Derived from the topics.
    pub(super) minimums: Minimums,
    /// The input of checkpoints and snapshots that are not written yet, oldest first.
    pub(super) waiting: VecDeque<WaitingDelta>,
}

impl Applied {
    /// Takes what a checkpoint writes; from here on the next one collects.
    pub(super) fn take_delta(&mut self) -> Delta {
        let mut keys: Vec<RecordKey> = std::mem::take(&mut self.kernel.dirty).into_iter().collect();
        keys.sort_unstable();
        let mut refreshed = None;
        for key in &keys {
            if let RecordKey::Topic(id) | RecordKey::Queues((id, _)) = *key
                && refreshed.replace(id) != Some(id)
            {
                self.refresh_minimums(id);
            }
        }
        let all_shared = std::mem::take(&mut self.unwritten.all_shared).then(|| SharedRecords::of(self));
        if all_shared.is_some() {
            keys.retain(|key| !is_shared(key));
        }
        let records = keys.into_iter().map(|key| (key, self.record(key))).collect();
        let first_id = self.unwritten.first_new_id;
        let ids = self.kernel.window.view_from(first_id);
        self.mark_ids_written();
        (self.unwritten.entries, self.unwritten.command_bytes) = (0, 0);
        let PendingTimers { sealed, fired } = self.timers.freeze();
        Delta {
            scalars: self.kernel.scalars,
            records,
            all_shared,
            tails: self.kernel.index.freeze().tails.clone(),
            ids,
            first_id,
            keys: self.kernel.keys.freeze().tails.clone(),
            timers: TimerDelta { tails: sealed.tails.clone(), fired },
            live: LiveEntries::of(self),
        }
    }

    /// Whether snapshots may name files that lie beside them. A release that cannot read such a snapshot
    /// must not find one when an operator goes back to it.
    pub(super) fn may_name_files(&self) -> bool {
        self.kernel.feature_level() >= SNAPSHOTS_NAME_FILES
    }

    /// The checkpoint of the delta was not written: the next one has to hold all of it as well. What was
    /// frozen for it is still there. Deltas that wait behind it go with it, as they lack its records.
    pub(super) fn take_back(&mut self, delta: &Delta) {
        let behind = std::mem::take(&mut self.unwritten.waiting);
        for delta in std::iter::once(delta).chain(behind.iter().map(WaitingDelta::delta)) {
            self.kernel.dirty.extend(delta.records.iter().map(|(key, _)| *key));
            self.unwritten.all_shared |= delta.all_shared.is_some();
            self.unwritten.first_new_id = self.unwritten.first_new_id.min(delta.first_id);
        }
    }

    /// No checkpoint knows anything of this state.
    pub(super) fn mark_all_dirty(&mut self) {
        self.kernel.dirty = self.record_keys_where(|key| !is_shared(key)).collect();
        self.unwritten.all_shared = true;
        self.unwritten.first_new_id = 0;
    }

    /// Derives the tables that neither a checkpoint nor a snapshot stores.
    pub(super) fn finish_loading(&mut self) {
        self.kernel.topics.clone().into_keys().for_each(|id| self.refresh_minimums(id));
        self.kernel.begin_route_changes();
        self.delivery.derive_backlogs(&self.kernel);
    }

    /// A checkpoint has all ids of the window.
    pub(super) fn mark_ids_written(&mut self) {
        self.unwritten.first_new_id = self.kernel.window.next_sequence();
    }
}
