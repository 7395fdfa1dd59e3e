//! `files.json`: the files of one broker group in a directory that `admin backup` or `export` wrote.

use serde::{Deserialize, Serialize};

use crate::chunk_file::{Seal, StoredFile};
use crate::group::{GroupBackup, LogFile, Point, Start};
use crate::{Result, Store, json_file};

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

fn key_of(id: u32) -> String {
    format!("{id}/files.json")
}

/// Fails unless a run has finished for that broker group.
pub(crate) async fn open(store: &Store, id: u32) -> Result<GroupBackup> {
    let list = List::read(store.clone(), id).await?;
    if list.latest == Point::default() {
        let reason = "is missing, or belongs to an unfinished backup; run the backup again";
        return Err(store.error(&key_of(id), reason));
    }
    Ok(list.into_backup(store.clone()))
}

impl List {
    /// Empty if there is none.
    pub(crate) async fn read(store: Store, id: u32) -> Result<Self> {
        Ok(json_file::read(&store, &key_of(id))
            .await?
            .map_or(Self { id, ..Self::default() }, |(_, list)| list))
    }

    pub(crate) fn write(&self, store: &Store) -> Result<()> {
        json_file::write(&store.path(&key_of(self.id)), json_file::FORMAT, self)
    }

    pub(crate) fn key(&self, number: usize, segment: Option<u64>) -> String {
        format!("{}/{number:08}.{}", self.id, if segment.is_some() { "log" } else { "snapshot" })
    }

    pub(crate) fn into_backup(self, store: Store) -> GroupBackup {
        let (mut start, mut log) = (Start { earliest: self.earliest, ..Start::default() }, Vec::new());
        for (number, &ListedFile { segment, last_index, seal, .. }) in self.files.iter().enumerate() {
            let file = StoredFile { key: self.key(number, segment), seal: Ok(seal) };
            match segment {
                None => (start.next_index, start.snapshot) = (last_index + 1, vec![file]),
                Some(_) => log.push(LogFile { file, last_index, segment, taken_ms: u64::MAX }),
            }
        }
        let Self { id, name, segment_bytes, roster_version, latest, .. } = self;
        let (term, later_starts) = (u64::MAX, Vec::new());
        let series = String::new();
        GroupBackup {
            store,
            series,
            id,
            name,
            segment_bytes,
            roster_version,
            latest,
            term,
            start,
            later_starts,
            log,
        }
    }
}
