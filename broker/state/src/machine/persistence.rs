//! What the state writes: checkpoints for its own restart, snapshots for Raft, and how it comes back.
//!
//! A snapshot names the files of a checkpoint at the same entry. So both begin with a *delta*, taken under
//! the state's lock, and deltas are written in the order in which they were taken, by whoever comes first:
//!
//! | Who | Takes a delta | Writes |
//! |---|---|---|
//! | the checkpoint thread | when one is due | all that wait |
//! | apply, for a snapshot | before the next entry | nothing: it must not wait for a disk |
//! | the reader of the snapshot | no | those up to its own |
//!
//! A delta is written once the log is flushed up to it. The checkpoint thread waits for that. The reader need
//! not: Raft reads a snapshot only when the log is flushed so far. A host that has no thread which may wait
//! begins a checkpoint, and writes it when the time has come.
//!
//! | Failure | Consequence |
//! |---|---|
//! | the disk has no room for a delta | it and those behind it are taken back into the state, and the next one holds them; the snapshot is not taken |
//! | writing a delta fails otherwise | the state takes no more entries: the process ends and starts over |
//! | the files cannot be shared | the snapshot fails; the checkpoint counts |
//! | nobody reads the snapshot | its delta is written as a checkpoint |
//! | the state is replaced by a snapshot, or closed | deltas go with it; a snapshot of it that is still to be read holds everything itself |

use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};

use ledgermq_common::LogIndex;
use ledgermq_raft_store::{EntryId, SnapshotReader};
use parking_lot::Mutex;

use super::applied::Applied;
use super::arriving::Arriving;
use super::checkpoint::{CheckpointFiles, Delta};
use super::run_set::RunSet;
use super::shared_files::SharedFiles;
use super::snapshot::for_peer::ForPeer;
use super::snapshot::reading::receive;
use super::snapshot::{Captured, NamedFiles, SnapshotStream};
use super::{BrokerState, CheckpointError};
use crate::storage::kept::copy;

/// Where the reader of a snapshot finds the files of its delta.
type Ticket = Mutex<Option<io::Result<NamedFiles>>>;

/// A delta that is not written yet.
#[derive(Debug)]
pub(crate) struct WaitingDelta {
    delta: Delta,
    /// Gone when nobody reads the snapshot any more.
    snapshot: Option<Weak<Ticket>>,
}

impl WaitingDelta {
    pub(crate) fn delta(&self) -> &Delta {
        &self.delta
    }
}

impl Applied {
    /// Nothing waits of a state that has applied nothing.
    pub(super) fn queue_delta(&mut self, snapshot: Option<Weak<Ticket>>) {
        if self.kernel.scalars.applied.is_some() {
            let delta = self.take_delta();
            self.unwritten.waiting.push_back(WaitingDelta { delta, snapshot });
        }
    }

    /// The oldest delta that waits, less the tails that came into a run with a delta before it.
    fn next_delta(&mut self) -> Option<WaitingDelta> {
        fn keep<T>(tails: &mut Vec<Arc<T>>, sealed: &[Arc<T>]) {
            tails.retain(|tail| sealed.iter().any(|waiting| Arc::ptr_eq(waiting, tail)));
        }
        let mut waiting = self.unwritten.waiting.pop_front()?;
        keep(&mut waiting.delta.tails, &self.kernel.index.sealed.tails);
        keep(&mut waiting.delta.timers.tails, self.timers.frozen_tails());
        keep(&mut waiting.delta.keys, &self.kernel.keys.sealed.tails);
        Some(waiting)
    }
}

impl BrokerState {
    /// Writes what waits, oldest first, and nothing behind `upto`. Ends early when the state is being closed.
    pub(super) fn write_deltas(
        &self,
        files: &mut CheckpointFiles,
        upto: EntryId,
    ) -> Result<(), CheckpointError> {
        loop {
            let next = self
                .applied_state()
                .unwritten
                .waiting
                .front()
                .and_then(|waiting| waiting.delta.scalars.applied);
            let Some(id) = next.filter(|id| *id <= upto) else { return Ok(()) };
            // Where it is not, the delta keeps its place: a later one alone would lack its records.
            if !self.wait_until_flushed(id.index)? {
                return Ok(());
            }
            let Some(WaitingDelta { delta, snapshot }) = self.applied_state_mut().next_delta() else {
                return Ok(());
            };
            self.write_delta(files, &delta, id)?;
            if let Some(ticket) = snapshot.and_then(|snapshot| snapshot.upgrade()) {
                *ticket.lock() = self.local.shared.get().map(|shared| shared.share(id.index, files));
            }
        }
    }

