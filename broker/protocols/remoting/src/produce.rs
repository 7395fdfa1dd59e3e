//! Sends: 10, 310 and 320.
//!
//! | | |
//! |---|---|
//! | queue | the one the producer chose, which it hashes its orders to; any, where it names none |
//! | topic that is not there | made in all broker groups by its first message, with the queues that the producer asks for, where that is allowed. A [`builtin`] topic always |
//! | topic types | not checked, as in RocketMQ's broker; only a topic of type LITE rejects these messages |
//! | a message for a retry topic that was tried as often as allowed | becomes a dead letter: consumers that keep an order give up like this |
//! | retry | gets the first response; [`resends`] tells it from a new send of the same message |
//! | sends to one topic that arrive in one read | each is checked and answered by itself. Ordinary messages of one user share a request to the leader, and so an entry of the log; where that is refused, each is tried alone. None waits for others to come |
//! | a quota is exceeded | the response is late, or has code 215; [`one_way`] says what happens to one-way sends |
//! | answer | 0 or an error: 10, 11 and 12 say "stored, but not safely", which does not happen here |
//! | a member of the broker group is of the first release | code 14: as the leader it would store the message in another queue |

mod batched;
mod one_way;
mod transcode;

use std::borrow::Cow;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::join_all;
use ledgermq_common::limits::MESSAGE_BODY_BYTES_MAX;
use ledgermq_common::message::{Message, MessageType};
use ledgermq_common::names::{RETRY_TOPIC_PREFIX, excerpt};
use ledgermq_common::topic_config::perm;
use ledgermq_common::{GroupName, QueueId, TopicName, features, rocketmq_names};
use ledgermq_edge::policy::admission::Admitted;
use ledgermq_edge::request::{CallContext, Code, Refused, Stored, StoredAs};
use ledgermq_remoting::FieldError;
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{Header as _, Names, SendAnswer, SendRequest};
use ledgermq_remoting::record::{OffsetId, Properties, SysFlag, batch};
use tokio::time::Instant;

pub use self::one_way::Backlog;
use self::transcode::Transcoded;
use crate::connection::{ANSWER_TIME, Connection};
use crate::incoming::{Request, Sent, stored_body};
use crate::messages::{Generation, REGION, physical, signed};
use crate::name_server::TEMPLATE_TOPIC;
use crate::refusal::Refusal;
use crate::resends::{self, Attempt, Duplicate};
use crate::{Front, access, builtin, members, recall, topic_config};

/// Sends that share an entry of the log, which stays far below its limit with these.
const JOINED_MAX: usize = 30;
const JOINED_BODY_BYTES_MAX: usize = 32 * 1024;
/// RocketMQ limits the bytes of a batch, in which every message has 22 bytes of framing.
const BATCH_MAX: usize = MESSAGE_BODY_BYTES_MAX / 22;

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
        && before.first().is_none_or(|first| {
            is_small(first)
                && is_small(next)
                && topic(first) == topic(next)
                && first.is_one_way() == next.is_one_way()
        })
}

/// A send that is permitted and well-formed.
struct Checked {
    admitted: Admitted,
    context: CallContext,
    topic: TopicName,
    queue: QueueId,
    is_idempotent: bool,
    is_one_way: bool,
    /// The id that the client gave to the message or batch.
    unique_key: Option<String>,
    /// Where its messages are among those of all sends.
    messages: Range<usize>,
}

impl Checked {
    /// No client waits for a one-way send, so one that has waited for quota gets a new deadline for each request.
    fn context(&self) -> Cow<'_, CallContext> {
        if self.is_one_way && self.admitted.is_released() {
            Cow::Owned(CallContext { deadline: Instant::now() + ANSWER_TIME, ..self.context.clone() })
        } else {
            Cow::Borrowed(&self.context)
        }
    }

    async fn store(&self, front: &Front, group: &GroupName, messages: Vec<Message>) -> Outcome {
        let (context, messages) = (self.context(), Arc::new(messages));
        outcome(
            front
                .edge()
                .producer()
                .send_to(&context, &[&self.admitted], group, &self.topic, &messages, 0)
                .await,
        )
    }
}

/// A send whose topic and queue are known.
struct Routed {
    send: Checked,
    header: SendRequest,
    topic_type: MessageType,
    is_batch: bool,
    is_dead_letter: bool,
}

enum Content<'a> {
    Decoded(Vec<Sent>),
    Transcoded(Box<Transcoded<'a>>),
}

type Outcome = Result<Vec<Stored>, Refusal>;

