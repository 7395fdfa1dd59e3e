//! Which groups carry a topic.
//!
//! A replica on this node answers for its group. Any other group is asked through its leader, and the answer is
//! cached; while the group has no leader the old answer stays, so routes do not change in an election.
//!
//! | Known on this node | The groups to ask are |
//! |---|---|
//! | a part with a stamp | those of the stamp, which the leader of any of them confirms |
//! | no part | those that the directory lists; if it does not respond, those in the stamp of the first part found |
//! | a part without a stamp | all |
//!
//! If none has the topic, the result is TOPIC_NOT_FOUND, and a send creates it where that is allowed. If one of them
//! cannot be asked, the request is held, and then fails with a retryable code.
//!
//! Routes may be made of a part of the groups. Where a message is *stored* may not: a replica that has
//! just started has not applied its last entries and knows nothing of a topic that its group carries,
//! and a send that passes that group over stores a repeat of what the group holds a second time. So
//! "not there" is trusted only from a leader (`Metadata::carrier`, `Metadata::locate_every`).

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use ledgermq_common::message::MessageType;
use ledgermq_common::topic_stamp::is_group_local;
use ledgermq_common::{GroupName, QueueId, TopicName};
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Metadata;
use super::directory::{POLL, topic_subject};
use crate::metadata::send_targets::{Carriers, Search};
use crate::request::topology::{ClusterView, TopicKnowledge};
use crate::request::{
    CallContext, Code, Condition, DescribeTopic, GroupRequest, GroupResponse, Refused, TopicDescription,
    answer_by, topic_not_found,
};

/// Answers remembered about groups that are not hosted here.
pub const TOPICS_REMEMBERED_MAX: usize = 100_000;
/// A remembered answer older than this is asked for again, in the background.
const FRESH_FOR: Duration = Duration::from_secs(30);
/// "Not there" is cached for a shorter time: somebody may be creating it.
const ABSENCE_FRESH_FOR: Duration = Duration::from_secs(2);
const BRIEF_LOOKUP: Duration = Duration::from_secs(1);
/// How long a lookup waits for a leader that it can do without.
const OPTIONAL_LOOKUP: Duration = Duration::from_millis(400);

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

impl HostedTopic {
    /// Whether the stamp of this part names the group.
    fn lists(&self, cluster: &ClusterView, group: &GroupName) -> bool {
        let stamp = self.description.stamp.as_ref().zip(cluster.groups.get(group));
        stamp.is_some_and(|(stamp, group)| stamp.groups.contains(&group.id.get()))
    }
}

/// The context of a send to `group` whose queues were chosen by these parts. The leader responds with `Moved` if one
/// of the topics has changed since.
pub(crate) fn placed_by<'a>(
    context: &CallContext,
    group: &GroupName,
    parts: impl IntoIterator<Item = &'a HostedTopic>,
) -> CallContext {
    let there = parts.into_iter().filter(|part| part.group == *group).map(|part| &part.description);
    context
        .on_condition(Condition::Epochs(there.map(|topic| (topic.name.to_string(), topic.epoch())).collect()))
}

