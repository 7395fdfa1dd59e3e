//! The Rust SDK and the test cluster, as an application's tests use them.

mod administration;
mod cluster;
mod consuming;
mod examples;
mod mutual_tls;
mod producing;
mod released_config;
mod tracing_context;
