//! Shared subscriptions. Each share is a consumer group in every broker group.
//!
//! The home counts the sessions of a share. When the last one leaves, its leader closes the share in all broker
//! groups, the home last. A new subscription meanwhile makes a share with the same consumer group and a higher number,
//! and the number decides which of the two commands wins, in whatever order they arrive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ledgermq_common::devices::{SHARES_MAX, Subscription};
use ledgermq_common::subjects::DEFAULT_TOPIC;
use ledgermq_common::{FeatureLevel, QueueId, QueueOffset, features};

use super::Mqtt;
use super::commands::{CloseShare, OpenShare};
use crate::batches::Batches;
use crate::delivery::Delivery;
use crate::delivery::commands::offset::ResetProgress;
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::in_map;
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::kernel::Kernel;
use crate::kernel::commands::naming::{ConsumerGroupSettings, CreateConsumerGroup};
use crate::kernel::effects::Effects;
use crate::kernel::refusal::Refusal;
use crate::names::{ConsumerGroupId, ResetId, TopicId};
use crate::routing::Routing;
use crate::storage::Storage;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Share {
    pub(crate) consumer_group: String,
    pub(super) members: u32,
}

encoded_fields!(Share { consumer_group, members });

#[derive(Debug, Default)]
pub(crate) struct Shares {
    pub(crate) by_number: BTreeMap<u64, Share>,
    /// The shares that have members, by their consumer group. Derived.
    used: BTreeMap<String, u64>,
    /// The others. Derived.
    pub(crate) unused: BTreeSet<u64>,
    /// In every broker group.
    pub(crate) groups: BTreeMap<ConsumerGroupId, u64>,
}

in_map! { Share => Share, Mqtt.shares.by_number, |mqtt, number, share| {
    mqtt.shares.insert(number, share);
} }
in_map! { ShareGroup => u64, Mqtt.shares.groups }

impl Shares {
    fn insert(&mut self, number: u64, share: Share) {
        if share.members == 0 {
            self.unused.insert(number);
        } else {
            self.used.insert(share.consumer_group.clone(), number);
        }
        self.by_number.insert(number, share);
    }
}

/// The features that position the consumer group of a share.
pub(crate) struct ShareGroups<'a> {
    pub(crate) routing: &'a Routing,
    pub(crate) batches: &'a Batches,
    pub(crate) storage: &'a Storage,
    pub(crate) delivery: &'a mut Delivery,
}

impl ShareGroups<'_> {
    fn start_at_ends(
        &mut self,
        kernel: &mut Kernel,

        consumer_group: ConsumerGroupId,
        topic: TopicId,
        effects: &mut Effects,
    ) -> Result<(), Refusal> {
        let Self { routing, batches, storage, delivery } = self;
        let queues = kernel.topics.get(&topic).map_or(0, |topic| topic.settings.queues);
        let stable_end = |queue| {
            Some((queue, QueueOffset(storage.queue_bounds(kernel, batches, topic, queue)?.stable_end)))
        };
        let queues = (0..queues).map(QueueId).filter_map(stable_end).collect();
        delivery
            .reset_progress(
                kernel,
                routing,
                storage,
                &ResetProgress { consumer_group, topic, queues, id: ResetId::default() },
                effects,
            )
            .map(drop)
    }
}

impl Mqtt {
    /// Returns the number of the share; `None` if there are too many.
    pub(super) fn join_share(&mut self, kernel: &mut Kernel, consumer_group: String) -> Option<u64> {
        let shares = &mut self.shares;
        let number = match shares.used.get(&consumer_group) {
            Some(&number) => number,
            None if shares.by_number.len() >= SHARES_MAX => return None,
            None => {
                self.counters.last_share += 1;
                kernel.dirty.insert(RecordKey::DeviceCounters(Alone));
                self.counters.last_share
            }
        };
        let members = shares.by_number.get(&number).map_or(0, |share| share.members) + 1;
        shares.insert(number, Share { consumer_group, members });
        kernel.dirty.insert(RecordKey::Share(number));
        Some(number)
    }

