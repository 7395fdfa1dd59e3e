//! The committed offsets of partition groups. An offset is any number, and may go back.
//!
//! | A commit from | Is stored |
//! |---|---|
//! | a member | in its generation, unless the group waits for its assignment |
//! | outside the group | while the group has no members; in a transaction, always |

use std::collections::BTreeMap;

use ledgermq_common::LogIndex;

use super::{
    ENTRY_BYTES, GROUP_OFFSETS_BYTES_MAX, Group, GroupKey, GroupOutcome, GroupPhase, GroupRefusal,
    OFFSETS_BYTES_MAX, PARTITION_GROUPS_MAX, StoredOffset,
};
use crate::directory::Directory;
use crate::encoding::record_keys::RecordKey;
use crate::kafka::Kafka;
use crate::kafka::commands::partition_groups::{
    CommitPartitionOffsets, DeletePartitionOffsets, MemberRef, PartitionOffset, RequestId,
};
use crate::kernel::Kernel;
use crate::names::CatalogId;

impl MemberRef {
    fn is_outsider(&self) -> bool {
        self.generation.is_none() && self.id.is_empty() && self.instance_id.is_none()
    }
}

impl Kafka {
    pub(crate) fn commit_partition_offsets(
        &mut self,
        kernel: &mut Kernel,
        directory: &Directory,
        command: &CommitPartitionOffsets,
    ) -> GroupOutcome {
        if let Some(group) = self.check_committer(&command.group, &command.member, &command.offsets)? {
            match group.header.phase {
                GroupPhase::Empty => {}
                _ if command.member.is_outsider() => return Err(GroupRefusal::UnknownMember),
                GroupPhase::Syncing => return Err(GroupRefusal::Rebalancing),
                GroupPhase::Joining | GroupPhase::Stable => {}
            }
        }
        let commit = |offset: &PartitionOffset| {
            if !directory.catalog().has_partition(offset.topic, offset.partition) {
                return Err(GroupRefusal::UnknownPartition);
            }
            let group = self.groups.named(&command.group).map(|(_, group)| group);
            let old = group.and_then(|group| group.offsets.get(&(offset.topic, offset.partition)));
            if old.is_some_and(|old| command.request.is_superseded_by(old.request)) {
                return Ok(());
            }
            let growth =
                (ENTRY_BYTES + offset.metadata.len()).saturating_sub(old.map_or(0, StoredOffset::bytes));
            if growth > 0 {
                self.check_offsets_room(group, growth)?;
            }
            self.put_offset(kernel, &command.group, offset, kernel.applying_index, command.request);
            Ok(())
        };
        Ok(command.offsets.iter().map(commit).collect())
    }

    /// Checks the sender of offsets that a transaction will commit.
    pub(crate) fn check_transactional_commit(
        &self,
        group: &str,
        generation: i32,
        member_id: &str,
        instance_id: Option<&str>,
        offsets: &[PartitionOffset],
    ) -> Result<(), GroupRefusal> {
        let member = MemberRef {
            id: member_id.to_owned(),
            instance_id: instance_id.map(str::to_owned),
            generation: u32::try_from(generation).ok(),
        };
        let group = self.check_committer(group, &member, offsets).map_err(|refusal| match refusal {
            GroupRefusal::StaleEpoch => GroupRefusal::IllegalGeneration,
            other => other,
        })?;
        if group.is_none_or(|group| group.offsets.is_empty()) {
            self.check_offsets_room(group, ENTRY_BYTES)?;
        }
        // Replacing an offset needs no room, so only an overshoot by earlier transactions is rejected here.
        self.check_offsets_room(group, 0)
    }

    /// Stores the offsets of a committed transaction, which the log entry `written_at` gave to it. An offset that
    /// was committed after that entry stays.
    pub(crate) fn store_offsets(
        &mut self,
        kernel: &mut Kernel,
        directory: &Directory,
        group: &str,
        offsets: &[PartitionOffset],
        written_at: LogIndex,
    ) {
        for offset in offsets {
            let stored = self.groups.named(group).map(|(_, group)| &group.offsets);
            let old = stored.and_then(|stored| stored.get(&(offset.topic, offset.partition)));
            if directory.catalog().has_partition(offset.topic, offset.partition)
                && old.is_none_or(|old| old.written_at <= written_at)
            {
                self.put_offset(kernel, group, offset, written_at, RequestId::default());
            }
        }
    }

