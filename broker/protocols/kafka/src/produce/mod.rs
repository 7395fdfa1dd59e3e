//! Produce: [`prepare`] authorizes and validates the batches of a request, the [`Pipeline`] orders them, and
//! [`append`] has a leader store them. Every `acks` value waits for a majority's disks; with 0 nothing is answered.
//! [`order`] keeps the successor of a rejected batch from being stored, and [`invalid_records`] says which records
//! caused a rejection.

mod append;
mod invalid_records;
mod order;
mod pipeline;
mod rules;

use ledgermq_common::topic_config::MAX_MESSAGE_BYTES;
use ledgermq_common::{GroupName, QueueId, TopicName};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::CallContext;
use ledgermq_edge::request::records::NewBatch;
use ledgermq_kafka::{
    BatchIndexAndErrorMessage, ErrorCode, PartitionProduceData, PartitionProduceResponse, ProduceRequest,
    ProduceResponse, TopicProduceResponse,
};
use ledgermq_records::{Batch, BatchError, CONTENT_BYTES_MAX, Codec};

pub(crate) use self::order::Signature;
use self::order::Step;
pub(crate) use self::pipeline::Pipeline;
use self::rules::Rules;
use crate::Call;
use crate::limits::MESSAGE_BYTES_DEFAULT;
use crate::partitions::{Redirected, Topic};

const RECORD_BATCHES_SINCE_VERSION: i16 = 3;
const ZSTD_SINCE_VERSION: i16 = 7;
const ADDS_PARTITIONS_SINCE_VERSION: i16 = 12;
/// A batch with more content is validated on a blocking thread, and a request yields after this much.
const INLINE_BYTES_MAX: usize = 1024 * 1024;
/// A compressed batch counts as this many times its size until it is decompressed, which also costs more per byte.
const COMPRESSED_WEIGHT: usize = 16;

/// A request whose valid batches are ready to be appended.
pub(crate) struct Prepared {
    context: CallContext,
    version: i16,
    correlation_id: i32,
    is_answered: bool,
    /// Complete for the partitions that were rejected.
    response: ProduceResponse,
    batches: Vec<Accepted>,
    rejected: Vec<(Step, ErrorCode)>,
}

struct Accepted {
    group: GroupName,
    /// The indexes of the topic and of the partition in the response.
    position: (usize, usize),
    batch: NewBatch,
    /// `None` without a producer id, and with `acks=0`, where nothing is retried.
    step: Option<Step>,
}

/// Why the batch of a partition is not stored.
#[derive(Debug, Clone)]
struct Rejection {
    code: ErrorCode,
    message: Option<String>,
    /// The offending records.
    records: Vec<BatchIndexAndErrorMessage>,
    /// See [`order`].
    is_challenge: bool,
}

impl Rejection {
    fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { message: Some(message.into()), ..code.into() }
    }

    fn of_record(self, index: u32) -> Self {
        let batch_index_error_message = self.message.clone();
        let record =
            BatchIndexAndErrorMessage { batch_index: index.cast_signed(), batch_index_error_message };
        Self { records: vec![record], ..self }
    }

    /// The offset is -1: a 0 could be taken for a real one.
    fn into_response(self, index: i32) -> PartitionProduceResponse {
        PartitionProduceResponse {
            index,
            error_code: self.code,
            base_offset: -1,
            record_errors: self.records,
            error_message: self.message,
            ..PartitionProduceResponse::default()
        }
    }
}

impl From<ErrorCode> for Rejection {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None, records: Vec::new(), is_challenge: false }
    }
}

impl From<BatchError> for Rejection {
    fn from(error: BatchError) -> Self {
        let (code, record) = match error {
            BatchError::Checksum { .. } | BatchError::Truncated { .. } => (ErrorCode::CORRUPT_MESSAGE, None),
            BatchError::UnknownCodec { .. } => (ErrorCode::UNSUPPORTED_COMPRESSION_TYPE, None),
            BatchError::ContentTooLarge { .. } => (ErrorCode::MESSAGE_TOO_LARGE, None),
            BatchError::RecordTooLarge { index, .. } => (ErrorCode::MESSAGE_TOO_LARGE, Some(index)),
            BatchError::Record { index, .. } => (ErrorCode::INVALID_RECORD, Some(index)),
            BatchError::Trailing { .. }
            | BatchError::Magic { .. }
            | BatchError::Compression { .. }
            | BatchError::Header { .. }
            | BatchError::Count { .. } => (ErrorCode::INVALID_RECORD, None),
        };
        let rejection = Self::new(code, error.to_string());
        match record {
            Some(index) => rejection.of_record(index),
            None => rejection,
        }
    }
}

