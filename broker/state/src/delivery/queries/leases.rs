//! Queries of leases and receipt handles.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::receipt_handle::ReceiptHandle;
use ledgermq_common::{QueueId, QueueOffset};

use crate::delivery::HasDelivery;
use crate::delivery::progress::Lease;
use crate::delivery::results::Granted;
use crate::kernel::state::State;
use crate::names::{AttemptHash, ClientHash, ConsumerGroupId, DeliveryEpoch, TopicId};

/// A delivery that a repeated receive gets again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepeatedDelivery {
    pub granted: Granted,
    pub renewal: u32,
}

/// A lease that its leader keeps alive while the client lives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RenewableLease {
    pub consumer_group: ConsumerGroupId,
    pub topic: TopicId,
    pub queue: QueueId,
    pub offset: QueueOffset,
    pub epoch: DeliveryEpoch,
    pub client: ClientHash,
    pub popped_at: UnixMillis,
    pub until: UnixMillis,
    pub attempt: u32,
    /// How often it was renewed so far.
    pub renewal: u32,
}

/// What a receipt handle points at, once it is known to belong to the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HandleTarget {
    pub consumer_group: ConsumerGroupId,
    pub topic: TopicId,
    pub queue: QueueId,
    pub offset: QueueOffset,
    pub epoch: DeliveryEpoch,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HandleRefusal {
    #[error("the receipt handle belongs to another broker group")]
    OtherBrokerGroup,
    #[error("the receipt handle belongs to another topic")]
    OtherTopic,
    #[error("the receipt handle belongs to another consumer group")]
    OtherConsumerGroup,
    #[error("the topic does not exist")]
    TopicUnknown,
    #[error("the consumer group does not exist")]
    ConsumerGroupUnknown,
}

/// How long after its end a lease may still be renewed: an election and a scan.
const RENEWAL_LATE_MS_MAX: u64 = 10_000;

impl<S: HasDelivery> State<S> {
    /// When the next lease of the group in the topic ends that has not ended at `now`.
    pub fn next_expiry(&self, group: ConsumerGroupId, topic: TopicId, now: UnixMillis) -> Option<UnixMillis> {
        let applied = self.applied_state();
        let subscription = applied.delivery().subscriptions.get(&(group, topic))?;
        let after = now.max(applied.kernel().scalars.now).saturating_add_ms(1);
        subscription.ends.at_least(after).next().map(|(until, _, _)| until)
    }

    /// The last delivery of the message that was neither acknowledged nor given up.
    pub fn lease_of(
        &self,
        consumer_group: ConsumerGroupId,
        topic: TopicId,
        queue: QueueId,
        offset: QueueOffset,
    ) -> Option<Lease> {
        let applied = self.applied_state();
        let progress =
            applied.delivery().subscriptions.get(&(consumer_group, topic))?.queues.get(&queue.get())?;
        progress.leases.get(&offset.get()).copied()
    }

    /// The deliveries in force that this very receive made before, at most `max`: its answer was lost.
    pub fn deliveries_of(
        &self,
        consumer_group: ConsumerGroupId,
        topic: TopicId,
        receive: AttemptHash,
        now: UnixMillis,
        max: usize,
    ) -> Vec<RepeatedDelivery> {
        let applied = self.applied_state();
        let now = now.max(applied.kernel().scalars.now);
        let Some(subscription) = applied.delivery().subscriptions.get(&(consumer_group, topic)) else {
            return Vec::new();
        };
        if receive == AttemptHash(0) {
            return Vec::new();
        }
        let made = subscription.receives.of(receive);
        made.filter_map(|(queue, offset)| {
            let lease = subscription.queues.get(&queue)?.leases.get(&offset)?;
            (lease.until > now).then_some(RepeatedDelivery {
                granted: Granted {
                    queue: QueueId(queue),
                    offset: QueueOffset(offset),
                    attempt: lease.attempt,
                    epoch: lease.epoch,
                    until: lease.until,
                },
                renewal: lease.renewal,
            })
        })
        .take(max)
        .collect()
    }

    /// Auto-renewed leases that end by `ending_by`, at most `max`. A lease that ended a while ago is
    /// not among them: its client is gone or its message about to be delivered anew.
    pub fn leases_to_renew(&self, ending_by: UnixMillis, max: usize) -> Vec<RenewableLease> {
        let applied = self.applied_state();
        let mut renewable = Vec::new();
        let ended_after = UnixMillis(applied.kernel().scalars.now.get().saturating_sub(RENEWAL_LATE_MS_MAX));
        for (&(consumer_group, topic), subscription) in &applied.delivery().subscriptions {
            let ends = subscription.ends.at_least(ended_after).take_while(|end| end.0 <= ending_by);
            for (until, queue, offset) in ends {
                let progress = subscription.queues.get(&queue);
                let Some(lease) = progress.and_then(|progress| progress.leases.get(&offset)) else {
                    continue;
                };
                if !lease.auto_renew {
                    continue;
                }
                if renewable.len() >= max {
                    return renewable;
                }
                renewable.push(RenewableLease {
                    consumer_group,
                    topic,
                    queue: QueueId(queue),
                    offset: QueueOffset(offset),
                    epoch: lease.epoch,
                    client: lease.client,
                    popped_at: lease.popped_at,
                    until,
                    attempt: lease.attempt,
                    renewal: lease.renewal,
                });
            }
        }
        renewable
    }

    /// The handle of a delivery that apply granted, `renewal` being 0 for a new one.
    pub fn handle_of(
        &self,
        consumer_group: ConsumerGroupId,
        topic: TopicId,
        granted: &Granted,
        renewal: u32,
    ) -> ReceiptHandle {
        ReceiptHandle {
            group: self.group(),
            topic_id: topic.get(),
            queue: granted.queue,
            offset: granted.offset,
            consumer_group_id: u64::from(consumer_group.get()),
            delivery_epoch: granted.epoch.get(),
            renewal,
        }
    }

    /// Checks that a handle belongs to the consumer group and topic of the request.
    pub fn check_handle(
        &self,
        handle: &ReceiptHandle,
        consumer_group: &str,
        topic: &str,
    ) -> Result<HandleTarget, HandleRefusal> {
        if handle.group != self.group() {
            return Err(HandleRefusal::OtherBrokerGroup);
        }
        let applied = self.applied_state();
        let &topic = applied.kernel().topic_names.get(topic).ok_or(HandleRefusal::TopicUnknown)?;
        let &consumer_group = applied
            .kernel()
            .consumer_group_names
            .get(consumer_group)
            .ok_or(HandleRefusal::ConsumerGroupUnknown)?;
        if topic.get() != handle.topic_id {
            return Err(HandleRefusal::OtherTopic);
        }
        if u64::from(consumer_group.get()) != handle.consumer_group_id {
            return Err(HandleRefusal::OtherConsumerGroup);
        }
        Ok(HandleTarget {
            consumer_group,
            topic,
            queue: handle.queue,
            offset: handle.offset,
            epoch: DeliveryEpoch(handle.delivery_epoch),
        })
    }
}
