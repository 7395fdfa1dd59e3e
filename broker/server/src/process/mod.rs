//! A broker process from start to end.
//!
//! ```text
//! start: peer_tls (read) ─► data dir (claim) ─► ports (bind) ─► peer port ─► a supervisor for each group
//!        ─► client and http ports
//! stop:  not ready ─► [`drain`] ─► announce no more ─► hand leadership over ─► end polls and telemetry, GOAWAY
//!        ─► answer what is in progress ─► close groups ─► a last checkpoint of each
//! ```
//!
//! Ports are bound before groups are opened, so that a second process on the same machine fails
//! before it touches a log; the groups then open concurrently ([`supervisor`]).
//!
//! | Failure | What happens |
//! |---|---|
//! | anything before the ports are served | [`StartError`], one line that names what to change |
//! | a group fails to open | the other groups are served; [`StartError`] once every group has failed |
//! | corruption in a group | that group is closed and repaired; the other groups are served |
//! | a failed write, sync or apply | the process ends at once with status [`FAULT_EXIT_STATUS`] |
//! | a full disk | none: a group waits for the little it needs to open, and a running broker refuses messages |
//! | a step of the stop takes too long | the next one begins; the steps after the drain take at most ten seconds |

mod announce;
pub mod init;
mod kafka;
mod mqtt;
mod peer_port;
mod ports;
mod raft_runtime;
mod remoting;
pub mod restore;
mod spare_room;
mod supervisor;
mod topology;
mod web;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use futures_util::future::{join, join_all};
use ledgermq_common::GroupId;
use ledgermq_common::steady_clock::SteadyClock;
use ledgermq_edge::Edge;
use ledgermq_edge::request::topology::home_of;
use ledgermq_edge::routing::forward::identity::SameCluster;
use ledgermq_edge::routing::forward::server::forward_service_with;
use ledgermq_grpc::admin as grpc_admin;
use ledgermq_grpc::route::RouteEndpointsError;
use ledgermq_grpc::{Front, FrontConfig};
use ledgermq_peers::PeerTls;
use ledgermq_peers::files::CHECK_INTERVAL;
use ledgermq_raft_store::{ControlLinks, PeerServer};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;

use crate::config::{BrokerConfig, InvalidValue};
use crate::execution::{Executor, WaiterCount};
use crate::metrics::Metrics;
pub use crate::node::access::check_files;
use crate::node::closed_groups::ClosedGroups;
use crate::node::data_dir::DataDir;
pub use crate::node::{Closed, ClusterMap, MapKeeper, Node, Report, StartError, archive, drain, stalls};
use crate::node::{access, balancer, frame_repair, groups};
use crate::{admin, http};
use raft_runtime::RaftRuntime;
use spare_room::SpareRoom;
pub use supervisor::FAULT_EXIT_STATUS;
use supervisor::{OnFault, Supervisor, turned_true};
use topology::BrokerTopology;

/// The client ports wait this long for the groups, so that a normal start never shows a closed group.
const OPENING_GRACE: Duration = Duration::from_secs(2);
/// Time limits of the steps of a shutdown; 12 seconds in total.
const HAND_OVER_TIME: Duration = Duration::from_millis(2_750);
const PROBE_TIME: Duration = Duration::from_millis(250);
const DRAIN_TIME: Duration = Duration::from_secs(4);
const CLOSE_TIME: Duration = Duration::from_secs(2);
/// Without its last checkpoint a group applies more of its log again at the next start.
const LAST_CHECKPOINT_TIME: Duration = Duration::from_secs(1);
const RELEASE_TIME: Duration = Duration::from_secs(2);

/// Where a running broker listens; differs from the configuration where that says port 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BrokerAddrs {
    pub client: SocketAddr,
    pub peer: SocketAddr,
    pub http: SocketAddr,
    pub web: Option<SocketAddr>,
    pub kafka: Option<SocketAddr>,
    pub mqtt: Option<SocketAddr>,
}

/// Why [`run`] ended other than by a signal.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Start(#[from] StartError),
    #[error("failed to start the async runtime: {0}")]
    Runtime(std::io::Error),
    #[error("failed to install the signal handlers: {0}")]
    Signals(std::io::Error),
}

/// What a process that runs a broker may want to tell its supervisor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The ports accept connections.
    Serving,
    /// SIGTERM or SIGINT arrived.
    Stopping,
}

