//! Messages into the log: one way for sends of every type and for batches.
//!
//! ```text
//! topic ─► repeat? ─► queue ─► entry of the topic's type ─► room ─► propose ─► answer
//! ```
//!
//! | Condition | Answer |
//! |---|---|
//! | topic unknown, creation by first use off, or a batch: the edge makes topics in all broker groups, not the leader in one | TOPIC_NOT_FOUND |
//! | message type is not the topic's, or none that a batch takes | MESSAGE_PROPERTY_CONFLICT_WITH_TYPE |
//! | the same from a producer that chooses its queue, into any topic but one of type LITE; any but a lite message into a topic of type MIXED | stored; with the first delayed or half message the topic is marked ([`several_types`]) |
//! | topic not writable | FORBIDDEN |
//! | another generation of the queues of a topic with order is served, or the edge only asks for repeats | a repeat gets its first answer; any other is moved, nothing is stored |
//! | the topic is compacted, and the edge has not chosen the queue by the key because it does not know that yet | the same |
//! | another broker group has [taken the send over](handover) | the same |
//! | as many bytes as may be are being appended | waits its turn ([`append_room`](crate::kernel::append_room)); TOO_MANY_REQUESTS if that takes too long |
//! | the disk is nearly full | a repeat gets its first answer; any other TOO_MANY_REQUESTS ([`disk_room`](crate::kernel::disk_room)) |
//! | a quota is exceeded | paced or TOO_MANY_REQUESTS ([`ledgermq_edge::policy::quotas`]); a repeat gets its first answer |
//! | the client has stopped waiting | not proposed: it would cost an fsync for nobody |
//! | the message id is in the window | OK with the first place; nothing is stored again |
//! | the same, but that message was purged or has expired | stored as another [copy](resends) |
//! | the same, but that message was recalled or rolled back | PRECONDITION_FAILED |
//! | of a batch some ids are, others are not | PRECONDITION_FAILED; nothing is stored |
//!
//! A send of many plain messages becomes one [batch record](super::batches). Smaller ones of all connections
//! [share entries](shared_entries), after each has passed these checks by itself.
//!
//! The queue of a message, where the message does not name one:
//!
//! | Topic | Queue |
//! |---|---|
//! | with order, with lite topics | refused: the edge chooses it by the message group or the lite topic |
//! | with priorities | the priority, at most the last queue |
//! | any other | the next in turn, one for all messages of a request unless a front has joined them |

mod handover;
pub(super) mod quota;
pub(crate) mod resends;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::headers::NULL_BODY_PROPERTY;
use ledgermq_common::message::{BodyEncoding, Message};
use ledgermq_common::names::excerpt;
use ledgermq_common::{QueueId, TopicName, features};
use ledgermq_edge::policy::quotas::Admission;
use ledgermq_edge::produce::record_batches::packing;
use ledgermq_edge::request::{
    CallContext, Code, GroupResponse, Purpose, Refused, SendRequest, StoreBatch, Stored, StoredAs,
    topic_not_found, validate,
};
use ledgermq_state::{
    BatchPartlyStored, BatchTopic, Generation, MessageType, NewHalf, Proposal, Record, Refusal,
    SetMixedTopic, StoredAt, TopicId, TopicView, Typed, encode_append, encode_append_in_order, encode_batch,
    encode_delayed, encode_halves, encode_lite, encoded_append_bytes, encoded_append_in_order_bytes,
    encoded_batch_bytes, encoded_delayed_bytes, encoded_halves_bytes, encoded_lite_bytes,
};

use super::Producers;
use super::batches::send_packed;
use crate::kernel::errors::{Ended, original_has_ended, refused};
use crate::kernel::propose::{Outcome, enter_log};
use crate::kernel::records::origin_of;
use crate::kernel::{Kernel, leadership, shared_entries};
use crate::timers::delayed;
use crate::topics::topic_config;
use crate::transactions::transaction;

