//! The asking side: one [`Links`] per node, one link per peer and lane, dialled when first needed.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use ledgermq_common::NodeId;
use ledgermq_peers::{Connect, Rejections};
use ledgermq_proto::forward::forward_client::ForwardClient;
use ledgermq_proto::forward::forward_frame::Content;
use ledgermq_proto::forward::{
    Arrived, Cancel, ForwardFrame, ForwardReply, ForwardRequest, LeadersRequest, LeadersResponse,
    forward_reply,
};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tonic::transport::Channel;
use tracing::debug;

use super::channel::open_cluster_channel;
use super::identity::{ClusterIdentity, is_other_cluster};
use super::{
    CONNECT_TIMEOUT, FRAME_BYTES_MAX, FRAMES_QUEUED_MAX, IN_FLIGHT_PER_LINK_MAX, Lane, NODE_HEADER,
    RECONNECT_PAUSE, batches,
};
use crate::request::topology::{MemberView, Topology};
use crate::request::{Arrival, Fate, wire};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    #[error("cannot connect to {address}: {reason}")]
    Connect { address: String, reason: String },
    #[error("the connection to {address} was lost before the response arrived")]
    Lost { address: String },
    #[error("{IN_FLIGHT_PER_LINK_MAX} requests are already waiting for {address}")]
    Full { address: String },
}

pub struct Links {
    topology: Option<Arc<dyn Topology>>,
    connect: Arc<dyn Connect>,
    links: Mutex<BTreeMap<(String, Lane), Arc<Link>>>,
}

impl Links {
    pub fn new(connect: Arc<dyn Connect>) -> Self {
        Self { topology: None, connect, links: Mutex::new(BTreeMap::new()) }
    }

    /// Links that the nodes of another cluster reject.
    pub fn within(topology: Arc<dyn Topology>, connect: Arc<dyn Connect>) -> Self {
        Self { topology: Some(topology), ..Self::new(connect) }
    }

    /// Sends a request and waits for its reply, however long that takes. Dropping the future tells
    /// the peer that nobody wants the answer any more; so does dropping the arrival of a reply that
    /// asks for word of it. `on_wait` is called if the peer says that a quota delays the request.
    pub async fn call(
        &self,
        member: &MemberView,
        lane: Lane,
        request: impl FnOnce() -> ForwardRequest,
        on_wait: impl Fn(Duration),
    ) -> Result<(ForwardReply, Arrival), LinkError> {
        let session = self.session(member, lane).await?;
        session.call(request, on_wait).await
    }

    /// Asks a peer who leads its groups.
    pub async fn leaders(&self, member: &MemberView) -> Result<LeadersResponse, LinkError> {
        let session = self.session(member, Lane::Consume).await?;
        session
            .client
            .clone()
            .leaders(LeadersRequest {})
            .await
            .map(tonic::Response::into_inner)
            .inspect_err(|status| {
                if is_other_cluster(status) {
                    session.rejections.record(true);
                }
            })
            .map_err(|_| LinkError::Lost { address: member.peer_address.clone() })
    }

    /// The peer responded as a node of another cluster would. Its address will be dialled again.
    pub(crate) fn distrust(&self, member: &MemberView, lane: Lane) {
        // If the state is locked, the peer's next response leads here again.
        if let Ok(state) = self.link(&member.peer_address, lane).state.try_lock()
            && let Some(session) = &state.session
        {
            session.rejections.record(true);
        }
    }

    async fn session(&self, member: &MemberView, lane: Lane) -> Result<Arc<Session>, LinkError> {
        let session = self.link(&member.peer_address, lane).session(self).await?;
        if let Some(other) = session.node.filter(|node| *node != member.node) {
            session.rejections.record(true);
            let reason = format!("its node.id is {other}, not {}", member.node);
            return Err(LinkError::Connect { address: member.peer_address.clone(), reason });
        }
        Ok(session)
    }

    fn link(&self, address: &str, lane: Lane) -> Arc<Link> {
        self.links
            .lock()
            .entry((address.to_owned(), lane))
            .or_insert_with(|| Arc::new(Link { address: address.to_owned(), state: Arc::default() }))
            .clone()
    }
}

struct Link {
    address: String,
    /// Held while dialling, so that a burst of callers makes one connection.
    state: Arc<tokio::sync::Mutex<LinkState>>,
}

#[derive(Default)]
struct LinkState {
    session: Option<Arc<Session>>,
    failed: Option<(Instant, LinkError)>,
}

