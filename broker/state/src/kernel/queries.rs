//! Queries of queues, consumer groups, the deduplication window and the extent of the log.

use std::ops::Range;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset};
use ledgermq_raft_store::EntryId;

use super::append::StoredAt;
use super::commands::naming::ConsumerGroupSettings;
use super::state::{HasKernel, State};
use super::window::{HALF_KEY_SEED, TIMER_QUEUE, WindowKey};
use crate::message::fingerprint::Fingerprint;
use crate::names::{ConsumerGroupId, TopicId};

impl<S: HasKernel> State<S> {
    /// Where messages were stored before, if all of them were and it is remembered.
    pub fn stored_before<'a>(
        &self,
        topic: TopicId,
        messages: impl IntoIterator<Item = (&'a str, Fingerprint)>,
    ) -> Option<Vec<StoredAt>> {
        let applied = self.applied_state();
        let level = applied.kernel().feature_level();
        let find = |(id, fingerprint): (&str, Fingerprint)| {
            let first = applied.kernel().window.find(WindowKey::known_by(level, topic, id, fingerprint))?;
            Some(StoredAt {
                queue: QueueId(first.queue),
                offset: QueueOffset(first.offset),
                stored_at: first.stored_at,
                repeated: true,
            })
        };
        messages.into_iter().map(find).collect()
    }

    /// Whether the message was stored before, as whatever type, and that is remembered.
    pub fn remembers(&self, topic: TopicId, id: &str, fingerprint: Fingerprint) -> bool {
        let applied = self.applied_state();
        let level = applied.kernel().feature_level();
        let half = WindowKey::seeded(HALF_KEY_SEED, level, topic, id.as_bytes(), || fingerprint);
        let other = WindowKey::known_by(level, topic, id, fingerprint);
        applied.kernel().window.find(other).or_else(|| applied.kernel().window.find(half)).is_some()
    }

    /// How many messages with this id the window has, whatever their content; at most `max`.
    pub fn count_with_id(&self, topic: TopicId, id: &str, is_half: bool, max: usize) -> usize {
        let applied = self.applied_state();
        let window = &applied.kernel().window;
        match is_half {
            true => window.with_seeded_id(HALF_KEY_SEED, topic, id.as_bytes()).take(max).count(),
            false => window.with_id(topic, id.as_bytes()).take(max).count(),
        }
    }

