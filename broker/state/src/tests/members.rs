//! Members and queue locks of consumer groups.

use std::collections::BTreeMap;

use ledgermq_common::limits::{CLIENT_EXPIRY_MS, GROUP_MEMBERS_MAX, MEMBER_BYTES_MAX, QUEUE_LOCK_MS};
use proptest::prelude::*;

use super::*;

/// A client counts on a lock for so long after it got or renewed it.
const OWNER_STOPS_MS: u64 = 30_000;
/// A client that has no answer by then was told nothing.
const CALL_MS: u64 = 1_000;

pub(super) fn member(client_id: &str, expression: &str) -> Member {
    Member {
        client_id: client_id.to_owned(),
        connection: 1,
        address: "10.0.0.1:40000".to_owned(),
        language: 0,
        version: 479,
        consume_type: 1,
        message_model: 1,
        consume_from: 0,
        subscriptions: vec![TopicSubscription {
            topic: "orders".to_owned(),
            expression_type: "TAG".to_owned(),
            expression: expression.to_owned(),
            version: 7,
        }],
    }
}

fn hash(client_id: &str) -> ClientHash {
    ClientHash::of(client_id)
}

struct Bed {
    replica: Replica,
    group: ConsumerGroupId,
    topic: TopicId,
}

impl Bed {
    fn on(mut replica: Replica) -> Self {
        let topic = replica.topic("orders", 2);
        let group = replica.group("billing");
        Self { replica, group, topic }
    }

    fn new() -> Self {
        Self::on(Replica::in_memory())
    }

    fn join(&mut self, member: Member) -> Answer {
        self.replica.propose(&Command::JoinGroup(JoinGroup { consumer_group: self.group, member }))
    }

    /// As a heartbeat does it.
    fn hear(&mut self, member: &Member) -> bool {
        let plan = self.replica.state.plan_join(self.group, member, self.replica.now);
        plan.is_some_and(|command| {
            matches!(self.replica.propose(&Command::JoinGroup(command)), Answer::Joined(_))
        })
    }

    fn names(&self) -> Vec<String> {
        let members = self.replica.state.members(self.group).into_iter();
        let mut names: Vec<String> = members.map(|joined| joined.member.client_id).collect();
        names.sort_unstable();
        names
    }

    fn plan(&self, client: &str, queues: &[u32]) -> LockPlan {
        let queues: Vec<_> = queues.iter().map(|queue| (self.topic, QueueId(*queue))).collect();
        self.replica.state.plan_locks(self.group, hash(client), &queues, self.replica.now)
    }

    fn carry_out(&mut self, plan: &LockPlan) -> Vec<u32> {
        let outcomes = match plan
            .command
            .as_ref()
            .map(|command| self.replica.propose(&Command::LockQueues(command.clone())))
        {
            None => Vec::new(),
            Some(Answer::QueuesLocked(outcomes)) => outcomes,
            Some(other) => panic!("{other:?}"),
        };
        plan.locked(&outcomes).into_iter().map(|(_, queue)| queue.get()).collect()
    }

    /// The queues that are the client's now.
    fn lock(&mut self, client: &str, queues: &[u32]) -> Vec<u32> {
        let plan = self.plan(client, queues);
        self.carry_out(&plan)
    }

    fn unlock(&mut self, client: &str, queue: u32, committed: Option<u64>) -> Answer {
        self.replica.propose(&Command::UnlockQueues(UnlockQueues {
            consumer_group: self.group,
            client: hash(client),
            queues: vec![UnlockedQueue {
                topic: self.topic,
                queue: QueueId(queue),
                committed: committed.map(|offset| (QueueOffset(offset), None)),
            }],
        }))
    }

    fn leave(&mut self, client: &str, joined_at: LogIndex, ended: bool) -> Answer {
        let (consumer_group, client) = (self.group, hash(client));
        self.replica.propose(&Command::LeaveGroup(LeaveGroup { consumer_group, client, joined_at, ended }))
    }

