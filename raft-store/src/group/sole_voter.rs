//! Guards a replica that could serve without any other node (ADR 0077).
//!
//! A log that names one voter may come from a snapshot of the time before the group grew. Such a replica leads only
//! after every peer that its owner names has responded without a newer log. If it leads because it knew of no peer,
//! the first contradiction stops it:
//!
//! | Evidence | Cause | Result |
//! |---|---|---|
//! | its log never had another member, and a peer addresses its replica id | it was rolled back | set aside |
//! | it has just bootstrapped alone, and an older group addresses a previous replica of its node | it lost its disk | set aside |
//! | any other leader, or a peer with a newer membership | unknown | closed until the operator decides |

use std::time::Duration;

use ledgermq_proto::raft::GroupIdentity;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;

use super::joining::{Answer, Joining, Round};
use super::lineage;
use crate::machine::EntryId;
use crate::raft::history::History;
use crate::raft::history::compare::prefix_at;
use crate::raft::server::{GroupPort, Raft};
use crate::raft::vocabulary::Vote;
use crate::store::LogStore;

/// A group that is older than this may be in use, so only the operator can discard it.
const ACCIDENTAL_BOOTSTRAP_AGE_MAX: Duration = Duration::from_secs(60);

/// The place of a replica in its newest membership.
#[derive(Clone, Copy)]
pub(crate) struct Seat {
    pub(crate) is_sole_voter: bool,
    /// The entry of the membership; 0 if it has not changed since the bootstrap.
    pub(crate) members_index: Option<u64>,
    pub(crate) leads: bool,
}

impl Seat {
    pub(crate) fn of(raft: &Raft) -> Self {
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let stored = &metrics.membership_config;
        let voters = || stored.membership().get_joint_config().iter().flatten();
        Self {
            is_sole_voter: voters().next().is_some() && voters().all(|voter| voter == raft.node_id()),
            members_index: stored.log_id().as_ref().map(|id| id.index),
            leads: metrics.state == ServerState::Leader,
        }
    }

    /// The log names no other replica, so a peer that knows this one has a later part of the history.
    pub(super) fn was_always_alone(self) -> bool {
        self.is_sole_voter && self.members_index == Some(0)
    }
}

impl Joining {
    /// Returns why this replica, the only voter of its log, must not lead yet.
    pub(super) fn obstacle_to_leading_alone(&self, round: &Round, seat: Seat) -> Option<String> {
        let (last, term) = (self.store.last_id(), lineage::term_of(&self.store));
        // A longer log is no evidence: a learner may have entries that this replica sent and never synced. A peer
        // that votes in a newer membership can be elected itself.
        let is_ahead = |of: &Answer| {
            of.committed > last
                || of.last.is_some_and(|last| last.term > term)
                || of.members_index > seat.members_index
        };
        let ahead = round.answers.iter().find(|(_, answer)| !self.is_foreign(answer) && is_ahead(answer));
        if let Some((peer, _)) = ahead {
            return Some(format!(
                "this replica is the only voter of its log, but node {} has a newer log, as after a disk is \
                 restored from a snapshot; waiting for a leader. Start the other members; if no leader is \
                 elected, stop them and run `ledgermq recover` on the node with the newest log",
                peer.node
            ));
        }
        let mut silent = self.peers.links.members();
        if seat.was_always_alone() {
            // This log has removed nobody, so a configured node that its roster lacks may have been added since.
            let configured = &self.bootstrap.options.configured;
            silent.retain(|peer| configured.iter().all(|other| other.node != peer.node));
            silent.extend_from_slice(configured);
        }
        silent.retain(|peer| {
            peer.node != self.peers.own.node
                && !round.has_response_of(peer.node)
                && !self.history.identity.founding_members.contains(&peer.node)
        });
        let names: Vec<_> =
            silent.iter().map(|peer| format!("node {} at {}", peer.node, peer.peer_addr)).collect();
        (!names.is_empty()).then(|| {
            format!(
                "this replica is the only voter of its log, and waits for {} to confirm that there is no newer \
                 log. Start them; if they are gone for good, stop this node and run `ledgermq recover --members {}`",
                names.join(" and "),
                self.peers.own.node
            )
        })
    }

