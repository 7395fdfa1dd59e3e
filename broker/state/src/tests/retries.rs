//! Messages that consumers in offsets mode send back.

use ledgermq_common::delay_levels::DelayLevels;
use ledgermq_common::limits::CLIENT_EXPIRY_MS;
use ledgermq_common::names::{dead_letter_topic, retry_topic};
use ledgermq_common::remoting_fields::RemotingFields;
use proptest::prelude::*;

use super::*;

struct Bed {
    replica: Replica,
    group: ConsumerGroupId,
    topic: TopicId,
}

/// RocketMQ's, of the first retries.
const DELAYS_MS: [u64; 3] = [10_000, 30_000, 60_000];

impl Bed {
    fn on(mut replica: Replica) -> Self {
        let topic = replica.topic("orders", 2);
        let group = replica.group("billing");
        let mut bed = Self { replica, group, topic };
        bed.set_mode(GroupMode::Offsets);
        bed
    }

    fn new() -> Self {
        Self::on(Replica::in_memory())
    }

    fn set_mode(&mut self, mode: GroupMode) {
        let command = SetGroupMode { consumer_group: self.group, mode };
        assert_eq!(self.replica.propose(&Command::SetGroupMode(command)), Answer::GroupMode(mode));
    }

    fn send(&mut self, id: &str) -> IndexEntry {
        let stored = self.replica.send(self.topic, &[tagged(1, id, Some("paid"))])[0];
        self.replica.state.locate(self.topic, stored.queue, stored.offset).expect("stored")
    }

    fn plan(&self, entry: IndexEntry, level: i32, retries_max: Option<u32>) -> Result<SendBack, NotSentBack> {
        let record = self.replica.log.record(entry);
        let (consumer_group, physical) = (self.group, entry.physical);
        let failed = FailedMessage { consumer_group, physical, record: &record, level, retries_max };
        self.replica.state.plan_send_back(&failed, &DelayLevels::default(), self.replica.now)
    }

    fn fail(&mut self, entry: IndexEntry, level: i32, retries_max: Option<u32>) -> SendBackOutcome {
        let command = self.plan(entry, level, retries_max).expect("a message");
        self.tell(&command)
    }

