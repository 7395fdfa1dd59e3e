//! Which groups carry a topic.
//!
//! What the state here says about a group comes first. A group about which it says nothing is asked
//! through its leader, and the answer is remembered: while it has no leader, the old answer is still
//! the best one, so routes do not change in an election.
//!
//! | Situation | Answer |
//! |---|---|
//! | known in some group here | those groups, and those that said so when asked |
//! | known nowhere here | every group's leader is asked |
//! | asked everywhere, found nowhere | TOPIC_NOT_FOUND; a send creates it where that is allowed |
//! | the same, for a route, where a send would create it | the route it will have (`Metadata::locate_or_expect`) |
//! | not found, and a group could not be asked | held, then a "not now" code: never TOPIC_NOT_FOUND |
//!
//! Routes may be made of a part of the groups. Where a message is *stored* may not: a replica that has
//! just started has not applied its last entries and knows nothing of a topic that its group carries,
//! and a send that passes that group over stores a repeat of what the group holds a second time. So
//! "not there" is believed of a leader only (`Metadata::carrier`, `Metadata::locate_every`).

use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::message::MessageType;
use ledgermq_common::{GroupName, QueueId, TopicName};
use tokio::time::Instant;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Metadata;
use crate::metadata::send_targets::{Carriers, Choice};
use crate::request::topology::TopicKnowledge;
use crate::request::{
    CallContext, Code, DescribeTopic, GroupRequest, GroupResponse, Refused, TopicDescription, answer_by,
    topic_not_found,
};

/// Answers remembered about groups that are not hosted here.
pub const TOPICS_REMEMBERED_MAX: usize = 100_000;
/// A remembered answer older than this is asked for again, in the background.
const FRESH_FOR: Duration = Duration::from_secs(30);
/// "Not there" is believed for a shorter time: somebody may be creating it.
const ABSENCE_FRESH_FOR: Duration = Duration::from_secs(2);
const BRIEF_LOOKUP: Duration = Duration::from_secs(1);

pub(crate) struct CachedTopic {
    description: Option<TopicDescription>,
    asked_at: Instant,
}

/// A topic in one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostedTopic {
    pub group: GroupName,
    pub description: TopicDescription,
}

impl Metadata {
    /// The groups that carry `topic`, by name; never empty.
    pub async fn locate(
        &self,
        context: &CallContext,
        topic: &TopicName,
    ) -> Result<Vec<HostedTopic>, Refused> {
        let cluster = self.router.caller().cluster(answer_by(context)).await?;
        let mut found = Vec::new();
        let (mut absent, mut unknown) = (Vec::new(), Vec::new());
        for group in cluster.groups.keys() {
            match self.router.topology().topic(group, topic) {
                TopicKnowledge::Known(description) => {
                    found.push(HostedTopic { group: group.clone(), description });
                }
                TopicKnowledge::Absent => absent.push(group.clone()),
                TopicKnowledge::Unknown => match self.remembered(context, group, topic) {
                    Some(Some(description)) => found.push(HostedTopic { group: group.clone(), description }),
                    Some(None) => absent.push(group.clone()),
                    None => unknown.push(group.clone()),
                },
            }
        }
        if !found.is_empty() && unknown.is_empty() {
            return Ok(found);
        }
        let to_ask = if found.is_empty() { [unknown, absent].concat() } else { unknown };
        let asked = to_ask.iter().map(|group| self.ask(context, group, topic));
        let mut failed = None;
        for (group, answer) in to_ask.iter().zip(join_all(asked).await) {
            match answer {
                Ok(Some(description)) => found.push(HostedTopic { group: group.clone(), description }),
                Ok(None) => {}
                Err(refused) => failed = Some(refused),
            }
        }
        match (found.is_empty(), failed) {
            (false, _) => {
                found.sort_by(|a, b| a.group.cmp(&b.group));
                Ok(found)
            }
            (true, Some(failed)) => Err(failed),
            (true, None) => Err(topic_not_found(topic.as_str())),
        }
    }

