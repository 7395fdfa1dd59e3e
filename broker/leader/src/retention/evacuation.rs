//! Moves the retained messages out of the oldest segments where those are mostly expired, so that
//! [the size limit](super::size_limit) deletes expired bytes first.
//!
//! | A message below the trim point | Result |
//! |---|---|
//! | any, from feature level 5 on | its queue is sealed, whatever its retention. The other rows describe level 4 |
//! | of an ordinary topic | its queue is sealed |
//! | a dead letter | it is appended to its queue again with a copy of its message, and its old offset expires |
//! | a dead letter that was redriven, or whose retention has passed since it became one | it expires |
//! | of a lite topic or a retry topic | it cannot move, and is left to the size limit |
//!
//! One `SendBack` appends a dead letter and marks its old offset as redriven, so exactly one of the two is open. An
//! offset expires only after that.
//!
//! | Failure | Consequence |
//! |---|---|
//! | leadership changes | the next leader skips the marked offsets, and lets them expire |
//! | the dead letter is redriven meanwhile | apply finds it marked, and appends nothing |
//! | a dead letter cannot be read | it stays, with the later ones and their segments; an error in the log in every pass |
//! | the archive pins the log, or at level 4 a waiting retry or an open Kafka transaction | the limit is exceeded until that ends |
//! | the disk has no room for the copies | there is no plan, and the size limit deletes |

use std::iter::successors;
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::try_join_all;
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset, ResetMark};
use ledgermq_edge::request::Refused;
use ledgermq_state::command::ExpiryCause;
use ledgermq_state::{
    ConsumerGroupId, DeadLetterReason, DeadLetterRecord, ExpireMessages, IndexEntry, Mobility, Occupant,
    SealQueues, SendBack, SendBackOutcome, TopicId, Typed,
};

use super::sealing::{kept_room_bytes, read_log, seal};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::records::{copy_on_full_disk, letter_at, message_bytes, read_record};

const LOG_TARGET: &str = log_target!("evacuation");

/// Of one queue in one pass.
const LETTERS_MAX: u64 = 16_384;

#[derive(Default)]
pub(super) struct Evacuation {
    seals: Vec<SealQueues>,
    sealed_bytes: u64,
    letters: Vec<LetterQueue>,
    copied_bytes: u64,
    /// The topics with messages below the trim point that cannot move, in ascending order.
    pub(super) fixed: Vec<TopicId>,
}

/// The first offsets of a dead-letter queue.
struct LetterQueue {
    consumer_group: ConsumerGroupId,
    topic: TopicId,
    queue: QueueId,
    end: u64,
    /// Those that are appended again.
    open: Vec<OpenLetter>,
}

struct OpenLetter {
    offset: QueueOffset,
    record: DeadLetterRecord,
    bytes: u64,
}

/// Plans the evacuation if enough has expired of the log up to some horizon: `gap` beyond the trim point, twice as far, and so
/// on to its end. Enough is half, or `expired_min`. `None` otherwise, or if the disk has no room for the copies. Blocks.
pub(super) fn plan(
    kernel: &Kernel,
    trim_point: PhysicalOffset,
    gap: u64,
    expired_min: u64,
) -> Option<Evacuation> {
    let end = kernel.state.log_end().get();
    let horizons = successors(Some(gap.max(1)), |reach| reach.checked_mul(2))
        .map(|reach| trim_point.get().saturating_add(reach))
        .take_while(|horizon| *horizon < end);
    let mut plans = horizons
        .chain([end])
        .filter_map(|horizon| plan_up_to(kernel, trim_point, PhysicalOffset(horizon), gap, expired_min));
    plans.next().filter(|plan| has_room(kernel, plan))
}

