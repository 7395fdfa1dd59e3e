//! The state of the cluster, put together from what each node says of itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use ledgermq_admin::{Error, Result};
use ledgermq_common::{FeatureLevel, GroupId, LogIndex};
use ledgermq_edge::routing::forward::channel::open_channel;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::cluster_status_response::{Group, Node as NodeRow};
use ledgermq_proto::admin::node_status_response::HostedGroup as GroupRow;
use ledgermq_proto::admin::replica::Disk;
use ledgermq_proto::admin::{
    ClusterStatusResponse, NodeAddresses, NodeStatusResponse, PeerTls as PeerTlsRow, Replica,
};
use ledgermq_state::StateDigest;
use tonic::transport::Channel;

use crate::config::NodeEntry;
use crate::execution::HostedGroup;
use crate::node::Node;
use crate::node::peers::{NODE_ANSWER_TIMEOUT, channel_to, is_from};

pub fn node(node: &Node) -> NodeStatusResponse {
    let mut groups: Vec<GroupRow> = node
        .hosted_groups()
        .map(|hosted| {
            let status = hosted.group().status();
            GroupRow {
                id: hosted.id().get(),
                name: hosted.name().to_string(),
                replica: Some(Replica {
                    node: node.id().get(),
                    reachable: true,
                    term: status.term.get(),
                    leader: status.leader.map_or(0, |leader| leader.get()),
                    last_index: index(status.last),
                    flushed_index: index(status.flushed),
                    committed_index: index(status.committed),
                    applied_index: index(status.applied),
                    is_voter: status.is_voter,
                    replica: status.replica.to_string(),
                    voters: status.voters.iter().map(|node| node.get()).collect(),
                    members_index: index(status.members_at),
                    feature_level: hosted.state().feature_level().get(),
                    knows_feature_level: FeatureLevel::NEWEST.get(),
                    segment_bytes: hosted.group().segment_bytes(),
                    disk: status.disk.map(|disk| Disk {
                        size_bytes: disk.total_bytes,
                        free_bytes: disk.free_bytes,
                        log_room_bytes: status.room_bytes,
                        log_room_min_bytes: hosted.log_room_min_bytes(),
                    }),
                    ..Replica::default()
                }),
            }
        })
        .collect();
    let config = node.config();
    // A hosted group that is not open has a row without a replica.
    for entry in config.hosted_groups() {
        if groups.iter().all(|open| open.id != entry.id) {
            groups.push(GroupRow { id: entry.id, name: entry.name.clone(), replica: None });
        }
    }
    let own = config.nodes.iter().find(|entry| entry.id == config.node.id).cloned();
    NodeStatusResponse {
        node: node.id().get(),
        groups,
        peer_tls: Some(peer_tls(node)),
        cluster: config.cluster.name.clone(),
        addresses: own.map(|NodeEntry { id, peer, client, remoting, .. }| NodeAddresses {
            id,
            peer,
            client,
            remoting,
        }),
        nameservers: config.nameservers.clone(),
    }
}

fn peer_tls(node: &Node) -> PeerTlsRow {
    let standing = node.peer_tls().standing();
    PeerTlsRow {
        mode: standing.mode.name().to_owned(),
        plaintext_connections: standing.plaintext_connections,
        tls_connections: standing.tls_connections,
        certificate_expires_ms: standing.expires.map_or(0, |at| at.get()),
    }
}

pub async fn of_node(node: &Arc<Node>, with_digests: bool) -> Result<NodeStatusResponse> {
    if with_digests { node_with_digests(node).await } else { Ok(self::node(node)) }
}

/// Likewise, with a digest of each group's state.
async fn node_with_digests(node: &Arc<Node>) -> Result<NodeStatusResponse> {
    let mut status = self::node(node);
    for hosted in node.hosted_groups() {
        let of_group = Arc::clone(&hosted);
        let made = tokio::task::spawn_blocking(move || digest_at_rest(&of_group));
        let made = made.await.map_err(|error| Error::internal(error.to_string()))?;
        let id = hosted.id().get();
        let group = status.groups.iter_mut().find(|group| group.id == id);
        if let (Some(replica), Some((at, digest))) = (group.and_then(|group| group.replica.as_mut()), made) {
            replica.state_digest = digest.to_string();
            replica.digest_index = at.get();
        }
    }
    Ok(status)
}

/// `None` if something was applied meanwhile: that is in some of its parts only.
fn digest_at_rest(hosted: &HostedGroup) -> Option<(LogIndex, StateDigest)> {
    let at = || (hosted.group().status().applied, hosted.state().last_command());
    let before = at();
    let (applied, command) = (before.0?, before.1?);
    let digest = hosted.state().state_digest();
    // The state is ahead of what is told of it for a moment.
    (command.index <= applied && at() == before).then_some((applied, digest))
}

