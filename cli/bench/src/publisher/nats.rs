//! NATS JetStream: a message is published with a subject to reply to, whose last part is its number.
//!
//! A batch has all waiting messages and one confirmation. Its id is `CONNECTION-FIRST-LAST`.

use std::fmt::Write as _;
use std::ops::RangeInclusive;

use anyhow::{Context as _, bail};
use bytes::{Buf as _, Bytes, BytesMut};

use super::{Dialect, Event};

/// The server's limit for an atomic batch.
const BATCH_MESSAGES_MAX: usize = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NatsBatches {
    /// Stored as a whole, with `allow_atomic`.
    Atomic,
    /// Stored as they arrive, with `allow_batched`.
    Fast,
}

pub(crate) struct Nats {
    connection: u64,
    inbox: String,
    batches: Option<NatsBatches>,
}

impl Default for Nats {
    fn default() -> Self {
        Self::new(None)
    }
}

impl Nats {
    pub fn new(batches: Option<NatsBatches>) -> Self {
        let connection = rand::random::<u64>();
        Self { connection, inbox: format!("_INBOX.{connection:x}"), batches }
    }

    fn publish_batch(
        &self,
        kind: NatsBatches,
        first: u64,
        topic: &str,
        bodies: &[&Bytes],
        out: &mut BytesMut,
    ) {
        let (inbox, count) = (&self.inbox, bodies.len());
        let id = format!("{:x}-{first}-{}", self.connection, first + count as u64 - 1);
        for (sequence, body) in (1..).zip(bodies) {
            let (is_last, bytes) = (sequence == count, body.len());
            let _ = match kind {
                NatsBatches::Atomic => {
                    let commit = if is_last { "Nats-Batch-Commit: 1\r\n" } else { "" };
                    let headers = format!(
                        "NATS/1.0\r\nNats-Batch-Id: {id}\r\nNats-Batch-Sequence: {sequence}\r\n{commit}\r\n"
                    );
                    let reply = if is_last { format!(" {inbox}.{id}") } else { String::new() };
                    write!(
                        out,
                        "HPUB {topic}{reply} {} {}\r\n{headers}",
                        headers.len(),
                        headers.len() + bytes
                    )
                }
                NatsBatches::Fast => {
                    // Start, append or commit. The number before `fail` asks for few flow acknowledgements.
                    let operation = if is_last { 2 } else { u8::from(sequence > 1) };
                    write!(out, "PUB {topic} {inbox}.{id}.1000.fail.{sequence}.{operation}.$FI {bytes}\r\n")
                }
            };
            out.extend_from_slice(body);
            out.extend_from_slice(b"\r\n");
        }
    }
}

/// The numbers of the messages that a reply to this subject concerns.
fn numbers_of(subject: &str) -> Option<RangeInclusive<u64>> {
    let id = subject.rsplit('.').nth(if subject.ends_with(".$FI") { 5 } else { 0 })?;
    let mut numbers = id.rsplit('-').map(str::parse);
    let last = numbers.next()?.ok()?;
    Some(numbers.next().unwrap_or(Ok(last)).ok()?..=last)
}

impl Dialect for Nats {
    fn greet(&self, out: &mut BytesMut) {
        // Writing to memory cannot fail.
        let _ = write!(
            out,
            "CONNECT {{\"verbose\":false,\"headers\":true}}\r\nSUB {}.> 1\r\nPING\r\n",
            self.inbox
        );
    }

    fn publish(&mut self, first: u64, topic: &str, bodies: &[&Bytes], out: &mut BytesMut) {
        if let Some(kind) = self.batches.filter(|_| bodies.len() > 1) {
            for (first, bodies) in
                (first..).step_by(BATCH_MESSAGES_MAX).zip(bodies.chunks(BATCH_MESSAGES_MAX))
            {
                self.publish_batch(kind, first, topic, bodies, out);
            }
            return;
        }
        for (number, body) in (first..).zip(bodies) {
            let _ = write!(out, "PUB {topic} {}.{number} {}\r\n", self.inbox, body.len());
            out.extend_from_slice(body);
            out.extend_from_slice(b"\r\n");
        }
    }

    fn read(&mut self, input: &mut BytesMut, out: &mut BytesMut) -> anyhow::Result<Option<Event>> {
        let mut lines = input.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"));
        let Some(line) = lines.next() else { return Ok(None) };
        let line = std::str::from_utf8(line)?;
        let mut taken = line.len();
        let mut words = line.split_ascii_whitespace();
        let event = match words.next() {
            Some("MSG") => {
                // A confirmation is one line of JSON.
                let Some(json) = lines.next() else { return Ok(None) };
                taken += json.len();
                let numbers = words.next().and_then(numbers_of).context("a reply with an unknown subject")?;
                let json = std::str::from_utf8(json)?;
                if json.contains(r#""type":"ack""#) {
                    Event::Other
                } else {
                    let is_stored = !json.contains(r#""error""#) && !json.contains(r#""type":"gap""#);
                    Event::Confirmed { numbers, is_stored }
                }
            }
            Some("PING") => {
                out.extend_from_slice(b"PONG\r\n");
                Event::Other
            }
            Some("PONG") => Event::Ready,
            Some("-ERR") => bail!("{}", line.trim_end()),
            _ => Event::Other,
        };
        input.advance(taken);
        Ok(Some(event))
    }
}
