//! Conflicting ends of transactions, on the leader: each is logged, counted and listed, and an operator resolves it.
//!
//! | Failure | Consequence |
//! |---|---|
//! | the leader fails between the rejected end and its listing | the edge retries the end, and the next leader lists it |
//! | the list is full, the disk is full, the topic is deleted, or the feature level is below 3 | the conflict is logged and counted as unlisted |
//! | retention has released the half message | the conflict is listed, but cannot be published |
//! | the response to a publish is lost | the retry finds the transaction committed, and changes nothing |

use ledgermq_common::transaction_id::TransactionId;
use ledgermq_edge::request::{Code, Refused, topic_not_found};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::resolve_transaction_request::Action;
use ledgermq_proto::admin::transaction_conflict::Kind;
use ledgermq_proto::peer::TransactionResolution;
use ledgermq_state::{
    ConflictListing, Decision, DecisionSource, EndTransaction, HalfRecord, MessageIdHash,
    RecordTransactionConflict, Resolution, StoredMessage, TransactionConflict, TransactionRef, Typed,
};

use super::Transactions;
use super::transaction::{page_size, topic_name};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::records::record_at;

const LOG_TARGET: &str = log_target!("transaction_conflicts");

/// Reports an end that apply rejected. `was_decided`: the transaction has the opposite outcome; otherwise it is unknown.
pub(super) async fn report(kernel: &Kernel, end: EndTransaction, was_decided: bool) -> Result<(), Ended> {
    let (message_id, half) = read_half(kernel, &end).unzip();
    let message_id = message_id.unwrap_or_default();
    let command = RecordTransactionConflict { end, message_id: message_id.clone(), half };
    let unlisted = match kernel.propose(Typed::RecordTransactionConflict(command).encode(kernel.now())).await
    {
        Ok(Ok(ConflictListing::Listed)) => None,
        Ok(Ok(ConflictListing::AlreadyListed | ConflictListing::NoConflict)) => {
            return Ok(());
        }
        Ok(Ok(ConflictListing::ListFull)) => {
            Some("the list is full; publish or dismiss its entries".to_owned())
        }
        Ok(Err(refusal)) => Some(refusal.to_string()),

        Err(Ended::Refused(refused)) => Some(refused.message),
        Err(not_executed) => return Err(not_executed),
    };
    let (topic, kind) = (topic_name(kernel, end.topic), label(kind_of(end.decision, was_decided)));
    let transaction = kernel.state.transaction_id(end.topic, end.transaction, end.message).encode();
    kernel.metrics.transaction_conflict(&topic, kind, unlisted.is_none());
    match unlisted {
        None => tracing::warn!(
            target: LOG_TARGET,
            group = %kernel.name, topic, transaction, message_id, kind, rejected = ?end.decision,
            "rejected a conflicting end of a transaction; see `ledgermq admin transaction conflicts`"
        ),
        Some(reason) => tracing::error!(
            target: LOG_TARGET,
            group = %kernel.name, topic, transaction, message_id, kind, rejected = ?end.decision, reason,
            "rejected a conflicting end of a transaction, and could not list it"
        ),
    }
    Ok(())
}

/// The id and record of the half message, if it is still at the transaction's offset. A failed read is logged.
fn read_half(kernel: &Kernel, end: &EndTransaction) -> Option<(String, HalfRecord)> {
    let record = record_at(kernel, end.transaction).ok()??;
    let stored = StoredMessage::decode(&record).ok()?;
    let half = HalfRecord { record_bytes: u32::try_from(record.len()).ok()?, tag_code: stored.tag_code };
    let is_it = stored.topic == end.topic && MessageIdHash::of(stored.id.as_bytes()) == end.message;
    is_it.then_some((stored.id, half))
}

fn kind_of(rejected: Decision, was_decided: bool) -> Kind {
    match (was_decided, rejected) {
        (false, _) => Kind::UnknownTransaction,
        (true, Decision::Commit) => Kind::CommitAfterRollback,
        (true, Decision::Rollback) => Kind::RollbackAfterCommit,
    }
}

fn label(kind: Kind) -> &'static str {
    match kind {
        Kind::CommitAfterRollback => "commit_after_rollback",
        Kind::RollbackAfterCommit => "rollback_after_commit",
        Kind::UnknownTransaction | Kind::Unspecified => "unknown_transaction",
    }
}

