//! Batch records, and their idempotent and transactional producers (ADR 0065, ADR 0075).
//!
//! | Module | Contents |
//! |---|---|
//! | [`append`] | storing batches and markers |
//! | [`sequences`] | the last five batches of each producer in each queue |
//! | [`participant`] | open transactions, last stable offsets and aborted ranges |
//!
//! The [coordinator](crate::kafka::partition_groups::queries) of the transactions is in the home group.

pub(crate) mod append;
pub(crate) mod commands;
pub(crate) mod participant;
pub(crate) mod queries;
pub(crate) mod sequences;

use std::collections::BTreeSet;
use std::ops::Range;

use ledgermq_common::PhysicalOffset;

use self::participant::Participant;
use self::sequences::Sequences;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::feature::{DeletedMessages, Feature, OwedScan};
use crate::kernel::inconsistency::Inconsistency;
use crate::kernel::time::Rewind;
use crate::names::{ConsumerGroupId, TopicId};
use crate::routing::HasRouting;

/// A producer that has stored nothing for this long is forgotten by a broker group.
const PRODUCER_IDLE_MS: u64 = 24 * 60 * 60 * 1_000;
/// Expired entries that one command removes from a table, so that apply stays short.
pub(crate) const EXPIRED_PER_COMMAND_MAX: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Batches {
    sequences: Sequences,
    participant: Participant,
}

pub(crate) trait HasBatches: HasRouting {
    fn batches(&self) -> &Batches;
}

impl Feature for Batches {
    fn topic_deleted(&mut self, kernel: &mut Kernel, topic: TopicId) {
        self.drop_sequences_of_topic(kernel, topic);
        self.drop_ranges_of_topic(kernel, topic);
    }

    fn consumer_group_deleted(&mut self, _: &mut Kernel, _: ConsumerGroupId) {}

    fn consumer_groups_expired(&mut self, _: &mut Kernel, _: &BTreeSet<ConsumerGroupId>) {}

    fn queues_added(&mut self, _: &mut Kernel, _: TopicId, _: Range<u32>) {}

    fn messages_deleted(&mut self, kernel: &mut Kernel, deleted: &mut DeletedMessages, _: &mut Effects) {
        for (queue, offsets) in &deleted.queues {
            self.forget_aborted_below(kernel, deleted.topic, *queue, offsets.end);
        }
    }

    fn time_rewound(&mut self, kernel: &mut Kernel, rewind: Rewind, _: &mut Effects) {
        self.rewind_participations(kernel, rewind);
        self.rewind_sequences(kernel, rewind);
    }

    fn history_began(&mut self, _: &mut Kernel) {}

    fn owed_records(&mut self, _: &Kernel) -> Option<OwedScan> {
        None
    }

    fn oldest_reference(&self) -> Option<(PhysicalOffset, TopicId)> {
        None
    }

    fn check_references(&self, _: &Kernel) -> Result<(), Inconsistency> {
        Ok(())
    }

    fn check_invariants(&self, kernel: &Kernel) -> Result<(), Inconsistency> {
        self.sequences.check_invariants(kernel)?;
        self.participant.check_invariants(kernel)
    }
}
