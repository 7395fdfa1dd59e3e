//! The generations of consumer groups, and the long poll that waits for a new one.
//!
//! Apply reports each change that requires a rebalance, and this node numbers the changes. The numbers mean nothing
//! to another leader, so a [`Generation`] includes the term.

use ledgermq_edge::request::coordinator::{ChangedGroups, Generation, WatchGroups};
use ledgermq_edge::request::{CallContext, GroupResponse};

use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::long_poll::{self, LongPoll};

pub(crate) async fn watch(
    kernel: &Kernel,
    context: &CallContext,
    watch: &WatchGroups,
) -> Result<GroupResponse, Ended> {
    let generations = &kernel.waiters.generations;
    let ends = long_poll::end_before(watch.poll_until.min(context.deadline));
    let mut poll = LongPoll::new(kernel, ends, generations.subscribe());
    while poll.next().await? {
        let term = kernel.term();
        let (sequence, changed) = generations.changed_after(watch.after.sequence);
        let changed = changed.filter(|_| watch.after.term == term);
        if changed.as_ref().is_some_and(Vec::is_empty) {
            continue;
        }
        let consumer_groups = changed.map(|ids| {
            let notified =
                ids.into_iter().filter(|id| !kernel.state.group_options(*id).notifications_disabled);
            notified.filter_map(|id| Some(kernel.state.consumer_group_by_id(id)?.name)).collect()
        });
        let generation = Generation { term, sequence };
        return Ok(GroupResponse::ChangedGroups(ChangedGroups { generation, consumer_groups }));
    }
    let unchanged = ChangedGroups { generation: watch.after, consumer_groups: Some(Vec::new()) };
    Ok(GroupResponse::ChangedGroups(unchanged))
}
