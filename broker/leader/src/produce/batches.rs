//! Stores record batches. The leader never opens one.
//!
//! | Condition | Result for the batch |
//! |---|---|
//! | it has no producer id, and its identity is in the deduplication window | its first offset; nothing is stored |
//! | unknown topic or queue | TOPIC_NOT_FOUND or NOT_FOUND, after a read barrier |
//! | a client built it, and the topic is not NORMAL | MESSAGE_PROPERTY_CONFLICT_WITH_TYPE |
//! | a record without a key, in a compacted topic | ILLEGAL_MESSAGE_KEY |
//! | the topic is not writable | FORBIDDEN |
//! | it was packed from a send that has to be stored as single records | PRECONDITION_FAILED |
//! | its producer's previous batch may be missing | see [`predecessors`](super::predecessors) |
//! | a quota, a full disk, too many bytes in flight | as for a [send](super::send) |

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use ledgermq_common::message::{MessageProperties, MessageType};
use ledgermq_common::{QueueOffset, features};
use ledgermq_edge::policy::quotas::{Admission, Amount, Pass, Sending};
use ledgermq_edge::produce::keys::key_missing;
use ledgermq_edge::produce::record_batches::packing;
use ledgermq_edge::request::records::{Appended, BatchRejection, NewBatch, RecordResponse};
use ledgermq_edge::request::{
    CallContext, Code, GroupResponse, NotExecuted, Refused, SendRequest, topic_not_found,
};
use ledgermq_records::Origin;
use ledgermq_state::{
    AppendBatches, BATCH_RECORD_BYTES_MAX, BatchRecord, BatchRefusal, BatchSource, Generation, Proposal,
    Refusal, StoredAt, TopicView,
};

use super::send::quota::latest_start;
use super::{Producers, predecessors};
use crate::kernel::errors::{Ended, no_such_queue, refused};
use crate::kernel::propose::enter_log;
use crate::kernel::records::origin_of;
use crate::kernel::{Kernel, leadership};
use crate::topics::topic_config;

/// A command ends before the batch that would take it beyond this.
const COMMAND_BYTES: usize = 4 * 1024 * 1024;

type Outcome = Result<Appended, BatchRejection>;

/// A batch that is to be proposed.
struct Pending<'a> {
    /// In the request.
    index: usize,
    batch: &'a NewBatch,
    topic: Arc<TopicView>,
    record: BatchRecord,
}

pub(crate) async fn append(
    producers: &Producers,
    context: &CallContext,
    batches: &[NewBatch],
) -> Result<GroupResponse, Ended> {
    let (mut results, mut pending) = prepare_all(producers, batches);
    let may_be_outdated = |result: &Option<Outcome>| matches!(result, Some(Err(BatchRejection::Refused(refused))) if refused.code != Code::PayloadTooLarge);
    if results.iter().any(may_be_outdated) {
        Box::pin(leadership::barrier(&producers.kernel)).await?;
        (results, pending) = prepare_all(producers, batches);
    }
    let mut rest = pending.as_slice();
    let rejection = match admit(producers, context, rest) {
        Admission::Later(turn) => return Ok(GroupResponse::Paced(turn)),
        Admission::Rejected(throttled) => Some(Refused::from(throttled)),
        Admission::Now(_pass) => loop {
            if rest.is_empty() {
                break None;
            }
            match propose_first(producers, context, rest, &mut results).await {
                Ok(count) => rest = &rest[count..],
                Err(Ended::Refused(refused)) => break Some(refused),
                Err(Ended::NotExecuted(reason)) if rest.len() < pending.len() => {
                    return Err(NotExecuted::OutcomeUnknown { detail: reason.to_string() }.into());
                }
                Err(not_executed) => return Err(not_executed),
            }
        },
    };
    let results =
        results.into_iter().filter_map(|result| result.or_else(|| Some(Err(rejection.clone()?.into()))));
    Ok(GroupResponse::Records(RecordResponse::Appended(results.collect())))
}

/// Stores a send as one batch record. Returns `None` if it has to be stored as single records, or rejected as such.
pub(super) async fn send_packed(
    producers: &Producers,
    context: &CallContext,
    topic: &TopicView,
    send: &SendRequest,
) -> Result<Option<GroupResponse>, Ended> {
    if producers.kernel.state.feature_level() < features::RECORD_BATCHES || !packing::is_candidate(send) {
        return Ok(None);
    }
    let (first, identity) = (&send.messages[0], packing::identity(&send.messages));
    let stored = |appended: Appended| Some(GroupResponse::Stored(appended.of_messages(send.messages.len())));
    // The first attempt may have been packed, whatever the topic allows now.
    if let Some(at) = producers.kernel.state.batch_stored_before(topic.id, identity) {
        return Ok(stored(appended(&producers.kernel, topic, at, first.queue.is_some())));
    }
    let is_packed = send.purpose.generation().is_some_and(|generation| {
        takes_packed(&producers.kernel, topic, first.message_type, &first.id, generation)
    });
    let Some(batch) = is_packed.then(|| packing::pack(send, identity, producers.kernel.now())).flatten()
    else {
        return Ok(None);
    };
    match append(producers, context, &[batch]).await? {
        GroupResponse::Records(RecordResponse::Appended(mut results)) => match results.pop() {
            Some(Ok(appended)) => Ok(stored(appended)),
            Some(Err(BatchRejection::Refused(refused))) if refused.code == Code::TooManyRequests => {
                Err(refused.into())
            }
            _ => Ok(None),
        },
        paced => Ok(Some(paced)),
    }
}

