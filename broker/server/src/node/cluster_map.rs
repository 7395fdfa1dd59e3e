//! Which nodes and broker groups the cluster has, as far as this node has heard.
//!
//! The directory says which groups are in service; another one in the configuration stands by. The configuration
//! names the members until a group has a *roster* in its log. Nodes pass rosters on to each other
//! (`admin::rosters`), and within one group identity the higher version counts (`known_groups`). The address of a
//! node that the configuration names is always the configuration's, so that a machine can move. A zone is what the
//! node itself has reported, and otherwise the configuration's.
//!
//! The file `rosters` lets a node find its groups when none of the nodes in its configuration is left:
//!
//! | Offset | Bytes | What |
//! |---|---|---|
//! | 0 | 8 | `LMQROST1` |
//! | 8 | 4 | crc32c of the rest, little endian |
//! | 12 | … | `ledgermq.forward.v1.KnownGroups` |
//!
//! | Found | What comes of it |
//! |---|---|
//! | no file, a damaged one, or one of a later version | it is derived: the nodes of the configuration are asked |
//! | rosters of another cluster; one whose id or name another group has here | not believed |
//!
//! While the configuration lacks members of a roster, or a roster has one member, a copy of the file is kept beside
//! the configuration file, where it outlives the data disk. The copy only says whom a replica asks before it
//! bootstraps or leads alone (ADR 0077). It counts only on a node that it names at its own address, so it has no
//! effect in a configuration folder that was copied to another machine. A copy that cannot be read stops the start.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ledgermq_common::{GroupId, GroupName, NodeId};
use ledgermq_edge::request::topology::{ClusterView, GroupView, MemberView, home_of};
use ledgermq_proto::admin::{GroupList, GroupRecord, NodeAddresses, Roster, Rosters};
use ledgermq_proto::forward::KnownGroups;
use ledgermq_proto::raft::GroupIdentity;
use ledgermq_raft_store::Member;
use parking_lot::{Mutex, RwLock};
use prost::Message as _;
use tokio::sync::watch;

use super::StartError;
use super::known_groups::{Knowledge, Report, Source, can_belong};
use crate::config::{BrokerConfig, GROUP_MEMBERS_MAX, GroupEntry, NodeEntry};

const LOG_TARGET: &str = "ledgermq_broker::process::cluster_map";

pub(crate) const FILE_NAME: &str = "rosters";
const MAGIC: &[u8; 8] = b"LMQROST1";

/// The cluster at one moment.
#[derive(Debug)]
pub struct ClusterMap {
    pub nodes: Vec<NodeEntry>,
    /// Those that stand by, too.
    pub groups: Vec<GroupEntry>,
    /// What clients get to see.
    pub view: Arc<ClusterView>,
    pub known: Knowledge,
}

/// Keeps the newest map.
pub struct MapKeeper {
    config: BrokerConfig,
    map: RwLock<Arc<ClusterMap>>,
    changes: watch::Sender<u64>,
    /// The copy beside the configuration file, and what it had at the start.
    copy: Option<(PathBuf, KnownGroups)>,
    saving: Mutex<()>,
    /// The node started without data, and has not heard from another node since.
    is_unconfirmed: AtomicBool,
    /// This node has heard the list of the directory from its leader, or leads it.
    has_heard_home: AtomicBool,
    leads_home: AtomicBool,
    /// Each other node has reported, or has had the time to.
    has_asked_all: AtomicBool,
}

