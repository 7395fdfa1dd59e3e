//! What the commands of dead letters do.
//!
//! A letter and the end of its delivery are one entry: a message is either still the group's to
//! deliver or in its dead-letter queue, never in both and never in neither. The topic of the queue is
//! made by the first letter.
//!
//! A redriven letter becomes a delivery of the original place whose lease has ended, so the group gets
//! it again and no other group does; its attempts are counted afresh. Which letters were redriven is
//! the progress of a consumer group of the system's own in the dead-letter topic.
//!
//! From [`features::MESSAGE_ENDS`] on, such a delivery also names its letter, and is read from there once the
//! original has expired, was purged or was compacted. Its lease may therefore be below the minimum of its queue.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `Redriven` | `e` 5, consumer group u32, topic u32, queue u32, offset u64 | dead-letter topic u32, offset u64 |
//!
//! | While the original is gone | The delivery |
//! |---|---|
//! | the letter leaves its queue too | ends, and counts as lost unread. The leader rejects a purge that would do this |
//! | the group is reset, or changes to offsets | ends, and the letter can be redriven again |

use std::ops::Range;

use ledgermq_common::names::{DEAD_LETTER_TOPIC_PREFIX, dead_letter_topic};
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset, features};

use super::Delivery;
use super::commands::dead_letter::{DeadLetter, Letter, RedriveDeadLetters, RedrivenLetter};
use super::ends::QueueOfGroup;
use super::progress::Lease;
use super::results::{DeadLettered, DeliveryOutcome};
use crate::defects::{self, Defect};
use crate::encoding::record::in_map;
use crate::encoding::record_keys::RecordKey;
use crate::index::consume_queue::span::IndexEntry;
use crate::kernel::Kernel;
use crate::kernel::commands::naming::{
    ConsumerGroupSettings, CreateConsumerGroup, CreateTopic, TopicSettings,
};
use crate::kernel::effects::Effects;
use crate::kernel::lite::is_lite;
use crate::kernel::refusal::Refusal;
use crate::kernel::topics::TopicResult;
use crate::message::reference::DeadLetterReason;
use crate::names::{AttemptHash, ClientHash, ConsumerGroupId, DeliveryEpoch, OrderKey, TopicId};
use crate::storage::Storage;

/// Its progress in a dead-letter topic says which letters were redriven. Clients cannot use the name.
pub const REDRIVE_CONSUMER_GROUP: &str = "CID_RMQ_SYS_REDRIVE";
/// A dead-letter topic has one queue.
pub(super) const DEAD_LETTER_QUEUE: QueueId = QueueId(0);

/// A dead-letter topic, and an offset in its queue.
pub(crate) type Source = (TopicId, u64);

in_map! { Redriven => Source, Delivery.redriven }

/// Whether a group gets a message again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Offered {
    Yes,
    TopicGone,
    Expired,
}

impl Delivery {
    pub(crate) fn dead_letter(
        &mut self,
        kernel: &mut Kernel,
        storage: &Storage,
        command: &DeadLetter,
        payload_at: PhysicalOffset,
        effects: &mut Effects,
    ) -> Result<DeadLettered, Refusal> {
        let group =
            kernel.consumer_groups.get(&command.consumer_group).ok_or(Refusal::ConsumerGroupUnknown)?;
        let (name, attempts_max) = (dead_letter_topic(&group.name), group.settings.attempts_max);
        let mut created = false;
        let mut outcomes = Vec::with_capacity(command.letters.len());
        for (letter, record_at) in command.positioned() {
            let outcome = self.give_up(kernel, storage, command, letter, attempts_max);
            if outcome == DeliveryOutcome::Done {
                let TopicResult { id: topic, created: is_new } = kernel
                    .create_topic(CreateTopic { name: name.clone(), settings: TopicSettings::normal(1) })?;
                created |= is_new;
                let physical = payload_at
                    .checked_add(record_at)
                    .expect("an entry lies inside the CommitLog's range of offsets");
                let record_bytes =
                    u32::try_from(letter.record.encoded_bytes()).expect("a topic name is short");
                let stored_at = kernel.scalars.now;
                let tag_code = letter.record.tag_code;
                let entry = IndexEntry::single(physical, record_bytes, tag_code, stored_at);
                if kernel.feature_level() >= features::RETRY_TOPICS {
                    kernel.keys.add_place(topic, physical, record_bytes);
                }
                let copies = match () {
                    () if defects::is_active(Defect::LetterTwice) => 2,
                    () if defects::is_active(Defect::LetterLost) => 0,
                    () => 1,
                };
                for _ in 0..copies {
                    let Some(at) = kernel.make_visible(topic, DEAD_LETTER_QUEUE, entry, effects) else {
                        break;
                    };
                    // The letter keeps the bytes of the message it refers to.
                    kernel.note_reference(topic, DEAD_LETTER_QUEUE, at.get(), letter.record.physical);
                }
                effects.released.insert((command.consumer_group, command.topic));
            }
            outcomes.push(outcome);
        }
        Ok(DeadLettered { created, outcomes })
    }

