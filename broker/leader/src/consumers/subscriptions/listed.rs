//! The clients that receive for a consumer group, and what they want, for an administrator.

use std::collections::BTreeMap;

use ledgermq_state::{ConsumerGroupId, TopicId};

use super::of_group;

/// A filter as administrators see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListedFilter {
    pub topic: TopicId,
    pub expression_type: &'static str,
    pub expression: String,
}

impl super::Subscriptions {
    /// By client id.
    pub fn listed(&self, consumer_group: ConsumerGroupId) -> BTreeMap<String, Vec<ListedFilter>> {
        let term_filters = self.term_filters.lock();
        let mut clients: BTreeMap<String, Vec<ListedFilter>> = BTreeMap::new();
        for (&(_, topic), subscribed) in term_filters.known.range(of_group(consumer_group)) {
            for (text, held) in &subscribed.filters {
                let (expression_type, expression) = match text.0.split_once(' ') {
                    Some(("sql", expression)) => ("SQL92", expression),
                    Some((_, tags)) => ("TAG", tags),
                    None => ("TAG", text.0.as_str()),
                };
                let filter = ListedFilter { topic, expression_type, expression: expression.to_owned() };
                for member in held.members.values().filter(|member| !member.is_over()) {
                    clients.entry(member.client_id.clone()).or_default().push(filter.clone());
                }
            }
        }
        clients
    }
}
