//! StoreBatch: messages of one or more topics in one log entry of one broker group, all or none.
//!
//! Which broker group:
//!
//! | The batch | Goes to |
//! |---|---|
//! | names a broker group | that one; refused if it does not have all topics |
//! | has messages with a message group | where the queues of the message groups are; refused if that is more than one |
//! | has messages of a compacted topic | where the queues of their [keys](crate::produce::keys) are; likewise |
//! | else | of the broker groups that have all topics, the first in the order of the first message id or of its run |
//!
//! So a repeat meets the message-id window of its first try, as a repeated send does
//! (`Metadata::carrier`). A topic with order that has grown since may place the batch elsewhere, or tear it
//! apart: broker groups of former generations are asked first, and answer a repeat from their window.
//! They store nothing by a generation that has ended.
//!
//! | Situation | What is done |
//! |---|---|
//! | a topic is nowhere, and first use creates topics | it is made in every broker group, then the batch goes on |
//! | no broker group has all topics | refused, saying where each topic is |
//! | no leader | held as a send is |
//! | the generation of a topic with order is not served | placed again, until the deadline |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ledgermq_common::message::{Message, MessageType};
use ledgermq_common::names::excerpt;
use ledgermq_common::{GroupName, QueueId, TopicName};
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

use super::Producer;
use crate::metadata::send_targets::{Carriers, Search};
use crate::metadata::topics::{HostedTopic, placed_by};
use crate::policy::admission::Admitted;
use crate::produce::order::{self, MOVED_PAUSE, Place};
use crate::request::topology::ClusterView;
use crate::request::validate::{self, Invalid};
use crate::request::{
    BatchTopic, CallContext, CallFailed, Code, GroupRequest, GroupResponse, Purpose, Question, Refused,
    StoreBatch, Stored, TopicDescription, answer_by,
};

struct Batch {
    messages: Arc<Vec<Message>>,
    /// Of its messages, in the order of their first one.
    topics: Vec<TopicName>,
    wanted: Option<GroupName>,
}

/// Messages that are stored together.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredBatch {
    pub group: GroupName,
    pub messages: Arc<Vec<Message>>,
    /// What became of each, in their order.
    pub stored: Vec<Stored>,
}

/// The topics of a batch that have message groups, with all broker groups that have them.
type OrderedTopics = BTreeMap<TopicName, Vec<HostedTopic>>;

/// Where one message of a batch may be by its message group: former places that may still know it, and
/// at last the place where it goes now.
struct Placed {
    index: usize,
    places: Vec<Place>,
}

impl Placed {
    fn now(&self) -> Option<&Place> {
        self.places.last()
    }
}

/// A broker group to ask, and where the messages with a message group go there.
struct Attempt {
    group: GroupName,
    topics: Vec<BatchTopic>,
    /// By their indexes.
    queues: Vec<(usize, QueueId)>,
}

impl Producer {
    /// Stores messages of one or more topics of the types a batch takes, all or none; those of a topic have
    /// different ids. `broker_group` is empty where any will do.
    pub async fn store_batch(
        &self,
        context: &CallContext,
        admitted: &Admitted,
        messages: Vec<Message>,
        broker_group: &str,
    ) -> Result<StoredBatch, Refused> {
        let wanted = self.wanted_group(context, broker_group).await?;
        let mut batch = Batch::new(messages, wanted);
        let mut ordered = self.ordered_topics(context, &batch).await?;
        let (mut has_keys_placed, mut was_moved) = (false, false);
        loop {
            let placed = batch.placed(&ordered)?;
            for former in batch.formers(&placed) {
                if let Some(stored) = self.ask_batch(context, admitted, &mut batch, &former).await? {
                    admitted.stored();
                    return Ok(StoredBatch { group: former.group, messages: batch.messages, stored });
                }
            }
            let target = batch.target(&placed)?;
            let has_target = target.is_some();
            let carriers = self.group_with_all(context, &batch, target.clone()).await?;
            let (chosen, is_keyed) = (carriers.chosen.clone(), carriers.is_keyed);
            if is_keyed && !std::mem::replace(&mut has_keys_placed, true) {
                let messages = Arc::make_mut(&mut batch.messages);
                batch.wanted =
                    Box::pin(self.place_batch_by_key(context, &batch.topics, messages, target)).await?;
                continue;
            }
            if is_keyed {
                Box::pin(self.check_tombstones_of_batch(context, &chosen, &batch.messages)).await?;
            }
            let mut attempts = Vec::new();
            for (group, question) in
                Box::pin(self.questions(context, &batch.topics, &carriers, was_moved)).await?
            {
                attempts.push(batch.question(&group, question));
            }
            Box::pin(self.announce_batch(context, &chosen, &batch.messages, true)).await;
            attempts.push(batch.attempt(&chosen, &placed));
            for attempt in attempts {
                let context = &CallContext {
                    knows_runs: has_target || carriers.by_run.is_some(),
                    ..placed_by(context, &attempt.group, ordered.values().flatten())
                };
                if let Some(stored) = self.ask_batch(context, admitted, &mut batch, &attempt).await? {
                    admitted.stored();
                    return Ok(StoredBatch { group: attempt.group, messages: batch.messages, stored });
                }
            }
            if Instant::now() + MOVED_PAUSE >= answer_by(context) {
                let why = "a topic of the batch is being resized; retry";
                return Err(Refused::new(Code::HaNotAvailable, why));
            }
            sleep(MOVED_PAUSE).await;
            // A topic may have become compacted.
            batch.topics.iter().for_each(|topic| self.metadata.forget_topic(&chosen, topic));
            has_keys_placed = false;
            // Generations settle the attempts of FIFO messages.
            was_moved = placed.len() < batch.messages.len();
            for (topic, hosted) in &mut ordered {
                *hosted = self.metadata.ask_every(context, topic, hosted).await?;
            }
        }
    }