/// A running broker. Dropping it without [`Broker::shutdown`] stops its tasks without ceremony.
pub struct Broker {
    addrs: BrokerAddrs,
    node: Arc<Node>,
    edge: Edge,
    signals: Signals,
    /// One task for each front. It ends when its port is closed and its requests in flight have their responses.
    fronts: Vec<tokio::task::JoinHandle<()>>,
    /// This front closes first, because the end of each of its connections is a log entry.
    mqtt: AbortOnDropHandle<()>,
    tasks: JoinSet<()>,
    closed: Arc<ClosedGroups>,
    _peer_port: AbortOnDropHandle<()>,
    // Ends before the data directory is another's.
    _raft: RaftRuntime,
    data_dir: Arc<DataDir>,
}

/// The steps of the stop, each told to those it concerns.
struct Signals {
    /// Not ready any more; announce no more.
    leaving: watch::Sender<bool>,
    /// Leadership is handed over: long polls end.
    handed_over: watch::Sender<bool>,
    /// The client port closes.
    closing: watch::Sender<bool>,
}

impl Broker {
    /// Claims the data directory, serves the ports and starts to open the hosted groups. Returns when the
    /// ports accept connections; `/readyz` tells whether the groups are open and have leaders.
    pub async fn start(config: BrokerConfig) -> Result<Self, StartError> {
        Self::start_from(config, None).await
    }

