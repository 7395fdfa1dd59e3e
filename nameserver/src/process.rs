//! A running nameserver: its two ports and what serves them.
//!
//! | Port | Who | What |
//! |---|---|---|
//! | client | SDKs; brokers | `MessagingService`, `Batch`; `Registry.Register`; `Admin` |
//! | the same | clients of RocketMQ 4, its tools | routes, by the remoting protocol |
//! | http | probes, Prometheus | `/livez`, `/readyz`, `/metrics` |
//!
//! Brokers register on the client port: they know a nameserver by one address only. They are told from
//! clients by their peer certificates, or by a proof made with the access key (`trust.rs`).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::BoxFuture;
use futures_util::future::join;
use ledgermq_common::clock::SystemClock;
use ledgermq_edge::Edge;
use ledgermq_edge::metadata::registry_client::REGISTER_BYTES_MAX;
use ledgermq_edge::policy::users::Guard;
use ledgermq_edge::policy::users::settings::{check_oidc, load_guard};
use ledgermq_edge::request::NoLocalGroups;
use ledgermq_grpc::route::AdvertisedAddress;
use ledgermq_grpc::{Front, FrontConfig};
use ledgermq_listener::settings::PortName;
use ledgermq_listener::{
    Admission, AdmissionError, BindError, CertificateSource, ClientListener, ConnectionBudget,
    ListenerLimits, TlsMode,
};
use ledgermq_peers::files::CHECK_INTERVAL;
use ledgermq_peers::{PeerTls, PeerTlsError, PeerTlsMode};
use ledgermq_proto::registry::registry_server::RegistryServer;
use ledgermq_remoting_front::Port;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::config::{InvalidValue, NameserverConfig, TlsModeSetting};
use crate::http;
use crate::registry::{Registry, RegistryService};

