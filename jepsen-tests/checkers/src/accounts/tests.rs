use super::*;

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// "a" is sent at 10 s and "b" at 20 s, with one key. Each is acknowledged a second later.
fn two_messages(edit: impl Fn(&mut Message)) -> Accounts {
    let mut accounts = Accounts::default();
    accounts.subscribe(Subscriber {
        name: "reader".into(),
        topic: "t",
        tag: Some("red"),
        order: Order::Queue,
    });
    for (body, sent) in [("a", 10), ("b", 20)] {
        let mut message = Message {
            topic: "t",
            writer: "writer".into(),
            key: "k".into(),
            tag: "red",
            body: body.into(),
            is_ordered: true,
            is_idempotent: true,
            sent_at: at(sent),
            outcome: Outcome::Acknowledged,
            settled_at: at(sent + 1),
            ..Message::default()
        };
        edit(&mut message);
        accounts.send(message);
    }
    accounts
}

fn changed(change: Change) -> Accounts {
    let mut accounts = two_messages(|_| {});
    accounts.change(change);
    accounts
}

/// `deliveries` has words of a body and a position. They are consumed at 30 s, 40 s and so on.
fn faults(mut accounts: Accounts, deliveries: &str) -> Vec<Fault> {
    for (word, second) in deliveries.split_whitespace().zip((30..).step_by(10)) {
        let (body, position) = word.split_once('@').unwrap();
        let delivery = Delivery { body: body.into(), key: "k".into(), position: Some(position.into()) };
        accounts.deliver(0, delivery, true, at(second));
    }
    accounts.audit().violations.iter().map(|violation| violation.fault).collect()
}

#[test]
fn redeliveries_pass_and_loss_copies_reordering_and_other_bytes_do_not() {
    let of = |deliveries| faults(two_messages(|_| {}), deliveries);
    assert_eq!(of("a@0 b@1 a@0"), []);
    assert_eq!(of("b@1"), [Fault::Missing]);
    assert_eq!(of("a@0 b@1 a@2"), [Fault::Duplicated]);
    assert_eq!(of("b@0 a@1"), [Fault::Reordered]);
    assert_eq!(of("a@0 B@1"), [Fault::NeverSent, Fault::Missing]);
    assert_eq!(of("a@0 b@1 @2"), [Fault::NeverSent]);
}

#[test]
fn only_a_lost_tail_brings_back_a_message_that_compaction_had_hidden() {
    for (is_compactable, lost_at, expected) in
        [(true, 35, &[][..]), (true, 25, &[Fault::Reordered]), (false, 35, &[Fault::Reordered])]
    {
        let mut accounts = two_messages(|it| it.is_compactable = is_compactable);
        accounts.change(Change::new(Effect::Ends(Reason::LostTail), None, at(lost_at)..at(lost_at + 1)));
        assert_eq!(faults(accounts, "b@1 a@0 b@1"), expected);
    }
}

#[test]
fn a_delivery_that_is_not_consumed_stays_owed() {
    let mut accounts = two_messages(|_| {});
    accounts.deliver(0, Delivery { body: "b".into(), ..Delivery::default() }, false, at(25));
    assert_eq!(faults(accounts, "a@0"), [Fault::Missing]);
}

#[test]
fn only_acknowledged_visible_and_matching_messages_are_owed() {
    assert_eq!(faults(two_messages(|it| it.outcome = Outcome::Unknown), "b@0"), []);
    assert_eq!(faults(two_messages(|it| it.tag = "blue"), "b@0"), [Fault::NotOwed]);
    assert_eq!(
        faults(two_messages(|it| it.outcome = Outcome::Withdrawn(Reason::Aborted)), "b@0"),
        [Fault::NotOwed]
    );
    assert_eq!(faults(two_messages(|it| it.visible_from = at(35)), "a@0 b@1"), [Fault::Early]);
    assert_eq!(faults(two_messages(|it| it.is_compactable = true), "b@1"), []);
    assert_eq!(faults(two_messages(|it| it.is_compactable = true), "a@0"), [Fault::Missing]);
}