    fn joined_at(&self, client: &str) -> LogIndex {
        self.replica.state.member(self.group, hash(client)).expect("a member").joined_at
    }
}

#[test]
fn a_member_comes_changes_its_mind_and_leaves() {
    let mut bed = Bed::new();
    assert_eq!(bed.join(member("a", "*")), Answer::Joined(JoinOutcome::Came));
    assert_eq!(bed.join(member("b", "*")), Answer::Joined(JoinOutcome::Came));
    assert_eq!(bed.join(Member { connection: 2, ..member("a", "*") }), Answer::Joined(JoinOutcome::Same));
    assert_eq!(bed.join(member("a", "paid || sent")), Answer::Joined(JoinOutcome::Changed));
    assert_eq!(bed.names(), ["a", "b"]);
    assert_eq!(bed.replica.state.memberships(hash("a"))[0].1.member, member("a", "paid || sent"));
    let joined_at = bed.joined_at("a");
    assert_eq!(bed.leave("a", joined_at, true), Answer::Left(true));
    assert_eq!(bed.leave("a", joined_at, true), Answer::Left(false));
    assert_eq!((bed.names(), bed.replica.state.memberships(hash("a")).len()), (vec!["b".to_owned()], 0));
}

#[test]
fn a_heartbeat_that_says_nothing_new_is_no_entry() {
    let mut bed = Bed::new();
    assert!(bed.hear(&member("a", "*")));
    for _ in 0..10 {
        bed.replica.pass_ms(CLIENT_EXPIRY_MS - 1);
        assert_eq!(bed.replica.state.silent_members(bed.replica.now, 9), []);
        assert!(!bed.hear(&member("a", "*")));
    }
    assert!(bed.hear(&member("a", "paid")));
}

#[test]
fn the_end_of_an_old_connection_does_not_end_the_new_one() {
    let mut bed = Bed::new();
    bed.join(member("a", "*"));
    let before = bed.joined_at("a");
    bed.join(Member { connection: 2, ..member("a", "*") });
    assert_eq!(bed.leave("a", before, false), Answer::Left(false));
    assert_eq!(bed.names(), ["a"]);
}

#[test]
fn a_queue_goes_to_the_next_one_with_what_the_last_owner_committed() {
    let mut bed = Bed::new();
    bed.replica.send(bed.topic, &[message(0, "1"), message(0, "2"), message(0, "3")]);
    assert_eq!(bed.lock("a", &[0, 1, 2]), [0, 1], "there is no queue 2");
    assert!(bed.lock("b", &[0, 1]).is_empty());
    assert_eq!(bed.unlock("b", 0, None), Answer::QueuesUnlocked(0), "it is not its own");
    assert_eq!(bed.unlock("a", 0, Some(2)), Answer::QueuesUnlocked(1));
    assert_eq!(bed.lock("b", &[0, 1]), [0]);
    assert_eq!(bed.replica.state.group_offset(bed.group, bed.topic, QueueId(0)), Some(QueueOffset(2)));
}

#[test]
fn a_client_that_says_that_it_ends_gives_its_queues_back_and_a_lost_one_keeps_them_for_a_while() {
    let mut bed = Bed::new();
    for (client, ended) in [("a", true), ("b", false)] {
        bed.join(member(client, "*"));
        assert_eq!(bed.lock(client, &[0]), [0]);
        let joined_at = bed.joined_at(client);
        bed.leave(client, joined_at, ended);
    }
    assert!(bed.lock("c", &[0]).is_empty());
    bed.replica.pass_ms(QUEUE_LOCK_MS);
    assert_eq!(bed.lock("c", &[0]), [0]);
}

