//! What the commands of delivery do: grant, acknowledge, move and give back leases.
//!
//! A lease is in force while the log time is before its end. After its end it still counts until the
//! message is delivered anew: a consumer that was a little late may acknowledge, which saves a
//! delivery; once somebody else has the message, the old delivery is stale.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{QueueId, QueueOffset};

use super::Delivery;
use super::commands::lease::{
    AckEntry, AckMessages, ChangeInvisible, ExtendLeases, LeaseExtension, LeaseMessages, LeasePart,
    ReleaseClient,
};
use super::ends::QueueOfGroup;
use super::progress::{Lease, Progress};
use super::results::{ChangeOutcome, DeliveryOutcome, Granted};
use super::subscription::Subscription;
use crate::defects::{self, Defect};
use crate::encoding::record_keys::RecordKey;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::lite::is_lite;
use crate::kernel::refusal::Refusal;
use crate::kernel::time::Rewind;
use crate::kernel::topics::QueueRange;
use crate::names::{AttemptHash, ClientHash, ConsumerGroupId, DeliveryEpoch, OrderKey, TopicId};

/// How soon a message of a client that ended is visible again: RocketMQ's figure.
pub const RELEASED_CLIENT_INVISIBLE_MS: u64 = 1_000;

/// What happens to a lease besides its new end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseChange {
    Move,
    /// The next delivery does not count as another attempt.
    Suspend,
    /// The lease no longer ends with its client. The receipt handle stays valid.
    Detach,
}

impl Delivery {
    pub(crate) fn lease(
        &mut self,
        kernel: &mut Kernel,
        command: &LeaseMessages,
    ) -> Result<Vec<Granted>, Refusal> {
        let group =
            kernel.consumer_groups.get(&command.consumer_group).ok_or(Refusal::ConsumerGroupUnknown)?;
        let attempts_max = group.settings.attempts_max;
        let topic = kernel.topics.get(&command.topic).ok_or(Refusal::TopicUnknown)?;
        if self.by_offsets.contains_key(&command.consumer_group) {
            return Ok(Vec::new());
        }
        let key = (command.consumer_group, command.topic);
        let subscription = self.subscriptions.entry(key).or_default();
        let is_shortened = defects::is_active(Defect::ShortenedLease);
        let mut granting = Granting {
            invisible_ms: if is_shortened { command.invisible_ms / 2 } else { command.invisible_ms },
            client: command.client,
            received_by: AttemptHash::of(command.client, &command.attempt_id),
            auto_renew: command.auto_renew,
            now: kernel.scalars.now,
            attempts_max,
            next_epoch: &mut kernel.scalars.next_epoch,
            granted: Vec::new(),
        };
        for part in &command.parts {
            let queue = part.queue.get();
            let Some(&range) = topic.queues.get(queue as usize) else { continue };
            granting.part(part, range, subscription);
            kernel.dirty.insert(RecordKey::Progress((command.consumer_group, command.topic, queue)));
        }
        Ok(granting.granted)
    }

    pub(crate) fn ack(
        &mut self,
        kernel: &mut Kernel,
        command: &AckMessages,
        effects: &mut Effects,
    ) -> Vec<DeliveryOutcome> {
        let (group, topic) = (command.consumer_group, command.topic);
        let mut outcomes = Vec::with_capacity(command.entries.len());
        for entries in command.entries.chunk_by(|a, b| a.queue == b.queue) {
            let Some(&AckEntry { queue, .. }) = entries.first() else { continue };
            let subscription = match self.find_queue(kernel, group, topic, queue) {
                Ok(subscription) => subscription,
                Err(outcome) => {
                    outcomes.extend(entries.iter().map(|_| outcome));
                    continue;
                }
            };
            let ended =
                subscription.end_leases(queue.get(), |progress| take_acked(progress, entries, &mut outcomes));
            if !ended.is_empty() {
                kernel.dirty.insert(RecordKey::Progress((group, topic, queue.get())));
            }
            for &(offset, _) in &ended {
                if defects::is_active(Defect::AckOfAnother) {
                    self.see_for_all(topic, queue, QueueOffset(offset));
                }
                self.forget_redrive(kernel, (group, topic, queue.get()), offset);
            }
            // What waited for these in order may go now.
            if ended.iter().any(|(_, lease)| lease.order != OrderKey(0)) {
                self.released(kernel, (group, topic, queue.get()), effects);
            }
        }
        outcomes
    }

    /// Only in a broken build: no group of the topic gets this message any more.
    fn see_for_all(&mut self, topic: TopicId, queue: QueueId, offset: QueueOffset) {
        for ((_, of), subscription) in &mut self.subscriptions {
            if *of == topic {
                subscription.progress_mut(queue.get(), 0).see(offset.get(), offset.get() + 1);
            }
        }
    }