/// Whether the parts have one stamp, and are all that it names.
pub(crate) fn is_consistent(parts: &[HostedTopic]) -> bool {
    let first = parts.first().and_then(|part| part.description.stamp.as_ref());
    first.is_none_or(|stamp| stamp.groups.len() == parts.len())
        && parts.iter().all(|part| part.description.stamp.as_ref() == first)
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
        let is_listed = |group: &GroupName| found.iter().any(|part| part.lists(&cluster, group));
        let mut to_ask = unknown;
        to_ask.extend(absent.into_iter().filter(|group| found.is_empty() || is_listed(group)));
        if !to_ask.iter().all(is_listed) {
            let excluded = Box::pin(self.exclude_groups(context, &cluster, topic)).await;
            to_ask.retain(|group| !excluded.contains(group));
        }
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
                runs_since: None,
                stamp: None,
            },
        });
        Ok(expected.collect())
    }

    /// The groups that carry `topic`, by name; never empty, and never a part of them: what a replica here
    /// does not know of is asked for at the leader, and a group that cannot be asked fails the whole.
    pub async fn locate_every(
        &self,
        context: &CallContext,
        topic: &TopicName,
    ) -> Result<Vec<HostedTopic>, Refused> {
        let cluster = self.router.caller().cluster(answer_by(context)).await?;
        let mut found = Vec::new();
        for group in cluster.groups.keys() {
            if let Some(description) = self.described_by(context, group, topic).await? {
                found.push(HostedTopic { group: group.clone(), description });
            }
        }
        if found.is_empty() {
            return Err(topic_not_found(topic.as_str()));
        }
        if is_consistent(&found) { Ok(found) } else { Box::pin(self.ask_every(context, topic, &found)).await }
    }

    /// What the leaders say now of a topic that had the `known` parts. It waits while a part that a stamp names is
    /// being created, unless a generation says where sends go.
    pub(crate) async fn ask_every(
        &self,
        context: &CallContext,
        topic: &TopicName,
        known: &[HostedTopic],
    ) -> Result<Vec<HostedTopic>, Refused> {
        let (mut parts, mut is_asked) = (known.to_vec(), false);
        loop {
            let cluster = self.router.cluster(context).await?;
            let names = |part: &HostedTopic, group: &GroupName| {
                let is_placed =
                    part.description.placement.as_ref().is_some_and(|of| of.layout.queues_of(group) > 0);
                part.group == *group || is_placed || part.lists(&cluster, group)
            };
            let groups = Vec::from_iter(
                cluster.groups.keys().filter(|group| parts.iter().any(|part| names(part, group))),
            );
            if is_asked {
                let stamps = parts.iter().filter_map(|part| part.description.stamp.as_ref());
                let named = stamps.map(|stamp| stamp.groups.len()).fold(groups.len(), usize::max);
                if named == parts.len() || parts.iter().any(|part| part.description.placement.is_some()) {
                    break;
                }
                if Instant::now() + POLL >= answer_by(context) {
                    return Err(Refused::new(
                        Code::HaNotAvailable,
                        format!("topic {topic} lacks a part in one of its broker groups; retry"),
                    ));
                }
                sleep(POLL).await;
            }
            let answers =
                join_all(Vec::from_iter(groups.iter().map(|group| self.ask(context, group, topic)))).await;
            (parts, is_asked) = (Vec::new(), true);
            for (group, answer) in groups.into_iter().zip(answers) {
                parts.extend(answer?.map(|description| HostedTopic { group: group.clone(), description }));
            }
        }
        if parts.is_empty() { Err(topic_not_found(topic.as_str())) } else { Ok(parts) }
    }

    /// The group that takes a message with this id: of those that carry the topic, the first in an order
    /// that the id or its run decides. A repeat, through whichever node, meets the message-id window that
    /// remembers its first try; and a group without a leader keeps nobody from the groups before it.
    ///
    /// With the type of the topic. For a group that got the topic later, see [`crate::metadata::send_targets`].
    pub(crate) async fn carrier(
        &self,
        context: &CallContext,
        topic: &TopicName,
        message_id: &str,
        queue: Option<QueueId>,
    ) -> Result<(Carriers, MessageType), Refused> {
        let cluster = self.router.caller().cluster(answer_by(context)).await?;
        let mut made: Vec<HostedTopic> = Vec::new();
        loop {
            let (mut search, mut message_type) =
                (Search::new(&cluster, message_id, queue, self.router.now()), None);
            while let Some(group) = search.next_group() {
                let description = match made.iter().find(|made| made.group == group) {
                    Some(made) => Some(made.description.clone()),
                    None if made.is_empty() => self.described_by(context, &group, topic).await?,
                    None => None,
                };
                if let Some(description) = description {
                    message_type = Some(description.message_type);
                    search.consider(&group, &[description]);
                }
            }
            if let Some(found) = search.made().zip(message_type) {
                return Ok(found);
            }
            if made.is_empty() {
                let order = order_for(message_id, cluster.groups.keys());
                made = Box::pin(self.create_everywhere(context, &order, topic, None)).await?;
            }
            if !made.iter().any(|made| cluster.groups.contains_key(&made.group)) {
                return Err(topic_not_found(topic.as_str()));
            }
        }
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
                    None => Box::pin(self.look_up(context, group, topic)).await,
                }
            }
        }
    }

    async fn look_up(
        &self,
        context: &CallContext,
        group: &GroupName,
        topic: &TopicName,
    ) -> Result<Option<TopicDescription>, Refused> {
        let cluster = self.router.cluster(context).await?;
        let is_listed = self.newest_part(&cluster, topic).is_some_and(|part| part.lists(&cluster, group));
        if !is_listed && self.exclude_groups(context, &cluster, topic).await.contains(group) {
            return Ok(None);
        }
        self.ask(context, group, topic).await
    }

    /// The groups that a reader of an existing topic can leave out. None, if that cannot be found out quickly.
    pub async fn groups_without(&self, context: &CallContext, topic: &TopicName) -> Vec<GroupName> {
        let Some(cluster) = self.router.topology().cluster().filter(|of| of.groups.len() > 1) else {
            return Vec::new();
        };
        if let Some(part) = self.newest_part(&cluster, topic) {
            let others =
                Vec::from_iter(cluster.groups.keys().filter(|group| !part.lists(&cluster, group)).cloned());
            if part.description.stamp.is_some()
                && others.iter().all(|group| self.remembered(context, group, topic) == Some(None))
            {
                return others;
            }
        }
        let others = timeout(BRIEF_LOOKUP, Box::pin(self.exclude_groups(context, &cluster, topic))).await;
        others.ok().filter(|others| others.len() < cluster.groups.len()).unwrap_or_default()
    }

    /// Returns the groups that need not be asked, because they lack the topic, and caches that.
    async fn exclude_groups(
        &self,
        context: &CallContext,
        cluster: &ClusterView,
        topic: &TopicName,
    ) -> Vec<GroupName> {
        let Some(ids) = self.group_ids(context, cluster, topic).await else { return Vec::new() };
        let others = cluster.groups.values().filter(|group| !ids.contains(&group.id.get()));
        let others = Vec::from_iter(others.map(|group| group.name.clone()));
        others.iter().for_each(|group| self.remember(group, topic, None));
        others
    }

    /// The groups that may have the topic; `None` means any.
    async fn group_ids(
        &self,
        context: &CallContext,
        cluster: &ClusterView,
        topic: &TopicName,
    ) -> Option<BTreeSet<u32>> {
        if cluster.groups.len() == 1 || is_group_local(topic.as_str()) {
            return None;
        }
        let of_stamp = |part: &TopicDescription| Some(part.stamp.as_ref()?.groups.iter().copied().collect());
        if let Some(known) = self.newest_part(cluster, topic) {
            let ids = of_stamp(&known.description)?;
            let listed = cluster.groups.keys().filter(|group| known.lists(cluster, group)).collect();
            match timeout(OPTIONAL_LOOKUP, self.first_part(context, listed, topic)).await {
                Ok(Some(part)) => return of_stamp(&part),
                // Without one of these leaders, the topic cannot get another group.
                Err(_) => return Some(ids),
                Ok(None) => {}
            }
        }
        if let Ok(Ok(listing)) =
            timeout(OPTIONAL_LOOKUP, self.listing(context, vec![topic_subject(topic)])).await
            && let Some(ids) = listing.ids_of(topic.as_str())
        {
            return Some(ids);
        }
        of_stamp(&self.first_part(context, cluster.groups.keys().collect(), topic).await?)
    }

    /// The part of the first of these leaders that responds with one.
    async fn first_part(
        &self,
        context: &CallContext,
        groups: Vec<&GroupName>,
        topic: &TopicName,
    ) -> Option<TopicDescription> {
        let mut asked =
            FuturesUnordered::from_iter(groups.into_iter().map(|group| self.ask(context, group, topic)));
        while let Some(answer) = asked.next().await {
            if let Ok(Some(part)) = answer {
                return Some(part);
            }
        }
        None
    }

    /// Of the replicas and the cache, however old.
    fn newest_part(&self, cluster: &ClusterView, topic: &TopicName) -> Option<HostedTopic> {
        let parts = cluster.groups.keys().filter_map(|group| {
            let description = match self.router.topology().topic(group, topic) {
                TopicKnowledge::Known(description) => description,
                _ => self.topics.lock().get(&(topic.clone(), group.clone()))?.description.clone()?,
            };
            Some(HostedTopic { group: group.clone(), description })
        });
        parts.max_by_key(|part| part.description.epoch())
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
        // The directory lists a built-in topic a moment after its group has created it.
        if let Some(description) = Box::pin(self.ask(context, group, topic)).await? {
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

    /// The topic has changed.
    pub(super) fn forget_parts(&self, topic: &str) {
        if let (Some(cluster), Ok(topic)) = (self.router.topology().cluster(), TopicName::parse(topic)) {
            cluster.groups.keys().for_each(|group| self.forget_topic(group, &topic));
        }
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
        let description = self.describe_at_leader(context, group, topic).await?;
        self.remember(group, topic, description.clone());
        Ok(description)
    }

    pub(super) async fn describe_at_leader(
        &self,
        context: &CallContext,
        group: &GroupName,
        topic: &TopicName,
    ) -> Result<Option<TopicDescription>, Refused> {
        let describe = DescribeTopic { name: topic.clone(), create_if_missing: false, queues: None };
        match self.router.call(group, context, &GroupRequest::DescribeTopic(describe)).await? {
            GroupResponse::Topics(mut topics) => Ok(topics.pop()),
            GroupResponse::Refused(refused) if refused.code == Code::TopicNotFound => Ok(None),
            other => Err(other.into_error(group)),
        }
    }

    fn remember(&self, group: &GroupName, topic: &TopicName, description: Option<TopicDescription>) {
        let mut topics = self.topics.lock();
        if topics.len() >= TOPICS_REMEMBERED_MAX {
            // Names that do not exist must not push out the others for long; starting over costs one
            // question per topic in use.
            topics.clear();
        }
        topics.insert((topic.clone(), group.clone()), CachedTopic { description, asked_at: Instant::now() });
    }
}

/// Rendezvous hashing: with one group more or less, the ids of the others stay where they are.
pub(crate) fn order_for<'a>(
    key: impl AsRef<[u8]>,
    groups: impl Iterator<Item = &'a GroupName>,
) -> Vec<GroupName> {
    let mut weighed: Vec<_> = groups.map(|group| weight(key.as_ref(), group)).collect();
    weighed.sort_unstable();
    weighed.into_iter().rev().map(|(_, group)| group.clone()).collect()
}

/// The group with the greatest is the first in [`order_for`].
pub(crate) fn weight<'a>(key: &[u8], group: &'a GroupName) -> (u64, &'a GroupName) {
    (xxh3_64_with_seed(key, xxh3_64(group.as_str().as_bytes())), group)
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
