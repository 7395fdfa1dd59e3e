//! `admin cluster drain` and `undrain`. Any node passes the call on to the node that it names.

use ledgermq_admin::node::DrainAction;
use ledgermq_admin::{Error, Result};
use ledgermq_edge::Edge;
use ledgermq_edge::routing::drain::Successor;
use ledgermq_grpc::admin::error_of;
use ledgermq_proto::admin::{DrainNodeRequest, DrainNodeResponse};
use tonic::Code;

use crate::node::peers::admin_of;
use crate::node::{Node, drain};

pub async fn run(
    node: &Node,
    edge: &Edge,
    request: DrainNodeRequest,
    action: DrainAction,
) -> Result<DrainNodeResponse> {
    let id = request.node;
    if id != node.id().get() {
        return relay(node, request, action).await;
    }
    if action == DrainAction::Set && request.cancel {
        if node.drain().cancel() {
            tracing::info!("the drain is cancelled: routes and gateways use this node again");
        }
    } else if action == DrainAction::Set {
        if !node.config().listen.remoting.is_empty()
            && edge.router().successor(node.id()).await == Successor::None
        {
            return Err(Error::failed_precondition(format!(
                "node {id} cannot be drained: no other member of its broker groups serves RocketMQ 4 clients. \
                 Start or undrain one first"
            )));
        }
        if node.drain().begin() {
            tracing::info!("draining: routes and gateways stop using this node");
        }
    }
    let (connections, remaining) = drain::progress(node);
    Ok(DrainNodeResponse {
        draining: node.drain().is_draining(),
        connections: connections as u64,
        remaining_ms: u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX),
    })
}

async fn relay(node: &Node, request: DrainNodeRequest, action: DrainAction) -> Result<DrainNodeResponse> {
    let (id, map) = (request.node, node.map());
    let Some(entry) = map.nodes.iter().find(|entry| entry.id == id) else {
        return Err(Error::invalid_argument(format!("node: the cluster has no node {id}")));
    };
    if request.only_by_this_node {
        let text = format!("the peer address of node {id} reaches node {}; correct [[nodes]]", node.id());
        return Err(Error::failed_precondition(text));
    }
    let unreachable = || Error::failed_precondition(format!("node {id} does not respond at {}", entry.peer));
    let mut admin = admin_of(node, id, &entry.peer).await.ok_or_else(unreachable)?;
    let request = DrainNodeRequest { only_by_this_node: true, ..request };
    let response = match action {
        DrainAction::Set => admin.drain_node(request).await,
        DrainAction::Show => admin.show_drain(request).await,
    };
    response.map(tonic::Response::into_inner).map_err(|status| match status.code() {
        Code::Unimplemented => {
            Error::failed_precondition(format!("node {id} runs a release that cannot drain; upgrade it"))
        }
        Code::Unavailable | Code::Unknown | Code::Cancelled => unreachable(),
        _ => error_of(status),
    })
}
