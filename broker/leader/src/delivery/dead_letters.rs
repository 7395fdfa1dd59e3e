//! Messages a consumer group gives up, on the leader.
//!
//! | Who gives up | When |
//! |---|---|
//! | the retry policy | the last delivery it allows has ended without an acknowledgement ([`dead_letter_exhausted`]) |
//! | the consumer | it calls ForwardMessageToDeadLetterQueue ([`forward`]) |
//! | nobody | an operator gives letters back ([`redrive`]) |
//!
//! | What became of the delivery | Response to a forward | With [`GiveUp::rejects_stale_handle`] |
//! |---|---|---|
//! | it holds, or its lease ended and nobody else got the message | OK | same |
//! | dead-lettered before | OK: a retry after a lost response | same |
//! | consumed or expired before | OK | INVALID_RECEIPT_HANDLE |
//! | delivered to somebody else since | OK: that delivery decides | INVALID_RECEIPT_HANDLE |
//! | never delivered, handle of something else | INVALID_RECEIPT_HANDLE | same |
//! | no handle, and no such message in flight | MESSAGE_NOT_FOUND | same |

use std::sync::{Arc, Weak};
use std::time::Duration;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::names::dead_letter_topic;
use ledgermq_common::times::date_of;
use ledgermq_common::{QueueId, QueueOffset, features};
use ledgermq_edge::request::{Code, GiveUp, GivenUp, GroupResponse, Refused};
use ledgermq_state::{
    AckEntry, AckMessages, ConsumerGroupId, DeadLetter, DeadLetterReason, DeadLetterRecord, DeadLettered,
    DeliveryEpoch, DeliveryOutcome, DeliveryState, EndedDelivery, GroupMode, IndexEntry, Letter,
    RedriveDeadLetters, RedrivenLetter, SendBackOutcome, StoredMessage, TopicId, Typed, is_evicted,
};
use tokio::time::MissedTickBehavior;

use super::Delivery;
use super::acknowledge::{Subject, not_changed};
use super::lite::check_lite_topic;
use crate::kernel::bucket::misses;
use crate::kernel::errors::{Ended, refused};
use crate::kernel::records::{copy_to_log, letter_at, read_ahead, read_in_order, read_record};
use crate::kernel::{Kernel, leadership};
use crate::offsets::send_back;

const LOG_TARGET: &str = log_target!("dead_letters");

/// How often the leader looks for deliveries that were the last.
const BURY_INTERVAL: Duration = Duration::from_millis(500);
/// Entries of one look; what is left over waits for the next.
const ENTRIES_PER_LOOK_MAX: usize = 64;
/// Deliveries looked through for a message id the window does not know (any more).
const OPEN_DELIVERIES_SEARCHED_MAX: usize = 4_096;
/// Letters at either end of a range that are searched for one message.
const LETTERS_SEARCHED_MAX: u32 = 4_096;

/// Moves what was delivered often enough to the dead letters, while this node leads.
pub(crate) async fn dead_letter_exhausted(kernel: Weak<Kernel>) {
    let mut look = tokio::time::interval(BURY_INTERVAL);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        look.tick().await;
        let Some(kernel) = kernel.upgrade() else { return };
        if !kernel.leads() {
            let leading = kernel.until_leading();
            drop(kernel);
            leading.await;
            continue;
        }
        let letters_max = kernel.settings.entry_limits.letters;
        let look_max = ENTRIES_PER_LOOK_MAX * letters_max;
        let exhausted = kernel.state.exhausted_deliveries(kernel.now(), look_max);
        for same in exhausted.chunk_by(|a, b| (a.consumer_group, a.topic) == (b.consumer_group, b.topic)) {
            for batch in same.chunks(letters_max) {
                if let Err(ended) = give_up(&kernel, batch, DeadLetterReason::AttemptsExhausted).await {
                    tracing::debug!(
                        target: LOG_TARGET, group = %kernel.name(), ?ended,
                        "failed to move messages to the dead-letter queue; the next leader will retry"
                    );
                    break;
                }
            }
        }
    }
}

