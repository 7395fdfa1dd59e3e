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
        ..Subscriber::default()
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

/// The reader has asked for it a second before `second`.
fn delivery(body: &str, position: &str, second: u64) -> Delivery {
    let (position, asked_at) = (Some(position.into()), at(second - 1));
    Delivery { body: body.into(), key: "k".into(), position, asked_at, ..Delivery::default() }
}

/// A command from 24 s to 25 s has the effects on these messages.
fn command(accounts: &mut Accounts, effects: &[Effect], messages: &[usize]) {
    for effect in effects {
        let (messages, whole) = (Some(messages.iter().copied().collect()), at(0)..at(25));
        accounts.change(Change { began: at(24), messages, ..Change::new(*effect, Some("t"), whole) });
    }
}

const PURGE: [Effect; 2] = [Effect::Ends(Reason::Purged), Effect::Removes];

/// `deliveries` has words of a body and a position. They are consumed at 30 s, 40 s and so on.
fn faults(mut accounts: Accounts, deliveries: &str) -> Vec<Fault> {
    for (word, second) in deliveries.split_whitespace().zip((30..).step_by(10)) {
        let (body, position) = word.split_once('@').unwrap();
        accounts.deliver(0, delivery(body, position, second), true, at(second));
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
    assert_eq!(of(Effect::MovesKeys, 14, 15, "b@p:0 a@q:1"), []);
    assert_eq!(of(Effect::MovesKeys, 14, 15, "b@q:0 a@q:1"), [Fault::Reordered]);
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

#[test]
fn a_skip_excuses_only_its_messages_and_those_must_be_gone_until_a_rewind() {
    let skipped = || {
        let mut accounts = two_messages(|_| {});
        command(&mut accounts, &[Effect::Ends(Reason::Skipped), Effect::Skips], &[1]);
        accounts
    };
    assert_eq!(faults(skipped(), "a@0"), []);
    assert_eq!(faults(skipped(), ""), [Fault::Missing]);
    assert_eq!(faults(skipped(), "a@0 b@1"), [Fault::NotGone]);
    let mut rewound = skipped();
    rewound.change(Change::new(Effect::Rewinds, None, at(26)..at(27)));
    assert_eq!(faults(rewound, "a@0 b@1"), []);
}

#[test]
fn a_purged_message_is_owed_again_once_its_resend_is_acknowledged() {
    let of = |has_id, resend: Option<Option<Duration>>, deliveries| {
        let mut accounts = two_messages(|it| it.has_id = has_id);
        command(&mut accounts, &PURGE, &[0]);
        resend.into_iter().for_each(|ended| accounts.attempt(0, at(26), ended));
        faults(accounts, deliveries)
    };
    assert_eq!(of(true, None, "b@1"), []);
    assert_eq!(of(true, None, "a@0 b@1"), [Fault::NotGone]);
    assert_eq!(of(true, Some(Some(at(27))), "b@1"), [Fault::Missing]);
    assert_eq!(of(true, Some(Some(at(27))), "b@1 a@2"), []);
    assert_eq!(of(false, Some(Some(at(27))), "b@1"), []);
    assert_eq!(of(true, Some(None), "b@1"), []);
    assert_eq!(of(true, Some(None), "b@1 a@2"), []);
}

#[test]
fn a_dead_letter_stays_owed_through_a_purge_unless_it_was_redriven_before() {
    let of = |redriven_at, deliveries| {
        let mut accounts = two_messages(|it| it.is_ordered = false);
        let letter = Delivery { position: None, is_given_up: true, ..delivery("a", "", 15) };
        let receipt = accounts.deliver(0, letter, false, at(15)).unwrap();
        accounts.confirm(receipt, at(16));
        command(&mut accounts, &PURGE, &[0]);
        accounts.change(Change::new(Effect::Redrives, None, at(redriven_at)..at(redriven_at + 1)));
        faults(accounts, deliveries)
    };
    assert_eq!(of(27, "b@1"), [Fault::Missing]);
    assert_eq!(of(27, "b@1 a@0"), []);
    assert_eq!(of(18, "b@1"), []);
}

#[test]
fn a_session_may_miss_a_purged_message_only_if_it_is_told() {
    for (told_at, expected) in [(22, &[Fault::Missing][..]), (26, &[])] {
        let mut accounts = two_messages(|_| {});
        accounts.subscribers[0].is_told_of_gaps = true;
        command(&mut accounts, &PURGE, &[0]);
        accounts.change(Change::new(Effect::ReportsGap, None, at(told_at)..at(told_at)));
        assert_eq!(faults(accounts, "b@1"), expected);
    }
}

#[test]
fn a_confirmed_acknowledgement_is_final_until_a_rewind() {
    for (rewound_at, expected) in [(5, &[Fault::Redelivered][..]), (27, &[])] {
        let mut accounts = two_messages(|_| {});
        let receipt = accounts.deliver(0, delivery("a", "0", 15), true, at(15)).unwrap();
        accounts.confirm(receipt, at(16));
        accounts.change(Change::new(Effect::Rewinds, None, at(rewound_at)..at(rewound_at + 1)));
        assert_eq!(faults(accounts, "a@0 b@1"), expected);
    }
}

#[test]
fn a_late_reader_is_owed_what_preceded_it_and_no_later_change_excuses_it() {
    for (stopped_at, expected) in [(22, &[Fault::Missing][..]), (26, &[])] {
        let mut accounts = two_messages(|_| {});
        accounts.subscribers[0].reads_until = Some(at(15));
        accounts.stop(0, at(stopped_at));
        command(&mut accounts, &PURGE, &[0]);
        assert_eq!(faults(accounts, ""), expected);
    }
}

#[test]
fn keys_tags_properties_and_times_are_compared() {
    let sent = || Envelope {
        key: Some("k".into()),
        tag: Some("red".into()),
        properties: Some([("p".into(), "1".into())].into()),
        stamps: vec![(Stamp::Born, -5)],
    };
    let stored = |ms| Envelope { stamps: vec![(Stamp::Stored, ms)], ..Envelope::default() };
    let of = |envelopes: Vec<Envelope>| {
        let mut accounts = two_messages(|it| it.envelope = sent());
        for envelope in envelopes {
            accounts.deliver(0, Delivery { envelope, ..delivery("a", "0", 25) }, true, at(25));
        }
        faults(accounts, "b@1")
    };
    assert_eq!(of(vec![sent(), stored(10_500), stored(10_500)]), []);
    for altered in [
        vec![Envelope { key: Some("other".into()), ..sent() }],
        vec![Envelope { tag: Some(String::new()), ..sent() }],
        vec![Envelope { properties: Some(BTreeMap::new()), ..sent() }],
        vec![Envelope { stamps: vec![(Stamp::Born, 10_500)], ..sent() }],
        vec![stored(0)],
        vec![stored(10_500), stored(24_000)],
    ] {
        assert_eq!(of(altered), [Fault::Altered]);
    }
}

#[test]
fn an_aborted_value_supersedes_nothing() {
    let mut accounts = two_messages(|it| it.is_compactable = true);
    accounts.settle(1, Outcome::Withdrawn(Reason::Aborted), at(21));
    assert_eq!(faults(accounts, ""), [Fault::Missing]);
}

#[test]
fn a_run_that_excuses_too_much_is_inconclusive() {
    for (effects, is_conclusive) in [(&PURGE[..1], false), (&PURGE[..], true)] {
        let mut accounts = two_messages(|_| {});
        command(&mut accounts, effects, &[0]);
        accounts.deliver(0, delivery("b", "1", 30), true, at(30));
        let audit = accounts.audit();
        assert_eq!((audit.violations.len(), audit.is_conclusive()), (0, is_conclusive));
    }
}
