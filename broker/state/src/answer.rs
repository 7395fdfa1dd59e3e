//! Answers of apply to commands. They reach the proposer on the leader as values; none is stored or sent.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{FeatureLevel, PhysicalOffset, QueueId, QueueOffset, ResetMark};

use super::applied::transaction_conflicts::{ConflictListing, Resolution};
use super::names::{ConsumerGroupId, Decision, DeliveryEpoch, Generation, GroupMode, TopicId};
use crate::applied::kafka::producers::coordinator::CoordinatorOutcome;
use crate::applied::kafka::producers::participant::ParticipantOutcome;
use crate::applied::kafka::producers::sequences::SequenceRefusal;
use crate::applied::mqtt::DeviceAnswer;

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
    PartitionGroup(crate::applied::kafka::partition_groups::GroupOutcome),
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

/// Why a batch record was not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchRefusal {
    Refused(Refusal),
    Sequence(SequenceRefusal),
}

impl From<Refusal> for BatchRefusal {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// What became of a message that a consumer could not process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendBackOutcome {
    /// It comes again when its delay is over.
    Waits,
    DeadLetter,
    /// This failure was told before, and counts once.
    Repeated,
    /// The log no longer has the message.
    Gone,
    /// As many wait in the broker group as may.
    TooMany,
}

/// What became of a client that joined its consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinOutcome {
    Came,
    /// The others have to divide the queues anew.
    Changed,
    /// To the others nothing changed.
    Same,
    /// The group has as many members as it may have, or the members of the broker group as many bytes.
    TooMany,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockOutcome {
    /// It is the client's, now or still.
    Locked,
    OfAnother,
    QueueUnknown,
    /// The broker group has as many locks as it may have.
    TooMany,
}

/// What became of a client's subscriptions to lite topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LiteSynced {
    pub added: u32,
    pub removed: u32,
    /// Other clients' subscriptions that were taken over.
    pub evicted: u32,
}

/// A batch that cannot be one entry any more: other entries stored a part of it. Nothing was stored now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchPartlyStored {
    pub stored: u32,
    /// Position in the batch.
    pub first: u32,
}

/// Where a half message lies; that is its transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HalfAt {
    pub transaction: PhysicalOffset,
    pub stored_at: UnixMillis,
    /// The message id was stored before; this is where, and nothing was stored now.
    pub repeated: bool,
}

/// What is decided of a transaction, now or earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactionEnd {
    pub decision: Decision,
    /// Of a committed message; meaningless for one that was rolled back.
    pub queue: QueueId,
    pub offset: QueueOffset,
    /// This entry decided it; otherwise an earlier one did.
    pub decided_now: bool,
    /// How long the half had been waiting, ms.
    pub waited_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredAt {
    pub queue: QueueId,
    pub offset: QueueOffset,
    pub stored_at: UnixMillis,
    /// The message id was stored before; this is where, and nothing was stored now.
    pub repeated: bool,
}

/// A delayed message that is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scheduled {
    pub placed: Placed,
    pub stored_at: UnixMillis,
    /// The message id was stored before; this is where, and nothing was stored now.
    pub repeated: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placed {
    /// Its time had come already.
    Visible { queue: QueueId, offset: QueueOffset },
    /// It waits; with its delivery time this names the timer.
    Pending { physical: PhysicalOffset },
}

/// What became of the commit of an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitOutcome {
    /// Another commit or a reset was applied after the version that this commit names.
    OfOtherVersion { committed: QueueOffset },
    /// It is in force, by this commit or by an earlier one.
    Committed,
    /// The group is further on, at `committed`.
    Behind { committed: QueueOffset },
    /// The group was reset since the client asked where it is.
    OfOtherReset { last: ResetMark },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecallOutcome {
    Recalled,
    RecalledBefore,
    /// It fired, or was recalled longer ago than recalls are remembered.
    TooLate,
}

