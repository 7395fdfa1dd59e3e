//! Whole brokers in this process, on loopback ports and in temporary directories, and a client that
//! speaks to one of them as an SDK does.

#[path = "../../../../../common/listener/tests/port/authority.rs"]
pub mod authority;
pub mod client;
#[path = "../../../../state/src/tests/small_disk.rs"]
pub mod small_disk;

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::{Arc, Mutex, Once, PoisonError};
use std::time::{Duration, Instant};

use ledgermq_broker::config::{GroupEntry, NodeEntry};
use ledgermq_broker::execution::HostedGroup;
use ledgermq_broker::{Broker, BrokerConfig};
use ledgermq_edge::Edge;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::{
    PreviewPurgeRequest, PurgePreview, PurgeTopicRequest, TransferLeadershipRequest,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;
use tokio::net::TcpSocket;
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};

pub use client::Client;

/// How long a condition may take on a machine that does other things as well.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// A cluster of `nodes` brokers with one group, `g`, whose members they all are.
pub struct Cluster {
    pub nodes: Vec<Node>,
    _directory: TempDir,
}

/// One broker with a runtime of its own, so that it can end as suddenly as a process.
pub struct Node {
    pub config: BrokerConfig,
    /// The broker is dropped before its runtime: tasks that die one by one with a runtime look like
    /// a fault to those that watch for one.
    running: Option<(Broker, Runtime)>,
}

impl Cluster {
    pub fn start(nodes: usize) -> Self {
        Self::start_with(nodes, |_| {})
    }

    pub fn start_with(nodes: usize, adjust: impl Fn(&mut BrokerConfig)) -> Self {
        Self::configured(nodes, adjust).started()
    }

    /// None of its nodes runs yet.
    pub fn configured(nodes: usize, adjust: impl Fn(&mut BrokerConfig)) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut configs = configs(nodes, directory.path());
        configs.iter_mut().for_each(adjust);
        configs.iter_mut().for_each(add_requested_groups);
        Self {
            nodes: configs.into_iter().map(|config| Node { config, running: None }).collect(),
            _directory: directory,
        }
    }

    pub fn started(mut self) -> Self {
        self.nodes.iter_mut().for_each(Node::start);
        self.wait_ready();
        self
    }

    /// A placeholder while the cluster is worked on elsewhere.
    pub fn none() -> Self {
        Self { nodes: Vec::new(), _directory: tempfile::tempdir().expect("a temporary directory") }
    }

    pub fn wait_ready(&self) {
        for node in self.nodes.iter().filter(|node| node.running.is_some()) {
            node.wait_ready();
        }
    }

    /// The position of the node that leads, once the running nodes agree on one that runs.
    pub fn leader(&self) -> usize {
        eventually("a leader", || {
            self.nodes.iter().position(|node| {
                node.running.as_ref().is_some_and(|(broker, _)| {
                    broker.node().closed_groups().is_empty()
                        && broker.node().hosted_groups().all(|hosted| hosted.leads())
                })
            })
        })
    }

    /// A node that runs and does not lead.
    pub fn follower(&self) -> usize {
        let leader = self.leader();
        let runs = |at: &usize| self.nodes[*at].running.is_some();
        (0..self.nodes.len()).filter(runs).find(|at| *at != leader).expect("a follower")
    }
}

impl Node {
    pub fn start(&mut self) {
        self.start_checking(|_| {});
    }

    /// `check` sees the error of each failed attempt.
    pub fn start_checking(&mut self, check: impl Fn(&str)) {
        assert!(self.running.is_none(), "it runs already");
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("a runtime");
        // What was killed a moment ago may still hold its lock and its ports.
        let broker = eventually("the broker to start", || {
            match runtime.block_on(Broker::start(self.config.clone())) {
                Ok(broker) => Some(broker),
                Err(error) => {
                    eprintln!("node {}: {error}", self.config.node.id);
                    check(&error.to_string());
                    None
                }
            }
        });
        self.running = Some((broker, runtime));
    }

