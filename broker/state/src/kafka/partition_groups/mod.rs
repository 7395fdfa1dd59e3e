//! Partition groups: consumer groups whose members divide the partitions of the catalog among themselves. The home
//! group stores them with their offsets (ADR 0074). Every step of a rebalance is a log entry, so a new leader
//! continues it; only the timers are in the leader's memory.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `PartitionGroup` | `G` 3, group key u64 | [`GroupHeader`] |
//! | `PartitionGroupMember` | `G` 4, group key u64, member key u64 | [`GroupMember`] |
//! | `PartitionOffset` | `G` 5, group key u64, catalog id u32, partition u32 | [`StoredOffset`] |
//!
//! A new group gets the key after the greatest one in use. A member's key is the index of the entry by which it first
//! joined, so members are ordered by age.

mod membership;
mod offsets;
mod ownership;
pub(crate) mod queries;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::BytesMut;
use ledgermq_common::LogIndex;
use ledgermq_common::clock::UnixMillis;

use super::Kafka;
use super::commands::assignments::{AssignmentBasis, Ownership};
use super::commands::partition_groups::{ExpirePartitionGroups, MemberProfile, MemberRef, Opaque, RequestId};
use crate::encoding::encoded::{Encoded, encoded_fields};
use crate::encoding::record::Record;
use crate::encoding::record_keys::{RecordKey, kinds};
use crate::encoding::wire::{FieldReader, MalformedField};
use crate::kernel::Kernel;
use crate::kernel::inconsistency::{Inconsistency, require};
use crate::kernel::time::Rewind;
use crate::names::CatalogId;

const PARTITION_GROUPS_MAX: usize = 100_000;
pub const PARTITION_GROUP_MEMBERS_MAX: usize = 4_096;
/// The subscriptions of one group, and separately its assignments. Both travel in one message.
pub const GROUP_METADATA_BYTES_MAX: usize = 4 << 20;
/// The members of all groups.
const MEMBERS_BYTES_MAX: usize = 256 << 20;
/// The offsets of one group, which travel in one message.
const GROUP_OFFSETS_BYTES_MAX: usize = 12 << 20;
/// The offsets of all groups.
const OFFSETS_BYTES_MAX: usize = 256 << 20;
/// What a member, an assignor or an offset counts for besides its texts.
const ENTRY_BYTES: usize = 96;

pub(crate) type GroupKey = u64;
type MemberKey = u64;

/// The result of a command. A command with several members or offsets has an outcome for each.
pub type GroupOutcome = Result<Vec<Result<(), GroupRefusal>>, GroupRefusal>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum GroupRefusal {
    #[error("the group does not exist")]
    UnknownGroup,
    #[error("the group has no such member")]
    UnknownMember,
    #[error("the group has another generation")]
    IllegalGeneration,
    #[error("another member has taken over the instance id")]
    Fenced,
    #[error("the group is rebalancing")]
    Rebalancing,
    #[error("the members have no assignor in common")]
    InconsistentProtocol,
    #[error("the group has members")]
    NotEmpty,
    #[error("the partition does not exist")]
    UnknownPartition,
    #[error("a limit on groups or members is reached")]
    Full,
    #[error("a limit on committed offsets is reached")]
    OffsetsFull,
    #[error("the member has given up a partition since this epoch")]
    StaleEpoch,
    #[error("a member with this instance id has not left")]
    UnreleasedInstance,
}

