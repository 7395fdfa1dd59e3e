//! Converts between the requests of the edge and the commands and views of the state.

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_common::clock::UnixMillis;
use ledgermq_edge::kafka::producers::{
    ProducerReply, TRANSACTION_TIMEOUT_MS_MAX, TRANSACTIONAL_ID_BYTES_MAX,
};
use ledgermq_edge::request::{Code, Refused};
use ledgermq_proto::forward as pb;
use ledgermq_proto::forward::transactional_id::Status;
use ledgermq_state::command::{
    AddTransactionOffsets, BeginTransaction, DecideTransaction, ExtendTransaction, InitProducer, Marker,
    ProducerEpoch,
};
use ledgermq_state::{
    ActiveProducer, CoordinatorOutcome, DecidedTransaction, ProducerRejection, TransactionStatus,
    TransactionalIdView,
};

use crate::kafka::partition_groups::convert::{read_offsets, write_refusal};

/// The limit on every name of a command.
const NAME_BYTES_MAX: usize = TRANSACTIONAL_ID_BYTES_MAX;

pub(super) fn read_init(init: &pb::InitProducer) -> Result<InitProducer, Refused> {
    let timeout_ms = init.timeout_ms;
    if !init.transactional_id.is_empty() && !(1..=TRANSACTION_TIMEOUT_MS_MAX).contains(&timeout_ms) {
        return Err(bad(format!(
            "timeout_ms is {timeout_ms}; it must be within 1..={TRANSACTION_TIMEOUT_MS_MAX}"
        )));
    }
    Ok(InitProducer {
        transactional_id: name("transactional id", &init.transactional_id)?,
        timeout_ms,
        current: init.current.map(|current| read_producer(Some(current))).transpose()?,
        nonce: init.nonce,
    })
}

pub(super) fn read_extend(extend: &pb::ExtendTransaction) -> Result<ExtendTransaction, Refused> {
    let mut partitions: BTreeMap<String, BTreeSet<u32>> = BTreeMap::new();
    for of in &extend.topics {
        partitions.entry(name("topic", &of.topic)?).or_default().extend(&of.partitions);
    }
    let participants = extend.participants.iter().map(|group| name("broker group", group));
    Ok(ExtendTransaction {
        transactional_id: name("transactional id", &extend.transactional_id)?,
        producer: read_producer(extend.producer)?,
        partitions,
        participants: participants.collect::<Result<_, _>>()?,
    })
}

pub(super) fn read_add_offsets(add: &pb::AddTransactionOffsets) -> Result<AddTransactionOffsets, Refused> {
    Ok(AddTransactionOffsets {
        transactional_id: name("transactional id", &add.transactional_id)?,
        producer: read_producer(add.producer)?,
        serial: add.serial,
        group: name("group id", &add.group)?,
        generation: u32::try_from(add.generation).ok(),
        member_id: name("member id", &add.member_id)?,
        instance_id: add.instance_id.as_deref().map(|id| name("instance id", id)).transpose()?,
        offsets: read_offsets(&add.offsets)?,
    })
}

pub(super) fn read_decide(decide: &pb::DecideTransaction) -> Result<DecideTransaction, Refused> {
    Ok(DecideTransaction {
        transactional_id: name("transactional id", &decide.transactional_id)?,
        producer: read_producer(decide.producer)?,
        serial: decide.serial,
        is_commit: decide.is_commit,
    })
}

pub(super) fn read_open(open: &pb::OpenTransaction) -> Result<BeginTransaction, Refused> {
    let pb::OpenTransaction { producer, serial, incarnation, timeout_ms } = *open;
    Ok(BeginTransaction { producer: read_producer(producer)?, serial, incarnation, timeout_ms })
}

pub(super) fn read_markers(markers: &pb::WriteMarkers) -> Result<Marker, Refused> {
    let pb::WriteMarkers { producer, serial, is_commit } = *markers;
    Ok(Marker { producer: read_producer(producer)?, serial, is_commit })
}

pub(super) fn write_markers(marker: Marker) -> pb::WriteMarkers {
    let Marker { producer, serial, is_commit } = marker;
    pb::WriteMarkers { producer: write_producer(producer), serial, is_commit }
}

