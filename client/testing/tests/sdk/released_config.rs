//! `ledgermq_testing::config` stays as release df06a8f has it.
//!
//! If this module does not compile, a released type has changed. Undo that: users set a new key with
//! `ClusterBuilder::set`.

use std::fmt::Debug;
use std::path::PathBuf;

use ledgermq_common::config::{defaults_as_toml, load_text};
use ledgermq_testing::NodeId;
use ledgermq_testing::config::*;

/// The output of `ledgermq config show-defaults` in that release.
const DEFAULTS: &str = include_str!("../../../../cli/tests/released/df06a8f/broker.toml");

fn literal() -> BrokerConfig {
    let text = || "text".to_owned();
    BrokerConfig {
        worker_threads: 7usize,
        nameservers: vec![text()],
        cluster: ClusterSection { name: text(), auto_bootstrap: true, cut_interval_ms: 7u32 },
        node: NodeSection { id: 7u64, zone: text() },
        listen: ListenSection {
            client: text(),
            peer: text(),
            http: text(),
            remoting: text(),
            remoting_nameserver: text(),
            web: text(),
            kafka: text(),
            mqtt: text(),
        },
        advertise: AdvertiseSection { client: text(), peer: text(), kafka: text() },
        storage: StorageSection {
            catch_up_bytes_per_s: 7u64,
            data_dir: PathBuf::from("data"),
            direct_io: true,
            tail_cache_bytes: 7u64,
            segment_reuse_s: 7u64,
            segment_size_bytes: 7u64,
            checkpoint_interval_bytes: 7u64,
            snapshot_interval_bytes: 7u64,
            purge_margin_entries: 7u64,
            scrub_interval_s: 7u64,
            log_room_min_bytes: 7u64,
            disk_free_min_bytes: 7u64,
        },
        archive: ArchiveSection {
            url: text(),
            endpoint: text(),
            region: text(),
            credentials: text(),
            ca: text(),
            interval_ms: 7u64,
            retention_s: 7u64,
            check_interval_s: 7u64,
            bytes_per_s: 7u64,
        },
        topics: TopicsSection {
            auto_create: true,
            auto_create_max: 7u64,
            default_queues: 7u32,
            delay_max_s: 7u64,
            delay_levels: text(),
            retention_s: 7u64,
            retention_bytes: 7u64,
            retention_check_ms: 7u64,
            subscription_lapse_ms: 7u64,
        },
        consumer_groups: ConsumerGroupsSection {
            auto_create: true,
            auto_create_max: 7u64,
            idle_expiry_s: 7u64,
            offsets_retention_s: 7u64,
        },
        transactions: TransactionsSection {
            timeout_ms: 7u64,
            connected_timeout_ms: 7u64,
            check_interval_ms: 7u64,
            checks_max: 7u32,
        },
        tls: TlsSection { mode: TlsModeSetting::Enforcing, cert: text(), key: text() },
        peer_tls: PeerTlsSection {
            mode: PeerTlsMode::Permissive,
            secret: text(),
            ca: text(),
            cert: text(),
            key: text(),
            name: text(),
        },
        access: AccessSection {
            mode: AccessMode::Permissive,
            key_file: text(),
            first_administrator_file: text(),
            audit_retention_days: 7u64,
        },
        client_certificates: ClientCertificatesSection {
            ca: text(),
            crl: text(),
            name_from: vec![NameField::Uri],
            ports: vec![PortName::Kafka],
            required: vec![PortName::Kafka],
        },
        proxy_protocol: ProxyProtocolSection { balancers: vec![text()], ports: vec![PortName::Kafka] },
        oidc: OidcSection {
            issuer: text(),
            audience: text(),
            ca: text(),
            algorithms: vec![text()],
            name_claim: text(),
            groups_claim: text(),
            client_id: text(),
            client_secret_file: text(),
            console_url: text(),
            scopes: text(),
            session_lifetime_s: 7u64,
        },
        route: RouteSection { endpoints: text() },
        raft: RaftSection {
            heartbeat_ms: 7u64,
            election_timeout_min_ms: 7u64,
            election_timeout_max_ms: 7u64,
            threads: 7usize,
            inline_writes: true,
        },
        balancer: BalancerSection { enabled: true, settle_ms: 7u64, transfer_hold_s: 7u64 },
        failover: FailoverSection { drain_ms: 7u64, gateways: vec![text()] },
        web: WebSection {
            hosts: vec![text()],
            trusted_proxies: vec![text()],
            path_prefix: text(),
            cors_origins: vec![text()],
            token_lifetime_s: 7u64,
        },
        mqtt: MqttSection {
            anonymous_user: text(),
            connections_max: 7u32,
            keep_alive_max_s: 7u16,
            packet_max_bytes: 7u32,
            session_expiry_max_s: 7u32,
            sessions_memory_bytes: 7u64,
            websocket_origins: vec![text()],
        },
        schemas: SchemasSection {
            registry: text(),
            registry_credentials_file: text(),
            registry_ca: text(),
            files: vec![text()],
        },
        nodes: vec![NodeEntry { id: 7u64, peer: text(), client: text(), remoting: text(), zone: text() }],
        groups: vec![GroupEntry {
            id: 7u32,
            name: text(),
            members: vec![7u64],
            standby: true,
            leader_zones: vec![text()],
        }],
    }
}

