//! Queries that read features of which neither depends on the other.

use ledgermq_common::clock::UnixMillis;

use super::BrokerState;
use crate::names::{ConsumerGroupId, TopicId};

impl BrokerState {
    /// Whether the topic has a reader that its recorded deletions do not cover: an MQTT session, a consumer group
    /// without a position, or one that has lost dead letters `since`. The leader knows further `subscribers`.
    pub fn may_have_missed(
        &self,
        topic: TopicId,
        subscribers: Vec<ConsumerGroupId>,
        since: UnixMillis,
    ) -> bool {
        let readers = {
            let applied = self.applied_state();
            let Some(name) = applied.kernel.topics.get(&topic).map(|topic| topic.name.as_str()) else {
                return true;
            };
            let mut subscribers = subscribers.into_iter().chain(applied.delivery.groups_subscribed_to(name));
            if applied.mqtt.is_bound(name)
                || applied.kernel.retention.for_sessions.contains_key(name)
                || subscribers.any(|group| !applied.delivery.reads(&applied.kernel, (group, topic, 0)))
            {
                return true;
            }
            let readers = applied.delivery.readers_of(topic).into_iter();
            Vec::from_iter(
                readers.filter_map(|group| Some(applied.kernel.consumer_groups.get(&group)?.name.clone())),
            )
        };
        readers.iter().filter_map(|name| self.dead_letters_of(name)).any(|(letters, queue)| {
            self.deletions(letters, queue, 0..u64::MAX).last().is_some_and(|deletion| deletion.at >= since)
        })
    }
}
