//! What a backup or an archive has of one broker group: a start, and the log after it.

use ledgermq_proto::admin::BackupEntries;
use ledgermq_proto::admin::backup_entries::Entry;
use prost::Message as _;
use serde::{Deserialize, Serialize};

use crate::chunk_file::{ChunkReader, StoredFile};
use crate::{Result, Store};

/// A log keeps the next segment ready, and a restore adds entries of its own.
const SPARE_SEGMENTS: u64 = 2;
const CLOCK_ERROR_MS_MIN: u64 = 60_000;

/// The end of the log at a time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    pub index: u64,
    pub taken_ms: u64,
}

/// A snapshot, or the first entry of the log.
#[derive(Debug, Default)]
pub(crate) struct Start {
    pub(crate) next_index: u64,
    pub(crate) earliest: Point,
    pub(crate) snapshot: Vec<StoredFile>,
}

#[derive(Debug)]
pub(crate) struct LogFile {
    pub(crate) file: StoredFile,
    pub(crate) last_index: u64,
    /// Of its last entry. `None` if the file is missing.
    pub(crate) segment: Option<u64>,
    /// Its entries were written before this time. If it is missing, the files before it are complete up to this time.
    pub(crate) taken_ms: u64,
}

#[derive(Debug)]
pub struct GroupBackup {
    pub(crate) store: Store,
    pub(crate) id: u32,
    pub(crate) name: String,
    /// `GROUP/NAME`; empty for a backup in a directory.
    pub(crate) series: String,
    pub(crate) segment_bytes: u64,
    pub(crate) roster_version: u64,
    pub(crate) latest: Point,
    /// A cut with a greater term may belong to another history.
    pub(crate) term: u64,
    pub(crate) start: Start,
    /// In the order of the log.
    pub(crate) later_starts: Vec<Start>,
    pub(crate) log: Vec<LogFile>,
}

