//! A trace event as the texts `what` and `detail` of its row, which are also released JSON values.

use std::fmt::Display;

use ledgermq_proto::admin::TraceRow;

use crate::request::trace::{
    DeadLetterCause, Event, Expiry, LeaseChange, RecordKind, TraceEvent, TracedRecord,
};
use crate::request::transactions::{Decision, DecisionSource};

/// Returns a row with only its texts.
pub fn write_event(event: TraceEvent<'_>) -> TraceRow {
    let (what, detail): (&str, String) = match event {
        TraceEvent::Stored(RecordKind::Visible { offset }, record) => {
            ("stored", write_record(record, offset))
        }
        TraceEvent::Stored(RecordKind::Half, record) => ("half stored", write_record(record, None)),
        TraceEvent::Stored(RecordKind::Delayed, record) => ("delayed", write_record(record, None)),
        TraceEvent::StoredInBatch { position, count, bytes, at, queue, offset } => {
            let place = format!("at {at}, queue {queue}{}", optional(", offset ", offset));
            ("stored", format!("message {position} of {count} in a batch record of {bytes} bytes {place}"))
        }
        TraceEvent::DuplicateSend => {
            ("sent again", "the same message id: answered with the first result".into())
        }
        TraceEvent::Relocated { to } => {
            ("carried", format!("stored once more at {to}, so that its old segment can go"))
        }
        TraceEvent::Decided { decision, by } => {
            (write_decision(decision), format!("by {}", write_source(by)))
        }
        TraceEvent::DuplicateDecision { decision, by } => {
            let (decision, by) = (write_decision(decision), write_source(by));
            ("decided again", format!("{decision} by {by}: the first decision stands"))
        }
        TraceEvent::Checked { number } => {
            ("checked", format!("a producer was asked for the outcome, time {number}"))
        }
        TraceEvent::Parked { checks } => {
            ("parked", format!("after {checks} checks: an administrator decides"))
        }
        TraceEvent::PublishRequested => ("publish requested", "by an operator, to resolve a conflict".into()),
        TraceEvent::ChecksResumed => ("checks resumed", "by an operator".into()),
        TraceEvent::Fired { offset, late_ms } => {
            ("fired", format!("visible{}, {late_ms} ms after its time", optional(" at offset ", offset)))
        }
        TraceEvent::Recalled => ("recalled", "by its producer, before it fired".into()),
        TraceEvent::RecallTooLate => ("recall asked for", "it had fired or was recalled".into()),
        TraceEvent::Expired(expiry) => ("expired", write_expiry(expiry).into()),
        TraceEvent::Delivered { attempt, until_ms, follows_stale_ack } => {
            let note = if follows_stale_ack {
                "; the acknowledgement before was of an earlier delivery"
            } else {
                ""
            };
            ("delivered", format!("attempt {attempt}, invisible until {until_ms}{note}"))
        }
        TraceEvent::FilteredOut => ("passed over", "no member of the group wanted it".into()),
        TraceEvent::Acknowledged { delivery, late_ms: 0 } => ("acknowledged", format!("delivery {delivery}")),
        TraceEvent::Acknowledged { delivery, late_ms } => {
            ("acknowledged", format!("delivery {delivery}, {late_ms} ms after its lease ended"))
        }
        TraceEvent::DuplicateAck { delivery } => ("acknowledged again", format!("delivery {delivery}")),
        TraceEvent::StaleAck { delivery } => {
            ("acknowledgement refused", format!("delivery {delivery} is not the newest: no effect"))
        }
        TraceEvent::LeaseChanged { change, delivery, until_ms } => {
            (write_change(change), format!("delivery {delivery}, invisible until {until_ms}"))
        }
        TraceEvent::StaleLeaseChange { change, delivery } => {
            (write_change(change), format!("delivery {delivery} is over: no effect"))
        }
        TraceEvent::Released { until_ms } => {
            ("released", format!("its client ended; invisible until {until_ms}"))
        }
        TraceEvent::DeadLettered { cause, attempts } => {
            ("dead-lettered", format!("{} after {attempts} attempts", write_cause(cause)))
        }
        TraceEvent::StaleDeadLetter { delivery } => {
            ("dead letter refused", format!("delivery {delivery} is over: no effect"))
        }
        TraceEvent::Redriven { letter } => {
            ("redriven", format!("from dead letter {letter}; its attempts count anew"))
        }
        TraceEvent::Skipped => ("skipped", "by an operator".into()),
        TraceEvent::OffsetCommitted { offset, is_after } => {
            let side = if is_after { "behind it" } else { "at it or before" };
            ("offset committed", format!("{offset}, {side}"))
        }
        TraceEvent::Reset { offset, is_after } => {
            let side = if is_after { "it is passed over" } else { "it comes again" };
            ("group moved", format!("to offset {offset}: {side}"))
        }
    };
    TraceRow { what: what.to_owned(), detail, ..TraceRow::default() }
}

