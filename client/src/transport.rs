//! One HTTP/2 connection, and gRPC calls on it.
//!
//! Sends, receives and acknowledgements go by [`LiveConnection::call`]: no task, queue or copy lies between the caller
//! and the connection. All other calls go by the generated clients, to which the connection is a service.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use h2::client::{ResponseFuture, SendRequest};
use h2::{Ping, PingPong, RecvStream, SendStream};
use http::uri::PathAndQuery;
use http::{HeaderMap, Method, Request, Response, Uri};
use http_body::{Body as _, Frame};
use ledgermq_common::coalescing::coalescing;
use ledgermq_proto::framing::{Deframer, decode};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::token::BearerToken;

/// A host that is gone without a word is noticed within interval and timeout.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Bytes a server may send ahead: several answers of the largest batch.
const STREAM_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 32 * 1024 * 1024;
/// What arrives in one frame is read without a copy.
const FRAME_BYTES_MAX: u32 = 128 * 1024;
const HEADER_LIST_BYTES_MAX: u32 = 16 * 1024;
/// Until the server has said how many it takes.
const FIRST_STREAMS_MAX: usize = 100;
/// The largest answer accepted: a batch of the largest messages in one item never occurs, because
/// messages come one per item.
pub(crate) const ANSWER_BYTES_MAX: usize = 32 * 1024 * 1024;

#[derive(Clone, Copy)]
pub(crate) enum Rpc {
    Send,
    Receive,
    Ack,
}

/// Clones share it. It closes with the last clone and the last call.
#[derive(Clone)]
pub(crate) struct LiveConnection(Arc<Shared>);

struct Shared {
    sender: SendRequest<Bytes>,
    origin: Uri,
    token: Option<BearerToken>,
    /// Set by every piece of an answer.
    is_heard: Arc<AtomicBool>,
}

impl LiveConnection {
    /// Also returns the future that drives the connection and yields why it ended. The caller must spawn it.
    pub async fn open(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        origin: Uri,
        token: Option<BearerToken>,
    ) -> Result<(Self, BoxFuture<'static, String>), h2::Error> {
        let (stream, flusher) = coalescing(stream);
        let (sender, mut connection) = h2::client::Builder::new()
            .enable_push(false)
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .initial_max_send_streams(FIRST_STREAMS_MAX)
            .max_frame_size(FRAME_BYTES_MAX)
            .max_header_list_size(HEADER_LIST_BYTES_MAX)
            .handshake(stream)
            .await?;
        let is_heard = Arc::new(AtomicBool::new(false));
        let silence = silence(connection.ping_pong().expect("taken once"), Arc::clone(&is_heard));
        let driver = Box::pin(async move {
            tokio::select! {
                biased;
                ended = flusher.drive(connection) => match ended {
                    Ok(Ok(())) => "the connection was closed".to_owned(),
                    Ok(Err(error)) => error.to_string(),
                    Err(error) => error.to_string(),
                },
                () = silence => "no response to a keep-alive ping".to_owned(),
            }
        });
        Ok((Self(Arc::new(Shared { sender, origin, token, is_heard })), driver))
    }

    pub fn origin(&self) -> Uri {
        self.0.origin.clone()
    }

    /// It takes no more calls, though some may still be answered.
    pub fn is_closed(&self) -> bool {
        matches!(
            self.0.sender.clone().poll_ready(&mut Context::from_waker(Waker::noop())),
            Poll::Ready(Err(_))
        )
    }

    /// Sends the request at once. Dropping what is returned cancels the call.
    pub fn call(&self, rpc: Rpc, headers: HeaderMap, body: Bytes) -> Result<Call, Status> {
        let mut uri = self.origin().into_parts();
        uri.path_and_query = Some(PathAndQuery::from_static(match rpc {
            Rpc::Send => "/apache.rocketmq.v2.MessagingService/SendMessage",
            Rpc::Receive => "/apache.rocketmq.v2.MessagingService/ReceiveMessage",
            Rpc::Ack => "/apache.rocketmq.v2.MessagingService/AckMessage",
        }));
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_parts(uri).expect("an origin and a path");
        *request.headers_mut() = headers;
        let (call, mut stream) = self.begin(request)?;
        // A server that has ended the call already says why in its response.
        let _ = stream.send_data(body, true);
        Ok(call)
    }

    fn begin(&self, mut request: Request<()>) -> Result<(Call, SendStream<Bytes>), Status> {
        if let Some(token) = &self.0.token {
            request.headers_mut().insert(http::header::AUTHORIZATION, token.header());
        }
        let (response, stream) = self.0.sender.clone().send_request(request, false).map_err(broken)?;
        Ok((Call { response, is_heard: Arc::clone(&self.0.is_heard) }, stream))
    }
}

