//! openraft's state machine over [`StateMachine`].
//!
//! Commands go to the machine in batches; blank and membership entries stay here. Nothing is
//! persisted by an apply except a changed membership (see `raft/membership`), for which the apply
//! task waits.
//!
//! openraft builds no snapshot before it has applied all that is committed, and the log can be cut only at a snapshot.
//! So the replay of a log that has none, as after a restore, writes its own.
//!
//! A failed apply is final: the group's fault is published before openraft hears of it. A full disk is no
//! failure: a snapshot that finds no room is not taken, and what has to be written is tried until it is.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use ledgermq_common::{LogIndex, PhysicalOffset, Term};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder, Snapshot};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::log_storage::PurgePermit;
use super::membership::MembershipFile;
use super::predecessor::Own;
use super::vocabulary::{
    CommittedLeaderId, Consensus, LogId, Membership, Payload, SnapshotMeta, StoredMembership, entry_id,
    log_id,
};
use crate::defects::{self, Defect};
use crate::group::GroupFault;
use crate::io::lacks_room;
use crate::machine::{AnyAnswer, AppliedEntry, EntryId, SnapshotReader, StateMachine};
use crate::offload::Offload;
use crate::snapshot::{SnapshotCatalog, SnapshotFile, SnapshotHead};
use crate::store::LogStore;

/// Commands in one call of the machine. Bounds how long it may hold its locks.
const APPLY_BATCH_MAX: usize = 256;
/// One entry may be a batch of many megabytes, and a start applies thousands of them.
const APPLY_BATCH_BYTES_MAX: usize = 4 << 20;
/// Between two attempts to write what a full disk had no room for.
const ROOM_RETRY: Duration = Duration::from_millis(200);
const BACKLOG_POLL: Duration = Duration::from_millis(2);

pub(crate) type FinishedSnapshot = Snapshot<CommittedLeaderId, Membership, SnapshotFile>;

/// What applying has reached; read by status, schedule and leadership.
#[derive(Debug)]
pub(crate) struct ApplyProgress {
    /// One more than the index of the last applied entry; 0 for none.
    next_index: AtomicU64,
    /// One more than the index of the last entry that the log had at the start.
    replay_end: AtomicU64,
    /// Where the last applied entry's payload starts.
    payload_at: AtomicU64,
    /// The newest term of which an entry was applied.
    pub(crate) term: watch::Sender<Term>,
    /// The last snapshot that was finished here.
    pub(crate) snapshot: watch::Sender<Option<EntryId>>,
    /// Why applying ended.
    pub(crate) fault: watch::Sender<Option<GroupFault>>,
    /// Raft runs: from now on a peer is offered the snapshot it needs rather than the newest.
    pub(crate) is_running: AtomicBool,
    /// The replay has written a snapshot. openraft purges only up to one that it has asked for.
    pub(crate) has_replay_snapshot: AtomicBool,
}

impl ApplyProgress {
    pub(crate) fn new() -> Self {
        Self {
            next_index: AtomicU64::new(0),
            replay_end: AtomicU64::new(0),
            payload_at: AtomicU64::new(0),
            term: watch::Sender::new(Term::default()),
            snapshot: watch::Sender::new(None),
            fault: watch::Sender::new(None),
            is_running: AtomicBool::new(false),
            has_replay_snapshot: AtomicBool::new(false),
        }
    }

    /// Where the state stands before Raft runs.
    pub(crate) fn resume(&self, applied: Option<EntryId>, snapshot: Option<EntryId>) {
        self.next_index.store(applied.map_or(0, |id| id.index.get() + 1), Ordering::Release);
        self.snapshot.send_replace(snapshot);
    }

    pub(crate) fn replay_until(&self, last: Option<EntryId>) {
        self.replay_end.store(last.map_or(0, |id| id.index.get() + 1), Ordering::Release);
    }

    pub(crate) fn is_replaying(&self) -> bool {
        self.next_index.load(Ordering::Acquire) < self.replay_end.load(Ordering::Acquire)
    }

    pub(crate) fn applied(&self) -> Option<LogIndex> {
        self.next_index.load(Ordering::Acquire).checked_sub(1).map(LogIndex)
    }

    pub(crate) fn payload_at(&self) -> PhysicalOffset {
        PhysicalOffset(self.payload_at.load(Ordering::Acquire))
    }

    fn reached(&self, id: EntryId, payload_at: Option<PhysicalOffset>) {
        if let Some(payload_at) = payload_at {
            self.payload_at.store(payload_at.get(), Ordering::Release);
        }
        self.next_index.store(id.index.get() + 1, Ordering::Release);
        // Once per term, not once per batch: a watch wakes its readers.
        if *self.term.borrow() != id.term {
            self.term.send_replace(id.term);
        }
    }

