//! Idempotent and transactional producers of record batches (ADR 0075).
//!
//! | Module | Kept by | Contents |
//! |---|---|---|
//! | [`coordinator`] | the home group | producer ids, transactional ids, and their current transactions |
//! | [`sequences`] | every broker group | the last five batches of each producer in each queue |
//! | [`participant`] | every broker group | open transactions, last stable offsets and aborted ranges |
//! | [`queries`] | | what the leader reads |
//!
//! A transaction takes these log entries. Each may be repeated, and each after the first names the transaction's
//! serial number, so that a late copy cannot affect the producer's next transaction.
//!
//! 1. `ExtendTransaction` in the home records a participant.
//! 2. `BeginTransaction` in that participant lets it store the producer's batches.
//! 3. `DecideTransaction`, `EndEpoch`, `TimeOutTransaction` or `InitProducer` in the home records the outcome.
//! 4. `WriteMarkers` in each participant appends a marker to every queue that has a batch of the transaction.
//! 5. `CompleteTransaction` in the home commits the transaction's consumer offsets, and allows the next one.

pub(crate) mod coordinator;
pub(crate) mod participant;
pub(crate) mod queries;
pub(crate) mod sequences;

use crate::applied::Applied;
use crate::applied::rewind::Rewind;
use crate::names::TopicId;

/// A producer that has stored nothing for this long is forgotten by a broker group.
const PRODUCER_IDLE_MS: u64 = 24 * 60 * 60 * 1_000;
/// Expired entries that one command removes from a table, so that apply stays short.
const EXPIRED_PER_COMMAND_MAX: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Producers {
    coordinator: coordinator::Coordinator,
    sequences: sequences::Sequences,
    participant: participant::Participant,
}

impl Applied {
    pub(in crate::applied) fn rewind_producers(&mut self, rewind: Rewind) {
        self.rewind_transactional_ids(rewind);
        self.rewind_participations(rewind);
        self.rewind_sequences(rewind);
    }

    pub(in crate::applied) fn drop_producers_of_topic(&mut self, topic: TopicId) {
        self.drop_sequences_of_topic(topic);
        self.drop_ranges_of_topic(topic);
    }
}
