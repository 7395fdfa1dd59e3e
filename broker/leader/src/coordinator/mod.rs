//! The leader's side of the [group coordinator](ledgermq_edge::request::coordinator).
//!
//! | Module | Subject |
//! |---|---|
//! | [`members`] | joining, leaving, expiry, and the list of members |
//! | [`generations`] | which consumer groups must rebalance, and the long poll for that |
//! | [`locks`] | exclusive ownership of queues |
//! | [`mode`] | whether a consumer group is consumed by leases or by offsets |
//! | [`transfer`] | what the leader writes to the log before it gives up leadership |
//!
//! Members, locks and modes are replicated, and only their changes are log entries. Heartbeats and generations are in
//! the leader's memory.

mod generations;
mod locks;
pub(super) mod members;
pub(super) mod mode;
pub(super) mod transfer;

use std::sync::Weak;
use std::time::Duration;

use ledgermq_common::{Term, features};
use ledgermq_edge::request::coordinator::CoordinatorRequest;
use ledgermq_edge::request::{CallContext, Code, GroupResponse, Refused};
use parking_lot::Mutex;
use tokio::time::MissedTickBehavior;

pub(super) use self::generations::Generations;
use self::mode::LeaseActivity;
use super::hosted_group::{Ended, HostedGroup};
use super::{renewal, send_back};

const LOG_TARGET: &str = log_target!("coordinator");

const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

/// The coordinator's memory, which is valid for one term.
#[derive(Debug, Default)]
pub struct Coordinator {
    term: Mutex<Term>,
    leases: LeaseActivity,
}

pub async fn execute(
    hosted: &HostedGroup,
    context: &CallContext,
    request: &CoordinatorRequest,
) -> Result<GroupResponse, Ended> {
    if !matches!(request, CoordinatorRequest::CheckOffsetsMode(_) | CoordinatorRequest::DeliveriesArrived(_))
    {
        check_level(hosted)?;
    }
    match request {
        CoordinatorRequest::Join(join) => members::join(hosted, join).await,
        CoordinatorRequest::Leave(leave) => members::leave(hosted, leave).await,
        CoordinatorRequest::Describe(describe) => members::describe(hosted, describe).await,
        CoordinatorRequest::CheckOffsetsMode(name) => {
            mode::check_offsets(hosted, name, true)?;
            Ok(GroupResponse::Done)
        }
        CoordinatorRequest::Watch(watch) => generations::watch(hosted, context, watch).await,
        CoordinatorRequest::Lock(queues) => locks::lock(hosted, queues).await,
        CoordinatorRequest::Unlock(queues) => locks::unlock(hosted, queues).await,
        CoordinatorRequest::DeliveriesArrived(epochs) => {
            Box::pin(renewal::renew_reported(hosted, epochs)).await
        }
    }
}

/// The label of the request in metrics.
pub fn name_of(request: &CoordinatorRequest) -> &'static str {
    match request {
        CoordinatorRequest::Join(_) => "join_group",
        CoordinatorRequest::Leave(_) => "leave_group",
        CoordinatorRequest::Describe(_) => "list_members",
        CoordinatorRequest::CheckOffsetsMode(_) => "ask_turn",
        CoordinatorRequest::Watch(_) => "await_members",
        CoordinatorRequest::Lock(_) => "lock_queues",
        CoordinatorRequest::Unlock(_) => "unlock_queues",
        CoordinatorRequest::DeliveriesArrived(_) => "deliveries_arrived",
    }
}

/// Rejects a request that needs the coordinator's commands while a replica may not know them.
pub(super) fn check_level(hosted: &HostedGroup) -> Result<(), Refused> {
    let (level, required) = (hosted.state.feature_level(), features::GROUP_COORDINATOR);
    if level >= required {
        return Ok(());
    }
    let message = format!(
        "broker group {} is at feature level {level}, and coordinated consumer groups need level {required}: once \
         all its brokers run this release, raise the level with `ledgermq admin cluster upgrade`",
        hosted.name,
    );
    Err(Refused::new(Code::PreconditionFailed, message))
}

/// Discards the heartbeats of an earlier term. Call this before anything is renewed or expired.
fn enter_term(hosted: &HostedGroup) {
    let current = hosted.term();
    let mut term = hosted.coordinator.term.lock();
    if *term != current {
        hosted.state.forget_heard();
        hosted.coordinator.leases.reset();
        *term = current;
    }
}

/// While this node leads, expires members and locks, and redelivers retries that a change of mode left behind.
pub async fn sweep_consumer_groups(hosted: Weak<HostedGroup>) {
    let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
    sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        sweep.tick().await;
        let Some(hosted) = hosted.upgrade() else { return };
        hosted.state.watch_contested_locks(hosted.now());
        if !hosted.leads() || check_level(&hosted).is_err() {
            continue;
        }
        enter_term(&hosted);
        for consumer_group in hosted.state.groups_with_expired_locks(hosted.now()) {
            hosted.waiters.generations.advance(consumer_group);
        }
        let swept = async {
            members::expire(&hosted).await?;
            send_back::redeliver_by_leases(&hosted).await
        };
        if let Err(ended) = swept.await {
            tracing::debug!(target: LOG_TARGET, group = %hosted.name, ?ended, "failed to sweep the consumer groups; will retry");
        }
    }
}
