//! The call path to a broker group: what the edge asks, what a leader answers, and who executes.
//!
//! [`LocalGroups`] is implemented by the broker for the groups this process hosts; the edge calls
//! it where this node leads and forwards to the leader where it does not. A nameserver has
//! [`NoLocalGroups`].
//!
//! Promises between the two sides:
//!
//! | Side | Promise |
//! |---|---|
//! | edge | names, sizes, durations and filters of a request have passed every check that needs no state |
//! | edge | a request may be executed twice, on two leaders; never with different content |
//! | edge | drops the future of a long poll when the client has gone; lets every other request finish |
//! | executor | `Ok` only after the command is committed, applied and durable on a majority |
//! | executor | `NotLeader`, `Overloaded`, `DeadlinePassed`, `Stopping`, `NotHosted`: no effect, now or later |
//! | executor | returns at once when leadership is lost; holding is the edge's work |

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::LITE_SUBSCRIPTIONS_PER_CLIENT;
use ledgermq_common::message::MessageType;
use ledgermq_common::topic_stamp::TopicStamp;
use ledgermq_common::transaction_id::TransactionId;
use ledgermq_common::{
    ConsumerGroupName, FeatureLevel, GroupName, LogIndex, NodeId, QueueId, QueueLayout, QueueOffset,
    ReceiptHandle, ResetMark, Term, TopicName,
};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::partition_group_operation::Kind as PartitionGroup;
use ledgermq_proto::admin::{
    GroupOperation, GroupOperationResult, ListTransactionsRequest, ListTransactionsResponse,
    ShowTopicResponse, ShowTransactionResponse,
};
use ledgermq_proto::forward::device_request::Kind as Device;
use ledgermq_proto::forward::producer_reply::Reply as ProducerReply;
use ledgermq_proto::forward::producer_request::Request as ProducerRequest;
use ledgermq_proto::forward::{DeviceReply, DeviceRequest};
use ledgermq_proto::raft::GroupIdentity;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::request::consumption::{
    FindDelivery, GroupOptionsPage, InitOffsets, ListGroupOptions, SendBack, SetGroupOptions,
};
use crate::request::coordinator::{ChangedGroups, CoordinatorRequest, Joined, Membership, TopicQueue};
use crate::request::records::{RecordRequest, RecordResponse};
use crate::request::transactions::{
    AskedTransaction, AwaitTransactionChecks, EndTransaction, TransactionCheck,
};
use crate::request::{
    Ack, CallContext, ChangeInvisible, Filter, GiveUp, PullRequest, Pulled, Recall, ReceiveRequest, Received,
    Refused, SendRequest, StoreBatch, Stored,
};

/// Executes requests for the groups whose replicas live in this process.
#[async_trait]
pub trait LocalGroups: Send + Sync + 'static {
    /// `None` on a node without groups, which is a nameserver.
    fn node(&self) -> Option<NodeId>;

    fn hosted(&self) -> Vec<GroupName>;

    fn hosts(&self, group: &GroupName) -> bool {
        self.leadership(group).is_some()
    }

    /// The leader of a hosted group, as the replica here knows it; `None` if it is not hosted.
    fn leadership(&self, group: &GroupName) -> Option<watch::Receiver<Leadership>>;

    /// `None` if the group is not hosted, or its replica is blank.
    fn identity(&self, _group: &GroupName) -> Option<GroupIdentity> {
        None
    }

    /// What all members of a hosted group know, as far as the replica here has applied; of others the first.
    fn feature_level(&self, group: &GroupName) -> FeatureLevel;

    async fn execute(
        &self,
        group: &GroupName,
        context: &CallContext,
        request: &GroupRequest,
    ) -> Result<GroupResponse, NotExecuted>;
}

