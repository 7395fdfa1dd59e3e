//! Evicted messages: those that only a bucket has (ADR 0105).
//!
//! | Module | Subject |
//! |---|---|
//! | this one | the replicated list of objects, and what the commands do to it |
//! | [`object`] | one object, and the statuses that it goes through |
//! | [`reads`] | reading through a cache, without waiting |
//! | [`search`] | finding messages by id, key or origin |
//! | [`returning`] | turning an object into a kept file again |
//!
//! Invariants:
//! - The live sections of a queue have all its retained offsets below their end, without overlaps.
//! - An unused object never becomes live again, so deleting it races with nothing.
//! - A returning object differs between replicas, like a pending seal. No answer of apply and no digest depends on it.

pub(crate) mod object;
pub(crate) mod reads;
pub(crate) mod returning;
pub(crate) mod search;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use ledgermq_common::PhysicalOffset;

use self::object::{EvictedObject, EvictedSection, Location, ObjectStatus};
use super::Storage;
use super::commands::eviction::{EvictQueues, ForgetObjects, MoveObjects, ReserveObjects, ReturnObjects};
use super::kept::QueueRef;
use super::kept::origins::Header;
use crate::batches::Batches;
use crate::defects::{self, Defect};
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::{alone, in_large_map};
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::kernel::Kernel;
use crate::kernel::chunked_map::ChunkedMap;
use crate::kernel::inconsistency::{Inconsistency, require};
use crate::kernel::time::Rewind;
use crate::names::TopicId;

/// The queue of a section, and the offset after its last one.
type SectionKey = (QueueRef, u64);

#[derive(Debug, Default)]
pub(crate) struct Evicted {
    objects: ChunkedMap<Arc<EvictedObject>, u64>,
    numbering: Numbering,
    /// The object of each section. This and the fields below are derived.
    sections: BTreeMap<SectionKey, u64>,
    /// No evicted message was first stored in the log at or after this offset.
    origins_end: PhysicalOffset,
    /// Counts the sections that were added or removed.
    pub(super) changes: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Numbering {
    pub(crate) next: u64,
    /// The first object of the last reservation.
    first_reserved: u64,
    /// Where objects were last written. Empty while tiering is off.
    location: Arc<Location>,
    /// The index of the last `ReturnObjects`, or 0.
    returned_at: u64,
}

encoded_fields!(Numbering { next, first_reserved, location, returned_at });

alone! { ObjectNumbering => Numbering, Storage.evicted.numbering }
in_large_map! { EvictedObject => Arc<EvictedObject>, Storage.evicted.objects, |owner, number, object| {
    object.sections.iter().for_each(|section| owner.evicted.index(number, section));
    owner.evicted.objects.insert(number, object);
} }

fn keys_of(queues: RangeInclusive<QueueRef>) -> RangeInclusive<SectionKey> {
    (*queues.start(), 0)..=(*queues.end(), u64::MAX)
}

fn queues_of(topic: TopicId) -> RangeInclusive<QueueRef> {
    (topic, 0)..=(topic, u32::MAX)
}

impl Evicted {
    fn index(&mut self, number: u64, section: &EvictedSection) {
        self.sections.insert((section.queue(), section.section.to), number);
        self.origins_end = self.origins_end.max(section.section.origin);
        self.changes += 1;
    }

    fn resolve(
        &self,
        (&(queue, to), number): (&SectionKey, &u64),
    ) -> Option<(&Arc<EvictedObject>, &EvictedSection)> {
        let object = self.objects.get(number)?;
        Some((object, object.sections.iter().find(|of| (of.queue(), of.section.to) == (queue, to))?))
    }

    /// The sections of a queue that end after `offset`, in ascending order.
    pub(super) fn sections_from(
        &self,
        queue: QueueRef,
        offset: u64,
    ) -> impl DoubleEndedIterator<Item = (&Arc<EvictedObject>, &EvictedSection)> {
        let keys = (queue, offset.saturating_add(1))..=(queue, u64::MAX);
        self.sections.range(keys).filter_map(|entry| self.resolve(entry))
    }

    /// From this offset on, this replica has the queue on its disk.
    pub(crate) fn end(&self, queue: QueueRef) -> u64 {
        self.sections.range(keys_of(queue..=queue)).next_back().map_or(0, |((_, to), _)| *to)
    }

    /// Below this offset, no replica needs a copy of the queue.
    pub(crate) fn live_end(&self, queue: QueueRef) -> u64 {
        let is_live =
            |number: &u64| self.objects.get(number).is_some_and(|of| of.status == ObjectStatus::Live);
        // Live sections precede returning ones.
        let mut sections = self.sections.range(keys_of(queue..=queue));
        if !sections.clone().next().is_some_and(|(_, number)| is_live(number)) {
            return 0;
        }
        sections.rfind(|(_, number)| is_live(number)).map_or(0, |((_, to), _)| *to)
    }

