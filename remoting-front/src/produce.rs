//! Sends: 10, 310 and 320.
//!
//! | | |
//! |---|---|
//! | queue | the one the producer chose, which it hashes its orders to; any, where it names none |
//! | topic that is not there | made in all broker groups by its first message, where that is allowed. That of [`traces`] always |
//! | delayed and half messages | go into any topic without order, as with RocketMQ 4, which has no types of topics |
//! | a message for a retry topic that was tried as often as allowed | becomes a dead letter: consumers that keep an order give up like this |
//! | repeat | known by `UNIQ_KEY` and its content, gets the first answer |
//! | sends to one topic that arrive in one read | each is checked and answered by itself. Ordinary messages of one user share a request to the leader, and so an entry of the log; where that is refused, each is tried alone. None waits for others to come |
//! | answer | 0 or an error: 10, 11 and 12 say "stored, but not safely", which does not happen here |
//! | a member of the broker group is of the first release | code 14: as the leader it would store the message in another queue |

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::join_all;
use ledgermq_common::message::{Message, MessageType};
use ledgermq_common::names::{TRACE_TOPIC, excerpt};
use ledgermq_common::{GroupName, QueueId, TopicName, features};
use ledgermq_edge::context::CallContext;
use ledgermq_edge::group_call::{Code, Refused, Stored, StoredAs};
use ledgermq_edge::send_gate::Admitted;
use ledgermq_remoting::FieldError;
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{Header as _, Names, SendAnswer, SendRequest};
use ledgermq_remoting::record::{OffsetId, Properties, batch};

use crate::connection::{ANSWER_TIME, Connection};
use crate::messages::{REGION, Request, Sent, physical, signed};
use crate::refusal::Refusal;
use crate::{Front, access, members, recall, traces};

/// Of an id with an IPv4 address, and its comma.
const ID_BYTES: usize = 33;
/// Sends that share an entry of the log, which stays far below its limit with these.
const JOINED_MAX: usize = 30;
const JOINED_BODY_BYTES_MAX: usize = 32 * 1024;
/// Messages of one batch.
const BATCH_MAX: usize = ledgermq_common::limits::SEND_BATCH_MESSAGES_MAX;

pub fn is_send(code: i32) -> bool {
    matches!(code, request::SEND_MESSAGE | request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE)
}

/// Whether a send may join those that were read just before it.
pub fn joins(before: &[Frame], next: &Frame) -> bool {
    fn topic(send: &Frame) -> Option<&str> {
        send.ext.get(if send.code == request::SEND_MESSAGE { "topic" } else { "b" })
    }
    let is_small =
        |send: &Frame| send.code != request::SEND_BATCH_MESSAGE && send.body.len() <= JOINED_BODY_BYTES_MAX;
    before.len() < JOINED_MAX
        && before.first().is_none_or(|first| is_small(first) && is_small(next) && topic(first) == topic(next))
}

/// A send that is permitted and well-formed.
struct Checked {
    admitted: Admitted,
    context: CallContext,
    topic: TopicName,
    queue: QueueId,
    /// Where its messages are among those of all sends.
    messages: Range<usize>,
}

/// Answers sends that were read together, in their order.
pub async fn send(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    requests: &[Frame],
) -> Vec<Frame> {
    let checked = join_all(requests.iter().map(|request| check(front, group, connection, request))).await;
    let mut messages = Vec::with_capacity(requests.len());
    let mut gather = |(mut send, mut own): (Checked, Vec<Message>)| {
        send.messages = messages.len()..messages.len() + own.len();
        messages.append(&mut own);
        send
    };
    let checked: Vec<_> = checked.into_iter().map(|checked| checked.map(&mut gather)).collect();
    let sends: Vec<&Checked> = checked.iter().flatten().collect();
    let mut outcomes = store(front, group, &sends, Arc::new(messages)).await.into_iter();

    let host = front.store_host(group, connection);
    let mut finish = |request: &Frame, send: Checked| {
        let stored = outcomes.next().expect("an outcome for each send that was checked")?;
        send.admitted.stored();
        if stored.iter().any(|stored| matches!(stored.place, StoredAs::Half(_))) {
            front.has_halves(&send.topic);
        }
        let answer = answer(host, (group, &send.topic), send.queue, &stored);
        Ok(request.answer(response::SUCCESS).with_header(&answer))
    };
    let answers = requests.iter().zip(checked).map(|(request, checked)| {
        checked.and_then(|send| finish(request, send)).unwrap_or_else(|refusal| refusal.into_answer(request))
    });
    answers.collect()
}

