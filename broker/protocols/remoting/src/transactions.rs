//! Transactions: half messages that producers sent, their end (37), and the question for it (39).
//!
//! ```text
//! producer ── 10 with TRAN_MSG ──► half stored; the answer names its transaction
//!          ── 37 ──► the end, held through an election: nobody repeats it
//! leader   ── a half without an end ──► this node ── 39 ──► a producer of the same producer group ── 37 ──►
//! ```
//!
//! Any producer of the producer group may answer, as with RocketMQ, so one that was started again ends what it
//! left open. This node waits for questions about every topic of its broker groups that has half messages.
//!
//! An end names its transaction by the fields that every client repeats: `commitLogOffset` is the physical offset of
//! the half message, `tranStateTableOffset` the number of its topic, and `msgId` its unique key. Only Java also repeats
//! the transaction id of a check.
//!
//! | Found | What comes of it |
//! |---|---|
//! | the producer does not know yet (0) | nothing; it is asked again later |
//! | a half of a client of RocketMQ 5 | not asked here: it has no producer group |
//! | nobody of the producer group is connected to this node | another node asks |

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, OnceLock, Weak};
use std::time::Duration;

use bytes::BytesMut;
use ledgermq_common::names::excerpt;
use ledgermq_common::remoting_fields::system_property;
use ledgermq_common::{GroupName, PhysicalOffset, TopicName, TransactionId, rocketmq_names};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::transactions::{Decision, DecisionSource, EndTransaction, TransactionCheck};
use ledgermq_edge::request::{
    CallContext, CallFailed, ClientTermination, Delivered, GroupRequest, GroupResponse, Refused,
};
use ledgermq_edge::sessions::{Channel, Event, Role, Sink};
use ledgermq_proto::admin::ListTransactionsRequest;
use ledgermq_remoting::FieldError;
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{CheckTransactionRequest, EndTransactionRequest, Header as _};
use ledgermq_remoting::record::{OffsetId, Properties, Record};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::connection::{ANSWER_TIME, Connection};
use crate::messages::{self, physical};
use crate::refusal::Refusal;
use crate::{Front, Port, Shared};

const COMMIT: i32 = 8;
const ROLL_BACK: i32 = 12;
/// The end waits so long for a leader; nobody repeats it.
const END_TIME: Duration = Duration::from_secs(30);
/// Between two looks which topics of a broker group have half messages. Producers send a heartbeat every 30 s.
const LOOK_INTERVAL: Duration = Duration::from_secs(20);
const LOOK_TOPICS_MAX: usize = 4_096;
const LOOK_TRANSACTION_PAGES_MAX: usize = 16;

/// Closed connections that are being reported. The half messages of further ones are checked at the later time.
static CLOSE_REPORTS: LazyLock<Arc<Semaphore>> = LazyLock::new(|| Arc::new(Semaphore::new(1_024)));

/// By whom half messages of this node's broker groups can be asked about.
#[derive(Default)]
pub struct Transactions {
    /// Opened at the first half message; its sink is [`ProducerGroups`].
    channel: OnceLock<Channel>,
    looked: Mutex<BTreeMap<GroupName, Instant>>,
}

/// END_TRANSACTION (37).
pub async fn end(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    try_end(front, group, connection, request).await.inspect_err(|refusal| {
        if request.is_one_way() {
            let message_id = excerpt(request.ext.get("msgId").unwrap_or_default());
            tracing::warn!(
                %group, peer = %connection.peer(), %message_id, reason = refusal.remark,
                "a one-way END_TRANSACTION failed; the producer gets no response"
            );
        }
    })
}

/// Tells the leader that the first check of this connection's half messages no longer waits for their sender.
pub(crate) fn connection_closed(front: &Front, connection: &Connection) {
    let Port::Broker(group) = connection.port() else { return };
    if front.shared.transactions.channel.get().is_none() {
        return;
    }
    let Ok(permit) = Arc::clone(&CLOSE_REPORTS).try_acquire_owned() else { return };
    let (front, group) = (front.clone(), group.clone());
    let context =
        CallContext { client_id: connection.peer_text().to_owned(), ..CallContext::internal(ANSWER_TIME) };
    tokio::spawn(async move {
        let closed = GroupRequest::ClientTermination(ClientTermination { consumer_group: None });
        if let Err(failed) = front.edge().router().call(&group, &context, &closed).await {
            tracing::debug!(%group, %failed, "failed to report a closed connection to the leader");
        }
        drop(permit);
    });
}

