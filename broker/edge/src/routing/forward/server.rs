//! The answering side, on the peer port of every broker.

use std::collections::{BTreeMap, HashMap};
use std::pin::Pin;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::{Stream, StreamExt as _};
use ledgermq_common::GroupName;
use ledgermq_proto::forward as pb;
use ledgermq_proto::forward::forward_frame::Content;
use ledgermq_proto::forward::forward_server::{Forward, ForwardServer};
use ledgermq_proto::raft::GroupIdentity;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::{
    FRAME_BYTES_MAX, FRAMES_QUEUED_MAX, IN_FLIGHT_PER_LINK_MAX, NODE_HEADER, UNCONFIRMED_PER_LINK_MAX,
    batches,
};
use crate::policy::quotas::execute_paced;
use crate::policy::response_budget::{Charge, NodeBudget, ResponseBudget, bytes_of};
use crate::request::{Arrival, GroupRequest, GroupResponse, LocalGroups, NotExecuted, wire};
use crate::routing::drain::Drain;

/// Add `forward_service(groups)` to the router of the peer port. The requests it takes run on the runtime
/// it is made in, whichever serves the port: there may be more of them than heartbeats can wait for.
pub fn forward_service(local: Arc<dyn LocalGroups>) -> ForwardServer<ForwardService> {
    forward_service_with(local, Arc::default(), String::new())
}

/// Likewise, for a node that can be drained and may have a [partition address](crate::kafka::directory).
pub fn forward_service_with(
    local: Arc<dyn LocalGroups>,
    drain: Arc<Drain>,
    partition_address: String,
) -> ForwardServer<ForwardService> {
    ForwardServer::new(ForwardService {
        local,
        drain,
        partition_address,
        runtime: Handle::current(),
        responses: NodeBudget::default(),
    })
    .max_decoding_message_size(FRAME_BYTES_MAX)
    .max_encoding_message_size(FRAME_BYTES_MAX)
}

pub struct ForwardService {
    local: Arc<dyn LocalGroups>,
    drain: Arc<Drain>,
    partition_address: String,
    runtime: Handle,
    /// Apart from that of this node's own clients: the node that forwards charges its clients itself.
    responses: NodeBudget,
}

/// A reply that waits for the link.
struct Queued {
    frame: pb::ForwardFrame,
    _charge: Charge,
}

impl std::borrow::Borrow<pb::ForwardFrame> for Queued {
    fn borrow(&self) -> &pb::ForwardFrame {
        &self.frame
    }
}

impl From<Queued> for pb::ForwardFrame {
    fn from(queued: Queued) -> Self {
        queued.frame
    }
}

#[async_trait]
impl Forward for ForwardService {
    type ExchangeStream = Pin<Box<dyn Stream<Item = Result<pb::ForwardBatch, Status>> + Send>>;

    async fn exchange(
        &self,
        request: Request<Streaming<pb::ForwardBatch>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let mut incoming = request.into_inner();
        let (replies, queued) = mpsc::channel(FRAMES_QUEUED_MAX);
        let exchange = Arc::new(Exchange {
            local: self.local.clone(),
            replies,
            budget: self.responses.for_connection(),
            in_flight: Arc::new(Semaphore::new(IN_FLIGHT_PER_LINK_MAX)),
            cancels: Mutex::new(HashMap::new()),
            unconfirmed: Mutex::new(BTreeMap::new()),
        });
        let closed = CancellationToken::new();
        self.runtime.spawn(async move {
            // The peer has gone: its long polls must not take messages for nobody.
            let _cancel_all = closed.clone().drop_guard();
            while let Some(Ok(batch)) = incoming.next().await {
                for frame in batch.frames {
                    exchange.clone().take(frame, &closed);
                }
            }
        });
        let mut response = Response::<Self::ExchangeStream>::new(Box::pin(batches(queued).map(Ok)));
        if let Some(node) = self.local.node() {
            response.metadata_mut().insert(NODE_HEADER, node.get().into());
        }
        Ok(response)
    }

    async fn leaders(
        &self,
        _request: Request<pb::LeadersRequest>,
    ) -> Result<Response<pb::LeadersResponse>, Status> {
        let leaders = self
            .local
            .hosted()
            .into_iter()
            .filter_map(|group| {
                let known = *self.local.leadership(&group)?.borrow();
                Some(pb::GroupLeader {
                    group: group.as_str().to_owned(),
                    term: known.term.get(),
                    leader: known.leader.map(|node| node.get()),
                    feature_level: self.local.feature_level(&group).get(),
                    identity: self.local.identity(&group).map(GroupIdentity::brief),
                })
            })
            .collect();
        Ok(Response::new(pb::LeadersResponse {
            leaders,
            draining: self.drain.is_draining(),
            partition_address: self.partition_address.clone(),
        }))
    }
}

struct Exchange {
    local: Arc<dyn LocalGroups>,
    replies: mpsc::Sender<Queued>,
    budget: ResponseBudget,
    in_flight: Arc<Semaphore>,
    /// Requests that may be given up: long polls.
    cancels: Mutex<HashMap<u64, CancellationToken>>,
    /// Answers the peer has and has not told yet what became of. They end with the link.
    unconfirmed: Mutex<BTreeMap<u64, Arrival>>,
}

