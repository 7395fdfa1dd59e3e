//! Between the types of [`crate::request`] and their wire form.

mod consumers;
pub mod digests;
pub mod found;
pub mod frame;
mod messages;
pub mod placement;
pub mod protobuf;
mod records;
pub mod released;
pub mod stamp;
pub mod topic_config;
mod transactions;

use std::net::SocketAddr;
use std::time::Duration;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::names::NameError;
use ledgermq_common::{
    ConsumerGroupName, GroupName, LogIndex, NodeId, PhysicalOffset, QueueId, QueueOffset, ReceiptHandle,
    ResetMark, Term, TopicName,
};
use ledgermq_proto::forward as pb;
use ledgermq_proto::forward::commit_superseded::By;
use ledgermq_proto::forward::forward_reply::Reply;
use ledgermq_proto::forward::forward_request::Request;
use ledgermq_proto::forward::not_executed::Reason;
use ledgermq_proto::peer::{
    ChangeInvisibleDurationResponse, ClientType, LiteSubscriptionAction, RecallMessageResponse,
};
use tokio::time::Instant;

use crate::request::{
    Arrival, Asker, AwaitTakenLite, CallContext, ClientHeartbeat, ClientLanguage, ClientLost,
    ClientTermination, Code, CommitSuperseded, CommittedOffset, ConsumerGroupDescription, CreateTopic,
    DescribeTopic, Filter, GroupRequest, GroupResponse, NotExecuted, OffsetQuery, OffsetRequest,
    OffsetUpdate, PullRequest, Pulled, ReceiveRequest, Received, Refused, SendRequest, Subscribe, SyncLite,
    TakenLite, TopicDescription,
};

pub(crate) fn write_request(
    group: &GroupName,
    context: &CallContext,
    request: &GroupRequest,
) -> pb::ForwardRequest {
    let now = Instant::now();
    pb::ForwardRequest {
        identity: None,
        group: group.as_str().to_owned(),
        context: Some(pb::CallContext {
            client_id: context.client_id.clone(),
            language: context.language.as_header().to_owned(),
            client_version: context.version.clone(),
            namespace: context.namespace.clone(),
            remaining_ms: millis(context.deadline.saturating_duration_since(now)),
            peer: context.peer.map(|peer| peer.to_string()).unwrap_or_default(),
            internal: context.internal,
            user: context.asker.as_ref().map(|asker| asker.user.to_string()).unwrap_or_default(),
            users_at: context.asker.as_ref().map_or(0, |asker| asker.users_at),
            groups: context.asker.as_ref().map(|asker| asker.principal().groups.to_vec()).unwrap_or_default(),
            knows_runs: context.knows_runs,
            fence: context.fence().cloned(),
            epochs: context.epochs().cloned().unwrap_or_default(),
        }),
        request: Some(write_content(request, now)),
        generation: match request {
            GroupRequest::Send(send) => released::write_purpose(send.purpose),
            _ => 0,
        },
        are_queues_chosen: match request {
            GroupRequest::Send(send) => messages::are_queues_chosen(&send.messages),
            GroupRequest::StoreBatch(batch) => messages::are_queues_chosen(&batch.messages),
            _ => false,
        },
        is_joined: matches!(request, GroupRequest::Send(send) if send.is_joined),
        rejects_stale_handle: matches!(request, GroupRequest::DeadLetter(of) if of.rejects_stale_handle),
    }
}

