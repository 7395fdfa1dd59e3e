//! The nodes and leaders of the cluster, for clients that connect to the leader of each partition themselves.
//!
//! A node tells its *partition address*, where such clients reach it, in its response to a probe. So the address is
//! configured on that node alone, and no log holds it. Nodes are probed only while clients ask (ADR 0072).
//!
//! | Node | In a [`Survey`] |
//! |---|---|
//! | responded to the last probe | with its address, which is empty if it has no such port |
//! | silent | with the address that it told last; the survey does not wait long for it again |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use ledgermq_common::{GroupName, NodeId, Term};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::request::Leadership;
use crate::request::topology::{ClusterView, MemberView};
use crate::routing::Router;

/// A survey is reused for this long.
const FRESH_FOR: Duration = Duration::from_millis(100);
/// A later response of a node that was silent counts in the next survey.
const WAIT_FOR_SILENT: Duration = Duration::from_millis(50);

pub struct Directory {
    router: Router,
    address: String,
    nodes: Arc<Mutex<BTreeMap<NodeId, Listing>>>,
    /// The last leader of each broker group that was known here.
    leaders: Mutex<BTreeMap<GroupName, (Term, NodeId)>>,
    /// Held during the probes, so that concurrent callers share them.
    probed_at: tokio::sync::Mutex<Option<Instant>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listing {
    /// `host:port`, or empty.
    pub address: String,
    pub is_responsive: bool,
    pub is_draining: bool,
    pub zone: Option<String>,
}

#[derive(Debug, Clone)]
pub struct Survey {
    pub cluster: Arc<ClusterView>,
    /// The members of all broker groups, and this node.
    pub nodes: BTreeMap<NodeId, Listing>,
    /// During an election, the last leader with its own term. A group without any known leader is missing.
    pub leaders: BTreeMap<GroupName, (Term, NodeId)>,
}

impl Directory {
    /// `address` is this node's partition address.
    pub fn new(router: Router, address: String) -> Self {
        let (nodes, leaders, probed_at) = Default::default();
        Self { router, address, nodes, leaders, probed_at }
    }

    /// Returns `None` while the broker groups are unknown. Takes up to a second when a node has just fallen silent.
    pub fn survey(&self) -> BoxFuture<'_, Option<Survey>> {
        Box::pin(async move {
            let cluster = self.router.topology().cluster()?;
            let caller = self.router.caller();
            let members = cluster.groups.values().flat_map(|group| &group.members);
            let others: BTreeMap<NodeId, &MemberView> = members
                .filter(|member| !caller.is_this_node(member.node))
                .map(|member| (member.node, member))
                .collect();
            let mut probed_at = self.probed_at.lock().await;
            if probed_at.is_none_or(|at| at.elapsed() >= FRESH_FOR) {
                join_all(others.values().map(|member| self.probe(member))).await;
                *probed_at = Some(Instant::now());
            }
            drop(probed_at);

            let mut nodes = self.nodes.lock().clone();
            nodes.retain(|node, _| others.contains_key(node));
            let is_draining = self.router.drain().is_draining();
            let own = Listing { address: self.address.clone(), is_responsive: true, is_draining, zone: None };
            nodes.extend(caller.node().map(|node| (node, own)));
            for (node, listing) in &mut nodes {
                listing.zone = self.router.topology().zone(*node);
            }
            let mut leaders = self.leaders.lock();
            for group in cluster.groups.keys() {
                if let Leadership { term, leader: Some(leader) } = self.router.leaders().get(group) {
                    leaders.insert(group.clone(), (term, leader));
                }
            }
            Some(Survey { cluster: Arc::clone(&cluster), nodes, leaders: leaders.clone() })
        })
    }

    /// Whether the broker group has a leader now, and that leader responded to the survey's probe.
    pub fn is_led(&self, survey: &Survey, group: &GroupName) -> bool {
        let leader = self.router.leaders().get(group).leader;
        leader.is_some_and(|leader| {
            survey.leaders.get(group).is_some_and(|(_, surveyed)| *surveyed == leader)
                && survey.nodes.get(&leader).is_some_and(|listing| listing.is_responsive)
        })
    }

    async fn probe(&self, member: &MemberView) {
        let was_silent = self.nodes.lock().get(&member.node).is_some_and(|listing| !listing.is_responsive);
        let (router, nodes, member) = (self.router.clone(), Arc::clone(&self.nodes), member.clone());
        let probed = tokio::spawn(async move {
            let response = router.caller().ask_for_leaders(&member).await;
            let mut nodes = nodes.lock();
            let listing = nodes.entry(member.node).or_default();
            listing.is_responsive = response.is_some();
            let Some(response) = response else { return };
            (listing.address, listing.is_draining) = (response.partition_address, response.draining);
            drop(nodes);
            let Some(cluster) = router.topology().cluster() else { return };
            for told in response.leaders {
                if let Some((group, _)) = cluster.groups.get_key_value(told.group.as_str()) {
                    router
                        .leaders()
                        .learn(group, Leadership { term: Term(told.term), leader: told.leader.map(NodeId) });
                }
            }
        });
        // The probe has a timeout of its own.
        drop(timeout(if was_silent { WAIT_FOR_SILENT } else { Duration::MAX }, probed).await);
    }
}
