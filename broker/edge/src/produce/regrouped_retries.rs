//! Retries that are grouped differently from their first attempt.
//!
//! A batch is stored in the broker group of its first message id. A message that is retried alone, or in another batch,
//! may therefore go to a broker group that does not know it. A front whose clients do that asks the other broker
//! groups first. This writes no log entry for a new message, and a broker group that does not respond soon is
//! skipped, so that its outage does not stop the sends of the others.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::message::{Message, MessageType};
use ledgermq_common::{GroupName, features};
use tokio::time::timeout;

use super::Producer;
use crate::metadata::send_targets::REPEATS_ONLY;
use crate::metadata::topics::order_for;
use crate::request::{
    BatchTopic, CallContext, Code, GroupRequest, GroupResponse, Refused, SendRequest, StoreBatch, Stored,
};

const WAIT_MAX: Duration = Duration::from_secs(2);

impl Producer {
    /// Returns the first results if a broker group other than that of the first id has all the messages. Fails as a
    /// send to that broker group would if it has only a part of a batch, or the original was recalled.
    pub async fn stored_elsewhere(
        &self,
        context: &CallContext,
        messages: &Arc<Vec<Message>>,
        is_batch: bool,
    ) -> Result<Option<Vec<Stored>>, Refused> {
        // Other types have the same broker group in every request.
        let follows_batch = |message: &Message| {
            matches!(message.message_type, MessageType::Normal | MessageType::Priority | MessageType::Delay)
        };
        let Some(first) = messages.first().filter(|_| messages.iter().all(follows_batch)) else {
            return Ok(None);
        };
        let order = order_for(&first.id, self.router.cluster(context).await?.groups.keys());
        let wait = WAIT_MAX.min(context.remaining() / 4);
        let asked: Vec<_> = order
            .iter()
            .skip(1)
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
            topics.push(BatchTopic { name, generation: REPEATS_ONLY });
        }
        // A leader of the first release would store the messages.
        self.router.all_know(context, group, features::ROSTERS).await.ok()?.then_some(())?;
        let messages = Arc::clone(messages);
        let request = if is_batch {
            GroupRequest::StoreBatch(StoreBatch { topics, messages })
        } else {
            let BatchTopic { name: topic, generation } = topics.pop()?;
            GroupRequest::Send(SendRequest { topic, messages, generation, is_joined: false })
        };
        self.router.call(group, context, &request).await.ok()
    }
}
