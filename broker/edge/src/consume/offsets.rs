//! Queues read by offset, without leases, and the offsets of consumer groups in them.
//!
//! A queue is one of a broker group. A pull is a long poll like a receive; its answer has the offset to go on
//! from. A commit may say which reset of the group its client knows of; one that was made before a reset does
//! not count after it.
//!
//! A commit that may go back reads the version of the offset and then replaces exactly that version. A copy that
//! a lost leader or a slow link delivers later names an old version and changes nothing (ADR 0024).

use ledgermq_common::{ConsumerGroupName, GroupName, LogIndex, QueueId, QueueOffset, TopicName, features};

use super::Consumer;
use crate::consume::receive::{ANSWER_GRACE, OnOutage, Reader};
use crate::policy::response_budget::{Charge, bytes_of};
use crate::request::validate::Invalid;
use crate::request::{
    CallContext, CallFailed, Code, CommitSuperseded, CommittedOffset, GroupRequest, GroupResponse,
    OffsetQuery, OffsetRequest, OffsetUpdate, PullRequest, Pulled, QueueOf, Refused,
};

impl Consumer {
    /// Messages of the queue of `group` that `pull` names.
    pub async fn pull(
        &self,
        context: &CallContext,
        group: GroupName,
        pull: PullRequest,
        reader: Reader<'_>,
    ) -> Result<(Pulled, Charge), Refused> {
        let until = crate::request::answer_by(context);
        reader.budget.wait_for_room(until).await?;
        let bytes =
            |pulled: &Result<Pulled, Refused>| pulled.as_ref().map_or(0, |pulled| bytes_of(&pulled.messages));
        let attempt =
            |is_retry| self.pull_once(context, group.clone(), pull.attempt(is_retry), reader.on_outage);
        let (pulled, charge) = reader.budget.fit(until, bytes, attempt).await?;
        Ok((pulled?, charge))
    }

    async fn pull_once(
        &self,
        context: &CallContext,
        group: GroupName,
        mut pull: PullRequest,
        on_outage: OnOutage,
    ) -> Result<Pulled, Refused> {
        let next_offset = pull.offset;
        pull.poll_until = self.router.guard().poll_end(context, pull.poll_until);
        let poll_until = pull.poll_until;
        let until = (pull.poll_until + ANSWER_GRACE).max(crate::request::answer_by(context));
        match self.router.caller().call(&group, context, &GroupRequest::Pull(pull), until).await {
            Ok(GroupResponse::Pulled(pulled)) => {
                if pulled.messages.is_empty() && !pulled.was_reset {
                    self.finish_empty_poll(poll_until).await;
                }
                Ok(pulled)
            }
            Ok(GroupResponse::Refused(refused)) => Err(refused),
            Ok(_) => Err(CallFailed::WrongAnswer { group }.into()),
            // Nothing could be asked in time: the client goes on where it was.
            Err(CallFailed::NoLeader { .. } | CallFailed::NoAnswer { .. })
                if on_outage == OnOutage::Empty =>
            {
                Ok(Pulled {
                    messages: Vec::new(),
                    next_offset,
                    queue: next_offset..next_offset,
                    was_reset: false,
                })
            }
            Err(failed) => Err(failed.into()),
        }
    }

    /// Where a consumer group is.
    pub async fn committed(
        &self,
        context: &CallContext,
        queue: QueueOf,
        consumer_group: ConsumerGroupName,
    ) -> Result<CommittedOffset, Refused> {
        self.ask_queue(context, queue, OffsetQuery::Committed(consumer_group), |answer| match answer {
            GroupResponse::Committed(committed) => Some(committed),
            _ => None,
        })
        .await
    }

    /// With what is in force in place of the offset, where that was not committed.
    pub async fn commit(
        &self,
        context: &CallContext,
        queue: QueueOf,
        update: OffsetUpdate,
    ) -> Result<Option<CommitSuperseded>, Refused> {
        self.ask_queue(context, queue, OffsetQuery::Update(update), |answer| match answer {
            GroupResponse::Offset(_) => Some(None),
            GroupResponse::CommitSuperseded(superseded) => Some(Some(superseded)),
            _ => None,
        })
        .await
    }