fn takes_packed(
    kernel: &Kernel,
    topic: &TopicView,
    message_type: MessageType,
    first_id: &str,
    generation: u32,
) -> bool {
    let is_served = match topic.placement.as_ref().filter(|_| message_type == MessageType::Fifo) {
        Some(placement) => placement.generation.get() == generation && !placement.is_closed,
        None => generation == 0,
    };
    is_served
        && topic.settings.message_type == message_type
        && topic.config.takes_batch_records()
        && !topic.config.is_compacted()
        // An earlier attempt may have been stored as single records.
        && !kernel.state.remembers_id(topic.id, first_id)
}

/// Returns the results that are known without a log entry, and the other batches.
fn prepare_all<'a>(
    producers: &Producers,
    batches: &'a [NewBatch],
) -> (Vec<Option<Outcome>>, Vec<Pending<'a>>) {
    let (mut results, mut pending) = (Vec::with_capacity(batches.len()), Vec::with_capacity(batches.len()));
    for of_topic in batches.chunk_by(|a, b| a.topic == b.topic) {
        let topic = producers.kernel.state.topic(of_topic[0].topic.as_str()).map(Arc::new);
        if let Some(topic) = topic.as_ref().filter(|_| of_topic[0].packed.is_none()) {
            producers.note_partition_write(topic.id);
        }
        for batch in of_topic {
            let Some(topic) = &topic else {
                results.push(Some(Err(topic_not_found(batch.topic.as_str()).into())));
                continue;
            };
            let has_producer = batch.batch.header().producer.id >= 0;
            let before =
                (!has_producer).then(|| producers.kernel.state.batch_stored_before(topic.id, batch.identity));
            let result = match before.flatten() {
                Some(at) => Some(Ok(appended(&producers.kernel, topic, at, tells_address(batch)))),
                None => match record_of(producers, topic, batch) {
                    Ok(record) => {
                        pending.push(Pending {
                            index: results.len(),
                            batch,
                            topic: Arc::clone(topic),
                            record,
                        });
                        None
                    }
                    Err(refused) => Some(Err(refused.into())),
                },
            };
            results.push(result);
        }
    }
    (results, pending)
}

fn record_of(producers: &Producers, topic: &TopicView, batch: &NewBatch) -> Result<BatchRecord, Refused> {
    let name = &topic.name;
    if let Some(packed) = &batch.packed {
        let message_type = if packed.is_fifo { MessageType::Fifo } else { MessageType::Normal };
        if !takes_packed(&producers.kernel, topic, message_type, &packed.first_id, batch.generation) {
            let message = format!("topic {name} takes this send only as single messages");
            return Err(Refused::new(Code::PreconditionFailed, message));
        }
        topic_config::check_send(topic, batch.queue.filter(|_| !packed.is_fifo))?;
    } else if topic.settings.message_type != MessageType::Normal {
        let taken = topic.settings.message_type.name();
        let message =
            format!("topic {name} takes {taken} messages; record batches need a topic of type NORMAL");
        return Err(Refused::new(Code::MessagePropertyConflictWithType, message));
    } else {
        topic_config::check_send(topic, None).and_then(|()| topic_config::check_send(topic, batch.queue))?;
    }
    if batch.has_null_key && topic.config.is_compacted() {
        return Err(key_missing(name));
    }
    let queue = batch.queue.unwrap_or_else(|| producers.next_queue(topic));
    if queue.get() >= topic.settings.queues {
        return Err(no_such_queue(topic, queue));
    }
    let user = batch.packed.as_ref().map(|packed| packed.hidden.clone()).unwrap_or_default();
    let shared =
        MessageProperties { born_host: batch.born_host.clone(), user, ..MessageProperties::default() };
    let record = BatchRecord {
        topic: topic.id,
        queue,
        origin: batch.packed.as_ref().map_or(Origin::Records, |of| Origin::Messages { is_fifo: of.is_fifo }),
        source: BatchSource::Sent { identity: batch.identity },
        tag_code: BatchRecord::code_of(&batch.tags),
        shared: BatchRecord::encode_shared(&shared),
        hashes: batch.hashes.clone(),
        batch: batch.batch.clone(),
    };
    match record.bytes() {
        ..=BATCH_RECORD_BYTES_MAX => Ok(record),
        bytes => {
            let message = format!(
                "the batch and the hashes of its keys take {bytes} bytes in the log; the limit is \
                 {BATCH_RECORD_BYTES_MAX}; send smaller batches"
            );
            Err(Refused::new(Code::PayloadTooLarge, message))
        }
    }
}

