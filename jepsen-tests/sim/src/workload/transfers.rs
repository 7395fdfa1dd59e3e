//! Producers of record batches, and a consumer that reads committed records.
//!
//! An idempotent producer repeats batches and sends some too early. A transactional producer writes a debit and a
//! credit in each transaction. It performs the steps that an edge would, abandons some transactions half-way, and
//! replays decisions of its earlier transactions and epochs. The consumer alternates between fetches of batches and
//! pulls of single messages.
//!
//! In some plans the topic is compacted. Each record that may be committed has a key of its own, and the others have
//! the key of the last committed transfer, so compaction may remove only markers and aborted records.
//!
//! | Promise | Check |
//! |---|---|
//! | a batch is stored once and in order | a retry gets the first offset, and a batch that is early is rejected |
//! | nothing open or aborted is read | the consumer reads a value only after its producer has asked for the commit |
//! | nothing committed is lost | in the end the consumer has read it, at the offset that its producer was told |
//! | transfers keep their sum | in the end the consumer has read both records of a transfer, or neither |
//! | no transaction stays open | in the end the last stable offset is the end of each queue |
//! | compaction keeps what was committed, and nothing else | a second read from the start returns the same records |

use std::collections::BTreeSet;

use ledgermq_common::QueueOffset;
use ledgermq_common::message::MessageType;
use ledgermq_edge::kafka::producers::{
    DecideTransaction, DecidedTransaction, ExtendTransaction, InitProducer, ProducerEpoch, ProducerReply,
    ProducerRequest,
};
use ledgermq_edge::request::records::{
    BatchRejection, Fetch, FetchQueue, NewBatch, RecordRequest, RecordResponse, Seek, SeekTarget,
};
use ledgermq_edge::request::{CreateTopic, Filter, PullRequest};
use ledgermq_records::{BatchBuilder, CONTENT_BYTES_MAX, Codec, Producer};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::sending::{group_named, topic_named};
use super::*;
use crate::names::GROUP_NAME;

const TOPIC: &str = "transfers";
const TRANSACTIONAL_ID: &str = "teller";
const CONSUMER_GROUP: &str = "statements";
const COMPACTION_LAG_MS: u64 = 3_000;
const TIMEOUT_MS: u32 = 2_000;
const QUEUES: [QueueId; 2] = [QueueId(0), QueueId(1)];

/// A value is the number of a transfer, or of a batch of the idempotent producer with this bit set.
const IDEMPOTENT: u64 = 1 << 63;

/// The queue, offset and value of a record.
type Read = (QueueId, QueueOffset, u64);

/// What the clients have been told. A record is identified by its queue and its value.
#[derive(Default)]
struct Ledger {
    offsets: BTreeMap<(QueueId, u64), QueueOffset>,
    commits_asked: BTreeSet<u64>,
    /// Values that the consumer must read.
    acknowledged: BTreeSet<u64>,
    producers_done: usize,
}

impl Workload {
    pub(super) async fn transfer(self) {
        let mut client = self.client("transfer reader", 900);
        while self.oracle.feature_level() < features::PRODUCERS {
            client.pause(20).await;
        }
        let create = CreateTopic { name: topic_named(TOPIC), queues: 2, message_type: MessageType::Normal };
        client.insist(&GroupRequest::CreateTopic(create)).await;
        if self.plan.compacts_transfers {
            client.compact_topic(TOPIC, COMPACTION_LAG_MS).await;
        }
        let ledger = Mutex::default();
        tokio::join!(
            self.produce_idempotently(&ledger),
            self.produce_transfers(&ledger),
            self.read_committed(client, &ledger)
        );
        self.stage.are_transfers_done.store(true, Ordering::SeqCst);
    }

