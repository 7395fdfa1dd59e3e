//! How far each FIFO consumer group has drained the [generations](crate::routing::generations) of a topic.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Delivery;
use super::commands::drain::{DrainGeneration, HoldMessageGroups};
use super::subscription::Subscription;
use crate::defects::{self, Defect};
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::in_map;
use crate::encoding::record_keys::RecordKey;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::refusal::Refusal;
use crate::kernel::topics::QueueRange;
use crate::names::{ConsumerGroupId, Generation, OrderKey, TopicId};
use crate::routing::Routing;
use crate::routing::generations::EndedGeneration;

/// How far a consumer group is through the generations of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Drained {
    /// Generations below this one are drained in all broker groups.
    pub(crate) below: Generation,
    /// How often the group was reset in the topic.
    pub(crate) resets: u32,
}

/// The message groups that a consumer group has not consumed up to the end of a generation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) through: Generation,
    /// The oldest generation in which each has an unconsumed message.
    pub(crate) keys: BTreeMap<OrderKey, Generation>,
}
encoded_fields!(Drained { below, resets });
encoded_fields!(Held { through, keys });
in_map! { Drained => Drained, Delivery.drained }
in_map! { HeldMessageGroups => Arc<Held>, Delivery.held }

/// The part of one queue that a FIFO consumer group may receive.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Served {
    end: Option<u64>,
    held: Option<Arc<Held>>,
    /// Of the undrained generations, oldest first.
    ends: Vec<(Generation, u64)>,
}

impl Served {
    pub(crate) fn bound(&self, range: QueueRange) -> QueueRange {
        QueueRange {
            min: range.min,
            max: self.end.map_or(range.max, |end| range.max.min(end.max(range.min))),
        }
    }

    /// Whether the message waits for one of its message group in an earlier generation.
    pub(crate) fn holds(&self, offset: u64, order: OrderKey) -> bool {
        let oldest = self.held.as_ref().and_then(|held| held.keys.get(&order));
        let ended = oldest.and_then(|oldest| self.ends.iter().find(|(generation, _)| generation >= oldest));
        ended.is_some_and(|(_, end)| offset >= *end)
    }
}

impl Delivery {
    /// Recorded only if it still holds here; what the other broker groups said was asked for after
    /// `resets` resets.
    pub(crate) fn drain_generation(
        &mut self,
        kernel: &mut Kernel,
        routing: &Routing,
        command: DrainGeneration,
        effects: &mut Effects,
    ) -> Result<bool, Refusal> {
        let DrainGeneration { consumer_group, topic, generation, resets } = command;
        if !kernel.consumer_groups.contains_key(&consumer_group) {
            return Err(Refusal::ConsumerGroupUnknown);
        }
        if !kernel.topics.contains_key(&topic) {
            return Err(Refusal::TopicUnknown);
        }
        let before = self.drained.get(&(consumer_group, topic)).copied().unwrap_or_default();
        if before.below > generation {
            return Ok(true);
        }
        if before.resets != resets
            || !self.has_drained(kernel, routing, Some(consumer_group), topic, generation)
        {
            return Ok(false);
        }
        let drained = Drained { below: generation.next(), ..before };
        self.drained.insert((consumer_group, topic), drained);
        if self.held.get(&(consumer_group, topic)).is_some_and(|held| held.through <= generation) {
            self.drop_held(kernel, (consumer_group, topic));
        }
        kernel.dirty.insert(RecordKey::Drained((consumer_group, topic)));
        effects.released.insert((consumer_group, topic));
        Ok(true)
    }

    /// A list that is out of date holds back too much and never too little, because only a reset adds to it.
    pub(crate) fn hold_message_groups(
        &mut self,
        kernel: &mut Kernel,
        routing: &Routing,
        command: HoldMessageGroups,
        effects: &mut Effects,
    ) -> bool {
        let DrainGeneration { consumer_group, topic, generation, resets } = command.drain;
        let key = (consumer_group, topic);
        let drained = self.drained.get(&key).copied().unwrap_or_default();
        let mut ended = routing.generations_of(topic).into_iter().flat_map(|of| &of.ended);
        let is_valid = kernel.consumer_groups.contains_key(&consumer_group)
            && drained.resets == resets
            && drained.below <= generation
            && ended.any(|ended| ended.generation == generation);
        if is_valid {
            self.held.insert(key, Arc::new(Held { through: generation, keys: command.held }));
            kernel.dirty.insert(RecordKey::HeldMessageGroups(key));
            effects.released.insert(key);
        }
        is_valid
    }

    fn drop_held(&mut self, kernel: &mut Kernel, key: (ConsumerGroupId, TopicId)) {
        kernel.dirty.extend(self.held.remove(&key).map(|_| RecordKey::HeldMessageGroups(key)));
    }

