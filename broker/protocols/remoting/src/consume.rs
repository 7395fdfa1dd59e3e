//! Queues read by offset, and the offsets of consumer groups: 11, 361, 14, 29, 30 and 31.
//!
//! | | |
//! |---|---|
//! | a pull that may wait | is held, 20 s at most |
//! | from where | the offset of the request; below 0 it is where the group is ([`begin`]) |
//! | its filter | that of the request, else that of the client's heartbeat on this connection; until that comes ([`filter_unsaid`]) all messages, or code 24, and the client asks again in 3 s |
//! | a filter that is newer than the heartbeat's, or changes while the pull is held | no message is skipped by the old one |
//! | its size | 256 KiB or `maxMsgBytes`, whichever is less, unless its first message has more |
//! | an offset that the queue does not have | 21 with the nearest one |
//! | a commit within a pull, and a pull after a reset | see [`commits`] |
//! | where is the group (14) | an offset, or 22 for "nowhere"; never an error: clients take one for 22, begin at the end, and the backlog is skipped. So the question is held for as long as somebody waits |
//! | the same of a new group, in a queue that still has its first message, near the end of the log | 0, as in RocketMQ, whatever the consumer is set to |
//!
//! A client that gave up waiting for 14 asks for the end of the queue next. That is refused until a 14 for this
//! queue was answered: refused, it comes back to 14 and misses nothing.

