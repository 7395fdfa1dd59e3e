//! The identity in force: what ports ask when a node comes, and what dials when one is wanted.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use async_trait::async_trait;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times::date_of;
use ledgermq_monitoring::Exposition;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, server};
use tracing::{info, warn};

use crate::connect::{ByteStream, Connect, dial};
use crate::figures::{Counted, Figures};
use crate::files::{Look, watch};
use crate::identity::{Identity, PeerTlsError};
use crate::refusal::{self, Reason};
use crate::settings::{PeerTlsMode, PeerTlsSection};
use crate::{PROTOCOL, WELCOME};

/// How the nodes of this process's cluster speak with each other. One for a process.
pub struct PeerTls {
    section: PeerTlsSection,
    /// `None` where they speak plaintext.
    identity: Option<ArcSwap<Identity>>,
    figures: Arc<Figures>,
    /// How the files looked before they were read for the first time.
    first_look: Look,
    resets_on_close: AtomicBool,
}

/// How this node speaks with the others now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standing {
    pub mode: PeerTlsMode,
    /// Connections that it has opened to other nodes.
    pub plaintext_connections: u64,
    pub tls_connections: u64,
    /// When the others stop believing its certificate, if it has one.
    pub expires: Option<UnixMillis>,
}

impl PeerTls {
    pub fn load(section: &PeerTlsSection) -> Result<Arc<Self>, PeerTlsError> {
        section.validate()?;
        let first_look = Look::at(&section.files());
        let identity = match section.mode {
            PeerTlsMode::Disabled => None,
            PeerTlsMode::Permissive | PeerTlsMode::Enforcing => Some(Identity::load(section)?),
        };
        let identity = identity.map(ArcSwap::from_pointee);
        let (figures, resets_on_close) = (Arc::default(), AtomicBool::new(false));
        Ok(Arc::new(Self { section: section.clone(), identity, figures, first_look, resets_on_close }))
    }

    /// Connections opened from now on are reset when they are dropped, so the kernel delivers nothing of them later.
    pub fn reset_on_close(&self) {
        self.resets_on_close.store(true, Ordering::Relaxed);
    }

    async fn dial(&self, address: &str) -> io::Result<TcpStream> {
        let tcp = dial(address).await?;
        if self.resets_on_close.load(Ordering::Relaxed) {
            socket2::SockRef::from(&tcp).set_linger(Some(Duration::ZERO))?;
        }
        Ok(tcp)
    }

    /// Whether a node that shows no certificate is to be refused.
    pub fn is_enforced(&self) -> bool {
        self.section.mode == PeerTlsMode::Enforcing
    }

    /// Reads the files again whenever they change, for ever. Connections that are open stay as they are.
    pub async fn watch(self: Arc<Self>, interval: Duration) {
        if self.identity.is_none() {
            return std::future::pending().await;
        }
        let (files, seen) = (self.section.files(), self.first_look.clone());
        watch(files, seen, interval, move || self.read_again()).await;
    }

    fn read_again(&self) -> bool {
        let Some(current) = &self.identity else { return true };
        match Identity::load(&self.section) {
            Ok(identity) => {
                let expires = date_of(UnixMillis(identity.expires.as_secs().saturating_mul(1000)));
                current.store(Arc::new(identity));
                self.figures.is_stale.store(false, Ordering::Relaxed);
                info!(expires, "reloaded the peer_tls files; new connections between nodes use them");
                true
            }
            Err(error) => {
                self.figures.is_stale.store(true, Ordering::Relaxed);
                warn!(%error, "failed to reload the peer_tls files; keeping the previous credentials");
                false
            }
        }
    }

    /// For a connection by which a node comes; `None` where nodes speak plaintext.
    pub fn acceptor(&self) -> Option<TlsAcceptor> {
        let identity = self.identity.as_ref()?.load();
        Some(TlsAcceptor::from(Arc::clone(&identity.server)))
    }

    /// The end of a handshake with [`Self::acceptor`]: the other node learns that it is believed.
    pub async fn welcome<IO: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut server::TlsStream<IO>,
    ) -> io::Result<()> {
        if stream.get_ref().1.alpn_protocol() != Some(PROTOCOL) {
            let text = "the client did not negotiate the peer protocol; this port accepts only cluster nodes";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        stream.write_all(&[WELCOME]).await?;
        stream.flush().await
    }

    /// Says and counts why a node that came was not taken.
    pub fn refused(&self, from: SocketAddr, error: &io::Error) {
        if let Some(why) = refusal::of_handshake(error, &self.section) {
            self.say_refused(from, why);
        }
    }

    /// The same of one that came without TLS where it is enforced.
    pub fn refused_plaintext(&self, from: SocketAddr) {
        self.say_refused(from, refusal::plaintext());
    }

    fn say_refused(&self, from: SocketAddr, (reason, text): (Reason, String)) {
        if self.figures.failed(&from.ip().to_string(), reason) {
            warn!(%from, reason = text, "rejected a peer connection");
        }
    }

    pub fn expose(&self, out: &mut Exposition) {
        self.figures.expose(self.expires_s(), out);
    }

    pub fn standing(&self) -> Standing {
        let [plaintext_connections, tls_connections] = self.figures.open();
        let expires = self.expires_s().map(|at| UnixMillis(at.saturating_mul(1000)));
        Standing { mode: self.section.mode, plaintext_connections, tls_connections, expires }
    }

    fn expires_s(&self) -> Option<u64> {
        self.identity.as_ref().map(|identity| identity.load().expires.as_secs())
    }

    async fn plaintext(&self, address: &str) -> io::Result<Box<dyn ByteStream>> {
        Ok(Box::new(Counted::new(self.dial(address).await?, &self.figures, false)))
    }
}

#[async_trait]
impl Connect for PeerTls {
    async fn connect(&self, address: &str) -> io::Result<Box<dyn ByteStream>> {
        let Some(identity) = self.identity.as_ref().map(ArcSwap::load_full) else {
            return self.plaintext(address).await;
        };
        let tcp = self.dial(address).await?;
        let error = match secured(&identity, tcp).await {
            Ok(stream) => return Ok(Box::new(Counted::new(stream, &self.figures, true))),
            Err(error) => error,
        };
        let (reason, text) = refusal::of_handshake(&error, &self.section).unwrap_or_else(refusal::closed);
        if self.is_enforced() {
            if self.figures.failed(address, reason) {
                warn!(address, reason = text, "failed to connect to a peer");
            }
            return Err(io::Error::new(error.kind(), format!("TLS handshake with {address} failed: {text}")));
        }
        let stream = self.plaintext(address).await?;
        // That some nodes are not that far yet is what this mode is for; a certificate that does not do is a
        // fault that would show as an outage in the next step.
        if reason == Reason::Plaintext {
            if self.figures.is_news(address, reason) {
                info!(address, "a peer uses plaintext, which peer_tls.mode = permissive allows");
            }
        } else if self.figures.failed(address, reason) {
            warn!(address, reason = text, "TLS handshake with a peer failed; falling back to plaintext");
        }
        Ok(stream)
    }
}

async fn secured(identity: &Identity, tcp: TcpStream) -> io::Result<TlsStream<TcpStream>> {
    let connector = TlsConnector::from(Arc::clone(&identity.client));
    let mut stream = connector.connect(identity.name.clone(), tcp).await?;
    match stream.read_u8().await? {
        WELCOME => Ok(stream),
        other => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("unexpected first byte {other} from the peer; expected {WELCOME}"),
        )),
    }
}
