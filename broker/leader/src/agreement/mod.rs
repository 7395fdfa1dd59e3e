//! What a node agrees on with the other voters: the time, and the settings that delete data (ADR 0094).
//!
//! The host asks each peer for its [`Profile`] every few seconds, passes it to [`Agreement::hear`], and then calls
//! [`Agreement::decide`]. Nothing here is replicated: it only decides what this node proposes.
//!
//! | Module | Job |
//! |---|---|
//! | `clocks` | finds the majority among the clocks |
//! | `limits` | finds what a majority's settings allow, and the settings that differ |
//! | `pauses` | keeps time that no node saw pass out of the age of data |
//! | `replica` | what a hosted group does with all that |
//!
//! | The system clocks of the voters | This node's time |
//! |---|---|
//! | a majority agrees, and includes this node | follows its system clock |
//! | a majority agrees against this node | is the majority's; the node is not ready, and gives its leaderships away |
//! | no majority agrees | advances by elapsed time only |
//! | a majority agrees on another time than before | steps to it after [`STEP_PATIENCE`] |

mod clocks;
mod limits;
mod pauses;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ledgermq_common::clock::{Clock, UnixMillis};
use ledgermq_common::pauses::{PauseLengths, Pauses};
use ledgermq_common::steady_clock::SteadyClock;
use ledgermq_common::{GroupId, NodeId};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::clocks::Reading;
pub use self::clocks::{OFFSET_MS_MAX, Verdict};
pub use self::limits::{Limit, SharedSettings};
pub use self::pauses::ClockRecord;

const LOG_TARGET: &str = log_target!("agreement");

/// A step of all clocks may be a mistake of their common time server, which this gives time to undo.
pub const STEP_PATIENCE: Duration = Duration::from_secs(30);
/// How long a peer's clock counts after its last response.
const READING_LIFETIME: Duration = Duration::from_secs(10);
const OUTVOTING_NODES_MIN: usize = 3;

