//! The runs of all indexes, as a checkpoint or a snapshot names them.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::applied::Applied;
use crate::index::consume_queue::run::Run;
use crate::index::damage::{Damage, Origin};
use crate::index::derived_files::{DerivedFile, FileKind, UnusableFile, map};

use crate::index::runs::{Numbered, RunFile};
use crate::kernel::key_index::KeyRun;
use crate::timers::queue::TimerRun;

/// The runs of a checkpoint or a snapshot, each kind oldest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct RunSet {
    pub(crate) index: Vec<Numbered<Run>>,
    pub(crate) timers: Vec<Numbered<TimerRun>>,
    pub(crate) keys: Vec<Numbered<KeyRun>>,
}

impl RunSet {
    /// Verifies `image` and adds it as the newest run of its kind.
    pub(crate) fn add(
        &mut self,
        file: DerivedFile,
        image: Bytes,
        origin: &Origin,
    ) -> Result<(), UnusableFile> {
        match file.kind {
            FileKind::Index => self.index.push((file.number, Arc::new(Run::check_from(image, origin)?))),
            FileKind::Timers => {
                self.timers.push((file.number, Arc::new(TimerRun::check_from(image, origin)?)))
            }
            FileKind::Keys => self.keys.push((file.number, Arc::new(KeyRun::check_from(image, origin)?))),
            FileKind::Ids => return Err(file.kind.damaged("expected a run")),
        }
        Ok(())
    }

    pub(crate) fn open(
        &mut self,
        file: DerivedFile,
        directory: &Path,
        damage: &Arc<Damage>,
    ) -> io::Result<()> {
        let origin = Origin { path: file.path_in(directory), damage: Arc::clone(damage) };
        Ok(self.add(file, map(&File::open(&origin.path)?)?, &origin)?)
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = DerivedFile> {
        fn of<R: RunFile>(runs: &[Numbered<R>]) -> impl Iterator<Item = DerivedFile> {
            runs.iter().map(|(number, _)| DerivedFile { kind: R::KIND, number: *number })
        }
        of(&self.index).chain(of(&self.keys)).chain(of(&self.timers))
    }
}

impl Applied {
    /// Gives a state that was just loaded its runs.
    pub(super) fn attach(&mut self, runs: &RunSet) {
        self.kernel.index.sealed.replace_runs(&runs.index, 0);
        self.timers.replace_runs(&runs.timers, 0);
        self.kernel.keys.sealed.replace_runs(&runs.keys, 0);
    }
}
