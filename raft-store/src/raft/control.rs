//! The control connection to a node, which all groups of a process share (ADR 0098).
//!
//! Heartbeats travel on one stream. Each is still made by its own group and answered by its own group, so a live node
//! never vouches for a stuck one. The groups' timers fire together, and their periodic heartbeats share a message.
//!
//! | Event | Consequence |
//! |---|---|
//! | a group is late for a tick | the others wait for it for [`LINGER`] |
//! | a heartbeat confirms a read | it is sent at once |
//! | the stream fails | its heartbeats fail, and the next heartbeat opens another |
//! | the peer rejects all heartbeats | the stream is opened again on a new connection, as `Rejections` describes |
//! | the peer's release lacks the stream | each heartbeat is a call, and the stream is tried again after [`STREAM_RETRY`] |

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::Stream;
use ledgermq_common::GroupId;
use ledgermq_peers::Rejections;
use ledgermq_proto::raft as proto;
use ledgermq_proto::raft::heartbeat_result::Outcome;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status};

use super::links::{Client, Link};
use super::wire;

/// The longest wait of a periodic heartbeat, or of its result, for those of other groups.
pub(super) const LINGER: Duration = Duration::from_millis(1);
const STREAM_RETRY: Duration = Duration::from_secs(10);

/// The control connections of a process. Give all its groups a clone of one value.
#[derive(Clone, Default)]
pub struct ControlLinks(Arc<Shared>);

#[derive(Default)]
struct Shared {
    first_tick: OnceLock<Instant>,
    by_address: Mutex<BTreeMap<String, Weak<Control>>>,
}

impl ControlLinks {
    pub(super) fn to(&self, address: &str, link: impl FnOnce() -> Link) -> Arc<Control> {
        let mut by_address = self.0.by_address.lock();
        if let Some(control) = by_address.get(address).and_then(Weak::upgrade) {
            return control;
        }
        let control = Arc::new(Control { link: link(), state: Mutex::default() });
        by_address.retain(|_, control| control.strong_count() > 0);
        by_address.insert(address.to_owned(), Arc::downgrade(&control));
        control
    }

    /// The next tick of a timer with this period, which is the same instant for all groups.
    pub(crate) fn next_tick(&self, period: Duration) -> Instant {
        let (first, now) = (*self.0.first_tick.get_or_init(Instant::now), Instant::now());
        let passed_ns = (now - first).as_nanos() % period.as_nanos().max(1);
        now + period.saturating_sub(Duration::from_nanos(u64::try_from(passed_ns).unwrap_or(u64::MAX)))
    }
}

pub(super) struct Heartbeat {
    pub(super) group: GroupId,
    pub(super) request: proto::AppendRequest,
    pub(super) majority_lost_for: Option<Duration>,
    pub(super) timeout: Duration,
    /// Of a periodic heartbeat: the time until the next.
    pub(super) period: Option<Duration>,
}

type Response = Result<proto::AppendResponse, Status>;

pub(crate) struct Control {
    link: Link,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    stream: Option<OpenStream>,
    last_id: u64,
    /// The peer did not know the stream.
    uses_calls_until: Option<Instant>,
}

struct OpenStream {
    outbound: mpsc::UnboundedSender<Queued>,
    pending: Arc<Mutex<Pending>>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Default)]
struct Pending {
    callers: BTreeMap<u64, oneshot::Sender<Response>>,
    has_ended: bool,
    rejections: Rejections,
}

struct Queued {
    group: GroupId,
    period: Option<Duration>,
    heartbeat: proto::GroupHeartbeat,
}

impl Control {
    pub(crate) fn client(&self) -> Client {
        self.link.client()
    }

    /// The caller enforces the timeout.
    pub(super) async fn heartbeat(&self, heartbeat: Heartbeat) -> Response {
        if let Some(response) = self.enqueue(&heartbeat) {
            match response
                .await
                .unwrap_or_else(|_| Err(Status::unavailable("the heartbeat stream was closed")))
            {
                Err(status) if status.code() == Code::Unimplemented => {
                    self.state.lock().uses_calls_until = Some(Instant::now() + STREAM_RETRY);
                }
                response => return response,
            }
        }
        let request = wire::heartbeat_call(heartbeat.request, heartbeat.majority_lost_for);
        self.client().heartbeat(request).await.map(tonic::Response::into_inner)
    }

