//! What the leader of the home group reads about partition groups.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;

use super::{Group, GroupHeader, GroupMember, GroupPhase, GroupRefusal};
use crate::directory::Directory;
use crate::directory::catalog::CatalogTopic;
use crate::kafka::commands::assignments::{AssignmentBasis, Ownership};
use crate::kafka::commands::partition_groups::MemberRef;
use crate::kafka::{HasKafka, Kafka};
use crate::kernel::state::State;
use crate::names::CatalogId;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionGroupView {
    pub header: GroupHeader,
    /// The oldest first.
    pub members: Vec<Arc<GroupMember>>,
    /// Present if the broker assigns the partitions.
    pub assignment: Option<BrokerAssignment>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerAssignment {
    pub basis: Arc<AssignmentBasis>,
    /// In the order of the members.
    pub ownership: Vec<Arc<Ownership>>,
}

/// A group as one of its members sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberView {
    pub header: GroupHeader,
    pub member: Arc<GroupMember>,
    /// Present if the broker assigns the partitions.
    pub ownership: Option<Arc<Ownership>>,
    /// The id of the member that computes the assignment; empty if it has left.
    pub leader: String,
    /// All members, if this one is the leader of a generation. Otherwise empty.
    pub members: Vec<Arc<GroupMember>>,
}

/// The offsets of a group in one topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicOffsets {
    pub topic: Arc<CatalogTopic>,
    pub partitions: Vec<FetchedOffset>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchedOffset {
    pub partition: u32,
    /// -1 if the group has committed none.
    pub offset: i64,
    pub metadata: String,
    /// An open transaction has another offset for the partition.
    pub is_pending: bool,
}

fn view(group: &Group) -> PartitionGroupView {
    let ownership = || group.members.keys().map(|key| group.ownership.get(key).cloned().unwrap_or_default());
    let assignment =
        group.basis.clone().map(|basis| BrokerAssignment { basis, ownership: ownership().collect() });
    PartitionGroupView {
        header: shown_header(group),
        members: group.members.values().cloned().collect(),
        assignment,
    }
}

/// A group whose partitions the broker assigns shows the phase Joining until every member has reached its target.
fn shown_header(group: &Group) -> GroupHeader {
    let mut header = group.header.clone();
    if !group.ownership.values().all(|own| own.is_reconciled(header.generation)) {
        header.phase = GroupPhase::Joining;
    }
    header
}

impl Kafka {
    fn topic_offsets(
        &self,
        directory: &Directory,
        name: &str,
        topic: CatalogId,
        partitions: impl Iterator<Item = u32>,
    ) -> Option<TopicOffsets> {
        let group = self.groups.named(name).map(|(_, group)| group);
        let fetch = |partition| {
            let stored = group.and_then(|group| group.offsets.get(&(topic, partition)));
            FetchedOffset {
                partition,
                offset: stored.map_or(-1, |stored| stored.offset.cast_signed()),
                metadata: stored.map(|stored| stored.metadata.clone()).unwrap_or_default(),
                is_pending: self.has_pending_offset(name, topic, partition),
            }
        };
        let topic = Arc::clone(directory.catalog().get(topic)?);
        Some(TopicOffsets { topic, partitions: partitions.map(fetch).collect() })
    }
}

/// The topics in which a group has offsets.
fn topics_of(group: &Group) -> impl Iterator<Item = CatalogId> {
    let after = |topic: &CatalogId| {
        let mut later = group.offsets.range((Bound::Excluded((*topic, u32::MAX)), Bound::Unbounded));
        later.next().map(|((topic, _), _)| *topic)
    };
    std::iter::successors(group.offsets.keys().next().map(|(topic, _)| *topic), after)
}

impl<S: HasKafka> State<S> {
    pub fn partition_group(&self, name: &str) -> Option<PartitionGroupView> {
        self.applied_state().kafka().groups.named(name).map(|(_, group)| view(group))
    }

    /// Whether the group has members, and the broker assigns their partitions.
    pub fn assigns_partitions(&self, name: &str) -> bool {
        self.applied_state().kafka().groups.named(name).is_some_and(|(_, group)| !group.ownership.is_empty())
    }

    pub fn has_partition_groups(&self) -> bool {
        !self.applied_state().kafka().groups.groups.is_empty()
    }

