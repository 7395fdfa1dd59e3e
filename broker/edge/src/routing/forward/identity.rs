//! Keeps a node from serving the nodes of another cluster, to which a stale address may have led (ADR 0077).
//!
//! The identity of a cluster is its name and the origin of its home group, which a recovery keeps and a restore does
//! not. A caller states it as the product `ledgermq-cluster/NAME~GROUP~ORIGIN` in the `user-agent` of its channel,
//! which older releases neither send nor read. This is no authentication; `peer_tls` is.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::GroupId;
use ledgermq_proto::raft::GroupIdentity;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::service::Interceptor;
use tonic::{Request, Status};

use crate::request::topology::{ClusterView, GroupView, Topology, home_of};

const PRODUCT: &str = "ledgermq-cluster/";
/// Marks the rejection, which proves that the call was not executed.
const REJECTED_HEADER: &str = "x-ledgermq-other-cluster";
const WARN_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterIdentity {
    name: String,
    home: GroupId,
    /// 0 if it is unknown, or if a release without identities created the group.
    origin: u64,
}

impl ClusterIdentity {
    pub fn new(cluster: &ClusterView, identity: impl FnOnce(&GroupView) -> Option<GroupIdentity>) -> Self {
        let home = home_of(cluster);
        Self {
            name: cluster.name.clone(),
            home: home.map_or(GroupId(0), |home| home.id),
            origin: home.and_then(identity).map_or(0, |identity| identity.origin),
        }
    }

    pub fn of(topology: &dyn Topology) -> Option<Self> {
        topology.cluster().map(|cluster| Self::new(&cluster, |home| topology.identity(&home.name)))
    }

    pub(super) fn user_agent(&self) -> String {
        format!("{PRODUCT}{}~{}~{:x}", self.name, self.home.get(), self.origin)
    }

    /// The last product counts, because a relayed call begins with those of the client.
    fn parse(user_agent: &[u8]) -> Option<Self> {
        let user_agent = String::from_utf8_lossy(user_agent);
        let mut fields = user_agent.rsplit(' ').find_map(|product| product.strip_prefix(PRODUCT))?.split('~');
        Some(Self {
            name: fields.next()?.to_owned(),
            home: GroupId(fields.next()?.parse().ok()?),
            origin: u64::from_str_radix(fields.next()?, 16).ok()?,
        })
    }

    fn differs_from(&self, other: &Self) -> bool {
        let are_comparable = self.home == other.home && self.origin != 0 && other.origin != 0;
        self.name != other.name || (are_comparable && self.origin != other.origin)
    }
}

/// Whether a node rejected the call because it belongs to another cluster.
pub fn is_other_cluster(status: &Status) -> bool {
    status.metadata().contains_key(REJECTED_HEADER)
}

/// Guards a service of the peer port.
#[derive(Clone)]
pub struct SameCluster {
    own: Arc<dyn Fn() -> ClusterIdentity + Send + Sync>,
    warned_at: Arc<Mutex<Option<Instant>>>,
}

impl SameCluster {
    pub fn new(own: impl Fn() -> ClusterIdentity + Send + Sync + 'static) -> Self {
        Self { own: Arc::new(own), warned_at: Arc::default() }
    }
}

impl Interceptor for SameCluster {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let caller =
            request.metadata().get("user-agent").and_then(|it| ClusterIdentity::parse(it.as_bytes()));
        let own = (self.own)();
        let Some(caller) = caller.filter(|caller| caller.differs_from(&own)) else { return Ok(request) };
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|at| at.elapsed() >= WARN_INTERVAL) {
            *warned_at = Some(Instant::now());
            tracing::warn!(
                ?caller,
                ?own,
                "rejecting calls from a node of another cluster; correct its [[nodes]] or their DNS records"
            );
        }
        let mut status = Status::unavailable(format!(
            "the node at this address belongs to another cluster ({}, origin {:016x})",
            own.name, own.origin
        ));
        status.metadata_mut().insert(REJECTED_HEADER, 1u32.into());
        Err(status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_caller_that_is_certainly_of_another_cluster_is_rejected() {
        let own = ClusterIdentity { name: "a".to_owned(), home: GroupId(1), origin: 0xf1 };
        let stated = own.user_agent();
        let mut guard = SameCluster::new(move || own.clone());
        for (user_agent, is_rejected) in [
            (stated.as_str(), false),
            ("tonic/0.14", false),
            ("ledgermq-cluster/a~1~0", false),
            ("ledgermq-cluster/a~2~f2", false),
            ("ledgermq-cluster/b~1~0", true),
            ("ledgermq-cluster/a~1~f1 ledgermq-cluster/a~1~f2 tonic/0.14", true),
        ] {
            let mut request = Request::new(());
            request.metadata_mut().insert("user-agent", user_agent.parse().unwrap());
            assert_eq!(
                guard.call(request).is_err_and(|it| is_other_cluster(&it)),
                is_rejected,
                "{user_agent}"
            );
        }
    }
}
