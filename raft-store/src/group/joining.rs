//! How a replica becomes a voter: at the first start, after its directory was lost, and after it was
//! taken out.
//!
//! A group knows its members by node id *and* replica id ([`ReplicaId`]). A node whose directory is
//! gone comes back under its node id as another replica: it has forgotten what it voted and what it
//! acknowledged, so it must not count as the one it was, or an acknowledged entry that a majority had
//! is held by a minority from then on. It is taken out, receives the log, and is let in again.
//!
//! Every replica asks all its peers when it starts, so that `lineage` can compare their histories. One that
//! does not find itself among the voters asks again and again:
//!
//! | The peers answer | Done by the asker |
//! |---|---|
//! | all are blank, the asker too, and it has the lowest node id | it writes the first entry of the log, with the replica ids it was told, if it may (`bootstrap`) |
//! | all are blank, the asker has a higher id | it waits to be written to |
//! | some are blank and some do not answer | it waits: the silent one may hold the log of a group that lost its other directories |
//! | one leads | what the leader says is told in the log; the leader does the next step |
//!
//! What a leader does when it is asked, one step per call, each an entry of the log:
//!
//! | The membership says of the asker's node | Step |
//! |---|---|
//! | a change was left half-way (two sets of voters) | it is finished |
//! | a voter, of another replica id | that replica is taken out, unless it answers at the node's address |
//! | a learner, of another replica id | likewise |
//! | nothing | added as a learner: it is sent snapshot and log |
//! | a learner of this replica id, behind | none; it is told how far |
//! | a learner of this replica id, level | it becomes a voter |
//! | a voter of this replica id | none |
//!
//! Nothing here is remembered but in the log, so whoever fails in between, asker or leader, it goes on
//! with the next question. A change that was left half-way is finished by the next leader without one
//! ([`Admission::finish_changes`]): the replica that is on its way out may be gone for good, and with two sets
//! of voters the loss of one that is in both can be more than the group survives.
//!
//! # Who may be a member
//!
//! Those on the roster ([`StateMachine::roster`]), and until there is one those of the configuration. A leader
//! takes out whoever is not on the roster, one at a time and only while a majority of the voters that are left
//! answers. If it is not on it itself, it gives its place to a voter that is.
//!
//! # Why an id may come back
//!
//! The old replica is out when the entry that takes it out is committed: a majority of the voters
//! without it holds that entry, in a term no lower than any in which the old replica voted and somebody
//! won. Whoever still goes by the old membership addresses the old replica, and the new one refuses
//! what is not addressed to it (`raft::server`), so its votes and acknowledgements count only where the
//! entry that let it in is known, and that one is proposed only after it has the log.
//!
//! | Failure | Consequence |
//! |---|---|
//! | more directories are lost at once than the group can do without | nobody leads; nothing is acknowledged, and the blank ones do not begin anew while one that is not blank may come back |
//! | all directories are lost | a new, empty group, unless automatic bootstrap is off |
//! | a member does not come up at the very first start | the group waits for it |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use ledgermq_common::NodeId;
use ledgermq_proto::raft::GroupIdentity;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::bootstrap::Bootstrap;
use super::errors::ChangeMembersError;
pub(crate) use super::join_messages::{Answer, Question, Standing};
use super::lineage::{self, Finding};
use super::sole_voter::Seat;
use super::{Leadership, Member, status};
use crate::machine::StateMachine;
use crate::raft::history::History;
use crate::raft::joint::change_members;
use crate::raft::links::Links;
use crate::raft::server::Raft;
use crate::raft::vocabulary::{Membership, Node, Runtime};
use crate::raft::wire::Address;
use crate::snapshot::{IncompleteCopy, check_log_start};
use crate::store::{LogStore, ReplicaId};

/// Between two rounds of questions.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// Between two rounds of a leader.
const LEADER_ASKS_EVERY: Duration = Duration::from_secs(1);
/// Between two looks at whether there is something to ask.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A voter to which no leader has spoken for so long may have been taken out without having heard of it: a
/// leader writes to members alone.
const LEADERLESS: Duration = Duration::from_secs(1);
/// Less than an asker waits, because a leader asks back.
const ASKED_BACK_WITHIN: Duration = Duration::from_millis(900);
/// Covers a new TLS connection, four round trips, at 300 ms each.
const ANSWER_WITHIN: Duration = Duration::from_millis(2_000);
/// Who is waited for at the first start is told so often.
const TELL_EVERY: Duration = Duration::from_secs(5);
/// A step that takes longer goes on without being waited for.
const STEP_WITHIN: Duration = Duration::from_millis(400);
/// A learner that lacks so few entries becomes a voter: what it lacks is on its way.
const LEVEL_ENTRIES: u64 = 1_000;

