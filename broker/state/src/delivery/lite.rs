//! Who reads the [lite topics](crate::kernel::lite) of a parent topic, and what their commands do.
//!
//! | Part | Key | Derived |
//! |---|---|---|
//! | [`LiteClient`]: what a client of a consumer group reads, and what was taken from it | consumer group, client | `readers`: parent, queue → consumer group, client |
//! | [`GroupAttributes`] | consumer group | |
//!
//! | Invariant | Enforced by |
//! |---|---|
//! | a group that is exclusive has one reader of a lite topic | [`Delivery::sync_lite`] takes the others' away |
//! | what was taken away does not come back by a repeated full list | it stays marked until the client leaves it out or adds it anew |
//! | nothing is delivered to a client that does not read the lite topic any more | apply of a lease asks [`LiteReaders::reads`] |
//! | a lite topic goes only when nobody reads it and no message waits | [`Delivery::expire_lite`] judges again, by log time |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::{LITE_SUBSCRIPTIONS_MAX, LITE_TOPICS_MAX};
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset, features};

use super::Delivery;
use super::commands::lite::{
    AppendLite, ExpireLite, GroupAttributes, LiteAction, LiteStart, SetGroupAttributes, SyncLite,
};
use super::ends::QueueOfGroup;
use super::progress::Progress;
use super::results::LiteSynced;
use super::subscription::Subscription;
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::in_map;
use crate::encoding::record_keys::RecordKey;
use crate::index::consume_queue::QueueKey;
use crate::index::consume_queue::span::IndexEntry;
use crate::kernel::Kernel;
use crate::kernel::append::StoredAt;
use crate::kernel::consumer_groups::ConsumerGroupResult;
use crate::kernel::effects::Effects;
use crate::kernel::lite::{LITE_QUEUE_END, LITE_QUEUE_MIN, LiteTopics};
use crate::kernel::refusal::Refusal;
use crate::kernel::window::{WindowEntry, WindowKey};
use crate::names::{ClientHash, ConsumerGroupId, TopicId};
use crate::storage::Storage;

/// A client of a consumer group that reads lite topics.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct LiteClient {
    pub(crate) client_id: String,
    pub(crate) topic: TopicId,
    pub(crate) version: u64,
    /// Queues of the lite topics it reads.
    pub(crate) reads: BTreeSet<u32>,
    /// Queues that another client took over, until this one leaves them out.
    pub(crate) lost: BTreeSet<u32>,
}

#[derive(Debug, Default)]
pub(crate) struct LiteReaders {
    pub(crate) clients: BTreeMap<(ConsumerGroupId, ClientHash), LiteClient>,
    pub(crate) readers: BTreeSet<(TopicId, u32, ConsumerGroupId, ClientHash)>,
    pub(crate) attributes: BTreeMap<ConsumerGroupId, GroupAttributes>,
}
encoded_fields!(LiteClient { client_id, topic, version, reads, lost });
in_map! { LiteClient => LiteClient, Delivery.lite.clients, |delivery, key, client| {
    delivery.lite.readers.extend(client.reads.iter().map(|&queue| (client.topic, queue, key.0, key.1)));
    delivery.lite.clients.insert(key, client);
} }
in_map! { GroupAttributes => GroupAttributes, Delivery.lite.attributes }

impl Delivery {
    pub(crate) fn append_lite(
        &mut self,
        kernel: &mut Kernel,
        command: &AppendLite,
        payload_at: PhysicalOffset,
        effects: &mut Effects,
    ) -> Result<Vec<StoredAt>, Refusal> {
        kernel.lite_parent(command.topic)?;
        let stored_at = kernel.scalars.now;
        let mut stored = Vec::with_capacity(command.messages.len());
        for message in &command.messages {
            let key = WindowKey::new(kernel.feature_level(), command.topic, message);
            if let Some(first) = kernel.window.find(key) {
                stored.push(StoredAt {
                    queue: QueueId(first.queue),
                    offset: QueueOffset(first.offset),
                    stored_at: first.stored_at,
                    repeated: true,
                });
                continue;
            }
            let queue = kernel.lite_or_create(command.topic, &command.lite_topic)?;
            let lite = kernel.lite.topics.get_mut(&(command.topic, queue)).ok_or(Refusal::QueueUnknown)?;
            let offset = lite.range.max;
            lite.range.max += 1;
            lite.used_at = stored_at;
            let physical = payload_at
                .checked_add(u64::from(message.record_at))
                .expect("an entry lies inside the CommitLog's range of offsets");
            let record_bytes =
                u32::try_from(message.record.len()).expect("a command is bounded far below 4 GiB");
            kernel.index.push(
                QueueKey::new(command.topic, QueueId(queue)),
                offset,
                IndexEntry::single(physical, record_bytes, message.tag_code, stored_at),
            );
            kernel.window.insert(WindowEntry { key: key.get(), queue, offset, stored_at });
            kernel.keys.add(command.topic, &message.id, message.properties(), physical, record_bytes);
            kernel.dirty.insert(RecordKey::LiteTopic((command.topic, queue)));
            let readers = self.lite.readers(command.topic, queue);
            effects.lite.extend(readers.map(|(group, client)| (group, command.topic, client)));
            self.offer_to_parent_readers(kernel, (command.topic, queue, offset), effects);
            stored.push(StoredAt {
                queue: QueueId(queue),
                offset: QueueOffset(offset),
                stored_at,
                repeated: false,
            });
        }
        Ok(stored)
    }

