//! The sequence table, which makes a producer's retries idempotent and keeps its batches in order.
//!
//! | Batch | Result |
//! |---|---|
//! | has an earlier epoch | `StaleEpoch` |
//! | is one of the producer's last five in this queue | a duplicate, with its first offset |
//! | is transactional, and its transaction is not open here | `NotInTransaction` |
//! | has the next sequence number, or 0 in a new epoch | stored |
//! | is the first of a producer that the table may have forgotten | stored |
//! | anything else | `OutOfOrder` |
//!
//! The first batch of such a producer may be the successor of a rejected one, so the leader proposes it only if it
//! knows better (ADR 0075).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ledgermq_common::QueueId;
use ledgermq_common::clock::UnixMillis;
use ledgermq_records::BatchHeader;

use super::append::sequence_of;
use super::participant::TRANSACTION_RANGES_MAX;
use super::{Batches, EXPIRED_PER_COMMAND_MAX, HasBatches, PRODUCER_IDLE_MS};
use crate::defects::{self, Defect};
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::{alone, in_map};
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::kernel::Kernel;
use crate::kernel::inconsistency::{Inconsistency, require};
use crate::kernel::state::State;
use crate::kernel::time::Rewind;
use crate::names::TopicId;

/// Pairs of a producer and a queue in one broker group; about 350 bytes of memory each.
const SEQUENCES_MAX: usize = 1_000_000;
/// Clients have at most this many batches in flight for one queue.
const BATCHES_REMEMBERED: usize = 5;
/// Sequence numbers have 31 bits and wrap around.
const SEQUENCE_MASK: u32 = (1 << 31) - 1;
/// The order of expiry has this resolution, so that most batches do not change it.
const AGE_RESOLUTION_MS: u64 = 10_000;

/// The position of a batch among those of its producer in one queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProducerSequence {
    pub producer: u64,
    pub epoch: u16,
    pub first_sequence: u32,
    pub is_transactional: bool,
}

impl ProducerSequence {
    /// `None` if the batch has no producer id, or no valid epoch and sequence number.
    pub fn of(header: &BatchHeader) -> Option<Self> {
        sequence_of(header).ok().flatten()
    }

    /// The position of the batch that follows this one of `count` messages.
    #[must_use]
    pub fn after(self, count: u32) -> Self {
        Self { first_sequence: self.first_sequence.wrapping_add(count) & SEQUENCE_MASK, ..self }
    }
}

/// Why a batch was not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SequenceRefusal {
    #[error("the batch is out of order: the producer's next sequence number is {expected}")]
    OutOfOrder { expected: u32 },
    #[error("the producer is fenced: its producer id now has epoch {current}")]
    StaleEpoch { current: u16 },
    #[error("the batch is transactional, but its producer has no open transaction with this partition")]
    NotInTransaction,
    #[error("the batch is not transactional, but its producer has an open transaction")]
    TransactionOpen,
    #[error(
        "the broker group has reached the limit of {} offset ranges of open and aborted transactions; \
         shorten the retention of the topics with aborted transactions",
        TRANSACTION_RANGES_MAX
    )]
    TooManyRanges,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Store,
    Duplicate { offset: u64, stored_at: UnixMillis },
    Refused(SequenceRefusal),
}

