//! The steps that every request goes through, for the API and for the console.
//!
//! 1. Remove the path prefix.
//! 2. Check the host and the origin.
//! 3. Authenticate the client.
//! 4. Route the request. Its body is read only now, within the limit of its route.
//! 5. Turn a bare error into a problem, charge a large response to the budget, and add the security headers.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{DefaultBodyLimit, Request};
use axum::response::{IntoResponse as _, Redirect, Response};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, Version, header};
use http_body::Body as _;
use ledgermq_edge::request::Code;
use ledgermq_listener::RequestMemory;
use tower::ServiceExt as _;

use crate::body::{self, BodyLimit};
use crate::connection::Connection;
use crate::operation::OperationId;
use crate::origin::check_same_origin;
use crate::{Client, Problem, Web, openapi, routes};

/// A form with a message body of 4 MiB, percent-encoded.
const FORM_LIMIT: BodyLimit = BodyLimit::of("a form", 13 * 1024 * 1024);
const SIGN_IN_LIMIT: BodyLimit = BodyLimit::of("a client that is not signed in", 64 * 1024);
/// Smaller responses are bounded by the limits on connections and streams.
const CHARGED_FROM_BYTES: u64 = 16 * 1024;
const BARE_ERROR_BYTES_MAX: usize = 4_096;

const SECURITY_HEADERS: [(&str, &str); 4] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; frame-ancestors 'none'; base-uri 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
];

pub(crate) struct Site {
    pub web: Web,
    api: Router,
    pages: Router,
}

impl Site {
    pub fn new(web: Web, pages: Router) -> Self {
        Self {
            api: routes::router(&web),
            pages: pages.layer(DefaultBodyLimit::disable()).with_state(()),
            web,
        }
    }

    pub async fn respond(&self, connection: &Arc<Connection>, request: Request) -> Response {
        let (mut request, body) = request.into_parts();
        connection.has_unread_body.store(!body.is_end_stream(), Ordering::Relaxed);
        let (is_http1, is_get) = (request.version < Version::HTTP_2, request.method == Method::GET);
        let challenge = challenge(&request.headers);
        let redirect = self.strip_prefix(&mut request);
        let is_api = request
            .uri
            .path()
            .strip_prefix("/v1")
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        let cors_origin = self.web.0.config.cors_origin(&request.headers).filter(|_| is_api);

        let response = match redirect {
            Some(redirect) => redirect,
            None => {
                self.route(connection, request, body, is_api, cors_origin.is_some()).await.into_response()
            }
        };
        let operation = response.extensions().get::<OperationId>().map(|operation| operation.0);
        let mut response = with_problem_body(response).await;
        // Only a request that changed nothing may still be rejected.
        if is_get && response.body().size_hint().exact().is_some_and(|bytes| bytes >= CHARGED_FROM_BYTES) {
            response = charged(connection, response).await.into_response();
        }

        let status = response.status();
        self.web.0.counters.count(operation.unwrap_or(if is_api { "other" } else { "console" }), status);
        let headers = response.headers_mut();
        for (name, value) in SECURITY_HEADERS {
            headers.entry(name).or_insert(HeaderValue::from_static(value));
        }
        if is_api && status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, challenge);
        }
        if let Some(origin) = cors_origin {
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
            headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("Retry-After"));
            headers.append(header::VARY, HeaderValue::from_static("Origin"));
        }
        if is_http1 && connection.has_unread_body.load(Ordering::Relaxed) {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    /// The prefix alone is redirected to its directory, against which relative links resolve.
    fn strip_prefix(&self, request: &mut Parts) -> Option<Response> {
        let prefix = Some(self.web.path_prefix()).filter(|prefix| !prefix.is_empty())?;
        if request.uri.path() == prefix {
            return Some(Redirect::temporary(&format!("{prefix}/")).into_response());
        }
        let rest = request
            .uri
            .path_and_query()?
            .as_str()
            .strip_prefix(prefix)
            .filter(|rest| rest.starts_with('/'))?;
        let mut uri = request.uri.clone().into_parts();
        uri.path_and_query = Some(rest.parse().ok()?);
        request.uri = Uri::from_parts(uri).ok()?;
        None
    }

    async fn route(
        &self,
        connection: &Arc<Connection>,
        mut request: Parts,
        body: Body,
        is_api: bool,
        is_cors: bool,
    ) -> Result<Response, Problem> {
        if self.web.edge().guard().lets_everybody_in() {
            self.web.0.config.check_host(&request)?;
        }
        if !is_cors {
            check_same_origin(&request)?;
        } else if request.method == Method::OPTIONS {
            return Ok(preflight(&request.headers));
        }
        // Another application brings its own credential; it does not get the console's session.
        let mut client = Client::read(&self.web, connection, &request.headers, !is_cors)?;
        client.identify(&self.web, !is_api || request.uri.path() == openapi::PATH).await;
        request.extensions.insert(client.clone());
        if is_api {
            let Ok(response) = self.api.clone().oneshot(Request::from_parts(request, body)).await;
            return Ok(response);
        }
        let is_signed_in = client.context().is_ok();
        let limit = if is_signed_in { FORM_LIMIT } else { SIGN_IN_LIMIT };
        let (body, _reserved) =
            body::read(RequestMemory::of(is_signed_in), connection, &request.headers, body, limit).await?;
        let Ok(response) = self.pages.clone().oneshot(Request::from_parts(request, Body::from(body))).await;
        Ok(response)
    }
}

