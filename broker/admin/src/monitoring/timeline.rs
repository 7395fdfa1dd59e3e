//! The trace of a message with a stable code for each event.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times::date_of;
use ledgermq_edge::request::wire::released::{read_event, read_event_number};
use ledgermq_proto::admin as wire;

use crate::codes::Event;
use crate::{Cluster, Result, messages};

pub async fn show(cluster: &Cluster, request: wire::TraceMessageRequest) -> Result<wire::Timeline> {
    let page = messages::trace(cluster, request).await?;
    Ok(wire::Timeline {
        group: page.group,
        topic: page.topic,
        events: page.rows.into_iter().map(describe_event).collect(),
        next: page.next,
        history_from: page.history_from,
        read_to: page.looked_at,
    })
}

/// Adds the code and the description to a row of a trace.
pub fn describe_event(row: wire::TraceRow) -> wire::TimelineEvent {
    let Some(event) = read_event(&row) else {
        let (code, description) = (row.what.replace([' ', '-'], "_"), row.detail.clone());
        return wire::TimelineEvent { code, description, number: None, row: Some(row) };
    };
    let number = read_event_number(event, &row);
    let description = description(event, &row, number.unwrap_or(0));
    wire::TimelineEvent { code: event.code().to_owned(), description, number, row: Some(row) }
}

fn description(event: Event, row: &wire::TraceRow, number: u64) -> String {
    let (attempt, until) = (row.attempt.unwrap_or(0), date_of(UnixMillis(row.until_ms.unwrap_or(0))));
    match event {
        Event::Stored => format!("stored in a record of {number} bytes"),
        Event::HalfStored => "stored as a half message, invisible until its commit".to_owned(),
        Event::Delayed => "stored as a delayed message, invisible until it is due".to_owned(),
        Event::DuplicateSend => "sent again with the same id, and deduplicated".to_owned(),
        Event::Relocated => "relocated to the end of the log by retention".to_owned(),
        Event::Committed => "committed by its producer".to_owned(),
        Event::CommittedByCheck => "committed in response to a transaction check".to_owned(),
        Event::CommittedByAdmin => "committed by an administrator".to_owned(),
        Event::RolledBack => "rolled back by its producer".to_owned(),
        Event::RolledBackByCheck => "rolled back in response to a transaction check".to_owned(),
        Event::RolledBackByAdmin => "rolled back by an administrator".to_owned(),
        Event::DuplicateDecision => "committed or rolled back again; the first outcome stands".to_owned(),
        Event::Checked => format!("transaction check {number} sent to a producer"),
        Event::Parked => format!("parked after {number} checks; an administrator must decide"),
        Event::PublishRequested => "published by an administrator to resolve a conflict".to_owned(),
        Event::ChecksResumed => "transaction checks resumed by an administrator".to_owned(),
        Event::Fired => "became due and visible".to_owned(),
        Event::Recalled => "recalled before it was due".to_owned(),
        Event::RecallTooLate => "recall without effect: already due or recalled".to_owned(),
        Event::Expired => "expired by the retention of its topic".to_owned(),
        Event::Purged => "purged from its queue".to_owned(),
        Event::Skipped => "skipped by an operator".to_owned(),
        Event::ExpiredBySize => "expired by the size limit of the log".to_owned(),
        Event::Delivered => format!("attempt {attempt}, invisible until {until}"),
        Event::FilteredOut => "skipped: it matches no consumer's filter".to_owned(),
        Event::Acknowledged => format!("attempt {attempt} acknowledged"),
        Event::DuplicateAck => "acknowledged again".to_owned(),
        Event::StaleRequest => "ignored a request with an expired receipt handle".to_owned(),
        Event::LeaseChanged => format!("the consumer made it invisible until {until}"),
        Event::Suspended => format!("suspended until {until}; the attempt does not count"),
        Event::Renewed => format!("lease renewed until {until}"),
        Event::Released => format!("its consumer left; invisible until {until}"),
        Event::DeadLettered => format!("moved to the dead letters after attempt {attempt}"),
        Event::ForwardedToDeadLetters => "moved to the dead letters by its consumer".to_owned(),
        Event::Redriven => format!("redriven from dead letter {number}; attempts start again"),
        Event::OffsetAfter => format!("offset {number} committed, after this message"),
        Event::OffsetBefore => format!("offset {number} committed, before this message"),
        Event::ResetBefore => format!("reset to offset {number}, which includes this message"),
        Event::ResetAfter => format!("reset to offset {number}, after this message"),
    }
}
