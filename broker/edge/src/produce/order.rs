//! Where the messages of a message group or a lite topic go.
//!
//! The queue is the server's choice, by its own hash of the message group over all queues of the
//! topic in all broker groups: producers in different languages, and ones that repeat after a failover,
//! meet the same queue. That needs the whole list of queues, so a send is held rather than placed by
//! a part of it.
//!
//! A topic that grows has a list of queues per *generation*. A send carries the generation it was placed
//! by, and a leader that serves another one stores nothing:
//!
//! | Situation | What is done |
//! |---|---|
//! | the leader serves another generation or none, or the topic has another epoch | the leaders are asked for their generation, and the send is placed again; it is held for as long as none is served |
//! | a former generation places the message group in another broker group, and that one may still know its messages by their ids | that one is asked first: it answers a repeat with the first place, and stores nothing |

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::message::Message;
use ledgermq_common::{GroupName, QueueId, QueueLayout, TopicName};
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

use super::Producer;
use crate::metadata::topics::{HostedTopic, is_consistent, place_lite, placed_by};
use crate::policy::admission::Admitted;
use crate::request::validate::Invalid;
use crate::request::{CallContext, Code, Purpose, Question, Refused, Stored, TopicDescription, answer_by};

/// Between two attempts while no generation is served: a growth is a few commits.
pub(crate) const MOVED_PAUSE: Duration = Duration::from_millis(10);

/// The place a generation gives to a message group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) group: GroupName,
    pub(crate) queue: QueueId,
    pub(crate) generation: u32,
}

impl Producer {
    /// Messages of one lite topic.
    pub(crate) async fn send_lite(
        &self,
        context: &CallContext,
        admitted: &Admitted,
        topic: &TopicName,
        messages: &mut Arc<Vec<Message>>,
    ) -> Result<Vec<Stored>, Refused> {
        let mut hosted = self.metadata.locate_every(context, topic).await?;
        loop {
            let (chosen, queue) = place_lite(&hosted, one_lite_topic(messages)?);
            Arc::make_mut(messages).iter_mut().for_each(|message| message.queue = Some(queue));
            let placed = placed_by(context, &chosen.group, &hosted);
            if let Some(stored) =
                self.send_to(&placed, &[admitted], &chosen.group, topic, messages, 0).await?
            {
                return Ok(stored);
            }
            hosted = self.metadata.ask_every(context, topic, &hosted).await?;
        }
    }

    /// Messages of one message group, which is one queue of one broker group.
    pub(crate) async fn send_in_order(
        &self,
        context: &CallContext,
        admitted: &Admitted,
        topic: &TopicName,
        messages: &mut Arc<Vec<Message>>,
    ) -> Result<Vec<Stored>, Refused> {
        let hash = hash_of(one_message_group(messages)?);
        let mut hosted = self.metadata.locate_every(context, topic).await?;
        loop {
            let mut places = places(&hosted, hash)?.into_iter();
            while let Some(Place { group, queue, generation }) = places.next() {
                Arc::make_mut(messages).iter_mut().for_each(|message| message.queue = Some(queue));
                // A former place must look for the first attempt, whatever its epoch.
                let placed = places.as_slice().is_empty().then(|| placed_by(context, &group, &hosted));
                // A new topic of this name may serve the number of an ended generation.
                let served = hosted
                    .iter()
                    .find(|part| part.group == group)
                    .and_then(|part| part.description.placement.as_ref());
                let context = placed.as_ref().unwrap_or(context);
                let stored = if served.is_some_and(|of| of.generation > generation) {
                    let purpose = Purpose::Ask(Question::RepeatsOnly);
                    self.store_in(context, &[admitted], &group, topic, messages, purpose).await?
                } else {
                    self.send_to(context, &[admitted], &group, topic, messages, generation).await?
                };
                if let Some(stored) = stored {
                    return Ok(stored);
                }
            }
            if Instant::now() + MOVED_PAUSE >= answer_by(context) {
                let why = format!("topic {topic} is being resized; retry");
                return Err(Refused::new(Code::HaNotAvailable, why));
            }
            sleep(MOVED_PAUSE).await;
            hosted = self.metadata.ask_every(context, topic, &hosted).await?;
        }
    }
}

