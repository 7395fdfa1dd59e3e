//! Queries of how far consumer groups have drained the generations of a topic.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use ledgermq_common::{GroupName, QueueId, QueueLayout};

use crate::delivery::HasDelivery;
use crate::delivery::commands::drain::{DrainGeneration, HoldMessageGroups};
use crate::kernel::state::State;
use crate::names::{ConsumerGroupId, Generation, TopicId};

/// A consumer group that has consumed its share of a generation here, and may have done so in the
/// other broker groups of the layout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrainCandidate {
    pub consumer_group: ConsumerGroupId,
    pub consumer_group_name: String,
    pub topic: TopicId,
    pub topic_name: String,
    pub generation: Generation,
    pub resets: u32,
    pub layout: Arc<QueueLayout>,
}

/// A consumer group for which messages wait here behind a generation that it has not drained.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldCandidate {
    /// Names the newest ended generation.
    pub drain: DrainGeneration,
    pub consumer_group: String,
    pub topic: String,
    /// The broker groups of the undrained generations, each with the newest one that it is part of.
    pub groups: BTreeMap<GroupName, Generation>,
}

/// A consumer group that waits for the end of a generation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Draining {
    pub consumer_group: String,
    pub generation: Generation,
    /// Messages of the generation that are not consumed in this broker group.
    pub left: u64,
}

impl<S: HasDelivery> State<S> {
    /// Whether the group, by its name, has consumed this broker group's share up to the end of the
    /// generation. `None`: the topic does not exist.
    pub fn has_drained(&self, consumer_group: &str, topic: &str, generation: Generation) -> Option<bool> {
        let applied = self.applied_state();
        let &topic = applied.kernel().topic_names.get(topic)?;
        let group = applied.kernel().consumer_group_names.get(consumer_group).copied();
        Some(applied.delivery().has_drained(applied.kernel(), applied.routing(), group, topic, generation))
    }

    /// Groups with order that have consumed here all of the first generation they have not drained.
    pub fn drain_candidates(&self, max: usize) -> Vec<DrainCandidate> {
        let applied = self.applied_state();
        let mut candidates = Vec::new();
        for (consumer_group, topic) in undrained(&*applied) {
            if candidates.len() >= max {
                break;
            }
            let Some(ended) = applied.delivery().first_undrained(applied.routing(), consumer_group, topic)
            else {
                continue;
            };
            if !applied.delivery().has_drained(
                applied.kernel(),
                applied.routing(),
                Some(consumer_group),
                topic,
                ended.generation,
            ) {
                continue;
            }
            let names = applied
                .kernel()
                .consumer_groups
                .get(&consumer_group)
                .zip(applied.kernel().topics.get(&topic));
            let Some((group, of_topic)) = names else { continue };
            let drained = applied.delivery().drained.get(&(consumer_group, topic));
            candidates.push(DrainCandidate {
                consumer_group,
                consumer_group_name: group.name.clone(),
                topic,
                topic_name: of_topic.name.clone(),
                generation: ended.generation,
                resets: drained.map_or(0, |drained| drained.resets),
                layout: Arc::clone(&ended.layout),
            });
        }
        candidates
    }

    pub fn hold_candidates(&self) -> Vec<HoldCandidate> {
        let applied = self.applied_state();
        let candidate = |(consumer_group, topic)| {
            let (first, of_topic) = (
                applied.delivery().first_undrained(applied.routing(), consumer_group, topic)?,
                applied.kernel().topics.get(&topic)?,
            );
            (0u32..).zip(&of_topic.queues).find(|(queue, range)| range.max > first.end_of(*queue))?;
            let ended = &applied.routing().generations_of(topic)?.ended;
            let mut groups = BTreeMap::new();
            for of in ended.iter().filter(|of| of.generation >= first.generation) {
                groups.extend(of.layout.groups().iter().map(|(group, _)| (group.clone(), of.generation)));
            }
            let resets = applied.delivery().drained.get(&(consumer_group, topic)).map_or(0, |of| of.resets);
            Some(HoldCandidate {
                drain: DrainGeneration {
                    consumer_group,
                    topic,
                    generation: ended.last()?.generation,
                    resets,
                },
                consumer_group: applied.kernel().consumer_groups.get(&consumer_group)?.name.clone(),
                topic: of_topic.name.clone(),
                groups,
            })
        };
        undrained(&*applied).filter_map(candidate).collect()
    }

