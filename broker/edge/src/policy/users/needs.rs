//! The [`Intent`] of each request to a broker group.
//!
//! The edge checks it before it sends a request, and the leader before it executes one, so neither relies on a
//! front. A request that only describes topics and consumer groups has no intent and is open to every user: nodes
//! make such requests as steps of other operations, and the front authorizes what its client gets to see.

use ledgermq_access::AUDIT_TOPIC;
use ledgermq_common::subjects::is_share_group;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::inspection::Kind;
use ledgermq_proto::admin::query_messages_request::By;
use ledgermq_proto::admin::read_body_starts;
use ledgermq_proto::admin::{GroupOperation, catalog_operation, find_messages, partition_group_operation};
use ledgermq_proto::forward::device_request::Kind as Device;
use ledgermq_proto::forward::producer_request::Request as ProducerRequest;
use ledgermq_proto::forward::{DecideTransaction, DeviceRequest, InitProducer};

use super::Intent;
use crate::request::coordinator::CoordinatorRequest;
use crate::request::records::{FetchQueue, NewBatch, RecordRequest};
use crate::request::transactions::DecisionSource;
use crate::request::{Code, GroupRequest, OffsetQuery, Refused};

/// Whether the request would create, change, trim or delete the topic of the audit log.
pub fn changes_audit_topic(request: &GroupRequest) -> bool {
    use Intent::{ConfigureTopic, CreateTopic, DeleteTopic};
    matches!(
        of_request(request),
        Some(CreateTopic(AUDIT_TOPIC) | ConfigureTopic(AUDIT_TOPIC) | DeleteTopic(AUDIT_TOPIC))
    )
}

pub fn read_only_audit_topic() -> Refused {
    let why = format!(
        "topic {AUDIT_TOPIC} is reserved for the audit log and is read-only; the brokers' access.audit_retention_days \
         sets its retention"
    );
    Refused::new(Code::PreconditionFailed, why)
}

pub(super) fn of(request: &GroupRequest) -> impl Iterator<Item = Intent<'_>> {
    let batch = match request {
        GroupRequest::StoreBatch(batch) => batch.topics.as_slice(),
        _ => &[],
    };
    let records = if let GroupRequest::Records(records) = request { Some(of_records(records)) } else { None };
    let producer = if let GroupRequest::Producer(of) = request { of_producer(of) } else { Vec::new() };
    let of_topics = batch.iter().map(|topic| Intent::Produce(topic.name.as_str()));
    of_topics.chain(records.into_iter().flatten()).chain(of_request(request)).chain(producer)
}

