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
//! | the process ends half-way | all lies in `restoring/`, on which no broker starts; the next restore begins anew |
//! | the time is before the backup is whole | refused, naming the earliest |
//!
//! Every check comes before the first write, so a rejected restore leaves the data directory as it was. Only series
//! are verified while they are written, so that a bucket is downloaded once.

mod check;
mod target;

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_backup::{Backup, BackupError, GroupBackup, Layout, Store};
use ledgermq_common::clock::{Clock as _, SystemClock, UnixMillis};
use ledgermq_common::times::date_of;
use ledgermq_common::{FeatureLevel, GroupId, LogIndex, NodeId, PhysicalOffset, Term};
use ledgermq_peers::{Connect as _, PeerTls};
use ledgermq_proto::admin::backup_entries::{Entry, Kind};
use ledgermq_proto::admin::{BackupBase, NodeAddresses, Roster};
use ledgermq_proto::raft::GroupIdentity;
use ledgermq_raft_store::EntryId;
use ledgermq_raft_store::group::{Base, Founding, Import};
use ledgermq_raft_store::io::RealDisk;
use ledgermq_raft_store::store::{EntryKind, Identity, SnapshotBoundary, StoreConfig, StoredEntry};
use ledgermq_state::{BrokerState, Command, ReleaseLog};
use prost::Message as _;

pub use self::check::{Gap, check};
use self::target::Limit;
pub use self::target::{Span, Target, open, span};
use super::StartError;
use super::cluster_map::{self, MapKeeper};
use super::data_dir::DataDir;
use crate::config::{BrokerConfig, GroupEntry, NodeEntry};
use crate::execution::{HostedGroup, roster};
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
    /// The time of the cut at which all groups end.
    pub cut_at: Option<UnixMillis>,
    /// The group was added after the target.
    pub is_standby: bool,
}

#[derive(Debug, Default, Clone, Copy)]
pub struct LogEnd {
    pub index: u64,
    /// The time of the log there; 0 without a command.
    pub at: UnixMillis,
}

