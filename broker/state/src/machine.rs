//! The state of one broker group as the rest of the broker holds it: a [`StateMachine`] to the log,
//! [questions](super::questions) and [plans](super::planner) to the leader's executor.
//!
//! Locks, in the order in which they may be taken: checkpoint files, applied state. The applied
//! state is held for one batch of entries, one question, or the start of a checkpoint or snapshot;
//! no file is read or written under it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ledgermq_common::{FeatureLevel, GroupId, LogIndex, NodeId, PhysicalOffset, QueueId};
use ledgermq_raft_store::{
    AnyAnswer, AppliedEntry, ApplyError, EntryId, Member, RecoveredLog, SnapshotReader, StateMachine,
};
use parking_lot::{Condvar, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::LOG_TARGET;
use super::applied::Applied;
use super::applied::apply::Effects;
use super::checkpoint::{CheckpointFiles, Cut};
use super::command::Roster;
use super::damage::Damage;
use super::heard::Heard;
use super::kept::KeptFiles;
use super::kept::store::KeptStore;
use super::meta_store::{MetaStore, SledStore};
use super::names::{ClientHash, ConsumerGroupId, TopicId};
use super::planner::Reservations;
use super::shared_files::SharedFiles;
use super::snapshot::Captured;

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

/// Hears of applied entries that may end somebody's wait. Called after a batch, outside all locks.
pub trait ApplyObserver: Send + Sync + 'static {
    fn messages_arrived(&self, topic: TopicId, queue: QueueId);
    /// Leases of the group in the topic ended, or end earlier than before, or planned messages are
    /// free again: ask for the next expiry and plan anew.
    fn leases_released(&self, consumer_group: ConsumerGroupId, topic: TopicId);
    /// A lite topic the client reads has a message for it, or may have one.
    fn lite_readable(&self, _: ConsumerGroupId, _: TopicId, _: ClientHash) {}
    /// A lite topic was taken from a client, which is to be told.
    fn lite_taken(&self) {}
    /// Members of the group, or what they want, changed, or queues were given back: the others are to be
    /// told, so that they divide the queues anew.
    fn members_changed(&self, _: ConsumerGroupId) {}
    /// Users, or what they may do.
    fn access_changed(&self) {}
}

/// For those who wait for nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct NobodyWaits;

impl ApplyObserver for NobodyWaits {
    fn messages_arrived(&self, _: TopicId, _: QueueId) {}
    fn leases_released(&self, _: ConsumerGroupId, _: TopicId) {}
}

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
    /// Where checkpoints are kept. `None`: nowhere, the state is made from the log at each start.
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
        let since = applied.since_checkpoint;
        since.entries >= CHECKPOINT_LOG_ENTRIES
            || since.command_bytes >= self.every_bytes
            || applied.index.active_len() + applied.timers.active_len() >= CHECKPOINT_INDEX_ENTRIES
            || applied.keys.active_len() >= CHECKPOINT_KEY_ENTRIES
            || applied.dirty.len() >= CHECKPOINT_RECORDS
    }
}

pub struct BrokerState {
    pub(super) me: Weak<Self>,
    group: GroupId,
    applied: RwLock<Applied>,
    /// That of `applied`, for readers who must not wait for apply.
    feature_level: AtomicU32,
    reservations: Reservations,
    heard: Heard,
    pub(super) size_cache: crate::relocation::SizeCache,
    observer: Arc<dyn ApplyObserver>,
    pub(super) files: Mutex<Option<CheckpointFiles>>,
    /// The files that snapshots name, once Raft has said where the snapshots are.
    pub(super) shared: OnceLock<SharedFiles>,
    pub(super) damage: Arc<Damage>,
    pub(super) is_sole_replica: AtomicBool,
    kept: OnceLock<Arc<KeptStore>>,
    pub(super) durability: Mutex<Durability>,
    durability_changed: Condvar,
    checkpoint_due: Option<CheckpointDue>,
    checkpoint_thread: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Debug, Default)]
