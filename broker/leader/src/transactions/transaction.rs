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
//! [conflict](super::conflicts).

use std::sync::Arc;

use ledgermq_common::TopicName;
use ledgermq_common::message::Message;
use ledgermq_common::remoting_fields::{CHECK_IMMUNITY_S, PRODUCER_GROUP, system_property};
use ledgermq_common::transaction_id::TransactionId;
use ledgermq_edge::request::transactions::{self as asked, ProducerHash};
use ledgermq_edge::request::wire::protobuf::write_shown;
use ledgermq_edge::request::{
    CallContext, Code, Delivered, GroupResponse, Refused, Stored, StoredAs, topic_not_found,
};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::transaction::State;
use ledgermq_state::{
    Decision, DecisionSource, EndTransaction, HalfAt, IndexEntry, MessageIdHash, NewHalf, OpenTransaction,
    Record, Refusal, TopicId, TransactionQuery, TransactionRef, TransactionState, Typed,
};

use super::{Transactions, conflicts};
use crate::kernel::errors::{Ended, refused};
use crate::kernel::records::read_record;
use crate::kernel::{Kernel, delivered, shared_entries};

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
pub(crate) fn halves<'a>(
    kernel: &Kernel,
    messages: impl Iterator<Item = &'a Message>,
    records: Vec<Record<'a>>,
) -> Vec<NewHalf<Record<'a>>> {
    let settings = kernel.settings.transactions;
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

pub(crate) fn stored<'a>(
    transactions: &Transactions,
    context: &CallContext,
    topic: TopicId,
    messages: impl Iterator<Item = &'a Message>,
    halves: Vec<HalfAt>,
) -> Vec<Stored> {
    let sender = ProducerHash::of(&context.client_id);
    transactions.check_back.sent(halves.iter().map(|at| at.transaction), sender);
    let stored = messages.zip(halves).map(|(sent, at)| {
        let message = MessageIdHash::of(sent.id.as_bytes());
        let transaction = transactions.kernel.state.transaction_id(topic, at.transaction, message);
        let stored = Stored { place: StoredAs::Half(transaction), is_repeat: at.repeated, physical: None };
        if waits_for_sender(sent) && !was_rolled_back(&transactions.kernel, &stored) {
            transactions.check_back.waits_for_sender(at.transaction, message, sender);
        }
        stored
    });
    stored.collect()
}

/// Whether a send was the duplicate of a half message that has been rolled back.
pub(crate) fn was_rolled_back(kernel: &Kernel, stored: &Stored) -> bool {
    let StoredAs::Half(id) = &stored.place else { return false };
    stored.is_repeat
        && matches!(
            kernel.state.transaction(id.half, MessageIdHash(id.message_id_hash)),
            Some(TransactionState::Decided { decision: Decision::Rollback, .. })
        )
}

