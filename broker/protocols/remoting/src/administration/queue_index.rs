//! QUERY_CONSUME_QUEUE (321): the index entries of a queue, for `mqadmin queryCq`.

use bytes::BytesMut;
use ledgermq_admin::Cluster;
use ledgermq_common::GroupName;
use ledgermq_edge::request::CallContext;
use ledgermq_proto::admin::FindMessages;
use ledgermq_proto::admin::find_messages::{By, Position};
use ledgermq_remoting::bodies::{Body as _, QueueIndex, QueueIndexEntry, SubscriptionOfTopic};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{GroupTopicRequest, Header as _, QueueIndexRequest};
use ledgermq_remoting::record::Properties;

use super::clients;
use super::messages::{find, to_record};
use crate::Front;
use crate::connection::Connection;
use crate::messages::signed;
use crate::refusal::Refusal;

/// The entries of one response. The size of each is that of its encoded message, so every message is read.
const ENTRIES_MAX: i32 = 10_000;

pub async fn show(
    front: &Front,
    admin: &Cluster,
    group: &GroupName,
    connection: &Connection,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let QueueIndexRequest { topic, queue_id, index, count, consumer_group } =
        QueueIndexRequest::read(&request.ext)?;
    if count > ENTRIES_MAX {
        let remark =
            format!("count is {count}; the limit is {ENTRIES_MAX}, so read the queue in several requests");
        return Err(Refusal::new(response::SYSTEM_ERROR, remark));
    }
    let queues = admin.queues(group, &topic).await?;
    let Some(queue) = queues.into_iter().find(|queue| i64::from(queue.id) == i64::from(queue_id)) else {
        return Err(Refusal::new(
            response::SYSTEM_ERROR,
            format!("topic {topic} has no queue {queue_id} in {group}"),
        ));
    };
    // As in RocketMQ, an offset outside the queue gets a response without a body.
    let Some(mut offset) =
        u64::try_from(index).ok().filter(|at| (queue.min_offset..queue.max_offset).contains(at))
    else {
        return Ok(request.answer(response::SUCCESS));
    };
    let mut body = QueueIndex {
        min_queue_index: signed(queue.min_offset),
        max_queue_index: signed(queue.max_offset),
        ..QueueIndex::default()
    };
    let end = queue.max_offset.min(offset + u64::try_from(count).unwrap_or(0));
    while offset < end {
        let query = FindMessages {
            topic: topic.clone(),
            by: Some(By::Position(Position { queue: queue.id, offset })),
            max: u32::try_from(end - offset).unwrap_or(u32::MAX),
            ..FindMessages::default()
        };
        let messages = find(front, group, context, query).await?.messages;
        offset = messages.last().and_then(|last| last.offset).map_or(end, |last| last.get() + 1);
        for message in messages {
            let (record, mut encoded) =
                (to_record(front, group, connection, request, message)?, BytesMut::new());
            record.encode(&mut encoded)?;
            body.queue_data.push(QueueIndexEntry {
                physic_offset: record.physical_offset,
                physic_size: encoded.len(),
                tags_code: record.properties.get(Properties::TAGS).map_or(0, java_hash_code),
                eval: false,
            });
        }
    }
    if let Some(consumer_group) = consumer_group {
        let offline = format!("{consumer_group}@{topic} is not online!");
        let header = GroupTopicRequest { consumer_group, topic };
        let asked = Frame::request(request::QUERY_SUBSCRIPTION_BY_CONSUMER, 0).with_header(&header);
        body.subscription_data = match clients::subscription(front, group, context, &asked).await {
            Ok(response) => SubscriptionOfTopic::read(&response.body)?.subscription_data,
            Err(refusal) if refusal.code == response::SUBSCRIPTION_GROUP_NOT_EXIST => None,
            Err(refusal) => return Err(refusal),
        };
        body.filter_data = Some(if body.subscription_data.is_some() { "null".to_owned() } else { offline });
    }
    Ok(request.answer(response::SUCCESS).with_body(body.write()))
}

fn java_hash_code(text: &str) -> i32 {
    text.encode_utf16().fold(0, |code: i32, unit| code.wrapping_mul(31).wrapping_add(i32::from(unit)))
}