fn one_message_group(messages: &[Message]) -> Result<&str, Invalid> {
    let mut groups = messages.iter().map(group_of);
    let first = groups.next().unwrap_or_default();
    match groups.position(|group| group != first) {
        None => Ok(first),
        Some(before) => Err(Invalid::MixedMessageGroups { index: before + 1 }),
    }
}

pub(crate) fn group_of(message: &Message) -> &str {
    message.properties.message_group.as_deref().unwrap_or("")
}

pub(crate) fn hash_of(message_group: &str) -> u64 {
    xxh3_64(message_group.as_bytes())
}

/// The generation of a topic whose parts all serve it and remember no earlier one, so that every message group has one
/// of [`places`].
pub(crate) fn only_generation(hosted: &[HostedTopic]) -> Option<(u32, Arc<QueueLayout>)> {
    let (generation, layout) = newest(hosted).ok().filter(|_| is_consistent(hosted))?;
    let is_settled = |part: &HostedTopic| match &part.description.placement {
        Some(own) => own.generation == generation && own.former.is_empty(),
        None => generation == 0,
    };
    hosted.iter().all(is_settled).then_some((generation, layout))
}

/// Whom to ask for a message group, by its hash: former places that may still know a first try, and
/// at last the place where it goes now.
///
/// A broker group answers for its own message-id window, so one that has the new place needs no
/// question, and any other only one: about the newest former generation that placed the group there.
pub(crate) fn places(hosted: &[HostedTopic], hash: u64) -> Result<Vec<Place>, Refused> {
    let (generation, layout) = newest(hosted)?;
    let place = |generation: u32, layout: &QueueLayout| {
        let (group, queue) = layout.place(hash);
        Place { group: group.clone(), queue, generation }
    };
    let now = place(generation, &layout);
    let mut places = Vec::new();
    let placements = || hosted.iter().filter_map(|part| part.description.placement.as_deref());
    for part in hosted.iter().filter(|part| part.group != now.group) {
        let own = part.description.placement.as_deref();
        let reached = own.map_or(0, |own| own.generation);
        // Its description may be older than those of the others, which then have the generations that it lacks.
        let missed = placements().flat_map(|of| &of.former).filter(|former| former.generation >= reached);
        let former = own
            .into_iter()
            .flat_map(|own| &own.former)
            .chain(missed)
            .map(|of| place(of.generation, &of.layout));
        let present = own.filter(|_| reached < generation).map(|own| place(reached, &own.layout));
        places.extend(
            former
                .chain(present)
                .filter(|place| place.group == part.group)
                .max_by_key(|place| place.generation),
        );
    }
    places.push(now);
    Ok(places)
}

/// The newest generation anybody knows. A topic that never grew has all of its queues.
fn newest(hosted: &[HostedTopic]) -> Result<(u32, Arc<QueueLayout>), Refused> {
    let placements = hosted.iter().filter_map(|hosted| hosted.description.placement.as_ref());
    if let Some(newest) = placements.max_by_key(|placement| placement.generation) {
        return Ok((newest.generation, Arc::clone(&newest.layout)));
    }
    // A MIXED topic has no generations, so its closed queues are still there.
    let queues = |of: &TopicDescription| if of.has_mixed_type() { of.write_queues() } else { of.queues };
    let all = hosted.iter().map(|hosted| (hosted.group.clone(), queues(&hosted.description).max(1)));
    let layout = QueueLayout::new(all).map_err(|error| {
        Refused::new(
            Code::InternalServerError,
            format!("failed to choose the queue of a message group: {error}"),
        )
    })?;
    Ok((0, Arc::new(layout)))
}

fn one_lite_topic(messages: &[Message]) -> Result<&str, Invalid> {
    let mut names = messages.iter().map(lite_topic_of);
    let first = names.next().unwrap_or_default();
    match names.position(|name| name != first) {
        None => Ok(first),
        Some(before) => Err(Invalid::MixedLiteTopics { index: before + 1 }),
    }
}