    /// The same for a route. SDKs ask for one before their first send, and consumers may come before the
    /// first message: where a send creates the topic, they are told of the queues it will have. To create it
    /// here would bring back a topic that was deleted, for as long as anybody reads it.
    pub async fn locate_or_expect(
        &self,
        context: &CallContext,
        topic: &TopicName,
    ) -> Result<Vec<HostedTopic>, Refused> {
        let located = self.locate(context, topic).await;
        match &located {
            Err(refused) if refused.code == Code::TopicNotFound => {}
            _ => return located,
        }
        if !self.router.topology().auto_create_topics() {
            return located;
        }
        let cluster = self.router.caller().cluster(answer_by(context)).await?;
        let expected = cluster.groups.keys().map(|group| HostedTopic {
            group: group.clone(),
            description: TopicDescription {
                name: topic.clone(),
                message_type: MessageType::Normal,
                queues: self.router.topology().default_queues(),
                created: self.router.now(),
                placement: None,
                is_mixed: false,
                config: Default::default(),
                revoked_perm: 0,
                reopened: Default::default(),
            },
        });
        Ok(expected.collect())
    }

    /// The groups that carry `topic`, by name; never empty, and never a part of them: what a replica here
    /// does not know of is asked for at the leader, and a group that cannot be asked fails the whole.
    pub(crate) async fn locate_every(
        &self,
        context: &CallContext,
        topic: &TopicName,
    ) -> Result<Vec<HostedTopic>, Refused> {
        let cluster = self.router.caller().cluster(answer_by(context)).await?;
        let described = cluster.groups.keys().map(|group| self.described_by(context, group, topic));
        let mut found = Vec::new();
        for (group, description) in cluster.groups.keys().zip(join_all(described).await) {
            if let Some(description) = description? {
                found.push(HostedTopic { group: group.clone(), description });
            }
        }
        if found.is_empty() {
            return Err(topic_not_found(topic.as_str()));
        }
        Ok(found)
    }

    /// The group that takes a message with this id: of those that carry the topic, the first in an order
    /// that the id alone decides. A repeat, through whichever node, meets the message-id window that
    /// remembers its first try; and a group without a leader keeps nobody from the groups before it.
    ///
    /// With the type of the topic. For a group that got the topic later, see [`crate::metadata::send_targets`].
    pub(crate) async fn carrier(
        &self,
        context: &CallContext,
        topic: &TopicName,
        message_id: &str,
    ) -> Result<(Carriers, MessageType), Refused> {
        let cluster = self.router.caller().cluster(answer_by(context)).await?;
        let order = order_for(message_id, cluster.groups.keys());
        let (mut choice, mut message_type) = (Choice::default(), None);
        for group in &order {
            if let Some(description) = self.described_by(context, group, topic).await? {
                message_type = Some(description.message_type);
                if choice.consider(group, &[description], self.router.now()) {
                    break;
                }
            }
        }
        if let Some(found) = choice.made().zip(message_type) {
            return Ok(found);
        }
        let made = Box::pin(self.create_everywhere(context, &order, topic, None)).await?;
        let first = made.into_iter().next().ok_or_else(|| topic_not_found(topic.as_str()))?;
        Ok((
            Carriers { asked_first: Vec::new(), chosen: first.group, is_keyed: false },
            first.description.message_type,
        ))
    }

    /// Returns the topic as this node knows it in `group`. The leader is asked only if nothing about the group is
    /// known here, and briefly: this is for topics that have a route whether or not they exist.
    pub async fn known_topic(
        &self,
        context: &CallContext,
        group: &GroupName,
        topic: &TopicName,
    ) -> Option<TopicDescription> {
        if matches!(self.router.topology().topic(group, topic), TopicKnowledge::Absent) {
            return None;
        }
        let deadline = context.deadline.min(Instant::now() + BRIEF_LOOKUP);
        self.described_by(&CallContext { deadline, ..context.clone() }, group, topic).await.ok().flatten()
    }