    /// Called before `group` stores or looks for a batch whose edge did not know runs. Returns the results of an attempt that
    /// another group has.
    pub(super) async fn take_over_from_run(
        &self,
        context: &CallContext,
        group: &GroupName,
        request: &StoreBatch,
    ) -> Result<Option<Vec<Stored>>, Refused> {
        let topics = request.topics.iter().map(|topic| topic.name.clone()).collect();
        let mut batch = Batch { messages: Arc::clone(&request.messages), topics, wanted: None };
        let cluster = self.router.cluster(context).await?;
        let carriers = self.first_with_all(context, &cluster, &batch, None).await?;
        let asked = match request.topics.first().map(|topic| topic.purpose) {
            Some(Purpose::Ask(question)) => Some(question),
            _ => None,
        };
        if let Some(carriers) = carriers.filter(|carriers| carriers.by_run.is_some()) {
            let admitted = self.admit_send()?;
            let question = asked.unwrap_or(Question::HandOver);
            for (other, question) in self.questions_beside(context, group, &carriers, question).await? {
                let attempt = batch.question(&other, question);
                if let Some(stored) = self.ask_batch(context, &admitted, &mut batch, &attempt).await? {
                    return Ok(Some(stored));
                }
            }
        }
        if asked.is_none() {
            self.announce_batch(context, group, &batch.messages, true).await;
        }
        Ok(None)
    }

    async fn wanted_group(&self, context: &CallContext, name: &str) -> Result<Option<GroupName>, Refused> {
        if name.is_empty() {
            return Ok(None);
        }
        match self.router.cluster(context).await?.groups.get_key_value(name) {
            Some((group, _)) => Ok(Some(group.clone())),
            None => Err(Invalid::BatchGroup { name: excerpt(name) }.into()),
        }
    }

    async fn ordered_topics(&self, context: &CallContext, batch: &Batch) -> Result<OrderedTopics, Refused> {
        let mut ordered = OrderedTopics::new();
        for topic in &batch.topics {
            if !batch.of(topic).any(|message| !order::group_of(message).is_empty()) {
                continue;
            }
            let hosted = self.metadata.locate_every(context, topic).await?;
            for hosted in &hosted {
                batch.check_type(topic, hosted.description.message_type)?;
            }
            ordered.insert(topic.clone(), hosted);
        }
        Ok(ordered)
    }

