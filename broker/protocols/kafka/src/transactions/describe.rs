//! ListTransactions, DescribeTransactions and DescribeProducers.

use std::collections::BTreeSet;

use ledgermq_edge::kafka::pattern::Pattern;
use ledgermq_edge::kafka::producers::{ActiveProducer, TransactionStatus, TransactionalId};
use ledgermq_edge::metadata::catalog::PartitionedTopic;
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::Code;
use ledgermq_kafka::{
    DescribeProducersPartitionResponse, DescribeProducersRequest, DescribeProducersResponse,
    DescribeProducersTopicResponse, DescribeTransactionsRequest, DescribeTransactionsResponse,
    DescribedTransaction, DescribedTransactionTopic, ErrorCode, ListTransactionsRequest,
    ListTransactionsResponse, ListedTransaction, ProducerState,
};

use super::{failure_of, find_topic, partition_of};
use crate::{Call, names};

const STATES: [(TransactionStatus, &str); 6] = [
    (TransactionStatus::Empty, "Empty"),
    (TransactionStatus::Open, "Ongoing"),
    (TransactionStatus::Committing, "PrepareCommit"),
    (TransactionStatus::Aborting, "PrepareAbort"),
    (TransactionStatus::Committed, "CompleteCommit"),
    (TransactionStatus::Aborted, "CompleteAbort"),
];
/// Kafka knows these too, so a filter may name them.
const OTHER_STATES: [&str; 2] = ["Dead", "PrepareEpochFence"];

pub(crate) async fn list_transactions(
    call: &Call,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let states = BTreeSet::from_iter(request.state_filters);
    let producers = BTreeSet::from_iter(request.producer_id_filters);
    let (now, duration) = (call.edge().router().now().get(), u64::try_from(request.duration_filter).ok());
    let is_wanted = |id: &TransactionalId| {
        duration.is_none_or(|duration| now.saturating_sub(id.started_ms.unwrap_or(0)) > duration)
            && (states.is_empty() || states.contains(state_of(id)))
            && (producers.is_empty() || producers.contains(&producer_id(id)))
            && call.sees(Intent::DescribeTransactionalId(&id.name))
    };
    let mut response = ListTransactionsResponse::default();
    let listed = match call.is_coordinator().await {
        true => call.edge().kafka().list_transactional_ids(&call.context, is_wanted).await,
        false => Ok(Vec::new()),
    };
    let listed = match (listed, request.transactional_id_pattern.filter(|text| !text.is_empty())) {
        (Ok(ids), Some(text)) => {
            let compile = move || Pattern::of_transactional_ids(&text);
            names::matching(call, compile, ids.into(), |id: &TransactionalId| &id.name).await
        }
        (listed, _) => listed,
    };
    match listed {
        Ok(ids) => response.transaction_states.extend(ids.into_iter().map(|id| ListedTransaction {
            producer_id: producer_id(&id),
            transaction_state: state_of(&id).to_owned(),
            transactional_id: id.name,
        })),
        Err(refused) => response.error_code = failure_of(&refused),
    }
    let is_known =
        |state: &str| STATES.iter().any(|(_, name)| *name == state) || OTHER_STATES.contains(&state);
    response.unknown_state_filters = states.into_iter().filter(|state| !is_known(state)).collect();
    response
}

pub(crate) async fn describe_transactions(
    call: &Call,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let mut response = DescribeTransactionsResponse::default();
    // A repeated id would multiply the response.
    for transactional_id in BTreeSet::from_iter(request.transactional_ids) {
        let described = describe_transaction(call, &transactional_id).await;
        let described =
            described.unwrap_or_else(|error_code| DescribedTransaction { error_code, ..Default::default() });
        response.transaction_states.push(DescribedTransaction { transactional_id, ..described });
    }
    response
}

async fn describe_transaction(call: &Call, name: &str) -> Result<DescribedTransaction, ErrorCode> {
    if !call.may(Intent::DescribeTransactionalId(name)) {
        return Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
    }
    let found = call.edge().kafka().describe_transactional_id(&call.context, name).await;
    let id = found.map_err(|refused| failure_of(&refused))?.ok_or(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND)?;
    let topics = id.topics.iter().filter(|of| call.sees(Intent::LookUpTopic(&of.topic))).map(|of| {
        let partitions = of.partitions.iter().map(|index| index.cast_signed()).collect();
        DescribedTransactionTopic { topic: of.topic.clone(), partitions }
    });
    Ok(DescribedTransaction {
        transaction_state: state_of(&id).to_owned(),
        transaction_timeout_ms: id.timeout_ms.cast_signed(),
        transaction_start_time_ms: id.started_ms.map_or(-1, u64::cast_signed),
        producer_id: producer_id(&id),
        producer_epoch: id.producer.unwrap_or_default().epoch as i16,
        topics: topics.collect(),
        ..DescribedTransaction::default()
    })
}

pub(crate) async fn describe_producers(
    call: &Call,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let (mut response, mut seen) = (DescribeProducersResponse::default(), BTreeSet::new());
    for topic in request.topics {
        let found = find_topic(call, &call.context, &topic.name, Intent::BrowseTopic(&topic.name)).await;
        let mut partitions = Vec::new();
        for partition_index in topic.partition_indexes {
            let described = match &found {
                // A repeated partition would multiply the response.
                Ok(found) if !seen.insert((found.number, partition_index)) => continue,
                Ok(found) => producers_of(call, found, partition_index).await,
                Err(code) => Err((*code, None)),
            };
            let mut result = DescribeProducersPartitionResponse { partition_index, ..Default::default() };
            match described {
                Ok(producers) => result.active_producers = producers,
                Err(error) => (result.error_code, result.error_message) = error,
            }
            partitions.push(result);
        }
        response.topics.push(DescribeProducersTopicResponse { name: topic.name, partitions });
    }
    response
}

async fn producers_of(
    call: &Call,
    topic: &PartitionedTopic,
    index: i32,
) -> Result<Vec<ProducerState>, (ErrorCode, Option<String>)> {
    let partition = partition_of(topic, index).map_err(|code| (code, None))?;
    let active = call
        .edge()
        .kafka()
        .active_producers(&call.context, partition.group, &topic.name, partition.queue)
        .await;
    let active = active.map_err(|refused| {
        let code = match refused.code {
            Code::TopicNotFound => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            Code::Unauthorized => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            Code::PayloadTooLarge => ErrorCode::POLICY_VIOLATION,
            _ => ErrorCode::NOT_LEADER_OR_FOLLOWER,
        };
        (code, Some(refused.message))
    })?;
    Ok(active.into_iter().map(producer_state).collect())
}

fn producer_state(active: ActiveProducer) -> ProducerState {
    let producer = active.producer.unwrap_or_default();
    ProducerState {
        producer_id: producer.producer.cast_signed(),
        producer_epoch: producer.epoch.cast_signed(),
        last_sequence: active.last_sequence.cast_signed(),
        last_timestamp: active.last_stored_ms.cast_signed(),
        coordinator_epoch: -1,
        current_txn_start_offset: active.transaction_start.map_or(-1, u64::cast_signed),
    }
}

fn state_of(id: &TransactionalId) -> &'static str {
    STATES.iter().find(|(status, _)| *status == id.status()).map_or("Unknown", |(_, name)| name)
}

fn producer_id(id: &TransactionalId) -> i64 {
    id.producer.unwrap_or_default().producer.cast_signed()
}
