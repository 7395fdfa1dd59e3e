//! The state of one broker group as the rest of the broker holds it: a [`StateMachine`] to the log,
//! [questions](crate::delivery::queries::leases) and [plans](crate::delivery::planner) to the leader's executor.
//!
//! Locks, in the order in which they may be taken: checkpoint files, applied state. The applied
//! state is held for one batch of entries, one question, or the start of a checkpoint or snapshot;
//! no file is read or written under it.

pub(crate) mod applied;
mod arriving;
mod checkpoint;
pub(crate) mod digest;
mod dispatch;
mod lifecycle;
pub(crate) mod meta_store;
pub(crate) mod needed_objects;
mod persistence;
mod queries;
pub(crate) mod records;
mod run_set;
mod shared_files;
mod snapshot;
mod subject_indexes;
mod unwritten;
mod verification;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ledgermq_common::{FeatureLevel, GroupId, LogIndex, NodeId, PhysicalOffset};
use ledgermq_raft_store::{
    AnyAnswer, AppliedEntry, ApplyError, EntryId, Member, RecoveredLog, SnapshotReader, StateMachine,
};
use parking_lot::{Condvar, Mutex, RwLock};

use self::applied::Applied;
use self::checkpoint::{CheckpointFiles, Delta};
use self::meta_store::MetaStore;
use self::meta_store::sled_store::SledStore;
use self::shared_files::SharedFiles;
use self::snapshot::Captured;
use crate::defects;
use crate::delivery::heartbeats::Heartbeats;
use crate::delivery::planner::reservations::Reservations;
use crate::kernel::effects::{ApplyObserver, Effects};
use crate::kernel::state::State;
use crate::log_target::LOG_TARGET;
use crate::retention::relocation::sizes::SizeCache;
use crate::storage::HasStorage as _;
use crate::storage::evicted::reads::ObjectCache;
use crate::storage::kept::store::KeptStore;

/// A checkpoint is due after so many entries, index entries or bytes of commands, whichever comes first: it
/// bounds what the index tail holds, and what a start applies again. A broker without peers serves nobody
/// meanwhile.
pub const CHECKPOINT_LOG_ENTRIES: u64 = 20_000;
/// Unless the configuration says otherwise ([`CheckpointMode::Background`]).
pub const CHECKPOINT_BYTES: u64 = 32 * 1024 * 1024;
pub const CHECKPOINT_INDEX_ENTRIES: usize = 500_000;
pub const CHECKPOINT_KEY_ENTRIES: usize = 2_000_000;
/// Changed records. A checkpoint copies them while the state is locked.
const CHECKPOINT_RECORDS: usize = 50_000;
/// Entries of all indexes in memory, about 2 MB, from which on a replay waits for a checkpoint.
pub(crate) const BACKLOG_ENTRIES: usize = 90_000;
/// A checkpoint that found no room on the disk is tried again after this.
const FULL_DISK_RETRY: Duration = Duration::from_secs(5);

/// When checkpoints are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckpointMode {
    /// By a thread of the state, when one is due: at the latest after so many bytes of commands.
    Background { every_bytes: u64 },
    /// Only by [`BrokerState::checkpoint`].
    OnDemand,
}

