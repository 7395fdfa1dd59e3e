//! The monitoring port of brokers, name servers and gateways: `/livez`, the response of `/readyz`, and the
//! [`metrics`] with their text format.

mod exposition;
pub mod metrics;
pub mod trust;

use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Json, Router};
use futures_util::future::BoxFuture;
use serde::Serialize;
use tokio::net::TcpListener;

pub use self::exposition::{Exposition, Family};

/// Serves `routes` and `/livez` until `stopped` resolves.
pub fn serve(
    listener: TcpListener,
    routes: Router,
    stopped: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    let routes = routes.route("/livez", get(async || "alive\n"));
    Box::pin(async {
        if let Err(error) = axum::serve(listener, routes).with_graceful_shutdown(stopped).await {
            tracing::warn!(%error, "the HTTP listener stopped");
        }
    })
}

/// 503 if there are `reasons`, otherwise 200. Warnings do not change the status.
pub fn readiness(reasons: Vec<String>, warnings: Vec<String>) -> Response {
    #[derive(Serialize)]
    struct Readiness {
        ready: bool,
        reasons: Vec<String>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        warnings: Vec<String>,
    }
    let ready = reasons.is_empty();
    let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(Readiness { ready, reasons, warnings })).into_response()
}
