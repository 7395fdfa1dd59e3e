//! Reading a queue from the index: by offset, by store time and by timestamp.
//!
//! Not every offset of a queue has a message that a consumer may get:
//!
//! | Offset | [`State::spans`] | [`State::locate`] | [`State::read_queue`] |
//! |---|---|---|---|
//! | removed by compaction | skips it | `None` | skips it |
//! | a transaction's marker, or a message that it aborted | returns it | `None` | skips it |
//! | a message of an open transaction | returns it | `None` | ends before it |
//! | another one above the last stable offset | returns it | returns it | ends before it |
//!
//! An evicted offset whose index entry is not downloaded yet has a [pending span](super::evicted::reads), with which
//! every read ends.
//!
//! The message at an offset never changes, although it may be relocated. A read may therefore take the state lock
//! several times, and never reads a file under it.

use std::ops::Range;
use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{QueueId, QueueOffset};

use super::evicted::object::EvictedObject;
use super::evicted::reads::is_pending;
use super::kept::KeptFiles;
use super::kept::section::Section;
use super::{HasStorage, Storage};
use crate::batches::Batches;
use crate::index::consume_queue::span::{IndexEntry, Span};
use crate::index::consume_queue::{Part, QueueKey, QueueView};
use crate::kernel::Kernel;
use crate::kernel::state::State;
use crate::kernel::time::TimeCaps;
use crate::names::TopicId;

/// Spans that are read under one view.
const STEP_SPANS: usize = 1_024;
/// [`State::read_queue`] returns after so many views without a message.
const EMPTY_STEPS_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct QueueRead {
    pub messages: Vec<(QueueOffset, IndexEntry)>,
    /// Where to continue. Every offset before it that is not in `messages` has nothing to deliver.
    pub next: QueueOffset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueBounds {
    pub start: u64,
    /// The first offset of the oldest open transaction, or else `end`.
    pub stable_end: u64,
    pub end: u64,
}

/// Which offsets a step of reading covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    /// All spans.
    Uncommitted,
    /// Those below the last stable offset that were not aborted. Markers are included.
    Committed,
}

/// What transactions mean for the message at an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visibility {
    Visible,
    /// Queries find it, and consumers wait for the open transaction that begins at this offset.
    HeldBack {
        by: u64,
    },
    Uncommitted,
    Aborted,
}

/// Taken under the state lock, and read without it.
struct View(Source, TimeCaps);

enum Source {
    Kept { files: Arc<KeptFiles>, topic: TopicId, queue: QueueId, offsets: Range<u64>, spans_max: usize },
    Evicted { object: Arc<EvictedObject>, section: Section, offsets: Range<u64>, spans_max: usize },
    Logged(QueueView),
}

impl View {
    fn read(self, state: &State<impl HasStorage>) -> (Vec<Span>, u64) {
        let (mut spans, next) = match self.0 {
            Source::Kept { files, topic, queue, offsets, spans_max } => {
                files.spans(topic, queue, offsets, spans_max)
            }
            Source::Evicted { object, section, offsets, spans_max } => {
                let mut spans = Vec::new();
                let next = state.open_object(object).section(&section).read_spans(
                    offsets.clone(),
                    spans_max,
                    &mut spans,
                );
                (spans, next.unwrap_or(offsets.end))
            }
            Source::Logged(view) => view.read(),
        };
        self.1.correct(&mut spans);
        (spans, next)
    }
}

impl Storage {
    pub(crate) fn queue_bounds(
        &self,
        kernel: &Kernel,
        batches: &Batches,
        topic: TopicId,
        queue: QueueId,
    ) -> Option<QueueBounds> {
        let range = kernel.range(topic, queue.get())?;
        Some(QueueBounds {
            start: range.min,
            stable_end: batches.stable_end(topic, queue.get(), range),
            end: range.max,
        })
    }

    fn visibility(
        &self,
        kernel: &Kernel,
        batches: &Batches,
        topic: TopicId,
        queue: QueueId,
        offset: u64,
    ) -> Visibility {
        if !self.aborted_ranges(batches, topic, queue.get(), offset, offset.saturating_add(1)).is_empty() {
            return Visibility::Aborted;
        }
        match self
            .queue_bounds(kernel, batches, topic, queue)
            .filter(|of| (of.stable_end..of.end).contains(&offset))
        {
            None => Visibility::Visible,
            Some(_) if batches.is_uncommitted(topic, queue.get(), offset) => Visibility::Uncommitted,
            Some(bounds) => Visibility::HeldBack { by: bounds.stable_end },
        }
    }

