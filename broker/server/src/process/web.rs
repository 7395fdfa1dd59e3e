//! The port of the HTTP API and the console. It is closed unless `listen.web` is set.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_admin::AdminService;
use ledgermq_http::{Web, WebConfig};
use ledgermq_listener::ClientListener;

use crate::config::BrokerConfig;
use crate::node::Node;

/// Serves the port until `closing`; returns when the requests in flight have their responses.
pub async fn serve(
    port: Option<ClientListener>,
    admin: AdminService,
    node: Arc<Node>,
    closing: impl Future<Output = ()> + Send + 'static,
) {
    let Some(port) = port else { return };
    tracing::info!(address = %port.local_addr(), "serving the HTTP API and the console");
    let web = Web::new(
        web_config(node.config()),
        admin,
        Arc::clone(node.web_counters()),
        Arc::clone(node.quotas()),
    );
    let pages = ledgermq_console::router(web.clone());
    web.serve(port.into_incoming(closing), pages).await;
}

fn web_config(config: &BrokerConfig) -> WebConfig {
    let addresses = config.nodes.iter().map(|node| &node.client).chain([&config.advertise.client]);
    let own_hosts = addresses.filter_map(|address| Some(address.rsplit_once(':')?.0.to_owned()));
    WebConfig {
        hosts: config.web.hosts.iter().cloned().chain(own_hosts).collect(),
        trusted_proxies: config.web.proxies().expect("a validated configuration has legal addresses"),
        path_prefix: config.web.path_prefix.clone(),
        cors_origins: config.web.cors_origins.clone(),
        token_lifetime: Duration::from_secs(config.web.token_lifetime_s),
    }
}