    /// Stops a sole voter that leads although a peer has committed a newer membership. Returns whether it did.
    pub(super) async fn stop_if_outgrown(&self, round: &Round) -> bool {
        // The published metrics may lag behind a membership that this leader has already replicated.
        let logged = self.raft.with_raft_state(|state| *state.membership_state.effective().log_id()).await;
        let (Ok(Some(logged)), seat) = (logged, Seat::of(&self.raft)) else { return false };
        let own_id = self.history.identity.get().map(|own| own.id).filter(|id| *id != 0);
        let is_newer = |of: &Answer| {
            of.identity.is_some_and(|theirs| Some(theirs.id) == own_id)
                && !self.is_foreign(of)
                && of.members_index > Some(logged.index)
                && of.committed.map(|id| id.index.get()) >= of.members_index
        };
        let newer = round.answers.iter().find(|(_, answer)| is_newer(answer));
        let Some((peer, _)) = newer.filter(|_| seat.is_sole_voter && seat.leads) else { return false };
        stop_contradicted(&self.history, &self.store, seat, peer.node.get()).await;
        true
    }
}

impl GroupPort {
    /// A candidate has addressed this replica.
    pub(crate) async fn note_candidate(&self, candidate: u64) {
        let seat = Seat::of(&self.raft);
        // Otherwise it may be a member that has not heard of its removal.
        if seat.leads && seat.was_always_alone() {
            stop_contradicted(&self.history, &self.store, seat, candidate).await;
        }
    }

    /// A leader that has committed `committed` has addressed this replica.
    pub(crate) async fn note_leader(&self, vote: &Vote, committed: Option<EntryId>) {
        let seat = Seat::of(&self.raft);
        if !(seat.leads && seat.is_sole_voter) {
            return;
        }
        // A delayed message of a predecessor has an earlier term, and names an entry of this log.
        let is_earlier = vote.leader_id.term < lineage::term_of(&self.store).get();
        if seat.was_always_alone() || !is_earlier || self.lacks(committed).await {
            stop_contradicted(&self.history, &self.store, seat, vote.leader_id.voted_for).await;
        }
    }

    async fn lacks(&self, entry: Option<EntryId>) -> bool {
        let Some(entry) = entry else { return false };
        let own = self.store.beside(move |store| prefix_at(store, entry.index)).await;
        own.is_ok_and(|own| own.is_none_or(|own| own.id != entry)) && entry.index >= self.store.oldest_index()
    }

    /// A leader has addressed another replica of this node, which may have bootstrapped a second group.
    pub(crate) async fn note_leader_of_other_replica(&self, leader: u64, sender: Option<GroupIdentity>) {
        let (seat, own) = (Seat::of(&self.raft), self.history.identity.get().unwrap_or_default());
        let is_outsider = self.admission.membership().get_node(&leader).is_none();
        let is_older = sender.is_none_or(|sender| sender.created_ms <= own.created_ms);
        let has_bootstrapped = seat.members_index == Some(0) && self.is_voter();
        if !(has_bootstrapped && is_outsider && is_older && self.history.takes_part()) {
            return;
        }
        let cause = format!(
            "node {leader} leads a group of the same name that has this node as a member and does not have this \
             log, as after this node lost its disk while groups.members in its configuration lacked the other members"
        );
        let is_fresh = self.was_blank_at.is_some_and(|at| at.elapsed() < ACCIDENTAL_BOOTSTRAP_AGE_MAX);
        if seat.is_sole_voter && is_fresh {
            lineage::set_aside(&self.history, &self.store, &cause, None).await;
        } else {
            self.history.stop_contested(cause).await;
        }
    }
}

async fn stop_contradicted(history: &History, store: &LogStore, seat: Seat, peer: u64) {
    if !history.takes_part() {
        return;
    }
    let cause = format!(
        "this replica led as the only voter, but node {peer} has a history of the group with other voters, as after \
         a disk is restored from a snapshot"
    );
    if seat.was_always_alone() {
        lineage::set_aside(history, store, &cause, None).await;
    } else {
        history.stop_contested(cause).await;
    }
}
