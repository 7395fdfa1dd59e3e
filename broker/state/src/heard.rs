//! Who was heard of when: what only a leader knows of the members and queue locks of consumer groups.
//!
//! A heartbeat or a renewed lock that changes nothing in the [state](crate::applied::members) is noted here
//! and is no entry. What is missing here counts as heard of at the moment when somebody looks, so a leader that
//! just took over gives everybody the whole time again.
//!
//! That alone would let every election extend an abandoned lock, such as one whose one-way unlock was lost with
//! a node. So a lock that another client asks for is marked as *contested* in the log, and from then on its owner
//! renews it by an entry, which removes the mark. Every replica notes on its own clock when it first saw the mark
//! ([`BrokerState::watch_contested_locks`]). While the mark stays there was no renewal since then, so a new leader
//! continues to count from that moment. No clocks of different nodes are compared.
//!
//! | Asked | Answer |
//! |---|---|
//! | [`BrokerState::plan_join`], for each heartbeat and group | what to propose, if anything |
//! | [`BrokerState::plan_locks`], for each request to lock | what is held already, and what to propose for the rest |
//! | [`BrokerState::silent_members`], every few seconds | which members to let go |
//!
//! | Race | Who is right |
//! |---|---|
//! | a member is let go, and heard of before that entry is applied | it joins by an entry, though nothing about it changed: the end names an older join |
//! | a lock ran out, its owner renews it before the next one has it | the owner locks by an entry: whichever comes first in the log |
//!
//! Whoever leads no more may not know it for a while, and must not renew locks from here: a leader asks this
//! only while it knows that it leads.

use std::collections::{BTreeSet, HashMap};

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::{CLIENT_EXPIRY_MS, QUEUE_LOCK_MS};
use ledgermq_common::{LogIndex, QueueId, features};
use parking_lot::Mutex;

use crate::answer::LockOutcome;
use crate::applied::members::{JoinedMember, QueueLock};
use crate::command::{Command, JoinGroup, LeaveGroup, LockQueues, LockWish, Member};
use crate::machine::BrokerState;
use crate::names::{ClientHash, ConsumerGroupId, TopicId};

/// When something that an entry made was heard of; that it is given up is [`GIVEN_UP`].
#[derive(Debug, Clone, Copy)]
struct Sign {
    made_by: LogIndex,
    at: UnixMillis,
}

/// Its end is proposed, so what is heard from now on has to be an entry.
const GIVEN_UP: UnixMillis = UnixMillis(0);

#[derive(Debug, Default)]
pub(crate) struct Heard {
    signs: Mutex<Signs>,
    /// Kept by every replica, and through elections.
    contests: Mutex<HashMap<(ConsumerGroupId, TopicId, u32), Contest>>,
}

#[derive(Debug, Clone, Copy)]
struct Contest {
    /// When this replica first saw the mark of the lock.
    seen: Sign,
    /// The members were told that the lock has expired.
    is_announced: bool,
}

impl Sign {
    fn is_expired(self, locked_at: LogIndex, now: UnixMillis) -> bool {
        self.made_by == locked_at && now.saturating_ms_since(self.at) >= QUEUE_LOCK_MS
    }
}

#[derive(Debug, Default)]
struct Signs {
    members: HashMap<(ConsumerGroupId, ClientHash), Sign>,
    locks: HashMap<(ConsumerGroupId, TopicId, u32), Sign>,
}

/// Notes a sign of life; `false` if the end is proposed.
fn renew<K: std::hash::Hash + Eq>(
    signs: &mut HashMap<K, Sign>,
    key: K,
    made_by: LogIndex,
    now: UnixMillis,
) -> bool {
    let sign = signs.entry(key).or_insert(Sign { made_by, at: now });
    if sign.made_by == made_by && sign.at == GIVEN_UP {
        return false;
    }
    *sign = Sign { made_by, at: now };
    true
}

/// Whether there was no sign of life for `silence_ms`; if so, it is given up.
fn give_up<K: std::hash::Hash + Eq>(
    signs: &mut HashMap<K, Sign>,
    key: K,
    made_by: LogIndex,
    now: UnixMillis,
    silence_ms: u64,
) -> bool {
    let sign = signs.entry(key).or_insert(Sign { made_by, at: now });
    if sign.made_by != made_by {
        *sign = Sign { made_by, at: now };
    }
    let is_silent = now.saturating_ms_since(sign.at) >= silence_ms;
    if is_silent {
        sign.at = GIVEN_UP;
    }
    is_silent
}

