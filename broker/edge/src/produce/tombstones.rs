//! Deletes a key in every queue of a compacted topic that has it.
//!
//! A tombstone cleans only its own queue, but a key may be in several: producers place it differently, or the topic
//! has grown. Its value there would return when the tombstone expires. So each such queue gets a copy *before* the
//! tombstone itself is stored: a retry completes an interrupted deletion, and the retry of a complete one does nothing.
//!
//! The record batch of a client is not examined. Its tombstones apply to the partition that the client chose.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use ledgermq_common::GroupName;
use ledgermq_common::message::Message;
use ledgermq_common::names::excerpt;
use ledgermq_records::record_key;

use super::Producer;
use crate::policy::users::Intent;
use crate::produce::keys::check_key;
use crate::request::records::RecordRequest;
use crate::request::{
    CallContext, Code, GroupRequest, GroupResponse, Purpose, Question, Refused, SendRequest, is_tombstone,
    topic_not_found, wrong_response,
};

/// Keys of one request that are looked up at the same time.
const LOOKUPS_MAX: usize = 64;
/// Copies in one send.
const COPIES_MAX: usize = 64;

impl Producer {
    /// Stores the copies of the tombstones among `messages`, which have one topic and are about to be sent to `group`.
    pub(crate) async fn copy_tombstones(
        &self,
        context: &CallContext,
        group: &GroupName,
        messages: &[Message],
    ) -> Result<(), Refused> {
        // An epoch is that of the part in `group`.
        let context = &CallContext { condition: None, ..context.clone() };
        let mut is_checked = false;
        for chunk in messages.chunks(LOOKUPS_MAX) {
            let copies = self.copies_for(context, group, chunk).await?;
            if !copies.is_empty()
                && !std::mem::replace(&mut is_checked, true)
                && self.is_malformed(context, group, messages).await?
            {
                return Ok(());
            }
            for (group, copies) in copies {
                for copies in copies.chunks(COPIES_MAX) {
                    if !self.is_stored_by_send(context, &group, copies, Purpose::STORE).await? {
                        return Err(wrong_response(&group));
                    }
                }
            }
        }
        Ok(())
    }

    /// Whether the leader is going to reject the send for a key or a queue. It must then delete nothing.
    async fn is_malformed(
        &self,
        context: &CallContext,
        group: &GroupName,
        messages: &[Message],
    ) -> Result<bool, Refused> {
        let name = &messages[0].topic;
        let topic =
            self.metadata.ask(context, group, name).await?.ok_or_else(|| topic_not_found(name.as_str()))?;
        let open = topic.config.read_queues_of(topic.queues).max(topic.config.write_queues_of(topic.queues));
        Ok(messages.iter().any(|message| {
            check_key(name.as_str(), &message.properties).is_err()
                || message.queue.is_some_and(|queue| queue.get() >= open)
        }))
    }

    /// An atomic batch has no effect unless it is stored, so it cannot be preceded by copies.
    pub(crate) async fn check_tombstones_of_batch(
        &self,
        context: &CallContext,
        group: &GroupName,
        messages: &[Message],
    ) -> Result<(), Refused> {
        for messages in messages.chunks(LOOKUPS_MAX) {
            if let Some(copy) = self.copies_for(context, group, messages).await?.values().flatten().next() {
                let (key, topic) = (excerpt(&copy.properties.keys.join(" ")), &copy.topic);
                let why = format!(
                    "key \"{key}\" has a value in another queue of compacted topic {topic} than its tombstone, so an \
                     atomic batch cannot delete it; send the tombstone separately"
                );
                return Err(Refused::new(Code::PreconditionFailed, why));
            }
        }
        Ok(())
    }

    async fn copies_for(
        &self,
        context: &CallContext,
        group: &GroupName,
        messages: &[Message],
    ) -> Result<BTreeMap<GroupName, Vec<Message>>, Refused> {
        let mut lookups = Vec::new();
        for tombstone in messages.iter().filter(|message| message.queue.is_some() && is_tombstone(message)) {
            lookups.push(self.copies_of(context, group, tombstone));
        }
        let mut copies = BTreeMap::<_, Vec<_>>::new();
        for (group, copy) in try_join_all(lookups).await?.into_iter().flatten() {
            copies.entry(group).or_default().push(copy);
        }
        Ok(copies)
    }

    async fn copies_of(
        &self,
        context: &CallContext,
        group: &GroupName,
        tombstone: &Message,
    ) -> Result<Vec<(GroupName, Message)>, Refused> {
        let (topic, mut copies) = (&tombstone.topic, Vec::new());
        let Some(key) = record_key(&tombstone.properties).map(|key| Bytes::copy_from_slice(&key)) else {
            return Ok(copies);
        };
        if !self
            .metadata
            .described_by(context, group, topic)
            .await?
            .is_some_and(|topic| topic.config.is_compacted())
        {
            return Ok(copies);
        }
        // A deletion needs no permission to read, and the caller sees nothing of what is read.
        self.router.guard().authorize(context, [Intent::Produce(topic.as_str())])?;
        let reader = CallContext::internal(context.remaining());
        let request =
            GroupRequest::Records(RecordRequest::Latest { topic: topic.clone(), key, of_each_queue: true });
        for hosted in self.metadata.locate_every(context, topic).await? {
            let GroupResponse::Pulled(found) =
                self.router.call_or_require_upgrade(&hosted.group, &reader, &request).await?
            else {
                return Err(wrong_response(&hosted.group));
            };
            // The leader of an older release returns only the latest message, which may be a tombstone.
            for value in found.messages.iter().map(|found| &found.message).filter(|of| !is_tombstone(of)) {
                if (&hosted.group, value.queue) != (group, tombstone.queue) {
                    let id = format!("{:032X}", rand::random::<u128>());
                    copies.push((
                        hosted.group.clone(),
                        Message { id, queue: value.queue, ..tombstone.clone() },
                    ));
                }
            }
        }
        // These values were written after the first attempt.
        if !copies.is_empty()
            && self
                .is_stored_by_send(
                    context,
                    group,
                    std::slice::from_ref(tombstone),
                    Purpose::Ask(Question::RepeatsOnly),
                )
                .await?
        {
            copies.clear();
        }
        Ok(copies)
    }

    /// `messages` is not empty.
    async fn is_stored_by_send(
        &self,
        context: &CallContext,
        group: &GroupName,
        messages: &[Message],
        purpose: Purpose,
    ) -> Result<bool, Refused> {
        let (topic, messages) = (messages[0].topic.clone(), Arc::new(messages.to_vec()));
        let send = GroupRequest::Send(SendRequest { topic, messages, purpose, is_joined: false });
        match self.router.call(group, context, &send).await? {
            GroupResponse::Stored(_) => Ok(true),
            GroupResponse::Moved => Ok(false),
            other => Err(other.into_error(group)),
        }
    }
}
