//! Message queries, and the resumption of transaction checks.
//!
//! | Request | Result |
//! |---|---|
//! | QUERY_MESSAGE (12), by key, unique key or tag | the newest visible matches within the time range, oldest first |
//! | VIEW_MESSAGE_BY_ID (33) | the record at the physical offset, also a half or a delayed message |
//! | RESUME_CHECK_HALF_MESSAGE (323) | the open transaction at the physical offset is checked again, from check 1 |

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::{BodyEncoding, Message, MessageProperties, MessageType};
use ledgermq_common::names::excerpt;
use ledgermq_common::{GroupName, PhysicalOffset, QueueId, QueueOffset, rocketmq_names};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::wire::found::{self, HALF_TOPIC, PARKED_TOPIC};
use ledgermq_edge::request::{CallContext, Code, DeadLetterOrigin, Delivered, GroupRequest, GroupResponse};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::find_messages::By as FindBy;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::query_messages_request::By;
use ledgermq_proto::admin::resolve_transaction_request::Action;
use ledgermq_remoting::FieldError;
use ledgermq_remoting::codes::response;
use ledgermq_remoting::frame::{FRAME_BYTES_MAX, Frame};
use ledgermq_remoting::headers::{Header as _, QueryAnswer, QueryRequest, ResumeChecksRequest, ViewRequest};
use ledgermq_remoting::record::{OffsetId, Record};

use super::{misunderstood, operate};
use crate::connection::{ANSWER_TIME, Connection};
use crate::messages;
use crate::refusal::Refusal;
use crate::{Front, transactions};

/// RocketMQ's `maxMsgsNumBatch`.
const MESSAGES_MAX: u32 = 64;
/// RocketMQ's `defaultQueryMaxNum`, which replaces the client's number in a query by unique key.
const MESSAGES_BY_UNIQUE_KEY: u32 = 32;
/// Below the longest frame, with room for a header.
const ANSWER_BYTES_MAX: usize = FRAME_BYTES_MAX - 64 * 1024;
/// Longer than the leader searches, and shorter than the 18 s for which RocketMQ's client waits.
const QUERY_TIME: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Found {
    /// Oldest first.
    pub(super) messages: Vec<Delivered>,
    /// Older matches that did not fit into the leader's response.
    omitted: usize,
}

/// QUERY_MESSAGE (12).
pub async fn query(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = QueryRequest::read(&request.ext)?;
    let max = u32::try_from(asked.messages_max).unwrap_or(0).min(MESSAGES_MAX);
    let (by, max) = match (asked.is_unique_key, asked.index_type.as_deref()) {
        (Some(true), _) => (FindBy::MessageId(asked.key), MESSAGES_BY_UNIQUE_KEY),
        (_, Some("U")) => (FindBy::MessageId(asked.key), max),
        (_, Some("T")) => (FindBy::Tag(asked.key), max),
        _ => (FindBy::Key(asked.key), max),
    };
    let query = wire::FindMessages {
        topic: asked.topic.clone(),
        by: Some(by),
        from_ms: u64::try_from(asked.begin_ms).unwrap_or(0),
        to_ms: u64::try_from(asked.end_ms).unwrap_or(0),
        max,
    };
    let found = match find(front, group, &connection.context(request, QUERY_TIME), query).await {
        Err(refusal) if refusal.code == response::TOPIC_NOT_EXIST => Found::default(),
        found => found?,
    };
    let mut header = QueryAnswer::default();
    let (mut records, mut bytes, mut omitted) = (VecDeque::new(), 0, found.omitted);
    for message in found.messages.into_iter().rev() {
        let mut record = to_record(front, group, connection, request, message)?;
        if asked.topic == PARKED_TOPIC {
            record.topic = PARKED_TOPIC.to_owned();
        }
        header.index_updated_ms = header.index_updated_ms.max(record.store_ms);
        header.index_updated_offset = header.index_updated_offset.max(record.physical_offset);
        let mut encoded = BytesMut::new();
        record.encode(&mut encoded)?;
        bytes += encoded.len();
        if bytes > ANSWER_BYTES_MAX {
            omitted += 1;
        } else {
            records.push_front(encoded);
        }
    }
    if records.is_empty() {
        let remark = format!("topic {} has no matching message within the time range", asked.topic);
        return Err(Refusal::new(response::QUERY_NOT_FOUND, remark));
    }
    let body = records.make_contiguous().concat();
    let mut answer = request.answer(response::SUCCESS).with_header(&header).with_body(body);
    if omitted > 0 {
        tracing::warn!(
            topic = asked.topic,
            omitted,
            "the oldest matches of a query do not fit into its response"
        );
        answer.remark =
            Some(format!("{omitted} older matches do not fit into the response; narrow the time range"));
    }
    Ok(answer)
}