    pub(crate) fn change_invisible(
        &mut self,
        kernel: &mut Kernel,
        command: &ChangeInvisible,
        change: LeaseChange,
        effects: &mut Effects,
    ) -> ChangeOutcome {
        let now = kernel.scalars.now;
        let (group, topic) = (command.consumer_group, command.topic);
        match self.find_delivery(kernel, group, topic, command.queue, command.offset, command.epoch) {
            Ok((lease, subscription)) => {
                let moved = Lease {
                    until: now.saturating_add_ms(command.invisible_ms),
                    renewal: lease.renewal.saturating_add(1),
                    auto_renew: false,
                    suspended: change == LeaseChange::Suspend,
                    client: if change == LeaseChange::Detach { ClientHash::NONE } else { lease.client },
                    ..lease
                };
                if !defects::is_active(Defect::ChangeIgnored) {
                    subscription.move_lease(command.queue, command.offset, lease, moved);
                }
                kernel.dirty.insert(RecordKey::Progress((group, topic, command.queue.get())));
                self.released(kernel, (group, topic, command.queue.get()), effects);
                ChangeOutcome::Changed { until: moved.until, renewal: moved.renewal, attempt: moved.attempt }
            }
            Err(outcome) => ChangeOutcome::Not(outcome),
        }
    }

    pub(crate) fn extend(&mut self, kernel: &mut Kernel, command: &ExtendLeases) -> Vec<DeliveryOutcome> {
        command.extensions.iter().map(|extension| self.extend_one(kernel, extension)).collect()
    }

    fn extend_one(&mut self, kernel: &mut Kernel, extension: &LeaseExtension) -> DeliveryOutcome {
        let now = kernel.scalars.now;
        let LeaseExtension { consumer_group, topic, queue, offset, epoch, .. } = *extension;
        match self.find_delivery(kernel, consumer_group, topic, queue, offset, epoch) {
            Ok((lease, subscription)) => {
                let moved = Lease {
                    until: lease.until.max(now.saturating_add_ms(extension.invisible_ms)),
                    renewal: lease.renewal.saturating_add(1),
                    auto_renew: lease.auto_renew && extension.keep_renewing,
                    ..lease
                };
                subscription.move_lease(queue, offset, lease, moved);
                kernel.dirty.insert(RecordKey::Progress((consumer_group, topic, queue.get())));
                DeliveryOutcome::Done
            }
            Err(outcome) => outcome,
        }
    }

    pub(crate) fn release_client(
        &mut self,
        kernel: &mut Kernel,
        command: ReleaseClient,
        effects: &mut Effects,
    ) -> u32 {
        let soon = kernel.scalars.now.saturating_add_ms(RELEASED_CLIENT_INVISIBLE_MS);
        let group = command.consumer_group;
        let mut released = 0;
        for (&(_, topic), subscription) in self
            .subscriptions
            .range_mut((group, TopicId(0))..)
            .take_while(|((of_group, _), _)| *of_group == group)
        {
            for (queue, offset) in Vec::from_iter(subscription.clients.of(command.client)) {
                let progress = subscription.queues.get(&queue);
                let Some(&lease) = progress.and_then(|progress| progress.leases.get(&offset)) else {
                    continue;
                };
                let moved = Lease { until: lease.until.min(soon), auto_renew: false, ..lease };
                subscription.move_lease(QueueId(queue), QueueOffset(offset), lease, moved);
                kernel.dirty.insert(RecordKey::Progress((group, topic, queue)));
                effects.released.insert((group, topic));
                released += 1;
            }
        }
        self.drop_lite_client(kernel, group, command.client);
        released
    }

    /// What waited for a delivery of this queue may go now.
    pub(super) fn released(
        &mut self,
        kernel: &Kernel,
        key @ (group, topic, queue): QueueOfGroup,
        effects: &mut Effects,
    ) {
        if is_lite(queue) {
            effects.lite.extend(self.lite.readers_of_group(topic, queue, group));
            self.update_backlog(kernel, key);
        }
        if !is_lite(queue) || self.reads_parent(group, topic) {
            effects.released.insert((group, topic));
        }
    }

    pub(super) fn find_delivery(
        &mut self,
        kernel: &Kernel,
        group: ConsumerGroupId,
        topic: TopicId,
        queue: QueueId,
        offset: QueueOffset,
        epoch: DeliveryEpoch,
    ) -> Result<(Lease, &mut Subscription), DeliveryOutcome> {
        let subscription = self.find_queue(kernel, group, topic, queue)?;
        let progress = subscription.queues.get(&queue.get()).ok_or(DeliveryOutcome::NeverDelivered)?;
        Ok((progress.delivery(offset.get(), epoch)?, subscription))
    }

    /// The subscription, if it has a progress in this queue.
    fn find_queue(
        &mut self,
        kernel: &Kernel,
        group: ConsumerGroupId,
        topic: TopicId,
        queue: QueueId,
    ) -> Result<&mut Subscription, DeliveryOutcome> {
        if !kernel.consumer_groups.contains_key(&group) {
            return Err(DeliveryOutcome::ConsumerGroupUnknown);
        }
        if !kernel.topics.contains_key(&topic) {
            return Err(DeliveryOutcome::TopicUnknown);
        }
        let subscription = self.subscriptions.get_mut(&(group, topic));
        subscription.filter(|of| of.queues.contains_key(&queue.get())).ok_or(DeliveryOutcome::NeverDelivered)
    }
}

