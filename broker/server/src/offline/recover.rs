//! Makes a new broker group from one surviving replica, after the majority of the old group is lost.
//!
//! [`Recovery::plan`] only reads. [`Recovery::run`] does the following for each group, each step durable
//! before the next:
//!
//! 1. It creates the file `recovered` beside the log. While that exists, the broker holds requests until a
//!    majority of the members votes.
//! 2. It gives the replica a new id and the group a new identity, which fences the old members.
//! 3. It appends a membership whose only voter is that replica, the beginning of a new history, and a roster if the
//!    group has one.
//!
//! | Found | Result |
//! |---|---|
//! | a node leads the group, or a majority of its voters is running | rejected |
//! | a voter accepts connections but does not report its replica | counted as running |
//! | a running replica has entries that this one lacks | a warning |
//! | the log or its first snapshot is damaged, or the log is empty, incomplete or fenced | rejected |
//! | this replica is the only voter, there is no file `recovered`, and no members are given | the group is left as it is |
//! | a crash before step 3 | no membership names the replica, so it cannot lead; run the command again |
//! | a second run | the steps are repeated with another id |

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;
use ledgermq_common::clock::{Clock as _, SystemClock, UnixMillis};
use ledgermq_common::{FeatureLevel, LogIndex, NodeId, Term, features};
use ledgermq_edge::request::topology::home_of;
use ledgermq_peers::PeerTls;
use ledgermq_proto::admin::Replica;
use ledgermq_raft_store::EntryId;
use ledgermq_raft_store::group::{Founding, Import};
use ledgermq_raft_store::io::RealDisk;
use ledgermq_raft_store::offline::{Members, ReplicaInfo};
use ledgermq_raft_store::store::{Identity, StoreConfig};
use ledgermq_state::command::BeginHistory;
use ledgermq_state::{Command, Roster};
use rustix::fs::FlockOperation;

use super::probe::{Probed, last_entry, probe};
use super::replay::Contents;
use super::{OfflineError, Source, SourceLog, log_directory};
use crate::config::{AccessMode, BrokerConfig, GROUP_MEMBERS_MAX};
use crate::execution::roster;
use crate::node::{ClusterMap, MapKeeper, StartError};

/// An empty file beside a log that only this node may have.
pub(crate) const NOT_REPLICATED: &str = "recovered";
/// Other nodes may remember rosters that this replica never received; the new roster has to replace them.
const ROSTER_VERSION_JUMP: u64 = 1_000;

/// Keeps the data directory locked.
pub struct Recovery<'a> {
    config: &'a BrokerConfig,
    pub groups: Vec<Survivor>,
    _lock: Option<File>,
}

/// What one replica has, and what is known about the rest of its group.
#[derive(Debug)]
pub struct Survivor {
    pub name: String,
    pub last: EntryId,
    /// The log time at the last entry; 0 if there is no command.
    pub last_at: UnixMillis,
    pub committed: Option<LogIndex>,
    /// Of the old group.
    pub voters: Vec<u64>,
    /// The nodes that are to join the new group, this one included.
    pub members: Vec<u64>,
    /// One line for each other node of the old group.
    pub peers: Vec<String>,
    pub warnings: Vec<String>,
    /// False if this replica can lead by itself already.
    pub needs_recovery: bool,
    /// It stores the users and roles, and this node checks access.
    pub has_users: bool,
    identity: Identity,
    segment_bytes: u64,
    term_seen: Term,
    roster: Option<Roster>,
    founding: Founding,
    feature_level: FeatureLevel,
}

/// The first command of a recovered or restored group, if its members can apply it.
pub(crate) fn begin_history(level: FeatureLevel, log_time: UnixMillis) -> Option<Bytes> {
    (level >= features::HISTORIES)
        .then(|| Command::BeginHistory(BeginHistory { at: SystemClock.now() }).encode(log_time))
}

impl<'a> Recovery<'a> {
    /// For the named groups, or for all groups of the node if `names` is empty. Changes nothing.
    pub async fn plan(config: &'a BrokerConfig, names: &[String]) -> Result<Self, OfflineError> {
        Self::plan_with_members(config, names, &[]).await
    }

