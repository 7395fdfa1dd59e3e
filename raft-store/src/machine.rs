//! What a group applies its committed entries to.
//!
//! Invariants, which the group relies on and the simulation checks:
//! - `apply` is a function of the state and the entry: no clock, no randomness, no hash order. All
//!   replicas give the same answer to the same entry.
//! - Entries arrive in log order, each exactly once per life of the machine; after a restart from
//!   [`StateMachine::applied`] the following entry comes first.
//! - Whatever the machine persists never runs ahead of the flushed log: before it persists state up
//!   to entry *n* it has seen a flushed watermark ≥ *n* ([`StateMachine::log_flushed`]).

use std::any::Any;
use std::path::Path;

use bytes::Bytes;
use ledgermq_common::{FeatureLevel, LogIndex, PhysicalOffset, Term};

use crate::group::Member;

/// Which entry of the log: the term whose leader made it and its position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct EntryId {
    pub term: Term,
    pub index: LogIndex,
}

/// A committed command, as stored.
#[derive(Debug, Clone)]
pub struct AppliedEntry {
    pub id: EntryId,
    /// Where `payload` starts in the CommitLog; the same on every replica.
    pub payload_at: PhysicalOffset,
    pub payload: Bytes,
}

/// What a machine answered. Only the machine and its proposers, in the same process, know the type.
#[derive(Debug)]
pub struct AnyAnswer(Box<dyn Any + Send + Sync>);

impl AnyAnswer {
    pub fn new(answer: impl Any + Send + Sync) -> Self {
        Self(Box::new(answer))
    }

    /// # Panics
    /// If the machine answered with another type.
    pub fn into_value<A: Any>(self) -> A {
        *self.0.downcast().expect("a proposer knows the type of its machine's answers")
    }
}

/// The machine cannot go on; the process ends, Raft is the recovery.
#[derive(Debug, thiserror::Error)]
#[error("applying entry {index} of term {term} failed: {reason}", index = id.index, term = id.term)]
pub struct ApplyError {
    pub id: EntryId,
    pub reason: String,
}

/// A source of snapshot bytes, read to its end by the receiver.
pub type SnapshotReader = Box<dyn std::io::Read + Send>;

/// The log as it was found at start-up, before Raft runs.
pub trait RecoveredLog {
    /// The last entry on this replica's disk. Entries behind [`StateMachine::applied`] may not be
    /// committed and are not shown.
    fn flushed(&self) -> Option<EntryId>;

    /// The first entry that can still be read.
    fn first_index(&self) -> Option<LogIndex>;

    /// Shows the commands in `from..=through`, in order. `through` must not be behind an entry
    /// the machine knows to be applied; missing entries are an error.
    fn scan(
        &self,
        from: LogIndex,
        through: LogIndex,
        visit: &mut dyn FnMut(AppliedEntry) -> std::io::Result<()>,
    ) -> std::io::Result<()>;
}

pub trait StateMachine: Send + Sync + 'static {
    /// Called once, before anything but [`Self::snapshots_kept`] and the end of an interrupted installation,
    /// and on a thread that may block: the machine makes what it did not persist from the log again, and
    /// drops what it persisted beyond the log's end.
    fn recover(&self, log: &dyn RecoveredLog) -> std::io::Result<()> {
        let _ = log;
        Ok(())
    }

    /// The last entry whose effect survives a restart. `None`: start from the first entry.
    fn applied(&self) -> Option<EntryId>;

    /// Applies `entries` in order and pushes one answer for each onto `answers`. The answer goes
    /// to the proposer on the leader and is dropped elsewhere. Runs on the apply task: no blocking
    /// I/O here.
    fn apply(&self, entries: &[AppliedEntry], answers: &mut Vec<AnyAnswer>) -> Result<(), ApplyError>;

    /// Whether much of what was applied waits in memory to be persisted. The replay of the log after a start
    /// pauses meanwhile, so this has to become false without a further entry.
    fn has_write_backlog(&self) -> bool {
        false
    }

    /// The log is durable on this replica up to `flushed`; persisted state may follow up to
    /// `min(applied, flushed)`.
    fn log_flushed(&self, flushed: LogIndex);

    /// The whole state as of the last applied entry, and that entry. Must be cheap to start (a
    /// consistent view), however long the reading takes. It is read once the log is durable up to the entry
    /// and the machine has heard so ([`Self::log_flushed`]): the reader need not wait for that.
    fn snapshot(&self) -> std::io::Result<(Option<EntryId>, SnapshotReader)>;

    /// Replaces the whole state by a snapshot taken at `applied`.
    fn restore(&self, applied: EntryId, snapshot: SnapshotReader) -> std::io::Result<()>;

    /// The snapshots there are, by their last entries, and the directory they lie in. Called when the
    /// group opens, before anything is restored, and whenever some have gone. The machine may keep files
    /// below `directory` and only name them in the snapshots it writes, as long as one names them.
    fn snapshots_kept(&self, directory: &Path, kept: Vec<(LogIndex, SnapshotReader)>) -> std::io::Result<()> {
        let _ = (directory, kept);
        Ok(())
    }

    /// A snapshot of `bytes` that lies here, made for another replica, and how many bytes that is. `None`: it
    /// holds all it needs, and is sent as it is.
    fn snapshot_for_peer(
        &self,
        snapshot: SnapshotReader,
        bytes: u64,
    ) -> std::io::Result<Option<(SnapshotReader, u64)>> {
        let _ = (snapshot, bytes);
        Ok(None)
    }

    /// What has to precede this snapshot in a copy for another replica or a backup, and how many bytes that is: the
    /// data that the machine has moved out of the log. [`Self::restore`] gets both together.
    fn copy_prefix(&self, snapshot: SnapshotReader) -> std::io::Result<Option<(SnapshotReader, u64)>> {
        let _ = snapshot;
        Ok(None)
    }

    /// The length of that data, if this snapshot arrived with it.
    fn prefix_bytes(&self, snapshot: SnapshotReader) -> std::io::Result<u64> {
        let _ = snapshot;
        Ok(0)
    }

    /// Why that data cannot be copied, as far as is known without reading the disk.
    fn prefix_damage(&self) -> Option<String> {
        None
    }

    /// The oldest byte of the CommitLog the state still refers to; older segments may go.
    fn retained_from(&self) -> PhysicalOffset;

    /// Fails unless this replica's own state refers to nothing below `below`, which is at most
    /// [`Self::retained_from`]: another replica may have computed that offset. Called before the log is purged, on
    /// a thread that may block.
    fn check_unreferenced(&self, below: PhysicalOffset) -> std::io::Result<()> {
        let _ = below;
        Ok(())
    }

    /// The nodes that the applied log wants in the group: a leader lets these in, and takes all others out.
    /// `None`: it lets in those of the configuration, and takes nobody out.
    fn roster(&self) -> Option<Vec<Member>> {
        None
    }

    /// What the applied log says that every member knows. Read on the thread of Raft: no lock that
    /// `apply` holds.
    fn feature_level(&self) -> FeatureLevel {
        FeatureLevel::FIRST
    }
}
