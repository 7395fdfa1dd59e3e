//! Which long polls an applied batch wakes.

use std::collections::BTreeSet;

use ledgermq_common::QueueId;

use crate::names::{ClientHash, ConsumerGroupId, TopicId};

/// What an applied batch means to those who wait for messages.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) arrived: BTreeSet<(TopicId, QueueId)>,
    pub(crate) released: BTreeSet<(ConsumerGroupId, TopicId)>,
    /// Readers of lite topics that have something to look at.
    pub(crate) lite: BTreeSet<(ConsumerGroupId, TopicId, ClientHash)>,
    /// A lite topic was taken from a client, which is to be told.
    pub(crate) lite_taken: bool,
    /// Whose members have to divide the queues anew.
    pub(crate) members: BTreeSet<ConsumerGroupId>,
    /// Users, their permissions or the quota rules changed.
    pub(crate) access: bool,
}

/// Hears of applied entries that may end somebody's wait. Called after a batch, outside all locks.
pub trait ApplyObserver: Send + Sync + 'static {
    fn messages_arrived(&self, topic: TopicId, queue: QueueId);
    /// Leases of the group in the topic ended, or end earlier than before, or planned messages are
    /// free again: ask for the next expiry and plan anew.
    fn leases_released(&self, consumer_group: ConsumerGroupId, topic: TopicId);
    /// A lite topic the client reads has a message for it, or may have one.
    fn lite_readable(&self, _: ConsumerGroupId, _: TopicId, _: ClientHash) {}
    /// A lite topic was taken from a client, which is to be told.
    fn lite_taken(&self) {}
    /// Members of the group, or what they want, changed, or queues were given back: the others are to be
    /// told, so that they divide the queues anew.
    fn members_changed(&self, _: ConsumerGroupId) {}
    /// Users, or what they may do.
    fn access_changed(&self) {}
}

/// For those who wait for nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct NobodyWaits;

impl ApplyObserver for NobodyWaits {
    fn messages_arrived(&self, _: TopicId, _: QueueId) {}
    fn leases_released(&self, _: ConsumerGroupId, _: TopicId) {}
}
