//! 400: a push consumer that leaves it to the server how it consumes (`setClientRebalance(false)`). 401 says how.
//!
//! | The consumer group | What it is given |
//! |---|---|
//! | is set to POP | each broker group of the topic, where it asks for messages of all queues ([`pop`](crate::pop)). Nothing of a retry topic: what failed comes again by itself |
//! | is not | the queues that it would take by itself, so that consumers of both kinds can be in one group: everyone sorts the same members and the same queues |
//!
//! RocketMQ sets this for a topic and a consumer group. Here it is one setting of the consumer group, as its
//! messages go to one kind of members, and all of these get messages of all queues, whatever `popShareQueueNum` says:
//! nothing of a queue is locked while they do.
//!
//! | Strategy | Of n members |
//! |---|---|
//! | `AVG`, the default | a run of queues, of lengths that differ by one at most |
//! | `AVG_BY_CIRCLE` | each n-th queue |
//! | others | refused: only the client knows what they go by |

use ledgermq_admin::Change;
use ledgermq_common::names::{RETRY_TOPIC_PREFIX, excerpt};
use ledgermq_common::{GroupName, rocketmq_names};
use ledgermq_edge::request::CallContext;
use ledgermq_edge::request::coordinator::Strategy;
use ledgermq_proto::admin::SetConsumerGroupRequest;
use ledgermq_remoting::bodies::{
    Assignment, AssignmentMode, AssignmentRequest, Assignments, Body as _, MessageModel, MessageQueue,
    RequestMode,
};
use ledgermq_remoting::codes::response;
use ledgermq_remoting::frame::Frame;

use crate::connection::{ANSWER_TIME, Connection};
use crate::refusal::Refusal;
use crate::{Front, builtin, members};

/// In place of a queue: all of a broker group.
const ALL_QUEUES: i32 = -1;

pub async fn assign(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = AssignmentRequest::read(&request.body)?;
    let context = connection.context(request, ANSWER_TIME);
    let members = match asked.message_model {
        MessageModel::Broadcasting => None,
        MessageModel::Clustering => {
            Some(members::ask_server(front, group, connection, request, &asked.consumer_group).await?)
        }
    };
    let pops = members.as_ref().is_some_and(|members| members.prefers_leases);
    if pops && asked.topic.starts_with(RETRY_TOPIC_PREFIX) {
        return Ok(request.answer(response::SUCCESS).with_body(Assignments::default().write()));
    }
    let route = builtin::route(front, &context, &asked.topic).await?.into_iter();
    let of_groups =
        route.map(|of| (of.group, of.description.readable_queues())).filter(|(_, queues)| *queues > 0);
    let of_groups: Vec<_> = of_groups.collect();
    let assigned = |broker: &GroupName, queue_id: i32| Assignment {
        message_queue: MessageQueue { topic: asked.topic.clone(), broker_name: broker.to_string(), queue_id },
        mode: if pops { AssignmentMode::Pop } else { AssignmentMode::Pull },
    };
    if pops {
        let brokers = of_groups.iter().map(|(group, ..)| assigned(group, ALL_QUEUES));
        let assignments = Assignments { message_queue_assignments: brokers.collect() };
        return Ok(request.answer(response::SUCCESS).with_body(assignments.write()));
    }
    let mut queues: Vec<(GroupName, u32)> = of_groups
        .into_iter()
        .flat_map(|(group, queues)| (0..queues).map(move |queue| (group.clone(), queue)))
        .collect();
    queues.sort_unstable();
    let own = match members {
        Some(members) => {
            let strategy = strategy(asked.strategy_name.as_deref())?;
            members.assignment(&asked.client_id, strategy, queues).ok_or_else(|| {
                let (id, consumer_group) = (excerpt(&asked.client_id), excerpt(&asked.consumer_group));
                let remark = format!("client {id} is not a member of consumer group {consumer_group} yet");
                Refusal::new(response::SYSTEM_ERROR, remark)
            })?
        }
        None => queues,
    };
    let own = own.iter().map(|(group, queue)| assigned(group, i32::try_from(*queue).unwrap_or(i32::MAX)));
    let assignments = Assignments { message_queue_assignments: own.collect() };
    Ok(request.answer(response::SUCCESS).with_body(assignments.write()))
}

/// 401.
pub async fn set_mode(
    front: &Front,
    admin: Change,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = RequestMode::read(&request.body)?;
    if asked.topic.starts_with(RETRY_TOPIC_PREFIX) {
        let remark = format!(
            "{} has no mode of its own: name the topic that failed messages came from",
            excerpt(&asked.topic)
        );
        return Err(Refusal::new(response::NO_PERMISSION, remark));
    }
    let topic = rocketmq_names::topic(&asked.topic)
        .map_err(|error| Refusal::new(response::MESSAGE_ILLEGAL, error.to_string()))?;
    // The setting is the consumer group's; a topic that is not there is a slip all the same.
    front.edge().metadata().locate(context, &topic).await?;
    let (name, pops) = (asked.consumer_group, Some(asked.mode == AssignmentMode::Pop));
    admin.set_consumer_group(SetConsumerGroupRequest { name, pops, ..Default::default() }).await?;
    Ok(request.answer(response::SUCCESS))
}

fn strategy(name: Option<&str>) -> Result<Strategy, Refusal> {
    match name {
        None | Some("AVG") => Ok(Strategy::Range),
        Some("AVG_BY_CIRCLE") => Ok(Strategy::RoundRobin),
        Some(other) => {
            let remark = format!(
                "strategyName is \"{}\"; the server supports AVG and AVG_BY_CIRCLE. For another strategy, let the \
                 client assign the queues with setClientRebalance(true)",
                excerpt(other)
            );
            Err(Refusal::new(response::SYSTEM_ERROR, remark))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_strategies_that_need_no_client_configuration_are_accepted() {
        assert_eq!(strategy(None).ok(), Some(Strategy::Range));
        assert_eq!(strategy(Some("AVG_BY_CIRCLE")).ok(), Some(Strategy::RoundRobin));
        assert!(strategy(Some("CONFIG")).is_err());
    }
}