    /// As [`Self::start`], inside a process that does other work. After a failed write, sync or apply the replica
    /// stays closed, and [`Node::closed_groups`] reports the fault; the process does not exit.
    pub fn start_embedded(config: BrokerConfig) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::start_with(config, None, OnFault::CloseReplica))
    }

    /// As [`Self::start`], for a configuration that was read from a file. The broker records beside that file
    /// the members that its groups gain.
    pub fn start_from(
        config: BrokerConfig,
        config_file: Option<&Path>,
    ) -> BoxFuture<'_, Result<Self, StartError>> {
        Box::pin(Self::start_with(config, config_file, OnFault::ExitProcess))
    }

    async fn start_with(
        config: BrokerConfig,
        config_file: Option<&Path>,
        on_fault: OnFault,
    ) -> Result<Self, StartError> {
        config.validate()?;
        let guard = Arc::new(access::guard(&config)?);
        let mut first_administrator = access::first_administrator(&config, &guard)?;
        let peer_tls = PeerTls::load(&config.peer_tls)?;
        let admission = access::admission(&config, &guard)?;
        let schemas = access::schemas(&config);
        let front_config = front_config(&config)?;
        let archive = archive::Archive::open(&config.archive)?.map(Arc::new);
        let tiering = crate::node::tiering::open(&config).map_err(StartError::Tiering)?;
        let data_dir = DataDir::claim(&config.storage.data_dir, &config.cluster.name, config.node_id())?;
        admission.keep_lists_in(data_dir.root())?;
        let data_dir = Arc::new(data_dir);
        restore::refuse_unfinished(&data_dir)?;
        groups::refuse_newer(&config, &data_dir)?;
        let maps = Arc::new(MapKeeper::load(&config).with_copy_beside(config_file)?);
        maps.check_names()?;
        let spare_room = SpareRoom::in_directory(&config.storage.data_dir);
        if let Err(error) = spare_room.give() {
            tracing::warn!(%error, "failed to create the reserve file for a full disk");
        }
        let raft = RaftRuntime::start(&config).map_err(StartError::RaftThreads)?;
        let ports = ports::bind(&config, &data_dir, &peer_tls, &admission, &raft)
            .await
            .inspect_err(|_| data_dir.abandon())?;
        let addrs = BrokerAddrs {
            client: ports.client.local_addr(),
            peer: ports.peer.local_addr(),
            http: local_addr("listen.http", &ports.http)?,
            web: ports.web.as_ref().map(|web| web.local_addr()),
            kafka: ports.kafka.as_ref().map(|kafka| kafka.local_addr()),
            mqtt: ports.mqtt.as_ref().map(|mqtt| mqtt.local_addr()),
        };

        let signals = Signals {
            leaving: watch::Sender::new(false),
            handed_over: watch::Sender::new(false),
            closing: watch::Sender::new(false),
        };
        let clock = SteadyClock::start();
        let closed = Arc::new(ClosedGroups::all_opening(config.hosted_groups().map(groups::name_of)));
        let shared = Arc::new(groups::Shared {
            clock: clock.clone(),
            agreement: Arc::new(admin::comparison::agreement(&config, clock.clone())),
            waiters: Arc::new(WaiterCount::default()),
            metrics: Arc::new(Metrics::default()),
            quotas: Arc::default(),
            peer_tls: Arc::clone(&peer_tls),
            controls: ControlLinks::default(),
            maps: Arc::clone(&maps),
            stopping: signals.handed_over.subscribe(),
            data_dir: Arc::clone(&data_dir),
            closed: Arc::clone(&closed),
            diverged: Arc::default(),
            archive,
            tiering,
            raft: raft.handle(),
        });
        let peers = PeerServer::new();
        let executor = Executor::new(config.node_id(), Vec::new(), Arc::clone(&shared.metrics));
        let executor = Arc::new(executor.guarded(Arc::clone(&guard)));
        let topology = Arc::new(BrokerTopology::new(&config, Arc::clone(&maps), Arc::clone(&executor)));
        let edge = Edge::guarded(
            executor.clone(),
            topology,
            peer_tls.clone(),
            Arc::new(clock.clone()),
            Arc::clone(&guard),
        );
        let front = Front::new(front_config, edge.clone());
        let certificate = ports.client.certificate();
        let (leaving, drain) = (signals.leaving.subscribe(), Arc::clone(edge.router().drain()));
        let node = Node::new(
            &shared,
            Arc::clone(&executor),
            (certificate, Arc::clone(&admission), ports.budget),
            leaving,
            drain,
        );

        let mut tasks = JoinSet::new();
        tasks.spawn(spare_room.keep());
        let names = config.hosted_groups().map(|entry| (GroupId(entry.id), groups::name_of(entry)));
        tasks.spawn(Arc::clone(&shared.diverged).scan(Arc::clone(&data_dir), names.collect()));
        tasks.spawn(Arc::clone(&peer_tls).watch(CHECK_INTERVAL));
        tasks.spawn(admission.watch());
        let comparison = admin::comparison::Comparison::new(Arc::clone(&node));
        let (comparing, compared) = tokio::sync::oneshot::channel();
        tasks.spawn(comparison.clone().run(comparing));
        let sampler = admin::Sampler::new(Arc::clone(&node));
        let admin = admin::service(edge.clone(), Arc::clone(&node), Arc::clone(&sampler), schemas);
        let admin = admin.with_audit_journal(data_dir.audit_journal());
        tasks.spawn(admin.forward_audit_journal());
        let kafka_address = addrs.kafka.map(|bound| config.advertised_kafka(bound)).unwrap_or_default();
        let identified = Arc::clone(&node);
        let same_cluster = SameCluster::new(move || identified.cluster_identity());
        let forwarded = forward_service_with(
            edge.producer().rerouting(executor.clone()),
            Arc::clone(edge.router().drain()),
            kafka_address.clone(),
        );
        let peer_admin = grpc_admin::service(admin.clone(), grpc_admin::Callers::Nodes);
        // Raft, repairs and the gossip have the identity in their messages.
        let peer_routes = Routes::new(peers.service())
            .add_service(frame_repair::service(&config.cluster.name, &data_dir))
            .add_service(admin::rosters::service(Arc::clone(&node)))
            .add_service(comparison.service())
            .add_service(InterceptedService::new(forwarded, same_cluster.clone()))
            .add_service(InterceptedService::new(balancer::service(Arc::clone(&node)), same_cluster.clone()))
            .add_service(InterceptedService::new(peer_admin, same_cluster));
        let peer_port =
            AbortOnDropHandle::new(raft.spawn(peer_port::serve(ports.peer, peer_routes, raft.forwarding())));
        let (follower, quotas, id) = (edge.clone(), Arc::clone(&shared.quotas), config.node_id());
        tasks.spawn(async move { follower.metadata().follow_quotas(&quotas, id).await });
        let home = home_of(&maps.map().view).map(|home| home.name.clone());
        for entry in config.hosted_groups() {
            let name = groups::name_of(entry);
            let supervisor = Supervisor {
                first_administrator: first_administrator.take_if(|_| home.as_ref() == Some(&name)),
                entry: entry.clone(),
                name,
                shared: Arc::clone(&shared),
                node: Arc::clone(&node),
                executor: Arc::clone(&executor),
                edge: edge.clone(),
                peers: peers.clone(),
                leaving: signals.leaving.subscribe(),
                on_fault,
            };
            tasks.spawn(supervisor.run());
        }
        tokio::select! {
            biased;
            error = no_group_opens(&closed) => {
                tasks.shutdown().await;
                return Err(error);
            }
            () = closed.attempted() => {}
            () = tokio::time::sleep(OPENING_GRACE) => {}
        }
        // The fronts compute delivery times from this node's clock.
        drop(compared.await);
        if executor.groups().all(|hosted| hosted.group().was_blank()) {
            // Its configuration may lack groups, and sends must not be placed by a part of them.
            maps.set_unconfirmed(config.nodes.len() > 1);
            admin::rosters::exchange(&node).await;
        }
        tasks.spawn(balancer::run(Arc::clone(&node)));
        tasks.spawn(stalls::watch(Arc::clone(&node)));
        tasks.spawn(admin::keep_history(Arc::clone(&node), edge.clone()));
        tasks.spawn(admin::rosters::keep_current(Arc::clone(&node)));
        tasks.spawn(http::serve(ports.http, Arc::clone(&node), turned_true(signals.closing.subscribe())));
        if !ports.remoting.is_empty() {
            // Only RocketMQ's tools read the rates.
            tasks.spawn(sampler.run());
        }
        let admin_routes = Routes::new(grpc_admin::service(admin.clone(), grpc_admin::Callers::Clients));
        let closing = turned_true(signals.closing.subscribe()).boxed().shared();
        let routes =
            admin_routes.add_service(ledgermq_keda::service(admin.clone(), token_of(closing.clone())));
        let closed_token = token_of(closing.clone());
        let (quotas, leaving) =
            (Arc::clone(&shared.quotas), token_of(turned_true(signals.leaving.subscribe())));
        let mqtt = tokio::spawn(mqtt::serve(ports.mqtt, edge.clone(), quotas, Arc::clone(&node), leaving));
        let fronts = vec![
            tokio::spawn(front.serve(ports.client.into_incoming(closing.clone()), routes)),
            tokio::spawn(web::serve(ports.web, admin.clone(), Arc::clone(&node), closing)),
            tokio::spawn(kafka::serve(
                ports.kafka,
                kafka_address,
                admin.clone(),
                Arc::clone(&node),
                closed_token.clone(),
            )),
            tokio::spawn(remoting::serve(ports.remoting, admin, Arc::clone(&node), closed_token)),
        ];
        if guard.is_on() {
            let follower = edge.clone();
            tasks.spawn(async move { follower.metadata().follow_users().await });
        }
        if let Some(open) = access::open_to_everybody(&config) {
            tracing::warn!("{open}");
        }
        tracing::info!(node = config.node.id, client = %addrs.client, peer = %addrs.peer, http = %addrs.http,
            "broker started");
        Ok(Self {
            addrs,
            node,
            edge,
            signals,
            fronts,
            mqtt: AbortOnDropHandle::new(mqtt),
            tasks,
            closed,
            _peer_port: peer_port,
            _raft: raft,
            data_dir,
        })
    }

    pub fn addrs(&self) -> BrokerAddrs {
        self.addrs
    }

    /// The handle through which fronts reach the broker groups.
    pub fn edge(&self) -> &Edge {
        &self.edge
    }

    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// Leaves the routes of RocketMQ 4 clients, and returns when they have moved to other nodes.
    pub async fn drain(&self) {
        drain::until_clients_moved(&self.node, &self.edge).await;
    }

    /// Hands leadership over, finishes or hands back what is in progress, and closes. Takes at
    /// most ten seconds.
    pub async fn shutdown(mut self) {
        self.edge.metadata().report_all_activity().await;
        let leads = self.node.hosted_groups().any(|hosted| hosted.leads());
        let draining = &if leads { self.edge.router().draining_nodes(PROBE_TIME).await } else { Vec::new() };
        self.signals.leaving.send_replace(true);
        self.edge.router().end_polls();
        let hand_overs = self.node.hosted_groups().map(|hosted| async move {
            if let Err(error) = hosted.transfer_avoiding(draining, HAND_OVER_TIME).await {
                tracing::warn!(group = %hosted.name(), %error, "failed to transfer leadership before the shutdown");
            }
        });
        let devices = tokio::time::timeout(HAND_OVER_TIME, &mut self.mqtt);
        if join(join_all(hand_overs), devices).await.1.is_err() {
            tracing::warn!(
                "some MQTT connections were not closed in time; their sessions will count as lost"
            );
            self.mqtt.abort();
        }

        self.signals.handed_over.send_replace(true);
        self.edge.router().stop();
        self.signals.closing.send_replace(true);
        if tokio::time::timeout(DRAIN_TIME, join_all(&mut self.fronts)).await.is_err() {
            tracing::warn!("some requests were still in flight when the client ports were closed");
            self.fronts.iter().for_each(tokio::task::JoinHandle::abort);
        }

        let closes = self.node.hosted_groups().map(|hosted| async move { hosted.group().shutdown().await });
        if tokio::time::timeout(CLOSE_TIME, join_all(closes)).await.is_err() {
            tracing::warn!("a group did not close in time; it will recover at the next start");
        }
        self.tasks.shutdown().await;

        let checkpoints = self.node.hosted_groups().map(|hosted| {
            let (name, state) = (hosted.name().clone(), Arc::clone(hosted.state()));
            tokio::task::spawn_blocking(move || {
                if let Err(error) = state.close() {
                    tracing::warn!(group = %name, %error, "failed to write a checkpoint during the shutdown");
                }
            })
        });
        if tokio::time::timeout(LAST_CHECKPOINT_TIME, join_all(checkpoints)).await.is_err() {
            tracing::warn!("the shutdown checkpoint timed out; the next start will replay more of the log");
        }

        // Aborted tasks drop their references later, on other threads, and the caller may restart at once.
        let released = self.data_dir.released();
        drop(self);
        if tokio::time::timeout(RELEASE_TIME, released).await.is_err() {
            tracing::warn!("a background task still holds the lock of the data directory");
        }
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.fronts.iter().for_each(tokio::task::JoinHandle::abort);
        self.tasks.abort_all();
    }
}

