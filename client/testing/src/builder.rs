//! The configuration of a test cluster.

use std::path::Path;

use ledgermq_broker::BrokerConfig;
use ledgermq_broker::config::{GroupEntry, NodeEntry, SEGMENT_SIZE_BYTES_MIN};
use ledgermq_client::ClientOptions;
use ledgermq_common::NodeId;

use crate::NODES;
use crate::cluster::Cluster;
use crate::error::Result;
use crate::network::Network;

type Change = Box<dyn Fn(&mut BrokerConfig) + Send + Sync>;

/// Configures a [`Cluster`] before it starts.
///
/// ```no_run
/// # async fn example() -> ledgermq_testing::Result<()> {
/// let cluster = ledgermq_testing::Cluster::builder()
///     .configure(|config| config.transactions.timeout_ms = 200)
///     .start()
///     .await?;
/// # Ok(()) }
/// ```
#[derive(Default)]
#[must_use = "call `start` to start the cluster"]
pub struct ClusterBuilder {
    changes: Vec<Change>,
    pub(crate) client_options: ClientOptions,
}

impl ClusterBuilder {
    /// Changes the configuration of each node. The defaults are the broker's, except for small segments.
    ///
    /// The cluster depends on its own values of `node`, `nodes`, `groups`, `listen.client` and `listen.peer`.
    pub fn configure(mut self, change: impl Fn(&mut BrokerConfig) + Send + Sync + 'static) -> Self {
        self.changes.push(Box::new(change));
        self
    }

    /// Sets the options of [`Cluster::client`], which needs them if the brokers require TLS or credentials.
    pub fn client_options(mut self, options: ClientOptions) -> Self {
        self.client_options = options;
        self
    }

    /// Starts the three nodes, and returns when all of them follow one leader.
    pub async fn start(self) -> Result<Cluster> {
        Cluster::start_from(self).await
    }

    pub(crate) fn config_of(&self, node: NodeId, network: &Network, directory: &Path) -> BrokerConfig {
        let mut config = BrokerConfig::default();
        config.node.id = node.get();
        config.listen.client = network.client_address(node).to_string();
        config.listen.peer = network.peer_address(node, node).to_string();
        config.listen.http = "127.0.0.1:0".to_owned();
        config.storage.data_dir = directory.join(format!("node-{node}"));
        config.storage.segment_size_bytes = SEGMENT_SIZE_BYTES_MIN;
        // With Raft on the node's runtime, a crash stops all of the node's tasks at once.
        config.raft.threads = 0;
        let entry = |other: NodeId| NodeEntry {
            id: other.get(),
            peer: network.peer_address(node, other).to_string(),
            client: network.client_address(other).to_string(),
            ..NodeEntry::default()
        };
        config.nodes = NODES.map(entry).into();
        let members = NODES.map(NodeId::get).into();
        config.groups =
            vec![GroupEntry { id: 1, name: "group-1".to_owned(), members, ..GroupEntry::default() }];
        self.changes.iter().for_each(|change| change(&mut config));
        config
    }
}

impl std::fmt::Debug for ClusterBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterBuilder").finish_non_exhaustive()
    }
}
