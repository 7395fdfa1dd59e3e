//! Queries of transactions.

use ledgermq_common::PhysicalOffset;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::transaction_id::TransactionId;

use super::HasTransactions;
use super::commands::conflict::TransactionRef;
use super::conflicts::TransactionConflict;
use super::halves::Transaction;
use super::outcomes::Outcome;
use crate::index::consume_queue::span::IndexEntry;
use crate::kernel::append::StoredAt;
use crate::kernel::state::State;
use crate::kernel::window::{HALF_KEY_SEED, WindowKey};
use crate::message::fingerprint::Fingerprint;
use crate::names::{Decision, MessageIdHash, TopicId};

/// How long a rolled-back half message stays readable for a late commit, unless its topic retains messages for less.
const ROLLBACK_HOLD_MS: u64 = 60 * 60 * 1000;

/// A half message whose outcome is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenTransaction {
    pub id: PhysicalOffset,
    /// Where its record lies; not where it was stored first if it was carried since.
    pub place: PhysicalOffset,
    pub topic: TopicId,
    pub message: MessageIdHash,
    pub record_bytes: u32,
    pub tag_code: u32,
    pub halved_at: UnixMillis,
    pub next_check_at: UnixMillis,
    /// Checks made so far.
    pub checks: u32,
    /// Since when it waits for an administrator.
    pub parked_at: Option<UnixMillis>,
}

/// What became of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionState {
    Open(OpenTransaction),
    Decided { topic: TopicId, decision: Decision, decided_at: UnixMillis },
}

/// Which open transactions are wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TransactionQuery {
    pub topic: Option<TopicId>,
    pub only_parked: bool,
    /// Those behind this one, in the order they were stored.
    pub after: Option<PhysicalOffset>,
}

impl OpenTransaction {
    fn of(applied: &impl HasTransactions, id: PhysicalOffset, open: &Transaction) -> Self {
        Self {
            id,
            place: applied.kernel().references.place_of(id),
            topic: open.topic,
            message: open.message,
            record_bytes: open.record_bytes,
            tag_code: open.tag_code,
            halved_at: open.halved_at,
            next_check_at: open.next_check_at,
            checks: open.checks,
            parked_at: open.parked_at,
        }
    }

    /// Where the half lies.
    pub fn entry(&self) -> IndexEntry {
        IndexEntry::single(self.place, self.record_bytes, self.tag_code, self.halved_at)
    }
}

impl<S: HasTransactions> State<S> {
    pub fn transaction_id(
        &self,
        topic: TopicId,
        half: PhysicalOffset,
        message: MessageIdHash,
    ) -> TransactionId {
        TransactionId { group: self.group(), topic_id: topic.get(), half, message_id_hash: message.get() }
    }

    /// Pending transactions whose next check is due at `now`, the oldest of each topic first, at most
    /// `of_topic_max` of a topic.
    pub fn due_transactions(&self, now: UnixMillis, of_topic_max: usize) -> Vec<OpenTransaction> {
        let applied = self.applied_state();
        let due = applied.transactions().due(now.max(applied.kernel().scalars.now), of_topic_max);
        due.iter().map(|(id, open)| OpenTransaction::of(&*applied, *id, open)).collect()
    }

    /// Open transactions in the order they were stored, at most `max`.
    pub fn open_transactions(&self, query: TransactionQuery, max: usize) -> Vec<OpenTransaction> {
        use std::ops::Bound::{Excluded, Unbounded};
        let applied = self.applied_state();
        let from = query.after.map_or(Unbounded, Excluded);
        let open = applied.transactions().undecided().range((from, Unbounded));
        open.filter(|(_, open)| {
            query.topic.is_none_or(|topic| topic == open.topic)
                && (!query.only_parked || open.parked_at.is_some())
        })
        .take(max)
        .map(|(&id, open)| OpenTransaction::of(&*applied, id, open))
        .collect()
    }

    pub fn transaction(&self, id: PhysicalOffset, message: MessageIdHash) -> Option<TransactionState> {
        let applied = self.applied_state();
        if let Some(open) = applied.transactions().undecided().get(&id) {
            return (open.message == message)
                .then(|| TransactionState::Open(OpenTransaction::of(&*applied, id, open)));
        }
        let Outcome { topic, decision, decided_at, message: of, .. } =
            *applied.transactions().outcomes.find(id)?;
        (of == message).then_some(TransactionState::Decided { topic, decision, decided_at })
    }

