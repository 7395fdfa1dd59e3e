//! The administration of another node, for what only that one knows.

use std::time::Duration;

use ledgermq_edge::routing::forward::channel::open_cluster_channel;
use ledgermq_grpc::admin::node_status_request;
use ledgermq_proto::admin::NodeStatusResponse;
use ledgermq_proto::admin::admin_client::AdminClient;
use tonic::transport::Channel;

use crate::node::Node;

/// A node that takes longer counts as unreachable, where all are asked.
pub const NODE_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Connects to whichever node listens at the address `peer`. A node of another cluster rejects the calls.
pub async fn channel_to(node: &Node, peer: &str) -> Option<Channel> {
    open_cluster_channel(node.peer_tls().clone(), peer, Some(node.cluster_identity())).await.ok()
}

pub async fn admin_at(node: &Node, peer: &str) -> Option<AdminClient<Channel>> {
    channel_to(node, peer).await.map(AdminClient::new)
}

/// Connects to the node `id` of this cluster. `None` if nobody responds at `peer`, or another node does.
pub async fn admin_of(node: &Node, id: u64, peer: &str) -> Option<AdminClient<Channel>> {
    let mut admin = admin_at(node, peer).await?;
    let status = admin.node_status(node_status_request()).await.ok()?;
    is_from(node, id, status.get_ref()).then_some(admin)
}

/// Whether `status` is that of the node `id` of this cluster. Older releases do not name their cluster.
pub fn is_from(node: &Node, id: u64, status: &NodeStatusResponse) -> bool {
    status.node == id && (status.cluster.is_empty() || status.cluster == node.cluster())
}

/// The peer addresses of all other nodes.
pub fn others(node: &Node) -> Vec<String> {
    let map = node.map();
    map.nodes.iter().filter(|entry| entry.id != node.id().get()).map(|entry| entry.peer.clone()).collect()
}