impl ClusterMap {
    fn new(config: &BrokerConfig, known: Knowledge) -> Self {
        let (mut nodes, mut groups) = (config.nodes.clone(), config.groups.clone());
        for roster in &known.rosters {
            let members = roster.nodes.iter().map(|node| node.id).collect();
            let group = GroupEntry {
                id: roster.group_id,
                name: roster.group.clone(),
                members,
                ..GroupEntry::default()
            };
            match groups.iter_mut().find(|known| known.id == group.id) {
                Some(known) => *known = GroupEntry { leader_zones: known.leader_zones.clone(), ..group },
                None => groups.push(group),
            }
            for NodeAddresses { id, peer, client, remoting } in roster.nodes.iter().cloned() {
                if nodes.iter().all(|known| known.id != id) {
                    nodes.push(NodeEntry { id, peer, client, remoting, zone: String::new() });
                }
            }
        }
        for node in &mut nodes {
            let reported = known.zones.get(&node.id).filter(|zone| !zone.is_empty());
            if node.id == config.node.id {
                config.zone().clone_into(&mut node.zone);
            } else if let Some(reported) = reported {
                node.zone.clone_from(reported);
            }
        }
        let were_members = &members_of(&config.groups) | &members_of(&groups);
        groups.iter_mut().filter(|group| known.is_unlisted(group.id)).for_each(|group| group.standby = true);
        // A replica of a removed group keeps running, hidden, until the configuration no longer has it.
        for removed in known.removed() {
            groups.retain(|group| {
                group.id != removed.id || config.hosted_groups().any(|own| own.id == group.id)
            });
            groups.iter_mut().filter(|group| group.id == removed.id).for_each(|group| group.standby = true);
        }
        // One that never carried a group only takes requests, and was not removed.
        let members = members_of(&groups);
        nodes.retain(|node| members.contains(&node.id) || !were_members.contains(&node.id));
        let shown = groups.iter().filter(|group| !group.standby).map(|group| view_of(&nodes, group));
        let shown: BTreeMap<_, _> = shown.map(|group| (group.name.clone(), group)).collect();
        let view = Arc::new(ClusterView { name: config.cluster.name.clone(), groups: shown });
        Self { nodes, groups, view, known }
    }

    pub fn node(&self, id: u64) -> Option<&NodeEntry> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// The groups of the directory that this node cannot reach, because its configuration lacks them.
    pub fn missing_groups(&self) -> impl Iterator<Item = &GroupRecord> {
        self.known.listed().filter(|listed| !self.view.groups.contains_key(listed.name.as_str()))
    }

    /// Without the home group, this node would take another one for it.
    pub fn lacks_home(&self) -> bool {
        self.known.listed().next().is_some_and(|home| !self.view.groups.contains_key(home.name.as_str()))
    }

    /// Empty if the node has none, or if it is not known.
    pub fn zone_of(&self, node: u64) -> &str {
        self.node(node).map_or("", |node| &node.zone)
    }

    /// The place of a node's zone in the `leader_zones` of a group. Other zones come after all of those.
    pub fn leader_rank(&self, group: &GroupEntry, node: u64) -> usize {
        group.leader_zones.iter().take_while(|zone| *zone != self.zone_of(node)).count()
    }

    pub fn group(&self, id: GroupId) -> Option<&GroupEntry> {
        self.groups.iter().find(|group| group.id == id.get())
    }

    /// Also of one that stands by.
    pub fn view_of(&self, group: &GroupEntry) -> GroupView {
        view_of(&self.nodes, group)
    }

    pub fn is_member(&self, group: GroupId, node: NodeId) -> bool {
        self.group(group).is_some_and(|group| group.members.contains(&node.get()))
    }

    pub fn nodes_of(&self, group: GroupId) -> impl Iterator<Item = &NodeEntry> {
        let members = self.group(group).into_iter().flat_map(|group| &group.members);
        members.filter_map(|member| self.node(*member))
    }

    pub fn raft_members(&self, group: GroupId) -> Vec<Member> {
        self.nodes_of(group)
            .map(|node| Member { node: NodeId(node.id), peer_addr: node.peer.clone() })
            .collect()
    }

    fn is_valid(&self, told: &Roster) -> bool {
        (1..=GROUP_MEMBERS_MAX).contains(&told.nodes.len())
            && told.nodes.is_sorted_by(|one, next| one.id < next.id)
            && GroupName::parse(&told.group).is_ok()
            && self.groups.iter().all(|group| (group.id == told.group_id) == (group.name == told.group))
    }
}

