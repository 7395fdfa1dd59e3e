//! The broker's configuration, for [`ClusterBuilder::configure`](crate::ClusterBuilder::configure).
//!
//! These types have the keys of release df06a8f and never get another field or variant, so struct literals and
//! exhaustive matches keep compiling. Set a newer key with [`ClusterBuilder::set`](crate::ClusterBuilder::set).
//! Defaults and validation are the broker's, and `ledgermq config reference` describes each key.

#![allow(missing_docs, reason = "the configuration reference describes each key")]

use std::net::SocketAddr;
use std::path::PathBuf;

use ledgermq_broker::config as current;
pub use ledgermq_broker::config::{
    GROUP_MEMBERS_MAX, GROUPS_MAX, InvalidValue, NODES_MAX, RAFT_THREADS_MAX, REMOTING_PORT_STEP,
    RETENTION_S_MAX, SEGMENT_SIZE_BYTES_MAX, SEGMENT_SIZE_BYTES_MIN, WORKER_THREADS_MAX, is_zone,
};
use ledgermq_broker::config::{InvalidSetting, Source};
use ledgermq_common::NodeId;
use ledgermq_common::delay_levels::DelayLevels;

use crate::frozen::{Frozen, frozen_enums, frozen_structs};

/// The length is part of the released type.
#[doc(hidden)]
pub const SOURCES: [&str; 15] = *current::SOURCES.first_chunk().expect("no section is removed");