fn admit(producers: &Producers, context: &CallContext, pending: &[Pending<'_>]) -> Admission {
    let user = context.asker.as_ref().map(|principal| &*principal.user);
    if context.internal
        || !producers.kernel.quotas.limits_send(user, pending.iter().map(|of| of.topic.name.as_str()))
    {
        return Admission::Now(Pass::default());
    }
    let (mut topics, mut size) = (std::collections::BTreeMap::<&str, Amount>::new(), Amount::default());
    let mut identity = DefaultHasher::new();
    for Pending { batch, topic, record, .. } in pending {
        (producers.kernel.id.get(), topic.id.get(), batch.identity).hash(&mut identity);
        let amount = Amount { messages: record.count().into(), bytes: batch.value_bytes };
        *topics.entry(&topic.name).or_default() += amount;
        size += amount;
    }
    let (topics, identity, latest) = (Vec::from_iter(topics), identity.finish(), latest_start(context));
    let admission = producers.kernel.quotas.admit(&Sending {
        user,
        topics: &topics,
        size,
        identity,
        is_joined: false,
        latest,
    });
    if !matches!(admission, Admission::Now(_)) {
        pending
            .iter()
            .filter(|of| of.batch.queue.is_none())
            .for_each(|of| producers.undo_next_queue(of.topic.id));
    }
    admission
}

/// Decides about as many of the batches as fit into one command, and returns their number.
async fn propose_first(
    producers: &Producers,
    context: &CallContext,
    pending: &[Pending<'_>],
    results: &mut [Option<Outcome>],
) -> Result<usize, Ended> {
    let mut bytes = 0;
    let fitting = pending.iter().take_while(|of| {
        bytes += AppendBatches::bytes_of(&of.record);
        bytes <= COMMAND_BYTES
    });
    let taken = &pending[..fitting.count().max(1)];
    let screened = Vec::from_iter(taken.iter().map(|of| (of.batch, &of.record)));
    let mut rejections = predecessors::screen(&producers.kernel, &screened).await?;
    let mut pending = Vec::with_capacity(taken.len());
    for (position, of) in taken.iter().enumerate() {
        match rejections.remove(&position) {
            Some(rejection) => results[of.index] = Some(Err(rejection)),
            None => pending.push(of),
        }
    }
    if pending.is_empty() {
        return Ok(taken.len());
    }
    let batches = pending.iter().map(|of| (Generation(of.batch.generation), of.record.clone()));
    let command = AppendBatches { batches: batches.collect() };
    let _room = enter_log(&producers.kernel, command.bytes(), context).await?;
    let answers =
        producers.kernel.propose(Proposal::AppendBatches(command.encode(producers.kernel.now()))).await??;
    for (Pending { index, batch, topic, record }, answer) in pending.into_iter().zip(answers) {
        if answer.is_ok_and(|at| !at.repeated) {
            let (messages, bytes) = (record.count() as usize, batch.value_bytes as usize);
            producers.history.count_stored_batch(topic.id, messages, bytes);
            producers.kernel.metrics.batch_in(&topic.name, messages as u64, batch.value_bytes);
        }
        let result = answer.map(|at| appended(&producers.kernel, topic, at, tells_address(batch)));
        results[*index] = Some(result.map_err(|refusal| rejection(refusal, topic, record)));
    }
    Ok(taken.len())
}

fn tells_address(batch: &NewBatch) -> bool {
    batch.packed.is_some() && batch.queue.is_some()
}

fn appended(kernel: &Kernel, topic: &TopicView, at: StoredAt, with_address: bool) -> Appended {
    let StoredAt { queue, offset, stored_at, repeated } = at;
    let with_address = with_address && topic.settings.message_type == MessageType::Normal;
    let entry = with_address.then(|| kernel.state.locate(topic.id, queue, offset)).flatten();
    let queue_start =
        QueueOffset(kernel.state.queue_bounds(topic.id, queue).map_or(0, |bounds| bounds.start));
    Appended {
        queue,
        offset,
        queue_start,
        stored_at,
        is_repeat: repeated,
        physical: entry.and_then(|entry| origin_of(kernel, entry).ok()),
    }
}

fn rejection(refusal: BatchRefusal, topic: &TopicView, record: &BatchRecord) -> BatchRejection {
    match refusal {
        BatchRefusal::Refused(Refusal::QueueUnknown) => no_such_queue(topic, record.queue).into(),
        BatchRefusal::Refused(refusal) => refused(refusal, &topic.name).into(),
        BatchRefusal::Sequence(refusal) => predecessors::rejection_of(refusal),
    }
}
