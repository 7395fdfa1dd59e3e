//! The calls of one connection: which code serves each, and on which task (ADR 0069).
//!
//! The connection's task works in rounds. It accepts every stream that the socket has delivered, runs the calls that
//! can make progress, and then writes all their responses at once.
//!
//! | Call | Served by | On |
//! |---|---|---|
//! | a small send, acknowledgement or end of a transaction, a receive of one message | [`crate::direct`], or [`crate::joining`] with others of its round | the connection's task |
//! | a larger one, a pull | [`crate::direct`] | its own task, so that other cores can take the work |
//! | any other, and one with unusable headers or compression | the generated services, until its `grpc-timeout` | its own task |

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use h2::RecvStream;
use http_body_util::BodyExt as _;
use ledgermq_edge::consume::receive::OnOutage;
use ledgermq_edge::policy::response_budget::ResponseBudget;
use ledgermq_edge::request::CallContext;
use ledgermq_listener::ClientConnectInfo;
use ledgermq_proto::REPORT_OUTAGES_HEADER;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Status;
use tonic::metadata::MetadataMap;
use tonic::service::Routes;
use tower::ServiceExt as _;

use crate::direct::{Access, Call, Work};
use crate::joining::Joining;
use crate::reply::Reply;
use crate::request::{Method, Reading, Request, RequestBody, timed_out};
use crate::unfinished::Unfinished;
use crate::{Front, headers};

/// A larger request costs much more than a task.
const SMALL_REQUEST_BYTES_MAX: usize = 64 * 1024;
/// Admin calls whose responses have message bodies, and what one of them may need: a page ends after 2 MiB, and its
/// last message may have 4.
const QUERIES: [&str; 3] = ["QueryMessages", "ShowTransaction", "ListDeadLetters"];
const QUERY_BYTES_MAX: usize = 8 * 1024 * 1024;
const QUERY_WAIT: Duration = Duration::from_secs(10);

/// A call, and its request with the encoded size.
type Arrived = (Call, Result<(Request, usize), Status>, Reply);

/// Dropping it cancels the calls on the connection's task. The others end when they see that the connection has.
pub(crate) struct Calls {
    front: Arc<Front>,
    routes: Routes,
    info: ClientConnectInfo,
    budget: Arc<ResponseBudget>,
    unfinished: Arc<Unfinished>,
    /// Calls whose body did not arrive with their headers.
    arriving: FuturesUnordered<BoxFuture<'static, Arrived>>,
    joining: Joining,
    running: FuturesUnordered<Cooperative>,
}

impl Calls {
    pub fn new(
        front: Arc<Front>,
        routes: Routes,
        info: ClientConnectInfo,
        budget: Arc<ResponseBudget>,
    ) -> Self {
        Self {
            unfinished: Unfinished::new(front.edge.clone(), &info),
            front,
            routes,
            info,
            budget,
            arriving: FuturesUnordered::new(),
            joining: Joining::default(),
            running: FuturesUnordered::new(),
        }
    }

    /// Takes a new stream. [`Self::run`] must follow.
    pub fn accept(&mut self, mut request: http::Request<RecvStream>, reply: Reply) {
        let method = Method::of(request.uri().path());
        let Some((method, call)) =
            method.and_then(|method| Some((method, self.direct(request.headers_mut())?)))
        else {
            return self.route(request, reply);
        };
        let mut reading = Reading::new(method, request.into_body());
        match (&mut reading).now_or_never() {
            Some(read) => self.start((call, read, reply)),
            None => {
                reading.charge_to(self.unfinished.share(|| match &call.access {
                    Access::Unchecked(headers) => Some(MetadataMap::clone(headers)),
                    Access::Checked(_) => None,
                }));
                self.arriving.push(Box::pin(arrive(call, reading, reply)));
            }
        }
    }

    /// Runs the calls that can make progress.
    pub fn run(&mut self, context: &mut Context<'_>) {
        while let Poll::Ready(Some(arrived)) = self.arriving.poll_next_unpin(context) {
            self.start(arrived);
        }
        self.joining.take(|work| self.running.push(Cooperative(work)));
        while let Poll::Ready(Some(())) = self.running.poll_next_unpin(context) {}
    }

