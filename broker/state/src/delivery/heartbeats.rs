//! The heartbeats of the members and queue locks of consumer groups, which only a leader knows.
//!
//! A heartbeat or a renewed lock that changes nothing in the [state](crate::delivery::members) is noted here
//! and is no entry. What is missing here counts as alive at the moment when somebody looks, so a leader that
//! just took over gives everybody the whole time again.
//!
//! That alone would let every election extend an abandoned lock, such as one whose one-way unlock was lost with
//! a node. So a lock that another client asks for is marked as *contested* in the log, and from then on its owner
//! renews it by an entry, which removes the mark. Every replica notes on its own clock when it first saw the mark
//! ([`State::watch_contested_locks`]). While the mark stays there was no renewal since then, so a new leader
//! continues to count from that moment. No clocks of different nodes are compared.
//!
//! | Asked | Answer |
//! |---|---|
//! | [`State::plan_join`], for each heartbeat and group | what to propose, if anything |
//! | [`State::plan_locks`], for each request to lock | what is held already, and what to propose for the rest |
//! | [`State::silent_members`], every few seconds | which members to let go |
//!
//! | Race | Who is right |
//! |---|---|
//! | a member expires, and sends a heartbeat before that entry is applied | it joins by an entry, though nothing about it changed: the end names an older join |
//! | a lock ran out, its owner renews it before the next one has it | the owner locks by an entry: whichever comes first in the log |
//!
//! Whoever leads no more may not know it for a while, and must not renew locks from here: a leader asks this
//! only while it knows that it leads.

use std::collections::{BTreeSet, HashMap};

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::{CLIENT_EXPIRY_MS, QUEUE_LOCK_MS};
use ledgermq_common::{LogIndex, QueueId, features};
use parking_lot::Mutex;

use super::HasDelivery;
use super::commands::member::{JoinGroup, LeaveGroup, LockQueues, LockWish, Member};
use super::members::{JoinedMember, QueueLock};
use super::results::LockOutcome;
use crate::kernel::state::State;
use crate::names::{ClientHash, ConsumerGroupId, TopicId};

/// The last heartbeat of the membership or lock that `entry` made, or [`EXPIRING`].
#[derive(Debug, Clone, Copy)]
struct Heartbeat {
    entry: LogIndex,
    at: UnixMillis,
}

/// Its end is proposed, so the next heartbeat has to be an entry.
const EXPIRING: UnixMillis = UnixMillis(0);

#[derive(Debug, Default)]
pub(crate) struct Heartbeats {
    last: Mutex<LastHeartbeats>,
    /// Maintained by every replica, and through elections.
    contests: Mutex<HashMap<(ConsumerGroupId, TopicId, u32), Contest>>,
}

#[derive(Debug, Clone, Copy)]
struct Contest {
    /// When this replica first saw the mark of the lock.
    seen: Heartbeat,
    /// The members were told that the lock has expired.
    is_announced: bool,
}

impl Heartbeat {
    fn is_expired(self, locked_at: LogIndex, now: UnixMillis) -> bool {
        self.entry == locked_at && now.saturating_ms_since(self.at) >= QUEUE_LOCK_MS
    }
}

#[derive(Debug, Default)]
struct LastHeartbeats {
    members: HashMap<(ConsumerGroupId, ClientHash), Heartbeat>,
    locks: HashMap<(ConsumerGroupId, TopicId, u32), Heartbeat>,
}

/// Records a heartbeat; `false` if the end is proposed.
fn renew<K: std::hash::Hash + Eq>(
    heartbeats: &mut HashMap<K, Heartbeat>,
    key: K,
    entry: LogIndex,
    now: UnixMillis,
) -> bool {
    let heartbeat = heartbeats.entry(key).or_insert(Heartbeat { entry, at: now });
    if heartbeat.entry == entry && heartbeat.at == EXPIRING {
        return false;
    }
    *heartbeat = Heartbeat { entry, at: now };
    true
}

