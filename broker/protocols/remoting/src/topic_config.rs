//! Read and write queue counts as remoting clients meet them.
//!
//! | Request | Accepted queues |
//! |---|---|
//! | a send that names a queue | those below the larger of both counts, whatever the permission |
//! | a send that names none | goes to one of the write queues |
//! | a pull | those below the read count, with read permission; the leader checks it |

use std::time::Duration;

use ledgermq_common::{GroupName, QueueId, TopicName, rocketmq_names};
use ledgermq_edge::request::topology::TopicKnowledge;
use ledgermq_edge::request::{
    CallContext, CallFailed, DescribeTopic, GroupRequest, GroupResponse, Refused, TopicDescription,
};
use ledgermq_remoting::codes::response;
use ledgermq_remoting::frame::Frame;
use tokio::time::{Instant, sleep};

use crate::Front;
use crate::messages::Generation;
use crate::refusal::Refusal;

/// A follower learns of a commit with the next heartbeat, a nameserver with the next registration.
const ROUTE_WAIT_MAX: Duration = Duration::from_millis(500);
const ROUTE_POLL: Duration = Duration::from_millis(5);

pub fn is_of_version_5(request: &Frame) -> bool {
    Generation::of(request.version) == Generation::Five
}

/// RocketMQ 4 has no code of its own for this error.
pub fn invalid_parameter(request: &Frame, remark: impl Into<String>) -> Refusal {
    let code = if is_of_version_5(request) { response::INVALID_PARAMETER } else { response::SYSTEM_ERROR };
    Refusal::new(code, remark)
}

/// Returns the queue for a send that names queue `wanted`, or none with a negative number.
pub async fn send_queue(
    front: &Front,
    context: &CallContext,
    request: &Frame,
    group: &GroupName,
    topic: &TopicDescription,
    wanted: i32,
) -> Result<QueueId, Refusal> {
    let open = |topic: &TopicDescription| match u32::try_from(wanted) {
        Ok(wanted) => (wanted < topic.read_queues().max(topic.write_queues())).then_some(QueueId(wanted)),
        Err(_) => front.next_queue().checked_rem(topic.write_queues()).map(QueueId),
    };
    if let Some(queue) = open(topic) {
        return Ok(queue);
    }
    // The producer's route may be newer than this replica.
    let current = Box::pin(stored(front, context, group, &topic.name)).await?;
    let topic = current.as_ref().unwrap_or(topic);
    open(topic).ok_or_else(|| {
        let (name, read, write) = (&topic.name, topic.read_queues(), topic.write_queues());
        let remark = format!(
            "queueId is {wanted}; topic \"{name}\" has {write} write and {read} read queues in {group}"
        );
        invalid_parameter(request, remark)
    })
}

/// Rejects a read of a topic that the broker group does not have and that is not built in.
pub async fn check_exists(
    front: &Front,
    context: &CallContext,
    group: &GroupName,
    name: &TopicName,
) -> Result<(), Refusal> {
    if !matches!(front.edge().topology().topic(group, name), TopicKnowledge::Absent) {
        return Ok(());
    }
    let cluster = front.edge().router().cluster(context).await?;
    let is_built_in = crate::builtin::describe(front, &cluster.name, group, name, None).is_some();
    // This replica may be behind. Without a leader, the read itself decides what the client gets.
    if is_built_in || !matches!(Box::pin(stored(front, context, group, name)).await, Ok(None)) {
        return Ok(());
    }
    Err(ledgermq_edge::request::topic_not_found(name.as_str()).into())
}

/// Waits briefly until the routes of this node show a change that has been committed: a tool reads the route next.
pub async fn await_route(front: &Front, context: &CallContext, group: &GroupName, name: &TopicName) {
    let Ok(Some(wanted)) = stored(front, context, group, name).await else { return };
    let shown = |topic: &TopicDescription| (topic.read_queues(), topic.write_queues(), topic.route_perm());
    let is_behind = || match front.edge().topology().topic(group, name) {
        TopicKnowledge::Known(known) => shown(&known) != shown(&wanted),
        TopicKnowledge::Absent => true,
        TopicKnowledge::Unknown => false,
    };
    let until = Instant::now() + ROUTE_WAIT_MAX;
    while is_behind() && Instant::now() < until {
        sleep(ROUTE_POLL).await;
    }
}

/// Waits briefly until the routes of this node lack a topic that a tool has just deleted at the brokers.
pub async fn await_deletion(front: &Front, topic: &str) {
    let topology = front.edge().topology();
    let (Ok(name), Some(cluster)) = (rocketmq_names::topic(topic), topology.cluster()) else { return };
    let has_route = |group| matches!(topology.topic(group, &name), TopicKnowledge::Known(_));
    let until = Instant::now() + ROUTE_WAIT_MAX;
    while cluster.groups.keys().any(has_route) && Instant::now() < until {
        sleep(ROUTE_POLL).await;
    }
}

/// Returns the topic as the leader of the broker group has it now.
pub async fn stored(
    front: &Front,
    context: &CallContext,
    group: &GroupName,
    name: &TopicName,
) -> Result<Option<TopicDescription>, Refusal> {
    let describe = DescribeTopic { name: name.clone(), create_if_missing: false, queues: None };
    Ok(described(front, context, group, GroupRequest::DescribeTopic(describe)).await?.pop())
}

/// Sends the leader a request whose response is a list of topics.
pub async fn described(
    front: &Front,
    context: &CallContext,
    group: &GroupName,
    request: GroupRequest,
) -> Result<Vec<TopicDescription>, Refusal> {
    match front.edge().router().call(group, context, &request).await? {
        GroupResponse::Topics(topics) => Ok(topics),
        GroupResponse::Refused(refused) => Err(refused.into()),
        _ => Err(Refused::from(CallFailed::WrongAnswer { group: group.clone() }).into()),
    }
}
