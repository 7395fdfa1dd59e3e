//! The public handle of a broker group: propose, read, watch, hand over.
//!
//! One process may hold many groups; each is a Raft group of its own with its own CommitLog, and
//! all of them share one [`PeerServer`] on the peer port.
//!
//! | Failure | What the caller sees |
//! |---|---|
//! | this replica does not lead | [`ProposeError::NotLeader`], nothing appended |
//! | leadership lost after the append | [`ProposeError::OutcomeUnknown`] |
//! | a write, sync or apply failed | [`Group::fault`] resolves; the owner ends the process |
//! | the disk is full | entries wait until it is not; [`Group::room_bytes`] says how far it is until then |
//! | the directory belongs to another replica, is corrupt, or a newer release wrote there | [`OpenGroupError`] |

mod bootstrap;
mod config;
mod errors;
mod export;
mod heartbeats;
mod import;
mod join_messages;
pub(crate) mod joining;
pub(crate) mod lineage;
mod opening;
mod proposals;
mod recovery;
mod room;
mod schedule;
mod scrub;
mod scrub_snapshots;
mod shared_prefix;
pub(crate) mod sole_voter;
mod stalled_disk;
mod status;
mod watching;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use ledgermq_common::{GroupId, LogIndex, NodeId, PhysicalOffset, Term};
use ledgermq_proto::raft::GroupIdentity;
use openraft::LinearizerOption;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

pub use self::config::{Environment, GroupConfig, Member, Retention, StartOptions, Timings, Veto};
pub use self::errors::{
    BarrierError, ChangeMembersError, GroupFault, HandOverError, OpenGroupError, ProposeError,
};
pub use self::export::{Base, Export, ExportError, Exported};
pub use self::import::{Founding, Import};
use self::opening::Tasks;
use self::proposals::Proposals;
pub use self::recovery::Scan;
use self::room::RoomLimit;
pub use self::shared_prefix::SharedPrefix;
pub use self::status::{GroupStatus, PeerProgress};
use crate::defects::{self, Defect};
use crate::io::Disk;
use crate::machine::{EntryId, StateMachine};
use crate::raft::server::{GroupPort, Raft};
use crate::raft::state_machine::ApplyProgress;
pub use crate::snapshot::IncompleteCopy;
use crate::snapshot::SnapshotCatalog;
use crate::store::{Loading, LogStore, ReadError};

/// Commands that wait for their answer. Above it, new ones are refused rather than kept.
const PROPOSALS_MAX: usize = 65_536;
/// ... and the bytes of them.
const PROPOSALS_BYTES_MAX: usize = 256 << 20;
/// A snapshot that openraft was asked for while it was busy is asked for again after this.
const SNAPSHOT_RETRY: Duration = Duration::from_millis(100);
/// A follower that responds again may change no metric.
const HEIR_POLL: Duration = Duration::from_millis(20);

/// Who leads, as far as this replica knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    pub term: Term,
    pub leader: Option<NodeId>,
    /// This replica leads and has applied the first entry of its term: everything that was
    /// acknowledged by earlier leaders is in the state.
    pub is_leader_ready: bool,
}

/// A replica of a group. Cheap to clone.
#[derive(Clone)]
pub struct Group {
    inner: Arc<Inner>,
}

struct Inner {
    group: GroupId,
    node: NodeId,
    raft: Raft,
    proposals: Arc<Proposals>,
    store: LogStore,
    machine: Arc<dyn StateMachine>,
    catalog: Arc<SnapshotCatalog>,
    progress: Arc<ApplyProgress>,
    port: Arc<GroupPort>,
    room: Arc<RoomLimit>,
    leadership: watch::Receiver<Leadership>,
    fault: watch::Receiver<Option<GroupFault>>,
    stopping: watch::Sender<bool>,
    leader_changes: Arc<std::sync::atomic::AtomicU64>,
    leader_changed_at: Arc<parking_lot::Mutex<Instant>>,
    leader_silence_max: Duration,
    was_blank: bool,
    waiting_commands: AtomicUsize,
    waiting_bytes: AtomicUsize,
    /// Ended when the last handle goes.
    _tasks: Tasks,
}

