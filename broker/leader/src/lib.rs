//! What a leader does for a request: the edge's [`LocalGroups`] over the groups of this process.
//!
//! | Module | Request |
//! |---|---|
//! | [`produce`] | Send, StoreBatch; [`append_room`] is the line in front of the log, [`disk_room`] what is taken on a full disk |
//! | [`record_batches`] | Records: append, fetch, seek, and the latest message of a key |
//! | [`receive`] | Receive; [`subscriptions`] says what other members want, [`waiters`] holds the long polls, [`order_keys`] what is to be delivered in order |
//! | [`acknowledge`] | Ack, ChangeInvisible, FindDelivery; [`shared_entries`] puts these and leases into few log entries |
//! | [`transaction`] | EndTransaction, and what is different about half messages; [`check_back`] asks for those left open |
//! | [`kafka::producers`] | Producer: producer ids and the transactions of record batches |
//! | [`dead_letters`] | DeadLetter; messages delivered too often |
//! | [`naming`] | topics, consumer groups; [`auto_creation`] limits and expires those that clients create |
//! | [`offsets`] | Pull, and the offsets of queues and groups |
//! | [`lite`] | SyncLite; removes idle lite topics |
//! | [`operations`], [`message_query`], [`trace`], [`why`] | what administrators ask of one group |
//! | [`ends`] | SkipInQueue; why a message was deleted, and recent losses |
//! | [`inspect`] | what the monitoring calls read: statistics, history, timers, health |
//! | [`growth`] | more queues for a topic; drives and drains the generations of topics with order |
//! | [`roster`] | nodes that are added to the group and removed |
//! | [`coordinator`] | Coordinator: members, generations, queue locks and modes of consumer groups |
//! | [`directory`] | the broker groups and topics of the cluster, and the steps of the operations that change them |
//! | [`catalog`], [`kafka`] | the partition catalog; consumer groups that divide partitions, and their offsets |
//! | [`send_back`], [`new_groups`], [`group_options`] | SendBack; InitOffsets; SetGroupOptions, ListGroupOptions |
//! | [`mqtt`] | Device: sessions of devices, their streams and retained messages |
//! | [`cuts`] | the ends of all logs at one instant, for backups |
//! | [`users`], [`audit_log`] | who the users are, and what they did |
//! | [`quotas`] | the quota rules, and the buckets that brokers share |
//! | [`timers`] | Recall, and what is different about delayed messages; fires what is due |
//! | [`retention`] | nobody's: expires messages, carries what is owed, releases the log |
//! | [`relocation`] | none: compacts queues, and moves those that pin old segments |
//! | [`give_back`] | nobody's: what a consumer did not get |
//! | [`records`], [`beside`] | nobody's: messages read out of the log, and where long work runs |
//! | [`agreement`] | none: the time, and the settings that delete data, as a majority has them |
//! | [`background`] | none: the list of background tasks, and their runner |
//! | [`renewal`] | leases renewed by the server; [`clients`] says for whom, [`arrivals`] which |
//!
//! Everything a client observes goes through the log. What is read here without it (a topic's
//! settings, the plan of a receive) is only used to build a command that apply judges again, or is
//! state this leader has applied in its own term.

/// The target of a module's log events. Operators' log filters name it, so it stays when the code moves.
macro_rules! log_target {
    ($module:literal) => {
        concat!("ledgermq_broker::execution::", $module)
    };
}

mod access_pages;
mod acknowledge;
pub mod agreement;
mod append_room;
mod arrivals;
mod audit_log;
mod auto_creation;
pub mod background;
mod beside;
mod catalog;
mod check_back;
mod clients;
mod coordinator;
mod cuts;
mod dead_letters;
pub mod defects;
mod delivery;
mod directory;
mod disk_room;
mod ends;
mod evacuation;
mod give_back;
mod group_admin;
mod group_options;
mod growth;
mod histories;
mod hosted_group;
mod inspect;
mod kafka;
mod lite;
mod long_poll;
pub mod memory;
mod message_find;
mod message_query;
pub mod metrics;
mod mqtt;
mod naming;
mod new_groups;
mod offsets;
mod operations;
mod order_keys;
mod produce;
mod progress;
mod quotas;
mod receive;
mod record_batches;
mod records;
mod relocation;
mod removal;
mod renewal;
mod retention;
mod roles;
pub mod roster;
mod sealing;
mod send_back;
mod shared_entries;
mod size_limit;
mod stale_offsets;
mod subscriptions;
mod timers;
mod topic_config;
mod trace;
mod transaction;
mod transaction_conflicts;
mod users;
mod waiters;
mod waiting_retries;
mod wanted;
mod why;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ledgermq_common::{FeatureLevel, GroupName, NodeId, QueueId};
use ledgermq_edge::policy::users::Guard;
use ledgermq_edge::request::{
    CallContext, Code, GroupRequest, GroupResponse, Leadership, LocalGroups, NotExecuted, Refused,
};
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio::time::Instant;

