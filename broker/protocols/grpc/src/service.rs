//! The gRPC services: headers in, the RPC's own module, status out.
//!
//! An error of the application is a gRPC-OK answer whose `status` says so; a gRPC error would make
//! SDKs tear the connection down.

use std::pin::Pin;

use async_trait::async_trait;
use futures_util::Stream;
use ledgermq_edge::request::{CallContext, ClientLanguage, Refused};
use ledgermq_listener::ClientConnectInfo;
use ledgermq_proto::messaging::batch_server::Batch;
use ledgermq_proto::messaging::keys_server::Keys;
use ledgermq_proto::messaging::offsets_server::Offsets;
use ledgermq_proto::messaging::{
    CommitOffsetRequest, CommitOffsetResponse, CommittedOffsetRequest, CommittedOffsetResponse,
    GetLatestRequest, GetLatestResponse, StoreBatchRequest, StoreBatchResponse,
};
use ledgermq_proto::rocketmq::messaging_service_server::MessagingService;
use ledgermq_proto::rocketmq::{
    AckMessageRequest, AckMessageResponse, ChangeInvisibleDurationRequest, ChangeInvisibleDurationResponse,
    EndTransactionRequest, EndTransactionResponse, ForwardMessageToDeadLetterQueueRequest,
    ForwardMessageToDeadLetterQueueResponse, GetOffsetRequest, GetOffsetResponse, HeartbeatRequest,
    HeartbeatResponse, NotifyClientTerminationRequest, NotifyClientTerminationResponse, PullMessageRequest,
    PullMessageResponse, QueryAssignmentRequest, QueryAssignmentResponse, QueryOffsetRequest,
    QueryOffsetResponse, QueryRouteRequest, QueryRouteResponse, RecallMessageRequest, RecallMessageResponse,
    ReceiveMessageRequest, ReceiveMessageResponse, SendMessageRequest, SendMessageResponse,
    Status as RmqStatus, SyncLiteSubscriptionRequest, SyncLiteSubscriptionResponse, TelemetryCommand,
    UpdateOffsetRequest, UpdateOffsetResponse, pull_message_response, receive_message_response,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};

use crate::access::{self, Intends};
use crate::status::refused_status;
use crate::{Front, headers};

#[derive(Clone)]
pub struct Services(pub(crate) Front);

type Answer<T> = Result<Response<T>, Status>;
type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// An answer that can say no.
pub(crate) trait Refusable: Default {
    fn status(&mut self) -> &mut Option<RmqStatus>;
}

macro_rules! refusable {
    ($($answer:ident,)*) => {
        $(impl Refusable for $answer {
            fn status(&mut self) -> &mut Option<RmqStatus> {
                &mut self.status
            }
        })*
    };
}

refusable! {
    AckMessageResponse, ChangeInvisibleDurationResponse, CommitOffsetResponse, CommittedOffsetResponse,
    EndTransactionResponse, ForwardMessageToDeadLetterQueueResponse, GetOffsetResponse, HeartbeatResponse,
    NotifyClientTerminationResponse, QueryAssignmentResponse, QueryOffsetResponse, QueryRouteResponse,
    RecallMessageResponse, SendMessageResponse, StoreBatchResponse, SyncLiteSubscriptionResponse,
    TelemetryCommand, UpdateOffsetResponse, GetLatestResponse,
}

/// One request with one answer. The context is the call's own.
async fn answer<T, A, F>(
    front: &Front,
    request: Request<T>,
    call: impl FnOnce(CallContext, T) -> F,
) -> Answer<A>
where
    T: Intends + Sync,
    A: Refusable,
    F: Future<Output = Result<A, Refused>>,
{
    let Opened { context, headers, message } = open(request);
    let (language, answer) = match context {
        Ok(mut context) => {
            let language = context.language;
            match admit(front, &mut context, &headers, &message).await {
                Ok(()) => (language, call(context, message).await),
                Err(refused) => (language, Err(refused)),
            }
        }
        Err(refused) => (ClientLanguage::Other, Err(refused)),
    };
    Ok(Response::new(answer.unwrap_or_else(|refused| refusal(refused, language))))
}

pub(crate) fn refusal<A: Refusable>(refused: Refused, language: ClientLanguage) -> A {
    let mut answer = A::default();
    *answer.status() = Some(refused_status(refused, language));
    answer
}

#[async_trait]
impl MessagingService for Services {
    type ReceiveMessageStream = Answers<ReceiveMessageResponse>;
    type PullMessageStream = Answers<PullMessageResponse>;
    type TelemetryStream = Answers<TelemetryCommand>;

    async fn query_route(&self, request: Request<QueryRouteRequest>) -> Answer<QueryRouteResponse> {
        answer(&self.0, request, |context, request| self.0.query_route(context, request)).await
    }

    async fn heartbeat(&self, request: Request<HeartbeatRequest>) -> Answer<HeartbeatResponse> {
        answer(&self.0, request, |context, request| self.0.heartbeat(context, request)).await
    }

    async fn send_message(&self, request: Request<SendMessageRequest>) -> Answer<SendMessageResponse> {
        Ok(Response::new(refusal(bad_headers(request)?, ClientLanguage::Other)))
    }

    async fn query_assignment(
        &self,
        request: Request<QueryAssignmentRequest>,
    ) -> Answer<QueryAssignmentResponse> {
        answer(&self.0, request, |context, request| self.0.query_assignment(context, request)).await
    }

    async fn receive_message(
        &self,
        request: Request<ReceiveMessageRequest>,
    ) -> Answer<Self::ReceiveMessageStream> {
        let status = refused_status(bad_headers(request)?, ClientLanguage::Other);
        let content = Some(receive_message_response::Content::Status(status));
        Ok(Response::new(one(ReceiveMessageResponse { content })))
    }

