//! Load and measurement: what a running cluster does, beside what its disk can do.
//!
//! | Module | Measures |
//! |---|---|
//! | [`produce`] | sends per second and their latency |
//! | [`producer_performance`] | the same, as Kafka's own tool reports it |
//! | [`consume`] | receives with acknowledgement per second |
//! | [`end_to_end`] | from the start of a send to the arrival at a waiting consumer |
//! | [`whole_path`] | sends, receives and confirmed acknowledgements together, of any broker |
//! | [`delayed`] | how late delayed messages come while many wait, and how fast many fire |
//! | [`firing`] | how late timers fire when very many come due at a steady rate |
//! | [`transactions`] | transactions or messages per second, all of them counted |
//! | [`in_order`] | sends per second to many message groups |
//! | [`drain`] | how fast a backlog is received and acknowledged: by a filter, in order |
//! | [`stream`] | how fast the stream consumer drains a backlog |
//! | [`table`] | nothing: fills and updates a table of keys |
//! | [`backlog`] | nothing: reads old messages at a limited rate |
//! | [`fill`] | nothing: sends until so much is stored |
//! | [`steady`] | sends at a steady rate, while something else goes on |
//! | [`failover`] | the longest time without an acknowledgement when a leader dies |
//! | [`mqtt`] | QoS 1 messages per second, and deliveries to many subscribers |
//! | [`conditions`] | nothing: slows the syncs and the network of every broker |
//! | [`reads`] | what a process read of files |
//! | [`cost`] | CPU seconds, written bytes and memory of the server processes |
//! | [`disk`] | fdatasync latency and sequential bandwidth of the disk below |
//!
//! The load shares the machine with the servers, so it is built to cost little: one task per
//! message in flight, no channel, no lock that is waited for on a single-threaded runtime.

pub mod backlog;
pub mod conditions;
pub mod consume;
pub mod cost;
pub mod delayed;
pub mod disk;
pub mod drain;
pub mod end_to_end;
pub mod failover;
pub mod fill;
pub mod firing;
pub mod in_order;
mod latency;
pub mod mqtt;
pub mod produce;
pub mod producer_performance;
mod publisher;
pub mod reads;
mod remoting;
pub mod steady;
pub mod stream;
mod subscriber;
pub mod table;
mod ticks;
pub mod transactions;
pub mod whole_path;
mod wire;

pub use latency::{Latency, LatencyRecorder};

/// For the loads whose topic the user names.
async fn connect(
    access_points: &str,
    options: ledgermq_client::ClientOptions,
) -> Result<ledgermq_client::Client, ledgermq_client::ConnectError> {
    let client = ledgermq_client::Client::connect(access_points, options).await?;
    client.allow_kafka_names();
    Ok(client)
}