fn plan_up_to(
    kernel: &Kernel,
    trim_point: PhysicalOffset,
    horizon: PhysicalOffset,
    gap: u64,
    expired_min: u64,
) -> Option<Evacuation> {
    let state = &kernel.state;
    let released = state.retention_view().released_below.get();
    let length = horizon.get().saturating_sub(released);
    let live_max = (length / 2).max(length.saturating_sub(expired_min));
    // Copies push the trim point ahead. While something else pins the log, it would reach them again and again.
    let letters_trim_point =
        trim_point.min(PhysicalOffset(released.saturating_add(kernel.group.segment_bytes() + gap)));
    let trim_point =
        |mobility| if matches!(mobility, Mobility::DeadLetters(_)) { letters_trim_point } else { trim_point };
    let (mut plan, mut ends) = (Evacuation::default(), Vec::new());
    let mut live = 0;
    for occupant in state.occupants(trim_point, horizon, live_max)? {
        let Occupant { topic, queue, mobility, below_boundary, .. } = occupant;
        live += occupant.bytes;
        let mut unread = occupant.logged.clone();
        match (mobility, below_boundary) {
            (_, None) => {}
            (Mobility::Fixed, Some(_)) => plan.fixed.push(topic),
            (Mobility::DeadLetters(group), Some(below)) if has_reference(kernel, &occupant, below.end) => {
                let letters = read_letters(kernel, group, &occupant, below.end);
                plan.copied_bytes += letters.open.iter().map(|letter| letter.bytes).sum::<u64>();
                unread.start = letters.end;
                plan.letters.push(letters);
            }
            (Mobility::References, Some(below)) => {
                plan.sealed_bytes +=
                    below.bytes + referenced_bytes(kernel, &occupant, unread.start..below.end, live_max);
                ends.push((topic, queue, below.end));
            }
            (Mobility::Sealable | Mobility::DeadLetters(_), Some(below)) => {
                plan.sealed_bytes += below.bytes;
                ends.push((topic, queue, below.end));
            }
        }
        if matches!(mobility, Mobility::References | Mobility::DeadLetters(_)) {
            live += referenced_bytes(kernel, &occupant, unread, live_max);
        }
    }
    if live + plan.copied_bytes > live_max {
        return None;
    }
    plan.fixed.sort_unstable();
    Some(Evacuation { seals: state.seals_up_to(ends.into_iter()), ..plan })
}

/// Kept files may take half of the disk's reserve, and copies half of that of the log.
fn has_room(kernel: &Kernel, plan: &Evacuation) -> bool {
    let for_copies = kernel.group.room_bytes().saturating_sub(kernel.log_room_min_bytes() / 2);
    let fits = plan.sealed_bytes <= kept_room_bytes(kernel) && plan.copied_bytes <= for_copies;
    if !fits {
        tracing::warn!(
            target: LOG_TARGET,
            group = %kernel.name(),
            needed_bytes = plan.sealed_bytes + plan.copied_bytes,
            "the disk has no room to move the oldest retained messages, so topics.retention_bytes will delete them; \
             free space on the disk, or lower that limit"
        );
    }
    fits
}

/// A RocketMQ 4 client may also send messages to a dead-letter queue, and those can be sealed.
fn has_reference(kernel: &Kernel, of: &Occupant, end: u64) -> bool {
    let entries = (of.logged.start..end).map(|at| kernel.state.locate(of.topic, of.queue, QueueOffset(at)));
    entries.flatten().any(|entry| !matches!(letter_at(kernel, entry), Ok(None)))
}

fn referenced_bytes(kernel: &Kernel, of: &Occupant, offsets: Range<u64>, bytes_max: u64) -> u64 {
    kernel
        .state
        .referenced_bytes((of.topic, of.queue), offsets, bytes_max, &|at, bytes| read_log(kernel, at, bytes))
}

/// Ends before the first one that cannot be read.
fn read_letters(kernel: &Kernel, consumer_group: ConsumerGroupId, of: &Occupant, end: u64) -> LetterQueue {
    let (state, topic, queue) = (&kernel.state, of.topic, of.queue);
    let retention_ms = state.topic_retention(topic, kernel.retention().retention_ms).retention_ms;
    let cutoff = kernel.pauses().cutoff(retention_ms);
    let start = state.queue_bounds(topic, queue).map_or(end, |bounds| bounds.start);
    let mut letters = LetterQueue { consumer_group, topic, queue, end: start, open: Vec::new() };
    for offset in (start..end.min(start + LETTERS_MAX)).map(QueueOffset) {
        if !state.is_redriven(topic, offset) && !state.is_removed(topic, queue, offset) {
            let Some(entry) = state.locate(topic, queue, offset) else { break };
            let Ok(Some(record)) = reference_of(kernel, of, offset, entry) else { break };
            if retention_ms == 0 || record.at > cutoff {
                let bytes = message_bytes(kernel, record.message());
                letters.open.push(OpenLetter { offset, record, bytes });
            }
        }
        letters.end = offset.get() + 1;
    }
    letters
}

