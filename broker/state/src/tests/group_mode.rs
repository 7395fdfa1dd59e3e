//! Consumer groups that change between leases and offsets.

use std::collections::BTreeSet;

use ledgermq_common::limits::CLIENT_EXPIRY_MS;
use proptest::prelude::*;

use super::generations::layout;
use super::members::member;
use super::*;

struct Bed {
    replica: Replica,
    group: ConsumerGroupId,
    topic: TopicId,
}

const QUEUES: u32 = 2;

impl Bed {
    fn new() -> Self {
        let mut replica = Replica::in_memory();
        let topic = replica.topic("orders", QUEUES);
        let group = replica.group("billing");
        Self { replica, group, topic }
    }

    fn send(&mut self, queue: u32, ids: std::ops::Range<u32>) {
        let messages: Vec<NewMessage> = ids.map(|id| message(queue, &id.to_string())).collect();
        self.replica.send(self.topic, &messages);
    }

    fn plan(&self, wanted: GroupMode, is_leased: bool) -> ModePlan {
        self.replica.state.plan_mode(self.group, wanted, is_leased, self.replica.now)
    }

    fn set(&mut self, mode: GroupMode) -> Answer {
        self.replica.propose(&Command::SetGroupMode(SetGroupMode { consumer_group: self.group, mode }))
    }

    fn join(&mut self, member: Member) {
        let command = JoinGroup { consumer_group: self.group, member };
        assert!(matches!(self.replica.propose(&Command::JoinGroup(command)), Answer::Joined(_)));
    }

    fn leave(&mut self, client: &str) {
        let client = ClientHash::of(client);
        let joined = self.replica.state.member(self.group, client).unwrap_or_default();
        let (consumer_group, joined_at) = (self.group, joined.joined_at);
        let leave = LeaveGroup { consumer_group, client, joined_at, ended: true };
        self.replica.propose(&Command::LeaveGroup(leave));
    }

    fn offset(&self, queue: u32) -> Option<u64> {
        self.replica.state.group_offset(self.group, self.topic, QueueId(queue)).map(QueueOffset::get)
    }

    fn commit(&mut self, queue: u32, offset: u64, known: Option<ResetMark>) -> Answer {
        self.replica.propose(&Command::CommitOffset(CommitOffset {
            consumer_group: self.group,
            topic: self.topic,
            queue: QueueId(queue),
            offset: QueueOffset(offset),
            known,
        }))
    }

    fn receive(&mut self, max: u32) -> Vec<Granted> {
        self.replica.receive(self.group, self.topic, max, 10_000)
    }

    fn mark(&self) -> ResetMark {
        self.replica.state.offset_since_reset(self.group, self.topic, QueueId(0)).1
    }
}

#[test]
fn offsets_begin_at_the_lowest_message_that_is_not_acknowledged() {
    let mut bed = Bed::new();
    bed.send(0, 0..6);
    let held = bed.receive(4);
    bed.replica.ack(bed.group, bed.topic, &[held[0], held[2], held[3]]);
    assert_eq!(bed.plan(GroupMode::Offsets, true), ModePlan::OfOthers);
    let command =
        bed.plan(GroupMode::Offsets, false).command().map(Command::SetGroupMode).expect("nobody leases");
    assert_eq!(bed.replica.propose(&command), Answer::GroupMode(GroupMode::Offsets));
    assert_eq!(bed.plan(GroupMode::Offsets, true), ModePlan::InForce);
    assert_eq!((bed.offset(0), bed.offset(1)), (Some(1), Some(0)), "also where nothing was yet");
    bed.replica.pass_ms(20_000);
    assert_eq!(bed.receive(9), [], "they have no leases");
    assert_eq!(bed.replica.ack(bed.group, bed.topic, &[held[1]]), [DeliveryOutcome::NeverDelivered]);
    assert_eq!(bed.replica.state.lag(bed.group, bed.topic), Lag { ready: 5, in_flight: 0 });
    assert_eq!(bed.replica.state.subscribed_topics(bed.group), [bed.topic]);
}

