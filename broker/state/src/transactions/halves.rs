//! Transactions: half messages, their one outcome, and the schedule of asking for it.
//!
//! | State of a transaction | Where | Next |
//! |---|---|---|
//! | pending | `undecided`, and in `due` by the time of its next check | decided, or parked after the last check |
//! | parked: asked about often enough | `undecided` | decided, by an administrator or a late producer |
//! | decided | `outcomes`, for as long as outcomes are remembered | forgotten; its id is unknown then |
//!
//! Invariants:
//! - A transaction has exactly one outcome: the entry that decides it takes it out of `undecided`, and
//!   nothing ever puts it back. Only an operator can overrule a rollback, after the producer has committed
//!   ([`transaction_conflicts`](crate::transactions::conflicts)).
//! - What is undecided is never forgotten; only the deletion of its topic ends it otherwise.
//! - A commit makes the half's own bytes visible by an index entry; the order in the queue is the
//!   order of the commits.
//! - The half's queue is the one its leader chose; queues of a topic never become fewer.
//! - Which outcomes are remembered depends on the log alone.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::UNDECIDED_TRANSACTIONS_MAX;
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset, features};

use super::Transactions;
use super::commands::conflict::TransactionRef;
use super::commands::half::{
    AppendHalves, CountTransactionChecks, DecisionSource, EndTransaction, ParkTransactions,
};
use super::conflicts::Resolution;
use super::outcomes::Outcome;
use crate::defects::{self, Defect};
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::in_map;
use crate::encoding::record_keys::RecordKey;
use crate::index::consume_queue::span::IndexEntry;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::refusal::Refusal;
use crate::kernel::time::Rewind;
use crate::kernel::window::{HALF_KEY_SEED, WindowEntry, WindowKey};
use crate::names::{Decision, MessageIdHash, TopicId};

/// Committed messages whose check count is remembered: the newest ones.
const CHECKED_COMMITS_MAX: usize = 100_000;

/// A half message whose outcome is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Transaction {
    pub(crate) topic: TopicId,
    pub(crate) queue: QueueId,
    pub(crate) record_bytes: u32,
    pub(crate) tag_code: u32,
    pub(crate) message: MessageIdHash,
    pub(crate) halved_at: UnixMillis,
    pub(crate) next_check_at: UnixMillis,
    /// Checks made so far.
    pub(crate) checks: u32,
    pub(crate) parked_at: Option<UnixMillis>,
}

encoded_fields!(Transaction {
    topic,
    queue,
    record_bytes,
    tag_code,
    message,
    halved_at,
    next_check_at,
    checks,
    parked_at
});

in_map! { Transaction => Transaction, Transactions.undecided, |transactions, id, open| {
    transactions.load(id, open);
} }

in_map! { CheckedCommit => u32, Transactions.checked_commits }

impl Transactions {
    pub(crate) fn append_halves(
        &mut self,
        kernel: &mut Kernel,
        command: &AppendHalves,
        payload_at: PhysicalOffset,
    ) -> Result<Vec<HalfAt>, Refusal> {
        let topic = kernel.topics.get(&command.topic).ok_or(Refusal::TopicUnknown)?;
        let queues = topic.queues.len();
        if command.halves.iter().any(|half| half.message.queue.get() as usize >= queues) {
            return Err(Refusal::QueueUnknown);
        }
        if self.undecided.len() + command.halves.len() > UNDECIDED_TRANSACTIONS_MAX {
            return Err(Refusal::TooManyTransactions);
        }
        let (now, level) = (kernel.scalars.now, kernel.feature_level());
        let halves = command.halves.iter().map(|half| {
            let message = &half.message;
            let fingerprint = || message.fingerprint();
            let key = WindowKey::seeded(HALF_KEY_SEED, level, command.topic, &message.id, fingerprint);
            if let Some(first) = kernel.window.find(key).filter(|_| !defects::is_active(Defect::HalfTwice)) {
                let transaction = PhysicalOffset(first.offset);
                return HalfAt { transaction, stored_at: first.stored_at, repeated: true };
            }
            let transaction = payload_at
                .checked_add(u64::from(message.record_at))
                .expect("an entry lies inside the CommitLog's range of offsets");
            let record_bytes =
                u32::try_from(message.record.len()).expect("a command is bounded far below 4 GiB");
            self.load(
                transaction,
                Transaction {
                    topic: command.topic,
                    queue: message.queue,
                    record_bytes,
                    tag_code: message.tag_code,
                    message: MessageIdHash::of(&message.id),
                    halved_at: now,
                    next_check_at: now.saturating_add_ms(u64::from(half.first_check_ms)),
                    checks: 0,
                    parked_at: None,
                },
            );
            // What the window finds by the id of a half is the half itself, not a place in a queue.
            kernel.window.insert(WindowEntry {
                key: key.get(),
                queue: message.queue.get(),
                offset: transaction.get(),
                stored_at: now,
            });
            kernel.keys.add(command.topic, &message.id, message.properties(), transaction, record_bytes);
            kernel.dirty.insert(RecordKey::Transaction(transaction));
            HalfAt { transaction, stored_at: now, repeated: false }
        });
        Ok(halves.collect())
    }