pub(crate) async fn forward(delivery: &Arc<Delivery>, request: &GiveUp) -> Result<GroupResponse, Ended> {
    let subject = Subject::find(&delivery.kernel, &request.topic, &request.consumer_group)?;
    let (consumer_group, topic) = (subject.consumer_group.id, subject.topic.id);
    let given_up = match &request.what {
        GivenUp::Message(id) => match find_by_id(&delivery.kernel, consumer_group, topic, id)? {
            Some(DeliveryState::Delivered(given_up, _)) => given_up,
            Some(DeliveryState::Consumed) => return Ok(GroupResponse::Done),
            Some(DeliveryState::NeverDelivered) | None => {
                return Err(Refused::new(
                    Code::MessageNotFound,
                    format!("message \"{id}\" is not in flight for this consumer group"),
                )
                .into());
            }
        },
        GivenUp::Delivery(handle) => {
            subject.check(handle)?;
            check_lite_topic(&delivery.kernel, &subject.topic, handle, request.lite_topic.as_deref())?;
            let attempt = delivery.delivery_attempt(consumer_group, topic, handle.queue, handle.offset);
            EndedDelivery {
                consumer_group,
                topic,
                queue: handle.queue,
                offset: handle.offset,
                epoch: DeliveryEpoch(handle.delivery_epoch),
                attempt: attempt.unwrap_or(0),
            }
        }
    };
    // A consumer that keeps an order tries again by itself: only it knows how often.
    let given_up = EndedDelivery { attempt: given_up.attempt.max(request.attempts), ..given_up };
    let EndedDelivery { queue, offset, epoch, .. } = given_up;
    let state = || delivery.kernel.state.delivery_state(consumer_group, topic, queue, offset);
    let has_letter = || {
        let found = find(&delivery.kernel, &subject.consumer_group.name, topic, queue, offset);
        found.letters.iter().any(|letter| letter.open.is_some())
    };
    let ended = |outcome: DeliveryOutcome| -> Result<GroupResponse, Ended> {
        if !request.rejects_stale_handle || (outcome == DeliveryOutcome::AlreadyConsumed && has_letter()) {
            Ok(GroupResponse::Done)
        } else {
            Err(not_changed(outcome, &subject).into())
        }
    };
    if delivery.kernel.state.locate_delivery(consumer_group, topic, queue, offset).is_none() {
        match state() {
            DeliveryState::Consumed => return ended(DeliveryOutcome::AlreadyConsumed),
            // It may have been stored by a leader that this one has not heard of yet.
            DeliveryState::NeverDelivered => leadership::barrier(&delivery.kernel).await?,
            DeliveryState::Delivered(..) => {}
        }
    }
    match give_up(&delivery.kernel, &[given_up], DeadLetterReason::Forwarded).await?.first().copied() {
        Some(DeliveryOutcome::Done) => Ok(GroupResponse::Done),
        Some(DeliveryOutcome::Stale) if matches!(state(), DeliveryState::Delivered(now, _) if now.epoch == epoch) => {
            Err(Refused::new(Code::InternalServerError, "the message was relocated meanwhile; retry").into())
        }
        Some(outcome @ (DeliveryOutcome::AlreadyConsumed | DeliveryOutcome::Stale)) => ended(outcome),
        Some(outcome) => Err(not_changed(outcome, &subject).into()),
        // Its record could not be read; the delivery goes on as it was.
        None => Err(Refused::new(Code::InternalServerError, "the message cannot be read").into()),
    }
}

