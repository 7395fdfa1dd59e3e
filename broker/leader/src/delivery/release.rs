//! Releases the leases of deliveries that did not reach their consumer.
//!
//! | What became of the delivery | Others get it | An attempt |
//! |---|---|---|
//! | nobody waited for the lease any more | at once | no |
//! | the answer went to no client: it had gone, or another broker group was faster | at once | no |
//! | the client's connection ended amid the answer, or the node did that had it | after [`REPEATED_WITHIN`] and the wait of the retry policy, but not later than its lease ends | yes |
//!
//! The last kind counts as an attempt because the client may have seen the message: one that no client can
//! read must come to the dead letters. It waits because the receive may be repeated, by the client or by a
//! node whose link broke, and gets the same deliveries then.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::{QueueId, QueueOffset};
use ledgermq_edge::request::{Arrival, Fate};
use ledgermq_state::{
    ChangeInvisible, ChangeOutcome, ConsumerGroupId, DeliveryEpoch, Granted, TopicId, Typed,
};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::Delivery;
use super::arrivals::{Arrivals, Transmission};
use super::gate::InFlight;
use crate::kernel::Kernel;

const LOG_TARGET: &str = log_target!("give_back");

/// A node repeats a receive as soon as it reaches the leader again.
const REPEATED_WITHIN: Duration = Duration::from_secs(2);

/// A delivery that is part of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SentDelivery {
    pub(super) queue: QueueId,
    pub(super) offset: QueueOffset,
    pub(super) epoch: DeliveryEpoch,
    pub(super) transmission: Transmission,
}

impl SentDelivery {
    pub(super) fn new(lease: &Granted, transmission: Transmission) -> Self {
        Self { queue: lease.queue, offset: lease.offset, epoch: lease.epoch, transmission }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct SubscriptionKey {
    pub(super) consumer_group: ConsumerGroupId,
    pub(super) topic: TopicId,
}

/// Leases that were granted to a poll. They are released unless it claims them.
pub(super) struct UnclaimedLeases {
    kernel: Arc<Kernel>,
    arrivals: Arc<Arrivals>,
    subscription: SubscriptionKey,
    granted: Vec<Granted>,
    runtime: Handle,
}

impl UnclaimedLeases {
    pub(super) fn new(
        kernel: Arc<Kernel>,
        arrivals: Arc<Arrivals>,
        subscription: SubscriptionKey,
        granted: Vec<Granted>,
    ) -> Self {
        Self { kernel, arrivals, subscription, granted, runtime: Handle::current() }
    }

    pub(super) fn claim(mut self) -> Vec<Granted> {
        std::mem::take(&mut self.granted)
    }
}

impl Drop for UnclaimedLeases {
    fn drop(&mut self) {
        if self.granted.is_empty() {
            return;
        }
        let (kernel, arrivals, subscription) =
            (Arc::clone(&self.kernel), Arc::clone(&self.arrivals), self.subscription);
        let deliveries: Vec<SentDelivery> =
            self.granted.iter().map(|lease| SentDelivery::new(lease, Transmission::default())).collect();
        self.runtime
            .spawn(async move { release_unseen(&kernel, &arrivals, subscription, &deliveries).await });
    }
}

/// Returns the callback for the fate of a response with these deliveries.
pub(super) fn release_if_undelivered(
    delivery: &Arc<Delivery>,
    subscription: SubscriptionKey,
    deliveries: Vec<SentDelivery>,
    is_renewed: bool,
    in_flight: Option<InFlight>,
) -> Arrival {
    // The callback runs wherever the response is dropped, also outside the runtime.
    let (delivery, runtime, deliveries) = (Arc::clone(delivery), Handle::current(), Arc::new(deliveries));
    let in_flight = Mutex::new(in_flight);
    Arrival::new(move |fate| {
        // A transfer of leadership waits until this is dropped.
        let in_flight = in_flight.lock().take();
        let (delivery, deliveries) = (Arc::clone(&delivery), Arc::clone(&deliveries));
        match fate {
            Fate::Arrived if is_renewed => {
                delivery.arrivals.arrived(deliveries.iter().map(|sent| sent.epoch))
            }
            Fate::Arrived => {}
            Fate::NotBegun => {
                runtime.spawn(async move {
                    release_unseen(&delivery.kernel, &delivery.arrivals, subscription, &deliveries).await;
                    drop(in_flight);
                });
            }
            Fate::CutOff => {
                runtime
                    .spawn(async move { release_after_backoff(&delivery, subscription, &deliveries).await });
            }
        }
    })
}

/// Nobody has seen them: as if they had not been leased.
async fn release_unseen(
    kernel: &Kernel,
    arrivals: &Arrivals,
    subscription: SubscriptionKey,
    deliveries: &[SentDelivery],
) {
    let releasable =
        arrivals.release(deliveries.iter().map(|delivery| (delivery.epoch, delivery.transmission)));
    for (delivery, _) in deliveries.iter().zip(releasable).filter(|(_, is_releasable)| *is_releasable) {
        if !propose_release(kernel, Typed::SuspendDelivery(change(subscription, delivery, 0))).await {
            return;
        }
    }
}

async fn release_after_backoff(
    delivery: &Delivery,
    subscription: SubscriptionKey,
    deliveries: &[SentDelivery],
) {
    tokio::time::sleep(REPEATED_WITHIN).await;
    for sent in deliveries {
        let Some(lease) = delivery.kernel.state.lease_of(
            subscription.consumer_group,
            subscription.topic,
            sent.queue,
            sent.offset,
        ) else {
            continue;
        };
        // A client that has changed it has it.
        let is_as_it_was = lease.epoch == sent.epoch
            && lease.renewal == 0
            && delivery.arrivals.last_transmission(sent.epoch) == sent.transmission;
        let left_ms = lease.until.saturating_ms_since(delivery.kernel.now());
        if !is_as_it_was || left_ms == 0 {
            continue;
        }
        let group = delivery.kernel.state.consumer_group_by_id(subscription.consumer_group);
        let wait_ms = group.map_or(0, |group| group.settings.backoff.delay_ms(lease.attempt));
        let change = change(subscription, sent, wait_ms.min(left_ms));
        if !propose_release(&delivery.kernel, Typed::ChangeInvisible(change)).await {
            return;
        }
    }
}

fn change(subscription: SubscriptionKey, delivery: &SentDelivery, invisible_ms: u64) -> ChangeInvisible {
    ChangeInvisible {
        consumer_group: subscription.consumer_group,
        topic: subscription.topic,
        queue: delivery.queue,
        offset: delivery.offset,
        epoch: delivery.epoch,
        invisible_ms,
    }
}

/// Returns false if this replica can no longer propose.
async fn propose_release(kernel: &Kernel, command: Typed<ChangeOutcome>) -> bool {
    let given = kernel.propose(command.encode(kernel.now())).await;
    if let Err(ended) = &given {
        tracing::debug!(
            target: LOG_TARGET, group = %kernel.name(), ?ended,
            "failed to release a lost delivery; it is redelivered when its lease expires"
        );
    }
    given.is_ok()
}