    fn tell(&mut self, command: &SendBack) -> SendBackOutcome {
        match self.replica.propose(&Command::SendBack(command.clone())) {
            Answer::SentBack(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    }

    fn fire(&mut self) {
        let command = FireTimers { through: self.replica.now, max: 100 };
        assert!(matches!(self.replica.propose(&Command::FireTimers(command)), Answer::Fired(_)));
    }

    /// What is in the only queue of a topic: where, and the id and attempts of each message.
    fn read(&self, topic: &str) -> Vec<(IndexEntry, String, u32)> {
        let Some(topic) = self.replica.state.topic(topic) else { return Vec::new() };
        let entries = self.replica.state.range(topic.id, QueueId(0), QueueOffset(0), 100);
        let read = |(_, entry): (QueueOffset, IndexEntry)| {
            let reference = DeadLetterRecord::decode(&self.replica.log.record(entry)).expect("a reference");
            let DeadLetterRecord { physical, record_bytes, attempts, .. } = reference;
            let message = self.replica.log.record(IndexEntry { physical, record_bytes, ..entry });
            (entry, StoredMessage::decode(&message).expect("a message").id, attempts)
        };
        entries.into_iter().map(read).collect()
    }

    fn retries(&self) -> Vec<(IndexEntry, String, u32)> {
        self.read(&retry_topic("billing"))
    }

    fn letters(&self) -> Vec<(IndexEntry, String, u32)> {
        self.read(&dead_letter_topic("billing"))
    }

    /// What a leader does for a group that has leases again.
    fn take_retries(&mut self) -> usize {
        let left = self.replica.state.left_retries(100);
        let mut taken = 0;
        for LeftRetries { consumer_group, references, .. } in left {
            let retries = references.into_iter().filter_map(|(retry, entry)| {
                let record = self.replica.log.record(entry);
                let is_reference = DeadLetterRecord::is_one(&record);
                let reference = is_reference.then(|| DeadLetterRecord::decode(&record).expect("a reference"));
                let DeadLetterRecord { topic, queue, offset, attempts, .. } = reference?;
                Some(TakenRetry { retry, topic, queue, offset, attempts })
            });
            let command = TakeRetries { consumer_group, retries: retries.collect() };
            if command.retries.is_empty() {
                continue;
            }
            taken += command.retries.len();
            assert!(matches!(self.replica.propose(&Command::TakeRetries(command)), Answer::RetriesTaken(_)));
        }
        taken
    }
}

#[test]
fn a_failed_message_comes_again_later_each_time_until_it_is_a_dead_letter() {
    let mut bed = Bed::new();
    let mut entry = bed.send("a");
    for (delay_ms, attempts) in DELAYS_MS.into_iter().zip(1..) {
        assert_eq!(bed.fail(entry, 0, Some(3)), SendBackOutcome::Waits);
        bed.replica.pass_ms(delay_ms - 1);
        bed.fire();
        assert_eq!(bed.retries().len() as u32, attempts - 1);
        bed.replica.pass_ms(1);
        bed.fire();
        let (at, id, counted) = bed.retries().pop().expect("a retry");
        assert_eq!((id.as_str(), counted), ("a", attempts));
        entry = at;
    }
    assert_eq!(bed.fail(entry, 0, Some(3)), SendBackOutcome::DeadLetter);
    assert_eq!((bed.letters()[0].1.as_str(), bed.letters()[0].2), ("a", 4));
}

#[test]
fn the_client_chooses_a_level_or_a_dead_letter() {
    let mut bed = Bed::new();
    let (first, second) = (bed.send("a"), bed.send("b"));
    assert_eq!(bed.plan(first, 18, None).expect("a message").delay_ms, 7_200_000);
    assert_eq!(bed.fail(first, 1, None), SendBackOutcome::Waits);
    bed.replica.pass_ms(1_000);
    bed.fire();
    assert_eq!(bed.retries().len(), 1);
    assert_eq!(bed.fail(second, -1, None), SendBackOutcome::DeadLetter);
    assert_eq!(bed.letters()[0].1, "b");
}

#[test]
fn the_configured_delay_levels_decide_the_delay() {
    let mut bed = Bed::new();
    let entry = bed.send("a");
    let (record, levels) = (bed.replica.log.record(entry), "1s 2s 7s 9s".parse().expect("four levels"));
    let delay_ms = |level| {
        let (consumer_group, physical) = (bed.group, entry.physical);
        let failed = FailedMessage { consumer_group, physical, record: &record, level, retries_max: None };
        bed.replica.state.plan_send_back(&failed, &levels, bed.replica.now).expect("a message").delay_ms
    };
    assert_eq!([2, 0, 18].map(delay_ms), [2_000, 7_000, 9_000], "level 0 begins at level 3");
}

#[test]
fn a_failure_that_is_told_again_counts_once_and_one_after_a_reset_anew() {
    let mut bed = Bed::new();
    let entry = bed.send("a");
    assert_eq!(bed.fail(entry, 1, None), SendBackOutcome::Waits);
    assert_eq!(bed.fail(entry, 1, None), SendBackOutcome::Repeated);
    let queues = vec![at(1, 0)];
    let reset = ResetProgress { consumer_group: bed.group, topic: bed.topic, queues, id: ResetId(1) };
    bed.replica.propose(&Command::ResetProgress(reset));
    assert_eq!(bed.fail(entry, 1, None), SendBackOutcome::Waits);
    bed.replica.pass_ms(1_000);
    bed.fire();
    assert_eq!(bed.retries().len(), 2);
    // The second failure of a message has the same id, and is another one.
    let again = bed.retries()[0].0;
    assert_eq!(bed.fail(again, 1, None), SendBackOutcome::Waits);
}

/// It does so when it got no answer. The id is the same at each attempt.
#[test]
fn what_a_client_sends_to_the_retry_topic_itself_is_there_once_for_each_attempt() {
    let mut bed = Bed::new();
    let retries = bed.replica.topic(&retry_topic("billing"), 1);
    let mut send = |attempt: u32| {
        let system = [("RECONSUME_TIME".to_owned(), attempt.to_string())].into();
        let mut failed = message(0, "a");
        RemotingFields { system, ..RemotingFields::default() }.put_into(&mut failed.properties.user);
        bed.replica.send(retries, &[failed])[0]
    };
    let sent = [send(1), send(1), send(2), send(2)];
    assert_eq!(sent.map(|at| (at.offset.get(), at.repeated)), [(0, false), (0, true), (1, false), (1, true)]);
}

#[test]
fn only_the_start_of_a_record_that_is_there_is_a_message() {
    let mut bed = Bed::new();
    let inner = {
        let mut other = Bed::new();
        let entry = other.send("inner");
        other.replica.log.record(entry)
    };
    // A body that looks like a record.
    let mut outer = message(1, "outer");
    outer.body = inner.clone();
    let stored = bed.replica.send(bed.topic, &[outer])[0];
    let entry = bed.replica.state.locate(bed.topic, stored.queue, stored.offset).expect("stored");
    let inside = PhysicalOffset(entry.physical.get() + u64::from(entry.record_bytes) - inner.len() as u64);
    let record_bytes = inner.len() as u32;
    let inside = IndexEntry { physical: inside, record_bytes, ..entry };
    assert_eq!(bed.replica.log.record(inside), inner);
    assert_eq!(bed.plan(inside, 0, None), Err(NotSentBack::NoMessage(inside.physical)));
    assert!(bed.plan(entry, 0, None).is_ok());
}

#[test]
fn a_message_is_found_by_its_physical_offset_also_among_delayed_ones() {
    let mut bed = Bed::new();
    let mut entries = Vec::new();
    for number in 0..20u64 {
        let deliver_at = bed.replica.now.saturating_add_ms(1_000 * (20 - number));
        let mut delayed = message(1, &format!("delayed-{number}"));
        delayed.properties.deliver_at_ms = Some(deliver_at.get());
        bed.replica.propose_bytes(encode_delayed(bed.replica.now, bed.topic, &[(deliver_at, delayed)]));
        bed.replica.pass_ms(700);
        bed.fire();
        entries.push(bed.send(&format!("{number}")));
    }
    bed.replica.pass_ms(60_000);
    bed.fire();
    let all = bed.replica.state.range(bed.topic, QueueId(1), QueueOffset(0), 100);
    assert_eq!(all.len(), 40);
    for (offset, entry) in all {
        let found = bed.replica.state.record_at(entry.physical, &bed.replica.log.record(entry));
        let Some(RecordAt::Message { place: Some(place), .. }) = found else { panic!("{offset}: {found:?}") };
        assert_eq!(place, (offset, entry));
    }
}

#[test]
fn the_log_keeps_a_message_while_it_waits_whatever_the_leader_thinks() {
    let mut bed = Bed::new();
    let entry = bed.send("a");
    bed.replica.log.skip(4 << 20);
    bed.replica.pass_ms(5_000);
    bed.send("b");
    // The leader works out how far the log may go, and the message is sent back only then.
    let plans = bed.replica.state.expiry_plan(bed.replica.now, 1_000, None);
    let failure = bed.plan(entry, 5, None).expect("a message");
    for plan in plans {
        bed.replica.propose(&Command::ExpireMessages(plan));
    }
    let below = bed.replica.state.log_pins().edge();
    assert!(below > entry.physical);
    assert_eq!(bed.tell(&failure), SendBackOutcome::Waits);
    let released = bed.replica.propose(&Command::ReleaseLog(ReleaseLog { below }));
    let Answer::LogReleased(below) = released else { panic!("{released:?}") };
    assert!(below <= entry.physical, "{below}");
    assert!(bed.replica.state.log_pins().edge() <= entry.physical);
    bed.replica.pass_ms(60_000);
    bed.fire();
    assert!(bed.replica.state.log_pins().edge() <= entry.physical);
    assert_eq!(bed.retries()[0].1, "a");
    // Once its retry is gone as well, so is the message.
    bed.replica.pass_ms(5_000);
    for plan in bed.replica.state.expiry_plan(bed.replica.now, 1_000, None) {
        bed.replica.propose(&Command::ExpireMessages(plan));
    }
    bed.replica.log.skip(4 << 20);
    bed.send("c");
    let below = bed.replica.state.log_pins().edge();
    bed.replica.propose(&Command::ReleaseLog(ReleaseLog { below }));
    assert!(below > entry.physical);
    assert_eq!(bed.tell(&SendBack { reset: ResetMark(9), ..failure }), SendBackOutcome::Gone);
}

#[test]
fn a_waiting_retry_leaves_its_segment_and_comes_once_at_its_time() {
    const SEGMENT: u64 = 4 << 20;
    const LEVEL_18_MS: u64 = 2 * 60 * 60 * 1_000;
    let mut bed = Bed::new();
    let entry = bed.send("a");
    assert_eq!(bed.fail(entry, 18, None), SendBackOutcome::Waits);
    let plan = |bed: &Bed| {
        let Replica { state, log, .. } = &bed.replica;
        let read = |at, bytes| Ok(log.record(IndexEntry::single(at, bytes, 0, UnixMillis(0))));
        state.retry_carry_plan(&state.log_pins(), SEGMENT, SEGMENT, &read)
    };
    let expire_next_segment = |bed: &mut Bed, id| {
        bed.replica.log.skip(SEGMENT);
        bed.replica.pass_ms(5_000);
        bed.send(id);
        for plan in bed.replica.state.expiry_plan(bed.replica.now, 1_000, None) {
            bed.replica.propose(&Command::ExpireMessages(plan));
        }
    };
    assert_eq!(plan(&bed), []);
    let mut carried = Vec::new();
    for (id, segment) in [("b", 1), ("c", 2)] {
        expire_next_segment(&mut bed, id);
        let [retry] = plan(&bed).try_into().expect("one retry");
        let copy = CopyRecord { record: bed.replica.log.record(retry.reference.message()) };
        let Answer::Copied(physical) = bed.replica.propose(&Command::CopyRecord(copy)) else {
            panic!("no copy")
        };
        let reference = DeadLetterRecord { physical, ..retry.reference };
        carried.push(Command::CarryRetry(CarryRetry { reference, ..retry }));
        assert_eq!(bed.replica.propose(&carried[segment - 1]), Answer::Carried(1));
        let below = bed.replica.state.log_pins().edge();
        assert_eq!(below.get() / SEGMENT, segment as u64);
        assert_eq!(
            bed.replica.propose(&Command::ReleaseLog(ReleaseLog { below })),
            Answer::LogReleased(below)
        );
    }
    assert_eq!(bed.replica.propose(&carried[0]), Answer::Carried(0), "its copy is released");

    bed.replica.pass_ms(LEVEL_18_MS - 20_000);
    expire_next_segment(&mut bed, "d");
    assert_eq!(plan(&bed), [], "it is due soon");
    bed.fire();
    assert_eq!(bed.retries(), []);
    bed.replica.pass_ms(5_000);
    bed.fire();
    assert_eq!(bed.replica.propose(&carried[1]), Answer::Carried(0));
    let [(at, id, attempts)] = bed.retries().try_into().expect("one retry");
    assert_eq!((at.physical.get() / SEGMENT, id.as_str(), attempts), (2, "a", 1));
    assert_eq!(bed.replica.state.log_pins().edge().get() / SEGMENT, 2);
    assert_eq!(bed.fail(at, -1, None), SendBackOutcome::DeadLetter);
    assert_eq!(bed.letters()[0].1, "a");
}

#[test]
fn a_group_that_has_leases_again_gets_what_waits_with_its_attempts() {
    let mut bed = Bed::new();
    let (first, second) = (bed.send("a"), bed.send("b"));
    bed.fail(first, 1, None);
    bed.fail(second, 18, None);
    bed.replica.pass_ms(1_000);
    bed.fire();
    let again = bed.retries()[0].0;
    bed.fail(again, 1, None);
    let commit = |topic, queue, offset| {
        let (queue, offset) = (QueueId(queue), QueueOffset(offset));
        Command::CommitOffset(CommitOffset { consumer_group: bed.group, topic, queue, offset, known: None })
    };
    let retry = bed.replica.state.topic(&retry_topic("billing")).expect("made by the first one").id;
    let commits = [commit(bed.topic, 1, 2), commit(retry, 0, 1)];
    for commit in commits {
        assert_eq!(bed.replica.propose(&commit), Answer::OffsetCommitted(CommitOutcome::Committed));
    }
    bed.replica.pass_ms(CLIENT_EXPIRY_MS);
    bed.fire();
    assert_eq!(bed.take_retries(), 0, "members read them by themselves");
    bed.set_mode(GroupMode::Leases);
    assert_eq!((bed.take_retries(), bed.take_retries()), (1, 0));
    let held = bed.replica.receive(bed.group, bed.topic, 9, 1_000_000);
    assert_eq!((offsets(&held), held[0].attempt), (vec![(1, 0)], 3));
    // One whose time comes later, too.
    bed.replica.pass_ms(7_200_000);
    bed.fire();
    assert_eq!(bed.take_retries(), 1);
    bed.replica.ack(bed.group, bed.topic, &held);
    let held = bed.replica.receive(bed.group, bed.topic, 9, 1_000);
    assert_eq!((offsets(&held), held[0].attempt), (vec![(1, 1)], 2));
}

#[test]
fn a_retry_keeps_its_delay_when_the_log_time_is_set_back() {
    const AHEAD_MS: u64 = 8 * 3_600_000;
    let mut bed = Bed::new();
    let entry = bed.send("a");
    bed.replica.pass_ms(AHEAD_MS);
    assert_eq!(bed.fail(entry, 3, None), SendBackOutcome::Waits);
    bed.fire();
    super::rewind::rewind(&mut bed.replica, AHEAD_MS);
    assert_eq!(bed.replica.state.next_timer(), Some(bed.replica.now.saturating_add_ms(10_000)));
    bed.replica.pass_ms(10_000);
    bed.fire();
    assert_eq!((bed.replica.state.next_timer(), bed.replica.state.timers_pending()), (None, 0));
}

#[test]
fn a_message_that_a_client_sent_to_the_retry_topic_holds_up_none_behind_it() {
    let mut bed = Bed::new();
    let (first, second) = (bed.send("a"), bed.send("b"));
    let retry = bed.replica.topic(&retry_topic("billing"), 1);
    bed.replica.send(retry, &[tagged(0, "sent", None)]);
    bed.fail(first, 1, None);
    bed.fail(second, 2, None);
    bed.replica.pass_ms(1_000);
    bed.fire();
    bed.replica.pass_ms(CLIENT_EXPIRY_MS);
    bed.set_mode(GroupMode::Leases);
    assert_eq!(bed.take_retries(), 1);
    bed.fire();
    assert_eq!((bed.take_retries(), bed.take_retries()), (1, 0));
}

#[test]
fn a_dead_letter_is_given_back_to_a_group_that_consumes_by_offsets_once() {
    let mut bed = Bed::new();
    let entry = bed.send("a");
    bed.fail(entry, -1, None);
    let letter = bed.letters()[0].0;
    let reference = DeadLetterRecord::decode(&bed.replica.log.record(letter)).expect("a letter");
    let (group, now) = (bed.group, bed.replica.now);
    let command = bed.replica.state.plan_give_back(group, QueueOffset(0), letter.physical, reference, now);
    assert_eq!(bed.tell(&command), SendBackOutcome::Waits);
    assert_eq!(bed.tell(&command), SendBackOutcome::Repeated);
    let retries = bed.retries();
    assert_eq!((retries.len(), retries[0].1.as_str(), retries[0].2), (1, "a", 0));
    let letters = bed.replica.state.topic(&dead_letter_topic("billing")).expect("there").id;
    assert!(bed.replica.state.is_redriven(letters, QueueOffset(0)));
}

proptest! {
    /// Failures that are told late, twice or in any order, among resets: each counts once, and no message is
    /// lost before it is a dead letter.
    #[test]
    fn every_failure_brings_one_retry(
        program in proptest::collection::vec((any::<usize>(), 0i32..4, any::<bool>(), 0u64..9_000), 1..40),
    ) {
        let mut bed = Bed::new();
        // What a consumer has in its hands, and how often it had it.
        let mut held: Vec<(IndexEntry, u32)> = (0..3).map(|id| (bed.send(&id.to_string()), 0)).collect();
        let mut told: Vec<SendBack> = Vec::new();
        let (mut failures, mut letters) = (0, 0);
        for (which, level, repeats, ms) in program {
            if !held.is_empty() {
                let (entry, attempts) = held.swap_remove(which % held.len());
                let failure = bed.plan(entry, level, Some(2)).expect("a message");
                prop_assert_eq!(failure.reference.attempts, attempts + 1);
                let outcome = bed.tell(&failure);
                let is_last = attempts == 2;
                prop_assert_eq!(outcome, if is_last { SendBackOutcome::DeadLetter } else { SendBackOutcome::Waits });
                failures += usize::from(!is_last);
                letters += usize::from(is_last);
                told.push(failure);
            }
            if repeats && !told.is_empty() {
                let again = told[which % told.len()].clone();
                prop_assert_eq!(bed.tell(&again), SendBackOutcome::Repeated);
            }
            let seen = bed.retries().len();
            bed.replica.pass_ms(ms);
            bed.fire();
            held.extend(bed.retries().into_iter().skip(seen).map(|(entry, _, attempts)| (entry, attempts)));
        }
        bed.replica.pass_ms(60_000);
        bed.fire();
        prop_assert_eq!((bed.retries().len(), bed.letters().len()), (failures, letters));
    }
}