impl LogEnd {
    /// Moves to `entry`, unless the restore ends before it.
    fn advance(&mut self, entry: &Entry, saved: &GroupBackup, limit: &Limit) -> bool {
        let stamp = Command::peek_stamp(&entry.payload).filter(|_| entry.kind() == Kind::Command);
        let at = self.at.max(stamp.unwrap_or_default());
        let is_restored = limit.includes(saved, entry, at);
        if is_restored {
            *self = Self { index: entry.index, at };
        }
        is_restored
    }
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
    let limit = &Limit::choose(&mut backup, target)?;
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
    // The space of an interrupted restore is freed first.
    if !unfinished.exists() {
        refuse_small_disk(root, needed_bytes)?;
    }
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
    if unfinished.exists() {
        fs::remove_dir_all(&unfinished)?;
        data_dir.create_durably(&unfinished)?;
        refuse_small_disk(root, needed_bytes)?;
    }
    data_dir.create_durably(&unfinished)?;
    // The operator may have deleted only the groups of the old cluster.
    match fs::remove_file(root.join(cluster_map::FILE_NAME)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        _ => {}
    }
    let (maps, mut restored) = (MapKeeper::load(config), Vec::new());
    for (entry, saved) in &groups {
        let (node, mut end, is_standby) = (restored_on(entry), None, standby.contains(&entry.id));
        let mut gap = None;
        if node == config.node.id {
            let directory = unfinished.join(entry.id.to_string());
            data_dir.create_durably(&directory.join("log"))?;
            let (log_end, identity);
            (log_end, identity, gap) = write_log(config, entry, saved, &directory, limit, is_standby).await?;
            accept(&gap)?;
            end = Some(log_end);
            maps.note_replica(GroupId(entry.id), Some(identity));
            File::create(directory.join(NOT_REPLICATED))?.sync_all()?;
            File::open(&directory)?.sync_all()?;
        }
        restored.push(Restored { group: entry.name.clone(), node, end, gap, cut_at, is_standby });
    }
    groups.retain(|(entry, _)| !standby.contains(&entry.id));
    activate_added_groups(&maps, &groups);
    maps.save()?;
    fs::rename(unfinished, finished)?;
    File::open(data_dir.root())?.sync_all()?;
    Ok(restored)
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
fn refuse_small_disk(root: &Path, needed: u64) -> Result<(), RestoreError> {
    let existing = root.ancestors().find(|directory| directory.exists()).unwrap_or(Path::new("."));
    let disk = rustix::fs::statvfs(existing).map_err(io::Error::from)?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    if free >= needed {
        return Ok(());
    }
    Err(RestoreError::Refused(format!(
        "the restore needs {needed} bytes in storage.data_dir, and {free} are free"
    )))
}

async fn write_log(
    config: &BrokerConfig,
    group: &GroupEntry,
    saved: &GroupBackup,
    directory: &Path,
    limit: &Limit,
    is_standby: bool,
) -> Result<(LogEnd, GroupIdentity, Option<Gap>), RestoreError> {
    let store = StoreConfig {
        segment_bytes: saved.segment_bytes(),
        ..StoreConfig::in_directory(directory.join("log"))
    };
    let identity =
        Identity { cluster: config.cluster.name.clone(), group: GroupId(group.id), node: config.node_id() };
    let import = Import::begin(store, identity, Arc::new(RealDisk), base_of(saved)?).await?;
    let (mut level, log_start) = match base_of(saved)? {
        Some(base) => {
            (BrokerState::feature_level_of_snapshot(base.body)?, base.boundary.next_physical_offset)
        }
        None => (FeatureLevel::FIRST, PhysicalOffset(0)),
    };
    let (mut end, mut initial_level, mut released) = (LogEnd::default(), None, PhysicalOffset(0));
    'log: for chunk in saved.entries() {
        let mut entries = Vec::new();
        for entry in chunk? {
            if !end.advance(&entry, saved, limit) {
                // A group that is newer than the target still gets the feature level at which it began.
                if end.at.get() == 0
                    && let Some(Command::RaiseFeatureLevel(raise)) = check::short_command(&entry)
                {
                    level = level.max(raise.level);
                    initial_level = Some(Command::RaiseFeatureLevel(raise).encode(end.at));
                }
                import.append(&entries).await?;
                break 'log;
            }
            match check::short_command(&entry) {
                Some(Command::RaiseFeatureLevel(raise)) => level = level.max(raise.level),
                Some(Command::ReleaseLog(release)) => released = released.max(release.below),
                _ => {}
            }
            entries.push(entry_from_wire(entry));
        }
        import.append(&entries).await?;
        if limit.ends_at(saved, end.index) {
            break;
        }
    }
    let gap = (released < log_start).then(|| Gap { group: saved.name().to_owned(), log_start });
    // A roster in the log names the nodes of the old cluster.
    let new_roster = (saved.roster_version() > 0 && !is_standby).then(|| {
        let nodes = config.nodes.iter().filter(|node| group.members.contains(&node.id));
        Command::SetRoster(roster::of_nodes(saved.roster_version() + 1, nodes)).encode(end.at)
    });
    // Gives the missing messages up. Otherwise no other member could join, and every read of one would fail.
    let release = gap.as_ref().map(|_| Command::ReleaseLog(ReleaseLog { below: log_start }).encode(end.at));
    let members = group.members.iter().copied().map(NodeId).collect();
    let import = import.with_founding(Founding { at: SystemClock.now(), members, is_repeat: false });
    let commands = initial_level
        .into_iter()
        .chain(recover::begin_history(level, end.at))
        .chain(new_roster)
        .chain(release);
    Ok((end, import.finish(config.advertised_peer(), commands).await?, gap))
}

fn base_of(saved: &GroupBackup) -> Result<Option<Base>, RestoreError> {
    let Some(mut file) = saved.snapshot_file() else { return Ok(None) };
    let base = BackupBase::decode(file.next_chunk()?.unwrap_or_default())?;
    let boundary = SnapshotBoundary {
        id: EntryId { term: Term(base.term), index: LogIndex(base.index) },
        next_physical_offset: PhysicalOffset(base.next_physical_offset),
        chain: base.chain,
    };
    Ok(Some(Base { boundary, membership: base.membership, body: Box::new(file) }))
}

fn entry_from_wire(entry: Entry) -> StoredEntry {
    let kind = match entry.kind() {
        Kind::Command => EntryKind::Normal,
        Kind::Blank => EntryKind::Blank,
        Kind::Membership => EntryKind::Membership,
    };
    let id = EntryId { term: Term(entry.term), index: LogIndex(entry.index) };
    StoredEntry {
        id,
        leader_node: 0,
        kind,
        payload: entry.payload,
        payload_at: PhysicalOffset(entry.physical_offset),
    }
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