    /// As SIGKILL does: connections close, nothing is handed over. What is on the disk stays.
    pub fn kill(&mut self) {
        let (broker, runtime) = self.running.take().expect("it runs");
        drop(broker);
        self.exit(runtime);
    }

    /// Raft's threads end in the background and close the peer port only then; a process closes it when it exits.
    fn exit(&self, runtime: Runtime) {
        runtime.shutdown_timeout(Duration::from_secs(5));
        eventually("the peer port to close", || std::net::TcpStream::connect(&self.config.listen.peer).err());
    }

    /// As SIGTERM does; answers how long it took.
    pub fn shut_down(&mut self) -> Duration {
        let (broker, runtime) = self.running.take().expect("it runs");
        let began = Instant::now();
        runtime.block_on(broker.shutdown());
        let took = began.elapsed();
        self.exit(runtime);
        took
    }

    /// Whether it runs and leads the group of this name.
    pub fn leads(&self, group: &str) -> bool {
        self.running.as_ref().is_some_and(|(broker, _)| {
            broker.node().hosted_groups().any(|hosted| hosted.name().as_str() == group && hosted.leads())
        })
    }

    /// Its replica of the group.
    pub fn hosted(&self) -> Arc<HostedGroup> {
        let (broker, _) = self.running.as_ref().expect("it runs");
        eventually("an open group", || broker.node().hosted_groups().next())
    }

    pub fn all_hosted(&self) -> Vec<Arc<HostedGroup>> {
        self.running.as_ref().expect("it runs").0.node().hosted_groups().collect()
    }

    /// Calls its edge as a front would, on its runtime.
    pub fn at_edge<T>(&self, call: impl AsyncFnOnce(&Edge) -> T) -> T {
        let (broker, runtime) = self.running.as_ref().expect("it runs");
        runtime.block_on(call(broker.edge()))
    }

    /// Receives that wait here.
    pub fn long_polls(&self) -> usize {
        self.running.as_ref().map_or(0, |(broker, _)| broker.node().long_polls())
    }

    pub fn client_addr(&self) -> String {
        self.config.listen.client.clone()
    }

    pub fn kafka_addr(&self) -> &str {
        &self.config.listen.kafka
    }

    pub fn mqtt_addr(&self) -> &str {
        &self.config.listen.mqtt
    }

    pub fn http(&self, path: &str) -> (u16, String) {
        http_get(&self.config.listen.http, path)
    }

    pub fn wait_ready(&self) {
        eventually("the node to be ready", || {
            let (status, body) = self.http("/readyz");
            if status != 200 {
                eprintln!("node {}: {body}", self.config.node.id);
            }
            (status == 200).then_some(())
        });
    }
}