/// Resolves when neither an answer nor the reply to a ping comes. Behind much data that reply may be late.
async fn silence(mut pings: PingPong, is_heard: Arc<AtomicBool>) {
    loop {
        tokio::time::sleep(KEEP_ALIVE_INTERVAL).await;
        is_heard.store(false, Ordering::Relaxed);
        let mut reply = std::pin::pin!(pings.ping(Ping::opaque()));
        while tokio::time::timeout(KEEP_ALIVE_TIMEOUT, &mut reply).await.is_err() {
            if !is_heard.swap(false, Ordering::Relaxed) {
                return;
            }
        }
    }
}

/// A request that was sent.
pub(crate) struct Call {
    response: ResponseFuture,
    is_heard: Arc<AtomicBool>,
}

impl Call {
    pub async fn answer<M: Message + Default>(self) -> Result<M, Status> {
        decode(self.encoded_answer().await?)
    }

    pub async fn encoded_answer(self) -> Result<Bytes, Status> {
        let mut answer = None;
        let keep = |encoded| {
            answer = Some(encoded);
            Ok(())
        };
        self.each_encoded(keep).await?;
        answer.ok_or_else(|| Status::internal("the call ended without a response"))
    }

    /// Reads the answers to their end, and returns the trailers.
    pub async fn each<M: Message + Default>(self, mut take: impl FnMut(M)) -> Result<HeaderMap, Status> {
        self.each_encoded(|encoded| decode(encoded).map(&mut take)).await
    }

    async fn each_encoded(
        self,
        mut take: impl FnMut(Bytes) -> Result<(), Status>,
    ) -> Result<HeaderMap, Status> {
        let mut body = {
            let response = self.response().await?;
            if let Some(outcome) = outcome(response.headers()) {
                return outcome.map(|()| HeaderMap::new());
            }
            if !response.status().is_success() {
                return Err(not_grpc(response.status()));
            }
            response.into_body()
        };
        let mut deframer = Deframer::default();
        while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            match frame?.into_data() {
                Ok(piece) => deframer.push(piece),
                Err(last) => match last.trailers_ref().and_then(outcome) {
                    Some(outcome) if outcome.is_err() || deframer.is_empty() => {
                        return outcome.map(|()| last.into_trailers().unwrap_or_default());
                    }
                    _ => break,
                },
            }
            while let Some(message) = deframer.encoded(ANSWER_BYTES_MAX)? {
                take(message)?;
            }
        }
        Err(Status::internal("the response is truncated"))
    }

    async fn response(self) -> Result<Response<Answers>, Status> {
        Ok(self.response.await.map_err(broken)?.map(|stream| Answers { stream, is_heard: self.is_heard }))
    }
}

fn outcome(headers: &HeaderMap) -> Option<Result<(), Status>> {
    if headers.get(Status::GRPC_STATUS)? == "0" {
        return Some(Ok(()));
    }
    Status::from_header_map(headers).map(Err)
}

/// The answer of a proxy, by gRPC's table of HTTP codes.
fn not_grpc(status: http::StatusCode) -> Status {
    let code = match status.as_u16() {
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::Unimplemented,
        _ => Code::Unavailable,
    };
    Status::new(code, format!("HTTP status {status}"))
}

/// Its source says that no server has judged the request.
fn broken(error: h2::Error) -> Status {
    let mut status = Status::unavailable(error.to_string());
    status.set_source(Arc::new(error));
    status
}

/// The body of a response.
pub(crate) struct Answers {
    stream: RecvStream,
    is_heard: Arc<AtomicBool>,
}

impl http_body::Body for Answers {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(piece) = ready!(self.stream.poll_data(context)).transpose().map_err(broken)? {
            self.is_heard.store(true, Ordering::Relaxed);
            // Fails only where the stream has gone, and its window with it.
            let _ = self.stream.flow_control().release_capacity(piece.len());
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        let trailers = ready!(self.stream.poll_trailers(context)).map_err(broken)?;
        Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))))
    }
}

impl tower::Service<Request<Body>> for LiveConnection {
    type Response = Response<Answers>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Self::Response, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (head, body) = request.into_parts();
        let call = self.begin(Request::from_parts(head, ())).map(|(call, stream)| {
            tokio::spawn(send_body(body, stream));
            call
        });
        Box::pin(async move { call?.response().await })
    }
}

/// Does not wait for the window: a request is one message, but for the few commands of telemetry.
async fn send_body(mut body: Body, mut stream: SendStream<Bytes>) -> Result<(), h2::Error> {
    poll_fn(|context| {
        while stream.poll_reset(context)?.is_pending() {
            match ready!(Pin::new(&mut body).poll_frame(context)) {
                Some(Ok(frame)) => stream.send_data(frame.into_data().unwrap_or_default(), false)?,
                Some(Err(_)) => {
                    stream.send_reset(h2::Reason::INTERNAL_ERROR);
                    break;
                }
                None => return Poll::Ready(stream.send_data(Bytes::new(), true)),
            }
        }
        Poll::Ready(Ok(()))
    })
    .await
}
