//! Appending batch records and markers. Each costs one index entry, whatever its number of messages.
//!
//! | The batch | Result |
//! |---|---|
//! | has no producer id, and its identity is in the deduplication window | its first offset; nothing is stored |
//! | names an unknown topic or queue, or a generation that is not open | rejected |
//! | has a producer id | as its [sequence](super::kafka::producers) decides |
//! | otherwise | stored |

use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset};
use ledgermq_records::BatchHeader;

use super::Applied;
use super::apply::Effects;
use super::kafka::producers::sequences::{Admission, ProducerSequence};
use super::window::{WindowEntry, WindowKey};
use crate::answer::{Answer, BatchRefusal, Refusal, StoredAt};
use crate::command::{AppendBatches, BatchRecord, BatchSource};
use crate::consume_queue::{QueueKey, Span, SpanContent, SpanMarker};
use crate::defects::{self, Defect};
use crate::machine::BrokerState;
use crate::names::{Generation, TopicId};
use crate::records::RecordKey;

impl Applied {
    pub(super) fn append_batches(&mut self, command: &AppendBatches, effects: &mut Effects) -> Answer {
        let results = command.positioned().map(|(generation, record, record_at)| {
            let physical = PhysicalOffset(self.applying_at.get() + record_at);
            self.append_batch(generation, record, physical, effects)
        });
        Answer::BatchesAppended(results.collect())
    }

    fn append_batch(
        &mut self,
        generation: Generation,
        record: &BatchRecord,
        physical: PhysicalOffset,
        effects: &mut Effects,
    ) -> Result<StoredAt, BatchRefusal> {
        let BatchRecord { topic, queue, source, .. } = *record;
        let BatchSource::Sent { identity } = source else { return Err(Refusal::Malformed.into()) };
        let queues = self.topics.get(&topic).ok_or(Refusal::TopicUnknown)?.settings.queues;
        let sequence = sequence_of(record.batch.header())?;
        if sequence.is_none()
            && let Some(first) = self.batch_stored_before(topic, identity)
        {
            return Ok(first);
        }
        if self.generations.open(topic) != Some(generation) || self.has_handed_over_batch(topic, identity) {
            return Err(Refusal::GenerationEnded.into());
        }
        if queue.get() >= queues {
            return Err(Refusal::QueueUnknown.into());
        }
        match sequence.map(|sequence| self.admit_batch(topic, queue, sequence, record.count())) {
            Some(Admission::Duplicate { offset, stored_at }) => {
                return Ok(StoredAt { queue, offset: QueueOffset(offset), stored_at, repeated: true });
            }
            Some(Admission::Refused(refusal)) => return Err(BatchRefusal::Sequence(refusal)),
            Some(Admission::Store) | None => {}
        }
        let stored_at = self.scalars.now;
        let span = Span {
            first: 0,
            count: record.count(),
            physical,
            record_bytes: record.bytes() as u32,
            tag_code: record.tag_code.unwrap_or(0),
            stored_at,
            content: record.content_from(0),
        };
        let offset = self.append_span(topic, queue, span, effects).ok_or(Refusal::QueueUnknown)?;
        if sequence.is_none() {
            let key = WindowKey::of_batch(topic, identity).get();
            self.window.insert(WindowEntry { key, queue: queue.get(), offset, stored_at });
        }
        self.keys.add_batch(record, physical);
        Ok(StoredAt { queue, offset: QueueOffset(offset), stored_at, repeated: false })
    }

    /// Ends a producer's transaction in a queue. Returns the offset of the marker; `None` if the queue is gone.
    pub(crate) fn append_marker(
        &mut self,
        topic: TopicId,
        queue: QueueId,
        producer: u64,
        epoch: u16,
        is_commit: bool,
        effects: &mut Effects,
    ) -> Option<u64> {
        let content = SpanContent::Marker(SpanMarker { producer, epoch, is_commit });
        let (physical, stored_at) = (self.applying_at, self.scalars.now);
        let span = Span { first: 0, count: 1, physical, record_bytes: 0, tag_code: 0, stored_at, content };
        self.append_span(topic, queue, span, effects)
    }

    /// Gives the span the next offsets of the queue, and returns the first.
    fn append_span(
        &mut self,
        topic: TopicId,
        queue: QueueId,
        span: Span,
        effects: &mut Effects,
    ) -> Option<u64> {
        let range = self.topics.get_mut(&topic)?.queues.get_mut(queue.get() as usize)?;
        let first = range.max;
        range.max += u64::from(span.count);
        self.index.push_span(QueueKey::new(topic, queue), Span { first, ..span });
        self.dirty.insert(RecordKey::queues_of(topic, queue.get()));
        effects.arrived.insert((topic, queue));
        Some(first)
    }

    fn batch_stored_before(&self, topic: TopicId, identity: u128) -> Option<StoredAt> {
        let first = self.window.find(WindowKey::of_batch(topic, identity));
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

impl BrokerState {
    /// Where a batch without a producer id was stored, if the deduplication window remembers it.
    pub fn batch_stored_before(&self, topic: TopicId, identity: u128) -> Option<StoredAt> {
        self.applied_state().batch_stored_before(topic, identity)
    }

    /// Whether the deduplication window has a single message with this id.
    pub fn remembers_id(&self, topic: TopicId, id: &str) -> bool {
        self.applied_state().window.with_id(topic, id.as_bytes()).next().is_some()
    }
}
