//! The nodes that have connections of devices, as this leader has heard of them in its term.
//!
//! | A node | Its connections |
//! |---|---|
//! | polls | stay |
//! | is silent for [`SILENCE_MAX`], counted from the election at the earliest | are lost |
//! | polls with another run number | of the run before are lost at once |
//! | leaves one out of its audit | that one is lost |
//! | lists one that has been replaced | it is told to close that one |

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use ledgermq_common::Term;
use ledgermq_common::devices::Owner;
use ledgermq_common::limits::LONG_POLLING_MS_MAX;
use ledgermq_edge::mqtt::wire;
use ledgermq_proto::forward::device_reply::{Kind as Reply, Watched};
use ledgermq_proto::forward::device_request::{Audit, Watch};
use ledgermq_state::DeviceSession;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::upkeep::SESSIONS_PER_ENTRY_MAX;
use super::{Mqtt, sessions};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;
use crate::kernel::long_poll::LongPoll;

/// A node closes its connections after 10 s without a response.
const SILENCE_MAX: Duration = Duration::from_secs(15);
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// Of one node. Beyond this, its next audit finds the connections.
const NOTICES_MAX: usize = 100_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Notice {
    TakenOver,
    Deleted,
}

#[derive(Default)]
pub(super) struct Nodes {
    known: Mutex<Known>,
    /// By the epoch of the old connection: cancelled when it has ended.
    handovers: Mutex<HashMap<u64, CancellationToken>>,
}

#[derive(Default)]
struct Known {
    term: Term,
    /// When this leader first looked in its term.
    since: Option<Instant>,
    nodes: BTreeMap<u64, Node>,
}

struct Node {
    run: u64,
    /// A delayed request of the run before must not count as another restart.
    former_run: Option<u64>,
    former_last_seen: Option<Instant>,
    last_seen: Instant,
    /// Its last poll was withdrawn, which happens when its process or its link ends, or it has ignored a notice.
    is_gone: bool,
    notices: Vec<(u64, Notice)>,
    wake: watch::Sender<()>,
}

impl Known {
    fn in_term(&mut self, term: Term) -> &mut Self {
        if self.term < term || self.since.is_none() {
            *self = Self { term, since: Some(Instant::now()), nodes: BTreeMap::new() };
        }
        self
    }

    fn of(&mut self, owner: Owner) -> Option<&mut Node> {
        self.nodes.get_mut(&owner.node).filter(|node| node.run == owner.run)
    }
}

impl Nodes {
    /// Notes a sign of life, and returns the wake-up for the owner's poll.
    pub fn record_heartbeat(&self, term: Term, owner: Owner) -> watch::Receiver<()> {
        let mut known = self.known.lock();
        let node = known.in_term(term).nodes.entry(owner.node).or_insert_with(|| Node {
            run: owner.run,
            former_run: None,
            former_last_seen: None,
            last_seen: Instant::now(),
            is_gone: false,
            notices: Vec::new(),
            wake: watch::Sender::new(()),
        });
        if node.run != owner.run && node.former_run != Some(owner.run) {
            (node.former_run, node.run, node.notices) = (Some(node.run), owner.run, Vec::new());
            node.former_last_seen = Some(node.last_seen);
        }
        if node.run == owner.run {
            (node.last_seen, node.is_gone) = (Instant::now(), false);
        }
        node.wake.subscribe()
    }

    pub fn is_lost(&self, term: Term, owner: Owner) -> bool {
        let mut known = self.known.lock();
        let known = known.in_term(term);
        match known.nodes.get(&owner.node) {
            Some(node) => node.run != owner.run || node.last_seen.elapsed() >= SILENCE_MAX,
            None => known.since.is_some_and(|since| since.elapsed() >= SILENCE_MAX),
        }
    }

    /// The time since an owner was last heard, or else since the election.
    pub fn silence_of(&self, owner: Owner) -> Duration {
        let known = self.known.lock();
        let last_seen = known.nodes.get(&owner.node).and_then(|node| {
            if node.run == owner.run { Some(node.last_seen) } else { node.former_last_seen }
        });
        last_seen.or(known.since).map_or(Duration::ZERO, |at| at.elapsed())
    }

    /// Tells a node to close a connection. Returns whether the node is likely to hear that now.
    pub fn notify(&self, owner: Owner, epoch: u64, notice: Notice) -> bool {
        let mut known = self.known.lock();
        let Some(node) = known.of(owner).filter(|node| node.notices.len() < NOTICES_MAX) else {
            return false;
        };
        node.notices.push((epoch, notice));
        node.wake.send_replace(());
        !node.is_gone
    }

    /// Ends the polls of all nodes, which then learn of new bindings.
    pub fn wake_all(&self) {
        self.known.lock().nodes.values().for_each(|node| node.wake.send_replace(()));
    }

    /// Asks the owner of a connection to end it, and waits a moment for that.
    pub async fn hand_over(&self, kernel: &Kernel, old: &DeviceSession) {
        let ended = self.handovers.lock().entry(old.epoch).or_default().clone();
        let _forget = Handover { nodes: self, epoch: old.epoch };
        let asked = Instant::now();
        let is_heard = self.notify(old.owner, old.epoch, Notice::TakenOver);
        if is_heard
            && kernel.state.device_connection(old.epoch).is_some()
            && timeout(HANDOVER_TIMEOUT, ended.cancelled()).await.is_err()
        {
            // The connection is now fenced without its last progress.
            self.give_up_if_silent(old.owner, asked);
        }
    }

