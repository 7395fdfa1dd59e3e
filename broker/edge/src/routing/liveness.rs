//! Which nodes live, for clients that are told one address.
//!
//! Such a client takes one address for a broker group from the route and keeps it for up to 30 s,
//! whatever becomes of the node. Any node forwards to the leader, so the address does not follow the leader;
//! it moves only when its node dies or [drains](crate::routing::drain).
//! Broker groups begin at different nodes, so that a producer which lost
//! one of them finds the next group at another address. A group that has to move goes where the fewest others
//! are: clients keep that route for a while after the node is back, and the next one may end meanwhile.
//!
//! | What is seen of a node | What it counts as |
//! |---|---|
//! | nothing yet, or an answer | living |
//! | no answer for [`DEAD_AFTER`] | dead |
//! | it says that it drains | living, and in no route while another node can be |
//! | answers again | living after [`BACK_AFTER`]: its client ports open after its groups |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Router;
use crate::request::topology::{ClusterView, GroupView, MemberView};
use crate::routing::outages::Outages;

const ASK_INTERVAL: Duration = Duration::from_millis(500);
pub const DEAD_AFTER: Duration = Duration::from_millis(1_500);
pub const BACK_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct Living {
    nodes: Mutex<BTreeMap<NodeId, Seen>>,
    pub outages: Outages,
    /// As each node last said.
    draining: Mutex<BTreeSet<NodeId>>,
}

/// The result of probing a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Probed {
    Silent,
    Draining,
    Serving,
}

#[derive(Debug, Clone, Copy)]
struct Seen {
    lives: bool,
    /// Since when every answer, or every silence, has said the opposite.
    otherwise_since: Option<Instant>,
}

/// The members that have a port for these clients. No others are named to them, so nobody has to know
/// whether those live.
pub(crate) fn with_port(group: &GroupView) -> impl Iterator<Item = &MemberView> {
    group.members.iter().filter(|member| !member.group_address.is_empty())
}

/// Those members, from the one on at which the group begins.
fn in_turn(group: &GroupView) -> impl Iterator<Item = &MemberView> {
    let number = group.id.get().saturating_sub(1) as usize;
    let first = number.checked_rem(with_port(group).count()).unwrap_or(0);
    with_port(group).skip(first).chain(with_port(group).take(first))
}

impl Living {
    /// The member of a group of `cluster` that clients without a choice use, of those that have a port for them.
    pub fn address_of<'a>(&self, cluster: &ClusterView, group: &'a GroupView) -> Option<&'a str> {
        let (is_alive, draining) = (self.lives(), self.draining.lock());
        let lives = &|member: &&MemberView| is_alive(member) && !draining.contains(&member.node);
        let first = in_turn(group).next()?;
        if lives(&first) {
            return Some(&first.group_address);
        }
        let mut named = Vec::new();
        let mut moving = Vec::new();
        for other in cluster.groups.values() {
            match in_turn(other).next().filter(lives) {
                Some(member) => named.push(member.node),
                None => moving.push(other),
            }
        }
        let groups_at = |named: &[NodeId], node: NodeId| named.iter().filter(|named| **named == node).count();
        for other in moving.into_iter().filter(|other| other.name < group.name) {
            let chosen = in_turn(other).filter(lives).min_by_key(|member| groups_at(&named, member.node));
            named.extend(chosen.map(|member| member.node));
        }
        let chosen = in_turn(group).filter(lives).min_by_key(|member| groups_at(&named, member.node));
        Some(&chosen.or_else(|| in_turn(group).find(&is_alive)).unwrap_or(first).group_address)
    }

    /// The living members that have a group address, the preferred one first. If none lives, the preferred one.
    pub fn candidates<'a>(&self, group: &'a GroupView) -> Vec<&'a MemberView> {
        let living: Vec<_> = in_turn(group).filter(self.lives()).collect();
        if living.is_empty() { in_turn(group).take(1).collect() } else { living }
    }

    /// Whether a member lives. Nothing is heard while this is kept, so its answers fit each other.
    fn lives(&self) -> impl Fn(&&MemberView) -> bool {
        let nodes = self.nodes.lock();
        move |member| nodes.get(&member.node).is_none_or(|seen| seen.lives)
    }

    fn note_drain(&self, node: NodeId, probed: Probed) {
        match probed {
            Probed::Draining => self.draining.lock().insert(node),
            Probed::Serving => self.draining.lock().remove(&node),
            Probed::Silent => false,
        };
    }

    fn heard(&self, node: NodeId, answered: bool, now: Instant) {
        self.outages.probed(node, answered, now);
        let mut nodes = self.nodes.lock();
        let seen = nodes.entry(node).or_insert(Seen { lives: true, otherwise_since: None });
        if answered == seen.lives {
            seen.otherwise_since = None;
            return;
        }
        let since = *seen.otherwise_since.get_or_insert(now);
        let believed_after = if answered { BACK_AFTER } else { DEAD_AFTER };
        if now.duration_since(since) >= believed_after {
            *seen = Seen { lives: answered, otherwise_since: None };
        }
    }
}

impl Router {
    /// Looks which nodes live, until this one stops or nobody wants to know any more.
    pub fn watch_nodes(&self) -> Arc<Living> {
        let living = Arc::new(Living::default());
        let (router, wanted) = (self.clone(), Arc::downgrade(&living));
        tokio::spawn(async move {
            while let Some(living) = wanted.upgrade() {
                router.ask_nodes(&living).await;
                drop(living);
                tokio::select! {
                    () = tokio::time::sleep(ASK_INTERVAL) => {}
                    () = router.stopping().cancelled() => return,
                }
            }
        });
        living
    }