    async fn produce_idempotently(&self, ledger: &Mutex<Ledger>) {
        let mut client = self.client("idempotent producer", 901);
        let (producer, queue) = (client.init_producer("").await, QUEUES[0]);
        let value = |sequence: u32| IDEMPOTENT | u64::from(sequence);
        let batch = |sequence| new_batch(producer, queue, sequence, [value(sequence); 2], false);
        let (mut offsets, mut is_early) = (Vec::new(), false);
        for sequence in 0.. {
            // A delayed copy of the previous early batch may have been stored, and then the next one is not early.
            is_early = !is_early && client.random.random_bool(0.1);
            if is_early && client.append(batch(sequence + 1)).await.is_some() {
                self.oracle
                    .violate(format_args!("batch {} was stored before batch {sequence}", sequence + 1));
            }
            if sequence > 0 && client.random.random_bool(0.5) {
                // A delayed copy of the early batch may take one of the five places.
                let earlier = sequence - client.random.random_range(1..=sequence.min(3));
                let (first, again) = (offsets[earlier as usize], client.append(batch(earlier)).await);
                if again != Some(first) {
                    self.oracle.violate(format_args!(
                        "batch {earlier} was stored at {first}, and then at {again:?}"
                    ));
                }
            }
            let Some(offset) = client.append(batch(sequence)).await else {
                return self.oracle.violate(format_args!("batch {sequence} was rejected in its turn"));
            };
            offsets.push(offset);
            ledger.lock().offsets.insert((queue, value(sequence)), offset);
            ledger.lock().acknowledged.insert(value(sequence));
            if self.stage.is_healed() {
                break;
            }
            client.pause(100).await;
        }
        ledger.lock().producers_done += 1;
    }

    async fn produce_transfers(&self, ledger: &Mutex<Ledger>) {
        let mut client = self.client("teller", 902);
        let mut producer = client.init_producer(TRANSACTIONAL_ID).await;
        let (mut sequence, mut zombie, mut last_serial, mut last_committed) = (0, None, 0, None);
        for transfer in 0.. {
            let is_last = self.stage.is_healed();
            // The leader has to abort the last one.
            let is_abandoned = is_last || client.random.random_bool(0.15);
            let is_commit = !is_abandoned && client.random.random_bool(0.7);
            let key = last_committed.filter(|_| !is_commit).unwrap_or(transfer);
            let is_usable = 'transaction: {
                let Some(serial) = client.begin(producer).await else { break 'transaction false };
                for queue in QUEUES {
                    let Some(offset) =
                        client.append(new_batch(producer, queue, sequence, [key, transfer], true)).await
                    else {
                        break 'transaction false;
                    };
                    ledger.lock().offsets.insert((queue, transfer), offset);
                    client.pause(30).await;
                }
                sequence += 1;
                // Neither of these may commit the transaction.
                if client.random.random_bool(0.3) {
                    client.decide_transaction(producer, last_serial, true).await;
                }
                if let Some(zombie) = zombie.take() {
                    client.decide_transaction(zombie, serial, true).await;
                }
                last_serial = serial;
                if is_abandoned {
                    break 'transaction false;
                }
                ledger.lock().commits_asked.extend(is_commit.then_some(transfer));
                match client.decide_transaction(producer, serial, is_commit).await {
                    Some(ProducerReply::Decided(decided)) if client.random.random_bool(0.8) => {
                        client.finish(decided).await;
                    }
                    Some(ProducerReply::Decided(_)) | None => {}
                    Some(_) => break 'transaction false,
                }
                ledger.lock().acknowledged.extend(is_commit.then_some(transfer));
                last_committed = is_commit.then_some(transfer).or(last_committed);
                self.oracle.transfer_ended(transfer, is_commit);
                true
            };
            if is_last {
                break;
            }
            if !is_usable {
                zombie = Some(std::mem::replace(&mut producer, client.init_producer(TRANSACTIONAL_ID).await));
                sequence = 0;
            }
            client.pause(60).await;
        }
        ledger.lock().producers_done += 1;
    }

    async fn read_committed(&self, mut client: Client, ledger: &Mutex<Ledger>) {
        let read = self.read_to_end(&mut client, ledger).await;
        let again = self.read_to_end(&mut client, ledger).await;
        let differs = |(record, offset): &(&(QueueId, u64), &QueueOffset)| {
            read.get(*record) != Some(*offset) || again.get(*record) != Some(*offset)
        };
        if let Some((record @ (queue, value), _)) = read.iter().chain(&again).find(differs) {
            let (first, second) = (read.get(record), again.get(record));
            self.oracle.violate(format_args!(
                "{value:x} of queue {queue} was read at {first:?}, and then at {second:?}"
            ));
        }
        let ledger = ledger.lock();
        for (record @ (queue, value), offset) in &ledger.offsets {
            let is_partly_read = QUEUES.iter().any(|queue| read.contains_key(&(*queue, *value)));
            if (is_partly_read || ledger.acknowledged.contains(value)) && read.get(record) != Some(offset) {
                let found = read.get(record);
                self.oracle.violate(format_args!(
                    "{value:x} is at {offset} of queue {queue}, and was read at {found:?}"
                ));
            }
        }
    }

