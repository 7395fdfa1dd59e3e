//! Producer ids and the transactions of record batches, on the leaders of the coordinator and the participants.
//!
//! Apply makes every decision. [`wire`] converts requests and results, and [`sweep`] ends the transactions that
//! their producers have abandoned.

pub(crate) mod sweep;
mod wire;

use ledgermq_common::{QueueId, features};
use ledgermq_edge::kafka::producers::{ListProducers, ProducerReply, ProducerRequest};
use ledgermq_edge::request::{Code, GroupResponse, Refused, topic_not_found};
use ledgermq_proto::forward as pb;
use ledgermq_state::command::{
    DecideAndFinish, DecideTransaction, ExtendTransaction, Marker, TransactionSerial,
};
use ledgermq_state::{CoordinatorOutcome, ParticipantOutcome, ProducerRejection, Typed};

use crate::kernel::Kernel;
use crate::kernel::errors::Ended;

const LOG_TARGET: &str = log_target!("kafka::producers");

const IDS_PER_PAGE: usize = 1_000;
/// The producers of one queue that a response lists.
const LISTED_PRODUCERS_MAX: usize = 50_000;

pub(crate) async fn execute(kernel: &Kernel, request: &ProducerRequest) -> Result<GroupResponse, Ended> {
    let reply = |reply| Ok(GroupResponse::Producer(reply));
    let command = match request {
        ProducerRequest::Init(init) => Typed::InitProducer(wire::read_init(init)?),
        ProducerRequest::Extend(extend) => extension(kernel, wire::read_extend(extend)?),
        ProducerRequest::AddOffsets(add) => Typed::AddTransactionOffsets(wire::read_add_offsets(add)?),
        ProducerRequest::Decide(decide) => decision(kernel, wire::read_decide(decide)?, false),
        ProducerRequest::EndEpoch(decide) => decision(kernel, wire::read_decide(decide)?, true),
        ProducerRequest::Complete(serial) => {
            Typed::CompleteTransaction(TransactionSerial { serial: *serial })
        }
        ProducerRequest::FindSerial(name) => {
            return reply(ProducerReply::Serial(kernel.state.transaction_serial(name).unwrap_or(0)));
        }
        ProducerRequest::IsLive(serial) => {
            return reply(ProducerReply::IsLive(kernel.state.is_transaction_live(*serial)));
        }
        ProducerRequest::Describe(name) => {
            let ids = kernel.state.transactional_id(name).map(wire::write_id).into_iter().collect();
            return reply(ProducerReply::TransactionalIds(pb::TransactionalIds { ids, has_more: false }));
        }
        ProducerRequest::ListAfter(after) => {
            let page = kernel.state.transactional_ids(after, IDS_PER_PAGE);
            let (has_more, ids) =
                (page.len() == IDS_PER_PAGE, page.into_iter().map(wire::write_id).collect());
            return reply(ProducerReply::TransactionalIds(pb::TransactionalIds { ids, has_more }));
        }
        ProducerRequest::ListProducers(list) => return reply(list_producers(kernel, list)?),
        ProducerRequest::Open(open) => {
            let begin = wire::read_open(open)?;
            // Each further partition of a transaction repeats this step, and the home has usually taken it.
            if !kernel.state.has_begun_transaction(&begin) {
                participate(kernel, Typed::BeginTransaction(begin)).await?;
            }
            return Ok(GroupResponse::Done);
        }
        ProducerRequest::WriteMarkers(markers) => {
            participate(kernel, Typed::WriteMarkers(wire::read_markers(markers)?)).await?;
            return Ok(GroupResponse::Done);
        }
    };
    let outcome = coordinate(kernel, command).await?;
    if outcome == CoordinatorOutcome::Rejected(ProducerRejection::Full) {
        tracing::warn!(
            target: LOG_TARGET, group = %kernel.name,
            "open transactions have reached their limit of memory; producers wait"
        );
    }
    Ok(wire::write_outcome(outcome).map_or(GroupResponse::Done, GroupResponse::Producer))
}

