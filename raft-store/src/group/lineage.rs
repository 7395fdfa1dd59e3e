//! Decides which log stays when two replicas have different histories (ADR 0077).
//!
//! A replica that has just started, or hears from no leader, tells its peers its group identity and the committed
//! prefix of its log. A leader compares them with its own, and admits nobody whose history differs.
//!
//! | A peer responds | The replica |
//! |---|---|
//! | for a group that supersedes its own and lists this node | sets its log aside: `recover` or `restore` has replaced the group |
//! | for any other group | ignores that peer, and reports it |
//! | as a leader that lacks the prefix, and a quorum of the replica's committed membership follows that leader | sets its log aside: the group has lost those entries |
//! | likewise, without that quorum | keeps its log, stays out and is not ready |
//!
//! [`sole_voter`](super::sole_voter) has the rules for a replica that is its own quorum.

use std::io;
use std::time::Duration;

use ledgermq_common::{LogIndex, NodeId, Term};
use ledgermq_proto::raft::GroupIdentity;
use openraft::ReadPolicy;
use tokio::time::timeout;

use super::Member;
use super::joining::{Admission, Answer, Joining, Question, Standing};
use super::shared_prefix;
use super::sole_voter::Seat;
use crate::epoch;
use crate::raft::history::History;
use crate::raft::history::compare::{self, Comparison};
use crate::raft::history::markers::{DIVERGED, Markers};
use crate::store::LogStore;

/// A leader waits this long for its quorum to confirm it; with a round trip, less than the caller waits.
const CONFIRM_WITHIN: Duration = Duration::from_millis(1_600);
/// The search for the first entry that differs delays the stop at most this long.
const SEARCH_WITHIN: Duration = Duration::from_secs(3);

pub(crate) fn term_of(store: &LogStore) -> Term {
    Term(store.read_vote().map_or(0, |vote| vote.term))
}

/// A peer of an older release reports only its term.
fn identity_of_peer(reported: Option<GroupIdentity>, term: Term) -> Option<GroupIdentity> {
    reported
        .or((term > Term(0)).then(|| GroupIdentity { epoch: epoch::of(term), ..GroupIdentity::default() }))
}

impl Admission {
    /// Returns `None` if nothing speaks against admitting the caller, and otherwise the response to it.
    pub(super) async fn compare_history(
        &self,
        question: &Question,
        own: Option<GroupIdentity>,
    ) -> Option<Standing> {
        let logged = self.membership().get_node(&question.node.get()).map(|node| node.replica);
        let is_known = logged == Some(question.replica);
        if GroupIdentity::are_different(own, identity_of_peer(question.identity, question.term)) {
            return Some(Standing::Diverged { is_known: false });
        }
        let prefix = question.prefix?;
        let compared = async || self.store.beside(move |store| compare::compare(store, prefix)).await.ok();
        let mut comparison = compared().await;
        if comparison == Some(Comparison::Lacks) {
            // A deposed leader may lack what its successor committed.
            let confirmed =
                timeout(CONFIRM_WITHIN, self.raft.ensure_linearizable(ReadPolicy::ReadIndex)).await;
            comparison = if matches!(confirmed, Ok(Ok(_))) { compared().await } else { None };
        }
        match comparison {
            None => Some(Standing::Follows),
            Some(Comparison::Lacks) => Some(Standing::Diverged { is_known }),
            Some(Comparison::Holds) if question.only_compares => Some(Standing::HoldsPrefix),
            Some(Comparison::Holds | Comparison::Released) => None,
        }
    }
}

/// What the responses to a round of questions say about the local log.
pub(super) enum Finding {
    Nothing,
    /// A leader does not admit it, for this reason.
    Rejected(String),
    Stopped,
}

impl Joining {
    pub(super) fn is_foreign(&self, answer: &Answer) -> bool {
        GroupIdentity::are_different(
            self.history.identity.get(),
            identity_of_peer(answer.identity, answer.term),
        )
    }

    fn is_superseded_by(&self, answer: &Answer) -> bool {
        let both = identity_of_peer(answer.identity, answer.term).zip(self.history.identity.get());
        // An older release does not say whom it lists.
        (answer.lists_caller || answer.identity.is_none())
            && !self.store.is_blank()
            && both.is_some_and(|(theirs, own)| theirs.supersedes(&own))
    }