    /// As [`Self::plan`]. Unless `members` is empty, the new groups have these nodes instead of the old ones.
    pub async fn plan_with_members(
        config: &'a BrokerConfig,
        names: &[String],
        members: &[u64],
    ) -> Result<Self, OfflineError> {
        let Source { logs, lock } = Source::locked(config, names, FlockOperation::NonBlockingLockExclusive)?;
        let tls = PeerTls::load(&config.peer_tls).map_err(StartError::from)?;
        let map = MapKeeper::load(config).map();
        let mut groups = Vec::new();
        for source in &logs {
            groups.push(Survivor::of(config, &map, &tls, source, members).await.map_err(
                |error| match error {
                    OfflineError::Rejected(why) => {
                        let others = if logs.len() > 1 { "; --group NAME selects other groups" } else { "" };
                        OfflineError::Rejected(format!(
                            "{}: {why}. Nothing was changed{others}",
                            source.label()
                        ))
                    }
                    other => other,
                },
            )?);
        }
        for group in groups.iter_mut().filter(|group| group.needs_recovery && !config.archive.url.is_empty())
        {
            group.warnings.push(format!(
                "the recovered group will continue the archive {}; for a drill, set archive.url = \"\" first",
                config.archive.url
            ));
        }
        Ok(Self { config, groups, _lock: lock })
    }

    /// Durable on return.
    pub async fn run(&self) -> Result<(), OfflineError> {
        for group in self.groups.iter().filter(|group| group.needs_recovery) {
            let log = log_directory(self.config, group.identity.group);
            File::create(log.with_file_name(NOT_REPLICATED))?.sync_all()?;
            File::open(log.with_file_name("."))?.sync_all()?;
            let store = StoreConfig { segment_bytes: group.segment_bytes, ..StoreConfig::in_directory(log) };
            let import =
                Import::in_place(store, group.identity.clone(), Arc::new(RealDisk), group.term_seen)?;
            let roster = group.roster.clone().map(|roster| Command::SetRoster(roster).encode(group.last_at));
            let founding = Founding { at: SystemClock.now(), ..group.founding.clone() };
            let commands = begin_history(group.feature_level, group.last_at).into_iter().chain(roster);
            import.with_founding(founding).finish(self.config.advertised_peer(), commands).await?;
        }
        Ok(())
    }
}

impl Survivor {
    async fn of(
        config: &BrokerConfig,
        map: &ClusterMap,
        tls: &Arc<PeerTls>,
        source: &SourceLog,
        chosen: &[u64],
    ) -> Result<Self, OfflineError> {
        let (log, own, id) = (&source.log, config.node_id(), source.id());
        if let Some(reason) = log.diverged()? {
            return Err(OfflineError::Rejected(format!(
                "this replica is fenced ({reason}). Use another replica, or `ledgermq export`"
            )));
        }
        let contents = Contents::read(log)?;
        let kept_checked = contents.check_kept(contents.survey.last.unwrap_or_default().index);
        let Contents { survey, last_at, roster, feature_level, incomplete, .. } = contents;
        let (Some(replica), None) = (log.replica(), survey.damage.first()) else {
            let damage: Vec<String> = survey.damage.iter().take(3).map(ToString::to_string).collect();
            return Err(OfflineError::Rejected(format!(
                "the log is damaged ({}). Use another replica, or save the readable part with `ledgermq export \
                 --config FILE --backup-to DIR`",
                damage.join("; ")
            )));
        };
        // The level in the superblock may lag behind the log.
        let replica = ReplicaInfo { feature_level, ..replica };
        if let Some(why) = incomplete {
            return Err(OfflineError::Rejected(format!("{why}. Use another replica, or `ledgermq export`")));
        }
        kept_checked?;
        let empty = || OfflineError::Rejected("the log is empty; use a node that has the data".to_owned());
        let (last, old) = (survey.last.ok_or_else(empty)?, &survey.members);
        let voters: BTreeSet<NodeId> = old.voters.iter().flatten().copied().collect();
        let votes = voters.contains(&own) && old.replica_of(own) == Some(replica.replica);
        let is_alone = votes && voters.len() == 1;
        let mut roster = new_roster(config, map, &replica, roster);
        if !chosen.is_empty() {
            roster =
                Some(chosen_roster(config, map, &replica, roster, chosen).map_err(OfflineError::Rejected)?);
        }
        let members: Vec<u64> = match &roster {
            Some(roster) => roster.nodes.iter().map(|node| node.id).collect(),
            None => map.nodes_of(id).map(|node| node.id).collect(),
        };
        let is_repeat = is_alone && log.directory().with_file_name(NOT_REPLICATED).exists();
        // The operator has decided that this log is the newest, so no old member has to confirm it.
        let known = map.nodes_of(id).map(|node| node.id).chain(members.iter().copied());
        let founding = Founding { members: known.map(NodeId).collect(), is_repeat, ..Founding::default() };
        let mut survivor = Self {
            name: source.label(),
            last,
            last_at,
            committed: survey.committed,
            voters: voters.iter().map(|node| node.get()).collect(),
            members,
            peers: Vec::new(),
            warnings: Vec::new(),
            needs_recovery: !is_alone || is_repeat || !chosen.is_empty(),
            has_users: config.access.mode != AccessMode::Disabled
                && home_of(&map.view).is_some_and(|home| home.id == id),
            founding,
            feature_level,
            identity: replica.identity,
            segment_bytes: log.segment_bytes(),
            term_seen: replica.term,
            roster,
        };
        if !survivor.needs_recovery {
            return Ok(survivor);
        }
        if feature_level < features::HISTORIES {
            survivor.warnings.push(format!("at feature level {feature_level}, a running consumer can skip new messages; restart all consumers"));
        }
        if !votes {
            let warning = "this replica was not a voter: it was still copying the log, or had been removed, and \
                           may be far behind";
            survivor.warnings.push(warning.to_owned());
        }
        if let Some(lost) = log.rolled_back()?.filter(|lost| *lost > last) {
            let index = lost.index;
            survivor
                .warnings
                .push(format!("this disk was rolled back: it had acknowledged entries up to {index}"));
        }
        // All known nodes: the members may have changed since this replica last heard from the group.
        let logged = old.replicas.iter().map(|(member, _)| (member.node, member.peer_addr.clone()));
        let known = map.nodes.iter().chain(&config.nodes).map(|node| (NodeId(node.id), node.peer.clone()));
        let nodes: BTreeMap<NodeId, String> = logged.chain(known).filter(|(node, _)| *node != own).collect();
        let probed = probe(tls, &config.cluster.name, id, &nodes).await;
        check_lost(old, (votes && !is_alone).then_some(own), &probed).map_err(OfflineError::Rejected)?;
        for ((node, address), probed) in nodes.iter().zip(probed.values()) {
            if old.replica_of(*node).is_some() || matches!(probed, Probed::Replica(_)) {
                let last = match probed {
                    Probed::Replica(_) => last_entry(tls, &config.cluster.name, id, (*node, address)).await,
                    _ => None,
                };
                survivor.note_peer(*node, address, probed, last);
            }
        }
        Ok(survivor)
    }

