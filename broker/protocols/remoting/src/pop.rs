//! POP: consumers that lease individual messages, as gRPC consumers do.
//!
//! | Request | Maps to |
//! |---|---|
//! | POP_MESSAGE (200050) | a receive from this broker group |
//! | ACK_MESSAGE (200051), BATCH_ACK_MESSAGE (200151) | an acknowledgement |
//! | CHANGE_MESSAGE_INVISIBLETIME (200053) | a change of the lease |
//! | NOTIFICATION (200054) | a receive of one message, which is released without counting an attempt |
//!
//! | Situation | Behaviour |
//! |---|---|
//! | an acknowledgement during an election | is held for [`ACK_TIME`], because the client never retries it |
//! | the last attempt of a message older than [`CLIENT_DISCARDS_AFTER_MS`] | is reported as the attempt before it. Otherwise the client would acknowledge a failure, and the message would not become a dead letter |
//! | the client's clock differs from the server's | the pop time uses the client's clock, because the client drops messages whose invisible time has passed |
//! | a message cannot be encoded | it counts as an attempt, and finally becomes a dead letter |
//! | the group consumes by offsets | code 16 with the reason; the client logs it and retries after 3 s |
//!
//! A [`PopReceipt`] has no room for a receipt handle. Its revive queue holds the
//! [mark](ledgermq_common::ReceiptHandle::mark) of the delivery, from which the leader finds the handle.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use ledgermq_common::limits::{
    ACK_ENTRIES_MAX, INVISIBLE_DURATION_MS_MAX, LONG_POLLING_MS_MAX, RECEIVE_BATCH_MESSAGES_MAX,
};
use ledgermq_common::names::excerpt;
use ledgermq_common::{
    ConsumerGroupName, GroupName, QueueId, QueueOffset, ReceiptHandle, TopicName, features, rocketmq_names,
};
use ledgermq_edge::consume::receive::OnOutage;
use ledgermq_edge::policy::response_budget::Charge;
use ledgermq_edge::request::consumption::{FindDelivery, InitOffsets};
use ledgermq_edge::request::{
    AckEntry, Arrival, CallContext, ChangeInvisible, Code, Delivered, Filter, ReceiveOptions, ReceiveRequest,
    Received, Refused, validate,
};
use ledgermq_remoting::FieldError;
use ledgermq_remoting::bodies::{AckBatch, Body as _};
use ledgermq_remoting::codes::response;
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{
    AckRequest, ChangeInvisibleAnswer, ChangeInvisibleRequest, Header as _, NotificationAnswer,
    NotificationRequest, PopAnswer, PopRequest,
};
use ledgermq_remoting::record::{PopReceipt, Properties, Record};
use tokio::time::Instant;

use crate::connection::{ANSWER_TIME, Connection};
use crate::consume::{ANSWER_BYTES_MAX, consumer_group, read_filter};
use crate::members::{self, Consumes};
use crate::messages::{self, signed};
use crate::refusal::Refusal;
use crate::{Front, topic_config};

/// An acknowledgement waits so long for a leader; nobody repeats it.
const ACK_TIME: Duration = Duration::from_secs(30);
/// Of a message that is only looked for. It is given back long before.
const LOOK_MS: i64 = 10_000;
/// The Java client acknowledges a message whose last attempt fails this long after its born time.
const CLIENT_DISCARDS_AFTER_MS: i64 = 4 * 60 * 60 * 1000;
/// `initMode` of a consumer with CONSUME_FROM_FIRST_OFFSET.
const INIT_MODE_MIN: i32 = 0;

