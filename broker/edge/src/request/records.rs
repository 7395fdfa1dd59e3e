//! Requests about record batches: append, fetch and seek (ADR 0065).
//!
//! Each goes to one broker group, and has one result for each batch or queue, in the order of the request.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{GroupName, PhysicalOffset, QueueId, QueueOffset, TopicName};
use ledgermq_records::{Batch, BatchError, IndexHashes, Origin, Tags};
use tokio::time::Instant;

use crate::request::{Code, GroupResponse, Refused, Stored, StoredAs};

/// The batches of one `Producer::append_batches` together.
pub const APPEND_BYTES_MAX: usize = 128 * 1024 * 1024;

#[derive(Debug, Clone, PartialEq)]
pub enum RecordRequest {
    Append(Vec<NewBatch>),
    Fetch(Fetch),
    Seek {
        seeks: Vec<Seek>,
        read_committed: bool,
    },
    /// Its response is [`GroupResponse::Pulled`], with the latest message or tombstone of the key, or with none.
    Latest {
        topic: TopicName,
        key: Bytes,
        /// Instead, one message without its body for each queue in which the key has a value, committed or not.
        of_each_queue: bool,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub enum RecordResponse {
    Appended(Vec<Result<Appended, BatchRejection>>),
    Fetched(Vec<Result<FetchedQueue, Refused>>),
    Positions(Vec<Result<Position, Refused>>),
}

/// A validated batch, with everything that the leader needs in order to store it unopened.
#[derive(Debug, Clone, PartialEq)]
pub struct NewBatch {
    pub topic: TopicName,
    /// `None`: the leader chooses.
    pub queue: Option<QueueId>,
    /// Of a FIFO topic: the generation of queues by which the batch was placed.
    pub generation: u32,
    pub batch: Batch,
    /// Equal for all attempts to store this batch.
    pub identity: u128,
    /// From [`IndexHashes`].
    pub hashes: Bytes,
    pub tags: Tags,
    pub has_null_key: bool,
    /// Of all values, uncompressed.
    pub value_bytes: u64,
    pub born_host: String,
    /// `None` if a client built the batch.
    pub packed: Option<Packed>,
    /// The producer may have an earlier batch outstanding, so the leader must know that the predecessor is stored.
    pub needs_predecessor: bool,
}

/// What the messages of a [packed](packing) send have in common.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packed {
    pub first_id: String,
    pub is_fifo: bool,
    /// The user properties that brokers keep for themselves.
    pub hidden: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appended {
    pub queue: QueueId,
    /// Of the first message.
    pub offset: QueueOffset,
    pub queue_start: QueueOffset,
    pub stored_at: UnixMillis,
    pub is_repeat: bool,
    /// The address of the first message of a packed send whose producer chose the queue.
    pub physical: Option<PhysicalOffset>,
}

/// Why this attempt stored nothing of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchRejection {
    Refused(Refused),
    OutOfOrderSequence(String),
    StaleEpoch(String),
    InvalidTransactionState(String),
    /// A limit on transactions is reached.
    Policy(String),
    /// The batch needs its predecessor, and the broker group may have forgotten the producer.
    UnknownProducer,
}

#[derive(Debug, Clone, PartialEq)]
pub struct AppendedBatches {
    pub results: Vec<Result<Appended, BatchRejection>>,
    /// How long a quota delayed the call.
    pub paced: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetch {
    pub queues: Vec<FetchQueue>,
    pub bytes_min: u32,
    /// The first batch of the response is whole, whatever the limits.
    pub bytes_max: u32,
    /// The response ends at the last stable offset, and omits aborted batches.
    pub read_committed: bool,
    pub poll_until: Instant,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchQueue {
    pub topic: TopicName,
    pub queue: QueueId,
    pub offset: QueueOffset,
    pub bytes_max: u32,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Bounds {
    pub start: QueueOffset,
    /// The first offset of the oldest open transaction, or else `end`.
    pub stable_end: QueueOffset,
    pub end: QueueOffset,
    /// The history to which these offsets belong; `None` at a feature level that does not record histories.
    pub history: Option<u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FetchedQueue {
    pub bounds: Bounds,
    /// The first one may begin before the offset of the request.
    pub batches: Vec<FetchedBatch>,
    pub is_out_of_range: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchedBatch {
    pub base_offset: QueueOffset,
    pub batch: Batch,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seek {
    pub topic: TopicName,
    pub queue: QueueId,
    pub target: SeekTarget,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeekTarget {
    Start,
    /// The last stable offset, if the call reads only what is committed.
    End,
    /// The first record with this timestamp or a later one.
    Timestamp(i64),
    MaxTimestamp,
    /// Where a recovery or restore ended the history with this leader epoch; see [`Position::history_end`].
    HistoryEnd(u32),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub bounds: Bounds,
    /// `None` if the queue has no such record.
    pub offset: Option<QueueOffset>,
    pub timestamp: Option<i64>,
}

impl Position {
    /// The result of [`SeekTarget::HistoryEnd`]; `None` if that history is the present one.
    pub fn history_end(&self) -> Option<QueueOffset> {
        // An older release responds with the end of the queue.
        self.bounds.history.and(self.offset)
    }
}

impl From<Refused> for BatchRejection {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}

impl NewBatch {
    /// Validates a batch that a client built, and collects its tags and keys in the same pass.
    ///
    /// Its identity is random: without a producer id, a client's retry cannot be told from a new batch.
    pub fn from_client(
        topic: TopicName,
        queue: QueueId,
        batch: Batch,
        born_host: &str,
        content_bytes_max: usize,
    ) -> Result<Self, BatchError> {
        let (mut hashes, mut value_bytes) = (IndexHashes::default(), 0);
        let (batch, summary) = batch.validate(content_bytes_max, |record| {
            hashes.add(record, Origin::Records);
            value_bytes += record.value.map_or(0, <[u8]>::len) as u64;
        })?;
        Ok(Self {
            topic,
            queue: Some(queue),
            generation: 0,
            batch,
            identity: rand::random(),
            hashes: hashes.finish(),
            tags: summary.tags,
            has_null_key: summary.has_null_key,
            value_bytes,
            born_host: born_host.to_owned(),
            packed: None,
            needs_predecessor: false,
        })
    }

    pub fn bytes(&self) -> usize {
        self.batch.bytes().len() + self.hashes.len()
    }
}

pub(crate) fn records_of(group: &GroupName, response: GroupResponse) -> Result<RecordResponse, Refused> {
    match response {
        GroupResponse::Records(response) => Ok(response),
        GroupResponse::Refused(Refused { code: Code::NotImplemented, .. }) => {
            let why =
                "is led by an older release, which does not support record batches; upgrade all brokers";
            Err(Refused::new(Code::HaNotAvailable, format!("broker group {group} {why}")))
        }
        other => Err(other.into_error(group)),
    }
}

impl BatchRejection {
    /// Returns the error if it ends a packed send. After any other rejection, its messages are sent unpacked.
    pub fn final_error(&self) -> Option<&Refused> {
        match self {
            Self::Refused(refused) if refused.code == Code::TooManyRequests && !refused.is_disk_full() => {
                Some(refused)
            }
            _ => None,
        }
    }
}

impl Appended {
    /// The result for each of the `count` messages of a packed send.
    pub fn of_messages(self, count: usize) -> Vec<Stored> {
        let stored = |position: u64| Stored {
            place: StoredAs::Queue {
                queue: Some(self.queue),
                offset: QueueOffset(self.offset.get() + position),
            },
            is_repeat: self.is_repeat,
            physical: self.physical.map(|first| PhysicalOffset(first.get() + position)),
        };
        (0..count as u64).map(stored).collect()
    }
}
