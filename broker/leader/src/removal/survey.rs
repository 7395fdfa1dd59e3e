//! What keeps a broker group in the cluster: what cannot leave it, and what it still owes.
//!
//! A retained message is owed to every consumer group that reads its topic in any broker group, and to the sessions that
//! are behind it. If the topic has no consumer group, it is owed to the first one, until it expires.

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_common::names::{DEAD_LETTER_TOPIC_PREFIX, TRACE_TOPIC, excerpt};
use ledgermq_common::topic_config::RETENTION_WEEK;
use ledgermq_common::topic_stamp::is_group_local;
use ledgermq_common::{GroupName, QueueId, features};
use ledgermq_edge::Edge;
use ledgermq_edge::request::{CallFailed, Refused};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::removal_step::{FindReaders, Kind, Part};
use ledgermq_proto::admin::removal_step_result::Readers;
use ledgermq_state::{MessageType, RemovalStage, TopicView};

use super::{Remover, Surveyed, call, context, name_of, topic_name};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::mqtt::backlogs::readers_of;

const OBSTACLES_MAX: usize = 100;
const TOPICS_PER_CALL: usize = 256;
const COPY: &str = "move its clients and data to a topic that is created with `--group` in other broker groups, and delete it";

struct Survey<'a> {
    remover: &'a Remover,
    edge: &'a Edge,
    found: wire::GroupRemoval,
    /// By broker group and topic. `None` for a group with an older member, which is asked for each topic.
    subscribers: BTreeMap<GroupName, Option<BTreeMap<String, BTreeSet<String>>>>,
}

pub(super) async fn survey(remover: &Remover, edge: &Edge) -> Surveyed {
    let (state, removal) = (&remover.kernel.state, remover.kernel.state.removal());
    let mut survey = Survey {
        remover,
        edge,
        found: wire::GroupRemoval { stage: name_of(removal.stage), ..Default::default() },
        subscribers: BTreeMap::new(),
    };
    if matches!(removal.stage, RemovalStage::Finishing | RemovalStage::Returning) {
        return Ok(survey.found);
    }
    let home = edge.router().home_group(&context()).await?;
    if home == remover.kernel.name {
        let reason =
            "it is the home group, which stores the directory, users, Kafka's groups and MQTT's sessions";
        survey.add(true, "", reason, "move it to other nodes with `ledgermq admin cluster replace-node`");
        return Ok(survey.found);
    }
    if removal.stage == RemovalStage::Closing {
        survey.add(false, "", "sends are moving to other broker groups", "that takes about a minute");
    }
    let left_ms =
        removal.retry_window_ms.saturating_sub(remover.kernel.now().saturating_ms_since(removal.since));
    if removal.stage == RemovalStage::Closed && left_ms > 0 {
        let reason = format!("it recognizes retries for another {} min", left_ms.div_ceil(60_000));
        survey.add(false, "", &reason, "wait, or shorten that with `--retry-window`");
    }
    let (stored, mut topics) = (state.messages_ever_stored(), state.each_topic().peekable());
    while topics.peek().is_some() {
        let page = Vec::from_iter(topics.by_ref().take(TOPICS_PER_CALL));
        survey.topics(&home, &page).await?;
    }
    // In this order, so that a message which moves between a queue and a timer meanwhile is seen in one of them.
    let halves = state.half_messages().iter().map(|(_, count)| count).sum();
    for (count, what, remedy) in [
        (state.timers_pending(), "delayed messages and retries are not due yet", "wait, or recall them"),
        (halves, "half messages are undecided", "commit them or roll them back"),
        (state.count_conflicts(|_| true) as u64, "transaction conflicts are open", "resolve them"),
    ] {
        if count > 0 {
            survey.add(false, "", &format!("{count} {what}"), remedy);
        }
    }
    if removal.stage == RemovalStage::Closed
        && survey.found.obstacles.is_empty()
        && state.messages_ever_stored() != stored
    {
        survey.add(false, "", "messages have just arrived", "let their consumers catch up");
    }
    Ok(survey.found)
}

/// On the leader of the home group.
pub(super) async fn find_readers(kernel: &Kernel, request: &FindReaders) -> Vec<Readers> {
    let mut found = Vec::new();
    let readers = readers_of(kernel, &request.group, &request.parts).await;
    for (Part { topic, .. }, shares) in request.parts.iter().zip(readers) {
        found.push(Readers {
            topic: topic.clone(),
            partition_group: kernel.state.partition_groups_of(topic).pop(),
            has_session_behind: shares.is_none(),
            shares: shares.unwrap_or_default(),
        });
    }
    found
}

