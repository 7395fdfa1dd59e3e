//! The generations of consumer groups, and the long poll that waits for a new one.
//!
//! Apply reports each change that requires a rebalance, and this node numbers the changes. The numbers mean nothing
//! to another leader, so a [`Generation`] includes the term.

use std::collections::BTreeMap;

use ledgermq_edge::request::coordinator::{ChangedGroups, Generation, WatchGroups};
use ledgermq_edge::request::{CallContext, GroupResponse};
use ledgermq_state::ConsumerGroupId;
use tokio::sync::watch::{Receiver, Sender};

use crate::hosted_group::{Ended, HostedGroup};
use crate::long_poll::{self, LongPoll};

/// Beyond this many consumer groups, the one that changed longest ago is evicted.
const GROUPS_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub struct Generations(Sender<Sequences>);

#[derive(Debug, Default)]
pub(super) struct Sequences {
    newest: u64,
    /// The last change of each group.
    by_group: BTreeMap<ConsumerGroupId, u64>,
    /// The last evicted change. Any group that is not in `by_group` may have changed until then.
    evicted: u64,
}

impl Generations {
    pub fn advance(&self, consumer_group: ConsumerGroupId) {
        self.0.send_modify(|sequences| {
            sequences.newest += 1;
            sequences.by_group.insert(consumer_group, sequences.newest);
            if sequences.by_group.len() > GROUPS_MAX
                && let Some((&oldest, &sequence)) = sequences.by_group.iter().min_by_key(|entry| entry.1)
            {
                sequences.by_group.remove(&oldest);
                sequences.evicted = sequence;
            }
        });
    }

    pub(super) fn subscribe(&self) -> Receiver<Sequences> {
        self.0.subscribe()
    }

    pub(super) fn sequence_of(&self, consumer_group: ConsumerGroupId) -> u64 {
        let sequences = self.0.borrow();
        sequences.by_group.get(&consumer_group).copied().unwrap_or(sequences.evicted)
    }

    /// Returns the newest sequence number and the groups that changed after `after`; `None` if they are not known.
    fn changed_after(&self, after: u64) -> (u64, Option<Vec<ConsumerGroupId>>) {
        let sequences = self.0.borrow();
        let is_known = (sequences.evicted..=sequences.newest).contains(&after);
        let changed = sequences.by_group.iter().filter(|(_, sequence)| **sequence > after);
        (sequences.newest, is_known.then(|| changed.map(|(group, _)| *group).collect()))
    }
}

pub(super) async fn watch(
    hosted: &HostedGroup,
    context: &CallContext,
    watch: &WatchGroups,
) -> Result<GroupResponse, Ended> {
    let generations = &hosted.waiters.generations;
    let ends = long_poll::end_before(watch.poll_until.min(context.deadline));
    let mut poll = LongPoll::new(hosted, ends, generations.subscribe());
    while poll.next().await? {
        let term = hosted.term();
        let (sequence, changed) = generations.changed_after(watch.after.sequence);
        let changed = changed.filter(|_| watch.after.term == term);
        if changed.as_ref().is_some_and(Vec::is_empty) {
            continue;
        }
        let consumer_groups = changed.map(|ids| {
            let notified =
                ids.into_iter().filter(|id| !hosted.state.group_options(*id).notifications_disabled);
            notified.filter_map(|id| Some(hosted.state.consumer_group_by_id(id)?.name)).collect()
        });
        let generation = Generation { term, sequence };
        return Ok(GroupResponse::ChangedGroups(ChangedGroups { generation, consumer_groups }));
    }
    let unchanged = ChangedGroups { generation: watch.after, consumer_groups: Some(Vec::new()) };
    Ok(GroupResponse::ChangedGroups(unchanged))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watcher_that_is_too_far_behind_learns_that_any_group_may_have_changed() {
        let generations = Generations::default();
        let group = |number: usize| ConsumerGroupId(u32::try_from(number).expect("a small number"));
        (0..3).for_each(|number| generations.advance(group(number)));
        assert_eq!(generations.changed_after(1), (3, Some(vec![group(1), group(2)])));
        assert_eq!(generations.changed_after(3), (3, Some(Vec::new())));
        assert_eq!(generations.changed_after(4), (3, None), "a number of another leader");

        (0..GROUPS_MAX).for_each(|number| generations.advance(group(3 + number)));
        assert_eq!(generations.changed_after(2).1, None);
        assert_eq!(generations.changed_after(3).1.map(|groups| groups.len()), Some(GROUPS_MAX));
        assert_eq!(generations.sequence_of(group(0)), 3, "eviction never lowers a generation");
        assert_eq!(generations.sequence_of(group(3)), 4);
    }
}
