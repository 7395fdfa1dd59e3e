//! Packs the messages of one send into a batch, if they come back from it exactly.
//!
//! The leader packs every such send that reaches it. A front may pack one straight from its request, and a node that
//! would forward one packs it first. If the leader rejects that batch, the messages are sent as they were.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::{BodyEncoding, Message, MessageProperties, MessageType};
use ledgermq_common::{GroupName, TopicName, features};

use super::packer::{Identity, Packer, PlainMessage};
use crate::policy::admission::Admitted;
use crate::produce::Producer;
use crate::request::records::{Appended, NewBatch};
use crate::request::{CallContext, Refused, SendRequest, Stored};

pub const MESSAGES_MIN: usize = 16;
/// For larger bodies, the additional copy costs more than the batch saves.
pub const MEAN_BODY_BYTES_MAX: usize = 8 * 1024;
/// The usual length of a record without its body.
const RECORD_OVERHEAD_BYTES: usize = 96;

/// Whether the send may become a batch, by what is cheap to see.
pub fn is_candidate(send: &SendRequest) -> bool {
    let messages = send.messages.as_slice();
    let is_plain = |message: &Message| {
        let MessageProperties { born_host, message_group, .. } = &message.properties;
        let first = &messages[0];
        (message.message_type, message.queue, born_host)
            == (first.message_type, first.queue, &first.properties.born_host)
            && message.message_type
                == if message_group.is_some() { MessageType::Fifo } else { MessageType::Normal }
            && message.body_encoding == BodyEncoding::Identity
            && message.delay_level.is_none()
            && matches!(
                message.properties,
                MessageProperties { deliver_at_ms: None, priority: None, lite_topic: None, .. }
            )
            && !message.properties.has_headers_or_null_body()
    };
    !send.is_joined && is_worth_packing(messages.len(), body_bytes(messages)) && messages.iter().all(is_plain)
}

/// Whether `count` messages of `bytes` in total are numerous and small enough for a batch.
pub fn is_worth_packing(count: usize, bytes: usize) -> bool {
    count >= MESSAGES_MIN && bytes <= count * MEAN_BODY_BYTES_MAX
}

fn body_bytes(messages: &[Message]) -> usize {
    messages.iter().map(|message| message.body.len()).sum()
}

/// The identity of a candidate in the deduplication window.
pub fn identity(messages: &[Message]) -> u128 {
    let (mut identity, mut plain) = (Identity::default(), PlainMessage::default());
    messages.iter().for_each(|message| identity.add(plain.fill(message, UnixMillis::default())));
    identity.finish()
}

/// Packs a [candidate](is_candidate). Returns `None` for a question, or if one of its messages would not come back
/// exactly.
pub fn pack(send: &SendRequest, identity: u128, now: UnixMillis) -> Option<NewBatch> {
    let (messages, first) = (send.messages.as_slice(), send.messages.first()?);
    let mut packer = Packer::with_capacity(body_bytes(messages) + messages.len() * RECORD_OVERHEAD_BYTES);
    let mut plain = PlainMessage::default();
    messages.iter().try_for_each(|message| packer.push_unhashed(plain.fill(message, now)))?;
    let batch = packer.finish(send.topic.clone(), first.queue, first.properties.born_host.clone())?;
    Some(NewBatch { generation: send.purpose.generation()?, identity, ..batch })
}

impl Producer {
    /// Forwards a send as a batch. Returns `None` if it has to be sent as it is.
    pub(crate) async fn forward_packed(
        &self,
        context: &CallContext,
        admitted: &Admitted,
        group: &GroupName,
        send: &SendRequest,
    ) -> Result<Option<Vec<Stored>>, Refused> {
        let leader = self.router.leaders().get(group).leader;
        let is_packed = leader.is_some_and(|leader| !self.router.caller().is_this_node(leader))
            && !send.purpose.is_question()
            && is_candidate(send)
            && self.takes_packed(context, group, &send.topic, send.messages[0].message_type).await;
        let packed = is_packed.then(|| pack(send, identity(&send.messages), self.router.now()));
        let Some(batch) = packed.flatten() else { return Ok(None) };
        let appended = self.append_one(context, admitted, group, batch).await?;
        Ok(appended.map(|appended| appended.of_messages(send.messages.len())))
    }

    /// Like [`Self::send`], for normal messages that a front has packed. Returns `None` if they have to be sent
    /// unpacked.
    pub async fn send_packed(
        &self,
        context: &CallContext,
        admitted: &Admitted,
        batch: NewBatch,
    ) -> Result<Option<Appended>, Refused> {
        let Some(packed) = &batch.packed else { return Ok(None) };
        let (carriers, accepted) =
            self.metadata.carrier(context, &batch.topic, &packed.first_id, batch.queue).await?;
        if accepted != MessageType::Normal || carriers.is_keyed || !carriers.asked_first.is_empty() {
            return Ok(None);
        }
        let by_run = carriers.by_run.map(|_| context.knowing_runs());
        self.append_packed(by_run.as_ref().unwrap_or(context), admitted, &carriers.chosen, batch).await
    }

    /// Like [`Self::send_packed`], to the broker group that the caller has chosen.
    pub async fn append_packed(
        &self,
        context: &CallContext,
        admitted: &Admitted,
        group: &GroupName,
        batch: NewBatch,
    ) -> Result<Option<Appended>, Refused> {
        if !self.takes_packed(context, group, &batch.topic, MessageType::Normal).await {
            return Ok(None);
        }
        self.append_one(context, admitted, group, batch).await
    }

    async fn takes_packed(
        &self,
        context: &CallContext,
        group: &GroupName,
        topic: &TopicName,
        message_type: MessageType,
    ) -> bool {
        self.router.leaders().feature_level(group) >= features::RECORD_BATCHES
            && self.metadata.described_by(context, group, topic).await.ok().flatten().is_some_and(|topic| {
                topic.message_type == message_type
                    && topic.config.takes_batch_records()
                    && !topic.config.is_compacted()
            })
    }

    async fn append_one(
        &self,
        context: &CallContext,
        admitted: &Admitted,
        group: &GroupName,
        batch: NewBatch,
    ) -> Result<Option<Appended>, Refused> {
        let result = self.append_batches(context, admitted, group, vec![batch]).await?.results.pop();
        result.transpose().or_else(|rejection| rejection.final_error().cloned().map_or(Ok(None), Err))
    }
}
