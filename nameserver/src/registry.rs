//! What leaders told this nameserver, and how long it is believed.
//!
//! | Rule | Reason |
//! |---|---|
//! | a lower term never replaces a higher one | a deposed leader may not know yet that it is one |
//! | an entry is forgotten when it was not renewed for the expiry time, or is silent and named by no other leader | a group that was removed must go |
//! | the cluster is known once every group that any leader names has registered | a partial route sends producers to a part of the queues |
//! | after [`SILENT_AFTER`], a group that has not registered is listed without members | only the requests that need it must wait |
//! | topics of the former leader stay until the new one's list arrives | they are the same group's, and routes must not flicker |
//! | a topic that an incomplete list lacks is looked up on the leader (`topic_lists.rs`) | a million topics arrive in many pages |
//! | an authenticated broker overrides an unauthenticated one (`trust.rs`) | clients reach the same port |
//! | a group with another identity replaces a silent or superseded one on the same machines, and otherwise only an expired one | a trial restore may have the `nameservers` of production |
//! | one cluster at a time | two clusters under one access point would share topic names by accident |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use async_trait::async_trait;
use ledgermq_common::limits::TOPIC_QUEUES_MAX;
use ledgermq_common::names::{NameError, excerpt};
use ledgermq_common::{ConsumerGroupName, GroupId, GroupName, NodeId, Term, TopicName};
use ledgermq_edge::metadata::registry_client::{HEARTBEAT_INTERVAL, NODE_PROOF, signed_fields};
use ledgermq_edge::policy::users::Guard;
use ledgermq_edge::request::topology::{ClusterView, GroupView, MemberView, TopicKnowledge, Topology};
use ledgermq_edge::request::{ConsumerGroupDescription, Leadership};
use ledgermq_edge::routing::leaders::LeaderTable;
use ledgermq_listener::ClientConnectInfo;
use ledgermq_peers::{PeerTls, PeerTlsMode};
use ledgermq_proto::raft::GroupIdentity;
use ledgermq_proto::registry as pb;
use ledgermq_proto::registry::registry_server::Registry as RegistryRpc;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Request, Response, Status};
use tracing::info;

use crate::topic_lists::{Change, TopicLists};
pub use crate::trust::Registrant;
use crate::trust::{LEADER_PROTECTED_FOR, Trusted};

pub const GROUPS_MAX: usize = 1_024;
pub const MEMBERS_MAX: usize = 64;
const ADDRESS_BYTES_MAX: usize = 300;
const CLUSTER_NAME_BYTES_MAX: usize = 255;
/// Every live leader registers within this time.
const SILENT_AFTER: Duration = HEARTBEAT_INTERVAL.saturating_mul(2);
/// How often entries are looked at for expiry.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

pub struct Registry {
    expiry: Duration,
    entries: Mutex<Entries>,
    /// Changed only while `entries` is locked.
    topics: RwLock<TopicLists>,
    /// What requests read; made anew when something other than a renewal time changes.
    known: ArcSwap<Known>,
    version: watch::Sender<u64>,
    pub(crate) counters: RegistryCounters,
}

#[derive(Debug, Default)]
pub(crate) struct RegistryCounters {
    pub accepted: AtomicU64,
    pub refused: AtomicU64,
    pub expired: AtomicU64,
}

#[derive(Default)]
struct Entries {
    cluster: String,
    groups: BTreeMap<GroupName, Entry>,
    trusted: Trusted,
    /// Since when `groups` has not been empty.
    since: Option<Instant>,
}

struct Entry {
    registrant: Registrant,
    view: GroupView,
    identity: Option<GroupIdentity>,
    term: Term,
    leader: NodeId,
    cluster_groups: BTreeSet<GroupName>,
    group_ids: BTreeMap<GroupName, GroupId>,
    auto_create_topics: bool,
    default_queues: u32,
    /// Term and version of the last registration that had topics; an entry without one is not complete.
    topics_version: Option<(Term, u64)>,
    renewed_at: Instant,
}

#[derive(Default)]
struct Known {
    cluster: Option<Arc<ClusterView>>,
    groups: usize,
    identities: BTreeMap<GroupName, GroupIdentity>,
    auto_create_topics: bool,
    default_queues: u32,
    missing: Vec<String>,
}

