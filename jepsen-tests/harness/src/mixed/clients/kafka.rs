//! Kafka: idempotent and transactional producers, and a `read_committed` consumer of all partitions.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use bytes::{Buf as _, Bytes};
use ledgermq_checkers::accounts::{Delivery, Envelope, Outcome, Reason, Stamp};
use ledgermq_client::Credentials;
use ledgermq_kafka::{self as wire, ErrorCode, decode_response, encode_request};
use ledgermq_records::{Batch, BatchBuilder, BatchHeader, Codec, Producer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::kafka_group::Membership;
use super::{Decision, HOLD, LEASE, POLL, PROPERTY, Reader, Request, Settlement, Writer, user_properties};
use crate::mixed::context::{Actor, Context};
use crate::mixed::features::Feature;

/// The position of the leader epoch in a batch.
const EPOCH_AT: usize = 12;
const TAG_HEADER: &str = "rmq.tag";
const RETRIABLE: [ErrorCode; 2] = [ErrorCode::NOT_LEADER_OR_FOLLOWER, ErrorCode::REQUEST_TIMED_OUT];

/// Builds a message of the protocol. The fields that are not named have their defaults.
macro_rules! message {
    ($name:ident { $($field:ident: $value:expr),* $(,)? }) => {{
        #[allow(clippy::needless_update)]
        let message = wire::$name { $($field: $value,)* ..Default::default() };
        message
    }};
}
pub(super) use message;

pub(super) fn check(api: &str, code: ErrorCode) -> anyhow::Result<()> {
    ensure!(code == ErrorCode::NONE, "{api}: {code:?}");
    Ok(())
}

pub(super) fn only<T>(list: Vec<T>) -> anyhow::Result<T> {
    list.into_iter().next().context("the response is empty")
}

pub(super) async fn exchange<R: wire::Request>(
    stream: &mut TcpStream,
    request: R,
    version: i16,
) -> anyhow::Result<R::Response> {
    stream.write_all(&encode_request(&request, version, 0, "chaos")).await?;
    let (length, mut frame) = (stream.read_u32().await?, Vec::new());
    stream.take(length.into()).read_to_end(&mut frame).await?;
    Ok(decode_response::<R>(frame.into(), version)?.1)
}

/// Authenticates with the token if there is one.
pub(super) async fn connect(
    address: &str,
    user: Option<&Credentials>,
    token: Option<String>,
) -> anyhow::Result<TcpStream> {
    let mut stream = TcpStream::connect(address).await?;
    if let Some(user) = user {
        let (mechanism, auth_bytes) = match token {
            Some(token) => ("OAUTHBEARER", format!("n,,\u{1}auth=Bearer {token}\u{1}\u{1}").into()),
            None => ("PLAIN", format!("\0{}\0{}", user.access_key, user.secret_key).into()),
        };
        exchange(&mut stream, wire::SaslHandshakeRequest { mechanism: mechanism.into() }, 1).await?;
        let response = exchange(&mut stream, wire::SaslAuthenticateRequest { auth_bytes }, 1).await?;
        check("SaslAuthenticate", response.error_code)?;
    }
    Ok(stream)
}

#[derive(Default)]
pub(super) struct Connection(Option<TcpStream>);

impl Connection {
    pub(super) async fn call<R: wire::Request>(
        &mut self,
        actor: &mut Actor,
        request: R,
        version: i16,
    ) -> anyhow::Result<R::Response> {
        let stream = match &mut self.0 {
            Some(stream) => stream,
            none => none.insert(connect(&actor.address(), actor.credentials.as_ref(), actor.token()).await?),
        };
        exchange(stream, request, version).await
    }

    async fn partitions(
        &mut self,
        actor: &mut Actor,
    ) -> anyhow::Result<Vec<wire::MetadataResponsePartition>> {
        let topic = message!(MetadataRequestTopic { name: Some(actor.topic.name().into()) });
        let topic =
            only(self.call(actor, message!(MetadataRequest { topics: Some(vec![topic]) }), 9).await?.topics)?;
        check("Metadata", topic.error_code).map(|()| topic.partitions)
    }
}

/// A batch as it is sent again.
#[derive(Clone)]
struct Encoded {
    first_number: usize,
    partition: i32,
    records: Bytes,
}

/// The state that belongs to one producer id and epoch.
struct Session {
    id: i64,
    epoch: i16,
    /// The next sequence number by partition.
    sequences: BTreeMap<i32, i32>,
    last: Option<Encoded>,
    /// The outcome of `last` is unknown, so no other batch may follow it.
    is_pending: bool,
}

impl Session {
    fn new(id: i64, epoch: i16) -> Self {
        Self { id, epoch, sequences: BTreeMap::new(), last: None, is_pending: false }
    }
}

#[derive(Default)]
pub struct KafkaWriter {
    connection: Connection,
    transactional_id: Option<String>,
    session: Option<Session>,
    partition_of_key: BTreeMap<String, i32>,
}

impl KafkaWriter {
    fn encoded(&self, request: &Request) -> Option<&Encoded> {
        self.session.as_ref()?.last.as_ref().filter(|last| last.first_number == request.messages[0].0)
    }

    async fn encode(&mut self, actor: &mut Actor, request: &Request) -> anyhow::Result<Encoded> {
        if !self.partition_of_key.contains_key(&request.key) {
            let count = self.connection.partitions(actor).await?.len();
            self.partition_of_key.insert(request.key.clone(), actor.dice.below(count as u64) as i32);
        }
        self.session.take_if(|session| session.is_pending);
        let session = match &mut self.session {
            Some(session) => session,
            none => {
                let (id, timeout) = (self.transactional_id.clone(), LEASE.as_millis() as i32);
                let init =
                    message!(InitProducerIdRequest { transactional_id: id, transaction_timeout_ms: timeout });
                let response = self.connection.call(actor, init, 4).await?;
                check("InitProducerId", response.error_code)?;
                none.insert(Session::new(response.producer_id, response.producer_epoch))
            }
        };
        let mut builder = BatchBuilder::with_capacity(0);
        for ((number, body), delta) in request.messages.iter().zip(0..) {
            let number = number.to_string();
            let (key, value) = (request.key.as_bytes(), Some(&body[..]).filter(|body| !body.is_empty()));
            builder.push(
                delta,
                request.born_ms,
                Some(key),
                value,
                [(TAG_HEADER, Some(request.tag.as_bytes())), (PROPERTY, Some(number.as_bytes()))].into_iter(),
            );
        }
        let partition = self.partition_of_key[&request.key];
        let sequence = session.sequences.entry(partition).or_default();
        let producer = Producer { id: session.id, epoch: session.epoch, base_sequence: *sequence };
        *sequence += request.messages.len() as i32;
        let codec = Codec::ALL[if request.is_compressed { 1 + actor.dice.below(4) as usize } else { 0 }];
        let records =
            builder.finish(codec).0.with_producer(producer, self.transactional_id.is_some()).into_bytes();
        session.is_pending = true;
        Ok(session.last.insert(Encoded { first_number: request.messages[0].0, partition, records }).clone())
    }

    async fn produce(
        &mut self,
        actor: &mut Actor,
        batch: Encoded,
        version: i16,
    ) -> anyhow::Result<ErrorCode> {
        let data = message!(PartitionProduceData { index: batch.partition, records: Some(batch.records) });
        let topic =
            message!(TopicProduceData { name: actor.topic.name().into(), partition_data: vec![data] });
        let request = message!(ProduceRequest {
            transactional_id: self.transactional_id.clone(),
            acks: -1,
            timeout_ms: HOLD.as_millis() as i32,
            topic_data: vec![topic],
        });
        let response = self.connection.call(actor, request, version).await?;
        Ok(only(only(response.responses)?.partition_responses)?.error_code)
    }
}

impl Writer for KafkaWriter {
    async fn send(&mut self, actor: &mut Actor, request: &Request) -> anyhow::Result<()> {
        let batch = match self.encoded(request) {
            Some(batch) => batch.clone(),
            None => self.encode(actor, request).await?,
        };
        match (self.produce(actor, batch, 9).await?, &mut self.session) {
            (ErrorCode::NONE, Some(session)) => session.is_pending = false,
            (code, session) => {
                session.take_if(|_| !RETRIABLE.contains(&code));
                check("Produce", code)?;
            }
        }
        Ok(())
    }

    fn can_repeat(&self, request: &Request) -> bool {
        self.encoded(request).is_some()
    }

    fn disconnect(&mut self) {
        self.connection = Connection::default();
    }
}

/// Each send is a transaction. After a failure the producer is initialized again, which aborts an open one.
#[derive(Default)]
pub struct TransactionalWriter {
    writer: KafkaWriter,
    /// Each transaction has its own epoch (KIP-890).
    is_version_2: bool,
    /// A batch of an aborted transaction, which arrives during the next one.
    late_batch: Option<Encoded>,
    /// The end of the previous transaction, which arrives again.
    late_end: Option<wire::EndTxnRequest>,
}

impl TransactionalWriter {
    /// Only version 2 can reject late requests, so they use it wherever the broker has it.
    async fn choose_version(&mut self, actor: &mut Actor) -> anyhow::Result<()> {
        let apis = self.writer.connection.call(actor, wire::ApiVersionsRequest::default(), 0).await?.api_keys;
        let is_offered =
            apis.iter().any(|api| api.api_key == wire::ApiKey::EndTxn as i16 && api.max_version >= 5);
        self.is_version_2 =
            is_offered && (actor.context.has(Feature::LateRequests) || actor.dice.below(2) == 0);
        Ok(())
    }

    async fn add_partition(&mut self, actor: &mut Actor, partition: i32) -> anyhow::Result<()> {
        let session = self.writer.session.as_ref().context("no producer id")?;
        let topic = message!(AddPartitionsToTxnTopic {
            name: actor.topic.name().into(),
            partitions: vec![partition]
        });
        let add = message!(AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: actor.name.clone(),
            v3_and_below_producer_id: session.id,
            v3_and_below_producer_epoch: session.epoch,
            v3_and_below_topics: vec![topic],
        });
        let added = only(self.writer.connection.call(actor, add, 3).await?.results_by_topic_v3_and_below)?;
        check("AddPartitionsToTxn", only(added.results_by_partition)?.partition_error_code)
    }

    async fn produce(&mut self, actor: &mut Actor, batch: Encoded) -> anyhow::Result<ErrorCode> {
        self.writer.produce(actor, batch, if self.is_version_2 { 12 } else { 9 }).await
    }

    async fn end(
        &mut self,
        actor: &mut Actor,
        end: wire::EndTxnRequest,
    ) -> anyhow::Result<wire::EndTxnResponse> {
        self.writer.connection.call(actor, end, if self.is_version_2 { 5 } else { 3 }).await
    }
}