    /// The first `max` groups by name after `after`, each with its number of members.
    pub fn partition_groups_after(&self, after: &str, max: usize) -> Vec<(GroupHeader, usize)> {
        let applied = self.applied_state();
        let all = &applied.kafka().groups;
        let keys = all.names.range::<str, _>((Bound::Excluded(after), Bound::Unbounded)).map(|(_, key)| key);
        let groups = keys.filter_map(|key| all.groups.get(key)).take(max);
        groups.map(|group| (shown_header(group), group.members.len())).collect()
    }

    /// The names of the groups that have offsets in a topic.
    pub fn partition_groups_of(&self, topic: &str) -> Vec<String> {
        let applied = self.applied_state();
        let Some((topic, _)) = applied.directory().catalog().named(topic) else { return Vec::new() };
        let all = &applied.kafka().groups;
        let groups =
            all.readers.range((topic, 0)..=(topic, u64::MAX)).filter_map(|(_, key)| all.groups.get(key));
        groups.map(|group| group.header.name.clone()).collect()
    }

    /// The groups that have members.
    pub fn active_partition_groups(&self) -> Vec<PartitionGroupView> {
        let applied = self.applied_state();
        applied.kafka().groups.groups.values().filter(|group| !group.members.is_empty()).map(view).collect()
    }

    /// Up to `max` groups without members that were last used before their limit, each with that time.
    pub fn idle_partition_groups(
        &self,
        with_offsets_before: UnixMillis,
        without_offsets_before: UnixMillis,
        max: usize,
    ) -> Vec<(String, UnixMillis)> {
        let applied = self.applied_state();
        let idle = applied.kafka().groups.groups.values().filter(|group| {
            let limit = if group.offsets.is_empty() { without_offsets_before } else { with_offsets_before };
            group.members.is_empty() && group.header.used_at < limit
        });
        idle.take(max).map(|group| (group.header.name.clone(), group.header.used_at)).collect()
    }

    /// The generation of `member` is not checked.
    pub fn partition_group_member(&self, name: &str, member: &MemberRef) -> Result<MemberView, GroupRefusal> {
        let applied = self.applied_state();
        let (_, group) = applied.kafka().groups.named(name).ok_or(GroupRefusal::UnknownMember)?;
        let (key, found) = group.member(&member.id, member.instance_id.as_deref())?;
        let leader = group.leader().map(|leader| leader.profile.id.clone()).unwrap_or_default();
        let leads = leader == member.id && !found.is_joining;
        let members = if leads { group.members.values().cloned().collect() } else { Vec::new() };
        let ownership = group.ownership.get(&key).cloned();
        Ok(MemberView { header: group.header.clone(), member: Arc::clone(found), ownership, leader, members })
    }

    /// The result of a heartbeat.
    pub fn check_heartbeat(&self, name: &str, member: &MemberRef) -> Result<(), GroupRefusal> {
        let applied = self.applied_state();
        let (_, group) = applied.kafka().groups.named(name).ok_or(GroupRefusal::UnknownMember)?;
        group.current(member)?;
        if group.header.phase == GroupPhase::Joining { Err(GroupRefusal::Rebalancing) } else { Ok(()) }
    }

    /// The offsets of a group in these partitions. Topics that the catalog does not have are omitted.
    pub fn partition_offsets(&self, name: &str, wanted: &[(&str, &[u32])]) -> Vec<TopicOffsets> {
        let applied = self.applied_state();
        let of_topic = |(topic, partitions): &(&str, &[u32])| {
            applied.kafka().topic_offsets(
                applied.directory(),
                name,
                applied.directory().catalog().named(topic)?.0,
                partitions.iter().copied(),
            )
        };
        wanted.iter().filter_map(of_topic).collect()
    }

    /// The committed offsets of a group in the topics `only`, or in all topics if that is empty.
    pub fn committed_partition_offsets(&self, name: &str, only: &[String]) -> Vec<TopicOffsets> {
        let applied = self.applied_state();
        let Some((_, group)) = applied.kafka().groups.named(name) else { return Vec::new() };
        let named: BTreeSet<CatalogId> =
            only.iter().filter_map(|topic| Some(applied.directory().catalog().named(topic)?.0)).collect();
        let of_topic = |topic| {
            let committed = group.offsets.range((topic, 0)..=(topic, u32::MAX));
            applied.kafka().topic_offsets(
                applied.directory(),
                name,
                topic,
                committed.map(|((_, partition), _)| *partition),
            )
        };
        topics_of(group)
            .filter(|topic| only.is_empty() || named.contains(topic))
            .filter_map(of_topic)
            .collect()
    }
}