/// The side that is asked.
pub(crate) struct Admission {
    pub(crate) raft: Raft,
    pub(crate) store: LogStore,
    pub(crate) links: Arc<Links>,
    pub(crate) own: Address,
    pub(crate) machine: Arc<dyn StateMachine>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) seed: u64,
    /// One change at a time; held by the change itself, which nobody waits for to the end.
    pub(crate) changing: Arc<Mutex<()>>,
}

/// The next thing to be done for a replica.
enum Step {
    Finish,
    TakeOut,
    Learn,
    Promote,
    CatchUp { lag_entries: u64 },
    None,
}

impl Admission {
    pub(crate) async fn admit(&self, question: &Question, own: Option<GroupIdentity>) -> Standing {
        let Question { node, replica, .. } = *question;
        if self.store.is_blank() {
            return Standing::Blank(self.store.replica());
        }
        if self.leads().is_err() {
            return Standing::Follows;
        }
        if let Some(standing) = self.compare_history(question, own).await {
            return standing;
        }
        if question.only_compares {
            return Standing::Follows;
        }
        let members = self.machine.roster().unwrap_or_else(|| self.links.members());
        let Some(member) = members.iter().find(|member| member.node == node) else {
            return joining(
                format!("node {node} is not a member; add it with `ledgermq admin cluster add-node`"),
                false,
            );
        };
        if node == self.own.node {
            let own = self.own.replica;
            return joining(
                format!("replica {own} of this node is running at {} and is the leader", member.peer_addr),
                false,
            );
        }
        let step = self.next_step(node, replica);
        if matches!(step, Step::TakeOut)
            && let Some(other) = self.runs_another(node, replica).await
        {
            return joining(
                format!("replica {other} of this node is running at {}", member.peer_addr),
                false,
            );
        }
        let is_known = matches!(step, Step::Learn | Step::Promote);
        let (change, doing) = match step {
            Step::None => return Standing::Voter,
            Step::CatchUp { lag_entries } => {
                return joining(format!("catching up as a learner, {lag_entries} entries behind"), true);
            }
            Step::Finish => {
                (ChangeMembers::AddVoterIds(Default::default()), "completing a membership change")
            }
            Step::TakeOut => (self.taking_out(node), "removing the previous replica of this node"),
            Step::Learn => {
                let learner = Node { addr: member.peer_addr.clone(), replica };
                (ChangeMembers::AddNodes(BTreeMap::from([(node.get(), learner)])), "becoming a learner")
            }
            Step::Promote => (ChangeMembers::AddVoterIds([node.get()].into()), "becoming a voter"),
        };
        match timeout(STEP_WITHIN, self.change(change)).await {
            Ok(Err(error)) => joining(format!("{doing}: {error}"), false),
            Err(_) => joining(format!("{doing}; still in progress"), false),
            Ok(Ok(())) => {
                tracing::info!(%node, %replica, doing, "a replica is joining the group");
                joining(doing.to_owned(), is_known)
            }
        }
    }

