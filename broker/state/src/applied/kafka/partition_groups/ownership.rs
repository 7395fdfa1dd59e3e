//! Partition groups whose partitions the broker assigns (ADR 0092). Such a group has a basis, and each of its members
//! an ownership. Its phase is Stable or Empty, and its generation is the group epoch.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `AssignmentBasis` | `G` 6, group key u64 | [`AssignmentBasis`] |
//! | `Ownership` | `G` 7, group key u64, member key u64 | [`Ownership`] |

use std::sync::Arc;

use super::{
    ENTRY_BYTES, Group, GroupKey, GroupMember, GroupOutcome, GroupPhase, GroupRefusal, MemberKey,
    PartitionGroups,
};
use crate::applied::Applied;
use crate::command::{
    AssignmentBasis, MemberRef, Opaque, Ownership, PartitionOffset, ReconcileMember, ReturnToClassic,
    TopicSelection,
};
use crate::records::{Record, RecordKey, kinds};

/// What a partition or the name of a topic counts for besides its text.
const ITEM_BYTES: usize = 24;

impl TopicSelection {
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.topics.union(&self.matched)
    }

    pub fn bytes(&self) -> usize {
        let names = self.topics.iter().chain(&self.matched).map(|name| ITEM_BYTES + name.len());
        self.pattern.len() + self.assignor.len() + self.rack.len() + names.sum::<usize>()
    }
}

impl Ownership {
    /// Whether the member has reached its target of this epoch.
    pub fn is_reconciled(&self, epoch: u32) -> bool {
        self.epoch == epoch && self.revoking.is_empty() && self.assigned.len() == self.target.len()
    }

    fn bytes(&self) -> usize {
        let partitions = self.target.len() + self.assigned.len() + self.revoking.len();
        ENTRY_BYTES + self.selection.bytes() + ITEM_BYTES * partitions
    }
}

impl Group {
    /// A member's epoch rises with every change of the group. An older one may still commit for the partitions that
    /// the member has owned ever since.
    pub(super) fn check_epoch_of_commit(
        &self,
        of: &MemberRef,
        offsets: &[PartitionOffset],
    ) -> Result<(), GroupRefusal> {
        let (key, _) = self.member(&of.id, of.instance_id.as_deref())?;
        let Some(own) = self.ownership.get(&key).filter(|own| !own.is_classic) else {
            return self.current(of).map(drop);
        };
        let has_kept = |offset: &PartitionOffset, epoch: u32| {
            let partition = (offset.topic, offset.partition);
            own.assigned.get(&partition).or(own.revoking.get(&partition)).is_some_and(|since| *since <= epoch)
        };
        let is_valid = of.generation.filter(|_| !own.is_away).is_some_and(|epoch| {
            epoch == own.epoch || (epoch < own.epoch && offsets.iter().all(|offset| has_kept(offset, epoch)))
        });
        if is_valid { Ok(()) } else { Err(GroupRefusal::StaleEpoch) }
    }
}

impl PartitionGroups {
    fn set_ownership(&mut self, group: GroupKey, key: MemberKey, ownership: Option<Arc<Ownership>>) -> bool {
        let group = self.groups.entry(group).or_default();
        self.member_bytes += ownership.as_ref().map_or(0, |new| new.bytes());
        let old = match ownership {
            Some(new) => group.ownership.insert(key, new),
            None => group.ownership.remove(&key),
        };
        self.member_bytes -= old.as_ref().map_or(0, |old| old.bytes());
        old.is_some()
    }
}

impl Applied {
    pub(in crate::applied) fn reconcile_member(&mut self, command: ReconcileMember) -> GroupOutcome {
        let (all, empty) = (&self.partition_groups, Group::default());
        let existing = all.named(&command.group).map(|(_, group)| group);
        let group = existing.unwrap_or(&empty);
        if (group.header.version, group.header.phase_began) != (command.version, command.phase_began) {
            return Err(GroupRefusal::Rebalancing);
        }
        let before = group.with_id(&command.replaces);
        let bytes_of = |id: &str| {
            let id = if id == command.member.id { &command.replaces } else { id };
            group.with_id(id).and_then(|(key, _)| group.ownership.get(&key)).map_or(0, |old| old.bytes())
        };
        let changes = command.changes.iter();
        let (old, new) = changes.fold((0, 0), |(old, new), (id, of)| (old + bytes_of(id), new + of.bytes()));
        // A member must be able to take its partitions, so only new targets are rejected.
        let growth = if group.basis.as_deref() == Some(&command.basis) { 0 } else { new.saturating_sub(old) };
        all.check_room(existing, before.map(|(_, old)| &old.profile), &command.member, growth)?;
        let member_key = before.map_or(self.applying_index.get(), |(key, _)| key);
        let converted = Vec::from_iter(group.members.keys().copied().filter(|_| group.basis.is_none()));

        let key = self.partition_group_or_new(&command.group);
        for member in converted {
            self.change_member(key, member, |member| {
                (member.is_joining, member.assignment) = (false, Opaque::default());
            });
        }
        self.put_member(key, member_key, GroupMember { profile: command.member, ..GroupMember::default() });
        for (id, ownership) in command.changes {
            if let Some((member, _)) = self.partition_group(key).and_then(|group| group.with_id(&id)) {
                self.partition_groups.set_ownership(key, member, Some(ownership));
                self.dirty.insert(RecordKey::Ownership((key, member)));
            }
        }
        self.change_group_header(key, |header| {
            (header.protocol_type, header.protocol) = (command.protocol_type, command.protocol);
            (header.generation, header.leader) = (command.basis.epoch, 0);
        });
        self.set_basis(key, Some(Arc::new(command.basis)));
        self.enter_phase(key, GroupPhase::Stable);
        self.mark_members_changed(key);
        Ok(Vec::new())
    }

