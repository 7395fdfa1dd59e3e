//! The requests of members. The state decides a rebalance; these functions propose its steps and wait for them.

use std::time::Duration;

use ledgermq_edge::kafka::partition_groups::{MEMBER_PROTOCOLS_MAX, Response};
use ledgermq_edge::request::CallContext;
use ledgermq_proto::admin::partition_group_operation::{Join, Leave, Member, Sync};
use ledgermq_proto::admin::partition_group_result::{Assignment, Generation};
use ledgermq_state::{
    AssignPartitions, BrokerState, GROUP_METADATA_BYTES_MAX, GroupPhase, GroupRefusal, JoinPartitionGroup,
    LeavePartitionGroup, MemberProfile, MemberRef, MemberView, Opaque, PARTITION_GROUP_MEMBERS_MAX, Typed,
};

use super::convert::{
    profile_of, read_member, read_named, read_request_id, read_text, within, write_classic_assignment,
    write_member,
};
use super::{assigned, done, propose_and_wake, refusal, timers};
use crate::kafka::Kafka;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;
use crate::kernel::long_poll::LongPoll;

/// A waiting member counts as alive this often.
const WAIT_CHECK: Duration = Duration::from_secs(1);
/// A wait ends this long before its deadline, so that its response arrives.
const WAIT_MARGIN: Duration = Duration::from_secs(1);

/// What a member gets at a step of a rebalance, or `None` while it has to wait.
type Step = fn(&BrokerState, &MemberRef, &MemberView) -> Result<Option<Response>, GroupRefusal>;

fn is_too_large(values: &[(String, Opaque)]) -> bool {
    values.iter().map(|(name, value)| name.len() + value.0.len()).sum::<usize>() > GROUP_METADATA_BYTES_MAX
}

pub(super) async fn join(
    kafka: &Kafka,
    context: &CallContext,
    group: &str,
    join: &Join,
) -> Result<Response, Ended> {
    within("the list of assignors", join.protocols.len(), MEMBER_PROTOCOLS_MAX)?;
    let named =
        Member { member_id: join.member_id.clone(), instance_id: join.instance_id.clone(), generation: -1 };
    let member = read_member(&named)?;
    let profile = MemberProfile {
        session_timeout_ms: join.session_timeout_ms,
        rebalance_timeout_ms: join.rebalance_timeout_ms,
        protocols: read_named("the name of an assignor", &join.protocols)?,
        request: read_request_id(join.request),
        ..profile_of(context, &member)
    };
    if is_too_large(&profile.protocols) {
        return Ok(refusal(GroupRefusal::Full));
    }
    let protocol_type = read_text("the protocol type", &join.protocol_type)?;
    let command =
        JoinPartitionGroup { group: group.to_owned(), protocol_type, is_new: join.is_new, member: profile };
    let joined = match kafka.kernel.state.assigns_partitions(group) {
        true => assigned::classic_join(kafka, &command).await?,
        false => propose_and_wake(kafka, group, Typed::JoinPartitionGroup(command)).await?.map(drop),
    };
    Ok(joined.map_or_else(refusal, |()| check(kafka, group, &member, generation)))
}

pub(super) async fn await_generation(
    kafka: &Kafka,
    context: &CallContext,
    group: &str,
    member: &Member,
) -> Result<Response, Ended> {
    wait(kafka, context, group, &read_member(member)?, generation).await
}

pub(super) async fn sync(kafka: &Kafka, group: &str, sync: &Sync) -> Result<Response, Ended> {
    let member = read_member(&sync.member.clone().unwrap_or_default())?;
    barrier(&kafka.kernel).await?;
    let view = match kafka.kernel.state.partition_group_member(group, &member) {
        Ok(view) if member.generation == Some(generation_of(&view).0) => view,
        Ok(_) => return Ok(refusal(GroupRefusal::IllegalGeneration)),
        Err(refused) => return Ok(refusal(refused)),
    };
    let differs =
        |given: &Option<String>, present: &String| given.as_ref().is_some_and(|given| given != present);
    // The group may have changed its protocol since the member joined, and with it the assignor.
    let has_assignor = view.ownership.is_none() && view.header.phase != GroupPhase::Joining;
    if differs(&sync.protocol_type, &view.header.protocol_type)
        || (has_assignor && differs(&sync.protocol, &view.header.protocol))
    {
        return Ok(refusal(GroupRefusal::InconsistentProtocol));
    }
    if view.header.phase == GroupPhase::Syncing && view.leader == member.id {
        within("the list of assignments", sync.assignments.len(), 2 * PARTITION_GROUP_MEMBERS_MAX)?;
        let assignments = read_named("a member id", &sync.assignments)?;
        if is_too_large(&assignments) {
            return Ok(refusal(GroupRefusal::Full));
        }
        let command = AssignPartitions { group: group.to_owned(), leader: member.clone(), assignments };
        if let Err(refused) = propose_and_wake(kafka, group, Typed::AssignPartitions(command)).await? {
            return Ok(refusal(refused));
        }
    }
    let mut response = check(kafka, group, &member, assignment);
    if let (Response::Assignment(assigned), Some(protocol)) = (&mut response, &sync.protocol) {
        assigned.protocol.clone_from(protocol);
    }
    Ok(response)
}

