//! When other nodes stopped responding.
//!
//! A client that resends a message may have lost the first response together with the node that it was connected
//! to. This record is the evidence for that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use ledgermq_common::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Router;
use crate::routing::liveness::Probed;

const OUTAGES_MAX: usize = 64;

#[derive(Debug, Default)]
pub struct Outages(Mutex<Observed>);

#[derive(Debug, Default)]
struct Observed {
    /// The nodes that responded to their last probe.
    responding: BTreeSet<NodeId>,
    /// When the latest outages were noticed, oldest first.
    began: VecDeque<Instant>,
}

impl Outages {
    /// Records the result of a probe. A node that has never responded has no outage.
    pub(crate) fn probed(&self, node: NodeId, responded: bool, now: Instant) {
        let mut observed = self.0.lock();
        if responded {
            observed.responding.insert(node);
        } else if observed.responding.remove(&node) {
            if observed.began.len() == OUTAGES_MAX {
                observed.began.pop_front();
            }
            observed.began.push_back(now);
        }
    }

    fn began_within(&self, period: &RangeInclusive<Instant>) -> bool {
        self.0.lock().began.iter().any(|began| period.contains(began))
    }
}

impl Router {
    /// Whether a node with a group address stopped responding within `period`. If the period is not over,
    /// the nodes are probed now, because a client notices a killed node before the periodic probe does.
    pub async fn lost_node_within(&self, outages: &Outages, period: RangeInclusive<Instant>) -> bool {
        let cluster = self.topology().cluster();
        let Some(cluster) = cluster.filter(|_| period.contains(&Instant::now())) else {
            return outages.began_within(&period);
        };
        let responding = outages.0.lock().responding.clone();
        let members = cluster.groups.values().flat_map(|group| &group.members);
        let members: BTreeMap<_, _> = members
            .filter(|member| responding.contains(&member.node))
            .map(|member| (member.node, member))
            .collect();
        let mut probes = FuturesUnordered::new();
        for (node, member) in members {
            probes.push(async move { (node, self.caller().answers(member).await != Probed::Silent) });
        }
        while !outages.began_within(&period) {
            let Some((node, responded)) = probes.next().await else { return false };
            outages.probed(node, responded, Instant::now());
        }
        true
    }
}
