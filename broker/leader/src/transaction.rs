//! Half messages and their end, on the leader.
//!
//! | Condition | Answer |
//! |---|---|
//! | half stored, or stored before under its message id | OK with the transaction id; `offset` is the half's place in the log |
//! | half stored before, and rolled back since | PRECONDITION_FAILED, before the producer runs its local transaction |
//! | too many transactions without an outcome | TOO_MANY_REQUESTS |
//! | decided now, or the same way before | OK |
//! | decided the other way before | PRECONDITION_FAILED with the decision taken |
//! | unknown, forgotten, or of another topic | INVALID_TRANSACTION_ID |
//!
//! A producer's end that contradicts the outcome, or whose transaction is unknown, is also reported as a
//! [conflict](super::transaction_conflicts).

use std::sync::Arc;

use ledgermq_common::TopicName;
use ledgermq_common::message::Message;
use ledgermq_common::remoting_fields::{
    CHECK_IMMUNITY_S, CHECK_TIMES, PRODUCER_GROUP, set_system_property, system_property,
};
use ledgermq_common::transaction_id::TransactionId;
use ledgermq_edge::request::transactions::{self as asked, ProducerHash};
use ledgermq_edge::request::wire::protobuf::write_shown;
use ledgermq_edge::request::{
    CallContext, Code, Delivered, GroupResponse, Refused, Stored, StoredAs, topic_not_found,
};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::transaction::State;
use ledgermq_state::{
    Answer, Command, Decision, DecisionSource, EndTransaction, HalfAt, IndexEntry, MessageIdHash,
    MessageType, NewHalf, OpenTransaction, Record, Refusal, StoredMessage, TopicId, TransactionQuery,
    TransactionRef, TransactionState,
};

use super::delivery;
use super::hosted_group::{Ended, HostedGroup, refused, unexpected};
use super::produce::Sent;
use super::records::read_record;
use super::{shared_entries, transaction_conflicts};

/// Transactions of one page that names no number, and of the largest page.
const PAGE_DEFAULT: u32 = 100;
const PAGE_MAX: u32 = 1000;

/// Whether the first check waits longer while the sender is connected. A producer with a producer group ends its
/// transaction one-way, so it never learns that an early check has rolled it back. As in RocketMQ, an immunity time that is
/// negative or no number counts as none.
fn waits_for_sender(message: &Message) -> bool {
    let properties = &message.properties.user;
    let has_immunity = properties.get(CHECK_IMMUNITY_S).is_some_and(|s| s.parse::<u64>().is_ok());
    system_property(properties, PRODUCER_GROUP).is_some() && !has_immunity
}

/// Each message with the time of its first check: after the timeout, or later where the producer asks for it.
pub(super) fn halves<'a>(
    hosted: &HostedGroup,
    messages: impl Iterator<Item = &'a Message>,
    records: Vec<Record<'a>>,
) -> Vec<NewHalf<Record<'a>>> {
    let settings = hosted.settings.transactions;
    let halves = messages.zip(records).map(|(sent, message)| {
        let requested_ms = match waits_for_sender(sent) {
            true => settings.connected_timeout_ms,
            false => sent.first_check_after_s.saturating_mul(1000),
        };
        let first_ms = settings.timeout_ms.max(requested_ms);
        NewHalf { message, first_check_ms: u32::try_from(first_ms).unwrap_or(u32::MAX) }
    });
    halves.collect()
}

