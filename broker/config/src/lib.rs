//! The configuration of a broker process: what a node is called, where it listens, which groups it
//! carries.
//!
//! Every key has a value in [`BrokerConfig::default`], so that a loader can derive the tree of
//! known keys from it; "not set" is an empty string or list, never an absent key. The default is a
//! cluster of one node with one group, which starts as it is.
//!
//! | Section | What it says |
//! |---|---|
//! | `[cluster]`, `[node]` | whose data this is; a directory of another cluster or node is refused |
//! | `[listen]`, `[advertise]` | sockets of this process, and the addresses others reach them at |
//! | `[[nodes]]`, `[[groups]]` | all nodes of the cluster; all groups with their members |
//! | `[storage]`, `[raft]` | disk and timing |
//! | `[archive]` | the continuous copy in a bucket or a directory |
//! | `[tiering]` | old messages that are only in a bucket |
//! | `[topics]`, `[consumer_groups]`, `[transactions]`, `[route]`, `[tls]` | what clients get |
//! | `[peer_tls]` | how nodes know each other; nameservers have the same |
//! | `[failover]` | how clients of RocketMQ 4 move to another node |
//! | `[web]` | host names, proxies and origins of the HTTP API and the console |
//! | `[schemas]` | where the schemas of Avro and Protobuf bodies come from |
//! | `[access]`, `[client_certificates]`, `[oidc]`, `[proxy_protocol]` | how clients are identified |

mod access;
mod archive;
mod balancer;
mod consumer_groups;
mod failover;
mod kafka;
mod members;
mod mqtt;
mod shared;
mod tiering;
mod topics;
mod transactions;
mod web;

use std::net::SocketAddr;
use std::path::PathBuf;

pub use ledgermq_access::Source;
use ledgermq_common::NodeId;
pub use ledgermq_edge::policy::users::settings::AccessMode;
use ledgermq_grpc::route::RouteEndpoints;
pub use ledgermq_listener::settings::{ClientCertificatesSection, NameField, PortName, ProxyProtocolSection};
pub use ledgermq_oidc::{IssuerEntry, OidcSection};
use ledgermq_peers::settings;
pub use ledgermq_peers::{InvalidSetting, PeerTlsMode, PeerTlsSection};
pub use ledgermq_schemas::SchemasSection;
use serde::{Deserialize, Serialize};

pub use self::access::AccessSection;
pub use self::archive::ArchiveSection;
pub use self::balancer::BalancerSection;
pub use self::consumer_groups::ConsumerGroupsSection;
pub use self::failover::FailoverSection;
pub use self::members::{GroupEntry, NodeEntry, is_zone};
pub use self::mqtt::MqttSection;
pub use self::shared::SHARED_KEYS;
pub use self::tiering::TieringSection;
pub use self::topics::TopicsSection;
pub use self::transactions::TransactionsSection;
pub use self::web::WebSection;