fn write_content(request: &GroupRequest, now: Instant) -> Request {
    match request {
        GroupRequest::Send(send) => Request::Send(messages::write_send(send)),
        GroupRequest::Receive(receive) => Request::Receive(pb::Receive {
            consumer_group: receive.consumer_group.as_str().to_owned(),
            topic: receive.topic.as_str().to_owned(),
            batch_size: receive.batch_size,
            invisible_ms: receive.invisible_ms,
            auto_renew: receive.auto_renew,
            tags: tags_of(&receive.filter),
            filtered: receive.filter != Filter::All,
            attempt_id: receive.attempt_id.clone(),
            poll_ms: millis(receive.poll_until.saturating_duration_since(now)),
            sql: sql_of(&receive.filter),
            queue: receive.options.queue.map(QueueId::get),
            in_queue_order: receive.options.in_queue_order,
            with_details: receive.options.with_details,
            is_joined: receive.options.is_joined,
            is_ordinary: receive.options.is_ordinary,
        }),
        GroupRequest::Ack(ack) => Request::Ack(messages::write_ack(ack)),
        GroupRequest::ChangeInvisible(change) => Request::ChangeInvisible(messages::write_change(change)),
        GroupRequest::DescribeTopic(describe) => Request::DescribeTopic(pb::DescribeTopic {
            name: describe.name.as_str().to_owned(),
            create_if_missing: describe.create_if_missing,
            queues: describe.queues,
        }),
        GroupRequest::CreateTopic(create) => Request::CreateTopic(pb::CreateTopic {
            name: create.name.as_str().to_owned(),
            queues: create.queues,
            message_type: create.message_type.number().into(),
        }),
        GroupRequest::DeleteTopic(name) => {
            Request::DeleteTopic(pb::DeleteTopic { name: name.as_str().to_owned() })
        }
        GroupRequest::ListTopics { after, max } => {
            Request::ListTopics(pb::ListTopics { after: after.clone(), max: *max })
        }
        GroupRequest::ShowTopic(name) => Request::ShowTopic(pb::ShowTopic { name: name.as_str().to_owned() }),
        GroupRequest::DescribeConsumerGroup(name) => {
            Request::DescribeConsumerGroup(pb::DescribeConsumerGroup { name: name.as_str().to_owned() })
        }
        GroupRequest::ClientHeartbeat(heartbeat) => Request::ClientHeartbeat(pb::ClientHeartbeat {
            // No leader looks at it.
            client_type: ClientType::Unspecified.into(),
            consumer_group: Some(heartbeat.consumer_group.as_str().to_owned()),
        }),
        GroupRequest::ClientTermination(termination) => Request::ClientTermination(pb::ClientTermination {
            consumer_group: termination.consumer_group.as_ref().map(|group| group.as_str().to_owned()),
        }),
        GroupRequest::ClientLost(lost) => Request::ClientLost(pb::ClientLost {
            consumer_group: lost.consumer_group.as_str().to_owned(),
            silent_ms: millis(lost.silent),
        }),
        GroupRequest::Subscribe(subscribe) => Request::Subscribe(pb::Subscribe {
            consumer_group: subscribe.consumer_group.as_str().to_owned(),
            subscriptions: subscribe.subscriptions.iter().map(write_subscription).collect(),
        }),
        GroupRequest::EndTransaction(end) => Request::EndTransaction(transactions::write_end(end)),
        GroupRequest::AwaitTransactionChecks(wait) => {
            Request::AwaitTransactionChecks(transactions::write_await(wait, now))
        }
        GroupRequest::TransactionsAsked(asked) => {
            Request::TransactionsAsked(transactions::write_asked(asked))
        }
        GroupRequest::ListTransactions(list) => Request::ListTransactions(list.clone()),
        GroupRequest::ShowTransaction(id) => {
            Request::ShowTransaction(pb::ShowTransaction { transaction_id: id.encode() })
        }
        GroupRequest::Producer(of) => Request::Producer(pb::ProducerRequest { request: Some(of.clone()) }),
        GroupRequest::DeadLetter(give_up) => Request::DeadLetter(messages::write_give_up(give_up)),
        GroupRequest::Recall(recall) => Request::Recall(messages::write_recall(recall)),
        GroupRequest::Pull(pull) => Request::Pull(pb::Pull {
            consumer_group: pull.consumer_group.as_str().to_owned(),
            topic: pull.topic.as_str().to_owned(),
            queue: pull.queue.get(),
            offset: pull.offset.get(),
            batch_size: pull.batch_size,
            bytes_max: pull.bytes_max,
            known_reset: pull.known_reset.map(ResetMark::get),
            is_broadcast: pull.is_broadcast,
            reports_skips: pull.reports_skips,
            tags: tags_of(&pull.filter),
            filtered: pull.filter != Filter::All,
            poll_ms: millis(pull.poll_until.saturating_duration_since(now)),
            sql: sql_of(&pull.filter),
        }),
        GroupRequest::Offset(offset) => Request::Offset(write_offset(offset)),
        GroupRequest::Device(request) => Request::Device(request.clone()),
        GroupRequest::SyncLite(sync) => Request::SyncLite(pb::SyncLite {
            consumer_group: sync.consumer_group.as_str().to_owned(),
            topic: sync.topic.as_str().to_owned(),
            action: messages::write_lite_action(sync.action).into(),
            lite_topics: sync.lite_topics.clone(),
            version: sync.version,
            offset_option: messages::write_lite_start(sync.start),
            moves: sync.moves,
        }),
        GroupRequest::AwaitTakenLite(wait) => Request::AwaitTakenLite(pb::AwaitTakenLite {
            client_ids: wait.client_ids.clone(),
            poll_ms: millis(wait.poll_until.saturating_duration_since(now)),
        }),
        GroupRequest::StoreBatch(batch) => Request::StoreBatch(messages::write_batch(batch)),
        GroupRequest::Records(request) => Request::Records(records::write_request(request, now)),
        GroupRequest::Operation(operation) => Request::Operation(operation.clone()),
        GroupRequest::Coordinator(asked) => consumers::write_coordinator(asked, now),
        GroupRequest::SendBack(failed) => consumers::write_send_back(failed),
        GroupRequest::FindDelivery(find) => consumers::write_find_delivery(find),
        GroupRequest::InitOffsets(init) => consumers::write_init_offsets(init),
        GroupRequest::SetGroupOptions(set) => consumers::write_set_options(set),
        GroupRequest::ListGroupOptions(list) => consumers::write_list_options(list),
    }
}

