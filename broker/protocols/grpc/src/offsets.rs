//! PullMessage, GetOffset, UpdateOffset, QueryOffset: queues read by offset, without leases.
//!
//! Beside them our own `Offsets`, which tells and asks for the last reset of the group, so that a commit
//! that was made before a reset does not count after it.
//!
//! The message queue of the request names the broker group and the queue. The answer to a pull is the status,
//! the messages, and the offset to go on from.

use std::time::Duration;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::LONG_POLLING_MS_MAX;
use ledgermq_common::{QueueId, QueueOffset, ResetMark};
use ledgermq_edge::consume::offsets::not_committed;
use ledgermq_edge::consume::receive::Reader;
use ledgermq_edge::policy::response_budget::Charge;
use ledgermq_edge::request::wire::digests::add_body_digests;
use ledgermq_edge::request::wire::protobuf::{no_new_message, ok, write_shown};
use ledgermq_edge::request::{
    CallContext, Code, CommitSuperseded, OffsetQuery, OffsetUpdate, PullRequest, Pulled, QueueOf, Refused,
};
use ledgermq_proto::messaging::commit_offset_response::Superseded;
use ledgermq_proto::messaging::{
    CommitOffsetRequest, CommitOffsetResponse, CommittedOffsetRequest, CommittedOffsetResponse,
};
use ledgermq_proto::rocketmq::pull_message_response::Content;
use ledgermq_proto::rocketmq::{
    GetOffsetRequest, GetOffsetResponse, MessageQueue, PullMessageRequest, PullMessageResponse,
    QueryOffsetPolicy, QueryOffsetRequest, QueryOffsetResponse, UpdateOffsetRequest, UpdateOffsetResponse,
};
use tokio::time::Instant;

use crate::receive::RECEIVE_MARGIN_MS;
use crate::status::refused_status;
use crate::{Front, validate};

impl Front {
    pub(crate) async fn pull_message(
        &self,
        context: &CallContext,
        request: Result<PullMessageRequest, Refused>,
        reader: Reader<'_>,
    ) -> (Vec<PullMessageResponse>, Charge) {
        let pulled = match request {
            Ok(request) => self.pull(context, &request, Instant::now(), reader).await,
            Err(refused) => Err(refused),
        };
        match pulled {
            Ok((pulled, charge)) => (items(pulled), charge),
            Err(refused) => {
                let status = refused_status(refused, context.language);
                (vec![PullMessageResponse { content: Some(Content::Status(status)) }], Charge::default())
            }
        }
    }

    async fn pull(
        &self,
        context: &CallContext,
        request: &PullMessageRequest,
        began: Instant,
        reader: Reader<'_>,
    ) -> Result<(Pulled, Charge), Refused> {
        let consumer_group = validate::consumer_group(context.names, request.group.as_ref())?;
        let offset = validate::offset(request.offset)?;
        let asked_ms = match &request.long_polling_timeout {
            Some(duration) => validate::polling_ms(duration)?.min(LONG_POLLING_MS_MAX),
            None => 0,
        };
        let margin = Duration::from_millis(RECEIVE_MARGIN_MS);
        let latest = context.deadline.checked_sub(margin).unwrap_or(began).max(began);
        let poll_until = latest.min(began + Duration::from_millis(asked_ms));
        let batch_size = validate::batch_size(request.batch_size)?;
        let filter = validate::filter(request.filter_expression.as_ref())?;
        let QueueOf { topic, group, queue } = self.queue_of(context, request.message_queue.as_ref()).await?;
        let pull = PullRequest {
            consumer_group,
            topic,
            queue,
            offset,
            batch_size,
            bytes_max: None,
            filter,
            poll_until,
            known_reset: None,
            is_broadcast: false,
            reports_skips: false,
        };
        self.edge.consumer().pull(context, group, pull, reader).await
    }

    pub(crate) async fn get_offset(
        &self,
        context: CallContext,
        request: GetOffsetRequest,
    ) -> Result<GetOffsetResponse, Refused> {
        let consumer_group = validate::consumer_group(context.names, request.group.as_ref())?;
        let queue = self.queue_of(&context, request.message_queue.as_ref()).await?;
        let (name, number) = (consumer_group.clone(), queue.queue);
        let committed = self.edge.consumer().committed(&context, queue, consumer_group).await?;
        let offset = committed.offset.ok_or_else(|| {
            let message = format!("consumer group \"{name}\" has no offset in queue {number}");
            Refused::new(Code::OffsetNotFound, message)
        })?;
        Ok(GetOffsetResponse { status: Some(ok()), offset: signed(offset) })
    }

