//! Transaction conflicts: ends that were rejected, listed until an operator resolves them.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | [`TransactionConflict`] | `x` 3, transaction u64, hash of the message id u64 | its fields |
//!
//! Invariants:
//! - A message is published at most once. The entry that publishes it removes the conflict and changes the
//!   remembered outcome to commit, and only a remembered rollback makes a new conflict publishable.
//! - The record of a publishable conflict is retained like an undecided half message: the log is not released
//!   beyond it, and retention may relocate it.
//! - Only an operator, or the deletion of its topic, removes a conflict. Publishable conflicts have a limit of their
//!   own, so that ends with invented transaction ids cannot displace them.

use std::collections::BTreeMap;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{PhysicalOffset, QueueId};

use super::Transactions;
use super::commands::conflict::{HalfRecord, RecordTransactionConflict, TransactionRef};
use super::commands::half::DecisionSource;
use super::outcomes::Outcome;
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::in_map;
use crate::encoding::record_keys::RecordKey;
use crate::index::consume_queue::span::IndexEntry;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::refusal::Refusal;
use crate::names::{Decision, MessageIdHash, TopicId};

/// Listed conflicts of one broker group whose message can be published. Apply depends on both limits.
pub const PUBLISHABLE_CONFLICTS_MAX: usize = 10_000;
/// All other listed conflicts of one broker group.
pub const OTHER_CONFLICTS_MAX: usize = 1_000;

pub(crate) type Conflicts = BTreeMap<(PhysicalOffset, MessageIdHash), TransactionConflict>;

/// An end that was rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionConflict {
    pub topic: TopicId,
    pub queue: QueueId,
    /// The decision that was rejected, and its source.
    pub rejected: Decision,
    pub source: DecisionSource,
    /// Whether the transaction had the opposite outcome. Otherwise it was unknown.
    pub was_decided: bool,
    pub recorded_at: UnixMillis,
    /// Empty if the half message was no longer stored.
    pub message_id: String,
    /// Present if the message can be published.
    pub half: Option<HalfRecord>,
}

/// The result of `RecordTransactionConflict`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConflictListing {
    Listed,
    AlreadyListed,
    ListFull,
    /// The end agrees with the outcome by now: an operator has published the message.
    NoConflict,
}

/// The result of an operator's command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resolution {
    Done,
    /// The message is already committed, or no conflict is listed that could be dismissed.
    Unchanged,
    /// Publish: no conflict is listed.
    NotListed,
    /// Publish: the conflict has no message.
    NotPublishable,
    /// Resume checks: the transaction has an outcome, or is unknown.
    NotOpen,
}

encoded_fields!(TransactionConflict {
    topic,
    queue,
    rejected,
    source,
    was_decided,
    recorded_at,
    message_id,
    half
});

in_map! { TransactionConflict => TransactionConflict, Transactions.conflicts
}

impl Transactions {
    pub(crate) fn record_conflict(
        &mut self,
        kernel: &mut Kernel,
        command: RecordTransactionConflict,
    ) -> Result<ConflictListing, Refusal> {
        let RecordTransactionConflict { end, message_id, half } = command;
        if !kernel.topics.contains_key(&end.topic) {
            return Err(Refusal::TopicUnknown);
        }
        let key = (end.transaction, end.message);
        let outcome = self.outcome_of(TransactionRef { transaction: end.transaction, message: end.message });
        if outcome.is_some_and(|outcome| outcome.topic != end.topic) {
            return Err(Refusal::TransactionOfOtherTopic);
        }
        let open = self.undecided().get(&end.transaction);
        if open.is_some_and(|open| open.message == end.message)
            || outcome.is_some_and(|outcome| outcome.decision == end.decision)
        {
            return Ok(ConflictListing::NoConflict);
        }
        let is_rolled_back = outcome.is_some_and(|outcome| outcome.decision == Decision::Rollback);
        let is_retained = end.transaction >= kernel.references.progress.released_below;
        let half = half.filter(|_| is_rolled_back && is_retained);
        let conflicts = &mut self.conflicts;
        // A retry whose record could be read replaces a first attempt whose record could not.
        if conflicts.get(&key).is_some_and(|listed| listed.half.is_some() || half.is_none()) {
            return Ok(ConflictListing::AlreadyListed);
        }
        let limit = if half.is_some() { PUBLISHABLE_CONFLICTS_MAX } else { OTHER_CONFLICTS_MAX };
        if conflicts.values().filter(|listed| listed.half.is_some() == half.is_some()).count() >= limit {
            return Ok(ConflictListing::ListFull);
        }
        let conflict = TransactionConflict {
            topic: end.topic,
            queue: outcome.map_or(QueueId(0), |outcome| outcome.queue),
            rejected: end.decision,
            source: end.source,
            was_decided: outcome.is_some(),
            recorded_at: kernel.scalars.now,
            message_id,
            half,
        };
        conflicts.insert(key, conflict);
        kernel.dirty.insert(RecordKey::TransactionConflict(key));
        Ok(ConflictListing::Listed)
    }

