//! Serves the peer port on two runtimes, so that forwarded requests take no time from Raft's threads.
//!
//! A node opens separate connections for forwarding, so the first request of a connection tells its purpose. Both
//! runtimes serve every service: a connection on the wrong one is only slower.

use std::io;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use ledgermq_listener::{ClientListener, ClientStream};
use ledgermq_peers::progress::Receipting;
use ledgermq_proto::forward::forward_server::SERVICE_NAME as FORWARD_SERVICE;
use ledgermq_raft_store::PeerServer;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tonic::service::Routes;

use crate::node::groups::with_causes;

/// Nodes send their first request at once. Some other gRPC clients first wait for the server's settings.
const FIRST_REQUEST_WAIT: Duration = Duration::from_millis(250);

/// Runs on Raft's runtime.
pub async fn serve(port: ClientListener, routes: Routes, forwarding: Handle) {
    // The port limits the number of connections.
    let ((to_raft, for_raft), (to_forwarding, for_forwarding)) = (connections(), connections());
    let _forwarding =
        AbortOnDropHandle::new(forwarding.spawn(serve_connections(for_forwarding, routes.clone())));
    let assign = async |connection: io::Result<ClientStream>| {
        let Ok(mut connection) = connection else { return };
        let is_moved = is_for_forwarding(&mut connection).await && connection.move_to(&forwarding).is_ok();
        // This fails only when that server has stopped, which it has logged.
        let _ = if is_moved { &to_forwarding } else { &to_raft }.send(connection);
    };
    let accept = port.into_incoming(std::future::pending()).for_each_concurrent(None, assign);
    tokio::select! {
        () = accept => {}
        () = serve_connections(for_raft, routes) => {}
    }
}

fn connections() -> (mpsc::UnboundedSender<ClientStream>, impl Stream<Item = io::Result<ClientStream>>) {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    (sender, futures_util::stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok))
}

async fn is_for_forwarding(connection: &mut ClientStream) -> bool {
    let path = tokio::time::timeout(FIRST_REQUEST_WAIT, connection.first_path()).await;
    path.ok()
        .flatten()
        .is_some_and(|path| path.split(|byte| *byte == b'/').nth(1) == Some(FORWARD_SERVICE.as_bytes()))
}

async fn serve_connections(connections: impl Stream<Item = io::Result<ClientStream>>, routes: Routes) {
    let served =
        PeerServer::transport().add_routes(routes).serve_with_incoming(connections.map_ok(Receipting::new));
    if let Err(error) = served.await {
        tracing::error!(error = %with_causes(&error), "the peer listener stopped");
    }
}

#[cfg(test)]
mod tests {
    use ledgermq_listener::{ListenerLimits, TlsMode};
    use ledgermq_proto::forward::LeadersRequest;
    use ledgermq_proto::forward::forward_client::ForwardClient;
    use ledgermq_proto::raft::VoteRequest;
    use ledgermq_proto::raft::raft_peer_client::RaftPeerClient;

    use super::*;
    use crate::config::BrokerConfig;
    use crate::process::raft_runtime::RaftRuntime;

    #[tokio::test]
    async fn forwarding_is_served_apart_from_raft() {
        let raft = RaftRuntime::start(&BrokerConfig::default()).unwrap();
        let address = ([127, 0, 0, 1], 0).into();
        let port =
            raft.within(|| ClientListener::bind(address, TlsMode::Disabled, ListenerLimits::default()));
        let port = port.unwrap();
        let endpoint = tonic::transport::Endpoint::try_from(format!("http://{}", port.local_addr())).unwrap();
        let name_thread = async || {
            let thread = std::thread::current().name().unwrap_or_default().to_owned();
            tonic::Status::aborted(thread).into_http::<axum::body::Body>()
        };
        raft.spawn(serve(port, axum::Router::new().fallback(name_thread).into(), raft.forwarding()));

        let mut forward = ForwardClient::new(endpoint.connect_lazy());
        assert_eq!(forward.leaders(LeadersRequest::default()).await.unwrap_err().message(), "forwarding");
        let mut peer = RaftPeerClient::new(endpoint.connect_lazy());
        assert_eq!(peer.vote(VoteRequest::default()).await.unwrap_err().message(), "raft");
    }
}
