//! The front for MQTT 3.1.1 and 5 clients, over TCP, TLS and WebSocket on one port (ADR 0071).
//!
//! Sessions, wills and retained messages are replicated state behind [`ledgermq_edge::mqtt`]. This crate has what
//! ends with a connection or with the process.
//!
//! ```text
//! socket ─► transport ─► requests, in order ─► Link ─► log
//! log ─► one reader for each stream ─► hub: ring and filter trie ─► deliveries ─► window ─► transport ─► socket
//! ```
//!
//! | Module | Contents |
//! |---|---|
//! | `transport`, `websocket` | the buffers of a socket, and WebSocket frames |
//! | `handshake` | CONNECT and CONNACK |
//! | `resume` | the backlog of a resumed session, and gaps in it |
//! | `filters` | the order in which a connection keeps its filters |
//! | `connection` | the task of a connection: its requests, its deliveries and its timers |
//! | `window` | the deliveries that a client has not acknowledged |
//! | `hub`, `trie`, `reader` | the recent messages of each stream, and the connections that want them |
//! | `translate` | packets to and from the edge's messages and errors |
//! | `limits`, `counters` | bounds and metrics |

mod connection;
mod counters;
mod filters;
mod handshake;
mod hub;
mod limits;
mod reader;
mod resume;
mod translate;
mod transport;
mod trie;
mod websocket;
mod window;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use ledgermq_edge::mqtt::Devices;
use ledgermq_listener::{ClientStream, Incoming};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub use counters::Counters;

#[derive(Clone)]
pub struct MqttConfig {
    pub packet_bytes_max: u32,
    /// It depends on the settings of the other nodes.
    pub session_expiry_max_s: Arc<dyn Fn() -> u32 + Send + Sync>,
    /// 0 means no limit.
    pub keep_alive_max_s: u16,
    /// The user of clients that send no user name; empty for none.
    pub anonymous_user: String,
    /// The origins of the web pages that may connect, besides those of this machine. `*` allows all.
    pub websocket_origins: Vec<String>,
}

/// What the connections of a node share.
struct Front {
    config: MqttConfig,
    devices: Devices,
    hub: Mutex<hub::Hub>,
    counters: Arc<Counters>,
    /// The bytes of the pages that connections have read for themselves.
    page_bytes: Arc<Semaphore>,
    /// Cancelled when the node begins to stop.
    leaving: CancellationToken,
}

/// Serves `incoming` until it ends, and returns when the connections, which close after `leaving`, have ended.
pub fn serve(
    config: MqttConfig,
    devices: Devices,
    counters: Arc<Counters>,
    mut incoming: Incoming,
    leaving: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let _stops_readers = leaving.clone().drop_guard();
        let front = Arc::new(Front {
            config,
            devices,
            hub: Mutex::default(),
            counters,
            page_bytes: Arc::new(Semaphore::new(limits::PAGES_BYTES_MAX)),
            leaving,
        });
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                accepted = incoming.next() => match accepted {
                    Some(Ok(stream)) => drop(connections.spawn(serve_connection(Arc::clone(&front), Box::new(stream)))),
                    Some(Err(_)) | None => break,
                },
                Some(_) = connections.join_next() => {}
            }
        }
        while connections.join_next().await.is_some() {}
    })
}

async fn serve_connection(front: Arc<Front>, stream: Box<ClientStream>) {
    front.counters.connections.fetch_add(1, Ordering::Relaxed);
    // Boxed, so that the task of an idle connection does not keep the memory of its handshake.
    if let Some(mut connection) = Box::pin(handshake::accept(&front, stream)).await {
        let end = connection.run().await;
        Box::pin(connection.close(end)).await;
    }
    front.counters.connections.fetch_sub(1, Ordering::Relaxed);
}
