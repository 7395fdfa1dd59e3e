//! Only the home group keeps the retained values of a bound topic, so it stores the messages that are marked as
//! retained, whichever broker group their id, their key or their producer has chosen.

use std::sync::Arc;

use ledgermq_common::devices::is_marked_retained;
use ledgermq_common::message::{Message, MessageType};
use ledgermq_common::{GroupName, QueueId, TopicName, features};
use ledgermq_proto::forward::{DeviceReply, DeviceRequest, device_reply, device_request};

use super::Producer;
use crate::policy::admission::Admitted;
use crate::request::{CallContext, GroupRequest, GroupResponse, Purpose, Question, Refused, Stored};

impl Producer {
    /// [`Self::send_to`] for messages of which one is marked.
    pub(super) async fn send_retained(
        &self,
        context: &CallContext,
        admitted: &[&Admitted],
        group: &GroupName,
        topic: &TopicName,
        messages: &Arc<Vec<Message>>,
        purpose: Purpose,
    ) -> Result<Option<Vec<Stored>>, Refused> {
        let (home, is_joined) = (self.router.home_group(context).await?, admitted.len() > 1);
        // An unmarked message keeps the queue that was chosen for it.
        let may_move = |of: &Message| {
            of.message_type == MessageType::Normal
                && (of.queue.is_none() || is_marked_retained(&of.properties))
        };
        let is_elsewhere = home != *group && (is_joined || messages.iter().all(may_move));
        let queues = if is_elsewhere { self.retaining_queues(context, &home, topic).await? } else { 0 };
        if queues == 0 {
            return self.store_in(context, admitted, group, topic, messages, purpose).await;
        }
        if is_joined {
            return Ok(None);
        }
        let context = &CallContext { condition: None, ..context.clone() };
        // The first attempt may be from before the topic was bound.
        if let Some(stored) = self
            .first_attempt(context, &[(group.clone(), Question::RepeatsOnly)], Arc::clone(messages))
            .await?
        {
            return Ok(Some(stored));
        }
        let in_home = |of: &Message| Message {
            queue: of.queue.map(|queue| QueueId(queue.get() % queues)),
            ..of.clone()
        };
        let moved = Arc::new(messages.iter().map(in_home).collect());
        let mut stored = self.store_in(context, admitted, &home, topic, &moved, Purpose::STORE).await?;
        if stored.is_none() {
            // The caller may have had the home hand it over.
            let take_back = [(home.clone(), self.known_question(&home, Question::TakeBack))];
            self.first_attempt(context, &take_back, Arc::clone(&moved)).await?;
            stored = self.store_in(context, admitted, &home, topic, &moved, Purpose::STORE).await?;
        }
        // The caller would look for the address in its own broker group.
        stored.iter_mut().flatten().for_each(|stored| stored.physical = None);
        Ok(stored)
    }

    /// The writable queues of the topic in the home group; 0 if the topic is not bound.
    async fn retaining_queues(
        &self,
        context: &CallContext,
        home: &GroupName,
        topic: &TopicName,
    ) -> Result<u32, Refused> {
        let queues =
            self.metadata.described_by(context, home, topic).await?.map_or(0, |of| of.writable_queues());
        if queues == 0 || !self.router.all_know(context, home, features::DEVICE_SESSIONS).await? {
            return Ok(0);
        }
        let kind = Some(device_request::Kind::ReadBindings(device_request::ReadBindings {}));
        let reader = CallContext::internal(context.remaining());
        match self.router.call(home, &reader, &GroupRequest::Device(DeviceRequest { kind })).await? {
            GroupResponse::Device(DeviceReply { kind: Some(device_reply::Kind::Bindings(bound)) }) => {
                Ok(if bound.topics.contains_key(topic.as_str()) { queues } else { 0 })
            }
            other => Err(other.into_error(home)),
        }
    }
}
