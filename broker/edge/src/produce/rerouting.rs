//! Sends from an edge that does not know that this broker group delegates their ids (ADR 0101): one of an older
//! release, or one that has not heard of the raise.
//!
//! | Forwarded request | What this node does |
//! |---|---|
//! | its edge [knows runs](CallContext::knows_runs), none of its ids is delegated, or it names queues | executes it |
//! | a send | routes it as if a client had sent it here |
//! | a batch in which only later ids are delegated | announces it to the groups of their runs, and then executes it |
//! | joined sends | routes each; unless all are stored, the edge is told to retry them one by one |
//! | a packed send | rejects it, so the edge sends its messages |
//! | an atomic batch | has the group of its run hand it over, and then executes it: its client may have named this group |
//! | a question for the first attempt | asks the group of its run first: the edge may store the send in a group that delegates nothing |
//!
//! Invariant: whatever is routed here knows runs, so no other node routes it again.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::join_all;
use ledgermq_common::message::Message;
use ledgermq_common::{FeatureLevel, GroupName, NodeId, features};
use ledgermq_proto::raft::GroupIdentity;
use tokio::sync::watch;

use super::Producer;
use crate::metadata::runs::Run;
use crate::request::records::{BatchRejection, NewBatch, RecordRequest, RecordResponse};
use crate::request::{
    CallContext, Code, GroupRequest, GroupResponse, Leadership, LocalGroups, NotExecuted, Purpose, Question,
    Refused, SendRequest,
};

struct Rerouting {
    local: Arc<dyn LocalGroups>,
    producer: Producer,
}

impl Producer {
    /// The groups of this node as the peer port must serve them.
    pub fn rerouting(&self, local: Arc<dyn LocalGroups>) -> Arc<dyn LocalGroups> {
        Arc::new(Rerouting { local, producer: self.clone() })
    }

    /// `None`: the request is to be executed in `group`.
    async fn reroute(
        &self,
        group: &GroupName,
        context: &CallContext,
        request: &GroupRequest,
    ) -> Result<Option<GroupResponse>, Refused> {
        self.router.guard().permit_execution(context, request).await?;
        let context = &context.knowing_runs();
        match request {
            GroupRequest::Send(send) if send.is_joined => self.reroute_joined(context, send).await,
            GroupRequest::Send(send) => self.reroute_send(context, group, send).await,
            GroupRequest::StoreBatch(batch) => {
                Ok(self.take_over_from_run(context, group, batch).await?.map(GroupResponse::Stored))
            }
            GroupRequest::Records(RecordRequest::Append(batches)) => {
                self.reject_packed(context, batches).await
            }
            _ => Ok(None),
        }
    }

    async fn reroute_send(
        &self,
        context: &CallContext,
        group: &GroupName,
        send: &SendRequest,
    ) -> Result<Option<GroupResponse>, Refused> {
        let Some(first) = send.messages.first() else { return Ok(None) };
        let (carriers, _) = self.metadata.carrier(context, &send.topic, &first.id, None).await?;
        if carriers.by_run.is_none() {
            if send.messages.len() > 1 && !send.purpose.is_question() {
                self.announce_batch(context, group, &send.messages, false).await;
            }
            return Ok(None);
        }
        if let Purpose::Ask(question) = send.purpose {
            let questions = self.questions_beside(context, group, &carriers, question).await?;
            let stored = self.first_attempt(context, &questions, Arc::clone(&send.messages)).await?;
            return Ok(stored.map(GroupResponse::Stored));
        }
        let admitted = self.admit_send()?;
        let stored = self.send_by_id(context, &admitted, &send.topic, &send.messages, carriers).await?;
        admitted.stored();
        Ok(Some(GroupResponse::Stored(stored)))
    }