/// Queues that a client wants for itself, and what is known before anything is proposed.
#[derive(Debug, Clone, PartialEq)]
pub struct LockPlan {
    /// To be proposed.
    pub command: Option<Command>,
    /// To be proposed as well: marks the locks of other clients that this one waits for.
    pub contest: Option<Command>,
    queues: Vec<(TopicId, QueueId, Planned)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Planned {
    Renewed,
    Proposed,
    OfAnother,
}

impl LockPlan {
    /// The queues that are the client's; `outcomes` are those of the proposed command, if there was one.
    pub fn locked(&self, outcomes: &[LockOutcome]) -> Vec<(TopicId, QueueId)> {
        let mut outcomes = outcomes.iter();
        let mut is_locked = |planned| match planned {
            Planned::Renewed => true,
            Planned::OfAnother => false,
            Planned::Proposed => outcomes.next() == Some(&LockOutcome::Locked),
        };
        let locked = self.queues.iter().filter(|(_, _, planned)| is_locked(*planned));
        locked.map(|(topic, queue, _)| (*topic, *queue)).collect()
    }
}

impl BrokerState {
    /// This node leads from now on, and has applied what the leaders before it proposed.
    pub fn forget_heard(&self) {
        *self.heard().signs.lock() = Signs::default();
    }

    /// The node's clock has stepped, so every period of silence begins again.
    pub fn restart_silences(&self, now: UnixMillis) {
        let signs = &mut *self.heard().signs.lock();
        let mut contests = self.heard().contests.lock();
        let all = signs.members.values_mut().chain(signs.locks.values_mut());
        let all = all.chain(contests.values_mut().map(|contest| &mut contest.seen));
        all.filter(|sign| sign.at != GIVEN_UP).for_each(|sign| sign.at = now);
    }

    /// A client was heard of as a member of the group. `None`: nothing changes.
    pub fn plan_join(
        &self,
        consumer_group: ConsumerGroupId,
        member: &Member,
        now: UnixMillis,
    ) -> Option<Command> {
        let client = ClientHash::of(&member.client_id);
        let known = self.member(consumer_group, client);
        if let Some(known) = known.filter(|known| known.member == *member)
            && renew(&mut self.heard().signs.lock().members, (consumer_group, client), known.joined_at, now)
        {
            return None;
        }
        Some(Command::JoinGroup(JoinGroup { consumer_group, member: member.clone() }))
    }

    /// Members that were not heard of for [`CLIENT_EXPIRY_MS`], at most `max`. Forgets signs of what is gone.
    pub fn silent_members(&self, now: UnixMillis, max: usize) -> Vec<LeaveGroup> {
        let joined: Vec<_> = {
            let applied = self.applied_state();
            let mut signs = self.heard().signs.lock();
            signs.members.retain(|key, _| applied.members.joined.contains_key(key));
            signs.locks.retain(|key, _| applied.members.locks.contains_key(key));
            // A lock that nobody renews ages from this leader's first look, not from another client's first request.
            for (key, lock) in &applied.members.locks {
                signs.locks.entry(*key).or_insert(Sign { made_by: lock.locked_at, at: now });
            }
            applied.members.joined.iter().map(|(key, member)| (*key, member.joined_at)).collect()
        };
        let mut signs = self.heard().signs.lock();
        let silent = joined
            .into_iter()
            .filter(|(key, joined_at)| give_up(&mut signs.members, *key, *joined_at, now, CLIENT_EXPIRY_MS));
        let leave = |((consumer_group, client), joined_at)| LeaveGroup {
            consumer_group,
            client,
            joined_at,
            ended: false,
        };
        silent.take(max).map(leave).collect()
    }

    /// To be called every few seconds on every replica.
    pub fn watch_contested_locks(&self, now: UnixMillis) {
        let applied = self.applied_state();
        let mut contests = self.heard().contests.lock();
        contests.retain(|key, contest| applied.members.contested.get(key) == Some(&contest.seen.made_by));
        for (key, &made_by) in &applied.members.contested {
            contests.entry(*key).or_insert(Contest { seen: Sign { made_by, at: now }, is_announced: false });
        }
    }