#[test]
fn a_new_leader_knows_members_and_locks_and_gives_everybody_the_whole_time() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut bed = Bed::on(Replica::open(Some(directory.path()), Log::default()));
    bed.hear(&member("a", "*"));
    assert_eq!(bed.lock("a", &[0]), [0]);
    bed.replica.state.checkpoint().expect("written");
    bed.replica.state.close().expect("closed");
    let log = std::mem::take(&mut bed.replica.log);
    let now = bed.replica.now;
    bed.replica = Replica { now, ..Replica::open(Some(directory.path()), log) };
    bed.replica.pass_ms(10 * CLIENT_EXPIRY_MS);
    assert_eq!(bed.replica.state.silent_members(bed.replica.now, 9), []);
    assert_eq!((bed.names(), bed.lock("b", &[0])), (vec!["a".to_owned()], vec![]));
    bed.replica.pass_ms(CLIENT_EXPIRY_MS);
    assert_eq!(bed.replica.state.silent_members(bed.replica.now, 9).len(), 1);
    assert_eq!(bed.lock("b", &[0]), [0]);
}

#[test]
fn what_is_beyond_a_limit_is_refused_and_changes_nothing() {
    let mut bed = Bed::new();
    let long = member("a", &"x".repeat(MEMBER_BYTES_MAX));
    let said = long.check().expect_err("too long").to_string();
    assert!(said.contains("60000"), "{said}");
    assert_eq!(bed.join(long), Answer::Refused(Refusal::Malformed));
    for number in 0..GROUP_MEMBERS_MAX {
        assert_eq!(bed.join(member(&number.to_string(), "*")), Answer::Joined(JoinOutcome::Came));
    }
    assert_eq!(bed.join(member("one more", "*")), Answer::Joined(JoinOutcome::TooMany));
    assert_eq!(bed.join(member("7", "paid")), Answer::Joined(JoinOutcome::Changed));
    assert_eq!(bed.names().len(), GROUP_MEMBERS_MAX);
}

#[test]
fn what_is_gone_takes_members_and_locks_with_it() {
    let mut bed = Bed::new();
    bed.join(member("a", "*"));
    bed.lock("a", &[0]);
    bed.replica.propose(&Command::DeleteTopic(DeleteTopic { name: "orders".to_owned() }));
    assert_eq!(bed.replica.state.queue_locks(bed.group), []);
    bed.replica.propose(&Command::DeleteConsumerGroup(DeleteConsumerGroup { name: "billing".to_owned() }));
    assert_eq!(bed.names(), Vec::<String>::new());
    assert_eq!(bed.join(member("a", "*")), Answer::Refused(Refusal::ConsumerGroupUnknown));
}

#[test]
fn a_group_at_the_first_level_has_neither() {
    let mut bed = Bed::on(Replica::at_first_level());
    let before = bed.replica.state.state_digest().records;
    assert_eq!(bed.join(member("a", "*")), Answer::Refused(Refusal::Malformed));
    let plan = bed.plan("a", &[0]);
    let refused = Answer::Refused(Refusal::Malformed);
    assert_eq!(bed.replica.propose(&Command::LockQueues(plan.command.expect("a free queue"))), refused);
    assert_eq!(bed.replica.state.state_digest().records, before);
}

#[derive(Debug, Clone)]
enum Step {
    /// A client asks for queues; its entry is on its way.
    Ask(usize, u32),
    Unlock(usize, u32),
    Hear(usize),
    /// The leader lets silent members go; the entries are on their way.
    Look,
    /// One of the entries that are on their way is applied.
    Arrive(usize),
    /// One of them never is.
    Lose(usize),
    Elect,
    Pass(u64),
}

/// An entry that was proposed, and who waits for it.
enum Way {
    Lock { client: usize, queue: u32, plan: Box<LockPlan>, asked: u64 },
    Join { client: usize, command: Box<Command> },
    Leave(LeaveGroup),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        8 => (0usize..3, 0u32..2).prop_map(|(client, queue)| Step::Ask(client, queue)),
        1 => (0usize..3, 0u32..2).prop_map(|(client, queue)| Step::Unlock(client, queue)),
        4 => (0usize..3).prop_map(Step::Hear),
        3 => Just(Step::Look),
        9 => any::<usize>().prop_map(Step::Arrive),
        1 => any::<usize>().prop_map(Step::Lose),
        1 => Just(Step::Elect),
        4 => prop_oneof![0u64..CALL_MS, 0u64..OWNER_STOPS_MS, 0u64..2 * CLIENT_EXPIRY_MS].prop_map(Step::Pass),
    ];
    proptest::collection::vec(step, 0..120)
}

