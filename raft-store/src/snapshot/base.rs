//! Whether this replica can produce a complete copy of its group, for another replica or for a backup.
//!
//! A copy is a snapshot and the log after it. It holds every retained message only if the snapshot ends at or
//! before [`StateMachine::retained_from`]; such a snapshot is a *base*. A state that is still catching up
//! reports a lower offset than the group's, so a verdict is exact only once all committed entries are applied.

use std::io::{self, Read};

use ledgermq_common::{LogIndex, PhysicalOffset};

use super::catalog::{SnapshotCatalog, SnapshotFile};
use crate::machine::{SnapshotReader, StateMachine};
use crate::store::LogStore;

/// Why a copy made from this replica would lack retained messages.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IncompleteCopy {
    #[error("the log starts at offset {start}, but messages from offset {retained_from} on are retained")]
    LogStartsLate { start: PhysicalOffset, retained_from: PhysicalOffset },
    #[error(
        "the base snapshot at entry {purged} is {cause}, and every later snapshot skips retained messages"
    )]
    NoBase { purged: LogIndex, cause: String },
    #[error("{0}")]
    DamagedPrefix(String),
}

/// Fails if the log lacks bytes that the state refers to.
pub(crate) fn check_log_start(store: &LogStore, machine: &dyn StateMachine) -> Result<(), IncompleteCopy> {
    // In this order: both only grow, and the log start follows the retained offset.
    let (start, retained_from) = (store.discarded_below(), machine.retained_from());
    if start > retained_from { Err(IncompleteCopy::LogStartsLate { start, retained_from }) } else { Ok(()) }
}

/// Whether the error says that bytes are wrong or missing, as opposed to a transient failure.
pub(super) fn is_damage(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof | io::ErrorKind::NotFound
    )
}

impl SnapshotCatalog {
    /// The oldest base at or after the purge pointer that is not known to be damaged.
    pub(crate) fn base(
        &self,
        store: &LogStore,
        machine: &dyn StateMachine,
    ) -> Result<SnapshotFile, IncompleteCopy> {
        loop {
            let purged = store.purged();
            let found = self.base_from(purged.unwrap_or_default().index, machine.retained_from());
            // If the pointer moved meanwhile, the old base may have been deleted for that reason.
            if found.is_ok() || store.purged() == purged {
                return found;
            }
        }
    }

    fn base_from(
        &self,
        purged: LogIndex,
        retained_from: PhysicalOffset,
    ) -> Result<SnapshotFile, IncompleteCopy> {
        let mut cause = "missing, or its header is damaged".to_owned();
        for file in self.newest_first().into_iter().rev().filter(|file| file.index() >= purged) {
            match file.damage() {
                Some(damage) if file.index() == purged => cause = format!("damaged ({damage})"),
                None if file.head.boundary.next_physical_offset <= retained_from => return Ok(file),
                _ => {}
            }
        }
        Err(IncompleteCopy::NoBase { purged, cause })
    }
}

impl SnapshotFile {
    /// The body with the content of the files that it names, and its length. The reader verifies every byte,
    /// and marks the snapshot if one is wrong.
    pub(crate) fn whole_body(&self, machine: &dyn StateMachine) -> io::Result<(SnapshotReader, u64)> {
        let bytes = self.noting_damage(self.body_bytes())?;
        let made = self.noting_damage(machine.snapshot_for_peer(self.body(), bytes))?;
        let (body, bytes) = made.unwrap_or_else(|| (self.body(), bytes));
        Ok((Box::new(NotingDamage { file: self.clone(), body }), bytes))
    }

    /// The whole body behind the machine's [prefix](StateMachine::copy_prefix), whose damage is not the snapshot's.
    pub(crate) fn copy(&self, machine: &dyn StateMachine) -> io::Result<(SnapshotReader, u64)> {
        let (body, bytes) = self.whole_body(machine)?;
        Ok(match machine.copy_prefix(self.body())? {
            Some((prefix, more)) => (Box::new(prefix.chain(body)), more + bytes),
            None => (body, bytes),
        })
    }
}

struct NotingDamage {
    file: SnapshotFile,
    body: SnapshotReader,
}

impl Read for NotingDamage {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.file.noting_damage(self.body.read(into))
    }
}
