//! Messages in the body of a gRPC call, for the few calls that go around the generated code. That takes two buffers of
//! 8 KiB for each call and copies every message into one; here a message that arrives in one piece stays there.
//!
//! | Bytes | Field |
//! |---|---|
//! | 1 | 0, or 1 for compressed, which no caller of this has agreed to |
//! | 4 | length, big endian |
//! | … | the message |

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use prost::Message;
use tonic::Status;

const PREFIX_BYTES: usize = 5;

/// A body of one message.
pub fn framed(message: &impl Message) -> Bytes {
    let mut out = Vec::new();
    put(message, &mut out);
    out.into()
}

/// A body of one message, whose fields `write` appends. `capacity` is their expected size.
pub fn framed_with(capacity: usize, write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = Vec::with_capacity(PREFIX_BYTES + capacity);
    out.resize(PREFIX_BYTES, 0);
    write(&mut out);
    let length = u32::try_from(out.len() - PREFIX_BYTES).unwrap_or(u32::MAX);
    out[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    out.into()
}

/// Decodes a message, with the error of the generated code.
pub fn decode<M: Message + Default>(encoded: Bytes) -> Result<M, Status> {
    M::decode(encoded).map_err(|error| Status::internal(error.to_string()))
}

pub fn put(message: &impl Message, out: &mut Vec<u8>) {
    let length = message.encoded_len();
    out.reserve(PREFIX_BYTES + length);
    out.put_u8(0);
    // Every reader refuses the greatest length.
    out.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    message.encode_raw(out);
}

/// Finds the messages in the pieces of a body. Its memory grows with what arrived, not with what was announced.
#[derive(Debug, Default)]
pub struct Deframer {
    /// What is not read yet is in one of the two.
    piece: Bytes,
    joined: BytesMut,
}

impl Deframer {
    pub fn push(&mut self, piece: Bytes) {
        if self.is_empty() {
            self.piece = piece;
        } else {
            self.joined.put(std::mem::take(&mut self.piece));
            self.joined.put(piece);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.piece.is_empty() && self.joined.is_empty()
    }

    /// The next message, once all of it is there. The codes of errors are those of the generated code.
    pub fn message<M: Message + Default>(&mut self, bytes_max: usize) -> Result<Option<M>, Status> {
        self.encoded(bytes_max)?.map(decode).transpose()
    }

    /// Like [`Self::message`], without decoding it.
    pub fn encoded(&mut self, bytes_max: usize) -> Result<Option<Bytes>, Status> {
        let mut unread: &[u8] = if self.joined.is_empty() { &self.piece } else { &self.joined };
        if unread.len() < PREFIX_BYTES {
            return Ok(None);
        }
        let (flag, length) = (unread.get_u8(), unread.get_u32() as usize);
        if flag != 0 {
            return Err(Status::internal(format!(
                "a gRPC message has the compression flag {flag}; send it uncompressed"
            )));
        }
        if length > bytes_max {
            return Err(Status::out_of_range(format!(
                "gRPC message too large: {length} bytes, the limit is {bytes_max}; send less at once"
            )));
        }
        if unread.len() < length {
            return Ok(None);
        }
        if !self.joined.is_empty() {
            self.piece = std::mem::take(&mut self.joined).freeze();
        }
        self.piece.advance(PREFIX_BYTES);
        Ok(Some(self.piece.split_to(length)))
    }
}
