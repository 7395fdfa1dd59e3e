//! Starts a real three-node LedgerMQ cluster inside a test.
//!
//! The brokers run in the test's process, on loopback ports and in a temporary directory, so a test needs no binary,
//! container or privilege. Any number of clusters can run in parallel. Like the broker, this crate needs Linux.
//!
//! ```
//! use ledgermq_client::Message;
//! use ledgermq_testing::{Cluster, TopicType};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = Cluster::start().await?;
//! cluster.create_topic("orders", TopicType::Normal).await?;
//! let producer = cluster.client().producer();
//!
//! let killed = cluster.kill_leader().await?;
//! producer.send(Message::new("orders", "sent during the election")).await?;
//! cluster.restart(killed).await?;
//!
//! cluster.partition().await?;
//! producer.send(Message::new("orders", "sent during the partition")).await?;
//! cluster.heal();
//! # Ok(()) }
//! ```
//!
//! # Effects on the process
//!
//! Each node has its own threads, so the test can use any Tokio runtime whose clock is not paused. The brokers install
//! no panic hook, signal handler, `tracing` subscriber or TLS provider, and never exit the process. They log to the
//! global `tracing` subscriber if the test has set one. Their only process-wide effect is that they raise the soft
//! limit on open files to the hard limit, which parallel clusters need.

#![warn(missing_docs)]

mod builder;
mod cluster;
pub mod config;
mod error;
mod frozen;
mod network;
mod node;

pub use builder::ClusterBuilder;
pub use cluster::Cluster;
pub use error::{Error, Result};
pub use ledgermq_client::TopicType;
pub use ledgermq_common::NodeId;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

// Compiles the Rust example of the quickstart. The SDK cannot do that, because its package lacks the file.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/start/quickstart.md")]
struct Quickstart;