#[derive(Debug, Clone)]
pub struct StateConfig {
    pub group: GroupId,
    /// Where checkpoints are stored. `None`: nowhere, the state is made from the log at each start.
    pub directory: Option<PathBuf>,
    pub checkpoints: CheckpointMode,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot use the directory of the derived state: {reason}")]
pub struct OpenStateError {
    reason: String,
    /// Only room on the disk: nothing is wrong with what is there.
    pub lacks_room: bool,
}

#[derive(Debug, Clone, thiserror::Error)]
#[error("failed to write a checkpoint: {reason}")]
pub struct CheckpointError {
    reason: String,
    /// The checkpoint before counts, and the state goes on.
    lacks_room: bool,
}

impl From<CheckpointError> for io::Error {
    fn from(error: CheckpointError) -> Self {
        let kind = if error.lacks_room { io::ErrorKind::StorageFull } else { io::ErrorKind::Other };
        Self::new(kind, error)
    }
}

struct CheckpointDue {
    every_bytes: u64,
    told: SyncSender<()>,
}

impl CheckpointDue {
    fn is_reached(&self, applied: &Applied) -> bool {
        let since = &applied.unwritten;
        since.entries >= CHECKPOINT_LOG_ENTRIES
            || since.command_bytes >= self.every_bytes
            || applied.kernel.index.active_len() + applied.timers.active_len() >= CHECKPOINT_INDEX_ENTRIES
            || applied.kernel.keys.active_len() >= CHECKPOINT_KEY_ENTRIES
            || applied.kernel.dirty.len() >= CHECKPOINT_RECORDS
    }
}

/// The state of one broker group.
pub type BrokerState = State<Applied>;

/// What this process keeps beside the replicated state.
pub(crate) struct Local {
    pub(super) me: Weak<BrokerState>,
    pub(super) reservations: Reservations,
    pub(super) heartbeats: Heartbeats,
    pub(super) size_cache: SizeCache,
    pub(crate) files: Mutex<Option<CheckpointFiles>>,
    /// The files that snapshots name, once Raft has said where the snapshots are.
    pub(super) shared: OnceLock<SharedFiles>,
    pub(super) is_sole_replica: AtomicBool,
    asserts_invariants: AtomicBool,
    pub(super) kept: OnceLock<Arc<KeptStore>>,
    pub(super) objects: OnceLock<Arc<dyn ObjectCache>>,
    pub(super) durability: Mutex<Durability>,
    durability_changed: Condvar,
    checkpoint_due: Option<CheckpointDue>,
    checkpoint_thread: Mutex<Option<JoinHandle<()>>>,
}

impl Local {
    fn join_thread(&self) {
        let thread = self.checkpoint_thread.lock().take();
        if let Some(thread) = thread.filter(|thread| thread.thread().id() != thread::current().id()) {
            let _ = thread.join();
        }
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        self.durability.lock().is_closing = true;
        self.checkpoint_due = None;
        self.join_thread();
    }
}

#[derive(Debug, Default)]
pub(super) struct Durability {
    /// The log on this replica is flushed up to here.
    pub(super) flushed: LogIndex,
    /// What survives a restart: the last checkpoint, or the snapshot restored.
    pub(super) durable: Option<EntryId>,
    fault: Option<CheckpointError>,
    /// The disk was too full for the last checkpoint.
    lacks_room: bool,
    is_closing: bool,
}

impl std::fmt::Debug for BrokerState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BrokerState").field("group", &self.group).finish_non_exhaustive()
    }
}

impl BrokerState {
    pub fn open(config: StateConfig, observer: Arc<dyn ApplyObserver>) -> Result<Arc<Self>, OpenStateError> {
        let store = config.directory.as_deref().map(SledStore::below);
        Self::open_with(config, store.map(|store| Box::new(store) as Box<dyn MetaStore>), observer)
    }

    fn open_with(
        config: StateConfig,
        store: Option<Box<dyn MetaStore>>,
        observer: Arc<dyn ApplyObserver>,
    ) -> Result<Arc<Self>, OpenStateError> {
        let (files, applied) = match (&config.directory, store) {
            (Some(directory), Some(store)) => {
                let (files, applied) = CheckpointFiles::open(directory, store).map_err(|error| {
                    OpenStateError { lacks_room: error.lacks_room(), reason: error.to_string() }
                })?;
                (Some(files), applied)
            }
            _ => (None, Applied::default()),
        };
        let every_bytes = match config.checkpoints {
            CheckpointMode::Background { every_bytes } if files.is_some() => Some(every_bytes),
            _ => None,
        };
        let (due, is_due) = mpsc::sync_channel(1);
        let durable = applied.kernel.scalars.applied;
        let state = Arc::new_cyclic(|me| Self {
            group: config.group,
            feature_level: AtomicU32::new(applied.kernel.feature_level().get()),
            applied: RwLock::new(applied),

            observer,
            damage: files.as_ref().map(|files| Arc::clone(&files.damage)).unwrap_or_default(),
            local: Local {
                me: Weak::clone(me),
                reservations: Reservations::default(),
                heartbeats: Heartbeats::default(),
                size_cache: SizeCache::default(),
                is_sole_replica: AtomicBool::new(false),
                asserts_invariants: AtomicBool::new(false),
                files: Mutex::new(files),
                shared: OnceLock::new(),
                kept: OnceLock::new(),
                objects: OnceLock::new(),
                durability: Mutex::new(Durability { durable, ..Durability::default() }),
                durability_changed: Condvar::new(),
                checkpoint_due: every_bytes.map(|every_bytes| CheckpointDue { every_bytes, told: due }),
                checkpoint_thread: Mutex::new(None),
            },
        });
        if every_bytes.is_some() {
            let weak = Arc::downgrade(&state);
            let thread = thread::Builder::new()
                .name("checkpoint".to_owned())
                .spawn(move || write_checkpoints(&weak, &is_due))
                .map_err(|error| OpenStateError { reason: error.to_string(), lacks_room: false })?;
            *state.local.checkpoint_thread.lock() = Some(thread);
        }
        Ok(state)
    }