    /// The broker group that takes the batch: `target`, or the first of its order, with all topics.
    async fn group_with_all(
        &self,
        context: &CallContext,
        batch: &Batch,
        target: Option<GroupName>,
    ) -> Result<Carriers, Refused> {
        let cluster = self.router.cluster(context).await?;
        let all: Vec<GroupName> = cluster.groups.keys().cloned().collect();
        if let Some(group) = self.first_with_all(context, &cluster, batch, target.as_ref()).await? {
            return Ok(group);
        }
        let mut is_made = false;
        for topic in &batch.topics {
            if self.groups_of(context, &all, topic).await?.is_empty() {
                self.metadata.create_everywhere(context, &all, topic, None).await?;
                is_made = true;
            }
        }
        if is_made && let Some(group) = self.first_with_all(context, &cluster, batch, target.as_ref()).await?
        {
            return Ok(group);
        }
        let mut places = Vec::new();
        for topic in &batch.topics {
            let groups = self.groups_of(context, &all, topic).await?;
            if let Some(group) = &target
                && !groups.contains(group)
            {
                let (group, topic) = (group.to_string(), excerpt(topic.as_str()));
                return Err(Invalid::BatchTopicElsewhere { group, topic }.into());
            }
            let groups: Vec<&str> = groups.iter().map(GroupName::as_str).collect();
            places.push(format!("{} is in {}", excerpt(topic.as_str()), groups.join(", ")));
        }
        Err(Invalid::BatchSpread { places: places.join("; ") }.into())
    }

    async fn first_with_all(
        &self,
        context: &CallContext,
        cluster: &ClusterView,
        batch: &Batch,
        target: Option<&GroupName>,
    ) -> Result<Option<Carriers>, Refused> {
        let (id, now) = (batch.messages.first().map_or("", |message| &message.id), self.router.now());
        let mut search = match target {
            Some(group) => Search::among(cluster, vec![group.clone()], now),
            None => Search::new(cluster, id, None, now),
        };
        while let Some(group) = search.next_group() {
            if let Some(descriptions) = self.all_in(context, &group, &batch.topics).await? {
                for (topic, description) in batch.topics.iter().zip(&descriptions) {
                    batch.check_type(topic, description.message_type)?;
                }
                search.consider(&group, &descriptions);
            }
        }
        Ok(search.made())
    }

    /// The topics as `group` has them, if it has them all.
    async fn all_in(
        &self,
        context: &CallContext,
        group: &GroupName,
        topics: &[TopicName],
    ) -> Result<Option<Vec<TopicDescription>>, Refused> {
        let mut descriptions = Vec::with_capacity(topics.len());
        for topic in topics {
            match self.metadata.described_by(context, group, topic).await? {
                Some(description) => descriptions.push(description),
                None => return Ok(None),
            }
        }
        Ok(Some(descriptions))
    }

    async fn groups_of(
        &self,
        context: &CallContext,
        all: &[GroupName],
        topic: &TopicName,
    ) -> Result<Vec<GroupName>, Refused> {
        let mut having = Vec::new();
        for group in all {
            if self.metadata.described_by(context, group, topic).await?.is_some() {
                having.push(group.clone());
            }
        }
        Ok(having)
    }

    /// `None`: the broker group does not serve the generation of a topic, and stored nothing.
    async fn ask_batch(
        &self,
        context: &CallContext,
        admitted: &Admitted,
        batch: &mut Batch,
        attempt: &Attempt,
    ) -> Result<Option<Vec<Stored>>, Refused> {
        if !attempt.queues.is_empty() {
            let messages = Arc::make_mut(&mut batch.messages);
            for &(index, queue) in &attempt.queues {
                messages.get_mut(index).expect("placed by its index").queue = Some(queue);
            }
        }
        let group = &attempt.group;
        let request = StoreBatch { topics: attempt.topics.clone(), messages: Arc::clone(&batch.messages) };
        self.check_storable(context, group, &request.messages).await?;
        match self
            .router
            .call_admitted(group, context, &GroupRequest::StoreBatch(request), &[admitted])
            .await?
        {
            GroupResponse::Stored(stored) if stored.len() == batch.messages.len() => Ok(Some(stored)),
            GroupResponse::Moved => Ok(None),
            GroupResponse::Refused(refused) => {
                if refused.code == Code::TopicNotFound {
                    batch.topics.iter().for_each(|topic| self.metadata.forget_topic(group, topic));
                }
                Err(refused)
            }
            _ => Err(CallFailed::WrongAnswer { group: group.clone() }.into()),
        }
    }
}

impl Batch {
    fn new(messages: Vec<Message>, wanted: Option<GroupName>) -> Self {
        let mut topics: Vec<TopicName> = Vec::new();
        for message in &messages {
            if !topics.contains(&message.topic) {
                topics.push(message.topic.clone());
            }
        }
        Self { messages: Arc::new(messages), topics, wanted }
    }

    fn of<'a>(&'a self, topic: &'a TopicName) -> impl Iterator<Item = &'a Message> {
        self.messages.iter().filter(|message| message.topic == *topic)
    }

