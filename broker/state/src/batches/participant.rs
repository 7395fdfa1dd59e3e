//! A broker group's part in transactions: which are open, and which offsets they have aborted.
//!
//! Invariants:
//! - A transactional batch is stored only between `BeginTransaction` and `WriteMarkers` of one serial number, so
//!   every such batch is followed by a marker in its queue.
//! - The serial number of a producer only grows. A step that names an earlier one has no effect.
//! - An aborted range is remembered until retention or compaction has removed its batches.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use ledgermq_common::QueueId;
use ledgermq_common::clock::UnixMillis;

use super::commands::{BeginTransaction, Marker, ProducerEpoch};
use super::sequences::{ProducerSequence, SequenceRefusal};
use super::{Batches, EXPIRED_PER_COMMAND_MAX, PRODUCER_IDLE_MS};
use crate::defects::{self, Defect};
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::in_map;
use crate::encoding::record_keys::RecordKey;
use crate::index::consume_queue::span::SpanMarker;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::inconsistency::{Inconsistency, require};
use crate::kernel::time::Rewind;
use crate::kernel::topics::QueueRange;
use crate::names::TopicId;

/// Runs of consecutive offsets in open and aborted transactions of one broker group; about 50 bytes each.
pub(super) const TRANSACTION_RANGES_MAX: usize = 4_000_000;
/// Producers whose last transaction is remembered; about 150 bytes each.
const IDLE_PRODUCERS_MAX: usize = 250_000;

/// Topic, queue and offset.
type Position = (TopicId, u32, u64);
/// The start and end of runs of offsets, in ascending order.
type Ranges = Vec<(u64, u64)>;

/// What a step of a transaction did in a participant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParticipantOutcome {
    /// The step is done, now or earlier.
    Done,
    /// An earlier transaction of the producer is still open here, although the coordinator has completed it.
    /// That takes a restore from a backup or a very late `BeginTransaction`. These markers abort it.
    Orphan(Marker),
}

/// The current or last transaction of a producer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Participation {
    pub(super) epoch: u16,
    incarnation: u64,
    pub(super) serial: u64,
    pub(super) is_open: bool,
    /// The timeout of an open transaction, or the end of another one.
    pub(super) ends: UnixMillis,
    pub(super) queues: BTreeMap<(TopicId, u32), Ranges>,
}