pub(crate) fn read_request(
    request: pb::ForwardRequest,
) -> Result<(GroupName, CallContext, GroupRequest), Refused> {
    let now = Instant::now();
    let group = GroupName::parse(&request.group).map_err(bad_name)?;
    let context = request.context.unwrap_or_default();
    let groups = (!context.groups.is_empty()).then(|| context.groups.into());
    let context = CallContext {
        client_id: context.client_id,
        language: ClientLanguage::parse(&context.language),
        version: context.client_version,
        namespace: context.namespace,
        deadline: now + bounded(context.remaining_ms),
        deadline_given: true,
        peer: context.peer.parse().ok(),
        protocol: "",
        names: ledgermq_common::NameRules::RocketMq,
        connection: None,
        condition: stamp::read_condition(context.fence, context.epochs),
        knows_runs: context.knows_runs,
        is_paced: false,
        internal: context.internal,
        asker: (!context.user.is_empty())
            .then(|| Asker { groups, ..Asker::new(context.user.as_str().into(), context.users_at) }),
    };
    let content = request.request.ok_or_else(unknown_request)?;
    let content = match content {
        Request::Send(send) => {
            let (generation, are_queues_chosen) = (request.generation, request.are_queues_chosen);
            let send = messages::read_send(send, generation, are_queues_chosen, context.peer)?;
            GroupRequest::Send(SendRequest { is_joined: request.is_joined, ..send })
        }
        Request::StoreBatch(batch) => {
            GroupRequest::StoreBatch(messages::read_batch(batch, request.are_queues_chosen, context.peer)?)
        }
        Request::DeadLetter(forward) => {
            GroupRequest::DeadLetter(messages::read_give_up(forward, request.rejects_stale_handle)?)
        }
        other => read_content(other, context.peer, now)?,
    };
    Ok((group, context, content))
}