    /// Takes the headers if [`crate::direct`] can serve the call.
    fn direct(&self, headers: &mut http::HeaderMap) -> Option<Call> {
        if headers.get("grpc-encoding").is_some_and(|encoding| encoding != "identity") {
            return None;
        }
        let metadata = MetadataMap::from_headers(std::mem::take(headers));
        let Ok(context) = headers::context(&metadata, Some(self.info.peer_addr)) else {
            *headers = metadata.into_headers();
            return None;
        };
        let context = CallContext { connection: Some(headers::connection(&self.info)), ..context };
        let on_outage =
            if metadata.contains_key(REPORT_OUTAGES_HEADER) { OnOutage::Error } else { OnOutage::Empty };
        // Freed now, their memory serves the next request while it is still in the processor's cache.
        let is_guarded = self.front.edge.guard().is_on();
        let access = if is_guarded { Access::Unchecked(Box::new(metadata)) } else { Access::Checked(Ok(())) };
        let (front, budget) = (Arc::clone(&self.front), Arc::clone(&self.budget));
        Some(Call { front, context, access, budget, on_outage })
    }

    fn start(&mut self, (call, read, reply): Arrived) {
        let (request, bytes) = match read {
            Ok(read) => read,
            Err(status) => return reply.fail(status),
        };
        let is_small = match &request {
            Request::Send(_) | Request::SendMany(_) | Request::Ack(_) | Request::EndTransaction(_) => {
                bytes <= SMALL_REQUEST_BYTES_MAX
            }
            Request::Receive(receive) => receive.batch_size == 1,
            Request::Pull(_) => false,
        };
        if is_small {
            self.running.extend(self.joining.add(call, request, bytes, reply).map(Cooperative));
        } else {
            tokio::spawn(call.run(request, reply));
        }
    }

    fn route(&self, mut request: http::Request<RecvStream>, mut reply: Reply) {
        request.extensions_mut().insert(self.info.clone());
        let limit = request.headers().get("grpc-timeout");
        let limit = limit.and_then(|value| headers::parse_grpc_timeout(value.as_bytes()));
        let method = request.uri().path().strip_prefix("/ledgermq.admin.v1.Admin/");
        let budget = method.is_some_and(|method| QUERIES.contains(&method)).then(|| Arc::clone(&self.budget));
        let share = self.unfinished.share(|| Some(MetadataMap::from_headers(request.headers().clone())));
        let response =
            generated(self.routes.clone(), request.map(|body| RequestBody::new(body, Some(share))), budget);
        tokio::spawn(async move {
            let response = pin!(async {
                let Some(limit) = limit else { return response.await };
                timeout(limit, response).await.unwrap_or_else(|_| timed_out().into_http())
            });
            let response = reply.unless_reset(response).await?;
            reply.relay(response).await
        });
    }
}

async fn arrive(call: Call, reading: Reading, reply: Reply) -> Arrived {
    let read = if call.context.deadline_given {
        timeout_at(call.context.deadline, reading).await.unwrap_or_else(|_| Err(timed_out()))
    } else {
        reading.await
    };
    (call, read, reply)
}

/// With a budget, the response counts against it until it is written.
async fn generated(
    routes: Routes,
    request: http::Request<RequestBody>,
    budget: Option<Arc<ResponseBudget>>,
) -> http::Response<tonic::body::Body> {
    let charge = match budget {
        Some(budget) => match budget.reserve(QUERY_BYTES_MAX, Instant::now() + QUERY_WAIT).await {
            Ok(charge) => Some(Arc::new(charge)),
            Err(exhausted) => return Status::resource_exhausted(exhausted.to_string()).into_http(),
        },
        None => None,
    };
    let Ok(response) = routes.oneshot(request).await;
    let Some(charge) = charge else { return response };
    let charged = move |frame: http_body::Frame<Bytes>| frame.map_data(|data| charge.attach(data));
    response.map(|body| tonic::body::Body::new(body.map_frame(charged)))
}

/// Yields when the task has used up its share of the thread. Without this, every call that is ready would be polled
/// in vain in each round, because tokio's resources then refuse to make progress.
struct Cooperative(Work);

impl Future for Cooperative {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if tokio::task::coop::has_budget_remaining() {
            return self.0.as_mut().poll(context);
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}
