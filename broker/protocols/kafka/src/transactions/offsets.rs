//! TxnOffsetCommit: consumer offsets that take effect when their transaction commits.

use std::collections::BTreeSet;
use std::sync::Arc;

use ledgermq_edge::kafka::partition_groups::OFFSET_METADATA_BYTES_MAX;
use ledgermq_edge::kafka::producers::{AddTransactionOffsets, ProducerError, ProducerRejection};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::CallContext;
use ledgermq_kafka::{
    ErrorCode, TxnOffsetCommitRequest, TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
};
use ledgermq_proto::admin::PartitionOffset;

use super::version_2::without_fenced;
use super::{
    OWN_EPOCH_SINCE_VERSION, TIMEOUT, check_group, check_id, error_of, extend, find_topic, partition_of,
    producer_of, serial_of,
};
use crate::partitions::{fill_name, is_unknown_id};
use crate::{Call, histories};

pub(crate) async fn txn_offset_commit(
    call: &Call,
    mut request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let context = call.context_within(TIMEOUT);
    let allowed =
        check_id(call, &request.transactional_id).and_then(|()| check_group(call, &request.group_id));
    let (mut topics, mut offsets) = (Vec::new(), Vec::new());
    for mut topic in std::mem::take(&mut request.topics) {
        let named = match allowed {
            Ok(()) => fill_name(call, &mut topic.name, topic.topic_id).await,
            denied => denied,
        };
        let found = match named {
            Ok(()) if is_unknown_id(&topic.name, topic.topic_id) => Err(ErrorCode::UNKNOWN_TOPIC_ID),
            Ok(()) => find_topic(call, &context, &topic.name, Intent::Subscribe(&topic.name)).await,
            Err(code) => Err(code),
        };
        let mut partitions = Vec::new();
        for of in topic.partitions {
            let accepted = async {
                let found = found.as_ref().map_err(|code| *code)?;
                let partition = partition_of(found, of.partition_index)?.index;
                let metadata = of.committed_metadata.unwrap_or_default();
                if metadata.len() > OFFSET_METADATA_BYTES_MAX {
                    return Err(ErrorCode::OFFSET_METADATA_TOO_LARGE);
                }
                let position = (of.committed_offset, of.committed_leader_epoch);
                let layout = Arc::clone(found).into();
                let offset = histories::offset_to_commit(call, &layout, of.partition_index, position).await?;
                offsets.push(PartitionOffset { topic: found.number, partition, offset, metadata });
                Ok(())
            };
            let error_code = accepted.await.err().unwrap_or_default();
            partitions
                .push(TxnOffsetCommitResponsePartition { partition_index: of.partition_index, error_code });
        }
        topics.push(TxnOffsetCommitResponseTopic { name: topic.name, topic_id: topic.topic_id, partitions });
    }
    if !offsets.is_empty()
        && let Err(code) = add(call, &context, request, offsets).await
    {
        let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        partitions.filter(|of| of.error_code == ErrorCode::NONE).for_each(|of| of.error_code = code);
    }
    TxnOffsetCommitResponse { throttle_time_ms: 0, topics }
}

async fn add(
    call: &Call,
    context: &CallContext,
    request: TxnOffsetCommitRequest,
    offsets: Vec<PartitionOffset>,
) -> Result<(), ErrorCode> {
    let producer = producer_of(request.producer_id, request.producer_epoch)?;
    let mut add = AddTransactionOffsets {
        serial: 0,
        transactional_id: request.transactional_id,
        producer: Some(producer),
        group: request.group_id,
        generation: request.generation_id_or_member_epoch,
        member_id: request.member_id,
        instance_id: request.group_instance_id,
        offsets,
    };
    let kafka = call.edge().kafka();
    if call.version >= OWN_EPOCH_SINCE_VERSION {
        // A batch has usually begun the transaction of this epoch, which saves a commit.
        if let Some(serial) = call.connection.last_transaction.serial_of(producer) {
            match kafka
                .add_transaction_offsets(context, AddTransactionOffsets { serial, ..add.clone() })
                .await
            {
                Err(ProducerError::Rejected(
                    ProducerRejection::InvalidState | ProducerRejection::Superseded,
                )) => {}
                added => return added.map_err(|error| error_of(call, error, false)),
            }
        }
        let begun = extend(call, context, &add.transactional_id, Ok(producer), Vec::new(), BTreeSet::new());
        begun.await.map_err(without_fenced)?;
    }
    add.serial = serial_of(call, context, &add.transactional_id, producer).await?;
    kafka.add_transaction_offsets(context, add).await.map_err(|error| error_of(call, error, false))
}