    fn note_peer(&mut self, node: NodeId, address: &str, probed: &Probed, last: Option<EntryId>) {
        let state = match probed {
            Probed::Down => "unreachable".to_owned(),
            Probed::Unknown(why) => {
                self.warnings
                    .push(format!("node {node} is running, and its log could not be compared: {why}"));
                "running, state unknown".to_owned()
            }
            Probed::Replica(replica) => {
                self.term_seen = self.term_seen.max(Term(replica.term));
                self.warnings.extend(advice(self.last, node, replica, last));
                let term = last.map(|last| format!(" in term {}", last.term)).unwrap_or_default();
                format!("running, last entry {}{term}", replica.last_index)
            }
        };
        self.peers.push(format!("node {node} at {address}: {state}"));
    }
}

/// A log is newer if its last entry has a later term. Only within one term does its length count.
fn advice(own: EntryId, node: NodeId, peer: &Replica, last: Option<EntryId>) -> Option<String> {
    let at_most = EntryId { term: Term(peer.term), index: LogIndex(peer.last_index) };
    match last {
        Some(last) if last > own => Some(format!(
            "node {node} is ahead: its log ends at entry {} in term {}, this log at entry {} in term {}. Recover on \
             node {node} instead",
            last.index, last.term, own.index, own.term
        )),
        None if peer.last_index > 0 && at_most > own => Some(format!(
            "node {node} may be ahead. Stop it, and compare the output of `ledgermq recover --dry-run` there"
        )),
        _ => None,
    }
}

