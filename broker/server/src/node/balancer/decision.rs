//! Which leadership moves, as pure functions.
//!
//! A group moves to a node in a zone that it prefers, or within equally preferred zones to a node that leads at least
//! two groups fewer. A move lowers the sum of the leaders' ranks, or keeps it and lowers the sum of the squares of the
//! nodes' counts, so the moves end and no placement recurs.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};

use ledgermq_proto::forward::LeaderOffer;

/// A broker group as one node sees it.
#[derive(Debug, Clone)]
pub struct Seen {
    pub id: u32,
    /// Each member with the rank of its zone. The group prefers a leader with a lower rank.
    pub members: BTreeMap<u64, usize>,
    /// `None` during an election, and if the node does not host the group.
    pub leader: Option<u64>,
    /// On the leader: it may give the group away. On a follower: it may take the group.
    pub may_move: bool,
}

fn led_by(node: u64, groups: &[Seen]) -> impl Iterator<Item = &Seen> {
    groups.iter().filter(move |group| group.leader == Some(node))
}

impl Seen {
    /// `Less` if the group prefers the zone of `to`; `None` unless both are members.
    fn compare(&self, from: u64, to: u64) -> Option<Ordering> {
        Some(self.members.get(&to)?.cmp(self.members.get(&from)?))
    }

    /// Each node comes with the number of groups that it leads.
    fn gains(&self, (from, from_leads): (u64, usize), (to, to_leads): (u64, u64)) -> bool {
        match self.compare(from, to).filter(|_| self.may_move) {
            Some(Ordering::Less) => true,
            Some(Ordering::Equal) => from_leads as u64 >= to_leads.saturating_add(2),
            Some(Ordering::Greater) | None => false,
        }
    }
}

/// The offers of `node` to the leaders that might accept them, the busiest first.
pub fn offers(node: u64, groups: &[Seen]) -> Vec<(u64, LeaderOffer)> {
    let leads = led_by(node, groups).count() as u64;
    let leads_at_most = |other: u64| {
        groups
            .iter()
            .filter(|group| group.leader.map_or(group.members.contains_key(&other), |it| it == other))
            .count()
    };
    let leaders: BTreeSet<u64> = groups.iter().filter_map(|it| it.leader).filter(|it| *it != node).collect();
    let mut leaders = Vec::from_iter(leaders.into_iter().map(|leader| (leader, leads_at_most(leader))));
    leaders.sort_by_key(|(_, leads)| Reverse(*leads));
    let offers = leaders.into_iter().map(|from| {
        let wanted = led_by(from.0, groups).filter(|group| group.gains(from, (node, leads)));
        (from.0, LeaderOffer { node, leads, groups: wanted.map(|group| group.id).collect() })
    });
    offers.filter(|(_, offer)| !offer.groups.is_empty()).collect()
}

/// The group that `node` gives away for an offer: first one that reaches a better zone. The home group goes last,
/// because most clients depend on it.
pub fn accept(node: u64, groups: &[Seen], offer: &LeaderOffer) -> Option<u32> {
    let (from, to) = ((node, led_by(node, groups).count()), (offer.node, offer.leads));
    let fitting =
        led_by(node, groups).filter(|group| offer.groups.contains(&group.id) && group.gains(from, to));
    fitting.min_by_key(|group| (group.compare(node, offer.node), Reverse(group.id))).map(|group| group.id)
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::seq::SliceRandom as _;
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    #[test]
    fn any_placement_converges_to_the_preferred_zones_and_is_balanced_within_them() {
        for seed in 0..500 {
            let mut random = SmallRng::seed_from_u64(seed);
            let mut nodes = Vec::from_iter(1..=random.random_range(1..=9u64));
            // A follower that is unfit, or a leader that is pinned.
            let (mut groups, mut barred) = (Vec::new(), BTreeSet::new());
            for id in 0..random.random_range(1..=20u32) {
                nodes.shuffle(&mut random);
                let members = nodes[..random.random_range(1..=nodes.len())].to_vec();
                barred.extend(members.iter().filter(|_| random.random_bool(0.15)).map(|node| (*node, id)));
                // Odd seeds have three zones, and each group has its own order of them.
                let rank = |node: &u64| (*node, (seed % 2 * ((node + u64::from(id)) % 3)) as usize);
                let (leader, members) = (members.iter().copied().min(), members.iter().map(rank).collect());
                groups.push(Seen { id, leader, members, may_move: true });
            }
            let may =
                |node, group: &Seen| group.members.contains_key(&node) && !barred.contains(&(node, group.id));
            let view = |node, groups: &[Seen]| {
                Vec::from_iter(groups.iter().map(|group| Seen {
                    leader: group.leader.filter(|_| group.members.contains_key(&node)),
                    may_move: may(node, group),
                    ..group.clone()
                }))
            };
            let cost = |groups: &[Seen]| -> (usize, usize) {
                let ranks = groups.iter().map(|group| group.members[&group.leader.unwrap()]).sum();
                (ranks, (1..=9).map(|node| led_by(node, groups).count().pow(2)).sum())
            };
            loop {
                nodes.shuffle(&mut random);
                let accepted = nodes.iter().flat_map(|node| offers(*node, &view(*node, &groups))).find_map(
                    |(from, offer)| Some((from, offer.node, accept(from, &view(from, &groups), &offer)?)),
                );
                let Some((from, to, id)) = accepted else { break };
                let (before, group) = (cost(&groups), &mut groups[id as usize]);
                assert!(may(from, group) && may(to, group), "seed {seed}");
                assert_eq!(group.leader.replace(to), Some(from), "seed {seed}");
                assert!(cost(&groups) < before, "seed {seed}");
            }
            for group in &groups {
                let leader = group.leader.unwrap();
                for other in nodes.iter().filter(|other| may(leader, group) && may(**other, group)) {
                    let standing =
                        |node: u64, more| (group.members[&node], led_by(node, &groups).count() + more);
                    assert!(standing(leader, 0) < standing(*other, 2), "seed {seed}");
                }
            }
        }
    }

    #[test]
    fn a_balanced_cluster_sends_no_offers() {
        let group = |id| Seen {
            id,
            members: [(0, 0), (1, 0), (2, 0)].into(),
            leader: Some(u64::from(id % 3)),
            may_move: true,
        };
        let groups = Vec::from_iter((0..16).map(group));
        assert!((0..3).all(|node| offers(node, &groups).is_empty()));
    }
}