impl Link {
    async fn session(&self, links: &Links) -> Result<Arc<Session>, LinkError> {
        let mut state = Arc::clone(&self.state).lock_owned().await;
        if let Some(session) = &state.session
            && !session.ended.load(Ordering::Acquire)
            && !session.rejections.needs_new_connection()
        {
            return Ok(session.clone());
        }
        if let Some((at, error)) = &state.failed
            && at.elapsed() < RECONNECT_PAUSE
        {
            return Err(error.clone());
        }
        // In a task of its own: on a long link every caller may give up before the connection is open.
        let (address, connect) = (self.address.clone(), Arc::clone(&links.connect));
        let cluster = links.topology.as_deref().and_then(ClusterIdentity::of);
        let dialled = tokio::spawn(async move {
            let opened = Session::open(&address, &connect, cluster).await;
            if let Err(error) = &opened {
                debug!(address, %error, "failed to open a forwarding connection");
            }
            state.session = opened.as_ref().ok().cloned();
            state.failed = opened.as_ref().err().map(|error| (Instant::now(), error.clone()));
            opened
        });
        let ended = |error: tokio::task::JoinError| LinkError::Connect {
            address: self.address.clone(),
            reason: error.to_string(),
        };
        dialled.await.map_err(ended)?
    }
}

/// What the peer says about a request.
#[expect(clippy::large_enum_variant, reason = "nearly every event is a reply")]
enum Event {
    Reply(ForwardReply, Arrival),
    /// The reply comes later, through this receiver.
    Paced(Duration, oneshot::Receiver<Event>),
}

/// One open Exchange. After it was replaced, it ends with its last call.
struct Session {
    address: String,
    node: Option<NodeId>,
    rejections: Rejections,
    client: ForwardClient<Channel>,
    frames: mpsc::Sender<ForwardFrame>,
    waiting: Mutex<HashMap<u64, oneshot::Sender<Event>>>,
    next_correlation: AtomicU64,
    ended: AtomicBool,
}

impl Session {
    fn open<'a>(
        address: &'a str,
        connect: &'a Arc<dyn Connect>,
        cluster: Option<ClusterIdentity>,
    ) -> BoxFuture<'a, Result<Arc<Self>, LinkError>> {
        Box::pin(async move {
            let failed = |reason: String| LinkError::Connect { address: address.to_owned(), reason };
            let (frames, queued) = mpsc::channel(FRAMES_QUEUED_MAX);
            let open = async {
                let channel = open_cluster_channel(connect.clone(), address, cluster)
                    .await
                    .map_err(|e| failed(error_chain(&e)))?;
                let client = ForwardClient::new(channel)
                    .max_decoding_message_size(FRAME_BYTES_MAX)
                    .max_encoding_message_size(FRAME_BYTES_MAX);
                let replies = client
                    .clone()
                    .exchange(batches(queued))
                    .await
                    .map_err(|status| failed(status.to_string()))?;
                Ok((client, replies))
            };
            let (client, replies) =
                tokio::time::timeout(CONNECT_TIMEOUT, open).await.unwrap_or_else(|_| {
                    Err(failed(format!("no response within {} ms", CONNECT_TIMEOUT.as_millis())))
                })?;

            let node = replies.metadata().get(NODE_HEADER).and_then(|id| id.to_str().ok()?.parse().ok());
            let session = Arc::new(Self {
                address: address.to_owned(),
                node: node.map(NodeId),
                rejections: Rejections::default(),
                client,
                frames,
                waiting: Mutex::new(HashMap::new()),
                next_correlation: AtomicU64::new(1),
                ended: AtomicBool::new(false),
            });
            let (reader, mut replies) = (Arc::downgrade(&session), replies.into_inner());
            tokio::spawn(async move {
                while let Some(Ok(batch)) = replies.next().await {
                    let Some(reader) = reader.upgrade() else { return };
                    for frame in batch.frames {
                        let reply = match frame.content {
                            Some(Content::Reply(reply)) => reply,
                            Some(Content::Paced(paced)) => {
                                reader.paced(frame.correlation, wire::bounded(paced.wait_ms));
                                continue;
                            }
                            _ => continue,
                        };
                        // Made before anything else: whatever becomes of the reply, the peer hears of it.
                        let arrival = reader.arrival(frame.correlation, &reply);
                        if let Some(waiting) = reader.waiting.lock().remove(&frame.correlation) {
                            // The caller may have gone in this moment; then nobody wants the reply.
                            let _ = waiting.send(Event::Reply(reply, arrival));
                        }
                    }
                }
                if let Some(reader) = reader.upgrade() {
                    reader.end();
                }
            });
            Ok(session)
        })
    }

    async fn call(
        self: &Arc<Self>,
        request: impl FnOnce() -> ForwardRequest,
        on_wait: impl Fn(Duration),
    ) -> Result<(ForwardReply, Arrival), LinkError> {
        let lost = || LinkError::Lost { address: self.address.clone() };
        let correlation = self.next_correlation.fetch_add(1, Ordering::Relaxed);
        let (reply, mut answered) = oneshot::channel();
        {
            let mut waiting = self.waiting.lock();
            // Checked under the lock that `end` takes, or an entry could be left behind for ever.
            if self.ended.load(Ordering::Acquire) {
                return Err(LinkError::Connect {
                    address: self.address.clone(),
                    reason: "just closed".to_owned(),
                });
            }
            if waiting.len() >= IN_FLIGHT_PER_LINK_MAX {
                return Err(LinkError::Full { address: self.address.clone() });
            }
            waiting.insert(correlation, reply);
        }
        let mut guard = Waiting { session: self, correlation, sent: false };
        let frame = ForwardFrame { correlation, content: Some(Content::Request(request())) };
        self.frames.send(frame).await.map_err(|_| lost())?;
        guard.sent = true;
        loop {
            match answered.await.map_err(|_| lost())? {
                Event::Reply(reply, arrival) => return Ok((reply, arrival)),
                Event::Paced(wait, next) => {
                    on_wait(wait);
                    answered = next;
                }
            }
        }
    }

    fn paced(&self, correlation: u64, wait: Duration) {
        if let Some(waiting) = self.waiting.lock().get_mut(&correlation) {
            let (reply, next) = oneshot::channel();
            let _ = std::mem::replace(waiting, reply).send(Event::Paced(wait, next));
        }
    }

    /// Tells the peer whether the reply was passed on, if it wants to know. With a full queue either
    /// word is lost; the peer takes the reply for lost then, and forgets it with the link at the latest.
    fn arrival(self: &Arc<Self>, correlation: u64, reply: &ForwardReply) -> Arrival {
        match &reply.reply {
            Some(forward_reply::Reply::Receive(received)) if received.tell_arrival => {}
            _ => return Arrival::default(),
        }
        let session = self.clone();
        Arrival::new(move |fate| {
            let content = match fate {
                Fate::Arrived => Content::Arrived(Arrived {}),
                Fate::NotBegun => Content::Cancel(Cancel { is_unseen: true }),
                Fate::CutOff => Content::Cancel(Cancel { is_unseen: false }),
            };
            let _ = session.frames.try_send(ForwardFrame { correlation, content: Some(content) });
        })
    }

    fn end(&self) {
        let mut waiting = self.waiting.lock();
        self.ended.store(true, Ordering::Release);
        // Dropping the senders wakes every caller, in the order of their requests.
        drop(BTreeMap::from_iter(waiting.drain()));
    }
}

