//! The ports of a broker.
//!
//! | Port | Who | What |
//! |---|---|---|
//! | client | SDKs, the command line | `MessagingService`, `Batch`, `Admin`; TLS and plaintext |
//! | peer | the nodes of the cluster, as `peer_tls` has it | Raft, forwarded requests, `Admin` |
//! | http | probes, Prometheus | see [`crate::http`] |
//! | remoting | clients of RocketMQ 4, its tools | see [`remoting`]; closed unless configured |
//! | web | HTTP clients, browsers | see [`super::web`]; closed unless configured |
//! | kafka | Kafka clients | see [`super::kafka`]; closed unless configured |
//! | mqtt | MQTT clients | see [`super::mqtt`]; closed unless configured |

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_listener::settings::PortName;
use ledgermq_listener::{
    Admission, CertificateSource, ClientListener, ConnectionBudget, ListenerLimits, TlsMode,
};
use ledgermq_peers::PeerTls;
use tokio::net::TcpListener;

use ledgermq_remoting_front::Port;

use super::raft_runtime::RaftRuntime;
use super::remoting;
use crate::config::{BrokerConfig, TlsModeSetting};
use crate::node::StartError;
use crate::node::data_dir::DataDir;
use crate::node::groups::with_causes;

/// Sockets that are bound and not served yet.
pub struct Ports {
    pub client: ClientListener,
    /// To be served by the threads for Raft.
    pub peer: ClientListener,
    pub http: TcpListener,
    pub remoting: Vec<(Port, ClientListener)>,
    pub web: Option<ClientListener>,
    pub kafka: Option<ClientListener>,
    pub mqtt: Option<ClientListener>,
    pub budget: ConnectionBudget,
}

pub async fn bind(
    config: &BrokerConfig,
    data_dir: &DataDir,
    peer_tls: &Arc<PeerTls>,
    admission: &Arc<Admission>,
    raft: &RaftRuntime,
) -> Result<Ports, StartError> {
    let wanted = remoting::wanted(config);
    let web = Some(&config.listen.web).filter(|address| !address.is_empty());
    let kafka = Some(&config.listen.kafka).filter(|address| !address.is_empty());
    let mqtt = Some(&config.listen.mqtt).filter(|address| !address.is_empty());
    let optional =
        [web.and(Some("listen.web")), kafka.and(Some("listen.kafka")), mqtt.and(Some("listen.mqtt"))];
    let keys = wanted.iter().map(|wanted| wanted.key).chain(optional.into_iter().flatten());
    let budget = ConnectionBudget::of_process(&Vec::from_iter(keys.chain(["listen.client"])), 1);
    let budget = budget.with_exempt("listen.peer");
    let limits = ListenerLimits::default();
    let client = bind_client("listen.client", &config.listen.client, config, data_dir, &limits, &budget)?;
    let remoting = wanted.into_iter().map(|wanted| {
        let listener = bind_client(wanted.key, &wanted.address, config, data_dir, &limits, &budget)?;
        // Gateways authenticate as nodes.
        Ok((
            wanted.port,
            listener.with_nodes(Arc::clone(peer_tls)).with_admission(admission, PortName::Remoting),
        ))
    });
    let remoting = remoting.collect::<Result<Vec<_>, StartError>>()?;
    let web = web.map(|address| {
        let listener = bind_client("listen.web", address, config, data_dir, &limits, &budget)?;
        listener.with_http1().map_err(|error| StartError::Tls(with_causes(&error)))
    });
    let web = web.transpose()?;
    // Kafka's clients allow 30 s for a connection, and a JVM that has just started can need much of it for TLS.
    let patient = ListenerLimits { handshake_deadline: Duration::from_secs(30), ..limits };
    let kafka = kafka
        .map(|address| bind_client("listen.kafka", address, config, data_dir, &patient, &budget))
        .transpose()?;
    let mqtt = mqtt.map(|address| bind_mqtt(address, config, data_dir, &budget)).transpose()?;
    let peer = raft.within(|| bind_peer(&config.listen.peer, peer_tls))?.with_budget(&budget, "listen.peer");
    let http = bind_http(&config.listen.http).await?;
    let client = client.with_admission(admission, PortName::Client);
    let [web, kafka, mqtt] = [(web, PortName::Web), (kafka, PortName::Kafka), (mqtt, PortName::Mqtt)]
        .map(|(listener, name)| listener.map(|listener| listener.with_admission(admission, name)));
    Ok(Ports { client, peer, http, remoting, web, kafka, mqtt, budget })
}

