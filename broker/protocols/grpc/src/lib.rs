//! The front for RocketMQ 5 clients: `apache.rocketmq.v2.MessagingService`, and our own `Batch` and `Offsets`
//! beside it. It translates and nothing else; what is asked is carried out by the [`Edge`].
//!
//! ```text
//! client ─► port ─► calls ─► direct or service ─► headers ─► validate ─► a typed call of Edge ─► status ─► client
//! ```
//!
//! | Module | What lives there |
//! |---|---|
//! | [`port`] | HTTP/2 connections |
//! | [`calls`] | which code serves a call, and on which task; [`request`] and [`reply`] are the two sides of its stream |
//! | [`direct`] | sends, receives and acknowledgements, without the generated code |
//! | [`joining`] | single sends and acknowledgements that share a request to the leader |
//! | [`transcode`] | batches that are stored without decoding their messages |
//! | [`service`] | the gRPC services; one module per RPC family behind them |
//! | [`headers`] | who calls and how long they wait |
//! | [`access`] | the credential and the intents of a call |
//! | [`admin`] | the binding of the admin service |
//! | [`validate`] | the rules of this protocol on names, messages and durations |
//! | [`tags`] | filters of type TAG |
//! | [`equality`] | comparisons of fields that are usually empty |
//! | [`status`] | refusals in the codes that an SDK knows |
//! | [`sdk_rules`] | what an official SDK gets otherwise than others |
//! | [`settings`] | telemetry |
//! | [`route`] | routes, assignments, and the addresses in them |
//! | [`send`], [`receive`], [`receipts`], [`offsets`], [`clients`], [`lite`] | the other RPCs |
//!
//! Between protobuf and our own messages: `ledgermq_edge::request::wire::protobuf`.

pub mod access;
pub mod admin;
mod calls;
mod clients;
mod direct;
mod equality;
#[doc(hidden)]
pub mod fuzzing;
pub mod headers;
mod joining;
mod keys;
mod lite;
mod offsets;
mod port;
mod receipts;
mod receive;
mod reply;
mod request;
pub mod route;
mod sdk_rules;
mod send;
pub mod service;
mod settings;
mod status;
mod tags;
mod transcode;
mod unfinished;
mod validate;

use std::sync::Arc;

use ledgermq_edge::Edge;

use crate::route::{AdvertisedAddress, RouteEndpoints};

#[derive(Debug, Clone)]
pub struct FrontConfig {
    pub route_endpoints: RouteEndpoints,
    /// What routes name when the client's request has no access point to echo.
    pub advertised: AdvertisedAddress,
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Front {
    edge: Edge,
    config: Arc<FrontConfig>,
}

impl Front {
    pub fn new(config: FrontConfig, edge: Edge) -> Self {
        Self { edge, config: Arc::new(config) }
    }
}
