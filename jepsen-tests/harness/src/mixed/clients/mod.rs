//! A writer and a reader for each protocol. They connect on first use, and keep no accounts.

pub mod grpc;
pub mod http;
pub mod kafka;
pub mod kafka_admin;
pub mod kafka_group;
pub mod mqtt;
pub mod remoting;
pub mod tail;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, bail};
use ledgermq_checkers::accounts::Delivery;
use ledgermq_common::clock::UnixMillis;

use super::context::Actor;

/// How long a reader waits for messages.
const POLL: Duration = Duration::from_secs(1);
/// How long a node may hold a request.
const HOLD: Duration = Duration::from_secs(3);
const LEASE: Duration = Duration::from_secs(10);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(8);
pub const AFTER_ERROR: Duration = Duration::from_millis(300);
/// The user property that has the number of the message.
pub const PROPERTY: &str = "app_number";

/// The messages of one send.
#[derive(Clone)]
pub struct Request {
    pub key: String,
    pub tag: &'static str,
    /// Numbers and bodies. A tombstone has an empty body, and is sent alone.
    pub messages: Vec<(usize, Vec<u8>)>,
    pub deliver_at: Option<UnixMillis>,
    /// In Unix milliseconds, for the protocols that let the application choose it.
    pub born_ms: i64,
    pub is_compressed: bool,
    /// The SDK combines the messages and chooses their ids.
    pub is_auto_batched: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    Commit,
    Abort,
    Recall,
}

pub trait Writer: Default + Send + 'static {
    /// One attempt. Another call with the same request is a retry.
    fn send(
        &mut self,
        actor: &mut Actor,
        request: &Request,
    ) -> impl Future<Output = anyhow::Result<()>> + Send;

    /// Applies to the last send.
    fn decide(
        &mut self,
        _: &mut Actor,
        decision: Decision,
    ) -> impl Future<Output = anyhow::Result<()>> + Send {
        async move { bail!("this writer does not support {decision:?}") }
    }

    /// Whether the broker can recognize a repetition of the request.
    fn can_repeat(&self, request: &Request) -> bool {
        !request.is_auto_batched
    }

    /// Called after a failure.
    fn disconnect(&mut self);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Settlement {
    Ack,
    Nack,
    DeadLetter,
}

pub trait Reader: Send + 'static {
    /// A poll may return what the broker sent before it began.
    const IS_BUFFERED: bool = false;

    fn poll(&mut self, actor: &mut Actor) -> impl Future<Output = anyhow::Result<Vec<Delivery>>> + Send;

    /// Applies to all deliveries of the last poll.
    fn settle(
        &mut self,
        actor: &mut Actor,
        how: Settlement,
    ) -> impl Future<Output = anyhow::Result<()>> + Send;

    /// Called after a failure. The reader keeps its position.
    fn disconnect(&mut self) {}

    /// Forgets what an application forgets when its process ends.
    fn restart(&mut self);
}

/// Limits the time of an attempt, since a frozen node never responds.
pub async fn attempt<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::time::timeout(ATTEMPT_TIMEOUT, work).await.context("no response")?
}

/// In turn, four ids that are one run of a RocketMQ 4 client, and four that have none.
fn message_id(number: usize) -> String {
    if number % 8 < 4 {
        format!("AC11000204D2{:08X}{number:012X}", number / 8)
    } else {
        format!("{number:032X}")
    }
}

fn number_of(message_id: &str) -> Option<usize> {
    usize::from_str_radix(message_id.get(20..)?, 16).ok()
}

/// Leaves out the properties that brokers and SDKs add.
fn user_properties<'a>(all: impl IntoIterator<Item = (&'a str, &'a str)>) -> BTreeMap<String, String> {
    let own = all.into_iter().filter(|(name, _)| name.starts_with("app_"));
    own.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}
