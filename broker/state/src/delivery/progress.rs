//! How far a consumer group is in one queue, and the leases it holds there.
//!
//! Every offset of the queue is in exactly one state:
//!
//! | State | Where |
//! |---|---|
//! | not seen | at or above `next`, or in a hole |
//! | leased, or its lease ended and it waits for redelivery | in `leases` |
//! | consumed (acknowledged, or it did not match the filter) | none of the above |
//!
//! A hole comes about when two receives are planned one after the other and their entries reach the
//! log the other way round, or the first one not at all: what lies between is not seen yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{BufMut as _, BytesMut};
use ledgermq_common::clock::UnixMillis;

use super::Delivery;
use super::results::DeliveryOutcome;
use super::watchers::Watchers;
use crate::defects::{self, Defect};
use crate::encoding::encoded::Encoded;
use crate::encoding::record::Record;
use crate::encoding::record_keys::{RecordKey, kinds};
use crate::encoding::wire::{FieldReader, MalformedField};
use crate::kernel::Kernel;
use crate::names::{AttemptHash, ClientHash, ConsumerGroupId, DeliveryEpoch, OrderKey, TopicId};

/// One delivery of one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    /// The message is invisible to others before this log time.
    pub until: UnixMillis,
    pub(crate) popped_at: UnixMillis,
    pub epoch: DeliveryEpoch,
    pub(crate) client: ClientHash,
    /// The receive that made this delivery, so that its repetition gets it again.
    pub(crate) received_by: AttemptHash,
    /// From 1; never goes back.
    pub attempt: u32,
    /// How often the end of this lease was moved.
    pub renewal: u32,
    pub(crate) auto_renew: bool,
    /// Its end is no failed attempt: the next delivery has the same number.
    pub(crate) suspended: bool,
    /// Of a consumer group that consumes in order; 0 otherwise.
    pub(crate) order: OrderKey,
}

impl Lease {
    /// The number of the delivery after this one.
    pub(crate) fn next_attempt(&self) -> u32 {
        if self.suspended { self.attempt.max(1) } else { self.attempt.saturating_add(1) }
    }

    /// Its group's retry policy allows no delivery after this one.
    pub(crate) fn is_last(&self, attempts_max: u32) -> bool {
        let more = u32::from(defects::is_active(Defect::AttemptAboveMax));
        self.next_attempt() > attempts_max.saturating_add(more)
    }
}

/// Only its methods may change it, because they tell the watchers.
#[derive(Clone, PartialEq, Eq, Default)]
pub(crate) struct Progress {
    pub(crate) next: u64,
    /// Unseen ranges below `next`: start → end. Disjoint and not empty.
    pub(crate) holes: BTreeMap<u64, u64>,
    pub(crate) leases: BTreeMap<u64, Lease>,
    watchers: Watchers,
}

/// The stored fields.
impl std::fmt::Debug for Progress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { next, holes, leases, watchers: _ } = self;
        f.debug_struct("Progress").field("next", next).field("holes", holes).field("leases", leases).finish()
    }
}

const AUTO_RENEW: u8 = 1;
const SUSPENDED: u8 = 2;

/// The fields in their order; two of them are flags of one byte.
impl Encoded for Lease {
    fn put(&self, out: &mut BytesMut) {
        self.until.put(out);
        self.popped_at.put(out);
        self.epoch.put(out);
        self.client.put(out);
        self.received_by.put(out);
        self.attempt.put(out);
        self.renewal.put(out);
        let auto_renew = if self.auto_renew { AUTO_RENEW } else { 0 };
        let suspended = if self.suspended { SUSPENDED } else { 0 };
        out.put_u8(auto_renew | suspended);
        self.order.put(out);
    }