/// The numbers are stored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum GroupPhase {
    #[default]
    Empty = 0,
    /// The members are rejoining.
    Joining = 1,
    /// The group's leader is computing the assignment.
    Syncing = 2,
    Stable = 3,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupHeader {
    pub name: String,
    /// Empty until the first member joins.
    pub protocol_type: String,
    /// The assignor of the generation.
    pub protocol: String,
    pub generation: u32,
    /// The key of the member that computes the assignment.
    leader: MemberKey,
    pub phase: GroupPhase,
    pub phase_began: LogIndex,
    /// The last entry by which a member joined or left.
    pub version: LogIndex,
    /// When the last member left, or the last commit after that.
    pub used_at: UnixMillis,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupMember {
    pub profile: MemberProfile,
    /// It has joined the rebalance and waits for the next generation.
    pub is_joining: bool,
    pub assignment: Opaque,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoredOffset {
    /// The two's complement of the committed number.
    pub(crate) offset: u64,
    pub(crate) metadata: String,
    written_at: LogIndex,
    request: RequestId,
}

/// The private fields are derived from the others, which are stored.
#[derive(Debug, Default)]
pub(crate) struct Group {
    pub(crate) header: GroupHeader,
    pub(crate) members: BTreeMap<MemberKey, Arc<GroupMember>>,
    pub(crate) offsets: BTreeMap<(CatalogId, u32), StoredOffset>,
    /// Present if the broker assigns the partitions.
    pub(crate) basis: Option<Arc<AssignmentBasis>>,
    pub(crate) ownership: BTreeMap<MemberKey, Arc<Ownership>>,
    member_keys: BTreeMap<String, MemberKey>,
    profile_bytes: usize,
    offset_bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct PartitionGroups {
    pub(crate) groups: BTreeMap<GroupKey, Group>,
    pub(crate) names: BTreeMap<String, GroupKey>,
    /// The groups that have offsets in each topic.
    pub(crate) readers: BTreeSet<(CatalogId, GroupKey)>,
    member_bytes: usize,
    offset_bytes: usize,
}

impl MemberProfile {
    pub fn subscription(&self, protocol: &str) -> Option<&Opaque> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, subscription)| subscription)
    }

    fn bytes(&self) -> usize {
        let protocols = self.protocols.iter().map(|(name, value)| ENTRY_BYTES + name.len() + value.0.len());
        let instance_id = self.instance_id.as_ref().map_or(0, String::len);
        ENTRY_BYTES
            + self.id.len()
            + instance_id
            + self.client_id.len()
            + self.host.len()
            + protocols.sum::<usize>()
    }
}

impl GroupHeader {
    /// Clients have a signed 32-bit generation.
    pub const fn next_generation(&self) -> u32 {
        self.generation % i32::MAX.cast_unsigned() + 1
    }
}

impl GroupMember {
    fn bytes(&self) -> usize {
        self.profile.bytes() + self.assignment.0.len()
    }
}

impl StoredOffset {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.metadata.len()
    }
}

impl Group {
    pub(crate) fn leader(&self) -> Option<&Arc<GroupMember>> {
        self.members.get(&self.header.leader)
    }

    fn with_id(&self, id: &str) -> Option<(MemberKey, &Arc<GroupMember>)> {
        let key = *self.member_keys.get(id)?;
        Some((key, self.members.get(&key)?))
    }

    fn with_instance(&self, instance_id: &str) -> Option<(MemberKey, &Arc<GroupMember>)> {
        let mut members = self.members.iter().map(|(key, member)| (*key, member));
        members.find(|(_, member)| member.profile.instance_id.as_deref() == Some(instance_id))
    }

    /// The member with this id, which must also own the instance id if one is given.
    pub(crate) fn member(
        &self,
        id: &str,
        instance_id: Option<&str>,
    ) -> Result<(MemberKey, &Arc<GroupMember>), GroupRefusal> {
        let found = self.with_id(id);
        let Some(instance_id) = instance_id else { return found.ok_or(GroupRefusal::UnknownMember) };
        match found.filter(|(_, member)| member.profile.instance_id.as_deref() == Some(instance_id)) {
            Some(found) => Ok(found),
            None if self.with_instance(instance_id).is_some() => Err(GroupRefusal::Fenced),
            None => Err(GroupRefusal::UnknownMember),
        }
    }

    /// As [`Self::member`], for a request that must be of the present generation.
    pub(crate) fn current(&self, of: &MemberRef) -> Result<(MemberKey, &Arc<GroupMember>), GroupRefusal> {
        let found = self.member(&of.id, of.instance_id.as_deref())?;
        (of.generation == Some(self.ownership.get(&found.0).map_or(self.header.generation, |own| own.epoch)))
            .then_some(found)
            .ok_or(GroupRefusal::IllegalGeneration)
    }
}

impl PartitionGroups {
    pub(crate) fn named(&self, name: &str) -> Option<(GroupKey, &Group)> {
        let key = *self.names.get(name)?;
        Some((key, self.groups.get(&key)?))
    }

