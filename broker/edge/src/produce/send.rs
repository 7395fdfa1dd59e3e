//! Sends: bound to one broker group, handed to its leader.
//!
//! The group is chosen by the first message id or its run (`Metadata::carrier`); where order is kept or the topic has
//! lite topics, by what names the queue ([`crate::produce::order`]).

use std::sync::Arc;

use ledgermq_common::devices::is_marked_retained;
use ledgermq_common::message::{Message, MessageType};
use ledgermq_common::{GroupName, TopicName, features};

use super::Producer;
use crate::metadata::send_targets::Carriers;
use crate::policy::admission::Admitted;
use crate::produce::record_batches::packing;
use crate::request::validate::{self, Invalid};
use crate::request::{
    CallContext, CallFailed, Code, GroupRequest, GroupResponse, Purpose, Refused, SendRequest, Stored,
    is_tombstone,
};

impl Producer {
    /// Room for one more send or batch, held until it is answered. Asked for before anything else is done for it.
    pub fn admit_send(&self) -> Result<Admitted, Refused> {
        self.send_gate.enter()
    }

    /// Stores messages of one topic, all or none, and says of each what became of it, in their order. The
    /// messages stay with the caller; only their queues may have been chosen.
    pub async fn send(
        &self,
        context: &CallContext,
        admitted: &Admitted,
        messages: &mut Arc<Vec<Message>>,
    ) -> Result<Vec<Stored>, Refused> {
        let first = messages.first().ok_or(Invalid::NoMessages)?;
        let topic = first.topic.clone();
        let (carriers, accepted) = self.metadata.carrier(context, &topic, &first.id, first.queue).await?;
        let accepted = match first.message_type {
            sent if sent != accepted && Box::pin(self.also_takes(context, &topic, sent)).await? => sent,
            _ => accepted,
        };
        validate::message_type_fits(&topic, accepted, messages.iter())?;
        // Boxed, so that an ordinary send does not allocate and copy the room for the others.
        let stored = match accepted {
            MessageType::Lite => Box::pin(self.send_lite(context, admitted, &topic, messages)).await?,
            MessageType::Fifo => Box::pin(self.send_in_order(context, admitted, &topic, messages)).await?,
            MessageType::Normal if carriers.is_keyed && first.queue.is_none() => {
                Box::pin(self.send_by_key(context, admitted, &topic, messages)).await?
            }
            // A priority is a queue of the group that was chosen: its leader takes the queue.
            MessageType::Normal | MessageType::Delay | MessageType::Priority | MessageType::Transaction => {
                if accepted == MessageType::Transaction {
                    self.clients.sessions.record_half_message(&context.client_id, &topic);
                }
                self.send_by_id(context, admitted, &topic, messages, carriers).await?
            }
        };
        admitted.stored();
        Ok(stored)
    }

    /// Whether the topic has the type MIXED, which takes this type too.
    async fn also_takes(
        &self,
        context: &CallContext,
        topic: &TopicName,
        sent: MessageType,
    ) -> Result<bool, Refused> {
        let hosted = self.metadata.locate(context, topic).await?;
        Ok(sent != MessageType::Lite && hosted.iter().any(|of| of.description.has_mixed_type()))
    }

    pub(super) async fn send_by_id(
        &self,
        context: &CallContext,
        admitted: &Admitted,
        topic: &TopicName,
        messages: &Arc<Vec<Message>>,
        mut carriers: Carriers,
    ) -> Result<Vec<Stored>, Refused> {
        let mut was_moved = false;
        loop {
            let by_run = carriers.by_run.map(|_| Box::new(context.knowing_runs()));
            let routed = by_run.as_deref().unwrap_or(context);
            if was_moved || !carriers.asked_first.is_empty() {
                let questions =
                    Box::pin(self.questions(context, std::slice::from_ref(topic), &carriers, was_moved))
                        .await?;
                if let Some(stored) =
                    Box::pin(self.first_attempt(routed, &questions, Arc::clone(messages))).await?
                {
                    return Ok(stored);
                }
            }
            let group = &carriers.chosen;
            if messages.len() > 1 {
                Box::pin(self.announce_batch(context, group, messages, false)).await;
            }
            if let Some(stored) = self.send_to(routed, &[admitted], group, topic, messages, 0).await? {
                return Ok(stored);
            }
            Box::pin(self.after_move(context, group, topic)).await?;
            (carriers, was_moved) = (
                Box::pin(self.metadata.carrier(context, topic, &messages[0].id, messages[0].queue)).await?.0,
                true,
            );
            if carriers.is_keyed && messages[0].queue.is_none() {
                return Box::pin(self.send_by_key(context, admitted, topic, messages)).await;
            }
        }
    }

    /// Checks the rules that hold for every protocol. The feature level is checked here as well as on the leader,
    /// because a leader of an older release would store the message without its headers.
    pub(crate) async fn check_storable(
        &self,
        context: &CallContext,
        group: &GroupName,
        messages: &[Message],
    ) -> Result<(), Refused> {
        messages.iter().enumerate().try_for_each(|(index, message)| validate::message(index, message))?;
        if messages.iter().any(|message| message.properties.has_headers_or_null_body())
            && !Box::pin(self.router.all_know(context, group, features::HEADERS)).await?
        {
            return Err(Invalid::HeadersBelowLevel { group: group.clone() }.into());
        }
        Ok(())
    }

    /// To the broker group the caller has chosen. `None`: the generation is not served there.
    ///
    /// With several slots in `admitted` the messages are single sends that the caller has joined. If these are
    /// rejected, the caller retries each by itself.
    pub async fn send_to(
        &self,
        context: &CallContext,
        admitted: &[&Admitted],
        group: &GroupName,
        topic: &TopicName,
        messages: &Arc<Vec<Message>>,
        generation: u32,
    ) -> Result<Option<Vec<Stored>>, Refused> {
        let purpose = Purpose::Store { generation };
        if messages.iter().any(|message| is_marked_retained(&message.properties)) {
            return Box::pin(self.send_retained(context, admitted, group, topic, messages, purpose)).await;
        }
        self.store_in(context, admitted, group, topic, messages, purpose).await
    }

    pub(super) async fn store_in(
        &self,
        context: &CallContext,
        admitted: &[&Admitted],
        group: &GroupName,
        topic: &TopicName,
        messages: &Arc<Vec<Message>>,
        purpose: Purpose,
    ) -> Result<Option<Vec<Stored>>, Refused> {
        self.check_storable(context, group, messages).await?;
        if !purpose.is_question() && messages.iter().any(is_tombstone) {
            Box::pin(self.copy_tombstones(context, group, messages)).await?;
        }
        let is_joined = admitted.len() > 1;
        let send = SendRequest { topic: topic.clone(), messages: Arc::clone(messages), purpose, is_joined };
        if let [admitted] = admitted
            && messages.len() >= packing::MESSAGES_MIN
            && let Some(stored) = Box::pin(self.forward_packed(context, admitted, group, &send)).await?
        {
            return Ok(Some(stored));
        }
        match self.router.call_admitted(group, context, &GroupRequest::Send(send), admitted).await? {
            GroupResponse::Stored(stored) if stored.len() == messages.len() => Ok(Some(stored)),
            GroupResponse::Moved => Ok(None),
            GroupResponse::Refused(refused) => {
                if refused.code == Code::TopicNotFound {
                    self.metadata.forget_topic(group, topic);
                }
                Err(refused)
            }
            _ => Err(CallFailed::WrongAnswer { group: group.clone() }.into()),
        }
    }
}