/// VIEW_MESSAGE_BY_ID (33).
pub async fn view(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = ViewRequest::read(&request.ext)?;
    let context = connection.context(request, ANSWER_TIME);
    let body = record(front, group, connection, request, &context, asked.physical_offset).await?;
    Ok(request.answer(response::SUCCESS).with_body(body))
}

/// RESUME_CHECK_HALF_MESSAGE (323).
pub async fn resume_checks(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let OffsetId { physical_offset, .. } = ResumeChecksRequest::read(&request.ext)?.message_id.parse()?;
    let half = message_at(front, group, &context.by_this_node(), physical_offset).await?;
    // The leader finds the transaction by its offset and its message id alone.
    let at = half.physical.unwrap_or_default();
    let id = transactions::id_of_half(front, group, context, 0, at, &half.message.id).await?;
    let resume =
        wire::ResolveTransactionRequest { transaction_id: id.encode(), action: Action::ResumeChecks.into() };
    match operate(front, group, context, Operation::ResolveTransaction(resume)).await {
        Ok(_) => Ok(request.answer(response::SUCCESS)),
        // RocketMQ reports every failure of this request with one code.
        Err(refusal) if refusal.code == response::MESSAGE_ILLEGAL => {
            Err(Refusal::new(response::SYSTEM_ERROR, refusal.remark))
        }
        Err(refusal) => Err(refusal),
    }
}

/// The record at a physical offset, encoded for the client.
pub async fn record(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
    context: &CallContext,
    physical_offset: i64,
) -> Result<Bytes, Refusal> {
    let message = message_at(front, group, context, physical_offset).await?;
    front.edge().guard().authorize(context, [Intent::BrowseTopic(message.message.topic.as_str())])?;
    let mut body = BytesMut::new();
    to_record(front, group, connection, request, message)?.encode(&mut body)?;
    Ok(body.freeze())
}

async fn message_at(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    physical_offset: i64,
) -> Result<Delivered, Refusal> {
    let nothing = || {
        let remark =
            format!("no message begins at physical offset {physical_offset} of broker group {group}");
        Refusal::new(response::SYSTEM_ERROR, remark)
    };
    let by = Some(FindBy::PhysicalOffset(u64::try_from(physical_offset).map_err(|_| nothing())?));
    let query = wire::FindMessages { by, max: 1, ..wire::FindMessages::default() };
    find(front, group, context, query).await?.messages.pop().ok_or_else(nothing)
}

/// RocketMQ stores a half message in a topic of its own, and names the real topic in a property.
pub(super) fn to_record(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
    message: Delivered,
) -> Result<Record, FieldError> {
    let is_half = message.message.message_type == MessageType::Transaction && message.offset.is_none();
    let recipient = messages::Recipient::new(front, front.master_host(group, connection), request.version);
    let mut record = messages::write(message, &recipient)?;
    if is_half {
        (record.topic, record.queue_id) = (HALF_TOPIC.to_owned(), 0);
    }
    Ok(record)
}

pub(super) async fn find(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    query: wire::FindMessages,
) -> Result<Found, Refusal> {
    let operation = wire::GroupOperation { operation: Some(Operation::FindMessages(query.clone())) };
    match front.edge().router().call(group, context, &GroupRequest::Operation(operation)).await? {
        GroupResponse::Operation(wire::GroupOperationResult {
            result: Some(Answered::FoundMessages(page)),
        }) => {
            let messages: Option<_> = page.messages.into_iter().map(found::read).collect();
            Ok(Found { messages: messages.ok_or_else(misunderstood)?, omitted: page.omitted as usize })
        }
        GroupResponse::Refused(refused) if refused.code == Code::NotImplemented => {
            find_at_older_leader(front, group, context, query).await
        }
        GroupResponse::Refused(refused) => Err(refused.into()),
        _ => Err(misunderstood()),
    }
}

