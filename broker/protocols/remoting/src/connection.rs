//! One connection: requests are read, answered beside each other, and written as they become ready.
//!
//! | Requests | Order |
//! |---|---|
//! | heartbeats, offsets, locks and word of an end | one after the other, as they came: a client commits one-way, gives a queue back one-way, and counts on both having happened in this order |
//! | long polls | beside each other; withdrawn when the client is gone |
//! | everything else | beside each other; a client that wants order waits for its answers |
//!
//! What is under way is limited by number and by bytes. A connection that has reached a limit is not read,
//! so that its client waits as the network makes it wait. Long polls are limited by themselves: they wait
//! for other clients, and would keep heartbeats out. Responses count against the connection's
//! [budget](ledgermq_edge::policy::response_budget) until they are written.
//!
//! The server asks on the same connection ([`Connection::ask`]), with numbers of its own.

mod output;

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::mem::take;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use ledgermq_edge::consume::receive::{OnOutage, Reader as ResponseReader};
use ledgermq_edge::policy::response_budget::{Charge, ResponseBudget};
use ledgermq_edge::request::{Arrival, Asker, CallContext, ClientLanguage, Connection as Presence};
use ledgermq_edge::routing::drain::Attachment;
use ledgermq_listener::{ClientConnectInfo, ClientStream, MemoryExhausted, Reservation, ResetWatch};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::{FRAME_BYTES_MAX, Frame, FrameError, Opening, decode};
use ledgermq_remoting::gateway::{DETACH, MARKER};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::clients::ClientState;
use crate::refusal::Refusal;
use crate::{Front, Port, access, broker, clients, gateways, members, name_server, pop, produce};

/// From the first byte of a frame to its last.
pub const FRAME_TIME: Duration = Duration::from_secs(30);
/// Clients send a heartbeat every 30 s.
pub const IDLE_TIME: Duration = Duration::from_secs(120);
/// Requests under way besides long polls, and their bytes: two of the largest frames.
pub const REQUESTS_MAX: usize = 4_096;
pub const REQUEST_BYTES_MAX: usize = 2 * FRAME_BYTES_MAX;
/// A consumer has one for each of its queues.
pub const POLLS_MAX: usize = 8_192;
/// The frames of those long polls together.
pub const POLL_BYTES_MAX: usize = FRAME_BYTES_MAX;
/// Shorter responses are limited by their number alone.
const UNCHARGED_BYTES_MAX: usize = 8 * 1024;
/// Clients wait 3 s for most answers, and close the connection when none came.
pub const ANSWER_TIME: Duration = Duration::from_secs(3);
/// What is under way gets this long when a connection ends.
const DRAIN_TIME: Duration = Duration::from_secs(3);
/// A reset discards unsent bytes, so the last responses get this long to leave the socket.
const RESET_DELAY: Duration = Duration::from_millis(100);
const ANSWERS_QUEUED_MAX: usize = 64;
const READ_BYTES_MIN: usize = 2 * 1024;
/// For a client that sends without a pause; only a long frame gets more.
const READ_BYTES_BUSY: usize = 64 * 1024;
const READ_BYTES_MAX: usize = 1024 * 1024;

/// A handle to a client's connection, and who asks by it; cheap to clone.
#[derive(Debug, Clone)]
pub struct Connection(Arc<Inner>, Option<Asker>);

#[derive(Debug)]
struct Inner {
    /// No other connection has it, on whatever node.
    number: u64,
    peer: SocketAddr,
    /// Every request and every message names it.
    peer_text: String,
    local: SocketAddr,
    /// The name in the client's certificate.
    certificate: Option<Arc<str>>,
    port: Port,
    /// A gateway relays it, and needs a response to every request to know what to replay.
    is_relayed: bool,
    /// One of its requests had a valid signature.
    has_authenticated: AtomicBool,
    outbox: mpsc::Sender<Out>,
    budget: ResponseBudget,
    state: Mutex<ClientState>,
    one_way_backlog: produce::Backlog,
    /// What the server asked, by the number of the question.
    asked: Mutex<HashMap<i32, oneshot::Sender<Frame>>>,
    next_question: AtomicI32,
    /// Nobody waits for long polls any more.
    client_gone: CancellationToken,
    /// What is queued is written, and nothing after it.
    closing: CancellationToken,
}

