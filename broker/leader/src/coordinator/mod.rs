//! The leader's side of the [group coordinator](ledgermq_edge::request::coordinator).
//!
//! | Module | Subject |
//! |---|---|
//! | [`members`] | joining, leaving, expiry, and the list of members |
//! | [`generations`] | which consumer groups must rebalance, and the long poll for that |
//! | [`locks`] | exclusive ownership of queues |
//! | [`mode`] | whether a consumer group is consumed by leases or by offsets |
//! | [`deletion`] | deletion of a consumer group without members |
//!
//! Members, locks and modes are replicated, and only their changes are log entries. Heartbeats and generations are in
//! the leader's memory.

pub(crate) mod deletion;
pub(crate) mod generations;
pub(crate) mod locks;
pub(crate) mod members;
pub(crate) mod mode;

use std::sync::{Arc, Weak};
use std::time::Duration;

use ledgermq_common::Term;
use ledgermq_edge::request::coordinator::CoordinatorRequest;
use parking_lot::Mutex;
use tokio::time::MissedTickBehavior;

use self::mode::LeaseActivity;
use crate::consumers::Consumers;
use crate::kernel::Kernel;
use crate::kernel::levels::check_coordinator_level;
use crate::offsets::send_back;
use crate::topics::Topics;

const LOG_TARGET: &str = log_target!("coordinator");

const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct Coordinator {
    kernel: Arc<Kernel>,
    consumers: Arc<Consumers>,
    topics: Arc<Topics>,
    /// The term for which `leases` and the heartbeats in the state are valid.
    term: Mutex<Term>,
    leases: LeaseActivity,
}

impl Coordinator {
    pub(crate) fn new(kernel: &Arc<Kernel>, consumers: &Arc<Consumers>, topics: &Arc<Topics>) -> Arc<Self> {
        Arc::new(Self {
            kernel: Arc::clone(kernel),
            consumers: Arc::clone(consumers),
            topics: Arc::clone(topics),
            term: Mutex::default(),
            leases: LeaseActivity::default(),
        })
    }
}

/// The label of the request in metrics.
pub(crate) fn name_of(request: &CoordinatorRequest) -> &'static str {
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

/// Discards the heartbeats of an earlier term. Call this before anything is renewed or expired.
fn enter_term(coordinator: &Coordinator) {
    let current = coordinator.kernel.term();
    let mut term = coordinator.term.lock();
    if *term != current {
        coordinator.kernel.state.forget_heartbeats();
        coordinator.leases.reset();
        *term = current;
    }
}

/// While this node leads, expires members and locks, and redelivers retries that a change of mode left behind.
pub(crate) async fn sweep_consumer_groups(coordinator: Weak<Coordinator>) {
    let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
    sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        sweep.tick().await;
        let Some(coordinator) = coordinator.upgrade() else { return };
        coordinator.kernel.state.watch_contested_locks(coordinator.kernel.now());
        if !coordinator.kernel.leads() || check_coordinator_level(&coordinator.kernel).is_err() {
            continue;
        }
        enter_term(&coordinator);
        for consumer_group in coordinator.kernel.state.groups_with_expired_locks(coordinator.kernel.now()) {
            coordinator.kernel.waiters.generations.advance(consumer_group);
        }
        let swept = async {
            members::expire(&coordinator.kernel).await?;
            send_back::redeliver_by_leases(&coordinator.kernel).await
        };
        if let Err(ended) = swept.await {
            tracing::debug!(
                target: LOG_TARGET, group = %coordinator.kernel.name, ?ended,
                "failed to sweep the consumer groups; will retry"
            );
        }
    }
}