    /// Checks the limits for a member that joins or changes, and for `more_bytes` that go with it.
    fn check_room(
        &self,
        group: Option<&Group>,
        before: Option<&MemberProfile>,
        after: &MemberProfile,
        more_bytes: usize,
    ) -> Result<(), GroupRefusal> {
        let growth = after.bytes().saturating_sub(before.map_or(0, MemberProfile::bytes));
        let (members, profile_bytes) =
            group.map_or((0, 0), |group| (group.members.len(), group.profile_bytes));
        let is_full = (group.is_none() && self.groups.len() >= PARTITION_GROUPS_MAX)
            || (before.is_none() && members >= PARTITION_GROUP_MEMBERS_MAX)
            || profile_bytes + growth > GROUP_METADATA_BYTES_MAX
            || (growth + more_bytes > 0 && self.member_bytes + growth + more_bytes > MEMBERS_BYTES_MAX);
        if is_full { Err(GroupRefusal::Full) } else { Ok(()) }
    }

    /// Replaces or removes a member.
    fn set_member(&mut self, group: GroupKey, key: MemberKey, member: Option<Arc<GroupMember>>) {
        let group = self.groups.entry(group).or_default();
        if let Some(old) = group.members.remove(&key) {
            group.member_keys.remove(&old.profile.id);
            group.profile_bytes -= old.profile.bytes();
            self.member_bytes -= old.bytes();
        }
        if let Some(new) = member {
            group.member_keys.insert(new.profile.id.clone(), key);
            group.profile_bytes += new.profile.bytes();
            self.member_bytes += new.bytes();
            group.members.insert(key, new);
        }
    }

    /// Replaces or removes an offset.
    fn set_offset(
        &mut self,
        (key, topic, partition): (GroupKey, CatalogId, u32),
        offset: Option<StoredOffset>,
    ) {
        let group = self.groups.entry(key).or_default();
        let added = offset.as_ref().map_or(0, StoredOffset::bytes);
        let old = match offset {
            Some(offset) => group.offsets.insert((topic, partition), offset),
            None => group.offsets.remove(&(topic, partition)),
        };
        let removed = old.as_ref().map_or(0, StoredOffset::bytes);
        group.offset_bytes = group.offset_bytes + added - removed;
        self.offset_bytes = self.offset_bytes + added - removed;
        if group.offsets.range((topic, 0)..=(topic, u32::MAX)).next().is_some() {
            self.readers.insert((topic, key));
        } else {
            self.readers.remove(&(topic, key));
        }
    }
}

impl Kafka {
    /// Returns the key of the group, which is created if it does not exist.
    fn partition_group_or_new(&mut self, kernel: &mut Kernel, name: &str) -> GroupKey {
        let all = &mut self.groups;
        if let Some(key) = all.names.get(name) {
            return *key;
        }
        let key = all.groups.last_key_value().map_or(1, |(last, _)| last + 1);
        let header = GroupHeader { name: name.to_owned(), used_at: kernel.scalars.now, ..Default::default() };
        all.groups.insert(key, Group { header, ..Group::default() });
        all.names.insert(name.to_owned(), key);
        kernel.dirty.insert(RecordKey::PartitionGroup(key));
        key
    }

    fn change_group_header(
        &mut self,
        kernel: &mut Kernel,
        key: GroupKey,
        change: impl FnOnce(&mut GroupHeader),
    ) {
        if let Some(group) = self.groups.groups.get_mut(&key) {
            change(&mut group.header);
            kernel.dirty.insert(RecordKey::PartitionGroup(key));
        }
    }

    pub(crate) fn delete_partition_group(&mut self, kernel: &mut Kernel, name: &str) -> GroupOutcome {
        let all = &mut self.groups;
        let (key, group) = all.named(name).ok_or(GroupRefusal::UnknownGroup)?;
        if !group.members.is_empty() {
            return Err(GroupRefusal::NotEmpty);
        }
        all.names.remove(name);
        let group = all.groups.remove(&key).unwrap_or_default();
        all.offset_bytes -= group.offset_bytes;
        if group.basis.is_some() {
            kernel.dirty.insert(RecordKey::AssignmentBasis(key));
        }
        for (topic, partition) in group.offsets.into_keys() {
            all.readers.remove(&(topic, key));
            kernel.dirty.insert(RecordKey::PartitionOffset((key, topic, partition)));
        }
        kernel.dirty.insert(RecordKey::PartitionGroup(key));
        Ok(Vec::new())
    }