pub use auto_creation::AutoCreation;
pub use beside::Beside;
pub use directory::group_list;
pub use hosted_group::{Consumption, Ended, EntryLimits, HostedGroup, Parts, Settings, TransactionSettings};
pub use inspect::History;
pub use naming::{consumer_group as describe_consumer_group, describe_view as describe_topic};
pub use records::Records;
pub use renewal::renew_leases;
pub use retention::{LastLook, RetentionSettings};
pub use size_limit::snapshots_kept_max;
pub use users::FirstAdministrator;
pub use waiters::{PollingFull, WaiterCount, Waiters};

use crate::metrics::Metrics;
use hosted_group::unexpected;
use ledgermq_state::{Answer, ApplyObserver, ClientHash, Command, ConsumerGroupId, ReleaseClient, TopicId};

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
        self.groups.read().get(group).map(|hosted| hosted.leadership())
    }

    fn identity(&self, group: &GroupName) -> Option<ledgermq_proto::raft::GroupIdentity> {
        self.groups.read().get(group)?.group().identity()
    }

    fn feature_level(&self, group: &GroupName) -> FeatureLevel {
        self.groups.read().get(group).map_or(FeatureLevel::FIRST, |hosted| hosted.state().feature_level())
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
        let result = hosted.check_undamaged().and_then(|()| executed.or_else(Ended::into_response));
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
    hosted.leader_ready(context).await?;
    let is_read = is_read_only(request);
    if is_read {
        Box::pin(offsets::barrier(hosted)).await?;
    }
    if is_sign_of_life(request) {
        hosted.liveness.heard_of(ClientHash::of(&context.client_id));
    }
    if let Some(fence) = context.fence() {
        Box::pin(offsets::barrier(hosted)).await?;
        let step = Box::pin(carry_out(hosted, guard, context, request));
        return Box::pin(directory::steps::execute(hosted, fence, step)).await;
    }
    let answer = first_attempt().await;
    match answer {
        // What a request names may have been made by a leader that this one has not heard of yet. One that
        // still leads has applied it after the barrier, and a refused request changed nothing.
        Err(Ended::Refused(refused)) if !is_read && may_be_outdated(request, refused.code) => {
            Box::pin(offsets::barrier(hosted)).await?;
            Box::pin(carry_out(hosted, guard, context, request)).await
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
        GroupRequest::Send(send) => produce::send(hosted, context, send).await,
        // Boxed: otherwise every send would allocate and copy the room of the largest request.
        GroupRequest::Ack(ack) => Box::pin(acknowledge::ack(hosted, ack)).await,
        GroupRequest::EndTransaction(end) => Box::pin(transaction::end(hosted, end)).await,
        _ => Box::pin(carry_out(hosted, guard, context, request)).await,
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
            audit_log::check_request(hosted, request)?;
            Box::pin(receive::receive(hosted, context, receive)).await
        }
        _ => Box::pin(carry_out(hosted, guard, context, request)).await,
    }
}