    fn read(reader: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        let mut lease = Self {
            until: Encoded::read(reader, "until")?,
            popped_at: Encoded::read(reader, "popped")?,
            epoch: Encoded::read(reader, "epoch")?,
            client: Encoded::read(reader, "client")?,
            received_by: Encoded::read(reader, "receive")?,
            attempt: reader.u32("attempt")?,
            renewal: reader.u32("renewal")?,
            auto_renew: false,
            suspended: false,
            order: OrderKey(0),
        };
        let flags = reader.u8("lease flags")?;
        if flags & !(AUTO_RENEW | SUSPENDED) != 0 {
            return Err(reader.malformed("lease flags"));
        }
        lease.auto_renew = flags & AUTO_RENEW != 0;
        lease.suspended = flags & SUSPENDED != 0;
        lease.order = Encoded::read(reader, "order key")?;
        Ok(lease)
    }
}

/// Next u64; holes; leases by offset.
impl Encoded for Progress {
    fn put(&self, out: &mut BytesMut) {
        self.next.put(out);
        self.holes.put(out);
        self.leases.put(out);
    }

    fn read(reader: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        let next = reader.u64("next")?;
        let holes: BTreeMap<u64, u64> = Encoded::read(reader, "holes")?;
        if holes.iter().any(|(start, end)| start >= end || *end > next) {
            return Err(reader.malformed("holes"));
        }
        Ok(Self { next, holes, leases: Encoded::read(reader, "leases")?, watchers: Watchers::default() })
    }
}

impl Record for kinds::Progress {
    type Owner = Delivery;
    type Value = Arc<Progress>;

    fn get(delivery: &Delivery, (group, topic, queue): Self::Key) -> Option<Arc<Progress>> {
        delivery.subscriptions.get(&(group, topic))?.queues.get(&queue).cloned()
    }

    fn keys(delivery: &Delivery) -> impl Iterator<Item = Self::Key> {
        delivery.subscriptions.iter().flat_map(|(&(group, topic), subscription)| {
            subscription.queues.keys().map(move |&queue| (group, topic, queue))
        })
    }

    fn load(delivery: &mut Delivery, (group, topic, queue): Self::Key, progress: Arc<Progress>) -> bool {
        delivery.subscriptions.entry((group, topic)).or_default().take_queue(queue, progress);
        true
    }
}

impl Progress {
    /// A group new to the queue begins at its oldest message. RocketMQ begins at the newest unless the
    /// queue is young; then what was sent before the first receive is silently never delivered,
    /// which surprises everyone who starts the producer first.
    pub(crate) fn starting_at(min: u64) -> Self {
        Self { next: min, ..Self::default() }
    }

    /// The first message that is not consumed.
    pub(crate) fn first_open(&self) -> u64 {
        self.first_open_from(0)
    }

    /// The same among the retained messages. A redriven dead letter may have a lease below the queue's minimum.
    pub(crate) fn first_open_from(&self, min: u64) -> u64 {
        let first_hole = self.holes.keys().next().copied().unwrap_or(self.next);
        let first_lease = self.leases.range(min..).next().map_or(self.next, |(offset, _)| *offset);
        self.next.min(first_hole).min(first_lease)
    }

    pub(crate) fn is_unseen(&self, offset: u64) -> bool {
        offset >= self.next || self.holes.range(..=offset).next_back().is_some_and(|(_, &end)| offset < end)
    }

    /// Marks `from..to` as seen.
    pub(crate) fn see(&mut self, from: u64, to: u64) {
        if from >= to {
            return;
        }
        self.watchers.notify(from..to);
        let touched: Vec<(u64, u64)> = self
            .holes
            .range(..to)
            .rev()
            .take_while(|&(_, &end)| end > from)
            .map(|(&start, &end)| (start, end))
            .collect();
        for (start, end) in touched {
            self.holes.remove(&start);
            if start < from {
                self.holes.insert(start, from);
            }
            if end > to {
                self.holes.insert(to, end);
            }
        }
        if to > self.next {
            if from > self.next {
                self.holes.insert(self.next, from);
            }
            self.next = to;
        }
    }

