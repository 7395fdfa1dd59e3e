//! Messages that a consumer in offsets mode could not process, and the retry topics they wait in.
//!
//! Such a consumer commits offsets, so a message that failed must not hold up those behind it: the client sends
//! it back, and reads it again from the topic `%RETRY%group`. The message is not copied. What is in the retry
//! topic refers to it, as a dead letter does, and counts its attempts.
//!
//! | Told by `SendBack` | What its entry does |
//! |---|---|
//! | attempts are left | a timer that puts the reference into the retry topic when the delay is over |
//! | none is left, or the client wants no more | the reference goes to the dead letters at once |
//! | a dead letter is given back | it is marked as such, and the reference goes to the retry topic |
//!
//! Invariants:
//! - One failure counts once. It is known in the message-id window by the record that the consumer had and by the
//!   last reset of the queue it came from. The id of the message is no part of it: that is the same at each attempt.
//! - The bytes of a message are pinned while anything waits that refers to it. So the log is never released beyond
//!   such a message, also if the leader worked out how far before the reference was made. Such a timer lies behind
//!   its message, and is carried only together with a copy of it (`CarryRetry`).
//! - A message in the retry topic of a group that has leases again becomes a delivery in its own queue, with its
//!   attempts (`TakeRetries`).
//!
//! | Failure | Consequence |
//! |---|---|
//! | the answer is lost, and the client sends the message itself to the retry topic | it is there twice, as with RocketMQ |
//! | the log no longer has the message | answered as gone; the client sends it itself |
//! | too many wait | the same |
//! | the topic of the message is deleted while it waits | it is delivered all the same |

use ledgermq_common::limits::WAITING_RETRIES_MAX;
use ledgermq_common::names::{dead_letter_topic, retry_topic};
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset};

use super::Delivery;
use super::commands::send_back::{REFERENCE_AT, SendBack, TakeRetries, TakenRetry};
use super::dead_letters::{DEAD_LETTER_QUEUE, Offered};
use super::results::{DeliveryOutcome, SendBackOutcome};
use crate::encoding::record_keys::{RecordKey, TimerKey};
use crate::index::consume_queue::span::IndexEntry;
use crate::kernel::Kernel;
use crate::kernel::commands::naming::{CreateTopic, TopicSettings};
use crate::kernel::effects::Effects;
use crate::kernel::refusal::Refusal;
use crate::kernel::window::{TIMER_QUEUE, WindowEntry, WindowKey};
use crate::message::reference::DeadLetterReason;
use crate::names::{ConsumerGroupId, TopicId};
use crate::storage::Storage;
use crate::timers::Timers;
use crate::timers::queue::Timer;

/// A retry topic has one queue.
pub(super) const RETRY_QUEUE: QueueId = QueueId(0);

impl Delivery {
    pub(crate) fn send_back(
        &mut self,
        kernel: &mut Kernel,
        timers: &mut Timers,
        command: &SendBack,
        payload_at: PhysicalOffset,
        effects: &mut Effects,
    ) -> Result<SendBackOutcome, Refusal> {
        let group =
            kernel.consumer_groups.get(&command.consumer_group).ok_or(Refusal::ConsumerGroupUnknown)?;
        let is_retry = command.reference.reason == DeadLetterReason::SentBack;
        let name = if is_retry { retry_topic(&group.name) } else { dead_letter_topic(&group.name) };
        let letters = dead_letter_topic(&group.name);
        if command.reference.physical < kernel.references.progress.released_below {
            return Ok(SendBackOutcome::Gone);
        }
        if is_retry && timers.waiting_retries().len() >= WAITING_RETRIES_MAX {
            return Ok(SendBackOutcome::TooMany);
        }
        let key = WindowKey::of_failure(command.consumer_group, command.delivered, command.reset);
        let is_repeat = match command.letter {
            Some(letter) => !self.take_letter(kernel, &letters, letter),
            None => kernel.window.find(key).is_some(),
        };
        if is_repeat {
            return Ok(SendBackOutcome::Repeated);
        }
        let topic = kernel.create_topic(CreateTopic { name, settings: TopicSettings::normal(1) })?.id;
        let physical = payload_at
            .checked_add(REFERENCE_AT)
            .expect("an entry lies inside the CommitLog's range of offsets");
        if command.letter.is_none() {
            let stored_at = kernel.scalars.now;
            let entry = WindowEntry { key: key.get(), queue: TIMER_QUEUE, offset: physical.get(), stored_at };
            kernel.window.insert(entry);
        }
        self.place_reference(kernel, timers, topic, command, physical, effects);
        let outcome = if is_retry { SendBackOutcome::Waits } else { SendBackOutcome::DeadLetter };
        Ok(outcome)
    }

