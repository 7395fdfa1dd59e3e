//! The rebalance of a partition group whose members assign the partitions.
//!
//! | Event | Empty | Joining | Syncing | Stable |
//! |---|---|---|---|---|
//! | a new member joins | Joining | waits | Joining | Joining |
//! | a member joins with other subscriptions | | waits | Joining | Joining |
//! | a member joins with the same ones | | waits | keeps its generation | keeps it; Joining if it is the leader |
//! | a static member restarts | | waits | Joining | takes over its assignment, unless the assignor changes |
//! | a member leaves or expires | | | Joining | Joining |
//! | every member waits | | Syncing, or Empty without members: a new generation | | |
//! | the leader assigns | | rejected | Stable | ignored |
//! | the rebalance times out | | dynamic members that do not wait are removed; a new generation | the leader is removed | |

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::{
    GROUP_METADATA_BYTES_MAX, Group, GroupKey, GroupMember, GroupOutcome, GroupPhase, GroupRefusal,
    MEMBERS_BYTES_MAX, MemberKey,
};
use crate::encoding::record_keys::RecordKey;
use crate::kafka::Kafka;
use crate::kafka::commands::partition_groups::{
    AssignPartitions, ExpireGroupMembers, JoinPartitionGroup, LeavePartitionGroup, MemberProfile, MemberRef,
    Opaque, TimeOutRebalance,
};
use crate::kernel::Kernel;

impl Group {
    /// The member that a join continues: the one with its id, or an earlier run of a static member.
    fn joined_as(
        &self,
        join: &JoinPartitionGroup,
    ) -> Result<Option<(MemberKey, &Arc<GroupMember>)>, GroupRefusal> {
        let instance_id = join.member.instance_id.as_deref();
        match self.member(&join.member.id, instance_id) {
            Ok(found) => Ok(Some(found)),
            Err(_) if join.is_new && self.with_id(&join.member.id).is_none() => {
                Ok(instance_id.and_then(|instance_id| self.with_instance(instance_id)))
            }
            Err(refusal) => Err(refusal),
        }
    }

    fn accepts_protocols(&self, join: &JoinPartitionGroup, joined_as: Option<MemberKey>) -> bool {
        let others = || self.members.iter().filter(|(key, _)| Some(**key) != joined_as);
        let is_common = |name: &str| others().all(|(_, other)| other.profile.subscription(name).is_some());
        !join.protocol_type.is_empty()
            && (self.members.is_empty() || join.protocol_type == self.header.protocol_type)
            && join.member.protocols.iter().any(|(name, _)| is_common(name))
    }

    /// Of the assignors that all members support, the one that most of them prefer.
    fn elect_protocol(&self) -> String {
        let profiles = || self.members.values().map(|member| &member.profile);
        let Some(oldest) = profiles().next() else { return String::new() };
        let names = oldest.protocols.iter().map(|(name, _)| name.as_str());
        let common: Vec<&str> =
            names.filter(|name| profiles().all(|profile| profile.subscription(name).is_some())).collect();
        let votes = |candidate: &str| {
            let prefers = |profile: &&MemberProfile| {
                let mut names = profile.protocols.iter().map(|(name, _)| name.as_str());
                names.find(|name| common.contains(name)) == Some(candidate)
            };
            profiles().filter(prefers).count()
        };
        common
            .iter()
            .min_by_key(|name| Reverse(votes(name)))
            .map(|name| (*name).to_owned())
            .unwrap_or_default()
    }

    fn leaving(&self, of: &MemberRef) -> Result<MemberKey, GroupRefusal> {
        match of.instance_id.as_deref() {
            Some(instance_id) if of.id.is_empty() => {
                self.with_instance(instance_id).ok_or(GroupRefusal::UnknownMember)
            }
            instance_id => self.member(&of.id, instance_id),
        }
        .map(|(key, _)| key)
    }
}

