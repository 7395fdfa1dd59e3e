//! A moment of a group, for metrics and readiness.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ledgermq_common::{LogIndex, NodeId, PhysicalOffset, Term};
use openraft::async_runtime::WatchReceiver;

use super::Inner;
use crate::io::Space;
use crate::raft::predecessor::{PREDECESSOR, node_of};
use crate::raft::server::Raft;
use crate::store::{LogStore, ReplicaId, WriteStats};

/// How far a peer is, as the leader knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerProgress {
    pub node: NodeId,
    pub matched: Option<LogIndex>,
    /// Entries the peer lacks.
    pub lag_entries: u64,
}

#[derive(Debug, Clone, Default)]
pub struct GroupStatus {
    pub term: Term,
    /// `None` also if the winner of the last election has been silent, or without a majority, for eight leases.
    /// Metrics, readiness and `admin cluster status` report this.
    pub leader: Option<NodeId>,
    pub is_leader: bool,
    pub is_leader_ready: bool,
    pub members: Vec<NodeId>,
    /// Those whose votes and acknowledgements count; the other members are learning the log. Not this node
    /// where another replica is meant that was here before. During a change of voters these are the old ones,
    /// because the group tolerates no additional failure until the change is complete.
    pub voters: Vec<NodeId>,
    /// This one is among them.
    pub is_voter: bool,
    /// The entry that says so.
    pub members_at: Option<LogIndex>,
    /// A change of voters has been begun and not finished: majorities of the old ones and of the new ones are
    /// needed.
    pub is_changing_voters: bool,
    pub replica: ReplicaId,
    pub last: Option<LogIndex>,
    pub flushed: Option<LogIndex>,
    pub committed: Option<LogIndex>,
    /// The commit index that the leader last reported; it may be beyond this log.
    pub leader_committed: Option<LogIndex>,
    pub applied: Option<LogIndex>,
    pub purged: Option<LogIndex>,
    pub snapshot: Option<LogIndex>,
    pub physical_start: PhysicalOffset,
    pub physical_end: PhysicalOffset,
    pub leader_changes: u64,
    /// Empty unless this replica leads.
    pub peers: Vec<PeerProgress>,
    pub writes: WriteStats,
    /// What the log of this replica has room for.
    pub room_bytes: u64,
    /// Of the disk it is on.
    pub disk: Option<Space>,
}

pub(super) fn of(inner: &Inner) -> GroupStatus {
    let leadership = *inner.leadership.borrow();
    let is_live = |leader: &NodeId| match inner.port.contact.sampled_silence() {
        Some(silence) => silence <= inner.leader_silence_max,
        // A follower that has just started names the leader of its stored vote.
        None => *leader == inner.node,
    };
    let leader = leadership.leader.filter(is_live);
    let last = inner.store.last_id().map(|id| id.index);
    let applied = inner.progress.applied();
    let (members, voters, members_at, is_changing_voters, committed) = {
        let metrics = inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let members = membership.nodes().map(|(id, _)| node_of(*id)).collect();
        let old_voters = membership.get_joint_config().first().into_iter().flatten().copied();
        let voters: Vec<_> = old_voters.filter(|id| *id < PREDECESSOR).map(NodeId).collect();
        // Raft publishes its metrics at the end of a step; what it let the machine apply may be ahead of them.
        let members_at = metrics.membership_config.log_id().as_ref().map(|id| LogIndex(id.index));
        let is_changing_voters = membership.get_joint_config().len() > 1;
        let committed = metrics.local_committed.map(|id| LogIndex(id.index)).max(applied);
        (members, voters, members_at, is_changing_voters, committed)
    };
    let leader_committed =
        inner.raft.metrics().borrow_watched().cluster_committed.map(|id| LogIndex(id.index));
    GroupStatus {
        term: leadership.term,
        leader,
        is_leader: leader == Some(inner.node),
        is_leader_ready: leader.is_some() && leadership.is_leader_ready,
        members,
        is_voter: voters.contains(&inner.node),
        voters,
        members_at,
        is_changing_voters,
        replica: inner.store.replica(),
        last,
        flushed: inner.store.flushed_upto().map(|id| id.index),
        committed,
        leader_committed,
        applied,
        purged: inner.store.purged().map(|id| id.index),
        snapshot: inner.catalog.newest().map(|file| file.head.boundary.id.index),
        physical_start: inner.store.physical_start(),
        physical_end: inner.store.physical_end(),
        leader_changes: inner.leader_changes.load(Ordering::Relaxed),
        peers: peers(&inner.raft, inner.node, last),
        writes: inner.store.write_stats(),
        room_bytes: inner.store.room_bytes(),
        disk: Some(inner.store.disk_space()).filter(|space| space.total_bytes != u64::MAX),
    }
}

pub(super) fn leader_silence(inner: &Inner) -> Duration {
    let silence = inner.port.contact.leader_silence().unwrap_or_default();
    if inner.leadership.borrow().leader == Some(inner.node) {
        return silence;
    }
    // A follower that receives heartbeats and cannot respond to them is not in contact either.
    let responded_at = *inner.port.leader_spoke.lock();
    silence.max(responded_at.max(*inner.leader_changed_at.lock()).elapsed())
}

fn peers(raft: &Raft, own: NodeId, last: Option<LogIndex>) -> Vec<PeerProgress> {
    let metrics = raft.data_metrics();
    let metrics = metrics.borrow_watched();
    let next = |index: Option<LogIndex>| index.map_or(0, |index| index.get() + 1);
    let replication = metrics.replication.iter().flatten().filter(|(node, _)| **node != own.get());
    replication
        .map(|(node, matched)| {
            let matched = matched.map(|id| LogIndex(id.index));
            PeerProgress {
                node: NodeId(*node),
                matched,
                lag_entries: next(last).saturating_sub(next(matched)),
            }
        })
        .collect()
}

/// Entries a peer lacks; `None` until this leader has heard from it.
pub(super) fn lag_of(raft: &Raft, store: &LogStore, node: NodeId) -> Option<u64> {
    let last = store.last_id().map(|id| id.index);
    let peers = peers(raft, NodeId(*raft.node_id()), last);
    let heard = peers.into_iter().find(|peer| peer.node == node && peer.matched.is_some());
    heard.map(|peer| peer.lag_entries)
}

/// The follower that needs the least to lead, of those that may and were heard from.
pub(super) fn most_caught_up(
    raft: &Raft,
    store: &LogStore,
    own: NodeId,
    may_lead: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let last = store.last_id().map(|id| id.index);
    let voters: Vec<u64> = raft.voter_ids().collect();
    let heirs = peers(raft, own, last).into_iter();
    let heirs = heirs.filter(|peer| voters.contains(&peer.node.get()) && may_lead(peer.node));
    least_behind(heirs).map(|peer| peer.node)
}

/// Of those that were heard from; the lowest id among equals.
pub(super) fn least_behind(peers: impl Iterator<Item = PeerProgress>) -> Option<PeerProgress> {
    peers.filter(|peer| peer.matched.is_some()).min_by_key(|peer| (peer.lag_entries, peer.node))
}
