//! The number of distinct topics in the broker groups of a node.

use std::sync::Arc;

use ledgermq_state::{BrokerState, RouteVersion};
use parking_lot::Mutex;

/// Comparing the names of several broker groups takes a scan, so the result is cached until a topic changes.
#[derive(Debug, Default)]
pub struct TopicCount(Mutex<(Vec<RouteVersion>, usize)>);

impl TopicCount {
    pub fn of(&self, states: &[Arc<BrokerState>]) -> usize {
        let versions: Vec<RouteVersion> = states.iter().map(|state| state.route_version()).collect();
        let mut counted = self.0.lock();
        if counted.0 != versions {
            let mut count = states.first().map_or(0, |first| first.topic_count());
            for (at, state) in states.iter().enumerate().skip(1) {
                let is_new = |name: &str| states[..at].iter().all(|earlier| earlier.topic(name).is_none());
                count += state.each_topic().filter(|topic| is_new(&topic.name)).count();
            }
            *counted = (versions, count);
        }
        counted.1
    }
}
