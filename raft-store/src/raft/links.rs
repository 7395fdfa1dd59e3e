//! The connections to one peer.
//!
//! | Connection | Carries | Why apart |
//! |---|---|---|
//! | control | votes, heartbeats, transfer, watch | must never wait behind an append; its end is noticed |
//! | bulk | appends | one HTTP/2 connection is one lock and one window |
//! | snapshot | snapshots | megabytes at once |
//!
//! Each is dialled when it is first used and again after it broke, by the call that needs it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper_util::rt::TokioIo;
use ledgermq_peers::{ByteStream, Connect};
use ledgermq_proto::raft::raft_peer_client::RaftPeerClient;
use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::group::Member;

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
/// A peer that vanished without closing its sockets is noticed by the election timeout; this frees
/// the connection, so that the next call dials again.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) type Client = RaftPeerClient<Channel>;

#[derive(Debug, Clone)]
pub(crate) struct PeerLinks {
    pub(crate) control: Client,
    pub(crate) bulk: Client,
    pub(crate) snapshot: Client,
}

/// The connections of one replica to its peers.
pub(crate) struct Links {
    connect: Arc<dyn Connect>,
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
    pub(crate) fn new(connect: Arc<dyn Connect>, members: Vec<Member>) -> Self {
        let links = Self { connect, known: Mutex::default() };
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
            control: self.client(addr, CONTROL_WINDOW_BYTES),
            bulk: self.client(addr, BULK_WINDOW_BYTES),
            snapshot: self.client(addr, BULK_WINDOW_BYTES),
        };
        dialled.insert(node, (addr.to_owned(), links.clone()));
        links
    }

    /// The links to a peer that the owner of the group has named.
    pub(crate) fn to_configured(&self, node: u64) -> Option<PeerLinks> {
        let addr = self.known.lock().addresses.get(&node)?.clone();
        Some(self.to(node, &addr))
    }

    fn client(&self, addr: &str, window_bytes: u32) -> Client {
        let connect = Arc::clone(&self.connect);
        let addr: Arc<str> = addr.into();
        let connector = tower::service_fn(move |_: Uri| {
            let (connect, addr) = (Arc::clone(&connect), Arc::clone(&addr));
            async move { dial(&*connect, &addr).await.map(TokioIo::new) }
        });
        // The name goes into `:authority` only; `connect` knows the address.
        let channel = Endpoint::from_static("http://ledgermq-peer")
            .initial_stream_window_size(window_bytes)
            .initial_connection_window_size(window_bytes)
            .max_frame_size(FRAME_BYTES_MAX)
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(connector);
        RaftPeerClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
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
