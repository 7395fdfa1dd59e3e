//! Kept files: the messages that outlive their segments, because their topic is compacted or has a long retention
//! (ADR 0078). The log [decides](crate::storage::seals) what they hold, and each replica writes its own.
//!
//! | Module | Subject |
//! |---|---|
//! | this one | the manifest: which offsets of which queue are in which file |
//! | [`file`] | checksummed pages, and the addresses of records |
//! | [`section`] | what one file has of one queue |
//! | [`item`] | what a section stores for one record |
//! | [`origins`] | the addresses that the messages had in the log |
//! | [`store`] | the directory |
//! | [`copy`] | the files as a stream, for a new replica or a backup |
//! | [`kept_size`](crate::retention::kept_size) | their share in the limit on disk space |
//!
//! Unlike the indexes, kept files cannot be rebuilt once their segments are deleted.

pub(crate) mod copy;
pub(crate) mod file;
pub(crate) mod item;
pub(crate) mod origins;
pub(crate) mod section;
pub(crate) mod store;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};
use ledgermq_common::{LogIndex, PhysicalOffset, QueueId};

use self::file::{KeptError, KeptFile, address_of};
use self::section::{OpenSection, Section};
use super::relocations::Passes;
use crate::encoding::encoded::{Encoded, encoded_fields, extended_fields};
use crate::encoding::wire::FieldReader;
use crate::index::consume_queue::span::Span;
use crate::kernel::key_index::KeyEntry;
use crate::names::TopicId;

const MANIFEST_MAGIC: [u8; 8] = *b"LMQKPM01";

pub(crate) type QueueRef = (TopicId, u32);

/// Encoded as the magic, the fields in their order, and the CRC32C of both.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Manifest {
    /// The files reflect no entry after this one.
    pub(crate) applied: u64,
    /// The last snapshot whose copy of the files replaced those of this replica.
    installed: u64,
    /// The files have what was needed of the [returning objects](crate::storage::evicted::returning) below this number.
    pub(crate) returned_below: u64,
    /// The length of the content of each file, by its id.
    pub(crate) files: BTreeMap<u64, u64>,
    pub(crate) queues: BTreeMap<QueueRef, Arc<KeptQueue>>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct KeptQueue {
    /// An offset below this one is in a section, or else it was removed or has expired.
    pub(crate) end: u64,
    /// The passes that this replica has completed.
    pub(crate) passes: Passes,
    /// The first tombstone that the last pass retained.
    pub(crate) first_tombstone: Option<u64>,
    /// In ascending order of offsets, without overlaps.
    pub(crate) sections: Vec<Section>,
}

extended_fields!(Manifest { applied; installed + { returned_below }; files, queues });
encoded_fields!(KeptQueue { end, passes, first_tombstone, sections });

impl Manifest {
    fn encode(&self) -> Bytes {
        let mut out = BytesMut::from(&MANIFEST_MAGIC[..]);
        self.put(&mut out);
        out.put_u32_le(crc32c::crc32c(&out));
        out.freeze()
    }

    fn decode(bytes: &Bytes) -> Option<Self> {
        let (content, crc) = bytes.split_last_chunk::<4>()?;
        let fields = content.strip_prefix(&MANIFEST_MAGIC)?;
        let fields = (crc32c::crc32c(content).to_le_bytes() == *crc).then(|| bytes.slice_ref(fields))?;
        let manifest = Self::read(&mut FieldReader::new(&fields), "manifest").ok()?;
        let has_files = manifest.sections().all(|(_, section)| manifest.files.contains_key(&section.file));
        has_files.then_some(manifest)
    }

    pub(crate) fn sections(&self) -> impl Iterator<Item = (QueueRef, &Section)> {
        self.queues
            .iter()
            .flat_map(|(&queue, kept)| kept.sections.iter().map(move |section| (queue, section)))
    }
}

impl KeptQueue {
    /// The sections that have offsets within the range.
    pub(crate) fn within(&self, offsets: Range<u64>) -> &[Section] {
        let rest = &self.sections[self.sections.partition_point(|section| section.to <= offsets.start)..];
        &rest[..rest.partition_point(|section| section.from < offsets.end && !offsets.is_empty())]
    }

    /// Replaces the offsets of `new`. They begin inside a section only where its earlier ones have expired.
    pub(crate) fn splice(&mut self, mut new: Section) {
        new.origin = self.within(new.from..new.to).iter().map(|old| old.origin).fold(new.origin, Ord::max);
        self.sections.retain(|old| old.to <= new.from || old.to > new.to);
        let at = self.sections.partition_point(|old| old.to <= new.from);
        if let Some(next) = self.sections.get_mut(at) {
            next.from = next.from.max(new.to);
        }
        self.end = self.end.max(new.to);
        if !new.is_empty() {
            self.sections.insert(at, new);
        }
    }
}

