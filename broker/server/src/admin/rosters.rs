//! How every node hears the identities and members of the groups, also of groups that it does not carry.
//!
//! Only a leader or a sole voter takes a roster from its state: a replica that is learning the log passes through rosters of
//! the past, and after a restore through those of another cluster. All others hear of it from a node that has.
//!
//! | A node exchanges rosters with all others | |
//! |---|---|
//! | at its start, and when it has heard something new | at once |
//! | while one of its replicas is closed, has no vote, or no leader that it knows | at every look |
//! | otherwise, in case it was cut off at the time | every [`LOOKS_PER_EXCHANGE`] looks, if it knows a roster or a zone, or a group stands by or is hosted elsewhere |

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::GroupId;
use ledgermq_edge::request::topology::home_of;
use ledgermq_edge::routing::forward::channel::open_channel;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::forward::KnownGroups;
use ledgermq_proto::forward::map_gossip_client::MapGossipClient;
use ledgermq_proto::forward::map_gossip_server::{MapGossip, MapGossipServer};
use ledgermq_proto::raft::GroupIdentity;
use ledgermq_state::RosterNode;
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status};

use crate::execution::HostedGroup;
use crate::node::peers::{NODE_ANSWER_TIMEOUT, others};
use crate::node::{ClusterMap, MapKeeper, Node, Report};

const LOOK_EVERY: Duration = Duration::from_secs(1);
const LOOKS_PER_EXCHANGE: u64 = 5;

pub struct Gossip(Arc<Node>);

/// For the peer port.
pub fn service(node: Arc<Node>) -> MapGossipServer<Gossip> {
    MapGossipServer::new(Gossip(node))
}

#[tonic::async_trait]
impl MapGossip for Gossip {
    async fn exchange(&self, request: Request<KnownGroups>) -> Result<Response<KnownGroups>, Status> {
        note_replicas(&self.0);
        take_directory(&self.0);
        self.0.maps().merge(request.into_inner(), Report::Unsolicited);
        Ok(Response::new(self.0.maps().report()))
    }
}

fn note_replicas(node: &Node) {
    node.hosted_groups().for_each(|hosted| node.maps().note_replica(hosted.id(), hosted.group().identity()));
}

/// From the home group, if this node leads it.
pub fn take_directory(node: &Node) {
    let map = node.map();
    let home = home_of(&map.view).filter(|_| !map.lacks_home()).map(|home| home.id);
    let led = node.hosted_groups().find(|hosted| Some(hosted.id()) == home && hosted.leads());
    led.iter().for_each(|home| node.maps().learn_directory(crate::execution::group_list(home.state())));
    node.maps().set_leads_home(led.is_some());
}

/// Whether the state has the roster that made this replica the only voter. It then need not wait for the members
/// that were removed, even if the file `rosters` is lost.
fn has_shrunk_to_itself(hosted: &HostedGroup) -> bool {
    let status = hosted.group().status();
    status.members == [hosted.group().node()]
        && status.is_voter
        && status.applied >= status.members_at
        && !hosted.holds_requests()
}

/// For as long as the node runs.
pub async fn keep_current(node: Arc<Node>) {
    let mut changes = node.maps().changes();
    let (mut told, mut saved) = (None, 0);
    for look in 0u64.. {
        note_replicas(&node);
        take_directory(&node);
        node.hosted_groups()
            .filter(|hosted| hosted.leads() || has_shrunk_to_itself(hosted))
            .for_each(|hosted| take_from_state(&node, &hosted));
        let version = *changes.borrow_and_update();
        let map = node.map();
        for hosted in node.hosted_groups() {
            let mut members = map.raft_members(hosted.id());
            let status = hosted.group().status();
            if !status.is_voter || (status.voters.len() == 1 && !status.is_leader) {
                members.extend(node.maps().remembered(hosted.id()));
            }
            hosted.group().set_members(members);
        }
        if saved != version {
            let maps = Arc::clone(node.maps());
            let save = move || {
                if maps.needs_copy()
                    && let Err(error) = maps.save_copy()
                {
                    tracing::warn!(%error, "failed to copy the rosters; add all members to groups.members in the configuration");
                }
                maps.save()
            };
            match tokio::task::spawn_blocking(save).await {
                Ok(Ok(())) => saved = version,
                failed => tracing::debug!(?failed, "failed to save the rosters; will retry"),
            }
        }
        let may_change = !map.known.rosters.is_empty()
            || map.known.removed().next().is_some()
            || map.nodes.iter().any(|entry| !entry.zone.is_empty())
            || map.groups.iter().any(|group| group.standby || !group.members.contains(&node.id().get()));
        if told.replace(version) != Some(version)
            || node.maps().is_unconfirmed()
            || node.hosted_groups().any(|hosted| is_left_out(&hosted, &map))
            || !node.closed_groups().is_empty()
            || (may_change && look.is_multiple_of(LOOKS_PER_EXCHANGE))
        {
            exchange(&node).await;
        }
        // Either is a reason for the next look.
        drop(timeout(LOOK_EVERY, changes.changed()).await);
    }
}

