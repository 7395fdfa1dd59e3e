//! A proxy on loopback between the brokers and the bucket of their evicted messages.
//!
//! It forwards each request with its `Host` header, which the signature covers.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::header::TRANSFER_ENCODING;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use ledgermq_faultnet::Dice;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::clients::AFTER_ERROR;

const DELAY_MS_MAX: u64 = 5_000;
const SLOW_DOWN: &str =
    "<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>";

/// What happens to every request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketFault {
    /// Its connection is closed.
    Down,
    /// It is forwarded late.
    Slow,
    /// It gets `503 SlowDown`.
    Throttling,
}

/// It closes its port and its connections when it is dropped.
pub struct BucketProxy {
    address: SocketAddr,
    relay: Arc<Relay>,
    _task: JoinSet<()>,
}

struct Relay {
    /// As HOST:PORT.
    server: String,
    state: Mutex<State>,
}

struct State {
    fault: Option<BucketFault>,
    /// The requests that have met the fault.
    struck: u64,
    dice: Dice,
}

impl BucketProxy {
    pub async fn start(server: String, dice: Dice) -> anyhow::Result<Self> {
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.context("cannot start the bucket's proxy")?;
        let relay = Arc::new(Relay { server, state: Mutex::new(State { fault: None, struck: 0, dice }) });
        let (address, mut task) = (listener.local_addr()?, JoinSet::new());
        task.spawn(accept(listener, Arc::clone(&relay)));
        Ok(Self { address, relay, _task: task })
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// A request that is being delayed stays so.
    pub fn set(&self, fault: Option<BucketFault>) {
        let mut state = self.relay.state.lock();
        state.fault = fault;
        state.struck = 0;
    }

    /// The requests that have met the fault since it was set.
    pub fn struck(&self) -> u64 {
        self.relay.state.lock().struck
    }
}

impl Relay {
    /// Returns the fault of the next request, and its delay if that is [`BucketFault::Slow`].
    fn strike(&self) -> Option<(BucketFault, Duration)> {
        let mut state = self.state.lock();
        let fault = state.fault?;
        state.struck += 1;
        Some((fault, Duration::from_millis(state.dice.below(DELAY_MS_MAX))))
    }
}

async fn accept(listener: TcpListener, relay: Arc<Relay>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(AFTER_ERROR).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        let relay = Arc::clone(&relay);
        let service = service_fn(move |request: Request<Incoming>| respond(Arc::clone(&relay), request));
        connections.spawn(
            hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service),
        );
    }
}

/// An error closes the connection without a response.
async fn respond(relay: Arc<Relay>, request: Request<Incoming>) -> anyhow::Result<Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let request = Request::from_parts(head, Full::new(body.collect().await?.to_bytes()));
    match relay.strike() {
        Some((BucketFault::Down, _)) => bail!("the bucket is down"),
        Some((BucketFault::Throttling, _)) => {
            let body = Full::new(Bytes::from_static(SLOW_DOWN.as_bytes()));
            return Ok(Response::builder().status(StatusCode::SERVICE_UNAVAILABLE).body(body)?);
        }
        Some((BucketFault::Slow, delay)) => sleep(delay).await,
        None => {}
    }
    let stream = TcpStream::connect(relay.server.as_str()).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // It ends with `sender`.
    tokio::spawn(connection);
    let (mut head, body) = sender.send_request(request).await?.into_parts();
    head.headers.remove(TRANSFER_ENCODING);
    Ok(Response::from_parts(head, Full::new(body.collect().await?.to_bytes())))
}

#[cfg(test)]
mod tests {
    use ledgermq_cluster::http_get;

    use super::*;

    #[tokio::test]
    async fn a_request_is_forwarded_unless_a_fault_is_set() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let server = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let echo = service_fn(|request: Request<Incoming>| {
                    let path = Bytes::from(request.uri().to_string());
                    std::future::ready(anyhow::Ok(Response::new(Full::new(path))))
                });
                let builder = hyper::server::conn::http1::Builder::new();
                tokio::spawn(builder.serve_connection(TokioIo::new(stream), echo));
            }
        });
        let proxy = BucketProxy::start(server, Dice::new(1)).await.unwrap();
        let address = proxy.address.to_string();

        proxy.set(Some(BucketFault::Down));
        assert!(http_get(&address, "/object").await.is_err());
        proxy.set(Some(BucketFault::Throttling));
        let answer = http_get(&address, "/object").await.unwrap();
        assert_eq!((answer.status, answer.body.as_str(), proxy.struck()), (503, SLOW_DOWN, 1));
        proxy.set(None);
        let answer = http_get(&address, "/object").await.unwrap();
        assert_eq!((answer.status, answer.body.as_str(), proxy.struck()), (200, "/object", 0));
    }
}
