//! A series: the log of one broker group without a gap, in objects that several leaders can add (ADR 0091).
//!
//! ```text
//! <group id>/<recoveries>-<start time>-<origin>-<identity>/
//!     head.json                             how far the series reaches at least
//!     base/<next index>.json                a start for a restore: its snapshot's parts, if it has a snapshot
//!     base/<next index>-<part>-<seal>.snapshot
//!     base/shared-snapshot-part-<SHA-256>.snapshot   from feature level 5; several snapshots may have it
//!     log/<first>-<last>-<chain before>-<chain after>-<segment>-<time>-<seal>.log
//! ```
//!
//! Parts and log objects are [chunk files](crate::chunk_file), and the seal is their length and checksum. So the listing
//! is the index, and two leaders never write different bytes under one name.
//!
//! Invariants:
//! - A JSON file is written after all the objects that it vouches for.
//! - Objects are joined only where the hash chains of their names match.
//! - Only the cluster with the origin in the name writes or deletes anything.
//!
//! | Failure | Consequence |
//! |---|---|
//! | a leader stops before it writes the head | a restore uses the objects that join; the next leader uploads them again |
//! | a deposed leader writes late | its objects are duplicates, and its head is merely an earlier one |
//! | an object up to the head is missing or truncated | an error names the entries; the leader uploads them again if it can |
//! | an object is altered | an error names it |
//! | retention has deleted entries before their upload, or the group was recovered | a new series begins |
//! | two histories of a group write at once | each keeps its own series, and a restore asks which one is meant |
//! | the same with one identity, from a copy of a disk | each keeps its own [`Branch`], and a restore asks likewise |

mod forks;
mod survey;
mod upload;

use std::fmt;

use ledgermq_proto::admin::LogMark;
use serde::{Deserialize, Serialize};

pub use self::forks::Branch;
pub use self::survey::{Gap, Survey, Tail};
pub use self::upload::{CopyError, Pieces, SNAPSHOT_CHUNK_BYTES};
use crate::chunk_file::{Seal, StoredFile};
use crate::{CONTENTS, Contents, Cut, Layout, Point, Result, Store, json_file};

const HEAD: &str = "head.json";
const SHARED_PREFIX: &str = "shared-snapshot-part-";
/// Of the clocks that date two series.
pub const CLOCK_TOLERANCE_MS: u64 = 5_000;