impl Group {
    /// Opens the store, recovers, and starts taking part. Add it to a [`crate::PeerServer`] to make
    /// it reachable. A replica that is no voter asks its peers until it is one (`group::joining`).
    pub async fn open(
        config: GroupConfig,
        machine: Arc<dyn StateMachine>,
        environment: Environment,
    ) -> Result<Group, OpenGroupError> {
        Self::open_with(config, machine, environment, StartOptions::default()).await
    }

    /// As [`Self::open`], with other options than the default.
    pub fn open_with(
        config: GroupConfig,
        machine: Arc<dyn StateMachine>,
        environment: Environment,
        options: StartOptions,
    ) -> BoxFuture<'static, Result<Group, OpenGroupError>> {
        Box::pin(async move {
            Ok(Self { inner: Arc::new(opening::open(config, machine, environment, options).await?) })
        })
    }

    /// Whether a newer release wrote in the directory of a log, as far as its superblock, snapshots and
    /// membership file say. Nothing is touched. For whoever has files of its own beside the log, before it
    /// opens them. Blocks.
    pub fn refuse_newer(disk: &Arc<dyn Disk>, directory: &Path) -> Result<(), OpenGroupError> {
        opening::refuse_newer(disk, directory)
    }

    /// Has the group take out the replica that was in the directory before, and returns when a leader has
    /// done so and knows the one that `config.store` names for a new directory. Until then what is in the
    /// directory may be the last copy of something, and is not to be touched; from then on the owner
    /// takes it away and opens the group in an empty one, or in one with a [`SharedPrefix`].
    ///
    /// Waits for as long as there is no leader.
    pub async fn replace(config: &GroupConfig, environment: &Environment) -> Result<(), OpenGroupError> {
        opening::replace(config, environment).await
    }

    pub fn id(&self) -> GroupId {
        self.inner.group
    }

    pub fn node(&self) -> NodeId {
        self.inner.node
    }

    /// Appends `command` to the log and answers what the state machine answered, once the entry is
    /// on disk on a majority and applied here. `A` is the type that the machine answers with.
    ///
    /// A future that is dropped while it waits may have appended the command all the same.
    pub async fn propose<A: 'static>(&self, command: Bytes) -> Result<A, ProposeError> {
        let bytes = command.len();
        // Refused here: a log that cannot take what openraft appends to it stops the replica.
        let bytes_max = self.inner.store.command_bytes_max();
        if bytes > bytes_max {
            return Err(ProposeError::TooLarge { bytes, bytes_max });
        }
        let _waiting = Waiting::enter(&self.inner, bytes)?;
        let answer = self.inner.proposals.add(command).await.unwrap_or(Err(ProposeError::OutcomeUnknown))?;
        Ok(answer.into_value())
    }

    /// The directory held neither an entry nor a vote when this process opened it: the group is new, or
    /// this replica is.
    pub fn was_blank(&self) -> bool {
        self.inner.was_blank
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// Resolves when this replica has stored an entry that was not applied at the time of the call. A task that only
    /// reacts to the state can sleep until then.
    pub fn next_entry(&self) -> impl Future<Output = ()> + Send + use<> {
        let (applied, mut flushed) = (self.inner.progress.applied(), self.inner.store.flushed());
        async move { drop(flushed.wait_for(|flushed| flushed.map(|id| id.index) > applied).await) }
    }

    pub fn status(&self) -> GroupStatus {
        status::of(&self.inner)
    }

    /// How long this replica has not heard from a leader that reaches a majority; on the leader, from a
    /// majority. A replica that is cut off wins no election, so it goes on naming the leader it knew.
    pub fn leader_silence(&self) -> Duration {
        status::leader_silence(&self.inner)
    }

    /// Returns why this replica cannot be relied on at present: its log was rolled back or conflicts with the
    /// leader's, or its peers reject it.
    pub fn history_problem(&self) -> Option<String> {
        self.inner.port.history.problem()
    }

    /// `None` until a blank replica has joined a group.
    pub fn identity(&self) -> Option<GroupIdentity> {
        self.inner.port.history.identity.get()
    }

    /// Describes the members that respond for another group. A follower that has a leader does not ask them.
    pub fn foreign_members(&self) -> Option<String> {
        self.inner.port.history.foreign_members()
    }

    /// Returns how often this replica found its log rolled back since it was opened.
    pub fn rollbacks(&self) -> u64 {
        self.inner.port.history.rollbacks()
    }

    /// Whether the state is short of where the log ended at the start: it may lack what it knew before.
    pub fn is_replaying(&self) -> bool {
        self.inner.progress.is_replaying()
    }

    /// Bytes of entries that can still be acknowledged, as far as this leader knows of the disks of a
    /// majority. Whoever proposes what takes room asks before: an entry that finds none waits for it, and
    /// everything behind it as well.
    pub fn room_bytes(&self) -> u64 {
        self.inner.room.left_bytes(self.inner.store.end_at_a_glance())
    }

    /// Whether there is more of the log than the segment that is written to, which alone can be deleted.
    pub fn has_finished_segments(&self) -> bool {
        let store = &self.inner.store;
        let segment_of = |at: PhysicalOffset| at.get() / store.segment_bytes();
        segment_of(store.physical_start()) < segment_of(store.end_at_a_glance())
    }

    /// Bytes of the CommitLog, at a position an [`crate::AppliedEntry`] named. From memory where it
    /// is young, else a verified copy from the file: call it where a page fault may block, or after [`Self::load`].
    pub fn read(&self, at: PhysicalOffset, len: u32) -> Result<Bytes, ReadError> {
        self.inner.store.read_bytes(at, len)
    }

    /// Brings records into memory without blocking the caller. Ready at once if they are there. It cannot fail:
    /// [`Self::read`] reports errors.
    pub fn load(&self, records: impl IntoIterator<Item = (PhysicalOffset, u32)>) -> Loading {
        self.inner.store.load(records)
    }

    /// The entry that has the byte at `at` in its command; it may touch the disk.
    pub fn index_of(&self, at: PhysicalOffset) -> Result<LogIndex, ReadError> {
        self.inner.store.index_of(at)
    }

    /// The oldest entry that can still be read.
    pub fn oldest_index(&self) -> LogIndex {
        self.inner.store.oldest_index()
    }

    /// Applied commands from `from` on, in order, up to the one that is the last now.
    pub fn scan(&self, from: LogIndex) -> Scan {
        let end = self.inner.progress.applied().map_or(from, LogIndex::next);
        Scan::over(self.inner.store.clone(), from..end.max(from))
    }

    /// Returns once this replica has applied everything that was acknowledged before the call, and
    /// a majority confirmed that it still led then.
    pub async fn read_barrier(&self) -> Result<(), BarrierError> {
        if defects::is_active(Defect::BarrierLeftOut) && self.inner.leadership.borrow().is_leader_ready {
            return Ok(());
        }
        // ReadIndex: no earlier acknowledgement counts.
        let read_index = LinearizerOption::new(Some(Duration::ZERO), true)
            .with_wait_timeout(self.inner.port.contact.majority_timeout());
        match self.inner.raft.ensure_linearizable(read_index).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(BarrierError::NotLeader { leader: forward.leader_id.map(NodeId) })
            }
            Err(RaftError::APIError(_)) => Err(BarrierError::NotLeader { leader: None }),
            Err(RaftError::Fatal(_)) => Err(BarrierError::Stopped),
        }
    }

    /// Gives leadership to the most caught-up follower. At once `Ok` on a follower.
    pub async fn hand_over(&self, within: Duration) -> Result<(), HandOverError> {
        self.hand_over_avoiding(&[], within).await
    }

    /// Like [`Self::hand_over`]; one of `avoided` leads only if no other follower can.
    pub async fn hand_over_avoiding(
        &self,
        avoided: &[NodeId],
        within: Duration,
    ) -> Result<(), HandOverError> {
        let deadline = Instant::now() + within;
        let leads = self.leadership().borrow().leader == Some(self.inner.node);
        if !leads {
            return Ok(());
        }
        match self.heard_from(None, avoided, deadline).await {
            Ok(heir) => self.give_to(heir.node, deadline).await.map(|_| ()),
            // It was deposed while it waited for an heir.
            Err(HandOverError::NotLeader { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Gives leadership to this follower. An error if another one got it: it leads all the same.
    pub async fn hand_over_to(&self, heir: NodeId, within: Duration) -> Result<(), HandOverError> {
        let deadline = Instant::now() + within;
        let lag_entries = self.heard_from(Some(heir), &[], deadline).await?.lag_entries;
        if lag_entries > errors::LAG_ENTRIES_MAX {
            return Err(HandOverError::TooFarBehind { node: heir, lag_entries });
        }
        match self.give_to(heir, deadline).await? {
            leader if leader == heir => Ok(()),
            leader => Err(HandOverError::AnotherLeads { wanted: heir, leader }),
        }
    }

    /// The follower that is `wanted`, or the one that lacks the least. A silent follower is waited for until
    /// the deadline, because a transfer to it would end in an election, and a new leader has heard from nobody yet.
    async fn heard_from(
        &self,
        wanted: Option<NodeId>,
        avoided: &[NodeId],
        deadline: Instant,
    ) -> Result<PeerProgress, HandOverError> {
        let own = self.inner.node;
        let (mut leadership, mut progress) = (self.leadership(), self.inner.raft.data_metrics());
        loop {
            let leader = leadership.borrow_and_update().leader;
            if leader != Some(own) {
                return Err(HandOverError::NotLeader { leader });
            }
            let status = self.status();
            let is_heir = |node: NodeId| {
                node != own && status.voters.contains(&node) && wanted.is_none_or(|wanted| wanted == node)
            };
            if !status.members.iter().copied().any(is_heir) {
                return Err(
                    wanted.map_or(HandOverError::NobodyElse, |node| HandOverError::NotAFollower { node })
                );
            }
            let heirs = status.peers.iter().filter(|peer| is_heir(peer.node)).cloned();
            let heirs = heirs.filter(|peer| self.inner.port.contact.is_responsive(peer.node.get()));
            let preferred = heirs
                .clone()
                .filter(|peer| !avoided.contains(&peer.node) && peer.lag_entries <= errors::LAG_ENTRIES_MAX);
            if let Some(heir) = status::least_behind(preferred).or_else(|| status::least_behind(heirs)) {
                return Ok(heir);
            }
            tokio::select! {
                biased;
                changed = progress.changed() => changed.map_err(|_| HandOverError::Stopped)?,
                changed = leadership.changed() => changed.map_err(|_| HandOverError::Stopped)?,
                () = tokio::time::sleep_until(deadline) => return Err(HandOverError::NobodyHeard { wanted }),
                () = tokio::time::sleep(HEIR_POLL) => {}
            }
        }
    }

    /// Answers who leads instead.
    async fn give_to(&self, heir: NodeId, deadline: Instant) -> Result<NodeId, HandOverError> {
        let (node, mut leadership) = (self.inner.node, self.leadership());
        self.inner.raft.trigger().transfer_leader(heir.get()).await.map_err(|_| HandOverError::Stopped)?;
        let another = |leader: &NodeId| *leader != node;
        let moved = leadership.wait_for(|now| now.leader.as_ref().is_some_and(another));
        match timeout_at(deadline, moved).await {
            Ok(Ok(now)) => now.leader.ok_or(HandOverError::Stopped),
            Ok(Err(_)) => Err(HandOverError::Stopped),
            Err(_) => Err(HandOverError::DeadlinePassed),
        }
    }

    /// In place of [`GroupConfig::members`], from now on: whom this replica asks, and at which addresses.
    pub fn set_members(&self, members: Vec<Member>) {
        self.inner.store.set_has_peers(members.len() > 1);
        self.inner.port.admission.links.set_members(members);
    }

    /// The size its segments have, which a directory keeps from its first start.
    pub fn segment_bytes(&self) -> u64 {
        self.inner.store.segment_bytes()
    }

    /// Takes a voter out of the group, committed on `Ok`. If its process runs it asks to come back, under
    /// the same rules as a replica that lost its directory: this is how a replica is made to join anew.
    pub async fn take_out(&self, node: NodeId, within: Duration) -> Result<(), ChangeMembersError> {
        let out = self.inner.port.admission.take_out(node);
        timeout(within, out).await.unwrap_or(Err(ChangeMembersError::DeadlinePassed))
    }

    /// Takes a snapshot of the state now; answers the entry it covers, `None` if there is none.
    pub async fn snapshot_now(&self) -> Result<Option<EntryId>, GroupFault> {
        let Some(applied) = self.inner.progress.applied() else { return Ok(None) };
        let mut finished = self.inner.progress.snapshot.subscribe();
        loop {
            let stopped = |_| GroupFault { reason: "Raft is stopped".to_owned() };
            self.inner.raft.trigger().snapshot().await.map_err(stopped)?;
            let covers = finished.wait_for(|last| last.is_some_and(|last| last.index >= applied));
            tokio::select! {
                biased;
                fault = self.fault() => return Err(fault),
                covers = timeout(SNAPSHOT_RETRY, covers) => if let Ok(Ok(covers)) = covers { return Ok(*covers) },
            }
        }
    }

    /// Resolves when the group can never go on: a write or sync failed, or an entry could not be
    /// applied. The owner ends the process. Never resolves after [`Group::shutdown`].
    pub async fn fault(&self) -> GroupFault {
        let mut fault = self.inner.fault.clone();
        let found = fault.wait_for(Option::is_some).await.ok().and_then(|fault| fault.clone());
        match found {
            Some(fault) => fault,
            None => std::future::pending().await,
        }
    }

    /// Stops taking part, drains the writer, closes the store, and tells the machine how far the log was
    /// flushed in the end. Nothing is applied afterwards.
    pub async fn shutdown(&self) {
        self.inner.stopping.send_replace(true);
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "Raft did not shut down cleanly");
        }
        if let Err(fault) = self.inner.store.close().await {
            tracing::warn!(%fault, "the log store did not close cleanly");
        }
        if let Some(flushed) = self.inner.store.flushed_upto() {
            self.inner.machine.log_flushed(flushed.index);
        }
    }

    pub(crate) fn port(&self) -> Arc<GroupPort> {
        Arc::clone(&self.inner.port)
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stopping.send_replace(true);
    }
}

/// A command on its way; counted from before it is handed over until its proposer has the answer.
struct Waiting<'g> {
    inner: &'g Inner,
    bytes: usize,
}

impl<'g> Waiting<'g> {
    fn enter(inner: &'g Inner, bytes: usize) -> Result<Self, ProposeError> {
        let waiting = Self { inner, bytes };
        let commands = inner.waiting_commands.fetch_add(1, Ordering::Relaxed);
        let before = inner.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        if commands >= PROPOSALS_MAX || before + bytes > PROPOSALS_BYTES_MAX {
            return Err(ProposeError::Overloaded);
        }
        Ok(waiting)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.inner.waiting_commands.fetch_sub(1, Ordering::Relaxed);
        self.inner.waiting_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
