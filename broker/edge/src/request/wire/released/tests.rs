//! Every text and number here was released. If a test fails, undo the change.

use std::collections::BTreeSet;
use std::time::Duration;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{QueueId, QueueOffset};
use ledgermq_proto::admin::TraceRow;

use super::*;
use crate::request::trace::DeadLetterCause::{AttemptsExhausted, Forwarded, SentBack};
use crate::request::trace::LeaseChange::{InvisibleDuration, Renewal, Suspension};
use crate::request::trace::{EVENTS, Event, Expiry, RecordKind, TraceEvent, TracedRecord};
use crate::request::transactions::Decision::{Commit, Rollback};
use crate::request::transactions::DecisionSource::{Administrator, Check, Producer};

fn status(code: i32, message: &str) -> Status {
    Status { code, message: message.to_owned() }
}

#[test]
fn a_full_disk_travels_as_the_released_sentence() {
    let full = Refused::disk_full("group-1", "its log has room for 5 bytes");
    let sent =
        status(42900, "the disks of broker group group-1 are nearly full: its log has room for 5 bytes");
    assert!(full.is_disk_full());
    assert_eq!(write_refused(&full), sent);
    assert_eq!(read_refused(sent), full);
    assert!(!read_refused(status(42900, "polling full")).is_disk_full());
    assert!(!read_refused(status(40402, "topic \"are nearly full\" does not exist")).disk_full);
}

#[test]
fn a_question_travels_as_its_released_generation() {
    let numbers = [
        (Purpose::STORE, 0),
        (Purpose::Store { generation: 4_294_967_292 }, 4_294_967_292),
        (Purpose::Ask(Question::TakeBack), 4_294_967_293),
        (Purpose::Ask(Question::HandOver), 4_294_967_294),
        (Purpose::Ask(Question::RepeatsOnly), 4_294_967_295),
    ];
    for (purpose, generation) in numbers {
        assert_eq!((write_purpose(purpose), read_purpose(generation)), (generation, purpose));
    }
}

#[test]
fn a_quota_travels_as_the_released_sentence() {
    let sentences = [
        (false, "quota produce:user:alice exceeded (5 messages/s); retry after 250 ms"),
        (
            true,
            "quota produce:user:alice exceeded (5 messages/s), and the send cannot wait; retry after 250 ms",
        ),
    ];
    for (is_paced, sentence) in sentences {
        let (rule, detail) = ("produce:user:alice".to_owned(), "5 messages/s".to_owned());
        let refused =
            Refused::from(Throttled { rule, detail, retry_after: Duration::from_millis(250), is_paced });
        assert_eq!(write_refused(&refused), status(42900, sentence));
        assert_eq!(read_refused(status(42900, sentence)), refused);
        assert_eq!(read_refused(status(40000, sentence)).throttled, None);
    }
}

#[test]
fn the_retry_delay_of_a_quota_is_the_same_on_the_leader_and_after_forwarding() {
    let (rule, detail) = ("produce:user:alice".to_owned(), "5 messages/s".to_owned());
    let retry_after = Duration::from_micros(1_500);
    let refused = Refused::from(Throttled { rule, detail, retry_after, is_paced: true });
    assert_eq!(refused.throttled.as_ref().map(|by| by.retry_after.as_micros()), Some(2_000));
    assert_eq!(read_refused(write_refused(&refused)), refused);
}

