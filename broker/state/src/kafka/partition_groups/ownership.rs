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
use crate::encoding::record::Record;
use crate::encoding::record_keys::{RecordKey, kinds};
use crate::kafka::Kafka;
use crate::kafka::commands::assignments::{
    AssignmentBasis, Hidden, Ownership, ReconcileMember, ReturnToClassic, TopicSelection,
};
use crate::kafka::commands::partition_groups::{MemberRef, Opaque, PartitionOffset};
use crate::kernel::Kernel;
use crate::names::CatalogId;

/// What a partition or the name of a topic counts for besides its text.
const ITEM_BYTES: usize = 24;
/// Begins each item of an encoded [`Hidden`].
const HIDDEN: &str = "!";

impl TopicSelection {
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.topics.union(&self.matched).filter(|name| !name.starts_with(HIDDEN))
    }

    pub fn hides_all_new(&self) -> bool {
        self.matched.contains(HIDDEN)
    }

    pub fn hidden(&self) -> Hidden {
        if self.hides_all_new() {
            return Hidden::AllNew;
        }
        let ids = self.matched.iter().filter_map(|item| item.strip_prefix(HIDDEN)?.parse().ok());
        Hidden::Topics(ids.map(CatalogId).collect())
    }

    #[must_use]
    pub fn with_hidden(&self, hidden: &Hidden) -> Self {
        let matched = match hidden {
            Hidden::Topics(topics) => topics.iter().map(|topic| format!("{HIDDEN}{}", topic.get())).collect(),
            Hidden::AllNew => [HIDDEN.to_owned()].into(),
        };
        Self { matched, ..self.clone() }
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
        let still_owns = |offset: &PartitionOffset, epoch: u32| {
            let partition = (offset.topic, offset.partition);
            own.assigned.get(&partition).or(own.revoking.get(&partition)).is_some_and(|since| *since <= epoch)
        };
        let is_valid = of.generation.filter(|_| !own.is_away).is_some_and(|epoch| {
            epoch == own.epoch
                || (epoch < own.epoch && offsets.iter().all(|offset| still_owns(offset, epoch)))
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

impl Kafka {
    pub(crate) fn reconcile_member(&mut self, kernel: &mut Kernel, command: ReconcileMember) -> GroupOutcome {
        let (all, empty) = (&self.groups, Group::default());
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
        let member_key = before.map_or(kernel.applying_index.get(), |(key, _)| key);
        let converted = Vec::from_iter(group.members.keys().copied().filter(|_| group.basis.is_none()));

        let key = self.partition_group_or_new(kernel, &command.group);
        for member in converted {
            self.change_member(kernel, key, member, |member| {
                (member.is_joining, member.assignment) = (false, Opaque::default());
            });
        }
        self.put_member(
            kernel,
            key,
            member_key,
            GroupMember { profile: command.member, ..GroupMember::default() },
        );
        for (id, ownership) in command.changes {
            if let Some((member, _)) = self.partition_group(key).and_then(|group| group.with_id(&id)) {
                self.groups.set_ownership(key, member, Some(ownership));
                kernel.dirty.insert(RecordKey::Ownership((key, member)));
            }
        }
        self.change_group_header(kernel, key, |header| {
            (header.protocol_type, header.protocol) = (command.protocol_type, command.protocol);
            (header.generation, header.leader) = (command.basis.epoch, 0);
        });
        self.set_basis(kernel, key, Some(Arc::new(command.basis)));
        self.enter_phase(kernel, key, GroupPhase::Stable);
        self.mark_members_changed(kernel, key);
        Ok(Vec::new())
    }

    pub(crate) fn return_to_classic(
        &mut self,
        kernel: &mut Kernel,
        command: &ReturnToClassic,
    ) -> GroupOutcome {
        let (key, group) = self.groups.named(&command.group).ok_or(GroupRefusal::UnknownGroup)?;
        if group.header.version != command.version || group.basis.is_none() {
            return Err(GroupRefusal::Rebalancing);
        }
        for member in Vec::from_iter(group.members.keys().copied()) {
            self.remove_ownership(kernel, key, member);
        }
        self.set_basis(kernel, key, None);
        self.change_group_header(kernel, key, |header| {
            (header.generation, header.protocol) = (command.generation, String::new());
        });
        self.mark_members_changed(kernel, key);
        self.rebalance(kernel, key);
        Ok(Vec::new())
    }

    pub(super) fn remove_ownership(&mut self, kernel: &mut Kernel, group: GroupKey, member: MemberKey) {
        if self.groups.set_ownership(group, member, None) {
            kernel.dirty.insert(RecordKey::Ownership((group, member)));
        }
    }

    pub(super) fn set_basis(
        &mut self,
        kernel: &mut Kernel,
        key: GroupKey,
        basis: Option<Arc<AssignmentBasis>>,
    ) {
        if let Some(group) = self.groups.groups.get_mut(&key).filter(|group| group.basis != basis) {
            group.basis = basis;
            kernel.dirty.insert(RecordKey::AssignmentBasis(key));
        }
    }
}

impl Record for kinds::AssignmentBasis {
    type Owner = Kafka;
    type Value = Arc<AssignmentBasis>;

    fn get(kafka: &Kafka, key: GroupKey) -> Option<Self::Value> {
        kafka.groups.groups.get(&key)?.basis.clone()
    }

    fn keys(kafka: &Kafka) -> impl Iterator<Item = GroupKey> {
        kafka.groups.groups.iter().filter(|(_, group)| group.basis.is_some()).map(|(key, _)| *key)
    }

    fn load(kafka: &mut Kafka, key: GroupKey, basis: Self::Value) -> bool {
        kafka.groups.groups.entry(key).or_default().basis = Some(basis);
        true
    }
}

impl Record for kinds::Ownership {
    type Owner = Kafka;
    type Value = Arc<Ownership>;

    fn get(kafka: &Kafka, (group, key): Self::Key) -> Option<Self::Value> {
        kafka.groups.groups.get(&group)?.ownership.get(&key).cloned()
    }

    fn keys(kafka: &Kafka) -> impl Iterator<Item = Self::Key> {
        let groups = kafka.groups.groups.iter();
        groups.flat_map(|(&key, group)| group.ownership.keys().map(move |&member| (key, member)))
    }

    fn load(kafka: &mut Kafka, (group, key): Self::Key, ownership: Self::Value) -> bool {
        kafka.groups.set_ownership(group, key, Some(ownership));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka::commands::partition_groups::MemberProfile;
    use crate::kafka::partition_groups::MEMBERS_BYTES_MAX;

    fn take(kafka: &mut Kafka, epoch: u32, partitions: u32) -> GroupOutcome {
        let header = kafka.groups.named("g").map(|(_, of)| of.header.clone()).unwrap_or_default();
        let assigned = (0..partitions).map(|index| ((CatalogId(1), index), epoch)).collect();
        kafka.reconcile_member(
            &mut Kernel::default(),
            ReconcileMember {
                group: "g".to_owned(),
                version: header.version,
                phase_began: header.phase_began,
                protocol_type: "consumer".to_owned(),
                protocol: "uniform".to_owned(),
                basis: AssignmentBasis { epoch, ..AssignmentBasis::default() },
                replaces: "a".to_owned(),
                member: MemberProfile { id: "a".to_owned(), ..MemberProfile::default() },
                changes: [("a".to_owned(), Ownership { epoch, assigned, ..Ownership::default() }.into())]
                    .into(),
            },
        )
    }

    #[test]
    fn at_the_memory_limit_a_member_takes_its_partitions_and_only_growth_in_a_new_epoch_is_rejected() {
        let mut kafka = Kafka::default();
        assert_eq!(take(&mut kafka, 1, 0), Ok(Vec::new()));
        kafka.groups.member_bytes = MEMBERS_BYTES_MAX;
        assert_eq!(take(&mut kafka, 1, 2), Ok(Vec::new()));
        assert_eq!(take(&mut kafka, 2, 3), Err(GroupRefusal::Full));
        assert_eq!(take(&mut kafka, 2, 2), Ok(Vec::new()));
    }
}
