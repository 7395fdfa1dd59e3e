//! Binds the [`AdminService`] to `ledgermq.admin.v1.Admin`: on the client port of a broker for operators, and on its
//! peer port for other brokers and for name servers, which relay the calls of their clients.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use ledgermq_admin::calls::{AnyRequest, CALLS, Call};
use ledgermq_admin::{AdminService, Error, ErrorKind};
use ledgermq_common::FeatureLevel;
use ledgermq_edge::Edge;
use ledgermq_edge::request::CallContext;
use ledgermq_edge::request::wire::released;
use ledgermq_listener::ClientConnectInfo;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::admin_server::SERVICE_NAME;
use ledgermq_proto::codec::{self, Codec, Wire as _};
use tonic::body::Body;
use tonic::server::{Grpc, NamedService};
use tonic::{Code, Request, Response, Status};

use crate::access;
use crate::headers::{name_rules, parse_grpc_timeout};

/// How long a call without a deadline waits for elections.
const DEADLINE_DEFAULT: Duration = Duration::from_secs(10);
const DEADLINE_MAX: Duration = Duration::from_secs(60);

/// In a status request between nodes: the feature level that the caller supports. Releases before level 2 omit it.
const CALLER_LEVEL: &str = "x-ledgermq-feature-level";

/// Who connects to the port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Callers {
    Clients,
    Nodes,
}

pub type AdminCall = Request<Box<dyn AnyRequest>>;
/// Encoded responses. On the wire, the response of a unary call is a stream of one message.
pub type Reply = Result<Response<BoxStream<'static, Result<Bytes, Status>>>, Status>;

/// Executes or relays every call of the service.
#[tonic::async_trait]
pub trait Handler: Send + Sync {
    async fn handle(&self, call: &'static Call, request: AdminCall) -> Reply;
}

/// Replaces the generated server, which has a copy of tonic's request handling for each call.
#[derive(Clone)]
pub struct AdminServer(pub Arc<dyn Handler>);

impl NamedService for AdminServer {
    const NAME: &'static str = SERVICE_NAME;
}

impl tower::Service<http::Request<Body>> for AdminServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let Some(call) = CALLS.iter().find(|call| call.path == request.uri().path()) else {
            return Box::pin(async { Ok(Status::unimplemented("").into_http()) });
        };
        let method = Method { handler: Arc::clone(&self.0), call };
        Box::pin(async { Ok(Grpc::new(Codec::default()).server_streaming(method, request).await) })
    }
}

struct Method {
    handler: Arc<dyn Handler>,
    call: &'static Call,
}

impl tonic::server::ServerStreamingService<Bytes> for Method {
    type Response = Bytes;
    type ResponseStream = BoxStream<'static, Result<Bytes, Status>>;
    type Future = BoxFuture<'static, Reply>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        let (handler, call) = (Arc::clone(&self.handler), self.call);
        Box::pin(async move {
            let decoded = (call.decode)(request.get_ref().clone()).map_err(codec::malformed)?;
            let request: AdminCall = request.map(|_| decoded);
            handler.handle(call, request).await
        })
    }
}

struct Binding {
    admin: AdminService,
    callers: Callers,
}

pub fn service(admin: AdminService, callers: Callers) -> AdminServer {
    AdminServer(Arc::new(Binding { admin, callers }))
}

/// The context of a call. A call is a node's own only if it arrived on the peer port and no name server relayed it;
/// no field of the request can make it one.
pub async fn authenticate(edge: &Edge, callers: Callers, request: &AdminCall) -> Result<CallContext, Status> {
    let headers = request.metadata();
    let timeout = headers.get("grpc-timeout").and_then(|value| parse_grpc_timeout(value.as_bytes()));
    let mut context = CallContext::internal(timeout.unwrap_or(DEADLINE_DEFAULT).min(DEADLINE_MAX));
    let is_from_node = callers == Callers::Nodes && !headers.contains_key(access::CLIENT_ADDRESS);
    if is_from_node && request.get_ref().is_between_nodes() {
        return Ok(context);
    }
    let connected = request.extensions().get::<ClientConnectInfo>().map(|info| info.peer_addr);
    let (peer, certificate) = match callers {
        Callers::Clients => (connected.or_else(|| request.remote_addr()), certificate_of(request)),
        Callers::Nodes => {
            (access::client_address(headers), access::relayed_certificate(edge.guard().keys(), headers))
        }
    };
    (context.internal, context.peer, context.names) = (false, peer, name_rules(headers));
    let identified = access::identify_with(edge, &mut context, headers, certificate.as_deref()).await;
    identified.map_err(|refused| status_of(refused.into()))?;
    Ok(context)
}

