//! RocketMQ's `SendMessage` as HTTP/2 frames, with one call and a new id for each message.
//!
//! It sends the headers and fields that the Rust SDK sends, but it has no retries, hedging or timers. On a machine
//! that the load generator shares with the brokers, those take as much CPU time as the three brokers do.

use std::time::SystemTime;

use anyhow::{Context as _, bail};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_proto::framing::{self, Deframer};
use ledgermq_proto::rocketmq as wire;

use super::{Dialect, Event};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
/// Every server accepts frames of this size.
const FRAME_BYTES_MAX: usize = 16 * 1024;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const FIRST_WINDOW_BYTES: i64 = 65_535;
/// The send window that must be free before more messages are published. All waiting messages are published
/// together, so a workload may have at most this much in flight on one connection.
const PUBLISHED_BYTES_MAX: i64 = 2 * 1024 * 1024;
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
/// HPACK: a literal field that enters the dynamic table, a field by its index, and the index of the newest entry.
const INSERTED: u8 = 0x40;
const INDEXED: u8 = 0x80;
const NEWEST_INDEX: u8 = 62;
/// Each name and value is shorter than 127 bytes, so its length takes one byte.
const FIELDS: [(&str, &str); 11] = [
    (":method", "POST"),
    (":scheme", "http"),
    (":authority", "broker"),
    (":path", "/apache.rocketmq.v2.MessagingService/SendMessage"),
    ("te", "trailers"),
    ("content-type", "application/grpc"),
    ("grpc-timeout", "10S"),
    ("x-mq-language", "RUST"),
    ("x-mq-protocol", "v2"),
    ("x-mq-client-version", env!("CARGO_PKG_VERSION")),
    ("x-mq-client-id", "bench"),
];

pub(crate) struct Grpc {
    /// Makes the message ids of this connection unique.
    nonce: u64,
    send_window_bytes: i64,
    unreleased_bytes: u32,
}

impl Default for Grpc {
    fn default() -> Self {
        Self { nonce: rand::random(), send_window_bytes: FIRST_WINDOW_BYTES, unreleased_bytes: 0 }
    }
}

impl Dialect for Grpc {
    fn greet(&self, out: &mut BytesMut) {
        out.put_slice(PREFACE);
        frame(out, SETTINGS, 0, 0, &[]);
        frame(out, WINDOW_UPDATE, 0, 0, &(PUBLISHED_BYTES_MAX as u32).to_be_bytes());
    }

    fn has_room(&self) -> bool {
        self.send_window_bytes >= PUBLISHED_BYTES_MAX
    }

    fn publish(&mut self, first: u64, topic: &str, bodies: &[&Bytes], out: &mut BytesMut) {
        let born = SystemTime::UNIX_EPOCH + std::time::Duration::from_millis(SystemClock.now().get());
        let message = wire::Message {
            topic: Some(wire::Resource { name: topic.to_owned(), ..wire::Resource::default() }),
            system_properties: Some(wire::SystemProperties {
                body_encoding: wire::Encoding::Identity as i32,
                message_type: wire::MessageType::Normal as i32,
                born_timestamp: Some(born.into()),
                born_host: "bench".to_owned(),
                ..wire::SystemProperties::default()
            }),
            ..wire::Message::default()
        };
        let (mut request, mut encoded) = (wire::SendMessageRequest { messages: vec![message] }, Vec::new());
        for (number, body) in (first..).zip(bodies) {
            request.messages[0].body = Bytes::clone(body);
            if let Some(system) = &mut request.messages[0].system_properties {
                system.message_id = format!("01{:016X}{number:016X}", self.nonce);
            }
            encoded.clear();
            framing::put(&request, &mut encoded);
            let stream = (2 * number - 1) as u32;
            put_headers(out, stream);
            let mut pieces = encoded.chunks(FRAME_BYTES_MAX).peekable();
            while let Some(piece) = pieces.next() {
                frame(out, DATA, if pieces.peek().is_none() { END_STREAM } else { 0 }, stream, piece);
            }
            self.send_window_bytes -= encoded.len() as i64;
        }
    }

