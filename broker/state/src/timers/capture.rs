//! The timers at one moment, for readers that do not hold the state's lock.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Timers;
use super::queue::rewind::EarlierFires;
use super::queue::{SealedTimers, Timer, TimerRun, TimerTail};
use crate::encoding::record_keys::TimerKey;
use crate::index::runs::Numbered;

/// Tells which timers of the runs and tails are no longer pending.
#[derive(Debug, Clone)]
pub(crate) struct FiredTimers {
    pub(crate) through: TimerKey,
    earlier_fires: EarlierFires,
    recalled: BTreeSet<TimerKey>,
}

impl FiredTimers {
    /// For a key above `through`.
    pub(crate) fn contains(&self, key: TimerKey) -> bool {
        self.recalled.contains(&key) || self.earlier_fires.contains(key)
    }
}

#[derive(Debug)]
pub(crate) struct PendingTimers {
    pub(crate) sealed: Arc<SealedTimers>,
    pub(crate) fired: FiredTimers,
}

impl PendingTimers {
    /// In order, above `key`.
    pub(crate) fn after(&self, key: TimerKey) -> impl Iterator<Item = (TimerKey, Timer)> {
        self.sealed.after(key.max(self.fired.through)).filter(|(key, _)| !self.fired.contains(*key))
    }
}

impl Timers {
    pub(crate) fn freeze(&mut self) -> PendingTimers {
        let fired = FiredTimers {
            through: self.queue.progress().fired_through,
            earlier_fires: self.queue.earlier_fires().clone(),
            recalled: self.queue.recalled().clone(),
        };
        PendingTimers { sealed: self.queue.freeze(), fired }
    }

    pub(crate) fn active_len(&self) -> usize {
        self.queue.active_len()
    }

    pub(crate) fn frozen_tails(&self) -> &[Arc<TimerTail>] {
        &self.queue.sealed.tails
    }

    /// Replaces the runs with `runs`, which also hold the oldest `tails` frozen tails.
    pub(crate) fn replace_runs(&mut self, runs: &[Numbered<TimerRun>], tails: usize) {
        self.queue.sealed.replace_runs(runs, tails);
    }
}