    /// Reads from the start until the producers are done and every transaction has ended.
    async fn read_to_end(
        &self,
        client: &mut Client,
        ledger: &Mutex<Ledger>,
    ) -> BTreeMap<(QueueId, u64), QueueOffset> {
        let mut positions = [QueueOffset(0); 2];
        let mut read = BTreeMap::new();
        loop {
            let is_produced = ledger.lock().producers_done == 2;
            if is_produced && client.ends().await.is_some_and(|ends| ends == positions) {
                return read;
            }
            let records = match client.random.random_bool(0.5) {
                true => client.fetch_committed(&mut positions).await,
                false => client.pull_committed(&mut positions).await,
            };
            for (queue, offset, value) in records {
                if value & IDEMPOTENT == 0 && !ledger.lock().commits_asked.contains(&value) {
                    self.oracle.violate(format_args!(
                        "transfer {value} was read, and nobody has asked to commit it"
                    ));
                }
                if let Some(first) = read.insert((queue, value), offset) {
                    self.oracle
                        .violate(format_args!("queue {queue} has {value:x} at {first} and at {offset}"));
                }
            }
            client.pause(40).await;
        }
    }
}

fn value_of(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(bytes.try_into().expect("eight bytes"))
}

fn new_batch(
    of: ProducerEpoch,
    queue: QueueId,
    sequence: u32,
    [key, value]: [u64; 2],
    is_transactional: bool,
) -> NewBatch {
    let mut builder = BatchBuilder::with_capacity(128);
    builder.push(0, 1, Some(&key.to_be_bytes()), Some(&value.to_be_bytes()), std::iter::empty());
    let producer =
        Producer { id: of.producer as i64, epoch: of.epoch as i16, base_sequence: sequence as i32 };
    let batch = builder.finish(Codec::None).0.with_producer(producer, is_transactional);
    let batch = NewBatch::from_client(topic_named(TOPIC), queue, batch, "", CONTENT_BYTES_MAX);
    // The identity is random, and a seed must determine every byte.
    NewBatch { identity: 0, ..batch.expect("a valid batch") }
}

impl Client {
    /// Returns `None` for a success that says nothing more.
    async fn producer_call(&mut self, request: ProducerRequest) -> Option<ProducerReply> {
        match self.insist(&GroupRequest::Producer(request)).await {
            GroupResponse::Producer(reply) => Some(reply),
            GroupResponse::Done => None,
            other => {
                self.is_surprised("a request of a producer", &other);
                std::future::pending().await
            }
        }
    }

    async fn init_producer(&mut self, transactional_id: &str) -> ProducerEpoch {
        let (transactional_id, nonce) = (transactional_id.to_owned(), self.random.random());
        let init = InitProducer { transactional_id, timeout_ms: TIMEOUT_MS, current: None, nonce };
        let Some(ProducerReply::Initialized(initialized)) =
            self.producer_call(ProducerRequest::Init(init)).await
        else {
            panic!("an initialization without an epoch is never rejected");
        };
        if let Some(previous) = initialized.previous {
            self.finish(previous).await;
        }
        initialized.producer.expect("a producer")
    }

    /// Returns the serial number, or `None` if the producer is fenced.
    async fn begin(&mut self, producer: ProducerEpoch) -> Option<u64> {
        let extend = ExtendTransaction {
            transactional_id: TRANSACTIONAL_ID.to_owned(),
            producer: Some(producer),
            topics: Vec::new(),
            participants: vec![GROUP_NAME.to_owned()],
        };
        loop {
            match self.producer_call(ProducerRequest::Extend(extend.clone())).await? {
                ProducerReply::Decided(previous) => self.finish(previous).await,
                ProducerReply::Extended(open) => {
                    self.producer_call(ProducerRequest::Open(open)).await;
                    return Some(open.serial);
                }
                _ => return None,
            }
        }
    }

    async fn decide_transaction(
        &mut self,
        by: ProducerEpoch,
        serial: u64,
        is_commit: bool,
    ) -> Option<ProducerReply> {
        let transactional_id = TRANSACTIONAL_ID.to_owned();
        let decide = DecideTransaction { transactional_id, producer: Some(by), serial, is_commit };
        self.producer_call(ProducerRequest::Decide(decide)).await
    }

