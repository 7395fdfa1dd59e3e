//! A broker group that stands by becomes a part of the cluster.
//!
//! Every request that looks for a topic asks every group, so a group must have a leader before anybody knows of
//! it. Its first roster is what makes it known ([`rosters`]).
//!
//! | Found | Answer |
//! |---|---|
//! | a node does not answer, or runs an older release | FAILED_PRECONDITION: it would place sends without the group |
//! | another group has its id or its name | likewise |
//! | a member names no nameserver where other nodes do | likewise: nameservers would wait for the group |
//! | the request ends half-way | it may be repeated |

use std::sync::Arc;
use std::time::Duration;

use ledgermq_admin::{Error, Result};
use ledgermq_common::names::excerpt;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::{AddGroupRequest, AddGroupResponse};
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::at_leader::{AtLeader, confirm_leadership, not_done};
use super::{rosters, status};
use crate::execution::{HostedGroup, roster};
use crate::node::Node;

pub fn check_known(node: &Node, name: &str) -> Result<()> {
    if node.map().groups.iter().any(|group| group.name == name) {
        return Ok(());
    }
    Err(Error::invalid_argument(format!(
        "group: node {} has no group \"{}\"; send the call to a node that has it in its configuration (--endpoint)",
        node.id(),
        excerpt(name)
    )))
}

impl AtLeader for AddGroupRequest {
    type Response = AddGroupResponse;

    fn about(&self) -> (&str, Option<u64>) {
        (&self.group, None)
    }

    fn only_by_this_node(&mut self) -> &mut bool {
        &mut self.only_by_this_node
    }

    async fn here(&self, node: &Arc<Node>, group: &HostedGroup, _: Duration) -> Result<AddGroupResponse> {
        confirm_leadership(group).await?;
        if !group.has_begun() {
            return Err(Error::aborted("the group has not chosen its feature level yet; retry"));
        }
        // If the configuration lacks `standby`, only the directory says that the group is new.
        rosters::exchange(node).await;
        rosters::take_from_state(node, group);
        let first = roster::of_nodes(1, node.map().nodes_of(group.id()));
        let members: Vec<u64> = first.nodes.iter().map(|member| member.id).collect();
        let added = node.map().group(group.id()).is_some_and(|group| group.standby);
        if added {
            let rejected = |why| Error::failed_precondition(format!("cannot add {}: {why}", self.group));
            check_nodes(node, group, &members).await.map_err(rejected)?;
            roster::set(group, first).await.map_err(not_done)?;
            rosters::take_from_state(node, group);
        }
        rosters::exchange(node).await;
        Ok(AddGroupResponse { added, members })
    }

    async fn there(
        mut leader: AdminClient<Channel>,
        request: Request<Self>,
    ) -> Result<AddGroupResponse, Status> {
        leader.add_group(request).await.map(tonic::Response::into_inner)
    }
}

async fn check_nodes(node: &Arc<Node>, group: &HostedGroup, members: &[u64]) -> Result<(), String> {
    let map = node.map();
    let statuses = status::answers_of(node, map.nodes.iter()).await;
    let has_nameservers = statuses.values().flatten().any(|status| !status.nameservers.is_empty());
    for (id, status) in statuses {
        let status = status
            .ok_or_else(|| format!("node {id} does not respond at its peer address; start or remove it"))?;
        if status.cluster != node.cluster() {
            return Err(format!("node {id} runs an older release; upgrade it"));
        }
        let is_member = members.contains(&id);
        if is_member && has_nameservers && status.nameservers.is_empty() {
            return Err(format!(
                "node {id} has no nameservers configured; configure the same ones as on the other nodes"
            ));
        }
        for other in status.groups {
            let (has_id, has_name) = (other.id == group.id().get(), other.name == group.name().as_str());
            if (has_id || has_name) && !(has_id && has_name && is_member) {
                return Err(format!(
                    "node {id} has a group {} with id {}; choose another id and name",
                    other.name, other.id
                ));
            }
        }
    }
    Ok(())
}