#[test]
fn leases_begin_at_the_committed_offset_once_nobody_pulls() {
    let mut bed = Bed::new();
    bed.send(0, 0..6);
    bed.set(GroupMode::Offsets);
    bed.join(member("a", "*"));
    let mark = bed.mark();
    assert_eq!(bed.commit(0, 4, Some(mark)), Answer::OffsetCommitted(CommitOutcome::Committed));
    bed.replica.pass_ms(10 * CLIENT_EXPIRY_MS);
    assert_eq!(bed.plan(GroupMode::Leases, false), ModePlan::OfOthers);
    bed.leave("a");
    bed.replica.pass_ms(CLIENT_EXPIRY_MS - 1);
    assert_eq!(bed.plan(GroupMode::Leases, false), ModePlan::OfOthers, "it may only be restarting");
    assert_eq!(bed.set(GroupMode::Leases), Answer::GroupMode(GroupMode::Offsets), "whatever a leader thinks");
    bed.replica.pass_ms(1);
    let command =
        bed.plan(GroupMode::Leases, false).command().map(Command::SetGroupMode).expect("nobody pulls");
    assert_eq!(bed.replica.propose(&command), Answer::GroupMode(GroupMode::Leases));
    assert_eq!(offsets(&bed.receive(9)), [(0, 4), (0, 5)]);
    let late = bed.commit(0, 6, Some(mark));
    assert!(matches!(late, Answer::OffsetCommitted(CommitOutcome::OfOtherReset { .. })), "{late:?}");
}

#[test]
fn members_that_receive_or_read_everything_keep_no_group_from_leases() {
    let mut bed = Bed::new();
    bed.set(GroupMode::Offsets);
    bed.join(member("a", "*"));
    bed.join(Member { consume_type: 2, ..member("pop", "*") });
    bed.join(Member { message_model: 0, ..member("broadcast", "*") });
    bed.leave("a");
    bed.replica.pass_ms(CLIENT_EXPIRY_MS);
    assert!(bed.plan(GroupMode::Leases, false).command().is_some());
}

/// Its members are the same ones, which have heard that they consume otherwise now.
#[test]
fn a_group_that_is_set_to_pop_does_not_wait_for_who_pulled() {
    let mut bed = Bed::new();
    bed.send(0, 0..3);
    bed.set(GroupMode::Offsets);
    bed.join(member("a", "*"));
    bed.join(member("b", "*"));
    let set = SetPops { consumer_group: bed.group, pops: true };
    assert_eq!(
        bed.replica.propose(&Command::SetPops(set)),
        Answer::ConsumerGroup(ConsumerGroupResult { id: bed.group, created: false })
    );
    assert!(bed.replica.state.pops(bed.group));
    bed.join(member("a", "*").popping());
    assert_eq!(bed.plan(GroupMode::Leases, false), ModePlan::OfOthers, "one pulls still");
    let [a, b] = ["a", "b"].map(ClientHash::of);
    assert!(
        bed.replica.state.others_receive(bed.group, b) && !bed.replica.state.others_receive(bed.group, a)
    );
    bed.join(member("b", "*").popping());
    let command =
        bed.plan(GroupMode::Leases, false).command().map(Command::SetGroupMode).expect("nobody pulls");
    assert_eq!(bed.replica.propose(&command), Answer::GroupMode(GroupMode::Leases));
    assert_eq!(offsets(&bed.receive(9)), [(0, 0), (0, 1), (0, 2)]);
}

#[test]
fn a_reset_moves_a_group_that_consumes_by_offsets() {
    let mut bed = Bed::new();
    bed.send(0, 0..6);
    bed.set(GroupMode::Offsets);
    let queues = vec![at(0, 3)];
    let reset = ResetProgress { consumer_group: bed.group, topic: bed.topic, queues, id: ResetId(1) };
    assert_eq!(bed.replica.propose(&Command::ResetProgress(reset)), Answer::OffsetsSet(1));
    assert_eq!(bed.offset(0), Some(3));
    bed.replica.pass_ms(CLIENT_EXPIRY_MS);
    bed.set(GroupMode::Leases);
    assert_eq!(offsets(&bed.receive(9)), [(0, 3), (0, 4), (0, 5)]);
}

/// A group that asked for messages and got none has nothing that a snapshot would keep.
#[test]
fn a_change_does_the_same_on_a_replica_that_came_from_a_snapshot() {
    let mut bed = Bed::new();
    let settings = TopicSettings { message_type: MessageType::Fifo, ..TopicSettings::normal(1) };
    let create = CreateTopic { name: "ordered".to_owned(), settings };
    let Answer::Topic(TopicResult { id: topic, .. }) = bed.replica.propose(&Command::CreateTopic(create))
    else {
        panic!("no topic")
    };
    bed.replica.propose(&Command::PrepareGeneration(PrepareGeneration {
        topic,
        generation: Generation(1),
        queues: 2,
        former: layout(&[1]),
        layout: layout(&[2]),
    }));
    bed.replica.propose(&Command::LeaseMessages(LeaseMessages {
        consumer_group: bed.group,
        topic,
        client: ClientHash(1),
        invisible_ms: 1_000,
        auto_renew: false,
        attempt_id: String::new(),
        parts: Vec::new(),
    }));
    let (at, snapshot) = bed.replica.state.snapshot().expect("a snapshot");
    let restored = Replica::in_memory();
    restored.state.restore(at.expect("entries"), snapshot).expect("restored");
    bed.set(GroupMode::Offsets);
    let last = bed.replica.log.entries.last().expect("the change").clone();
    restored.state.apply(&[last], &mut Vec::new()).expect("applied");
    assert_eq!(restored.state.state_digest(), bed.replica.state.state_digest());
}