#[derive(Debug)]
enum Out {
    /// With who wants to know whether it was written.
    Frame(Frame, Arrival),
    Text(String),
}

impl From<Frame> for Out {
    fn from(frame: Frame) -> Self {
        Self::Frame(frame, Arrival::default())
    }
}

/// The connection ended, or nothing came in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the client did not respond")]
pub struct Unanswered;

impl Connection {
    fn new(
        info: &ClientConnectInfo,
        port: Port,
        is_relayed: bool,
        outbox: mpsc::Sender<Out>,
        budget: ResponseBudget,
    ) -> Self {
        let number = RandomState::new().hash_one(info.peer_addr);
        let inner = Inner {
            number,
            peer: info.peer_addr,
            peer_text: info.peer_addr.to_string(),
            local: info.local_addr,
            certificate: info.certificate.clone().filter(|_| !is_relayed),
            port,
            is_relayed,
            has_authenticated: AtomicBool::new(false),
            outbox,
            budget,
            state: Mutex::default(),
            one_way_backlog: produce::Backlog::default(),
            asked: Mutex::default(),
            // Behind a gateway a client may still respond to a question of its previous broker.
            next_question: AtomicI32::new((number >> 34) as i32),
            client_gone: CancellationToken::new(),
            closing: CancellationToken::new(),
        };
        Self(Arc::new(inner), None)
    }

    /// Each request says anew whose it is.
    pub(crate) fn asked_by(&self, asker: Option<Asker>) -> Self {
        self.0.has_authenticated.fetch_or(asker.is_some(), Ordering::Relaxed);
        Self(Arc::clone(&self.0), asker)
    }

    /// Who asks, to be judged.
    pub(crate) fn asking(&self) -> CallContext {
        let (peer, asker) = (Some(self.0.peer), self.1.clone());
        CallContext { internal: false, peer, asker, ..CallContext::internal(Duration::ZERO) }
    }

    pub(crate) fn reader(&self) -> ResponseReader<'_> {
        ResponseReader { budget: &self.0.budget, on_outage: OnOutage::Empty }
    }

    pub fn number(&self) -> u64 {
        self.0.number
    }

    /// The RocketMQ version in the client's last heartbeat.
    pub(crate) fn client_version(&self) -> i32 {
        self.0.state.lock().version
    }

    pub fn peer(&self) -> SocketAddr {
        self.0.peer
    }

    pub(crate) fn certificate(&self) -> Option<&str> {
        self.0.certificate.as_deref()
    }

    pub fn peer_text(&self) -> &str {
        &self.0.peer_text
    }

    /// Where the client came to: it finds the broker there again.
    pub fn local(&self) -> SocketAddr {
        self.0.local
    }

    pub fn port(&self) -> &Port {
        &self.0.port
    }

    /// Nobody reads at the other end any more.
    pub fn is_gone(&self) -> bool {
        self.0.client_gone.is_cancelled()
    }

    pub(crate) fn state(&self) -> &Mutex<ClientState> {
        &self.0.state
    }

    pub(crate) fn one_way_backlog(&self) -> &produce::Backlog {
        &self.0.one_way_backlog
    }

    /// `None` if the connection ends first, and its requests have had their time to complete.
    pub(crate) async fn until_closed<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        self.0.closing.run_until_cancelled(work).await
    }

    /// Asks the client and waits for its answer.
    pub async fn ask(&self, question: Frame, within: Duration) -> Result<Frame, Unanswered> {
        let number = self.0.next_question.fetch_add(1, Ordering::Relaxed);
        let (answer, answered) = oneshot::channel();
        self.0.asked.lock().insert(number, answer);
        let _question = Question { connection: self, number };
        let asked = async {
            self.0.outbox.send(Frame { opaque: number, ..question }.into()).await.ok()?;
            answered.await.ok()
        };
        tokio::select! {
            answer = timeout(within, asked) => answer.ok().flatten().ok_or(Unanswered),
            () = self.0.client_gone.cancelled() => Err(Unanswered),
        }
    }

    /// Queues a one-way request without waiting. If the queue is full, a task waits up to `within` for space. Returns
    /// `false` if the connection is closed.
    pub(crate) fn notify(&self, request: Frame, within: Duration) -> bool {
        match self.0.outbox.try_send(self.one_way(request)) {
            Err(TrySendError::Full(out)) => {
                let outbox = self.0.outbox.clone();
                tokio::spawn(async move { timeout(within, outbox.send(out)).await.is_ok() });
                true
            }
            sent => sent.is_ok(),
        }
    }

    /// Queues a one-way request; returns `false` if the queue is full or the connection is closed.
    pub(crate) fn try_notify(&self, request: Frame) -> bool {
        self.0.outbox.try_send(self.one_way(request)).is_ok()
    }

    fn one_way(&self, request: Frame) -> Out {
        let opaque = self.0.next_question.fetch_add(1, Ordering::Relaxed);
        Frame { opaque, flag: request.flag | Frame::FLAG_ONE_WAY, ..request }.into()
    }

    /// Who asks, for the edge. RocketMQ 5's rules for single SDKs are not for these clients.
    pub(crate) fn context(&self, request: &Frame, wait: Duration) -> CallContext {
        CallContext {
            client_id: self.0.peer_text.clone(),
            protocol: "remoting",
            language: ClientLanguage::Other,
            version: request.version.to_string(),
            peer: Some(self.0.peer),
            connection: Some(Presence { ended: self.0.client_gone.clone(), certificate: None }),
            internal: false,
            asker: self.1.clone(),
            ..CallContext::internal(wait)
        }
    }

    /// The same for a client that holds messages of a consumer group: it is known by the name that it has there, so
    /// that they go back when it ends.
    pub(crate) fn context_of(&self, request: &Frame, wait: Duration, consumer_group: &str) -> CallContext {
        let context = self.context(request, wait);
        let state = self.0.state.lock();
        let member = state.consumers().find(|(_, consumer)| consumer.group_name == consumer_group);
        let client_id = member.map_or(context.client_id, |(client_id, _)| client_id.to_owned());
        CallContext { client_id, ..context }
    }

    fn answered(&self, answer: Frame) {
        // An answer that comes too late has nobody waiting.
        if let Some(asked) = self.0.asked.lock().remove(&answer.opaque) {
            let _ = asked.send(answer);
        }
    }
}

