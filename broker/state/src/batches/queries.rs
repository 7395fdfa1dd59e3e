//! Queries of the producers that write to this broker group.

use ledgermq_common::QueueId;
use ledgermq_common::clock::UnixMillis;

use super::HasBatches;
use super::commands::{BeginTransaction, Marker, ProducerEpoch};
use crate::kernel::state::State;
use crate::names::TopicId;

/// A producer that has written to a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ActiveProducer {
    pub producer: ProducerEpoch,
    pub last_sequence: u32,
    pub last_stored_at: UnixMillis,
    /// The first offset of its open transaction in the queue.
    pub transaction_start: Option<u64>,
}

impl<S: HasBatches> State<S> {
    /// Whether this participant has applied the command or a later step, so that it would have no effect.
    pub fn has_begun_transaction(&self, command: &BeginTransaction) -> bool {
        let applied = self.applied_state();
        let known = applied.batches().participant.producers.get(&command.producer.producer);
        known.is_some_and(|known| known.serial >= command.serial)
    }

    /// Whether the transaction that these markers would end is open in this participant.
    pub fn is_transaction_open(&self, marker: Marker) -> bool {
        let applied = self.applied_state();
        let known = applied.batches().participant.producers.get(&marker.producer.producer);
        known.is_some_and(|known| known.is_open && known.serial == marker.serial)
    }

    /// The first `max` producers of a queue, by producer id.
    pub fn active_producers(&self, topic: TopicId, queue: QueueId, max: usize) -> Vec<ActiveProducer> {
        let (applied, queue) = (self.applied_state(), queue.get());
        let of_queue = applied.batches().sequences.table.range((topic, queue, 0)..=(topic, queue, u64::MAX));
        let active = of_queue.take(max).map(|(&(_, _, producer), sequence)| {
            let participation = applied.batches().participant.producers.get(&producer);
            let ranges = participation.and_then(|of| of.queues.get(&(topic, queue)));
            ActiveProducer {
                producer: ProducerEpoch { producer, epoch: sequence.epoch },
                last_sequence: sequence.last(),
                last_stored_at: sequence.batches.back().map_or(UnixMillis(0), |last| last.stored_at),
                transaction_start: ranges.and_then(|ranges| ranges.first()).map(|&(start, _)| start),
            }
        });
        active.collect()
    }
}