/// Why a registration was not taken.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegisterError {
    #[error("{0}")]
    Name(#[from] NameError),
    #[error("{field} is missing")]
    Missing { field: &'static str },
    #[error("{field} has {count} entries; the limit is {count_max}")]
    TooMany { field: &'static str, count: usize, count_max: usize },
    #[error("{field} \"{value}\" has {bytes} bytes; it must have 1..={bytes_max}")]
    Length { field: &'static str, value: String, bytes: usize, bytes_max: usize },
    #[error("group {group} has leader {leader}, which is not one of its members")]
    LeaderNotMember { group: GroupName, leader: NodeId },
    #[error("group {group} is missing from the list of cluster groups in its own registration")]
    GroupNotOfCluster { group: GroupName },
    #[error("this nameserver serves cluster \"{serves}\", not \"{given}\"")]
    OtherCluster { serves: String, given: String },
    #[error(
        "this nameserver serves a group {group} with another identity until that registration expires; if both \
         clusters are meant to run, give each its own nameservers"
    )]
    OtherIdentity { group: GroupName },
    #[error(
        "the registration of group {group} is not authenticated, and differs from that of an authenticated \
         broker: give the broker the access.key_file or peer_tls of this nameserver; if the broker runs an older \
         release, restart this nameserver"
    )]
    Untrusted { group: GroupName },
}

impl Registry {
    pub fn new(expiry: Duration) -> Self {
        Self {
            expiry,
            entries: Mutex::default(),
            topics: RwLock::default(),
            known: ArcSwap::from_pointee(Known {
                missing: vec!["no group has registered".to_owned()],
                ..Known::default()
            }),
            version: watch::Sender::new(0),
            counters: RegistryCounters::default(),
        }
    }

    /// Registers a group for a broker that has not proved its identity.
    pub fn register(&self, request: pb::RegisterRequest) -> Result<pb::RegisterResponse, RegisterError> {
        self.register_from(Registrant::Unauthenticated, request)
    }

    pub fn register_from(
        &self,
        registrant: Registrant,
        request: pb::RegisterRequest,
    ) -> Result<pb::RegisterResponse, RegisterError> {
        let told = Told::read(request)?;
        let mut entries = self.entries.lock();
        self.forget_expired(&mut entries);
        let is_authenticated = registrant == Registrant::Authenticated;
        if !is_authenticated && !entries.trusted.agrees_with(&told.cluster, &told.cluster_groups, &told.view)
        {
            self.counters.refused.fetch_add(1, Ordering::Relaxed);
            return Err(RegisterError::Untrusted { group: told.view.name });
        }
        let outranks = |held: &Entry| is_authenticated && held.registrant == Registrant::Unauthenticated;
        if entries.cluster != told.cluster && !entries.groups.values().all(outranks) {
            self.counters.refused.fetch_add(1, Ordering::Relaxed);
            return Err(RegisterError::OtherCluster { serves: entries.cluster.clone(), given: told.cluster });
        }
        let group = told.view.name.clone();
        let expires_after_ms = u64::try_from(self.expiry.as_millis()).unwrap_or(u64::MAX);
        let is_protected = |held: &Entry| {
            !is_authenticated
                && held.registrant == Registrant::Authenticated
                && held.renewed_at.elapsed() < LEADER_PROTECTED_FOR
        };
        let mut held = entries.groups.get(&group).filter(|held| !outranks(held));
        if let Some(other) = held.take_if(|held| GroupIdentity::are_different(held.identity, told.identity))
            && !other.gives_way_to(&told)
        {
            self.counters.refused.fetch_add(1, Ordering::Relaxed);
            return Err(RegisterError::OtherIdentity { group });
        }
        if let Some(held) = held
            && (held.term > told.term
                || (held.term == told.term && held.leader != told.leader)
                || is_protected(held))
        {
            self.counters.refused.fetch_add(1, Ordering::Relaxed);
            return Ok(pb::RegisterResponse {
                accepted: false,
                term: held.term.get(),
                topics_wanted: false,
                expires_after_ms,
                list: Some(pb::ListState::default()),
            });
        }
        let version = (told.term, told.topics_version);
        let mut topics = self.topics.write();
        if held.is_none() {
            topics.retain(|other| *other != group);
        }
        let applied = told.topics.and_then(|change| topics.apply(&group, change));
        let list = pb::ListState { position: topics.position(&group) };
        drop(topics);
        let topics_version = applied.map(|_| version).or(held.and_then(|held| held.topics_version));
        if held.is_none_or(|held| held.term < told.term) {
            info!(%group, term = %told.term, leader = %told.leader, "leader registered");
        }
        let term = told.term;
        let entry = Entry {
            registrant,
            view: told.view,
            identity: told.identity,
            term: told.term,
            leader: told.leader,
            cluster_groups: told.cluster_groups,
            group_ids: told.group_ids,
            auto_create_topics: told.auto_create_topics,
            default_queues: told.default_queues,
            topics_version,
            renewed_at: Instant::now(),
        };
        let mut changed = applied == Some(true) || held.is_none_or(|held| !held.tells_the_same(&entry));
        let topics_wanted = topics_version != Some(version);
        if is_authenticated {
            let Entries { cluster, groups, trusted, .. } = &mut *entries;
            trusted.learn(&told.cluster, &entry.cluster_groups, &entry.view);
            let before = groups.len();
            groups.retain(|_, held| {
                !outranks(held) || trusted.agrees_with(cluster, &held.cluster_groups, &held.view)
            });
            changed |= groups.len() != before;
        }
        entries.cluster = told.cluster;
        if entries.groups.is_empty() {
            entries.since = Some(Instant::now());
        }
        entries.groups.insert(group, entry);
        if changed || self.cluster().is_none() {
            self.publish(&entries);
        }
        self.counters.accepted.fetch_add(1, Ordering::Relaxed);
        Ok(pb::RegisterResponse {
            accepted: true,
            term: term.get(),
            topics_wanted,
            expires_after_ms,
            list: Some(list),
        })
    }