/// A manifest with its open files. Readers share it without the state lock, so it is only ever replaced.
#[derive(Debug, Default)]
pub struct KeptFiles {
    pub(crate) manifest: Manifest,
    /// Counts the manifests since the directory was opened.
    pub(crate) version: u64,
    /// By their first address.
    files: BTreeMap<PhysicalOffset, Arc<KeptFile>>,
    /// The queue and the first offset of each section, by its first address.
    addresses: BTreeMap<PhysicalOffset, (QueueRef, u64)>,
}

impl KeptFiles {
    /// The files belong to a log that has at least this entry.
    pub fn last_entry(&self) -> LogIndex {
        LogIndex(self.manifest.applied)
    }

    /// Whether they have what is needed of a returning object.
    pub fn has_returned(&self, number: u64) -> bool {
        number < self.manifest.returned_below
    }

    pub fn disk_bytes(&self) -> u64 {
        self.files().map(|file| file.disk_bytes()).sum()
    }

    pub fn files(&self) -> impl Iterator<Item = &Arc<KeptFile>> {
        self.files.values()
    }

    /// Each queue with the offset below which the files stand in for the log.
    pub fn queues(&self) -> impl Iterator<Item = (TopicId, QueueId, u64)> {
        self.manifest.queues.iter().map(|(&(topic, queue), kept)| (topic, QueueId(queue), kept.end))
    }

    pub(crate) fn queue(&self, queue: QueueRef) -> Option<&Arc<KeptQueue>> {
        self.manifest.queues.get(&queue)
    }

    pub(crate) fn open<'a>(&'a self, section: &'a Section) -> OpenSection<'a> {
        OpenSection { section, file: &*self.files[&address_of(section.file, 0)] }
    }

    /// The sections of a queue that have offsets within the range.
    pub fn sections(
        &self,
        topic: TopicId,
        queue: QueueId,
        offsets: Range<u64>,
    ) -> impl Iterator<Item = OpenSection<'_>> {
        let sections = self.queue((topic, queue.get())).map(|kept| kept.within(offsets));
        sections.into_iter().flatten().map(|section| self.open(section))
    }

    /// One step of [`BrokerState::spans`](crate::BrokerState::spans), below the queue's [end](KeptQueue::end).
    pub(crate) fn spans(
        &self,
        topic: TopicId,
        queue: QueueId,
        offsets: Range<u64>,
        max: usize,
    ) -> (Vec<Span>, u64) {
        let mut spans = Vec::new();
        for open in self.sections(topic, queue, offsets.clone()) {
            if let Some(next) = open.read_spans(offsets.clone(), max, &mut spans) {
                return (spans, next);
            }
        }
        (spans, offsets.end)
    }

    /// The span that has the message with this address, and its queue.
    pub(crate) fn span_at(&self, address: PhysicalOffset) -> Result<Option<(QueueRef, Span)>, KeptError> {
        let Some((_, &(queue, from))) = self.addresses.range(..=address).next_back() else { return Ok(None) };
        let open = self.sections(queue.0, QueueId(queue.1), from..from + 1).next();
        Ok(open.map(|open| open.span_at(address)).transpose()?.flatten().map(|span| (queue, span)))
    }

    /// The address of the message that was first stored at `origin`. Damage is an error only if no other file has it.
    pub(crate) fn find_origin(&self, origin: PhysicalOffset) -> Result<Option<PhysicalOffset>, KeptError> {
        let mut not_found = Ok(None);
        for file in self.files() {
            match origins::find_origin(&**file, origin, |at| Ok(self.span_at(at)?.map(|(_, span)| span))) {
                Ok(None) => {}
                Ok(found) => return Ok(found),
                Err(error) => not_found = Err(error),
            }
        }
        not_found
    }

    /// The records of a topic that may have one of these hashes of the key index.
    pub(crate) fn search(&self, topic: TopicId, hashes: &[u64]) -> Vec<KeyEntry> {
        let queues = self.manifest.queues.range((topic, 0)..=(topic, u32::MAX));
        let mut found = Vec::new();
        for open in queues.flat_map(|(_, kept)| &kept.sections).map(|section| self.open(section)) {
            open.search_all(topic, hashes, &mut found);
        }
        found
    }
}
