//! RocketMQ's remoting protocol, which clients of version 4 and RocketMQ's own tools speak: bytes to
//! typed requests and answers, and back. Nothing here does I/O, knows a connection or reads a clock.
//!
//! ```
//! use bytes::BytesMut;
//! use ledgermq_remoting::codes::{request, response};
//! use ledgermq_remoting::frame::{Frame, decode};
//! use ledgermq_remoting::headers::{GroupOffsetRequest, Header, OffsetAnswer};
//!
//! let asked = GroupOffsetRequest { consumer_group: "billing".into(), topic: "orders".into(), ..Default::default() };
//! let mut connection = BytesMut::new();
//! Frame::request(request::QUERY_CONSUMER_OFFSET, 7).with_header(&asked).encode(&mut connection).unwrap();
//!
//! let frame = decode(&mut connection).unwrap().expect("a whole frame");
//! assert_eq!(GroupOffsetRequest::read(&frame.ext).unwrap(), asked);
//! let answer = frame.answer(response::SUCCESS).with_header(&OffsetAnswer { offset: 42 });
//! assert_eq!((answer.opaque, answer.ext.get("offset")), (7, Some("42")));
//! ```
//!
//! | Module | What it is |
//! |---|---|
//! | [`frame`] | length, header and body; what else comes to the port |
//! | [`codes`] | requests and who answers them, response codes |
//! | [`gateway`] | what a gateway and a broker exchange |
//! | [`headers`] | ext fields of each call |
//! | [`bodies`] | JSON bodies |
//! | [`fastjson`] | RocketMQ's JSON made into the JSON that others read |
//! | [`record`] | stored messages, batches, properties, message ids |
//!
//! Invariants, kept by tests over random bytes:
//!
//! - Nothing panics, whatever comes.
//! - No length is believed before the bytes are there, and what is read takes memory in proportion to them.
//! - What is written is read again as the same.
//! - What a client could not read is refused before a byte of it is written.

#![cfg_attr(not(test), deny(clippy::indexing_slicing))]

pub mod bodies;
pub mod codes;
mod error;
pub mod fastjson;
pub mod frame;
pub mod gateway;
pub mod headers;
mod input;
pub mod record;

pub use self::error::FieldError;