/// Answers sends that were read together, in their order.
pub async fn send(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    requests: &[Frame],
) -> Vec<Frame> {
    if let [request] = requests
        && request.code == request::SEND_BATCH_MESSAGE
        && !request.is_one_way()
    {
        let answer = Box::pin(batched::send(front, group, connection, request)).await;
        return vec![answer.unwrap_or_else(|refusal| refusal.into_answer(request))];
    }
    let checked = join_all(requests.iter().map(|request| check(front, group, connection, request))).await;
    let mut messages = Vec::with_capacity(requests.len());
    let mut attempts = Vec::with_capacity(requests.len());
    let mut gather = |(mut send, mut own): (Checked, Vec<Message>)| {
        attempts.push(front.resends().begin(connection, group, &mut own, send.is_idempotent));
        send.messages = messages.len()..messages.len() + own.len();
        messages.append(&mut own);
        send
    };
    let checked: Vec<_> = checked.into_iter().map(|checked| checked.map(&mut gather)).collect();
    let sends: Vec<&Checked> = checked.iter().flatten().collect();
    let messages = Arc::new(messages);
    let mut outcomes = if requests.iter().all(Frame::is_one_way) {
        Box::pin(one_way::store(front, group, connection, &sends, &messages)).await
    } else {
        store(front, group, &sends, &messages).await
    };
    let mut decisions = Vec::new();
    for ((send, attempt), outcome) in sends.iter().zip(&mut attempts).zip(&mut outcomes) {
        let own = &messages[send.messages.clone()];
        let is_ambiguous = match &*outcome {
            Ok(stored) => attempt.is_ambiguous(stored),
            Err(refusal) => attempt.is_undecided() && may_duplicate_ended_message(refusal, own),
        };
        if is_ambiguous {
            decisions.push(store_unless_retry(front, group, connection, (send, attempt), own, outcome));
        }
    }
    join_all(decisions).await;
    let mut outcomes = attempts.into_iter().zip(outcomes);
    let host = front.store_host(group, connection);
    let mut finish = |request: &Frame, send: Checked| {
        let (attempt, outcome) = outcomes.next().expect("an outcome for each send that was checked");
        conclude(front, group, connection, host, request, (send, attempt), outcome)
    };
    let answers = requests.iter().zip(checked).map(|(request, checked)| {
        checked.and_then(|send| finish(request, send)).unwrap_or_else(|refusal| refusal.into_answer(request))
    });
    answers.collect()
}

/// Records the outcome of a send, and builds its response.
fn conclude(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    host: SocketAddr,
    request: &Frame,
    (send, attempt): (Checked, Attempt),
    outcome: Outcome,
) -> Result<Frame, Refusal> {
    if !send.is_one_way {
        if outcome.is_err() {
            front.resends().failed(attempt);
        } else if connection.is_gone() {
            front.resends().broke(connection);
        }
    }
    let stored = outcome?;
    send.admitted.stored();
    if stored.iter().any(|stored| matches!(stored.place, StoredAs::Half(_))) {
        front.has_halves(&send.topic);
    }
    let answer = SendAnswer {
        // RocketMQ 5 names every message so, and RocketMQ 4 none.
        transaction_id: send.unique_key,
        ..answer(host, (group, &send.topic), send.queue, &stored)
    };
    Ok(request.answer(response::SUCCESS).with_header(&answer))
}

/// The leader rejects the duplicate of a recalled or rolled-back message, but a producer may send one `Message` again.
fn may_duplicate_ended_message(refusal: &Refusal, messages: &[Message]) -> bool {
    refusal.code == response::MESSAGE_ILLEGAL
        && messages.iter().any(|it| matches!(it.message_type, MessageType::Transaction | MessageType::Delay))
}

/// Stores the messages that the leader took for duplicates once more, unless the send is a retry.
async fn store_unless_retry(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    (send, attempt): (&Checked, &mut Attempt),
    own: &[Message],
    result: &mut Outcome,
) {
    if result.is_err() {
        let mut messages = own.to_vec();
        front.resends().renew(attempt, &mut messages);
        *result = send.store(front, group, messages).await;
        return;
    }
    let (Ok(stored), Some(first)) = (&mut *result, own.first()) else { return };
    let duplicate = Duplicate { attempt, first, stored, is_one_way: send.is_one_way };
    if resends::is_retry(front, group, connection, &send.context(), duplicate).await {
        return;
    }
    let skipped = own.iter().zip(&*stored).filter(|(_, stored)| stored.is_repeat);
    let mut skipped: Vec<Message> = skipped.map(|(message, _)| message.clone()).collect();
    front.resends().renew(attempt, &mut skipped);
    match send.store(front, group, skipped).await {
        Ok(again) => {
            let places = stored.iter_mut().filter(|stored| stored.is_repeat);
            places.zip(again).for_each(|(place, again)| *place = again);
        }
        Err(refusal) => *result = Err(refusal),
    }
}

