//! The first step of a list: the names that match, each with the value that the list is sorted by.

use std::cmp::Reverse;

use hashbrown::HashMap;
use ledgermq_admin::matches_search;
use ledgermq_common::names::{DEAD_LETTER_TOPIC_PREFIX, RETRY_TOPIC_PREFIX};
use ledgermq_proto::admin::inspected::Ranked;
use ledgermq_proto::admin::inspection::{RankConsumerGroups, RankTopics};
use ledgermq_proto::admin::{ConsumerGroupOrder, Inspected, TopicOrder};
use ledgermq_state::{ConsumerGroupId, TopicId};

use super::{Inspector, selected_topic, stats};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;

/// Up to this many matches are all returned, so that the admin service can merge and count them exactly.
const RANKED_MAX: usize = 20_000;

struct Ranking<'a> {
    /// Empty unless the order is by name.
    after: &'a str,
    max: usize,
    ranked: Vec<Ranked>,
    total: usize,
    has_more: bool,
}

impl<'a> Ranking<'a> {
    fn new(after: &'a str, max: usize) -> Self {
        Self { after, max, ranked: Vec::new(), total: 0, has_more: false }
    }

    fn push(&mut self, name: &str, value: u64) {
        self.total += 1;
        // Once the ranking is full, most names need no copy: they precede the cursor or follow the last entry.
        let last = self.ranked.get(self.max.wrapping_sub(1)).filter(|_| self.has_more);
        let ranks_lower = |last: &Ranked| (Reverse(value), name) > (Reverse(last.value), last.name.as_str());
        if (self.total > self.max && name <= self.after) || last.is_some_and(ranks_lower) {
            return;
        }
        self.ranked.push(Ranked { name: name.to_owned(), value });
        if self.ranked.len() >= 2 * self.max {
            self.prune();
        }
    }

    fn prune(&mut self) {
        self.ranked.retain(|entry| entry.name.as_str() > self.after);
        self.ranked.sort_by(|a, b| (Reverse(a.value), &a.name).cmp(&(Reverse(b.value), &b.name)));
        self.has_more |= self.ranked.len() > self.max;
        self.ranked.truncate(self.max);
    }

    fn finish(mut self) -> Inspected {
        let truncated = self.total > self.max;
        if truncated {
            self.prune();
        }
        let next = self.ranked.last().filter(|_| self.has_more).map(|last| last.name.clone());
        Inspected {
            ranked: self.ranked,
            total: self.total as u64,
            truncated,
            next: next.unwrap_or_default(),
            ..Inspected::default()
        }
    }
}

pub(super) fn topics(inspector: &Inspector, request: &RankTopics) -> Inspected {
    let order = request.order();
    let mut values: HashMap<TopicId, u64> = HashMap::new();
    match order {
        TopicOrder::Name | TopicOrder::Messages => {}
        TopicOrder::Rate => {
            for flow in &inspector.history.current(inspector.kernel.now()).flows {
                // In thousandths, because a slow topic has less than one message a second.
                *values.entry(TopicId(flow.topic)).or_default() += (f64::from(flow.messages) * 1e3) as u64;
            }
        }
        TopicOrder::Lag => {
            for (group, topic) in inspector.kernel.state.subscriptions() {
                let greatest = values.entry(topic).or_default();
                *greatest = stats::lag_messages(&inspector.kernel, group, topic).max(*greatest);
            }
        }
    }
    let is_internal =
        |name: &str| name.starts_with(RETRY_TOPIC_PREFIX) || name.starts_with(DEAD_LETTER_TOPIC_PREFIX);
    let mut ranking = Ranking::new(&request.after, RANKED_MAX);
    inspector.kernel.state.scan_topics("", |name, id, retained| {
        if matches_search(name, &request.search) && !(request.hide_internal && is_internal(name)) {
            let known = || values.get(&id).copied().unwrap_or(0);
            ranking.push(name, if order == TopicOrder::Messages { retained() } else { known() });
        }
    });
    ranking.finish()
}