    fn check_type(&self, topic: &TopicName, accepted: MessageType) -> Result<(), Invalid> {
        validate::message_type_fits(topic, accepted, self.of(topic))
    }

    /// The messages that have a message group, and where that may be.
    fn placed(&self, ordered: &OrderedTopics) -> Result<Vec<Placed>, Refused> {
        let mut placed = Vec::new();
        for (index, message) in self.messages.iter().enumerate() {
            let message_group = order::group_of(message);
            let Some(hosted) = ordered.get(&message.topic).filter(|_| !message_group.is_empty()) else {
                continue;
            };
            placed.push(Placed { index, places: order::places(hosted, xxh3_64(message_group.as_bytes()))? });
        }
        Ok(placed)
    }

    /// Broker groups that may have stored all of the batch by former generations of its topics.
    fn formers(&self, placed: &[Placed]) -> Vec<Attempt> {
        let groups: BTreeSet<&GroupName> =
            placed.iter().flat_map(|of| of.places.iter().map(|place| &place.group)).collect();
        let holds_all =
            |group: &GroupName| placed.iter().all(|of| of.places.iter().any(|place| place.group == *group));
        let is_present =
            |group: &GroupName| placed.iter().all(|of| of.now().is_some_and(|place| place.group == *group));
        let former = groups.into_iter().filter(|group| holds_all(group) && !is_present(group));
        former.map(|group| self.attempt(group, placed)).collect()
    }

    /// The broker group that has the queues of all message groups, or the one the batch names.
    fn target(&self, placed: &[Placed]) -> Result<Option<GroupName>, Invalid> {
        let mut target = self.wanted.clone();
        for of in placed {
            let Some(place) = of.now() else { continue };
            match &target {
                None => target = Some(place.group.clone()),
                Some(group) if *group == place.group => {}
                Some(group) => {
                    let message_group = self.messages.get(of.index).map_or("", order::group_of);
                    return Err(Invalid::BatchSplit {
                        index: of.index,
                        message_group: excerpt(message_group),
                        group: place.group.to_string(),
                        of: group.to_string(),
                    });
                }
            }
        }
        Ok(target)
    }

    fn question(&self, group: &GroupName, question: Question) -> Attempt {
        let mut attempt = self.attempt(group, &[]);
        attempt.topics.iter_mut().for_each(|topic| topic.purpose = Purpose::Ask(question));
        attempt
    }

    /// The batch for one broker group.
    fn attempt(&self, group: &GroupName, placed: &[Placed]) -> Attempt {
        let mut queues = Vec::with_capacity(placed.len());
        let mut generations: BTreeMap<&TopicName, u32> = BTreeMap::new();
        for of in placed {
            let Some(place) = of.places.iter().rev().find(|place| place.group == *group) else { continue };
            let Some(message) = self.messages.get(of.index) else { continue };
            queues.push((of.index, place.queue));
            // The oldest: it must not be one that is served while any message was placed by a former one,
            // or that message would be stored in a queue that is not its own any more.
            let generation = generations.entry(&message.topic).or_insert(place.generation);
            *generation = (*generation).min(place.generation);
        }
        let generation_of = |topic: &TopicName| generations.get(topic).copied().unwrap_or(0);
        let topics = self.topics.iter();
        let topics = topics.map(|name| BatchTopic {
            name: name.clone(),
            purpose: Purpose::Store { generation: generation_of(name) },
        });
        Attempt { group: group.clone(), topics: topics.collect(), queues }
    }
}

#[cfg(test)]
mod tests {
    use ledgermq_common::QueueLayout;
    use ledgermq_common::clock::UnixMillis;

    use super::*;
    use crate::request::{FormerGeneration, Placement};

    fn name(number: usize) -> GroupName {
        GroupName::parse(&format!("group-{number}")).expect("a name")
    }

    fn layout(queues: &[u32]) -> Arc<QueueLayout> {
        let groups = queues.iter().enumerate().map(|(number, queues)| (name(number), *queues));
        Arc::new(QueueLayout::new(groups).expect("a layout"))
    }

