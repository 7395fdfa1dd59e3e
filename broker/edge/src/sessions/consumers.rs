//! Reporting to the leaders that a consumer is alive, has terminated, or is lost (ADR 0031).
//!
//! A consumer that is killed keeps its leases, and in a FIFO consumer group it blocks the other members. Its
//! connections close with it. If it does not reconnect to this node in time, the leaders get a [`ClientLost`], and
//! release its leases unless it has reached them through another node.
//!
//! | When its last connection closed, the client | Time to reconnect |
//! |---|---|
//! | had a long poll open, which SDKs retry within a second | 5 s |
//! | had none; its next request is a heartbeat, every 10 s | 15 s |
//!
//! A node that is stopping reports no consumer as lost.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::ConsumerGroupName;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::{Clients, Sessions};
use crate::request::{CallContext, ClientHeartbeat, ClientLost, ClientTermination, GroupRequest};

const RECONNECT_GRACE_POLLING: Duration = Duration::from_secs(5);
const RECONNECT_GRACE_IDLE: Duration = Duration::from_secs(15);
/// A poll that was dropped at most this long before its connection closed was dropped by that close.
const POLL_DROP_WINDOW: Duration = Duration::from_secs(1);
/// For the report of a lost client, including elections.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// Consumer groups of one session. In further groups, a lost client keeps its leases until they expire.
pub(super) const GROUPS_MAX: usize = 4_096;

/// Limits the heartbeats that are being forwarded. A further one is dropped: the next follows within seconds, and a
/// client expires only after two minutes.
static HEARTBEATS_IN_FLIGHT: Semaphore = Semaphore::const_new(4_096);

/// The part of a session that exists while its client may hold leases.
#[derive(Default)]
pub(super) struct Consumer {
    pub groups: BTreeSet<ConsumerGroupName>,
    pub connections: BTreeSet<SocketAddr>,
    terminated: CancellationToken,
    poll_dropped_at: Option<Instant>,
    /// Set while there is no connection.
    disconnected_at: Option<Instant>,
}

/// A long poll in flight. Dropping it before [`Self::complete`] records that it was cut off.
pub(crate) struct OpenPoll<'a> {
    sessions: &'a Sessions,
    client_id: &'a str,
    terminated: Option<CancellationToken>,
    is_complete: bool,
}

impl Clients {
    /// Forwards a consumer's heartbeat in the background, so that its response does not wait for an election.
    pub fn consumer_heartbeat(&self, context: &CallContext, consumer_group: ConsumerGroupName) {
        self.track_consumer(context, &consumer_group);
        if let Ok(permit) = HEARTBEATS_IN_FLIGHT.try_acquire() {
            let (clients, context) = (self.clone(), context.clone());
            tokio::spawn(async move {
                let heartbeat = GroupRequest::ClientHeartbeat(ClientHeartbeat { consumer_group });
                clients.notify_leaders(&context, &heartbeat).await;
                drop(permit);
            });
        }
    }

    /// Ends the client's long polls and releases its leases. A failure is not returned, because the client cannot act
    /// on it and the leases expire anyway.
    pub async fn terminate_client(&self, context: &CallContext, consumer_group: Option<ConsumerGroupName>) {
        self.sessions.terminate(&context.client_id);
        if consumer_group.is_some() {
            let termination = GroupRequest::ClientTermination(ClientTermination { consumer_group });
            self.notify_leaders(context, &termination).await;
        }
    }

    /// Records that the client consumes in the group, and watches the connection of this request.
    pub fn track_consumer(&self, context: &CallContext, consumer_group: &ConsumerGroupName) {
        let (Some(connection), Some(peer)) = (&context.connection, context.peer) else { return };
        if !self.sessions.connect(context, peer, consumer_group) {
            return;
        }
        let (clients, client_id, closed) = (self.clone(), context.client_id.clone(), connection.ends());
        tokio::spawn(self.router.stopping().clone().run_until_cancelled_owned(async move {
            closed.await;
            for lost in clients.sessions.disconnect(&client_id, peer).await {
                let context =
                    CallContext { client_id: client_id.clone(), ..CallContext::internal(REPORT_TIMEOUT) };
                clients.notify_leaders(&context, &GroupRequest::ClientLost(lost)).await;
            }
        }));
    }