/// Topic, queue and producer id.
type Key = (TopicId, u32, u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StoredBatch {
    first_sequence: u32,
    count: u32,
    offset: u64,
    pub(super) stored_at: UnixMillis,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Sequence {
    pub(super) epoch: u16,
    /// 0 for a producer without transactions. After a restore from a backup, the coordinator may assign an
    /// epoch a second time, and only this tells the two producers apart.
    incarnation: u64,
    /// Oldest first.
    pub(super) batches: VecDeque<StoredBatch>,
}

impl Sequence {
    fn next(&self) -> u32 {
        self.batches.back().map_or(0, |last| last.first_sequence.wrapping_add(last.count) & SEQUENCE_MASK)
    }

    pub(super) fn last(&self) -> u32 {
        self.next().wrapping_sub(1) & SEQUENCE_MASK
    }

    fn last_used(&self) -> u64 {
        self.batches.back().map_or(0, |last| last.stored_at.get() / AGE_RESOLUTION_MS)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Sequences {
    pub(super) table: BTreeMap<Key, Sequence>,
    /// Derived from `table`.
    by_last_use: BTreeSet<(u64, Key)>,
    /// The greatest producer id that was ever removed from the table.
    forgotten: u64,
}

encoded_fields!(ProducerSequence { producer, epoch, first_sequence, is_transactional });
encoded_fields!(StoredBatch { first_sequence, count, offset, stored_at });
encoded_fields!(Sequence { epoch, incarnation, batches });

in_map! { Sequence => Sequence, Batches.sequences.table, |batches, key, sequence| {
    batches.sequences.by_last_use.insert((sequence.last_used(), key));
    batches.sequences.table.insert(key, sequence);
} }
alone! { ForgottenProducer => u64, Batches.sequences.forgotten }

impl Batches {
    /// Decides about a batch of `count` messages. After `Store`, the caller must append it to the queue.
    pub(super) fn admit_batch(
        &mut self,
        kernel: &mut Kernel,
        topic: TopicId,
        queue: QueueId,
        of: ProducerSequence,
        count: u32,
    ) -> Admission {
        self.try_admit(kernel, (topic, queue.get(), of.producer), of, count)
            .unwrap_or_else(Admission::Refused)
    }

    fn try_admit(
        &mut self,
        kernel: &mut Kernel,
        key: Key,
        of: ProducerSequence,
        count: u32,
    ) -> Result<Admission, SequenceRefusal> {
        let incarnation = self.participant.incarnation(of)?;
        let sequences = &self.sequences;
        let expected = match sequences.table.get(&key) {
            Some(known) if (known.epoch, known.incarnation) == (of.epoch, incarnation) => {
                let is_same =
                    |batch: &&StoredBatch| (batch.first_sequence, batch.count) == (of.first_sequence, count);
                if let Some(&StoredBatch { offset, stored_at, .. }) = known.batches.iter().find(is_same) {
                    return Ok(Admission::Duplicate { offset, stored_at });
                }
                known.next()
            }
            // The coordinator decides about the epoch of a transactional producer.
            Some(known) if known.epoch > of.epoch && !of.is_transactional => {
                return Err(SequenceRefusal::StaleEpoch { current: known.epoch });
            }
            None if of.producer <= sequences.forgotten => of.first_sequence,
            Some(_) | None => 0,
        };
        self.participant.check_batch(of)?;
        if of.first_sequence != expected && !defects::is_active(Defect::SequenceGapAccepted) {
            return Err(SequenceRefusal::OutOfOrder { expected });
        }
        let (topic, queue, _) = key;
        let range = kernel.topics.get(&topic).and_then(|topic| topic.queues.get(queue as usize));
        let offset = range.map_or(0, |range| range.max);
        if of.is_transactional {
            self.note_transactional_batch(
                kernel,
                topic,
                queue,
                of.producer,
                offset..offset + u64::from(count),
            );
        }
        let stored_at = kernel.scalars.now;
        let batch = StoredBatch { first_sequence: of.first_sequence, count, offset, stored_at };
        self.remember_batch(kernel, key, of.epoch, incarnation, batch);
        self.expire_sequences(kernel);
        Ok(Admission::Store)
    }

    fn remember_batch(
        &mut self,
        kernel: &mut Kernel,
        key: Key,
        epoch: u16,
        incarnation: u64,
        batch: StoredBatch,
    ) {
        let Sequences { table, by_last_use, .. } = &mut self.sequences;
        let sequence = table.entry(key).or_default();
        let used_before = sequence.last_used();
        if (sequence.epoch, sequence.incarnation) != (epoch, incarnation) {
            *sequence = Sequence { epoch, incarnation, batches: VecDeque::new() };
        }
        let is_first = sequence.batches.is_empty();
        if sequence.batches.len() >= BATCHES_REMEMBERED {
            sequence.batches.pop_front();
        }
        sequence.batches.push_back(batch);
        if is_first || sequence.last_used() != used_before {
            by_last_use.remove(&(used_before, key));
            by_last_use.insert((sequence.last_used(), key));
        }
        kernel.dirty.insert(RecordKey::Sequence(key));
    }

    fn expire_sequences(&mut self, kernel: &mut Kernel) {
        let idle_since = kernel.scalars.now.get().saturating_sub(PRODUCER_IDLE_MS) / AGE_RESOLUTION_MS;
        for _ in 0..EXPIRED_PER_COMMAND_MAX {
            let Sequences { table, by_last_use, .. } = &self.sequences;
            match by_last_use.first() {
                Some(&(used, key)) if used < idle_since || table.len() > SEQUENCES_MAX => {
                    self.forget_sequence(kernel, key);
                }
                _ => return,
            }
        }
    }

    fn forget_sequence(&mut self, kernel: &mut Kernel, key: Key) {
        let sequences = &mut self.sequences;
        let Some(sequence) = sequences.table.remove(&key) else { return };
        sequences.by_last_use.remove(&(sequence.last_used(), key));
        sequences.forgotten = sequences.forgotten.max(key.2);
        kernel.dirty.extend([RecordKey::Sequence(key), RecordKey::ForgottenProducer(Alone)]);
    }

    pub(super) fn drop_sequences_of_topic(&mut self, kernel: &mut Kernel, topic: TopicId) {
        let of_topic = self.sequences.table.range((topic, 0, 0)..=(topic, u32::MAX, u64::MAX));
        for key in of_topic.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.forget_sequence(kernel, key);
        }
    }

    /// Only for an injected bug.
    pub(crate) fn forget_all_sequences(&mut self, kernel: &mut Kernel) {
        for key in self.sequences.table.keys().copied().collect::<Vec<_>>() {
            self.forget_sequence(kernel, key);
        }
    }
}

impl<S: HasBatches> State<S> {
    /// What apply would now decide about a batch of `count` messages: `true` for the next batch or a retry, and
    /// `false` for one that it would store only because the producer may have been forgotten.
    pub fn is_batch_in_order(
        &self,
        topic: TopicId,
        queue: QueueId,
        of: ProducerSequence,
        count: u32,
    ) -> Result<bool, SequenceRefusal> {
        let applied = self.applied_state();
        let (sequences, participant) = (&applied.batches().sequences, &applied.batches().participant);
        let incarnation = participant.incarnation(of)?;
        let expected = match sequences.table.get(&(topic, queue.get(), of.producer)) {
            Some(known) if (known.epoch, known.incarnation) == (of.epoch, incarnation) => {
                if known.batches.iter().any(|at| (at.first_sequence, at.count) == (of.first_sequence, count))
                {
                    return Ok(true);
                }
                known.next()
            }
            Some(known) if known.epoch > of.epoch && !of.is_transactional => {
                return Err(SequenceRefusal::StaleEpoch { current: known.epoch });
            }
            None if of.producer <= sequences.forgotten && of.first_sequence != 0 => {
                return participant.check_batch(of).map(|()| false);
            }
            Some(_) | None => 0,
        };
        participant.check_batch(of)?;
        if of.first_sequence == expected { Ok(true) } else { Err(SequenceRefusal::OutOfOrder { expected }) }
    }
}

impl Batches {
    pub(super) fn rewind_sequences(&mut self, kernel: &mut Kernel, rewind: Rewind) {
        let Sequences { table, by_last_use, .. } = &mut self.sequences;
        for (key, sequence) in table {
            if sequence.batches.back().is_some_and(|last| last.stored_at > rewind.to) {
                by_last_use.remove(&(sequence.last_used(), *key));
                sequence
                    .batches
                    .iter_mut()
                    .for_each(|batch| batch.stored_at = batch.stored_at.min(rewind.to));
                by_last_use.insert((sequence.last_used(), *key));
                kernel.dirty.insert(RecordKey::Sequence(*key));
            }
        }
    }
}

impl Sequences {
    pub(super) fn check_invariants(&self, kernel: &Kernel) -> Result<(), Inconsistency> {
        require(self.by_last_use.len() == self.table.len(), "ages of sequences", 0u32)?;
        kernel.require_topics("sequence of topic", self.table.keys().map(|key| key.0))
    }
}