impl Transactions {
    /// The number of listed conflicts, by the `kind` label of the metrics.
    pub(crate) fn listed_conflicts(&self) -> [(&'static str, usize); 3] {
        [Kind::CommitAfterRollback, Kind::RollbackAfterCommit, Kind::UnknownTransaction].map(|kind| {
            (
                label(kind),
                self.kernel.state.count_conflicts(|of| kind_of(of.rejected, of.was_decided) == kind),
            )
        })
    }
}

pub(crate) fn list(
    kernel: &Kernel,
    request: &wire::ListTransactionConflictsRequest,
) -> Result<wire::ListTransactionConflictsResponse, Ended> {
    let topic = match request.topic.as_str() {
        "" => None,
        name => Some(kernel.state.topic(name).ok_or_else(|| topic_not_found(name))?.id),
    };
    let after = match request.after.as_str() {
        "" => None,
        text => Some(parse("after", text)?),
    };
    let max = page_size(request.max);
    let listed = kernel.state.transaction_conflicts(topic, after, max);
    let conflicts: Vec<_> = listed.into_iter().map(|(of, conflict)| describe(kernel, of, conflict)).collect();
    let last = conflicts.last().filter(|_| conflicts.len() == max);
    let next = last.map(|last| last.transaction_id.clone()).unwrap_or_default();
    Ok(wire::ListTransactionConflictsResponse { conflicts, next })
}

fn describe(kernel: &Kernel, of: TransactionRef, conflict: TransactionConflict) -> wire::TransactionConflict {
    let rejected = match conflict.rejected {
        Decision::Commit => TransactionResolution::Commit,
        Decision::Rollback => TransactionResolution::Rollback,
    };
    wire::TransactionConflict {
        transaction_id: kernel.state.transaction_id(conflict.topic, of.transaction, of.message).encode(),
        group: kernel.name.to_string(),
        topic: topic_name(kernel, conflict.topic),
        kind: kind_of(conflict.rejected, conflict.was_decided).into(),
        rejected: rejected.into(),
        from_check: conflict.source == DecisionSource::Check,
        message_id: conflict.message_id,
        recorded_ms: conflict.recorded_at.get(),
        publishable: conflict.half.is_some(),
    }
}

pub(crate) async fn resolve(
    kernel: &Kernel,
    request: &wire::ResolveTransactionRequest,
) -> Result<wire::ResolveTransactionResponse, Ended> {
    let (id, action) = (request.transaction_id.as_str(), request.action());
    let mut of = parse("transaction_id", id)?;
    let command = match action {
        Action::Publish => Typed::PublishRolledBack(of),
        Action::Dismiss => Typed::DismissTransactionConflict(of),
        Action::ResumeChecks => {
            // RocketMQ's tools name the offset at which a query found the record, which may be a relocated copy.
            of.transaction = kernel.state.identity_of(of.transaction);
            Typed::ResumeTransactionChecks(of)
        }
        Action::Unspecified => {
            let message = "action: must be PUBLISH, DISMISS or RESUME_CHECKS";
            return Err(Refused::new(Code::BadRequest, message).into());
        }
    };
    let resolution = kernel.propose(command.encode(kernel.now())).await??;
    let (code, reason) = match resolution {
        Resolution::Done => {
            tracing::info!(
                target: LOG_TARGET, group = %kernel.name, transaction = id, ?action,
                "an operator resolved a transaction"
            );
            return Ok(wire::ResolveTransactionResponse { changed: true });
        }
        Resolution::Unchanged => return Ok(wire::ResolveTransactionResponse { changed: false }),
        Resolution::NotListed => {
            (Code::NotFound, "has no listed conflict; `ledgermq admin transaction conflicts` lists them")
        }
        Resolution::NotPublishable => (
            Code::PreconditionFailed,
            "cannot be published: its outcome was unknown, or retention had released its message; \
             send the message again if it is missing, and dismiss the conflict",
        ),
        Resolution::NotOpen => (
            Code::PreconditionFailed,
            "is not open, so it cannot be checked: it has an outcome, or is unknown",
        ),
    };
    Err(Refused::new(code, format!("transaction {id} {reason}")).into())
}

fn parse(field: &str, text: &str) -> Result<TransactionRef, Refused> {
    let id = TransactionId::parse(text)
        .map_err(|error| Refused::new(Code::BadRequest, format!("{field}: {error}")))?;
    Ok(TransactionRef { transaction: id.half, message: MessageIdHash(id.message_id_hash) })
}
