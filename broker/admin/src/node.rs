//! What the service needs from the broker process: its replicas, its Raft groups, its peers and its connections.

use std::collections::BTreeMap;

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{GroupName, QueueId, TopicName};
use ledgermq_edge::request::CallContext;
use ledgermq_proto::admin as wire;
use ledgermq_schemas::Schemas;

use crate::Result;

pub type BackupStream = BoxStream<'static, Result<wire::BackupPiece>>;
/// The bytes of the queues that have messages, for each topic that a replica has.
pub type QueueBytes = BTreeMap<TopicName, BTreeMap<QueueId, u64>>;

/// The broker that the service runs on. Requests arrive authorized, and the service audits them. The node relays a
/// request to the leader or the node that it concerns.
#[async_trait]
pub trait Node: Send + Sync + 'static {
    fn id(&self) -> u64;

    fn schemas(&self) -> &Schemas;

    /// The health problems that only this node knows.
    fn findings(&self) -> Vec<wire::Finding>;

    /// The findings of each other node, by its id.
    async fn peer_health(&self) -> Vec<(u64, PeerReply<PeerHealth>)>;

    /// The requested page of each other node, by its id.
    async fn peer_clients(
        &self,
        request: &wire::ListClientsRequest,
    ) -> Vec<(u64, PeerReply<wire::ClientPage>)>;

    /// Whether each other node has that change of users or roles, by its id.
    async fn peer_access(&self, changed: u64) -> Vec<(u64, PeerReply<wire::AccessPropagation>)>;

    async fn cluster_status(&self) -> wire::ClusterStatusResponse;

    fn placement(&self) -> Placement;

    async fn node_status(&self, with_state_digest: bool) -> Result<wire::NodeStatusResponse>;

    /// `None` if this node has no replica of the broker group.
    async fn statistics(&self, group: &GroupName) -> Option<Statistics>;

    /// Over the last minute, hour and day. `None` if this node does not know the resource.
    async fn counter(&self, group: &GroupName, counter: Counter) -> Option<[Count; 3]>;

    fn data_directory(&self) -> String;

    /// Estimates. Empty if this node has no replica of the broker group.
    async fn queue_bytes(&self, group: &GroupName, topics: Vec<TopicName>) -> Result<QueueBytes>;

    fn exchange_rosters(&self, rosters: wire::Rosters) -> wire::Rosters;

    async fn transfer_leadership(
        &self,
        context: &CallContext,
        request: wire::TransferLeadershipRequest,
    ) -> Result<wire::TransferLeadershipResponse>;

    async fn upgrade_group(
        &self,
        context: &CallContext,
        request: wire::UpgradeGroupRequest,
    ) -> Result<wire::UpgradeGroupResponse>;

    async fn rejoin_replica(
        &self,
        context: &CallContext,
        request: wire::RejoinReplicaRequest,
    ) -> Result<wire::RejoinReplicaResponse>;

    async fn change_members(
        &self,
        context: &CallContext,
        request: wire::ChangeMembersRequest,
    ) -> Result<wire::MembersPlan>;

    async fn add_group(
        &self,
        context: &CallContext,
        request: wire::AddGroupRequest,
    ) -> Result<wire::AddGroupResponse>;

    async fn read_backup(
        &self,
        context: &CallContext,
        request: wire::ReadBackupRequest,
    ) -> Result<BackupStream>;

    async fn drain(
        &self,
        context: &CallContext,
        request: wire::DrainNodeRequest,
        action: DrainAction,
    ) -> Result<wire::DrainNodeResponse>;

    /// The producers that are connected to this node, and the requested page of each other node unless
    /// `only_by_this_node` is set. The pages need not be sorted and may begin before the cursor.
    async fn producers(&self, request: &wire::ListProducerPageRequest) -> Result<Vec<wire::ProducerPage>>;

    async fn ask_client(
        &self,
        context: &CallContext,
        request: wire::AskClientRequest,
    ) -> Result<wire::AskClientResponse>;
}

/// The zones as one node knows them.
#[derive(Debug, Clone, Default)]
pub struct Placement {
    /// By node id, for the nodes that have one.
    pub zones: BTreeMap<u64, String>,
    /// By broker group id.
    pub leader_zones: BTreeMap<u32, Vec<String>>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum PeerReply<T> {
    Responded(T),
    /// The node does not know the call.
    OlderRelease,
    Unreachable,
}

/// The report of another node, with this node's clock before and after the call.
#[derive(Debug, Clone, PartialEq)]
pub struct PeerHealth {
    pub report: wire::HealthReport,
    pub asked_ms: u64,
    pub responded_ms: u64,
}

/// Whether a call starts or cancels a drain, or only reports its progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainAction {
    Set,
    Show,
}

/// A broker group, as one replica sees it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Statistics {
    pub started: UnixMillis,
    /// Messages ever stored: now, at the start of today, and at the start of yesterday (UTC).
    pub stored: [u64; 3],
    /// Over the last 10 seconds, minute and 10 minutes.
    pub stored_per_s: [f64; 3],
    pub consumed: u64,
    pub consumed_per_s: [f64; 3],
    pub earliest: Option<UnixMillis>,
    pub log_begins: u64,
    pub log_ends: u64,
    pub disk_bytes: u64,
    pub free_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Counter {
    Stored {
        topic: String,
        in_bytes: bool,
    },
    Consumed {
        topic: String,
        consumer_group: String,
        in_bytes: bool,
    },
    /// Counts the retries of all topics of the consumer group, which share one retry topic.
    Retried {
        topic: String,
        consumer_group: String,
    },
    AllStored,
    AllConsumed,
}

/// Messages or bytes within a time window.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Count {
    pub sum: u64,
    pub per_s: f64,
}
