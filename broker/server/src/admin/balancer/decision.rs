//! Which leadership moves, as pure functions.
//!
//! A group moves only to a node that leads at least two groups fewer. Each move therefore lowers the sum of the
//! squares of the nodes' counts, so the moves end and no placement recurs.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use ledgermq_proto::forward::LeaderOffer;

/// A broker group as one node sees it.
#[derive(Debug, Clone)]
pub struct Seen {
    pub id: u32,
    pub members: Vec<u64>,
    /// `None` during an election, and if the node does not host the group.
    pub leader: Option<u64>,
    /// On the leader: it may give the group away. On a follower: it may take the group.
    pub may_move: bool,
}

fn led_by(node: u64, groups: &[Seen]) -> impl Iterator<Item = &Seen> {
    groups.iter().filter(move |group| group.leader == Some(node))
}

fn improves(from: usize, to: u64) -> bool {
    from as u64 >= to.saturating_add(2)
}

/// The offers of `node` to the leaders that might accept them, the busiest first.
pub fn offers(node: u64, groups: &[Seen]) -> Vec<(u64, LeaderOffer)> {
    let leads = led_by(node, groups).count() as u64;
    let leads_at_most = |other: u64| {
        groups
            .iter()
            .filter(|group| group.leader.map_or(group.members.contains(&other), |it| it == other))
            .count()
    };
    let leaders: BTreeSet<u64> = groups.iter().filter(|it| it.may_move).filter_map(|it| it.leader).collect();
    let mut leaders = Vec::from_iter(leaders);
    leaders.retain(|leader| *leader != node && improves(leads_at_most(*leader), leads));
    leaders.sort_by_cached_key(|leader| Reverse(leads_at_most(*leader)));
    let wanted = |leader| led_by(leader, groups).filter(|it| it.may_move).map(|it| it.id).collect();
    leaders.into_iter().map(|leader| (leader, LeaderOffer { node, leads, groups: wanted(leader) })).collect()
}

/// The group that `node` gives away for an offer. The home group goes last, because most clients depend on it.
pub fn accept(node: u64, groups: &[Seen], offer: &LeaderOffer) -> Option<u32> {
    let fits = |group: &&Seen| {
        group.may_move && group.members.contains(&offer.node) && offer.groups.contains(&group.id)
    };
    let chosen = led_by(node, groups).filter(fits).map(|group| group.id).max();
    chosen.filter(|_| improves(led_by(node, groups).count(), offer.leads))
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::seq::SliceRandom as _;
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    #[test]
    fn any_placement_converges_until_no_node_leads_two_groups_more_than_another_that_could() {
        for seed in 0..500 {
            let mut random = SmallRng::seed_from_u64(seed);
            let mut nodes = Vec::from_iter(1..=random.random_range(1..=9u64));
            // A follower that is unfit, or a leader that is pinned.
            let (mut groups, mut barred) = (Vec::new(), BTreeSet::new());
            for id in 0..random.random_range(1..=20u32) {
                nodes.shuffle(&mut random);
                let members = nodes[..random.random_range(1..=nodes.len())].to_vec();
                barred.extend(members.iter().filter(|_| random.random_bool(0.15)).map(|node| (*node, id)));
                groups.push(Seen { id, leader: members.iter().copied().min(), members, may_move: true });
            }
            let may =
                |node, group: &Seen| group.members.contains(&node) && !barred.contains(&(node, group.id));
            let view = |node, groups: &[Seen]| {
                Vec::from_iter(groups.iter().map(|group| Seen {
                    leader: group.leader.filter(|_| group.members.contains(&node)),
                    may_move: may(node, group),
                    ..group.clone()
                }))
            };
            let squares =
                |groups: &[Seen]| (1..=9).map(|node| led_by(node, groups).count().pow(2)).sum::<usize>();
            loop {
                nodes.shuffle(&mut random);
                let accepted = nodes.iter().flat_map(|node| offers(*node, &view(*node, &groups))).find_map(
                    |(from, offer)| Some((from, offer.node, accept(from, &view(from, &groups), &offer)?)),
                );
                let Some((from, to, id)) = accepted else { break };
                let (before, group) = (squares(&groups), &mut groups[id as usize]);
                assert!(may(from, group) && may(to, group), "seed {seed}");
                assert_eq!(group.leader.replace(to), Some(from), "seed {seed}");
                assert!(squares(&groups) < before, "seed {seed}");
            }
            for group in &groups {
                let leader = group.leader.unwrap();
                for other in nodes.iter().filter(|other| may(leader, group) && may(**other, group)) {
                    assert!(
                        led_by(leader, &groups).count() < led_by(*other, &groups).count() + 2,
                        "seed {seed}"
                    );
                }
            }
        }
    }

    #[test]
    fn a_balanced_cluster_sends_no_offers() {
        let group = |id| Seen { id, members: vec![0, 1, 2], leader: Some(u64::from(id % 3)), may_move: true };
        let groups = Vec::from_iter((0..16).map(group));
        assert!((0..3).all(|node| offers(node, &groups).is_empty()));
    }
}