/// The name in the certificate of the connection.
pub fn certificate_of<T>(request: &Request<T>) -> Option<Arc<str>> {
    request.extensions().get::<ClientConnectInfo>()?.certificate.clone()
}

#[tonic::async_trait]
impl Handler for Binding {
    async fn handle(&self, call: &'static Call, request: AdminCall) -> Reply {
        let context = authenticate(self.admin.edge(), self.callers, &request).await?;
        let is_older_node = context.internal && !request.metadata().contains_key(CALLER_LEVEL);
        let responses = request.into_inner().execute(&self.admin, &context).await.map_err(status_of)?;
        let responses = responses.map_err(status_of);
        if is_older_node && call.path == codec::admin::node_status().path {
            return Ok(Response::new(responses.map(|status| limit_to_level_1(status?)).boxed()));
        }
        Ok(Response::new(responses.boxed()))
    }
}

/// A status request of this node to another one.
pub fn node_status_request() -> Request<wire::NodeStatusRequest> {
    let mut request = Request::new(wire::NodeStatusRequest::default());
    request.metadata_mut().insert(CALLER_LEVEL, FeatureLevel::NEWEST.get().into());
    request
}

/// A release before level 2 starts a new group at level 0 unless all members report the same level as it has.
fn limit_to_level_1(encoded: Bytes) -> Result<Bytes, Status> {
    let mut status: wire::NodeStatusResponse = codec::decode(encoded)?;
    for replica in status.groups.iter_mut().filter_map(|group| group.replica.as_mut()) {
        replica.knows_feature_level = replica.knows_feature_level.min(1);
    }
    Ok(status.to_wire())
}

/// Never UNAVAILABLE or UNIMPLEMENTED: to clients, those describe the node that they are connected to.
pub fn status_of(error: Error) -> Status {
    let code = match error.kind {
        ErrorKind::InvalidArgument => Code::InvalidArgument,
        ErrorKind::NotFound => Code::NotFound,
        ErrorKind::AlreadyExists => Code::AlreadyExists,
        ErrorKind::FailedPrecondition | ErrorKind::Unsupported => Code::FailedPrecondition,
        ErrorKind::PermissionDenied => Code::PermissionDenied,
        ErrorKind::DeadlineExceeded => Code::DeadlineExceeded,
        ErrorKind::Aborted => Code::Aborted,
        ErrorKind::Overloaded => Code::ResourceExhausted,
        ErrorKind::Internal => Code::Internal,
    };
    Status::new(code, error.message)
}

/// The error of a call to another node.
pub fn error_of(status: Status) -> Error {
    let kind = match status.code() {
        Code::InvalidArgument => ErrorKind::InvalidArgument,
        Code::NotFound => ErrorKind::NotFound,
        Code::AlreadyExists => ErrorKind::AlreadyExists,
        Code::FailedPrecondition | Code::OutOfRange => ErrorKind::FailedPrecondition,
        Code::PermissionDenied | Code::Unauthenticated => ErrorKind::PermissionDenied,
        Code::DeadlineExceeded | Code::Cancelled => ErrorKind::DeadlineExceeded,
        Code::Aborted => ErrorKind::Aborted,
        Code::ResourceExhausted => ErrorKind::Overloaded,
        Code::Unimplemented => {
            return Error::unsupported(
                "the node that must execute this call runs an older release; upgrade it",
            );
        }
        Code::Ok | Code::Unknown | Code::Internal | Code::Unavailable | Code::DataLoss => ErrorKind::Internal,
    };
    let disk_full = kind == ErrorKind::Overloaded && released::read_disk_full(status.message());
    Error { kind, message: status.message().to_owned(), disk_full }
}