    /// Makes a consumed offset unseen.
    pub(super) fn reopen(&mut self, offset: u64) {
        if !self.is_unseen(offset) {
            self.holes.insert(offset, offset + 1);
            self.watchers.clear();
        }
    }

    /// Only [`Subscription`](super::subscription::Subscription) calls this, because it indexes the leases.
    pub(super) fn put_lease(&mut self, offset: u64, lease: Lease) {
        assert_eq!(self.leases.insert(offset, lease), None, "a message has one lease");
        self.watchers.notify(offset..offset + 1);
    }

    /// Only within [`Subscription::end_leases`](super::subscription::Subscription::end_leases).
    pub(super) fn take_lease(&mut self, offset: u64) -> Option<Lease> {
        let lease = self.leases.remove(&offset)?;
        self.watchers.notify(offset..offset + 1);
        Some(lease)
    }

    pub(super) fn watchers(&self) -> &Watchers {
        &self.watchers
    }

    /// The unseen ranges within `from..to`, in order.
    pub(super) fn unseen_within(&self, from: u64, to: u64) -> impl Iterator<Item = (u64, u64)> {
        let holes =
            self.holes.range(..from).next_back().into_iter().chain(self.holes.range(from..to.max(from)));
        let ranges = holes.map(|(&start, &end)| (start, end)).chain([(self.next, to)]);
        ranges.map(move |(start, end)| (start.max(from), end.min(to))).filter(|(start, end)| start < end)
    }

    /// Unseen ranges in order, up to the queue's end `max`.
    pub(crate) fn unseen(&self, max: u64) -> impl Iterator<Item = (u64, u64)> {
        let rest = (self.next < max).then_some((self.next, max));
        self.holes.iter().map(|(&start, &end)| (start, end)).chain(rest)
    }

    /// The lease that delivery `epoch` of `offset` holds, or what became of it.
    pub(crate) fn delivery(&self, offset: u64, epoch: DeliveryEpoch) -> Result<Lease, DeliveryOutcome> {
        if self.is_unseen(offset) {
            return Err(DeliveryOutcome::NeverDelivered);
        }
        match self.leases.get(&offset) {
            None => Err(DeliveryOutcome::AlreadyConsumed),
            Some(lease) if lease.epoch == epoch => Ok(*lease),
            Some(lease) if defects::is_active(Defect::StaleAckTaken) => Ok(*lease),
            Some(lease) if lease.epoch > epoch => Err(DeliveryOutcome::Stale),
            Some(_) => Err(DeliveryOutcome::NeverDelivered),
        }
    }
}

impl Delivery {
    pub(crate) fn is_subscribed(&self, group: ConsumerGroupId, topic: TopicId) -> bool {
        self.subscriptions.contains_key(&(group, topic))
    }
}

impl Delivery {
    pub(super) fn drop_subscription(&mut self, kernel: &mut Kernel, key: (ConsumerGroupId, TopicId)) {
        if let Some(subscription) = self.subscriptions.remove(&key) {
            kernel
                .dirty
                .extend(subscription.queues.keys().map(|&queue| RecordKey::Progress((key.0, key.1, queue))));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn seen_ranges_agree_with_a_set_of_offsets(
            ranges in proptest::collection::vec((0u64..60, 0u64..20), 0..20),
        ) {
            let mut progress = Progress::starting_at(3);
            let mut seen: BTreeSet<u64> = (0..3).collect();
            for (from, len) in ranges {
                let from = from.max(3);
                progress.see(from, from + len);
                seen.extend(from..from + len);
            }
            for offset in 0..100 {
                prop_assert_eq!(!progress.is_unseen(offset), seen.contains(&offset), "offset {}", offset);
            }
            let unseen: Vec<u64> = progress.unseen(100).flat_map(|(from, to)| from..to).collect();
            let expected: Vec<u64> = (0..100).filter(|offset| !seen.contains(offset)).collect();
            prop_assert_eq!(unseen, expected);
        }
    }
}