#[test]
fn every_trace_event_travels_as_its_released_texts() {
    let (queue, offset, delivery, until_ms) = (QueueId(2), QueueOffset(5), 7, 9);
    let plain = TracedRecord {
        bytes: 90,
        at: 4096,
        queue,
        deliver_at_ms: None,
        message_group: None,
        born_at: UnixMillis(1000),
        born_host: "h:1",
    };
    let full = TracedRecord { deliver_at_ms: Some(2000), message_group: Some("g"), ..plain };
    let rows = [
        (
            TraceEvent::Stored(RecordKind::Visible { offset: Some(5) }, plain),
            "stored",
            "record of 90 bytes at 4096, queue 2, offset 5, born 1000 at h:1",
            Event::Stored,
            Some(90),
        ),
        (
            TraceEvent::Stored(RecordKind::Half, plain),
            "half stored",
            "record of 90 bytes at 4096, queue 2, born 1000 at h:1",
            Event::HalfStored,
            Some(90),
        ),
        (
            TraceEvent::Stored(RecordKind::Delayed, full),
            "delayed",
            "record of 90 bytes at 4096, queue 2, until 2000, message group g, born 1000 at h:1",
            Event::Delayed,
            Some(90),
        ),
        (
            TraceEvent::StoredInBatch { position: 1, count: 3, bytes: 90, at: 4096, queue, offset: Some(5) },
            "stored",
            "message 1 of 3 in a batch record of 90 bytes at 4096, queue 2, offset 5",
            Event::Stored,
            Some(90),
        ),
        (
            TraceEvent::DuplicateSend,
            "sent again",
            "the same message id: answered with the first result",
            Event::DuplicateSend,
            None,
        ),
        (
            TraceEvent::Relocated { to: 8 },
            "carried",
            "stored once more at 8, so that its old segment can go",
            Event::Relocated,
            None,
        ),
        (
            TraceEvent::Decided { decision: Commit, by: Producer },
            "committed",
            "by its producer",
            Event::Committed,
            None,
        ),
        (
            TraceEvent::Decided { decision: Commit, by: Check },
            "committed",
            "by its producer, when asked",
            Event::CommittedByCheck,
            None,
        ),
        (
            TraceEvent::Decided { decision: Commit, by: Administrator },
            "committed",
            "by an administrator",
            Event::CommittedByAdmin,
            None,
        ),
        (
            TraceEvent::Decided { decision: Rollback, by: Producer },
            "rolled back",
            "by its producer",
            Event::RolledBack,
            None,
        ),
        (
            TraceEvent::Decided { decision: Rollback, by: Check },
            "rolled back",
            "by its producer, when asked",
            Event::RolledBackByCheck,
            None,
        ),
        (
            TraceEvent::Decided { decision: Rollback, by: Administrator },
            "rolled back",
            "by an administrator",
            Event::RolledBackByAdmin,
            None,
        ),
        (
            TraceEvent::DuplicateDecision { decision: Commit, by: Producer },
            "decided again",
            "committed by its producer: the first decision stands",
            Event::DuplicateDecision,
            None,
        ),
        (
            TraceEvent::Checked { number: 2 },
            "checked",
            "a producer was asked for the outcome, time 2",
            Event::Checked,
            Some(2),
        ),
        (
            TraceEvent::Parked { checks: 15 },
            "parked",
            "after 15 checks: an administrator decides",
            Event::Parked,
            Some(15),
        ),
        (
            TraceEvent::PublishRequested,
            "publish requested",
            "by an operator, to resolve a conflict",
            Event::PublishRequested,
            None,
        ),
        (TraceEvent::ChecksResumed, "checks resumed", "by an operator", Event::ChecksResumed, None),
        (
            TraceEvent::Fired { offset: Some(5), late_ms: 3 },
            "fired",
            "visible at offset 5, 3 ms after its time",
            Event::Fired,
            None,
        ),
        (
            TraceEvent::Fired { offset: None, late_ms: 0 },
            "fired",
            "visible, 0 ms after its time",
            Event::Fired,
            None,
        ),
        (TraceEvent::Recalled, "recalled", "by its producer, before it fired", Event::Recalled, None),
        (
            TraceEvent::RecallTooLate,
            "recall asked for",
            "it had fired or was recalled",
            Event::RecallTooLate,
            None,
        ),
        (
            TraceEvent::Expired(Expiry::Time),
            "expired",
            "its topic keeps messages no longer",
            Event::Expired,
            None,
        ),
        (
            TraceEvent::Expired(Expiry::LogSize),
            "expired",
            "the log was larger than the broker keeps it",
            Event::ExpiredBySize,
            None,
        ),
        (
            TraceEvent::Expired(Expiry::QueueSize),
            "expired",
            "its queue exceeded retention.bytes",
            Event::Expired,
            None,
        ),
        (
            TraceEvent::Expired(Expiry::Request),
            "expired",
            "a client requested its deletion",
            Event::Purged,
            None,
        ),
        (
            TraceEvent::Delivered { attempt: 1, until_ms, follows_stale_ack: false },
            "delivered",
            "attempt 1, invisible until 9",
            Event::Delivered,
            None,
        ),
        (
            TraceEvent::Delivered { attempt: 3, until_ms, follows_stale_ack: true },
            "delivered",
            "attempt 3, invisible until 9; the acknowledgement before was of an earlier delivery",
            Event::Delivered,
            None,
        ),
        (
            TraceEvent::FilteredOut,
            "passed over",
            "no member of the group wanted it",
            Event::FilteredOut,
            None,
        ),
        (
            TraceEvent::Acknowledged { delivery, late_ms: 0 },
            "acknowledged",
            "delivery 7",
            Event::Acknowledged,
            None,
        ),
        (
            TraceEvent::Acknowledged { delivery, late_ms: 4 },
            "acknowledged",
            "delivery 7, 4 ms after its lease ended",
            Event::Acknowledged,
            None,
        ),
        (
            TraceEvent::DuplicateAck { delivery },
            "acknowledged again",
            "delivery 7",
            Event::DuplicateAck,
            None,
        ),
        (
            TraceEvent::StaleAck { delivery },
            "acknowledgement refused",
            "delivery 7 is not the newest: no effect",
            Event::StaleRequest,
            None,
        ),
        (
            TraceEvent::LeaseChanged { change: InvisibleDuration, delivery, until_ms },
            "invisible duration changed",
            "delivery 7, invisible until 9",
            Event::LeaseChanged,
            None,
        ),
        (
            TraceEvent::LeaseChanged { change: Suspension, delivery, until_ms },
            "suspended",
            "delivery 7, invisible until 9",
            Event::Suspended,
            None,
        ),
        (
            TraceEvent::LeaseChanged { change: Renewal, delivery, until_ms },
            "renewed",
            "delivery 7, invisible until 9",
            Event::Renewed,
            None,
        ),
        (
            TraceEvent::StaleLeaseChange { change: Renewal, delivery },
            "renewed",
            "delivery 7 is over: no effect",
            Event::StaleRequest,
            None,
        ),
        (
            TraceEvent::Released { until_ms },
            "released",
            "its client ended; invisible until 9",
            Event::Released,
            None,
        ),
        (
            TraceEvent::DeadLettered { cause: AttemptsExhausted, attempts: 3 },
            "dead-lettered",
            "attempts-exhausted after 3 attempts",
            Event::DeadLettered,
            None,
        ),
        (
            TraceEvent::DeadLettered { cause: Forwarded, attempts: 3 },
            "dead-lettered",
            "forwarded after 3 attempts",
            Event::ForwardedToDeadLetters,
            None,
        ),
        (
            TraceEvent::DeadLettered { cause: SentBack, attempts: 3 },
            "dead-lettered",
            "sent-back after 3 attempts",
            Event::DeadLettered,
            None,
        ),
        (
            TraceEvent::StaleDeadLetter { delivery },
            "dead letter refused",
            "delivery 7 is over: no effect",
            Event::StaleRequest,
            None,
        ),
        (
            TraceEvent::Redriven { letter: 6 },
            "redriven",
            "from dead letter 6; its attempts count anew",
            Event::Redriven,
            Some(6),
        ),
        (TraceEvent::Skipped, "skipped", "by an operator", Event::Skipped, None),
        (
            TraceEvent::OffsetCommitted { offset, is_after: true },
            "offset committed",
            "5, behind it",
            Event::OffsetAfter,
            Some(5),
        ),
        (
            TraceEvent::OffsetCommitted { offset, is_after: false },
            "offset committed",
            "5, at it or before",
            Event::OffsetBefore,
            Some(5),
        ),
        (
            TraceEvent::Reset { offset, is_after: true },
            "group moved",
            "to offset 5: it is passed over",
            Event::ResetAfter,
            Some(5),
        ),
        (
            TraceEvent::Reset { offset, is_after: false },
            "group moved",
            "to offset 5: it comes again",
            Event::ResetBefore,
            Some(5),
        ),
    ];
    for (traced, what, detail, event, number) in rows {
        let row = TraceRow { what: what.to_owned(), detail: detail.to_owned(), ..TraceRow::default() };
        assert_eq!(write_event(traced), row);
        assert_eq!((read_event(&row), read_event_number(event, &row)), (Some(event), number), "{row:?}");
    }
    let covered = BTreeSet::from_iter(rows.map(|(_, _, _, event, _)| event.code()));
    assert_eq!(covered, BTreeSet::from_iter(EVENTS.iter().copied()));
    assert_eq!(read_event(&TraceRow { what: "of a later release".to_owned(), ..TraceRow::default() }), None);
}
