//! Consumer groups that read all lite topics of a parent: wildcard groups, and ordinary consumers of the parent.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `ParentReader` | `l` 5, parent u32, consumer group u32 | none: it is there or not |
//!
//! | Invariant | Enforced by |
//! |---|---|
//! | such a group has progress in every lite topic that has messages, so lag, expiry and losses count them | [`Delivery::read_lite_parent`], [`Delivery::offer_to_parent_readers`] |
//! | its backlog, which is derived, names at least the lite topics with a message that it has not consumed | [`Delivery::update_backlog`], wherever such a message may appear |

use std::collections::BTreeSet;

use super::Delivery;
use super::commands::lite::ReadLiteParent;
use super::ends::QueueOfGroup;
use crate::encoding::record::Record;
use crate::encoding::record_keys::{RecordKey, kinds};
use crate::kernel::Kernel;
use crate::kernel::consumer_groups::ConsumerGroupResult;
use crate::kernel::effects::Effects;
use crate::kernel::lite::LITE_QUEUE_MIN;
use crate::kernel::refusal::Refusal;
use crate::names::{ConsumerGroupId, TopicId};

impl Record for kinds::ParentReader {
    type Owner = Delivery;
    type Value = ();

    fn get(delivery: &Delivery, key: Self::Key) -> Option<()> {
        delivery.backlogs.contains_key(&key).then_some(())
    }

    fn keys(delivery: &Delivery) -> impl Iterator<Item = Self::Key> {
        delivery.backlogs.keys().copied()
    }

    fn load(delivery: &mut Delivery, key: Self::Key, (): ()) -> bool {
        delivery.backlogs.insert(key, BTreeSet::new());
        true
    }
}

impl Delivery {
    pub(crate) fn read_lite_parent(
        &mut self,
        kernel: &mut Kernel,
        command: ReadLiteParent,
    ) -> Result<ConsumerGroupResult, Refusal> {
        let ReadLiteParent { consumer_group: group, topic, reads, starts } = command;
        if !kernel.consumer_groups.contains_key(&group) {
            return Err(Refusal::ConsumerGroupUnknown);
        }
        kernel.lite_parent(topic)?;
        for (queue, start) in starts {
            let Some(range) = kernel.lite.range(topic, queue.get()) else { continue };
            let subscription = self.subscriptions.entry((group, topic)).or_default();
            subscription.progress_mut(queue.get(), start.get().clamp(range.min, range.max));
            kernel.dirty.insert(RecordKey::Progress((group, topic, queue.get())));
            self.update_backlog(kernel, (group, topic, queue.get()));
        }
        if !reads {
            self.drop_parent_readers(kernel, |of| of == (topic, group));
        } else if !self.reads_parent(group, topic) {
            let subscription = self.subscriptions.entry((group, topic)).or_default();
            for (queue, lite) in kernel.lite.of_parent(topic) {
                subscription.progress_mut(queue, lite.range.min);
                kernel.dirty.insert(RecordKey::Progress((group, topic, queue)));
            }
            self.derive_backlog(kernel, group, topic);
            kernel.dirty.insert(RecordKey::ParentReader((topic, group)));
        }
        Ok(ConsumerGroupResult { id: group, created: false })
    }

    pub(crate) fn reads_parent(&self, group: ConsumerGroupId, topic: TopicId) -> bool {
        self.backlogs.contains_key(&(topic, group))
    }

    pub(super) fn parent_readers(&self, topic: TopicId) -> impl Iterator<Item = ConsumerGroupId> {
        let of_parent = (topic, ConsumerGroupId(0))..=(topic, ConsumerGroupId(u32::MAX));
        self.backlogs.range(of_parent).map(|(key, _)| key.1)
    }

    /// A lite topic has a new message at `offset`.
    pub(super) fn offer_to_parent_readers(
        &mut self,
        kernel: &mut Kernel,
        (topic, queue, offset): (TopicId, u32, u64),
        effects: &mut Effects,
    ) {
        let of_parent = (topic, ConsumerGroupId(0))..=(topic, ConsumerGroupId(u32::MAX));
        for (&(_, group), backlog) in self.backlogs.range_mut(of_parent) {
            let subscription = self.subscriptions.entry((group, topic)).or_default();
            if !subscription.queues.contains_key(&queue) {
                subscription.progress_mut(queue, offset);
                kernel.dirty.insert(RecordKey::Progress((group, topic, queue)));
            }
            backlog.insert(queue);
            effects.released.insert((group, topic));
        }
    }

    /// After the progress of a consumer group in a lite topic has changed.
    pub(super) fn update_backlog(&mut self, kernel: &Kernel, key @ (group, topic, queue): QueueOfGroup) {
        if !self.reads_parent(group, topic) {
            return;
        }
        let is_open = self.has_unconsumed(kernel, key);
        self.backlogs.entry((topic, group)).and_modify(|backlog| {
            if is_open {
                backlog.insert(queue)
            } else {
                backlog.remove(&queue)
            };
        });
    }

    pub(super) fn has_unconsumed(&self, kernel: &Kernel, key: QueueOfGroup) -> bool {
        self.progress_of(key).zip(kernel.lite.range(key.1, key.2)).is_some_and(|(progress, range)| {
            !progress.leases.is_empty() || progress.unseen(range.max).next().is_some()
        })
    }

    /// After loading a checkpoint or a snapshot.
    pub(crate) fn derive_backlogs(&mut self, kernel: &Kernel) {
        for (topic, group) in Vec::from_iter(self.backlogs.keys().copied()) {
            self.derive_backlog(kernel, group, topic);
        }
    }

    fn derive_backlog(&mut self, kernel: &Kernel, group: ConsumerGroupId, topic: TopicId) {
        let read = self.subscriptions.get(&(group, topic)).into_iter();
        let read = read.flat_map(|subscription| subscription.queues.range(LITE_QUEUE_MIN..));
        let open =
            read.map(|(&queue, _)| queue).filter(|&queue| self.has_unconsumed(kernel, (group, topic, queue)));
        let backlog = open.collect();
        self.backlogs.insert((topic, group), backlog);
    }

    pub(super) fn drop_parent_readers(
        &mut self,
        kernel: &mut Kernel,
        is_dropped: impl Fn((TopicId, ConsumerGroupId)) -> bool,
    ) {
        for key in Vec::from_iter(self.backlogs.keys().copied().filter(|key| is_dropped(*key))) {
            self.backlogs.remove(&key);
            kernel.dirty.insert(RecordKey::ParentReader(key));
        }
    }
}
