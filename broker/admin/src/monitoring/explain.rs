//! Why a consumer group has or has not consumed a message.

use ledgermq_common::GroupName;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times::date_of;
use ledgermq_edge::request::wire::released::read_event;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;

use super::survey::Survey;
use crate::codes::{Event, MessageState};
use crate::{Cluster, Result};

pub async fn explain(cluster: &Cluster, request: wire::WhyRequest) -> Result<wire::ExplainMessageResponse> {
    let mut survey = Survey::new(cluster)?;
    let parts: Vec<(GroupName, wire::Explanation)> =
        survey.ask(|_| Some(Operation::ExplainMessage(request.clone()))).await?;
    let unavailable = survey.unavailable();
    // A broker group that is unavailable may have the message that the others lack.
    let unknown = wire::Explanation { code: MessageState::Unknown.code().to_owned(), ..Default::default() };
    let unknown = (!unavailable.is_empty()).then_some(unknown);
    let candidates = parts.into_iter().map(|(_, part)| part).chain(unknown);
    let mut explanation = candidates.max_by_key(relevance).unwrap_or_default();
    // Otherwise the explanation is marked as incomplete.
    if unavailable.is_empty() {
        crate::kafka::partition_groups::positions::explain(cluster, &request, &mut explanation).await?;
    }
    use MessageState::{Consumed, Deleted, DeletedBySize, Expired, Purged};
    if matches!(
        MessageState::parse(&explanation.code),
        Some(Consumed | Expired | Purged | DeletedBySize | Deleted)
    ) {
        let trace = wire::TraceMessageRequest {
            message_id: request.message_id.clone(),
            topic: request.topic.clone(),
            from: None,
        };
        let only = |group: &GroupName| {
            (group.as_str() == explanation.group).then(|| Operation::TraceMessage(trace.clone()))
        };
        let traces: Vec<(GroupName, wire::TraceMessageResponse)> = survey.ask(only).await?;
        traces.iter().for_each(|(_, trace)| refine(&mut explanation, trace, &request.consumer_group));
    }
    if explanation.code == MessageState::BehindTransaction.code() {
        // The explanation is right without the names.
        explanation.detail =
            crate::kafka::producer_transactions::in_words(cluster, &request.topic).await.unwrap_or_default();
    }
    explanation.message = describe(&explanation, &request);
    Ok(wire::ExplainMessageResponse { explanation: Some(explanation), unavailable })
}

fn relevance(explanation: &wire::Explanation) -> u8 {
    match MessageState::parse(&explanation.code) {
        Some(MessageState::TopicNotFound) => 0,
        Some(MessageState::NotStored) => 1,
        Some(MessageState::Unknown) => 2,
        Some(MessageState::Unreadable) => 3,
        _ => 4,
    }
}

/// The state only knows that a message is consumed or gone. The first page of its trace usually says how.
fn refine(explanation: &mut wire::Explanation, trace: &wire::TraceMessageResponse, consumer_group: &str) {
    if matches!(MessageState::parse(&explanation.code), Some(MessageState::Expired | MessageState::Deleted)) {
        let cause = trace.rows.iter().rev().find_map(|row| match read_event(row)? {
            Event::Expired => Some(MessageState::Expired),
            Event::ExpiredBySize => Some(MessageState::DeletedBySize),
            Event::Purged => Some(MessageState::Purged),
            Event::Recalled => Some(MessageState::Recalled),
            _ => None,
        });
        if let Some(cause) = cause {
            explanation.code = cause.code().to_owned();
        }
    }
    let mut end = None;
    for row in trace.rows.iter().filter(|row| row.consumer_group == consumer_group) {
        match read_event(row) {
            Some(Event::Acknowledged) => end = Some((MessageState::Acknowledged, row)),
            Some(Event::FilteredOut) => end = Some((MessageState::FilteredOut, row)),
            Some(Event::DeadLettered | Event::ForwardedToDeadLetters) => {
                end = Some((MessageState::DeadLettered, row));
            }
            Some(Event::Skipped) => end = Some((MessageState::Skipped, row)),
            // A reset does not skip a message that was consumed before.
            Some(Event::ResetAfter) => end = end.or(Some((MessageState::SkippedByReset, row))),
            Some(Event::Delivered | Event::Redriven | Event::ResetBefore) => end = None,
            _ => {}
        }
    }
    // A dead letter may have been redriven in the part of the log that was not read.
    let end = end.filter(|(state, _)| *state != MessageState::DeadLettered || trace.next.is_none());
    if let Some((state, row)) = end {
        explanation.code = state.code().to_owned();
        explanation.detail.clear();
        (explanation.at_ms, explanation.attempt) = (Some(row.log_time_ms), row.attempt);
        explanation.dead_letter_offset = row.dead_letter.as_ref().map(|place| place.offset);
    }
}

