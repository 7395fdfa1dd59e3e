//! Scans over all topics. Each takes the state's lock for [`SCAN_CHUNK`] topics at a time, so that apply never
//! waits for a million of them. A topic that exists during the whole scan is visited once.

use std::ops::Bound;

use super::state::{HasKernel, State};
use super::topics::Topic;
use crate::names::TopicId;

pub(crate) const SCAN_CHUNK: usize = 1_024;

impl<S: HasKernel> State<S> {
    /// Returns the results of `select`, which runs under the lock, in the order of topic ids.
    pub(crate) fn select_topics<T>(
        &self,
        mut select: impl FnMut(&S, TopicId, &Topic) -> Option<T>,
    ) -> Vec<T> {
        // Topics are numbered from 1.
        let (mut selected, mut cursor) = (Vec::new(), Some(TopicId(0)));
        while let Some(after) = cursor.take() {
            let applied = self.applied_state();
            for (&id, topic) in applied.kernel().topics.after(after).take(SCAN_CHUNK) {
                selected.extend(select(&*applied, id, topic));
                cursor = Some(id);
            }
        }
        selected
    }

    /// The topics that retain a message or have a lite topic.
    pub fn topics_with_messages(&self) -> Vec<TopicId> {
        self.select_topics(|applied, id, topic| {
            let has_own = topic.queues.iter().any(|range| range.min < range.max);
            (has_own || applied.kernel().lite.of_parent(id).next().is_some()).then_some(id)
        })
    }

    /// The messages that the queues of the existing topics have ever had.
    pub fn messages_ever_stored(&self) -> u64 {
        let of_topics = self.select_topics(|_, _, topic| {
            Some(topic.queues.iter().map(|range| range.max).sum::<u64>()).filter(|stored| *stored > 0)
        });
        of_topics.into_iter().sum()
    }

    /// Visits the topics whose names start with `prefix`, by name. `visit` runs under the state's lock; its last
    /// argument counts the retained messages.
    pub fn scan_topics(&self, prefix: &str, mut visit: impl FnMut(&str, TopicId, &dyn Fn() -> u64)) {
        let mut from = Bound::Included(prefix.to_owned());
        loop {
            let applied = self.applied_state();
            let later = applied.kernel().topic_names.range::<String, _>((from.as_ref(), Bound::Unbounded));
            let mut last = None;
            for (name, &id) in later.take_while(|(name, _)| name.starts_with(prefix)).take(SCAN_CHUNK) {
                visit(name, id, &|| retained(&*applied, id));
                last = Some(name);
            }
            let Some(last) = last else { return };
            from = Bound::Excluded(last.clone());
        }
    }

    /// The retained messages of a topic, including those of its lite topics.
    pub fn retained_messages(&self, topic: TopicId) -> u64 {
        retained(&*self.applied_state(), topic)
    }
}

fn retained(applied: &impl HasKernel, topic: TopicId) -> u64 {
    let queues =
        applied.kernel().topics.get(&topic).into_iter().flat_map(|topic| topic.queues.iter().copied());
    let lite = applied.kernel().lite.of_parent(topic).map(|(_, lite)| lite.range);
    queues.chain(lite).map(|range| range.max - range.min).sum()
}