    pub(crate) fn expire_partition_groups(
        &mut self,
        kernel: &mut Kernel,
        command: &ExpirePartitionGroups,
    ) -> GroupOutcome {
        let expire = |(name, used_at): &(String, UnixMillis)| match self.groups.named(name) {
            Some((_, group)) if group.header.used_at != *used_at => Err(GroupRefusal::NotEmpty),
            _ => self.delete_partition_group(kernel, name).map(drop),
        };
        Ok(command.groups.iter().map(expire).collect())
    }
}

impl Encoded for GroupPhase {
    fn put(&self, out: &mut BytesMut) {
        (*self as u8).put(out);
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let phases = [Self::Empty, Self::Joining, Self::Syncing, Self::Stable];
        phases.get(usize::from(reader.u8(field)?)).copied().ok_or_else(|| reader.malformed(field))
    }
}

encoded_fields!(GroupHeader {
    name,
    protocol_type,
    protocol,
    generation,
    leader,
    phase,
    phase_began,
    version,
    used_at,
});
encoded_fields!(GroupMember { profile, is_joining, assignment });
encoded_fields!(StoredOffset { offset, metadata, written_at, request });

impl Record for kinds::PartitionGroup {
    type Owner = Kafka;
    type Value = Arc<GroupHeader>;

    fn get(kafka: &Kafka, key: GroupKey) -> Option<Self::Value> {
        kafka.groups.groups.get(&key).map(|group| Arc::new(group.header.clone()))
    }

    fn keys(kafka: &Kafka) -> impl Iterator<Item = GroupKey> {
        kafka.groups.groups.keys().copied()
    }

    fn load(kafka: &mut Kafka, key: GroupKey, header: Self::Value) -> bool {
        kafka.groups.names.insert(header.name.clone(), key);
        kafka.groups.groups.entry(key).or_default().header = Arc::unwrap_or_clone(header);
        true
    }
}

impl Record for kinds::PartitionGroupMember {
    type Owner = Kafka;
    type Value = Arc<GroupMember>;

    fn get(kafka: &Kafka, (group, key): Self::Key) -> Option<Self::Value> {
        kafka.groups.groups.get(&group)?.members.get(&key).cloned()
    }

    fn keys(kafka: &Kafka) -> impl Iterator<Item = Self::Key> {
        let groups = kafka.groups.groups.iter();
        groups.flat_map(|(&key, group)| group.members.keys().map(move |&member| (key, member)))
    }

    fn load(kafka: &mut Kafka, (group, key): Self::Key, member: Self::Value) -> bool {
        kafka.groups.set_member(group, key, Some(member));
        true
    }
}

impl Record for kinds::PartitionOffset {
    type Owner = Kafka;
    type Value = StoredOffset;

    fn get(kafka: &Kafka, (group, topic, partition): Self::Key) -> Option<StoredOffset> {
        kafka.groups.groups.get(&group)?.offsets.get(&(topic, partition)).cloned()
    }

    fn keys(kafka: &Kafka) -> impl Iterator<Item = Self::Key> {
        let groups = kafka.groups.groups.iter();
        groups.flat_map(|(&key, group)| {
            group.offsets.keys().map(move |&(topic, partition)| (key, topic, partition))
        })
    }

    fn load(kafka: &mut Kafka, key: Self::Key, offset: StoredOffset) -> bool {
        kafka.groups.set_offset(key, Some(offset));
        true
    }
}

impl Kafka {
    pub(super) fn rewind_partition_groups(&mut self, kernel: &mut Kernel, rewind: Rewind) {
        for (key, group) in &mut self.groups.groups {
            if rewind.cap(&mut group.header.used_at) {
                kernel.dirty.insert(RecordKey::PartitionGroup(*key));
            }
        }
    }
}

impl PartitionGroups {
    pub(super) fn check_invariants(&self) -> Result<(), Inconsistency> {
        require(self.names.len() == self.groups.len(), "names of partition groups", 0u32)?;
        self.groups.iter().try_for_each(|(&key, group)| {
            require(group.member_keys.len() == group.members.len(), "members of partition group", key)?;
            require(
                group.ownership.keys().all(|member| group.members.contains_key(member)),
                "ownership in partition group",
                key,
            )?;
            require(
                group.offsets.keys().all(|(topic, _)| self.readers.contains(&(*topic, key))),
                "offsets of partition group",
                key,
            )
        })
    }
}
