//! The first step of an orderly stop: the node leaves the routes and forwards until its RocketMQ 4 clients have moved.
//!
//! | The drain ends | Why |
//! |---|---|
//! | when no client is connected | nobody has to move |
//! | `failover.drain_ms` after it began, also if an operator began it | every client has refreshed its routes; an idle connection stays open much longer |
//! | when no other node has served for [`DEAD_AFTER`] | the whole cluster stops |
//! | at once for direct clients, if routes name all nodes by one address | a route refresh moves nobody |

use std::time::Duration;

use ledgermq_edge::Edge;
use ledgermq_edge::routing::drain::{Attachment, Successor};
use ledgermq_edge::routing::liveness::DEAD_AFTER;
use tokio::time::{Instant, sleep};

use super::Node;

const LOG_TARGET: &str = "ledgermq_broker::process::drain";

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The connections that are open, and the longest that the drain still waits for them.
pub fn progress(node: &Node) -> (usize, Duration) {
    let drain = node.drain();
    let connections = drain.connections(Attachment::Direct) + drain.connections(Attachment::Relayed);
    let limit = Duration::from_millis(node.config().failover.drain_ms);
    let remaining = drain.elapsed().filter(|_| connections > 0).map(|elapsed| limit.saturating_sub(elapsed));
    (connections, remaining.unwrap_or_default())
}

pub(crate) async fn until_clients_moved(node: &Node, edge: &Edge) {
    node.drain().begin();
    let (connections, remaining) = progress(node);
    if remaining.is_zero() {
        return;
    }
    tracing::info!(
        target: LOG_TARGET,
        connections,
        at_most_s = remaining.as_secs(),
        "draining RocketMQ 4 clients; a second signal stops the node at once"
    );
    let mut successor_seen = Instant::now();
    while !progress(node).1.is_zero() {
        match edge.router().successor(node.id()).await {
            Successor::None if successor_seen.elapsed() >= DEAD_AFTER => {
                tracing::warn!(
                    target: LOG_TARGET,
                    "no other node can serve the RocketMQ 4 clients of this node; ending the drain"
                );
                return;
            }
            Successor::None => {}
            Successor::AtSameAddress if node.drain().connections(Attachment::Relayed) == 0 => return,
            Successor::AtSameAddress | Successor::AtOtherAddress => successor_seen = Instant::now(),
        }
        sleep(POLL_INTERVAL).await;
        // An operator cannot cancel the drain of a node that stops.
        node.drain().begin();
    }
}
