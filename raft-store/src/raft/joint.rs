//! Makes every change of voters by joint consensus.
//!
//! openraft would add or remove one voter in a single entry. But readiness and the checks of a replica's history take
//! a uniform membership, even an uncommitted one, as proof that the former voters have committed the change.

use std::fmt;

use openraft::ChangeMembers;
use openraft::errors::{ClientWriteError, MembershipError, RaftError};
use openraft::membership::{RaftMembership, RaftMembershipEdit};

use super::server::Raft;
use super::vocabulary::{Consensus, Membership, Node};

type Change = ChangeMembers<u64, Node>;

/// One step of a change: into the joint membership, or out of it.
#[derive(Debug)]
pub(crate) struct JointEdit(Change);

impl fmt::Display for JointEdit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl RaftMembershipEdit<Membership> for JointEdit {
    type Error = <Change as RaftMembershipEdit<Membership>>::Error;

    fn apply(
        self,
        current: &Membership,
        retain: bool,
    ) -> Result<Membership, MembershipError<u64, Self::Error>> {
        let target = self.0.apply(current, retain)?;
        let is_direct =
            target.get_joint_config().iter().all(|voters| current.get_joint_config().contains(voters));
        Ok(if is_direct { target } else { current.joint_with(&target) })
    }
}

/// Commits both steps. A voter that is removed does not stay as a learner.
pub(crate) async fn change_members(
    raft: &Raft,
    change: Change,
) -> Result<(), RaftError<Consensus, ClientWriteError<Consensus>>> {
    let first = raft.change_membership(JointEdit(change), false).await?;
    if first.membership.is_some_and(|membership| membership.get_joint_config().len() > 1) {
        raft.change_membership(JointEdit(Change::AddVoterIds([].into())), false).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_voter_is_added_and_removed_in_two_steps() {
        let of = |sets: &[&[u64]], learners: &[u64]| {
            let sets = sets.iter().map(|voters| voters.iter().copied().collect()).collect();
            Membership::new_with_defaults(sets, learners.iter().copied())
        };
        let mut membership = of(&[&[1, 2]], &[3]);
        for (change, expected) in [
            (Change::AddVoterIds([3].into()), of(&[&[1, 2], &[1, 2, 3]], &[])),
            (Change::AddVoterIds([].into()), of(&[&[1, 2, 3]], &[])),
            (Change::RemoveVoters([2].into()), of(&[&[1, 2, 3], &[1, 3]], &[])),
            (Change::AddVoterIds([].into()), of(&[&[1, 3]], &[])),
        ] {
            membership = JointEdit(change).apply(&membership, false).unwrap();
            assert_eq!(membership, expected);
        }
    }
}
