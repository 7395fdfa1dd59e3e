//! The calls that carry messages, straight from HTTP/2 to their modules. The router and the generated
//! service cost more than all that a leader does for a send; [`crate::service`] only refuses those with bad headers.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::HeaderMap;
use ledgermq_edge::consume::receive::{OnOutage, Reader};
use ledgermq_edge::policy::response_budget::{Charge, ResponseBudget};
use ledgermq_edge::request::{Arrival, CallContext, Refused};
use ledgermq_proto::framing;
use ledgermq_proto::rocketmq::{
    AckMessageRequest, EndTransactionRequest, PullMessageRequest, ReceiveMessageRequest, SendMessageRequest,
};
use prost::Message;
use tonic::metadata::MetadataMap;

use crate::Front;
use crate::access::Intends;
use crate::reply::{Reply, ReplyBody};
use crate::request::Request;
use crate::send::none_stored;
use crate::service::{admit, refusal};
use crate::transcode::{self, Transcoded, transcode};

/// Deliveries are encoded so many bytes at a time, as the connection takes them.
const PIECE_BYTES: usize = 48 * 1024;

/// Runs a call, or several, up to the end of the response.
pub(crate) type Work = BoxFuture<'static, ()>;

/// What the headers of a call say.
pub(crate) struct Call {
    pub front: Arc<Front>,
    pub context: CallContext,
    pub access: Access,
    pub budget: Arc<ResponseBudget>,
    pub on_outage: OnOutage,
}

/// Whether the caller is authenticated and authorized.
pub(crate) enum Access {
    /// The headers with its credential.
    Unchecked(Box<MetadataMap>),
    Checked(Result<(), Refused>),
}

impl Call {
    pub fn run(self, request: Request, reply: Reply) -> Work {
        match request {
            Request::Send(request) => Box::pin(self.send(request, reply)),
            Request::SendMany(encoded) => Box::pin(self.send_many(encoded, reply)),
            Request::Receive(request) => Box::pin(self.receive(Ok(request), reply.begin())),
            Request::Pull(request) => Box::pin(self.pull(request, reply)),
            Request::Ack(request) => Box::pin(self.ack(request, reply)),
            Request::EndTransaction(request) => Box::pin(self.end_transaction(request, reply)),
        }
    }

    async fn send(mut self, request: SendMessageRequest, mut reply: Reply) {
        let sent = pin!(async {
            let admitted = self.admit(&request).await;
            self.front.send_message(&self.context, request, admitted).await
        });
        if let Some(response) = reply.unless_reset(sent).await {
            reply.unary(&response);
        }
    }

    async fn send_many(mut self, encoded: Bytes, mut reply: Reply) {
        if let Some(Transcoded { batch, ids }) =
            transcode(&encoded, self.context.peer, self.front.edge.router().now())
        {
            let outcome = {
                let sent = pin!(async {
                    self.admit(&batch).await?;
                    let admitted = self.front.edge.producer().admit_send()?;
                    self.front.edge.producer().send_packed(&self.context, &admitted, batch).await
                });
                reply.unless_reset(sent).await
            };
            match outcome {
                None => return,
                Some(Ok(Some(appended))) => {
                    return reply.unary_framed(transcode::response(&ids, appended.offset));
                }
                Some(Err(refused)) => {
                    return reply.unary(&none_stored(
                        &self.context,
                        refused,
                        ids.into_iter().map(str::to_owned),
                    ));
                }
                Some(Ok(None)) => {}
            }
        }
        match framing::decode(encoded) {
            Ok(request) => self.send(request, reply).await,
            Err(status) => reply.fail(status),
        }
    }

    async fn ack(mut self, request: AckMessageRequest, mut reply: Reply) {
        let language = self.context.language;
        let acked = pin!(async move {
            self.admit(&request).await?;
            self.front.ack_message(self.context, request).await
        });
        if let Some(response) = reply.unless_reset(acked).await {
            reply.unary(&response.unwrap_or_else(|refused| refusal(refused, language)));
        }
    }

    async fn end_transaction(mut self, request: EndTransactionRequest, mut reply: Reply) {
        let language = self.context.language;
        let ended = pin!(async move {
            self.admit(&request).await?;
            self.front.end_transaction(self.context, request).await
        });
        if let Some(response) = reply.unless_reset(ended).await {
            reply.unary(&response.unwrap_or_else(|refused| refusal(refused, language)));
        }
    }

    /// A client that goes away drops the poll.
    pub async fn receive(
        mut self,
        request: Result<Box<ReceiveMessageRequest>, Refused>,
        body: Option<ReplyBody>,
    ) {
        let Some(mut body) = body else { return };
        let received = {
            let poll = pin!(async {
                let request = match request {
                    Ok(request) => self.admit(&*request).await.map(|()| request),
                    refused => refused,
                };
                self.front.receive_message(&self.context, request, self.reader()).await
            });
            body.unless_reset(poll).await
        };
        if let Some((items, trailers, arrival, charge)) = received {
            deliver(body, items, trailers, arrival, Arc::new(charge)).await;
        }
    }

    async fn pull(mut self, request: Box<PullMessageRequest>, reply: Reply) {
        let Some(mut body) = reply.begin() else { return };
        let pulled = {
            let poll = pin!(async {
                let admitted = self.admit(&*request).await;
                self.front.pull_message(&self.context, admitted.map(|()| *request), self.reader()).await
            });
            body.unless_reset(poll).await
        };
        if let Some((items, charge)) = pulled {
            deliver(body, items, HeaderMap::new(), Arrival::default(), Arc::new(charge)).await;
        }
    }

    fn reader(&self) -> Reader<'_> {
        Reader { budget: &self.budget, on_outage: self.on_outage }
    }

    /// Authenticates and authorizes the call. A second call returns the first result, so that a rejection is logged
    /// and counted once.
    pub async fn admit(&mut self, request: &(impl Intends + Sync)) -> Result<(), Refused> {
        let admitted = match &self.access {
            Access::Checked(admitted) => return admitted.clone(),
            Access::Unchecked(headers) => admit(&self.front, &mut self.context, headers, request).await,
        };
        self.access = Access::Checked(admitted.clone());
        admitted
    }
}

/// The charge lasts until HTTP/2 has written every piece.
pub(crate) async fn deliver<M: Message>(
    mut body: ReplyBody,
    items: Vec<M>,
    trailers: HeaderMap,
    arrival: Arrival,
    charge: Arc<Charge>,
) {
    arrival.begin();
    let mut items = items.into_iter();
    while items.len() > 0 {
        // Room for small messages, so that it rarely grows. Two items have only a status, a time or an offset.
        let messages = items.len().saturating_sub(2).max(1);
        let mut piece = Vec::with_capacity(PIECE_BYTES.min(messages * 1536));
        while piece.len() < PIECE_BYTES
            && let Some(item) = items.next()
        {
            framing::put(&item, &mut piece);
        }
        if body.send(charge.attach(piece.into())).await.is_none() {
            return;
        }
    }
    arrival.confirm();
    body.end_with(trailers);
}