/// Whether the response is read from the state and must be current.
pub(crate) fn is_read_only(request: &ProducerRequest) -> bool {
    use ProducerRequest::{Describe, IsLive, ListAfter, ListProducers};
    matches!(request, IsLive(_) | Describe(_) | ListAfter(_) | ListProducers(_))
}

pub(crate) fn name_of(request: &ProducerRequest) -> &'static str {
    match request {
        ProducerRequest::Init(_) => "init_producer",
        ProducerRequest::Extend(_) => "extend_transaction",
        ProducerRequest::AddOffsets(_) => "add_transaction_offsets",
        ProducerRequest::Decide(_) | ProducerRequest::EndEpoch(_) => "decide_transaction",
        ProducerRequest::Complete(_) => "complete_transaction",
        ProducerRequest::Open(_) => "open_transaction",
        ProducerRequest::WriteMarkers(_) => "write_markers",
        ProducerRequest::FindSerial(_)
        | ProducerRequest::IsLive(_)
        | ProducerRequest::Describe(_)
        | ProducerRequest::ListAfter(_)
        | ProducerRequest::ListProducers(_) => "describe_producers",
    }
}

fn merges_steps(kernel: &Kernel) -> bool {
    kernel.state.feature_level() >= features::MERGED_TRANSACTION_STEPS
}

fn extension(kernel: &Kernel, extend: ExtendTransaction) -> Typed<CoordinatorOutcome> {
    if merges_steps(kernel) && extend.participants.contains(kernel.name.as_str()) {
        Typed::ExtendAndBegin(extend)
    } else {
        Typed::ExtendTransaction(extend)
    }
}

fn decision(kernel: &Kernel, decide: DecideTransaction, ends_epoch: bool) -> Typed<CoordinatorOutcome> {
    if merges_steps(kernel) {
        Typed::DecideAndFinish(DecideAndFinish { decide, ends_epoch, home: kernel.name.to_string() })
    } else if ends_epoch {
        Typed::EndEpoch(decide)
    } else {
        Typed::DecideTransaction(decide)
    }
}

async fn coordinate(
    kernel: &Kernel,
    command: Typed<CoordinatorOutcome>,
) -> Result<CoordinatorOutcome, Ended> {
    Ok(kernel.propose(command.encode(kernel.now())).await??)
}

/// Applies a step of a transaction, after aborting an orphaned one of the same producer.
async fn participate(kernel: &Kernel, step: Typed<ParticipantOutcome>) -> Result<(), Ended> {
    while let ParticipantOutcome::Orphan(abort) = propose_step(kernel, &step).await? {
        abort_orphan(kernel, abort).await?;
    }
    Ok(())
}

async fn abort_orphan(kernel: &Kernel, abort: Marker) -> Result<(), Ended> {
    propose_step(kernel, &Typed::WriteMarkers(abort)).await?;
    tracing::warn!(
        target: LOG_TARGET,
        group = %kernel.name,
        producer = abort.producer.producer,
        "aborted an open transaction that the coordinator does not know, as happens after a restore from a backup"
    );
    Ok(())
}

async fn propose_step(
    kernel: &Kernel,
    step: &Typed<ParticipantOutcome>,
) -> Result<ParticipantOutcome, Ended> {
    Ok(kernel.propose(step.encode(kernel.now())).await??)
}

fn list_producers(kernel: &Kernel, list: &ListProducers) -> Result<ProducerReply, Refused> {
    let topic = kernel.state.topic(&list.topic).ok_or_else(|| topic_not_found(&list.topic))?;
    let active = kernel.state.active_producers(topic.id, QueueId(list.queue), LISTED_PRODUCERS_MAX + 1);
    if active.len() > LISTED_PRODUCERS_MAX {
        let why = format!("the queue has more than the {LISTED_PRODUCERS_MAX} producers that can be listed");
        return Err(Refused::new(Code::PayloadTooLarge, why));
    }
    let producers = active.into_iter().map(wire::write_active).collect();
    Ok(ProducerReply::Producers(pb::ActiveProducers { producers }))
}
