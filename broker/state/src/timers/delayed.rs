//! What the commands of delayed messages do.
//!
//! A delayed message is stored once, by the entry that appends it, and lies in no queue. Firing gives
//! it the next offset of its queue; the index entry points at the bytes that are there already. A
//! message whose time has come when it is applied is visible at once.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset};

use super::Timers;
use super::commands::{AppendDelayed, FireTimers, RecallTimer};
use super::queue::Timer;
use crate::defects::{self, Defect};
use crate::encoding::record_keys::{Alone, RecordKey, TimerKey};
use crate::index::consume_queue::span::IndexEntry;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::refusal::Refusal;
use crate::kernel::window::{TIMER_QUEUE, WindowEntry, WindowKey};

/// The result of `FireTimers`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fired {
    pub fired: u32,
    /// There are more whose time has come.
    pub more: bool,
}

/// Timers that one entry fires at most, whatever its leader asks for.
pub const FIRED_PER_ENTRY_MAX: u32 = 4_096;

impl Timers {
    pub(crate) fn append_delayed(
        &mut self,
        kernel: &mut Kernel,
        command: &AppendDelayed,
        payload_at: PhysicalOffset,
        effects: &mut Effects,
    ) -> Result<Vec<Scheduled>, Refusal> {
        let topic = kernel.topics.get(&command.topic).ok_or(Refusal::TopicUnknown)?;
        let queues = topic.queues.len();
        if command.messages.iter().any(|(_, message)| message.queue.get() as usize >= queues) {
            return Err(Refusal::QueueUnknown);
        }
        let stored_at = kernel.scalars.now;
        let mut scheduled = Vec::with_capacity(command.messages.len());
        for (deliver_at, message) in &command.messages {
            let key = WindowKey::new(kernel.feature_level(), command.topic, message);
            if let Some(first) = kernel.window.find(key).filter(|_| !defects::is_active(Defect::DelayedTwice))
            {
                let placed = placed(&first);
                scheduled.push(Scheduled { placed, stored_at: first.stored_at, repeated: true });
                continue;
            }
            let physical = payload_at
                .checked_add(u64::from(message.record_at))
                .expect("an entry lies inside the CommitLog's range of offsets");
            let record_bytes =
                u32::try_from(message.record.len()).expect("a command is bounded far below 4 GiB");
            let tag_code = message.tag_code;
            let queue = message.queue;
            let (queue, offset) = if *deliver_at <= stored_at {
                let entry = IndexEntry::single(physical, record_bytes, tag_code, stored_at);
                let offset = kernel
                    .make_visible(command.topic, queue, entry, effects)
                    .expect("the topic and its queue were found above");
                (queue.get(), offset.get())
            } else {
                let timer = Timer { topic: command.topic, queue, record_bytes, tag_code };
                self.queue.add(TimerKey { deliver_at: *deliver_at, physical }, timer);
                kernel.dirty.insert(RecordKey::Timers(Alone));
                (TIMER_QUEUE, physical.get())
            };
            let entry = WindowEntry { key: key.get(), queue, offset, stored_at };
            kernel.window.insert(entry);
            kernel.keys.add(command.topic, &message.id, message.properties(), physical, record_bytes);
            scheduled.push(Scheduled { placed: placed(&entry), stored_at, repeated: false });
        }
        Ok(scheduled)
    }

    pub(crate) fn fire(&mut self, kernel: &mut Kernel, command: FireTimers, effects: &mut Effects) -> Fired {
        // Never early, whatever the leader's clock says: by log time.
        let mut through: UnixMillis = command.through.min(kernel.scalars.now);
        if defects::is_active(Defect::EarlyFire) {
            through = through.saturating_add_ms(1_000);
        }
        let max = command.max.min(FIRED_PER_ENTRY_MAX) as usize;
        let due = self.queue.take_due(through, max, kernel.scalars.now);
        kernel.dirty.insert(RecordKey::Timers(Alone));
        kernel.dirty.extend(due.forgotten.into_iter().map(RecordKey::Recalled));
        let stored_at = kernel.scalars.now;
        let mut fired = 0;
        for (key, timer) in due.timers {
            let Timer { topic, queue, record_bytes, tag_code } = timer;
            let physical = kernel.take_place(key.physical);
            let entry = IndexEntry::single(physical, record_bytes, tag_code, stored_at);
            if defects::is_active(Defect::DoubleFire) {
                kernel.make_visible(topic, queue, entry, effects);
            }
            let message = self.take_waiting(kernel, key.physical);
            // A timer of a topic that was deleted ends here.
            if let Some(at) = kernel.make_visible(topic, queue, entry, effects) {
                if let Some(message) = message {
                    kernel.note_reference(topic, queue, at.get(), message);
                }
                fired += 1;
            }
        }
        Fired { fired, more: due.more }
    }

    pub(crate) fn recall(&mut self, kernel: &mut Kernel, command: RecallTimer) -> RecallOutcome {
        let key = TimerKey { deliver_at: command.deliver_at, physical: command.physical };
        if defects::is_active(Defect::RecalledFires) && key.deliver_at > kernel.scalars.now {
            return RecallOutcome::Recalled;
        }
        match self.queue.recall(key) {
            None => RecallOutcome::TooLate,
            Some(false) => RecallOutcome::RecalledBefore,
            Some(true) => {
                kernel.dirty.insert(RecordKey::Timers(Alone));
                kernel.dirty.insert(RecordKey::Recalled(key));
                kernel.take_place(key.physical);
                self.take_waiting(kernel, key.physical);
                RecallOutcome::Recalled
            }
        }
    }
}

fn placed(entry: &WindowEntry) -> Placed {
    if entry.queue == TIMER_QUEUE {
        Placed::Pending { physical: PhysicalOffset(entry.offset) }
    } else {
        Placed::Visible { queue: QueueId(entry.queue), offset: QueueOffset(entry.offset) }
    }
}

impl Timers {
    /// The timer with this key, unless it fired or was recalled.
    pub(crate) fn pending_timer(&self, key: TimerKey) -> Option<Timer> {
        self.queue.find(key)
    }
}

/// A delayed message that is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scheduled {
    pub placed: Placed,
    pub stored_at: UnixMillis,
    /// The message id was stored before; this is where, and nothing was stored now.
    pub repeated: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placed {
    /// Its time had come already.
    Visible { queue: QueueId, offset: QueueOffset },
    /// It waits; with its delivery time this names the timer.
    Pending { physical: PhysicalOffset },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecallOutcome {
    Recalled,
    RecalledBefore,
    /// It fired, or was recalled longer ago than recalls are remembered.
    TooLate,
}