/// The whole life of a broker process: builds the runtime `config` asks for, runs until SIGTERM or
/// SIGINT, drains until the clients have moved or a second signal arrives, and shuts down.
/// A fault of a group ends the process from inside with a status other than 0.
///
/// `reached` is told of each stage, inside the runtime.
pub fn run(config: BrokerConfig, reached: impl Fn(Stage)) -> Result<(), RunError> {
    run_from(config, None, &reached)
}

/// As [`run`], for a configuration that was read from a file; see [`Broker::start_from`].
///
/// This function is not generic, or the calling crate would compile the whole broker a second time.
pub fn run_from(
    config: BrokerConfig,
    config_file: Option<&Path>,
    reached: &dyn Fn(Stage),
) -> Result<(), RunError> {
    config.validate().map_err(StartError::from)?;
    let runtime = match config.worker_threads {
        1 => tokio::runtime::Builder::new_current_thread().enable_all().build(),
        0 => tokio::runtime::Builder::new_multi_thread().enable_all().build(),
        threads => tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build(),
    }
    .map_err(RunError::Runtime)?;
    let result = runtime.block_on(async {
        use tokio::signal::unix::{SignalKind, signal};
        let mut terminate = signal(SignalKind::terminate()).map_err(RunError::Signals)?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(RunError::Signals)?;
        let broker = tokio::select! {
            biased;
            _ = terminate.recv() => return Ok(()),
            _ = interrupt.recv() => return Ok(()),
            started = Broker::start_from(config, config_file) => started?,
        };
        reached(Stage::Serving);
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            error = no_group_opens(&broker.closed) => return Err(error.into()),
        }
        tracing::info!("stopping");
        reached(Stage::Stopping);
        tokio::select! {
            () = broker.drain() => {}
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        broker.shutdown().await;
        Ok(())
    });
    // A blocking read that hangs must not hold the process up.
    runtime.shutdown_background();
    result
}