    /// Whether the group has consumed everything of this broker group up to the end of `generation`.
    /// Nobody has consumed a generation that has not ended. A group that is not known here has
    /// consumed nothing.
    pub(crate) fn has_drained(
        &self,
        kernel: &Kernel,
        routing: &Routing,
        group: Option<ConsumerGroupId>,
        topic: TopicId,
        generation: Generation,
    ) -> bool {
        let (Some(state), Some(generations)) = (kernel.topics.get(&topic), routing.generations_of(topic))
        else {
            return false;
        };
        let ended = generations.ended.iter().take_while(|ended| ended.generation <= generation).last();
        let Some(ended) = ended else {
            // Forgotten, because it holds nothing any more; or still to come.
            return generations.current > generation;
        };
        if ended.generation < generation && generations.current <= generation {
            return false;
        }
        let subscription = group.and_then(|group| self.subscriptions.get(&(group, topic)));
        (0u32..).zip(&ended.ends).zip(&state.queues).all(|((queue, &end), range)| {
            has_consumed(subscription, queue, QueueRange { min: range.min, max: end })
        })
    }

    /// What is left of the topic's messages before the ends of `generation` in this broker group.
    pub(super) fn left_to_drain(
        &self,
        kernel: &Kernel,
        routing: &Routing,
        group: ConsumerGroupId,
        topic: TopicId,
    ) -> u64 {
        let Some(ended) = self.first_undrained(routing, group, topic) else { return 0 };
        let Some(state) = kernel.topics.get(&topic) else { return 0 };
        let subscription = self.subscriptions.get(&(group, topic));
        (0u32..)
            .zip(&ended.ends)
            .zip(&state.queues)
            .map(|((queue, &end), range)| {
                let progress = subscription.and_then(|subscription| subscription.queues.get(&queue));
                match progress {
                    None => end.saturating_sub(range.min),
                    Some(progress) => {
                        let unseen: u64 = progress
                            .unseen(end)
                            .map(|(from, to)| to.min(end).saturating_sub(from.max(range.min)))
                            .sum();
                        unseen + progress.leases.range(..end).count() as u64
                    }
                }
            })
            .sum()
    }

    /// A consumer group was moved in the topic: what it had drained it may have before it again.
    pub(super) fn forget_drained(
        &mut self,
        kernel: &mut Kernel,
        routing: &Routing,
        group: ConsumerGroupId,
        topic: TopicId,
    ) {
        if routing.generations_of(topic).is_none() {
            return;
        }
        let drained = self.drained.entry((group, topic)).or_default();
        *drained = Drained { below: Generation(0), resets: drained.resets.wrapping_add(1) };
        kernel.dirty.insert(RecordKey::Drained((group, topic)));
        self.drop_held(kernel, (group, topic));
    }

    pub(super) fn drop_drained(
        &mut self,
        kernel: &mut Kernel,
        is_gone: impl Fn(ConsumerGroupId, TopicId) -> bool,
    ) {
        for key in Vec::from_iter(self.held.keys().filter(|key| is_gone(key.0, key.1)).copied()) {
            self.drop_held(kernel, key);
        }
        let gone: Vec<_> = self.drained.keys().filter(|key| is_gone(key.0, key.1)).copied().collect();
        for key in gone {
            self.drained.remove(&key);
            kernel.dirty.insert(RecordKey::Drained(key));
        }
    }
}

fn has_consumed(subscription: Option<&Subscription>, queue: u32, range: QueueRange) -> bool {
    if range.max <= range.min {
        return true;
    }
    let progress = subscription.and_then(|subscription| subscription.queues.get(&queue));
    progress.is_some_and(|progress| {
        progress.unseen(range.max).all(|(from, to)| from >= range.max || to <= range.min)
            && progress.leases.range(..range.max).next().is_none()
    })
}

impl Delivery {
    /// The first generation the group has not drained, if one has ended.
    pub(super) fn first_undrained<'a>(
        &self,
        routing: &'a Routing,
        group: ConsumerGroupId,
        topic: TopicId,
    ) -> Option<&'a EndedGeneration> {
        let ended = &routing.generations_of(topic)?.ended;
        let below = self.drained.get(&(group, topic)).map_or(Generation(0), |drained| drained.below);
        ended.iter().find(|ended| ended.generation >= below)
    }

    /// What a group with order may receive of a queue now.
    pub(super) fn served(
        &self,
        routing: &Routing,
        group: ConsumerGroupId,
        topic: TopicId,
        queue: u32,
    ) -> Served {
        let undrained = self
            .first_undrained(routing, group, topic)
            .filter(|_| !defects::is_active(Defect::GrowthWithoutDrain));
        let Some(undrained) = undrained else { return Served::default() };
        let Some(held) = self.held.get(&(group, topic)) else {
            return Served { end: Some(undrained.end_of(queue)), ..Served::default() };
        };
        let ended = routing.generations_of(topic).into_iter().flat_map(|of| &of.ended);
        let ends: Vec<_> = ended
            .filter(|of| of.generation >= undrained.generation)
            .map(|of| (of.generation, of.end_of(queue)))
            .collect();
        let end = ends.iter().find(|(generation, _)| *generation > held.through).map(|(_, end)| *end);
        Served { end, held: Some(Arc::clone(held)), ends }
    }
}
