//! The coordinator of partition groups, on the leader of the home group (ADR 0074).
//!
//! | Module | Content |
//! |---|---|
//! | [`members`] | joins, assignments, heartbeats, and the waits of a rebalance |
//! | [`assigned`] | the requests of groups whose partitions the broker assigns |
//! | [`reconciliation`], [`assignors`] | the steps of their members, and their targets |
//! | [`subscriptions`], [`patterns`] | the topics of each member, and the matches of regular expressions |
//! | [`timers`] | sessions, rebalance timeouts and the retention of offsets |
//! | [`lag`] | what monitoring needs to compare committed offsets with the queues of all broker groups |
//! | [`convert`] | between the messages and the types of the state |
//!
//! A response comes from a log entry or follows a read barrier. The exception is a successful heartbeat in a classic
//! group, which promises nothing: a member of an old generation is stopped when it commits.

mod assigned;
mod assignors;
pub(super) mod convert;
pub(crate) mod lag;
pub(crate) mod losses;
mod members;
mod patterns;
mod reconciliation;
mod subscriptions;
pub(crate) mod timers;

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::atomic::AtomicU64;

use ledgermq_common::{ConsumerGroupName, LogIndex, features};
use ledgermq_edge::kafka::consumer_protocol::write_subscription;
use ledgermq_edge::kafka::partition_groups::{Request, Response};
use ledgermq_edge::policy::users::Guard;
use ledgermq_edge::request::{CallContext, Code, Refused};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::partition_group_operation::{Commit, Describe, FetchOffsets};
use ledgermq_proto::admin::partition_group_result::Done;
use ledgermq_state::{
    CommitPartitionOffsets, DeletePartitionGroup, DeletePartitionOffsets, GroupOutcome, GroupRefusal, Typed,
};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::convert::{read_offsets, write_refusal};
use super::Kafka;
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;
use crate::kernel::levels::require_level;

/// Groups share these, so a change wakes the waits of few other groups.
const SIGNALS: usize = 32;
const PAGE_GROUPS_MAX: u32 = 1_000;

/// What the leader keeps in memory.
#[derive(Default)]
pub(super) struct PartitionGroups {
    signals: [watch::Sender<()>; SIGNALS],
    turns: [tokio::sync::Mutex<()>; SIGNALS],
    timers: Mutex<timers::Timers>,
    lags: Mutex<lag::Sampled>,
    losses: Mutex<losses::Losses>,
    patterns: patterns::Patterns,
    /// For each stripe of groups, the minute in which a group at its limit was last logged.
    limit_logged: [AtomicU64; SIGNALS],
}

impl PartitionGroups {
    fn signal(&self, group: &str) -> &watch::Sender<()> {
        &self.signals[stripe_of(group)]
    }

    fn turns(&self, group: &str) -> &tokio::sync::Mutex<()> {
        &self.turns[stripe_of(group)]
    }
}

fn stripe_of(group: &str) -> usize {
    let mut hasher = DefaultHasher::new();
    group.hash(&mut hasher);
    hasher.finish() as usize % SIGNALS
}

pub(crate) async fn execute(
    kafka: &Kafka,
    guard: &Guard,
    context: &CallContext,
    operation: &wire::PartitionGroupOperation,
) -> Result<wire::PartitionGroupResult, Ended> {
    let unknown = || Refused::new(Code::NotImplemented, "this node does not know the group operation");
    let request = operation.kind.as_ref().ok_or_else(unknown)?;
    let group = operation.group.as_str();
    if !matches!(request, Request::List(_)) {
        ConsumerGroupName::parse(group)
            .map_err(|error| Refused::new(Code::IllegalConsumerGroup, error.to_string()))?;
    }
    let response = match request {
        Request::Join(join) => members::join(kafka, context, group, join).await?,
        Request::AwaitGeneration(member) => members::await_generation(kafka, context, group, member).await?,
        Request::Sync(sync) => members::sync(kafka, group, sync).await?,
        Request::AwaitAssignment(member) => members::await_assignment(kafka, context, group, member).await?,
        Request::Heartbeat(member) => members::heartbeat(kafka, group, member).await?,
        Request::ConsumerHeartbeat(beat) => assigned::heartbeat(kafka, guard, context, group, beat).await?,
        Request::DescribeAssignments(_) => assigned::describe(&kafka.kernel, group),
        Request::Leave(leave) => members::leave(kafka, group, leave).await?,
        Request::Commit(of) | Request::Reset(of) => commit(kafka, group, of).await?,
        Request::FetchOffsets(fetch) => fetch_offsets(&kafka.kernel, group, fetch),
        Request::Describe(of) => describe(&kafka.kernel, group, *of),
        Request::List(of) => list(&kafka.kernel, of),
        Request::Delete(of) => delete(&kafka.kernel, group, of.dry_run).await?,
        Request::DeleteOffsets(of) => {
            let topics = of.topics.iter().filter(|of| kafka.kernel.state.catalog_topic(&of.topic).is_some());
            let topics = topics.map(|of| (of.topic.clone(), of.partitions.clone())).collect();
            let delete =
                DeletePartitionOffsets { group: group.to_owned(), version: LogIndex(of.version), topics };
            done(propose(&kafka.kernel, Typed::DeletePartitionOffsets(delete)).await?)
        }
    };
    Ok(wire::PartitionGroupResult { kind: Some(response) })
}

pub(crate) fn is_read_only(operation: &wire::PartitionGroupOperation) -> bool {
    matches!(
        operation.kind,
        Some(
            Request::FetchOffsets(_)
                | Request::Describe(_)
                | Request::DescribeAssignments(_)
                | Request::List(_)
        )
    )
}

