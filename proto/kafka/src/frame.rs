//! A frame is a 32-bit length, a header and a message.
//!
//! | Header of | Fields |
//! |---|---|
//! | a request | API key, version, correlation id, client id; tagged fields in flexible versions |
//! | a response | correlation id; tagged fields in flexible versions, except for ApiVersions |
//!
//! A client reads the response to ApiVersions before it knows the broker's versions, so that header never changes.

use bytes::{BufMut, Bytes, BytesMut};

use crate::wire::{Reader, Writer};
use crate::{ApiKey, DecodeError, Request, Wire};

pub const LENGTH_BYTES: usize = 4;
/// The elements of all arrays of one request together.
pub const ELEMENTS_MAX: usize = 250_000;

/// The part of a request's header that is the same in all APIs and versions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestHeader {
    pub api_key: i16,
    pub api_version: i16,
    pub correlation_id: i32,
    pub client_id: Option<String>,
}

impl RequestHeader {
    /// Reads a frame without its length. Also returns the rest, for [`decode_request`].
    pub fn read(frame: Bytes) -> Result<(Self, Bytes), DecodeError> {
        let reader = &mut Reader { input: frame, version: 0, is_flexible: false, elements_left: 0 };
        let header = Self {
            api_key: field(reader, "request_api_key")?,
            api_version: field(reader, "request_api_version")?,
            correlation_id: field(reader, "correlation_id")?,
            client_id: field(reader, "client_id")?,
        };
        Ok((header, std::mem::take(&mut reader.input)))
    }
}

/// Reads what follows the [`RequestHeader`]. As Kafka does, it ignores bytes behind the request.
pub fn decode_request<R: Request>(rest: Bytes, version: i16) -> Result<R, DecodeError> {
    let is_flexible = R::API.is_flexible(version);
    let reader = &mut Reader { input: rest, version, is_flexible, elements_left: ELEMENTS_MAX };
    reader.skip_tagged_fields().map_err(|error| error.within("tagged_fields"))?;
    R::read(reader, false)
}

/// Returns the frame, with its length, as pieces that share the response's record batches.
pub fn encode_response<R: Request>(response: &R::Response, version: i16, correlation_id: i32) -> Vec<Bytes> {
    let mut writer = writer(version, R::API.is_flexible(version));
    correlation_id.write(&mut writer, false);
    if R::API != ApiKey::ApiVersions {
        writer.no_tagged_fields();
    }
    response.write(&mut writer, false);
    finish(writer)
}

/// Returns the frame, with its length.
pub fn encode_request<R: Request>(request: &R, version: i16, correlation_id: i32, client_id: &str) -> Bytes {
    let mut writer = writer(version, false);
    (R::API as i16).write(&mut writer, false);
    version.write(&mut writer, false);
    correlation_id.write(&mut writer, false);
    client_id.to_owned().write(&mut writer, false);
    writer.is_flexible = R::API.is_flexible(version);
    writer.no_tagged_fields();
    request.write(&mut writer, false);
    finish(writer).concat().into()
}

/// Reads a frame without its length. Returns the correlation id and the response.
pub fn decode_response<R: Request>(frame: Bytes, version: i16) -> Result<(i32, R::Response), DecodeError> {
    let is_flexible = R::API.is_flexible(version);
    let reader = &mut Reader { input: frame, version, is_flexible, elements_left: usize::MAX };
    let correlation_id = field(reader, "correlation_id")?;
    if R::API != ApiKey::ApiVersions {
        reader.skip_tagged_fields().map_err(|error| error.within("tagged_fields"))?;
    }
    Ok((correlation_id, R::Response::read(reader, false)?))
}

fn field<T: Wire>(reader: &mut Reader, name: &'static str) -> Result<T, DecodeError> {
    T::read(reader, true).map_err(|error| error.within(name))
}

fn writer(version: i16, is_flexible: bool) -> Writer {
    let mut tail = BytesMut::with_capacity(256);
    tail.put_bytes(0, LENGTH_BYTES);
    Writer { pieces: Vec::new(), tail, version, is_flexible }
}

#[expect(clippy::indexing_slicing, reason = "a frame begins with room for its length")]
fn finish(Writer { mut pieces, mut tail, .. }: Writer) -> Vec<Bytes> {
    let length = pieces.iter().map(Bytes::len).sum::<usize>() + tail.len() - LENGTH_BYTES;
    let length = i32::try_from(length).expect("a frame is far below 2 GiB").to_be_bytes();
    match pieces.first_mut() {
        Some(first) => *first = [&length, &first[LENGTH_BYTES..]].concat().into(),
        None => tail[..LENGTH_BYTES].copy_from_slice(&length),
    }
    pieces.push(tail.freeze());
    pieces
}