/// Deliveries of one consumer group in one topic, in one entry. One outcome for each delivery whose
/// message can be read.
async fn give_up(
    kernel: &Kernel,
    deliveries: &[EndedDelivery],
    reason: DeadLetterReason,
) -> Result<Vec<DeliveryOutcome>, Ended> {
    let Some(first) = deliveries.first() else { return Ok(Vec::new()) };
    let (consumer_group, topic) = (first.consumer_group, first.topic);
    let Some(view) = kernel.state.topic_by_id(topic) else { return Ok(Vec::new()) };
    // Compaction has removed these messages, so their deliveries end without a letter.
    let removed = deliveries.iter().filter(|of| {
        kernel.state.is_removed(topic, of.queue, of.offset)
            && kernel.state.locate_delivery(consumer_group, topic, of.queue, of.offset).is_none()
    });
    let entries: Vec<_> =
        removed.map(|of| AckEntry { queue: of.queue, offset: of.offset, epoch: of.epoch }).collect();
    if !entries.is_empty() {
        let ack = Typed::AckMessages(AckMessages { consumer_group, topic, entries });
        let outcomes = kernel.propose(ack.encode(kernel.now())).await??;
        if outcomes.len() == deliveries.len() {
            return Ok(outcomes);
        }
    }
    let (mut letters, mut is_bucket_down) = (Vec::new(), false);
    for delivery @ &EndedDelivery { queue, offset, epoch, .. } in deliveries {
        // Once the bucket has failed, only the local messages are moved.
        let read = || record_of(kernel, delivery, &view.name, reason);
        let record =
            if is_bucket_down { Ok(misses::untracked(read)) } else { kernel.read_briefly(read).await };
        is_bucket_down |= record.is_err();
        let Ok(Some(mut record)) = record else { continue };
        if is_bucket_down && is_evicted(record.physical) {
            continue;
        }
        match copy_to_log(kernel, &mut record).await {
            Ok(()) => letters.push(Letter { queue, offset, epoch, record }),
            Err(Ended::Refused(unreadable)) if unreadable.code == Code::InternalServerError => {
                is_bucket_down |= is_evicted(record.physical);
            }
            Err(ended) => return Err(ended),
        }
    }
    if letters.is_empty() {
        return Ok(Vec::new());
    }
    let command = DeadLetter { consumer_group, topic, letters };
    match kernel.propose(Typed::DeadLetter(command).encode(kernel.now())).await? {
        Ok(DeadLettered { created, outcomes }) => {
            if created {
                kernel.topics_changed();
            }
            let moved = outcomes.iter().filter(|outcome| **outcome == DeliveryOutcome::Done).count();
            if let Some(group) = kernel.state.consumer_group_by_id(consumer_group) {
                kernel.metrics.dead_letters(&view.name, &group.name, moved);
            }
            Ok(outcomes)
        }
        Err(refusal) => Err(refused(refusal, &view.name).into()),
    }
}

fn record_of(
    kernel: &Kernel,
    delivery: &EndedDelivery,
    topic_name: &str,
    reason: DeadLetterReason,
) -> Option<DeadLetterRecord> {
    let entry = kernel.state.locate_delivery(
        delivery.consumer_group,
        delivery.topic,
        delivery.queue,
        delivery.offset,
    )?;
    // A dead letter nobody could consume either: the new one refers to the message itself.
    let message = letter_at(kernel, entry).ok().flatten().map_or(entry, |letter| letter.message());
    let IndexEntry { physical, record_bytes, in_batch, .. } = message;
    let tag_code = entry.known_tag_code().or_else(|| Some(read_record(kernel, entry).ok()??.tag_code))?;
    Some(DeadLetterRecord {
        reason,
        topic: delivery.topic,
        queue: delivery.queue,
        offset: delivery.offset,
        tag_code,
        attempts: delivery.attempt,
        physical,
        record_bytes,
        in_batch,
        at: kernel.now(),
        topic_name: topic_name.to_owned(),
    })
}

