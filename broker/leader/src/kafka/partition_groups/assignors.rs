//! Computes the partitions that each member of a group is to own.

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_state::{CatalogId, TopicPartition};

/// Members with different subscriptions may stay unbalanced after this many passes over the topics.
const PASSES_MAX: usize = 16;

pub(super) type Target = BTreeSet<TopicPartition>;

pub(super) type Topics = BTreeMap<CatalogId, SubscribedTopic>;

#[derive(Debug, Default)]
pub(super) struct SubscribedTopic {
    pub partitions: u32,
    /// Positions in the list of members.
    pub subscribers: Vec<usize>,
}

/// Gives consecutive partitions of each topic to its subscribers in the order of `names`. Topics with the same
/// subscribers and partition count are divided alike, which joins rely on.
pub(super) fn range(topics: &Topics, names: &[&str]) -> Vec<Target> {
    let mut targets = vec![Target::new(); names.len()];
    for (&topic, of) in topics {
        let (mut subscribers, mut partitions) = (of.subscribers.clone(), 0..of.partitions);
        subscribers.sort_by_key(|member| names[*member]);
        for (at, member) in subscribers.iter().enumerate() {
            let count = partitions.len().div_ceil(subscribers.len() - at);
            targets[*member].extend(partitions.by_ref().take(count).map(|partition| (topic, partition)));
        }
    }
    targets
}

/// Balances the number of partitions over all topics, and moves a partition only for that.
pub(super) fn uniform(topics: &Topics, before: &[&Target]) -> Vec<Target> {
    let mut targets = vec![Target::new(); before.len()];
    let mut unowned = Vec::new();
    for (&topic, of) in topics {
        let mut free = BTreeSet::from_iter(0..of.partitions);
        for &member in &of.subscribers {
            let previous = before[member].range((topic, 0)..=(topic, u32::MAX));
            targets[member].extend(previous.filter(|(_, partition)| free.remove(partition)));
        }
        unowned.push((topic, of, free));
    }
    // The topics with the least choice come first.
    unowned.sort_by_key(|(_, of, _)| of.subscribers.len());
    for (topic, of, free) in unowned {
        let mut by_load = by_load(&targets, of.subscribers.iter());
        for partition in free {
            let Some((load, least)) = by_load.pop_first() else { break };
            targets[least].insert((topic, partition));
            by_load.insert((load + 1, least));
        }
    }
    // At first, members give only what exceeds an even share, so that none has to take partitions back.
    let (total, members) = (targets.iter().map(Target::len).sum::<usize>(), targets.len().max(1));
    let shares = [total.div_ceil(members), total / members];
    for share in shares.into_iter().chain([0; PASSES_MAX]) {
        let moved: usize = topics.iter().map(|(topic, of)| balance(&mut targets, *topic, of, share)).sum();
        if moved == 0 && share == 0 {
            break;
        }
    }
    targets
}

fn by_load<'m>(targets: &[Target], members: impl Iterator<Item = &'m usize>) -> BTreeSet<(usize, usize)> {
    members.map(|member| (targets[*member].len(), *member)).collect()
}

/// Moves partitions of one topic from its busiest owner to its least busy subscriber, while that owner has more
/// than `share`. Returns their number.
fn balance(targets: &mut [Target], topic: CatalogId, of: &SubscribedTopic, share: usize) -> usize {
    let last_of = |target: &Target| target.range((topic, 0)..=(topic, u32::MAX)).next_back().copied();
    let mut takers = by_load(targets, of.subscribers.iter());
    let (mut givers, mut moved) = (takers.clone(), 0);
    while let (Some((most, giver)), Some(&(least, taker))) = (givers.pop_last(), takers.first())
        && most > share.max(least + 1)
    {
        let Some(partition) = last_of(&targets[giver]) else { continue };
        targets[giver].remove(&partition);
        targets[taker].insert(partition);
        takers.remove(&(most, giver));
        takers.remove(&(least, taker));
        takers.extend([(most - 1, giver), (least + 1, taker)]);
        givers.insert((most - 1, giver));
        moved += 1;
    }
    moved
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topics(partitions: &[u32], members: usize) -> Topics {
        let topic = |partitions: &u32| SubscribedTopic {
            partitions: *partitions,
            subscribers: (0..members).collect(),
        };
        (1..).map(CatalogId).zip(partitions.iter().map(topic)).collect()
    }

    #[test]
    fn a_new_member_gets_its_share_and_little_else_moves() {
        let (partitions, mut targets) = ([1, 1, 1, 7, 30, 2], Vec::new());
        for members in 1..=20 {
            targets.push(Target::new());
            let after = uniform(&topics(&partitions, members), &Vec::from_iter(&targets));
            let loads = BTreeSet::from_iter(after.iter().map(Target::len));
            assert!(loads.is_subset(&[42 / members, 42 / members + 1].into()), "{loads:?}");
            assert_eq!(BTreeSet::from_iter(after.iter().flatten()).len(), 42);
            let moved: usize = after.iter().zip(&targets).map(|(new, old)| new.difference(old).count()).sum();
            assert!(moved <= 42_usize.div_ceil(members), "{moved} partitions moved for member {members}");
            assert_eq!(uniform(&topics(&partitions, members), &Vec::from_iter(&after)), after);
            targets = after;
        }
    }

    #[test]
    fn ranges_divide_equal_topics_alike_in_the_order_of_the_names() {
        let partitions = |target: &Target| Vec::from_iter(target.iter().map(|(_, partition)| *partition));
        let targets = range(&topics(&[5, 5], 2), &["b", "a"]);
        assert_eq!(Vec::from_iter(targets.iter().map(partitions)), [&[3, 4, 3, 4][..], &[0, 1, 2, 0, 1, 2]]);
    }
}
