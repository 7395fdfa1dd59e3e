//! The front for HTTP clients: the API below `/v1`, and the port that it shares with the console (ADR 0061).
//!
//! ```text
//! client ─► port ─► site: origin checks, authentication ─┬► operation: body, parameters ─► Edge or AdminService
//!                                                        └► the console's router
//! ```
//!
//! | Module | Content |
//! |---|---|
//! | `port`, `connection` | HTTP/1.1 and HTTP/2 connections, their timeouts, budgets and client sessions |
//! | `site` | the steps that every request goes through |
//! | `origin` | `Host`, cross-origin requests and reverse proxies |
//! | `client` | credentials, tokens and the cookie |
//! | `routes`, `operation` | the table of operations, which yields both the router and the OpenAPI document |
//! | `schema`, `openapi` | JSON Schemas of the Rust types; the OpenAPI document |
//! | `body`, `parameters` | reading a request body within limits; decoding it and the query |
//! | `problem` | errors as `application/problem+json` |
//! | `message`, `cloud_events`, `send` | producing |
//! | `receive`, `delivery`, `receipts`, `transactions` | consuming with leases; transactions |
//! | `sse`, `stream`, `window`, `tail` | server-sent events, with and without a consumer group |
//! | `admin` | the admin service, through the JSON mapping of protobuf |

mod admin;
mod body;
mod client;
mod cloud_events;
mod connection;
mod counters;
mod delivery;
#[doc(hidden)]
pub mod fuzzing;
mod keys;
mod message;
mod openapi;
mod operation;
mod origin;
mod parameters;
mod port;
mod problem;
mod receipts;
mod receive;
mod routes;
mod schema;
mod send;
mod sign_on;
mod site;
mod sse;
mod stream;
mod tail;
mod transactions;
mod window;

use std::sync::Arc;
use std::time::Duration;

use ledgermq_access::Source;
use ledgermq_admin::AdminService;
use ledgermq_edge::Edge;
use ledgermq_edge::policy::quotas::Quotas;

pub use self::client::Client;
pub use self::counters::Counters;
pub use self::message::NewMessage;
pub use self::problem::Problem;
pub use self::send::SendResult;
pub use self::sign_on::SIGN_ON_COOKIE;

/// The section `[web]` of a broker's configuration.
#[derive(Debug, Clone, Default)]
pub struct WebConfig {
    /// Accepted besides IP addresses and `localhost`: `name`, `*.suffix` or `*`.
    pub hosts: Vec<String>,
    pub trusted_proxies: Vec<Source>,
    pub path_prefix: String,
    pub cors_origins: Vec<String>,
    pub token_lifetime: Duration,
}

/// The HTTP front of one node. Cheap to clone.
#[derive(Clone)]
pub struct Web(Arc<Shared>);

struct Shared {
    config: WebConfig,
    admin: AdminService,
    counters: Arc<Counters>,
    quotas: Arc<Quotas>,
    windows: window::Windows,
    tails: tail::Tails,
}

impl Web {
    pub fn new(config: WebConfig, admin: AdminService, counters: Arc<Counters>, quotas: Arc<Quotas>) -> Self {
        let (windows, tails) = Default::default();
        Self(Arc::new(Shared { config, admin, counters, quotas, windows, tails }))
    }

    pub fn admin(&self) -> &AdminService {
        &self.0.admin
    }

    pub fn edge(&self) -> &Edge {
        self.0.admin.edge()
    }

    /// Empty, or a path such as `/mq` that belongs in front of every absolute link.
    pub fn path_prefix(&self) -> &str {
        &self.0.config.path_prefix
    }
}
