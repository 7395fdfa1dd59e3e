//! What a backup has of one broker group.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::chunk_file::{ChunkReader, Seal};
use crate::{BackupError, json_file};

const LIST: &str = "files.json";
/// A log keeps the next segment ready, and a restore adds entries of its own.
const SPARE_SEGMENTS: u64 = 2;

/// The end of the log at a time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    pub index: u64,
    pub taken_ms: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct List {
    pub(crate) id: u32,
    pub(crate) name: String,
    pub(crate) segment_bytes: u64,
    pub(crate) roster_version: u64,
    pub(crate) earliest: Point,
    pub(crate) latest: Point,
    pub(crate) files: Vec<ListedFile>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ListedFile {
    /// `None`: the snapshot.
    pub(crate) segment: Option<u64>,
    pub(crate) last_index: u64,
    pub(crate) last_chain: u64,
    pub(crate) seal: Seal,
}

#[derive(Debug)]
pub struct GroupBackup {
    pub(crate) directory: PathBuf,
    pub(crate) list: List,
}

impl GroupBackup {
    /// Also opens a group that was removed from the cluster before the last run.
    pub fn open(backup: &Path, id: u32) -> Result<Self, BackupError> {
        let group = Self::open_or_empty(backup, id)?;
        if group.list.latest == Point::default() {
            return Err(BackupError::new(
                &group.directory.join(LIST),
                "is missing, or belongs to an unfinished backup; run the backup again",
            ));
        }
        Ok(group)
    }

    pub(crate) fn open_or_empty(backup: &Path, id: u32) -> Result<Self, BackupError> {
        let directory = backup.join(id.to_string());
        let list = json_file::read(&directory.join(LIST))?.unwrap_or(List { id, ..List::default() });
        Ok(Self { directory, list })
    }

    pub(crate) fn save(&self) -> Result<(), BackupError> {
        json_file::write(&self.directory.join(LIST), json_file::FORMAT, &self.list)
    }

    pub fn id(&self) -> u32 {
        self.list.id
    }

    pub fn name(&self) -> &str {
        &self.list.name
    }

    pub fn segment_bytes(&self) -> u64 {
        self.list.segment_bytes
    }

    /// No roster in the log has a greater one.
    pub fn roster_version(&self) -> u64 {
        self.list.roster_version
    }

    /// Up to here the state may refer to messages that lay in front of the snapshot. Zero without a snapshot.
    pub fn earliest(&self) -> Point {
        self.list.earliest
    }

    /// Of the last run that finished.
    pub fn latest(&self) -> Point {
        self.list.latest
    }

    pub fn bytes(&self) -> u64 {
        self.list.files.iter().map(|file| file.seal.bytes).sum()
    }

    /// What snapshot and log take on a broker's disk.
    pub fn restored_bytes(&self) -> u64 {
        let parts =
            self.list.files.chunk_by(|one, next| one.segment == next.segment).filter_map(<[_]>::first);
        let bytes = parts.map(|file| file.segment.map_or(file.seal.bytes, |_| self.segment_bytes()));
        bytes.sum::<u64>() + SPARE_SEGMENTS * self.segment_bytes()
    }

    pub fn snapshot_file(&self) -> Option<Result<ChunkReader, BackupError>> {
        let first = self.list.files.first().filter(|file| file.segment.is_none())?;
        Some(ChunkReader::open(self.path(0, None), first.seal))
    }

    /// In the order of the log.
    pub fn log_files(&self) -> impl Iterator<Item = Result<ChunkReader, BackupError>> {
        let files = self.list.files.iter().enumerate().filter(|(_, file)| file.segment.is_some());
        files.map(|(number, file)| ChunkReader::open(self.path(number, file.segment), file.seal))
    }

    pub(crate) fn path(&self, number: usize, segment: Option<u64>) -> PathBuf {
        self.directory.join(format!("{number:08}.{}", if segment.is_some() { "log" } else { "snapshot" }))
    }
}