pub(crate) async fn end(
    transactions: &Arc<Transactions>,
    end: &asked::EndTransaction,
) -> Result<GroupResponse, Ended> {
    let topic = match &end.topic {
        Some(name) => {
            transactions.kernel.state.topic(name.as_str()).ok_or_else(|| topic_not_found(name.as_str()))?.id
        }
        None => TopicId(end.id.topic_id),
    };
    if end.id.group != transactions.kernel.id || topic.get() != end.id.topic_id {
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
    let answer = shared_entries::propose(&transactions.kernel, &Typed::EndTransaction(command)).await?;
    let ended = match answer {
        Ok(ended) => ended,
        Err(unknown @ Refusal::TransactionUnknown) => {
            return reject(&transactions.kernel, command, false, refused(unknown, "")).await;
        }
        Err(refusal) => {
            return Err(refused(refusal, end.topic.as_ref().map_or("", TopicName::as_str)).into());
        }
    };
    transactions.check_back.ended(end.id.half);
    if ended.decision != decision {
        let taken = match ended.decision {
            Decision::Commit => "COMMIT",
            Decision::Rollback => "ROLLBACK",
        };
        let refused =
            Refused::new(Code::PreconditionFailed, format!("the transaction was decided before: {taken}"));
        return reject(&transactions.kernel, command, true, refused).await;
    }
    if ended.decided_now {
        let name = transactions.kernel.state.topic_by_id(topic).map(|topic| topic.name).unwrap_or_default();
        transactions.kernel.metrics.transaction_ended(&name, ended.decision == Decision::Commit);
    }
    Ok(GroupResponse::Done)
}

/// The rejection is a response and no error: apply made it, so the executor must not run the request again.
async fn reject(
    kernel: &Kernel,
    end: EndTransaction,
    was_decided: bool,
    refused: Refused,
) -> Result<GroupResponse, Ended> {
    if end.source != DecisionSource::Administrator {
        Box::pin(conflicts::report(kernel, end, was_decided)).await?;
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

pub(crate) fn list(kernel: &Kernel, list: &wire::ListTransactionsRequest) -> Result<GroupResponse, Ended> {
    let topic = match list.topic.as_str() {
        "" => None,
        name => Some(kernel.state.topic(name).ok_or_else(|| topic_not_found(name))?.id),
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
    let open = kernel.state.open_transactions(query, max);
    let next = open.last().filter(|_| open.len() == max);
    let next = next.map(|last| id_of(kernel, last).encode()).unwrap_or_default();
    let transactions = open.iter().map(|open| describe(kernel, open)).collect();
    Ok(GroupResponse::Transactions(wire::ListTransactionsResponse { transactions, next }))
}

pub(crate) fn show(kernel: &Kernel, id: &TransactionId) -> Result<GroupResponse, Ended> {
    let of = TransactionRef { transaction: id.half, message: MessageIdHash(id.message_id_hash) };
    let publishable = kernel.state.publishable_message(of);
    let (topic, decision, since_ms) =
        match (kernel.state.transaction(of.transaction, of.message), publishable) {
            (Some(TransactionState::Open(open)), _) => {
                return Ok(GroupResponse::Transaction(wire::ShowTransactionResponse {
                    transaction: Some(describe(kernel, &open)),
                    message: message(kernel, &open)?.map(write_shown),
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
        publishable.map(|(topic, entry)| half_message(kernel, topic, entry, *id)).transpose()?.flatten();
    let state = match decision {
        Decision::Commit => State::Committed,
        Decision::Rollback => State::RolledBack,
    };
    let transaction = wire::Transaction {
        transaction_id: id.encode(),
        group: kernel.name.to_string(),
        topic: topic_name(kernel, topic),
        state: state.into(),
        message_id: half.as_ref().map(|half| half.message.id.clone()).unwrap_or_default(),
        since_ms,
        ..wire::Transaction::default()
    };
    let shown =
        wire::ShowTransactionResponse { transaction: Some(transaction), message: half.map(write_shown) };
    Ok(GroupResponse::Transaction(shown))
}

pub(super) fn id_of(kernel: &Kernel, open: &OpenTransaction) -> TransactionId {
    kernel.state.transaction_id(open.topic, open.id, open.message)
}

pub(crate) fn topic_name(kernel: &Kernel, topic: TopicId) -> String {
    kernel.state.topic_by_id(topic).map(|topic| topic.name).unwrap_or_default()
}

fn describe(kernel: &Kernel, open: &OpenTransaction) -> wire::Transaction {
    // The transaction is listed without its message id, so that an operator can still end it.
    let stored = read_record(kernel, open.entry()).ok().flatten();
    wire::Transaction {
        transaction_id: id_of(kernel, open).encode(),
        group: kernel.name.to_string(),
        topic: topic_name(kernel, open.topic),
        state: if open.parked_at.is_some() { State::Parked } else { State::Pending }.into(),
        message_id: stored.map(|stored| stored.id).unwrap_or_default(),
        stored_ms: open.halved_at.get(),
        checks: open.checks,
        next_check_ms: if open.parked_at.is_some() { 0 } else { open.next_check_at.get() },
        since_ms: open.parked_at.map_or(0, |at| at.get()),
    }
}

/// The half message as a producer or an administrator sees it: it was never delivered.
pub(super) fn message(kernel: &Kernel, open: &OpenTransaction) -> Result<Option<Delivered>, Refused> {
    half_message(kernel, open.topic, open.entry(), id_of(kernel, open))
}

fn half_message(
    kernel: &Kernel,
    topic: TopicId,
    entry: IndexEntry,
    id: TransactionId,
) -> Result<Option<Delivered>, Refused> {
    let stored = read_record(kernel, entry)?;
    let (Some(stored), Ok(topic)) = (stored, TopicName::parse(&topic_name(kernel, topic))) else {
        return Ok(None);
    };
    let delivery = delivered::DeliveryInfo {
        topic: &topic,
        queue: stored.queue,
        offset: None,
        stored_at: entry.stored_at,
        store_host: &kernel.settings.store_host,
        attempt: 1,
        lease: None,
        transaction: Some(id),
    };
    Ok(Some(Delivered { physical: None, ..delivered::delivered(stored, delivery) }))
}