impl Participation {
    pub(super) fn abort(&self, producer: u64) -> Marker {
        Marker {
            producer: ProducerEpoch { producer, epoch: self.epoch },
            serial: self.serial,
            is_commit: false,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Participant {
    pub(super) producers: BTreeMap<u64, Arc<Participation>>,
    /// The start of each aborted range, by its end.
    aborted: BTreeMap<Position, u64>,

    // The rest is derived.
    /// The producers with an open transaction, by its timeout.
    pub(super) open: BTreeSet<(UnixMillis, u64)>,
    /// The other producers, by the end of their last transaction.
    idle: BTreeSet<(UnixMillis, u64)>,
    /// The first offset of each open transaction in each queue.
    first_offsets: BTreeSet<Position>,
    open_ranges: usize,
}

encoded_fields!(Participation { epoch, incarnation, serial, is_open, ends, queues });

in_map! { Participation => Arc<Participation>, Batches.participant.producers, |batches, producer, of| {
    batches.participant.insert(producer, of);
} }
in_map! { AbortedRange => u64, Batches.participant.aborted }

impl Participant {
    /// Returns the incarnation of a batch's producer, unless the producer is fenced.
    pub(super) fn incarnation(&self, of: ProducerSequence) -> Result<u64, SequenceRefusal> {
        match self.producers.get(&of.producer) {
            Some(known) if known.epoch > of.epoch => {
                Err(SequenceRefusal::StaleEpoch { current: known.epoch })
            }
            Some(known) if of.is_transactional => Ok(known.incarnation),
            _ => Ok(0),
        }
    }

    /// Checks that a new batch is transactional exactly if its producer has an open transaction.
    pub(super) fn check_batch(&self, of: ProducerSequence) -> Result<(), SequenceRefusal> {
        let open = self.producers.get(&of.producer).filter(|known| known.is_open);
        match (open, of.is_transactional) {
            (None, false) => Ok(()),
            (Some(_), false) => Err(SequenceRefusal::TransactionOpen),
            (Some(open), true) if open.epoch == of.epoch => {
                let is_full = self.open_ranges + self.aborted.len() >= TRANSACTION_RANGES_MAX;
                if is_full { Err(SequenceRefusal::TooManyRanges) } else { Ok(()) }
            }
            (_, true) => Err(SequenceRefusal::NotInTransaction),
        }
    }

    fn first_open_offset(&self, topic: TopicId, queue: u32) -> Option<u64> {
        self.first_offsets.range((topic, queue, 0)..=(topic, queue, u64::MAX)).next().map(|first| first.2)
    }

    fn insert(&mut self, producer: u64, of: Arc<Participation>) {
        if of.is_open { &mut self.open } else { &mut self.idle }.insert((of.ends, producer));
        for (&(topic, queue), ranges) in &of.queues {
            self.first_offsets.extend(ranges.first().map(|&(start, _)| (topic, queue, start)));
            self.open_ranges += ranges.len();
        }
        self.producers.insert(producer, of);
    }

    fn remove(&mut self, producer: u64) -> Option<Participation> {
        let of = self.producers.remove(&producer)?;
        if of.is_open { &mut self.open } else { &mut self.idle }.remove(&(of.ends, producer));
        for (&(topic, queue), ranges) in &of.queues {
            if let Some(&(start, _)) = ranges.first() {
                self.first_offsets.remove(&(topic, queue, start));
            }
            self.open_ranges -= ranges.len();
        }
        Some(Arc::unwrap_or_clone(of))
    }
}

impl Batches {
    pub(crate) fn begin_transaction(
        &mut self,
        kernel: &mut Kernel,
        command: BeginTransaction,
    ) -> ParticipantOutcome {
        let BeginTransaction { producer: ProducerEpoch { producer, epoch }, serial, incarnation, timeout_ms } =
            command;
        match self.participant.producers.get(&producer) {
            Some(known) if known.serial >= serial => return ParticipantOutcome::Done,
            Some(known) if known.is_open => return ParticipantOutcome::Orphan(known.abort(producer)),
            _ => {}
        }
        let ends = kernel.scalars.now.saturating_add_ms(timeout_ms.into());
        let open = Participation { epoch, incarnation, serial, is_open: true, ends, queues: BTreeMap::new() };
        self.set_participation(kernel, producer, open);
        ParticipantOutcome::Done
    }

    pub(super) fn note_transactional_batch(
        &mut self,
        kernel: &mut Kernel,
        topic: TopicId,
        queue: u32,
        producer: u64,
        offsets: Range<u64>,
    ) {
        let participant = &mut self.participant;
        let Some(open) = participant.producers.get_mut(&producer) else { return };
        let ranges = Arc::make_mut(open).queues.entry((topic, queue)).or_default();
        if ranges.is_empty() {
            participant.first_offsets.insert((topic, queue, offsets.start));
        }
        match ranges.last_mut() {
            Some((_, end)) if *end == offsets.start => *end = offsets.end,
            _ => {
                ranges.push((offsets.start, offsets.end));
                participant.open_ranges += 1;
            }
        }
        kernel.dirty.insert(RecordKey::Participation(producer));
    }

    pub(crate) fn write_markers(
        &mut self,
        kernel: &mut Kernel,
        marker: Marker,
        effects: &mut Effects,
    ) -> ParticipantOutcome {
        let Marker { producer: ProducerEpoch { producer, epoch }, serial, is_commit } = marker;
        match self.participant.producers.get(&producer) {
            Some(known) if known.serial > serial || (known.serial == serial && !known.is_open) => {
                return ParticipantOutcome::Done;
            }
            Some(known) if known.serial < serial && known.is_open => {
                return ParticipantOutcome::Orphan(known.abort(producer));
            }
            // The serial number is recorded even if the transaction never began here, because it still might.
            _ => {}
        }
        let Participation { incarnation, queues, .. } = self.participant.remove(producer).unwrap_or_default();
        for ((topic, queue), ranges) in queues {
            self.append_marker(
                kernel,
                topic,
                QueueId(queue),
                SpanMarker { producer, epoch, is_commit },
                effects,
            );
            if is_commit || defects::is_active(Defect::AbortForgotten) {
                continue;
            }
            for (start, end) in ranges {
                self.participant.aborted.insert((topic, queue, end), start);
                kernel.dirty.insert(RecordKey::AbortedRange((topic, queue, end)));
            }
        }
        let (ends, queues) = (kernel.scalars.now, BTreeMap::new());
        self.set_participation(
            kernel,
            producer,
            Participation { epoch, incarnation, serial, is_open: false, ends, queues },
        );
        ParticipantOutcome::Done
    }

    fn set_participation(&mut self, kernel: &mut Kernel, producer: u64, of: Participation) {
        let participant = &mut self.participant;
        participant.remove(producer);
        participant.insert(producer, Arc::new(of));
        kernel.dirty.insert(RecordKey::Participation(producer));
        for _ in 0..EXPIRED_PER_COMMAND_MAX {
            let Some(&(ended, oldest)) = participant.idle.first() else { return };
            let is_expired = kernel.scalars.now.saturating_ms_since(ended) > PRODUCER_IDLE_MS;
            if !is_expired && participant.idle.len() <= IDLE_PRODUCERS_MAX {
                return;
            }
            participant.remove(oldest);
            kernel.dirty.insert(RecordKey::Participation(oldest));
        }
    }

    /// The last stable offset of a queue with this range: every transaction below it has ended.
    pub(crate) fn stable_end(&self, topic: TopicId, queue: u32, range: QueueRange) -> u64 {
        let participant = &self.participant;
        if participant.first_offsets.is_empty() || defects::is_active(Defect::OpenTransactionVisible) {
            return range.max;
        }
        participant
            .first_open_offset(topic, queue)
            .map_or(range.max, |first| first.max(range.min).min(range.max))
    }

    /// Whether an open transaction has written this offset.
    pub(crate) fn is_uncommitted(&self, topic: TopicId, queue: u32, offset: u64) -> bool {
        let participant = &self.participant;
        let mut open = participant
            .open
            .iter()
            .filter_map(|(_, producer)| participant.producers.get(producer)?.queues.get(&(topic, queue)));
        open.any(|ranges| {
            ranges
                .get(ranges.partition_point(|(_, end)| *end <= offset))
                .is_some_and(|(start, _)| *start <= offset)
        })
    }

    /// The aborted ranges that end after `from`, in ascending order.
    pub(crate) fn aborted_after(
        &self,
        topic: TopicId,
        queue: u32,
        from: u64,
    ) -> impl Iterator<Item = Range<u64>> {
        let aborted = &self.participant.aborted;
        let ending_later = aborted.range((topic, queue, from.saturating_add(1))..=(topic, queue, u64::MAX));
        ending_later.map(|(&(_, _, end), &start)| start..end)
    }

    /// Forgets the aborted ranges that lie wholly below `offset`.
    pub(crate) fn forget_aborted_below(
        &mut self,
        kernel: &mut Kernel,
        topic: TopicId,
        queue: u32,
        offset: u64,
    ) {
        self.forget_aborted(kernel, (topic, queue, 0)..=(topic, queue, offset));
    }

    fn forget_aborted(&mut self, kernel: &mut Kernel, ends: RangeInclusive<Position>) {
        let aborted = &mut self.participant.aborted;
        while let Some((&end, _)) = aborted.range(ends.clone()).next() {
            aborted.remove(&end);
            kernel.dirty.insert(RecordKey::AbortedRange(end));
        }
    }

    pub(super) fn drop_ranges_of_topic(&mut self, kernel: &mut Kernel, topic: TopicId) {
        self.forget_aborted(kernel, (topic, 0, 0)..=(topic, u32::MAX, u64::MAX));
        let participant = &mut self.participant;
        if participant.first_offsets.range((topic, 0, 0)..=(topic, u32::MAX, u64::MAX)).next().is_none() {
            return;
        }
        for producer in participant.open.iter().map(|&(_, producer)| producer).collect::<Vec<_>>() {
            let Some(mut open) = participant.remove(producer) else { continue };
            open.queues.retain(|&(of, _), _| of != topic);
            participant.insert(producer, Arc::new(open));
            kernel.dirty.insert(RecordKey::Participation(producer));
        }
    }

    pub(super) fn rewind_participations(&mut self, kernel: &mut Kernel, rewind: Rewind) {
        let participant = &mut self.participant;
        let ahead = participant.producers.iter().filter(|(_, of)| of.ends > rewind.to);
        for producer in Vec::from_iter(ahead.map(|(producer, _)| *producer)) {
            let Some(mut of) = participant.remove(producer) else { continue };
            of.ends = if of.is_open { rewind.deadline(of.ends) } else { rewind.to };
            participant.insert(producer, Arc::new(of));
            kernel.dirty.insert(RecordKey::Participation(producer));
        }
    }

    /// The markers that abort the transactions which are still open `grace_ms` after their timeout.
    pub(crate) fn overdue_transactions(
        &self,
        now: UnixMillis,
        grace_ms: u64,
    ) -> impl Iterator<Item = Marker> {
        let participant = &self.participant;
        let timed_out = participant.open.range(..=(now, u64::MAX));
        let overdue = timed_out.take_while(move |(ends, _)| now.saturating_ms_since(*ends) >= grace_ms);
        overdue.filter_map(|&(_, producer)| Some(participant.producers.get(&producer)?.abort(producer)))
    }
}

impl Participant {
    pub(super) fn check_invariants(&self, kernel: &Kernel) -> Result<(), Inconsistency> {
        require(self.open.len() + self.idle.len() == self.producers.len(), "ends of participations", 0u32)?;
        let ranges = || self.producers.values().flat_map(|of| of.queues.values());
        require(ranges().count() == self.first_offsets.len(), "last stable offsets", 0u32)?;
        require(ranges().map(Vec::len).sum::<usize>() == self.open_ranges, "ranges of transactions", 0u32)?;
        kernel.require_topics(
            "transaction in topic",
            self.first_offsets.iter().chain(self.aborted.keys()).map(|at| at.0),
        )
    }
}
