//! The requests of idempotent and transactional producers.
//!
//! Up to version 4, EndTxn and TxnOffsetCommit do not say which transaction they mean, so a delayed one could affect
//! the producer's next transaction. The coordinator therefore gets them with a serial number: that of the
//! transaction which the same connection extended last, or else the one that is current when the request arrives.

mod abort;
mod describe;
mod offsets;
mod version_2;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_edge::kafka::producers::{
    DecideTransaction, ExtendTransaction, InitProducer, ProducerEpoch, ProducerError, ProducerRejection,
    TRANSACTION_TIMEOUT_MS_MAX, TRANSACTIONAL_ID_BYTES_MAX, TransactionPartitions,
};
use ledgermq_edge::metadata::catalog::{Partition, PartitionedTopic};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::{CallContext, Code, Refused};
use ledgermq_kafka::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopicResult, EndTxnRequest,
    EndTxnResponse, ErrorCode, InitProducerIdRequest, InitProducerIdResponse,
};
use parking_lot::Mutex;

pub(crate) use self::abort::write_txn_markers;
pub(crate) use self::describe::{describe_producers, describe_transactions, list_transactions};
pub(crate) use self::offsets::txn_offset_commit;
pub(crate) use self::version_2::{AddedPartitions, add_produced, offer_version_2};
use crate::Call;

/// A request is answered before its client gives up on it and retries elsewhere.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Of EndTxn and TxnOffsetCommit: the client uses [transaction version 2](version_2).
const OWN_EPOCH_SINCE_VERSION: i16 = 5;

/// The producer and serial number of the transaction that a connection extended last.
#[derive(Debug, Default)]
pub(crate) struct LastTransaction(Mutex<Option<(ProducerEpoch, u64)>>);

impl LastTransaction {
    fn serial_of(&self, producer: ProducerEpoch) -> Option<u64> {
        self.0.lock().filter(|(of, _)| *of == producer).map(|(_, serial)| serial)
    }
}

pub(crate) async fn init_producer_id(call: &Call, request: InitProducerIdRequest) -> InitProducerIdResponse {
    match init(call, request).await {
        Ok(ProducerEpoch { producer, epoch }) => InitProducerIdResponse {
            producer_id: producer.cast_signed(),
            producer_epoch: epoch as i16,
            ..InitProducerIdResponse::default()
        },
        Err(error_code) => InitProducerIdResponse { error_code, producer_epoch: -1, ..Default::default() },
    }
}

async fn init(call: &Call, request: InitProducerIdRequest) -> Result<ProducerEpoch, ErrorCode> {
    let is_transactional = request.transactional_id.is_some();
    let mut init = InitProducer { nonce: rand::random(), ..Default::default() };
    if let Some(transactional_id) = request.transactional_id {
        check_id(call, &transactional_id)?;
        init.transactional_id = transactional_id;
        init.current = match (request.producer_id, request.producer_epoch) {
            (-1, -1) => None,
            (id, epoch) => Some(producer_of(id, epoch).map_err(|_| ErrorCode::INVALID_REQUEST)?),
        };
        let timeout_ms = u32::try_from(request.transaction_timeout_ms).ok();
        let timeout_ms = timeout_ms.filter(|ms| (1..=TRANSACTION_TIMEOUT_MS_MAX).contains(ms));
        init.timeout_ms = timeout_ms.ok_or(ErrorCode::INVALID_TRANSACTION_TIMEOUT)?;
    }
    let initialized = call.edge().kafka().init_producer(&call.context_within(TIMEOUT), init).await;
    initialized.map_err(|error| match error_of(call, error, call.version >= 4) {
        ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED if !is_transactional => {
            ErrorCode::CLUSTER_AUTHORIZATION_FAILED
        }
        code => code,
    })
}

