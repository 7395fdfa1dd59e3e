//! The response side of one HTTP/2 stream.
//!
//! These functions only queue frames; the connection writes all that are queued at once. A failure to queue means
//! that the client has reset the stream or the connection has ended, so there is nobody to report it to.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, SendStream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response};
use http_body::Body;
use http_body_util::BodyExt as _;
use ledgermq_proto::framing::framed;
use prost::Message;
use tonic::Status;
use tonic::metadata::GRPC_CONTENT_TYPE;

/// A response that has not begun. Dropping it resets the stream.
pub(crate) struct Reply(pub SendResponse<Bytes>);

/// A response whose headers are sent.
pub(crate) struct ReplyBody(SendStream<Bytes>);

impl Reply {
    /// Responds with one message and the status OK.
    pub fn unary(self, response: &impl Message) {
        self.unary_framed(framed(response));
    }

    pub fn unary_framed(self, response: Bytes) {
        if let Some(mut body) = self.begin()
            && body.0.send_data(response, false).is_ok()
        {
            body.end();
        }
    }

    /// Ends the call with a gRPC error.
    pub fn fail(mut self, status: Status) {
        let _ = self.0.send_response(status.into_http::<()>(), true);
    }

    /// Sends the headers of a stream of messages.
    pub fn begin(mut self) -> Option<ReplyBody> {
        let mut head = Response::new(());
        *head.headers_mut() = HeaderMap::with_capacity(1);
        head.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
        self.0.send_response(head, false).ok().map(ReplyBody)
    }

    /// Sends the response of a generated service.
    pub async fn relay(mut self, response: Response<impl Body<Data = Bytes>>) -> Option<()> {
        let (head, body) = response.into_parts();
        let is_empty = body.is_end_stream();
        let mut out = ReplyBody(self.0.send_response(Response::from_parts(head, ()), is_empty).ok()?);
        if is_empty {
            return Some(());
        }
        let mut body = pin!(body);
        loop {
            let frame = out.unless_reset(pin!(body.frame())).await?.map(Result::ok);
            match frame.map(|frame| frame.map(http_body::Frame::into_data)) {
                Some(Some(Ok(piece))) => out.send(piece).await?,
                Some(Some(Err(last))) => return out.0.send_trailers(last.into_trailers().ok()?).ok(),
                Some(None) => {
                    out.0.send_reset(Reason::INTERNAL_ERROR);
                    return None;
                }
                None => return out.0.send_data(Bytes::new(), true).ok(),
            }
        }
    }

    /// Runs `work` unless the client cancels the call first.
    pub fn unless_reset<F: Future>(&mut self, work: Pin<&mut F>) -> impl Future<Output = Option<F::Output>> {
        unless(work, |context| self.0.poll_reset(context).map(drop))
    }
}

impl ReplyBody {
    /// Runs `work` unless the client cancels the call first.
    pub fn unless_reset<F: Future>(&mut self, work: Pin<&mut F>) -> impl Future<Output = Option<F::Output>> {
        unless(work, |context| self.0.poll_reset(context).map(drop))
    }

    /// Waits until flow control admits more bytes, and queues the piece. `None` if the client has gone.
    pub async fn send(&mut self, piece: Bytes) -> Option<()> {
        if piece.is_empty() {
            return Some(());
        }
        // A larger reservation would take the connection's window from other streams. Queuing raises it.
        self.0.reserve_capacity(1);
        let has_capacity = poll_fn(|context| {
            if self.0.poll_reset(context).is_ready() {
                return Poll::Ready(false);
            }
            while self.0.capacity() == 0 {
                if !matches!(ready!(self.0.poll_capacity(context)), Some(Ok(_))) {
                    return Poll::Ready(false);
                }
            }
            Poll::Ready(true)
        });
        has_capacity.await.then_some(())?;
        self.0.send_data(piece, false).ok()
    }

    /// Ends the response with the status OK.
    pub fn end(self) {
        self.end_with(HeaderMap::with_capacity(1));
    }

    /// Ends the response with the status OK and further trailers.
    pub fn end_with(mut self, mut trailers: HeaderMap) {
        trailers.insert(Status::GRPC_STATUS, const { HeaderValue::from_static("0") });
        let _ = self.0.send_trailers(trailers);
    }
}

/// Runs `work` unless the client cancels all these calls first.
pub(crate) fn unless_all_reset<F: Future>(
    replies: &mut [Reply],
    work: Pin<&mut F>,
) -> impl Future<Output = Option<F::Output>> {
    let mut reset = 0;
    unless(work, move |context| {
        // One call that is still wanted is enough to watch.
        while let Some(reply) = replies.get_mut(reset) {
            drop(ready!(reply.0.poll_reset(context)));
            reset += 1;
        }
        Poll::Ready(())
    })
}

fn unless<F: Future>(
    mut work: Pin<&mut F>,
    mut poll_cancelled: impl FnMut(&mut Context<'_>) -> Poll<()>,
) -> impl Future<Output = Option<F::Output>> {
    poll_fn(move |context| match work.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => poll_cancelled(context).map(|()| None),
    })
}
