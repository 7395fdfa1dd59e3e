//! Nodes that are added to a broker group and removed, on its leader.
//!
//! A change is one entry: the new roster. Raft's leader, whoever that is and becomes, then lets the node learn
//! the log and vote, or takes it out (`raft-store`, `group::joining`).
//!
//! | Found | Answer |
//! |---|---|
//! | another node is on its way in or out | refused, unless a node without a vote is removed: that calls an addition off |
//! | a member has no vote and is silent, as a lost machine after a recovery | it does not hold up an addition |
//! | no majority of the voters that there would be answers | refused |
//! | the last member, or one more than [`GROUP_MEMBERS_MAX`] | refused |
//! | another change was proposed at the same time | the later one is refused by apply |

use std::collections::BTreeSet;

use ledgermq_broker_config::{GROUP_MEMBERS_MAX, NodeEntry};
use ledgermq_edge::request::{Code, Refused};
use ledgermq_state::{Roster, RosterNode, Typed};

use super::HostedGroup;
use crate::kernel::errors::Ended;
use crate::kernel::levels::check_roster_level;

#[derive(Debug, Clone)]
pub enum Change {
    Add(RosterNode),
    Remove(u64),
}

/// A group as its leader finds it.
#[derive(Debug)]
pub struct Members {
    /// That of the configuration, with version 0, where the log has none.
    pub roster: Roster,
    pub voters: BTreeSet<u64>,
    /// Members that do not answer.
    pub silent: BTreeSet<u64>,
}

impl Members {
    pub fn listed(&self) -> BTreeSet<u64> {
        self.roster.nodes.iter().map(|node| node.id).collect()
    }

    /// The roster after the change, or why it is not safe now.
    pub fn after(&self, change: Change) -> Result<Roster, String> {
        let mut nodes = self.roster.nodes.clone();
        let (node, changes_voters) = match &change {
            Change::Add(node) => (node.id, true),
            Change::Remove(node) => (*node, self.voters.contains(node)),
        };
        let is_addition = matches!(change, Change::Add(_));
        let is_absent = |id: &u64| is_addition && self.silent.contains(id) && !self.voters.contains(id);
        nodes.retain(|listed| listed.id != node);
        if let Change::Add(added) = change {
            nodes.push(added);
        }
        nodes.sort_by_key(|listed| listed.id);
        if !(1..=GROUP_MEMBERS_MAX).contains(&nodes.len()) {
            return Err(format!(
                "it would have {} members, and may have 1 to {GROUP_MEMBERS_MAX}",
                nodes.len()
            ));
        }
        let listed = self.listed();
        if let Some(other) = self.voters.difference(&listed).find(|other| **other != node) {
            return Err(format!(
                "the removal of node {other} is still in progress; wait until it has finished"
            ));
        }
        if changes_voters {
            if let Some(other) =
                listed.difference(&self.voters).find(|other| **other != node && !is_absent(other))
            {
                return Err(format!(
                    "node {other} is not a voter yet; wait until it has caught up, or remove it"
                ));
            }
            let voters: Vec<u64> = nodes.iter().map(|listed| listed.id).filter(|id| !is_absent(id)).collect();
            let silent: Vec<_> = voters.iter().filter(|voter| self.silent.contains(voter)).collect();
            if silent.len() * 2 >= voters.len() {
                return Err(format!(
                    "it would need a majority of {voters:?}, and {silent:?} are not responding; start or \
                     replace them first"
                ));
            }
        }
        Ok(Roster { version: self.roster.version + 1, nodes })
    }
}

/// Of the nodes of a configuration.
pub fn of_nodes<'a>(version: u64, nodes: impl Iterator<Item = &'a NodeEntry>) -> Roster {
    let listed = |NodeEntry { id, peer, client, remoting, .. }| RosterNode { id, peer, client, remoting };
    let mut nodes: Vec<RosterNode> = nodes.cloned().map(listed).collect();
    nodes.sort_by_key(|node| node.id);
    Roster { version, nodes }
}

/// Committed and applied here on `Ok`.
pub async fn set(hosted: &HostedGroup, roster: Roster) -> Result<(), Ended> {
    check_level(hosted)?;
    // A node with a larger disk is a way out of a full one.
    match hosted.kernel.propose_on_full_disk(Typed::SetRoster(roster).encode(hosted.kernel.now())).await?? {
        true => Ok(()),
        false => {
            let why = format!("the members of {} were changed concurrently; retry", hosted.kernel.name);
            Err(Refused::new(Code::PreconditionFailed, why).into())
        }
    }
}

pub fn check_level(hosted: &HostedGroup) -> Result<(), Refused> {
    check_roster_level(&hosted.kernel)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64) -> RosterNode {
        RosterNode { id, ..RosterNode::default() }
    }

    fn after(listed: &[u64], voters: &[u64], silent: &[u64], change: Change) -> Result<Vec<u64>, String> {
        let members = Members {
            roster: Roster { version: 0, nodes: listed.iter().copied().map(node).collect() },
            voters: voters.iter().copied().collect(),
            silent: silent.iter().copied().collect(),
        };
        members.after(change).map(|roster| roster.nodes.iter().map(|node| node.id).collect())
    }

    #[test]
    fn a_dead_node_can_be_replaced_and_a_change_can_be_called_off() {
        let three = [1, 2, 3];
        assert_eq!(after(&three, &three, &[3], Change::Add(node(4))).unwrap(), [1, 2, 3, 4]);
        assert_eq!(after(&three, &three, &[3], Change::Remove(3)).unwrap(), [1, 2]);
        assert_eq!(after(&[1, 2, 3, 4], &three, &[4], Change::Remove(4)).unwrap(), three);
        assert_eq!(after(&three, &[1], &[2, 3], Change::Add(node(4))).unwrap(), [1, 2, 3, 4]);
        assert_eq!(after(&[1, 2], &three, &[], Change::Add(node(3))).unwrap(), three);
    }

    #[test]
    fn what_could_stop_the_group_is_refused_with_the_reason() {
        let (three, nine) = ([1, 2, 3], [1, 2, 3, 4, 5, 6, 7, 8, 9]);
        for (refused, reason) in [
            (after(&three, &three, &[3], Change::Remove(2)), "[3] are not responding"),
            (after(&[1, 2, 3, 4], &three, &[], Change::Remove(1)), "node 4 is not a voter yet"),
            (after(&[1, 2, 3, 4], &three, &[], Change::Add(node(5))), "node 4 is not a voter yet"),
            (after(&[1, 2], &three, &[], Change::Remove(2)), "the removal of node 3 is still in progress"),
            (after(&[1], &[1], &[], Change::Remove(1)), "would have 0 members"),
            (after(&nine, &nine, &[], Change::Add(node(10))), "would have 10 members"),
        ] {
            assert!(refused.as_ref().is_err_and(|why| why.contains(reason)), "{refused:?}");
        }
    }
}
