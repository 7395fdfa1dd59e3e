//! Executes requests: the edge's [`LocalGroups`] over the groups of this process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ledgermq_common::{FeatureLevel, GroupName, NodeId};
use ledgermq_edge::policy::users::Guard;
use ledgermq_edge::request::coordinator::CoordinatorRequest;
use ledgermq_edge::request::{
    CallContext, Code, GroupRequest, GroupResponse, Leadership, LocalGroups, NotExecuted, Refused,
};
use ledgermq_state::ClientHash;
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{HostedGroup, operations};
use crate::access::quotas;
use crate::consumers::group_options;
use crate::consumers::subscriptions::announced;
use crate::consumers::termination::terminate;
use crate::coordinator::{self, generations, locks, members, mode};
use crate::delivery::{acknowledge, dead_letters, lite, receive, renewal};
use crate::kernel::bucket::misses;
use crate::kernel::errors::Ended;
use crate::kernel::leadership;
use crate::kernel::levels::check_coordinator_level;
use crate::metrics::Metrics;
use crate::offsets::{new_groups, pull, send_back};
use crate::produce::send;
use crate::timers::delayed;
use crate::topics::naming;
use crate::transactions::{check_back, transaction};
use crate::{audit_log, directory, kafka, mqtt, record_batches};

/// The last request of a client may reach the leader this much later than the end of its connection was
/// seen.
const DISCONNECT_GRACE: Duration = Duration::from_millis(500);

/// Executes requests for the groups of this process.
pub struct Executor {
    node: NodeId,
    /// The groups that are open.
    groups: RwLock<BTreeMap<GroupName, Arc<HostedGroup>>>,
    metrics: Arc<Metrics>,
    guard: Arc<Guard>,
}

impl Executor {
    /// One that executes for everybody.
    pub fn new(node: NodeId, groups: Vec<Arc<HostedGroup>>, metrics: Arc<Metrics>) -> Self {
        let groups = groups.into_iter().map(|group| (group.name().clone(), group)).collect();
        Self { node, groups: RwLock::new(groups), metrics, guard: Arc::default() }
    }

    #[must_use]
    pub fn guarded(self, guard: Arc<Guard>) -> Self {
        Self { guard, ..self }
    }

    pub fn guard(&self) -> &Guard {
        &self.guard
    }

    pub fn add(&self, group: Arc<HostedGroup>) {
        self.groups.write().insert(group.name().clone(), group);
    }

    /// From now on requests for the group are not executed here, and the edge forwards them.
    pub fn remove(&self, name: &GroupName) {
        self.groups.write().remove(name);
    }

    pub fn groups(&self) -> impl Iterator<Item = Arc<HostedGroup>> + use<> {
        let open: Vec<_> = self.groups.read().values().cloned().collect();
        open.into_iter()
    }

    pub fn group(&self, name: &GroupName) -> Option<Arc<HostedGroup>> {
        self.groups.read().get(name).cloned()
    }
}

#[async_trait]
impl LocalGroups for Executor {
    fn node(&self) -> Option<NodeId> {
        Some(self.node)
    }

    fn hosted(&self) -> Vec<GroupName> {
        self.groups.read().keys().cloned().collect()
    }

    fn hosts(&self, group: &GroupName) -> bool {
        self.groups.read().contains_key(group)
    }

    fn leadership(&self, group: &GroupName) -> Option<watch::Receiver<Leadership>> {
        self.groups.read().get(group).map(|hosted| hosted.kernel.leadership())
    }

    fn identity(&self, group: &GroupName) -> Option<ledgermq_proto::raft::GroupIdentity> {
        self.groups.read().get(group)?.group().identity()
    }

    fn feature_level(&self, group: &GroupName) -> FeatureLevel {
        self.groups
            .read()
            .get(group)
            .map_or(FeatureLevel::FIRST, |hosted| hosted.kernel.state().feature_level())
    }

