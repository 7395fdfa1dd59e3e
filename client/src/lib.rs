//! The async Rust SDK of LedgerMQ, a RocketMQ-compatible message broker. It runs on tokio.
//!
//! ```no_run
//! use ledgermq_client::{Client, Message};
//!
//! #[tokio::main]
//! async fn main() -> ledgermq_client::Result<()> {
//!     let client = Client::builder("127.0.0.1:8081;127.0.0.1:8082").connect().await?;
//!     client.admin().topics().create("orders").await?;
//!     client.producer().send(Message::new("orders", "hello")).await?;
//!
//!     let mut messages = client.consumer("billing").subscribe("orders").stream().await?;
//!     while let Some(message) = messages.try_next().await? {
//!         println!("{:?}", message.body);
//!         message.ack().await?;
//!     }
//!     Ok(())
//! }
//! ```
//!
//! # Where to start
//!
//! | Task | API |
//! |---|---|
//! | Connect, with credentials and TLS | [`Client::builder`] |
//! | Send and wait for each result | [`Producer`], [`Message`] |
//! | Send many messages quickly | [`BatchingProducer`] |
//! | Send to several topics atomically | [`Batch`] |
//! | Tie a message to a local transaction | [`TransactionalProducer`] |
//! | Consume a stream of messages | [`Client::consumer`], [`MessageStream`], [`Delivery`] |
//! | Run a handler for each message | [`ConsumerBuilder::handle`], [`Consumer`] |
//! | Receive and acknowledge with explicit calls | [`SimpleConsumer`] |
//! | Read queues by offset | [`PullConsumer`] |
//! | Receive every message in every instance | [`BroadcastConsumer`] |
//! | Manage topics and consumer groups | [`Admin`] |
//! | Monitor the client | [`Client::events`], [`Client::statistics`], [`TraceContext`] |
//!
//! # Guarantees
//!
//! - A successful send has been synced to disk by a majority of its broker group.
//! - Requests are retried across nodes and leader elections until the client's total deadline, and the broker
//!   deduplicates the retries of a send.
//! - Delivery is at least once: a message that is not acknowledged in time is redelivered.
//! - A body that does not match its digest never reaches the application.
//!
//! # Errors
//!
//! Every error type has `kind`, `is_retryable` and `is_outcome_unknown`, and converts to [`Error`] with `?`.
//!
//! # Cancellation safety
//!
//! Any future of this crate may be dropped, for example by `tokio::select!` or a timeout, and the client remains
//! usable. Dropping a future stops its retries but does not undo a request that was already sent. Methods whose
//! effect matters describe the consequences under "Cancellation safety".
//!
//! # Features
//!
//! `opentelemetry` propagates the context of `tracing` spans in the message properties `traceparent` and
//! `tracestate`, through `tracing-opentelemetry` 0.34. It also raises the SDK's spans from DEBUG to INFO.

#![warn(missing_docs, unnameable_types)]

mod access_point;
mod admin;
mod batch;
mod batching;
mod broadcast;
mod builder;
mod client;
mod connection;
mod consumer;
mod error;
mod hedging;
mod keys;
mod message;
mod message_id;
mod monitor;
mod options;
mod payload;
mod producer;
mod pull;
mod retry;
mod send_codec;
mod send_order;
mod session;
mod stream;
mod tls;
mod token;
mod trace;
mod transaction;
mod transport;

pub use access_point::{AccessPoint, AccessPoints};
pub use admin::{
    Admin, BrokerGroupInfo, ClusterInfo, ConsumerGroups, DeadLetter, GroupDetails, GroupInfo, GroupSettings,
    Lag, NewTopic, NodeInfo, Retention, StoredMessage, TopicDetails, TopicInfo, TopicType, Topics,
};
pub use batch::{Batch, BatchReceipt, BatchedReceipt};
pub use batching::{BatchingProducer, BatchingProducerBuilder, PendingSend};
pub use broadcast::{BROADCAST_QUEUES_MAX, BroadcastConsumer, BroadcastOptions};
pub use builder::ClientBuilder;
pub use bytes::Bytes;
pub use client::Client;
pub use consumer::{ConsumerOptions, Filter, SimpleConsumer};
pub use error::{
    AccessPointSyntaxError, AckError, AdminError, BatchError, ConnectError, CorruptBody, EndTransactionError,
    Error, ErrorKind, GroupWasReset, MalformedAnswer, NoAnswerInTime, OffsetBehind, OffsetOutOfRange,
    PullError, ReceiveError, Refused, Result, SendError, TlsSetupError, UnreachableAccessPoint,
};
pub use keys::KeyReader;
pub use ledgermq_common::clock::{Clock, UnixMillis};
pub use message::{Message, PulledMessage, ReceivedHalf, ReceivedMessage, SendReceipt};
pub use message_id::MessageIdSource;
pub use monitor::{ConnectionEvent, ConnectionEvents, Statistics};
pub use options::{ClientOptions, Credentials, TlsMode};
pub use producer::Producer;
pub use pull::{Position, PullConsumer, PullOptions, Pulled, Queue};
pub use stream::{Confirmation, Consumer, ConsumerBuilder, Delivery, HandlerError, MessageStream, Order};
pub use token::BearerToken;
pub use trace::TraceContext;
pub use transaction::{Outcome, Transaction, TransactionChecker, TransactionalProducer};

/// The protobuf and gRPC types in the signatures of [`Admin`], and RocketMQ's status codes.
///
/// Messages that no method of [`Admin`] takes or returns are internal to the cluster and may change.
pub mod proto {
    pub use ledgermq_proto::{admin, rocketmq};
    pub use prost_types;
    pub use tonic::{Status, Streaming};
}

/// The traits and types of other libraries that appear in this crate's signatures.
pub mod external {
    pub use futures_util::Stream;
    pub use serde::Serialize;
    pub use serde::de::DeserializeOwned;
    pub use tracing::Span;
}

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
