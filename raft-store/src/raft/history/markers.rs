//! The files in a log directory that keep a finding about its history across restarts.
//!
//! They are UTF-8 text for the operator to read, and are written under a temporary name first.
//!
//! | File | Line 1 | Line 2 | Meaning |
//! |---|---|---|---|
//! | `diverged` | `ledgermq-diverged 1` | the reason | the group does not have this history; the log is not opened again, unless the group turns out to have all its entries. The presence of the file counts, whatever it contains |
//! | `contested` | `ledgermq-contested 1` | the reason | another history claims this replica; the log is not opened until the operator deletes the file |
//! | `group-identity` | `ledgermq-group-identity 1` | see [`identity`](super::identity) | the group that the log belongs to |
//! | `may-bootstrap` | | | `ledgermq init` allows this blank log to create its group; removed once the log is not blank |
//! | `rolled-back` | `ledgermq-rolled-back 1` | `<term> <index>` | the replica acknowledged this entry and lost it; removed when the log has it again |

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ledgermq_common::{LogIndex, Term};

use crate::io::{Disk, unreadable};
use crate::machine::EntryId;

/// The name of the file that marks a log as diverged.
pub const DIVERGED: &str = "diverged";
/// The name of the file that keeps a log closed until the operator has chosen between two histories.
pub const CONTESTED: &str = "contested";
/// The name of the file that allows a bootstrap which is not automatic.
pub const BOOTSTRAP_PERMIT: &str = "may-bootstrap";
pub(crate) const ROLLED_BACK: &str = "rolled-back";
const BYTES_MAX: usize = 4096;

fn header(name: &str) -> String {
    format!("ledgermq-{name} 1")
}

/// Every method blocks on the disk, and every change is durable on return.
#[derive(Debug, Clone)]
pub(crate) struct Markers {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
}

impl Markers {
    pub(crate) fn in_directory(disk: Arc<dyn Disk>, directory: &Path) -> Self {
        Self { disk, directory: directory.to_owned() }
    }

    /// Returns why the log diverged, if it did.
    pub(crate) fn diverged(&self) -> io::Result<Option<String>> {
        self.read(DIVERGED)
    }

    /// Returns why the log is contested, if it is.
    pub(crate) fn contested(&self) -> io::Result<Option<String>> {
        self.read(CONTESTED)
    }

    /// Does not open the file, which another user may own.
    pub(super) fn has_bootstrap_permit(&self) -> io::Result<bool> {
        Ok(self.disk.list(&self.directory)?.iter().any(|name| name == BOOTSTRAP_PERMIT))
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Returns the entry that the replica acknowledged and lost.
    pub(crate) fn rolled_back(&self) -> io::Result<Option<EntryId>> {
        let Some(line) = self.read(ROLLED_BACK)? else { return Ok(None) };
        let parse = |(term, index): (&str, &str)| {
            Some(EntryId { term: Term(term.parse().ok()?), index: LogIndex(index.parse().ok()?) })
        };
        let lost = line.split_once(' ').and_then(parse);
        if lost.is_none() {
            let file = self.directory.join(ROLLED_BACK);
            tracing::warn!(file = %file.display(), "the rollback marker is damaged; the leader will report the rollback again");
        }
        Ok(lost)
    }

    pub(super) fn mark_rolled_back(&self, lost: EntryId) -> io::Result<()> {
        self.write(ROLLED_BACK, &format!("{} {}", lost.term, lost.index))
    }

    pub(super) fn clear_rolled_back(&self) -> io::Result<()> {
        self.remove(ROLLED_BACK)
    }

    /// Returns the second line, or an empty one if the first line is damaged.
    pub(super) fn read(&self, name: &str) -> io::Result<Option<String>> {
        let file = match self.disk.open(&self.directory.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file.map_err(|error| unreadable(&self.path(name), &error))?,
        };
        let mut text = vec![0; BYTES_MAX];
        let read = file.read_at(&mut text, 0).map_err(|error| unreadable(&self.path(name), &error))?;
        text.truncate(read);
        let text = String::from_utf8_lossy(&text);
        let mut lines = text.lines();
        let line = lines.next().filter(|first| *first == header(name)).and(lines.next());
        Ok(Some(line.unwrap_or_default().to_owned()))
    }

    pub(crate) fn write(&self, name: &str, line: &str) -> io::Result<()> {
        let temporary = self.directory.join(format!("{name}.new"));
        let file = self.disk.create(&temporary)?;
        file.write_at(format!("{}\n{line}\n", header(name)).as_bytes(), 0)?;
        file.sync_data()?;
        self.disk.rename(&temporary, &self.directory.join(name))?;
        self.disk.sync_directory(&self.directory)
    }

    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        match self.disk.remove(&self.directory.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| self.disk.sync_directory(&self.directory)),
        }
    }
}