    pub(crate) fn end_transaction(
        &mut self,
        kernel: &mut Kernel,
        command: &EndTransaction,
        effects: &mut Effects,
    ) -> Result<TransactionEnd, Refusal> {
        let id = command.transaction;
        let Some(pending) = self.undecided.get(&id).copied() else {
            return self.outcome_again(command);
        };
        check_identity(command, pending.topic, pending.message)?;
        let now = kernel.scalars.now;
        let mut end = TransactionEnd {
            decision: command.decision,
            queue: pending.queue,
            offset: QueueOffset(0),
            decided_now: true,
            waited_ms: now.saturating_ms_since(pending.halved_at),
        };
        if command.decision == Decision::Commit && !defects::is_active(Defect::CommitDropped) {
            let entry = IndexEntry::single(
                kernel.references.place_of(id),
                pending.record_bytes,
                pending.tag_code,
                now,
            );
            let offset = kernel.make_visible(pending.topic, pending.queue, entry, effects);
            end.offset = offset.ok_or(Refusal::TopicUnknown)?;
            if command.source == DecisionSource::Check
                && kernel.feature_level() >= features::TRANSACTION_CONFLICTS
            {
                self.note_checked_commit(kernel, entry.physical, &pending);
            }
        }
        self.remove(id);
        kernel.take_place(id);
        kernel.dirty.insert(RecordKey::Transaction(id));
        let touched = self.outcomes.push(Outcome {
            transaction: id,
            message: pending.message,
            topic: pending.topic,
            decision: end.decision,
            queue: end.queue,
            offset: end.offset,
            decided_at: now,
        });
        kernel.dirty.extend(touched.into_iter().map(RecordKey::TransactionOutcomes));
        Ok(end)
    }

    fn note_checked_commit(&mut self, kernel: &mut Kernel, record: PhysicalOffset, open: &Transaction) {
        // The response to a check can overtake the entry that counts the check.
        let is_uncounted =
            open.parked_at.is_none() && (open.checks == 0 || open.next_check_at <= kernel.scalars.now);
        let commits = &mut self.checked_commits;
        commits.insert(record, open.checks.saturating_add(u32::from(is_uncounted)));
        kernel.dirty.insert(RecordKey::CheckedCommit(record));
        if commits.len() > CHECKED_COMMITS_MAX {
            kernel.dirty.extend(commits.pop_first().map(|(oldest, _)| RecordKey::CheckedCommit(oldest)));
        }
    }

    pub(crate) fn drop_checked_commits_below(&mut self, kernel: &mut Kernel, released: PhysicalOffset) {
        let remaining = self.checked_commits.split_off(&released);
        let dropped = std::mem::replace(&mut self.checked_commits, remaining);
        kernel.dirty.extend(dropped.into_keys().map(RecordKey::CheckedCommit));
    }

    /// Makes an open transaction due now, with none of its checks used.
    pub(crate) fn resume_checks(&mut self, kernel: &mut Kernel, of: TransactionRef) -> Resolution {
        let (id, now) = (of.transaction, kernel.scalars.now);
        if self.undecided.get(&id).is_none_or(|open| open.message != of.message) {
            return Resolution::NotOpen;
        }
        self.change(id, |open| (open.checks, open.parked_at, open.next_check_at) = (0, None, now));
        kernel.dirty.insert(RecordKey::Transaction(id));
        Resolution::Done
    }

    /// The transaction is not open (any more): what was decided of it, if that is remembered.
    fn outcome_again(&self, command: &EndTransaction) -> Result<TransactionEnd, Refusal> {
        let outcome = self.outcomes.find(command.transaction).ok_or(Refusal::TransactionUnknown)?;
        check_identity(command, outcome.topic, outcome.message)?;
        let is_again = defects::is_active(Defect::TwoOutcomes);
        Ok(TransactionEnd {
            decision: if is_again { command.decision } else { outcome.decision },
            queue: outcome.queue,
            offset: outcome.offset,
            decided_now: false,
            waited_ms: 0,
        })
    }

