//! The external scaler for KEDA: reports the lag of a consumer group on a topic (docs/operate/keda.md).
//!
//! | Situation | Response |
//! |---|---|
//! | the consumer group has never consumed | all messages of the topic, so that a workload starts from zero |
//! | an election | the call is held |
//! | a broker group has no leader until the deadline | UNAVAILABLE; a partial sum would scale the workload down |
//! | the node stops | streams end, and KEDA reconnects |
//!
//! KEDA sends no authorization header, so the credentials are part of the trigger's metadata.

mod trigger;

mod wire {
    tonic::include_proto!("externalscaler");
}

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use ledgermq_admin::{AdminService, Error, ErrorKind};
use ledgermq_edge::request::CallContext;
use ledgermq_listener::ClientConnectInfo;
use ledgermq_proto::admin::{Backlog, ShowBacklogRequest};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Request, Response, Status};

use self::trigger::Trigger;
use self::wire::external_scaler_server::{ExternalScaler, ExternalScalerServer};

/// How long a call waits for an election.
const DEADLINE: Duration = Duration::from_secs(5);
const STREAM_INTERVAL: Duration = Duration::from_secs(1);
/// Open streams of one node. Each costs one request to every broker group per interval.
const STREAMS_MAX: usize = 1_024;
/// The metadata of a trigger may contain certificates.
const REQUEST_BYTES_MAX: usize = 256 * 1024;

#[derive(Clone)]
pub struct Scaler {
    admin: AdminService,
    closing: CancellationToken,
    streams: Arc<Semaphore>,
}

/// The gRPC service. Its streams end when `closing` is cancelled.
pub fn service(admin: AdminService, closing: CancellationToken) -> ExternalScalerServer<Scaler> {
    let scaler = Scaler { admin, closing, streams: Arc::new(Semaphore::new(STREAMS_MAX)) };
    ExternalScalerServer::new(scaler).max_decoding_message_size(REQUEST_BYTES_MAX)
}

/// A trigger and the address of the KEDA operator that sent it.
struct Call {
    trigger: Trigger,
    peer: Option<SocketAddr>,
    certificate: Option<Arc<str>>,
}

impl Call {
    fn new(request: &Request<wire::Trigger>) -> Result<Self, Status> {
        let trigger = Trigger::parse(&request.get_ref().metadata).map_err(Status::invalid_argument)?;
        let info = request.extensions().get::<ClientConnectInfo>();
        Ok(Self {
            trigger,
            peer: info.map(|info| info.peer_addr),
            certificate: info.and_then(|info| info.certificate.clone()),
        })
    }

    fn metrics(&self, value: u64) -> Response<wire::Metrics> {
        let integer = i64::try_from(value).unwrap_or(i64::MAX);
        let metric = wire::Metric { name: self.trigger.metric_name(), integer, value: value as f64 };
        Response::new(wire::Metrics { metrics: vec![metric] })
    }
}

impl Scaler {
    /// Authenticates each time, so that a stream ends when its user loses access.
    async fn backlog(&self, Call { trigger, peer, certificate }: &Call) -> Result<Backlog, Status> {
        let mut context =
            CallContext { internal: false, protocol: "keda", peer: *peer, ..CallContext::internal(DEADLINE) };
        let guard = self.admin.edge().guard();
        let presented =
            ledgermq_access::credential::or_certificate(Ok(trigger.credential()), certificate.as_deref());
        let principal = guard.authenticate(presented, peer.map(|peer| peer.ip()), context.deadline).await;
        context.asker = principal.map_err(|refused| status_of(refused.into()))?;
        let request = ShowBacklogRequest {
            topic: trigger.topic.clone(),
            consumer_group: trigger.consumer_group.clone(),
        };
        self.admin.show_backlog(&context, request).await.map_err(status_of)
    }

    async fn activity(&self, call: &Call) -> Result<wire::Activity, Status> {
        Ok(wire::Activity { is_active: call.trigger.is_active(&self.backlog(call).await?) })
    }

    /// Waits through outages: KEDA would wait for up to a minute before it reopens a failed stream.
    async fn next_activity(&self, call: &Call, last: wire::Activity) -> Result<wire::Activity, Status> {
        loop {
            tokio::time::sleep(STREAM_INTERVAL).await;
            match self.activity(call).await {
                Ok(activity) if activity == last => {}
                Err(status) if status.code() == Code::Unavailable => {}
                outcome => return outcome,
            }
        }
    }
}

#[tonic::async_trait]
impl ExternalScaler for Scaler {
    type StreamIsActiveStream = BoxStream<'static, Result<wire::Activity, Status>>;

    /// Depends on the trigger alone: if this call fails, KEDA leaves the metric out of the autoscaler.
    async fn get_metric_spec(
        &self,
        request: Request<wire::Trigger>,
    ) -> Result<Response<wire::Metrics>, Status> {
        let call = Call::new(&request)?;
        Ok(call.metrics(call.trigger.lag_threshold.into()))
    }

    async fn get_metrics(
        &self,
        request: Request<wire::MetricsRequest>,
    ) -> Result<Response<wire::Metrics>, Status> {
        let call = Call::new(&request.map(|request| request.trigger.unwrap_or_default()))?;
        Ok(call.metrics(call.trigger.metric_value(&self.backlog(&call).await?)))
    }

    async fn is_active(&self, request: Request<wire::Trigger>) -> Result<Response<wire::Activity>, Status> {
        self.activity(&Call::new(&request)?).await.map(Response::new)
    }

    async fn stream_is_active(
        &self,
        request: Request<wire::Trigger>,
    ) -> Result<Response<Self::StreamIsActiveStream>, Status> {
        let call = Call::new(&request)?;
        let first = self.activity(&call).await?;
        let permit = Arc::clone(&self.streams).try_acquire_owned().map_err(|_| {
            Status::resource_exhausted(format!(
                "this node serves its limit of {STREAMS_MAX} external-push triggers; use the trigger type external"
            ))
        })?;
        let changes = stream::try_unfold((self.clone(), call, permit, first), |state| async move {
            let (scaler, call, permit, last) = state;
            let activity = scaler.next_activity(&call, last).await?;
            Ok::<_, Status>(Some((activity, (scaler, call, permit, activity))))
        });
        let activities = stream::iter([Ok(first)]).chain(changes);
        Ok(Response::new(activities.take_until(self.closing.clone().cancelled_owned()).boxed()))
    }
}

/// KEDA retries every error; the code is for the operator who reads its log.
fn status_of(error: Error) -> Status {
    match error.kind {
        ErrorKind::InvalidArgument => Status::invalid_argument(error.message),
        ErrorKind::NotFound => Status::not_found(error.message),
        ErrorKind::PermissionDenied => Status::permission_denied(error.message),
        ErrorKind::DeadlineExceeded | ErrorKind::Aborted | ErrorKind::Overloaded => {
            Status::unavailable(error.message)
        }
        _ => Status::failed_precondition(error.message),
    }
}
