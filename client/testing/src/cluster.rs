//! The cluster, and the faults that a test can inject.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ledgermq_broker::BrokerConfig;
use ledgermq_client::{Client, NewTopic, TopicType};
use ledgermq_common::NodeId;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::task::{JoinHandle, spawn_blocking};

use crate::NODES;
use crate::builder::ClusterBuilder;
use crate::error::{Error, Result};
use crate::network::Network;
use crate::node::{RunningNode, Status};

/// Generous, because the machine may be running many tests.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAJORITY: usize = NODES.len() / 2 + 1;

/// Three brokers, with the node ids 1 to 3, that form one broker group.
///
/// Dropping the cluster stops the brokers and deletes their data. A method that takes a [`NodeId`] panics if the
/// cluster has no such node. If the future of [`kill`](Self::kill) or [`restart`](Self::restart) is dropped after its
/// first poll, the operation still completes.
pub struct Cluster {
    client: Client,
    brokers: Arc<Brokers>,
}

/// The fields are dropped in this order: the nodes stop before their ports and directories are released.
struct Brokers {
    nodes: BTreeMap<NodeId, Node>,
    network: Network,
    _directory: TempDir,
}

struct Node {
    config: BrokerConfig,
    running: Mutex<Option<RunningNode>>,
    /// Held during a start or a crash, which both block.
    transition: Mutex<()>,
}

impl Cluster {
    /// Starts a cluster with the default configuration, and returns when all three nodes follow one leader.
    pub async fn start() -> Result<Self> {
        Self::builder().start().await
    }

    /// Returns a builder for a cluster with another configuration.
    pub fn builder() -> ClusterBuilder {
        ClusterBuilder::default()
    }

    pub(crate) async fn start_from(builder: ClusterBuilder) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("ledgermq-testing-").tempdir()?;
        let network = Network::new()?;
        let node = |id| {
            let config = builder.config_of(id, &network, directory.path())?;
            Ok((id, Node { config, running: Mutex::default(), transition: Mutex::default() }))
        };
        let nodes = NODES.into_iter().map(node).collect::<Result<_>>()?;
        let brokers = Arc::new(Brokers { nodes, network, _directory: directory });
        let mut outcome = Ok(());
        for start in NODES.map(|id| brokers.start(id, false)) {
            outcome = outcome.and(joined(start).await);
        }
        outcome?;
        let all_joined = || {
            let has_joined = |status: Status| status.has_joined && status.leader.is_some();
            let nodes_joined = NODES.iter().all(|id| brokers.status(*id).is_some_and(has_joined));
            Ok(brokers.leader()?.filter(|_| nodes_joined))
        };
        brokers.wait("the first election", all_joined).await?;
        let client = Client::connect(&brokers.access_points(), builder.client_options)
            .await
            .map_err(ledgermq_client::Error::from)?;
        Ok(Self { client, brokers })
    }

    /// Returns a client that knows all three nodes.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the ids of the three nodes.
    pub fn nodes(&self) -> [NodeId; 3] {
        NODES
    }

    /// Returns the client addresses of all nodes in the form that [`Client::connect`] takes, with node 1 first.
    pub fn access_points(&self) -> String {
        self.brokers.access_points()
    }

    /// Returns the client address of one node. A restart does not change it.
    pub fn access_point(&self, node: NodeId) -> String {
        self.brokers.network.client_address(known(node)).to_string()
    }

    /// Creates a topic with the default number of queues, and returns when every available node knows it.
    pub async fn create_topic(&self, name: &str, topic_type: TopicType) -> Result<()> {
        self.client.admin().topics().create(NewTopic::new(name).topic_type(topic_type)).await?;
        let brokers = &self.brokers;
        let has_topic =
            |id: &NodeId| brokers.nodes[id].running.lock().iter().all(|node| node.has_topic(name));
        let replicated = || Ok(brokers.available().keys().all(has_topic).then_some(()));
        brokers.wait("the replication of a new topic", replicated).await
    }

    /// Waits until a majority follows one leader, and returns that node. An isolated node is never returned.
    ///
    /// Fails at once with [`Error::NoMajority`] if two nodes are killed or isolated.
    pub async fn leader(&self) -> Result<NodeId> {
        self.brokers.wait("a leader", || self.brokers.leader()).await
    }

    /// [Kills](Self::kill) the leader and returns its id. It does not wait for the election that follows.
    pub async fn kill_leader(&self) -> Result<NodeId> {
        let leader = self.leader().await?;
        self.kill(leader).await;
        Ok(leader)
    }

    /// Crashes a node as SIGKILL does: its connections close, and it hands nothing over. Its data is kept.
    ///
    /// Does nothing if the node is not running.
    pub async fn kill(&self, node: NodeId) {
        let (brokers, id) = (Arc::clone(&self.brokers), known(node));
        joined(spawn_blocking(move || brokers.nodes[&id].crash())).await;
    }

    /// Starts a node again with its data and addresses, and returns when it accepts connections.
    ///
    /// A node that is still running is killed first.
    pub async fn restart(&self, node: NodeId) -> Result<()> {
        joined(self.brokers.start(known(node), true)).await
    }

    /// [Isolates](Self::isolate) the leader and returns its id. It does not wait for the election that follows.
    pub async fn partition(&self) -> Result<NodeId> {
        let leader = self.leader().await?;
        self.isolate(leader);
        Ok(leader)
    }

    /// Stops all traffic between a node and the other nodes, in both directions, until [`heal`](Self::heal).
    ///
    /// No connection is closed, so the nodes notice the partition only by timeouts. Clients still reach the node.
    pub fn isolate(&self, node: NodeId) {
        self.brokers.network.isolate(known(node));
    }

    /// Ends all partitions.
    pub fn heal(&self) {
        self.brokers.network.heal();
    }
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Cluster at {} ({})", self.access_points(), self.brokers.describe())
    }
}