    pub(crate) fn count_checks(&mut self, kernel: &mut Kernel, command: &CountTransactionChecks) -> u32 {
        let next = kernel.scalars.now.saturating_add_ms(command.next_check_ms);
        let mut counted = 0;
        for check in &command.checks {
            let open = self.undecided.get(&check.transaction);
            let is_next = open.is_some_and(|transaction| {
                transaction.parked_at.is_none() && transaction.checks.saturating_add(1) == check.number
            });
            if is_next {
                self.change(check.transaction, |transaction| {
                    if !defects::is_active(Defect::LostCheck) {
                        transaction.checks = check.number;
                    }
                    transaction.next_check_at =
                        if defects::is_active(Defect::CheckStalled) { UnixMillis(u64::MAX) } else { next };
                });
                kernel.dirty.insert(RecordKey::Transaction(check.transaction));
                counted += 1;
            }
        }
        counted
    }

    pub(crate) fn park(&mut self, kernel: &mut Kernel, command: &ParkTransactions) -> u32 {
        let now = kernel.scalars.now;
        let mut parked = 0;
        for check in &command.transactions {
            let open = self.undecided.get(&check.transaction);
            let is_due = open.is_some_and(|transaction| {
                transaction.parked_at.is_none() && transaction.checks == check.number
            });
            if is_due {
                self.change(check.transaction, |transaction| transaction.parked_at = Some(now));
                kernel.dirty.insert(RecordKey::Transaction(check.transaction));
                parked += 1;
            }
        }
        parked
    }

    /// A deleted topic takes its half messages with it.
    pub(super) fn drop_transactions(&mut self, kernel: &mut Kernel, topic: TopicId) {
        self.drop_conflicts(kernel, topic);
        let of_topic = self.undecided.iter().filter(|(_, open)| open.topic == topic);
        let dropped: Vec<PhysicalOffset> = of_topic.map(|(&id, _)| id).collect();
        for id in dropped {
            self.remove(id);
            kernel.take_place(id);
            kernel.dirty.insert(RecordKey::Transaction(id));
        }
    }
}

fn check_identity(command: &EndTransaction, topic: TopicId, message: MessageIdHash) -> Result<(), Refusal> {
    if message != command.message && !defects::is_active(Defect::EndOfAnother) {
        return Err(Refusal::TransactionUnknown);
    }
    if topic != command.topic {
        return Err(Refusal::TransactionOfOtherTopic);
    }
    Ok(())
}

impl Transactions {
    pub(super) fn rewind_transactions(&mut self, kernel: &mut Kernel, rewind: Rewind) {
        let ahead = self.undecided.iter().filter(|(_, open)| {
            open.next_check_at.max(open.halved_at).max(open.parked_at.unwrap_or_default()) > rewind.to
        });
        for id in Vec::from_iter(ahead.map(|(id, _)| *id)) {
            self.change(id, |open| {
                open.next_check_at = rewind.deadline(open.next_check_at);
                open.halved_at = open.halved_at.min(rewind.to);
                open.parked_at = open.parked_at.map(|at| at.min(rewind.to));
            });
            kernel.dirty.insert(RecordKey::Transaction(id));
        }
        kernel.dirty.extend(self.outcomes.rewind(rewind).into_iter().map(RecordKey::TransactionOutcomes));
    }

    /// Whether a half message with this topic and length is undecided, or can be published by an operator.
    pub(crate) fn is_owed(&self, of: TransactionRef, topic: TopicId, record_bytes: u32) -> bool {
        let open = self.undecided.get(&of.transaction);
        open.is_some_and(|open| {
            (open.topic, open.record_bytes, open.message) == (topic, record_bytes, of.message)
        }) || self.is_publishable(of, topic, record_bytes)
    }
}

/// Where a half message lies; that is its transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HalfAt {
    pub transaction: PhysicalOffset,
    pub stored_at: UnixMillis,
    /// The message id was stored before; this is where, and nothing was stored now.
    pub repeated: bool,
}

/// What is decided of a transaction, now or earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactionEnd {
    pub decision: Decision,
    /// Of a committed message; meaningless for one that was rolled back.
    pub queue: QueueId,
    pub offset: QueueOffset,
    /// This entry decided it; otherwise an earlier one did.
    pub decided_now: bool,
    /// How long the half had been waiting, ms.
    pub waited_ms: u64,
}

impl Transactions {
    /// Only in a broken build: half messages are visible at once.
    pub(crate) fn show_halves(
        &mut self,
        kernel: &mut Kernel,
        command: &AppendHalves,
        payload_at: PhysicalOffset,
        effects: &mut Effects,
    ) {
        for half in &command.halves {
            let message = &half.message;
            let physical = PhysicalOffset(payload_at.get() + u64::from(message.record_at));
            let record_bytes = u32::try_from(message.record.len()).unwrap_or(u32::MAX);
            let (tag_code, stored_at) = (message.tag_code, kernel.scalars.now);
            let entry = IndexEntry::single(physical, record_bytes, tag_code, stored_at);
            kernel.make_visible(command.topic, message.queue, entry, effects);
        }
    }
}
