//! The files that snapshots name: hard links beside the snapshots, so that a file is on the disk once,
//! whoever names it, and stays when the derived state is deleted.
//!
//! | Name, in `snapshots/files/` | What |
//! |---|---|
//! | `<entry>-<n>/` | the files of a snapshot of the state at this entry |
//! | `<entry>-<n>/run-<number>` … | named as in the derived state they come from |
//!
//! The entry is that of the last command, while a snapshot is named by the last entry of any kind: only a
//! snapshot itself says which directory is its own. *n* tells those of one entry apart.
//!
//! | Failure | Consequence |
//! |---|---|
//! | the process ends before the snapshot is finished | the next start removes the directory |
//! | a snapshot is damaged where it names its files | the newest directory up to its entry stays, until the snapshot is deleted |
//! | a snapshot cannot be read | nothing is removed this time |
//! | a snapshot is of a later version | the replica does not open, and nothing is removed |
//! | the snapshots lie on another file system than the derived state | the files are copied |
//! | the disk is full | the snapshot fails, and what was linked is removed |

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use ledgermq_common::{LogIndex, Newer};
use ledgermq_raft_store::SnapshotReader;

use super::BrokerState;
use super::checkpoint::CheckpointFiles;
use super::snapshot::NamedFiles;
use super::snapshot::for_peer::ForPeer;
use crate::defects::{self, Defect};
use crate::index::derived_files::{DerivedFile, FileKind};
use crate::kernel::window_files::is_ids_file_lost;
use crate::log_target::LOG_TARGET;

const DIRECTORY: &str = "files";

/// Which of the directories.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SharedBy {
    pub(crate) entry: LogIndex,
    pub(crate) number: u32,
}

#[derive(Debug, Clone)]
pub(crate) struct SharedFiles {
    directory: PathBuf,
    /// The files of the oldest snapshot at opening.
    oldest: Option<NamedFiles>,
}

impl SharedFiles {
    /// Those beside the snapshots in `snapshots`, of which there are `retained`. Nothing is being written yet,
    /// so whatever else is there is removed.
    pub(crate) fn open(snapshots: &Path, retained: Vec<(LogIndex, SnapshotReader)>) -> io::Result<Self> {
        let mut files = Self { directory: snapshots.join(DIRECTORY), oldest: None };
        files.oldest = files.remove_unnamed(retained, false)?.into_iter().min_by_key(|named| named.by);
        Ok(files)
    }

    /// Removes what no snapshot names. What is as new as the newest of them may be of one that is being
    /// written.
    pub(crate) fn keep(&self, retained: Vec<(LogIndex, SnapshotReader)>) -> io::Result<()> {
        self.remove_unnamed(retained, true).map(drop)
    }

    pub(crate) fn oldest_has_lost_ids(&self) -> bool {
        self.oldest.as_ref().is_some_and(|NamedFiles { by, files }| {
            files.iter().any(|file| file.kind == FileKind::Ids && is_ids_file_lost(&self.file(*by, *file)))
        })
    }

    /// Returns the files that the snapshots name, if all can be read.
    fn remove_unnamed(
        &self,
        retained: Vec<(LogIndex, SnapshotReader)>,
        keep_newer: bool,
    ) -> io::Result<Vec<NamedFiles>> {
        let found = self.list()?;
        if found.is_empty() {
            return Ok(Vec::new());
        }
        let newest = retained.iter().map(|(index, _)| *index).max();
        let (mut named, mut of_damaged) = (Vec::new(), Vec::new());
        for (index, mut snapshot) in retained {
            match NamedFiles::of(&mut snapshot) {
                Ok(files) => named.extend(files),
                Err(error) if Newer::of(&error).is_some() => return Err(error),
                Err(error)
                    if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) =>
                {
                    of_damaged.extend(found.iter().map(|by| by.entry).filter(|entry| *entry <= index).max());
                    tracing::warn!(
                        target: LOG_TARGET,
                        index = index.get(),
                        %error,
                        "cannot decode the file list of a snapshot"
                    );
                }
                Err(error) => {
                    tracing::warn!(
                        target: LOG_TARGET,
                        index = index.get(),
                        %error,
                        "failed to read a snapshot; postponing the removal of unreferenced snapshot files"
                    );
                    return Ok(Vec::new());
                }
            }
        }
        for shared in found {
            let is_newer = keep_newer && newest.is_none_or(|newest| shared.entry >= newest);
            let is_named = named.iter().any(|files| files.by.entry == shared.entry)
                && !defects::is_active(Defect::NamedFileRemoved);
            if !is_newer && !is_named && !of_damaged.contains(&shared.entry) {
                fs::remove_dir_all(self.path(shared))?;
            }
        }
        Ok(named)
    }

    fn list(&self) -> io::Result<Vec<SharedBy>> {
        let items = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            items => items?,
        };
        let mut found = Vec::new();
        for item in items {
            let name = item?.file_name();
            let parts = name.to_str().and_then(|name| name.split_once('-'));
            let Some((entry, number)) = parts else { continue };
            if let (Ok(entry), Ok(number)) = (entry.parse(), number.parse()) {
                found.push(SharedBy { entry: LogIndex(entry), number });
            }
        }
        Ok(found)
    }

    fn path(&self, shared: SharedBy) -> PathBuf {
        self.directory.join(format!("{:020}-{}", shared.entry.get(), shared.number))
    }

    pub(crate) fn file(&self, shared: SharedBy, file: DerivedFile) -> PathBuf {
        file.path_in(&self.path(shared))
    }

    /// Shares the files of a checkpoint at `entry` with a snapshot. Durable on return.
    pub(crate) fn share(&self, entry: LogIndex, checkpoint: &CheckpointFiles) -> io::Result<NamedFiles> {
        // A timer may wait for weeks. If its file were all that the checkpoint and the snapshots have of it,
        // one bad sector would lose it for each of them: timers are in the snapshot itself.
        let is_shared = |file: &DerivedFile| file.kind != FileKind::Timers;
        let files: Vec<DerivedFile> = checkpoint.named().into_iter().filter(is_shared).collect();
        let by = self.link_all(entry, checkpoint.directory(), &files)?;
        Ok(NamedFiles { by, files })
    }

    fn link_all(&self, entry: LogIndex, from: &Path, files: &[DerivedFile]) -> io::Result<SharedBy> {
        let used = self.list()?.into_iter().filter(|shared| shared.entry == entry);
        let number = used.map(|shared| shared.number + 1).max().unwrap_or(0);
        let shared = SharedBy { entry, number };
        let directory = self.path(shared);
        fs::create_dir_all(&directory)?;
        let left_out = usize::from(defects::is_active(Defect::SnapshotLacksFile));
        let linked = files
            .iter()
            .skip(left_out)
            .try_for_each(|file| link(&file.path_in(from), &file.path_in(&directory)))
            .and_then(|()| File::open(&directory)?.sync_all())
            .and_then(|()| File::open(&self.directory)?.sync_all());
        if let Err(error) = linked {
            fs::remove_dir_all(&directory)?;
            return Err(error);
        }
        Ok(shared)
    }
}

