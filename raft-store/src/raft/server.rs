//! The peer port's side of replication, for every group of a process.
//!
//! | A call for | Answer |
//! |---|---|
//! | another cluster, or another node at this address | FAILED_PRECONDITION; the caller tries again later |
//! | another replica of this node: its directory was lost, and what is here never voted or acknowledged as that one | likewise |
//! | a group with another identity | likewise |
//! | a vote or an append that `history` rejects | likewise |
//! | a group that is not (yet) open here | UNAVAILABLE |
//! | a group that stopped | UNAVAILABLE |
//! | an append the log has no room for | the stream ends; the caller opens another one |
//! | a snapshot that is larger than the free disk space | RESOURCE_EXHAUSTED |
//! | a message that makes no sense | INVALID_ARGUMENT |

mod heartbeats;
mod room;

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, TryStreamExt};
use ledgermq_common::{GroupId, NodeId};
use ledgermq_proto::raft as proto;
use ledgermq_proto::raft::raft_peer_server::{RaftPeer, RaftPeerServer};
use openraft::Snapshot;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, AppendError};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use self::room::Needed;
pub(crate) use self::room::Rejections;
use super::contact::Contact;
use super::election;
use super::history::History;
use super::links::{BULK_WINDOW_BYTES, FRAME_BYTES_MAX, MESSAGE_BYTES_MAX};
use super::merging::merged;
use super::predecessor::Own;
use super::state_machine::{Applier, meta};
use super::vocabulary::{Consensus, Runtime, Vote, entry_id, log_id};
use super::wire::{self, Address, MalformedMessage};
use crate::defects::{self, Defect};
use crate::group::joining::{Admission, Answer, Question};
use crate::group::lineage;
use crate::group::sole_voter::Seat;
use crate::group::{Group, Member};
use crate::machine::EntryId;
use crate::offload::Offload;
use crate::snapshot::{Incoming, SnapshotCatalog, SnapshotFile};
use crate::store::LogStore;

/// A snapshot of which no byte came for so long is not waited for.
const SNAPSHOT_STALL: Duration = Duration::from_secs(30);
/// Streams of one peer: one append per group, a watch per group, and some calls.
const STREAMS_MAX: u32 = 4_096;
/// Time a new leader is given to find out that it leads, before its follower is told it does not.
const WATCH_GRACE: Duration = Duration::from_millis(50);

/// Time for openraft to hear that the entries below a snapshot reached the disk.
const TAIL_GRACE: Duration = Duration::from_millis(500);

pub(crate) type Raft = openraft::Raft<Consensus, Applier>;

/// What the peer port needs of one group.
pub(crate) struct GroupPort {
    pub(crate) address: Address,
    pub(crate) raft: Raft,
    pub(crate) store: LogStore,
    pub(crate) seed: u64,
    pub(crate) catalog: Arc<SnapshotCatalog>,
    pub(crate) offload: Offload,
    pub(crate) admission: Admission,
    pub(crate) contact: Arc<Contact>,
    /// When a leader spoke to this replica last, or it began to run.
    pub(crate) leader_spoke: Arc<Mutex<Instant>>,
    pub(crate) history: Arc<History>,
    /// When the replica was opened, if its log was blank then.
    pub(crate) was_blank_at: Option<Instant>,
    pub(crate) rejections: Rejections,
    /// True once the group shuts down; ends the watches of its followers.
    pub(crate) stopping: watch::Receiver<bool>,
}

impl GroupPort {
    /// Decodes a heartbeat or the first request of an append stream, if `history` accepts it.
    async fn accept_first(
        &self,
        message: proto::AppendRequest,
    ) -> Result<AppendEntriesRequest<Consensus>, Status> {
        let vote = wire::vote_from_wire(message.ballot)?;
        self.history.check_leader(&vote, message.acknowledged.map(Into::into)).await?;
        self.accept(message).await
    }

    async fn accept(&self, message: proto::AppendRequest) -> Result<AppendEntriesRequest<Consensus>, Status> {
        let previous_chain = message.previous_chain;
        let request = wire::append_from_wire(message, Own::of(&self.store))?;
        self.history.check_append(&request, previous_chain).await?;
        Ok(request)
    }

