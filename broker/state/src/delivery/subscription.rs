//! The [progress](super::progress) of a consumer group in all queues of a topic, and the indexes of its leases.
//!
//! Every lease is added and removed here, so the indexes always agree with the leases. They are derived: no record,
//! snapshot or digest has them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{QueueId, QueueOffset};

use super::lease_index::{Block, LeaseIndex};
use super::progress::{Lease, Progress};
use crate::names::{AttemptHash, ClientHash, OrderKey};

/// A consumer group in a topic.
#[derive(Debug, Default)]
pub(crate) struct Subscription {
    pub(crate) queues: BTreeMap<u32, Arc<Progress>>,
    pub(crate) ends: LeaseIndex<UnixMillis>,
    /// Only leases whose receive had an attempt id.
    pub(crate) receives: LeaseIndex<AttemptHash>,
    pub(crate) attempts: LeaseIndex<u32>,
    pub(crate) clients: LeaseIndex<ClientHash>,
    /// The leased offsets by queue and order key.
    pub(crate) orders: BTreeMap<(u32, OrderKey), BTreeSet<u64>>,
}

impl Subscription {
    pub(super) fn progress_mut(&mut self, queue: u32, min: u64) -> &mut Progress {
        let progress = self.queues.entry(queue).or_insert_with(|| Arc::new(Progress::starting_at(min)));
        Arc::make_mut(progress)
    }

    /// Adds the progress of a queue with its leases.
    pub(super) fn take_queue(&mut self, queue: u32, progress: Arc<Progress>) {
        for (&offset, &lease) in &progress.leases {
            self.index(queue, &[(offset, lease)]);
        }
        self.queues.insert(queue, progress);
    }

    /// The offsets must be seen, and have no lease.
    pub(super) fn add_leases(&mut self, queue: u32, leases: &[(u64, Lease)]) {
        let progress = self.progress_mut(queue, 0);
        for &(offset, lease) in leases {
            progress.put_lease(offset, lease);
        }
        self.index(queue, leases);
    }

    pub(super) fn move_lease(&mut self, queue: QueueId, offset: QueueOffset, lease: Lease, moved: Lease) {
        self.end_lease(queue, offset, lease);
        self.add_leases(queue.get(), &[(offset.get(), moved)]);
    }

    pub(super) fn end_lease(&mut self, queue: QueueId, offset: QueueOffset, lease: Lease) {
        self.end_leases(queue.get(), |progress| {
            assert_eq!(progress.take_lease(offset.get()), Some(lease), "only an existing lease ends");
            [(offset.get(), lease)]
        });
    }

    /// Ends the leases that `take` takes from the progress, and returns them.
    pub(super) fn end_leases<T: AsRef<[(u64, Lease)]>>(
        &mut self,
        queue: u32,
        take: impl FnOnce(&mut Progress) -> T,
    ) -> T {
        let ended = take(self.progress_mut(queue, 0));
        for (block, lease) in blocks(queue, ended.as_ref()) {
            assert!(self.ends.remove(lease.until, block), "every lease is in the index of ends");
            self.receives.remove(lease.received_by, block);
            self.attempts.remove(lease.attempt, block);
            self.clients.remove(lease.client, block);
        }
        for (offset, lease) in ended.as_ref() {
            if let Some(held) = self.orders.get_mut(&(queue, lease.order)) {
                held.remove(offset);
                if held.is_empty() {
                    self.orders.remove(&(queue, lease.order));
                }
            }
        }
        ended
    }

    fn index(&mut self, queue: u32, leases: &[(u64, Lease)]) {
        for (block, lease) in blocks(queue, leases) {
            self.ends.insert(lease.until, block);
            if lease.received_by != AttemptHash(0) {
                self.receives.insert(lease.received_by, block);
            }
            self.attempts.insert(lease.attempt, block);
            self.clients.insert(lease.client, block);
        }
        for (offset, lease) in leases.iter().filter(|(_, lease)| lease.order != OrderKey(0)) {
            self.orders.entry((queue, lease.order)).or_default().insert(*offset);
        }
    }
}

/// Joins neighbours that have the same entry in every [`LeaseIndex`], and names one lease of each block.
fn blocks(queue: u32, leases: &[(u64, Lease)]) -> impl Iterator<Item = (Block, &Lease)> {
    let keys = |lease: &Lease| (lease.until, lease.received_by, lease.attempt, lease.client);
    let alike = leases.chunk_by(move |a, b| Block::is_shared(a.0, b.0) && keys(&a.1) == keys(&b.1));
    alike.filter_map(move |alike| {
        let ((first, lease), rest) = alike.split_first()?;
        Some((rest.iter().fold(Block::of(queue, *first), |block, (offset, _)| block.with(*offset)), lease))
    })
}

#[cfg(test)]
impl super::Delivery {
    /// Of the indexes of ends, attempts and clients.
    pub(crate) fn index_entries(&self, group: crate::ConsumerGroupId, topic: crate::TopicId) -> [usize; 3] {
        let of = &self.subscriptions[&(group, topic)];
        [of.ends.entries(), of.attempts.entries(), of.clients.entries()]
    }
}