/// The match is exhaustive, so a new request does not compile without an entry here.
fn of_request(request: &GroupRequest) -> Option<Intent<'_>> {
    // The fronts of other protocols authorize `Consume` for any name.
    let consume = |topic, group| match is_share_group(group) {
        true => Intent::ConsumeShare { topic, group },
        false => Intent::Consume { topic, group },
    };
    Some(match request {
        GroupRequest::Send(send) => Intent::Produce(send.topic.as_str()),
        // These have one intent for each topic.
        GroupRequest::StoreBatch(_) | GroupRequest::Records(_) => return None,
        GroupRequest::Recall(recall) => Intent::Produce(recall.topic.as_str()),
        GroupRequest::EndTransaction(end) => match (&end.topic, end.source) {
            (Some(topic), _) => Intent::Produce(topic.as_str()),
            (None, DecisionSource::Administrator) => Intent::OperateCluster,
            // The front has looked up the topic and authorized it.
            (None, DecisionSource::Producer | DecisionSource::Check) => return None,
        },
        GroupRequest::Receive(receive) => consume(receive.topic.as_str(), receive.consumer_group.as_str()),
        GroupRequest::Pull(pull) => consume(pull.topic.as_str(), pull.consumer_group.as_str()),
        GroupRequest::Ack(ack) => consume(ack.topic.as_str(), ack.consumer_group.as_str()),
        GroupRequest::DeadLetter(letter) => consume(letter.topic.as_str(), letter.consumer_group.as_str()),
        GroupRequest::SyncLite(sync) => consume(sync.topic.as_str(), sync.consumer_group.as_str()),
        GroupRequest::Device(request) => of_device(request)?,
        GroupRequest::ChangeInvisible(change) => Intent::Participate(change.consumer_group.as_str()),
        GroupRequest::ClientHeartbeat(of) => Intent::Participate(of.consumer_group.as_str()),
        GroupRequest::ClientTermination(of) => Intent::Participate(of.consumer_group.as_ref()?.as_str()),
        GroupRequest::Offset(offset) => match &offset.query {
            OffsetQuery::Committed(group) => Intent::PrepareCommit(group.as_str()),
            OffsetQuery::Update(update) => {
                Intent::CommitOffset { topic: offset.topic.as_str(), group: update.consumer_group.as_str() }
            }
            OffsetQuery::Beginning | OffsetQuery::End | OffsetQuery::At(_) => return None,
        },
        GroupRequest::CreateTopic(create) => Intent::ConfigureTopic(create.name.as_str()),
        GroupRequest::DeleteTopic(name) => Intent::DeleteTopic(name.as_str()),
        GroupRequest::DescribeTopic(describe) if describe.create_if_missing => {
            Intent::AutoCreateTopic(describe.name.as_str())
        }
        GroupRequest::DescribeTopic(_)
        | GroupRequest::ListTopics { .. }
        | GroupRequest::ShowTopic(_)
        | GroupRequest::DescribeConsumerGroup(_)
        | GroupRequest::ListTransactions(_)
        | GroupRequest::ShowTransaction(_) => return None,
        // Nodes send these in their own name.
        GroupRequest::ClientLost(_)
        | GroupRequest::Subscribe(_)
        | GroupRequest::AwaitTransactionChecks(_)
        | GroupRequest::TransactionsAsked(_)
        | GroupRequest::AwaitTakenLite(_) => Intent::AdministerCluster,
        GroupRequest::Operation(operation) => of_operation(operation)?,
        GroupRequest::Coordinator(request) => of_coordinator(request),
        // It may have several intents.
        GroupRequest::Producer(_) => return None,
        GroupRequest::SendBack(of) => Intent::Participate(of.consumer_group.as_str()),
        GroupRequest::FindDelivery(of) => Intent::Participate(of.consumer_group.as_str()),
        GroupRequest::InitOffsets(of) => Intent::Participate(of.consumer_group.as_str()),
        GroupRequest::SetGroupOptions(of) => Intent::ConfigureGroup(of.consumer_group.as_str()),
        // The front adds the options to the consumer groups that the caller may see.
        GroupRequest::ListGroupOptions(_) => Intent::AdministerCluster,
    })
}

