//! Skips, deletions, losses, and dead letters that outlast their messages.

use super::dead_letters::letter;
use super::*;
use crate::command::{SetGroupMode, SkipMessages};
use crate::delivery::ends::{LOSS_REPORTED_MS, RANGES_MAX};
use crate::names::GroupMode;

const QUEUE: QueueId = QueueId(0);
const INVISIBLE_MS: u64 = 3_600_000;

struct Bed {
    replica: Replica,
    group: ConsumerGroupId,
    topic: TopicId,
}

impl Bed {
    /// Queue 0 has so many messages.
    fn at(level: u32, messages: u32) -> Self {
        let mut replica = Replica::at_first_level();
        replica.propose(&Command::RaiseFeatureLevel(RaiseFeatureLevel { level: FeatureLevel::new(level) }));
        let (topic, group) = (replica.topic("orders", 2), replica.group("billing"));
        replica.send(topic, &Vec::from_iter((0..messages).map(|id| message(0, &id.to_string()))));
        Self { replica, group, topic }
    }

    fn receive(&mut self, max: u32) -> Vec<Granted> {
        self.replica.receive(self.group, self.topic, max, INVISIBLE_MS)
    }

    fn ack(&mut self, deliveries: &[Granted]) -> Vec<DeliveryOutcome> {
        self.replica.ack(self.group, self.topic, deliveries)
    }

    fn skip(&mut self, first: u64, through: u64) -> Answer {
        let (consumer_group, topic) = (self.group, self.topic);
        let (first, through) = (QueueOffset(first), QueueOffset(through));
        self.replica.propose(&Command::SkipMessages(SkipMessages {
            consumer_group,
            topic,
            queue: QUEUE,
            first,
            through,
        }))
    }

    fn skipped(&self) -> Vec<u64> {
        let state = &self.replica.state;
        Vec::from_iter(
            (0..20).filter(|at| state.skipped_at(self.group, self.topic, QUEUE, QueueOffset(*at)).is_some()),
        )
    }

    fn reset(&mut self, to: u64) {
        let (consumer_group, topic, queues) = (self.group, self.topic, vec![at(0, to)]);
        self.replica.propose(&Command::ResetProgress(ResetProgress {
            consumer_group,
            topic,
            queues,
            id: Default::default(),
        }));
    }

    fn delete(&mut self, topic: TopicId, (queue, min): (u32, u64), cause: ExpiryCause) {
        self.replica.pass_ms(10);
        let stored_before = UnixMillis(self.replica.now.get() - 5);
        let (retention, queues) =
            (TopicRetention { is_own: false, retention_ms: 1 }, vec![(QueueId(queue), min)]);
        let expire = ExpireMessages { topic, stored_before, cause, retention, queues };
        assert!(matches!(
            self.replica.propose(&Command::ExpireMessages(expire)),
            Answer::Expired(Expired { messages: 1.., .. })
        ));
    }

    fn deletions(&self) -> Vec<(u64, u64, bool)> {
        let deletions = self.replica.state.deletions(self.topic, QUEUE, 0..u64::MAX);
        Vec::from_iter(deletions.iter().map(|of| (of.from, of.to, of.is_consumed)))
    }

    fn lost(&self) -> Vec<u64> {
        Vec::from_iter(self.replica.state.unread_losses(self.replica.now).into_values())
    }

    /// Makes the first message dead letter 0, and returns the dead-letter topic.
    fn give_up_first(&mut self) -> TopicId {
        let letters = vec![letter(self.topic, self.receive(1)[0], DeadLetterReason::Forwarded)];
        self.replica.propose(&Command::DeadLetter(DeadLetter {
            consumer_group: self.group,
            topic: self.topic,
            letters,
        }));
        self.replica.state.dead_letters_of("billing").expect("a dead letter").0
    }

    fn redrive(&mut self) -> Answer {
        let letter = RedrivenLetter {
            letter: QueueOffset(0),
            topic: self.topic,
            queue: QUEUE,
            offset: QueueOffset(0),
        };
        self.replica.propose(&Command::RedriveDeadLetters(RedriveDeadLetters {
            consumer_group: self.group,
            letters: vec![letter],
        }))
    }
}

