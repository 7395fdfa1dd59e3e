//! Timers across a rewind of the log time.
//!
//! New timers must be accepted below the old `fired_through`, but the runs still hold timers that fired there, and each
//! replica has other runs. The physical offset tells the two apart.

use std::collections::BTreeSet;

use ledgermq_common::PhysicalOffset;

use super::TimerEntry;
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::alone;
use crate::encoding::record_keys::{Alone, RecordKey, TimerKey};
use crate::kernel::Kernel;
use crate::kernel::time::Rewind;
use crate::timers::Timers;

/// The timers above `fired_through` that fired before a rewind.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct EarlierFires {
    /// For each rewind where it is in the log, and how far firing had come.
    rewinds: Vec<(PhysicalOffset, TimerKey)>,
    /// Pending retries that a rewind has moved into such a range.
    rescheduled: BTreeSet<TimerKey>,
}

encoded_fields!(EarlierFires { rewinds, rescheduled });
alone! { EarlierFires => EarlierFires, Timers.queue.earlier_fires }

impl EarlierFires {
    pub(crate) fn contains(&self, key: TimerKey) -> bool {
        self.rewinds.iter().any(|(at, through)| key.physical < *at && key <= *through)
            && !self.rescheduled.contains(&key)
    }
}

impl Timers {
    pub(crate) fn rewind_timers(&mut self, kernel: &mut Kernel, rewind: Rewind) {
        let (timers, retries) = (&mut self.queue, &self.retries);
        let fired_through = timers.progress.fired_through;
        let is_retry =
            |(key, _): &TimerEntry| retries.contains_key(&key.physical) && !timers.recalled.contains(key);
        let waiting = Vec::from_iter(timers.after(fired_through).filter(is_retry).take(retries.len()));

        let present = TimerKey { deliver_at: rewind.to, physical: PhysicalOffset(u64::MAX) };
        timers.earlier_fires.rescheduled.retain(|key| *key > fired_through);
        if fired_through > present {
            timers.earlier_fires.rewinds.retain(|(_, through)| *through > fired_through);
            timers.earlier_fires.rewinds.push((kernel.applying_at, fired_through));
            timers.progress.fired_through = present;
        }
        for (key, timer) in waiting {
            let deadline = rewind.deadline(key.deliver_at);
            let mut moved = TimerKey { deliver_at: deadline.max(rewind.to.saturating_add_ms(1)), ..key };
            if deadline == key.deliver_at {
                continue;
            }
            // A run may still hold a key that an earlier rewind gave to this retry.
            while timers.recalled.contains(&moved) || moved == key {
                moved.deliver_at = moved.deliver_at.saturating_add_ms(1);
            }
            timers.recall(key);
            timers.earlier_fires.rescheduled.insert(moved);
            timers.add(moved, timer);
            kernel.dirty.insert(RecordKey::Recalled(key));
        }
        kernel.dirty.extend([RecordKey::Timers(Alone), RecordKey::EarlierFires(Alone)]);
    }
}
