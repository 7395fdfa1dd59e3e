//! Chooses the waiting retries that are stored again, so that their segments can be deleted.
//!
//! Retries and other messages can pin the same segments, and [those move](crate::retention::relocation::pins) only after the retries have.
//! So retries also leave segments that something else pins, but only if they take a small part of them.

use std::collections::BTreeMap;

use ledgermq_common::{PhysicalOffset, features};

use super::ReadLog;
use super::pins::{NEARLY_DEAD_WEIGHT, SOON_MS};
use crate::kernel::references::Owed;
use crate::kernel::state::State;
use crate::message::reference::DeadLetterRecord;
use crate::retention::HasRetention;
use crate::retention::plans::{CARRIED_PER_RELEASED_MAX, CARRY_OVERHEAD_BYTES, LogPins};
use crate::timers::commands::CarryRetry;

impl<S: HasRetention> State<S> {
    /// The commands still refer to the original messages. A retry that is due soon or cannot be read stays, and so do
    /// those in its segment and in later ones.
    pub fn retry_carry_plan(
        &self,
        pins: &LogPins,
        segment_bytes: u64,
        bytes_max: u64,
        log: ReadLog<'_>,
    ) -> Vec<CarryRetry> {
        let segment_of = |at: PhysicalOffset| at.get() / segment_bytes * segment_bytes;
        let last = segment_of(pins.end);
        let (waiting, soon) = {
            let applied = self.applied_state();
            let lowest = applied.timers().lowest_retry();
            let is_old = lowest.is_some_and(|(message, _)| message.get() < last);
            if !is_old || applied.kernel().feature_level() < features::MOVED_PINS {
                return Vec::new();
            }
            (
                BTreeMap::from_iter(applied.timers().waiting_retries()),
                applied.kernel().scalars.now.saturating_add_ms(SOON_MS),
            )
        };
        let mut old = Vec::new();
        self.visit_owed(|record| {
            if let Owed::Timer(deliver_at, identity) = record.owed
                && let Some(retry) = waiting.get(&identity).filter(|retry| retry.message.get() < last)
            {
                old.push((segment_of(retry.message), deliver_at, identity, record));
            }
        });
        old.sort_unstable();
        let start = old.first().map_or(last, |first| first.0);
        let unpinned_below = pins.message.map_or(last, |(at, _)| segment_of(at));
        let (mut plan, mut worth_carrying, mut bytes) = (Vec::new(), 0, 0);
        for (number, &(segment, deliver_at, identity, record)) in old.iter().enumerate() {
            let read = (deliver_at > soon).then(|| log(record.place, record.record_bytes).ok()).flatten();
            let Some(reference) = read.and_then(|bytes| DeadLetterRecord::decode(&bytes).ok()) else { break };
            bytes +=
                u64::from(reference.record_bytes) + u64::from(record.record_bytes) + 2 * CARRY_OVERHEAD_BYTES;
            if bytes > bytes_max || bytes * CARRIED_PER_RELEASED_MAX > last - start {
                break;
            }
            plan.push(CarryRetry { deliver_at, identity, reference });
            let boundary = old.get(number + 1).map_or(last, |next| next.0);
            let released = boundary.min(unpinned_below).saturating_sub(start);
            let is_worth = bytes * CARRIED_PER_RELEASED_MAX <= released
                || bytes * NEARLY_DEAD_WEIGHT <= boundary - start;
            if boundary > segment && is_worth {
                worth_carrying = plan.len();
            }
        }
        plan.truncate(worth_carrying);
        plan
    }
}