pub(super) async fn await_assignment(
    kafka: &Kafka,
    context: &CallContext,
    group: &str,
    member: &Member,
) -> Result<Response, Ended> {
    wait(kafka, context, group, &read_member(member)?, assignment).await
}

pub(super) async fn heartbeat(kafka: &Kafka, group: &str, member: &Member) -> Result<Response, Ended> {
    let member = read_member(member)?;
    let mut outcome = kafka.kernel.state.check_heartbeat(group, &member);
    if kafka.kernel.state.assigns_partitions(group) {
        outcome = assigned::classic_heartbeat(kafka, group, &member).await?;
    } else if outcome.is_err() {
        barrier(&kafka.kernel).await?;
        outcome = kafka.kernel.state.check_heartbeat(group, &member);
    }
    if matches!(outcome, Ok(()) | Err(GroupRefusal::Rebalancing)) {
        timers::record_heartbeat(kafka, group, &member.id);
    }
    Ok(done(outcome.map(|()| Vec::new())))
}

pub(super) async fn leave(kafka: &Kafka, group: &str, leave: &Leave) -> Result<Response, Ended> {
    within("the list of members", leave.members.len(), PARTITION_GROUP_MEMBERS_MAX)?;
    let members = leave.members.iter().map(read_member).collect::<Result<_, _>>()?;
    let command = Typed::LeavePartitionGroup(LeavePartitionGroup { group: group.to_owned(), members });
    Ok(done(propose_and_wake(kafka, group, command).await?))
}

/// The generation and the assignor. Where the broker assigns the partitions, each member has its own.
fn generation_of(view: &MemberView) -> (u32, &String) {
    match (&view.ownership, view.member.profile.protocols.first()) {
        (Some(own), Some((preferred, _))) => (own.epoch, preferred),
        _ => (view.header.generation, &view.header.protocol),
    }
}

fn generation(_: &BrokerState, _: &MemberRef, view: &MemberView) -> Result<Option<Response>, GroupRefusal> {
    let (MemberView { header, member, leader, members, .. }, (generation, protocol)) =
        (view, generation_of(view));
    Ok((!member.is_joining).then(|| {
        Response::Generation(Generation {
            generation,
            protocol_type: header.protocol_type.clone(),
            protocol: protocol.clone(),
            leader: leader.clone(),
            members: members.iter().map(|member| write_member(member, header)).collect(),
            is_assigned: header.phase == GroupPhase::Stable,
        })
    }))
}

fn assignment(
    state: &BrokerState,
    asking: &MemberRef,
    view: &MemberView,
) -> Result<Option<Response>, GroupRefusal> {
    let (MemberView { header, member, ownership, .. }, (generation, protocol)) = (view, generation_of(view));
    match header.phase {
        // The sync was of this generation, so a whole rebalance has passed during the wait.
        _ if asking.generation != Some(generation) => Err(GroupRefusal::Rebalancing),
        GroupPhase::Empty | GroupPhase::Joining => Err(GroupRefusal::Rebalancing),
        GroupPhase::Syncing => Ok(None),
        GroupPhase::Stable => Ok(Some(Response::Assignment(Assignment {
            protocol_type: header.protocol_type.clone(),
            protocol: protocol.clone(),
            assignment: match ownership {
                Some(own) => write_classic_assignment(state, own),
                None => member.assignment.0.clone(),
            },
        }))),
    }
}

fn check(kafka: &Kafka, group: &str, member: &MemberRef, step: Step) -> Response {
    let outcome = kafka.kernel.state.partition_group_member(group, member).and_then(|view| {
        timers::record_heartbeat(kafka, group, &member.id);
        step(&kafka.kernel.state, member, &view)
    });
    outcome.map_or_else(refusal, |response| response.unwrap_or(Response::Pending(true)))
}

async fn wait(
    kafka: &Kafka,
    context: &CallContext,
    group: &str,
    member: &MemberRef,
    step: Step,
) -> Result<Response, Ended> {
    // A deposed leader would not know the member, or would return an earlier generation.
    barrier(&kafka.kernel).await?;
    let ends = context.deadline.checked_sub(WAIT_MARGIN).unwrap_or(context.deadline);
    let mut poll = LongPoll::new(&kafka.kernel, ends, kafka.partition_groups.signal(group).subscribe());
    while poll.next().await? {
        match check(kafka, group, member, step) {
            Response::Pending(_) => poll.check_again_within(WAIT_CHECK),
            response => return Ok(response),
        }
    }
    Ok(Response::Pending(true))
}