    pub(super) fn take_snapshot(&self) -> (Option<EntryId>, SnapshotReader) {
        let mut applied = self.applied_state_mut();
        let captured = Captured::of(&mut applied);
        let names_files = self.local.shared.get().is_some() && applied.may_name_files();
        let Some(id) = captured.scalars.applied.filter(|_| names_files) else {
            return (captured.scalars.applied, Box::new(SnapshotStream::whole(captured)));
        };
        let ticket = Arc::new(Ticket::default());
        applied.queue_delta(Some(Arc::downgrade(&ticket)));
        let state = Weak::clone(&self.local.me);
        let name = move || {
            if let Some(state) = state.upgrade()
                && let Some(files) = state.local.files.lock().as_mut()
            {
                state.write_deltas(files, id)?;
            }
            ticket.lock().take().transpose()
        };
        (Some(id), Box::new(SnapshotStream::naming(captured, Box::new(name))))
    }

    /// The restored state is checkpointed only later: until then a restart has no checkpoint and Raft
    /// restores the same snapshot again. A snapshot that does not verify changes nothing.
    pub(super) fn restore_from(&self, id: EntryId, snapshot: SnapshotReader) -> io::Result<()> {
        // The snapshot stands for the log up to here; a checkpoint that waits for it need not any more.
        self.log_is_flushed(id.index);
        let mut files = self.local.files.lock();
        let mut kept = self.kept_store().map(|store| store.writer());
        let (manifest, snapshot) = copy::receive(snapshot, id.index, kept.as_mut())?;
        let (mut restored, arrived) = match (self.receive(id, snapshot, files.as_mut()), files.as_ref()) {
            (Err(error), Some(files)) => {
                files.delete_unnamed()?;
                return Err(error);
            }
            (received, _) => received?,
        };
        if let Some(own) = kept.as_ref().map(|kept| kept.current()) {
            let checked =
                restored.storage.check_kept(&restored.kernel, manifest.as_ref().unwrap_or(&own.manifest));
            checked.map_err(|lacking| io::Error::new(io::ErrorKind::InvalidData, lacking))?;
        }
        restored.attach(&arrived);
        if let Some(files) = files.as_mut() {
            files.adopt(arrived)?;
        }
        // Only now, because the checkpoint relied on the files that these replace.
        if let Some((kept, manifest)) = kept.as_mut().zip(manifest) {
            kept.install(manifest)?;
        }
        // A checkpoint of this state continues after the snapshot, also where its last entries were
        // not commands.
        restored.kernel.scalars.applied = Some(id);
        restored.mark_all_dirty();
        restored.finish_loading();
        self.replace(restored);
        self.local.durability.lock().durable = Some(id);
        Ok(())
    }

    pub(super) fn receive(
        &self,
        id: EntryId,
        snapshot: SnapshotReader,
        files: Option<&mut CheckpointFiles>,
    ) -> io::Result<(Applied, RunSet)> {
        let mut arriving = Arriving::new(files);
        let applied = receive(snapshot, &mut arriving, self.local.shared.get())?;
        // Blank and membership entries do not reach the state, so a snapshot may be taken after
        // entries it has not seen.
        if applied.kernel.scalars.applied > Some(id) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the snapshot contains state beyond its log index",
            ));
        }
        Ok((applied, arriving.arrived))
    }

    pub(super) fn for_peer(
        &self,
        snapshot: SnapshotReader,
        bytes: u64,
    ) -> io::Result<Option<(SnapshotReader, u64)>> {
        let made = ForPeer::of(snapshot, bytes, self.local.shared.get())?;
        Ok(made.map(|(made, bytes)| (self.verify_on_failure(Box::new(made)), bytes)))
    }

    pub(super) fn keep_shared(
        &self,
        directory: &Path,
        retained: Vec<(LogIndex, SnapshotReader)>,
    ) -> io::Result<()> {
        if let Some(shared) = self.local.shared.get() {
            return shared.keep(retained);
        }
        if self.local.files.lock().is_some() {
            let opened = SharedFiles::open(directory, retained)?;
            self.local.shared.get_or_init(|| opened);
        }
        Ok(())
    }
}
