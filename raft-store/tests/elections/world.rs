//! A group in simulated time: real replicas and real gRPC over simulated disks and in-memory connections.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ledgermq_common::{GroupId, NodeId, Term};
use ledgermq_peers::progress::Receipting;
use ledgermq_peers::{ByteStream, Connect};
use ledgermq_raft_store::io::SimulatedDisk;
use ledgermq_raft_store::store::{ReplicaId, StoreConfig, WriterSpawn};
use ledgermq_raft_store::{
    ControlLinks, Environment, Group, GroupConfig, Member, PeerServer, Retention, Timings,
};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::sync::CancellationToken;

use crate::cluster::Recorder;

/// Simulated time after which a group counts as stuck.
const PATIENCE: Duration = Duration::from_secs(60);
const PIPE_BYTES: usize = 64 << 10;

#[derive(Debug, Clone, Copy)]
pub struct Setting {
    pub nodes: usize,
    /// Of every write to the disk, be it a batch of entries or a vote.
    pub write_ms: u64,
    pub round_trip_ms: u64,
    pub seed: u64,
}

struct Network {
    one_way: Duration,
    /// Their packets are held, and their connections stay open.
    isolated: watch::Sender<BTreeSet<usize>>,
    /// Of each connection and direction, behind a buffer without a limit.
    bytes_per_ms: AtomicUsize,
    /// The name of a node resolves to the node that is this many places after it.
    name_shift: AtomicUsize,
    packets: AtomicUsize,
    killed: Vec<CancellationToken>,
    ports: Vec<mpsc::UnboundedSender<DuplexStream>>,
}

impl Network {
    async fn path(&self, ends: [usize; 2]) {
        let is_open = |isolated: &BTreeSet<usize>| ends.iter().all(|end| !isolated.contains(end));
        self.isolated.subscribe().wait_for(is_open).await.expect("the network outlives its connections");
    }

    /// One direction of a connection.
    async fn carry(
        self: Arc<Self>,
        ends: [usize; 2],
        mut from: ReadHalf<DuplexStream>,
        mut to: WriteHalf<DuplexStream>,
    ) {
        let (sent, mut in_flight) = mpsc::unbounded_channel();
        let network = &self;
        let send = async move {
            let mut buffer = vec![0; PIPE_BYTES];
            loop {
                let read = network.killed[ends[0]].run_until_cancelled(from.read(&mut buffer)).await;
                let bytes = buffer[..read.and_then(Result::ok).unwrap_or(0)].to_vec();
                network.packets.fetch_add(1, Ordering::Relaxed);
                let is_end = bytes.is_empty();
                if sent.send((Instant::now() + network.one_way, bytes)).is_err() || is_end {
                    return;
                }
            }
        };
        let deliver = async move {
            while let Some((at, bytes)) = in_flight.recv().await {
                sleep_until(at).await;
                let transfer_ms = bytes.len() / network.bytes_per_ms.load(Ordering::Relaxed);
                if transfer_ms > 0 {
                    sleep(Duration::from_millis(transfer_ms as u64)).await;
                }
                network.path(ends).await;
                if to.write_all(&bytes).await.is_err() {
                    break;
                }
            }
            let _ = to.shutdown().await;
        };
        tokio::join!(biased; send, deliver);
    }
}

struct Dialer(Arc<Network>, usize);

#[async_trait::async_trait]
impl Connect for Dialer {
    async fn connect(&self, address: &str) -> io::Result<Box<dyn ByteStream>> {
        let (network, from, to) = (&self.0, self.1, address.parse::<usize>().expect("the index of a node"));
        network.path([from, to]).await;
        let to = (to + network.name_shift.load(Ordering::Relaxed)) % network.ports.len();
        sleep(2 * network.one_way).await;
        if network.killed[from].is_cancelled() || network.killed[to].is_cancelled() {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        // TLS and the welcome byte.
        sleep(4 * network.one_way).await;
        let ((client, near), (server, far)) = (tokio::io::duplex(PIPE_BYTES), tokio::io::duplex(PIPE_BYTES));
        let ((near_read, near_write), (far_read, far_write)) =
            (tokio::io::split(near), tokio::io::split(far));
        tokio::spawn(Arc::clone(network).carry([from, to], near_read, far_write));
        tokio::spawn(Arc::clone(network).carry([to, from], far_read, near_write));
        network.ports[to].send(server).map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(Box::new(client))
    }
}

pub struct World {
    pub groups: Vec<Group>,
    setting: Setting,
    network: Arc<Network>,
    nodes: Vec<(PeerServer, ControlLinks)>,
    /// By group and node, where it differs from the setting.
    write_ms: Arc<Mutex<BTreeMap<(u32, usize), u64>>>,
}

/// Runs `scenario` from the first start of a group.
pub fn simulate<T>(setting: Setting, scenario: impl AsyncFnOnce(&World) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(async { scenario(&World::start(setting).await).await })
}

impl World {
    async fn start(setting: Setting) -> Self {
        let (ports, incoming): (Vec<_>, Vec<_>) =
            (0..setting.nodes).map(|_| mpsc::unbounded_channel()).unzip();
        let network = Arc::new(Network {
            one_way: Duration::from_millis(setting.round_trip_ms / 2),
            isolated: watch::Sender::default(),
            bytes_per_ms: AtomicUsize::new(usize::MAX),
            name_shift: AtomicUsize::new(0),
            packets: AtomicUsize::new(0),
            killed: (0..setting.nodes).map(|_| CancellationToken::new()).collect(),
            ports,
        });
        let servers = incoming.into_iter().map(|incoming| {
            let server = PeerServer::new();
            let incoming =
                UnboundedReceiverStream::new(incoming).map(Receipting::new).map(Ok::<_, io::Error>);
            tokio::spawn(PeerServer::transport().add_service(server.service()).serve_with_incoming(incoming));
            (server, ControlLinks::default())
        });
        let nodes = servers.collect();
        let mut world = Self { groups: Vec::new(), setting, network, nodes, write_ms: Arc::default() };
        world.groups = world.open_group(1).await;
        world
    }