    pub(crate) fn delete_partition_offsets(
        &mut self,
        kernel: &mut Kernel,
        directory: &Directory,
        command: &DeletePartitionOffsets,
    ) -> GroupOutcome {
        let (key, group) = self.groups.named(&command.group).ok_or(GroupRefusal::UnknownGroup)?;
        if group.header.version != command.version {
            return Err(GroupRefusal::Rebalancing);
        }
        for (name, partitions) in &command.topics {
            let Some((topic, _)) = directory.catalog().named(name) else { continue };
            partitions.iter().for_each(|partition| self.remove_offset(kernel, (key, topic, *partition)));
        }
        Ok(Vec::new())
    }

    /// Removes the offsets of all groups in the selected partitions of a topic.
    pub(crate) fn drop_partition_offsets(
        &mut self,
        kernel: &mut Kernel,
        topic: CatalogId,
        selects: impl Fn(u32) -> bool,
    ) {
        let all = &self.groups;
        let mut dropped = Vec::new();
        for (_, key) in all.readers.range((topic, 0)..=(topic, GroupKey::MAX)) {
            let offsets = all
                .groups
                .get(key)
                .into_iter()
                .flat_map(|group| group.offsets.range((topic, 0)..=(topic, u32::MAX)));
            dropped.extend(
                offsets.map(|((_, partition), _)| (*key, topic, *partition)).filter(|key| selects(key.2)),
            );
        }
        dropped.into_iter().for_each(|key| self.remove_offset(kernel, key));
    }

    /// Moves the offsets of all groups back to these ends of their partitions.
    pub(crate) fn rewind_partition_offsets(
        &mut self,
        kernel: &mut Kernel,
        ends: &BTreeMap<(CatalogId, u32), u64>,
    ) {
        let all = &mut self.groups;
        for (&(topic, partition), &end) in ends {
            for (_, key) in all.readers.range((topic, 0)..=(topic, GroupKey::MAX)) {
                let stored =
                    all.groups.get_mut(key).and_then(|group| group.offsets.get_mut(&(topic, partition)));
                if let Some(stored) = stored.filter(|stored| stored.offset.cast_signed() > end.cast_signed())
                {
                    stored.offset = end;
                    kernel.dirty.insert(RecordKey::PartitionOffset((*key, topic, partition)));
                }
            }
        }
    }

    /// Returns the group if it exists.
    fn check_committer(
        &self,
        name: &str,
        member: &MemberRef,
        offsets: &[PartitionOffset],
    ) -> Result<Option<&Group>, GroupRefusal> {
        match self.groups.named(name) {
            None if member.generation.is_some() => Err(GroupRefusal::IllegalGeneration),
            None => Ok(None),
            Some((_, group)) if member.is_outsider() => Ok(Some(group)),
            Some((_, group)) if member.generation.is_none() && group.members.is_empty() => Ok(Some(group)),
            Some((_, group)) => group.check_epoch_of_commit(member, offsets).map(|()| Some(group)),
        }
    }

    fn check_offsets_room(&self, group: Option<&Group>, growth: usize) -> Result<(), GroupRefusal> {
        let all = &self.groups;
        let is_full = match group {
            Some(group) => group.offset_bytes + growth > GROUP_OFFSETS_BYTES_MAX,
            None => all.groups.len() >= PARTITION_GROUPS_MAX,
        };
        if is_full || all.offset_bytes + growth > OFFSETS_BYTES_MAX {
            Err(GroupRefusal::OffsetsFull)
        } else {
            Ok(())
        }
    }

    fn put_offset(
        &mut self,
        kernel: &mut Kernel,
        group: &str,
        new: &PartitionOffset,
        written_at: LogIndex,
        request: RequestId,
    ) {
        let (group, now) = (self.partition_group_or_new(kernel, group), kernel.scalars.now);
        let offset = new.offset.cast_unsigned();
        let stored = StoredOffset { offset, metadata: new.metadata.clone(), written_at, request };
        let key = (group, new.topic, new.partition);
        self.groups.set_offset(key, Some(stored));
        kernel.dirty.insert(RecordKey::PartitionOffset(key));
        self.change_group_header(kernel, group, |header| header.used_at = now);
    }

    fn remove_offset(&mut self, kernel: &mut Kernel, key: (GroupKey, CatalogId, u32)) {
        self.groups.set_offset(key, None);
        kernel.dirty.insert(RecordKey::PartitionOffset(key));
    }
}
