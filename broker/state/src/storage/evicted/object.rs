//! An object in the bucket. It has the format of a [kept file](crate::storage::kept::file), with the checksum of its
//! content as the id, so a page of another object or from another position fails verification.

use std::ops::Range;
use std::sync::Arc;

use ledgermq_common::PhysicalOffset;
use ledgermq_common::clock::UnixMillis;
use xxhash_rust::xxh3::xxh3_64;

use crate::encoding::encoded::{encoded_fields, numbered_names};
use crate::names::TopicId;
use crate::storage::kept::QueueRef;
use crate::storage::kept::file::{CONTENT_BYTES, PAGE_BYTES, check_pages};
use crate::storage::kept::origins::Header;
use crate::storage::kept::section::Section;

/// Where objects are stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    /// The value that `tiering.url` had.
    pub url: String,
    /// Below `url`. It belongs to one identity of one broker group.
    pub folder: String,
}

impl std::fmt::Display for Location {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.url.trim_end_matches('/'), self.folder)
    }
}

/// All that is needed to download and verify an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectRef {
    pub location: Arc<Location>,
    /// Counts the objects of a broker group.
    pub number: u64,
    /// Tells the objects of a cloned cluster from those of its original.
    pub(crate) reserved_at: UnixMillis,
    /// The XXH3 of the content.
    pub checksum: u64,
    /// Of the content.
    pub bytes: u64,
}

impl ObjectRef {
    pub const PAGE_BYTES: u64 = PAGE_BYTES as u64;
    pub const PAGE_CONTENT_BYTES: u64 = CONTENT_BYTES as u64;

    pub fn name(&self) -> String {
        format!("{:020}-{}-{:016x}", self.number, self.reserved_at.get(), self.checksum)
    }

    /// Its size in the bucket.
    pub fn stored_bytes(&self) -> u64 {
        self.bytes.div_ceil(Self::PAGE_CONTENT_BYTES).saturating_mul(Self::PAGE_BYTES)
    }

    /// Verifies whole pages, of which the first has this number, and returns their content.
    pub fn content_of(&self, first_page: u64, pages: &[u8]) -> Result<Vec<u8>, String> {
        if !pages.len().is_multiple_of(PAGE_BYTES) {
            return Err("it ends inside a page".to_owned());
        }
        check_pages(self.checksum, first_page, pages)?;
        Ok(Vec::from_iter(pages.chunks_exact(PAGE_BYTES).map(|page| &page[..CONTENT_BYTES])).concat())
    }

    /// Verifies the whole object, and returns its content.
    pub fn whole_content(&self, pages: &[u8]) -> Result<Vec<u8>, String> {
        let mut content = self.content_of(0, pages)?;
        content.truncate(self.bytes as usize);
        let is_intact = content.len() as u64 == self.bytes && xxh3_64(&content) == self.checksum;
        is_intact.then_some(content).ok_or_else(|| "its content has a wrong checksum".to_owned())
    }
}

/// What an object has of one queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EvictedSection {
    pub(crate) topic: TopicId,
    pub(crate) queue: u32,
    pub(crate) section: Section,
    pub(crate) first_stored_at: UnixMillis,
    /// Bounds of the [origins](crate::storage::kept::origins) of its messages.
    pub(crate) least_origin: PhysicalOffset,
    pub(crate) origins_end: PhysicalOffset,
}

impl EvictedSection {
    pub(crate) fn queue(&self) -> QueueRef {
        (self.topic, self.queue)
    }

    pub(crate) fn offsets(&self) -> Range<u64> {
        self.section.from..self.section.to
    }
}

/// | From | To | By |
/// |---|---|---|
/// | | `Reserved` | `ReserveObjects` |
/// | `Reserved` | `Live` | `EvictQueues` |
/// | `Reserved` | `Unused` | the next `ReserveObjects`, or an `EvictQueues` whose queues have changed |
/// | `Live` | `Unused` | the expiry or deletion of its last message |
/// | `Live` | `Returning` | `ReturnObjects` |
/// | `Unused` | | `ForgetObjects` or `ReturnObjects` |
/// | `Returning` | | its download, on each replica by itself |
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectStatus {
    Reserved = 0,
    Live = 1,
    Unused = 2,
    Returning = 3,
}

impl ObjectStatus {
    fn from_number(number: u8) -> Option<Self> {
        [Self::Reserved, Self::Live, Self::Unused, Self::Returning].get(usize::from(number)).copied()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EvictedObject {
    pub at: Arc<ObjectRef>,
    pub status: ObjectStatus,
    /// When it got that status.
    pub since: UnixMillis,
    pub(crate) header: Header,
    /// Those with retained messages, in the order of their positions.
    pub(crate) sections: Vec<EvictedSection>,
}

numbered_names! { ObjectStatus }
encoded_fields!(Location { url, folder });
encoded_fields!(ObjectRef { location, number, reserved_at, checksum, bytes });
encoded_fields!(EvictedSection { topic, queue, section, first_stored_at, least_origin, origins_end });
encoded_fields!(EvictedObject { at, status, since, header, sections });
