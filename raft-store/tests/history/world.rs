//! Three machines in simulated time, whose disks an operator copies, erases, restores and recovers.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{GroupId, LogIndex, NodeId, Term};
use ledgermq_peers::{ByteStream, Connect};
use ledgermq_raft_store::group::{Founding, Import};
use ledgermq_raft_store::io::SimulatedDisk;
use ledgermq_raft_store::store::{Identity, LogStore, ReplicaId, StoreConfig, WriterSpawn};
use ledgermq_raft_store::{
    ControlLinks, Environment, Group, GroupConfig, Member, PeerServer, Retention, StartOptions, Timings,
};
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::cluster::Recorder;

pub const ALL: [usize; 3] = [0, 1, 2];
pub const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
const TICK: Duration = Duration::from_millis(100);

struct Dialer(Vec<mpsc::UnboundedSender<DuplexStream>>);

#[async_trait::async_trait]
impl Connect for Dialer {
    async fn connect(&self, address: &str) -> io::Result<Box<dyn ByteStream>> {
        let port = address.parse().ok().and_then(|at: usize| self.0.get(at));
        let (client, server) = tokio::io::duplex(64 << 10);
        port.and_then(|port| port.send(server).ok()).ok_or(io::ErrorKind::ConnectionRefused)?;
        Ok(Box::new(client))
    }
}

pub struct Machine {
    pub disk: SimulatedDisk,
    /// Its configuration.
    pub members: Vec<Member>,
    server: PeerServer,
    running: Option<(Group, Arc<Recorder>)>,
}

pub struct World {
    pub machines: Vec<Machine>,
    pub auto_bootstrap: bool,
    pub retention: Retention,
    pub acknowledged: Vec<Bytes>,
    /// The machines that have set a log aside.
    pub set_aside: Vec<usize>,
    dialer: Arc<Dialer>,
    /// The source of seeds, replica ids, commands and wall-clock times.
    counter: u64,
}

pub fn simulate(scenario: impl AsyncFnOnce(&mut World)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(async { scenario(&mut World::new()).await });
}

pub fn members(machines: &[usize]) -> Vec<Member> {
    machines.iter().map(|at| Member { node: identity(*at).node, peer_addr: at.to_string() }).collect()
}

fn identity(at: usize) -> Identity {
    Identity { cluster: "test".to_owned(), group: GroupId(1), node: NodeId(at as u64 + 1) }
}

fn writer() -> WriterSpawn {
    WriterSpawn::Task { latency: Arc::new(|| Duration::from_millis(2)) }
}

impl World {
    fn new() -> Self {
        let (mut machines, mut ports) = (Vec::new(), Vec::new());
        for _ in ALL {
            let (server, (port, incoming)) = (PeerServer::new(), mpsc::unbounded_channel());
            let incoming = UnboundedReceiverStream::new(incoming).map(Ok::<DuplexStream, io::Error>);
            tokio::spawn(PeerServer::transport().add_service(server.service()).serve_with_incoming(incoming));
            machines.push(Machine {
                disk: SimulatedDisk::new(0),
                members: members(&ALL),
                server,
                running: None,
            });
            ports.push(port);
        }
        let dialer = Arc::new(Dialer(ports));
        Self {
            machines,
            auto_bootstrap: true,
            retention: Retention::default(),
            acknowledged: Vec::new(),
            set_aside: Vec::new(),
            dialer,
            counter: 0,
        }
    }