    pub(in crate::applied) fn return_to_classic(&mut self, command: &ReturnToClassic) -> GroupOutcome {
        let (key, group) = self.partition_groups.named(&command.group).ok_or(GroupRefusal::UnknownGroup)?;
        if group.header.version != command.version || group.basis.is_none() {
            return Err(GroupRefusal::Rebalancing);
        }
        for member in Vec::from_iter(group.members.keys().copied()) {
            self.remove_ownership(key, member);
        }
        self.set_basis(key, None);
        self.change_group_header(key, |header| {
            (header.generation, header.protocol) = (command.generation, String::new());
        });
        self.mark_members_changed(key);
        self.rebalance(key);
        Ok(Vec::new())
    }

    pub(super) fn remove_ownership(&mut self, group: GroupKey, member: MemberKey) {
        if self.partition_groups.set_ownership(group, member, None) {
            self.dirty.insert(RecordKey::Ownership((group, member)));
        }
    }

    pub(super) fn set_basis(&mut self, key: GroupKey, basis: Option<Arc<AssignmentBasis>>) {
        if let Some(group) = self.partition_groups.groups.get_mut(&key).filter(|group| group.basis != basis) {
            group.basis = basis;
            self.dirty.insert(RecordKey::AssignmentBasis(key));
        }
    }
}

impl Record for kinds::AssignmentBasis {
    const TAG: &'static [u8] = b"G\x06";
    type Key = GroupKey;
    type Value = Arc<AssignmentBasis>;

    fn get(applied: &Applied, key: GroupKey) -> Option<Self::Value> {
        applied.partition_groups.groups.get(&key)?.basis.clone()
    }

    fn keys(applied: &Applied) -> impl Iterator<Item = GroupKey> {
        applied.partition_groups.groups.iter().filter(|(_, group)| group.basis.is_some()).map(|(key, _)| *key)
    }

    fn load(applied: &mut Applied, key: GroupKey, basis: Self::Value) -> bool {
        applied.partition_groups.groups.entry(key).or_default().basis = Some(basis);
        true
    }
}

impl Record for kinds::Ownership {
    const TAG: &'static [u8] = b"G\x07";
    type Key = (GroupKey, MemberKey);
    type Value = Arc<Ownership>;

    fn get(applied: &Applied, (group, key): Self::Key) -> Option<Self::Value> {
        applied.partition_groups.groups.get(&group)?.ownership.get(&key).cloned()
    }

    fn keys(applied: &Applied) -> impl Iterator<Item = Self::Key> {
        let groups = applied.partition_groups.groups.iter();
        groups.flat_map(|(&key, group)| group.ownership.keys().map(move |&member| (key, member)))
    }

    fn load(applied: &mut Applied, (group, key): Self::Key, ownership: Self::Value) -> bool {
        applied.partition_groups.set_ownership(group, key, Some(ownership));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::super::MEMBERS_BYTES_MAX;
    use super::*;
    use crate::command::MemberProfile;
    use crate::names::CatalogId;

    fn take(applied: &mut Applied, epoch: u32, partitions: u32) -> GroupOutcome {
        let header = applied.partition_groups.named("g").map(|(_, of)| of.header.clone()).unwrap_or_default();
        let assigned = (0..partitions).map(|index| ((CatalogId(1), index), epoch)).collect();
        applied.reconcile_member(ReconcileMember {
            group: "g".to_owned(),
            version: header.version,
            phase_began: header.phase_began,
            protocol_type: "consumer".to_owned(),
            protocol: "uniform".to_owned(),
            basis: AssignmentBasis { epoch, ..AssignmentBasis::default() },
            replaces: "a".to_owned(),
            member: MemberProfile { id: "a".to_owned(), ..MemberProfile::default() },
            changes: [("a".to_owned(), Ownership { epoch, assigned, ..Ownership::default() }.into())].into(),
        })
    }

    #[test]
    fn at_the_memory_limit_a_member_takes_its_partitions_and_only_growth_in_a_new_epoch_is_rejected() {
        let mut applied = Applied::default();
        assert_eq!(take(&mut applied, 1, 0), Ok(Vec::new()));
        applied.partition_groups.member_bytes = MEMBERS_BYTES_MAX;
        assert_eq!(take(&mut applied, 1, 2), Ok(Vec::new()));
        assert_eq!(take(&mut applied, 2, 3), Err(GroupRefusal::Full));
        assert_eq!(take(&mut applied, 2, 2), Ok(Vec::new()));
    }
}