impl Writer for TransactionalWriter {
    async fn send(&mut self, actor: &mut Actor, request: &Request) -> anyhow::Result<()> {
        if self.writer.transactional_id.is_none() {
            self.choose_version(actor).await?;
            self.writer.transactional_id = Some(actor.name.clone());
        }
        let batch = self.writer.encode(actor, request).await?;
        if !self.is_version_2 {
            self.add_partition(actor, batch.partition).await?;
        }
        if let Some(late) = self.late_batch.take() {
            actor.log(format!("sends message {} after its transaction has ended", late.first_number));
            self.produce(actor, late).await?;
        }
        let outcome = actor.context.accounts.lock().message(batch.first_number).outcome;
        if outcome == Outcome::Withdrawn(Reason::Aborted) && actor.sometimes(Feature::LateRequests, 40) {
            self.late_batch = Some(batch);
            return Ok(());
        }
        check("Produce", self.produce(actor, batch).await?)?;
        if let Some(late) = self.late_end.take() {
            actor.log("repeats the end of an earlier transaction");
            self.end(actor, late).await?;
        }
        Ok(())
    }

    async fn decide(&mut self, actor: &mut Actor, decision: Decision) -> anyhow::Result<()> {
        let session = self.writer.session.take().context("no producer id")?;
        let end = message!(EndTxnRequest {
            transactional_id: actor.name.clone(),
            producer_id: session.id,
            producer_epoch: session.epoch,
            committed: decision == Decision::Commit,
        });
        let ended = self.end(actor, end.clone()).await?;
        check("EndTxn", ended.error_code)?;
        self.late_end = actor.sometimes(Feature::LateRequests, 20).then_some(end);
        self.writer.session = Some(match self.is_version_2 {
            true => Session::new(ended.producer_id, ended.producer_epoch),
            false => Session { is_pending: false, ..session },
        });
        Ok(())
    }

