//! Answers of apply to commands. They reach the proposer on the leader as values; none is stored or sent.

use std::sync::Arc;

use ledgermq_common::{FeatureLevel, PhysicalOffset};

use crate::batches::participant::ParticipantOutcome;
use crate::kafka::coordinator::CoordinatorOutcome;
use crate::kafka::partition_groups::GroupOutcome;
use crate::mqtt::results::{BindOutcome, ConnectOutcome, PublishOutcome, SubscribeOutcome};
use crate::mqtt::sessions::DeviceSession;
use crate::names::{Generation, GroupMode};
use crate::transactions::conflicts::{ConflictListing, Resolution};

pub use crate::batches::append::BatchRefusal;
pub use crate::delivery::results::{
    ChangeOutcome, CommitOutcome, DeadLettered, DeliveryOutcome, Granted, JoinOutcome, LiteSynced,
    LockOutcome, SendBackOutcome,
};
pub use crate::kernel::append::StoredAt;
pub use crate::kernel::consumer_groups::ConsumerGroupResult;
pub use crate::kernel::refusal::Refusal;
pub use crate::kernel::topics::TopicResult;
pub use crate::retention::apply::Expired;
pub use crate::routing::atomic_batch::BatchPartlyStored;
pub use crate::timers::delayed::{Fired, Placed, RecallOutcome, Scheduled};
pub use crate::transactions::halves::{HalfAt, TransactionEnd};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// One per message of the command, in its order.
    Stored(Vec<StoredAt>),
    Topic(TopicResult),
    ConsumerGroup(ConsumerGroupResult),
    /// Whether there was something to delete.
    Deleted(bool),
    /// What was granted; a message planned but acknowledged or leased meanwhile is not in here.
    Leased(Vec<Granted>),
    /// One per entry of the command, in its order.
    Acked(Vec<DeliveryOutcome>),
    Changed(ChangeOutcome),
    /// One per step of the command, in its order.
    Steps(Vec<Answer>),
    /// One per extension of the command, in its order.
    Extended(Vec<DeliveryOutcome>),
    /// How many leases were given back.
    Released(u32),
    /// One per half of the command, in its order.
    Halves(Vec<HalfAt>),
    TransactionEnded(TransactionEnd),
    /// How many transactions the command changed (counted checks, parked).
    Transactions(u32),
    ConflictRecorded(ConflictListing),
    TransactionResolved(Resolution),
    /// Of a command of the transaction coordinator.
    Coordinated(CoordinatorOutcome),
    /// Of a transaction's step in one of its broker groups.
    Participated(ParticipantOutcome),
    /// One per letter of the command, in its order.
    DeadLettered(DeadLettered),
    /// One per letter of the command, in its order.
    Redriven(Vec<DeliveryOutcome>),
    /// One per message of the command, in its order.
    Scheduled(Vec<Scheduled>),
    Fired(Fired),
    Recalled(RecallOutcome),
    /// A group was moved in so many queues.
    OffsetsSet(u32),
    /// The named messages that the consumer group had not consumed.
    Skipped(u64),
    OffsetCommitted(CommitOutcome),
    Expired(Expired),
    RetentionSet,
    FiltersSet,
    /// `false`: the KV configuration, the set of forbidden topics or the catalog is full, and nothing was added.
    ConfigSet(bool),
    /// The level the group has now.
    FeatureLevel(FeatureLevel),
    /// How many records are at the end of the log now.
    Carried(u32),
    /// The offset below which the log is released now.
    LogReleased(PhysicalOffset),
    LiteSynced(LiteSynced),
    LocksContested,
    PartitionGroup(GroupOutcome),
    /// The names of the consumer groups that expired.
    ConsumerGroupsExpired(Vec<String>),
    /// How many lite topics went.
    LiteExpired(u32),
    /// The generation by which the topic is served here now; the step is done, now or earlier.
    Generation(Generation),
    /// Whether the generation counts as drained now.
    Drained(bool),
    BatchPartlyStored(BatchPartlyStored),
    /// One per batch record of the command, in its order, with the offset of its first message.
    BatchesAppended(Vec<Result<StoredAt, BatchRefusal>>),
    /// `false`: the queue or its topic has changed since the leader read it, and the command had no effect.
    Relocated(bool),
    /// The number of seals that took effect.
    Sealed(u32),
    /// The number of the first object.
    Reserved(u64),
    /// The number of sections that took effect.
    Evicted(u32),
    /// Where the record is.
    Copied(PhysicalOffset),
    Joined(JoinOutcome),
    /// Whether this entry ended the membership.
    Left(bool),
    /// One per queue of the command, in its order.
    QueuesLocked(Vec<LockOutcome>),
    /// How many locks of the client's there were.
    QueuesUnlocked(u32),
    /// That of the group now.
    GroupMode(GroupMode),
    SentBack(SendBackOutcome),
    Connected(ConnectOutcome),
    Published(PublishOutcome),
    Subscribed(SubscribeOutcome),
    /// The epochs of the reports that were ignored because their connections have ended.
    Reported(Vec<u64>),
    /// The sessions whose connections this entry ended, as they were before.
    Disconnected(Vec<Arc<DeviceSession>>),
    /// The same for a deleted session; `None` if no session has that epoch.
    SessionEnded(Option<Vec<Arc<DeviceSession>>>),
    /// The records that this entry stored, by their index in the command.
    WillsPublished(Vec<usize>),
    Bound(BindOutcome),
    /// Whether another command of MQTT had something to do.
    SessionsChanged(bool),
    /// One per retry of the command, in its order.
    RetriesTaken(Vec<DeliveryOutcome>),
    /// The command has no other result.
    Noted,
    /// False: another change came first.
    RosterSet(bool),
    Refused(Refusal),
}