    /// Takes the second step of a change of voters whose leader failed after the first, and takes out those
    /// that are not on the roster.
    pub(crate) async fn finish_changes(&self, mut stopping: watch::Receiver<bool>) {
        let mut leadership = self.leadership.clone();
        loop {
            leadership.borrow_and_update();
            if self.leads().is_ok() && self.membership().get_joint_config().len() > 1 {
                match self.change(ChangeMembers::AddVoterIds(Default::default())).await {
                    Ok(()) => tracing::info!(group = %self.own.group, "completed a membership change"),
                    // Its own change is under way, or it leads no more.
                    Err(error) => {
                        tracing::debug!(group = %self.own.group, %error, "failed to complete a membership change")
                    }
                }
            } else if let Err(error) = self.take_out_unlisted().await {
                tracing::debug!(group = %self.own.group, %error, "failed to drop a removed node from the membership; will retry");
            }
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                changed = leadership.changed() => if changed.is_err() { return },
                () = sleep(LOOK_EVERY) => {}
            }
        }
    }

    /// One of them.
    async fn take_out_unlisted(&self) -> Result<(), ChangeMembersError> {
        let Some(roster) = self.leads().ok().and_then(|()| self.machine.roster()) else { return Ok(()) };
        let is_listed = |node: NodeId| roster.iter().any(|member| member.node == node);
        let membership = self.membership();
        let unlisted = membership.nodes().map(|(id, _)| NodeId(*id)).find(|node| !is_listed(*node));
        let Some(node) = unlisted else { return Ok(()) };
        if node != self.own.node {
            self.take_out(node).await?;
            tracing::info!(group = %self.own.group, %node, "dropped a removed node from the membership");
            return Ok(());
        }
        let missing = self.can_do_without(node, &membership).await?;
        let may_lead = |heir: NodeId| is_listed(heir) && !missing.contains(&heir.get());
        let Some(heir) = status::most_caught_up(&self.raft, &self.store, node, may_lead) else {
            return Ok(());
        };
        self.raft.trigger().transfer_leader(heir.get()).await.map_err(|_| ChangeMembersError::Stopped)
    }

    /// Takes a voter out of the group, which goes on without it. Unless its process is down it asks to
    /// come back.
    pub(super) async fn take_out(&self, node: NodeId) -> Result<(), ChangeMembersError> {
        self.leads()?;
        if node == self.own.node {
            return Err(ChangeMembersError::Leads { node });
        }
        let membership = self.membership();
        if membership.get_node(&node.get()).is_none() {
            return Err(ChangeMembersError::NotAMember { node });
        }
        if membership.voter_ids().any(|voter| voter == node.get()) {
            self.can_do_without(node, &membership).await?;
        }
        self.change(self.taking_out(node)).await
    }

    /// A majority of the voters that are left answers, and still has the directory that it votes with. Else
    /// the group would store nothing until they are back, and if one never is, nothing any more: a voter that
    /// was taken out cannot vote itself in again. Answers those that do not answer so.
    async fn can_do_without(
        &self,
        node: NodeId,
        membership: &Membership,
    ) -> Result<Vec<u64>, ChangeMembersError> {
        let left: Vec<u64> = membership.voter_ids().filter(|voter| *voter != node.get()).collect();
        let peers = left.iter().filter(|voter| **voter != self.own.node.get());
        let answers = peers.map(async |voter| {
            let replica = membership.get_node(voter)?.replica;
            (self.runs(NodeId(*voter)).await != Some(replica)).then_some(*voter)
        });
        let missing: Vec<u64> = futures_util::future::join_all(answers).await.into_iter().flatten().collect();
        if left.len() - missing.len() > left.len() / 2 {
            return Ok(missing);
        }
        let reason = format!(
            "without node {node} the group needs a majority of the voters {left:?}, and {missing:?} are \
             not responding as voters; start them first"
        );
        Err(ChangeMembersError::Refused { reason })
    }

    /// It leads, and has applied what earlier leaders acknowledged.
    fn leads(&self) -> Result<(), ChangeMembersError> {
        let now = *self.leadership.borrow();
        match now.leader == Some(self.own.node) && now.is_leader_ready {
            true => Ok(()),
            false => Err(ChangeMembersError::NotLeader { leader: now.leader }),
        }
    }

    /// The replica that answers at the node's address, if it is another one than asks. A process that was
    /// started by mistake somewhere else with this node's id must not push out the one that is in use.
    async fn runs_another(&self, node: NodeId, replica: ReplicaId) -> Option<ReplicaId> {
        self.runs(node).await.filter(|runs| *runs != replica)
    }

    /// The replica that answers at the node's address.
    async fn runs(&self, node: NodeId) -> Option<ReplicaId> {
        let links = self.links.to_configured(node.get())?;
        let question = Question::of_new(self.own).to_wire(self.own, node);
        let answer = timeout(ASKED_BACK_WITHIN, links.control.client().join(question)).await.ok()?.ok()?;
        Some(ReplicaId(answer.into_inner().replica))
    }

    pub(super) fn membership(&self) -> Membership {
        membership_of(&self.raft)
    }

    fn next_step(&self, node: NodeId, replica: ReplicaId) -> Step {
        let membership = self.membership();
        if membership.get_joint_config().len() > 1 {
            return Step::Finish;
        }
        match membership.get_node(&node.get()) {
            None => Step::Learn,
            Some(known) if known.replica != replica => Step::TakeOut,
            Some(_) if is_voter(&membership, node) => Step::None,
            Some(_) => match status::lag_of(&self.raft, &self.store, node) {
                Some(lag_entries) if lag_entries <= LEVEL_ENTRIES => Step::Promote,
                lag => Step::CatchUp {
                    lag_entries: lag.unwrap_or_else(|| self.store.last_id().map_or(0, |id| id.index.get())),
                },
            },
        }
    }

    fn taking_out(&self, node: NodeId) -> ChangeMembers<u64, Node> {
        let ids = [node.get()].into();
        match self.membership().voter_ids().any(|voter| voter == node.get()) {
            true => ChangeMembers::RemoveVoters(ids),
            false => ChangeMembers::RemoveNodes(ids),
        }
    }

    /// Committed on `Ok`. Goes on when the caller is gone: a change of voters has two steps, and whoever
    /// drops it between them leaves two sets of voters.
    async fn change(&self, change: ChangeMembers<u64, Node>) -> Result<(), ChangeMembersError> {
        let Ok(alone) = Arc::clone(&self.changing).try_lock_owned() else {
            return Err(ChangeMembersError::UnderWay);
        };
        let raft = self.raft.clone();
        let changed = tokio::spawn(Runtime::scope(self.seed, async move {
            let changed = change_members(&raft, change).await;
            drop(alone);
            changed.map_err(|error| ChangeMembersError::Refused { reason: error.to_string() })
        }));
        changed.await.unwrap_or(Err(ChangeMembersError::Stopped))
    }
}

