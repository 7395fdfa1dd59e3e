//! A client with one credential and one connection, which it opens on first use and never replaces by itself.

use std::fmt::Debug;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use h2::client::SendRequest;
use hyper_util::rt::TokioIo;
use ledgermq_access::signature::grpc_header;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard, OnceCell};
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};

use crate::cluster::Who;

/// The error says why the caller was rejected for who it is. Any other failure of a request is `Ok`.
pub type Answer<T = ()> = Result<T, String>;

pub const CLOSED: &str = "the connection is closed";

pub fn lost(cause: impl Debug) -> String {
    format!("{CLOSED}: {cause:?}")
}

#[derive(Clone)]
pub struct Credential {
    /// Without `oidc:` or `cert:`.
    pub name: String,
    pub proof: Proof,
    pub expires: Option<Instant>,
}

#[derive(Clone)]
pub enum Proof {
    None,
    /// gRPC and remoting sign with it.
    Password(String),
    Token(String),
    /// Its connections share the cache of TLS sessions, so a later one tries to resume an earlier one.
    Certificate(Arc<ClientConfig>),
}

impl Credential {
    pub const NONE: Self = Self { name: String::new(), proof: Proof::None, expires: None };

    pub fn password(name: &str, secret: &str) -> Self {
        Self { name: name.to_owned(), proof: Proof::Password(secret.to_owned()), expires: None }
    }

    pub fn root() -> Self {
        Self::password(Who::ROOT.user, Who::ROOT.secret)
    }

    pub fn principal(&self) -> String {
        match self.proof {
            Proof::None | Proof::Password(_) => self.name.clone(),
            Proof::Token(_) => format!("oidc:{}", self.name),
            Proof::Certificate(_) => format!("cert:{}", self.name),
        }
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The connection of a protocol whose frames the test writes itself.
pub struct Wire {
    stream: Box<dyn Stream>,
    input: BytesMut,
}

impl Wire {
    pub async fn write(&mut self, bytes: &[u8]) -> Answer {
        self.stream.write_all(bytes).await.map_err(lost)?;
        self.stream.flush().await.map_err(lost)
    }

    /// Reads until `decode` takes a frame.
    pub async fn read<T>(&mut self, decode: impl Fn(&mut BytesMut) -> Option<T>) -> Answer<T> {
        loop {
            if let Some(frame) = decode(&mut self.input) {
                return Ok(frame);
            }
            if self.stream.read_buf(&mut self.input).await.map_err(lost)? == 0 {
                return Err(CLOSED.to_owned());
            }
        }
    }
}

/// Its clones share the connection.
#[derive(Clone)]
pub struct Caller {
    address: String,
    pub credential: Credential,
    link: Rc<Link>,
}

/// One of these is used.
#[derive(Default)]
struct Link {
    channel: OnceCell<Channel>,
    http: OnceCell<SendRequest<Bytes>>,
    wire: Mutex<Option<Wire>>,
}

impl Caller {
    pub fn new(address: &str, credential: &Credential) -> Self {
        Self { address: address.to_owned(), credential: credential.clone(), link: Rc::default() }
    }

    pub fn on_new_connection(&self) -> Self {
        Self::new(&self.address, &self.credential)
    }

    async fn connect(&self, protocol: Option<&str>) -> Answer<Box<dyn Stream>> {
        let tcp = TcpStream::connect(&self.address).await.unwrap();
        tcp.set_nodelay(true).unwrap();
        let Proof::Certificate(config) = &self.credential.proof else { return Ok(Box::new(tcp)) };
        let mut config = ClientConfig::clone(config);
        config.alpn_protocols = Vec::from_iter(protocol.map(Vec::from));
        let tls = TlsConnector::from(Arc::new(config)).connect("localhost".try_into().unwrap(), tcp).await;
        Ok(Box::new(tls.map_err(lost)?))
    }

    /// `greet` runs if the connection is new.
    pub async fn wire(
        &self,
        greet: impl AsyncFnOnce(&mut Wire) -> Answer,
    ) -> Answer<MappedMutexGuard<'_, Wire>> {
        let mut slot = self.link.wire.lock().await;
        if slot.is_none() {
            let mut wire = Wire { stream: self.connect(None).await?, input: BytesMut::new() };
            greet(&mut wire).await?;
            *slot = Some(wire);
        }
        Ok(MutexGuard::map(slot, |slot| slot.as_mut().unwrap()))
    }

    /// After a request that ends the connection by design.
    pub async fn hang_up(&self) {
        *self.link.wire.lock().await = None;
    }

    pub async fn channel(&self) -> Answer<Channel> {
        let connect = async || {
            let mut stream = Some(TokioIo::new(self.connect(Some("h2")).await?));
            let once = tower::service_fn(move |_| {
                std::future::ready(stream.take().ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)))
            });
            let endpoint = Endpoint::from_shared(format!("http://{}", self.address)).unwrap();
            endpoint.connect_with_connector(once).await.map_err(lost)
        };
        self.link.channel.get_or_try_init(connect).await.cloned()
    }

    /// A gRPC request, as an SDK sends it.
    pub fn request<T>(&self, message: T) -> tonic::Request<T> {
        let (mut request, now) = (Who::NOBODY.request(message), "20261220T180000Z");
        request.set_timeout(Duration::from_secs(30));
        let authorization = match &self.credential.proof {
            Proof::Password(secret) => grpc_header(&self.credential.name, secret, now),
            Proof::Token(token) => format!("Bearer {token}"),
            Proof::None | Proof::Certificate(_) => return request,
        };
        request.metadata_mut().insert("x-mq-date-time", now.parse().unwrap());
        request.metadata_mut().insert("authorization", authorization.parse().unwrap());
        request
    }

    /// Sends a request over HTTP/2, and returns when the headers of the response have arrived.
    pub async fn http(
        &self,
        request: http::request::Builder,
        path: &str,
        body: Bytes,
    ) -> Answer<http::Response<RecvStream>> {
        let connect = async || {
            let (sender, connection) =
                h2::client::handshake(self.connect(Some("h2")).await?).await.map_err(lost)?;
            tokio::spawn(connection);
            Answer::Ok(sender)
        };
        let mut sender =
            self.link.http.get_or_try_init(connect).await?.clone().ready().await.map_err(lost)?;
        let request = request.uri(format!("http://{}{path}", self.address)).body(()).unwrap();
        let (response, mut stream) = sender.send_request(request, body.is_empty()).map_err(lost)?;
        if !body.is_empty() {
            // The server may respond without reading it.
            stream.send_data(body, true).ok();
        }
        response.await.map_err(lost)
    }
}
