//! The receiving end of a heartbeat stream (`control`). The heartbeats of a batch are handled concurrently, so a group
//! that is stuck delays no other.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, Stream, StreamExt};
use ledgermq_proto::raft as proto;
use ledgermq_proto::raft::heartbeat_result::{Outcome, Rejection};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Status, Streaming};

use super::PeerServer;
use crate::raft::control::LINGER;
use crate::raft::wire::MalformedMessage;

/// Unanswered heartbeats of one stream. A group with a stalled disk holds 50 with the default timings.
const RUNNING_MAX: usize = 65_536;

struct Exchange {
    server: PeerServer,
    inbound: Streaming<proto::HeartbeatBatch>,
    /// Each yields its result, and whether that may wait for others.
    running: FuturesUnordered<BoxFuture<'static, (proto::HeartbeatResult, bool)>>,
}

pub(super) fn results(
    server: PeerServer,
    inbound: Streaming<proto::HeartbeatBatch>,
) -> impl Stream<Item = Result<proto::HeartbeatResults, Status>> + Send {
    let exchange = Exchange { server, inbound, running: FuturesUnordered::new() };
    futures_util::stream::try_unfold(exchange, |mut exchange| async move {
        Ok(exchange.next_results().await?.map(|results| (proto::HeartbeatResults { results }, exchange)))
    })
}

impl Exchange {
    /// Returns `None` when the leader has closed the stream.
    async fn next_results(&mut self) -> Result<Option<Vec<proto::HeartbeatResult>>, Status> {
        let (mut results, mut due) = (Vec::new(), None);
        loop {
            tokio::select! {
                biased;
                Some((result, may_wait)) = self.running.next() => {
                    results.push(result);
                    if !may_wait || self.running.is_empty() {
                        return Ok(Some(results));
                    }
                    due.get_or_insert_with(|| Instant::now() + LINGER);
                }
                () = async { sleep_until(due.unwrap_or_else(Instant::now)).await }, if due.is_some() => {
                    return Ok(Some(results));
                }
                batch = self.inbound.message() => {
                    let Some(batch) = batch? else { return Ok(None) };
                    if self.running.len() + batch.heartbeats.len() > RUNNING_MAX {
                        return Err(Status::resource_exhausted(format!("more than {RUNNING_MAX} unanswered heartbeats")));
                    }
                    let handled = batch.heartbeats.into_iter().map(|one| handle(self.server.clone(), one).boxed());
                    self.running.extend(handled);
                }
            }
        }
    }
}

async fn handle(server: PeerServer, heartbeat: proto::GroupHeartbeat) -> (proto::HeartbeatResult, bool) {
    let proto::GroupHeartbeat { id, request, majority_lost_ms, timeout_ms, is_periodic } = heartbeat;
    let response = timeout(Duration::from_millis(timeout_ms.into()), async {
        let request = request.ok_or(MalformedMessage { field: "request of a heartbeat" })?;
        server.handle_heartbeat(request, Duration::from_millis(majority_lost_ms.into())).await
    });
    let timed_out =
        |_| Err(Status::deadline_exceeded(format!("the group did not respond within {timeout_ms} ms")));
    let outcome = match response.await.unwrap_or_else(timed_out) {
        Ok(response) => Outcome::Response(response),
        Err(status) => {
            Outcome::Rejection(Rejection { code: status.code().into(), message: status.message().into() })
        }
    };
    (proto::HeartbeatResult { id, outcome: Some(outcome) }, is_periodic)
}
