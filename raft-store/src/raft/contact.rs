//! When a replica last heard from its leader or, as the leader, from a majority.
//!
//! This is the leader lease. openraft has one too, but its length is fixed and it is renewed only after a
//! sync, so it is configured as an upper bound and this one decides (ADR 0037). Only liveness depends on
//! it: there are no lease reads, and Raft is safe whenever an election starts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::vocabulary::Vote;
use crate::group::Timings;

/// How long an unusual delay lengthens the timeouts.
const DELAY_REMEMBERED: Duration = Duration::from_secs(30);
/// The time allowed for an election doubles with each term that brings no leader, at most so often.
const DOUBLINGS_MAX: u32 = 4;
/// Upper bound of [`Contact::majority_timeout`], in leases.
const MAJORITY_TIMEOUT_LEASES_MAX: u32 = 8;
/// Upper bound of the time that slow syncs add to an election, in leases.
const VOTE_TIME_LEASES_MAX: u32 = 8;

/// The longest of the recent delays.
#[derive(Default)]
struct RecentMax(Option<(Duration, Instant)>);

impl RecentMax {
    fn get(&self) -> Duration {
        self.0.filter(|(_, at)| at.elapsed() < DELAY_REMEMBERED).map_or(Duration::ZERO, |(delay, _)| delay)
    }

    fn record(&mut self, delay: Duration) {
        if delay >= self.get() {
            self.0 = Some((delay, Instant::now()));
        }
    }
}

pub(crate) struct Contact {
    node: u64,
    heartbeat: Duration,
    lease: Duration,
    rpc_timeout: Duration,
    state: Mutex<State>,
    /// Wakes the election timer when the leader's process is gone.
    pub(super) suspected: Notify,
    /// Held while a vote request is handled, so that a pre-vote sees the outcome of the vote before it.
    pub(super) voting: tokio::sync::Mutex<()>,
}

struct State {
    /// The highest term seen.
    term: u64,
    opened_at: Instant,
    heard: Option<Heard>,
    /// Between two messages of one leader.
    gap: RecentMax,
    election: Election,
    leading: Option<Leading>,
    /// [`Contact::leader_silence`] at the last heartbeat interval or news of a leader.
    sampled_silence: Option<Duration>,
}

/// The last message of a leader.
#[derive(Clone, Copy)]
struct Heard {
    term: u64,
    leader: u64,
    at: Instant,
    /// How long that leader had been without a majority, by its last heartbeat.
    majority_silence: Duration,
}

/// What has happened since a leader was last heard.
#[derive(Default)]
struct Election {
    suspected: Option<(u64, Instant)>,
    /// Terms that began.
    terms: u32,
    /// Pre-vote rounds of this replica.
    rounds: u32,
    /// This replica does not campaign before.
    deferred_until: Option<Instant>,
    /// The candidate that this replica voted for is given so long to win and announce itself.
    voted_until: Option<Instant>,
    /// The term for which this replica gave way to another candidate, and when.
    yielded: Option<(u64, Instant)>,
}

impl Election {
    fn defer(&mut self, wait: Duration) {
        self.deferred_until = self.deferred_until.max(Some(Instant::now() + wait));
    }

    fn backoff(&self, wait: Duration) -> Duration {
        wait * (1 << self.terms.saturating_sub(1).min(DOUBLINGS_MAX))
    }
}

struct Leading {
    term: u64,
    since: Instant,
    /// Two sets during a change of voters.
    voters: Vec<BTreeSet<u64>>,
    responded_at: BTreeMap<u64, Instant>,
    /// From a heartbeat to its response, which waits for the follower's sync.
    latency: RecentMax,
    /// A leadership transfer began; the followers are kept waiting for its target until then.
    transfer_until: Option<Instant>,
}

/// Since when a follower has had no leader.
pub(super) struct Silence {
    /// The lease ends, or the leader's process was found gone.
    pub(super) from: Instant,
    pub(super) leader: Option<u64>,
    /// The leader's messages were late recently, so silence is weaker evidence than usual.
    pub(super) is_doubtful: bool,
    pub(super) deferred_until: Option<Instant>,
}

