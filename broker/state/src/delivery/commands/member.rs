//! Commands of the members of consumer groups, and of their queue locks.
//! What they do, and why only changes are entries: [`members`](crate::delivery::members).
//!
//! | Kind | Body |
//! |---|---|
//! | `JoinGroup` | consumer group u32, member |
//! | `LeaveGroup` | consumer group u32, client u64, log index of its last join u64, did it say so itself u8 |
//! | `LockQueues` | consumer group u32, client u64, list of (topic u32, queue u32, log index of the lock that ran out u64, 0 for none) |
//! | `ContestLocks` | as `LockQueues`: the client that waits, and for each queue the log index of the lock that it waits for |
//! | `UnlockQueues` | consumer group u32, client u64, list of (topic u32, queue u32, perhaps (offset u64, perhaps reset u64)) |
//!
//! Member: client id text, connection u64, address text, language u8, version u32, consume type u8, message
//! model u8, consume from u8, list of subscriptions: topic text, expression type text, expression text,
//! version u64.

use ledgermq_common::limits::MEMBER_BYTES_MAX;
use ledgermq_common::{LogIndex, QueueId, QueueOffset, ResetMark};

use crate::encoding::encoded::encoded_fields;
use crate::names::{ClientHash, ConsumerGroupId, TopicId};

/// A client came, or what it says of itself changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinGroup {
    pub consumer_group: ConsumerGroupId,
    pub member: Member,
}

/// A member as it joined. `ledgermq_edge::request::coordinator` documents the fields.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Member {
    pub client_id: String,
    /// Drawn by the node that holds the client's connection, so that the end of an old one ends no new one.
    pub connection: u64,
    pub address: String,
    pub language: u8,
    pub version: u32,
    pub consume_type: u8,
    pub message_model: u8,
    pub consume_from: u8,
    /// Sorted by topic.
    pub subscriptions: Vec<TopicSubscription>,
}

/// `CONSUME_PASSIVELY`: what consumers say that leave it to the server whether they get queues or messages.
const PUSH: u8 = 1;
/// `CONSUME_POP`: receives, and has leases.
const POP: u8 = 2;
/// Every member reads all messages, and keeps its offsets itself.
const BROADCASTING: u8 = 0;

/// What a member wants of a topic.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TopicSubscription {
    /// By name: the topic may come later.
    pub topic: String,
    /// `TAG` or `SQL92`.
    pub expression_type: String,
    pub expression: String,
    /// Grows when the client changes its mind.
    pub version: u64,
}

/// A member is beyond its limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "client id, address and subscriptions of a consumer have {bytes} bytes; the limit is {MEMBER_BYTES_MAX}: \
     subscribe to fewer topics in one consumer group, or with shorter expressions"
)]
pub struct MemberTooLong {
    pub bytes: usize,
}

/// A client left, or was not heard of for too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaveGroup {
    pub consumer_group: ConsumerGroupId,
    pub client: ClientHash,
    /// A client that joined anew since then stays.
    pub joined_at: LogIndex,
    /// It said so itself: it consumes nothing any more, and its locks go with it.
    pub ended: bool,
}

/// A client wants these queues for itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockQueues {
    pub consumer_group: ConsumerGroupId,
    pub client: ClientHash,
    pub queues: Vec<LockWish>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LockWish {
    pub topic: TopicId,
    pub queue: QueueId,
    /// The lock of another client that was not renewed in time: the log index of its entry, 0 for none.
    pub over: LogIndex,
}

/// A client gives queues back, each with the last offset it committed there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnlockQueues {
    pub consumer_group: ConsumerGroupId,
    pub client: ClientHash,
    pub queues: Vec<UnlockedQueue>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnlockedQueue {
    pub topic: TopicId,
    pub queue: QueueId,
    /// The offset, and the last reset that the client knows of. Counts as [`CommitOffset`](crate::delivery::commands::offset::CommitOffset)
    /// does, and before the lock goes.
    pub committed: Option<(QueueOffset, Option<ResetMark>)>,
}

encoded_fields!(JoinGroup { consumer_group, member });
encoded_fields!(Member {
    client_id,
    connection,
    address,
    language,
    version,
    consume_type,
    message_model,
    consume_from,
    subscriptions,
});
encoded_fields!(TopicSubscription { topic, expression_type, expression, version });
encoded_fields!(LeaveGroup { consumer_group, client, joined_at, ended });
encoded_fields!(LockQueues { consumer_group, client, queues });
encoded_fields!(LockWish { topic, queue, over });
encoded_fields!(UnlockQueues { consumer_group, client, queues });
encoded_fields!(UnlockedQueue { topic, queue, committed });

impl Member {
    /// Of all texts, and some for each subscription.
    pub fn bytes(&self) -> usize {
        const EACH: usize = 64;
        let subscriptions = self
            .subscriptions
            .iter()
            .map(|wanted| EACH + wanted.topic.len() + wanted.expression_type.len() + wanted.expression.len());
        EACH + self.client_id.len() + self.address.len() + subscriptions.sum::<usize>()
    }

    /// Whether it shares the messages of its group with others by committed offsets.
    pub fn consumes_by_offset(&self) -> bool {
        self.consume_type != POP && self.message_model != BROADCASTING
    }

    /// Whether it consumes by leases.
    pub fn receives(&self) -> bool {
        self.consume_type == POP
    }

    /// As it consumes in a group that is set to POP, unless it takes queues all the same.
    #[must_use]
    pub fn popping(mut self) -> Self {
        if self.consume_type == PUSH && self.consumes_by_offset() {
            self.consume_type = POP;
        }
        self
    }

    /// To be asked before a join is proposed.
    pub fn check(&self) -> Result<(), MemberTooLong> {
        let bytes = self.bytes();
        if bytes > MEMBER_BYTES_MAX { Err(MemberTooLong { bytes }) } else { Ok(()) }
    }

    /// Whether others of the group divide the queues the same with either. Where it is connected does not
    /// matter to them.
    pub(crate) fn divides_like(&self, other: &Self) -> bool {
        (self.consume_type, self.message_model) == (other.consume_type, other.message_model)
            && self.subscriptions == other.subscriptions
    }
}
