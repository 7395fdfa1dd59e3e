//! Balances the leaders of the broker groups over the nodes, without a coordinator (ADR 0084).
//!
//! A healthy node *offers* itself to the leaders of its groups, and a leader transfers one that prefers the
//! zone of that node, or any if it has at least two groups more. Each of the two takes part in one move at a time, so the counts that [`decision`] compares are current.
//! [`damping`] has the waits, and the transfers of operators.

mod damping;
mod decision;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ledgermq_common::{GroupId, NodeId, Term};
use ledgermq_monitoring::{Exposition, metrics};
use ledgermq_proto::forward::leader_balancer_client::LeaderBalancerClient;
use ledgermq_proto::forward::leader_balancer_server::{LeaderBalancer, LeaderBalancerServer};
use ledgermq_proto::forward::{LeaderOffer, LeaderOfferResponse, LeaderPin, LeaderPinResponse};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use self::damping::Damping;
use self::decision::Seen;
use super::peers::channel_to;
use crate::config::BalancerSection;
use crate::execution::HostedGroup;
use crate::node::Node;

const LOG_TARGET: &str = "ledgermq_broker::admin::balancer";

const ROUNDS_PER_SETTLE: u32 = 6;
const TURN_TIMEOUT: Duration = Duration::from_secs(1);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const CATCH_UP_POLL: Duration = Duration::from_millis(10);
/// A new leader serves only when it has applied its log.
const UNAPPLIED_ENTRIES_MAX: u64 = 1_000;
/// In units of `storage.log_room_min_bytes`. A leader with less than two gives its place away.
const ROOM_MIN: u64 = 4;

pub struct Balancer {
    damping: Mutex<Damping>,
    /// Held while this node offers itself or transfers a group.
    turn: tokio::sync::Mutex<()>,
    moved: AtomicU64,
    failed: AtomicU64,
}

impl Balancer {
    pub fn new(config: &BalancerSection) -> Self {
        let (turn, moved, failed) = Default::default();
        Self { damping: Mutex::new(Damping::new(config)), turn, moved, failed }
    }
}

pub fn expose(node: &Node, out: &mut Exposition) {
    let Balancer { damping, moved, failed, .. } = node.balancer();
    let mut family = out.family(metrics::ledgermq_balancer_transfers_total);
    family.sample(&["moved"], moved.load(Ordering::Relaxed));
    family.sample(&["failed"], failed.load(Ordering::Relaxed));
    let is_eligible = node.config().balancer.enabled && damping.lock().may_take();
    out.value(metrics::ledgermq_balancer_eligible, u8::from(is_eligible));
    let mut family = out.family(metrics::ledgermq_balancer_pinned);
    for hosted in node.hosted_groups() {
        let is_pinned = damping.lock().is_pinned(hosted.id().get(), term_of(&hosted));
        family.sample(&[hosted.name().as_str()], u8::from(is_pinned));
    }
}

/// Offers this node for as long as it runs.
pub async fn run(node: Arc<Node>) {
    let (config, balancer) = (&node.config().balancer, node.balancer());
    if !config.enabled {
        return;
    }
    loop {
        // The jitter keeps nodes that started together from always meeting in each other's turn.
        let interval = Duration::from_millis(config.settle_ms) / ROUNDS_PER_SETTLE;
        sleep(interval.mul_f64(rand::random_range(0.8..1.2))).await;
        let _turn = balancer.turn.lock().await;
        // The survey comes first, so that the damping knows of every lost leadership that lowers its counts.
        let groups = survey(&node);
        let led = node.hosted_groups().filter(|hosted| hosted.group().status().is_leader);
        let led = led.map(|hosted| (hosted.id().get(), term_of(&hosted))).collect();
        let is_healthy = is_healthy(&node);
        balancer.damping.lock().observe(&led, is_healthy);
        if !balancer.damping.lock().may_take() {
            continue;
        }
        for (leader, offer) in decision::offers(node.id().get(), &groups) {
            let call = async { connect(&node, leader).await?.offer(offer).await };
            match timeout(CALL_TIMEOUT, call).await.map(|it| it.map(|response| response.into_inner().group)) {
                Ok(Ok(None)) => {}
                Ok(Ok(Some(group))) => {
                    balancer.damping.lock().expect(group);
                    break;
                }
                failed => {
                    tracing::debug!(
                        target: LOG_TARGET, leader, ?failed,
                        "failed to offer this node as a leader; will retry"
                    )
                }
            }
        }
    }
}

fn is_healthy(node: &Node) -> bool {
    !node.is_stopping()
        && !node.drain().is_draining()
        && !node.has_wrong_clock()
        && node.hosted_groups().all(|hosted| {
            hosted.group().status().room_bytes >= hosted.log_room_min_bytes().saturating_mul(ROOM_MIN)
        })
}

