//! Appending batch records and markers. Each costs one index entry, whatever its number of messages.
//!
//! | The batch | Result |
//! |---|---|
//! | has no producer id, and its identity is in the deduplication window | its first offset; nothing is stored |
//! | names an unknown topic or queue, or a generation that is not open | rejected |
//! | has a producer id | as its [sequence](crate::batches) decides |
//! | otherwise | stored |

use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset};
use ledgermq_records::BatchHeader;

use super::commands::AppendBatches;
use super::sequences::{Admission, ProducerSequence, SequenceRefusal};
use super::{Batches, HasBatches};
use crate::defects::{self, Defect};
use crate::encoding::record_keys::RecordKey;
use crate::index::consume_queue::QueueKey;
use crate::index::consume_queue::span::{Span, SpanContent, SpanMarker};
use crate::kernel::Kernel;
use crate::kernel::append::StoredAt;
use crate::kernel::effects::Effects;
use crate::kernel::refusal::Refusal;
use crate::kernel::state::State;
use crate::kernel::window::{WindowEntry, WindowKey};
use crate::message::batch_record::{BatchRecord, BatchSource};
use crate::names::{Generation, TopicId};
use crate::routing::Routing;

impl Batches {
    pub(crate) fn append_batches(
        &mut self,
        kernel: &mut Kernel,
        routing: &Routing,
        command: &AppendBatches,
        effects: &mut Effects,
    ) -> Vec<Result<StoredAt, BatchRefusal>> {
        let results = command.positioned().map(|(generation, record, record_at)| {
            let physical = PhysicalOffset(kernel.applying_at.get() + record_at);
            self.append_batch(kernel, routing, generation, record, physical, effects)
        });
        results.collect()
    }

    fn append_batch(
        &mut self,
        kernel: &mut Kernel,
        routing: &Routing,
        generation: Generation,
        record: &BatchRecord,
        physical: PhysicalOffset,
        effects: &mut Effects,
    ) -> Result<StoredAt, BatchRefusal> {
        let BatchRecord { topic, queue, source, .. } = *record;
        let BatchSource::Sent { identity } = source else { return Err(Refusal::Malformed.into()) };
        let queues = kernel.topics.get(&topic).ok_or(Refusal::TopicUnknown)?.settings.queues;
        let sequence = sequence_of(record.batch.header())?;
        if sequence.is_none()
            && let Some(first) = self.batch_stored_before(kernel, topic, identity)
        {
            return Ok(first);
        }
        if routing.open_generation_of(topic) != Some(generation)
            || routing.has_handed_over_batch(kernel, topic, identity)
        {
            return Err(Refusal::GenerationEnded.into());
        }
        if queue.get() >= queues {
            return Err(Refusal::QueueUnknown.into());
        }
        match sequence.map(|sequence| self.admit_batch(kernel, topic, queue, sequence, record.count())) {
            Some(Admission::Duplicate { offset, stored_at }) => {
                return Ok(StoredAt { queue, offset: QueueOffset(offset), stored_at, repeated: true });
            }
            Some(Admission::Refused(refusal)) => return Err(BatchRefusal::Sequence(refusal)),
            Some(Admission::Store) | None => {}
        }
        let stored_at = kernel.scalars.now;
        let span = Span {
            first: 0,
            count: record.count(),
            physical,
            record_bytes: record.bytes() as u32,
            tag_code: record.tag_code.unwrap_or(0),
            stored_at,
            content: record.content_from(0),
        };
        let offset = self.append_span(kernel, topic, queue, span, effects).ok_or(Refusal::QueueUnknown)?;
        if sequence.is_none() {
            let key = WindowKey::of_batch(topic, identity).get();
            kernel.window.insert(WindowEntry { key, queue: queue.get(), offset, stored_at });
        }
        kernel.keys.add_batch(record, physical);
        Ok(StoredAt { queue, offset: QueueOffset(offset), stored_at, repeated: false })
    }

    /// Ends a producer's transaction in a queue. Returns the offset of the marker; `None` if the queue is gone.
    pub(super) fn append_marker(
        &mut self,
        kernel: &mut Kernel,
        topic: TopicId,
        queue: QueueId,
        marker: SpanMarker,
        effects: &mut Effects,
    ) -> Option<u64> {
        let content = SpanContent::Marker(marker);
        let (physical, stored_at) = (kernel.applying_at, kernel.scalars.now);
        let span = Span { first: 0, count: 1, physical, record_bytes: 0, tag_code: 0, stored_at, content };
        self.append_span(kernel, topic, queue, span, effects)
    }

    /// Gives the span the next offsets of the queue, and returns the first.
    fn append_span(
        &mut self,
        kernel: &mut Kernel,
        topic: TopicId,
        queue: QueueId,
        span: Span,
        effects: &mut Effects,
    ) -> Option<u64> {
        let range = kernel.topics.get_mut(&topic)?.queues.get_mut(queue.get() as usize)?;
        let first = range.max;
        range.max += u64::from(span.count);
        kernel.index.push_span(QueueKey::new(topic, queue), Span { first, ..span });
        kernel.dirty.insert(RecordKey::queues_of(topic, queue.get()));
        effects.arrived.insert((topic, queue));
        Some(first)
    }

    fn batch_stored_before(&self, kernel: &Kernel, topic: TopicId, identity: u128) -> Option<StoredAt> {
        let first = kernel.window.find(WindowKey::of_batch(topic, identity));
        let WindowEntry { queue, offset, stored_at, .. } =
            first.filter(|_| !defects::is_active(Defect::BatchRecordTwice))?;
        Some(StoredAt { queue: QueueId(queue), offset: QueueOffset(offset), stored_at, repeated: true })
    }
}

pub(super) fn sequence_of(header: &BatchHeader) -> Result<Option<ProducerSequence>, Refusal> {
    let is_transactional = header.is_transactional;
    let Ok(producer) = u64::try_from(header.producer.id) else {
        return if is_transactional { Err(Refusal::Malformed) } else { Ok(None) };
    };
    match (u16::try_from(header.producer.epoch), u32::try_from(header.producer.base_sequence)) {
        (Ok(epoch), Ok(first_sequence)) => {
            Ok(Some(ProducerSequence { producer, epoch, first_sequence, is_transactional }))
        }
        _ => Err(Refusal::Malformed),
    }
}

impl<S: HasBatches> State<S> {
    /// Where a batch without a producer id was stored, if the deduplication window remembers it.
    pub fn batch_stored_before(&self, topic: TopicId, identity: u128) -> Option<StoredAt> {
        let applied = self.applied_state();
        applied.batches().batch_stored_before(applied.kernel(), topic, identity)
    }

    /// Whether the deduplication window has a single message with this id.
    pub fn remembers_id(&self, topic: TopicId, id: &str) -> bool {
        self.applied_state().kernel().window.with_id(topic, id.as_bytes()).next().is_some()
    }
}

/// Why a batch record was not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchRefusal {
    Refused(Refusal),
    Sequence(SequenceRefusal),
}

impl From<Refusal> for BatchRefusal {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}
