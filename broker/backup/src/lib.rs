//! Backups and archives: written as a leader sends its log, read by `ledgermq restore`.
//!
//! `backup.json` names the cluster, and for a backup its broker groups and their cut at the last run. An archive, and
//! a backup in a bucket, store each broker group as [series]. A backup in a directory has the layout that all
//! releases read:
//!
//! ```text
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

mod bucket;
mod chunk_file;
mod group;
mod json_file;
mod list;
mod objects;
mod run;
pub mod series;
mod store;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times::date_of;
use serde::{Deserialize, Serialize};

pub use bucket::BucketAccess;
pub use chunk_file::ChunkReader;
pub use group::{Entries, GroupBackup, Point};
pub use run::{GroupRun, Run};
use series::Series;
use store::Pending;
pub use store::Store;

const CONTENTS: &str = "backup.json";

type Result<T, E = BackupError> = std::result::Result<T, E>;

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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// A backup in a directory.
    Lists,
    /// A backup in a bucket.
    Series,
    /// The series that the leaders write continuously.
    Archive,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Contents {
    cluster: String,
    /// Those of the last run that finished.
    groups: Vec<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cut: Option<Cut>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_archive: bool,
}

impl Contents {
    async fn read(store: &Store) -> Result<Option<(Self, Layout)>> {
        Ok(json_file::read::<Self>(store, CONTENTS).await?.map(|(format, contents)| match format {
            json_file::FORMAT_WITH_SERIES if contents.is_archive => (contents, Layout::Archive),
            json_file::FORMAT_WITH_SERIES => (contents, Layout::Series),
            _ => (contents, Layout::Lists),
        }))
    }

    /// Fails if the store holds something else. Also returns whether the file exists.
    async fn to_continue(store: &Store, cluster: &str, layout: Layout) -> Result<(Self, bool)> {
        let Some((contents, found)) = Self::read(store).await? else {
            let is_archive = layout == Layout::Archive;
            return Ok((Self { cluster: cluster.to_owned(), is_archive, ..Self::default() }, false));
        };
        let kind = if found == Layout::Archive { "an archive" } else { "a backup" };
        let reason = if contents.cluster != cluster {
            format!("contains {kind} of cluster {}, not of {cluster}", contents.cluster)
        } else if found != layout {
            format!("contains {kind} in another layout")
        } else {
            return Ok((contents, true));
        };
        let place = if store.is_bucket() { "prefix" } else { "directory" };
        Err(store.error("", format!("{reason}; use another {place}")))
    }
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
            self.ends
                .get(&group.id())
                .is_some_and(|(term, index)| *term <= group.term && range.contains(index))
        };
        groups.into_iter().filter(reaches).count() == self.ends.len()
    }
}

/// One that can be restored. Nothing is written to it.
#[derive(Debug)]
pub struct Backup {
    pub cluster: String,
    pub layout: Layout,
    /// Those that were in service at the end, by id.
    pub groups: Vec<GroupBackup>,
    /// Those that were removed from the cluster before.
    pub removed: Vec<GroupBackup>,
    /// Those that were in service at the end of an archive, and whose first upload had not finished.
    pub lacking: Vec<u32>,
    /// `None` with one broker group, below feature level 4, in an export, and in an archive, whose cuts are in its log.
    pub cut: Option<Cut>,
    /// What is not used, or not there, although the rest can be restored.
    pub warnings: Vec<String>,
}

impl Backup {
    /// Blocks.
    pub fn open(store: &Store) -> Result<Self> {
        Self::open_at(store, None)
    }

    /// Of a broker group with several series, it takes the one for that time. Blocks.
    pub fn open_at(store: &Store, until: Option<UnixMillis>) -> Result<Self> {
        Pending::start(Self::read(store.clone(), until.map_or(u64::MAX, UnixMillis::get))).wait()
    }