fn of_operation(operation: &GroupOperation) -> Option<Intent<'_>> {
    Some(match operation.operation.as_ref()? {
        Operation::SetConsumerGroup(of) => Intent::ConfigureGroup(&of.name),
        Operation::DeleteConsumerGroup(of) => Intent::DeleteGroup(&of.name),
        Operation::ClearConsumerGroup(of) => Intent::DeleteGroup(&of.name),
        Operation::ForbidTopic(of) => Intent::UpdateGroup(&of.consumer_group),
        Operation::AutoCreateConsumerGroup(name) => Intent::InspectGroup(name),
        Operation::ResetOffsets(of) => Intent::UpdateGroup(&of.consumer_group),
        Operation::SkipInQueue(of) => Intent::UpdateGroup(&of.consumer_group),
        Operation::ForgetDrained(of) => Intent::UpdateGroup(&of.consumer_group),
        Operation::RedriveDeadLetters(of) => Intent::UpdateGroup(&of.consumer_group),
        Operation::ListDeadLetters(of) => Intent::BrowseGroup(&of.consumer_group),
        Operation::SetTopicRetention(of) => Intent::ConfigureTopic(&of.topic),
        Operation::SetTopicQueues(of) => Intent::ConfigureTopic(&of.topic),
        Operation::SetLiteTopic(of) => Intent::ConfigureTopic(&of.topic),
        Operation::JoinTopic(of) => Intent::ConfigureTopic(&of.topic),
        Operation::GrowTopic(of) | Operation::ResizeTopic(of) => Intent::ConfigureTopic(&of.topic),
        Operation::ChangeTopicConfig(of) => Intent::ConfigureTopic(&of.topic),
        Operation::SetRevokedPerm(_) | Operation::SetKvConfig(_) => Intent::OperateCluster,
        Operation::CountHiddenMessages(_) | Operation::ReadKvConfig(_) => return None,
        // The front authorizes the topic of the message that is found.
        Operation::QueryMessages(of) if of.topic.is_empty() || matches!(of.by, Some(By::Record(_))) => {
            return None;
        }
        Operation::FindMessages(of) if matches!(of.by, Some(find_messages::By::PhysicalOffset(_))) => {
            return None;
        }
        Operation::QueryMessages(of) => Intent::BrowseTopic(&of.topic),
        Operation::FindMessages(of) => Intent::BrowseTopic(&of.topic),
        Operation::ScanBodies(of) => Intent::BrowseTopic(&of.topic),
        Operation::SearchStep(of) => Intent::BrowseTopic(&of.scan.as_ref()?.topic),
        Operation::ReadBodyStarts(of) => match of.of.as_ref()? {
            read_body_starts::Of::Topic(name) => Intent::BrowseTopic(name),
            read_body_starts::Of::ConsumerGroup(name) => Intent::BrowseGroup(name),
        },
        Operation::ReadTail(of) => Intent::BrowseTopic(&of.topic),
        Operation::Why(of) | Operation::ExplainMessage(of) => Intent::BrowseTopic(&of.topic),
        Operation::ListNewestMessages(of) => Intent::BrowseTopic(&of.topic),
        Operation::Inspect(of) => match of.kind.as_ref()? {
            Kind::ReadTimers(of) => Intent::SearchMessages(&of.topic),
            Kind::CheckHealth(_) | Kind::CheckSubscriptions(_) => Intent::InspectCluster,
            // Followers send this in their own name.
            Kind::CopySamples(_) => Intent::AdministerCluster,
            Kind::RankTopics(_) | Kind::RankConsumerGroups(_) | Kind::ReadStats(_) | Kind::ReadHistory(_) => {
                return None;
            }
        },
        Operation::ResolveTransaction(_) => Intent::OperateCluster,
        // A node authorizes the steps of an operation, and records it in its own name.
        Operation::Directory(_) => Intent::OperateCluster,
        Operation::Catalog(of) => of_catalog(of.kind.as_ref()?)?,
        Operation::PartitionGroup(of) => of_partition_group(&of.group, of.kind.as_ref()?)?,
        Operation::ListTransactionConflicts(_)
        | Operation::TraceMessage(_)
        | Operation::ShowConsumerGroup(_)
        | Operation::ListConsumerGroups(_)
        | Operation::ShowRetention(_)
        | Operation::ShowTiering(_)
        | Operation::ShowLiteTopics(_)
        | Operation::DescribeGrowth(_)
        | Operation::ShowProgress(_)
        | Operation::ShowProgressByLag(_)
        | Operation::CountMessages(_)
        | Operation::PreviewReset(_) => return None,
        // Leaders send these to each other.
        Operation::GrowthStep(_)
        | Operation::AskDrained(_)
        | Operation::ListUndrained(_)
        | Operation::Removal(_) => Intent::OperateCluster,
        Operation::ListQuotas(_) | Operation::WatchQuotas(_) => Intent::InspectCluster,
        Operation::ChangeQuota(_) => Intent::OperateCluster,
        Operation::ReadUsers(_) | Operation::ReadAccess(_) => Intent::InspectAccess,
        Operation::ListAudit(_) | Operation::ListAuditEvents(_) => Intent::InspectAudit,
        Operation::ChangeUser(_) | Operation::AmendUser(_) | Operation::ChangeRole(_) => {
            Intent::AdministerAccess
        }
        // The front authorizes the request, and filters the result.
        Operation::InspectLite(_) => Intent::AdministerCluster,
        Operation::Cut(_) => Intent::TakeBackup,
        Operation::AppendAuditEvents(_) | Operation::NoteDeed(_) | Operation::SyncQuotas(_) => {
            Intent::AdministerCluster
        }
    })
}

fn of_coordinator(request: &CoordinatorRequest) -> Intent<'_> {
    match request {
        CoordinatorRequest::Join(of) => Intent::Participate(of.consumer_group.as_str()),
        CoordinatorRequest::Leave(of) => Intent::Participate(of.consumer_group.as_str()),
        CoordinatorRequest::Lock(of) | CoordinatorRequest::Unlock(of) => {
            Intent::Participate(of.consumer_group.as_str())
        }
        CoordinatorRequest::Describe(of) => Intent::ListMembers(of.consumer_group.as_str()),
        CoordinatorRequest::CheckOffsetsMode(name) => Intent::ListMembers(name.as_str()),
        // Nodes send this in their own name.
        CoordinatorRequest::Watch(_) | CoordinatorRequest::DeliveriesArrived(_) => Intent::AdministerCluster,
    }
}

fn of_catalog(operation: &catalog_operation::Kind) -> Option<Intent<'_>> {
    use catalog_operation::Kind::*;
    let create = |name, is_automatic| {
        if is_automatic { Intent::AutoCreateTopic(name) } else { Intent::CreateTopic(name) }
    };
    Some(match operation {
        Read(_) | ReadNumber(_) | DescribeParts(_) => return None,
        // Nodes send this in their own name.
        Change(_) => Intent::AdministerCluster,
        Plan(entry) => create(entry.name.as_str(), entry.plan.as_ref().is_some_and(|plan| plan.is_automatic)),
        CreatePart(part) => create(part.topic.as_str(), part.is_automatic),
        DeleteRecords(of) => Intent::DeleteTopic(&of.topic),
    })
}

