//! A gateway process from start to stop. With a virtual address its client ports are open only while it holds the
//! address ([`floating`]).

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use ledgermq_listener::{
    BindError, CertificateSource, ClientListener, ConnectionBudget, ListenerLimits, TlsMode,
};
use ledgermq_peers::files::CHECK_INTERVAL;
use ledgermq_peers::{PeerTls, PeerTlsError};
use ledgermq_remoting::gateway::Attach;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::brokers::Brokers;
use crate::config::{GatewayConfig, InvalidValue, TlsModeSetting};
use crate::{floating, http, session};

/// Why a gateway did not start. One line each, naming what to change.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("configuration: {0}")]
    Config(#[from] InvalidValue),
    #[error(transparent)]
    PeerTls(#[from] PeerTlsError),
    #[error("{key} = {address}: {reason}")]
    Port { key: &'static str, address: SocketAddr, reason: String },
    #[error("tls: {0}")]
    Tls(String),
    #[error("virtual_address: {0}")]
    VirtualAddress(io::Error),
}

pub(crate) struct Shared {
    pub services: Vec<Arc<Brokers>>,
    pub nodes: Arc<PeerTls>,
    tls: TlsMode,
    pub budget: ConnectionBudget,
    pub connections: Mutex<Connections>,
    /// Whether the client ports are open.
    pub is_open: AtomicBool,
    /// Whether a gateway has the client ports open, this one or another.
    pub is_address_served: AtomicBool,
    pub moves: AtomicU64,
    pub abandoned: AtomicU64,
}

/// The open client connections.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    pub ends: BTreeSet<Attach>,
    /// Changes with `ends`.
    pub version: u64,
}

/// Keeps a connection in [`Connections`].
pub(crate) struct Listed<'a>(&'a Shared, Attach);

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        let mut connections = self.0.connections.lock();
        connections.ends.remove(&self.1);
        connections.version += 1;
    }
}

/// The open client ports, and the sessions that came through them.
pub(crate) struct OpenPorts {
    closing: CancellationToken,
    tasks: TaskTracker,
}

impl OpenPorts {
    /// Returns when the ports are closed and all client connections are reset.
    pub async fn close(self) {
        self.closing.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

impl Shared {
    pub fn list(&self, ends: Attach) -> Listed<'_> {
        let mut connections = self.connections.lock();
        connections.ends.insert(ends);
        connections.version += 1;
        Listed(self, ends)
    }

    pub fn bind(&self, key: &'static str, address: SocketAddr) -> Result<ClientListener, StartError> {
        ClientListener::bind(address, self.tls.clone(), ListenerLimits::default()).map_err(
            |error| match error {
                BindError::Socket(error) => {
                    StartError::Port { key, address, reason: error.source.to_string() }
                }
                BindError::Certificate(error) => StartError::Tls(error.to_string()),
            },
        )
    }

    /// Opens all client ports, or none.
    pub fn open_ports(self: &Arc<Self>) -> Result<OpenPorts, StartError> {
        let mut listeners = Vec::new();
        for brokers in &self.services {
            for address in &brokers.service.listen {
                let key = brokers.service.key;
                listeners
                    .push((Arc::clone(brokers), self.bind(key, *address)?.with_budget(&self.budget, key)));
            }
        }
        let ports = OpenPorts { closing: CancellationToken::new(), tasks: TaskTracker::new() };
        for (brokers, listener) in listeners {
            let (shared, closing, tasks) = (Arc::clone(self), ports.closing.clone(), ports.tasks.clone());
            let mut incoming = listener.into_incoming(closing.clone().cancelled_owned());
            ports.tasks.spawn(async move {
                while let Some(Ok(stream)) = incoming.next().await {
                    tasks.spawn(session::serve(
                        Arc::clone(&shared),
                        Arc::clone(&brokers),
                        stream,
                        closing.clone(),
                    ));
                }
            });
        }
        Ok(ports)
    }
}

/// A running gateway.
pub struct Gateway {
    stopping: CancellationToken,
    /// Ends when the client ports are closed and the virtual address is released.
    ports: tokio::task::JoinHandle<()>,
    _tasks: JoinSet<()>,
    _certificate_dir: Option<TempDir>,
}

impl Gateway {
    pub fn start(config: GatewayConfig) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let checked = config.check()?;
            let nodes = PeerTls::load(&config.peer_tls)?;
            nodes.reset_on_close();
            let (tls, certificate_dir) = tls_mode(&config)?;
            // A client takes two descriptors: one for its own connection, and one for that to its broker.
            let keys = Vec::from_iter(checked.services.iter().map(|service| service.key));
            let budget = ConnectionBudget::of_process(&keys, 2).with_exempt("listen.peer");
            let http = TcpListener::bind(checked.http).await.map_err(|error| StartError::Port {
                key: "listen.http",
                address: checked.http,
                reason: error.to_string(),
            })?;
            let services = checked.services.into_iter().enumerate();
            let is_alone = checked.virtual_address.is_none();
            let shared = Arc::new(Shared {
                services: services.map(|(number, service)| Arc::new(Brokers::new(service, number))).collect(),
                nodes,
                tls,
                budget,
                connections: Mutex::default(),
                is_open: AtomicBool::new(is_alone),
                is_address_served: AtomicBool::new(is_alone),
                moves: AtomicU64::new(0),
                abandoned: AtomicU64::new(0),
            });