impl Contact {
    /// `term` is that of the stored vote.
    pub(crate) fn new(node: u64, term: u64, timings: &Timings) -> Self {
        let state = State {
            term,
            opened_at: Instant::now(),
            heard: None,
            gap: RecentMax::default(),
            election: Election::default(),
            leading: None,
            sampled_silence: None,
        };
        Self {
            node,
            heartbeat: Duration::from_millis(timings.heartbeat_interval_ms),
            lease: Duration::from_millis(timings.election_timeout_ms_max),
            rpc_timeout: timings.rpc_timeout(),
            state: Mutex::new(state),
            suspected: Notify::new(),
            voting: tokio::sync::Mutex::new(()),
        }
    }

    /// How long the group has been without a leader that reaches a majority, as far as this replica knows.
    /// `None` if it has not heard of a leader since it opened.
    pub(crate) fn leader_silence(&self) -> Option<Duration> {
        let state = self.state.lock();
        match &state.leading {
            Some(leading) => Some(self.majority_silence_of(leading)),
            None => state.heard.map(|heard| heard.at.elapsed() + heard.majority_silence),
        }
    }

    /// Called once per heartbeat interval.
    pub(crate) fn sample(&self) {
        let silence = self.leader_silence();
        self.state.lock().sampled_silence = silence;
    }

    /// Reads no clock, so the simulation may call it from outside its runtime.
    pub(crate) fn sampled_silence(&self) -> Option<Duration> {
        self.state.lock().sampled_silence
    }

    // As a follower.

    /// A heartbeat or an append arrived. Only a heartbeat carries `majority_silence`.
    pub(crate) fn heard(&self, vote: &Vote, majority_silence: Option<Duration>) {
        let (term, now) = (vote.leader_id.term, Instant::now());
        let mut state = self.state.lock();
        if !vote.committed || term < state.term {
            return;
        }
        // What a process sent before it died may still be read after its death was noticed.
        let was_in_flight = |(_, at): (u64, Instant)| now < at + self.heartbeat;
        if term == state.term && state.election.suspected.is_some_and(was_in_flight) {
            return;
        }
        let before = state.heard.filter(|before| before.term == term);
        if let Some(before) = before {
            state.gap.record(now - before.at);
        }
        let majority_silence =
            majority_silence.or(before.map(|before| before.majority_silence)).unwrap_or_default();
        state.heard = Some(Heard { term, leader: vote.leader_id.voted_for, at: now, majority_silence });
        state.term = term;
        state.election = Election::default();
        state.leading = None;
        state.sampled_silence = Some(majority_silence);
    }

    /// The process of the leader of `term` is gone. Ends its lease until it is heard again.
    pub(super) fn suspect(&self, leader: u64, term: u64) {
        let mut state = self.state.lock();
        if term >= state.term && state.election.suspected.is_none() {
            state.term = term;
            state.election.suspected = Some((leader, Instant::now()));
            self.suspected.notify_one();
        }
    }

    pub(super) fn silence(&self) -> Silence {
        let state = self.state.lock();
        let deferred_until = state.election.deferred_until;
        if let Some((leader, from)) = state.election.suspected {
            return Silence { from, leader: Some(leader), is_doubtful: false, deferred_until };
        }
        Silence {
            from: state.heard.map_or(state.opened_at, |heard| heard.at) + self.lease,
            leader: state.heard.map(|heard| heard.leader),
            is_doubtful: state.gap.get() > (self.heartbeat + self.lease) / 2,
            deferred_until,
        }
    }