/// Forgets a question that nobody waits for any more.
struct Question<'a> {
    connection: &'a Connection,
    number: i32,
}

impl Drop for Question<'_> {
    fn drop(&mut self) {
        self.connection.0.asked.lock().remove(&self.number);
    }
}

/// Why no more is read.
#[derive(Debug, thiserror::Error)]
enum End {
    #[error("the client closed it")]
    Closed,
    #[error("it was idle for {} s", IDLE_TIME.as_secs())]
    Idle,
    #[error("a frame was still incomplete after {} s", FRAME_TIME.as_secs())]
    HalfFrame,
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Memory(#[from] MemoryExhausted),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the client is not reading its responses")]
    Unwritable,
    #[error("this node is stopping")]
    Leaving,
    #[error("its gateway moved the client to another node, or stopped")]
    Moved,
}

/// Serves one connection to its end.
pub(crate) async fn serve(front: Front, port: Port, mut stream: ClientStream, leaving: CancellationToken) {
    // Java's client of RocketMQ 4 would wait for its answers until it is too late to ask anybody else.
    stream.reset_when_killed();
    let mut info = stream.info().clone();
    let is_relayed = stream.first_byte() == Some(MARKER);
    let mut gateway = None;
    if is_relayed {
        let opened = leaving.run_until_cancelled(gateways::open(&front, &port, &mut stream)).await;
        let (Some(Some(client)), Ok(watch)) = (opened, stream.watch_for_reset()) else { return };
        (info.peer_addr, info.local_addr, gateway) = (client.peer, client.local, Some(watch));
    }
    // A client that loses its name server turns to the next one by itself.
    let attachment = if is_relayed { Attachment::Relayed } else { Attachment::Direct };
    let (drain, budget) = (front.edge().router().drain(), front.edge().consumer().response_budget());
    let _attached = (is_relayed || port != Port::NameServer).then(|| drain.attach(attachment));
    let is_direct_to_broker = !is_relayed && port != Port::NameServer;
    let (mut read, write) = tokio::io::split(stream);
    let (outbox, queued) = mpsc::channel(ANSWERS_QUEUED_MAX);
    let connection = Connection::new(&info, port, is_relayed, outbox, budget);
    let writing = tokio::spawn(output::write_out(write, queued, connection.clone()));
    let mut reader = Reader::new(front.clone(), connection.clone());
    let end = tokio::select! {
        end = reader.run(&mut read, gateway) => end,
        () = leaving.cancelled() => End::Leaving,
        () = connection.0.closing.cancelled() => End::Unwritable,
    };
    let end = match end {
        End::Closed | End::Io(_) | End::Unwritable if is_relayed && !reader.is_detached => End::Moved,
        end => end,
    };
    if matches!(end, End::Io(_) | End::Unwritable | End::Moved) {
        front.resends().broke(&connection);
    }
    match &end {
        // Somebody speaks another protocol, or a client has a fault: an operator wants to see it.
        End::Frame(error) => {
            tracing::warn!(peer = %info.peer_addr, %error, "closing a connection after a protocol error")
        }
        End::Memory(error) => tracing::warn!(peer = %info.peer_addr, %error, "closing a connection"),
        end => tracing::debug!(peer = %info.peer_addr, %end, "connection closed"),
    }
    if !matches!(end, End::Leaving) {
        connection.0.client_gone.cancel();
        // The clients of a moved connection are still there, on another node.
        if !matches!(end, End::Moved) {
            members::lost(&front, &connection);
            crate::transactions::connection_closed(&front, &connection);
        }
        clients::close(&connection);
    }
    reader.under_way.close();
    // What takes longer goes on without its answer.
    let _ = timeout(DRAIN_TIME, reader.under_way.wait()).await;
    connection.0.client_gone.cancel();
    clients::close(&connection);
    connection.0.closing.cancel();
    let Ok(Some(mut write)) = writing.await else { return };
    if matches!(end, End::Leaving) && is_direct_to_broker {
        // After a graceful close, the Java client 4.9 waits 30 s for the pulls that it sent last, although another
        // node may serve the same address. A reset fails them at once.
        tokio::time::sleep(RESET_DELAY).await;
        read.unsplit(write).reset();
    } else if let Err(error) = write.shutdown().await {
        tracing::debug!(peer = %info.peer_addr, %error, "failed to close the connection");
    }
}

/// What a request takes of the limits until it is answered.
type Room = [Option<OwnedSemaphorePermit>; 2];

struct Reader {
    front: Front,
    connection: Connection,
    under_way: TaskTracker,
    requests: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
    polls: Arc<Semaphore>,
    poll_bytes: Arc<Semaphore>,
    /// Resolves when the last request that stands in line is done.
    line: Option<oneshot::Receiver<()>>,
    /// Of the last read, and not begun yet: they go together.
    sends: Vec<Frame>,
    room_of_sends: Vec<Room>,
    /// The gateway said that the client has closed its connection.
    is_detached: bool,
}

/// How a request stands to the others of its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Turn {
    InLine,
    Beside,
    Poll,
}

