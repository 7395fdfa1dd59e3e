//! openraft's network over [`PeerLinks`].
//!
//! Appends go through one bidirectional stream per follower, answered in order, pipelined as far as
//! the HTTP/2 window allows. openraft sends heartbeats and lease probes through a client of their
//! own, which here is the control connection: they never queue behind an append. (A follower renews
//! its lease when the heartbeat arrives; only its *answer* waits for the sync of what it accepted
//! before.)
//!
//! Every call has a deadline. A stream has none as a whole: it fails when answers are owed and no
//! bytes have moved for [`STALL`].

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::Fuse;
use futures_util::{FutureExt, Stream, StreamExt, TryFutureExt};
use ledgermq_common::{LogIndex, NodeId};
use ledgermq_proto::raft as proto;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use openraft_rt::{BoxFuture, BoxStream};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep};
use tokio_stream::wrappers::ReceiverStream;

use super::contact::Contact;
use super::control::Heartbeat;
use super::history::History;
use super::links::{Link, Links, PeerLinks};
use super::pace::Pace;
use super::predecessor::node_of;
use super::state_machine::FinishedSnapshot;
use super::vocabulary::{Consensus, LogId, Node, Vote, entry_id};
use super::wire::{self, Address};
use crate::defects::{self, Defect};
use crate::machine::{EntryId, StateMachine};
use crate::offload::Offload;
use crate::room::PeerRooms;
use crate::snapshot::{Outgoing, SnapshotFile};
use crate::store::LogStore;

/// Answers owed and no progress for so long: the stream is given up and opened again.
const STALL: Duration = Duration::from_secs(2);
/// How long a commit index waits for entries to travel with.
const BARE_COMMIT_WAIT: Duration = Duration::from_millis(10);
/// Between two attempts to reach a peer that could not be reached.
const BACKOFF_MS: u64 = 50;
/// Pieces of a snapshot read ahead of the connection.
const SNAPSHOT_PIECES_AHEAD: usize = 4;
/// A snapshot is given up when the peer received nothing of it for so long.
const SNAPSHOT_STALL: Duration = Duration::from_secs(30);

type Error = RPCError<Consensus>;

/// Makes the clients of one replica.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) links: Arc<Links>,
    /// Whom we write to, but for the node and its replica.
    pub(crate) own: Address,
    pub(crate) offload: Offload,
    /// Knows what a peer needs of a snapshot.
    pub(crate) machine: Arc<dyn StateMachine>,
    /// Told what peers say of theirs.
    pub(crate) rooms: Arc<PeerRooms>,
    pub(crate) pace: Arc<Pace>,
    pub(crate) contact: Arc<Contact>,
    pub(crate) served: Arc<Served>,
    pub(crate) rpc_timeout: Duration,
    pub(crate) store: LogStore,
    pub(crate) history: Arc<History>,
}

/// The followers to which openraft has sent a heartbeat since the last tick, and is free to send the next.
pub(crate) struct Served {
    interval: Duration,
    /// For each peer, when the last heartbeat of openraft that is no longer in flight was sent.
    sent_at: Mutex<BTreeMap<u64, Instant>>,
    pub(crate) last_tick: Mutex<Option<Instant>>,
}

impl Served {
    pub(crate) fn new(interval: Duration) -> Self {
        Self { interval, sent_at: Mutex::default(), last_tick: Mutex::default() }
    }

    /// True for all before the first tick of a term.
    pub(crate) fn contains(&self, target: u64) -> bool {
        let last_tick = *self.last_tick.lock();
        self.sent_at.lock().get(&target).copied() >= last_tick
    }
}

impl Network {
    /// Renews the lease of the leader with this `vote` on one follower (`group::heartbeats`).
    pub(crate) fn keepalive(&self, target: u64, node: &Node, vote: Vote) -> impl Future<Output = ()> + use<> {
        let (mut client, timeout) = (self.client(target, node, Appends::OnControl), self.rpc_timeout);
        let nothing =
            AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        async move {
            // openraft learns of a failure or a higher term from its own heartbeats.
            let _ = client.send_heartbeat(nothing, timeout, true).await;
        }
    }

    fn client(&self, target: u64, node: &Node, appends: Appends) -> PeerClient {
        let target = node_of(target);
        PeerClient {
            links: self.links.to(target.get(), &node.addr),
            to: Address {
                node: target,
                replica: node.replica,
                identity: self.history.identity.get(),
                ..self.own
            },
            appends,
            offload: self.offload,
            machine: Arc::clone(&self.machine),
            rooms: Arc::clone(&self.rooms),
            pace: Arc::clone(&self.pace),
            contact: Arc::clone(&self.contact),
            served: Arc::clone(&self.served),
            store: self.store.clone(),
            history: Arc::clone(&self.history),
            acknowledged: Arc::default(),
        }
    }
}