    pub(crate) fn fail(&self, reason: String) {
        self.fault.send_if_modified(|fault| {
            let is_first = fault.is_none();
            if is_first {
                *fault = Some(GroupFault { reason });
            }
            is_first
        });
    }
}

/// All that applying works with; made when the group opens.
pub(crate) struct Applier {
    pub(crate) machine: Arc<dyn StateMachine>,
    pub(crate) store: LogStore,
    pub(crate) catalog: Arc<SnapshotCatalog>,
    pub(crate) permit: Arc<PurgePermit>,
    pub(crate) membership_file: MembershipFile,
    pub(crate) progress: Arc<ApplyProgress>,
    pub(crate) offload: Offload,
    pub(crate) applied: Option<EntryId>,
    /// As openraft sees it here.
    pub(crate) membership: StoredMembership,
    pub(crate) frees_promptly: bool,
    /// Each [`Builder`] holds a clone.
    pub(crate) builders: Arc<()>,
    /// Where the replay last tried to write a snapshot.
    pub(crate) replay_snapshot_at: PhysicalOffset,
}

/// Commands that wait to be handed to the machine together.
#[derive(Default)]
struct Batch {
    entries: Vec<AppliedEntry>,
    responders: Vec<Option<ApplyResponder<Consensus>>>,
    answers: Vec<AnyAnswer>,
    bytes: usize,
}

impl Applier {
    fn apply_batch(&mut self, batch: &mut Batch) -> io::Result<()> {
        let Some(last) = batch.entries.last() else { return Ok(()) };
        let (last, payload_at) = (last.id, last.payload_at);
        batch.answers.clear();
        if let Err(error) = self.machine.apply(&batch.entries, &mut batch.answers) {
            self.progress.fail(error.to_string());
            return Err(io::Error::other(error));
        }
        assert_eq!(batch.answers.len(), batch.entries.len(), "the machine answers every entry");
        self.reached(last, Some(payload_at));
        for (responder, answer) in batch.responders.drain(..).zip(batch.answers.drain(..)) {
            if let Some(responder) = responder {
                responder.send(answer);
            }
        }
        batch.entries.clear();
        batch.bytes = 0;
        Ok(())
    }

    fn reached(&mut self, id: EntryId, payload_at: Option<PhysicalOffset>) {
        assert!(
            self.applied.is_none_or(|before| before.index < id.index),
            "entries are applied once and in order"
        );
        self.applied = Some(id);
        self.store.applied(id.index);
        self.progress.reached(id, payload_at);
    }

    async fn change_membership(&mut self, membership: StoredMembership) -> io::Result<()> {
        // Not on this thread, which sends and receives heartbeats.
        let store = || {
            let (file, membership) = (self.membership_file.clone(), membership.clone());
            self.offload.run(move || file.store(&membership))
        };
        while let Err(error) = store().await {
            if !lacks_room(&error) {
                self.progress.fail(format!("writing the membership file: {error}"));
                return Err(error);
            }
            tokio::time::sleep(ROOM_RETRY).await;
        }
        self.membership = membership;
        Ok(())
    }

    /// A failure only postpones the deletion of segments, and the replay goes on.
    async fn snapshot_replay_if_due(&mut self) {
        if !self.frees_promptly || !self.progress.is_replaying() || Arc::strong_count(&self.builders) > 1 {
            return;
        }
        let (start, end) = (self.store.physical_start(), self.store.end_at_a_glance());
        let (log_bytes, at) = (end.get().saturating_sub(start.get()), self.progress.payload_at());
        let previous = self.replay_snapshot_at.max(start);
        if !self.catalog.is_due_in_segment(previous..at, log_bytes, self.store.segment_bytes()) {
            return;
        }
        self.replay_snapshot_at = at;
        let mut builder = Builder { waits_for_room: false, ..self.get_snapshot_builder().await };
        if let Err(error) = builder.build_snapshot().await {
            tracing::warn!(group = %self.store.identity().group, %error, "failed to write a snapshot during the replay of the log");
        }
        self.progress.has_replay_snapshot.store(true, Ordering::Release);
    }

