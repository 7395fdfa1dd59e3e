//! Consumers that have moved to a new connection. A 4.x client pulls on it at once, but sends its subscriptions only
//! with its next heartbeat, up to 30 s later.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use ledgermq_common::GroupName;
use ledgermq_edge::request::{CallContext, GroupRequest, GroupResponse};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::{GroupMember, GroupOperation, GroupOperationResult, ShowConsumerGroupRequest};
use ledgermq_remoting::headers::PullRequest;

use crate::Front;

const SQL92: &str = "SQL92";

/// The SQL92 expression of a pull, from the group's members on the client's host. `None` unless they all agree: a pull
/// does not name its client, and a wrong filter would skip messages.
pub(crate) async fn sql_expression(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    pull: &PullRequest,
) -> Option<String> {
    let host = context.peer.filter(|_| pull.expression_type.as_deref() == Some(SQL92))?.ip();
    let show = ShowConsumerGroupRequest { name: pull.consumer_group.clone(), with_members: true };
    let request =
        GroupRequest::Operation(GroupOperation { operation: Some(Operation::ShowConsumerGroup(show)) });
    // Boxed, so that every other pull does not carry the room for it.
    let response =
        Box::pin(front.edge().router().call(group, &context.by_this_node(), &request)).await.ok()?;
    let GroupResponse::Operation(GroupOperationResult { result: Some(Answered::ConsumerGroup(shown)) }) =
        response
    else {
        return None;
    };
    let is_on_host = |member: &GroupMember| {
        let address = member.remoting.as_ref().and_then(|said| said.address.parse::<SocketAddr>().ok());
        address.is_some_and(|address| address.ip() == host)
    };
    let subscriptions = shown.members.into_iter().filter(is_on_host).flat_map(|member| member.subscriptions);
    let of_topic = subscriptions.filter(|wanted| wanted.topic == pull.topic);
    let mut filters: BTreeSet<_> =
        of_topic.map(|wanted| (wanted.expression_type, wanted.expression)).collect();
    let (kind, expression) = filters.pop_first()?;
    (kind == SQL92 && filters.is_empty()).then_some(expression)
}
