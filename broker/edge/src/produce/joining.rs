//! Lets a front sort single sends by broker group before it joins them into one request (ADR 0069).
//!
//! The choice is the one that `Producer::send` makes for each message, so a retry meets the same deduplication window
//! whether or not it is joined. It never waits: a broker group without a leader must not delay the sends of others.

use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::{Message, MessageType};
use ledgermq_common::{FeatureLevel, QueueLayout, TopicName};

use super::Producer;
use super::order::{group_of, hash_of, only_generation};
use crate::metadata::runs::Run;
use crate::metadata::send_targets::{Choice, Routing};
use crate::metadata::topics::{HostedTopic, placed_by, weight};
use crate::policy::admission::Admitted;
use crate::request::topology::TopicKnowledge;
use crate::request::{CallContext, Refused, Stored};

/// A topic in which a message has one place, so no other broker group has to be asked for its first attempt.
pub struct JoinableTopic {
    /// There is at least one.
    parts: Vec<HostedTopic>,
    /// Of a FIFO topic: its generation and queues.
    order: Option<(u32, Arc<QueueLayout>)>,
    /// The cluster has several broker groups.
    has_runs: bool,
    now: UnixMillis,
}

/// Sends with equal destinations may be joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Destination {
    /// Its position among the parts of the topic.
    part: usize,
    is_by_run: bool,
}

impl JoinableTopic {
    /// Returns where a message goes, and sets the queue of a FIFO message. `None` if it must go through
    /// [`Producer::send`], because the broker group that delegates its id may have an attempt.
    pub fn place(&self, message: &mut Message) -> Option<Destination> {
        if let Some((_, layout)) = &self.order {
            let (group, queue) = layout.place(hash_of(group_of(message)));
            message.queue = Some(queue);
            let part = self.parts.iter().position(|part| part.group == *group)?;
            return Some(Destination { part, is_by_run: false });
        }
        let part = self.first_for(message.id.as_bytes());
        let run = if self.has_runs && message.queue.is_none() { Run::of(&message.id) } else { None };
        let runs_since = self.parts[part].description.runs_since;
        match run.and_then(|run| Some((run, run.delegation(runs_since, self.now)?))) {
            None => Some(Destination { part, is_by_run: false }),
            Some((run, Routing::Settled)) => {
                Some(Destination { part: self.first_for(&run.key()), is_by_run: true })
            }
            Some(_) => None,
        }
    }

    fn first_for(&self, key: &[u8]) -> usize {
        if self.parts.len() == 1 {
            return 0;
        }
        (0..self.parts.len()).max_by_key(|part| weight(key, &self.parts[*part].group)).unwrap_or(0)
    }
}

impl Producer {
    pub fn may_join(message_type: MessageType) -> bool {
        matches!(message_type, MessageType::Normal | MessageType::Fifo | MessageType::Transaction)
    }

    /// `None` if each send must go through [`Self::send`]: the topic is unknown here, compacted, of another type or
    /// recently resized, or one of its broker groups is new to it, takes no writes or has just reopened.
    pub fn joinable_topic(
        &self,
        context: &CallContext,
        topic: &TopicName,
        message_type: MessageType,
    ) -> Option<JoinableTopic> {
        let (cluster, now) = (self.router.topology().cluster()?, self.router.now());
        let mut parts = Vec::new();
        for group in cluster.groups.keys() {
            let description = match self.router.topology().topic(group, topic) {
                TopicKnowledge::Known(description) => Some(description),
                TopicKnowledge::Absent | TopicKnowledge::Unknown => {
                    self.metadata.remembered(context, group, topic)?
                }
            };
            let Some(description) = description else { continue };
            if description.message_type != message_type
                || description.config.is_compacted()
                || !Choice::default().consider(group, std::slice::from_ref(&description), now)
            {
                return None;
            }
            parts.push(HostedTopic { group: group.clone(), description });
        }
        // The first release stores all FIFO messages of a request in the queue of the first one.
        let is_too_old =
            |part: &HostedTopic| self.router.leaders().feature_level(&part.group) == FeatureLevel::FIRST;
        if parts.is_empty() || (message_type == MessageType::Fifo && parts.iter().any(is_too_old)) {
            return None;
        }
        let order = if message_type == MessageType::Fifo { Some(only_generation(&parts)?) } else { None };
        Some(JoinableTopic { parts, order, has_runs: cluster.groups.len() > 1, now })
    }

    /// Stores the messages that [`JoinableTopic::place`] has given this destination; `admitted` has a slot for each.
    /// After `None` or a rejection, the caller retries each by itself.
    pub async fn send_joined(
        &self,
        context: &CallContext,
        admitted: &[&Admitted],
        topic: &JoinableTopic,
        destination: Destination,
        messages: &Arc<Vec<Message>>,
    ) -> Result<Option<Vec<Stored>>, Refused> {
        let HostedTopic { group, description } = &topic.parts[destination.part];
        if description.message_type == MessageType::Transaction {
            self.clients.sessions.record_half_message(&context.client_id, &description.name);
        }
        let placed = topic.order.is_some().then(|| placed_by(context, group, &topic.parts));
        let placed = placed.or_else(|| destination.is_by_run.then(|| context.knowing_runs()));
        let generation = topic.order.as_ref().map_or(0, |(generation, _)| *generation);
        let context = placed.as_ref().unwrap_or(context);
        self.send_to(context, admitted, group, &description.name, messages, generation).await
    }
}