/// Either all partitions are added or none.
pub(crate) async fn add_partitions_to_txn(
    call: &Call,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let (id, context) = (&request.v3_and_below_transactional_id, call.context_within(TIMEOUT));
    let allowed = check_id(call, id);
    let (mut results, mut topics, mut participants) = (Vec::new(), Vec::new(), BTreeSet::new());
    for topic in request.v3_and_below_topics {
        let found = match allowed {
            Ok(()) => find_topic(call, &context, &topic.name, Intent::Produce(&topic.name)).await,
            Err(code) => Err(code),
        };
        let (mut partitions, mut results_by_partition) = (Vec::new(), Vec::new());
        for partition_index in topic.partitions {
            let partition =
                found.as_ref().map_err(|code| *code).and_then(|of| partition_of(of, partition_index));
            let added = partition.map(|partition| {
                partitions.push(partition.index);
                participants.insert(partition.group.to_string());
            });
            let partition_error_code = added.err().unwrap_or_default();
            results_by_partition
                .push(AddPartitionsToTxnPartitionResult { partition_index, partition_error_code });
        }
        if !partitions.is_empty() {
            topics.push(TransactionPartitions { topic: topic.name.clone(), partitions });
        }
        results.push(AddPartitionsToTxnTopicResult { name: topic.name, results_by_partition });
    }
    let mut partitions = results.iter().flat_map(|topic| &topic.results_by_partition);
    let code = if allowed.is_err() || partitions.any(|of| of.partition_error_code != ErrorCode::NONE) {
        ErrorCode::OPERATION_NOT_ATTEMPTED
    } else {
        let producer = producer_of(request.v3_and_below_producer_id, request.v3_and_below_producer_epoch);
        extend(call, &context, id, producer, topics, participants).await.err().unwrap_or_default()
    };
    for result in results.iter_mut().flat_map(|topic| &mut topic.results_by_partition) {
        if result.partition_error_code == ErrorCode::NONE {
            result.partition_error_code = code;
        }
    }
    AddPartitionsToTxnResponse { throttle_time_ms: 0, results_by_topic_v3_and_below: results }
}

/// The coordinator holds the offsets itself, so this only makes sure that a transaction is open.
pub(crate) async fn add_offsets_to_txn(
    call: &Call,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let added = async {
        check_id(call, &request.transactional_id)?;
        check_group(call, &request.group_id)?;
        let producer = producer_of(request.producer_id, request.producer_epoch);
        let context = call.context_within(TIMEOUT);
        extend(call, &context, &request.transactional_id, producer, Vec::new(), BTreeSet::new()).await
    };
    AddOffsetsToTxnResponse { throttle_time_ms: 0, error_code: added.await.err().unwrap_or_default() }
}

async fn extend(
    call: &Call,
    context: &CallContext,
    transactional_id: &str,
    producer: Result<ProducerEpoch, ErrorCode>,
    topics: Vec<TransactionPartitions>,
    participants: BTreeSet<String>,
) -> Result<(), ErrorCode> {
    let producer = producer?;
    let extend = ExtendTransaction {
        transactional_id: transactional_id.to_owned(),
        producer: Some(producer),
        topics,
        participants: participants.into_iter().collect(),
    };
    let extended = call.edge().kafka().extend_transaction(context, extend).await;
    let serial = extended.map_err(|error| error_of(call, error, call.version >= 2))?;
    *call.connection.last_transaction.0.lock() = Some((producer, serial));
    Ok(())
}

pub(crate) async fn end_txn(call: &Call, request: EndTxnRequest) -> EndTxnResponse {
    let ended = async {
        let EndTxnRequest { transactional_id, producer_id, producer_epoch, committed: is_commit } = request;
        check_id(call, &transactional_id)?;
        let (producer, context) = (producer_of(producer_id, producer_epoch)?, call.context_within(TIMEOUT));
        if call.version >= OWN_EPOCH_SINCE_VERSION {
            let decide =
                DecideTransaction { transactional_id, producer: Some(producer), serial: 0, is_commit };
            return call
                .edge()
                .kafka()
                .end_epoch(&context, decide)
                .await
                .map_err(|error| error_of(call, error, true));
        }
        let serial = serial_of(call, &context, &transactional_id, producer).await?;
        let decide = DecideTransaction { transactional_id, producer: Some(producer), serial, is_commit };
        let decided = call.edge().kafka().decide_transaction(&context, decide).await;
        decided.map(|()| producer).map_err(|error| error_of(call, error, call.version >= 2))
    };
    match ended.await {
        Ok(ProducerEpoch { producer, epoch }) => EndTxnResponse {
            producer_id: producer.cast_signed(),
            producer_epoch: epoch as i16,
            ..Default::default()
        },
        Err(error_code) => EndTxnResponse { error_code, ..Default::default() },
    }
}

