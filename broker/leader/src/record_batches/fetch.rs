//! Reads record batches from several queues, with a long poll.
//!
//! A poll only selects index entries until it has enough; the log is read once, at its end.
//!
//! | The queue has | The response has |
//! |---|---|
//! | a batch record | its payload, as a slice of the log |
//! | single records | one batch that is encoded from them |
//! | a transaction's marker | a control batch |
//! | only offsets without a message, from the requested one on | a batch without records at the last of them, which moves the client past the gap |
//!
//! A fetch returns only what is committed, so it needs a read barrier only before it reports an error.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::topic_config::TopicConfig;
use ledgermq_common::{QueueId, QueueOffset};
use ledgermq_edge::policy::quotas::{Amount, Consumer, Grant};
use ledgermq_edge::request::records::{Bounds, Fetch, FetchQueue, FetchedBatch, FetchedQueue};
use ledgermq_edge::request::{CallContext, Refused, topic_not_found};
use ledgermq_records::{Batch, BatchBuilder, Codec, HEADER_BYTES};
use ledgermq_state::{Isolation, Span, SpanContent, SpanMarker, TopicId, TopicView};
use tokio::time::Instant;

use super::{RecordBatches, queue_bounds, timestamp};
use crate::kernel::bucket::misses::{self, Missed};
use crate::kernel::errors::Ended;
use crate::kernel::long_poll::{self, LongPoll};
use crate::kernel::queue_watchers::QueueWatch;
use crate::kernel::records::{read_batch, read_record};
use crate::kernel::{Kernel, leadership};
use crate::topics::topic_config;

const RESPONSE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Index entries that one fetch examines in one queue.
const SPANS_MAX: usize = 8_192;
/// A batch that is encoded from single records ends with the message that takes it beyond this.
const ENCODED_BYTES_MAX: usize = 1024 * 1024;
const MARKER_BYTES: u32 = 78;
/// While a fetch waits for the bucket, it looks at its local queues this often.
const DOWNLOAD_WAIT: Duration = Duration::from_millis(50);

/// What a fetch returns of one queue.
#[derive(Default)]
struct Selection<'a> {
    topic: TopicId,
    bounds: Bounds,
    config: TopicConfig,
    is_out_of_range: bool,
    /// The first span of each record.
    spans: Vec<Span>,
    /// The last offset that was examined, if none of them has a message.
    gap: Option<u64>,
    bytes: u64,
    messages: u64,
    /// The queue has more, and a limit of the request excludes it.
    is_truncated: bool,
    is_throttled: bool,
    grant: Option<Grant<'a>>,
    /// The downloads that the queue's next record needs.
    missed: Missed,
}

struct Fetching<'a> {
    record_batches: &'a RecordBatches,
    context: &'a CallContext,
    request: &'a Fetch,
    topics: Vec<Result<Arc<TopicView>, Refused>>,
}

