//! Partition groups: consumer groups whose members divide the partitions of the catalog among themselves. The leader
//! of the home group coordinates them (ADR 0074). A rebalance has three steps:
//!
//! 1. Every member joins, and waits for the next generation (`Kafka::join_partition_group`).
//! 2. One member, the group's leader, computes the assignment from the subscriptions of all.
//! 3. Every member waits for its part of the assignment (`Kafka::sync_partition_group`).
//!
//! A wait is a separate request that changes nothing, so it can be repeated for as long as the rebalance takes.
//!
//! A member of Kafka's consumer protocol only sends heartbeats, and the coordinator assigns its partitions (ADR 0092).

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ledgermq_common::{ConsumerGroupName, features};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
pub use ledgermq_proto::admin::partition_group_operation::Kind as Request;
use ledgermq_proto::admin::partition_group_operation::{Join, Member, RequestId, Sync};
pub use ledgermq_proto::admin::partition_group_result::Kind as Response;
use ledgermq_proto::admin::{
    GroupOperation, GroupOperationResult, ListPartitionGroupsRequest, PartitionGroupOperation,
    PartitionGroupResult,
};
use tokio::time::Instant;

use super::Kafka;
use crate::request::{CallContext, GroupRequest, GroupResponse, Refused, wrong_response};
use crate::routing::leader_watch::PAUSE;

/// The text that a client may store beside an offset.
pub const OFFSET_METADATA_BYTES_MAX: usize = 4_096;
/// A member id, an instance id, a protocol type or the name of an assignor.
pub const MEMBER_TEXT_BYTES_MAX: usize = 1_024;
/// The assignors that one member offers.
pub const MEMBER_PROTOCOLS_MAX: usize = 32;

/// The coordinator's assignors. The first is the default.
pub const ASSIGNORS: [&str; 2] = ["uniform", "range"];
/// With the name of one of them, it is the protocol of a group whose partitions the coordinator assigns.
pub const BROKER_ASSIGNOR_PREFIX: &str = "broker:";
/// The epochs with which a member joins, leaves, and leaves until it restarts.
pub const JOIN_EPOCH: i32 = 0;
pub const LEAVE_EPOCH: i32 = -1;
pub const AWAY_EPOCH: i32 = -2;

/// The deadline of one long poll, and thereby how long a wait outlasts the lack of a leader.
const POLL: Duration = Duration::from_secs(20);

/// An id that is greater than that of every earlier request of this process.
pub fn next_request_id() -> RequestId {
    static SOURCE: LazyLock<u64> = LazyLock::new(|| rand::random::<u64>() | 1);
    static SEQUENCE: AtomicU64 = AtomicU64::new(0);
    RequestId { source: *SOURCE, sequence: SEQUENCE.fetch_add(1, Ordering::SeqCst) }
}

impl Kafka {
    /// Whether the feature level of the home group lets its leader assign partitions.
    pub async fn may_assign_partitions(&self, context: &CallContext) -> Result<bool, Refused> {
        let home = self.router.home_group(context).await?;
        let is_known = async || self.router.all_know(context, &home, features::BROKER_ASSIGNMENTS).await;
        if is_known().await? {
            return Ok(true);
        }
        // Silent members say nothing about the level, so this call fails unless the leader responds.
        let list = Request::List(ListPartitionGroupsRequest { after: String::new(), max: 1 });
        self.partition_group_call(context, "", list).await?;
        Ok(is_known().await?)
    }

    /// Whether the leader of the home group is known to match the patterns of members.
    pub async fn matches_patterns(&self, context: &CallContext) -> Result<bool, Refused> {
        let home = self.router.home_group(context).await?;
        Ok(self.router.all_know(context, &home, features::SHARED_MATCHES).await?)
    }

    /// Executes a request on the leader of the home group. `group` is empty for a list.
    pub async fn partition_group_call(
        &self,
        context: &CallContext,
        group: &str,
        request: Request,
    ) -> Result<Response, Refused> {
        let home = self.router.home_group(context).await?;
        let operation = PartitionGroupOperation { group: group.to_owned(), kind: Some(request) };
        let request =
            GroupRequest::Operation(GroupOperation { operation: Some(Operation::PartitionGroup(operation)) });
        match self.router.call_or_require_upgrade(&home, context, &request).await? {
            GroupResponse::Operation(GroupOperationResult {
                result: Some(Answered::PartitionGroup(PartitionGroupResult { kind: Some(response) })),
            }) => Ok(response),
            _ => Err(wrong_response(&home)),
        }
    }

    /// Returns the member's generation or a refusal. It waits beyond the deadline of `context` while the group
    /// rebalances.
    pub async fn join_partition_group(
        &self,
        context: &CallContext,
        group: &ConsumerGroupName,
        join: Join,
    ) -> Result<Response, Refused> {
        let member = Member {
            member_id: join.member_id.clone(),
            instance_id: join.instance_id.clone(),
            generation: -1,
        };
        let join = Request::Join(Join { request: Some(next_request_id()), ..join });
        self.call_and_wait(context, group, join, Request::AwaitGeneration(member)).await
    }

    /// Returns the member's assignment or a refusal. It waits as [`Self::join_partition_group`] does.
    pub async fn sync_partition_group(
        &self,
        context: &CallContext,
        group: &ConsumerGroupName,
        sync: Sync,
    ) -> Result<Response, Refused> {
        let wait = Request::AwaitAssignment(sync.member.clone().unwrap_or_default());
        self.call_and_wait(context, group, Request::Sync(sync), wait).await
    }

    async fn call_and_wait(
        &self,
        context: &CallContext,
        group: &ConsumerGroupName,
        first: Request,
        wait: Request,
    ) -> Result<Response, Refused> {
        let mut response = self.partition_group_call(context, group.as_str(), first).await?;
        while matches!(response, Response::Pending(_)) {
            if self.router.polls_end().is_cancelled() {
                return Err(crate::request::CallFailed::Stopping.into());
            }
            let context = CallContext { deadline: Instant::now() + POLL, ..context.clone() };
            response = self.partition_group_call(&context, group.as_str(), wait.clone()).await?;
            if matches!(response, Response::Pending(_)) {
                // A leader that is stopping ends each poll at once.
                tokio::time::sleep(PAUSE).await;
            }
        }
        Ok(response)
    }
}
