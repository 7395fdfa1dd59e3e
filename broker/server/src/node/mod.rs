//! What a running broker knows about itself and its replicas. The ports, the admin service and the offline tools share
//! it, and it imports none of them.
//!
//! Operators' log filters name the `LOG_TARGET` of a module, so it stays when the code moves.

pub(crate) mod access;
pub mod archive;
pub(crate) mod balancer;
pub(crate) mod closed_groups;
pub(crate) mod cluster_map;
pub(crate) mod data_dir;
mod diverged_logs;
mod divergence;
pub mod drain;
pub(crate) mod frame_repair;
pub(crate) mod groups;
mod known_groups;
pub(crate) mod peers;
pub(crate) mod repair;
pub mod stalls;
mod start_error;
pub mod tiering;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use ledgermq_common::steady_clock::SteadyClock;
use ledgermq_common::{GroupName, NodeId};
use ledgermq_edge::policy::quotas::Quotas;
use ledgermq_edge::policy::users::guard::Health;
use ledgermq_edge::routing::drain::Drain;
use ledgermq_edge::routing::forward::identity::ClusterIdentity;
use ledgermq_listener::{Admission, ConnectionBudget, ServedCertificate};
use ledgermq_peers::PeerTls;
use ledgermq_remoting_front::Counters;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::archive::Archive;
use self::balancer::Balancer;
pub use self::closed_groups::Closed;
use self::closed_groups::ClosedGroups;
pub use self::cluster_map::{ClusterMap, MapKeeper};
use self::diverged_logs::DivergedLogs;
use self::groups::Shared;
pub use self::known_groups::Report;
use self::stalls::Stalls;
pub use self::start_error::StartError;
use crate::config::BrokerConfig;
use crate::execution::agreement::Agreement;
use crate::execution::{Executor, HostedGroup, WaiterCount};
use crate::metrics::Metrics;

pub struct Node {
    maps: Arc<MapKeeper>,
    executor: Arc<Executor>,
    closed: Arc<ClosedGroups>,
    diverged: Arc<DivergedLogs>,
    archive: Option<Arc<Archive>>,
    incomplete: Mutex<BTreeMap<GroupName, String>>,
    stalls: Stalls,
    balancer: Balancer,
    metrics: Arc<Metrics>,
    quotas: Arc<Quotas>,
    waiters: Arc<WaiterCount>,
    clock: SteadyClock,
    agreement: Arc<Agreement>,
    peer_tls: Arc<PeerTls>,
    certificate: ServedCertificate,
    admission: Arc<Admission>,
    connections: ConnectionBudget,
    stopping: watch::Receiver<bool>,
    drain: Arc<Drain>,
    remoting_counters: Arc<Counters>,
    web_counters: Arc<ledgermq_http::Counters>,
    kafka_counters: Arc<ledgermq_kafka_front::Counters>,
    mqtt_counters: Arc<ledgermq_mqtt_front::Counters>,
}

impl Node {
    pub(crate) fn new(
        shared: &Shared,
        executor: Arc<Executor>,
        (certificate, admission, connections): (ServedCertificate, Arc<Admission>, ConnectionBudget),
        stopping: watch::Receiver<bool>,
        drain: Arc<Drain>,
    ) -> Arc<Self> {
        Arc::new(Self {
            maps: Arc::clone(&shared.maps),
            executor,
            closed: Arc::clone(&shared.closed),
            diverged: Arc::clone(&shared.diverged),
            archive: shared.archive.clone(),
            incomplete: Mutex::default(),
            stalls: Stalls::default(),
            balancer: Balancer::new(&shared.maps.config().balancer),
            metrics: Arc::clone(&shared.metrics),
            quotas: Arc::clone(&shared.quotas),
            waiters: Arc::clone(&shared.waiters),
            clock: shared.clock.clone(),
            agreement: Arc::clone(&shared.agreement),
            peer_tls: Arc::clone(&shared.peer_tls),
            certificate,
            admission,
            connections,
            stopping,
            drain,
            remoting_counters: Arc::default(),
            web_counters: Arc::default(),
            kafka_counters: Arc::default(),
            mqtt_counters: Arc::default(),
        })
    }

    pub fn id(&self) -> NodeId {
        self.config().node_id()
    }

    pub fn cluster(&self) -> &str {
        &self.config().cluster.name
    }

    /// A closed replica contributes no origin, so that `doctor` on any node can still report why it is closed.
    pub fn cluster_identity(&self) -> ClusterIdentity {
        let map = self.map();
        ClusterIdentity::new(&map.view, |home| match self.executor.group(&home.name) {
            Some(hosted) => hosted.group().identity(),
            None if self.closed.list().contains_key(&home.name) => None,
            None => map.known.identity(home.id.get()),
        })
    }

