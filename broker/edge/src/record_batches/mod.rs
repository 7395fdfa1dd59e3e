//! Record batches: appending them to queues, fetching them, and finding offsets by timestamp (ADR 0065).
//!
//! Each call goes to one broker group, and has one result for each batch or queue, in the order of the request.
//!
//! | Call | Needs for each topic | Waits for |
//! |---|---|---|
//! | [`Edge::append_batches`] | [`Intent::Produce`] | a quota, and the commit |
//! | [`Edge::fetch`] | [`Intent::Subscribe`] | enough bytes, until the end of the poll |
//! | [`Edge::seek`] | nothing; the front authorizes it | a read barrier |

mod packer;
pub mod packing;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{GroupName, PhysicalOffset, QueueId, QueueOffset, TopicName};
use ledgermq_records::{Batch, BatchError, IndexHashes, Origin, Tags};
use tokio::time::Instant;

pub use self::packer::{Packer, PlainMessage};
use crate::context::CallContext;
use crate::edge::{Edge, answer_by, wrong_response};
use crate::errand::Execution;
use crate::group_call::{Code, GroupRequest, GroupResponse, Refused};
use crate::response_budget::{Charge, ResponseBudget};
use crate::send_gate::Admitted;
use crate::users::Intent;

/// The batches of one [`Edge::append_batches`] together.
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
        })
    }

    pub fn bytes(&self) -> usize {
        self.batch.bytes().len() + self.hashes.len()
    }
}

impl RecordRequest {
    /// Consecutive items of one topic have one intent.
    pub(crate) fn intents(&self) -> impl Iterator<Item = Intent<'_>> {
        let (batches, queues, latest): (&[NewBatch], &[FetchQueue], _) = match self {
            Self::Append(batches) => (batches, &[], None),
            Self::Fetch(fetch) => (&[], &fetch.queues, None),
            Self::Seek { .. } => (&[], &[], None),
            Self::Latest { topic, .. } => (&[], &[], Some(Intent::BrowseTopic(topic.as_str()))),
        };
        let produce =
            batches.chunk_by(|a, b| a.topic == b.topic).map(|of| Intent::Produce(of[0].topic.as_str()));
        let fetch =
            queues.chunk_by(|a, b| a.topic == b.topic).map(|of| Intent::Subscribe(of[0].topic.as_str()));
        produce.chain(fetch).chain(latest)
    }
}

impl Edge {
    /// Batches for one queue are stored in their order. After an error with the code `ProxyTimeout`, any of the
    /// batches may have been stored.
    pub async fn append_batches(
        &self,
        context: &CallContext,
        admitted: &Admitted,
        group: &GroupName,
        batches: Vec<NewBatch>,
    ) -> Result<AppendedBatches, Refused> {
        let (count, bytes) = (batches.len(), batches.iter().map(NewBatch::bytes).sum::<usize>());
        if bytes > APPEND_BYTES_MAX {
            let message = format!("the batches have {bytes} bytes; the limit is {APPEND_BYTES_MAX}");
            return Err(Refused::new(Code::PayloadTooLarge, message));
        }
        let request = GroupRequest::Records(RecordRequest::Append(batches));
        self.guard().authorize_request(context, &request)?;
        let (caller, admitted_slots) = (&self.shared.caller, [admitted]);
        let execution = Execution { admitted: &admitted_slots, ..caller.execution(group, context, &request) };
        match records_of(group, caller.reach(&execution, answer_by(context), &AtomicBool::new(false)).await?)?
        {
            RecordResponse::Appended(results) if results.len() == count => {
                if results.iter().any(Result::is_ok) {
                    admitted.stored();
                }
                let paced = Duration::from_millis(execution.paced_ms.load(Ordering::Relaxed));
                Ok(AppendedBatches { results, paced })
            }
            _ => Err(wrong_response(group)),
        }
    }

    /// A long poll. The deadline of `context` must be later than its end.
    pub async fn fetch(
        &self,
        context: &CallContext,
        group: &GroupName,
        fetch: Fetch,
        budget: &ResponseBudget,
    ) -> Result<(Vec<Result<FetchedQueue, Refused>>, Charge), Refused> {
        let until = answer_by(context);
        budget.wait_for_room(until).await?;
        let bytes = |fetched: &Result<Vec<Result<FetchedQueue, Refused>>, Refused>| {
            let batches = fetched.iter().flatten().flatten().flat_map(|queue| &queue.batches);
            batches.map(|fetched| fetched.batch.bytes().len()).sum()
        };
        let attempt = |is_retry: bool| {
            let poll_until = if is_retry { Instant::now() } else { fetch.poll_until };
            self.fetch_once(context, group, Fetch { poll_until, ..fetch.clone() })
        };
        let (fetched, charge) = budget.fit(until, bytes, attempt).await?;
        Ok((fetched?, charge))
    }

    async fn fetch_once(
        &self,
        context: &CallContext,
        group: &GroupName,
        fetch: Fetch,
    ) -> Result<Vec<Result<FetchedQueue, Refused>>, Refused> {
        let count = fetch.queues.len();
        let request = GroupRequest::Records(RecordRequest::Fetch(fetch));
        match records_of(group, self.call(group, context, &request).await?)? {
            RecordResponse::Fetched(results) if results.len() == count => Ok(results),
            _ => Err(wrong_response(group)),
        }
    }

    pub async fn seek(
        &self,
        context: &CallContext,
        group: &GroupName,
        seeks: Vec<Seek>,
        read_committed: bool,
    ) -> Result<Vec<Result<Position, Refused>>, Refused> {
        let count = seeks.len();
        let request = GroupRequest::Records(RecordRequest::Seek { seeks, read_committed });
        match records_of(group, self.call(group, context, &request).await?)? {
            RecordResponse::Positions(results) if results.len() == count => Ok(results),
            _ => Err(wrong_response(group)),
        }
    }
}

fn records_of(group: &GroupName, response: GroupResponse) -> Result<RecordResponse, Refused> {
    match response {
        GroupResponse::Records(response) => Ok(response),
        GroupResponse::Refused(Refused { code: Code::NotImplemented, .. }) => {
            let why =
                "is led by an older release, which does not support record batches; upgrade all brokers";
            Err(Refused::new(Code::HaNotAvailable, format!("broker group {group} {why}")))
        }
        GroupResponse::Refused(refused) => Err(refused),
        _ => Err(wrong_response(group)),
    }
}