/// The link has ended: nobody will say any more what became of the answers.
impl Drop for Exchange {
    fn drop(&mut self) {
        self.unconfirmed.get_mut().values().for_each(Arrival::begin);
    }
}

impl Exchange {
    fn take(self: Arc<Self>, frame: pb::ForwardFrame, closed: &CancellationToken) {
        let correlation = frame.correlation;
        match frame.content {
            Some(Content::Request(request)) => {
                let cancel = closed.child_token();
                tokio::spawn(async move {
                    if let Some((reply, charge)) = self.answer(correlation, request, cancel).await {
                        let frame = pb::ForwardFrame { correlation, content: Some(Content::Reply(reply)) };
                        // An error means that the peer has gone, and with it whoever asked.
                        let _ = self.replies.send(Queued { frame, _charge: charge }).await;
                    }
                });
            }
            Some(Content::Cancel(pb::Cancel { is_unseen })) => {
                if let Some(cancel) = self.cancels.lock().remove(&correlation) {
                    cancel.cancel();
                }
                let arrival = self.unconfirmed.lock().remove(&correlation);
                if let Some(arrival) = arrival
                    && !is_unseen
                {
                    arrival.begin();
                }
            }
            Some(Content::Arrived(pb::Arrived {})) => {
                let arrival = self.unconfirmed.lock().remove(&correlation);
                if let Some(arrival) = arrival {
                    arrival.confirm();
                }
            }
            // A reply without a question, or content of a newer version: nothing to do.
            Some(Content::Reply(_) | Content::Paced(_)) | None => {}
        }
    }

    async fn answer(
        &self,
        correlation: u64,
        request: pb::ForwardRequest,
        cancel: CancellationToken,
    ) -> Option<(pb::ForwardReply, Charge)> {
        let small = |reply| Some((reply, Charge::default()));
        let Ok(_permit) = self.in_flight.clone().try_acquire_owned() else {
            return small(wire::not_executed(NotExecuted::Overloaded {
                limit: format!("requests in flight of one peer ({IN_FLIGHT_PER_LINK_MAX})"),
            }));
        };
        let meant = request.identity;
        let (group, context, request) = match wire::read_request(request) {
            Ok(parts) => parts,
            Err(refused) => return small(wire::refused(&refused)),
        };
        if GroupIdentity::are_different(meant, self.local.identity(&group)) {
            let reason =
                "the node at its leader's address belongs to a group with another identity".to_owned();
            return small(wire::not_executed(NotExecuted::Withheld { reason }));
        }
        if !context.remaining().is_zero() {
            let (answer, charge) = self.execute(correlation, &group, &context, &request, cancel).await?;
            if let Ok(GroupResponse::Receive(received)) = &answer
                && received.arrival.is_awaited()
            {
                self.await_arrival(correlation, received.arrival.clone());
            }
            Some((wire::reply(request, answer), charge))
        } else {
            small(wire::not_executed(NotExecuted::DeadlinePassed))
        }
    }

    fn await_arrival(&self, correlation: u64, arrival: Arrival) {
        let mut unconfirmed = self.unconfirmed.lock();
        if unconfirmed.len() >= UNCONFIRMED_PER_LINK_MAX {
            // The oldest: its word was lost, or its client takes very long.
            if let Some((_, arrival)) = unconfirmed.pop_first() {
                arrival.begin();
            }
        }
        unconfirmed.insert(correlation, arrival);
    }

    async fn execute(
        &self,
        correlation: u64,
        group: &GroupName,
        context: &crate::request::CallContext,
        request: &GroupRequest,
        cancel: CancellationToken,
    ) -> Option<(Result<GroupResponse, NotExecuted>, Charge)> {
        if !request.is_long_poll() {
            let announce = |wait| {
                let content = Some(Content::Paced(pb::Paced { wait_ms: wire::millis(wait) }));
                // With a full queue the notice is lost, and the send keeps its admission slot.
                let frame = pb::ForwardFrame { correlation, content };
                let _ = self.replies.try_send(Queued { frame, _charge: Charge::default() });
            };
            return Some((
                execute_paced(&*self.local, group, context, request, announce).await,
                Charge::default(),
            ));
        }
        let bytes = |answer: &Result<GroupResponse, NotExecuted>| match answer {
            Ok(GroupResponse::Pulled(pulled)) => bytes_of(&pulled.messages),
            Ok(GroupResponse::Receive(received)) => bytes_of(&received.messages),
            _ => 0,
        };
        let attempt = |is_retry| async move {
            let retry = match request {
                GroupRequest::Pull(pull) if is_retry => Some(GroupRequest::Pull(pull.attempt(true))),
                GroupRequest::Receive(receive) if is_retry => {
                    Some(GroupRequest::Receive(receive.attempt(true)))
                }
                _ => None,
            };
            self.local.execute(group, context, retry.as_ref().unwrap_or(request)).await
        };
        self.cancels.lock().insert(correlation, cancel.clone());
        // Boxed, so that the tasks of sends do not grow by it.
        let fitted =
            cancel.run_until_cancelled(Box::pin(self.budget.fit(context.deadline, bytes, attempt))).await;
        self.cancels.lock().remove(&correlation);
        Some(
            fitted?.unwrap_or_else(|exhausted| {
                (Ok(GroupResponse::Refused(exhausted.into())), Charge::default())
            }),
        )
    }
}
