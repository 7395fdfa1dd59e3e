//! `ledgermq admin backup`: what is new in the logs of all broker groups, into a directory or a bucket.
//!
//! A cut is taken first, and the copies reach at least that far. A copy that begins with a snapshot cannot be restored
//! to a point before its end, so another cut and a short second round follow it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures_util::{StreamExt as _, stream};
use indicatif::HumanBytes;
use ledgermq_backup::series::{self, CopyError, Owner, Pieces, Series};
use ledgermq_backup::{Cut, GroupBackup, GroupRun, Layout, Run, Store};
use ledgermq_client::Admin;
use ledgermq_common::clock::{Clock as _, SystemClock, UnixMillis};
use ledgermq_common::features;
use ledgermq_common::times::date_of;
use ledgermq_proto::admin::{ClusterStatusRequest, CreateCutRequest, ReadBackupRequest};
use serde_json::{Value, json};
use tokio::task::{JoinSet, spawn_blocking};

use crate::output;
use crate::table::table;

/// Streams that break, one after the other, before it gives up.
const ATTEMPTS_MAX: usize = 5;
/// A stream of which nothing comes for so long counts as broken.
const SILENCE_MAX: Duration = Duration::from_secs(30);

enum Destination {
    Directory(Run),
    Bucket(Store),
}

pub async fn run(admin: &Admin, to: &Store) -> anyhow::Result<(String, Value)> {
    let status = admin.cluster_status(ClusterStatusRequest {}).await?;
    let run = Arc::new(if to.is_bucket() {
        series::claim(to, &status.cluster, Layout::Series).await?;
        Destination::Bucket(to.clone())
    } else {
        Destination::Directory(Run::begin(to.location(), &status.cluster)?)
    });
    let active: Vec<_> = status.groups.into_iter().filter(|group| !group.standby).collect();
    // The status has no level for a group that is down.
    let mut known = active.iter().filter(|group| group.replicas.iter().any(|replica| replica.reachable));
    let may_cut = active.len() > 1 && known.all(|group| group.feature_level >= features::CUTS.get());
    let mut bytes_before = 0;
    for group in &active {
        bytes_before += match &*run {
            Destination::Directory(run) => run.group(group.id, &group.name)?.bytes(),
            Destination::Bucket(store) => stored_bytes(&series_of(store, group.id).await?).await?,
        };
    }
    let mut is_second_round = false;
    let (mut groups, cut) = loop {
        let cut = if may_cut { Some(create_cut(admin).await?) } else { None };
        let mut copies = JoinSet::new();
        for group in &active {
            let (admin, run, id, name) = (admin.clone(), Arc::clone(&run), group.id, group.name.clone());
            copies.spawn(async move { copy(&admin, &run, id, &name).await.context(name) });
        }
        let groups = copies.join_all().await.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
        if cut.as_ref().is_none_or(|cut| cut.ends.len() == groups.len() && cut.is_within(&groups)) {
            break (groups, cut);
        }
        if std::mem::replace(&mut is_second_round, true) {
            bail!("a broker group was added or removed during the backup; run the same command to resume");
        }
    };
    groups.sort_by_key(GroupBackup::id);
    let cut_ms = cut.as_ref().map(|cut| cut.at_ms);
    let ids = groups.iter().map(GroupBackup::id).collect();
    match Arc::into_inner(run).context("a backup task is still running")? {
        Destination::Directory(run) => run.finish(ids, cut)?,
        Destination::Bucket(store) => series::finish(&store, &status.cluster, ids, cut).await?,
    }
    let new_bytes = groups.iter().map(GroupBackup::bytes).sum::<u64>().saturating_sub(bytes_before);
    let (text, groups) = contents(&groups);
    let text = format!(
        "{text}{}\n\nwrote and verified {} of new data in {}",
        cut_line(active.len(), cut_ms),
        HumanBytes(new_bytes),
        to.location().display()
    );
    Ok((
        text,
        json!({ "cluster": status.cluster, "new_bytes": new_bytes, "groups": groups, "cut_ms": cut_ms }),
    ))
}

async fn create_cut(admin: &Admin) -> anyhow::Result<Cut> {
    let cut = admin.create_cut(CreateCutRequest {}).await?;
    let ends = cut.ends.iter().map(|end| (end.group_id, (end.term, end.index))).collect();
    Ok(Cut { at_ms: cut.at_ms, ends })
}