    async fn install(&mut self, snapshot: SnapshotFile, membership: &StoredMembership) -> io::Result<()> {
        let catalog = Arc::clone(&self.catalog);
        let snapshot = self.offload.run(move || catalog.finish(snapshot)).await?;
        let (boundary, mut is_logged) = (snapshot.head.boundary, false);
        loop {
            let (machine, file) = (Arc::clone(&self.machine), snapshot.clone());
            match self.offload.run(move || machine.restore(boundary.id, file.body())).await {
                Err(error) if lacks_room(&error) => {}
                restored => return restored,
            }
            if self.store.last_id().is_none_or(|last| last.index < boundary.id.index) {
                // The durable snapshot supersedes the whole log, which may be what fills the disk. Once the log is
                // reset, a start restores the state, but takes the membership from its file.
                self.change_membership(membership.clone()).await?;
                self.store.reset_to(boundary).await.map_err(io::Error::other)?;
                continue;
            }
            if !std::mem::replace(&mut is_logged, true) {
                tracing::warn!(
                    group = %self.store.identity().group, needed_bytes = snapshot.file_bytes,
                    "disk full: this replica waits for free space to unpack the leader's snapshot"
                );
            }
            tokio::time::sleep(ROOM_RETRY).await;
        }
    }
}

/// What openraft is told of a snapshot file.
pub(crate) fn meta(head: &SnapshotHead, own: Own) -> SnapshotMeta {
    SnapshotMeta {
        last_log_id: Some(log_id(head.boundary.id)),
        last_membership: own.view_stored(&head.membership),
    }
}

