//! Queue locks give one consumer a queue exclusively, so that it can consume in FIFO order.
//!
//! A client stops consuming 30 s after it last renewed its lock, and another client gets the queue
//! [`QUEUE_LOCK_MS`](ledgermq_common::limits::QUEUE_LOCK_MS) after that renewal. A renewal costs no log entry unless
//! another client waits for the lock.

use std::collections::BTreeMap;

use ledgermq_common::QueueId;
use ledgermq_edge::request::GroupResponse;
use ledgermq_edge::request::coordinator::{QueueLocks, TopicQueue};
use ledgermq_state::{Answer, ClientHash, Command, TopicId, UnlockQueues, UnlockedQueue};

use super::enter_term;
use crate::hosted_group::{Ended, HostedGroup, unexpected};
use crate::offsets::barrier;

const LOG_TARGET: &str = log_target!("coordinator::locks");

/// Responds with the queues that the client owns now. A queue that does not exist has no owner.
pub(super) async fn lock(hosted: &HostedGroup, locks: &QueueLocks) -> Result<GroupResponse, Ended> {
    let group = hosted.consumer_group_or_create(&locks.consumer_group).await?;
    let named = by_id(hosted, locks);
    // A deposed leader must not renew locks.
    barrier(hosted).await?;
    enter_term(hosted);
    let queues: Vec<_> = named.keys().copied().collect();
    let plan = hosted.state.plan_locks(group.id, ClientHash::of(&locks.client_id), &queues, hosted.now());
    let outcomes = match &plan.command {
        None => Vec::new(),
        Some(command) => match hosted.propose(command.encode(hosted.now())).await? {
            Answer::QueuesLocked(outcomes) => outcomes,
            other => return Err(unexpected("LockQueues", &other)),
        },
    };
    if let Some(contest) = &plan.contest {
        // The client must learn which queues it got even if this fails. Its next request proposes it again.
        if let Err(ended) = hosted.propose(contest.encode(hosted.now())).await {
            tracing::debug!(target: LOG_TARGET, group = %hosted.name, ?ended, "failed to mark queue locks as contested");
        }
    }
    let locked = plan.locked(&outcomes).into_iter().filter_map(|queue| named.get(&queue).copied());
    Ok(GroupResponse::Locked(locked.cloned().collect()))
}

pub(super) async fn unlock(hosted: &HostedGroup, locks: &QueueLocks) -> Result<GroupResponse, Ended> {
    let Some(group) = hosted.state.consumer_group(locks.consumer_group.as_str()) else {
        return Ok(GroupResponse::Done);
    };
    // The front has completed the client's last commit before this request.
    let unlocked = |(topic, queue)| UnlockedQueue { topic, queue, committed: None };
    let command = UnlockQueues {
        consumer_group: group.id,
        client: ClientHash::of(&locks.client_id),
        queues: by_id(hosted, locks).into_keys().map(unlocked).collect(),
    };
    match hosted.propose(Command::UnlockQueues(command).encode(hosted.now())).await? {
        Answer::QueuesUnlocked(_) => Ok(GroupResponse::Done),
        other => Err(unexpected("UnlockQueues", &other)),
    }
}

/// The queues of the topics that exist, without duplicates.
fn by_id<'a>(hosted: &HostedGroup, locks: &'a QueueLocks) -> BTreeMap<(TopicId, QueueId), &'a TopicQueue> {
    let keyed = |of: &'a TopicQueue| Some(((hosted.state.topic(of.topic.as_str())?.id, of.queue), of));
    locks.queues.iter().filter_map(keyed).collect()
}