    /// Whether a live leader rules out an election. `vote` is this replica's.
    pub(super) fn has_lease(&self, vote: &Vote) -> bool {
        let term = vote.leader_id.term;
        let state = self.state.lock();
        if !vote.committed || vote.leader_id.voted_for != self.node {
            let is_fresh = |heard: Heard| heard.term >= term && heard.at.elapsed() < self.lease;
            return state.election.suspected.is_none() && state.heard.is_some_and(is_fresh);
        }
        match state.leading.as_ref().filter(|leading| leading.term == term) {
            Some(leading) => !leading.has_given_up() && !self.has_lost_majority(leading),
            // Elected this instant.
            None => true,
        }
    }

    // During an election.

    /// A vote that outlasted its request was a stall, and says nothing about the speed of the disk.
    fn time_for_two_votes(&self, took: Duration) -> Duration {
        if took > self.rpc_timeout {
            Duration::ZERO
        } else {
            (2 * took).min(self.lease * VOTE_TIME_LEASES_MAX)
        }
    }

    /// This replica's vote is in `term`, and writing it took `took`. If the term is new, its candidate gets
    /// `wait` and the time of two more votes before this replica campaigns. Returns whether it is new.
    pub(super) fn saw_term(&self, term: u64, wait: Duration, took: Duration) -> bool {
        let mut state = self.state.lock();
        if term <= state.term {
            return false;
        }
        state.term = term;
        state.election.terms += 1;
        state.election.rounds = 0;
        let wait = state.election.backoff(wait) + self.time_for_two_votes(took);
        state.election.defer(wait);
        true
    }

    /// This replica granted its vote in `term`, which took `took`. The winner has to write its own vote once
    /// more before it can send a heartbeat.
    pub(super) fn voted(&self, term: u64, took: Duration) {
        self.saw_term(term, self.lease, took);
        let mut state = self.state.lock();
        if state.heard.is_some_and(|heard| heard.term >= term) {
            return;
        }
        let wait = state.election.backoff(self.lease) + self.time_for_two_votes(took);
        state.election.defer(wait);
        state.election.voted_until = Some(Instant::now() + wait);
    }

    /// The candidate that this replica voted for may still win.
    pub(super) fn awaits_winner(&self) -> bool {
        self.state.lock().election.voted_until.is_some_and(|until| Instant::now() < until)
    }

    /// This replica granted a pre-vote for `term`, and gives way to that candidate so that the two do not
    /// split the vote. If both are campaigning, only the one whose rival `has_precedence` does. Once a term:
    /// a candidate that can never win must not hold back one that can.
    pub(super) fn pre_voted(&self, term: u64, has_precedence: bool) {
        let election = &mut self.state.lock().election;
        if (has_precedence || election.rounds == 0)
            && election.yielded.is_none_or(|(before, _)| before < term)
        {
            election.yielded = Some((term, Instant::now()));
            election.defer(election.backoff(self.lease));
        }
    }

    pub(super) fn has_yielded_since(&self, since: Instant) -> bool {
        self.state.lock().election.yielded.is_some_and(|(_, at)| at >= since)
    }

    /// A pre-vote round begins. `wait` says from the number of earlier rounds when the next one may.
    pub(super) fn begin_round(&self, wait: impl FnOnce(u32) -> Duration) {
        let election = &mut self.state.lock().election;
        election.defer(wait(election.rounds));
        election.rounds = election.rounds.saturating_add(1);
    }

    // As the leader.

    pub(crate) fn lead(&self, term: u64, voters: Vec<BTreeSet<u64>>) {
        let mut state = self.state.lock();
        match &mut state.leading {
            Some(leading) if leading.term == term => leading.voters = voters,
            _ => {
                state.term = state.term.max(term);
                state.sampled_silence = Some(Duration::ZERO);
                state.election = Election::default();
                state.leading = Some(Leading {
                    term,
                    since: Instant::now(),
                    voters,
                    responded_at: BTreeMap::new(),
                    latency: RecentMax::default(),
                    transfer_until: None,
                });
            }
        }
    }