    async fn answer(&self, question: &Question) -> Answer {
        let standing = self.admission.admit(question, self.history.identity.get()).await;
        let vote = self.store.read_vote().filter(|vote| vote.committed && self.history.conflict().is_none());
        let caller = Member { node: question.node, peer_addr: question.address.clone() };
        Answer {
            standing,
            replica: self.address.replica,
            term: lineage::term_of(&self.store),
            committed: self.store.read_committed(),
            identity: self.history.identity.get(),
            last: self.store.last_id(),
            members_index: Seat::of(&self.raft).members_index.filter(|_| self.is_voter()),
            leader: vote.map(|vote| NodeId(vote.node_id)),
            lists_caller: self.admission.links.members().contains(&caller),
            oldest_index: Some(self.store.oldest_index().get()),
        }
    }

    pub(crate) fn is_voter(&self) -> bool {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.voter_ids().any(|voter| voter == self.address.node.get())
    }
}

/// The groups of a process that can be reached on its peer port. Cheap to clone.
#[derive(Clone, Default)]
pub struct PeerServer {
    ports: Arc<RwLock<BTreeMap<GroupId, Arc<GroupPort>>>>,
}

impl PeerServer {
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes `group` reachable.
    pub fn add(&self, group: &Group) {
        self.ports.write().insert(group.id(), group.port());
    }

    pub fn remove(&self, group: GroupId) {
        self.ports.write().remove(&group);
    }

    /// A server with the windows and limits replication needs; add the services of the peer port.
    pub fn transport() -> tonic::transport::Server {
        tonic::transport::Server::builder()
            .tcp_nodelay(true)
            .initial_stream_window_size(BULK_WINDOW_BYTES)
            .initial_connection_window_size(BULK_WINDOW_BYTES)
            .max_frame_size(FRAME_BYTES_MAX)
            .max_concurrent_streams(STREAMS_MAX)
            // As many as a peer may open: a replica that stood still meets all that was given up.
            .http2_max_pending_accept_reset_streams(Some(STREAMS_MAX as usize))
    }

    /// The service to add to the peer port's router.
    pub fn service(&self) -> RaftPeerServer<PeerServer> {
        RaftPeerServer::new(self.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    fn port(&self, to: Option<proto::Addressee>) -> Result<Arc<GroupPort>, Status> {
        let meant = wire::address(to)?;
        let port = self.port_of_node(meant)?;
        if port.address.replica != meant.replica && !defects::is_active(Defect::AmnesiaUnnoticed) {
            return Err(Status::failed_precondition(format!(
                "this is replica {} of node {}, not {}",
                port.address.replica, meant.node, meant.replica
            )));
        }
        port.history.identity.check(meant.identity)?;
        Ok(port)
    }

    /// As [`Self::port`], for a request of the leader with this ballot.
    async fn port_for_leader(
        &self,
        to: Option<proto::Addressee>,
        ballot: Option<proto::Ballot>,
        committed: Option<proto::EntryId>,
    ) -> Result<Arc<GroupPort>, Status> {
        let (meant, vote) = (wire::address(to)?, wire::vote_from_wire(ballot)?);
        let found = self.port_of_node(meant)?;
        if found.address.replica != meant.replica {
            found.note_leader_of_other_replica(vote.leader_id.voted_for, meant.identity).await;
        }
        let port = self.port(to)?;
        port.history.identity.adopt(meant.identity).await?;
        port.note_leader(&vote, committed.map(Into::into)).await;
        Ok(port)
    }

    /// Whichever replica it is.
    fn port_of_node(&self, to: Address) -> Result<Arc<GroupPort>, Status> {
        let Some(port) = self.ports.read().get(&to.group).cloned() else {
            return Err(Status::unavailable(format!("group {} is not open on this node", to.group)));
        };
        if port.address.cluster != to.cluster {
            let name = &port.store.identity().cluster;
            return Err(Status::failed_precondition(format!("its cluster.name is \"{name}\"")));
        }
        if port.address.node != to.node {
            let node = port.address.node;
            return Err(Status::failed_precondition(format!("its node.id is {node}, not {}", to.node)));
        }
        Ok(port)
    }
}

fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("the group stopped: {error}"))
}

type AnswerStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl RaftPeer for PeerServer {
    type AppendStream = AnswerStream<proto::AppendResponse>;
    type HeartbeatsStream = AnswerStream<proto::HeartbeatResults>;
    type WatchStream = AnswerStream<proto::WatchEvent>;

    async fn vote(
        &self,
        request: Request<proto::VoteRequest>,
    ) -> Result<Response<proto::VoteResponse>, Status> {
        let mut request = request.into_inner();
        let sender = wire::address(request.to)?.identity;
        let port = self.port(request.to.take())?;
        let (is_pre_vote, is_transfer) = (request.is_pre_vote, request.is_leadership_transfer);
        let mut request = wire::vote_request_from_wire(request)?;
        if !is_pre_vote {
            port.history.identity.adopt(sender).await?;
        }
        port.note_candidate(request.vote.leader_id.voted_for).await;
        port.history.wait_until_taking_part().await;
        let last = request.last_log_id.as_ref().map(entry_id);
        port.history.check_vote(NodeId(request.vote.leader_id.voted_for), last)?;
        if defects::is_active(Defect::LaggingNodeElected) {
            request.last_log_id = request.last_log_id.max(port.store.last_id().map(log_id));
        }
        let response =
            election::handle_vote(&port.raft, &port.store, &port.contact, request, is_pre_vote, is_transfer)
                .await;
        let response = response.map_err(stopped)?;
        Ok(Response::new(wire::vote_response_to_wire(&response)))
    }

    async fn heartbeat(
        &self,
        request: Request<proto::AppendRequest>,
    ) -> Result<Response<proto::AppendResponse>, Status> {
        let majority_lost_for = wire::majority_lost_for(&request)?;
        self.handle_heartbeat(request.into_inner(), majority_lost_for).await.map(Response::new)
    }

    async fn heartbeats(
        &self,
        request: Request<Streaming<proto::HeartbeatBatch>>,
    ) -> Result<Response<Self::HeartbeatsStream>, Status> {
        Ok(Response::new(Box::pin(heartbeats::results(self.clone(), request.into_inner()))))
    }

    async fn append(
        &self,
        request: Request<Streaming<proto::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let server = self.clone();
        let inbound = request.into_inner();
        // The headers of the answer go out before the first message comes in.
        let answers =
            futures_util::stream::once(async move { server.append_answers(inbound).await }).try_flatten();
        Ok(Response::new(Box::pin(answers)))
    }

    async fn transfer_leader(
        &self,
        request: Request<proto::TransferLeaderRequest>,
    ) -> Result<Response<proto::TransferLeaderResponse>, Status> {
        let mut request = request.into_inner();
        let port = self.port(request.to.take())?;
        let request = wire::transfer_from_wire(request)?;
        if *request.to_node_id() == port.address.node.get() && !port.is_voter() {
            // openraft would stand for election without a look at the membership.
            let refusal =
                format!("replica {} is a learner and cannot become the leader", port.address.replica);
            return Ok(Response::new(proto::TransferLeaderResponse { refusal }));
        }
        let outcome = port.raft.handle_transfer_leader(request).await.map_err(stopped)?;
        let refusal = outcome.err().map(|refused| refused.to_string()).unwrap_or_default();
        Ok(Response::new(proto::TransferLeaderResponse { refusal }))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<proto::SnapshotPiece>>,
    ) -> Result<Response<proto::SnapshotResponse>, Status> {
        let mut pieces = request.into_inner();
        let Some(proto::snapshot_piece::Piece::Head(mut head)) = next_piece(&mut pieces).await? else {
            return Err(MalformedMessage { field: "head of a snapshot" }.into());
        };
        let port = self.port_for_leader(head.to.take(), head.ballot, None).await?;
        let vote = wire::vote_from_wire(head.ballot)?;
        port.history.check_leader(&vote, None).await?;
        port.check_room_for_snapshot(head.file_bytes).await?;
        // A caller that breaks off ends this call wherever it waits. A task of its own goes on to where it
        // removes what arrived.
        let taken_in = tokio::spawn(take_in(port, vote, head.file_bytes, pieces));
        Ok(Response::new(taken_in.await.map_err(stopped)??))
    }

    async fn join(
        &self,
        request: Request<proto::JoinRequest>,
    ) -> Result<Response<proto::JoinResponse>, Status> {
        let request = request.into_inner();
        let port = self.port_of_node(wire::address(request.to)?)?;
        Ok(Response::new(port.answer(&Question::from(request)).await.into()))
    }

    async fn watch(
        &self,
        request: Request<proto::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let port = self.port_of_node(wire::address(request.into_inner().to)?)?;
        let event = leads(&port).await;
        let mut stopping = port.stopping.clone();
        let rest = futures_util::stream::once(async move {
            // An error of the watch means that the group is gone.
            let _ = stopping.wait_for(|stopping| *stopping).await;
            Err(Status::unavailable("the group is shutting down"))
        });
        Ok(Response::new(Box::pin(futures_util::stream::iter([Ok(event)]).chain(rest))))
    }
}

