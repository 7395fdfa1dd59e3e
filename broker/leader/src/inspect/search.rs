//! One step of a search in bodies, and the count of the messages in a range of time.
//!
//! A step reads what a consumer would get, queue by queue, and keeps nothing for the next step. It holds one record at
//! a time, and opens batches without the cache, which is for consumers. It returns a body that needs a schema whole,
//! for the node that got the call to decode.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use ledgermq_admin::{Compared, MATCH_BODY_BYTES, Pattern, needs_schema};
use ledgermq_common::QueueId;
use ledgermq_common::body::{CONTENT_BYTES_MAX, content};
use ledgermq_common::clock::UnixMillis;
use ledgermq_edge::request::{Refused, topic_not_found};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::queried_message::Origin;
use ledgermq_proto::admin::searched_step::Candidate;
use ledgermq_state::{IndexEntry, Isolation, OpenedBatch, Span, SpanContent, StoredMessage, TopicView};
use prost::Message as _;
use tokio::time::Instant;

use crate::kernel::Kernel;
use crate::kernel::bucket::misses;
use crate::kernel::records::{origin_of, read_batch, read_record};
use crate::messages::message_query::holds_references;

/// A step ends after the record during which this time has passed.
const STEP: Duration = Duration::from_millis(250);
const SPANS_PER_READ: usize = 256;
/// A step ends when its matches are larger.
const MATCHES_BYTES_MAX: usize = 1024 * 1024;
/// It also ends when the messages that need a schema are larger. Decoding them takes about as long as a step.
const UNDECODED_BYTES_MAX: usize = 512 * 1024;
const EXPIRED: &str = "it expired during the search";

pub(super) fn count(
    kernel: &Kernel,
    request: &wire::ShowMessageCountRequest,
) -> Result<wire::MessageCount, Refused> {
    let topic = kernel.state.topic(&request.topic).ok_or_else(|| topic_not_found(&request.topic))?;
    let to_ms = if request.to_ms == 0 { kernel.now().get() + 1 } else { request.to_ms };
    let ranges =
        queues(kernel, &topic, 0).map(|queue| offsets(kernel, &topic, queue, request.from_ms..to_ms));
    Ok(wire::MessageCount { messages: ranges.map(|range| range.end - range.start).sum(), to_ms })
}

pub(super) fn scan(
    kernel: &Kernel,
    request: &wire::ScanBodies,
    schemas: &wire::SchemaSources,
) -> Result<wire::SearchedStep, Refused> {
    let topic = kernel.state.topic(&request.topic).ok_or_else(|| topic_not_found(&request.topic))?;
    let mut step = Step {
        kernel,
        topic: &topic,
        pattern: Pattern::new(&request.text, &request.field),
        schemas,
        ends: Instant::now() + STEP,
        // A Deny rule may hide a retry or a dead letter, and then the cursor must not tell that it matched.
        messages_left: request.max_searched.min(if holds_references(&topic) {
            request.max
        } else {
            u32::MAX
        }),
        matches_left: request.max,
        matches_bytes: 0,
        undecoded_bytes: 0,
        queue: QueueId(request.queue),
        queue_start: 0,
        candidates: Vec::new(),
        result: wire::ScannedBodies::default(),
    };
    for queue in queues(kernel, &topic, request.queue) {
        let Range { mut start, end } = offsets(kernel, &topic, queue, request.from_ms..request.to_ms);
        if misses::any() {
            break;
        }
        if queue.get() == request.queue {
            start = request.offset.clamp(start, end);
        }
        (step.queue, step.queue_start) = (queue, start);
        let is_late = queue.get() != request.queue && step.is_over();
        let stopped = if is_late { Some(start) } else { step.read_queue(start..end) };
        step.result.searched += stopped.unwrap_or(end) - start;
        if let Some(offset) = stopped {
            step.result.next = Some(step.place(offset));
            break;
        }
    }
    Ok(wire::SearchedStep { scanned: Some(step.result), candidates: step.candidates })
}