    async fn finish(&mut self, decided: DecidedTransaction) {
        let markers = decided.markers.expect("markers");
        self.producer_call(ProducerRequest::WriteMarkers(markers)).await;
        self.producer_call(ProducerRequest::Complete(markers.serial)).await;
    }

    /// Returns the offset, or `None` if the producer's sequence, epoch or transaction does not allow the batch.
    async fn append(&mut self, batch: NewBatch) -> Option<QueueOffset> {
        let request = GroupRequest::Records(RecordRequest::Append(vec![batch]));
        loop {
            let response = self.insist(&request).await;
            if let GroupResponse::Records(RecordResponse::Appended(results)) = &response {
                match results.as_slice() {
                    [Ok(appended)] => return Some(appended.offset),
                    [Err(BatchRejection::Refused(refused))] if refused.code == Code::TooManyRequests => {
                        self.pause(60).await;
                        continue;
                    }
                    [Err(BatchRejection::Refused(_))] => {}
                    _ => return None,
                }
            }
            self.is_surprised("a batch", &response);
            return std::future::pending().await;
        }
    }

    /// Reads single messages from the positions on, and advances them.
    async fn pull_committed(&mut self, positions: &mut [QueueOffset; 2]) -> Vec<Read> {
        let mut records = Vec::new();
        for (queue, position) in QUEUES.into_iter().zip(positions) {
            let pull = PullRequest {
                consumer_group: group_named(CONSUMER_GROUP),
                topic: topic_named(TOPIC),
                queue,
                offset: *position,
                batch_size: 32,
                bytes_max: None,
                filter: Filter::All,
                poll_until: Instant::now(),
                known_reset: None,
                is_broadcast: false,
                reports_skips: false,
            };
            match self.insist(&GroupRequest::Pull(pull)).await {
                GroupResponse::Pulled(pulled) => {
                    *position = pulled.next_offset;
                    let messages = pulled.messages.into_iter();
                    records.extend(
                        messages.map(|of| (queue, of.offset.expect("an offset"), value_of(&of.message.body))),
                    );
                }
                other => self.is_surprised("a pull", &other),
            }
        }
        records
    }

    /// Reads batches from the positions on, and advances them.
    async fn fetch_committed(&mut self, positions: &mut [QueueOffset; 2]) -> Vec<Read> {
        let queue =
            |(queue, offset)| FetchQueue { topic: topic_named(TOPIC), queue, offset, bytes_max: 4_096 };
        let fetch = Fetch {
            queues: QUEUES.into_iter().zip(*positions).map(queue).collect(),
            bytes_min: 1,
            bytes_max: 8_192,
            read_committed: true,
            poll_until: Instant::now() + Duration::from_millis(200),
        };
        let response = self.insist(&GroupRequest::Records(RecordRequest::Fetch(fetch))).await;
        let mut records = Vec::new();
        let GroupResponse::Records(RecordResponse::Fetched(results)) = &response else {
            self.is_surprised("a fetch", &response);
            return records;
        };
        for ((queue, position), result) in QUEUES.into_iter().zip(positions).zip(results) {
            let Some(fetched) = result.as_ref().ok().filter(|fetched| !fetched.is_out_of_range) else {
                self.is_surprised("a fetch", &response);
                continue;
            };
            for of in &fetched.batches {
                let at = |delta: u32| QueueOffset(of.base_offset.get() + u64::from(delta));
                let header = of.batch.header();
                let from = std::mem::replace(position, at(header.last_offset_delta + 1));
                if !header.is_control {
                    // A batch that compaction has packed may begin below the position.
                    let walked = of.batch.walk(|record| {
                        let (offset, value) = (at(record.offset_delta), record.value.unwrap_or_default());
                        records.extend((offset >= from).then(|| (queue, offset, value_of(value))));
                    });
                    walked.expect("a valid batch");
                }
            }
        }
        records
    }

    /// The ends of the queues, open transactions included.
    async fn ends(&mut self) -> Option<[QueueOffset; 2]> {
        let seeks =
            QUEUES.map(|queue| Seek { topic: topic_named(TOPIC), queue, target: SeekTarget::End }).to_vec();
        match self.insist(&GroupRequest::Records(RecordRequest::Seek { seeks, read_committed: false })).await
        {
            GroupResponse::Records(RecordResponse::Positions(found)) => match found.as_slice() {
                [Ok(first), Ok(second)] => Some([first.bounds.end, second.bounds.end]),
                _ => None,
            },
            _ => None,
        }
    }
}