/// Resolves when every hosted group has failed to open, so that the process has no reason to run.
async fn no_group_opens(closed: &ClosedGroups) -> StartError {
    let (name, reason) = closed.all_failed().await;
    StartError::Group { name: name.to_string(), reason }
}

fn front_config(config: &BrokerConfig) -> Result<FrontConfig, StartError> {
    let invalid = |key: &str, value: &str, reason: &str| {
        StartError::Config(InvalidValue {
            key: key.to_owned(),
            value: value.to_owned(),
            reason: reason.to_owned(),
        })
    };
    let endpoints = &config.route.endpoints;
    let advertised = config.advertised_client();
    Ok(FrontConfig {
        route_endpoints: endpoints
            .parse()
            .map_err(|e: RouteEndpointsError| invalid("route.endpoints", endpoints, e.reason))?,
        advertised: advertised
            .parse()
            .map_err(|e: RouteEndpointsError| invalid("advertise.client", &advertised, e.reason))?,
    })
}

fn local_addr(key: &'static str, listener: &tokio::net::TcpListener) -> Result<SocketAddr, StartError> {
    listener.local_addr().map_err(|error| StartError::Port {
        key,
        address: String::new(),
        reason: error.to_string(),
    })
}

/// Cancelled when `step` is reached.
fn token_of(step: impl Future<Output = ()> + Send + 'static) -> CancellationToken {
    let token = CancellationToken::new();
    let reached = token.clone();
    tokio::spawn(async move {
        step.await;
        reached.cancel();
    });
    token
}