    pub(crate) fn set_group_attributes(
        &mut self,
        kernel: &mut Kernel,
        command: SetGroupAttributes,
    ) -> Result<ConsumerGroupResult, Refusal> {
        let id = command.consumer_group;
        if !kernel.consumer_groups.contains_key(&id) {
            return Err(Refusal::ConsumerGroupUnknown);
        }
        self.lite.attributes.insert(id, command.attributes);
        kernel.dirty.insert(RecordKey::GroupAttributes(id));
        Ok(ConsumerGroupResult { id, created: false })
    }

    /// With `moves`, the starts also apply to lite topics that the consumer group has read before.
    pub(crate) fn sync_lite(
        &mut self,
        kernel: &mut Kernel,
        storage: &Storage,
        command: &SyncLite,
        moves: bool,
        effects: &mut Effects,
    ) -> Result<LiteSynced, Refusal> {
        let SyncLite { consumer_group: group, topic, version, action, .. } = *command;
        if !kernel.consumer_groups.contains_key(&group) {
            return Err(Refusal::ConsumerGroupUnknown);
        }
        let parent_name = kernel.lite_parent(topic)?.name.clone();
        let mut attributes = self.lite.attributes(group);
        let binds = attributes.bind_topic.is_empty();
        if !binds && attributes.bind_topic != parent_name {
            return Err(Refusal::LiteBinding);
        }
        let client = ClientHash::of(&command.client_id);
        let known = self.lite.clients.get(&(group, client));
        // A group that was bound anew: what its clients read before is of another parent.
        if known.is_some_and(|known| known.topic != topic) {
            self.drop_lite_client(kernel, group, client);
        }
        let before = self.lite.clients.get(&(group, client)).cloned().unwrap_or_else(|| LiteClient {
            client_id: command.client_id.clone(),
            topic,
            ..LiteClient::default()
        });
        let is_full_list = matches!(action, LiteAction::Replace | LiteAction::RemoveAll);
        if is_full_list && version != 0 && version < before.version {
            // Overtaken by a newer one.
            return Ok(LiteSynced::default());
        }
        let mut after = before.clone();
        after.version = after.version.max(version);
        let mut synced = LiteSynced::default();
        match action {
            LiteAction::Add | LiteAction::Replace => {
                let names: BTreeMap<&str, LiteStart> =
                    command.lite_topics.iter().map(|(name, start)| (name.as_str(), *start)).collect();
                self.check_lite_quota(kernel, &before, &names, action, attributes.client_quota, topic)?;
                let mut named = BTreeMap::new();
                for (name, start) in names {
                    named.insert(kernel.lite_or_create(topic, name)?, start);
                }
                if action == LiteAction::Replace {
                    after.lost.retain(|queue| named.contains_key(queue));
                    let lost = &after.lost;
                    after.reads = named.keys().copied().filter(|queue| !lost.contains(queue)).collect();
                } else {
                    after.lost.retain(|queue| !named.contains_key(queue));
                    after.reads.extend(named.keys().copied());
                }
                // Before a takeover resets the position from which a start may count.
                let is_moved = |(queue, _): &(&u32, &LiteStart)| moves && after.reads.contains(queue);
                let target =
                    |(&queue, &start)| Some((queue, self.target_of(kernel, (group, topic, queue), start)?));
                let targets = Vec::from_iter(named.iter().filter(is_moved).filter_map(target));
                for &queue in after.reads.difference(&before.reads) {
                    let evicted = attributes.exclusive
                        && self.take_over(
                            kernel,
                            (group, topic, queue),
                            client,
                            &mut synced.evicted,
                            effects,
                        );
                    let start = named.get(&queue).copied().unwrap_or(LiteStart::Max);
                    if evicted && attributes.reset_when_taken_over {
                        self.reset_lite(kernel, storage, (group, topic, queue), effects);
                    }
                    self.begin_lite(kernel, group, topic, queue, start);
                    synced.added += 1;
                }
                for (queue, target) in targets {
                    self.move_lite(kernel, storage, (group, topic, queue), target, effects);
                }
            }
            LiteAction::Remove => {
                for (name, _) in &command.lite_topics {
                    let Some(queue) = kernel.lite.find(topic, name) else { continue };
                    after.reads.remove(&queue);
                    after.lost.remove(&queue);
                }
            }
            LiteAction::RemoveAll => {
                after.reads.clear();
                after.lost.clear();
            }
        }
        if binds {
            attributes.bind_topic = parent_name;
            self.lite.attributes.insert(group, attributes.clone());
            kernel.dirty.insert(RecordKey::GroupAttributes(group));
        }
        let removed: Vec<u32> = before.reads.difference(&after.reads).copied().collect();
        let added: Vec<u32> = after.reads.difference(&before.reads).copied().collect();
        synced.removed = u32::try_from(removed.len()).unwrap_or(u32::MAX);
        for &queue in &removed {
            self.lite.readers.remove(&(topic, queue, group, client));
            // As in RocketMQ, a client that ends or sends a shorter list has not unsubscribed.
            if attributes.reset_on_unsubscribe
                && (action == LiteAction::Remove || kernel.feature_level() < features::LITE_POSITIONS)
                && self.lite.readers_of_group(topic, queue, group).next().is_none()
            {
                self.reset_lite(kernel, storage, (group, topic, queue), effects);
            }
        }
        self.lite.readers.extend(added.iter().map(|&queue| (topic, queue, group, client)));
        for &queue in removed.iter().chain(&added) {
            kernel.lite_used(topic, queue);
        }
        // There may be messages for it already.
        effects.lite.insert((group, topic, client));
        kernel.dirty.insert(RecordKey::LiteClient((group, client)));
        if after.reads.is_empty() && after.lost.is_empty() {
            self.lite.clients.remove(&(group, client));
        } else {
            if !after.lost.is_empty() {
                // A full list that still names what was taken away: it is told again.
                effects.lite_taken = true;
            }
            self.lite.clients.insert((group, client), after);
        }
        Ok(synced)
    }