    /// Ends the delivery, if it is still there to be given up.
    fn give_up(
        &mut self,
        kernel: &mut Kernel,
        storage: &Storage,
        command: &DeadLetter,
        letter: &Letter,
        attempts_max: u32,
    ) -> DeliveryOutcome {
        let (group, topic) = (command.consumer_group, command.topic);
        let now = kernel.scalars.now;
        // The message was relocated after the leader had located it, and the letter would refer to deleted bytes.
        let is_released = letter.record.physical < kernel.references.progress.released_below
            && (storage.has_moved((topic, letter.queue.get()))
                || self.redriven.contains_key(&((group, topic, letter.queue.get()), letter.offset.get())));
        match self.find_delivery(kernel, group, topic, letter.queue, letter.offset, letter.epoch) {
            Ok(_) if is_released => DeliveryOutcome::Stale,
            Ok((lease, subscription)) => {
                let is_exhausted = lease.until <= now && lease.is_last(attempts_max);
                if letter.record.reason == DeadLetterReason::AttemptsExhausted && !is_exhausted {
                    return DeliveryOutcome::Stale;
                }
                if !defects::is_active(Defect::LetterWithoutEnd) {
                    subscription.end_lease(letter.queue, letter.offset, lease);
                }
                kernel.dirty.insert(RecordKey::Progress((group, topic, letter.queue.get())));
                self.forget_redrive(kernel, (group, topic, letter.queue.get()), letter.offset.get());
                DeliveryOutcome::Done
            }
            Err(outcome) => outcome,
        }
    }

    pub(crate) fn redrive(
        &mut self,
        kernel: &mut Kernel,
        storage: &Storage,
        command: &RedriveDeadLetters,
        effects: &mut Effects,
    ) -> Result<Vec<DeliveryOutcome>, Refusal> {
        let group =
            kernel.consumer_groups.get(&command.consumer_group).ok_or(Refusal::ConsumerGroupUnknown)?;
        let letters =
            *kernel.topic_names.get(&dead_letter_topic(&group.name)).ok_or(Refusal::TopicUnknown)?;
        let redriver = self.redriver(kernel);
        let outcomes = command
            .letters
            .iter()
            .map(|letter| {
                self.redrive_one(
                    kernel,
                    storage,
                    command.consumer_group,
                    (letters, redriver),
                    *letter,
                    effects,
                )
            })
            .collect();
        Ok(outcomes)
    }

    /// The group whose progress says which letters were given back.
    pub(super) fn redriver(&mut self, kernel: &mut Kernel) -> ConsumerGroupId {
        let create = CreateConsumerGroup {
            name: REDRIVE_CONSUMER_GROUP.to_owned(),
            settings: ConsumerGroupSettings::default(),
        };
        kernel.create_consumer_group(create).id
    }

    /// `false` if it was given back before.
    pub(super) fn mark_redriven(
        &mut self,
        kernel: &mut Kernel,
        letters: TopicId,
        redriver: ConsumerGroupId,
        letter: QueueOffset,
    ) -> bool {
        let redriven = self.subscriptions.entry((redriver, letters)).or_default();
        let redriven = redriven.progress_mut(DEAD_LETTER_QUEUE.get(), 0);
        if !redriven.is_unseen(letter.get()) && !defects::is_active(Defect::RedrivenTwice) {
            return false;
        }
        redriven.see(letter.get(), letter.get() + 1);
        kernel.dirty.insert(RecordKey::Progress((redriver, letters, DEAD_LETTER_QUEUE.get())));
        true
    }