/// What a replica knows about the leader of its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    pub term: Term,
    pub leader: Option<NodeId>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum GroupRequest {
    Send(SendRequest),
    Receive(ReceiveRequest),
    Ack(Ack),
    ChangeInvisible(ChangeInvisible),
    DescribeTopic(DescribeTopic),
    CreateTopic(CreateTopic),
    DeleteTopic(TopicName),
    /// The first `max` topics by name after `after`; 0 means no limit. Use [`crate::Metadata::list_topics`].
    ListTopics {
        after: String,
        max: u32,
    },
    ShowTopic(TopicName),
    DescribeConsumerGroup(ConsumerGroupName),
    ClientHeartbeat(ClientHeartbeat),
    ClientTermination(ClientTermination),
    ClientLost(ClientLost),
    Subscribe(Subscribe),
    EndTransaction(EndTransaction),
    AwaitTransactionChecks(AwaitTransactionChecks),
    TransactionsAsked(Vec<AskedTransaction>),
    ListTransactions(ListTransactionsRequest),
    ShowTransaction(TransactionId),
    Producer(ProducerRequest),
    DeadLetter(GiveUp),
    Recall(Recall),
    Pull(PullRequest),
    Offset(OffsetRequest),
    SyncLite(SyncLite),
    AwaitTakenLite(AwaitTakenLite),
    /// About device sessions ([`crate::mqtt`]).
    Device(DeviceRequest),
    StoreBatch(StoreBatch),
    Records(RecordRequest),
    /// An administrator's, for this group.
    Operation(GroupOperation),
    Coordinator(CoordinatorRequest),
    SendBack(SendBack),
    FindDelivery(FindDelivery),
    InitOffsets(InitOffsets),
    SetGroupOptions(SetGroupOptions),
    ListGroupOptions(ListGroupOptions),
}

impl GroupRequest {
    /// It waits for something to happen; whoever asked may go away meanwhile.
    pub fn is_long_poll(&self) -> bool {
        if let Self::Device(request) = self {
            return match &request.kind {
                Some(Device::Watch(_)) => true,
                Some(Device::Read(read)) => read.poll_ms > 0,
                _ => false,
            };
        }
        matches!(
            self,
            Self::Receive(_)
                | Self::Pull(_)
                | Self::Records(RecordRequest::Fetch(_))
                | Self::AwaitTransactionChecks(_)
                | Self::AwaitTakenLite(_)
                | Self::Coordinator(CoordinatorRequest::Watch(_))
                | Self::Operation(GroupOperation {
                    operation: Some(
                        Operation::ReadUsers(_) | Operation::ReadAccess(_) | Operation::WatchQuotas(_)
                    )
                })
        ) || matches!(
            self.partition_group_operation(),
            Some(PartitionGroup::AwaitGeneration(_) | PartitionGroup::AwaitAssignment(_))
        )
    }

    pub fn partition_group_operation(&self) -> Option<&PartitionGroup> {
        match self {
            Self::Operation(GroupOperation { operation: Some(Operation::PartitionGroup(of)) }) => {
                of.kind.as_ref()
            }
            _ => None,
        }
    }
}

/// A client's change of the lite topics it reads, or the part of it that one broker group carries. Names are
/// checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncLite {
    pub consumer_group: ConsumerGroupName,
    pub topic: TopicName,
    pub action: LiteAction,
    pub lite_topics: Vec<String>,
    /// 0 where the client gave none.
    pub version: u64,
    pub start: LiteStart,
    /// `start` also applies to a consumer group that has read the lite topic before.
    pub moves: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LiteAction {
    Add,
    Remove,
    /// These and no others.
    Replace,
    RemoveAll,
}

/// Where a subscription to a lite topic begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LiteStart {
    /// Where the consumer group was, or where a new one starts.
    #[default]
    Resume,
    Min,
    /// Behind what is there.
    Max,
    Offset(u64),
    /// So many messages before the position of the consumer group, or before the end if it has none.
    Tail(u64),
    /// At the first message stored then or later.
    At(UnixMillis),
}

/// Waits until a lite topic was taken from one of these clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AwaitTakenLite {
    /// Sorted.
    pub client_ids: Vec<String>,
    pub poll_until: Instant,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TakenLite {
    pub client_id: String,
    pub lite_topic: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetRequest {
    pub topic: TopicName,
    pub queue: QueueId,
    pub query: OffsetQuery,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OffsetQuery {
    Committed(ConsumerGroupName),
    Update(OffsetUpdate),
    Beginning,
    End,
    /// Of the first message stored at this time or later.
    At(UnixMillis),
}

/// A consumer group is at an offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetUpdate {
    pub consumer_group: ConsumerGroupName,
    pub offset: QueueOffset,
    /// The last reset its client knows of, where it says so.
    pub known: Option<ResetMark>,
    /// With the [`CommittedOffset::version`] that it replaces, the commit may go back.
    pub version: Option<LogIndex>,
}

/// Where a consumer group is in a queue, if anywhere.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CommittedOffset {
    pub offset: Option<QueueOffset>,
    pub last_reset: ResetMark,
    /// Changes with every commit and reset; 0 below feature level 3.
    pub version: LogIndex,
    /// No commit has followed the last reset.
    pub is_reset_pending: bool,
    /// The group has no offset, and the first message of the queue is far behind the end of the log.
    pub is_backlog_cold: bool,
}

