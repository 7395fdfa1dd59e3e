//! AMQP 0-9-1 with RabbitMQ's publisher confirms: persistent messages to the queue that has the topic's name, as the
//! user `guest`. A frame, big endian:
//!
//! | Bytes | Field |
//! |---|---|
//! | 1 | kind: 1 method, 2 content header, 3 body |
//! | 2 | channel; 0 is the connection |
//! | 4 | length of the payload |
//! | … | payload; of a method its class, its number and its arguments |
//! | 1 | 0xCE |

use anyhow::bail;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use super::{Dialect, Event};

pub(crate) const HEAD_BYTES: usize = 7;
const FRAME_BYTES_MAX: u32 = 128 * 1024;
pub(crate) const METHOD: u8 = 1;
const CONTENT_HEADER: u8 = 2;
pub(crate) const BODY: u8 = 3;

const CONNECTION_START: &[u8] = &[0, 10, 0, 10];
const CONNECTION_START_OK: &[u8] = &[0, 10, 0, 11];
const CONNECTION_TUNE: &[u8] = &[0, 10, 0, 30];
const CONNECTION_TUNE_OK: &[u8] = &[0, 10, 0, 31];
const CONNECTION_OPEN: &[u8] = &[0, 10, 0, 40];
const CONNECTION_OPEN_OK: &[u8] = &[0, 10, 0, 41];
const CONNECTION_CLOSE: &[u8] = &[0, 10, 0, 50];
const CHANNEL_OPEN: &[u8] = &[0, 20, 0, 10];
const CHANNEL_OPEN_OK: &[u8] = &[0, 20, 0, 11];
const CHANNEL_CLOSE: &[u8] = &[0, 20, 0, 40];
const PUBLISH: &[u8] = &[0, 60, 0, 40];
const RETURN: &[u8] = &[0, 60, 0, 50];
pub(crate) const ACK: &[u8] = &[0, 60, 0, 80];
const NACK: &[u8] = &[0, 60, 0, 120];
const CONFIRM_SELECT: &[u8] = &[0, 85, 0, 10];
const CONFIRM_SELECT_OK: &[u8] = &[0, 85, 0, 11];
const TX_SELECT: &[u8] = &[0, 90, 0, 10];
const TX_SELECT_OK: &[u8] = &[0, 90, 0, 11];
pub(crate) const TX_COMMIT: &[u8] = &[0, 90, 0, 20];
const TX_COMMIT_OK: &[u8] = &[0, 90, 0, 21];

/// No client properties, the mechanism, user and password, the locale.
const GUEST: &[u8] = b"\0\0\0\0\x05PLAIN\0\0\0\x0c\0guest\0guest\x05en_US";
/// Without this flag a message that reaches no queue would be confirmed without a word.
const MANDATORY: &[u8] = &[1];
/// Of all properties only the delivery mode, which is 2.
const PERSISTENT: &[u8] = &[0x10, 0, 2];

#[derive(Default)]
pub(crate) struct Amqp {
    /// The confirmed commits of a channel that has transactions instead of publisher confirms.
    commits: Option<u64>,
}

impl Amqp {
    /// Each message is a transaction.
    pub(crate) fn transactional() -> Self {
        Self { commits: Some(0) }
    }
}

impl Dialect for Amqp {
    fn greet(&self, out: &mut BytesMut) {
        out.put_slice(b"AMQP\0\0\x09\x01");
    }

    fn publish(&mut self, _: u64, topic: &str, bodies: &[&Bytes], out: &mut BytesMut) {
        for body in bodies {
            frame(out, METHOD, 1, &[PUBLISH, &[0, 0, 0, topic.len() as u8], topic.as_bytes(), MANDATORY]);
            frame(out, CONTENT_HEADER, 1, &[&[0, 60, 0, 0], &(body.len() as u64).to_be_bytes(), PERSISTENT]);
            for piece in body.chunks(FRAME_BYTES_MAX as usize - HEAD_BYTES - 1) {
                frame(out, BODY, 1, &[piece]);
            }
            if self.commits.is_some() {
                frame(out, METHOD, 1, &[TX_COMMIT]);
            }
        }
    }

    fn read(&mut self, input: &mut BytesMut, out: &mut BytesMut) -> anyhow::Result<Option<Event>> {
        let Some(mut length) = input.get(3..HEAD_BYTES) else { return Ok(None) };
        let end = HEAD_BYTES + length.get_u32() as usize;
        if input.len() <= end {
            return Ok(None);
        }
        let whole = input.split_to(end + 1);
        let method = whole[HEAD_BYTES..end].split_at_checked(4).filter(|_| whole[0] == METHOD);
        let Some((method, mut arguments)) = method else { return Ok(Some(Event::Other)) };
        match method {
            CONNECTION_START => frame(out, METHOD, 0, &[CONNECTION_START_OK, GUEST]),
            CONNECTION_TUNE => {
                // One channel, no heartbeats; then the virtual host "/".
                frame(
                    out,
                    METHOD,
                    0,
                    &[CONNECTION_TUNE_OK, &[0, 1], &FRAME_BYTES_MAX.to_be_bytes(), &[0, 0]],
                );
                frame(out, METHOD, 0, &[CONNECTION_OPEN, b"\x01/\0\0"]);
            }
            CONNECTION_OPEN_OK => frame(out, METHOD, 1, &[CHANNEL_OPEN, &[0]]),
            CHANNEL_OPEN_OK if self.commits.is_some() => frame(out, METHOD, 1, &[TX_SELECT]),
            CHANNEL_OPEN_OK => frame(out, METHOD, 1, &[CONFIRM_SELECT, &[0]]),
            CONFIRM_SELECT_OK | TX_SELECT_OK => return Ok(Some(Event::Ready)),
            TX_COMMIT_OK => {
                let number = *self.commits.insert(self.commits.unwrap_or(0) + 1);
                return Ok(Some(Event::Confirmed { numbers: number..=number, is_stored: true }));
            }
            ACK | NACK => {
                let last = arguments.try_get_u64()?;
                let covers_earlier = arguments.try_get_u8()? & 1 == 1;
                let first = if covers_earlier { 0 } else { last };
                return Ok(Some(Event::Confirmed { numbers: first..=last, is_stored: method == ACK }));
            }
            CONNECTION_CLOSE | CHANNEL_CLOSE | RETURN => bail!("rejected: {}", arguments.escape_ascii()),
            _ => {}
        }
        Ok(Some(Event::Other))
    }
}

pub(crate) fn frame(out: &mut BytesMut, kind: u8, channel: u16, payload: &[&[u8]]) {
    out.put_u8(kind);
    out.put_u16(channel);
    out.put_u32(payload.iter().map(|part| part.len() as u32).sum());
    payload.iter().for_each(|part| out.put_slice(part));
    out.put_u8(0xce);
}