/// The serial number of the transaction that a request of this producer means.
async fn serial_of(
    call: &Call,
    context: &CallContext,
    transactional_id: &str,
    producer: ProducerEpoch,
) -> Result<u64, ErrorCode> {
    if let Some(serial) = call.connection.last_transaction.serial_of(producer) {
        return Ok(serial);
    }
    let current = call.edge().kafka().transaction_serial(context, transactional_id).await;
    current.map_err(|error| error_of(call, error, false))
}

fn check_id(call: &Call, transactional_id: &str) -> Result<(), ErrorCode> {
    if !call.may(Intent::UseTransactionalId(transactional_id)) {
        return Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
    }
    let is_legal = (1..=TRANSACTIONAL_ID_BYTES_MAX).contains(&transactional_id.len());
    if is_legal { Ok(()) } else { Err(ErrorCode::INVALID_REQUEST) }
}

fn check_group(call: &Call, group: &str) -> Result<(), ErrorCode> {
    if call.may(Intent::Participate(group)) { Ok(()) } else { Err(ErrorCode::GROUP_AUTHORIZATION_FAILED) }
}

fn producer_of(id: i64, epoch: i16) -> Result<ProducerEpoch, ErrorCode> {
    let producer = u64::try_from(id).map_err(|_| ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
    let epoch = u32::try_from(epoch).map_err(|_| ErrorCode::INVALID_PRODUCER_EPOCH)?;
    Ok(ProducerEpoch { producer, epoch })
}

async fn find_topic(
    call: &Call,
    context: &CallContext,
    name: &str,
    intent: Intent<'_>,
) -> Result<Arc<PartitionedTopic>, ErrorCode> {
    if !call.may(intent) {
        return Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    }
    let name = crate::names::topic(name).map_err(|_| ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    call.edge().metadata().partitioned_topic(context, &name).await.map_err(|refused| match refused.code {
        Code::TopicNotFound => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        Code::Unauthorized => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        _ => failure_of(&refused),
    })
}

fn partition_of(topic: &PartitionedTopic, index: i32) -> Result<Partition<'_>, ErrorCode> {
    let partition = u32::try_from(index).ok().and_then(|index| topic.partition(index));
    partition.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
}

/// Older versions of each request do not know PRODUCER_FENCED.
fn error_of(call: &Call, error: ProducerError, knows_fenced: bool) -> ErrorCode {
    let rejection = match error {
        ProducerError::Rejected(rejection) => rejection,
        ProducerError::Group(refusal) => return crate::groups::error_of(refusal),
        ProducerError::Failed(refused) => return failure_of(&refused),
    };
    match rejection {
        ProducerRejection::UnknownProducer => ErrorCode::INVALID_PRODUCER_ID_MAPPING,
        ProducerRejection::Fenced if knows_fenced => ErrorCode::PRODUCER_FENCED,
        ProducerRejection::Fenced => ErrorCode::INVALID_PRODUCER_EPOCH,
        ProducerRejection::InvalidState => ErrorCode::INVALID_TXN_STATE,
        // A client that still waits for this response means the current transaction, and its retry reaches it.
        ProducerRejection::Superseded => {
            *call.connection.last_transaction.0.lock() = None;
            ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
        }
        ProducerRejection::Full => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        ProducerRejection::TooLarge => ErrorCode::POLICY_VIOLATION,
        ProducerRejection::Unspecified => ErrorCode::UNKNOWN_SERVER_ERROR,
    }
}

/// These responses have no field for a message, so the reason of an error that ends the client is logged.
fn failure_of(refused: &Refused) -> ErrorCode {
    let code = match refused.code {
        Code::Unauthorized => return ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        Code::PreconditionFailed => ErrorCode::UNSUPPORTED_VERSION,
        Code::IllegalFilterExpression => ErrorCode::INVALID_REGULAR_EXPRESSION,
        Code::BadRequest | Code::PayloadTooLarge => ErrorCode::INVALID_REQUEST,
        _ => {
            tracing::debug!(%refused, "a request of a producer failed; the client will retry");
            return ErrorCode::COORDINATOR_NOT_AVAILABLE;
        }
    };
    tracing::warn!(%refused, "rejected a request of a producer");
    code
}