/// The front authorizes the topics of offsets.
fn of_partition_group<'r>(group: &'r str, operation: &partition_group_operation::Kind) -> Option<Intent<'r>> {
    use partition_group_operation::Kind::*;
    Some(match operation {
        Join(_) | AwaitGeneration(_) | Sync(_) | AwaitAssignment(_) | Heartbeat(_) | Leave(_) | Commit(_) => {
            Intent::Participate(group)
        }
        ConsumerHeartbeat(_) => Intent::Participate(group),
        FetchOffsets(_) | Describe(_) | DescribeAssignments(_) => Intent::ListMembers(group),
        Reset(_) => Intent::UpdateGroup(group),
        Delete(_) | DeleteOffsets(_) => Intent::DeleteGroup(group),
        List(_) => return None,
    })
}

/// Consecutive items of one topic have one intent.
fn of_records(request: &RecordRequest) -> impl Iterator<Item = Intent<'_>> {
    let (batches, queues, latest): (&[NewBatch], &[FetchQueue], _) = match request {
        RecordRequest::Append(batches) => (batches, &[], None),
        RecordRequest::Fetch(fetch) => (&[], &fetch.queues, None),
        RecordRequest::Seek { .. } => (&[], &[], None),
        RecordRequest::Latest { topic, .. } => (&[], &[], Some(Intent::BrowseTopic(topic.as_str()))),
    };
    let produce = batches.chunk_by(|a, b| a.topic == b.topic).map(|of| Intent::Produce(of[0].topic.as_str()));
    let fetch = queues.chunk_by(|a, b| a.topic == b.topic).map(|of| Intent::Subscribe(of[0].topic.as_str()));
    produce.chain(fetch).chain(latest)
}

/// With no intent, every enabled user may make the request.
fn of_producer(request: &ProducerRequest) -> Vec<Intent<'_>> {
    match request {
        ProducerRequest::Init(init) if init.transactional_id.is_empty() => Vec::new(),
        ProducerRequest::Init(InitProducer { transactional_id, .. })
        | ProducerRequest::Decide(DecideTransaction { transactional_id, .. })
        | ProducerRequest::EndEpoch(DecideTransaction { transactional_id, .. })
        | ProducerRequest::FindSerial(transactional_id) => vec![Intent::UseTransactionalId(transactional_id)],
        ProducerRequest::Extend(extend) => {
            let topics = extend.topics.iter().map(|of| Intent::Produce(&of.topic));
            topics.chain([Intent::UseTransactionalId(&extend.transactional_id)]).collect()
        }
        // Offsets name their topics by number; the front has authorized those.
        ProducerRequest::AddOffsets(add) => {
            vec![Intent::UseTransactionalId(&add.transactional_id), Intent::Participate(&add.group)]
        }
        ProducerRequest::Describe(name) => vec![Intent::DescribeTransactionalId(name)],
        ProducerRequest::ListAfter(_) => Vec::new(),
        ProducerRequest::ListProducers(list) => vec![Intent::BrowseTopic(&list.topic)],
        // Nodes send these in their own name.
        ProducerRequest::Complete(_)
        | ProducerRequest::IsLive(_)
        | ProducerRequest::Open(_)
        | ProducerRequest::WriteMarkers(_) => vec![Intent::AdministerCluster],
    }
}

/// The leader authorizes the subjects of a connection's requests itself, because that needs the bindings.
fn of_device(request: &DeviceRequest) -> Option<Intent<'static>> {
    Some(match request.kind.as_ref()? {
        Device::Connect(_)
        | Device::Publish(_)
        | Device::Subscribe(_)
        | Device::Unsubscribe(_)
        | Device::ReadBindings(_) => return None,
        Device::ListSessions(_) | Device::ShowSession(_) => Intent::InspectCluster,
        Device::ListRetained(_) => Intent::InspectAllTopics,
        Device::Bind(_)
        | Device::Unbind(_)
        | Device::DescribeQueues(_)
        | Device::DeleteSession(_)
        | Device::DeleteRetained(_) => Intent::OperateCluster,
        // Nodes send these in their own name.
        Device::Report(_)
        | Device::Disconnect(_)
        | Device::Watch(_)
        | Device::Read(_)
        | Device::ReadRetained(_)
        | Device::OpenShare(_)
        | Device::KeepForSessions(_)
        | Device::SharesFinished(_)
        | Device::CloseShare(_) => Intent::AdministerCluster,
    })
}
