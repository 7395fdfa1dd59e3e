//! What leaves the oldest segments at feature level 5, and the addresses that it keeps.

use ledgermq_common::names::dead_letter_topic;
use ledgermq_common::topic_config::CLEANUP_POLICY;
use ledgermq_raft_store::io::SimulatedDisk;

use super::compaction::{Bed, HOUR_MS, SEGMENT};
use super::lite::{lite_message, lite_parent};
use super::record_batches::pair;
use super::*;

const QUEUE: QueueId = QueueId(0);

/// Its topic has the default retention.
fn bed() -> Bed {
    let (mut bed, _) = Bed::sealed(None);
    bed.replica.set_config(bed.topic, &[CLEANUP_POLICY.to("delete")]);
    bed
}

/// Moves what the leader would, and returns the segment at which the log then begins.
fn move_pins(bed: &mut Bed, change: impl Fn(Planning) -> Planning) -> u64 {
    bed.fill_and_release(0);
    bed.replica.propose_seals_for(change(bed.replica.planning()));
    bed.replica.carry_out_all();
    bed.fill_and_release(0).get() / SEGMENT
}

fn send_bytes(bed: &mut Bed, bytes: u64) {
    bed.send(pair("key", &"x".repeat(bytes as usize)));
}

fn entries(replica: &Replica, topic: TopicId) -> Vec<(QueueOffset, IndexEntry)> {
    replica.state.range(topic, QUEUE, QueueOffset(0), u32::MAX)
}

fn origins(replica: &Replica, topic: TopicId) -> Vec<(QueueOffset, PhysicalOffset)> {
    let found = entries(replica, topic).into_iter().map(|(offset, entry)| {
        let origin = replica.origin_of(entry);
        assert_eq!(replica.state.current_address(origin), entry.address(), "offset {offset}");
        (offset, origin)
    });
    found.collect()
}

#[test]
fn a_small_message_leaves_dead_segments_but_not_at_feature_level_4() {
    for (level, first_segment) in [(4, 0), (5, 3)] {
        let mut bed = bed();
        let log = Log { stays_at_first_level: true, ..Log::default() };
        bed.replica = Replica::with_disk(None, log, &SimulatedDisk::new(1));
        bed.replica
            .propose(&Command::RaiseFeatureLevel(RaiseFeatureLevel { level: FeatureLevel::new(level) }));
        bed.topic = bed.replica.topic("orders", 1);
        bed.send(pair("order", "1"));
        bed.fill_and_release(3 * SEGMENT);
        assert_eq!(move_pins(&mut bed, |planning| planning), first_segment);
        bed.check();
    }
}

#[test]
fn a_segment_that_is_a_quarter_live_is_cleared_only_when_space_is_short_and_the_copies_fit() {
    let mut bed = bed();
    send_bytes(&mut bed, SEGMENT / 4);
    bed.fill_and_release(SEGMENT);
    assert_eq!(move_pins(&mut bed, |planning| planning), 0);
    let short = |kept_room_bytes| move |planning| Planning { is_short: true, kept_room_bytes, ..planning };
    assert_eq!(move_pins(&mut bed, short(SEGMENT / 8)), 0);
    assert_eq!(move_pins(&mut bed, short(SEGMENT)), 1);
    bed.check();
}

#[test]
fn one_large_message_does_not_make_the_small_ones_after_it_look_large() {
    let mut bed = bed();
    send_bytes(&mut bed, SEGMENT / 2);
    for _ in 0..1_000 {
        send_bytes(&mut bed, 1);
    }
    let (end, live) = (bed.replica.state.log_end(), bed.replica.state.log_end().get());
    bed.fill_and_release(4 * live);
    let occupants = bed.replica.state.occupants(|_| end, end, 2 * live).expect("less than twice the log");
    assert!(occupants[0].bytes > SEGMENT / 2);
    bed.fill_and_release(6 * live);
    assert!(move_pins(&mut bed, |planning| Planning { is_short: true, ..planning }) > 0);
    bed.check();
}

#[test]
fn batches_after_a_single_record_count_as_one_record_each() {
    let mut bed = bed();
    bed.append(&[pair("single", "1")]);
    for _ in 0..20 {
        bed.append(&vec![pair("k", "1"); 200]);
    }
    let end = bed.replica.state.log_end();
    let occupants = bed.replica.state.occupants(|_| end, end, u64::MAX).expect("no limit");
    assert!((end.get() / 2..end.get() * 5 / 4).contains(&occupants[0].bytes), "{occupants:?} of {end}");
}

#[test]
fn live_segments_after_dead_ones_stay_in_the_log() {
    let mut bed = bed();
    bed.send(pair("old", "1"));
    bed.fill_and_release(40 * SEGMENT);
    bed.replica.pass_ms(10);
    for _ in 0..8 {
        bed.replica.pass_ms(10);
        send_bytes(&mut bed, SEGMENT / 2);
    }
    for _ in 0..8 {
        move_pins(&mut bed, |planning| planning);
    }
    assert_eq!(move_pins(&mut bed, |planning| planning), 40);
    assert_eq!(entries(&bed.replica, bed.topic).iter().filter(|(_, of)| is_kept(of.physical)).count(), 1);
}

#[test]
fn a_message_that_is_about_to_expire_stays() {
    let mut bed = bed();
    bed.send(pair("order", "1"));
    bed.fill_and_release(3 * SEGMENT);
    bed.replica.pass_ms(HOUR_MS - 30_000);
    assert_eq!(move_pins(&mut bed, |planning| planning), 0);
}