/// Returns `None` for a success that says nothing more.
pub(super) fn write_outcome(outcome: CoordinatorOutcome) -> Option<ProducerReply> {
    Some(match outcome {
        CoordinatorOutcome::Done => return None,
        CoordinatorOutcome::Initialized { producer, previous } => {
            let (producer, previous) = (write_producer(producer), previous.map(write_decided));
            ProducerReply::Initialized(pb::InitializedProducer { producer, previous })
        }
        CoordinatorOutcome::Extended(BeginTransaction { producer, serial, incarnation, timeout_ms }) => {
            let producer = write_producer(producer);
            ProducerReply::Extended(pb::OpenTransaction { producer, serial, incarnation, timeout_ms })
        }
        CoordinatorOutcome::Decided(decided) => ProducerReply::Decided(write_decided(decided)),
        CoordinatorOutcome::Rejected(rejection) => write_rejection(rejection),
    })
}

fn write_rejection(rejection: ProducerRejection) -> ProducerReply {
    let rejection = match rejection {
        ProducerRejection::Group(refusal) => {
            return ProducerReply::GroupRefusal(write_refusal(refusal).into());
        }
        ProducerRejection::UnknownProducer => pb::ProducerRejection::UnknownProducer,
        ProducerRejection::Fenced => pb::ProducerRejection::Fenced,
        ProducerRejection::InvalidState => pb::ProducerRejection::InvalidState,
        ProducerRejection::Superseded => pb::ProducerRejection::Superseded,
        ProducerRejection::Full => pb::ProducerRejection::Full,
        ProducerRejection::TooLarge => pb::ProducerRejection::TooLarge,
    };
    ProducerReply::Rejection(rejection.into())
}

fn write_decided(decided: DecidedTransaction) -> pb::DecidedTransaction {
    pb::DecidedTransaction {
        markers: Some(write_markers(decided.marker)),
        participants: decided.participants,
    }
}

pub(super) fn write_id(id: TransactionalIdView) -> pb::TransactionalId {
    let status = match id.status {
        TransactionStatus::Empty => Status::Empty,
        TransactionStatus::Open => Status::Open,
        TransactionStatus::Decided { is_commit: true } => Status::Committing,
        TransactionStatus::Decided { is_commit: false } => Status::Aborting,
        TransactionStatus::Complete { is_commit: true } => Status::Committed,
        TransactionStatus::Complete { is_commit: false } => Status::Aborted,
    };
    let topics = id.partitions.into_iter().map(|(topic, partitions)| pb::TransactionPartitions {
        topic,
        partitions: partitions.into_iter().collect(),
    });
    pb::TransactionalId {
        name: id.name,
        producer: write_producer(id.producer),
        timeout_ms: id.timeout_ms,
        status: status.into(),
        started_ms: id.started_at.map(UnixMillis::get),
        topics: topics.collect(),
    }
}

pub(super) fn write_active(active: ActiveProducer) -> pb::ActiveProducer {
    pb::ActiveProducer {
        producer: write_producer(active.producer),
        last_sequence: active.last_sequence,
        last_stored_ms: active.last_stored_at.get(),
        transaction_start: active.transaction_start,
    }
}

fn read_producer(producer: Option<pb::ProducerEpoch>) -> Result<ProducerEpoch, Refused> {
    let pb::ProducerEpoch { producer, epoch } =
        producer.ok_or_else(|| bad("producer is missing".to_owned()))?;
    let epoch =
        u16::try_from(epoch).map_err(|_| bad(format!("epoch is {epoch}; the limit is {}", u16::MAX)))?;
    Ok(ProducerEpoch { producer, epoch })
}

fn write_producer(of: ProducerEpoch) -> Option<pb::ProducerEpoch> {
    Some(pb::ProducerEpoch { producer: of.producer, epoch: of.epoch.into() })
}

fn name(field: &str, text: &str) -> Result<String, Refused> {
    if text.len() > NAME_BYTES_MAX {
        return Err(bad(format!("the {field} has {} bytes; the limit is {NAME_BYTES_MAX}", text.len())));
    }
    Ok(text.to_owned())
}

fn bad(message: String) -> Refused {
    Refused::new(Code::BadRequest, message)
}
