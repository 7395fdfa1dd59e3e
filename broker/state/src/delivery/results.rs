//! The results of the commands of consumer groups.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{QueueId, QueueOffset, ResetMark};

use crate::names::DeliveryEpoch;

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

/// The result of `DeadLetter`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLettered {
    /// This entry created the dead-letter topic.
    pub created: bool,
    /// One for each letter of the command, in its order.
    pub outcomes: Vec<DeliveryOutcome>,
}
