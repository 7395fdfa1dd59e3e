//! What monitoring reads about the filters of consumer groups.

use super::Consumers;

impl Consumers {
    /// Consumer groups and topics about which members do not agree, with the number of their filters; at
    /// most `max` of them.
    pub(crate) fn differing_filters(&self, max: usize) -> Vec<(String, String, usize)> {
        let conflicts = self.subscriptions.conflicts(max).into_iter();
        conflicts
            .filter_map(|conflict| {
                let consumer_group = self.kernel.state.consumer_group_by_id(conflict.consumer_group)?.name;
                Some((
                    consumer_group,
                    self.kernel.state.topic_by_id(conflict.topic)?.name,
                    conflict.filters.len(),
                ))
            })
            .collect()
    }
}