    /// The offsets of a queue that are in no kept file and no object.
    pub(super) fn logged_part(&self, kernel: &Kernel, topic: TopicId, queue: QueueId) -> Part {
        let range = kernel.range(topic, queue.get()).unwrap_or_default();
        Part {
            key: QueueKey::new(topic, queue),
            from: range
                .min
                .max(self.kept_end((topic, queue.get())))
                .max(self.evicted.end((topic, queue.get()))),
            to: range.max,
        }
    }

    /// Those within `offsets` that the kept files have, or had until they were evicted.
    fn kept_part(
        &self,
        kernel: &Kernel,
        topic: TopicId,
        queue: QueueId,
        offsets: Range<u64>,
    ) -> Option<(Arc<KeptFiles>, Range<u64>)> {
        let end =
            Some(self.kept_end((topic, queue.get())).min(offsets.end)).filter(|end| *end > offsets.start)?;
        let start = kernel.range(topic, queue.get())?.min.max(offsets.start);
        (start < end).then(|| (Arc::clone(&self.kept), start..end))
    }

    /// The parts of the index that have the offsets of a queue, in ascending order. None is empty.
    pub(super) fn parts(
        &self,
        kernel: &Kernel,
        topic: TopicId,
        queue: QueueId,
    ) -> impl Iterator<Item = Part> + use<> {
        let own = self.logged_part(kernel, topic, queue);
        let parts = match self.relocations.get(&(topic, queue.get())) {
            Some(relocation) => relocation.parts(own).map(Some),
            None => [Some(own), None, None],
        };
        parts.into_iter().flatten().filter(|part| part.from < part.to)
    }

    /// A view of the first part that has offsets within `from..to`.
    fn view(
        &self,
        kernel: &Kernel,
        topic: TopicId,
        queue: QueueId,
        from: u64,
        mut to: u64,
        spans_max: usize,
    ) -> Option<View> {
        if let Some((object, of)) = self.evicted.sections_from((topic, queue.get()), from).next() {
            let start = from.max(kernel.range(topic, queue.get())?.min);
            // Before a returning section, the kept files have those that are back.
            if start < of.section.from && start < self.kept_end((topic, queue.get())) {
                to = to.min(of.section.from);
            } else {
                let (object, section) = (Arc::clone(object), of.section);
                let offsets =
                    Some(start.max(section.from)..to.min(section.to)).filter(|of| !of.is_empty())?;
                return Some(View(
                    Source::Evicted { object, section, offsets, spans_max },
                    kernel.time_caps(topic, queue),
                ));
            }
        }
        if let Some((files, offsets)) = self.kept_part(kernel, topic, queue, from..to) {
            let source = Source::Kept { files, topic, queue, offsets, spans_max };
            return Some(View(source, kernel.time_caps(topic, queue)));
        }
        let part = self.parts(kernel, topic, queue).find(|part| part.to > from)?;
        let part = Part { from: part.from.max(from), to: part.to.min(to), ..part };
        (part.from < part.to).then(|| self.view_of_part(kernel, topic, queue, part, spans_max))
    }

    fn view_of_part(
        &self,
        kernel: &Kernel,
        topic: TopicId,
        queue: QueueId,
        part: Part,
        spans_max: usize,
    ) -> View {
        View(Source::Logged(kernel.index.view(part, spans_max)), kernel.time_caps(topic, queue))
    }
}

impl<S: HasStorage> State<S> {
    pub fn queue_bounds(&self, topic: TopicId, queue: QueueId) -> Option<QueueBounds> {
        let applied = self.applied_state();
        applied.storage().queue_bounds(applied.kernel(), applied.batches(), topic, queue)
    }

    /// The offsets of each queue up to its last stable offset. A consumer that starts at the end starts there, so that
    /// it gets all of a transaction that commits later.
    pub fn stable_ranges(&self, topic: TopicId) -> Option<Vec<Range<u64>>> {
        let applied = self.applied_state();
        let queues = (0u32..).zip(applied.kernel().topics.get(&topic)?.queues.iter());
        Some(
            queues
                .map(|(queue, range)| range.min..applied.batches().stable_end(topic, queue, *range))
                .collect(),
        )
    }

