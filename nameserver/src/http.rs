//! The HTTP port: is the process alive, can it answer routes, and what does it count.
//!
//! | Path | Answer |
//! |---|---|
//! | `/livez` | 200 while the process runs its event loop |
//! | `/readyz` | 200 when the groups of the cluster are known and users can authenticate; else 503 with the reasons as JSON |
//! | `/metrics` | Prometheus text |

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use axum::Router;
use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use axum::routing::get;
use ledgermq_edge::policy::users::Guard;
use ledgermq_edge::policy::users::guard::Health;
use ledgermq_edge::request::topology::Topology as _;
use ledgermq_listener::{Admission, ConnectionBudget, ServedCertificate};
use ledgermq_monitoring::{Exposition, metrics, trust};
use ledgermq_peers::PeerTls;
use tokio::net::TcpListener;

use crate::registry::Registry;

/// What this port tells about.
#[derive(Clone)]
pub(crate) struct Shown {
    pub registry: Arc<Registry>,
    pub peer_tls: Arc<PeerTls>,
    pub guard: Arc<Guard>,
    pub certificate: ServedCertificate,
    pub budget: Arc<ConnectionBudget>,
    pub admission: Arc<Admission>,
}

/// Serves until `stopped` resolves.
pub(crate) async fn serve(
    listener: TcpListener,
    shown: Shown,
    stopped: impl Future<Output = ()> + Send + 'static,
) {
    let router =
        Router::new().route("/readyz", get(readyz)).route("/metrics", get(metrics)).with_state(shown);
    ledgermq_monitoring::serve(listener, router, Box::pin(stopped)).await;
}

async fn readyz(State(shown): State<Shown>) -> impl IntoResponse {
    let Health { mut reasons, mut warnings } = shown.guard.health();
    warnings.extend(shown.admission.warnings());
    let list = if shown.registry.cluster().is_some() { &mut warnings } else { &mut reasons };
    list.extend(shown.registry.missing());
    let unauthenticated = shown.registry.unauthenticated();
    if !unauthenticated.is_empty() && !shown.guard.keys().is_empty() {
        warnings.push(format!(
            "the registration of {} is not authenticated: the leader runs an older release, or lacks the key in \
             access.key_file",
            unauthenticated.join(", ")
        ));
    }
    ledgermq_monitoring::readiness(reasons, warnings)
}

async fn metrics(State(shown): State<Shown>) -> impl IntoResponse {
    let (groups, topics) = shown.registry.counts();
    let counters = &shown.registry.counters;
    let mut out = Exposition::default();
    out.value(metrics::rocketmq_proxy_up, 1);
    out.value(metrics::ledgermq_nameserver_groups, groups);
    out.value(metrics::ledgermq_nameserver_topics, topics);
    out.value(metrics::ledgermq_nameserver_cluster_known, u8::from(shown.registry.missing().is_empty()));
    out.value(metrics::ledgermq_nameserver_registrations_accepted_total, counters.accepted.load(Relaxed));
    out.value(metrics::ledgermq_nameserver_registrations_refused_total, counters.refused.load(Relaxed));
    out.value(metrics::ledgermq_nameserver_registrations_expired_total, counters.expired.load(Relaxed));
    shown.budget.expose(&mut out);
    shown.peer_tls.expose(&mut out);
    trust::expose(&[shown.guard.trust_statuses(), shown.admission.trust_statuses()].concat(), &mut out);
    out.optional(metrics::ledgermq_client_certificate_expires_seconds, shown.certificate.expires_s());
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], out.into_text())
}