/// A lease that is now in force.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Granted {
    pub queue: QueueId,
    pub offset: QueueOffset,
    /// From 1.
    pub attempt: u32,
    pub epoch: DeliveryEpoch,
    pub until: UnixMillis,
}

/// What became of an acknowledgement or an extension of one delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryOutcome {
    Done,
    /// The message was acknowledged before: idempotent for an ack.
    AlreadyConsumed,
    /// The lease ended and the message was delivered anew; this delivery no longer counts.
    Stale,
    /// The group was never given this message.
    NeverDelivered,
    TopicUnknown,
    ConsumerGroupUnknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeOutcome {
    Changed { until: UnixMillis, renewal: u32, attempt: u32 },
    Not(DeliveryOutcome),
}

/// The command did nothing at all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the topic does not exist")]
    TopicUnknown,
    #[error("the consumer group does not exist")]
    ConsumerGroupUnknown,
    #[error("the queue does not exist in this topic")]
    QueueUnknown,
    #[error("a topic must have between 1 and {} queues", ledgermq_common::limits::TOPIC_QUEUES_MAX)]
    QueueCount,
    #[error("the stored queue count of a topic cannot be reduced")]
    QueuesCannotShrink,
    #[error("a later change of the topic or consumer group has been applied")]
    StepSuperseded,
    #[error("the command is malformed")]
    Malformed,
    #[error("the transaction is unknown: it never existed, or it was decided long ago")]
    TransactionUnknown,
    #[error("the transaction belongs to another topic")]
    TransactionOfOtherTopic,
    #[error(
        "the limit of {} undecided transactions is reached",
        ledgermq_common::limits::UNDECIDED_TRANSACTIONS_MAX
    )]
    TooManyTransactions,
    #[error("a FIFO or LITE topic does not allow this change of its queue count or type")]
    QueuesOfOrderedTopic,
    #[error("the offset is outside the range of the queue")]
    OffsetOutOfRange,
    #[error("the topic is not of type LITE, so it has no lite topics")]
    NotLite,
    #[error("the consumer group is bound to the lite topics of another topic")]
    LiteBinding,
    #[error(
        "the broker group has reached the limit of {} lite topics",
        ledgermq_common::limits::LITE_TOPICS_MAX
    )]
    LiteTopics,
    #[error("the client has reached its quota of lite topic subscriptions")]
    LiteClientQuota,
    #[error(
        "the broker group has reached the limit of {} lite topic subscriptions",
        ledgermq_common::limits::LITE_SUBSCRIPTIONS_MAX
    )]
    LiteSubscriptions,
    #[error("only a FIFO topic is resized by generations")]
    TopicWithoutOrder,
    #[error("the topic is already being resized to a different queue count")]
    GenerationUnderWay,
    #[error("the resize step is out of sequence")]
    GenerationNotPrepared,
    #[error("the previous generation is not closed")]
    GenerationNotClosed,
    #[error("the topic has reached the limit of {} retained generations", super::GENERATIONS_MAX)]
    TooManyGenerations,
    #[error("this generation of the topic's queues is not accepting messages")]
    GenerationEnded,
    #[error("a user with this name already exists")]
    UserExists,
    #[error("the user does not exist")]
    UserUnknown,
    #[error(
        "the user has no such rule in this policy; `ledgermq admin acl list` shows the policy of each rule"
    )]
    RuleUnknown,
    #[error(
        "a user can have at most {} rules; combine rules with prefixes",
        ledgermq_access::change::RULES_MAX
    )]
    TooManyRules,
    #[error("the limit of {} users is reached", ledgermq_common::limits::USERS_MAX)]
    TooManyUsers,
    #[error("{0}")]
    Role(ledgermq_access::Refusal),
    #[error("the quota does not exist")]
    QuotaUnknown,
    #[error("the audit log has changed since the events were numbered")]
    AuditLogChanged,
    #[error(
        "the limit of {} quota rules is reached; delete some, or use a default rule",
        ledgermq_common::quota::QUOTAS_MAX
    )]
    TooManyQuotas,
}