    /// Reads one step: up to `max` spans within `offsets`, and the offset to continue from. The step may have no span
    /// although the queue has more; it is the last one if the offset has not advanced.
    pub fn spans(
        &self,
        topic: TopicId,
        queue: QueueId,
        offsets: Range<u64>,
        max: usize,
        isolation: Isolation,
    ) -> (Vec<Span>, u64) {
        let Range { start: from, end: to } = offsets;
        loop {
            let applied = self.applied_state();
            let Some(range) = applied.kernel().range(topic, queue.get()) else { return (Vec::new(), from) };
            let to = match isolation {
                Isolation::Committed => to.min(applied.batches().stable_end(topic, queue.get(), range)),
                Isolation::Uncommitted => to,
            };
            let Some(view) = applied.storage().view(applied.kernel(), topic, queue, from, to, max.max(1))
            else {
                return (Vec::new(), from);
            };
            if isolation == Isolation::Uncommitted
                || !applied.storage().has_aborted(applied.batches(), topic, queue.get())
            {
                drop(applied);
                return view.read(self);
            }
            // Expiry and compaction make the state forget aborted ranges.
            let version = |applied: &S| {
                let min = applied.kernel().range(topic, queue.get()).map(|range| range.min);
                (min, applied.storage().relocation_version(topic, queue))
            };
            let before = version(&applied);
            drop(applied);
            let (mut spans, next) = view.read(self);
            let applied = self.applied_state();
            if version(&applied) == before {
                let aborted =
                    applied.storage().aborted_ranges(applied.batches(), topic, queue.get(), from, next);
                drop(applied);
                // A transaction aborts whole batches.
                spans.retain(|span| {
                    let later = aborted.partition_point(|range| range.end <= span.first);
                    aborted.get(later).is_none_or(|range| range.start >= span.end())
                });
                return (spans, next);
            }
        }
    }

    /// All spans within `offsets`, read in steps that grow.
    pub fn spans_within(
        &self,
        topic: TopicId,
        queue: QueueId,
        mut offsets: Range<u64>,
        isolation: Isolation,
    ) -> impl Iterator<Item = Span> {
        let mut step = 8;
        let steps = std::iter::from_fn(move || {
            let (spans, next) = self.spans(topic, queue, offsets.clone(), step, isolation);
            step = (step * 4).min(STEP_SPANS);
            if spans.last().is_some_and(|last| is_pending(last.physical)) {
                offsets.end = next;
            }
            (std::mem::replace(&mut offsets.start, next) < next).then_some(spans)
        });
        steps.flatten()
    }

    /// The first span within `offsets`, whatever it holds.
    pub fn first_span(&self, topic: TopicId, queue: QueueId, mut offsets: Range<u64>) -> Option<Span> {
        loop {
            let (spans, next) = self.spans(topic, queue, offsets.clone(), 1, Isolation::Uncommitted);
            if !spans.is_empty() || next <= offsets.start {
                return spans.first().copied();
            }
            offsets.start = next;
        }
    }

    /// Where the message at `offset` is stored, if the queue has it.
    pub fn locate(&self, topic: TopicId, queue: QueueId, offset: QueueOffset) -> Option<IndexEntry> {
        let (from, to) = (offset.get(), offset.get().checked_add(1)?);
        let view = {
            let applied = self.applied_state();
            let is_hidden = matches!(
                applied.storage().visibility(applied.kernel(), applied.batches(), topic, queue, from),
                Visibility::Uncommitted | Visibility::Aborted
            );
            applied.storage().view(applied.kernel(), topic, queue, from, to, 1).filter(|_| !is_hidden)?
        };
        view.read(self).0.first()?.entries().next().map(|(_, entry)| entry)
    }

    pub fn visibility(&self, topic: TopicId, queue: QueueId, offset: u64) -> Visibility {
        let applied = self.applied_state();
        applied.storage().visibility(applied.kernel(), applied.batches(), topic, queue, offset)
    }

    /// Whether the queue had a message at `offset` that compaction has removed or that a transaction has aborted.
    pub fn is_removed(&self, topic: TopicId, queue: QueueId, offset: QueueOffset) -> bool {
        let read = self.read_queue(topic, queue, offset, QueueOffset(offset.get().saturating_add(1)), 1);
        read.messages.is_empty() && read.next > offset
    }