impl Kafka {
    pub(crate) fn join_partition_group(
        &mut self,
        kernel: &mut Kernel,
        join: JoinPartitionGroup,
    ) -> GroupOutcome {
        let (all, empty) = (&self.groups, Group::default());
        let existing = all.named(&join.group).map(|(_, group)| group);
        let group = existing.unwrap_or(&empty);
        if !group.ownership.is_empty() {
            return Err(GroupRefusal::Rebalancing);
        }
        let before = group.joined_as(&join)?.map(|(key, member)| (key, Arc::clone(member)));
        if before.as_ref().is_some_and(|(_, old)| join.member.request.is_superseded_by(old.profile.request)) {
            return Ok(Vec::new());
        }
        if !group.accepts_protocols(&join, before.as_ref().map(|(key, _)| *key)) {
            return Err(GroupRefusal::InconsistentProtocol);
        }
        all.check_room(existing, before.as_ref().map(|(_, old)| &old.profile), &join.member, 0)?;
        let (phase, leader) = (group.header.phase, group.header.leader);
        let is_restart = before.as_ref().is_some_and(|(_, old)| old.profile.id != join.member.id);
        let is_same = before.as_ref().is_some_and(|(_, old)| old.profile.protocols == join.member.protocols);
        let member_key = before.as_ref().map_or(kernel.applying_index.get(), |(key, _)| *key);
        let assignment = before.map(|(_, old)| old.assignment.clone()).unwrap_or_default();

        let key = self.partition_group_or_new(kernel, &join.group);
        self.set_basis(kernel, key, None);
        self.change_group_header(kernel, key, |header| header.protocol_type = join.protocol_type);
        self.put_member(
            kernel,
            key,
            member_key,
            GroupMember { profile: join.member, is_joining: false, assignment },
        );
        self.mark_members_changed(kernel, key);
        let keeps_generation = match phase {
            GroupPhase::Empty | GroupPhase::Joining => false,
            GroupPhase::Syncing => is_same && !is_restart,
            GroupPhase::Stable if is_restart => {
                self.partition_group(key).is_some_and(|group| group.elect_protocol() == group.header.protocol)
            }
            // The leader rejoins when the partitions of the subscribed topics have changed.
            GroupPhase::Stable => is_same && member_key != leader,
        };
        if !keeps_generation {
            self.change_member(kernel, key, member_key, |member| member.is_joining = true);
            self.rebalance(kernel, key);
        }
        Ok(Vec::new())
    }

    pub(crate) fn assign_partitions(
        &mut self,
        kernel: &mut Kernel,
        command: AssignPartitions,
    ) -> GroupOutcome {
        let all = &self.groups;
        let (key, group) = all.named(&command.group).ok_or(GroupRefusal::UnknownMember)?;
        let (member, _) = group.current(&command.leader)?;
        if group.header.phase != GroupPhase::Syncing || member != group.header.leader {
            return Ok(Vec::new());
        }
        let known =
            command.assignments.into_iter().filter_map(|(id, value)| Some((group.with_id(&id)?.0, value)));
        let assignments: BTreeMap<MemberKey, Opaque> = known.collect();
        let bytes: usize = assignments.values().map(|value| value.0.len()).sum();
        if bytes > GROUP_METADATA_BYTES_MAX || all.member_bytes + bytes > MEMBERS_BYTES_MAX {
            return Err(GroupRefusal::Full);
        }
        for (member, assignment) in assignments {
            self.change_member(kernel, key, member, |member| member.assignment = assignment);
        }
        self.enter_phase(kernel, key, GroupPhase::Stable);
        Ok(Vec::new())
    }

    pub(crate) fn leave_partition_group(
        &mut self,
        kernel: &mut Kernel,
        command: &LeavePartitionGroup,
    ) -> GroupOutcome {
        let (key, group) = self.groups.named(&command.group).ok_or(GroupRefusal::UnknownMember)?;
        let found: Vec<_> = command.members.iter().map(|member| group.leaving(member)).collect();
        if self.remove_members(kernel, key, found.iter().flatten().copied().collect()) {
            self.rebalance(kernel, key);
        }
        Ok(found.into_iter().map(|member| member.map(drop)).collect())
    }

    pub(crate) fn expire_group_members(
        &mut self,
        kernel: &mut Kernel,
        command: &ExpireGroupMembers,
    ) -> GroupOutcome {
        let (key, group) = self.groups.named(&command.group).ok_or(GroupRefusal::UnknownGroup)?;
        let silent = command.members.iter().filter_map(|(id, request)| {
            group.with_id(id).filter(|(_, member)| member.profile.request == *request).map(|(key, _)| key)
        });
        if self.remove_members(kernel, key, silent.collect()) {
            self.rebalance(kernel, key);
        }
        Ok(Vec::new())
    }

    pub(crate) fn time_out_rebalance(
        &mut self,
        kernel: &mut Kernel,
        command: &TimeOutRebalance,
    ) -> GroupOutcome {
        let (key, group) = self.groups.named(&command.group).ok_or(GroupRefusal::UnknownGroup)?;
        match group.header.phase {
            _ if group.header.phase_began != command.phase_began => {}
            GroupPhase::Empty | GroupPhase::Stable => {}
            GroupPhase::Syncing => {
                self.remove_members(kernel, key, vec![group.header.leader]);
                self.rebalance(kernel, key);
            }
            GroupPhase::Joining => {
                // A static member stays until its session expires.
                let is_late =
                    |member: &GroupMember| !member.is_joining && member.profile.instance_id.is_none();
                let late = group.members.iter().filter(|(_, member)| is_late(member)).map(|(key, _)| *key);
                self.remove_members(kernel, key, late.collect());
                self.begin_generation(kernel, key);
            }
        }
        Ok(Vec::new())
    }