    async fn ack_message(&self, request: Request<AckMessageRequest>) -> Answer<AckMessageResponse> {
        Ok(Response::new(refusal(bad_headers(request)?, ClientLanguage::Other)))
    }

    async fn change_invisible_duration(
        &self,
        request: Request<ChangeInvisibleDurationRequest>,
    ) -> Answer<ChangeInvisibleDurationResponse> {
        answer(&self.0, request, |context, request| self.0.change_invisible_duration(context, request)).await
    }

    async fn telemetry(
        &self,
        request: Request<Streaming<TelemetryCommand>>,
    ) -> Answer<Self::TelemetryStream> {
        let Opened { context, headers, message: commands } = open(request);
        let opened = match context {
            Ok(mut context) => access::identify(&self.0.edge, &mut context, &headers).await.map(|()| context),
            Err(refused) => Err(refused),
        };
        let replies: Self::TelemetryStream = match opened {
            Ok(context) => Box::pin(ReceiverStream::new(self.0.telemetry(context, commands))),
            Err(refused) => one(refusal(refused, ClientLanguage::Other)),
        };
        Ok(Response::new(replies))
    }

    async fn notify_client_termination(
        &self,
        request: Request<NotifyClientTerminationRequest>,
    ) -> Answer<NotifyClientTerminationResponse> {
        answer(&self.0, request, |context, request| self.0.notify_client_termination(context, request)).await
    }

    async fn pull_message(&self, request: Request<PullMessageRequest>) -> Answer<Self::PullMessageStream> {
        let status = refused_status(bad_headers(request)?, ClientLanguage::Other);
        let content = Some(pull_message_response::Content::Status(status));
        Ok(Response::new(one(PullMessageResponse { content })))
    }

    async fn forward_message_to_dead_letter_queue(
        &self,
        request: Request<ForwardMessageToDeadLetterQueueRequest>,
    ) -> Answer<ForwardMessageToDeadLetterQueueResponse> {
        answer(&self.0, request, |context, request| self.0.forward_to_dead_letter_queue(context, request))
            .await
    }

    async fn end_transaction(
        &self,
        request: Request<EndTransactionRequest>,
    ) -> Answer<EndTransactionResponse> {
        Ok(Response::new(refusal(bad_headers(request)?, ClientLanguage::Other)))
    }

    async fn recall_message(&self, request: Request<RecallMessageRequest>) -> Answer<RecallMessageResponse> {
        answer(&self.0, request, |context, request| self.0.recall_message(context, request)).await
    }

    async fn update_offset(&self, request: Request<UpdateOffsetRequest>) -> Answer<UpdateOffsetResponse> {
        answer(&self.0, request, |context, request| self.0.update_offset(context, request)).await
    }

    async fn get_offset(&self, request: Request<GetOffsetRequest>) -> Answer<GetOffsetResponse> {
        answer(&self.0, request, |context, request| self.0.get_offset(context, request)).await
    }

    async fn query_offset(&self, request: Request<QueryOffsetRequest>) -> Answer<QueryOffsetResponse> {
        answer(&self.0, request, |context, request| self.0.query_offset(context, request)).await
    }

    async fn sync_lite_subscription(
        &self,
        request: Request<SyncLiteSubscriptionRequest>,
    ) -> Answer<SyncLiteSubscriptionResponse> {
        answer(&self.0, request, |context, request| self.0.sync_lite_subscription(context, request)).await
    }
}

#[async_trait]
impl Batch for Services {
    async fn store_batch(&self, request: Request<StoreBatchRequest>) -> Answer<StoreBatchResponse> {
        answer(&self.0, request, |context, request| self.0.store_batch(context, request)).await
    }
}

#[async_trait]
impl Keys for Services {
    async fn get_latest(&self, request: Request<GetLatestRequest>) -> Answer<GetLatestResponse> {
        answer(&self.0, request, |context, request| self.0.get_latest(context, request)).await
    }
}

#[async_trait]
impl Offsets for Services {
    async fn committed_offset(
        &self,
        request: Request<CommittedOffsetRequest>,
    ) -> Answer<CommittedOffsetResponse> {
        answer(&self.0, request, |context, request| self.0.committed_offset(context, request)).await
    }

    async fn commit_offset(&self, request: Request<CommitOffsetRequest>) -> Answer<CommitOffsetResponse> {
        answer(&self.0, request, |context, request| self.0.commit_offset(context, request)).await
    }
}

/// A request whose headers were read.
struct Opened<T> {
    context: Result<CallContext, Refused>,
    headers: MetadataMap,
    message: T,
}

/// Why a call that [`crate::direct`] serves has come here.
fn bad_headers<T>(request: Request<T>) -> Result<Refused, Status> {
    open(request)
        .context
        .err()
        .ok_or_else(|| Status::internal("the port passed a good request to the wrong code"))
}

fn open<T>(request: Request<T>) -> Opened<T> {
    let connection = request.extensions().get::<ClientConnectInfo>();
    let peer = connection.map(|connection| connection.peer_addr);
    let connection = connection.map(headers::connection);
    let (headers, _, message) = request.into_parts();
    let context = headers::context(&headers, peer);
    let context = context.map(|context| CallContext { connection, ..context });
    Opened { context, headers, message }
}

/// Authenticates and authorizes a call.
pub(crate) async fn admit(
    front: &Front,
    context: &mut CallContext,
    headers: &MetadataMap,
    message: &(impl Intends + Sync),
) -> Result<(), Refused> {
    access::identify(&front.edge, context, headers).await?;
    access::authorize(&front.edge, context, message)
}

fn one<T: Send + 'static>(item: T) -> Answers<T> {
    Box::pin(futures_util::stream::once(std::future::ready(Ok(item))))
}