    /// A topic with order in two broker groups, by its generations; the last one is served.
    fn ordered(topic: &str, generations: &[&[u32]]) -> (TopicName, Vec<HostedTopic>) {
        let topic = TopicName::parse(topic).expect("a name");
        let of = |number: usize| FormerGeneration {
            generation: number as u32,
            layout: layout(generations[number]),
        };
        let last = generations.len() - 1;
        let placement = Placement {
            generation: last as u32,
            layout: layout(generations[last]),
            former: (0..last).map(of).collect(),
        };
        let hosted = [0, 1].map(|number| HostedTopic {
            group: name(number),
            description: TopicDescription {
                name: topic.clone(),
                message_type: MessageType::Fifo,
                queues: generations[last][number],
                created: UnixMillis(1),
                placement: Some(Arc::new(placement.clone())),
                is_mixed: false,
                config: Default::default(),
                revoked_perm: 0,
                reopened: Default::default(),
                runs_since: None,
                stamp: None,
            },
        });
        (topic, hosted.to_vec())
    }

    fn batch(messages: &[(&str, &str)], wanted: Option<usize>) -> Batch {
        let messages = messages.iter().zip(0..).map(|((topic, group), number)| {
            let topic = TopicName::parse(topic).expect("a name");
            let mut message = Message::new(topic, format!("m{number}"), "body".into());
            if !group.is_empty() {
                message.message_type = MessageType::Fifo;
                message.properties.message_group = Some((*group).to_owned());
            }
            message
        });
        Batch::new(messages.collect(), wanted.map(name))
    }

    /// A message group that the layout places in the broker group.
    fn group_in(layout: &QueueLayout, number: usize, before: Option<(&QueueLayout, usize)>) -> String {
        let is_there = |layout: &QueueLayout, hash: u64, number| *layout.place(hash).0 == name(number);
        (0..10_000)
            .map(|key| format!("k{key}"))
            .find(|key| {
                let hash = xxh3_64(key.as_bytes());
                is_there(layout, hash, number)
                    && before.is_none_or(|(layout, number)| is_there(layout, hash, number))
            })
            .expect("one of many")
    }

    #[test]
    fn message_groups_decide_the_broker_group_and_two_of_them_are_refused() {
        let (topic, hosted) = ordered("steps", &[&[3, 3]]);
        let layout = layout(&[3, 3]);
        let (here, there) = (group_in(&layout, 0, None), group_in(&layout, 1, None));
        let topics = OrderedTopics::from([(topic, hosted)]);
        let together = batch(&[("bills", ""), ("steps", &there), ("steps", &there)], None);
        let placed = together.placed(&topics).expect("places");
        assert_eq!(placed.iter().map(|of| of.index).collect::<Vec<_>>(), [1, 2]);
        assert_eq!(together.target(&placed), Ok(Some(name(1))));
        assert_eq!(together.formers(&placed).len(), 0);
        let attempt = together.attempt(&name(1), &placed);
        let (_, queue) = layout.place(xxh3_64(there.as_bytes()));
        assert_eq!(attempt.queues, [(1, queue), (2, queue)]);
        let apart = batch(&[("steps", &here), ("bills", ""), ("steps", &there)], None);
        let refused = apart.target(&apart.placed(&topics).expect("places")).expect_err("two broker groups");
        assert_eq!(
            refused.to_string(),
            format!(
                "message 2: message_group \"{there}\" has its queue in broker group group-1; the batch is for group-0"
            )
        );
        let elsewhere = batch(&[("steps", &here)], Some(1));
        assert!(elsewhere.target(&elsewhere.placed(&topics).expect("places")).is_err());
        let named = batch(&[("bills", "")], Some(1));
        assert_eq!(named.target(&[]), Ok(Some(name(1))));
    }

    #[test]
    fn a_batch_torn_apart_by_a_growth_is_first_asked_for_where_it_was() {
        let (former, present) = (layout(&[3, 3]), layout(&[5, 5]));
        let stays = group_in(&present, 0, Some((&former, 0)));
        let moves = group_in(&present, 1, Some((&former, 0)));
        let topics = OrderedTopics::from([ordered("steps", &[&[3, 3], &[5, 5]])]);
        let batch = batch(&[("steps", &stays), ("bills", ""), ("steps", &moves)], None);
        let placed = batch.placed(&topics).expect("places");
        let formers = batch.formers(&placed);
        assert_eq!(formers.iter().map(|of| of.group.clone()).collect::<Vec<_>>(), [name(0)]);
        let purposes = formers[0].topics.iter().map(|topic| topic.purpose);
        assert_eq!(
            purposes.collect::<Vec<_>>(),
            [Purpose::STORE; 2],
            "asked by what is not served, so not stored"
        );
        assert!(batch.target(&placed).is_err(), "it cannot be stored any more");
    }
}