pub(super) struct Durability {
    /// The log on this replica is flushed up to here.
    flushed: LogIndex,
    /// What survives a restart: the last checkpoint, or the snapshot restored.
    pub(super) kept: Option<EntryId>,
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

    pub(crate) fn open_with(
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
        let kept = applied.scalars.applied;
        let state = Arc::new_cyclic(|me| Self {
            me: Weak::clone(me),
            group: config.group,
            feature_level: AtomicU32::new(applied.feature_level().get()),
            applied: RwLock::new(applied),
            reservations: Reservations::default(),
            heard: Heard::default(),
            size_cache: Default::default(),
            observer,
            damage: files.as_ref().map(|files| Arc::clone(&files.damage)).unwrap_or_default(),
            is_sole_replica: AtomicBool::new(false),
            files: Mutex::new(files),
            shared: OnceLock::new(),
            kept: OnceLock::new(),
            durability: Mutex::new(Durability { kept, ..Durability::default() }),
            durability_changed: Condvar::new(),
            checkpoint_due: every_bytes.map(|every_bytes| CheckpointDue { every_bytes, told: due }),
            checkpoint_thread: Mutex::new(None),
        });
        if every_bytes.is_some() {
            let weak = Arc::downgrade(&state);
            let thread = thread::Builder::new()
                .name("checkpoint".to_owned())
                .spawn(move || write_checkpoints(&weak, &is_due))
                .map_err(|error| OpenStateError { reason: error.to_string(), lacks_room: false })?;
            *state.checkpoint_thread.lock() = Some(thread);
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
        let files = self.files.lock();
        files.as_ref()?;
        let mut applied = self.applied.write();
        applied.take_cut(None);
        applied.scalars.applied
    }

    /// Writes what was begun up to there, by whomever, waiting for the log. Blocks. What a snapshot took
    /// behind it is left to the snapshot's reader: the log may not be flushed that far for long.
    pub fn write_checkpoint(&self, upto: EntryId) -> Result<(), CheckpointError> {
        self.files.lock().as_mut().map_or(Ok(()), |files| self.write_cuts(files, upto))
    }

    /// Waits until the log is flushed that far; `false` if the state is being closed before.
    pub(super) fn wait_until_flushed(&self, index: LogIndex) -> Result<bool, CheckpointError> {
        let mut durability = self.durability.lock();
        if let Some(fault) = &durability.fault {
            return Err(fault.clone());
        }
        while durability.flushed < index {
            if durability.is_closing {
                return Ok(false);
            }
            self.durability_changed.wait(&mut durability);
        }
        Ok(true)
    }

    /// Writes a checkpoint of the cut, taken at `id`.
    pub(super) fn write_cut(
        &self,
        files: &mut CheckpointFiles,
        cut: &Cut,
        id: EntryId,
    ) -> Result<(), CheckpointError> {
        match files.write(cut) {
            Ok(written) => {
                let mut applied = self.applied.write();
                applied.index.sealed.replace_runs(&written.index, cut.tails.len());
                applied.timers.sealed.replace_runs(&written.timers, cut.timers.tails.len());
                applied.keys.sealed.replace_runs(&written.keys, cut.keys.len());
                drop(applied);
                self.durability.lock().kept = Some(id);
                Ok(())
            }
            Err(error) if error.lacks_room() => {
                self.applied.write().take_back(cut);
                Err(CheckpointError { reason: error.to_string(), lacks_room: true })
            }
            Err(error) => {
                // The records of this cut are no longer marked; only a fresh start knows them all.
                let fault = CheckpointError { reason: error.to_string(), lacks_room: false };
                self.durability.lock().fault = Some(fault.clone());
                Err(fault)
            }
        }
    }

    /// Ends the checkpoint thread, after a last checkpoint if the log is flushed that far.
    /// Blocks; nothing may be applied afterwards.
    pub fn close(&self) -> Result<(), CheckpointError> {
        self.durability.lock().is_closing = true;
        self.durability_changed.notify_all();
        let written = self.checkpoint();
        if let Some(due) = &self.checkpoint_due {
            let _ = due.told.try_send(());
        }
        self.join_thread();
        *self.files.lock() = None;
        written
    }

    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    /// What a leader may propose (see [`features`](ledgermq_common::features)).
    pub fn feature_level(&self) -> FeatureLevel {
        FeatureLevel::new(self.feature_level.load(Ordering::Acquire))
    }

    /// `None` until the members were changed for the first time.
    pub fn roster(&self) -> Option<Roster> {
        Some(self.applied.read().roster.clone()).filter(|roster| roster.version > 0)
    }

    /// Call it before the group opens. A state without kept files carries out no seal.
    pub fn attach_kept_store(&self, store: KeptStore) {
        self.attach_kept_files(self.kept.get_or_init(|| Arc::new(store)).current());
    }

    /// For a state that only replays a log.
    pub fn attach_kept_files(&self, files: Arc<KeptFiles>) {
        self.applied.write().attach_kept(files);
    }

    /// Fails if sealed messages are neither in the attached files nor in a log that starts at `log_start`.
    pub fn check_pending_seals(&self, log_start: PhysicalOffset) -> Result<(), String> {
        self.applied.read().check_pending_seals(log_start)
    }

    pub fn kept_store(&self) -> Option<&Arc<KeptStore>> {
        self.kept.get()
    }

    /// Fails if the state relies on messages that these files lack.
    pub fn check_kept(&self, files: &KeptFiles) -> Result<(), String> {
        self.applied.read().check_kept(&files.manifest)
    }

    pub fn kept_files(&self) -> Arc<KeptFiles> {
        Arc::clone(&self.applied.read().kept)
    }

    /// Whether this replica has yet to move or compact messages as the log has decided.
    pub fn has_pending_seals(&self) -> bool {
        !self.applied.read().keeping.pending_seals.is_empty()
    }

    /// How far the log is durable on this replica.
    pub(crate) fn flushed(&self) -> LogIndex {
        self.durability.lock().flushed
    }

    pub(super) fn replace(&self, mut state: Applied) {
        state.attach_kept(self.kept.get().map(|store| store.current()).unwrap_or_default());
        let mut applied = self.applied.write();
        let replaced = std::mem::replace(&mut *applied, state);
        self.feature_level.store(applied.feature_level().get(), Ordering::Release);
        // Freeing a large state takes long, so the lock is released first.
        drop(applied);
        drop(replaced);
    }

    pub(crate) fn applied_state(&self) -> RwLockReadGuard<'_, Applied> {
        self.applied.read()
    }