/// What a node tells its peers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Profile {
    /// `None` for a release that does not tell its time.
    pub system: Option<UnixMillis>,
    /// The time that it uses, if a majority has confirmed it.
    pub confirmed: Option<UnixMillis>,
    pub is_outvoted: bool,
    /// It has had no recent pause.
    pub is_continuous: bool,
    /// Since the process started.
    pub running: Duration,
    pub pauses_ms: PauseLengths,
    /// `None` for a release that does not tell them.
    pub settings: Option<SharedSettings>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Confidence {
    /// The node has only its own clock, and stamps nothing.
    #[default]
    Unknown,
    /// No majority agrees. The node began at a time that is not ahead unless a majority is.
    Assumed,
    Confirmed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Standing {
    pub verdict: Verdict,
    pub confidence: Confidence,
    /// A majority agrees with this node's time now, and no peer uses another.
    pub is_settled: bool,
    /// How often the time has stepped.
    pub steps: u64,
}

#[derive(Debug)]
pub struct Agreement {
    node: NodeId,
    clock: SteadyClock,
    settings: SharedSettings,
    /// Read for every command.
    knows_time: AtomicBool,
    /// By elapsed time.
    started: Duration,
    standing: watch::Sender<Standing>,
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    voters: BTreeMap<GroupId, Vec<NodeId>>,
    peers: BTreeMap<NodeId, PeerReport>,
    allowed: BTreeMap<GroupId, limits::Allowed>,
    /// By all nodes, which count where this one shares no group with another.
    allowed_by_nodes: limits::Allowed,
    has_asked_all: bool,
    timeline: pauses::Timeline,
    /// Since when, by elapsed time, a majority has had another time than this node.
    differs_since: Option<Duration>,
    /// The time of the record that the next run would get.
    saved_at: Option<UnixMillis>,
}

#[derive(Debug)]
struct PeerReport {
    profile: Profile,
    /// The elapsed time in the middle of the call.
    at: Duration,
    uncertainty: Duration,
}

impl PeerReport {
    fn advanced(&self, time: Option<UnixMillis>, elapsed: Duration) -> Option<UnixMillis> {
        let age = elapsed.saturating_sub(self.at);
        time.filter(|_| age <= READING_LIFETIME).map(|time| time.saturating_add_ms(millis(age)))
    }

    fn is_near(&self, time: UnixMillis, own: UnixMillis) -> bool {
        time.get().abs_diff(own.get()) <= OFFSET_MS_MAX + millis(self.uncertainty)
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Agreement {
    /// `record` is what [`Self::record`] returned in the node's last run.
    pub fn new(
        node: NodeId,
        clock: SteadyClock,
        settings: SharedSettings,
        record: Option<ClockRecord>,
    ) -> Self {
        let inner = Inner {
            voters: BTreeMap::new(),
            peers: BTreeMap::new(),
            allowed: BTreeMap::new(),
            allowed_by_nodes: BTreeMap::new(),
            has_asked_all: false,
            saved_at: record.as_ref().map(ClockRecord::last_seen),
            timeline: pauses::Timeline::new(clock.now(), record),
            differs_since: None,
        };
        let (knows_time, standing) = (AtomicBool::new(false), watch::Sender::default());
        let started = clock.source().elapsed();
        Self { node, clock, settings, knows_time, started, standing, inner: Mutex::new(inner) }
    }

    pub fn clock(&self) -> &SteadyClock {
        &self.clock
    }

    pub fn knows_time(&self) -> bool {
        self.knows_time.load(Ordering::Acquire)
    }

    pub fn standing(&self) -> Standing {
        *self.standing.borrow()
    }

    pub fn changes(&self) -> watch::Receiver<Standing> {
        self.standing.subscribe()
    }

    pub fn profile(&self) -> Profile {
        let (inner, standing, now) = (self.inner.lock(), self.standing(), self.clock.now());
        Profile {
            system: Some(self.clock.source().system()),
            confirmed: (standing.confidence == Confidence::Confirmed).then_some(now),
            is_outvoted: standing.verdict == Verdict::Outvoted,
            is_continuous: inner.timeline.is_continuous(now),
            running: self.clock.source().elapsed().saturating_sub(self.started),
            pauses_ms: inner.timeline.pauses(now).lengths_ms(),
            settings: Some(self.settings.clone()),
        }
    }

    /// Notes the response of a peer that has just arrived.
    pub fn hear(&self, peer: NodeId, profile: Profile, round_trip: Duration) {
        let uncertainty = round_trip / 2;
        let at = self.clock.source().elapsed().saturating_sub(uncertainty);
        self.inner.lock().peers.insert(peer, PeerReport { profile, at, uncertainty });
    }

    /// `voters` has the groups that this node hosts, and `nodes` all nodes of the cluster.
    pub fn decide(&self, voters: BTreeMap<GroupId, Vec<NodeId>>, nodes: &[NodeId]) {
        let inner = &mut *self.inner.lock();
        inner.peers.retain(|peer, _| nodes.contains(peer));
        let allowed = voters.iter().map(|(group, voters)| (*group, self.allowed_by(&inner.peers, voters)));
        (inner.allowed, inner.voters) = (allowed.collect(), voters);
        inner.allowed_by_nodes =
            if self.votes_alone(inner) { self.allowed_by(&inner.peers, nodes) } else { BTreeMap::new() };
        let mut standing = self.standing();
        self.decide_time(inner, &mut standing, nodes);
        self.publish(standing);
    }

    /// Each peer has responded once, or has had the time to.
    pub fn note_all_asked(&self) {
        self.inner.lock().has_asked_all = true;
    }

    fn votes_alone(&self, inner: &Inner) -> bool {
        inner.voters.values().flatten().all(|voter| *voter == self.node)
    }

    /// For a leader that still has no readings: continues from the last time that it knows of.
    pub fn assume(&self, log_time: UnixMillis) {
        let inner = &mut *self.inner.lock();
        let mut standing = self.standing();
        if standing.confidence == Confidence::Unknown {
            let last = log_time.max(inner.timeline.last_seen().unwrap_or_default());
            if last.get() > 0 {
                self.step(inner, &mut standing, last);
            }
            self.clock.follow_system(false);
            self.publish(Standing {
                verdict: Verdict::Disputed,
                confidence: Confidence::Assumed,
                ..standing
            });
        }
    }

    fn publish(&self, standing: Standing) {
        self.knows_time.store(standing.confidence > Confidence::Unknown, Ordering::Release);
        self.standing.send_if_modified(|known| std::mem::replace(known, standing) != standing);
    }

    fn judge_clock(
        &self,
        inner: &Inner,
        nodes: &[NodeId],
        (system, elapsed): (UnixMillis, Duration),
    ) -> (Verdict, Option<UnixMillis>) {
        let own = Reading { time: system, uncertainty_ms: 0 };
        let readings_of = |voters: &[NodeId]| {
            let others =
                voters.iter().filter(|voter| **voter != self.node).map(|voter| inner.peers.get(voter));
            // A release that does not tell its time abstains.
            let others = others.filter(|report| report.is_none_or(|report| report.profile.system.is_some()));
            Vec::from_iter(others.map(|report| {
                let time = report?.advanced(report?.profile.system, elapsed)?;
                Some(Reading { time, uncertainty_ms: millis(report?.uncertainty) })
            }))
        };
        let last_seen = inner.timeline.last_seen().unwrap_or_default();
        if !self.votes_alone(inner) || nodes.len() < OUTVOTING_NODES_MIN {
            let electorates = inner.voters.values().map(|voters| readings_of(voters));
            return clocks::judge(own, &Vec::from_iter(electorates), last_seen);
        }
        // Without a record, only the replay of a log shows when the node last ran.
        let may_follow_jump = !self.knows_time()
            && (inner.timeline.last_seen().is_none()
                || inner.timeline.pauses(self.clock.now()).recent_ms() > 0);
        // The other nodes can outvote this one, but its groups must not depend on them.
        match clocks::judge(own, &[readings_of(nodes)], last_seen) {
            decided @ (Verdict::Agreed | Verdict::Outvoted, _) => decided,
            _ if !inner.has_asked_all || may_follow_jump => (Verdict::Unheard, None),
            _ if matches!(self.standing().verdict, Verdict::Outvoted | Verdict::Disputed)
                && system.get().abs_diff(self.clock.now().get()) > OFFSET_MS_MAX =>
            {
                (Verdict::Disputed, None)
            }
            _ => (Verdict::Agreed, Some(system)),
        }
    }

    fn decide_time(&self, inner: &mut Inner, standing: &mut Standing, nodes: &[NodeId]) {
        let (system, elapsed) = (self.clock.source().system(), self.clock.source().elapsed());
        let (verdict, time) = self.judge_clock(inner, nodes, (system, elapsed));
        let majority = time.filter(|_| verdict != Verdict::Disputed);
        if verdict != Verdict::Unheard || standing.confidence != Confidence::Assumed {
            standing.verdict = verdict;
        }

        if standing.confidence < Confidence::Confirmed {
            let mut confirmed = Vec::from_iter(inner.confirmed_times(elapsed).map(|(_, time)| time));
            confirmed.sort_unstable();
            let of_peers = confirmed.get(confirmed.len().saturating_sub(1) / 2).copied();
            if let Some(time) = of_peers.or(majority) {
                self.step(inner, standing, time);
                standing.confidence = Confidence::Confirmed;
            } else if let Some(time) = time.filter(|_| standing.confidence == Confidence::Unknown) {
                self.step(inner, standing, time);
                standing.confidence = Confidence::Assumed;
            }
        }
        let is_near = |time: UnixMillis| time.get().abs_diff(self.clock.now().get()) <= OFFSET_MS_MAX;
        match majority.filter(|time| !is_near(*time)) {
            Some(time)
                if elapsed.saturating_sub(*inner.differs_since.get_or_insert(elapsed)) >= STEP_PATIENCE =>
            {
                self.step(inner, standing, time);
                inner.differs_since = None;
            }
            Some(_) => {}
            None => inner.differs_since = None,
        }
        self.clock.follow_system(verdict == Verdict::Agreed && is_near(system));

        let now = self.clock.now();
        standing.is_settled = majority.is_some_and(is_near)
            && inner.confirmed_times(elapsed).all(|(report, time)| report.is_near(time, now));
        // An older release tells only the time that it uses.
        let has_witness = inner.voting_peers().any(|report| {
            let Profile { system, confirmed, is_continuous, settings, .. } = &report.profile;
            let was_running = report.at.saturating_sub(report.profile.running) < self.started;
            let time = if settings.is_some() {
                confirmed.filter(|_| *is_continuous && was_running)
            } else {
                *system
            };
            report.advanced(time, elapsed).is_some_and(|time| report.is_near(time, now))
        });
        if standing.confidence == Confidence::Confirmed {
            if has_witness {
                inner.timeline.witness_start();
            }
            let agreeing = inner.confirmed_times(elapsed).filter(|(report, time)| report.is_near(*time, now));
            for pauses_ms in Vec::from_iter(agreeing.map(|(report, _)| report.profile.pauses_ms.clone())) {
                inner.timeline.inherit(&pauses_ms);
            }
        }
    }

    fn step(&self, inner: &mut Inner, standing: &mut Standing, to: UnixMillis) {
        let from = self.clock.now();
        if from.get().abs_diff(to.get()) > OFFSET_MS_MAX {
            // First, so that nobody reads the new time without the pause.
            inner.timeline.step(from, to, standing.confidence == Confidence::Confirmed);
            self.clock.set(to);
            standing.steps += 1;
            tracing::warn!(
                target: LOG_TARGET,
                from_ms = from.get(),
                to_ms = to.get(),
                "stepped this node's time to that of the cluster"
            );
        }
    }

    fn allowed_by(&self, peers: &BTreeMap<NodeId, PeerReport>, voters: &[NodeId]) -> limits::Allowed {
        let others = voters.iter().filter(|voter| **voter != self.node);
        let others = others.map(|voter| peers.get(voter).map(|report| report.profile.settings.as_ref()));
        limits::allowed(&self.settings, &Vec::from_iter(others))
    }

    /// The strictest value of the setting that this node and a majority of the group allow, in the unit of its key; 0
    /// means no limit. `None` until a majority has been heard.
    pub fn allowed(&self, group: GroupId, limit: Limit) -> Option<u64> {
        self.inner.lock().allowed.get(&group)?.get(&limit).copied()
    }

    /// The value, as JSON, that a majority of the group's voters has for a shared key. This node need not be one of them.
    pub fn majority_setting(&self, group: GroupId, key: &str) -> Option<String> {
        let inner = self.inner.lock();
        let voters = inner.voters.get(&group)?;
        let value_of = |voter: &NodeId| match *voter == self.node {
            true => self.settings.get(key),
            false => inner.peers.get(voter)?.profile.settings.as_ref()?.get(key),
        };
        let values = Vec::from_iter(voters.iter().filter_map(value_of));
        let has_majority =
            |value: &&String| 2 * values.iter().filter(|other| *other == value).count() > voters.len();
        values.iter().copied().find(has_majority).cloned()
    }

    /// [`Self::allowed`] for all hosted groups together, or for all nodes if this one shares no group with another.
    pub fn allowed_everywhere(&self, limit: Limit) -> Option<u64> {
        let inner = self.inner.lock();
        inner
            .allowed
            .values()
            .chain([&inner.allowed_by_nodes])
            .filter_map(|of| of.get(&limit).copied())
            .max_by_key(|value| limits::rank(*value))
    }

    /// The shared settings in which this node differs from most others, each with the values.
    pub fn differing_settings(&self) -> Vec<String> {
        let (inner, elapsed) = (self.inner.lock(), self.clock.source().elapsed());
        let fresh =
            inner.peers.iter().filter(|(_, report)| elapsed.saturating_sub(report.at) <= READING_LIFETIME);
        let others = fresh.filter_map(|(node, report)| Some((*node, report.profile.settings.as_ref()?)));
        limits::differences(&self.settings, &Vec::from_iter(others))
    }

    /// The nodes, perhaps including this one, against whose clocks a majority agrees.
    pub fn outvoted(&self) -> Vec<NodeId> {
        let (inner, elapsed) = (self.inner.lock(), self.clock.source().elapsed());
        let is_outvoted = |report: &PeerReport| {
            report.profile.is_outvoted && elapsed.saturating_sub(report.at) <= READING_LIFETIME
        };
        let peers = inner.peers.iter().filter(|(_, report)| is_outvoted(report)).map(|(node, _)| *node);
        peers.chain((self.standing().verdict == Verdict::Outvoted).then_some(self.node)).collect()
    }

    /// The present, and the pauses before it.
    pub fn pauses(&self) -> Pauses {
        let inner = self.inner.lock();
        inner.timeline.pauses(self.clock.now())
    }

    /// Gives the log time of a replica that has just opened, or that leads and has not stamped anything yet.
    pub fn note_log_time(&self, log_time: UnixMillis, is_opening: bool) {
        self.inner.lock().timeline.note_log_time(log_time, is_opening);
    }

    /// The record is durable.
    pub fn note_saved(&self, record: &ClockRecord) {
        self.inner.lock().saved_at = Some(record.last_seen());
    }

    /// Whether the time has gone back since the saved record. The next run would then miss a jump forward.
    pub fn is_record_ahead(&self) -> bool {
        self.inner.lock().saved_at > Some(self.clock.now().saturating_add_ms(OFFSET_MS_MAX))
    }

    /// What to keep for the next run. `None` while the time is unknown.
    pub fn record(&self) -> Option<ClockRecord> {
        self.knows_time().then(|| ClockRecord::of(&self.pauses()))
    }
}

impl Inner {
    fn voting_peers(&self) -> impl Iterator<Item = &PeerReport> {
        let votes = |node: &NodeId| self.voters.values().any(|voters| voters.contains(node));
        self.peers.iter().filter(move |(node, _)| votes(node)).map(|(_, report)| report)
    }

    fn confirmed_times(&self, elapsed: Duration) -> impl Iterator<Item = (&PeerReport, UnixMillis)> {
        self.voting_peers()
            .filter_map(move |report| Some((report, report.advanced(report.profile.confirmed, elapsed)?)))
    }
}

#[cfg(test)]
mod tests;