/// Asks again and again until there is an answer, at most for [`PATIENCE`].
pub fn eventually<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(began.elapsed() < PATIENCE, "waited {PATIENCE:?} for {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// `LEDGERMQ_TEST_GROUPS` gives every cluster at least so many broker groups.
fn add_requested_groups(config: &mut BrokerConfig) {
    let Ok(groups) = std::env::var("LEDGERMQ_TEST_GROUPS") else { return };
    for id in (1..=groups.parse().expect("LEDGERMQ_TEST_GROUPS is a number")).skip(config.groups.len()) {
        config.groups.push(GroupEntry { id, name: format!("more-{id}"), ..config.groups[0].clone() });
    }
}

pub fn configs(nodes: usize, directory: &Path) -> Vec<BrokerConfig> {
    let ports = free_ports(nodes * 3);
    let address = |at: usize| format!("127.0.0.1:{}", ports[at]);
    let entries: Vec<NodeEntry> = (0..nodes)
        .map(|at| NodeEntry {
            id: at as u64 + 1,
            peer: address(at * 3),
            client: address(at * 3 + 1),
            ..NodeEntry::default()
        })
        .collect();
    entries
        .iter()
        .enumerate()
        .map(|(at, entry)| {
            let mut config = BrokerConfig::default();
            config.cluster.name = "test".to_owned();
            config.node.id = entry.id;
            config.listen.peer = entry.peer.clone();
            config.listen.client = entry.client.clone();
            config.listen.http = address(at * 3 + 2);
            config.storage.data_dir = directory.join(format!("node-{}", entry.id));
            config.storage.segment_size_bytes = 32 * 1024 * 1024;
            // A busy machine must cause no election. A killed leader is still replaced at once.
            config.raft.election_timeout_min_ms = 1_500;
            config.raft.election_timeout_max_ms = 2_500;
            // `Cluster::leader` expects one node to lead all groups.
            config.balancer.enabled = false;
            config.topics.auto_create = true;
            config.topics.default_queues = 4;
            config.nodes = entries.clone();
            config.groups = vec![GroupEntry {
                id: 1,
                name: "g".to_owned(),
                members: entries.iter().map(|entry| entry.id).collect(),
                ..GroupEntry::default()
            }];
            config
        })
        .collect()
}

/// Ports that stay reserved until the process ends, also while their node is down.
pub fn free_ports(count: usize) -> Vec<u16> {
    free_ports_and_below(count, 0)
}

/// The same; the port so much below each of them is its taker's, too.
pub fn free_ports_and_below(count: usize, below: u16) -> Vec<u16> {
    let reserve_both = |port: &u16| below == 0 || reserve(port - below).is_some();
    std::iter::repeat_with(|| reserve(0).expect("a free port")).filter(reserve_both).take(count).collect()
}

/// Binds a socket that never listens. Linux then assigns the port to no other socket and refuses connections to it.
/// `SO_REUSEADDR` is set afterwards: the bind is exclusive, and a listener can still bind the port by number.
fn reserve(port: u16) -> Option<u16> {
    static RESERVED: Mutex<Vec<TcpSocket>> = Mutex::new(Vec::new());
    static RAISED: Once = Once::new();
    RAISED.call_once(|| {
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("the limit of open files");
    });
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).ok()?;
    socket.set_reuseaddr(true).expect("SO_REUSEADDR");
    let port = socket.local_addr().expect("its address").port();
    RESERVED.lock().unwrap_or_else(PoisonError::into_inner).push(socket);
    Some(port)
}

pub fn http_get(address: &str, path: &str) -> (u16, String) {
    use std::io::{Read as _, Write as _};
    let Ok(mut stream) = std::net::TcpStream::connect(address) else { return (0, String::new()) };
    let request = format!("GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n");
    let mut response = String::new();
    if stream.write_all(request.as_bytes()).is_err() || stream.read_to_string(&mut response).is_err() {
        return (0, String::new());
    }
    let status = response.split(' ').nth(1).and_then(|code| code.parse().ok()).unwrap_or(0);
    let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    (status, body.to_owned())
}

pub async fn admin(cluster: &Cluster, node: usize) -> AdminClient<Channel> {
    let address = format!("http://{}", cluster.nodes[node].client_addr());
    AdminClient::new(Endpoint::from_shared(address).expect("an address").connect().await.expect("a broker"))
}

/// Drops the cluster on another thread, because a runtime must not be dropped inside another one.
pub async fn stop(cluster: Cluster) {
    tokio::task::spawn_blocking(move || drop(cluster)).await.expect("the end of the cluster");
}

/// Deletes all messages of a topic.
pub async fn purge(cluster: &Cluster, node: usize, topic: &str) {
    let (mut admin, topic) = (admin(cluster, node).await, topic.to_owned());
    let preview = PreviewPurgeRequest { topic: topic.clone(), ..PreviewPurgeRequest::default() };
    let PurgePreview { ends, created_ms, .. } =
        admin.preview_purge(preview).await.expect("a preview").into_inner();
    admin.purge_topic(PurgeTopicRequest { topic, ends, created_ms }).await.expect("a purge");
}

/// Transfers the leadership of `g` to the node at this position.
pub async fn transfer(cluster: &Cluster, heir: usize) {
    let node = cluster.nodes[heir].config.node.id;
    let request = TransferLeadershipRequest { group: "g".to_owned(), node, ..Default::default() };
    admin(cluster, heir).await.transfer_leadership(request).await.expect("a transfer");
}