impl RaftNetworkFactory<Consensus> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &Node) -> PeerClient {
        self.client(target, node, Appends::OnBulk)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Node) -> PeerClient {
        self.client(target, node, Appends::OnControl)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Appends {
    OnBulk,
    OnControl,
}

/// Talks to one peer.
pub(crate) struct PeerClient {
    links: PeerLinks,
    to: Address,
    appends: Appends,
    offload: Offload,
    machine: Arc<dyn StateMachine>,
    rooms: Arc<PeerRooms>,
    pace: Arc<Pace>,
    contact: Arc<Contact>,
    served: Arc<Served>,
    store: LogStore,
    history: Arc<History>,
    /// The last entry that the peer acknowledged on any append stream of this client.
    acknowledged: Arc<Mutex<Option<EntryId>>>,
}

impl RaftNetworkV2<Consensus> for PeerClient {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Consensus>,
        option: RPCOption,
    ) -> Result<AppendResult<Consensus>, Error> {
        self.heartbeat(request, option).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Consensus>, Error>>, Error>>
    where
        S: Stream<Item = AppendEntriesRequest<Consensus>> + Send + Unpin + 'static,
    {
        match self.appends {
            Appends::OnControl => async move { Ok(self.heartbeats(input, option).boxed()) }.boxed(),
            Appends::OnBulk => async move { Ok(self.append_stream(input).await?.boxed()) }.boxed(),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Consensus>,
        option: RPCOption,
    ) -> Result<VoteResponse<Consensus>, Error> {
        self.ask_for_vote(request, option, false).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Consensus>,
        option: RPCOption,
    ) -> Result<VoteResponse<Consensus>, Error> {
        let sent = Instant::now();
        let response = self.ask_for_vote(request, option, true).await?;
        if response.vote_granted && self.contact.has_yielded_since(sent) {
            return Err(
                NetworkError::from_string("this replica withdrew in favour of another candidate").into()
            );
        }
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: FinishedSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Consensus>, StreamingError<Consensus>> {
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, snapshot.snapshot) => sent.map_err(StreamingError::from),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Consensus>,
        option: RPCOption,
    ) -> Result<openraft::raft::TransferLeaderResponse<Consensus>, Error> {
        self.contact.transfer_began();
        let message = wire::transfer_to_wire(&request, self.to);
        let response =
            within(option.soft_ttl(), self.links.control.client().transfer_leader(message)).await?;
        if response.refusal.is_empty() {
            return Ok(Ok(()));
        }
        Err(NetworkError::from_string(response.refusal).into())
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(Duration::from_millis(BACKOFF_MS))))
    }
}

impl PeerClient {
    async fn ask_for_vote(
        &mut self,
        request: VoteRequest<Consensus>,
        option: RPCOption,
        is_pre_vote: bool,
    ) -> Result<VoteResponse<Consensus>, Error> {
        let (own, last) =
            (NodeId(request.vote.leader_id.voted_for), request.last_log_id.as_ref().map(entry_id));
        // openraft never cancels this call, and a replica cannot be closed while its clients exist.
        let mut fault = self.store.fault();
        let takes_part = tokio::select! {
            biased;
            () = self.history.wait_until_taking_part() => true,
            _ = fault.wait_for(Option::is_some) => false,
            () = tokio::time::sleep(option.soft_ttl()) => false,
        };
        if !takes_part {
            return Err(NetworkError::from_string("this replica does not take part in elections").into());
        }
        self.history.check_vote(own, last).map_err(unreachable)?;
        let message = wire::vote_request_to_wire(&request, self.to, is_pre_vote);
        let response = within(option.soft_ttl(), self.links.control.client().vote(message)).await?;
        wire::vote_response_from_wire(response).map_err(malformed)
    }

    async fn heartbeat(
        &mut self,
        request: AppendEntriesRequest<Consensus>,
        option: RPCOption,
    ) -> Result<AppendResult<Consensus>, Error> {
        // Further heartbeats between two ticks confirm reads.
        let (sent, is_periodic) = (Instant::now(), !self.served.contains(self.to.node.get()));
        let result = self.send_heartbeat(request, option.soft_ttl(), is_periodic).await;
        self.served.sent_at.lock().insert(self.to.node.get(), sent);
        result
    }

