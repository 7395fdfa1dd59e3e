//! The task of one accepted connection.
//!
//! It is a state machine that waits in one place. Whatever takes time is a *job*: a boxed future whose result changes
//! the state. Acknowledgements and pings are therefore handled while a publish is held through an election, and an
//! idle connection has none of the memory of those calls.
//!
//! | File | Contents |
//! |---|---|
//! | `requests` | PUBLISH, PUBREL, SUBSCRIBE and UNSUBSCRIBE, executed in the order of arrival |
//! | `deliveries` | sending a message, its acknowledgements, and sending it again after a reconnect |
//! | `denials` | messages that the client may not receive |
//! | `streams`, `retained`, `shares` | the three sources of messages |
//!
//! | End | The requests that were read | Will |
//! |---|---|---|
//! | DISCONNECT | are executed | dropped if the reason code is 0 |
//! | the socket ends, a protocol error, a timeout, a takeover, the node stops | are executed | published |
//! | a request fails in a way that the client cannot be told | are dropped, unacknowledged | published |

mod deliveries;
mod denials;
mod requests;
mod retained;
mod shares;
mod streams;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{BoxFuture, join};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use ledgermq_common::devices::{Bindings, Subscription};
use ledgermq_edge::mqtt::{Connected, DeviceError, Disconnect, Link};
use ledgermq_edge::sessions::{Channel, Event, Sink};
use ledgermq_mqtt::{Notice, Packet, Property, Reason, Version};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::Front;
use crate::handshake::Terms;
use crate::limits::{CLOSE_WITHIN, PACKET_WITHIN, RESPONSE_BYTES_MAX, WRITE_STALL_MAX};
use crate::resume::Backlog;
use crate::translate::Problem;
use crate::transport::{Io, Transport};
use crate::window::Window;

/// How often a persistent session reports cursors that moved without a delivery.
const CURSOR_REFRESH: Duration = Duration::from_secs(60);
/// When the node stops, its connections close at this distance on average, so that they do not all reconnect at once.
const CLOSE_SPACING: Duration = Duration::from_micros(100);
const CLOSE_SPREAD_MAX: Duration = Duration::from_secs(2);

/// The second half of a job, which runs with the state of the connection.
type Completion = Box<dyn FnOnce(&mut Connection) + Send>;

pub struct Connection {
    front: Arc<Front>,
    transport: Transport,
    terms: Terms,
    link: Arc<Link>,
    jobs: FuturesUnordered<BoxFuture<'static, Completion>>,
    /// The hub has a message for this connection.
    wake: Arc<Notify>,
    /// [Sorted](crate::filters).
    subscriptions: Vec<Subscription>,
    window: Window,
    requests: requests::Requests,
    deliveries: deliveries::Deliveries,
    denials: denials::Denials,
    streams: streams::Streams,
    retained: retained::Retained,
    shares: shares::Shares,
    /// When the client was last heard, or was not listened to.
    heard_at: Instant,
    refresh_at: Instant,
    end: Option<End>,
    /// CONNACK reports a gap, and may not have arrived. The progress stays before the gap until the client is heard.
    is_gap_untold: bool,
    /// Lists the connection among the clients of this node.
    _channel: Channel,
}

/// MQTT has no packet for any event of the session registry.
struct NoEvents;

impl Sink for NoEvents {
    fn push(&self, _: Event<'_>) -> bool {
        false
    }
}

#[derive(Debug)]
pub enum End {
    Lost,
    ByClient { publishes_will: bool, expiry_s: Option<u32> },
    ByServer(Problem),
}

