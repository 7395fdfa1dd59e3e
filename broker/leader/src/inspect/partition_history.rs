//! The partition groups in the samples of the home group. They are identified by name, because the home group need
//! not have their topics.

use ledgermq_proto::admin::HistoryPoint;
use ledgermq_proto::admin::inspected::{PartitionLag, PartitionLags, Sample};
use ledgermq_proto::admin::inspection::ReadHistory;

use crate::kafka::partition_groups::lag::key_of;

/// Adds the subscriptions that the request selects.
pub(super) fn add_to(point: &mut HistoryPoint, lags: &PartitionLags, request: &ReadHistory) {
    let ReadHistory { topic, consumer_group } = request;
    point.partial |= !lags.complete;
    if topic.is_empty() && consumer_group.is_empty() {
        point.lag += lags.total;
        return;
    }
    let selects = |wanted: &str, name: &str| wanted.is_empty() || wanted == name;
    let mut is_found = false;
    for lag in &lags.subscriptions {
        if selects(topic, &lag.topic) && selects(consumer_group, &lag.consumer_group) {
            is_found = true;
            point.lag += lag.messages;
            // The rate of a topic already has the fetches, which name no consumer group.
            if !consumer_group.is_empty() {
                point.rates.get_or_insert_default().messages_out += f64::from(lag.committed_per_second);
            }
        }
    }
    point.partial |= lags.truncated && !is_found;
}

/// The subscriptions whose lag rose from each sample to the next, and that have not yet consumed the lag of `middle`.
pub(super) fn growing(oldest: &Sample, middle: &Sample, newest: &Sample) -> Vec<PartitionLag> {
    let is_growing = |lag: &&PartitionLag| {
        find(middle, lag).is_some_and(|before| {
            find(oldest, lag).map_or(0, |first| first.messages) < before.messages
                && before.messages < lag.messages
                && lag.committed.saturating_sub(before.committed) < before.messages
        })
    };
    newest.partition_lags.iter().flat_map(|lags| &lags.subscriptions).filter(is_growing).cloned().collect()
}

fn find<'a>(sample: &'a Sample, lag: &PartitionLag) -> Option<&'a PartitionLag> {
    let sorted = &sample.partition_lags.as_ref()?.subscriptions;
    sorted.get(sorted.binary_search_by(|other| key_of(other).cmp(&key_of(lag))).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lag(group: &str, topic: &str, messages: u64, committed: u64) -> PartitionLag {
        let (consumer_group, topic) = (group.to_owned(), topic.to_owned());
        PartitionLag { consumer_group, topic, messages, committed, committed_per_second: 2.0 }
    }

    #[test]
    fn only_a_group_that_falls_behind_has_a_growing_lag() {
        let [oldest, middle, newest] = [1, 2, 3].map(|minute| {
            let subscriptions = vec![
                lag("abandoned", "orders", 50, 7),
                lag("busy", "orders", 10 * minute, 9_000 * minute),
                lag("catching-up", "orders", 90 - minute, minute),
                lag("stuck", "orders", 10 * minute, 7),
            ];
            let partition_lags = Some(PartitionLags { subscriptions, ..PartitionLags::default() });
            Sample { partition_lags, ..Sample::default() }
        });
        assert_eq!(growing(&oldest, &middle, &newest), [lag("stuck", "orders", 30, 7)]);
    }

    #[test]
    fn a_point_has_the_selected_subscriptions_and_is_partial_if_they_may_be_missing() {
        let subscriptions = vec![lag("a", "x", 1, 0), lag("a", "y", 2, 0), lag("b", "x", 4, 0)];
        let lags = PartitionLags { total: 8, subscriptions, truncated: true, complete: true };
        let read = |lags: &PartitionLags, group: &str, topic: &str| {
            let mut point = HistoryPoint::default();
            add_to(&mut point, lags, &ReadHistory { consumer_group: group.into(), topic: topic.into() });
            (point.lag, point.rates.unwrap_or_default().messages_out, point.partial)
        };
        assert_eq!(read(&lags, "", ""), (8, 0.0, false));
        assert_eq!(read(&lags, "a", ""), (3, 4.0, false));
        assert_eq!(read(&lags, "", "x"), (5, 0.0, false));
        assert_eq!(read(&lags, "b", "x"), (4, 2.0, false));
        assert_eq!(read(&lags, "c", ""), (0, 0.0, true));
        assert_eq!(read(&PartitionLags { complete: false, ..lags }, "", ""), (8, 0.0, true));
    }
}