    /// Forgets entries as their time comes, for ever.
    pub async fn sweep(&self) {
        let mut ticks = tokio::time::interval(SWEEP_INTERVAL);
        loop {
            ticks.tick().await;
            self.forget_expired(&mut self.entries.lock());
        }
    }

    /// Describes the registrations that are missing.
    pub fn missing(&self) -> Vec<String> {
        self.known.load().missing.clone()
    }

    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.known.load().groups, self.topics.read().distinct())
    }

    /// The groups whose current registration is not authenticated.
    pub(crate) fn unauthenticated(&self) -> Vec<String> {
        let entries = self.entries.lock();
        let groups =
            entries.groups.iter().filter(|(_, entry)| entry.registrant == Registrant::Unauthenticated);
        groups.map(|(group, _)| group.to_string()).collect()
    }

    fn forget_expired(&self, entries: &mut Entries) {
        let before = entries.groups.len();
        let (live, silent): (Vec<_>, Vec<_>) =
            entries.groups.values().partition(|entry| entry.renewed_at.elapsed() < SILENT_AFTER);
        let is_removed = |group: &GroupName| {
            !live.is_empty() && live.iter().all(|entry| !entry.cluster_groups.contains(group))
        };
        let removed = Vec::from_iter(silent.iter().map(|entry| entry.view.name.clone()).filter(is_removed));
        entries.groups.retain(|group, entry| {
            let fresh = entry.renewed_at.elapsed() < self.expiry && !removed.contains(group);
            if !fresh {
                info!(%group, term = %entry.term, "registration expired");
            }
            fresh
        });
        let expired = before - entries.groups.len();
        if expired > 0 {
            self.counters.expired.fetch_add(expired as u64, Ordering::Relaxed);
            self.publish(entries);
        }
    }

    fn publish(&self, entries: &Entries) {
        let expected: BTreeSet<&GroupName> =
            entries.groups.values().flat_map(|entry| &entry.cluster_groups).collect();
        let mut missing: Vec<String> = expected
            .iter()
            .copied()
            .filter(|group| entries.groups.get(*group).is_none_or(|entry| entry.topics_version.is_none()))
            .map(|group| format!("group {group} has not registered"))
            .collect();
        if entries.groups.is_empty() {
            missing.push("no group has registered".to_owned());
        }
        let has_waited =
            !entries.groups.is_empty() && entries.since.is_some_and(|since| since.elapsed() >= SILENT_AFTER);
        let groups: Option<BTreeMap<_, _>> =
            expected.into_iter().map(|name| Some((name.clone(), entries.view_of(name)?))).collect();
        let cluster = groups
            .filter(|_| missing.is_empty() || has_waited)
            .map(|groups| Arc::new(ClusterView { name: entries.cluster.clone(), groups }));
        self.topics.write().retain(|group| entries.groups.contains_key(group));
        self.known.store(Arc::new(Known {
            cluster,
            groups: entries.groups.len(),
            identities: entries
                .groups
                .iter()
                .filter_map(|(name, entry)| Some((name.clone(), entry.identity?)))
                .collect(),
            auto_create_topics: entries.groups.values().any(|entry| entry.auto_create_topics),
            default_queues: entries.groups.values().map(|entry| entry.default_queues).max().unwrap_or(1),
            missing,
        }));
        self.version.send_modify(|version| *version = version.wrapping_add(1));
    }
}

