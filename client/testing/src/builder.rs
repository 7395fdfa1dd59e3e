//! The configuration of a test cluster.

use std::path::Path;

use ledgermq_client::ClientOptions;
use ledgermq_common::NodeId;
use ledgermq_common::config::{Sources, load};

use crate::NODES;
use crate::cluster::Cluster;
use crate::config::{BrokerConfig, GroupEntry, NodeEntry, SEGMENT_SIZE_BYTES_MIN};
use crate::error::{Error, Result};
use crate::frozen::Frozen as _;
use crate::network::Network;

type Change = Box<dyn Fn(&mut BrokerConfig) + Send + Sync>;

/// Configures a [`Cluster`] before it starts.
///
/// ```no_run
/// # async fn example() -> ledgermq_testing::Result<()> {
/// let cluster = ledgermq_testing::Cluster::builder()
///     .configure(|config| config.transactions.timeout_ms = 200)
///     .set("topics.default_queues", "1")
///     .start()
///     .await?;
/// # Ok(()) }
/// ```
#[derive(Default)]
#[must_use = "call `start` to start the cluster"]
pub struct ClusterBuilder {
    changes: Vec<Change>,
    overrides: Vec<(String, String)>,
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

    /// Sets a key of each node, as `ledgermq broker --set KEY=VALUE` does. It takes every key, including those that
    /// [`BrokerConfig`] lacks, and overrides [`Self::configure`]. An unknown key or an invalid value fails
    /// [`Self::start`].
    pub fn set(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.overrides.push((key.into(), value.into()));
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

    pub(crate) fn config_of(
        &self,
        node: NodeId,
        network: &Network,
        directory: &Path,
    ) -> Result<ledgermq_broker::BrokerConfig> {
        let config = self.configured(node, network, directory).thaw();
        if self.overrides.is_empty() {
            return Ok(config);
        }
        let failed = |reason: String| Error::Start { node, reason };
        let file = directory.join(format!("node-{node}.toml"));
        std::fs::write(&file, toml::to_string(&config).map_err(|error| failed(error.to_string()))?)?;
        let sources = Sources::default().file(file);
        let sources = self.overrides.iter().fold(sources, |sources, (key, value)| sources.flag(key, value));
        load(&sources).map_err(|error| failed(error.to_string()))
    }

    fn configured(&self, node: NodeId, network: &Network, directory: &Path) -> BrokerConfig {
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