    /// Writes a checkpoint of what is applied now, waiting until the log is flushed that far.
    /// Blocks; returns without one when the state is being closed.
    pub fn checkpoint(&self) -> Result<(), CheckpointError> {
        self.begin_checkpoint().map_or(Ok(()), |upto| self.write_checkpoint(upto))
    }

    /// Takes from the state what a checkpoint of now is made of. Answers up to where the log has to be
    /// flushed before [`Self::write_checkpoint`] need not wait; `None` if there is nothing to write.
    pub fn begin_checkpoint(&self) -> Option<EntryId> {
        let files = self.local.files.lock();
        files.as_ref()?;
        let mut applied = self.applied_state_mut();
        applied.queue_delta(None);
        applied.kernel.scalars.applied
    }

    /// Writes what was begun up to there, by whomever, waiting for the log. Blocks. What a snapshot took
    /// behind it is left to the snapshot's reader: the log may not be flushed that far for long.
    pub fn write_checkpoint(&self, upto: EntryId) -> Result<(), CheckpointError> {
        self.local.files.lock().as_mut().map_or(Ok(()), |files| self.write_deltas(files, upto))
    }

    /// Waits until the log is flushed that far; `false` if the state is being closed before.
    fn wait_until_flushed(&self, index: LogIndex) -> Result<bool, CheckpointError> {
        let mut durability = self.local.durability.lock();
        if let Some(fault) = &durability.fault {
            return Err(fault.clone());
        }
        while durability.flushed < index {
            if durability.is_closing {
                return Ok(false);
            }
            self.local.durability_changed.wait(&mut durability);
        }
        Ok(true)
    }

    /// Writes a checkpoint of the delta, taken at `id`.
    fn write_delta(
        &self,
        files: &mut CheckpointFiles,
        delta: &Delta,
        id: EntryId,
    ) -> Result<(), CheckpointError> {
        match files.write(delta) {
            Ok(written) => {
                let mut applied = self.applied_state_mut();
                applied.kernel.index.sealed.replace_runs(&written.index, delta.tails.len());
                applied.timers.replace_runs(&written.timers, delta.timers.tails.len());
                applied.kernel.keys.sealed.replace_runs(&written.keys, delta.keys.len());
                drop(applied);
                self.local.durability.lock().durable = Some(id);
                Ok(())
            }
            Err(error) if error.lacks_room() => {
                self.applied_state_mut().take_back(delta);
                Err(CheckpointError { reason: error.to_string(), lacks_room: true })
            }
            Err(error) => {
                // The records of this delta are no longer marked; only a fresh start knows them all.
                let fault = CheckpointError { reason: error.to_string(), lacks_room: false };
                self.local.durability.lock().fault = Some(fault.clone());
                Err(fault)
            }
        }
    }

    /// Ends the checkpoint thread, after a last checkpoint if the log is flushed that far.
    /// Blocks; nothing may be applied afterwards.
    pub fn close(&self) -> Result<(), CheckpointError> {
        self.local.durability.lock().is_closing = true;
        self.local.durability_changed.notify_all();
        let written = self.checkpoint();
        if let Some(due) = &self.local.checkpoint_due {
            let _ = due.told.try_send(());
        }
        self.local.join_thread();
        *self.local.files.lock() = None;
        written
    }

    /// For tests and simulations: from now on apply panics after an entry that breaks an invariant of the kernel or of a
    /// feature. Each check reads the whole state. It is left out while a defect is injected, which the
    /// simulation must detect as a client would.
    pub fn assert_invariants(&self) {
        self.local.asserts_invariants.store(true, Ordering::Relaxed);
    }

    /// Call it before the group opens. A state without kept files executes no seal.
    pub fn attach_kept_store(&self, store: KeptStore) {
        self.attach_kept_files(self.local.kept.get_or_init(|| Arc::new(store)).current());
    }