impl PeerServer {
    async fn handle_heartbeat(
        &self,
        mut request: proto::AppendRequest,
        majority_lost_for: Duration,
    ) -> Result<proto::AppendResponse, Status> {
        let port = self.port_for_leader(request.to.take(), request.ballot, request.committed).await?;
        let vote = wire::vote_from_wire(request.ballot)?;
        // The previous entry of a heartbeat is the last one that this replica acknowledged to the leader, so the
        // logs were compared up to there, and the heartbeat need not wait for the disk.
        port.history.check_leader(&vote, request.previous.map(Into::into)).await?;
        let mut request = wire::append_from_wire(request, Own::of(&port.store))?;
        let committed = request.leader_commit.as_ref().map(entry_id);
        let asked = request.last_log_id();
        if defects::is_active(Defect::CommitUnchecked) && request.entries.is_empty() {
            request.prev_log_id = port.store.last_id().map(log_id);
        }
        port.contact.heard(&request.vote, Some(majority_lost_for));
        let response = port.raft.append_entries(request).await.map_err(stopped)?;
        let result = response.map(|_| asked);
        if !matches!(result, Err(AppendError::HigherVote(_))) {
            *port.leader_spoke.lock() = Instant::now();
            port.history.followed(
                &vote,
                committed,
                result.as_ref().ok().and_then(|id| id.as_ref().map(entry_id)),
            );
        }
        let response = wire::append_response_to_wire(result);
        Ok(proto::AppendResponse { room_bytes: Some(port.store.room_bytes()), ..response })
    }

    async fn append_answers(
        &self,
        mut inbound: Streaming<proto::AppendRequest>,
    ) -> Result<AnswerStream<proto::AppendResponse>, Status> {
        let Some(mut first) = inbound.message().await? else {
            return Err(MalformedMessage { field: "an empty append stream" }.into());
        };
        let port = self.port_for_leader(first.to.take(), first.ballot, first.committed).await?;
        let first = port.accept_first(first).await?;
        // What follows such a probe would conflict too.
        let is_probe = port.probes_beyond_log(&first);
        let rest = appends(inbound, Arc::clone(&port)).take(if is_probe { 0 } else { usize::MAX });
        let requests = futures_util::stream::iter([first]).chain(rest).map(as_committed);
        let contact = Arc::clone(&port.contact);
        let requests = requests.inspect(move |request| contact.heard(&request.vote, None));
        let receiver = Arc::clone(&port);
        let requests = requests.take_while(move |request| {
            Arc::clone(&receiver).has_room(Needed::by(request).filter(|_| !is_probe))
        });
        let parts = Arc::new(Mutex::new(VecDeque::new()));
        let recorded = Arc::clone(&parts);
        let requests = merged(requests).map(move |(request, count)| {
            recorded.lock().push_back(count);
            request
        });
        let raft = port.raft.clone();
        // openraft starts a task here, which takes its seed from its surroundings.
        Ok(Runtime::scope(port.seed, async move {
            let results = raft.stream_append(requests).flat_map(move |result| {
                // The stream ends at the first response that is not a match.
                let count = parts.lock().pop_front().filter(|_| matches!(result, Ok(Ok(_)))).unwrap_or(1);
                let response = result.map(wire::append_response_to_wire).map_err(stopped);
                futures_util::stream::iter(std::iter::repeat_n(response, count))
            });
            Box::pin(results) as AnswerStream<proto::AppendResponse>
        })
        .await)
    }
}