fn bind_mqtt(
    address: &str,
    config: &BrokerConfig,
    data_dir: &DataDir,
    budget: &ConnectionBudget,
) -> Result<ClientListener, StartError> {
    let (configured, two_thirds) = (config.mqtt.connections_max as usize, budget.connections_max() / 3 * 2);
    let (connections_max, remedy) = if configured <= two_thirds {
        (configured, "raise mqtt.connections_max, or spread the clients over more nodes")
    } else {
        (
            two_thirds.max(1),
            "raise the limit on open files (`ulimit -n`, or LimitNOFILE in systemd) and restart",
        )
    };
    let limits = ListenerLimits { connections_max, remedy, ..ListenerLimits::default() };
    let listener = bind_client("listen.mqtt", address, config, data_dir, &limits, budget)?;
    listener.with_protocols(&["mqtt", "http/1.1"]).map_err(|error| StartError::Tls(with_causes(&error)))
}

fn bind_client(
    key: &'static str,
    address: &str,
    config: &BrokerConfig,
    data_dir: &DataDir,
    limits: &ListenerLimits,
    budget: &ConnectionBudget,
) -> Result<ClientListener, StartError> {
    let socket = socket_address(key, address)?;
    let source = if config.tls.cert.is_empty() {
        let hosts = [config.advertised_client(), config.listen.client.clone()]
            .iter()
            .filter_map(|address| address.rsplit_once(':').map(|(host, _)| host))
            .map(|host| host.trim_matches(['[', ']']).to_owned())
            .collect();
        CertificateSource::SelfSigned { directory: data_dir.tls(), hosts }
    } else {
        CertificateSource::Files {
            certificate: config.tls.cert.clone().into(),
            private_key: config.tls.key.clone().into(),
        }
    };
    let mode = match config.tls.mode {
        TlsModeSetting::Disabled => TlsMode::Disabled,
        TlsModeSetting::Permissive => TlsMode::Permissive(source),
        TlsModeSetting::Enforcing => TlsMode::Enforcing(source),
    };
    let bound = ClientListener::bind(socket, mode, limits.clone());
    bound.map(|listener| listener.with_budget(budget, key)).map_err(|error| match error {
        ledgermq_listener::BindError::Certificate(error) => StartError::Tls(with_causes(&error)),
        ledgermq_listener::BindError::Socket(error) => {
            StartError::Port { key, address: address.to_owned(), reason: error.source.to_string() }
        }
    })
}

/// The limits are the port's own: clients leave descriptors for it, however many they are.
fn bind_peer(address: &str, peer_tls: &Arc<PeerTls>) -> Result<ClientListener, StartError> {
    let key = "listen.peer";
    let socket = socket_address(key, address)?;
    ClientListener::for_nodes(socket, Arc::clone(peer_tls), ListenerLimits::default()).map_err(|error| {
        StartError::Port { key, address: address.to_owned(), reason: error.source.to_string() }
    })
}

async fn bind_http(address: &str) -> Result<TcpListener, StartError> {
    let key = "listen.http";
    let socket = socket_address(key, address)?;
    TcpListener::bind(socket).await.map_err(|error| StartError::Port {
        key,
        address: address.to_owned(),
        reason: error.to_string(),
    })
}

fn socket_address(key: &'static str, address: &str) -> Result<SocketAddr, StartError> {
    address.parse().map_err(|_| StartError::Port {
        key,
        address: address.to_owned(),
        reason: "not an IP address and a port".to_owned(),
    })
}
