//! Commits of offsets, and how a reset reaches a running consumer (ADR 0044).
//!
//! A reset is a log entry, whoever made it. It ends the waiting pulls of its queues on the leader, so the node that
//! has the consumer's connection learns of it ([`positions`](crate::positions)).
//!
//! | Consumer | Notification |
//! |---|---|
//! | one that pulls | the response PULL_OFFSET_MOVED, with the target |
//! | a broadcasting one | PULL_RETRY_IMMEDIATELY, with the target: after PULL_OFFSET_MOVED it would read its own offset file again |
//! | a push consumer that commits and does not pull, because its buffer is full | the request RESET_CONSUMER_CLIENT_OFFSET |
//! | one that uses POP | none: the reset ends its leases |
//!
//! | Commit | Effect |
//! |---|---|
//! | UPDATE_CONSUMER_OFFSET of a consumer | counts in either direction, unless it is from before a reset |
//! | the same on a closed connection | does not take back what another connection has committed since |
//! | the same of a tool (`cloneGroupOffset`, `resetOffsetByTimeOld`) | is a reset for the group's consumers; rejected in a parent of lite topics |
//! | within a pull | raises the offset, once a second for each queue |

use std::time::Duration;

use ledgermq_common::{ConsumerGroupName, GroupName, QueueOffset, TopicName};
use ledgermq_edge::request::{CallContext, CommittedOffset, OffsetQuery, OffsetUpdate, Refused};
use ledgermq_edge::sessions::{Event, Sink as _};
use ledgermq_remoting::bodies::{ConsumeType, MessageModel};
use ledgermq_remoting::codes::response;
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{CommitOffsetRequest, Header as _};
use tokio::time::{Instant, sleep};

use crate::Front;
use crate::administration::groups::reset_instead_of_commit;
use crate::connection::{ANSWER_TIME, Connection};
use crate::consume::{consumer_group, queue_of};
use crate::positions::{Key, Position};
use crate::refusal::Refusal;

/// A one-way commit waits this long for a leader; nobody retries it.
const COMMIT_TIME: Duration = Duration::from_secs(30);
/// Push consumers before 5.0 drop a queue 10 s after PULL_OFFSET_MOVED, and take it again at their next rebalance.
const REBALANCE_AFTER: Duration = Duration::from_millis(10_500);

/// How a client consumes, according to its heartbeat on this connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Push,
    Pull,
    Broadcast,
    Unknown,
}

pub(crate) fn kind(connection: &Connection, consumer_group: &ConsumerGroupName) -> Kind {
    let state = connection.state().lock();
    let consumer = state.consumers().find(|(_, consumer)| consumer.group_name == consumer_group.as_str());
    match consumer.map(|(_, consumer)| (consumer.message_model, consumer.consume_type)) {
        None => Kind::Unknown,
        Some((MessageModel::Broadcasting, _)) => Kind::Broadcast,
        Some((_, ConsumeType::Pull)) => Kind::Pull,
        Some((_, ConsumeType::Push | ConsumeType::Pop)) => Kind::Push,
    }
}

pub(crate) fn position<T>(connection: &Connection, key: &Key, with: impl FnOnce(&mut Position) -> T) -> T {
    with(connection.state().lock().positions.of(key))
}

/// UPDATE_CONSUMER_OFFSET (15).
pub async fn commit(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = CommitOffsetRequest::read(&request.ext)?;
    let key = (consumer_group(&asked.consumer_group)?, queue_of(group, &asked.topic, asked.queue_id)?);
    let offset = u64::try_from(asked.commit_offset).map(QueueOffset).map_err(|_| {
        let remark = format!("commitOffset is {}; it must be 0 or more", asked.commit_offset);
        Refusal::new(response::MESSAGE_ILLEGAL, remark)
    })?;
    let context = connection.context(request, if request.is_one_way() { COMMIT_TIME } else { ANSWER_TIME });
    let kind = kind(connection, &key.0);
    let is_tool =
        kind == Kind::Unknown && !request.is_one_way() && !position(connection, &key, |at| at.has_pulled());
    if is_tool && reset_for_tool(front, connection, &context, &key, offset).await? {
        return Ok(request.answer(response::SUCCESS));
    }
    let accepts = |stored: &CommittedOffset| {
        is_tool
            || position(connection, &key, |at| {
                !(connection.is_gone() && at.is_overtaken(offset, *stored))
                    && at.accepts(offset, *stored, Instant::now())
            })
    };
    let (peer, consumer_group, topic) = (connection.peer(), &key.0, &key.1.topic);
    let replaced =
        front.edge().consumer().set_offset(&context, &key.1, consumer_group, offset, accepts).await;
    let replaced = replaced.inspect_err(|error| {
        if request.is_one_way() {
            tracing::warn!(%peer, %consumer_group, %topic, queue = %key.1.queue, %error, "a one-way commit failed");
        }
    })?;
    let starts_ignoring = position(connection, &key, |at| at.end_commit(offset, replaced.is_some()));
    if replaced.is_none() {
        front.count(|counters| &counters.commits_ignored, 1);
    }
    if starts_ignoring {
        tracing::warn!(
            %peer, %consumer_group, %topic, queue = %key.1.queue, %offset,
            "ignoring offset commits of this consumer that predate a reset or another consumer's commit"
        );
    }
    if kind == Kind::Push && position(connection, &key, |at| at.is_to_notify()) {
        notify_push_consumer(front, connection, &context, &key).await?;
    }
    if replaced.is_none() {
        // As RocketMQ 5 responds.
        return Ok(request
            .answer(response::SUCCESS)
            .with_remark("Offset has been previously reset".to_owned()));
    }
    Ok(request.answer(response::SUCCESS))
}

