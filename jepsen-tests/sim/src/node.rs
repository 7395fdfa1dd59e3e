//! A simulated broker: a disk and a clock that outlive its processes, and the process itself, which
//! is the real group, the real state machine and the real peer server over the simulated network.
//!
//! | The process ends by | What happens to it |
//! |---|---|
//! | a kill or a power cut from the plan | its tasks are dropped wherever they wait |
//! | a fault of its own (a failed write or sync) | it marks itself ended and the world drops it |
//! | a refusal to open its directory | the same, and a violation unless the disk just failed |
//! | snapshots of which none is whole, with a log that begins behind them | likewise, and it comes back with an empty disk, as a repair leaves it |

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use ledgermq_broker::execution::{Waiters, WakeLongPolls};
use ledgermq_common::clock::SteppedClock;
use ledgermq_common::{FeatureLevel, GroupId, LogIndex, NodeId, PhysicalOffset};
use ledgermq_raft_store::group::{
    Environment, GroupConfig, GroupStatus, Member, OpenGroupError, Retention, Timings,
};
use ledgermq_raft_store::io::{Disk, SimulatedDisk};
use ledgermq_raft_store::machine::RecoveredLog;
use ledgermq_raft_store::store::{ReplicaId, StoreConfig, WriterSpawn};
use ledgermq_raft_store::{
    AnyAnswer, AppliedEntry, ApplyError, ControlLinks, EntryId, Group, PeerServer, SnapshotReader,
    StateMachine,
};
use ledgermq_state::{Answer, BrokerState, CheckpointMode, KeptStore, Refusal, StateConfig};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::sync::mpsc;
use turmoil::net::TcpListener;

use crate::defect::Defect;
use crate::files::{Kept, StateFiles};
use crate::front::Front;
use crate::leader::Leader;
use crate::names::GROUP_NAME;
use crate::network::{Network, SimConnect};
use crate::oracle::Oracle;
use crate::plan::{NODES, Plan};
use crate::workload::{FRONT_PORT, host_name, node_number};

pub const PEER_PORT: u16 = 9001;
pub const GROUP: GroupId = GroupId(7);
pub const CLUSTER: &str = "simulated";
/// A digest of the state is compared behind every entry whose index this divides.
const DIGEST_EVERY: u64 = 8;
const HAND_OVER_WITHIN: Duration = Duration::from_secs(2);
const TAKE_OUT_WITHIN: Duration = Duration::from_secs(2);
/// Between two looks at how far the log is flushed.
const FLUSH_LOOK: Duration = Duration::from_millis(1);

pub struct Node {
    pub index: usize,
    pub disk: SimulatedDisk,
    pub clock: SteppedClock,
    pub slow_disk_ms: Arc<AtomicU64>,
    /// Set until the disk is replaced.
    pub has_damaged_snapshot: AtomicBool,
    /// `None`: every life makes the state from snapshot and log.
    pub files: Option<Arc<StateFiles>>,
    plan: Arc<Plan>,
    network: Network,
    oracle: Oracle,
    defect: Option<Defect>,
    latency_random: Mutex<StdRng>,
    life: AtomicU64,
    furthest_applied_at: Arc<AtomicU64>,
    /// Nodes in its configuration, from the first on.
    configured: AtomicUsize,
    running: Mutex<Option<Running>>,
    has_ended: AtomicBool,
    needs_repair: AtomicBool,
    asks: Mutex<Option<mpsc::UnboundedSender<Ask>>>,
}

/// What the world asks of a running process.
#[derive(Debug, Clone, Copy)]
pub enum Ask {
    HandOver,
    Snapshot,
    /// Another node, by its index.
    TakeOut(usize),
    /// Adds a node or removes it, if the roster still has this version.
    ChangeMembers {
        node: usize,
        adds: bool,
        version: u64,
    },
}

/// The handles of the current life.
#[derive(Clone)]
pub struct Running {
    pub group: Group,
    pub state: Arc<BrokerState>,
}