fn turn(code: i32) -> Turn {
    match code {
        request::HEART_BEAT
        | request::UNREGISTER_CLIENT
        | request::QUERY_CONSUMER_OFFSET
        | request::UPDATE_CONSUMER_OFFSET
        | request::LOCK_BATCH_MQ
        | request::UNLOCK_BATCH_MQ => Turn::InLine,
        request::PULL_MESSAGE | request::LITE_PULL_MESSAGE | request::POP_MESSAGE | request::NOTIFICATION => {
            Turn::Poll
        }
        _ => Turn::Beside,
    }
}

impl Reader {
    fn new(front: Front, connection: Connection) -> Self {
        let limit = |permits| Arc::new(Semaphore::new(permits));
        Self {
            front,
            connection,
            under_way: TaskTracker::new(),
            requests: limit(REQUESTS_MAX),
            bytes: limit(REQUEST_BYTES_MAX),
            polls: limit(POLLS_MAX),
            poll_bytes: limit(POLL_BYTES_MAX),
            line: None,
            sends: Vec::new(),
            room_of_sends: Vec::new(),
            is_detached: false,
        }
    }

    async fn run(&mut self, read: &mut ReadHalf<ClientStream>, gateway: Option<ResetWatch>) -> End {
        let mut input = BytesMut::new();
        let mut frame_ends = None;
        let (mut last_read_bytes, mut memory) = (0, Reservation::default());
        loop {
            let buffered = input.len();
            let taken = self.take_frames(&mut input).await;
            self.begin_sends();
            match taken {
                Ok(_) if self.is_detached => return End::Closed,
                Ok(0) => {}
                Ok(_) => {
                    frame_ends = None;
                    // The next frame must not keep the buffer of a long one, which is no longer reserved.
                    if buffered > READ_BYTES_MAX {
                        input = BytesMut::from(&input[..]);
                    }
                }
                Err(error) => {
                    let is_http = matches!(error, FrameError::Foreign { opening: Opening::Http });
                    if is_http && !input.starts_with(b"PRI ") {
                        let _ = self.connection.0.outbox.send(Out::Text(http_refusal())).await;
                    }
                    return error.into();
                }
            }
            let is_admitted = self.front.edge().guard().lets_everybody_in()
                || self.connection.0.has_authenticated.load(Ordering::Relaxed);
            if let Err(exhausted) = memory.cover(input.len(), is_admitted) {
                return exhausted.into();
            }
            let ends = if input.is_empty() {
                // Otherwise a silent connection would keep what its longest request took.
                input = BytesMut::new();
                Instant::now() + IDLE_TIME
            } else {
                *frame_ends.get_or_insert_with(|| Instant::now() + FRAME_TIME)
            };
            // Grows with what has come, whatever was announced.
            let expected = READ_BYTES_BUSY.min(2 * last_read_bytes);
            input.reserve(input.len().max(expected).clamp(READ_BYTES_MIN, READ_BYTES_MAX));
            match timeout_at(ends, read.read_buf(&mut input)).await {
                Ok(Ok(0)) => return End::Closed,
                // The gateway has replayed these requests elsewhere while this node was paused.
                Ok(Ok(_)) if gateway.as_ref().is_some_and(ResetWatch::is_reset) => return End::Moved,
                Ok(Ok(bytes)) => last_read_bytes = bytes,
                Ok(Err(error)) => return error.into(),
                Err(_) if input.is_empty() => return End::Idle,
                Err(_) => return End::HalfFrame,
            }
        }
    }

