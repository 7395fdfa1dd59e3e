//! Consumer groups and their settings.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `AutoCreated` | `m` 6, consumer group u32 | none: the record exists if a client created the group |

use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;

use super::Kernel;
use super::commands::naming::{ConsumerGroupSettings, CreateConsumerGroup, UpdateConsumerGroup};
use super::refusal::Refusal;
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::{in_map, in_set};
use crate::encoding::record_keys::RecordKey;
use crate::names::ConsumerGroupId;

/// The result of a command that creates or changes a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConsumerGroupResult {
    pub id: ConsumerGroupId,
    pub created: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConsumerGroup {
    pub(crate) name: String,
    pub(crate) settings: ConsumerGroupSettings,
    pub(crate) created_at: UnixMillis,
}

encoded_fields!(ConsumerGroup { name, settings, created_at });

in_map! { ConsumerGroup => Arc<ConsumerGroup>, Kernel.consumer_groups, |kernel, id, group| {
    kernel.consumer_group_names.insert(group.name.clone(), id);
    kernel.consumer_groups.insert(id, group);
} }

impl Kernel {
    pub(crate) fn create_consumer_group(&mut self, command: CreateConsumerGroup) -> ConsumerGroupResult {
        if let Some(&id) = self.consumer_group_names.get(&command.name) {
            self.clear_auto_created(id);
            return ConsumerGroupResult { id, created: false };
        }
        let id = ConsumerGroupId(self.scalars.next_consumer_group);
        self.scalars.next_consumer_group += 1;
        self.consumer_group_names.insert(command.name.clone(), id);
        let group =
            ConsumerGroup { name: command.name, settings: command.settings, created_at: self.scalars.now };
        self.consumer_groups.insert(id, Arc::new(group));
        self.dirty.insert(RecordKey::ConsumerGroup(id));
        ConsumerGroupResult { id, created: true }
    }

    pub(crate) fn update_consumer_group(
        &mut self,
        command: UpdateConsumerGroup,
    ) -> Result<ConsumerGroupResult, Refusal> {
        let &id = self.consumer_group_names.get(&command.name).ok_or(Refusal::ConsumerGroupUnknown)?;
        let group = self.consumer_groups.get_mut(&id).ok_or(Refusal::ConsumerGroupUnknown)?;
        Arc::make_mut(group).settings = command.settings;
        self.clear_auto_created(id);
        self.dirty.insert(RecordKey::ConsumerGroup(id));
        Ok(ConsumerGroupResult { id, created: false })
    }

    /// Removes the kernel's part of a consumer group. The caller tells the features.
    pub(crate) fn remove_consumer_group(&mut self, name: &str) -> Option<ConsumerGroupId> {
        let id = self.consumer_group_names.remove(name)?;
        self.consumer_groups.remove(&id);
        self.dirty.insert(RecordKey::ConsumerGroup(id));
        self.clear_auto_created(id);
        Some(id)
    }
}

in_set! { AutoCreated, Kernel.auto_created }

impl Kernel {
    pub(crate) fn auto_create_consumer_group(&mut self, command: CreateConsumerGroup) -> ConsumerGroupResult {
        if let Some(&id) = self.consumer_group_names.get(&command.name) {
            return ConsumerGroupResult { id, created: false };
        }
        let answer = self.create_consumer_group(command);
        self.auto_created.insert(answer.id);
        self.dirty.insert(RecordKey::AutoCreated(answer.id));
        answer
    }

    pub(crate) fn clear_auto_created(&mut self, group: ConsumerGroupId) {
        if self.auto_created.remove(&group) {
            self.dirty.insert(RecordKey::AutoCreated(group));
        }
    }
}