/// A topic that messages go to.
struct Target {
    topic: TopicView,
    /// By which its messages were placed.
    generation: Generation,
    /// Its messages are only looked for, so `generation` means nothing.
    is_question: bool,
    /// The next one in turn.
    queue: QueueId,
}

/// A message, and its topic.
#[derive(Clone, Copy)]
struct Sent<'a> {
    message: &'a Message,
    target: &'a Target,
}

/// The command that stores messages of a type.
enum Entry<'a> {
    Append(Vec<Record<'a>>),
    InOrder(Generation, Vec<Record<'a>>),
    Lite(&'a str, Vec<Record<'a>>),
    Halves(Vec<NewHalf<Record<'a>>>),
    Delayed(Vec<(UnixMillis, Record<'a>)>),
    Batch(Vec<BatchTopic>, Vec<(TopicId, Record<'a>)>),
}

pub(crate) async fn send(
    producers: &Producers,
    context: &CallContext,
    send: &SendRequest,
) -> Result<GroupResponse, Ended> {
    let topic = match producers.kernel.state.topic(send.topic.as_str()) {
        Some(topic) => topic,
        None => Box::pin(producers.topics.topic_or_create(&send.topic, None)).await?,
    };
    if has_other_epoch(context, &topic) {
        return Ok(GroupResponse::Moved);
    }
    let topic = several_types(&producers.kernel, topic, send).await?;
    let with_tombstones = tombstones_of(&send.messages, |_| topic.config.is_compacted());
    let with_tombstones = with_tombstones.map(|messages| SendRequest { messages, ..send.clone() });
    let send = with_tombstones.as_ref().unwrap_or(send);
    if send.purpose.is_question() {
        Box::pin(handover::before_send(producers, &topic, send)).await?;
    }
    if send.messages.len() >= packing::MESSAGES_MIN
        && let Some(response) = Box::pin(send_packed(producers, context, &topic, send)).await?
        && !Box::pin(resends::repeats_deleted_batch(producers, topic.id, &send.messages, &response)).await?
    {
        return Ok(response);
    }
    let check = || resends::as_copies(producers, &send.messages, |_| Some(topic.id));
    let copies = resends::confirmed(&producers.kernel, check).await?;
    let copies = copies.map(|messages| Box::new(SendRequest { messages, ..send.clone() }));
    let send = copies.as_deref().unwrap_or(send);
    // A producer that chooses its queue knows nothing of generations.
    let placement_in_force = topic
        .placement
        .as_ref()
        .filter(|_| !send.purpose.is_question() && send.messages.iter().all(has_chosen_queue));
    let purpose =
        placement_in_force.map_or(send.purpose, |of| Purpose::Store { generation: of.generation.get() });
    let target = Target::new(producers, topic, purpose);
    let sent: Vec<Sent<'_>> = send.messages.iter().map(|message| Sent { message, target: &target }).collect();
    check_topic(&send.topic, &target.topic, &sent)?;
    // Of other types the window does not say enough for an answer.
    if is_batch_type(stored_type(&target.topic, &sent))
        && let Some(answer) = answered_before(&producers.kernel, &sent, false)?
    {
        return Box::pin(confirmed(&producers.kernel, &sent, answer)).await;
    }
    // Apply gives a delayed or half message that it remembers its first answer.
    if send.purpose.is_question() && !sent.iter().all(|sent| sent.is_remembered(&producers.kernel)) {
        return Ok(GroupResponse::Moved);
    }
    let entry = Entry::of_topic(producers, &target, &sent, send.is_joined)?;
    store(producers, context, &sent, entry, send.is_joined).await
}

/// The messages with null bodies for those that a protocol without null bodies has marked as tombstones. Returns
/// `None` if there are none.
fn tombstones_of(
    messages: &[Message],
    is_compacted: impl Fn(&TopicName) -> bool,
) -> Option<Arc<Vec<Message>>> {
    let is_marked = |message: &Message| {
        message.properties.user.get(NULL_BODY_PROPERTY).is_some_and(|value| value == "true")
            && is_compacted(&message.topic)
    };
    let convert = |mut message: Message| {
        if is_marked(&message) {
            message.properties.user.remove(NULL_BODY_PROPERTY);
            message.properties.is_body_null = true;
            (message.body, message.body_encoding) = (Bytes::new(), BodyEncoding::Identity);
        }
        message
    };
    messages.iter().any(is_marked).then(|| Arc::new(messages.iter().cloned().map(convert).collect()))
}

/// Whether the edge chose the queue by an earlier or later state of the topic.
fn has_other_epoch(context: &CallContext, topic: &TopicView) -> bool {
    let own = topic.stamp.as_ref().map_or(topic.created_at.get(), |stamp| stamp.epoch);
    context.epochs().and_then(|epochs| epochs.get(&topic.name)).is_some_and(|placed| *placed != own)
}

/// Whether the producer chose the queue. The edge chooses it for FIFO and lite messages.
fn has_chosen_queue(message: &Message) -> bool {
    message.queue.is_some() && !matches!(message.message_type, MessageType::Fifo | MessageType::Lite)
}

/// The topic; if this send needs it, one that takes delayed and half messages beside ordinary ones.
async fn several_types(kernel: &Kernel, topic: TopicView, send: &SendRequest) -> Result<TopicView, Ended> {
    let is_chosen = send.messages.iter().all(has_chosen_queue);
    let of_other_type = |message: &Message| {
        let is_mixable = matches!(message.message_type, MessageType::Delay | MessageType::Transaction);
        is_mixable && !topic.takes(message.message_type)
    };
    let is_widened = (is_chosen || topic.has_mixed_type())
        && send.messages.iter().any(of_other_type)
        && !topic.config.is_compacted()
        && topic.settings.message_type.may_mix(kernel.state.feature_level())
        && kernel.state.feature_level() >= features::MIXED_TOPICS;
    if !is_widened {
        return Ok(topic);
    }
    let command = Typed::SetMixedTopic(SetMixedTopic { topic: topic.id, mixed: true });
    match kernel.propose(command.encode(kernel.now())).await? {
        Ok(_) => {
            let topic = kernel.state.topic(send.topic.as_str());
            topic.ok_or_else(|| topic_not_found(send.topic.as_str()).into())
        }
        Err(refusal) => Err(refused(refusal, &topic.name).into()),
    }
}

pub(crate) async fn store_batch(
    producers: &Producers,
    context: &CallContext,
    batch: &StoreBatch,
) -> Result<GroupResponse, Ended> {
    let mut targets = BTreeMap::new();
    for of in &batch.topics {
        let topic = producers
            .kernel
            .state
            .topic(of.name.as_str())
            .ok_or_else(|| topic_not_found(of.name.as_str()))?;
        if has_other_epoch(context, &topic) {
            return Ok(GroupResponse::Moved);
        }
        targets.insert(&of.name, Target::new(producers, topic, of.purpose));
    }
    let is_compacted = |name: &TopicName| targets.get(name).is_some_and(|of| of.topic.config.is_compacted());
    let with_tombstones = tombstones_of(&batch.messages, is_compacted);
    let messages = with_tombstones.as_ref().unwrap_or(&batch.messages);
    let check =
        || resends::as_copy_of_batch(producers, messages, |name| targets.get(name).map(|of| of.topic.id));
    let copies = resends::confirmed(&producers.kernel, check).await?;
    let mut sent = Vec::with_capacity(batch.messages.len());
    for message in copies.as_deref().unwrap_or(messages) {
        let target = targets.get(&message.topic).ok_or_else(|| topic_not_found(message.topic.as_str()))?;
        check_batch_type(&message.topic, &target.topic)?;
        sent.push(Sent { message, target });
        check_topic(&message.topic, &target.topic, &sent[sent.len() - 1..])?;
    }
    if let Some(asked) = batch.topics.first().filter(|of| of.purpose.is_question()) {
        handover::before_batch(&producers.kernel, asked.purpose, &sent).await?;
    }
    if let Some(answer) = answered_before(&producers.kernel, &sent, true)? {
        return Box::pin(confirmed(&producers.kernel, &sent, answer)).await;
    }
    let now = producers.kernel.now();
    let records =
        sent.iter().map(|sent| Ok((sent.target.topic.id, sent.record(sent.queue(sent.target.queue)?, now))));
    let records = records.collect::<Result<Vec<_>, Refused>>()?;
    let topics = targets.values().map(|of| BatchTopic { topic: of.topic.id, generation: of.generation });
    store(producers, context, &sent, Entry::Batch(topics.collect(), records), false).await
}

impl Target {
    fn new(producers: &Producers, topic: TopicView, purpose: Purpose) -> Self {
        let generation = Generation(purpose.generation().unwrap_or(0));
        Self { queue: producers.next_queue(&topic), topic, generation, is_question: purpose.is_question() }
    }

    /// Whether its messages were placed by a generation that is not served now, as far as this replica has
    /// applied.
    fn is_moved(&self) -> bool {
        let serves = match &self.topic.placement {
            None => self.generation == Generation(0),
            Some(placement) => placement.generation == self.generation && !placement.is_closed,
        };
        self.is_question || (self.topic.settings.message_type == MessageType::Fifo && !serves)
    }
}

fn record_of(message: &Message, queue: QueueId, now: UnixMillis) -> Record<'_> {
    Record {
        queue,
        id: &message.id,
        message_type: message.message_type,
        body_encoding: message.body_encoding,
        born_at: message.born_at.unwrap_or(now),
        deliver_at_ms: None,
        properties: &message.properties,
        body: &message.body,
    }
}

impl<'a> Sent<'a> {
    fn record(&self, queue: QueueId, now: UnixMillis) -> Record<'a> {
        record_of(self.message, queue, now)
    }

    /// Whether the edge has to place it again. In another queue than its key's, compaction would never remove it.
    fn is_moved(&self) -> bool {
        self.target.is_moved() || (self.message.queue.is_none() && self.target.topic.config.is_compacted())
    }

    fn is_remembered(&self, kernel: &Kernel) -> bool {
        let record = self.record(QueueId(0), UnixMillis(0));
        kernel.state.remembers(self.target.topic.id, record.id, record.fingerprint())
    }

    fn queue(&self, in_turn: QueueId) -> Result<QueueId, Refused> {
        let topic = &self.target.topic;
        let queues = topic.settings.queues;
        match (self.message.queue, topic.settings.message_type) {
            (Some(queue), _) if queue.get() < queues => Ok(queue),
            (None, MessageType::Priority) => {
                let priority = self.message.properties.priority.unwrap_or(0);
                Ok(QueueId(u32::try_from(priority).unwrap_or(0).min(topic.write_queues().saturating_sub(1))))
            }
            (None, MessageType::Normal | MessageType::Delay | MessageType::Transaction) => Ok(in_turn),
            (queue, _) => {
                let queue = queue.map(QueueId::get);
                let why =
                    format!("queue {queue:?} is not one of the {queues} queues of topic {}", topic.name);
                Err(Refused::new(Code::BadRequest, why))
            }
        }
    }
}

impl<'a> Entry<'a> {
    /// Messages of one topic, by its type.
    fn of_topic(
        producers: &Producers,
        target: &Target,
        sent: &[Sent<'a>],
        is_joined: bool,
    ) -> Result<Self, Refused> {
        let now = producers.kernel.now();
        let records = sent.iter().enumerate().map(|(index, sent)| {
            let is_spread = is_joined && index > 0 && sent.message.queue.is_none();
            let in_turn = if is_spread { producers.next_queue(&target.topic) } else { target.queue };
            Ok(sent.record(sent.queue(in_turn)?, now))
        });
        let records = records.collect::<Result<Vec<_>, Refused>>()?;
        let messages = sent.iter().map(|sent| sent.message);
        Ok(match stored_type(&target.topic, sent) {
            MessageType::Normal if target.topic.settings.message_type == MessageType::Fifo => {
                Self::InOrder(target.generation, records)
            }
            MessageType::Normal | MessageType::Priority => Self::Append(records),
            MessageType::Fifo => Self::InOrder(target.generation, records),
            MessageType::Lite => Self::Lite(one_lite_topic(messages)?, records),
            MessageType::Transaction => {
                Self::Halves(transaction::halves(&producers.kernel, messages, records))
            }
            MessageType::Delay => Self::Delayed(delayed::delayed(&producers.kernel, now, messages, records)?),
        })
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Append(messages) => encoded_append_bytes(messages),
            Self::InOrder(_, messages) => encoded_append_in_order_bytes(messages),
            Self::Lite(lite_topic, messages) => encoded_lite_bytes(lite_topic, messages),
            Self::Halves(halves) => encoded_halves_bytes(halves),
            Self::Delayed(messages) => encoded_delayed_bytes(messages),
            Self::Batch(topics, messages) => encoded_batch_bytes(topics.len(), messages),
        }
    }
}

async fn store(
    producers: &Producers,
    context: &CallContext,
    sent: &[Sent<'_>],
    entry: Entry<'_>,
    is_joined: bool,
) -> Result<GroupResponse, Ended> {
    let Some(first) = sent.first().map(|sent| &sent.target.topic) else {
        return Err(Refused::from(validate::Invalid::NoMessages).into());
    };
    let has_headers = sent.iter().any(|sent| sent.message.properties.has_headers_or_null_body());
    if has_headers && producers.kernel.state.feature_level() < features::HEADERS {
        return Err(Refused::from(validate::Invalid::HeadersBelowLevel {
            group: producers.kernel.name.clone(),
        })
        .into());
    }
    // So that a rejected request stores none of its other messages.
    if let Entry::Delayed(messages) = &entry
        && messages.len() > 1
    {
        delayed::check_not_recalled(&producers.kernel, first.id, messages)?;
    }
    let _pass = match quota::admit(producers, context, sent, is_joined) {
        Admission::Now(pass) => pass,
        Admission::Later(turn) => return Ok(GroupResponse::Paced(turn)),
        Admission::Rejected(throttled) => return Err(Refused::from(throttled).into()),
    };
    let _room = enter_log(&producers.kernel, entry.bytes(), context).await?;
    let stored = match propose(producers, context, sent, first.id, &entry).await? {
        Ok(stored) => stored,
        // The queues that it was placed by are not the open ones any more.
        Err(Refusal::GenerationEnded) => return Ok(GroupResponse::Moved),
        Err(refusal) => {
            let mut names = sent.iter().map(|sent| sent.target.topic.name.as_str());
            let gone = names.find(|name| producers.kernel.state.topic(name).is_none());
            return Err(refused(refusal, gone.unwrap_or(&first.name)).into());
        }
    };
    assert_eq!(stored.len(), sent.len(), "apply answers once for each message");
    let mut rest = stored.as_slice();
    for same in sent.chunk_by(|a, b| a.target.topic.id == b.target.topic.id) {
        let (of_same, behind) = rest.split_at(same.len());
        rest = behind;
        let new = same.iter().zip(of_same).filter(|(_, stored)| !stored.is_repeat);
        let name = &same[0].target.topic.name;
        let body_bytes = new.map(|(sent, _)| sent.message.body.len());
        producers.history.count_stored(same[0].target.topic.id, body_bytes.clone());
        producers.kernel.metrics.messages_in(name, body_bytes);
    }
    match stored.iter().position(|stored| transaction::was_rolled_back(&producers.kernel, stored)) {
        Some(at) => Err(original_has_ended(&sent[at].message.id, "rolled back").into()),
        None => Ok(GroupResponse::Stored(stored)),
    }
}

/// `topic` is that of all messages, except for a batch.
async fn propose(
    producers: &Producers,
    context: &CallContext,
    sent: &[Sent<'_>],
    topic: TopicId,
    entry: &Entry<'_>,
) -> Outcome<Vec<Stored>> {
    let (kernel, now) = (&producers.kernel, producers.kernel.now());
    let in_queues = |stored: Vec<StoredAt>| {
        assert_eq!(stored.len(), sent.len(), "apply answers once for each message");
        sent.iter().zip(stored).map(|(sent, at)| in_queue(kernel, sent, at)).collect()
    };
    let proposal = match entry {
        Entry::Append(messages) => Proposal::AppendMessages(encode_append(now, topic, messages)),
        Entry::InOrder(generation, messages) => {
            Proposal::AppendInOrder(encode_append_in_order(now, topic, *generation, messages))
        }
        Entry::Lite(lite_topic, messages) => {
            let proposal = Proposal::AppendLite(encode_lite(now, topic, lite_topic, messages));
            return Ok(kernel.propose(proposal).await?.map(in_queues));
        }
        Entry::Batch(topics, messages) => {
            return match kernel.propose(Proposal::StoreBatch(encode_batch(now, topics, messages))).await? {
                Ok(Ok(stored)) => Ok(Ok(in_queues(stored))),
                Ok(Err(partly)) => Err(partly_stored(sent, partly).into()),
                Err(refusal) => Ok(Err(refusal)),
            };
        }
        Entry::Halves(halves) => {
            let halves = kernel.propose(Proposal::AppendHalves(encode_halves(now, topic, halves))).await?;
            let messages = sent.iter().map(|sent| sent.message);
            return Ok(halves.map(|halves| {
                transaction::stored(&producers.transactions, context, topic, messages, halves)
            }));
        }
        Entry::Delayed(messages) => {
            let scheduled =
                kernel.propose(Proposal::AppendDelayed(encode_delayed(now, topic, messages))).await?;
            if scheduled.iter().flatten().any(|at| at.repeated) {
                delayed::check_not_recalled(kernel, topic, messages)?;
            }
            return Ok(
                scheduled.map(|scheduled| delayed::stored(&producers.timers, topic, messages, scheduled))
            );
        }
    };
    // A shared entry is proposed later, so the next paced send could overtake it.
    if context.is_paced {
        return Ok(kernel.propose(proposal).await?.map(in_queues));
    }
    Ok(shared_entries::propose_send(kernel, proposal).await?.map(in_queues))
}

fn in_queue(kernel: &Kernel, sent: &Sent<'_>, at: StoredAt) -> Stored {
    // Others do not ask for it, and it is one more look into the queue.
    let needs_address = sent.message.queue.is_some() && sent.message.message_type == MessageType::Normal;
    let entry =
        needs_address.then(|| kernel.state.locate(sent.target.topic.id, at.queue, at.offset)).flatten();
    let place = StoredAs::Queue { queue: Some(at.queue), offset: at.offset };
    Stored { place, is_repeat: at.repeated, physical: entry.and_then(|entry| origin_of(kernel, entry).ok()) }
}

/// That of the topic, or of the messages where it takes several.
fn stored_type(topic: &TopicView, sent: &[Sent<'_>]) -> MessageType {
    let own = topic.settings.message_type;
    let is_taken = |message: &&Message| match message.message_type {
        MessageType::Normal if has_chosen_queue(message) => own != MessageType::Lite,
        other => topic.takes(other),
    };
    sent.first().map(|sent| sent.message).filter(is_taken).map_or(own, |message| message.message_type)
}

fn check_topic(name: &TopicName, topic: &TopicView, sent: &[Sent<'_>]) -> Result<(), Refused> {
    validate::message_type_fits(name, stored_type(topic, sent), sent.iter().map(|sent| sent.message))?;
    let mut to_store = sent.iter().filter(|sent| !sent.target.is_question);
    let is_compacted = topic.config.is_compacted();
    to_store.try_for_each(|sent| {
        if is_compacted {
            ledgermq_edge::produce::keys::check_key(&topic.name, &sent.message.properties)?;
        }
        topic_config::check_send(topic, sent.message.queue.filter(|_| has_chosen_queue(sent.message)))
    })
}

fn is_batch_type(message_type: MessageType) -> bool {
    matches!(message_type, MessageType::Normal | MessageType::Fifo | MessageType::Priority)
}

fn check_batch_type(name: &TopicName, topic: &TopicView) -> Result<(), Refused> {
    if is_batch_type(topic.settings.message_type) {
        return Ok(());
    }
    let (name, taken) = (excerpt(name.as_str()), topic.settings.message_type.name());
    let why = format!("topic \"{name}\" takes {taken}; a batch takes NORMAL, FIFO and PRIORITY");
    Err(Refused::new(Code::MessagePropertyConflictWithType, why))
}

/// The answer to messages that cannot be stored now: their generation is not served any more, or the disk is
/// full. `None`: they can.
///
/// No entry is needed: where that generation's end is applied here nothing more is stored by it, and what is
/// remembered now is all there is to remember.
fn answered_before(
    kernel: &Kernel,
    sent: &[Sent<'_>],
    is_batch: bool,
) -> Result<Option<GroupResponse>, Refused> {
    let is_question = sent.iter().all(|sent| sent.target.is_question);
    let full = kernel.check_room_for_messages().err().filter(|_| !is_question);
    if full.is_none() && !sent.iter().any(Sent::is_moved) {
        return Ok(None);
    }
    match first_places(kernel, sent) {
        Ok(stored) => Ok(Some(GroupResponse::Stored(stored))),
        Err(partly) if is_batch && partly.stored > 0 => Err(partly_stored(sent, partly)),
        Err(_) => full.map_or(Ok(Some(GroupResponse::Moved)), Err),
    }
}

/// Returns an answer that needed no entry. A deposed leader must not acknowledge what its successor has purged; a
/// question has had its barrier.
async fn confirmed(
    kernel: &Kernel,
    sent: &[Sent<'_>],
    answer: GroupResponse,
) -> Result<GroupResponse, Ended> {
    if matches!(answer, GroupResponse::Stored(_)) && !sent.iter().all(|sent| sent.target.is_question) {
        leadership::barrier(kernel).await?;
    }
    Ok(answer)
}

/// Where the messages were stored before, if all were.
fn first_places(kernel: &Kernel, sent: &[Sent<'_>]) -> Result<Vec<Stored>, BatchPartlyStored> {
    let places = sent.iter().map(|sent| {
        // The queue and the time do not tell a repeat from another message.
        let record = sent.record(QueueId(0), UnixMillis(0));
        let before = kernel.state.stored_before(sent.target.topic.id, [(record.id, record.fingerprint())]);
        before.and_then(|before| before.into_iter().next())
    });
    let places: Vec<Option<StoredAt>> = places.collect();
    let known = sent.iter().zip(&places).filter_map(|(sent, at)| Some(in_queue(kernel, sent, (*at)?)));
    let known: Vec<Stored> = known.collect();
    if known.len() == sent.len() {
        return Ok(known);
    }
    let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let first = places.iter().position(Option::is_some).unwrap_or(0);
    Err(BatchPartlyStored { stored: number(known.len()), first: number(first) })
}

fn partly_stored(sent: &[Sent<'_>], partly: BatchPartlyStored) -> Refused {
    let id = sent.get(partly.first as usize).map_or("", |sent| &sent.message.id);
    Refused::new(
        Code::PreconditionFailed,
        format!(
            "{} of the {} messages are stored already, the first of them message {} (message_id \"{}\"); \
             a batch is stored as a whole, so nothing of it was stored now",
            partly.stored,
            sent.len(),
            partly.first,
            excerpt(id)
        ),
    )
}

/// That of all messages.
fn one_lite_topic<'a>(mut messages: impl Iterator<Item = &'a Message>) -> Result<&'a str, Refused> {
    let of = |message: &'a Message| message.properties.lite_topic.as_deref().unwrap_or("");
    let first = messages.next().map_or("", of);
    if messages.any(|message| of(message) != first) {
        let mixed = "messages of one request must have one lite_topic";
        return Err(Refused::new(Code::IllegalLiteTopic, mixed));
    }
    Ok(first)
}