    /// Begins every request that is there whole, and says how many frames there were.
    async fn take_frames(&mut self, input: &mut BytesMut) -> Result<usize, FrameError> {
        let mut taken = 0;
        let mut unread = input.len();
        while let Some(frame) = decode(input)? {
            taken += 1;
            let frame_bytes = std::mem::replace(&mut unread, input.len()) - input.len();
            if frame.is_answer() {
                self.connection.answered(frame);
            } else if frame.code == DETACH && self.connection.0.is_relayed {
                self.is_detached = true;
            } else {
                self.begin(frame, frame_bytes).await;
            }
        }
        Ok(taken)
    }

    async fn begin(&mut self, request: Frame, frame_bytes: usize) {
        let is_send = produce::is_send(request.code) && matches!(self.connection.port(), Port::Broker(_));
        if !is_send || !produce::joins(&self.sends, &request) {
            self.begin_sends();
        }
        let turn = turn(request.code);
        let Some(room) = self.room(turn, frame_bytes).await else {
            let remark = format!(
                "this connection has reached its limit of {POLLS_MAX} long polls or {POLL_BYTES_MAX} bytes of \
                 long-poll requests; retry later"
            );
            let refusal = Refusal::new(response::SYSTEM_BUSY, remark);
            self.connection.answer(&request, refusal.into_answer(&request), Arrival::default()).await;
            return;
        };
        if is_send {
            self.sends.push(request);
            self.room_of_sends.push(room);
            return;
        }
        let (front, connection) = (self.front.clone(), self.connection.clone());
        let (done, after) = oneshot::channel();
        let before = match turn {
            Turn::InLine => self.line.replace(after),
            Turn::Beside | Turn::Poll => None,
        };
        self.under_way.spawn(async move {
            if let Some(before) = before {
                // An error says that it is done as well: the other end was dropped.
                let _ = before.await;
            }
            let answer = answer(&front, &connection, &request);
            let (answer, arrival) = match turn {
                Turn::Poll => tokio::select! {
                    answer = answer => answer,
                    () = connection.0.client_gone.cancelled() => return,
                },
                Turn::InLine | Turn::Beside => answer.await,
            };
            drop(done);
            connection.answer(&request, answer, arrival).await;
            drop(room);
        });
    }