    fn can_repeat(&self, _: &Request) -> bool {
        false
    }

    fn disconnect(&mut self) {
        self.writer.disconnect();
    }
}

#[derive(Clone, Copy)]
struct Position {
    offset: i64,
    /// The leader epoch of the batch before `offset`, or -1.
    batch_epoch: i32,
    /// The leader epoch in which the position was last validated (KIP-320).
    leader_epoch: i32,
}

#[derive(Default)]
pub struct KafkaReader {
    connection: Connection,
    positions: BTreeMap<i32, Position>,
    /// The positions after the deliveries of the last poll.
    fetched: Vec<(i32, Position)>,
    /// Without one, it reads all partitions and has a group of its own.
    membership: Option<Membership>,
}

impl KafkaReader {
    pub fn of(membership: Membership) -> Self {
        Self { membership: Some(membership), ..Self::default() }
    }

    fn group(&self, actor: &Actor) -> String {
        self.membership.as_ref().map_or(&actor.name, |of| &of.group).clone()
    }

    async fn committed(&mut self, actor: &mut Actor, index: i32) -> anyhow::Result<Position> {
        let topic = message!(OffsetFetchRequestTopic {
            name: actor.topic.name().into(),
            partition_indexes: vec![index]
        });
        let request = message!(OffsetFetchRequest { group_id: self.group(actor), topics: Some(vec![topic]) });
        let response = self.connection.call(actor, request, 7).await?;
        check("OffsetFetch", response.error_code)?;
        let found = only(only(response.topics)?.partitions)?;
        check("OffsetFetch", found.error_code)?;
        Ok(Position {
            offset: found.committed_offset.max(0),
            batch_epoch: found.committed_leader_epoch,
            leader_epoch: -1,
        })
    }

