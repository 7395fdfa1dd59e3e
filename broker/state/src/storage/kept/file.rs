//! One immutable kept file: pages of 4,096 bytes, each 4,092 bytes of content and a CRC32C. The checksum also covers
//! the id of the file and the number of the page. Every read verifies the pages that it touches.
//!
//! A record has an *address*, which takes the place of its physical offset: bit 62, the upper 36 bits of the file's id,
//! and 26 bits for its position. The id is a hash of the content, so an address that a client learned from another
//! replica names the same record or none. From feature level 5 on, clients get the [origin](crate::storage::kept::origins) instead.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use ledgermq_common::PhysicalOffset;
use ledgermq_raft_store::io::{Disk, DiskFile};
use parking_lot::Mutex;

use super::origins::Header;
use crate::log_target::LOG_TARGET;
use crate::message::address::KEPT;

pub(crate) const PAGE_BYTES: usize = 4_096;
pub(crate) const CONTENT_BYTES: usize = PAGE_BYTES - 4;
/// Pages that are written, copied or scrubbed at a time.
const PIECE_PAGES: usize = 256;
pub(crate) const POSITION_BITS: u32 = 26;
/// Ids that differ by this have different addresses.
pub(super) const ID_STEP: u64 = 1 << (POSITION_BITS + 2);
/// No record ends beyond this position.
pub(crate) const POSITION_MAX: u64 = (1 << POSITION_BITS) - 1;
/// Stands for the records that a damaged page would have named. Reading it fails with that damage, so no reader takes
/// them for removed.
pub(crate) const UNREADABLE: PhysicalOffset = PhysicalOffset(KEPT | POSITION_MAX);