impl Survey<'_> {
    fn add(&mut self, is_blocking: bool, topic: &str, reason: &str, remedy: &str) {
        let ([topic, reason, remedy], all) =
            ([topic, reason, remedy].map(str::to_owned), &mut self.found.obstacles);
        let at = all.partition_point(|of| of.is_blocking || !is_blocking);
        all.insert(at, wire::RemovalObstacle { topic, reason, remedy, is_blocking });
        all.truncate(OBSTACLES_MAX);
    }

    async fn topics(&mut self, home: &GroupName, topics: &[TopicView]) -> Result<(), Ended> {
        let part = |topic: &TopicView| {
            let ranges = self.remover.kernel.state.queue_ranges(topic.id).unwrap_or_default();
            Part {
                topic: topic.name.clone(),
                ends: ranges.iter().map(|of| if of.is_empty() { 0 } else { of.end }).collect(),
            }
        };
        let find = FindReaders {
            group: self.remover.kernel.name.to_string(),
            parts: topics.iter().map(part).collect(),
        };
        let readers = call(self.edge, home, Kind::FindReaders(find)).await?.readers;
        let mut readers: BTreeMap<_, _> = readers.into_iter().map(|of| (of.topic.clone(), of)).collect();
        for topic in topics {
            let missing = || Refused::from(CallFailed::WrongAnswer { group: home.clone() });
            self.topic(topic, readers.remove(&topic.name).ok_or_else(missing)?).await?;
        }
        Ok(())
    }

    async fn subscribers_in(&mut self, group: &GroupName, topic: &str) -> Result<BTreeSet<String>, Refused> {
        let (metadata, context) = (self.edge.metadata(), &context());
        if !self.subscribers.contains_key(group) {
            let all = match self.edge.router().all_know(context, group, features::SUBSCRIBER_LISTS).await? {
                true => Some(metadata.subscribers_in(context, group, "").await?),
                false => None,
            };
            self.subscribers.insert(group.clone(), all);
        }
        let found = match self.subscribers.get_mut(group) {
            Some(Some(all)) => all.remove(topic),
            _ => metadata.subscribers_in(context, group, topic).await?.remove(topic),
        };
        Ok(found.unwrap_or_default())
    }

    async fn topic(&mut self, topic: &TopicView, readers: Readers) -> Result<(), Ended> {
        let (remover, name) = (self.remover, topic.name.as_str());
        let (state, parsed) = (&remover.kernel.state, topic_name(name)?);
        let (retained, letters_of) =
            (state.retained_messages(topic.id), name.strip_prefix(DEAD_LETTER_TOPIC_PREFIX));
        self.found.retained_messages += retained;
        let mut groups = vec![remover.kernel.name.clone()];
        if !is_group_local(name) && name != TRACE_TOPIC {
            let mut others = self.edge.metadata().locate_every(&context(), &parsed).await?;
            others.retain(|of| of.group != remover.kernel.name);
            let takes_sends = topic.config.may_write() && topic.write_queues() > 0;
            if let Some(reason) = why_fixed(remover, topic, &readers) {
                self.add(true, name, &reason, COPY);
            } else if !others.iter().any(|of| !takes_sends || of.description.writable_queues() > 0) {
                self.add(
                    true,
                    name,
                    "no other broker group takes its messages",
                    "run `ledgermq admin topic spread`, or delete it",
                );
            }
            groups.extend(others.into_iter().map(|of| of.group));
        }
        if retained == 0 || self.found.obstacles.len() >= OBSTACLES_MAX {
            return Ok(());
        }
        if readers.has_session_behind {
            self.add(
                false,
                name,
                "an MQTT session has not read all its messages",
                "let it connect, or delete the session",
            );
        }
        let mut subscribers = BTreeSet::new();
        for group in &groups {
            subscribers.extend(self.subscribers_in(group, name).await?);
        }
        subscribers.extend(readers.shares);
        subscribers.remove(ledgermq_state::REDRIVE_CONSUMER_GROUP);
        let unread = letters_of.map_or(retained, |group| state.open_dead_letters(group));
        if subscribers.is_empty() && unread > 0 && name != TRACE_TOPIC {
            let remedy = if letters_of.is_some() {
                "redrive or consume them, or let them expire"
            } else {
                "consume them, or let them expire"
            };
            self.add(false, name, &format!("no consumer group has read its {unread} messages"), remedy);
        }
        for subscriber in subscribers {
            let lags = state.queue_lags(
                state.consumer_group(&subscriber).map(|of| of.id),
                topic.id,
                remover.kernel.now(),
            );
            let lag: u64 = lags.iter().map(|of| of.messages()).sum();
            if lag > 0 {
                let reason =
                    format!("consumer group \"{}\" has not consumed {lag} messages", excerpt(&subscriber));
                self.add(false, name, &reason, "run its consumers, or reset or delete the consumer group");
            }
        }
        Ok(())
    }
}

/// Why the topic cannot do without its queues in this broker group.
fn why_fixed(remover: &Remover, topic: &TopicView, readers: &Readers) -> Option<String> {
    let has_producer = |queue| !remover.kernel.state.active_producers(topic.id, QueueId(queue), 1).is_empty();
    if topic.settings.message_type == MessageType::Lite {
        Some("its lite topics cannot move".to_owned())
    } else if topic.config.is_compacted() {
        Some("it is compacted, and its keys cannot move".to_owned())
    } else if let Some(group) = &readers.partition_group {
        Some(format!(
            "Kafka group \"{}\" has offsets by its partition numbers, which would change",
            excerpt(group)
        ))
    } else if topic.config.get(&RETENTION_WEEK) == Some("true")
        || (0..topic.settings.queues).any(has_producer)
        || (remover.producers.has_partition_writes(topic.id)
            && remover.kernel.state.removal().stage != RemovalStage::Closed)
    {
        Some("Kafka clients use its partition numbers, which would change".to_owned())
    } else {
        None
    }
}