impl MapKeeper {
    /// With what an earlier run has heard. Blocks.
    pub fn load(config: &BrokerConfig) -> Self {
        let map = RwLock::new(Arc::new(ClusterMap::new(config, Knowledge::default())));
        let keeper = Self {
            config: config.clone(),
            map,
            changes: watch::Sender::new(0),
            copy: None,
            saving: Mutex::default(),
            is_unconfirmed: AtomicBool::new(false),
            has_heard_home: AtomicBool::new(false),
            leads_home: AtomicBool::new(false),
            has_asked_all: AtomicBool::new(config.nodes.len() <= 1),
        };
        match fs::read(keeper.file()).map(|bytes| decode(&bytes)) {
            Ok(Some(stored)) => keeper.resume(stored),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            _ => {
                tracing::warn!(
                    target: LOG_TARGET, file = %keeper.file().display(),
                    "failed to read the cluster map; requesting it from the other nodes"
                )
            }
        }
        keeper
    }

    fn resume(&self, stored: KnownGroups) {
        if stored.cluster != self.config.cluster.name {
            return;
        }
        self.update(|known, map| {
            for (group, identity) in stored.identities {
                let is_hosted =
                    stored.hosted.contains(&group) && self.config.hosted_groups().any(|it| it.id == group);
                known
                    .identities
                    .insert(group, (identity, if is_hosted { Source::Replica } else { Source::Peer }));
            }
            known.directory = stored.directory;
            known.zones = stored.zones;
            known.zones.remove(&self.config.node.id);
            stored.rosters.into_iter().filter(|it| map.is_valid(it)).for_each(|it| known.set_roster(it));
        });
    }