    /// Up to `max` messages within `from..to` that a consumer may get. A long range of aborted messages may end the
    /// read without one, so the queue has no more only if [`QueueRead::next`] has not advanced.
    pub fn read_queue(
        &self,
        topic: TopicId,
        queue: QueueId,
        from: QueueOffset,
        to: QueueOffset,
        max: u32,
    ) -> QueueRead {
        let (mut messages, mut at, mut empty_steps) = (Vec::new(), from.get(), 0);
        let max = max as usize;
        while messages.len() < max && at < to.get() && empty_steps < EMPTY_STEPS_MAX {
            let (before, wanted) = (messages.len(), max - messages.len());
            let step = if empty_steps == 0 { wanted.min(STEP_SPANS) } else { STEP_SPANS };
            let (spans, next) = self.spans(topic, queue, at..to.get(), step, Isolation::Committed);
            if next <= at {
                break;
            }
            messages.reserve(spans.iter().map(|span| span.count as usize).sum::<usize>().min(wanted));
            let mut entries = spans.into_iter().flat_map(Span::entries);
            messages
                .extend(entries.by_ref().take(wanted).map(|(offset, entry)| (QueueOffset(offset), entry)));
            at = entries.next().map_or(next, |(offset, _)| offset);
            empty_steps += usize::from(messages.len() == before);
            if messages.last().is_some_and(|(_, last)| is_pending(last.physical)) {
                break;
            }
        }
        QueueRead { messages, next: QueueOffset(at) }
    }

    /// The first `max` messages of a queue from `from` on that a consumer may get.
    pub fn range(
        &self,
        topic: TopicId,
        queue: QueueId,
        mut from: QueueOffset,
        max: u32,
    ) -> Vec<(QueueOffset, IndexEntry)> {
        loop {
            let read = self.read_queue(topic, queue, from, QueueOffset(u64::MAX), max);
            if !read.messages.is_empty() || read.next <= from {
                return read.messages;
            }
            from = read.next;
        }
    }

    /// The last `max` messages of a queue that a consumer may get, in ascending order.
    pub fn last_messages(&self, topic: TopicId, queue: QueueId, max: u32) -> Vec<(QueueOffset, IndexEntry)> {
        let Some(QueueBounds { start, stable_end: mut end, .. }) = self.queue_bounds(topic, queue) else {
            return Vec::new();
        };
        let (mut last, mut window) = (Vec::new(), u64::from(max));
        while last.len() < max as usize && end > start {
            let from = end.saturating_sub(window).max(start);
            let mut earlier =
                self.read_queue(topic, queue, QueueOffset(from), QueueOffset(end), u32::MAX).messages;
            earlier.append(&mut last);
            (last, end, window) = (earlier, from, (window * 2).min(64 * STEP_SPANS as u64));
        }
        last.split_off(last.len().saturating_sub(max as usize))
    }

    /// When the queue stored what it has at `offset`, or else at the next offset that was not removed. It is an
    /// estimate for an evicted message.
    pub fn stored_at(&self, topic: TopicId, queue: QueueId, offset: u64) -> Option<UnixMillis> {
        let start = self.queue_bounds(topic, queue)?.start;
        let exact = || self.first_span(topic, queue, offset..u64::MAX).map(|span| span.stored_at);
        (offset >= start).then(|| self.estimated_store_time(topic, queue, offset).or_else(exact))?
    }

    /// The first message of a queue that was stored at `at` or later; the end where there is none.
    pub fn offset_at(&self, topic: TopicId, queue: QueueId, at: UnixMillis) -> Option<QueueOffset> {
        let range = self.applied_state().kernel().range(topic, queue.get())?;
        // Store times of a queue never go back: they are log time.
        let offsets = self.narrow_by_time(topic, queue, range.min..range.max, at);
        Some(QueueOffset(self.bisect(topic, queue, offsets, |span| span.stored_at < at)))
    }

    /// Leaves at most one evicted section for a search by time, without reading any.
    fn narrow_by_time(
        &self,
        topic: TopicId,
        queue: QueueId,
        offsets: Range<u64>,
        at: UnixMillis,
    ) -> Range<u64> {
        let (mut low, mut high) = (offsets.start, offsets.end);
        while low < high {
            let end = self.evicted_end(topic, queue).min(high);
            if end <= low {
                break;
            }
            let middle = low + (end - low) / 2;
            match self.evicted_times(topic, queue, middle) {
                Some((section, [_, last])) if last < at => low = section.end.min(high),
                Some((section, [first, _])) if first >= at => high = section.start.max(low),
                Some((section, _)) => return section.start.max(low)..section.end.min(high),
                None => match self.first_span(topic, queue, middle..middle + 1) {
                    Some(span) if span.stored_at < at => low = span.end(),
                    Some(_) => high = middle,
                    None => break,
                },
            }
        }
        low..high
    }

