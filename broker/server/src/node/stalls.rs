//! Finds Raft indexes that are behind and do not advance, however few entries they lack.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::{GroupName, LogIndex, NodeId};
use ledgermq_raft_store::GroupStatus;
use parking_lot::Mutex;

use super::Node;

/// As in the alert rules.
const STALLED_AFTER_S: u64 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Index {
    /// The leader's commit index, against the end of its log.
    Commit,
    /// This replica's applied index, against the leader's commit index.
    Applied,
    /// The index that a peer has acknowledged to the leader, against the end of the leader's log.
    Peer(NodeId),
}

/// The position of an index that is behind, and for how many seconds it has been there.
type Wait = Option<(Option<LogIndex>, u64)>;

#[derive(Default)]
pub struct Stalls(Mutex<BTreeMap<(GroupName, Index), Wait>>);

impl Stalls {
    /// For how many seconds each index has been behind without advancing.
    pub fn seconds(&self) -> Vec<(GroupName, Index, u64)> {
        let waits = self.0.lock();
        waits
            .iter()
            .map(|((group, index), wait)| (group.clone(), *index, wait.map_or(0, |(_, seconds)| seconds)))
            .collect()
    }

    pub fn stalled(&self) -> impl Iterator<Item = (GroupName, Index, u64)> {
        self.seconds().into_iter().filter(|(.., seconds)| *seconds >= STALLED_AFTER_S)
    }

    /// Counts samples instead of time, so that a pause of this process blames nobody.
    fn sample(&self, statuses: Vec<(GroupName, GroupStatus)>) {
        let mut waits = self.0.lock();
        let before = std::mem::take(&mut *waits);
        for (group, status) in statuses {
            let mut indexes =
                vec![(Index::Applied, status.applied, status.committed.max(status.leader_committed))];
            if status.is_leader {
                indexes.push((Index::Commit, status.committed, status.last));
                indexes.extend(
                    status.peers.iter().map(|peer| (Index::Peer(peer.node), peer.matched, status.last)),
                );
            }
            for (index, at, goal) in indexes {
                let key = (group.clone(), index);
                let waited = before.get(&key).copied().flatten().filter(|(was_at, _)| *was_at == at);
                waits.insert(key, (at < goal).then(|| (at, waited.map_or(0, |(_, seconds)| seconds + 1))));
            }
        }
    }
}

pub(crate) async fn watch(node: Arc<Node>) {
    loop {
        node.stalls().sample(
            node.hosted_groups().map(|hosted| (hosted.name().clone(), hosted.group().status())).collect(),
        );
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_is_idle_or_advances_is_not_stalled() {
        for (start, step, is_stalled) in [(100, 0, false), (0, 1, false), (99, 0, true)] {
            let stalls = Stalls::default();
            for second in 0..=STALLED_AFTER_S {
                assert_eq!(stalls.stalled().count(), 0);
                let (applied, leader_committed) =
                    (Some(LogIndex(start + step * second)), Some(LogIndex(100)));
                let status = GroupStatus { applied, leader_committed, ..GroupStatus::default() };
                stalls.sample(vec![(GroupName::parse("g").unwrap(), status)]);
            }
            assert_eq!(stalls.stalled().count(), usize::from(is_stalled));
        }
    }
}
