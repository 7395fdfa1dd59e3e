//! A backup becomes the data of a new cluster.
//!
//! Each group is restored on one node, its member with the lowest id. The others start empty and learn the log
//! from it, and until they all vote it takes no request: an acknowledgement would mean a single disk.
//!
//! | Found | What comes of it |
//! |---|---|
//! | the data directory has groups, or another member of a group runs | refused: that is no new cluster |
//! | the configuration has other groups or another size of segments than the backup | refused: handles and offsets would be wrong |
//! | a file is damaged, or retained messages are missing ([`check`]) | refused |
//! | objects with evicted messages are missing, or cannot be listed | refused after the copy, which the next run continues |
//! | the process ends half-way | all lies in `restoring/`, on which no broker starts; the same restore continues there |
//! | the time is before the backup is whole | refused, naming the earliest |
//! | the time is after its end, or an object before it is missing | refused, naming the latest |
//!
//! Every other check comes before the first write, so a rejected restore leaves the data directory as it was. Only series
//! are verified while they are written, so that a bucket is downloaded once.

mod access_changes;
mod check;
mod evicted;
mod import;
mod stamps;
mod target;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_backup::{Backup, BackupError, GroupBackup, Layout, Store};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times::date_of;
use ledgermq_common::{GroupId, NodeId};
use ledgermq_peers::{Connect as _, PeerTls};
use ledgermq_proto::admin::{NodeAddresses, Roster};

pub use self::access_changes::{AccessChange, LaterAccessChanges};
pub use self::check::{Gap, check};
pub use self::evicted::Evicted;
pub use self::target::{Span, Target, check_objects, open, span};
use crate::config::{BrokerConfig, GroupEntry, NodeEntry};
use crate::execution::HostedGroup;
use crate::node::StartError;
use crate::node::cluster_map::{self, MapKeeper};
use crate::node::data_dir::DataDir;
use crate::offline::recover;