    async fn read(store: Store, until_ms: u64) -> Result<Self> {
        let unfinished = || {
            store.error("", "contains no finished backup and no archive; name the place that has backup.json")
        };
        let (contents, layout) = Contents::read(&store).await?.ok_or_else(unfinished)?;
        let Contents { cluster, groups: mut in_service, cut, .. } = contents;
        let (mut found, mut warnings, mut newest_ms) = (Vec::new(), Vec::new(), 0);
        let mut ids = group_ids(&store).await?;
        let mut known_series = Vec::new();
        ids.extend(&in_service);
        ids.sort_unstable();
        ids.dedup();
        for id in ids {
            if layout == Layout::Lists {
                match list::open(&store, id).await {
                    Err(error) if in_service.contains(&id) => return Err(error),
                    group => found.extend(group),
                }
                continue;
            }
            let mut all = Series::all(&store, id).await?;
            if let Some(newest) = all.last().filter(|series| !series.is_restorable()) {
                warnings.push(format!(
                    "{newest} is not used: its first upload is unfinished, or head.json is missing"
                ));
            }
            all.retain(Series::is_restorable);
            known_series.extend(all.iter().map(Series::folder));
            keep_one_history(&store, &mut all, until_ms)?;
            if let Some(head) = all.last().map(|series| &series.head)
                && layout == Layout::Archive
                && head.latest.taken_ms > newest_ms
            {
                (newest_ms, in_service) = (head.latest.taken_ms, head.groups.clone());
            }
            found.extend(choose(&all, until_ms, &mut warnings).await?);
        }
        if let Some(unknown) =
            store.chosen_folders().find(|name| known_series.iter().all(|known| known != name))
        {
            return Err(
                store.error("", format!("has no complete series {unknown}; --series takes GROUP/NAME"))
            );
        }
        found.iter_mut().for_each(|group: &mut GroupBackup| group.end_before_gap(until_ms));
        let (groups, removed): (Vec<_>, _) =
            found.into_iter().partition(|group| in_service.contains(&group.id));
        in_service.retain(|id| groups.iter().all(|group| group.id != *id));
        if groups.is_empty() && layout == Layout::Archive {
            return Err(
                store.error("", "the first upload to this archive has not finished; nothing can be restored")
            );
        }
        if let Some(id) = in_service.first().filter(|_| layout == Layout::Series) {
            return Err(store.error(&id.to_string(), "is missing; run the backup again"));
        }
        if groups.is_empty() {
            return Err(unfinished());
        }
        Ok(Self { cluster, layout, groups, removed, lacking: in_service, cut, warnings })
    }

    /// The series that ended with a recovery or a gap, by broker group and time. Blocks.
    pub fn ended_series(store: &Store) -> Result<Vec<GroupBackup>> {
        let store = store.clone();
        let read = async move {
            let mut ended = Vec::new();
            for id in group_ids(&store).await? {
                let mut all = Series::all(&store, id).await?;
                all.retain(Series::is_restorable);
                keep_one_history(&store, &mut all, u64::MAX)?;
                all.pop();
                for series in all {
                    ended.push(series.to_backup(&mut Vec::new()).await?);
                }
            }
            Ok(ended)
        };
        Pending::start(read).wait()
    }

    /// Reads every byte.
    pub fn verify(&self) -> Result<()> {
        self.groups.iter().try_for_each(|group| {
            group
                .snapshot_file()
                .into_iter()
                .chain([group.log_files(0)])
                .try_for_each(ChunkReader::verify)?;
            group.verify_later_snapshots()
        })
    }
}

async fn group_ids(store: &Store) -> Result<Vec<u32>> {
    let mut ids: Vec<u32> = store.folders("").await?.iter().filter_map(|name| name.parse().ok()).collect();
    ids.sort_unstable();
    Ok(ids)
}

/// Drops the series that rival the chosen one. Fails if two histories were written at that time, and none is chosen.
fn keep_one_history(store: &Store, all: &mut Vec<Series>, until_ms: u64) -> Result<()> {
    if let Some(at) = all.iter().position(|series| store.chosen_folders().any(|name| name == series.folder()))
    {
        all.truncate(at + 1);
        let chosen = all[at].clone();
        all.retain(|series| !series.overlaps(&chosen));
        return Ok(());
    }
    let begun = || all.iter().filter(|series| series.started_ms <= until_ms);
    let Some(newest) = begun().next_back() else { return Ok(()) };
    // The newest series of each history, which a gap may have separated from the one that overlaps.
    let of_history = |owner| begun().filter(move |series| series.owner() == owner);
    let rival = begun().find(|other| of_history(newest.owner()).any(|own| own.overlaps(other)));
    let Some(rival) = rival.and_then(|rival| of_history(rival.owner()).next_back()) else { return Ok(()) };
    let describe = |series: &Series| {
        let [from, to] = [series.started_ms, series.latest_ms()].map(|at| date_of(UnixMillis(at)));
        format!("--series {} ({} recoveries, {from} to {to})", series.folder(), series.owner().recoveries)
    };
    Err(store.error(
        "",
        format!(
            "two histories of one broker group were written at once, as when `recover` runs on a copy of a disk. \
             Choose one with {} or {}",
            describe(rival),
            describe(newest)
        ),
    ))
}

/// The series that was being written at that time. A later one may reach back further, but lack a recovery's lost tail.
async fn choose(all: &[Series], until_ms: u64, warnings: &mut Vec<String>) -> Result<Option<GroupBackup>> {
    let at = all.iter().rposition(|series| series.started_ms <= until_ms).unwrap_or(0);
    let Some(series) = all.get(at) else { return Ok(None) };
    let group = series.to_backup(warnings).await?;
    if let Some(next) = all.get(at + 1).filter(|_| series.latest_ms() < until_ms) {
        let [from, to] = [series.latest_ms(), next.started_ms].map(|at| date_of(UnixMillis(at)));
        warnings
            .push(format!("{}: that time is in a gap between two series, from {from} to {to}", group.name));
    }
    Ok(Some(group))
}

#[cfg(test)]
mod tests;
