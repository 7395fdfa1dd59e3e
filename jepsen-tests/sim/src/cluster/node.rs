//! A broker process with several replicas, and the disk that outlives it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail};
use ledgermq_broker::execution::agreement::Agreement;
use ledgermq_broker::execution::{Blocking, Executor, HostedGroup, Parts, Settings, Waiters, WakeLongPolls};
use ledgermq_common::clock::Clock;
use ledgermq_common::{GroupId, NodeId};
use ledgermq_edge::Edge;
use ledgermq_edge::routing::forward::server::forward_service;
use ledgermq_raft_store::group::{Environment, GroupConfig, Member, Retention, Timings};
use ledgermq_raft_store::io::{Disk as _, SimulatedDisk};
use ledgermq_raft_store::store::{ReplicaId, StoreConfig, WriterSpawn};
use ledgermq_raft_store::{ControlLinks, Group, PeerServer};
use ledgermq_state::{BrokerState, CheckpointMode, KeptStore, StateConfig};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_stream::wrappers::ReceiverStream;
use turmoil::net::TcpListener;

use super::clocks::{self, MachineClock};
use super::eviction::bucket;
use super::topology::{Phase, SimTopology};
use super::witness::{TrueClock, Witnessed};
use super::{Cluster, GROUPS, TICK_MS, group_name};
use crate::background::{self, Simulation};
use crate::leader::settings;
use crate::network::SimConnect;
use crate::node::{CLUSTER, PEER_PORT, accept_all, peer_address};
use crate::plan::Plan;
use crate::workload::{host_name, node_number};

pub struct Node {
    pub disk: SimulatedDisk,
    /// What it has learned about the last broker group. It is durable, like the cluster map.
    pub last_group: Arc<Mutex<Phase>>,
    pub clock: Arc<MachineClock>,
    /// A process does not start while it is set.
    pub is_off: AtomicBool,
    /// A broker group whose replica it no longer opens.
    pub lost_group: Mutex<Option<u32>>,
    life: Mutex<Option<(Handle, Life)>>,
}

#[derive(Clone)]
pub struct Life {
    pub edge: Edge,
    pub executor: Arc<Executor>,
    pub agreement: Option<Arc<Agreement>>,
}

impl Node {
    pub fn new(seed: u64, index: usize) -> Self {
        Self {
            disk: SimulatedDisk::new(seed << 8 | index as u64),
            last_group: Arc::default(),
            clock: Arc::default(),
            is_off: AtomicBool::new(false),
            lost_group: Mutex::default(),
            life: Mutex::default(),
        }
    }

    pub fn forget_life(&self) {
        *self.life.lock() = None;
    }

    pub fn agreement(&self) -> Option<Arc<Agreement>> {
        self.life.lock().as_ref()?.1.agreement.clone()
    }

    pub fn replica(&self, group: u32) -> Option<Arc<HostedGroup>> {
        self.life.lock().as_ref()?.1.executor.group(&group_name(group))
    }

    /// Runs a request in the process, as a front does. It fails if the process dies first.
    pub async fn call<T: Send + 'static, F>(&self, request: impl FnOnce(Life) -> F) -> anyhow::Result<T>
    where
        F: Future<Output = anyhow::Result<T>> + Send + 'static,
    {
        let Some((runtime, life)) = self.life.lock().clone() else { bail!("the node is down") };
        let task = runtime.spawn(request(life));
        // Polled, because a crash would wake the callers in no fixed order.
        while !task.is_finished() {
            tokio::time::sleep(Duration::from_millis(TICK_MS)).await;
        }
        task.await.context("the node crashed")?
    }
}