fn read_content(content: Request, peer: Option<SocketAddr>, now: Instant) -> Result<GroupRequest, Refused> {
    Ok(match content {
        Request::Send(request) => GroupRequest::Send(messages::read_send(request, 0, false, peer)?),
        Request::Receive(receive) => GroupRequest::Receive(ReceiveRequest {
            consumer_group: consumer_group(&receive.consumer_group)?,
            topic: topic(&receive.topic)?,
            batch_size: receive.batch_size,
            invisible_ms: receive.invisible_ms,
            auto_renew: receive.auto_renew,
            filter: read_filter(receive.tags, receive.filtered, receive.sql)?,
            attempt_id: receive.attempt_id,
            poll_until: now + bounded(receive.poll_ms),
            options: crate::request::ReceiveOptions {
                queue: receive.queue.map(QueueId),
                in_queue_order: receive.in_queue_order,
                with_details: receive.with_details,
                is_joined: receive.is_joined,
                is_ordinary: receive.is_ordinary,
            },
        }),
        Request::Ack(ack) => GroupRequest::Ack(messages::read_ack(ack)?),
        Request::ChangeInvisible(change) => GroupRequest::ChangeInvisible(messages::read_change(change)?),
        Request::DescribeTopic(describe) => GroupRequest::DescribeTopic(DescribeTopic {
            name: topic(&describe.name)?,
            create_if_missing: describe.create_if_missing,
            queues: describe.queues,
        }),
        Request::CreateTopic(create) => GroupRequest::CreateTopic(CreateTopic {
            name: topic(&create.name)?,
            queues: create.queues,
            message_type: protobuf::topic_type(create.message_type),
        }),
        Request::DeleteTopic(delete) => GroupRequest::DeleteTopic(topic(&delete.name)?),
        Request::ListTopics(pb::ListTopics { after, max }) => GroupRequest::ListTopics { after, max },
        Request::ShowTopic(show) => GroupRequest::ShowTopic(topic(&show.name)?),
        Request::DescribeConsumerGroup(describe) => {
            GroupRequest::DescribeConsumerGroup(consumer_group(&describe.name)?)
        }
        Request::ClientHeartbeat(heartbeat) => GroupRequest::ClientHeartbeat(ClientHeartbeat {
            consumer_group: consumer_group(heartbeat.consumer_group.as_deref().unwrap_or(""))?,
        }),
        Request::ClientTermination(termination) => GroupRequest::ClientTermination(ClientTermination {
            consumer_group: termination.consumer_group.as_deref().map(consumer_group).transpose()?,
        }),
        Request::ClientLost(lost) => GroupRequest::ClientLost(ClientLost {
            consumer_group: consumer_group(&lost.consumer_group)?,
            silent: bounded(lost.silent_ms),
        }),
        Request::Subscribe(subscribe) => GroupRequest::Subscribe(Subscribe {
            consumer_group: consumer_group(&subscribe.consumer_group)?,
            subscriptions: subscribe
                .subscriptions
                .into_iter()
                .map(|of| Ok((topic(&of.topic)?, read_filter(of.tags, of.filtered, of.sql)?)))
                .collect::<Result<_, Refused>>()?,
        }),
        Request::EndTransaction(end) => GroupRequest::EndTransaction(transactions::read_end(&end)?),
        Request::AwaitTransactionChecks(wait) => {
            GroupRequest::AwaitTransactionChecks(transactions::read_await(&wait, now)?)
        }
        Request::TransactionsAsked(asked) => {
            GroupRequest::TransactionsAsked(transactions::read_asked(&asked)?)
        }
        Request::ListTransactions(list) => GroupRequest::ListTransactions(list),
        Request::ShowTransaction(show) => {
            GroupRequest::ShowTransaction(transactions::transaction_id(&show.transaction_id)?)
        }
        Request::Producer(of) => GroupRequest::Producer(of.request.ok_or_else(unknown_request)?),
        Request::DeadLetter(forward) => GroupRequest::DeadLetter(messages::read_give_up(forward, false)?),
        Request::Recall(recall) => GroupRequest::Recall(messages::read_recall(&recall)?),
        Request::Pull(pull) => GroupRequest::Pull(PullRequest {
            consumer_group: consumer_group(&pull.consumer_group)?,
            topic: topic(&pull.topic)?,
            queue: QueueId(pull.queue),
            offset: QueueOffset(pull.offset),
            batch_size: pull.batch_size,
            bytes_max: pull.bytes_max,
            known_reset: pull.known_reset.map(ResetMark),
            is_broadcast: pull.is_broadcast,
            reports_skips: pull.reports_skips,
            filter: read_filter(pull.tags, pull.filtered, pull.sql)?,
            poll_until: now + bounded(pull.poll_ms),
        }),
        Request::Offset(offset) => GroupRequest::Offset(read_offset(offset)?),
        Request::Device(request) => GroupRequest::Device(request),
        Request::SyncLite(sync) => GroupRequest::SyncLite(SyncLite {
            consumer_group: consumer_group(&sync.consumer_group)?,
            topic: topic(&sync.topic)?,
            action: protobuf::lite_action(LiteSubscriptionAction::try_from(sync.action).unwrap_or_default()),
            lite_topics: sync.lite_topics,
            version: sync.version,
            start: match protobuf::lite_start(sync.offset_option) {
                super::LiteStart::Min if !sync.moves => super::LiteStart::Resume,
                start => start,
            },
            moves: sync.moves,
        }),
        Request::AwaitTakenLite(wait) => GroupRequest::AwaitTakenLite(AwaitTakenLite {
            client_ids: wait.client_ids,
            poll_until: now + bounded(wait.poll_ms),
        }),
        Request::StoreBatch(batch) => GroupRequest::StoreBatch(messages::read_batch(batch, false, peer)?),
        Request::Records(asked) => {
            GroupRequest::Records(records::read_request(asked.request.ok_or_else(unknown_request)?, now)?)
        }
        Request::Operation(operation) => GroupRequest::Operation(operation),
        Request::Consumer(asked) => consumers::read_request(asked.request.ok_or_else(unknown_request)?, now)?,
    })
}

fn unknown_request() -> Refused {
    Refused::new(Code::NotImplemented, "the forwarded request is of a kind this node does not know")
}

