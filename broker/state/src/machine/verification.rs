//! Reporting and verifying [damage](crate::index::damage) to the files of the derived state.

use std::io::{self};
use std::sync::Weak;
use std::sync::atomic::Ordering;

use ledgermq_common::LogIndex;
use ledgermq_raft_store::{RecoveredLog, SnapshotReader};

use super::BrokerState;
use super::run_set::RunSet;
use super::shared_files::SharedFiles;
use crate::index::damage::AfterRead;
use crate::index::derived_files::FileKind;
use crate::kernel::window_files::read_ids_file;
use crate::log_target::LOG_TARGET;

impl BrokerState {
    /// Describes the damage that this state has met. If there is any, earlier queries may have missed entries, and
    /// their results must be dropped.
    pub fn damage(&self) -> Option<&str> {
        self.damage.reason()
    }

    /// Waits for [`Self::damage`]. Only one task may wait at a time.
    pub async fn damaged(&self) -> &str {
        self.damage.wait().await
    }

    /// Whether the checkpoint failed verification when this state was opened.
    pub fn opened_damaged(&self) -> bool {
        self.local.files.lock().as_ref().is_some_and(|files| files.was_damaged)
    }

    /// Declares that the group has no other replica. Call it before the log is opened.
    pub fn set_sole_replica(&self) {
        self.local.is_sole_replica.store(true, Ordering::Relaxed);
    }

    /// Whether to continue without the ids of a damaged file. Apply depends on them, so this is a last resort: there
    /// must be no replica to diverge from, and neither the log nor the oldest snapshot may be able to rebuild them.
    pub(super) fn decide_on_lost_ids(&self, log: &dyn RecoveredLog) -> bool {
        let is_intact = self.applied_state().kernel.scalars.applied.is_some() && !self.opened_damaged();
        let gives_up = !is_intact
            && self.local.is_sole_replica.load(Ordering::Relaxed)
            && log.first_index().is_none_or(|first| first > LogIndex(1))
            && self.local.shared.get().is_some_and(SharedFiles::oldest_has_lost_ids);
        if let Some(files) = self.local.files.lock().as_mut().filter(|_| gives_up) {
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
    pub(super) fn verify_on_failure(&self, stream: SnapshotReader) -> SnapshotReader {
        let state = Weak::clone(&self.local.me);
        Box::new(AfterRead(stream, move |read: io::Result<usize>| {
            read.inspect_err(|_| state.upgrade().iter().for_each(|state| state.verify_files()))
        }))
    }

    fn verify_files(&self) {
        let named =
            self.local.files.lock().as_ref().map(|files| (files.directory().to_owned(), files.named()));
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
