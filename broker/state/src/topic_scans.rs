//! Scans over all topics. Each takes the state's lock for [`SCAN_CHUNK`] topics at a time, so that apply never
//! waits for a million of them. A topic that exists during the whole scan is visited once.

use super::applied::{Applied, Topic};
use super::machine::BrokerState;
use super::names::{CatalogId, TopicId};
use super::questions::TopicView;

const SCAN_CHUNK: usize = 1_024;

impl BrokerState {
    /// Returns the results of `select`, which runs under the lock, in the order of topic ids.
    pub(crate) fn select_topics<T>(
        &self,
        mut select: impl FnMut(&Applied, TopicId, &Topic) -> Option<T>,
    ) -> Vec<T> {
        // Topics are numbered from 1.
        let (mut selected, mut cursor) = (Vec::new(), Some(TopicId(0)));
        while let Some(after) = cursor.take() {
            let applied = self.applied_state();
            for (&id, topic) in applied.topics.after(after).take(SCAN_CHUNK) {
                selected.extend(select(&applied, id, topic));
                cursor = Some(id);
            }
        }
        selected
    }

    /// All topics in the order of their ids, read one at a time.
    pub fn each_topic(&self) -> impl Iterator<Item = TopicView> {
        let next = |after: &TopicId| self.applied_state().topics.after(*after).next().map(|(id, _)| *id);
        std::iter::successors(next(&TopicId(0)), next).filter_map(|id| self.topic_by_id(id))
    }

    /// The topics that retain a message or have a lite topic.
    pub fn topics_with_messages(&self) -> Vec<TopicId> {
        self.select_topics(|applied, id, topic| {
            let has_own = topic.queues.iter().any(|range| range.min < range.max);
            (has_own || applied.lite.of_parent(id).next().is_some()).then_some(id)
        })
    }

    /// The topics of the directory that were deleted in some of their broker groups, with the number of those groups.
    pub fn partly_deleted_topics(&self) -> Vec<(String, usize)> {
        let (mut selected, mut cursor) = (Vec::new(), Some(CatalogId(0)));
        while let Some(after) = cursor.take() {
            let applied = self.applied_state();
            for (&id, topic) in applied.catalog.topics.after(after).take(SCAN_CHUNK) {
                let deleted = topic.entry.parts.iter().filter(|part| part.queues == 0).count();
                if (1..topic.entry.parts.len()).contains(&deleted) {
                    selected.push((topic.entry.name.clone(), deleted));
                }
                cursor = Some(id);
            }
        }
        selected
    }

    /// The messages that the queues of the existing topics have ever had.
    pub fn messages_ever_stored(&self) -> u64 {
        let of_topics = self.select_topics(|_, _, topic| {
            Some(topic.queues.iter().map(|range| range.max).sum::<u64>()).filter(|stored| *stored > 0)
        });
        of_topics.into_iter().sum()
    }
}