async fn carry_out(
    hosted: &Arc<HostedGroup>,
    guard: &Guard,
    context: &CallContext,
    request: &GroupRequest,
) -> Result<GroupResponse, Ended> {
    audit_log::check_request(hosted, request)?;
    match request {
        GroupRequest::Send(send) => produce::send(hosted, context, send).await,
        GroupRequest::Receive(receive) => receive::receive(hosted, context, receive).await,
        GroupRequest::Ack(ack) => acknowledge::ack(hosted, ack).await,
        GroupRequest::ChangeInvisible(change) => acknowledge::change_invisible(hosted, change).await,
        GroupRequest::DescribeTopic(describe) => naming::describe_topic(hosted, describe).await,
        GroupRequest::CreateTopic(create) => naming::create_topic(hosted, create).await,
        GroupRequest::DeleteTopic(topic) => naming::delete_topic(hosted, topic).await,
        GroupRequest::ListTopics { after, max } => Ok(naming::list_topics(hosted, after, *max)),
        GroupRequest::ShowTopic(topic) => naming::show_topic(hosted, topic),
        GroupRequest::DescribeConsumerGroup(group) => Ok(naming::describe_consumer_group(hosted, group)),
        GroupRequest::ClientHeartbeat(_) => Ok(GroupResponse::Done),
        GroupRequest::ClientTermination(termination) => {
            hosted.check_back.sender_disconnected(&context.client_id);
            let group = termination.consumer_group.as_ref();
            let group = group.and_then(|name| hosted.state().consumer_group(name.as_str()));
            terminate(hosted, ClientHash::of(&context.client_id), group.map(|group| group.id)).await
        }
        GroupRequest::ClientLost(lost) => {
            let client = ClientHash::of(&context.client_id);
            if hosted.liveness.has_called_within(client, lost.silent.saturating_sub(DISCONNECT_GRACE)).await {
                return Ok(GroupResponse::Done);
            }
            let group = hosted.state().consumer_group(lost.consumer_group.as_str());
            terminate(hosted, client, group.map(|group| group.id)).await
        }
        GroupRequest::Subscribe(subscribe) => subscriptions::announce(hosted, context, subscribe).await,
        GroupRequest::EndTransaction(end) => transaction::end(hosted, end).await,
        GroupRequest::AwaitTransactionChecks(wait) => check_back::wait(hosted, wait).await,
        GroupRequest::TransactionsAsked(asked) => check_back::count(hosted, asked).await,
        GroupRequest::ListTransactions(list) => transaction::list(hosted, list),
        GroupRequest::ShowTransaction(id) => transaction::show(hosted, id),
        GroupRequest::Producer(request) => kafka::producers::execute(hosted, request).await,
        GroupRequest::DeadLetter(forward) => dead_letters::forward(hosted, forward).await,
        GroupRequest::Recall(recall) => timers::recall(hosted, recall).await,
        GroupRequest::Pull(pull) => offsets::pull(hosted, context, pull).await,
        GroupRequest::Offset(offset) => offsets::offset(hosted, offset).await,
        GroupRequest::Device(request) => mqtt::execute(hosted, guard, context, request).await,
        GroupRequest::SyncLite(sync) => lite::sync(hosted, context, sync).await,
        GroupRequest::AwaitTakenLite(wait) => lite::await_taken(hosted, wait).await,
        GroupRequest::StoreBatch(batch) => produce::store_batch(hosted, context, batch).await,
        GroupRequest::Operation(operation) => operations::execute(hosted, guard, context, operation).await,
        GroupRequest::Records(request) => record_batches::execute(hosted, context, request).await,
        GroupRequest::Coordinator(request) => coordinator::execute(hosted, context, request).await,
        GroupRequest::SendBack(failed) => send_back::send_back(hosted, failed).await,
        GroupRequest::FindDelivery(find) => acknowledge::find_delivery(hosted, find).await,
        GroupRequest::InitOffsets(init) => new_groups::init_offsets(hosted, init).await,
        GroupRequest::SetGroupOptions(set) => group_options::set(hosted, set).await,
        GroupRequest::ListGroupOptions(list) => group_options::list(hosted, list).await,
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
fn is_sign_of_life(request: &GroupRequest) -> bool {
    matches!(
        request,
        GroupRequest::ClientHeartbeat(_)
            | GroupRequest::Ack(_)
            | GroupRequest::ChangeInvisible(_)
            | GroupRequest::DeadLetter(_)
    )
}

/// The client has ended: what it holds becomes visible soon, instead of when its leases end.
async fn terminate(
    hosted: &HostedGroup,
    client: ClientHash,
    consumer_group: Option<ConsumerGroupId>,
) -> Result<GroupResponse, Ended> {
    hosted.liveness.terminated(client);
    let Some(consumer_group) = consumer_group else { return Ok(GroupResponse::Done) };
    hosted.subscriptions.terminated(consumer_group, client);
    let release = ReleaseClient { consumer_group, client };
    let _no_renewals = hosted.liveness.lease_changes.read().await;
    match hosted.propose(Command::ReleaseClient(release).encode(hosted.now())).await? {
        // Unknown meanwhile: deleted, so nothing is held.
        Answer::Released(_) | Answer::Refused(_) => Ok(GroupResponse::Done),
        other => Err(unexpected("ReleaseClient", &other)),
    }
}

/// Wakes the long polls of a group from its apply.
pub struct WakeLongPolls(pub Arc<Waiters>);

impl ApplyObserver for WakeLongPolls {
    fn messages_arrived(&self, topic: TopicId, queue: QueueId) {
        self.0.messages_arrived(topic);
        self.0.queues.messages_arrived(topic, queue);
    }

    fn leases_released(&self, consumer_group: ConsumerGroupId, topic: TopicId) {
        self.0.leases_released(consumer_group, topic);
    }

    fn lite_readable(&self, consumer_group: ConsumerGroupId, topic: TopicId, client: ClientHash) {
        self.0.lite_readable(topic, consumer_group, client);
    }

    fn lite_taken(&self) {
        self.0.lite_taken();
    }

    fn members_changed(&self, consumer_group: ConsumerGroupId) {
        self.0.generations.advance(consumer_group);
    }

    fn access_changed(&self) {
        self.0.users_changed();
    }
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
