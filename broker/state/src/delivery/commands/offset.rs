//! Commands of offsets that a consumer group or an operator sets.
//!
//! `CommitOffset`: consumer group u32, topic u32, queue u32, offset u64, does the client say which reset
//! it knows u8, which one u64 (0 where it does not).
//! `SetOffset`: the fields of `CommitOffset`, version u64.
//! `ResetProgress`: consumer group u32, topic u32, list of (queue u32, offset u64), id of the reset u64.
//! `SkipMessages`: consumer group u32, topic u32, queue u32, first offset u64, last offset u64.

use ledgermq_common::{LogIndex, QueueId, QueueOffset, ResetMark};

use crate::encoding::encoded::encoded_fields;
use crate::names::{ConsumerGroupId, ResetId, TopicId};

/// Remembers where a group that pulls by offset is in a queue. Leases know nothing of it.
///
/// It never lowers the offset; [`SetOffset`] does. A commit that was in flight while the group was reset
/// is told from a later one by `known`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommitOffset {
    pub consumer_group: ConsumerGroupId,
    pub topic: TopicId,
    pub queue: QueueId,
    pub offset: QueueOffset,
    /// The last reset the client knows of. RocketMQ's `UpdateOffset` has no place for it.
    pub known: Option<ResetMark>,
}

/// A commit in either direction. It applies only while the offset has the version that its sender read, so a
/// delayed duplicate changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetOffset {
    pub commit: CommitOffset,
    pub version: LogIndex,
}

/// Moves a group in a topic: deliveries under way end, and the next one is at the offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResetProgress {
    pub consumer_group: ConsumerGroupId,
    pub topic: TopicId,
    pub queues: Vec<(QueueId, QueueOffset)>,
    /// A reset that is repeated moves the group once.
    pub id: ResetId,
}

impl ResetProgress {
    /// Positions a group that is new to the topic. It is the same for all members, so that only the first of several
    /// concurrent starts applies.
    pub const START: ResetId = ResetId(u64::MAX);
}

/// Ends messages of one queue for one consumer group. A repeat finds them ended, and changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SkipMessages {
    pub consumer_group: ConsumerGroupId,
    pub topic: TopicId,
    pub queue: QueueId,
    /// A consumer group that commits offsets can only move past all earlier messages too.
    pub first: QueueOffset,
    pub through: QueueOffset,
}

encoded_fields!(SkipMessages { consumer_group, topic, queue, first, through });
encoded_fields!(CommitOffset { consumer_group, topic, queue, offset, known });
encoded_fields!(ResetProgress { consumer_group, topic, queues, id });
encoded_fields!(SetOffset { commit, version });