    pub fn config(&self) -> &BrokerConfig {
        self.maps.config()
    }

    /// The nodes and groups of the cluster, which may be others than those of the configuration.
    pub fn map(&self) -> Arc<ClusterMap> {
        self.maps.map()
    }

    pub fn maps(&self) -> &Arc<MapKeeper> {
        &self.maps
    }

    pub fn balancer(&self) -> &Balancer {
        &self.balancer
    }

    pub fn stalls(&self) -> &Stalls {
        &self.stalls
    }

    pub fn quotas(&self) -> &Arc<Quotas> {
        &self.quotas
    }

    pub fn remoting_counters(&self) -> &Arc<Counters> {
        &self.remoting_counters
    }

    pub fn web_counters(&self) -> &Arc<ledgermq_http::Counters> {
        &self.web_counters
    }

    pub fn kafka_counters(&self) -> &Arc<ledgermq_kafka_front::Counters> {
        &self.kafka_counters
    }

    pub fn mqtt_counters(&self) -> &Arc<ledgermq_mqtt_front::Counters> {
        &self.mqtt_counters
    }

    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The groups that are open now. Do not keep one for long: its repair waits until it is dropped.
    pub fn hosted_groups(&self) -> impl Iterator<Item = Arc<HostedGroup>> + use<> {
        self.executor.groups()
    }

    /// The groups of this node that are not open, each with the reason.
    pub fn closed_groups(&self) -> BTreeMap<GroupName, Closed> {
        self.closed.list()
    }

    /// The replicas of this node that cannot produce a complete copy, each with the reason.
    pub fn incomplete_groups(&self) -> BTreeMap<GroupName, String> {
        self.incomplete.lock().clone()
    }

    /// Returns whether the replica was complete before.
    pub fn set_incomplete(&self, group: &GroupName, reason: Option<String>) -> bool {
        let mut incomplete = self.incomplete.lock();
        match reason {
            Some(reason) => incomplete.insert(group.clone(), reason).is_none(),
            None => incomplete.remove(group).is_none(),
        }
    }

    /// The directories of diverged logs that the operator has not deleted yet.
    pub fn diverged_logs(&self) -> BTreeMap<GroupName, Vec<PathBuf>> {
        self.diverged.by_group()
    }

    pub fn archive(&self) -> Option<&Archive> {
        self.archive.as_deref()
    }

    pub fn long_polls(&self) -> usize {
        self.waiters.get()
    }

    /// The clock log time comes from where this node leads.
    pub fn clock(&self) -> &SteadyClock {
        &self.clock
    }

    pub fn agreement(&self) -> &Arc<Agreement> {
        &self.agreement
    }

    /// The members of the group by the cluster map, and the voters that a wrong configuration has left out of it.
    pub fn members_of(&self, group: &crate::config::GroupEntry) -> Vec<u64> {
        let replica = self.hosted_groups().find(|hosted| hosted.id().get() == group.id);
        let voters = replica.into_iter().flat_map(|hosted| hosted.group().status().voters).map(NodeId::get);
        let others = voters.filter(|voter| !group.members.contains(voter));
        group.members.iter().copied().chain(others).collect()
    }

    pub fn has_wrong_clock(&self) -> bool {
        self.agreement.standing().verdict == crate::execution::agreement::Verdict::Outvoted
    }

    /// How it speaks with other nodes.
    pub fn peer_tls(&self) -> &Arc<PeerTls> {
        &self.peer_tls
    }

    /// Requests that were refused for want of a user or a permission, or would have been.
    pub fn refused_for_access(&self) -> u64 {
        self.executor.guard().refused()
    }

    /// Whether this node can authenticate the users of the cluster.
    pub fn access_health(&self) -> Health {
        let mut health = self.executor.guard().health();
        health.warnings.extend(self.admission.warnings());
        health
    }

    /// The state of the users, the issuers' keys and the revocation lists on this node.
    pub fn trust_statuses(&self) -> Vec<ledgermq_monitoring::trust::TrustStatus> {
        [self.executor.guard().trust_statuses(), self.admission.trust_statuses()].concat()
    }

    pub fn connections(&self) -> &ConnectionBudget {
        &self.connections
    }

    /// The certificate of the client ports.
    pub fn certificate(&self) -> &ServedCertificate {
        &self.certificate
    }

    /// What to say where anybody may do anything.
    pub fn open_to_everybody(&self) -> Option<String> {
        access::open_to_everybody(self.config())
    }

    pub fn drain(&self) -> &Drain {
        &self.drain
    }

    pub fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }
}