    /// A state without a cache can read no evicted message.
    pub fn attach_object_cache(&self, cache: Arc<dyn ObjectCache>) {
        self.local.objects.get_or_init(|| cache);
    }

    pub(crate) fn replace(&self, mut state: Applied) {
        state.attach_kept_files(self.local.kept.get().map(|store| store.current()).unwrap_or_default());
        let mut applied = self.applied_state_mut();
        let replaced = std::mem::replace(&mut *applied, state);
        self.feature_level.store(applied.kernel.feature_level().get(), Ordering::Release);
        // Freeing a large state takes long, so the lock is released first.
        drop(applied);
        drop(replaced);
    }

    fn capture(&self) -> Captured {
        Captured::of(&mut self.applied_state_mut())
    }

    fn notify(&self, effects: Effects) {
        for (topic, queue) in effects.arrived {
            self.observer.messages_arrived(topic, queue);
        }
        for (consumer_group, topic) in effects.released {
            self.observer.leases_released(consumer_group, topic);
        }
        for (consumer_group, topic, client) in effects.lite {
            self.observer.lite_readable(consumer_group, topic, client);
        }
        if effects.lite_taken {
            self.observer.lite_taken();
        }
        for consumer_group in effects.members {
            self.observer.members_changed(consumer_group);
        }
        if effects.access {
            self.observer.access_changed();
        }
    }

    /// Forgets what the checkpoint gave: the log does not fit it.
    fn start_over(&self) -> io::Result<()> {
        let mut files = self.local.files.lock();
        if let Some(files) = files.as_mut() {
            files.reset(false)?;
        }
        self.replace(Applied::default());
        self.local.durability.lock().durable = None;
        Ok(())
    }

    fn is_closing(&self) -> bool {
        self.local.durability.lock().is_closing
    }

    fn log_is_flushed(&self, flushed: LogIndex) {
        let mut durability = self.local.durability.lock();
        if flushed > durability.flushed {
            durability.flushed = flushed;
            self.local.durability_changed.notify_all();
        }
    }
}

fn write_checkpoints(state: &Weak<BrokerState>, is_due: &Receiver<()>) {
    let mut is_owed = false;
    loop {
        let told =
            if is_owed { is_due.recv_timeout(FULL_DISK_RETRY) } else { is_due.recv().map_err(Into::into) };
        if told == Err(RecvTimeoutError::Disconnected) {
            return;
        }
        let Some(state) = state.upgrade() else { return };
        if state.is_closing() {
            return;
        }
        let written = state.checkpoint();
        if state.local.durability.lock().fault.is_some() {
            tracing::error!(target: LOG_TARGET, ?written, "failed to write a checkpoint; this replica stops at the next log entry");
            return;
        }
        if let (Err(error), false) = (&written, is_owed) {
            tracing::warn!(target: LOG_TARGET, %error, "disk full: checkpoints are postponed");
        }
        is_owed = written.is_err();
        state.local.durability.lock().lacks_room = is_owed;
    }
}

impl StateMachine for BrokerState {
    fn recover(&self, log: &dyn RecoveredLog) -> io::Result<()> {
        let gives_up_ids = self.decide_on_lost_ids(log);
        let Some(last) = self.applied_state().kernel.scalars.applied else { return Ok(()) };
        if self.opened_damaged() && !gives_up_ids {
            return self.start_over();
        }
        let flushed = log.flushed().map(|entry| entry.index);
        let continues = match log.first_index() {
            Some(first) => first <= last.index.next(),
            None => flushed == Some(last.index),
        };
        if flushed < Some(last.index) || !continues {
            tracing::warn!(
                target: LOG_TARGET,
                checkpoint = last.index.get(),
                flushed = flushed.map(LogIndex::get),
                first = log.first_index().map(LogIndex::get),
                "the checkpoint does not match the log; rebuilding the derived state"
            );
            return self.start_over();
        }
        let checked = self.local.kept.get().map(|store| self.check_kept(&store.current()));
        if let Some(Err(error)) = checked {
            tracing::error!(target: LOG_TARGET, error, "the kept files are damaged; rebuilding the derived state");
            return self.start_over();
        }
        let mut durability = self.local.durability.lock();
        durability.flushed = durability.flushed.max(last.index);
        Ok(())
    }

    fn applied(&self) -> Option<EntryId> {
        self.local.durability.lock().durable
    }