/// Whether there was no heartbeat for `silence_ms`; if so, it is marked as expiring.
fn expire<K: std::hash::Hash + Eq>(
    heartbeats: &mut HashMap<K, Heartbeat>,
    key: K,
    entry: LogIndex,
    now: UnixMillis,
    silence_ms: u64,
) -> bool {
    let heartbeat = heartbeats.entry(key).or_insert(Heartbeat { entry, at: now });
    if heartbeat.entry != entry {
        *heartbeat = Heartbeat { entry, at: now };
    }
    let is_silent = now.saturating_ms_since(heartbeat.at) >= silence_ms;
    if is_silent {
        heartbeat.at = EXPIRING;
    }
    is_silent
}

/// Queues that a client wants for itself, and what is known before anything is proposed.
#[derive(Debug, Clone, PartialEq)]
pub struct LockPlan {
    /// To be proposed.
    pub command: Option<LockQueues>,
    /// To be proposed as well: marks the locks of other clients that this one waits for.
    pub contest: Option<LockQueues>,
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

impl<S: HasDelivery> State<S> {
    /// This node leads from now on, and has applied what the leaders before it proposed.
    pub fn forget_heartbeats(&self) {
        *S::heartbeats(&self.local).last.lock() = LastHeartbeats::default();
    }

    /// The node's clock has stepped, so every period of silence begins again.
    pub fn restart_silences(&self, now: UnixMillis) {
        let heartbeats = &mut *S::heartbeats(&self.local).last.lock();
        let mut contests = S::heartbeats(&self.local).contests.lock();
        let all = heartbeats.members.values_mut().chain(heartbeats.locks.values_mut());
        let all = all.chain(contests.values_mut().map(|contest| &mut contest.seen));
        all.filter(|heartbeat| heartbeat.at != EXPIRING).for_each(|heartbeat| heartbeat.at = now);
    }

    /// A member of the group has sent a heartbeat. `None`: nothing changes.
    pub fn plan_join(
        &self,
        consumer_group: ConsumerGroupId,
        member: &Member,
        now: UnixMillis,
    ) -> Option<JoinGroup> {
        let client = ClientHash::of(&member.client_id);
        let known = self.member(consumer_group, client);
        if let Some(known) = known.filter(|known| known.member == *member)
            && renew(
                &mut S::heartbeats(&self.local).last.lock().members,
                (consumer_group, client),
                known.joined_at,
                now,
            )
        {
            return None;
        }
        Some(JoinGroup { consumer_group, member: member.clone() })
    }

    /// Members without a heartbeat for [`CLIENT_EXPIRY_MS`], at most `max`. Forgets those that are gone.
    pub fn silent_members(&self, now: UnixMillis, max: usize) -> Vec<LeaveGroup> {
        let joined: Vec<_> = {
            let applied = self.applied_state();
            let mut heartbeats = S::heartbeats(&self.local).last.lock();
            heartbeats.members.retain(|key, _| applied.delivery().members.joined.contains_key(key));
            heartbeats.locks.retain(|key, _| applied.delivery().members.locks.contains_key(key));
            // A lock that nobody renews ages from this leader's first look, not from another client's first request.
            for (key, lock) in &applied.delivery().members.locks {
                heartbeats.locks.entry(*key).or_insert(Heartbeat { entry: lock.locked_at, at: now });
            }
            applied.delivery().members.joined.iter().map(|(key, member)| (*key, member.joined_at)).collect()
        };
        let mut heartbeats = S::heartbeats(&self.local).last.lock();
        let silent = joined.into_iter().filter(|(key, joined_at)| {
            expire(&mut heartbeats.members, *key, *joined_at, now, CLIENT_EXPIRY_MS)
        });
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
        let mut contests = S::heartbeats(&self.local).contests.lock();
        contests.retain(|key, contest| {
            applied.delivery().members.contested.get(key) == Some(&contest.seen.entry)
        });
        for (key, &entry) in &applied.delivery().members.contested {
            contests
                .entry(*key)
                .or_insert(Contest { seen: Heartbeat { entry, at: now }, is_announced: false });
        }
    }

