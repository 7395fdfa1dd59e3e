//! Leases of consumer groups that consume in order.
//!
//! The promise, per queue and message group: at most one receive holds messages that are not
//! acknowledged, and what is delivered next is the first of them that is not. It is tracked here, in
//! apply, whatever a leader proposes:
//!
//! - a message is granted only if no lease of its order key is in force, those granted by the same
//!   command excepted;
//! - only if every delivered, unacknowledged message of the key before it is granted by the same
//!   command;
//! - and only if the consumer group has consumed its message group in all earlier generations
//!   ([`generations`](crate::routing::generations)).
//!
//! Order keys are hashes: two message groups with one key wait for each other, which is slow and right.

use std::collections::BTreeSet;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{QueueId, QueueOffset};

use super::Delivery;
use super::commands::order::{LeaseInOrder, OrderedMessage, OrderedPart};
use super::drains::Served;
use super::leases::Granting;
use super::progress::Lease;
use super::results::Granted;
use super::subscription::Subscription;
use crate::defects::{self, Defect};
use crate::encoding::record_keys::RecordKey;
use crate::kernel::Kernel;
use crate::kernel::lite::is_lite;
use crate::kernel::refusal::Refusal;
use crate::kernel::topics::QueueRange;
use crate::names::{AttemptHash, OrderKey};
use crate::routing::Routing;

impl Delivery {
    pub(crate) fn lease_in_order(
        &mut self,
        kernel: &mut Kernel,
        routing: &Routing,
        command: &LeaseInOrder,
    ) -> Result<Vec<Granted>, Refusal> {
        let group =
            kernel.consumer_groups.get(&command.consumer_group).ok_or(Refusal::ConsumerGroupUnknown)?;
        let attempts_max = group.settings.attempts_max;
        let topic = kernel.topics.get(&command.topic).ok_or(Refusal::TopicUnknown)?;
        let key = (command.consumer_group, command.topic);
        let by_offsets = self.by_offsets.contains_key(&command.consumer_group);
        self.subscriptions.entry(key).or_default();
        let mut granting = Granting {
            invisible_ms: command.invisible_ms,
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
            let served = self.served(routing, command.consumer_group, command.topic, queue);
            // Of a lite topic: only to those who read it now.
            let range = if is_lite(queue) {
                let reads = self.lite.reads(command.consumer_group, command.topic, queue, command.client)
                    || self.reads_parent(command.consumer_group, command.topic);
                reads.then(|| kernel.lite.range(command.topic, queue)).flatten()
            } else if by_offsets {
                None
            } else {
                topic.queues.get(queue as usize).map(|&range| served.bound(range))
            };
            let Some(range) = range else { continue };
            granting.ordered_part(part, range, &served, self.subscriptions.entry(key).or_default());
            kernel.dirty.insert(RecordKey::Progress((command.consumer_group, command.topic, queue)));
        }
        let granted = granting.granted;
        for part in
            command.parts.iter().filter(|part| is_lite(part.queue.get()) && !part.pass_over.is_empty())
        {
            self.update_backlog(kernel, (command.consumer_group, command.topic, part.queue.get()));
        }
        Ok(granted)
    }
}

impl Granting<'_> {
    fn ordered_part(
        &mut self,
        part: &OrderedPart,
        range: QueueRange,
        served: &Served,
        subscription: &mut Subscription,
    ) {
        let queue = part.queue;
        subscription.progress_mut(queue.get(), range.min);
        for offset in &part.pass_over {
            pass_over(queue, *offset, range, self.now, subscription);
        }
        let mut granted_here = BTreeSet::new();
        let mut messages = part.messages.clone();
        messages.sort_unstable_by_key(|message| message.offset);
        messages.dedup_by_key(|message| message.offset);
        for message in messages {
            let order = OrderKey(message.order.get().max(1));
            if served.holds(message.offset.get(), order)
                || !may_follow(queue, message.offset, order, &granted_here, self.now, subscription)
            {
                continue;
            }
            let lease = match self.next_lease(queue, message, order, range, subscription) {
                Some(lease) => lease,
                None => continue,
            };
            granted_here.insert(message.offset.get());
            self.grant(queue, message.offset, lease);
        }
    }

    fn next_lease(
        &mut self,
        queue: QueueId,
        message: OrderedMessage,
        order: OrderKey,
        range: QueueRange,
        subscription: &mut Subscription,
    ) -> Option<Lease> {
        let offset = message.offset.get();
        let progress = subscription.progress_mut(queue.get(), range.min);
        if message.again {
            let ended = progress.leases.get(&offset).filter(|lease| lease.until <= self.now).copied()?;
            // Leased before the group consumed in order, and not its turn yet.
            if offset >= range.max {
                return None;
            }
            // One that was delivered often enough goes to the dead letters first.
            if ended.is_last(self.attempts_max) {
                return None;
            }
            let next = Lease { order, ..self.new_lease(ended.next_attempt()) };
            subscription.move_lease(queue, message.offset, ended, next);
            return Some(next);
        }
        if !(range.min..range.max).contains(&offset) || !progress.is_unseen(offset) {
            return None;
        }
        progress.see(offset, offset + 1);
        let lease = Lease { order, ..self.new_lease(1) };
        subscription.add_leases(queue.get(), &[(offset, lease)]);
        Some(lease)
    }
}

/// Nothing of the same key is held by another receive, and nothing before it waits.
fn may_follow(
    queue: QueueId,
    offset: QueueOffset,
    order: OrderKey,
    granted_here: &BTreeSet<u64>,
    now: UnixMillis,
    subscription: &Subscription,
) -> bool {
    if defects::is_active(Defect::TwoHolders) {
        return true;
    }
    let Some(progress) = subscription.queues.get(&queue.get()) else { return true };
    let held = subscription.orders.get(&(queue.get(), order)).into_iter().flatten();
    held.copied().filter(|held| *held != offset.get() && !granted_here.contains(held)).all(|held| {
        let lease = progress.leases.get(&held);
        let in_force = lease.is_some_and(|lease| lease.until > now);
        if defects::is_active(Defect::ExhaustedPassed) {
            return !in_force;
        }
        held > offset.get() && !in_force
    })
}

fn pass_over(
    queue: QueueId,
    offset: QueueOffset,
    range: QueueRange,
    now: UnixMillis,
    subscription: &mut Subscription,
) {
    let progress = subscription.progress_mut(queue.get(), range.min);
    let number = offset.get();
    if (range.min..range.max).contains(&number) && progress.is_unseen(number) {
        progress.see(number, number + 1);
    } else if let Some(ended) = progress.leases.get(&number).filter(|lease| lease.until <= now).copied() {
        subscription.end_lease(queue, offset, ended);
    }
}
