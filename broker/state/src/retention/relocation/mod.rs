//! Compaction, and moving the messages of a queue out of old segments.
//!
//! | Module | Subject |
//! |---|---|
//! | [`plan`] | on the leader: which queues, and up to which offsets |
//! | [`pins`] | on the leader, from feature level 5 on: what leaves the oldest segments |
//! | [`waiting_retries`] | on the leader, from feature level 5 on: which retries are stored again |
//! | [`evacuation`] | on the leader, at the size limit: what the oldest segments hold, and what of it can move |
//! | [`sizes`] | on the leader: the bytes of a range of offsets |
//! | this one, [`filter`] | reading a queue in chunks, whole or compacted |
//! | [`jobs`], [`sealer`] | on every replica: the chunks become kept files |
//! | [`eviction`] | on the leader: the chunks become objects in a bucket |
//! | [`relocator`] | at feature level 3, on the leader: the chunks become log entries |

pub(crate) mod evacuation;
pub(crate) mod eviction;
mod filter;
mod jobs;
mod pins;
pub(crate) mod plan;
pub(crate) mod relocator;
pub(crate) mod sealer;
pub(crate) mod sizes;
mod waiting_retries;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ledgermq_common::{PhysicalOffset, QueueId};

use super::HasRetention;
use crate::index::consume_queue::span::{InBatch, Span, SpanContent};
use crate::kernel::state::State;
use crate::message::address::is_kept;
use crate::message::batch_record::{BatchRecord, BatchSource};
use crate::message::reference::DeadLetterRecord;
use crate::message::relocated::{Relocated, RelocatedPart};
use crate::names::TopicId;
use crate::storage::commands::seal::CopyRecord;
use crate::storage::kept::item::{ItemContent, KeptItem};
use crate::storage::kept::origins::Origins;
use crate::storage::reads::Isolation;

/// Spans that one step examines. A record that compaction packs has fewer.
const STEP_SPANS: usize = 16_384;
/// A step reads at most this many times the bytes of a command.
const READ_FACTOR: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RelocationLimits {
    /// Of one chunk; a single record may be larger.
    pub command_bytes: usize,
    /// A pass ends once it covers this many new keys.
    pub keys: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RelocationError {
    #[error("the record at log offset {at} cannot be read: {reason}")]
    Unreadable { at: PhysicalOffset, reason: String },
    #[error("the index has no entry for offset {offset}")]
    NotIndexed { offset: u64 },
}

type ReadLog<'a> = &'a dyn Fn(PhysicalOffset, u32) -> Result<Bytes, String>;

/// What remains of some consecutive offsets of a queue.
#[derive(Debug, Default)]
struct Chunk {
    items: Vec<KeptItem>,
    /// The end of those offsets.
    to: u64,
    /// Compaction has removed something.
    is_changed: bool,
    first_tombstone: Option<u64>,
    /// The last place in the log that was read for it.
    origin: PhysicalOffset,
}

impl Chunk {
    fn note_source(&mut self, span: &Span) {
        if !is_kept(span.physical) {
            self.origin = self.origin.max(span.physical);
        }
    }
}

/// What the parts of one step share.
struct Step<'a, S: HasRetention> {
    state: &'a State<S>,
    topic: TopicId,
    queue: QueueId,
    limits: RelocationLimits,
    log: ReadLog<'a>,
}

impl<S: HasRetention> Clone for Step<'_, S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S: HasRetention> Copy for Step<'_, S> {}

