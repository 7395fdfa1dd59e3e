//! Where a checkpoint of the state's records is stored: derived, and never trusted more than that.
//!
//! A checkpoint is a header and records, committed together or not at all. Loading gives back what
//! the last commit left, or says that it cannot; then the directory is moved aside and the state is
//! made again from a snapshot or the log.

mod record_files;
pub(crate) mod sled_store;

use std::io;

use bytes::Bytes;
use ledgermq_raft_store::io::lacks_room;

/// One record: its key, and its value unless it is deleted.
pub(crate) type Change = (Vec<u8>, Option<Bytes>);

pub(crate) struct Checkpoint {
    pub(crate) header: Bytes,
    /// Keys and values, in the order of the keys. After an error, none of them may be used.
    pub(crate) records: Box<dyn Iterator<Item = Result<(Bytes, Bytes), MetaStoreError>>>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum MetaStoreError {
    #[error("the checkpoint is damaged: {reason}")]
    Damaged { reason: String },
    #[error("the process exited while the checkpoint was being opened")]
    Interrupted,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl MetaStoreError {
    /// The disk is full. Nothing is damaged: what is there stays, and is written later.
    pub(crate) fn lacks_room(&self) -> bool {
        matches!(self, Self::Io(error) if lacks_room(error))
    }
}

impl From<MetaStoreError> for io::Error {
    fn from(error: MetaStoreError) -> Self {
        match error {
            MetaStoreError::Io(error) => error,
            other => Self::other(other),
        }
    }
}

pub(crate) trait MetaStore: Send {
    /// The last committed checkpoint; `None` when there is none yet.
    fn load(&mut self) -> Result<Option<Checkpoint>, MetaStoreError>;

    /// Replaces the header and changes records, in one atomic and durable step. The keys are distinct.
    fn commit(
        &mut self,
        header: &[u8],
        changes: &mut dyn Iterator<Item = Change>,
    ) -> Result<(), MetaStoreError>;

    /// Announces that the records will grow without a limit, so the store must not keep a copy of them in memory.
    fn expect_growth(&mut self) {}

    /// Starts again with nothing; what was there is set aside for inspection when it was damaged.
    fn reset(&mut self, damaged: bool) -> Result<(), MetaStoreError>;
}

/// A checkpoint in memory: for simulations, and as the model the durable one is tested against.
#[cfg(test)]
#[derive(Debug, Default)]
pub(crate) struct MemoryStore {
    checkpoint: Option<(Bytes, std::collections::BTreeMap<Bytes, Bytes>)>,
}

#[cfg(test)]
impl MetaStore for MemoryStore {
    fn load(&mut self) -> Result<Option<Checkpoint>, MetaStoreError> {
        let checkpoint = self.checkpoint.clone();
        Ok(checkpoint
            .map(|(header, records)| Checkpoint { header, records: Box::new(records.into_iter().map(Ok)) }))
    }

    fn commit(
        &mut self,
        header: &[u8],
        changes: &mut dyn Iterator<Item = Change>,
    ) -> Result<(), MetaStoreError> {
        let (stored_header, records) = self.checkpoint.get_or_insert_default();
        *stored_header = Bytes::copy_from_slice(header);
        for (key, value) in changes {
            match value {
                Some(value) => records.insert(key.into(), value),
                None => records.remove(key.as_slice()),
            };
        }
        Ok(())
    }

    fn reset(&mut self, _damaged: bool) -> Result<(), MetaStoreError> {
        self.checkpoint = None;
        Ok(())
    }
}