#[derive(Debug, Clone)]
enum Step {
    Send(u32, u32),
    /// Receive so many, and acknowledge those whose bit is set.
    Receive(u32, u32),
    /// Read so many of a queue, and commit them.
    Pull(u32, u64),
    Switch,
    Pass(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (0..QUEUES, 1u32..6).prop_map(|(queue, count)| Step::Send(queue, count)),
        5 => (1u32..6, any::<u32>()).prop_map(|(max, acks)| Step::Receive(max, acks)),
        5 => (0..QUEUES, 0u64..5).prop_map(|(queue, count)| Step::Pull(queue, count)),
        2 => Just(Step::Switch),
        2 => (0u64..20_000).prop_map(Step::Pass),
    ];
    proptest::collection::vec(step, 0..80)
}

proptest! {
    /// However often a group changes: what nobody of it consumed comes again, and it never goes back behind
    /// the first message that is open.
    #[test]
    fn a_group_that_changes_misses_nothing(program in steps()) {
        let mut bed = Bed::new();
        let mut sent = [0u64; QUEUES as usize];
        let mut done: BTreeSet<(u32, u64)> = BTreeSet::new();
        let mut next_id = 0;
        // Otherwise clients begin at the end, and count as done what lies before.
        let mut has_received = false;
        let mut program = program;
        // At last everything is received.
        program.extend([Step::Switch, Step::Switch, Step::Pass(20_000)]);
        for step in program {
            let mode = bed.replica.state.group_mode(bed.group);
            match step {
                Step::Send(queue, count) => {
                    bed.send(queue, next_id..next_id + count);
                    next_id += count;
                    sent[queue as usize] += u64::from(count);
                }
                Step::Receive(max, acks) => {
                    let held = bed.receive(max);
                    prop_assert!(held.is_empty() || mode == GroupMode::Leases);
                    has_received |= !held.is_empty();
                    let acked: Vec<Granted> =
                        held.into_iter().enumerate().filter(|(at, _)| acks >> at & 1 == 1).map(|(_, held)| held).collect();
                    bed.replica.ack(bed.group, bed.topic, &acked);
                    done.extend(offsets(&acked));
                }
                Step::Pull(queue, count) if mode == GroupMode::Offsets => {
                    let end = sent[queue as usize];
                    let from = bed.offset(queue);
                    prop_assert!(from.is_some() || !has_received, "it would begin at the end");
                    let from = from.unwrap_or_else(|| {
                        done.extend((0..end).map(|offset| (queue, offset)));
                        end
                    });
                    let to = end.min(from + count);
                    done.extend((from..to).map(|offset| (queue, offset)));
                    bed.commit(queue, to, None);
                }
                Step::Pull(..) => {}
                Step::Switch => {
                    let lowest = |queue: u32| (0..sent[queue as usize]).find(|offset| !done.contains(&(queue, *offset)));
                    bed.replica.pass_ms(CLIENT_EXPIRY_MS);
                    let other = if mode == GroupMode::Leases { GroupMode::Offsets } else { GroupMode::Leases };
                    prop_assert_eq!(bed.set(other), Answer::GroupMode(other));
                    for queue in 0..QUEUES {
                        let (Some(at), end) = (bed.offset(queue), sent[queue as usize]) else { continue };
                        prop_assert!(at <= lowest(queue).unwrap_or(end), "queue {} is at {}, and misses", queue, at);
                    }
                }
                Step::Pass(ms) => bed.replica.pass_ms(ms),
            }
        }
        if bed.replica.state.group_mode(bed.group) == GroupMode::Offsets {
            bed.replica.pass_ms(CLIENT_EXPIRY_MS);
            bed.set(GroupMode::Leases);
        }
        loop {
            bed.replica.pass_ms(20_000);
            let held = bed.receive(32);
            if held.is_empty() {
                break;
            }
            bed.replica.ack(bed.group, bed.topic, &held);
            done.extend(offsets(&held));
        }
        let all: BTreeSet<(u32, u64)> =
            (0..QUEUES).flat_map(|queue| (0..sent[queue as usize]).map(move |offset| (queue, offset))).collect();
        prop_assert_eq!(done, all);
    }
}