/// The C++ SDK forwards without a handle: the message is known by its id alone.
fn find_by_id(
    kernel: &Kernel,
    consumer_group: ConsumerGroupId,
    topic: TopicId,
    message_id: &str,
) -> Result<Option<DeliveryState>, Refused> {
    let places = kernel.state.places_of_id(topic, message_id);
    let mut states = places
        .into_iter()
        .map(|(queue, offset)| kernel.state.delivery_state(consumer_group, topic, queue, offset));
    if let Some(first) = states.next() {
        // Of several messages with one id it is about one that was delivered.
        let is_delivered = |state: &DeliveryState| matches!(state, DeliveryState::Delivered(..));
        return Ok(if is_delivered(&first) {
            Some(first)
        } else {
            states.find(is_delivered).or(Some(first))
        });
    }
    let open = kernel.state.open_deliveries(consumer_group, topic, OPEN_DELIVERIES_SEARCHED_MAX);
    let mut not_found = Ok(None);
    for delivery in open {
        let Some(entry) =
            kernel.state.locate_delivery(consumer_group, topic, delivery.queue, delivery.offset)
        else {
            continue;
        };
        match read_record(kernel, entry) {
            Ok(Some(stored)) if stored.id == message_id => {
                return Ok(Some(kernel.state.delivery_state(
                    consumer_group,
                    topic,
                    delivery.queue,
                    delivery.offset,
                )));
            }
            Ok(_) => {}
            Err(error) => not_found = Err(error),
        }
    }
    not_found
}

/// One dead letter with its message.
pub(crate) struct ReadLetter {
    pub at: QueueOffset,
    pub is_redriven: bool,
    pub stored: StoredMessage,
}

/// Letters of a consumer group from an offset on, and the offset to go on from.
/// `show` is applied to each letter as it is read, so that the bodies of a page are not in memory together.
pub(crate) fn list<T>(
    kernel: &Kernel,
    consumer_group: &str,
    from: QueueOffset,
    max: u32,
    show: impl Fn(ReadLetter) -> T,
) -> Result<(Vec<T>, Option<QueueOffset>), Refused> {
    let Some((topic, queue)) = kernel.state.dead_letters_of(consumer_group) else {
        return Ok((Vec::new(), None));
    };
    let entries = kernel.state.range(topic, queue, from, max);
    let next = entries.last().map(|(last, _)| QueueOffset(last.get() + 1));
    let more = next.filter(|next| kernel.state.locate(topic, queue, *next).is_some());
    let mut letters = Vec::new();
    for (at, entry) in entries {
        match read_in_order(kernel, entry) {
            Ok(Some(stored)) => letters.push(show(ReadLetter {
                at,
                is_redriven: kernel.state.is_redriven(topic, at),
                stored,
            })),
            Ok(None) => {}
            Err(error) if letters.is_empty() => {
                return Err(Refused::new(
                    error.code,
                    format!("dead letter {}:{at}: {}", kernel.name, error.message),
                ));
            }
            // The next page fails.
            Err(_) => return Ok((letters, Some(at))),
        }
    }
    Ok((letters, more))
}

/// A dead letter of a given message.
pub(crate) struct FoundLetter {
    pub offset: QueueOffset,
    /// A released JSON value of `admin why`.
    pub text: String,
    /// Its time and its attempts, unless it was redriven or cannot be read.
    pub open: Option<(UnixMillis, u32)>,
}

#[derive(Default)]
pub(crate) struct FoundLetters {
    pub letters: Vec<FoundLetter>,
    /// The number of letters that may be of the message, and were not read.
    pub unsearched: u64,
}

fn newest(kernel: &Kernel, consumer_group: &str) -> Option<Vec<(QueueOffset, IndexEntry)>> {
    let (letters, queue) = kernel.state.dead_letters_of(consumer_group)?;
    let from = kernel.state.queue_bounds(letters, queue)?.end.saturating_sub(LETTERS_SEARCHED_MAX.into());
    Some(kernel.state.range(letters, queue, QueueOffset(from), LETTERS_SEARCHED_MAX))
}

/// The first and the last letters since a time, and the number of those between them.
fn both_ends_since(
    kernel: &Kernel,
    (letters, queue): (TopicId, QueueId),
    since: UnixMillis,
) -> Option<(Vec<(QueueOffset, IndexEntry)>, u64)> {
    let (start, end) =
        (kernel.state.offset_at(letters, queue, since)?, kernel.state.queue_bounds(letters, queue)?.end);
    let first_end = start.get() + u64::from(LETTERS_SEARCHED_MAX);
    let last_start = first_end.max(end.saturating_sub(LETTERS_SEARCHED_MAX.into()));
    let mut entries = kernel.state.range(letters, queue, start, LETTERS_SEARCHED_MAX);
    entries.retain(|(at, _)| at.get() < last_start);
    entries.extend(kernel.state.range(letters, queue, QueueOffset(last_start), LETTERS_SEARCHED_MAX));
    Some((entries, last_start - first_end))
}