    fn redrive_one(
        &mut self,
        kernel: &mut Kernel,
        storage: &Storage,
        group: ConsumerGroupId,
        (letters, redriver): (TopicId, ConsumerGroupId),
        letter: RedrivenLetter,
        effects: &mut Effects,
    ) -> DeliveryOutcome {
        if self.by_offsets.contains_key(&group) {
            return DeliveryOutcome::NeverDelivered;
        }
        let retained = kernel.range(letters, DEAD_LETTER_QUEUE.get()).unwrap_or_default();
        if letter.letter.get() >= retained.max {
            return DeliveryOutcome::NeverDelivered;
        }
        let queue = letter.queue.get();
        let Some(range) = kernel.range(letter.topic, queue) else { return DeliveryOutcome::TopicUnknown };
        let source = self.records_ends(kernel).then_some((letters, letter.letter.get()));
        if letter.offset.get() >= range.max || (letter.offset.get() < range.min && source.is_none()) {
            return DeliveryOutcome::NeverDelivered;
        }
        let has_expired = source.is_some() && letter.letter.get() < retained.min;
        if has_expired || !self.mark_redriven(kernel, letters, redriver, letter.letter) {
            return DeliveryOutcome::AlreadyConsumed;
        }
        self.offer_again(
            kernel,
            storage,
            group,
            (letter.topic, letter.queue, letter.offset),
            (0, source),
            effects,
        );
        DeliveryOutcome::Done
    }

    /// Makes a message a delivery whose lease has ended, after so many attempts.
    pub(super) fn offer_again(
        &mut self,
        kernel: &mut Kernel,
        storage: &Storage,
        group: ConsumerGroupId,
        (topic, queue, offset): (TopicId, QueueId, QueueOffset),
        (attempt, source): (u32, Option<Source>),
        effects: &mut Effects,
    ) -> Offered {
        let (queue, offset) = (queue.get(), offset.get());
        let Some(range) = kernel.range(topic, queue) else { return Offered::TopicGone };
        if offset >= range.max || (offset < range.min && source.is_none()) {
            return Offered::Expired;
        }
        let is_read_from_letter =
            source.is_some() && self.may_be_compacted(kernel, storage, topic, queue, offset);
        let lease = Lease {
            until: kernel.scalars.now,
            popped_at: kernel.scalars.now,
            epoch: DeliveryEpoch(kernel.scalars.next_epoch),
            client: ClientHash(0),
            received_by: AttemptHash(0),
            attempt,
            renewal: 0,
            auto_renew: false,
            suspended: false,
            // Its place in an order is found when it is planned.
            order: OrderKey(0),
        };
        let subscription = self.subscriptions.entry((group, topic)).or_default();
        // Also where the next line makes the progress of a queue and nothing more.
        kernel.dirty.insert(RecordKey::Progress((group, topic, queue)));
        let progress = subscription.progress_mut(queue, range.min);
        // A group that was reset has it before it again, or has it leased: nothing is lost.
        if progress.is_unseen(offset) {
            if !is_read_from_letter {
                return Offered::Yes;
            }
            progress.see(offset, offset + 1);
        }
        if let Some(source) = source {
            let key = ((group, topic, queue), offset);
            self.redriven.entry(key).and_modify(|known| *known = source.max(*known)).or_insert(source);
            kernel.dirty.insert(RecordKey::Redriven(key));
        }
        if progress.leases.contains_key(&offset) {
            return Offered::Yes;
        }
        subscription.add_leases(queue, &[(offset, lease)]);
        kernel.scalars.next_epoch += 1;
        effects.released.insert((group, topic));
        if is_lite(queue) {
            self.released(kernel, (group, topic, queue), effects);
        }
        self.forget_skips(kernel, (group, topic, queue), offset..offset + 1);
        Offered::Yes
    }

