//! Where things are: groups, their members, and the topics they carry.
//!
//! A broker answers from its configuration and the applied state of the groups it hosts; a
//! nameserver from what leaders registered. Neither answer names a leader: routes must not change
//! when one does.

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::{ConsumerGroupName, GroupId, GroupName, NodeId, TopicName};
use ledgermq_proto::raft::GroupIdentity;
use tokio::sync::watch;

use crate::request::{ConsumerGroupDescription, TopicDescription};

pub trait Topology: Send + Sync + 'static {
    /// All groups of the cluster. `None` while they are not all known: the edge then holds
    /// requests, because a partial route is worse than a late one.
    fn cluster(&self) -> Option<Arc<ClusterView>>;

    /// The identity of a group, if it is known here. No other group of that name executes this node's requests.
    fn identity(&self, _group: &GroupName) -> Option<GroupIdentity> {
        None
    }

    /// Whether `add-group` has made the group a part of the cluster. Otherwise only a configuration may have it.
    fn is_added(&self, _group: &GroupName) -> bool {
        true
    }

    /// Whether the directory says that the group was removed from the cluster.
    fn is_removed(&self, _group: &GroupName) -> bool {
        false
    }

    fn zone(&self, _node: NodeId) -> Option<String> {
        None
    }

    /// What is known here about a topic in one group, without asking anybody.
    fn topic(&self, group: &GroupName, topic: &TopicName) -> TopicKnowledge;

    /// The settings of a consumer group, if they are known here.
    fn consumer_group(&self, consumer_group: &ConsumerGroupName) -> Option<ConsumerGroupDescription>;

    /// Whether a topic that is not there is created by its first send.
    fn auto_create_topics(&self) -> bool;

    /// Queues that such a topic gets in each group.
    fn default_queues(&self) -> u32;

    /// Changes value whenever `cluster` or `topic` may answer differently.
    fn changes(&self) -> watch::Receiver<u64>;
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusterView {
    pub name: String,
    pub groups: BTreeMap<GroupName, GroupView>,
}

impl ClusterView {
    pub fn group_by_id(&self, id: GroupId) -> Option<&GroupView> {
        self.groups.values().find(|group| group.id == id)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupView {
    pub id: GroupId,
    pub name: GroupName,
    /// In a fixed order.
    pub members: Vec<MemberView>,
    /// The leader of the newest term heard of; a hint for where to begin.
    pub leader_hint: Option<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberView {
    pub node: NodeId,
    /// `host:port` where other nodes reach it.
    pub peer_address: String,
    /// `host:port` where clients reach it.
    pub client_address: String,
    /// `host:port` of its port for this broker group alone, for clients that identify a group by an address; empty
    /// if it has none.
    pub group_address: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopicKnowledge {
    Known(TopicDescription),
    /// Not in the state here. The state may be behind the leader's.
    Absent,
    /// Nothing about this group's topics is known here.
    Unknown,
}

/// The broker group that has the users. Groups that are added have higher ids.
pub fn home_of(cluster: &ClusterView) -> Option<&GroupView> {
    cluster.groups.values().min_by_key(|group| group.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_home_is_the_broker_group_with_the_lowest_id_whatever_its_name() {
        let group = |id, name: &str| {
            let name = GroupName::parse(name).expect("a name");
            (name.clone(), GroupView { id: GroupId(id), name, members: Vec::new(), leader_hint: None })
        };
        let groups = BTreeMap::from([group(2, "a"), group(1, "b"), group(3, "c")]);
        let cluster = ClusterView { name: "test".to_owned(), groups };
        assert_eq!(home_of(&cluster).map(|home| home.name.as_str()), Some("b"));
        assert_eq!(home_of(&ClusterView::default()), None);
    }
}