    async fn execute(
        &self,
        group: &GroupName,
        context: &CallContext,
        request: &GroupRequest,
    ) -> Result<GroupResponse, NotExecuted> {
        let hosted = &self.group(group).ok_or(NotExecuted::NotHosted)?;
        let began = Instant::now();
        let guard = &self.guard;
        let executed = if request.is_long_poll() {
            let poll = || dispatch_poll(hosted, guard, context, request);
            tokio::select! {
                biased;
                executed = Box::pin(execute(hosted, guard, context, request, poll)) => executed,
                refused = self.guard.withdrawn(context, request) => Err(refused.into()),
            }
        } else {
            execute(hosted, guard, context, request, || dispatch(hosted, guard, context, request)).await
        };
        let result = hosted.kernel.check_undamaged().and_then(|()| executed.or_else(Ended::into_response));
        let outcome = match (&result, record_batches::packed_rejection(request, &result)) {
            // A paced send is counted when it runs, and one that is retried unpacked with its retry.
            (Ok(GroupResponse::Paced(_)), _) => None,
            (_, Some(rejection)) => rejection.final_error().map(outcome_of_refusal),
            _ => Some(outcome_of(&result)),
        };
        if let Some(outcome) = outcome.filter(|_| !quotas::is_background(request)) {
            self.metrics.rpc(name_of(request), outcome, began.elapsed());
        }
        result
    }
}

async fn execute<F: Future<Output = Result<GroupResponse, Ended>>>(
    hosted: &Arc<HostedGroup>,
    guard: &Guard,
    context: &CallContext,
    request: &GroupRequest,
    first_attempt: impl FnOnce() -> F,
) -> Result<GroupResponse, Ended> {
    guard.permit_execution(context, request).await?;
    hosted.kernel.leader_ready(context).await?;
    hosted.enter_term(hosted.kernel.term());
    hosted.kernel.serving(context).await?;
    let is_read = is_read_only(request);
    if is_read {
        Box::pin(leadership::barrier(&hosted.kernel)).await?;
    }
    if counts_as_heartbeat(request) {
        hosted.consumers.liveness().record_heartbeat(ClientHash::of(&context.client_id));
    }
    if let Some(fence) = context.fence() {
        Box::pin(leadership::barrier(&hosted.kernel)).await?;
        let step = Box::pin(dispatch_any(hosted, guard, context, request));
        return Box::pin(directory::steps::execute(&hosted.kernel, fence, step)).await;
    }
    let answer = first_attempt().await;
    match answer {
        // What a request names may have been made by a leader that this one has not heard of yet. One that
        // still leads has applied it after the barrier, and a refused request changed nothing.
        Err(Ended::Refused(refused)) if !is_read && may_be_outdated(request, refused.code) => {
            Box::pin(leadership::barrier(&hosted.kernel)).await?;
            Box::pin(dispatch_any(hosted, guard, context, request)).await
        }
        answer => answer,
    }
}

async fn dispatch(
    hosted: &Arc<HostedGroup>,
    guard: &Guard,
    context: &CallContext,
    request: &GroupRequest,
) -> Result<GroupResponse, Ended> {
    match request {
        GroupRequest::Send(send) => send::send(&hosted.producers, context, send).await,
        // Boxed: otherwise every send would allocate and copy the room of the largest request.
        GroupRequest::Ack(ack) => Box::pin(acknowledge::ack(&hosted.kernel, ack)).await,
        GroupRequest::EndTransaction(end) => Box::pin(transaction::end(&hosted.transactions, end)).await,
        _ => Box::pin(dispatch_any(hosted, guard, context, request)).await,
    }
}

/// Unlike [`dispatch`], it reserves no room for a send.
async fn dispatch_poll(
    hosted: &Arc<HostedGroup>,
    guard: &Guard,
    context: &CallContext,
    request: &GroupRequest,
) -> Result<GroupResponse, Ended> {
    match request {
        GroupRequest::Receive(receive) => {
            audit_log::check_request(&hosted.kernel, request)?;
            let attempt = || receive::receive(&hosted.delivery, context, receive);
            Box::pin(misses::tracked(hosted.kernel.reading(misses::wait_limit(context.deadline), attempt)))
                .await?
        }
        _ => Box::pin(dispatch_any(hosted, guard, context, request)).await,
    }
}

/// A request that needs evicted messages is executed again when they are downloaded.
async fn dispatch_any(
    hosted: &Arc<HostedGroup>,
    guard: &Guard,
    context: &CallContext,
    request: &GroupRequest,
) -> Result<GroupResponse, Ended> {
    let attempt = || attempt(hosted, guard, context, request);
    // No new message waits for the bucket.
    if matches!(request, GroupRequest::Send(_) | GroupRequest::StoreBatch(_)) {
        return Box::pin(attempt()).await;
    }
    misses::tracked(hosted.kernel.reading(misses::wait_limit(context.deadline), attempt)).await?
}