impl<S: HasRetention> Step<'_, S> {
    /// The first spans within `offsets`, and the offset up to which they are all. It never ends inside a record,
    /// and skips evicted offsets like expired ones.
    fn spans(self, offsets: Range<u64>, isolation: Isolation) -> Result<(Vec<Span>, u64), RelocationError> {
        let evicted_end = self.state.evicted_end(self.topic, self.queue);
        let (mut spans, mut at) = (Vec::new(), offsets.start.max(evicted_end.min(offsets.end)));
        while at < offsets.end && spans.len() < STEP_SPANS {
            let (more, next) = self.state.spans(self.topic, self.queue, at..offsets.end, 1_024, isolation);
            let has_expired = || {
                self.state.queue_bounds(self.topic, self.queue).is_some_and(|now| now.start >= offsets.end)
            };
            if next <= at && !has_expired() {
                return Err(RelocationError::NotIndexed { offset: at });
            }
            spans.extend(more);
            at = if next > at { next } else { offsets.end };
        }
        let last_record = by_record(&spans).next_back().map_or(0, <[Span]>::len);
        if at < offsets.end && last_record < spans.len() {
            at = spans[spans.len() - last_record].first;
            spans.truncate(spans.len() - last_record);
        }
        Ok((spans, at))
    }

    fn read<T, E: std::fmt::Display>(
        self,
        span: &Span,
        decode: impl FnOnce(&Bytes) -> Result<T, E>,
    ) -> Result<T, RelocationError> {
        let bytes =
            (self.log)(span.physical, span.record_bytes).map_err(|reason| unreadable(span, reason))?;
        decode(&bytes).map_err(|error| unreadable(span, error))
    }

    /// The first records of `offsets`, unchanged.
    fn copy(self, offsets: Range<u64>) -> Result<Chunk, RelocationError> {
        let (spans, to) = self.spans(offsets, Isolation::Uncommitted)?;
        let mut chunk = Chunk { to, ..Chunk::default() };
        let mut bytes = 0;
        for of_record in by_record(&spans) {
            let first = &of_record[0];
            if bytes > 0 && bytes + first.record_bytes as usize > self.limits.command_bytes {
                chunk.to = first.first;
                break;
            }
            let item = self.item(of_record)?;
            bytes += item.bytes();
            chunk.items.push(item);
            chunk.note_source(first);
        }
        Ok(chunk)
    }

    /// One record, unchanged.
    fn item(self, of_record: &[Span]) -> Result<KeptItem, RelocationError> {
        let first = &of_record[0];
        let record = match first.content {
            SpanContent::Single => {
                let record = self.read(first, |record| Ok::<_, String>(record.clone()))?;
                if DeadLetterRecord::is_one(&record) {
                    return self.reference(first, &record);
                }
                Relocated::single(self.topic, first, &record).map_err(|error| unreadable(first, error))?
            }
            SpanContent::Batch { .. } => whole_batch(of_record, self.read(first, BatchRecord::decode)?),
            SpanContent::Marker(marker) => {
                let marker = Relocated::Marker { offset: first.first, stored_at: first.stored_at, marker };
                return Ok(KeptItem::record(marker, Origins::default()));
            }
        };
        Ok(KeptItem::record(record, Arc::unwrap_or_clone(self.origins(first)?)))
    }

    /// A dead letter or a retry, with a copy of its one message.
    fn reference(self, span: &Span, record: &Bytes) -> Result<KeptItem, RelocationError> {
        let reference =
            DeadLetterRecord::decode_at(span.physical, record).map_err(|error| unreadable(span, error))?;
        let DeadLetterRecord { physical, record_bytes, in_batch, .. } = reference;
        let target = Span { physical, record_bytes, ..*span };
        let message = self.read(&target, |record| CopyRecord::of_message(record.clone(), in_batch))?.record;
        let message_origins = self.origins(&target)?.only(in_batch.map_or(0, |of| of.position));
        let reference = DeadLetterRecord {
            record_bytes: message.len() as u32,
            in_batch: in_batch.map(|in_batch| InBatch { position: 0, ..in_batch }),
            ..reference
        };
        let content = ItemContent::Reference { span: *span, reference, message, message_origins };
        Ok(KeptItem { content, origins: Arc::unwrap_or_clone(self.origins(span)?) })
    }

    fn origins(self, span: &Span) -> Result<Arc<Origins>, RelocationError> {
        let kept = self.state.kept_origins(span.physical).map_err(|error| unreadable(span, error))?;
        Ok(kept.unwrap_or_else(|| {
            let mut origins = Origins::at(span.physical);
            origins.committing_check = self.state.committing_check(span.physical);
            Arc::new(origins)
        }))
    }
}

/// Groups the spans by their records. No group is empty.
fn by_record(spans: &[Span]) -> impl DoubleEndedIterator<Item = &[Span]> {
    spans.chunk_by(|earlier, later| later.continues(earlier))
}

fn unreadable(span: &Span, reason: impl std::fmt::Display) -> RelocationError {
    RelocationError::Unreadable { at: span.physical, reason: reason.to_string() }
}

fn whole_batch(spans: &[Span], record: BatchRecord) -> Relocated {
    let source = BatchSource::Relocated { base_offset: record.base_offset(&spans[0]) };
    let parts = spans.iter().map(|span| RelocatedPart {
        first: span.first,
        count: span.count,
        position: span.position(),
        stored_at: span.stored_at,
    });
    Relocated::Batch { parts: parts.collect(), record: BatchRecord { source, ..record } }
}