/// Of a group that this node leads.
pub fn take_from_state(node: &Node, hosted: &HostedGroup) {
    node.maps().set_unconfirmed(false);
    node.maps().learn_directory(crate::execution::group_list(hosted.state()));
    let Some(roster) = hosted.state().roster() else { return };
    let told = |RosterNode { id, peer, client, remoting }| wire::NodeAddresses { id, peer, client, remoting };
    let roster = wire::Roster {
        group_id: hosted.id().get(),
        group: hosted.name().to_string(),
        version: roster.version,
        nodes: roster.nodes.into_iter().map(told).collect(),
    };
    node.maps().note_replica(hosted.id(), hosted.group().identity());
    node.maps().learn_own(roster);
}

/// Fails if this node would bootstrap the group again after losing its disk, once the group has `members`.
/// `record` saves the copy of the rosters, or checks that it could.
pub async fn prevent_second_bootstrap(
    node: &Node,
    group: GroupId,
    members: &[u64],
    record: fn(&MapKeeper) -> std::io::Result<()>,
) -> Result<(), String> {
    let Some(configured) = node.maps().could_bootstrap_again(group, members) else { return Ok(()) };
    let maps = Arc::clone(node.maps());
    let saved = tokio::task::spawn_blocking(move || record(&maps)).await.map_err(std::io::Error::other);
    saved.and_then(|saved| saved).map_err(|error| {
        format!(
            "node {} has groups.members = {configured:?} and would start a second group if it lost its disk, \
             because it cannot record the other members beside its configuration ({error}); list {members:?} in \
             its [[nodes]] and groups.members or set cluster.auto_bootstrap = false, and restart it",
            node.id()
        )
    })
}

/// With all nodes that answer in time.
pub async fn exchange(node: &Node) {
    note_replicas(node);
    let remembered =
        node.config().hosted_groups().flat_map(|group| node.maps().remembered(GroupId(group.id)));
    let mut peers: BTreeSet<String> = remembered.map(|member| member.peer_addr).chain(others(node)).collect();
    if !node.closed_groups().is_empty() {
        // A restored group has the configured members, which the old rosters may have removed.
        let configured = node.config().nodes.iter().filter(|entry| entry.id != node.id().get());
        peers.extend(configured.map(|entry| entry.peer.clone()));
    }
    let calls = peers.iter().map(|peer| timeout(NODE_ANSWER_TIMEOUT, exchange_with(node, peer)));
    let responses: Vec<KnownGroups> = join_all(calls).await.into_iter().flatten().flatten().collect();
    for response in &responses {
        let map = node.map();
        let mut confirmed = BTreeSet::new();
        for other in &responses {
            let agrees = |group: &&u32| {
                !GroupIdentity::are_different(
                    other.identities.get(group).copied(),
                    map.known.identity(**group),
                )
            };
            confirmed.extend(other.hosted.iter().filter(agrees));
        }
        node.maps().merge(response.clone(), Report::Response { confirmed: &confirmed });
    }
    node.maps().note_all_asked();
}

async fn exchange_with(node: &Node, peer: &str) -> Option<KnownGroups> {
    let channel = open_channel(node.peer_tls().clone(), peer).await.ok()?;
    match MapGossipClient::new(channel.clone()).exchange(node.maps().report()).await {
        Err(status) if status.code() == Code::Unimplemented => {
            let response =
                AdminClient::new(channel).exchange_rosters(node.maps().report_for_older_release()).await;
            let wire::Rosters { cluster, rosters } = response.ok()?.into_inner();
            Some(KnownGroups { cluster, rosters, ..KnownGroups::default() })
        }
        response => response.ok().map(Response::into_inner),
    }
}

fn is_left_out(hosted: &HostedGroup, map: &ClusterMap) -> bool {
    let status = hosted.group().status();
    !status.is_voter
        || status.leader.is_none_or(|leader| !map.is_member(hosted.id(), leader))
        || hosted.group().leader_silence() > LOOK_EVERY
}