    async fn send_heartbeat(
        &mut self,
        request: AppendEntriesRequest<Consensus>,
        timeout: Duration,
        is_periodic: bool,
    ) -> Result<AppendResult<Consensus>, Error> {
        let sent = Instant::now();
        let heartbeat = Heartbeat {
            group: self.to.group,
            request: wire::append_to_wire(request, Some(self.to)),
            majority_lost_for: self.contact.majority_lost_for(),
            timeout,
            period: is_periodic.then_some(self.served.interval),
        };
        let response = self.links.control.heartbeat(heartbeat).map_ok(tonic::Response::new);
        let response = within(timeout, response).await?;
        self.rooms.heard(self.to.node, response.room_bytes);
        let result = wire::append_response_from_wire(response).map_err(malformed)?;
        if !matches!(result, Err(AppendError::HigherVote(_))) {
            self.contact.responded(self.to.node.get(), Some(sent.elapsed()));
        }
        Ok(result)
    }

    fn heartbeats<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> impl Stream<Item = Result<AppendResult<Consensus>, Error>> + Send + 's
    where
        S: Stream<Item = AppendEntriesRequest<Consensus>> + Send + Unpin + 'static,
    {
        futures_util::stream::unfold(Some((self, input)), move |state| {
            let option = option.clone();
            async move {
                let (client, mut input) = state?;
                let request = input.next().await?;
                let result = client.heartbeat(request, option).await;
                let goes_on = matches!(result, Ok(Ok(_)));
                Some((result, goes_on.then_some((client, input))))
            }
        })
    }

    async fn append_stream<S>(
        &mut self,
        mut input: S,
    ) -> Result<impl Stream<Item = Result<AppendResult<Consensus>, Error>> + Send + use<S>, Error>
    where
        S: Stream<Item = AppendEntriesRequest<Consensus>> + Send + Unpin + 'static,
    {
        let (link, sent) = (self.links.bulk.clone(), Arc::new(AtomicU64::new(0)));
        let (goes_on, is_over) = oneshot::channel();
        // openraft waits out its backoff when the first request is taken from it. Dialling before
        // would go round without a pause at a peer that refuses.
        let inbound = match input.next().await {
            None => None,
            Some(first) => {
                let counter = Arc::clone(&sent);
                let to = self.to;
                let requests = WithoutBareCommits::new(futures_util::stream::iter([first]).chain(input));
                let requests = requests.take_until(is_over);
                let acknowledged = self.acknowledged.lock().map(Into::into);
                let outbound =
                    with_chains(requests, self.store.clone()).map(move |(request, previous_chain)| {
                        let is_first = counter.fetch_add(1, Ordering::AcqRel) == 0;
                        proto::AppendRequest {
                            previous_chain,
                            acknowledged: acknowledged.filter(|_| is_first),
                            ..wire::append_to_wire(request, is_first.then_some(to))
                        }
                    });
                // The rest of an earlier stream may still be in transit.
                let mut client = link.client();
                let opened = link.progress.unless_stalled(STALL, client.append(outbound)).await;
                Some(opened.ok_or_else(stalled)?.map_err(unreachable)?.into_inner())
            }
        };
        let acknowledged = Arc::clone(&self.acknowledged);
        let answers = Answers { link, inbound, sent, received: 0, acknowledged, goes_on: Some(goes_on) };
        let results = futures_util::stream::unfold(answers, |mut answers| async move {
            let next = answers.next().await?;
            Some((next, answers))
        });
        let (contact, peer) = (Arc::clone(&self.contact), self.to.node.get());
        Ok(results.inspect(move |result| {
            if matches!(result, Ok(Ok(_))) {
                contact.responded(peer, None);
            }
        }))
    }