    /// The consumer groups in which a contested lock has expired since the last call. Their members should
    /// rebalance now; by themselves they ask only every 20 s.
    pub fn groups_with_expired_locks(&self, now: UnixMillis) -> BTreeSet<ConsumerGroupId> {
        let signs = self.heard().signs.lock();
        let mut contests = self.heard().contests.lock();
        let mut groups = BTreeSet::new();
        for (key, contest) in contests.iter_mut().filter(|(_, contest)| !contest.is_announced) {
            let is_expired = |sign: &Sign| sign.is_expired(contest.seen.made_by, now);
            if is_expired(&contest.seen) || signs.locks.get(key).is_some_and(is_expired) {
                contest.is_announced = true;
                groups.insert(key.0);
            }
        }
        groups
    }

    /// A client wants these queues for itself, or still has them.
    pub fn plan_locks(
        &self,
        consumer_group: ConsumerGroupId,
        client: ClientHash,
        queues: &[(TopicId, QueueId)],
        now: UnixMillis,
    ) -> LockPlan {
        let (mut wishes, mut waits_for) = (Vec::new(), Vec::new());
        let applied = self.applied_state();
        let mut signs = self.heard().signs.lock();
        let contests = self.heard().contests.lock();
        let plan = queues.iter().map(|&(topic, queue)| {
            let key = (consumer_group, topic, queue.get());
            let mut propose = |over| {
                wishes.push(LockWish { topic, queue, over });
                Planned::Proposed
            };
            let is_contested = applied.members.contested.contains_key(&key);
            let is_abandoned = |lock: &QueueLock| {
                contests.get(&key).is_some_and(|contest| contest.seen.is_expired(lock.locked_at, now))
            };
            let planned = match applied.members.locks.get(&key) {
                None => propose(LogIndex(0)),
                Some(lock) if lock.client == client => {
                    let is_renewed = renew(&mut signs.locks, key, lock.locked_at, now);
                    if is_renewed && !is_contested { Planned::Renewed } else { propose(LogIndex(0)) }
                }
                Some(lock)
                    if is_abandoned(lock)
                        || give_up(&mut signs.locks, key, lock.locked_at, now, QUEUE_LOCK_MS) =>
                {
                    propose(lock.locked_at)
                }
                Some(lock) => {
                    waits_for.extend((!is_contested).then_some(LockWish {
                        topic,
                        queue,
                        over: lock.locked_at,
                    }));
                    Planned::OfAnother
                }
            };
            (topic, queue, planned)
        });
        let queues = plan.collect();
        let is_needed = !wishes.is_empty();
        let command = Command::LockQueues(LockQueues { consumer_group, client, queues: wishes });
        let contests = !waits_for.is_empty() && applied.feature_level() >= features::CONTESTED_LOCKS;
        let contest = Command::ContestLocks(LockQueues { consumer_group, client, queues: waits_for });
        LockPlan { command: is_needed.then_some(command), contest: contests.then_some(contest), queues }
    }

    pub fn member(&self, consumer_group: ConsumerGroupId, client: ClientHash) -> Option<JoinedMember> {
        self.applied_state().members.joined.get(&(consumer_group, client)).map(|member| (**member).clone())
    }

    pub fn is_member(&self, consumer_group: ConsumerGroupId, client: ClientHash) -> bool {
        self.applied_state().members.joined.contains_key(&(consumer_group, client))
    }

    /// Whether any member but this one has leases.
    pub fn others_receive(&self, consumer_group: ConsumerGroupId, client: ClientHash) -> bool {
        let applied = self.applied_state();
        applied.members.of_group(consumer_group).any(|(of, joined)| of != client && joined.member.receives())
    }

    /// All members of a group, of one moment: no client may get a part of the list.
    pub fn members(&self, consumer_group: ConsumerGroupId) -> Vec<JoinedMember> {
        let applied = self.applied_state();
        applied.members.of_group(consumer_group).map(|(_, member)| (**member).clone()).collect()
    }

    /// The groups a client is a member of, and as what.
    pub fn memberships(&self, client: ClientHash) -> Vec<(ConsumerGroupId, JoinedMember)> {
        let applied = self.applied_state();
        let groups = applied.members.groups_of(client);
        let joined = |group| Some((group, (**applied.members.joined.get(&(group, client))?).clone()));
        groups.filter_map(joined).collect()
    }

    /// The locked queues of a group.
    pub fn queue_locks(&self, consumer_group: ConsumerGroupId) -> Vec<(TopicId, QueueId, QueueLock)> {
        let applied = self.applied_state();
        let locks = applied.members.locks_of_group(consumer_group);
        locks.map(|((topic, queue), lock)| (topic, QueueId(queue), lock)).collect()
    }
}