/// Rejects a parent of lite topics, in whose queues an offset has no effect.
pub(crate) async fn check_has_offsets(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    topic: &str,
) -> Result<(), Refused> {
    let Ok(name) = TopicName::parse(topic) else { return Ok(()) };
    match front.edge().consumer().is_lite_parent(&context.by_this_node(), group.as_str(), &name).await {
        true => Err(Refused::no_offsets_in_parent(topic)),
        false => Ok(()),
    }
}

/// Whether the commit of a tool is done. An offset outside the queue is left to the commit, which rejects it.
async fn reset_for_tool(
    front: &Front,
    connection: &Connection,
    context: &CallContext,
    key: &Key,
    offset: QueueOffset,
) -> Result<bool, Refusal> {
    let edge = front.edge();
    let stored = edge.consumer().committed(context, key.1.clone(), key.0.clone()).await?.offset;
    check_has_offsets(front, &key.1.group, context, key.1.topic.as_str()).await?;
    if stored == Some(offset) {
        return Ok(true);
    }
    let first = edge.consumer().offset(context, key.1.clone(), OffsetQuery::Beginning).await?;
    let end = edge.consumer().offset(context, key.1.clone(), OffsetQuery::End).await?;
    // A queue that never had a message may belong to a topic that does not exist yet.
    let is_valid = end > QueueOffset(0) && (first..=end).contains(&offset);
    if !is_valid || !reset_instead_of_commit(front, context, key, offset, stored > Some(offset)).await? {
        return Ok(false);
    }
    // The connection that made the reset has not missed it.
    let stored = edge.consumer().committed(context, key.1.clone(), key.0.clone()).await?;
    position(connection, key, |at| at.follow(stored));
    Ok(true)
}

/// Sends one request for all queues of the topic, because the client pauses 10 s for each request.
async fn notify_push_consumer(
    front: &Front,
    connection: &Connection,
    context: &CallContext,
    key: &Key,
) -> Result<(), Refused> {
    let siblings = connection.state().lock().positions.siblings(key);
    for sibling in siblings.iter().filter(|sibling| *sibling != key) {
        observe(front, connection, context, sibling, true).await?;
    }
    let target = |sibling| position(connection, sibling, Position::take_notice);
    let offsets: Vec<_> =
        siblings.iter().filter_map(|sibling| Some((&sibling.1, target(sibling)?))).collect();
    if !offsets.is_empty() {
        connection.push(Event::OffsetsReset {
            consumer_group: &key.0,
            topic: &key.1.topic,
            offsets: &offsets,
        });
    }
    Ok(())
}

/// Reads the offset of the group, and notes a reset that the consumer has missed.
pub(crate) async fn observe(
    front: &Front,
    connection: &Connection,
    context: &CallContext,
    key: &Key,
    may_have_missed: bool,
) -> Result<(), Refused> {
    let stored = front.edge().consumer().committed(context, key.1.clone(), key.0.clone()).await?;
    position(connection, key, |at| at.observe(stored, may_have_missed, Instant::now()));
    Ok(())
}

/// The response code and the next offset for a pull whose consumer has to follow a reset.
pub(crate) fn reset_notice(connection: &Connection, key: &Key, kind: Kind) -> Option<(i32, QueueOffset)> {
    let target = position(connection, key, Position::take_notice)?;
    if kind == Kind::Broadcast {
        return Some((response::PULL_RETRY_IMMEDIATELY, target));
    }
    if kind != Kind::Pull {
        let (connection, consumer_group) = (connection.clone(), key.0.clone());
        tokio::spawn(async move {
            sleep(REBALANCE_AFTER).await;
            // Without it the consumer rebalances within 20 s.
            connection.push(Event::MembershipChanged { consumer_group: consumer_group.as_str() });
        });
    }
    Some((response::PULL_OFFSET_MOVED, target))
}

/// Commits beside a pull: its own offset, or the target of a pending reset, which tells the leader that a consumer
/// has it. Neither can lower the offset or pass a later reset, so the pull does not wait.
pub(crate) fn commit_within_pull(
    front: &Front,
    connection: &Connection,
    context: &CallContext,
    key: &Key,
    offset: Option<QueueOffset>,
) {
    let update = position(connection, key, |at| {
        let (offset, version) = match at.take_unconfirmed() {
            Some(pending) => (pending.offset?, Some(pending.version)),
            None => (offset.filter(|offset| at.takes_pull_commit(*offset, Instant::now()))?, None),
        };
        Some(OffsetUpdate { consumer_group: key.0.clone(), offset, known: Some(at.known_reset()?), version })
    });
    let Some(update) = update else { return };
    let (front, context, queue) = (front.clone(), context.clone(), key.1.clone());
    tokio::spawn(async move {
        if let Err(error) = front.edge().consumer().commit(&context, queue, update).await {
            tracing::debug!(%error, "a commit within a pull failed; the consumer commits again within 5 s");
        }
    });
}
