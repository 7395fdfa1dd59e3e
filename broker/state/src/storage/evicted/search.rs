//! Finds evicted messages by id, key or origin. No index of them is local, so a search reads a few pages of every
//! section that it covers, and goes through a topic in batches of sections.

use std::ops::RangeInclusive;
use std::sync::Arc;

use ledgermq_common::PhysicalOffset;
use ledgermq_common::clock::UnixMillis;

use super::object::{EvictedObject, EvictedSection, ObjectStatus};
use super::{keys_of, queues_of};
use crate::index::consume_queue::span::Span;
use crate::kernel::key_index::{KeyEntry, SearchKey};
use crate::kernel::state::State;
use crate::message::address::is_kept;
use crate::names::TopicId;
use crate::storage::HasStorage;
use crate::storage::kept::QueueRef;
use crate::storage::kept::file::{Content, KeptError};
use crate::storage::kept::origins::find_origin;
use crate::storage::search::SearchScope;

/// Sections whose pages are downloaded together.
const BATCH_SECTIONS: usize = 64;
/// A search that has no cursor covers only the newest sections of a topic.
pub const UNPAGED_SECTIONS_MAX: usize = 1_024;

type Located = (Arc<EvictedObject>, EvictedSection);

/// Sections of one topic that are searched together.
#[derive(Debug, Clone)]
pub struct SectionBatch(Vec<Located>);

impl SectionBatch {
    /// None of its messages was stored later.
    pub fn last_stored_at(&self) -> UnixMillis {
        self.0.iter().map(|(_, of)| of.section.last_stored_at).max().unwrap_or_default()
    }
}

impl<S: HasStorage> State<S> {
    pub(super) fn sections_of(
        &self,
        topic: TopicId,
        is_wanted: impl Fn(&EvictedSection) -> bool,
    ) -> Vec<Located> {
        if self.applied_state().storage().evicted.sections.range(keys_of(queues_of(topic))).next().is_none() {
            return Vec::new();
        }
        let mut found = Vec::new();
        for object in self.evicted_objects().iter() {
            let wanted = object.sections.iter().filter(|of| of.topic == topic && is_wanted(of));
            found.extend(wanted.map(|of| (Arc::clone(object), *of)));
        }
        found
    }

    /// The evicted sections that may have messages of this time, newest first.
    pub fn evicted_batches(&self, topic: TopicId, within: &RangeInclusive<UnixMillis>) -> Vec<SectionBatch> {
        // A time that was set back is corrected only in the spans.
        let is_rewound = self.applied_state().kernel().has_time_caps(topic);
        let mut sections = self.sections_of(topic, |of| {
            of.section.last_stored_at >= *within.start()
                && (is_rewound || of.first_stored_at <= *within.end())
        });
        sections.sort_by_key(|(_, of)| std::cmp::Reverse(of.section.last_stored_at));
        sections.chunks(BATCH_SECTIONS).map(|batch| SectionBatch(batch.to_vec())).collect()
    }

    /// The records that may have a message with this id or key. A section that has to be downloaded gives a pending one.
    pub fn search_batch(&self, batch: &SectionBatch, key: SearchKey<'_>) -> Vec<(PhysicalOffset, u32)> {
        let Some((_, first)) = batch.0.first() else { return Vec::new() };
        let found = self.search_sections(&batch.0, &key.hashes(first.topic)[2..]);
        found.into_iter().map(|entry| (entry.physical, entry.record_bytes)).collect()
    }

    fn search_sections(&self, sections: &[Located], hashes: &[u64]) -> Vec<KeyEntry> {
        let mut found = Vec::new();
        for (object, of) in sections {
            self.open_object(Arc::clone(object))
                .section(&of.section)
                .search_all(of.topic, hashes, &mut found);
        }
        found
    }

    /// Whether the searches without a cursor leave out a part of the topic.
    pub fn exceeds_unpaged_search(&self, topic: TopicId) -> bool {
        let applied = self.applied_state();
        applied
            .storage()
            .evicted
            .sections
            .range(keys_of(queues_of(topic)))
            .nth(UNPAGED_SECTIONS_MAX)
            .is_some()
    }

    pub(crate) fn search_newest_evicted(&self, topic: TopicId, hashes: &[u64]) -> Vec<KeyEntry> {
        let mut sections = self.sections_of(topic, |_| true);
        sections.sort_by_key(|(_, of)| std::cmp::Reverse(of.section.last_stored_at));
        sections.truncate(UNPAGED_SECTIONS_MAX);
        self.search_sections(&sections, hashes)
    }

    /// The entries of all messages whose origin is `from` or later, up to the origin that it returns.
    pub(crate) fn search_evicted_from(
        &self,
        topic: TopicId,
        hashes: &[u64],
        scope: SearchScope,
        from: PhysicalOffset,
    ) -> (Vec<KeyEntry>, Option<PhysicalOffset>) {
        let is_local = scope == SearchScope::Local;
        if is_local && self.applied_state().storage().evicted.first_returning().is_none() {
            return (Vec::new(), None);
        }
        let mut sections = self.sections_of(topic, |of| of.origins_end > from);
        sections.retain(|(object, _)| !is_local || object.status == ObjectStatus::Returning);
        sections.sort_by_key(|(_, of)| of.least_origin);
        let end = sections.partition_point(|(_, of)| of.least_origin <= from) + BATCH_SECTIONS;
        let until = sections.get(end).map(|(_, next)| next.least_origin);
        sections.truncate(end);
        (self.search_sections(&sections, hashes), until)
    }

    /// The address of the evicted message that was first stored at `origin`, or a pending one.
    pub(crate) fn find_evicted_origin(&self, origin: PhysicalOffset) -> Option<PhysicalOffset> {
        if !is_kept(origin) && origin >= self.applied_state().storage().evicted.origins_end {
            return None;
        }
        let may_have = |of: &EvictedSection| {
            (of.least_origin..if is_kept(origin) { of.origins_end } else { of.section.origin })
                .contains(&origin)
        };
        let mut pending = None;
        for object in self.evicted_objects().iter().filter(|object| object.sections.iter().any(may_have)) {
            let open = self.open_object(Arc::clone(object));
            match find_origin(&open, origin, |address| Ok(open.span_at(address)?.map(|(_, span)| span))) {
                Ok(None) => {}
                Ok(found) => return found,
                Err(_) => pending = Some(open.unreadable()),
            }
        }
        pending
    }

    pub(crate) fn evicted_span_at(
        &self,
        address: PhysicalOffset,
    ) -> Result<Option<(QueueRef, Span)>, KeptError> {
        let open = self.object_with(address)?;
        if address == open.unreadable() {
            return Err(KeptError::Unavailable { object: open.object.at.name() });
        }
        open.span_at(address)
    }

    /// The first evicted span within `offsets` that may have a message with `timestamp` or a later one.
    pub(crate) fn first_evicted_reaching(
        &self,
        queue: QueueRef,
        offsets: std::ops::Range<u64>,
        timestamp: i64,
    ) -> Option<Span> {
        let mut from = offsets.start;
        loop {
            let (object, section) = {
                let applied = self.applied_state();
                let sections = applied.storage().evicted.sections_from(queue, from);
                let mut within = sections.take_while(|(_, of)| of.section.from < offsets.end);
                let (object, of) = within.find(|(_, of)| of.section.max_timestamp() >= timestamp)?;
                (Arc::clone(object), of.section)
            };
            if let found @ Some(_) =
                self.open_object(object).section(&section).first_reaching(from..offsets.end, timestamp)
            {
                return found;
            }
            from = section.to;
        }
    }
}
