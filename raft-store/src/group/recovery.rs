//! From a directory to a state machine that Raft can go on with.
//!
//! | Found | Done |
//! |---|---|
//! | nothing | the log is empty, the members initialise it |
//! | a snapshot behind the end of the log | an installation was interrupted: the log goes on behind it, the state is restored from it |
//! | state older than the log's first entry, or none although there is a snapshot | restored from the newest snapshot that verifies |
//! | that snapshot is of a later version | refused by name |
//! | that snapshot is damaged | it is set aside, and the next older one is tried; the next start tries it again |
//! | a snapshot cannot be read | refused with its path; nothing is deleted |
//! | state newer than the durable log | refused: the owner rebuilds the state ([`OpenGroupError::StateAheadOfLog`]) |
//! | the membership file is damaged | it is written again from the log and the snapshots |
//! | the membership file names an entry that the log lacks | the entry was applied before it was synced: the file is removed, and the log and the snapshots decide |
//! | the same, but by the log this replica is the only voter | the file stays, because no crash loses an entry that a sole voter has committed |
//! | anything else | the state as it is; Raft applies what is committed behind it |

use std::io::ErrorKind;
use std::ops::Range;

use ledgermq_common::{LogIndex, Newer};

use super::errors::OpenGroupError;
use crate::io::lacks_room;
use crate::machine::{AppliedEntry, EntryId, RecoveredLog, StateMachine};
use crate::raft::log_storage::entry_from_store;
use crate::raft::membership::MembershipFile;
use crate::raft::predecessor::Own;
use crate::raft::vocabulary::{Payload, StoredMembership, entry_id};
use crate::snapshot::{SnapshotCatalog, SnapshotFile};
use crate::store::{EntryKind, LogStore, ReadError, SnapshotBoundary};

/// Payload bytes read at once by a scan.
const SCAN_BYTES_MAX: usize = 4 << 20;

/// What the machine's state is worth beside the log.
pub(super) struct Recovered {
    pub(super) applied: Option<EntryId>,
    /// As openraft is to see it here.
    pub(super) membership: StoredMembership,
}

/// A snapshot whose installation a crash interrupted; the caller resets the log to it first.
pub(super) fn interrupted_installation(
    store: &LogStore,
    catalog: &SnapshotCatalog,
) -> Option<SnapshotBoundary> {
    let boundary = catalog.newest()?.head.boundary;
    let is_behind_the_end = store.last_id().is_none_or(|last| last.index < boundary.id.index);
    is_behind_the_end.then_some(boundary)
}

/// Brings the machine to a point from which the log goes on. Blocks.
pub(super) fn recover(
    store: &LogStore,
    catalog: &SnapshotCatalog,
    membership_file: &MembershipFile,
    machine: &dyn StateMachine,
) -> Result<Recovered, OpenGroupError> {
    machine.recover(&LogBeforeRaft { store })?;
    let purged = store.purged().map(|id| id.index);
    let mut applied = machine.applied();
    let is_behind_log = applied.map(|id| id.index) < purged;
    if is_behind_log || (applied.is_none() && catalog.newest().is_some()) {
        applied = restore_newest(catalog, machine)?.or(applied);
    }
    let flushed = store.last_id();
    if let Some(ahead) = applied.filter(|applied| Some(applied.index) > flushed.map(|id| id.index)) {
        let flushed = flushed.map(|id| id.index).unwrap_or_default();
        return Err(OpenGroupError::StateAheadOfLog { applied: ahead.index, flushed });
    }
    if let Some(purged) = purged.filter(|purged| applied.map(|id| id.index) < Some(*purged)) {
        return Err(OpenGroupError::StateBehindLog { applied: applied.map(|id| id.index), purged });
    }
    let membership = match membership_file.load() {
        Ok(Some(stored)) if is_ahead_of_log(&stored, store, applied) && !is_sole_voter(store, catalog)? => {
            let group = store.identity().group;
            tracing::warn!(%group, "snapshots/membership names an entry that the log lacks; using the log's membership");
            let membership = required_membership_upto(store, catalog, applied)?;
            // A file that stayed would count again once the state has passed its index. Removing needs no space.
            membership_file.remove()?;
            membership
        }
        Ok(Some(membership)) => membership,
        Ok(None) => membership_upto(store, catalog, applied)?,
        Err(error) if error.kind() == ErrorKind::InvalidData && Newer::of(&error).is_none() => {
            let membership = required_membership_upto(store, catalog, applied).inspect_err(|_| {
                tracing::error!(group = %store.identity().group, %error, "snapshots/membership is damaged");
            })?;
            tracing::error!(group = %store.identity().group, %error, "snapshots/membership is damaged; writing it again");
            membership_file.store(&membership)?;
            membership
        }
        Err(error) => return Err(error.into()),
    };
    Ok(Recovered { applied, membership: Own::of(store).view_stored(&membership) })
}

/// Whether neither the state nor the log has the entry of `stored`.
fn is_ahead_of_log(stored: &StoredMembership, store: &LogStore, applied: Option<EntryId>) -> bool {
    let id = stored.log_id().as_ref().map(entry_id);
    let Some(id) = id.filter(|id| Some(id.index) > applied.map(|applied| applied.index)) else {
        return false;
    };
    // An entry that cannot be read is reported when Raft reads it.
    store.last_id().is_none_or(|last| last.index < id.index)
        || store.entry_id_at(id.index).is_ok_and(|logged| logged != Some(id))
}

