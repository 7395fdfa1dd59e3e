//! What holds for the state of consumer groups after every entry.

use super::Delivery;
use crate::kernel::Kernel;
use crate::kernel::inconsistency::{Inconsistency, require};
use crate::names::{ConsumerGroupId, TopicId};

impl Delivery {
    pub(super) fn check_loaded(&self, kernel: &Kernel) -> Result<(), Inconsistency> {
        require_both(kernel, "subscription of group", self.subscriptions.keys())?;
        require_both(kernel, "filters of group", self.filters.keys())?;
        require_both(kernel, "drained generations of group", self.drained.keys())?;
        for &(topic, queue, group, _) in &self.lite.readers {
            let has_both =
                kernel.consumer_groups.contains_key(&group) && kernel.lite.range(topic, queue).is_some();
            require(has_both, "reader of group", group.get())?;
        }
        for &(topic, group) in self.backlogs.keys() {
            require_both(kernel, "parent of group", [(group, topic)].iter())?;
        }
        let members = self.members.joined.keys().map(|key| key.0);
        let locks = self.members.locks.keys().map(|key| key.0);
        let modes = self.by_offsets.keys().chain(&self.pops).copied();
        kernel.require_groups("members of group", members.chain(modes).chain(locks))
    }

    pub(super) fn check_positions(&self, kernel: &Kernel) -> Result<(), Inconsistency> {
        for (&(group, topic), subscription) in &self.subscriptions {
            let mut leases = 0;
            for (&queue, progress) in &subscription.queues {
                let is_within = kernel.range(topic, queue).is_some_and(|range| progress.next <= range.max);
                require(is_within, "progress of group", group.get())?;
                for (&offset, lease) in &progress.leases {
                    let is_indexed = subscription.ends.contains(lease.until, queue, offset)
                        && subscription.attempts.contains(lease.attempt, queue, offset)
                        && subscription.clients.contains(lease.client, queue, offset);
                    require(is_indexed && !progress.is_unseen(offset), "lease of group", group.get())?;
                }
                leases += progress.leases.len();
            }
            require(
                [subscription.ends.len(), subscription.attempts.len(), subscription.clients.len()]
                    == [leases; 3],
                "leases of group",
                group.get(),
            )?;
        }
        for (&(topic, group), backlog) in &self.backlogs {
            for (queue, lite) in kernel.lite.of_parent(topic) {
                let key = (group, topic, queue);
                let is_known = self.progress_of(key).is_some() || lite.range.max == 0;
                let is_listed = backlog.contains(&queue) || !self.has_unconsumed(kernel, key);
                require(is_known && is_listed, "backlog of group", group.get())?;
            }
        }
        for (&(group, topic, queue), &offset) in &self.offsets.committed {
            let is_within = kernel.range(topic, queue).is_some_and(|range| offset <= range.max);
            require(
                is_within && kernel.consumer_groups.contains_key(&group),
                "offset of group",
                group.get(),
            )?;
        }
        require_both(kernel, "resets of group", self.offsets.resets.keys())?;
        require_both(kernel, "held message groups of group", self.held.keys())?;
        require_both(
            kernel,
            "unread messages of group",
            self.expired_unread.keys().chain(self.ends.losses.unread.keys()),
        )?;
        kernel.require_groups(
            "options of group",
            self.group_options.keys().chain(self.forbidden_topics.keys()).copied(),
        )
    }
}

fn require_both<'a>(
    kernel: &Kernel,
    part: &'static str,
    mut keys: impl Iterator<Item = &'a (ConsumerGroupId, TopicId)>,
) -> Result<(), Inconsistency> {
    keys.try_for_each(|(group, topic)| {
        require(
            kernel.consumer_groups.contains_key(group) && kernel.topics.contains_key(topic),
            part,
            group.get(),
        )
    })
}
