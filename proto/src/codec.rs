//! The encoders and decoders of requests and responses, compiled once.
//!
//! prost's methods are generic over the buffer, so every crate that calls one compiles the code of the message and of
//! all messages in it again. The methods of [`Wire`] are concrete, and the generated clients and servers call them.

use std::marker::PhantomData;

use bytes::{Buf as _, BufMut as _, Bytes};
use prost::{DecodeError, Message};
use tonic::Status;
use tonic::codec::{self, DecodeBuf, EncodeBuf};

/// The request or the response of a gRPC method.
pub trait Wire: Sized + Send + 'static {
    fn from_wire(encoded: Bytes) -> Result<Self, DecodeError>;
    fn to_wire(&self) -> Bytes;
    fn put_wire(&self, out: &mut EncodeBuf<'_>);
}

/// A message that stays encoded, so that one client or server handles the methods of a whole service.
impl Wire for Bytes {
    fn from_wire(encoded: Bytes) -> Result<Self, DecodeError> {
        Ok(encoded)
    }

    fn to_wire(&self) -> Bytes {
        self.clone()
    }

    fn put_wire(&self, out: &mut EncodeBuf<'_>) {
        out.put_slice(self);
    }
}

macro_rules! wire {
    ($message:ty) => {
        impl Wire for $message {
            #[inline(never)]
            fn from_wire(encoded: Bytes) -> Result<Self, DecodeError> {
                Message::decode(encoded)
            }

            #[inline(never)]
            fn to_wire(&self) -> Bytes {
                self.encode_to_vec().into()
            }

            #[inline(never)]
            fn put_wire(&self, out: &mut EncodeBuf<'_>) {
                self.encode_raw(out);
            }
        }
    };
}

// Invokes `wire!` for every request and response, and defines the module `admin`, with a `Method` for each admin call.
include!(concat!(env!("OUT_DIR"), "/codec.rs"));

/// The path of a gRPC method, with the types of its messages.
pub struct Method<Request, Response> {
    pub path: &'static str,
    messages: PhantomData<fn(Request) -> Response>,
}

/// Decodes a message, with the status that gRPC prescribes for a malformed one.
pub fn decode<M: Wire>(encoded: Bytes) -> Result<M, Status> {
    M::from_wire(encoded).map_err(malformed)
}

pub fn malformed(error: DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// Encodes `E` and decodes `D`.
pub struct Codec<E, D>(PhantomData<fn(E) -> D>);

impl<E, D> Default for Codec<E, D> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<E: Wire, D: Wire> codec::Codec for Codec<E, D> {
    type Encode = E;
    type Decode = D;
    type Encoder = Codec<E, ()>;
    type Decoder = Codec<(), D>;

    fn encoder(&mut self) -> Self::Encoder {
        Codec::default()
    }

    fn decoder(&mut self) -> Self::Decoder {
        Codec::default()
    }
}

impl<E: Wire> codec::Encoder for Codec<E, ()> {
    type Item = E;
    type Error = Status;

    fn encode(&mut self, message: E, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.put_wire(out);
        Ok(())
    }
}

impl<D: Wire> codec::Decoder for Codec<(), D> {
    type Item = D;
    type Error = Status;

    fn decode(&mut self, encoded: &mut DecodeBuf<'_>) -> Result<Option<D>, Status> {
        // This splits the buffer and copies nothing.
        decode(encoded.copy_to_bytes(encoded.remaining())).map(Some)
    }
}