pub(super) fn address_of(id: u64, position: u64) -> PhysicalOffset {
    PhysicalOffset(KEPT | ((id / ID_STEP) << POSITION_BITS) | position)
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeptError {
    #[error("{} is damaged: {reason}", path.display())]
    Damaged { path: PathBuf, reason: String },
    #[error("compaction has moved the message to another file; retry")]
    Replaced,
    #[error("the message is in object {object} of the bucket, and is not downloaded yet; retry")]
    Unavailable { object: String },
}

/// The content of a kept file, or of an object in the bucket.
pub(crate) trait Content: std::fmt::Debug + Sync {
    /// Returns verified bytes.
    fn read(&self, at: u64, len: usize) -> Result<Bytes, KeptError>;

    fn bytes(&self) -> u64;

    fn address(&self, position: u64) -> PhysicalOffset;

    /// Stands for the records that a failed read would have named.
    fn unreadable(&self) -> PhysicalOffset;

    fn damaged(&self, reason: String) -> KeptError;

    /// `None` for a file without origins.
    fn header(&self) -> Result<Option<Header>, KeptError>;
}

impl Content for KeptFile {
    fn read(&self, at: u64, len: usize) -> Result<Bytes, KeptError> {
        Self::read(self, at, len)
    }

    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn address(&self, position: u64) -> PhysicalOffset {
        address_of(self.id, position)
    }

    fn unreadable(&self) -> PhysicalOffset {
        UNREADABLE
    }

    fn damaged(&self, reason: String) -> KeptError {
        Self::damaged(self, reason)
    }

    fn header(&self) -> Result<Option<Header>, KeptError> {
        if let Some(header) = self.header.get() {
            return Ok(*header);
        }
        let header = Header::at_start_of(self)?;
        Ok(*self.header.get_or_init(|| header))
    }
}

impl From<KeptError> for io::Error {
    fn from(error: KeptError) -> Self {
        Self::other(error)
    }
}

/// The number of failed reads in a directory, and the last one of each file.
#[derive(Debug, Default)]
pub(super) struct Failures(pub(super) Mutex<(u64, BTreeMap<PathBuf, KeptError>)>);

impl Failures {
    pub(super) fn note(&self, path: &Path, reason: impl ToString) -> KeptError {
        let error = KeptError::Damaged { path: path.to_owned(), reason: reason.to_string() };
        let (count, last) = &mut *self.0.lock();
        *count += 1;
        if last.insert(path.to_owned(), error.clone()).is_none() {
            tracing::error!(target: LOG_TARGET, %error, "a kept file is corrupt");
        }
        error
    }
}

#[derive(Debug)]
pub struct KeptFile {
    pub id: u64,
    /// Of the content.
    pub(super) bytes: u64,
    pub(super) path: PathBuf,
    pub(super) disk: Arc<dyn Disk>,
    /// `None` if the file is missing.
    pub(super) handle: Option<Arc<dyn DiskFile>>,
    pub(super) failures: Arc<Failures>,
    /// Read when it is first needed.
    pub(super) header: OnceLock<Option<Header>>,
}

impl KeptFile {
    pub fn disk_bytes(&self) -> u64 {
        self.bytes.div_ceil(CONTENT_BYTES as u64) * PAGE_BYTES as u64
    }

    pub(super) fn damaged(&self, reason: impl ToString) -> KeptError {
        self.failures.note(&self.path, reason)
    }

    /// Reads the whole file. It is opened again, because a handle outlasts the deletion of its file.
    pub fn verify(&self) -> Result<(), KeptError> {
        if self.disk.open(&self.path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            return Err(self.damaged("the file is missing"));
        }
        pieces(self.bytes).try_for_each(|pages| self.read_pages(pages).map(drop))
    }

    pub(super) fn read(&self, at: u64, len: usize) -> Result<Bytes, KeptError> {
        let end = at.saturating_add(len as u64);
        if end > self.bytes {
            return Err(
                self.damaged(format_args!("it has {} bytes, and {at}..{end} is referenced", self.bytes))
            );
        }
        let per_page = CONTENT_BYTES as u64;
        let mut bytes = self.read_pages(at / per_page..end.div_ceil(per_page))?;
        for page in 1..bytes.len() / PAGE_BYTES {
            bytes.copy_within(page * PAGE_BYTES..page * PAGE_BYTES + CONTENT_BYTES, page * CONTENT_BYTES);
        }
        let start = (at % per_page) as usize;
        // A small record must not keep its pages in memory.
        Ok(match len < PAGE_BYTES {
            true => Bytes::copy_from_slice(&bytes[start..start + len]),
            false => Bytes::from(bytes).slice(start..start + len),
        })
    }

    /// With their checksums.
    pub(super) fn read_pages(&self, pages: Range<u64>) -> Result<Vec<u8>, KeptError> {
        let handle = self.handle.as_ref().ok_or_else(|| self.damaged("the file is missing"))?;
        let mut bytes = vec![0; (pages.end - pages.start) as usize * PAGE_BYTES];
        match handle.read_at(&mut bytes, pages.start * PAGE_BYTES as u64) {
            Ok(read) if read == bytes.len() => {}
            Ok(_) => return Err(self.damaged("the file is truncated")),
            Err(error) => return Err(self.damaged(error)),
        }
        check_pages(self.id, pages.start, &bytes).map_err(|reason| self.damaged(reason))?;
        Ok(bytes)
    }
}

/// Divides the pages of a file with so many bytes of content.
pub(super) fn pieces(bytes: u64) -> impl Iterator<Item = Range<u64>> {
    let pages = bytes.div_ceil(CONTENT_BYTES as u64);
    (0..pages).step_by(PIECE_PAGES).map(move |first| first..pages.min(first + PIECE_PAGES as u64))
}

pub(crate) fn encode_pages(id: u64, content: &[u8], pages: Range<u64>) -> Vec<u8> {
    let mut out = Vec::with_capacity((pages.end - pages.start) as usize * PAGE_BYTES);
    for (chunk, number) in content[pages.start as usize * CONTENT_BYTES..].chunks(CONTENT_BYTES).zip(pages) {
        let start = out.len();
        out.extend_from_slice(chunk);
        out.resize(start + CONTENT_BYTES, 0);
        out.extend_from_slice(&checksum(id, number, &out[start..]));
    }
    out
}

pub(crate) fn check_pages(id: u64, first: u64, pages: &[u8]) -> Result<(), String> {
    let is_wrong = |(number, page): &(u64, &[u8])| {
        checksum(id, *number, &page[..CONTENT_BYTES]) != page[CONTENT_BYTES..]
    };
    match (first..).zip(pages.chunks_exact(PAGE_BYTES)).find(is_wrong) {
        Some((number, _)) => Err(format!("page {number} has a wrong checksum")),
        None => Ok(()),
    }
}

fn checksum(id: u64, page: u64, content: &[u8]) -> [u8; 4] {
    let place = (u128::from(page) << 64) | u128::from(id);
    crc32c::crc32c_append(crc32c::crc32c(&place.to_le_bytes()), content).to_le_bytes()
}