pub(super) fn stored(
    hosted: &HostedGroup,
    context: &CallContext,
    topic: TopicId,
    sent: &[Sent<'_>],
    halves: Vec<HalfAt>,
) -> Vec<Stored> {
    let sender = ProducerHash::of(&context.client_id);
    hosted.check_back.sent(halves.iter().map(|at| at.transaction), sender);
    let stored = sent.iter().zip(halves).map(|(sent, at)| {
        let message = MessageIdHash::of(sent.message.id.as_bytes());
        let transaction = hosted.state.transaction_id(topic, at.transaction, message);
        let stored = Stored { place: StoredAs::Half(transaction), is_repeat: at.repeated, physical: None };
        if waits_for_sender(sent.message) && !was_rolled_back(hosted, &stored) {
            hosted.check_back.waits_for_sender(at.transaction, message, sender);
        }
        stored
    });
    stored.collect()
}

/// Whether a send was the duplicate of a half message that has been rolled back.
pub(super) fn was_rolled_back(hosted: &HostedGroup, stored: &Stored) -> bool {
    let StoredAs::Half(id) = &stored.place else { return false };
    stored.is_repeat
        && matches!(
            hosted.state.transaction(id.half, MessageIdHash(id.message_id_hash)),
            Some(TransactionState::Decided { decision: Decision::Rollback, .. })
        )
}

pub async fn end(hosted: &Arc<HostedGroup>, end: &asked::EndTransaction) -> Result<GroupResponse, Ended> {
    let topic = match &end.topic {
        Some(name) => hosted.state.topic(name.as_str()).ok_or_else(|| topic_not_found(name.as_str()))?.id,
        None => TopicId(end.id.topic_id),
    };
    if end.id.group != hosted.id || topic.get() != end.id.topic_id {
        return Err(other_topic(end.topic.as_ref()).into());
    }
    let decision = match end.decision {
        asked::Decision::Commit => Decision::Commit,
        asked::Decision::Rollback => Decision::Rollback,
    };
    let command = EndTransaction {
        topic,
        transaction: end.id.half,
        message: MessageIdHash(end.id.message_id_hash),
        decision,
        source: match end.source {
            asked::DecisionSource::Producer => DecisionSource::Producer,
            asked::DecisionSource::Check => DecisionSource::Check,
            asked::DecisionSource::Administrator => DecisionSource::Administrator,
        },
    };
    let answer = shared_entries::propose(hosted, &Command::EndTransaction(command)).await?;
    let ended = match answer {
        Answer::TransactionEnded(ended) => ended,
        Answer::Refused(unknown @ Refusal::TransactionUnknown) => {
            return reject(hosted, command, false, refused(unknown, "")).await;
        }
        Answer::Refused(refusal) => {
            return Err(refused(refusal, end.topic.as_ref().map_or("", TopicName::as_str)).into());
        }
        other => return Err(unexpected("EndTransaction", &other)),
    };
    hosted.check_back.ended(end.id.half);
    if ended.decision != decision {
        let taken = match ended.decision {
            Decision::Commit => "COMMIT",
            Decision::Rollback => "ROLLBACK",
        };
        let refused =
            Refused::new(Code::PreconditionFailed, format!("the transaction was decided before: {taken}"));
        return reject(hosted, command, true, refused).await;
    }
    if ended.decided_now {
        let name = hosted.state.topic_by_id(topic).map(|topic| topic.name).unwrap_or_default();
        hosted.metrics.transaction_ended(&name, ended.decision == Decision::Commit);
    }
    Ok(GroupResponse::Done)
}

/// The rejection is a response and no error: apply made it, so the executor must not run the request again.
async fn reject(
    hosted: &HostedGroup,
    end: EndTransaction,
    was_decided: bool,
    refused: Refused,
) -> Result<GroupResponse, Ended> {
    if end.source != DecisionSource::Administrator {
        Box::pin(transaction_conflicts::report(hosted, end, was_decided)).await?;
    }
    Ok(GroupResponse::Refused(refused))
}

pub(super) fn page_size(requested: u32) -> usize {
    (if requested == 0 { PAGE_DEFAULT } else { requested.min(PAGE_MAX) }) as usize
}

fn other_topic(topic: Option<&TopicName>) -> Refused {
    let topic = topic.map_or("that", TopicName::as_str);
    Refused::new(Code::InvalidTransactionId, format!("transaction id is not one of topic {topic}"))
}

pub fn list(hosted: &HostedGroup, list: &wire::ListTransactionsRequest) -> Result<GroupResponse, Ended> {
    let topic = match list.topic.as_str() {
        "" => None,
        name => Some(hosted.state.topic(name).ok_or_else(|| topic_not_found(name))?.id),
    };
    let after = match list.after.as_str() {
        "" => None,
        text => {
            let after = TransactionId::parse(text)
                .map_err(|error| Refused::new(Code::BadRequest, format!("after: {error}")))?;
            Some(after.half)
        }
    };
    let max = page_size(list.max);
    let query = TransactionQuery { topic, only_parked: list.only_parked, after };
    let open = hosted.state.open_transactions(query, max);
    let next = open.last().filter(|_| open.len() == max);
    let next = next.map(|last| id_of(hosted, last).encode()).unwrap_or_default();
    let transactions = open.iter().map(|open| describe(hosted, open)).collect();
    Ok(GroupResponse::Transactions(wire::ListTransactionsResponse { transactions, next }))
}

pub fn show(hosted: &HostedGroup, id: &TransactionId) -> Result<GroupResponse, Ended> {
    let of = TransactionRef { transaction: id.half, message: MessageIdHash(id.message_id_hash) };
    let publishable = hosted.state.publishable_message(of);
    let (topic, decision, since_ms) =
        match (hosted.state.transaction(of.transaction, of.message), publishable) {
            (Some(TransactionState::Open(open)), _) => {
                return Ok(GroupResponse::Transaction(wire::ShowTransactionResponse {
                    transaction: Some(describe(hosted, &open)),
                    message: message(hosted, &open)?.map(write_shown),
                }));
            }
            (Some(TransactionState::Decided { topic, decision, decided_at }), _) => {
                (topic, decision, decided_at.get())
            }
            // A conflict may outlive the remembered outcome.
            (None, Some((topic, _))) => (topic, Decision::Rollback, 0),
            (None, None) => {
                return Err(Refused::new(Code::NotFound, Refusal::TransactionUnknown.to_string()).into());
            }
        };
    let half =
        publishable.map(|(topic, entry)| half_message(hosted, topic, entry, *id)).transpose()?.flatten();
    let state = match decision {
        Decision::Commit => State::Committed,
        Decision::Rollback => State::RolledBack,
    };
    let transaction = wire::Transaction {
        transaction_id: id.encode(),
        group: hosted.name.to_string(),
        topic: topic_name(hosted, topic),
        state: state.into(),
        message_id: half.as_ref().map(|half| half.message.id.clone()).unwrap_or_default(),
        since_ms,
        ..wire::Transaction::default()
    };
    let shown =
        wire::ShowTransactionResponse { transaction: Some(transaction), message: half.map(write_shown) };
    Ok(GroupResponse::Transaction(shown))
}

pub(super) fn id_of(hosted: &HostedGroup, open: &OpenTransaction) -> TransactionId {
    hosted.state.transaction_id(open.topic, open.id, open.message)
}

pub(super) fn topic_name(hosted: &HostedGroup, topic: TopicId) -> String {
    hosted.state.topic_by_id(topic).map(|topic| topic.name).unwrap_or_default()
}

fn describe(hosted: &HostedGroup, open: &OpenTransaction) -> wire::Transaction {
    // The transaction is listed without its message id, so that an operator can still end it.
    let stored = read_record(hosted, open.entry()).ok().flatten();
    wire::Transaction {
        transaction_id: id_of(hosted, open).encode(),
        group: hosted.name.to_string(),
        topic: topic_name(hosted, open.topic),
        state: if open.parked_at.is_some() { State::Parked } else { State::Pending }.into(),
        message_id: stored.map(|stored| stored.id).unwrap_or_default(),
        stored_ms: open.halved_at.get(),
        checks: open.checks,
        next_check_ms: if open.parked_at.is_some() { 0 } else { open.next_check_at.get() },
        since_ms: open.parked_at.map_or(0, |at| at.get()),
    }
}

/// What the producer of a message committed. A half that retention moved before it was decided has
/// another id here than its producer had.
pub(super) fn id_of_message(
    hosted: &HostedGroup,
    topic: TopicId,
    stored: &StoredMessage,
) -> Option<TransactionId> {
    if stored.message_type != MessageType::Transaction {
        return None;
    }
    let (topic, half) =
        (stored.dead_letter.as_ref().map_or(topic, |letter| letter.topic), stored.addresses.message);
    Some(hosted.state.transaction_id(topic, half, MessageIdHash::of(stored.id.as_bytes())))
}

/// Adds RocketMQ's check count to a message with a producer group if the response to a check has committed it.
pub(super) fn with_check_count(
    mut stored: StoredMessage,
    committing_check: impl FnOnce() -> Option<u32>,
) -> StoredMessage {
    if stored.message_type == MessageType::Transaction
        && system_property(&stored.properties.user, PRODUCER_GROUP).is_some()
        && let Some(check) = committing_check()
    {
        // A consumer may have sent on the properties of an earlier message.
        stored.properties.user.remove(CHECK_TIMES);
        set_system_property(&mut stored.properties.user, CHECK_TIMES, check.to_string());
    }
    stored
}

/// The half message as a producer or an administrator sees it: it was never delivered.
pub(super) fn message(hosted: &HostedGroup, open: &OpenTransaction) -> Result<Option<Delivered>, Refused> {
    half_message(hosted, open.topic, open.entry(), id_of(hosted, open))
}

fn half_message(
    hosted: &HostedGroup,
    topic: TopicId,
    entry: IndexEntry,
    id: TransactionId,
) -> Result<Option<Delivered>, Refused> {
    let stored = read_record(hosted, entry)?;
    let (Some(stored), Ok(topic)) = (stored, TopicName::parse(&topic_name(hosted, topic))) else {
        return Ok(None);
    };
    let delivery = delivery::Delivery {
        topic: &topic,
        queue: stored.queue,
        offset: None,
        stored_at: entry.stored_at,
        store_host: &hosted.settings.store_host,
        attempt: 1,
        lease: None,
        transaction: Some(id),
    };
    Ok(Some(Delivered { physical: None, ..delivery::delivered(stored, delivery) }))
}
