//! The recent outcomes of transactions, in chunks that snapshots share.

use std::collections::VecDeque;
use std::sync::Arc;

use hashbrown::HashMap;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::{TRANSACTION_OUTCOME_MS, TRANSACTION_OUTCOMES_MAX};
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset};

use super::Transactions;
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::Record;
use crate::encoding::record_keys::kinds;
use crate::kernel::time::Rewind;
use crate::names::{Decision, MessageIdHash, TopicId};

/// Outcomes per record.
const CHUNK_OUTCOMES: usize = 512;
const CHUNKS_MAX: usize = TRANSACTION_OUTCOMES_MAX.div_ceil(CHUNK_OUTCOMES);

/// A decision that was taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) transaction: PhysicalOffset,
    pub(crate) message: MessageIdHash,
    pub(crate) topic: TopicId,
    pub(crate) decision: Decision,
    pub(crate) queue: QueueId,
    pub(crate) offset: QueueOffset,
    pub(crate) decided_at: UnixMillis,
}
encoded_fields!(Outcome { transaction, message, topic, decision, queue, offset, decided_at });

/// Chunks of outcomes, by number.
impl Record for kinds::TransactionOutcomes {
    type Owner = Transactions;
    type Value = Arc<Vec<Outcome>>;

    fn get(transactions: &Transactions, number: u64) -> Option<Self::Value> {
        transactions.outcomes.chunk(number).cloned()
    }

    fn keys(transactions: &Transactions) -> impl Iterator<Item = u64> {
        transactions.outcomes.chunk_numbers()
    }

    fn load(transactions: &mut Transactions, number: u64, chunk: Self::Value) -> bool {
        transactions.outcomes.load(number, chunk)
    }
}

/// The decisions of late, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Outcomes {
    /// All but the last hold `CHUNK_OUTCOMES`. The last is never dropped, so that the numbers go on.
    chunks: VecDeque<Arc<Vec<Outcome>>>,
    /// Number of the first chunk.
    first: u64,
    /// The chunk and the place in it, by transaction.
    places: HashMap<PhysicalOffset, (u64, u32)>,
}

impl Outcomes {
    pub(crate) fn find(&self, id: PhysicalOffset) -> Option<&Outcome> {
        let (chunk, place) = *self.places.get(&id)?;
        self.chunk(chunk)?.get(place as usize)
    }

    pub(crate) fn chunk(&self, number: u64) -> Option<&Arc<Vec<Outcome>>> {
        self.chunks.get(usize::try_from(number.checked_sub(self.first)?).ok()?)
    }

    pub(crate) fn chunk_numbers(&self) -> impl Iterator<Item = u64> + use<> {
        self.first..self.first + self.chunks.len() as u64
    }

    /// Adds a decision; answers the chunks that are changed or gone.
    pub(super) fn push(&mut self, outcome: Outcome) -> Vec<u64> {
        let mut touched = Vec::with_capacity(2);
        if self.chunks.back().is_none_or(|chunk| chunk.len() >= CHUNK_OUTCOMES) {
            self.chunks.push_back(Arc::new(Vec::with_capacity(CHUNK_OUTCOMES)));
        }
        let number = self.first + self.chunks.len() as u64 - 1;
        let newest = self.chunks.back_mut().expect("a chunk was pushed");
        let place = u32::try_from(newest.len()).expect("a chunk is small");
        Arc::make_mut(newest).push(outcome);
        self.places.insert(outcome.transaction, (number, place));
        touched.push(number);
        while self.is_first_chunk_over(outcome.decided_at) {
            let dropped = self.chunks.pop_front().expect("there is more than one chunk");
            for outcome in dropped.iter() {
                self.places.remove(&outcome.transaction);
            }
            touched.push(self.first);
            self.first += 1;
        }
        touched
    }

    /// Overwrites the outcome of a transaction, or adds it if it is forgotten; returns the chunks that changed.
    pub(super) fn replace(&mut self, outcome: Outcome) -> Vec<u64> {
        let Some(&(number, place)) = self.places.get(&outcome.transaction) else { return self.push(outcome) };
        let chunk = usize::try_from(number - self.first).ok().and_then(|at| self.chunks.get_mut(at));
        if let Some(slot) = chunk.and_then(|chunk| Arc::make_mut(chunk).get_mut(place as usize)) {
            *slot = outcome;
        }
        vec![number]
    }

    fn is_first_chunk_over(&self, now: UnixMillis) -> bool {
        if self.chunks.len() <= 1 {
            return false;
        }
        let newest = self.chunks.front().and_then(|chunk| chunk.last());
        let is_old =
            newest.is_none_or(|outcome| now.saturating_ms_since(outcome.decided_at) > TRANSACTION_OUTCOME_MS);
        is_old || self.chunks.len() > CHUNKS_MAX
    }

    /// Puts a chunk where it belongs, when the state is loaded; chunks may come in any order.
    pub(crate) fn load(&mut self, number: u64, chunk: Arc<Vec<Outcome>>) -> bool {
        for (place, outcome) in (0u32..).zip(chunk.iter()) {
            self.places.insert(outcome.transaction, (number, place));
        }
        if self.chunks.is_empty() {
            self.first = number;
        }
        if number < self.first {
            let missing = self.first - number;
            if missing > CHUNKS_MAX as u64 {
                return false;
            }
            for _ in 0..missing {
                self.chunks.push_front(Arc::default());
            }
            self.first = number;
        }
        let Ok(at) = usize::try_from(number - self.first) else { return false };
        if at > CHUNKS_MAX {
            return false;
        }
        while self.chunks.len() <= at {
            self.chunks.push_back(Arc::default());
        }
        match self.chunks.get_mut(at) {
            Some(slot) => *slot = chunk,
            None => return false,
        }
        true
    }

    /// After loading: no chunk is missing, and all but the last are full.
    pub(crate) fn is_complete(&self) -> bool {
        let full = self.chunks.len().saturating_sub(1);
        self.chunks.iter().take(full).all(|chunk| chunk.len() == CHUNK_OUTCOMES)
            && self.chunks.back().is_none_or(|chunk| (1..=CHUNK_OUTCOMES).contains(&chunk.len()))
    }

    /// Returns the chunks that changed.
    pub(super) fn rewind(&mut self, rewind: Rewind) -> Vec<u64> {
        let mut touched = Vec::new();
        for (number, chunk) in (self.first..).zip(&mut self.chunks) {
            if chunk.iter().any(|outcome| outcome.decided_at > rewind.to) {
                Arc::make_mut(chunk).iter_mut().for_each(|of| of.decided_at = of.decided_at.min(rewind.to));
                touched.push(number);
            }
        }
        touched
    }
}