/// Requests in progress get this long at shutdown.
const DRAIN_TIME: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] InvalidValue),
    #[error("listen.client: cannot listen on {address}: {source}")]
    ClientPort { address: SocketAddr, source: BindError },
    #[error("listen.http: cannot listen on {address}: {source}")]
    HttpPort { address: SocketAddr, source: std::io::Error },
    #[error("tls.directory: cannot create a temporary directory for the certificate: {0}")]
    CertificateDirectory(std::io::Error),
    #[error(transparent)]
    PeerTls(#[from] PeerTlsError),
    #[error(transparent)]
    Admission(#[from] AdmissionError),
}

/// Opens the key and certificate files as a start would, and writes nothing. Returns warnings.
pub fn check_files(config: &NameserverConfig) -> anyhow::Result<Vec<String>> {
    PeerTls::load(&config.peer_tls)?;
    let (guard, admission) = access(config)?;
    if !config.tls.directory.as_os_str().is_empty() {
        admission.compare_lists_with(&config.tls.directory)?;
    }
    let mut warnings = admission.warnings();
    warnings.extend(tls_mode(config, None).check_files().context("tls")?);
    warnings.extend(check_oidc(
        &guard,
        (&config.oidc, &config.oidc_issuers),
        config.tls.mode == TlsModeSetting::Enforcing,
    ));
    if config.tls.mode == TlsModeSetting::Enforcing && config.peer_tls.mode == PeerTlsMode::Disabled {
        warnings.push(
            "tls.mode is enforcing and peer_tls.mode is disabled, so no broker can register".to_owned(),
        );
    }
    Ok(warnings)
}

fn access(config: &NameserverConfig) -> Result<(Arc<Guard>, Arc<Admission>), Box<StartError>> {
    let access = &config.access;
    let guard =
        load_guard(access.mode, &access.key_file, access.staleness(), (&config.oidc, &config.oidc_issuers));
    let guard = Arc::new(
        guard.map_err(|(key, value, reason)| StartError::from(InvalidValue { key, value, reason }))?,
    );
    let told = Arc::clone(&guard);
    let on_rejected =
        move |from, certificate: &str, why: &str| told.note_closed_connection(from, certificate, why);
    Ok((
        guard,
        Admission::load(
            &config.client_certificates,
            &config.proxy_protocol,
            access.refuse_stale_trust,
            on_rejected,
        )
        .map_err(StartError::from)?,
    ))
}

/// Dropped without [`Nameserver::shutdown`], it stops at once.
pub struct Nameserver {
    client_addr: SocketAddr,
    http_addr: SocketAddr,
    registry: Arc<Registry>,
    edge: Edge,
    leaving: CancellationToken,
    clients: JoinHandle<()>,
    /// Clients of RocketMQ 4, on the same port.
    remoting: JoinHandle<()>,
    _tasks: [AbortOnDropHandle<()>; 5],
    _certificate_dir: Option<TempDir>,
}

impl Nameserver {
    pub fn start(config: NameserverConfig) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let checked = config.validate()?;
            let peer_tls = PeerTls::load(&config.peer_tls)?;
            let (guard, admission) = access(&config).map_err(|error| *error)?;
            let certificate_dir = match config.tls.mode {
                TlsModeSetting::Disabled => None,
                _ if !config.tls.cert.is_empty() || !config.tls.directory.as_os_str().is_empty() => None,
                _ => Some(
                    TempDir::with_prefix("ledgermq-nameserver-").map_err(StartError::CertificateDirectory)?,
                ),
            };
            let budget = Arc::new(ConnectionBudget::of_process(&["listen.client"], 1));
            if !config.tls.directory.as_os_str().is_empty() {
                admission.keep_lists_in(&config.tls.directory).map_err(StartError::from)?;
            }
            let limits = ListenerLimits::default();
            let listener =
                ClientListener::bind(checked.client, tls_mode(&config, certificate_dir.as_ref()), limits)
                    .map_err(|source| StartError::ClientPort { address: checked.client, source })?
                    .with_budget(&budget, "listen.client")
                    .with_nodes(Arc::clone(&peer_tls))
                    .with_admission(&admission, PortName::Client);
            let (client_addr, certificate) = (listener.local_addr(), listener.certificate());
            let http_port = |source| StartError::HttpPort { address: checked.http, source };
            let http_listener = TcpListener::bind(checked.http).await.map_err(http_port)?;
            let http_addr = http_listener.local_addr().map_err(http_port)?;

            let registry = Arc::new(Registry::new(Duration::from_millis(config.registry.expiry_ms)));
            let advertised = checked
                .advertised
                .unwrap_or_else(|| AdvertisedAddress::new(client_addr.ip().to_string(), client_addr.port()));
            let edge = Edge::guarded(
                Arc::new(NoLocalGroups),
                registry.clone(),
                peer_tls.clone(),
                Arc::new(SystemClock),
                Arc::clone(&guard),
            );
            let follower = edge.clone();
            let follow_users = async move {
                if follower.guard().is_on() {
                    follower.metadata().follow_users().await;
                }
            };
            let front = Front::new(
                FrontConfig { route_endpoints: checked.route_endpoints, advertised },
                edge.clone(),
            );
            let register = RegistryService::new(
                registry.clone(),
                edge.router().leaders().clone(),
                peer_tls.clone(),
                Arc::clone(&guard),
                config.registry.require_authentication,
            );
            let register = RegistryServer::new(register).max_decoding_message_size(REGISTER_BYTES_MAX);
            let leaving = CancellationToken::new();
            // A frame of the remoting protocol begins with a length below 16 MiB; no other protocol here does.
            let (incoming, frames) = listener.into_incoming(leaving.clone().cancelled_owned()).split(0);
            let remoting = ledgermq_remoting_front::Front::new(edge.clone(), None);
            let leaves = leaving.clone();
            let remoting =
                tokio::spawn(async move { remoting.serve(Port::NameServer, frames, leaves).await });
            let admin = crate::admin::service(registry.clone(), peer_tls.clone(), edge.clone());
            let scaler = ledgermq_keda::service(
                ledgermq_admin::AdminService::without_node(edge.clone()),
                leaving.clone(),
            );
            let routes = tonic::service::Routes::new(register).add_service(admin).add_service(scaler);
            let clients = tokio::spawn(front.serve(incoming, routes));
            let shown = http::Shown {
                registry: registry.clone(),
                peer_tls: peer_tls.clone(),
                guard,
                certificate,
                budget,
                admission: Arc::clone(&admission),
            };
            let http = http::serve(http_listener, shown, leaving.clone().cancelled_owned());
            let sweeper = registry.clone();
            let sweep = async move { sweeper.sweep().await };
            info!(client = %client_addr, http = %http_addr, "nameserver started");
            Ok(Self {
                client_addr,
                http_addr,
                registry,
                edge,
                leaving,
                clients,
                remoting,
                _tasks: [
                    AbortOnDropHandle::new(tokio::spawn(http)),
                    AbortOnDropHandle::new(tokio::spawn(sweep)),
                    AbortOnDropHandle::new(tokio::spawn(peer_tls.watch(CHECK_INTERVAL))),
                    AbortOnDropHandle::new(tokio::spawn(follow_users)),
                    AbortOnDropHandle::new(tokio::spawn(admission.watch())),
                ],
                _certificate_dir: certificate_dir,
            })
        })
    }

    /// Where clients and registering brokers connect.
    pub fn client_addr(&self) -> SocketAddr {
        self.client_addr
    }

    pub fn http_addr(&self) -> SocketAddr {
        self.http_addr
    }

    pub fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }

    /// Ends long polls and telemetry streams, says GOAWAY, and waits for the requests in progress.
    pub async fn shutdown(mut self) {
        self.edge.metadata().report_all_activity().await;
        self.leaving.cancel();
        self.edge.router().stop();
        let clients = join(&mut self.clients, &mut self.remoting);
        if tokio::time::timeout(DRAIN_TIME, clients).await.is_err() {
            warn!("requests were still in flight when the client port was closed");
        }
    }
}

impl Drop for Nameserver {
    fn drop(&mut self) {
        self.leaving.cancel();
        self.clients.abort();
        self.remoting.abort();
    }
}

fn tls_mode(config: &NameserverConfig, temporary: Option<&TempDir>) -> TlsMode {
    let tls = &config.tls;
    let source = if tls.cert.is_empty() {
        let hosts = [&config.advertise.client, &config.listen.client]
            .iter()
            .filter_map(|address| address.rsplit_once(':'))
            .map(|(host, _)| host.trim_matches(['[', ']']).to_owned())
            .collect();
        let directory = temporary.map_or_else(|| tls.directory.clone(), |dir| dir.path().to_owned());
        CertificateSource::SelfSigned { directory, hosts }
    } else {
        CertificateSource::Files { certificate: (&tls.cert).into(), private_key: (&tls.key).into() }
    };
    match tls.mode {
        TlsModeSetting::Disabled => TlsMode::Disabled,
        TlsModeSetting::Permissive => TlsMode::Permissive(source),
        TlsModeSetting::Enforcing => TlsMode::Enforcing(source),
    }
}