    /// Returns its replicas, one on each node.
    pub async fn open_group(&self, id: u32) -> Vec<Group> {
        let setting = self.setting;
        let members: Vec<_> = (0..setting.nodes)
            .map(|at| Member { node: NodeId(at as u64 + 1), peer_addr: at.to_string() })
            .collect();
        let mut groups = Vec::new();
        for (at, (server, controls)) in self.nodes.iter().enumerate() {
            let seed = setting.seed * 100 + at as u64;
            let config = GroupConfig {
                cluster: "test".to_owned(),
                group: GroupId(id),
                name: "one".to_owned(),
                node: members[at].node,
                members: members.clone(),
                // The simulated writer reports no sync times, from which the patience would grow.
                timings: Timings { disk_patience_ms: 1_000.max(3 * setting.write_ms), ..Timings::default() },
                retention: Retention::default(),
                store: StoreConfig {
                    segment_bytes: 1 << 20,
                    fill_ahead_bytes: 64 << 10,
                    replica_if_new: ReplicaId(seed + 1),
                    ..StoreConfig::in_directory("/log")
                },
            };
            let write_ms = Arc::clone(&self.write_ms);
            let write_ms = move || write_ms.lock().get(&(id, at)).copied().unwrap_or(setting.write_ms);
            let environment = Environment {
                disk: Arc::new(SimulatedDisk::new(seed)),
                writer: WriterSpawn::Task { latency: Arc::new(move || Duration::from_millis(write_ms())) },
                connect: Arc::new(Dialer(Arc::clone(&self.network), at)),
                controls: controls.clone(),
                proposers: None,
                seed,
            };
            let group = Group::open(config, Arc::new(Recorder::default()), environment).await.expect("opens");
            server.add(&group);
            groups.push(group);
        }
        groups
    }

    pub fn set_write_ms(&self, group: u32, at: usize, write_ms: u64) {
        self.write_ms.lock().insert((group, at), write_ms);
    }

    /// Writes to all connections so far.
    pub fn packets(&self) -> usize {
        self.network.packets.load(Ordering::Relaxed)
    }

    /// To its peers this is also what a frozen process looks like.
    pub fn isolate(&self, at: usize) {
        self.network.isolated.send_modify(|isolated| isolated.extend([at]));
    }

    pub fn heal(&self) {
        self.network.isolated.send_modify(BTreeSet::clear);
    }

    pub fn limit_links(&self, bytes_per_ms: usize) {
        self.network.bytes_per_ms.store(bytes_per_ms, Ordering::Relaxed);
    }

    pub fn shift_names(&self, places: usize) {
        self.network.name_shift.store(places, Ordering::Relaxed);
    }

    pub fn kill(&self, at: usize) {
        self.network.killed[at].cancel();
    }

    /// Proposes until a reachable replica has a command acknowledged. Returns that leader and its term.
    pub async fn write(&self) -> (usize, Term) {
        let is_up = |at: usize| {
            !self.network.isolated.borrow().contains(&at) && !self.network.killed[at].is_cancelled()
        };
        let written = timeout(PATIENCE, async {
            loop {
                for (at, group) in self.groups.iter().enumerate() {
                    let leadership = *group.leadership().borrow();
                    if is_up(at)
                        && leadership.is_leader_ready
                        && group.propose::<Bytes>("x".into()).await.is_ok()
                    {
                        return (at, leadership.term);
                    }
                }
                sleep(Duration::from_millis(2)).await;
            }
        });
        written.await.unwrap_or_else(|_| {
            let known: Vec<_> = self.groups.iter().map(|group| *group.leadership().borrow()).collect();
            panic!("no write was acknowledged with {:?}: {known:?}", self.setting)
        })
    }
}
