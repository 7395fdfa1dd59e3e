//! Where groups and topics are, as a broker knows it: groups from its map of the cluster, topics from
//! the applied state of the groups it carries. Never who leads: routes must not change with that.

use std::sync::Arc;

use ledgermq_common::{ConsumerGroupName, GroupName, NodeId, TopicName};
use ledgermq_edge::request::ConsumerGroupDescription;
use ledgermq_edge::request::topology::{ClusterView, TopicKnowledge, Topology};
use ledgermq_proto::raft::GroupIdentity;
use tokio::sync::watch;

use crate::config::BrokerConfig;
use crate::execution::{Executor, describe_consumer_group, describe_topic};
use crate::node::cluster_map::MapKeeper;

pub struct BrokerTopology {
    maps: Arc<MapKeeper>,
    executor: Arc<Executor>,
    auto_create_topics: bool,
    default_queues: u32,
}

impl BrokerTopology {
    pub fn new(config: &BrokerConfig, maps: Arc<MapKeeper>, executor: Arc<Executor>) -> Self {
        Self {
            maps,
            executor,
            auto_create_topics: config.topics.auto_create,
            default_queues: config.topics.default_queues,
        }
    }
}

impl Topology for BrokerTopology {
    fn cluster(&self) -> Option<Arc<ClusterView>> {
        let is_known = !self.maps.is_unconfirmed() || self.executor.groups().any(|hosted| hosted.leads());
        let map = self.maps.map();
        (is_known && !map.lacks_home()).then(|| Arc::clone(&map.view))
    }

    fn is_added(&self, group: &GroupName) -> bool {
        self.maps.map().known.rosters.iter().any(|roster| roster.group == group.as_str())
    }

    fn is_removed(&self, group: &GroupName) -> bool {
        self.maps.map().known.removed().any(|removed| removed.name == group.as_str())
    }

    fn zone(&self, node: NodeId) -> Option<String> {
        Some(self.maps.map().zone_of(node.get()).to_owned()).filter(|zone| !zone.is_empty())
    }

    fn identity(&self, group: &GroupName) -> Option<GroupIdentity> {
        self.executor.group(group).and_then(|hosted| hosted.group().identity()).or_else(|| {
            let map = self.maps.map();
            map.known.identity(map.view.groups.get(group)?.id.get())
        })
    }

    fn topic(&self, group: &GroupName, topic: &TopicName) -> TopicKnowledge {
        // The state of a replica that was removed stays as it was.
        let hosted = self
            .executor
            .group(group)
            .filter(|hosted| self.maps.map().is_member(hosted.id(), hosted.group().node()));
        let Some(hosted) = hosted else { return TopicKnowledge::Unknown };
        let is_replaying = hosted.group().is_replaying();
        match hosted.state().topic(topic.as_str()).as_ref().and_then(describe_topic) {
            Some(description) => TopicKnowledge::Known(description),
            // A route without this group's queues would be kept by clients for half a minute.
            None if is_replaying => TopicKnowledge::Unknown,
            None => TopicKnowledge::Absent,
        }
    }

    fn consumer_group(&self, consumer_group: &ConsumerGroupName) -> Option<ConsumerGroupDescription> {
        self.executor.groups().find_map(|hosted| {
            let view = hosted.state().consumer_group(consumer_group.as_str())?;
            Some(describe_consumer_group(&view, &hosted.state().group_attributes(view.id)))
        })
    }

    fn auto_create_topics(&self) -> bool {
        self.auto_create_topics
    }

    fn default_queues(&self) -> u32 {
        self.default_queues
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.maps.changes()
    }
}
