//! Answers of apply to commands. They reach the proposer on the leader as values; none is stored or sent.

use ledgermq_common::{FeatureLevel, PhysicalOffset};

use crate::batches::participant::ParticipantOutcome;
use crate::kafka::coordinator::CoordinatorOutcome;
use crate::kafka::partition_groups::GroupOutcome;
use crate::mqtt::results::DeviceAnswer;
use crate::names::{ConsumerGroupId, Generation, GroupMode, TopicId};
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
    Topic {
        id: TopicId,
        created: bool,
    },
    ConsumerGroup {
        id: ConsumerGroupId,
        created: bool,
    },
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
    DeadLettered {
        /// This entry made the dead-letter topic.
        created: bool,
        outcomes: Vec<DeliveryOutcome>,
    },
    /// One per letter of the command, in its order.
    Redriven(Vec<DeliveryOutcome>),
    /// One per message of the command, in its order.
    Scheduled(Vec<Scheduled>),
    Fired {
        fired: u32,
        /// There are more whose time has come.
        more: bool,
    },
    Recalled(RecallOutcome),
    /// A group was moved in so many queues.
    OffsetsSet(u32),
    /// The named messages that the consumer group had not consumed.
    Skipped(u64),
    OffsetCommitted(CommitOutcome),
    Expired {
        messages: u64,
        /// Of these, summed over the consumer groups: not read yet.
        unread: u64,
    },
    RetentionSet,
    FiltersSet,
    /// `false`: the KV configuration, the set of forbidden topics or the catalog is full, and nothing was added.
    ConfigSet(bool),
    /// The level the group has now.
    FeatureLevel(FeatureLevel),
    /// How many records are at the end of the log now.
    Carried(u32),
    LogReleased {
        below: PhysicalOffset,
    },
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
    Device(DeviceAnswer),
    /// One per retry of the command, in its order.
    RetriesTaken(Vec<DeliveryOutcome>),
    /// Who did what, and it is done.
    Noted,
    /// False: another change came first.
    RosterSet(bool),
    Refused(Refusal),
}

impl From<TopicResult> for Answer {
    fn from(TopicResult { id, created }: TopicResult) -> Self {
        Self::Topic { id, created }
    }
}

impl From<ConsumerGroupResult> for Answer {
    fn from(ConsumerGroupResult { id, created }: ConsumerGroupResult) -> Self {
        Self::ConsumerGroup { id, created }
    }
}

impl From<DeadLettered> for Answer {
    fn from(DeadLettered { created, outcomes }: DeadLettered) -> Self {
        Self::DeadLettered { created, outcomes }
    }
}

impl From<Fired> for Answer {
    fn from(Fired { fired, more }: Fired) -> Self {
        Self::Fired { fired, more }
    }
}

impl From<Expired> for Answer {
    fn from(Expired { messages, unread }: Expired) -> Self {
        Self::Expired { messages, unread }
    }
}
