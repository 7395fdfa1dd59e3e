//! The group coordinator: members, generations, assignments and queue locks of consumer groups (ADR 0054).
//!
//! The leader of a broker group coordinates the consumers of that broker group's queues. A rebalance has four steps:
//!
//! 1. A consumer joins (`Consumer::join_group`), leaves or expires, which begins a new [`Generation`].
//! 2. Each node that has consumers learns of it by a long poll (`Consumer::watch_groups`), and its front notifies them.
//! 3. Each member reads the [`Membership`] (`Consumer::describe_group`) and takes its
//!    [assignment](Membership::assignment).
//! 4. A member that needs a queue exclusively locks it (`Consumer::lock_queues`) once the previous owner has unlocked it.

use std::time::Duration;

use ledgermq_common::{ConsumerGroupName, GroupName};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Consumer;
use crate::request::coordinator::{
    ChangedGroups, CoordinatorRequest, DescribeGroup, Generation, JoinGroup, Joined, LeaveGroup, Membership,
    QueueLocks, TopicQueue, WatchGroups,
};
use crate::request::{CallContext, Code, GroupRequest, GroupResponse, Refused, wrong_response};

/// Changes within this interval cause one notification.
const NOTIFY_INTERVAL: Duration = Duration::from_millis(100);

impl Consumer {
    /// Adds a member or renews its membership: a heartbeat is a repeated join.
    pub async fn join_group(
        &self,
        group: &GroupName,
        context: &CallContext,
        join: JoinGroup,
    ) -> Result<Joined, Refused> {
        match self.coordinate(group, context, CoordinatorRequest::Join(join)).await? {
            GroupResponse::Joined(joined) => Ok(joined),
            _ => Err(wrong_response(group)),
        }
    }

    /// Succeeds also if the client is not a member.
    pub async fn leave_group(
        &self,
        group: &GroupName,
        context: &CallContext,
        leave: LeaveGroup,
    ) -> Result<(), Refused> {
        self.coordinate(group, context, CoordinatorRequest::Leave(leave)).await.map(drop)
    }

    /// A linearizable read. A consumer group that does not exist has no members.
    pub async fn describe_group(
        &self,
        group: &GroupName,
        context: &CallContext,
        describe: DescribeGroup,
    ) -> Result<Membership, Refused> {
        match self.coordinate(group, context, CoordinatorRequest::Describe(describe)).await? {
            GroupResponse::Membership(membership) => Ok(membership),
            _ => Err(wrong_response(group)),
        }
    }

    /// Whether the leader says that consumers with leases exclude those that commit offsets. Returns `false` if the
    /// leader cannot be asked.
    pub async fn excludes_offsets(
        &self,
        group: &GroupName,
        context: &CallContext,
        consumer_group: &ConsumerGroupName,
    ) -> bool {
        let request = CoordinatorRequest::CheckOffsetsMode(consumer_group.clone());
        matches!(self.coordinate(group, context, request).await, Err(Refused { code: Code::Forbidden, .. }))
    }

    /// Takes or renews locks, and returns the queues that the client owns now.
    pub async fn lock_queues(
        &self,
        group: &GroupName,
        context: &CallContext,
        locks: QueueLocks,
    ) -> Result<Vec<TopicQueue>, Refused> {
        match self.coordinate(group, context, CoordinatorRequest::Lock(locks)).await? {
            GroupResponse::Locked(queues) => Ok(queues),
            _ => Err(wrong_response(group)),
        }
    }

    /// Locks of other clients are not affected.
    pub async fn unlock_queues(
        &self,
        group: &GroupName,
        context: &CallContext,
        locks: QueueLocks,
    ) -> Result<(), Refused> {
        self.coordinate(group, context, CoordinatorRequest::Unlock(locks)).await.map(drop)
    }

    /// Calls `notify` with the consumer groups that have a new generation, until this node stops. `None` means that
    /// any group may have one, as after an election.
    pub async fn watch_groups(&self, group: &GroupName, notify: impl Fn(Option<Vec<String>>) + Sync) {
        // Only a response changes the request.
        let (_unchanged, changed) = watch::channel(0);
        let newest = Mutex::new(Generation::default());
        let request = |poll_until| {
            let watch = WatchGroups { after: *newest.lock(), poll_until };
            Some(GroupRequest::Coordinator(CoordinatorRequest::Watch(watch)))
        };
        let handle = |response| {
            let is_expected = matches!(response, GroupResponse::ChangedGroups(_));
            if let GroupResponse::ChangedGroups(ChangedGroups { generation, consumer_groups }) = response {
                *newest.lock() = generation;
                if consumer_groups.as_ref().is_none_or(|groups| !groups.is_empty()) {
                    notify(consumer_groups);
                }
            }
            async move {
                tokio::time::sleep(NOTIFY_INTERVAL).await;
                is_expected
            }
        };
        tokio::select! {
            () = self.router.watch_leader(group, changed, request, handle) => {}
            () = self.router.stopping().cancelled() => {}
        }
    }

    async fn coordinate(
        &self,
        group: &GroupName,
        context: &CallContext,
        request: CoordinatorRequest,
    ) -> Result<GroupResponse, Refused> {
        self.router.call_or_require_upgrade(group, context, &GroupRequest::Coordinator(request)).await
    }
}