pub(super) fn consumer_groups(
    inspector: &Inspector,
    request: &RankConsumerGroups,
) -> Result<Inspected, Ended> {
    let mut ranking = Ranking::new(&request.after, RANKED_MAX);
    rank_partition_groups(inspector, request, &mut ranking);
    let (order, only) = match selected_topic(&inspector.kernel, &request.topic) {
        Ok(only) => (request.order(), only),
        // The home group has the offsets of topics that it does not host.
        Err(_) if ranking.total > 0 => return Ok(ranking.finish()),
        Err(not_found) => return Err(not_found.into()),
    };
    let by_lag = order == ConsumerGroupOrder::Lag;
    let mut lags: HashMap<ConsumerGroupId, u64> = HashMap::new();
    if by_lag || only.is_some() {
        let selected = inspector
            .kernel
            .state
            .subscriptions()
            .filter(|(_, topic)| only.is_none_or(|only| only == *topic));
        for (group, topic) in selected {
            *lags.entry(group).or_default() +=
                if by_lag { stats::lag_messages(&inspector.kernel, group, topic) } else { 0 };
        }
    }
    if order == ConsumerGroupOrder::DeadLetters {
        let consumes = |name: &str| {
            inspector.kernel.state.consumer_group(name).is_some_and(|of| lags.contains_key(&of.id))
        };
        for (name, letters) in dead_letters(&inspector.kernel) {
            if matches_search(&name, &request.search) && (only.is_none() || consumes(&name)) {
                ranking.push(&name, letters);
            }
        }
    } else {
        inspector.kernel.state.scan_consumer_groups(|name, id| {
            let lag = lags.get(&id).copied();
            if matches_search(name, &request.search) && (only.is_none() || lag.is_some()) {
                ranking.push(name, lag.unwrap_or(0));
            }
        });
    }
    Ok(ranking.finish())
}

/// They are ranked by their last sampled lag, and have no dead letters.
fn rank_partition_groups(inspector: &Inspector, request: &RankConsumerGroups, ranking: &mut Ranking<'_>) {
    let mut lags: HashMap<String, u64> = HashMap::new();
    match request.order() {
        ConsumerGroupOrder::DeadLetters => return,
        ConsumerGroupOrder::Name => {}
        ConsumerGroupOrder::Lag => {
            for of in inspector.kafka.partition_group_lags() {
                if request.topic.is_empty() || of.topic == request.topic {
                    *lags.entry(of.consumer_group).or_default() += of.ready;
                }
            }
        }
    }
    let names: Vec<String> = if request.topic.is_empty() {
        let groups = inspector.kernel.state.partition_groups_after("", usize::MAX);
        groups.into_iter().map(|(header, _)| header.name).collect()
    } else {
        inspector.kernel.state.partition_groups_of(&request.topic)
    };
    for name in names.iter().filter(|name| matches_search(name, &request.search)) {
        ranking.push(name, lags.get(name).copied().unwrap_or(0));
    }
}

/// The consumer groups that have dead letters to redrive, with their number. Dead letters outlive their group.
pub(super) fn dead_letters(kernel: &Kernel) -> impl Iterator<Item = (String, u64)> {
    let mut names = Vec::new();
    kernel.state.scan_topics(DEAD_LETTER_TOPIC_PREFIX, |topic, _, _| {
        names.extend(topic.strip_prefix(DEAD_LETTER_TOPIC_PREFIX).map(str::to_owned));
    });
    names.into_iter().filter_map(move |name| {
        let letters = kernel.state.open_dead_letters(&name);
        (letters > 0).then_some((name, letters))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The names, the cursor, and whether the ranking is truncated.
    fn rank(after: &str, max: usize, value: impl Fn(u64) -> u64) -> (String, String, bool) {
        let mut ranking = Ranking::new(after, max);
        (0..).zip('a'..='j').for_each(|(at, name)| ranking.push(&name.to_string(), value(at)));
        let ranked = ranking.finish();
        assert_eq!(ranked.total, 10);
        (ranked.ranked.into_iter().map(|entry| entry.name).collect(), ranked.next, ranked.truncated)
    }

    #[test]
    fn a_ranking_has_all_matches_if_they_fit_and_otherwise_the_first_after_the_cursor() {
        let expected = |names: &str, next: &str, truncated| (names.to_owned(), next.to_owned(), truncated);
        assert_eq!(rank("c", 10, |_| 0), expected("abcdefghij", "", false));
        assert_eq!(rank("c", 3, |_| 0), expected("def", "f", true));
        assert_eq!(rank("g", 3, |_| 0), expected("hij", "", true));
        assert_eq!(rank("", 2, |at| at % 4), expected("dh", "h", true));
    }
}
