//! Measures queues, and plans the expiry that `retention.bytes` asks for.
//!
//! A leader divides each limited queue into steps of `segment.bytes`, from the lengths of its records, and reads each
//! index entry once. A step expires when the later ones reach the limit.

use std::collections::{BTreeMap, VecDeque};

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::topic_config::SEGMENT_BYTES;
use ledgermq_common::{QueueId, features};

use super::HasRetention;
use super::commands::ExpireMessages;
use super::plans::QUEUES_PER_ENTRY_MAX;
use crate::index::consume_queue::span::{Span, SpanContent};
use crate::kernel::commands::retention::ExpiryCause;
use crate::kernel::state::State;
use crate::names::TopicId;
use crate::storage::reads::Isolation;

/// Within the limit of one queue.
const STEPS_MAX: u64 = 1_024;
/// An estimate divides a queue into this many parts, and reads this many index entries at the start of each.
const SAMPLED_PARTS: u64 = 16;
const SAMPLED_SPANS: usize = 8;

/// What a leader has measured so far.
#[derive(Debug, Default)]
pub struct QueueSizes(BTreeMap<(TopicId, QueueId), Measured>);

/// The limit, the size of a step, and the progress of compaction. A queue is measured again when one changes.
type Conditions = (u64, u64, u64, Option<u64>);

#[derive(Debug, Default)]
struct Measured {
    conditions: Conditions,
    /// The end offset and the bytes of each step that stays.
    steps: VecDeque<(u64, u64)>,
    bytes: u64,
    expired_end: u64,
    /// The spans of a compacted batch share one record.
    last_span: Option<Span>,
}

impl<S: HasRetention> State<S> {
    /// The bytes of the records in each queue of a topic that has messages. Long queues are sampled.
    pub fn estimate_queue_bytes(&self, topic: TopicId) -> BTreeMap<QueueId, u64> {
        let estimate = |(queue, range): (QueueId, std::ops::Range<u64>)| {
            let evicted = self.evicted_sizes(topic, queue, range.start);
            let range = evicted.last().map_or(range.start, |(end, _)| *end)..range.end;
            let step = range.end.saturating_sub(range.start).div_ceil(SAMPLED_PARTS).max(1);
            let mut total: u128 = evicted.iter().map(|(_, bytes)| u128::from(*bytes)).sum();
            for start in range.clone().step_by(step as usize) {
                let end = range.end.min(start + step);
                let mut spans =
                    self.spans_within(topic, queue, start..end, Isolation::Uncommitted).peekable();
                // A batch counts in the part in which it begins.
                let continued = spans.next_if(|first| {
                    start > range.start && matches!(first.content, SpanContent::Batch { position: 1.., .. })
                });
                let (from, spans) = (continued.map_or(start, |span| span.end()), spans.take(SAMPLED_SPANS));
                let spans = Vec::from_iter(spans);
                let bytes: u128 = spans.iter().map(|span| u128::from(span.record_bytes)).sum();
                let read_to = spans.get(SAMPLED_SPANS - 1).map_or(end, |last| last.end());
                total += bytes * u128::from(end - from) / u128::from(read_to - from).max(1);
            }
            (queue, total as u64)
        };
        self.queues_with_messages(topic).into_iter().map(estimate).collect()
    }

    /// The topics with a `retention.bytes` that is active, or with one that is not.
    pub fn topics_with_retention_bytes(&self, is_active: bool) -> Vec<(TopicId, u64)> {
        if self.applied_state().kernel().configs.topics.is_empty() {
            return Vec::new();
        }
        self.select_topics(|applied, id, _| {
            Some((id, applied.kernel().configs.topics.get(&id)?.retention_bytes(is_active)?))
        })
    }

    pub fn queue_size_plan(
        &self,
        sizes: &mut QueueSizes,
        now: UnixMillis,
        default_retention_ms: u64,
    ) -> Vec<ExpireMessages> {
        if self.feature_level() < features::PARTITION_RETENTION {
            return Vec::new();
        }
        let (mut before, mut plans) = (std::mem::take(&mut sizes.0), Vec::new());
        for (topic, limit) in self.topics_with_retention_bytes(true) {
            let mut queues = Vec::new();
            for (queue, range) in self.queues_with_messages(topic) {
                let measured = self.measure(topic, queue, before.remove(&(topic, queue)));
                let Some(measured) = measured.filter(|it| it.conditions.0 == limit) else {
                    continue;
                };
                queues.extend((measured.expired_end > range.start).then_some((queue, measured.expired_end)));
                sizes.0.insert((topic, queue), measured);
            }
            let retention = self.topic_retention(topic, default_retention_ms);
            plans.extend(queues.chunks(QUEUES_PER_ENTRY_MAX).map(|queues| ExpireMessages {
                topic,
                stored_before: now,
                cause: ExpiryCause::QueueSize(limit),
                retention,
                queues: queues.to_vec(),
            }));
        }
        plans
    }

    fn size_conditions(&self, topic: TopicId, queue: QueueId) -> Option<Conditions> {
        let applied = self.applied_state();
        let (config, kept) = (
            applied.kernel().topic_config(topic),
            applied.storage().kept_files().queue((topic, queue.get())),
        );
        let limit = config.retention_bytes(true)?;
        let step = config.number::<u64>(&SEGMENT_BYTES)?.max(limit / STEPS_MAX);
        Some((
            limit,
            step,
            kept.map_or(0, |of| of.passes.clean_end()),
            kept.and_then(|of| of.first_tombstone),
        ))
    }

    /// Continues up to the last stable offset. `None` if the conditions have changed meanwhile.
    fn measure(&self, topic: TopicId, queue: QueueId, known: Option<Measured>) -> Option<Measured> {
        let (conditions @ (limit, step, ..), bounds) =
            (self.size_conditions(topic, queue)?, self.queue_bounds(topic, queue)?);
        let mut of = known
            .filter(|known| known.conditions == conditions)
            .unwrap_or_else(|| Measured { conditions, ..Measured::default() });
        let from = of.steps.back().map_or(0, |(end, _)| *end).max(bounds.start);
        let evicted = self.evicted_sizes(topic, queue, from);
        let local = evicted.last().map_or(from, |(end, _)| *end)..bounds.stable_end;
        let local = self.spans_within(topic, queue, local, Isolation::Uncommitted).map(|span| {
            let is_new = !of.last_span.replace(span).is_some_and(|last| span.continues(&last));
            (span.end(), if is_new { u64::from(span.record_bytes) } else { 0 })
        });
        for (end, bytes) in evicted.into_iter().chain(local) {
            match of.steps.back_mut() {
                Some(last) if last.1 < step || bytes == 0 => *last = (end, last.1 + bytes),
                _ => of.steps.push_back((end, bytes)),
            }
            of.bytes += bytes;
            while let Some(&(end, first)) = of.steps.front()
                && of.bytes - first >= limit.max(1)
            {
                (of.expired_end, of.bytes) = (end, of.bytes - first);
                of.steps.pop_front();
            }
        }
        (self.size_conditions(topic, queue)? == conditions).then_some(of)
    }
}
