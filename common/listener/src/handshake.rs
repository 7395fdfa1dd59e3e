//! From an accepted socket to a [`ClientStream`]: the PROXY header, TLS, and the HTTP/2 preface.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use ledgermq_peers::{PROTOCOL as NODES_PROTOCOL, PeerTls};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::admission::{Certified, Gate};
use crate::authority::AuthorityRepairStream;
use crate::budget::Slot;
use crate::limits::{TCP_KEEPALIVE_IDLE, TCP_KEEPALIVE_INTERVAL, TCP_KEEPALIVE_PROBES};
use crate::proxy::{ProxyError, read_header};
use crate::server_name::Hello;
use crate::stream::{ClientConnectInfo, ClientStream, Transport};
use crate::verifier::REQUIRED;

/// The first byte of a TLS record that carries a handshake (RFC 8446 section 5.1). The HTTP/2
/// preface starts with `P`.
const TLS_HANDSHAKE_RECORD: u8 = 0x16;

#[derive(Clone, Default)]
pub(crate) struct Security {
    /// For clients.
    pub acceptor: Option<TlsAcceptor>,
    pub plaintext_allowed: bool,
    pub nodes: Option<Arc<PeerTls>>,
    /// Nobody else has business here.
    pub is_for_nodes: bool,
    pub gate: Option<Gate>,
}

impl std::fmt::Debug for Security {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Security")
            .field("tls", &self.acceptor.is_some())
            .field("plaintext_allowed", &self.plaintext_allowed)
            .field("nodes", &self.nodes.is_some())
            .finish_non_exhaustive()
    }
}

/// Why a connection did not get through its handshake.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error("the handshake timed out")]
    Deadline,
    #[error("the handshake stalled and was evicted for other connections")]
    Evicted,
    #[error("the peer uses TLS, which is disabled on this port")]
    TlsDisabled,
    #[error("the peer uses plaintext, but this port enforces TLS")]
    PlaintextRefused,
    #[error("{0}")]
    Rejected(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

fn rejected(gate: &Gate, from: SocketAddr, reason: &str) -> HandshakeError {
    gate.report(from.ip(), reason);
    HandshakeError::Rejected(reason.to_owned())
}

pub(crate) async fn handshake(
    mut tcp: TcpStream,
    mut peer_addr: SocketAddr,
    security: Security,
    slot: Slot,
) -> Result<ClientStream, HandshakeError> {
    let local_addr = tcp.local_addr()?;
    tcp.set_nodelay(true)?;
    SockRef::from(&tcp).set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(TCP_KEEPALIVE_IDLE)
            .with_interval(TCP_KEEPALIVE_INTERVAL)
            .with_retries(TCP_KEEPALIVE_PROBES),
    )?;
    if let Some(gate) = security.gate.as_ref().filter(|gate| gate.is_balancer(peer_addr.ip())) {
        peer_addr = match read_header(&mut tcp).await {
            Ok(source) => source.unwrap_or(peer_addr),
            Err(ProxyError::Io(error)) => return Err(error.into()),
            Err(error) => return Err(rejected(gate, peer_addr, &error.to_string())),
        };
    }

    let mut first = [0u8; 1];
    if tcp.peek(&mut first).await? == 0 {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
    }
    let is_tls = first == [TLS_HANDSHAKE_RECORD];
    let (transport, is_node, certified) = if is_tls {
        handshake_tls(tcp, peer_addr, &security).await?
    } else if let Some(gate) = security.gate.as_ref().filter(|gate| gate.requires_certificate()) {
        return Err(rejected(gate, peer_addr, REQUIRED));
    } else if security.plaintext_allowed {
        (Transport::Left(tcp), false, None)
    } else {
        if let Some(nodes) = security.nodes.filter(|_| security.is_for_nodes) {
            nodes.refused_plaintext(peer_addr);
        }
        return Err(HandshakeError::PlaintextRefused);
    };
    let mut io = AuthorityRepairStream::new(transport);
    io.receive_preface().await?;
    let certificate = certified.as_ref().map(|certified| Arc::clone(&certified.name));
    let info = ClientConnectInfo {
        peer_addr,
        local_addr,
        is_tls,
        is_node,
        certificate,
        ended: CancellationToken::new(),
    };
    Ok(ClientStream::new(io, info, certified, slot))
}

/// Also returns whether it is a node that came, and the certificate of a client.
async fn handshake_tls(
    mut tcp: TcpStream,
    peer_addr: SocketAddr,
    security: &Security,
) -> Result<(Transport, bool, Option<Arc<Certified>>), HandshakeError> {
    let hello = Hello::read(&mut tcp).await?;
    let nodes = security.nodes.as_ref().filter(|_| security.is_for_nodes || hello.offers(NODES_PROTOCOL));
    if let Some(nodes) = nodes {
        let acceptor = nodes.acceptor().ok_or(HandshakeError::TlsDisabled)?;
        let mut tls =
            hello.accept(&acceptor, tcp).await.inspect_err(|error| nodes.refused(peer_addr, error))?;
        nodes.welcome(&mut tls).await?;
        return Ok((Transport::Right(Box::new(tls)), true, None));
    }
    let acceptor = security.acceptor.as_ref().ok_or(HandshakeError::TlsDisabled)?;
    let requested =
        security.gate.as_ref().and_then(|gate| Some((gate, gate.request_certificate(acceptor.config())?)));
    let Some((gate, (config, verifier))) = requested else {
        return Ok((Transport::Right(Box::new(hello.accept(acceptor, tcp).await?)), false, None));
    };
    let accepted = hello.accept(&TlsAcceptor::from(config), tcp).await;
    let (from, trust) = (peer_addr.ip(), &verifier.trust);
    match (accepted, verifier.take_verified()) {
        (Ok(tls), verified) => {
            let certified = verified.map(|verified| gate.admit(from, verified, trust)).transpose();
            Ok((Transport::Right(Box::new(tls)), false, certified.map_err(HandshakeError::Rejected)?))
        }
        (Err(_), Some((chain, Err(rejection)))) => {
            Err(HandshakeError::Rejected(gate.reject(from, &chain, &rejection, trust)))
        }
        (Err(error), _) => Err(match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(rustls::Error::NoCertificatesPresented) => rejected(gate, peer_addr, REQUIRED),
            Some(rustls::Error::InvalidCertificate(_)) => {
                rejected(gate, peer_addr, "the client has not proved that it has the key of its certificate")
            }
            _ => error.into(),
        }),
    }
}