/// Begins with a line break, and is empty for one broker group.
pub fn cut_line(groups: usize, cut_ms: Option<u64>) -> String {
    match cut_ms {
        Some(at_ms) => format!("\nall broker groups end at the cut of {}", date_of(UnixMillis(at_ms))),
        None if groups > 1 => {
            "\nthe broker groups have no common cut, so a transaction across them may be torn".to_owned()
        }
        None => String::new(),
    }
}

/// What can be restored from them.
pub fn contents<'a>(groups: impl IntoIterator<Item = &'a GroupBackup>) -> (String, Value) {
    let mut table = table(&["group", "id", "size", "last entry", "earliest", "latest"]);
    let mut rows = Vec::new();
    for group in groups {
        let (earliest_ms, latest) = (group.earliest().taken_ms, group.latest());
        table.add_row([
            group.name().to_owned(),
            group.id().to_string(),
            HumanBytes(group.bytes()).to_string(),
            latest.index.to_string(),
            if earliest_ms == 0 { "start of log".to_owned() } else { date_of(UnixMillis(earliest_ms)) },
            date_of(UnixMillis(latest.taken_ms)),
        ]);
        rows.push(json!({
            "group": group.name(), "id": group.id(), "bytes": group.bytes(), "last_index": latest.index,
            "earliest_ms": earliest_ms, "latest_ms": latest.taken_ms, "segment_size_bytes": group.segment_bytes(),
        }));
    }
    (table.to_string(), json!(rows))
}

async fn copy(admin: &Admin, run: &Destination, id: u32, name: &str) -> anyhow::Result<GroupBackup> {
    let mut last_error = String::new();
    for _ in 0..ATTEMPTS_MAX {
        let copied = match run {
            Destination::Directory(run) => copy_to_directory(admin, run.group(id, name)?).await?,
            Destination::Bucket(store) => copy_to_bucket(admin, series_of(store, id).await?, name).await?,
        };
        match copied {
            Ok(finished) => return Ok(finished),
            Err(broken) => {
                output::note(format_args!("{name}: {broken}; resuming after the last complete file"));
                last_error = broken;
            }
        }
    }
    bail!("the backup stream failed {ATTEMPTS_MAX} times ({last_error}); run the same command to resume")
}

/// The inner error is why the stream broke.
type Copied = anyhow::Result<Result<GroupBackup, String>>;

async fn copy_to_directory(admin: &Admin, mut group: GroupRun) -> Copied {
    let mut pieces = read(admin, group.request()).await?;
    while let Some(piece) = pieces.next().await {
        match piece {
            Ok(piece) => group = spawn_blocking(move || group.take(piece).map(|()| group)).await??,
            Err(broken) => return Ok(Err(broken)),
        }
    }
    Ok(Ok(spawn_blocking(move || group.finish()).await??))
}

async fn copy_to_bucket(admin: &Admin, mut series: Series, name: &str) -> Copied {
    let request =
        ReadBackupRequest { group: name.to_owned(), after: series.last(), only_by_this_node: false };
    // The chain alone shows that the log continues, so the backup needs neither an identity nor a term.
    series.describe(name, Vec::new(), u64::MAX);
    match series.append(read(admin, request).await?, &|_| ()).await {
        Ok(()) => Ok(Ok(series.to_backup(&mut Vec::new()).await?)),
        Err(CopyError::Stream(broken)) => Ok(Err(broken)),
        Err(error) => Err(error.into()),
    }
}

async fn series_of(store: &Store, id: u32) -> anyhow::Result<Series> {
    let new = || Series::new(store, id, SystemClock.now().get(), Owner::default());
    Ok(Series::all(store, id).await?.pop().unwrap_or_else(new))
}

/// Fails if an earlier run's object is missing.
async fn stored_bytes(series: &Series) -> anyhow::Result<u64> {
    if let Some(gap) = series.survey().await?.gaps().next() {
        bail!("{series}: {gap}; start a new backup with another prefix");
    }
    Ok(if series.is_restorable() { series.to_backup(&mut Vec::new()).await?.bytes() } else { 0 })
}

async fn read(admin: &Admin, request: ReadBackupRequest) -> anyhow::Result<Pieces> {
    let pieces = stream::try_unfold(admin.read_backup(request).await?, |mut pieces| async move {
        let next = tokio::time::timeout(SILENCE_MAX, pieces.message()).await;
        let next = next.map_err(|_| format!("no data received for {} s", SILENCE_MAX.as_secs()))?;
        Ok(next.map_err(|status| status.message().to_owned())?.map(|piece| (piece, pieces)))
    });
    Ok(pieces.boxed())
}