async fn try_end(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = EndTransactionRequest::read(&request.ext)?;
    let decision = match asked.outcome {
        COMMIT => Decision::Commit,
        ROLL_BACK => Decision::Rollback,
        _ => return Ok(request.answer(response::SUCCESS)),
    };
    let source = match asked.is_from_check {
        Some(true) => DecisionSource::Check,
        _ => DecisionSource::Producer,
    };
    let context = connection.context(request, if request.is_one_way() { END_TIME } else { ANSWER_TIME });
    let id = transaction(front, group, &context, &asked).await?;
    let topic = topic_to_judge(front, &context, &asked, &id).await?;
    front.edge().producer().end_transaction(&context, EndTransaction { id, topic, decision, source }).await?;
    Ok(request.answer(response::SUCCESS))
}

/// Where users are asked for, the end names its topic, so that nobody ends what others sent. Old clients do not say it:
/// then it is looked up and judged here.
async fn topic_to_judge(
    front: &Front,
    context: &CallContext,
    asked: &EndTransactionRequest,
    id: &TransactionId,
) -> Result<Option<TopicName>, Refusal> {
    let guard = front.edge().guard();
    if !guard.is_on() {
        return Ok(None);
    }
    if let Some(topic) = asked.topic.as_deref().filter(|topic| !topic.is_empty()) {
        return match rocketmq_names::topic(topic) {
            Ok(topic) => Ok(Some(topic)),
            Err(error) => Err(Refusal::new(response::MESSAGE_ILLEGAL, error.to_string())),
        };
    }
    let group = front.edge().producer().group_of_transaction(context, id).await?;
    match front
        .edge()
        .router()
        .call(&group, &context.by_this_node(), &GroupRequest::ShowTransaction(*id))
        .await?
    {
        GroupResponse::Transaction(shown) => {
            let topic = shown.transaction.unwrap_or_default().topic;
            guard.authorize(context, [Intent::Produce(&topic)])?;
            Ok(None)
        }
        GroupResponse::Refused(refused) => Err(refused.into()),
        _ => Err(Refused::from(CallFailed::WrongAnswer { group }).into()),
    }
}

async fn transaction(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    asked: &EndTransactionRequest,
) -> Result<TransactionId, Refusal> {
    // Some clients write the id of the message there.
    if let Ok(id) = TransactionId::parse(asked.transaction_id.as_deref().unwrap_or_default()) {
        return Ok(id);
    }
    let (half, topic_id) = (u64::try_from(asked.physical_offset), u32::try_from(asked.queue_offset));
    let message_id = asked.message_id.as_deref().filter(|id| !id.is_empty());
    let (Ok(half), Ok(topic_id), Some(message_id)) = (half, topic_id, message_id) else {
        let remark = format!(
            "commitLogOffset {}, tranStateTableOffset {} and msgId {:?} name no transaction; use the \
             values from the response to the half message",
            asked.physical_offset, asked.queue_offset, asked.message_id
        );
        return Err(Refusal::new(response::MESSAGE_ILLEGAL, remark));
    };
    id_of_half(front, group, context, topic_id, PhysicalOffset(half), message_id).await
}

pub(crate) async fn id_of_half(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    topic_id: u32,
    half: PhysicalOffset,
    message_id: &str,
) -> Result<TransactionId, Refusal> {
    let cluster = front.edge().router().cluster(context).await?;
    let group =
        cluster.groups.get(group).ok_or_else(|| CallFailed::UnknownGroup { group: group.to_string() });
    let group = group.map_err(Refused::from)?.id;
    Ok(TransactionId::of_half(group, topic_id, half, message_id))
}

impl Front {
    /// A half of the topic was sent through this node.
    pub(crate) fn has_halves(&self, topic: &TopicName) {
        let channel = self.shared.transactions.channel.get_or_init(|| {
            let front = Arc::downgrade(&self.shared);
            // The leader must be able to tell the nodes apart by this id.
            let client_id = format!("rocketmq-4@{}@{:p}", self.edge().router().now(), front.as_ptr());
            let context = CallContext { client_id, ..CallContext::internal(Duration::ZERO) };
            self.edge().clients().open_channel(&context, ProducerGroups(front))
        });
        channel.record_half_message(topic);
    }

    /// A producer is here: it may have left half messages open, before it or this node was started.
    pub(crate) fn has_producers(&self, group: &GroupName, connection: &Connection, request: &Frame) {
        {
            let mut looked = self.shared.transactions.looked.lock();
            if looked.get(group).is_some_and(|at| at.elapsed() < LOOK_INTERVAL) {
                return;
            }
            looked.insert(group.clone(), Instant::now());
        }
        let (front, group, context) = (self.clone(), group.clone(), connection.context(request, ANSWER_TIME));
        tokio::spawn(async move {
            match topics_to_check(&front, &group, &context.by_this_node()).await {
                Ok(topics) => topics.iter().for_each(|topic| front.has_halves(topic)),
                answer => {
                    tracing::debug!(%group, ?answer, "failed to list the topics that accept transactions");
                    front.shared.transactions.looked.lock().remove(&group);
                }
            }
        });
    }
}

