//! NATS JetStream: a message is published with a subject to reply to, whose last part is its number.

use std::fmt::Write as _;

use anyhow::{Context as _, bail};
use bytes::{Buf as _, Bytes, BytesMut};

use super::{Dialect, Event};

pub(crate) struct Nats {
    inbox: String,
}

impl Default for Nats {
    fn default() -> Self {
        Self { inbox: format!("_INBOX.{:x}", rand::random::<u64>()) }
    }
}

impl Dialect for Nats {
    fn greet(&self, out: &mut BytesMut) {
        // Writing to memory cannot fail.
        let _ = write!(out, "CONNECT {{\"verbose\":false}}\r\nSUB {}.* 1\r\nPING\r\n", self.inbox);
    }

    fn publish(&mut self, first: u64, topic: &str, bodies: &[&Bytes], out: &mut BytesMut) {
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
                let number = words.next().and_then(|subject| subject.rsplit('.').next());
                let number = number.context("a reply without a subject")?.parse()?;
                let is_stored = !std::str::from_utf8(json)?.contains("\"error\"");
                Event::Confirmed { numbers: number..=number, is_stored }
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
