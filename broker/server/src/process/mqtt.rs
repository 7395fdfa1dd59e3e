//! The port for MQTT clients. It is closed unless `listen.mqtt` is set.

use std::sync::Arc;

use ledgermq_edge::Edge;
use ledgermq_edge::mqtt::Devices;
use ledgermq_edge::policy::quotas::Quotas;
use ledgermq_listener::ClientListener;
use ledgermq_mqtt_front::MqttConfig;
use tokio_util::sync::CancellationToken;

use crate::config::AccessMode;
use crate::execution::agreement::Limit;
use crate::node::Node;

/// Serves the port until `leaving`; returns when the ends of all connections are recorded.
pub async fn serve(
    port: Option<ClientListener>,
    edge: Edge,
    quotas: Arc<Quotas>,
    node: Arc<Node>,
    leaving: CancellationToken,
) {
    let Some(port) = port else { return };
    tracing::info!(address = %port.local_addr(), "serving MQTT");
    let (config, counters) = (front_config(&node), Arc::clone(node.mqtt_counters()));
    let incoming = port.into_incoming(leaving.clone().cancelled_owned());
    ledgermq_mqtt_front::serve(
        config,
        Devices::start(edge.mqtt().clone(), node.id(), quotas),
        counters,
        incoming,
        leaving,
    )
    .await;
}

fn front_config(node: &Node) -> MqttConfig {
    let (config, agreement) = (node.config(), Arc::clone(node.agreement()));
    let (mqtt, own_max_s) = (&config.mqtt, config.mqtt.session_expiry_max_s);
    let allowed =
        move || agreement.allowed_everywhere(Limit::SessionExpiryS).and_then(|max| max.try_into().ok());
    // A browser adds no credentials to CONNECT, so a foreign page gains nothing where a password is needed.
    let needs_password = config.access.mode == AccessMode::Enforcing && mqtt.anonymous_user.is_empty();
    MqttConfig {
        packet_bytes_max: mqtt.packet_max_bytes,
        session_expiry_max_s: Arc::new(move || allowed().unwrap_or(own_max_s)),
        keep_alive_max_s: mqtt.keep_alive_max_s,
        anonymous_user: mqtt.anonymous_user.clone(),
        websocket_origins: if needs_password { vec!["*".to_owned()] } else { mqtt.websocket_origins.clone() },
    }
}