fn membership_of(raft: &Raft) -> Membership {
    raft.server_metrics().borrow_watched().membership_config.membership().clone()
}

fn joining(doing: String, is_known: bool) -> Standing {
    Standing::Joining { doing, is_known }
}

/// Of the voters that will be left, too, while a change is under way.
fn is_voter(membership: &Membership, node: NodeId) -> bool {
    let sets = membership.get_joint_config();
    !sets.is_empty() && sets.iter().all(|voters| voters.contains(&node.get()))
}

/// Whom to ask.
pub(super) struct Peers {
    pub(super) links: Arc<Links>,
    /// Of the replica that asks.
    pub(super) own: Address,
}

/// The outcome of one question to every peer.
#[derive(Default)]
pub(super) struct Round {
    pub(super) answers: Vec<(Member, Answer)>,
    /// With the reason, where a process at the peer's address rejected the question.
    unanswered: Vec<(Member, Option<String>)>,
}

impl Round {
    /// A rejection counts: the process at that address has no replica of this group.
    pub(super) fn has_response_of(&self, node: NodeId) -> bool {
        self.answers.iter().any(|(peer, _)| peer.node == node)
            || self.unanswered.iter().any(|(peer, reason)| peer.node == node && reason.is_some())
    }

    /// The leader that has accepted the question.
    pub(super) fn leader(&self) -> Option<&(Member, Answer)> {
        self.answers.iter().find(|(_, of)| matches!(of.standing, Standing::Joining { .. } | Standing::Voter))
    }

    fn leaders_word(&self) -> Option<&Standing> {
        self.leader().map(|(_, answer)| &answer.standing)
    }

    /// Names the peers that are configured as another node or for another cluster.
    fn misconfiguration(&self, cluster: &str) -> Option<String> {
        let rejections = self.unanswered.iter().filter_map(|(peer, reason)| {
            Some(format!("node {} at {} rejects this node: {}", peer.node, peer.peer_addr, reason.as_ref()?))
        });
        let rejections: Vec<String> = rejections.collect();
        (!rejections.is_empty()).then(|| {
            format!(
                "{}; this node's cluster.name is \"{cluster}\". Correct the configuration",
                rejections.join("; ")
            )
        })
    }
}

impl Peers {
    /// Asks the members, and those of `others` that are none. Ends early when a leader has accepted the question.
    pub(super) async fn ask(&self, question: &Question, others: &[Member]) -> Round {
        let members = self.links.members();
        let others = others.iter().filter(|other| members.iter().all(|member| member.node != other.node));
        let peers: Vec<Member> = members.iter().chain(others).cloned().collect();
        let peers = peers.into_iter().filter(|member| member.node != self.own.node);
        let mut calls: FuturesUnordered<_> =
            peers.map(async |peer| (self.ask_one(peer.node, question).await, peer)).collect();
        let mut round = Round::default();
        while round.leaders_word().is_none()
            && let Some((outcome, peer)) = calls.next().await
        {
            match outcome {
                Ok(answer) => round.answers.push((peer, answer)),
                Err(reason) if members.contains(&peer) => round.unanswered.push((peer, reason)),
                Err(_) => {}
            }
        }
        round.unanswered.sort_by_key(|(peer, _)| peer.node);
        round
    }