impl RaftStateMachine<Consensus> for Applier {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied.map(log_id), self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Consensus>>> + Unpin + OptionalSend,
    {
        let mut batch = Batch::default();
        while let Some(next) = entries.next().await {
            let (entry, responder) = match next {
                Ok(next) => next,
                Err(error) => {
                    self.progress.fail(format!("reading committed entries: {error}"));
                    return Err(error);
                }
            };
            let id = entry_id(&entry.log_id);
            if let Payload::Normal(payload) = entry.payload {
                let payload_at = entry.payload_at.expect("an applied entry was read from the log");
                batch.bytes += payload.len();
                batch.entries.push(AppliedEntry { id, payload_at, payload });
                batch.responders.push(responder);
                if batch.entries.len() >= APPLY_BATCH_MAX || batch.bytes >= APPLY_BATCH_BYTES_MAX {
                    self.apply_batch(&mut batch)?;
                    self.snapshot_replay_if_due().await;
                    // Much may be left after a start, and this thread sends and hears heartbeats.
                    tokio::task::yield_now().await;
                    // Only a replay outruns the disk: later entries come no faster than they are written.
                    while self.progress.is_replaying() && self.machine.has_write_backlog() {
                        tokio::time::sleep(BACKLOG_POLL).await;
                    }
                }
                continue;
            }
            self.apply_batch(&mut batch)?;
            if let Payload::Membership(logged) = entry.payload {
                // Before the machine can persist anything behind it.
                self.change_membership(StoredMembership::new(Some(entry.log_id), logged.view)).await?;
            }
            self.reached(id, entry.payload_at);
            if let Some(responder) = responder {
                responder.send(AnyAnswer::new(()));
            }
        }
        self.apply_batch(&mut batch)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        // Here no apply runs, so the machine's view is exactly at `applied`.
        let view = self.machine.snapshot().and_then(|(applied, body)| match self.applied {
            Some(ours) if applied <= Some(ours) => Ok((ours, body)),
            ours => {
                Err(io::Error::other(format!("a snapshot at {applied:?} of a state applied up to {ours:?}")))
            }
        });
        Builder {
            view: Mutex::new(Some(view)),
            membership: self.membership.clone(),
            machine: Arc::clone(&self.machine),
            store: self.store.clone(),
            catalog: Arc::clone(&self.catalog),
            progress: Arc::clone(&self.progress),
            offload: self.offload,
            waits_for_room: true,
            _counted: Arc::clone(&self.builders),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> io::Result<()> {
        let boundary = snapshot.head.boundary;
        assert_eq!(meta.last_log_id, Some(log_id(boundary.id)), "the snapshot is the one that was announced");
        // First the file, then the state: a crash between the two finds the file behind the end of
        // the log and finishes the installation.
        if let Err(error) = self.install(snapshot, &meta.last_membership).await {
            self.progress.fail(format!("installing a snapshot: {error}"));
            return Err(error);
        }
        self.change_membership(meta.last_membership.clone()).await?;
        self.permit.allow_installed(boundary);
        self.applied = Some(boundary.id);
        self.progress.reached(boundary.id, Some(boundary.next_physical_offset));
        self.progress.snapshot.send_replace(Some(boundary.id));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<FinishedSnapshot>> {
        let found = if self.progress.is_running.load(Ordering::Acquire) {
            // openraft stops if it gets no snapshot, so `Outgoing` rejects one that is not a base.
            let base = self.catalog.base(&self.store, &*self.machine).ok();
            base.or_else(|| self.catalog.oldest_from(self.store.purged().map(|id| id.index)))
        } else {
            // What openraft asks for before it runs must not be newer than the state.
            self.applied.and_then(|applied| self.catalog.newest_upto(applied.index))
        };
        Ok(found.map(|file| Snapshot { meta: meta(&file.head, Own::of(&self.store)), snapshot: file }))
    }
}

/// Writes one snapshot from a view of the state.
pub(crate) struct Builder {
    /// Written once; the lock only makes it shareable.
    view: Mutex<Option<io::Result<(EntryId, SnapshotReader)>>>,
    membership: StoredMembership,
    machine: Arc<dyn StateMachine>,
    store: LogStore,
    catalog: Arc<SnapshotCatalog>,
    progress: Arc<ApplyProgress>,
    offload: Offload,
    /// Apply must not wait, because a later entry may free the space.
    waits_for_room: bool,
    _counted: Arc<()>,
}

impl Builder {
    /// Waits until the disk has room for a file at all.
    async fn begin(&self, head: SnapshotHead) -> io::Result<SnapshotFile> {
        loop {
            let (catalog, head) = (Arc::clone(&self.catalog), head.clone());
            match self.offload.run(move || catalog.begin(head)).await {
                Err(error) if lacks_room(&error) && self.waits_for_room => {
                    tokio::time::sleep(ROOM_RETRY).await
                }
                begun => return begun,
            }
        }
    }
}

impl RaftSnapshotBuilder<Consensus> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<FinishedSnapshot> {
        let (id, mut body) =
            self.view.get_mut().take().ok_or_else(|| io::Error::other("a view is written once"))??;
        // A snapshot ahead of the local log would look, after a crash, like one that was received.
        let mut flushed = self.store.flushed();
        flushed
            .wait_for(|flushed| flushed.is_some_and(|flushed| flushed.index >= id.index))
            .await
            .map_err(io::Error::other)?;
        // Others tell it now and then. Its reader would wait for them, on the thread they may need.
        self.machine.log_flushed(id.index);
        let store = self.store.clone();
        let boundary = self.offload.run(move || {
            let behind = u64::from(defects::is_active(Defect::SnapshotBoundaryBehind));
            let covered = LogIndex(id.index.get().saturating_sub(behind));
            store.boundary_at(covered).map_err(io::Error::other)
        });
        let file = if let Some(boundary) = boundary.await? {
            let head = SnapshotHead { boundary, membership: self.membership.clone() };
            let begun = self.begin(head).await?;
            let (catalog, nothing) = (Arc::clone(&self.catalog), begun.clone());
            match self.offload.run(move || catalog.write_begun(begun, &mut *body)).await {
                // openraft ends over a snapshot that fails, and passes over one of nothing.
                Err(error) if lacks_room(&error) => {
                    tracing::warn!(at = %id.index, "the disk has no free space for a snapshot");
                    let meta = SnapshotMeta { last_log_id: None, last_membership: self.membership.clone() };
                    return Ok(Snapshot { meta, snapshot: nothing });
                }
                file => file?,
            }
        } else {
            // The leader's snapshot took the place of the log meanwhile, and has all of this one.
            self.catalog.newest().filter(|newest| newest.head.boundary.id > id).ok_or_else(|| {
                io::Error::other(format!(
                    "entry {} was removed from the log while a snapshot was being written",
                    id.index
                ))
            })?
        };
        // One that was received meanwhile may be newer.
        let built = Some(file.head.boundary.id);
        self.progress.snapshot.send_if_modified(|newest| {
            let is_newer = *newest < built;
            if is_newer {
                *newest = built;
            }
            is_newer
        });
        Ok(Snapshot { meta: meta(&file.head, Own::of(&self.store)), snapshot: file })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use ledgermq_common::NodeId;

    use super::*;
    use crate::io::RealDisk;
    use crate::machine::ApplyError;
    use crate::store::{EntryKind, Identity, NewEntry, SnapshotBoundary, StoreConfig, WriterSpawn};

    const GROUP: ledgermq_common::GroupId = ledgermq_common::GroupId(1);

    /// Knows how far the log is flushed, and nothing else.
    #[derive(Default)]
    struct Told(AtomicU64);

    impl StateMachine for Told {
        fn applied(&self) -> Option<EntryId> {
            None
        }

        fn apply(&self, _: &[AppliedEntry], _: &mut Vec<AnyAnswer>) -> Result<(), ApplyError> {
            Ok(())
        }

        fn log_flushed(&self, flushed: LogIndex) {
            self.0.store(flushed.get(), Ordering::SeqCst);
        }

        fn snapshot(&self) -> io::Result<(Option<EntryId>, SnapshotReader)> {
            Ok((None, Box::new(io::empty())))
        }

        fn restore(&self, _: EntryId, _: SnapshotReader) -> io::Result<()> {
            Ok(())
        }

        fn retained_from(&self) -> PhysicalOffset {
            PhysicalOffset(0)
        }
    }

    /// A snapshot that holds what its machine was told when it was read.
    struct Reads(Arc<Told>, bool);

    impl io::Read for Reads {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            if std::mem::replace(&mut self.1, true) {
                return Ok(0);
            }
            into[0] = self.0.0.load(Ordering::SeqCst) as u8;
            Ok(1)
        }
    }

    fn log(directory: &std::path::Path, node: u64) -> LogStore {
        let identity = Identity { cluster: "test".to_owned(), group: GROUP, node: NodeId(node) };
        let config = StoreConfig {
            segment_bytes: 4 << 20,
            fill_ahead_bytes: 1 << 20,
            ..StoreConfig::in_directory(directory.join(node.to_string()))
        };
        LogStore::open(config, identity, Arc::new(RealDisk), WriterSpawn::Thread).expect("a new log opens")
    }

    fn id(index: u64) -> EntryId {
        EntryId { term: Term(1), index: LogIndex(index) }
    }

    async fn append(store: &LogStore, upto: u64) -> SnapshotBoundary {
        let command = |index| NewEntry { id: id(index), kind: EntryKind::Normal, payload: "x".into() };
        store.append((0..=upto).map(command).collect(), Box::new(|_| {})).await.expect("appends");
        store.flushed().wait_for(|flushed| *flushed == Some(id(upto))).await.expect("it runs");
        store.boundary_at(LogIndex(upto)).expect("readable").expect("present")
    }

    fn builder(directory: &std::path::Path, store: &LogStore, body: SnapshotReader) -> (Builder, Arc<Told>) {
        let disk = Arc::new(RealDisk);
        let catalog = SnapshotCatalog::open(disk, directory.join("snapshots"), GROUP, 1, 2).expect("opens");
        let machine = Arc::new(Told::default());
        let builder = Builder {
            view: Mutex::new(Some(Ok((id(5), body)))),
            membership: StoredMembership::default(),
            machine: Arc::clone(&machine) as _,
            store: store.clone(),
            catalog: Arc::new(catalog),
            progress: Arc::new(ApplyProgress::new()),
            offload: Offload::BlockingThreads,
            waits_for_room: true,
            _counted: Arc::default(),
        };
        (builder, machine)
    }

    /// Otherwise its reader would wait for somebody to tell it.
    #[tokio::test]
    async fn a_machine_knows_that_the_log_is_flushed_when_its_snapshot_is_read() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let store = log(directory.path(), 1);
        append(&store, 5).await;
        let (mut builder, machine) = builder(directory.path(), &store, Box::new(io::empty()));
        builder.view = Mutex::new(Some(Ok((id(5), Box::new(Reads(machine, false))))));
        let built = builder.build_snapshot().await.expect("written");
        let mut read = Vec::new();
        io::Read::read_to_end(&mut built.snapshot.body(), &mut read).expect("readable");
        assert_eq!(read, [5]);
    }

    /// A replica that is busy begins a snapshot, and before it comes to write it the leader's has replaced
    /// the log. That is no reason to end.
    #[tokio::test]
    async fn a_snapshot_that_a_newer_one_overtakes_gives_way_to_it() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (store, leaders) = (log(directory.path(), 1), log(directory.path(), 2));
        append(&store, 5).await;
        let newer = append(&leaders, 9).await;
        let (mut builder, _) = builder(directory.path(), &store, Box::new(Cursor::new(b"ours")));
        let head = SnapshotHead { boundary: newer, membership: StoredMembership::default() };
        builder.catalog.write(head, &mut Cursor::new(b"the leader's")).expect("written");
        store.reset_to(newer).await.expect("reset");

        let built = builder.build_snapshot().await.expect("no error: it would end the group");
        assert_eq!(built.meta.last_log_id, Some(log_id(id(9))));
        assert_eq!(*builder.progress.snapshot.borrow(), Some(id(9)));
    }
}
