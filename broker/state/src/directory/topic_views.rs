//! A topic with everything that a route needs: its settings, generations and stamp.

use std::ops::Bound;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::MessageType;
use ledgermq_common::topic_config::TopicConfig;

use super::HasDirectory;
use crate::kernel::commands::naming::TopicSettings;
use crate::kernel::state::State;
use crate::names::TopicId;
use crate::routing::queries::{PlacementView, placement};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicView {
    pub id: TopicId,
    pub name: String,
    pub settings: TopicSettings,
    pub created_at: UnixMillis,
    /// Of a topic with order that has grown or is growing.
    pub placement: Option<PlacementView>,
    /// It takes delayed and transactional messages beside ordinary ones.
    pub is_mixed: bool,
    pub config: TopicConfig,
    /// The permission bits that are revoked for all topics of the broker group.
    pub revoked_perm: u8,
    /// When the topic was last closed or reopened in this broker group, or grew while compacted; 0 if never.
    pub reopened: UnixMillis,
    /// Since when the broker group delegates generated ids to their runs (ADR 0101); `None` if it does not.
    pub runs_since: Option<UnixMillis>,
    /// `None` until the directory lists the topic.
    pub stamp: Option<std::sync::Arc<ledgermq_common::topic_stamp::TopicStamp>>,
}

impl TopicView {
    pub fn read_queues(&self) -> u32 {
        self.config.read_queues_of(self.settings.queues)
    }

    pub fn write_queues(&self) -> u32 {
        self.config.write_queues_of(self.settings.queues)
    }

    /// Whether a message of this type may go into the topic.
    pub fn takes(&self, message_type: MessageType) -> bool {
        let of_mixed = matches!(message_type, MessageType::Delay | MessageType::Transaction);
        message_type == self.settings.message_type
            || (self.is_mixed && of_mixed)
            || (matches!(message_type, MessageType::Fifo | MessageType::Priority) && self.has_mixed_type())
    }

    pub fn has_mixed_type(&self) -> bool {
        self.settings.message_type == MessageType::Normal && self.config.has_mixed_type()
    }
}

impl<S: HasDirectory> State<S> {
    pub fn topic(&self, name: &str) -> Option<TopicView> {
        let applied = self.applied_state();
        let &id = applied.kernel().topic_names.get(name)?;
        topic_view(&*applied, id)
    }

    /// The topic that follows `name` in the order of names.
    pub fn topic_after(&self, name: &str) -> Option<TopicView> {
        let applied = self.applied_state();
        let mut later =
            applied.kernel().topic_names.range::<str, _>((Bound::Excluded(name), Bound::Unbounded));
        later.find_map(|(_, &id)| topic_view(&*applied, id))
    }

    pub fn topic_by_id(&self, id: TopicId) -> Option<TopicView> {
        topic_view(&*self.applied_state(), id)
    }

    /// In the order of their numbers. A broker must not call this regularly: see [`Self::each_topic`].
    pub fn topics(&self) -> Vec<TopicView> {
        self.select_topics(|applied, id, _| topic_view(applied, id))
    }
}

fn topic_view(applied: &impl HasDirectory, id: TopicId) -> Option<TopicView> {
    applied.kernel().topics.get(&id).map(|topic| TopicView {
        id,
        name: topic.name.clone(),
        settings: topic.settings,
        created_at: topic.created_at,
        placement: placement(applied, id),
        is_mixed: applied.kernel().mixed.contains_key(&id),
        config: applied.kernel().topic_config(id),
        revoked_perm: applied.kernel().configs.revoked_perm,
        reopened: applied.kernel().configs.reopened.of(id),
        runs_since: applied.kernel().runs_since(),
        stamp: applied.directory().fences.stamps.get(&id).cloned(),
    })
}

impl<S: HasDirectory> State<S> {
    /// All topics in the order of their ids, read one at a time.
    pub fn each_topic(&self) -> impl Iterator<Item = TopicView> {
        let next =
            |after: &TopicId| self.applied_state().kernel().topics.after(*after).next().map(|(id, _)| *id);
        std::iter::successors(next(&TopicId(0)), next).filter_map(|id| self.topic_by_id(id))
    }
}