/// What the clients think, each by itself.
#[derive(Default)]
struct Clients {
    /// When a client was last told that a queue is its own.
    owned: BTreeMap<(u32, usize), u64>,
    /// When a heartbeat was last answered.
    heard: BTreeMap<usize, u64>,
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    /// With entries that are applied late, in any order or never, and leaders that know nothing.
    #[test]
    fn a_queue_has_one_owner_and_whoever_is_heard_of_is_a_member(program in steps()) {
        let mut bed = Bed::new();
        let mut clients = Clients::default();
        let mut ways: Vec<Way> = Vec::new();
        let name = |client: usize| format!("client-{client}");
        for step in program {
            let now = bed.replica.now.get();
            match step {
                Step::Ask(client, queue) => {
                    let plan = bed.plan(&name(client), &[queue]);
                    if plan.command.is_some() {
                        ways.push(Way::Lock { client, queue, plan: Box::new(plan), asked: now });
                    } else if !plan.locked(&[]).is_empty() {
                        clients.owned.insert((queue, client), now);
                    }
                }
                Step::Unlock(client, queue) => {
                    clients.owned.remove(&(queue, client));
                    bed.unlock(&name(client), queue, None);
                }
                Step::Hear(client) => {
                    let member = member(&name(client), "*");
                    match bed.replica.state.plan_join(bed.group, &member, bed.replica.now) {
                        Some(command) => ways.push(Way::Join { client, command: Box::new(Command::JoinGroup(command)) }),
                        None => {
                            clients.heard.insert(client, now);
                        }
                    }
                }
                Step::Look => {
                    ways.extend(bed.replica.state.silent_members(bed.replica.now, 2).into_iter().map(Way::Leave));
                }
                Step::Arrive(which) if !ways.is_empty() => match ways.swap_remove(which % ways.len()) {
                    Way::Lock { client, queue, plan, asked } => {
                        let is_in_time = now - asked <= CALL_MS;
                        if !bed.carry_out(&plan).is_empty() && is_in_time {
                            clients.owned.insert((queue, client), now);
                        }
                    }
                    Way::Join { client, command } => {
                        bed.replica.propose(&command);
                        clients.heard.insert(client, now);
                    }
                    Way::Leave(leave) => {
                        bed.replica.propose(&Command::LeaveGroup(leave));
                    }
                },
                Step::Lose(which) if !ways.is_empty() => {
                    ways.swap_remove(which % ways.len());
                }
                Step::Arrive(_) | Step::Lose(_) => {}
                Step::Elect => {
                    // What was on its way is in the log of the new leader, or nowhere.
                    for way in std::mem::take(&mut ways).into_iter().step_by(2) {
                        let command = match way {
                            Way::Lock { plan, .. } => Command::LockQueues(plan.command.expect("it is on its way")),
                            Way::Join { command, .. } => *command,
                            Way::Leave(leave) => Command::LeaveGroup(leave),
                        };
                        bed.replica.propose(&command);
                    }
                    bed.replica.state.forget_heartbeats();
                }
                Step::Pass(ms) => bed.replica.pass_ms(ms),
            }
            let now = bed.replica.now.get();
            for queue in 0..2 {
                let owners = clients.owned.iter().filter(|((of, _), since)| *of == queue && now - **since < OWNER_STOPS_MS);
                let owners: Vec<_> = owners.map(|((_, client), _)| client).collect();
                prop_assert!(owners.len() <= 1, "queue {} has owners {:?}", queue, owners);
            }
            let names = bed.names();
            for (client, heard) in &clients.heard {
                let is_member = names.contains(&name(*client));
                prop_assert!(is_member || now - heard >= CLIENT_EXPIRY_MS, "client {} is no member", client);
            }
        }
    }
}