    /// Reads and from now on maintains the copy beside `config_file`. Blocks.
    pub fn with_copy_beside(self, config_file: Option<&Path>) -> Result<Self, StartError> {
        let Some(config_file) = config_file else { return Ok(self) };
        let path = PathBuf::from(format!("{}.rosters", config_file.display()));
        let read =
            fs::read(&path).and_then(|bytes| decode(&bytes).ok_or_else(|| io::Error::other("damaged")));
        let mut copied = match read {
            Ok(copied) if copied.cluster == self.config.cluster.name => copied,
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(StartError::RostersCopy { path, reason: error.to_string() });
            }
            _ => KnownGroups::default(),
        };
        let own = self.config.nodes.iter().find(|node| node.id == self.config.node.id);
        let is_own =
            |node: &NodeAddresses| own.is_some_and(|own| (own.id, &own.peer) == (node.id, &node.peer));
        if !copied.rosters.is_empty() && !copied.rosters.iter().any(|roster| roster.nodes.iter().any(is_own))
        {
            tracing::warn!(
                target: LOG_TARGET, file = %path.display(),
                "ignoring rosters that do not name this node at its address"
            );
            copied.rosters.clear();
        }
        let keeper = Self { copy: Some((path.clone(), copied)), ..self };
        if keeper.config.hosted_groups().any(|group| !keeper.remembered(GroupId(group.id)).is_empty()) {
            tracing::warn!(
                target: LOG_TARGET,
                file = %path.display(),
                "this node was a member of a larger group, and an empty or rolled-back replica will wait for that group; \
                 delete the file only to start a new cluster"
            );
        }
        Ok(keeper)
    }

    /// Under another name, a group's queues would be hidden from the clients of this node.
    pub fn check_names(&self) -> Result<(), StartError> {
        let map = self.map();
        for listed in map.known.listed() {
            if let Some(entry) =
                self.config.groups.iter().find(|it| it.id == listed.id && it.name != listed.name)
            {
                let (configured, listed) = (entry.name.clone(), listed.name.clone());
                return Err(StartError::GroupRenamed { id: entry.id, configured, listed });
            }
        }
        Ok(())
    }

    /// The rosters of the copy that are newer than the known ones, unless their group has been replaced.
    fn only_in_copy<'a>(&'a self, known: &'a Knowledge) -> impl Iterator<Item = &'a Roster> {
        self.copy.iter().flat_map(move |(_, copied)| {
            copied.rosters.iter().filter(move |roster| {
                let group = roster.group_id;
                can_belong(copied.identities.get(&group).copied(), known.identity(group))
                    && known.roster(group).is_none_or(|heard| heard.version < roster.version)
            })
        })
    }

    /// Returns the members that only the copy names.
    pub fn remembered(&self, group: GroupId) -> Vec<Member> {
        let map = self.map();
        self.only_in_copy(&map.known)
            .filter(|roster| roster.group_id == group.get())
            .flat_map(|roster| &roster.nodes)
            .filter(|node| node.id != self.config.node.id && !map.is_member(group, NodeId(node.id)))
            .map(|node| Member {
                node: NodeId(node.id),
                peer_addr: map.node(node.id).map_or(&node.peer, |known| &known.peer).clone(),
            })
            .collect()
    }

    /// Returns the configured members of `group` if they could bootstrap it again after losing their disks, while
    /// other `members` have the log. Three or more that are a majority do not count: losing them all is as unlikely
    /// as losing a whole cluster of three.
    pub fn could_bootstrap_again(&self, group: GroupId, members: &[u64]) -> Option<&[u64]> {
        let configured = &self.config.groups.iter().find(|entry| entry.id == group.get())?.members;
        let is_part = configured.iter().all(|id| members.contains(id)) && configured.len() < members.len();
        let is_few = configured.len() < 3 || configured.len() * 2 <= members.len();
        let may_bootstrap = self.config.cluster.auto_bootstrap && configured.contains(&self.config.node.id);
        (is_part && is_few && may_bootstrap).then_some(configured)
    }

    pub fn config(&self) -> &BrokerConfig {
        &self.config
    }

    pub fn map(&self) -> Arc<ClusterMap> {
        Arc::clone(&self.map.read())
    }

    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn update(&self, change: impl FnOnce(&mut Knowledge, &ClusterMap)) {
        let mut map = self.map.write();
        let mut known = map.known.clone();
        change(&mut known, &map);
        if known != map.known {
            *map = Arc::new(ClusterMap::new(&self.config, known));
            self.changes.send_modify(|changes| *changes += 1);
        }
    }

    /// Records the identity of the replica on this node; `None` if it is blank.
    pub fn note_replica(&self, group: GroupId, identity: Option<GroupIdentity>) {
        self.update(|known, _| match identity {
            Some(identity) => known.set_identity(group.get(), identity, Source::Replica),
            None => known.set_source(group.get(), Source::Peer),
        });
    }

    /// The log of the replica on this node is about to be set aside.
    pub fn note_diverged(&self, group: GroupId) {
        self.update(|known, _| known.set_source(group.get(), Source::DivergedReplica));
    }

    /// Takes the roster in the log of the replica on this node, if it is newer than the known one.
    pub fn learn_own(&self, roster: Roster) {
        self.update(|known, map| take_if_newer(known, map, roster));
    }

    /// Takes the list in the log of the replica on this node.
    pub fn learn_directory(&self, list: GroupList) {
        self.update(|known, _| known.take_directory(list));
    }

    /// Call it after [`Self::learn_directory`].
    pub fn set_leads_home(&self, leads: bool) {
        self.has_heard_home.fetch_or(leads, Ordering::Relaxed);
        if !self.leads_home.swap(leads, Ordering::Relaxed) && leads {
            self.changes.send_modify(|changes| *changes += 1);
        }
    }

    /// Whether [`Self::bootstrap_veto`] can ever have a reason.
    pub fn has_several_groups(&self) -> bool {
        let map = self.map();
        map.groups.len().max(map.known.listed().count()) > 1
    }

    /// Why empty members must not create this group by themselves. Empty until the other nodes have been asked.
    pub fn bootstrap_veto(&self, group: GroupId) -> Option<String> {
        // First, because the list arrives before them.
        if !self.has_asked_all.load(Ordering::Acquire) {
            return Some(String::new());
        }
        let has_heard_home = self.has_heard_home.load(Ordering::Relaxed);
        let map = self.map();
        // All listed groups have responded to an import.
        let is_imported = map.known.directory.as_ref().is_some_and(|list| list.imported != 0);
        let has_identity = map.known.identities.get(&group.get()).is_some_and(|(known, _)| known.id != 0);
        if (is_imported || has_identity) && map.known.listed().any(|listed| listed.id == group.get()) {
            return Some("the directory of the cluster lists the group".to_owned());
        }
        let home = home_of(&map.view)?;
        if home.id == group {
            return has_identity.then(|| "another node knows the group".to_owned());
        }
        let name = &home.name;
        (!has_heard_home).then(|| {
            format!("only the leader of {name}, which has not responded yet, knows whether the group existed")
        })
    }

    pub fn note_all_asked(&self) {
        self.has_asked_all.store(true, Ordering::Release);
    }

    /// Until another node reports, the map may lack groups that were added to the cluster.
    pub fn set_unconfirmed(&self, is_unconfirmed: bool) {
        if self.is_unconfirmed.swap(is_unconfirmed, Ordering::Relaxed) != is_unconfirmed {
            self.changes.send_modify(|changes| *changes += 1);
        }
    }

    pub fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed.load(Ordering::Relaxed)
    }

    /// Takes the rosters of a node that runs a release without group identities.
    pub fn learn(&self, Rosters { cluster, rosters }: Rosters) {
        self.merge(KnownGroups { cluster, rosters, ..KnownGroups::default() }, Report::Unsolicited);
    }

    /// Takes what is new in the report of another node, unless that node belongs to another cluster.
    pub fn merge(&self, told: KnownGroups, report: Report<'_>) {
        let mut is_from_home = false;
        self.update(|known, map| {
            if told.cluster != self.config.cluster.name || !known.merge_identities(&told, report) {
                return;
            }
            if self.is_unconfirmed.swap(false, Ordering::Relaxed) {
                self.changes.send_modify(|changes| *changes += 1);
            }
            // An older release cannot tell, and must not hold a new group up.
            is_from_home = told.leads_home.unwrap_or(true);
            if let Some(list) = told.directory.clone() {
                known.take_directory(list);
            }
            known.merge_zones(&told, |node| node != self.config.node.id && map.node(node).is_some());
            // The recovered group may never have had a roster.
            let has_none = |group: u32| {
                told.hosted.contains(&group)
                    && told.rosters.iter().all(|roster| roster.group_id != group)
                    && self.config.groups.iter().any(|entry| entry.id == group && !entry.standby)
            };
            known.rosters.retain(|roster| roster.version > 0 || !has_none(roster.group_id));
            for roster in told.rosters {
                if can_belong(told.identities.get(&roster.group_id).copied(), known.identity(roster.group_id))
                {
                    take_if_newer(known, map, roster);
                }
            }
        });
        self.has_heard_home.fetch_or(is_from_home, Ordering::Relaxed);
    }

    pub fn report(&self) -> KnownGroups {
        let leads_home = Some(self.leads_home.load(Ordering::Relaxed));
        let (report, own) = (self.map().known.to_wire(&self.config.cluster.name), self.config.zone());
        let mut report = KnownGroups { leads_home, ..report };
        report.sender = self.config.node.id;
        report.zones.extend((!own.is_empty()).then(|| (report.sender, own.to_owned())));
        report
    }

    /// Leaves out the groups that were restored or recovered: such a node may belong to their predecessor.
    pub fn report_for_older_release(&self) -> Rosters {
        let KnownGroups { cluster, mut rosters, identities, .. } = self.report();
        rosters.retain(|roster| can_belong(None, identities.get(&roster.group_id).copied()));
        Rosters { cluster, rosters }
    }

    /// Durable on return. Blocks.
    pub fn save(&self) -> io::Result<()> {
        let _one_at_a_time = self.saving.lock();
        self.write(&self.file(), &self.report())
    }

    /// Writes the copy beside the configuration file. Durable on return. Blocks.
    pub fn save_copy(&self) -> io::Result<()> {
        self.on_copy(|path, copied| {
            let map = self.map();
            let mut known = map.known.clone();
            for roster in self.only_in_copy(&map.known) {
                known.set_roster(roster.clone());
                if let Some(identity) = copied.identities.get(&roster.group_id) {
                    known.identities.entry(roster.group_id).or_insert((*identity, Source::Peer));
                }
            }
            for node in known.rosters.iter_mut().flat_map(|roster| &mut roster.nodes) {
                if let Some(configured) = map.node(node.id) {
                    node.peer.clone_from(&configured.peer);
                }
            }
            self.write(path, &known.to_wire(&self.config.cluster.name))
        })
    }

    /// Checks that [`Self::save_copy`] can create its file, and leaves nothing behind. Blocks.
    pub fn check_copy(&self) -> io::Result<()> {
        self.on_copy(|path, _| {
            File::create(self.partial(path)).and_then(|_| fs::remove_file(self.partial(path)))
        })
    }

    fn on_copy(&self, work: impl FnOnce(&Path, &KnownGroups) -> io::Result<()>) -> io::Result<()> {
        let (path, copied) =
            self.copy.as_ref().ok_or_else(|| io::Error::other("it has no configuration file"))?;
        let _one_at_a_time = self.saving.lock();
        work(path, copied).map_err(|error| io::Error::other(format!("{}: {error}", path.display())))
    }

    /// Several nodes may share one configuration file.
    fn partial(&self, path: &Path) -> PathBuf {
        path.with_extension(format!("partial-{}", self.config.node.id))
    }

    /// Whether the copy exists, or a group that this node hosts has a member that the configuration lacks or a
    /// roster of one node. A snapshot with that roster would hide the members that are added later.
    pub fn needs_copy(&self) -> bool {
        let map = self.map();
        let lacks_members = |configured: &GroupEntry| {
            map.nodes_of(GroupId(configured.id)).any(|node| !configured.members.contains(&node.id))
                || map.known.roster(configured.id).is_some_and(|roster| roster.nodes.len() == 1)
        };
        self.copy
            .as_ref()
            .is_some_and(|(path, _)| self.config.hosted_groups().any(lacks_members) || path.exists())
    }

    fn write(&self, path: &Path, rosters: &KnownGroups) -> io::Result<()> {
        let rosters = rosters.encode_to_vec();
        let partial = self.partial(path);
        let mut file = File::create(&partial)?;
        file.write_all(&[MAGIC, &crc32c::crc32c(&rosters).to_le_bytes()[..], &rosters].concat())?;
        file.sync_all()?;
        fs::rename(partial, path)?;
        File::open(std::path::absolute(path)?.parent().unwrap_or(path))?.sync_all()
    }

    fn file(&self) -> PathBuf {
        self.config.storage.data_dir.join(FILE_NAME)
    }
}

