//! Queries of offsets.

use ledgermq_common::{QueueId, QueueOffset, ResetMark};

use crate::delivery::HasDelivery;
use crate::delivery::commands::offset::CommitOffset;
use crate::delivery::offsets::OffsetState;
use crate::kernel::state::State;
use crate::names::{ConsumerGroupId, TopicId};

impl<S: HasDelivery> State<S> {
    /// What the members of a consumer group want of a topic, while they do not agree.
    pub fn filters_of(&self, consumer_group: ConsumerGroupId, topic: TopicId) -> Vec<String> {
        self.applied_state().delivery().filters.get(&(consumer_group, topic)).cloned().unwrap_or_default()
    }

    /// The same of all consumer groups whose members do not agree.
    pub fn differing_filters(&self) -> Vec<((ConsumerGroupId, TopicId), Vec<String>)> {
        self.applied_state().delivery().filters.iter().map(|(key, filters)| (*key, filters.clone())).collect()
    }

    /// Where a group is in a queue: what it committed, else the first message it has not consumed.
    pub fn group_offset(
        &self,
        consumer_group: ConsumerGroupId,
        topic: TopicId,
        queue: QueueId,
    ) -> Option<QueueOffset> {
        let applied = self.applied_state();
        applied.delivery().group_offset(applied.kernel(), consumer_group, topic, queue)
    }

    /// Where a group is in a queue, and which reset was the last. Both of one moment: an offset of before a
    /// reset with the mark of after it would let a commit skip what the reset brought back.
    pub fn offset_since_reset(
        &self,
        consumer_group: ConsumerGroupId,
        topic: TopicId,
        queue: QueueId,
    ) -> (Option<QueueOffset>, ResetMark) {
        let applied = self.applied_state();
        let last_reset = applied.delivery().last_reset(applied.kernel(), consumer_group, topic, queue.get());
        (applied.delivery().group_offset(applied.kernel(), consumer_group, topic, queue), last_reset)
    }

    pub fn offset_state(
        &self,
        consumer_group: ConsumerGroupId,
        topic: TopicId,
        queue: QueueId,
    ) -> OffsetState {
        let applied = self.applied_state();
        let version = applied.delivery().offsets.version((consumer_group, topic, queue.get()));
        OffsetState {
            offset: applied.delivery().group_offset(applied.kernel(), consumer_group, topic, queue),
            last_reset: applied.delivery().last_reset(applied.kernel(), consumer_group, topic, queue.get()),
            version: version.written_at,
            is_reset_pending: version.pending_reset.is_some(),
        }
    }

    /// Whether this commit is in force already, so that it would change nothing.
    pub fn is_committed(&self, commit: &CommitOffset) -> bool {
        let CommitOffset { consumer_group, topic, queue, offset, known } = *commit;
        let applied = self.applied_state();
        let last_reset = applied.delivery().last_reset(applied.kernel(), consumer_group, topic, queue.get());
        let committed = applied.delivery().offsets.committed.get(&(consumer_group, topic, queue.get()));
        let range =
            applied.kernel().topics.get(&topic).and_then(|topic| topic.queues.get(queue.get() as usize));
        committed == Some(&offset.get())
            && range.is_some_and(|range| (range.min..=range.max).contains(&offset.get()))
            && known.is_none_or(|known| known == last_reset)
    }

    /// How many messages of a queue from `from` on the group got, under leases or by offset.
    pub fn got_from(
        &self,
        consumer_group: ConsumerGroupId,
        topic: TopicId,
        queue: QueueId,
        from: QueueOffset,
    ) -> u64 {
        let applied = self.applied_state();
        let (from, queue) = (from.get(), queue.get());
        let Some(range) = applied.kernel().range(topic, queue) else { return 0 };
        let committed = applied.delivery().offsets.committed.get(&(consumer_group, topic, queue));
        let pulled = committed.map_or(0, |committed| committed.saturating_sub(from));
        let subscription = applied.delivery().subscriptions.get(&(consumer_group, topic));
        let leased = subscription.and_then(|subscription| subscription.queues.get(&queue)).map(|progress| {
            let unseen = progress.unseen(range.max).map(|(start, end)| end.saturating_sub(start.max(from)));
            range.max.saturating_sub(from).saturating_sub(unseen.sum())
        });
        pulled.max(leased.unwrap_or(0))
    }

    /// Counts the messages that a group has not leased yet, in one queue or in all readable queues.
    pub fn unleased(&self, consumer_group: ConsumerGroupId, topic: TopicId, queue: Option<QueueId>) -> u64 {
        let applied = self.applied_state();
        let subscription = applied.delivery().subscriptions.get(&(consumer_group, topic));
        let queues = queue
            .map_or(0..applied.kernel().leasable_queues(topic), |one| one.get()..one.get().saturating_add(1));
        let count = |queue: u32| {
            let range = applied.kernel().range(topic, queue)?;
            Some(match subscription.and_then(|subscription| subscription.queues.get(&queue)) {
                Some(progress) => progress.unseen(range.max).map(|(from, to)| to - from).sum(),
                None => range.max - range.min,
            })
        };
        queues.filter_map(count).sum()
    }
}