async fn attempt(
    hosted: &Arc<HostedGroup>,
    guard: &Guard,
    context: &CallContext,
    request: &GroupRequest,
) -> Result<GroupResponse, Ended> {
    audit_log::check_request(&hosted.kernel, request)?;
    match request {
        GroupRequest::Send(send) => send::send(&hosted.producers, context, send).await,
        GroupRequest::Receive(receive) => receive::receive(&hosted.delivery, context, receive).await,
        GroupRequest::Ack(ack) => acknowledge::ack(&hosted.kernel, ack).await,
        GroupRequest::ChangeInvisible(change) => {
            acknowledge::change_invisible(&hosted.delivery, change).await
        }
        GroupRequest::DescribeTopic(describe) => naming::describe_topic(&hosted.topics, describe).await,
        GroupRequest::CreateTopic(create) => naming::create_topic(&hosted.topics, create).await,
        GroupRequest::DeleteTopic(topic) => hosted.delete_topic(topic).await,
        GroupRequest::ListTopics { after, max } => Ok(naming::list_topics(&hosted.kernel, after, *max)),
        GroupRequest::ShowTopic(topic) => naming::show_topic(&hosted.kernel, topic),
        GroupRequest::DescribeConsumerGroup(group) => {
            Ok(naming::describe_consumer_group(&hosted.kernel, group))
        }
        GroupRequest::ClientHeartbeat(_) => Ok(GroupResponse::Done),
        GroupRequest::ClientTermination(termination) => {
            hosted.terminate_client(&context.client_id, termination.consumer_group.as_ref()).await
        }
        GroupRequest::ClientLost(lost) => {
            let client = ClientHash::of(&context.client_id);
            if hosted
                .consumers
                .liveness()
                .has_called_within(client, lost.silent.saturating_sub(DISCONNECT_GRACE))
                .await
            {
                return Ok(GroupResponse::Done);
            }
            let group = hosted.kernel.state().consumer_group(lost.consumer_group.as_str());
            terminate(&hosted.consumers, client, group.map(|group| group.id)).await
        }
        GroupRequest::Subscribe(subscribe) => {
            announced::announce(&hosted.consumers, context, subscribe).await
        }
        GroupRequest::EndTransaction(end) => transaction::end(&hosted.transactions, end).await,
        GroupRequest::AwaitTransactionChecks(wait) => check_back::wait(&hosted.transactions, wait).await,
        GroupRequest::TransactionsAsked(asked) => check_back::count(&hosted.transactions, asked).await,
        GroupRequest::ListTransactions(list) => transaction::list(&hosted.kernel, list),
        GroupRequest::ShowTransaction(id) => transaction::show(&hosted.kernel, id),
        GroupRequest::Producer(request) => kafka::producers::execute(&hosted.kernel, request).await,
        GroupRequest::DeadLetter(forward) => dead_letters::forward(&hosted.delivery, forward).await,
        GroupRequest::Recall(recall) => delayed::recall(&hosted.kernel, recall).await,
        GroupRequest::Pull(pull) => pull::pull(&hosted.offsets, context, pull).await,
        GroupRequest::Offset(offset) => pull::offset(&hosted.offsets, offset).await,
        GroupRequest::Device(request) => mqtt::execute(&hosted.mqtt, guard, context, request).await,
        GroupRequest::SyncLite(sync) => lite::sync(&hosted.delivery, context, sync).await,
        GroupRequest::AwaitTakenLite(wait) => lite::await_taken(&hosted.delivery, wait).await,
        GroupRequest::StoreBatch(batch) => send::store_batch(&hosted.producers, context, batch).await,
        GroupRequest::Operation(operation) => operations::execute(hosted, guard, context, operation).await,
        GroupRequest::Records(request) => {
            record_batches::execute(&hosted.record_batches, context, request).await
        }
        GroupRequest::Coordinator(request) => coordinate(hosted, context, request).await,
        GroupRequest::SendBack(failed) => send_back::send_back(&hosted.offsets, failed).await,
        GroupRequest::FindDelivery(find) => acknowledge::find_delivery(&hosted.kernel, find).await,
        GroupRequest::InitOffsets(init) => new_groups::init_offsets(&hosted.offsets, init).await,
        GroupRequest::SetGroupOptions(set) => group_options::set(&hosted.kernel, set).await,
        GroupRequest::ListGroupOptions(list) => group_options::list(&hosted.kernel, list).await,
    }
}