    /// The topic as `group` has it; what is not known here its leader says.
    pub(crate) async fn described_by(
        &self,
        context: &CallContext,
        group: &GroupName,
        topic: &TopicName,
    ) -> Result<Option<TopicDescription>, Refused> {
        match self.router.topology().topic(group, topic) {
            TopicKnowledge::Known(description) => Ok(Some(description)),
            TopicKnowledge::Absent | TopicKnowledge::Unknown => {
                match self.remembered(context, group, topic) {
                    Some(known) => Ok(known),
                    // Boxed, as all that is rare on the way of a send: it would make every send's task larger.
                    None => Box::pin(self.ask(context, group, topic)).await,
                }
            }
        }
    }

    /// The topic as the broker group has it that a client has chosen. One that is nowhere is made everywhere,
    /// where that is allowed, with the `queues` that the client asks for.
    pub async fn topic_in(
        &self,
        context: &CallContext,
        group: &GroupName,
        topic: &TopicName,
        queues: Option<u32>,
    ) -> Result<TopicDescription, Refused> {
        if let Some(description) = self.described_by(context, group, topic).await? {
            return Ok(description);
        }
        match Box::pin(self.locate_every(context, topic)).await {
            Ok(_) => return Err(topic_not_found(topic.as_str())),
            Err(refused) if refused.code == Code::TopicNotFound => {}
            Err(refused) => return Err(refused),
        }
        let cluster = self.router.caller().cluster(answer_by(context)).await?;
        let groups: Vec<GroupName> = cluster.groups.keys().cloned().collect();
        let made = Box::pin(self.create_everywhere(context, &groups, topic, queues)).await?;
        let here = made.into_iter().find(|made| made.group == *group);
        here.map(|here| here.description).ok_or_else(|| topic_not_found(topic.as_str()))
    }

    /// Makes a topic that is nowhere, where that is allowed; in the order of `groups`.
    ///
    /// In all of them before the first message is stored: with a part of the groups its repeat could go
    /// to another one.
    pub(crate) async fn create_everywhere(
        &self,
        context: &CallContext,
        groups: &[GroupName],
        topic: &TopicName,
        queues: Option<u32>,
    ) -> Result<Vec<HostedTopic>, Refused> {
        if !self.router.topology().auto_create_topics() {
            return Err(topic_not_found(topic.as_str()));
        }
        let create = DescribeTopic { name: topic.clone(), create_if_missing: true, queues };
        let asked = groups.iter().map(|group| self.describe_at_leader(context, group, create.clone()));
        let mut made = Vec::new();
        for (group, answer) in groups.iter().zip(join_all(asked).await) {
            if let Some(description) = answer? {
                made.push(HostedTopic { group: group.clone(), description });
            }
        }
        Ok(made)
    }

    /// The leader of `group` says that it does not carry `topic`.
    pub(crate) fn forget_topic(&self, group: &GroupName, topic: &TopicName) {
        self.topics.lock().remove(&(topic.clone(), group.clone()));
    }

    /// `None`: not remembered; `Some(None)`: it was not there a moment ago.
    pub(crate) fn remembered(
        &self,
        context: &CallContext,
        group: &GroupName,
        topic: &TopicName,
    ) -> Option<Option<TopicDescription>> {
        let mut topics = self.topics.lock();
        let cached = topics.get_mut(&(topic.clone(), group.clone()))?;
        let age = cached.asked_at.elapsed();
        match &cached.description {
            None => (age < ABSENCE_FRESH_FOR).then_some(None),
            Some(description) => {
                let description = description.clone();
                if age >= FRESH_FOR {
                    // One refresh per period, however many requests find it stale.
                    cached.asked_at = Instant::now();
                    self.refresh(context, group, topic);
                }
                Some(Some(description))
            }
        }
    }

