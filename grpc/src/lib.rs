//! The front for RocketMQ 5 clients: `apache.rocketmq.v2.MessagingService`, and our own `Batch` and `Offsets`
//! beside it. It translates and nothing else; what is asked is carried out by the [`Edge`].
//!
//! ```text
//! client ─► port ─► direct or service ─► headers ─► validate ─► a typed call of Edge ─► status ─► client
//! ```
//!
//! | Module | What lives there |
//! |---|---|
//! | [`port`] | connections, and which code a call goes to |
//! | [`direct`] | sends, receives and acknowledgements, without the generated code |
//! | [`service`] | the gRPC services; one module per RPC family behind them |
//! | [`headers`] | who calls and how long they wait |
//! | [`access`] | whose request it is, and what it takes |
//! | [`validate`] | what is wrong with a request |
//! | [`status`] | refusals in the codes that an SDK knows |
//! | [`sdk_rules`] | what an official SDK gets otherwise than others |
//! | [`settings`] | telemetry |
//! | [`consumers`] | what consumers said of themselves |
//! | [`route`] | routes, assignments, and the addresses in them |
//! | [`send`], [`receive`], [`receipts`], [`offsets`], [`clients`], [`lite`] | the other RPCs |
//!
//! Between protobuf and our own messages: `ledgermq_edge::protobuf`.

pub mod access;
mod clients;
mod consumers;
mod direct;
#[doc(hidden)]
pub mod fuzzing;
pub mod headers;
mod lite;
mod offsets;
mod port;
mod receipts;
mod receive;
pub mod route;
mod sdk_rules;
mod send;
pub mod service;
mod settings;
mod status;
mod validate;

use std::sync::Arc;

use ledgermq_edge::Edge;

use crate::consumers::Consumers;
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
    consumers: Arc<Consumers>,
}

impl Front {
    pub fn new(config: FrontConfig, edge: Edge) -> Self {
        Self { edge, config: Arc::new(config), consumers: Arc::default() }
    }
}