/// 200050. The second part wants to know what becomes of the answer.
pub async fn pop(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<(Frame, Arrival), Refusal> {
    let began = Instant::now();
    let asked = PopRequest::read(&request.ext)?;
    if i64::from(asked.messages_max) > i64::from(RECEIVE_BATCH_MESSAGES_MAX) {
        let remark =
            format!("maxMsgNums is {}; the limit is {RECEIVE_BATCH_MESSAGES_MAX}", asked.messages_max);
        return Err(topic_config::invalid_parameter(request, remark));
    }
    check_queue(front, group, connection, request, &asked).await?;
    start(front, group, connection, request, &asked).await?;
    let (received, charge) = receive(front, group, connection, request, &asked).await?;
    let pop_ms = if asked.born_ms > 0 {
        asked.born_ms.saturating_add(i64::try_from(began.elapsed().as_millis()).unwrap_or(i64::MAX))
    } else {
        signed(received.delivery_timestamp.get())
    };
    let settings = front.edge().topology().consumer_group(&consumer_group(&asked.consumer_group)?);
    let handed = Handed {
        broker: group,
        consumer_group: &asked.consumer_group,
        recipient: messages::Recipient::new(front, front.store_host(group, connection), request.version),
        pop_ms,
        invisible_ms: asked.invisible_ms,
        remaining: received.remaining,
        is_ordered: asked.is_ordered == Some(true),
        retries_max: i32::try_from(settings.unwrap_or_default().max_attempts).unwrap_or(i32::MAX).max(1) - 1,
    };
    let is_any = !received.messages.is_empty();
    let (answer, body) = handed.write(received.messages);
    if !body.is_empty() {
        return Ok((
            request
                .answer(response::SUCCESS)
                .with_header(&answer)
                .with_body(crate::connection::charged(body, charge)),
            received.arrival,
        ));
    }
    if is_any {
        // Given back unseen they would come again at once, for ever.
        received.arrival.begin();
    }
    Ok((request.answer(response::POLLING_TIMEOUT).with_header(&answer), Arrival::default()))
}

async fn check_queue(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
    asked: &PopRequest,
) -> Result<(), Refusal> {
    let (topic, _) = names(&asked.topic, &asked.consumer_group)?;
    let context = connection.context(request, ANSWER_TIME);
    topic_config::check_exists(front, &context, group, &topic).await?;
    let Ok(queue) = u32::try_from(asked.queue_id) else { return Ok(()) };
    match front.edge().metadata().known_topic(&context, group, &topic).await.map(|topic| topic.read_queues())
    {
        Some(queues) if queue >= queues => {
            let remark = format!("queueId is {queue}; topic \"{topic}\" has {queues} read queues in {group}");
            Err(topic_config::invalid_parameter(request, remark))
        }
        _ => Ok(()),
    }
}

/// Positions a new consumer group as `initMode` says, once for each connection.
async fn start(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
    asked: &PopRequest,
) -> Result<(), Refusal> {
    let (topic, consumer_group) = names(&asked.topic, &asked.consumer_group)?;
    let of = (consumer_group, topic);
    if connection.is_popping(&of) {
        return Ok(());
    }
    let from_end = asked.init_mode != INIT_MODE_MIN;
    let init = InitOffsets { consumer_group: of.0.clone(), topic: of.1.clone(), from_end };
    front.edge().consumer().init_offsets(group, &connection.context(request, ANSWER_TIME), init).await?;
    connection.set_popping(of);
    Ok(())
}

/// 200054.
pub async fn look(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = NotificationRequest::read(&request.ext)?;
    let one = PopRequest {
        consumer_group: asked.consumer_group,
        topic: asked.topic,
        queue_id: asked.queue_id,
        is_ordered: asked.is_ordered,
        messages_max: 1,
        invisible_ms: LOOK_MS,
        poll_ms: asked.poll_ms,
        ..PopRequest::default()
    };
    // Dropped unread it is given back, and its attempts stay as they are.
    let (found, _) = receive(front, group, connection, request, &one).await?;
    let answer = NotificationAnswer { has_message: !found.messages.is_empty(), is_polling_full: false };
    Ok(request.answer(response::SUCCESS).with_header(&answer))
}

async fn receive(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
    asked: &PopRequest,
) -> Result<(Received, Charge), Refusal> {
    let (topic, consumer_group) = names(&asked.topic, &asked.consumer_group)?;
    let by_server = Consumes::AsTheServerSays;
    // Whatever becomes of it: whose turn it is the leader says in place of messages.
    let _ = members::consumes(front, group, connection, request, &asked.consumer_group, by_server).await;
    let wait_ms = u64::try_from(asked.poll_ms).unwrap_or(0).min(LONG_POLLING_MS_MAX);
    let wait = Duration::from_millis(wait_ms);
    let context = connection.context_of(request, ANSWER_TIME + wait, &asked.consumer_group);
    let in_queue_order = asked.is_ordered == Some(true);
    // An older leader would ignore the option, and deliver out of order.
    if in_queue_order
        && !front.edge().consumer().consumer_group(&context, &consumer_group).await.fifo
        && !front.edge().router().all_know(&context, group, features::GROUP_OPTIONS).await?
    {
        return Err(illegal(format!(
            "order is true, and consumer group {consumer_group} is not FIFO; run `mqadmin updateSubGroup -o \
             true`, or raise the feature level with `ledgermq admin cluster upgrade`"
        )));
    }
    let queue = u32::try_from(asked.queue_id).ok().map(QueueId);
    let receive = ReceiveRequest {
        consumer_group,
        topic,
        batch_size: u32::try_from(asked.messages_max).unwrap_or(1).clamp(1, RECEIVE_BATCH_MESSAGES_MAX),
        invisible_ms: invisible_ms(asked.invisible_ms, 1)?,
        auto_renew: false,
        filter: filter(connection, asked)?,
        attempt_id: validate::attempt_id(asked.attempt_id.as_deref()).map_err(Refused::from)?,
        poll_until: Instant::now() + wait,
        options: ReceiveOptions {
            queue,
            in_queue_order,
            with_details: true,
            is_joined: false,
            is_ordinary: true,
        },
    };
    let mut reader = connection.reader();
    if wait.is_zero() {
        // An empty response would say that the topic is empty, where the leader was only slow.
        reader.on_outage = OnOutage::Error;
    }
    let received =
        front.edge().consumer().receive_of(&context, std::slice::from_ref(group), receive, reader).await;
    received.map_err(|refused| match refused.code {
        Code::MessageNotFound => Refusal::new(response::NO_PERMISSION, refused.message),
        Code::TooManyRequests => Refusal::new(response::POLLING_FULL, refused.message),
        _ => refused.into(),
    })
}

/// That of the request, else that of the heartbeat.
fn filter(connection: &Connection, asked: &PopRequest) -> Result<Filter, Refusal> {
    if let Some(expression) = &asked.expression {
        return read_filter(asked.expression_type.as_deref(), expression);
    }
    match connection.state().lock().subscription(&asked.consumer_group, &asked.topic) {
        Some(said) => read_filter(said.expression_type.as_deref(), &said.sub_string),
        None => Ok(Filter::All),
    }
}

/// What holds for all messages of an answer.
struct Handed<'a> {
    broker: &'a GroupName,
    consumer_group: &'a str,
    recipient: messages::Recipient,
    pop_ms: i64,
    invisible_ms: i64,
    remaining: u64,
    is_ordered: bool,
    /// The `reconsumeTimes` of the last attempt.
    retries_max: i32,
}