    /// Removes the members of all groups. They give up their positions, and their late commits are rejected.
    pub(crate) fn dismiss_partition_group_members(&mut self, kernel: &mut Kernel) {
        let groups = self.groups.groups.iter();
        for (key, members) in
            Vec::from_iter(groups.map(|(key, of)| (*key, Vec::from_iter(of.members.keys().copied()))))
        {
            if self.remove_members(kernel, key, members) {
                self.rebalance(kernel, key);
            }
        }
    }

    pub(crate) fn partition_group(&self, key: GroupKey) -> Option<&Group> {
        self.groups.groups.get(&key)
    }

    /// Starts a rebalance unless one is in progress, and completes it if every member has joined.
    pub(super) fn rebalance(&mut self, kernel: &mut Kernel, key: GroupKey) {
        let Some(group) = self.partition_group(key) else { return };
        if group.basis.is_some() {
            // The next heartbeat finds the targets outdated.
            let (is_empty, now) = (group.members.is_empty(), kernel.scalars.now);
            self.change_group_header(kernel, key, |header| {
                (header.generation, header.used_at) = (header.next_generation(), now);
            });
            return self.enter_phase(
                kernel,
                key,
                if is_empty { GroupPhase::Empty } else { GroupPhase::Stable },
            );
        }
        let is_complete = group.members.values().all(|member| member.is_joining);
        if group.header.phase != GroupPhase::Joining {
            self.enter_phase(kernel, key, GroupPhase::Joining);
        }
        if is_complete {
            self.begin_generation(kernel, key);
        }
    }

    /// Does nothing while the group has members and none of them waits, since none could compute an assignment.
    fn begin_generation(&mut self, kernel: &mut Kernel, key: GroupKey) {
        let Some(group) = self.partition_group(key) else { return };
        let waiting = || group.members.iter().filter(|(_, member)| member.is_joining).map(|(key, _)| *key);
        let leader = waiting().find(|key| *key == group.header.leader).or_else(|| waiting().next());
        if leader.is_none() && !group.members.is_empty() {
            return;
        }
        let (protocol, now) = (group.elect_protocol(), kernel.scalars.now);
        for member in Vec::from_iter(group.members.keys().copied()) {
            self.change_member(kernel, key, member, |member| {
                (member.is_joining, member.assignment) = (false, Opaque::default());
            });
        }
        self.change_group_header(kernel, key, |header| {
            header.generation = header.next_generation();
            (header.protocol, header.leader, header.used_at) = (protocol, leader.unwrap_or(0), now);
        });
        self.enter_phase(kernel, key, if leader.is_some() { GroupPhase::Syncing } else { GroupPhase::Empty });
    }

    pub(super) fn enter_phase(&mut self, kernel: &mut Kernel, key: GroupKey, phase: GroupPhase) {
        let index = kernel.applying_index;
        self.change_group_header(kernel, key, |header| (header.phase, header.phase_began) = (phase, index));
    }

    pub(super) fn mark_members_changed(&mut self, kernel: &mut Kernel, key: GroupKey) {
        let index = kernel.applying_index;
        self.change_group_header(kernel, key, |header| header.version = index);
    }

    pub(super) fn put_member(
        &mut self,
        kernel: &mut Kernel,
        group: GroupKey,
        key: MemberKey,
        member: GroupMember,
    ) {
        self.groups.set_member(group, key, Some(Arc::new(member)));
        kernel.dirty.insert(RecordKey::PartitionGroupMember((group, key)));
    }

    pub(super) fn change_member(
        &mut self,
        kernel: &mut Kernel,
        group: GroupKey,
        key: MemberKey,
        change: impl FnOnce(&mut GroupMember),
    ) {
        let Some(member) = self.partition_group(group).and_then(|group| group.members.get(&key)) else {
            return;
        };
        let mut member = GroupMember::clone(member);
        change(&mut member);
        self.put_member(kernel, group, key, member);
    }

    /// Returns whether there were any.
    fn remove_members(&mut self, kernel: &mut Kernel, group: GroupKey, members: Vec<MemberKey>) -> bool {
        for &key in &members {
            self.groups.set_member(group, key, None);
            self.remove_ownership(kernel, group, key);
            kernel.dirty.insert(RecordKey::PartitionGroupMember((group, key)));
            self.mark_members_changed(kernel, group);
        }
        !members.is_empty()
    }
}
