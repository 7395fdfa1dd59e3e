//! The part of the admin service that needs this process: the replicas and Raft groups that it hosts, its peers,
//! and its client connections. `ledgermq_admin` authorizes and audits every request before it arrives here.

mod add_group;
mod archiver;
mod at_leader;
mod backup;
pub mod comparison;
mod counters;
mod drain;
mod health;
mod history;
mod incomplete;
mod members;
mod rejoin;
mod remoting_clients;
pub mod rosters;
pub mod settings;
mod statistics;
mod status;
mod transfer;
mod upgrade;

use std::sync::Arc;

use async_trait::async_trait;
use ledgermq_admin::node::{
    self, BackupStream, Count, Counter, DrainAction, PeerHealth, PeerReply, Placement, QueueBytes, Statistics,
};
use ledgermq_admin::{AdminService, Result};
use ledgermq_common::{GroupName, TopicName};
use ledgermq_edge::Edge;
use ledgermq_edge::request::CallContext;
use ledgermq_proto::admin as wire;
use ledgermq_schemas::Schemas;

pub use self::archiver::keep_archive;
pub use self::history::keep_history;
pub use self::incomplete::needs_replacement;
pub use self::statistics::Sampler;
pub use self::upgrade::begin_at_newest_level;
use crate::node::Node;

pub fn service(edge: Edge, node: Arc<Node>, sampler: Arc<Sampler>, schemas: Schemas) -> AdminService {
    AdminService::new(edge.clone(), Arc::new(LocalNode { edge, node, sampler, schemas }))
}

struct LocalNode {
    edge: Edge,
    node: Arc<Node>,
    sampler: Arc<Sampler>,
    schemas: Schemas,
}

#[async_trait]
impl node::Node for LocalNode {
    fn id(&self) -> u64 {
        self.node.id().get()
    }

    fn schemas(&self) -> &Schemas {
        &self.schemas
    }

    fn findings(&self) -> Vec<wire::Finding> {
        health::findings(&self.node)
    }

    async fn peer_health(&self) -> Vec<(u64, PeerReply<PeerHealth>)> {
        health::of_peers(&self.node).await
    }

    async fn peer_clients(
        &self,
        request: &wire::ListClientsRequest,
    ) -> Vec<(u64, PeerReply<wire::ClientPage>)> {
        health::clients_of_peers(&self.node, request).await
    }

    async fn peer_access(&self, changed: u64) -> Vec<(u64, PeerReply<wire::AccessPropagation>)> {
        health::access_of_peers(&self.node, changed).await
    }

    async fn cluster_status(&self) -> wire::ClusterStatusResponse {
        status::cluster(&self.node).await
    }

    fn placement(&self) -> Placement {
        let map = self.node.map();
        let zoned = map.nodes.iter().filter(|node| !node.zone.is_empty());
        Placement {
            zones: zoned.map(|node| (node.id, node.zone.clone())).collect(),
            leader_zones: map.groups.iter().map(|group| (group.id, group.leader_zones.clone())).collect(),
        }
    }

    async fn node_status(&self, with_state_digest: bool) -> Result<wire::NodeStatusResponse> {
        status::of_node(&self.node, with_state_digest).await
    }

    async fn statistics(&self, group: &GroupName) -> Option<Statistics> {
        self.sampler.statistics(group).await
    }

    async fn counter(&self, group: &GroupName, counter: Counter) -> Option<[Count; 3]> {
        self.sampler.counter(group, counter).await
    }

    fn data_directory(&self) -> String {
        let directory = &self.node.config().storage.data_dir;
        std::path::absolute(directory).unwrap_or_else(|_| directory.clone()).display().to_string()
    }

    async fn queue_bytes(&self, group: &GroupName, topics: Vec<TopicName>) -> Result<QueueBytes> {
        let Some(hosted) = self.node.hosted_groups().find(|hosted| hosted.name() == group) else {
            return Ok(QueueBytes::new());
        };
        let measure = move |name: TopicName| {
            let id = hosted.state().topic(name.as_str())?.id;
            Some((name, hosted.state().estimate_queue_bytes(id)))
        };
        let measured = tokio::task::spawn_blocking(move || topics.into_iter().filter_map(measure).collect());
        measured.await.map_err(|error| ledgermq_admin::Error::internal(error.to_string()))
    }

    fn exchange_rosters(&self, rosters: wire::Rosters) -> wire::Rosters {
        self.node.maps().learn(rosters);
        self.node.maps().report_for_older_release()
    }

    async fn transfer_leadership(
        &self,
        context: &CallContext,
        request: wire::TransferLeadershipRequest,
    ) -> Result<wire::TransferLeadershipResponse> {
        at_leader::execute(self, context, request).await
    }

    async fn upgrade_group(
        &self,
        context: &CallContext,
        request: wire::UpgradeGroupRequest,
    ) -> Result<wire::UpgradeGroupResponse> {
        at_leader::execute(self, context, request).await
    }

    async fn rejoin_replica(
        &self,
        context: &CallContext,
        request: wire::RejoinReplicaRequest,
    ) -> Result<wire::RejoinReplicaResponse> {
        at_leader::execute(self, context, request).await
    }

    async fn change_members(
        &self,
        context: &CallContext,
        request: wire::ChangeMembersRequest,
    ) -> Result<wire::MembersPlan> {
        at_leader::execute(self, context, request).await
    }

    async fn add_group(
        &self,
        context: &CallContext,
        request: wire::AddGroupRequest,
    ) -> Result<wire::AddGroupResponse> {
        add_group::check_known(&self.node, &request.group)?;
        at_leader::execute(self, context, request).await
    }

    async fn read_backup(
        &self,
        context: &CallContext,
        request: wire::ReadBackupRequest,
    ) -> Result<BackupStream> {
        at_leader::execute(self, context, request).await
    }

    async fn drain(
        &self,
        _: &CallContext,
        request: wire::DrainNodeRequest,
        action: DrainAction,
    ) -> Result<wire::DrainNodeResponse> {
        drain::run(&self.node, &self.edge, request, action).await
    }

    async fn producers(&self, request: &wire::ListProducerPageRequest) -> Result<Vec<wire::ProducerPage>> {
        remoting_clients::producers(self, request).await
    }

    async fn ask_client(
        &self,
        context: &CallContext,
        request: wire::AskClientRequest,
    ) -> Result<wire::AskClientResponse> {
        remoting_clients::ask_client(self, request, context.remaining()).await
    }
}