    async fn ask_nodes(&self, living: &Living) {
        let Some(cluster) = self.topology().cluster() else { return };
        let members = cluster.groups.values().flat_map(with_port);
        let members: BTreeMap<NodeId, &MemberView> = members.map(|member| (member.node, member)).collect();
        let asked = members.values().map(|member| self.caller().answers(member));
        // Each result counts as it arrives: a silent node must not delay the news that another one drains.
        let noted = members.keys().zip(asked).map(|(node, asked)| async move {
            let mut probed = asked.await;
            if self.caller().is_this_node(*node) && self.drain().is_draining() {
                probed = Probed::Draining;
            }
            living.note_drain(*node, probed);
            living.heard(*node, probed != Probed::Silent, Instant::now());
        });
        join_all(noted).await;
    }
}

#[cfg(test)]
mod tests {
    use ledgermq_common::{GroupId, GroupName};

    use super::*;

    fn group(id: u32) -> GroupView {
        let members = (1..=3).map(|node| MemberView {
            node: NodeId(node),
            peer_address: String::new(),
            client_address: String::new(),
            group_address: format!("node-{node}"),
        });
        let name = GroupName::parse(&format!("g{id}")).expect("a name");
        GroupView { id: GroupId(id), name, members: members.collect(), leader_hint: None }
    }

    fn cluster(groups: u32) -> ClusterView {
        let groups = (1..=groups).map(group).map(|group| (group.name.clone(), group));
        ClusterView { name: String::new(), groups: groups.collect() }
    }

    #[test]
    fn groups_stay_on_different_nodes_whichever_one_is_dead() {
        let routed = |groups, dead| {
            let (living, cluster, began) = (Living::default(), cluster(groups), Instant::now());
            living.heard(NodeId(dead), false, began);
            living.heard(NodeId(dead), false, began + DEAD_AFTER);
            let addresses = cluster.groups.values().filter_map(|group| living.address_of(&cluster, group));
            addresses.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(routed(2, 1), "node-3 node-2");
        assert_eq!(routed(2, 2), "node-1 node-3");
        assert_eq!(routed(2, 3), "node-1 node-2");
        assert_eq!(routed(4, 1), "node-2 node-2 node-3 node-3");
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_moves_when_its_node_dies_and_comes_back_with_it() {
        let living = Living::default();
        let of = |id| living.address_of(&cluster(4), &group(id)).map(str::to_owned).expect("an address");
        let addresses = [of(1), of(2), of(3), of(4)];
        assert_eq!(addresses, ["node-1", "node-2", "node-3", "node-1"], "groups begin at different nodes");

        let began = Instant::now();
        living.heard(NodeId(1), false, began);
        living.heard(NodeId(1), true, began + DEAD_AFTER / 2);
        living.heard(NodeId(1), false, began + DEAD_AFTER);
        assert_eq!(of(1), "node-1", "it was silent for a moment, twice");
        living.heard(NodeId(1), false, began + DEAD_AFTER * 2);
        assert_eq!((of(1), of(2)), ("node-2".to_owned(), "node-2".to_owned()));

        let back = began + DEAD_AFTER * 3;
        living.heard(NodeId(1), true, back);
        assert_eq!(of(1), "node-2", "it may be starting still");
        living.heard(NodeId(1), true, back + BACK_AFTER);
        assert_eq!(of(1), "node-1");
    }

    #[test]
    fn a_dead_member_is_a_candidate_only_if_all_are_dead() {
        let (living, group, began) = (Living::default(), group(2), Instant::now());
        let after_death_of = |node| {
            living.heard(NodeId(node), false, began);
            living.heard(NodeId(node), false, began + DEAD_AFTER);
            Vec::from_iter(living.candidates(&group).iter().map(|member| member.node.get()))
        };
        assert_eq!(after_death_of(2), [3, 1]);
        assert_eq!(after_death_of(3), [1]);
        assert_eq!(after_death_of(1), [2]);
    }

    #[test]
    fn a_draining_node_is_in_routes_only_as_the_last_living_one() {
        let (living, began) = (Living::default(), Instant::now());
        let routed = || living.address_of(&cluster(1), &group(1)).map(str::to_owned).expect("an address");
        living.note_drain(NodeId(1), Probed::Draining);
        living.note_drain(NodeId(1), Probed::Silent);
        assert_eq!(routed(), "node-2", "it has stopped, and does not count as dead yet");
        living.heard(NodeId(1), false, began);
        living.heard(NodeId(1), false, began + DEAD_AFTER);
        living.note_drain(NodeId(2), Probed::Draining);
        living.note_drain(NodeId(3), Probed::Draining);
        assert_eq!(routed(), "node-2");
        living.note_drain(NodeId(3), Probed::Serving);
        assert_eq!(routed(), "node-3");
    }

    #[test]
    fn members_without_a_port_are_not_named() {
        let living = Living::default();
        let mut group = group(1);
        group.members[0].group_address.clear();
        assert_eq!(living.address_of(&cluster(1), &group), Some("node-2"));
        group.members.iter_mut().for_each(|member| member.group_address.clear());
        assert_eq!(living.address_of(&cluster(1), &group), None);
    }
}
