//! `ledgermq.admin.v1.Admin` on a name server, which relays every call to a broker.
//!
//! Any broker responds for the whole cluster, so the first reachable one gets the call. Another broker is tried only
//! if the connection failed or led to another cluster, when the call cannot have started.
//!
//! Both nodes authorize the call: the broker receives the client's credentials and address.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use ledgermq_admin::AdminService;
use ledgermq_admin::calls::Call;
use ledgermq_common::NodeId;
use ledgermq_common::limits::BACKUP_PIECE_BYTES_MAX;
use ledgermq_edge::Edge;
use ledgermq_edge::request::topology::Topology;
use ledgermq_edge::routing::forward::channel::open_cluster_channel;
use ledgermq_edge::routing::forward::identity::{ClusterIdentity, is_other_cluster};
use ledgermq_grpc::access;
use ledgermq_grpc::admin::{
    AdminCall, AdminServer, Callers, Handler, Reply, authenticate, certificate_of, status_of,
};
use ledgermq_peers::Connect;
use ledgermq_proto::codec::{self, Codec};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Extensions, Request, Status};

use crate::registry::Registry;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub fn service(registry: Arc<Registry>, connect: Arc<dyn Connect>, edge: Edge) -> AdminServer {
    AdminServer(Arc::new(Relay { registry, connect, admin: AdminService::without_node(edge) }))
}

struct Relay {
    registry: Arc<Registry>,
    connect: Arc<dyn Connect>,
    admin: AdminService,
}

#[tonic::async_trait]
impl Handler for Relay {
    async fn handle(&self, call: &'static Call, mut request: AdminCall) -> Reply {
        let context = authenticate(self.admin.edge(), Callers::Clients, &request).await?;
        // The node fields are cleared, because a broker of an older release trusts them.
        let encoded = request.get_mut().for_relay(&self.admin, &context).map_err(status_of)?;
        let mut request = request.map(|_| encoded);
        // Without the header a broker would take the call for this node's own.
        let address = context.peer.and_then(|address| address.to_string().parse().ok());
        let address = address.ok_or_else(|| Status::internal("the address of the client is unknown"))?;
        request.metadata_mut().insert(access::CLIENT_ADDRESS, address);
        let certificate = certificate_of(&request);
        access::relay_certificate(
            self.admin.edge().guard().keys(),
            request.metadata_mut(),
            certificate.as_deref(),
        );
        // Such a broker would also trust the rosters.
        if call.path == codec::admin::exchange_rosters().path {
            return Err(Status::invalid_argument("only brokers exchange rosters, on their peer ports"));
        }
        let (headers, _, encoded) = request.into_parts();
        let cluster = self
            .registry
            .cluster()
            .ok_or_else(|| Status::deadline_exceeded("no broker has registered here yet"))?;
        let members: BTreeMap<NodeId, &str> = cluster
            .groups
            .values()
            .flat_map(|group| &group.members)
            .map(|member| (member.node, member.peer_address.as_str()))
            .collect();
        for address in members.values() {
            let opened =
                open_cluster_channel(self.connect.clone(), address, ClusterIdentity::of(&*self.registry));
            let Ok(Ok(channel)) = tokio::time::timeout(CONNECT_TIMEOUT, opened).await else { continue };
            let mut broker = Grpc::new(channel).max_decoding_message_size(BACKUP_PIECE_BYTES_MAX);
            broker
                .ready()
                .await
                .map_err(|error| Status::unknown(format!("Service was not ready: {error}")))?;
            let request = Request::from_parts(headers.clone(), Extensions::new(), encoded.clone());
            match broker
                .server_streaming(request, PathAndQuery::from_static(call.path), Codec::default())
                .await
            {
                Err(status) if is_other_cluster(&status) => {}
                response => return Ok(response?.map(|responses| responses.boxed())),
            }
        }
        Err(Status::deadline_exceeded(format!("none of {} registered brokers can be reached", members.len())))
    }
}