/// One outcome for each send.
async fn store(
    front: &Front,
    group: &GroupName,
    sends: &[&Checked],
    messages: &Arc<Vec<Message>>,
) -> Vec<Outcome> {
    let Some(first) = sends.first() else { return Vec::new() };
    let is_like_first = |send: &&Checked| {
        send.messages.len() == 1
            && messages[send.messages.start].message_type == MessageType::Normal
            && send.topic == first.topic
            && (&send.context.asker, send.context.internal) == (&first.context.asker, first.context.internal)
    };
    if sends.len() == 1 || sends.iter().all(is_like_first) {
        let (only, joined): ([&Admitted; 1], Vec<&Admitted>);
        let admitted: &[&Admitted] = if sends.len() == 1 {
            only = [&first.admitted];
            &only
        } else {
            joined = sends.iter().map(|send| &send.admitted).collect();
            &joined
        };
        match front
            .edge()
            .producer()
            .send_to(&first.context(), admitted, group, &first.topic, messages, 0)
            .await
        {
            alone if sends.len() == 1 => return vec![outcome(alone)],
            Ok(Some(stored)) => return stored.into_iter().map(|stored| Ok(vec![stored])).collect(),
            Err(late) if matches!(late.code, Code::HaNotAvailable | Code::ProxyTimeout) => {
                return sends.iter().map(|_| Err(late.clone().into())).collect();
            }
            // It may not hold for all of them: on a full disk a repeat still gets its first answer.
            Ok(None) | Err(_) => {}
        }
    }
    let alone = sends.iter().map(|send| store_alone(front, group, send, messages));
    join_all(alone.collect::<Vec<_>>()).await
}

async fn store_alone(
    front: &Front,
    group: &GroupName,
    send: &Checked,
    all: &[Message],
) -> Result<Vec<Stored>, Refusal> {
    send.store(front, group, all[send.messages.clone()].to_vec()).await
}

fn outcome(sent: Result<Option<Vec<Stored>>, Refused>) -> Result<Vec<Stored>, Refusal> {
    sent?.ok_or_else(|| Refusal::new(response::SYSTEM_ERROR, "the topic's queues have changed"))
}

async fn check(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<(Checked, Vec<Message>), Refusal> {
    let (routed, content) = route(front, group, connection, request, false).await?;
    let sent = match content {
        Content::Decoded(sent) => sent,
        Content::Transcoded(_) => read_batch(&routed.send.topic, request)?,
    };
    let messages = routed.messages(front, connection, request, sent).await?;
    Ok((routed.send, messages))
}

/// What few sends wait for is boxed: it would make this larger for every send.
async fn route<'r>(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &'r Frame,
    may_transcode: bool,
) -> Result<(Routed, Content<'r>), Refusal> {
    let connection = &access::admit(front, connection, request).await?;
    let names = if request.code == request::SEND_MESSAGE { Names::Words } else { Names::Letters };
    let mut header = SendRequest::read_as(names, &request.ext)?;
    check_broker_name(group, header.broker_name.as_deref())?;
    let admitted = front.edge().producer().admit_send()?;
    let mut context = connection.context(request, ANSWER_TIME);
    // It was let in for the retry topic.
    let is_dead_letter = members::give_up(front, group, &context, &mut header).await?;
    context.internal = is_dead_letter;
    let topic = rocketmq_names::topic(&header.topic)
        .map_err(|error| Refusal::new(response::MESSAGE_ILLEGAL, error.to_string()))?;
    let is_batch = request.code == request::SEND_BATCH_MESSAGE || header.is_batch == Some(true);
    let given = Properties::parse(header.properties.as_deref().unwrap_or_default())?;
    let generation = Generation::of(request.version);
    let unique_key =
        given.get(Properties::UNIQUE_KEY).filter(|_| generation == Generation::Five).map(str::to_owned);
    let priority = given.get(Properties::PRIORITY).and_then(|priority| priority.parse::<u32>().ok());
    let may_transcode = may_transcode && !is_dead_letter && !topic.as_str().starts_with(RETRY_TOPIC_PREFIX);
    let content = if !is_batch {
        Content::Decoded(vec![Sent { flag: header.flag, properties: given, body: request.body.clone() }])
    } else if may_transcode && let Some(transcoded) = transcode::transcode(&header, &request.body) {
        Content::Transcoded(Box::new(transcoded))
    } else {
        Content::Decoded(read_batch(&topic, request)?)
    };
    let is_marked = |sent: &Sent| sent.properties.get(resends::IDEMPOTENT) == Some("true");
    let is_idempotent = matches!(&content, Content::Decoded(sent) if sent.iter().all(is_marked));

    builtin::prepare_send(front, &context, group, topic.as_str()).await?;
    let queues = queues_if_new(front, &context, group, &topic, &header).await?;
    let description = front.edge().metadata().topic_in(&context, group, &topic, queues).await?;
    let mut queue =
        topic_config::send_queue(front, &context, request, group, &description, header.queue_id).await?;
    if let Some(priority) = priority.filter(|_| description.message_type == MessageType::Priority) {
        queue = QueueId(priority.min(description.write_queues().saturating_sub(1)));
    }
    // After its leader was asked for the topic: a new group has settled its level then.
    check_level(front, &context, group).await?;
    let is_one_way = request.is_one_way();
    let send =
        Checked { admitted, context, topic, queue, is_idempotent, is_one_way, unique_key, messages: 0..0 };
    Ok((Routed { send, header, topic_type: description.message_type, is_batch, is_dead_letter }, content))
}