impl Handed<'_> {
    fn write(&self, messages: Vec<Delivered>) -> (PopAnswer, Bytes) {
        let mut body = BytesMut::new();
        let mut offsets: BTreeMap<i32, Vec<i64>> = BTreeMap::new();
        for message in messages {
            let (id, start) = (message.message.id.clone(), body.len());
            match self.record(message).and_then(|record| record.encode(&mut body).map(|()| record)) {
                Ok(record) if body.len() <= ANSWER_BYTES_MAX || start == 0 => {
                    offsets.entry(record.queue_id).or_default().push(record.queue_offset);
                }
                // It comes again when its time is over.
                Ok(_) => body.truncate(start),
                Err(error) => {
                    tracing::error!(id, %error, "failed to encode a message for a POP response")
                }
            }
        }
        // Without the first text the client makes receipts of its own in place of those that it finds.
        let (mut first, mut all) = (String::new(), String::new());
        for (queue, offsets) in offsets {
            let each = offsets.iter().map(i64::to_string).collect::<Vec<_>>().join(",");
            let lowest = offsets.iter().min().copied().unwrap_or(0);
            let end = if first.is_empty() { "" } else { ";" };
            let _ = write!(first, "{end}0 {queue} {lowest}");
            let _ = write!(all, "{end}0 {queue} {each}");
        }
        let answer = PopAnswer {
            pop_ms: self.pop_ms,
            invisible_ms: self.invisible_ms,
            rest: signed(self.remaining),
            start_offsets: Some(first),
            message_offsets: Some(all),
            ..PopAnswer::default()
        };
        (answer, body.freeze())
    }

    fn record(&self, message: Delivered) -> Result<Record, FieldError> {
        let lease = message.lease.ok_or(FieldError::Missing { field: Properties::POP_CHECK_POINT })?;
        let mut record = messages::write(message, &self.recipient)?;
        // RocketMQ adds it when it copies a message to the retry topic, which an ordered POP never does.
        if record.reconsume_times > 0 && !self.is_ordered {
            record.properties.set(Properties::ORIGIN_GROUP, self.consumer_group)?;
        }
        // The client ignores the result of a listener that outlasts the invisible time.
        let age_ms = self.pop_ms.saturating_add(self.invisible_ms).saturating_sub(record.born_ms);
        let reported_max = self.retries_max - i32::from(age_ms >= CLIENT_DISCARDS_AFTER_MS);
        record.reconsume_times = record.reconsume_times.min(reported_max.max(0));
        let receipt = PopReceipt {
            // Of this message alone: the client puts together acknowledgements that begin alike.
            first_offset: record.queue_offset,
            pop_ms: self.pop_ms,
            invisible_ms: self.invisible_ms,
            revive_queue_id: mark(&lease.handle),
            source: 0,
            broker_name: self.broker.to_string(),
            queue_id: record.queue_id,
            queue_offset: record.queue_offset,
        };
        record.properties.set(Properties::POP_CHECK_POINT, &receipt.to_string())?;
        Ok(record)
    }
}

