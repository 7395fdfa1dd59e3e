//! Two messages with one id, as producers that count alike make them: neither is taken for the other.

use std::collections::BTreeSet;

use super::*;

fn paying(queue: u32, what: &'static str) -> NewMessage {
    NewMessage { body: Bytes::from_static(what.as_bytes()), ..message(queue, "same") }
}

fn raise(replica: &mut Replica) {
    let command = Command::RaiseFeatureLevel(RaiseFeatureLevel { level: FeatureLevel::NEWEST });
    assert_eq!(replica.propose(&command), Answer::FeatureLevel(FeatureLevel::NEWEST));
}

#[test]
fn both_are_stored_and_each_repeat_gets_its_own_first_answer() {
    let mut replica = Replica::in_memory();
    let topic = replica.topic("pay", 2);
    let first = replica.send(topic, &[paying(0, "10 to A")])[0];
    let other = replica.send(topic, &[paying(0, "99 to B")])[0];
    assert_eq!((first.repeated, other.repeated), (false, false));
    assert_eq!(replica.state.queue_ranges(topic), Some(vec![0..2, 0..0]));
    // An SDK chooses another queue and another time for the next attempt.
    let again = NewMessage { born_at: UnixMillis(9), ..paying(1, "99 to B") };
    assert_eq!(replica.send(topic, &[again])[0], StoredAt { repeated: true, ..other });
    assert_eq!(replica.send(topic, &[paying(1, "10 to A")])[0], StoredAt { repeated: true, ..first });
    let places = replica.state.places_of_id(topic, "same");
    assert_eq!(places.into_iter().collect::<BTreeSet<_>>(), BTreeSet::from([at(0, 0), at(0, 1)]));
    assert_eq!(replica.state.places_of_id(topic, "another"), []);
}

#[test]
fn halves_are_two_transactions() {
    let mut replica = Replica::in_memory();
    let topic = replica.topic("pay", 1);
    let half = |what| NewHalf {
        message: NewMessage { message_type: MessageType::Transaction, ..paying(0, what) },
        first_check_ms: 6_000,
    };
    let mut send = |what| match replica.propose_bytes(encode_halves(replica.now, topic, &[half(what)])) {
        Answer::Halves(stored) => stored[0],
        other => panic!("{other:?}"),
    };
    let (first, other, again) = (send("10 to A"), send("99 to B"), send("10 to A"));
    assert_ne!(first.transaction, other.transaction);
    assert_eq!(again, HalfAt { repeated: true, ..first });
}

#[test]
fn of_two_delayed_messages_one_is_recalled_and_the_other_comes() {
    let mut replica = Replica::in_memory();
    let topic = replica.topic("later", 1);
    let deliver_at = UnixMillis(START + 1_000);
    let mut send = |what| {
        let command = encode_delayed(replica.now, topic, &[(deliver_at, paying(0, what))]);
        match replica.propose_bytes(command) {
            Answer::Scheduled(scheduled) => scheduled[0].placed,
            other => panic!("{other:?}"),
        }
    };
    let (first, _) = (send("10 to A"), send("99 to B"));
    let Placed::Pending { physical } = first else { panic!("{first:?}") };
    let recall = Command::RecallTimer(RecallTimer { deliver_at, physical });
    assert_eq!(replica.propose(&recall), Answer::Recalled(RecallOutcome::Recalled));
    replica.pass_ms(1_000);
    let fire = Command::FireTimers(FireTimers { through: replica.now, max: 10 });
    assert_eq!(replica.propose(&fire), Answer::Fired(Fired { fired: 1, more: false }));
}

/// What an older release would answer, it has to be as long as one is in the group.
#[test]
fn below_the_level_that_tells_them_apart_the_second_is_a_repeat_and_stays_one() {
    let mut replica = Replica::at_first_level();
    let topic = replica.topic("pay", 1);
    let first = replica.send(topic, &[paying(0, "10 to A")])[0];
    assert_eq!(replica.send(topic, &[paying(0, "99 to B")])[0], StoredAt { repeated: true, ..first });
    raise(&mut replica);
    assert_eq!(replica.send(topic, &[paying(0, "10 to A")])[0], StoredAt { repeated: true, ..first });
    assert_eq!(replica.send(topic, &[paying(0, "99 to B")])[0], StoredAt { repeated: true, ..first });
}

#[test]
fn an_event_with_another_time_is_a_duplicate_from_its_feature_level_on() {
    let mut replica = Replica::at_first_level();
    replica.propose(&Command::RaiseFeatureLevel(RaiseFeatureLevel { level: FeatureLevel::new(3) }));
    let topic = replica.topic("pay", 1);
    let is_duplicate = |replica: &mut Replica, kind: &str, time: &str| {
        let mut event = paying(0, "10 to A");
        let attributes = [("ce_id", "1"), ("ce_type", kind), ("ce_time", time)];
        event.properties.user = attributes.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        replica.send(topic, &[event])[0].repeated
    };
    assert!(!is_duplicate(&mut replica, "placed", "1") && !is_duplicate(&mut replica, "placed", "2"));
    raise(&mut replica);
    assert!(is_duplicate(&mut replica, "placed", "1"), "duplicate across the upgrade");
    assert!(!is_duplicate(&mut replica, "paid", "1") && is_duplicate(&mut replica, "paid", "2"));
    assert!(!is_duplicate(&mut replica, "refunded", "2"), "loss of another event");
}

#[test]
fn a_reopening_is_recorded_from_its_feature_level_on() {
    use ledgermq_common::topic_config::{PERM, WRITE_QUEUES};
    for (mut replica, is_recorded) in [(Replica::at_first_level(), false), (Replica::in_memory(), true)] {
        replica.propose(&Command::RaiseFeatureLevel(RaiseFeatureLevel { level: FeatureLevel::new(3) }));
        let topics = ["a", "b", "c"].map(|name| replica.topic(name, 1));
        let configure = |topic, change| {
            Command::ConfigureTopic(ConfigureTopic {
                topic,
                settings: TopicSettings::normal(1),
                changes: [change].into(),
            })
        };
        let steps = [
            [4, 6].map(|perm| configure(topics[0], PERM.to(perm))),
            [0, 1].map(|queues| configure(topics[1], WRITE_QUEUES.to(queues))),
            [2, 0].map(|revoked| Command::SetRevokedPerm(SetRevokedPerm { mask: 2, revoked })),
        ];
        for (topic, close_and_open) in topics.into_iter().zip(steps) {
            for command in &close_and_open {
                replica.pass_ms(1);
                replica.propose(command);
                assert_eq!(
                    replica.state.topic_by_id(topic).unwrap().reopened,
                    if is_recorded { replica.now } else { UnixMillis(0) },
                    "{command:?}"
                );
            }
        }
    }
}