    async fn reroute_joined(
        &self,
        context: &CallContext,
        send: &SendRequest,
    ) -> Result<Option<GroupResponse>, Refused> {
        let (mut parts, mut is_delegated, mut is_settled) = (BTreeMap::<_, Vec<usize>>::new(), false, true);
        for (index, message) in send.messages.iter().enumerate() {
            let (carriers, _) = self.metadata.carrier(context, &send.topic, &message.id, None).await?;
            is_delegated |= carriers.by_run.is_some();
            is_settled &= carriers.asked_first.is_empty();
            parts.entry(carriers.chosen).or_default().push(index);
        }
        if !is_delegated || !is_settled {
            return Ok(is_delegated.then_some(GroupResponse::Moved));
        }
        let sent = parts.iter().map(|(group, indexes)| async move {
            let admitted = indexes.iter().map(|_| self.admit_send()).collect::<Result<Vec<_>, _>>().ok()?;
            let messages = Arc::new(indexes.iter().map(|index| send.messages[*index].clone()).collect());
            let slots = Vec::from_iter(&admitted);
            let stored = self.send_to(context, &slots, group, &send.topic, &messages, 0).await.ok()??;
            for slot in slots {
                slot.stored();
            }
            Some(Vec::from_iter(indexes.iter().copied().zip(stored)))
        });
        let Some(parts) = join_all(Vec::from_iter(sent)).await.into_iter().collect::<Option<Vec<_>>>() else {
            return Ok(Some(GroupResponse::Moved));
        };
        let stored = BTreeMap::from_iter(parts.into_iter().flatten());
        Ok(Some(GroupResponse::Stored(stored.into_values().collect())))
    }

    async fn reject_packed(
        &self,
        context: &CallContext,
        batches: &[NewBatch],
    ) -> Result<Option<GroupResponse>, Refused> {
        let [NewBatch { topic, packed: Some(packed), .. }] = batches else { return Ok(None) };
        let (carriers, _) = self.metadata.carrier(context, topic, &packed.first_id, None).await?;
        Ok(carriers.by_run.map(|_| {
            let why = format!("topic {topic} takes this send only as single messages");
            let rejection = BatchRejection::Refused(Refused::new(Code::PreconditionFailed, why));
            GroupResponse::Records(RecordResponse::Appended(vec![Err(rejection)]))
        }))
    }
}

/// Whether the request stores or looks for messages whose broker group a run may decide.
fn has_run(request: &GroupRequest) -> bool {
    let any_has_run = |messages: &[Message]| {
        messages.iter().all(|message| message.queue.is_none())
            && messages.iter().any(|message| Run::of(&message.id).is_some())
    };
    let take_back = Purpose::Ask(Question::TakeBack);
    match request {
        // It announces a batch, which the node that receives the batch announces again.
        GroupRequest::Send(send) if send.is_joined && send.purpose.is_question() => false,
        GroupRequest::Send(send) if send.purpose != take_back => any_has_run(&send.messages),
        GroupRequest::StoreBatch(batch) => {
            batch.topics.iter().all(|topic| topic.purpose != take_back) && any_has_run(&batch.messages)
        }
        GroupRequest::Records(RecordRequest::Append(batches)) => matches!(
            &batches[..],
            [NewBatch { queue: None, packed: Some(packed), .. }] if Run::of(&packed.first_id).is_some()
        ),
        _ => false,
    }
}

#[async_trait]
impl LocalGroups for Rerouting {
    fn node(&self) -> Option<NodeId> {
        self.local.node()
    }

    fn hosted(&self) -> Vec<GroupName> {
        self.local.hosted()
    }

    fn hosts(&self, group: &GroupName) -> bool {
        self.local.hosts(group)
    }

    fn leadership(&self, group: &GroupName) -> Option<watch::Receiver<Leadership>> {
        self.local.leadership(group)
    }

    fn identity(&self, group: &GroupName) -> Option<GroupIdentity> {
        self.local.identity(group)
    }

    fn feature_level(&self, group: &GroupName) -> FeatureLevel {
        self.local.feature_level(group)
    }

    async fn execute(
        &self,
        group: &GroupName,
        context: &CallContext,
        request: &GroupRequest,
    ) -> Result<GroupResponse, NotExecuted> {
        if !context.knows_runs
            && has_run(request)
            && self.producer.router.topology().cluster().is_none_or(|cluster| cluster.groups.len() > 1)
            && self.local.feature_level(group) >= features::ID_RUNS
            && let Some(response) = Box::pin(self.producer.reroute(group, context, request)).await.transpose()
        {
            return match response {
                // The stop has ended this node's calls, and the edge can repeat the request at the next leader.
                Err(refused) if self.producer.router.stopping().is_cancelled() => {
                    Err(NotExecuted::OutcomeUnknown { detail: refused.to_string() })
                }
                response => Ok(response.unwrap_or_else(GroupResponse::Refused)),
            };
        }
        self.local.execute(group, context, request).await
    }
}
