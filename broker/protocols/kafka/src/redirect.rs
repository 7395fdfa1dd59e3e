//! Moves a client from a node that forwards to the leader.
//!
//! Forwarding hides a new leader from the client until its next Metadata request, five minutes by default, and sends
//! every byte over the network once more. So a connection whose requests have been forwarded for [`FORWARD_FOR`] gets
//! NOT_LEADER_OR_FOLLOWER, but only for requests that the client retries safely: fetches and idempotent batches.
//!
//! The batches of KafkaJS are never redirected. It retries a send to several brokers by broker, not by partition. So it
//! omits a partition that has moved to a broker which has responded, and repeats under new sequence numbers what
//! another broker has not yet acknowledged.
//!
//! The error lasts for [`REDIRECT_FOR`], so that it covers all requests that the client has in flight, and then pauses,
//! so that a client which cannot move still makes progress.

use std::collections::BTreeMap;
use std::time::Duration;

use ledgermq_common::GroupName;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::Call;

const FORWARD_FOR: Duration = Duration::from_secs(5);
const REDIRECT_FOR: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_secs(30);

/// The broker groups for which one connection is forwarded.
#[derive(Default)]
pub(crate) struct Redirects(Mutex<BTreeMap<GroupName, Forwarded>>);

struct Forwarded {
    check_at: Instant,
    redirect_until: Instant,
}

/// Whether the client is to be sent to the leader of this broker group.
pub(crate) async fn is_due(call: &Call, group: &GroupName) -> bool {
    let (redirects, own) = (&call.connection.redirects.0, call.front.shared.node);
    let Some(leader) = call.edge().router().leaders().get(group).leader else { return false };
    if leader == own {
        redirects.lock().remove(group);
        return false;
    }
    {
        let (mut redirects, now) = (redirects.lock(), Instant::now());
        let forwarded = redirects.entry(group.clone()).or_insert_with(|| {
            let patience =
                if call.edge().router().drain().is_draining() { Duration::ZERO } else { FORWARD_FOR };
            Forwarded { check_at: now + patience, redirect_until: now }
        });
        if now < forwarded.check_at {
            return now < forwarded.redirect_until;
        }
        forwarded.check_at = now + PAUSE;
    }
    let Some(survey) = Box::pin(call.front.shared.directory.survey()).await else { return false };
    let (Some(here), Some(there)) = (survey.nodes.get(&own), survey.nodes.get(&leader)) else { return false };
    // Behind a load balancer, all nodes have the same address.
    let can_move = there.is_responsive && !there.address.is_empty() && there.address != here.address;
    if let Some(forwarded) = redirects.lock().get_mut(group).filter(|_| can_move) {
        forwarded.redirect_until = Instant::now() + REDIRECT_FOR;
    }
    can_move
}
