//! The client port of a broker or nameserver: HTTP/2 connections, from their settings to GOAWAY.
//! [`crate::calls`] serves their streams.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};
use h2::{Ping, PingPong};
use ledgermq_common::coalescing::{Coalescing, coalescing};
use ledgermq_common::limits::CLIENT_REQUEST_BYTES_MAX;
use ledgermq_listener::{ClientStream, Incoming};
use ledgermq_proto::messaging::batch_server::BatchServer;
use ledgermq_proto::messaging::keys_server::KeysServer;
use ledgermq_proto::messaging::offsets_server::OffsetsServer;
use ledgermq_proto::rocketmq::messaging_service_server::MessagingServiceServer;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;

use crate::Front;
use crate::calls::Calls;
use crate::reply::Reply;
use crate::service::Services;

/// A client that vanished without a word is noticed within interval and timeout.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// A ping waits behind earlier responses, so this much written within the timeout also counts as a sign of life.
const KEEPALIVE_PROGRESS_BYTES: u64 = 32 * 1024;
/// Requests one connection may have open; SDKs hold a few, load generators thousands.
const CONNECTION_STREAMS_MAX: u32 = 16_384;
/// A process that stood still finds all the calls its clients gave up meanwhile. With the default of 20 it would
/// take that for an attack and drop the connection.
const PENDING_RESETS_MAX: usize = 4_096;
const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
/// A request that fits into one frame is read without a copy.
const FRAME_BYTES_MAX: u32 = 64 * 1024;
const HEADER_LIST_BYTES_MAX: u32 = 64 * 1024;
/// A client that leaves responses unread for this long is disconnected: they count against the node's budget.
const UNREAD_TIME: Duration = Duration::from_secs(60);

impl Front {
    /// Serves its own calls and those of `others` until `incoming` ends; then says GOAWAY, and returns when the
    /// requests in progress are answered.
    pub fn serve(self, mut incoming: Incoming, others: Routes) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let services = Services(self.clone());
            let messaging = MessagingServiceServer::new(services.clone())
                .max_decoding_message_size(CLIENT_REQUEST_BYTES_MAX);
            let batch =
                BatchServer::new(services.clone()).max_decoding_message_size(CLIENT_REQUEST_BYTES_MAX);
            let routes = others
                .add_service(messaging)
                .add_service(batch)
                .add_service(KeysServer::new(services.clone()))
                .add_service(OffsetsServer::new(services))
                .prepare();
            let (front, connections, leaving) =
                (Arc::new(self), TaskTracker::new(), CancellationToken::new());
            // Also if this future is dropped.
            let leaves = leaving.clone().drop_guard();
            while let Some(Ok(stream)) = incoming.next().await {
                connections.spawn(serve_connection(
                    Arc::clone(&front),
                    routes.clone(),
                    stream,
                    leaving.child_token(),
                ));
            }
            drop(leaves);
            connections.close();
            connections.wait().await;
        })
    }
}

async fn serve_connection(
    front: Arc<Front>,
    routes: Routes,
    mut stream: ClientStream,
    leaving: CancellationToken,
) {
    let (info, written_bytes) = (stream.info().clone(), stream.track_written_bytes());
    let (stream, flusher) = coalescing(stream);
    let budget = Arc::new(front.edge.consumer().response_budget());
    let peer = info.peer_addr;
    let calls = Calls::new(front, routes, info, Arc::clone(&budget));
    tokio::select! {
        ended = flusher.drive(serve_streams(stream, calls, leaving, &written_bytes)) => {
            tracing::debug!(?ended, "a client's connection ended");
        }
        () = budget.stalled(UNREAD_TIME, &written_bytes) => {
            tracing::warn!(%peer, "closed a connection that left responses unread for over {} s", UNREAD_TIME.as_secs());
        }
    }
}

async fn serve_streams(
    stream: Coalescing<ClientStream>,
    mut calls: Calls,
    leaving: CancellationToken,
    written_bytes: &AtomicU64,
) -> Result<(), h2::Error> {
    let mut connection = h2::server::Builder::new()
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .max_concurrent_streams(CONNECTION_STREAMS_MAX)
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
        // Counted over the life of a connection, which may be months.
        .max_local_error_reset_streams(None)
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .handshake::<_, Bytes>(stream)
        .await?;
    let is_heard = AtomicBool::new(false);
    let mut silence = pin!(silence(connection.ping_pong().expect("taken once"), &is_heard, written_bytes));
    let mut leaving = pin!(leaving.cancelled().fuse());
    poll_fn(|context| {
        if silence.as_mut().poll(context).is_ready() {
            tracing::debug!("a client did not respond to a keep-alive ping");
            return Poll::Ready(Ok(()));
        }
        if leaving.as_mut().poll(context).is_ready() {
            connection.graceful_shutdown();
        }
        // First the responses, because accepting also writes.
        calls.run(context);
        while let Poll::Ready(accepted) = connection.poll_accept(context) {
            let Some((request, respond)) = accepted.transpose()? else { return Poll::Ready(Ok(())) };
            is_heard.store(true, Ordering::Relaxed);
            calls.accept(request, Reply(respond));
        }
        calls.run(context);
        Poll::Pending
    })
    .await
}

/// Resolves when neither a request nor the response to a ping arrives in time, and the client reads nothing.
async fn silence(mut pings: PingPong, is_heard: &AtomicBool, written_bytes: &AtomicU64) {
    loop {
        tokio::time::sleep(KEEPALIVE_INTERVAL).await;
        is_heard.store(false, Ordering::Relaxed);
        let mut pong = pin!(pings.ping(Ping::opaque()));
        let mut written = written_bytes.load(Ordering::Relaxed);
        while tokio::time::timeout(KEEPALIVE_TIMEOUT, &mut pong).await.is_err() {
            let before = std::mem::replace(&mut written, written_bytes.load(Ordering::Relaxed));
            if !is_heard.swap(false, Ordering::Relaxed) && written - before < KEEPALIVE_PROGRESS_BYTES {
                return;
            }
        }
    }
}
