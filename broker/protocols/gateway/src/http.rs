//! The HTTP port. `/readyz` responds 200 while every service has a broker with a leader and some gateway serves the
//! client ports; otherwise 503 with the reasons.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use axum::Router;
use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use axum::routing::get;
use ledgermq_monitoring::{Exposition, metrics};
use ledgermq_remoting::gateway::NodeState;
use tokio::net::TcpListener;

use crate::process::Shared;

pub async fn serve(listener: TcpListener, shared: Arc<Shared>) {
    let router =
        Router::new().route("/readyz", get(readyz)).route("/metrics", get(metrics)).with_state(shared);
    ledgermq_monitoring::serve(listener, router, Box::pin(std::future::pending())).await;
}

async fn readyz(State(shared): State<Arc<Shared>>) -> impl IntoResponse {
    let unavailable = shared.services.iter().filter(|brokers| !brokers.is_available());
    let mut reasons: Vec<String> =
        unavailable.map(|brokers| format!("no broker is available for {}", brokers.service.name)).collect();
    if !shared.is_address_served.load(Relaxed) {
        reasons.push("no gateway holds the virtual address".to_owned());
    }
    ledgermq_monitoring::readiness(reasons, Vec::new())
}

async fn metrics(State(shared): State<Arc<Shared>>) -> impl IntoResponse {
    let mut out = Exposition::default();
    out.value(metrics::ledgermq_gateway_connections, shared.connections.lock().ends.len());
    out.value(metrics::ledgermq_gateway_holds_address, u8::from(shared.is_open.load(Relaxed)));
    out.value(metrics::ledgermq_gateway_moves_total, shared.moves.load(Relaxed));
    out.value(metrics::ledgermq_gateway_abandoned_total, shared.abandoned.load(Relaxed));
    shared.budget.expose(&mut out);
    let mut family = out.family(metrics::ledgermq_gateway_broker_serving);
    for brokers in &shared.services {
        for (number, broker) in brokers.service.brokers.iter().enumerate() {
            let is_serving = brokers.state(number) == NodeState::Serving;
            family.sample(&[&brokers.service.name, broker], u8::from(is_serving));
        }
    }
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], out.into_text())
}