    pub(crate) fn step_down(&self) {
        let mut state = self.state.lock();
        let heard_term = state.heard.map(|heard| heard.term);
        if let Some(leading) = state.leading.take().filter(|leading| heard_term < Some(leading.term)) {
            let (term, majority_silence) = (leading.term, self.majority_silence_of(&leading));
            // Its own leadership is the last it heard of; that gives no lease against a later term.
            state.heard = Some(Heard { term, leader: self.node, at: Instant::now(), majority_silence });
        }
    }

    /// `peer` accepted this leader's term. `latency` is that of a heartbeat.
    pub(super) fn responded(&self, peer: u64, latency: Option<Duration>) {
        if let Some(leading) = &mut self.state.lock().leading {
            leading.responded_at.insert(peer, Instant::now());
            if let Some(latency) = latency {
                leading.latency.record(latency);
            }
        }
    }

    /// Whether `peer` has responded to this leader within [`Self::majority_timeout`].
    pub(crate) fn is_responsive(&self, peer: u64) -> bool {
        self.state.lock().leading.as_ref().is_some_and(|leading| {
            leading.responded_at.get(&peer).is_some_and(|at| at.elapsed() < self.majority_timeout_of(leading))
        })
    }

    /// openraft sends no more heartbeats in this term, and never cancels a transfer.
    pub(super) fn transfer_began(&self) {
        if let Some(leading) = &mut self.state.lock().leading {
            let until = Instant::now() + self.majority_timeout_of(leading);
            leading.transfer_until.get_or_insert(until);
        }
    }

    /// A leadership transfer has not succeeded in time: the followers must elect a leader.
    pub(crate) fn has_given_up(&self) -> bool {
        self.state.lock().leading.as_ref().is_some_and(Leading::has_given_up)
    }

    /// For how long this leader has had no response from a majority, once that is longer than
    /// [`Self::majority_timeout`]. `None` on a follower.
    pub(crate) fn majority_lost_for(&self) -> Option<Duration> {
        let state = self.state.lock();
        let leading = state.leading.as_ref().filter(|leading| self.has_lost_majority(leading))?;
        Some(self.majority_silence_of(leading))
    }

    /// How long a leader waits for a majority: the lease, and more while followers respond slowly.
    pub(crate) fn majority_timeout(&self) -> Duration {
        self.state.lock().leading.as_ref().map_or(self.lease, |leading| self.majority_timeout_of(leading))
    }

    fn majority_timeout_of(&self, leading: &Leading) -> Duration {
        (self.lease + 2 * leading.latency.get()).min(self.lease * MAJORITY_TIMEOUT_LEASES_MAX)
    }

    fn has_lost_majority(&self, leading: &Leading) -> bool {
        self.majority_silence_of(leading) >= self.majority_timeout_of(leading)
    }

    fn majority_silence_of(&self, leading: &Leading) -> Duration {
        let silence = |voter: &u64| match *voter == self.node {
            true => Duration::ZERO,
            false => leading.responded_at.get(voter).unwrap_or(&leading.since).elapsed(),
        };
        let of_majority = |voters: &BTreeSet<u64>| {
            let mut silences: Vec<Duration> = voters.iter().map(silence).collect();
            silences.sort_unstable();
            silences.get(voters.len() / 2).copied()
        };
        leading.voters.iter().filter_map(of_majority).max().unwrap_or_default()
    }
}

impl Leading {
    fn has_given_up(&self) -> bool {
        self.transfer_until.is_some_and(|until| Instant::now() >= until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_vote_postpones_the_next_election_by_a_bounded_time() {
        for (took_ms, wait_ms) in [(10, 420), (1_000, 2_400), (4_000, 3_600), (50_000, 400)] {
            let contact = Contact::new(1, 1, &Timings::default());
            contact.voted(2, Duration::from_millis(took_ms));
            let wait = Duration::from_millis(wait_ms);
            assert_eq!(contact.silence().deferred_until, Some(Instant::now() + wait), "{took_ms} ms");
            tokio::time::advance(wait).await;
            assert!(!contact.awaits_winner(), "{took_ms} ms");
        }
    }
}