    /// Whether this replica has yet to download a part of the queue.
    pub(crate) fn is_returning(&self, queue: QueueRef) -> bool {
        self.live_end(queue) < self.end(queue)
    }

    fn change(&mut self, kernel: &mut Kernel, number: u64) -> Option<&mut EvictedObject> {
        let object = self.objects.get_mut(&number)?;
        kernel.dirty.insert(RecordKey::EvictedObject(number));
        Some(Arc::make_mut(object))
    }

    fn has_status(&self, number: u64, status: ObjectStatus) -> bool {
        self.objects.get(&number).is_some_and(|object| object.status == status)
    }

    fn set_status(&mut self, kernel: &mut Kernel, number: u64, status: ObjectStatus) {
        let now = kernel.scalars.now;
        if let Some(object) = self.change(kernel, number) {
            (object.status, object.since) = (status, now);
        }
    }

    fn remove(&mut self, kernel: &mut Kernel, number: u64) {
        let Some(object) = self.objects.remove(&number) else { return };
        for section in &object.sections {
            self.sections.remove(&(section.queue(), section.section.to));
            self.changes += 1;
        }
        kernel.dirty.insert(RecordKey::EvictedObject(number));
    }

    fn set_location(&mut self, kernel: &mut Kernel, location: Location) -> Arc<Location> {
        if *self.numbering.location != location {
            self.numbering.location = Arc::new(location);
        }
        kernel.dirty.insert(RecordKey::ObjectNumbering(Alone));
        Arc::clone(&self.numbering.location)
    }

    fn drop_sections(&mut self, kernel: &mut Kernel, keys: RangeInclusive<SectionKey>) {
        while let Some((&key, &number)) = self.sections.range(keys.clone()).next() {
            self.sections.remove(&key);
            self.changes += 1;
            let Some(object) = self.change(kernel, number) else { continue };
            object.sections.retain(|of| (of.queue(), of.section.to) != key);
            match (object.sections.is_empty() || defects::is_active(Defect::UnusedTooEarly), object.status) {
                (false, _) => {}
                (true, ObjectStatus::Returning) => self.remove(kernel, number),
                (true, _) => self.set_status(kernel, number, ObjectStatus::Unused),
            }
        }
    }

    pub(super) fn drop_topic(&mut self, kernel: &mut Kernel, topic: TopicId) {
        self.drop_sections(kernel, keys_of(queues_of(topic)));
    }

    /// Drops the sections that have no offset from `min` on.
    pub(super) fn drop_below(&mut self, kernel: &mut Kernel, queue: QueueRef, min: u64) {
        self.drop_sections(kernel, (queue, 0)..=(queue, min));
    }

    /// A new live section takes the place of the returning ones at its offsets.
    fn replace_returning(&mut self, kernel: &mut Kernel, queue: QueueRef, live_end: u64, to: u64) {
        self.drop_sections(kernel, (queue, live_end + 1)..=(queue, to));
        let next = self.sections_from(queue, to).next().filter(|(_, next)| next.section.from < to);
        let Some((number, next)) = next.map(|(object, next)| (object.at.number, *next)) else { return };
        let sections = self.change(kernel, number).into_iter().flat_map(|object| &mut object.sections);
        sections.filter(|of| **of == next).for_each(|of| of.section.from = to);
    }

    /// Forgets the returning objects that the kept files have.
    pub(super) fn settle(&mut self, kernel: &mut Kernel, returned_below: u64) {
        while let Some(number) =
            self.first_returning().map(|of| of.at.number).filter(|of| *of < returned_below)
        {
            self.remove(kernel, number);
        }
    }

    /// Returning objects are older than all others.
    fn first_returning(&self) -> Option<&Arc<EvictedObject>> {
        self.objects.iter().next().map(|(_, first)| first).filter(|of| of.status == ObjectStatus::Returning)
    }

    pub(super) fn rewind(&mut self, kernel: &mut Kernel, rewind: Rewind) {
        let ahead = self.objects.iter().filter(|(_, object)| object.since > rewind.to);
        for number in Vec::from_iter(ahead.map(|(number, _)| *number)) {
            self.change(kernel, number).into_iter().for_each(|object| object.since = rewind.to);
        }
    }

