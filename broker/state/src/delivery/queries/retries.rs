//! Plans the retries of messages that a consumer which commits offsets could not process
//! ([`retries`](crate::delivery::retries)).
//!
//! | Level that the client names | Next attempt |
//! |---|---|
//! | above 0 | after the delay of that level |
//! | 0 | after the group's backoff. If that is the default, after level 3, and one level more after each further failure |
//! | below 0 | none: the message is a dead letter |

use bytes::Bytes;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::delay_levels::DelayLevels;
use ledgermq_common::names::retry_topic;
use ledgermq_common::{PhysicalOffset, QueueOffset};

use crate::delivery::HasDelivery;
use crate::delivery::commands::send_back::SendBack;
use crate::delivery::retries::RETRY_QUEUE;
use crate::index::consume_queue::span::IndexEntry;
use crate::kernel::commands::naming::{Backoff, ConsumerGroupSettings};
use crate::kernel::state::State;
use crate::message::reference::{DeadLetterReason, DeadLetterRecord};
use crate::names::{ConsumerGroupId, GroupMode, TopicId};
use crate::storage::search::RecordAt;

/// RocketMQ counts a customised policy from its third step on.
const STEPS_SKIPPED: u32 = 2;

/// A message that a consumer could not process, as its client names it.
#[derive(Debug, Clone, Copy)]
pub struct FailedMessage<'a> {
    pub consumer_group: ConsumerGroupId,
    /// The address of the message that the client had, and the record that contains it.
    pub physical: PhysicalOffset,
    pub record: &'a Bytes,
    pub level: i32,
    /// How often it may be tried again, if the client says so.
    pub retries_max: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotSentBack {
    #[error("the consumer group does not exist")]
    ConsumerGroupUnknown,
    #[error("there is no message at physical offset {0}; send it to the retry topic itself")]
    NoMessage(PhysicalOffset),
}

/// What waits in the retry topic of a group that has leases now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeftRetries {
    pub consumer_group: ConsumerGroupId,
    pub topic: TopicId,
    /// Whoever reads these names them in `TakeRetries`. What is no reference was sent to the topic by a client
    /// itself, and stays.
    pub references: Vec<(QueueOffset, IndexEntry)>,
}

impl<S: HasDelivery> State<S> {
    /// What to propose for a message that failed.
    pub fn plan_send_back(
        &self,
        failed: &FailedMessage<'_>,
        levels: &DelayLevels,
        now: UnixMillis,
    ) -> Result<SendBack, NotSentBack> {
        let consumer_group = failed.consumer_group;
        let group = self.consumer_group_by_id(consumer_group).ok_or(NotSentBack::ConsumerGroupUnknown)?;
        let no_message = NotSentBack::NoMessage(failed.physical);
        let found = self.record_at(failed.physical, failed.record).ok_or(no_message)?;
        let retries = self.topic_id(&retry_topic(&group.name));
        let (reference, from) = match found {
            RecordAt::Reference { topic, reference } => {
                // In another topic it is a message like any other, for the first time.
                let attempts = if Some(topic) == retries { reference.attempts } else { 0 };
                (DeadLetterRecord { attempts, ..reference }, (topic, RETRY_QUEUE))
            }
            RecordAt::Message { topic, queue, place, tag_code } => {
                let (offset, entry) = place.ok_or(no_message)?;
                let reference = DeadLetterRecord {
                    reason: DeadLetterReason::SentBack,
                    topic,
                    queue,
                    offset,
                    tag_code,
                    attempts: 0,
                    physical: entry.physical,
                    record_bytes: entry.record_bytes,
                    in_batch: entry.in_batch,
                    at: now,
                    topic_name: self.topic_name(topic).ok_or(no_message)?,
                };
                (reference, (topic, queue))
            }
        };
        let attempts = reference.attempts.saturating_add(1);
        let attempts_max = match failed.retries_max {
            Some(retries) => retries.saturating_add(1),
            None => group.settings.attempts_max,
        };
        let reason = match failed.level {
            ..0 => DeadLetterReason::Forwarded,
            _ if attempts >= attempts_max => DeadLetterReason::AttemptsExhausted,
            _ => DeadLetterReason::SentBack,
        };
        Ok(SendBack {
            consumer_group,
            delivered: failed.physical,
            reset: self.offset_since_reset(consumer_group, from.0, from.1).1,
            delay_ms: delay_ms(&group.settings.backoff, levels, failed.level, attempts),
            letter: None,
            reference: DeadLetterRecord { reason, attempts, at: now, ..reference },
        })
    }

    /// What to propose to give a dead letter back to a group that consumes by offsets: `reference` is what lies
    /// at `letter`. Its attempts are counted afresh.
    pub fn plan_give_back(
        &self,
        consumer_group: ConsumerGroupId,
        letter: QueueOffset,
        physical: PhysicalOffset,
        reference: DeadLetterRecord,
        now: UnixMillis,
    ) -> SendBack {
        let reason = DeadLetterReason::SentBack;
        let reference = DeadLetterRecord { reason, attempts: 0, at: now, ..reference };
        let (reset, letter) = (Default::default(), Some(letter));
        SendBack { consumer_group, delivered: physical, reset, delay_ms: 0, letter, reference }
    }

    /// What groups that have leases left in their retry topics, at most `max` of each.
    pub fn left_retries(&self, max: u32) -> Vec<LeftRetries> {
        let with_topic: Vec<_> = {
            let applied = self.applied_state();
            let groups = applied.kernel().consumer_groups.iter();
            let by_leases = groups.filter(|(id, _)| applied.delivery().group_mode(**id) == GroupMode::Leases);
            by_leases
                .filter_map(|(&id, group)| {
                    let topic = *applied.kernel().topic_names.get(&retry_topic(&group.name))?;
                    let range = applied.kernel().range(topic, RETRY_QUEUE.get())?;
                    let subscription = applied.delivery().subscriptions.get(&(id, topic));
                    let progress = subscription.and_then(|of| of.queues.get(&RETRY_QUEUE.get()));
                    // A message that a client sent itself stays unseen in front of the others.
                    let unseen: Vec<_> = match progress {
                        Some(progress) => progress.unseen(range.max).collect(),
                        None => vec![(range.min, range.max)],
                    };
                    Some((id, topic, range.min, unseen))
                })
                .collect()
        };
        let left = with_topic.into_iter().map(|(consumer_group, topic, min, unseen)| {
            let parts =
                unseen.into_iter().map(|(from, to)| (from.max(min), to)).filter(|(from, to)| from < to);
            let references = parts.flat_map(|(from, to)| {
                let count = u32::try_from(to - from).map_or(max, |count| count.min(max));
                self.range(topic, RETRY_QUEUE, QueueOffset(from), count)
            });
            LeftRetries { consumer_group, topic, references: references.take(max as usize).collect() }
        });
        left.filter(|left| !left.references.is_empty()).collect()
    }
}

fn delay_ms(backoff: &Backoff, levels: &DelayLevels, level: i32, attempts: u32) -> u64 {
    let step = attempts.saturating_add(STEPS_SKIPPED);
    match u32::try_from(level) {
        Ok(0) if *backoff == ConsumerGroupSettings::default().backoff => levels.delay_ms(step),
        Ok(0) if matches!(backoff, Backoff::Exponential { .. }) => backoff.delay_ms(attempts),
        Ok(0) => backoff.delay_ms(step),
        Ok(level) => levels.delay_ms(level),
        Err(_) => 0,
    }
}