/// The appends of a stream; it ends at the first thing that is not one, and so do the answers, upon
/// which the leader opens another stream.
fn appends(
    inbound: Streaming<proto::AppendRequest>,
    port: Arc<GroupPort>,
) -> impl Stream<Item = AppendEntriesRequest<Consensus>> + Send {
    futures_util::stream::unfold((inbound, port), |(mut inbound, port)| async move {
        let message = match inbound.message().await {
            Ok(message) => message?,
            Err(status) => {
                tracing::debug!(%status, "an append stream failed");
                return None;
            }
        };
        match port.accept(message).await {
            Ok(request) => Some((request, (inbound, port))),
            Err(status) => {
                tracing::warn!(error = status.message(), "closing an append stream");
                None
            }
        }
    })
}

/// Only in a broken build it changes anything.
fn as_committed(mut request: AppendEntriesRequest<Consensus>) -> AppendEntriesRequest<Consensus> {
    if defects::is_active(Defect::AppendedIsCommitted) {
        let last = request.entries.last().map(|entry| entry.log_id);
        request.leader_commit = request.leader_commit.max(last);
    }
    request
}

async fn leads(port: &GroupPort) -> proto::WatchEvent {
    let own = port.address.node.get();
    let mut metrics = port.raft.server_metrics();
    let is_leader = |metrics: &openraft::metrics::RaftServerMetrics<Consensus>| {
        metrics.state == openraft::ServerState::Leader && metrics.current_leader == Some(own)
    };
    // A leader's first append may arrive before its own metrics say that it leads.
    let _ = tokio::time::timeout(WATCH_GRACE, async {
        while !is_leader(&metrics.borrow_watched()) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    })
    .await;
    let metrics = metrics.borrow_watched();
    proto::WatchEvent { term: metrics.vote.leader_id.term, leads: is_leader(&metrics) }
}

async fn install(
    port: &GroupPort,
    vote: Vote,
    file: SnapshotFile,
) -> Result<proto::SnapshotResponse, Status> {
    port.history.check_snapshot(&vote, file.head.boundary.into()).await?;
    settle_tail(port, vote, file.head.boundary.id).await?;
    let snapshot = Snapshot { meta: meta(&file.head, Own::of(&port.store)), snapshot: file };
    let response = port.raft.install_full_snapshot(vote, snapshot).await.map_err(stopped)?;
    Ok(proto::SnapshotResponse { ballot: Some(wire::vote_to_wire(&response.vote)) })
}

