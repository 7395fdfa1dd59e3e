//! The runs of a state that is being restored, on their way to where they stay.
//!
//! They are written as they come, a piece at a time, into files that no checkpoint names yet, or into
//! memory for a state that keeps nothing. A snapshot that ends early, or does not verify, leaves files
//! that [`CheckpointFiles::delete_unnamed`] removes, and the checkpoint before as it was.

use std::io::{self, Write as _};
use std::path::Path;

use bytes::Bytes;

use super::checkpoint::CheckpointFiles;
use super::run_set::RunSet;
use super::shared_files::link;
use crate::index::damage::Origin;
use crate::index::derived_files::{DerivedFile, FileKind};
use crate::index::list_file::{ListWriter, Output};
use crate::index::runs::sorted::Entry as _;
use crate::timers::queue::TimerEntry;

pub(crate) struct Arriving<'f> {
    files: Option<&'f mut CheckpointFiles>,
    run: Option<PartOfRun>,
    timers: Option<(DerivedFile, ListWriter)>,
    pub(crate) arrived: RunSet,
}

struct PartOfRun {
    file: DerivedFile,
    out: Output,
    bytes: u64,
}

impl<'f> Arriving<'f> {
    pub(crate) fn new(files: Option<&'f mut CheckpointFiles>) -> Self {
        Self { files, run: None, timers: None, arrived: RunSet::default() }
    }

    pub(crate) fn gives_up_ids(&self) -> bool {
        self.files.as_ref().is_some_and(|files| files.gives_up_ids)
    }

    /// The next bytes of a run; the first ones begin it.
    pub(crate) fn put(&mut self, kind: FileKind, bytes: &[u8]) -> io::Result<()> {
        let mut run = match self.run.take() {
            Some(run) if run.file.kind == kind => run,
            Some(_) => return Err(damaged("interleaved runs")),
            None => {
                let (file, out) = self.create(kind)?;
                PartOfRun { file, out, bytes: 0 }
            }
        };
        run.out.write_all(bytes)?;
        run.bytes += bytes.len() as u64;
        self.run = Some(run);
        Ok(())
    }

    /// The run is complete, of so many bytes.
    pub(crate) fn end(&mut self, kind: FileKind, bytes: u64) -> io::Result<()> {
        let run = self.run.take().filter(|run| (run.file.kind, run.bytes) == (kind, bytes));
        let PartOfRun { file, out, .. } = run.ok_or_else(|| damaged("run length"))?;
        let image = out.finish()?;
        self.take(file, image)
    }

    /// A file that lies here already gets a second name.
    pub(crate) fn link(&mut self, kind: FileKind, from: &Path) -> io::Result<()> {
        let files = self
            .files
            .as_deref_mut()
            .ok_or_else(|| damaged("it refers to files, but the state has no directory"))?;
        let file = DerivedFile { kind, number: files.take_number() };
        link(from, &file.path_in(files.directory()))?;
        self.take(file, None)
    }

    /// The next timer; all of them become one run.
    pub(crate) fn put_timer(&mut self, timer: TimerEntry) -> io::Result<()> {
        let (file, mut writer) = match self.timers.take() {
            Some(begun) => begun,
            None => {
                let (file, out) = self.create(FileKind::Timers)?;
                (file, ListWriter::new(out, TimerEntry::MAGIC)?)
            }
        };
        writer.push(|out| timer.put(out))?;
        self.timers = Some((file, writer));
        Ok(())
    }

    /// Nothing more comes.
    pub(crate) fn finish(&mut self) -> io::Result<()> {
        if self.run.is_some() {
            return Err(damaged("unterminated run"));
        }
        let Some((file, writer)) = self.timers.take() else { return Ok(()) };
        let image = writer.finish()?;
        self.take(file, image)
    }

    fn create(&mut self, kind: FileKind) -> io::Result<(DerivedFile, Output)> {
        let Some(files) = self.files.as_deref_mut() else {
            return Ok((DerivedFile { kind, number: 0 }, Output::memory()));
        };
        let file = DerivedFile { kind, number: files.take_number() };
        Ok((file, Output::file(&file.path_in(files.directory()))?))
    }

    /// Opens what is complete, which checks all of it.
    fn take(&mut self, file: DerivedFile, image: Option<Bytes>) -> io::Result<()> {
        match (image, self.files.as_deref()) {
            (Some(image), _) => Ok(self.arrived.add(file, image, &Origin::default())?),
            (None, Some(files)) => self.arrived.open(file, files.directory(), &files.damage),
            (None, None) => Err(damaged("it refers to files, but the state has no directory")),
        }
    }
}

fn damaged(part: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("snapshot is damaged: {part}"))
}