/// The queues of a topic from `first` on, followed by those of its lite topics.
pub(super) fn queues<'a>(
    kernel: &'a Kernel,
    topic: &'a TopicView,
    first: u32,
) -> impl Iterator<Item = QueueId> + 'a {
    let at_or_after = move |queue: u32| match queue < topic.settings.queues {
        true => Some(QueueId(queue)),
        false => kernel.state.lite_topics(topic.id, QueueId(queue), 1).0.first().map(|lite| lite.queue),
    };
    std::iter::successors(at_or_after(first), move |queue| at_or_after(queue.get().checked_add(1)?))
}

fn offsets(kernel: &Kernel, topic: &TopicView, queue: QueueId, stored_ms: Range<u64>) -> Range<u64> {
    let at = |ms| kernel.state.offset_at(topic.id, queue, UnixMillis(ms)).map_or(0, |offset| offset.get());
    let start = at(stored_ms.start);
    start..at(stored_ms.end).max(start)
}

struct Step<'a> {
    kernel: &'a Kernel,
    topic: &'a TopicView,
    pattern: Pattern,
    schemas: &'a wire::SchemaSources,
    ends: Instant,
    messages_left: u32,
    matches_left: u32,
    matches_bytes: usize,
    undecoded_bytes: usize,
    queue: QueueId,
    /// The offset at which the step began to read `queue`.
    queue_start: u64,
    candidates: Vec<Candidate>,
    result: wire::ScannedBodies,
}

/// The message is present if it matches, or if its body needs a schema.
type Examined = (Option<StoredMessage>, Compared);