/// Applies what the log holds below a snapshot before the snapshot replaces it.
///
/// openraft forgets the ids of the entries below a snapshot before it hands the snapshot to the
/// state machine. If the hand-over has to wait for a write, and entries that were matched with the
/// same leader are not applied yet, it looks for their ids in between and panics (the follower's side
/// of openraft#2116). Such a tail exists when appends arrived whose commit did not. But a snapshot
/// holds committed entries only, and what was matched with the leader that sends it is a prefix of
/// what is inside; so the tail may be called committed right here, as the leader's next heartbeat
/// would, and nothing is left for openraft to look for.
async fn settle_tail(port: &GroupPort, vote: Vote, inside: EntryId) -> Result<(), Status> {
    if defects::is_active(Defect::TailNotSettled) {
        return Ok(());
    }
    let Some(last) = port.store.last_id() else { return Ok(()) };
    // First the disk itself, however slow it is: what is committed but not synced has an apply that
    // waits for the sync, and that is the one that would find its entries gone.
    let mut flushed = port.store.flushed();
    let on_disk = flushed.wait_for(|flushed| flushed.is_some_and(|flushed| flushed.index >= last.index));
    match tokio::time::timeout(SNAPSHOT_STALL, on_disk).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => return Err(stopped(error)),
        Err(_) => return Err(Status::deadline_exceeded("failed to sync the log below the snapshot")),
    }
    // Then openraft, which hears of the sync through its own queue.
    let mut progress = port.raft.watch_log_progress();
    let is_known = progress.wait_until(|point| {
        let flushed = point.as_ref().and_then(|point| point.last_log_id);
        flushed.is_some_and(|flushed| flushed.index >= last.index.get())
    });
    // A tail of an earlier leader never counts as flushed in the name of this one; nobody waits for
    // that. What was committed of it is applied by now.
    let _ = tokio::time::timeout(TAIL_GRACE, is_known).await;
    let Some(matched) = progress.get().filter(|matched| matched.vote == vote) else { return Ok(()) };
    let Some(tail) = matched.last_log_id.filter(|tail| tail.index <= inside.index.get()) else {
        return Ok(());
    };
    let heartbeat = AppendEntriesRequest {
        vote,
        prev_log_id: Some(tail),
        entries: Vec::new(),
        leader_commit: Some(log_id(inside)),
    };
    let _ = port.raft.append_entries(heartbeat).await.map_err(stopped)?;
    let mut applied = port.raft.watch_apply_progress();
    let settled =
        applied.wait_until(|applied| applied.as_ref().is_some_and(|applied| applied.index >= tail.index));
    match tokio::time::timeout(SNAPSHOT_STALL, settled).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(stopped(error)),
        Err(_) => Err(Status::deadline_exceeded("failed to apply the log below the snapshot")),
    }
}

async fn next_piece(
    pieces: &mut Streaming<proto::SnapshotPiece>,
) -> Result<Option<proto::snapshot_piece::Piece>, Status> {
    let piece = tokio::time::timeout(SNAPSHOT_STALL, pieces.message())
        .await
        .map_err(|_| Status::deadline_exceeded("timed out waiting for the next snapshot chunk"))??;
    Ok(piece.and_then(|piece| piece.piece))
}

/// Receives a snapshot and installs it. Nothing is left of one that does not arrive whole or is not needed.
async fn take_in(
    port: Arc<GroupPort>,
    vote: Vote,
    file_bytes: u64,
    pieces: Streaming<proto::SnapshotPiece>,
) -> Result<proto::SnapshotResponse, Status> {
    let catalog = Arc::clone(&port.catalog);
    let incoming = port.offload.run(move || catalog.receive(file_bytes)).await.map_err(not_received)?;
    let unfinished = incoming.path.clone();
    let response = match receive(&port, incoming, pieces).await {
        Ok(file) => install(&port, vote, file).await,
        Err(status) => Err(status),
    };
    let catalog = Arc::clone(&port.catalog);
    let removed = port.offload.run(move || {
        catalog.abandon(&unfinished);
        Ok(())
    });
    removed.await.map_err(not_received)?;
    response
}

async fn receive(
    port: &GroupPort,
    mut incoming: Incoming,
    mut pieces: Streaming<proto::SnapshotPiece>,
) -> Result<SnapshotFile, Status> {
    while let Some(piece) = next_piece(&mut pieces).await? {
        let proto::snapshot_piece::Piece::Bytes(bytes) = piece else {
            return Err(MalformedMessage { field: "a second snapshot header" }.into());
        };
        let written = port.offload.run(move || incoming.write(&bytes).map(|()| incoming));
        incoming = written.await.map_err(not_received)?;
    }
    let catalog = Arc::clone(&port.catalog);
    port.offload.run(move || catalog.accept(&incoming)).await.map_err(not_received)
}

fn not_received(error: std::io::Error) -> Status {
    Status::internal(format!("receiving a snapshot: {error}"))
}

#[cfg(test)]
mod tests;