    /// Now, or when its time has come.
    fn place_reference(
        &mut self,
        kernel: &mut Kernel,
        timers: &mut Timers,
        topic: TopicId,
        command: &SendBack,
        physical: PhysicalOffset,
        effects: &mut Effects,
    ) {
        let SendBack { reference, delay_ms, .. } = command;
        let record_bytes = u32::try_from(reference.encoded_bytes()).expect("a topic name is short");
        let (tag_code, stored_at) = (reference.tag_code, kernel.scalars.now);
        kernel.keys.add_place(topic, physical, record_bytes);
        if reference.reason == DeadLetterReason::SentBack && *delay_ms > 0 {
            let deliver_at = stored_at.saturating_add_ms(*delay_ms);
            let timer = Timer { topic, queue: RETRY_QUEUE, record_bytes, tag_code };
            timers.schedule_retry(kernel, TimerKey { deliver_at, physical }, timer, reference.physical);
            return;
        }
        let entry = IndexEntry::single(physical, record_bytes, tag_code, stored_at);
        // Both kinds of topics have one queue.
        if let Some(at) = kernel.make_visible(topic, RETRY_QUEUE, entry, effects) {
            kernel.note_reference(topic, RETRY_QUEUE, at.get(), reference.physical);
        }
    }

    /// Whether the letter was not given back before.
    fn take_letter(&mut self, kernel: &mut Kernel, letters: &str, letter: QueueOffset) -> bool {
        let Some(&letters) = kernel.topic_names.get(letters) else { return false };
        let is_there =
            kernel.range(letters, DEAD_LETTER_QUEUE.get()).is_some_and(|range| letter.get() < range.max);
        let redriver = self.redriver(kernel);
        is_there && self.mark_redriven(kernel, letters, redriver, letter)
    }

    pub(crate) fn take_retries(
        &mut self,
        kernel: &mut Kernel,
        storage: &Storage,
        command: &TakeRetries,
        effects: &mut Effects,
    ) -> Result<Vec<DeliveryOutcome>, Refusal> {
        let group =
            kernel.consumer_groups.get(&command.consumer_group).ok_or(Refusal::ConsumerGroupUnknown)?;
        let &topic = kernel.topic_names.get(&retry_topic(&group.name)).ok_or(Refusal::TopicUnknown)?;
        let by_offsets = self.by_offsets.contains_key(&command.consumer_group);
        let outcomes = command.retries.iter().map(|retry| match by_offsets {
            true => DeliveryOutcome::Stale,
            false => self.take_retry(kernel, storage, command.consumer_group, topic, *retry, effects),
        });
        Ok(outcomes.collect())
    }

    fn take_retry(
        &mut self,
        kernel: &mut Kernel,
        storage: &Storage,
        group: ConsumerGroupId,
        retries: TopicId,
        taken: TakenRetry,
        effects: &mut Effects,
    ) -> DeliveryOutcome {
        let at = taken.retry.get();
        let Some(range) = kernel.range(retries, RETRY_QUEUE.get()) else {
            return DeliveryOutcome::TopicUnknown;
        };
        if !(range.min..range.max).contains(&at) {
            return DeliveryOutcome::NeverDelivered;
        }
        let subscription = self.subscriptions.entry((group, retries)).or_default();
        let progress = subscription.progress_mut(RETRY_QUEUE.get(), range.min);
        let is_first = progress.is_unseen(at);
        progress.see(at, at + 1);
        kernel.dirty.insert(RecordKey::Progress((group, retries, RETRY_QUEUE.get())));
        if !is_first {
            return DeliveryOutcome::AlreadyConsumed;
        }
        let place = (taken.topic, taken.queue, taken.offset);
        match self.offer_again(kernel, storage, group, place, (taken.attempts, None), effects) {
            Offered::Yes => DeliveryOutcome::Done,
            Offered::TopicGone => DeliveryOutcome::TopicUnknown,
            // As any message that a group had not read by then.
            Offered::Expired => {
                *self.expired_unread.entry((group, taken.topic)).or_default() += 1;
                kernel.dirty.insert(RecordKey::ExpiredUnread((group, taken.topic)));
                self.note_unread_loss(kernel, group, taken.topic, 1);
                DeliveryOutcome::NeverDelivered
            }
        }
    }
}