pub(crate) async fn prepare(call: &Call, request: ProduceRequest) -> Prepared {
    let ProduceRequest { transactional_id, acks, timeout_ms, topic_data } = request;
    let mut checker = Checker {
        call,
        acks,
        may_transact: transactional_id.as_ref().is_some_and(|id| call.may(Intent::UseTransactionalId(id))),
        born_host: call.context.peer.map(|peer| peer.to_string()).unwrap_or_default(),
        redirected: Redirected::default(),
        inline_bytes: 0,
    };
    let (mut responses, mut batches) = (Vec::with_capacity(topic_data.len()), Vec::new());
    let mut rejected = Vec::new();
    for data in topic_data {
        let named = (data.name.as_str(), data.topic_id);
        let topic = Topic::identify(call, named, |name| Intent::Produce(name)).await;
        let mut partition_responses = Vec::with_capacity(data.partition_data.len());
        for data in data.partition_data {
            let (index, position) = (data.index, (responses.len(), partition_responses.len()));
            let step = Step::of(call, named, &data).filter(|_| acks != 0);
            partition_responses.push(match checker.check(&topic, data).await {
                Ok((group, batch, log_append_time_ms)) => {
                    batches.push(Accepted { group, position, batch, step });
                    PartitionProduceResponse {
                        index,
                        log_append_time_ms,
                        ..PartitionProduceResponse::default()
                    }
                }
                Err(rejection) => {
                    rejected.extend(step.map(|step| (step, rejection.code)));
                    rejection.into_response(index)
                }
            });
        }
        responses.push(TopicProduceResponse {
            name: topic.name_or(data.name),
            topic_id: data.topic_id,
            partition_responses,
        });
    }
    if let Some(id) = transactional_id.filter(|_| call.version >= ADDS_PARTITIONS_SINCE_VERSION) {
        add_to_transaction(call, &id, &mut batches, &mut rejected, &mut responses).await;
    }
    Prepared {
        context: call.context_for(timeout_ms),
        version: call.version,
        correlation_id: call.correlation_id,
        is_answered: acks != 0,
        response: ProduceResponse { responses, throttle_time_ms: 0 },
        batches,
        rejected,
    }
}

/// Rejects the transactional batches if their partitions cannot be added. A request has one producer; a leader rejects
/// the batch of another one.
async fn add_to_transaction(
    call: &Call,
    id: &str,
    batches: &mut Vec<Accepted>,
    rejected: &mut Vec<(Step, ErrorCode)>,
    responses: &mut [TopicProduceResponse],
) {
    let is_transactional = |of: &Accepted| of.batch.batch.header().is_transactional;
    let Some(first) = batches.iter().find(|of| is_transactional(of)) else { return };
    let producer = first.batch.batch.header().producer;
    let partitions = batches
        .iter()
        .filter(|of| is_transactional(of))
        .map(|of| {
            let index = responses[of.position.0].partition_responses[of.position.1].index;
            (of.batch.topic.clone(), index.cast_unsigned(), of.group.clone())
        })
        .collect();
    if let Err(code) =
        crate::transactions::add_produced(call, id, (producer.id, producer.epoch), partitions).await
    {
        for Accepted { position, step, .. } in batches.extract_if(.., |of| is_transactional(of)) {
            rejected.extend(step.map(|step| (step, code)));
            let response = &mut responses[position.0].partition_responses[position.1];
            *response = Rejection::from(code).into_response(response.index);
        }
    }
}