impl BrokerState {
    /// A snapshot of `bytes` that is stored in the directory `snapshots`, with the contents of the files that
    /// it names. `None` if it names no files. Only reads, and needs no open state.
    pub fn whole_snapshot(
        snapshots: &Path,
        snapshot: SnapshotReader,
        bytes: u64,
    ) -> io::Result<Option<SnapshotReader>> {
        let files = SharedFiles { directory: snapshots.join(DIRECTORY), oldest: None };
        Ok(ForPeer::of(snapshot, bytes, Some(&files))?.map(|(whole, _)| Box::new(whole) as SnapshotReader))
    }
}

/// Gives a file a second name, or copies it where that cannot be. The caller syncs the directory.
pub(super) fn link(from: &Path, to: &Path) -> io::Result<()> {
    match fs::hard_link(from, to) {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::CrossesDevices | io::ErrorKind::Unsupported | io::ErrorKind::PermissionDenied
            ) =>
        {
            fs::copy(from, to)?;
            File::open(to)?.sync_all()
        }
        linked => linked,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::snapshot::start_of_naming;

    #[test]
    fn files_stay_as_long_as_a_snapshot_names_them() {
        let place = tempfile::tempdir().expect("a directory");
        let derived = place.path().join("derived");
        fs::create_dir_all(&derived).expect("created");
        let file = DerivedFile { kind: FileKind::Index, number: 3 };
        fs::write(file.path_in(&derived), b"entries").expect("written");
        let retained = |retained: &[(u64, SharedBy)]| -> Vec<(LogIndex, SnapshotReader)> {
            let start = |by| start_of_naming(&NamedFiles { by, files: vec![file] });
            let snapshot = |by| Box::new(io::Cursor::new(start(by))) as SnapshotReader;
            retained.iter().map(|&(index, by)| (LogIndex(index), snapshot(by))).collect()
        };
        let open =
            |named: &[(u64, SharedBy)]| SharedFiles::open(place.path(), retained(named)).expect("opened");
        let files = open(&[]);
        let share = |entry| files.link_all(LogIndex(entry), &derived, &[file]).expect("shared");
        // No command came behind 8. The state was made again from the snapshot at 12, so it counts as one.
        let (first, again, last) = (share(8), share(12), share(20));
        let same_entry = share(20);
        assert_ne!(last, same_entry);
        fs::remove_dir_all(&derived).expect("deleted");
        let is_there = |shared| files.file(shared, file).exists();

        files.keep(retained(&[(12, first)])).expect("retained");
        assert!([first, again, last, same_entry].into_iter().all(is_there), "newer ones are being written");
        open(&[(12, first), (14, again), (20, last)]);
        assert!([first, again, last].into_iter().all(is_there));
        let mut damaged = start_of_naming(&NamedFiles { by: again, files: vec![file] });
        damaged[20] ^= 1;
        let mut with_damaged = retained(&[(12, first), (20, last)]);
        with_damaged.push((LogIndex(14), Box::new(io::Cursor::new(damaged))));
        files.keep(with_damaged).expect("retained");
        assert!(is_there(again), "the snapshot may become readable again");
        files.keep(retained(&[(12, first), (20, last)])).expect("retained");
        assert!(is_there(first) && !is_there(again) && is_there(last));
        open(&[(20, last)]);
        assert!(!is_there(first) && is_there(last));
        assert_eq!(fs::read(files.file(last, file)).expect("read"), b"entries");
        open(&[]);
        assert!(!is_there(last));
    }
}