pub async fn cluster(node: &Arc<Node>) -> ClusterStatusResponse {
    let map = node.map();
    let answers = answers_of(node, map.nodes.iter()).await;
    let nodes = map
        .nodes
        .iter()
        .map(|entry| {
            let answer = answers.get(&entry.id).and_then(Option::as_ref);
            NodeRow {
                id: entry.id,
                client_address: entry.client.clone(),
                peer_address: entry.peer.clone(),
                reachable: answer.is_some(),
                peer_tls: answer.and_then(|answer| answer.peer_tls.clone()),
            }
        })
        .collect();
    let groups = map
        .groups
        .iter()
        .filter(|entry| map.known.removed().all(|removed| removed.id != entry.id))
        .map(|entry| {
            let replicas =
                entry.members.iter().map(|member| replica_of(*member, entry.id, &answers)).collect();
            Group { standby: entry.standby, ..group(entry.id, entry.name.clone(), replicas) }
        })
        .collect();
    ClusterStatusResponse { cluster: node.cluster().to_owned(), nodes, groups }
}

/// What each member of a group says of its replica.
pub async fn members(node: &Arc<Node>, group: GroupId) -> Vec<Replica> {
    let map = node.map();
    let members: Vec<&NodeEntry> = map.nodes_of(group).collect();
    let answers = answers_of(node, members.into_iter()).await;
    answers.keys().map(|member| replica_of(*member, group.get(), &answers)).collect()
}

pub async fn answers_of(
    node: &Arc<Node>,
    entries: impl Iterator<Item = &NodeEntry>,
) -> BTreeMap<u64, Option<NodeStatusResponse>> {
    let answers = join_all(entries.map(|entry| async {
        let answer = if entry.id == node.id().get() {
            Some(self::node(node))
        } else {
            ask_through(channel_to(node, &entry.peer)).await
        };
        (entry.id, answer.filter(|status| is_from(node, entry.id, status)))
    }));
    answers.await.into_iter().collect()
}

/// Asks a node of any cluster, which may be about to join. `None` if nobody responds there in time.
pub async fn ask(node: &Node, peer: &str) -> Option<NodeStatusResponse> {
    ask_through(async { open_channel(node.peer_tls().clone(), peer).await.ok() }).await
}

async fn ask_through(channel: impl Future<Output = Option<Channel>>) -> Option<NodeStatusResponse> {
    let request = ledgermq_grpc::admin::node_status_request();
    let asked = async { AdminClient::new(channel.await?).node_status(request).await.ok() };
    Some(tokio::time::timeout(NODE_ANSWER_TIMEOUT, asked).await.ok()??.into_inner())
}

fn replica_of(member: u64, group: u32, answers: &BTreeMap<u64, Option<NodeStatusResponse>>) -> Replica {
    answers
        .get(&member)
        .and_then(Option::as_ref)
        .and_then(|answer| answer.groups.iter().find(|hosted| hosted.id == group))
        .and_then(|hosted| hosted.replica.clone())
        .unwrap_or(Replica { node: member, ..Replica::default() })
}

/// The newest term decides who leads; how far the others lag is counted from that leader's log.
fn group(id: u32, name: String, mut replicas: Vec<Replica>) -> Group {
    let term = replicas.iter().map(|replica| replica.term).max().unwrap_or(0);
    let leader = replicas
        .iter()
        .filter(|replica| replica.reachable && replica.term == term)
        .map(|replica| replica.leader)
        .find(|leader| *leader != 0)
        .unwrap_or(0);
    let leads = |replica: &&Replica| replica.reachable && replica.node == leader;
    if let Some((last, voters)) = replicas.iter().find(leads).map(|r| (r.last_index, r.voters.clone())) {
        for replica in replicas.iter_mut().filter(|replica| replica.reachable) {
            replica.lag_entries = last.saturating_sub(replica.flushed_index);
            // One that was taken out is the last to hear of it.
            replica.is_voter &= voters.contains(&replica.node);
        }
    }
    let feature_level = replicas.iter().map(|replica| replica.feature_level).max().unwrap_or(0);
    let known = replicas.iter().map(|replica| replica.reachable.then_some(replica.knows_feature_level));
    // Nothing is less than a number.
    let members_know_level = known.min().flatten();
    Group { id, name, term, leader, replicas, feature_level, members_know_level, standby: false }
}

fn index(index: Option<LogIndex>) -> u64 {
    index.map_or(0, |index| index.get())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_is_the_one_named_in_the_newest_term_by_a_node_that_answers() {
        let replica = |node, term, leader, last_index, flushed_index| Replica {
            node,
            reachable: true,
            term,
            leader,
            last_index,
            flushed_index,
            ..Replica::default()
        };
        let silent = Replica { node: 3, ..Replica::default() };
        let group =
            group(1, "g".to_owned(), vec![replica(1, 4, 1, 50, 50), replica(2, 5, 2, 90, 90), silent]);
        assert_eq!((group.term, group.leader), (5, 2));
        let lags: Vec<u64> = group.replicas.iter().map(|replica| replica.lag_entries).collect();
        assert_eq!(lags, [40, 0, 0]);
    }

    #[test]
    fn a_replica_that_was_taken_out_is_no_voter_whatever_it_says() {
        let replica = |node, voters: &[u64]| Replica {
            node,
            reachable: true,
            term: 1,
            leader: 1,
            is_voter: true,
            voters: voters.to_vec(),
            ..Replica::default()
        };
        let replicas = vec![replica(1, &[1, 2]), replica(2, &[1, 2]), replica(3, &[1, 2, 3])];
        let voters: Vec<bool> =
            group(1, "g".to_owned(), replicas).replicas.iter().map(|replica| replica.is_voter).collect();
        assert_eq!(voters, [true, true, false]);
    }
}