/// The label of the request in metrics.
pub(crate) fn name_of(request: &Request) -> &'static str {
    match request {
        Request::Join(_) => "join_partition_group",
        Request::Sync(_) => "sync_partition_group",
        Request::AwaitGeneration(_) | Request::AwaitAssignment(_) => "await_rebalance",
        Request::Heartbeat(_) | Request::ConsumerHeartbeat(_) => "partition_group_heartbeat",
        Request::Leave(_) => "leave_partition_group",
        Request::Commit(_) => "commit_partition_offsets",
        Request::FetchOffsets(_) => "fetch_partition_offsets",
        Request::Reset(_)
        | Request::Describe(_)
        | Request::DescribeAssignments(_)
        | Request::List(_)
        | Request::Delete(_)
        | Request::DeleteOffsets(_) => "admin_operation",
    }
}

async fn propose(kernel: &Kernel, command: Typed<GroupOutcome>) -> Result<GroupOutcome, Ended> {
    require_level(kernel, features::PARTITION_CATALOG, "a consumer group of partitions")?;
    Ok(kernel.propose(command.encode(kernel.now())).await??)
}

/// Proposes a command that may end the waits of a group's members. A wait also checks every second, for the case
/// that the proposer is cancelled.
async fn propose_and_wake(
    kafka: &Kafka,
    group: &str,
    command: Typed<GroupOutcome>,
) -> Result<GroupOutcome, Ended> {
    let outcome = propose(&kafka.kernel, command).await;
    kafka.partition_groups.signal(group).send_replace(());
    outcome
}

fn refusal(refusal: GroupRefusal) -> Response {
    Response::Refusal(write_refusal(refusal).into())
}

fn done(outcome: GroupOutcome) -> Response {
    let item = |item: Result<(), GroupRefusal>| {
        i32::from(item.err().map_or(wire::GroupRefusal::None, write_refusal))
    };
    outcome
        .map_or_else(refusal, |items| Response::Done(Done { items: items.into_iter().map(item).collect() }))
}

async fn commit(kafka: &Kafka, group: &str, commit: &Commit) -> Result<Response, Ended> {
    let member = convert::read_member(&commit.member.clone().unwrap_or_default())?;
    let (request, offsets) = (convert::read_request_id(commit.request), read_offsets(&commit.offsets)?);
    let command =
        CommitPartitionOffsets { group: group.to_owned(), member: member.clone(), request, offsets };
    let outcome = propose(&kafka.kernel, Typed::CommitPartitionOffsets(command)).await?;
    if outcome.is_ok() && member.generation.is_some() {
        timers::record_heartbeat(kafka, group, &member.id);
    }
    Ok(done(outcome))
}

fn fetch_offsets(kernel: &Kernel, group: &str, fetch: &FetchOffsets) -> Response {
    let wanted: Vec<_> =
        fetch.topics.iter().map(|of| (of.topic.as_str(), of.partitions.as_slice())).collect();
    let offsets = match fetch.is_all {
        true => kernel.state.committed_partition_offsets(group, &[]),
        false => kernel.state.partition_offsets(group, &wanted),
    };
    Response::Group(wire::PartitionGroup { offsets: convert::write_offsets(offsets), ..Default::default() })
}

fn describe(kernel: &Kernel, name: &str, describe: Describe) -> Response {
    let Some(view) = kernel.state.partition_group(name) else { return refusal(GroupRefusal::UnknownGroup) };
    let mut group = convert::write_group(&view.header, view.members.len());
    if describe.with_members {
        group.members =
            view.members.iter().map(|member| convert::write_member(member, &view.header)).collect();
        for (member, own) in group.members.iter_mut().zip(view.assignment.iter().flat_map(|of| &of.ownership))
        {
            // The targets of all members have every topic that a pattern selects.
            let shares = convert::write_shares(&kernel.state, own.target.iter());
            let topics = BTreeSet::from_iter(own.selection.names().chain(shares.iter().map(|of| &of.name)));
            member.subscription = write_subscription(&Vec::from_iter(topics));
            member.assignment = convert::write_classic_assignment(&kernel.state, own);
        }
    }
    if describe.with_offsets {
        group.offsets = convert::write_offsets(kernel.state.committed_partition_offsets(name, &[]));
    }
    Response::Group(group)
}

fn list(kernel: &Kernel, request: &wire::ListPartitionGroupsRequest) -> Response {
    let max = if request.max == 0 { PAGE_GROUPS_MAX } else { request.max.min(PAGE_GROUPS_MAX) } as usize;
    let found = kernel.state.partition_groups_after(&request.after, max + 1);
    let groups: Vec<_> =
        found.iter().take(max).map(|(header, members)| convert::write_group(header, *members)).collect();
    let next = groups.last().filter(|_| found.len() > max).map(|last| last.name.clone()).unwrap_or_default();
    Response::Page(wire::PartitionGroupPage { groups, next })
}

async fn delete(kernel: &Kernel, group: &str, dry_run: bool) -> Result<Response, Ended> {
    barrier(kernel).await?;
    Ok(done(match kernel.state.partition_group(group) {
        None => Err(GroupRefusal::UnknownGroup),
        Some(view) if !view.members.is_empty() => Err(GroupRefusal::NotEmpty),
        Some(_) if dry_run => Ok(Vec::new()),
        Some(_) => {
            propose(kernel, Typed::DeletePartitionGroup(DeletePartitionGroup { group: group.to_owned() }))
                .await?
        }
    }))
}
