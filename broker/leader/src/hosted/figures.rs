//! What `/metrics` and the status of a node read from a broker group.

use std::sync::Arc;

use super::HostedGroup;
use crate::kernel::figures::Consumption;
use crate::traffic::History;

impl HostedGroup {
    pub fn consumer_group_names(&self) -> impl Iterator<Item = String> {
        self.kernel.state.consumer_groups().into_iter().map(|group| group.name)
    }

    /// How many transactions of each topic have no outcome yet.
    pub fn half_messages(&self) -> Vec<(String, u64)> {
        let counts = self.kernel.state.half_messages().into_iter();
        counts
            .filter_map(|(topic, halves)| Some((self.kernel.state.topic_by_id(topic)?.name, halves)))
            .collect()
    }

    /// What every consumer group has before it in every topic it reads, at most `max` of them.
    pub fn consumptions(&self, max: usize) -> Vec<Consumption> {
        let groups = self.kernel.state.consumer_groups().into_iter();
        groups
            .flat_map(|group| {
                let topics = self.kernel.state.subscribed_topics(group.id);
                topics.into_iter().map(move |topic| (group.clone(), topic))
            })
            .take(max)
            .filter_map(|(group, topic)| {
                let lag = self.kernel.state.lag(group.id, topic);
                Some(Consumption {
                    group: self.kernel.name.to_string(),
                    consumer_group: group.name,
                    topic: self.kernel.state.topic_by_id(topic)?.name,
                    ready: lag.ready,
                    inflight: lag.in_flight,
                    expired_unread: self.kernel.state.expired_unread(group.id, topic),
                })
            })
            .collect()
    }

    pub fn history(&self) -> &Arc<History> {
        &self.history
    }
}