/// A message that was sent to the queue gets a reference whose origin is the queue itself.
fn reference_of(
    kernel: &Kernel,
    of: &Occupant,
    offset: QueueOffset,
    entry: IndexEntry,
) -> Result<Option<DeadLetterRecord>, Refused> {
    if let Some(record) = letter_at(kernel, entry)? {
        return Ok(Some(record));
    }
    let found = read_record(kernel, entry)?.zip(kernel.state.topic_by_id(of.topic));
    Ok(found.map(|(stored, topic)| DeadLetterRecord {
        reason: DeadLetterReason::Forwarded,
        topic: of.topic,
        queue: of.queue,
        offset,
        tag_code: stored.tag_code,
        attempts: 0,
        physical: entry.physical,
        record_bytes: entry.record_bytes,
        in_batch: entry.in_batch,
        at: entry.stored_at,
        topic_name: topic.name,
    }))
}

impl Evacuation {
    /// Returns the expiry of the offsets that the dead letters have left.
    pub(super) async fn execute(self, kernel: &Arc<Kernel>) -> Result<Vec<ExpireMessages>, Ended> {
        for seals in self.seals {
            seal(kernel, seals).await?;
        }
        let mut plans = Vec::new();
        for letters in self.letters {
            let (topic, end) = (letters.topic, letters.append_again(kernel).await?);
            plans.push(ExpireMessages {
                topic,
                stored_before: kernel.now(),
                cause: ExpiryCause::Size,
                retention: kernel.state.topic_retention(topic, kernel.retention().retention_ms),
                queues: vec![(letters.queue, end)],
            });
        }
        Ok(plans)
    }
}

impl LetterQueue {
    /// Returns the offset below which nothing is open any more.
    async fn append_again(&self, kernel: &Arc<Kernel>) -> Result<u64, Ended> {
        let limits = kernel.settings.entry_limits;
        let mut rest = &self.open[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let fitting = rest.iter().take(limits.letters).take_while(|letter| {
                bytes += letter.bytes;
                bytes <= limits.carried_bytes as u64
            });
            let chunk;
            (chunk, rest) = rest.split_at(fitting.count().max(1));
            let copies =
                try_join_all(chunk.iter().map(|letter| copy_on_full_disk(kernel, letter.record.clone())))
                    .await?;
            let appends = chunk
                .iter()
                .zip(copies)
                .map_while(|(letter, copy)| Some(self.append(kernel, letter.offset, copy?)));
            let done = try_join_all(appends).await?.into_iter().take_while(|is_done| *is_done).count();
            if let Some(left) = chunk.get(done) {
                return Ok(left.offset.get());
            }
        }
        if !self.open.is_empty() {
            tracing::info!(
                target: LOG_TARGET,
                group = %kernel.name(),
                topic = kernel.state.topic_by_id(self.topic).map(|topic| topic.name),
                messages = self.open.len(),
                "dead letters moved to new offsets, because the log is close to topics.retention_bytes"
            );
        }
        Ok(self.end)
    }

    /// Returns whether the old offset is no longer open.
    async fn append(
        &self,
        kernel: &Kernel,
        offset: QueueOffset,
        reference: DeadLetterRecord,
    ) -> Result<bool, Ended> {
        let command = SendBack {
            consumer_group: self.consumer_group,
            delivered: reference.physical,
            reset: ResetMark::default(),
            delay_ms: 0,
            letter: Some(offset),
            reference,
        };
        match kernel.propose_on_full_disk(Typed::SendBack(command).encode(kernel.now())).await? {
            Ok(outcome) => Ok(matches!(outcome, SendBackOutcome::DeadLetter | SendBackOutcome::Repeated)),
            // The consumer group was deleted meanwhile.
            Err(_) => Ok(false),
        }
    }
}