/// The topics that accept half messages. Of a broker group with very many topics, only the first ones and those with
/// open transactions.
async fn topics_to_check(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
) -> Result<Vec<TopicName>, Refused> {
    let listed = front.edge().metadata().list_topics(context, group, "", LOOK_TOPICS_MAX).await?;
    let pages = if listed.len() < LOOK_TOPICS_MAX { 0 } else { LOOK_TRANSACTION_PAGES_MAX };
    let mut topics: Vec<_> =
        listed.into_iter().filter(|topic| topic.takes_halves()).map(|topic| topic.name).collect();
    let mut after = String::new();
    for _ in 0..pages {
        let request = ListTransactionsRequest { after, max: 1_000, ..ListTransactionsRequest::default() };
        let page =
            match front.edge().router().call(group, context, &GroupRequest::ListTransactions(request)).await?
            {
                GroupResponse::Transactions(page) => page.transactions,
                GroupResponse::Refused(refused) => return Err(refused),
                _ => return Err(CallFailed::WrongAnswer { group: group.clone() }.into()),
            };
        let Some(last) = page.last() else { break };
        after = last.transaction_id.clone();
        topics.extend(page.iter().filter_map(|open| TopicName::parse(&open.topic).ok()));
    }
    topics.sort_unstable();
    topics.dedup();
    Ok(topics)
}

/// All producer groups of this front, as one recipient of transaction checks. Their members do not respond while an
/// outcome is unknown, so as separate recipients they would all be asked in every check.
struct ProducerGroups(Weak<Shared>);

impl Sink for ProducerGroups {
    fn push(&self, event: Event<'_>) -> bool {
        let (Event::TransactionCheck(check), Some(shared)) = (event, self.0.upgrade()) else { return false };
        ask(&Front { shared }, check)
    }
}

/// Sends the check to the next member of the half message's producer group; returns `false` if there is none here.
fn ask(front: &Front, check: &TransactionCheck) -> bool {
    let user = &check.message.message.properties.user;
    let Some(producers) = system_property(user, Properties::PRODUCER_GROUP) else { return false };
    let cluster = front.edge().topology().cluster();
    let group = cluster.as_ref().and_then(|cluster| cluster.group_by_id(check.id.group));
    let Some(group) = group.map(|group| group.name.clone()) else { return false };
    // It answers to the port that the question comes from.
    let role = Role::ProducerGroup(group.clone(), producers.to_owned());
    let Some(producer) = front.edge().sessions().next_sink::<Connection>(&role) else { return false };
    // A producer group is a name that anybody may give; the half is for who may send to its topic.
    if !front.edge().guard().may_check_with(&producer.asking(), check.topic.as_str()) {
        return false;
    }
    let store_host = front.store_host(&group, &producer);
    let physical_offset = physical(check.id.half);
    let half = Delivered { physical: Some(check.id.half), ..check.message.clone() };
    let id = half.message.id.clone();
    let recipient = messages::Recipient::new(front, store_host, producer.client_version());
    let mut body = BytesMut::new();
    let record = messages::write(half, &recipient).and_then(|record| with_check_fields(record, check.number));
    if let Err(error) = record.and_then(|record| record.encode(&mut body)) {
        tracing::error!(id, %error, "failed to encode a half message for a transaction check");
        return false;
    }
    let header = CheckTransactionRequest {
        topic: Some(check.topic.to_string()),
        queue_offset: i64::from(check.id.topic_id),
        physical_offset,
        message_id: Some(id),
        transaction_id: Some(check.id.encode()),
        offset_message_id: Some(OffsetId { store_host, physical_offset }.to_string()),
        broker_name: Some(group.to_string()),
    };
    let question = Frame::request(request::CHECK_TRANSACTION_STATE, 0).with_header(&header);
    producer.try_notify(question.with_body(body.freeze()))
}

/// The properties that RocketMQ gives a half message for its checker.
fn with_check_fields(mut record: Record, check: u32) -> Result<Record, FieldError> {
    record.properties.set(Properties::CHECK_TIMES, &check.to_string())?;
    record.properties.set(Properties::WAIT, "false")?;
    Ok(record)
}