    /// A machine that has lost its power withdraws no poll. Its other clients must not each wait for it too.
    fn give_up_if_silent(&self, owner: Owner, since: Instant) {
        if let Some(node) = self.known.lock().of(owner).filter(|node| node.last_seen <= since) {
            node.is_gone = true;
        }
    }

    pub fn handed_over(&self, epoch: u64) {
        let ended = self.handovers.lock().remove(&epoch);
        ended.inspect(CancellationToken::cancel);
    }
}

struct Handover<'a> {
    nodes: &'a Nodes,
    epoch: u64,
}

impl Drop for Handover<'_> {
    fn drop(&mut self) {
        self.nodes.handed_over(self.epoch);
    }
}

/// A poll in flight. It marks its node as gone if it is dropped before its end.
pub(crate) struct OpenPoll<'a> {
    nodes: &'a Nodes,
    owner: Option<Owner>,
}

impl Drop for OpenPoll<'_> {
    fn drop(&mut self) {
        let mut known = self.nodes.known.lock();
        if let Some(node) = self.owner.and_then(|owner| known.of(owner)) {
            node.is_gone = true;
        }
    }
}

pub(super) async fn watch(mqtt: &Mqtt, request: &Watch) -> Result<Reply, Ended> {
    let (nodes, owner) = (&mqtt.devices.nodes, wire::read_owner(request.owner));
    let ends = Instant::now() + Duration::from_millis(request.poll_ms.min(LONG_POLLING_MS_MAX));
    let mut poll = LongPoll::new(&mqtt.kernel, ends, nodes.record_heartbeat(mqtt.kernel.term(), owner));
    let mut open = OpenPoll { nodes, owner: Some(owner) };
    let mut watched = Watched::default();
    if let Some(audit) = &request.audit {
        watched.taken_over = compare(mqtt, owner, audit).await?;
    }
    while poll.next().await? {
        let notices = nodes.known.lock().of(owner).map(|node| std::mem::take(&mut node.notices));
        for (epoch, notice) in notices.into_iter().flatten() {
            match notice {
                Notice::TakenOver => watched.taken_over.push(epoch),
                Notice::Deleted => watched.deleted.push(epoch),
            }
        }
        let bindings = mqtt.kernel.state.bindings();
        watched.bindings =
            (bindings.version > request.bindings_version).then(|| wire::write_bindings(&bindings));
        if watched != Watched::default() {
            break;
        }
    }
    // A leader that is partitioned must not assure its own node that all is well.
    if watched == Watched::default() && !mqtt.kernel.state.device_epochs(owner, 1).is_empty() {
        barrier(&mqtt.kernel).await?;
    }
    open.owner = None;
    Ok(Reply::Watched(watched))
}

/// Ends the sessions that the owner has no connection for, and returns its connections that have no session.
async fn compare(mqtt: &Mqtt, owner: Owner, audit: &Audit) -> Result<Vec<u64>, Ended> {
    let applied = mqtt.kernel.state.last_command().map_or(0, |entry| entry.index.get());
    let connected = mqtt.kernel.state.device_epochs(owner, usize::MAX);
    let is_lost = |epoch: &u64| {
        audit.epochs.binary_search(epoch).is_err()
            && mqtt
                .kernel
                .state
                .device_connection(*epoch)
                .is_some_and(|session| session.number < audit.connecting_from)
    };
    let lost: Vec<u64> = connected.iter().copied().filter(is_lost).collect();
    for epochs in lost.chunks(SESSIONS_PER_ENTRY_MAX) {
        // The poll also has to succeed on a full disk. The next audit tries again.
        if let Err(Ended::NotExecuted(not_executed)) = sessions::lose(mqtt, epochs, None).await {
            return Err(not_executed.into());
        }
    }
    let listed = audit.epochs.iter().copied();
    Ok(listed.filter(|epoch| *epoch <= applied && connected.binary_search(epoch).is_err()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_is_lost_after_its_silence_or_its_restart_and_a_new_leader_gives_it_time() {
        let nodes = Nodes::default();
        let [first, second, silent] = [(1, 7), (1, 8), (2, 7)].map(|(node, run)| Owner { node, run });
        assert!(!nodes.is_lost(Term(1), silent));
        tokio::time::advance(SILENCE_MAX).await;
        nodes.record_heartbeat(Term(1), first);
        assert_eq!([first, silent].map(|owner| nodes.is_lost(Term(1), owner)), [false, true]);
        nodes.record_heartbeat(Term(1), second);
        nodes.record_heartbeat(Term(1), first);
        assert_eq!(
            [first, second].map(|owner| nodes.is_lost(Term(1), owner)),
            [true, false],
            "a delayed poll"
        );
        tokio::time::advance(SILENCE_MAX).await;
        assert!(nodes.is_lost(Term(1), second));
        assert_eq!([second, silent].map(|owner| nodes.is_lost(Term(2), owner)), [false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_takeover_waits_for_no_node_that_has_been_silent_since_the_notice_before() {
        let (nodes, owner, asked) = (Nodes::default(), Owner { node: 1, run: 7 }, Instant::now());
        nodes.record_heartbeat(Term(1), owner);
        tokio::time::advance(HANDOVER_TIMEOUT).await;
        nodes.give_up_if_silent(owner, asked);
        assert!(!nodes.notify(owner, 1, Notice::TakenOver));
        nodes.record_heartbeat(Term(1), owner);
        nodes.give_up_if_silent(owner, asked);
        assert!(nodes.notify(owner, 2, Notice::TakenOver));
    }
}
