//! The connections to one peer.
//!
//! | Connection | Carries | Why apart |
//! |---|---|---|
//! | control | votes, heartbeats, transfer, watch | must never wait behind an append; its end is noticed; all groups share it |
//! | bulk | appends | one HTTP/2 connection is one lock and one window |
//! | snapshot | snapshots | megabytes at once |
//!
//! Each is dialled by the call that needs it: at first, after it broke, and after [`Rejections`].

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use ledgermq_peers::progress::{Progress, endpoint};
use ledgermq_peers::{ByteStream, Connect, Rejections};
use ledgermq_proto::raft::raft_peer_client::RaftPeerClient;
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::{Service, ServiceExt};

use super::control::{Control, ControlLinks};
use crate::group::{Environment, Member};

/// One append holds at most 1 MiB of payload, or one command of 16 MiB.
pub(crate) const MESSAGE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Unread append bytes in flight to one follower, and what bounds them: the leader sends ahead
/// until the window is full.
pub(crate) const BULK_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
pub(crate) const FRAME_BYTES_MAX: u32 = 1024 * 1024;
const CONTROL_WINDOW_BYTES: u32 = 1024 * 1024;
/// An attempt to connect that takes longer gets another one beside it: its first packet may have been lost.
/// It is not cancelled, because TCP and TLS take three round trips and the peer may be far away.
const REDIAL_AFTER: Duration = Duration::from_millis(500);
const DIALS_MAX: usize = 6;

pub(crate) type Client = RaftPeerClient<Link>;

#[derive(Clone)]
pub(crate) struct PeerLinks {
    pub(crate) control: Arc<Control>,
    pub(crate) bulk: Link,
    pub(crate) snapshot: Link,
}

/// The connections of one replica to its peers.
pub(crate) struct Links {
    connect: Arc<dyn Connect>,
    pub(crate) controls: ControlLinks,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    members: Vec<Member>,
    /// Of former members, too. They go before what the log says: an address may change.
    addresses: BTreeMap<u64, String>,
    /// With the address that each was dialled at.
    dialled: BTreeMap<u64, (String, PeerLinks)>,
}

impl Links {
    pub(crate) fn new(environment: &Environment, members: Vec<Member>) -> Self {
        let (connect, controls) = (Arc::clone(&environment.connect), environment.controls.clone());
        let links = Self { connect, controls, known: Mutex::default() };
        links.set_members(members);
        links
    }

    /// As the owner of the group said last.
    pub(crate) fn members(&self) -> Vec<Member> {
        self.known.lock().members.clone()
    }

    pub(crate) fn set_members(&self, members: Vec<Member>) {
        let mut known = self.known.lock();
        known.addresses.extend(members.iter().map(|member| (member.node.get(), member.peer_addr.clone())));
        known.members = members;
    }

    /// `logged_addr` is where the membership says the peer is.
    pub(crate) fn to(&self, node: u64, logged_addr: &str) -> PeerLinks {
        let Known { addresses, dialled, .. } = &mut *self.known.lock();
        let addr = addresses.get(&node).map_or(logged_addr, String::as_str);
        if let Some((_, links)) = dialled.get(&node).filter(|(dialled_at, _)| dialled_at == addr) {
            return links.clone();
        }
        let links = PeerLinks {
            control: self.controls.to(addr, || self.link(addr, CONTROL_WINDOW_BYTES)),
            bulk: self.link(addr, BULK_WINDOW_BYTES),
            snapshot: self.link(addr, BULK_WINDOW_BYTES),
        };
        dialled.insert(node, (addr.to_owned(), links.clone()));
        links
    }

    /// The links to a peer that the owner of the group has named.
    pub(crate) fn to_configured(&self, node: u64) -> Option<PeerLinks> {
        let addr = self.known.lock().addresses.get(&node)?.clone();
        Some(self.to(node, &addr))
    }

    fn link(&self, addr: &str, window_bytes: u32) -> Link {
        Link {
            connect: Arc::clone(&self.connect),
            addr: addr.into(),
            window_bytes,
            progress: Progress::default(),
            current: Arc::default(),
        }
    }
}

/// One connection to a peer at a time.
#[derive(Clone)]
pub(crate) struct Link {
    connect: Arc<dyn Connect>,
    addr: Arc<str>,
    window_bytes: u32,
    pub(crate) progress: Progress,
    current: Arc<Mutex<Option<Connection>>>,
}

#[derive(Clone)]
struct Connection {
    channel: Channel,
    rejections: Arc<Rejections>,
}

impl Link {
    pub(crate) fn client(&self) -> Client {
        RaftPeerClient::new(self.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// A stream ended with an error. The link itself sees only the headers of a response.
    pub(crate) fn stream_failed(&self, status: &Status) {
        if let Some(connection) = &*self.current.lock() {
            // An error of the transport has a source, and the channel dials again by itself.
            connection.rejections.record(std::error::Error::source(status).is_none());
        }
    }

    /// The next call dials again. Calls in flight continue.
    pub(crate) fn disconnect(&self) {
        *self.current.lock() = None;
    }

    fn connection(&self) -> Connection {
        let mut current = self.current.lock();
        current.take_if(|connection| connection.rejections.needs_new_connection());
        current
            .get_or_insert_with(|| Connection { channel: self.channel(), rejections: Arc::default() })
            .clone()
    }

    fn channel(&self) -> Channel {
        let (connect, addr) = (Arc::clone(&self.connect), Arc::clone(&self.addr));
        let connector = self.progress.connector(move || {
            let (connect, addr) = (Arc::clone(&connect), Arc::clone(&addr));
            async move { dial(&*connect, &addr).await }
        });
        endpoint()
            .initial_stream_window_size(self.window_bytes)
            .initial_connection_window_size(self.window_bytes)
            .max_frame_size(FRAME_BYTES_MAX)
            .connect_with_connector_lazy(connector)
    }
}

impl Service<http::Request<Body>> for Link {
    type Response = http::Response<Body>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let Connection { channel, rejections } = self.connection();
        Box::pin(async move {
            let response = channel.oneshot(request).await?;
            // A successful call has its status in the trailers.
            rejections.record(
                !response.status().is_success() || response.headers().contains_key(Status::GRPC_STATUS),
            );
            Ok(response)
        })
    }
}

/// The outcome of the attempt that ends first.
async fn dial(connect: &dyn Connect, addr: &str) -> io::Result<Box<dyn ByteStream>> {
    let mut attempts = FuturesUnordered::new();
    for _ in 0..DIALS_MAX {
        attempts.push(connect.connect(addr));
        if let Ok(Some(outcome)) = tokio::time::timeout(REDIAL_AFTER, attempts.next()).await {
            return outcome;
        }
    }
    Err(io::Error::new(io::ErrorKind::TimedOut, "connecting to a peer"))
}