    /// The error has a reason if the peer rejected the question.
    pub(super) async fn ask_one(&self, peer: NodeId, question: &Question) -> Result<Answer, Option<String>> {
        let links = self.links.to_configured(peer.get()).ok_or(None)?;
        match timeout(ANSWER_WITHIN, links.control.client().join(question.to_wire(self.own, peer))).await {
            Ok(Ok(response)) => Answer::from_wire(response.into_inner()).ok_or(None),
            Ok(Err(status)) if status.code() == tonic::Code::FailedPrecondition => {
                Err(Some(status.message().to_owned()))
            }
            Ok(Err(_)) | Err(_) => Err(None),
        }
    }
}

/// Returns once a leader has taken out the replica that was on this node before and knows the one that
/// `own` names: from then on nothing of the old one is needed.
pub(super) async fn replace(peers: Peers, cluster: &str) {
    let mut told = Told::default();
    loop {
        let round = peers.ask(&Question::of_new(peers.own), &[]).await;
        let standing = match round.leaders_word() {
            Some(Standing::Voter | Standing::Joining { is_known: true, .. }) => return,
            Some(Standing::Joining { doing, .. }) => doing.clone(),
            _ => round
                .misconfiguration(cluster)
                .unwrap_or_else(|| "no leader is reachable that could remove this replica".to_owned()),
        };
        told.tell(&peers.own, standing);
        sleep(ASK_EVERY).await;
    }
}

/// What was said to the operator last.
#[derive(Default)]
struct Told {
    what: String,
    at: Option<Instant>,
}

impl Told {
    fn tell(&mut self, own: &Address, what: String) {
        if self.is_news(&what) {
            tracing::info!(group = %own.group, replica = %own.replica, "{what}");
        }
    }

    fn warn(&mut self, own: &Address, what: &str) {
        if self.is_news(what) {
            tracing::warn!(group = %own.group, replica = %own.replica, "{what}");
        }
    }

    fn is_news(&mut self, what: &str) -> bool {
        let is_due = self.at.is_none_or(|at| at.elapsed() >= TELL_EVERY);
        if what.is_empty() || (what == self.what && !is_due) {
            return false;
        }
        *self = Self { what: what.to_owned(), at: Some(Instant::now()) };
        true
    }
}

/// The side that asks.
pub(super) struct Joining {
    pub(super) machine: Arc<dyn StateMachine>,
    pub(super) raft: Raft,
    pub(super) store: LogStore,
    pub(super) peers: Peers,
    pub(super) leadership: watch::Receiver<Leadership>,
    /// Whom it last followed is in its vote, also after a restart. So that says nothing.
    pub(super) leader_spoke: Arc<parking_lot::Mutex<Instant>>,
    pub(super) history: Arc<History>,
    pub(super) bootstrap: Bootstrap,
}