    fn check_lite_quota(
        &self,
        kernel: &Kernel,
        before: &LiteClient,
        names: &BTreeMap<&str, LiteStart>,
        action: LiteAction,
        client_quota: u32,
        topic: TopicId,
    ) -> Result<(), Refusal> {
        let known: Vec<Option<u32>> = names.keys().map(|name| kernel.lite.find(topic, name)).collect();
        let is_read = |queue: &&Option<u32>| queue.is_some_and(|queue| before.reads.contains(&queue));
        let new = names.len() - known.iter().filter(is_read).count();
        let total = if action == LiteAction::Replace { names.len() } else { before.reads.len() + new };
        if new > 0 && total > client_quota as usize {
            return Err(Refusal::LiteClientQuota);
        }
        if new > 0 && self.lite.readers.len() + new > LITE_SUBSCRIPTIONS_MAX {
            return Err(Refusal::LiteSubscriptions);
        }
        let to_create = known.iter().filter(|queue| queue.is_none()).count();
        if to_create > 0 && kernel.lite.topics.len() + to_create > LITE_TOPICS_MAX {
            return Err(Refusal::LiteTopics);
        }
        Ok(())
    }

    /// Takes a lite topic from the group's other readers; whether there was one.
    fn take_over(
        &mut self,
        kernel: &mut Kernel,
        (group, topic, queue): QueueOfGroup,
        by: ClientHash,
        evicted: &mut u32,
        effects: &mut Effects,
    ) -> bool {
        let others: Vec<ClientHash> = self
            .lite
            .readers_of_group(topic, queue, group)
            .map(|(_, _, client)| client)
            .filter(|client| *client != by)
            .collect();
        for &other in &others {
            self.lite.readers.remove(&(topic, queue, group, other));
            if let Some(client) = self.lite.clients.get_mut(&(group, other)) {
                client.reads.remove(&queue);
                client.lost.insert(queue);
            }
            kernel.dirty.insert(RecordKey::LiteClient((group, other)));
            effects.lite_taken = true;
            *evicted += 1;
        }
        !others.is_empty()
    }