    async fn send_snapshot(
        &mut self,
        vote: Vote,
        file: SnapshotFile,
    ) -> Result<SnapshotResponse<Consensus>, Error> {
        use proto::snapshot_piece::Piece;
        let unreadable = |error: std::io::Error| Error::from(NetworkError::new(&error));
        let (offload, machine, pace) = (self.offload, Arc::clone(&self.machine), Arc::clone(&self.pace));
        let mut source = offload.run(move || Outgoing::new(file, &*machine)).await.map_err(unreadable)?;
        let (pieces, outbound) = tokio::sync::mpsc::channel(SNAPSHOT_PIECES_AHEAD);
        let head = proto::SnapshotHead {
            to: Some(self.to.into()),
            ballot: Some(wire::vote_to_wire(&vote)),
            file_bytes: source.file_bytes,
        };
        let (mut client, progress) = (self.links.snapshot.client(), &self.links.snapshot.progress);
        let feed = async move {
            let mut next = Piece::Head(head);
            loop {
                let piece = proto::SnapshotPiece { piece: Some(next) };
                match progress.unless_stalled(SNAPSHOT_STALL, pieces.send(piece)).await {
                    Some(Ok(())) => {}
                    // The call ended; its own result says why.
                    Some(Err(_)) => return Ok::<(), Error>(()),
                    None => {
                        return Err(
                            NetworkError::from_string("the peer stopped receiving the snapshot").into()
                        );
                    }
                }
                pace.wait().await;
                let read = move || source.next_bytes().map(|bytes| (source, bytes));
                let (rest, bytes) = offload.run(read).await.map_err(unreadable)?;
                if bytes.is_empty() {
                    return Ok(());
                }
                pace.read(bytes.len() as u64);
                source = rest;
                next = Piece::Bytes(bytes);
            }
        };
        let call = client.install_snapshot(ReceiverStream::new(outbound));
        let (fed, answered) = tokio::join!(feed, call);
        fed?;
        let response = answered.map_err(unreachable)?.into_inner();
        Ok(SnapshotResponse::new(wire::vote_from_wire(response.ballot).map_err(malformed)?))
    }
}

/// Pairs each request that does not continue the one before it with the hash chain at its previous entry, by
/// which the follower verifies that both logs are the same up to there.
fn with_chains(
    requests: impl Stream<Item = AppendEntriesRequest<Consensus>> + Send,
    store: LogStore,
) -> impl Stream<Item = (AppendEntriesRequest<Consensus>, Option<u64>)> + Send {
    let mut sent_upto = None;
    requests.then(move |request| {
        let probed = request.prev_log_id.filter(|previous| Some(*previous) != sent_upto);
        let probed = probed.map(|previous| (store.clone(), LogIndex(previous.index)));
        sent_upto = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        async move {
            let Some((store, index)) = probed else { return (request, None) };
            // Without a chain the follower compares entry ids alone, as Raft does.
            let boundary = store.beside(move |store| store.boundary_at(index)).await.ok().flatten();
            let boundary =
                boundary.filter(|boundary| Some(boundary.id) == request.prev_log_id.as_ref().map(entry_id));
            (request, boundary.map(|boundary| boundary.chain))
        }
    })
}

/// Appends that carry nothing but a newer commit index wait a moment for an append with entries,
/// which carries it as well.
///
/// openraft sends one after every commit that meets no new entry. With one message in flight that
/// was a second round of messages to both followers for each, and half of
/// all wake-ups. So a follower learns of the last commit of a burst [`BARE_COMMIT_WAIT`] later; nobody
/// waits for that: answers come from the leader, and a new leader commits what it holds by its own
/// first entry.
///
/// One that is dropped is never answered: openraft takes an answer for everything before it.
struct WithoutBareCommits<S> {
    /// Fused: what is held when the input ends goes out, and then the end is asked for once more.
    input: Fuse<S>,
    sent_upto: Option<LogId>,
    held: Option<AppendEntriesRequest<Consensus>>,
    wait: Pin<Box<Sleep>>,
}

impl<S: Stream> WithoutBareCommits<S> {
    fn new(input: S) -> Self {
        Self {
            input: input.fuse(),
            sent_upto: None,
            held: None,
            wait: Box::pin(tokio::time::sleep(BARE_COMMIT_WAIT)),
        }
    }
}

impl<S> Stream for WithoutBareCommits<S>
where
    S: Stream<Item = AppendEntriesRequest<Consensus>> + Unpin,
{
    type Item = AppendEntriesRequest<Consensus>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            match self.input.poll_next_unpin(context) {
                // A probe names a place where nothing was sent yet, so it is never held.
                Poll::Ready(Some(request))
                    if request.entries.is_empty()
                        && self.sent_upto.is_some()
                        && request.prev_log_id == self.sent_upto =>
                {
                    if self.held.is_none() {
                        self.wait.as_mut().reset(Instant::now() + BARE_COMMIT_WAIT);
                    }
                    self.held = Some(request);
                }
                Poll::Ready(Some(request)) => {
                    self.held = None;
                    self.sent_upto = request.entries.last().map(|entry| entry.log_id);
                    return Poll::Ready(Some(request));
                }
                Poll::Ready(None) => return Poll::Ready(self.held.take()),
                Poll::Pending => {
                    if self.held.is_some() && self.wait.as_mut().poll(context).is_ready() {
                        return Poll::Ready(self.held.take());
                    }
                    return Poll::Pending;
                }
            }
        }
    }
}

