//! Which brokers enforce a change of users or roles. A revocation is done only when all of them do.
//!
//! Nameservers are not asked: the leaders authorize again whatever a nameserver forwards.

use std::time::Duration;

use futures_util::future::join;
use ledgermq_edge::request::answer_by;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::access_propagation::Unconfirmed;
use tokio::time::{Instant, timeout_at};

use crate::node::PeerReply;
use crate::{Cluster, Result};

/// How long a node waits for a change that it lacks. It is shorter than the timeout of calls between nodes.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(1);
/// A change returns once the nodes enforce it, or after this time.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn show(
    cluster: &Cluster,
    request: wire::ShowAccessPropagationRequest,
) -> Result<wire::AccessPropagation> {
    let (node, guard) = (cluster.node()?, cluster.edge().guard());
    let own = async {
        let reason = if !guard.is_on() {
            "its access.mode is disabled"
        } else if guard.has_heard(request.changed, Instant::now() + ARRIVAL_TIMEOUT).await {
            return None;
        } else {
            "it has not heard from the home group"
        };
        Some(Unconfirmed { node: node.id(), reason: reason.to_owned() })
    };
    if request.only_by_this_node {
        return Ok(wire::AccessPropagation { unconfirmed: Vec::from_iter(own.await) });
    }
    if !guard.is_on() {
        return Ok(wire::AccessPropagation::default());
    }
    let (own, peers) = join(own, node.peer_access(request.changed)).await;
    let mut unconfirmed = Vec::from_iter(own);
    for (node, reply) in peers {
        let because = |reason: &str| vec![Unconfirmed { node, reason: reason.to_owned() }];
        unconfirmed.extend(match reply {
            PeerReply::Responded(of_peer) => of_peer.unconfirmed,
            PeerReply::OlderRelease => because("its release cannot tell"),
            PeerReply::Unreachable => because("it does not respond"),
        });
    }
    unconfirmed.sort_by_key(|of| of.node);
    Ok(wire::AccessPropagation { unconfirmed })
}

/// Waits for this node. Unless the change `only_creates`, it also waits for the others, and logs those that lack it.
pub(crate) async fn await_propagation(
    cluster: &Cluster,
    changed: wire::ChangeUserResponse,
    only_creates: bool,
) -> wire::ChangeUserResponse {
    let guard = cluster.edge().guard();
    if !guard.is_on() {
        return changed;
    }
    let deadline = answer_by(cluster.context()).min(Instant::now() + PROPAGATION_TIMEOUT);
    let request = wire::ShowAccessPropagationRequest { changed: changed.changed, only_by_this_node: false };
    if !only_creates && let Ok(Ok(shown)) = timeout_at(deadline, show(cluster, request)).await {
        for Unconfirmed { node, reason } in shown.unconfirmed {
            tracing::warn!(node, reason, "a node has not confirmed a change of users or roles");
        }
    }
    guard.has_heard(changed.changed, deadline).await;
    changed
}