#[test]
fn an_open_transaction_moves_and_then_ends_either_way() {
    for is_commit in [false, true] {
        let mut bed = bed();
        bed.append(&[pair("before", "1")]);
        bed.append_in_transaction(&[pair("debit", "1"), pair("credit", "1")]);
        bed.append(&[pair("after", "1")]);
        bed.fill_and_release(3 * SEGMENT);
        assert_eq!(move_pins(&mut bed, |planning| planning), 3);
        assert_eq!(bed.offsets(), [0]);
        bed.end_transaction(is_commit);
        let expected = if is_commit { vec![0, 1, 2, 3] } else { vec![0, 3] };
        assert_eq!(bed.offsets(), expected);
        bed.replica.set_config(bed.topic, &[CLEANUP_POLICY.to("compact")]);
        bed.compact();
        assert_eq!(bed.offsets(), expected);
    }
}

#[test]
fn a_lite_topic_moves_and_holds_nothing_once_it_is_gone() {
    let mut bed = bed();
    let topic = lite_parent(&mut bed.replica, "rooms");
    bed.replica.propose_bytes(encode_lite(bed.replica.now, topic, "a", &[lite_message("a", "hello")]));
    let queue = bed.replica.state.lite_queue(topic, "a").expect("a lite topic");
    bed.fill_and_release(3 * SEGMENT);
    assert!(bed.replica.propose_seals_for(bed.replica.planning()));
    let late = bed.replica.copy_to(&SimulatedDisk::new(2));
    assert_eq!(move_pins(&mut bed, |planning| planning), 3);
    let entry = bed.replica.state.locate(topic, queue, QueueOffset(0)).expect("its message");
    assert_eq!(bed.replica.message_at(entry).id, "hello");

    // On a replica that has not carried out the seal.
    bed.replica = late;
    let retention = bed.replica.state.topic_retention(topic, HOUR_MS);
    let (stored_before, cause) = (bed.replica.now, ExpiryCause::Request);
    let purge = ExpireMessages { topic, stored_before, cause, retention, queues: vec![(queue, 1)] };
    bed.replica.propose(&Command::ExpireMessages(purge));
    bed.replica.propose(&Command::SetLiteTopic(SetLiteTopic { topic, expire_after_ms: 1 }));
    bed.replica.pass_ms(10);
    let expire = Command::ExpireLite(ExpireLite { topic, queues: vec![queue.get()] });
    assert_eq!(bed.replica.propose(&expire), Answer::LiteExpired(1));
    assert!(!bed.replica.state.is_relocated(topic));
}

#[test]
fn dead_letters_move_with_their_messages_and_keep_their_offsets() {
    let mut bed = bed();
    bed.send(pair("single", "1"));
    bed.append(&[pair("a", "1"), pair("b", "2")]);
    let (topic, consumer_group) = (bed.topic, bed.replica.group("workers"));
    let sent = entries(&bed.replica, topic);
    for (_, entry) in [sent[2], sent[0]] {
        let record = bed.replica.log.record(entry);
        let failed = FailedMessage {
            consumer_group,
            physical: entry.address(),
            record: &record,
            level: -1,
            retries_max: None,
        };
        let command = bed.replica.state.plan_send_back(&failed, &Default::default(), bed.replica.now);
        bed.replica.propose(&Command::SendBack(command.expect("a message")));
    }
    let letters = bed.replica.state.topic(&dead_letter_topic("workers")).expect("a topic").id;
    let read = |replica: &Replica| {
        let read = |(offset, entry): (QueueOffset, IndexEntry)| {
            let letter =
                DeadLetterRecord::decode_at(entry.physical, &replica.bytes_of(entry)).expect("a letter");
            let message = (replica.message_at(letter.message()).body, replica.origin_of(letter.message()));
            (offset, entry.stored_at, letter.offset, letter.attempts, message)
        };
        (Vec::from_iter(entries(replica, letters).into_iter().map(read)), origins(replica, letters))
    };
    let before = read(&bed.replica);
    assert_eq!(Vec::from_iter(before.0.iter().map(|letter| letter.4.0.clone())), ["2", "1"]);
    bed.replica.propose(&Command::DeleteTopic(DeleteTopic { name: "prices".to_owned() }));
    bed.fill_and_release(3 * SEGMENT);

    assert_eq!(move_pins(&mut bed, |planning| planning), 3);
    assert_eq!(read(&bed.replica), before);
    assert_eq!(read(&bed.replica.copy_to(&SimulatedDisk::new(2))), before);
}

#[test]
fn a_message_keeps_its_physical_offset_through_moves_merges_and_compaction() {
    let (mut bed, _) = Bed::sealed(None);
    let mut sent = std::collections::BTreeMap::new();
    for round in 0..12 {
        bed.send(pair(&format!("single-{}", round % 5), "1"));
        let keys = (round..round + 4 + round % 2 * 20).map(|key| pair(&format!("key-{}", key * 3 % 40), "1"));
        bed.append(&Vec::from_iter(keys));
        for (offset, origin) in origins(&bed.replica, bed.topic) {
            assert_eq!(*sent.entry(offset).or_insert(origin), origin, "offset {offset}");
        }
        bed.compact();
        bed.fill_and_release(SEGMENT);
    }
    let left = origins(&bed.replica, bed.topic);
    assert!(left.len() < sent.len() && left.iter().all(|(offset, origin)| sent[offset] == *origin));
    for (offset, origin) in sent.into_iter().filter(|sent| !left.contains(sent)) {
        assert_eq!(bed.replica.state.current_address(origin), origin, "offset {offset} was removed");
    }
}
