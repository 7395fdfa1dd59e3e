//! The ports of a broker.
//!
//! | Port | Who | What |
//! |---|---|---|
//! | client | SDKs, the command line | `MessagingService`, `Batch`, `Admin`; TLS and plaintext |
//! | peer | the nodes of the cluster, as `peer_tls` has it | Raft, forwarded requests, `Admin` |
//! | http | probes, Prometheus | see [`crate::http`] |
//! | remoting | clients of RocketMQ 4, its tools | see [`remoting`]; closed unless configured |

use std::net::SocketAddr;
use std::sync::Arc;

use ledgermq_listener::{CertificateSource, ClientListener, ListenerLimits, TlsMode, raise_open_file_limit};
use ledgermq_peers::PeerTls;
use tokio::net::TcpListener;

use ledgermq_remoting_front::Port;

use super::data_dir::DataDir;
use super::groups::with_causes;
use super::raft_runtime::RaftRuntime;
use super::{StartError, remoting};
use crate::config::{BrokerConfig, TlsModeSetting};

/// Sockets that are bound and not served yet.
pub struct Ports {
    pub client: ClientListener,
    /// To be served by the threads for Raft.
    pub peer: ClientListener,
    pub http: TcpListener,
    pub remoting: Vec<(Port, ClientListener)>,
}

pub async fn bind(
    config: &BrokerConfig,
    data_dir: &DataDir,
    peer_tls: &Arc<PeerTls>,
    raft: &RaftRuntime,
) -> Result<Ports, StartError> {
    let wanted = remoting::wanted(config);
    let open_files = raise_open_file_limit().unwrap_or_else(|error| {
        tracing::warn!(%error, "the limit on open files could not be raised");
        1024
    });
    let limits = ListenerLimits::default().within_open_files(open_files, 1 + wanted.len());
    let client = bind_client("listen.client", &config.listen.client, config, data_dir, &limits)?;
    let remoting = wanted.into_iter().map(|wanted| {
        let listener = bind_client(wanted.key, &wanted.address, config, data_dir, &limits)?;
        Ok((wanted.port, listener))
    });
    let remoting = remoting.collect::<Result<Vec<_>, StartError>>()?;
    let peer = raft.within(|| bind_peer(&config.listen.peer, peer_tls))?;
    let http = bind_http(&config.listen.http).await?;
    Ok(Ports { client, peer, http, remoting })
}

fn bind_client(
    key: &'static str,
    address: &str,
    config: &BrokerConfig,
    data_dir: &DataDir,
    limits: &ListenerLimits,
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
    ClientListener::bind(socket, mode, limits.clone()).map_err(|error| match error {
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