frozen_enums! {
    #[derive(Default)]
    AccessMode { #[default] Disabled, Permissive, Enforcing }
    TlsModeSetting { Disabled, Permissive, Enforcing }
    PeerTlsMode { Disabled, Permissive, Enforcing }
    PortName { Client, Remoting, Web, Kafka, Mqtt }
    NameField { Cn, Dns, Uri, Email }
}

frozen_structs! {
    #[serde(default)]
    BrokerConfig {
        worker_threads: usize, nameservers: Vec<String>, cluster: ClusterSection, node: NodeSection,
        listen: ListenSection, advertise: AdvertiseSection, storage: StorageSection, archive: ArchiveSection,
        topics: TopicsSection, consumer_groups: ConsumerGroupsSection, transactions: TransactionsSection,
        tls: TlsSection, peer_tls: PeerTlsSection, access: AccessSection,
        client_certificates: ClientCertificatesSection, proxy_protocol: ProxyProtocolSection,
        oidc: OidcSection, route: RouteSection, raft: RaftSection, balancer: BalancerSection,
        failover: FailoverSection, web: WebSection, mqtt: MqttSection, schemas: SchemasSection,
        nodes: Vec<NodeEntry>, groups: Vec<GroupEntry>,
    }
    #[serde(default)]
    ClusterSection { name: String, auto_bootstrap: bool, cut_interval_ms: u32 }
    #[serde(default)]
    NodeSection { id: u64, zone: String }
    #[serde(default)]
    ListenSection {
        client: String, peer: String, http: String, remoting: String, remoting_nameserver: String,
        web: String, kafka: String, mqtt: String,
    }
    #[serde(default)]
    AdvertiseSection { client: String, peer: String, kafka: String }
    #[serde(default)]
    StorageSection {
        catch_up_bytes_per_s: u64, data_dir: PathBuf, direct_io: bool, tail_cache_bytes: u64,
        segment_reuse_s: u64, segment_size_bytes: u64, checkpoint_interval_bytes: u64,
        snapshot_interval_bytes: u64, purge_margin_entries: u64, scrub_interval_s: u64,
        log_room_min_bytes: u64, disk_free_min_bytes: u64,
    }
    #[serde(default)]
    TlsSection { mode: TlsModeSetting, cert: String, key: String }
    #[serde(default)]
    RouteSection { endpoints: String }
    #[serde(default)]
    RaftSection {
        heartbeat_ms: u64, election_timeout_min_ms: u64, election_timeout_max_ms: u64, threads: usize,
        inline_writes: bool,
    }
    #[serde(default)]
    AccessSection {
        mode: AccessMode, key_file: String, first_administrator_file: String, audit_retention_days: u64,
    }
    #[serde(default)]
    ArchiveSection {
        url: String, endpoint: String, region: String, credentials: String, ca: String, interval_ms: u64,
        retention_s: u64, check_interval_s: u64, bytes_per_s: u64,
    }
    #[serde(default)]
    BalancerSection { enabled: bool, settle_ms: u64, transfer_hold_s: u64 }
    #[serde(default)]
    ConsumerGroupsSection {
        auto_create: bool, auto_create_max: u64, idle_expiry_s: u64, offsets_retention_s: u64,
    }
    #[serde(default)]
    FailoverSection { drain_ms: u64, gateways: Vec<String> }
    NodeEntry {
        id: u64,
        peer: String,
        client: String,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        remoting: String,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        zone: String,
    }
    GroupEntry {
        id: u32,
        name: String,
        members: Vec<u64>,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        standby: bool,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        leader_zones: Vec<String>,
    }
    #[serde(default)]
    MqttSection {
        anonymous_user: String, connections_max: u32, keep_alive_max_s: u16, packet_max_bytes: u32,
        session_expiry_max_s: u32, sessions_memory_bytes: u64, websocket_origins: Vec<String>,
    }
    #[serde(default)]
    TopicsSection {
        auto_create: bool, auto_create_max: u64, default_queues: u32, delay_max_s: u64, delay_levels: String,
        retention_s: u64, retention_bytes: u64, retention_check_ms: u64, subscription_lapse_ms: u64,
    }
    #[serde(default)]
    TransactionsSection {
        timeout_ms: u64, connected_timeout_ms: u64, check_interval_ms: u64, checks_max: u32,
    }
    #[serde(default)]
    WebSection {
        hosts: Vec<String>, trusted_proxies: Vec<String>, path_prefix: String, cors_origins: Vec<String>,
        token_lifetime_s: u64,
    }
    #[derive(Eq)]
    #[serde(default)]
    PeerTlsSection { mode: PeerTlsMode, secret: String, ca: String, cert: String, key: String, name: String }
    #[derive(Eq)]
    #[serde(default)]
    ClientCertificatesSection {
        ca: String, crl: String, name_from: Vec<NameField>, ports: Vec<PortName>, required: Vec<PortName>,
    }
    #[derive(Eq)]
    #[serde(default)]
    ProxyProtocolSection { balancers: Vec<String>, ports: Vec<PortName> }
    #[derive(Eq)]
    #[serde(default)]
    OidcSection {
        issuer: String, audience: String, ca: String, algorithms: Vec<String>, name_claim: String,
        groups_claim: String, client_id: String, client_secret_file: String, console_url: String,
        scopes: String, session_lifetime_s: u64,
    }
    #[derive(Eq)]
    #[serde(default)]
    SchemasSection {
        registry: String, registry_credentials_file: String, registry_ca: String, files: Vec<String>,
    }
}

impl BrokerConfig {
    /// Checks the limits, and the references between sections.
    pub fn validate(&self) -> Result<(), InvalidValue> {
        self.thaw().validate()
    }

    /// The broker groups of which this node has a replica.
    pub fn hosted_groups(&self) -> impl Iterator<Item = &GroupEntry> {
        self.groups.iter().filter(|group| group.members.contains(&self.node.id))
    }

    pub fn node_id(&self) -> NodeId {
        self.thaw().node_id()
    }

    /// `node.zone`, or else the zone of this node's entry in `nodes`.
    pub fn zone(&self) -> &str {
        let listed = self.nodes.iter().find(|node| node.id == self.node.id && self.node.zone.is_empty());
        listed.map_or(&self.node.zone, |node| &node.zone)
    }

    /// `host:port` at which clients reach this node.
    pub fn advertised_client(&self) -> String {
        self.thaw().advertised_client()
    }

    /// `host:port` at which peers reach this node.
    pub fn advertised_peer(&self) -> String {
        self.thaw().advertised_peer()
    }

    /// `host:port` at which Kafka clients reach this node, if it listens on `bound`.
    pub fn advertised_kafka(&self, bound: SocketAddr) -> String {
        self.thaw().advertised_kafka(bound)
    }
}

impl GroupEntry {
    /// The address of this group for RocketMQ 4 clients, if `first` is that of the group with id 1.
    pub fn remoting_address(&self, first: &str) -> Option<String> {
        self.thaw().remoting_address(first)
    }
}

impl AccessSection {
    pub fn audit_retention_ms(&self) -> u64 {
        self.thaw().audit_retention_ms()
    }
}

impl TopicsSection {
    pub fn parse_delay_levels(&self) -> Result<DelayLevels, InvalidValue> {
        self.thaw().parse_delay_levels()
    }
}

impl WebSection {
    /// Parses `trusted_proxies`.
    pub fn proxies(&self) -> Result<Vec<Source>, InvalidValue> {
        self.thaw().proxies()
    }
}

impl PeerTlsMode {
    pub const fn name(self) -> &'static str {
        self.current().name()
    }
}

impl PeerTlsSection {
    pub fn validate(&self) -> Result<(), InvalidSetting> {
        self.thaw().validate()
    }
}

impl ClientCertificatesSection {
    pub fn validate(&self, has_tls: bool) -> Result<(), InvalidSetting> {
        self.thaw().validate(has_tls)
    }
}

impl ProxyProtocolSection {
    /// Parses `balancers`.
    pub fn sources(&self) -> Result<Vec<Source>, InvalidSetting> {
        self.thaw().sources()
    }
}

impl OidcSection {
    pub fn validate(&self) -> Result<(), InvalidSetting> {
        self.thaw().validate()
    }
}

impl SchemasSection {
    pub fn validate(&self) -> Result<(), InvalidSetting> {
        self.thaw().validate()
    }
}