    async fn earliest(&mut self, actor: &mut Actor, index: i32) -> anyhow::Result<Position> {
        let partition = message!(ListOffsetsPartition { partition_index: index, timestamp: -2 });
        let topic =
            message!(ListOffsetsTopic { name: actor.topic.name().into(), partitions: vec![partition] });
        let request = message!(ListOffsetsRequest { replica_id: -1, topics: vec![topic] });
        let found = only(only(self.connection.call(actor, request, 5).await?.topics)?.partitions)?;
        check("ListOffsets", found.error_code)?;
        actor.log(format!("is out of range in partition {index}, and continues at {}", found.offset));
        Ok(Position { offset: found.offset, batch_epoch: -1, leader_epoch: -1 })
    }

    /// After a change of the leader, moves back to the end of the history that the reader has seen.
    async fn validated(&mut self, actor: &mut Actor, index: i32, epoch: i32) -> anyhow::Result<Position> {
        let mut position = match self.positions.get(&index) {
            Some(position) => *position,
            None => self.committed(actor, index).await?,
        };
        if epoch > position.leader_epoch && position.batch_epoch >= 0 {
            let partition = message!(OffsetForLeaderPartition {
                partition: index,
                current_leader_epoch: epoch,
                leader_epoch: position.batch_epoch,
            });
            let topic = message!(OffsetForLeaderTopic {
                topic: actor.topic.name().into(),
                partitions: vec![partition]
            });
            let request = message!(OffsetForLeaderEpochRequest { topics: vec![topic] });
            let end = only(only(self.connection.call(actor, request, 3).await?.topics)?.partitions)?;
            check("OffsetForLeaderEpoch", end.error_code)?;
            position.offset = position.offset.min(end.end_offset.max(0));
        }
        position.leader_epoch = position.leader_epoch.max(epoch);
        self.positions.insert(index, position);
        Ok(position)
    }
}