/// One outcome for each send.
async fn store(
    front: &Front,
    group: &GroupName,
    sends: &[&Checked],
    messages: Arc<Vec<Message>>,
) -> Vec<Result<Vec<Stored>, Refusal>> {
    let Some(first) = sends.first() else { return Vec::new() };
    let is_like_first = |send: &&Checked| {
        send.messages.len() == 1
            && messages[send.messages.start].message_type == MessageType::Normal
            && send.topic == first.topic
            && (&send.context.asker, send.context.internal) == (&first.context.asker, first.context.internal)
    };
    if sends.len() == 1 || sends.iter().all(is_like_first) {
        match front.edge().send_to(&first.context, group, &first.topic, &messages, 0).await {
            alone if sends.len() == 1 => return vec![outcome(alone)],
            Ok(Some(stored)) => return stored.into_iter().map(|stored| Ok(vec![stored])).collect(),
            Err(late) if matches!(late.code, Code::HaNotAvailable | Code::ProxyTimeout) => {
                return sends.iter().map(|_| Err(late.clone().into())).collect();
            }
            // It may not hold for all of them: on a full disk a repeat still gets its first answer.
            Ok(None) | Err(_) => {}
        }
    }
    let alone = sends.iter().map(|send| store_alone(front, group, send, &messages));
    join_all(alone.collect::<Vec<_>>()).await
}

async fn store_alone(
    front: &Front,
    group: &GroupName,
    send: &Checked,
    all: &[Message],
) -> Result<Vec<Stored>, Refusal> {
    let own = Arc::new(all[send.messages.clone()].to_vec());
    outcome(front.edge().send_to(&send.context, group, &send.topic, &own, 0).await)
}

fn outcome(sent: Result<Option<Vec<Stored>>, Refused>) -> Result<Vec<Stored>, Refusal> {
    sent?.ok_or_else(|| Refusal::new(response::SYSTEM_ERROR, "the topic's queues have changed"))
}