    /// Where the group begins in a lite topic that is new to it.
    fn begin_lite(
        &mut self,
        kernel: &mut Kernel,
        group: ConsumerGroupId,
        topic: TopicId,
        queue: u32,
        start: LiteStart,
    ) {
        let Some(range) = kernel.lite.range(topic, queue) else { return };
        let subscription = self.subscriptions.entry((group, topic)).or_default();
        subscription
            .queues
            .entry(queue)
            .or_insert_with(|| Arc::new(Progress::starting_at(start.in_queue(range.min, range.max))));
        kernel.dirty.insert(RecordKey::Progress((group, topic, queue)));
    }

    /// Where a start moves a group that has read the lite topic before.
    fn target_of(&self, kernel: &Kernel, key: QueueOfGroup, start: LiteStart) -> Option<u64> {
        let (progress, range) = self.progress_of(key).zip(kernel.lite.range(key.1, key.2))?;
        let position = progress.first_open_from(range.min);
        Some(match start {
            LiteStart::Tail(messages) => position.saturating_sub(messages),
            start => start.in_queue(range.min, range.max),
        })
    }

    /// Returns the group to the oldest message. Below feature level 5, its next subscription says where it starts.
    fn reset_lite(
        &mut self,
        kernel: &mut Kernel,
        storage: &Storage,
        key: QueueOfGroup,
        effects: &mut Effects,
    ) {
        if kernel.feature_level() >= features::LITE_POSITIONS {
            self.move_lite(kernel, storage, key, 0, effects);
        } else {
            self.drop_lite_progress(kernel, key.0, key.1, key.2);
        }
    }

    /// Ends the leases of the group in the lite topic, and continues at `next`, or as near to it as there are messages.
    pub(super) fn move_lite(
        &mut self,
        kernel: &mut Kernel,
        storage: &Storage,
        key @ (group, topic, queue): QueueOfGroup,
        next: u64,
        effects: &mut Effects,
    ) {
        let Some(range) = kernel.lite.range(topic, queue) else { return };
        let next = next.clamp(range.min, range.max);
        self.forget_skips(kernel, key, next..u64::MAX);
        self.reopen_letters(kernel, storage, group, topic, queue..queue + 1);
        self.subscriptions.entry((group, topic)).or_default().reset_queue(queue, next);
        kernel.dirty.insert(RecordKey::Progress(key));
        self.released(kernel, key, effects);
    }

    fn drop_lite_progress(
        &mut self,
        kernel: &mut Kernel,
        group: ConsumerGroupId,
        topic: TopicId,
        queue: u32,
    ) {
        let Some(subscription) = self.subscriptions.get_mut(&(group, topic)) else { return };
        let Some(progress) = subscription.queues.get(&queue).cloned() else { return };
        for (&offset, &lease) in &progress.leases {
            subscription.end_lease(QueueId(queue), QueueOffset(offset), lease);
        }
        subscription.queues.remove(&queue);
        kernel.dirty.insert(RecordKey::Progress((group, topic, queue)));
        self.update_backlog(kernel, (group, topic, queue));
    }

    pub(crate) fn expire_lite(
        &mut self,
        kernel: &mut Kernel,
        storage: &mut Storage,
        command: &ExpireLite,
    ) -> u32 {
        let topic = command.topic;
        let mut expired = 0;
        for &queue in &command.queues {
            if !self.is_expired(kernel, topic, queue, kernel.scalars.now) {
                continue;
            }
            let Some(lite) = kernel.lite.topics.remove(&(topic, queue)) else { continue };
            kernel.lite.names.remove(&(topic, lite.name));
            storage.drop_seal(kernel, (topic, queue));
            self.drop_deletions(kernel, topic, queue);
            kernel.dirty.insert(RecordKey::LiteTopic((topic, queue)));
            let groups: Vec<ConsumerGroupId> = kernel.consumer_groups.keys().copied().collect();
            for group in groups {
                self.drop_lite_progress(kernel, group, topic, queue);
            }
            expired += 1;
        }
        expired
    }

