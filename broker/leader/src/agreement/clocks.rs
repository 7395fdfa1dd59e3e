//! Finds the majority among the system clocks of the voters.

use ledgermq_common::clock::UnixMillis;

/// Two clocks agree if they are at most this far apart, beyond the uncertainty of their readings.
pub const OFFSET_MS_MAX: u64 = 3_000;

/// How this node's system clock stands. With several broker groups, the greatest verdict counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Verdict {
    /// Fewer than a majority have responded.
    #[default]
    Unheard,
    /// A majority has responded, but does not agree.
    Disputed,
    /// A majority agrees against this node.
    Outvoted,
    Agreed,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    pub(super) time: UnixMillis,
    pub(super) uncertainty_ms: u64,
}

impl Reading {
    /// Clocks agree if their intervals share a point, as in Marzullo's algorithm.
    fn interval(self) -> std::ops::RangeInclusive<u64> {
        let reach = OFFSET_MS_MAX / 2 + self.uncertainty_ms;
        self.time.get().saturating_sub(reach)..=self.time.get().saturating_add(reach)
    }
}

/// Each electorate has the other voters of one group; a silent one is `None`. Returns the verdict with the majority's
/// time, or in a dispute with the earliest time that is not before `last_seen`.
pub(super) fn judge(
    own: Reading,
    electorates: &[Vec<Option<Reading>>],
    last_seen: UnixMillis,
) -> (Verdict, Option<UnixMillis>) {
    // A group with one voter confirms nothing against a larger one.
    let verdicts = electorates.iter().filter(|others| !others.is_empty());
    let verdicts = verdicts.map(|others| judge_in_group(own, others, last_seen));
    verdicts.max_by_key(|(verdict, _)| *verdict).unwrap_or((Verdict::Agreed, Some(own.time)))
}

fn judge_in_group(
    own: Reading,
    others: &[Option<Reading>],
    last_seen: UnixMillis,
) -> (Verdict, Option<UnixMillis>) {
    let majority = others.len().div_ceil(2) + 1;
    let mut readings = Vec::from_iter(others.iter().flatten().copied().chain([own]));
    if readings.len() < majority {
        return (Verdict::Unheard, None);
    }
    readings.sort_by_key(|reading| reading.time);
    let mut outvoted_by = None;
    for point in readings.iter().map(|reading| *reading.interval().start()) {
        let agreeing = Vec::from_iter(readings.iter().filter(|reading| reading.interval().contains(&point)));
        if agreeing.len() >= majority {
            if own.interval().contains(&point) {
                return (Verdict::Agreed, Some(own.time));
            }
            outvoted_by = agreeing.get(agreeing.len() / 2).map(|reading| reading.time);
        }
    }
    if outvoted_by.is_some() {
        return (Verdict::Outvoted, outvoted_by);
    }
    let mut times = readings.iter().map(|reading| reading.time);
    let earliest = times.find(|time| time.saturating_add_ms(OFFSET_MS_MAX) >= last_seen);
    (Verdict::Disputed, Some(earliest.unwrap_or(last_seen)))
}