#[test]
fn struct_literals_and_exhaustive_matches_compile() {
    fn value<T: Debug + Clone + PartialEq + Send + Sync + serde::Serialize + serde::de::DeserializeOwned>() {}
    fn exact<T: Eq>() {}
    fn choice<T: Copy + Eq>() {}
    value::<BrokerConfig>();
    exact::<(PeerTlsSection, ClientCertificatesSection, ProxyProtocolSection, OidcSection, SchemasSection)>();
    choice::<(AccessMode, TlsModeSetting, PeerTlsMode, PortName, NameField)>();

    let config = literal();
    let (AccessMode::Disabled | AccessMode::Permissive | AccessMode::Enforcing) = config.access.mode;
    let (TlsModeSetting::Disabled | TlsModeSetting::Permissive | TlsModeSetting::Enforcing) = config.tls.mode;
    let (PeerTlsMode::Disabled | PeerTlsMode::Permissive | PeerTlsMode::Enforcing) = config.peer_tls.mode;
    let (PortName::Client | PortName::Remoting | PortName::Web | PortName::Kafka | PortName::Mqtt) =
        config.proxy_protocol.ports[0];
    let (NameField::Cn | NameField::Dns | NameField::Uri | NameField::Email) =
        config.client_certificates.name_from[0];
    let _ = InvalidValue { key: String::new(), value: String::new(), reason: String::new() };
    let _: [usize; 5] = [NODES_MAX, GROUPS_MAX, GROUP_MEMBERS_MAX, WORKER_THREADS_MAX, RAFT_THREADS_MAX];
    let _: [u64; 3] = [SEGMENT_SIZE_BYTES_MIN, SEGMENT_SIZE_BYTES_MAX, RETENTION_S_MAX];
    let _: (u32, [&str; 15], fn(&str) -> bool) = (REMOTING_PORT_STEP, SOURCES, is_zone);
}

#[test]
fn defaults_and_serialization_are_the_released_ones() {
    assert_eq!(defaults_as_toml::<BrokerConfig>("LEDGERMQ_BROKER").unwrap(), DEFAULTS);
    assert_eq!(AccessMode::default(), BrokerConfig::default().access.mode);
    for text in [DEFAULTS, "", "[raft]"] {
        assert_eq!(load_text::<BrokerConfig>(text).unwrap(), BrokerConfig::default());
    }
    assert_eq!(toml::from_str::<BrokerConfig>(&toml::to_string(&literal()).unwrap()).unwrap(), literal());
    for (text, reason) in [("[raft]\nunknown = 1", "unknown field"), ("[[nodes]]\nid = 1", "missing field")] {
        assert!(toml::from_str::<BrokerConfig>(text).unwrap_err().to_string().contains(reason), "{text}");
    }
}

#[test]
fn methods_use_the_values_of_the_fields() {
    let mut config = literal();
    (config.advertise.client, config.advertise.peer) = ("a:1".to_owned(), "b:2".to_owned());
    config.advertise.kafka.clear();
    assert_eq!((config.node_id(), config.zone()), (NodeId(7), "text"));
    assert_eq!(Vec::from_iter(config.hosted_groups()), [&config.groups[0]]);
    assert_eq!([config.advertised_client(), config.advertised_peer()], ["a:1", "b:2"]);
    assert_eq!(config.advertised_kafka("0.0.0.0:9".parse().unwrap()), "a:9");
    assert_eq!(config.groups[0].remoting_address("a:100").as_deref(), Some("a:160"));
    assert_eq!(config.access.audit_retention_ms(), 7 * 86_400_000);
    assert_eq!(config.peer_tls.mode.name(), "permissive");

    assert_eq!(BrokerConfig::default().validate(), Ok(()));
    assert_eq!(config.validate().unwrap_err().key, "nameservers[0]");
    assert_eq!(config.topics.parse_delay_levels().unwrap_err().key, "topics.delay_levels");
    assert_eq!(config.web.proxies().unwrap_err().key, "web.trusted_proxies[0]");
    let rejected = [
        config.peer_tls.validate(),
        config.client_certificates.validate(false),
        config.proxy_protocol.sources().map(drop),
        config.oidc.validate(),
        config.schemas.validate(),
    ];
    assert!(rejected.iter().all(Result::is_err), "{rejected:?}");
}