/// The answers on an append stream.
struct Answers {
    link: Link,
    inbound: Option<tonic::Streaming<proto::AppendResponse>>,
    sent: Arc<AtomicU64>,
    received: u64,
    acknowledged: Arc<Mutex<Option<EntryId>>>,
    /// Ends the requests when it is dropped. The connection would go on asking for them though nobody hears
    /// the answers: they would be missing from the next stream, and they are read from the log, whose old
    /// entries may go as soon as openraft knows that this stream failed.
    goes_on: Option<oneshot::Sender<()>>,
}

impl Answers {
    async fn next(&mut self) -> Option<Result<AppendResult<Consensus>, Error>> {
        loop {
            let inbound = self.inbound.as_mut()?;
            let owed_before = self.sent.load(Ordering::Acquire) > self.received;
            let waited = self.link.progress.unless_stalled(STALL, inbound.message()).await;
            let result = match waited {
                Some(Ok(Some(response))) => {
                    self.received += 1;
                    wire::append_response_from_wire(response).map_err(malformed)
                }
                // Without an error openraft would resend the same entries forever, and purge none of them.
                Some(Ok(None)) if self.sent.load(Ordering::Acquire) > self.received => Err(rejected()),
                Some(Ok(None)) => return None,
                Some(Err(status)) => {
                    self.link.stream_failed(&status);
                    Err(unreachable(status))
                }
                None if owed_before => Err(stalled()),
                None => continue,
            };
            if let Ok(Ok(Some(matched))) = &result {
                *self.acknowledged.lock() = Some(entry_id(matched));
            }
            let result = match result {
                Ok(Err(AppendError::Conflict { log_id: at, hint: _ }))
                    if defects::is_active(Defect::CommitWithoutQuorum) =>
                {
                    Ok(Ok(Some(at)))
                }
                result => result,
            };
            if !matches!(result, Ok(Ok(_))) {
                self.inbound = None;
                self.goes_on = None;
            }
            return Some(result);
        }
    }
}

async fn within<T>(
    ttl: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, Error> {
    match tokio::time::timeout(ttl, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(unreachable(status)),
        Err(_) => Err(NetworkError::from_string(format!("no response within {} ms", ttl.as_millis())).into()),
    }
}

/// The peer cannot be spoken to; openraft waits [`BACKOFF_MS`] before it tries again.
fn unreachable(status: tonic::Status) -> Error {
    Unreachable::new(&status).into()
}

fn stalled() -> Error {
    NetworkError::from_string("no response to an append request").into()
}

fn rejected() -> Error {
    Unreachable::from_string("the follower closed the stream without accepting an append").into()
}

fn malformed(error: wire::MalformedMessage) -> Error {
    NetworkError::new(&error).into()
}

#[cfg(test)]
mod tests {
    use ledgermq_common::Term;

    use super::*;
    use crate::raft::vocabulary::{Entry, Payload, log_id};

    fn append(previous: u64, entries: &[u64], committed: u64) -> AppendEntriesRequest<Consensus> {
        let id = |index| log_id(EntryId { term: Term(1), index: LogIndex(index) });
        let entry = |index: &u64| Entry { log_id: id(*index), payload: Payload::Blank, payload_at: None };
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(previous)),
            entries: entries.iter().map(entry).collect(),
            leader_commit: Some(id(committed)),
        }
    }

    fn committed(request: &AppendEntriesRequest<Consensus>) -> u64 {
        request.leader_commit.map_or(0, |id| id.index)
    }

    /// openraft's own input does not bear being asked again after its end.
    fn input(
        requests: Vec<AppendEntriesRequest<Consensus>>,
    ) -> impl Stream<Item = AppendEntriesRequest<Consensus>> {
        futures_util::stream::unfold(
            requests.into_iter(),
            |mut left| async move { Some((left.next()?, left)) },
        )
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_held_at_the_end_goes_out_and_the_end_is_not_asked_for_again() {
        let requests = vec![append(0, &[1], 0), append(1, &[], 1)];
        let out: Vec<_> = WithoutBareCommits::new(Box::pin(input(requests))).collect().await;
        assert_eq!(out.iter().map(committed).collect::<Vec<_>>(), [0, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_bare_commit_gives_way_to_an_append_that_carries_it() {
        let requests = vec![append(0, &[1], 0), append(1, &[], 1), append(1, &[2], 1)];
        let out: Vec<_> = WithoutBareCommits::new(Box::pin(input(requests))).collect().await;
        assert_eq!(out.iter().map(|request| request.entries.len()).collect::<Vec<_>>(), [1, 1]);
    }
}