    pub(super) async fn check_lineage(&self, answers: &[(Member, Answer)]) -> Finding {
        let rejects = |answer: &Answer| matches!(answer.standing, Standing::Diverged { .. });
        // Only a leader compares logs, so it is preferred.
        let successors = answers.iter().filter(|(_, answer)| self.is_superseded_by(answer));
        if let Some((Member { node, .. }, answer)) = successors.max_by_key(|(_, answer)| rejects(answer)) {
            let cause = format!(
                "node {node} belongs to a group that `ledgermq recover` or `restore` made in place of this one"
            );
            return self.yield_to(*node, answer.term, &cause).await;
        }
        let (membership, mut finding) = (self.membership(), Finding::Nothing);
        for (Member { node, peer_addr }, answer) in answers.iter().filter(|(_, of)| !self.is_foreign(of)) {
            if !rejects(answer) {
                if membership.get_node(&node.get()).is_some_and(|known| known.replica == answer.replica) {
                    self.history.peer_committed(*node, answer.committed);
                }
                continue;
            }
            let cause = format!(
                "leader {node} at {peer_addr} lacks committed entries of this log, as after disks are restored \
                 from snapshots"
            );
            if self.quorum_follows(*node, answer, answers).await {
                return self.yield_to(*node, answer.term, &cause).await;
            }
            finding = Finding::Rejected(format!(
                "{cause}. No quorum of this log's voters follows that leader, so the log is kept. Start the other \
                 members; if this persists, stop the nodes whose data is wrong, save their messages with `ledgermq \
                 export`, and start them on empty data directories"
            ));
        }
        finding
    }

    /// Whether a quorum of this replica's committed membership has committed entries of `leader`.
    async fn quorum_follows(&self, leader: NodeId, led: &Answer, answers: &[(Member, Answer)]) -> bool {
        if Seat::of(&self.raft).was_always_alone() {
            return led.standing == Standing::Diverged { is_known: true };
        }
        let committed =
            self.raft.with_raft_state(|state| state.membership_state.committed().membership().clone());
        let Ok(membership) = committed.await else { return false };
        let follows = |voter: &&u64| {
            answers.iter().any(|(peer, answer)| {
                peer.node.get() == **voter
                    && membership.get_node(voter).is_some_and(|known| known.replica == answer.replica)
                    && answer.committed.is_some_and(|committed| committed.term == led.term)
                    && (answer.leader == Some(leader) || answer.identity.is_none())
            })
        };
        let sets = membership.get_joint_config();
        !sets.is_empty() && sets.iter().all(|voters| 2 * voters.iter().filter(follows).count() > voters.len())
    }

    /// Describes the members whose replicas belong to another group.
    pub(super) fn foreign_members(&self, answers: &[(Member, Answer)]) -> Option<String> {
        let (own, members) = (self.history.identity.get()?, self.peers.links.members());
        let foreign =
            answers.iter().filter(|(peer, _)| members.contains(peer)).filter_map(|(peer, answer)| {
                let theirs =
                    identity_of_peer(answer.identity, answer.term).filter(|it| it.differs_from(&own))?;
                Some(format!("node {} at {} has the group identity {theirs}", peer.node, peer.peer_addr))
            });
        let foreign: Vec<String> = foreign.collect();
        (!foreign.is_empty()).then(|| {
            format!(
                "{}, and this replica has {own}: they come from different bootstraps, restores or recoveries, and \
                 exchange no data. Correct the addresses, or stop the nodes whose data is wrong, save their \
                 messages with `ledgermq export`, and start them on empty data directories",
                foreign.join(", ")
            )
        })
    }

    async fn yield_to(&self, peer: NodeId, term: Term, cause: &str) -> Finding {
        self.history.set_takes_part(false);
        let shared =
            timeout(SEARCH_WITHIN, shared_prefix::search(&self.peers, &self.store, peer, term)).await;
        let first = shared.ok().and_then(Result::ok).flatten().map(|shared| shared.id.index.next());
        set_aside(&self.history, &self.store, cause, first).await;
        Finding::Stopped
    }
}

/// Stops the replica, so that its owner rejoins without the entries that the group lacks.
pub(super) async fn set_aside(
    history: &History,
    store: &LogStore,
    cause: &str,
    first_lacking: Option<LogIndex>,
) {
    let tail = first_lacking.map(|first| describe_tail(store, first));
    let tail = tail.as_deref().unwrap_or("Some of its entries may exist only here");
    history.stop_diverged(format!("{cause}. {tail}")).await;
}

pub(super) fn describe_tail(store: &LogStore, first: LogIndex) -> String {
    let last = store.last_id().map_or(LogIndex(0), |last| last.index);
    match first > last {
        true => "The group has every entry of this log".to_owned(),
        false => format!(
            "Entries {first} to {last} may exist only here; `ledgermq export --dir DIRECTORY --from-index \
             {first} --to FILE` exports their messages"
        ),
    }
}

/// Replaces the last sentence of the marker, which may have been written without a leader to compare with. Blocks.
pub(super) fn record_tail(markers: &Markers, tail: &str) -> io::Result<()> {
    let reason = markers.diverged()?.unwrap_or_default();
    let cause = reason.rsplit_once(". ").map_or(reason.as_str(), |(cause, _)| cause);
    markers.write(DIVERGED, &format!("{cause}. {tail}"))
}
