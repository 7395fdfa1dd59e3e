//! Queries of the generations of topics with order.

use std::sync::Arc;

use ledgermq_common::QueueLayout;
use ledgermq_common::clock::UnixMillis;

use super::HasRouting;
use super::generations::WINDOW_MS;
use crate::kernel::state::State;
use crate::names::{Generation, TopicId};

/// By what sends to a topic with order are placed. A topic that never grew has none: it is generation
/// 0 of all its queues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacementView {
    pub generation: Generation,
    pub layout: Arc<QueueLayout>,
    /// The generation has ended here and the next one is not open yet.
    pub is_closed: bool,
    /// Ended generations whose messages may still be in the message-id window, oldest first.
    pub former: Vec<(Generation, Arc<QueueLayout>)>,
}

/// A growth that is under way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Growth {
    pub topic: TopicId,
    pub name: String,
    pub current: Generation,
    pub former: Arc<QueueLayout>,
    pub next: Generation,
    pub layout: Arc<QueueLayout>,
    pub is_closed: bool,
}

/// One ended generation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndedView {
    pub generation: Generation,
    pub layout: Arc<QueueLayout>,
    pub ended_at: UnixMillis,
}

impl<S: HasRouting> State<S> {
    /// Growths that are not complete yet, whichever broker group drives them.
    pub fn growths(&self) -> Vec<Growth> {
        let applied = self.applied_state();
        applied.routing().generations.keys().filter_map(|&topic| growth(&*applied, topic)).collect()
    }

    pub fn growth(&self, topic: TopicId) -> Option<Growth> {
        growth(&*self.applied_state(), topic)
    }

    pub fn ended_generations(&self, topic: TopicId) -> Vec<EndedView> {
        let applied = self.applied_state();
        let ended = applied.routing().generations.get(&topic).into_iter().flat_map(|of| &of.ended);
        ended
            .map(|ended| EndedView {
                generation: ended.generation,
                layout: Arc::clone(&ended.layout),
                ended_at: ended.ended_at,
            })
            .collect()
    }
}

pub(crate) fn placement(applied: &impl HasRouting, topic: TopicId) -> Option<PlacementView> {
    let generations = applied.routing().generations.get(&topic)?;
    let now = applied.kernel().scalars.now;
    let former = generations.ended.iter().filter(|ended| {
        ended.generation < generations.current && now.saturating_ms_since(ended.ended_at) <= WINDOW_MS
    });
    Some(PlacementView {
        generation: generations.current,
        layout: Arc::clone(&generations.layout),
        is_closed: generations.open().is_none(),
        former: former.map(|ended| (ended.generation, Arc::clone(&ended.layout))).collect(),
    })
}

fn growth(applied: &impl HasRouting, topic: TopicId) -> Option<Growth> {
    let generations = applied.routing().generations.get(&topic)?;
    let next = generations.next.as_ref()?;
    Some(Growth {
        topic,
        name: applied.kernel().topics.get(&topic)?.name.clone(),
        current: generations.current,
        former: Arc::clone(&generations.layout),
        next: next.generation,
        layout: Arc::clone(&next.layout),
        is_closed: next.is_closed,
    })
}
