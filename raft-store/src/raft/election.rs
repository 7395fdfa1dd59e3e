//! When a replica campaigns, and when it lets another one. openraft's own election timer is off (ADR 0037).
//!
//! 1. The lease ends, or `suspicion` finds the leader's process gone.
//! 2. The followers take turns in the order of their ids and ask for pre-votes, at growing intervals. A
//!    pre-vote changes no term and cancels no vote request in flight, so a slow election is never cut short.
//! 3. A replica that grants a pre-vote gives way to that candidate.
//! 4. A replica that grants a vote neither campaigns nor grants a pre-vote until the winner has had time to
//!    announce itself. That time follows the replica's own disk and doubles with each term that fails;
//!    both parts have an upper limit.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep, sleep_until};

use super::contact::Contact;
use super::history::History;
use super::links::Links;
use super::server::Raft;
use super::vocabulary::{Consensus, log_id};
use crate::group::Timings;
use crate::store::LogStore;

/// The interval between pre-vote rounds doubles at most so often, and never exceeds the election timeout.
const ROUND_DOUBLINGS_MAX: u32 = 10;

/// Responds to a vote or pre-vote request. An older release sets `is_transfer` without naming the leader.
pub(super) async fn handle_vote(
    raft: &Raft,
    store: &LogStore,
    contact: &Contact,
    mut request: VoteRequest<Consensus>,
    is_pre_vote: bool,
    is_transfer: bool,
) -> Result<VoteResponse<Consensus>, RaftError<Consensus>> {
    let began = Instant::now();
    let _one_at_a_time = contact.voting.lock().await;
    // Waits for a vote that is being written, so a replica whose disk has stalled promises nothing.
    let vote = raft.with_raft_state(|state| *state.vote_ref()).await?;
    let last = store.last_id().map(log_id);
    let candidate = request.vote.leader_id;
    // A delayed transfer of an earlier leader does not end the lease of the current one.
    let is_authorized = request.leadership_transfer_from.map_or(is_transfer, |from| from >= vote);
    if (is_pre_vote || !is_authorized) && contact.has_lease(&vote) {
        return Ok(VoteResponse::new(vote, last, false));
    }
    if is_pre_vote {
        let is_granted = !contact.awaits_winner() && request.last_log_id >= last && request.vote >= vote;
        if is_granted {
            let has_precedence = request.last_log_id > last || candidate.voted_for < *raft.node_id();
            contact.pre_voted(candidate.term, has_precedence);
        }
        return Ok(VoteResponse::new(vote, last, is_granted));
    }
    // The lease was checked above. openraft skips its own only if this is the receiver's current vote.
    request.leadership_transfer_from = Some(vote);
    let response = raft.vote(request).await?;
    if response.vote_granted {
        contact.voted(candidate.term, began.elapsed());
    }
    Ok(response)
}

pub(crate) struct ElectionTimer {
    pub(crate) raft: Raft,
    pub(crate) links: Arc<Links>,
    pub(crate) contact: Arc<Contact>,
    pub(crate) history: Arc<History>,
    pub(crate) timings: Timings,
    pub(crate) seed: u64,
}

impl ElectionTimer {
    /// Runs until Raft stops.
    pub(crate) async fn run(self) {
        // Why it stopped is reported as the group's fault.
        let _ = self.campaign_when_due().await;
    }