    /// Returns `None` while the peer takes only calls.
    fn enqueue(&self, heartbeat: &Heartbeat) -> Option<oneshot::Receiver<Response>> {
        let mut state = self.state.lock();
        if state.uses_calls_until.is_some_and(|until| Instant::now() < until) {
            return None;
        }
        state.last_id += 1;
        let id = state.last_id;
        state.stream.take_if(|stream| stream.must_be_replaced(&self.link));
        let stream = state.stream.get_or_insert_with(|| OpenStream::open(self.link.clone()));
        let (caller, response) = oneshot::channel();
        let mut pending = stream.pending.lock();
        // If the stream has just ended, dropping the sender tells the caller.
        if !pending.has_ended {
            pending.callers.insert(id, caller);
        }
        let on_wire = proto::GroupHeartbeat {
            id,
            request: Some(heartbeat.request.clone()),
            majority_lost_ms: heartbeat.majority_lost_for.map_or(0, wire::millis),
            timeout_ms: wire::millis(heartbeat.timeout),
            is_periodic: heartbeat.period.is_some(),
        };
        // The end of the stream is reported through `pending`.
        let _ = stream.outbound.send(Queued {
            group: heartbeat.group,
            period: heartbeat.period,
            heartbeat: on_wire,
        });
        Some(response)
    }
}

impl OpenStream {
    fn open(link: Link) -> Self {
        let (outbound, queued) = mpsc::unbounded_channel();
        let pending = Arc::<Mutex<Pending>>::default();
        let shared = Arc::clone(&pending);
        let task = tokio::spawn(async move {
            let status = match exchange(&link, queued, &shared).await {
                Ok(()) => Status::unavailable("the peer closed the heartbeat stream"),
                Err(status) => status,
            };
            let mut pending = shared.lock();
            pending.has_ended = true;
            for caller in std::mem::take(&mut pending.callers).into_values() {
                let _ = caller.send(Err(status.clone()));
            }
        });
        Self { outbound, pending, _task: AbortOnDropHandle::new(task) }
    }

    fn must_be_replaced(&self, link: &Link) -> bool {
        let mut pending = self.pending.lock();
        while let Some(oldest) = pending.callers.first_entry().filter(|oldest| oldest.get().is_closed()) {
            oldest.remove();
        }
        let is_misdirected = pending.callers.is_empty() && pending.rejections.needs_new_connection();
        if is_misdirected {
            link.disconnect();
        }
        pending.has_ended || is_misdirected
    }
}

async fn exchange(
    link: &Link,
    queued: mpsc::UnboundedReceiver<Queued>,
    pending: &Mutex<Pending>,
) -> Result<(), Status> {
    let mut inbound = link.client().heartbeats(batches(queued)).await?.into_inner();
    while let Some(proto::HeartbeatResults { results }) = inbound.message().await? {
        let mut pending = pending.lock();
        let is_rejected =
            |result: &proto::HeartbeatResult| !matches!(result.outcome, Some(Outcome::Response(_)));
        pending.rejections.record(results.iter().all(is_rejected));
        for result in results {
            let response = match result.outcome {
                Some(Outcome::Response(response)) => Ok(response),
                Some(Outcome::Rejection(rejection)) => {
                    Err(Status::new(rejection.code.into(), rejection.message))
                }
                None => Err(wire::MalformedMessage { field: "outcome of a heartbeat" }.into()),
            };
            if let Some(caller) = pending.callers.remove(&result.id) {
                let _ = caller.send(response);
            }
        }
    }
    Ok(())
}

/// Periodic heartbeats wait for those of the groups that sent one at the last ticks.
fn batches(queued: mpsc::UnboundedReceiver<Queued>) -> impl Stream<Item = proto::HeartbeatBatch> + Send {
    let expected_until = BTreeMap::<GroupId, Instant>::new();
    futures_util::stream::unfold((queued, expected_until), |(mut queued, mut expected_until)| async move {
        let mut next = Some(queued.recv().await?);
        let now = Instant::now();
        expected_until.retain(|_, until| now < *until);
        let (mut missing, mut heartbeats) = (expected_until.clone(), Vec::new());
        while let Some(Queued { group, period, heartbeat }) = next {
            heartbeats.push(heartbeat);
            missing.remove(&group);
            match period {
                Some(period) => drop(expected_until.insert(group, now + 2 * period)),
                None => missing.clear(),
            }
            next = queued.try_recv().ok();
            if next.is_none() && !missing.is_empty() {
                next = timeout_at(now + LINGER, queued.recv()).await.ok().flatten();
            }
        }
        Some((proto::HeartbeatBatch { heartbeats }, (queued, expected_until)))
    })
}
