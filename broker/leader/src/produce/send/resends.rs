//! Sends of a message that a purge or retention has deleted while the deduplication window still has it (ADR 0006).
//!
//! Apply would answer such a send as a duplicate, and nobody would get it. So the leader stores it as another *copy*:
//! a hidden property has the number of the copy, which makes it another message for the window. The number follows
//! from the replicated state, so a retry finds the same copy at every leader.
//!
//! | The window has | The send is |
//! |---|---|
//! | a copy that is retained, pending, recalled or rolled back, or was consumed or skipped before its deletion | a duplicate of that copy |
//! | only deleted copies | stored with the lowest number that the window does not have |
//! | [`COPIES_MAX`] deleted copies | rejected |
//! | the deleted batch record of the send | stored as single records, which the window does not have |
//!
//! The recorded [`Deletion`] says whether every consumer group had consumed a message. There is none below feature level
//! 5, and it does not cover partition groups, MQTT sessions, groups without a position here, or dead letters. A deleted
//! message then counts as consumed only if it has outlived its retention and no consumer group has missed a message of
//! its topic. A message that is deleted after this check was retained while its send was in flight, and the send
//! is a duplicate.

use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::MESSAGE_ID_WINDOW_MS;
use ledgermq_common::message::{Message, MessageType};
use ledgermq_common::names::excerpt;
use ledgermq_common::remoting_fields::{NONCE, set_system_property, system_property};
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset, TopicName};
use ledgermq_edge::produce::record_batches::packing;
use ledgermq_edge::request::records::{NewBatch, RecordResponse};
use ledgermq_edge::request::{Code, GroupResponse, Refused, Stored, StoredAs};
use ledgermq_state::{Deletion, FormerPlace, StoredMessage, TimerState, TopicId};

use super::record_of;
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;
use crate::kernel::records::record_at;
use crate::messages::ends::has_outlived_retention;
use crate::messages::message_query::{is_retained_in_bucket, place_of, with_id};
use crate::produce::Producers;

/// Of one message in the window. Looking for a copy costs a hash of the message.
const COPIES_MAX: usize = 32;

/// Repeats a check that has found a deleted message with access to the bucket, which alone knows where an evicted
/// delayed message is. Without the bucket, the send is stored again.
pub(super) async fn confirmed<T>(
    kernel: &Kernel,
    check: impl Fn() -> Result<Option<T>, Refused>,
) -> Result<Option<T>, Refused> {
    if check()?.is_none() {
        return Ok(None);
    }
    Box::pin(kernel.read_briefly(&check)).await.unwrap_or_else(|_| check())
}

/// The messages as the copies that they are to be. Returns `None` if all are originals.
pub(super) fn as_copies(
    producers: &Producers,
    messages: &[Message],
    id_of: impl Fn(&TopicName) -> Option<TopicId>,
) -> Result<Option<Arc<Vec<Message>>>, Refused> {
    let mut copies = None;
    for (index, message) in messages.iter().enumerate() {
        let Some(topic) = id_of(&message.topic) else { continue };
        let number = number_of_copy(producers, topic, message)?;
        if number > 0 {
            copies.get_or_insert_with(|| messages.to_vec())[index] = copy(message, number);
        }
    }
    Ok(copies.map(Arc::new))
}

/// The same for an atomic batch. If a part of it is stored again, so is the part that was consumed and then deleted.
pub(super) fn as_copy_of_batch(
    producers: &Producers,
    messages: &[Message],
    id_of: impl Fn(&TopicName) -> Option<TopicId>,
) -> Result<Option<Vec<Message>>, Refused> {
    let number_of = |message: &Message| {
        id_of(&message.topic).map_or(Ok(0), |topic| number_of_copy(producers, topic, message))
    };
    let numbers = messages.iter().map(number_of).collect::<Result<Vec<_>, _>>()?;
    let Some(&newest) = numbers.iter().max().filter(|newest| **newest > 0) else { return Ok(None) };
    let copies = messages.iter().zip(numbers).map(|(message, number)| {
        let own = copy(message, number);
        let has_left = id_of(&own.topic).is_some_and(|topic| has_left_queue(&producers.kernel, topic, &own));
        if has_left { copy(message, newest) } else { own }
    });
    Ok(Some(copies.collect()))
}

fn has_left_queue(kernel: &Kernel, topic: TopicId, message: &Message) -> bool {
    let record = record_of(message, QueueId(0), UnixMillis(0));
    let mut first =
        kernel.state.stored_before(topic, [(record.id, record.fingerprint())]).into_iter().flatten();
    first.any(|first| kernel.state.is_deleted(topic, first.queue, first.offset))
}