fn write_subscription((topic, filter): &(TopicName, Filter)) -> pb::subscribe::Subscription {
    pb::subscribe::Subscription {
        topic: topic.as_str().to_owned(),
        tags: tags_of(filter),
        filtered: *filter != Filter::All,
        sql: sql_of(filter),
    }
}

fn tags_of(filter: &Filter) -> Vec<String> {
    match filter {
        Filter::All | Filter::Sql(_) => Vec::new(),
        Filter::Tags(tags) => tags.clone(),
    }
}

fn sql_of(filter: &Filter) -> Option<String> {
    match filter {
        Filter::Sql(expression) => Some(expression.text().to_owned()),
        Filter::All | Filter::Tags(_) => None,
    }
}

fn read_filter(tags: Vec<String>, is_filtered: bool, sql: Option<String>) -> Result<Filter, Refused> {
    Ok(match sql {
        Some(sql) => crate::request::validate::sql_filter(&sql)?,
        None if is_filtered => Filter::Tags(tags),
        None => Filter::All,
    })
}

fn write_offset(offset: &OffsetRequest) -> pb::Offset {
    use pb::offset::Query;
    let query = match &offset.query {
        OffsetQuery::Committed(group) => Query::Committed(group.as_str().to_owned()),
        OffsetQuery::Update(update) => Query::Update(pb::offset::Update {
            consumer_group: update.consumer_group.as_str().to_owned(),
            offset: update.offset.get(),
            last_reset: update.known.map(ResetMark::get),
            version: update.version.map(LogIndex::get),
        }),
        OffsetQuery::Beginning => Query::Beginning(pb::Done {}),
        OffsetQuery::End => Query::End(pb::Done {}),
        OffsetQuery::At(at) => Query::AtMs(at.get()),
    };
    pb::Offset { topic: offset.topic.as_str().to_owned(), queue: offset.queue.get(), query: Some(query) }
}

fn read_offset(offset: pb::Offset) -> Result<OffsetRequest, Refused> {
    use pb::offset::Query;
    let query = match offset.query {
        Some(Query::Committed(group)) => OffsetQuery::Committed(consumer_group(&group)?),
        Some(Query::Update(update)) => OffsetQuery::Update(OffsetUpdate {
            consumer_group: consumer_group(&update.consumer_group)?,
            offset: QueueOffset(update.offset),
            known: update.last_reset.map(ResetMark),
            version: update.version.map(LogIndex),
        }),
        Some(Query::Beginning(pb::Done {})) => OffsetQuery::Beginning,
        Some(Query::End(pb::Done {})) => OffsetQuery::End,
        Some(Query::AtMs(at_ms)) => OffsetQuery::At(UnixMillis(at_ms)),
        None => {
            return Err(Refused::new(
                Code::NotImplemented,
                "this node does not support the forwarded offset query",
            ));
        }
    };
    Ok(OffsetRequest { topic: topic(&offset.topic)?, queue: QueueId(offset.queue), query })
}