    pub(crate) fn applied_state_mut(&self) -> RwLockWriteGuard<'_, Applied> {
        self.applied.write()
    }

    pub(crate) fn capture(&self) -> Captured {
        Captured::of(&mut self.applied.write())
    }

    pub(crate) fn reservations(&self) -> &Reservations {
        &self.reservations
    }

    pub(crate) fn heard(&self) -> &Heard {
        &self.heard
    }

    pub(crate) fn observer(&self) -> &dyn ApplyObserver {
        self.observer.as_ref()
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
        let mut files = self.files.lock();
        if let Some(files) = files.as_mut() {
            files.reset(false)?;
        }
        self.replace(Applied::default());
        self.durability.lock().kept = None;
        Ok(())
    }

    fn is_closing(&self) -> bool {
        self.durability.lock().is_closing
    }

    pub(super) fn log_is_flushed(&self, flushed: LogIndex) {
        let mut durability = self.durability.lock();
        if flushed > durability.flushed {
            durability.flushed = flushed;
            self.durability_changed.notify_all();
        }
    }

    fn join_thread(&self) {
        let thread = self.checkpoint_thread.lock().take();
        if let Some(thread) = thread.filter(|thread| thread.thread().id() != thread::current().id()) {
            let _ = thread.join();
        }
    }
}