    async fn campaign_when_due(&self) -> Result<(), Fatal<Consensus>> {
        let mut random = SmallRng::seed_from_u64(self.seed);
        let own = *self.raft.node_id();
        let is_only_voter = self.raft.with_raft_state(move |state| {
            state.server_state == ServerState::Follower
                && state.membership_state.effective().voter_ids().eq([own])
        });
        if is_only_voter.await? {
            self.history.wait_until_taking_part().await;
            self.campaign(&mut random).await?;
        }
        loop {
            let jitter = Jitter {
                turn: Duration::from_millis(random.random_range(0..=self.timings.suspicion_step_ms / 2)),
                doubt: self.election_timeout(&mut random),
            };
            self.wait_until_due(jitter).await;
            let asked = Instant::now();
            let (vote, server_state) =
                self.raft.with_raft_state(|state| (*state.vote_ref(), state.server_state)).await?;
            if server_state == ServerState::Leader {
                sleep(self.lease()).await;
                continue;
            }
            let is_candidate = vote.leader_id.voted_for == own;
            let wait = if is_candidate { self.round_interval(0, &mut random) } else { self.lease() };
            let is_new_term = self.contact.saw_term(vote.leader_id.term, wait, asked.elapsed());
            if !is_new_term && self.due_at(jitter) <= Instant::now() {
                self.campaign(&mut random).await?;
            }
        }
    }

    async fn wait_until_due(&self, jitter: Jitter) {
        let heartbeat = Duration::from_millis(self.timings.heartbeat_interval_ms);
        loop {
            let (due, now) = (self.due_at(jitter), Instant::now());
            if due <= now {
                return;
            }
            // A new leader cancels a deferral, and the end of its lease may come sooner.
            let wake_at = due.min(now + self.lease());
            tokio::select! {
                biased;
                () = self.contact.suspected.notified() => {}
                // Woken late: this process was paused, and the leader's messages may be waiting unread.
                () = sleep_until(wake_at) => if wake_at.elapsed() > heartbeat / 2 { sleep(heartbeat).await },
            }
        }
    }

    fn due_at(&self, jitter: Jitter) -> Instant {
        let silence = self.contact.silence();
        let own = *self.raft.node_id();
        let members = self.links.members();
        let nodes = members.iter().map(|member| member.node.get());
        let before = nodes.filter(|node| Some(*node) != silence.leader && *node < own).count() as u64;
        let turn = self.timings.suspicion_delay_ms + self.timings.suspicion_step_ms * before;
        let doubt = if silence.is_doubtful { jitter.doubt } else { Duration::ZERO };
        let due = silence.from + Duration::from_millis(turn) + jitter.turn + doubt;
        silence.deferred_until.map_or(due, |deferred| deferred.max(due))
    }

    /// One pre-vote round; openraft goes on to the vote if it succeeds. Does nothing on a learner.
    async fn campaign(&self, random: &mut SmallRng) -> Result<(), Fatal<Consensus>> {
        self.contact.begin_round(|rounds| self.round_interval(rounds, random));
        let own = *self.raft.node_id();
        let state = self.raft.with_raft_state(move |state| {
            (*state.vote_ref(), state.membership_state.effective().voter_ids().eq([own]))
        });
        let (vote, is_only_voter) = state.await?;
        if is_only_voter && !self.history.may_lead_alone() {
            return Ok(());
        }
        let leader = vote.leader_id.voted_for;
        if vote.committed && leader != *self.raft.node_id() {
            // A transfer to another node only ends openraft's lease, under which it would not campaign.
            let _ = self.raft.handle_transfer_leader(TransferLeaderRequest::new(vote, leader, None)).await?;
        }
        self.raft.trigger().elect(true).await
    }

    fn round_interval(&self, rounds: u32, random: &mut SmallRng) -> Duration {
        let step_ms = self.timings.suspicion_step_ms.max(1);
        let first = Duration::from_millis(random.random_range(step_ms..=2 * step_ms));
        (first * (1 << rounds.min(ROUND_DOUBLINGS_MAX))).min(self.election_timeout(random))
    }

    fn election_timeout(&self, random: &mut SmallRng) -> Duration {
        let Timings { election_timeout_ms_min: min, election_timeout_ms_max: max, .. } = self.timings;
        Duration::from_millis(random.random_range(min..max))
    }

    fn lease(&self) -> Duration {
        Duration::from_millis(self.timings.election_timeout_ms_max)
    }
}

/// The random parts of one wait.
#[derive(Clone, Copy)]
struct Jitter {
    turn: Duration,
    /// Added while the leader's messages have been late.
    doubt: Duration,
}