impl Entries {
    /// `None` if the group has not registered and only older leaders name it: it might be the home group.
    fn view_of(&self, name: &GroupName) -> Option<GroupView> {
        if let Some(entry) = self.groups.get(name) {
            return Some(entry.view.clone());
        }
        let told =
            self.groups.values().filter_map(|entry| Some((entry.registrant, *entry.group_ids.get(name)?)));
        let (_, id) = told.max_by_key(|(registrant, _)| *registrant == Registrant::Authenticated)?;
        Some(GroupView { id, name: name.clone(), members: Vec::new(), leader_hint: None })
    }
}

impl Entry {
    fn gives_way_to(&self, other: &Told) -> bool {
        let is_known =
            |new: &MemberView| self.view.members.iter().any(|old| old.peer_address == new.peer_address);
        let leader = other.view.members.iter().find(|member| member.node == other.leader);
        let is_superseded = other.identity.zip(self.identity).is_some_and(|(new, old)| new.supersedes(&old));
        (is_superseded || self.renewed_at.elapsed() >= LEADER_PROTECTED_FOR) && leader.is_some_and(is_known)
    }

    fn tells_the_same(&self, other: &Self) -> bool {
        self.view == other.view
            && self.identity == other.identity
            && self.term == other.term
            && self.cluster_groups == other.cluster_groups
            && self.group_ids == other.group_ids
            && self.auto_create_topics == other.auto_create_topics
            && self.default_queues == other.default_queues
            && self.topics_version == other.topics_version
    }
}

impl Topology for Registry {
    fn cluster(&self) -> Option<Arc<ClusterView>> {
        self.known.load().cluster.clone()
    }

    fn identity(&self, group: &GroupName) -> Option<GroupIdentity> {
        self.known.load().identities.get(group).copied()
    }

    fn topic(&self, group: &GroupName, topic: &TopicName) -> TopicKnowledge {
        self.topics.read().topic(group, topic)
    }

    fn consumer_group(&self, _consumer_group: &ConsumerGroupName) -> Option<ConsumerGroupDescription> {
        None
    }

    fn auto_create_topics(&self) -> bool {
        self.known.load().auto_create_topics
    }

    fn default_queues(&self) -> u32 {
        self.known.load().default_queues
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }
}

/// The RPC. What is accepted is also news for the requests that wait for a leader.
pub struct RegistryService {
    registry: Arc<Registry>,
    leaders: Arc<LeaderTable>,
    peer_tls: Arc<PeerTls>,
    guard: Arc<Guard>,
    requires_authentication: bool,
}

impl RegistryService {
    pub fn new(
        registry: Arc<Registry>,
        leaders: Arc<LeaderTable>,
        peer_tls: Arc<PeerTls>,
        guard: Arc<Guard>,
        requires_authentication: bool,
    ) -> Self {
        Self { registry, leaders, peer_tls, guard, requires_authentication }
    }

    fn authenticate(&self, request: &Request<pb::RegisterRequest>) -> Result<Registrant, Status> {
        let connection: Option<&ClientConnectInfo> = request.extensions().get();
        self.check_is_node(connection)?;
        let proof = request.metadata().get(NODE_PROOF).and_then(|proof| proof.to_str().ok());
        if connection.is_some_and(|connection| connection.is_node)
            || proof.is_some_and(|proof| self.guard.keys().verifies(&signed_fields(request.get_ref()), proof))
        {
            return Ok(Registrant::Authenticated);
        }
        if self.requires_authentication {
            self.registry.counters.refused.fetch_add(1, Ordering::Relaxed);
            return Err(Status::permission_denied(
                "this nameserver accepts only authenticated registrations (registry.require_authentication): \
                 give the broker the access.key_file or peer_tls of this nameserver, and upgrade it",
            ));
        }
        Ok(Registrant::Unauthenticated)
    }

    fn can_authenticate(&self) -> bool {
        !self.guard.keys().is_empty() || self.peer_tls.standing().mode != PeerTlsMode::Disabled
    }

    /// Clients come to the same port, so that the port itself refuses nobody.
    fn check_is_node(&self, connection: Option<&ClientConnectInfo>) -> Result<(), Status> {
        if !self.peer_tls.is_enforced() || connection.is_some_and(|connection| connection.is_node) {
            return Ok(());
        }
        if let Some(connection) = connection {
            self.peer_tls.refused_plaintext(connection.peer_addr);
        }
        Err(Status::permission_denied(
            "this nameserver accepts registrations only from nodes with a certificate (peer_tls.mode = \
             enforcing): set peer_tls.mode = permissive or enforcing on the broker",
        ))
    }
}