fn survey(node: &Node) -> Vec<Seen> {
    let map = node.map();
    let groups = map.groups.iter().filter(|entry| !entry.standby);
    let mut groups = Vec::from_iter(groups.map(|entry| Seen {
        id: entry.id,
        members: entry.members.iter().map(|member| (*member, map.leader_rank(entry, *member))).collect(),
        leader: None,
        may_move: false,
    }));
    for hosted in node.hosted_groups() {
        let Some(seen) = groups.iter_mut().find(|seen| seen.id == hosted.id().get()) else { continue };
        let (group, status) = (hosted.group(), hosted.group().status());
        seen.leader = status.leader.map(|leader| leader.get());
        seen.may_move = if status.is_leader {
            // A new leader would start the snapshot of a learner again.
            let is_steady = !status.is_changing_voters && status.members.len() == status.voters.len();
            is_steady
                && !hosted.holds_requests()
                && node.balancer().damping.lock().may_give(seen.id, status.term)
        } else {
            let [applied, committed] =
                [status.applied, status.leader_committed].map(|it| it.map_or(0, |index| index.get()));
            status.is_voter
                && committed.saturating_sub(applied) <= UNAPPLIED_ENTRIES_MAX
                && !node.stalls().stalled().any(|(stalled, ..)| stalled == *hosted.name())
                && !node.incomplete_groups().contains_key(hosted.name())
                && group.history_problem().is_none()
        };
    }
    groups
}

fn term_of(hosted: &HostedGroup) -> Term {
    hosted.group().leadership().borrow().term
}

async fn connect(node: &Node, id: u64) -> Result<LeaderBalancerClient<Channel>, Status> {
    let (map, unreachable) = (node.map(), || Status::unavailable(format!("node {id} is unreachable")));
    let channel = channel_to(node, &map.node(id).ok_or_else(unreachable)?.peer).await;
    channel.map(LeaderBalancerClient::new).ok_or_else(unreachable)
}

/// Records that an operator has moved the group from this node to `leader`, or confirmed this node.
pub fn respect_transfer(node: &Arc<Node>, hosted: &HostedGroup, leader: u64) {
    let (node, group, term) = (Arc::clone(node), hosted.id().get(), term_of(hosted));
    if leader == node.id().get() {
        node.balancer().damping.lock().pin(group, term);
        return;
    }
    node.balancer().damping.lock().relieve(group);
    // The response does not wait, because a new leader keeps its group for `settle_ms` in any case.
    tokio::spawn(async move {
        let call = async { connect(&node, leader).await?.pin(LeaderPin { group, term: term.get() }).await };
        match timeout(TRANSFER_TIMEOUT, call).await {
            Ok(Ok(_)) => {}
            Ok(Err(status)) if status.code() == Code::Unimplemented => {}
            failed => tracing::warn!(
                target: LOG_TARGET,
                group,
                leader,
                ?failed,
                "failed to pin the new leader, so the balancer may move it; repeat the transfer"
            ),
        }
    });
}

pub struct Service(Arc<Node>);

/// For the peer port.
pub fn service(node: Arc<Node>) -> LeaderBalancerServer<Service> {
    LeaderBalancerServer::new(Service(node))
}

#[tonic::async_trait]
impl LeaderBalancer for Service {
    async fn offer(&self, request: Request<LeaderOffer>) -> Result<Response<LeaderOfferResponse>, Status> {
        Ok(Response::new(LeaderOfferResponse { group: give(&self.0, request.get_ref()).await }))
    }

    async fn pin(&self, request: Request<LeaderPin>) -> Result<Response<LeaderPinResponse>, Status> {
        let LeaderPin { group, term } = request.into_inner();
        if !self.0.map().is_member(GroupId(group), self.0.id()) {
            return Err(Status::not_found(format!("node {} is no member of group {group}", self.0.id())));
        }
        self.0.balancer().damping.lock().pin(group, Term(term));
        Ok(Response::new(LeaderPinResponse {}))
    }
}

/// Returns the group whose transfer was started. A disabled balancer observes no leadership, and so gives none.
async fn give(node: &Node, offer: &LeaderOffer) -> Option<u32> {
    let (balancer, to) = (node.balancer(), NodeId(offer.node));
    let choose = || decision::accept(node.id().get(), &survey(node), offer).filter(|_| !node.is_stopping());
    // The caller holds its own turn. Two nodes may each want a group of the other, so the wait is limited.
    choose()?;
    let _turn = timeout(TURN_TIMEOUT, balancer.turn.lock()).await.ok()?;
    let group = choose()?;
    let hosted = node.hosted_groups().find(|hosted| hosted.id().get() == group)?;
    // Sends pause during a transfer until the follower has the whole log.
    let lag_max = Duration::from_millis(node.config().raft.election_timeout_min_ms).min(TRANSFER_TIMEOUT);
    timeout(lag_max, caught_up(&hosted, to)).await.ok().filter(|()| choose() == Some(group))?;
    balancer.damping.lock().release(group);
    match hosted.transfer_to(to, TRANSFER_TIMEOUT).await {
        Ok(()) => {
            balancer.moved.fetch_add(1, Ordering::Relaxed);
            tracing::info!(
                target: LOG_TARGET, group = %hosted.name(), %to,
                "transferred leadership to balance the leaders"
            );
        }
        Err(error) => {
            balancer.failed.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(
                target: LOG_TARGET, group = %hosted.name(), %to, %error,
                "failed to transfer leadership to balance the leaders"
            );
        }
    }
    Some(group)
}

/// Resolves when the follower has all entries that the leader had at the call.
async fn caught_up(hosted: &HostedGroup, follower: NodeId) {
    let last = hosted.group().status().last;
    while !hosted.group().status().peers.iter().any(|peer| peer.node == follower && peer.matched >= last) {
        sleep(CATCH_UP_POLL).await;
    }
}