impl Connection {
    pub fn new(
        front: &Arc<Front>,
        transport: Transport,
        terms: Terms,
        connected: Connected,
        backlog: &Backlog,
    ) -> Box<Self> {
        let Connected { link, state, .. } = connected;
        let retained = retained::Retained::resumed(&state.subscriptions, &state.progress.scan);
        let now = Instant::now();
        let mut connection = Box::new(Self {
            _channel: front.devices.clients().open_channel(link.context(), NoEvents),
            front: Arc::clone(front),
            window: Window::new(terms.window, state.progress.in_flight),
            transport,
            terms,
            link: Arc::new(link),
            jobs: FuturesUnordered::new(),
            wake: Arc::default(),
            subscriptions: state.subscriptions,
            requests: requests::Requests::default(),
            deliveries: deliveries::Deliveries::default(),
            denials: denials::Denials::default(),
            streams: streams::Streams::new(state.progress.skipped),
            retained,
            shares: shares::Shares::default(),
            heard_at: now,
            refresh_at: now + CURSOR_REFRESH,
            end: None,
            is_gap_untold: backlog.has_gap,
        });
        connection.watch_for_close();
        // Before the streams are read, so that no change is missed.
        let mut bindings = front.devices.bindings();
        bindings.mark_unchanged();
        connection.watch_bindings(bindings);
        connection.resume_streams(&state.progress.cursors, &backlog.ends);
        connection
    }

    /// Serves the connection until it has ended and its requests are executed.
    pub async fn run(&mut self) -> End {
        let mut timer = pin!(sleep_until(self.refresh_at));
        loop {
            self.read_packets();
            self.start_request();
            // Starting a request makes room. The packets that waited for it must be handled before the socket is read,
            // or its end would overtake them.
            self.read_packets();
            let has_more = self.end.is_none() && self.deliver();
            self.save_progress();
            self.acknowledge_shares();
            if let Some(end) = self.end.take_if(|_| self.requests.is_idle() && self.shares.is_settled()) {
                return end;
            }
            let (is_open, reads, deadline) = (self.end.is_none(), self.reads(), self.next_deadline());
            if deadline < timer.deadline() || timer.is_elapsed() {
                timer.as_mut().reset(deadline);
            }
            let mut is_heard = !reads;
            tokio::select! {
                io = self.transport.io(reads) => is_heard |= self.handle_io(io),
                Some(complete) = self.jobs.next() => complete(self),
                () = self.wake.notified() => {}
                () = &mut timer, if is_open => self.check_timers(reads),
                () = tokio::task::yield_now(), if has_more => {}
            }
            if is_heard {
                self.heard_at = Instant::now();
            }
            // Jobs that complete at once must not keep the thread from other connections and from timers.
            tokio::task::coop::consume_budget().await;
        }
    }

    pub async fn close(mut self: Box<Self>, end: End) {
        self.jobs.clear();
        let progress = (self.is_persistent() && !self.is_gap_untold).then(|| self.progress());
        let (reason, publishes_will, expiry_s) = match &end {
            End::Lost => (None, true, None),
            &End::ByClient { publishes_will, expiry_s } => {
                let reason = if publishes_will { Reason::DISCONNECT_WITH_WILL } else { Reason::SUCCESS };
                (Some(reason), publishes_will, expiry_s)
            }
            End::ByServer(problem) => {
                tracing::debug!(client_id = ?self.terms.client_id, ?problem, "closing an MQTT connection");
                if self.transport.version == Version::V5 {
                    let (reason, properties) = (problem.reason, vec![problem.reason_string()]);
                    self.respond(Packet::Disconnect(Notice { reason, properties }));
                }
                (Some(problem.reason), true, None)
            }
        };
        self.front.counters.count_disconnect(reason);
        let disconnect = self.link.disconnect(Disconnect { publishes_will, expiry_s, progress });
        if let (Err(error), _) = join(disconnect, timeout(CLOSE_WITHIN, self.transport.flush())).await {
            tracing::debug!(client_id = ?self.terms.client_id, %error, "failed to record the end of a connection");
        }
        self.transport.close().await;
    }

