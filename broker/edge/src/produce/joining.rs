//! Lets a front sort single sends by broker group before it joins them into one request (`Producer::send_to`).
//!
//! The choice is the one that `Producer::send` makes for each message, so a retry meets the same deduplication window
//! whether or not it is joined. It never waits: a broker group without a leader must not delay the sends of others.

use ledgermq_common::message::MessageType;
use ledgermq_common::{GroupName, TopicName};

use super::Producer;
use crate::metadata::send_targets::Choice;
use crate::metadata::topics::order_for;
use crate::request::CallContext;
use crate::request::topology::TopicKnowledge;

/// The broker groups of a topic whose messages are placed by their id alone. There is at least one.
pub struct JoinableTopic(Vec<GroupName>);

impl JoinableTopic {
    pub fn group_of(&self, message_id: &str) -> GroupName {
        match self.0.as_slice() {
            [only] => only.clone(),
            groups => order_for(message_id, groups.iter()).swap_remove(0),
        }
    }
}

impl Producer {
    /// `None` if each send must go through [`Self::send`]: the topic is unknown here, compacted or not of type NORMAL,
    /// or one of its broker groups is new to it, takes no writes or has just reopened.
    pub fn joinable_topic(&self, context: &CallContext, topic: &TopicName) -> Option<JoinableTopic> {
        let mut groups = Vec::new();
        for group in self.router.topology().cluster()?.groups.keys() {
            let description = match self.router.topology().topic(group, topic) {
                TopicKnowledge::Known(description) => Some(description),
                TopicKnowledge::Absent | TopicKnowledge::Unknown => {
                    self.metadata.remembered(context, group, topic)?
                }
            };
            let Some(description) = description else { continue };
            let is_normal =
                description.message_type == MessageType::Normal && !description.config.is_compacted();
            if !is_normal || !Choice::default().consider(group, &[description], self.router.now()) {
                return None;
            }
            groups.push(group.clone());
        }
        (!groups.is_empty()).then_some(JoinableTopic(groups))
    }
}
