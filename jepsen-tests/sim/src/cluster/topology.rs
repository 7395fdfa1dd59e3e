//! What a simulated node knows. Each learns of an added or removed broker group after another delay.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_broker::execution::{Executor, describe_topic};
use ledgermq_common::{ConsumerGroupName, GroupId, GroupName, NodeId, TopicName};
use ledgermq_edge::request::ConsumerGroupDescription;
use ledgermq_edge::request::topology::{ClusterView, GroupView, MemberView, TopicKnowledge, Topology};
use ledgermq_proto::admin::GroupState;
use ledgermq_state::BrokerState;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Cluster, GROUPS, group_name};
use crate::node::{CLUSTER, peer_address};
use crate::workload::node_number;

pub const LAST_GROUP: u32 = 3;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    #[default]
    Standby,
    Added,
    Removed,
}

pub struct SimTopology {
    executor: Arc<Executor>,
    phase: Arc<Mutex<Phase>>,
    changes: watch::Sender<u64>,
}

pub fn last_group_is(home: &BrokerState, state: GroupState) -> bool {
    home.group_list().groups.iter().any(|group| group.id == LAST_GROUP && group.state == state as u32)
}

impl SimTopology {
    pub fn start(cluster: &Arc<Cluster>, index: usize, executor: &Arc<Executor>) -> Arc<Self> {
        let (executor, phase) = (Arc::clone(executor), Arc::clone(&cluster.nodes[index].last_group));
        let topology = Arc::new(Self { executor, phase, changes: watch::Sender::new(0) });
        tokio::spawn(Arc::clone(&topology).learn(Arc::clone(cluster), index));
        topology
    }

    async fn learn(self: Arc<Self>, cluster: Arc<Cluster>, index: usize) {
        loop {
            tokio::time::sleep(Duration::from_millis(170 * node_number(index))).await;
            let newest = match cluster.nodes[index].replica(1) {
                Some(home) if last_group_is(home.state(), GroupState::Removed) => Phase::Removed,
                _ => cluster.nodes.iter().map(|node| *node.last_group.lock()).max().unwrap_or_default(),
            };
            if std::mem::replace(&mut *self.phase.lock(), newest) != newest {
                self.changes.send_modify(|count| *count += 1);
            }
        }
    }
}

impl Topology for SimTopology {
    fn cluster(&self) -> Option<Arc<ClusterView>> {
        let member = |node| MemberView {
            node: NodeId(node_number(node)),
            peer_address: peer_address(node),
            client_address: String::new(),
            group_address: String::new(),
        };
        let known =
            GROUPS.into_iter().filter(|(id, _)| *id != LAST_GROUP || *self.phase.lock() == Phase::Added);
        let groups = known.map(|(id, members)| {
            let (name, members) = (group_name(id), members.map(member).into());
            (name.clone(), GroupView { id: GroupId(id), name, members, leader_hint: None })
        });
        Some(Arc::new(ClusterView { name: CLUSTER.to_owned(), groups: groups.collect() }))
    }

    fn is_removed(&self, group: &GroupName) -> bool {
        *group == group_name(LAST_GROUP) && *self.phase.lock() == Phase::Removed
    }

    fn topic(&self, group: &GroupName, topic: &TopicName) -> TopicKnowledge {
        let Some(hosted) = self.executor.group(group) else { return TopicKnowledge::Unknown };
        match hosted.state().topic(topic.as_str()).as_ref().and_then(describe_topic) {
            Some(description) => TopicKnowledge::Known(description),
            None if hosted.group().is_replaying() => TopicKnowledge::Unknown,
            None => TopicKnowledge::Absent,
        }
    }

    fn consumer_group(&self, _: &ConsumerGroupName) -> Option<ConsumerGroupDescription> {
        None
    }

    fn auto_create_topics(&self) -> bool {
        false
    }

    fn default_queues(&self) -> u32 {
        1
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}
