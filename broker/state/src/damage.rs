//! Damage to the files of the derived state (ADR 0038).
//!
//! A lookup that meets a damaged block reports it here *before* it returns, and then returns less than the file has.
//! The report is permanent. A result therefore counts only if [`BrokerState::damage`] is `None` *afterwards*, which is
//! checked wherever a result leaves the state:
//!
//! | Exit | Checked |
//! |---|---|
//! | apply | after each entry |
//! | a checkpoint | before it commits and deletes files |
//! | a kept file | before it is committed |
//! | a snapshot | after each read of its stream |
//! | a proposal, a response | by the executor |
//!
//! The owner closes a damaged state and opens a new one. Opening verifies every file, and rebuilds the state from a
//! snapshot and the log if one fails.

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Poll, Waker};

use ledgermq_common::LogIndex;
use ledgermq_raft_store::{RecoveredLog, SnapshotReader};
use parking_lot::Mutex;

use crate::LOG_TARGET;
use crate::consume_queue::ids::read_ids_file;
use crate::derived_files::FileKind;
use crate::machine::BrokerState;
use crate::runs::RunSet;
use crate::shared_files::SharedFiles;

/// The first damage that a state has met. Its files share it.
#[derive(Debug, Default)]
pub(crate) struct Damage {
    reason: OnceLock<String>,
    watcher: Mutex<Option<Waker>>,
}

impl Damage {
    pub(crate) fn report(&self, reason: String) {
        if self.reason.set(reason).is_ok() {
            tracing::error!(target: LOG_TARGET, reason = self.reason(), "the derived state is damaged");
            if let Some(watcher) = self.watcher.lock().take() {
                watcher.wake();
            }
        }
    }

    pub(crate) fn reason(&self) -> Option<&str> {
        self.reason.get().map(String::as_str)
    }

    pub(crate) fn check(&self) -> io::Result<()> {
        self.reason().map_or(Ok(()), |reason| Err(io::Error::new(io::ErrorKind::InvalidData, reason)))
    }

    /// Returns a stream that fails once damage is reported, because its bytes may be incomplete.
    pub(crate) fn guard(self: &Arc<Self>, stream: SnapshotReader) -> SnapshotReader {
        let damage = Arc::clone(self);
        Box::new(AfterRead(stream, move |read| damage.check().and(read)))
    }
}

/// The file that some bytes belong to, and where to report their damage. The default is for bytes in memory.
#[derive(Debug, Clone, Default)]
pub(crate) struct Origin {
    pub(crate) path: PathBuf,
    pub(crate) damage: Arc<Damage>,
}

/// Passes the result of each read through a function.
struct AfterRead<F>(SnapshotReader, F);

impl<F: Fn(io::Result<usize>) -> io::Result<usize>> Read for AfterRead<F> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        (self.1)(self.0.read(out))
    }
}

impl BrokerState {
    /// Describes the damage that this state has met. If there is any, earlier queries may have missed entries, and
    /// their results must be dropped.
    pub fn damage(&self) -> Option<&str> {
        self.damage.reason()
    }

    /// Waits for [`Self::damage`]. Only one task may wait at a time.
    pub async fn damaged(&self) -> &str {
        std::future::poll_fn(|context| {
            *self.damage.watcher.lock() = Some(context.waker().clone());
            self.damage().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Whether the checkpoint failed verification when this state was opened.
    pub fn opened_damaged(&self) -> bool {
        self.files.lock().as_ref().is_some_and(|files| files.was_damaged)
    }

    /// Declares that the group has no other replica. Call it before the log is opened.
    pub fn set_sole_replica(&self) {
        self.is_sole_replica.store(true, Ordering::Relaxed);
    }

    /// Whether to continue without the ids of a damaged file. Apply depends on them, so this is a last resort: there
    /// must be no replica to diverge from, and neither the log nor the oldest snapshot may be able to rebuild them.
    pub(crate) fn decide_on_lost_ids(&self, log: &dyn RecoveredLog) -> bool {
        let is_intact = self.applied_state().scalars.applied.is_some() && !self.opened_damaged();
        let gives_up = !is_intact
            && self.is_sole_replica.load(Ordering::Relaxed)
            && log.first_index().is_none_or(|first| first > LogIndex(1))
            && self.shared.get().is_some_and(SharedFiles::oldest_has_lost_ids);
        if let Some(files) = self.files.lock().as_mut().filter(|_| gives_up) {
            files.gives_up_ids = true;
            tracing::warn!(
                target: LOG_TARGET,
                "starting without the message ids of a damaged file; a retry of those sends is stored again"
            );
        }
        gives_up
    }

    /// Verifies the checkpoint's files if the stream of a snapshot fails. The two share their files, so each further
    /// snapshot would name the damaged one again.
    pub(crate) fn verify_on_failure(&self, stream: SnapshotReader) -> SnapshotReader {
        let state = Weak::clone(&self.me);
        Box::new(AfterRead(stream, move |read: io::Result<usize>| {
            read.inspect_err(|_| state.upgrade().iter().for_each(|state| state.verify_files()))
        }))
    }

    fn verify_files(&self) {
        let named = self.files.lock().as_ref().map(|files| (files.directory().to_owned(), files.named()));
        let Some((directory, files)) = named else { return };
        for file in files {
            let path = file.path_in(&directory);
            let verified = match file.kind {
                FileKind::Ids => read_ids_file(&path, drop).map(drop),
                _ => RunSet::default().open(file, &directory, &self.damage),
            };
            // A later checkpoint may have deleted the file.
            if let Some(error) = verified.err().filter(|error| error.kind() == io::ErrorKind::InvalidData) {
                return self.damage.report(format!("{}: {error}", path.display()));
            }
        }
    }
}
