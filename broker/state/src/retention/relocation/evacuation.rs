//! What the log holds, for the decision between moving and deleting at `topics.retention_bytes`.

use std::io;
use std::ops::Range;

use ledgermq_common::message::MessageType;
use ledgermq_common::names::{DEAD_LETTER_TOPIC_PREFIX, RETRY_TOPIC_PREFIX};
use ledgermq_common::{PhysicalOffset, QueueId, features};

use super::plan::{Pinning, QueueStatus, SEALS_MAX};
use super::sizes::Size;
use crate::kernel::state::State;
use crate::names::{ConsumerGroupId, TopicId};
use crate::retention::HasRetention;
use crate::storage::commands::seal::{Seal, SealQueues};
use crate::storage::kept::section::INDEX_BYTES_PER_RECORD;

/// How the messages of a queue can leave their segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mobility {
    /// They can be sealed into kept files.
    Sealable,
    /// They are dead letters or retries, which are sealed with copies of their messages.
    References,
    /// At feature level 4, the dead-letter queue of this consumer group. Kept files cannot hold its references.
    DeadLetters(ConsumerGroupId),
    /// At feature level 4 they can only expire: those of lite topics, retry topics and dead-letter queues without a consumer group.
    Fixed,
}

/// A queue with messages in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Occupant {
    pub topic: TopicId,
    pub queue: QueueId,
    pub mobility: Mobility,
    /// Its offsets that need the log below the horizon.
    pub logged: Range<u64>,
    /// What kept files would need for them, without the messages that dead letters and retries refer to.
    pub bytes: u64,
    /// `None` if it needs nothing below the boundary.
    pub below_boundary: Option<QueuePart>,
}

/// The messages of a queue that need the log below some place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueuePart {
    /// The offset after the last message.
    pub end: u64,
    pub bytes: u64,
}

impl<S: HasRetention> State<S> {
    /// The queues that need the log below `horizon`, which is at or after the boundary for each kind of queue. `None` if
    /// they hold more than `bytes_max` there.
    pub fn occupants(
        &self,
        boundary: impl Fn(Mobility) -> PhysicalOffset,
        horizon: PhysicalOffset,
        bytes_max: u64,
    ) -> Option<Vec<Occupant>> {
        let (mut occupants, mut total) = (Vec::new(), 0);
        for topic in self.topics_with_messages() {
            let Some(mobility) = self.mobility(topic) else { continue };
            for (queue, _) in self.queues_with_messages(topic) {
                let Some(occupant) =
                    self.occupant((topic, queue), mobility, boundary(mobility), horizon, bytes_max - total)
                else {
                    continue;
                };
                total += occupant.bytes;
                if total > bytes_max {
                    return None;
                }
                occupants.push(occupant);
            }
        }
        Some(occupants)
    }

    fn mobility(&self, topic: TopicId) -> Option<Mobility> {
        let view = self.topic_by_id(topic)?;
        if self.applied_state().kernel().feature_level() >= features::MOVED_PINS {
            let has_references =
                [RETRY_TOPIC_PREFIX, DEAD_LETTER_TOPIC_PREFIX].iter().any(|of| view.name.starts_with(of));
            return Some(if has_references { Mobility::References } else { Mobility::Sealable });
        }
        if let Some(group) = view.name.strip_prefix(DEAD_LETTER_TOPIC_PREFIX) {
            let group = self.consumer_group(group).filter(|_| {
                let applied = self.applied_state();
                applied.access().expires_by_size(applied.kernel(), topic)
            });
            return Some(group.map_or(Mobility::Fixed, |group| Mobility::DeadLetters(group.id)));
        }
        let is_fixed =
            view.settings.message_type == MessageType::Lite || view.name.starts_with(RETRY_TOPIC_PREFIX);
        Some(if is_fixed { Mobility::Fixed } else { Mobility::Sealable })
    }

    fn occupant(
        &self,
        (topic, queue): (TopicId, QueueId),
        mobility: Mobility,
        boundary: PhysicalOffset,
        horizon: PhysicalOffset,
        bytes_max: u64,
    ) -> Option<Occupant> {
        let status = self.queue_status(topic, queue)?;
        let QueuePart { end, bytes } = self.part_below(&status, horizon, bytes_max)?;
        let (logged, below_boundary) =
            (status.own_start()..end, self.part_below(&status, boundary, bytes_max));
        Some(Occupant { topic, queue, mobility, logged, bytes, below_boundary })
    }

    /// `None` if the queue needs nothing of the log below that place. The count may stop beyond `bytes_max`.
    pub(super) fn part_below(
        &self,
        status: &QueueStatus,
        place: PhysicalOffset,
        bytes_max: u64,
    ) -> Option<QueuePart> {
        self.first_spans(status.topic, status.queue).next()?;
        let (start, Pinning { has_lane, end }) = (status.own_start(), self.pinning(status, place));
        (has_lane || end > start).then(|| {
            let Size { bytes, records } = self.cost(status, place, bytes_max);
            QueuePart { end: end.max(start), bytes: bytes + records * INDEX_BYTES_PER_RECORD }
        })
    }

    /// Seals each queue up to its offset, unless it is sealed that far.
    pub fn seals_up_to(&self, ends: impl Iterator<Item = (TopicId, QueueId, u64)>) -> Vec<SealQueues> {
        let seals = Vec::from_iter(ends.filter_map(|(topic, queue, end)| {
            let seal = self.applied_state().storage().seal_of((topic, queue.get()));
            (end > seal.end).then_some(((topic, queue), Seal { end, ..seal }))
        }));
        seals.chunks(SEALS_MAX).map(|seals| SealQueues { seals: seals.to_vec() }).collect()
    }

    /// The free bytes on the disk of the kept files. Blocks.
    pub fn kept_free_bytes(&self) -> io::Result<u64> {
        self.kept_store().map_or(Ok(0), |store| store.free_bytes())
    }
}
