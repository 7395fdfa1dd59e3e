//! One run of `ledgermq admin backup`: adds to a directory what leaders send. Every call blocks on the disk.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use ledgermq_proto::admin::backup_piece::Piece;
use ledgermq_proto::admin::{BackupChunk, BackupPiece, LogMark, ReadBackupRequest};
use rustix::fs::{FlockOperation, flock};

use crate::chunk_file::ChunkWriter;
use crate::group::{GroupBackup, Point};
use crate::list::{List, ListedFile};
use crate::store::Pending;
use crate::{BackupError, CONTENTS, Contents, Cut, Layout, Store, json_file};

pub struct Run {
    directory: PathBuf,
    contents: Contents,
    _lock: File,
}

/// Its part for one broker group: one request, and the stream that answers it.
pub struct GroupRun {
    store: Store,
    list: List,
    /// Where the leader said that the stream ends.
    end: Option<Point>,
    open: Option<OpenFile>,
}

struct OpenFile {
    writer: ChunkWriter,
    segment: Option<u64>,
    last: LogMark,
}

impl Run {
    /// Makes the directory where there is none.
    pub fn begin(directory: &Path, cluster: &str) -> Result<Self, BackupError> {
        fs::create_dir_all(directory).map_err(BackupError::at(directory))?;
        let lock = File::create(directory.join("backup.lock")).map_err(BackupError::at(directory))?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive).map_err(|error| match error {
            rustix::io::Errno::WOULDBLOCK => {
                BackupError::new(directory, "another backup is being written to this directory")
            }
            other => BackupError::new(directory, other),
        })?;
        let (store, cluster) = (Store::directory(directory), cluster.to_owned());
        let found =
            Pending::start(async move { Contents::to_continue(&store, &cluster, Layout::Lists).await });
        let (contents, _) = found.wait()?;
        Ok(Self { directory: directory.to_owned(), contents, _lock: lock })
    }

    /// Goes on behind the last file that is listed.
    pub fn group(&self, id: u32, name: &str) -> Result<GroupRun, BackupError> {
        let (store, folder) = (Store::directory(&self.directory), self.directory.join(id.to_string()));
        let mut list = Pending::start(List::read(store.clone(), id)).wait()?;
        fs::create_dir_all(&folder).map_err(BackupError::at(&folder))?;
        for (number, file) in list.files.iter().enumerate() {
            let path = store.path(&list.key(number, file.segment));
            if !fs::metadata(&path).is_ok_and(|found| found.len() == file.seal.bytes) {
                return Err(BackupError::new(
                    &path,
                    "is missing or truncated; start a new backup in an empty directory",
                ));
            }
        }
        name.clone_into(&mut list.name);
        Ok(GroupRun { store, list, end: None, open: None })
    }

    /// Once the runs of all these groups have finished.
    pub fn finish(self, groups: Vec<u32>, cut: Option<Cut>) -> Result<(), BackupError> {
        let format = if cut.is_some() { json_file::FORMAT_WITH_CUT } else { json_file::FORMAT };
        json_file::write(&self.directory.join(CONTENTS), format, &Contents { groups, cut, ..self.contents })
    }
}

impl GroupRun {
    pub fn request(&self) -> ReadBackupRequest {
        let after =
            self.list.files.last().map(|file| LogMark { index: file.last_index, chain: file.last_chain });
        ReadBackupRequest { group: self.list.name.clone(), after, only_by_this_node: false }
    }

    /// Of the files that are listed.
    pub fn bytes(&self) -> u64 {
        self.list.files.iter().map(|file| file.seal.bytes).sum()
    }

    pub fn take(&mut self, piece: BackupPiece) -> Result<(), BackupError> {
        match (piece.piece, self.end) {
            (Some(Piece::Head(head)), None) if head.group_id == self.list.id => {
                self.list.segment_bytes = head.segment_bytes;
                self.list.roster_version = head.roster_version;
                self.end = Some(Point { index: head.last_index, taken_ms: head.taken_ms });
                Ok(())
            }
            (Some(Piece::Chunk(chunk)), Some(end)) => {
                if chunk.segment.is_none() {
                    self.list.earliest = end;
                }
                self.write(&chunk)
            }
            _ => Err(self.store.error(
                &self.list.id.to_string(),
                "the leader sent unexpected data; run the backup with the leader's release",
            )),
        }
    }

    /// The stream has ended without an error.
    pub fn finish(mut self) -> Result<GroupBackup, BackupError> {
        let last = self.open.as_ref().map(|open| open.last).or(self.request().after);
        let end = self.end.filter(|end| last.is_some_and(|last| last.index >= end.index));
        let end = end.ok_or_else(|| {
            self.store
                .error(&self.list.id.to_string(), "the log was not received completely; run the backup again")
        })?;
        self.close_file()?;
        self.list.latest = end;
        self.list.write(&self.store)?;
        Ok(self.list.into_backup(self.store))
    }

    fn write(&mut self, chunk: &BackupChunk) -> Result<(), BackupError> {
        if self.open.as_ref().is_some_and(|open| open.segment != chunk.segment) {
            self.close_file()?;
            self.list.write(&self.store)?;
        }
        let mut writer = match self.open.take() {
            Some(open) => open.writer,
            None => {
                ChunkWriter::create(self.store.path(&self.list.key(self.list.files.len(), chunk.segment)))?
            }
        };
        writer.write(&chunk.content, chunk.crc32c)?;
        self.open = Some(OpenFile { writer, segment: chunk.segment, last: chunk.last.unwrap_or_default() });
        Ok(())
    }

    fn close_file(&mut self) -> Result<(), BackupError> {
        if let Some(OpenFile { writer, segment, last }) = self.open.take() {
            let file = ListedFile {
                segment,
                last_index: last.index,
                last_chain: last.chain,
                seal: writer.finish()?,
            };
            self.list.files.push(file);
        }
        Ok(())
    }
}
