//! Committed offsets after the recovery or restore of the broker group that stores their partitions (ADR 0082).
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `FollowedEpoch` | `H` 3, broker group u32 | its history to which the offsets of partition groups belong |

use std::collections::BTreeMap;

use ledgermq_common::GroupId;

use super::commands::history::FollowHistory;
use super::{HasKafka, Kafka};
use crate::encoding::record::in_map;
use crate::encoding::record_keys::RecordKey;
use crate::kernel::Kernel;
use crate::kernel::state::State;

in_map! { FollowedEpoch => u32, Kafka.followed_histories }

impl Kafka {
    pub(crate) fn follow_history(&mut self, kernel: &mut Kernel, command: &FollowHistory) -> bool {
        if self.followed_histories.get(&command.group).copied().unwrap_or(0) != command.from {
            return false;
        }
        if !command.ends.is_empty() {
            self.rewind_partition_offsets(kernel, &command.ends);
            self.rewind_pending_offsets(kernel, &command.ends);
            self.dismiss_partition_group_members(kernel);
        }
        self.followed_histories.insert(command.group, command.to);
        kernel.dirty.insert(RecordKey::FollowedEpoch(command.group));
        true
    }
}

impl<S: HasKafka> State<S> {
    pub fn followed_epoch(&self, group: GroupId) -> u32 {
        self.applied_state().kafka().followed_histories.get(&group.get()).copied().unwrap_or(0)
    }

    /// The present history of this broker group, which has the id `own`, and the followed ones of the others.
    pub fn histories_of_offsets(&self, own: GroupId) -> BTreeMap<u32, u32> {
        let Some(history) = self.history() else { return BTreeMap::new() };
        let mut histories = self.applied_state().kafka().followed_histories.clone();
        histories.insert(own.get(), history);
        histories
    }
}