#[test]
fn a_reason_covers_only_its_period_topic_and_clients() {
    let expiry = || Change::new(Effect::Ends(Reason::Expired), Some("t"), at(0)..at(15));
    assert_eq!(faults(changed(expiry()), "b@1"), []);
    assert_eq!(faults(changed(expiry()), "a@0"), [Fault::Missing]);
    for other in [
        Change { topic: Some("other"), ..expiry() },
        Change { writers: Clients::Only("other".into()), ..expiry() },
        Change { subscribers: Clients::Except("reader".into()), ..expiry() },
    ] {
        assert_eq!(faults(changed(other), "b@1"), [Fault::Missing]);
    }
}

#[test]
fn changes_matter_only_between_the_events_that_they_explain() {
    let of = |effect, from, until, deliveries| {
        faults(changed(Change::new(effect, None, at(from)..at(until))), deliveries)
    };
    assert_eq!(of(Effect::MovesKeys, 14, 15, "b@0 a@1"), []);
    assert_eq!(of(Effect::MovesKeys, 24, 25, "b@0 a@1"), [Fault::Reordered]);
    assert_eq!(of(Effect::Ends(Reason::LostTail), 44, 45, "a@0 b@1 b@2"), []);
    assert_eq!(of(Effect::Ends(Reason::LostTail), 34, 35, "a@0 b@1 b@2"), [Fault::Duplicated]);
    assert_eq!(of(Effect::Ends(Reason::LostTail), 19, 25, "a@0 b@1 b@2"), []);
    assert_eq!(of(Effect::Ends(Reason::Expired), 0, 25, "a@0 b@1 b@2"), []);
    assert_eq!(of(Effect::Ends(Reason::Expired), 0, 15, "a@0 b@1 b@2"), [Fault::Duplicated]);
    assert_eq!(of(Effect::ForbidsReading, 15, 35, "a@0 b@1"), []);
    assert_eq!(of(Effect::ForbidsReading, 15, 45, "a@0 b@1"), [Fault::Unauthorized]);
    assert_eq!(of(Effect::ForbidsWriting, 15, 25, "a@0 b@1"), [Fault::Unauthorized]);
}

#[test]
fn a_copied_tombstone_follows_a_value_in_the_queue_of_that_value() {
    let of = |deliveries| {
        let mut accounts = two_messages(|it| it.body.retain(|byte| *byte == b'a'));
        accounts.change(Change::new(Effect::MovesKeys, None, at(4)..at(5)));
        faults(accounts, deliveries)
    };
    assert_eq!(of("@old:7 a@new:0 @new:1"), []);
    assert_eq!(of("@new:0 a@new:1 @old:7"), [Fault::Reordered]);
    assert_eq!(of("@old:7 a@new:0"), [Fault::Reordered]);
    assert_eq!(of("@1 a@2 @3"), []);
    assert_eq!(of("@1 @2 a@3"), [Fault::Reordered]);
}

#[test]
fn a_key_has_its_last_acknowledged_value() {
    for (body, expected) in [("b", &[][..]), ("a", &[Fault::WrongValue]), ("", &[Fault::WrongValue])] {
        let mut accounts = two_messages(|_| {});
        accounts.look_up(1, body.into(), at(30));
        assert_eq!(faults(accounts, "a@0 b@1"), expected);
    }
}

#[test]
fn a_change_explains_nothing_that_was_seen_before_it() {
    for (began, is_explained) in [(25, true), (55, false)] {
        let deletion = Change::new(Effect::Ends(Reason::TopicDeleted), None, at(0)..at(60));
        let accounts = || changed(Change { began: at(began), ..deletion.clone() });
        for deliveries in ["b@1", "b@0 a@1", "a@0 b@1 a@2"] {
            assert_eq!(faults(accounts(), deliveries).is_empty(), is_explained, "{deliveries}");
        }
        let mut accounts = accounts();
        accounts.look_up(1, "a".into(), at(30));
        assert_eq!(faults(accounts, "a@0").is_empty(), is_explained);
    }
}