    pub(crate) async fn update_offset(
        &self,
        context: CallContext,
        request: UpdateOffsetRequest,
    ) -> Result<UpdateOffsetResponse, Refused> {
        let consumer_group = validate::consumer_group(context.names, request.group.as_ref())?;
        let offset = validate::offset(request.offset)?;
        let queue = self.queue_of(&context, request.message_queue.as_ref()).await?;
        self.edge.consumer().set_offset(&context, &queue, &consumer_group, offset, |_| true).await?;
        Ok(UpdateOffsetResponse { status: Some(ok()) })
    }

    pub(crate) async fn committed_offset(
        &self,
        context: CallContext,
        request: CommittedOffsetRequest,
    ) -> Result<CommittedOffsetResponse, Refused> {
        let consumer_group = validate::consumer_group(context.names, request.group.as_ref())?;
        let queue = self.queue_of(&context, request.message_queue.as_ref()).await?;
        let committed = self.edge.consumer().committed(&context, queue, consumer_group).await?;
        Ok(CommittedOffsetResponse {
            status: Some(ok()),
            offset: committed.offset.map(QueueOffset::get),
            last_reset: committed.last_reset.get(),
        })
    }

    /// With what is in force in place of the offset, where that was not committed.
    pub(crate) async fn commit_offset(
        &self,
        context: CallContext,
        request: CommitOffsetRequest,
    ) -> Result<CommitOffsetResponse, Refused> {
        let consumer_group = validate::consumer_group(context.names, request.group.as_ref())?;
        let offset = QueueOffset(request.offset);
        let queue = self.queue_of(&context, request.message_queue.as_ref()).await?;
        let update = OffsetUpdate {
            consumer_group,
            offset,
            known: Some(ResetMark(request.last_reset)),
            version: None,
        };
        Ok(match self.edge.consumer().commit(&context, queue, update).await? {
            None => CommitOffsetResponse { status: Some(ok()), superseded: None },
            Some(superseded) => CommitOffsetResponse {
                status: Some(refused_status(not_committed(offset, superseded), context.language)),
                superseded: Some(match superseded {
                    CommitSuperseded::By(committed) => Superseded::Committed(committed.get()),
                    CommitSuperseded::ByReset(last) => Superseded::LastReset(last.get()),
                }),
            },
        })
    }

    pub(crate) async fn query_offset(
        &self,
        context: CallContext,
        request: QueryOffsetRequest,
    ) -> Result<QueryOffsetResponse, Refused> {
        let query = match (request.query_offset_policy(), &request.timestamp) {
            (QueryOffsetPolicy::Beginning, _) => OffsetQuery::Beginning,
            (QueryOffsetPolicy::End, _) => OffsetQuery::End,
            (QueryOffsetPolicy::Timestamp, Some(at)) => {
                let at_ms = at.seconds.saturating_mul(1000).saturating_add(i64::from(at.nanos) / 1_000_000);
                OffsetQuery::At(UnixMillis(u64::try_from(at_ms).unwrap_or(0)))
            }
            (QueryOffsetPolicy::Timestamp, None) => {
                return Err(Refused::new(
                    Code::BadRequest,
                    "query_offset_policy TIMESTAMP needs a timestamp",
                ));
            }
        };
        let queue = self.queue_of(&context, request.message_queue.as_ref()).await?;
        let offset = signed(self.edge.consumer().offset(&context, queue, query).await?);
        Ok(QueryOffsetResponse { status: Some(ok()), offset })
    }

    async fn queue_of(
        &self,
        context: &CallContext,
        queue: Option<&MessageQueue>,
    ) -> Result<QueueOf, Refused> {
        let topic = validate::topic(context.names, queue.and_then(|queue| queue.topic.as_ref()))?;
        let id = queue.map_or(0, |queue| queue.id);
        let number = u32::try_from(id).map_err(|_| {
            Refused::new(Code::BadRequest, format!("message_queue.id is {id}; a pull names one queue"))
        })?;
        let broker = queue.and_then(|queue| queue.broker.as_ref()).map_or("", |broker| &broker.name);
        self.edge.consumer().queue_of(context, topic, broker, QueueId(number)).await
    }
}

fn signed(offset: QueueOffset) -> i64 {
    i64::try_from(offset.get()).unwrap_or(i64::MAX)
}

fn items(mut pulled: Pulled) -> Vec<PullMessageResponse> {
    add_body_digests(&mut pulled.messages);
    let item = |content| PullMessageResponse { content: Some(content) };
    let mut items = Vec::with_capacity(pulled.messages.len() + 2);
    items.push(item(Content::Status(if pulled.messages.is_empty() { no_new_message() } else { ok() })));
    items.extend(pulled.messages.into_iter().map(|message| item(Content::Message(write_shown(message)))));
    items.push(item(Content::NextOffset(signed(pulled.next_offset))));
    items
}