pub async fn run(cluster: Arc<Cluster>, index: usize) -> turmoil::Result {
    while cluster.nodes[index].is_off.load(Ordering::Relaxed) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let agreement = cluster.compares_clocks.then(|| clocks::start(&cluster, index));
    let clock: Arc<dyn Clock> = match &agreement {
        Some(agreement) => Arc::new(agreement.clock().clone()),
        None => cluster.common_clock.clone(),
    };
    let (peers, stopping) = (PeerServer::new(), watch::Sender::new(false));
    let connect = Arc::new(SimConnect { network: cluster.network.clone(), host: host_name(index) });
    let executor = Arc::new(Executor::new(NodeId(node_number(index)), Vec::new(), Arc::default()));
    let topology = SimTopology::start(&cluster, index, &executor);
    let edge = Edge::new(executor.clone(), topology, connect.clone(), Arc::clone(&clock));
    let controls = ControlLinks::default();
    let lost = *cluster.nodes[index].lost_group.lock();
    let tiering = cluster.bucket.as_ref().map(|of| bucket::tiering(of, index));
    let (groups, simulation) = match tiering {
        Some(_) => (&GROUPS[..1], Simulation::OneGroup),
        None => (&GROUPS[..], Simulation::SeveralGroups),
    };
    for &(id, members) in groups.iter().filter(|(id, members)| members.contains(&index) && lost != Some(*id))
    {
        let waiters = Arc::new(Waiters::new(Arc::default()));
        let config =
            StateConfig { group: GroupId(id), directory: None, checkpoints: CheckpointMode::OnDemand };
        let state = BrokerState::open(config, Arc::new(WakeLongPolls(Arc::clone(&waiters))))?;
        state.assert_invariants();
        let machine = Witnessed {
            node: index,
            group: id,
            state: Arc::clone(&state),
            witness: Arc::clone(&cluster.witness),
            bucket: cluster.bucket.clone(),
        };
        let disk = cluster.nodes[index].disk.clone();
        disk.create_directory(Path::new("/data"))?;
        let environment = Environment {
            disk: Arc::new(disk),
            writer: WriterSpawn::Task { latency: Arc::new(|| Duration::from_millis(1)) },
            connect: connect.clone(),
            controls: controls.clone(),
            proposers: None,
            seed: (cluster.seed ^ TrueClock.now().get()) << 8 | u64::from(id) << 4 | index as u64,
        };
        let (mut config, mut settings) = (group_config(id, members, index), settings(index, &Plan::draw(0)));
        if tiering.is_some() {
            free_segments_soon(&mut config, &mut settings);
            state.attach_kept_store(KeptStore::open(Arc::clone(&environment.disk), &config.store.directory)?);
        }
        let group = Group::open(config, Arc::new(machine), environment).await?;
        peers.add(&group);
        if let Some(agreement) = &agreement {
            agreement.note_log_time(state.now(), true);
            settings.retention.retention_ms = clocks::RETENTION_S * 1_000;
        }
        let hosted = HostedGroup::new(Parts {
            tiering: tiering.clone(),
            name: group_name(id),
            records: Arc::new(group.clone()),
            group,
            state,
            waiters,
            clock: Arc::clone(&clock),
            agreement: agreement.clone(),
            blocking: Blocking::InPlace,
            settings: Settings { auto_create_topics: false, log_room_min_bytes: 0, ..settings },
            metrics: Arc::default(),
            quotas: Arc::default(),
            stopping: stopping.subscribe(),
        });
        hosted.begin();
        background::start(simulation, &hosted, edge.clone());
        executor.add(hosted);
    }
    let listener = TcpListener::bind(("0.0.0.0", PEER_PORT)).await?;
    let incoming = ReceiverStream::new(accept_all(listener, cluster.network.clone(), host_name(index)));
    let server =
        PeerServer::transport().add_service(peers.service()).add_service(forward_service(executor.clone()));
    *cluster.nodes[index].life.lock() = Some((Handle::current(), Life { edge, executor, agreement }));
    Ok(server.serve_with_incoming(incoming).await?)
}

/// So that what is evicted leaves the disks within seconds.
fn free_segments_soon(config: &mut GroupConfig, settings: &mut Settings) {
    config.store.segment_bytes = 64 << 10;
    config.retention = Retention {
        snapshot_every_bytes: 16 << 10,
        purge_margin_entries: 8,
        check_interval_ms: 200,
        ..Retention::default()
    };
    settings.retention.segment_bytes = config.store.segment_bytes;
    settings.retention.log_bytes_max = 0;
    settings.entry_limits.carried_bytes = 2 << 10;
}

pub fn group_config(id: u32, members: [usize; 3], index: usize) -> GroupConfig {
    GroupConfig {
        cluster: CLUSTER.to_owned(),
        group: GroupId(id),
        name: group_name(id).to_string(),
        node: NodeId(node_number(index)),
        members: members
            .map(|node| Member { node: NodeId(node_number(node)), peer_addr: peer_address(node) })
            .into(),
        // Heartbeats would take much of the time of a run.
        timings: Timings {
            heartbeat_interval_ms: 300,
            election_timeout_ms_min: 750,
            election_timeout_ms_max: 1_200,
            ..Timings::default()
        },
        retention: Retention::default(),
        store: StoreConfig {
            segment_bytes: 64 << 10,
            fill_ahead_bytes: 16 << 10,
            replica_if_new: ReplicaId(u64::from(id) << 4 | node_number(index)),
            ..StoreConfig::in_directory(PathBuf::from(format!("/data/{id}")))
        },
    }
}