/// Whether the answer is what the state says, with nothing written. A leader that stood still, was
/// replaced, and has not heard of it yet would tell what was true before.
///
/// Every request is named, so that a new one cannot be forgotten here.
fn is_read_only(request: &GroupRequest) -> bool {
    match request {
        GroupRequest::DescribeTopic(_)
        | GroupRequest::ListTopics { .. }
        | GroupRequest::ShowTopic(_)
        | GroupRequest::DescribeConsumerGroup(_)
        | GroupRequest::ListTransactions(_)
        | GroupRequest::ShowTransaction(_) => true,
        GroupRequest::Producer(request) => kafka::producers::is_read_only(request),
        GroupRequest::Operation(operation) => operations::is_read_only(operation),
        GroupRequest::Records(request) => record_batches::is_read_only(request),
        // These ask for the barrier themselves, when they are about to tell what they did not write.
        GroupRequest::Pull(_)
        | GroupRequest::Offset(_)
        | GroupRequest::Device(_)
        | GroupRequest::Coordinator(_)
        | GroupRequest::InitOffsets(_)
        | GroupRequest::SetGroupOptions(_)
        | GroupRequest::ListGroupOptions(_) => false,
        // What these wait for is judged by an entry before it counts.
        GroupRequest::Receive(_)
        | GroupRequest::FindDelivery(_)
        | GroupRequest::AwaitTransactionChecks(_)
        | GroupRequest::AwaitTakenLite(_) => false,
        // Not the state's: what this leader heard.
        GroupRequest::ClientHeartbeat(_) | GroupRequest::Subscribe(_) => false,
        GroupRequest::Send(_)
        | GroupRequest::StoreBatch(_)
        | GroupRequest::Ack(_)
        | GroupRequest::ChangeInvisible(_)
        | GroupRequest::CreateTopic(_)
        | GroupRequest::DeleteTopic(_)
        | GroupRequest::ClientTermination(_)
        | GroupRequest::ClientLost(_)
        | GroupRequest::EndTransaction(_)
        | GroupRequest::TransactionsAsked(_)
        | GroupRequest::DeadLetter(_)
        | GroupRequest::SendBack(_)
        | GroupRequest::Recall(_)
        | GroupRequest::SyncLite(_) => false,
    }
}

/// Whether a refusal with this code may speak of what the state has or has not.
///
/// Every code is named, so that a new one cannot be forgotten here.
fn may_be_outdated(request: &GroupRequest, code: Code) -> bool {
    match code {
        Code::BadRequest
        | Code::InvalidTransactionId
        | Code::InvalidReceiptHandle
        | Code::MessagePropertyConflictWithType
        | Code::IllegalLiteTopic
        | Code::Forbidden
        | Code::NotFound
        | Code::TopicNotFound
        | Code::ConsumerGroupNotFound
        | Code::OffsetNotFound
        | Code::PreconditionFailed
        | Code::LiteTopicQuotaExceeded
        | Code::LiteSubscriptionQuotaExceeded => true,
        // The end of a long poll.
        Code::MessageNotFound => !matches!(request, GroupRequest::Receive(_)),
        // A pull asks for the barrier itself.
        Code::IllegalOffset => false,
        // Of the request alone.
        Code::IllegalTopic
        | Code::IllegalConsumerGroup
        | Code::IllegalMessageTag
        | Code::IllegalMessageKey
        | Code::IllegalMessageGroup
        | Code::IllegalMessagePropertyKey
        | Code::IllegalMessageId
        | Code::IllegalFilterExpression
        | Code::IllegalInvisibleTime
        | Code::IllegalDeliveryTime
        | Code::MessageCorrupted
        | Code::ClientIdRequired
        | Code::IllegalPollingTime
        | Code::PayloadTooLarge
        | Code::MessageBodyTooLarge
        | Code::MessageBodyEmpty
        | Code::MessagePropertiesTooLarge
        | Code::Unauthorized
        | Code::NotImplemented => false,
        // Of this leader: too much to do, no room, no time.
        Code::TooManyRequests | Code::InternalServerError | Code::HaNotAvailable | Code::ProxyTimeout => {
            false
        }
    }
}

/// Whether it comes from a consumer that lives. A receive says so itself, for as long as it waits.
fn counts_as_heartbeat(request: &GroupRequest) -> bool {
    matches!(
        request,
        GroupRequest::ClientHeartbeat(_)
            | GroupRequest::Ack(_)
            | GroupRequest::ChangeInvisible(_)
            | GroupRequest::DeadLetter(_)
    )
}