    fn next(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn store_config(&mut self) -> StoreConfig {
        StoreConfig {
            segment_bytes: 1 << 20,
            fill_ahead_bytes: 64 << 10,
            replica_if_new: ReplicaId(self.next()),
            ..StoreConfig::in_directory("/log")
        }
    }

    pub fn group(&self, at: usize) -> &Group {
        &self.machines[at].running.as_ref().expect("it runs").0
    }

    pub fn state(&self, at: usize) -> &Recorder {
        &self.machines[at].running.as_ref().expect("it runs").1
    }

    pub fn has_file(&self, at: usize, name: &str) -> bool {
        self.machines[at].disk.contents(&Path::new("/log").join(name)).is_some()
    }

    pub async fn start(&mut self, at: usize) {
        let (seed, store, Identity { cluster, group, node }) =
            (self.next(), self.store_config(), identity(at));
        let machine = &mut self.machines[at];
        // Nothing of the previous process can reach the copy.
        machine.disk = machine.disk.fork(seed);
        let (name, members) = ("one".to_owned(), machine.members.clone());
        let (timings, retention) = (Timings::default(), self.retention.clone());
        let config = GroupConfig { cluster, group, name, node, members, timings, retention, store };
        let (disk, connect) = (Arc::new(machine.disk.clone()), self.dialer.clone());
        let environment = Environment {
            disk,
            writer: writer(),
            connect,
            controls: ControlLinks::default(),
            proposers: None,
            seed,
        };
        let options = StartOptions {
            auto_bootstrap: self.auto_bootstrap,
            started_at: UnixMillis(seed),
            ..StartOptions::default()
        };
        let state = Arc::new(Recorder::default());
        *state.disk.lock() = Some(Arc::clone(&environment.disk));
        let group = Group::open_with(config, state.clone(), environment, options).await.expect("opens");
        machine.server.add(&group);
        machine.running = Some((group, state));
    }

    /// Under load, and slowly enough for an election after each start.
    pub async fn start_in_order(&mut self, order: &[usize]) {
        for at in order {
            self.start(*at).await;
            self.run_for(2).await;
        }
    }

    pub async fn stop(&mut self, machines: &[usize]) {
        for at in machines {
            self.machines[*at].server.remove(GroupId(1));
            if let Some((group, _)) = self.machines[*at].running.take() {
                group.shutdown().await;
            }
        }
    }

    pub fn erase(&mut self, at: usize) {
        self.machines[at].disk = SimulatedDisk::new(0);
    }

    /// Proposes to every replica that considers itself the leader.
    pub async fn run_for(&mut self, seconds: u64) {
        let end = Instant::now() + Duration::from_secs(seconds);
        while Instant::now() < end {
            self.tick().await;
            for at in ALL {
                let command = Bytes::from(self.next().to_string());
                if let Some((group, _)) = &self.machines[at].running
                    && group.status().is_leader_ready
                    && let Ok(Ok(command)) = timeout(TICK, group.propose(command)).await
                {
                    self.acknowledged.push(command);
                }
            }
        }
    }

    /// Does what a broker's supervisor does with a replica that has stopped.
    async fn tick(&mut self) {
        sleep(TICK).await;
        for at in ALL {
            let running = self.machines[at].running.as_ref();
            let Some(fault) = running.and_then(|(group, _)| group.fault().now_or_never()) else { continue };
            self.stop(&[at]).await;
            if self.has_file(at, "contested") {
                continue;
            }
            assert!(self.has_file(at, "diverged"), "machine {at}: {fault}");
            self.set_aside.push(at);
            self.set_aside.sort_unstable();
            self.erase(at);
            self.machines[at].members = members(&ALL);
            self.start(at).await;
        }
    }

    /// Waits until the machines vote in one group and have every acknowledged command. Returns their commands.
    pub async fn converge(&mut self, machines: &[usize]) -> Vec<Bytes> {
        for _ in 0..300 {
            self.tick().await;
            let log_of = |at: &usize| {
                let (group, state) = self.machines[*at].running.as_ref()?;
                let status = group.status();
                let is_settled = status.is_voter && status.leader.is_some() && status.applied == status.last;
                let commands: Vec<_> =
                    state.recorded().commands.into_iter().map(|(.., command)| command).collect();
                is_settled.then(|| (group.identity(), status.last, commands))
            };
            let logs: Vec<_> = machines.iter().map(log_of).collect();
            if let Some((.., commands)) = logs[0].as_ref().filter(|_| logs.iter().all(|log| *log == logs[0]))
            {
                let lost: Vec<_> = self.acknowledged.iter().filter(|it| !commands.contains(it)).collect();
                assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");
                return commands.clone();
            }
        }
        let running = self.machines.iter().flat_map(|machine| &machine.running);
        let found: Vec<_> = running.map(|(group, _)| (group.history_problem(), group.status())).collect();
        panic!("no common history: {found:#?}");
    }

    /// `backup` is a copy of the disk of machine 0, on which it is restored.
    pub async fn restore(&mut self, backup: &SimulatedDisk) {
        let saved = LogStore::open(self.store_config(), identity(0), Arc::new(backup.fork(0)), writer())
            .expect("opens");
        let entries = saved
            .read(LogIndex(0)..saved.last_id().expect("an entry").index.next(), usize::MAX)
            .expect("readable");
        self.erase(0);
        let disk = Arc::new(self.machines[0].disk.clone());
        let import = Import::begin(self.store_config(), identity(0), disk, None).await.expect("begins");
        import.append(&entries).await.expect("appended");
        self.found(0, import).await;
    }

    pub async fn recover(&mut self, at: usize) {
        self.machines[at].disk = self.machines[at].disk.fork(0);
        let disk = Arc::new(self.machines[at].disk.clone());
        let import = Import::in_place(self.store_config(), identity(at), disk, Term(0)).expect("opens");
        self.found(at, import).await;
    }

    async fn found(&mut self, at: usize, import: Import) {
        let members = ALL.map(|at| identity(at).node).into();
        let founding = Founding { at: UnixMillis(self.next()), members, is_repeat: false };
        import.with_founding(founding).finish(at.to_string(), None).await.expect("finished");
    }
}