    /// Whether a purge or retention has deleted the message that was stored at this offset, or its lite topic.
    pub fn is_deleted(&self, topic: TopicId, queue: QueueId, offset: QueueOffset) -> bool {
        self.applied_state().kernel().range(topic, queue.get()).is_none_or(|range| offset.get() < range.min)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerGroupView {
    pub id: ConsumerGroupId,
    pub name: String,
    pub settings: ConsumerGroupSettings,
    pub created_at: UnixMillis,
}

impl<S: HasKernel> State<S> {
    /// Log time: the greatest stamp applied so far.
    pub fn now(&self) -> UnixMillis {
        self.applied_state().kernel().scalars.now
    }

    /// The offsets each queue of the topic holds, by queue.
    pub fn queue_ranges(&self, topic: TopicId) -> Option<Vec<Range<u64>>> {
        let applied = self.applied_state();
        let topic = applied.kernel().topics.get(&topic)?;
        Some(topic.queues.iter().map(|range| range.min..range.max).collect())
    }

    pub fn consumer_group(&self, name: &str) -> Option<ConsumerGroupView> {
        let applied = self.applied_state();
        let &id = applied.kernel().consumer_group_names.get(name)?;
        consumer_group_view(&*applied, id)
    }

    pub fn consumer_group_by_id(&self, id: ConsumerGroupId) -> Option<ConsumerGroupView> {
        consumer_group_view(&*self.applied_state(), id)
    }

    /// In the order of their numbers.
    pub fn consumer_groups(&self) -> Vec<ConsumerGroupView> {
        let applied = self.applied_state();
        applied.kernel().consumer_groups.keys().filter_map(|&id| consumer_group_view(&*applied, id)).collect()
    }

    pub fn consumer_group_count(&self) -> usize {
        self.applied_state().kernel().consumer_groups.len()
    }

    pub fn topic_count(&self) -> usize {
        self.applied_state().kernel().topics.len()
    }
}

fn consumer_group_view(applied: &impl HasKernel, id: ConsumerGroupId) -> Option<ConsumerGroupView> {
    applied.kernel().consumer_groups.get(&id).map(|group| ConsumerGroupView {
        id,
        name: group.name.clone(),
        settings: group.settings.clone(),
        created_at: group.created_at,
    })
}

impl<S: HasKernel> State<S> {
    pub(crate) fn topic_id(&self, name: &str) -> Option<TopicId> {
        self.applied_state().kernel().topic_names.get(name).copied()
    }

    pub(crate) fn topic_name(&self, id: TopicId) -> Option<String> {
        self.applied_state().kernel().topics.get(&id).map(|topic| topic.name.clone())
    }

    /// Where the messages with an id were stored, as far as the window remembers them.
    pub fn places_of_id(&self, topic: TopicId, id: &str) -> Vec<(QueueId, QueueOffset)> {
        let applied = self.applied_state();
        let found = applied.kernel().window.with_id(topic, id.as_bytes());
        // A delayed message has no place before it fires.
        let placed = found.filter(|found| found.queue != TIMER_QUEUE);
        placed.map(|found| (QueueId(found.queue), QueueOffset(found.offset))).collect()
    }

    /// The name of the lite topic behind a queue.
    pub fn lite_name(&self, topic: TopicId, queue: QueueId) -> Option<String> {
        self.applied_state().kernel().lite.topics.get(&(topic, queue.get())).map(|lite| lite.name.to_string())
    }

    pub fn lite_queue(&self, topic: TopicId, name: &str) -> Option<QueueId> {
        self.applied_state().kernel().lite.find(topic, name).map(QueueId)
    }

    pub(crate) fn lite_ranges(&self, topic: TopicId) -> Vec<(u32, Range<u64>)> {
        let applied = self.applied_state();
        let of_parent = applied.kernel().lite.of_parent(topic);
        of_parent.map(|(queue, lite)| (queue, lite.range.min..lite.range.max)).collect()
    }
}

/// What an operator is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RetentionView {
    pub released_below: PhysicalOffset,
    /// About when the oldest retained byte was stored.
    pub oldest_at: Option<UnixMillis>,
    pub expired_messages: u64,
    pub carried_records: u64,
    pub carried_bytes: u64,
    /// Half messages and timers that do not lie where they were stored first.
    pub carried_now: u64,
}

impl<S: HasKernel> State<S> {
    pub fn retention_view(&self) -> RetentionView {
        let applied = self.applied_state();
        let progress = applied.kernel().references.progress;
        RetentionView {
            released_below: progress.released_below,
            oldest_at: applied
                .kernel()
                .references
                .marks
                .time_before(progress.released_below)
                .or_else(|| applied.kernel().references.marks.marks.first().map(|(_, time)| *time)),
            expired_messages: progress.expired_messages,
            carried_records: progress.carried_records,
            carried_bytes: progress.carried_bytes,
            carried_now: applied.kernel().references.carried.len() as u64,
        }
    }

    /// The queues of the topic that hold messages, those of lite topics included.
    pub(crate) fn queues_with_messages(&self, topic: TopicId) -> Vec<(QueueId, Range<u64>)> {
        let applied = self.applied_state();
        let own =
            applied.kernel().topics.get(&topic).map(|topic| topic.queues.as_slice()).unwrap_or_default();
        let own = (0u32..).zip(own.iter().copied());
        let lite = applied.kernel().lite.of_parent(topic).map(|(queue, lite)| (queue, lite.range));
        own.chain(lite)
            .filter(|(_, range)| range.min < range.max)
            .map(|(queue, range)| (QueueId(queue), range.min..range.max))
            .collect()
    }

    /// Where the last applied command starts; somewhat less if none was applied since the state was opened.
    pub fn log_end(&self) -> PhysicalOffset {
        let applied = self.applied_state();
        applied
            .kernel()
            .references
            .marks
            .marks
            .last()
            .map_or(applied.kernel().applying_at, |(at, _)| applied.kernel().applying_at.max(*at))
    }

    /// The last command that is applied; a digest is of one moment if it is the same before and after.
    pub fn last_command(&self) -> Option<EntryId> {
        self.applied_state().kernel().scalars.applied
    }
}
