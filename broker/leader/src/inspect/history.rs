//! Takes and reads the samples of the [history](crate::traffic).

use std::cmp::Reverse;

use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::inspected::{Sample, SubscriptionLag};
use ledgermq_proto::admin::inspection::ReadHistory;
use ledgermq_state::TopicId;

use super::{Inspector, partition_history, selected_topic, stats};
use crate::kafka::partition_groups::lag as partition_lag;
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::traffic::{HISTORY_MS, PRODUCERS, lag_key, point};

const LAGS_MAX: usize = 8_192;
/// In place of a topic: no flow and no lag has this id.
const NOT_HOSTED: TopicId = TopicId(u32::MAX);

impl Inspector {
    /// Ends the interval on the leader. Blocks while it reads the lags.
    pub(crate) fn take_sample(&self, at_ms: u64) {
        let partition_lags = partition_lag::for_history(&self.kafka);
        self.history
            .sample(at_ms, partition_lags, &self.kernel.state, |sample| read_lags(&self.kernel, sample));
    }
}

fn read_lags(kernel: &Kernel, sample: &mut Sample) {
    for (group, topic) in kernel.state.subscriptions() {
        let messages = stats::lag_messages(kernel, group, topic);
        if messages > 0 {
            sample.lag += messages;
            sample.lags.push(SubscriptionLag { topic: topic.get(), consumer_group: group.get(), messages });
        }
    }
    if sample.lags.len() > LAGS_MAX {
        sample.lags.select_nth_unstable_by_key(LAGS_MAX, |lag| Reverse(lag.messages));
        sample.lags.truncate(LAGS_MAX);
        sample.lags_truncated = true;
    }
    sample.lags.shrink_to_fit();
    sample.lags.sort_unstable_by_key(lag_key);
}

pub(super) fn read(inspector: &Inspector, request: &ReadHistory) -> Result<wire::Inspected, Ended> {
    let has_partition_groups = match (request.consumer_group.as_str(), request.topic.as_str()) {
        ("", "") => true,
        ("", topic) => !inspector.kernel.state.partition_groups_of(topic).is_empty(),
        (group, "") => inspector.kernel.state.partition_group(group).is_some(),
        (group, topic) => inspector.kernel.state.partition_groups_of(topic).iter().any(|name| name == group),
    };
    let topic = match selected_topic(&inspector.kernel, &request.topic) {
        // The home group has the offsets of topics that it does not host.
        Err(_) if has_partition_groups => Some(NOT_HOSTED),
        topic => topic?,
    };
    // An unknown consumer group has the id that no lag and no outgoing flow has.
    let id_of = |name: &str| inspector.kernel.state.consumer_group(name).map_or(PRODUCERS, |group| group.id);
    let group = Some(request.consumer_group.as_str()).filter(|name| !name.is_empty()).map(id_of);
    let samples = inspector.history.since(inspector.kernel.now().get().saturating_sub(HISTORY_MS));
    let points = samples.iter().map(|sample| {
        let mut point = point(sample, topic, group);
        if let Some(lags) = sample.partition_lags.as_ref().filter(|_| has_partition_groups) {
            partition_history::add_to(&mut point, lags, request);
        }
        point
    });
    Ok(wire::Inspected { points: points.collect(), ..wire::Inspected::default() })
}