#[test]
fn a_skip_ends_only_the_named_messages_that_are_open_and_only_for_its_group() {
    let mut bed = Bed::at(5, 8);
    let held = bed.receive(5);
    bed.ack(&[held[1], held[4]]);
    assert_eq!(bed.skip(0, 2), Answer::Skipped(2));
    assert_eq!(bed.skip(0, 2), Answer::Skipped(0));
    assert_eq!(bed.skip(6, 6), Answer::Skipped(1));
    assert_eq!(bed.skip(0, 8), Answer::Refused(Refusal::OffsetOutOfRange));
    assert_eq!(bed.skipped(), [0, 2, 6]);
    assert_eq!(bed.ack(&[held[0], held[3]]), [DeliveryOutcome::AlreadyConsumed, DeliveryOutcome::Done]);
    bed.replica.pass_ms(INVISIBLE_MS);
    assert_eq!(offsets(&bed.receive(8)), [(0, 5), (0, 7)]);
    let other = bed.replica.group("audit");
    assert_eq!(bed.replica.receive(other, bed.topic, 8, 1).len(), 8);
    bed.reset(2);
    assert_eq!(bed.skipped(), [0]);
}

#[test]
fn a_deletion_records_what_every_group_had_consumed_or_skipped() {
    let mut bed = Bed::at(5, 6);
    let held = bed.receive(4);
    bed.ack(&[held[1], held[3]]);
    bed.skip(0, 0);
    bed.delete(bed.topic, (0, 6), ExpiryCause::Request);
    assert_eq!(bed.deletions(), [(0, 2, true), (2, 3, false), (3, 4, true), (4, 6, false)]);
    assert_eq!((bed.lost(), bed.skipped()), (vec![], vec![]), "a purge is no loss");

    let mut unread = Bed::at(5, 6);
    unread.delete(unread.topic, (0, 6), ExpiryCause::Request);
    assert_eq!(unread.deletions(), [(0, 6, false)]);
}

#[test]
fn the_ranges_of_a_queue_are_limited_and_never_make_a_message_consumed() {
    let mut bed = Bed::at(5, 400);
    let held = bed.receive(400);
    bed.ack(&Vec::from_iter(held.into_iter().filter(|of| of.offset.get() % 2 == 0)));
    bed.delete(bed.topic, (0, 400), ExpiryCause::Request);
    let deletions = bed.deletions();
    assert!(deletions.len() <= RANGES_MAX && deletions[0].0 == 0, "{deletions:?}");
    assert!(deletions.iter().all(|(from, to, is_consumed)| !is_consumed || (from % 2, to - from) == (0, 1)));
}

#[test]
fn losses_are_reported_for_a_day_at_both_levels_and_recorded_only_at_level_5() {
    for level in [4, 5] {
        let mut bed = Bed::at(level, 5);
        let first = bed.receive(1);
        bed.ack(&first);
        bed.replica.send(bed.topic, &[message(1, "in a queue that the group has not come to")]);
        bed.delete(bed.topic, (0, 3), ExpiryCause::Time);
        bed.delete(bed.topic, (1, 1), ExpiryCause::Time);
        assert_eq!((bed.lost(), bed.replica.state.size_losses(bed.replica.now).len()), (vec![3], 0));
        bed.delete(bed.topic, (0, 5), ExpiryCause::Size);
        assert_eq!((bed.lost(), bed.replica.state.size_losses(bed.replica.now)[&bed.topic]), (vec![5], 2));
        let has_records = bed.replica.state.applied_state().record_keys().any(|key| key.encode()[0] == b'e');
        assert_eq!(has_records, level == 5);
        bed.replica.pass_ms(LOSS_REPORTED_MS);
        assert_eq!((bed.lost(), bed.replica.state.size_losses(bed.replica.now).len()), (vec![], 0));
    }
}