impl Brokers {
    fn start(self: &Arc<Self>, id: NodeId, is_restart: bool) -> JoinHandle<Result<()>> {
        let brokers = Arc::clone(self);
        spawn_blocking(move || {
            let node = &brokers.nodes[&id];
            let _transition = node.transition.lock();
            drop(node.take());
            let running = RunningNode::start(&node.config, &brokers.network, is_restart)?;
            *node.running.lock() = Some(running);
            Ok(())
        })
    }

    fn access_points(&self) -> String {
        NODES.map(|id| self.network.client_address(id).to_string()).join(";")
    }

    /// `None` if the node is not running.
    fn status(&self, id: NodeId) -> Option<Status> {
        self.nodes[&id].running.lock().as_ref().map(RunningNode::status)
    }

    /// The nodes that can take part in a majority.
    fn available(&self) -> BTreeMap<NodeId, Status> {
        let connected = NODES.into_iter().filter(|id| !self.network.is_isolated(*id));
        let running = connected.filter_map(|id| Some((id, self.status(id)?)));
        running.filter(|(_, status)| status.fault.is_none()).collect()
    }

    fn leader(&self) -> Result<Option<NodeId>> {
        let available = self.available();
        if available.len() < MAJORITY {
            return Err(Error::NoMajority { nodes: self.describe() });
        }
        let followers = |id: NodeId| available.values().filter(|status| status.leader == Some(id)).count();
        Ok(available
            .iter()
            .find(|(id, status)| status.leads && followers(**id) >= MAJORITY)
            .map(|(id, _)| *id))
    }

    async fn wait<T>(&self, waiting_for: &'static str, poll: impl Fn() -> Result<Option<T>>) -> Result<T> {
        let began = Instant::now();
        loop {
            if let Some(found) = poll()? {
                return Ok(found);
            }
            if began.elapsed() > WAIT_TIMEOUT {
                return Err(Error::Timeout { waiting_for, after: WAIT_TIMEOUT, nodes: self.describe() });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn describe(&self) -> String {
        let describe = |id: NodeId| match self.status(id) {
            None => format!("node {id} is killed"),
            Some(Status { fault: Some(fault), .. }) => format!("node {id} failed: {fault}"),
            Some(_) if self.network.is_isolated(id) => format!("node {id} is isolated"),
            Some(Status { leads: true, .. }) => format!("node {id} leads"),
            Some(Status { leader: Some(leader), .. }) => format!("node {id} follows node {leader}"),
            Some(_) => format!("node {id} has no leader"),
        };
        NODES.map(describe).join("; ")
    }
}

impl Node {
    fn crash(&self) {
        let _transition = self.transition.lock();
        drop(self.take());
    }

    /// Releases the lock before the caller drops the node, so that status queries do not wait for a crash.
    fn take(&self) -> Option<RunningNode> {
        self.running.lock().take()
    }
}

#[track_caller]
fn known(node: NodeId) -> NodeId {
    assert!(NODES.contains(&node), "the cluster has no node {node}; its node ids are 1, 2 and 3");
    node
}

/// Passes a panic of the task on to the test.
async fn joined<T>(task: JoinHandle<T>) -> T {
    task.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}