/// By the last membership of the log. If the file has a later one, the log went back in time, and the replica must
/// not elect itself.
fn is_sole_voter(store: &LogStore, catalog: &SnapshotCatalog) -> Result<bool, OpenGroupError> {
    let last = Own::of(store).view_stored(&membership_upto(store, catalog, store.last_id())?);
    Ok(last.membership().voter_ids().eq([store.identity().node.get()]))
}

fn restore_newest(
    catalog: &SnapshotCatalog,
    machine: &dyn StateMachine,
) -> Result<Option<EntryId>, OpenGroupError> {
    for snapshot in catalog.newest_first() {
        if restore(catalog, &snapshot, machine)? {
            return Ok(Some(snapshot.head.boundary.id));
        }
    }
    Ok(None)
}

/// Returns false if the snapshot is damaged, and sets it aside.
pub(super) fn restore(
    catalog: &SnapshotCatalog,
    snapshot: &SnapshotFile,
    machine: &dyn StateMachine,
) -> std::io::Result<bool> {
    match machine.restore(snapshot.head.boundary.id, snapshot.body()) {
        Ok(()) => Ok(true),
        Err(error) if Newer::of(&error).is_some() || lacks_room(&error) => Err(error),
        Err(error) => catalog.set_aside(snapshot, error).map(|()| false),
    }
}

/// The membership in force at `applied` when nobody wrote it down: the last one in the log, or that
/// of the newest snapshot.
fn membership_upto(
    store: &LogStore,
    catalog: &SnapshotCatalog,
    applied: Option<EntryId>,
) -> Result<StoredMembership, OpenGroupError> {
    let Some(applied) = applied else { return Ok(StoredMembership::default()) };
    let snapshot = catalog.newest_upto(applied.index);
    let mut membership = snapshot.map(|file| file.head.membership).unwrap_or_default();
    let in_log = store.memberships(&(store.first_index()..applied.index.next()));
    if let Some(last) = in_log.map_err(std::io::Error::other)?.last() {
        let entries = store.read(last.index..last.index.next(), SCAN_BYTES_MAX);
        for entry in entries.map_err(std::io::Error::other)? {
            let entry = entry_from_store(entry, Own::of(store))?;
            if let Payload::Membership(found) = entry.payload {
                membership = StoredMembership::new(Some(entry.log_id), found.view);
            }
        }
    }
    Ok(membership)
}

/// As [`membership_upto`], in place of a file that is of no use.
fn required_membership_upto(
    store: &LogStore,
    catalog: &SnapshotCatalog,
    applied: Option<EntryId>,
) -> Result<StoredMembership, OpenGroupError> {
    let membership = membership_upto(store, catalog, applied)?;
    if applied.is_some() && membership.log_id().is_none() {
        // The base snapshot is lost too, so the owner has to replace the replica.
        let purged = store.purged().map(|id| id.index).unwrap_or_default();
        return Err(OpenGroupError::StateBehindLog { applied: applied.map(|id| id.index), purged });
    }
    Ok(membership)
}

struct LogBeforeRaft<'s> {
    store: &'s LogStore,
}

impl RecoveredLog for LogBeforeRaft<'_> {
    fn flushed(&self) -> Option<EntryId> {
        self.store.last_id()
    }

    fn first_index(&self) -> Option<LogIndex> {
        self.store.last_id().map(|_| self.store.oldest_index())
    }

    fn scan(
        &self,
        from: LogIndex,
        through: LogIndex,
        visit: &mut dyn FnMut(AppliedEntry) -> std::io::Result<()>,
    ) -> std::io::Result<()> {
        let mut scan = Scan::over(self.store.clone(), from..through.next());
        for entry in &mut scan {
            visit(entry.map_err(std::io::Error::other)?)?;
        }
        if scan.next > through {
            return Ok(());
        }
        Err(std::io::Error::other(format!("the log ends before entry {}, at {}", through, scan.next)))
    }
}

/// Commands of the log in order, read in pieces. Each step may touch the disk.
pub struct Scan {
    store: LogStore,
    next: LogIndex,
    end: LogIndex,
    piece: std::vec::IntoIter<AppliedEntry>,
}

impl Scan {
    pub(super) fn over(store: LogStore, range: Range<LogIndex>) -> Self {
        Self { store, next: range.start, end: range.end, piece: Vec::new().into_iter() }
    }

    fn read_piece(&mut self) -> Result<bool, ReadError> {
        let entries = self.store.read(self.next..self.end, SCAN_BYTES_MAX)?;
        let Some(last) = entries.last() else { return Ok(false) };
        self.next = last.id.index.next();
        let commands: Vec<_> = entries
            .into_iter()
            .filter(|entry| entry.kind == EntryKind::Normal)
            .map(|entry| AppliedEntry { id: entry.id, payload_at: entry.payload_at, payload: entry.payload })
            .collect();
        self.piece = commands.into_iter();
        Ok(true)
    }
}

impl Iterator for Scan {
    type Item = Result<AppliedEntry, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(entry) = self.piece.next() {
                return Some(Ok(entry));
            }
            if self.next >= self.end {
                return None;
            }
            match self.read_piece() {
                Ok(true) => {}
                Ok(false) => return None,
                Err(error) => {
                    self.end = self.next;
                    return Some(Err(error));
                }
            }
        }
    }
}
