//! Lets a front sort single sends by broker group before it joins them into one request (ADR 0069).
//!
//! The choice is the one that `Producer::send` makes for each message, so a retry meets the same deduplication window
//! whether or not it is joined. It never waits: a broker group without a leader must not delay the sends of others.

use std::sync::Arc;

use ledgermq_common::message::{Message, MessageType};
use ledgermq_common::{FeatureLevel, GroupName, QueueLayout, TopicName};

use super::Producer;
use super::order::{group_of, hash_of, only_generation};
use crate::metadata::send_targets::Choice;
use crate::metadata::topics::{HostedTopic, order_for, placed_by};
use crate::policy::admission::Admitted;
use crate::request::topology::TopicKnowledge;
use crate::request::{CallContext, Refused, Stored};

/// A topic in which a message has one place, so no other broker group has to be asked for its first attempt.
pub struct JoinableTopic {
    /// There is at least one.
    parts: Vec<HostedTopic>,
    /// Of a FIFO topic: its generation and queues.
    order: Option<(u32, Arc<QueueLayout>)>,
}

impl JoinableTopic {
    /// Returns the broker group of a message, and sets the queue of a FIFO message.
    pub fn place(&self, message: &mut Message) -> GroupName {
        match (&self.order, self.parts.as_slice()) {
            (Some((_, layout)), _) => {
                let (group, queue) = layout.place(hash_of(group_of(message)));
                message.queue = Some(queue);
                group.clone()
            }
            (None, [only]) => only.group.clone(),
            (None, parts) => order_for(&message.id, parts.iter().map(|part| &part.group)).swap_remove(0),
        }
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
        let mut parts = Vec::new();
        for group in self.router.topology().cluster()?.groups.keys() {
            let description = match self.router.topology().topic(group, topic) {
                TopicKnowledge::Known(description) => Some(description),
                TopicKnowledge::Absent | TopicKnowledge::Unknown => {
                    self.metadata.remembered(context, group, topic)?
                }
            };
            let Some(description) = description else { continue };
            if description.message_type != message_type
                || description.config.is_compacted()
                || !Choice::default().consider(group, std::slice::from_ref(&description), self.router.now())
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
        Some(JoinableTopic { parts, order })
    }

    /// Stores the messages that [`JoinableTopic::place`] has given to `group`; `admitted` has a slot for each. After
    /// `None` or a rejection, the caller retries each by itself.
    pub async fn send_joined(
        &self,
        context: &CallContext,
        admitted: &[&Admitted],
        topic: &JoinableTopic,
        group: &GroupName,
        messages: &Arc<Vec<Message>>,
    ) -> Result<Option<Vec<Stored>>, Refused> {
        let description = &topic.parts[0].description;
        if description.message_type == MessageType::Transaction {
            self.clients.sessions.record_half_message(&context.client_id, &description.name);
        }
        let placed = topic.order.is_some().then(|| placed_by(context, group, &topic.parts));
        let generation = topic.order.as_ref().map_or(0, |(generation, _)| *generation);
        let context = placed.as_ref().unwrap_or(context);
        self.send_to(context, admitted, group, &description.name, messages, generation).await
    }
}