    /// The consumer groups in which a contested lock has expired since the last call. Their members should
    /// rebalance now; by themselves they ask only every 20 s.
    pub fn groups_with_expired_locks(&self, now: UnixMillis) -> BTreeSet<ConsumerGroupId> {
        let heartbeats = S::heartbeats(&self.local).last.lock();
        let mut contests = S::heartbeats(&self.local).contests.lock();
        let mut groups = BTreeSet::new();
        for (key, contest) in contests.iter_mut().filter(|(_, contest)| !contest.is_announced) {
            let is_expired = |heartbeat: &Heartbeat| heartbeat.is_expired(contest.seen.entry, now);
            if is_expired(&contest.seen) || heartbeats.locks.get(key).is_some_and(is_expired) {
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
        let mut heartbeats = S::heartbeats(&self.local).last.lock();
        let contests = S::heartbeats(&self.local).contests.lock();
        let plan = queues.iter().map(|&(topic, queue)| {
            let key = (consumer_group, topic, queue.get());
            let mut propose = |over| {
                wishes.push(LockWish { topic, queue, over });
                Planned::Proposed
            };
            let is_contested = applied.delivery().members.contested.contains_key(&key);
            let is_abandoned = |lock: &QueueLock| {
                contests.get(&key).is_some_and(|contest| contest.seen.is_expired(lock.locked_at, now))
            };
            let planned = match applied.delivery().members.locks.get(&key) {
                None => propose(LogIndex(0)),
                Some(lock) if lock.client == client => {
                    let is_renewed = renew(&mut heartbeats.locks, key, lock.locked_at, now);
                    if is_renewed && !is_contested { Planned::Renewed } else { propose(LogIndex(0)) }
                }
                Some(lock)
                    if is_abandoned(lock)
                        || expire(&mut heartbeats.locks, key, lock.locked_at, now, QUEUE_LOCK_MS) =>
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
        let command = LockQueues { consumer_group, client, queues: wishes };
        let contests = !waits_for.is_empty() && applied.kernel().feature_level() >= features::CONTESTED_LOCKS;
        let contest = LockQueues { consumer_group, client, queues: waits_for };
        LockPlan { command: is_needed.then_some(command), contest: contests.then_some(contest), queues }
    }

    pub fn member(&self, consumer_group: ConsumerGroupId, client: ClientHash) -> Option<JoinedMember> {
        self.applied_state()
            .delivery()
            .members
            .joined
            .get(&(consumer_group, client))
            .map(|member| (**member).clone())
    }

    pub fn is_member(&self, consumer_group: ConsumerGroupId, client: ClientHash) -> bool {
        self.applied_state().delivery().members.joined.contains_key(&(consumer_group, client))
    }

    /// Whether any member but this one has leases.
    pub fn others_receive(&self, consumer_group: ConsumerGroupId, client: ClientHash) -> bool {
        let applied = self.applied_state();
        applied
            .delivery()
            .members
            .of_group(consumer_group)
            .any(|(of, joined)| of != client && joined.member.receives())
    }

    /// All members of a group, of one moment: no client may get a part of the list.
    pub fn members(&self, consumer_group: ConsumerGroupId) -> Vec<JoinedMember> {
        let applied = self.applied_state();
        applied.delivery().members.of_group(consumer_group).map(|(_, member)| (**member).clone()).collect()
    }

    /// The groups a client is a member of, and as what.
    pub fn memberships(&self, client: ClientHash) -> Vec<(ConsumerGroupId, JoinedMember)> {
        let applied = self.applied_state();
        let groups = applied.delivery().members.groups_of(client);
        let joined =
            |group| Some((group, (**applied.delivery().members.joined.get(&(group, client))?).clone()));
        groups.filter_map(joined).collect()
    }

    /// The locked queues of a group.
    pub fn queue_locks(&self, consumer_group: ConsumerGroupId) -> Vec<(TopicId, QueueId, QueueLock)> {
        let applied = self.applied_state();
        let locks = applied.delivery().members.locks_of_group(consumer_group);
        locks.map(|((topic, queue), lock)| (topic, QueueId(queue), lock)).collect()
    }
}
