//! Computes the partitions that each member of a group is to own.

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_state::{CatalogId, TopicPartition};

/// Members with different subscriptions may stay unbalanced after this many iterations over the pools.
const ITERATIONS_MAX: usize = 16;

pub(super) type Target = BTreeSet<TopicPartition>;

/// Topics with the same subscribers. The work of an assignor does not grow with the product of both.
#[derive(Debug)]
pub(super) struct Pool {
    /// The partition count of each.
    pub topics: BTreeMap<CatalogId, u32>,
    /// Positions in the list of members.
    pub subscribers: BTreeSet<usize>,
}

/// The partitions that each member has in one pool. It gives up the last one first.
type Holdings = BTreeMap<usize, Vec<TopicPartition>>;

/// Gives consecutive partitions of each topic to its subscribers in the order of `names`. Topics with the same
/// subscribers and partition count are divided alike, which joins rely on.
pub(super) fn range(pools: &[Pool], names: &[&str]) -> Vec<Target> {
    let mut targets = vec![Target::new(); names.len()];
    for pool in pools {
        let mut subscribers = Vec::from_iter(pool.subscribers.iter().copied());
        subscribers.sort_by_key(|member| names[*member]);
        for (&topic, &count) in &pool.topics {
            let mut partitions = 0..count;
            for (at, member) in subscribers.iter().enumerate().take(count as usize) {
                let share = partitions.len().div_ceil(subscribers.len() - at);
                targets[*member].extend(partitions.by_ref().take(share).map(|partition| (topic, partition)));
            }
        }
    }
    targets
}

/// Balances the number of partitions over all topics, and moves a partition only for that.
pub(super) fn uniform(pools: &[Pool], before: &[&Target]) -> Vec<Target> {
    let owned = before.iter().enumerate().flat_map(|(member, of)| of.iter().map(move |of| (*of, member)));
    let (owners, mut loads) = (BTreeMap::from_iter(owned), vec![0; before.len()]);
    let mut states = Vec::new();
    for pool in pools {
        let (mut held, mut free) = (Holdings::new(), Vec::new());
        for partition in pool.topics.iter().flat_map(|(&topic, &count)| (0..count).map(move |at| (topic, at)))
        {
            match owners.get(&partition).filter(|owner| pool.subscribers.contains(*owner)) {
                Some(&owner) => {
                    held.entry(owner).or_default().push(partition);
                    loads[owner] += 1;
                }
                None => free.push(partition),
            }
        }
        states.push((pool, held, free));
    }
    // The pools with the least choice come first.
    states.sort_by_key(|(pool, ..)| (pool.subscribers.len(), pool.topics.keys().next().copied()));
    for (pool, held, free) in &mut states {
        let mut by_load = by_load(&loads, pool);
        for partition in free.drain(..) {
            let Some((load, least)) = by_load.pop_first() else { break };
            held.entry(least).or_default().push(partition);
            loads[least] += 1;
            by_load.insert((load + 1, least));
        }
    }
    // At first, members give only what exceeds an even share, so that none has to take partitions back.
    let (total, members) = (loads.iter().sum::<usize>(), loads.len().max(1));
    let shares = [total.div_ceil(members), total / members];
    for share in shares.into_iter().chain([0; ITERATIONS_MAX]) {
        let moved: usize =
            states.iter_mut().map(|(pool, held, _)| balance(&mut loads, pool, held, share)).sum();
        if moved == 0 && share == 0 {
            break;
        }
    }
    let mut targets = vec![Target::new(); before.len()];
    for (member, partitions) in states.into_iter().flat_map(|(_, held, _)| held) {
        targets[member].extend(partitions);
    }
    targets
}

fn by_load(loads: &[usize], pool: &Pool) -> BTreeSet<(usize, usize)> {
    pool.subscribers.iter().map(|member| (loads[*member], *member)).collect()
}

/// Moves partitions of one pool from its busiest owner to its least busy subscriber, while that owner has more
/// than `share`. Returns their number.
fn balance(loads: &mut [usize], pool: &Pool, held: &mut Holdings, share: usize) -> usize {
    let mut takers = by_load(loads, pool);
    let (mut givers, mut moved) = (takers.clone(), 0);
    while let (Some((most, giver)), Some(&(least, taker))) = (givers.pop_last(), takers.first())
        && most > share.max(least + 1)
    {
        let Some(partition) = held.get_mut(&giver).and_then(Vec::pop) else { continue };
        held.entry(taker).or_default().push(partition);
        (loads[giver], loads[taker]) = (most - 1, least + 1);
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

    fn topics(partitions: &[u32], members: usize) -> Vec<Pool> {
        let topics = (1..).map(CatalogId).zip(partitions.iter().copied()).collect();
        vec![Pool { topics, subscribers: (0..members).collect() }]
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