/// The answer to `request`.
pub(crate) fn reply(request: GroupRequest, answer: Result<GroupResponse, NotExecuted>) -> pb::ForwardReply {
    let mut places = Vec::new();
    let reply = match answer {
        Ok(GroupResponse::Stored(stored)) => match request {
            GroupRequest::Send(send) => {
                if messages::are_queues_chosen(&send.messages) {
                    places = messages::write_places(&stored);
                }
                Reply::Send(messages::write_stored(stored, &send.messages))
            }
            _ => Reply::BatchStored(pb::BatchStored { places: messages::write_places(&stored) }),
        },
        Ok(GroupResponse::Receive(received)) => {
            let physical = received.messages.iter().map_while(|message| message.physical);
            let physical_offsets = physical.map(PhysicalOffset::get).collect();
            let (status, delivered) = messages::write_delivered(received.messages);
            Reply::Receive(pb::Received {
                status: Some(status),
                messages: delivered,
                delivery_timestamp_ms: received.delivery_timestamp.get(),
                tell_arrival: received.arrival.is_awaited(),
                physical_offsets,
                remaining: received.remaining,
            })
        }
        Ok(GroupResponse::Acked(acked)) => {
            let entries = if let GroupRequest::Ack(ack) = request { ack.entries } else { Vec::new() };
            Reply::Ack(messages::write_acked(acked, entries))
        }
        Ok(GroupResponse::Renewed(handle)) => Reply::ChangeInvisible(ChangeInvisibleDurationResponse {
            status: Some(protobuf::ok()),
            receipt_handle: handle.encode(),
        }),
        Ok(GroupResponse::Topics(topics)) => {
            Reply::Topics(pb::Topics { topics: topics.into_iter().map(write_topic).collect() })
        }
        Ok(GroupResponse::ShowTopic(shown)) => Reply::Shown(shown),
        Ok(GroupResponse::ConsumerGroup(description)) => Reply::ConsumerGroup(pb::ConsumerGroup {
            fifo: description.fifo,
            max_attempts: description.max_attempts,
            backoff_ms: description.backoff.into_iter().map(millis).collect(),
            lite_quota: description.lite_quota,
        }),
        Ok(GroupResponse::TransactionChecks(checks)) => {
            Reply::TransactionChecks(transactions::write_checks(checks))
        }
        Ok(GroupResponse::Transactions(listed)) => Reply::Transactions(listed),
        Ok(GroupResponse::Transaction(shown)) => Reply::Transaction(shown),
        Ok(GroupResponse::Producer(reply)) => Reply::Producer(pb::ProducerReply { reply: Some(reply) }),
        Ok(GroupResponse::Recalled(message_id)) => {
            Reply::Recalled(RecallMessageResponse { status: Some(protobuf::ok()), message_id })
        }
        Ok(GroupResponse::Pulled(pulled)) => {
            let physical = pulled.messages.iter().map(|message| message.physical.unwrap_or_default().get());
            let physical_offsets = physical.collect();
            let (status, delivered) = messages::write_delivered(pulled.messages);
            Reply::Pulled(pb::Pulled {
                status: Some(status),
                messages: delivered,
                next_offset: pulled.next_offset.get(),
                first_offset: pulled.queue.start.get(),
                end_offset: pulled.queue.end.get(),
                physical_offsets,
                was_reset: pulled.was_reset,
            })
        }
        Ok(GroupResponse::Records(response)) => Reply::Records(records::write_response(response)),
        Ok(GroupResponse::Offset(offset)) => Reply::Offset(offset.get()),
        Ok(GroupResponse::Committed(committed)) => Reply::CommittedOffset(pb::CommittedOffset {
            offset: committed.offset.map(QueueOffset::get),
            last_reset: committed.last_reset.get(),
            version: committed.version.get(),
            is_reset_pending: committed.is_reset_pending,
            is_backlog_cold: committed.is_backlog_cold,
        }),
        Ok(GroupResponse::CommitSuperseded(superseded)) => Reply::CommitSuperseded(pb::CommitSuperseded {
            by: Some(match superseded {
                CommitSuperseded::By(committed) => By::Committed(committed.get()),
                CommitSuperseded::ByReset(last) => By::LastReset(last.get()),
            }),
        }),
        Ok(GroupResponse::Device(device)) => Reply::Device(device),
        Ok(GroupResponse::TakenLite(taken)) => Reply::TakenLite(pb::TakenLite {
            taken: taken
                .into_iter()
                .map(|taken| pb::taken_lite::Taken {
                    client_id: taken.client_id,
                    lite_topic: taken.lite_topic,
                })
                .collect(),
        }),
        Ok(GroupResponse::Operation(result)) => Reply::Operation(result),
        Ok(GroupResponse::Joined(joined)) => consumers::write_joined(joined),
        Ok(GroupResponse::Membership(membership)) => consumers::write_membership(membership),
        Ok(GroupResponse::ChangedGroups(changed)) => consumers::write_changed(changed),
        Ok(GroupResponse::Locked(queues)) => consumers::write_locked(&queues),
        Ok(GroupResponse::Delivery(handle)) => consumers::write_delivery(&handle),
        Ok(GroupResponse::GroupOptions(page)) => consumers::write_options_page(page),
        Ok(GroupResponse::Done) => Reply::Done(pb::Done {}),
        Ok(GroupResponse::Moved) => Reply::Moved(pb::Done {}),
        // A turn cannot leave its node.
        Ok(GroupResponse::Paced(_)) => {
            return not_executed(NotExecuted::Overloaded { limit: "a quota".to_owned() });
        }
        Ok(GroupResponse::Refused(refusal)) => return refused(&refusal),
        Err(reason) => return not_executed(reason),
    };
    pb::ForwardReply { reply: Some(reply), places }
}

pub(crate) fn not_executed(reason: NotExecuted) -> pb::ForwardReply {
    pb::ForwardReply { reply: Some(Reply::NotExecuted(write_not_executed(reason))), places: Vec::new() }
}

