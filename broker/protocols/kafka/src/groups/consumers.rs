//! ConsumerGroupHeartbeat and ConsumerGroupDescribe: the groups whose partitions the broker assigns (KIP-848).
//!
//! The coordinator matches a member's regular expression. Below that feature level this node does, at every heartbeat.

use std::collections::BTreeSet;
use std::time::Duration;

use ledgermq_common::{TopicName, features};
use ledgermq_edge::kafka::partition_groups::{
    ASSIGNORS, AWAY_EPOCH, JOIN_EPOCH, Request, Response, next_request_id,
};
use ledgermq_edge::kafka::pattern::Pattern;
use ledgermq_edge::metadata::catalog::{number_of, topic_id};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::{Code, Refused};
use ledgermq_kafka::{
    AssignedTopic, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse,
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, DescribedAssignment, DescribedConsumer,
    DescribedConsumerGroup, ErrorCode, HeartbeatAssignment, Nullable, TopicIdPartitions,
};
use ledgermq_proto::admin::partition_group_operation::{ConsumerHeartbeat, Member, Names, Shares};
use ledgermq_proto::admin::partition_group_result::AssignedMember;
use ledgermq_proto::admin::{GroupRefusal, TopicShare};
use tokio::time::timeout;

use super::administration::name_of;
use super::membership::new_member_id;
use super::{error_of_number, error_of_refused, group_for, inspect};
use crate::admin::{Failure, each, operations, status};
use crate::partitions::log_unexplained;
use crate::{Call, names};

/// Kafka's default of `group.consumer.heartbeat.interval.ms`.
const INTERVAL_MS: i32 = 5_000;
/// For a member that waits for partitions.
const SETTLING_INTERVAL_MS: i32 = 500;
/// How late a pattern may notice a new topic, in addition to the heartbeat interval.
const TOPIC_LIST_AGE_MAX: Duration = Duration::from_secs(5);
const TOPIC_LIST_WAIT: Duration = Duration::from_secs(5);

fn invalid(why: &str) -> Failure {
    Failure::new(ErrorCode::INVALID_REQUEST, why)
}

fn failed(refused: Refused) -> Failure {
    Failure::new(error_of_refused(&refused), refused.message)
}

pub(crate) async fn consumer_group_heartbeat(
    call: &Call,
    mut request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    // From version 1 on, the client makes its id.
    if call.version == 0 && request.member_id.is_empty() && request.member_epoch == JOIN_EPOCH {
        request.member_id = new_member_id(&call.context.client_id);
    }
    let member_id = Some(request.member_id.clone());
    let outcome = heartbeat(call, request).await;
    let (error_code, error_message) = status(&outcome);
    let Ok(member) = outcome else {
        return ConsumerGroupHeartbeatResponse { error_code, error_message, ..Default::default() };
    };
    let share = |of: &TopicShare| TopicIdPartitions {
        topic_id: topic_id(of.salt, of.number),
        partitions: indexes(of),
    };
    // Every response has the assignment, because an earlier one may have been lost between the nodes.
    let assignment = HeartbeatAssignment { topic_partitions: member.assigned.iter().map(share).collect() };
    ConsumerGroupHeartbeatResponse {
        member_id,
        member_epoch: member.epoch,
        heartbeat_interval_ms: if member.is_settling { SETTLING_INTERVAL_MS } else { INTERVAL_MS },
        assignment: Nullable((member.epoch > JOIN_EPOCH).then_some(assignment)),
        ..Default::default()
    }
}