            let (mut tasks, stopping) = (JoinSet::new(), CancellationToken::new());
            let ports = if let Some(address) = checked.virtual_address {
                let member = floating::Member::start(
                    &shared,
                    &config.virtual_address,
                    address,
                    checked.peer,
                    &mut tasks,
                )?;
                tokio::spawn(member.run(stopping.clone()))
            } else {
                let (ports, stopping) = (shared.open_ports()?, stopping.clone());
                tokio::spawn(async move {
                    stopping.cancelled().await;
                    ports.close().await;
                })
            };
            let silence_max = Duration::from_millis(config.broker_timeout_ms);
            for brokers in &shared.services {
                for broker in 0..brokers.service.brokers.len() {
                    tasks.spawn(Arc::clone(brokers).watch(broker, Arc::clone(&shared.nodes), silence_max));
                }
            }
            tasks.spawn(Arc::clone(&shared.nodes).watch(CHECK_INTERVAL));
            tasks.spawn(http::serve(http, shared));
            tracing::info!(remoting = config.listen.remoting, http = %checked.http, "gateway started");
            Ok(Self { stopping, ports, _tasks: tasks, _certificate_dir: certificate_dir })
        })
    }

    /// Waits for the responses in flight, resets the client connections and releases the virtual address.
    pub async fn shutdown(self) {
        self.stopping.cancel();
        let _ = self.ports.await;
    }
}

/// Opens the key and certificate files that the configuration names, as a start would.
pub fn check_files(config: &GatewayConfig) -> Result<(), StartError> {
    PeerTls::load(&config.peer_tls)?;
    for (key, path) in [("tls.cert", &config.tls.cert), ("tls.key", &config.tls.key)] {
        if !path.is_empty() {
            ledgermq_peers::files::read_unmarked(path.as_ref())
                .map_err(|error| StartError::Tls(format!("{key} = {path}: {error}")))?;
        }
    }
    Ok(())
}

fn tls_mode(config: &GatewayConfig) -> Result<(TlsMode, Option<TempDir>), StartError> {
    let tls = &config.tls;
    if tls.mode == TlsModeSetting::Disabled {
        return Ok((TlsMode::Disabled, None));
    }
    let is_temporary = tls.cert.is_empty() && tls.directory.as_os_str().is_empty();
    let temporary = is_temporary.then(|| TempDir::with_prefix("ledgermq-gateway-")).transpose();
    let temporary = temporary.map_err(|error| {
        StartError::Tls(format!("cannot create a directory for the certificate ({error}); set tls.directory"))
    })?;
    let source = if tls.cert.is_empty() {
        let host = config.listen.remoting.parse().map(|address: SocketAddr| address.ip().to_string());
        let directory = temporary.as_ref().map_or_else(|| tls.directory.clone(), |dir| dir.path().to_owned());
        CertificateSource::SelfSigned { directory, hosts: host.into_iter().collect() }
    } else {
        CertificateSource::Files { certificate: (&tls.cert).into(), private_key: (&tls.key).into() }
    };
    let is_enforced = tls.mode == TlsModeSetting::Enforcing;
    Ok((if is_enforced { TlsMode::Enforcing(source) } else { TlsMode::Permissive(source) }, temporary))
}