    pub(super) fn check_invariants(&self, kernel: &Kernel) -> Result<(), Inconsistency> {
        let mut previous = None;
        for entry @ (&(queue, to), number) in &self.sections {
            let found = self.resolve(entry).zip(kernel.range(queue.0, queue.1));
            let end = previous.replace((queue, to)).filter(|(of, _)| *of == queue).map(|(_, end)| end);
            let fits = found.is_some_and(|((object, of), range)| {
                let follows = match object.status {
                    ObjectStatus::Live => {
                        end.map_or(of.section.from <= range.min, |end| of.section.from == end)
                    }
                    ObjectStatus::Returning => end.is_none_or(|end| of.section.from >= end),
                    ObjectStatus::Reserved | ObjectStatus::Unused => false,
                };
                follows && range.min < to && to <= range.max
            });
            require(fits, "section of evicted object", *number)?;
        }
        Ok(())
    }
}

impl Storage {
    /// Returns the number of the first object.
    pub(crate) fn reserve_objects(&mut self, kernel: &mut Kernel, command: ReserveObjects) -> u64 {
        let (evicted, now) = (&mut self.evicted, kernel.scalars.now);
        let first = evicted.numbering.next;
        for number in evicted.numbering.first_reserved..first {
            if evicted.has_status(number, ObjectStatus::Reserved)
                && !defects::is_active(Defect::ReservationNeverEnds)
            {
                evicted.set_status(kernel, number, ObjectStatus::Unused);
            }
        }
        let location = evicted.set_location(kernel, command.location.clone());
        for at in command.refs(&location, first).map(Arc::new) {
            let number = at.number;
            let (status, header) = (ObjectStatus::Reserved, Header::default());
            evicted.objects.insert(
                number,
                Arc::new(EvictedObject { at, status, since: now, header, sections: Vec::new() }),
            );
            evicted.numbering.next = number + 1;
            kernel.dirty.insert(RecordKey::EvictedObject(number));
        }
        evicted.numbering.first_reserved = first;
        first
    }

    /// Returns the number of sections that took effect.
    pub(crate) fn evict_queues(
        &mut self,
        kernel: &mut Kernel,
        batches: &Batches,
        command: EvictQueues,
    ) -> u32 {
        let mut accepted = 0;
        for (number, content) in command.objects {
            if !self.evicted.has_status(number, ObjectStatus::Reserved) {
                continue;
            }
            self.evicted.set_status(kernel, number, ObjectStatus::Live);
            self.evicted.change(kernel, number).into_iter().for_each(|object| object.header = content.header);
            let before = accepted;
            for (section, clean_end) in content.sections {
                accepted += u32::from(self.evict(kernel, batches, number, section, clean_end));
            }
            if accepted == before {
                self.evicted.set_status(kernel, number, ObjectStatus::Unused);
            }
        }
        accepted
    }

    fn evict(
        &mut self,
        kernel: &mut Kernel,
        batches: &Batches,
        number: u64,
        mut new: EvictedSection,
        clean_end: u64,
    ) -> bool {
        let (key @ (topic, queue), to) = (new.queue(), new.section.to);
        let Some(range) = kernel.range(topic, queue) else { return false };
        let live_end = self.evicted.live_end(key);
        let start = live_end.max(range.min);
        // After a pass of compaction, the state would no longer know the aborted batches that the object has.
        let is_unchanged =
            !kernel.topic_config(topic).is_compacted() && self.seal_of(key).clean_end == clean_end;
        if !is_unchanged || !new.offsets().contains(&start) || to > batches.stable_end(topic, queue, range) {
            return false;
        }
        new.section.from = start;
        self.evicted.replace_returning(kernel, key, live_end, to);
        self.evicted.change(kernel, number).into_iter().for_each(|object| object.sections.push(new));
        self.evicted.index(number, &new);
        let seal = self.seals.entry(key).or_default();
        seal.end = seal.end.max(to);
        kernel.dirty.insert(RecordKey::Seal(key));
        kernel.release_references(topic, queue, to);
        self.settle_seal(kernel, key);
        true
    }

    pub(crate) fn move_objects(&mut self, kernel: &mut Kernel, command: MoveObjects) {
        let location = self.evicted.set_location(kernel, command.location);
        for number in command.numbers {
            let is_listed =
                [ObjectStatus::Live, ObjectStatus::Unused].map(|of| self.evicted.has_status(number, of));
            if let Some(object) =
                is_listed.contains(&true).then(|| self.evicted.change(kernel, number)).flatten()
            {
                Arc::make_mut(&mut object.at).location = Arc::clone(&location);
            }
        }
    }

    pub(crate) fn forget_objects(&mut self, kernel: &mut Kernel, command: &ForgetObjects) {
        for &number in &command.numbers {
            if self.evicted.has_status(number, ObjectStatus::Unused) {
                self.evicted.remove(kernel, number);
            }
        }
    }

    pub(crate) fn return_objects(&mut self, kernel: &mut Kernel, command: &ReturnObjects) {
        let evicted = &mut self.evicted;
        if evicted.numbering.next != command.next_number {
            return;
        }
        for (&number, object) in evicted.objects.clone().iter() {
            match object.status {
                ObjectStatus::Live => evicted.set_status(kernel, number, ObjectStatus::Returning),
                ObjectStatus::Reserved | ObjectStatus::Unused => evicted.remove(kernel, number),
                ObjectStatus::Returning => {}
            }
        }
        evicted.set_location(kernel, Location::default());
        evicted.numbering.returned_at = kernel.applying_index.get();
        // In a replay, the kept files may have them already.
        evicted.settle(kernel, self.kept.manifest.returned_below);
    }

    pub(crate) fn evicted(&self) -> &Evicted {
        &self.evicted
    }
}