impl Step<'_> {
    fn is_full(&self) -> bool {
        self.messages_left == 0
            || self.matches_left == 0
            || self.matches_bytes >= MATCHES_BYTES_MAX
            || self.undecoded_bytes >= UNDECODED_BYTES_MAX
    }

    fn is_over(&self) -> bool {
        self.is_full() || Instant::now() >= self.ends
    }

    fn place(&self, offset: u64) -> wire::Place {
        wire::Place { group: self.kernel.name.to_string(), queue: self.queue.get(), offset }
    }

    /// Returns the offset at which the step is over, unless that is the end of `offsets`.
    fn read_queue(&mut self, offsets: Range<u64>) -> Option<u64> {
        let (state, Range { start: mut at, end }) = (&self.kernel.state, offsets);
        let stable_end = state.queue_bounds(self.topic.id, self.queue)?.stable_end.clamp(at, end);
        while at < stable_end {
            let (spans, next) =
                state.spans(self.topic.id, self.queue, at..stable_end, SPANS_PER_READ, Isolation::Committed);
            if next <= at {
                break;
            }
            for span in spans {
                if !state.is_ready(span.physical, span.record_bytes) {
                    // The next step finds what is being downloaded. Without any progress, the executor waits for it.
                    if self.result.first.is_some() {
                        drop(misses::take());
                    }
                    return Some(span.first);
                }
                let reached = self.read_span(span);
                if self.is_over() && reached < end {
                    return Some(reached);
                }
            }
            at = next;
            if self.is_over() && at < end {
                return Some(at);
            }
        }
        if stable_end < end {
            self.unread(
                stable_end,
                end - stable_end,
                "a transaction is open; search again when it has ended",
            );
        }
        None
    }

    /// Returns the offset after the last message that it has read.
    fn read_span(&mut self, span: Span) -> u64 {
        let batch = matches!(span.content, SpanContent::Batch { .. }).then(|| self.open(&span));
        for (offset, entry) in span.entries() {
            if self.is_full() {
                return offset;
            }
            self.messages_left -= 1;
            if self.result.first.is_none() {
                self.result.first = Some(self.place(offset));
            }
            let found = match &batch {
                Some(Ok(batch)) => self.find_in_batch(batch, offset, entry),
                Some(Err(reason)) => Err(reason.clone()),
                None => self.find_single(entry),
            };
            match found {
                Ok((stored, Compared { excerpt, problem })) => {
                    // Where a Deny rule may hide the message, the count must not tell that it matched.
                    let problem = problem.filter(|_| excerpt.is_none() || holds_references(self.topic));
                    if let Some(stored) = stored {
                        self.push(stored, excerpt, offset, entry);
                    }
                    if let Some(problem) = problem {
                        self.unread(offset, 1, problem);
                    }
                }
                Err(reason) => self.unread(offset, 1, &reason),
            }
        }
        span.end()
    }

    fn open(&self, span: &Span) -> Result<OpenedBatch, String> {
        let record =
            read_batch(self.kernel, span.physical, span.record_bytes).map_err(|error| error.message)?;
        record.ok_or(EXPIRED)?.open().map_err(|error| error.to_string())
    }

    fn find_in_batch(&self, batch: &OpenedBatch, offset: u64, entry: IndexEntry) -> Result<Examined, String> {
        let position = entry.in_batch.map_or(0, |in_batch| in_batch.position);
        let record = batch.record(position).ok_or("its batch has too few messages")?;
        let (is_candidate, compared) = self.examine(&self.topic.name, record.value.unwrap_or_default());
        if !is_candidate {
            return Ok((None, compared));
        }
        let group = self.kernel.state.group_of_place(self.kernel.id, batch.topic, batch.queue, offset);
        Ok((batch.message(position, group, offset, entry.stored_at), compared))
    }

    /// The message has its decompressed body.
    fn find_single(&self, entry: IndexEntry) -> Result<Examined, String> {
        let stored = read_record(self.kernel, entry).map_err(|error| error.message)?.ok_or(EXPIRED)?;
        let body = content(&stored.body, stored.body_encoding).ok_or_else(|| {
            format!("the compressed body is damaged, or holds more than {CONTENT_BYTES_MAX} bytes")
        })?;
        let topic = stored.dead_letter.as_ref().map_or(&self.topic.name, |from| &from.topic_name);
        let (is_candidate, compared) = self.examine(topic, &body);
        Ok((is_candidate.then_some(StoredMessage { body, ..stored }), compared))
    }

    /// The flag says whether the message is a candidate. `topic` is the one that it was sent to.
    fn examine(&self, topic: &str, body: &[u8]) -> (bool, Compared) {
        if needs_schema(self.schemas, topic, body) {
            return (true, Compared::default());
        }
        let compared = self.pattern.compare(body);
        (compared.excerpt.is_some(), compared)
    }

    fn push(
        &mut self,
        stored: StoredMessage,
        excerpt: Option<wire::Excerpt>,
        offset: u64,
        entry: IndexEntry,
    ) {
        let body_bytes_max = if excerpt.is_some() { MATCH_BODY_BYTES } else { usize::MAX };
        let message = wire::QueriedMessage {
            group: self.kernel.name.to_string(),
            topic: self.topic.name.clone(),
            queue: self.queue.get(),
            offset: Some(offset),
            physical_offset: origin_of(self.kernel, entry).unwrap_or(entry.address()).get(),
            stored_ms: Some(entry.stored_at.get()),
            born_ms: stored.born_at.get(),
            message_id: stored.id,
            tag: stored.properties.tag,
            keys: stored.properties.keys,
            body_bytes: u32::try_from(stored.body.len()).unwrap_or(u32::MAX),
            // A copy, so that the page does not hold whole batches.
            body: Bytes::copy_from_slice(stored.body.get(..body_bytes_max).unwrap_or(&stored.body)),
            origin: stored.dead_letter.map(|from| Origin { topic: from.topic_name, attempts: from.attempts }),
            ..wire::QueriedMessage::default()
        };
        if excerpt.is_some() {
            self.matches_left -= 1;
            self.matches_bytes += message.encoded_len();
        } else {
            self.undecoded_bytes += message.encoded_len();
        }
        let (searched, unread) = (self.result.searched + offset - self.queue_start, self.result.unread);
        self.candidates.push(Candidate { message: Some(message), excerpt, searched, unread });
    }

    fn unread(&mut self, offset: u64, count: u64, reason: &str) {
        if self.result.unread == 0 {
            self.result.unread_reason = format!("{}:{}:{offset}: {reason}", self.kernel.name, self.queue);
        }
        self.result.unread += count;
    }
}
