//! Applies Deny rules to the topics and consumer groups that a request reaches indirectly.
//!
//! A request is authorized for the resource that it names, which may be a wildcard or a consumer group. What it
//! returns or changes can belong to other resources. Those need no Allow rule of their own, but a Deny rule wins:
//!
//! | The denied resource is | Result |
//! |---|---|
//! | named by the request, or owns the one object that is returned | UNAUTHORIZED |
//! | an item of a list | the item is omitted; the cursor is unchanged |
//!
//! `Router::call` applies this for every protocol.

use ledgermq_common::names::dead_letter_topic;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::inspection::Kind;
use ledgermq_proto::admin::partition_group_result::Kind as Response;
use ledgermq_proto::admin::query_messages_request::By;
use ledgermq_proto::admin::{
    FoundMessage, GroupOperation, GroupOperationResult, Inspected, QueriedMessage, find_messages,
};

use super::{Guard, Intent};
use crate::request::{CallContext, GroupRequest, GroupResponse, Refused, TopicDescription};

/// Runs before the request is executed.
pub(crate) fn check_request(
    guard: &Guard,
    context: &CallContext,
    request: &GroupRequest,
) -> Result<(), Refused> {
    let GroupRequest::Operation(GroupOperation { operation: Some(operation) }) = request else {
        return Ok(());
    };
    let check = |intent: Intent<'_>| guard.authorize_unless_denied(context, [intent]);
    // An empty name selects all; the response is filtered.
    match operation {
        Operation::ResetOffsets(of) | Operation::PreviewReset(of) if !of.topic.is_empty() => {
            check(Intent::UpdateTopic(&of.topic))
        }
        Operation::SkipInQueue(of) => check(Intent::UpdateTopic(&of.topic)),
        Operation::Why(of) | Operation::ExplainMessage(of) if !of.consumer_group.is_empty() => {
            check(Intent::BrowseGroup(&of.consumer_group))
        }
        Operation::ShowProgress(of) if !of.topic.is_empty() => check(Intent::InspectTopic(&of.topic)),
        Operation::ListDeadLetters(of) => check(Intent::BrowseTopic(&dead_letter_topic(&of.consumer_group))),
        _ => Ok(()),
    }
}

pub(crate) fn filter_response(
    guard: &Guard,
    context: &CallContext,
    request: &GroupRequest,
    response: &mut GroupResponse,
) -> Result<(), Refused> {
    let shows = |intent: Intent<'_>| !guard.hides(context, intent);
    match response {
        GroupResponse::Topics(topics) if matches!(request, GroupRequest::ListTopics { .. }) => {
            filter_topics(guard, context, topics);
        }
        GroupResponse::ShowTopic(shown) => {
            shown.consumptions.retain(|of| shows(Intent::InspectGroup(&of.consumer_group)));
            shown.draining.retain(|of| shows(Intent::InspectGroup(&of.consumer_group)));
        }
        GroupResponse::Transaction(shown) => {
            if let Some(transaction) = &shown.transaction {
                guard.authorize_unless_denied(context, [Intent::BrowseTopic(&transaction.topic)])?;
            }
        }
        GroupResponse::Operation(GroupOperationResult { result: Some(result) }) => {
            filter_result(guard, context, request, result)?;
        }
        // A list of transactions is filtered after its pages are joined, because its cursor is its last item.
        _ => {}
    }
    Ok(())
}

pub(crate) fn filter_topics(guard: &Guard, context: &CallContext, topics: &mut Vec<TopicDescription>) {
    topics.retain(|topic| !guard.hides(context, Intent::ListTopic(topic.name.as_str())));
}