pub(crate) fn refused(refusal: &Refused) -> pb::ForwardReply {
    pb::ForwardReply { reply: Some(Reply::Refused(released::write_refused(refusal))), places: Vec::new() }
}

pub(crate) fn read_reply(reply: pb::ForwardReply, arrival: Arrival) -> Result<GroupResponse, NotExecuted> {
    let unknown = |what: &str| NotExecuted::OutcomeUnknown {
        detail: format!("this node cannot decode {what} in the response"),
    };
    let delivered = |sent, physical_offsets: Vec<u64>| {
        let mut messages = messages::read_delivered(sent).ok_or_else(|| unknown("a message"))?;
        for (message, physical) in messages.iter_mut().zip(physical_offsets) {
            message.physical = Some(PhysicalOffset(physical));
        }
        Ok::<_, NotExecuted>(messages)
    };
    Ok(match reply.reply.ok_or_else(|| unknown("the kind"))? {
        Reply::Send(response) => GroupResponse::Stored(messages::read_stored(response, reply.places)),
        Reply::Receive(received) => GroupResponse::Receive(Received {
            messages: delivered(received.messages, received.physical_offsets)?,
            remaining: received.remaining,
            delivery_timestamp: UnixMillis(received.delivery_timestamp_ms),
            arrival,
        }),
        Reply::Ack(response) => GroupResponse::Acked(messages::read_acked(response)),
        Reply::ChangeInvisible(response) => GroupResponse::Renewed(
            ReceiptHandle::parse(&response.receipt_handle).map_err(|_| unknown("a receipt handle"))?,
        ),
        Reply::Topics(topics) => GroupResponse::Topics(
            topics
                .topics
                .into_iter()
                .map(read_topic)
                .collect::<Result<_, _>>()
                .map_err(|_| unknown("a topic name"))?,
        ),
        Reply::Shown(shown) => GroupResponse::ShowTopic(shown),
        Reply::ConsumerGroup(group) => GroupResponse::ConsumerGroup(ConsumerGroupDescription {
            fifo: group.fifo,
            max_attempts: group.max_attempts,
            backoff: group.backoff_ms.into_iter().map(Duration::from_millis).collect(),
            lite_quota: group.lite_quota,
        }),
        Reply::TransactionChecks(checks) => GroupResponse::TransactionChecks(
            transactions::read_checks(checks).ok_or_else(|| unknown("a transaction"))?,
        ),
        Reply::Transactions(listed) => GroupResponse::Transactions(listed),
        Reply::Transaction(shown) => GroupResponse::Transaction(shown),
        Reply::Producer(of) => GroupResponse::Producer(of.reply.ok_or_else(|| unknown("the content"))?),
        Reply::Recalled(response) => GroupResponse::Recalled(response.message_id),
        Reply::Pulled(pulled) => {
            let messages = delivered(pulled.messages, pulled.physical_offsets)?;
            let end = pulled.end_offset.max(pulled.next_offset);
            GroupResponse::Pulled(Pulled {
                messages,
                next_offset: QueueOffset(pulled.next_offset),
                queue: QueueOffset(pulled.first_offset)..QueueOffset(end),
                was_reset: pulled.was_reset,
            })
        }
        Reply::Records(reply) => {
            GroupResponse::Records(records::read_response(reply).ok_or_else(|| unknown("the content"))?)
        }
        Reply::Offset(offset) => GroupResponse::Offset(QueueOffset(offset)),
        Reply::CommittedOffset(committed) => GroupResponse::Committed(CommittedOffset {
            offset: committed.offset.map(QueueOffset),
            last_reset: ResetMark(committed.last_reset),
            version: LogIndex(committed.version),
            is_reset_pending: committed.is_reset_pending,
            is_backlog_cold: committed.is_backlog_cold,
        }),
        Reply::CommitSuperseded(superseded) => GroupResponse::CommitSuperseded(match superseded.by {
            Some(By::Committed(committed)) => CommitSuperseded::By(QueueOffset(committed)),
            Some(By::LastReset(last)) => CommitSuperseded::ByReset(ResetMark(last)),
            None => return Err(unknown("the reason for a superseded commit")),
        }),
        Reply::Device(device) => GroupResponse::Device(device),
        Reply::TakenLite(taken) => GroupResponse::TakenLite(
            taken
                .taken
                .into_iter()
                .map(|taken| TakenLite { client_id: taken.client_id, lite_topic: taken.lite_topic })
                .collect(),
        ),
        Reply::BatchStored(stored) => {
            GroupResponse::Stored(stored.places.into_iter().map(messages::read_place).collect())
        }
        Reply::Operation(result) => GroupResponse::Operation(result),
        Reply::Consumer(reply) => consumers::read_reply(reply).ok_or_else(|| unknown("the content"))?,
        Reply::Done(pb::Done {}) => GroupResponse::Done,
        Reply::Moved(pb::Done {}) => GroupResponse::Moved,
        Reply::Refused(status) => GroupResponse::Refused(released::read_refused(status)),
        Reply::NotExecuted(not_executed) => return Err(read_not_executed(not_executed)),
    })
}

