//! What the requests of one connection share.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use ledgermq_edge::Edge;
use ledgermq_edge::policy::response_budget::ResponseBudget;
use ledgermq_edge::request::{CallContext, Refused};
use ledgermq_edge::sessions::{Channel, Event, Sink};
use ledgermq_listener::ClientConnectInfo;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::Problem;

/// From the first byte of an HTTP/1.1 request to the end of its headers.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than the 60 s for which most load balancers reuse an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// A finished response waits this long for room in the budget.
const BUDGET_WAIT: Duration = Duration::from_secs(1);
/// A proxy's connection carries many clients. The most recent ones are listed as sessions.
const SESSIONS_MAX: usize = 16;

pub(crate) struct Connection {
    pub info: ClientConnectInfo,
    pub budget: ResponseBudget,
    /// HTTP/1.1 cannot reuse a connection whose current request has an unread body.
    pub has_unread_body: AtomicBool,
    activity: Mutex<Activity>,
    sessions: Mutex<VecDeque<(String, Channel)>>,
}

struct Activity {
    in_flight: usize,
    idle_since: Instant,
    head_since: Option<Instant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Timeout {
    Head,
    Idle,
}

/// A request, until its response has been passed on.
pub(crate) struct InFlight(Arc<Connection>);

/// The connection carries no events; its channel only makes the client visible to administrators.
struct NoEvents;

impl Sink for NoEvents {
    fn push(&self, _: Event<'_>) -> bool {
        false
    }
}

impl Connection {
    pub fn new(info: ClientConnectInfo, budget: ResponseBudget) -> Arc<Self> {
        let activity = Mutex::new(Activity { in_flight: 0, idle_since: Instant::now(), head_since: None });
        Arc::new(Self { info, budget, has_unread_body: false.into(), activity, sessions: Mutex::default() })
    }

    /// Keeps the client's session open for as long as this connection is.
    pub fn touch_session(&self, edge: &Edge, context: &CallContext) {
        let mut sessions = self.sessions.lock();
        if sessions.iter().any(|(client_id, _)| *client_id == context.client_id) {
            return edge.sessions().touch(context);
        }
        sessions.truncate(SESSIONS_MAX - 1);
        sessions.push_front((context.client_id.clone(), edge.clients().open_channel(context, NoEvents)));
    }

    /// Counts the bytes against the response budget until they are written.
    pub async fn charge(&self, bytes: impl Into<Bytes>) -> Result<Bytes, Problem> {
        let bytes = bytes.into();
        let charge = self.budget.reserve(bytes.len(), Instant::now() + BUDGET_WAIT).await;
        Ok(Arc::new(charge.map_err(Refused::from)?).attach(bytes))
    }

    pub fn note_read(&self) {
        let mut activity = self.activity.lock();
        if activity.in_flight == 0 {
            activity.head_since.get_or_insert_with(Instant::now);
        }
    }

    pub fn begin_request(self: &Arc<Self>) -> InFlight {
        let mut activity = self.activity.lock();
        activity.in_flight += 1;
        activity.head_since = None;
        InFlight(Arc::clone(self))
    }

    pub async fn timed_out(&self) -> Timeout {
        loop {
            let now = Instant::now();
            let (deadline, timeout) = match *self.activity.lock() {
                Activity { in_flight: 0, head_since: Some(since), .. } => {
                    (since + HEAD_TIMEOUT, Timeout::Head)
                }
                Activity { in_flight: 0, idle_since, .. } => (idle_since + IDLE_TIMEOUT, Timeout::Idle),
                Activity { .. } => (now + IDLE_TIMEOUT, Timeout::Idle),
            };
            if deadline <= now {
                return timeout;
            }
            // A head that begins during the sleep is due after it.
            sleep_until(deadline.min(now + HEAD_TIMEOUT)).await;
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut activity = self.0.activity.lock();
        activity.in_flight -= 1;
        activity.idle_since = Instant::now();
    }
}
