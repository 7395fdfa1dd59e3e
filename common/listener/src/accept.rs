//! Binding the port, and the loop that accepts.
//!
//! The loop itself does not wait for a client: each new connection gets a task with a deadline that
//! tells TLS from plaintext by the first byte, does the TLS handshake and waits for the complete
//! HTTP/2 preface. Only then is the connection handed on. What stalls in this phase is closed at
//! the deadline. When too many are in it, the one that has been there longest goes earlier, since a
//! real client is through in milliseconds, but not before a short patience: the limit is also
//! reached by a burst of good clients, and then the loop pauses until one is through.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use ledgermq_peers::PeerTls;
use ledgermq_peers::files::{Look, watch};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_stream::Stream;
use tracing::{debug, warn};

use crate::admission::{Admission, Gate};
use crate::budget::{ConnectionBudget, PortShare};
use crate::certificate::{CertificateError, LiveCertificate, TlsMode};
use crate::expiry::ServedCertificate;
use crate::handshake::{HandshakeError, Security, handshake};
use crate::limits::{ACCEPT_BACKLOG, ACCEPT_PAUSE_MAX, ACCEPT_PAUSE_MIN, HANDSHAKE_PATIENCE, ListenerLimits};
use crate::settings::PortName;
use crate::stream::ClientStream;

/// A bound port, for clients, for nodes, or for both.
#[derive(Debug)]
pub struct ClientListener {
    socket: TcpListener,
    local_addr: SocketAddr,
    security: Security,
    certificate: Option<Arc<LiveCertificate>>,
    limits: ListenerLimits,
    share: Arc<PortShare>,
    counters: Arc<ListenerCounters>,
}

/// What has happened on the port since it was bound.
#[derive(Debug, Default)]
pub struct ListenerCounters {
    /// Handed to the gRPC server.
    pub admitted: AtomicU64,
    /// Reset because the port was full.
    pub refused_full: AtomicU64,
    /// Closed because the handshake failed, stalled, or was not allowed by the TLS mode.
    pub handshake_failed: AtomicU64,
    /// Closed before their deadline because too many were in their handshake.
    pub handshake_evicted: AtomicU64,
}