fn write_not_executed(not_executed: NotExecuted) -> pb::NotExecuted {
    let mut wire = pb::NotExecuted { detail: not_executed.to_string(), ..pb::NotExecuted::default() };
    let reason = match not_executed {
        NotExecuted::NotHosted => Reason::NotHosted,
        NotExecuted::NotLeader { leader, term } => {
            wire.leader = leader.map(|node| node.get());
            wire.term = term.get();
            Reason::NotLeader
        }
        NotExecuted::Withheld { .. } => {
            wire.is_withheld = true;
            Reason::NotLeader
        }
        NotExecuted::OutcomeUnknown { detail } => {
            wire.detail = detail;
            Reason::OutcomeUnknown
        }
        NotExecuted::Overloaded { limit } => {
            wire.detail = limit;
            Reason::Overloaded
        }
        NotExecuted::DeadlinePassed => Reason::DeadlinePassed,
        NotExecuted::Stopping => Reason::Stopping,
    };
    wire.set_reason(reason);
    wire
}

fn read_not_executed(wire: pb::NotExecuted) -> NotExecuted {
    match wire.reason() {
        Reason::NotHosted => NotExecuted::NotHosted,
        Reason::NotLeader if wire.is_withheld => NotExecuted::Withheld { reason: wire.detail },
        Reason::NotLeader => {
            NotExecuted::NotLeader { leader: wire.leader.map(NodeId), term: Term(wire.term) }
        }
        Reason::OutcomeUnknown | Reason::Unspecified => NotExecuted::OutcomeUnknown { detail: wire.detail },
        Reason::Overloaded => NotExecuted::Overloaded { limit: wire.detail },
        Reason::DeadlinePassed => NotExecuted::DeadlinePassed,
        Reason::Stopping => NotExecuted::Stopping,
    }
}

fn write_topic(topic: TopicDescription) -> pb::Topic {
    pb::Topic {
        name: topic.name.as_str().to_owned(),
        message_type: topic.message_type.number().into(),
        queues: topic.queues,
        created_ms: topic.created.get(),
        placement: topic.placement.as_deref().map(placement::write),
        is_mixed: topic.is_mixed,
        config: topic_config::write(&topic.config),
        revoked_perm: topic.revoked_perm.into(),
        reopened_ms: topic.reopened.get(),
        runs_since_ms: topic.runs_since.map(UnixMillis::get),
        stamp: topic.stamp.as_deref().map(stamp::write),
    }
}

fn read_topic(topic: pb::Topic) -> Result<TopicDescription, NameError> {
    Ok(TopicDescription {
        name: TopicName::parse(&topic.name)?,
        message_type: protobuf::topic_type(topic.message_type),
        queues: topic.queues,
        created: UnixMillis(topic.created_ms),
        placement: topic.placement.and_then(placement::read),
        is_mixed: topic.is_mixed,
        config: topic_config::read(topic.config),
        revoked_perm: u8::try_from(topic.revoked_perm).unwrap_or_default(),
        reopened: UnixMillis(topic.reopened_ms),
        runs_since: topic.runs_since_ms.map(UnixMillis),
        stamp: topic.stamp.map(stamp::read),
    })
}

pub(crate) fn topic(name: &str) -> Result<TopicName, Refused> {
    TopicName::parse(name).map_err(bad_name)
}

pub(crate) fn consumer_group(name: &str) -> Result<ConsumerGroupName, Refused> {
    ConsumerGroupName::parse(name).map_err(bad_name)
}

/// The sending edge has checked the names; only another version's rules can differ.
fn bad_name(error: NameError) -> Refused {
    Refused::new(Code::BadRequest, format!("in a forwarded request: {error}"))
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A length of time from the wire, small enough to add to any instant.
pub(crate) fn bounded(ms: u64) -> Duration {
    Duration::from_millis(ms.min(crate::request::DEADLINE_MS_MAX))
}