#[test]
fn an_open_dead_letter_that_expires_is_a_loss_of_its_group() {
    for (cause, is_redriven, lost) in [
        (ExpiryCause::Time, false, vec![1]),
        (ExpiryCause::Time, true, vec![]),
        (ExpiryCause::Request, false, vec![]),
    ] {
        let mut bed = Bed::at(5, 1);
        let letters = bed.give_up_first();
        if is_redriven {
            bed.redrive();
        }
        bed.delete(letters, (0, 1), cause);
        assert_eq!(bed.lost(), lost, "{cause:?}, redriven: {is_redriven}");
    }
}

#[test]
fn a_redrive_needs_the_original_only_below_level_5() {
    let mut bed = Bed::at(4, 2);
    bed.give_up_first();
    bed.delete(bed.topic, (0, 1), ExpiryCause::Request);
    assert_eq!(bed.redrive(), Answer::Redriven(vec![DeliveryOutcome::NeverDelivered]));
    assert_eq!(bed.skip(1, 1), Answer::Refused(Refusal::Malformed));

    bed.replica.propose(&Command::RaiseFeatureLevel(RaiseFeatureLevel { level: FeatureLevel::new(5) }));
    assert_eq!(bed.redrive(), Answer::Redriven(vec![DeliveryOutcome::Done]));
    assert_eq!(bed.replica.state.group_offset(bed.group, bed.topic, QUEUE), Some(QueueOffset(1)));
    bed.delete(bed.topic, (0, 2), ExpiryCause::Request);
    let again = bed.receive(8);
    assert_eq!((offsets(&again), again[0].attempt), (vec![(0, 0)], 1));
    assert_eq!(bed.ack(&again), [DeliveryOutcome::Done]);
    assert!(!bed.replica.state.has_redrives(bed.group, bed.topic));
}

#[test]
fn a_redriven_letter_outlasts_its_original_and_is_open_again_if_its_group_loses_the_delivery() {
    let mut bed = Bed::at(5, 1);
    let letters = bed.give_up_first();
    bed.redrive();
    bed.delete(bed.topic, (0, 1), ExpiryCause::Time);
    assert_eq!((offsets(&bed.receive(8)), bed.lost()), (vec![(0, 0)], vec![]));
    bed.reset(0);
    assert_eq!(bed.replica.state.open_dead_letters("billing"), 1);

    bed.redrive();
    for mode in [GroupMode::Offsets, GroupMode::Leases] {
        bed.replica.propose(&Command::SetGroupMode(SetGroupMode { consumer_group: bed.group, mode }));
        assert_eq!(bed.replica.state.open_dead_letters("billing"), 1);
        bed.replica.pass_ms(INVISIBLE_MS);
    }

    assert_eq!(bed.redrive(), Answer::Redriven(vec![DeliveryOutcome::Done]));
    bed.delete(letters, (0, 1), ExpiryCause::Time);
    assert_eq!((bed.receive(8), bed.lost()), (vec![], vec![1]));
}

#[test]
fn in_a_compacted_topic_no_reset_takes_a_redriven_letter_from_its_group() {
    let mut bed = Bed::at(5, 1);
    bed.replica.set_config(bed.topic, &[ledgermq_common::topic_config::CLEANUP_POLICY.to("compact")]);
    bed.give_up_first();
    bed.redrive();
    bed.reset(0);
    assert_eq!(bed.replica.state.open_dead_letters("billing"), 1);
    assert_eq!(bed.redrive(), Answer::Redriven(vec![DeliveryOutcome::Done]));
    assert!(bed.replica.state.has_redrives(bed.group, bed.topic));
    assert_eq!(offsets(&bed.receive(8)), [(0, 0)]);
}

#[test]
fn a_few_unwanted_messages_are_passed_after_a_minute_so_that_their_expiry_is_no_loss() {
    let mut bed = Bed::at(5, 3);
    let plans = |Bed { replica, group, topic }: &Bed| {
        let request =
            ReceiveRequest { filter: TagFilter::tags(["wanted"]), ..replica.request(*group, *topic, 8) };
        replica.state.plan_receive(&request).is_some()
    };
    bed.replica.pass_ms(50_000);
    assert!(!plans(&bed));
    bed.replica.pass_ms(10_000);
    assert!(plans(&bed));
}