/// A challenge of the scheme Basic would make a browser open its own password dialog over the console.
fn challenge(headers: &HeaderMap) -> HeaderValue {
    let is_from_page = headers.contains_key(header::REFERER) || headers.contains_key(header::ORIGIN);
    HeaderValue::from_static(if is_from_page {
        "Bearer realm=\"LedgerMQ\""
    } else {
        "Basic realm=\"LedgerMQ\", Bearer realm=\"LedgerMQ\""
    })
}

fn preflight(request: &HeaderMap) -> Response {
    let allowed = [
        (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, POST, PUT, PATCH, DELETE"),
        (header::ACCESS_CONTROL_MAX_AGE, "600"),
    ];
    let mut response = (StatusCode::NO_CONTENT, allowed).into_response();
    if let Some(requested) = request.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        response.headers_mut().insert(header::ACCESS_CONTROL_ALLOW_HEADERS, requested.clone());
    }
    response
}

/// A router's own rejections have no body or plain text.
async fn with_problem_body(response: Response) -> Response {
    let media_type = response.headers().get(header::CONTENT_TYPE);
    let is_bare = media_type.is_none_or(|media_type| media_type.as_bytes().starts_with(b"text/plain"));
    if !is_bare || !response.status().is_client_error() {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let text = to_bytes(body, BARE_ERROR_BYTES_MAX).await.unwrap_or_default();
    let (code, detail) = match head.status {
        StatusCode::METHOD_NOT_ALLOWED => {
            let allowed = head.headers.get(header::ALLOW).and_then(|allowed| allowed.to_str().ok());
            ("METHOD_NOT_ALLOWED", format!("this path accepts only {}", allowed.unwrap_or("other methods")))
        }
        StatusCode::NOT_FOUND => (Code::NotFound.name(), "this path does not exist".to_owned()),
        _ => (Code::BadRequest.name(), String::from_utf8_lossy(&text).into_owned()),
    };
    head.headers.remove(header::CONTENT_LENGTH);
    head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(crate::problem::MEDIA_TYPE));
    let body = Problem::new(head.status, code, detail).into_json();
    Response::from_parts(head, body.into())
}

async fn charged(connection: &Connection, response: Response) -> Result<Response, Problem> {
    let (head, body) = response.into_parts();
    let bytes = to_bytes(body, usize::MAX).await;
    let bytes = bytes.map_err(|error| Problem::of(Code::InternalServerError, error.to_string()))?;
    Ok(Response::from_parts(head, connection.charge(bytes).await?.into()))
}