impl Routed {
    async fn messages(
        &self,
        front: &Front,
        connection: &Connection,
        request: &Frame,
        sent: Vec<Sent>,
    ) -> Result<Vec<Message>, Refusal> {
        let cluster = &front.edge().router().cluster(&self.send.context).await?.name;
        let of = Request {
            topic: &self.send.topic,
            topic_type: self.topic_type,
            generation: Generation::of(request.version),
            is_batch: self.is_batch,
            is_dead_letter: self.is_dead_letter,
            queue: self.send.queue,
            cluster,
            header: &self.header,
            peer: connection.peer(),
            born_host: connection.peer_text(),
            opaque: request.opaque,
            now: front.edge().router().now(),
        };
        let mut messages = Vec::with_capacity(sent.len());
        for (index, sent) in sent.into_iter().enumerate() {
            let body = stored_body(sent.body, SysFlag(self.header.sys_flag)).await?;
            messages.push(of.read(index, Sent { body, ..sent })?);
        }
        Ok(messages)
    }
}

fn read_batch(topic: &TopicName, request: &Frame) -> Result<Vec<Sent>, Refusal> {
    if topic.as_str().starts_with(RETRY_TOPIC_PREFIX) {
        let remark = format!(
            "topic \"{topic}\" is a retry topic, which takes no batches; send the messages one by one"
        );
        return Err(Refusal::new(response::MESSAGE_ILLEGAL, remark));
    }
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
    if front.edge().router().all_know(context, group, features::REMOTING).await? {
        return Ok(());
    }
    let remark = format!(
        "broker group {group} takes no messages of RocketMQ 4 clients at its feature level: once all its nodes \
         run the new release, raise it with `ledgermq admin cluster upgrade {group}`"
    );
    Err(Refusal::new(response::SERVICE_NOT_AVAILABLE, remark))
}

/// The queue count of a topic that this send creates: as the producer asks, but at most that of its template topic.
async fn queues_if_new(
    front: &Front,
    context: &CallContext,
    group: &GroupName,
    topic: &TopicName,
    header: &SendRequest,
) -> Result<Option<u32>, Refusal> {
    if topic.as_str().starts_with(RETRY_TOPIC_PREFIX) {
        return Ok(Some(1));
    }
    let asked = u32::try_from(header.default_topic_queues).ok().filter(|queues| *queues > 0);
    let template = header.default_topic.as_str();
    if template == TEMPLATE_TOPIC || template.is_empty() {
        return Ok(asked.map(|asked| asked.min(front.edge().topology().default_queues())));
    }
    if Box::pin(front.edge().metadata().known_topic(context, group, topic)).await.is_some() {
        return Ok(None);
    }
    let hosted = Box::pin(builtin::route(front, context, template)).await.unwrap_or_default();
    let mut described = hosted.iter().map(|hosted| &hosted.description);
    let Some(inherited) = described.find(|of| of.config.perm() & perm::INHERIT != 0) else {
        let remark = format!(
            "topic \"{topic}\" does not exist, and its createTopicKey \"{}\" is not a topic with the INHERIT permission",
            excerpt(template)
        );
        return Err(Refusal::new(response::TOPIC_NOT_EXIST, remark));
    };
    Ok(Some(inherited.write_queues().min(asked.unwrap_or(u32::MAX))))
}

/// Old clients name no broker; what others name must be the one this port is for.
pub fn check_broker_name(group: &GroupName, named: Option<&str>) -> Result<(), Refusal> {
    match named {
        Some(named) if !named.is_empty() && named != group.as_str() => {
            let remark = format!("this port serves broker group {group}, not {}", excerpt(named));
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
    let address = |stored: &Stored| match stored.place {
        StoredAs::Queue { .. } => stored.physical.unwrap_or_default(),
        StoredAs::Half(transaction) => transaction.half,
        StoredAs::Delayed(handle) => handle.physical,
    };
    let ids = OffsetId::join(store_host, stored.iter().map(address).map(physical));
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
        recall_handle: match first {
            Some(StoredAs::Delayed(timer)) => Some(recall::handle(topic.as_str(), group.as_str(), timer)),
            _ => None,
        },
        ..SendAnswer::default()
    }
}