/// Takes the leases that the entries acknowledge, and adds the outcome of each entry.
fn take_acked(
    progress: &mut Progress,
    entries: &[AckEntry],
    outcomes: &mut Vec<DeliveryOutcome>,
) -> Vec<(u64, Lease)> {
    let mut taken = Vec::with_capacity(entries.len());
    for entry in entries {
        let offset = entry.offset.get();
        let refusal = progress.delivery(offset, entry.epoch).err();
        if refusal.is_none() && !defects::is_active(Defect::ForgottenAck) {
            taken.extend(progress.take_lease(offset).map(|lease| (offset, lease)));
        }
        outcomes.push(refusal.unwrap_or(DeliveryOutcome::Done));
    }
    taken
}

/// The work on one lease command, with or without order.
pub(super) struct Granting<'a> {
    pub invisible_ms: u64,
    pub client: ClientHash,
    pub received_by: AttemptHash,
    pub auto_renew: bool,
    pub now: UnixMillis,
    pub attempts_max: u32,
    pub next_epoch: &'a mut u64,
    pub granted: Vec<Granted>,
}

impl Granting<'_> {
    fn part(&mut self, part: &LeasePart, range: QueueRange, subscription: &mut Subscription) {
        let queue = part.queue;
        subscription.progress_mut(queue.get(), range.min);
        let ended = |subscription: &Subscription, offset: &QueueOffset, now: UnixMillis| {
            let progress = subscription.queues.get(&queue.get())?;
            progress.leases.get(&offset.get()).filter(|lease| lease.until <= now).copied()
        };
        for offset in &part.redeliver {
            // One that was delivered often enough goes to the dead letters and to no consumer.
            let lease = ended(subscription, offset, self.now);
            if let Some(lease) = lease.filter(|lease| !lease.is_last(self.attempts_max)) {
                let is_back = defects::is_active(Defect::AttemptBack);
                let next = self.new_lease(if is_back { 1 } else { lease.next_attempt() });
                subscription.move_lease(queue, *offset, lease, next);
                self.grant(queue, *offset, next);
            }
        }
        for offset in &part.finish {
            if let Some(lease) = ended(subscription, offset, self.now) {
                subscription.end_lease(queue, *offset, lease);
            }
        }
        // Messages that are not there yet cannot be seen: a wrong plan must not skip them.
        let from = part.from.get().max(range.min);
        let to = part.to.get().min(range.max);
        let mut taken: Vec<u64> = part
            .take
            .iter()
            .map(|offset| offset.get())
            .filter(|offset| (from..to).contains(offset))
            .collect();
        taken.sort_unstable();
        taken.dedup();
        let progress = subscription.progress_mut(queue.get(), range.min);
        taken.retain(|offset| progress.is_unseen(*offset));
        progress.see(from, to);
        if defects::is_active(Defect::MessageSkipped) && taken.len() > 1 {
            taken.pop();
        }
        let leases = Vec::from_iter(taken.into_iter().map(|offset| (offset, self.new_lease(1))));
        subscription.add_leases(queue.get(), &leases);
        self.granted.reserve(leases.len());
        for (offset, lease) in leases {
            self.grant(queue, QueueOffset(offset), lease);
        }
    }

    pub(super) fn new_lease(&mut self, attempt: u32) -> Lease {
        let epoch = DeliveryEpoch(*self.next_epoch);
        *self.next_epoch += 1;
        Lease {
            until: self.now.saturating_add_ms(self.invisible_ms),
            popped_at: self.now,
            epoch,
            client: self.client,
            received_by: self.received_by,
            attempt,
            renewal: 0,
            auto_renew: self.auto_renew,
            suspended: false,
            order: OrderKey(0),
        }
    }

    pub(super) fn grant(&mut self, queue: QueueId, offset: QueueOffset, lease: Lease) {
        self.granted.push(Granted {
            queue,
            offset,
            attempt: lease.attempt,
            epoch: lease.epoch,
            until: lease.until,
        });
    }
}

impl Delivery {
    pub(super) fn rewind_leases(&mut self, kernel: &mut Kernel, rewind: Rewind, effects: &mut Effects) {
        for (&(group, topic), subscription) in &mut self.subscriptions {
            let ahead = subscription.ends.at_least(rewind.to);
            for (_, queue, offset) in Vec::from_iter(ahead) {
                let progress = subscription.queues.get(&queue);
                let Some(&lease) = progress.and_then(|progress| progress.leases.get(&offset)) else {
                    continue;
                };
                let mut moved = lease;
                moved.until = rewind.deadline(lease.until);
                rewind.cap(&mut moved.popped_at);
                subscription.move_lease(QueueId(queue), ledgermq_common::QueueOffset(offset), lease, moved);
                kernel.dirty.insert(RecordKey::Progress((group, topic, queue)));
                effects.released.insert((group, topic));
            }
        }
    }
}