struct Checker<'a> {
    call: &'a Call,
    acks: i16,
    may_transact: bool,
    born_host: String,
    redirected: Redirected,
    /// Validated since the task last yielded.
    inline_bytes: usize,
}

impl Checker<'_> {
    /// Also returns the batch's log append time, or -1.
    async fn check(
        &mut self,
        topic: &Topic,
        data: PartitionProduceData,
    ) -> Result<(GroupName, NewBatch, i64), Rejection> {
        let call = self.call;
        if call.version < RECORD_BATCHES_SINCE_VERSION {
            return Err(ErrorCode::UNSUPPORTED_VERSION.into());
        }
        if !(-1..=1).contains(&self.acks) {
            return Err(ErrorCode::INVALID_REQUIRED_ACKS.into());
        }
        let (topic, partition) = topic.partition(data.index)?;
        let records = data.records.filter(|records| !records.is_empty());
        let records =
            records.ok_or_else(|| Rejection::new(ErrorCode::INVALID_RECORD, "the partition has no batch"))?;
        let is_kafkajs = call.connection.signature.is_kafkajs(call.version, &records);
        let mut batch = Batch::parse(records)?;
        let header = *batch.header();
        let bytes_max = topic.config.number(&MAX_MESSAGE_BYTES).unwrap_or(MESSAGE_BYTES_DEFAULT);
        if header.bytes > bytes_max {
            let why =
                format!("the batch has {} bytes; the topic's max.message.bytes is {bytes_max}", header.bytes);
            return Err(Rejection::new(ErrorCode::MESSAGE_TOO_LARGE, why));
        }
        if header.codec == Codec::Zstd && call.version < ZSTD_SINCE_VERSION {
            return Err(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE.into());
        }
        if header.is_transactional && !self.may_transact {
            return Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED.into());
        }
        if header.is_log_append_time {
            let why = "a producer may not set the timestamp type LogAppendTime; it is a setting of the topic";
            return Err(Rejection::new(ErrorCode::INVALID_TIMESTAMP, why));
        }
        if header.producer.id >= 0 && self.acks != 0 && !is_kafkajs {
            self.redirected.check(call, partition.group).await?;
        }
        if self.acks == -1 {
            rules::check_replicas(call, &topic.config, partition.group).await?;
        }
        let rules = Rules::of(call, &topic.config, partition.group, &header);
        let mut log_append_time = -1;
        if topic.config.has_log_append_time() {
            batch.verify_checksum()?;
            log_append_time = call.edge().router().now().get().cast_signed();
            batch = batch.with_log_append_time(log_append_time);
        }

        match self.validate(topic.name.clone(), partition.queue, batch.clone(), rules.clone()).await {
            Ok(validated) => Ok((partition.group.clone(), validated, log_append_time)),
            Err(rejection) if rejection.records.is_empty() => Err(rejection),
            Err(rejection) => Err(invalid_records::name_all(&call.front, batch, rules, rejection).await),
        }
    }

    async fn validate(
        &mut self,
        name: TopicName,
        queue: QueueId,
        batch: Batch,
        rules: Rules,
    ) -> Result<NewBatch, Rejection> {
        let header = batch.header();
        let weight = header.bytes * if header.codec == Codec::None { 1 } else { COMPRESSED_WEIGHT };
        if weight <= INLINE_BYTES_MAX && rules.codec.is_none() {
            self.inline_bytes += weight;
            if self.inline_bytes > INLINE_BYTES_MAX {
                self.inline_bytes = weight;
                tokio::task::yield_now().await;
            }
            let limit = INLINE_BYTES_MAX.min(4 * weight);
            match NewBatch::from_client(name.clone(), queue, batch.clone(), &self.born_host, limit) {
                Err(BatchError::ContentTooLarge { .. }) => {}
                validated => return rules.apply(validated?),
            }
        }
        let (permit, born_host) =
            (self.call.front.shared.validations.clone().acquire_owned().await, self.born_host.clone());
        let validated = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            rules.apply(NewBatch::from_client(name, queue, batch, &born_host, CONTENT_BYTES_MAX)?)
        });
        validated.await.map_err(|_| ErrorCode::NOT_LEADER_OR_FOLLOWER)?
    }
}
