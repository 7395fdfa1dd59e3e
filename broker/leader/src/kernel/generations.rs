//! Numbers the changes of consumer groups that require a rebalance, as apply reports them.

use std::collections::BTreeMap;

use ledgermq_state::ConsumerGroupId;
use tokio::sync::watch::{Receiver, Sender};

/// Beyond this many consumer groups, the one that changed longest ago is evicted.
const GROUPS_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(crate) struct Generations(Sender<Sequences>);

#[derive(Debug, Default)]
pub(crate) struct Sequences {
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

    pub fn subscribe(&self) -> Receiver<Sequences> {
        self.0.subscribe()
    }

    pub fn sequence_of(&self, consumer_group: ConsumerGroupId) -> u64 {
        let sequences = self.0.borrow();
        sequences.by_group.get(&consumer_group).copied().unwrap_or(sequences.evicted)
    }

    /// Returns the newest sequence number and the groups that changed after `after`; `None` if they are not known.
    pub fn changed_after(&self, after: u64) -> (u64, Option<Vec<ConsumerGroupId>>) {
        let sequences = self.0.borrow();
        let is_known = (sequences.evicted..=sequences.newest).contains(&after);
        let changed = sequences.by_group.iter().filter(|(_, sequence)| **sequence > after);
        (sequences.newest, is_known.then(|| changed.map(|(group, _)| *group).collect()))
    }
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
