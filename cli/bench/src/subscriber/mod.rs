//! Receives and acknowledges with as little work for each message as the protocols allow.
//!
//! One loop drives every broker. It waits for one confirmation at a time, which covers all messages that arrived during
//! the last wait, and it goes on receiving meanwhile. Each broker may have [`PREFETCH`] messages in flight.
//!
//! | Subscriber | Acknowledgement | Confirmation |
//! |---|---|---|
//! | [`Sdk`] | each message, in the SDK's joined requests | the responses |
//! | [`Nats`] | each message, or the last under the policy `AckAll` | the reply to the last |
//! | [`Kafka`] | the next offset | the response to OffsetCommit |
//! | [`Amqp`] | each message, or the last with `multiple`, in a transaction | `tx.commit-ok` |

mod amqp;
mod kafka;
mod nats;
mod sdk;

use std::convert::Infallible;

use anyhow::Context as _;
use tokio::sync::{mpsc, watch};

pub(crate) use amqp::Amqp;
pub(crate) use kafka::Kafka;
pub(crate) use nats::Nats;
pub(crate) use sdk::Sdk;

/// The messages that a broker may have delivered without having confirmed their acknowledgement.
pub const PREFETCH: usize = 1024;
/// The script of NATS creates a consumer of this name.
const GROUP: &str = "readers";

pub(crate) trait Subscriber: Sized {
    /// What identifies a delivery in its acknowledgement.
    type Receipt;
    /// `receive` is not called while this many deliveries are unconfirmed. By default the broker enforces the prefetch.
    const UNCONFIRMED_MAX: usize = usize::MAX;

    /// Waits for the broker, and hands over what it delivered, if anything. `room` is the rest of `UNCONFIRMED_MAX`.
    async fn receive(&self, room: usize, deliver: impl FnMut(&[u8], Self::Receipt)) -> anyhow::Result<()>;
    /// Returns when the broker has confirmed all. The receipts are in the order of delivery.
    async fn acknowledge(&self, receipts: Vec<Self::Receipt>) -> anyhow::Result<()>;
    /// Leaves nothing behind that could take messages from the next subscriber.
    async fn close(self) -> anyhow::Result<()> {
        Ok(())
    }
}

/// `arrived` checks a body and returns whether it is new. `confirmed` gets the number of new messages in each
/// confirmed acknowledgement.
pub(crate) async fn consume<S: Subscriber>(
    subscriber: &S,
    arrived: impl Fn(&[u8]) -> anyhow::Result<bool>,
    confirmed: impl Fn(u64),
) -> anyhow::Result<Infallible> {
    let (deliveries, mut delivered) = mpsc::unbounded_channel();
    let (unconfirmed, mut watched) = watch::channel(0);
    let receive = async {
        loop {
            let room = S::UNCONFIRMED_MAX - *watched.wait_for(|count| *count < S::UNCONFIRMED_MAX).await?;
            let deliver = |body: &[u8], receipt| {
                unconfirmed.send_modify(|count| *count += 1);
                // The receiver lives as long as this loop.
                let _ = deliveries.send((arrived(body), receipt));
            };
            subscriber.receive(room, deliver).await.context("cannot receive")?;
        }
    };
    let acknowledge = async {
        let mut batch = Vec::new();
        loop {
            let count = delivered.recv_many(&mut batch, usize::MAX).await;
            let (checks, receipts): (Vec<_>, Vec<_>) = batch.drain(..).unzip();
            let new = checks.into_iter().map(|is_new| is_new.map(u64::from)).sum::<anyhow::Result<u64>>()?;
            subscriber.acknowledge(receipts).await.context("cannot acknowledge")?;
            unconfirmed.send_modify(|unconfirmed| *unconfirmed -= count);
            confirmed(new);
        }
    };
    tokio::select! {
        biased;
        failed = receive => failed,
        failed = acknowledge => failed,
    }
}