#[async_trait]
impl RegistryRpc for RegistryService {
    async fn register(
        &self,
        request: Request<pb::RegisterRequest>,
    ) -> Result<Response<pb::RegisterResponse>, Status> {
        let registrant = self.authenticate(&request)?;
        let request = request.into_inner();
        let told = request.group.as_ref().map(|group| {
            (group.name.clone(), Leadership { term: Term(group.term), leader: Some(NodeId(group.leader)) })
        });
        let response = self.registry.register_from(registrant, request).map_err(|error| match error {
            RegisterError::Untrusted { .. } => Status::permission_denied(error.to_string()),
            _ => Status::invalid_argument(error.to_string()),
        })?;
        // The leader table prefers the highest term, so a false one would outlast the registration.
        if response.accepted
            && (registrant == Registrant::Authenticated || !self.can_authenticate())
            && let Some((group, leadership)) = told
            && let Ok(group) = GroupName::parse(&group)
        {
            self.leaders.learn(&group, leadership);
        }
        Ok(Response::new(response))
    }
}

/// A registration whose every name and number has been checked.
struct Told {
    cluster: String,
    view: GroupView,
    identity: Option<GroupIdentity>,
    leader: NodeId,
    term: Term,
    cluster_groups: BTreeSet<GroupName>,
    group_ids: BTreeMap<GroupName, GroupId>,
    auto_create_topics: bool,
    default_queues: u32,
    topics_version: u64,
    topics: Option<Change>,
}

impl Told {
    fn read(request: pb::RegisterRequest) -> Result<Self, RegisterError> {
        let group = request.group.ok_or(RegisterError::Missing { field: "group" })?;
        length("cluster", &request.cluster, CLUSTER_NAME_BYTES_MAX)?;
        count("cluster_groups", request.cluster_groups.len(), GROUPS_MAX)?;
        count("group.members", group.members.len(), MEMBERS_MAX)?;
        let name = GroupName::parse(&group.name)?;
        let cluster_groups = request
            .cluster_groups
            .iter()
            .map(|name| GroupName::parse(name))
            .collect::<Result<BTreeSet<_>, _>>()?;
        if !cluster_groups.contains(&name) {
            return Err(RegisterError::GroupNotOfCluster { group: name });
        }
        let leader = NodeId(group.leader);
        if !group.members.iter().any(|member| member.node == group.leader) {
            return Err(RegisterError::LeaderNotMember { group: name, leader });
        }
        let members = group
            .members
            .into_iter()
            .map(|member| {
                length("peer_address", &member.peer_address, ADDRESS_BYTES_MAX)?;
                length("client_address", &member.client_address, ADDRESS_BYTES_MAX)?;
                if !member.group_address.is_empty() {
                    length("group_address", &member.group_address, ADDRESS_BYTES_MAX)?;
                }
                Ok(MemberView {
                    node: NodeId(member.node),
                    peer_address: member.peer_address,
                    client_address: member.client_address,
                    group_address: member.group_address,
                })
            })
            .collect::<Result<_, RegisterError>>()?;
        let id_of = |name: &GroupName| Some((name.clone(), GroupId(*request.group_ids.get(name.as_str())?)));
        let topics = Change::read(request.topics, request.update)?;
        Ok(Self {
            cluster: request.cluster,
            view: GroupView { id: GroupId(group.id), name, members, leader_hint: Some(leader) },
            identity: group.identity,
            leader,
            term: Term(group.term),
            group_ids: cluster_groups.iter().filter_map(id_of).collect(),
            cluster_groups,
            auto_create_topics: request.auto_create_topics,
            default_queues: request.default_queues.clamp(1, TOPIC_QUEUES_MAX),
            topics_version: request.topics_version,
            topics,
        })
    }
}

pub(crate) fn count(field: &'static str, count: usize, count_max: usize) -> Result<(), RegisterError> {
    if count > count_max {
        return Err(RegisterError::TooMany { field, count, count_max });
    }
    Ok(())
}

fn length(field: &'static str, value: &str, bytes_max: usize) -> Result<(), RegisterError> {
    if value.is_empty() || value.len() > bytes_max {
        return Err(RegisterError::Length { field, value: excerpt(value), bytes: value.len(), bytes_max });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
