//! Retries that are grouped differently from their first attempt.
//!
//! A batch is stored in the broker group of its first message id. A message that is retried alone, or in another batch,
//! may therefore go to a broker group that does not know it. A front whose clients do that asks the other broker
//! groups first. This writes no log entry for a new message, and a broker group that does not respond soon is
//! skipped, so that its outage does not stop the sends of the others.
//!
//! Other fronts cannot afford that for every send. So a batch with ids of the application has each message handed over
//! by the broker group of its own id, which then makes a retry look for its [first attempt](super::first_attempts).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::message::{Message, MessageType};
use ledgermq_common::{GroupName, features};
use tokio::time::timeout;

use super::Producer;
use crate::metadata::runs::Run;
use crate::metadata::topics::order_for;
use crate::produce::record_batches::packing;
use crate::request::{
    BatchTopic, CallContext, Code, GroupRequest, GroupResponse, Purpose, Question, Refused, SendRequest,
    StoreBatch, Stored,
};

const WAIT_MAX: Duration = Duration::from_secs(2);

/// Other types have the same broker group in every request.
fn follows_batch(message: &Message) -> bool {
    matches!(message.message_type, MessageType::Normal | MessageType::Priority | MessageType::Delay)
}

/// Whether an SDK or a broker made the id, and so only the whole request is retried.
fn is_generated(id: &str) -> bool {
    (id.len() == 32 || (id.len() == 34 && id.starts_with("01")))
        && id.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'A'..=b'F'))
}

impl Producer {
    /// Called before `chosen` stores the messages together.
    pub(super) async fn announce_batch(
        &self,
        context: &CallContext,
        chosen: &GroupName,
        messages: &Arc<Vec<Message>>,
        is_atomic: bool,
    ) {
        if self.router.topology().cluster().is_some_and(|cluster| cluster.groups.len() > 1) {
            // The batch is stored in any case, and its own request reports what is wrong with it.
            let _ = timeout(
                WAIT_MAX.min(context.remaining() / 4),
                self.take_over(context, chosen, messages, is_atomic),
            )
            .await;
        }
    }

    async fn take_over(
        &self,
        context: &CallContext,
        chosen: &GroupName,
        messages: &Arc<Vec<Message>>,
        is_atomic: bool,
    ) -> Option<()> {
        let mut parts = BTreeMap::<_, Vec<Message>>::new();
        for topic in BTreeSet::from_iter(messages.iter().map(|message| &message.topic)) {
            let config = self.metadata.described_by(context, chosen, topic).await.ok()??.config;
            let is_each_deduplicated = !config.takes_batch_records();
            let send = SendRequest {
                topic: topic.clone(),
                messages: Arc::clone(messages),
                purpose: Purpose::STORE,
                is_joined: false,
            };
            if config.is_compacted() || (!is_atomic && !is_each_deduplicated && packing::is_candidate(&send))
            {
                continue;
            }
            for message in messages.iter() {
                if message.topic == *topic
                    && follows_batch(message)
                    && (is_each_deduplicated || !is_generated(&message.id))
                {
                    let group = self
                        .metadata
                        .carrier(context, topic, &message.id, message.queue)
                        .await
                        .ok()?
                        .0
                        .chosen;
                    if group != *chosen
                        && self.known_question(&group, Question::HandOver) == Question::HandOver
                    {
                        parts.entry((group, topic.clone())).or_default().push(message.clone());
                    }
                }
            }
        }
        let mut calls = Vec::new();
        for ((group, topic), part) in parts {
            let send = SendRequest {
                topic,
                messages: Arc::new(part),
                purpose: Purpose::Ask(Question::HandOver),
                is_joined: true,
            };
            calls.push(async move { self.router.call(&group, context, &GroupRequest::Send(send)).await });
        }
        join_all(calls).await;
        Some(())
    }

    /// Returns the first results if a broker group other than that of the first id has all the messages. Fails as a
    /// send to that broker group would if it has only a part of a batch, or the original was recalled.
    pub async fn stored_elsewhere(
        &self,
        context: &CallContext,
        messages: &Arc<Vec<Message>>,
        is_batch: bool,
    ) -> Result<Option<Vec<Stored>>, Refused> {
        let Some(first) = messages.first().filter(|_| messages.iter().all(follows_batch)) else {
            return Ok(None);
        };
        let order = order_for(&first.id, self.router.cluster(context).await?.groups.keys());
        // The send itself goes to the first group, unless that delegates the id.
        let skipped = usize::from(order.len() == 1 || Run::of(&first.id).is_none());
        let context = &context.knowing_runs();
        let wait = WAIT_MAX.min(context.remaining() / 4);
        let asked: Vec<_> = order
            .iter()
            .skip(skipped)
            .map(|group| timeout(wait, self.ask_for_duplicates(context, group, messages, is_batch)))
            .collect();
        let mut found = Ok(None);
        for response in join_all(asked).await.into_iter().flatten().flatten() {
            match response {
                GroupResponse::Stored(stored) if stored.len() == messages.len() => return Ok(Some(stored)),
                GroupResponse::Refused(refused) if refused.code == Code::PreconditionFailed => {
                    found = Err(refused)
                }
                _ => {}
            }
        }
        found
    }

    async fn ask_for_duplicates(
        &self,
        context: &CallContext,
        group: &GroupName,
        messages: &Arc<Vec<Message>>,
        is_batch: bool,
    ) -> Option<GroupResponse> {
        let names: BTreeSet<_> = messages.iter().map(|message| message.topic.clone()).collect();
        let mut topics = Vec::new();
        for name in names {
            self.metadata
                .described_by(context, group, &name)
                .await
                .ok()?
                .filter(|topic| !topic.config.is_compacted())?;
            topics.push(BatchTopic { name, purpose: Purpose::Ask(Question::RepeatsOnly) });
        }
        // A leader of the first release would store the messages.
        self.router.all_know(context, group, features::ROSTERS).await.ok()?.then_some(())?;
        let messages = Arc::clone(messages);
        let request = if is_batch {
            GroupRequest::StoreBatch(StoreBatch { topics, messages })
        } else {
            let BatchTopic { name: topic, purpose } = topics.pop()?;
            GroupRequest::Send(SendRequest { topic, messages, purpose, is_joined: false })
        };
        self.router.call(group, context, &request).await.ok()
    }
}