    fn apply(&self, entries: &[AppliedEntry], answers: &mut Vec<AnyAnswer>) -> Result<(), ApplyError> {
        if let (Some(fault), Some(entry)) = (&self.local.durability.lock().fault, entries.first()) {
            return Err(ApplyError { id: entry.id, reason: fault.to_string() });
        }
        let mut effects = Effects::default();
        let asserts_invariants =
            self.local.asserts_invariants.load(Ordering::Relaxed) && !defects::is_any_active();
        let due = {
            let mut applied = self.applied_state_mut();
            for entry in entries {
                match applied.apply(entry, &mut effects) {
                    Ok(answer) => answers.push(AnyAnswer::new(answer)),
                    Err(error) => {
                        return Err(ApplyError { id: entry.id, reason: error.to_string() });
                    }
                }
                self.damage
                    .check()
                    .map_err(|error| ApplyError { id: entry.id, reason: error.to_string() })?;
                if asserts_invariants {
                    assert_eq!(applied.check_invariants(), Ok(()), "after entry {}", entry.id.index);
                }
            }
            self.feature_level.store(applied.kernel.feature_level().get(), Ordering::Release);
            self.local.checkpoint_due.as_ref().filter(|due| due.is_reached(&applied))
        };
        if let Some(due) = due {
            // Full means that the thread was told already.
            let _ = due.told.try_send(());
        }
        self.notify(effects);
        Ok(())
    }

    /// Asks for the checkpoint that ends it.
    fn has_write_backlog(&self) -> bool {
        let Some(due) = &self.local.checkpoint_due else { return false };
        let durability = self.local.durability.lock();
        // The entries that free the disk may be among those still to be applied.
        if durability.lacks_room || durability.is_closing || durability.fault.is_some() {
            return false;
        }
        drop(durability);
        let applied = self.applied_state();
        let entries = applied.kernel.index.active_len()
            + applied.timers.active_len()
            + applied.kernel.keys.active_len();
        (entries >= BACKLOG_ENTRIES || applied.kernel.dirty.len() >= 2 * CHECKPOINT_RECORDS)
            && due.told.try_send(()) != Err(mpsc::TrySendError::Disconnected(()))
    }

    fn log_flushed(&self, flushed: LogIndex) {
        self.log_is_flushed(flushed);
    }

    fn snapshot(&self) -> io::Result<(Option<EntryId>, SnapshotReader)> {
        let (applied, stream) = self.take_snapshot();
        Ok((applied, self.damage.guard(stream)))
    }

    fn restore(&self, applied: EntryId, snapshot: SnapshotReader) -> io::Result<()> {
        self.restore_from(applied, snapshot)
    }

    fn snapshots_kept(&self, directory: &Path, retained: Vec<(LogIndex, SnapshotReader)>) -> io::Result<()> {
        self.keep_shared(directory, retained)
    }

    fn snapshot_for_peer(
        &self,
        snapshot: SnapshotReader,
        bytes: u64,
    ) -> io::Result<Option<(SnapshotReader, u64)>> {
        self.for_peer(snapshot, bytes)
    }

    fn prefix_bytes(&self, snapshot: SnapshotReader) -> io::Result<u64> {
        Ok(crate::storage::kept::copy::sections_of_copy(snapshot)?.0.into_iter().fold(0, u64::saturating_add))
    }

    fn prefix_damage(&self) -> Option<String> {
        Some(self.local.kept.get()?.damage()?.to_string())
    }

    fn copy_prefix(&self, snapshot: SnapshotReader) -> io::Result<Option<(SnapshotReader, u64)>> {
        self.local.kept.get().map_or(Ok(None), |store| store.copy_prefix(snapshot))
    }

    fn feature_level(&self) -> FeatureLevel {
        Self::feature_level(self)
    }

    fn roster(&self) -> Option<Vec<Member>> {
        let nodes = Self::roster(self)?.nodes.into_iter();
        Some(nodes.map(|node| Member { node: NodeId(node.id), peer_addr: node.peer }).collect())
    }

    fn check_unreferenced(&self, below: PhysicalOffset) -> io::Result<()> {
        self.check_pins(below)
    }

    /// What a leader found to be referred to no more, and the log says so.
    fn retained_from(&self) -> PhysicalOffset {
        let applied = self.applied_state();
        applied.storage.needed_from(&applied.kernel)
    }
}
