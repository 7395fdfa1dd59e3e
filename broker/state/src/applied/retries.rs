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
//! | Record | Key | Value |
//! |---|---|---|
//! | [`WaitingRetry`] | `r` 7, physical offset u64 of a reference that waits for its time | retry topic u32, physical offset u64 of the message |
//!
//! Invariants:
//! - One failure counts once. It is known in the message-id window by the record that the consumer had and by the
//!   last reset of the queue it came from. The id of the message is no part of it: that is the same at each attempt.
//! - The bytes of a message are kept while anything waits that refers to it. So the log is never released beyond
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

use std::collections::BTreeMap;

use ledgermq_common::limits::WAITING_RETRIES_MAX;
use ledgermq_common::names::{dead_letter_topic, retry_topic};
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset};

use super::Applied;
use super::apply::Effects;
use super::dead_letters::{DEAD_LETTER_QUEUE, Offered};
use super::timers::TIMER_QUEUE;
use super::window::{WindowEntry, WindowKey};
use crate::answer::{Answer, DeliveryOutcome, Refusal, SendBackOutcome};
use crate::command::{
    CARRIED_REFERENCE_AT, CarryRetry, CreateTopic, DeadLetterReason, REFERENCE_AT, SendBack, TakeRetries,
    TakenRetry, TopicSettings,
};
use crate::consume_queue::IndexEntry;
use crate::encoded::encoded_fields;
use crate::names::{ConsumerGroupId, TopicId};
use crate::records::{Alone, RecordKey, in_map};
use crate::timers::{Timer, TimerKey};

/// A retry topic has one queue.
pub(crate) const RETRY_QUEUE: QueueId = QueueId(0);

/// What a reference refers to that waits for its time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WaitingRetry {
    pub(crate) topic: TopicId,
    pub(crate) message: PhysicalOffset,
}

encoded_fields!(WaitingRetry { topic, message });

in_map! { WaitingRetry: b"r\x07", PhysicalOffset => WaitingRetry, keeping.retries }

/// The message that lies lowest.
pub(crate) fn lowest(waiting: &BTreeMap<PhysicalOffset, WaitingRetry>) -> Option<(PhysicalOffset, TopicId)> {
    waiting.values().map(|waiting| (waiting.message, waiting.topic)).min()
}

impl Applied {
    pub(super) fn send_back(
        &mut self,
        command: &SendBack,
        payload_at: PhysicalOffset,
        effects: &mut Effects,
    ) -> Result<Answer, Refusal> {
        let group = self.consumer_groups.get(&command.consumer_group).ok_or(Refusal::ConsumerGroupUnknown)?;
        let is_retry = command.reference.reason == DeadLetterReason::SentBack;
        let name = if is_retry { retry_topic(&group.name) } else { dead_letter_topic(&group.name) };
        let letters = dead_letter_topic(&group.name);
        if command.reference.physical < self.keeping.progress.released_below {
            return Ok(Answer::SentBack(SendBackOutcome::Gone));
        }
        if is_retry && self.keeping.retries.len() >= WAITING_RETRIES_MAX {
            return Ok(Answer::SentBack(SendBackOutcome::TooMany));
        }
        let key = WindowKey::of_failure(command.consumer_group, command.delivered, command.reset);
        let is_repeat = match command.letter {
            Some(letter) => !self.take_letter(&letters, letter),
            None => self.window.find(key).is_some(),
        };
        if is_repeat {
            return Ok(Answer::SentBack(SendBackOutcome::Repeated));
        }
        let Answer::Topic { id: topic, .. } =
            self.create_topic(CreateTopic { name, settings: TopicSettings::normal(1) })?
        else {
            unreachable!("a topic is created or found")
        };
        let physical = payload_at
            .checked_add(REFERENCE_AT)
            .expect("an entry lies inside the CommitLog's range of offsets");
        if command.letter.is_none() {
            let stored_at = self.scalars.now;
            let entry = WindowEntry { key: key.get(), queue: TIMER_QUEUE, offset: physical.get(), stored_at };
            self.window.insert(entry);
        }
        self.place_reference(topic, command, physical, effects);
        let outcome = if is_retry { SendBackOutcome::Waits } else { SendBackOutcome::DeadLetter };
        Ok(Answer::SentBack(outcome))
    }

    /// Now, or when its time has come.
    fn place_reference(
        &mut self,
        topic: TopicId,
        command: &SendBack,
        physical: PhysicalOffset,
        effects: &mut Effects,
    ) {
        let SendBack { reference, delay_ms, .. } = command;
        let record_bytes = u32::try_from(reference.encoded_bytes()).expect("a topic name is short");
        let (tag_code, stored_at) = (reference.tag_code, self.scalars.now);
        self.keys.add_place(topic, physical, record_bytes);
        if reference.reason == DeadLetterReason::SentBack && *delay_ms > 0 {
            let deliver_at = stored_at.saturating_add_ms(*delay_ms);
            let timer = Timer { topic, queue: RETRY_QUEUE, record_bytes, tag_code };
            self.timers.add(TimerKey { deliver_at, physical }, timer);
            self.keeping.retries.insert(physical, WaitingRetry { topic, message: reference.physical });
            self.dirty.insert(RecordKey::Timers(Alone));
            self.dirty.insert(RecordKey::WaitingRetry(physical));
            return;
        }
        let entry = IndexEntry::single(physical, record_bytes, tag_code, stored_at);
        // Both kinds of topics have one queue.
        if let Some(at) = self.make_visible(topic, RETRY_QUEUE, entry, effects) {
            self.note_reference(topic, RETRY_QUEUE, at.get(), reference.physical);
        }
    }