impl Drop for BrokerState {
    fn drop(&mut self) {
        self.durability.lock().is_closing = true;
        self.checkpoint_due = None;
        self.join_thread();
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
        if state.durability.lock().fault.is_some() {
            tracing::error!(target: LOG_TARGET, ?written, "failed to write a checkpoint; this replica stops at the next log entry");
            return;
        }
        if let (Err(error), false) = (&written, is_owed) {
            tracing::warn!(target: LOG_TARGET, %error, "disk full: checkpoints are postponed");
        }
        is_owed = written.is_err();
        state.durability.lock().lacks_room = is_owed;
    }
}

impl StateMachine for BrokerState {
    fn recover(&self, log: &dyn RecoveredLog) -> io::Result<()> {
        let gives_up_ids = self.decide_on_lost_ids(log);
        let Some(applied) = self.applied.read().scalars.applied else { return Ok(()) };
        if self.opened_damaged() && !gives_up_ids {
            return self.start_over();
        }
        let flushed = log.flushed().map(|entry| entry.index);
        let continues = match log.first_index() {
            Some(first) => first <= applied.index.next(),
            None => flushed == Some(applied.index),
        };
        if flushed < Some(applied.index) || !continues {
            tracing::warn!(
                target: LOG_TARGET,
                checkpoint = applied.index.get(),
                flushed = flushed.map(LogIndex::get),
                first = log.first_index().map(LogIndex::get),
                "the checkpoint does not match the log; rebuilding the derived state"
            );
            return self.start_over();
        }
        let checked = self.kept.get().map(|store| self.check_kept(&store.current()));
        if let Some(Err(error)) = checked {
            tracing::error!(target: LOG_TARGET, error, "the kept files are damaged; rebuilding the derived state");
            return self.start_over();
        }
        let mut durability = self.durability.lock();
        durability.flushed = durability.flushed.max(applied.index);
        Ok(())
    }

    fn applied(&self) -> Option<EntryId> {
        self.durability.lock().kept
    }

    fn apply(&self, entries: &[AppliedEntry], answers: &mut Vec<AnyAnswer>) -> Result<(), ApplyError> {
        if let (Some(fault), Some(entry)) = (&self.durability.lock().fault, entries.first()) {
            return Err(ApplyError { id: entry.id, reason: fault.to_string() });
        }
        let mut effects = Effects::default();
        let due = {
            let mut applied = self.applied.write();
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
            }
            self.feature_level.store(applied.feature_level().get(), Ordering::Release);
            self.checkpoint_due.as_ref().filter(|due| due.is_reached(&applied))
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
        let Some(due) = &self.checkpoint_due else { return false };
        let durability = self.durability.lock();
        // The entries that free the disk may be among those still to be applied.
        if durability.lacks_room || durability.is_closing || durability.fault.is_some() {
            return false;
        }
        drop(durability);
        let applied = self.applied.read();
        let entries = applied.index.active_len() + applied.timers.active_len() + applied.keys.active_len();
        (entries >= BACKLOG_ENTRIES || applied.dirty.len() >= 2 * CHECKPOINT_RECORDS)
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

    fn snapshots_kept(&self, directory: &Path, kept: Vec<(LogIndex, SnapshotReader)>) -> io::Result<()> {
        self.keep_shared(directory, kept)
    }

    fn snapshot_for_peer(
        &self,
        snapshot: SnapshotReader,
        bytes: u64,
    ) -> io::Result<Option<(SnapshotReader, u64)>> {
        self.for_peer(snapshot, bytes)
    }

    fn prefix_damage(&self) -> Option<String> {
        Some(self.kept.get()?.damage()?.to_string())
    }

    fn copy_prefix(&self, snapshot: SnapshotReader) -> io::Result<Option<(SnapshotReader, u64)>> {
        self.kept.get().map_or(Ok(None), |store| store.copy_prefix(snapshot))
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
        self.applied.read().needed_from()
    }
}