fn describe(explanation: &wire::Explanation, request: &wire::WhyRequest) -> String {
    let Some(state) = MessageState::parse(&explanation.code) else { return explanation.code.clone() };
    let (topic, group) = (&request.topic, &request.consumer_group);
    let at = date_of(UnixMillis(explanation.at_ms.unwrap_or(0)));
    let (attempt, attempts) = (explanation.attempt.unwrap_or(1), explanation.max_attempts.unwrap_or(0));
    match state {
        MessageState::TopicNotFound => format!("Topic {topic} does not exist."),
        MessageState::NotStored => format!(
            "Topic {topic} has no message with this id. The send was not acknowledged, went to another topic, was \
             purged, or is older than the topic's retention."
        ),
        MessageState::Unknown => {
            "The message was not found, but a broker group that may store it is unavailable.".to_owned()
        }
        MessageState::Unreadable => format!("The message cannot be read: {}.", explanation.detail),
        MessageState::Delayed => format!("The message is delayed until {at}."),
        MessageState::Recalled => "The message was recalled before it was due.".to_owned(),
        MessageState::TransactionOpen => {
            "The message is invisible because its transaction is neither committed nor rolled back."
                .to_owned()
        }
        MessageState::BehindTransaction => {
            format!("The message waits behind an open transaction in its queue. {}", explanation.detail)
                .trim_end()
                .to_owned()
        }
        MessageState::NotCommitted => "The transaction of the message was rolled back.".to_owned(),
        MessageState::Expired => "The message has expired by retention.".to_owned(),
        MessageState::Purged => "The message was purged from its queue.".to_owned(),
        MessageState::DeletedBySize => {
            "The size limit of the log deleted the message before its retention had passed.".to_owned()
        }
        MessageState::Deleted => {
            "The message is no longer in its queue, and the cause is not recorded. It may have been purged."
                .to_owned()
        }
        MessageState::Skipped => format!("An operator skipped the message for {group} at {at}."),
        MessageState::GroupUnknown => format!(
            "Consumer group {group} has never consumed from broker group {}. Check its name, and that its \
             consumers are running.",
            explanation.group
        ),
        MessageState::NoConsumers => format!("The message is ready, but {group} has no connected consumer."),
        MessageState::Waiting => format!(
            "The message is ready at offset {} of its queue, and {group} has reached offset {}.",
            explanation.offset.unwrap_or(0),
            explanation.group_offset.unwrap_or(0)
        ),
        MessageState::InFlight => format!(
            "The message was delivered to {group} (attempt {attempt} of {attempts}) and is not acknowledged. It \
             is invisible until {at}."
        ),
        MessageState::RetryDue => {
            format!(
                "Attempt {attempt} of {attempts} ended without an acknowledgement. The message is due for redelivery."
            )
        }
        MessageState::DeadLettered => {
            format!("The message was moved to the dead letters of {group} at {at}, after attempt {attempt}.")
        }
        MessageState::Acknowledged => {
            format!("Consumer group {group} acknowledged it at {at}, attempt {attempt}.")
        }
        MessageState::FilteredOut => {
            format!(
                "The message was skipped at {at}, because it matched the filter of no consumer of {group}."
            )
        }
        MessageState::SkippedByReset => {
            format!("The message was skipped at {at}, when {group} was reset to a later offset.")
        }
        MessageState::OffsetCommitted => {
            format!("Consumer group {group} has committed an offset after the message.")
        }
        MessageState::Consumed => {
            let text = format!(
                "Consumer group {group} has acknowledged the message, or skipped it by its filter or a reset. {}",
                explanation.detail
            );
            text.trim_end().to_owned()
        }
    }
}