impl Joining {
    pub(super) async fn run(self, mut stopping: watch::Receiver<bool>) {
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => {}
            () = self.ask_while_needed() => {}
        }
    }

    async fn ask_while_needed(self) {
        let (mut told, mut has_asked) = (Told::default(), false);
        let (mut told_of_foreign, mut may_have_permit) = (Told::default(), true);
        // Raft publishes the stored membership before it handles its first request.
        drop(self.raft.with_raft_state(|_| ()).await);
        loop {
            self.history.note_progress().await;
            if may_have_permit && !self.store.is_blank() {
                self.history.remove_bootstrap_permit().await;
                may_have_permit = false;
            }
            let leads = self.leadership.borrow().leader == Some(self.peers.own.node);
            let seat = Seat::of(&self.raft);
            let waits_alone = seat.is_sole_voter && !seat.leads;
            // Where its predecessor is meant the node is not found (`raft::predecessor`).
            let is_voter = is_voter(&self.membership(), self.peers.own.node);
            let is_served = is_voter && (leads || self.leader_spoke.lock().elapsed() < LEADERLESS);
            let is_settled = has_asked && is_served && !waits_alone && self.history.conflict().is_none();
            if is_settled && !leads {
                self.history.set_rejection(None);
                self.history.set_foreign_members(None);
                sleep(LOOK_EVERY).await;
                continue;
            }
            let incomplete = self.incomplete_learner().filter(|_| !is_voter);
            // A leader promotes only a learner that asks, and one of an earlier release ignores `only_compares`.
            if let Some(reason) = incomplete.as_ref().filter(|_| has_asked) {
                told.tell(
                    &self.peers.own,
                    format!("this replica is not requesting promotion to voter yet: {reason}"),
                );
                sleep(ASK_EVERY).await;
                continue;
            }
            // A leader goes on asking, or it would never hear that its group was replaced.
            let question = self.question(is_settled || incomplete.is_some()).await;
            // A group that replaces this one has the configured members, whatever the old roster says.
            let others = if self.store.is_blank() { &[][..] } else { &self.bootstrap.options.configured };
            let round = self.peers.ask(&question, others).await;
            if seat.is_sole_voter && self.stop_if_outgrown(&round).await {
                return;
            }
            let foreign = self.foreign_members(&round.answers);
            let mut rejection = match self.check_lineage(&round.answers).await {
                Finding::Stopped => return,
                Finding::Rejected(reason) => Some(reason),
                Finding::Nothing if waits_alone => self.obstacle_to_leading_alone(&round, seat),
                Finding::Nothing if is_settled || round.leaders_word().is_some() => None,
                Finding::Nothing => round.misconfiguration(&self.store.identity().cluster),
            };
            self.history.set_may_lead_alone(waits_alone && rejection.is_none());
            self.history.set_takes_part(true);
            has_asked = true;
            if rejection.is_none() {
                rejection = self.act_on(&round).await.map(|doing| told.tell(&self.peers.own, doing)).err();
            }
            told.warn(&self.peers.own, rejection.as_deref().unwrap_or_default());
            told_of_foreign.warn(&self.peers.own, foreign.as_deref().unwrap_or_default());
            self.history.set_rejection(rejection);
            self.history.set_foreign_members(foreign);
            // The questions of all leaders of this node share their packets.
            let next_round = self.peers.links.controls.next_tick(LEADER_ASKS_EVERY);
            sleep_until(if is_settled { next_round } else { Instant::now() + ASK_EVERY }).await;
        }
    }

    pub(super) fn membership(&self) -> Membership {
        membership_of(&self.raft)
    }

    /// Set while a leader replicates to this replica and its log lacks retained messages.
    fn incomplete_learner(&self) -> Option<IncompleteCopy> {
        let is_fed = self.leader_spoke.lock().elapsed() < LEADERLESS && self.history.conflict().is_none();
        check_log_start(&self.store, &*self.machine).err().filter(|_| is_fed)
    }

    async fn question(&self, only_compares: bool) -> Question {
        // A log that cannot be read stops the replica by itself.
        let prefix = if only_compares { None } else { self.history.required_prefix().await.ok().flatten() };
        let mut listed = self.bootstrap.options.configured.iter().cloned().chain(self.peers.links.members());
        let own = listed.find(|member| member.node == self.peers.own.node);
        Question {
            identity: self.history.identity.get(),
            address: own.map(|own| own.peer_addr).unwrap_or_default(),
            term: lineage::term_of(&self.store),
            prefix,
            only_compares,
            ..Question::of_new(self.peers.own)
        }
    }

    /// Bootstraps the group if it is new; returns what there is to tell the operator, as an error if it needs action.
    async fn act_on(&self, round: &Round) -> Result<String, String> {
        if let Some(Standing::Joining { doing, .. }) = round.leaders_word() {
            return Ok(doing.clone());
        }
        if !self.store.is_blank() {
            return Ok(String::new());
        }
        let silent: Vec<String> = round
            .unanswered
            .iter()
            .map(|(peer, _)| format!("node {} at {}", peer.node, peer.peer_addr))
            .collect();
        if !silent.is_empty() {
            return Ok(format!("this directory is new; waiting for {}", silent.join(" and ")));
        }
        self.begin(&round.answers).await
    }

    /// The first entry of the log, if it is this replica's to write.
    async fn begin(&self, answers: &[(Member, Answer)]) -> Result<String, String> {
        let own = &self.peers.own;
        let mut nodes = BTreeMap::new();
        for member in self.peers.links.members() {
            let answer = answers.iter().find(|(peer, _)| peer.node == member.node);
            let replica = match answer.map(|(_, answer)| &answer.standing) {
                Some(Standing::Blank(replica)) => *replica,
                None if member.node == own.node => own.replica,
                _ => return Ok("this directory is new; the group has a log and no leader yet".to_owned()),
            };
            nodes.insert(member.node.get(), Node { addr: member.peer_addr.clone(), replica });
        }
        let has_begun = self.bootstrap.run(nodes).await?;
        Ok(if has_begun { "bootstrapping the group".to_owned() } else { String::new() })
    }
}