/// Of the broker group (ADR 0077). All are 0 for a backup, and for a group that an older release created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Owner {
    /// Changes with a restore.
    pub origin: u64,
    /// Changes with a recovery too.
    pub id: u64,
    /// A series with more of them is the newer one, even if the replaced history goes on writing.
    pub recoveries: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Head {
    name: String,
    segment_bytes: u64,
    roster_version: u64,
    /// The broker groups in service.
    pub(crate) groups: Vec<u32>,
    term: u64,
    /// An earlier base is left from a first upload that was interrupted.
    first_index: u64,
    /// The index and the chain of the last entry.
    last: Option<(u64, u64)>,
    /// Of the last upload that reached the end of the log.
    pub(crate) latest: Point,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Base {
    next_index: u64,
    /// Before that entry.
    chain: u64,
    /// Zero without a snapshot.
    earliest: Point,
    taken_ms: u64,
    parts: Vec<Seal>,
    /// One for each part, if the parts are shared.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    hashes: Vec<String>,
}

impl Base {
    fn name(&self) -> String {
        format!("{:020}.json", self.next_index)
    }

    fn part_name(&self, number: usize, seal: Seal) -> String {
        match self.hashes.get(number) {
            Some(hash) => format!("{SHARED_PREFIX}{hash}.snapshot"),
            None => {
                format!("{:020}-{number:06}-{}-{:08x}.snapshot", self.next_index, seal.bytes, seal.crc32c)
            }
        }
    }

    fn part_names(&self) -> impl Iterator<Item = (String, Seal)> {
        self.parts.iter().enumerate().map(|(number, seal)| (self.part_name(number, *seal), *seal))
    }

    fn before(&self) -> Option<LogMark> {
        self.next_index.checked_sub(1).map(|index| LogMark { index, chain: self.chain })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LogObject {
    first: u64,
    last: u64,
    chain_before: u64,
    chain_after: u64,
    segment: u64,
    taken_ms: u64,
    seal: Seal,
}

impl LogObject {
    fn name(&self) -> String {
        let Self { first, last, chain_before, chain_after, segment, taken_ms, seal } = self;
        let Seal { bytes, crc32c } = seal;
        format!(
            "{first:020}-{last:020}-{chain_before:016x}-{chain_after:016x}-{segment}-{taken_ms}-{bytes}-{crc32c:08x}.log"
        )
    }

    /// `None` for any other file, and for an object that lacks its listed size.
    fn parse(name: &str, size: u64) -> Option<Self> {
        let mut fields = name.strip_suffix(".log")?.split('-');
        let mut next = |radix| u64::from_str_radix(fields.next()?, radix).ok();
        let object = Self {
            first: next(10)?,
            last: next(10)?,
            chain_before: next(16)?,
            chain_after: next(16)?,
            segment: next(10)?,
            taken_ms: next(10)?,
            seal: Seal { bytes: next(10)?, crc32c: next(16)?.try_into().ok()? },
        };
        let is_range = (object.first..u64::MAX).contains(&object.last);
        (is_range && object.seal.bytes == size && object.name() == name).then_some(object)
    }
}

#[derive(Debug, Clone)]
pub struct Series {
    store: Store,
    group: u32,
    pub(crate) started_ms: u64,
    owner: Owner,
    pub(crate) head: Head,
    /// Its snapshots are written in the layout of feature level 5.
    pub shares_parts: bool,
}

impl fmt::Display for Series {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.path(&self.folder()).display().fmt(f)
    }
}

/// Whether they are the same series, however far each was read.
impl PartialEq for Series {
    fn eq(&self, other: &Self) -> bool {
        self.folder() == other.folder()
    }
}

impl Series {
    /// The series of a broker group, oldest first.
    pub async fn all(store: &Store, group: u32) -> Result<Vec<Self>> {
        let parse = |name: &String| {
            let mut fields = name.split('-');
            let mut next = |radix| u64::from_str_radix(fields.next()?, radix).ok();
            let (recoveries, started_ms) = (next(10)?, next(10)?);
            let series =
                Self::new(store, group, started_ms, Owner { origin: next(16)?, id: next(16)?, recoveries });
            series.folder().ends_with(&format!("/{name}")).then_some(series)
        };
        let mut all: Vec<_> = store.folders(&group.to_string()).await?.iter().filter_map(parse).collect();
        all.sort_by_key(|series| (series.owner.recoveries, series.started_ms, series.owner.id));
        for series in &mut all {
            series.read_head().await?;
        }
        Ok(all)
    }

    /// Writes nothing yet.
    pub fn new(store: &Store, group: u32, started_ms: u64, owner: Owner) -> Self {
        Self { store: store.clone(), group, started_ms, owner, head: Head::default(), shares_parts: false }
    }

    /// An empty series that sorts after this one, whatever the clocks say.
    #[must_use]
    pub fn successor(&self, now_ms: u64, owner: Owner) -> Self {
        Self::new(&self.store, self.group, now_ms.max(self.started_ms + 1), owner)
    }

    pub fn owner(&self) -> Owner {
        self.owner
    }

    /// Whether the two belong to different histories, and the replaced one was written after the other had begun.
    pub fn overlaps(&self, other: &Self) -> bool {
        let order = |series: &Self| (series.owner.recoveries, series.started_ms);
        let (replaced, newer) = if order(self) <= order(other) { (self, other) } else { (other, self) };
        self.owner != other.owner && replaced.latest_ms() > newer.started_ms + CLOCK_TOLERANCE_MS
    }

    /// The next upload continues after this entry.
    pub fn last(&self) -> Option<LogMark> {
        self.head.last.map(|(index, chain)| LogMark { index, chain })
    }

    /// Everything that was acknowledged before this time is in the series. 0 during its first upload.
    pub fn latest_ms(&self) -> u64 {
        self.head.latest.taken_ms
    }

    pub fn is_restorable(&self) -> bool {
        self.latest_ms() > 0
    }

    /// For the head of the next upload. `groups` are in service, and `term` is that of the leader.
    pub fn describe(&mut self, name: &str, groups: Vec<u32>, term: u64) {
        self.head = Head { name: name.to_owned(), groups, term, ..self.head.clone() };
    }

    /// Whether another writer has moved the head beyond [`Self::last`].
    pub async fn is_overtaken(&self) -> Result<bool> {
        let mut stored = self.clone();
        stored.read_head().await?;
        Ok(stored.head.last.map(|(index, _)| index) > self.head.last.map(|(index, _)| index))
    }

    async fn read_head(&mut self) -> Result<()> {
        self.head =
            json_file::read(&self.store, &self.key(HEAD)).await?.map(|(_, head)| head).unwrap_or_default();
        Ok(())
    }

    /// `GROUP/NAME`, below the location of the archive.
    pub fn folder(&self) -> String {
        let Owner { origin, id, recoveries } = self.owner;
        format!("{}/{recoveries}-{:013}-{origin:016x}-{id:016x}", self.group, self.started_ms)
    }

    fn log_file(&self, object: LogObject) -> StoredFile {
        StoredFile { key: self.key(&format!("log/{}", object.name())), seal: Ok(object.seal) }
    }

    fn key(&self, name: &str) -> String {
        format!("{}/{name}", self.folder())
    }
}

/// Fails if the store holds anything but series of that cluster in that layout. Otherwise it marks the store.
pub async fn claim(store: &Store, cluster: &str, layout: Layout) -> Result<()> {
    match Contents::to_continue(store, cluster, layout).await? {
        (_, true) => Ok(()),
        (contents, false) => json_file::put(store, CONTENTS, &contents).await,
    }
}

/// Ends a run of `admin backup`, once the series of all these groups are up to date.
pub async fn finish(store: &Store, cluster: &str, groups: Vec<u32>, cut: Option<Cut>) -> Result<()> {
    let contents = Contents { cluster: cluster.to_owned(), groups, cut, is_archive: false };
    json_file::put(store, CONTENTS, &contents).await
}

#[cfg(test)]
mod tests;
