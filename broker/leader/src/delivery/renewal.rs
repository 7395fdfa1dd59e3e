//! Leases the server renews by itself, for consumers that asked for it (`auto_renew`).
//!
//! The leader looks at all leases of its group every [`SCAN_INTERVAL`], and extends by one lease
//! length those that end soon, whose client is alive and of which it knows that the client got them
//! ([`arrivals`](super::arrivals)): an answer dies with a leader, with the node that passed it on, or with a
//! connection, and renewing its leases would hide its messages for hours, while a lease that ends is
//! delivered again. That a client got a message is known to one leader only, until the lease is renewed for
//! the first time: so that happens once a consumer has worked for [`FIRST_AFTER_MS`]. After
//! [`RENEWED_MS_MAX`] in all it stops: a message a client holds for hours is stuck, and goes back by the
//! group's retry policy. Extensions travel in batches, one log entry each.
//!
//! | The leader changes before the first renewal | What tells the next one |
//! |---|---|
//! | by a [transfer](crate::hosted::transfer) | the old leader renews early |
//! | in any way | the node that passed the delivery on [reports](renew_reported) it |
//! | and that node has failed too | nothing: the lease expires |

use std::ops::Range;
use std::sync::Weak;
use std::time::Duration;

use ledgermq_common::clock::UnixMillis;
use ledgermq_edge::request::GroupResponse;
use ledgermq_edge::request::validate::AUTO_RENEW_LEASE_MS;
use ledgermq_state::{ExtendLeases, LeaseExtension, RenewableLease, Typed};
use tokio::time::MissedTickBehavior;

use super::Delivery;
use super::arrivals::Arrivals;
use crate::kernel::errors::Ended;

const LOG_TARGET: &str = log_target!("renewal");

const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// Renewed when no more than this is left; above the interval of the scan, so that no lease ends
/// between two looks.
const RENEW_AHEAD_MS: u64 = 10_000;
/// Most messages are acknowledged by then, and cost no renewal.
const FIRST_AFTER_MS: u64 = 5_000;
/// RocketMQ's `renewMaxTimeMillis`.
const RENEWED_MS_MAX: u64 = 3 * 60 * 60 * 1000;
/// Leases in one command; what is left over waits for the next command of the same scan.
const EXTENSIONS_MAX: usize = 1024;
/// Commands of one scan: beyond that the group has more leases than one leader can renew.
const COMMANDS_PER_SCAN_MAX: usize = 64;
const LEASES_MAX: usize = EXTENSIONS_MAX * COMMANDS_PER_SCAN_MAX;
const ANY_END: UnixMillis = UnixMillis(u64::MAX);

pub(crate) async fn renew_leases(delivery: Weak<Delivery>) {
    let Some(mut leadership) = delivery.upgrade().map(|delivery| delivery.kernel.raft_leadership()) else {
        return;
    };
    let mut scan = tokio::time::interval(SCAN_INTERVAL);
    scan.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = scan.tick() => {}
            changed = leadership.changed() => if changed.is_err() { return },
        }
        let Some(delivery) = delivery.upgrade() else { return };
        if delivery.kernel.leads() {
            leadership.borrow_and_update();
            let begun = delivery.kernel.now().saturating_add_ms(AUTO_RENEW_LEASE_MS - FIRST_AFTER_MS);
            if let Err(ended) = renew_due(&delivery, RENEW_AHEAD_MS, begun).await {
                tracing::debug!(
                    target: LOG_TARGET, group = %delivery.kernel.name(), ?ended,
                    "failed to renew leases; will retry while this node leads"
                );
            }
        }
        delivery.consumers.liveness().sweep();
        delivery.arrivals.sweep();
    }
}

/// What was renewed before has arrived, by the word of the leader that did it, or the client changed it.
fn is_known_to_have_arrived(lease: &RenewableLease, arrivals: &Arrivals) -> bool {
    lease.renewal > 0 || arrivals.contains(lease.epoch)
}

/// Puts every known arrival into the log, and leaves the next leader a scan to spare.
pub(crate) async fn renew_early(delivery: &Delivery) -> Result<(), Ended> {
    renew_due(delivery, 2 * RENEW_AHEAD_MS, ANY_END).await
}