const UNFINISHED: &str = "restoring";
/// An empty file beside a log that only this node may have.
const NOT_REPLICATED: &str = "restored";
const LOOK_EVERY: Duration = Duration::from_millis(50);
const DIAL_WITHIN: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the backup contains data that this release cannot read")]
    Malformed(#[from] prost::DecodeError),
    #[error(transparent)]
    Incomplete(#[from] Gap),
    #[error("{0}")]
    Refused(String),
}

#[derive(Debug)]
pub struct Restored {
    pub group: String,
    /// Where the group is restored.
    pub node: u64,
    /// `None` unless that is this node.
    pub end: Option<LogEnd>,
    /// The retained messages that the backup lacked, if that was allowed.
    pub gap: Option<Gap>,
    /// Why evicted messages cannot be read, if that was allowed.
    pub lacking_objects: Option<String>,
    /// The time of the cut at which all groups end.
    pub cut_at: Option<UnixMillis>,
    /// The group was added after the target.
    pub is_standby: bool,
    /// For the home group, if it is restored on this node.
    pub access_changes: Option<LaterAccessChanges>,
}

#[derive(Debug, Default, Clone, Copy)]
pub struct LogEnd {
    pub index: u64,
    /// The time of the log there; 0 without a command.
    pub at: UnixMillis,
}

/// Writes what `config`'s node restores of the backup in `from`.
pub async fn restore(
    config: &BrokerConfig,
    from: &Store,
    target: Target,
    allow_incomplete: bool,
) -> Result<Vec<Restored>, RestoreError> {
    config.validate().map_err(StartError::from)?;
    if Path::new(&config.archive.url) == from.location() {
        return Err(RestoreError::Refused(format!(
            "archive.url = {} is the source of this restore, to which a restored cluster never writes. On all \
             nodes, set it to a new prefix or directory, or to \"\" for a trial",
            config.archive.url
        )));
    }
    let mut backup = open(from, target)?;
    let limit = &target::choose_checked(&mut backup, target)?;
    backup.warnings.iter().for_each(ledgermq_common::output::note);
    let cut_at = limit.cut.as_ref().map(|cut| UnixMillis(cut.at_ms));
    let mut groups = match_groups(config, &backup, target.until).map_err(RestoreError::Refused)?;
    let root = &config.storage.data_dir;
    let (unfinished, finished) = (root.join(UNFINISHED), root.join("groups"));
    refuse_data(root, &finished)?;
    let here: Vec<_> = groups.iter().filter(|(entry, _)| restored_on(entry) == config.node.id).collect();
    for (entry, _) in &here {
        refuse_running(config, entry).await?;
    }
    let needed_bytes = here.iter().map(|(_, saved)| saved.restored_bytes()).sum();
    // What an interrupted restore has written is used again, or freed first.
    refuse_small_disk(root, import::used_bytes(&unfinished)?, needed_bytes)?;
    // Only `add-group` gives such a group the settings of the consumer groups.
    let mut standby = Vec::new();
    for (entry, saved) in &groups {
        if entry.standby && !limit.has_added(saved)? {
            standby.push(entry.id);
        }
    }
    let accept = |gap: &Option<Gap>| gap.clone().filter(|_| !allow_incomplete).map_or(Ok(()), Err);
    let is_verified_first = backup.layout == Layout::Lists;
    from.expect(here.iter().map(|(_, saved)| saved.bytes() * (1 + u64::from(is_verified_first))).sum());
    for (_, saved) in here.iter().filter(|_| is_verified_first) {
        accept(&check::find_gap(saved, limit)?)?;
    }

    let data_dir = DataDir::claim(root, &config.cluster.name, config.node_id())?;
    // A broker may have run there while the backup was verified.
    refuse_data(root, &finished)?;
    data_dir.create_durably(&unfinished)?;
    import::discard_others(&unfinished, &Vec::from_iter(here.iter().map(|(_, saved)| *saved)), target)?;
    for (_, saved) in &here {
        ledgermq_common::output::note(limit.describe(saved));
    }
    // The operator may have deleted only the groups of the old cluster.
    match fs::remove_file(root.join(cluster_map::FILE_NAME)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        _ => {}
    }
    // No log is finished before all are copied, because a finished one cannot be continued.
    let (mut copies, mut later_access) = (BTreeMap::new(), BTreeMap::new());
    let mut lacking = BTreeMap::new();
    let home = groups.iter().map(|(entry, _)| entry.id).min();
    for (entry, saved) in &here {
        let directory = unfinished.join(entry.id.to_string());
        let copy = import::Copy::begin(config, &data_dir, saved, &directory, limit, target).await;
        let error = match copy {
            Ok(mut copy) => {
                lacking.extend(copy.lacking_objects(config).await.map(|why| (entry.id, why)));
                let accepted = accept(&copy.gap()).map_err(RestoreError::from).and_then(|()| {
                    if let Some(why) = lacking.get(&entry.id).filter(|_| !allow_incomplete) {
                        return Err(without_objects(&entry.name, why));
                    }
                    if Some(entry.id) == home {
                        later_access
                            .insert(entry.id, copy.later_access_changes(target.keeps_access_changes)?);
                    }
                    Ok(())
                });
                copies.insert(entry.id, copy);
                accepted.err()
            }
            Err(error) => Some(error),
        };
        if let Some(error) = error {
            for copy in copies.into_values() {
                copy.interrupt().await;
            }
            return Err(error);
        }
    }
    let (maps, mut restored) = (MapKeeper::load(config), Vec::new());
    for (entry, _) in &groups {
        let (node, mut end, is_standby) = (restored_on(entry), None, standby.contains(&entry.id));
        let mut gap = None;
        if let Some(copy) = copies.remove(&entry.id) {
            let directory = unfinished.join(entry.id.to_string());
            (gap, end) = (copy.gap(), Some(copy.end()));
            let identity = copy.finish(config, entry, is_standby).await?;
            maps.note_replica(GroupId(entry.id), Some(identity));
            File::create(directory.join(NOT_REPLICATED))?.sync_all()?;
            File::open(&directory)?.sync_all()?;
        }
        let access_changes = later_access.remove(&entry.id);
        restored.push(Restored {
            group: entry.name.clone(),
            node,
            end,
            gap,
            lacking_objects: lacking.remove(&entry.id),
            cut_at,
            is_standby,
            access_changes,
        });
    }
    groups.retain(|(entry, _)| !standby.contains(&entry.id));
    activate_added_groups(&maps, &groups);
    maps.save()?;
    fs::rename(unfinished, finished)?;
    File::open(data_dir.root())?.sync_all()?;
    Ok(restored)
}

fn without_objects(group: &str, why: &str) -> RestoreError {
    RestoreError::Refused(format!(
        "{group} needs evicted messages, but {why}. Check `[tiering]` or put the objects back, and run the command \
         again. If their messages have expired since, or to start without them, add --allow-incomplete"
    ))
}

fn restored_on(group: &GroupEntry) -> u64 {
    group.members.iter().copied().min().unwrap_or_default()
}

fn refuse_data(root: &Path, groups: &Path) -> Result<(), RestoreError> {
    if !groups.exists() {
        return Ok(());
    }
    Err(RestoreError::Refused(format!(
        "storage.data_dir = {} holds data; specify an empty directory",
        root.display()
    )))
}

/// A group that `add-group` added keeps `standby = true` in the configuration. Its roster is saved now, so that
/// the new cluster never places a message without that group.
fn activate_added_groups(maps: &MapKeeper, groups: &[(&GroupEntry, &GroupBackup)]) {
    let config = maps.config();
    let addresses =
        |NodeEntry { id, peer, client, remoting, .. }| NodeAddresses { id, peer, client, remoting };
    let added = groups.iter().filter(|(entry, _)| entry.standby).map(|(entry, saved)| {
        let members = config.nodes.iter().filter(|node| entry.members.contains(&node.id));
        let mut nodes: Vec<_> = members.cloned().map(addresses).collect();
        nodes.sort_by_key(|node| node.id);
        Roster { group_id: entry.id, group: entry.name.clone(), version: saved.roster_version() + 1, nodes }
    });
    added.for_each(|roster| maps.learn_own(roster));
}

/// Each group of the backup with what the configuration says of it.
fn match_groups<'a>(
    config: &'a BrokerConfig,
    backup: &'a Backup,
    until: Option<UnixMillis>,
) -> Result<Vec<(&'a GroupEntry, &'a GroupBackup)>, String> {
    let mut groups = Vec::new();
    for saved in &backup.groups {
        let (id, name) = (saved.id(), saved.name());
        let entry = config.groups.iter().find(|entry| entry.id == id && entry.name == name);
        let entry =
            entry.ok_or_else(|| format!("[[groups]] needs the backup's group {name} with id {id}, and with standby = true if `add-group` added it"))?;
        // Only a roster in its log ends the standby of a group.
        if entry.standby && saved.roster_version() == 0 {
            return Err(format!(
                "[[groups]] {name}: remove standby = true; the group was in service from its start"
            ));
        }
        let (configured, needed) = (config.storage.segment_size_bytes, saved.segment_bytes());
        if configured != needed {
            return Err(format!(
                "storage.segment_size_bytes = {configured}: the backup needs {needed}, on all nodes"
            ));
        }
        if until.is_some_and(|until| until.get() < saved.earliest().taken_ms) {
            let earliest = date_of(UnixMillis(saved.earliest().taken_ms.next_multiple_of(1_000)));
            return Err(format!("--until: the earliest time that {name} can be restored to is {earliest}"));
        }
        groups.push((entry, saved));
    }
    let is_new = |entry: &&GroupEntry| !entry.standby && groups.iter().all(|(known, _)| known.id != entry.id);
    match config.groups.iter().find(is_new) {
        Some(new) => Err(format!(
            "the backup has no group {}; give it standby = true, and add it later, or leave it out",
            new.name
        )),
        None => Ok(groups),
    }
}

