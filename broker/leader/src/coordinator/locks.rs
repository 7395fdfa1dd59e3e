//! Queue locks give one consumer a queue exclusively, so that it can consume in FIFO order.
//!
//! A client stops consuming 30 s after it last renewed its lock, and another client gets the queue
//! [`QUEUE_LOCK_MS`](ledgermq_common::limits::QUEUE_LOCK_MS) after that renewal. A renewal costs no log entry unless
//! another client waits for the lock.

use std::collections::BTreeMap;

use ledgermq_common::QueueId;
use ledgermq_edge::request::GroupResponse;
use ledgermq_edge::request::coordinator::{QueueLocks, TopicQueue};
use ledgermq_state::{ClientHash, TopicId, Typed, UnlockQueues, UnlockedQueue};

use super::{Coordinator, enter_term};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;

const LOG_TARGET: &str = log_target!("coordinator::locks");

/// Responds with the queues that the client owns now. A queue that does not exist has no owner.
pub(crate) async fn lock(coordinator: &Coordinator, locks: &QueueLocks) -> Result<GroupResponse, Ended> {
    let group = coordinator.consumers.consumer_group_or_create(&locks.consumer_group).await?;
    let named = by_id(&coordinator.kernel, locks);
    // A deposed leader must not renew locks.
    barrier(&coordinator.kernel).await?;
    enter_term(coordinator);
    let queues: Vec<_> = named.keys().copied().collect();
    let plan = coordinator.kernel.state.plan_locks(
        group.id,
        ClientHash::of(&locks.client_id),
        &queues,
        coordinator.kernel.now(),
    );
    let outcomes = match &plan.command {
        None => Vec::new(),
        Some(command) => {
            coordinator
                .kernel
                .propose(Typed::LockQueues(command.clone()).encode(coordinator.kernel.now()))
                .await??
        }
    };
    if let Some(contest) = &plan.contest {
        // The client must learn which queues it got even if this fails. Its next request proposes it again.
        if let Err(ended) = coordinator
            .kernel
            .propose(Typed::ContestLocks(contest.clone()).encode(coordinator.kernel.now()))
            .await
        {
            tracing::debug!(
                target: LOG_TARGET, group = %coordinator.kernel.name, ?ended,
                "failed to mark queue locks as contested"
            );
        }
    }
    let locked = plan.locked(&outcomes).into_iter().filter_map(|queue| named.get(&queue).copied());
    Ok(GroupResponse::Locked(locked.cloned().collect()))
}

pub(crate) async fn unlock(kernel: &Kernel, locks: &QueueLocks) -> Result<GroupResponse, Ended> {
    let Some(group) = kernel.state.consumer_group(locks.consumer_group.as_str()) else {
        return Ok(GroupResponse::Done);
    };
    // The front has completed the client's last commit before this request.
    let unlocked = |(topic, queue)| UnlockedQueue { topic, queue, committed: None };
    let command = UnlockQueues {
        consumer_group: group.id,
        client: ClientHash::of(&locks.client_id),
        queues: by_id(kernel, locks).into_keys().map(unlocked).collect(),
    };
    kernel.propose(Typed::UnlockQueues(command).encode(kernel.now())).await??;
    Ok(GroupResponse::Done)
}

/// The queues of the topics that exist, without duplicates.
fn by_id<'a>(kernel: &Kernel, locks: &'a QueueLocks) -> BTreeMap<(TopicId, QueueId), &'a TopicQueue> {
    let keyed = |of: &'a TopicQueue| Some(((kernel.state.topic(of.topic.as_str())?.id, of.queue), of));
    locks.queues.iter().filter_map(keyed).collect()
}
