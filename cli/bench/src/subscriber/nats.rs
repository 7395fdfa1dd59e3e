//! A durable push consumer of NATS JetStream, which the broker's script creates with the prefetch as its
//! `max_ack_pending`. A delivery is `MSG subject subscription reply size`, and an empty message to `reply`
//! acknowledges it.

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use tokio::sync::Notify;

use super::Subscriber;
use crate::wire::Wire;

const DELIVERIES: &str = "1";
const CONFIRMATIONS: &str = "2";

pub(crate) struct Nats {
    wire: Wire,
    inbox: String,
    is_cumulative: bool,
    confirmed: Notify,
}

impl Nats {
    pub async fn connect(address: &str, topic: &str, is_cumulative: bool) -> anyhow::Result<Self> {
        let wire = Wire::connect(address, frame_bytes).await?;
        let inbox = format!("_INBOX.{:x}", rand::random::<u64>());
        let greeting = format!(
            "CONNECT {{\"verbose\":false}}\r\nSUB {inbox} {CONFIRMATIONS}\r\nSUB delivered.{topic} {DELIVERIES}\r\n"
        );
        wire.write(greeting.as_bytes()).await?;
        Ok(Self { wire, inbox, is_cumulative, confirmed: Notify::new() })
    }
}

impl Subscriber for Nats {
    /// The subject to reply to.
    type Receipt = Bytes;

    async fn receive(&self, _: usize, mut deliver: impl FnMut(&[u8], Bytes)) -> anyhow::Result<()> {
        let frame = self.wire.read().await?.freeze();
        let line = first_line(&frame).context("a frame that is not text")?;
        let mut words = line.split_ascii_whitespace();
        match (words.next(), words.nth(1), words.next()) {
            (Some("MSG"), Some(DELIVERIES), Some(reply)) => {
                deliver(&frame[line.len()..frame.len() - 2], frame.slice_ref(reply.as_bytes()));
            }
            (Some("MSG"), Some(CONFIRMATIONS), size) => {
                ensure!(size == Some("0"), "an acknowledgement was rejected: {}", frame.escape_ascii());
                self.confirmed.notify_one();
            }
            (Some("PING"), ..) => self.wire.write(b"PONG\r\n").await?,
            (Some("-ERR"), ..) => bail!("{}", line.trim_end()),
            _ => {}
        }
        Ok(())
    }

    async fn acknowledge(&self, receipts: Vec<Bytes>) -> anyhow::Result<()> {
        let (last, earlier) = receipts.split_last().context("nothing to acknowledge")?;
        let mut out = Vec::new();
        for receipt in earlier.iter().filter(|_| !self.is_cumulative) {
            out.extend_from_slice(b"PUB ");
            out.extend_from_slice(receipt);
            out.extend_from_slice(b" 0\r\n\r\n");
        }
        // The server takes them in order, so one reply confirms all.
        out.extend(format!("PUB {} {} 0\r\n\r\n", std::str::from_utf8(last)?, self.inbox).bytes());
        self.wire.write(&out).await?;
        self.confirmed.notified().await;
        Ok(())
    }

    async fn close(self) -> anyhow::Result<()> {
        self.wire.write(format!("UNSUB {DELIVERIES}\r\nPING\r\n").as_bytes()).await?;
        while !self.wire.read().await?.starts_with(b"PONG") {}
        Ok(())
    }
}

fn first_line(input: &[u8]) -> Option<&str> {
    std::str::from_utf8(&input[..=input.iter().position(|byte| *byte == b'\n')?]).ok()
}

/// A line, and after that of a message its payload and another line end.
fn frame_bytes(input: &[u8]) -> Option<usize> {
    let line = first_line(input)?;
    if !line.starts_with("MSG ") {
        return Some(line.len());
    }
    Some(line.len() + line.split_ascii_whitespace().next_back()?.parse::<usize>().ok()? + 2)
}