#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error(transparent)]
    Socket(#[from] SocketError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {addr}: {source}")]
pub struct SocketError {
    pub addr: SocketAddr,
    pub source: io::Error,
}

impl ClientListener {
    /// A port for clients. Binds and loads (or makes) the certificate; nothing is accepted before
    /// [`Self::into_incoming`]. Must be called inside a tokio runtime.
    pub fn bind(addr: SocketAddr, tls: TlsMode, limits: ListenerLimits) -> Result<Self, BindError> {
        assert!(limits.connections_max > 0 && limits.connections_max <= Semaphore::MAX_PERMITS);
        assert!(limits.handshakes_max > 0, "a port that can hold no handshake accepts nobody");
        let (source, plaintext_allowed) = match tls {
            TlsMode::Disabled => (None, true),
            TlsMode::Permissive(source) => (Some(source), true),
            TlsMode::Enforcing(source) => (Some(source), false),
        };
        // The port first: a second process on the same machine then fails before it touches files.
        let mut listener = Self::listen(addr, limits)?;
        let certificate = source.map(LiveCertificate::load).transpose()?.map(Arc::new);
        let acceptor = match &certificate {
            Some(certificate) => Some(TlsAcceptor::from(certificate.server_config()?)),
            None => None,
        };
        listener.security.acceptor = acceptor;
        listener.security.plaintext_allowed = plaintext_allowed;
        listener.certificate = certificate;
        Ok(listener)
    }

    /// Offers HTTP/1.1 besides HTTP/2 in the TLS handshake. [`ClientStream::is_http2`] tells the two apart.
    pub fn with_http1(self) -> Result<Self, CertificateError> {
        self.with_protocols(&["h2", "http/1.1"])
    }

    /// Offers these ALPN names in the TLS handshake, in the order of preference, instead of HTTP/2.
    pub fn with_protocols(mut self, protocols: &[&str]) -> Result<Self, CertificateError> {
        if let Some(certificate) = &self.certificate {
            let mut config = Arc::unwrap_or_clone(certificate.server_config()?);
            config.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
            self.security.acceptor = Some(TlsAcceptor::from(Arc::new(config)));
        }
        Ok(self)
    }

    /// A port for the nodes of the cluster, and for nobody else where [`PeerTls`] is enforced.
    pub fn for_nodes(
        addr: SocketAddr,
        nodes: Arc<PeerTls>,
        limits: ListenerLimits,
    ) -> Result<Self, SocketError> {
        let mut listener = Self::listen(addr, limits)?;
        listener.security.plaintext_allowed = !nodes.is_enforced();
        listener.security.is_for_nodes = true;
        Ok(listener.with_nodes(nodes))
    }

    /// Nodes come to this port as well, and are known as such by their certificates.
    #[must_use]
    pub fn with_nodes(mut self, nodes: Arc<PeerTls>) -> Self {
        self.security.nodes = Some(nodes);
        self
    }

    /// Applies what the node's settings for balancers and client certificates say about this port.
    #[must_use]
    pub fn with_admission(mut self, admission: &Arc<Admission>, port: PortName) -> Self {
        self.security.gate = Some(Gate { admission: Arc::clone(admission), port });
        self
    }

    /// Counts the connections in the process's budget, which must list `key`.
    #[must_use]
    pub fn with_budget(mut self, budget: &ConnectionBudget, key: &str) -> Self {
        self.share = budget.port(key);
        self
    }

    /// Takes nobody until it is said whom.
    fn listen(addr: SocketAddr, limits: ListenerLimits) -> Result<Self, SocketError> {
        let socket = listen(addr).map_err(|source| SocketError { addr, source })?;
        let local_addr = socket.local_addr().map_err(|source| SocketError { addr, source })?;
        let (security, counters) = (Security::default(), Arc::default());
        let share = PortShare::exempt("the port");
        Ok(Self { socket, local_addr, security, certificate: None, limits, share, counters })
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    pub fn certificate(&self) -> ServedCertificate {
        ServedCertificate(self.certificate.clone())
    }

    pub fn counters(&self) -> Arc<ListenerCounters> {
        Arc::clone(&self.counters)
    }

    /// Starts to accept. When `shutdown` resolves, or the stream is dropped, the port is closed,
    /// connections in their handshake are dropped and the stream ends; connections handed over
    /// before are not touched. tonic, for its part, sends them GOAWAY when the stream ends.
    pub fn into_incoming(self, shutdown: impl Future<Output = ()> + Send + 'static) -> Incoming {
        // As many as there can be connections, so that one past its handshake never waits among those
        // that are ended for stalling.
        let (sender, receiver) = mpsc::channel(self.limits.connections_max);
        tokio::spawn(async move {
            let certificate = self.certificate.clone();
            let check_interval = self.limits.certificate_check_interval;
            tokio::select! {
                () = shutdown => {}
                () = sender.closed() => {}
                () = accept_connections(self, sender.clone()) => {}
                () = watch_certificate(certificate, check_interval) => {}
            }
        });
        Incoming { receiver }
    }
}

/// The connections that are past their handshake; for `serve_with_incoming_shutdown`.
#[derive(Debug)]
pub struct Incoming {
    receiver: mpsc::Receiver<ClientStream>,
}

impl Incoming {
    /// For two protocols on one port: the second stream has the connections that begin with `first_byte`.
    pub fn split(self, first_byte: u8) -> (Self, Self) {
        let mut from = self.receiver;
        // As many as before, so that nobody waits here either.
        let (others, rest) = mpsc::channel(from.max_capacity());
        let (chosen, split) = mpsc::channel(from.max_capacity());
        tokio::spawn(async move {
            while let Some(stream) = from.recv().await {
                let to = if stream.first_byte() == Some(first_byte) { &chosen } else { &others };
                // This fails only when that server is gone, and then the connection goes as well.
                let _ = to.try_send(stream);
            }
        });
        (Self { receiver: rest }, Self { receiver: split })
    }
}

impl Stream for Incoming {
    type Item = io::Result<ClientStream>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.receiver.poll_recv(cx).map(|stream| stream.map(Ok))
    }
}

async fn accept_connections(listener: ClientListener, sender: mpsc::Sender<ClientStream>) {
    let ClientListener { socket, local_addr, security, limits, share, counters, .. } = listener;
    let slots = Arc::new(Semaphore::new(limits.connections_max));
    let mut handshakes = Handshakes::default();
    let mut pause = ACCEPT_PAUSE_MIN;
    loop {
        let accepted = tokio::select! {
            accepted = socket.accept() => accepted,
            Some(_) = handshakes.running.join_next() => continue,
        };
        let (tcp, peer_addr) = match accepted {
            Ok(accepted) => accepted,
            Err(error) if is_of_one_connection(&error) => continue,
            Err(error) => {
                // Out of descriptors or memory. The connection stays in the backlog; spinning on it
                // would take the CPU from the connections that could end and free one.
                warn!(%error, pause_ms = pause.as_millis() as u64, "cannot accept connections");
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(ACCEPT_PAUSE_MAX);
                continue;
            }
        };
        pause = ACCEPT_PAUSE_MIN;
        let slot = match share.admit(&slots) {
            Ok(slot) => slot,
            Err(full) => {
                counters.refused_full.fetch_add(1, Ordering::Relaxed);
                if let Some(warning) = share.refuse(full, (local_addr, &limits), Instant::now()) {
                    warn!(%peer_addr, "{warning}");
                }
                reset(tcp);
                continue;
            }
        };
        handshakes.make_room(limits.handshakes_max).await;
        let (security, sender, counters) = (security.clone(), sender.clone(), Arc::clone(&counters));
        let (pressure, started) = (Arc::clone(&handshakes.pressure), Instant::now());
        handshakes.start(async move {
            let outcome = tokio::select! {
                biased;
                outcome = handshake(tcp, peer_addr, security, slot) => outcome,
                () = tokio::time::sleep_until(started + limits.handshake_deadline) => Err(HandshakeError::Deadline),
                () = pressure.must_go(started) => Err(HandshakeError::Evicted),
            };
            match outcome {
                Ok(stream) => {
                    counters.admitted.fetch_add(1, Ordering::Relaxed);
                    // Every connection holds a slot, so there is room; this fails only when the server
                    // is gone, and then the connection goes as well.
                    let _ = sender.try_send(stream);
                }
                Err(reason) => {
                    let counter = match reason {
                        HandshakeError::Evicted => &counters.handshake_evicted,
                        _ => &counters.handshake_failed,
                    };
                    counter.fetch_add(1, Ordering::Relaxed);
                    debug!(%peer_addr, %reason, "handshake failed");
                }
            }
        });
    }
}

/// The tasks of connections in their handshake.
#[derive(Default)]
struct Handshakes {
    running: JoinSet<()>,
    pressure: Arc<Pressure>,
}

/// How the accept loop asks for room, and how one that stalls learns that it must go.
#[derive(Default)]
struct Pressure {
    room_wanted: AtomicBool,
    /// Wakes the one that has waited longest.
    stalled: Notify,
}

impl Handshakes {
    /// Waits until there are fewer than `max`: one gets through, or the one that stalls longest goes.
    async fn make_room(&mut self, max: usize) {
        while self.running.try_join_next().is_some() {}
        if self.running.len() >= max {
            self.pressure.room_wanted.store(true, Ordering::SeqCst);
            self.pressure.stalled.notify_one();
            self.running.join_next().await;
            self.pressure.room_wanted.store(false, Ordering::SeqCst);
        }
    }

    fn start(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.running.spawn(task);
    }
}

impl Pressure {
    /// Resolves when a connection that has stalled since `since` must make room.
    ///
    /// The time is taken by the connection's own task, which looks at its socket first whenever it
    /// runs. A connection whose bytes lie unread because the machine is busy is therefore never
    /// taken for one that stalls, however late it is.
    async fn must_go(&self, since: Instant) {
        tokio::time::sleep_until(since + HANDSHAKE_PATIENCE).await;
        loop {
            self.stalled.notified().await;
            // Otherwise the call was for room that has been found since.
            if self.room_wanted.swap(false, Ordering::SeqCst) {
                return;
            }
        }
    }
}

async fn watch_certificate(certificate: Option<Arc<LiveCertificate>>, interval: Duration) {
    match certificate {
        Some(certificate) => {
            let (files, seen) = (certificate.files(), Look::at(&certificate.files()));
            watch(files, seen, interval, move || certificate.reload()).await;
        }
        None => std::future::pending().await,
    }
}

fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    // A restarted broker must not wait for the old connections' TIME_WAIT.
    socket.set_reuse_address(true)?;
    if addr.ip().is_unspecified() && addr.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    socket.listen(ACCEPT_BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Closes with a reset rather than a FIN: clients see a refusal, not an orderly end, and turn to
/// their next address at once.
fn reset(tcp: TcpStream) {
    // If this fails the connection is closed the ordinary way, which also refuses it.
    let _ = SockRef::from(&tcp).set_linger(Some(Duration::ZERO));
}

/// Errors of `accept` that concern the connection that was to be accepted (accept(2)).
fn is_of_one_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
            | io::ErrorKind::Interrupted
            | io::ErrorKind::TimedOut
            | io::ErrorKind::HostUnreachable
            | io::ErrorKind::NetworkUnreachable
            | io::ErrorKind::NetworkDown
    )
}