    fn refresh(&self, context: &CallContext, group: &GroupName, topic: &TopicName) {
        let (metadata, group, topic) = (self.clone(), group.clone(), topic.clone());
        let mut context = context.clone();
        context.deadline = Instant::now() + FRESH_FOR / 2;
        tokio::spawn(async move {
            // A failure leaves the old answer in place, which is the point of remembering it.
            let _ = metadata.ask(&context, &group, &topic).await;
        });
    }

    pub(crate) async fn ask(
        &self,
        context: &CallContext,
        group: &GroupName,
        topic: &TopicName,
    ) -> Result<Option<TopicDescription>, Refused> {
        let describe = DescribeTopic { name: topic.clone(), create_if_missing: false, queues: None };
        self.describe_at_leader(context, group, describe).await
    }

    async fn describe_at_leader(
        &self,
        context: &CallContext,
        group: &GroupName,
        describe: DescribeTopic,
    ) -> Result<Option<TopicDescription>, Refused> {
        let topic = describe.name.clone();
        let request = GroupRequest::DescribeTopic(describe);
        let description = match self.router.call(group, context, &request).await? {
            GroupResponse::Topics(mut topics) => topics.pop(),
            GroupResponse::Refused(refused) if refused.code == Code::TopicNotFound => None,
            other => return Err(other.into_error(group)),
        };
        let mut topics = self.topics.lock();
        if topics.len() >= TOPICS_REMEMBERED_MAX {
            // Names that do not exist must not push out the others for long; starting over costs one
            // question per topic in use.
            topics.clear();
        }
        let cached = CachedTopic { description: description.clone(), asked_at: Instant::now() };
        topics.insert((topic, group.clone()), cached);
        Ok(description)
    }
}

/// Rendezvous hashing: with one group more or less, the ids of the others stay where they are.
pub(crate) fn order_for<'a>(message_id: &str, groups: impl Iterator<Item = &'a GroupName>) -> Vec<GroupName> {
    let mut weighed: Vec<_> = groups
        .map(|group| {
            let seed = xxh3_64(group.as_str().as_bytes());
            (xxh3_64_with_seed(message_id.as_bytes(), seed), group)
        })
        .collect();
    weighed.sort_unstable();
    weighed.into_iter().rev().map(|(_, group)| group.clone()).collect()
}

/// Over the queues of all groups in the order of the groups' names. A topic of type LITE never grows.
pub(crate) fn place_lite<'a>(hosted: &'a [HostedTopic], lite_topic: &str) -> (&'a HostedTopic, QueueId) {
    assert!(!hosted.is_empty(), "a located topic is somewhere");
    let queues: u64 = hosted.iter().map(|hosted| u64::from(hosted.description.queues.max(1))).sum();
    let mut place = xxh3_64(lite_topic.as_bytes()) % queues;
    for hosted in hosted {
        let here = u64::from(hosted.description.queues.max(1));
        if place < here {
            return (hosted, QueueId(u32::try_from(place).unwrap_or(u32::MAX)));
        }
        place -= here;
    }
    unreachable!("the place lies within the sum")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_spread_over_the_groups_and_stay_when_one_is_added() {
        let names: Vec<_> =
            (1..=4).map(|number| GroupName::parse(&format!("group-{number}")).expect("a name")).collect();
        let first = |id: &str, groups: &[GroupName]| order_for(id, groups.iter())[0].clone();
        let ids: Vec<_> = (0..4_000).map(|number| format!("message {number}")).collect();
        for name in &names {
            let share = ids.iter().filter(|id| first(id, &names) == *name).count();
            assert!((850..1_150).contains(&share), "{name} takes {share} of {}", ids.len());
        }
        for id in &ids {
            let (three, four) = (first(id, &names[..3]), first(id, &names));
            assert!(four == three || four == names[3], "{id} moved from {three} to {four}");
        }
    }
}
