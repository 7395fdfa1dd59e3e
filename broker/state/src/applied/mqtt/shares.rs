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

use super::DeviceAnswer;
use crate::answer::{Answer, Refusal};
use crate::applied::Applied;
use crate::applied::apply::Effects;
use crate::command::{
    CloseShare, ConsumerGroupSettings, CreateConsumerGroup, DeleteConsumerGroup, OpenShare, ResetProgress,
};
use crate::encoded::encoded_fields;
use crate::names::{ConsumerGroupId, ResetId, TopicId};
use crate::records::{Alone, RecordKey, in_map};

impl ConsumerGroupSettings {
    /// The attempts of a share, where a failed one is only a lost connection. RocketMQ's tools read an i32.
    pub const UNLIMITED_ATTEMPTS: u32 = i32::MAX as u32;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Share {
    pub(crate) consumer_group: String,
    members: u32,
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

in_map! { Share: b"s\x05", u64 => Share, devices.shares.by_number, |applied, number, share| {
    applied.devices.shares.insert(number, share);
} }
in_map! { ShareGroup: b"s\x06", ConsumerGroupId => u64, devices.shares.groups }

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

impl Applied {
    /// Returns the number of the share; `None` if there are too many.
    pub(super) fn join_share(&mut self, consumer_group: String) -> Option<u64> {
        let shares = &mut self.devices.shares;
        let number = match shares.used.get(&consumer_group) {
            Some(&number) => number,
            None if shares.by_number.len() >= SHARES_MAX => return None,
            None => {
                self.devices.counters.last_share += 1;
                self.dirty.insert(RecordKey::DeviceCounters(Alone));
                self.devices.counters.last_share
            }
        };
        let members = shares.by_number.get(&number).map_or(0, |share| share.members) + 1;
        shares.insert(number, Share { consumer_group, members });
        self.dirty.insert(RecordKey::Share(number));
        Some(number)
    }

    pub(super) fn leave_shares(&mut self, subscriptions: &[Subscription]) {
        let shares = &mut self.devices.shares;
        for number in subscriptions.iter().map(|subscription| subscription.share) {
            let Some(share) = shares.by_number.get_mut(&number) else { continue };
            share.members -= 1;
            if share.members == 0 {
                shares.used.remove(&share.consumer_group);
                shares.unused.insert(number);
            }
            self.dirty.insert(RecordKey::Share(number));
        }
    }

    pub(in crate::applied) fn open_share(
        &mut self,
        command: OpenShare,
        effects: &mut Effects,
    ) -> Result<DeviceAnswer, Refusal> {
        let create =
            CreateConsumerGroup { name: command.consumer_group, settings: ConsumerGroupSettings::default() };
        let Answer::ConsumerGroup { id, .. } = self.create_consumer_group(create) else {
            return Err(Refusal::ConsumerGroupUnknown);
        };
        if self.devices.shares.groups.get(&id).is_some_and(|number| *number >= command.number) {
            return Ok(DeviceAnswer::Changed(false));
        }
        self.devices.shares.groups.insert(id, command.number);
        self.dirty.insert(RecordKey::ShareGroup(id));
        self.lift_attempts_of(id);
        for name in &command.topics {
            if let Some(&topic) = self.topic_names.get(name.as_str()) {
                self.start_at_ends(id, topic, effects)?;
            }
        }
        Ok(DeviceAnswer::Changed(true))
    }

    /// The shares that began while the topic was bound continue at the end of the default topic.
    pub(super) fn move_shares_to_default(
        &mut self,
        unbound: &str,
        effects: &mut Effects,
    ) -> Result<(), Refusal> {
        let [Some(from), Some(to)] = [unbound, DEFAULT_TOPIC].map(|name| self.topic_names.get(name).copied())
        else {
            return Ok(());
        };
        let reads = |id, topic| self.subscriptions.contains_key(&(id, topic));
        let moved: Vec<_> = self
            .devices
            .shares
            .groups
            .keys()
            .copied()
            .filter(|id| reads(*id, from) && !reads(*id, to))
            .collect();
        moved.into_iter().try_for_each(|id| self.start_at_ends(id, to, effects))
    }

    fn start_at_ends(
        &mut self,
        consumer_group: ConsumerGroupId,
        topic: TopicId,
        effects: &mut Effects,
    ) -> Result<(), Refusal> {
        let queues = self.topics.get(&topic).map_or(0, |topic| topic.settings.queues);
        let stable_end = |queue| Some((queue, QueueOffset(self.queue_bounds(topic, queue)?.stable_end)));
        let queues = (0..queues).map(QueueId).filter_map(stable_end).collect();
        self.reset_progress(&ResetProgress { consumer_group, topic, queues, id: ResetId::default() }, effects)
            .map(drop)
    }

    /// For the shares that began at a lower feature level.
    pub(in crate::applied) fn lift_attempts_of_shares(&mut self, level_before: FeatureLevel) {
        if level_before >= features::DEVICE_BACKLOGS {
            return;
        }
        for id in Vec::from_iter(self.devices.shares.groups.keys().copied()) {
            self.lift_attempts_of(id);
        }
    }

    /// Settings that an operator has changed stay.
    fn lift_attempts_of(&mut self, id: ConsumerGroupId) {
        if self.keeps_device_backlogs()
            && let Some(group) = self.consumer_groups.get_mut(&id)
            && group.settings == ConsumerGroupSettings::default()
        {
            Arc::make_mut(group).settings.attempts_max = ConsumerGroupSettings::UNLIMITED_ATTEMPTS;
            self.dirty.insert(RecordKey::ConsumerGroup(id));
        }
    }

    pub(in crate::applied) fn close_share(&mut self, command: CloseShare) -> DeviceAnswer {
        let shares = &mut self.devices.shares;
        if shares.unused.remove(&command.number) {
            shares.by_number.remove(&command.number);
            self.dirty.insert(RecordKey::Share(command.number));
        }
        let opened =
            self.consumer_group_names.get(&command.consumer_group).and_then(|id| shares.groups.get(id));
        let is_open = opened.is_some_and(|number| *number <= command.number);
        if is_open {
            self.delete_consumer_group(&DeleteConsumerGroup { name: command.consumer_group });
        }
        DeviceAnswer::Changed(is_open)
    }

    pub(in crate::applied) fn drop_share_group(&mut self, id: ConsumerGroupId) {
        if self.devices.shares.groups.remove(&id).is_some() {
            self.dirty.insert(RecordKey::ShareGroup(id));
        }
    }
}