    /// Each replica compacts in its own time, so apply does not know whether the message is still there.
    fn may_be_compacted(
        &self,
        kernel: &Kernel,
        storage: &Storage,
        topic: TopicId,
        queue: u32,
        offset: u64,
    ) -> bool {
        kernel.topic_config(topic).is_compacted() || offset < storage.seal_of((topic, queue)).clean_end
    }

    /// The offsets `within` whose deliveries are open and name a dead letter.
    pub(super) fn open_redrives(&self, key: QueueOfGroup, within: Range<u64>) -> Vec<u64> {
        let offsets =
            self.redriven.range((key, within.start)..(key, within.end)).map(|((_, offset), _)| *offset);
        offsets
            .filter(|offset| self.progress_of(key).is_some_and(|of| of.leases.contains_key(offset)))
            .collect()
    }

    pub(super) fn forget_redrive(&mut self, kernel: &mut Kernel, key: QueueOfGroup, offset: u64) {
        if self.redriven.remove(&(key, offset)).is_some() {
            kernel.dirty.insert(RecordKey::Redriven((key, offset)));
        }
    }

    pub(super) fn forget_redrives(&mut self, kernel: &mut Kernel, key: QueueOfGroup, within: Range<u64>) {
        let known = self.redriven.range((key, within.start)..(key, within.end));
        for offset in Vec::from_iter(known.map(|((_, offset), _)| *offset)) {
            self.forget_redrive(kernel, key, offset);
        }
    }

    /// Takes its dead letter from a delivery. Returns whether that ended it, because its original is gone.
    fn detach_redrive(
        &mut self,
        kernel: &mut Kernel,
        key @ (group, topic, queue): QueueOfGroup,
        offset: u64,
    ) -> bool {
        self.forget_redrive(kernel, key, offset);
        let is_gone = kernel.range(topic, queue).is_some_and(|range| offset < range.min);
        let lease = self.progress_of(key).and_then(|of| of.leases.get(&offset)).copied().filter(|_| is_gone);
        let Some((lease, subscription)) = lease.zip(self.subscriptions.get_mut(&(group, topic))) else {
            return false;
        };
        subscription.end_lease(QueueId(queue), QueueOffset(offset), lease);
        kernel.dirty.insert(RecordKey::Progress(key));
        true
    }

    /// The messages of a topic below `min` are gone, and may have been dead letters.
    pub(super) fn end_redrives_from(&mut self, kernel: &mut Kernel, letters: TopicId, min: u64) {
        if kernel.topics.get(&letters).is_some_and(|topic| !topic.name.starts_with(DEAD_LETTER_TOPIC_PREFIX))
        {
            return;
        }
        let ended = self.redriven.iter().filter(|(_, source)| source.0 == letters && source.1 < min);
        for (key, offset) in Vec::from_iter(ended.map(|(key, _)| *key)) {
            if self.detach_redrive(kernel, key, offset) {
                self.note_unread_loss(kernel, key.0, key.1, 1);
            }
        }
    }

    /// The group is about to lose its leases in these queues. No position leads back to a message that is gone, so its
    /// dead letter is open again.
    pub(super) fn reopen_letters(
        &mut self,
        kernel: &mut Kernel,
        storage: &Storage,
        group: ConsumerGroupId,
        topic: TopicId,
        queues: Range<u32>,
    ) {
        let all = ((group, topic, queues.start), 0)..((group, topic, queues.end), 0);
        for ((key, offset), (letters, letter)) in
            Vec::from_iter(self.redriven.range(all).map(|(key, of)| (*key, *of)))
        {
            if !self.detach_redrive(kernel, key, offset)
                && !self.may_be_compacted(kernel, storage, topic, key.2, offset)
            {
                continue;
            }
            let (redriver, queue) = (self.redriver(kernel), DEAD_LETTER_QUEUE.get());
            let redriven = self.subscriptions.entry((redriver, letters)).or_default().progress_mut(queue, 0);
            redriven.reopen(letter);
            kernel.dirty.insert(RecordKey::Progress((redriver, letters, queue)));
        }
    }
}