    /// Whether the command would change nothing.
    pub fn is_held(&self, command: &HoldMessageGroups) -> bool {
        let (applied, drain) = (self.applied_state(), command.drain);
        let held = applied.delivery().held.get(&(drain.consumer_group, drain.topic));
        held.is_some_and(|held| held.through == drain.generation && held.keys == command.held)
    }

    /// The offsets that the consumer group has not consumed up to the end of a generation, oldest generation first.
    /// `None` if that generation has not ended here.
    pub fn unconsumed_through(
        &self,
        consumer_group: &str,
        topic: TopicId,
        through: Generation,
    ) -> Option<Vec<(Generation, QueueId, Range<u64>)>> {
        let applied = self.applied_state();
        let ended = &applied.routing().generations_of(topic)?.ended;
        ended.last().filter(|last| last.generation >= through)?;
        let group = applied.kernel().consumer_group_names.get(consumer_group);
        let subscription = group.and_then(|group| applied.delivery().subscriptions.get(&(*group, topic)));
        let mut starts: Vec<u64> =
            applied.kernel().topics.get(&topic)?.queues.iter().map(|range| range.min).collect();
        let mut found = Vec::new();
        for of in ended.iter().take_while(|of| of.generation <= through) {
            for ((queue, &end), start) in (0u32..).zip(&of.ends).zip(&mut starts) {
                let open: Vec<_> = match subscription.and_then(|subscription| subscription.queues.get(&queue))
                {
                    Some(progress) => progress
                        .leases
                        .range(..end)
                        .map(|(&at, _)| (at, at + 1))
                        .chain(progress.unseen(end))
                        .collect(),
                    None => vec![(0, end)],
                };
                let within = open.into_iter().map(|(from, to)| from.max(*start)..to.min(end));
                found.extend(
                    within
                        .filter(|range| !range.is_empty())
                        .map(|range| (of.generation, QueueId(queue), range)),
                );
                *start = end.max(*start);
            }
        }
        Some(found)
    }

    /// The groups with order that have received from the topic here and have generations of it before
    /// them.
    pub fn draining(&self, topic: TopicId) -> Vec<Draining> {
        let applied = self.applied_state();
        undrained(&*applied)
            .filter(|key| key.1 == topic && applied.delivery().subscriptions.contains_key(key))
            .filter_map(|(group, topic)| {
                let ended = applied.delivery().first_undrained(applied.routing(), group, topic)?;
                Some(Draining {
                    consumer_group: applied.kernel().consumer_groups.get(&group)?.name.clone(),
                    generation: ended.generation,
                    left: applied.delivery().left_to_drain(applied.kernel(), applied.routing(), group, topic),
                })
            })
            .collect()
    }
}

/// Consumer groups with order and topics of which a generation has ended that the group has not drained.
fn undrained(applied: &impl HasDelivery) -> impl Iterator<Item = (ConsumerGroupId, TopicId)> {
    applied
        .routing()
        .topics_with_ended_generations()
        .flat_map(move |topic| {
            applied.kernel().consumer_groups.iter().map(move |(&group, state)| (group, topic, state))
        })
        .filter(|(_, _, group)| group.settings.fifo)
        .map(|(group, topic, _)| (group, topic))
        .filter(move |&(group, topic)| {
            applied.delivery().first_undrained(applied.routing(), group, topic).is_some()
        })
}
