//! Tells the stamps of a clock that was ahead from the time that follows an idle period.
//!
//! Both look like a jump. But after a wrong clock, the log returns to times that continue those before the jump.

use ledgermq_backup::GroupBackup;
use ledgermq_proto::admin::backup_entries::{Entry, Kind};
use ledgermq_state::Command;

/// A shorter jump is taken as it is.
const JUMP_MS_MIN: u64 = 60_000;
/// How much of the log is read in search of the return, beyond what the times of the uploads show.
const LOOKAHEAD_BYTES_MAX: usize = 64 << 20;

pub(super) fn stamp_of(entry: &Entry) -> Option<u64> {
    let stamp = Command::peek_stamp(&entry.payload).filter(|_| entry.kind() == Kind::Command);
    stamp.map(|stamp| stamp.get()).filter(|stamp| *stamp > 0)
}

/// Follows the stamps of a log up to a target time.
#[derive(Default)]
pub(super) struct Stamps {
    /// The latest one that was not after the target.
    last_ms: u64,
    /// The entries up to this one were written before the target, whatever their stamps say.
    early_through: Option<u64>,
    /// The index and the time of the last entry that was judged to be after the target.
    late: Option<(u64, u64)>,
}

impl Stamps {
    /// Whether the entry with this time was written after `until_ms`. Call it for each entry in order.
    pub(super) fn is_after(&mut self, saved: &GroupBackup, index: u64, at_ms: u64, until_ms: u64) -> bool {
        if at_ms <= until_ms {
            self.last_ms = self.last_ms.max(at_ms);
            return false;
        }
        if self.early_through < Some(index) && at_ms - self.last_ms >= JUMP_MS_MIN {
            self.early_through = last_early_entry(saved, index, self.last_ms..=until_ms);
        }
        let is_after = self.early_through < Some(index);
        self.late = is_after.then_some((index, at_ms));
        is_after
    }

    /// Whether the log returns to earlier times after that entry, which may then precede the target.
    pub(super) fn is_in_doubt(&self, saved: &GroupBackup) -> bool {
        let jump = self.late.filter(|(_, at_ms)| at_ms.saturating_sub(self.last_ms) >= JUMP_MS_MIN);
        jump.is_some_and(|(index, at_ms)| {
            last_early_entry(saved, index, self.last_ms..=at_ms - JUMP_MS_MIN).is_some()
        })
    }
}

/// An entry from `from` on that was stamped or uploaded within that period.
fn last_early_entry(saved: &GroupBackup, from: u64, period: std::ops::RangeInclusive<u64>) -> Option<u64> {
    if let Some(index) = saved.last_uploaded_within(period.clone()).filter(|index| *index >= from) {
        return Some(index);
    }
    let mut bytes = 0;
    // A file that cannot be read is reported if the restore needs it.
    let mut later = saved.entries_from(from).map_while(Result::ok).flatten().take_while(|entry| {
        bytes += entry.payload.len();
        bytes <= LOOKAHEAD_BYTES_MAX
    });
    later.find(|entry| stamp_of(entry).is_some_and(|stamp| period.contains(&stamp))).map(|entry| entry.index)
}