    /// Returns the offset after the last span within `offsets` for which `is_before` holds.
    pub(crate) fn bisect(
        &self,
        topic: TopicId,
        queue: QueueId,
        offsets: Range<u64>,
        is_before: impl Fn(&Span) -> bool,
    ) -> u64 {
        let Range { start: mut low, end: mut high } = offsets;
        while low < high {
            let middle = low + (high - low) / 2;
            match self.first_span(topic, queue, middle..high) {
                Some(span) if is_before(&span) => low = span.end(),
                _ => high = middle,
            }
        }
        low
    }

    /// The first span within `offsets` that may have a message with `timestamp` or a later one.
    pub fn first_span_reaching(
        &self,
        topic: TopicId,
        queue: QueueId,
        offsets: Range<u64>,
        timestamp: i64,
    ) -> Option<Span> {
        let applied = self.applied_state();
        let (key, min) = ((topic, queue.get()), applied.kernel().range(topic, queue.get())?.min);
        let local_start = offsets.start.max(applied.storage().evicted.live_end(key));
        let kept = applied.storage().kept_part(applied.kernel(), topic, queue, local_start..offsets.end);
        let searches: Vec<_> = {
            let clip = |part: Part| Part {
                from: part.from.max(offsets.start),
                to: part.to.min(offsets.end),
                ..part
            };
            applied
                .storage()
                .parts(applied.kernel(), topic, queue)
                .map(|part| applied.kernel().index.search_timestamp(clip(part), timestamp))
                .collect()
        };
        drop(applied);
        let in_kept = kept.and_then(|(files, offsets)| {
            files
                .sections(topic, queue, offsets.clone())
                .find_map(|of| of.first_reaching(offsets.clone(), timestamp))
        });
        let evicted = offsets.start.max(min)..in_kept.map_or(offsets.end, |span| span.first);
        self.first_evicted_reaching(key, evicted, timestamp)
            .or(in_kept)
            .or_else(|| searches.into_iter().find_map(|search| search.finish()))
    }

    /// The greatest [`Span::max_timestamp`] within `offsets`.
    pub fn max_timestamp(&self, topic: TopicId, queue: QueueId, offsets: Range<u64>) -> Option<i64> {
        let reaching = |timestamp| self.first_span_reaching(topic, queue, offsets.clone(), timestamp);
        // Markers have the least value.
        let (mut low, mut high) = (reaching(i64::MIN + 1)?.max_timestamp(), i64::MAX);
        while low < high {
            let middle = low.saturating_add_unsigned(high.abs_diff(low).div_ceil(2));
            match reaching(middle) {
                Some(span) => low = span.max_timestamp(),
                None => high = middle - 1,
            }
        }
        Some(low)
    }

    /// Whether messages of the topic were ever relocated or compacted.
    pub fn is_relocated(&self, topic: TopicId) -> bool {
        let (applied, queues) = (self.applied_state(), (topic, 0)..=(topic, u32::MAX));
        applied.storage().relocations.range(queues.clone()).next().is_some()
            || applied.storage().seals.range(queues).next().is_some()
    }

    /// Changes whenever a message gets another address.
    pub fn addresses_version(&self) -> (u64, u64) {
        let applied = self.applied_state();
        (
            applied.kernel().references.progress.carried_records,
            applied.storage().kept.version + applied.storage().evicted.changes,
        )
    }

    /// The parts of a queue that are in the log, each with its first span, all of one moment.
    pub(crate) fn first_spans(&self, topic: TopicId, queue: QueueId) -> impl Iterator<Item = (Part, Span)> {
        let applied = self.applied_state();
        let mut parts = applied
            .storage()
            .parts(applied.kernel(), topic, queue)
            .map(|part| (part, applied.storage().view_of_part(applied.kernel(), topic, queue, part, 1)));
        let views = [parts.next(), parts.next(), parts.next()];
        views.into_iter().flatten().filter_map(|(part, view)| Some((part, *view.read(self).0.first()?)))
    }

    /// The span at `offset` under the queue's own key, for as long as the index has it: also after it has expired or
    /// was relocated.
    pub(super) fn original_span(&self, topic: TopicId, queue: QueueId, offset: u64) -> Option<Span> {
        let part = Part { key: QueueKey::new(topic, queue), from: offset, to: offset + 1 };
        let view = {
            let applied = self.applied_state();
            applied.storage().view_of_part(applied.kernel(), topic, queue, part, 1)
        };
        view.read(self).0.first().copied()
    }
}
