//! The HTTP port: is the process alive, can it answer routes, and what does it count.
//!
//! | Path | Answer |
//! |---|---|
//! | `/livez` | 200 while the process runs its event loop |
//! | `/readyz` | 200 when every group of the cluster has registered and users can authenticate; else 503 with the reasons as JSON |
//! | `/metrics` | Prometheus text |

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Json, Router};
use ledgermq_edge::policy::users::Guard;
use ledgermq_edge::policy::users::guard::Health;
use ledgermq_listener::ServedCertificate;
use ledgermq_peers::{Family, PeerTls};
use serde::Serialize;
use tokio::net::TcpListener;
use tracing::warn;

use crate::registry::Registry;

#[derive(Debug, Serialize)]
struct Readiness {
    ready: bool,
    reasons: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// What this port tells about.
#[derive(Clone)]
pub(crate) struct Shown {
    pub registry: Arc<Registry>,
    pub peer_tls: Arc<PeerTls>,
    pub guard: Arc<Guard>,
    pub certificate: ServedCertificate,
}

/// Serves until `stopped` resolves.
pub(crate) async fn serve(
    listener: TcpListener,
    shown: Shown,
    stopped: impl Future<Output = ()> + Send + 'static,
) {
    let router = Router::new()
        .route("/livez", get(async || "alive\n"))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .with_state(shown);
    if let Err(error) = axum::serve(listener, router).with_graceful_shutdown(stopped).await {
        warn!(%error, "the HTTP listener stopped");
    }
}

async fn readyz(State(shown): State<Shown>) -> impl IntoResponse {
    let Health { reasons, mut warnings } = shown.guard.health();
    let reasons = [shown.registry.missing(), reasons].concat();
    let unauthenticated = shown.registry.unauthenticated();
    if !unauthenticated.is_empty() && !shown.guard.keys().is_empty() {
        warnings.push(format!(
            "the registration of {} is not authenticated: the leader runs an older release, or lacks the key in \
             access.key_file",
            unauthenticated.join(", ")
        ));
    }
    let ready = reasons.is_empty();
    let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(Readiness { ready, reasons, warnings }))
}

async fn metrics(State(shown): State<Shown>) -> impl IntoResponse {
    let mut text = exposition(&shown.registry);
    expose(shown.peer_tls.families().into_iter().chain([shown.certificate.expiry_metric()]), &mut text);
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text)
}

fn expose(families: impl Iterator<Item = Family>, text: &mut String) {
    for family in families {
        let (name, kind) = (family.name, if family.is_counter { "counter" } else { "gauge" });
        // Writing to a String cannot fail.
        let _ = writeln!(text, "# HELP {name} {}\n# TYPE {name} {kind}", family.help);
        for (label, value) in family.samples {
            let _ = match label {
                Some((label, of)) => writeln!(text, "{name}{{{label}=\"{of}\"}} {value}"),
                None => writeln!(text, "{name} {value}"),
            };
        }
    }
}

fn exposition(registry: &Registry) -> String {
    let (groups, topics) = registry.counts();
    let counters = &registry.counters;
    let mut text = String::new();
    for (name, kind, help, value) in [
        ("rocketmq_proxy_up", "gauge", "1 while the process is running.", 1),
        ("ledgermq_nameserver_groups", "gauge", "Number of registered broker groups.", groups as u64),
        (
            "ledgermq_nameserver_topics",
            "gauge",
            "Number of topics in the registered broker groups.",
            topics as u64,
        ),
        (
            "ledgermq_nameserver_cluster_known",
            "gauge",
            "1 when every broker group of the cluster has registered.",
            u64::from(registry.missing().is_empty()),
        ),
        (
            "ledgermq_nameserver_registrations_accepted_total",
            "counter",
            "Registrations accepted.",
            counters.accepted.load(Ordering::Relaxed),
        ),
        (
            "ledgermq_nameserver_registrations_refused_total",
            "counter",
            "Registrations rejected because they came from a deposed leader or another cluster, or were not \
             authenticated.",
            counters.refused.load(Ordering::Relaxed),
        ),
        (
            "ledgermq_nameserver_registrations_expired_total",
            "counter",
            "Registrations that expired because they were not renewed.",
            counters.expired.load(Ordering::Relaxed),
        ),
    ] {
        // Writing to a String cannot fail.
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}");
    }
    text
}