/// 200051.
pub async fn ack(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = AckRequest::read(&request.ext)?;
    let (topic, consumer_group) = names(&asked.topic, &asked.consumer_group)?;
    let context = connection.context_of(request, ACK_TIME, &asked.consumer_group);
    let receipt =
        PopReceipt { queue_id: asked.queue_id, queue_offset: asked.offset, ..asked.receipt.parse()? };
    let handle = handle(front, group, &context, (&topic, &consumer_group), &receipt).await?;
    acknowledge(front, &context, (&topic, &consumer_group), vec![handle]).await?;
    Ok(request.answer(response::SUCCESS))
}

/// 200151. What can be acknowledged is; the answer names the first that cannot.
pub async fn ack_many(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = AckBatch::read(&request.body)?;
    let mut acks: BTreeMap<(&str, &str), Vec<PopReceipt>> = BTreeMap::new();
    let mut count = 0;
    for of_queue in &asked.acks {
        let receipts = of_queue.offsets()?.map(|queue_offset| PopReceipt {
            revive_queue_id: of_queue.revive_queue_id,
            queue_id: of_queue.queue_id,
            queue_offset,
            ..PopReceipt::default()
        });
        let acks = acks.entry((&of_queue.topic, &of_queue.consumer_group)).or_default();
        let before = acks.len();
        acks.extend(receipts.take(ACK_ENTRIES_MAX + 1));
        count += acks.len() - before;
        validate::ack_entries(count.max(1)).map_err(Refused::from)?;
    }
    let mut refused = None;
    for (of, receipts) in acks {
        if let Err(refusal) = ack_of(front, group, connection, request, of, &receipts).await {
            refused.get_or_insert(refusal);
        }
    }
    refused.map_or_else(|| Ok(request.answer(response::SUCCESS)), Err)
}

