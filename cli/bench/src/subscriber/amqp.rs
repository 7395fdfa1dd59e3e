//! A consumer of a RabbitMQ queue. Each body must fit in one frame.
//!
//! AMQP 0-9-1 confirms an acknowledgement only by the commit of a transaction. RabbitMQ responds when the channel has
//! passed it to the queue, which is before it is replicated. It is at most the prefetch ahead, because a quorum queue
//! delivers more only when it has applied the acknowledgement.

use std::cell::{Cell, RefCell};

use anyhow::Context as _;
use bytes::{Buf as _, BytesMut};
use tokio::sync::Notify;

use super::{PREFETCH, Subscriber};
use crate::publisher::amqp::{ACK, BODY, HEAD_BYTES, METHOD, TX_COMMIT, frame};
use crate::publisher::{self, Dialect as _, Event};
use crate::wire::Wire;

const QOS: &[u8] = &[0, 60, 0, 10];
const CONSUME: &[u8] = &[0, 60, 0, 20];
const DELIVER: &[u8] = &[0, 60, 0, 60];
const CONSUMER_TAG: &[u8] = b"\x01c";

pub(crate) struct Amqp {
    wire: Wire,
    /// Opens the channel, and reads the frames that are no deliveries.
    dialect: RefCell<publisher::Amqp>,
    topic: String,
    /// Of the message whose body comes next.
    delivery_tag: Cell<u64>,
    is_cumulative: bool,
    confirmed: Notify,
}

impl Amqp {
    pub async fn connect(address: &str, topic: &str, is_cumulative: bool) -> anyhow::Result<Self> {
        let frame_bytes = |input: &[u8]| Some(HEAD_BYTES + input.get(3..HEAD_BYTES)?.get_u32() as usize + 1);
        let wire = Wire::connect(address, frame_bytes).await?;
        let (dialect, mut out) = (publisher::Amqp::transactional(), BytesMut::new());
        dialect.greet(&mut out);
        wire.write(&out).await?;
        let (dialect, topic) = (RefCell::new(dialect), topic.to_owned());
        Ok(Self { wire, dialect, topic, delivery_tag: Cell::new(0), is_cumulative, confirmed: Notify::new() })
    }

    fn subscribe(&self, out: &mut BytesMut) {
        // No limit in bytes, and a limit in messages for each consumer.
        frame(out, METHOD, 1, &[QOS, &[0; 4], &(PREFETCH as u16).to_be_bytes(), &[0]]);
        // No flags and no arguments follow the tag.
        let queue = self.topic.as_bytes();
        frame(out, METHOD, 1, &[CONSUME, &[0, 0, queue.len() as u8], queue, CONSUMER_TAG, &[0; 5]]);
    }
}

impl Subscriber for Amqp {
    type Receipt = u64;

    async fn receive(&self, _: usize, mut deliver: impl FnMut(&[u8], u64)) -> anyhow::Result<()> {
        let mut input = self.wire.read().await?;
        let payload = &input[HEAD_BYTES..input.len() - 1];
        if input[0] == BODY {
            deliver(payload, self.delivery_tag.get());
        } else if input[0] == METHOD && payload.starts_with(DELIVER) {
            let mut rest =
                payload.get(DELIVER.len() + CONSUMER_TAG.len()..).context("a truncated delivery")?;
            self.delivery_tag.set(rest.try_get_u64()?);
        } else {
            let mut out = BytesMut::new();
            let event = self.dialect.borrow_mut().read(&mut input, &mut out)?;
            match event {
                Some(Event::Ready) => self.subscribe(&mut out),
                Some(Event::Confirmed { .. }) => self.confirmed.notify_one(),
                _ => {}
            }
            if !out.is_empty() {
                self.wire.write(&out).await?;
            }
        }
        Ok(())
    }

    async fn acknowledge(&self, receipts: Vec<u64>) -> anyhow::Result<()> {
        let (mut out, skipped) = (BytesMut::new(), if self.is_cumulative { receipts.len() - 1 } else { 0 });
        for tag in &receipts[skipped..] {
            frame(&mut out, METHOD, 1, &[ACK, &tag.to_be_bytes(), &[self.is_cumulative.into()]]);
        }
        frame(&mut out, METHOD, 1, &[TX_COMMIT]);
        self.wire.write(&out).await?;
        self.confirmed.notified().await;
        Ok(())
    }
}
