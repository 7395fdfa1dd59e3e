//! Queries of the [ends of messages](crate::delivery::ends).

use std::collections::BTreeMap;
use std::ops::Range;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset};

use crate::delivery::HasDelivery;
use crate::delivery::commands::offset::SkipMessages;
use crate::delivery::ends::{Deletion, Loss, count};
use crate::kernel::refusal::Refusal;
use crate::kernel::state::State;
use crate::names::{ConsumerGroupId, TopicId};

/// A message whose record is still in the log, although it has left its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FormerPlace {
    /// `None` if the index no longer has it.
    pub offset: Option<QueueOffset>,
    /// It did not become visible earlier.
    pub since: UnixMillis,
}

impl<S: HasDelivery> State<S> {
    /// How many messages the command would end.
    pub fn count_skipped(&self, skip: &SkipMessages) -> Result<u64, Refusal> {
        let applied = self.applied_state();
        let (_, named) = applied.delivery().named_by(applied.kernel(), skip)?;
        Ok(count(&applied.delivery().unconsumed((skip.consumer_group, skip.topic, skip.queue.get()), named)))
    }

    /// When an operator skipped a retained message for the consumer group.
    pub fn skipped_at(
        &self,
        consumer_group: ConsumerGroupId,
        topic: TopicId,
        queue: QueueId,
        offset: QueueOffset,
    ) -> Option<UnixMillis> {
        let applied = self.applied_state();
        let skips = applied.delivery().ends.skips.get(&(consumer_group, topic, queue.get()))?;
        skips.iter().find(|skip| (skip.from..skip.to).contains(&offset.get())).map(|skip| skip.at)
    }

    /// The recorded deletions that include one of these offsets, in order.
    pub fn deletions(&self, topic: TopicId, queue: QueueId, offsets: Range<u64>) -> Vec<Deletion> {
        let applied = self.applied_state();
        let all = applied.delivery().ends.deletions.get(&(topic, queue.get())).into_iter().flatten();
        all.filter(|of| of.from.max(offsets.start) < of.to.min(offsets.end)).copied().collect()
    }

    /// The recorded deletions that may include the message.
    pub fn deletions_of(&self, topic: TopicId, queue: QueueId, place: FormerPlace) -> Vec<Deletion> {
        let offsets = place.offset.map_or(0..u64::MAX, |offset| offset.get()..offset.get() + 1);
        let mut deletions = self.deletions(topic, queue, offsets);
        deletions.retain(|deletion| deletion.at >= place.since);
        deletions
    }

    /// Where the message with this address was, if it is deleted. The caller knows that it is not visible, and that it
    /// is not waiting to become so. A delayed message or a half message names a time after which it became visible.
    pub fn former_place(
        &self,
        topic: TopicId,
        queue: QueueId,
        address: PhysicalOffset,
        visible_after: Option<UnixMillis>,
    ) -> Option<FormerPlace> {
        let start = self.queue_bounds(topic, queue).filter(|bounds| bounds.start > 0)?.start;
        let known =
            self.place_in_log(topic, queue, address).or_else(|| self.place_of_expired(topic, queue, address));
        if let Some((offset, entry)) = known {
            return (offset.get() < start)
                .then_some(FormerPlace { offset: Some(offset), since: entry.stored_at });
        }
        let (stored_after, is_mixed) = {
            let applied = self.applied_state();
            (
                applied.kernel().references.marks.time_before(address).unwrap_or_default(),
                applied.kernel().mixed.contains_key(&topic),
            )
        };
        let since = visible_after.map_or(stored_after, |after| after.max(stored_after));
        let is_out_of_order = is_mixed || visible_after.is_some();
        let is_retained = self.offset_at(topic, queue, since).is_some_and(|first| first.get() > start)
            || (is_out_of_order && self.place_of_record(topic, queue, address, Some(since)).is_some());
        (!is_retained).then_some(FormerPlace { offset: None, since })
    }

    /// Redriven messages that have only a dead letter below this offset left, and are not consumed yet.
    pub fn redrives_needing(&self, letters: TopicId, before: u64) -> usize {
        let named = {
            let applied = self.applied_state();
            let all = applied
                .delivery()
                .redriven
                .iter()
                .filter(|(_, source)| source.0 == letters && source.1 < before);
            Vec::from_iter(all.map(|(&((_, topic, queue), offset), _)| (topic, queue, offset)))
        };
        let is_gone =
            |&(topic, queue, offset): &_| self.locate(topic, QueueId(queue), QueueOffset(offset)).is_none();
        named.into_iter().filter(is_gone).count()
    }

    /// Messages that were recently deleted before a consumer group had consumed them, except by a purge.
    pub fn unread_losses(&self, now: UnixMillis) -> BTreeMap<(ConsumerGroupId, TopicId), u64> {
        let applied = self.applied_state();
        recent(
            applied.delivery().ends.losses.unread.iter().chain(&applied.delivery().ends.unrecorded.unread),
            now,
        )
    }

    /// Messages that the size limit of the log recently deleted within the retention of their topic.
    pub fn size_losses(&self, now: UnixMillis) -> BTreeMap<TopicId, u64> {
        let applied = self.applied_state();
        recent(
            applied.delivery().ends.losses.by_size.iter().chain(&applied.delivery().ends.unrecorded.by_size),
            now,
        )
    }
}

fn recent<'a, K: Ord + Copy + 'a>(
    losses: impl Iterator<Item = (&'a K, &'a Loss)>,
    now: UnixMillis,
) -> BTreeMap<K, u64> {
    let mut sums = BTreeMap::new();
    for (key, loss) in losses.filter(|(_, loss)| loss.is_recent(now)) {
        *sums.entry(*key).or_default() += loss.messages;
    }
    sums
}
