//! The mistakes of node 3, and the keys that need none.

use self::Mistake::{Is, OfNode2, Omitted};

#[derive(Debug, Clone, Copy)]
pub enum Mistake {
    Omitted,
    /// The value at this path in the file of node 2.
    OfNode2(&'static str),
    /// The value of another cluster, in TOML. `DIR` is the directory of the test.
    Is(&'static str),
}

/// What all nodes have instead of the defaults, so that an omission is a mistake.
pub const SETTINGS: &[(&str, &str)] = &[
    ("topics.retention_s", "2592000"),
    ("topics.retention_check_ms", "200"),
    ("consumer_groups.idle_expiry_s", "86400"),
    ("consumer_groups.offsets_retention_s", "2592000"),
    ("access.audit_retention_days", "3650"),
    ("mqtt.session_expiry_max_s", "2592000"),
    ("archive.url", "'DIR/archive'"),
    ("archive.retention_s", "2592000"),
    ("archive.interval_ms", "500"),
];

/// Nodes behind a load balancer share a client address, and any node takes any request.
const HARMLESS: &str = "";

/// The path of the key, the mistake, and words that name it.
pub const ROWS: &[(&str, Mistake, &str)] = &[
    ("node.id", Omitted, "node 3"),
    ("node.id", OfNode2("node.id"), "node 3"),
    ("cluster.name", Is("'other'"), "other"),
    ("cluster.cut_interval_ms", Is("2000"), "cluster.cut_interval_ms"),
    ("listen.client", OfNode2("listen.client"), "listen.client"),
    ("listen.peer", OfNode2("listen.peer"), "listen.peer"),
    ("listen.http", OfNode2("listen.http"), "listen.http"),
    ("advertise.client", OfNode2("listen.client"), HARMLESS),
    ("advertise.peer", OfNode2("listen.peer"), "advertise.peer"),
    ("storage.segment_size_bytes", Omitted, "segment_size_bytes"),
    ("storage.data_dir", OfNode2("storage.data_dir"), "broker-2"),
    ("storage.data_dir", Is("'DIR/empty'"), "group-1"),
    ("nameservers", Omitted, "nameservers"),
    ("nodes", Omitted, "nodes"),
    ("nodes.0", Omitted, "nodes"),
    ("nodes.0.id", Is("7"), "nodes"),
    ("nodes.0.peer", OfNode2("listen.peer"), "peer"),
    ("nodes.2.peer", OfNode2("listen.peer"), "peer"),
    ("nodes.2.client", OfNode2("listen.client"), HARMLESS),
    ("groups", Omitted, "group"),
    ("groups.1", Omitted, "group-2"),
    ("groups.2", Is("{ id = 3, name = 'group-3', members = [3] }"), "group-3"),
    ("groups.1.id", Is("7"), "group-2"),
    ("groups.1.name", Is("'other'"), "cannot be renamed"),
    ("groups.1.members", Is("[3]"), "members"),
    ("groups.1.members", Is("[1, 2]"), "group-2"),
    ("topics.retention_s", Omitted, "topics.retention_s"),
    ("topics.retention_s", Is("1"), "topics.retention_s"),
    ("topics.retention_bytes", Is("268435456"), "topics.retention_bytes"),
    ("topics.subscription_lapse_ms", Is("15000"), "topics.subscription_lapse_ms"),
    ("consumer_groups.idle_expiry_s", Omitted, "consumer_groups.idle_expiry_s"),
    ("consumer_groups.offsets_retention_s", Omitted, "consumer_groups.offsets_retention_s"),
    ("access.audit_retention_days", Omitted, "access.audit_retention_days"),
    ("mqtt.session_expiry_max_s", Omitted, "mqtt.session_expiry_max_s"),
    ("archive.url", Omitted, "archive.url"),
    ("archive.url", Is("'DIR/another-archive'"), "archive.url"),
    ("archive.retention_s", Omitted, "archive.retention_s"),
    ("tiering.url", Is("'DIR/evicted'"), "tiering.url"),
    ("tiering.local_window", Is("'1s'"), "tiering.local_window"),
    ("tiering.delete_after_s", Is("1"), "tiering.delete_after_s"),
];

/// The reason, and the keys.
pub const NO_ROW: &[(&str, &str)] = &[
    ("it acts only on an empty data directory", "cluster.auto_bootstrap"),
    ("the directory decides which groups serve; `groups.2` has the omission", "groups.standby"),
    (
        "it only chooses among leaders that are equally safe",
        "node.zone nodes.zone groups.leader_zones balancer.enabled balancer.settle_ms balancer.transfer_hold_s",
    ),
    (
        "it may differ between nodes, and changes only speed or the use of local resources",
        "worker_threads raft.threads raft.auto_threads raft.inline_writes topics.retention_check_ms \
         storage.catch_up_bytes_per_s \
         storage.checkpoint_interval_bytes storage.direct_io storage.disk_free_min_bytes storage.log_room_min_bytes \
         storage.purge_margin_entries storage.scrub_interval_s storage.segment_reuse_s storage.tail_cache_bytes \
         storage.snapshot_interval_bytes archive.bytes_per_s archive.check_interval_s archive.interval_ms \
         failover.drain_ms mqtt.connections_max tiering.cache_bytes tiering.check_interval_ms",
    ),
    (
        "the uploads of this node fail and the log is kept; `operations/deployment/archive.py` tests that with a bucket",
        "archive.ca archive.credentials archive.endpoint archive.region",
    ),
    (
        "this node evicts nothing and fails reads of evicted messages, as when the bucket is down",
        "tiering.ca tiering.credentials tiering.endpoint tiering.region",
    ),
    (
        "it deletes nothing, and is compared like `cluster.cut_interval_ms`",
        "topics.auto_create topics.auto_create_max topics.default_queues topics.delay_levels topics.delay_max_s \
         consumer_groups.auto_create consumer_groups.auto_create_max transactions.check_interval_ms \
         transactions.checks_max transactions.connected_timeout_ms transactions.timeout_ms raft.heartbeat_ms \
         raft.election_timeout_min_ms raft.election_timeout_max_ms mqtt.anonymous_user mqtt.keep_alive_max_s \
         mqtt.packet_max_bytes mqtt.sessions_memory_bytes web.token_lifetime_s tiering.partial_backups",
    ),
    (
        "it decides how clients reach this node, and nothing that is stored",
        "listen.kafka listen.mqtt listen.remoting listen.remoting_nameserver listen.web advertise.kafka \
         nodes.remoting route.endpoints failover.gateways proxy_protocol.balancers proxy_protocol.ports \
         mqtt.websocket_origins web.cors_origins web.hosts web.path_prefix web.trusted_proxies",
    ),
    (
        "it belongs to authentication or encryption, whose tests cover mismatches",
        "access.first_administrator_file access.key_file access.mode client_certificates.ca client_certificates.crl \
         client_certificates.name_from client_certificates.ports client_certificates.required oidc.algorithms \
         oidc.audience oidc.ca oidc.client_id oidc.client_secret_file oidc.console_url oidc.groups_claim oidc.issuer \
         oidc.name_claim oidc.scopes oidc.session_lifetime_s peer_tls.ca peer_tls.cert peer_tls.key peer_tls.mode \
         peer_tls.name peer_tls.secret tls.cert tls.key tls.mode access.refuse_stale_trust access.users_max_age_s \
         client_certificates.several_common_names oidc.discovery_token_file oidc_issuers oidc_issuers.algorithms \
         oidc_issuers.audience oidc_issuers.ca oidc_issuers.discovery_token_file oidc_issuers.groups_claim \
         oidc_issuers.issuer oidc_issuers.name oidc_issuers.name_claim",
    ),
    (
        "it only changes how bodies are shown",
        "schemas.files schemas.registry schemas.registry_ca schemas.registry_credentials_file",
    ),
];
