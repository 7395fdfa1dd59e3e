//! The group coordinator's state: members of consumer groups, and the queues they have locked.
//!
//! Members divide the queues among themselves: each sorts the same list of members and takes its share.
//! So the list has to be whole and the same for all, also right after an election, and a queue that is consumed
//! in order has one owner. Both are therefore replicated. That a member or an owner still lives is said every
//! few seconds and is the leader's memory ([`heartbeats`](crate::delivery::heartbeats)): **only changes are entries.**
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | [`JoinedMember`] | `m` 1, consumer group u32, client u64 | log index of its last join u64, [`Member`] |
//! | [`QueueLock`] | `m` 2, consumer group u32, topic u32, queue u32 | client u64, log index u64 |
//! | `ContestedLock` | `m` 7, as `QueueLock` | the log index of the lock that another client waits for |
//!
//! Invariants:
//! - A queue of a consumer group has one owner at most, and another client gets it only after the owner gave it
//!   back, said that it ended, or did not renew its lock in time.
//! - What the owner committed last is applied before its lock goes: an unlock carries the offset.
//! - A contested lock is renewed by an entry only, and that entry ends the contest.
//! - An entry that ends a membership or a lock names the entry that it is about. Whoever joined or locked anew
//!   meanwhile has a newer one and stays, whichever of the two entries came first.
//!
//! | Failure | Consequence |
//! |---|---|
//! | a client is silent for [`CLIENT_EXPIRY_MS`](ledgermq_common::limits::CLIENT_EXPIRY_MS) | the leader proposes that it left; its locks stay until they run out, as it may consume on by itself |
//! | an owner does not renew for [`QUEUE_LOCK_MS`](ledgermq_common::limits::QUEUE_LOCK_MS) | the next client that wants the queue gets it |
//! | the end of a connection is told after its client came back by another | the member's connection is the new one: nothing is proposed |
//! | the leader dies | the next one knows all members and locks, and counts everybody as heard of when it took over |
//! | one member too many, or a lock | answered as such; nothing changes |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ledgermq_common::limits::{GROUP_MEMBERS_MAX, MEMBERS_BYTES_MAX, QUEUE_LOCKS_MAX};
use ledgermq_common::{LogIndex, QueueId};

use super::Delivery;
use super::commands::member::{
    JoinGroup, LeaveGroup, LockQueues, LockWish, Member, UnlockQueues, UnlockedQueue,
};
use super::commands::offset::CommitOffset;
use super::results::{JoinOutcome, LockOutcome};
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::in_map;
use crate::encoding::record_keys::RecordKey;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::refusal::Refusal;
use crate::names::{ClientHash, ConsumerGroupId, TopicId};

/// A member as the state has it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JoinedMember {
    /// The log index of the last entry by which it joined.
    pub joined_at: LogIndex,
    pub member: Member,
}

/// The owner of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueLock {
    pub client: ClientHash,
    /// The log index of the last entry by which it was locked.
    pub locked_at: LogIndex,
}

#[derive(Debug, Default)]
pub(crate) struct Members {
    pub(crate) joined: BTreeMap<(ConsumerGroupId, ClientHash), Arc<JoinedMember>>,
    /// Derived from `joined`.
    groups_of: BTreeSet<(ClientHash, ConsumerGroupId)>,
    /// Derived from `joined`.
    counts: BTreeMap<ConsumerGroupId, usize>,
    /// Of all members. Derived from `joined`.
    bytes: usize,
    pub(crate) locks: BTreeMap<(ConsumerGroupId, TopicId, u32), QueueLock>,
    /// The locks that another client waits for, with their `locked_at`.
    pub(crate) contested: BTreeMap<(ConsumerGroupId, TopicId, u32), LogIndex>,
}

encoded_fields!(JoinedMember { joined_at, member });
encoded_fields!(QueueLock { client, locked_at });

in_map! { Member => Arc<JoinedMember>, Delivery.members.joined, |delivery, key, member| {
    delivery.members.put(key, member);
} }
in_map! { QueueLock => QueueLock, Delivery.members.locks }
in_map! { ContestedLock => LogIndex, Delivery.members.contested }

impl Members {
    pub(crate) fn of_group(
        &self,
        group: ConsumerGroupId,
    ) -> impl Iterator<Item = (ClientHash, &Arc<JoinedMember>)> {
        let all = (group, ClientHash(0))..=(group, ClientHash(u64::MAX));
        self.joined.range(all).map(|(key, member)| (key.1, member))
    }

