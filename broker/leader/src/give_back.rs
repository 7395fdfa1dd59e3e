//! Gives back what was leased for a consumer that did not get it.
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
use ledgermq_state::{ChangeInvisible, Command, ConsumerGroupId, DeliveryEpoch, Granted, TopicId};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::arrivals::Handing;
use super::coordinator::transfer::InFlight;
use super::hosted_group::HostedGroup;

const LOG_TARGET: &str = log_target!("give_back");

/// A node repeats a receive as soon as it reaches the leader again.
const REPEATED_WITHIN: Duration = Duration::from_secs(2);

/// A delivery that is part of an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Handed {
    pub(super) queue: QueueId,
    pub(super) offset: QueueOffset,
    pub(super) epoch: DeliveryEpoch,
    pub(super) handing: Handing,
}

impl Handed {
    pub(super) fn new(lease: &Granted, handing: Handing) -> Self {
        Self { queue: lease.queue, offset: lease.offset, epoch: lease.epoch, handing }
    }
}

/// Whom they are for, and from where.
#[derive(Debug, Clone, Copy)]
pub(super) struct Of {
    pub(super) consumer_group: ConsumerGroupId,
    pub(super) topic: TopicId,
}

/// Leases that were granted to a poll. Given back when it does not take them over.
pub(super) struct Unclaimed {
    hosted: Arc<HostedGroup>,
    of: Of,
    granted: Vec<Granted>,
    runtime: Handle,
}

impl Unclaimed {
    pub(super) fn new(hosted: Arc<HostedGroup>, of: Of, granted: Vec<Granted>) -> Self {
        Self { hosted, of, granted, runtime: Handle::current() }
    }

    pub(super) fn claim(mut self) -> Vec<Granted> {
        std::mem::take(&mut self.granted)
    }
}

impl Drop for Unclaimed {
    fn drop(&mut self) {
        if self.granted.is_empty() {
            return;
        }
        let (hosted, of) = (Arc::clone(&self.hosted), self.of);
        let handed: Vec<Handed> =
            self.granted.iter().map(|lease| Handed::new(lease, Handing::default())).collect();
        self.runtime.spawn(async move { free(&hosted, of, &handed).await });
    }
}

/// Hears what becomes of an answer with these deliveries.
pub(super) fn unless_it_arrives(
    hosted: &Arc<HostedGroup>,
    of: Of,
    handed: Vec<Handed>,
    is_renewed: bool,
    in_flight: Option<InFlight>,
) -> Arrival {
    // The word comes from wherever the answer was dropped.
    let (hosted, runtime, handed) = (Arc::clone(hosted), Handle::current(), Arc::new(handed));
    let in_flight = Mutex::new(in_flight);
    Arrival::new(move |fate| {
        // A transfer of leadership waits until this is dropped.
        let in_flight = in_flight.lock().take();
        let (hosted, handed) = (Arc::clone(&hosted), Arc::clone(&handed));
        match fate {
            Fate::Arrived if is_renewed => hosted.arrivals.arrived(handed.iter().map(|of| of.epoch)),
            Fate::Arrived => {}
            Fate::NotBegun => {
                runtime.spawn(async move {
                    free(&hosted, of, &handed).await;
                    drop(in_flight);
                });
            }
            Fate::CutOff => {
                runtime.spawn(async move { retry(&hosted, of, &handed).await });
            }
        }
    })
}

/// Nobody has seen them: as if they had not been leased.
async fn free(hosted: &HostedGroup, of: Of, handed: &[Handed]) {
    let releasable =
        hosted.arrivals.release(handed.iter().map(|delivery| (delivery.epoch, delivery.handing)));
    for (delivery, _) in handed.iter().zip(releasable).filter(|(_, is_releasable)| *is_releasable) {
        if !give(hosted, Command::SuspendDelivery(change(of, delivery, 0))).await {
            return;
        }
    }
}

async fn retry(hosted: &HostedGroup, of: Of, handed: &[Handed]) {
    tokio::time::sleep(REPEATED_WITHIN).await;
    for delivery in handed {
        let Some(lease) = hosted.state.lease_of(of.consumer_group, of.topic, delivery.queue, delivery.offset)
        else {
            continue;
        };
        // A client that has changed it has it.
        let is_as_it_was = lease.epoch == delivery.epoch
            && lease.renewal == 0
            && hosted.arrivals.last_handing(delivery.epoch) == delivery.handing;
        let left_ms = lease.until.saturating_ms_since(hosted.now());
        if !is_as_it_was || left_ms == 0 {
            continue;
        }
        let group = hosted.state.consumer_group_by_id(of.consumer_group);
        let wait_ms = group.map_or(0, |group| group.settings.backoff.delay_ms(lease.attempt));
        let change = change(of, delivery, wait_ms.min(left_ms));
        if !give(hosted, Command::ChangeInvisible(change)).await {
            return;
        }
    }
}

fn change(of: Of, delivery: &Handed, invisible_ms: u64) -> ChangeInvisible {
    ChangeInvisible {
        consumer_group: of.consumer_group,
        topic: of.topic,
        queue: delivery.queue,
        offset: delivery.offset,
        epoch: delivery.epoch,
        invisible_ms,
    }
}

/// False where this replica cannot any more.
async fn give(hosted: &HostedGroup, command: Command) -> bool {
    let given = hosted.propose(command.encode(hosted.now())).await;
    if let Err(ended) = &given {
        tracing::debug!(target: LOG_TARGET, group = %hosted.name(), ?ended, "failed to release a lost delivery; it is redelivered when its lease expires");
    }
    given.is_ok()
}