fn name_of(request: &GroupRequest) -> &'static str {
    match request {
        GroupRequest::Send(_) => "send_message",
        GroupRequest::Receive(_) => "receive_message",
        GroupRequest::Ack(_) => "ack_message",
        GroupRequest::ChangeInvisible(_) => "change_invisible_duration",
        GroupRequest::DescribeTopic(_) => "describe_topic",
        GroupRequest::CreateTopic(_) => "create_topic",
        GroupRequest::DeleteTopic(_) => "delete_topic",
        GroupRequest::ListTopics { .. } => "list_topics",
        GroupRequest::ShowTopic(_) => "show_topic",
        GroupRequest::DescribeConsumerGroup(_) => "describe_consumer_group",
        GroupRequest::ClientHeartbeat(_) => "heartbeat",
        GroupRequest::ClientTermination(_) => "client_termination",
        GroupRequest::ClientLost(_) => "client_lost",
        GroupRequest::Subscribe(_) => "subscribe",
        GroupRequest::EndTransaction(_) => "end_transaction",
        GroupRequest::AwaitTransactionChecks(_) => "await_transaction_checks",
        GroupRequest::TransactionsAsked(_) => "transactions_asked",
        GroupRequest::ListTransactions(_) => "list_transactions",
        GroupRequest::ShowTransaction(_) => "show_transaction",
        GroupRequest::Producer(request) => kafka::producers::name_of(request),
        GroupRequest::DeadLetter(_) => "forward_message_to_dead_letter_queue",
        GroupRequest::Recall(_) => "recall_message",
        GroupRequest::Pull(_) => "pull_message",
        GroupRequest::Offset(_) => "offset",
        GroupRequest::Device(request) => mqtt::name_of(request),
        GroupRequest::SyncLite(_) => "sync_lite_subscription",
        GroupRequest::AwaitTakenLite(_) => "await_taken_lite",
        GroupRequest::StoreBatch(_) => "store_batch",
        GroupRequest::Operation(_) => {
            request.partition_group_operation().map_or("admin_operation", kafka::partition_groups::name_of)
        }
        GroupRequest::Records(request) => record_batches::name_of(request),
        GroupRequest::Coordinator(request) => coordinator::name_of(request),
        GroupRequest::SendBack(_) => "send_back",
        GroupRequest::FindDelivery(_) => "find_delivery",
        GroupRequest::InitOffsets(_) => "start_pop",
        GroupRequest::SetGroupOptions(_) => "set_group_options",
        GroupRequest::ListGroupOptions(_) => "list_group_options",
    }
}

fn outcome_of_refusal(refused: &Refused) -> &'static str {
    if refused.throttled.is_some() { "throttled" } else { "process_request_failed" }
}

fn outcome_of(result: &Result<GroupResponse, NotExecuted>) -> &'static str {
    match result {
        Ok(GroupResponse::Refused(refused)) => outcome_of_refusal(refused),
        Ok(_) => "success",
        Err(NotExecuted::NotLeader { .. } | NotExecuted::NotHosted | NotExecuted::Withheld { .. }) => {
            "not_leader"
        }
        Err(NotExecuted::OutcomeUnknown { .. }) => "outcome_unknown",
        Err(NotExecuted::Overloaded { .. }) => "overloaded",
        Err(NotExecuted::DeadlinePassed) => "deadline_passed",
        Err(NotExecuted::Stopping) => "cancelled",
    }
}

async fn coordinate(
    hosted: &HostedGroup,
    context: &CallContext,
    request: &CoordinatorRequest,
) -> Result<GroupResponse, Ended> {
    if !matches!(request, CoordinatorRequest::CheckOffsetsMode(_) | CoordinatorRequest::DeliveriesArrived(_))
    {
        check_coordinator_level(&hosted.kernel)?;
    }
    match request {
        CoordinatorRequest::Join(join) => members::join(&hosted.coordinator, join).await,
        CoordinatorRequest::Leave(leave) => members::leave(&hosted.coordinator, leave).await,
        CoordinatorRequest::Describe(describe) => members::describe(&hosted.coordinator, describe).await,
        CoordinatorRequest::CheckOffsetsMode(name) => {
            mode::check_offsets(&hosted.coordinator, name, true)?;
            Ok(GroupResponse::Done)
        }
        CoordinatorRequest::Watch(watch) => generations::watch(&hosted.kernel, context, watch).await,
        CoordinatorRequest::Lock(queues) => locks::lock(&hosted.coordinator, queues).await,
        CoordinatorRequest::Unlock(queues) => locks::unlock(&hosted.kernel, queues).await,
        CoordinatorRequest::DeliveriesArrived(epochs) => {
            Box::pin(renewal::renew_reported(&hosted.delivery, epochs)).await
        }
    }
}