/// Messages of one topic and consumer group.
async fn ack_of(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
    (topic, consumer_group): (&str, &str),
    receipts: &[PopReceipt],
) -> Result<(), Refusal> {
    let context = connection.context_of(request, ACK_TIME, consumer_group);
    let (topic, consumer_group) = names(topic, consumer_group)?;
    let of = (&topic, &consumer_group);
    let found = receipts.iter().map(|receipt| handle(front, group, &context, of, receipt));
    let (found, lost): (Vec<_>, Vec<_>) = join_all(found).await.into_iter().partition(Result::is_ok);
    let acked = acknowledge(front, &context, of, found.into_iter().flatten().collect()).await;
    lost.into_iter().find_map(Result::err).map_or(acked, Err)
}

async fn acknowledge(
    front: &Front,
    context: &CallContext,
    (topic, consumer_group): (&TopicName, &ConsumerGroupName),
    handles: Vec<ReceiptHandle>,
) -> Result<(), Refusal> {
    let entry = |handle| AckEntry { handle, message_id: String::new(), lite_topic: None };
    let entries = handles.into_iter().map(entry).collect();
    let acked = front.edge().consumer().ack(context, topic, consumer_group, entries).await;
    acked.into_iter().try_for_each(|(_, acked)| acked).map_err(Refusal::from)
}

/// 200053.
pub async fn change_invisible(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = ChangeInvisibleRequest::read(&request.ext)?;
    let (topic, consumer_group) = names(&asked.topic, &asked.consumer_group)?;
    let context = connection.context_of(request, ACK_TIME, &asked.consumer_group);
    let receipt =
        PopReceipt { queue_id: asked.queue_id, queue_offset: asked.offset, ..asked.receipt.parse()? };
    let change = ChangeInvisible {
        handle: handle(front, group, &context, (&topic, &consumer_group), &receipt).await?,
        topic,
        consumer_group,
        invisible_ms: Some(invisible_ms(asked.invisible_ms, 0)?),
        suspend: request.ext.get("suspend") == Some("true"),
        lite_topic: None,
    };
    let renewed = front.edge().consumer().change_invisible(&context, change).await?;
    let answer = ChangeInvisibleAnswer {
        pop_ms: signed(front.edge().router().now().get()),
        invisible_ms: asked.invisible_ms,
        revive_queue_id: mark(&renewed),
    };
    Ok(request.answer(response::SUCCESS).with_header(&answer))
}

/// Asks the leader for the handle of the delivery that a receipt names.
async fn handle(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    (topic, consumer_group): (&TopicName, &ConsumerGroupName),
    receipt: &PopReceipt,
) -> Result<ReceiptHandle, Refusal> {
    let malformed =
        |_| illegal(format!("extraInfo \"{}\" is not a valid receipt", excerpt(&receipt.to_string())));
    let find = FindDelivery {
        consumer_group: consumer_group.clone(),
        topic: topic.clone(),
        queue: QueueId(u32::try_from(receipt.queue_id).map_err(malformed)?),
        offset: QueueOffset(u64::try_from(receipt.queue_offset).map_err(malformed)?),
        mark: u32::try_from(receipt.revive_queue_id).map_err(malformed)?,
    };
    Ok(front.edge().consumer().find_delivery(group, context, find).await?)
}

fn mark(handle: &ReceiptHandle) -> i32 {
    i32::try_from(handle.mark()).unwrap_or(i32::MAX)
}

fn names(topic: &str, group: &str) -> Result<(TopicName, ConsumerGroupName), Refusal> {
    let topic = rocketmq_names::topic(topic).map_err(|error| illegal(error.to_string()))?;
    Ok((topic, consumer_group(group)?))
}

fn invisible_ms(asked: i64, at_least: u64) -> Result<u64, Refusal> {
    let within = u64::try_from(asked).ok().filter(|ms| (at_least..=INVISIBLE_DURATION_MS_MAX).contains(ms));
    within.ok_or_else(|| {
        illegal(format!(
            "invisibleTime is {asked}; it must be within {at_least}..={INVISIBLE_DURATION_MS_MAX} ms"
        ))
    })
}

fn illegal(remark: String) -> Refusal {
    Refusal::new(response::MESSAGE_ILLEGAL, remark)
}