/// Where a message was that now exists only in one of the newest dead letters of a consumer group.
pub(crate) fn former_place(
    kernel: &Kernel,
    consumer_group: &str,
    topic: TopicId,
    message_id: &str,
) -> Result<Option<(QueueId, QueueOffset)>, Refused> {
    let entries = newest(kernel, consumer_group).unwrap_or_default();
    for (place, &(_, entry)) in entries.iter().enumerate().rev() {
        // One pass requests all downloads, where reading them in order would request one.
        let request_older = |_: &Refused| {
            entries[..place].iter().for_each(|(_, older)| drop(letter_at(kernel, *older)));
        };
        let letter = letter_at(kernel, entry).inspect_err(request_older)?;
        let Some(letter) = letter.filter(|letter| letter.topic == topic) else { continue };
        if kernel.state.locate(topic, letter.queue, letter.offset).is_none()
            && read_record(kernel, entry)?.is_some_and(|stored| stored.id == message_id)
        {
            return Ok(Some((letter.queue, letter.offset)));
        }
    }
    Ok(None)
}

/// The letters of one message of a consumer group. None is older than its message, so a recent message needs no
/// evicted letter.
pub(crate) fn find(
    kernel: &Kernel,
    consumer_group: &str,
    topic: TopicId,
    queue: QueueId,
    offset: QueueOffset,
) -> FoundLetters {
    let Some(place @ (letters, _)) = kernel.state.dead_letters_of(consumer_group) else {
        return FoundLetters::default();
    };
    let since = kernel.state.locate(topic, queue, offset).map_or(UnixMillis(0), |entry| entry.stored_at);
    let (entries, unsearched) = both_ends_since(kernel, place, since).unwrap_or_default();
    let letters = entries
        .into_iter()
        .take_while(|_| !misses::any())
        .filter_map(|(at, entry)| {
            read_ahead(kernel, entry);
            let letter = match letter_at(kernel, entry) {
                Ok(letter) => letter?,
                Err(error) => {
                    let text = format!("{}:{at} may be one: {}", kernel.name, error.message);
                    return Some(FoundLetter { offset: at, text, open: None });
                }
            };
            let is_of_it = (letter.topic, letter.queue, letter.offset) == (topic, queue, offset);
            let is_redriven = kernel.state.is_redriven(letters, at);
            let given_back = if is_redriven { ", given back" } else { "" };
            is_of_it.then(|| {
                let text = format!(
                    "{}:{at}, {} after {} attempts at {}{given_back}",
                    kernel.name,
                    letter.reason.as_str(),
                    letter.attempts,
                    date_of(letter.at)
                );
                FoundLetter { offset: at, text, open: (!is_redriven).then_some((letter.at, letter.attempts)) }
            })
        })
        .collect();
    FoundLetters { letters, unsearched }
}

/// Gives letters back to their consumer group; how many were, and were not given back before. If some cannot be
/// delivered, it redrives the others and fails.
pub(crate) async fn redrive(
    delivery: &Delivery,
    consumer_group: &str,
    letters: &[QueueOffset],
) -> Result<u32, Ended> {
    let state = &delivery.kernel.state;
    let group = state.consumer_group(consumer_group).ok_or_else(|| {
        Refused::new(
            Code::ConsumerGroupNotFound,
            format!("consumer group \"{consumer_group}\" does not exist"),
        )
    })?;
    let Some((topic, queue)) = state.dead_letters_of(consumer_group) else { return Ok(0) };
    let mut found = Vec::new();
    for &letter in letters {
        let Some(entry) = state.locate(topic, queue, letter) else { continue };
        read_ahead(&delivery.kernel, entry);
        found.extend(letter_at(&delivery.kernel, entry)?.map(|record| (letter, entry, record)));
    }
    let outcomes = match state.group_mode(group.id) {
        GroupMode::Offsets => redrive_by_offsets(delivery, group.id, found).await?,
        GroupMode::Leases => redrive_by_leases(&delivery.kernel, (group.id, consumer_group), found).await?,
    };
    let redriven = outcomes.iter().filter(|(_, outcome)| *outcome == Ok(true)).count();
    let open = outcomes.iter().filter(|(letter, _)| !state.is_redriven(topic, *letter));
    let stranded = Vec::from_iter(open.filter_map(|(letter, outcome)| Some((letter, outcome.err()?))));
    let Some((first, reason)) = stranded.first() else {
        return Ok(u32::try_from(redriven).unwrap_or(u32::MAX));
    };
    // `ledgermq admin dlq redrive` goes on after an error that says "cannot be redriven".
    let why = format!(
        "{} dead letters cannot be redriven, and {redriven} of this request were. The first is {}:{first}: {reason}. They \
         stay readable in topic {}",
        stranded.len(),
        delivery.kernel.name,
        dead_letter_topic(consumer_group)
    );
    Err(Refused::new(Code::PreconditionFailed, why).into())
}