impl Node {
    pub fn new(
        index: usize,
        plan: Arc<Plan>,
        network: Network,
        oracle: Oracle,
        clock: SteppedClock,
        defect: Option<Defect>,
    ) -> Self {
        let seed = plan.seed.wrapping_mul(NODES as u64).wrapping_add(index as u64);
        Self {
            index,
            disk: SimulatedDisk::new(seed),
            clock,
            slow_disk_ms: Arc::default(),
            has_damaged_snapshot: AtomicBool::new(false),
            files: plan.checkpoint_every_ms.map(|_| Arc::new(StateFiles::new())),
            plan,
            network,
            oracle,
            defect,
            latency_random: Mutex::new(StdRng::seed_from_u64(!seed)),
            life: AtomicU64::new(0),
            furthest_applied_at: Arc::default(),
            configured: AtomicUsize::new(NODES),
            running: Mutex::new(None),
            has_ended: AtomicBool::new(false),
            needs_repair: AtomicBool::new(false),
            asks: Mutex::new(None),
        }
    }

    pub fn running(&self) -> Option<Running> {
        self.running.lock().clone()
    }

    pub fn status(&self) -> Option<GroupStatus> {
        self.running.lock().as_ref().map(|running| running.group.status())
    }

    /// The process ended by itself; the world has not dropped it yet.
    pub fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::SeqCst)
    }

    /// It ended because its peers have to send it everything anew. Asked once.
    pub fn needs_repair(&self) -> bool {
        self.needs_repair.swap(false, Ordering::SeqCst)
    }

    /// Has the process do something; a process that is down is not asked.
    pub fn ask(&self, ask: Ask) {
        if let Some(asks) = &*self.asks.lock() {
            // A process that just ended takes no questions.
            let _ = asks.send(ask);
        }
    }

    /// What the next life finds in its configuration: this many nodes.
    pub fn configure(&self, nodes: usize) {
        self.configured.store(nodes, Ordering::SeqCst);
    }

    /// The process is gone: nothing of it may be used any more.
    pub fn forget_life(&self) {
        *self.running.lock() = None;
        *self.asks.lock() = None;
        self.has_ended.store(false, Ordering::SeqCst);
        self.oracle.life_ended(self.index);
    }

    /// The process, from start to its own end. The future never resolves: a process that ended
    /// waits to be dropped, which closes its sockets.
    pub async fn run(self: Arc<Self>) -> turmoil::Result {
        let life = self.life.fetch_add(1, Ordering::SeqCst);
        let end = self.run_life(life).await;
        self.oracle.event(self.name(), format_args!("life {life} ended: {end}"));
        self.has_ended.store(true, Ordering::SeqCst);
        std::future::pending().await
    }

    async fn run_life(&self, life: u64) -> String {
        self.oracle.event(self.name(), format_args!("life {life} starts"));
        let failures_before = self.disk.failures();
        let waiters = Arc::new(Waiters::new(Arc::default()));
        let (group, state) = match self.open(life, &waiters).await {
            Ok(opened) => opened,
            Err(OpenGroupError::StateBehindLog { .. }) if self.has_spoiled_files() => {
                self.needs_repair.store(true, Ordering::SeqCst);
                return "no snapshot is whole".to_owned();
            }
            Err(error) => {
                if self.disk.failures() == failures_before {
                    self.oracle.violate(format_args!("{} does not open: {error:?}", self.name()));
                }
                return format!("not opened: {error:?}");
            }
        };
        let peers = PeerServer::new();
        peers.add(&group);
        let running = Running { group: group.clone(), state: Arc::clone(&state) };
        let (clock, oracle) = (self.clock.clone(), self.oracle.clone());
        let leader = Arc::new(Leader::new(
            self.index,
            &running,
            waiters,
            clock,
            &self.plan,
            oracle,
            self.disk.clone(),
        ));
        *self.running.lock() = Some(running);
        tokio::spawn(serve_peers(peers, self.network.clone(), host_name(self.index)));
        if let Some(every_ms) = self.plan.checkpoint_every_ms {
            let every = Duration::from_millis(every_ms);
            tokio::spawn(write_checkpoints(group.clone(), state, every, self.oracle.clone()));
        }
        let front = Front {
            leader: Arc::clone(&leader),
            asks_own_producers_only: self.defect == Some(Defect::OwnProducersOnly),
            node: self.index,
            network: self.network.clone(),
        };
        tokio::spawn(serve_clients(front, self.network.clone(), host_name(self.index)));
        let (sender, mut asks) = mpsc::unbounded_channel();
        *self.asks.lock() = Some(sender);
        tokio::spawn({
            let group = group.clone();
            async move {
                while let Some(ask) = asks.recv().await {
                    // Either may fail for a good reason; what counts is that nothing breaks.
                    match ask {
                        Ask::HandOver => drop(group.hand_over(HAND_OVER_WITHIN).await),
                        Ask::Snapshot => drop(group.snapshot_now().await),
                        Ask::ChangeMembers { node, adds, version } => {
                            leader.change_members(node, adds, version).await
                        }
                        Ask::TakeOut(node) => {
                            drop(group.take_out(NodeId(node_number(node)), TAKE_OUT_WITHIN).await);
                        }
                    }
                }
            }
        });
        let fault = group.fault().await.to_string();
        if fault.contains("history check") {
            // No plan loses a committed entry on a majority.
            self.oracle.violate(format_args!("{} reports a diverged log: {fault}", self.name()));
        }
        fault
    }

    fn has_spoiled_files(&self) -> bool {
        self.has_damaged_snapshot.load(Ordering::SeqCst)
            || self.files.as_ref().is_some_and(|files| files.are_spoiled.load(Ordering::SeqCst))
    }

    async fn open(
        &self,
        life: u64,
        waiters: &Arc<Waiters>,
    ) -> Result<(Group, Arc<BrokerState>), OpenGroupError> {
        let directory = self.files.as_ref().map(|files| files.of_state());
        let config = StateConfig { group: GROUP, directory, checkpoints: CheckpointMode::OnDemand };
        let observer = Arc::new(WakeLongPolls(Arc::clone(waiters)));
        let state = BrokerState::open(config, observer).expect("whole files, or none");
        state.assert_invariants();
        let environment = self.environment(life);
        state.attach_kept_store(KeptStore::open(
            Arc::clone(&environment.disk),
            &self.store_config().directory,
        )?);
        if let Some(damage) = state.prefix_damage() {
            self.oracle.violate(format_args!("{} starts with damage: {damage}", self.name()));
        }
        let machine = Witnessed {
            node: self.index,
            inner: Arc::clone(&state),
            oracle: self.oracle.clone(),
            files: self.files.clone(),
            retained_bytes: self.plan.retained_bytes,
            applied_at: AtomicU64::new(0),
            furthest_applied_at: Arc::clone(&self.furthest_applied_at),
            diverges: self.defect == Some(Defect::ApplyDiverges) && self.index == 1,
        };
        let group = Group::open(self.config(), Arc::new(machine), environment).await?;
        Ok((group, state))
    }

    fn config(&self) -> GroupConfig {
        let members = (0..self.configured.load(Ordering::SeqCst))
            .map(|node| Member { node: NodeId(node_number(node)), peer_addr: peer_address(node) });
        GroupConfig {
            cluster: CLUSTER.to_owned(),
            group: GROUP,
            name: GROUP_NAME.to_owned(),
            node: NodeId(node_number(self.index)),
            members: members.collect(),
            timings: Timings::default(),
            retention: Retention {
                snapshot_every_bytes: self.plan.snapshot_every_bytes,
                purge_margin_entries: self.plan.purge_margin_entries,
                check_interval_ms: 200,
                ..Retention::default()
            },
            store: self.store_config(),
        }
    }

    pub fn store_config(&self) -> StoreConfig {
        StoreConfig {
            segment_bytes: self.plan.segment_bytes,
            direct_io: (self.plan.seed + self.index as u64) % 2 == 1,
            tail_cache_bytes_max: 32 << 10,
            fill_ahead_bytes: 16 << 10,
            watermark_interval_bytes: 32 << 10,
            replica_if_new: self.replica_if_new(),
            ..StoreConfig::in_directory(PathBuf::from("/data/group"))
        }
    }

    /// Of the seed, like everything else.
    fn replica_if_new(&self) -> ReplicaId {
        let lives = self.life.load(Ordering::SeqCst);
        if self.plan.begins_without_replica_ids && lives <= 1 {
            return ReplicaId::default();
        }
        ReplicaId((self.plan.seed << 16) | (lives << 4) | node_number(self.index))
    }

    fn environment(&self, life: u64) -> Environment {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let disk = self.defect.map_or_else(|| Arc::clone(&disk), |defect| defect.spoil(Arc::clone(&disk)));
        disk.create_directory(&PathBuf::from("/data")).expect("the parent of the data directory");
        Environment {
            disk,
            writer: WriterSpawn::Task { latency: self.latency() },
            connect: Arc::new(SimConnect { network: self.network.clone(), host: host_name(self.index) }),
            controls: ControlLinks::default(),
            proposers: None,
            seed: self.plan.seed ^ (life << 8) ^ self.index as u64,
        }
    }

    fn latency(&self) -> Arc<dyn Fn() -> Duration + Send + Sync> {
        // The closure outlives no life: it holds copies, and the slowness through a shared number.
        let random = Mutex::new(StdRng::from_rng(&mut *self.latency_random.lock()));
        let (us_min, us_max) = (self.plan.disk_us_min, self.plan.disk_us_max);
        let slow_ms = Arc::clone(&self.slow_disk_ms);
        Arc::new(move || {
            let us = random.lock().random_range(us_min..=us_max);
            Duration::from_micros(us) + Duration::from_millis(slow_ms.load(Ordering::SeqCst))
        })
    }

    fn name(&self) -> String {
        format!("node {}", self.index)
    }
}

