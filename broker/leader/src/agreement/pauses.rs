//! Finds the [`Pauses`] of one node, and keeps them from one run to the next.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::pauses::{PAUSE_MS_MIN, Pause, PauseLengths, Pauses, total_ms};
use serde::{Deserialize, Serialize};

/// What a node keeps from one run to the next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockRecord {
    last_seen_ms: UnixMillis,
    pauses: Vec<Pause>,
}

impl ClockRecord {
    pub(super) fn of(pauses: &Pauses) -> Self {
        Self { last_seen_ms: pauses.now(), pauses: pauses.all().to_vec() }
    }

    pub(super) fn last_seen(&self) -> UnixMillis {
        self.last_seen_ms
    }

    pub fn has_same_pauses(&self, other: &Self) -> bool {
        self.pauses == other.pauses
    }

    #[must_use]
    pub fn without_pauses(&self) -> Self {
        Self { last_seen_ms: self.last_seen_ms, pauses: Vec::new() }
    }
}

#[derive(Debug)]
pub(super) struct Timeline {
    /// When this run began, by the node's time.
    started: UnixMillis,
    /// When the last run ended.
    last_seen: Option<UnixMillis>,
    /// Otherwise the logs stand in for it.
    has_record: bool,
    /// A peer ran while this node was stopped.
    is_start_witnessed: bool,
    /// Those of earlier runs, and the steps of this one.
    pauses: Vec<Pause>,
    /// Those that a peer had before this run, and that this node has missed. `None` after a step.
    inherited: Option<Vec<Pause>>,
}

impl Timeline {
    pub(super) fn new(started: UnixMillis, record: Option<ClockRecord>) -> Self {
        let (has_record, last_seen) = (record.is_some(), record.as_ref().map(|record| record.last_seen_ms));
        let pauses = record.map(|record| record.pauses).unwrap_or_default();
        Self {
            started,
            last_seen,
            has_record,
            is_start_witnessed: false,
            pauses,
            inherited: Some(Vec::new()),
        }
    }

    pub(super) fn last_seen(&self) -> Option<UnixMillis> {
        self.last_seen
    }

    /// A later log time may have been stamped during this run.
    pub(super) fn note_log_time(&mut self, log_time: UnixMillis, is_opening: bool) {
        if log_time.get() > 0 && !self.has_record && (is_opening || self.last_seen.is_none()) {
            self.last_seen = self.last_seen.max(Some(log_time));
        }
    }

    pub(super) fn witness_start(&mut self) {
        self.is_start_witnessed = true;
    }

    /// Otherwise a node that was stopped or has an empty disk would delete what the others keep.
    pub(super) fn inherit(&mut self, lengths_ms: &PauseLengths) {
        let known_until = self.last_seen.filter(|_| self.has_record).unwrap_or_default();
        // The nodes of a cluster do not start at the same moment.
        let missed = known_until.saturating_add_ms(1)..self.started.saturating_add_ms(PAUSE_MS_MIN);
        let all = Pause::all_of(lengths_ms);
        let is_known = |pause: &Pause| {
            self.pauses.iter().any(|own| own.end_ms.get().abs_diff(pause.end_ms.get()) < PAUSE_MS_MIN)
        };
        let reported = Vec::from_iter(all.filter(|pause| missed.contains(&pause.end_ms) && !is_known(pause)));
        if let Some(inherited) = self.inherited.as_mut().filter(|it| total_ms(it) < total_ms(&reported)) {
            *inherited = reported;
        }
    }

    pub(super) fn is_continuous(&self, now: UnixMillis) -> bool {
        (self.last_seen.is_some() || self.is_start_witnessed) && self.pauses(now).recent_ms() == 0
    }

    /// The step of a time that was never confirmed moves the start of this run with it.
    pub(super) fn step(&mut self, from: UnixMillis, to: UnixMillis, was_confirmed: bool) {
        if !was_confirmed {
            self.started = UnixMillis(to.get().saturating_sub(from.saturating_ms_since(self.started)));
            return;
        }
        self.pauses = self.pauses(from.min(to)).all().to_vec();
        (self.is_start_witnessed, self.inherited) = (true, None);
        let length_ms = to.saturating_ms_since(from);
        self.pauses.extend((length_ms >= PAUSE_MS_MIN).then_some(Pause { end_ms: to, length_ms }));
    }

    pub(super) fn pauses(&self, now: UnixMillis) -> Pauses {
        let last_seen = self.last_seen.filter(|_| !self.is_start_witnessed);
        let before_start = last_seen
            .map(|seen| Pause { end_ms: self.started, length_ms: self.started.saturating_ms_since(seen) });
        // Both describe the time since the last run.
        let (own, inherited) = (before_start.as_slice(), self.inherited.as_deref().unwrap_or_default());
        let before_start = if total_ms(inherited) > total_ms(own) { inherited } else { own };
        Pauses::new(now, self.pauses.iter().chain(before_start).copied())
    }
}