use std::collections::HashMap;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::{LONG_POLLING_MS_MAX, RECEIVE_BATCH_MESSAGES_MAX};
use ledgermq_common::{ConsumerGroupName, GroupName, QueueId, QueueOffset, rocketmq_names};
use ledgermq_edge::request::{
    CallContext, Code, CommittedOffset, Delivered, Filter, OffsetQuery, PullRequest, QueueOf, Refused,
    validate,
};
use ledgermq_remoting::bodies::{Body as _, CheckFilter};
use ledgermq_remoting::codes::response;
use ledgermq_remoting::frame::{FRAME_BYTES_MAX, Frame};
use ledgermq_remoting::headers::{
    self, GroupOffsetRequest, Header as _, OffsetAnswer, OffsetByTimeRequest, PullAnswer, QueueRequest,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::Front;
use crate::commits::{self, Kind, position};
use crate::connection::{ANSWER_TIME, Connection, charged};
use crate::positions::Key;
use crate::refusal::Refusal;
use crate::{members, messages, topic_config};

/// A client that took silence for "nowhere" asks for the end of the queue soon after, or not at all.
const UNANSWERED_FOR: Duration = Duration::from_secs(60);
/// Clients wait 5 s at most for the answer to 14.
const GIVEN_UP: Duration = Duration::from_secs(6);
/// RocketMQ's `maxTransferBytesOnMessageInMemory`.
const PULL_BYTES_MAX: u32 = 256 * 1024;
/// Below the longest frame, with room for a header.
pub(crate) const ANSWER_BYTES_MAX: usize = FRAME_BYTES_MAX - 64 * 1024;
/// Between two tries of a question that may not fail.
const AGAIN_AFTER: Duration = Duration::from_millis(100);

pub(crate) fn queue_of(group: &GroupName, topic: &str, queue: i32) -> Result<QueueOf, Refusal> {
    let topic = rocketmq_names::topic(topic).map_err(|error| illegal(error.to_string()))?;
    let queue =
        u32::try_from(queue).map_err(|_| illegal(format!("queueId is {queue}; it must be 0 or more")))?;
    Ok(QueueOf { topic, group: group.clone(), queue: QueueId(queue) })
}

pub(crate) fn consumer_group(name: &str) -> Result<ConsumerGroupName, Refusal> {
    rocketmq_names::consumer_group(name).map_err(|error| illegal(error.to_string()))
}

fn illegal(remark: String) -> Refusal {
    Refusal::new(response::MESSAGE_ILLEGAL, remark)
}

pub async fn pull(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = headers::PullRequest::read(&request.ext)?;
    connection.check_turn(&asked.consumer_group)?;
    if asked.queue_id < 0 {
        let remark = format!("queueId is {}; it must be 0 or more", asked.queue_id);
        return Err(topic_config::invalid_parameter(request, remark));
    }
    let key = (consumer_group(&asked.consumer_group)?, queue_of(group, &asked.topic, asked.queue_id)?);
    let wait_ms = if asked.sys_flag & headers::PullRequest::MAY_WAIT != 0 {
        u64::try_from(asked.suspend_ms).unwrap_or(0).min(LONG_POLLING_MS_MAX)
    } else {
        0
    };
    let wait = Duration::from_millis(wait_ms);
    let context = connection.context(request, ANSWER_TIME + wait);
    let poll_until = Instant::now() + wait;
    topic_config::check_exists(front, &context, group, &key.1.topic).await?;
    let said_filter = filter(connection, &asked)?;
    let filter = match said_filter.clone() {
        Some(filter) => filter,
        None => filter_unsaid(front, &context, &key, &asked).await?,
    };
    let from = match u64::try_from(asked.queue_offset) {
        Ok(offset) => QueueOffset(offset),
        Err(_) => begin(front, connection, &context, &key).await?,
    };
    let kind = commits::kind(connection, &key.0);
    let names_filter = asked.sys_flag & headers::PullRequest::HAS_SUBSCRIPTION != 0;
    let may_seek = names_filter && kind != Kind::Push;
    let empty = |code, next| request.answer(code).with_header(&pull_answer(next, &(next..next)));
    let known_reset = position(connection, &key, |at| {
        at.begin_pull(from);
        at.known_reset()
    });
    if known_reset.is_none() {
        // A pull consumer of RocketMQ 4 that starts at an offset of its choice is not moved by an earlier reset.
        let may_have_missed = !may_seek || topic_config::is_of_version_5(request);
        match commits::observe(front, connection, &context, &key, may_have_missed).await {
            Ok(()) => {}
            Err(refused) if matches!(refused.code, Code::HaNotAvailable | Code::ProxyTimeout) => {
                return Ok(empty(response::PULL_NOT_FOUND, from));
            }
            Err(refused) if refused.code == Code::BadRequest => {
                return Err(topic_config::invalid_parameter(request, refused.message));
            }
            Err(refused) => return Err(refused.into()),
        }
    }
    if let Some((code, target)) = commits::reset_notice(connection, &key, kind) {
        return Ok(empty(code, target));
    }
    let commits = asked.sys_flag & headers::PullRequest::COMMITS != 0;
    let commit = u64::try_from(asked.commit_offset).ok().filter(|_| commits).map(QueueOffset);
    commits::commit_within_pull(front, connection, &context, &key, commit);
    let bytes_max = asked.bytes_max.and_then(|bytes| u32::try_from(bytes).ok()).filter(|bytes| *bytes > 0);
    let bytes_max = bytes_max.unwrap_or(u32::MAX).min(PULL_BYTES_MAX);
    let pull = PullRequest {
        consumer_group: key.0.clone(),
        topic: key.1.topic.clone(),
        queue: key.1.queue,
        offset: from,
        batch_size: u32::try_from(asked.messages_max).unwrap_or(1).clamp(1, RECEIVE_BATCH_MESSAGES_MAX),
        bytes_max: Some(bytes_max),
        filter,
        poll_until,
        known_reset: position(connection, &key, |at| at.known_reset()),
        is_broadcast: kind == Kind::Broadcast,
        reports_skips: true,
    };
    let (pulled, charge) =
        match front.edge().consumer().pull(&context, group.clone(), pull, connection.reader()).await {
            Ok(pulled) => pulled,
            Err(refused) if refused.code == Code::IllegalOffset => {
                let ends = ends(front, connection, request, &key.1).await?;
                let next = from.clamp(ends.start, ends.end);
                return Ok(request
                    .answer(response::PULL_OFFSET_MOVED)
                    .with_header(&pull_answer(next, &ends)));
            }
            // The queue is closed or does not exist.
            Err(refused) if refused.code == Code::BadRequest => {
                return Err(topic_config::invalid_parameter(request, refused.message));
            }
            Err(refused) => return Err(refused.into()),
        };
    if pulled.was_reset {
        commits::observe(front, connection, &context, &key, true).await?;
        if pulled.next_offset < from {
            position(connection, &key, |at| at.move_to(pulled.next_offset, Instant::now()));
        }
        let (code, next) =
            commits::reset_notice(connection, &key, kind).unwrap_or((response::PULL_NOT_FOUND, from));
        return Ok(request.answer(code).with_header(&pull_answer(next, &pulled.queue)));
    }
    let ends = pulled.queue;
    if said_filter.is_some() && self::filter(connection, &asked)? != said_filter {
        return Ok(request.answer(response::PULL_RETRY_IMMEDIATELY).with_header(&pull_answer(from, &ends)));
    }
    let recipient = messages::Recipient::new(front, front.store_host(group, connection), request.version);
    let (body, next) = records(pulled.messages, pulled.next_offset, &recipient, bytes_max as usize);
    position(connection, &key, |at| at.end_pull(from, next, may_seek));
    let code = match (body.is_empty(), next > from) {
        (false, _) => response::SUCCESS,
        (true, true) => response::PULL_RETRY_IMMEDIATELY,
        (true, false) => response::PULL_NOT_FOUND,
    };
    Ok(request.answer(code).with_header(&pull_answer(next, &ends)).with_body(charged(body, charge)))
}

/// The records, and the offset to go on from.
fn records(
    messages: Vec<Delivered>,
    next: QueueOffset,
    recipient: &messages::Recipient,
    bytes_max: usize,
) -> (Bytes, QueueOffset) {
    let mut body = BytesMut::new();
    for message in messages {
        let (id, offset) = (message.message.id.clone(), message.offset);
        let start = body.len();
        match messages::write(message, recipient).and_then(|record| record.encode(&mut body)) {
            Ok(()) if body.len() <= bytes_max || start == 0 => {}
            // It would not fit: the next pull begins with it.
            Ok(()) => {
                body.truncate(start);
                // Copied, so that the response does not keep the memory of what was cut off.
                return (Bytes::copy_from_slice(&body), offset.unwrap_or(next));
            }
            // An unreadable record would end the list in the client, and the rest with it.
            Err(error) => tracing::error!(id, %error, "failed to encode a message for a remoting client"),
        }
    }
    (body.freeze(), next)
}

fn pull_answer(next: QueueOffset, ends: &Range<QueueOffset>) -> PullAnswer {
    PullAnswer {
        suggested_broker_id: 0,
        next_offset: number(next),
        min_offset: number(ends.start),
        max_offset: number(ends.end),
    }
}

fn number(offset: QueueOffset) -> i64 {
    messages::signed(offset.get())
}

async fn ends(
    front: &Front,
    connection: &Connection,
    request: &Frame,
    queue: &QueueOf,
) -> Result<Range<QueueOffset>, Refusal> {
    let context = connection.context(request, ANSWER_TIME);
    let first = front.edge().consumer().offset(&context, queue.clone(), OffsetQuery::Beginning).await?;
    let end = front.edge().consumer().offset(&context, queue.clone(), OffsetQuery::End).await?;
    Ok(first..end.max(first))
}

/// `None` if neither the request nor a heartbeat says it.
fn filter(connection: &Connection, asked: &headers::PullRequest) -> Result<Option<Filter>, Refusal> {
    let (kind, expression) = if asked.sys_flag & headers::PullRequest::HAS_SUBSCRIPTION != 0 {
        (asked.expression_type.clone(), asked.subscription.clone().unwrap_or_default())
    } else {
        let said = connection.state().lock().subscription(&asked.consumer_group, &asked.topic);
        let Some(said) = said else { return Ok(None) };
        if said.sub_version < asked.subscription_version {
            // The client filters by tags once more, so it can have everything until its next heartbeat.
            if said.expression_type.as_deref() != Some("SQL92") {
                return Ok(Some(Filter::All));
            }
            let remark = "the subscription has changed since the last heartbeat of this connection";
            return Err(Refusal::new(response::SUBSCRIPTION_NOT_LATEST, remark));
        }
        (said.expression_type, said.sub_string)
    };
    read_filter(kind.as_deref(), &expression).map(Some)
}

/// A client whose connection ended pulls by the next one at once, and says what it wants there with its next
/// heartbeat: up to 30 s later. Those that filter by tags look through what they get once more, so they can have
/// everything meanwhile.
async fn filter_unsaid(
    front: &Front,
    context: &CallContext,
    (consumer_group, queue): &Key,
    asked: &headers::PullRequest,
) -> Result<Filter, Refusal> {
    if asked.expression_type.as_deref() == Some("TAG") {
        // Heartbeats also say whose turn it is. The only member of a group has left it with its connection.
        let has_offset = async {
            let stored =
                front.edge().consumer().committed(context, queue.clone(), consumer_group.clone()).await;
            stored.is_ok_and(|stored| stored.offset.is_some())
        };
        if members::take_queues(front, &queue.group, context, consumer_group).await
            || (members::has_turn(front, &queue.group, context, consumer_group).await && has_offset.await)
        {
            return Ok(Filter::All);
        }
    }
    if let Some(expression) = crate::moved::sql_expression(front, &queue.group, context, asked).await {
        return read_filter(asked.expression_type.as_deref(), &expression);
    }
    let remark = "this connection has sent no heartbeat with a subscription to the topic";
    Err(Refusal::new(response::SUBSCRIPTION_NOT_EXIST, remark))
}

/// Java's client asks where the group is before it pulls from a queue in order for the first time. When nobody
/// answered, because the connection ended, it takes -1 for the answer and never asks again.
async fn begin(
    front: &Front,
    connection: &Connection,
    context: &CallContext,
    key: &Key,
) -> Result<QueueOffset, Refusal> {
    let (stored, offset) = offset_of(front, context, &key.1, &key.0, None).await?;
    position(connection, key, |at| at.queried(stored));
    Ok(offset.unwrap_or(QueueOffset(0)))
}

/// 46.
pub fn check_filter(request: &Frame) -> Result<Frame, Refusal> {
    let asked = CheckFilter::read(&request.body)?.subscription_data;
    read_filter(asked.expression_type.as_deref(), &asked.sub_string)?;
    Ok(request.answer(response::SUCCESS))
}

pub(crate) fn read_filter(kind: Option<&str>, expression: &str) -> Result<Filter, Refusal> {
    let filter = match kind {
        None | Some("" | "TAG") => crate::tags::filter(expression),
        Some("SQL92") => validate::sql_filter(expression),
        Some(other) => {
            let remark = format!("expressionType is {other:?}; it must be TAG or SQL92");
            return Err(Refusal::new(response::SUBSCRIPTION_PARSE_FAILED, remark));
        }
    };
    filter.map_err(|invalid| Refusal::new(response::SUBSCRIPTION_PARSE_FAILED, invalid.to_string()))
}

/// 14.
pub async fn committed(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = GroupOffsetRequest::read(&request.ext)?;
    let queue = queue_of(group, &asked.topic, asked.queue_id)?;
    let consumer_group = consumer_group(&asked.consumer_group)?;
    let (began, who) = (Instant::now(), asked_by(connection, &queue));
    let (stored, offset) = loop {
        let context = connection.context(request, ANSWER_TIME);
        let by_queues = members::Consumes::ByQueues;
        let name = consumer_group.as_str();
        // Whatever becomes of it: whose turn it is is asked next.
        let _ = members::consumes(front, group, connection, request, name, by_queues).await;
        if !members::has_turn(front, group, &context, &consumer_group).await {
            // Without an answer it takes no queue, and its next heartbeat must not wait behind this.
            if began.elapsed() > GIVEN_UP {
                return Err(Refusal::new(
                    response::NO_PERMISSION,
                    "the consumer group is being consumed in another mode",
                ));
            }
            front.unanswered().still(who.clone());
            tokio::time::sleep(AGAIN_AFTER).await;
            continue;
        }
        match offset_of(front, &context, &queue, &consumer_group, asked.zero_if_none).await {
            Ok(known) => break known,
            Err(refused) if refused.code == Code::TopicNotFound => {
                return Err(Refusal::new(response::QUERY_NOT_FOUND, refused.message));
            }
            Err(refused) => {
                tracing::debug!(%consumer_group, %refused, "the consumer group's offset is not available yet")
            }
        }
        if connection.is_gone() {
            return Err(Refusal::new(
                response::QUERY_NOT_FOUND,
                "the client stopped waiting for the response",
            ));
        }
        front.unanswered().still(who.clone());
        tokio::time::sleep(AGAIN_AFTER).await;
    };
    if began.elapsed() < ANSWER_TIME {
        front.unanswered().answered(&who);
    }
    position(connection, &(consumer_group, queue), |at| at.queried(stored));
    match offset {
        Some(offset) => {
            Ok(request.answer(response::SUCCESS).with_header(&OffsetAnswer { offset: number(offset) }))
        }
        None => Err(Refusal::new(
            response::QUERY_NOT_FOUND,
            "the consumer group has no committed offset in this queue",
        )),
    }
}

/// What the leader has stored, and where the group is or starts.
async fn offset_of(
    front: &Front,
    context: &CallContext,
    queue: &QueueOf,
    consumer_group: &ConsumerGroupName,
    zero_if_none: Option<bool>,
) -> Result<(CommittedOffset, Option<QueueOffset>), Refused> {
    let stored = front.edge().consumer().committed(context, queue.clone(), consumer_group.clone()).await?;
    let mut offset = stored.offset;
    if offset.is_none() && zero_if_none != Some(false) && !stored.is_backlog_cold {
        let first = front.edge().consumer().offset(context, queue.clone(), OffsetQuery::Beginning).await?;
        offset = (first == QueueOffset(0)).then_some(first);
    }
    Ok((stored, offset))
}

/// 30 and 31: where a queue ends and begins.
pub async fn end(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
    query: OffsetQuery,
) -> Result<Frame, Refusal> {
    let asked = QueueRequest::read(&request.ext)?;
    let queue = queue_of(group, &asked.topic, asked.queue_id)?;
    let context = connection.context(request, ANSWER_TIME);
    if query == OffsetQuery::End {
        front.unanswered().check(&asked_by(connection, &queue))?;
    }
    let offset = bound(front, &context, queue, query).await?;
    Ok(request.answer(response::SUCCESS).with_header(&OffsetAnswer { offset: number(offset) }))
}

/// As in RocketMQ, a queue that does not exist reads as empty.
async fn bound(
    front: &Front,
    context: &CallContext,
    queue: QueueOf,
    query: OffsetQuery,
) -> Result<QueueOffset, Refused> {
    match front.edge().consumer().offset(context, queue, query).await {
        Err(refused) if refused.code == Code::BadRequest => Ok(QueueOffset(0)),
        offset => offset,
    }
}

/// 29. `upper` asks for the last message stored until then, `lower` for the first one stored then or later.
pub async fn at_time(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = OffsetByTimeRequest::read(&request.ext)?;
    let queue = queue_of(group, &asked.topic, asked.queue_id)?;
    front.unanswered().check(&asked_by(connection, &queue))?;
    let context = connection.context(request, ANSWER_TIME);
    let at_ms = u64::try_from(asked.timestamp_ms).unwrap_or(0);
    let is_upper = asked.boundary.as_deref().is_some_and(|boundary| boundary.eq_ignore_ascii_case("upper"));
    let query = OffsetQuery::At(UnixMillis(at_ms.saturating_add(u64::from(is_upper))));
    let offset = bound(front, &context, queue, query).await?;
    let offset = if is_upper { offset.get().saturating_sub(1) } else { offset.get() };
    Ok(request.answer(response::SUCCESS).with_header(&OffsetAnswer { offset: number(QueueOffset(offset)) }))
}

/// Questions for a group's offset that were not answered while their client waited.
#[derive(Debug, Default)]
pub struct Unanswered(Mutex<HashMap<Asked, Instant>>);

/// Neither 29 nor 30 says who asks, and the connection of 14 is closed when nobody answered.
type Asked = (IpAddr, Option<Arc<str>>, QueueOf);

fn asked_by(connection: &Connection, queue: &QueueOf) -> Asked {
    (connection.peer().ip(), connection.asking().asker.map(|asker| asker.user), queue.clone())
}

impl Unanswered {
    fn still(&self, asked: Asked) {
        let mut open = self.0.lock();
        // Only before the map would grow, so that an insert takes constant time on average.
        if open.len() == open.capacity() {
            open.retain(|_, since| since.elapsed() < UNANSWERED_FOR);
            let kept = open.len();
            open.reserve(kept);
        }
        open.insert(asked, Instant::now());
    }

    fn answered(&self, asked: &Asked) {
        self.0.lock().remove(asked);
    }

    fn check(&self, asked: &Asked) -> Result<(), Refusal> {
        match self.0.lock().get(asked) {
            Some(since) if since.elapsed() < UNANSWERED_FOR => {
                let remark = "the query of the consumer group's offset has not succeeded yet; retry it first";
                Err(Refusal::new(response::SYSTEM_ERROR, remark))
            }
            _ => Ok(()),
        }
    }
}
