//! Kafka's consumer groups, as partition groups of the edge (ADR 0074, ADR 0092).
//!
//! Any node serves these requests and forwards them to the leader of the home group, so no client gets
//! NOT_COORDINATOR. A request that no leader answers in time gets COORDINATOR_NOT_AVAILABLE, on which a client finds
//! the coordinator again and keeps its generation.

mod administration;
mod consumers;
mod membership;
mod offsets;

use ledgermq_common::ConsumerGroupName;
use ledgermq_edge::kafka::partition_groups::{Request, Response};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::{CallContext, Code, Refused};
use ledgermq_kafka::{Coordinator, ErrorCode, FindCoordinatorRequest, FindCoordinatorResponse};
use ledgermq_proto::admin::GroupRefusal;

pub(crate) use self::administration::{delete_groups, describe_groups, list_groups, offset_delete};
pub(crate) use self::consumers::{consumer_group_describe, consumer_group_heartbeat};
pub(crate) use self::membership::{PendingMembers, heartbeat, join_group, leave_group, sync_group};
pub(crate) use self::offsets::{offset_commit, offset_fetch};
use crate::Call;

const GROUP_KEY: i8 = 0;
const TRANSACTION_KEY: i8 = 1;

pub(crate) async fn find_coordinator(
    call: &Call,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let leader = call.cluster().await.map(|cluster| cluster.controller);
    let find = |key: String| {
        let error_code = match request.key_type {
            GROUP_KEY if !call.may(Intent::ListMembers(&key)) => ErrorCode::GROUP_AUTHORIZATION_FAILED,
            TRANSACTION_KEY if !call.may(Intent::DescribeTransactionalId(&key)) => {
                ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
            }
            GROUP_KEY | TRANSACTION_KEY if leader.is_none() => ErrorCode::COORDINATOR_NOT_AVAILABLE,
            GROUP_KEY | TRANSACTION_KEY => ErrorCode::NONE,
            _ => ErrorCode::INVALID_REQUEST,
        };
        let found = leader.as_ref().filter(|_| error_code == ErrorCode::NONE);
        let (node_id, host, port) =
            found.map_or((-1, String::new(), -1), |of| (of.id, of.host.clone(), of.port));
        Coordinator { key, node_id, host, port, error_code, error_message: None }
    };
    if call.version >= 4 {
        let coordinators = request.coordinator_keys.into_iter().map(find).collect();
        return FindCoordinatorResponse { coordinators, ..Default::default() };
    }
    let Coordinator { node_id, host, port, error_code, .. } = find(request.key);
    FindCoordinatorResponse { error_code, node_id, host, port, ..Default::default() }
}

pub(crate) fn error_of(refusal: GroupRefusal) -> ErrorCode {
    match refusal {
        GroupRefusal::None => ErrorCode::NONE,
        GroupRefusal::UnknownGroup => ErrorCode::GROUP_ID_NOT_FOUND,
        GroupRefusal::UnknownMember => ErrorCode::UNKNOWN_MEMBER_ID,
        GroupRefusal::IllegalGeneration => ErrorCode::ILLEGAL_GENERATION,
        GroupRefusal::Fenced => ErrorCode::FENCED_INSTANCE_ID,
        GroupRefusal::Rebalancing => ErrorCode::REBALANCE_IN_PROGRESS,
        GroupRefusal::InconsistentProtocol => ErrorCode::INCONSISTENT_GROUP_PROTOCOL,
        GroupRefusal::NotEmpty => ErrorCode::NON_EMPTY_GROUP,
        GroupRefusal::UnknownPartition => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        GroupRefusal::Full => ErrorCode::GROUP_MAX_SIZE_REACHED,
        GroupRefusal::OffsetsFull => ErrorCode::INVALID_COMMIT_OFFSET_SIZE,
        GroupRefusal::StaleEpoch => ErrorCode::STALE_MEMBER_EPOCH,
        GroupRefusal::UnreleasedInstance => ErrorCode::UNRELEASED_INSTANCE_ID,
    }
}

fn error_of_number(refusal: i32) -> ErrorCode {
    GroupRefusal::try_from(refusal).map_or(ErrorCode::UNKNOWN_SERVER_ERROR, error_of)
}

/// These responses have no field for a message, so the reason is logged.
fn error_of_refused(refused: &Refused) -> ErrorCode {
    tracing::debug!(%refused, "a request of a consumer group failed");
    match refused.code {
        Code::Unauthorized => ErrorCode::GROUP_AUTHORIZATION_FAILED,
        Code::IllegalConsumerGroup => ErrorCode::INVALID_GROUP_ID,
        Code::IllegalFilterExpression => ErrorCode::INVALID_REGULAR_EXPRESSION,
        Code::BadRequest | Code::PayloadTooLarge => ErrorCode::INVALID_REQUEST,
        // The feature level is too low.
        Code::PreconditionFailed => ErrorCode::UNSUPPORTED_VERSION,
        _ => ErrorCode::COORDINATOR_NOT_AVAILABLE,
    }
}

/// Turns both kinds of rejection into a code.
fn checked(outcome: Result<Response, Refused>) -> Result<Response, ErrorCode> {
    match outcome {
        Ok(Response::Refusal(refusal)) => Err(error_of_number(refusal)),
        Ok(response) => Ok(response),
        Err(refused) => Err(error_of_refused(&refused)),
    }
}

async fn ask(call: &Call, group: &str, request: Request) -> Result<Response, ErrorCode> {
    checked(call.edge().kafka().partition_group_call(&call.context, group, request).await)
}

/// Asks for what a client may see who may describe the group.
async fn inspect(call: &Call, group: &str, request: Request) -> Result<Response, ErrorCode> {
    let context = call.context_to(Intent::ListMembers(group));
    checked(call.edge().kafka().partition_group_call(&context, group, request).await)
}

/// Asks for a change, and returns the code of each of its items.
async fn change(
    call: &Call,
    group: &ConsumerGroupName,
    request: Request,
) -> Result<Vec<ErrorCode>, ErrorCode> {
    change_as(call, &call.context, group, request).await
}

async fn change_as(
    call: &Call,
    context: &CallContext,
    group: &ConsumerGroupName,
    request: Request,
) -> Result<Vec<ErrorCode>, ErrorCode> {
    match checked(call.edge().kafka().partition_group_call(context, group.as_str(), request).await)? {
        Response::Done(done) => Ok(done.items.into_iter().map(error_of_number).collect()),
        _ => Err(ErrorCode::UNKNOWN_SERVER_ERROR),
    }
}

/// Authorizes an intent on a group, and then validates its id.
fn group_for<'r>(
    call: &Call,
    id: &'r str,
    intent: fn(&'r str) -> Intent<'r>,
) -> Result<ConsumerGroupName, ErrorCode> {
    if !call.may(intent(id)) {
        return Err(ErrorCode::GROUP_AUTHORIZATION_FAILED);
    }
    ConsumerGroupName::parse(id).map_err(|_| ErrorCode::INVALID_GROUP_ID)
}