    /// The retry may have become due since the leader planned this.
    pub(super) fn carry_retry(&mut self, command: &CarryRetry, payload_at: PhysicalOffset) -> Answer {
        let CarryRetry { deliver_at, identity, ref reference } = *command;
        let timer = self.timers.find(TimerKey { deliver_at, physical: identity });
        let timer = timer.filter(|timer| timer.record_bytes as usize == reference.encoded_bytes());
        let (Some(timer), Some(waiting)) = (timer, self.keeping.retries.get_mut(&identity)) else {
            return Answer::Carried(0);
        };
        if !(waiting.message..payload_at).contains(&reference.physical) {
            return Answer::Carried(0);
        }
        waiting.message = reference.physical;
        let place = payload_at
            .checked_add(CARRIED_REFERENCE_AT)
            .expect("an entry lies inside the CommitLog's range of offsets");
        self.keeping.carried.insert(identity, place);
        self.keys.add_place(timer.topic, place, timer.record_bytes);
        self.keeping.progress.carried_records += 1;
        self.keeping.progress.carried_bytes +=
            u64::from(timer.record_bytes) + u64::from(reference.record_bytes);
        self.dirty.extend([
            RecordKey::WaitingRetry(identity),
            RecordKey::Carried(identity),
            RecordKey::RetentionProgress(Alone),
        ]);
        Answer::Carried(1)
    }

    /// The message that a timer refers to, if it is one of a retry; it waits no more.
    pub(super) fn take_waiting(&mut self, reference: PhysicalOffset) -> Option<PhysicalOffset> {
        let waiting = self.keeping.retries.remove(&reference)?;
        self.dirty.insert(RecordKey::WaitingRetry(reference));
        Some(waiting.message)
    }

    /// Whether the letter was not given back before.
    fn take_letter(&mut self, letters: &str, letter: QueueOffset) -> bool {
        let Some(&letters) = self.topic_names.get(letters) else { return false };
        let is_there =
            self.range(letters, DEAD_LETTER_QUEUE.get()).is_some_and(|range| letter.get() < range.max);
        let redriver = self.redriver();
        is_there && self.mark_redriven(letters, redriver, letter)
    }

    pub(super) fn take_retries(
        &mut self,
        command: &TakeRetries,
        effects: &mut Effects,
    ) -> Result<Answer, Refusal> {
        let group = self.consumer_groups.get(&command.consumer_group).ok_or(Refusal::ConsumerGroupUnknown)?;
        let &topic = self.topic_names.get(&retry_topic(&group.name)).ok_or(Refusal::TopicUnknown)?;
        let by_offsets = self.by_offsets.contains_key(&command.consumer_group);
        let outcomes = command.retries.iter().map(|retry| match by_offsets {
            true => DeliveryOutcome::Stale,
            false => self.take_retry(command.consumer_group, topic, *retry, effects),
        });
        Ok(Answer::RetriesTaken(outcomes.collect()))
    }

    fn take_retry(
        &mut self,
        group: ConsumerGroupId,
        retries: TopicId,
        taken: TakenRetry,
        effects: &mut Effects,
    ) -> DeliveryOutcome {
        let at = taken.retry.get();
        let Some(range) = self.range(retries, RETRY_QUEUE.get()) else {
            return DeliveryOutcome::TopicUnknown;
        };
        if !(range.min..range.max).contains(&at) {
            return DeliveryOutcome::NeverDelivered;
        }
        let subscription = self.subscriptions.entry((group, retries)).or_default();
        let progress = subscription.progress_mut(RETRY_QUEUE.get(), range.min);
        let is_first = progress.is_unseen(at);
        progress.see(at, at + 1);
        self.dirty.insert(RecordKey::Progress((group, retries, RETRY_QUEUE.get())));
        if !is_first {
            return DeliveryOutcome::AlreadyConsumed;
        }
        let place = (taken.topic, taken.queue, taken.offset);
        match self.offer_again(group, place, taken.attempts, None, effects) {
            Offered::Yes => DeliveryOutcome::Done,
            Offered::TopicGone => DeliveryOutcome::TopicUnknown,
            // As any message that a group had not read by then.
            Offered::Expired => {
                *self.keeping.expired_unread.entry((group, taken.topic)).or_default() += 1;
                self.dirty.insert(RecordKey::ExpiredUnread((group, taken.topic)));
                self.note_unread_loss(group, taken.topic, 1);
                DeliveryOutcome::NeverDelivered
            }
        }
    }
}
