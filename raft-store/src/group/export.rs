//! What is applied of a log, read out for a backup. [`super::Import`] makes a log of it again.
//!
//! It is what a new replica would be sent: the log from its first entry, or, where that is released, the
//! snapshot at the purge pointer and all behind it ([`crate::snapshot`] says why that is enough).
//!
//! | Found | Answer |
//! |---|---|
//! | the log has another chain at the entry where the backup ends, or ends before it | [`ExportError::OtherHistory`] |
//! | what follows that entry is released, before or while it is read | [`ExportError::Released`] |
//! | a full export would lack retained messages | [`ExportError::Incomplete`] |

use bytes::{Bytes, BytesMut};
use ledgermq_common::{LogIndex, PhysicalOffset};

use super::{Group, Inner};
use crate::machine::SnapshotReader;
use crate::raft::membership::put_stored;
use crate::snapshot::{IncompleteCopy, check_log_start};
use crate::store::{LogStore, ReadError, SnapshotBoundary, StoredEntry};

/// Payload of one piece, unless a single entry has more.
const PIECE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error("the last entry of the backup, {index}, is not part of this log")]
    OtherHistory { index: LogIndex },
    #[error("the backup needs entry {wanted}, and retention has released the log up to entry {oldest}")]
    Released { wanted: LogIndex, oldest: LogIndex },
    #[error(transparent)]
    Incomplete(#[from] IncompleteCopy),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("the base snapshot of the log: {0}")]
    Snapshot(#[from] std::io::Error),
}

/// The snapshot that stands for the beginning of a log.
pub struct Base {
    pub boundary: SnapshotBoundary,
    pub membership: Bytes,
    /// It names no files.
    pub body: SnapshotReader,
}

pub struct Export {
    /// Goes before the entries.
    pub base: Option<Base>,
    pub last: LogIndex,
    store: LogStore,
    next: LogIndex,
}

/// Entries of one segment.
pub struct Exported {
    pub segment: u64,
    pub entries: Vec<StoredEntry>,
    /// The log behind the last of them.
    pub boundary: SnapshotBoundary,
}

impl Group {
    /// What is applied now behind an entry, given with its chain; all of it with `None`. Blocks.
    pub fn export(&self, after: Option<(LogIndex, u64)>) -> Result<Export, ExportError> {
        let store = self.inner.store.clone();
        let (base, next) = match after {
            Some((index, chain)) => {
                check_kept(&store, index.next())?;
                if store.boundary_at(index)?.is_none_or(|boundary| boundary.chain != chain) {
                    return Err(ExportError::OtherHistory { index });
                }
                (None, index.next())
            }
            None if store.oldest_index() == LogIndex(0) => (None, LogIndex(0)),
            None => {
                let base = self.base()?;
                let next = base.boundary.id.index.next();
                (Some(base), next)
            }
        };
        // Read after the snapshot is chosen: by this entry the state refers to nothing in front of it.
        let last = self.inner.progress.applied().unwrap_or_default();
        Ok(Export { base, last, store, next })
    }

    /// Where the entry after `index` begins; `None` if the log does not have `index`. Blocks.
    pub fn offset_after(&self, index: LogIndex) -> Result<Option<PhysicalOffset>, ReadError> {
        Ok(self.inner.store.boundary_at(index)?.map(|boundary| boundary.next_physical_offset))
    }

    /// Fails if a new replica that is filled from this one would lack retained messages, as far as is known
    /// without reading the disk. It may also fail while committed entries are still to be applied.
    pub fn check_complete(&self) -> Result<(), IncompleteCopy> {
        let Inner { store, machine, catalog, .. } = &*self.inner;
        check_log_start(store, &**machine)?;
        if let Some(damage) = machine.prefix_damage() {
            return Err(IncompleteCopy::DamagedPrefix(damage));
        }
        match store.purged() {
            Some(_) => catalog.base(store, &**machine).map(drop),
            None => Ok(()),
        }
    }

    fn base(&self) -> Result<Base, ExportError> {
        let Inner { store, machine, catalog, .. } = &*self.inner;
        check_log_start(store, &**machine)?;
        // Each round that does not return has marked a snapshot as damaged.
        loop {
            let file = catalog.base(store, &**machine)?;
            let body = match catalog.verify(&file).and_then(|()| file.copy(&**machine)) {
                Ok((body, _)) => body,
                Err(_) if file.damage().is_some() => continue,
                Err(error) => return Err(error.into()),
            };
            let mut membership = BytesMut::new();
            put_stored(&mut membership, &file.head.membership);
            return Ok(Base { boundary: file.head.boundary, membership: membership.freeze(), body });
        }
    }
}

impl Export {
    /// `None` behind the last entry. Blocks.
    pub fn next_piece(&mut self) -> Result<Option<Exported>, ExportError> {
        if self.next > self.last {
            return Ok(None);
        }
        check_kept(&self.store, self.next)?;
        let mut entries = self.store.read(self.next..self.last.next(), PIECE_BYTES_MAX)?;
        // An empty payload may start where its segment ends.
        let segment_of = |entry: &StoredEntry| (entry.payload_at.get() - 1) / self.store.segment_bytes();
        let segment = entries.first().map_or(0, segment_of);
        entries.retain(|entry| segment_of(entry) == segment);
        let boundary = entries.last().map(|last| self.store.boundary_at(last.id.index)).transpose()?;
        let released = ExportError::Released { wanted: self.next, oldest: self.store.oldest_index() };
        let boundary = boundary.flatten().ok_or(released)?;
        self.next = boundary.id.index.next();
        Ok(Some(Exported { segment, entries, boundary }))
    }
}

fn check_kept(store: &LogStore, wanted: LogIndex) -> Result<(), ExportError> {
    let oldest = store.oldest_index();
    if wanted < oldest { Err(ExportError::Released { wanted, oldest }) } else { Ok(()) }
}
