//! Commands that share a log entry.

use super::*;

fn lease(group: ConsumerGroupId, topic: TopicId, client: u64, offset: u64) -> Command {
    let part = LeasePart {
        queue: QueueId(0),
        from: QueueOffset(offset),
        to: QueueOffset(offset + 1),
        take: vec![QueueOffset(offset)],
        redeliver: Vec::new(),
        finish: Vec::new(),
    };
    Command::LeaseMessages(LeaseMessages {
        consumer_group: group,
        topic,
        client: ClientHash(client),
        invisible_ms: 10_000 * client,
        auto_renew: false,
        attempt_id: format!("attempt-{client}"),
        parts: vec![part],
    })
}

fn ack(consumer_group: ConsumerGroupId, topic: TopicId, lease: &Granted) -> Command {
    let entries = vec![AckEntry { queue: lease.queue, offset: lease.offset, epoch: lease.epoch }];
    Command::AckMessages(AckMessages { consumer_group, topic, entries })
}

fn shared(steps: &[Command], now: UnixMillis) -> Bytes {
    let encoded: Vec<Bytes> = steps.iter().map(|step| step.encode(UnixMillis(0))).collect();
    encode_steps(now, &encoded)
}

#[test]
fn each_step_has_the_result_that_it_has_as_an_entry_of_its_own() {
    let [(mut together, steps), (mut alone, _)] = [(); 2].map(|()| {
        let mut replica = Replica::in_memory();
        let (topic, group) = (replica.topic("t", 1), replica.group("g"));
        replica.send(topic, &[message(0, "a"), message(0, "b"), message(0, "c")]);
        let Answer::Leased(first) = replica.propose(&lease(group, topic, 1, 0)) else { panic!("a lease") };
        let steps = [
            lease(group, topic, 2, 1),
            lease(group, topic, 3, 1),
            lease(group, TopicId(99), 4, 0),
            ack(group, topic, &first[0]),
            ack(group, topic, &first[0]),
            lease(group, topic, 5, 2),
        ];
        (replica, steps)
    });
    let expected: Vec<Answer> = steps.iter().map(|step| alone.propose(step)).collect();
    assert!(matches!(&expected[0], Answer::Leased(granted) if granted.len() == 1));
    assert_eq!(expected[1], Answer::Leased(Vec::new()), "the earlier step took the message");
    assert_eq!(expected[2], Answer::Refused(Refusal::TopicUnknown));
    assert_eq!(expected[4], Answer::Acked(vec![DeliveryOutcome::AlreadyConsumed]));
    assert_eq!(together.propose_bytes(shared(&steps, together.now)), Answer::Steps(expected));
}

#[test]
fn the_stored_bytes_of_a_shared_entry_do_not_change() {
    let entries = vec![AckEntry { queue: QueueId(3), offset: QueueOffset(4), epoch: DeliveryEpoch(5) }];
    let steps = vec![Command::AckMessages(AckMessages {
        consumer_group: ConsumerGroupId(1),
        topic: TopicId(2),
        entries,
    })];
    let bytes = shared(&steps, UnixMillis(7));
    let expected: [&[u8]; 5] = [
        &[1, 220, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0],
        &[1, 0, 0, 0, 9],
        &[1, 0, 0, 0, 2, 0, 0, 0, 1, 0, 0, 0, 3, 0, 0, 0],
        &4u64.to_le_bytes(),
        &5u64.to_le_bytes(),
    ];
    assert_eq!(bytes, expected.concat());
    let command = Command::DeliverySteps(DeliverySteps { steps });
    assert_eq!(command.encode(UnixMillis(7)), bytes);
    assert_eq!(Command::decode(&bytes), Ok((UnixMillis(7), command)));
}