/// For each letter: whether this request redrove it, or why it cannot be redriven.
type Outcomes = Vec<(QueueOffset, Result<bool, &'static str>)>;

async fn redrive_by_leases(
    kernel: &Kernel,
    (consumer_group, name): (ConsumerGroupId, &str),
    found: Vec<(QueueOffset, IndexEntry, DeadLetterRecord)>,
) -> Result<Outcomes, Ended> {
    const NEEDS_ORIGINAL: &str = "its message has expired, was purged or was compacted, and below feature level 5 a \
                                  redrive needs it; run `ledgermq admin cluster upgrade`";
    let state = &kernel.state;
    let needs_original = state.feature_level() < features::MESSAGE_ENDS;
    let (mut letters, mut outcomes) = (Vec::new(), Outcomes::new());
    for (letter, _, DeadLetterRecord { topic, queue, offset, .. }) in found {
        if needs_original && state.is_removed(topic, queue, offset) {
            outcomes.push((letter, Err(NEEDS_ORIGINAL)));
        } else {
            letters.push(RedrivenLetter { letter, topic, queue, offset });
        }
    }
    let command = RedriveDeadLetters { consumer_group, letters: letters.clone() };
    let applied = match kernel.propose(Typed::RedriveDeadLetters(command).encode(kernel.now())).await? {
        Ok(applied) => applied,
        Err(refusal) => return Err(refused(refusal, name).into()),
    };
    outcomes.extend(letters.iter().zip(applied).map(|(of, outcome)| {
        let outcome = match outcome {
            DeliveryOutcome::Done => Ok(true),
            DeliveryOutcome::AlreadyConsumed => Ok(false),
            DeliveryOutcome::TopicUnknown => Err("its topic was deleted"),
            _ if needs_original && state.is_deleted(of.topic, of.queue, of.offset) => Err(NEEDS_ORIGINAL),
            _ => Err("the consumer group has changed to offsets meanwhile; retry"),
        };
        (of.letter, outcome)
    }));
    Ok(outcomes)
}

/// A group that commits offsets gets them by its retry topic.
async fn redrive_by_offsets(
    delivery: &Delivery,
    consumer_group: ConsumerGroupId,
    found: Vec<(QueueOffset, IndexEntry, DeadLetterRecord)>,
) -> Result<Outcomes, Ended> {
    let mut outcomes = Outcomes::new();
    for (letter, entry, record) in found {
        let command = delivery.kernel.state.plan_give_back(
            consumer_group,
            letter,
            entry.physical,
            record,
            delivery.kernel.now(),
        );
        let outcome = match send_back::propose(&delivery.offsets, command).await? {
            SendBackOutcome::Waits => Ok(true),
            SendBackOutcome::Repeated | SendBackOutcome::DeadLetter => Ok(false),
            SendBackOutcome::Gone => Err("it has expired or moved meanwhile; retry"),
            SendBackOutcome::TooMany => Err("too many retries are waiting; retry later"),
        };
        outcomes.push((letter, outcome));
    }
    Ok(outcomes)
}
