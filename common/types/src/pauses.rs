//! Pauses: time that no node saw pass, because the cluster was stopped or its clocks stepped forward.
//!
//! A node cannot tell a long stop from clocks that are ahead. It takes the time as it is, but a pause does not count
//! towards the age of data, so nothing expires because of it (ADR 0094).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::clock::UnixMillis;

/// A shorter pause counts like any other time.
pub const PAUSE_MS_MIN: u64 = 60 * 60 * 1_000;
/// For how long after its end a pause is reported.
const RECENT_MS: u64 = 24 * 60 * 60 * 1_000;
const PAUSES_MAX: usize = 64;

/// The length of each pause, by its end.
pub type PauseLengths = BTreeMap<u64, u64>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    pub end_ms: UnixMillis,
    pub length_ms: u64,
}

impl Pause {
    pub fn all_of(lengths_ms: &PauseLengths) -> impl Iterator<Item = Self> {
        lengths_ms
            .iter()
            .map(|(end_ms, length_ms)| Self { end_ms: UnixMillis(*end_ms), length_ms: *length_ms })
    }

    fn start_ms(self) -> u64 {
        self.end_ms.get().saturating_sub(self.length_ms)
    }
}

pub fn total_ms(pauses: &[Pause]) -> u64 {
    pauses.iter().fold(0, |sum, pause| sum.saturating_add(pause.length_ms))
}

/// The pauses up to one moment, oldest first.
#[derive(Debug, Clone)]
pub struct Pauses {
    now: UnixMillis,
    pauses: Vec<Pause>,
}

impl Pauses {
    /// Pauses that overlap become one.
    pub fn new(now: UnixMillis, all: impl IntoIterator<Item = Pause>) -> Self {
        // A clock that has been set back undoes the part of a pause that is now in the future.
        let until_now = |pause: Pause| Pause {
            end_ms: pause.end_ms.min(now),
            length_ms: pause.length_ms.saturating_sub(pause.end_ms.saturating_ms_since(now)),
        };
        let mut all =
            Vec::from_iter(all.into_iter().map(until_now).filter(|it| it.length_ms >= PAUSE_MS_MIN));
        all.sort_by_key(|pause| pause.start_ms());
        let mut pauses: Vec<Pause> = Vec::new();
        for pause in all {
            match pauses.last_mut().filter(|last| pause.start_ms() <= last.end_ms.get()) {
                Some(last) => {
                    last.length_ms =
                        last.length_ms.saturating_add(pause.end_ms.saturating_ms_since(last.end_ms));
                    last.end_ms = last.end_ms.max(pause.end_ms);
                }
                None => pauses.push(pause),
            }
        }
        while pauses.len() > PAUSES_MAX {
            let oldest = pauses.remove(0);
            pauses[0].length_ms = pauses[0].length_ms.saturating_add(oldest.length_ms);
        }
        Self { now, pauses }
    }

    pub fn now(&self) -> UnixMillis {
        self.now
    }

    pub fn all(&self) -> &[Pause] {
        &self.pauses
    }

    /// The time of data that has this age.
    pub fn cutoff(&self, age_ms: u64) -> UnixMillis {
        let skip = |cutoff: u64, pause: &Pause| match cutoff < pause.end_ms.get() {
            true => cutoff.saturating_sub(pause.length_ms),
            false => cutoff,
        };
        UnixMillis(self.pauses.iter().rev().fold(self.now.get().saturating_sub(age_ms), skip))
    }

    /// The length of the pauses since the time of data that has this age.
    pub fn within_ms(&self, age_ms: u64) -> u64 {
        self.now.get().saturating_sub(age_ms) - self.cutoff(age_ms).get()
    }

    /// The length of the pauses that ended within the last day.
    pub fn recent_ms(&self) -> u64 {
        let older =
            self.pauses.partition_point(|pause| self.now.saturating_ms_since(pause.end_ms) >= RECENT_MS);
        total_ms(&self.pauses[older..])
    }

    pub fn lengths_ms(&self) -> PauseLengths {
        self.pauses.iter().map(|pause| (pause.end_ms.get(), pause.length_ms)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = PAUSE_MS_MIN;

    #[test]
    fn a_pause_that_two_nodes_report_counts_once() {
        let pause = |start: u64, end: u64| Pause {
            end_ms: UnixMillis(end * HOUR_MS),
            length_ms: (end - start) * HOUR_MS,
        };
        let pauses = Pauses::new(
            UnixMillis(100 * HOUR_MS),
            [pause(52, 60), pause(50, 58), pause(90, 120), pause(53, 55)],
        );
        assert_eq!(pauses.all(), [pause(50, 60), pause(90, 100)]);
        assert_eq!([0, 30, 31].map(|age| pauses.within_ms(age * HOUR_MS) / HOUR_MS), [0, 10, 20]);
    }
}
