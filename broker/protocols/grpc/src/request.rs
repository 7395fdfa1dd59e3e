//! The request side of one HTTP/2 stream.
//!
//! | The body of a request | gRPC status |
//! |---|---|
//! | announces more than the limit | OUT_OF_RANGE, at once |
//! | is no message, or ends within it | INTERNAL |
//! | has not ended at the client's deadline, or pauses for a minute | CANCELLED |
//! | does not fit into the node's request memory | RESOURCE_EXHAUSTED |

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::RecvStream;
use http_body::Frame;
use ledgermq_common::limits::CLIENT_REQUEST_BYTES_MAX;
use ledgermq_proto::framing::{self, Deframer};
use ledgermq_proto::rocketmq::{
    AckMessageRequest, EndTransactionRequest, PullMessageRequest, ReceiveMessageRequest, SendMessageRequest,
};
use tonic::Status;

use crate::transcode;
use crate::unfinished::{Progress, Share};

/// The calls that [`crate::direct`] serves.
#[derive(Clone, Copy)]
pub(crate) enum Method {
    Send,
    Receive,
    Pull,
    Ack,
    EndTransaction,
}

pub(crate) enum Request {
    Send(SendMessageRequest),
    /// An encoded `SendMessageRequest` with enough messages for a record batch.
    SendMany(Bytes),
    Receive(Box<ReceiveMessageRequest>),
    Pull(Box<PullMessageRequest>),
    Ack(AckMessageRequest),
    EndTransaction(EndTransactionRequest),
}

impl Method {
    pub fn of(path: &str) -> Option<Self> {
        match path.strip_prefix("/apache.rocketmq.v2.MessagingService/")? {
            "SendMessage" => Some(Self::Send),
            "ReceiveMessage" => Some(Self::Receive),
            "PullMessage" => Some(Self::Pull),
            "AckMessage" => Some(Self::Ack),
            "EndTransaction" => Some(Self::EndTransaction),
            _ => None,
        }
    }

    fn decode(self, from: &mut Deframer) -> Result<Option<Request>, Status> {
        Ok(match self {
            Self::Send => match from.encoded(CLIENT_REQUEST_BYTES_MAX)? {
                Some(encoded) if transcode::batch_len(&encoded).is_some() => Some(Request::SendMany(encoded)),
                encoded => encoded.map(framing::decode).transpose()?.map(Request::Send),
            },
            Self::Receive => from.message(CLIENT_REQUEST_BYTES_MAX)?.map(Request::Receive),
            Self::Pull => from.message(CLIENT_REQUEST_BYTES_MAX)?.map(Request::Pull),
            Self::Ack => from.message(CLIENT_REQUEST_BYTES_MAX)?.map(Request::Ack),
            Self::EndTransaction => from.message(CLIENT_REQUEST_BYTES_MAX)?.map(Request::EndTransaction),
        })
    }
}

/// Reads the one message of a request, and yields it with its encoded size when the body ends.
pub(crate) struct Reading {
    method: Method,
    body: RequestBody,
    deframer: Deframer,
    request: Option<Request>,
    bytes: usize,
}

impl Reading {
    pub fn new(method: Method, body: RecvStream) -> Self {
        Self {
            method,
            body: RequestBody::new(body, None),
            deframer: Deframer::default(),
            request: None,
            bytes: 0,
        }
    }

    /// For a request that has not arrived with its headers.
    pub fn charge_to(&mut self, share: Box<Share>) {
        self.body.share = Some(share);
    }
}

impl Future for Reading {
    type Output = Result<(Request, usize), Status>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        while let Some(piece) = ready!(this.body.poll_piece(context)) {
            let piece = piece?;
            if this.request.is_none() {
                this.bytes += piece.len();
                this.deframer.push(piece);
                this.request = this.method.decode(&mut this.deframer)?;
            }
        }
        let request = this.request.take().map(|request| (request, this.bytes));
        Poll::Ready(request.ok_or_else(|| Status::internal("the request ended before its message did")))
    }
}

/// The body of a request. gRPC requests have no trailers.
pub(crate) struct RequestBody {
    stream: RecvStream,
    progress: Progress,
    share: Option<Box<Share>>,
}

impl RequestBody {
    pub fn new(stream: RecvStream, share: Option<Box<Share>>) -> Self {
        Self { stream, progress: Progress::default(), share }
    }

    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let piece = self.stream.poll_data(context).map_err(|error| Status::from_error(error.into()));
        if let Poll::Ready(Some(Ok(piece))) = &piece {
            self.progress.advance(piece);
            // Fails only if the stream has gone, and its window with it.
            let _ = self.stream.flow_control().release_capacity(piece.len());
        }
        match &mut self.share {
            Some(share) if piece.is_pending() => share.wait(&self.progress, context)?,
            Some(share) => share.end_pause(),
            None => {}
        }
        piece
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.get_mut().poll_piece(context).map_ok(Frame::data)
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }
}

/// The same words as tonic's own server uses.
pub(crate) fn timed_out() -> Status {
    Status::cancelled("Timeout expired")
}
