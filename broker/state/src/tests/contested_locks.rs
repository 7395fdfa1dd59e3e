//! A queue whose owner dropped it and whose unlock was lost, as Java's orderly consumer leaves it when the node dies
//! that gets its one-way unlock. The timing is that of the client: it locks and rebalances every 20 s.

use super::*;

const REBALANCE_S: u64 = 20;
const WATCH_S: u64 = 2;

/// Two replicas that take turns as the leader. The clock of the second is an hour ahead.
struct Pair {
    replicas: [Replica; 2],
    leader: usize,
    group: ConsumerGroupId,
    queue: (TopicId, QueueId),
}

impl Pair {
    fn at_level(level: u32) -> Self {
        let mut first = Replica::at_first_level();
        first.propose(&Command::RaiseFeatureLevel(RaiseFeatureLevel { level: FeatureLevel::new(level) }));
        let (queue, group) = ((first.topic("orders", 1), QueueId(0)), first.group("billing"));
        let mut second = Replica::open(None, first.log.clone());
        second.pass_ms(3_600_000);
        Self { replicas: [first, second], leader: 0, group, queue }
    }

    fn lock(&mut self, client: &str) -> bool {
        let leader = &mut self.replicas[self.leader];
        let plan = leader.state.plan_locks(self.group, ClientHash::of(client), &[self.queue], leader.now);
        let outcomes = match plan
            .command
            .as_ref()
            .map(|command| leader.propose(&Command::LockQueues(command.clone())))
        {
            Some(Answer::QueuesLocked(outcomes)) => outcomes,
            _ => Vec::new(),
        };
        if let Some(contest) = &plan.contest {
            assert_eq!(leader.propose(&Command::ContestLocks(contest.clone())), Answer::LocksContested);
        }
        let log = leader.log.clone();
        let follower = &mut self.replicas[1 - self.leader];
        follower.state.apply(&log.entries[follower.log.entries.len()..], &mut Vec::new()).expect("applied");
        follower.log = log;
        !plan.locked(&outcomes).is_empty()
    }

    /// The second at which the waiting client gets the queue, if it does within ten minutes.
    fn handover(mut self, is_election: impl Fn(u64) -> bool, owner_renews_until: u64) -> Option<u64> {
        for second in 0..600 {
            if is_election(second) {
                self.leader = 1 - self.leader;
                self.replicas[self.leader].state.forget_heartbeats();
            }
            let rebalances = second % REBALANCE_S == 0;
            if rebalances && second <= owner_renews_until {
                assert!(self.lock("owner"), "the owner lost its lock at {second} s");
            }
            let mut is_notified = false;
            if second % WATCH_S == 0 {
                self.replicas.iter().for_each(|replica| replica.state.watch_contested_locks(replica.now));
                let leader = &self.replicas[self.leader];
                leader.state.silent_members(leader.now, 0);
                is_notified = leader.state.groups_with_expired_locks(leader.now).contains(&self.group);
            }
            if (rebalances || is_notified) && self.lock("next") {
                return Some(second);
            }
            self.replicas.iter_mut().for_each(|replica| replica.pass_ms(1_000));
        }
        None
    }
}

#[test]
fn an_election_does_not_extend_an_abandoned_lock() {
    // The unlock is sent 20 s late, because messages were in flight, and the leader dies with it.
    let election = |second| second == 21;
    assert_eq!(Pair::at_level(1).handover(election, 0), Some(100), "without the mark in the log");
    assert_eq!(Pair::at_level(2).handover(election, 0), Some(62));
}

#[test]
fn repeated_elections_do_not_keep_a_queue_locked_for_ever() {
    let elections = |second| second % 50 == 21;
    assert_eq!(Pair::at_level(1).handover(elections, 0), None, "without the mark in the log");
    assert_eq!(Pair::at_level(2).handover(elections, 0), Some(62));
}

#[test]
fn an_owner_that_renews_keeps_a_contested_lock_through_elections() {
    for period in [7, 33, 50, 130] {
        let handover = Pair::at_level(2).handover(|second| second % period == 5, 300);
        assert!(handover.is_some_and(|second| (360..=362).contains(&second)), "{period}: {handover:?}");
    }
}