pub fn peer_address(node: usize) -> String {
    format!("{}:{PEER_PORT}", host_name(node))
}

/// What a thread of the state does in the product. The wait for the log takes virtual time here.
async fn write_checkpoints(group: Group, state: Arc<BrokerState>, every: Duration, oracle: Oracle) {
    loop {
        tokio::time::sleep(every).await;
        let Some(upto) = state.begin_checkpoint() else { continue };
        while group.status().flushed < Some(upto.index) {
            tokio::time::sleep(FLUSH_LOOK).await;
        }
        state.log_flushed(upto.index);
        if let Err(error) = state.write_checkpoint(upto) {
            oracle.violate(error);
            return;
        }
    }
}

async fn serve_peers(peers: PeerServer, network: Network, host: String) {
    let listener = TcpListener::bind(("0.0.0.0", PEER_PORT)).await.expect("a free port");
    let incoming = tokio_stream::wrappers::ReceiverStream::new(accept_all(listener, network, host));
    let server = PeerServer::transport().add_service(peers.service());
    server.serve_with_incoming(incoming).await.expect("the peer server runs as long as its process");
}

type Accepted = std::io::Result<crate::network::SimStream>;

pub fn accept_all(listener: TcpListener, network: Network, host: String) -> mpsc::Receiver<Accepted> {
    let (sender, receiver) = mpsc::channel(16);
    tokio::spawn(async move {
        while let Ok((stream, peer)) = listener.accept().await {
            if sender.send(Ok(network.accepted(&host, stream, peer))).await.is_err() {
                return;
            }
        }
    });
    receiver
}