/// What is in force in place of an offset that was not committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitSuperseded {
    /// The group is further on, or its offset has another version.
    By(QueueOffset),
    /// The group was reset since the client asked where it is.
    ByReset(ResetMark),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribeTopic {
    pub name: TopicName,
    /// Somebody wants to use it: create it if the executor's settings allow that.
    pub create_if_missing: bool,
    /// The number of queues that the producer wants a new topic to have.
    pub queues: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateTopic {
    pub name: TopicName,
    /// 0: the executor's default.
    pub queues: u32,
    pub message_type: MessageType,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientHeartbeat {
    pub consumer_group: ConsumerGroupName,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientTermination {
    pub consumer_group: Option<ConsumerGroupName>,
}

/// The client's connections ended, and it has not come back to the node that had them. The leader gives
/// back what it holds, unless it heard of the client meanwhile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientLost {
    pub consumer_group: ConsumerGroupName,
    /// How long ago the last connection ended.
    pub silent: Duration,
}

/// All that a client of a consumer group is going to receive from. It counts from now on, whenever the
/// first receive comes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscribe {
    pub consumer_group: ConsumerGroupName,
    pub subscriptions: Vec<(TopicName, Filter)>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum GroupResponse {
    /// Of Send and StoreBatch: one for each message, in their order.
    Stored(Vec<Stored>),
    Receive(Received),
    /// One for each entry of an Ack, in their order.
    Acked(Vec<Result<(), Refused>>),
    /// Of ChangeInvisible: the handle that is good from now on.
    Renewed(ReceiptHandle),
    /// DescribeTopic (none or one), CreateTopic (one), ListTopics (any number, by name).
    Topics(Vec<TopicDescription>),
    ShowTopic(ShowTopicResponse),
    ConsumerGroup(ConsumerGroupDescription),
    TransactionChecks(Vec<TransactionCheck>),
    Transactions(ListTransactionsResponse),
    Transaction(ShowTransactionResponse),
    Producer(ProducerReply),
    /// The id of the message; empty if it cannot be read any more.
    Recalled(String),
    Pulled(Pulled),
    Records(RecordResponse),
    /// As it is after the request.
    Offset(QueueOffset),
    Committed(CommittedOffset),
    CommitSuperseded(CommitSuperseded),
    TakenLite(Vec<TakenLite>),
    Device(DeviceReply),
    Operation(GroupOperationResult),
    Joined(Joined),
    Membership(Membership),
    ChangedGroups(ChangedGroups),
    /// The queues that the client owns after a lock request.
    Locked(Vec<TopicQueue>),
    /// Of FindDelivery.
    Delivery(ReceiptHandle),
    GroupOptions(GroupOptionsPage),
    /// Success of a request that returns nothing.
    Done,
    /// A send was placed by a generation of queues that is not served now, or not by its key in a compacted topic;
    /// nothing was stored.
    Moved,
    /// A quota delays the send; nothing was stored. Only [`LocalGroups::execute`] returns this, and its caller
    /// executes the send again in its turn.
    Paced(crate::request::Turn),
    /// The leader looked at the request and says no.
    Refused(Refused),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicDescription {
    pub name: TopicName,
    pub message_type: MessageType,
    /// Queues in the group that describes it.
    pub queues: u32,
    pub created: UnixMillis,
    /// Of a topic with order that has grown or is growing.
    pub placement: Option<Arc<Placement>>,
    /// The topic also takes delayed and half messages.
    pub is_mixed: bool,
    pub config: ledgermq_common::topic_config::TopicConfig,
    /// The permission bits that are revoked for all topics of the broker group.
    pub revoked_perm: u8,
    /// When the topic was last closed or reopened in this broker group, or grew while compacted; 0 if never.
    pub reopened: UnixMillis,
    /// Since when the broker group delegates generated ids to their runs (ADR 0101); `None` if it does not.
    pub runs_since: Option<UnixMillis>,
    /// `None` until the directory lists the topic.
    pub stamp: Option<Arc<TopicStamp>>,
}

impl TopicDescription {
    /// Changes with every operation on the topic. Without a stamp, it changes when the part is created again.
    pub fn epoch(&self) -> u64 {
        self.stamp.as_ref().map_or(self.created.get(), |stamp| stamp.epoch)
    }

    pub fn has_mixed_type(&self) -> bool {
        self.message_type == MessageType::Normal && self.config.has_mixed_type()
    }

    /// The message types that its route lists.
    pub fn accepted_types(&self) -> &[MessageType] {
        if self.has_mixed_type() {
            &MessageType::OF_MIXED_TOPICS
        } else {
            std::slice::from_ref(&self.message_type)
        }
    }

    pub fn takes_halves(&self) -> bool {
        self.message_type == MessageType::Transaction || self.is_mixed || self.has_mixed_type()
    }

    pub fn takes_delayed(&self) -> bool {
        self.message_type == MessageType::Delay || self.is_mixed || self.has_mixed_type()
    }
}

/// By what sends to a topic with order are placed, as one broker group knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    pub generation: u32,
    pub layout: Arc<QueueLayout>,
    /// Ended generations whose messages this broker group may still know by their ids, oldest first.
    pub former: Vec<FormerGeneration>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormerGeneration {
    pub generation: u32,
    pub layout: Arc<QueueLayout>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerGroupDescription {
    pub fifo: bool,
    pub max_attempts: u32,
    /// Waits before the second, third, ... delivery; the last one repeats.
    pub backoff: Vec<Duration>,
    /// Lite topics one of its clients may subscribe to.
    pub lite_quota: u32,
}

impl Default for ConsumerGroupDescription {
    /// RocketMQ's defaults.
    fn default() -> Self {
        const BACKOFF_S: [u64; 18] =
            [1, 5, 10, 30, 60, 120, 180, 240, 300, 360, 420, 480, 540, 600, 1200, 1800, 3600, 7200];
        Self {
            fifo: false,
            max_attempts: 17,
            backoff: BACKOFF_S.map(Duration::from_secs).to_vec(),
            lite_quota: LITE_SUBSCRIPTIONS_PER_CLIENT,
        }
    }
}

/// Why a request was not executed, or may not have been.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotExecuted {
    #[error("this node does not host the group")]
    NotHosted,
    #[error("this node does not lead the group in term {term}")]
    NotLeader { leader: Option<NodeId>, term: Term },
    /// The node may lead, but takes no request at present. The caller waits as during an election.
    #[error("{reason}")]
    Withheld { reason: String },
    /// The command was proposed and leadership was lost before its fate was known. A repeat is safe.
    #[error("the outcome is unknown: {detail}")]
    OutcomeUnknown { detail: String },
    #[error("{limit} is reached")]
    Overloaded { limit: String },
    #[error("the deadline had passed before the command was proposed")]
    DeadlinePassed,
    #[error("the node is stopping")]
    Stopping,
}

/// A node without groups: it forwards everything.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoLocalGroups;

#[async_trait]
impl LocalGroups for NoLocalGroups {
    fn node(&self) -> Option<NodeId> {
        None
    }

    fn hosted(&self) -> Vec<GroupName> {
        Vec::new()
    }

    fn leadership(&self, _group: &GroupName) -> Option<watch::Receiver<Leadership>> {
        None
    }

    fn feature_level(&self, _group: &GroupName) -> FeatureLevel {
        FeatureLevel::FIRST
    }

    async fn execute(
        &self,
        _group: &GroupName,
        _context: &CallContext,
        _request: &GroupRequest,
    ) -> Result<GroupResponse, NotExecuted> {
        Err(NotExecuted::NotHosted)
    }
}

#[async_trait]
impl<T: LocalGroups + ?Sized> LocalGroups for Arc<T> {
    fn node(&self) -> Option<NodeId> {
        (**self).node()
    }

    fn hosted(&self) -> Vec<GroupName> {
        (**self).hosted()
    }

    fn leadership(&self, group: &GroupName) -> Option<watch::Receiver<Leadership>> {
        (**self).leadership(group)
    }

    fn identity(&self, group: &GroupName) -> Option<GroupIdentity> {
        (**self).identity(group)
    }

    fn feature_level(&self, group: &GroupName) -> FeatureLevel {
        (**self).feature_level(group)
    }

    async fn execute(
        &self,
        group: &GroupName,
        context: &CallContext,
        request: &GroupRequest,
    ) -> Result<GroupResponse, NotExecuted> {
        (**self).execute(group, context, request).await
    }
}