/// What few sends wait for is boxed: it would make this larger for every send.
async fn check(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<(Checked, Vec<Message>), Refusal> {
    let connection = &access::admit(front, connection, request).await?;
    let names = if request.code == request::SEND_MESSAGE { Names::Words } else { Names::Letters };
    let mut header = SendRequest::read_as(names, &request.ext)?;
    check_broker_name(group, header.broker_name.as_deref())?;
    let admitted = front.edge().admit_send()?;
    let mut context = connection.context(request, ANSWER_TIME);
    // It was let in for the retry topic.
    context.internal = members::give_up(front, group, &context, &mut header).await?;
    let topic = TopicName::parse(&header.topic)
        .map_err(|error| Refusal::new(response::MESSAGE_ILLEGAL, error.to_string()))?;
    let is_batch = request.code == request::SEND_BATCH_MESSAGE || header.is_batch == Some(true);
    let sent = if is_batch { read_batch(request)? } else { vec![read_one(&header, request)?] };

    if topic.as_str() == TRACE_TOPIC {
        Box::pin(traces::prepare(front, &context, group, &topic)).await?;
    }
    let queue = queue(front, &context, group, &topic, header.queue_id).await?;
    // After its leader was asked for the topic: a new group has settled its level then.
    check_level(front, &context, group).await?;
    let (peer, now) = (connection.peer(), front.edge().now());
    let cluster = &front.edge().cluster(&context).await?.name;
    let of = Request {
        topic: &topic,
        queue,
        cluster,
        header: &header,
        peer,
        born_host: connection.peer_text(),
        opaque: request.opaque,
        now,
    };
    let mut messages = Vec::with_capacity(sent.len());
    for (index, sent) in sent.into_iter().enumerate() {
        messages.push(of.read(index, sent)?);
    }
    Ok((Checked { admitted, context, topic, queue, messages: 0..messages.len() }, messages))
}

fn read_one(header: &SendRequest, request: &Frame) -> Result<Sent, Refusal> {
    let properties = Properties::parse(header.properties.as_deref().unwrap_or_default())?;
    Ok(Sent { flag: header.flag, properties, body: request.body.clone() })
}

fn read_batch(request: &Frame) -> Result<Vec<Sent>, Refusal> {
    let messages = batch::messages(request.body.clone()).take(BATCH_MAX + 1).map(|message| {
        let batch::BatchMessage { flag, body, properties } = message?;
        Ok(Sent { flag, properties, body })
    });
    let messages = messages.collect::<Result<Vec<_>, FieldError>>()?;
    match messages.len() {
        0 => Err(Refusal::new(response::MESSAGE_ILLEGAL, "the batch has no message")),
        1..=BATCH_MAX => Ok(messages),
        _ => {
            let remark = format!("the batch has more than {BATCH_MAX} messages, which is the limit");
            Err(Refusal::new(response::MESSAGE_ILLEGAL, remark))
        }
    }
}

pub async fn check_level(front: &Front, context: &CallContext, group: &GroupName) -> Result<(), Refusal> {
    if front.edge().all_know(context, group, features::REMOTING).await? {
        return Ok(());
    }
    let remark = format!(
        "broker group {group} takes no messages of RocketMQ 4 clients at its feature level: once all its nodes \
         run the new release, raise it with `ledgermq admin cluster upgrade {group}`"
    );
    Err(Refusal::new(response::SERVICE_NOT_AVAILABLE, remark))
}

/// The queue that a producer named, or any.
async fn queue(
    front: &Front,
    context: &CallContext,
    group: &GroupName,
    topic: &TopicName,
    wanted: i32,
) -> Result<QueueId, Refusal> {
    let queues = front.edge().topic_in(context, group, topic).await?.queues.max(1);
    match u32::try_from(wanted) {
        Ok(wanted) if wanted < queues => Ok(QueueId(wanted)),
        Ok(wanted) => {
            let remark = format!("queueId is {wanted}; topic \"{topic}\" has {queues} queues in {group}");
            Err(Refusal::new(response::MESSAGE_ILLEGAL, remark))
        }
        Err(_) => Ok(QueueId(front.next_queue() % queues)),
    }
}

/// Old clients name no broker; what others name must be the one this port is for.
pub fn check_broker_name(group: &GroupName, named: Option<&str>) -> Result<(), Refusal> {
    match named {
        Some(named) if !named.is_empty() && named != group.as_str() => {
            let remark = format!("this port is broker group {group}'s, not {}'s", excerpt(named));
            Err(Refusal::new(response::SYSTEM_ERROR, remark))
        }
        _ => Ok(()),
    }
}

/// Of a batch the first message's place, and the ids of all. A repeat may lie in another queue than the one
/// that was asked for now. The offset of a half is the number of its topic: the producer names both when it ends
/// the transaction ([`transactions`](crate::transactions)).
fn answer(
    store_host: SocketAddr,
    (group, topic): (&GroupName, &TopicName),
    asked: QueueId,
    stored: &[Stored],
) -> SendAnswer {
    let mut ids = String::with_capacity(stored.len() * ID_BYTES);
    for stored in stored {
        let at = match stored.place {
            StoredAs::Queue { .. } => stored.physical.unwrap_or_default(),
            StoredAs::Half(transaction) => transaction.half,
            StoredAs::Delayed(handle) => handle.physical,
        };
        write!(ids, "{},", OffsetId { store_host, physical_offset: physical(at) }).expect("a String grows");
    }
    ids.pop();
    let first = stored.first().map(|stored| stored.place);
    let (queue, offset) = match first {
        Some(StoredAs::Queue { queue, offset }) => (queue.unwrap_or(asked), offset.get()),
        Some(StoredAs::Half(transaction)) => (asked, u64::from(transaction.topic_id)),
        Some(StoredAs::Delayed(_)) | None => (asked, 0),
    };
    SendAnswer {
        message_id: ids,
        queue_id: i32::try_from(queue.get()).unwrap_or(i32::MAX),
        queue_offset: signed(offset),
        region: Some(REGION.to_owned()),
        trace_on: Some(true),
        transaction_id: match first {
            Some(StoredAs::Half(transaction)) => Some(transaction.encode()),
            _ => None,
        },
        recall_handle: match first {
            Some(StoredAs::Delayed(timer)) => Some(recall::handle(topic.as_str(), group.as_str(), timer)),
            _ => None,
        },
        ..SendAnswer::default()
    }
}