/// `None` for a row of a later release.
pub fn read_event(row: &TraceRow) -> Option<Event> {
    let says = |text: &str| row.detail.contains(text);
    let decided = |producer, check, administrator| match (says("when asked"), says("administrator")) {
        (true, _) => check,
        (false, true) => administrator,
        (false, false) => producer,
    };
    Some(match row.what.as_str() {
        "stored" => Event::Stored,
        "half stored" => Event::HalfStored,
        "delayed" => Event::Delayed,
        "sent again" => Event::DuplicateSend,
        "carried" => Event::Relocated,
        "committed" => decided(Event::Committed, Event::CommittedByCheck, Event::CommittedByAdmin),
        "rolled back" => decided(Event::RolledBack, Event::RolledBackByCheck, Event::RolledBackByAdmin),
        "decided again" => Event::DuplicateDecision,
        "checked" => Event::Checked,
        "parked" => Event::Parked,
        "publish requested" => Event::PublishRequested,
        "checks resumed" => Event::ChecksResumed,
        "fired" => Event::Fired,
        "recalled" => Event::Recalled,
        "recall asked for" => Event::RecallTooLate,
        "expired" if says("larger") => Event::ExpiredBySize,
        "expired" if says("requested") => Event::Purged,
        "expired" => Event::Expired,
        _ if row.detail.ends_with("no effect") => Event::StaleRequest,
        "delivered" => Event::Delivered,
        "passed over" => Event::FilteredOut,
        "acknowledged" => Event::Acknowledged,
        "acknowledged again" => Event::DuplicateAck,
        "invisible duration changed" => Event::LeaseChanged,
        "suspended" => Event::Suspended,
        "renewed" => Event::Renewed,
        "released" => Event::Released,
        "dead-lettered" if row.detail.starts_with("forwarded") => Event::ForwardedToDeadLetters,
        "dead-lettered" => Event::DeadLettered,
        "redriven" => Event::Redriven,
        "skipped" => Event::Skipped,
        "offset committed" if says("behind it") => Event::OffsetAfter,
        "offset committed" => Event::OffsetBefore,
        "group moved" if says("passed over") => Event::ResetAfter,
        "group moved" => Event::ResetBefore,
        _ => return None,
    })
}

/// The size, count or offset in the row of `event`, if that kind of event has one.
pub fn read_event_number(event: Event, row: &TraceRow) -> Option<u64> {
    let has_number = matches!(
        event,
        Event::Stored
            | Event::HalfStored
            | Event::Delayed
            | Event::Checked
            | Event::Parked
            | Event::Redriven
            | Event::OffsetAfter
            | Event::OffsetBefore
            | Event::ResetBefore
            | Event::ResetAfter
    );
    // The text of a message in a batch begins with its position.
    let batch = row.detail.strip_prefix("message ").and_then(|text| text.split_once("batch record of "));
    let text = batch.map_or(row.detail.as_str(), |(_, size)| size);
    let first_number = text.split(|c: char| !c.is_ascii_digit()).find_map(|digits| digits.parse().ok());
    first_number.filter(|_| has_number)
}

fn write_record(record: TracedRecord<'_>, offset: Option<u64>) -> String {
    let TracedRecord { bytes, at, queue, deliver_at_ms, message_group, born_at, born_host } = record;
    let (offset, until) = (optional(", offset ", offset), optional(", until ", deliver_at_ms));
    let group = optional(", message group ", message_group);
    format!(
        "record of {bytes} bytes at {at}, queue {queue}{offset}{until}{group}, born {born_at} at {born_host}"
    )
}

fn optional(prefix: &str, value: Option<impl Display>) -> String {
    value.map_or_else(String::new, |value| format!("{prefix}{value}"))
}

const fn write_decision(decision: Decision) -> &'static str {
    match decision {
        Decision::Commit => "committed",
        Decision::Rollback => "rolled back",
    }
}

const fn write_source(source: DecisionSource) -> &'static str {
    match source {
        DecisionSource::Producer => "its producer",
        DecisionSource::Check => "its producer, when asked",
        DecisionSource::Administrator => "an administrator",
    }
}

const fn write_expiry(expiry: Expiry) -> &'static str {
    match expiry {
        Expiry::Time => "its topic keeps messages no longer",
        Expiry::LogSize => "the log was larger than the broker keeps it",
        Expiry::QueueSize => "its queue exceeded retention.bytes",
        Expiry::Request => "a client requested its deletion",
    }
}

const fn write_change(change: LeaseChange) -> &'static str {
    match change {
        LeaseChange::InvisibleDuration => "invisible duration changed",
        LeaseChange::Suspension => "suspended",
        LeaseChange::Renewal => "renewed",
    }
}

const fn write_cause(cause: DeadLetterCause) -> &'static str {
    match cause {
        DeadLetterCause::AttemptsExhausted => "attempts-exhausted",
        DeadLetterCause::Forwarded => "forwarded",
        DeadLetterCause::SentBack => "sent-back",
    }
}