fn take_if_newer(known: &mut Knowledge, map: &ClusterMap, roster: Roster) {
    if map.is_valid(&roster)
        && roster.version > known.roster(roster.group_id).map_or(0, |known| known.version)
    {
        let members: Vec<u64> = roster.nodes.iter().map(|node| node.id).collect();
        tracing::info!(
            target: LOG_TARGET,
            group = roster.group,
            version = roster.version,
            ?members,
            "the desired membership of a group changed"
        );
        known.set_roster(roster);
    }
}

fn decode(file: &[u8]) -> Option<KnownGroups> {
    let (checksum, rosters) = file.strip_prefix(MAGIC)?.split_first_chunk()?;
    (u32::from_le_bytes(*checksum) == crc32c::crc32c(rosters)).then(|| KnownGroups::decode(rosters).ok())?
}

fn members_of(groups: &[GroupEntry]) -> BTreeSet<u64> {
    groups.iter().flat_map(|group| &group.members).copied().collect()
}

fn view_of(nodes: &[NodeEntry], group: &GroupEntry) -> GroupView {
    let members = group.members.iter().filter_map(|member| nodes.iter().find(|node| node.id == *member));
    let members = members.map(|node| MemberView {
        node: NodeId(node.id),
        peer_address: node.peer.clone(),
        client_address: node.client.clone(),
        group_address: group.remoting_address(&node.remoting).unwrap_or_default(),
    });
    GroupView {
        id: GroupId(group.id),
        name: GroupName::parse(&group.name).expect("configurations and rosters are checked"),
        members: members.collect(),
        leader_hint: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(cluster: &str, group: &str, version: u64, nodes: &[u64]) -> Rosters {
        let node = |id: &u64| NodeAddresses { id: *id, peer: format!("host-{id}:1"), ..Default::default() };
        let roster =
            Roster { group_id: 1, group: group.to_owned(), version, nodes: nodes.iter().map(node).collect() };
        Rosters { cluster: cluster.to_owned(), rosters: vec![roster] }
    }

    fn peers(keeper: &MapKeeper) -> Vec<String> {
        keeper.map().nodes.iter().map(|node| node.peer.clone()).collect()
    }

    #[test]
    fn the_copy_beside_the_configuration_outlives_the_data_directory() {
        let (data, etc) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut config = BrokerConfig::default();
        config.storage.data_dir = data.path().to_owned();
        let file = etc.path().join("broker.toml");
        let load = || MapKeeper::load(&config).with_copy_beside(Some(&file));
        let remembered = |keeper: &MapKeeper| -> Vec<u64> {
            keeper.remembered(GroupId(1)).iter().map(|member| member.node.get()).collect()
        };
        let keeper = load().unwrap();
        assert!(!keeper.needs_copy());
        keeper.learn(told("ledgermq", "group-1", 1, &[1, 2, 3]));
        assert!(keeper.needs_copy());
        keeper.save_copy().unwrap();

        let keeper = load().unwrap();
        keeper.save_copy().unwrap();
        assert_eq!(remembered(&load().unwrap()), [2, 3], "also after a second start without any roster");
        assert_eq!(keeper.report().rosters, [], "the copy is not passed on: it may be of a former cluster");
        keeper.learn(told("ledgermq", "group-1", 1, &[1, 4]));
        assert_eq!(remembered(&keeper), [0; 0]);

        let mut moved = config.clone();
        moved.nodes[0].peer = "trial:1".to_owned();
        assert_eq!(remembered(&MapKeeper::load(&moved).with_copy_beside(Some(&file)).unwrap()), [0; 0]);
        let restored = load().unwrap();
        restored
            .note_replica(GroupId(1), Some(GroupIdentity { id: 1, restored_ms: 1, ..Default::default() }));
        restored.learn(told("ledgermq", "group-1", 9, &[1, 4]));
        assert_eq!((remembered(&restored), restored.report().rosters), (vec![], vec![]));

        fs::write(etc.path().join("broker.toml.rosters"), "damaged").unwrap();
        assert!(load().is_err_and(|error| error.to_string().contains("broker.toml.rosters")));
    }

    #[test]
    fn only_a_newer_roster_of_this_cluster_counts_and_it_outlives_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let mut config = BrokerConfig::default();
        config.storage.data_dir = directory.path().to_owned();
        let keeper = MapKeeper::load(&config);
        keeper.learn(told("ledgermq", "group-1", 1, &[1, 2]));
        assert_eq!(peers(&keeper), ["127.0.0.1:8082", "host-2:1"], "the configuration's address stays");
        keeper.learn(told("ledgermq", "group-1", 3, &[2, 3]));
        for wrong in [
            told("ledgermq", "group-1", 2, &[9]),
            told("another", "group-1", 4, &[9]),
            told("ledgermq", "renamed", 4, &[9]),
            told("ledgermq", "group-1", 4, &[9, 9]),
            told("ledgermq", "group-1", 4, &[]),
        ] {
            keeper.learn(wrong);
        }
        keeper.save().unwrap();
        assert_eq!(peers(&MapKeeper::load(&config)), ["host-2:1", "host-3:1"]);

        let whole = fs::read(keeper.file()).unwrap();
        for at in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            assert_eq!((decode(&damaged), decode(&whole[..at])), (None, None), "byte {at}");
        }
    }
}