/// Withdraws a call whose future is dropped before its reply.
struct Waiting<'a> {
    session: &'a Session,
    correlation: u64,
    sent: bool,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let unanswered = self.session.waiting.lock().remove(&self.correlation).is_some();
        if unanswered && self.sent {
            // With a full queue the cancel is lost; the peer's own deadline ends the work then.
            let _ = self.session.frames.try_send(ForwardFrame {
                correlation: self.correlation,
                content: Some(Content::Cancel(Cancel { is_unseen: true })),
            });
        }
    }
}

fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use std::io;

    use ledgermq_peers::ByteStream;
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::request::NoLocalGroups;
    use crate::routing::forward::server::forward_service;

    /// TCP, TLS, the welcome byte and the first call, at 300 ms a round trip.
    const DIAL: Duration = Duration::from_millis(1_200);

    fn member() -> MemberView {
        MemberView {
            node: NodeId(1),
            peer_address: "far:1".to_owned(),
            client_address: String::new(),
            group_address: String::new(),
        }
    }

    struct FarPeer;

    #[async_trait::async_trait]
    impl Connect for FarPeer {
        async fn connect(&self, _: &str) -> io::Result<Box<dyn ByteStream>> {
            sleep(DIAL).await;
            let (near, far) = tokio::io::duplex(64 << 10);
            let incoming =
                futures_util::stream::iter([io::Result::Ok(far)]).chain(futures_util::stream::pending());
            let router =
                tonic::transport::Server::builder().add_service(forward_service(Arc::new(NoLocalGroups)));
            tokio::spawn(router.serve_with_incoming(incoming));
            Ok(Box::new(near))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_distant_peer_is_reached_although_the_first_caller_gives_up() {
        let links = Links::new(Arc::new(FarPeer));
        let member = member();
        let ask = || timeout(Duration::from_secs(1), links.leaders(&member));
        assert!(ask().await.is_err());
        assert_eq!(ask().await, Ok(Ok(LeadersResponse::default())));
    }
}