    /// A group appears once for each such member.
    pub(crate) fn subscribed_to<'a>(&'a self, topic: &'a str) -> impl Iterator<Item = ConsumerGroupId> + 'a {
        let wants =
            move |joined: &JoinedMember| joined.member.subscriptions.iter().any(|of| of.topic == topic);
        self.joined.iter().filter(move |(_, joined)| wants(joined)).map(|(key, _)| key.0)
    }

    pub(crate) fn groups_of(&self, client: ClientHash) -> impl Iterator<Item = ConsumerGroupId> {
        let all = (client, ConsumerGroupId(0))..=(client, ConsumerGroupId(u32::MAX));
        self.groups_of.range(all).map(|(_, group)| *group)
    }

    pub(crate) fn locks_of_group(
        &self,
        group: ConsumerGroupId,
    ) -> impl Iterator<Item = ((TopicId, u32), QueueLock)> {
        let all = (group, TopicId(0), 0)..=(group, TopicId(u32::MAX), u32::MAX);
        self.locks.range(all).map(|(&(_, topic, queue), lock)| ((topic, queue), *lock))
    }

    fn put(&mut self, key: (ConsumerGroupId, ClientHash), member: Arc<JoinedMember>) {
        self.bytes += member.member.bytes();
        self.groups_of.insert((key.1, key.0));
        match self.joined.insert(key, member) {
            Some(before) => self.bytes -= before.member.bytes(),
            None => *self.counts.entry(key.0).or_default() += 1,
        }
    }

    fn remove(&mut self, key: (ConsumerGroupId, ClientHash)) {
        if let Some(member) = self.joined.remove(&key) {
            self.bytes -= member.member.bytes();
            self.groups_of.remove(&(key.1, key.0));
            if let Some(count) = self.counts.get_mut(&key.0).filter(|count| **count > 1) {
                *count -= 1;
            } else {
                self.counts.remove(&key.0);
            }
        }
    }

    /// Whether there is room for a member in place of the one before.
    fn has_room(&self, group: ConsumerGroupId, member: &Member, before: Option<&Member>) -> bool {
        let bytes = self.bytes - before.map_or(0, Member::bytes) + member.bytes();
        let count = self.counts.get(&group).copied().unwrap_or(0);
        bytes <= MEMBERS_BYTES_MAX && (before.is_some() || count < GROUP_MEMBERS_MAX)
    }
}

impl Delivery {
    pub(crate) fn join_group(
        &mut self,
        kernel: &mut Kernel,
        command: JoinGroup,
        effects: &mut Effects,
    ) -> Result<JoinOutcome, Refusal> {
        let JoinGroup { consumer_group, member } = command;
        if !kernel.consumer_groups.contains_key(&consumer_group) {
            return Err(Refusal::ConsumerGroupUnknown);
        }
        if member.check().is_err() {
            return Err(Refusal::Malformed);
        }
        let key = (consumer_group, ClientHash::of(&member.client_id));
        let before = self.members.joined.get(&key).map(|joined| &joined.member);
        if !self.members.has_room(consumer_group, &member, before) {
            return Ok(JoinOutcome::TooMany);
        }
        let outcome = match before {
            None => JoinOutcome::Came,
            Some(before) if before.divides_like(&member) => JoinOutcome::Same,
            Some(_) => JoinOutcome::Changed,
        };
        if outcome != JoinOutcome::Same {
            effects.members.insert(consumer_group);
        }
        self.members.put(key, Arc::new(JoinedMember { joined_at: kernel.applying_index, member }));
        kernel.dirty.insert(RecordKey::Member(key));
        self.note_pullers(kernel, consumer_group);
        if self.group_options.get(&consumer_group).is_some_and(|options| options.is_deleted) {
            self.drop_group_options(kernel, consumer_group);
        }
        Ok(outcome)
    }

    pub(crate) fn leave_group(
        &mut self,
        kernel: &mut Kernel,
        command: LeaveGroup,
        effects: &mut Effects,
    ) -> bool {
        let LeaveGroup { consumer_group, client, joined_at, ended } = command;
        let key = (consumer_group, client);
        if self.members.joined.get(&key).is_none_or(|joined| joined.joined_at != joined_at) {
            return false;
        }
        self.members.remove(key);
        kernel.dirty.insert(RecordKey::Member(key));
        self.note_pullers(kernel, consumer_group);
        if ended {
            self.drop_locks(kernel, |group, _, lock| group == consumer_group && lock.client == client);
        }
        effects.members.insert(consumer_group);
        true
    }