    pub(super) fn leave_shares(&mut self, kernel: &mut Kernel, subscriptions: &[Subscription]) {
        let shares = &mut self.shares;
        for number in subscriptions.iter().map(|subscription| subscription.share) {
            let Some(share) = shares.by_number.get_mut(&number) else { continue };
            share.members -= 1;
            if share.members == 0 {
                shares.used.remove(&share.consumer_group);
                shares.unused.insert(number);
            }
            kernel.dirty.insert(RecordKey::Share(number));
        }
    }

    pub(crate) fn open_share(
        &mut self,
        kernel: &mut Kernel,
        groups: &mut ShareGroups<'_>,
        command: OpenShare,
        effects: &mut Effects,
    ) -> Result<bool, Refusal> {
        let create =
            CreateConsumerGroup { name: command.consumer_group, settings: ConsumerGroupSettings::default() };
        let id = kernel.create_consumer_group(create).id;
        if self.shares.groups.get(&id).is_some_and(|number| *number >= command.number) {
            return Ok(false);
        }
        self.shares.groups.insert(id, command.number);
        kernel.dirty.insert(RecordKey::ShareGroup(id));
        self.lift_attempts_of(kernel, id);
        for name in &command.topics {
            if let Some(&topic) = kernel.topic_names.get(name.as_str()) {
                groups.start_at_ends(kernel, id, topic, effects)?;
            }
        }
        Ok(true)
    }

    /// The shares that began while the topic was bound continue at the end of the default topic.
    pub(super) fn move_shares_to_default(
        &mut self,
        kernel: &mut Kernel,
        groups: &mut ShareGroups<'_>,
        unbound: &str,
        effects: &mut Effects,
    ) -> Result<(), Refusal> {
        let [Some(from), Some(to)] =
            [unbound, DEFAULT_TOPIC].map(|name| kernel.topic_names.get(name).copied())
        else {
            return Ok(());
        };
        let reads = |id, topic| groups.delivery.is_subscribed(id, topic);
        let moved: Vec<_> =
            self.shares.groups.keys().copied().filter(|id| reads(*id, from) && !reads(*id, to)).collect();
        moved.into_iter().try_for_each(|id| groups.start_at_ends(kernel, id, to, effects))
    }

    /// For the shares that began at a lower feature level.
    pub(crate) fn lift_attempts_of_shares(&mut self, kernel: &mut Kernel, level_before: FeatureLevel) {
        if level_before >= features::DEVICE_BACKLOGS {
            return;
        }
        for id in Vec::from_iter(self.shares.groups.keys().copied()) {
            self.lift_attempts_of(kernel, id);
        }
    }

    /// Settings that an operator has changed stay.
    fn lift_attempts_of(&mut self, kernel: &mut Kernel, id: ConsumerGroupId) {
        if self.keeps_device_backlogs(kernel)
            && let Some(group) = kernel.consumer_groups.get_mut(&id)
            && group.settings == ConsumerGroupSettings::default()
        {
            Arc::make_mut(group).settings.attempts_max = ConsumerGroupSettings::UNLIMITED_ATTEMPTS;
            kernel.dirty.insert(RecordKey::ConsumerGroup(id));
        }
    }

    /// Returns whether the consumer group of the share is to be deleted.
    pub(crate) fn close_share(&mut self, kernel: &mut Kernel, command: &CloseShare) -> bool {
        let shares = &mut self.shares;
        if shares.unused.remove(&command.number) {
            shares.by_number.remove(&command.number);
            kernel.dirty.insert(RecordKey::Share(command.number));
        }
        let opened =
            kernel.consumer_group_names.get(&command.consumer_group).and_then(|id| shares.groups.get(id));
        opened.is_some_and(|number| *number <= command.number)
    }

    pub(super) fn drop_share_group(&mut self, kernel: &mut Kernel, id: ConsumerGroupId) {
        if self.shares.groups.remove(&id).is_some() {
            kernel.dirty.insert(RecordKey::ShareGroup(id));
        }
    }
}