impl GroupBackup {
    pub fn id(&self) -> u32 {
        self.id
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn series(&self) -> &str {
        &self.series
    }

    /// Whether it is one of several histories in its series.
    pub fn is_branch(&self) -> bool {
        self.store
            .chosen_series
            .iter()
            .any(|name| name.split_once('@').is_some_and(|(it, _)| it == self.series))
    }

    /// Differs between two sources unless they have the same start, and so the same log.
    pub fn source_id(&self) -> String {
        let first = self.start.snapshot.first().or(self.log.first().map(|log| &log.file));
        let (path, chosen) = (self.store.path(&self.series), &self.store.chosen_series);
        format!("{} {} {first:?} {chosen:?}", path.display(), self.start.next_index)
    }

    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// No roster in the log has a greater one.
    pub fn roster_version(&self) -> u64 {
        self.roster_version
    }

    /// Up to here the state may refer to messages that lay in front of the snapshot. Zero without a snapshot.
    pub fn earliest(&self) -> Point {
        self.start.earliest
    }

    /// Of the last run that finished.
    pub fn latest(&self) -> Point {
        self.latest
    }

    pub fn bytes(&self) -> u64 {
        let snapshots = [&self.start].into_iter().chain(&self.later_starts).flat_map(|start| &start.snapshot);
        snapshots.chain(self.log.iter().map(|log| &log.file)).map(StoredFile::bytes).sum()
    }

    /// What snapshot and log take on a broker's disk.
    pub fn restored_bytes(&self) -> u64 {
        self.bytes_from(&self.start)
    }

    /// The same for a restore to the end, which begins at the newest snapshot.
    pub fn latest_restored_bytes(&self) -> u64 {
        self.bytes_from(self.later_starts.last().unwrap_or(&self.start))
    }

    fn bytes_from(&self, start: &Start) -> u64 {
        let needed = || self.log.iter().filter(|file| file.last_index >= start.next_index);
        let segments = || needed().filter_map(|file| file.segment);
        let count = segments().max().zip(segments().min()).map_or(0, |(last, first)| last - first + 1);
        start.snapshot.iter().map(StoredFile::bytes).sum::<u64>()
            + (count + SPARE_SEGMENTS) * self.segment_bytes
    }

    /// Skips to the newest snapshot that is complete by that entry and by that time, and forgets all others.
    pub fn start_before(&mut self, limit: Point) {
        let is_usable =
            |start: &Start| start.earliest.index <= limit.index && start.earliest.taken_ms <= limit.taken_ms;
        if let Some(start) = std::mem::take(&mut self.later_starts).into_iter().rfind(is_usable) {
            self.log.retain(|file| file.last_index >= start.next_index);
            self.start = start;
        }
    }

    /// The first missing file after the newest snapshot before `until_ms`: what it had, and the last time before it.
    pub fn first_gap(&self, until_ms: u64) -> Option<(&str, u64)> {
        let start = self
            .later_starts
            .iter()
            .rfind(|start| start.earliest.taken_ms <= until_ms)
            .unwrap_or(&self.start);
        let mut needed = self.log.iter().filter(|log| log.last_index >= start.next_index);
        needed.find_map(|log| Some((log.file.seal.as_ref().err()?.as_str(), log.taken_ms)))
    }

    /// Forgets all from the first missing file on that a restore to this time does not need.
    pub(crate) fn end_before_gap(&mut self, until_ms: u64) {
        let is_later_gap = |log: &LogFile| log.file.seal.is_err() && log.taken_ms >= until_ms;
        let Some(at) = self.log.iter().position(is_later_gap).filter(|at| *at > 0) else { return };
        self.latest = Point { index: self.log[at - 1].last_index, taken_ms: self.log[at].taken_ms };
        self.log.truncate(at);
        self.later_starts.retain(|start| start.earliest.index <= self.latest.index);
    }

    /// The last entry that was uploaded within that period.
    pub fn last_uploaded_within(&self, period: std::ops::RangeInclusive<u64>) -> Option<u64> {
        let mut stored = self.log.iter().filter(|log| log.file.seal.is_ok());
        stored.rfind(|log| period.contains(&log.taken_ms)).map(|log| log.last_index)
    }

    /// Whether a clock that was ahead dated the uploads at that time, as their later return to earlier times shows.
    pub fn was_clock_ahead_at(&self, at_ms: u64) -> bool {
        let stored = self.log.iter().filter(|log| log.file.seal.is_ok());
        let times = Vec::from_iter(stored.map(|log| log.taken_ms));
        (1..times.len()).any(|corrected| {
            let error_ms = times[corrected - 1].saturating_sub(times[corrected]);
            let is_jump = |pair: &&[u64]| pair[1].saturating_sub(pair[0]) >= error_ms;
            error_ms >= CLOCK_ERROR_MS_MIN
                && at_ms < times[corrected]
                && times[..corrected].windows(2).rfind(is_jump).is_none_or(|pair| pair[0] < at_ms)
        })
    }

    /// The log from this entry on.
    pub fn entries_from(&self, index: u64) -> Entries {
        let files = self.log.iter().skip_while(|log| log.last_index < index).map(|log| log.file.clone());
        Entries { chunks: ChunkReader::new(&self.store, files.collect()), next_index: Some(index) }
    }

    /// The log after this entry, or after the snapshot if that is later.
    pub fn entries_after(&self, index: u64) -> Entries {
        self.entries_from(self.start.next_index.max(index + 1))
    }

    pub fn snapshot_file(&self) -> Option<ChunkReader> {
        (!self.start.snapshot.is_empty()).then(|| ChunkReader::new(&self.store, self.start.snapshot.clone()))
    }

    /// Reads every byte of the snapshots that [`Self::snapshot_file`] does not return.
    pub fn verify_later_snapshots(&self) -> Result<()> {
        let files = self.later_starts.iter().flat_map(|start| start.snapshot.iter().cloned());
        ChunkReader::new(&self.store, files.collect()).verify()
    }

    /// The log after the snapshot.
    pub fn entries(&self) -> Entries {
        Entries { chunks: self.log_files(0), next_index: Some(self.start.next_index) }
    }

    /// The end of the log, with at least the entries that were written after that time.
    pub fn entries_since(&self, since_ms: u64) -> Entries {
        Entries::of(self.log_files(since_ms))
    }

    /// The entries of the last file.
    pub fn last_entries(&self) -> Entries {
        let last = Vec::from_iter(self.log.last().map(|log| log.file.clone()));
        Entries::of(ChunkReader::new(&self.store, last))
    }

    /// Whether [`Self::entries_since`] would read the whole log.
    pub fn begins_after(&self, since_ms: u64) -> bool {
        self.log.first().is_none_or(|file| file.taken_ms >= since_ms)
    }

    pub(crate) fn log_files(&self, since_ms: u64) -> ChunkReader {
        let files = self.log.iter().skip_while(|file| file.taken_ms < since_ms);
        ChunkReader::new(&self.store, files.map(|log| log.file.clone()).collect())
    }
}

/// Yields consecutive entries, about a mebibyte at a time. It blocks.
pub struct Entries {
    chunks: ChunkReader,
    next_index: Option<u64>,
}

impl Entries {
    pub(crate) fn of(chunks: ChunkReader) -> Self {
        Self { chunks, next_index: None }
    }

    fn read(&mut self) -> Result<Option<Vec<Entry>>> {
        let Some(chunk) = self.chunks.next_chunk()? else { return Ok(None) };
        let unreadable = |_| self.chunks.error("contains data that this release cannot read");
        let mut entries = BackupEntries::decode(chunk).map_err(unreadable)?.entries;
        // A file can begin before the snapshot.
        entries.retain(|entry| Some(entry.index) >= self.next_index);
        for entry in &entries {
            if let Some(expected) = self.next_index.filter(|expected| *expected != entry.index) {
                return Err(self.chunks.error(format!("has entry {} in place of {expected}", entry.index)));
            }
            self.next_index = entry.index.checked_add(1);
        }
        Ok(Some(entries))
    }
}

impl Iterator for Entries {
    type Item = Result<Vec<Entry>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}