pub(super) async fn fetch(
    record_batches: &RecordBatches,
    context: &CallContext,
    request: &Fetch,
) -> Result<Vec<Result<FetchedQueue, Refused>>, Ended> {
    let mut fetching = Fetching::new(record_batches, context, request);
    let ends = request.poll_until.min(long_poll::end_before(context.deadline));
    let mut poll = LongPoll::new(&record_batches.kernel, ends, None::<QueueWatch>);
    let (mut selected, mut granted, mut is_confirmed) = (Vec::new(), None, false);
    let has_failed = |selected: &[Result<Selection<'_>, Refused>]| {
        selected.iter().any(|of| !of.as_ref().is_ok_and(|of| !of.is_out_of_range))
    };
    while poll.next().await? {
        // Refunds the quota of the previous selection.
        selected.clear();
        selected = fetching.select(granted.take());
        if has_failed(&selected) && !std::mem::replace(&mut is_confirmed, true) {
            selected.clear();
            Box::pin(leadership::barrier(&record_batches.kernel)).await?;
            fetching = Fetching::new(record_batches, context, request);
            selected = fetching.select(None);
        }
        let bytes: u64 = selected.iter().flatten().map(|of| of.bytes).sum();
        let is_truncated = selected.iter().flatten().any(|of| of.is_truncated);
        if has_failed(&selected) || is_truncated || bytes >= u64::from(request.bytes_min) || poll.is_over() {
            break;
        }
        let mut missed = Missed::default();
        selected.iter_mut().flatten().for_each(|of| missed.append(std::mem::take(&mut of.missed)));
        if !missed.is_empty() {
            // The next selection reports a failure for its queue.
            Box::pin(missed.wait(&record_batches.kernel, ends.min(Instant::now() + DOWNLOAD_WAIT))).await;
            poll.check_again_now();
        } else if poll.wakeup.is_none() {
            poll.wakeup = Some(record_batches.kernel.waiters.watch_queues(fetching.queues())?);
            poll.check_again_now();
        } else if let Some(index) = selected.iter().position(|of| of.as_ref().is_ok_and(|of| of.is_throttled))
        {
            if bytes > 0 {
                break;
            }
            let consumer = fetching.consumer(&request.queues[index]);
            granted = Box::pin(poll.wait_for(ends, record_batches.kernel.quotas.grant(&consumer)))
                .await?
                .map(|of| (index, of));
            poll.check_again_now();
        }
    }

    let loading = {
        let spans = selected.iter().flatten().flat_map(|of| &of.spans).filter(|span| span.record_bytes > 0);
        record_batches.kernel.load(spans.map(|span| (span.physical, span.record_bytes)))
    };
    loading.await;
    let (mut results, mut total) = (Vec::with_capacity(selected.len()), 0);
    for (queue, selection) in request.queues.iter().zip(selected) {
        results.push(selection.and_then(|selection| fetching.read(queue, selection, &mut total)));
        tokio::task::consume_budget().await;
    }
    // A queue ends before a record that it could not read.
    drop(misses::take());
    Ok(results)
}

impl<'a> Fetching<'a> {
    fn new(record_batches: &'a RecordBatches, context: &'a CallContext, request: &'a Fetch) -> Self {
        let topics = request.queues.chunk_by(|a, b| a.topic == b.topic).flat_map(|of_topic| {
            let name = of_topic[0].topic.as_str();
            let topic =
                record_batches.kernel.state.topic(name).ok_or_else(|| topic_not_found(name)).and_then(
                    |topic| {
                        topic_config::check_receive(name, &topic.config, topic.revoked_perm)
                            .map(|()| Arc::new(topic))
                    },
                );
            std::iter::repeat_n(topic, of_topic.len())
        });
        Self { record_batches, context, request, topics: topics.collect() }
    }

    fn queues(&self) -> impl Iterator<Item = (TopicId, QueueId)> {
        let queues = self.topics.iter().zip(&self.request.queues);
        queues.filter_map(|(topic, of)| Some((topic.as_ref().ok()?.id, of.queue)))
    }