    /// Runs `job` beside the connection, and then `complete` with its result.
    fn spawn<T: Send + 'static>(
        &mut self,
        job: impl Future<Output = T> + Send + 'static,
        complete: impl FnOnce(&mut Self, T) + Send + 'static,
    ) {
        let completion =
            |result| Box::new(move |connection: &mut Self| complete(connection, result)) as Completion;
        self.jobs.push(job.map(completion).boxed());
    }

    fn is_persistent(&self) -> bool {
        self.terms.expiry_s > 0
    }

    /// The first reason counts.
    fn fail(&mut self, problem: impl Into<Problem>) {
        self.end.get_or_insert_with(|| End::ByServer(problem.into()));
    }

    /// Sends a packet other than PUBLISH, without its Reason String if that is too large for the client.
    fn respond(&mut self, mut packet: Packet) {
        if packet.encoded_len(self.transport.version) > self.terms.packet_bytes_max {
            match &mut packet {
                Packet::PubAck(ack) | Packet::PubRec(ack) => ack.properties.clear(),
                Packet::SubAck(ack) => ack.properties.clear(),
                Packet::Disconnect(notice) => notice.properties.clear(),
                _ => {}
            }
        }
        self.transport.send(&packet);
    }

    fn reads(&self) -> bool {
        self.end.is_none() && self.requests.has_room() && self.transport.response_bytes() < RESPONSE_BYTES_MAX
    }

    /// Returns whether bytes have arrived.
    fn handle_io(&mut self, io: Io) -> bool {
        if matches!(io, Io::Ended) {
            self.end.get_or_insert(End::Lost);
        }
        matches!(io, Io::Read)
    }

    fn read_packets(&mut self) {
        while self.reads() {
            let handled = match self.transport.packet(self.front.config.packet_bytes_max as usize) {
                Ok(Some(packet)) => self.handle(packet),
                Ok(None) => break,
                Err(error) => Err(error.into()),
            };
            handled.unwrap_or_else(|problem| self.fail(problem));
        }
        if let Err(exhausted) = self.transport.charge(self.requests.bytes(), true) {
            self.fail(Problem::new(Reason::SERVER_BUSY, exhausted.to_string()));
        }
    }

    fn handle(&mut self, packet: Packet) -> Result<(), Problem> {
        self.deliveries.is_unreported |= std::mem::take(&mut self.is_gap_untold);
        self.link.count_unauthenticated();
        // The node's search for expired tokens comes up to a second later.
        let has_expired = self.link.context().asker.as_ref().is_some_and(|asker| asker.has_expired());
        if has_expired && !self.front.devices.router().guard().lets_everybody_in() {
            return Err(Problem::new(Reason::NOT_AUTHORIZED, "the token has expired"));
        }
        match packet {
            Packet::Publish(publish) => self.requests.publish(publish)?,
            Packet::PubRel(ack) => self.requests.release(ack.packet_id),
            Packet::Subscribe(subscribe) => self.requests.subscribe(subscribe)?,
            Packet::Unsubscribe(unsubscribe) => self.requests.unsubscribe(unsubscribe),
            Packet::PubAck(ack) => self.on_puback(&ack)?,
            Packet::PubRec(ack) => self.on_pubrec(&ack)?,
            Packet::PubComp(ack) => self.on_pubcomp(&ack)?,
            Packet::PingReq => self.respond(Packet::PingResp),
            Packet::Disconnect(notice) => self.on_disconnect(&notice)?,
            Packet::Connect(_) => return Err(Problem::protocol("the client sent a second CONNECT")),
            Packet::Auth(_) => return Err(Problem::protocol("AUTH needs an authentication method")),
            Packet::ConnAck(_) | Packet::SubAck(_) | Packet::UnsubAck(_) | Packet::PingResp => {
                return Err(Problem::protocol("the client sent a packet that only a server may send"));
            }
        }
        Ok(())
    }

    fn on_disconnect(&mut self, notice: &Notice) -> Result<(), Problem> {
        let expiry_s = notice.properties.iter().find_map(|property| match property {
            Property::SessionExpiry(seconds) => {
                Some((self.front.config.session_expiry_max_s)().min(*seconds))
            }
            _ => None,
        });
        if !self.is_persistent() && expiry_s.is_some_and(|seconds| seconds > 0) {
            return Err(Problem::protocol("DISCONNECT cannot raise a Session Expiry Interval of 0"));
        }
        self.end = Some(End::ByClient { publishes_will: notice.reason != Reason::SUCCESS, expiry_s });
        Ok(())
    }

    /// Handles the packets that have already arrived. They may include acknowledgements, or a DISCONNECT.
    fn read_arrived(&mut self) {
        if let Some(io) = self.reads().then(|| self.transport.io(true).now_or_never()).flatten()
            && self.handle_io(io)
        {
            self.heard_at = Instant::now();
            self.read_packets();
        }
    }

    fn watch_for_close(&mut self) {
        let (link, front) = (Arc::clone(&self.link), Arc::clone(&self.front));
        let closed = async move {
            let leaving = async {
                front.leaving.cancelled().await;
                let open =
                    u32::try_from(front.counters.connections.load(Ordering::Relaxed)).unwrap_or(u32::MAX);
                sleep((CLOSE_SPACING * open).min(CLOSE_SPREAD_MAX).mul_f64(rand::random())).await;
            };
            tokio::select! {
                reason = link.closed() => Problem::from(DeviceError::Closed(reason)),
                () = leaving => Problem::new(Reason::SERVER_SHUTTING_DOWN, "this node stops; connect to another one"),
            }
        };
        self.spawn(closed, |connection, problem| {
            connection.read_arrived();
            connection.fail(problem);
        });
    }

    fn watch_bindings(&mut self, mut bindings: watch::Receiver<Arc<Bindings>>) {
        let changed = async move { bindings.changed().await.is_ok().then_some(bindings) };
        self.spawn(changed, |connection, bindings| {
            if let Some(bindings) = bindings {
                connection.update_streams();
                connection.watch_bindings(bindings);
            }
        });
    }

    /// The times at which the client has been silent, slow to send, and slow to read for too long.
    fn timeouts(&self, reads: bool) -> [Option<Instant>; 3] {
        let keep_alive = Duration::from_millis(u64::from(self.terms.keep_alive_s) * 1_500);
        [
            (reads && !keep_alive.is_zero()).then(|| self.heard_at + keep_alive),
            self.transport.incomplete_since.filter(|_| reads).map(|since| since + PACKET_WITHIN),
            self.transport.unwritten_since.map(|since| since + WRITE_STALL_MAX),
        ]
    }

    fn next_deadline(&self) -> Instant {
        let pages =
            [self.streams.oldest_page_expires(), self.retained.page_expires(), self.shares.release_at()];
        self.timeouts(self.reads()).into_iter().chain(pages).flatten().fold(self.refresh_at, Instant::min)
    }

    fn check_timers(&mut self, reads: bool) {
        // A process that was paused must not blame its clients.
        self.read_arrived();
        let now = Instant::now();
        let [silent, incomplete, unread] = self.timeouts(reads).map(|at| at.is_some_and(|at| at <= now));
        if silent {
            self.fail(Problem::new(Reason::KEEP_ALIVE_TIMEOUT, "no packet within 1.5 times the keep alive"));
        } else if incomplete {
            let text = format!("a packet was not complete after {} s", PACKET_WITHIN.as_secs());
            self.fail(Problem::new(Reason::UNSPECIFIED_ERROR, text));
        } else if unread {
            let text = format!("the client has not read for {} s", WRITE_STALL_MAX.as_secs());
            self.fail(Problem::new(Reason::QUOTA_EXCEEDED, text));
        }
        self.streams.drop_expired_pages(now);
        self.retained.drop_expired_page(now);
        self.release_unsent(now);
        if now >= self.refresh_at {
            self.refresh_at = now + CURSOR_REFRESH;
            self.deliveries.refreshes_cursors = true;
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(id) = self.streams.subscriber {
            self.front.hub.lock().leave(id);
        }
    }
}