/// Nodes a cluster may name, and groups too: a bound on what one process opens and dials.
pub const NODES_MAX: usize = 1024;
pub const GROUPS_MAX: usize = 1024;
/// Members of one group. More replicas cost every append and gain nothing.
pub const GROUP_MEMBERS_MAX: usize = 9;
pub const SEGMENT_SIZE_BYTES_MIN: u64 = 32 * 1024 * 1024;
pub const SEGMENT_SIZE_BYTES_MAX: u64 = 16 * 1024 * 1024 * 1024;
pub use ledgermq_common::limits::RETENTION_S_MAX;
pub const WORKER_THREADS_MAX: usize = 256;
pub const RAFT_THREADS_MAX: usize = 16;
/// Between the ports of two broker groups for clients of RocketMQ 4. Its own brokers on one machine are as far
/// apart, since each uses some ports beside its first.
pub const REMOTING_PORT_STEP: u32 = 10;
/// The texts of the modules that declare the keys, from whose comments the manual is made.
pub const SOURCES: [&str; 16] = [
    include_str!("lib.rs"),
    access::SOURCE,
    archive::SOURCE,
    balancer::SOURCE,
    consumer_groups::SOURCE,
    failover::SOURCE,
    members::SOURCE,
    mqtt::SOURCE,
    tiering::SOURCE,
    topics::SOURCE,
    transactions::SOURCE,
    web::SOURCE,
    settings::SOURCE,
    ledgermq_listener::settings::SOURCE,
    ledgermq_oidc::settings::SOURCE,
    ledgermq_schemas::settings::SOURCE,
];

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BrokerConfig {
    /// Number of threads that handle requests. 0 means one per core; 1 runs everything on the main thread.
    pub worker_threads: usize,
    /// `host:port` of every nameserver with which this broker registers its broker groups.
    pub nameservers: Vec<String>,
    pub cluster: ClusterSection,
    pub node: NodeSection,
    pub listen: ListenSection,
    pub advertise: AdvertiseSection,
    pub storage: StorageSection,
    pub archive: ArchiveSection,
    pub tiering: TieringSection,
    pub topics: TopicsSection,
    pub consumer_groups: ConsumerGroupsSection,
    pub transactions: TransactionsSection,
    pub tls: TlsSection,
    pub peer_tls: PeerTlsSection,
    pub access: AccessSection,
    pub client_certificates: ClientCertificatesSection,
    pub proxy_protocol: ProxyProtocolSection,
    pub oidc: OidcSection,
    /// Further OpenID Connect issuers, whose access tokens are accepted beside those of `oidc.issuer`.
    pub oidc_issuers: Vec<IssuerEntry>,
    pub route: RouteSection,
    pub raft: RaftSection,
    pub balancer: BalancerSection,
    pub failover: FailoverSection,
    pub web: WebSection,
    pub mqtt: MqttSection,
    pub schemas: SchemasSection,
    /// All nodes of the cluster, including this one.
    pub nodes: Vec<NodeEntry>,
    /// All broker groups and their members. Must be identical on all nodes at the first start.
    pub groups: Vec<GroupEntry>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterSection {
    /// Name of the cluster that the data belongs to. Must be identical on all nodes.
    pub name: String,
    /// Whether a broker group is created automatically when the data directories of all its members are empty. If
    /// false, only `ledgermq init` creates it, so lost or unmounted volumes never become an empty cluster. Set it
    /// to false in production; the systemd unit does.
    pub auto_bootstrap: bool,
    /// Interval between the cuts to which `restore --until` can restore several broker groups. Each cut pauses
    /// writes for about two round trips between nodes. With 0, only a backup takes a cut.
    pub cut_interval_ms: u32,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeSection {
    /// Id of this node in `[[nodes]]`. A node keeps its id when its disk is replaced.
    pub id: u64,
    /// Failure domain of this node, such as a data centre or an availability zone. If empty, this node's entry in
    /// `[[nodes]]` is used. The other nodes learn it from this one.
    pub zone: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ListenSection {
    /// Listen address for RocketMQ 5 (gRPC) clients and the admin API.
    pub client: String,
    /// Listen address for Raft traffic and forwarded requests. Only nodes of the cluster use it.
    pub peer: String,
    /// Listen address for /livez, /readyz and /metrics.
    pub http: String,
    /// Listen address for RocketMQ 4 (remoting) clients of the broker group with id 1. The group with id 2
    /// uses this port plus 10, and so on. Each group also listens on its port minus 2, for clients older than
    /// 4.5. Empty disables the listeners. RocketMQ's default port is 10911.
    pub remoting: String,
    /// Listen address for route lookups by RocketMQ 4 clients and `mqadmin -n`. Empty disables the listener.
    /// RocketMQ's default port is 9876.
    pub remoting_nameserver: String,
    /// Listen address for the HTTP API and the console, such as 127.0.0.1:8080. Empty disables the listener.
    pub web: String,
    /// Listen address for Kafka clients, such as 0.0.0.0:9092. Empty disables the listener.
    pub kafka: String,
    /// Listen address for MQTT clients over TCP, TLS and WebSocket, such as 0.0.0.0:1883. Empty disables the
    /// listener.
    pub mqtt: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AdvertiseSection {
    /// `host:port` advertised to clients. If empty, this node's entry in `[[nodes]]` is used.
    pub client: String,
    /// `host:port` advertised to other nodes. If empty, this node's entry in `[[nodes]]` is used.
    pub peer: String,
    /// `host:port` advertised to Kafka clients, which connect to it after their first request. If empty,
    /// `listen.kafka` is used, with the host of the advertised client address in place of 0.0.0.0. Behind a
    /// load balancer, set its address on all nodes.
    pub kafka: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StorageSection {
    /// Rate limit on a leader's reads for lagging replicas, which keeps disk bandwidth free for messages.
    /// Twice the log's growth rate is added to it, so that replicas always catch up. 0 means unlimited.
    pub catch_up_bytes_per_s: u64,
    /// Directory for the log and all derived state. Only one process can use it at a time.
    pub data_dir: PathBuf,
    /// Write the log with `O_DIRECT` where the file system allows it. This takes less CPU, but messages that have
    /// left the tail cache are read from the disk at first, not from the page cache.
    pub direct_io: bool,
    /// Memory of each broker group for the newest log entries, from which followers and consumers are served.
    pub tail_cache_bytes: u64,
    /// How long the file of a deleted segment is kept in order to become the next segment, which makes syncs cheaper.
    /// Expired messages may stay in it for twice this time. 0 deletes such files at once.
    pub segment_reuse_s: u64,
    /// Size of one preallocated CommitLog segment. Must be a multiple of 4096.
    pub segment_size_bytes: u64,
    /// Maximum bytes of commands applied between two checkpoints of the derived state. Startup replays the
    /// log from the last checkpoint.
    pub checkpoint_interval_bytes: u64,
    /// Maximum bytes of log written between two snapshots of the state machine.
    pub snapshot_interval_bytes: u64,
    /// Number of applied entries kept in the log before the snapshot, so that a slightly lagging replica can
    /// catch up from the log. The margin keeps no segment that ended more than half a segment ago.
    pub purge_margin_entries: u64,
    /// Time in which the scrubber reads and verifies the whole log, to detect corruption in cold data while
    /// other replicas still have an intact copy. 0 disables scrubbing.
    pub scrub_interval_s: u64,
    /// Sends are rejected with TOO_MANY_REQUESTS while the log has less free disk space than this. The
    /// remaining space is reserved for consumers, transaction commits and rollbacks, and operations that free
    /// space.
    pub log_room_min_bytes: u64,
    /// Disk space reserved for checkpoints and snapshots. The log does not allocate a segment that would
    /// leave less than this free.
    pub disk_free_min_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsModeSetting {
    /// Plaintext only.
    Disabled,
    /// TLS and plaintext on the same port.
    Permissive,
    /// TLS only.
    Enforcing,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TlsSection {
    /// TLS mode of the client ports, including `listen.web`.
    pub mode: TlsModeSetting,
    /// PEM file of the certificate. If `cert` and `key` are empty, a self-signed certificate is generated in
    /// the data directory.
    pub cert: String,
    /// PEM file of the private key.
    pub key: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RouteSection {
    /// Address that routes advertise for every queue: `echo` (the access point that the client connected to),
    /// `dns:host:port`, `ipv4:ip:port,ip:port` or `ipv6:[ip]:port,[ip]:port`.
    pub endpoints: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RaftSection {
    /// Interval between a leader's heartbeats to its followers.
    pub heartbeat_ms: u64,
    /// Lower bound of the randomized election timeout; at least two heartbeat intervals. The timeout is the
    /// maximum pause between a candidate's attempts, and is added to the leader lease after late heartbeats.
    pub election_timeout_min_ms: u64,
    /// Upper bound of the randomized election timeout, and the duration of the leader lease: followers start
    /// an election after this long without hearing from the leader. It does not need to cover an fsync or a
    /// round trip.
    pub election_timeout_max_ms: u64,
    /// Number of threads dedicated to Raft, so that request load cannot delay heartbeats. 0 runs Raft on the
    /// worker threads.
    pub threads: usize,
    /// With `threads = 1`, a node uses one Raft thread for each broker group that it hosts, up to half of its cores.
    pub auto_threads: bool,
    /// With a single Raft thread, that thread writes single small entries itself instead of waking the log's writer, while
    /// the disk is fast. Another thread takes over Raft if such a write lasts for more than 2 ms.
    pub inline_writes: bool,
}

impl Default for BrokerConfig {
    fn default() -> Self {
        Self {
            worker_threads: 0,
            nameservers: Vec::new(),
            cluster: ClusterSection::default(),
            node: NodeSection::default(),
            listen: ListenSection::default(),
            advertise: AdvertiseSection::default(),
            storage: StorageSection::default(),
            archive: ArchiveSection::default(),
            tiering: TieringSection::default(),
            topics: TopicsSection::default(),
            consumer_groups: ConsumerGroupsSection::default(),
            transactions: TransactionsSection::default(),
            tls: TlsSection::default(),
            peer_tls: PeerTlsSection::default(),
            access: AccessSection::default(),
            client_certificates: ClientCertificatesSection::default(),
            proxy_protocol: ProxyProtocolSection::default(),
            oidc: OidcSection::default(),
            oidc_issuers: Vec::new(),
            route: RouteSection::default(),
            raft: RaftSection::default(),
            balancer: BalancerSection::default(),
            failover: FailoverSection::default(),
            web: WebSection::default(),
            mqtt: MqttSection::default(),
            schemas: SchemasSection::default(),
            nodes: vec![NodeEntry {
                id: 1,
                peer: "127.0.0.1:8082".to_owned(),
                client: "127.0.0.1:8081".to_owned(),
                ..NodeEntry::default()
            }],
            groups: vec![GroupEntry {
                id: 1,
                name: "group-1".to_owned(),
                members: vec![1],
                ..GroupEntry::default()
            }],
        }
    }
}

impl Default for ClusterSection {
    fn default() -> Self {
        Self { name: "ledgermq".to_owned(), auto_bootstrap: true, cut_interval_ms: 1_000 }
    }
}

impl Default for NodeSection {
    fn default() -> Self {
        Self { id: 1, zone: String::new() }
    }
}

impl Default for ListenSection {
    fn default() -> Self {
        Self {
            client: "127.0.0.1:8081".to_owned(),
            peer: "127.0.0.1:8082".to_owned(),
            http: "127.0.0.1:8083".to_owned(),
            remoting: String::new(),
            remoting_nameserver: String::new(),
            web: String::new(),
            kafka: String::new(),
            mqtt: String::new(),
        }
    }
}

impl Default for AdvertiseSection {
    fn default() -> Self {
        Self { client: String::new(), peer: String::new(), kafka: String::new() }
    }
}

impl Default for StorageSection {
    fn default() -> Self {
        Self {
            catch_up_bytes_per_s: 32 * 1024 * 1024,
            data_dir: PathBuf::from("data"),
            direct_io: true,
            tail_cache_bytes: 32 * 1024 * 1024,
            segment_reuse_s: 3600,
            segment_size_bytes: 1024 * 1024 * 1024,
            checkpoint_interval_bytes: ledgermq_state::CHECKPOINT_BYTES,
            snapshot_interval_bytes: 1024 * 1024 * 1024,
            purge_margin_entries: 100_000,
            scrub_interval_s: 7 * 24 * 3600,
            log_room_min_bytes: 64 * 1024 * 1024,
            disk_free_min_bytes: 32 * 1024 * 1024,
        }
    }
}

impl Default for TlsSection {
    fn default() -> Self {
        Self { mode: TlsModeSetting::Permissive, cert: String::new(), key: String::new() }
    }
}

impl Default for RouteSection {
    fn default() -> Self {
        Self { endpoints: "echo".to_owned() }
    }
}

impl Default for RaftSection {
    fn default() -> Self {
        Self {
            heartbeat_ms: 100,
            election_timeout_min_ms: 250,
            election_timeout_max_ms: 400,
            threads: 1,
            auto_threads: true,
            inline_writes: true,
        }
    }
}

/// A value that parses but cannot be used.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[error("{key} = {value}: {reason}")]
pub struct InvalidValue {
    pub key: String,
    pub value: String,
    pub reason: String,
}

impl From<InvalidSetting> for InvalidValue {
    fn from(invalid: InvalidSetting) -> Self {
        let InvalidSetting { key, value, reason } = invalid;
        Self { key: key.to_owned(), value, reason: reason.to_owned() }
    }
}

impl BrokerConfig {
    /// Checks what the types cannot: limits, and references between sections.
    pub fn validate(&self) -> Result<(), InvalidValue> {
        within("raft.threads", self.raft.threads as u64, 0, RAFT_THREADS_MAX as u64)?;
        within("worker_threads", self.worker_threads as u64, 0, WORKER_THREADS_MAX as u64)?;
        for (i, address) in self.nameservers.iter().enumerate() {
            host_and_port(&format!("nameservers[{i}]"), address)?;
        }
        name("cluster.name", &self.cluster.name)?;
        if self.node.id == 0 {
            return refused("node.id", 0, "must be at least 1");
        }
        for (key, value) in [
            ("listen.client", &self.listen.client),
            ("listen.peer", &self.listen.peer),
            ("listen.http", &self.listen.http),
        ] {
            socket_address(key, value)?;
        }
        for (key, value) in
            [("advertise.client", &self.advertise.client), ("advertise.peer", &self.advertise.peer)]
        {
            if !value.is_empty() {
                host_and_port(key, value)?;
            }
        }
        self.validate_storage()?;
        self.validate_archive()?;
        self.validate_tiering()?;
        self.consumer_groups.validate()?;
        self.topics.validate(self.storage.segment_size_bytes)?;
        self.transactions.validate()?;
        if self.tls.cert.is_empty() != self.tls.key.is_empty() {
            return refused("tls.cert", &self.tls.cert, "tls.cert and tls.key must be set together");
        }
        self.peer_tls.validate()?;
        self.validate_access()?;
        if let Err(e) = self.route.endpoints.parse::<RouteEndpoints>() {
            return refused("route.endpoints", &self.route.endpoints, e.reason);
        }
        within("raft.heartbeat_ms", self.raft.heartbeat_ms, 10, 10_000)?;
        // A follower that misses a single heartbeat must not campaign.
        within(
            "raft.election_timeout_min_ms",
            self.raft.election_timeout_min_ms,
            self.raft.heartbeat_ms * 2,
            60_000,
        )?;
        within(
            "raft.election_timeout_max_ms",
            self.raft.election_timeout_max_ms,
            self.raft.election_timeout_min_ms + 1,
            120_000,
        )?;
        self.balancer.validate()?;
        self.failover.validate()?;
        if !self.listen.web.is_empty() {
            socket_address("listen.web", &self.listen.web)?;
        }
        self.web.validate()?;
        self.schemas.validate()?;
        self.validate_kafka()?;
        self.mqtt.validate(&self.listen.mqtt)?;
        self.validate_nodes_and_groups()?;
        self.validate_remoting()
    }

    /// The groups this node carries a replica of.
    pub fn hosted_groups(&self) -> impl Iterator<Item = &GroupEntry> {
        self.groups.iter().filter(|g| g.members.contains(&self.node.id))
    }

    pub fn node_id(&self) -> NodeId {
        NodeId(self.node.id)
    }

    /// `host:port` at which clients reach this node.
    pub fn advertised_client(&self) -> String {
        self.advertised(&self.advertise.client, |n| &n.client, &self.listen.client)
    }

    /// `host:port` at which peers reach this node.
    pub fn advertised_peer(&self) -> String {
        self.advertised(&self.advertise.peer, |n| &n.peer, &self.listen.peer)
    }

    fn advertised(&self, set: &str, of_node: impl Fn(&NodeEntry) -> &String, listen: &str) -> String {
        if !set.is_empty() {
            return set.to_owned();
        }
        self.nodes.iter().find(|n| n.id == self.node.id).map_or(listen, |n| of_node(n)).to_owned()
    }

    fn validate_storage(&self) -> Result<(), InvalidValue> {
        let storage = &self.storage;
        if storage.data_dir.as_os_str().is_empty() {
            return refused("storage.data_dir", "", "must name a directory");
        }
        within(
            "storage.segment_size_bytes",
            storage.segment_size_bytes,
            SEGMENT_SIZE_BYTES_MIN,
            SEGMENT_SIZE_BYTES_MAX,
        )?;
        if !storage.segment_size_bytes.is_multiple_of(4096) {
            return refused(
                "storage.segment_size_bytes",
                storage.segment_size_bytes,
                "must be a multiple of 4096",
            );
        }
        within("storage.tail_cache_bytes", storage.tail_cache_bytes, 1 << 20, 1 << 40)?;
        within("storage.catch_up_bytes_per_s", storage.catch_up_bytes_per_s, 0, 1 << 40)?;
        within(
            "storage.checkpoint_interval_bytes",
            storage.checkpoint_interval_bytes,
            1024 * 1024,
            16 * 1024 * 1024 * 1024,
        )?;
        within(
            "storage.snapshot_interval_bytes",
            storage.snapshot_interval_bytes,
            1024 * 1024,
            1024 * 1024 * 1024 * 1024,
        )?;
        within("storage.purge_margin_entries", storage.purge_margin_entries, 1_000, 1_000_000_000)?;
        within("storage.segment_reuse_s", storage.segment_reuse_s, 0, 366 * 24 * 3600)?;
        within("storage.scrub_interval_s", storage.scrub_interval_s, 0, 366 * 24 * 3600)?;
        within(
            "storage.log_room_min_bytes",
            storage.log_room_min_bytes,
            1024 * 1024,
            1024 * 1024 * 1024 * 1024,
        )?;
        within("storage.disk_free_min_bytes", storage.disk_free_min_bytes, 0, 1024 * 1024 * 1024 * 1024)
    }

    fn validate_remoting(&self) -> Result<(), InvalidValue> {
        let listen = &self.listen;
        if !listen.remoting_nameserver.is_empty() {
            socket_address("listen.remoting_nameserver", &listen.remoting_nameserver)?;
        }
        let mut first_ports = Vec::new();
        if !listen.remoting.is_empty() {
            socket_address("listen.remoting", &listen.remoting)?;
            first_ports.push(("listen.remoting".to_owned(), &listen.remoting));
        }
        for (i, node) in self.nodes.iter().enumerate() {
            let key = format!("nodes[{i}].remoting");
            if !node.remoting.is_empty() {
                host_and_port(&key, &node.remoting)?;
                first_ports.push((key, &node.remoting));
            } else if node.id == self.node.id && !listen.remoting.is_empty() {
                return refused(&key, "", "must be the address at which clients reach listen.remoting");
            }
        }
        for (key, first) in first_ports {
            if let Some(group) = self.groups.iter().find(|group| group.remoting_address(first).is_none()) {
                let reason = format!(
                    "is too high for broker group {}, whose port is this port + 10 x (id - 1)",
                    group.id
                );
                return refused(&key, first, reason);
            }
        }
        Ok(())
    }
}

fn refused<T>(
    key: &str,
    value: impl std::fmt::Display,
    reason: impl Into<String>,
) -> Result<T, InvalidValue> {
    Err(InvalidValue { key: key.to_owned(), value: value.to_string(), reason: reason.into() })
}

fn within(key: &str, value: u64, min: u64, max: u64) -> Result<(), InvalidValue> {
    if (min..=max).contains(&value) {
        return Ok(());
    }
    refused(key, value, format!("must be between {min} and {max}"))
}

fn name(key: &str, value: &str) -> Result<(), InvalidValue> {
    let legal = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_' || c == '.';
    if (1..=64).contains(&value.len()) && value.chars().all(legal) {
        return Ok(());
    }
    refused(key, value, "must be 1 to 64 characters of a-z, A-Z, 0-9, '-', '_' and '.'")
}

fn socket_address(key: &str, value: &str) -> Result<(), InvalidValue> {
    match value.parse::<SocketAddr>() {
        Ok(_) => Ok(()),
        Err(_) => refused(key, value, "must be an IP address and a port, such as 127.0.0.1:8081"),
    }
}

fn host_and_port(key: &str, value: &str) -> Result<(), InvalidValue> {
    let good = value.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && host.chars().all(|c| c.is_ascii_graphic()) && port.parse::<u16>().is_ok()
    });
    if good { Ok(()) } else { refused(key, value, "must be host:port") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_a_cluster_of_one_that_passes_its_own_checks() {
        let config = BrokerConfig::default();
        config.validate().expect("the default is usable");
        assert_eq!(config.hosted_groups().count(), 1);
        assert_eq!(config.advertised_client(), "127.0.0.1:8081");
    }

    #[test]
    fn a_refused_value_is_named_with_its_key_and_limit() {
        type Spoil = fn(&mut BrokerConfig);
        let rows: Vec<(&str, Spoil)> = vec![
            ("worker_threads = 257: must be between 0 and 256", |c| c.worker_threads = 257),
            ("node.id = 7: does not match the id of any [[nodes]] entry", |c| c.node.id = 7),
            ("listen.client = here: must be an IP address", |c| c.listen.client = "here".into()),
            ("listen.web = 8080: must be an IP address", |c| c.listen.web = "8080".into()),
            ("web.hosts[0] = mq:8080: must be a host name", |c| c.web.hosts = vec!["mq:8080".into()]),
            ("web.trusted_proxies[0] = nginx: must be", |c| c.web.trusted_proxies = vec!["nginx".into()]),
            ("web.path_prefix = /mq/: must be a path", |c| c.web.path_prefix = "/mq/".into()),
            ("web.cors_origins[0] = *: must be an origin", |c| c.web.cors_origins = vec!["*".into()]),
            ("nameservers[0] = x: must be host:port", |c| c.nameservers = vec!["x".into()]),
            ("topics.default_queues = 0: must be between 1", |c| c.topics.default_queues = 0),
            ("storage.segment_size_bytes = 1: must be between", |c| c.storage.segment_size_bytes = 1),
            ("groups[0].members = 9: does not match the id", |c| c.groups[0].members = vec![9]),
            ("nodes[0].remoting = : must be the address", |c| c.listen.remoting = "0.0.0.0:10911".into()),
            ("nodes[0].remoting = h:65530: is too high for broker group 2", |c| {
                c.nodes[0].remoting = "h:65530".into();
                c.groups[0].id = 2;
            }),
            ("groups[0].standby = true: needs the cluster's other", |c| c.groups[0].standby = true),
            ("node.zone = eu west: must be 1 to 64 characters", |c| c.node.zone = "eu west".into()),
            ("groups[0].leader_zones = a: is listed twice", |c| {
                c.groups[0].leader_zones = vec!["a".into(); 2]
            }),
            ("groups[0].name = a b: ", |c| c.groups[0].name = "a b".into()),
            ("access.key_file = : must be set unless", |c| c.access.mode = AccessMode::Enforcing),
            ("tls.cert = x: tls.cert and tls.key must be set together", |c| c.tls.cert = "x".into()),
            ("peer_tls.mode = enforcing: needs peer_tls.secret, or", |c| {
                c.peer_tls.mode = PeerTlsMode::Enforcing;
            }),
            ("raft.election_timeout_min_ms = 100: must be between 200", |c| {
                c.raft.election_timeout_min_ms = 100;
            }),
        ];
        for (expected, spoil) in rows {
            let mut config = BrokerConfig::default();
            spoil(&mut config);
            let text = config.validate().expect_err(expected).to_string();
            assert!(text.starts_with(expected), "{text} does not start with {expected}");
        }
    }
}