async fn refuse_running(config: &BrokerConfig, group: &GroupEntry) -> Result<(), RestoreError> {
    let peers = PeerTls::load(&config.peer_tls).map_err(StartError::from)?;
    for node in config.nodes.iter().filter(|node| group.members.contains(&node.id)) {
        if let Ok(Ok(_)) = tokio::time::timeout(DIAL_WITHIN, peers.connect(&node.peer)).await {
            return Err(RestoreError::Refused(format!(
                "node {} runs at {}: a backup is restored before the members of {} start. A node that lost \
                 its disk needs no backup; start it on an empty directory",
                node.id, node.peer, group.name
            )));
        }
    }
    Ok(())
}

/// A log that finds no room would wait for it.
fn refuse_small_disk(root: &Path, reusable: u64, needed: u64) -> Result<(), RestoreError> {
    let existing = root.ancestors().find(|directory| directory.exists()).unwrap_or(Path::new("."));
    let disk = rustix::fs::statvfs(existing).map_err(io::Error::from)?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize).saturating_add(reusable);
    if free >= needed {
        return Ok(());
    }
    Err(RestoreError::Refused(format!(
        "the restore needs {needed} bytes in storage.data_dir, and {free} are free"
    )))
}

/// A broker would begin an empty cluster there.
pub(super) fn refuse_unfinished(data_dir: &DataDir) -> Result<(), StartError> {
    if !data_dir.root().join(UNFINISHED).exists() {
        return Ok(());
    }
    let reason = "`ledgermq restore` did not finish here; run it again, or empty the directory".to_owned();
    Err(StartError::DataDir { path: data_dir.root().to_owned(), reason })
}

/// Where the group was restored or recovered here, its requests are held from now on, until the future ends:
/// after a restore until all members vote, after a recovery until a majority does.
pub(super) fn hold_until_replicated(
    data_dir: &DataDir,
    hosted: &Arc<HostedGroup>,
    maps: &Arc<MapKeeper>,
) -> Option<impl Future<Output = ()> + use<>> {
    let marks = [recover::NOT_REPLICATED, NOT_REPLICATED];
    let mut marks = marks.map(|name| data_dir.group_log(hosted.id()).with_file_name(name)).to_vec();
    marks.retain(|mark| mark.exists());
    let needs_all = marks.first()?.ends_with(NOT_REPLICATED);
    hosted.hold_requests(true);
    let (hosted, maps) = (Arc::clone(hosted), Arc::clone(maps));
    Some(async move {
        loop {
            let status = hosted.group().status();
            let members: Vec<u64> = match hosted.state().roster() {
                Some(roster) => roster.nodes.iter().map(|node| node.id).collect(),
                None => maps.map().nodes_of(hosted.id()).map(|node| node.id).collect(),
            };
            // Until the first election the state may have a roster of the old group.
            let has_led = status.is_leader_ready || status.voters.len() > 1;
            let is_settled = has_led
                && status.is_voter
                && !status.is_changing_voters
                && status.applied >= status.members_at;
            let voting = members.iter().filter(|member| status.voters.contains(&NodeId(**member))).count();
            if is_settled && (voting == members.len() || (!needs_all && voting * 2 > members.len())) {
                break;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        hosted.hold_requests(false);
        for mark in marks {
            if let Err(error) = tokio::fs::remove_file(&mark).await {
                tracing::warn!(file = %mark.display(), %error, "failed to remove the restore marker; the next start will wait for all members again");
            }
        }
    })
}
