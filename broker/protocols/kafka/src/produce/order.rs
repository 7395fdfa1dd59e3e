//! What a connection shows about the order of an idempotent producer's batches (ADR 0075).
//!
//! A broker group that may have forgotten a producer cannot tell its next batch from the successor of a rejected one.
//! Clients take the success of a batch as proof of all earlier ones, so the leader stores such a batch only if the
//! connection *confirms* that no earlier one is outstanding:
//!
//! | On this connection | The batch |
//! |---|---|
//! | its predecessor was stored | is confirmed |
//! | it was rejected before, and no earlier batch has arrived since | is confirmed: a client retries its oldest batch first |
//! | an earlier batch was rejected and is not stored | gets OUT_OF_ORDER_SEQUENCE_NUMBER, as that of a known producer does |
//! | it is the only batch in flight, and comes from [KafkaJS](Signature) | is confirmed |
//! | nothing is known | is *challenged*: it gets an error that clients retry |
//! | an earlier batch was challenged and is not stored | is challenged too, because a gap aborts librdkafka's transaction |
//!
//! Losing an entry of the table costs a retry, and confirms nothing.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ledgermq_kafka::{ErrorCode, PartitionProduceData};
use ledgermq_records::BatchHeader;
use tokio::time::Instant;

use super::Rejection;
use crate::Call;
use crate::limits::ORDERED_PARTITIONS_MAX;

/// Sequence numbers have 31 bits and wrap around.
const SEQUENCE_MASK: u32 = (1 << 31) - 1;
/// A rejected batch that is not repeated for this long was given up, or stored through another connection.
const REJECTION_TIME: Duration = Duration::from_secs(600);

/// A hash of the topic as the client names it, the partition and the producer id.
type Key = (u64, i32, u64);

/// Recognizes KafkaJS, which does not name its software.
///
/// It has one Produce request in flight on a connection, and takes its sequence numbers back when that fails, so a
/// rejected batch has no successor. It must not be challenged. Each of its five retries takes a record without a key to
/// another partition, and it reuses the numbers of a failed request's stored batches for other records.
#[derive(Default)]
pub(crate) struct Signature {
    is_of_another_client: AtomicBool,
}

impl Signature {
    /// KafkaJS sends this version on its first connection, and no ApiVersions request on the others.
    const API_VERSIONS_VERSION: i16 = 2;
    const PRODUCE_VERSION: i16 = 7;
    /// Where a batch has its leader epoch. KafkaJS writes 0, and Java's clients with the same versions write -1.
    const LEADER_EPOCH: std::ops::Range<usize> = 12..16;

    pub fn note_api_versions(&self, version: i16) {
        self.is_of_another_client.fetch_or(version != Self::API_VERSIONS_VERSION, Ordering::Relaxed);
    }

    pub fn is_kafkajs(&self, produce_version: i16, batch: &[u8]) -> bool {
        produce_version == Self::PRODUCE_VERSION
            && batch.get(Self::LEADER_EPOCH) == Some(&[0; 4])
            && !self.is_of_another_client.load(Ordering::Relaxed)
    }
}

/// The sequence numbers of one batch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    key: Key,
    epoch: i16,
    first: u32,
    next: u32,
    /// The client has no earlier batch outstanding, unless the connection has one.
    is_oldest: bool,
}

impl Step {
    /// Reads only the header, so that an invalid or forbidden batch has a step too.
    pub fn of(call: &Call, topic: (&str, [u8; 16]), data: &PartitionProduceData) -> Option<Self> {
        static TOPIC_HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        let batch = data.records.as_ref()?;
        let BatchHeader { producer, count, .. } = BatchHeader::read(batch).ok()?;
        let (id, first) = (u64::try_from(producer.id).ok()?, u32::try_from(producer.base_sequence).ok()?);
        Some(Self {
            key: (TOPIC_HASHER.hash_one(topic), data.index, id),
            epoch: producer.epoch,
            first,
            next: first.wrapping_add(count) & SEQUENCE_MASK,
            is_oldest: call.connection.signature.is_kafkajs(call.version, batch),
        })
    }

    /// For a batch that arrives while an earlier request is in flight.
    pub fn pipelined(self) -> Self {
        Self { is_oldest: false, ..self }
    }
}

fn precedes(earlier: u32, later: u32) -> bool {
    (1..=SEQUENCE_MASK / 2).contains(&(later.wrapping_sub(earlier) & SEQUENCE_MASK))
}

#[derive(Clone, Copy)]
struct Rejected {
    first: u32,
    is_challenge: bool,
    at: Instant,
}

/// The batches of one epoch of a producer in one partition.
#[derive(Default)]
struct Stream {
    epoch: i16,
    /// The sequence number after the batch that was stored last.
    stored: u32,
    /// The earliest rejected batch that is not stored.
    rejected: Option<Rejected>,
}

impl Stream {
    fn rejected(&self) -> Option<Rejected> {
        self.rejected.filter(|rejected| rejected.at.elapsed() < REJECTION_TIME)
    }

    fn rejected_before(&self, step: Step) -> Option<Rejected> {
        self.rejected().filter(|rejected| precedes(rejected.first, step.first))
    }

    fn confirms(&self, step: Step) -> bool {
        self.stored == step.first
            || self.rejected().is_some_and(|rejected| rejected.first == step.first)
            || (step.is_oldest && self.rejected_before(step).is_none())
    }
}

#[derive(Default)]
pub(super) struct Order {
    streams: HashMap<Key, Stream>,
}

impl Order {
    fn stream_mut(&mut self, step: Step) -> Option<&mut Stream> {
        self.streams.get_mut(&step.key).filter(|stream| stream.epoch == step.epoch)
    }

    pub fn confirms(&self, step: Step) -> bool {
        self.streams.get(&step.key).is_some_and(|stream| stream.epoch == step.epoch && stream.confirms(step))
    }

    pub fn note_arrival(&mut self, step: Step) {
        if self.streams.len() >= ORDERED_PARTITIONS_MAX && !self.streams.contains_key(&step.key) {
            self.streams.clear();
        }
        let stream = self.streams.entry(step.key).or_default();
        if stream.epoch != step.epoch {
            *stream = Stream { epoch: step.epoch, ..Stream::default() };
        }
        stream.rejected.take_if(|rejected| precedes(step.first, rejected.first));
    }

    pub fn note_stored(&mut self, step: Step) {
        if let Some(stream) = self.stream_mut(step) {
            stream.stored = step.next;
            stream.rejected.take_if(|rejected| precedes(rejected.first, step.next));
        }
    }

    /// Returns the rejection that the client gets.
    pub fn note_rejection(&mut self, step: Step, rejection: Rejection) -> Rejection {
        let Some(stream) = self.stream_mut(step) else { return rejection };
        let Some(earlier) = stream.rejected_before(step) else {
            let (first, is_challenge) = (step.first, rejection.is_challenge);
            stream.rejected = Some(Rejected { first, is_challenge, at: Instant::now() });
            return rejection;
        };
        if earlier.is_challenge || !rejection.is_challenge {
            return rejection;
        }
        let why =
            format!("the batch is out of order: the one with sequence number {} was rejected", earlier.first);
        Rejection::new(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, why)
    }
}

/// UNKNOWN_PRODUCER_ID would abort librdkafka's transaction, and franz-go would report it as a loss of data.
pub(super) fn challenge() -> Rejection {
    let why = "the broker group may have forgotten this producer's sequence numbers; send the oldest \
               unacknowledged batch again";
    Rejection { is_challenge: true, ..Rejection::new(ErrorCode::NOT_LEADER_OR_FOLLOWER, why) }
}