    pub(crate) fn lock_queues(
        &mut self,
        kernel: &mut Kernel,
        command: &LockQueues,
    ) -> Result<Vec<LockOutcome>, Refusal> {
        let LockQueues { consumer_group, client, .. } = *command;
        if !kernel.consumer_groups.contains_key(&consumer_group) {
            return Err(Refusal::ConsumerGroupUnknown);
        }
        let outcomes =
            command.queues.iter().map(|wish| self.lock_queue(kernel, consumer_group, client, *wish));
        Ok(outcomes.collect())
    }

    fn lock_queue(
        &mut self,
        kernel: &mut Kernel,
        group: ConsumerGroupId,
        client: ClientHash,
        wish: LockWish,
    ) -> LockOutcome {
        let LockWish { topic, queue, over } = wish;
        let queues = kernel.topics.get(&topic).map_or(0, |topic| topic.queues.len());
        if queue.get() as usize >= queues {
            return LockOutcome::QueueUnknown;
        }
        let key = (group, topic, queue.get());
        match self.members.locks.get(&key) {
            Some(lock) if lock.client != client && lock.locked_at != over => return LockOutcome::OfAnother,
            None if self.members.locks.len() >= QUEUE_LOCKS_MAX => return LockOutcome::TooMany,
            _ => {}
        }
        self.members.locks.insert(key, QueueLock { client, locked_at: kernel.applying_index });
        kernel.dirty.insert(RecordKey::QueueLock(key));
        self.end_contest(kernel, key);
        LockOutcome::Locked
    }

    /// A lock that changed since the leader planned this is not contested.
    pub(crate) fn contest_locks(&mut self, kernel: &mut Kernel, command: &LockQueues) {
        for wish in &command.queues {
            let key = (command.consumer_group, wish.topic, wish.queue.get());
            if self.members.locks.get(&key).is_some_and(|lock| lock.locked_at == wish.over) {
                self.members.contested.insert(key, wish.over);
                kernel.dirty.insert(RecordKey::ContestedLock(key));
            }
        }
    }

    fn end_contest(&mut self, kernel: &mut Kernel, key: (ConsumerGroupId, TopicId, u32)) {
        if self.members.contested.remove(&key).is_some() {
            kernel.dirty.insert(RecordKey::ContestedLock(key));
        }
    }

    pub(crate) fn unlock_queues(
        &mut self,
        kernel: &mut Kernel,
        command: &UnlockQueues,
        effects: &mut Effects,
    ) -> u32 {
        let UnlockQueues { consumer_group, client, .. } = *command;
        let mut unlocked = 0;
        for &UnlockedQueue { topic, queue, committed } in &command.queues {
            if let Some((offset, known)) = committed {
                // Whatever becomes of it: the client has no use for an answer.
                let _ =
                    self.commit_offset(kernel, CommitOffset { consumer_group, topic, queue, offset, known });
            }
            unlocked += u32::from(self.unlock_queue(kernel, consumer_group, client, topic, queue));
        }
        if unlocked > 0 {
            effects.members.insert(consumer_group);
        }
        unlocked
    }

    fn unlock_queue(
        &mut self,
        kernel: &mut Kernel,
        group: ConsumerGroupId,
        client: ClientHash,
        topic: TopicId,
        queue: QueueId,
    ) -> bool {
        let key = (group, topic, queue.get());
        if self.members.locks.get(&key).is_none_or(|lock| lock.client != client) {
            return false;
        }
        self.members.locks.remove(&key);
        kernel.dirty.insert(RecordKey::QueueLock(key));
        self.end_contest(kernel, key);
        true
    }

    pub(super) fn drop_members(&mut self, kernel: &mut Kernel, group: ConsumerGroupId) {
        let clients: Vec<_> = self.members.of_group(group).map(|(client, _)| client).collect();
        for client in clients {
            self.members.remove((group, client));
            kernel.dirty.insert(RecordKey::Member((group, client)));
        }
        self.drop_locks(kernel, |of, _, _| of == group);
    }

    pub(super) fn drop_locks(
        &mut self,
        kernel: &mut Kernel,
        is_gone: impl Fn(ConsumerGroupId, TopicId, QueueLock) -> bool,
    ) {
        let (dirty, contested) = (&mut kernel.dirty, &mut self.members.contested);
        self.members.locks.retain(|&key, lock| {
            let is_gone = is_gone(key.0, key.1, *lock);
            if is_gone {
                dirty.insert(RecordKey::QueueLock(key));
                dirty.extend(contested.remove(&key).map(|_| RecordKey::ContestedLock(key)));
            }
            !is_gone
        });
    }

    pub(crate) fn groups_subscribed_to<'a>(
        &'a self,
        topic: &'a str,
    ) -> impl Iterator<Item = ConsumerGroupId> + 'a {
        self.members.subscribed_to(topic)
    }
}