fn number_of_copy(producers: &Producers, topic: TopicId, message: &Message) -> Result<usize, Refused> {
    let is_half = message.message_type == MessageType::Transaction;
    let mut unexamined = producers.kernel.state.count_with_id(topic, &message.id, is_half, COPIES_MAX);
    if unexamined == 0 {
        return Ok(0);
    }
    // Such a message has a reused id, and its retries end long before its original leaves the window.
    let has_nonce = system_property(&message.properties.user, NONCE).is_some();
    let mut free = None;
    for number in 0..COPIES_MAX {
        match is_deleted(producers, topic, &copy(message, number))? {
            Some(false) => return Ok(number),
            Some(true) => unexamined = unexamined.saturating_sub(1),
            // Later copies outlive the earlier ones in the window.
            None => free = free.or(Some(number)),
        }
        if free.is_some() && (unexamined == 0 || has_nonce) {
            break;
        }
    }
    // At feature level 0, the window compares only ids and so has every copy.
    free.ok_or_else(|| {
        let why = format!(
            "a message with the id \"{}\" was purged or has expired, and topic {} cannot store that id again yet: the \
             limit is {COPIES_MAX} copies in {} minutes, and one at feature level 0; give it another id, or send it later",
            excerpt(&message.id),
            message.topic,
            MESSAGE_ID_WINDOW_MS / 60_000
        );
        Refused::new(Code::PreconditionFailed, why)
    })
}

/// Stored, so the form of the property never changes. Every release hides it from consumers.
fn copy(original: &Message, number: usize) -> Message {
    let mut copy = original.clone();
    if number > 0 {
        let nonce = system_property(&original.properties.user, NONCE).unwrap_or_default();
        set_system_property(&mut copy.properties.user, NONCE, format!("{nonce}#{number}"));
    }
    copy
}

/// `None` if the window does not have the message.
fn is_deleted(producers: &Producers, topic: TopicId, message: &Message) -> Result<Option<bool>, Refused> {
    let (state, record) = (&producers.kernel.state, record_of(message, QueueId(0), UnixMillis(0)));
    let fingerprint = record.fingerprint();
    if message.message_type == MessageType::Transaction {
        let commit = state.commit_of_half(topic, record.id, fingerprint);
        return Ok(commit.map(|commit| {
            commit.is_some_and(|at| is_gone(producers, topic, (at.queue, at.offset), 1, at.stored_at))
        }));
    }
    let first = state.stored_before(topic, [(record.id, fingerprint)]).and_then(|mut first| first.pop());
    let Some(first) = first else { return Ok(None) };
    Ok(Some(match state.scheduled_before(topic, &record) {
        Some(timer) => {
            is_timer_deleted(producers, topic, timer, first.stored_at)?
                && !is_queued(&producers.kernel, topic, message)?
                && !is_retained_in_bucket(&producers.kernel, timer)
        }
        None => is_gone(producers, topic, (first.queue, first.offset), 1, first.stored_at),
    }))
}

/// Whether one of `count` messages from this place on was deleted before it was consumed.
fn is_gone(
    producers: &Producers,
    topic: TopicId,
    (queue, offset): (QueueId, QueueOffset),
    count: u64,
    visible_at: UnixMillis,
) -> bool {
    if !producers.kernel.state.is_deleted(topic, queue, offset) {
        return false;
    }
    let mut deletions = producers.kernel.state.deletions(topic, queue, offset.get()..offset.get() + count);
    if deletions.first().is_some_and(|first| first.from > offset.get()) {
        deletions.clear();
    }
    !was_consumed(producers, topic, &deletions, visible_at)
}

/// `deletions` are those that may include the message.
fn was_consumed(
    producers: &Producers,
    topic: TopicId,
    deletions: &[Deletion],
    visible_at: UnixMillis,
) -> bool {
    let has_run_out = || has_outlived_retention(&producers.kernel, topic, visible_at);
    if deletions.is_empty() {
        return has_run_out() && !producers.kernel.state.has_expired_unread(topic);
    }
    deletions.iter().all(|deletion| deletion.is_consumed)
        && (has_run_out() || !has_unrecorded_reader(producers, topic, visible_at))
}

/// Whether someone may have missed a message of this time, although every group with a position had consumed it.
fn has_unrecorded_reader(producers: &Producers, topic: TopicId, visible_at: UnixMillis) -> bool {
    // A consumer group may have a position only in another broker group.
    let stamp = producers.kernel.state.topic_by_id(topic).and_then(|topic| topic.stamp);
    stamp.is_none_or(|stamp| stamp.groups.len() > 1)
        || producers.external_readers.reads(topic)
        || producers.kernel.state.may_have_missed(
            topic,
            producers.consumers.subscriptions().groups_of(topic),
            visible_at,
        )
}

