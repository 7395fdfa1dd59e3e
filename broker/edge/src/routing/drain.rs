//! Draining a node: routes and gateways stop using it, while it keeps forwarding for the clients that are
//! still connected (ADR 0047).
//!
//! The state is in memory only, so a restarted node serves again. Other nodes learn it from their liveness probe
//! ([`liveness`](crate::routing::liveness)).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::NodeId;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::Router;
use crate::routing::liveness::{Probed, with_port};

#[derive(Debug, Default)]
pub struct Drain {
    since: Mutex<Option<Instant>>,
    direct: AtomicUsize,
    relayed: AtomicUsize,
}

/// How a client is connected to a [group address](crate::request::topology::MemberView::group_address) of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attachment {
    /// It moves at its next route refresh.
    Direct,
    /// A gateway moves it at once.
    Relayed,
}

/// Counts as a connection until it is dropped.
#[derive(Debug)]
pub struct Attached(Arc<Drain>, Attachment);

/// The best node that the clients of a draining node can move to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Successor {
    None,
    /// Routes name it by the same address as the draining node, so a route refresh moves no client.
    AtSameAddress,
    AtOtherAddress,
}

impl Drain {
    /// Returns whether the node was serving until now.
    pub fn begin(&self) -> bool {
        let mut since = self.since.lock();
        let was_serving = since.is_none();
        since.get_or_insert_with(Instant::now);
        was_serving
    }

    /// Returns whether the node was draining until now.
    pub fn cancel(&self) -> bool {
        self.since.lock().take().is_some()
    }

    /// For how long the node has been draining; `None` while it serves.
    pub fn elapsed(&self) -> Option<Duration> {
        self.since.lock().map(|since| since.elapsed())
    }

    pub fn is_draining(&self) -> bool {
        self.since.lock().is_some()
    }

    pub fn attach(self: &Arc<Self>, attachment: Attachment) -> Attached {
        self.counter(attachment).fetch_add(1, Ordering::Relaxed);
        Attached(Arc::clone(self), attachment)
    }

    pub fn connections(&self, attachment: Attachment) -> usize {
        self.counter(attachment).load(Ordering::Relaxed)
    }

    fn counter(&self, attachment: Attachment) -> &AtomicUsize {
        match attachment {
            Attachment::Direct => &self.direct,
            Attachment::Relayed => &self.relayed,
        }
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        self.0.counter(self.1).fetch_sub(1, Ordering::Relaxed);
    }
}

impl Router {
    /// The members of all broker groups that say `within` this time that they are draining.
    pub async fn draining_nodes(&self, within: Duration) -> Vec<NodeId> {
        let Some(cluster) = self.topology().cluster() else { return Vec::new() };
        let members = cluster.groups.values().flat_map(|group| &group.members);
        let members = BTreeMap::from_iter(members.map(|member| (member.node, member)));
        let probes = members.values().map(|member| timeout(within, self.caller().answers(member)));
        let probed = members.keys().zip(join_all(Vec::from_iter(probes)).await);
        probed.filter(|(_, probed)| *probed == Ok(Probed::Draining)).map(|(node, _)| *node).collect()
    }

    /// Probes the other members of the broker groups of `node`, which is this node.
    pub async fn successor(&self, node: NodeId) -> Successor {
        let Some(cluster) = self.topology().cluster() else { return Successor::None };
        let mut others = BTreeMap::new();
        for group in cluster.groups.values() {
            let Some(own) = group.members.iter().find(|member| member.node == node) else { continue };
            for other in with_port(group).filter(|member| member.node != node) {
                let is_same = other.group_address == own.group_address;
                let kind = if is_same { Successor::AtSameAddress } else { Successor::AtOtherAddress };
                others.insert(other.node, (other, kind));
            }
        }
        let probes = join_all(others.values().map(|(other, _)| self.caller().answers(other))).await;
        let serving = others.values().zip(probes).filter(|(_, probed)| *probed == Probed::Serving);
        serving.map(|((_, kind), _)| *kind).max().unwrap_or(Successor::None)
    }
}