    /// At most `max` listed conflicts, in the order in which their half messages were stored.
    pub fn transaction_conflicts(
        &self,
        topic: Option<TopicId>,
        after: Option<TransactionRef>,
        max: usize,
    ) -> Vec<(TransactionRef, TransactionConflict)> {
        use std::ops::Bound::{Excluded, Unbounded};
        let from = after.map_or(Unbounded, |after| Excluded((after.transaction, after.message)));
        let applied = self.applied_state();
        let listed = applied.transactions().conflicts.range((from, Unbounded));
        listed
            .filter(|(_, conflict)| topic.is_none_or(|topic| topic == conflict.topic))
            .take(max)
            .map(|(&(transaction, message), conflict)| {
                (TransactionRef { transaction, message }, conflict.clone())
            })
            .collect()
    }

    /// Whether the half message that was first stored at `id` has no outcome yet.
    pub fn is_undecided(&self, id: PhysicalOffset) -> bool {
        self.applied_state().transactions().undecided().contains_key(&id)
    }

    pub fn parked_transactions(&self) -> usize {
        self.applied_state()
            .transactions()
            .undecided()
            .values()
            .filter(|open| open.parked_at.is_some())
            .count()
    }

    pub fn count_conflicts(&self, counts: impl Fn(&TransactionConflict) -> bool) -> usize {
        self.applied_state().transactions().conflicts.values().filter(|conflict| counts(conflict)).count()
    }

    /// The topic and the record of a rolled-back message that an operator can publish.
    pub fn publishable_message(&self, of: TransactionRef) -> Option<(TopicId, IndexEntry)> {
        let applied = self.applied_state();
        let conflict = applied.transactions().conflicts.get(&(of.transaction, of.message))?;
        let half = conflict.half?;
        let entry = IndexEntry::single(
            applied.kernel().references.place_of(of.transaction),
            half.record_bytes,
            half.tag_code,
            conflict.recorded_at,
        );
        Some((conflict.topic, entry))
    }

    /// The number of the check whose response committed the message at this offset.
    pub fn committing_check(&self, record: PhysicalOffset) -> Option<u32> {
        self.applied_state().transactions().checked_commits.get(&record).copied()
    }

    /// The oldest half message that was rolled back so recently that its producer may still commit it. The leader
    /// does not release the log beyond it. The size limit of the log, if there is one, takes precedence.
    pub fn oldest_recent_rollback(
        &self,
        now: UnixMillis,
        default_retention_ms: u64,
        log_bytes_max: Option<u64>,
    ) -> Option<PhysicalOffset> {
        let (chunks, lowest) = {
            let applied = self.applied_state();
            let outcomes = &applied.transactions().outcomes;
            let chunks: Vec<_> =
                outcomes.chunk_numbers().filter_map(|number| outcomes.chunk(number).cloned()).collect();
            let by_size =
                log_bytes_max.map_or(0, |bytes| applied.kernel().applying_at.get().saturating_sub(bytes));
            (chunks, applied.kernel().references.progress.released_below.max(PhysicalOffset(by_size)))
        };
        let hold_ms = |topic| match self.topic_retention(topic, default_retention_ms).retention_ms {
            0 => ROLLBACK_HOLD_MS,
            retention_ms => retention_ms.min(ROLLBACK_HOLD_MS),
        };
        let mut holds = std::collections::BTreeMap::new();
        let is_held = |outcome: &&Outcome| {
            let topic = outcome.topic;
            let of_topic = || {
                let exists = self.applied_state().kernel().topics.contains_key(&topic);
                exists.then(|| hold_ms(topic))
            };
            outcome.decision == Decision::Rollback
                && outcome.transaction >= lowest
                && holds
                    .entry(topic)
                    .or_insert_with(of_topic)
                    .is_some_and(|ms| now.saturating_ms_since(outcome.decided_at) < ms)
        };
        chunks.iter().flat_map(|chunk| chunk.iter()).filter(is_held).map(|outcome| outcome.transaction).min()
    }

    /// How many half messages wait for their outcome, by topic.
    pub fn half_messages(&self) -> Vec<(TopicId, u64)> {
        let applied = self.applied_state();
        let mut counts = std::collections::BTreeMap::new();
        for open in applied.transactions().undecided().values() {
            *counts.entry(open.topic).or_insert(0u64) += 1;
        }
        counts.into_iter().collect()
    }

    /// Where and when a half message was committed, if it was. `None` if the window does not have it.
    pub fn commit_of_half(
        &self,
        topic: TopicId,
        id: &str,
        fingerprint: Fingerprint,
    ) -> Option<Option<StoredAt>> {
        let applied = self.applied_state();
        let key =
            WindowKey::seeded(HALF_KEY_SEED, applied.kernel().feature_level(), topic, id.as_bytes(), || {
                fingerprint
            });
        let half = PhysicalOffset(applied.kernel().window.find(key)?.offset);
        let commit = applied.transactions().outcomes.find(half).filter(|of| of.decision == Decision::Commit);
        Some(commit.map(|of| StoredAt {
            queue: of.queue,
            offset: of.offset,
            stored_at: of.decided_at,
            repeated: true,
        }))
    }
}