    pub(crate) fn publish_rolled_back(
        &mut self,
        kernel: &mut Kernel,
        of: TransactionRef,
        effects: &mut Effects,
    ) -> Result<Resolution, Refusal> {
        let TransactionRef { transaction, message } = of;
        if self.outcome_of(of).is_some_and(|outcome| outcome.decision == Decision::Commit) {
            return Ok(Resolution::Unchanged);
        }
        let Some(conflict) = self.conflicts.get(&(transaction, message)) else {
            return Ok(Resolution::NotListed);
        };
        let Some(HalfRecord { record_bytes, tag_code }) = conflict.half else {
            return Ok(Resolution::NotPublishable);
        };
        let (topic, queue, now) = (conflict.topic, conflict.queue, kernel.scalars.now);
        let physical = kernel.references.place_of(transaction);
        let entry = IndexEntry::single(physical, record_bytes, tag_code, now);
        let offset = kernel.make_visible(topic, queue, entry, effects).ok_or(Refusal::TopicUnknown)?;
        self.remove_conflict(kernel, (transaction, message));
        let decision = Decision::Commit;
        let outcome = Outcome { transaction, message, topic, decision, queue, offset, decided_at: now };
        let touched = self.outcomes.replace(outcome);
        kernel.dirty.extend(touched.into_iter().map(RecordKey::TransactionOutcomes));
        Ok(Resolution::Done)
    }

    pub(crate) fn dismiss_conflict(&mut self, kernel: &mut Kernel, of: TransactionRef) -> Resolution {
        let was_listed = self.remove_conflict(kernel, (of.transaction, of.message));
        if was_listed { Resolution::Done } else { Resolution::Unchanged }
    }

    pub(super) fn drop_conflicts(&mut self, kernel: &mut Kernel, topic: TopicId) {
        let of_topic = self.conflicts.iter().filter(|(_, conflict)| conflict.topic == topic);
        for key in of_topic.map(|(&key, _)| key).collect::<Vec<_>>() {
            self.remove_conflict(kernel, key);
        }
    }

    /// The conflicts whose records are retained: transaction, topic and record.
    pub(crate) fn publishable(&self) -> impl Iterator<Item = (PhysicalOffset, TopicId, HalfRecord)> {
        let conflicts = self.conflicts.iter();
        conflicts.filter_map(|(&(id, _), conflict)| Some((id, conflict.topic, conflict.half?)))
    }

    /// Whether a record with this topic and length is the retained message of a conflict.
    pub(super) fn is_publishable(&self, of: TransactionRef, topic: TopicId, record_bytes: u32) -> bool {
        self.conflicts.get(&(of.transaction, of.message)).is_some_and(|conflict| {
            conflict.topic == topic && conflict.half.is_some_and(|half| half.record_bytes == record_bytes)
        })
    }

    fn outcome_of(&self, of: TransactionRef) -> Option<Outcome> {
        self.outcomes.find(of.transaction).filter(|outcome| outcome.message == of.message).copied()
    }

    fn remove_conflict(&mut self, kernel: &mut Kernel, key: (PhysicalOffset, MessageIdHash)) -> bool {
        let Some(conflict) = self.conflicts.remove(&key) else { return false };
        // An unknown transaction may name the offset of another record that was relocated.
        if conflict.half.is_some() {
            kernel.take_place(key.0);
        }
        kernel.dirty.insert(RecordKey::TransactionConflict(key));
        true
    }
}