async fn serve_clients(front: Front, network: Network, host: String) {
    let listener = TcpListener::bind(("0.0.0.0", FRONT_PORT)).await.expect("a free port");
    while let Ok((stream, peer)) = listener.accept().await {
        let front = front.clone();
        let stream = network.accepted(&host, stream, peer);
        // It ends as the client likes.
        tokio::spawn(async move { drop(front.serve(stream).await) });
    }
}

/// The state machine, with the oracle looking on.
struct Witnessed {
    node: usize,
    inner: Arc<BrokerState>,
    oracle: Oracle,
    files: Option<Arc<StateFiles>>,
    retained_bytes: Option<u64>,
    /// Where the last applied command starts.
    applied_at: AtomicU64,
    /// The same over all lives of the node: a restart does not make the log retained again.
    furthest_applied_at: Arc<AtomicU64>,
    diverges: bool,
}

impl StateMachine for Witnessed {
    fn recover(&self, log: &dyn RecoveredLog) -> std::io::Result<()> {
        self.inner.recover(log)?;
        self.oracle.recovered(self.node, self.inner.applied().map(|id| id.index));
        Ok(())
    }

    fn applied(&self) -> Option<EntryId> {
        self.inner.applied()
    }

    fn apply(&self, entries: &[AppliedEntry], answers: &mut Vec<AnyAnswer>) -> Result<(), ApplyError> {
        let mut given = Vec::with_capacity(entries.len());
        self.inner.apply(entries, &mut given)?;
        assert_eq!(given.len(), entries.len(), "the machine answers every entry");
        for (entry, answer) in entries.iter().zip(given) {
            let diverges = self.diverges && entry.id.index.get() % 50 == 49;
            let answer = if diverges { Answer::Refused(Refusal::Malformed) } else { answer.into_value() };
            self.oracle.applied(self.node, entry, &answer);
            answers.push(AnyAnswer::new(answer));
        }
        if let Some(last) = entries.last() {
            self.applied_at.store(last.payload_at.get(), Ordering::SeqCst);
            self.furthest_applied_at.fetch_max(last.payload_at.get(), Ordering::SeqCst);
        }
        if let Some(last) = entries.last().filter(|last| last.id.index.get() % DIGEST_EVERY == 0) {
            self.oracle.digest(self.node, last.id.index, self.inner.state_digest());
        }
        Ok(())
    }