    fn consumer(&self, queue: &'a FetchQueue) -> Consumer<'a> {
        Consumer { context: self.context, topic: queue.topic.as_str(), consumer_group: "", wanted: 1 << 20 }
    }

    /// The bytes that a queue may add to a response that has `total`.
    fn budget(&self, queue: &FetchQueue, total: u64) -> u64 {
        let response_max = u64::from(self.request.bytes_max).min(RESPONSE_BYTES_MAX);
        response_max.saturating_sub(total).min(queue.bytes_max.into())
    }

    /// `granted` is quota for the queue at that index.
    fn select(&self, mut granted: Option<(usize, Grant<'a>)>) -> Vec<Result<Selection<'a>, Refused>> {
        let mut total = 0;
        let queues = self.topics.iter().zip(&self.request.queues).enumerate();
        let selected = queues.map(|(index, (topic, queue))| {
            let topic = topic.as_ref().map_err(Refused::clone)?;
            let bounds = queue_bounds(&self.record_batches.kernel, topic, queue.queue)?;
            let is_out_of_range = !(bounds.start..=bounds.end).contains(&queue.offset);
            let mut selection = Selection {
                topic: topic.id,
                config: topic.config.clone(),
                bounds,
                is_out_of_range,
                ..Selection::default()
            };
            let end = if self.request.read_committed { bounds.stable_end } else { bounds.end };
            if !is_out_of_range && queue.offset < end {
                let waited = granted.take_if(|(of, _)| *of == index).map(|(_, grant)| grant);
                selection.grant =
                    waited.or_else(|| self.record_batches.kernel.quotas.try_grant(&self.consumer(queue)));
                selection.is_throttled = selection.grant.is_none();
                self.select_spans(topic.id, queue, end.get(), total, &mut selection);
                total += selection.bytes;
                selection.missed = misses::take();
                let is_stuck = selection.spans.is_empty() && selection.gap.is_none();
                if let Some(failure) =
                    is_stuck.then(|| selection.missed.failure(&self.record_batches.kernel)).flatten()
                {
                    return Err(failure);
                }
            }
            Ok(selection)
        });
        selected.collect()
    }

    fn select_spans(
        &self,
        topic: TopicId,
        queue: &FetchQueue,
        end: u64,
        total: u64,
        selection: &mut Selection<'_>,
    ) {
        let Some(messages_max) = selection.grant.as_ref().map(Grant::messages) else { return };
        let isolation =
            if self.request.read_committed { Isolation::Committed } else { Isolation::Uncommitted };
        let budget = self.budget(queue, total);
        let (mut at, mut step, mut examined) = (queue.offset.get(), 16, 0);
        while at < end && examined < SPANS_MAX {
            let (spans, next) =
                self.record_batches.kernel.state.spans(topic, queue.queue, at..end, step, isolation);
            // Messages that have expired meanwhile are not a gap: the next fetch is out of range.
            let has_expired = || {
                self.record_batches
                    .kernel
                    .state
                    .queue_bounds(topic, queue.queue)
                    .is_none_or(|now| now.start > at)
            };
            if next <= at || (spans.first().is_none_or(|first| first.first > at) && has_expired()) {
                return;
            }
            for span in spans {
                if !selection.spans.last().is_some_and(|last| span.continues(last)) {
                    let bytes = u64::from(span.record_bytes.max(MARKER_BYTES));
                    let fits = selection.bytes + bytes <= budget && selection.messages < messages_max.into();
                    // A batch that begins before its span would repeat offsets of the response.
                    let overlaps = span.position() > 0 && !selection.spans.is_empty();
                    if (!fits && total + selection.bytes > 0) || overlaps {
                        selection.is_truncated = true;
                        return;
                    }
                    if !self.record_batches.kernel.state.is_ready(span.physical, span.record_bytes) {
                        selection.is_truncated = !selection.spans.is_empty();
                        return;
                    }
                    selection.spans.push(span);
                    selection.bytes += bytes;
                }
                selection.messages += u64::from(span.count);
            }
            (at, examined, step) = (next, examined + step, (step * 4).min(1_024));
        }
        selection.is_truncated = at < end;
        if selection.spans.is_empty() {
            (selection.gap, selection.bytes) = (Some(at - 1), HEADER_BYTES as u64);
        }
    }

    /// Never returns a batch behind one that cannot be read.
    fn read(
        &self,
        queue: &FetchQueue,
        selection: Selection<'_>,
        total: &mut u64,
    ) -> Result<FetchedQueue, Refused> {
        let Selection { topic, config, bounds, is_out_of_range, spans, gap, grant, .. } = selection;
        let (budget, mut output) = (self.budget(queue, *total), Output { config, ..Output::default() });
        for span in &spans {
            // The message of a reference, or a body without its encoding, is larger than its index entry says.
            if output.bytes() >= budget && *total + output.bytes() > 0 {
                break;
            }
            match output.add(&self.record_batches.kernel, span) {
                Ok(true) => {}
                Err(error) if output.bytes() == 0 => return Err(error),
                Ok(false) | Err(_) => break,
            }
        }
        output.finish_singles();
        if let Some(last) = gap {
            output.push(last, Batch::empty());
        }
        let Output { batches, amount, .. } = output;
        *total += amount.bytes;
        if amount.messages > 0 {
            let (messages, bytes) = (amount.messages as usize, amount.bytes as usize);
            self.record_batches.kernel.metrics.messages_out(queue.topic.as_str(), "", messages, bytes);
            self.record_batches.history.count_fetched(topic, messages, bytes);
        }
        if let Some(grant) = grant {
            grant.settle_amount(amount);
        }
        Ok(FetchedQueue { bounds, batches, is_out_of_range })
    }
}

#[derive(Default)]
struct Output {
    batches: Vec<FetchedBatch>,
    amount: Amount,
    /// The batch that is being encoded from single records, with its base offset.
    singles: Option<(u64, BatchBuilder)>,
    /// The timestamp of all records of that batch, if it is the broker's.
    appended_at: Option<UnixMillis>,
    config: TopicConfig,
}

impl Output {
    fn bytes(&self) -> u64 {
        self.amount.bytes + self.singles.as_ref().map_or(0, |(_, builder)| builder.bytes() as u64)
    }

    /// Returns `false` if the record was released after it was selected.
    fn add(&mut self, kernel: &Kernel, span: &Span) -> Result<bool, Refused> {
        let (base_offset, batch) = match span.content {
            SpanContent::Single => return self.add_single(kernel, span),
            SpanContent::Batch { .. } => match read_batch(kernel, span.physical, span.record_bytes)? {
                Some(record) => (record.base_offset(span), record.batch),
                None => return Ok(false),
            },
            SpanContent::Marker(SpanMarker { producer, epoch, is_commit }) => {
                let timestamp = span.stored_at.get().cast_signed();
                (span.first, Batch::marker(producer.cast_signed(), epoch.cast_signed(), is_commit, timestamp))
            }
        };
        self.finish_singles();
        self.push(base_offset, batch);
        Ok(true)
    }

    fn add_single(&mut self, kernel: &Kernel, span: &Span) -> Result<bool, Refused> {
        let stored = span.entries().next().map(|(_, entry)| read_record(kernel, entry)).transpose()?;
        let Some(stored) = stored.flatten() else { return Ok(false) };
        let is_full = |(base, builder): &(u64, BatchBuilder)| {
            builder.bytes() > ENCODED_BYTES_MAX || i32::try_from(span.first - base).is_err()
        };
        let timestamp = timestamp::of_single(&self.config, stored.born_at, span.stored_at);
        let appended_at = self.config.has_log_append_time().then_some(timestamp);
        if self.singles.as_ref().is_some_and(is_full) || self.appended_at != appended_at {
            self.finish_singles();
        }
        self.appended_at = appended_at;
        let (base, builder) = self
            .singles
            .get_or_insert_with(|| (span.first, BatchBuilder::with_capacity(span.record_bytes as usize)));
        let delta = (span.first - *base) as u32;
        builder.push_message(
            delta,
            &stored.id,
            timestamp,
            &stored.properties,
            stored.body_encoding,
            &stored.body,
        );
        Ok(true)
    }

    fn finish_singles(&mut self) {
        if let Some((base_offset, builder)) = self.singles.take() {
            let mut batch = builder.finish(Codec::None).0;
            if let Some(at) = self.appended_at {
                batch = batch.with_log_append_time(at.get().cast_signed());
            }
            self.push(base_offset, batch);
        }
    }

    fn push(&mut self, base_offset: u64, batch: Batch) {
        let messages = if batch.header().is_control { 0 } else { batch.header().count.into() };
        self.amount += Amount { messages, bytes: batch.bytes().len() as u64 };
        self.batches.push(FetchedBatch { base_offset: QueueOffset(base_offset), batch });
    }
}
