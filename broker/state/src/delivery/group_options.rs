//! The options of consumer groups that differ from the default.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | [`GroupOptions`] | `m` 33, consumer group u32 | as in its command |

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::group_options::GroupOptions;

use super::commands::group_options::SetGroupOptions;
use super::{Delivery, HasDelivery};
use crate::encoding::record::in_map;
use crate::encoding::record_keys::RecordKey;
use crate::kernel::Kernel;
use crate::kernel::consumer_groups::ConsumerGroupResult;
use crate::kernel::refusal::Refusal;
use crate::kernel::state::State;
use crate::names::ConsumerGroupId;

in_map! { GroupOptions => GroupOptions, Delivery.group_options }

impl Delivery {
    pub(crate) fn set_group_options(
        &mut self,
        kernel: &mut Kernel,
        command: SetGroupOptions,
    ) -> Result<ConsumerGroupResult, Refusal> {
        let SetGroupOptions { consumer_group: id, options } = command;
        if !kernel.consumer_groups.contains_key(&id) {
            return Err(Refusal::ConsumerGroupUnknown);
        }
        if options == GroupOptions::default() {
            self.drop_group_options(kernel, id);
        } else {
            self.group_options.insert(id, options);
            kernel.dirty.insert(RecordKey::GroupOptions(id));
            kernel.clear_auto_created(id);
        }
        Ok(ConsumerGroupResult { id, created: false })
    }

    pub(super) fn drop_group_options(&mut self, kernel: &mut Kernel, id: ConsumerGroupId) {
        if self.group_options.remove(&id).is_some() {
            kernel.dirty.insert(RecordKey::GroupOptions(id));
        }
    }
}

impl<S: HasDelivery> State<S> {
    pub fn group_options(&self, group: ConsumerGroupId) -> GroupOptions {
        self.applied_state().delivery().group_options.get(&group).cloned().unwrap_or_default()
    }

    /// The start time of a consumer group, unless it starts at the oldest messages.
    pub fn group_start(&self, group: ConsumerGroupId) -> Option<UnixMillis> {
        let start_ms = self.applied_state().delivery().group_options.get(&group)?.start_ms;
        (start_ms > 0).then_some(UnixMillis(start_ms))
    }

    /// Up to `max` consumer groups with options of their own, by id from `from` on.
    pub fn groups_with_options(
        &self,
        from: ConsumerGroupId,
        max: usize,
    ) -> Vec<(ConsumerGroupId, GroupOptions)> {
        let applied = self.applied_state();
        applied
            .delivery()
            .group_options
            .range(from..)
            .take(max)
            .map(|(id, options)| (*id, options.clone()))
            .collect()
    }
}