/// The roster that `--members` asks for, in place of `old`.
fn chosen_roster(
    config: &BrokerConfig,
    map: &ClusterMap,
    replica: &ReplicaInfo,
    old: Option<Roster>,
    chosen: &[u64],
) -> Result<Roster, String> {
    let (own, chosen) = (config.node.id, chosen.iter().copied().collect::<BTreeSet<u64>>());
    if !chosen.contains(&own) || chosen.len() > GROUP_MEMBERS_MAX {
        return Err(format!(
            "--members {chosen:?} must include this node, {own}, and at most {GROUP_MEMBERS_MAX} nodes"
        ));
    }
    if old.is_none() && replica.feature_level < features::ROSTERS {
        return Err(
            "--members needs feature level 1; set groups.members in the configuration instead".to_owned()
        );
    }
    let find = |id: &u64| {
        let found = config.nodes.iter().chain(&map.nodes).find(|node| node.id == *id);
        found.ok_or_else(|| format!("--members: node {id} is unknown; add it to [[nodes]]"))
    };
    let nodes = chosen.iter().map(find).collect::<Result<Vec<_>, _>>()?;
    Ok(roster::of_nodes(old.map_or(ROSTER_VERSION_JUMP, |old| old.version), nodes.into_iter()))
}

/// An error if the old group works, or would work if this node were started. `own` is this node if it votes.
fn check_lost(old: &Members, own: Option<NodeId>, probed: &BTreeMap<NodeId, Probed>) -> Result<(), String> {
    let replicas = || {
        probed.iter().filter_map(|(node, probed)| match probed {
            Probed::Replica(replica) => Some((*node, replica)),
            _ => None,
        })
    };
    if let Some((node, _)) = replicas().find(|(node, replica)| replica.leader == node.get()) {
        return Err(format!(
            "node {node} is the leader of the group. If the group works, start this node normally. If node \
             {node} has lost its majority, stop it and recover there, because it has the newest log"
        ));
    }
    let runs = |(node, probed): &(&NodeId, &Probed)| match probed {
        Probed::Down => false,
        Probed::Unknown(_) => true,
        // A node that lost its directory is a different replica, and has no vote.
        Probed::Replica(found) => old.replica_of(**node).is_some_and(|id| id.to_string() == found.replica),
    };
    let running: BTreeSet<NodeId> = probed.iter().filter(runs).map(|(node, _)| *node).chain(own).collect();
    // The running replicas may know a newer membership than this one does.
    let voting: Vec<u64> = replicas().filter(|(_, it)| it.is_voter).map(|(node, _)| node.get()).collect();
    let is_majority = |of: &[u64]| of.iter().filter(|voter| voting.contains(voter)).count() * 2 > of.len();
    let majority = match old.is_quorum(&running) {
        true => {
            running.iter().filter(|node| old.replica_of(**node).is_some()).map(|node| node.get()).collect()
        }
        false if replicas().any(|(_, replica)| is_majority(&replica.voters)) => voting,
        false => return Ok(()),
    };
    Err(format!(
        "nodes {majority:?} are a majority of the group and are available, so it needs no recovery: start this \
         node normally. If the data of a running node is unusable, stop that node first"
    ))
}

/// The newest roster that this node knows, from its log or from other nodes, under a much higher version.
fn new_roster(
    config: &BrokerConfig,
    map: &ClusterMap,
    replica: &ReplicaInfo,
    logged: Option<Roster>,
) -> Option<Roster> {
    let id = replica.identity.group;
    let heard = map.known.roster(id.get()).map(|it| it.version);
    let mut roster = match (logged, heard) {
        (Some(logged), heard) if Some(logged.version) >= heard => logged,
        // Below that level apply rejects a roster; the leader then admits the members of its map.
        (None, _) if replica.feature_level < features::ROSTERS => return None,
        (_, heard) => roster::of_nodes(heard?, map.nodes_of(id)),
    };
    roster.version += ROSTER_VERSION_JUMP;
    // A node that was being removed is a member again: the new group has no other copy of the log.
    let own = replica.identity.node.get();
    if roster.nodes.iter().all(|node| node.id != own) {
        roster.nodes.extend(roster::of_nodes(0, config.nodes.iter().filter(|node| node.id == own)).nodes);
        roster.nodes.sort_by_key(|node| node.id);
    }
    Some(roster)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_later_term_is_recommended_and_not_the_longer_log() {
        let entry = |term, index| EntryId { term: Term(term), index: LogIndex(index) };
        let peer = Replica { term: 3, last_index: 60, ..Replica::default() };
        let advised = |last| advice(entry(2, 10), NodeId(1), &peer, last).unwrap_or_default();
        assert_eq!(advised(Some(entry(1, 60))), "");
        assert!(advised(Some(entry(2, 11))).contains("Recover on node 1"));
        assert!(advised(Some(entry(3, 9))).contains("Recover on node 1"));
        assert!(advised(None).contains("may be ahead"));
    }
}
