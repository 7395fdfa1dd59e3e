//! The ports of RocketMQ's remoting protocol, which clients of version 4 and RocketMQ's own tools speak.
//!
//! Beside the gRPC front and over the same [`Edge`]: what is here decodes, knows connections and encodes.
//! Holding a call through an election, forwarding and everything that is remembered are the edge's and the
//! leaders'.
//!
//! ```text
//! client ─► listener (TLS or not) ─► connection ─┬► name_server ─┬► Edge ─► leader of the group
//!    ▲                                │          └► broker ──────┘
//!    └── answers, and questions of the server ◄── clients (who is on which connection)
//! ```
//!
//! | Module | What lives there |
//! |---|---|
//! | [`connection`] | reading, order, limits and writing of one connection |
//! | [`gateways`] | connections that a gateway opens for its clients |
//! | [`access`] | whose request it is, and what it takes |
//! | [`clients`] | heartbeats as channels of client sessions, and the encoding of events |
//! | [`name_server`] | routes and lists of topics |
//! | [`builtin`] | topics that exist without being created |
//! | [`broker`] | what is asked of one broker group |
//! | [`administration`] | what administrators ask of it |
//! | [`members`] | consumers that share queues, and messages that they failed at |
//! | [`pop`] | consumers that are handed messages |
//! | [`refusal`] | the code for every error |
//!
//! There is one port for each broker group, because old clients do not say which one they mean and every
//! group has a queue 0 (ADR 0033).
//!
//! | What comes | What happens |
//! |---|---|
//! | a TLS hello | the handshake, or the end of the connection where TLS is off ([`ledgermq_listener`]) |
//! | HTTP | HTTP/1 gets a sentence that says what this port speaks; the connection ends |
//! | half a frame, and nothing more | the connection ends after [`connection::FRAME_TIME`] |
//! | nothing at all | the connection ends after [`connection::IDLE_TIME`], as RocketMQ's does |
//! | a frame over the limit, or one that is none | the connection ends: nobody knows which request to answer |
//! | a code that nobody here answers | code 3 with what to use instead |
//! | a header or body with a fault | code 13 with field, value and limit |
//! | more than a connection may have under way | it is not read until there is room; long polls get code 2 |
//! | a client that does not read its answers | it is not read either; after [`connection::IDLE_TIME`] it is closed |

mod access;
pub mod administration;
mod assignment;
pub mod broker;
mod builtin;
pub mod clients;
mod commits;
pub mod connection;
mod consume;
mod counters;
pub mod gateways;
mod incoming;
pub mod members;
mod messages;
mod moved;
pub mod name_server;
mod pop;
mod positions;
mod produce;
mod recall;
pub mod refusal;
mod reply;
mod resends;
mod tags;
mod topic_config;
mod transactions;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use futures_util::{Stream, StreamExt as _};
use ledgermq_common::GroupName;
use ledgermq_edge::Edge;
use ledgermq_edge::request::topology::GroupView;
use ledgermq_edge::routing::liveness::Living;
use ledgermq_listener::ClientStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::administration::Broker;
use self::connection::Connection;
use self::consume::Unanswered;
pub use self::counters::Counters;
use self::gateways::Gateways;
use self::members::Members;
use self::resends::Resends;
use self::transactions::Transactions;

/// What a port is for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Port {
    NameServer,
    Broker(GroupName),
}

/// Cheap to clone; all ports of a node share it.
#[derive(Clone)]
pub struct Front {
    shared: Arc<Shared>,
}

struct Shared {
    edge: Edge,
    living: Arc<Living>,
    gateways: OnceLock<Gateways>,
    unanswered: Unanswered,
    /// For sends that name no queue.
    next_queue: AtomicU32,
    resends: Resends,
    transactions: Transactions,
    broker: Option<Broker>,
    members: Members,
}