async fn heartbeat(call: &Call, request: ConsumerGroupHeartbeatRequest) -> Result<AssignedMember, Failure> {
    let group = group_for(call, &request.group_id, Intent::Participate)?;
    validate(&request)?;
    if request.subscribed_topic_names.iter().flatten().any(|name| !call.may(Intent::LookUpTopic(name))) {
        return Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED.into());
    }
    if !call.edge().kafka().may_assign_partitions(&call.context).await.map_err(failed)? {
        let why = format!(
            "group.protocol=consumer needs feature level {}; raise it with `ledgermq admin cluster upgrade`",
            features::BROKER_ASSIGNMENTS
        );
        return Err(Failure::new(ErrorCode::UNSUPPORTED_VERSION, why));
    }
    let member = Member {
        member_id: request.member_id,
        instance_id: request.instance_id,
        generation: request.member_epoch,
    };
    let share = |of: TopicIdPartitions| TopicShare {
        number: number_of(of.topic_id),
        partitions: of.partitions.into_iter().map(i32::cast_unsigned).collect(),
        ..Default::default()
    };
    let matched = match &request.subscribed_topic_regex {
        Some(pattern) if !call.edge().kafka().matches_patterns(&call.context).await.map_err(failed)? => {
            matching(call, pattern).await?
        }
        _ => None,
    };
    let is_matched = request.subscribed_topic_regex.is_some();
    let beat = ConsumerHeartbeat {
        member: Some(member.clone()),
        rebalance_timeout_ms: request.rebalance_timeout_ms.try_into().ok(),
        // No topic can have one of the other names.
        topics: request.subscribed_topic_names.map(|mut names| {
            names.retain(|name| names::is_visible(name));
            Names { names }
        }),
        pattern: request.subscribed_topic_regex,
        matched,
        assignor: request.server_assignor,
        rack: request.rack_id,
        owned: request
            .topic_partitions
            .map(|owned| Shares { topics: owned.into_iter().map(share).collect() }),
        request: None,
    };
    let assigned = send(call, group.as_str(), beat).await?;
    if is_matched || assigned.pattern.is_empty() || assigned.epoch <= JOIN_EPOCH {
        return Ok(assigned);
    }
    match matching(call, &assigned.pattern).await? {
        Some(matched) if matched.names != assigned.matched => {
            let beat = ConsumerHeartbeat {
                member: Some(Member { generation: assigned.epoch, ..member }),
                matched: Some(matched),
                ..Default::default()
            };
            send(call, group.as_str(), beat).await
        }
        _ => Ok(assigned),
    }
}

fn validate(request: &ConsumerGroupHeartbeatRequest) -> Result<(), Failure> {
    let has_subscription =
        request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
    let owns_nothing = request.topic_partitions.as_ref().is_some_and(Vec::is_empty);
    match request.member_epoch {
        _ if request.member_id.is_empty() => return Err(invalid("the member id is empty")),
        _ if request.instance_id.as_deref() == Some("") => return Err(invalid("the instance id is empty")),
        JOIN_EPOCH if request.rebalance_timeout_ms < 0 || !has_subscription || !owns_nothing => {
            return Err(invalid(
                "a join needs a rebalance timeout, a subscription, and an empty list of partitions",
            ));
        }
        AWAY_EPOCH if request.instance_id.is_none() => {
            return Err(invalid("the member epoch -2 needs an instance id"));
        }
        ..AWAY_EPOCH => return Err(invalid("the member epoch is below -2")),
        _ => {}
    }
    match request.server_assignor.as_deref().filter(|name| !ASSIGNORS.contains(name)) {
        Some(name) => Err(Failure::new(
            ErrorCode::UNSUPPORTED_ASSIGNOR,
            format!(
                "group.remote.assignor is \"{}\"; it must be {}",
                ledgermq_common::names::excerpt(name),
                ASSIGNORS.join(" or ")
            ),
        )),
        None => Ok(()),
    }
}

/// The sorted names of the topics that match and that the client may see, without the audit log. `None` while the
/// topics cannot be listed, so that the member keeps its session and its topics.
async fn matching(call: &Call, pattern: &str) -> Result<Option<Names>, Failure> {
    if pattern.is_empty() {
        return Ok(Some(Names::default()));
    }
    let late = |_| {
        let why = "the topics cannot be listed for a pattern while a broker group is unavailable";
        Err(Refused::new(Code::HaNotAvailable, why))
    };
    let all = timeout(TOPIC_LIST_WAIT, names::list(call, TOPIC_LIST_AGE_MAX)).await.unwrap_or_else(late);
    let (text, listed) = (pattern.to_owned(), all.clone().unwrap_or_default());
    let matched = names::matching(call, move || Pattern::of_topics(&text), listed, TopicName::as_str);
    let mut matched = matched.await.map_err(failed)?;
    if let Err(refused) = all {
        log_unexplained(call, &refused);
        return Ok(None);
    }
    matched.retain(|name| {
        name.as_str() != ledgermq_access::AUDIT_TOPIC && call.sees(Intent::LookUpTopic(name.as_str()))
    });
    // A lookup gives a topic from an earlier release its entry in the catalog.
    if let Err(refused) =
        call.edge().metadata().listed_layouts(&call.context_within(TOPIC_LIST_WAIT), &matched).await
    {
        log_unexplained(call, &refused);
    }
    Ok(Some(Names { names: matched.iter().map(TopicName::to_string).collect() }))
}