#[test]
fn a_shared_entry_is_rejected_below_its_level_and_with_other_commands_as_steps() {
    let empty = Command::DeliverySteps(DeliverySteps { steps: Vec::new() });
    assert_eq!(Replica::at_first_level().propose(&empty), Answer::Refused(Refusal::Malformed));
    let mut replica = Replica::in_memory();
    replica.topic("t", 1);
    for step in [empty, Command::DeleteTopic(DeleteTopic { name: "t".to_owned() })] {
        let command = Command::DeliverySteps(DeliverySteps { steps: vec![step] });
        assert_eq!(replica.propose(&command), Answer::Refused(Refusal::Malformed));
    }
    assert!(replica.state.topic("t").is_some());
}

#[test]
fn the_end_of_a_transaction_makes_a_shared_entry_of_another_kind() {
    let steps = vec![Command::EndTransaction(EndTransaction {
        topic: TopicId(2),
        transaction: PhysicalOffset(3),
        message: MessageIdHash(4),
        decision: Decision::Commit,
        source: DecisionSource::Producer,
    })];
    let (bytes, alone) = (shared(&steps, UnixMillis(7)), steps[0].encode(UnixMillis(7)));
    let expected: [&[u8]; 3] = [&[1, 221, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0], &[1, 0, 0, 0, 21], &alone[12..]];
    assert_eq!(bytes, expected.concat());
    let command = Command::SharedSteps(SharedSteps { steps: steps.clone() });
    assert_eq!(Command::decode(&bytes), Ok((UnixMillis(7), command.clone())));

    let mut replica = Replica::in_memory();
    assert_eq!(replica.propose(&command), Answer::Steps(vec![Answer::Refused(Refusal::TransactionUnknown)]));
    assert_eq!(Replica::at_first_level().propose(&command), Answer::Refused(Refusal::Malformed));
    let as_level_3 = Command::DeliverySteps(DeliverySteps { steps });
    assert_eq!(replica.propose(&as_level_3), Answer::Refused(Refusal::Malformed));
}

#[test]
fn sends_that_share_an_entry_keep_their_own_results_and_records() {
    let mut replica = Replica::in_memory();
    let (topic, other, now) = (replica.topic("t", 1), replica.topic("u", 1), replica.now);
    let moved = message(0, "moved");
    let keys = vec![HandOverSends::key_of_message(topic, &moved.id, moved.record().fingerprint())];
    replica.propose(&Command::HandOverSends(HandOverSends { keys, is_taken_back: false }));
    let steps = [
        encode_append(now, topic, &[message(0, "first")]),
        encode_append(now, topic, &[message(7, "no such queue")]),
        encode_append(now, topic, &[moved]),
        encode_append_in_order(now, other, Generation(0), &[message(0, "other")]),
        encode_append(now, topic, &[message(0, "first")]),
        encode_append(now, topic, &[message(0, "second")]),
    ];
    let stored = |offset, repeated| {
        Answer::Stored(vec![StoredAt {
            queue: QueueId(0),
            offset: QueueOffset(offset),
            stored_at: now,
            repeated,
        }])
    };
    let expected = vec![
        stored(0, false),
        Answer::Refused(Refusal::QueueUnknown),
        Answer::Refused(Refusal::GenerationEnded),
        stored(0, false),
        stored(0, true),
        stored(1, false),
    ];
    let entry = encode_steps(now, &steps);
    assert_eq!(replica.propose_bytes(entry.clone()), Answer::Steps(expected));
    for (topic, offset, step) in [(topic, 0, 0), (other, 0, 3), (topic, 1, 5)] {
        let located = replica.state.locate(topic, QueueId(0), QueueOffset(offset)).expect("stored");
        assert!(steps[step].ends_with(&replica.log.record(located)), "the record of step {step}");
    }

    let mut at_level_4 = Replica::at_first_level();
    at_level_4.propose(&Command::RaiseFeatureLevel(RaiseFeatureLevel { level: FeatureLevel::new(4) }));
    assert_eq!(at_level_4.propose_bytes(entry), Answer::Refused(Refusal::Malformed));
}