/// The match is exhaustive, so that a new result cannot be forgotten here.
fn filter_result(
    guard: &Guard,
    context: &CallContext,
    request: &GroupRequest,
    result: &mut Answered,
) -> Result<(), Refused> {
    let shows = |intent: Intent<'_>| !guard.hides(context, intent);
    let shows_group = |name: &str| name.is_empty() || shows(Intent::InspectGroup(name));
    match result {
        Answered::Messages(page) if is_by_record(request) => {
            for message in &page.messages {
                guard.authorize_unless_denied(context, intents_of(message))?;
            }
        }
        Answered::Messages(page) => {
            page.messages.retain(|message| intents_of(message).into_iter().all(shows))
        }
        Answered::ScannedBodies(step) => {
            step.messages.retain(|message| intents_of(message).into_iter().all(shows))
        }
        Answered::SearchedStep(step) => {
            step.candidates.retain(|of| of.message.iter().flat_map(intents_of).all(shows));
        }
        Answered::Tail(part) => part.messages.retain(|message| intents_of(message).into_iter().all(shows)),
        Answered::FoundMessages(found) if is_by_record(request) => {
            for message in &found.messages {
                guard.authorize_unless_denied(context, intents_of_found(message))?;
            }
        }
        Answered::FoundMessages(found) => {
            found.messages.retain(|message| intents_of_found(message).into_iter().all(shows));
        }
        Answered::TransactionConflicts(page) => {
            page.conflicts.retain(|of| shows(Intent::InspectTopic(&of.topic)))
        }
        Answered::DeadLetters(page) => {
            page.letters.retain(|letter| shows(Intent::BrowseTopic(&letter.topic)))
        }
        Answered::Trace(page) => {
            if page.found {
                guard.authorize_unless_denied(context, [Intent::BrowseTopic(&page.topic)])?;
            }
            page.rows.retain(|row| shows_group(&row.consumer_group));
        }
        Answered::ConsumerGroups(page) => {
            page.consumer_groups.retain(|of| shows(Intent::ListGroup(&of.name)))
        }
        Answered::Progress(page) => {
            page.queues
                .retain(|of| shows_group(&of.consumer_group) && shows(Intent::InspectTopic(&of.topic)));
        }
        Answered::Retention(part) => part.expired_unread.retain(|of| shows_group(&of.consumer_group)),
        Answered::LiteTopics(page) => {
            for lite_topic in &mut page.lite_topics {
                lite_topic.readers.retain(|of| shows_group(&of.consumer_group));
            }
        }
        Answered::PartitionGroup(result) => match &mut result.kind {
            Some(Response::Page(page)) => page.groups.retain(|of| shows(Intent::ListGroup(&of.name))),
            Some(Response::Group(group)) => group.offsets.retain(|of| shows(Intent::LookUpTopic(&of.topic))),
            _ => {}
        },
        Answered::Inspected(inspected) => filter_inspected(inspected, ranks_topics(request), shows),
        // These are about the resources that the request names, or about the cluster.
        Answered::ConsumerGroup(_)
        | Answered::ConsumerGroupDeleted(_)
        | Answered::Redriven(_)
        | Answered::OffsetsReset(_)
        | Answered::ResetPreview(_)
        | Answered::Skipped(_)
        | Answered::Why(_)
        | Answered::Explanation(_)
        | Answered::TransactionResolved(_)
        | Answered::LiteTopicSet(_)
        | Answered::Tiering(_)
        | Answered::LiteInspection(_)
        | Answered::Growth(_)
        | Answered::Catalog(_)
        | Answered::Directory(_)
        | Answered::Drained(_)
        | Answered::Undrained(_)
        | Answered::Removal(_)
        | Answered::TopicQueues(_)
        | Answered::ConfigSet(_)
        | Answered::TopicForbidden(_)
        | Answered::HiddenMessages(_)
        | Answered::MessageCount(_)
        | Answered::KvEntries(_)
        | Answered::Quotas(_)
        | Answered::QuotaRules(_)
        | Answered::QuotaLevels(_)
        | Answered::Users(_)
        | Answered::Access(_)
        | Answered::UserChanged(_)
        | Answered::DeedNoted(_)
        | Answered::Cut(_)
        | Answered::AuditAppended(_)
        | Answered::AuditEvents(_)
        | Answered::Audit(_) => {}
    }
    Ok(())
}

/// A row of statistics needs both its name in a list and its details. Sums over several resources are not reduced.
fn filter_inspected(inspected: &mut Inspected, ranks_topics: bool, shows: impl Fn(Intent<'_>) -> bool) {
    let shows_topic = |name: &str| name.is_empty() || shows(Intent::InspectTopic(name));
    let shows_group = |name: &str| name.is_empty() || shows(Intent::InspectGroup(name));
    inspected.ranked.retain(|of| match ranks_topics {
        true => shows_topic(&of.name) && shows(Intent::ListTopic(&of.name)),
        false => shows_group(&of.name) && shows(Intent::ListGroup(&of.name)),
    });
    inspected.topics.retain(|of| shows_topic(&of.name));
    inspected.consumer_groups.retain(|of| shows_group(&of.name));
    inspected.lags.retain(|of| shows_topic(&of.topic) && shows_group(&of.consumer_group));
    inspected.partition_subscriptions.retain(|of| shows_topic(&of.topic) && shows_group(&of.consumer_group));
    inspected
        .timers
        .retain(|of| shows(Intent::BrowseTopic(&of.topic)) && shows(Intent::BrowseTopic(&of.origin_topic)));
    inspected.findings.retain(|of| shows_topic(&of.topic) && shows_group(&of.consumer_group));
}

fn ranks_topics(request: &GroupRequest) -> bool {
    let GroupRequest::Operation(GroupOperation { operation: Some(Operation::Inspect(inspection)) }) = request
    else {
        return false;
    };
    matches!(inspection.kind, Some(Kind::RankTopics(_)))
}

fn is_by_record(request: &GroupRequest) -> bool {
    let GroupRequest::Operation(GroupOperation { operation: Some(operation) }) = request else {
        return false;
    };
    match operation {
        Operation::QueryMessages(query) => matches!(query.by, Some(By::Record(_))),
        Operation::FindMessages(query) => matches!(query.by, Some(find_messages::By::PhysicalOffset(_))),
        _ => false,
    }
}

/// A retried message or a dead letter also belongs to the topic that it was sent to.
fn intents_of(message: &QueriedMessage) -> Vec<Intent<'_>> {
    let topics = [&message.topic].into_iter().chain(message.origin.as_ref().map(|origin| &origin.topic));
    topics.map(String::as_str).map(Intent::BrowseTopic).collect()
}

fn intents_of_found(message: &FoundMessage) -> Vec<Intent<'_>> {
    [&message.topic]
        .into_iter()
        .chain(&message.origin_topic)
        .map(String::as_str)
        .map(Intent::BrowseTopic)
        .collect()
}