async fn send(call: &Call, group: &str, beat: ConsumerHeartbeat) -> Result<AssignedMember, Failure> {
    let request = Request::ConsumerHeartbeat(ConsumerHeartbeat { request: Some(next_request_id()), ..beat });
    let refusal = match call
        .edge()
        .kafka()
        .partition_group_call(&call.context, group, request)
        .await
        .map_err(failed)?
    {
        Response::AssignedMember(member) => return Ok(member),
        Response::Refusal(refusal) => refusal,
        _ => {
            return Err(failed(Refused::new(
                Code::InternalServerError,
                "the coordinator gave a wrong response",
            )));
        }
    };
    Err(match GroupRefusal::try_from(refusal) {
        Ok(GroupRefusal::IllegalGeneration) => ErrorCode::FENCED_MEMBER_EPOCH.into(),
        Ok(GroupRefusal::Rebalancing) => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS.into(),
        Ok(GroupRefusal::InconsistentProtocol) => Failure::new(
            ErrorCode::GROUP_ID_NOT_FOUND,
            format!(
                "classic group {group} cannot change its protocol, because its members are no consumers or use a custom \
                 assignor; stop them first"
            ),
        ),
        Ok(GroupRefusal::Full) => Failure::new(
            ErrorCode::GROUP_MAX_SIZE_REACHED,
            "a limit is reached: a group has at most 4096 members, 4 MiB of subscriptions, 200000 partitions and \
             1000000 pairs of a distinct subscription and a topic, and all groups together at most 256 MiB; divide \
             the group",
        ),
        _ => error_of_number(refusal).into(),
    })
}

fn indexes(share: &TopicShare) -> Vec<i32> {
    share.partitions.iter().map(|index| index.cast_signed()).collect()
}

pub(crate) async fn consumer_group_describe(
    call: &Call,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let names = Vec::from_iter(BTreeSet::from_iter(request.group_ids));
    let described = each(&names, |name| describe(call, name)).await;
    let groups = names.into_iter().zip(described).map(|(group_id, described)| {
        let (error_code, error_message) = status(&described);
        let mut group = described.unwrap_or_default();
        if request.include_authorized_operations && error_code == ErrorCode::NONE {
            group.authorized_operations = operations::of_group(call, &group_id);
        }
        DescribedConsumerGroup { error_code, error_message, group_id, ..group }
    });
    ConsumerGroupDescribeResponse { groups: groups.collect(), ..Default::default() }
}

/// After GROUP_ID_NOT_FOUND, clients ask for a classic group.
async fn describe(call: &Call, name: &str) -> Result<DescribedConsumerGroup, Failure> {
    group_for(call, name, Intent::ListMembers)?;
    let not_found = |why: &str| Failure::new(ErrorCode::GROUP_ID_NOT_FOUND, format!("Group {name} {why}."));
    if !call.edge().kafka().may_assign_partitions(&call.context).await.map_err(failed)? {
        return Err(not_found("is not a consumer group"));
    }
    let group = match inspect(call, name, Request::DescribeAssignments(true)).await {
        Ok(Response::AssignedGroup(group)) => group,
        Err(ErrorCode::GROUP_ID_NOT_FOUND) => return Err(not_found("not found")),
        Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) => return Err(not_found("is not a consumer group")),
        other => return Err(other.err().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR).into()),
    };
    let shares = group.members.iter().flat_map(|member| member.assigned.iter().chain(&member.target));
    if BTreeSet::from_iter(shares.map(|of| &of.name))
        .into_iter()
        .any(|name| !call.may(Intent::LookUpTopic(name)))
    {
        let why = "the group reads topics that the client may not describe";
        return Err(Failure::new(ErrorCode::TOPIC_AUTHORIZATION_FAILED, why));
    }
    let assignment = |shares: &[TopicShare]| {
        let topic = |of: &TopicShare| AssignedTopic {
            topic_id: topic_id(of.salt, of.number),
            topic_name: of.name.clone(),
            partitions: indexes(of),
        };
        DescribedAssignment { topic_partitions: shares.iter().map(topic).collect() }
    };
    let group_state = name_of(group.state(), false).to_owned();
    let members = group.members.into_iter().map(|member| DescribedConsumer {
        assignment: assignment(&member.assigned),
        target_assignment: assignment(&member.target),
        member_id: member.member_id,
        instance_id: member.instance_id,
        rack_id: Some(member.rack).filter(|rack| !rack.is_empty()),
        member_epoch: member.epoch,
        client_id: member.client_id,
        client_host: format!("/{}", member.host),
        subscribed_topic_names: member.topics,
        subscribed_topic_regex: Some(member.pattern),
        member_type: (!member.is_classic).into(),
    });
    Ok(DescribedConsumerGroup {
        group_state,
        group_epoch: group.epoch.cast_signed(),
        assignment_epoch: group.assignment_epoch.cast_signed(),
        assignor_name: group.assignor,
        members: members.collect(),
        ..Default::default()
    })
}
