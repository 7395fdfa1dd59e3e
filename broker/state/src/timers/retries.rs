//! Failed messages that wait for their next attempt ([`delivery::retries`](crate::delivery::retries)).
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | [`WaitingRetry`] | `r` 7, physical offset u64 of a reference that waits for its time | retry topic u32, physical offset u64 of the message |

use ledgermq_common::PhysicalOffset;

use super::Timers;
use super::commands::{CARRIED_REFERENCE_AT, CarryRetry};
use super::queue::Timer;
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::in_map;
use crate::encoding::record_keys::{Alone, RecordKey, TimerKey};
use crate::kernel::Kernel;
use crate::names::TopicId;

/// What a reference refers to that waits for its time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WaitingRetry {
    pub(crate) topic: TopicId,
    pub(crate) message: PhysicalOffset,
}

encoded_fields!(WaitingRetry { topic, message });

in_map! { WaitingRetry => WaitingRetry, Timers.retries }

impl Timers {
    /// The retry may have become due since the leader planned this.
    pub(crate) fn carry_retry(
        &mut self,
        kernel: &mut Kernel,
        command: &CarryRetry,
        payload_at: PhysicalOffset,
    ) -> u32 {
        let CarryRetry { deliver_at, identity, ref reference } = *command;
        let timer = self.queue.find(TimerKey { deliver_at, physical: identity });
        let timer = timer.filter(|timer| timer.record_bytes as usize == reference.encoded_bytes());
        let (Some(timer), Some(waiting)) = (timer, self.retries.get_mut(&identity)) else {
            return 0;
        };
        if !(waiting.message..payload_at).contains(&reference.physical) {
            return 0;
        }
        waiting.message = reference.physical;
        let place = payload_at
            .checked_add(CARRIED_REFERENCE_AT)
            .expect("an entry lies inside the CommitLog's range of offsets");
        kernel.references.carried.insert(identity, place);
        kernel.keys.add_place(timer.topic, place, timer.record_bytes);
        kernel.references.progress.carried_records += 1;
        kernel.references.progress.carried_bytes +=
            u64::from(timer.record_bytes) + u64::from(reference.record_bytes);
        kernel.dirty.extend([
            RecordKey::WaitingRetry(identity),
            RecordKey::Carried(identity),
            RecordKey::RetentionProgress(Alone),
        ]);
        1
    }

    /// The message that a timer refers to, if it is one of a retry; it waits no more.
    pub(super) fn take_waiting(
        &mut self,
        kernel: &mut Kernel,
        reference: PhysicalOffset,
    ) -> Option<PhysicalOffset> {
        let waiting = self.retries.remove(&reference)?;
        kernel.dirty.insert(RecordKey::WaitingRetry(reference));
        Some(waiting.message)
    }

    /// The timer is that of a reference to `message`.
    pub(crate) fn schedule_retry(
        &mut self,
        kernel: &mut Kernel,
        key: TimerKey,
        timer: Timer,
        message: PhysicalOffset,
    ) {
        self.queue.add(key, timer);
        self.retries.insert(key.physical, WaitingRetry { topic: timer.topic, message });
        kernel.dirty.extend([RecordKey::Timers(Alone), RecordKey::WaitingRetry(key.physical)]);
    }

    /// Each with the physical offset of its reference, in that order.
    pub(crate) fn waiting_retries(&self) -> impl ExactSizeIterator<Item = (PhysicalOffset, WaitingRetry)> {
        self.retries.iter().map(|(reference, retry)| (*reference, *retry))
    }

    /// The oldest message that a retry refers to, and the retry topic.
    pub(crate) fn lowest_retry(&self) -> Option<(PhysicalOffset, TopicId)> {
        self.retries.values().map(|waiting| (waiting.message, waiting.topic)).min()
    }
}