    /// Nobody reads it, it was not used for the parent's idle time, and no message in it waits for
    /// anybody: it has none, or every consumer group that ever read it has consumed all. Messages
    /// that no group has read yet keep it.
    pub(super) fn is_expired(&self, kernel: &Kernel, topic: TopicId, queue: u32, now: UnixMillis) -> bool {
        let idle_ms = kernel.lite.parents.get(&topic).map_or(0, |parent| parent.expire_after_ms);
        let Some(lite) = kernel.lite.topics.get(&(topic, queue)) else { return false };
        if idle_ms == 0 || now.saturating_ms_since(lite.used_at) < idle_ms {
            return false;
        }
        if self.lite.readers(topic, queue).next().is_some() {
            return false;
        }
        let groups = kernel.consumer_groups.keys();
        let progresses = groups.filter_map(|&group| self.subscriptions.get(&(group, topic)));
        let mut progresses = progresses.filter_map(|subscription| subscription.queues.get(&queue)).peekable();
        if progresses.peek().is_none() {
            return lite.range.min == lite.range.max;
        }
        progresses
            .all(|progress| progress.leases.is_empty() && progress.unseen(lite.range.max).next().is_none())
    }

    /// The client has ended: it reads nothing any more.
    pub(super) fn drop_lite_client(
        &mut self,
        kernel: &mut Kernel,
        group: ConsumerGroupId,
        client: ClientHash,
    ) {
        let Some(gone) = self.lite.clients.remove(&(group, client)) else { return };
        kernel.dirty.insert(RecordKey::LiteClient((group, client)));
        for queue in gone.reads {
            self.lite.readers.remove(&(gone.topic, queue, group, client));
            kernel.lite_used(gone.topic, queue);
        }
    }

    /// The parent is deleted.
    pub(super) fn drop_lite_clients_of(&mut self, kernel: &mut Kernel, topic: TopicId) {
        let clients = self.lite.clients.iter().filter(|(_, client)| client.topic == topic);
        let clients: Vec<_> = clients.map(|(key, _)| *key).collect();
        for (group, client) in clients {
            self.drop_lite_client(kernel, group, client);
        }
    }

    /// The consumer group is deleted.
    pub(super) fn drop_lite_group(&mut self, kernel: &mut Kernel, group: ConsumerGroupId) {
        let of_group = (group, ClientHash(0))..=(group, ClientHash(u64::MAX));
        let clients: Vec<_> = self.lite.clients.range(of_group).map(|(key, _)| key.1).collect();
        for client in clients {
            self.drop_lite_client(kernel, group, client);
        }
        self.lite.attributes.remove(&group);
        kernel.dirty.insert(RecordKey::GroupAttributes(group));
    }
}

impl Subscription {
    /// Messages of lite topics that nobody was given yet.
    pub(crate) fn unseen_lite(&self, topic: TopicId, lite: &LiteTopics) -> u64 {
        let queues = self.queues.range(LITE_QUEUE_MIN..LITE_QUEUE_END);
        queues
            .filter_map(|(&queue, progress)| Some((progress, lite.range(topic, queue)?)))
            .map(|(progress, range)| progress.unseen(range.max).map(|(from, to)| to - from).sum::<u64>())
            .sum()
    }
}

impl LiteReaders {
    pub(crate) fn reads(
        &self,
        group: ConsumerGroupId,
        topic: TopicId,
        queue: u32,
        client: ClientHash,
    ) -> bool {
        self.readers.contains(&(topic, queue, group, client))
    }

    pub(crate) fn readers(
        &self,
        topic: TopicId,
        queue: u32,
    ) -> impl Iterator<Item = (ConsumerGroupId, ClientHash)> {
        let first = (topic, queue, ConsumerGroupId(0), ClientHash(0));
        let last = (topic, queue, ConsumerGroupId(u32::MAX), ClientHash(u64::MAX));
        self.readers.range(first..=last).map(|reader| (reader.2, reader.3))
    }

    /// As [`Effects`] has it.
    pub(crate) fn readers_of_group(
        &self,
        topic: TopicId,
        queue: u32,
        group: ConsumerGroupId,
    ) -> impl Iterator<Item = (ConsumerGroupId, TopicId, ClientHash)> {
        let (first, last) = (ClientHash(0), ClientHash(u64::MAX));
        let of_group = self.readers.range((topic, queue, group, first)..=(topic, queue, group, last));
        of_group.map(move |reader| (group, topic, reader.3))
    }

    pub(crate) fn attributes(&self, group: ConsumerGroupId) -> GroupAttributes {
        self.attributes.get(&group).cloned().unwrap_or_default()
    }
}