/// Whether a delayed message has fired and was then deleted. The window does not have its queue offset. If it cannot
/// be found where messages of its age were deleted, it counts as deleted: a duplicate is better than a loss.
fn is_timer_deleted(
    producers: &Producers,
    topic: TopicId,
    timer: PhysicalOffset,
    stored_at: UnixMillis,
) -> Result<bool, Refused> {
    let state = &producers.kernel.state;
    let may_have_deleted = |queue: QueueId, since: UnixMillis| {
        let start = state.queue_bounds(topic, queue).map_or(0, |bounds| bounds.start);
        let offset = state.place_of_expired(topic, queue, timer).map(|(offset, _)| offset);
        start > 0
            && state.offset_at(topic, queue, since).is_none_or(|first| first.get() <= start)
            && !was_consumed(
                producers,
                topic,
                &state.deletions_of(topic, queue, FormerPlace { offset, since }),
                since,
            )
    };
    // The record of a pending timer is never released.
    let record = record_at(&producers.kernel, state.timer_place(timer))?;
    let first = record.and_then(|record| StoredMessage::decode(&record).ok());
    let Some((queue, due)) = first.and_then(|first| Some((first.queue, first.properties.deliver_at_ms?)))
    else {
        let queues = state.topic_by_id(topic).map_or(0, |topic| topic.settings.queues);
        return Ok(!state.is_recalled(None, timer)
            && (0..queues).any(|queue| may_have_deleted(QueueId(queue), stored_at)));
    };
    let due = UnixMillis(due);
    Ok(state.timer(due, timer) == TimerState::Over
        && may_have_deleted(queue, due)
        && state.place_of_record(topic, queue, timer, Some(due)).is_none())
}

/// Finds a delayed message that is no longer at the place of its timer, because it was carried or has moved.
fn is_queued(kernel: &Kernel, topic: TopicId, message: &Message) -> Result<bool, Refused> {
    let nonce = system_property(&message.properties.user, NONCE);
    for found in with_id(kernel, topic, &message.id, 2 * COPIES_MAX) {
        let (record, stored) = found?;
        let is_it = stored.body == message.body
            && stored.properties.deliver_at_ms == message.properties.deliver_at_ms
            && system_property(&stored.properties.user, NONCE) == nonce;
        if is_it && place_of(kernel, record, &stored).is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the response to a packed send names a batch record of which a message was deleted unconsumed.
pub(super) async fn repeats_deleted_batch(
    producers: &Producers,
    topic: TopicId,
    messages: &[Message],
    response: &GroupResponse,
) -> Result<bool, Ended> {
    let GroupResponse::Stored(stored) = response else { return Ok(false) };
    let Some(&Stored { place: StoredAs::Queue { queue: Some(queue), offset }, is_repeat: true, .. }) =
        stored.first()
    else {
        return Ok(false);
    };
    // The response needed no entry, and a deposed leader has not heard of a later purge.
    Box::pin(barrier(&producers.kernel)).await?;
    let first = producers.kernel.state.batch_stored_before(topic, packing::identity(messages));
    Ok(is_gone(
        producers,
        topic,
        (queue, offset),
        messages.len() as u64,
        first.map_or(producers.kernel.now(), |first| first.stored_at),
    ))
}

/// Rejects the batches that an edge has packed if they repeat a deleted one. The edge then sends their messages.
pub(crate) async fn reject_deleted_batches(
    producers: &Producers,
    batches: &[NewBatch],
    response: &mut GroupResponse,
) -> Result<(), Ended> {
    let GroupResponse::Records(RecordResponse::Appended(results)) = response else { return Ok(()) };
    for (batch, result) in batches.iter().zip(results).filter(|(batch, _)| batch.packed.is_some()) {
        let Some(first) = result.as_ref().ok().copied().filter(|first| first.is_repeat) else { continue };
        Box::pin(barrier(&producers.kernel)).await?;
        let topic = producers.kernel.state.topic(batch.topic.as_str());
        let count = u64::from(batch.batch.header().count);
        if topic.is_none_or(|topic| {
            is_gone(producers, topic.id, (first.queue, first.offset), count, first.stored_at)
        }) {
            let why =
                format!("topic {} has deleted this batch, and takes it only as single messages", batch.topic);
            *result = Err(Refused::new(Code::PreconditionFailed, why).into());
        }
    }
    Ok(())
}