impl Front {
    /// Must be called inside a runtime: it starts to watch which nodes are alive. Without a `broker`, admin
    /// requests to a broker are rejected.
    pub fn new(edge: Edge, broker: Option<Broker>) -> Self {
        let living = edge.router().watch_nodes();
        Self {
            shared: Arc::new(Shared {
                edge,
                living,
                gateways: OnceLock::new(),
                unanswered: Unanswered::default(),
                next_queue: AtomicU32::new(0),
                resends: Resends::default(),
                transactions: Transactions::default(),
                broker,
                members: Members::default(),
            }),
        }
    }

    /// Serves the connections of one port. When `leaving` is cancelled no more requests are read; returns
    /// when those under way are answered and the connections closed.
    pub async fn serve(
        &self,
        port: Port,
        incoming: impl Stream<Item = io::Result<ClientStream>>,
        leaving: CancellationToken,
    ) {
        let connections = TaskTracker::new();
        let mut incoming = std::pin::pin!(incoming);
        loop {
            let stream = tokio::select! {
                stream = incoming.next() => stream,
                () = leaving.cancelled() => None,
            };
            match stream {
                Some(Ok(stream)) => {
                    self.spawn_connection(&connections, port.clone(), stream, leaving.clone());
                }
                Some(Err(error)) => tracing::debug!(%error, "failed to hand a connection over to a gateway"),
                None => break,
            }
        }
        connections.close();
        connections.wait().await;
    }

    /// Neither generic nor `async`, so that the handlers are compiled in this crate only.
    fn spawn_connection(
        &self,
        tasks: &TaskTracker,
        port: Port,
        stream: ClientStream,
        leaving: CancellationToken,
    ) {
        tasks.spawn(connection::serve(self.clone(), port, stream, leaving));
    }

    /// Until this is called, every gateway is rejected.
    pub fn admit_gateways(&self, gateways: Gateways) {
        self.shared.gateways.get_or_init(|| gateways);
    }

    pub(crate) fn gateways(&self) -> Option<&Gateways> {
        self.shared.gateways.get()
    }

    pub(crate) fn members(&self) -> &Members {
        &self.shared.members
    }

    pub(crate) fn edge(&self) -> &Edge {
        &self.shared.edge
    }

    pub(crate) fn broker(&self) -> Option<&Broker> {
        self.shared.broker.as_ref()
    }

    pub(crate) fn resends(&self) -> &Resends {
        &self.shared.resends
    }

    pub(crate) fn unanswered(&self) -> &Unanswered {
        &self.shared.unanswered
    }

    pub(crate) fn next_queue(&self) -> u32 {
        self.shared.next_queue.fetch_add(1, Ordering::Relaxed)
    }

    /// What clients take for the place of a message. They ask there for single ones.
    pub(crate) fn store_host(&self, group: &GroupName, connection: &Connection) -> SocketAddr {
        let cluster = self.edge().topology().cluster();
        let told = cluster
            .and_then(|cluster| self.living().address_of(&cluster, cluster.groups.get(group)?)?.parse().ok());
        told.unwrap_or_else(|| connection.local())
    }

    /// The addresses of a group's members in the list of the cluster.
    pub(crate) fn by_broker_id<'a>(&self, group: &'a GroupView) -> BTreeMap<u64, &'a str> {
        let leader = self.edge().router().leaders().get(&group.name).leader.or(group.leader_hint);
        name_server::by_broker_id(&self.living().candidates(group), leader)
    }

    /// The place of a message for tools. They call it consumed only if this is broker 0 of that list.
    pub(crate) fn master_host(&self, group: &GroupName, connection: &Connection) -> SocketAddr {
        let cluster = self.edge().topology().cluster();
        let view = cluster.as_ref().and_then(|cluster| cluster.groups.get(group));
        let told = view.and_then(|view| self.by_broker_id(view).get(&0)?.parse().ok());
        told.unwrap_or_else(|| connection.local())
    }

    pub(crate) fn living(&self) -> &Living {
        &self.shared.living
    }
}