    fn begin_sends(&mut self) {
        let Port::Broker(group) = self.connection.port() else { return };
        if self.sends.is_empty() {
            return;
        }
        let (front, group, connection) = (self.front.clone(), group.clone(), self.connection.clone());
        let (requests, room) = (take(&mut self.sends), take(&mut self.room_of_sends));
        // Boxed: a task is copied several times on its way to the runtime.
        self.under_way.spawn(Box::pin(async move {
            let answers = produce::send(&front, &group, &connection, &requests).await;
            for (request, answer) in requests.iter().zip(answers) {
                connection.answer(request, answer, Arrival::default()).await;
            }
            drop(room);
        }));
    }

    /// `None` if there are too many long polls; otherwise waits.
    async fn room(&self, turn: Turn, bytes: usize) -> Option<Room> {
        // About the longest frame at most, which is half of what there is.
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        if turn == Turn::Poll {
            let poll = Arc::clone(&self.polls).try_acquire_owned().ok()?;
            return Some([
                Some(poll),
                Some(Arc::clone(&self.poll_bytes).try_acquire_many_owned(bytes).ok()?),
            ]);
        }
        let request = Arc::clone(&self.requests).acquire_owned().await.ok();
        Some([request, Arc::clone(&self.bytes).acquire_many_owned(bytes).await.ok()])
    }
}

impl Connection {
    async fn answer(&self, request: &Frame, answer: Frame, arrival: Arrival) {
        if !request.is_one_way() || self.0.is_relayed {
            // A client that is gone gets none.
            let _ = self.0.outbox.send(Out::Frame(answer, arrival)).await;
        } else if answer.code != response::SUCCESS {
            let (peer, code, remark) = (self.0.peer, request.code, answer.remark.unwrap_or_default());
            tracing::debug!(%peer, code, remark, "rejected a one-way request; the client gets no response");
        }
    }
}

async fn answer(front: &Front, connection: &Connection, request: &Frame) -> (Frame, Arrival) {
    let connection = &match access::admit(front, connection, request).await {
        Ok(connection) => connection,
        Err(refusal) => return (refusal.into_answer(request), Arrival::default()),
    };
    let answered = match connection.port() {
        Port::Broker(group) if request.code == request::POP_MESSAGE => {
            match pop::pop(front, group, connection, request).await {
                Ok(popped) => return popped,
                Err(refusal) => Err(refusal),
            }
        }
        _ => within_budget(front, connection, request).await,
    };
    (answered.unwrap_or_else(|refusal| refusal.into_answer(request)), Arrival::default())
}

async fn within_budget(front: &Front, connection: &Connection, request: &Frame) -> Result<Frame, Refusal> {
    let (budget, until) = (&connection.0.budget, Instant::now() + ANSWER_TIME);
    // A query collects its response page by page, so it needs its room beforehand.
    let reserved = match request.code {
        request::QUERY_MESSAGE => Some(budget.reserve(FRAME_BYTES_MAX, until).await?),
        _ => None,
    };
    // Polls charge their responses themselves. Of the others only reads have long responses and may run again; the
    // response to a reset is long too, but a reset must not run twice.
    let is_charged_here = turn(request.code) == Turn::Beside
        && reserved.is_none()
        && request.code != request::INVOKE_BROKER_TO_RESET_OFFSET;
    let bytes = |answer: &Result<Frame, Refusal>| match answer {
        Ok(answer) if is_charged_here && answer.body.len() > UNCHARGED_BYTES_MAX => answer.body.len(),
        _ => 0,
    };
    let attempt = |_| async move {
        match connection.port() {
            Port::NameServer => name_server::answer(front, connection, request).await,
            Port::Broker(group) => broker::answer(front, group, connection, request).await,
        }
    };
    let (answer, charge) = budget.fit(until, bytes, attempt).await?;
    let mut answer = answer?;
    let charge = reserved.map_or(charge, |reserved| reserved.reduced_to(answer.body.len()));
    answer.body = charged(take(&mut answer.body), charge);
    Ok(answer)
}

/// The body keeps its charge until it is written.
pub(crate) fn charged(body: bytes::Bytes, charge: Charge) -> bytes::Bytes {
    if body.is_empty() { body } else { Arc::new(charge).attach(body) }
}

fn http_refusal() -> String {
    let text = "This port speaks RocketMQ's remoting protocol, which RocketMQ 4 clients and mqadmin use. \
                gRPC clients and /metrics have ports of their own.\n";
    format!(
        "HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-type: text/plain\r\n\
         content-length: {}\r\n\r\n{text}",
        text.len()
    )
}
