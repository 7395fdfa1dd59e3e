//! Device sessions, retained messages, bindings and shares ([`ledgermq_common::devices`], ADR 0076).
//!
//! Only the home has these records, except `ShareGroup` and `SessionRetention`.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `DeviceSession` | `s` 1, epoch u64 | [`DeviceSession`](crate::DeviceSession) |
//! | `Retained` | `s` 2, number u64 | [`Retained`](crate::Retained) |
//! | `Bindings` | `s` 3 | all bindings |
//! | `DeviceCounters` | `s` 4 | [`Counters`] |
//! | `Share` | `s` 5, number u64 | its consumer group, and how many sessions subscribe to it |
//! | `ShareGroup` | `s` 6, consumer group u32 | the number of the share that it was started for |
//! | `SessionRetention` | `s` 7 | how long each bound topic keeps its messages for sessions |
//! | `SessionLimit` | `s` 8 | the memory for sessions |
//!
//! Invariants:
//! - A command of a connection changes nothing unless its epoch is that of a connected session, and its sequence
//!   number is above the last one of its kind. So a retry, a delayed copy and a replaced connection are harmless.
//! - A will leaves its session in the entry that stores it, and before the next connection of its client is accepted.
//! - The packet id of an exactly-once message is held from the entry that stores it to the entry that releases it.

mod bindings;
pub(crate) mod commands;
mod publishing;
pub(crate) mod queries;
pub(crate) mod results;
pub(crate) mod retained;
mod retention;
pub(crate) mod sessions;
pub(crate) mod shares;
mod subscriptions;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use ledgermq_common::devices::Bindings;
use ledgermq_common::{PhysicalOffset, features};

use self::retained::RetainedTable;
use self::sessions::Sessions;
use self::shares::Shares;
use crate::access::HasAccess;
use crate::delivery::HasDelivery;
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::alone;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::feature::{DeletedMessages, Feature, OwedScan};
use crate::kernel::inconsistency::{Inconsistency, require};
use crate::kernel::time::Rewind;
use crate::names::{ConsumerGroupId, TopicId};

impl Mqtt {
    fn keeps_device_backlogs(&self, kernel: &Kernel) -> bool {
        kernel.feature_level() >= features::DEVICE_BACKLOGS
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Counters {
    last_share: u64,
    /// Wills and messages of other producers that were stored, and not retained because the table was full.
    pub(crate) not_retained: u64,
}

encoded_fields!(Counters { last_share, not_retained });

alone! { Bindings => Arc<Bindings>, Mqtt.bindings }
alone! { DeviceCounters => Counters, Mqtt.counters }
alone! { SessionLimit => u64, Mqtt.sessions.limit }

#[derive(Debug, Default)]
pub(crate) struct Mqtt {
    sessions: Sessions,
    retained: RetainedTable,
    bindings: Arc<Bindings>,
    shares: Shares,
    counters: Counters,
}

pub(crate) trait HasMqtt: HasAccess + HasDelivery {
    fn mqtt(&self) -> &Mqtt;
}

impl Feature for Mqtt {
    fn topic_deleted(&mut self, kernel: &mut Kernel, topic: TopicId) {
        self.drop_retained_of(kernel, topic);
    }

    fn consumer_group_deleted(&mut self, kernel: &mut Kernel, group: ConsumerGroupId) {
        self.drop_share_group(kernel, group);
    }

    /// The group of a share never expires, because `OpenShare` creates it as an administrator does.
    fn consumer_groups_expired(&mut self, _: &mut Kernel, _: &BTreeSet<ConsumerGroupId>) {}

    /// The leader adds their streams with `BindTopic`.
    fn queues_added(&mut self, _: &mut Kernel, _: TopicId, _: Range<u32>) {}

    fn messages_deleted(&mut self, _: &mut Kernel, _: &mut DeletedMessages, _: &mut Effects) {}

    fn time_rewound(&mut self, kernel: &mut Kernel, rewind: Rewind, _: &mut Effects) {
        self.rewind_sessions(kernel, rewind);
        self.rewind_retained(kernel, rewind);
        self.rewind_bindings(kernel, rewind);
    }

    fn history_began(&mut self, kernel: &mut Kernel) {
        self.mark_sessions_rolled_back(kernel);
    }

    fn owed_records(&mut self, _: &Kernel) -> Option<OwedScan> {
        None
    }

    fn oldest_reference(&self) -> Option<(PhysicalOffset, TopicId)> {
        None
    }

    fn check_references(&self, _: &Kernel) -> Result<(), Inconsistency> {
        Ok(())
    }

    fn check_invariants(&self, kernel: &Kernel) -> Result<(), Inconsistency> {
        let Self { sessions, retained, shares, .. } = self;
        require(sessions.by_client.len() == sessions.by_epoch.len(), "client ids of sessions", 0u32)?;
        let connected = sessions.by_epoch.iter().filter(|(_, session)| session.is_connected);
        require(connected.count() == sessions.connected.len(), "connections of sessions", 0u32)?;
        require(retained.by_subject.len() == retained.values.len(), "subjects of retained messages", 0u32)?;
        kernel.require_topics(
            "retained message of topic",
            retained.values.iter().map(|(_, value)| value.topic),
        )?;
        let subscriptions = sessions.by_epoch.iter().flat_map(|(_, session)| &session.state.subscriptions);
        let members: u32 = shares.by_number.values().map(|share| share.members).sum();
        require(
            subscriptions.filter(|of| of.share != 0).count() == members as usize,
            "members of shares",
            0u32,
        )?;
        kernel.require_groups("share of group", shares.groups.keys().copied())
    }
}

#[cfg(test)]
impl Mqtt {
    pub(crate) fn shares_in_use(&self) -> usize {
        self.shares.by_number.len() - self.shares.unused.len()
    }

    pub(crate) fn set_retained_bytes(&mut self, bytes: usize) {
        self.retained.bytes = bytes;
    }
}