    fn log_flushed(&self, flushed: LogIndex) {
        self.inner.log_flushed(flushed);
    }

    fn snapshot(&self) -> std::io::Result<(Option<EntryId>, SnapshotReader)> {
        self.inner.snapshot()
    }

    fn restore(&self, applied: EntryId, snapshot: SnapshotReader) -> std::io::Result<()> {
        self.inner.restore(applied, snapshot).inspect_err(|_| {
            if let Some(files) = self.files.as_ref().filter(|files| files.are_spoiled.load(Ordering::SeqCst))
            {
                files.set_aside.lock().push(applied.index);
            }
        })?;
        self.oracle.restored(self.node, applied.index);
        Ok(())
    }

    fn snapshots_kept(&self, _: &Path, kept: Vec<(LogIndex, SnapshotReader)>) -> std::io::Result<()> {
        let Some(files) = &self.files else { return Ok(()) };
        let kept: Vec<Kept> = kept.into_iter().map(Kept::read).collect();
        self.inner.snapshots_kept(&files.of_snapshots(), kept.iter().map(Kept::again).collect())?;
        if files.are_spoiled.load(Ordering::SeqCst) {
            // Until something is applied again, it is not known which of them cannot be restored.
            let is_made_again = self.applied_at.load(Ordering::SeqCst) > 0;
            files.are_spoiled.store(!is_made_again, Ordering::SeqCst);
            if !is_made_again {
                return Ok(());
            }
        }
        for snapshot in kept.iter().filter(|kept| !files.set_aside.lock().contains(&kept.index)) {
            if let Err(error) = snapshot.check(&*self.inner) {
                let (node, index) = (self.node, snapshot.index);
                self.oracle
                    .violate(format_args!("node {node} cannot send its snapshot of entry {index}: {error}"));
            }
        }
        Ok(())
    }

    fn snapshot_for_peer(
        &self,
        snapshot: SnapshotReader,
        bytes: u64,
    ) -> std::io::Result<Option<(SnapshotReader, u64)>> {
        self.inner.snapshot_for_peer(snapshot, bytes)
    }

    fn prefix_bytes(&self, snapshot: SnapshotReader) -> std::io::Result<u64> {
        self.inner.prefix_bytes(snapshot)
    }

    fn copy_prefix(&self, snapshot: SnapshotReader) -> std::io::Result<Option<(SnapshotReader, u64)>> {
        self.inner.copy_prefix(snapshot)
    }

    fn roster(&self) -> Option<Vec<Member>> {
        StateMachine::roster(&*self.inner)
    }

    fn feature_level(&self) -> FeatureLevel {
        self.inner.feature_level()
    }

    fn retained_from(&self) -> PhysicalOffset {
        match self.retained_bytes {
            None => self.inner.retained_from(),
            Some(bytes) => {
                PhysicalOffset(self.furthest_applied_at.load(Ordering::SeqCst).saturating_sub(bytes))
            }
        }
    }
}
