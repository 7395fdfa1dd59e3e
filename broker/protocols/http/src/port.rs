//! The connections of the web port.
//!
//! | A client | Result |
//! |---|---|
//! | does not finish the headers of an HTTP/1.1 request in time | 408, and the connection is closed |
//! | sends no request for 75 s | the connection is closed |
//! | leaves a response unread for a minute | the connection is closed |
//! | is still sending a body that was rejected | its bytes are discarded for a moment, so that no reset destroys the response |

use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use http::{Request, Version};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt as _;
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use ledgermq_listener::{ClientStream, Incoming};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, ReadBuf};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::connection::{Connection, HEAD_TIMEOUT, Timeout};
use crate::site::Site;
use crate::{Problem, Web, problem};

/// The request line and the headers. The properties of a message may take 48 KiB of a query.
const HEAD_BYTES_MAX: u32 = 64 * 1024;
const HEADERS_MAX: usize = 256;
const STREAMS_MAX: u32 = 256;
const WINDOW_BYTES: u32 = 1024 * 1024;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
const UNREAD_TIME: Duration = Duration::from_secs(60);
const LINGER_TIME: Duration = Duration::from_secs(2);
const LINGER_BYTES_MAX: u64 = 64 * 1024 * 1024;

impl Web {
    /// Serves the API, and `pages` at all other paths, until `incoming` ends. Returns when the requests in flight have
    /// their responses.
    pub async fn serve(self, mut incoming: Incoming, pages: Router) {
        let site = Arc::new(Site::new(self, pages));
        let (connections, leaving) = (TaskTracker::new(), CancellationToken::new());
        // Also if this future is dropped.
        let leaves = leaving.clone().drop_guard();
        while let Some(Ok(stream)) = incoming.next().await {
            connections.spawn(serve_connection(Arc::clone(&site), stream, leaving.child_token()));
        }
        drop(leaves);
        connections.close();
        connections.wait().await;
    }
}

async fn serve_connection(site: Arc<Site>, mut stream: ClientStream, leaving: CancellationToken) {
    let written_bytes = stream.track_written_bytes();
    let _open = site.web.0.counters.connections.increment();
    let connection = Connection::new(stream.info().clone(), site.web.edge().consumer().response_budget());
    let requests = Requests { site, connection: Arc::clone(&connection) };
    let served: BoxFuture<'_, ()> = if stream.is_http2() {
        Box::pin(serve_http2(stream, requests, leaving))
    } else {
        Box::pin(serve_http1(stream, requests, leaving))
    };
    tokio::select! {
        () = served => {}
        () = connection.budget.stalled(UNREAD_TIME, &written_bytes) => {
            let (peer, seconds) = (connection.info.peer_addr, UNREAD_TIME.as_secs());
            tracing::warn!(%peer, "closed an HTTP connection that left responses unread for over {seconds} s");
        }
    }
}

async fn serve_http1(mut stream: ClientStream, requests: Requests, leaving: CancellationToken) {
    let connection = Arc::clone(&requests.connection);
    let timed_out = {
        let io = TokioIo::new(Watched { stream: &mut stream, connection: &connection });
        let served = http1::Builder::new()
            .header_read_timeout(None)
            .max_buf_size(HEAD_BYTES_MAX as usize)
            .max_headers(HEADERS_MAX)
            .serve_connection(io, requests);
        let mut served = pin!(served);
        tokio::select! {
            biased;
            ended = served.as_mut() => {
                tracing::debug!(?ended, "an HTTP connection ended");
                None
            }
            timeout = connection.timed_out() => Some(timeout),
            () = leaving.cancelled() => {
                served.as_mut().graceful_shutdown();
                return drop(served.await);
            }
        }
    };
    let close = async {
        if timed_out == Some(Timeout::Head) {
            stream.write_all(&head_timeout_response()).await?;
        }
        stream.shutdown().await?;
        tokio::io::copy(&mut (&mut stream).take(LINGER_BYTES_MAX), &mut tokio::io::sink()).await
    };
    // An error means that the client is gone.
    let _ = timeout(LINGER_TIME, close).await;
}

fn head_timeout_response() -> Vec<u8> {
    let detail = format!("the request headers were not complete within {} s", HEAD_TIMEOUT.as_secs());
    let body = Problem::timeout(detail).into_json();
    let head = format!(
        "HTTP/1.1 408 Request Timeout\r\nconnection: close\r\ncontent-type: {}\r\ncontent-length: {}\r\n\r\n",
        problem::MEDIA_TYPE,
        body.len()
    );
    [head.into_bytes(), body].concat()
}

async fn serve_http2(stream: ClientStream, requests: Requests, leaving: CancellationToken) {
    let connection = Arc::clone(&requests.connection);
    let served = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .max_header_list_size(HEAD_BYTES_MAX)
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .serve_connection(TokioIo::new(stream), requests);
    let mut served = pin!(served);
    tokio::select! {
        ended = served.as_mut() => return tracing::debug!(?ended, "an HTTP connection ended"),
        _ = connection.timed_out() => {}
        () = leaving.cancelled() => {}
    }
    served.as_mut().graceful_shutdown();
    // A request may have crossed the GOAWAY frame, and a client may never confirm that frame.
    let abandoned = async {
        tokio::time::sleep(LINGER_TIME).await;
        connection.timed_out().await
    };
    tokio::select! {
        _ = served => {}
        _ = abandoned => {}
    }
}

struct Requests {
    site: Arc<Site>,
    connection: Arc<Connection>,
}

impl hyper::service::Service<Request<hyper::body::Incoming>> for Requests {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn call(&self, request: Request<hyper::body::Incoming>) -> Self::Future {
        let (site, connection) = (Arc::clone(&self.site), Arc::clone(&self.connection));
        let in_flight = connection.begin_request();
        Box::pin(async move {
            let is_http2 = request.version() == Version::HTTP_2;
            let request = request
                .map(|body| if is_http2 { Body::new(Lingering(Body::new(body))) } else { Body::new(body) });
            let response = site.respond(&connection, request).await;
            // The body owns the closure, so the request stays in flight until the body is dropped.
            let owning = move |error: axum::Error| {
                let _owned = &in_flight;
                error
            };
            Ok(response.map(|body| Body::new(body.map_err(owning))))
        })
    }
}

/// The body of an HTTP/2 request. Dropping it unread would reset its stream, and curl would then discard the response.
struct Lingering(Body);

impl http_body::Body for Lingering {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.0).poll_frame(cx));
        if !matches!(frame, Some(Ok(_))) {
            self.0 = Body::empty();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

impl Drop for Lingering {
    fn drop(&mut self) {
        if !self.0.is_end_stream()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let mut body = std::mem::take(&mut self.0);
            runtime.spawn(timeout(LINGER_TIME, async move { while let Some(Ok(_)) = body.frame().await {} }));
        }
    }
}

/// Tells the connection when bytes arrive, which starts the timeout for request headers.
struct Watched<'a> {
    stream: &'a mut ClientStream,
    connection: &'a Connection,
}

impl AsyncRead for Watched<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut *self.stream).poll_read(cx, buf))?;
        if buf.filled().len() > before {
            self.connection.note_read();
        }
        Poll::Ready(Ok(()))
    }
}

ledgermq_listener::delegate_writes!(for Watched<'_> => stream);