/// During a rolling upgrade, the leader may only list matches from the oldest on.
async fn find_at_older_leader(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    query: wire::FindMessages,
) -> Result<Found, Refusal> {
    let by = match query.by {
        Some(FindBy::Key(key)) => By::Key(key),
        Some(FindBy::MessageId(id)) => By::MessageId(id),
        Some(FindBy::PhysicalOffset(physical_offset)) => {
            By::Record(wire::Record { group: group.to_string(), physical_offset })
        }
        _ => {
            let remark = format!("broker group {group} is led by an older release; upgrade all brokers");
            return Err(Refusal::new(response::SYSTEM_ERROR, remark));
        }
    };
    let (is_by_offset, within) = (matches!(by, By::Record(_)), query.from_ms..=query.to_ms);
    let mut request =
        wire::QueryMessagesRequest { topic: query.topic, by: Some(by), from: None, max: 0, with_body: true };
    let mut newest = Vec::new();
    loop {
        let mut page = page(front, group, context, request.clone()).await?;
        page.messages
            .retain(|message| is_by_offset || message.stored_ms.is_some_and(|at| within.contains(&at)));
        newest.append(&mut page.messages);
        newest.drain(..newest.len().saturating_sub(query.max as usize));
        request.from = page.next;
        if request.from.is_none() {
            return Ok(Found {
                messages: newest.into_iter().map(delivered).collect::<Result<_, _>>()?,
                omitted: 0,
            });
        }
    }
}

/// Whether who asks may read what lies there: any place may be named, also one of another topic.
///
/// It must also be the message with the `id`, because a recovery or restore assigns physical offsets again.
pub async fn permit_record(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    physical_offset: u64,
    id: Option<&str>,
) -> Result<(), Refusal> {
    let guard = front.edge().guard();
    // A client that has no other id repeats the offset.
    let is_offset = |id: &str| {
        id.parse::<OffsetId>().is_ok_and(|id| id.physical_offset.cast_unsigned() == physical_offset)
    };
    let id = id.filter(|id| !id.is_empty() && !is_offset(id));
    if !guard.is_on() && id.is_none() {
        return Ok(());
    }
    let by = Some(By::Record(wire::Record { group: group.to_string(), physical_offset }));
    let query = wire::QueryMessagesRequest { by, max: 1, ..wire::QueryMessagesRequest::default() };
    for message in page(front, group, &context.by_this_node(), query).await?.messages {
        guard.authorize(context, [Intent::Seek(&message.topic)])?;
        guard.authorize_unless_denied(context, [Intent::Subscribe(&message.topic)])?;
        // The fields have the original id of a resent message, and an id that was not valid.
        if let Some(id) = id
            && id != message.message_id
            && !message.remoting_fields.values().any(|value| value == id)
        {
            let remark = format!(
                "originMsgId is \"{}\", but offset {physical_offset} holds another message; a recovery may have lost \
                 it, so send it to the retry topic",
                excerpt(id)
            );
            return Err(Refusal::new(response::MESSAGE_ILLEGAL, remark));
        }
    }
    Ok(())
}

async fn page(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    query: wire::QueryMessagesRequest,
) -> Result<wire::QueryMessagesResponse, Refusal> {
    match operate(front, group, context, Operation::QueryMessages(query)).await? {
        Answered::Messages(page) => Ok(page),
        _ => Err(misunderstood()),
    }
}

fn delivered(found: wire::QueriedMessage) -> Result<Delivered, Refusal> {
    let topic = rocketmq_names::topic(&found.topic);
    let topic = topic.map_err(|error| Refusal::new(response::SYSTEM_ERROR, error.to_string()))?;
    let encoding = u8::try_from(found.body_encoding).ok().and_then(BodyEncoding::from_number);
    let mut user = found.properties;
    user.extend(found.remoting_fields);
    let properties = MessageProperties {
        user,
        tag: found.tag,
        keys: found.keys,
        message_group: found.message_group,
        born_host: found.born_host,
        deliver_at_ms: found.deliver_at_ms,
        ..MessageProperties::default()
    };
    let message = Message {
        queue: Some(QueueId(found.queue)),
        born_at: Some(UnixMillis(found.born_ms)),
        body_encoding: encoding.unwrap_or(BodyEncoding::Identity),
        properties,
        ..Message::new(topic, found.message_id, found.body)
    };
    Ok(Delivered {
        message,
        offset: found.offset.map(QueueOffset),
        physical: Some(PhysicalOffset(found.physical_offset)),
        stored_at: UnixMillis(found.stored_ms.unwrap_or(found.born_ms)),
        store_host: String::new(),
        attempt: 1,
        lease: None,
        transaction: None,
        dead_letter: found.origin.map(|origin| {
            let (topic, attempts) = (origin.topic, origin.attempts);
            Box::new(DeadLetterOrigin { topic, reason: String::new(), attempts })
        }),
        body_md5: None,
    })
}