    fn read(&mut self, input: &mut BytesMut, out: &mut BytesMut) -> anyhow::Result<Option<Event>> {
        let Some(mut header) = input.get(..FRAME_HEADER_BYTES) else { return Ok(None) };
        let (bytes, kind, flags) = (header.get_uint(3) as usize, header.get_u8(), header.get_u8());
        let stream = header.get_u32();
        if input.len() < FRAME_HEADER_BYTES + bytes {
            return Ok(None);
        }
        input.advance(FRAME_HEADER_BYTES);
        let mut payload = input.split_to(bytes).freeze();
        let number = u64::from(stream).div_ceil(2);
        let confirmed = |is_stored| Ok(Some(Event::Confirmed { numbers: number..=number, is_stored }));
        match kind {
            DATA => {
                self.unreleased_bytes += bytes as u32;
                if self.unreleased_bytes as usize >= RESPONSE_BYTES_MAX {
                    let released = std::mem::take(&mut self.unreleased_bytes);
                    frame(out, WINDOW_UPDATE, 0, 0, &released.to_be_bytes());
                }
                return confirmed(is_ok(payload)?);
            }
            // This changes nothing if the response has confirmed the message.
            HEADERS if flags & END_STREAM != 0 => return confirmed(false),
            RST_STREAM => return confirmed(false),
            SETTINGS if flags & ACK == 0 => {
                frame(out, SETTINGS, ACK, 0, &[]);
                return Ok(Some(Event::Ready));
            }
            PING if flags & ACK == 0 => frame(out, PING, ACK, 0, &payload),
            WINDOW_UPDATE if stream == 0 => self.send_window_bytes += i64::from(payload.try_get_u32()?),
            GOAWAY => bail!("the broker is closing the connection"),
            _ => {}
        }
        Ok(Some(Event::Other))
    }
}

/// The first call puts the fields into the server's table, and the others refer to them.
fn put_headers(out: &mut BytesMut, stream: u32) {
    if stream > 1 {
        let indexes: [u8; FIELDS.len()] =
            std::array::from_fn(|at| INDEXED | (NEWEST_INDEX + (FIELDS.len() - 1 - at) as u8));
        return frame(out, HEADERS, END_HEADERS, stream, &indexes);
    }
    let mut block = Vec::new();
    for (name, value) in FIELDS {
        block.push(INSERTED);
        for text in [name, value] {
            block.push(text.len() as u8);
            block.extend_from_slice(text.as_bytes());
        }
    }
    frame(out, HEADERS, END_HEADERS, stream, &block);
}

fn frame(out: &mut BytesMut, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    out.put_uint(payload.len() as u64, 3);
    out.put_slice(&[kind, flags]);
    out.put_u32(stream);
    out.put_slice(payload);
}

fn is_ok(payload: Bytes) -> anyhow::Result<bool> {
    let mut deframer = Deframer::default();
    deframer.push(payload);
    let response: wire::SendMessageResponse =
        deframer.message(RESPONSE_BYTES_MAX)?.context("a response is split across frames")?;
    Ok(response.status.is_some_and(|status| status.code == wire::Code::Ok as i32))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_response_with_the_code_ok_confirms_a_message() {
        let mut input = BytesMut::new();
        for (stream, code) in [(1, wire::Code::Ok), (3, wire::Code::TooManyRequests)] {
            let status = Some(wire::Status { code: code as i32, message: String::new() });
            let response = wire::SendMessageResponse { status, entries: Vec::new() };
            frame(&mut input, DATA, 0, stream, &framing::framed(&response));
        }
        frame(&mut input, HEADERS, END_STREAM | END_HEADERS, 5, &[]);
        let mut grpc = Grpc::default();
        for (number, is_stored) in [(1, true), (2, false), (3, false)] {
            let event = grpc.read(&mut input, &mut BytesMut::new()).expect("well formed");
            assert_eq!(event, Some(Event::Confirmed { numbers: number..=number, is_stored }));
        }
    }
}
