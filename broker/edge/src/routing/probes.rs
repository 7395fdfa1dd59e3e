//! Asks other nodes who leads, for the requests that wait on this node.
//!
//! A request that has no leader, or no response from it, holds a [`Watch`]. Each peer has one task for all watches of
//! all groups, so the traffic depends on the number of peers, and a watch is woken only by news.
//!
//! | Event | Next probe of a peer |
//! |---|---|
//! | a group gets its first watch with an interval | at once |
//! | watches remain | after the shortest of their intervals |
//! | the previous probe has no response yet | at least [`LATE_AFTER`] after it; a late response still counts |
//! | no watch remains | none |
//!
//! A response reports the term and the leader of each group, and only a newer one ends a wait. That a node responds
//! says nothing about the groups that it leads, and the watch of a late request never relies on its leader.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::{GroupName, NodeId, Term};
use ledgermq_proto::forward::LeadersResponse;
use ledgermq_proto::raft::GroupIdentity;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use crate::request::Leadership;
use crate::request::topology::{MemberView, Topology};
use crate::routing::forward::Lane;
use crate::routing::forward::link::Links;
use crate::routing::leaders::LeaderTable;

/// A peer that has not responded to a probe after this does not hold up the next probe.
const LATE_AFTER: Duration = Duration::from_millis(150);
/// A node that is busy is not dead.
const ANSWERS_WITHIN: Duration = Duration::from_millis(1_000);

/// A node and its address, which may change.
type PeerKey = (NodeId, String);
/// The shortest interval sorts first.
type Subject = (Duration, GroupName);

pub(super) struct Probes {
    links: Arc<Links>,
    topology: Arc<dyn Topology>,
    leaders: Arc<LeaderTable>,
    /// Each has a task, which alone removes it.
    peers: Mutex<BTreeMap<PeerKey, Peer>>,
}

#[derive(Default)]
struct Peer {
    /// The number of watches of each subject; never 0.
    watches: BTreeMap<Subject, usize>,
    new_subject: Arc<Notify>,
}

/// Until it is dropped, what the peers know of the leader of one group reaches the [`LeaderTable`].
pub(super) struct Watch<'a> {
    probes: &'a Probes,
    subject: Subject,
    peers: Vec<PeerKey>,
}

impl Probes {
    pub(super) fn new(links: Arc<Links>, topology: Arc<dyn Topology>, leaders: Arc<LeaderTable>) -> Self {
        Self { links, topology, leaders, peers: Mutex::default() }
    }

    pub(super) fn watch<'a>(
        self: &Arc<Self>,
        group: &GroupName,
        members: impl Iterator<Item = &'a MemberView>,
        interval: Duration,
    ) -> Watch<'_> {
        let (subject, mut keys) = ((interval, group.clone()), Vec::new());
        for member in members {
            let key = (member.node, member.peer_address.clone());
            let mut peers = self.peers.lock();
            let is_new = !peers.contains_key(&key);
            let peer = peers.entry(key.clone()).or_default();
            let count = peer.watches.entry(subject.clone()).or_default();
            *count += 1;
            if is_new {
                let task =
                    Arc::clone(self).probe_while_watched(member.clone(), Arc::clone(&peer.new_subject));
                drop(peers);
                tokio::spawn(task);
            } else if *count == 1 {
                peer.new_subject.notify_one();
            }
            keys.push(key);
        }
        Watch { probes: self, subject, peers: keys }
    }

    async fn probe_while_watched(self: Arc<Self>, member: MemberView, new_subject: Arc<Notify>) {
        while let Some((interval, groups)) = self.subjects_of(&member) {
            let began = Instant::now();
            let mut probe = Box::pin(Arc::clone(&self).probe(member.clone(), groups));
            if timeout(LATE_AFTER, &mut probe).await.is_err() {
                tokio::spawn(probe);
            }
            let _ = timeout_at(began + interval, new_subject.notified()).await;
        }
    }

    /// The shortest interval and the watched groups. Removes a peer that has none.
    fn subjects_of(&self, member: &MemberView) -> Option<(Duration, BTreeSet<GroupName>)> {
        let mut peers = self.peers.lock();
        let Entry::Occupied(peer) = peers.entry((member.node, member.peer_address.clone())) else {
            return None;
        };
        let Some((interval, _)) = peer.get().watches.keys().next() else {
            peer.remove();
            return None;
        };
        Some((*interval, peer.get().watches.keys().map(|(_, group)| group.clone()).collect()))
    }

    async fn probe(self: Arc<Self>, member: MemberView, groups: BTreeSet<GroupName>) {
        for told in self.ask(&member).await.into_iter().flat_map(|response| response.leaders) {
            if let Some(group) = groups.get(told.group.as_str()) {
                self.leaders
                    .learn(group, Leadership { term: Term(told.term), leader: told.leader.map(NodeId) });
            }
        }
    }

    /// Omits the groups that have another identity on that node. A node that has only such groups counts as silent.
    pub(super) async fn ask(&self, member: &MemberView) -> Option<LeadersResponse> {
        let mut response = timeout(ANSWERS_WITHIN, self.links.leaders(member)).await.ok()?.ok()?;
        if response.leaders.is_empty() {
            return Some(response);
        }
        response.leaders.retain(|told| {
            let own = GroupName::parse(&told.group).ok().and_then(|group| self.topology.identity(&group));
            !GroupIdentity::are_different(told.identity, own)
        });
        let shares_a_group = self.topology.cluster().is_none_or(|cluster| {
            response.leaders.iter().any(|told| cluster.groups.contains_key(told.group.as_str()))
        });
        if !shares_a_group {
            self.links.distrust(member, Lane::Consume);
        }
        (!response.leaders.is_empty()).then_some(response)
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        let mut peers = self.probes.peers.lock();
        for key in &self.peers {
            if let Some(peer) = peers.get_mut(key)
                && let Some(count) = peer.watches.get_mut(&self.subject)
            {
                *count -= 1;
                if *count == 0 {
                    peer.watches.remove(&self.subject);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