    /// Commits an offset in either direction. `accepts` sees the stored offset before each attempt, and may drop
    /// the commit. Returns the offset that was replaced or already equal; `None` if the commit was dropped.
    pub async fn set_offset(
        &self,
        context: &CallContext,
        queue: &QueueOf,
        consumer_group: &ConsumerGroupName,
        offset: QueueOffset,
        mut accepts: impl FnMut(&CommittedOffset) -> bool,
    ) -> Result<Option<CommittedOffset>, Refused> {
        let mut rejected = None;
        // Each round follows a concurrent write, and the deadline of the context ends the loop.
        loop {
            let stored = self.committed(context, queue.clone(), consumer_group.clone()).await?;
            if !accepts(&stored) {
                return Ok(None);
            }
            // Without a version the offset may be that of leases, which still has to be committed.
            let is_written = stored.version != LogIndex::default() || rejected.is_some();
            if stored.offset == Some(offset) && !stored.is_reset_pending && is_written {
                return Ok(Some(stored));
            }
            if rejected.replace(stored) == Some(stored) {
                let message = format!(
                    "offset {offset} is not committed: it is below the committed offset {}, which needs feature \
                     level {}; once all nodes run this release, raise the level with `ledgermq admin cluster upgrade`",
                    stored.offset.unwrap_or_default(),
                    features::OFFSET_VERSIONS
                );
                return Err(Refused::new(Code::IllegalOffset, message));
            }
            let update = OffsetUpdate {
                consumer_group: consumer_group.clone(),
                offset,
                known: Some(stored.last_reset),
                version: Some(stored.version),
            };
            if self.commit(context, queue.clone(), update).await?.is_none() {
                return Ok(Some(stored));
            }
        }
    }

    /// The first or next offset of a queue, or that of a time.
    pub async fn offset(
        &self,
        context: &CallContext,
        queue: QueueOf,
        query: OffsetQuery,
    ) -> Result<QueueOffset, Refused> {
        self.ask_queue(context, queue, query, |answer| match answer {
            GroupResponse::Offset(offset) => Some(offset),
            _ => None,
        })
        .await
    }

    /// `read` says nothing of an answer to another question.
    async fn ask_queue<T>(
        &self,
        context: &CallContext,
        queue: QueueOf,
        query: OffsetQuery,
        read: impl FnOnce(GroupResponse) -> Option<T>,
    ) -> Result<T, Refused> {
        let QueueOf { topic, group, queue } = queue;
        let request = GroupRequest::Offset(OffsetRequest { topic, queue, query });
        match self.router.call(&group, context, &request).await? {
            GroupResponse::Refused(refused) => Err(refused),
            answer => read(answer).ok_or_else(|| CallFailed::WrongAnswer { group }.into()),
        }
    }

    /// The queue of the broker group that `broker` names. A topic in one group needs no name of it.
    pub async fn queue_of(
        &self,
        context: &CallContext,
        topic: TopicName,
        broker: &str,
        queue: QueueId,
    ) -> Result<QueueOf, Refused> {
        let cluster = self.router.cluster(context).await?;
        let group = match cluster.groups.get_key_value(broker) {
            Some((group, _)) => group.clone(),
            None => match self.metadata.locate_or_expect(context, &topic).await?.as_slice() {
                [only] if broker.is_empty() => only.group.clone(),
                _ => {
                    let broker = ledgermq_common::names::excerpt(broker);
                    return Err(Invalid::QueueBroker { broker }.into());
                }
            },
        };
        Ok(QueueOf { topic, group, queue })
    }
}

/// For a client that cannot be told what is in force instead.
pub fn not_committed(offset: QueueOffset, superseded: CommitSuperseded) -> Refused {
    let why = match superseded {
        CommitSuperseded::By(committed) => {
            format!("the consumer group has committed offset {committed}, and only a reset can lower it")
        }
        CommitSuperseded::ByReset(_) => {
            "the consumer group's offset was reset after this client read it".to_owned()
        }
    };
    Refused::new(Code::IllegalOffset, format!("offset {offset} is not committed: {why}"))
}
