//! The outbox and the topic of the audit log.

use super::*;
use crate::access::audit_log::OUTBOX_EVENTS_MAX;
use crate::command::{AuditHead, encode_append_audit};
use crate::{AuditedAction, NoteDeed};

const YEAR_MS: u64 = 366 * 86_400_000;

fn note(replica: &mut Replica) {
    let action = AuditedAction { by: "root".to_owned(), from: String::new(), what: "a change".to_owned() };
    assert_eq!(replica.propose(&Command::NoteDeed(NoteDeed { action })), Answer::Noted);
}

fn append(replica: &mut Replica, topic: TopicId, numbers: std::ops::Range<u64>, moved: u64) -> Answer {
    let head = AuditHead { topic, first: 1, next: numbers.end, ..AuditHead::default() };
    let events = Vec::from_iter(numbers.map(|number| message(0, &number.to_string())));
    replica.propose_bytes(encode_append_audit(replica.now, &head, moved, &events))
}

fn outbox(replica: &Replica) -> Vec<u64> {
    replica.state.audit_log(usize::MAX).1.into_iter().map(|(number, _)| number).collect()
}

#[test]
fn every_number_is_used_once_and_the_outbox_drops_nothing_once_the_topic_has_events() {
    let (mut replica, changed) = (Replica::in_memory(), Answer::Refused(Refusal::AuditLogChanged));
    let topic = replica.topic("audit", 1);
    (0..3).for_each(|_| note(&mut replica));
    assert_eq!(append(&mut replica, topic, 1..4, 2), changed, "a new event would take number 3");
    assert_eq!(append(&mut replica, topic, 2..4, 2), changed, "event 1 would be skipped");
    assert_eq!(append(&mut replica, topic, 1..3, 2), Answer::Noted);
    assert_eq!(append(&mut replica, topic, 1..3, 2), changed, "a deposed leader's entry");
    assert_eq!(outbox(&replica), [3]);
    assert_eq!(append(&mut replica, topic, 3..6, 1), Answer::Noted);
    assert_eq!(replica.state.queue_ranges(topic).expect("a topic")[0], 0..5);

    (0..OUTBOX_EVENTS_MAX + 5).for_each(|_| note(&mut replica));
    assert_eq!(outbox(&replica), Vec::from_iter(6..OUTBOX_EVENTS_MAX as u64 + 11));
}

#[test]
fn only_its_retention_time_expires_an_event() {
    let mut replica = Replica::in_memory();
    let topic = replica.topic("audit", 1);
    replica.propose(&Command::SetTopicRetention(SetTopicRetention { topic, retention_ms: Some(YEAR_MS) }));
    append(&mut replica, topic, 1..3, 0);
    for filler in ["a", "b"] {
        replica.pass_ms(1_000);
        replica.log.skip(1 << 20);
        replica.group(filler);
    }
    assert!(replica.state.expiry_plan(replica.now, 1, Some(1)).is_empty());
    let retention = replica.state.topic_retention(topic, 1);
    for cause in [ExpiryCause::Size, ExpiryCause::Request] {
        let (stored_before, queues) = (replica.now, vec![(QueueId(0), 2)]);
        let expire = ExpireMessages { topic, stored_before, cause, retention, queues };
        assert_eq!(
            replica.propose(&Command::ExpireMessages(expire)),
            Answer::Expired(Expired { messages: 0, unread: 0 })
        );
    }
    replica.pass_ms(YEAR_MS);
    let plan = replica.state.expiry_plan(replica.now, 1, None).pop().expect("a plan");
    assert_eq!(
        replica.propose(&Command::ExpireMessages(plan)),
        Answer::Expired(Expired { messages: 2, unread: 0 })
    );
}
