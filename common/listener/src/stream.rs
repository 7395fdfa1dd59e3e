//! What the gRPC server gets for a connection: bytes, and who is at the other end.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::transport::server::Connected;

use crate::admission::Certified;
use crate::authority::AuthorityRepairStream;
use crate::budget::Slot;

const TRACKED_UNSENT_BYTES_MAX: u32 = 256 * 1024;

/// One client connection, past its handshake.
#[derive(Debug)]
pub struct ClientStream {
    io: AuthorityRepairStream<Transport>,
    info: ClientConnectInfo,
    certified: Option<Arc<Certified>>,
    resets_when_killed: bool,
    written_bytes: Option<Arc<AtomicU64>>,
    /// Tells those who hold the info that the connection has ended.
    _ends: DropGuard,
    /// The connection counts against the port's limit for as long as this lives.
    _slot: Slot,
}

/// Found in the extensions of each request.
#[derive(Debug, Clone)]
pub struct ClientConnectInfo {
    pub peer_addr: SocketAddr,
    pub local_addr: SocketAddr,
    pub is_tls: bool,
    /// The other end has proved to be a node of the cluster.
    pub is_node: bool,
    /// The name in the client's verified certificate; empty if it has none of the configured kinds.
    pub certificate: Option<Arc<str>>,
    /// Cancelled when the connection has ended, however it did.
    pub ended: CancellationToken,
}

/// Shows that the other end has reset the connection, which a read does only after all earlier bytes.
#[derive(Debug)]
pub struct ResetWatch(socket2::Socket);

impl ResetWatch {
    pub fn is_reset(&self) -> bool {
        self.0.peer_addr().is_err()
    }
}

/// Plaintext or TLS. A TLS session is boxed: it is a kilobyte of state that most connections do not have.
pub(crate) type Transport = Either<TcpStream, Box<TlsStream<TcpStream>>>;

impl ClientStream {
    pub(crate) fn new(
        io: AuthorityRepairStream<Transport>,
        info: ClientConnectInfo,
        certified: Option<Arc<Certified>>,
        slot: Slot,
    ) -> Self {
        let ends = info.ended.clone().drop_guard();
        Self { io, info, certified, resets_when_killed: false, written_bytes: None, _ends: ends, _slot: slot }
    }

    /// What the client began with, as long as nobody has read it.
    pub fn first_byte(&self) -> Option<u8> {
        self.io.first_byte()
    }

    /// Whether the client began with the HTTP/2 preface. Call it before the first read.
    pub fn is_http2(&self) -> bool {
        self.io.has_preface()
    }

    /// Waits for the path of the first HTTP/2 request, and consumes nothing. Call it before the first read.
    pub async fn first_path(&mut self) -> Option<bytes::Bytes> {
        self.io.receive_first_path().await
    }

    /// Lets `runtime` wait for the socket, instead of the runtime that accepted it.
    pub fn move_to(&mut self, runtime: &tokio::runtime::Handle) -> io::Result<()> {
        let _inside = runtime.enter();
        let moved = TcpStream::from_std(self.socket().try_clone()?.into())?;
        match self.io.get_mut() {
            Transport::Left(tcp) => *tcp = moved,
            Transport::Right(tls) => *tls.get_mut().0 = moved,
        }
        Ok(())
    }

    pub fn info(&self) -> &ClientConnectInfo {
        &self.info
    }

    /// Should this process be killed, the client gets a reset and not the end of the stream: some clients take
    /// the latter for no news, and wait for the answer to a request until its time is up.
    pub fn reset_when_killed(&mut self) {
        self.resets_when_killed = self.socket().set_linger(Some(Duration::ZERO)).is_ok();
    }

    /// Ends the connection with a reset, which fails the client's pending requests at once.
    pub fn reset(mut self) {
        self.resets_when_killed = false;
        // If this fails the client has gone already.
        let _ = self.socket().set_linger(Some(Duration::ZERO));
    }

    /// Makes writes follow what the client reads, instead of a send buffer of megabytes. Only Linux can.
    pub fn limit_unsent_bytes(&self, bytes: u32) {
        // If this fails the client has gone already.
        #[cfg(target_os = "linux")]
        let _ = self.socket().set_tcp_notsent_lowat(bytes);
        #[cfg(not(target_os = "linux"))]
        let _ = bytes;
    }

    /// Counts the bytes that are written from now on, which then follow what the client reads.
    pub fn track_written_bytes(&mut self) -> Arc<AtomicU64> {
        self.limit_unsent_bytes(TRACKED_UNSENT_BYTES_MAX);
        Arc::clone(self.written_bytes.get_or_insert_default())
    }

    fn check_certificate(&self, reader: Option<&Waker>) -> io::Result<()> {
        self.certified.as_ref().map_or(Ok(()), |certified| certified.check(reader))
    }

    fn count_written(&self, bytes: usize) -> usize {
        if let Some(written) = &self.written_bytes {
            written.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        bytes
    }

    /// Costs a file descriptor.
    pub fn watch_for_reset(&self) -> io::Result<ResetWatch> {
        self.socket().try_clone().map(ResetWatch)
    }

    fn socket(&self) -> SockRef<'_> {
        match self.io.get_ref() {
            Transport::Left(tcp) => SockRef::from(tcp),
            Transport::Right(tls) => SockRef::from(tls.get_ref().0),
        }
    }
}

impl Drop for ClientStream {
    /// The process lives: what was written last still has to arrive.
    fn drop(&mut self) {
        if self.resets_when_killed {
            // If this fails the client has gone already.
            let _ = self.socket().set_linger(None);
        }
    }
}

impl Connected for ClientStream {
    type ConnectInfo = ClientConnectInfo;

    fn connect_info(&self) -> ClientConnectInfo {
        self.info.clone()
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_certificate(Some(cx.waker()))?;
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check_certificate(None)?;
        Pin::new(&mut self.io).poll_write(cx, buf).map_ok(|bytes| self.count_written(bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_certificate(None)?;
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs).map_ok(|bytes| self.count_written(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
