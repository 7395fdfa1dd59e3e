//! Asks other nodes about their replicas, with calls that change nothing.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::{GroupId, NodeId};
use ledgermq_edge::routing::forward::channel::open_channel;
use ledgermq_peers::{Connect as _, PeerTls};
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::{NodeStatusRequest, NodeStatusResponse, Replica};
use ledgermq_proto::raft::raft_peer_client::RaftPeerClient;
use ledgermq_raft_store::{EntryId, offline};
use tokio::time::timeout;

const CONNECT_WITHIN: Duration = Duration::from_secs(3);
const RESPOND_WITHIN: Duration = Duration::from_secs(5);

#[derive(Debug, Clone)]
pub(crate) enum Probed {
    /// Nothing listens at the address, or a different node does.
    Down,
    /// A process listens, but does not report on the group; with the reason.
    Unknown(String),
    Replica(Box<Replica>),
}

/// `nodes` are peer addresses by node id.
pub(crate) async fn probe(
    tls: &Arc<PeerTls>,
    cluster: &str,
    group: GroupId,
    nodes: &BTreeMap<NodeId, String>,
) -> BTreeMap<NodeId, Probed> {
    let one = async |(node, address): (&NodeId, &String)| {
        let probed = match status(tls, address).await {
            Ok(None) => Probed::Down,
            Err(why) => Probed::Unknown(why),
            // Older releases do not report the cluster.
            Ok(Some(it)) if it.node != node.get() || !["", cluster].contains(&it.cluster.as_str()) => {
                Probed::Down
            }
            Ok(Some(status)) => {
                let hosted = status.groups.into_iter().find(|hosted| hosted.id == group.get());
                match hosted.and_then(|hosted| hosted.replica) {
                    Some(replica) => Probed::Replica(Box::new(replica)),
                    None => Probed::Unknown("the group is not open there".to_owned()),
                }
            }
        };
        (*node, probed)
    };
    join_all(nodes.iter().map(one)).await.into_iter().collect()
}

/// `None` if nothing listens.
async fn status(tls: &Arc<PeerTls>, address: &str) -> Result<Option<NodeStatusResponse>, String> {
    use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, InvalidData, UnexpectedEof};
    match timeout(CONNECT_WITHIN, tls.connect(address)).await {
        Ok(Ok(_)) => {}
        // The connection was accepted, and the TLS handshake failed.
        Ok(Err(error))
            if matches!(
                error.kind(),
                InvalidData | UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe
            ) =>
        {
            return Err(error.to_string());
        }
        _ => return Ok(None),
    }
    let ask = async {
        let channel = open_channel(tls.clone(), address).await.map_err(|error| error.to_string())?;
        let response = AdminClient::new(channel).node_status(NodeStatusRequest::default()).await;
        response.map(|response| Some(response.into_inner())).map_err(|status| status.message().to_owned())
    };
    let late = || format!("no response within {} s", RESPOND_WITHIN.as_secs());
    timeout(RESPOND_WITHIN, ask).await.unwrap_or_else(|_| Err(late()))
}

/// The last entry of a running replica. `None` if its log is empty, or its release does not report the entry's term.
pub(super) async fn last_entry(
    tls: &Arc<PeerTls>,
    cluster: &str,
    group: GroupId,
    (node, address): (NodeId, &str),
) -> Option<EntryId> {
    let ask = async {
        let mut peer = RaftPeerClient::new(open_channel(tls.clone(), address).await.ok()?);
        peer.join(offline::inquiry(cluster, group, node)).await.ok()?.into_inner().last
    };
    timeout(RESPOND_WITHIN, ask).await.ok()?.map(Into::into)
}