/// DeliveriesArrived. When it returns, the arrivals are in the log.
pub(crate) async fn renew_reported(
    delivery: &Delivery,
    epochs: &[Range<u64>],
) -> Result<GroupResponse, Ended> {
    // Most of the reported deliveries are acknowledged, and would only fill the memory of arrivals.
    let leases = delivery.kernel.state.leases_to_renew(ANY_END, LEASES_MAX).into_iter();
    let mut open: Vec<_> = leases.filter(|lease| lease.renewal == 0).map(|lease| lease.epoch).collect();
    open.sort_unstable();
    let mut arrived = Vec::new();
    for range in epochs {
        let from = open.partition_point(|epoch| epoch.get() < range.start);
        let to = open.partition_point(|epoch| epoch.get() < range.end).max(from);
        arrived.extend(open.drain(from..to));
    }
    if !arrived.is_empty() {
        delivery.arrivals.arrived(arrived.into_iter());
        renew_early(delivery).await?;
    }
    Ok(GroupResponse::Done)
}

/// Renews the leases that end within `ahead_ms`, and those that were never renewed and end by `begun`.
async fn renew_due(delivery: &Delivery, ahead_ms: u64, begun: UnixMillis) -> Result<(), Ended> {
    let _no_changes = delivery.consumers.liveness().lease_changes().write().await;
    delivery.consumers.liveness().enter_term(delivery.kernel.term());
    let now = delivery.kernel.now();
    let soon = now.saturating_add_ms(ahead_ms);
    let mut due = delivery.kernel.state.leases_to_renew(soon, LEASES_MAX);
    // Looked for apart, so that many of them cannot keep back what ends soon.
    let first = delivery.kernel.state.leases_to_renew(begun, LEASES_MAX).into_iter();
    let first = first.filter(|lease| lease.renewal == 0 && lease.until > soon);
    due.extend(first.take(LEASES_MAX - due.len()));
    let extensions: Vec<LeaseExtension> = due
        .into_iter()
        .filter(|lease| {
            is_known_to_have_arrived(lease, &delivery.arrivals)
                && delivery.consumers.liveness().is_alive(lease.client)
        })
        .map(|lease| {
            let held_ms = now.saturating_ms_since(lease.popped_at);
            let keep_renewing = held_ms < RENEWED_MS_MAX;
            let invisible_ms = if keep_renewing {
                AUTO_RENEW_LEASE_MS
            } else {
                delivery
                    .kernel
                    .state
                    .consumer_group_by_id(lease.consumer_group)
                    .map_or(0, |group| group.settings.backoff.delay_ms(lease.attempt))
            };
            LeaseExtension {
                consumer_group: lease.consumer_group,
                topic: lease.topic,
                queue: lease.queue,
                offset: lease.offset,
                epoch: lease.epoch,
                invisible_ms,
                keep_renewing,
            }
        })
        .collect();
    for batch in extensions.chunks(EXTENSIONS_MAX) {
        let command = Typed::ExtendLeases(ExtendLeases { extensions: batch.to_vec() });
        delivery.kernel.propose(command.encode(delivery.kernel.now())).await??;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ledgermq_common::{QueueId, QueueOffset};

    use super::*;
    use ledgermq_state::{ClientHash, ConsumerGroupId, DeliveryEpoch, TopicId};

    #[test]
    fn what_is_not_known_to_have_arrived_is_renewed_only_if_it_was_before() {
        let lease = |epoch, renewal| RenewableLease {
            consumer_group: ConsumerGroupId(1),
            topic: TopicId(1),
            queue: QueueId(0),
            offset: QueueOffset(0),
            epoch: DeliveryEpoch(epoch),
            client: ClientHash::of("push"),
            popped_at: UnixMillis(0),
            until: UnixMillis(60_000),
            attempt: 1,
            renewal,
        };
        let arrivals = Arrivals::default();
        arrivals.arrived([DeliveryEpoch(10)].into_iter());
        let arrived = |epoch, renewal| is_known_to_have_arrived(&lease(epoch, renewal), &arrivals);
        assert!(!arrived(9, 0), "its answer may be lost with a node or a connection");
        assert!(arrived(9, 1), "a consumer that works for minutes is not to get it again");
        assert!(arrived(10, 0));
    }
}
