//! The requests of the `Append` call, without copying large payloads.
//!
//! The generated code copies every message into a buffer on the leader and again on the follower. Here a large payload
//! is an HTTP/2 frame of its own: the leader writes it from the log's tail, and the follower keeps the frame that it
//! read. The bytes are ordinary gRPC, so either side may be a release that uses the generated code.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, BufMut as _, Bytes};
use futures_util::{Stream, StreamExt as _};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use ledgermq_proto::fields;
use ledgermq_proto::framing::{self, PREFIX_BYTES};
use ledgermq_proto::raft::raft_peer_client::RaftPeerClient;
use ledgermq_proto::raft::{AppendRequest, AppendResponse};
use parking_lot::Mutex;
use prost::Message as _;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};
use tower::{Service, ServiceExt as _};

use super::links::MESSAGE_BYTES_MAX;

const PATH: &str = "/ledgermq.raft.v1.RaftPeer/Append";
/// The numbers of `AppendRequest.entries` and `Entry.payload`.
const ENTRIES_FIELD: u64 = 5;
const PAYLOAD_FIELD: u64 = 3;
/// A smaller payload is copied, because each large frame takes a system call.
const SHARED_BYTES_MIN: usize = 128 * 1024;
/// Requests that are ready together share a frame until it has this size.
const COALESCED_BYTES: usize = 32 * 1024;

/// Opens an append stream. The generated client writes the headers and reads the responses.
pub(super) async fn call(
    channel: Channel,
    body: Body,
) -> Result<Response<Streaming<AppendResponse>>, Status> {
    let mut body = Some(body);
    let with_body = move |request: http::Request<Body>| request.map(|_| body.take().unwrap_or_default());
    RaftPeerClient::new(channel.map_request(with_body)).append(futures_util::stream::empty()).await
}

/// Takes a request from `requests` only when the connection has taken the previous frames.
pub(super) fn body(requests: impl Stream<Item = AppendRequest> + Send + 'static) -> Body {
    let (mut requests, mut encoder) = (Box::pin(requests.fuse()), Encoder::default());
    let frames = futures_util::stream::poll_fn(move |context| {
        while encoder.frames.is_empty() && encoder.copied.len() < COALESCED_BYTES {
            match requests.poll_next_unpin(context) {
                Poll::Ready(Some(request)) => encoder.push(request),
                _ if !encoder.copied.is_empty() => break,
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return Poll::Pending,
            }
        }
        let frame = encoder.frames.pop_front().unwrap_or_else(|| std::mem::take(&mut encoder.copied).into());
        Poll::Ready(Some(Ok::<_, Status>(Frame::data(frame))))
    });
    Body::new(StreamBody::new(frames))
}

#[derive(Default)]
struct Encoder {
    frames: VecDeque<Bytes>,
    /// Follows `frames`.
    copied: Vec<u8>,
}

impl Encoder {
    fn push(&mut self, mut request: AppendRequest) {
        let len = request.encoded_len();
        let entries = std::mem::take(&mut request.entries);
        if entries.iter().all(|entry| entry.payload.len() < SHARED_BYTES_MIN) {
            self.copied.reserve(PREFIX_BYTES + len);
        }
        framing::put_prefix(len, &mut self.copied);
        request.encode_raw(&mut self.copied);
        for mut entry in entries {
            fields::put_prefix(&mut self.copied, ENTRIES_FIELD, entry.encoded_len());
            let shared =
                (entry.payload.len() >= SHARED_BYTES_MIN).then(|| std::mem::take(&mut entry.payload));
            entry.encode_raw(&mut self.copied);
            if let Some(payload) = shared {
                fields::put_prefix(&mut self.copied, PAYLOAD_FIELD, payload.len());
                self.frames.extend([std::mem::take(&mut self.copied).into(), payload]);
            }
        }
    }
}

/// Wraps the generated server, and passes the body of an `Append` call around its decoder.
#[derive(Debug, Clone)]
pub struct WithAppendBody<S>(pub(super) S);

/// An extension of a request must be `Clone` and `Sync`.
#[derive(Clone)]
struct AppendBody(Arc<Mutex<Body>>);

impl<S: NamedService> NamedService for WithAppendBody<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<http::Request<Body>>> Service<http::Request<Body>> for WithAppendBody<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> S::Future {
        if request.uri().path() == PATH {
            let body = std::mem::take(request.body_mut());
            request.extensions_mut().insert(AppendBody(Arc::new(Mutex::new(body))));
        }
        self.0.call(request)
    }
}

/// The requests that arrive on an append stream.
pub(super) struct Inbound {
    body: Body,
    unread: Frames,
}

impl Inbound {
    pub fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        let Some(AppendBody(body)) = request.extensions().get() else {
            return Err(Status::internal("the peer port must use PeerServer::service"));
        };
        Ok(Self { body: std::mem::take(&mut body.lock()), unread: Frames::default() })
    }

    /// Returns `None` at the end of the stream. After an error or a cancellation, the stream must be dropped.
    pub async fn message(&mut self) -> Result<Option<AppendRequest>, Status> {
        let truncated = || Status::internal("an append stream ended within a request");
        if !self.fill(PREFIX_BYTES).await? {
            return if self.unread.has_remaining() { Err(truncated()) } else { Ok(None) };
        }
        let len = framing::take_prefix(&mut self.unread, MESSAGE_BYTES_MAX)?;
        if !self.fill(len).await? {
            return Err(truncated());
        }
        framing::decode((&mut self.unread).take(len)).map(Some)
    }

    /// Returns false if the stream ends before `len` bytes have arrived.
    async fn fill(&mut self, len: usize) -> Result<bool, Status> {
        while self.unread.len < len {
            let Some(frame) = self.body.frame().await else { return Ok(false) };
            if let Ok(data) = frame?.into_data()
                && !data.is_empty()
            {
                self.unread.len += data.len();
                self.unread.frames.push_back(data);
            }
        }
        Ok(true)
    }
}

/// Non-empty frames as one buffer. A field that lies within one frame is decoded as a slice of it.
#[derive(Default)]
struct Frames {
    frames: VecDeque<Bytes>,
    len: usize,
}

impl Buf for Frames {
    fn remaining(&self) -> usize {
        self.len
    }

    fn chunk(&self) -> &[u8] {
        self.frames.front().map_or(&[], |first| first)
    }

    fn advance(&mut self, mut count: usize) {
        self.len = self.len.checked_sub(count).expect("only bytes that have arrived are read");
        while let Some(first) = self.frames.front_mut() {
            if count < first.len() {
                return first.advance(count);
            }
            count -= first.len();
            self.frames.pop_front();
        }
    }

    fn copy_to_bytes(&mut self, len: usize) -> Bytes {
        assert!(len <= self.len, "only bytes that have arrived are read");
        if let Some(first) = self.frames.front().filter(|first| len <= first.len()) {
            let shared = first.slice(..len);
            self.advance(len);
            return shared;
        }
        let mut joined = Vec::with_capacity(len);
        joined.put(self.take(len));
        joined.into()
    }
}

#[cfg(test)]
mod tests;
