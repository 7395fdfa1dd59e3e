//! The files of a backup: written as a leader sends its log, read by `ledgermq restore`.
//!
//! ```text
//! DIR/backup.json                  the cluster, its broker groups, and their cut at the last run
//! DIR/<group id>/files.json        the files below, with length and checksum, and where the log ends
//! DIR/<group id>/00000000.snapshot where the log had lost its beginning at the first run
//! DIR/<group id>/00000001.log      the entries of one segment, or those of it that a run found new
//! ```
//!
//! Invariants:
//! - A file that is listed is synced, was read back, and never changes again.
//! - The listed files of a group are its log without a gap, from its beginning or from the snapshot.
//!
//! | Failure | Consequence |
//! |---|---|
//! | a run ends anywhere | what earlier runs saved can be restored; the next one goes on behind the last listed file |
//! | the first run has not finished | nothing can be restored, and that is said |
//! | a byte is wrong, a file is cut, missing or another one | an error that names the file |
//! | a second run in the same directory | refused while the first one lives |
//! | a later format | refused by name |

mod chunk_file;
mod group;
mod json_file;
mod run;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub use chunk_file::ChunkReader;
pub use group::{GroupBackup, Point};
pub use run::{GroupRun, Run};

const CONTENTS: &str = "backup.json";

#[derive(Debug, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct BackupError {
    path: PathBuf,
    reason: String,
}

impl BackupError {
    fn new(path: &Path, reason: impl ToString) -> Self {
        Self { path: path.to_owned(), reason: reason.to_string() }
    }

    fn at<E: ToString>(path: &Path) -> impl Fn(E) -> Self {
        move |error| Self::new(path, error)
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Contents {
    cluster: String,
    /// Those of the last run that finished.
    groups: Vec<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cut: Option<Cut>,
}

/// Where the logs of all broker groups ended at one instant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// When its newest entry was written.
    pub at_ms: u64,
    /// The term and the last index, by broker group.
    pub ends: BTreeMap<u32, (u64, u64)>,
}

impl Cut {
    /// Whether each of its broker groups is among `groups`, and can be restored to it.
    pub fn is_within<'a>(&self, groups: impl IntoIterator<Item = &'a GroupBackup>) -> bool {
        let reaches = |group: &&GroupBackup| {
            let range = group.earliest().index..=group.latest().index;
            self.ends.get(&group.id()).is_some_and(|(_, index)| range.contains(index))
        };
        groups.into_iter().filter(reaches).count() == self.ends.len()
    }
}

/// One that can be restored. Nothing is written to it.
#[derive(Debug)]
pub struct Backup {
    pub cluster: String,
    pub groups: Vec<GroupBackup>,
    /// `None` with one broker group, below feature level 4, and in an export.
    pub cut: Option<Cut>,
}

impl Backup {
    pub fn open(directory: &Path) -> Result<Self, BackupError> {
        let contents: Option<Contents> = json_file::read(&directory.join(CONTENTS))?;
        let contents = contents.filter(|contents| !contents.groups.is_empty()).ok_or_else(|| {
            BackupError::new(
                directory,
                "contains no finished backup; create one with `ledgermq admin backup --to`",
            )
        })?;
        let groups = contents.groups.iter().map(|id| GroupBackup::open(directory, *id));
        Ok(Self { groups: groups.collect::<Result<_, _>>()?, cluster: contents.cluster, cut: contents.cut })
    }

    /// Reads every byte.
    pub fn verify(&self) -> Result<(), BackupError> {
        let mut files =
            self.groups.iter().flat_map(|group| group.snapshot_file().into_iter().chain(group.log_files()));
        files.try_for_each(|file| file?.verify())
    }
}

#[cfg(test)]
mod tests;
