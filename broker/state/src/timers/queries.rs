//! Queries of timers.

use ledgermq_common::PhysicalOffset;
use ledgermq_common::clock::UnixMillis;

use super::HasTimers;
use crate::encoding::record_keys::TimerKey;
use crate::kernel::state::State;
use crate::kernel::window::TIMER_QUEUE;
use crate::message::record::Record;
use crate::names::TopicId;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimerState {
    Pending {
        topic: TopicId,
    },
    Recalled,
    /// It fired, or was recalled long ago.
    Over,
    Unknown,
}

/// A delayed message or a retry that is not due yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingTimer {
    pub deliver_at: UnixMillis,
    /// Where its record was first stored.
    pub id: PhysicalOffset,
    pub topic: TopicId,
    pub record_bytes: u32,
}

impl<S: HasTimers> State<S> {
    /// The pending ones among the next `max` timers after a delivery time and an id, and the position to continue
    /// from if there may be more.
    pub fn timers_after(
        &self,
        (deliver_at, physical): (UnixMillis, PhysicalOffset),
        max: usize,
    ) -> (Vec<PendingTimer>, Option<(UnixMillis, PhysicalOffset)>) {
        let (after, sealed, mut timers) = {
            let applied = self.applied_state();
            let timers = &applied.timers().queue;
            let after = TimerKey { deliver_at, physical }.max(timers.progress().fired_through);
            (after, std::sync::Arc::clone(&timers.sealed), timers.active_after(after, max))
        };
        // Files are read without the lock.
        timers.extend(sealed.after(after).take(max));
        timers.sort_unstable();
        timers.truncate(max);
        let next =
            timers.last().filter(|_| timers.len() == max).map(|(key, _)| (key.deliver_at, key.physical));
        let applied = self.applied_state();
        timers.retain(|(key, _)| {
            !applied.timers().queue.recalled().contains(key)
                && !applied.timers().queue.earlier_fires().contains(*key)
        });
        let pending = timers.into_iter().map(|(key, timer)| PendingTimer {
            deliver_at: key.deliver_at,
            id: key.physical,
            topic: timer.topic,
            record_bytes: timer.record_bytes,
        });
        (pending.collect(), next)
    }

    /// When the next timer is due.
    pub fn next_timer(&self) -> Option<UnixMillis> {
        self.applied_state().timers().queue.next()
    }

    /// Delayed messages that wait for their time.
    pub fn timers_pending(&self) -> u64 {
        self.applied_state().timers().queue.progress().pending
    }

    /// Where the record of a delayed message lies: where it was stored, or was carried to since.
    pub fn timer_place(&self, physical: PhysicalOffset) -> PhysicalOffset {
        self.applied_state().kernel().references.place_of(physical)
    }

    /// What a record is named by that lies at `place`.
    pub fn identity_of(&self, place: PhysicalOffset) -> PhysicalOffset {
        let applied = self.applied_state();
        let carried = applied.kernel().references.carried.iter().find(|(_, at)| **at == place);
        carried.map_or(place, |(&identity, _)| identity)
    }

    /// The record of a delayed message that the deduplication window has as a timer.
    pub fn scheduled_before(&self, topic: TopicId, record: &Record<'_>) -> Option<PhysicalOffset> {
        let first = self.stored_before(topic, [(record.id, record.fingerprint())])?.pop()?;
        (first.queue.get() == TIMER_QUEUE).then_some(PhysicalOffset(first.offset.get()))
    }

    /// Without the delivery time, this examines every remembered recall.
    pub fn is_recalled(&self, deliver_at: Option<UnixMillis>, physical: PhysicalOffset) -> bool {
        match deliver_at {
            Some(deliver_at) => self.timer(deliver_at, physical) == TimerState::Recalled,
            None => self.applied_state().timers().queue.recalled().iter().any(|key| key.physical == physical),
        }
    }

    pub fn timer(&self, deliver_at: UnixMillis, physical: PhysicalOffset) -> TimerState {
        let applied = self.applied_state();
        let key = TimerKey { deliver_at, physical };
        if applied.timers().queue.recalled().contains(&key) {
            TimerState::Recalled
        } else if applied.timers().queue.has_passed(key) {
            TimerState::Over
        } else {
            match applied.timers().queue.find(key) {
                Some(timer) => TimerState::Pending { topic: timer.topic },
                None => TimerState::Unknown,
            }
        }
    }
}
