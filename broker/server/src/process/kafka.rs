//! The port for Kafka clients. It is closed unless `listen.kafka` is set.

use std::sync::Arc;

use ledgermq_admin::AdminService;
use ledgermq_kafka_front::Front;
use ledgermq_listener::ClientListener;
use tokio_util::sync::CancellationToken;

use crate::node::Node;

/// Serves the port until `closing`; returns when the requests in flight have their responses.
pub async fn serve(
    port: Option<ClientListener>,
    advertised: String,
    admin: AdminService,
    node: Arc<Node>,
    closing: CancellationToken,
) {
    let Some(port) = port else { return };
    tracing::info!(address = %port.local_addr(), advertised, "serving Kafka clients");
    let front = Front::new(admin, node.id(), advertised, Arc::clone(node.kafka_counters()));
    front.serve(port.into_incoming(closing.clone().cancelled_owned()), closing).await;
}