fn lite_topic_of(message: &Message) -> &str {
    message.properties.lite_topic.as_deref().unwrap_or("")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ledgermq_common::GroupName;
    use ledgermq_common::clock::UnixMillis;
    use ledgermq_common::message::MessageType;

    use super::*;
    use crate::request::{FormerGeneration, Placement, TopicDescription};

    fn name(number: usize) -> GroupName {
        GroupName::parse(&format!("group-{number}")).expect("a name")
    }

    fn hosted(queues: &[u32]) -> Vec<HostedTopic> {
        let group = |(number, &queues): (usize, &u32)| HostedTopic {
            group: name(number),
            description: TopicDescription {
                name: TopicName::parse("steps").expect("a name"),
                message_type: MessageType::Fifo,
                queues,
                created: UnixMillis(1),
                placement: None,
                is_mixed: false,
                config: Default::default(),
                revoked_perm: 0,
                reopened: Default::default(),
                runs_since: None,
                stamp: None,
            },
        };
        queues.iter().enumerate().map(group).collect()
    }

    fn layout(queues: &[u32]) -> Arc<QueueLayout> {
        let groups = queues.iter().enumerate().map(|(number, queues)| (name(number), *queues));
        Arc::new(QueueLayout::new(groups).expect("a layout"))
    }

    fn at(group: usize, queue: u32, generation: u32) -> Place {
        Place { group: name(group), queue: QueueId(queue), generation }
    }

    #[test]
    fn message_groups_spread_over_all_queues_of_all_groups_and_each_stays_where_it_is() {
        let hosted = hosted(&[4, 2, 2]);
        let mut used: BTreeMap<(String, u32), u32> = BTreeMap::new();
        for number in 0..8_000 {
            let places = places(&hosted, xxh3_64(format!("order-{number}").as_bytes())).expect("a place");
            let [place] = places.as_slice() else { panic!("a topic that never grew has one place") };
            *used.entry((place.group.to_string(), place.queue.get())).or_default() += 1;
        }
        assert_eq!(used.len(), 8);
        assert!(used.values().all(|count| (800..1_200).contains(count)), "{used:?}");
        // Part of what is persisted, in a way: another hash would tear message groups apart.
        let places = places(&hosted, xxh3_64(b"order-1")).expect("a place");
        assert_eq!(places, [at(2, 0, 0)]);
    }

    #[test]
    fn a_former_place_in_another_broker_group_is_asked_before_the_new_one() {
        let mut hosted = hosted(&[3, 3]);
        let placement = |generation, of: &[u32], former: &[(u32, &[u32])]| {
            Some(Arc::new(Placement {
                generation,
                layout: layout(of),
                former: former
                    .iter()
                    .map(|&(generation, of)| FormerGeneration { generation, layout: layout(of) })
                    .collect(),
            }))
        };
        hosted[0].description.placement = placement(1, &[3, 3], &[(0, &[1, 1])]);
        hosted[1].description.placement = placement(1, &[3, 3], &[(0, &[1, 1])]);
        // 4 was in group 0, and is in group 1 now; 0 stays in its broker group.
        assert_eq!(places(&hosted, 4).expect("places"), [at(0, 0, 0), at(1, 1, 1)]);
        assert_eq!(places(&hosted, 0).expect("places"), [at(0, 0, 1)]);
        assert!(only_generation(&hosted).is_none());
        // A broker group of which an older generation is known here is asked by that one.
        hosted[0].description.placement = placement(0, &[1, 1], &[]);
        assert_eq!(places(&hosted, 4).expect("places"), [at(0, 0, 0), at(1, 1, 1)]);
        // So is one whose description is from before the first growth.
        hosted[0].description.placement = None;
        assert_eq!(places(&hosted, 4).expect("places"), [at(0, 0, 0), at(1, 1, 1)]);
        // Once its window has passed there is nothing to ask.
        hosted[0].description.placement = placement(1, &[3, 3], &[]);
        assert_eq!(places(&hosted, 4).expect("places"), [at(1, 1, 1)]);
        hosted[1].description.placement = placement(1, &[3, 3], &[]);
        assert_eq!(only_generation(&hosted), Some((1, layout(&[3, 3]))));
        hosted[1].description.placement = None;
        assert!(only_generation(&hosted).is_none());
    }
}