    /// Sends the request to the leader of every broker group, and only logs failures.
    pub(crate) async fn notify_leaders(&self, context: &CallContext, request: &GroupRequest) {
        let Ok(cluster) = self.router.cluster(context).await else { return };
        let calls = cluster.groups.keys().map(|group| self.router.call(group, context, request));
        for failed in join_all(calls).await.into_iter().filter_map(Result::err) {
            debug!(client = context.client_id, %failed, "failed to report a client's state to a broker group");
        }
    }
}

impl Sessions {
    pub(crate) fn open_poll<'a>(&'a self, client_id: &'a str) -> OpenPoll<'a> {
        let terminated = self.with_consumer(client_id, |consumer| consumer.terminated.clone());
        OpenPoll { sessions: self, client_id, terminated, is_complete: false }
    }

    /// Returns whether the connection is new. Every receive calls this, so a known connection allocates nothing.
    pub(super) fn connect(&self, context: &CallContext, peer: SocketAddr, group: &ConsumerGroupName) -> bool {
        let mut table = self.table.lock();
        let session = match table.sessions.get_mut(context.client_id.as_str()) {
            Some(session) => Some(session),
            None => table.try_open(context),
        };
        let Some(session) = session else { return false };
        session.touched_at = Instant::now();
        let consumer = session.consumer.get_or_insert_default();
        if consumer.groups.len() < GROUPS_MAX && !consumer.groups.contains(group) {
            consumer.groups.insert(group.clone());
        }
        consumer.disconnected_at = None;
        consumer.connections.insert(peer)
    }

    /// Removes a closed connection. If it was the last one, waits for the client to reconnect, and returns a report for
    /// each of its consumer groups if it does not.
    pub(super) async fn disconnect(
        &self,
        client_id: &str,
        peer: SocketAddr,
    ) -> impl Iterator<Item = ClientLost> {
        let disconnected_at = self.with_consumer(client_id, |consumer| {
            consumer.connections.remove(&peer);
            consumer.disconnected_at = consumer.connections.is_empty().then(Instant::now);
            consumer.disconnected_at
        });
        let mut lost = None;
        if let Some(since) = disconnected_at.flatten() {
            sleep_until(since + RECONNECT_GRACE_POLLING).await;
            let dropped_at = self.with_consumer(client_id, |consumer| consumer.poll_dropped_at).flatten();
            if dropped_at.is_none_or(|at| at + POLL_DROP_WINDOW < since) {
                sleep_until(since + RECONNECT_GRACE_IDLE).await;
            }
            let consumer = self.take_consumer(client_id, |consumer| consumer.disconnected_at == Some(since));
            lost = consumer.map(|consumer| (consumer.groups, since));
        }
        // Lazy, so that each report has the silence at the time it is sent.
        lost.into_iter().flat_map(|(groups, since)| {
            groups
                .into_iter()
                .map(move |consumer_group| ClientLost { consumer_group, silent: since.elapsed() })
        })
    }

    pub(super) fn terminate(&self, client_id: &str) {
        if let Some(consumer) = self.take_consumer(client_id, |_| true) {
            consumer.terminated.cancel();
        }
    }

    fn with_consumer<R>(&self, client_id: &str, with: impl FnOnce(&mut Consumer) -> R) -> Option<R> {
        self.table.lock().sessions.get_mut(client_id)?.consumer.as_mut().map(with)
    }

    fn take_consumer(&self, client_id: &str, is_due: impl FnOnce(&mut Consumer) -> bool) -> Option<Consumer> {
        let mut table = self.table.lock();
        let consumer = table.sessions.get_mut(client_id)?.consumer.take_if(is_due);
        table.remove_if_closed(client_id);
        consumer
    }
}

impl OpenPoll<'_> {
    /// Returns when the client terminates.
    pub(crate) async fn terminated(&self) {
        match &self.terminated {
            Some(terminated) => terminated.cancelled().await,
            None => std::future::pending().await,
        }
    }

    pub(crate) fn complete(mut self) {
        self.is_complete = true;
    }
}

impl Drop for OpenPoll<'_> {
    fn drop(&mut self) {
        if !self.is_complete {
            let now = Some(Instant::now());
            self.sessions.with_consumer(self.client_id, |consumer| consumer.poll_dropped_at = now);
        }
    }
}