impl Reader for KafkaReader {
    async fn poll(&mut self, actor: &mut Actor) -> anyhow::Result<Vec<Delivery>> {
        let (mut partitions, mut wanted) = (Vec::new(), self.connection.partitions(actor).await?);
        let (mut topic_id, mut version) = ([0; 16], 11);
        if let Some(membership) = &mut self.membership {
            let positions = &mut self.positions;
            let owned = membership.heartbeat(&mut self.connection, actor, |index| {
                positions.remove(&index);
            });
            let owned = owned.await?;
            wanted.retain(|partition| owned.partitions.contains(&partition.partition_index));
            if wanted.is_empty() {
                tokio::time::sleep(POLL / 4).await;
                return Ok(Vec::new());
            }
            (topic_id, version) = (owned.topic_id, 18);
        }
        for partition in wanted {
            let position = self.validated(actor, partition.partition_index, partition.leader_epoch).await?;
            partitions.push(message!(FetchPartition {
                partition: partition.partition_index,
                current_leader_epoch: position.leader_epoch,
                fetch_offset: position.offset,
                partition_max_bytes: 64 << 10,
            }));
        }
        let topics = vec![message!(FetchTopic {
            topic: actor.topic.name().into(),
            topic_id: topic_id,
            partitions: partitions
        })];
        let wait = POLL.as_millis() as i32;
        let request =
            message!(FetchRequest { max_wait_ms: wait, min_bytes: 1, isolation_level: 1, topics: topics });
        let mut deliveries = Vec::new();
        self.fetched.clear();
        for data in only(self.connection.call(actor, request, version).await?.responses)?.partitions {
            let (index, before) = (data.partition_index, deliveries.len());
            let next = if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
                self.earliest(actor, index).await?
            } else {
                check("Fetch", data.error_code)?;
                let position = self.positions.get(&index).context("the response has another partition")?;
                read_committed(&actor.context, data, *position, &mut deliveries)?
            };
            if deliveries.len() > before {
                self.fetched.push((index, next));
            } else {
                self.positions.insert(index, next);
            }
        }
        Ok(deliveries)
    }

    async fn settle(&mut self, actor: &mut Actor, _: Settlement) -> anyhow::Result<()> {
        self.positions.extend(self.fetched.clone());
        let partitions = Vec::from_iter(self.fetched.iter().map(|(index, position)| {
            message!(OffsetCommitRequestPartition {
                partition_index: *index,
                committed_offset: position.offset,
                committed_leader_epoch: position.batch_epoch,
            })
        }));
        let topic =
            message!(OffsetCommitRequestTopic { name: actor.topic.name().into(), partitions: partitions });
        let mut request = message!(OffsetCommitRequest { group_id: self.group(actor), topics: vec![topic] });
        if let Some(membership) = &self.membership {
            (request.member_id, request.generation_id_or_member_epoch) =
                (membership.id(actor), membership.epoch);
        }
        let version = if self.membership.is_some() { 9 } else { 7 };
        let results = only(self.connection.call(actor, request, version).await?.topics)?.partitions;
        results.iter().try_for_each(|result| check("OffsetCommit", result.error_code))
    }

    fn disconnect(&mut self) {
        self.connection = Connection::default();
    }

    fn restart(&mut self) {
        self.membership.iter_mut().for_each(Membership::stop);
        *self = Self { membership: self.membership.take(), ..Self::default() };
    }
}

/// Drops markers and aborted records as Kafka's consumers do. Returns the position after the batches.
fn read_committed(
    context: &Context,
    data: wire::FetchPartitionData,
    mut position: Position,
    deliveries: &mut Vec<Delivery>,
) -> anyhow::Result<Position> {
    let mut rest = Bytes::from(data.records.0.concat());
    let (mut aborted, mut aborting) = (data.aborted_transactions.unwrap_or_default(), BTreeSet::new());
    while !rest.is_empty() {
        let header = BatchHeader::read(&rest)?;
        let batch = Batch::parse(rest.split_to(header.bytes.min(rest.len())))?;
        batch.verify_checksum()?;
        let end = header.base_offset + i64::from(header.last_offset_delta) + 1;
        aborting.extend(aborted.extract_if(.., |it| it.first_offset < end).map(|it| it.producer_id));
        if header.is_control {
            if batch.marker_outcome() == Some(false) {
                aborting.remove(&header.producer.id);
            }
        } else if !(header.is_transactional && aborting.contains(&header.producer.id)) {
            batch.walk(|record| {
                let offset = header.base_offset + i64::from(record.offset_delta);
                deliveries.extend((offset >= position.offset).then(|| {
                    let key = String::from_utf8_lossy(record.key.unwrap_or_default()).into_owned();
                    let headers = Vec::from_iter(record.headers.map(|(name, value)| {
                        (name, std::str::from_utf8(value.unwrap_or_default()).unwrap_or("not UTF-8"))
                    }));
                    let tag = headers.iter().find(|(name, _)| *name == TAG_HEADER).map_or("", |(_, tag)| tag);
                    let envelope = Envelope {
                        key: Some(key.clone()),
                        tag: Some(tag.to_owned()),
                        properties: Some(user_properties(headers)),
                        stamps: context.stamps(&[(Stamp::Record, record.timestamp)]),
                    };
                    Delivery {
                        body: record.value.unwrap_or_default().to_vec(),
                        key,
                        position: Some(format!("{}:{offset}", data.partition_index)),
                        envelope,
                        ..Delivery::default()
                    }
                }));
            })?;
        }
        (position.offset, position.batch_epoch) =
            (position.offset.max(end), batch.bytes().slice(EPOCH_AT..).get_i32());
    }
    Ok(position)
}
